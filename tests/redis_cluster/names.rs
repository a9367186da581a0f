//! Redirects that name pods instead of addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::{self, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::Duration;

use hive_local::cluster::LocalClusterOptions;
use hive_local::nodes::{HTTP_PORT, NodePart, REDIS_PORT};
use hive_test_support::client::ClientConfig;
use hive_test_support::cluster::{Cluster, LIMIT, VOLUMES, key_of, options};
use hive_test_support::redis_server::send;
use hive_test_support::servers::find_server;
use hive_test_support::{http, wait};
use redis::Value;

const NO_TTL: &str = "HIVE_HOSTNAME_TTL=0s";

/// Gives the nodes a name from their next start on.
fn set_names(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        node.env = vec![format!("HIVE_ANNOUNCE_HOSTNAME={}.test", node.name)];
    }
}

/// The `HOST:PORT` to which the node at `addr` redirects a key of each shard.
fn redirects(addr: SocketAddr, keys: &[String]) -> Vec<String> {
    let Ok(mut redis) = ClientConfig::default().connect(addr) else { return Vec::new() };
    let errors = keys
        .iter()
        .filter_map(|it| send(&mut redis, &["GET", it]).and_then(Value::extract_error).err());
    errors.filter_map(|error| Some(error.redirect_node()?.0.to_owned())).collect()
}

fn keys(shards: u16) -> Vec<String> {
    (0..shards).map(|shard| key_of(shard, shards, "key")).collect()
}

fn is_address(target: &str) -> bool {
    target.rsplit_once(':').is_some_and(|(host, _)| host.parse::<IpAddr>().is_ok())
}

#[track_caller]
fn wait_for_redirects(cluster: &Cluster, is_wanted: impl Fn(&str) -> bool) {
    for node in cluster.all() {
        wait::within("the redirects are as wanted", LIMIT, || {
            let targets = redirects(cluster.addr(node), &keys(3));
            let is_met = !targets.is_empty() && targets.iter().all(|it| is_wanted(it));
            is_met.then_some(()).ok_or(format!("{targets:?}"))
        });
    }
}

/// Collects the targets of the redirects at every address that a node has or will get.
struct RedirectLog(Sender<()>, JoinHandle<BTreeSet<String>>);

impl RedirectLog {
    fn start(cluster: &Cluster) -> RedirectLog {
        let addrs: Vec<SocketAddr> =
            (1..50).map(|it| (cluster.ip(it), REDIS_PORT).into()).collect();
        let (stop, stopped) = mpsc::channel();
        let collect = move || {
            let (mut targets, keys) = (BTreeSet::new(), keys(4));
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                targets.extend(addrs.iter().flat_map(|addr| redirects(*addr, &keys)));
                std::thread::sleep(Duration::from_millis(20));
            }
            targets
        };
        RedirectLog(stop, std::thread::spawn(collect))
    }

    #[track_caller]
    fn assert_all(self, is_wanted: impl Fn(&str) -> bool) {
        drop(self.0);
        let targets = self.1.join().unwrap();
        assert!(targets.len() >= 3 && targets.iter().all(|it| is_wanted(it)), "{targets:?}");
    }
}

fn is_name(target: &str) -> bool {
    target.ends_with(".test:6379")
}

fn assert_switches_on_and_off(options: LocalClusterOptions) {
    let mut cluster = Cluster::formed(options);
    let written = cluster.write_keys("key", 100);
    let log = RedirectLog::start(&cluster);
    set_names(&mut cluster);
    cluster.roll_out();
    wait_for_redirects(&cluster, is_name);

    // A client with TLS can use no address, so none may appear while pods come and go.
    let named_log = RedirectLog::start(&cluster);
    cluster.roll_out();
    if cluster.can_resize() {
        cluster.add_shard(3);
        set_names(&mut cluster);
        cluster.set_shards(4).unwrap();
        cluster.start_until_complete();
    }
    named_log.assert_all(is_name);

    cluster.nodes.iter_mut().for_each(|node| node.env.clear());
    cluster.roll_out();
    wait_for_redirects(&cluster, is_address);
    log.assert_all(|target| is_name(target) || is_address(target));
    cluster.assert_has(&written);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn names_come_and_go_in_rollouts_and_no_redirect_lacks_a_host() {
    let Some(options) = options(&[NO_TTL]) else { return };
    assert_switches_on_and_off(options);
}

/// A node with a volume returns under its old ID, so the others have its previous name.
#[test]
#[ignore = "a part of `tests/run all`"]
fn names_come_and_go_on_redis_8_with_volumes() {
    let Some((options, redis_server)) = options(&[NO_TTL, VOLUMES]).zip(find_server("newest"))
    else {
        return;
    };
    assert_switches_on_and_off(LocalClusterOptions { redis_server, ..options });
}

/// The bus, replication and the sidecars must not use that port, on which nothing listens here.
#[test]
#[ignore = "a part of `tests/run all`"]
fn valkey_fails_over_and_resizes_with_one_name_and_a_port_for_each_node() {
    let Some((options, redis_server)) = options(&[NO_TTL]).zip(find_server("valkey")) else {
        return;
    };
    let mut cluster = Cluster::new(LocalClusterOptions { redis_server, ..options });
    cluster.add_shard(3);
    for (node, port) in cluster.nodes.iter_mut().zip(30_000..) {
        node.env =
            vec!["HIVE_ANNOUNCE_HOSTNAME=shop.test".into(), format!("REDIS_ANNOUNCE_PORT={port}")];
    }
    let log = RedirectLog::start(&cluster);
    cluster.start_until_complete();
    let master = cluster.roles(1).0;
    cluster.replace(&[master]);
    cluster.set_shards(4).unwrap();
    cluster.wait_until_complete();
    log.assert_all(|target| target.starts_with("shop.test:300"));
}

#[test]
fn a_node_without_a_name_ends_the_names_and_a_new_replica_waits_for_dns() {
    let Some(mut cluster) = options(&[NO_TTL]).map(Cluster::new) else { return };
    set_names(&mut cluster);
    let log = RedirectLog::start(&cluster);
    cluster.start_until_complete();
    wait_for_redirects(&cluster, is_name);

    let (master, replicas) = cluster.roles(0);
    for replica in &replicas {
        cluster.kill(&[*replica]);
        cluster.nodes[*replica].env.push("HIVE_HOSTNAME_TTL=1h".into());
        cluster.start(*replica);
        let addr = (cluster.nodes[*replica].ip, HTTP_PORT).into();
        wait::within("the replica waits for DNS", LIMIT, || {
            let probe = http::get(addr, "/readyz", wait::TIMEOUT);
            probe.is_ok_and(|(code, text)| code == 503 && text.contains("--hostname-ttl"))
        });
    }
    log.assert_all(is_name);
    cluster.nodes[master].processes(NodePart::Sidecar).for_each(|it| it.terminate());
    wait::holds_for("the stopping master stays", Duration::from_secs(2), || {
        cluster.replication(master, "role").as_deref() == Some("master")
    });
    cluster.nodes[master].kill(NodePart::Redis);
    assert_ne!(cluster.roles(0).0, master);

    cluster.kill(&[master]);
    cluster.nodes[master].env.clear();
    cluster.start(master);
    wait::within("the node opens", LIMIT, || cluster.replication(master, "role"));
    for node in cluster.all() {
        let targets = redirects(cluster.addr(node), &keys(3));
        assert!(targets.iter().all(|it| is_address(it)), "{targets:?}");
    }
    wait_for_redirects(&cluster, is_address);
}
