//! The network of a chaos run and its faults. Each node has a namespace with its own address. A
//! bridge in another namespace connects the nodes and this process, which runs all clients and the
//! DNS server.
//!
//! The process must run in [`crate::namespaces`], with which all links and rules end.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use hive_local::nodes::{PEER_PORT, PROXY_PORT, REDIS_PORT};

use super::lock;

/// The address of this process, and so of the clients and the DNS server.
pub const CLIENTS_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 250);

pub fn node_ip(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

pub fn write_addr(host: u8) -> SocketAddr {
    (node_ip(host), PROXY_PORT).into()
}

/// A node's second address, on a link that no fault affects. The checks use it.
pub fn monitor_ip(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 78, host, 2)
}

/// The links of one hive and its second site, which are removed on drop. Only one can exist at a
/// time in a process, because names and addresses are fixed.
pub struct VirtualNetwork {
    faults: Arc<Mutex<NetworkFaults>>,
    hosts: Mutex<Vec<u8>>,
    next_host: AtomicU8,
}

impl VirtualNetwork {
    /// Creates the bridge and connects this process to it.
    pub fn new() -> io::Result<Self> {
        let network = Self { faults: Arc::default(), hosts: Mutex::default(), next_host: 1.into() };
        run_ip(&[
            "netns add bridge".into(),
            "-n bridge link add br0 type bridge forward_delay 0".into(),
            "-n bridge link set br0 up".into(),
            "link add clients type veth peer name clients netns bridge".into(),
            "-n bridge link set clients master br0 up".into(),
            format!("addr add {CLIENTS_IP}/24 dev clients"),
            "link set clients up".into(),
        ])?;
        Ok(network)
    }

    /// All nodes, application proxies and plain servers.
    pub fn hosts(&self) -> Vec<u8> {
        lock(&self.hosts).clone()
    }

    /// The host that [`Self::add`] returns next. Later calls count up from it.
    pub fn next_host(&self) -> u8 {
        self.next_host.load(Ordering::Relaxed)
    }

    /// Adds a namespace with a new address, and returns its host.
    pub fn add(&self) -> io::Result<u8> {
        let host = self.next_host.fetch_add(1, Ordering::Relaxed);
        let local_ip = Ipv4Addr::new(10, 78, host, 1);
        lock(&self.hosts).push(host);
        run_ip(&[
            format!("netns add n{host}"),
            format!("-n n{host} link set lo up"),
            format!("-n bridge link add p{host} type veth peer name eth0 netns n{host}"),
            format!("-n bridge link set p{host} master br0 up"),
            format!("-n n{host} addr add {}/24 dev eth0", node_ip(host)),
            format!("-n n{host} link set eth0 up"),
            format!("link add w{host} type veth peer name watch netns n{host}"),
            format!("addr add {local_ip}/30 dev w{host}"),
            format!("link set w{host} up"),
            format!("-n n{host} addr add {}/30 dev watch", monitor_ip(host)),
            format!("-n n{host} link set watch up"),
        ])?;
        Ok(host)
    }

    /// Removes a node's namespace. Its processes must have ended.
    pub fn remove(&self, host: u8) -> io::Result<()> {
        lock(&self.hosts).retain(|h| *h != host);
        self.update(|net| net.remove_host(host))?;
        let lines = [
            format!("-n bridge link del p{host}"),
            format!("link del w{host}"),
            format!("netns del n{host}"),
        ];
        run_ip_ignoring_errors(&lines);
        Ok(())
    }

    /// The current faults, for other threads to read.
    pub fn shared_faults(&self) -> Arc<Mutex<NetworkFaults>> {
        Arc::clone(&self.faults)
    }

    /// Changes the faults and applies them to the bridge.
    pub fn update(&self, change: impl FnOnce(&mut NetworkFaults)) -> io::Result<()> {
        let mut net = lock(&self.faults);
        let before = net.clone();
        change(&mut net);
        if *net == before {
            return Ok(());
        }
        net.changed_at = Some(Instant::now());
        // The lock is held until the rules are loaded, so the monitor never takes two nodes for
        // connected while a rule still separates them.
        let mut lines = Vec::new();
        for host in before.down.symmetric_difference(&net.down) {
            let attachment = if net.down.contains(host) { "nomaster" } else { "master br0" };
            lines.push(format!("-n bridge link set p{host} {attachment}"));
        }
        run_ip_ignoring_errors(&lines);
        nft("bridge", &net.nft_rules())
    }
}

impl Drop for VirtualNetwork {
    fn drop(&mut self) {
        let mut lines = vec!["netns del bridge".to_owned(), "link del clients".to_owned()];
        for host in self.hosts() {
            lines.push(format!("netns del n{host}"));
            lines.push(format!("link del w{host}"));
        }
        run_ip_ignoring_errors(&lines);
    }
}

/// The traffic between two nodes that a cut drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    All,
    /// Connections to the peer port of either node.
    Peer,
    /// Connections to the Redis of either node.
    Redis,
    /// Only connections to the Redis of the destination.
    RedisInbound,
}

/// All current faults of the network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkFaults {
    /// The source, the destination, and the traffic that is dropped.
    pub cuts: BTreeSet<(u8, u8, Ports)>,
    /// For each node, the percentage of its packets that is lost in both directions.
    pub loss: BTreeMap<u8, u8>,
    /// Nodes that are unplugged from the bridge. Their peers get no reset.
    pub down: BTreeSet<u8>,
    /// Nodes whose sidecar is dead or frozen.
    pub stopped: BTreeSet<u8>,
    /// When a fault last began or ended.
    pub changed_at: Option<Instant>,
}

impl NetworkFaults {
    pub fn cut_one_way(&mut self, from: u8, to: u8, ports: Ports) {
        self.cuts.insert((from, to, ports));
    }

    /// Cuts both directions between each node of `one` and each node of `other`.
    pub fn cut(&mut self, one: &[u8], other: &[u8], ports: Ports) {
        for a in one {
            for b in other.iter().filter(|b| *b != a) {
                self.cut_one_way(*a, *b, ports);
                self.cut_one_way(*b, *a, ports);
            }
        }
    }

    /// Ends all faults of the links.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.loss.clear();
        self.down.clear();
    }

    /// Forgets the faults of a node that was removed.
    pub fn remove_host(&mut self, host: u8) {
        self.cuts.retain(|(from, to, _)| *from != host && *to != host);
        self.loss.remove(&host);
        self.down.remove(&host);
        self.stopped.remove(&host);
    }

    /// Whether no fault affects the traffic between two nodes.
    pub fn is_connected(&self, a: u8, b: u8) -> bool {
        let is_healthy = |h| !self.down.contains(&h) && !self.loss.contains_key(&h);
        let between = |(f, t, _): &(u8, u8, Ports)| (*f, *t) == (a, b) || (*f, *t) == (b, a);
        is_healthy(a) && is_healthy(b) && !self.cuts.iter().any(between)
    }

    /// The nodes that `from` reaches, directly or through running nodes, over links without faults.
    /// The result includes `from`.
    pub fn connected_group(&self, from: u8, hosts: &[u8]) -> BTreeSet<u8> {
        let mut group = BTreeSet::from([from]);
        let mut frontier = vec![from];
        while let Some(end) = frontier.pop() {
            for host in hosts {
                if !group.contains(host) && self.is_connected(end, *host) {
                    group.insert(*host);
                    frontier.extend((!self.stopped.contains(host)).then_some(*host));
                }
            }
        }
        group
    }

    /// The nftables rules for these faults. Loading them replaces the previous rules atomically.
    pub fn nft_rules(&self) -> String {
        let mut rules = String::from("table bridge chaos\nflush table bridge chaos\n");
        rules += "table bridge chaos {\n chain forward {\n";
        rules += "  type filter hook forward priority 0; policy accept;\n";
        for (from, to, ports) in &self.cuts {
            let pair = format!("  ip saddr {} ip daddr {}", node_ip(*from), node_ip(*to));
            let mut drop = |filter: &str| {
                let _ = writeln!(rules, "{pair}{filter} drop");
            };
            match ports {
                Ports::All => drop(""),
                Ports::RedisInbound => drop(&format!(" tcp dport {REDIS_PORT}")),
                Ports::Peer | Ports::Redis => {
                    let port = if *ports == Ports::Peer { PEER_PORT } else { REDIS_PORT };
                    drop(&format!(" tcp dport {port}"));
                    drop(&format!(" tcp sport {port}"));
                }
            }
        }
        for (host, percent) in &self.loss {
            for end in ["saddr", "daddr"] {
                let ip = node_ip(*host);
                let _ = writeln!(rules, "  ip {end} {ip} numgen random mod 100 < {percent} drop");
            }
        }
        rules + " }\n}\n"
    }
}

/// The arguments of `ip` that run `program` in a node's namespace. `ip` replaces itself with the
/// program, so the process id stays the same.
pub fn netns_args(host: u8, program: &Path, args: Vec<OsString>) -> Vec<OsString> {
    let mut all: Vec<OsString> = ["netns", "exec", &format!("n{host}")].map(OsString::from).into();
    all.push(program.into());
    all.extend(args);
    all
}

/// Loads nftables rules in a namespace.
pub fn nft(namespace: &str, rules: &str) -> io::Result<()> {
    run_program("ip", &["netns", "exec", namespace, "nft", "-f", "-"], rules)
}

/// Runs `ip` once for each line, and stops at the first that fails.
fn run_ip(lines: &[String]) -> io::Result<()> {
    // `ip -batch` does not accept `-n`, so each line is a process of its own, which takes 2 ms.
    for line in lines {
        let args: Vec<&str> = line.split(' ').collect();
        run_program("ip", &args, "")
            .map_err(|error| io::Error::other(format!("ip {line}: {error}")))?;
    }
    Ok(())
}

/// Runs `ip` once for each line and ignores errors, because the links and namespaces may be gone
/// already.
fn run_ip_ignoring_errors(lines: &[String]) {
    for line in lines.chunks(1) {
        let _ = run_ip(line);
    }
}

pub(super) fn run_program(program: &str, args: &[&str], input: &str) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that does not read its input closes it early.
        let _ = stdin.write_all(input.as_bytes());
    }
    let out = child.wait_with_output()?;
    if out.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{program}: {}", String::from_utf8_lossy(&out.stderr).trim())))
}
