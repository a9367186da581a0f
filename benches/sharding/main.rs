//! `redis-hive cluster` beside plain Redis Cluster, and at ten times the size.
//!
//! All nodes run on this machine, and share its processors. A shard has two nodes, the node timeout
//! is 5 s, and the volumes are in `TMPDIR`. Plain Cluster is the same cluster after its sidecars
//! have been killed. A cell has the median of the rounds, and their range in parentheses. A ratio
//! compares medians, and errors and lost keys are sums. Each part has its method at the head of its file:
//!
//! | part | question |
//! |---|---|
//! | `failovers` | How long does a shard refuse writes after its master fails? |
//! | `data` | How much longer do a resize and a total outage take with ten times the data? |
//! | `nodes` | What do forming, a failover and an idle sidecar cost with ten times the nodes? |

mod data;
mod failovers;
mod nodes;
#[path = "../support/mod.rs"]
mod support;

use std::time::Duration;

use clap::Parser;
use hive_local::cluster::LocalClusterOptions;
use hive_local::nodes::HTTP_PORT;
use hive_test_support::cluster::{Cluster, LIMIT};
use hive_test_support::{http, wait};
use support::table::{Table, median};

const PARTS: [&str; 3] = ["failovers", "data", "nodes"];

#[derive(Parser)]
struct Arguments {
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Only these parts: failovers, data, nodes
    #[arg(long, value_delimiter = ',')]
    parts: Vec<String>,
    /// The larger size of the part `data`. The smaller one is a tenth
    #[arg(long, default_value_t = 1000)]
    megabytes: usize,
    /// The larger size of the part `nodes`. The smaller one has three shards
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u8).range(3..=64))]
    shards: u8,
    /// How long idle sidecars are measured in each round
    #[arg(long, default_value_t = 10)]
    idle_seconds: u64,
}

/// Adds a sample of each round to two columns, and returns the medians of both.
fn add_pairs(
    table: &mut Table,
    row: &str,
    columns: [&str; 2],
    rounds: impl Iterator<Item = [f64; 2]> + Clone,
) -> [f64; 2] {
    [0, 1].map(|side| {
        let samples: Vec<f64> = rounds.clone().map(|pair| pair[side]).collect();
        samples.iter().for_each(|sample| table.add(row, columns[side], *sample));
        median(samples).expect("at least one round")
    })
}

fn options(env: &[&str]) -> LocalClusterOptions {
    let options = hive_test_support::cluster::options_with_default_limits(env);
    let options = options.expect("tests/servers installs the server");
    LocalClusterOptions { nodes_per_shard: 2, addresses: 8, ..options }
}

/// Waits until all nodes pass their readiness probe. Unlike a status, which asks every node, that
/// hardly loads the cluster.
fn wait_until_ready(cluster: &Cluster) {
    for node in &cluster.nodes {
        wait::within("the node is ready", LIMIT * 2, || {
            let reply = http::get((node.ip, HTTP_PORT).into(), "/readyz", wait::TIMEOUT);
            reply.is_ok_and(|(code, _)| code == 200)
        });
    }
}

fn main() {
    let arguments: Arguments = support::parse_arguments("sharding");
    support::check_selection("--parts", &arguments.parts, &PARTS);
    let is_selected = |part| support::is_selected(&arguments.parts, part);
    if is_selected("failovers") {
        failovers::run(arguments.rounds);
    }
    if is_selected("data") {
        data::run(arguments.rounds, arguments.megabytes);
    }
    if is_selected("nodes") {
        let idle_time = Duration::from_secs(arguments.idle_seconds);
        nodes::run(arguments.rounds, arguments.shards, idle_time);
    }
}
