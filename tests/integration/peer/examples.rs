//! An example of each kind of frame. The golden ones are those of `proto/vectors/`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use hive_election::frame::*;
use hive_election::*;
use hive_peer::codec::{Hello, PROTOCOL_MINOR};

use crate::peer::random_frames::FrameGenerator;

pub fn golden_hello() -> Hello {
    Hello {
        minor: PROTOCOL_MINOR,
        capabilities: 0,
        name: "cache-peers.prod.svc.cluster.local.".into(),
        node: node(1),
        incarnation: Incarnation(0x0123_4567_89ab_cdef),
        connection_number: 3,
    }
}

/// The golden frames, each with the name of its file.
pub fn golden_frames() -> Vec<(&'static str, Frame)> {
    let refusal = |reason| Message::VoteRefusal(VoteRefusal { epoch: Epoch(8), reason });
    let messages = vec![
        ("state-starting", Message::Heartbeat(Box::new(starting_heartbeat()))),
        ("state-leader", Message::Heartbeat(Box::new(leader_heartbeat()))),
        ("state-candidate", Message::Heartbeat(Box::new(candidate_heartbeat()))),
        (
            "claim-succession",
            Message::VoteRequest(VoteRequest {
                epoch: Epoch(8),
                election_timestamp: WallTime(1_790_000_000_123),
                copy: Some(copy(2)),
                surviving_master: None,
                ranks_by_term: true,
                ranking: 3,
                term: Some(Term::from_number(7)),
            }),
        ),
        (
            "claim-regent",
            Message::VoteRequest(VoteRequest {
                epoch: Epoch(8),
                election_timestamp: WallTime(1_790_000_000_123),
                copy: None,
                surviving_master: Some(surviving_master()),
                ranks_by_term: false,
                ranking: 1,
                term: None,
            }),
        ),
        (
            "grant",
            Message::Vote(Vote {
                epoch: Epoch(8),
                copy: Some(copy(3)),
                term: Some(Term::from_number(6)),
            }),
        ),
        ("grant-witness", Message::Vote(Vote { epoch: Epoch(8), copy: None, term: None })),
        ("denial-has-leader", refusal(VoteRefusalReason::HasLeader(leadership(7)))),
        ("denial-better", refusal(VoteRefusalReason::BetterCandidate(node(2)))),
        ("denial-epoch", refusal(VoteRefusalReason::StaleEpoch(Epoch(9)))),
        ("denial-promised", refusal(VoteRefusalReason::AlreadyVoted(voted_for()))),
        ("denial-living", refusal(VoteRefusalReason::SurvivingMaster(surviving_master()))),
        ("denial-not-ready", refusal(VoteRefusalReason::NotReady)),
        (
            "withdrawal",
            Message::VoteRequestWithdrawal(VoteRequestWithdrawal {
                epoch: Epoch(8),
                better_candidate: Some(node(3)),
            }),
        ),
        (
            "order",
            Message::TransferLeadership(TransferLeadership {
                epoch: Epoch(8),
                previous: leadership(7),
                master: master(2),
                lease_ms: Some(480),
            }),
        ),
        ("hold", Message::Hold(Hold { epoch: Epoch(7), hold: true })),
        ("held", Message::Held(Held { epoch: Epoch::MAX })),
        (
            "request",
            Message::SwitchoverRequest(SwitchoverRequest {
                epoch: Epoch(7),
                successor: Some(node(2)),
            }),
        ),
        (
            "answer",
            Message::SwitchoverResponse(SwitchoverResponse {
                epoch: Epoch(7),
                result: AdminResult::Ineligible,
                reason: "10.42.0.2 is 3 MB behind".into(),
            }),
        ),
        (
            "confirm",
            Message::MarkerAck(MarkerAck {
                to: Incarnation(22),
                epoch: Epoch(7),
                number: 1234,
                required_copies: Some(1),
                lost_members: vec!["redis-2".into()],
            }),
        ),
    ];
    let frame = |number, message| Frame {
        node: node(1),
        incarnation: Incarnation(0x0123_4567_89ab_cdef),
        seq: number,
        message,
    };
    let numbered = (100..).zip(messages);
    numbered.map(|(number, (name, message))| (name, frame(number, message))).collect()
}

/// A short heartbeat of this node.
pub fn heartbeat_frame(node: NodeId, incarnation: Incarnation, number: u64) -> Frame {
    Frame {
        node,
        incarnation,
        seq: number,
        message: Message::Heartbeat(Box::new(starting_heartbeat())),
    }
}

/// The largest heartbeat that can be encoded. A real node may connect to the addresses in it, so
/// all of them are on loopback.
pub fn largest_heartbeat() -> Frame {
    let mut random = FrameGenerator(7);
    let mut full = leader_heartbeat();
    full.election_timestamp = Some(WallTime(1));
    full.voted_for = Some(voted_for());
    full.surviving_master = Some(surviving_master());
    full.step_downs =
        (0..64).map(|_| StepDown { successor: Some(node(1)), ..random.step_down() }).collect();
    full.leaders = (0..64).map(|_| random.known_leader()).collect();
    full.summaries = (0..64).map(|_| random.leader_summary()).collect();
    full.summary_terms = vec![Some(Term::from_number(1)); 64];
    full.summary_replid2s = vec![Some(HexId([1; 20])); 64];
    let name = || "x".repeat(255);
    let members = vec![Member { name: name(), witness: true }; 64];
    full.membership = Arc::new(Membership { name: name(), quorum: 33, members });
    full.place = Arc::new(Place { pod: name(), machine: name() });
    full.heard_peers = (0..256).map(|_| random.heard_peer()).collect();
    full.usable_peers = (0..256).map(|_| random.node()).collect();
    move_to_loopback(&mut full);
    Frame {
        node: node(1),
        incarnation: Incarnation(1),
        seq: u64::MAX,
        message: Message::Heartbeat(Box::new(full)),
    }
}

/// Replaces every address by one of 127.78.0.0/16, with a port at which nothing listens.
fn move_to_loopback(heartbeat: &mut Heartbeat) {
    let mut leaderships: Vec<&mut Leadership> = Vec::new();
    let mut nodes: Vec<&mut NodeId> = heartbeat.usable_peers.iter_mut().collect();
    let mut servers: Vec<&mut RedisAddr> = heartbeat.redis.iter_mut().collect();
    nodes.extend(heartbeat.heard_peers.iter_mut().map(|it| &mut it.node));
    nodes.extend(heartbeat.voted_for.iter_mut().map(|it| &mut it.candidate));
    nodes.extend(heartbeat.pause.iter_mut().map(|it| &mut it.node));
    for step_down in &mut heartbeat.step_downs {
        nodes.push(&mut step_down.leader);
        nodes.extend(&mut step_down.successor);
    }
    for summary in &mut heartbeat.summaries {
        nodes.push(&mut summary.rival);
        leaderships.push(&mut summary.leadership);
    }
    leaderships.extend(heartbeat.leaders.iter_mut().map(|it| &mut it.leadership));
    leaderships.extend(heartbeat.following.iter_mut().map(|it| &mut it.leadership));
    for leadership in leaderships {
        nodes.push(&mut leadership.leader);
        servers.push(&mut leadership.master.addr);
    }
    servers.extend(heartbeat.surviving_master.iter_mut().map(|it| &mut it.master.addr));

    let ips = || (0x7f4e_0001..).map(|bits| IpAddr::from(Ipv4Addr::from_bits(bits)));
    nodes.into_iter().zip(ips()).for_each(|(node, ip)| *node = NodeId::new(ip, 1));
    servers.into_iter().zip(ips()).for_each(|(server, ip)| *server = RedisAddr::new(ip, 1));
}

fn node(n: u8) -> NodeId {
    NodeId::new(IpAddr::from([10, 42, 0, n]), 6390)
}

fn id(first: u8) -> HexId {
    HexId(std::array::from_fn(|i| first.wrapping_mul(16).wrapping_add(i as u8)))
}

fn master(n: u8) -> Master {
    Master {
        addr: RedisAddr::new(IpAddr::from([10, 42, 0, n]), 6379),
        run_id: id(n),
        replid: id(4),
        lineage: id(5),
    }
}

fn leadership(epoch: u64) -> Leadership {
    Leadership {
        epoch: Epoch(epoch),
        leader: node(1),
        incarnation: Incarnation(0x0123_4567_89ab_cdef),
        master: master(1),
    }
}

fn surviving_master() -> SurvivingMaster {
    SurvivingMaster {
        epoch: Epoch(7),
        master: master(1),
        offset: 1_000_123,
        dataset_bytes: 5 << 20,
        keys: 4242,
    }
}

fn voted_for() -> VotedFor {
    VotedFor { epoch: Epoch(8), candidate: node(3) }
}

fn copy(n: u8) -> DataCopy {
    DataCopy {
        info: ReplicationInfo {
            run_id: id(n),
            version: Version { major: 7, minor: 0, patch: 15 },
            role: RedisRole::Replica,
            loading: false,
            loaded_bytes: 0,
            has_backlog: true,
            offset: 1_000_100,
            keys: 4240,
            dataset_bytes: 5 << 20,
            replid: id(4),
            replid2: HexId::NONE,
            second_offset: 0,
            upstream: Some(RedisAddr::DETACHED),
            link_up: false,
            syncing: false,
            replicas: 0,
        },
        state: CopyState::Complete,
        lineage: Some(id(5)),
        provisional_lineage: false,
        stored: None,
        offset: 1_000_100,
        in_sync: false,
        term: None,
    }
}

fn starting_heartbeat() -> Heartbeat {
    Heartbeat {
        epoch: Epoch(0),
        role: NodeRole::Starting,
        start_age_ms: 12,
        stopping: false,
        wants_reply: false,
        witness: false,
        priority: 100,
        failed_promotion: false,
        redis: None,
        copy: None,
        redis_responsive: false,
        following: None,
        election_timestamp: None,
        voted_for: None,
        surviving_master: None,
        step_downs: vec![],
        leaders: vec![],
        summaries: vec![],
        heard_peers: vec![],
        usable_peers: vec![],
        pause: None,
        reach: 0,
        wall_time: WallTime(0),
        version: Version::default(),
        problems: NodeProblems::default(),
        supports_terms: false,
        peers_support_terms: false,
        term: None,
        master_term: None,
        summary_terms: vec![],
        membership: Arc::default(),
        abstains: false,
        sync: SyncState::default(),
        place: Arc::default(),
        pause_left_ms: None,
        peer_timeout_ms: 0,
        handed_over: false,
        backup_offer: None,
        ranking: 0,
        peers_ranking: 0,
        summary_replid2s: vec![],
        last_write: Term::default(),
        handover: None,
        volume: None,
        data_set: None,
        counts_stored_copies: false,
        started_from: None,
        awaits_second_copy: false,
        history: None,
    }
}

fn leader_heartbeat() -> Heartbeat {
    let mut local_copy = copy(1);
    local_copy.info.role = RedisRole::Master;
    local_copy.info.upstream = None;
    local_copy.info.replicas = 2;
    local_copy.in_sync = true;
    Heartbeat {
        epoch: Epoch(7),
        role: NodeRole::Leader,
        redis: Some(master(1).addr),
        copy: Some(local_copy),
        redis_responsive: true,
        following: Some(FollowedLeadership {
            leadership: leadership(7),
            heard_ago_ms: Some(0),
            lease_ms: Some(600),
        }),
        summaries: vec![LeaderSummary {
            replid2: None,
            leadership: leadership(7),
            rival: node(9),
            rival_incarnation: Incarnation(77),
            rival_epoch: Epoch(6),
            lineage: id(5),
            dataset_bytes: 5 << 20,
            keys: 4242,
            holders: 3,
            offset: 1_000_123,
            election_timestamp: WallTime(1_790_000_000_000),
            term: None,
        }],
        heard_peers: vec![
            HeardPeer { node: node(2), incarnation: Incarnation(22), seq: 1001 },
            HeardPeer {
                node: NodeId::new(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 3).into(), 6390),
                incarnation: Incarnation(33),
                seq: 1002,
            },
        ],
        usable_peers: vec![node(2), node(3)],
        pause: Some(Pause { counter: 4, node: node(2), paused: false }),
        reach: 258,
        wall_time: WallTime(1_790_000_000_456),
        version: Version { major: 1, minor: 20, patch: 300 },
        // No version knows the highest bit yet.
        problems: NodeProblems(0x8000_0005),
        supports_terms: true,
        peers_support_terms: true,
        term: Some(Term::from_number(7)),
        master_term: Some(Term::from_number(7)),
        summary_terms: vec![Some(Term::from_number(6))],
        membership: Arc::new(Membership {
            name: "redis-0".into(),
            quorum: 2,
            members: vec![
                Member { name: "redis-0".into(), witness: false },
                Member { name: "redis-1".into(), witness: false },
                Member { name: "witness-0".into(), witness: true },
            ],
        }),
        abstains: true,
        sync: SyncState {
            replicas: 1,
            tolerated_losses: 1,
            required_copies: 2,
            copy: CopyCount::LostUntil(Epoch(8)),
            stored_epoch: Epoch(7),
        },
        place: Arc::new(Place { pod: "redis-0".into(), machine: "worker-3".into() }),
        pause_left_ms: Some(60_000),
        peer_timeout_ms: 1_000,
        handed_over: true,
        ranking: 3,
        peers_ranking: 2,
        summary_replid2s: vec![Some(HexId([0x77; 20]))],
        last_write: Term::from_number(5),
        handover: Some(SiteTakeover { lineage: HexId([0x78; 20]), counter: 1 }),
        volume: Some(hive_election::VolumeState {
            stored: Some(hive_election::StoredRank { epoch: Epoch(4), was_master: true }),
            recorded: false,
            master_records: true,
            announced: Some(hive_election::Position {
                lineage: HexId([0x78; 20]),
                replid: HexId([0x79; 20]),
                term: Term::from_number(5),
                offset: 4_096,
                epoch: Epoch(6),
            }),
            members: vec!["redis-0".into(), "redis-1".into()],
            start_without: vec!["redis-1".into()],
        }),
        counts_stored_copies: true,
        started_from: Some(hive_election::Position {
            lineage: HexId([0x78; 20]),
            replid: HexId([0x7b; 20]),
            term: Term::from_number(3),
            offset: 2_048,
            epoch: Epoch(4),
        }),
        awaits_second_copy: true,
        history: Some(hive_election::DataSetHistory {
            lineage: HexId([0x78; 20]),
            restores: 2,
            origin: hive_election::DataOrigin::Backup,
            since: Some(WallTime(1_700_000_000_000)),
            loss: Some(hive_election::DataLoss {
                at: WallTime(1_700_000_060_000),
                keys: 0,
                bytes: 512,
            }),
            keys: 70,
            replicated_term: Term::from_number(3),
            replicated_offset: 4_096,
            mode_lowered_at: Some(WallTime(1_700_000_000_000)),
        }),
        data_set: Some(hive_election::DataSetState {
            writes: hive_election::WriteLevel::Confirmed,
            held_back: Some(HexId([0x7a; 20])),
        }),
        backup_offer: Some(BackupOffer {
            searching: false,
            started_at: Some(1_767_225_600),
            failed_loads: 2,
            has_other_hives: true,
        }),
        ..starting_heartbeat()
    }
}

fn candidate_heartbeat() -> Heartbeat {
    Heartbeat {
        epoch: Epoch(7),
        role: NodeRole::Candidate,
        start_age_ms: 3_600_000,
        stopping: true,
        wants_reply: true,
        witness: true,
        failed_promotion: true,
        election_timestamp: Some(WallTime(1_790_000_000_123)),
        voted_for: Some(voted_for()),
        surviving_master: Some(surviving_master()),
        step_downs: vec![
            StepDown {
                epoch: Epoch(7),
                leader: node(1),
                incarnation: Incarnation(11),
                successor: None,
            },
            StepDown {
                epoch: Epoch(6),
                leader: node(2),
                incarnation: Incarnation(22),
                successor: Some(node(1)),
            },
        ],
        leaders: vec![KnownLeader { leadership: leadership(7), age_ms: 350 }],
        ..starting_heartbeat()
    }
}
