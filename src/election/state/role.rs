//! The role of this node, and the table of all changes of it.

use alloc::boxed::Box;
use core::time::Duration;

use super::candidate::Candidate;
use super::vote::{Vote, VoteStep};
use crate::candidate::succession::Claiming;
use crate::leader::lead::Leader;
use crate::types::{Epoch, Leadership, NodeRole, Time, Wall};

/// The role of a node, with its timers: leaving the role drops them.
#[derive(Debug)]
pub enum Role {
    /// 4.9. Since its start.
    Starting,
    /// Without a leader.
    Candidate(Box<Candidate>),
    /// Has this leader.
    Following(Leadership),
    /// Leads.
    Leading(Box<Leader>),
}

/// Why a node changes its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Because {
    /// It has heard the other nodes since its start, or waited long enough.
    Settled,
    /// Its process was stopped for longer than `--peer-timeout`.
    Slept,
    /// It hears a leader, or its own leader continues in another epoch.
    HearsLeader,
    /// Its leader is silent, restarted, or has stepped down.
    LeaderLost,
    /// Its leader orders it to promote its copy.
    Ordered,
    /// Its leader hands over to it, and its Redis is the master already.
    HandedOver,
    /// It has all the votes that it needs, or has promoted its copy as ordered.
    Elected,
    /// It steps down.
    StepsDown,
}

/// Every change of the role that there is: from, to, why, and the rule in docs/election-rules.md.
pub const CHANGES: [(NodeRole, NodeRole, Because, &str); 14] = {
    use NodeRole::{Candidate, Follower, Leader, Starting};
    [
        (Starting, Candidate, Because::Settled, "4.9"),
        (Starting, Candidate, Because::Ordered, "6.4"),
        (Starting, Follower, Because::HearsLeader, "4.7"),
        (Starting, Leader, Because::HandedOver, "4.3"),
        (Candidate, Starting, Because::Slept, "3"),
        (Candidate, Follower, Because::HearsLeader, "4.7"),
        (Candidate, Leader, Because::Elected, "4.6"),
        (Candidate, Leader, Because::HandedOver, "4.3"),
        (Follower, Starting, Because::Slept, "3"),
        (Follower, Candidate, Because::LeaderLost, "4.1"),
        (Follower, Candidate, Because::Ordered, "6.4"),
        (Follower, Follower, Because::HearsLeader, "4.7"),
        (Follower, Leader, Because::HandedOver, "4.3"),
        (Leader, Candidate, Because::StepsDown, "4.8"),
    ]
};

/// The role, and what stays when it changes.
#[derive(Debug)]
pub struct RoleState {
    role: Role,
    last: Option<Leadership>,
    vote: Option<Vote>,
    lost_at: Time,
    leaderless_since: Wall,
    /// Since when the present leadership is known, and its epoch.
    led_since: (Epoch, Time),
}

impl RoleState {
    /// A node that starts now.
    pub fn new(now: Time, wall: Wall) -> RoleState {
        let role = Role::Starting;
        let led_since = (Epoch(0), now);
        RoleState { role, last: None, vote: None, lost_at: now, leaderless_since: wall, led_since }
    }

    /// The role with its timers.
    pub fn now(&self) -> &Role {
        &self.role
    }

    /// The role as it is stated to others.
    pub fn name(&self) -> NodeRole {
        match self.role {
            Role::Starting => NodeRole::Starting,
            Role::Candidate(_) => NodeRole::Candidate,
            Role::Following(_) => NodeRole::Follower,
            Role::Leading(_) => NodeRole::Leader,
        }
    }

    /// The only place where the role changes. A node that has a leader gives no vote, so entering these roles takes
    /// a vote back.
    pub fn change(&mut self, to: Role, why: Because, now: Time) {
        let from = self.name();
        self.role = to;
        let to = self.name();
        debug_assert!(
            CHANGES.iter().any(|change| (change.0, change.1, change.2) == (from, to, why)),
            "INV-5: from {from:?} to {to:?} because of {why:?}"
        );
        if let Role::Candidate(candidate) = &self.role {
            self.leaderless_since = candidate.since();
        }
        match self.leadership() {
            Some(leadership) => (self.last, self.vote) = (Some(leadership), None),
            None => self.lost_at = now,
        }
    }

    /// What a node without a leader remembers.
    pub fn candidate(&self) -> Option<&Candidate> {
        match &self.role {
            Role::Candidate(candidate) => Some(candidate),
            _ => None,
        }
    }

    /// The same, to change it.
    pub fn candidate_mut(&mut self) -> Option<&mut Candidate> {
        match &mut self.role {
            Role::Candidate(candidate) => Some(candidate),
            _ => None,
        }
    }

    /// The vote request that is out.
    pub fn claiming(&self) -> Option<&Claiming> {
        self.candidate()?.claim()
    }

    /// The same, to change it.
    pub fn claiming_mut(&mut self) -> Option<&mut Claiming> {
        self.candidate_mut()?.claim_mut()
    }

    /// What a leader remembers.
    pub fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leading(leader) => Some(leader),
            _ => None,
        }
    }

    /// The same, to change it.
    pub fn leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.role {
            Role::Leading(leader) => Some(leader),
            _ => None,
        }
    }

    /// Whether it leads.
    pub fn leads(&self) -> bool {
        matches!(self.role, Role::Leading(_))
    }

    /// Whether it follows a leader.
    pub fn follows(&self) -> bool {
        matches!(self.role, Role::Following(_))
    }

    /// The leadership that this node follows or leads.
    pub fn leadership(&self) -> Option<Leadership> {
        match &self.role {
            Role::Following(leadership) => Some(*leadership),
            Role::Leading(leader) => Some(leader.leadership),
            Role::Starting | Role::Candidate(_) => None,
        }
    }

    /// The leadership that it last followed or led, until now.
    pub fn last(&self) -> Option<Leadership> {
        self.last
    }

    /// This leader continues in a new epoch, or the stream of its master has another id.
    pub fn lead_on(&mut self, leadership: Leadership) {
        if let Role::Leading(leader) = &mut self.role {
            leader.leadership = leadership;
            self.last = Some(leadership);
        }
    }

    /// Notes since when the epoch of the present leadership is known, and returns that.
    pub fn led_since(&mut self, now: Time) -> Time {
        if let Some(led) = self.leadership()
            && led.epoch != self.led_since.0
        {
            self.led_since = (led.epoch, now);
        }
        self.led_since.1
    }

    /// As [`RoleState::led_since`], as it was last noted.
    pub fn known_since(&self) -> Time {
        self.led_since.1
    }

    /// When this node last lost its leader, started, or woke.
    pub fn lost_at(&self) -> Time {
        self.lost_at
    }

    /// The same on the wall clock.
    pub fn leaderless_since(&self) -> Wall {
        self.leaderless_since
    }

    /// How long it has had no leader; zero while it has one.
    pub fn leaderless_for(&self, now: Time) -> Duration {
        if self.leadership().is_some() { Duration::ZERO } else { now.since(self.lost_at) }
    }

    /// The vote that it gives, or has given.
    pub fn vote(&self) -> Option<&Vote> {
        self.vote.as_ref()
    }

    /// Gives a vote, in place of an earlier one.
    pub fn give_vote(&mut self, vote: Vote) {
        self.vote = Some(vote);
    }

    /// The vote has come this far.
    pub fn vote_is(&mut self, step: VoteStep) {
        if let Some(vote) = &mut self.vote {
            vote.step = step;
        }
    }

    /// The vote binds this node no longer.
    pub fn end_vote(&mut self) {
        self.vote = None;
    }

    /// INV-3: a node with a leader, or with a vote request of its own, has no vote out.
    pub fn check(&self) {
        let (claims, bound) = (self.claiming().is_some(), self.vote.is_some());
        assert!(!(bound && self.leadership().is_some()), "INV-3: has a leader and a vote out");
        assert!(!(bound && claims), "INV-3: asks for votes with a vote out");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::LED;

    /// The table of the manual has the same rows.
    #[test]
    fn the_manual_lists_every_change() {
        let manual = include_str!("../../../docs/election-rules.md");
        let rows = manual.lines().skip_while(|line| !line.starts_with("| from | to |")).skip(2);
        let mut rows = rows.take_while(|line| line.starts_with('|'));
        for (from, to, _, rule) in CHANGES {
            let row = rows.next().expect("docs/election-rules.md lists fewer changes of the role");
            let cells: alloc::vec::Vec<&str> = row.split('|').map(str::trim).collect();
            let role = |role| match role {
                NodeRole::Starting => "starting",
                NodeRole::Candidate => "candidate",
                NodeRole::Follower => "follower",
                NodeRole::Leader => "leader",
            };
            assert_eq!((cells[1], cells[2], cells[4]), (role(from), role(to), rule), "{row}");
        }
        assert_eq!(rows.next(), None, "the manual lists more changes of the role");
    }

    #[test]
    fn a_leader_ends_the_vote_and_is_remembered() {
        let mut role = RoleState::new(Time(5), Wall(1));
        let (epoch, to) = (LED.epoch, LED.leader);
        role.give_vote(Vote { epoch, to, until: Time(9), step: VoteStep::Given });
        role.change(Role::Following(LED), Because::HearsLeader, Time(7));
        role.check();
        assert!(role.vote().is_none() && role.last() == Some(LED));
        assert_eq!((role.lost_at(), role.leaderless_for(Time(9))), (Time(5), Duration::ZERO));
        role.change(Role::Starting, Because::Slept, Time(8));
        assert_eq!((role.leadership(), role.last()), (None, Some(LED)));
        assert_eq!(role.leaderless_for(Time(9)), Time(9).since(Time(8)));
    }

    #[test]
    #[should_panic(expected = "INV-5")]
    fn a_change_that_is_not_in_the_table_is_a_bug() {
        RoleState::new(Time(0), Wall(0)).change(Role::Starting, Because::StepsDown, Time(0));
    }
}
