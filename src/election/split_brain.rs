//! Two leaders meet after a partition and decide which of them stays (ELECTION 5).
//!
//! Each freezes a [`LeaderSummary`] of its data and sends it to the other. Both compare the same
//! two summaries, so they reach the same result although writes continue. Only the loser acts: it
//! steps down and detaches its Redis.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::compat::RankingVersion;
use crate::frame::{LeaderSummary, StepDown};
use crate::journal_events::EventKind;
use crate::ranking::{lost_bytes, rival_win_reason};
use crate::timers::MAX_SPLIT_BRAIN_HOLD;
use crate::{
    Cause, DataCopy, Election, Epoch, Incarnation, Leadership, NodeId, RedisState, ReplicationInfo,
    Time,
};

/// The other leaders that this leader currently knows of.
#[derive(Debug, Default)]
pub(crate) struct RivalLeaders {
    first_seen: Vec<((NodeId, Incarnation), Time)>,
    /// The summary of this leader's data that it sends to each rival. It is not updated afterwards,
    /// so that both sides compare the same numbers.
    pub(crate) summaries: Vec<LeaderSummary>,
    /// Rivals' step-downs in favour of this leader that have already made it begin a new epoch.
    /// Each step-down must do so only once.
    pub(crate) handled_step_downs: Vec<StepDown>,
    /// The rivals that do not hear this leader, and since when.
    one_way_since: Vec<(NodeId, Time)>,
}

impl Election {
    /// Looks for other leaders, and steps down if one of them wins.
    pub(crate) fn resolve_split_brain(&mut self) {
        self.record_peer_offsets();
        self.report_split_brain_loss();
        let rivals = self.rival_leaders();
        self.renew_epoch_if_needed(rivals.is_empty());
        let Some(leader) = self.role.leader() else { return };
        let ours = leader.leadership;
        if let Some(winner) = self.find_one_way_rival(&rivals) {
            let message =
                format!("{} leads in a later epoch and does not hear this node", winner.leader);
            return self.step_down_for_rival(&winner, message);
        }
        for rival in &rivals {
            if rival.master.run_id == ours.master.run_id {
                // Both lead the same master, so there is no data to compare. The later epoch stays.
                if rival.precedence(&ours) == Ordering::Greater {
                    let message =
                        format!("{} leads the same master in a later epoch", rival.leader);
                    return self.step_down(Cause::SplitBrain, message, Some(rival.leader), false);
                }
                continue;
            }
            let Some(summary) = self.own_summary_for(rival) else { continue };
            let Some(theirs) = self.rival_summary(rival) else { continue };
            if let Some(reason) = rival_win_reason(&theirs, &summary) {
                let (bytes, winner) = (self.bytes_lost_to(rival), rival.leader);
                let lost = match bytes {
                    Some(bytes) => format!("{bytes} bytes of writes of this side are discarded"),
                    None => String::from("the writes of this side are discarded"),
                };
                let message = format!("two leaders: {winner} wins ({reason}); {lost}");
                self.event_log.split_brain_loss = Some(bytes);
                return self.step_down_for_rival(rival, message);
            }
        }
        self.hold_while_comparing(&rivals);
    }

    /// The other leaders, heard directly or through a peer. Reports from before this node began to
    /// lead do not count, because they may describe the previous leader.
    fn rival_leaders(&self) -> Vec<Leadership> {
        let Some(leader) = self.role.leader() else { return Vec::new() };
        let now = self.now();
        let (me, started_at) = (self.settings.me, leader.started_at);
        let direct = self.peers.all_heard(now).filter_map(|(node, peer)| {
            peer.own_leadership(node).filter(|_| peer.heartbeat_at > started_at)
        });
        let indirect = self.peers.heartbeats(now).flat_map(|(_, peer, heartbeat)| {
            heartbeat.leaders.iter().filter(move |known| {
                let at = peer.heartbeat_at - Duration::from_millis(u64::from(known.age_ms) + 1);
                let recent = now.since(at) < self.settings.peer_timeout;
                at > started_at && recent
            })
        });
        let indirect = indirect
            .map(|known| known.leadership)
            .filter(|indirect| self.peers.heard(indirect.leader, now).is_none());
        let mut rivals: Vec<Leadership> = Vec::new();
        for rival in direct.chain(indirect) {
            let live = rival.leader != me
                && !self.step_downs.has_ended(&rival)
                && !self.peers.is_stale_incarnation(rival.leader, rival.incarnation);
            if live && !rivals.iter().any(|known| known.leader == rival.leader) {
                rivals.push(rival);
            }
        }
        rivals
    }

    /// A rival in a later epoch that has not heard this leader for `--peer-timeout`. It cannot
    /// receive a summary, so this leader has to step down without a comparison.
    fn find_one_way_rival(&mut self, rivals: &[Leadership]) -> Option<Leadership> {
        let now = self.now();
        let one_way: Vec<Leadership> = rivals
            .iter()
            .filter(|rival| {
                let heard = self.peers.heard(rival.leader, now).is_some();
                heard && !self.peers.is_reachable(rival.leader, now)
            })
            .copied()
            .collect();
        let leader = self.role.leader_mut()?;
        let epoch = leader.leadership.epoch;
        leader.rivals.find_one_way_winner(self.settings.peer_timeout, &one_way, epoch, now)
    }

    /// The summary of this leader's data for the comparison with `rival`. It is built once and then
    /// reused. `None` while the master's offset is being read.
    fn own_summary_for(&mut self, rival: &Leadership) -> Option<LeaderSummary> {
        let now = self.now();
        let leader = self.role.leader()?;
        let known = leader.rivals.summary_for(rival, leader.leadership.epoch);
        if known.is_some() {
            return known;
        }
        let (ours, election_timestamp) = (leader.leadership, leader.election_timestamp);
        let copy = self.fresh_master_copy(rival)?;
        let followers = self.peers.reachable(now).filter(|(_, _, heartbeat)| {
            let following = heartbeat
                .following
                .is_some_and(|following| following.leadership.leader == self.settings.me);
            following && heartbeat.copy.is_some_and(|copy| copy.is_complete())
        });
        let own = self.local.copy().is_some_and(|copy| copy.is_complete());
        let holders = followers.count() as u32 + u32::from(own);
        let term = self.ranks_by_term().then(|| self.ranking().effective_term(&copy));
        // With `--sync-replicas` the later epoch must win: its master started with every
        // acknowledged write, and the leader of the earlier epoch has acknowledged none
        // since (rule 8.3).
        let (holders, term) = if self.sync.enabled {
            (0, Some(term.unwrap_or_default().with_epoch(ours.epoch)))
        } else {
            (holders, term)
        };
        let (dataset_bytes, keys) = (copy.info.dataset_bytes, copy.info.keys);
        let summary = LeaderSummary {
            leadership: ours,
            rival: rival.leader,
            rival_incarnation: rival.incarnation,
            rival_epoch: rival.epoch,
            lineage: ours.master.lineage,
            dataset_bytes,
            keys,
            holders,
            offset: copy.offset,
            election_timestamp,
            term,
            replid2: (self.ranking_version() == RankingVersion::Current)
                .then_some(copy.info.replid2),
        };
        if let Some(leader) = self.role.leader_mut() {
            leader.rivals.store_summary(summary);
        }
        Some(summary)
    }

    /// The master's copy, read after the rival was found and clients were held. An earlier reading
    /// may lack writes that were acknowledged since. `None` while the answer is awaited, for at
    /// most half an election timeout.
    fn fresh_master_copy(&mut self, rival: &Leadership) -> Option<DataCopy> {
        let (now, timeout) = (self.now(), self.settings.election_timeout / 2);
        let leader = self.role.leader_mut()?;
        let master = leader.leadership.master;
        let seen_at = leader.rivals.record(rival, now);
        let read = if master.addr == self.settings.redis {
            self.request_local_info_since(seen_at).map(RedisState::Up)
        } else {
            self.probe(master.addr, seen_at);
            let probe =
                self.probes.fresh(master.addr, now).filter(|probe| probe.sent_at >= seen_at);
            probe.map(|probe| probe.state)
        };
        let copy = self.master_copy()?;
        match read {
            Some(RedisState::Up(info)) if info.run_id == master.run_id => {
                // The data set size in a single probe can be wrong, so keep the size from the
                // periodic `INFO`.
                let dataset_bytes = copy.info.dataset_bytes;
                let info = ReplicationInfo { dataset_bytes, ..info };
                Some(DataCopy { info, offset: info.offset, ..copy })
            }
            None if now.since(seen_at) < timeout => None,
            _ => Some(copy),
        }
    }

    /// The rival's summary for this leader, received directly or relayed by a peer.
    fn rival_summary(&self, rival: &Leadership) -> Option<LeaderSummary> {
        let leader = self.role.leader()?;
        let ours = leader.leadership;
        let all = self
            .peers
            .heartbeats(self.now())
            .flat_map(|(_, _, heartbeat)| heartbeat.summaries.iter());
        let mut matching = all.filter(|summary| {
            summary.leadership.leader == rival.leader
                && summary.leadership.incarnation == rival.incarnation
                && summary.leadership.epoch == rival.epoch
                && is_summary_for(summary, &ours)
        });
        matching.next().copied()
    }

    fn step_down_for_rival(&mut self, winner: &Leadership, reason: String) {
        let same_master = self
            .leadership()
            .is_some_and(|leadership| leadership.master.run_id == winner.master.run_id);
        if same_master {
            self.step_down(Cause::SplitBrain, reason, Some(winner.leader), false);
        } else {
            self.step_down_and_depose(Cause::SplitBrain, reason, winner.leader);
        }
        // Allow the winner's master to replace the local copy. `step_down` records that too, but
        // only if this node hears the winner directly.
        self.step_downs.preferred_master = Some(winner.master.run_id);
    }

    /// Holds the clients while two leaders compare their data, for at most
    /// [`MAX_SPLIT_BRAIN_HOLD`]. Writes on the losing side would be lost.
    fn hold_while_comparing(&mut self, rivals: &[Leadership]) {
        let Some(leader) = self.role.leader_mut() else { return };
        leader.rivals.retain(rivals);
        let leadership = leader.leadership;
        self.open_route(leadership);
    }

    /// Whether this leader holds its clients while it compares its data with a rival's. The
    /// winner's sessions continue afterwards, and the loser's are closed when it steps down.
    pub(crate) fn is_holding_for_split_brain(&self) -> bool {
        self.role.leader().is_some_and(|leader| leader.rivals.should_hold_clients(self.now()))
    }

    // --- Counting the lost bytes ---

    /// Notes each peer's offset in the master's stream, from which the bytes lost in a split brain
    /// are computed.
    fn record_peer_offsets(&mut self) {
        let Some(replid) = self.master_copy().map(|copy| copy.info.replid) else { return };
        for (node, _, heartbeat) in self.peers.heartbeats(self.now()) {
            if let Some(copy) = heartbeat.copy.filter(|copy| copy.info.replid == replid) {
                self.peer_offsets.insert(node, (replid, copy.info.offset));
            }
        }
        self.peer_offsets.retain(|_, (peer_replid, _)| *peer_replid == replid);
    }

    /// The bytes that this leader's master has and the rival's master lacks; `None` if that is
    /// unknown.
    fn bytes_lost_to(&self, rival: &Leadership) -> Option<u64> {
        let ours = self.master_copy()?.info;
        let theirs = self.copy_of_master(&rival.master).map(|copy| copy.info);
        if let Some(theirs) = theirs.filter(|theirs| ours.shares_replid(theirs)) {
            return Some(lost_bytes(&ours, &theirs));
        }
        // Redis remembers only one earlier replication id. If the rival's master has changed twice,
        // only the rival's last offset in this stream shows where the two sides separated.
        let (replid, shared_offset) = *self.peer_offsets.get(&rival.leader)?;
        (replid == ours.replid).then(|| ours.offset.saturating_sub(shared_offset))
    }

    /// On the winner, reports once how many bytes only the losing leader had. After a switchover
    /// there are none.
    fn report_split_brain_loss(&mut self) {
        let Some(step_down) = self.step_downs.take_unreported(self.settings.me) else { return };
        if let Some(bytes @ 1..) = self.bytes_lost_by(step_down.leader) {
            self.report(EventKind::BytesLost { bytes }, self.epochs.highest, "");
        }
    }

    /// The bytes that the Redis of `loser` has and this leader's master lacks; `None` if that is
    /// unknown.
    fn bytes_lost_by(&self, loser: NodeId) -> Option<u64> {
        let ours = self.master_copy()?.info;
        let heartbeat = self.peers.heartbeat(loser, self.now())?;
        let theirs = heartbeat.copy.map(|copy| copy.info)?;
        theirs.shares_replid(&ours).then(|| lost_bytes(&theirs, &ours))
    }
}

impl RivalLeaders {
    /// Notes a rival, and returns when this incarnation of it was first seen.
    fn record(&mut self, rival: &Leadership, now: Time) -> Time {
        let key = (rival.leader, rival.incarnation);
        if let Some((_, seen_at)) = self.first_seen.iter().find(|(known, _)| *known == key) {
            return *seen_at;
        }
        self.first_seen.retain(|((node, _), _)| *node != rival.leader);
        self.first_seen.push((key, now));
        now
    }

    /// Whether there is another leader now.
    pub(crate) fn any(&self) -> bool {
        !self.first_seen.is_empty()
    }

    /// The summary that was stored for this rival; `None` if this leader's epoch has changed since.
    fn summary_for(&self, rival: &Leadership, epoch: Epoch) -> Option<LeaderSummary> {
        let mut summaries = self.summaries.iter();
        summaries.find(|it| is_summary_for(it, rival) && it.leadership.epoch == epoch).copied()
    }

    /// Stores the summary of this leader's data for one rival, in place of any earlier one.
    fn store_summary(&mut self, summary: LeaderSummary) {
        self.summaries.retain(|known| known.rival != summary.rival);
        self.summaries.push(summary);
    }

    /// Forgets all leaders that are not among `rivals`.
    fn retain(&mut self, rivals: &[Leadership]) {
        let is_rival = |node: NodeId| rivals.iter().any(|rival| rival.leader == node);
        self.summaries.retain(|summary| is_rival(summary.rival));
        self.first_seen.retain(|((node, _), _)| is_rival(*node));
    }

    /// Whether a rival appeared less than [`MAX_SPLIT_BRAIN_HOLD`] ago.
    fn should_hold_clients(&self, now: Time) -> bool {
        self.first_seen.iter().any(|(_, seen_at)| now.since(*seen_at) < MAX_SPLIT_BRAIN_HOLD)
    }

    /// Notes since when each rival in `one_way` has not heard this leader. Returns a rival for
    /// which that has lasted `timeout`, and whose epoch is later than this leader's `epoch`.
    fn find_one_way_winner(
        &mut self,
        timeout: Duration,
        one_way: &[Leadership],
        epoch: Epoch,
        now: Time,
    ) -> Option<Leadership> {
        self.one_way_since.retain(|(node, _)| one_way.iter().any(|rival| rival.leader == *node));
        for rival in one_way.iter().filter(|rival| rival.epoch > epoch) {
            let since = self.one_way_since.iter().find(|(node, _)| *node == rival.leader);
            match since.map(|(_, since)| *since) {
                Some(since) if now.since(since) >= timeout => return Some(*rival),
                Some(_) => {}
                None => self.one_way_since.push((rival.leader, now)),
            }
        }
        None
    }

    /// When the hold of clients ends, or a rival has not heard this leader for `timeout`.
    pub(crate) fn deadline(&self, timeout: Duration, now: Time) -> Option<Time> {
        let hold_ends = self.first_seen.iter().map(|(_, seen_at)| *seen_at + MAX_SPLIT_BRAIN_HOLD);
        let one_way = self.one_way_since.iter().map(|(_, since)| *since + timeout);
        hold_ends.chain(one_way).filter(|at| *at > now).min()
    }
}

/// Whether this summary was made for a comparison with this leadership.
fn is_summary_for(summary: &LeaderSummary, leadership: &Leadership) -> bool {
    summary.rival == leadership.leader
        && summary.rival_incarnation == leadership.incarnation
        && summary.rival_epoch == leadership.epoch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{LEADERSHIP, NODE_2};

    #[test]
    fn clients_are_held_for_a_moment_when_a_rival_appears() {
        let mut rivals = RivalLeaders::default();
        assert_eq!(
            (rivals.record(&LEADERSHIP, Time(5)), rivals.record(&LEADERSHIP, Time(9))),
            (Time(5), Time(5))
        );
        assert!(
            rivals.should_hold_clients(Time(5))
                && !rivals.should_hold_clients(Time(5) + MAX_SPLIT_BRAIN_HOLD)
        );
        let restarted = Leadership { incarnation: Incarnation(9), ..LEADERSHIP };
        assert_eq!(rivals.record(&restarted, Time(9)), Time(9), "a restarted rival is a new one");
        rivals.retain(&[]);
        assert_eq!(rivals.deadline(MAX_SPLIT_BRAIN_HOLD, Time(0)), None);
    }

    #[test]
    fn a_one_way_rival_wins_only_with_a_later_epoch_and_after_the_timeout() {
        let (timeout, mut rivals) = (Duration::from_secs(1), RivalLeaders::default());
        let other = Leadership { leader: NODE_2, epoch: Epoch(9), ..LEADERSHIP };
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[LEADERSHIP, other], Epoch(5), Time(0)),
            None
        );
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[], Epoch(5), Time(1)),
            None,
            "the rival hears this leader again"
        );
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[LEADERSHIP, other], Epoch(5), Time(2)),
            None
        );
        let later = Time(2) + timeout;
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[LEADERSHIP, other], Epoch(5), later),
            Some(other)
        );
    }
}
