//! The leader: what it checks in every tick, and when it steps down (ELECTION 4.8).
//!
//! An *acting leader* leads with the Redis of another node as master, because that Redis has
//! survived its sidecar (rule 4.3). It returns the leadership when the sidecar is back, and moves
//! the master if the sidecar stays away.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::frame::{StepDown, TransferLeadership};
use crate::journal_events::EventKind;
use crate::role::{Role, TransitionReason};
use crate::split_brain::RivalLeaders;
use crate::switchover::{Switchover, SwitchoverInitiator};
use crate::timers::{
    CRASH_LOOP_WINDOW, SIDECAR_CHECK_INTERVAL, SIDECAR_DEAD_TIMEOUT, STEP_DOWN_BACKOFF,
    STEP_DOWN_RETENTION,
};
use crate::{
    Action, Cause, Election, Epoch, Leadership, Master, Message, NodeId, NodeRole, RedisAddr,
    RedisRole, ReplicationInfo, Route, RunId, Term, Time, WaitReason, WallTime,
};

/// The number of step-downs that are remembered: twice as many as one heartbeat passes on.
const MAX_STEP_DOWNS: usize = 64;

/// How often [`STEP_DOWN_BACKOFF`] is doubled at most. The doubling keeps a copy that can never win
/// from causing an election every few seconds.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;

/// A sidecar that died this often within [`CRASH_LOOP_WINDOW`] is in a crash loop, and the master
/// is moved away from it.
const CRASH_LOOP_DEATHS: usize = 3;

/// The state that only a leader has. It is dropped when the leader steps down.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub(crate) leadership: Leadership,
    /// The election timestamp with which this node was elected. It breaks a tie in a split brain.
    pub(crate) election_timestamp: WallTime,
    pub(crate) started_at: Time,
    /// The number of this node's first frame as leader. A peer's heartbeat that confirms this frame
    /// was sent after the promotion.
    first_seq: u64,
    /// The other leaders in a split brain (rule 5).
    pub(crate) rivals: RivalLeaders,
    /// The term of the master's copy, which an acting leader tracks in place of the master's own
    /// node (rule 2.6).
    pub(crate) master_term: Option<Term>,
    /// The replicas that may have been in sync in this epoch, and so share the master's term. If no
    /// node hears one of them any more, a new epoch begins.
    pub(crate) epoch_replicas: BTreeSet<NodeId>,
    /// With `--sync-replicas`: the members that load a restore or an import, and when they were
    /// last seen doing so.
    pub(crate) loading_members: BTreeMap<NodeId, Time>,
    /// The running switchover (rule 6).
    pub(crate) switchover: Option<Switchover>,
    pub(crate) sidecar_check: SidecarCheck,
}

/// An acting leader's checks whether the sidecar beside its master is alive (rule 4.3).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SidecarCheck {
    pub(crate) requested_at: Option<Time>,
    /// Since when the sidecar is known to have no connection to the master.
    dead_since: Option<Time>,
}

/// The recent step-downs of all leaders, including this node's. They keep nodes from following a
/// leader on the basis of outdated heartbeats.
#[derive(Debug, Default)]
pub(crate) struct StepDownLog {
    /// Each step-down with the time when it became known, oldest first.
    entries: Vec<(StepDown, Time)>,
    /// The last moment at which pause mode was on.
    last_paused_at: Time,
    /// The master in whose favour this node stepped down. Its data may replace the local copy even
    /// if that ranks higher (rules 4.11, 5).
    pub(crate) preferred_master: Option<RunId>,
    /// For each better copy for which this node has stepped down: the time of the last step-down,
    /// and the number of earlier ones.
    backoffs: BTreeMap<CopyKey, (Time, u32)>,
    /// The last step-down in favour of this node whose lost bytes were reported.
    reported: Option<StepDown>,
}

/// Identifies one state of a peer's copy: its node, run id and offset.
type CopyKey = (NodeId, RunId, u64);

impl Election {
    /// Makes this node the leader of this epoch, and routes clients to the master.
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
            loading_members: BTreeMap::new(),
            switchover: None,
            sidecar_check: SidecarCheck::default(),
        }));
        self.role.transition(role, transition, now);
        self.hold.reset();
        self.open_route(leadership);
    }

    /// Steps down if the lease or the master is lost, or a better copy appears. Otherwise continues
    /// or starts a switchover, and looks for rival leaders. `gap` is how long this process was
    /// suspended.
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
            // A split brain is resolved even in a pause, because both masters accept writes.
            if !self.tick_acting_leader() {
                self.resolve_split_brain();
            }
            return;
        }
        if self.switch_over_to_restored() {
            return;
        }
        if let Some((node, reason)) = self.find_better_copy() {
            return self.step_down_and_depose(Cause::BetterCopy, reason, node);
        }
        if self.tick_acting_leader() {
            return;
        }
        self.resolve_split_brain();
        self.switch_over_if_unfit();
        self.switch_over_for_reach();
    }

    /// Updates the leadership when the master's replication id changes. As long as the run id is
    /// the same, the master still has the same data (rule 2.5).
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

    /// Continues in a new epoch with the same master, if one of these has happened:
    ///
    /// - A rival has stepped down for this leader, or a follower knows a later epoch. Proxies never
    ///   return to an older epoch, so they could not forward to this master (rule 5).
    /// - A replica is lost, and may lead alone with the current term (rule 4.8).
    /// - A member may have restored data that this leader has not taken (rule 2.11).
    /// - A lost copy is in sync again, and only counts in a new epoch (rule 8.3).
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
            // While there is a rival leader, a follower's later epoch comes from that rival.
            // Resolve the split brain first, or the two leaders would keep raising their epochs in
            // turn.
            no_rivals
                && heartbeat.follows(&leader.leadership)
                && heartbeat.epoch > own_epoch
                && self.epochs.is_plausible(heartbeat.epoch)
        });
        let ahead = ahead.map(|(node, _, _)| node);
        // With `--sync-replicas`, a replica that disappears cannot lead alone.
        let lost = match self.sync.enabled {
            _ if !no_rivals => None,
            true => self.find_abandoned_load(),
            false => self.find_lost_replica(),
        };
        let readmitted = if no_rivals { self.find_readmittable() } else { None };
        let reason = match (&conceded, ahead, lost) {
            (Some(conceded), _, _) => {
                format!("{} stepped down: continuing in a new epoch", conceded.leader)
            }
            (None, Some(node), _) => {
                format!("{node} knows a later epoch: continuing in a new one")
            }
            (None, None, Some(node)) => {
                format!("{node} has left with its copy: continuing in a new epoch")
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
        leader.loading_members.retain(|node, _| Some(*node) != lost);
        let leadership = Leadership { epoch, ..leader.leadership };
        self.role.update_leadership(leadership);
        self.report_new_leader(EventKind::EpochRenewed, leadership, Some(cause), reason);
        self.open_route(leadership);
    }

    // --- Stepping down ---

    /// Why the master counts as lost; `None` if it does not (rule 4.8). If somebody else has
    /// demoted it, the leader steps down and does not promote it again.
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
        // The permanent connection may still lead to the previous master, whose state says nothing
        // about this one.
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

    /// Whether another program has made the master a replica. A running switchover also demotes it,
    /// which does not count. A master that replicates from `RedisAddr::HANDED_OVER` always counts:
    /// another hive has taken over its data.
    fn is_demoted(&self, info: &ReplicationInfo) -> bool {
        info.role != RedisRole::Master
            && (info.is_handed_over() || !self.switchover_may_have_demoted())
    }

    /// A reachable node that can be promoted and has a better copy than the master (rule 4.8). It
    /// is a candidate, or a follower that keeps its Redis detached.
    ///
    /// Its copy must have been read after this node's promotion, and the master's copy after that.
    /// Otherwise an outdated reading could make the master look worse.
    fn find_better_copy(&mut self) -> Option<(NodeId, String)> {
        if ablated!(self, no_step_down_for_better_copy | ignore_data_in_rank)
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
            // A replica of this master cannot be ahead of it, even if its offset was read later and
            // is higher.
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

    /// Ends this node's leadership and makes it a candidate (rule 4.8). With `hold_clients`, the
    /// proxies stop forwarding to the master.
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
        // A step-down without a successor tells the peers that no lease is left, so they may vote
        // at once. If the master may still accept writes under the lease, such a step-down is not
        // announced, and the peers wait for the lease to end (rule 8).
        let has_lease = self.lease_left().is_some_and(|remaining| !remaining.is_zero());
        let lease_ended = !has_lease || !self.master_may_write(leadership.master.addr);
        if successor.is_some() || lease_ended {
            self.record_step_down(step_down, now);
        }
        // The lease is still valid: the successor inherits it, or the proxies still use it. Until
        // it ends, this node must not vote for any third node.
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

    /// Steps down in favour of another copy (rules 4.8, 5). A local master is deposed: no election
    /// takes it for a surviving master, and `reconcile` detaches it.
    pub(crate) fn step_down_and_depose(&mut self, cause: Cause, reason: String, successor: NodeId) {
        let is_local = self
            .leadership()
            .is_some_and(|leadership| leadership.master.addr == self.settings.redis);
        self.step_down(cause, reason, Some(successor), true);
        let is_master = self.local.info().is_some_and(|info| info.role == RedisRole::Master);
        self.local.deposed |= is_local && is_master;
    }

    /// The run id of the master with which `node` leads. If `node` does not lead, the run id of its
    /// own Redis, which would become the master.
    fn master_run_of(&self, node: NodeId) -> Option<RunId> {
        let peer = self.peers.heard(node, self.now())?;
        let leadership = peer.own_leadership(node).map(|leadership| leadership.master.run_id);
        leadership.or_else(|| Some(peer.heartbeat.as_ref()?.copy?.info.run_id))
    }

    /// Remembers that a leader has stepped down.
    pub(crate) fn record_step_down(&mut self, step_down: StepDown, now: Time) {
        // A vote no longer binds this node once its candidate has led and stepped down (rule 4.5).
        let fulfilled = self.role.vote.is_some_and(|vote| {
            vote.candidate == step_down.leader && vote.epoch <= step_down.epoch
        });
        if fulfilled {
            self.role.vote = None;
        }
        self.step_downs.record(step_down, now);
    }

    // --- The acting leader ---

    pub(crate) fn is_acting_leader(&self) -> bool {
        self.role
            .leader()
            .is_some_and(|leader| leader.leadership.master.addr != self.settings.redis)
    }

    /// Returns the leadership to the master's node, or moves the master if that node stays away.
    /// Returns `true` if this node has transferred the leadership, or is about to.
    fn tick_acting_leader(&mut self) -> bool {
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

    /// Transfers the leadership to the node whose Redis is the master, as soon as that node follows
    /// this one.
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
        // The successor's lease counts from a frame of its own that this node has confirmed.
        // Without one, it would start with no lease (rule 8).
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
            // The members have not yet finished storing the successor's epoch. Report the transfer
            // as under way, so that this leader does not begin another epoch meanwhile.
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

    /// Starts a switchover if the sidecar beside the master is dead, stopping or in a crash loop.
    /// The master's client list shows whether that sidecar is dead or only cut off from this node.
    /// With `--sync-replicas` that makes no difference, because no write is confirmed without it.
    fn check_master_sidecar(&mut self) {
        let Some(leader) = self.role.leader() else { return };
        let (now, addr, check) = (self.now(), leader.leadership.master.addr, leader.sidecar_check);
        let node = self.node_of_redis(addr);
        let master_node = self.peers.heard(node, now);
        let stopping = master_node
            .and_then(|peer| peer.heartbeat.as_ref())
            .is_some_and(|heartbeat| heartbeat.stopping);
        let blocks_writes =
            self.sync.enabled && now.since(leader.started_at) >= SIDECAR_DEAD_TIMEOUT;
        if master_node.is_some() && !stopping && !blocks_writes && !self.is_crash_looping(node) {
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
        if (dead || stopping || blocks_writes || self.is_crash_looping(node))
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

    /// Records whether the master has a connection from its own sidecar.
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
    /// Remembers a step-down, unless one of the same leadership is already known.
    fn record(&mut self, step_down: StepDown, now: Time) {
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

    /// Forgets old step-downs. They do not age during a pause, because the copy of a leader that
    /// stepped down is only replaced after the pause.
    pub(crate) fn expire(&mut self, paused: bool, now: Time) {
        if paused {
            self.last_paused_at = now;
        }
        let since = self.last_paused_at;
        self.entries.retain(|(_, at)| now.since(since.max(*at)) < STEP_DOWN_RETENTION);
    }

    /// All remembered step-downs, oldest first.
    pub(crate) fn all(&self) -> impl DoubleEndedIterator<Item = &StepDown> {
        self.entries.iter().map(|(step_down, _)| step_down)
    }

    /// The step-downs that became known within `max_age`, newest first. Time in pause mode does not
    /// count.
    pub(crate) fn recent(&self, max_age: Duration, now: Time) -> impl Iterator<Item = &StepDown> {
        let paused_at = self.last_paused_at;
        let is_fresh = move |at: Time| now.since(paused_at.max(at)) < max_age;
        let fresh = self.entries.iter().rev().filter(move |(_, at)| is_fresh(*at));
        fresh.map(|(step_down, _)| step_down)
    }

    /// The step-downs that end this leadership, oldest first.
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

    pub(crate) fn has_ended(&self, leadership: &Leadership) -> bool {
        self.ending(*leadership).next().is_some()
    }

    /// Whether the backoff since this node last stepped down for this copy is over.
    fn may_step_down_for(&self, copy: &CopyKey, now: Time) -> bool {
        self.backoffs.get(copy).is_none_or(|(at, attempts)| {
            now.since(*at) >= STEP_DOWN_BACKOFF * (1 << (*attempts).min(MAX_BACKOFF_DOUBLINGS))
        })
    }

    /// Notes that this node steps down for this copy, which starts or doubles the backoff.
    fn record_backoff(&mut self, copy: CopyKey, now: Time) {
        let attempts = self.backoffs.get(&copy).map_or(0, |(_, attempts)| attempts + 1);
        self.backoffs.retain(|(node, _, _), _| *node != copy.0);
        self.backoffs.insert(copy, (now, attempts));
    }

    /// The newest step-down in favour of `me`. Each is returned only once.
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
    fn a_step_down_is_recorded_once_and_reported_once() {
        let mut known = StepDownLog::default();
        known.record(step_down(1, Some(NODE_2)), Time(0));
        known.record(step_down(1, None), Time(0));
        assert_eq!(known.all().count(), 1, "a leadership ends only once");
        assert_eq!(known.take_unreported(NODE_2), Some(step_down(1, Some(NODE_2))));
        assert_eq!((known.take_unreported(NODE_2), known.take_unreported(NODE_1)), (None, None));
        known.expire(false, Time(0) + STEP_DOWN_RETENTION);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn step_downs_do_not_age_in_a_pause() {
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
    fn the_backoff_for_the_same_copy_doubles() {
        let (mut known, copy) = (StepDownLog::default(), (NODE_2, HexId([1; 20]), 7));
        let mut now = Time(0);
        for wait in [5, 10, 20] {
            assert!(known.may_step_down_for(&copy, now));
            known.record_backoff(copy, now);
            assert!(!known.may_step_down_for(&copy, now + Duration::from_secs(wait - 1)));
            now = now + Duration::from_secs(wait);
        }
        assert!(
            known.may_step_down_for(&(NODE_2, HexId([1; 20]), 8), Time(0)),
            "a copy that has grown has no backoff"
        );
    }
}
