//! Frames to test with: an example of each kind.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use hive_election::frame::*;
use hive_election::*;
use hive_peer::codec::{Hello, MINOR};

use crate::peer::random::Random;

/// The golden hello.
pub fn hello() -> Hello {
    Hello {
        minor: MINOR,
        abilities: 0,
        name: "cache-peers.prod.svc.cluster.local.".into(),
        node: node(1),
        incarnation: Incarnation(0x0123_4567_89ab_cdef),
        dial: 3,
    }
}

/// The golden frames, each with the name of its file.
pub fn golden() -> Vec<(&'static str, Frame)> {
    let denial = |reason| Message::Denial(Denial { epoch: Epoch(8), reason });
    let messages = vec![
        ("state-starting", Message::State(Box::new(starting()))),
        ("state-leader", Message::State(Box::new(leader()))),
        ("state-candidate", Message::State(Box::new(candidate()))),
        (
            "claim-succession",
            Message::Claim(Claim {
                epoch: Epoch(8),
                since: Wall(1_790_000_000_123),
                copy: Some(copy(2)),
                living: None,
                by_term: true,
                term: Some(Term::of(7)),
            }),
        ),
        (
            "claim-regent",
            Message::Claim(Claim {
                epoch: Epoch(8),
                since: Wall(1_790_000_000_123),
                copy: None,
                living: Some(living()),
                by_term: false,
                term: None,
            }),
        ),
        (
            "grant",
            Message::Grant(Grant { epoch: Epoch(8), copy: Some(copy(3)), term: Some(Term::of(6)) }),
        ),
        ("grant-witness", Message::Grant(Grant { epoch: Epoch(8), copy: None, term: None })),
        ("denial-has-leader", denial(DenialReason::HasLeader(leadership(7)))),
        ("denial-better", denial(DenialReason::Better(node(2)))),
        ("denial-epoch", denial(DenialReason::Epoch(Epoch(9)))),
        ("denial-promised", denial(DenialReason::Promised(promise()))),
        ("denial-living", denial(DenialReason::Living(living()))),
        ("denial-not-ready", denial(DenialReason::NotReady)),
        (
            "withdrawal",
            Message::Withdrawal(Withdrawal { epoch: Epoch(8), in_favour: Some(node(3)) }),
        ),
        (
            "order",
            Message::Order(Order {
                epoch: Epoch(8),
                from: leadership(7),
                master: master(2),
                lease_ms: Some(480),
            }),
        ),
        ("hold", Message::Hold(Hold { epoch: Epoch(7), hold: true })),
        ("held", Message::Held(Held { epoch: Epoch::MAX })),
        ("request", Message::Request(Request { epoch: Epoch(7), to: Some(node(2)) })),
        (
            "answer",
            Message::Answer(Answer {
                epoch: Epoch(7),
                verdict: Verdict::Unfit,
                reason: "10.42.0.2 is 3 MB behind".into(),
            }),
        ),
        (
            "confirm",
            Message::Confirm(Confirm {
                to: Incarnation(22),
                epoch: Epoch(7),
                number: 1234,
                needs: Some(1),
            }),
        ),
    ];
    let frame = |number, message| Frame {
        node: node(1),
        incarnation: Incarnation(0x0123_4567_89ab_cdef),
        number,
        message,
    };
    let numbered = (100..).zip(messages);
    numbered.map(|(number, (name, message))| (name, frame(number, message))).collect()
}

/// A short frame that this hive would send.
pub fn state(node: NodeId, incarnation: Incarnation, number: u64) -> Frame {
    Frame { node, incarnation, number, message: Message::State(Box::new(starting())) }
}

/// The largest state that can be written.
pub fn largest() -> Frame {
    let mut random = Random(7);
    let mut full = leader();
    full.redis = Some(RedisAddr::new(Ipv4Addr::LOCALHOST.into(), 1));
    full.since = Some(Wall(1));
    full.promise = Some(promise());
    full.living = Some(living());
    full.resignations =
        (0..64).map(|_| Resignation { successor: Some(node(1)), ..random.resignation() }).collect();
    full.leaders = (0..64).map(|_| random.news()).collect();
    full.sheets = (0..64).map(|_| random.sheet()).collect();
    full.sheet_terms = vec![Some(Term::of(1)); 64];
    let name = || "x".repeat(255);
    let members = vec![Member { name: name(), witness: true }; 64];
    full.membership = Arc::new(Membership { name: name(), quorum: 33, members });
    full.place = Arc::new(Place { pod: name(), machine: name() });
    full.hears = (0..256).map(|_| random.heard()).collect();
    full.usable = (0..256).map(|_| random.node()).collect();
    Frame {
        node: node(1),
        incarnation: Incarnation(1),
        number: u64::MAX,
        message: Message::State(Box::new(full)),
    }
}

fn node(n: u8) -> NodeId {
    NodeId::new(IpAddr::from([10, 42, 0, n]), 6390)
}

fn id(first: u8) -> Id {
    Id(std::array::from_fn(|i| first.wrapping_mul(16).wrapping_add(i as u8)))
}

fn master(n: u8) -> Master {
    Master {
        addr: RedisAddr::new(IpAddr::from([10, 42, 0, n]), 6379),
        run_id: id(n),
        replid: id(4),
        root: id(5),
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

fn living() -> Living {
    Living {
        epoch: Epoch(7),
        master: master(1),
        offset: 1_000_123,
        dataset_bytes: 5 << 20,
        keys: 4242,
    }
}

fn promise() -> Promise {
    Promise { epoch: Epoch(8), to: node(3) }
}

fn copy(n: u8) -> Copy {
    Copy {
        passport: Passport {
            run_id: id(n),
            version: Version { major: 7, minor: 0, patch: 15 },
            role: RedisRole::Replica,
            loading: false,
            loaded_bytes: 0,
            backlog: true,
            offset: 1_000_100,
            keys: 4240,
            dataset_bytes: 5 << 20,
            replid: id(4),
            replid2: Id::NONE,
            second_offset: 0,
            upstream: Some(RedisAddr::PARKED),
            link_up: false,
            syncing: false,
            replicas: 0,
        },
        state: CopyState::Complete,
        root: Some(id(5)),
        provisional: false,
        offset: 1_000_100,
        current: false,
        term: None,
    }
}

fn starting() -> State {
    State {
        epoch: Epoch(0),
        role: NodeRole::Starting,
        start_age_ms: 12,
        stopping: false,
        asks: false,
        witness: false,
        priority: 100,
        failed_promotion: false,
        redis: None,
        copy: None,
        redis_answers: false,
        follows: None,
        since: None,
        promise: None,
        living: None,
        resignations: vec![],
        leaders: vec![],
        sheets: vec![],
        hears: vec![],
        usable: vec![],
        pause: None,
        reach: 0,
        clock: Wall(0),
        version: Version::default(),
        troubles: Troubles::default(),
        states_terms: false,
        hears_terms: false,
        term: None,
        master_term: None,
        sheet_terms: vec![],
        membership: Arc::default(),
        abstains: false,
        sync: SyncState::default(),
        place: Arc::default(),
        pause_left_ms: None,
        peer_timeout_ms: 0,
        handed_over: false,
    }
}

fn leader() -> State {
    let mut own = copy(1);
    own.passport.role = RedisRole::Master;
    own.passport.upstream = None;
    own.passport.replicas = 2;
    own.current = true;
    State {
        epoch: Epoch(7),
        role: NodeRole::Leader,
        redis: Some(master(1).addr),
        copy: Some(own),
        redis_answers: true,
        follows: Some(Following {
            leadership: leadership(7),
            heard_ms: Some(0),
            lease_ms: Some(600),
        }),
        sheets: vec![FactSheet {
            leadership: leadership(7),
            against: node(9),
            against_incarnation: Incarnation(77),
            against_epoch: Epoch(6),
            root: id(5),
            dataset_bytes: 5 << 20,
            keys: 4242,
            holders: 3,
            offset: 1_000_123,
            since: Wall(1_790_000_000_000),
            term: None,
        }],
        hears: vec![
            Heard { node: node(2), incarnation: Incarnation(22), number: 1001 },
            Heard {
                node: NodeId::new(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 3).into(), 6390),
                incarnation: Incarnation(33),
                number: 1002,
            },
        ],
        usable: vec![node(2), node(3)],
        pause: Some(Pause { counter: 4, node: node(2), paused: false }),
        reach: 258,
        clock: Wall(1_790_000_000_456),
        version: Version { major: 1, minor: 20, patch: 300 },
        // The highest bit is one that no version knows yet.
        troubles: Troubles(0x8000_0005),
        states_terms: true,
        hears_terms: true,
        term: Some(Term::of(7)),
        master_term: Some(Term::of(7)),
        sheet_terms: vec![Some(Term::of(6))],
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
            spared: 1,
            needed: 2,
            lost: Some(Epoch(8)),
            stored: Epoch(7),
        },
        place: Arc::new(Place { pod: "redis-0".into(), machine: "worker-3".into() }),
        pause_left_ms: Some(60_000),
        peer_timeout_ms: 1_000,
        handed_over: true,
        ..starting()
    }
}

fn candidate() -> State {
    State {
        epoch: Epoch(7),
        role: NodeRole::Candidate,
        start_age_ms: 3_600_000,
        stopping: true,
        asks: true,
        witness: true,
        failed_promotion: true,
        since: Some(Wall(1_790_000_000_123)),
        promise: Some(promise()),
        living: Some(living()),
        resignations: vec![
            Resignation {
                epoch: Epoch(7),
                leader: node(1),
                incarnation: Incarnation(11),
                successor: None,
            },
            Resignation {
                epoch: Epoch(6),
                leader: node(2),
                incarnation: Incarnation(22),
                successor: Some(node(1)),
            },
        ],
        leaders: vec![LeaderNews { leadership: leadership(7), age_ms: 350 }],
        ..starting()
    }
}
