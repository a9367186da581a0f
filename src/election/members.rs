//! ELECTION 8.2: which nodes count for the quorum if `--members` lists them by name.
//!
//! Without the list, or while a reachable node has none, addresses count (8.1, `lease`).

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::Core;
use crate::frame::State;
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
        let more = other.members.iter().filter(|member| !self.lists(&member.name)).count();
        let all = (self.members.len() + more) as u64;
        u64::from(self.quorum) + u64::from(other.quorum) > all
    }
}

/// The members as this node knows them, for `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembersView {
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

impl Core {
    /// Whether this node has a list and a quorum.
    pub(super) fn has_list(&self) -> bool {
        self.needs_quorum() && !self.members.own().members.is_empty()
    }

    /// Whether members count instead of addresses: all nodes that are heard have a list too.
    pub(super) fn counts_members(&self) -> bool {
        self.has_list() && self.without_list().next().is_none()
    }

    fn without_list(&self) -> impl Iterator<Item = NodeId> {
        let heard = self.peers.states(self.now()).filter(|(_, _, state)| !state.stopping);
        heard.filter(|(_, _, state)| state.membership.members.is_empty()).map(|(node, _, _)| node)
    }

    /// The peers that are heard and count for a quorum. Without names, a stopping node does not: its replacement may count
    /// already.
    pub(super) fn counted(&self) -> BTreeSet<NodeId> {
        let by_name = self.counts_members();
        let heard = self.peers.states(self.now());
        let heard = heard.filter(|(_, _, state)| by_name || !state.stopping);
        let counted =
            heard.filter(|(node, _, state)| !by_name || self.counts_by_name(*node, state));
        counted.map(|(node, _, _)| node).collect()
    }

    /// Whether a peer is a member, the only one of its name, and has settings that overlap.
    pub(super) fn counts_by_name(&self, node: NodeId, state: &State) -> bool {
        let theirs = &state.membership;
        self.members.own().lists(&theirs.name)
            && self.members.own().overlaps(theirs)
            && !state.abstains
            && !self.is_name_taken(&theirs.name, node)
    }

    /// 1 if this node counts itself, else 0.
    pub(super) fn own_vote(&self) -> usize {
        let listed = || self.members.own().lists(&self.members.own().name) && !self.abstains();
        let stays = || !self.needs_quorum() || !self.stop.is_asked();
        usize::from(if self.counts_members() { listed() } else { stays() })
    }

    /// Whether this node must not count: another node has its name, or the nodes of its last leader
    /// can still elect a leader without its own quorum noticing.
    pub(super) fn abstains(&self) -> bool {
        self.has_list()
            && (self.members.outvoted_by().is_some()
                || self.is_name_taken(&self.members.own().name, self.set.me))
    }

    /// Whether this node, or another one that is heard, has the same name as `node`.
    fn is_name_taken(&self, name: &str, node: NodeId) -> bool {
        let mut heard = self.peers.states(self.now());
        (node != self.set.me && name == self.members.own().name)
            || heard.any(|(other, _, state)| other != node && state.membership.name == name)
    }

    /// Whether a peer's settings break the rule for changes.
    pub(super) fn conflicts(&self, state: &State) -> bool {
        let theirs = &state.membership;
        self.has_list() && !theirs.members.is_empty() && !self.members.own().overlaps(theirs)
    }

    /// Records settings that break the rule for changes. The side of the last leader continues. The
    /// other nodes vote again when so many members have changed their settings that the first side
    /// can no longer elect a leader.
    pub(super) fn refresh_members(&mut self) {
        if !self.has_list() || self.set.ablation.no_members_rule {
            return;
        }
        if let Some(led) = self.leadership() {
            match self.peers.state(led.leader, self.now()) {
                Some(state) if self.conflicts(state) => {
                    self.members.outvote(Some(state.membership.clone()));
                }
                Some(_) => self.members.outvote(None),
                None if led.leader == self.set.me => self.members.outvote(None),
                None => {}
            }
        }
        if self.members.outvoted_by().is_some_and(|theirs| !self.can_elect(theirs)) {
            self.members.outvote(None);
        }
    }

    /// Whether enough members may still have these settings.
    fn can_elect(&self, theirs: &Arc<Membership>) -> bool {
        let own = self.members.own();
        let changed = |name: &str| {
            let mut heard = self.peers.states(self.now());
            name == own.name
                || heard.any(|(_, _, state)| {
                    state.membership.name == name
                        && !state.membership.members.is_empty()
                        && own.overlaps(&state.membership)
                })
        };
        let left = theirs.members.iter().filter(|member| !changed(&member.name));
        left.count() >= theirs.quorum as usize
    }

    /// The members for `/status`; `None` without a list.
    pub(super) fn members_view(&self) -> Option<MembersView> {
        if !self.has_list() {
            return None;
        }
        let (own, now) = (self.members.own(), self.now());
        let mut view = MembersView {
            in_force: self.counts_members(),
            counted: self.counted().len() + self.own_vote(),
            without_list: self.without_list().collect(),
            ..MembersView::default()
        };
        for (node, _, state) in self.peers.states(now).filter(|(_, _, state)| !state.stopping) {
            let name = &state.membership.name;
            if !name.is_empty() && !own.lists(name) {
                view.unlisted.push((node, name.clone()));
            }
            if self.conflicts(state) {
                view.conflicting.push(node);
            }
        }
        // A node that was just replaced is still heard for a moment together with its successor.
        let long = |at: Time| now.since(at) >= self.set.peer_timeout;
        let heard = self.peers.states(now).filter(|(_, peer, _)| long(peer.first));
        let heard = heard.map(|(node, _, state)| (node, &state.membership.name));
        let all: Vec<_> =
            heard.chain(long(self.clock.started()).then_some((self.set.me, &own.name))).collect();
        let shared = all.iter().filter(|(node, name)| {
            own.lists(name) && all.iter().any(|(other, same)| other != node && same == name)
        });
        view.same_name = shared.map(|(node, name)| (*node, String::clone(name))).collect();
        Some(view)
    }
}
