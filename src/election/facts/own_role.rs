//! The role of this node as the rules see it. `roles/role.rs` decides when it changes.

use core::mem;

use crate::facts::Facts;
use crate::{Epoch, Leadership, Master, NodeRole, ReplId, Term, Time, WallTime};

/// The current role, and what outlives a change of the role.
#[derive(Debug)]
pub(crate) struct OwnRole {
    kind: NodeRole,
    since: Time,
    last_leadership: Option<Leadership>,
    leader_lost_at: Time,
    /// Whether a replica has been in sync since then.
    was_replicated: bool,
    outage_since: Time,
    /// Whether the previous role was `Starting`.
    has_just_started: bool,
    leaderless_since: WallTime,
    /// The epoch of the newest leadership, and since when this node has known it.
    epoch: (Epoch, Time),
    /// The term of the master's copy, which an acting leader tracks in place of the master's own
    /// node (rule 2.6).
    master_term: Option<Term>,
    stopping: bool,
    is_needed: bool,
}

impl Facts {
    /// Notes the new role of this node.
    pub(crate) fn record_role(&mut self, kind: NodeRole, leadership: Option<Leadership>) {
        let own = leadership.filter(|_| kind == NodeRole::Leader);
        let master_term = own.and_then(|own| self.term_of(&own.master));
        let (now, role) = (self.clock.awake(), &mut self.role);
        role.has_just_started = role.kind == NodeRole::Starting;
        (role.kind, role.since, role.master_term) = (kind, now, master_term);
        if kind == NodeRole::Candidate {
            role.leaderless_since = self.clock.wall();
        }
        match leadership {
            Some(_) => (role.last_leadership, role.is_needed) = (leadership, false),
            None => role.leader_lost_at = now,
        }
        if leadership.is_none() && (mem::take(&mut role.was_replicated) || role.has_just_started) {
            role.outage_since = now;
        }
    }

    /// The leadership that this node follows or leads.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        self.role.last_leadership().filter(|_| self.role.is_leader() || self.role.is_follower())
    }

    /// The master of that leadership.
    pub(crate) fn master(&self) -> Option<Master> {
        self.leadership().map(|leadership| leadership.master)
    }

    pub(crate) fn has_local_master(&self) -> bool {
        self.master().is_some_and(|master| master.addr == self.settings.redis)
    }

    pub(crate) fn is_acting_leader(&self) -> bool {
        self.role.is_leader() && !self.has_local_master()
    }
}

impl OwnRole {
    pub(crate) fn new(now: Time, wall: WallTime) -> OwnRole {
        OwnRole {
            kind: NodeRole::Starting,
            since: now,
            last_leadership: None,
            leader_lost_at: now,
            was_replicated: false,
            outage_since: now,
            has_just_started: false,
            leaderless_since: wall,
            epoch: (Epoch(0), now),
            master_term: None,
            stopping: false,
            is_needed: false,
        }
    }

    pub(crate) fn kind(&self) -> NodeRole {
        self.kind
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.kind == NodeRole::Leader
    }

    pub(crate) fn is_follower(&self) -> bool {
        self.kind == NodeRole::Follower
    }

    /// When this node became a candidate, if it is one.
    pub(crate) fn candidate_since(&self) -> Option<Time> {
        (self.kind == NodeRole::Candidate).then_some(self.since)
    }

    /// Like [`Self::candidate_since`], but `None` if this node has had no leader since it started or woke.
    pub(crate) fn candidate_after_leader_since(&self) -> Option<Time> {
        self.candidate_since().filter(|_| !self.has_just_started)
    }

    /// When this node became the leader, if it is.
    pub(crate) fn leader_since(&self) -> Option<Time> {
        self.is_leader().then_some(self.since)
    }

    /// The leadership that this node leads.
    pub(crate) fn own_leadership(&self) -> Option<Leadership> {
        self.last_leadership.filter(|_| self.is_leader())
    }

    /// The current leadership, or the last one that this node followed or led.
    pub(crate) fn last_leadership(&self) -> Option<Leadership> {
        self.last_leadership
    }

    pub(crate) fn last_master(&self) -> Option<Master> {
        self.last_leadership.map(|last| last.master)
    }

    /// When this node last lost its leader, started or woke.
    pub(crate) fn leader_lost_at(&self) -> Time {
        self.leader_lost_at
    }

    /// When this node last became a candidate. The earlier time wins between equal candidates.
    pub(crate) fn leaderless_since(&self) -> WallTime {
        self.leaderless_since
    }

    /// Notes that this leader has a new epoch, or its master a new replication id.
    pub(crate) fn update_leadership(&mut self, leadership: Leadership) {
        if self.is_leader() {
            self.last_leadership = Some(leadership);
        }
    }

    /// Notes when this epoch began for this node.
    pub(crate) fn record_epoch(&mut self, epoch: Epoch, now: Time) {
        if epoch != self.epoch.0 {
            self.epoch = (epoch, now);
        }
    }

    pub(crate) fn epoch_since(&self) -> Time {
        self.epoch.1
    }

    pub(super) fn record_replicated(&mut self) {
        self.was_replicated = true;
    }

    /// When this node started, or lost the last leader whose master had a replica in sync. A master that
    /// exits before that, as on a full disk, has ended no outage.
    pub(crate) fn outage_since(&self) -> Time {
        self.outage_since
    }

    /// The term that this node has tracked for this stream, if it leads with its master.
    pub(crate) fn tracked_term(&self, replid: ReplId) -> Option<Term> {
        self.own_leadership().filter(|own| own.master.replid == replid).and(self.master_term)
    }

    /// Notes that a replica is in sync with this leader's master, which has had this term so far. An unknown
    /// term stays unknown, because it may have any data version.
    pub(crate) fn advance_master_term(&mut self, term: Option<Term>) {
        if let Some(own) = self.own_leadership() {
            self.master_term = term.map(|term| term.with_epoch(own.epoch));
        }
    }

    /// Notes that the other nodes cannot elect a leader without the local copy.
    pub(crate) fn record_needed(&mut self) {
        self.is_needed = true;
    }

    /// Whether a candidate has withdrawn for the local copy since this node last had a leader.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed
    }

    pub(crate) fn record_stop_signal(&mut self) {
        self.stopping = true;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping
    }
}
