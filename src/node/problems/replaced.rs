//! Finds the dead nodes that another node has replaced. DNS lists the pod of a dead machine until somebody removes that
//! machine, which can take days.

use std::time::Duration;

use hive_election::{NodeId, PeerView, View};

use super::copies::missing;

/// With fewer copies in sync a silent node is always reported.
const COPIES: usize = 3;

/// The settings that say which nodes a hive needs.
#[derive(Clone, Copy)]
pub(in crate::node) struct Needed {
    pub quorum: u32,
    /// The number of `--members`.
    pub members: usize,
}

/// The listed addresses that are silent, and that the hive does not need any more.
pub(super) fn replaced(view: &View, needed: Needed) -> Vec<NodeId> {
    let unheard = view.unheard.iter().map(|(node, _)| *node);
    if view.members.as_ref().is_some_and(|it| it.in_force && it.counted == needed.members) {
        return silent(view).map(|peer| peer.node).chain(unheard).collect();
    }
    let mut found = seen_replaced(view, needed);
    // The replacement itself has never heard the dead node.
    let confirmed = view.peers.iter().any(|peer| peer.reachable && peer.troubles.all_replaced());
    found.extend(unheard.filter(|_| confirmed));
    found
}

/// Whether there are silent addresses, and this node has seen the replacement of each.
pub(in crate::node) fn has_seen_all_replaced(view: &View, needed: Needed) -> bool {
    let seen = seen_replaced(view, needed).len();
    seen > 0 && seen == missing(view).count() + view.unheard.len()
}

fn silent(view: &View) -> impl Iterator<Item = &PeerView> {
    missing(view).filter(|peer| !peer.heard)
}

/// Without members, a replacement is a node with a copy in sync that DNS began to list after the other one fell silent.
fn seen_replaced(view: &View, needed: Needed) -> Vec<NodeId> {
    let is_in_sync = |peer: &&PeerView| {
        let runs = peer.reachable && peer.redis_answers && !peer.stopping;
        runs && peer.copy.is_some_and(|copy| copy.current)
    };
    let in_sync = || view.peers.iter().filter(is_in_sync);
    let own = view.redis_answers && view.copy.is_some_and(|copy| copy.current);
    // A quorum counts the silent address, or misses the member.
    if needed.quorum > 1 || in_sync().count() + usize::from(own) < COPIES {
        return Vec::new();
    }
    let mut new: Vec<Duration> = in_sync().filter_map(|peer| peer.in_dns_for).collect();
    new.sort_unstable();
    let mut dead: Vec<&PeerView> =
        silent(view).filter(|peer| !peer.witness && peer.in_dns_for.is_some()).collect();
    dead.sort_by_key(|peer| peer.silent_for);
    // Each new node replaces one dead node.
    let mut new = new.into_iter().peekable();
    dead.retain(|peer| new.next_if(|age| *age < peer.silent_for).is_some());
    dead.into_iter().map(|peer| peer.node).collect()
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, id_of, peer, view};
    use hive_election::{MembersView, Troubles};

    use super::*;

    const FREE: Needed = Needed { quorum: 1, members: 0 };
    const MINUTE: Duration = Duration::from_secs(60);

    /// 10.0.0.3 has been silent for ten minutes, and 10.0.0.4 came five minutes ago.
    fn after_a_death() -> View {
        let listed = |peer, minutes| PeerView { in_dns_for: Some(MINUTE * minutes), ..peer };
        let dead = PeerView { reachable: false, heard: false, ..peer(3, Some(2)) };
        let dead = PeerView { silent_for: MINUTE * 10, ..dead };
        let peers = vec![listed(peer(2, None), 60), listed(dead, 60), listed(peer(4, Some(2)), 5)];
        View { copy: Some(copy(1, Some(2))), redis_answers: true, peers, ..view(2, 2) }
    }

    #[test]
    fn only_a_later_node_with_a_copy_replaces_a_silent_one() {
        let found = |bend: fn(&mut View)| {
            let mut view = after_a_death();
            bend(&mut view);
            (replaced(&view, FREE), has_seen_all_replaced(&view, FREE))
        };
        assert_eq!(found(|_| {}), (vec![id_of(3)], true));
        let none = (Vec::new(), false);
        assert_eq!(found(|it| it.peers[2].in_dns_for = Some(MINUTE * 60)), none, "a hive of four");
        assert_eq!(found(|it| it.peers[2].copy = None), none);
        assert_eq!(found(|it| it.redis_answers = false), none, "two copies");
        assert_eq!(found(|it| it.peers[1].in_dns_for = None), none, "--peer names it");
        assert_eq!(found(|it| it.peers[1].heard = true), none, "it runs");
        let second =
            |it: &mut View| it.peers.push(PeerView { node: id_of(5), ..it.peers[1].clone() });
        assert_eq!(found(second), (vec![id_of(3)], false), "two are silent");
        assert_eq!(replaced(&after_a_death(), Needed { quorum: 2, members: 0 }), []);
    }

    #[test]
    fn an_address_that_was_never_heard_needs_the_word_of_a_peer_or_all_members() {
        let mut view = after_a_death();
        view.peers.remove(1);
        view.unheard = vec![(id_of(3), MINUTE)];
        assert_eq!(replaced(&view, FREE), []);
        view.members = Some(MembersView { in_force: true, counted: 3, ..MembersView::default() });
        assert_eq!(replaced(&view, Needed { quorum: 2, members: 3 }), [id_of(3)]);
        assert_eq!(replaced(&view, Needed { quorum: 3, members: 4 }), []);
        view.members = None;
        view.peers[0].troubles = Troubles::default().with_all_replaced(true);
        assert_eq!(replaced(&view, FREE), [id_of(3)]);
        assert!(!has_seen_all_replaced(&view, FREE), "the word of a peer is not passed on");
    }
}
