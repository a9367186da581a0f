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

/// Number of sent frames whose times are remembered.
const MAX_SENT_FRAMES: usize = 1024;

/// What is remembered for leases, all on the boot-time clock.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// When the newest own frames were made.
    sent_frames: VecDeque<(u64, Time)>,
    /// Whose lease this is.
    holder: Option<(NodeId, Incarnation)>,
    /// When it ends.
    pub(crate) expires_at: Time,
    /// The last lease that the proxies received.
    published: Option<Time>,
    /// The end that was last stated to others.
    pub(crate) announced: Time,
    /// The route that all threads must have first.
    pub(crate) required_route: u64,
    /// The leaders that were heard, and until when each may have a lease because of this node.
    leader_leases: BTreeMap<NodeId, (Incarnation, Epoch, Time)>,
    /// The same for the receiver of the last vote.
    voted_lease: Option<(NodeId, Epoch, Time)>,
    /// When this node started, or has recovered its state.
    started_at: Time,
}

impl Lease {
    /// For a node that has just started: it may have voted a moment ago, before its restart.
    pub(crate) fn new(boot: Time) -> Lease {
        Lease { started_at: boot, ..Lease::default() }
    }
}

impl Election {
    // --- The lease under which the proxies forward ---

    /// The lease of a new leadership starts at the time of its vote request.
    pub(crate) fn start_lease_from_votes(&mut self, sent_at: Time) {
        self.lease.holder = Some((self.settings.me, self.settings.incarnation));
        self.lease.expires_at = sent_at + self.settings.lease_duration();
    }

    /// An ordered leadership has what was left of the old lease, counted from the own frame that the
    /// old leader had heard when it said so.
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

    /// Updates the lease and informs the proxies. Called in every turn, and before every open
    /// route.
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

    /// The newest own frame that enough followers have echoed.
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

    /// What the leader, or a peer that follows it too, says is left, from the own frame it had heard.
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

    /// Remembers when a frame was made.
    pub(crate) fn record_frame_sent(&mut self, seq: u64) {
        if self.needs_quorum() {
            self.lease.sent_frames.push_back((seq, self.clock.boot));
            if self.lease.sent_frames.len() > MAX_SENT_FRAMES {
                self.lease.sent_frames.pop_front();
            }
        }
    }

    /// When the own frame with this number was made, or an older one.
    fn frame_sent_at(&self, seq: u64) -> Option<Time> {
        let at = self.lease.sent_frames.partition_point(|(frame_seq, _)| *frame_seq <= seq);
        self.lease.sent_frames.get(at.checked_sub(1)?).map(|(_, at)| *at)
    }

    /// What is left of the lease of the leadership there is.
    pub(crate) fn lease_left(&self) -> Option<Duration> {
        let leadership = self.leadership().filter(|_| self.needs_quorum())?;
        let is_current = self.lease.holder == Some((leadership.leader, leadership.incarnation));
        Some(if is_current { self.lease.expires_at.since(self.clock.boot) } else { Duration::ZERO })
    }

    /// What is left of the lease, for frames.
    pub(crate) fn lease_left_ms(&self) -> Option<u32> {
        let remaining = self.lease_left()?;
        Some(u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX))
    }

    /// Whether the lease for the clients of this node has ended.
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

    /// Whether the lease has grown so much that the followers need it now. Their lease is as old as
    /// the newest frame that they have received.
    pub(crate) fn should_announce_lease(&self) -> bool {
        let leads = self.role.is_leader() && self.needs_quorum();
        leads && self.lease.expires_at > self.lease.announced + self.settings.heartbeat_interval / 2
    }

    /// When the lease ends, in time awake; or when this node may vote again.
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

    /// Why a leader must step down: its lease has ended, or no node may lead.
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

    /// The master accepts no writes after the end of its lease.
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

    /// When this node may vote for `node`; `None`: now. A node that led with its vote, or received
    /// its vote, may continue for a while without hearing from others.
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

    /// A leader that stepped down without a successor had no lease any more, or its master accepts
    /// no writes.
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

    /// A frame of a leader arrived. It may hold a lease with the vote of this node.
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

    /// A frame of any kind came in from a leader: its lease may stand on the answer to it.
    pub(crate) fn extend_leader_lease(&mut self, from: NodeId) {
        let heartbeat = self.peers.heartbeat(from, self.clock.awake());
        let until = heartbeat.filter(|heartbeat| heartbeat.role == NodeRole::Leader);
        if let Some(until) = until.map(|heartbeat| self.max_lease_end(heartbeat))
            && let Some((_, _, before)) = self.lease.leader_leases.get_mut(&from)
        {
            *before = until;
        }
    }

    /// This node granted a vote.
    pub(crate) fn record_vote_lease(&mut self, to: NodeId, epoch: Epoch) {
        let until =
            self.peers.heartbeat(to, self.now()).map(|heartbeat| self.max_lease_end(heartbeat));
        let until = until.unwrap_or_else(|| self.clock.boot + self.settings.peer_timeout);
        self.lease.voted_lease = Some((to, epoch, until));
    }

    /// A consent was handed back.
    pub(crate) fn release_vote_lease(&mut self, from: NodeId, epoch: Epoch) {
        self.lease.voted_lease.take_if(|(to, voted, _)| *to == from && *voted == epoch);
    }

    /// How long a lease of the node with this state may last. Its `--peer-timeout` can differ from the own one while the
    /// setting is changed node by node.
    fn max_lease_end(&self, heartbeat: &Heartbeat) -> Time {
        let peer_timeout = Duration::from_millis(heartbeat.peer_timeout_ms.into());
        self.clock.boot + self.settings.peer_timeout.max(peer_timeout)
    }
}
