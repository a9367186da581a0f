//! Nodes on this machine, with real Redis servers and sidecars. Each node has its own loopback
//! address and uses the default ports.
//!
//! All functions block. `dev` and the tests with real servers call them from ordinary threads.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use super::launch::{
    HTTP_PORT, LocalHiveOptions, PEER_PORT, PROXY_PORT, READ_PORT, REDIS_PORT, base_sidecar_args,
    find_redis_server,
};
use super::launch::{
    LoopbackNetwork, TempDir, create_private_dir, ensure_ports_free, launch_redis, launch_sidecar,
};
use super::process::ChildProcess;

/// Selects processes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodePart {
    /// The Redis server.
    Redis,
    /// The sidecar.
    Sidecar,
    /// Both.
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

/// A node: the last byte of its address and its two processes.
#[derive(Debug)]
pub struct LocalNode {
    host: u8,
    pub(super) ip: Ipv4Addr,
    pub(super) dir: PathBuf,
    redis: Option<ChildProcess>,
    sidecar: Option<ChildProcess>,
    pub(super) sidecar_args: Vec<String>,
    pub(super) redis_args: Vec<String>,
}

impl LocalNode {
    /// The last byte of its address.
    #[must_use]
    pub fn host(&self) -> u8 {
        self.host
    }

    /// Its address.
    #[must_use]
    pub fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// A port of it.
    #[must_use]
    pub fn addr(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.ip, port))
    }

    /// Whether the process was started and has not ended. [`NodePart::Both`]: whether both are running.
    pub fn is_running(&mut self, part: NodePart) -> bool {
        let is_up = |process: &mut Option<ChildProcess>| {
            process.as_mut().is_some_and(|process| process.exit_status().is_none())
        };
        (!part.includes_redis() || is_up(&mut self.redis))
            && (!part.includes_sidecar() || is_up(&mut self.sidecar))
    }

    /// Whether one of the processes that `part` names was stopped with SIGSTOP.
    #[must_use]
    pub fn is_frozen(&self, part: NodePart) -> bool {
        let is_stopped =
            |process: &Option<ChildProcess>| process.as_ref().is_some_and(ChildProcess::is_frozen);
        (part.includes_redis() && is_stopped(&self.redis))
            || (part.includes_sidecar() && is_stopped(&self.sidecar))
    }

    /// The ids of the running processes, Redis first.
    pub fn pids(&mut self) -> Vec<u32> {
        let running_pid =
            |process: &mut ChildProcess| process.exit_status().is_none().then(|| process.id());
        [&mut self.redis, &mut self.sidecar]
            .into_iter()
            .filter_map(|process| process.as_mut().and_then(running_pid))
            .collect()
    }

    /// The log file of the sidecar, for all its starts.
    #[must_use]
    pub fn sidecar_log(&self) -> PathBuf {
        self.dir.join("hive.log")
    }

    /// The log file of Redis, for all its starts.
    #[must_use]
    pub fn redis_log(&self) -> PathBuf {
        self.dir.join("redis.log")
    }

    /// The selected processes that were started.
    fn processes(&mut self, part: NodePart) -> impl Iterator<Item = &mut ChildProcess> {
        let redis = self.redis.as_mut().filter(|_| part.includes_redis());
        let sidecar = self.sidecar.as_mut().filter(|_| part.includes_sidecar());
        redis.into_iter().chain(sidecar)
    }
}

/// All nodes of a test setup. Dropping it kills every process and deletes every file. The thread
/// that starts the nodes must live as long as they do (see [`ChildProcess::start`]).
pub struct LocalHive {
    options: LocalHiveOptions,
    network: LoopbackNetwork,
    dir: TempDir,
    nodes: Vec<LocalNode>,
}

impl LocalHive {
    /// Prepares a setup without nodes.
    ///
    /// # Errors
    ///
    /// The network is not free, or the directory cannot be created.
    pub fn new(options: LocalHiveOptions) -> io::Result<Self> {
        let network = match options.network {
            Some(prefix) => LoopbackNetwork::reserve(prefix, 1)?,
            None => LoopbackNetwork::reserve_random()?,
        };
        let dir = TempDir::new()?;
        Ok(Self { options, network, dir, nodes: Vec::new() })
    }

    /// The directory with all files.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    /// The settings.
    #[must_use]
    pub fn options(&self) -> &LocalHiveOptions {
        &self.options
    }

    /// The settings of processes that start from now on.
    pub fn options_mut(&mut self) -> &mut LocalHiveOptions {
        &mut self.options
    }

    /// Lets sidecars that start from now on find these nodes by their addresses, without DNS.
    pub fn set_peers(&mut self, hosts: impl IntoIterator<Item = u8>) {
        let peers = hosts.into_iter().map(|host| format!("--peer={}", self.network.ip(host)));
        self.options.sidecar_args.extend(peers);
    }

    /// The address with this last byte.
    #[must_use]
    pub fn ip(&self, host: u8) -> Ipv4Addr {
        self.network.ip(host)
    }

    /// All nodes in the order of their first start, without removed ones.
    #[must_use]
    pub fn nodes(&self) -> &[LocalNode] {
        &self.nodes
    }

    /// All nodes, for changes.
    pub fn nodes_mut(&mut self) -> &mut [LocalNode] {
        &mut self.nodes
    }

    /// The node with this last byte.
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
    /// As [`LocalHive::start_with`].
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
        let to_owned = |args: &[&str]| args.iter().map(|arg| (*arg).to_owned()).collect();
        self.nodes.push(LocalNode {
            host,
            ip,
            dir,
            redis: None,
            sidecar: None,
            sidecar_args: to_owned(sidecar_args),
            redis_args: to_owned(redis_args),
        });
        self.restart(host, NodePart::Both)
    }

    /// Starts the selected processes that are not running. Redis starts empty and detached.
    ///
    /// # Errors
    ///
    /// No such node, or a process does not start.
    pub fn restart(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        let options = self.options.clone();
        let node = self.node(host)?;
        if part.includes_redis() && !node.is_running(NodePart::Redis) {
            node.redis = Some(launch_redis(&options, node)?);
        }
        if part.includes_sidecar() && !node.is_running(NodePart::Sidecar) {
            node.sidecar = Some(launch_sidecar(&options, node)?);
        }
        Ok(())
    }

    /// Sends SIGKILL and waits for the end.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn kill(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        // Suspend both first, so that they end at the same moment, as in a power failure.
        let node = self.node(host)?;
        if part == NodePart::Both {
            node.processes(part).for_each(ChildProcess::freeze);
        }
        node.processes(part).for_each(ChildProcess::kill);
        Ok(())
    }

    /// Sends SIGTERM, and waits at most `limit` for the end. Returns `Ok(false)` if something is
    /// still running. With both, Redis receives its signal after the sidecar has ended, as in a
    /// pod.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn stop(&mut self, host: u8, part: NodePart, timeout: Duration) -> io::Result<bool> {
        let mut order = Vec::new();
        order.extend(part.includes_sidecar().then_some(NodePart::Sidecar));
        order.extend(part.includes_redis().then_some(NodePart::Redis));
        let node = self.node(host)?;
        for next_part in order {
            for process in node.processes(next_part) {
                process.terminate();
                if process.wait(timeout).is_none() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// SIGSTOP.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn freeze(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.node(host)?.processes(part).for_each(ChildProcess::freeze);
        Ok(())
    }

    /// SIGCONT.
    ///
    /// # Errors
    ///
    /// No such node.
    pub fn thaw(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.node(host)?.processes(part).for_each(ChildProcess::thaw);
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
        // All at the same time, so that no remaining node starts an election.
        for node in &mut self.nodes {
            node.processes(NodePart::Both).for_each(ChildProcess::freeze);
        }
        self.nodes.clear();
    }
}
