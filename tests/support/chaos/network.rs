//! The network of a chaos run and its faults. Each node has a namespace with its own address. A
//! bridge in another namespace connects the nodes and this process, which runs all clients and the
//! DNS server.
//!
//! All of it belongs to a private mount namespace. When the last process in it ends, for whatever
//! reason, the kernel removes all namespaces, links and rules.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use hive_local::nodes::{PEER_PORT, REDIS_PORT};

use super::lock;

/// The address of this process, and so of the clients and the DNS server.
pub const CLIENTS_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 250);
/// This variable is set in the process that already runs in the namespaces.
const IN_NAMESPACE_VAR: &str = "HIVE_CHAOS_INSIDE";
/// The required programs, each with its Debian package.
const REQUIRED_TOOLS: [(&str, &str); 3] =
    [("ip", "iproute2"), ("nft", "nftables"), ("unshare", "util-linux")];

pub fn node_ip(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

/// A node's second address, on a link that no fault affects. The checks use it.
pub fn monitor_ip(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 78, host, 2)
}

/// Returns the first command that can create the namespaces on this machine, or what is missing.
pub fn find_launcher() -> Result<&'static [&'static str], String> {
    const LAUNCHERS: [&[&str]; 3] = [
        &["unshare", "--net", "--mount"],
        &["unshare", "--map-root-user", "--net", "--mount"],
        &["sudo", "-n", "-E", "unshare", "--net", "--mount"],
    ];
    // The script tries everything that a user namespace may forbid.
    const PROBE_SCRIPT: &str = "mount -t tmpfs none /run && mkdir /run/netns && ip netns add x && \
                         ip netns exec x nft add table ip x";
    for (tool, package) in REQUIRED_TOOLS {
        let mut probe = Command::new(tool);
        probe
            .arg("--help")
            .env("PATH", path_with_sbin())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        if probe.status().is_err() {
            return Err(format!("{tool} is missing: apt-get install {package}"));
        }
    }
    let works = |launcher: &&&[&str]| {
        let mut command = launcher_command(launcher);
        command.args(["sh", "-c", PROBE_SCRIPT]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.status().is_ok_and(|s| s.success())
    };
    LAUNCHERS.iter().find(works).copied().ok_or_else(|| {
        "network namespaces need root, sudo without a password or user namespaces".to_owned()
    })
}

/// Replaces this process by the same command in new namespaces. Returns `Ok` only in that new
/// process.
pub fn enter_namespaces() -> Result<(), String> {
    if std::env::var_os(IN_NAMESPACE_VAR).is_some() {
        return prepare_namespaces().map_err(|e| format!("prepare the namespaces: {e}"));
    }
    let exe = std::env::current_exe().map_err(|e| e.to_string())?;
    let mut command = launcher_command(find_launcher()?);
    command.arg(exe).args(std::env::args_os().skip(1)).env(IN_NAMESPACE_VAR, "1");
    Err(command.exec().to_string())
}

fn launcher_command(launcher: &[&str]) -> Command {
    let mut command = Command::new(launcher.first().copied().unwrap_or("unshare"));
    command.args(launcher.get(1..).unwrap_or_default()).env("PATH", path_with_sbin());
    command
}

/// Mounts a tmpfs, so that a slow disk cannot stall the nodes. The mount ends with the process.
pub fn mount_tmpfs(dir: &Path) -> io::Result<()> {
    run_program("mount", &["-t", "tmpfs", "redis-hive-chaos", &dir.to_string_lossy()], "")
}

/// `ip` and `nft` may be in directories that only root has in `PATH`.
fn path_with_sbin() -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    path
}

/// Mounts a private `/run`. The names of network namespaces are files in `/run/netns`, so other
/// runs would otherwise see ours.
fn prepare_namespaces() -> io::Result<()> {
    // Every pod has a copy of the mounts. Unless those follow ours, a disk whose power was cut stays
    // mounted in the other pods, and never works again.
    run_program("mount", &["--make-rshared", "/"], "")?;
    run_program("mount", &["-t", "tmpfs", "redis-hive-chaos", "/run"], "")?;
    std::fs::create_dir_all("/run/netns")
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
            "link set lo up".into(),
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
