//! The status, metrics, journal and topology of a node with 50 peers, as input for the servers.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use hive_election::{Cause, RedisAddr};
use hive_sentinel::{Topology, TopologyInstance, TopologyMaster, TopologyReplica};
use hive_status::journal::{CandidateCopy, Journal, Transition, TransitionKind, VoteRecord};
use hive_status::metrics::{MetricFamily, MetricsPage, MetricsSource, by_label, to_labels};
use hive_status::{PeerStatus, Status};

const PEERS: u8 = 50;
pub const JOURNAL_RUN_ID: &str = "run";
/// The capacity of the journal.
pub const TRANSITIONS: u64 = 256;

fn ip(host: u8) -> IpAddr {
    IpAddr::from([10, 0, 1, host])
}

pub fn status() -> anyhow::Result<Status> {
    let mut status: Status = serde_json::from_str(include_str!("../../tests/support/status.json"))?;
    let peer = status.peers[0].clone();
    let peers = (1..=PEERS).map(|host| SocketAddr::new(ip(host), 6390));
    status.peers = peers.map(|addr| PeerStatus { addr, ..peer.clone() }).collect();
    status.transitions = vec![status.transitions[0].clone(); 32];
    Ok(status)
}

/// As many series as a node has whose two endpoints have clients.
#[derive(Debug)]
pub struct SampleMetrics;

impl MetricsSource for SampleMetrics {
    fn write(&self, page: &mut MetricsPage) {
        let kinds = ["leads", "follows", "failover", "switchover"];
        let changes =
            kinds.into_iter().flat_map(|kind| Cause::ALL.map(|cause| (kind, cause.as_str())));
        let changes =
            changes.map(|(kind, cause)| (to_labels([("kind", kind), ("reason", cause)]), 1_u64));
        page.counter(MetricFamily::new("leader_changes", "Changes of the leader"), changes);
        let ages = (1..=PEERS).map(|host| (SocketAddr::new(ip(host), 6379).to_string(), 0.0));
        page.gauge(
            MetricFamily::seconds("replica_ack_age", "Time since"),
            by_label("replica", ages),
        );
        for name in ["proxy_sessions_cut", "proxy_errors"] {
            let numbers = (0..40_u64).map(|number| (number.to_string(), number));
            page.counter(MetricFamily::new(name, "Of both endpoints"), by_label("reason", numbers));
        }
    }
}

/// A failover in which every peer was a candidate and has voted.
pub fn transition(epoch: u64) -> Transition {
    let state = Some("complete".to_owned());
    let offer = |host| CandidateCopy {
        node: ip(host),
        state: state.clone(),
        offset: 1 << 40,
        keys: 1 << 20,
        priority: 100,
    };
    let vote =
        |host| VoteRecord { by: ip(host), to: ip(0), epoch, granted: true, why: String::new() };
    Transition {
        epoch,
        kind: TransitionKind::Failover,
        reason: "following 10.0.1.1:6390 with master 10.0.1.1:6379".to_owned(),
        offers: (1..=PEERS).map(offer).collect(),
        votes: (1..=PEERS).map(vote).collect(),
        ..Transition::default()
    }
}

/// A full journal.
pub fn journal() -> Journal {
    let journal = Journal::new(JOURNAL_RUN_ID.to_owned());
    (1..=TRANSITIONS).for_each(|epoch| _ = journal.push(transition(epoch)));
    journal
}

/// Host 1 has the master.
pub fn topology() -> Topology {
    let now = Instant::now();
    let node = |host, port| TopologyInstance {
        addr: SocketAddr::new(ip(host), port),
        id: format!("{host:040x}"),
        up: true,
        last_heard_at: now,
        changed_at: now,
    };
    let redis = |host| RedisAddr::new(ip(host), 6379);
    let replica = |host| TopologyReplica {
        instance: node(host, 6379),
        redis: redis(host),
        sidecar_reachable: true,
        link_up: true,
        link_changed_at: now,
        upstream: Some(redis(1)),
        priority: 100,
        offset: 1 << 40,
    };
    Topology {
        master: Some(TopologyMaster { instance: node(1, 6379), redis: redis(1), epoch: 7 }),
        replicas: (2..=PEERS).map(replica).collect(),
        sentinels: (1..=PEERS).map(|host| node(host, 26379)).collect(),
    }
}
