//! Leases (ELECTION 8): with a `--quorum` above 1, the proxies acknowledge no write without a
//! lease, and the leases of two leaders never overlap.
//!
//! A lease starts when the leader sent a frame that a quorum has confirmed, and lasts 0.6
//! `--peer-timeout`. The nodes that confirmed the frame vote for no other node for a whole
//! `--peer-timeout`. Leases use the boot-time clock, which also runs while the machine sleeps.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::{Heartbeat, TransferLeadership};
use crate::role::Role;
use crate::timers::{LEADER_LEASE_RETENTION, LEASE_PAUSE_MS};
use crate::{
    Action, Election, Epoch, Incarnation, NodeId, NodeRole, RedisAddr, RedisOrder, RedisRole,
    Target, Time,
};

/// The number of frames whose send times are remembered. A confirmation of an older frame extends
/// no lease.
const MAX_SENT_FRAMES: usize = 1024;

/// The lease of the current leadership, and the leases that other nodes may hold because this node
/// voted for them or confirmed their frames. All times are on the boot-time clock.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// The number and send time of this node's newest frames.
    sent_frames: VecDeque<(u64, Time)>,
    /// The leader to which `expires_at` belongs.
    holder: Option<(NodeId, Incarnation)>,
    pub(crate) expires_at: Time,
    /// The end of the lease as the proxies last received it.
    published: Option<Time>,
    /// The end of the lease as this node's last heartbeat reported it.
    pub(crate) announced: Time,
    /// The proxies get no lease until all their threads have confirmed the route with this number.
    pub(crate) required_route: u64,
    /// For each leader that was heard: its incarnation, its epoch, and the latest time until which
    /// it may have a lease because this node confirmed its frames.
    leader_leases: BTreeMap<NodeId, (Incarnation, Epoch, Time)>,
    /// The candidate that received this node's last vote, the epoch of that vote, and until when
    /// the candidate may have a lease because of it.
    voted_lease: Option<(NodeId, Epoch, Time)>,
    /// When this node started. It does not remember its earlier votes, so it gives none for a
    /// `--peer-timeout`.
    started_at: Time,
}

impl Lease {
    /// `boot` is the time at which this node started, on the boot-time clock.
    pub(crate) fn new(boot: Time) -> Lease {
        Lease { started_at: boot, ..Lease::default() }
    }
}

impl Election {
    // --- The lease under which the proxies forward ---

    /// Starts the lease of an elected leader. It counts from when the vote request was sent, which
    /// is before any voter began to withhold its vote from other nodes.
    pub(crate) fn start_lease_from_votes(&mut self, sent_at: Time) {
        self.lease.holder = Some((self.settings.me, self.settings.incarnation));
        self.lease.expires_at = sent_at + self.settings.lease_duration();
    }

    /// Starts the lease after a transfer, with the time that the old leader had left. It counts
    /// from the newest frame of this node that the old leader had received, so the delay of the
    /// transfer cannot extend it.
    pub(crate) fn start_lease_from_transfer(
        &mut self,
        transfer: &TransferLeadership,
        acked_seq: Option<u64>,
    ) {
        let base = acked_seq.and_then(|seq| self.frame_sent_at(seq)).unwrap_or_default();
        let remaining =
            transfer.lease_ms.map_or(Duration::ZERO, |ms| Duration::from_millis(ms.into()));
        self.lease.holder = Some((self.settings.me, self.settings.incarnation));
        self.lease.expires_at = if remaining.is_zero() { Time(0) } else { base + remaining };
    }

    /// Updates the lease, and sends it to the proxies if it has changed. This happens in every
    /// tick, and before every new route.
    pub(crate) fn publish_lease(&mut self) {
        if !self.needs_quorum() {
            return;
        }
        self.refresh_lease();
        let until = if !self.routing.is_confirmed(self.lease.required_route) {
            Time(0)
        } else {
            self.lease.expires_at
        };
        let published = if ablated!(self, no_lease) { Time(u64::MAX >> 1) } else { until };
        if self.lease.published != Some(published) {
            self.lease.published = Some(published);
            self.actions.push(Action::Lease(Some(published)));
        }
    }

    fn refresh_lease(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        let key = (leadership.leader, leadership.incarnation);
        if self.lease.holder != Some(key) {
            (self.lease.holder, self.lease.expires_at) = (Some(key), Time(0));
        }
        let until = match &self.role.current {
            Role::Leading(_) => self.lease_end_from_acks(),
            _ => self.lease_end_from_heartbeats(),
        };
        self.lease.expires_at = self.lease.expires_at.max(until.unwrap_or_default());
    }

    /// When a leader's lease ends. It counts from the send time of the newest frame that a quorum
    /// has confirmed.
    fn lease_end_from_acks(&self) -> Option<Time> {
        let (leadership, counted) = (self.leadership()?, self.counted_peers());
        let mut acked_seqs: Vec<u64> = self
            .peers
            .heartbeats(self.now())
            .filter(|(node, _, heartbeat)| {
                counted.contains(node)
                    && heartbeat.following.is_some_and(|following| {
                        following.leadership.leader == leadership.leader
                            && following.leadership.incarnation == leadership.incarnation
                            && following.leadership.epoch == leadership.epoch
                    })
            })
            .filter_map(|(_, _, heartbeat)| self.peers.acked_seq(heartbeat))
            .collect();
        acked_seqs.sort_unstable_by(|a, b| b.cmp(a));
        let others = (self.settings.quorum as usize).saturating_sub(self.own_vote_count());
        let sent_at = match others.checked_sub(1) {
            Some(last) => self.frame_sent_at(*acked_seqs.get(last)?)?,
            None => self.clock.boot,
        };
        Some(sent_at + self.settings.lease_duration())
    }

    /// When a follower's lease ends. The leader or another follower reports the remaining time.
    /// That time counts from when this node sent the newest frame that the reporter had received,
    /// so a delayed report cannot extend the lease.
    fn lease_end_from_heartbeats(&self) -> Option<Time> {
        let leadership = self.leadership()?;
        let reported = self.peers.heartbeats(self.now()).filter_map(|(_, _, heartbeat)| {
            let following = heartbeat.following.filter(|following| {
                following.leadership.leader == leadership.leader
                    && following.leadership.incarnation == leadership.incarnation
            })?;
            let remaining = following.lease_ms.filter(|ms| *ms > 0)?;
            let sent_at = self.frame_sent_at(self.peers.acked_seq(heartbeat)?)?;
            Some(sent_at + Duration::from_millis(remaining.into()))
        });
        reported.max()
    }

    pub(crate) fn record_frame_sent(&mut self, seq: u64) {
        if self.needs_quorum() {
            self.lease.sent_frames.push_back((seq, self.clock.boot));
            if self.lease.sent_frames.len() > MAX_SENT_FRAMES {
                self.lease.sent_frames.pop_front();
            }
        }
    }

    /// When this node sent the frame with this number; `None` if that is no longer known.
    fn frame_sent_at(&self, seq: u64) -> Option<Time> {
        let at = self.lease.sent_frames.partition_point(|(frame_seq, _)| *frame_seq <= seq);
        self.lease.sent_frames.get(at.checked_sub(1)?).map(|(_, at)| *at)
    }

    /// The remaining time of the current leadership's lease; `None` without a leader or without a
    /// quorum.
    pub(crate) fn lease_left(&self) -> Option<Duration> {
        let leadership = self.leadership().filter(|_| self.needs_quorum())?;
        let is_current = self.lease.holder == Some((leadership.leader, leadership.incarnation));
        Some(if is_current { self.lease.expires_at.since(self.clock.boot) } else { Duration::ZERO })
    }

    pub(crate) fn lease_left_ms(&self) -> Option<u32> {
        let remaining = self.lease_left()?;
        Some(u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX))
    }

    /// Whether the proxies of this node have no valid lease.
    pub(crate) fn is_lease_expired(&self) -> bool {
        self.needs_quorum() && self.lease.expires_at <= self.clock.boot
    }

    /// Whether the lease of this node's own leadership is still valid.
    pub(crate) fn holds_lease(&self) -> bool {
        self.needs_quorum()
            && !ablated!(self, no_lease)
            && self.lease.holder == Some((self.settings.me, self.settings.incarnation))
            && self.lease.expires_at > self.clock.boot
    }

    /// Whether the leader's lease has grown enough to be worth an extra heartbeat. The followers'
    /// leases only grow when they hear of it.
    pub(crate) fn should_announce_lease(&self) -> bool {
        let leads = self.role.is_leader() && self.needs_quorum();
        leads && self.lease.expires_at > self.lease.announced + self.settings.heartbeat_interval / 2
    }

    /// When a leader's lease ends, or when older leases stop blocking a candidate, converted from
    /// the boot-time clock to the election's clock.
    pub(crate) fn lease_deadline(&self) -> Option<Time> {
        if !self.needs_quorum() {
            return None;
        }
        let boot = match &self.role.current {
            Role::Leading(_) => Some(self.lease.expires_at),
            Role::Candidate(_) => self.vote_blocked_until(self.settings.me),
            Role::Starting | Role::Following(_) => None,
        };
        boot.filter(|at| *at > self.clock.boot).map(|at| self.now() + at.since(self.clock.boot))
    }

    // --- The end of the lease ---

    /// Why this leader must step down: its lease has ended, or `--quorum` is too small for the
    /// number of nodes.
    pub(crate) fn lease_loss_reason(&mut self) -> Option<String> {
        if !self.needs_quorum() || ablated!(self, no_lease) {
            return None;
        }
        self.refresh_lease();
        if self.lease_left().is_none_or(|remaining| remaining.is_zero()) {
            return Some(format!(
                "its lease ended: fewer than {} nodes follow",
                self.settings.quorum
            ));
        }
        self.quorum_too_small_reason()
    }

    /// Pauses writes on the master after the lease has ended, so that requests already on their way
    /// are not executed.
    pub(crate) fn pause_master_writes(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        let is_local = leadership.master.addr == self.settings.redis;
        let order = RedisOrder::PauseWrites { ms: LEASE_PAUSE_MS };
        if is_local {
            self.orders.writes_paused = true;
            return self.send_local_order(order);
        }
        let (id, run_id) = (self.orders.next_id(), leadership.master.run_id);
        self.actions.push(Action::Redis { id, target: Target::Watched, run_id, order });
    }

    /// Whether a Redis at this address may still accept writes, as far as is known.
    pub(crate) fn master_may_write(&self, master: RedisAddr) -> bool {
        if master == self.settings.redis {
            let role = self.local.info().map(|info| info.role);
            return !self.local.gone && role != Some(crate::RedisRole::Replica);
        }
        self.watch.current.is_none_or(|watched| {
            let demoted = watched.info.is_some_and(|(info, _)| info.role == RedisRole::Replica);
            !watched.gone && !demoted
        })
    }

    // --- Leases of other nodes, which delay a vote ---

    /// Until when this node must not vote for `node`; `None` if it may vote now. Another node may
    /// still have a lease that rests on this node's vote or confirmation.
    pub(crate) fn vote_blocked_until(&self, node: NodeId) -> Option<Time> {
        if !self.needs_quorum() || ablated!(self, no_lease) {
            return None;
        }
        let leases = self.lease.leader_leases.iter().filter(|(leader, (incarnation, epoch, _))| {
            let is_same_node = **leader == node && self.incarnation_of(node) == Some(*incarnation);
            !is_same_node && !self.stepped_down_without_successor(**leader, *incarnation, *epoch)
        });
        let leases = leases.map(|(_, (_, _, until))| *until);
        let voted = self.lease.voted_lease.filter(|(to, _, _)| *to != node);
        let after_start = self.lease.started_at + self.settings.peer_timeout;
        let until = leases.chain(voted.map(|(_, _, until)| until)).chain([after_start]).max()?;
        (until > self.clock.boot).then_some(until)
    }

    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        if node == self.settings.me {
            return Some(self.settings.incarnation);
        }
        self.peers.get(node).map(|peer| peer.incarnation)
    }

    /// Whether this leader announced a step-down without a successor. It only does so when its
    /// lease has ended or its master accepts no writes.
    fn stepped_down_without_successor(
        &self,
        leader: NodeId,
        incarnation: Incarnation,
        epoch: Epoch,
    ) -> bool {
        self.step_downs.all().any(|step_down| {
            step_down.leader == leader
                && step_down.incarnation == incarnation
                && step_down.epoch >= epoch
                && step_down.successor.is_none()
        })
    }

    /// Notes a heartbeat from a leader. This node will confirm it, which may extend that leader's
    /// lease.
    pub(crate) fn record_leader_lease(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        heartbeat: &Heartbeat,
    ) {
        if let Some(following) = heartbeat.following
            && self.needs_quorum()
            && heartbeat.role == NodeRole::Leader
            && following.leadership.leader == from
        {
            let epoch = following.leadership.epoch;
            let (boot, until) = (self.clock.boot, self.max_lease_end(heartbeat));
            self.lease
                .leader_leases
                .retain(|_, (_, _, until)| boot.since(*until) < LEADER_LEASE_RETENTION);
            self.lease.leader_leases.insert(from, (incarnation, epoch, until));
        }
    }

    /// Notes a frame of any kind from a leader, because confirming it may extend that leader's
    /// lease too.
    pub(crate) fn extend_leader_lease(&mut self, from: NodeId) {
        let heartbeat = self.peers.heartbeat(from, self.clock.awake());
        let until = heartbeat.filter(|heartbeat| heartbeat.role == NodeRole::Leader);
        if let Some(until) = until.map(|heartbeat| self.max_lease_end(heartbeat))
            && let Some((_, _, before)) = self.lease.leader_leases.get_mut(&from)
        {
            *before = until;
        }
    }

    /// Notes that this node's vote may give `to` a lease.
    pub(crate) fn record_vote_lease(&mut self, to: NodeId, epoch: Epoch) {
        let until =
            self.peers.heartbeat(to, self.now()).map(|heartbeat| self.max_lease_end(heartbeat));
        let until = until.unwrap_or_else(|| self.clock.boot + self.settings.peer_timeout);
        self.lease.voted_lease = Some((to, epoch, until));
    }

    /// Notes that `from` has withdrawn its vote request, so it gets no lease from the vote.
    pub(crate) fn release_vote_lease(&mut self, from: NodeId, epoch: Epoch) {
        self.lease.voted_lease.take_if(|(to, voted, _)| *to == from && *voted == epoch);
    }

    /// The latest end of any lease that the sender of this heartbeat could get now. The sender's
    /// `--peer-timeout` may be longer than this node's while a new value is rolled out.
    fn max_lease_end(&self, heartbeat: &Heartbeat) -> Time {
        let peer_timeout = Duration::from_millis(heartbeat.peer_timeout_ms.into());
        self.clock.boot + self.settings.peer_timeout.max(peer_timeout)
    }
}
