//! Decides which node writes the next backup, and from which Redis. All nodes decide the same, because
//! they see the same state of the hive.

use std::net::{IpAddr, SocketAddr};

use hive_election::{BackupNote, NodeId, RedisAddr};
use hive_status::{CopyState, RedisRole, RedisStatus, Role, Status};

/// The Redis that a copy is read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Source {
    /// `None`: the local one.
    pub at: Option<RedisAddr>,
    /// It is the master, because no replica is in sync.
    pub master: bool,
    /// It has keys.
    pub has_data: bool,
}

/// A node that takes part, with its Redis.
struct Node<'a> {
    addr: SocketAddr,
    redis: &'a RedisStatus,
    own: bool,
    able: bool,
}

impl Node<'_> {
    fn in_sync(&self) -> bool {
        self.redis.up && self.redis.complete && self.redis.current
    }

    fn is_master(&self) -> bool {
        self.redis.role == Some(RedisRole::Master)
    }
}

fn socket(node: NodeId) -> SocketAddr {
    SocketAddr::new(node.ip, node.port)
}

fn has(notes: &[String], note: BackupNote) -> bool {
    notes.iter().any(|it| it == note.word())
}

/// All nodes with a Redis that can be reached, by address.
fn nodes(status: &Status, me: NodeId, able: bool) -> Vec<Node<'_>> {
    let peers = status.peers.iter().filter(|it| it.reachable && it.role != Some(Role::Draining));
    let peers = peers.filter_map(|peer| {
        let able = has(&peer.backups, BackupNote::Able);
        Some(Node { addr: peer.addr, redis: peer.redis.as_ref()?, own: false, able })
    });
    let own = (status.role != Role::Draining && status.redis.role.is_some()).then_some(Node {
        addr: socket(me),
        redis: &status.redis,
        own: true,
        able,
    });
    let mut nodes: Vec<_> = peers.chain(own).collect();
    nodes.sort_by_key(|node| node.addr);
    nodes
}

/// The node that writes the next backup: one whose own Redis is a replica in sync, else any that can.
/// `able`: this node can.
pub(super) fn writer(status: &Status, me: NodeId, able: bool) -> Option<NodeId> {
    let nodes = nodes(status, me, able);
    let able = nodes.iter().filter(|node| node.able);
    let best = able.min_by_key(|node| (node.is_master() || !node.in_sync(), node.addr))?;
    Some(NodeId::new(best.addr.ip(), best.addr.port()))
}

/// The Redis to read from: the local one if it is a replica in sync, else another replica in sync, else
/// the master.
///
/// # Errors
///
/// Why no copy may begin now, as a sentence.
pub(super) fn source(status: &Status, me: NodeId) -> Result<Source, String> {
    let nodes = nodes(status, me, false);
    let usable = nodes.iter().filter(|node| node.in_sync());
    let best = usable.min_by_key(|node| (node.is_master(), !node.own, node.addr));
    let Some(best) = best else { return Err("no copy is in sync".to_owned()) };
    let at =
        if best.own { None } else { best.redis.addr.map(|it| RedisAddr::new(it.ip(), it.port())) };
    let source = Source { at, master: best.is_master(), has_data: best.redis.keys > 0 };
    let is_coming = |node: &&Node| node.redis.up && node.redis.state == Some(CopyState::Coming);
    if let Some(copied) = nodes.iter().find(is_coming) {
        return Err(format!("the Redis of {} receives its copy", copied.addr.ip()));
    }
    may_continue(status, &source).map(|()| source)
}

/// Whether a copy from this Redis may continue. A master that is read for a backup lets a new replica
/// wait for its data.
///
/// # Errors
///
/// Why not, as a sentence.
pub(super) fn may_continue(status: &Status, source: &Source) -> Result<(), String> {
    let mut all = status.servers_in_reach();
    match all.find(|(_, redis)| source.master && redis.up && !redis.complete) {
        None => Ok(()),
        Some((ip, _)) => Err(format!("the Redis of {ip} needs a copy from the master")),
    }
}

/// Whether no other node makes a copy. With `before`, only nodes with a lower address count.
///
/// # Errors
///
/// Which node does, as a sentence.
pub(super) fn runs_elsewhere(status: &Status, before: Option<NodeId>) -> Result<(), String> {
    let mut peers = status.peers.iter().filter(|peer| peer.reachable);
    let first = |addr| before.is_none_or(|me| addr < socket(me));
    match peers.find(|peer| has(&peer.backups, BackupNote::Running) && first(peer.addr)) {
        None => Ok(()),
        Some(peer) => Err(format!("{} makes a backup", peer.addr.ip())),
    }
}

/// Whether another node has a backup that is younger than `--backup-every`.
pub(super) fn is_fresh_elsewhere(status: &Status) -> bool {
    noted(status, BackupNote::Fresh).is_some()
}

/// Another node with this note.
pub(super) fn noted(status: &Status, note: BackupNote) -> Option<IpAddr> {
    let mut peers = status.peers.iter().filter(|peer| peer.reachable);
    peers.find(|peer| has(&peer.backups, note)).map(|peer| peer.addr.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 10.0.0.2 follows 10.0.0.1, as 10.0.0.3 does.
    fn example() -> Status {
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

    fn writer_of(bend: impl FnOnce(&mut Status)) -> Option<NodeId> {
        let mut status = example();
        bend(&mut status);
        writer(&status, node(2), true)
    }

    #[test]
    fn the_replica_in_sync_with_the_lowest_address_writes() {
        assert_eq!(writer_of(|_| ()), Some(node(2)));
        assert_eq!(writer_of(|it| it.redis.current = false), Some(node(3)));
        assert_eq!(writer_of(|it| it.role = Role::Draining), Some(node(3)));
        assert_eq!(writer(&example(), node(2), false), Some(node(3)), "its disk is full");
        let alone = writer_of(|it| {
            it.redis.current = false;
            it.peers[1].reachable = false;
        });
        assert_eq!(alone, Some(node(1)), "no replica is in sync");
        let nobody = writer_of(|it| {
            it.peers.iter_mut().for_each(|peer| peer.backups.clear());
            it.redis.role = None;
        });
        assert_eq!(nobody, None);
    }

    fn source_of(bend: impl FnOnce(&mut Status)) -> Result<Source, String> {
        let mut status = example();
        bend(&mut status);
        source(&status, node(2))
    }

    #[test]
    fn a_copy_is_read_from_a_replica_if_there_is_one() {
        assert_eq!(source_of(|_| ()), Ok(Source { at: None, master: false, has_data: true }));
        let third = Some(RedisAddr::new([10, 0, 0, 3].into(), 6379));
        assert_eq!(
            source_of(|it| it.redis.current = false),
            Ok(Source { at: third, master: false, has_data: true })
        );
        let first = Some(RedisAddr::new([10, 0, 0, 1].into(), 6379));
        let master = source_of(|it| {
            it.redis.current = false;
            it.peers[1].reachable = false;
        });
        assert_eq!(master, Ok(Source { at: first, master: true, has_data: true }));
    }

    #[test]
    fn a_copy_waits_for_replicas_and_for_data() {
        assert!(source_of(|it| it.redis.keys = 0).is_ok_and(|source| !source.has_data));
        let coming = |it: &mut Status| {
            let redis = it.peers[1].redis.as_mut().expect("a Redis");
            (redis.state, redis.complete, redis.current) = (Some(CopyState::Coming), false, false);
        };
        assert!(source_of(coming).is_err_and(|why| why.contains("10.0.0.3 receives")));
        let mut status = example();
        status.peers[1].redis.as_mut().expect("a Redis").complete = false;
        let from = |master| Source { at: None, master, has_data: true };
        assert!(may_continue(&status, &from(false)).is_ok());
        assert!(may_continue(&status, &from(true)).is_err_and(|why| why.contains("10.0.0.3")));
    }

    #[test]
    fn of_two_nodes_that_begin_together_the_first_one_continues() {
        let mut status = example();
        assert_eq!(runs_elsewhere(&status, None), Ok(()));
        status.peers[1].backups = vec!["running".to_owned()];
        assert_eq!(runs_elsewhere(&status, None), Err("10.0.0.3 makes a backup".to_owned()));
        assert_eq!(runs_elsewhere(&status, Some(node(2))), Ok(()));
        assert!(runs_elsewhere(&status, Some(node(4))).is_err());
    }

    #[test]
    fn backups_of_nodes_out_of_reach_do_not_count() {
        let mut status = example();
        status.peers[1].backups = vec!["fresh".to_owned()];
        assert!(is_fresh_elsewhere(&status));
        assert_eq!(noted(&status, BackupNote::Fresh), Some([10, 0, 0, 3].into()));
        status.peers[1].reachable = false;
        assert!(!is_fresh_elsewhere(&status));
    }
}
