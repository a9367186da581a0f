//! Leases (ELECTION 8): with a `--quorum` above 1, the proxies acknowledge no write without a lease.
//!
//! Invariant: no two masters that can write have a lease at the same time.
//!
//! Each heartbeat *confirms* the newest frame that its sender has received from each peer. A lease
//! starts when the leader sent a frame, or the vote request, that a quorum has confirmed, and lasts
//! 0.6 `--peer-timeout`. Followers learn the remaining time from heartbeats. Leases use the boot-time
//! clock, which also runs while the machine sleeps.
//!
//! The nodes that confirmed vote for no other node for a whole `--peer-timeout`, unless the leader
//! announces a step-down without a successor, as when its Redis dies. Any two quorums share a node
//! (`quorum`), so no other node is elected meanwhile. A successor inherits the remaining time.
//!
//! When the lease ends, the `Gate` of each proxy stops requests and replies by its own clock, and
//! the leader pauses writes on the master and steps down (`tick_leader` in `roles/leader.rs`).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::facts::Facts;
use crate::frame::{Heartbeat, TransferLeadership};
use crate::rules::quorum;
use crate::timers::{LEADER_LEASE_RETENTION, VOTER_LEASE_MARGIN};
use crate::{Epoch, Incarnation, NodeId, NodeRole, Time};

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
    expires_at: Time,
    /// The end of the lease as the proxies last received it.
    published: Option<Time>,
    /// The end of the lease as this node's last heartbeat reported it.
    announced: Time,
    /// The proxies get no lease until all their threads have confirmed the route with this number.
    required_route: u64,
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

    // --- The lease under which the proxies forward ---

    /// Starts the lease of an elected leader. It counts from when the vote request was sent, which
    /// is before any voter began to withhold its vote from other nodes.
    pub(crate) fn start_from_votes(&mut self, facts: &Facts, sent_at: Time) {
        self.holder = Some((facts.settings.me, facts.settings.incarnation));
        self.expires_at = sent_at + facts.settings.lease_duration();
    }

    /// Starts the lease after a transfer, with the time that the old leader had left. It counts
    /// from the newest frame of this node that the old leader had received, so the delay of the
    /// transfer cannot extend it.
    pub(crate) fn start_from_transfer(
        &mut self,
        facts: &Facts,
        transfer: &TransferLeadership,
        acked_seq: Option<u64>,
    ) {
        let base = acked_seq.and_then(|seq| self.frame_sent_at(seq)).unwrap_or_default();
        let remaining =
            transfer.lease_ms.map_or(Duration::ZERO, |ms| Duration::from_millis(ms.into()));
        self.holder = Some((facts.settings.me, facts.settings.incarnation));
        self.expires_at = if remaining.is_zero() { Time(0) } else { base + remaining };
    }

    /// Updates the lease. Returns its end for the proxies, if that has changed. All their threads
    /// have the route with the number `confirmed_route`.
    pub(crate) fn update(&mut self, facts: &Facts, confirmed_route: u64) -> Option<Time> {
        if !facts.needs_quorum() {
            return None;
        }
        self.refresh(facts);
        let until = if confirmed_route < self.required_route { Time(0) } else { self.expires_at };
        let until = if ablated!(facts, no_lease) { Time(u64::MAX >> 1) } else { until };
        (self.published.replace(until) != Some(until)).then_some(until)
    }

    /// Withholds the lease until all proxy threads have this route to a new master. A thread that
    /// still forwards to the old master must not get the new master's lease.
    pub(crate) fn await_route(&mut self, id: u64) {
        self.required_route = id;
    }

    pub(crate) fn record_announced(&mut self) {
        self.announced = self.expires_at;
    }

    fn refresh(&mut self, facts: &Facts) {
        let Some(leadership) = facts.leadership() else { return };
        let key = leadership.holder();
        if self.holder != Some(key) {
            (self.holder, self.expires_at) = (Some(key), Time(0));
        }
        let until = match facts.role.kind() {
            NodeRole::Leader => self.end_from_acks(facts),
            _ => self.end_from_heartbeats(facts),
        };
        self.expires_at = self.expires_at.max(until.unwrap_or_default());
    }

    /// When a leader's lease ends. It counts from the send time of the newest frame that a quorum
    /// has confirmed.
    fn end_from_acks(&self, facts: &Facts) -> Option<Time> {
        let (leadership, counted) = (facts.leadership()?, quorum::counted_peers(facts));
        let followers = facts.heartbeats().filter(|(node, _, it)| {
            counted.contains(node)
                && it.following.is_some_and(|it| it.leadership.is_same(&leadership))
        });
        let mut acked_seqs: Vec<u64> =
            followers.filter_map(|(_, _, it)| facts.peers.acked_seq(it)).collect();
        acked_seqs.sort_unstable_by(|a, b| b.cmp(a));
        let others = (facts.settings.quorum as usize).saturating_sub(quorum::own_vote_count(facts));
        let sent_at = match others.checked_sub(1) {
            Some(last) => self.frame_sent_at(*acked_seqs.get(last)?)?,
            None => facts.clock.boot(),
        };
        Some(sent_at + facts.settings.lease_duration())
    }

    /// When a follower's lease ends. The leader or another follower reports the remaining time.
    /// That time counts from when this node sent the newest frame that the reporter had received,
    /// so a delayed report cannot extend the lease.
    fn end_from_heartbeats(&self, facts: &Facts) -> Option<Time> {
        let leadership = facts.leadership()?;
        let reported = facts.heartbeats().filter_map(|(_, _, heartbeat)| {
            let following =
                heartbeat.following.filter(|it| it.leadership.holder() == leadership.holder())?;
            let remaining = following.lease_ms.filter(|ms| *ms > 0)?;
            let sent_at = self.frame_sent_at(facts.peers.acked_seq(heartbeat)?)?;
            Some(sent_at + Duration::from_millis(remaining.into()))
        });
        reported.max()
    }

    pub(crate) fn record_frame_sent(&mut self, facts: &Facts, seq: u64) {
        if facts.needs_quorum() {
            self.sent_frames.push_back((seq, facts.clock.boot()));
            if self.sent_frames.len() > MAX_SENT_FRAMES {
                self.sent_frames.pop_front();
            }
        }
    }

    /// When this node sent the frame with this number; `None` if that is no longer known.
    fn frame_sent_at(&self, seq: u64) -> Option<Time> {
        let at = self.sent_frames.partition_point(|(frame_seq, _)| *frame_seq <= seq);
        self.sent_frames.get(at.checked_sub(1)?).map(|(_, at)| *at)
    }

    /// The remaining time of the current leadership's lease; `None` without a leader or without a
    /// quorum.
    pub(crate) fn left(&self, facts: &Facts) -> Option<Duration> {
        let leadership = facts.leadership().filter(|_| facts.needs_quorum())?;
        let is_current = self.holder == Some(leadership.holder());
        Some(if is_current { self.expires_at.since(facts.clock.boot()) } else { Duration::ZERO })
    }

    pub(crate) fn left_ms(&self, facts: &Facts) -> Option<u32> {
        let remaining = self.left(facts)?;
        Some(u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX))
    }

    /// Whether the proxies of this node have no valid lease.
    pub(crate) fn is_expired(&self, facts: &Facts) -> bool {
        facts.needs_quorum() && self.expires_at <= facts.clock.boot()
    }

    /// Whether the lease of this node's own leadership is still valid.
    pub(crate) fn is_held(&self, facts: &Facts) -> bool {
        facts.needs_quorum()
            && !ablated!(facts, no_lease)
            && self.holder == Some((facts.settings.me, facts.settings.incarnation))
            && self.expires_at > facts.clock.boot()
    }

    /// Whether the leader's lease has grown enough to be worth an extra heartbeat. The followers'
    /// leases only grow when they hear of it.
    pub(crate) fn should_announce(&self, facts: &Facts) -> bool {
        let leads = facts.role.is_leader() && facts.needs_quorum();
        leads && self.expires_at > self.announced + facts.settings.heartbeat_interval / 2
    }

    /// When a leader's lease ends, or when older leases stop blocking a candidate, converted from
    /// the boot-time clock to the election's clock.
    pub(crate) fn deadline(&self, facts: &Facts) -> Option<Time> {
        if !facts.needs_quorum() {
            return None;
        }
        let boot = match facts.role.kind() {
            NodeRole::Leader => Some(self.expires_at),
            NodeRole::Candidate => self.vote_blocked_until(facts, facts.settings.me),
            NodeRole::Starting | NodeRole::Follower => None,
        };
        boot.filter(|at| *at > facts.clock.boot())
            .map(|at| facts.now() + at.since(facts.clock.boot()))
    }

    // --- The end of the lease ---

    /// Why this leader must step down: its lease has ended, or `--quorum` is too small for the
    /// number of nodes.
    pub(crate) fn loss_reason(&mut self, facts: &Facts) -> Option<String> {
        if !facts.needs_quorum() || ablated!(facts, no_lease) {
            return None;
        }
        self.refresh(facts);
        if self.left(facts).is_none_or(|remaining| remaining.is_zero()) {
            return Some(format!(
                "its lease ended: fewer than {} nodes follow",
                facts.settings.quorum
            ));
        }
        quorum::too_small_reason(facts)
    }

    // --- Leases of other nodes, which delay a vote ---

    /// Until when this node must not vote for `node`; `None` if it may vote now. Another node may
    /// still have a lease that rests on this node's vote or confirmation.
    pub(crate) fn vote_blocked_until(&self, facts: &Facts, node: NodeId) -> Option<Time> {
        if !facts.needs_quorum() || ablated!(facts, no_lease) {
            return None;
        }
        // Only peers have an entry here: this node's own lease is in `voted_lease`.
        let current = facts.peers.get(node).map(|peer| peer.incarnation);
        let leases = self.leader_leases.iter().filter(|(leader, (incarnation, epoch, _))| {
            let is_same_node = **leader == node && current == Some(*incarnation);
            !is_same_node && !stepped_down_without_successor(facts, **leader, *incarnation, *epoch)
        });
        let leases = leases.map(|(_, (_, _, until))| *until);
        let voted = self.voted_lease.filter(|(to, _, _)| *to != node);
        let after_start = self.started_at + facts.settings.peer_timeout;
        let until = leases.chain(voted.map(|(_, _, until)| until)).chain([after_start]).max()?;
        let until = if node == facts.settings.me { until + VOTER_LEASE_MARGIN } else { until };
        (until > facts.clock.boot()).then_some(until)
    }

    /// Notes a heartbeat from a leader. This node will confirm it, which may extend that leader's
    /// lease.
    pub(crate) fn record_leader_lease(
        &mut self,
        facts: &Facts,
        from: NodeId,
        incarnation: Incarnation,
        heartbeat: &Heartbeat,
    ) {
        if let Some(following) = heartbeat.following
            && facts.needs_quorum()
            && heartbeat.role == NodeRole::Leader
            && following.leadership.leader == from
        {
            let epoch = following.leadership.epoch;
            let (boot, until) = (facts.clock.boot(), max_lease_end(facts, heartbeat));
            self.leader_leases
                .retain(|_, (_, _, until)| boot.since(*until) < LEADER_LEASE_RETENTION);
            self.leader_leases.insert(from, (incarnation, epoch, until));
        }
    }

    /// Notes a frame of any kind from a leader, because confirming it may extend that leader's
    /// lease too.
    pub(crate) fn extend_leader_lease(&mut self, facts: &Facts, from: NodeId) {
        let heartbeat = facts.heartbeat(from);
        let until = heartbeat.filter(|heartbeat| heartbeat.role == NodeRole::Leader);
        if let Some(until) = until.map(|heartbeat| max_lease_end(facts, heartbeat))
            && let Some((_, _, before)) = self.leader_leases.get_mut(&from)
        {
            *before = until;
        }
    }

    /// Notes that this node's vote may give `to` a lease.
    pub(crate) fn record_vote_lease(&mut self, facts: &Facts, to: NodeId, epoch: Epoch) {
        let until = facts.heartbeat(to).map(|heartbeat| max_lease_end(facts, heartbeat));
        let until = until.unwrap_or_else(|| facts.clock.boot() + facts.settings.peer_timeout);
        self.voted_lease = Some((to, epoch, until));
    }

    /// Notes that `from` has withdrawn its vote request, so it gets no lease from the vote.
    pub(crate) fn release_vote_lease(&mut self, from: NodeId, epoch: Epoch) {
        self.voted_lease.take_if(|(to, voted, _)| *to == from && *voted == epoch);
    }
}

/// Whether this leader announced a step-down without a successor. It only does so when its
/// lease has ended or its master accepts no writes.
fn stepped_down_without_successor(
    facts: &Facts,
    leader: NodeId,
    incarnation: Incarnation,
    epoch: Epoch,
) -> bool {
    facts.step_downs.all().any(|step_down| {
        step_down.leader == leader
            && step_down.incarnation == incarnation
            && step_down.epoch >= epoch
            && step_down.successor.is_none()
    })
}

/// The latest end of any lease that the sender of this heartbeat could get now. The sender's
/// `--peer-timeout` may be longer than this node's while a new value is rolled out.
fn max_lease_end(facts: &Facts, heartbeat: &Heartbeat) -> Time {
    let peer_timeout = Duration::from_millis(heartbeat.peer_timeout_ms.into());
    facts.clock.boot() + facts.settings.peer_timeout.max(peer_timeout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{default_settings, node_id};
    use crate::frame::StepDown;

    #[test]
    fn a_lease_counts_from_the_confirmed_frame_and_waits_for_the_route() {
        let (mut facts, mut lease) = (Facts::example(default_settings()), Lease::new(Time(0)));
        facts.join_leader(1);
        facts.advance_to(100);
        lease.record_frame_sent(&facts, 1);
        assert!(lease.loss_reason(&facts).is_some(), "no follower has confirmed a frame");
        facts.advance_to(400);
        facts.hear(2, "n2", 1, Heartbeat::default());
        lease.await_route(5);
        assert_eq!(lease.update(&facts, 4), Some(Time(0)));
        assert_eq!(lease.update(&facts, 5), Some(Time(700_000)));
        facts.advance_to(699);
        assert_eq!(lease.loss_reason(&facts), None);
        facts.advance_to(700);
        assert!(lease.loss_reason(&facts).is_some());
    }

    #[test]
    fn a_follower_votes_for_no_other_node_while_its_leader_may_have_a_lease() {
        let (mut facts, mut lease) = (Facts::example(default_settings()), Lease::new(Time(0)));
        let leadership = facts.join_leader(2);
        facts.advance_to(5_000);
        let heartbeat =
            facts.hear(2, "n2", 1, Heartbeat { role: NodeRole::Leader, ..Default::default() });
        lease.record_leader_lease(&facts, leadership.leader, leadership.incarnation, &heartbeat);
        assert_eq!(lease.vote_blocked_until(&facts, node_id(3)), Some(Time(6_000_000)));
        assert_eq!(lease.vote_blocked_until(&facts, node_id(2)), None);
        facts.step_downs.record(StepDown::of(&leadership, None), facts.now());
        assert_eq!(lease.vote_blocked_until(&facts, node_id(3)), None, "the lease has ended");
    }
}
