//! The role of this node with the table of its transitions, the epochs that it knows, and the
//! invariants that hold after every tick.

use alloc::boxed::Box;
use core::time::Duration;

use crate::candidate::{Candidacy, CandidateState};
use crate::leader::LeaderState;
use crate::peers::KnownPeer;
use crate::voter::{OwnVote, VoteStep};
use crate::{Election, Epoch, Leadership, NodeId, NodeRole, Route, Time, WallTime};

/// The role of a node with the state of that role. Leaving the role drops the state, and with it
/// the role's timers.
#[derive(Debug)]
pub(crate) enum Role {
    /// The node has just started or woken, and waits to hear the others (rule 4.9).
    Starting,
    Candidate(Box<CandidateState>),
    Following(Leadership),
    Leading(Box<LeaderState>),
}

/// Why a node changes its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransitionReason {
    /// The node has heard the others since its start, or waited long enough.
    StartupDone,
    /// The process was suspended for longer than `--peer-timeout`.
    Suspended,
    /// The node hears a leader, or its leader continues in a new epoch.
    LeaderHeard,
    /// The leader is silent, has restarted or has stepped down.
    LeaderLost,
    /// The leader has transferred the leadership to this node, which has to promote its Redis
    /// first.
    PromotionOrdered,
    /// An acting leader has transferred the leadership to this node, whose Redis is already the
    /// master.
    LeadershipTransferred,
    /// The node has the votes that it needs, or has promoted its Redis after a transfer.
    Elected,
    SteppedDown,
}

/// All allowed changes of the role: from, to, the reason, and the rule in
/// docs/internals/election-rules.md.
const TRANSITIONS: [(NodeRole, NodeRole, TransitionReason, &str); 14] = {
    use NodeRole::{Candidate, Follower, Leader, Starting};
    [
        (Starting, Candidate, TransitionReason::StartupDone, "4.9"),
        (Starting, Candidate, TransitionReason::PromotionOrdered, "6.4"),
        (Starting, Follower, TransitionReason::LeaderHeard, "4.7"),
        (Starting, Leader, TransitionReason::LeadershipTransferred, "4.3"),
        (Candidate, Starting, TransitionReason::Suspended, "3"),
        (Candidate, Follower, TransitionReason::LeaderHeard, "4.7"),
        (Candidate, Leader, TransitionReason::Elected, "4.6"),
        (Candidate, Leader, TransitionReason::LeadershipTransferred, "4.3"),
        (Follower, Starting, TransitionReason::Suspended, "3"),
        (Follower, Candidate, TransitionReason::LeaderLost, "4.1"),
        (Follower, Candidate, TransitionReason::PromotionOrdered, "6.4"),
        (Follower, Follower, TransitionReason::LeaderHeard, "4.7"),
        (Follower, Leader, TransitionReason::LeadershipTransferred, "4.3"),
        (Leader, Candidate, TransitionReason::SteppedDown, "4.8"),
    ]
};

/// The current role, and the state that outlives a change of the role.
#[derive(Debug)]
pub(crate) struct RoleState {
    /// Only [`RoleState::transition`] may assign this.
    pub(crate) current: Role,
    /// The current leadership, or the last one that this node followed or led.
    pub(crate) last_leadership: Option<Leadership>,
    pub(crate) vote: Option<OwnVote>,
    /// When this node last lost its leader, started or woke.
    pub(crate) leader_lost_at: Time,
    /// When this node last became a candidate, on the wall clock.
    pub(crate) leaderless_since: WallTime,
    /// The epoch of the newest leadership that was followed or led.
    epoch: Epoch,
    /// Since when this node has known `epoch`.
    pub(crate) epoch_since: Time,
}

impl RoleState {
    pub(crate) fn new(now: Time, wall: WallTime) -> RoleState {
        RoleState {
            current: Role::Starting,
            last_leadership: None,
            vote: None,
            leader_lost_at: now,
            leaderless_since: wall,
            epoch: Epoch(0),
            epoch_since: now,
        }
    }

    /// The role as it is reported to peers.
    pub(crate) fn kind(&self) -> NodeRole {
        match self.current {
            Role::Starting => NodeRole::Starting,
            Role::Candidate(_) => NodeRole::Candidate,
            Role::Following(_) => NodeRole::Follower,
            Role::Leading(_) => NodeRole::Leader,
        }
    }

    /// Changes the role; no other code does. A node that has a leader is bound by no vote, so
    /// becoming a follower or leader clears the vote.
    pub(crate) fn transition(&mut self, to: Role, reason: TransitionReason, now: Time) {
        let from = self.kind();
        self.current = to;
        let to = self.kind();
        debug_assert!(
            TRANSITIONS
                .iter()
                .any(|transition| (transition.0, transition.1, transition.2) == (from, to, reason)),
            "INV-5: from {from:?} to {to:?} because of {reason:?}"
        );
        if let Role::Candidate(candidate) = &self.current {
            self.leaderless_since = candidate.election_timestamp;
        }
        match self.leadership() {
            Some(leadership) => (self.last_leadership, self.vote) = (Some(leadership), None),
            None => self.leader_lost_at = now,
        }
    }

    pub(crate) fn candidate(&self) -> Option<&CandidateState> {
        match &self.current {
            Role::Candidate(candidate) => Some(candidate),
            _ => None,
        }
    }

    pub(crate) fn candidate_mut(&mut self) -> Option<&mut CandidateState> {
        match &mut self.current {
            Role::Candidate(candidate) => Some(candidate),
            _ => None,
        }
    }

    pub(crate) fn candidacy(&self) -> Option<&Candidacy> {
        self.candidate()?.candidacy.as_ref()
    }

    pub(crate) fn candidacy_mut(&mut self) -> Option<&mut Candidacy> {
        self.candidate_mut()?.candidacy.as_mut()
    }

    pub(crate) fn leader(&self) -> Option<&LeaderState> {
        match &self.current {
            Role::Leading(leader) => Some(leader),
            _ => None,
        }
    }

    pub(crate) fn leader_mut(&mut self) -> Option<&mut LeaderState> {
        match &mut self.current {
            Role::Leading(leader) => Some(leader),
            _ => None,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(self.current, Role::Leading(_))
    }

    pub(crate) fn is_follower(&self) -> bool {
        matches!(self.current, Role::Following(_))
    }

    /// The leadership that this node follows or leads.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        match &self.current {
            Role::Following(leadership) => Some(*leadership),
            Role::Leading(leader) => Some(leader.leadership),
            Role::Starting | Role::Candidate(_) => None,
        }
    }

    /// Updates this leader's leadership, which has a new epoch or whose master has a new
    /// replication id.
    pub(crate) fn update_leadership(&mut self, leadership: Leadership) {
        if let Role::Leading(leader) = &mut self.current {
            leader.leadership = leadership;
            self.last_leadership = Some(leadership);
        }
    }

    /// Notes when the current leadership's epoch began for this node, and returns that time.
    pub(crate) fn update_epoch_since(&mut self, now: Time) -> Time {
        if let Some(leadership) = self.leadership()
            && leadership.epoch != self.epoch
        {
            (self.epoch, self.epoch_since) = (leadership.epoch, now);
        }
        self.epoch_since
    }

    /// How long this node has had no leader; zero while it has one.
    pub(crate) fn leaderless_for(&self, now: Time) -> Duration {
        if self.leadership().is_some() { Duration::ZERO } else { now.since(self.leader_lost_at) }
    }

    pub(crate) fn set_vote_step(&mut self, step: VoteStep) {
        if let Some(vote) = &mut self.vote {
            vote.step = step;
        }
    }

    /// Checks INV-3: a node that has a leader or requests votes is not bound by a vote for another
    /// node.
    fn check_invariants(&self) {
        let (requests_votes, has_voted) = (self.candidacy().is_some(), self.vote.is_some());
        assert!(!(has_voted && self.leadership().is_some()), "INV-3: has a leader and a vote out");
        assert!(!(has_voted && requests_votes), "INV-3: asks for votes with a vote out");
    }
}

/// Any epoch or pause counter below this is accepted from a peer. No hive gets this far: it takes
/// 25 elections a second for 178,000 years.
const ALWAYS_PLAUSIBLE_BELOW: u64 = 1 << 47;

/// Above [`ALWAYS_PLAUSIBLE_BELOW`], a received epoch or pause counter may exceed the highest known
/// one by this much. Nodes that were partitioned differ by less.
const MAX_PLAUSIBLE_JUMP: u64 = 1 << 32;

/// The epochs that this node knows (rule 4.10).
///
/// Every election counts on from the highest known epoch. One frame with the largest possible
/// number would thus prevent all further elections until every node has restarted. So an epoch that
/// a frame only mentions is accepted only if it is plausible. An epoch in which a node keeps
/// leading or requesting votes is accepted at any height.
#[derive(Debug, Default)]
pub(crate) struct Epochs {
    /// The highest epoch seen anywhere.
    pub(crate) highest: Epoch,
    /// The highest epoch in which this node voted, requested votes, led or followed.
    pub(crate) joined: Epoch,
    /// With `--sync-replicas`: the epoch that the members must store before it begins, and the node
    /// that will lead it (rule 8.3).
    pub(crate) prepared: Option<(Epoch, NodeId)>,
    #[cfg(feature = "testing")]
    pub(crate) ablation: crate::Ablation,
}

impl Epochs {
    /// Raises the highest epoch to one that a frame mentions, if that is plausible.
    pub(crate) fn observe(&mut self, epoch: Epoch) {
        if self.is_plausible(epoch) {
            self.highest = self.highest.max(epoch);
        }
    }

    /// Announces an epoch for `leader` without joining it yet. With `--sync-replicas`, the members
    /// must store an epoch before it begins (rule 8.3).
    pub(crate) fn prepare_for(&mut self, epoch: Epoch, leader: NodeId) {
        self.prepared = Some((epoch, leader));
        self.highest = self.highest.max(epoch.min(Epoch::MAX));
    }

    /// The epoch that is being prepared for this leader, unless a later epoch has appeared since.
    pub(crate) fn prepared_for(&self, leader: NodeId) -> Option<Epoch> {
        let (epoch, prepared_for) = self.prepared?;
        (prepared_for == leader && epoch >= self.highest && epoch > self.joined).then_some(epoch)
    }

    /// Notes that this node leads, follows, votes or requests votes in this epoch. It will not vote
    /// in it again.
    pub(crate) fn join(&mut self, epoch: Epoch) {
        self.joined = self.joined.max(epoch.min(Epoch::MAX));
        self.highest = self.highest.max(self.joined);
    }

    /// Whether elections can have reached this epoch.
    pub(crate) fn is_plausible(&self, epoch: Epoch) -> bool {
        ablated!(self, accepts_any_epoch) || is_plausible(epoch.0, self.highest.0)
    }

    /// Checks INV-1: no joined epoch is above the highest one seen, and none is above the limit.
    fn check_invariants(&self) {
        let Epochs { highest, joined, .. } = self;
        assert!(joined <= highest, "INV-1: joined {joined}, above {highest}");
        assert!(*highest <= Epoch::MAX, "INV-1: epoch {highest} above the limit");
    }
}

/// Whether the number `observed` from a peer can be genuine: it is not absurdly far above `known`,
/// the highest one that this node knows. Used for epochs and for the counter of pause mode.
pub(crate) fn is_plausible(observed: u64, known: u64) -> bool {
    observed < known.max(ALWAYS_PLAUSIBLE_BELOW).saturating_add(MAX_PLAUSIBLE_JUMP)
}

impl Election {
    /// Whether this peer may lead or request votes in this epoch. An implausible epoch is only
    /// accepted from a peer that has been heard for a heartbeat interval, so one stray frame cannot
    /// use up the epochs (rule 4.10).
    pub(crate) fn is_epoch_credible(&self, peer: &KnownPeer, epoch: Epoch) -> bool {
        self.epochs.is_plausible(epoch)
            || peer.heartbeat_at.since(peer.first_heard_at) >= self.settings.heartbeat_interval
    }

    /// Checks INV-1 to INV-4 of docs/internals/invariants.md. A violation is a bug in this crate,
    /// never the fault of a peer or a Redis. The panic ends the process and with it the proxies, so
    /// no client reaches a wrong master.
    pub(crate) fn check_invariants(&self) {
        self.epochs.check_invariants();
        if let Some(leadership) = self.leadership() {
            assert!(leadership.epoch <= self.epochs.joined, "INV-1: follows above the bound");
        }
        // INV-2: an open route leads to the master of the last known leadership, in its epoch.
        if let Route::Forward { epoch, master, run_id } | Route::Held { epoch, master, run_id } =
            self.routing.route
        {
            let last = self.role.last_leadership;
            let matches_last = last.is_some_and(|last| {
                last.epoch == epoch && last.master.addr == master && last.master.run_id == run_id
            });
            assert!(matches_last, "INV-2: forwards to {master} in {epoch}, last knew {last:?}");
        }
        // INV-4: a leader leads under its own address and incarnation.
        if let Some(leader) = self.role.leader() {
            assert_eq!(leader.leadership.leader, self.settings.me, "INV-4: leads for another hive");
            assert_eq!(leader.leadership.incarnation, self.settings.incarnation, "INV-4");
        }
        self.role.check_invariants();
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::examples::{LEADERSHIP, NODE_1, NODE_2};

    /// The table in docs/internals/election-rules.md has the same rows as [`TRANSITIONS`].
    #[test]
    fn the_docs_list_every_transition() {
        let manual = include_str!("../../docs/internals/election-rules.md");
        let rows = manual.lines().skip_while(|line| !line.starts_with("| from | to |")).skip(2);
        let mut rows = rows.take_while(|line| line.starts_with('|'));
        for (from, to, _, rule) in TRANSITIONS {
            let row = rows
                .next()
                .expect("docs/internals/election-rules.md lists fewer changes of the role");
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let role = |role| match role {
                NodeRole::Starting => "starting",
                NodeRole::Candidate => "candidate",
                NodeRole::Follower => "follower",
                NodeRole::Leader => "leader",
            };
            assert_eq!((cells[1], cells[2], cells[4]), (role(from), role(to), rule), "{row}");
        }
        assert_eq!(
            rows.next(),
            None,
            "docs/internals/election-rules.md lists more changes of the role"
        );
    }

    #[test]
    fn following_a_leader_clears_the_vote_and_records_the_leadership() {
        let mut role = RoleState::new(Time(5), WallTime(1));
        let (epoch, to) = (LEADERSHIP.epoch, LEADERSHIP.leader);
        role.vote =
            Some(OwnVote { epoch, candidate: to, expires_at: Time(9), step: VoteStep::Sent });
        role.transition(Role::Following(LEADERSHIP), TransitionReason::LeaderHeard, Time(7));
        role.check_invariants();
        assert!(role.vote.is_none() && role.last_leadership == Some(LEADERSHIP));
        assert_eq!((role.leader_lost_at, role.leaderless_for(Time(9))), (Time(5), Duration::ZERO));
        role.transition(Role::Starting, TransitionReason::Suspended, Time(8));
        assert_eq!((role.leadership(), role.last_leadership), (None, Some(LEADERSHIP)));
        assert_eq!(role.leaderless_for(Time(9)), Time(9).since(Time(8)));
    }

    #[test]
    #[should_panic(expected = "INV-5")]
    fn a_transition_that_is_not_in_the_table_panics() {
        RoleState::new(Time(0), WallTime(0)).transition(
            Role::Starting,
            TransitionReason::SteppedDown,
            Time(0),
        );
    }

    #[test]
    fn an_observed_epoch_counts_only_if_plausible() {
        let mut epochs = Epochs::default();
        epochs.observe(Epoch(7));
        epochs.observe(Epoch(3));
        assert_eq!((epochs.highest, epochs.joined), (Epoch(7), Epoch(0)));
        epochs.observe(Epoch::MAX);
        assert_eq!(epochs.highest, Epoch(7), "an implausible epoch is ignored");
    }

    #[test]
    fn a_joined_epoch_counts_at_any_height() {
        let mut epochs = Epochs::default();
        epochs.prepare_for(Epoch(9), NODE_2);
        assert_eq!((epochs.highest, epochs.joined), (Epoch(9), Epoch(0)));
        assert_eq!(
            (epochs.prepared_for(NODE_2), epochs.prepared_for(NODE_1)),
            (Some(Epoch(9)), None)
        );
        epochs.join(Epoch(u64::MAX));
        assert_eq!((epochs.highest, epochs.joined), (Epoch::MAX, Epoch::MAX));
        epochs.join(Epoch(1));
        epochs.check_invariants();
        assert_eq!(epochs.joined, Epoch::MAX, "epochs only grow");
    }
}
