//! A cluster whose nodes have only IPv6 addresses, as in a Kubernetes with that family.

use std::net::{Ipv6Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use hive_cluster::status::ClusterStatus;
use hive_local::nodes::{HTTP_PORT, REDIS_PORT};
use hive_test_support::cluster::{Cluster, LIMIT, VOLUMES, key_of, options};
use hive_test_support::namespaces::isolate;
use hive_test_support::prerequisites::has_program;
use hive_test_support::process::run_for_stdout;
use hive_test_support::{http, wait};

fn address(node: usize) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, node as u16 + 1)
}

/// Starts the nodes that do not run.
fn start_all(cluster: &mut Cluster) {
    for node in cluster.all() {
        let ip = address(node);
        cluster.options.redis_conf = format!("bind {ip}\nbind-source-addr {ip}");
        cluster.nodes[node].env = vec![
            format!("HIVE_ADVERTISE={ip}"),
            format!("HIVE_BIND={ip}"),
            format!("HIVE_REDIS=[{ip}]:{REDIS_PORT}"),
        ];
        cluster.start(node);
    }
}

/// Waits for the status of the last node of shard 2, which is never killed.
#[track_caller]
fn wait_for(cluster: &Cluster, what: &str, is_reached: impl Fn(&ClusterStatus) -> bool) {
    let node = usize::from(cluster.options.nodes_per_shard) * 3 - 1;
    wait::within(what, LIMIT, || {
        let sidecar = SocketAddr::from((address(node), HTTP_PORT));
        let (_, body) = http::get(sidecar, "/status", Duration::from_secs(3)).unwrap_or_default();
        serde_json::from_str(&body).is_ok_and(|it| is_reached(&it)).then_some(()).ok_or(body)
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_cluster_forms_heals_and_grows() {
    if !has_program("redis-cli") || !isolate() {
        return;
    }
    let Some(mut options) = options(&[VOLUMES]) else { return };
    let addresses = (0..options.addresses.into()).map(|node| address(node).to_string());
    let addresses: Vec<String> = addresses.collect();
    for ip in &addresses {
        run_for_stdout(Command::new("ip").args(["address", "add", ip, "dev", "lo", "nodad"]), b"");
    }
    options.env.push(format!("HIVE_PEER={}", addresses.join(",")));
    let mut cluster = Cluster::new(options);
    start_all(&mut cluster);
    wait_for(&cluster, "the cluster forms", ClusterStatus::is_healthy);
    let assert_replies = |command: &str, value: &str, reply: &str| {
        for key in (0..4).map(|shard| key_of(shard, 4, "key")) {
            let mut cli = Command::new("redis-cli");
            cli.args(["-c", "-h", &addresses[0], command, &key]).args(value.split_whitespace());
            assert_eq!(run_for_stdout(&mut cli, b"").trim(), reply, "{key}");
        }
    };
    assert_replies("SET", "kept", "OK");

    // These nodes read the addresses of all others from their volumes.
    let shard: Vec<usize> = (0..cluster.options.nodes_per_shard.into()).collect();
    cluster.kill(&shard);
    wait_for(&cluster, "the shard is down", |it| !it.is_healthy());
    start_all(&mut cluster);
    wait_for(&cluster, "the shard returns", ClusterStatus::is_healthy);

    if cluster.can_resize() {
        cluster.add_shard(3);
        start_all(&mut cluster);
        cluster.set_shards(4).expect("a file");
        let has_grown = |it: &ClusterStatus| it.wanted_shards == 4 && it.misplaced_slots == 0;
        wait_for(&cluster, "the slots move", |it| has_grown(it) && it.is_healthy());
    }
    assert_replies("GET", "", "kept");
}
