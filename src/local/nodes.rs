//! Starts, stops and freezes nodes on this machine, with real Redis servers and sidecars. Each node
//! has its own loopback address and uses the default ports. A node is identified by its `host`: the
//! last byte of its address.
//!
//! All functions block. `dev`, the tests and the benchmarks call them from ordinary threads.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use hive_net::random_u64;
use tokio::net::TcpSocket;

use crate::node_processes::NodeProcesses;
use crate::process::ChildProcess;

pub const REDIS_PORT: u16 = 6379;
/// The port of the write endpoint.
pub const PROXY_PORT: u16 = 6380;
/// The port of the read endpoint.
pub const READ_PORT: u16 = 6381;
pub const PEER_PORT: u16 = 6390;
pub const HTTP_PORT: u16 = 6391;
/// The working directory of Redis, in the directory of its node.
const DATA_DIR: &str = "redis";

/// The flags with which every Redis starts. They make it a replica of an address where nothing
/// listens, so that an empty Redis never starts as a master, and they switch persistence off.
pub const BOOT_FENCE: [&str; 17] = [
    "--replicaof",
    "127.0.0.1",
    "1",
    "--replica-serve-stale-data",
    "no",
    "--save",
    "",
    "--appendonly",
    "no",
    "--repl-diskless-sync",
    "yes",
    "--repl-diskless-sync-delay",
    "0",
    "--repl-backlog-ttl",
    "0",
    "--rdb-del-sync-files",
    "yes",
];

/// The settings of a [`LocalHive`].
#[derive(Clone)]
pub struct LocalHiveOptions {
    /// The `redis-hive` program, for sidecars and for `dev --guard`.
    pub exe: PathBuf,
    /// The `redis-server` or `valkey-server` binary.
    pub redis_server: PathBuf,
    /// The first three bytes of all addresses. `None` chooses a random network in 127.0.0.0/8 whose
    /// addresses ending in 1, 2 and 3 are free.
    pub network: Option<[u8; 3]>,
    /// Additional arguments for every sidecar.
    pub sidecar_args: Vec<String>,
    /// Additional variables for every sidecar.
    pub sidecar_env: Vec<(&'static str, String)>,
    /// Additional arguments for every Redis.
    pub redis_args: Vec<String>,
    /// Runs the nodes with `--persistence aof`, so that a restarted Redis has its data. The
    /// arguments must name the members.
    pub persistence: bool,
}

impl LocalHiveOptions {
    /// Options with a random free network and no additional arguments.
    #[must_use]
    pub fn new(exe: PathBuf, redis_server: PathBuf) -> Self {
        let (sidecar_args, sidecar_env, redis_args) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            exe,
            redis_server,
            network: None,
            sidecar_args,
            sidecar_env,
            redis_args,
            persistence: false,
        }
    }
}

/// The nodes of a hive on this machine. Dropping this value kills every process and deletes every
/// file. The thread that starts the nodes must live as long as they do (see
/// [`ChildProcess::start`]).
pub struct LocalHive {
    options: LocalHiveOptions,
    network: LoopbackNetwork,
    dir: TempDir,
    nodes: Vec<LocalNode>,
}

impl LocalHive {
    /// Reserves the network and creates the directory. No node is started yet.
    ///
    /// # Errors
    ///
    /// The network is not free, or the directory cannot be created.
    pub fn new(options: LocalHiveOptions) -> io::Result<Self> {
        let network = match options.network {
            Some(prefix) => LoopbackNetwork::reserve(prefix, 1)?,
            None => LoopbackNetwork::reserve_random()?,
        };
        Self::in_network(options, network)
    }

    /// Like [`LocalHive::new`], in a network that the caller has reserved.
    ///
    /// # Errors
    ///
    /// The directory cannot be created.
    pub fn in_network(options: LocalHiveOptions, network: LoopbackNetwork) -> io::Result<Self> {
        let dir = TempDir::new()?;
        Ok(Self { options, network, dir, nodes: Vec::new() })
    }

    /// The temporary directory with the logs and data of all nodes.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    #[must_use]
    pub fn options(&self) -> &LocalHiveOptions {
        &self.options
    }

    /// Changes to the options only affect processes that start afterwards.
    pub fn options_mut(&mut self) -> &mut LocalHiveOptions {
        &mut self.options
    }

    /// Lets sidecars that start from now on find these nodes by their addresses, without DNS.
    pub fn set_peers(&mut self, hosts: impl IntoIterator<Item = u8>) {
        let peers = hosts.into_iter().map(|host| format!("--peer={}", self.network.ip(host)));
        self.options.sidecar_args.extend(peers);
    }

    #[must_use]
    pub fn ip(&self, host: u8) -> Ipv4Addr {
        self.network.ip(host)
    }

    /// All nodes in the order of their first start, without removed ones.
    #[must_use]
    pub fn nodes(&self) -> &[LocalNode] {
        &self.nodes
    }

    pub fn nodes_mut(&mut self) -> &mut [LocalNode] {
        &mut self.nodes
    }

    /// Finds a node by the last byte of its address.
    ///
    /// # Errors
    ///
    /// `NotFound` if there is no such node.
    pub fn node(&mut self, host: u8) -> io::Result<&mut LocalNode> {
        let not_found = || io::Error::new(io::ErrorKind::NotFound, format!("no node {host}"));
        self.nodes.iter_mut().find(|n| n.host == host).ok_or_else(not_found)
    }

    /// Starts an empty node.
    ///
    /// # Errors
    ///
    /// A port is in use, the node exists, or a process does not start.
    pub fn start(&mut self, host: u8) -> io::Result<()> {
        self.start_with(host, &[], &[])
    }

    /// Starts an empty node with additional arguments, which later starts use too.
    ///
    /// # Errors
    ///
    /// A port is in use, the node exists, or a process does not start.
    pub fn start_with(
        &mut self,
        host: u8,
        sidecar_args: &[&str],
        redis_args: &[&str],
    ) -> io::Result<()> {
        if self.nodes.iter().any(|n| n.host == host) {
            return Err(io::Error::other(format!("node {host} exists")));
        }
        let ip = self.ip(host);
        ensure_ports_free(ip)?;
        let dir = self.dir.path.join(format!("node-{host}"));
        create_private_dir(&dir)?;
        let _ = fs::remove_dir_all(dir.join(DATA_DIR));
        let to_owned = |args: &[&str]| args.iter().map(|arg| (*arg).to_owned()).collect();
        let (sidecar_args, redis_args) = (to_owned(sidecar_args), to_owned(redis_args));
        self.nodes.push(LocalNode { sidecar_args, redis_args, ..LocalNode::new(ip, dir) });
        self.restart(host, NodePart::Both)
    }

    /// Starts the selected processes that are not running. Redis starts detached, and empty unless
    /// the hive has [`LocalHiveOptions::persistence`].
    ///
    /// # Errors
    ///
    /// No such node, or a process does not start.
    pub fn restart(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        let options = self.options.clone();
        self.node(host)?.start(&options, part)
    }

    /// Sends SIGKILL and waits for the processes to end.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn kill(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.node(host)?.kill(part);
        Ok(())
    }

    /// See [`NodeProcesses::stop`].
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn stop(&mut self, host: u8, part: NodePart, timeout: Duration) -> io::Result<bool> {
        Ok(self.node(host)?.stop(part, timeout))
    }

    /// Suspends the processes with SIGSTOP. Their sockets stay open, as on a machine that hangs.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn freeze(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.node(host)?.freeze(part);
        Ok(())
    }

    /// Resumes suspended processes with SIGCONT.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn thaw(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.node(host)?.thaw(part);
        Ok(())
    }

    /// Kills both processes of a node and forgets it, so that a new one can start at its address.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn remove(&mut self, host: u8) -> io::Result<()> {
        self.kill(host, NodePart::Both)?;
        self.nodes.retain(|n| n.host != host);
        Ok(())
    }
}

impl Drop for LocalHive {
    fn drop(&mut self) {
        // Suspend all processes before any is killed, so that no remaining node starts an election.
        for node in &mut self.nodes {
            node.freeze(NodePart::Both);
        }
        self.nodes.clear();
    }
}

/// A Redis and a sidecar at one address.
#[derive(Debug)]
pub struct LocalNode {
    host: u8,
    ip: Ipv4Addr,
    dir: PathBuf,
    processes: NodeProcesses,
    /// Additional arguments for the next start of this sidecar.
    pub sidecar_args: Vec<String>,
    /// Additional arguments for the next start of this Redis.
    pub redis_args: Vec<String>,
    /// A name of `ip netns`. As in a pod, both processes listen on all addresses of that namespace.
    pub namespace: Option<String>,
}

impl LocalNode {
    /// A node that is not started yet, with its files in `dir`.
    #[must_use]
    pub fn new(ip: Ipv4Addr, dir: PathBuf) -> Self {
        let (processes, sidecar_args, redis_args) = Default::default();
        Self { host: ip.octets()[3], ip, dir, processes, sidecar_args, redis_args, namespace: None }
    }

    /// Starts the selected processes that are not running.
    ///
    /// # Errors
    ///
    /// A process does not start.
    pub fn start(&mut self, options: &LocalHiveOptions, part: NodePart) -> io::Result<()> {
        if part.includes_redis() && !self.is_running(NodePart::Redis) {
            self.redis = Some(launch_redis(options, self)?);
        }
        if part.includes_sidecar() && !self.is_running(NodePart::Sidecar) {
            self.sidecar = Some(launch_sidecar(options, self)?);
        }
        Ok(())
    }

    /// The program and the arguments that run `program` in the namespace of this node.
    fn command<'a>(&self, program: &'a Path, args: Vec<OsString>) -> (&'a Path, Vec<OsString>) {
        let Some(name) = &self.namespace else { return (program, args) };
        let first = ["netns".into(), "exec".into(), name.into(), program.into()];
        (Path::new("ip"), first.into_iter().chain(args).collect())
    }

    #[must_use]
    pub fn host(&self) -> u8 {
        self.host
    }

    #[must_use]
    pub fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    #[must_use]
    pub fn addr(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.ip, port))
    }

    /// The log file of the sidecar. Every restart appends to it.
    #[must_use]
    pub fn sidecar_log(&self) -> PathBuf {
        self.dir.join("hive.log")
    }

    /// The log file of Redis. Every restart appends to it.
    #[must_use]
    pub fn redis_log(&self) -> PathBuf {
        self.dir.join("redis.log")
    }
}

impl Deref for LocalNode {
    type Target = NodeProcesses;

    fn deref(&self) -> &NodeProcesses {
        &self.processes
    }
}

impl DerefMut for LocalNode {
    fn deref_mut(&mut self) -> &mut NodeProcesses {
        &mut self.processes
    }
}

/// Selects which of a node's two processes an operation affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodePart {
    Redis,
    Sidecar,
    Both,
}

impl NodePart {
    fn includes_redis(self) -> bool {
        self != Self::Sidecar
    }

    fn includes_sidecar(self) -> bool {
        self != Self::Redis
    }
}

/// Finds `redis-server`, or else `valkey-server`, in PATH.
///
/// # Errors
///
/// Neither is found. The message says how to install one.
pub fn find_redis_server() -> Result<PathBuf, String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    ["redis-server", "valkey-server"]
        .iter()
        .flat_map(|name| std::env::split_paths(&path).map(move |dir| dir.join(name)))
        .find(|candidate| candidate.is_file())
        .ok_or_else(|| {
            "neither redis-server nor valkey-server is in PATH; install one, for example with \
             `sudo apt-get install redis-server` (or `dnf install valkey`)"
                .to_owned()
        })
}

fn launch_redis(options: &LocalHiveOptions, node: &LocalNode) -> io::Result<ChildProcess> {
    let data_dir = node.dir.join(DATA_DIR);
    if !options.persistence {
        let _ = fs::remove_dir_all(&data_dir);
    }
    create_private_dir(&data_dir)?;
    let mut args: Vec<OsString> = Vec::new();
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--port", &REDIS_PORT.to_string());
    let bind = if node.namespace.is_some() { Ipv4Addr::UNSPECIFIED } else { node.ip };
    push("--bind", &bind.to_string());
    // All loopback connections come from 127.0.0.1, so the master would list every replica under
    // that address.
    push("--replica-announce-ip", &node.ip.to_string());
    push("--protected-mode", "no");
    push("--dir", &data_dir.to_string_lossy());
    args.extend(BOOT_FENCE.iter().map(OsString::from));
    if options.persistence {
        args.extend(["--appendonly", "yes", "--dbfilename", "full-sync.rdb"].map(OsString::from));
    }
    args.extend(options.redis_args.iter().chain(&node.redis_args).map(OsString::from));
    let (program, args) = node.command(&options.redis_server, args);
    ChildProcess::start(&options.exe, program, args, node.redis_log())
}

/// Starts the sidecar of a node. A `--redis` among the additional arguments replaces the default,
/// because clap rejects a repeated flag.
fn launch_sidecar(options: &LocalHiveOptions, node: &LocalNode) -> io::Result<ChildProcess> {
    let mut args = match node.namespace {
        Some(_) => {
            ["run", "--bind=0.0.0.0", "--advertise", &node.ip.to_string()].map(Into::into).into()
        }
        None => base_sidecar_args(node.ip),
    };
    let extra_args = || options.sidecar_args.iter().chain(&node.sidecar_args);
    if extra_args().any(|arg| arg == "--redis")
        && let Some(index) = args.iter().position(|arg| arg == "--redis")
    {
        args.drain(index..index + 2);
    }
    if options.persistence {
        args.extend(["--persistence=aof", "--data-dir"].map(OsString::from));
        args.push(node.dir.join(DATA_DIR).into());
    }
    args.extend(extra_args().map(OsString::from));
    let LocalHiveOptions { exe, sidecar_env, .. } = options;
    let (program, args) = node.command(exe, args);
    ChildProcess::start_with_env(exe, program, args, sidecar_env, node.sidecar_log())
}

/// The arguments of a sidecar at `ip`, without `--service` or `--peer`.
#[must_use]
pub fn base_sidecar_args(ip: Ipv4Addr) -> Vec<OsString> {
    let mut args: Vec<OsString> = vec!["run".into()];
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--advertise", &ip.to_string());
    push("--bind", &ip.to_string());
    push("--redis", &SocketAddr::from((ip, REDIS_PORT)).to_string());
    args
}

/// Checks that all ports of a node are free at this address.
///
/// # Errors
///
/// An error that names the first port in use.
fn ensure_ports_free(ip: Ipv4Addr) -> io::Result<()> {
    for port in [REDIS_PORT, PROXY_PORT, READ_PORT, PEER_PORT, HTTP_PORT] {
        // The socket does not listen. A process that another thread starts has it until `exec`, and
        // a listener would keep the port from the node for that time.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((ip, port).into()).map_err(|error| {
            io::Error::new(error.kind(), format!("port {port} of {ip} cannot be used: {error}"))
        })?;
    }
    Ok(())
}

/// A loopback network that is reserved while this value exists. A process listens on the default
/// ports of an address only while it has reserved the network, so that two `dev` or two tests never
/// take a port from each other, not even while a node is starting or dead.
#[derive(Debug)]
pub struct LoopbackNetwork {
    prefix: [u8; 3],
    /// A bound socket that serves as a lock on the network. Two processes that start together both
    /// see free TCP ports, but only one of them can bind this socket.
    _reservation: UdpSocket,
}

impl LoopbackNetwork {
    /// Reserves the network, and checks that the ports of its first `hosts` addresses are free.
    ///
    /// # Errors
    ///
    /// The network is reserved already, or a port is in use.
    pub fn reserve(prefix: [u8; 3], hosts: u8) -> io::Result<Self> {
        let [a, b, c] = prefix;
        let first = Ipv4Addr::new(a, b, c, 1);
        let reservation = UdpSocket::bind((first, PEER_PORT)).map_err(|error| {
            let reason = match error.kind() {
                io::ErrorKind::AddrInUse => format!("another `redis-hive dev` uses {first}"),
                _ => format!("{first} cannot be used: {error}"),
            };
            io::Error::new(error.kind(), reason)
        })?;
        let network = Self { prefix, _reservation: reservation };
        (1..=hosts).try_for_each(|host| ensure_ports_free(network.ip(host)))?;
        Ok(network)
    }

    /// Reserves a random network whose addresses ending in 1, 2 and 3 are free.
    ///
    /// # Errors
    ///
    /// No network was found.
    pub fn reserve_random() -> io::Result<Self> {
        let mut last_error = io::Error::from(io::ErrorKind::AddrInUse);
        for _ in 0..50 {
            let [b, c, ..] = random_u64().to_be_bytes();
            // Avoid 127.0.*, where the user's own servers listen.
            match Self::reserve([127, b.max(1), c], 3) {
                Ok(network) => return Ok(network),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    #[must_use]
    pub fn ip(&self, host: u8) -> Ipv4Addr {
        let [a, b, c] = self.prefix;
        Ipv4Addr::new(a, b, c, host)
    }
}

/// A directory that is deleted when the value is dropped, unless `HIVE_DEV_KEEP` is set.
pub(crate) struct TempDir {
    pub(crate) path: PathBuf,
}

impl TempDir {
    pub(crate) fn new() -> io::Result<Self> {
        let path = std::env::temp_dir().join(format!("redis-hive-{:016x}", random_u64()));
        create_private_dir(&path)?;
        Ok(Self { path })
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::env::var_os("HIVE_DEV_KEEP").is_none() {
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).recursive(true).create(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_with_a_listener_is_named() {
        let network = LoopbackNetwork::reserve_random().expect("a network is free");
        let ip = network.ip(1);
        let _listener = std::net::TcpListener::bind((ip, READ_PORT)).expect("the port is free");
        let error = ensure_ports_free(ip).expect_err("the port is in use");
        let names = [READ_PORT.to_string(), ip.to_string()];
        assert!(names.iter().all(|it| error.to_string().contains(it)), "{error}");
    }
}
