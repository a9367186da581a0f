//! A hive whose nodes run in network namespaces: its pods, its DNS, and whether it is stable.
//!
//! A node is named by its `host`, the last byte of its address.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_local::nodes::{HTTP_PORT, LocalHiveOptions, LocalNode, NodePart, PROXY_PORT, REDIS_PORT};
use hive_local::process::ChildProcess;
use redis::{ClientTlsConfig, TlsCertificates};
use serde_json::Value;

use super::disk::Disk;
use super::membership::Membership;
use super::monitor::Monitor;
use super::network;
use super::network::{VirtualNetwork, write_addr};
use super::workload::{LoadConfig, Workload};
use crate::agreement::{Agreement, has_agreed_role};
use crate::certificates::{CertFiles, CertificateAuthority, cert_file_contents};
use crate::client::ClientConfig;
use crate::dns::{SERVICE, ServiceDns};
use crate::hive::{fetch_status, use_start_script};
use crate::node_logs::find_panics;
use crate::process::exe;
use crate::servers::major_version;
use crate::service::Endpoints;
use crate::{http, wait};

/// A node that does not answer a status request or a write within this time counts as not stable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// The certificate lists the addresses of the hosts up to this one. Each new pod takes another host.
const MAX_TLS_HOST: u8 = 80;

/// What all nodes of a hive are started with.
#[derive(Clone, Debug)]
pub struct HiveSettings {
    pub server: PathBuf,
    /// More arguments for every sidecar.
    pub sidecar_args: Vec<String>,
    /// Whether the clients of this node share connections to the master.
    pub uses_shared_pool: fn(u8) -> bool,
    /// Whether the servers accept only TLS.
    pub tls: bool,
    /// `None` if the data is only in memory.
    pub volumes: Option<VolumeSettings>,
}

/// `--persistence aof`. `start-redis.sh` then starts every Redis.
#[derive(Clone, Copy, Debug)]
pub struct VolumeSettings {
    pub appendfsync: &'static str,
    /// Whether each pod has a [`Disk`] instead of a directory.
    pub real_disks: bool,
}

/// Dropping the hive ends its processes. The namespaces are removed with the last site.
pub struct ChaosHive {
    // Fields are dropped in this order, and processes must end before their namespaces are removed.
    nodes: BTreeMap<u8, Pod>,
    app_proxy: Option<(u8, ChildProcess)>,
    pub network: Arc<VirtualNetwork>,
    pub dns: ServiceDns,
    pub monitor: Monitor,
    pub service: Endpoints,
    /// The membership that new and updated pods get.
    pub membership: Membership,
    /// How clients connect to proxies and servers.
    pub client: ClientConfig,
    /// The files of all servers and sidecars, if they use TLS.
    pub certificates: Option<CertFiles>,
    pub settings: HiveSettings,
    dir: PathBuf,
}

impl ChaosHive {
    /// Creates the network and the DNS server, but no node. The nodes write their files into `dir`.
    pub fn new(settings: HiveSettings, dir: PathBuf) -> io::Result<Self> {
        std::fs::create_dir_all(&dir)?;
        let tls = settings.tls.then(|| write_certificates(&dir)).transpose()?;
        let client = ClientConfig { tls, ..ClientConfig::default() };
        let certificates = settings.tls.then(|| CertFiles::in_dir(&dir));
        Self::in_network(Arc::new(VirtualNetwork::new()?), settings, client, certificates, dir)
    }

    /// Another hive without nodes, in the same network and with the same settings.
    pub fn second_site(&self) -> io::Result<Self> {
        let dir = self.dir.join(format!("site-{}", self.network.next_host()));
        std::fs::create_dir_all(&dir)?;
        let (network, settings) = (Arc::clone(&self.network), self.settings.clone());
        Self::in_network(network, settings, self.client.clone(), self.certificates.clone(), dir)
    }

    fn in_network(
        network: Arc<VirtualNetwork>,
        settings: HiveSettings,
        client: ClientConfig,
        certificates: Option<CertFiles>,
        dir: PathBuf,
    ) -> io::Result<Self> {
        Ok(Self {
            nodes: BTreeMap::new(),
            app_proxy: None,
            dns: ServiceDns::start_on(network::CLIENTS_IP, SERVICE)?,
            monitor: Monitor::start(network.shared_faults(), client.clone()),
            network,
            service: Endpoints::default(),
            membership: Membership::default(),
            client,
            certificates,
            settings,
            dir,
        })
    }

    pub fn hosts(&self) -> Vec<u8> {
        self.nodes.keys().copied().collect()
    }

    /// The nodes that have a Redis.
    pub fn data_hosts(&self) -> Vec<u8> {
        self.hosts().into_iter().filter(|host| Some(*host) != self.membership.witness).collect()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Starts an empty pod at a new address, lists it in DNS, and returns its host.
    pub fn add(&mut self) -> io::Result<u8> {
        let host = self.network.add()?;
        self.dns.list(network::node_ip(host));
        let dir = self.dir.join(format!("node-{host}"));
        std::fs::create_dir_all(&dir)?;
        let mut node = LocalNode::new(network::node_ip(host), dir.clone());
        node.namespace = Some(format!("n{host}"));
        let has_disk = self.settings.volumes.is_some_and(|volumes| volumes.real_disks);
        let disk = has_disk.then(|| Disk::new(&self.data_dir(host))).transpose()?;
        self.nodes.insert(host, Pod { dir, node, server: self.settings.server.clone(), disk });
        self.recreate(host)?;
        Ok(host)
    }

    /// Starts a pod that has stopped at its old address, with the current settings and membership.
    pub fn recreate(&mut self, host: u8) -> io::Result<()> {
        self.pod_mut(host)?.node.sidecar_args = self.sidecar_args(host);
        self.restart(host, NodePart::Both)?;
        if Some(host) != self.membership.witness {
            self.service.add(write_addr(host));
        }
        Ok(())
    }

    fn sidecar_args(&self, host: u8) -> Vec<String> {
        let pool_mode = if (self.settings.uses_shared_pool)(host) { "shared" } else { "session" };
        let mut args = self.common_args();
        args.push(format!("--pool-mode={pool_mode}"));
        args.extend(self.certificates.iter().flat_map(CertFiles::sidecar_flags));
        args.extend(self.membership.flags(host));
        args.extend(self.settings.sidecar_args.iter().cloned());
        args
    }

    /// The flags of both a sidecar and an application proxy.
    fn common_args(&self) -> Vec<String> {
        let mut args = vec!["--log-format=text".to_owned()];
        args.extend([format!("--service={SERVICE}"), format!("--dns-server={}", self.dns.addr())]);
        args.extend(std::env::var("HIVE_CHAOS_LOG").map(|level| format!("--log-level={level}")));
        args
    }

    /// Starts `redis-hive proxy` in a namespace of its own. Later workloads connect to it.
    pub fn start_app_proxy(&mut self) -> io::Result<()> {
        let host = self.network.add()?;
        let args = ["proxy".to_owned(), format!("--listen=0.0.0.0:{PROXY_PORT}")];
        let args = args.into_iter().chain(self.common_args()).map(OsString::from).collect();
        self.app_proxy = Some((host, launch(host, &exe(), args, self.dir.join("proxy.log"))?));
        Ok(())
    }

    /// Starts clients of the application proxy if there is one, and otherwise of the nodes.
    pub fn start_load(&self, load_config: LoadConfig) -> Workload {
        let proxy = self.app_proxy.as_ref().map(|(host, _)| Endpoints::new(&[write_addr(*host)]));
        Workload::start(proxy.as_ref().unwrap_or(&self.service), &self.client, load_config)
    }

    /// Starts a server without a sidecar, and waits until it has loaded `data`, if any: an RDB
    /// file, or a directory with an AOF.
    pub fn start_plain_server(&self, data: Option<&Path>) -> io::Result<PlainServer> {
        let host = self.network.add()?;
        let dir = self.dir.join(format!("plain-{host}"));
        std::fs::create_dir_all(&dir)?;
        let rdb_file = dir.join("dump.rdb");
        let mut args = self.redis_args(host, PROXY_PORT);
        args.extend(["--dir".to_owned(), dir.display().to_string()]);
        match data {
            Some(volume) if volume.is_dir() => {
                copy_files(&volume.join("appendonlydir"), &dir.join("appendonlydir"))?;
                args.extend(["--appendonly", "yes"].map(String::from));
            }
            Some(file) => drop(std::fs::copy(file, &rdb_file)?),
            None => {}
        }
        args.extend(["--save", "", "--repl-diskless-sync-delay", "0"].map(String::from));
        let args = args.into_iter().map(OsString::from).collect();
        let _process = launch(host, &self.settings.server, args, dir.join("redis.log"))?;
        let server = PlainServer { host, rdb_file, client: self.client.clone(), _process };
        wait::try_within("the plain server has loaded its data", wait::TIMEOUT, || {
            redis::cmd("DBSIZE").exec(&mut server.connect()?)
        })
        .map_err(io::Error::other)?;
        Ok(server)
    }

    /// The arguments that all servers get.
    fn redis_args(&self, host: u8, port: u16) -> Vec<String> {
        let plain = || vec!["--port".to_owned(), port.to_string()];
        let mut args = self.certificates.as_ref().map_or_else(plain, |tls| tls.redis_flags(port));
        let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
        push("--bind", "0.0.0.0");
        // Writers read this setting to learn which server executed their command.
        push("--replica-announce-ip", &network::node_ip(host).to_string());
        push("--protected-mode", "no");
        // Digests need `DEBUG`. Redis 6 always allows it, and does not know this option.
        if major_version(&self.settings.server) >= 7 {
            push("--enable-debug-command", "yes");
        }
        args
    }

    /// The volume of a pod, if the hive has volumes.
    pub fn data_dir(&self, host: u8) -> PathBuf {
        self.dir.join(format!("node-{host}/redis"))
    }

    /// Gives a pod with a volume this server from the next start of its Redis on.
    pub fn set_server(&mut self, host: u8, server: &Path) -> io::Result<()> {
        self.pod_mut(host)?.server = server.to_owned();
        Ok(())
    }

    /// Sets whether the node's Redis gets the boot fence, the flags that make it start detached, at
    /// its next start.
    pub fn set_fenced(&mut self, host: u8, fenced: bool) {
        if let Some(pod) = self.nodes.get_mut(&host) {
            let undo = ["--replicaof", "no", "one", "--replica-serve-stale-data", "yes"];
            pod.node.redis_args = if fenced { Vec::new() } else { undo.map(String::from).into() };
        }
    }

    /// Starts the processes of `part` that do not run.
    pub fn restart(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        let has_redis = Some(host) != self.membership.witness;
        let (redis_args, volumes) = (self.redis_args(host, REDIS_PORT), self.settings.volumes);
        let pod = self.pod_mut(host)?;
        let mut options =
            LocalHiveOptions { redis_args, ..LocalHiveOptions::new(exe(), pod.server.clone()) };
        options.persistence = volumes.is_some();
        if let Some(VolumeSettings { appendfsync, .. }) = volumes
            && !pod.node.is_running(NodePart::Redis)
        {
            let settings = format!(" {}\n", options.redis_args.join(" ")).replace(" --", "\n");
            use_start_script(
                &mut options,
                &pod.dir,
                &settings,
                &format!("REDIS_APPENDFSYNC={appendfsync}"),
            );
        }
        if has_redis || part != NodePart::Redis {
            pod.node.start(&options, if has_redis { part } else { NodePart::Sidecar })?;
        }
        let pids = pod.pids();
        self.monitor.watch_node(host, pids, has_redis);
        self.update_network_state(host)
    }

    /// Kills the processes of `part` at the same moment.
    pub fn kill(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.node.kill(part);
        self.update_network_state(host)
    }

    /// Kills these pods at the same moment.
    pub fn kill_at_once(&mut self, hosts: &[u8]) -> io::Result<()> {
        self.freeze_at_once(hosts)?;
        hosts.iter().try_for_each(|host| self.kill(*host, NodePart::Both))
    }

    /// Cuts the power of these pods at the same moment. Their disks keep only what was synced.
    pub fn cut_power(&mut self, hosts: &[u8]) -> io::Result<()> {
        self.freeze_at_once(hosts)?;
        hosts.iter().try_for_each(|host| self.disk(*host)?.cut_power())?;
        self.kill_at_once(hosts)?;
        hosts.iter().try_for_each(|host| self.disk(*host)?.remount())
    }

    /// Ends these pods at the same moment: by a power cut if they have real disks.
    pub fn switch_off(&mut self, hosts: &[u8]) -> io::Result<()> {
        let has_disks = hosts.iter().all(|host| self.disk(*host).is_ok());
        if has_disks { self.cut_power(hosts) } else { self.kill_at_once(hosts) }
    }

    fn freeze_at_once(&mut self, hosts: &[u8]) -> io::Result<()> {
        for host in hosts {
            self.pod_mut(*host)?.node.freeze(NodePart::Both);
        }
        Ok(())
    }

    pub fn disk(&self, host: u8) -> io::Result<&Disk> {
        let disk = self.nodes.get(&host).and_then(|pod| pod.disk.as_ref());
        disk.ok_or_else(|| io::Error::other(format!("node {host} has no disk")))
    }

    /// Gives a pod that does not run an empty volume.
    pub fn lose_volume(&mut self, host: u8) -> io::Result<()> {
        let volume = self.data_dir(host);
        if self.pod_mut(host)?.disk.take().is_none() {
            return std::fs::remove_dir_all(&volume).and_then(|()| std::fs::create_dir(&volume));
        }
        self.pod_mut(host)?.disk = Some(Disk::new(&volume)?);
        Ok(())
    }

    /// Copies the volume of a pod that is frozen or does not run into a new directory.
    pub fn copy_volume(&self, host: u8, to: &Path) -> io::Result<()> {
        // A child that Redis has forked may still rename a file.
        wait::try_within("the volume is copied", wait::TIMEOUT, || {
            let _ = std::fs::remove_dir_all(to);
            copy_files(&self.data_dir(host), to)
        })
        .map_err(io::Error::other)
    }

    /// Gives a pod that does not run a new volume with the files of the directory `from`.
    pub fn replace_volume(&mut self, host: u8, from: &Path) -> io::Result<()> {
        self.lose_volume(host)?;
        let volume = self.data_dir(host);
        copy_files(from, &volume)?;
        // The files must survive a power cut, as they did where they come from.
        Ok(rustix::fs::syncfs(std::fs::File::open(volume)?)?)
    }

    /// Sends SIGTERM to the processes of `part`.
    pub fn terminate(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.node.processes(part).for_each(ChildProcess::terminate);
        Ok(())
    }

    /// Whether all processes of `part` have ended.
    pub fn has_exited(&mut self, host: u8, part: NodePart) -> io::Result<bool> {
        let exited = self.pod_mut(host)?.node.processes(part).all(|p| p.exit_status().is_some());
        self.update_network_state(host)?;
        Ok(exited)
    }

    pub fn freeze(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.node.freeze(part);
        self.update_network_state(host)
    }

    pub fn thaw(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.node.thaw(part);
        self.update_network_state(host)
    }

    /// Kills what still runs of a pod, and removes its address from the network and from DNS.
    pub fn remove(&mut self, host: u8) -> io::Result<()> {
        self.service.remove(write_addr(host));
        self.monitor.remove(host);
        if let Some(mut pod) = self.nodes.remove(&host) {
            pod.node.kill(NodePart::Both);
        }
        self.dns.unlist(network::node_ip(host));
        self.network.remove(host)
    }

    /// Whether the processes run and are not frozen.
    pub fn is_running(&mut self, host: u8, part: NodePart) -> bool {
        self.nodes.get_mut(&host).is_some_and(|n| n.node.is_awake(part))
    }

    pub fn redis_pid(&self, host: u8) -> Option<u32> {
        self.nodes.get(&host)?.pids()[0]
    }

    pub fn sidecar_pid(&self, host: u8) -> Option<u32> {
        self.nodes.get(&host)?.pids()[1]
    }

    /// A node's `/status`, read over the link that no fault affects.
    pub fn status(&self, host: u8) -> Option<Value> {
        fetch_status(network::monitor_ip(host), PROBE_TIMEOUT)
    }

    /// Whether the pod's readiness probe succeeds.
    pub fn is_ready(&self, host: u8) -> bool {
        let addr = SocketAddr::from((network::monitor_ip(host), HTTP_PORT));
        http::get(addr, "/readyz", PROBE_TIMEOUT).is_ok_and(|(code, _)| code == 200)
    }

    /// The leadership that all running nodes report. Fails with the view of each node if they
    /// disagree, or if a running Redis is not in sync.
    pub fn agreement(&mut self) -> Result<Agreement, String> {
        let mut statuses = Vec::new();
        for host in self.hosts() {
            if self.is_running(host, NodePart::Sidecar) {
                let status = self.status(host).ok_or_else(|| format!("{host} does not answer"))?;
                statuses.push((host, status));
            }
        }
        let agreed = Agreement::of(&statuses)?;
        for (host, status) in statuses {
            if self.is_running(host, NodePart::Redis) {
                self.check_copy(host, &status["redis"], agreed.master)?;
            }
        }
        Ok(agreed)
    }

    /// Checks that a Redis is the master or in sync with it, by its own word and by the `reported`
    /// one of its node.
    fn check_copy(&self, host: u8, reported: &Value, master: u8) -> Result<(), String> {
        if reported["current"] != true || (reported["role"] == "master") != (host == master) {
            return Err(format!("the copy of {host} is not in sync with the master {master}"));
        }
        let query_info = |mut it| redis::cmd("INFO").arg("replication").query::<String>(&mut it);
        let info =
            self.redis(host).and_then(query_info).map_err(|e| format!("Redis {host}: {e}"))?;
        has_agreed_role(&info, network::node_ip(host), network::node_ip(master))
            .then_some(())
            .ok_or_else(|| {
                format!("the Redis of {host} does not have the role that the nodes report")
            })
    }

    /// Waits until all nodes agree and are in sync, and a write through each proxy succeeds.
    /// Returns the leadership and how long that took.
    pub fn wait_until_stable(
        &mut self,
        timeout: Duration,
    ) -> Result<(Agreement, Duration), String> {
        let start = Instant::now();
        let agreed = wait::try_within("the hive is stable", timeout, || {
            let agreed = self.agreement()?;
            for host in self.hosts() {
                if self.is_running(host, NodePart::Sidecar) {
                    self.check_write(host)?;
                }
            }
            Ok::<_, String>(agreed)
        })?;
        Ok((agreed, start.elapsed()))
    }

    /// Sends one write through a node's proxy, over the link that no fault affects.
    pub fn check_write(&self, host: u8) -> Result<(), String> {
        let addr = SocketAddr::from((network::monitor_ip(host), PROXY_PORT));
        let write = || -> redis::RedisResult<()> {
            let mut connection = self.client.clone().with_timeout(PROBE_TIMEOUT).connect(addr)?;
            redis::cmd("SET").arg("probe").arg(1).exec(&mut connection)
        };
        write().map_err(|e| format!("no write through {host}: {e}"))
    }

    /// Connects directly to a node's Redis, over the link that no fault affects.
    pub fn redis(&self, host: u8) -> redis::RedisResult<redis::Connection> {
        self.client.connect(SocketAddr::from((network::monitor_ip(host), REDIS_PORT)))
    }

    /// Saves each node's `/status` and `INFO` in a file beside its logs.
    pub fn dump_status(&self, file_name: &str) {
        for (host, pod) in &self.nodes {
            let status = self.status(*host).map(|s| format!("{s:#}")).unwrap_or_default();
            let info =
                self.redis(*host).and_then(|mut c| redis::cmd("INFO").query::<String>(&mut c));
            let text = format!("{status}\n{}\n", info.unwrap_or_else(|e| e.to_string()));
            let _ = std::fs::write(pod.dir.join(file_name), text);
        }
    }

    /// The messages of sidecars that have panicked.
    pub fn panics(&self) -> Vec<String> {
        find_panics(&self.dir)
    }

    fn pod_mut(&mut self, host: u8) -> io::Result<&mut Pod> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("no node {host}"));
        self.nodes.get_mut(&host).ok_or_else(missing)
    }

    /// Records whether the node's sidecar runs. The monitor needs this to find two masters that can
    /// know of each other, because only a running sidecar passes news between its peers.
    fn update_network_state(&mut self, host: u8) -> io::Result<()> {
        let is_running = self.is_running(host, NodePart::Sidecar);
        self.network.update(|net| {
            if is_running {
                net.stopped.remove(&host)
            } else {
                net.stopped.insert(host)
            };
        })
    }
}

struct Pod {
    dir: PathBuf,
    node: LocalNode,
    server: PathBuf,
    disk: Option<Disk>,
}

impl Pod {
    /// The process ids of the Redis and of the sidecar, if they were started.
    fn pids(&self) -> [Option<u32>; 2] {
        [&self.node.redis, &self.node.sidecar].map(|p| p.as_ref().map(ChildProcess::id))
    }
}

/// A server without a sidecar. It listens on the port of the write endpoint, so that a workload can
/// use it like a node. Dropping this value ends the server.
pub struct PlainServer {
    pub host: u8,
    /// The file that `SAVE` writes.
    pub rdb_file: PathBuf,
    client: ClientConfig,
    _process: ChildProcess,
}

impl PlainServer {
    pub fn connect(&self) -> redis::RedisResult<redis::Connection> {
        self.client.connect(SocketAddr::from((network::monitor_ip(self.host), PROXY_PORT)))
    }
}

/// Copies the contents of a directory, with their times and hard links.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    network::run_program("cp", &["-aT", &from.to_string_lossy(), &to.to_string_lossy()], "")
}

/// Writes one certificate for all hosts into `dir`, and returns the settings of a client.
fn write_certificates(dir: &Path) -> io::Result<TlsCertificates> {
    let authority = CertificateAuthority::new("chaos");
    let ips =
        (1..=MAX_TLS_HOST).flat_map(|host| [network::node_ip(host), network::monitor_ip(host)]);
    let identity = authority.identity(&ips.map(IpAddr::from).collect::<Vec<_>>());
    for (name, content) in cert_file_contents(&authority.pem, &identity) {
        std::fs::write(dir.join(name), content)?;
    }
    let (client_cert, client_key) = (identity.cert.into(), identity.key.into());
    let client_tls = Some(ClientTlsConfig { client_cert, client_key });
    Ok(TlsCertificates { client_tls, root_cert: Some(authority.pem.into()) })
}

/// Starts a program in a node's namespace. It is killed if this process ends.
pub fn launch(
    host: u8,
    program: &Path,
    args: Vec<OsString>,
    log: PathBuf,
) -> io::Result<ChildProcess> {
    ChildProcess::start(&exe(), Path::new("ip"), network::netns_args(host, program, args), log)
}
