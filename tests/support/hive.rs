//! A hive of real processes on loopback addresses. Tests start and break its nodes, wait until they
//! agree, and get their logs printed on a failure.
//!
//! A node is named by its `host`, the last byte of its address.

use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hive_local::nodes::{
    HTTP_PORT, LocalHive, LocalHiveOptions, LocalNode, NodePart, PROXY_PORT, READ_PORT, REDIS_PORT,
    base_sidecar_args,
};
use redis::TlsCertificates;
use serde_json::Value;

use crate::agreement::{Agreement, has_agreed_role};
use crate::client::{Auth, ClientConfig};
use crate::dns::{SERVICE, ServiceDns};
use crate::files::{repo_root, temp_dir, write_script};
use crate::node_logs::check_logs;
use crate::prerequisites::skip;
use crate::process::exe;
use crate::redis_server::{RedisServer, info_value};
use crate::servers::find_redis;
use crate::settings::forced_pool_mode;
use crate::wait::TIMEOUT;
use crate::{http, wait};

/// What a test changes about its nodes before they start.
pub struct HiveOptions {
    /// The credentials of all nodes and clients.
    pub auth: Auth,
    /// How long clients wait for a connection or a reply.
    pub client_timeout: Duration,
    nodes: LocalHiveOptions,
}

impl HiveOptions {
    fn new(redis_server: PathBuf) -> Self {
        let nodes = LocalHiveOptions::new(exe(), redis_server);
        Self { auth: Auth::None, client_timeout: ClientConfig::default().timeout, nodes }
    }

    /// Adds arguments for every sidecar.
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.sidecar_args.extend(flags.iter().map(ToString::to_string));
    }

    /// Adds arguments for every Redis.
    pub fn add_redis_args(&mut self, args: &[&str]) {
        self.redis_args.extend(args.iter().map(ToString::to_string));
    }
}

impl Deref for HiveOptions {
    type Target = LocalHiveOptions;

    fn deref(&self) -> &LocalHiveOptions {
        &self.nodes
    }
}

impl DerefMut for HiveOptions {
    fn deref_mut(&mut self) -> &mut LocalHiveOptions {
        &mut self.nodes
    }
}

/// Dropping a hive ends its processes and removes its files. It prints the logs if the test has
/// failed, and fails the test if a sidecar has panicked.
pub struct TestHive {
    local: LocalHive,
    dns: ServiceDns,
    login: ClientConfig,
}

impl TestHive {
    /// Starts the nodes 1 to `nodes` with options that `configure` changes, and waits until they
    /// are stable. Returns `None` if the test is skipped because there is no Redis.
    pub fn with_options(nodes: u8, configure: impl FnOnce(&mut HiveOptions)) -> Option<Self> {
        let mut hive = Self::empty(configure)?;
        (1..=nodes).for_each(|host| hive.start(host).expect("start a node"));
        if nodes > 0 {
            hive.wait_until_stable();
        }
        Some(hive)
    }

    /// Prepares a hive with options that `configure` changes, but starts no node. Returns `None` if
    /// the test is skipped because there is no Redis.
    pub fn empty(configure: impl FnOnce(&mut HiveOptions)) -> Option<Self> {
        let mut options = HiveOptions::new(find_redis()?);
        configure(&mut options);
        Some(Self::prepare(options))
    }

    fn prepare(options: HiveOptions) -> Self {
        let HiveOptions { auth, client_timeout, mut nodes } = options;
        let dns = ServiceDns::start(SERVICE).expect("a DNS server");
        nodes
            .sidecar_args
            .extend([format!("--service={SERVICE}"), format!("--dns-server={}", dns.addr())]);
        choose_pool_mode(&nodes.exe, &mut nodes.sidecar_args);
        nodes.redis_args.extend(auth.redis_args());
        let mut local = LocalHive::new(nodes).expect("prepare a hive");
        let login = auth.sidecar_args(local.dir());
        local.options_mut().sidecar_args.extend(login);
        Self {
            local,
            dns,
            login: ClientConfig { auth, ..ClientConfig::default() }.with_timeout(client_timeout),
        }
    }

    /// Prepares another empty hive for the same test.
    pub fn second_hive(&self, configure: impl FnOnce(&mut HiveOptions)) -> Self {
        let mut options = HiveOptions::new(self.options().redis_server.clone());
        configure(&mut options);
        Self::prepare(options)
    }

    /// Starts an empty node and lists it in DNS.
    pub fn start(&mut self, host: u8) -> io::Result<()> {
        self.start_with(host, &[], &[])
    }

    /// Starts an empty node with more arguments for its sidecar and its Redis, and lists it in DNS.
    /// The node keeps these arguments when it is restarted.
    pub fn start_with(
        &mut self,
        host: u8,
        sidecar_args: &[&str],
        redis: &[&str],
    ) -> io::Result<()> {
        self.dns.list(self.ip(host));
        self.local.start_with(host, sidecar_args, redis)
    }

    /// Deletes a node as Kubernetes deletes a pod, also from DNS.
    pub fn remove(&mut self, host: u8) -> io::Result<()> {
        self.local.remove(host)?;
        self.dns.unlist(self.ip(host));
        Ok(())
    }

    /// The DNS server, to change its addresses and faults.
    pub fn dns(&self) -> &ServiceDns {
        &self.dns
    }

    /// Uses this program for sidecars that start from now on.
    pub fn set_sidecar_exe(&mut self, exe: PathBuf) {
        let options = self.local.options_mut();
        choose_pool_mode(&exe, &mut options.sidecar_args);
        options.exe = exe;
    }

    /// The arguments for a sidecar at `ip` that the test starts itself.
    pub fn sidecar_args(&self, ip: Ipv4Addr) -> Vec<OsString> {
        let more = self.options().sidecar_args.iter().map(OsString::from);
        base_sidecar_args(ip).into_iter().chain(more).collect()
    }

    /// `/status` of a node, if it answers.
    pub fn status(&self, host: u8) -> Option<Value> {
        fetch_status(self.ip(host), self.login.timeout.max(Duration::from_secs(5)))
    }

    /// The nodes whose sidecar runs and is not frozen.
    pub fn running_hosts(&mut self) -> Vec<u8> {
        self.hosts_running(NodePart::Sidecar)
    }

    fn hosts_running(&mut self, part: NodePart) -> Vec<u8> {
        let host = |node: &mut LocalNode| node.is_awake(part).then_some(node.host());
        self.nodes_mut().iter_mut().filter_map(host).collect()
    }

    /// The leadership, if all `hosts` report the same one and its leader is among them.
    pub fn agreement(&self, hosts: &[u8]) -> Option<Agreement> {
        let statuses = hosts.iter().map(|host| Some((*host, self.status(*host)?)));
        Agreement::of(&statuses.collect::<Option<Vec<_>>>()?).ok()
    }

    /// Whether each of the `hosts` that answers still reports this leader and master, in any epoch.
    pub fn still_agrees(&self, hosts: &[u8], expected: Agreement) -> bool {
        let (leader, master) = (self.ip(expected.leader), self.ip(expected.master));
        hosts.iter().filter_map(|host| self.status(*host)).all(|status| {
            let text_of = |field: &str| status[field].as_str().unwrap_or_default().to_owned();
            text_of("leader") == leader.to_string()
                && text_of("master").starts_with(&format!("{master}:"))
        })
    }

    /// Starts a Redis without a sidecar at the address of `host`, and waits until it has loaded the
    /// RDB `file`.
    #[track_caller]
    pub fn start_server_from_file(&self, file: &Path, host: u8) -> RedisServer {
        let dir = temp_dir();
        std::fs::copy(file, dir.join("dump.rdb")).expect("a copy");
        let flags = ["--save", "", "--dir", &dir.to_string_lossy()];
        let server = RedisServer::at(&self.options().redis_server, self.redis_addr(host), &flags);
        server.wait_until_loaded();
        server
    }

    /// Waits until all running nodes agree, and each of their running Redis servers is in sync and
    /// is the master or linked to it.
    #[track_caller]
    pub fn wait_until_stable(&mut self) -> Agreement {
        self.wait_until_stable_for(TIMEOUT)
    }

    /// Waits up to `timeout` until all running nodes agree and their copies are in sync.
    #[track_caller]
    pub fn wait_until_stable_for(&mut self, timeout: Duration) -> Agreement {
        let hosts = self.running_hosts();
        let copies = self.hosts_running(NodePart::Both);
        wait::within(&format!("{hosts:?} agree and {copies:?} are in sync"), timeout, || {
            let agreed = self.agreement(&hosts)?;
            if hosts.contains(&agreed.master) != copies.contains(&agreed.master) {
                return None;
            }
            let is_ready =
                |host: &u8| self.is_in_sync(*host) && self.replicates(*host, agreed.master);
            copies.iter().all(is_ready).then_some(agreed)
        })
    }

    /// Waits until the hive is stable, and fails the test if leader or master have changed.
    #[track_caller]
    pub fn assert_stable_as(&mut self, before: Agreement) {
        let now = self.wait_until_stable();
        assert!(now.is_unchanged_from(before), "{before:?} became {now:?}");
    }

    /// Whether the node reports that its copy is in sync.
    pub fn is_in_sync(&self, host: u8) -> bool {
        self.status(host).is_some_and(|s| s["redis"]["current"] == true)
    }

    /// Whether the Redis of `host` itself reports that it is the master, or is linked to `master`.
    fn replicates(&self, host: u8, master: u8) -> bool {
        self.full_info(host).is_some_and(|it| has_agreed_role(&it, self.ip(host), self.ip(master)))
    }

    pub fn write_addr(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.ip(host), PROXY_PORT))
    }

    pub fn read_addr(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.ip(host), READ_PORT))
    }

    pub fn http_addr(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.ip(host), HTTP_PORT))
    }

    /// The address of a node's Redis, which bypasses the sidecar.
    pub fn redis_addr(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.ip(host), REDIS_PORT))
    }

    /// Connects with the login and the timeouts of the hive's clients.
    pub fn connect(&self, addr: SocketAddr) -> redis::RedisResult<redis::Connection> {
        self.login().connect(addr)
    }

    pub fn login(&self) -> ClientConfig {
        self.login.clone()
    }

    /// Makes all later connections of clients use TLS.
    pub fn use_tls(&mut self, tls: TlsCertificates) {
        self.login.tls = Some(tls);
    }

    /// Any running node but the leader.
    pub fn follower(&mut self, agreed: Agreement) -> u8 {
        let hosts = self.running_hosts();
        *hosts.iter().find(|h| **h != agreed.leader).expect("a follower")
    }

    pub fn sidecar_log(&self, host: u8) -> String {
        let node = self.nodes().iter().find(|node| node.host() == host).expect("the node exists");
        std::fs::read_to_string(node.sidecar_log()).unwrap_or_default()
    }

    /// Whether the first node's Redis is older than 7.0. If so, reports the test as skipped.
    pub fn is_too_old(&self, reason: &str) -> bool {
        let too_old = self.info_field(1, "redis_version").is_some_and(|it| it.starts_with("6."));
        if too_old {
            skip(format!("before Redis 7.0 {reason}"));
        }
        too_old
    }

    /// A field of `INFO` of a node's Redis, if it answers.
    pub fn info_field(&self, host: u8, field: &str) -> Option<String> {
        info_value(&self.full_info(host)?, field).map(str::to_owned)
    }

    /// The number of full syncs that the Redis of each host has served.
    #[track_caller]
    pub fn full_sync_counts(&self, hosts: &[u8]) -> Vec<u64> {
        hosts.iter().map(|host| self.info_counter(*host, "sync_full")).collect()
    }

    fn full_info(&self, host: u8) -> Option<String> {
        let mut connection = self.connect(self.redis_addr(host)).ok()?;
        redis::cmd("INFO").arg("everything").query(&mut connection).ok()
    }

    /// A counter of `INFO`; fails the test if the Redis does not answer.
    #[track_caller]
    pub fn info_counter(&self, host: u8, field: &str) -> u64 {
        let value = wait::until(field, || self.info_field(host, field));
        value.parse().unwrap_or_else(|_| panic!("{field}:{value}"))
    }
}

impl Deref for TestHive {
    type Target = LocalHive;

    fn deref(&self) -> &LocalHive {
        &self.local
    }
}

impl DerefMut for TestHive {
    fn deref_mut(&mut self) -> &mut LocalHive {
        &mut self.local
    }
}

impl Drop for TestHive {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for host in self.running_hosts() {
                let status = self.status(host).map(|s| s.to_string());
                eprintln!("---- status of {}: {}", self.ip(host), status.unwrap_or_default());
            }
        }
        check_logs(self.dir());
    }
}

/// Adds the pool mode that `HIVE_TEST_POOL_MODE` demands to `args`, in place of any
/// `--pool-mode=MODE`. A test that needs its own mode passes `--pool-mode` and the value as two
/// arguments, and then nothing is added. Nothing is added for the released `program` either, which
/// has no such flag.
pub fn choose_pool_mode(program: &Path, args: &mut Vec<String>) {
    let Some(mode) = forced_pool_mode() else { return };
    args.retain(|arg| !arg.starts_with("--pool-mode="));
    if program == exe() && !args.iter().any(|arg| arg == "--pool-mode") {
        args.push(format!("--pool-mode={mode}"));
    }
}

/// Lets `start-redis.sh` start the server of `options` on a volume, as a container does. It gets these
/// settings and variables in place of the server's arguments. The files for that go into `dir`.
pub fn use_start_script(
    options: &mut LocalHiveOptions,
    dir: &Path,
    settings: &str,
    variables: &str,
) {
    let link = dir.join("redis-server");
    let _ = std::fs::remove_file(&link);
    std::os::unix::fs::symlink(options.redis_server.canonicalize().expect("a server"), link)
        .expect("a link");
    std::fs::write(dir.join("settings"), settings).expect("a file");
    options.redis_server = dir.join("start-redis");
    let (dir, root) = (dir.display(), repo_root().display());
    let text = format!(
        "#!/bin/sh\n\
         while [ $1 != --dir ]; do\n\
         case $1 in --bind) bind=$2 ;; --replica-announce-ip) ip=$2 ;; esac; shift; done\n\
         cp {dir}/settings $2/../redis.conf\n\
         printf 'bind %s\\nreplica-announce-ip %s\\n' $bind $ip >$2/../address.conf\n\
         PATH={dir}:$PATH REDIS_CONF_DIR=$2/.. REDIS_DATA=$2 HIVE_PERSISTENCE=aof {variables} \
         exec sh '{root}/deploy/kubernetes/base/config/start-redis.sh'\n"
    );
    write_script(&options.redis_server, &text);
}

/// `/status` at an address, if it answers.
pub(crate) fn fetch_status(ip: Ipv4Addr, timeout: Duration) -> Option<Value> {
    let addr = SocketAddr::from((ip, HTTP_PORT));
    let (code, body) = http::get(addr, "/status", timeout).ok()?;
    if code == 200 { serde_json::from_str(&body).ok() } else { None }
}

/// The HTTP status code of a path, or 0 if the node does not answer.
pub fn http_code(ip: Ipv4Addr, path: &str) -> u16 {
    let addr = SocketAddr::from((ip, HTTP_PORT));
    http::get(addr, path, TIMEOUT).map_or(0, |(code, _)| code)
}
