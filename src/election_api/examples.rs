//! Example states for the tests of this crate and of the crates that use it.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use core::time::Duration;

use crate::{
    CopyState, DataCopy, ElectionStatus, Epoch, HexId, Incarnation, Leadership, Master, NodeId,
    NodeProblems, NodeRole, PeerState, RedisAddr, RedisRole, ReplicationInfo, Route, Settings,
    Version, WaitReason, WallTime,
};

/// The node 10.0.0.`host`.
pub fn node_id(host: u8) -> NodeId {
    NodeId::new([10, 0, 0, host].into(), 6390)
}

/// The Redis of the node 10.0.0.`host`.
pub fn redis_addr(host: u8) -> RedisAddr {
    RedisAddr::new([10, 0, 0, host].into(), 6379)
}

/// The settings of 10.0.0.1, without a quorum.
pub fn default_settings() -> Settings {
    Settings {
        me: node_id(1),
        incarnation: Incarnation(1),
        version: Version::default(),
        redis: redis_addr(1),
        priority: 100,
        witness: false,
        fixed_peers: Vec::new(),
        uses_dns: false,
        heartbeat_interval: Duration::from_millis(200),
        peer_timeout: Duration::from_secs(1),
        redis_timeout: Duration::from_secs(5),
        election_timeout: Duration::from_millis(200),
        bootstrap_timeout: Duration::from_secs(60),
        last_copy_timeout: Duration::from_secs(60),
        keep_quorum_timeout: Duration::from_secs(60),
        stretch_factor: 1,
        quorum: 1,
        member_name: String::from("n1"),
        place: Arc::default(),
        members: Vec::new(),
        min_replicas: 0,
        sync_replicas: 0,
        sync_preferred: false,
        has_rescue_dir: false,
        has_restore_source: false,
        is_standby_site: false,
        waits_for_all_volumes: false,
        persistence: false,
        seed: 1,
    }
}

/// The `INFO` of the Redis of `host`: a replica of the Redis of `replica_of`, or a master.
pub fn replication_info(host: u8, replica_of: Option<u8>) -> ReplicationInfo {
    ReplicationInfo {
        run_id: HexId([host; 20]),
        version: Version::default(),
        role: if replica_of.is_some() { RedisRole::Replica } else { RedisRole::Master },
        loading: false,
        loaded_bytes: 0,
        has_backlog: true,
        offset: 1_000,
        keys: 1,
        dataset_bytes: 1,
        replid: HexId([9; 20]),
        replid2: HexId::NONE,
        second_offset: 0,
        upstream: replica_of.map(redis_addr),
        link_up: replica_of.is_some(),
        syncing: false,
        replicas: 0,
    }
}

/// A copy in sync.
pub fn copy(host: u8, replica_of: Option<u8>) -> DataCopy {
    DataCopy {
        info: replication_info(host, replica_of),
        state: CopyState::Complete,
        lineage: None,
        provisional_lineage: false,
        stored: None,
        offset: 1_000,
        in_sync: true,
        term: None,
    }
}

/// A follower that was heard just now.
pub fn peer(host: u8, replica_of: Option<u8>) -> PeerState {
    PeerState {
        node: node_id(host),
        role: NodeRole::Follower,
        epoch: Epoch(3),
        silent_for: Duration::from_millis(50),
        reachable: true,
        heard: true,
        redis: Some(redis_addr(host)),
        redis_responsive: true,
        unrecorded: false,
        copy_counts: true,
        listed: true,
        in_dns_for: None,
        copy: Some(copy(host, replica_of)),
        priority: 100,
        witness: false,
        stopping: false,
        version: None,
        clock_ahead_ms: None,
        problems: NodeProblems::default(),
        membership: Arc::default(),
        place: Arc::default(),
    }
}

/// The status of 10.0.0.1. The leader is 10.0.0.`leader`, with the Redis of 10.0.0.`master`.
/// 10.0.0.4 is a witness.
pub fn election_status(leader: u8, master: u8) -> ElectionStatus {
    let epoch = Epoch(3);
    let elected_master = Master {
        addr: redis_addr(master),
        run_id: HexId([master; 20]),
        replid: HexId([9; 20]),
        lineage: HexId([9; 20]),
    };
    let leadership = Leadership {
        epoch,
        leader: node_id(leader),
        incarnation: Incarnation(1),
        master: elected_master,
    };
    let master_of = |host| (host != master).then_some(master);
    ElectionStatus {
        me: node_id(1),
        quorum: 1,
        role: NodeRole::Follower,
        epoch,
        leadership: Some(leadership),
        route: Route::Forward { epoch, master: redis_addr(master), run_id: HexId([master; 20]) },
        copy: None,
        redis_responsive: false,
        cut_link: None,
        conflict: Vec::new(),
        unheard_addresses: Vec::new(),
        peers: vec![
            peer(2, master_of(2)),
            peer(3, master_of(3)),
            PeerState { redis: None, copy: None, ..peer(4, None) },
        ],
        stopping: false,
        wait_reason: WaitReason::default(),
        master_offset: None,
        master_responsive: true,
        min_replicas: 0,
        lowest_min_replicas: 0,
        master_replicas: None,
        master_demoted: false,
        election_timestamp: WallTime(0),
        paused: false,
        taken_over: false,
        awaits_takeover_records: false,
        pause_ends_at: None,
        lease: None,
        activity: String::new(),
        witness: false,
        redis_unreachable: false,
        is_usable: true,
        failover_delay: None,
        history: None,
        ranks_by_offset: false,
        members: None,
        sync: None,
        volume: None,
    }
}

// Constants for the unit tests of this crate, which need distinct values but no real addresses.

pub const NODE_1: NodeId = NodeId { ip: IpAddr::V4(Ipv4Addr::LOCALHOST), port: 1 };

pub const NODE_2: NodeId = NodeId { port: 2, ..NODE_1 };

pub const MASTER: Master = Master {
    addr: RedisAddr::DETACHED,
    run_id: HexId([3; 20]),
    replid: HexId([4; 20]),
    lineage: HexId::NONE,
};

pub const LEADERSHIP: Leadership =
    Leadership { epoch: Epoch(4), leader: NODE_1, incarnation: Incarnation(2), master: MASTER };

/// The `INFO` of [`MASTER`], which has a complete copy.
pub const INFO: ReplicationInfo = ReplicationInfo {
    run_id: MASTER.run_id,
    version: Version { major: 7, minor: 2, patch: 0 },
    role: RedisRole::Master,
    loading: false,
    loaded_bytes: 0,
    has_backlog: true,
    offset: 100,
    keys: 1,
    dataset_bytes: 1,
    replid: MASTER.replid,
    replid2: HexId::NONE,
    second_offset: 0,
    upstream: None,
    link_up: false,
    syncing: false,
    replicas: 0,
};
