//! Which nodes count for `--quorum`.
//!
//! With `--members`, nodes count by name (ELECTION 8.2). Without that list, or while a heard node
//! has none, they count by address (rule 8.1).
//!
//! Invariant: two sets of nodes that each count as a quorum share a node.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::{DialResult, MembershipStatus, NodeId, RedisState, Time};

/// Whether these voters and this node together are a quorum.
pub(crate) fn is_reached(facts: &Facts, voters: impl Iterator<Item = NodeId>) -> bool {
    let counted = counted_peers(facts);
    let votes = voters.filter(|node| counted.contains(node)).count() + own_vote_count(facts);
    votes >= facts.settings.quorum as usize
}

/// The heard peers that count for a quorum. If nodes count by address, a stopping node does not
/// count, because the pod that replaces it may already be counted.
pub(crate) fn counted_peers(facts: &Facts) -> BTreeSet<NodeId> {
    let by_name = uses_member_list(facts);
    let heard = facts.heartbeats();
    let heard = heard.filter(|(_, _, heartbeat)| by_name || !heartbeat.stopping);
    let counted =
        heard.filter(|(node, _, heartbeat)| !by_name || counts_by_name(facts, *node, heartbeat));
    counted.map(|(node, _, _)| node).collect()
}

/// 1 if this node counts for its own quorum, otherwise 0.
pub(crate) fn own_vote_count(facts: &Facts) -> usize {
    let listed = || facts.membership.lists(&facts.membership.name) && !abstains(facts);
    let is_staying = || !facts.needs_quorum() || !facts.role.is_stopping();
    usize::from(if uses_member_list(facts) { listed() } else { is_staying() })
}

/// Why a vote request could not get a quorum now; `None` if it could.
pub(crate) fn unreachable_reason(facts: &Facts) -> Option<String> {
    if let Some(reason) = too_small_reason(facts) {
        return Some(reason);
    }
    if !facts.needs_quorum() {
        return None;
    }
    let counted = counted_peers(facts);
    let others = facts.reachable().filter(|(node, _, _)| counted.contains(node));
    let (reachable, quorum) =
        (others.count() + own_vote_count(facts), facts.settings.quorum as usize);
    (reachable < quorum).then(|| match uses_member_list(facts) {
        true => {
            let listed = facts.membership.members.len();
            format!("--quorum is {quorum}, and it reaches {reachable} of the {listed} members")
        }
        false => format!("--quorum needs {quorum} nodes, and it reaches {reachable}"),
    })
}

// --- Counting addresses ---

/// Why no node may lead: `--quorum` is not more than half of all nodes, so two leaders could
/// each have a quorum (rule 8.1).
pub(crate) fn too_small_reason(facts: &Facts) -> Option<String> {
    // A member list was already checked against `--quorum` when the flags were read.
    if !facts.needs_quorum() || uses_member_list(facts) {
        return None;
    }
    let (all, quorum) = (counted_node_count(facts), facts.settings.quorum as usize);
    (quorum * 2 <= all).then(|| {
        format!("--quorum {quorum} is not more than half of the {all} nodes: no node can lead")
    })
}

/// The number of nodes when they count by address. An address no longer counts if its node
/// announces that it stops, if both the peer port and the Redis port refuse connections, or if
/// it has left DNS and is silent.
fn counted_node_count(facts: &Facts) -> usize {
    let mut all: BTreeSet<NodeId> = BTreeSet::new();
    for (addr, address) in facts.addresses.listed() {
        // A node with two addresses counts once, even while it is silent.
        let node = address.node().unwrap_or(addr);
        let redis = facts.redis_addr_of(addr);
        let gone = facts.probes.last_state(redis) == Some(RedisState::Gone);
        let refused = facts.addresses.last_dial(addr) == Some(DialResult::Refused);
        if !(refused && gone) || facts.heard(node).is_some() {
            all.insert(node);
        }
    }
    all.extend(facts.heartbeats().map(|(node, _, _)| node));
    let last_heartbeat = |node: &NodeId| facts.peers.get(*node)?.heartbeat.as_ref();
    let is_stopping = |node: &NodeId| last_heartbeat(node).is_some_and(|it| it.stopping);
    all.retain(|node| *node != facts.settings.me && !is_stopping(node));
    all.len() + usize::from(!facts.role.is_stopping())
}

// --- Counting members ---

/// Whether nodes count by name: this node and all heard nodes have a member list.
fn uses_member_list(facts: &Facts) -> bool {
    facts.has_member_list() && peers_without_list(facts).next().is_none()
}

fn peers_without_list(facts: &Facts) -> impl Iterator<Item = NodeId> {
    let heard = facts.heartbeats().filter(|(_, _, heartbeat)| !heartbeat.stopping);
    heard
        .filter(|(_, _, heartbeat)| heartbeat.membership.members.is_empty())
        .map(|(node, _, _)| node)
}

/// Whether a peer counts as a member by this node's list.
pub(crate) fn counts_by_name(facts: &Facts, node: NodeId, heartbeat: &Heartbeat) -> bool {
    facts.membership.lists(&heartbeat.membership.name) && is_valid_by_name(facts, node, heartbeat)
}

/// Whether a peer counts for a list that has its name: no other node has that name, it does not
/// abstain, and its settings do not conflict with this node's.
pub(crate) fn is_valid_by_name(facts: &Facts, node: NodeId, heartbeat: &Heartbeat) -> bool {
    let theirs = &heartbeat.membership;
    facts.membership.overlaps(theirs)
        && !heartbeat.abstains
        && !is_name_taken(facts, &theirs.name, node)
}

/// Whether this node must not count for any quorum. Either another node has its name, or its
/// member settings conflict with those of its last leader, under which a second leader could
/// still be elected.
pub(crate) fn abstains(facts: &Facts) -> bool {
    facts.has_member_list()
        && (facts.is_outvoted() || is_name_taken(facts, &facts.membership.name, facts.settings.me))
}

/// Whether a node other than `node` has this name: this node, or a heard peer.
pub(crate) fn is_name_taken(facts: &Facts, name: &str, node: NodeId) -> bool {
    let mut heard = facts.heartbeats();
    (node != facts.settings.me && name == facts.membership.name)
        || heard.any(|(other, _, heartbeat)| other != node && heartbeat.membership.name == name)
}

/// The members for `/status`; `None` without a list.
pub(crate) fn membership_status(facts: &Facts) -> Option<MembershipStatus> {
    if !facts.has_member_list() {
        return None;
    }
    let (own, now) = (&facts.membership, facts.now());
    let mut status = MembershipStatus {
        in_force: uses_member_list(facts),
        counted: counted_peers(facts).len() + own_vote_count(facts),
        absent: facts.absent_members().cloned().collect(),
        without_list: peers_without_list(facts).collect(),
        ..MembershipStatus::default()
    };
    for (node, _, heartbeat) in facts.heartbeats().filter(|(_, _, heartbeat)| !heartbeat.stopping) {
        let name = &heartbeat.membership.name;
        if !name.is_empty() && !own.lists(name) {
            status.unlisted.push((node, name.clone()));
        }
        if facts.has_conflicting_members(heartbeat) {
            status.conflicting.push(node);
        }
    }
    // A node that was replaced is still heard for a moment together with its replacement, under
    // the same name. So nodes that appeared less than `--peer-timeout` ago are ignored here.
    let is_established = |at: Time| now.since(at) >= facts.settings.peer_timeout;
    let heard = facts.heartbeats().filter(|(_, peer, _)| is_established(peer.first_heard_at));
    let heard = heard.map(|(node, _, heartbeat)| (node, &heartbeat.membership.name));
    let all: Vec<_> = heard
        .chain(
            (facts.clock.uptime() >= facts.settings.peer_timeout)
                .then_some((facts.settings.me, &own.name)),
        )
        .collect();
    let shared = all.iter().filter(|(node, name)| {
        own.lists(name) && all.iter().any(|(other, other_name)| other != node && other_name == name)
    });
    status.same_name = shared.map(|(node, name)| (*node, String::clone(name))).collect();
    Some(status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{default_settings, node_id};

    #[test]
    fn only_a_listed_name_that_one_node_has_counts() {
        let mut facts = Facts::example(default_settings());
        let is_reached_with = |facts: &Facts, host| is_reached(facts, [node_id(host)].into_iter());
        facts.hear(9, "stranger", 1, Heartbeat::default());
        assert!(!is_reached_with(&facts, 9) && unreachable_reason(&facts).is_some());
        facts.hear(2, "n2", 1, Heartbeat::default());
        assert!(is_reached_with(&facts, 2) && unreachable_reason(&facts).is_none());
        facts.hear(3, "n2", 1, Heartbeat::default());
        assert!(!is_reached_with(&facts, 2) && !is_reached_with(&facts, 3));
    }
}
