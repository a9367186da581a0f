//! ELECTION 5: two leaders settle it between themselves. Only the loser acts.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};
use core::time::Duration;

use crate::Election;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::facts::copies::{CopyRank, data_weight, lost_bytes};
use crate::frame::LeaderSummary;
use crate::io::RedisState;
use crate::state::is_summary_for;
use crate::types::{CopyState, DataCopy, Epoch, Leadership, NodeId, ReplicationInfo, Time};

impl Election {
    /// Looks for other leaders, and settles with them.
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
                // The same master: nothing is to be settled but the epoch.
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
                self.event_log.set_split_brain_loss(bytes);
                return self.step_down_for_rival(rival, message);
            }
        }
        self.hold_while_comparing(&rivals);
    }

    /// The bytes that this leader's master has and the other one lacks; `None` if that is unknown.
    fn bytes_lost_to(&self, rival: &Leadership) -> Option<u64> {
        let ours = self.master_copy()?.info;
        let theirs = self.copy_of_master(rival).map(|copy| copy.info);
        if let Some(theirs) = theirs.filter(|theirs| ours.shares_replid(theirs)) {
            return Some(lost_bytes(&ours, &theirs));
        }
        // A Redis only remembers one stream before its own. If the master on the other side has
        // changed twice, only the last report of the other leader about this stream shows where the
        // histories separated.
        let shared_offset = self.remote_copies.peer_offset(rival.leader, ours.replid)?;
        Some(ours.offset.saturating_sub(shared_offset))
    }

    /// Reports once the writes that only the losing leader had. After a switchover there are none.
    fn report_split_brain_loss(&mut self) {
        let Some(step_down) = self.step_downs.take_unreported(self.settings.me) else { return };
        if let Some(bytes @ 1..) = self.bytes_lost_by(step_down.leader) {
            self.report(EventKind::BytesLost { bytes }, self.epochs.highest(), "");
        }
    }

    /// The same for the winner: what the losing node had in addition to this leader's master.
    fn bytes_lost_by(&self, loser: NodeId) -> Option<u64> {
        let ours = self.master_copy()?.info;
        let heartbeat = self.peers.heartbeat(loser, self.now())?;
        let theirs = heartbeat.copy.map(|copy| copy.info)?;
        theirs.shares_replid(&ours).then(|| lost_bytes(&theirs, &ours))
    }

    /// Notes how much of the own master's stream each peer has.
    fn record_peer_offsets(&mut self) {
        let Some(replid) = self.master_copy().map(|copy| copy.info.replid) else { return };
        let heartbeats = self.peers.heartbeats(self.now());
        let copies =
            heartbeats.filter_map(|(node, _, heartbeat)| Some((node, heartbeat.copy?.info)));
        self.remote_copies.record_peer_offsets(replid, copies);
    }

    /// The copy of this leader's master, read after the other leader was found and requests were
    /// held. An earlier one may lack writes that were acknowledged since. There is a limit for the
    /// wait.
    fn fresh_master_copy(&mut self, rival: &Leadership) -> Option<DataCopy> {
        let (now, timeout) = (self.now(), self.settings.election_timeout / 2);
        let leader = self.role.leader_mut()?;
        let master = leader.leadership.master;
        let seen_at = leader.rivals.record(rival, now);
        let read = if master.addr == self.settings.redis {
            self.request_local_info_since(seen_at).map(RedisState::Up)
        } else {
            self.probes.request(master.addr, seen_at, now, None, &mut self.actions);
            let probe =
                self.probes.fresh(master.addr, now).filter(|probe| probe.sent_at >= seen_at);
            probe.map(|probe| probe.state)
        };
        let copy = self.master_copy()?;
        match read {
            Some(RedisState::Up(info)) if info.run_id == master.run_id => {
                // The size in a single answer may be wrong.
                let dataset_bytes = copy.info.dataset_bytes;
                let info = ReplicationInfo { dataset_bytes, ..info };
                Some(DataCopy { info, offset: info.offset, ..copy })
            }
            None if now.since(seen_at) < timeout => None,
            _ => Some(copy),
        }
    }

    fn step_down_for_rival(&mut self, winner: &Leadership, reason: alloc::string::String) {
        let same_master = self
            .leadership()
            .is_some_and(|leadership| leadership.master.run_id == winner.master.run_id);
        if same_master {
            self.step_down(Cause::SplitBrain, reason, Some(winner.leader), false);
        } else {
            self.step_down_and_detach(Cause::SplitBrain, reason, winner.leader);
        }
        // A winner that only other nodes hear has not reported its master to this one.
        self.step_downs.set_preferred_master(Some(winner.master.run_id));
    }

    /// Other leaders, heard directly or through a peer, by news younger than the own promotion.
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

    /// The own facts for this pair: frozen when it is first asked for.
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
            following && heartbeat.copy.is_some_and(|copy| copy.state == CopyState::Complete)
        });
        let own = self.local.copy().is_some_and(|copy| copy.state == CopyState::Complete);
        let holders = followers.count() as u32 + u32::from(own);
        let term = self.ranks_by_term().then(|| self.ranking().effective_term(&copy));
        // The newer leadership began with every acknowledged write, and the older one has confirmed none
        // since (8.3).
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
        };
        if let Some(leader) = self.role.leader_mut() {
            leader.rivals.store_summary(summary);
        }
        Some(summary)
    }

    /// The rival's facts for this pair, from itself or passed on.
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

    /// Requests are held while two leaders compare, but not for longer than [`MAX_SPLIT_BRAIN_HOLD`].
    fn hold_while_comparing(&mut self, rivals: &[Leadership]) {
        let Some(leader) = self.role.leader_mut() else { return };
        leader.rivals.retain(rivals);
        let leadership = leader.leadership;
        self.open_route(leadership);
    }

    /// Whether this leader compares itself with another one, and holds its clients for that.
    /// Sessions stay: those of the winner continue, and those of the loser are closed when it steps
    /// down.
    pub(crate) fn is_holding_for_split_brain(&self) -> bool {
        self.role.leader().is_some_and(|leader| leader.rivals.should_hold_clients(self.now()))
    }

    /// The winner continues in the highest epoch + 1, so that every route may follow. So does a
    /// leader whose follower has seen a later epoch.
    fn renew_epoch_if_needed(&mut self, no_rivals: bool) {
        let me = self.settings.me;
        let Some(leader) = self.role.leader() else { return };
        let own_epoch = leader.leadership.epoch;
        let conceded = self.step_downs.all().find(|step_down| {
            step_down.successor == Some(me)
                && step_down.epoch >= own_epoch
                && !leader.rivals.is_handled(step_down)
        });
        let conceded = conceded.copied();
        let ahead = self.peers.reachable(self.now()).find(|(_, _, heartbeat)| {
            let follows_us = heartbeat.following.is_some_and(|following| {
                following.leadership.leader == me && following.leadership.epoch == own_epoch
            });
            // With a rival the later epoch is the rival's: the verdict comes first, else the two
            // outbid each other.
            no_rivals
                && follows_us
                && heartbeat.epoch > own_epoch
                && self.epochs.is_plausible(heartbeat.epoch)
        });
        let ahead = ahead.map(|(node, _, _)| node);
        // 8.3: a copy that is lost counts again in a later epoch, so none begins without a need.
        let lost =
            if no_rivals && !self.sync.is_enabled() { self.find_lost_replica() } else { None };
        let readmitted = if no_rivals { self.find_readmittable() } else { None };
        let reason = match (&conceded, ahead, lost) {
            (Some(conceded), _, _) => {
                format!("{} stepped down: continuing in a new epoch", conceded.leader)
            }
            (None, Some(node), _) => {
                format!("{node} knows a later epoch: continuing in a new one")
            }
            (None, None, Some(node)) => {
                format!("{node} is gone with its copy: continuing in a new epoch")
            }
            (None, None, None) => match readmitted {
                Some(node) => format!("the copy of {node} counts again: continuing in a new epoch"),
                None => return,
            },
        };
        let Some(epoch) = self.try_begin_epoch(me).filter(|epoch| *epoch < Epoch::MAX) else {
            return;
        };
        self.epochs.join(epoch);
        let Some(leader) = self.role.leader_mut() else { return };
        let cause = if conceded.is_some() { Cause::SplitBrain } else { Cause::NewEpoch };
        conceded.into_iter().for_each(|conceded| leader.rivals.mark_handled(conceded));
        leader.epoch_replicas.clear();
        let leadership = Leadership { epoch, ..leader.leadership };
        self.role.update_leadership(leadership);
        self.report_new_leader(EventKind::EpochRenewed, leadership, Some(cause), reason);
        self.open_route(leadership);
    }

    /// A leader that for a peer timeout hears a leader of a higher epoch which does not hear it
    /// resigns in its favour.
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

    /// When this leader has something to do about another one next.
    pub(crate) fn split_brain_deadline(&self) -> Option<Time> {
        self.role.leader()?.rivals.deadline(self.settings.peer_timeout, self.now())
    }
}

/// Why `theirs` wins over `mine`; `None`: it does not. Both sides reach the same verdict.
fn rival_win_reason(theirs: &LeaderSummary, ours: &LeaderSummary) -> Option<&'static str> {
    let node = |summary: &LeaderSummary| -> NodeId { summary.leadership.leader };
    let same_lineage = theirs.lineage == ours.lineage;
    let ranks_by_term = theirs.term.is_some() && ours.term.is_some();
    let rank = |summary: &LeaderSummary| {
        // Where a released node takes part both judge as it does.
        let weight = match ranks_by_term {
            _ if same_lineage => (0, 0),
            true => data_weight(summary.keys, summary.dataset_bytes),
            false => (summary.dataset_bytes >> 20, summary.keys),
        };
        let term = summary.term.filter(|_| ranks_by_term).unwrap_or_default();
        CopyRank::known(weight, term, summary.holders, summary.offset)
    };
    let criteria = [
        rank(theirs).compare_with_reason(&rank(ours)),
        (
            Reverse(theirs.election_timestamp).cmp(&Reverse(ours.election_timestamp)),
            "it was elected earlier",
        ),
        (Reverse(node(theirs)).cmp(&Reverse(node(ours))), "it has the lower address"),
    ];
    let (ordering, reason) =
        criteria.into_iter().find(|(ordering, _)| *ordering != Ordering::Equal)?;
    (ordering == Ordering::Greater).then_some(reason)
}
