//! Finds the dead nodes that another node has replaced. DNS lists the pod of a dead machine until somebody removes that
//! machine, which can take days.

use std::time::Duration;

use hive_election::{ElectionStatus, NodeId, PeerState};

use super::copies::missing_peers;

/// With fewer copies in sync a silent node is always reported.
const MIN_COPIES_IN_SYNC: usize = 3;

/// The settings that say which nodes a hive needs.
#[derive(Clone, Copy)]
pub(in crate::node) struct HiveRequirements {
    pub quorum: u32,
    /// The number of `--members`.
    pub members: usize,
}

/// The listed addresses that are silent, and that the hive does not need any more.
pub(super) fn replaced_nodes(view: &ElectionStatus, requirements: HiveRequirements) -> Vec<NodeId> {
    let unheard = view.unheard_addresses.iter().map(|(node, _)| *node);
    if view.members.as_ref().is_some_and(|it| it.in_force && it.counted == requirements.members) {
        return silent_peers(view).map(|peer| peer.node).chain(unheard).collect();
    }
    let mut replaced = locally_seen_replaced(view, requirements);
    // The replacement itself has never heard the dead node.
    let confirmed = view.peers.iter().any(|peer| peer.reachable && peer.problems.all_replaced());
    replaced.extend(unheard.filter(|_| confirmed));
    replaced
}

/// Whether there are silent addresses, and this node has seen the replacement of each.
pub(in crate::node) fn has_seen_all_replaced(
    view: &ElectionStatus,
    requirements: HiveRequirements,
) -> bool {
    let replaced_count = locally_seen_replaced(view, requirements).len();
    replaced_count > 0
        && replaced_count == missing_peers(view).count() + view.unheard_addresses.len()
}

fn silent_peers(view: &ElectionStatus) -> impl Iterator<Item = &PeerState> {
    missing_peers(view).filter(|peer| !peer.heard)
}

/// Without members, a replacement is a node with a copy in sync that DNS began to list after the other one fell silent.
fn locally_seen_replaced(view: &ElectionStatus, requirements: HiveRequirements) -> Vec<NodeId> {
    let is_in_sync = |peer: &&PeerState| {
        let is_running = peer.reachable && peer.redis_responsive && !peer.stopping;
        is_running && peer.copy.is_some_and(|copy| copy.in_sync)
    };
    let in_sync = || view.peers.iter().filter(is_in_sync);
    let local_in_sync = view.redis_responsive && view.copy.is_some_and(|copy| copy.in_sync);
    // A quorum counts the silent address, or misses the member.
    if requirements.quorum > 1
        || in_sync().count() + usize::from(local_in_sync) < MIN_COPIES_IN_SYNC
    {
        return Vec::new();
    }
    let mut newcomer_ages: Vec<Duration> = in_sync().filter_map(|peer| peer.in_dns_for).collect();
    newcomer_ages.sort_unstable();
    let mut dead: Vec<&PeerState> =
        silent_peers(view).filter(|peer| !peer.witness && peer.in_dns_for.is_some()).collect();
    dead.sort_by_key(|peer| peer.silent_for);
    // Each new node replaces one dead node.
    let mut newcomer_ages = newcomer_ages.into_iter().peekable();
    dead.retain(|peer| newcomer_ages.next_if(|age| *age < peer.silent_for).is_some());
    dead.into_iter().map(|peer| peer.node).collect()
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, election_status, node_id, peer};
    use hive_election::{MembershipStatus, NodeProblems};

    use super::*;

    const NO_QUORUM: HiveRequirements = HiveRequirements { quorum: 1, members: 0 };
    const MINUTE: Duration = Duration::from_secs(60);

    /// 10.0.0.3 has been silent for ten minutes, and 10.0.0.4 came five minutes ago.
    fn after_a_death() -> ElectionStatus {
        let listed = |peer, minutes| PeerState { in_dns_for: Some(MINUTE * minutes), ..peer };
        let dead = PeerState { reachable: false, heard: false, ..peer(3, Some(2)) };
        let dead = PeerState { silent_for: MINUTE * 10, ..dead };
        let peers = vec![listed(peer(2, None), 60), listed(dead, 60), listed(peer(4, Some(2)), 5)];
        ElectionStatus {
            copy: Some(copy(1, Some(2))),
            redis_responsive: true,
            peers,
            ..election_status(2, 2)
        }
    }

    #[test]
    fn only_a_later_node_with_a_copy_replaces_a_silent_one() {
        let replaced = |modify: fn(&mut ElectionStatus)| {
            let mut view = after_a_death();
            modify(&mut view);
            (replaced_nodes(&view, NO_QUORUM), has_seen_all_replaced(&view, NO_QUORUM))
        };
        assert_eq!(replaced(|_| {}), (vec![node_id(3)], true));
        let none = (Vec::new(), false);
        assert_eq!(
            replaced(|it| it.peers[2].in_dns_for = Some(MINUTE * 60)),
            none,
            "a hive of four"
        );
        assert_eq!(replaced(|it| it.peers[2].copy = None), none);
        assert_eq!(replaced(|it| it.redis_responsive = false), none, "two copies");
        assert_eq!(replaced(|it| it.peers[1].in_dns_for = None), none, "--peer names it");
        assert_eq!(replaced(|it| it.peers[1].heard = true), none, "it runs");
        let second = |it: &mut ElectionStatus| {
            it.peers.push(PeerState { node: node_id(5), ..it.peers[1].clone() })
        };
        assert_eq!(replaced(second), (vec![node_id(3)], false), "two are silent");
        assert_eq!(
            replaced_nodes(&after_a_death(), HiveRequirements { quorum: 2, members: 0 }),
            []
        );
    }

    #[test]
    fn an_address_that_was_never_heard_is_replaced_if_a_peer_or_all_members_confirm() {
        let mut view = after_a_death();
        view.peers.remove(1);
        view.unheard_addresses = vec![(node_id(3), MINUTE)];
        assert_eq!(replaced_nodes(&view, NO_QUORUM), []);
        view.members =
            Some(MembershipStatus { in_force: true, counted: 3, ..MembershipStatus::default() });
        assert_eq!(replaced_nodes(&view, HiveRequirements { quorum: 2, members: 3 }), [node_id(3)]);
        assert_eq!(replaced_nodes(&view, HiveRequirements { quorum: 3, members: 4 }), []);
        view.members = None;
        view.peers[0].problems = NodeProblems::default().with_all_replaced(true);
        assert_eq!(replaced_nodes(&view, NO_QUORUM), [node_id(3)]);
        assert!(!has_seen_all_replaced(&view, NO_QUORUM), "the word of a peer is not passed on");
    }
}
