//! A hive under test: started, awaited, asked, and told about when a test fails.

// Benches take this file without its neighbours, so all paths are given.
mod end;
use crate::program;
pub use crate::{http, service};
mod turn;
mod wait;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use program::exe;
use redis::TlsCertificates;
use redis_hive::cli::dev::nodes;
use redis_hive::cli::dev::nodes::{
    HTTP_PORT, LocalHive, PROXY_PORT, Part, READ_PORT, REDIS_PORT, find_redis_server, sidecar_args,
};
use redis_hive::cli::dev::process::Process;
use serde_json::Value;
use service::{DnsServer, SERVICE};
use turn::Turn;
#[allow(unused_imports)] // Benches use only some.
pub use wait::holds_for;
pub use wait::{wait_until, within};

use crate::clients::{Auth, Login};

/// The longest wait for anything that should take a second or two.
pub const SOON: Duration = Duration::from_secs(20);
/// No change of leader or master takes this long, as far as clients notice. A client waits for 3 s.
pub const PAUSE: Duration = Duration::from_millis(2_500);
/// After so long without a request, a session continues at the next master, whatever happens to the old one. It takes two
/// heartbeats, and whatever a busy machine adds to them.
pub const IDLE: Duration = Duration::from_secs(2);

/// The server to test with; `None`, said loudly, where there is none.
pub fn redis_server() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("HIVE_TEST_REDIS_SERVER") {
        return Some(path.into());
    }
    match find_redis_server() {
        Ok(path) => Some(path),
        Err(why) if std::env::var("CI").is_ok_and(|ci| ci == "true") => panic!("{why}"),
        Err(why) => {
            eprintln!("SKIPPED, NOTHING WAS TESTED: {why}");
            None
        }
    }
}

/// Why loading cannot be watched with an old server.
pub const SILENT_LOAD: &str = "a server does not answer while it loads little data";

/// What all living hives agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreed {
    pub epoch: u64,
    /// The last byte of the leader's address.
    pub leader: u8,
    /// The last byte of the master's address.
    pub master: u8,
}

impl Agreed {
    /// The same leader and master. A leader that loses a copy continues in a new epoch.
    pub fn stays(self, before: Agreed) -> bool {
        (self.leader, self.master) == (before.leader, before.master) && self.epoch >= before.epoch
    }
}

/// What a test changes about its nodes before they start.
pub struct Options {
    /// The credentials of all nodes and clients.
    pub auth: Auth,
    nodes: nodes::Options,
}

impl Deref for Options {
    type Target = nodes::Options;

    fn deref(&self) -> &nodes::Options {
        &self.nodes
    }
}

impl DerefMut for Options {
    fn deref_mut(&mut self) -> &mut nodes::Options {
        &mut self.nodes
    }
}

/// A hive that is cleaned away with the value, and whose logs are printed if the test failed.
pub struct Hive {
    local: LocalHive,
    dns: DnsServer,
    login: Login,
    /// `None`: it shares the turn of another hive.
    _turn: Option<Turn>,
}

impl Hive {
    /// Nodes 1 to `nodes`, settled.
    pub fn of(nodes: u8) -> Option<Self> {
        Self::with(nodes, |_| {})
    }

    /// The same with other options.
    pub fn with(nodes: u8, change: impl FnOnce(&mut Options)) -> Option<Self> {
        let mut hive = Self::empty(change)?;
        (1..=nodes).for_each(|host| hive.start(host).expect("start a node"));
        if nodes > 0 {
            hive.settle();
        }
        Some(hive)
    }

    /// No node yet.
    pub fn empty(change: impl FnOnce(&mut Options)) -> Option<Self> {
        let nodes = nodes::Options::new(exe(), redis_server()?);
        let mut options = Options { auth: Auth::None, nodes };
        change(&mut options);
        let turn = Some(Turn::take());
        Some(Self::prepare(options, turn))
    }

    fn prepare(Options { auth, mut nodes }: Options, turn: Option<Turn>) -> Self {
        let dns = DnsServer::start(SERVICE).expect("a DNS server");
        nodes.hive_args.extend(discovery(&dns));
        choose_pool_mode(&nodes.exe, &mut nodes.hive_args);
        nodes.redis_args.extend(auth.of_redis());
        let mut local = LocalHive::new(nodes).expect("prepare a hive");
        let login = auth.of_hive(local.dir());
        local.options_mut().hive_args.extend(login);
        Self { local, dns, login: Login { auth, tls: None }, _turn: turn }
    }

    /// Another hive for the same test, without nodes. It takes no turn: tests would wait for each other.
    pub fn another(&self) -> Self {
        let nodes = nodes::Options::new(exe(), self.options().redis_server.clone());
        Self::prepare(Options { auth: Auth::None, nodes }, None)
    }

    /// Starts an empty node and lists it in DNS.
    pub fn start(&mut self, host: u8) -> io::Result<()> {
        self.start_with(host, &[], &[])
    }

    /// The same with more arguments, which later starts use too.
    pub fn start_with(&mut self, host: u8, hive: &[&str], redis: &[&str]) -> io::Result<()> {
        self.dns.list(self.ip(host));
        self.local.start_with(host, hive, redis)
    }

    /// Deletes a node like a pod, also from DNS.
    pub fn remove(&mut self, host: u8) -> io::Result<()> {
        self.local.remove(host)?;
        self.dns.unlist(self.ip(host));
        Ok(())
    }

    /// The DNS server, to change its addresses and faults.
    pub fn dns(&self) -> &DnsServer {
        &self.dns
    }

    /// Uses this program for sidecars that start from now on.
    pub fn run_from(&mut self, exe: PathBuf) {
        let options = self.local.options_mut();
        choose_pool_mode(&exe, &mut options.hive_args);
        options.exe = exe;
    }

    /// The arguments of a sidecar at this address that a test starts by itself.
    pub fn sidecar_args(&self, ip: Ipv4Addr) -> Vec<OsString> {
        let more = discovery(&self.dns).map(OsString::from);
        sidecar_args(ip).into_iter().chain(more).collect()
    }

    /// `/status` of a node, if it answers.
    pub fn status(&self, host: u8) -> Option<Value> {
        status_of(self.ip(host))
    }

    /// A string of a node's `/status`; empty if there is none.
    pub fn status_text(&self, host: u8, pointer: &str) -> String {
        let found = self.status(host);
        let text = found.as_ref().and_then(|s| s.pointer(pointer)).and_then(Value::as_str);
        text.unwrap_or_default().to_owned()
    }

    /// The nodes whose sidecar should be able to answer.
    pub fn up(&mut self) -> Vec<u8> {
        let awake = |n: &mut redis_hive::cli::dev::nodes::Node| {
            n.alive(Part::Hive) && !n.frozen(Part::Hive)
        };
        self.nodes_mut().iter_mut().filter_map(|n| awake(n).then_some(n.host())).collect()
    }

    /// What these hives agree on, if they do and the leader is one of them or `master` is.
    pub fn agreed(&self, hosts: &[u8]) -> Option<Agreed> {
        let mut views = BTreeSet::new();
        for host in hosts {
            let status = self.status(*host)?;
            let leader: Ipv4Addr = status["leader"].as_str()?.parse().ok()?;
            let master: SocketAddr = status["master"].as_str()?.parse().ok()?;
            let role = status["role"].as_str()?;
            let fits = match leader == self.ip(*host) {
                true => role == "leader",
                false => role == "follower" || role == "witness",
            };
            if !fits {
                return None;
            }
            views.insert((status["epoch"].as_u64()?, leader, master.ip()));
        }
        let host = |ip: Ipv4Addr| ip.octets()[3];
        match views.into_iter().collect::<Vec<_>>()[..] {
            [(epoch, leader, std::net::IpAddr::V4(master))] if hosts.contains(&host(leader)) => {
                Some(Agreed { epoch, leader: host(leader), master: host(master) })
            }
            _ => None,
        }
    }

    /// Whether each of these nodes still names this leader and master, in whatever epoch.
    pub fn keeps(&self, hosts: &[u8], place: Agreed) -> bool {
        let (leader, master) = (self.ip(place.leader), self.ip(place.master));
        hosts.iter().filter_map(|host| self.status(*host)).all(|status| {
            let named = |field: &str| status[field].as_str().unwrap_or_default().to_owned();
            named("leader") == leader.to_string()
                && named("master").starts_with(&format!("{master}:"))
        })
    }

    /// A plain server that has loaded this file, at an address of its own.
    #[track_caller]
    pub fn load(&self, file: &Path, host: u8) -> Process {
        let plain = self.dir().join(format!("plain-{host}"));
        std::fs::create_dir(&plain).expect("a folder");
        std::fs::copy(file, plain.join("dump.rdb")).expect("copy");
        let options = self.options();
        let args = [
            "--port".to_owned(),
            REDIS_PORT.to_string(),
            "--bind".to_owned(),
            self.ip(host).to_string(),
            "--dir".to_owned(),
            plain.to_string_lossy().into_owned(),
        ];
        let log = plain.join("redis.log");
        let server =
            Process::start(&options.exe, &options.redis_server, args, log).expect("a plain server");
        wait_until("the plain server has loaded", SOON, || {
            (self.info(host, "loading")? == "0").then_some(())
        });
        server
    }

    /// Waits until all living hives agree, and every living Redis beside one says itself that it is
    /// the master or replicates it, and holds a current copy. Hives that have not noticed yet what
    /// a test just did to the master therefore do not count as settled.
    #[track_caller]
    pub fn settle(&mut self) -> Agreed {
        self.settle_within(SOON)
    }

    /// The same with a limit of one's own.
    #[track_caller]
    pub fn settle_within(&mut self, limit: Duration) -> Agreed {
        let hosts = self.up();
        let running = |n: &mut redis_hive::cli::dev::nodes::Node| {
            n.alive(Part::Both) && !n.frozen(Part::Both)
        };
        let copies: Vec<u8> =
            self.nodes_mut().iter_mut().filter_map(|n| running(n).then_some(n.host())).collect();
        wait_until(&format!("{hosts:?} agree and {copies:?} are current"), limit, || {
            let agreed = self.agreed(&hosts)?;
            if hosts.contains(&agreed.master) != copies.contains(&agreed.master) {
                return None;
            }
            let fine = |host: &u8| self.current(*host) && self.replicates(*host, agreed.master);
            copies.iter().all(fine).then_some(agreed)
        })
    }

    /// Waits until all is settled. Leader and master must still be these.
    #[track_caller]
    pub fn settle_as(&mut self, before: Agreed) {
        let now = self.settle();
        assert!(now.stays(before), "{before:?} became {now:?}");
    }

    /// Whether the node says that its copy is current.
    pub fn current(&self, host: u8) -> bool {
        self.status(host).is_some_and(|s| s["redis"]["current"] == true)
    }

    /// Whether the Redis itself says that it is this master or is connected to it.
    fn replicates(&self, host: u8, master: u8) -> bool {
        let Some(info) = self.all_info(host) else { return false };
        let says = |line: &str| info.lines().any(|l| l.trim_end() == line);
        if host == master {
            return says("role:master");
        }
        let link = format!("master_host:{}", self.ip(master));
        says("role:slave") && says(&link) && says("master_link_status:up")
    }

    /// The write endpoint of a node.
    pub fn proxy(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.ip(host), PROXY_PORT))
    }

    /// The read endpoint of a node.
    pub fn reads(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.ip(host), READ_PORT))
    }

    /// The Redis of a node, past its sidecar.
    pub fn redis(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.ip(host), REDIS_PORT))
    }

    /// A connection that fails instead of waiting for ever.
    pub fn connect(&self, addr: SocketAddr) -> redis::RedisResult<redis::Connection> {
        self.login().connect(addr)
    }

    /// How clients connect.
    pub fn login(&self) -> Login {
        self.login.clone()
    }

    /// Lets clients talk TLS from now on.
    pub fn talk_tls(&mut self, tls: TlsCertificates) {
        self.login.tls = Some(tls);
    }

    /// One node that does not lead.
    pub fn follower(&mut self, agreed: Agreed) -> u8 {
        let hosts = self.up();
        *hosts.iter().find(|h| **h != agreed.leader).expect("a follower")
    }

    /// What the sidecar of a node wrote so far.
    pub fn hive_log(&mut self, host: u8) -> String {
        let log = self.node(host).expect("node").hive_log();
        std::fs::read_to_string(log).unwrap_or_default()
    }

    /// Whether a test cannot run because the first node's Redis is older than 7.0, which it says with the reason.
    pub fn is_too_old(&self, why: &str) -> bool {
        let too_old = self.info(1, "redis_version").is_some_and(|it| it.starts_with("6."));
        if too_old {
            eprintln!("SKIPPED, NOTHING WAS TESTED: before Redis 7.0 {why}");
        }
        too_old
    }

    /// A field of `INFO` of a node's Redis.
    pub fn info(&self, host: u8, field: &str) -> Option<String> {
        let found = self.all_info(host)?;
        let found = found.lines().find_map(|l| l.strip_prefix(field)?.strip_prefix(':'))?;
        Some(found.trim_end().to_owned())
    }

    /// How many full copies each of these Redis servers has given away.
    #[track_caller]
    pub fn fulls(&self, hosts: &[u8]) -> Vec<u64> {
        hosts.iter().map(|host| self.counter(*host, "sync_full")).collect()
    }

    fn all_info(&self, host: u8) -> Option<String> {
        let mut connection = self.connect(self.redis(host)).ok()?;
        redis::cmd("INFO").arg("everything").query(&mut connection).ok()
    }

    /// A counter of `INFO`; fails the test if the Redis does not answer.
    #[track_caller]
    pub fn counter(&self, host: u8, field: &str) -> u64 {
        let value = wait_until(field, SOON, || self.info(host, field));
        value.parse().unwrap_or_else(|_| panic!("{field}:{value}"))
    }
}

/// With `HIVE_TEST_POOL_MODE=shared`, clients share connections, unless these arguments say otherwise. The released version
/// has no such flag.
pub fn choose_pool_mode(program: &Path, args: &mut Vec<String>) {
    let Ok(mode) = std::env::var("HIVE_TEST_POOL_MODE") else { return };
    args.retain(|arg| !arg.starts_with("--pool-mode="));
    if program == exe() && !args.iter().any(|arg| arg == "--pool-mode") {
        args.push(format!("--pool-mode={mode}"));
    }
}

/// The arguments with which sidecars find each other.
fn discovery(dns: &DnsServer) -> [String; 2] {
    [format!("--service={SERVICE}"), format!("--dns-server={}", dns.addr())]
}

/// `/status` at an address, if it answers.
pub fn status_of(ip: Ipv4Addr) -> Option<Value> {
    let addr = SocketAddr::from((ip, HTTP_PORT));
    // A dead sidecar refuses the connection at once.
    let (code, body) = http::get(addr, "/status", Duration::from_secs(5)).ok()?;
    if code == 200 { serde_json::from_str(&body).ok() } else { None }
}

/// The HTTP status code of a path; 0 if there is no answer.
pub fn http_code(ip: Ipv4Addr, path: &str) -> u16 {
    let addr = SocketAddr::from((ip, HTTP_PORT));
    http::get(addr, path, Duration::from_secs(2)).map_or(0, |(code, _)| code)
}

/// A password for hives that have one.
pub fn password() -> Auth {
    Auth::Password("correct-horse".into())
}

impl Deref for Hive {
    type Target = LocalHive;

    fn deref(&self) -> &LocalHive {
        &self.local
    }
}

impl DerefMut for Hive {
    fn deref_mut(&mut self) -> &mut LocalHive {
        &mut self.local
    }
}
