//! The state of each role, the table of transitions, and the invariants that hold after every tick.

use alloc::boxed::Box;

use crate::roles::candidate::CandidateState;
use crate::roles::leader::LeaderState;
use crate::{Election, Leadership, NodeRole, Route};

/// The role of a node with the state of that role. Leaving the role drops the state, and with it
/// the role's timers.
#[derive(Debug)]
pub(crate) enum Role {
    /// The node has just started or woken, and waits to hear the others (rule 4.9).
    Starting,
    Candidate(Box<CandidateState>),
    Following,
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

impl Election {
    /// Changes the role; no other code does. A follower and a leader have a `leadership`, and are
    /// bound by no vote.
    pub(crate) fn transition(
        &mut self,
        role: Role,
        leadership: Option<Leadership>,
        reason: TransitionReason,
    ) {
        let to = match role {
            Role::Starting => NodeRole::Starting,
            Role::Candidate(_) => NodeRole::Candidate,
            Role::Following => NodeRole::Follower,
            Role::Leading(_) => NodeRole::Leader,
        };
        check_transition(self.facts.role.kind(), to, reason);
        self.facts.record_role(to, leadership);
        self.role = role;
        if leadership.is_some() {
            self.voter.release();
        }
    }

    /// Checks INV-1 to INV-4 of docs/internals/invariants.md. A violation is a bug in this crate,
    /// never the fault of a peer or a Redis. The panic ends the process and with it the proxies, so
    /// no client reaches a wrong master.
    pub(crate) fn check_invariants(&self) {
        let facts = &self.facts;
        facts.epochs.check_invariants();
        if let Some(leadership) = facts.leadership() {
            assert!(leadership.epoch <= facts.epochs.joined(), "INV-1: follows above the bound");
        }
        // INV-2: an open route leads to the master of the last known leadership, in its epoch.
        if let Route::Forward { epoch, master, run_id }
        | Route::HoldAtMaster { epoch, master, run_id } = *self.routing.route()
        {
            let last = facts.role.last_leadership();
            let matches_last = last.is_some_and(|last| {
                last.epoch == epoch && last.master.addr == master && last.master.run_id == run_id
            });
            assert!(matches_last, "INV-2: forwards to {master} in {epoch}, last knew {last:?}");
        }
        // INV-4: a leader leads under its own address and incarnation.
        if let Some(leadership) = facts.role.own_leadership() {
            assert_eq!(leadership.leader, facts.settings.me, "INV-4: leads for another hive");
            assert_eq!(leadership.incarnation, facts.settings.incarnation, "INV-4");
        }
        // INV-3: a node that has a leader or requests votes is not bound by a vote for another node.
        if self.voter.voted_for().is_some() {
            assert!(facts.leadership().is_none(), "INV-3: has a leader and a vote out");
            assert!(self.role.candidacy().is_none(), "INV-3: asks for votes with a vote out");
        }
    }
}

impl Role {
    pub(crate) fn candidate(&self) -> Option<&CandidateState> {
        match self {
            Role::Candidate(candidate) => Some(candidate),
            _ => None,
        }
    }

    pub(crate) fn candidate_mut(&mut self) -> Option<&mut CandidateState> {
        match self {
            Role::Candidate(candidate) => Some(candidate),
            _ => None,
        }
    }

    pub(crate) fn leader(&self) -> Option<&LeaderState> {
        match self {
            Role::Leading(leader) => Some(leader),
            _ => None,
        }
    }

    pub(crate) fn leader_mut(&mut self) -> Option<&mut LeaderState> {
        match self {
            Role::Leading(leader) => Some(leader),
            _ => None,
        }
    }
}

fn check_transition(from: NodeRole, to: NodeRole, reason: TransitionReason) {
    let is_listed = TRANSITIONS.iter().any(|it| (it.0, it.1, it.2) == (from, to, reason));
    debug_assert!(is_listed, "INV-5: from {from:?} to {to:?} because of {reason:?}");
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// The table in docs/internals/election-rules.md has the same rows as [`TRANSITIONS`].
    #[test]
    fn the_docs_list_every_transition() {
        let manual = include_str!("../../../docs/internals/election-rules.md");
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
    #[should_panic(expected = "INV-5")]
    fn a_transition_that_is_not_in_the_table_panics() {
        check_transition(NodeRole::Starting, NodeRole::Starting, TransitionReason::SteppedDown);
    }
}
