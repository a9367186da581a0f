//! The Redis servers that may become the next master. The proxy uses them to load scripts in
//! advance.

use hive_election::{DataCopy, ElectionStatus, PeerState, RedisAddr, RedisRole, RunId};

/// Maximum number of servers. If there are more, the ones with the lowest addresses are used.
const MAX_SUCCESSORS: usize = 8;

/// All servers with a copy in sync, in a stable order; `local` is the one of this node. Passwords
/// of clients are sent to them, so another node can only name its own IP address.
pub(super) fn find_successors(
    view: &ElectionStatus,
    local_redis: RedisAddr,
) -> Vec<(RedisAddr, RunId)> {
    let as_successor = |copy: Option<DataCopy>, addr: Option<RedisAddr>| {
        let info = copy.filter(|copy| copy.in_sync)?.info;
        let is_replica = info.role == RedisRole::Replica;
        Some((addr?, info.run_id)).filter(|_| is_replica)
    };
    let redis_is_on_node =
        |peer: &&PeerState| peer.redis.is_some_and(|redis| redis.ip == peer.node.ip);
    let peers =
        view.peers.iter().filter(|peer| peer.reachable && !peer.stopping).filter(redis_is_on_node);
    let own = as_successor(view.copy, Some(local_redis))
        .filter(|_| view.redis_responsive && !view.stopping);
    let mut successors: Vec<_> =
        peers.filter_map(|peer| as_successor(peer.copy, peer.redis)).chain(own).collect();
    successors.sort_unstable();
    successors.dedup();
    successors.truncate(MAX_SUCCESSORS);
    successors
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, election_status, peer, redis_addr};

    use super::*;

    #[test]
    fn only_replicas_at_the_address_of_their_node_are_successors() {
        let addresses = |view: &ElectionStatus| {
            find_successors(view, redis_addr(1)).iter().map(|(addr, _)| *addr).collect::<Vec<_>>()
        };
        assert_eq!(addresses(&election_status(2, 2)), [redis_addr(3)]);
        let own = ElectionStatus {
            copy: Some(copy(1, Some(2))),
            redis_responsive: true,
            ..election_status(2, 2)
        };
        assert_eq!(addresses(&own), [redis_addr(1), redis_addr(3)]);
        let elsewhere = PeerState { redis: Some(redis_addr(9)), ..peer(3, Some(2)) };
        assert!(
            addresses(&ElectionStatus { peers: vec![elsewhere], ..election_status(2, 2) })
                .is_empty()
        );
    }
}
