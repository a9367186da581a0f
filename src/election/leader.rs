//! The leader: what it checks in every tick, and when it steps down (ELECTION 4.8).
//!
//! An *acting leader* leads with the Redis of another node as master, because that Redis has
//! survived its sidecar (4.3). It returns the leadership when the sidecar is back, and moves the
//! master if the sidecar stays away.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::events::EventKind;
use crate::frame::{StepDown, TransferLeadership};
use crate::role::{Role, TransitionReason};
use crate::split_brain::RivalLeaders;
use crate::switchover::{Switchover, SwitchoverInitiator};
use crate::timers::{
    CRASH_LOOP_WINDOW, SIDECAR_CHECK_INTERVAL, SIDECAR_DEAD_TIMEOUT, STEP_DOWN_BACKOFF,
    STEP_DOWN_RETENTION,
};
use crate::{
    Action, Cause, Election, Epoch, Leadership, Master, Message, NodeId, NodeRole, RedisAddr,
    RedisOrder, RedisRole, ReplicationInfo, Route, RunId, Term, Time, WaitReason, WallTime,
};

/// Resignations that are remembered: twice as many as one message passes on.
const MAX_STEP_DOWNS: usize = 64;

/// How often that time is doubled, so that a copy that can never win causes few elections.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;

/// This many deaths within that time are too many.
const CRASH_LOOP_DEATHS: usize = 3;

/// A node that leads.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub(crate) leadership: Leadership,
    /// The election timestamp it was elected with.
    pub(crate) election_timestamp: WallTime,
    /// When it began to lead.
    pub(crate) started_at: Time,
    /// Its first frame as leader: what answers it was read after the promotion.
    first_seq: u64,
    /// The other leaders that it has met (5).
    pub(crate) rivals: RivalLeaders,
    /// The term of its master's copy, where that is not the own one (2.6).
    pub(crate) master_term: Option<Term>,
    /// Nodes whose copies took part in its epoch.
    pub(crate) epoch_replicas: BTreeSet<NodeId>,
    /// The planned change under way (6).
    pub(crate) switchover: Option<Switchover>,
    /// What the master reports about the sidecar beside it (4.3).
    pub(crate) sidecar_check: SidecarCheck,
}

/// What the master reports about its sidecar.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SidecarCheck {
    pub(crate) requested_at: Option<Time>,
    /// Since when the sidecar is known to have no connection to the master.
    dead_since: Option<Time>,
}

/// The resignations that this node knows, its own ones too.
#[derive(Debug, Default)]
pub(crate) struct StepDownLog {
    /// With the time at which each became known, oldest first.
    entries: Vec<(StepDown, Time)>,
    /// The last moment of pause mode.
    last_paused_at: Time,
    pub(crate) preferred_master: Option<RunId>,
    /// The copies that this node stepped down for: when, and how often before.
    backoffs: BTreeMap<CopyKey, (Time, u32)>,
    /// The newest one in favour of this node whose loss was reported.
    reported: Option<StepDown>,
}

/// A copy on another node: its node, its run and its offset.
pub(crate) type CopyKey = (NodeId, RunId, u64);

impl Election {
    /// Announces that this node leads.
    pub(crate) fn become_leader(
        &mut self,
        epoch: Epoch,
        master: Master,
        election_timestamp: WallTime,
        description: &str,
        transferred_by: Option<NodeId>,
    ) {
        let leadership = Leadership {
            epoch,
            leader: self.settings.me,
            incarnation: self.settings.incarnation,
            master,
        };
        let now = self.now();
        self.epochs.join(epoch);
        let transition = if transferred_by.is_some() {
            TransitionReason::LeadershipTransferred
        } else {
            TransitionReason::Elected
        };
        let transferred_by = transferred_by.map(|node| format!(" {node}")).unwrap_or_default();
        let reason =
            format!("leads with master {addr}: {description}{transferred_by}", addr = master.addr);
        self.report_new_leader(EventKind::BecameLeader, leadership, None, reason);
        if master.addr == self.settings.redis {
            self.local.set_lineage(master.lineage);
            self.local.deposed = false;
            self.local.is_hive_master = true;
            self.sync.lost_until = None;
        }
        let master_term = self.term_of(master.run_id);
        self.event_log.wait_reason = WaitReason::default();
        let role = Role::Leading(Box::new(LeaderState {
            leadership,
            election_timestamp,
            started_at: now,
            first_seq: self.heartbeats.next_seq(),
            rivals: RivalLeaders::default(),
            master_term,
            epoch_replicas: BTreeSet::new(),
            switchover: None,
            sidecar_check: SidecarCheck::default(),
        }));
        self.role.transition(role, transition, now);
        self.hold.reset();
        self.open_route(leadership);
    }

    /// One turn of a leader.
    pub(crate) fn tick_leader(&mut self, gap: Duration) {
        if gap >= self.settings.peer_timeout {
            let reason = String::from("this node was suspended for longer than --peer-timeout");
            self.step_down(Cause::Suspended, reason, None, true);
            return self.restart_after_suspend();
        }
        if let Some(reason) = self.lease_loss_reason() {
            self.pause_master_writes();
            return self.step_down(Cause::LeaseExpired, reason, None, true);
        }
        if let Some(reason) = self.master_loss_reason() {
            return self.step_down(Cause::RedisLost, reason, None, true);
        }
        if self.advance_switchover() {
            return;
        }
        self.refresh_master_replid();
        if let Some(leadership) = self.leadership() {
            self.open_route(leadership);
        }
        if self.switchover().is_some() {
            return;
        }
        if self.pause.is_on() {
            // Of two leaders one has to step down nevertheless: both accept writes.
            if !self.tick_acting_leader() {
                self.resolve_split_brain();
            }
            return;
        }
        if self.switch_over_to_restored() {
            return;
        }
        if let Some((node, reason)) = self.find_better_copy() {
            return self.step_down_and_detach(Cause::BetterCopy, reason, node);
        }
        if self.tick_acting_leader() {
            return;
        }
        self.resolve_split_brain();
        self.switch_over_if_low_priority();
        self.switch_over_for_reach();
    }

    /// 2.5: a replid that changes on a master with the same run id is news, not a lost history.
    fn refresh_master_replid(&mut self) {
        let copy = self.master_copy();
        if let Some(mut leadership) = self.leadership()
            && let Some(copy) = copy
            && copy.info.run_id == leadership.master.run_id
        {
            leadership.master.replid = copy.info.replid;
            self.role.update_leadership(leadership);
        }
    }

    /// The winner continues in the highest epoch + 1, so that every route may follow. So does a
    /// leader whose follower has seen a later epoch.
    pub(crate) fn renew_epoch_if_needed(&mut self, no_rivals: bool) {
        let me = self.settings.me;
        let Some(leader) = self.role.leader() else { return };
        let own_epoch = leader.leadership.epoch;
        let conceded = self.step_downs.all().find(|step_down| {
            step_down.successor == Some(me)
                && step_down.epoch >= own_epoch
                && !leader.rivals.handled_step_downs.contains(step_down)
        });
        let conceded = conceded.copied();
        let ahead = self.peers.reachable(self.now()).find(|(_, _, heartbeat)| {
            // With a rival the later epoch is the rival's: the verdict comes first, else the two
            // outbid each other.
            no_rivals
                && heartbeat.follows(&leader.leadership)
                && heartbeat.epoch > own_epoch
                && self.epochs.is_plausible(heartbeat.epoch)
        });
        let ahead = ahead.map(|(node, _, _)| node);
        // 8.3: a copy that is lost counts again in a later epoch, so none begins without a need.
        let lost = if no_rivals && !self.sync.enabled { self.find_lost_replica() } else { None };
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
        leader.rivals.handled_step_downs.extend(conceded);
        leader.epoch_replicas.clear();
        let leadership = Leadership { epoch, ..leader.leadership };
        self.role.update_leadership(leadership);
        self.report_new_leader(EventKind::EpochRenewed, leadership, Some(cause), reason);
        self.open_route(leadership);
    }

    // --- Stepping down ---

    /// 4.8: why the master is lost, if it is. A leader never reverts changes that somebody else
    /// made to it.
    fn master_loss_reason(&self) -> Option<String> {
        let leader = self.role.leader()?;
        let master = leader.leadership.master;
        if master.addr == self.settings.redis {
            self.local_master_loss_reason(&master)
        } else {
            self.remote_master_loss_reason(&master)
        }
    }

    fn local_master_loss_reason(&self, master: &Master) -> Option<String> {
        let now = self.now();
        if self.local.gone {
            return Some(String::from("the master's Redis is gone"));
        }
        let silent = |since| now.since(since) >= self.settings.redis_timeout;
        if self.local.silent_since.is_some_and(silent) {
            return Some(String::from("the master's Redis does not answer"));
        }
        if ablated!(self, keep_leading_after_restart) {
            return None;
        }
        let info = self.local.info()?;
        if info.run_id != master.run_id {
            return Some(String::from("the master's Redis was restarted"));
        }
        if self.is_demoted(&info) {
            return Some(String::from("another program demoted the master's Redis"));
        }
        None
    }

    fn remote_master_loss_reason(&self, master: &Master) -> Option<String> {
        // What is known of another run says nothing about this one.
        let watched = self.watch.of_run(master.run_id)?;
        let now = self.now();
        if watched.gone {
            return Some(format!("the master {} is gone or restarted", watched.master.addr));
        }
        let silent = |since| now.since(since) >= self.settings.redis_timeout;
        if watched.silent_since.is_some_and(silent) {
            return Some(format!("the master {} does not answer", watched.master.addr));
        }
        watched
            .info
            .is_some_and(|(info, _)| self.is_demoted(&info))
            .then(|| format!("another program demoted the master {}", watched.master.addr))
    }

    /// Whether another program made a replica of the master. A switchover does so itself, but it hands nothing over to
    /// another hive.
    fn is_demoted(&self, info: &ReplicationInfo) -> bool {
        info.role != RedisRole::Master
            && (info.is_handed_over() || !self.switchover_may_have_demoted())
    }

    /// 4.8: a reachable node that can be promoted, and whose complete copy ranks above that of the
    /// master by data: a candidate, or a follower that keeps its copy detached. Both copies must
    /// have been read after the promotion, and that of the master after the other one.
    fn find_better_copy(&mut self) -> Option<(NodeId, String)> {
        if ablated!(self, no_step_down_for_better_copy)
            || ablated!(self, ignore_data_in_rank)
            || self.is_awaiting_replica()
        {
            return None;
        }
        let master = self.master_copy()?;
        let read_at = self.master_read_at()?;
        let leader = self.role.leader()?;
        let (ranking, now, me) = (self.ranking(), self.now(), self.settings.me);
        let found = self.peers.reachable(now).find_map(|(node, peer, heartbeat)| {
            let copy = heartbeat.copy.filter(|copy| copy.is_complete())?;
            let is_detached_or_candidate = match heartbeat.role {
                NodeRole::Candidate => heartbeat.is_leaderless(),
                NodeRole::Follower => copy.info.is_detached(),
                NodeRole::Starting | NodeRole::Leader => false,
            };
            let eligible = is_detached_or_candidate
                && heartbeat.redis_responsive
                && !heartbeat.failed_promotion;
            let after_promotion = self
                .peers
                .acked_seq(heartbeat)
                .is_some_and(|acked_seq| acked_seq >= leader.first_seq);
            // A copy of the stream that this master writes can only be behind, whatever the two readings show.
            let linked = copy.is_attached_to(&leader.leadership.master);
            let is_master = master.info.role == RedisRole::Master;
            let behind = linked || (is_master && copy.info.replid == master.info.replid);
            let stepped_down_for_us = heartbeat
                .step_downs
                .iter()
                .any(|step_down| step_down.leader == node && step_down.successor == Some(me));
            let key = (node, copy.info.run_id, copy.offset);
            let comparable = eligible
                && after_promotion
                && !behind
                && !stepped_down_for_us
                && peer.heartbeat_at <= read_at;
            let better = ranking.compare(&copy, &master) == Ordering::Greater;
            let backoff_elapsed = self.step_downs.may_step_down_for(&key, now);
            (comparable && better && backoff_elapsed).then_some(key)
        });
        let key = found?;
        self.step_downs.record_backoff(key, now);
        Some((key.0, format!("{} has a better copy", key.0)))
    }

    /// 4.8: steps down, and continues as a candidate.
    pub(crate) fn step_down(
        &mut self,
        cause: Cause,
        reason: String,
        successor: Option<NodeId>,
        hold_clients: bool,
    ) {
        let Some(leadership) = self.leadership() else { return };
        let step_down = StepDown {
            epoch: leadership.epoch,
            leader: leadership.leader,
            incarnation: leadership.incarnation,
            successor,
        };
        self.step_downs.preferred_master = successor.and_then(|to| self.master_run_of(to));
        let now = self.now();
        // 8: a resignation without a successor means that no node has a lease any more. If that is
        // not certain, nothing is announced, and the other nodes wait.
        let has_lease = self.lease_left().is_some_and(|remaining| !remaining.is_zero());
        let lease_ended = !has_lease || !self.master_may_write(leadership.master.addr);
        if successor.is_some() || lease_ended {
            self.record_step_down(step_down, now);
        }
        // A node that was ordered to lead, or that still uses the old lease, has the vote of this
        // one.
        if has_lease && (successor.is_some() || !lease_ended) {
            self.record_vote_lease(successor.unwrap_or(self.settings.me), leadership.epoch);
        }
        if let Some(started_at) = self.switchover_hold_started_at() {
            self.hold.continue_after_transfer(&leadership, started_at);
        }
        let lost_bytes = self.event_log.split_brain_loss.flatten();
        self.report(EventKind::SteppedDown { cause, lost_bytes }, leadership.epoch, reason.clone());
        if hold_clients {
            self.set_route(Route::Hold);
        }
        self.actions.push(Action::LiftFence);
        self.become_candidate(TransitionReason::SteppedDown, cause, reason);
    }

    /// 4.8, 5: steps down in favour of another copy. The local Redis is detached, and no node may
    /// treat it as a living master.
    pub(crate) fn step_down_and_detach(&mut self, cause: Cause, reason: String, successor: NodeId) {
        let is_local = self
            .leadership()
            .is_some_and(|leadership| leadership.master.addr == self.settings.redis);
        self.step_down(cause, reason, Some(successor), true);
        let is_master = self.local.info().is_some_and(|info| info.role == RedisRole::Master);
        if is_local && is_master {
            self.local.deposed = true;
            // The copy is saved before it is discarded, while it can still be read.
            let order = match self.settings.has_rescue_dir {
                true => RedisOrder::Rescue,
                false => RedisOrder::Detach,
            };
            self.send_local_order(order);
        }
    }

    /// The master of this node if it leads, and otherwise the one that it would lead with: its own Redis.
    fn master_run_of(&self, node: NodeId) -> Option<RunId> {
        let peer = self.peers.heard(node, self.now())?;
        let leadership = peer.own_leadership(node).map(|leadership| leadership.master.run_id);
        leadership.or_else(|| Some(peer.heartbeat.as_ref()?.copy?.info.run_id))
    }

    /// Remembers that a leadership ended.
    pub(crate) fn record_step_down(&mut self, step_down: StepDown, now: Time) {
        // 4.5: the node that received the vote has led and stepped down.
        let fulfilled = self.role.vote.is_some_and(|vote| {
            vote.candidate == step_down.leader && vote.epoch <= step_down.epoch
        });
        if fulfilled {
            self.role.vote = None;
        }
        self.step_downs.record(step_down, now);
    }

    // --- The acting leader ---

    /// Whether this node is an acting leader.
    pub(crate) fn is_acting_leader(&self) -> bool {
        self.role
            .leader()
            .is_some_and(|leader| leader.leadership.master.addr != self.settings.redis)
    }

    /// One turn of an acting leader. Returns `true` if it is no longer the leader, or is about to transfer the leadership.
    pub(crate) fn tick_acting_leader(&mut self) -> bool {
        if !self.is_acting_leader() || self.switchover().is_some() {
            return false;
        }
        if self.transfer_to_master_node() {
            return true;
        }
        if !self.pause.is_on() {
            self.check_master_sidecar();
        }
        false
    }

    /// Hands the leadership to the node beside the master, as soon as that node follows this one.
    fn transfer_to_master_node(&mut self) -> bool {
        let Some(leader) = self.role.leader() else { return false };
        let leadership = leader.leadership;
        let master_node = self.peers.reachable(self.now()).find(|(_, _, heartbeat)| {
            let is_master = heartbeat.copy.is_some_and(|copy| {
                copy.info.run_id == leadership.master.run_id && copy.info.role == RedisRole::Master
            });
            heartbeat.redis == Some(leadership.master.addr)
                && heartbeat.follows(&leadership)
                && is_master
                && heartbeat.redis_responsive
                && !heartbeat.stopping
        });
        let Some((successor, peer, _)) = master_node else { return false };
        // 8: the next leader has no lease unless this node has confirmed one of its frames.
        let mut confirmed = self
            .heartbeats
            .last_sent
            .as_ref()
            .into_iter()
            .flat_map(|last_sent| &last_sent.heard_peers);
        let is_confirmed =
            confirmed.any(|it| it.node == successor && it.incarnation == peer.incarnation);
        if !is_confirmed || self.is_crash_looping(successor) {
            return false;
        }
        let Some(epoch) = self.try_begin_epoch(successor).filter(|epoch| *epoch < Epoch::MAX)
        else {
            // No other epoch may begin until the members know this one.
            return self.epochs.prepared_for(successor).is_some();
        };
        let lease_ms = self.lease_left_ms();
        let transfer =
            TransferLeadership { epoch, previous: leadership, master: leadership.master, lease_ms };
        self.send(successor, Message::TransferLeadership(transfer));
        self.step_down(
            Cause::ActingLeader,
            format!("hands the leadership to {successor}, beside the master"),
            Some(successor),
            false,
        );
        self.epochs.join(epoch);
        true
    }

    /// Moves the master away from a node whose sidecar is dead, or dies repeatedly.
    fn check_master_sidecar(&mut self) {
        let Some(leader) = self.role.leader() else { return };
        let (now, addr, check) = (self.now(), leader.leadership.master.addr, leader.sidecar_check);
        let node = self.node_of_redis(addr);
        let master_node = self.peers.heard(node, now);
        let stopping = master_node
            .and_then(|peer| peer.heartbeat.as_ref())
            .is_some_and(|heartbeat| heartbeat.stopping);
        if master_node.is_some() && !stopping && !self.is_crash_looping(node) {
            return self.set_sidecar_check(SidecarCheck::default());
        }
        if check
            .requested_at
            .is_none_or(|requested_at| now.since(requested_at) >= SIDECAR_CHECK_INTERVAL)
        {
            self.set_sidecar_check(SidecarCheck { requested_at: Some(now), ..check });
            self.actions.push(Action::CheckSidecar { addr, node });
        }
        let dead = check.dead_since.is_some_and(|since| now.since(since) >= SIDECAR_DEAD_TIMEOUT);
        if (dead || stopping || self.is_crash_looping(node))
            && !self.is_auto_switchover_blocked()
            && self.start_switchover(None, SwitchoverInitiator::Automatic).is_err()
        {
            self.hold.record_failure(self.now());
        }
    }

    fn set_sidecar_check(&mut self, check: SidecarCheck) {
        if let Some(leader) = self.role.leader_mut() {
            leader.sidecar_check = check;
        }
    }

    /// The master reports whether its sidecar is connected.
    pub(crate) fn record_sidecar_check(
        &mut self,
        addr: RedisAddr,
        run_id: RunId,
        has_sidecar: bool,
    ) {
        let now = self.now();
        if let Some(leader) = self.role.leader_mut()
            && leader.leadership.master.addr == addr
            && leader.leadership.master.run_id == run_id
        {
            let since = leader.sidecar_check.dead_since;
            leader.sidecar_check.dead_since = (!has_sidecar).then(|| since.unwrap_or(now));
        }
    }

    fn is_crash_looping(&self, node: NodeId) -> bool {
        self.peers.recent_deaths(node, self.now(), CRASH_LOOP_WINDOW) >= CRASH_LOOP_DEATHS
    }
}

impl StepDownLog {
    /// Remembers a resignation.
    pub(crate) fn record(&mut self, step_down: StepDown, now: Time) {
        let same = |(known, _): &(StepDown, Time)| {
            known.epoch == step_down.epoch
                && known.leader == step_down.leader
                && known.incarnation == step_down.incarnation
        };
        if !self.entries.iter().any(same) {
            self.entries.push((step_down, now));
            if self.entries.len() > MAX_STEP_DOWNS {
                self.entries.remove(0);
            }
        }
    }

    /// Forgets the ones that no longer matter. They do not age in a pause: the copies of leaders that stepped down are
    /// only replaced after it.
    pub(crate) fn expire(&mut self, paused: bool, now: Time) {
        if paused {
            self.last_paused_at = now;
        }
        let since = self.last_paused_at;
        self.entries.retain(|(_, at)| now.since(since.max(*at)) < STEP_DOWN_RETENTION);
    }

    /// All that are known, oldest first.
    pub(crate) fn all(&self) -> impl DoubleEndedIterator<Item = &StepDown> {
        self.entries.iter().map(|(step_down, _)| step_down)
    }

    /// The ones that became known within this time, newest first. Pauses do not count.
    pub(crate) fn recent(&self, max_age: Duration, now: Time) -> impl Iterator<Item = &StepDown> {
        let paused_at = self.last_paused_at;
        let is_fresh = move |at: Time| now.since(paused_at.max(at)) < max_age;
        let fresh = self.entries.iter().rev().filter(move |(_, at)| is_fresh(*at));
        fresh.map(|(step_down, _)| step_down)
    }

    /// The ones that end this leadership, oldest first.
    pub(crate) fn ending(
        &self,
        leadership: Leadership,
    ) -> impl DoubleEndedIterator<Item = &StepDown> {
        self.all().filter(move |it| {
            it.leader == leadership.leader
                && it.incarnation == leadership.incarnation
                && it.epoch >= leadership.epoch
        })
    }

    /// Whether a leadership is known to have ended.
    pub(crate) fn has_ended(&self, leadership: &Leadership) -> bool {
        self.ending(*leadership).next().is_some()
    }

    /// Whether this node may step down for this copy: it did not lately.
    pub(crate) fn may_step_down_for(&self, copy: &CopyKey, now: Time) -> bool {
        self.backoffs.get(copy).is_none_or(|(at, attempts)| {
            now.since(*at) >= STEP_DOWN_BACKOFF * (1 << (*attempts).min(MAX_BACKOFF_DOUBLINGS))
        })
    }

    /// This node steps down for this copy.
    pub(crate) fn record_backoff(&mut self, copy: CopyKey, now: Time) {
        let attempts = self.backoffs.get(&copy).map_or(0, |(_, attempts)| attempts + 1);
        self.backoffs.retain(|(node, _, _), _| *node != copy.0);
        self.backoffs.insert(copy, (now, attempts));
    }

    /// The newest one in favour of this node, once.
    pub(crate) fn take_unreported(&mut self, me: NodeId) -> Option<StepDown> {
        let newest = self.all().rev().find(|it| it.successor == Some(me)).copied();
        let unreported = newest.filter(|it| self.reported != Some(*it))?;
        self.reported = Some(unreported);
        Some(unreported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{NODE_1, NODE_2};
    use crate::timers::STEP_DOWN_GOSSIP_DURATION;
    use crate::{HexId, Incarnation};

    fn step_down(epoch: u64, successor: Option<NodeId>) -> StepDown {
        StepDown { epoch: Epoch(epoch), leader: NODE_1, incarnation: Incarnation(1), successor }
    }

    #[test]
    fn each_is_known_once_and_reported_once() {
        let mut known = StepDownLog::default();
        known.record(step_down(1, Some(NODE_2)), Time(0));
        known.record(step_down(1, None), Time(0));
        assert_eq!(known.all().count(), 1, "the first news of a leadership counts");
        assert_eq!(known.take_unreported(NODE_2), Some(step_down(1, Some(NODE_2))));
        assert_eq!((known.take_unreported(NODE_2), known.take_unreported(NODE_1)), (None, None));
        known.expire(false, Time(0) + STEP_DOWN_RETENTION);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn none_ages_in_a_pause() {
        let mut known = StepDownLog::default();
        known.record(step_down(1, Some(NODE_2)), Time(0));
        let resumed = Time(0) + STEP_DOWN_RETENTION * 9;
        known.expire(true, resumed);
        let gossiped =
            |known: &StepDownLog, now| known.recent(STEP_DOWN_GOSSIP_DURATION, now).count();
        assert_eq!((known.all().count(), gossiped(&known, resumed)), (1, 1));
        assert_eq!(gossiped(&known, resumed + STEP_DOWN_GOSSIP_DURATION), 0);
        known.expire(false, resumed + STEP_DOWN_GOSSIP_DURATION);
        assert_eq!(known.all().count(), 1);
        known.expire(false, resumed + STEP_DOWN_RETENTION);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn it_steps_down_for_one_copy_ever_more_rarely() {
        let (mut known, copy) = (StepDownLog::default(), (NODE_2, HexId([1; 20]), 7));
        let mut now = Time(0);
        for wait in [5, 10, 20] {
            assert!(known.may_step_down_for(&copy, now));
            known.record_backoff(copy, now);
            assert!(!known.may_step_down_for(&copy, now + Duration::from_secs(wait - 1)));
            now = now + Duration::from_secs(wait);
        }
        assert!(known.may_step_down_for(&(NODE_2, HexId([1; 20]), 8), Time(0)), "it has grown");
    }
}
