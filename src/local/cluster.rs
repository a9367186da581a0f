//! A Redis Cluster on this machine. Each node has its own loopback address, and starts its Redis
//! with the script of the chart.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use hive_cluster::identity::Shard;
use hive_cluster::status::{ClusterStatus, STATUS_PATH};
use hive_http::client::fetch;
use hive_net::random_u64;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::node_processes::NodeProcesses;
use crate::nodes::{HTTP_PORT, LoopbackNetwork, NodePart, REDIS_PORT, TempDir, create_private_dir};
use crate::process::ChildProcess;

/// How long a sidecar may take to send its status before the next one is asked.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of a [`LocalCluster`]. A change affects the processes that start afterwards.
#[derive(Clone, Debug)]
pub struct LocalClusterOptions {
    /// The `redis-hive` program.
    pub exe: PathBuf,
    pub redis_server: PathBuf,
    pub nodes_per_shard: u8,
    /// The sidecars look for nodes at the addresses that end in 1 up to this number.
    pub addresses: u8,
    /// Lines for the configuration of every Redis.
    pub redis_conf: String,
    /// Variables for every Redis and sidecar, as `NAME=VALUE`. They override those of the cluster.
    pub env: Vec<String>,
    pub sidecar_args: Vec<String>,
}

/// Dropping this value kills every process and deletes every file. The thread that starts the nodes
/// must live as long as they do.
pub struct LocalCluster {
    pub options: LocalClusterOptions,
    pub nodes: Vec<ClusterNode>,
    network: LoopbackNetwork,
    dir: TempDir,
    runtime: Runtime,
}

/// A Redis and its sidecar. While both are stopped, the node may get another address or machine.
pub struct ClusterNode {
    pub name: String,
    pub shard: Shard,
    pub ip: Ipv4Addr,
    pub machine: String,
    /// Variables of this node alone, as `NAME=VALUE`.
    pub env: Vec<String>,
    /// Holds the logs, and the volume as `data`.
    pub dir: PathBuf,
    processes: NodeProcesses,
}

impl Deref for ClusterNode {
    type Target = NodeProcesses;

    fn deref(&self) -> &NodeProcesses {
        &self.processes
    }
}

impl DerefMut for ClusterNode {
    fn deref_mut(&mut self) -> &mut NodeProcesses {
        &mut self.processes
    }
}

impl LocalCluster {
    /// Reserves a network, and adds the nodes of `shards` shards without starting them.
    ///
    /// # Errors
    ///
    /// No network is free, or a file cannot be written.
    pub fn new(options: LocalClusterOptions, shards: Shard) -> io::Result<LocalCluster> {
        LocalCluster::in_network(options, shards, LoopbackNetwork::reserve_random()?)
    }

    /// Like [`LocalCluster::new`], in this network.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn in_network(
        options: LocalClusterOptions,
        shards: Shard,
        network: LoopbackNetwork,
    ) -> io::Result<LocalCluster> {
        let dir = TempDir::new()?;
        fs::write(dir.path.join("start-redis.sh"), hive_cluster::START_SCRIPT)?;
        fs::write(dir.path.join("secret"), format!("{:016x}{:016x}", random_u64(), random_u64()))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut cluster = LocalCluster { options, nodes: Vec::new(), network, dir, runtime };
        cluster.set_shards(shards)?;
        (0..shards).for_each(|shard| cluster.add_shard(shard));
        Ok(cluster)
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    #[must_use]
    pub fn ip(&self, host: u8) -> Ipv4Addr {
        self.network.ip(host)
    }

    /// Changes the wanted number of shards on all nodes.
    ///
    /// # Errors
    ///
    /// The file cannot be written.
    pub fn set_shards(&self, shards: Shard) -> io::Result<()> {
        fs::write(self.dir().join("shards.new"), shards.to_string())?;
        fs::rename(self.dir().join("shards.new"), self.dir().join("shards"))
    }

    /// Adds the nodes of a shard at the next addresses, without starting them.
    pub fn add_shard(&mut self, shard: Shard) {
        for member in 0..self.options.nodes_per_shard {
            let (name, host) = (format!("shard{shard}-{member}"), self.nodes.len() as u8 + 1);
            let (ip, dir, machine) = (self.ip(host), self.dir().join(&name), String::new());
            self.nodes.push(ClusterNode {
                name,
                shard,
                ip,
                machine,
                env: Vec::new(),
                dir,
                processes: NodeProcesses::default(),
            });
        }
    }

    /// The variables of both processes of a node, as arguments of `env`.
    #[must_use]
    pub fn env(&self, node: &ClusterNode) -> Vec<String> {
        let peers = (1..=self.options.addresses).map(|host| self.ip(host).to_string());
        let (dir, node_dir) = (self.dir().display(), node.dir.display());
        let own = [
            "HIVE_NAME=dev".to_owned(),
            format!("HIVE_SHARD={}", node.shard),
            format!("HIVE_SHARDS_FILE={dir}/shards"),
            format!("HIVE_NODES_PER_SHARD={}", self.options.nodes_per_shard),
            format!("HIVE_SECRET_FILE={dir}/secret"),
            format!("HIVE_PEER={}", peers.collect::<Vec<_>>().join(",")),
            format!("HIVE_POD_NAME={}", node.name),
            format!("HIVE_MACHINE_NAME={}", node.machine),
            format!("HIVE_ADVERTISE={}", node.ip),
            format!("HIVE_BIND={}", node.ip),
            format!("HIVE_REDIS={}:{REDIS_PORT}", node.ip),
            format!("REDIS_SERVER={}", self.options.redis_server.display()),
            format!("REDIS_CONF_DIR={node_dir}"),
            format!("REDIS_DATA={node_dir}/data"),
        ];
        own.into_iter().chain(self.options.env.iter().chain(&node.env).cloned()).collect()
    }

    /// Starts the selected processes of the node with this index, unless they are running.
    ///
    /// # Errors
    ///
    /// There is no such node, or a process does not start.
    pub fn start(&mut self, index: usize, part: NodePart) -> io::Result<()> {
        let env = self.env(self.nodes.get(index).ok_or(io::ErrorKind::NotFound)?);
        let (options, node) = (&self.options, &mut self.nodes[index]);
        let launch = |command: Vec<String>, log| {
            ChildProcess::start(&options.exe, Path::new("env"), env.iter().chain(&command), log)
        };
        create_private_dir(&node.dir.join("data"))?;
        if part != NodePart::Sidecar && !node.is_running(NodePart::Redis) {
            // Without a source address, Redis would connect to other nodes as 127.0.0.1.
            let conf =
                format!("bind {0}\nbind-source-addr {0}\n{1}\n", node.ip, options.redis_conf);
            fs::write(node.dir.join("redis.conf"), conf)?;
            let script = self.dir.path.join("start-redis.sh").display().to_string();
            node.redis = Some(launch(vec!["sh".into(), script], node.dir.join("redis.log"))?);
        }
        if part != NodePart::Redis && !node.is_running(NodePart::Sidecar) {
            let command = [options.exe.display().to_string(), "cluster".to_owned()];
            let command = command.into_iter().chain(options.sidecar_args.iter().cloned());
            node.sidecar = Some(launch(command.collect(), node.dir.join("hive.log"))?);
        }
        Ok(())
    }

    /// The status from the first sidecar that answers.
    pub fn status(&mut self) -> Option<ClusterStatus> {
        self.nodes.iter_mut().find_map(|node| {
            node.processes(NodePart::Sidecar).find(|sidecar| !sidecar.is_frozen())?;
            let addr = SocketAddr::from((node.ip, HTTP_PORT)).to_string();
            let request = fetch(&addr, "GET", STATUS_PATH, "", None);
            let answer = self.runtime.block_on(async { timeout(STATUS_TIMEOUT, request).await });
            serde_json::from_str(&answer.ok()?.ok()??.body).ok()
        })
    }
}
