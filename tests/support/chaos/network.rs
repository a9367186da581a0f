//! The network: a bridge in a namespace of its own, one namespace for every node with its own
//! address, and this process, with all clients and the DNS server, in another one.
//!
//! Everything hangs on a private mount namespace: when the last process in it has ended, however it
//! ended, the kernel takes all namespaces, links and rules away. Nothing has to be cleaned up.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use redis_hive::cli::dev::nodes::{PEER_PORT, REDIS_PORT};

use super::lock;

/// Where the clients and the DNS server are.
pub const CLIENTS_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 250);
/// Set in the process that already is where it belongs.
const IN_NAMESPACE_VAR: &str = "HIVE_CHAOS_INSIDE";
/// What has to be there, and the package that has it.
const REQUIRED_TOOLS: [(&str, &str); 3] =
    [("ip", "iproute2"), ("nft", "nftables"), ("unshare", "util-linux")];

/// The address of a node.
pub fn node_ip(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

/// A second address of a node, on a wire that no fault touches: what the suite watches through.
pub fn monitor_ip(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 78, host, 2)
}

/// How this process gets its namespaces.
///
/// # Errors
///
/// What is missing, in words.
pub fn find_launcher() -> Result<&'static [&'static str], String> {
    const LAUNCHERS: [&[&str]; 3] = [
        &["unshare", "--net", "--mount"],
        &["unshare", "--map-root-user", "--net", "--mount"],
        &["sudo", "-n", "-E", "unshare", "--net", "--mount"],
    ];
    // The last thing that is needed and that a user namespace may forbid.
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

/// Goes on in new namespaces: replaces this process by one that runs the same command there.
/// Returns at once in that one.
///
/// # Errors
///
/// What is missing, in words.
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

/// A folder in memory, so that a slow disk stops nobody; it goes with the process.
pub fn mount_tmpfs(dir: &Path) -> io::Result<()> {
    run_program("mount", &["-t", "tmpfs", "redis-hive-chaos", &dir.to_string_lossy()], "")
}

/// `ip` and `nft` may be where only root's PATH leads.
fn path_with_sbin() -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    path
}

/// Names of namespaces are files under /run/netns: ours are to be seen by nobody else.
fn prepare_namespaces() -> io::Result<()> {
    run_program("mount", &["-t", "tmpfs", "redis-hive-chaos", "/run"], "")?;
    std::fs::create_dir_all("/run/netns")
}

/// The wires of one hive; they go with the value. One at a time.
pub struct VirtualNetwork {
    faults: Arc<Mutex<NetworkFaults>>,
    hosts: Vec<u8>,
}

impl VirtualNetwork {
    /// A bridge with this process on it, and no node.
    pub fn new() -> io::Result<Self> {
        let network = Self { faults: Arc::default(), hosts: Vec::new() };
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

    /// Adds a node's namespace with its address.
    pub fn add(&mut self, host: u8) -> io::Result<()> {
        let local_ip = Ipv4Addr::new(10, 78, host, 1);
        self.hosts.push(host);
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
        ])
    }

    /// Takes a node's namespace away. Its processes must have ended.
    pub fn remove(&mut self, host: u8) -> io::Result<()> {
        self.hosts.retain(|h| *h != host);
        self.update(|net| net.remove_host(host))?;
        let lines = [
            format!("-n bridge link del p{host}"),
            format!("link del w{host}"),
            format!("netns del n{host}"),
        ];
        run_ip_ignoring_errors(&lines);
        Ok(())
    }

    /// To look at from other threads.
    pub fn shared_faults(&self) -> Arc<Mutex<NetworkFaults>> {
        Arc::clone(&self.faults)
    }

    /// Breaks or mends something, in one step.
    pub fn update(&self, change: impl FnOnce(&mut NetworkFaults)) -> io::Result<()> {
        let mut net = lock(&self.faults);
        let before = net.clone();
        change(&mut net);
        if *net == before {
            return Ok(());
        }
        net.changed_at = Some(Instant::now());
        // Breaking counts from before it is done, mending from after it: both are under the lock.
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
        for host in &self.hosts {
            lines.push(format!("netns del n{host}"));
            lines.push(format!("link del w{host}"));
        }
        run_ip_ignoring_errors(&lines);
    }
}

/// Which connections between two nodes are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    /// Every packet.
    All,
    /// The peer protocol, whoever dialled.
    Peer,
    /// Redis, whoever dialled.
    Redis,
    /// What goes to the port of Redis there; connections the other way live.
    RedisInbound,
}

/// The state of all wires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkFaults {
    /// From, to, and what does not pass.
    pub cuts: BTreeSet<(u8, u8, Ports)>,
    /// Percent of the packets from and to a node that are lost.
    pub loss: BTreeMap<u8, u8>,
    /// Nodes whose wire is pulled out: nobody is told.
    pub down: BTreeSet<u8>,
    /// Nodes whose processes do not run, or not all of them.
    pub stopped: BTreeSet<u8>,
    /// When a fault last began or ended.
    pub changed_at: Option<Instant>,
}

impl NetworkFaults {
    /// Cuts one direction.
    pub fn cut_one_way(&mut self, from: u8, to: u8, ports: Ports) {
        self.cuts.insert((from, to, ports));
    }

    /// Cuts everybody of one side from everybody of the other.
    pub fn cut(&mut self, one: &[u8], other: &[u8], ports: Ports) {
        for a in one {
            for b in other.iter().filter(|b| *b != a) {
                self.cut_one_way(*a, *b, ports);
                self.cut_one_way(*b, *a, ports);
            }
        }
    }

    /// Mends all wires.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.loss.clear();
        self.down.clear();
    }

    /// The node is gone.
    pub fn remove_host(&mut self, host: u8) {
        self.cuts.retain(|(from, to, _)| *from != host && *to != host);
        self.loss.remove(&host);
        self.down.remove(&host);
        self.stopped.remove(&host);
    }

    /// Whether nothing at all is between two nodes.
    pub fn is_connected(&self, a: u8, b: u8) -> bool {
        let is_healthy = |h| !self.down.contains(&h) && !self.loss.contains_key(&h);
        let between = |(f, t, _): &(u8, u8, Ports)| (*f, *t) == (a, b) || (*f, *t) == (b, a);
        is_healthy(a) && is_healthy(b) && !self.cuts.iter().any(between)
    }

    /// The nodes that reach each other over whole links and over nodes that run, `from` included.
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

    /// The rules of the bridge, which replace the former ones in one step.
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

/// The command that runs `program` with `args` inside a node's namespace; it replaces itself, so
/// that the process id stays.
pub fn netns_args(host: u8, program: &Path, args: Vec<OsString>) -> Vec<OsString> {
    let mut all: Vec<OsString> = ["netns", "exec", &format!("n{host}")].map(OsString::from).into();
    all.push(program.into());
    all.extend(args);
    all
}

/// Loads rules in a namespace.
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

/// Like [`run_ip`], for links and namespaces that may be gone already.
fn run_ip_ignoring_errors(lines: &[String]) {
    for line in lines.chunks(1) {
        let _ = run_ip(line);
    }
}

fn run_program(program: &str, args: &[&str], input: &str) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that does not read closes it early.
        let _ = stdin.write_all(input.as_bytes());
    }
    let out = child.wait_with_output()?;
    if out.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{program}: {}", String::from_utf8_lossy(&out.stderr).trim())))
}
