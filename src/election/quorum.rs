//! Which nodes count for `--quorum`.
//!
//! With `--members`, nodes count by name (ELECTION 8.2). Without that list, or while a heard node
//! has none, they count by address (rule 8.1).

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::frame::Heartbeat;
use crate::{DialResult, Election, Membership, MembershipStatus, NodeId, RedisState, Time};

impl Election {
    /// Whether `--quorum` is above 1. Only then are votes counted and leases used.
    pub(crate) fn needs_quorum(&self) -> bool {
        self.settings.quorum > 1
    }

    /// Whether these voters and this node together are a quorum.
    pub(crate) fn is_quorum(&self, voters: impl Iterator<Item = NodeId>) -> bool {
        let counted = self.counted_peers();
        let votes = voters.filter(|node| counted.contains(node)).count() + self.own_vote_count();
        votes >= self.settings.quorum as usize
    }

    /// The heard peers that count for a quorum. If nodes count by address, a stopping node does not
    /// count, because the pod that replaces it may already be counted.
    pub(crate) fn counted_peers(&self) -> BTreeSet<NodeId> {
        let by_name = self.uses_member_list();
        let heard = self.peers.heartbeats(self.now());
        let heard = heard.filter(|(_, _, heartbeat)| by_name || !heartbeat.stopping);
        let counted =
            heard.filter(|(node, _, heartbeat)| !by_name || self.counts_by_name(*node, heartbeat));
        counted.map(|(node, _, _)| node).collect()
    }

    /// 1 if this node counts for its own quorum, otherwise 0.
    pub(crate) fn own_vote_count(&self) -> usize {
        let listed = || self.membership.lists(&self.membership.name) && !self.abstains();
        let is_staying = || !self.needs_quorum() || !self.shutdown.requested;
        usize::from(if self.uses_member_list() { listed() } else { is_staying() })
    }

    /// Why a vote request could not get a quorum now; `None` if it could.
    pub(crate) fn quorum_unreachable_reason(&self) -> Option<String> {
        if let Some(reason) = self.quorum_too_small_reason() {
            return Some(reason);
        }
        if !self.needs_quorum() {
            return None;
        }
        let (now, counted) = (self.now(), self.counted_peers());
        let others = self.peers.reachable(now).filter(|(node, _, _)| counted.contains(node));
        let (reachable, quorum) =
            (others.count() + self.own_vote_count(), self.settings.quorum as usize);
        (reachable < quorum).then(|| match self.uses_member_list() {
            true => {
                let listed = self.membership.members.len();
                format!("--quorum is {quorum}, and it reaches {reachable} of the {listed} members")
            }
            false => format!("--quorum needs {quorum} nodes, and it reaches {reachable}"),
        })
    }

    // --- Counting addresses ---

    /// Why no node may lead: `--quorum` is not more than half of all nodes, so two leaders could
    /// each have a quorum (rule 8.1).
    pub(crate) fn quorum_too_small_reason(&self) -> Option<String> {
        // A member list was already checked against `--quorum` when the flags were read.
        if !self.needs_quorum() || self.uses_member_list() {
            return None;
        }
        let (all, quorum) = (self.counted_node_count(), self.settings.quorum as usize);
        (quorum * 2 <= all).then(|| {
            format!("--quorum {quorum} is not more than half of the {all} nodes: no node can lead")
        })
    }

    /// The number of nodes when they count by address. An address no longer counts if its node
    /// announces that it stops, if both the peer port and the Redis port refuse connections, or if
    /// it has left DNS and is silent.
    fn counted_node_count(&self) -> usize {
        let now = self.now();
        let mut all: BTreeSet<NodeId> = BTreeSet::new();
        for (addr, address) in self.addresses.listed() {
            // A node with two addresses counts once, even while it is silent.
            let node = address.node.unwrap_or(addr);
            let redis = self.redis_addr_of(addr);
            let gone = self.probes.last_state(redis) == Some(RedisState::Gone);
            let refused = self.addresses.last_dial(addr) == Some(DialResult::Refused);
            if !(refused && gone) || self.peers.heard(node, now).is_some() {
                all.insert(node);
            }
        }
        all.extend(self.peers.heartbeats(now).map(|(node, _, _)| node));
        let is_stopping = |node: &NodeId| {
            let peer = self.peers.get(*node);
            peer.and_then(|peer| peer.heartbeat.as_ref())
                .is_some_and(|heartbeat| heartbeat.stopping)
        };
        all.retain(|node| *node != self.settings.me && !is_stopping(node));
        all.len() + usize::from(!self.shutdown.requested)
    }

    // --- Counting members ---

    /// Whether this node has `--members` and a `--quorum` above 1.
    pub(crate) fn has_member_list(&self) -> bool {
        self.needs_quorum() && !self.membership.members.is_empty()
    }

    /// Whether nodes count by name: this node and all heard nodes have a member list.
    fn uses_member_list(&self) -> bool {
        self.has_member_list() && self.peers_without_list().next().is_none()
    }

    fn peers_without_list(&self) -> impl Iterator<Item = NodeId> {
        let heard =
            self.peers.heartbeats(self.now()).filter(|(_, _, heartbeat)| !heartbeat.stopping);
        heard
            .filter(|(_, _, heartbeat)| heartbeat.membership.members.is_empty())
            .map(|(node, _, _)| node)
    }

    /// Whether a peer counts as a member by this node's list.
    pub(crate) fn counts_by_name(&self, node: NodeId, heartbeat: &Heartbeat) -> bool {
        self.membership.lists(&heartbeat.membership.name) && self.is_valid_by_name(node, heartbeat)
    }

    /// Whether a peer counts for a list that has its name: no other node has that name, it does not
    /// abstain, and its settings do not conflict with this node's.
    pub(crate) fn is_valid_by_name(&self, node: NodeId, heartbeat: &Heartbeat) -> bool {
        let theirs = &heartbeat.membership;
        self.membership.overlaps(theirs)
            && !heartbeat.abstains
            && !self.is_name_taken(&theirs.name, node)
    }

    /// Whether this node must not count for any quorum. Either another node has its name, or its
    /// member settings conflict with those of its last leader, under which a second leader could
    /// still be elected.
    pub(crate) fn abstains(&self) -> bool {
        self.has_member_list()
            && (self.outvoted_by.is_some()
                || self.is_name_taken(&self.membership.name, self.settings.me))
    }

    /// Whether a node other than `node` has this name: this node, or a heard peer.
    fn is_name_taken(&self, name: &str, node: NodeId) -> bool {
        let mut heard = self.peers.heartbeats(self.now());
        (node != self.settings.me && name == self.membership.name)
            || heard.any(|(other, _, heartbeat)| other != node && heartbeat.membership.name == name)
    }

    /// Whether the peer's settings allow a quorum that shares no member with a quorum of this node.
    pub(crate) fn has_conflicting_members(&self, heartbeat: &Heartbeat) -> bool {
        let theirs = &heartbeat.membership;
        self.has_member_list() && !theirs.members.is_empty() && !self.membership.overlaps(theirs)
    }

    /// Makes this node abstain if its `--members` or `--quorum` conflict with its leader's, so that
    /// only nodes with the leader's settings can elect. This node votes again once too few members
    /// have those settings to form a quorum.
    pub(crate) fn refresh_members(&mut self) {
        if !self.has_member_list() || ablated!(self, no_members_rule) {
            return;
        }
        if let Some(leadership) = self.leadership() {
            match self.peers.heartbeat(leadership.leader, self.now()) {
                Some(heartbeat) if self.has_conflicting_members(heartbeat) => {
                    self.outvoted_by = Some(heartbeat.membership.clone());
                }
                Some(_) => self.outvoted_by = None,
                None if leadership.leader == self.settings.me => self.outvoted_by = None,
                None => {}
            }
        }
        if self.outvoted_by.as_ref().is_some_and(|theirs| !self.can_still_elect(theirs)) {
            self.outvoted_by = None;
        }
    }

    /// Whether enough members may still have the settings `theirs` to form a quorum under them.
    fn can_still_elect(&self, theirs: &Membership) -> bool {
        let own = &self.membership;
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
    pub(crate) fn membership_status(&self) -> Option<MembershipStatus> {
        if !self.has_member_list() {
            return None;
        }
        let (own, now) = (&self.membership, self.now());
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
        // A node that was replaced is still heard for a moment together with its replacement, under
        // the same name. So nodes that appeared less than `--peer-timeout` ago are ignored here.
        let is_established = |at: Time| now.since(at) >= self.settings.peer_timeout;
        let heard =
            self.peers.heartbeats(now).filter(|(_, peer, _)| is_established(peer.first_heard_at));
        let heard = heard.map(|(node, _, heartbeat)| (node, &heartbeat.membership.name));
        let all: Vec<_> = heard
            .chain(is_established(self.clock.started_at).then_some((self.settings.me, &own.name)))
            .collect();
        let shared = all.iter().filter(|(node, name)| {
            own.lists(name)
                && all.iter().any(|(other, other_name)| other != node && other_name == name)
        });
        status.same_name = shared.map(|(node, name)| (*node, String::clone(name))).collect();
        Some(status)
    }
}
