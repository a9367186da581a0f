//! How long an election takes in the simulator, and what the heartbeats of its nodes cost.
//!
//! The election code and the message codec are real. The network (0.08 to 0.6 ms between nodes) and
//! the servers are models. A turn of a node's loop takes no time on the virtual clock; in the rows
//! with "real CPU time" it takes as long as on this machine, as if every node had its own CPU. The
//! CPU of an idle node is the time of election and codec, without system calls and proxy.
//!
//! The work of a node grows steeply with the size of its hive: a round with `--hives 50` takes
//! minutes.

#[path = "../support/table.rs"]
#[allow(dead_code)]
mod table;

use std::hint::black_box;
use std::time::Instant;

use bytes::Bytes;
use hive_election::frame::{HeardPeer, KnownLeader, LeaderSummary, StepDown};
use hive_election::{
    Epoch, HexId, Incarnation, Leadership, Master, Message, NodeId, RedisAddr, Term, WallTime,
};
use hive_peer::codec::{decode_frame, encode};
use hive_simulation::hosts::{PEER_PORT, REDIS_PORT, host_ip};
use hive_simulation::network::MAX_HOSTS;
use hive_simulation::scenario::A;
use hive_simulation::world::{MS, SEC, SimConfig, World};
use table::Table;

/// A heartbeat lists at most this many leaders, step-downs and leader summaries.
const MAX_LIST_LEN: usize = 32;

/// The measurements of one failover.
struct Failover {
    /// The percentage of a CPU that election and codec of one node took before the failover.
    idle_cpu: f64,
    /// Milliseconds from the leader's death until another node leads.
    announced: f64,
    /// Milliseconds from the leader's death until every proxy routes to the new master.
    routed: f64,
    longest_heartbeat: Bytes,
}

fn main() {
    let Some((rounds, sizes)) = parse_arguments() else {
        eprintln!("usage: election [--rounds N] [--hives N,...]; 2 to {MAX_HOSTS} nodes in a hive");
        std::process::exit(2);
    };
    let mut elections = Table::new("from the leader's death");
    let mut frames = Table::new("the longest heartbeat");
    for nodes in sizes {
        for charges_cpu_time in [false, true] {
            let row =
                &format!("{nodes} nodes{}", if charges_cpu_time { ", real CPU time" } else { "" });
            let mut longest = Bytes::new();
            for seed in 1..=rounds {
                let failover = run_failover(nodes, seed, charges_cpu_time);
                elections.add(row, "another node leads, ms", failover.announced);
                elections.add(row, "all nodes route to it, ms", failover.routed);
                if charges_cpu_time {
                    elections.add(row, "an idle node, % of a CPU", failover.idle_cpu);
                }
                longest = std::cmp::max_by_key(longest, failover.longest_heartbeat, Bytes::len);
            }
            eprintln!("{row}: done");
            if charges_cpu_time {
                measure_codec(&mut frames, &format!("{nodes} nodes"), &longest);
                let full = with_full_lists(&longest, nodes);
                measure_codec(&mut frames, &format!("{nodes} nodes, every list full"), &full);
            }
        }
    }
    elections.print();
    frames.print();
}

/// The number of failovers of each kind, and the sizes of the hives. This does not use clap,
/// because cargo would then build clap for the tests of the simulator too.
fn parse_arguments() -> Option<(u64, Vec<usize>)> {
    let (mut rounds, mut sizes) = (20, vec![3, 10]);
    for pair in table::bench_args().chunks(2) {
        let value = pair.get(1)?;
        match pair[0].as_str() {
            "--rounds" => rounds = value.parse().ok()?,
            "--hives" => sizes = value.split(',').map(|n| n.parse().ok()).collect::<Option<_>>()?,
            _ => return None,
        }
    }
    let valid = rounds > 0 && sizes.iter().all(|nodes| (2..=MAX_HOSTS).contains(nodes));
    valid.then_some((rounds, sizes))
}

/// Starts a hive, and kills the leader's node at a random moment between two heartbeats.
fn run_failover(nodes: usize, seed: u64, charges_cpu_time: bool) -> Failover {
    // The start is not measured. Few turns with many inputs each make it cheap to simulate.
    let config =
        SimConfig { input_batch_delay: 5 * MS, write_interval: 200 * MS, ..SimConfig::new(seed) };
    let mut w = World::new(config, nodes);
    w.start_hive();
    w.start_writer(A);
    (0..nodes).for_each(|host| w.expect_in_sync(host));
    (w.config.input_batch_delay, w.config.charges_cpu_time) = (0, charges_cpu_time);

    let (cpu_before, idle_since) = (w.cpu_time, w.now);
    w.run_for(2 * SEC);
    w.run_up_to(400 * MS);
    let idle_seconds = (w.now - idle_since) as f64 / SEC as f64;
    let idle_cpu = (w.cpu_time - cpu_before).as_secs_f64() / idle_seconds / nodes as f64 * 100.0;

    w.stop_writers();
    w.expect(SEC, "the leader stays", |w| w.copies_equal() && w.leads(A));
    replicate_last_writes_unevenly(&mut w, A);
    w.crash_node(A);
    let died_at = w.now;
    let elapsed_ms = |w: &World| (w.now - died_at) as f64 / MS as f64;
    w.expect(10 * SEC, "another node leads", |w| w.leader_count() == 1);
    let announced = elapsed_ms(&w);
    let new = (0..nodes).find(|host| w.leads(*host)).expect("a node leads");
    w.expect(10 * SEC, "all proxies route to the new master", |w| {
        (0..nodes).all(|host| host == A || w.routes_to(host, new))
    });
    let routed = elapsed_ms(&w);
    Failover { idle_cpu, announced, routed, longest_heartbeat: w.net.longest_broadcast.clone() }
}

/// The master executes four more writes, of which each replica gets up to three. So the
/// election has to find the best copy, and no node has reported its final offset yet.
fn replicate_last_writes_unevenly(w: &mut World, master: usize) {
    let mut states = Vec::new();
    let redis = &mut w.hosts[master].redis;
    for _ in 0..4 {
        states.push((redis.offset, redis.data));
        w.history.write(&mut redis.data);
        redis.advance_offset(100);
    }
    for host in (0..w.hosts.len()).filter(|host| *host != master) {
        let (offset, data) = w.rng.pick(&states);
        w.hosts[host].redis.apply_stream(offset, data);
    }
}

/// The length of a frame, and the time to encode and to decode it.
fn measure_codec(table: &mut Table, row: &str, bytes: &Bytes) {
    let frame = decode_frame(bytes).expect("the codec decodes its own output");
    table.count(row, "bytes", bytes.len());
    for _ in 0..100 {
        table.add(
            row,
            "encode, µs",
            micros_per_call(|| drop(black_box(encode(black_box(&frame))))),
        );
        let decode = || drop(black_box(decode_frame(black_box(bytes))));
        table.add(row, "decode, µs", micros_per_call(decode));
    }
}

/// This heartbeat, with each list as long as it can be in a hive of this size.
fn with_full_lists(bytes: &Bytes, nodes: usize) -> Bytes {
    let mut frame = decode_frame(bytes).expect("the codec decodes its own output");
    let Message::Heartbeat(heartbeat) = &mut frame.message else {
        panic!("the longest broadcast is a heartbeat")
    };
    let node_id = |host| NodeId::new(host_ip(1, host), PEER_PORT);
    let (leader, incarnation, epoch, id) = (node_id(0), Incarnation(1), Epoch(1), HexId([7; 20]));
    let addr = RedisAddr::new(leader.ip, REDIS_PORT);
    let master = Master { addr, run_id: id, replid: id, lineage: id };
    let leadership = Leadership { epoch, leader, incarnation, master };
    let step_down = StepDown { epoch, leader, incarnation, successor: Some(leader) };
    let summary = LeaderSummary {
        replid2: None,
        leadership,
        rival: leader,
        rival_incarnation: incarnation,
        rival_epoch: epoch,
        lineage: id,
        dataset_bytes: 1,
        keys: 1,
        holders: 1,
        offset: 1,
        election_timestamp: WallTime(1),
        term: Some(Term::from_number(1)),
    };
    let peers = (0..nodes).map(node_id);
    let list_len = nodes.min(MAX_LIST_LEN);
    heartbeat.usable_peers = peers.clone().collect();
    heartbeat.heard_peers = peers.map(|node| HeardPeer { node, incarnation, seq: 1 }).collect();
    heartbeat.leaders = vec![KnownLeader { leadership, age_ms: 1 }; list_len];
    heartbeat.step_downs = vec![step_down; list_len];
    heartbeat.summaries = vec![summary; list_len];
    encode(&frame)
}

/// The mean time of a hundred calls. One call is too short for the clock.
fn micros_per_call(call: impl Fn()) -> f64 {
    let started = Instant::now();
    (0..100).for_each(|_| call());
    started.elapsed().as_secs_f64() * 1e6 / 100.0
}
