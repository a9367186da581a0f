//! Decides which node writes the next backup, and from which Redis. All nodes reach the same
//! decision, because they see the same state of the hive.

use std::net::{IpAddr, SocketAddr};

use hive_election_api::{BackupFlag, NodeId, RedisAddr, RunId};
use hive_status::{RedisStatus, ReportedCopyState, ReportedRedisRole, ReportedRole, Status};

/// The Redis from which a backup is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BackupSource {
    /// `None` for the local Redis.
    pub addr: Option<RedisAddr>,
    /// The source is the master, which happens only if no replica is in sync.
    pub is_master: bool,
    /// The source is a replica without a master, which sends no full sync.
    pub is_detached: bool,
    /// The source has at least one key.
    pub has_data: bool,
}

/// A node that could write a backup, or whose Redis could be the source.
struct BackupCandidate<'a> {
    addr: SocketAddr,
    redis: &'a RedisStatus,
    is_local: bool,
    is_stopping: bool,
    can_write: bool,
}

impl BackupCandidate<'_> {
    fn is_in_sync(&self) -> bool {
        self.redis.up && self.redis.complete && self.redis.current
    }

    fn is_master(&self) -> bool {
        self.redis.role == Some(ReportedRedisRole::Master)
    }
}

fn node_socket_addr(node: NodeId) -> SocketAddr {
    SocketAddr::new(node.ip, node.port)
}

fn has_flag(flags: &[String], flag: BackupFlag) -> bool {
    flags.iter().any(|it| it == flag.as_str())
}

/// The reachable nodes that have a Redis, sorted by address. Stopping nodes count only if no other
/// copy is in sync. `can_write` is whether this node can write to its backup directory.
fn backup_candidates(status: &Status, me: NodeId, can_write: bool) -> Vec<BackupCandidate<'_>> {
    let peers = status.peers.iter().filter(|peer| peer.reachable).filter_map(|peer| {
        let can_write = has_flag(&peer.backups, BackupFlag::Capable);
        Some(BackupCandidate {
            addr: peer.addr,
            redis: peer.redis.as_ref()?,
            is_local: false,
            is_stopping: peer.role == Some(ReportedRole::Draining),
            can_write,
        })
    });
    let local = status.redis.role.is_some().then_some(BackupCandidate {
        addr: node_socket_addr(me),
        redis: &status.redis,
        is_local: true,
        is_stopping: status.role == ReportedRole::Draining,
        can_write,
    });
    let mut nodes: Vec<_> = peers.chain(local).collect();
    if nodes.iter().any(|node| node.is_in_sync() && !node.is_stopping) {
        nodes.retain(|node| !node.is_stopping);
    }
    nodes.sort_by_key(|node| node.addr);
    nodes
}

/// The node that writes the next backup. Among the nodes that can write, a node whose Redis is a
/// replica in sync is preferred. `can_write` says whether this node can.
pub(super) fn choose_writer(status: &Status, me: NodeId, can_write: bool) -> Option<NodeId> {
    let nodes = backup_candidates(status, me, can_write);
    let can_write = nodes.iter().filter(|node| node.can_write);
    let best = can_write.min_by_key(|node| (node.is_master() || !node.is_in_sync(), node.addr))?;
    Some(NodeId::new(best.addr.ip(), best.addr.port()))
}

/// The Redis to read from: the local Redis if it is a replica in sync, else another replica in
/// sync, else the master.
///
/// # Errors
///
/// Why no backup may start yet, as a sentence.
pub(super) fn choose_source(status: &Status, me: NodeId) -> Result<BackupSource, String> {
    let nodes = backup_candidates(status, me, false);
    let usable = nodes.iter().filter(|node| node.is_in_sync());
    let best = usable.min_by_key(|node| (node.is_master(), !node.is_local, node.addr));
    let Some(best) = best else { return Err("no copy is in sync".to_owned()) };
    let addr = if best.is_local {
        None
    } else {
        best.redis.addr.map(|it| RedisAddr::new(it.ip(), it.port()))
    };
    let (is_master, has_data) = (best.is_master(), best.redis.keys > 0);
    let source = BackupSource { addr, is_master, is_detached: false, has_data };
    let is_loading = |node: &&BackupCandidate| {
        node.redis.up && node.redis.state == Some(ReportedCopyState::Syncing)
    };
    if let Some(loading) = nodes.iter().find(is_loading) {
        return Err(format!("the Redis of {} receives its copy", loading.addr.ip()));
    }
    check_may_continue(status, &source).map(|()| source)
}

/// The Redis with this run id as a source while the hive has no master, and a sentence that says
/// which copy it has.
pub(super) fn source_without_master(
    status: &Status,
    run_id: RunId,
) -> Option<(BackupSource, String)> {
    let run_id = Some(run_id.to_string());
    let (ip, redis) = status.reachable_servers().find(|(_, redis)| redis.run_id == run_id)?;
    let addr = redis.addr.filter(|_| ip != status.node);
    let source = BackupSource {
        addr: addr.map(|addr| RedisAddr::new(addr.ip(), addr.port())),
        // A former master has no replicas that could need it for a full sync.
        is_master: false,
        is_detached: redis.role == Some(ReportedRedisRole::Replica),
        has_data: redis.keys > 0,
    };
    let note = format!(
        "the hive has no master, so this is the best copy in reach: the Redis of {ip}, with {} \
         keys. A node that is out of reach may have later writes",
        redis.keys
    );
    Some((source, note))
}

/// Checks that a backup from `source` may continue. A master forks for one full sync at a time, so
/// a backup from the master would keep a new replica waiting for its data.
///
/// # Errors
///
/// Which replica needs the master, as a sentence.
pub(super) fn check_may_continue(status: &Status, source: &BackupSource) -> Result<(), String> {
    let mut servers = status.reachable_servers();
    match servers.find(|(_, redis)| source.is_master && redis.up && !redis.complete) {
        None => Ok(()),
        Some((ip, _)) => Err(format!("the Redis of {ip} needs a copy from the master")),
    }
}

/// Checks that no other node runs a backup. With `lower_than`, only nodes with a lower address than
/// that node count.
///
/// # Errors
///
/// Which node runs a backup, as a sentence.
pub(super) fn check_no_other_backup(
    status: &Status,
    lower_than: Option<NodeId>,
) -> Result<(), String> {
    let mut peers = status.peers.iter().filter(|peer| peer.reachable);
    let has_precedence = |addr| lower_than.is_none_or(|me| addr < node_socket_addr(me));
    match peers
        .find(|peer| has_flag(&peer.backups, BackupFlag::Running) && has_precedence(peer.addr))
    {
        None => Ok(()),
        Some(peer) => Err(format!("{} makes a backup", peer.addr.ip())),
    }
}

/// Whether another node has a backup that is younger than `--backup-every`.
pub(super) fn is_fresh_elsewhere(status: &Status) -> bool {
    find_peer_with_flag(status, BackupFlag::Fresh).is_some()
}

/// A reachable node whose heartbeats carry this flag.
pub(super) fn find_peer_with_flag(status: &Status, flag: BackupFlag) -> Option<IpAddr> {
    let mut peers = status.peers.iter().filter(|peer| peer.reachable);
    peers.find(|peer| has_flag(&peer.backups, flag)).map(|peer| peer.addr.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status of 10.0.0.2. Its Redis and the Redis of 10.0.0.3 are replicas of 10.0.0.1.
    fn example_status() -> Status {
        let json = include_str!("../../../tests/support/status.json");
        let mut status: Status = serde_json::from_str(json).expect("the example is a status");
        status.redis.keys = 7;
        for peer in &mut status.peers {
            (peer.reachable, peer.backups) = (true, vec!["able".to_owned()]);
            peer.redis.as_mut().expect("a Redis").keys = 7;
        }
        status
    }

    fn node(host: u8) -> NodeId {
        NodeId::new([10, 0, 0, host].into(), 6390)
    }

    fn writer_of(modify: impl FnOnce(&mut Status)) -> Option<NodeId> {
        let mut status = example_status();
        modify(&mut status);
        choose_writer(&status, node(2), true)
    }

    #[test]
    fn the_replica_in_sync_with_the_lowest_address_writes() {
        assert_eq!(writer_of(|_| ()), Some(node(2)));
        assert_eq!(writer_of(|it| it.redis.current = false), Some(node(3)));
        assert_eq!(writer_of(|it| it.role = ReportedRole::Draining), Some(node(3)));
        assert_eq!(
            choose_writer(&example_status(), node(2), false),
            Some(node(3)),
            "the local disk is full"
        );
        let alone = writer_of(|it| {
            it.redis.current = false;
            it.peers[1].reachable = false;
        });
        assert_eq!(alone, Some(node(1)), "no replica is in sync");
        let no_writer = writer_of(|it| {
            it.peers.iter_mut().for_each(|peer| peer.backups.clear());
            it.redis.role = None;
        });
        assert_eq!(no_writer, None);
    }

    const LOCAL_REPLICA: BackupSource =
        BackupSource { addr: None, is_master: false, is_detached: false, has_data: true };

    fn source_of(modify: impl FnOnce(&mut Status)) -> Result<BackupSource, String> {
        let mut status = example_status();
        modify(&mut status);
        choose_source(&status, node(2))
    }

    #[test]
    fn a_copy_is_read_from_a_replica_if_there_is_one() {
        assert_eq!(source_of(|_| ()), Ok(LOCAL_REPLICA));
        let third = Some(RedisAddr::new([10, 0, 0, 3].into(), 6379));
        assert_eq!(
            source_of(|it| it.redis.current = false),
            Ok(BackupSource { addr: third, ..LOCAL_REPLICA })
        );
        let first = Some(RedisAddr::new([10, 0, 0, 1].into(), 6379));
        let master = source_of(|it| {
            it.redis.current = false;
            it.peers[1].reachable = false;
        });
        assert_eq!(master, Ok(BackupSource { addr: first, is_master: true, ..LOCAL_REPLICA }));
    }

    #[test]
    fn a_stopping_node_makes_the_due_backups_if_it_is_the_last_one() {
        let last = |status: &mut Status| {
            status.role = ReportedRole::Draining;
            status.peers.iter_mut().for_each(|peer| peer.reachable = false);
        };
        assert_eq!(writer_of(last), Some(node(2)));
        assert_eq!(source_of(last), Ok(LOCAL_REPLICA));
    }

    #[test]
    fn a_copy_waits_for_replicas_and_for_data() {
        assert!(source_of(|it| it.redis.keys = 0).is_ok_and(|source| !source.has_data));
        let loading = |it: &mut Status| {
            let redis = it.peers[1].redis.as_mut().expect("a Redis");
            (redis.state, redis.complete, redis.current) =
                (Some(ReportedCopyState::Syncing), false, false);
        };
        assert!(source_of(loading).is_err_and(|reason| reason.contains("10.0.0.3")));
        let mut status = example_status();
        status.peers[1].redis.as_mut().expect("a Redis").complete = false;
        let from = |master| BackupSource { is_master: master, ..LOCAL_REPLICA };
        assert!(check_may_continue(&status, &from(false)).is_ok());
        assert!(
            check_may_continue(&status, &from(true))
                .is_err_and(|reason| reason.contains("10.0.0.3"))
        );
    }

    #[test]
    fn of_two_nodes_that_begin_together_the_first_one_continues() {
        let mut status = example_status();
        assert_eq!(check_no_other_backup(&status, None), Ok(()));
        status.peers[1].backups = vec!["running".to_owned()];
        assert!(check_no_other_backup(&status, None).is_err_and(|it| it.contains("10.0.0.3")));
        assert_eq!(check_no_other_backup(&status, Some(node(2))), Ok(()));
        assert!(check_no_other_backup(&status, Some(node(4))).is_err());
    }

    #[test]
    fn backups_of_nodes_out_of_reach_do_not_count() {
        let mut status = example_status();
        status.peers[1].backups = vec!["fresh".to_owned()];
        assert!(is_fresh_elsewhere(&status));
        assert_eq!(find_peer_with_flag(&status, BackupFlag::Fresh), Some([10, 0, 0, 3].into()));
        status.peers[1].reachable = false;
        assert!(!is_fresh_elsewhere(&status));
    }
}
