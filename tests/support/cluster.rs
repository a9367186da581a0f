//! A cluster of real servers, and a client that follows its redirections.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use hive_cluster::report::Report;
use hive_cluster::slots::{layout, slot_of};
use hive_cluster::status::{ClusterStatus, NodeState};
use hive_cluster::table::Table;
use hive_local::cluster::{LocalCluster, LocalClusterOptions};
use hive_local::nodes::{HTTP_PORT, NodePart, REDIS_PORT};
use hive_status::problem::Code;
use redis::{Connection, FromRedisValue, RedisResult, Value};

use crate::chaos::disk::Disk;
use crate::client::ClientConfig;
use crate::node_logs::check_logs;
use crate::prerequisites::skip;
use crate::process::{combined_output, exe, run_command, stretched_limits};
use crate::redis_server::{info_value, send};
use crate::rng::Rng;
use crate::servers::{find_server, major_version};
use crate::snapshots::has_words;
use crate::writer::{Writer, WriterOptions};
use crate::{http, wait};

/// Cluster has delays of its own of several node timeouts, and a resize has many steps.
pub const LIMIT: Duration = Duration::from_secs(90);
/// So many writes reach every shard.
const SOME_WRITES: u64 = 50;
pub const VOLUMES: &str = "REDIS_APPENDFSYNC=always";
/// Volumes as the chart sets them up by default.
pub const EVERYSEC_VOLUMES: &str = "REDIS_APPENDFSYNC=everysec";

pub fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("the variable is a number"))
}

/// The options of a cluster with these variables and stretched limits; `None` after skipping the
/// test.
pub fn options(env: &[&str]) -> Option<LocalClusterOptions> {
    let (name, value) = stretched_limits();
    options_with_default_limits(&[env, &[&format!("{name}={value}")]].concat())
}

/// Like [`options`], for the search and the benches.
pub fn options_with_default_limits(env: &[&str]) -> Option<LocalClusterOptions> {
    let nodes_per_shard = variable("HIVE_SHARDING_NODES", 2) as u8;
    Some(LocalClusterOptions {
        exe: exe(),
        redis_server: find_server("cluster")?,
        nodes_per_shard,
        addresses: nodes_per_shard * 4,
        redis_conf: String::new(),
        env: env.iter().chain(&["HIVE_LOG_FORMAT=text"]).map(|it| (*it).to_owned()).collect(),
        sidecar_args: Vec::new(),
    })
}

pub fn with_node_timeout(options: LocalClusterOptions, milliseconds: u32) -> LocalClusterOptions {
    LocalClusterOptions { redis_conf: format!("cluster-node-timeout {milliseconds}"), ..options }
}

/// A key that belongs to this shard of `shards`.
pub fn key_of(shard: u16, shards: u16, prefix: &str) -> String {
    let slots = &layout(shards)[usize::from(shard)];
    (0..).map(|it| format!("{prefix}{it}")).find(|key| slots.contains(slot_of(key))).expect("a key")
}

/// Prints the ends of all logs if the test fails, and fails the test if a sidecar has panicked.
pub struct Cluster {
    local: LocalCluster,
    pub login: ClientConfig,
    /// The next address that no node has had.
    next_host: u8,
}

impl Cluster {
    /// Three shards that are not started yet.
    pub fn new(options: LocalClusterOptions) -> Cluster {
        let next_host = options.addresses + 1;
        let local = LocalCluster::new(options, 3).expect("a free network");
        // With `HIVE_BIN` set to a release, a test shows whether that release had its fault.
        let released_script = local.options.exe.with_file_name("cluster-start-redis.sh");
        if released_script.is_file() {
            std::fs::copy(released_script, local.dir().join("start-redis.sh")).expect("a file");
        }
        Cluster { local, login: ClientConfig::default(), next_host }
    }

    /// Three shards that are complete.
    pub fn formed(options: LocalClusterOptions) -> Cluster {
        let mut cluster = Cluster::new(options);
        cluster.start_until_complete();
        cluster
    }

    pub fn start(&mut self, node: usize) {
        self.start_part(node, NodePart::Both);
    }

    pub fn start_part(&mut self, node: usize, part: NodePart) {
        self.local.start(node, part).expect("the node starts");
    }

    pub fn start_all(&mut self) {
        (0..self.nodes.len()).rev().for_each(|node| self.start(node));
    }

    pub fn start_until_complete(&mut self) {
        self.start_all();
        self.wait_until_complete();
    }

    /// Kills all these nodes at the same moment.
    pub fn kill(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.nodes[*node].freeze(NodePart::Both);
        }
        nodes.iter().for_each(|node| self.nodes[*node].kill(NodePart::Both));
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// Ends a node as Kubernetes does: first its sidecar, then its Redis.
    pub fn stop(&mut self, node: usize) {
        for process in self.nodes[node].processes(NodePart::Both) {
            process.terminate();
            let status = process.wait(LIMIT);
            assert!(status.is_some_and(|it| it.success()), "{status:?}");
        }
    }

    /// Replaces these nodes at the same time, as their StatefulSets do, and waits for their readiness.
    pub fn replace(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.nodes[*node].processes(NodePart::Sidecar).for_each(|it| it.terminate());
        }
        for node in nodes {
            let has_ended = || !self.nodes[*node].is_running(NodePart::Sidecar);
            wait::within("the sidecar ends", LIMIT, has_ended);
            self.stop(*node);
            self.move_to_new_address(*node);
            self.start(*node);
        }
        for node in nodes {
            let addr = (self.nodes[*node].ip, HTTP_PORT).into();
            wait::within("the node is ready", LIMIT, || {
                http::get(addr, "/readyz", wait::TIMEOUT).is_ok_and(|(code, _)| code == 200)
            });
        }
    }

    /// Replaces all nodes, one of each shard at a time.
    pub fn roll_out(&mut self) {
        let size = usize::from(self.options.nodes_per_shard);
        for member in (0..size).rev() {
            self.replace(&self.all().into_iter().skip(member).step_by(size).collect::<Vec<_>>());
        }
    }

    pub fn grow_to_four(&mut self) {
        self.add_shard(3);
        self.set_shards(4).expect("a file");
        self.start_all();
        let status = self.wait_until_complete();
        assert_eq!(status.shards.iter().map(|it| it.slots).collect::<Vec<_>>(), [4096; 4]);
    }

    /// Moves all slots away from the fourth shard. Its nodes keep running.
    pub fn shrink_to_three(&mut self) {
        let (code, output) = self.run(0, &["cluster", "check-drained", "3"]);
        assert!(code == 1 && has_words(&output, &["3", "4096", "drainingShards"]), "{output}");
        self.set_shards(3).expect("a file");
        let status = self.wait_until_complete();
        assert!(status.shards.iter().any(|it| (it.shard, it.slots) == (3, 0)), "{status}");
        assert_eq!(status.find_removal_obstacle(3), None);
        assert_eq!(self.run(0, &["cluster", "check-drained", "3"]), (0, String::new()));
    }

    pub fn remove_fourth_shard(&mut self) {
        while let Some(node) = self.nodes.iter().rposition(|node| node.shard == 3) {
            self.stop(node);
            self.nodes.remove(node);
        }
    }

    /// Gives a stopped node an address that no running sidecar lists.
    pub fn move_to_new_address(&mut self, node: usize) {
        self.nodes[node].ip = self.ip(self.next_host);
        self.next_host = self.next_host.checked_add(1).expect("a free address");
        self.update_peers();
    }

    /// Gives these stopped nodes random addresses that are free, also those of each other.
    pub fn take_other_addresses(&mut self, nodes: &[usize], rng: &mut Rng) {
        let staying = self.all().into_iter().filter(|node| !nodes.contains(node));
        let used: Vec<_> = staying.map(|node| self.nodes[node].ip).collect();
        let mut free: Vec<_> = (1..=self.options.addresses).map(|host| self.ip(host)).collect();
        free.retain(|ip| !used.contains(ip));
        for node in nodes {
            self.nodes[*node].ip = free.swap_remove(rng.below(free.len()));
        }
    }

    /// Lets the sidecars that start from now on find all nodes, as DNS would.
    pub fn update_peers(&mut self) {
        let peers: Vec<String> = self.nodes.iter().map(|node| node.ip.to_string()).collect();
        self.options.env.retain(|it| !it.starts_with("HIVE_PEER="));
        self.options.env.push(format!("HIVE_PEER={}", peers.join(",")));
    }

    pub fn wipe_volume(&self, node: usize) {
        std::fs::remove_dir_all(self.volume(node)).expect("a volume");
    }

    pub fn volume(&self, node: usize) -> PathBuf {
        self.nodes[node].dir.join("data")
    }

    /// Gives each node a file system of its own; `None` after skipping the test.
    pub fn mount_disks(&self) -> Option<Vec<Disk>> {
        if let Err(error) = Disk::self_check(&self.dir().join("disk")) {
            skip(format!("real disks need root, loop devices, mkfs.ext4 and python3: {error}"));
            return None;
        }
        Some(
            self.all()
                .into_iter()
                .map(|node| Disk::new(&self.volume(node)).expect("a disk"))
                .collect(),
        )
    }

    /// Cuts the power of these nodes at the same moment. Their disks return without what was not synced.
    pub fn cut_power(&mut self, disks: &[Disk], nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].freeze(NodePart::Both));
        nodes.iter().for_each(|node| disks[*node].cut_power().expect("a power cut"));
        self.kill(nodes);
        nodes.iter().for_each(|node| disks[*node].remount().expect("the disk returns"));
    }

    /// The value of a metric of a node, without the common beginning of its name.
    pub fn metric(&self, node: usize, name: &str) -> Option<u64> {
        let (_, page) =
            http::get((self.nodes[node].ip, HTTP_PORT).into(), "/metrics", wait::TIMEOUT).ok()?;
        metric_in(&page, name)
    }

    /// What a node tells the other sidecars.
    pub fn report(&self, node: usize) -> Option<Report> {
        let (_, body) =
            http::get((self.nodes[node].ip, HTTP_PORT).into(), "/node", wait::TIMEOUT).ok()?;
        let (_signature, json) = body.split_once('\n')?;
        serde_json::from_str(json).ok()
    }

    /// Waits for a problem or a warning with this code, whose message has this text.
    pub fn wait_for_code(&mut self, code: Code, text: &str) -> ClusterStatus {
        let id = code.entry().id;
        self.wait_for(&format!("[{id}] {text}"), |status| {
            status.diagnosis.iter().any(|it| it.code == id && it.text.contains(text))
        })
    }

    pub fn id(&self, node: usize) -> String {
        self.query(node, &["CLUSTER", "MYID"]).expect("an ID")
    }

    /// Waits until every node has recorded what its master has now.
    pub fn wait_until_recorded(&mut self) {
        for shard in 0..3 {
            let (master, replicas) = self.roles(shard);
            let written =
                self.replication(master, "master_repl_offset").and_then(|it| it.parse().ok());
            let stream =
                format!("\nreplid {}\n", self.replication(master, "master_replid").expect("an ID"));
            let has_recorded = |node: &usize| {
                let file = std::fs::read_to_string(self.volume(*node).join("redis-hive.record"));
                file.unwrap_or_default().split("redis-hive-record").any(|slot| {
                    let offset =
                        slot.lines().find_map(|it| it.strip_prefix("offset ")?.parse::<u64>().ok());
                    slot.contains(&stream) && offset >= written
                })
            };
            wait::until("the copies are recorded", || {
                replicas.iter().chain([&master]).all(has_recorded)
            });
        }
    }

    #[track_caller]
    pub fn wait_for(
        &mut self,
        what: &str,
        is_met: impl Fn(&ClusterStatus) -> bool,
    ) -> ClusterStatus {
        wait::within(what, LIMIT, || {
            std::thread::sleep(Duration::from_millis(250));
            match self.status() {
                Some(status) if is_met(&status) => Ok(status),
                other => Err(other.map(|status| status.to_string()).unwrap_or_default()),
            }
        })
    }

    /// Waits until all slots are in their place and take writes, and all nodes are ready.
    #[track_caller]
    pub fn wait_until_complete(&mut self) -> ClusterStatus {
        let shards = std::fs::read_to_string(self.dir().join("shards")).expect("the number");
        let is_wanted = |status: &ClusterStatus| status.wanted_shards.to_string() == shards;
        // The status alone could still be from before the last fault.
        for node in self.all() {
            wait::within("the node serves", LIMIT, || {
                std::thread::sleep(Duration::from_millis(50));
                let info = self.query::<String>(node, &["CLUSTER", "INFO"]);
                // The state is also ok while a node has not heard of the slots of another shard.
                let wanted = ["cluster_state:ok", "cluster_slots_assigned:16384"];
                let is_ok = info.is_ok_and(|info| wanted.iter().all(|line| info.contains(line)));
                is_ok.then_some(()).ok_or(&self.nodes[node].name)
            });
        }
        // The limit applies to each step of a resize.
        let mut left = u16::MAX;
        while left > 0 {
            let has_moved = |it: &ClusterStatus| it.misplaced_slots < left && is_wanted(it);
            left = self.wait_for("slots move", has_moved).misplaced_slots;
        }
        self.wait_for("the cluster is complete", |status| {
            status.is_healthy() && status.misplaced_slots == 0
        })
    }

    pub fn addr(&self, node: usize) -> SocketAddr {
        (self.nodes[node].ip, REDIS_PORT).into()
    }

    pub fn query<T: FromRedisValue>(&self, node: usize, command: &[&str]) -> RedisResult<T> {
        let value = send(&mut self.login.connect(self.addr(node))?, command)?;
        Ok(redis::from_redis_value(value)?)
    }

    /// The value of a setting of an open Redis.
    pub fn setting(&self, node: usize, name: &str) -> Option<String> {
        self.query::<Vec<String>>(node, &["CONFIG", "GET", name]).ok()?.pop()
    }

    pub fn replication(&self, node: usize, field: &str) -> Option<String> {
        let info: String = self.query(node, &["INFO", "replication"]).ok()?;
        info_value(&info, field).map(str::to_owned)
    }

    /// The master of a shard, and its replicas.
    #[track_caller]
    pub fn roles(&mut self, shard: u16) -> (usize, Vec<usize>) {
        let members: Vec<_> =
            self.all().into_iter().filter(|it| self.nodes[*it].shard == shard).collect();
        wait::within("the shard has one master", LIMIT, || {
            let is_master =
                |node: &usize| self.replication(*node, "role").as_deref() == Some("master");
            let (masters, replicas): (Vec<_>, Vec<_>) =
                members.iter().copied().partition(is_master);
            (masters.len() == 1).then(|| (masters[0], replicas))
        })
    }

    /// Waits until every replica has what its master has now.
    pub fn wait_until_replicated(&mut self) {
        for shard in 0..3 {
            let (master, replicas) = self.roles(shard);
            let offset = |node| self.replication(node, "master_repl_offset")?.parse::<u64>().ok();
            let written = offset(master).expect("the master answers");
            wait::until("the replicas catch up", || {
                replicas.iter().all(|it| offset(*it) >= Some(written))
            });
        }
    }

    pub fn client(&self) -> Client {
        let seeds = self.all().into_iter().map(|node| self.addr(node)).collect();
        Client { login: self.login.clone(), seeds, table: None, open: HashMap::new() }
    }

    /// Starts a writer of new keys, and waits until it has reached every shard.
    pub fn start_writer(&self, name: &str) -> Writer {
        // The pauses leave the processor to the nodes.
        let (mut client, pause) = (self.client(), Duration::from_millis(10));
        let options = WriterOptions {
            write_interval: pause,
            reconnect_delay: pause,
            ..WriterOptions::new(&[])
        };
        let write = move |key: &str| Ok((key.to_owned(), client.set(key)?));
        let writer = Writer::spawn_with_client(name, options, write);
        wait_for_writes(&writer);
        writer
    }

    /// Ends a writer, which must have had no error and lost no write.
    #[track_caller]
    pub fn assert_undisturbed(&self, writer: Writer) {
        wait_for_writes(&writer);
        let written = writer.stop();
        self.assert_has(&written.acked);
        written.assert_no_errors();
    }

    /// Writes `count` keys that start with `prefix`, and returns them.
    pub fn write_keys(&self, prefix: &str, count: usize) -> Vec<String> {
        let mut client = self.client();
        let keys: Vec<String> = (0..count).map(|number| format!("{prefix}{number}")).collect();
        for key in &keys {
            wait::within("the key is written", LIMIT, || client.set(key));
        }
        keys
    }

    /// Writes keys of which each shard deletes about two a second for the next `seconds`, even while
    /// its master is closed.
    pub fn write_expiring_keys(&self, seconds: u64) {
        let mut client = self.client();
        for number in 1..=seconds * 6 {
            let (key, life) = (format!("expiring{number}"), (number * 1000 / 6).to_string());
            let command = ["SET", &key, "1", "PX", &life];
            wait::within("the key is written", LIMIT, || client.send(&key, &command));
        }
    }

    /// The keys that the cluster lacks.
    pub fn missing<'a>(&self, keys: &'a [String]) -> Vec<&'a String> {
        let mut client = self.client();
        let mut exists = |key: &str| wait::within("the key is read", LIMIT, || client.exists(key));
        keys.iter().filter(|key| !exists(key)).collect()
    }

    #[track_caller]
    pub fn assert_has(&self, keys: &[String]) {
        let missing = self.missing(keys);
        assert!(!keys.is_empty());
        assert!(
            missing.is_empty(),
            "{} of {} keys are lost: {:?}",
            missing.len(),
            keys.len(),
            missing[0]
        );
    }

    /// The program with the variables of a node.
    pub fn command(&self, node: usize, args: &[&str]) -> Command {
        let mut command = Command::new("env");
        // The program would warn of the variables of the tests, such as `HIVE_BIN`.
        command.arg("-i");
        command.args(self.env(&self.nodes[node])).arg(format!("HIVE_HTTP={}", self.nodes[node].ip));
        command.arg(&self.options.exe).args(args);
        command
    }

    /// Returns the exit code and the output of [`Cluster::command`].
    pub fn run(&self, node: usize, args: &[&str]) -> (i32, String) {
        let output = run_command(&mut self.command(node, args), b"");
        (output.status.code().expect("an exit code"), combined_output(&output))
    }

    pub fn log(&self, node: usize, name: &str) -> String {
        std::fs::read_to_string(self.nodes[node].dir.join(name)).unwrap_or_default()
    }

    /// Of the servers of the tests, only Redis 7 and 8.2 cannot move slots.
    pub fn can_resize(&self) -> bool {
        !self.options.redis_server.ends_with("redis-8.2")
            && major_version(&self.options.redis_server) > 7
    }
}

pub fn metric_in(page: &str, name: &str) -> Option<u64> {
    let is_wanted = |line: &&str| line.starts_with(&format!("redis_hive_cluster_{name}"));
    page.lines().find(is_wanted)?.rsplit(' ').next()?.parse().ok()
}

pub fn state_of(status: &ClusterStatus, ip: Ipv4Addr) -> Option<NodeState> {
    let mut nodes = status.shards.iter().flat_map(|shard| &shard.nodes);
    nodes.find(|node| node.address == ip).map(|node| node.state)
}

impl Deref for Cluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.local
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.local
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        check_logs(self.dir());
    }
}

/// Waits until a writer has reached every shard once more.
#[track_caller]
pub fn wait_for_writes(writer: &Writer) {
    let wanted = writer.acked() + SOME_WRITES;
    wait::within("writes succeed", LIMIT, || writer.acked() >= wanted);
}

/// Follows redirections, as every client of Cluster does, but repeats no command after an error.
pub struct Client {
    login: ClientConfig,
    /// The nodes that are asked for the table, in this order.
    seeds: Vec<SocketAddr>,
    table: Option<Table>,
    open: HashMap<SocketAddr, Connection>,
}

impl Client {
    pub fn set(&mut self, key: &str) -> RedisResult<SocketAddr> {
        self.send(key, &["SET", key, "1"]).map(|(_, master)| master)
    }

    /// The recipe of the manual: fails unless so many replicas confirm the write on its connection.
    pub fn set_confirmed(&mut self, key: &str, replicas: u8) -> RedisResult<SocketAddr> {
        let master = self.set(key)?;
        match self.send_to(master, &["WAIT", &replicas.to_string(), "1000"])? {
            Value::Int(count) if count >= replicas.into() => Ok(master),
            _ => Err((redis::ErrorKind::Io, "too few replicas have confirmed the write").into()),
        }
    }

    pub fn exists(&mut self, key: &str) -> RedisResult<bool> {
        self.send(key, &["EXISTS", key]).map(|(value, _)| value == Value::Int(1))
    }

    pub fn send(&mut self, key: &str, command: &[&str]) -> RedisResult<(Value, SocketAddr)> {
        // Two nodes may name each other until both have heard of a change.
        let deadline = Instant::now() + wait::TIMEOUT;
        let mut addr = self.owner(slot_of(key));
        loop {
            let error = match self.send_to(addr, command) {
                Ok(value) => return Ok((value, addr)),
                Err(error) => error,
            };
            self.table = None;
            let target = error.redirect_node().and_then(|(target, _)| target.parse().ok());
            let Some(target) = target.filter(|_| Instant::now() < deadline) else {
                self.seeds.rotate_left(1);
                return Err(error);
            };
            addr = target;
            self.seeds.retain(|seed| *seed != addr);
            self.seeds.insert(0, addr);
        }
    }

    /// The master of a slot. If none is known, any node, which redirects or refuses.
    fn owner(&mut self, slot: u16) -> SocketAddr {
        if self.table.is_none() {
            let reply = self.send_to(self.seeds[0], &["CLUSTER", "NODES"]).ok();
            let text = reply.and_then(|reply| redis::from_redis_value::<String>(reply).ok());
            self.table = text.and_then(|text| Table::parse(&text));
        }
        let mut nodes = self.table.iter().flat_map(Table::nodes);
        let ip = nodes.find(|node| node.slots.contains(slot)).and_then(|node| node.ip);
        ip.map_or(self.seeds[0], |ip| (ip, REDIS_PORT).into())
    }

    fn send_to(&mut self, addr: SocketAddr, command: &[&str]) -> RedisResult<Value> {
        let mut connection =
            self.open.remove(&addr).map_or_else(|| self.login.connect(addr), Ok)?;
        let reply = send(&mut connection, command).and_then(Value::extract_error);
        if reply.as_ref().err().is_none_or(|error| error.redirect_node().is_some()) {
            self.open.insert(addr, connection);
        }
        reply
    }
}
