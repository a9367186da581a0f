//! The recipes of the manual, with its own commands, code and settings.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use hive_cluster::slots::{SLOT_COUNT, layout};
use hive_cluster::table::Table;
use hive_local::cluster::LocalClusterOptions;
use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::cluster::{
    Cluster, LIMIT, VOLUMES, key_of, options, wait_for_writes, with_node_timeout,
};
use hive_test_support::dns::{FakeDns, Zone};
use hive_test_support::files::{TempDir, repo_root, temp_dir};
use hive_test_support::markdown::code_blocks;
use hive_test_support::namespaces::{isolate, replace_system_file, set_firewall};
use hive_test_support::prerequisites::skip;
use hive_test_support::process::{ChildGuard, combined_output, run_command, run_for_stdout};
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::find_server;
use hive_test_support::snapshots::{Texts, has_words};
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterOptions};
use redis::Value;
use tokio::runtime::Runtime;

const PASSWORD: &str = "0123456789abcdef";

/// The first block of code below a heading of the manual.
fn documented(page: &str, heading: &str) -> String {
    let text = std::fs::read_to_string(repo_root().join(page)).expect(page);
    let (_, section) = text.split_once(&format!("# {heading}\n")).expect(heading);
    code_blocks(section).remove(0).text
}

/// Runs an installer of `tests/`, which prints the path of its program. It needs the network, so
/// call it before [`isolate`].
fn install(script: &str) -> String {
    run_for_stdout(&mut Command::new(repo_root().join(script)), b"").trim().to_owned()
}

// Writes that must not be lost

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_is_cut_off_loses_plain_writes_but_no_confirmed_one() {
    assert_only_all_replicas_are_enough(1);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_is_cut_off_with_one_of_two_replicas_loses_no_write_that_both_confirmed() {
    assert_only_all_replicas_are_enough(2);
}

/// Cuts off a master with all its replicas but one, while the client still reaches them.
fn assert_only_all_replicas_are_enough(replica_count: u8) {
    let python = install("tests/python");
    if !isolate() {
        return;
    }
    let Some(options) = options(&[]) else { return };
    let nodes_per_shard = replica_count + 1;
    let options =
        LocalClusterOptions { nodes_per_shard, addresses: nodes_per_shard * 3, ..options };
    let mut cluster = Cluster::formed(with_node_timeout(options, 3000));
    let (master, replicas) = cluster.roles(0);
    let (dir, seed) = (temp_dir(), cluster.roles(1).0);
    let mut writers = Command::new(python);
    writers
        .arg(repo_root().join("tests/redis_cluster/recipes/confirmed_writes.py"))
        .arg(documented("docs/connect/cluster-recipes.md", "Writes that must not be lost"))
        .args([cluster.nodes[seed].ip.to_string(), key_of(0, 3, "tag"), replica_count.to_string()]);
    let mut writers = ChildGuard::spawn(writers.stdout(File::create(dir.join("keys")).unwrap()));
    let confirmed_by = |count: u8| -> Vec<String> {
        let (lines, prefix) = (std::fs::read_to_string(dir.join("keys")), format!("{count} "));
        lines.unwrap().lines().filter_map(|it| Some(it.strip_prefix(&prefix)?.into())).collect()
    };
    let wait_for_all_writers = || {
        for count in 0..=replica_count {
            let wanted = confirmed_by(count).len() + 20;
            wait::within("writes are confirmed", LIMIT, || confirmed_by(count).len() >= wanted);
        }
    };
    wait_for_all_writers();

    let cut_off = replicas[1..].iter().chain([&master]).map(|it| cluster.nodes[*it].ip.to_string());
    let cut_off = cut_off.collect::<Vec<_>>().join(", ");
    // Clients and sidecars connect from 127.0.0.1.
    set_firewall(&format!(
        "ip saddr {{ {cut_off} }} ip daddr != {{ 127.0.0.1, {cut_off} }} drop;
         ip daddr {{ {cut_off} }} ip saddr != {{ 127.0.0.1, {cut_off} }} drop;
         ip daddr {{ {cut_off} }} tcp dport 6391 drop;"
    ));
    wait::within("the last replica takes over", LIMIT, || {
        cluster.replication(replicas[0], "role").as_deref() == Some("master")
    });
    set_firewall("");
    cluster.wait_until_complete();
    wait_for_all_writers();
    writers.stop();

    cluster.assert_has(&confirmed_by(replica_count));
    for count in 0..replica_count {
        let lost = cluster.missing(&confirmed_by(count)).len();
        println!("{lost} writes are lost that {count} of {replica_count} replicas confirmed");
        assert!(lost > 0, "the cut did not harm writes that {count} replicas confirmed");
    }
}

// Envoy

/// The port in the settings of the recipe.
const ENVOY_ADDR: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 6380);

/// A cluster with a password behind Envoy, and the DNS server that Envoy asks.
struct Proxied {
    envoy: Option<ChildGuard>,
    cluster: Cluster,
    program: String,
    dns: FakeDns,
    _dns_runtime: Runtime,
    _dir: TempDir,
}

impl Proxied {
    /// `None` if the test is skipped, or runs again in a network of its own.
    fn start(has_names: bool) -> Option<Proxied> {
        let program = install("tests/envoy");
        if !isolate() {
            return None;
        }
        let dir = temp_dir();
        let password = dir.write("password", PASSWORD);
        let options = options(&[
            &format!("REDIS_PASSWORD_FILE={}", password.display()),
            &format!("HIVE_REDIS_PASSWORD_FILE={}", password.display()),
            // The records of `FakeDns` are valid for 5 s.
            "HIVE_HOSTNAME_TTL=7s",
        ])?;
        let mut cluster = Cluster::new(with_node_timeout(options, 3000));
        cluster.login.auth = Auth::Password(PASSWORD.into());
        for node in cluster.nodes.iter_mut().filter(|_| has_names) {
            node.env.push(format!("HIVE_ANNOUNCE_HOSTNAME={}.peers.test", node.name));
        }
        cluster.start_until_complete();
        let (master, key) = (cluster.roles(0).0, key_of(1, 3, "key"));
        wait::within("redirects have the wanted form", LIMIT, || {
            let error = cluster.query::<Value>(master, &["GET", &key]).unwrap_err().to_string();
            (error.contains(".peers.test:") == has_names).then_some(()).ok_or(error)
        });
        let resolver = dir.write("resolv.conf", "nameserver 127.0.0.1\nsearch test\n");
        replace_system_file("/etc/resolv.conf", &resolver);
        let runtime = Runtime::new().unwrap();
        let dns = runtime.block_on(FakeDns::start_at((Ipv4Addr::LOCALHOST, 53).into())).unwrap();
        let mut proxied =
            Proxied { envoy: None, cluster, program, dns, _dns_runtime: runtime, _dir: dir };
        proxied.update_names();
        proxied.restart_envoy();
        Some(proxied)
    }

    fn update_names(&self) {
        let zone = |node: usize| Zone::with_addresses(&[&self.cluster.nodes[node].ip.to_string()]);
        self.dns.set("redis-hive-cluster.test.", zone(2));
        for (index, node) in self.cluster.nodes.iter().enumerate() {
            self.dns.set(&format!("{}.peers.test.", node.name), zone(index));
        }
    }

    fn restart_envoy(&mut self) {
        self.envoy = None;
        let mut envoy = Command::new(&self.program);
        envoy.arg("--config-path").arg(repo_root().join("deploy/recipes/envoy/envoy.yaml"));
        envoy.args(["--concurrency", "1", "--disable-hot-restart", "--log-level", "error"]);
        self.envoy = Some(ChildGuard::spawn(envoy.env("REDIS_PASSWORD", PASSWORD)));
        wait::within("the probe passes", LIMIT, || self.is_live());
    }

    fn is_live(&self) -> bool {
        let mut probe = Command::new(repo_root().join("deploy/recipes/envoy/probe"));
        run_command(probe.env("REDIS_PASSWORD", PASSWORD), b"").status.success()
    }

    /// A client that knows nothing of Cluster.
    fn start_writer(&self, name: &str) -> Writer {
        let pause = Duration::from_millis(10);
        let options = WriterOptions {
            client: self.cluster.login.clone(),
            write_interval: pause,
            reconnect_delay: pause,
            ..WriterOptions::new(&[ENVOY_ADDR.into()])
        };
        Writer::start_with(name, options)
    }

    /// Starts stopped nodes at new addresses.
    fn replace(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.move_to_new_address(*node));
        self.update_names();
        self.cluster.start_all();
        self.cluster.wait_until_complete();
    }

    fn assert_planned_stops_cause_no_error(&mut self) {
        let writer = self.start_writer("planned");
        // The second stop moves the master to the address that the first one has brought.
        for _ in 0..2 {
            let master = self.cluster.roles(0).0;
            self.cluster.stop(master);
            self.replace(&[master]);
            wait_for_writes(&writer);
        }
        self.cluster.assert_undisturbed(writer);
    }

    /// The old master stays dead.
    fn assert_a_connection_survives_a_failover(&mut self) {
        let (mut client, key) = (self.connect(), key_of(0, 3, "after"));
        let master = self.cluster.roles(0).0;
        self.cluster.kill(&[master]);
        let mut write = || send(&mut client, &["SET", &key, "1"]);
        assert!(write().is_err());
        wait::within("Envoy finds the new master", LIMIT, write);
        self.cluster.assert_has(&[key]);
    }

    fn connect(&self) -> redis::Connection {
        self.cluster.login.connect(ENVOY_ADDR.into()).expect("Envoy accepts the password")
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn envoy_serves_a_plain_client_within_its_limits() {
    let Some(mut proxied) = Proxied::start(false) else { return };
    let mut stranger = ClientConfig::default().connect(ENVOY_ADDR.into()).unwrap();
    assert_eq!(send(&mut stranger, &["GET", "a"]).unwrap_err().code(), Some("NOAUTH"));
    let (first, second) = (key_of(0, 3, "a"), key_of(1, 3, "b"));
    send(&mut proxied.connect(), &["MSET", &first, "1", &second, "1"]).unwrap();
    proxied.cluster.assert_has(&[first, second]);
    for command in ["HELLO 3", "SUBSCRIBE a", "BLPOP a 1", "WAIT 1 1"] {
        let reply = send(&mut proxied.connect(), &command.split(' ').collect::<Vec<_>>());
        assert!(reply.is_err_and(|it| it.code().is_some()), "{command}");
    }
    proxied.assert_planned_stops_cause_no_error();
    proxied.assert_a_connection_survives_a_failover();

    let all = proxied.cluster.all();
    proxied.cluster.kill(&all);
    proxied.replace(&all);
    wait::holds_for("the probe asks for a restart", Duration::from_secs(3), || !proxied.is_live());
    proxied.restart_envoy();
    wait_for_writes(&proxied.start_writer("restarted"));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn envoy_follows_redirects_to_names() {
    let Some(mut proxied) = Proxied::start(true) else { return };
    proxied.assert_planned_stops_cause_no_error();
    proxied.assert_a_connection_survives_a_failover();
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn envoy_follows_a_resize() {
    let Some(mut proxied) = Proxied::start(true) else { return };
    if !proxied.cluster.can_resize() {
        return skip("this server cannot move slots");
    }
    let writer = proxied.start_writer("key");
    proxied.cluster.set_shards(2).unwrap();
    proxied.cluster.wait_until_complete();
    proxied.cluster.assert_undisturbed(writer);
}

// Moving in

/// Runs what a block of the manual runs in the pod `move-in`, with `volume` as its `/backup`.
fn run_in_pod(heading: &str, volume: &Path, old: SocketAddr) -> Output {
    let block = documented("docs/cluster/migrate.md", heading);
    let (_, rest) = block.split_once("kubectl exec --stdin move-in -- ").expect("a command");
    let command = rest.lines().next().unwrap().replace("/backup", volume.to_str().unwrap());
    let command = command.replace("<deploy/", &format!("<{}/deploy/", repo_root().display()));
    let mut shell = Command::new("sh");
    shell.args(["-c", &command]).current_dir(volume);
    run_command(shell.env("OLD", old.ip().to_string()).env("REDISCLI_AUTH", PASSWORD), b"")
}

/// A new cluster that restores the directory `old`, once all its slots take writes.
fn restore(mut options: LocalClusterOptions, volume: &Path) -> Cluster {
    options.env.push(format!("REDIS_RESTORE_FROM={}/old", volume.display()));
    let mut cluster = Cluster::new(options);
    cluster.start_all();
    cluster.wait_for("all slots take writes", |status| status.writable_slots == SLOT_COUNT);
    cluster
}

/// A Cluster without sidecars. Its first three nodes are masters of very different sizes, the
/// fourth is a master without slots, and the fifth a replica.
fn start_plain_cluster(server: &Path) -> Vec<RedisServer> {
    let flags = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"];
    let flags = [&flags[..], &["--requirepass", PASSWORD, "--masterauth", PASSWORD]].concat();
    let start = |_| RedisServer::start_with_password(server, &flags, Some(PASSWORD));
    let nodes: Vec<RedisServer> = (0..5).map(start).collect();
    for (node, ranges) in nodes.iter().zip(["0 99 9000 16383", "700 8999", "100 699"]) {
        let command = ["CLUSTER", "ADDSLOTSRANGE"].into_iter().chain(ranges.split(' '));
        node.query(&command.collect::<Vec<_>>());
    }
    for node in &nodes {
        node.config_set("cluster-announce-ip", &node.addr.ip.to_string());
    }
    for node in &nodes[1..] {
        nodes[0].query(&["CLUSTER", "MEET", &node.addr.ip.to_string(), "6379"]);
    }
    let first = id_of(&nodes[0]);
    wait::until("a node replicates", || nodes[4].try_query(&["CLUSTER", "REPLICATE", &first]));
    for node in &nodes {
        wait::until("the old cluster is complete", || {
            let info: String = redis::from_redis_value(node.query(&["CLUSTER", "INFO"])).unwrap();
            let wanted = ["state:ok", "slots_assigned:16384", "known_nodes:5"];
            wanted.iter().all(|line| info.contains(line))
        });
    }
    nodes
}

fn id_of(node: &RedisServer) -> String {
    redis::from_redis_value(node.query(&["CLUSTER", "MYID"])).unwrap()
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_plain_cluster_of_redis_7_moves_in() {
    let Some((options, old)) = options(&[VOLUMES]).zip(find_server("redis-7.0")) else { return };
    assert_moves_in(&old, options);
}

/// Valkey cannot read its files.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_plain_cluster_of_redis_8_moves_into_redis_8() {
    let Some((options, old)) = options(&[VOLUMES]).zip(find_server("newest")) else { return };
    assert_moves_in(&old.clone(), LocalClusterOptions { redis_server: old, ..options });
}

fn assert_moves_in(old_server: &Path, options: LocalClusterOptions) {
    /// The earliest expiry of a key, as Unix time in milliseconds. It is in the year 2100.
    const EXPIRY: i64 = 4_102_444_800_000;

    let (old, volume) = (start_plain_cluster(old_server), temp_dir());
    let mut masters: Vec<_> = old[..3].iter().map(RedisServer::client).collect();
    // Most slots stay empty, so no file shows their owner. Every other key has a TTL.
    let keys: Vec<(String, i64)> = (0..2000)
        .map(|number| {
            (format!("key\0 {number}"), if number % 2 == 0 { EXPIRY + number } else { -1 })
        })
        .collect();
    for (key, expiry) in &keys {
        let command = ["SET", key, key, "PXAT", &expiry.to_string()];
        let command = &command[..if *expiry < 0 { 3 } else { 5 }];
        assert!(masters.iter_mut().any(|master| send(master, command).is_ok()));
    }

    let save = || run_in_pod("Move from another Cluster", &volume, old[4].socket_addr());
    old[0].query(&["CLUSTER", "SETSLOT", "0", "MIGRATING", &id_of(&old[1])]);
    let refusal = combined_output(&save());
    assert!(!volume.join("old").exists(), "{refusal}");
    let mut texts = Texts::new("save_masters");
    texts.add("a slot is moving", refusal.split_once("save-masters: ").expect(&refusal).1);
    old[0].query(&["CLUSTER", "SETSLOT", "0", "STABLE"]);
    let output = combined_output(&save());
    let saved = volume.join("old").display().to_string();
    assert!(
        output.lines().any(|line| line.contains("3 ") && has_words(line, &[&saved])),
        "{output}"
    );
    texts.add("a second time", combined_output(&save()));
    drop(old);

    let mut cluster = restore(options, &volume);
    if cluster.can_resize() {
        let writer = cluster.start_writer("new");
        cluster.wait_until_complete();
        cluster.assert_undisturbed(writer);
        for (shard, slots) in (0..).zip(layout(3)) {
            let master = cluster.roles(shard).0;
            let table: String = cluster.query(master, &["CLUSTER", "NODES"]).unwrap();
            let (table, ip) =
                (Table::parse(&table).unwrap(), Some(cluster.nodes[master].ip.into()));
            assert!(table.nodes().any(|it| it.ip == ip && it.slots == slots), "shard {shard}");
        }
    }
    let mut client = cluster.client();
    for (key, expiry) in keys {
        let mut read = |command| client.send(&key, &[command, &key]).unwrap().0;
        assert_eq!(read("GET"), Value::BulkString(key.clone().into()));
        assert_eq!(read("PEXPIRETIME"), Value::Int(expiry), "{key}");
    }
}

#[test]
fn the_file_of_a_hive_moves_in() {
    let Some(options) = options(&[VOLUMES]) else { return };
    let (hive, volume) = (RedisServer::master(&options.redis_server), temp_dir());
    let keys: Vec<String> = (0..3).map(|shard| key_of(shard, 3, "key")).collect();
    keys.iter().for_each(|key| drop(hive.query(&["SET", key, "1"])));
    hive.query(&["SAVE"]);
    std::fs::copy(hive.dir.join("dump.rdb"), volume.join("dump.rdb")).unwrap();
    let output = run_in_pod("Move from a hive", &volume, hive.socket_addr());
    assert!(output.status.success(), "{output:?}");
    restore(options, &volume).assert_has(&keys);
}
