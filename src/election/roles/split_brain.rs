//! Two leaders meet after a partition and decide which of them stays (ELECTION 5).
//!
//! Each freezes a [`LeaderSummary`] of its data and sends it to the other. Both compare the same
//! two summaries, so they reach the same result although writes continue. Only the loser acts: it
//! steps down and detaches its Redis.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::facts::Facts;
use crate::frame::LeaderSummary;
use crate::journal_events::EventKind;
use crate::roles::role::Role;
use crate::roles::role_change::{OldMaster, RoleChange};
use crate::rules::compat::RankingVersion;
use crate::rules::ranking::rival_win_reason;
use crate::rules::{compat, ranking};
use crate::timers::MAX_SPLIT_BRAIN_HOLD;
use crate::{
    Action, Cause, DataCopy, Election, Epoch, Incarnation, Leadership, NodeId, RedisState, ReplId,
    ReplicationInfo, Settings, Time, WallTime, lost_bytes,
};

/// The other leaders that this leader currently knows of.
#[derive(Debug, Default)]
pub(crate) struct RivalLeaders {
    first_seen: Vec<((NodeId, Incarnation), Time)>,
    summaries: Vec<LeaderSummary>,
    /// The election timestamp with which this node was elected. It breaks a tie.
    election_timestamp: WallTime,
    /// The rivals that do not hear this leader, and since when.
    one_way_since: Vec<(NodeId, Time)>,
}

/// The replication id and offset that each peer last reported in the master's stream. After a
/// split brain, they show where the data of the two leaders diverged.
pub(crate) type PeerOffsets = BTreeMap<NodeId, (ReplId, u64)>;

impl Election {
    /// Looks for other leaders, and steps down if one of them wins.
    pub(crate) fn resolve_split_brain(&mut self) -> Option<RoleChange> {
        self.record_peer_offsets();
        self.report_split_brain_loss();
        let rivals = rival_leaders(&self.facts);
        self.renew_epoch_if_needed(rivals.is_empty());
        let ours = self.facts.role.own_leadership()?;
        if let Some(winner) = self.find_one_way_rival(&rivals) {
            let message =
                format!("{} leads in a later epoch and does not hear this node", winner.leader);
            return Some(RoleChange::Concede(winner, message));
        }
        for rival in &rivals {
            if rival.master.run_id == ours.master.run_id {
                // Both lead the same master, so there is no data to compare. The later epoch stays.
                if rival.precedence(&ours) == Ordering::Greater {
                    let message =
                        format!("{} leads the same master in a later epoch", rival.leader);
                    let (winner, master) = (Some(rival.leader), OldMaster::Serves);
                    return Some(RoleChange::StepDown(Cause::SplitBrain, message, winner, master));
                }
                continue;
            }
            let Some(summary) = self.own_summary_for(rival) else { continue };
            let Some(theirs) = rival_summary(&self.facts, rival) else { continue };
            if let Some(reason) = rival_win_reason(&theirs, &summary) {
                let (bytes, winner) = (self.bytes_lost_to(rival), rival.leader);
                let lost = match bytes {
                    Some(bytes) => format!("{bytes} bytes of writes of this side are discarded"),
                    None => String::from("the writes of this side are discarded"),
                };
                let message = format!("two leaders: {winner} wins ({reason}); {lost}");
                self.event_log.record_split_brain_loss(bytes);
                return Some(RoleChange::Concede(*rival, message));
            }
        }
        // Clients are held while two leaders compare: writes on the losing side would be lost.
        self.role.leader_mut()?.rivals.retain(&rivals);
        self.open_route(ours);
        None
    }

    /// A rival in a later epoch that has not heard this leader for `--peer-timeout`. It cannot
    /// receive a summary, so this leader has to step down without a comparison of the holders.
    fn find_one_way_rival(&mut self, rivals: &[Leadership]) -> Option<Leadership> {
        let (facts, known) = (&self.facts, &mut self.role.leader_mut()?.rivals);
        let is_one_way = |node| facts.heard(node).is_some() && !facts.is_reachable(node);
        let may_win = |it: &Leadership| is_one_way(it.leader) && may_replace_data(facts, it);
        let one_way: Vec<_> = rivals.iter().copied().filter(may_win).collect();
        let (timeout, epoch) = (facts.settings.peer_timeout, facts.leadership()?.epoch);
        known.find_one_way_winner(timeout, &one_way, epoch, facts.now())
    }

    /// The summary of this leader's data for the comparison with `rival`. It is built once and then
    /// reused. `None` while the master's offset is being read.
    fn own_summary_for(&mut self, rival: &Leadership) -> Option<LeaderSummary> {
        let (leader, ours) = self.role.leader().zip(self.facts.leadership())?;
        let known = leader.rivals.summary_for(rival, ours.epoch);
        if known.is_some() {
            return known;
        }
        let election_timestamp = leader.rivals.election_timestamp;
        let copy = self.fresh_master_copy(rival)?;
        let me = self.facts.settings.me;
        let followers = self
            .facts
            .reachable()
            .filter(|(_, _, it)| it.follows_leader(me) && it.has_complete_copy());
        let own = self.facts.local.complete_copy().is_some();
        let holders = followers.count() as u32 + u32::from(own);
        let term = compat::ranks_by_term(&self.facts)
            .then(|| ranking::order(&self.facts).effective_term(&copy));
        // With `--sync-replicas` the later epoch must win: its master started with every
        // acknowledged write, and the leader of the earlier epoch has acknowledged none
        // since (rule 8.3).
        let (holders, term) = if self.sync.is_enabled() {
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
            replid2: (compat::ranking_version(&self.facts) > RankingVersion::ByTerm)
                .then_some(copy.info.replid2),
        };
        let summaries = &mut self.role.leader_mut()?.rivals.summaries;
        summaries.retain(|known| known.rival != summary.rival);
        summaries.push(summary);
        Some(summary)
    }

    /// The master's copy, read after the rival was found and clients were held. An earlier reading
    /// may lack writes that were acknowledged since. `None` while the answer is awaited, for at
    /// most half an election timeout.
    fn fresh_master_copy(&mut self, rival: &Leadership) -> Option<DataCopy> {
        let (now, timeout) = (self.facts.now(), self.facts.settings.election_timeout / 2);
        let leader = self.role.leader_mut()?;
        let master = self.facts.leadership()?.master;
        let seen_at = leader.rivals.record(rival, now);
        let read = if master.addr == self.facts.settings.redis {
            // The next regular `INFO` may take a heartbeat interval.
            if self.facts.reachability.start_probe_unless_since(seen_at, now) {
                self.actions.push(Action::Probe(master.addr));
            }
            self.facts.reachability.info_since(seen_at).map(RedisState::Up)
        } else {
            self.probe(master.addr, seen_at);
            self.facts.probed_since(master.addr, seen_at)
        };
        let copy = self.facts.master_copy()?;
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

    // --- Counting the lost bytes ---

    /// Notes each peer's offset in the master's stream, from which the bytes lost in a split brain
    /// are computed.
    fn record_peer_offsets(&mut self) {
        let Some(replid) = self.facts.master_copy().map(|copy| copy.info.replid) else { return };
        for (node, _, heartbeat) in self.facts.heartbeats() {
            if let Some(copy) = heartbeat.copy.filter(|copy| copy.info.replid == replid) {
                self.peer_offsets.insert(node, (replid, copy.info.offset));
            }
        }
        self.peer_offsets.retain(|_, (peer_replid, _)| *peer_replid == replid);
    }

    /// The bytes that this leader's master has and the rival's master lacks; `None` if that is
    /// unknown.
    fn bytes_lost_to(&self, rival: &Leadership) -> Option<u64> {
        let ours = self.facts.master_copy()?.info;
        let theirs = self.facts.copy_of_master(&rival.master).map(|copy| copy.info);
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
        let Some(step_down) = self.facts.step_downs.take_unreported(self.facts.settings.me) else {
            return;
        };
        if let Some(bytes @ 1..) = bytes_lost_by(&self.facts, step_down.leader) {
            self.report_now(EventKind::BytesLost { bytes }, "");
        }
    }
}

/// The other leaders, heard directly or through a peer. Reports from before this node began to
/// lead do not count, because they may describe the previous leader.
fn rival_leaders(facts: &Facts) -> Vec<Leadership> {
    let Some(started_at) = facts.role.leader_since() else { return Vec::new() };
    let (me, now) = (facts.settings.me, facts.now());
    let direct = facts.peers.all_heard(now).filter_map(|(node, peer)| {
        peer.own_leadership(node).filter(|_| peer.heartbeat_at > started_at)
    });
    let indirect = facts.heartbeats().flat_map(|(_, peer, heartbeat)| {
        heartbeat.leaders.iter().filter(move |known| {
            let at = peer.heartbeat_at - Duration::from_millis(u64::from(known.age_ms) + 1);
            let recent = now.since(at) < facts.settings.peer_timeout;
            at > started_at && recent
        })
    });
    let indirect = indirect
        .map(|known| known.leadership)
        .filter(|indirect| facts.heard(indirect.leader).is_none());
    let mut rivals: Vec<Leadership> = Vec::new();
    for rival in direct.chain(indirect) {
        let live = rival.leader != me && !facts.has_ended(&rival);
        if live && !rivals.iter().any(|known| known.leader == rival.leader) {
            rivals.push(rival);
        }
    }
    rivals
}

/// Whether the rival's master could win a comparison if enough nodes held its copy. A worse lineage, such as
/// an empty one, never could, and neither could data that has missed a restore.
fn may_replace_data(facts: &Facts, rival: &Leadership) -> bool {
    let ranking = ranking::order(facts);
    let version = |copy| ranking.effective_term(copy).data_version;
    let copies = facts.master_copy().zip(facts.copy_of_master(&rival.master));
    copies.as_ref().is_some_and(|(ours, theirs)| {
        (ranking.same_lineage(ours, theirs) && version(ours) == version(theirs))
            || ranking.compare(ours, theirs).is_le()
    })
}

/// The rival's summary for this leader, received directly or relayed by a peer.
fn rival_summary(facts: &Facts, rival: &Leadership) -> Option<LeaderSummary> {
    let ours = facts.role.own_leadership()?;
    let all = facts.heartbeats().flat_map(|(_, _, heartbeat)| heartbeat.summaries.iter());
    all.copied().find(|it| it.leadership.is_same(rival) && is_summary_for(it, &ours))
}

/// The bytes that the Redis of `loser` has and this leader's master lacks; `None` if that is
/// unknown.
fn bytes_lost_by(facts: &Facts, loser: NodeId) -> Option<u64> {
    let ours = facts.master_copy()?.info;
    let heartbeat = facts.heartbeat(loser)?;
    let theirs = heartbeat.copy.map(|copy| copy.info)?;
    theirs.shares_replid(&ours).then(|| lost_bytes(&theirs, &ours))
}

impl Role {
    /// Whether this leader holds its clients while it compares its data with a rival's. The
    /// winner's sessions continue afterwards, and the loser's are closed when it steps down.
    pub(crate) fn is_holding_for_split_brain(&self, facts: &Facts) -> bool {
        self.leader()
            .is_some_and(|leader| leader.rivals.should_hold_clients(&facts.settings, facts.now()))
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

    /// Forgets all leaders that are not among `rivals`.
    fn retain(&mut self, rivals: &[Leadership]) {
        let is_rival = |node: NodeId| rivals.iter().any(|rival| rival.leader == node);
        self.summaries.retain(|summary| is_rival(summary.rival));
        self.first_seen.retain(|((node, _), _)| is_rival(*node));
    }

    /// Whether a rival appeared less than [`MAX_SPLIT_BRAIN_HOLD`] ago.
    fn should_hold_clients(&self, settings: &Settings, now: Time) -> bool {
        let limit = settings.stretch(MAX_SPLIT_BRAIN_HOLD);
        self.first_seen.iter().any(|(_, seen_at)| now.since(*seen_at) < limit)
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

    /// When the hold of clients ends, or a rival has not heard this leader for `--peer-timeout`.
    pub(crate) fn deadline(&self, settings: &Settings, now: Time) -> Option<Time> {
        let limit = settings.stretch(MAX_SPLIT_BRAIN_HOLD);
        let hold_ends = self.first_seen.iter().map(|(_, seen_at)| *seen_at + limit);
        let one_way = self.one_way_since.iter().map(|(_, since)| *since + settings.peer_timeout);
        hold_ends.chain(one_way).filter(|at| *at > now).min()
    }

    pub(crate) fn new(election_timestamp: WallTime) -> RivalLeaders {
        RivalLeaders { election_timestamp, ..RivalLeaders::default() }
    }

    /// The summary of this leader's data that it sends to each rival. It is not updated afterwards,
    /// so that both sides compare the same numbers.
    pub(crate) fn summaries(&self) -> &[LeaderSummary] {
        &self.summaries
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
    use crate::examples::{LEADERSHIP, NODE_2, default_settings};

    #[test]
    fn clients_are_held_for_a_moment_when_a_rival_appears() {
        let (mut rivals, settings) = (RivalLeaders::default(), default_settings());
        assert_eq!(
            (rivals.record(&LEADERSHIP, Time(5)), rivals.record(&LEADERSHIP, Time(9))),
            (Time(5), Time(5))
        );
        assert!(
            rivals.should_hold_clients(&settings, Time(5))
                && !rivals.should_hold_clients(
                    &settings,
                    Time(5) + settings.stretch(MAX_SPLIT_BRAIN_HOLD)
                )
        );
        let restarted = Leadership { incarnation: Incarnation(9), ..LEADERSHIP };
        assert_eq!(rivals.record(&restarted, Time(9)), Time(9), "a restarted rival is a new one");
        rivals.retain(&[]);
        assert_eq!(rivals.deadline(&settings, Time(0)), None);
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
