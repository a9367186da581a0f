//! ELECTION 8.2: which nodes count for the quorum if `--members` lists them by name.
//!
//! Without the list, or while a reachable node has none, addresses count (8.1, `lease`).

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::Election;
use crate::frame::Heartbeat;
use crate::types::{NodeId, Time};

/// A node that counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// Its `--member-name`.
    pub name: String,
    /// It has no Redis.
    pub witness: bool,
}

/// The settings of a node about itself and the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    /// `--member-name`; empty from a node older than protocol 1.5.
    pub name: String,
    /// `--quorum`
    pub quorum: u32,
    /// `--members`; empty without.
    pub members: Vec<Member>,
}

impl Membership {
    /// Whether a node of this name counts.
    pub fn lists(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name)
    }

    /// The rule for changes: every quorum under these settings shares a member with every quorum
    /// under the others.
    pub fn overlaps(&self, other: &Membership) -> bool {
        let additional = other.members.iter().filter(|member| !self.lists(&member.name)).count();
        let all = (self.members.len() + additional) as u64;
        u64::from(self.quorum) + u64::from(other.quorum) > all
    }
}

/// The members as this node knows them, for `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipStatus {
    /// The list is used.
    pub in_force: bool,
    /// The number of reachable nodes that count, including this one.
    pub counted: usize,
    /// Nodes that have no list.
    pub without_list: Vec<NodeId>,
    /// Nodes that are not on the list, with their names.
    pub unlisted: Vec<(NodeId, String)>,
    /// Nodes that share the name of another one.
    pub same_name: Vec<(NodeId, String)>,
    /// Nodes whose settings break the rule for changes.
    pub conflicting: Vec<NodeId>,
}

impl Election {
    /// Whether this node has a list and a quorum.
    pub(super) fn has_member_list(&self) -> bool {
        self.needs_quorum() && !self.members.own().members.is_empty()
    }

    /// Whether members count instead of addresses: all nodes that are heard have a list too.
    pub(super) fn uses_member_list(&self) -> bool {
        self.has_member_list() && self.peers_without_list().next().is_none()
    }

    fn peers_without_list(&self) -> impl Iterator<Item = NodeId> {
        let heard =
            self.peers.heartbeats(self.now()).filter(|(_, _, heartbeat)| !heartbeat.stopping);
        heard
            .filter(|(_, _, heartbeat)| heartbeat.membership.members.is_empty())
            .map(|(node, _, _)| node)
    }

    /// The peers that are heard and count for a quorum. Without names, a stopping node does not: its replacement may count
    /// already.
    pub(super) fn counted_peers(&self) -> BTreeSet<NodeId> {
        let by_name = self.uses_member_list();
        let heard = self.peers.heartbeats(self.now());
        let heard = heard.filter(|(_, _, heartbeat)| by_name || !heartbeat.stopping);
        let counted =
            heard.filter(|(node, _, heartbeat)| !by_name || self.counts_by_name(*node, heartbeat));
        counted.map(|(node, _, _)| node).collect()
    }

    /// Whether a peer is a member, the only one of its name, and has settings that overlap.
    pub(super) fn counts_by_name(&self, node: NodeId, heartbeat: &Heartbeat) -> bool {
        let theirs = &heartbeat.membership;
        self.members.own().lists(&theirs.name)
            && self.members.own().overlaps(theirs)
            && !heartbeat.abstains
            && !self.is_name_taken(&theirs.name, node)
    }

    /// 1 if this node counts itself, else 0.
    pub(super) fn own_vote_count(&self) -> usize {
        let listed = || self.members.own().lists(&self.members.own().name) && !self.abstains();
        let is_staying = || !self.needs_quorum() || !self.shutdown.is_requested();
        usize::from(if self.uses_member_list() { listed() } else { is_staying() })
    }

    /// Whether this node must not count: another node has its name, or the nodes of its last leader
    /// can still elect a leader without its own quorum noticing.
    pub(super) fn abstains(&self) -> bool {
        self.has_member_list()
            && (self.members.outvoted_by().is_some()
                || self.is_name_taken(&self.members.own().name, self.settings.me))
    }

    /// Whether this node, or another one that is heard, has the same name as `node`.
    fn is_name_taken(&self, name: &str, node: NodeId) -> bool {
        let mut heard = self.peers.heartbeats(self.now());
        (node != self.settings.me && name == self.members.own().name)
            || heard.any(|(other, _, heartbeat)| other != node && heartbeat.membership.name == name)
    }

    /// Whether a peer's settings break the rule for changes.
    pub(super) fn has_conflicting_members(&self, heartbeat: &Heartbeat) -> bool {
        let theirs = &heartbeat.membership;
        self.has_member_list() && !theirs.members.is_empty() && !self.members.own().overlaps(theirs)
    }

    /// Records settings that break the rule for changes. The side of the last leader continues. The
    /// other nodes vote again when so many members have changed their settings that the first side
    /// can no longer elect a leader.
    pub(super) fn refresh_members(&mut self) {
        if !self.has_member_list() || self.settings.ablation.no_members_rule {
            return;
        }
        if let Some(leadership) = self.leadership() {
            match self.peers.heartbeat(leadership.leader, self.now()) {
                Some(heartbeat) if self.has_conflicting_members(heartbeat) => {
                    self.members.set_outvoted_by(Some(heartbeat.membership.clone()));
                }
                Some(_) => self.members.set_outvoted_by(None),
                None if leadership.leader == self.settings.me => self.members.set_outvoted_by(None),
                None => {}
            }
        }
        if self.members.outvoted_by().is_some_and(|theirs| !self.can_still_elect(theirs)) {
            self.members.set_outvoted_by(None);
        }
    }

    /// Whether enough members may still have these settings.
    fn can_still_elect(&self, theirs: &Arc<Membership>) -> bool {
        let own = self.members.own();
        let changed = |name: &str| {
            let mut heard = self.peers.heartbeats(self.now());
            name == own.name
                || heard.any(|(_, _, heartbeat)| {
                    heartbeat.membership.name == name
                        && !heartbeat.membership.members.is_empty()
                        && own.overlaps(&heartbeat.membership)
                })
        };
        let remaining = theirs.members.iter().filter(|member| !changed(&member.name));
        remaining.count() >= theirs.quorum as usize
    }

    /// The members for `/status`; `None` without a list.
    pub(super) fn membership_status(&self) -> Option<MembershipStatus> {
        if !self.has_member_list() {
            return None;
        }
        let (own, now) = (self.members.own(), self.now());
        let mut status = MembershipStatus {
            in_force: self.uses_member_list(),
            counted: self.counted_peers().len() + self.own_vote_count(),
            without_list: self.peers_without_list().collect(),
            ..MembershipStatus::default()
        };
        for (node, _, heartbeat) in
            self.peers.heartbeats(now).filter(|(_, _, heartbeat)| !heartbeat.stopping)
        {
            let name = &heartbeat.membership.name;
            if !name.is_empty() && !own.lists(name) {
                status.unlisted.push((node, name.clone()));
            }
            if self.has_conflicting_members(heartbeat) {
                status.conflicting.push(node);
            }
        }
        // A node that was just replaced is still heard for a moment together with its successor.
        let is_established = |at: Time| now.since(at) >= self.settings.peer_timeout;
        let heard =
            self.peers.heartbeats(now).filter(|(_, peer, _)| is_established(peer.first_heard_at));
        let heard = heard.map(|(node, _, heartbeat)| (node, &heartbeat.membership.name));
        let all: Vec<_> = heard
            .chain(is_established(self.clock.started_at()).then_some((self.settings.me, &own.name)))
            .collect();
        let shared = all.iter().filter(|(node, name)| {
            own.lists(name)
                && all.iter().any(|(other, other_name)| other != node && other_name == name)
        });
        status.same_name = shared.map(|(node, name)| (*node, String::clone(name))).collect();
        Some(status)
    }
}
