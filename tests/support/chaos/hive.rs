//! A hive whose nodes run in network namespaces: its pods, its DNS, and whether it is stable.
//!
//! A node is named by its `host`, the last byte of its address.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use redis_hive::cli::dev::nodes::{BOOT_FENCE, HTTP_PORT, NodePart, PROXY_PORT, REDIS_PORT};
use redis_hive::cli::dev::process::ChildProcess;
use serde_json::Value;

use super::monitor::Monitor;
use super::network;
use super::network::VirtualNetwork;
use super::workload::WriteService;
use crate::client::connect_with_timeout;
use crate::dns::{SERVICE, ServiceDns};
use crate::hive::{Agreement, fetch_status, find_panics};
use crate::process::exe;
use crate::redis_server::{info_value, is_linked_to};
use crate::{http, wait};

/// A node that does not answer a status request or a write within this time counts as not stable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// What all nodes of a hive are started with.
#[derive(Clone, Debug)]
pub struct HiveSettings {
    pub server: PathBuf,
    /// More arguments for every sidecar.
    pub sidecar_args: Vec<String>,
    /// Whether the clients of this node share connections to the master.
    pub uses_shared_pool: fn(u8) -> bool,
}

/// Dropping the hive ends its processes and removes its namespaces.
pub struct ChaosHive {
    // Fields are dropped in this order, and processes must end before their namespaces are removed.
    nodes: BTreeMap<u8, Pod>,
    pub network: VirtualNetwork,
    pub dns: ServiceDns,
    pub monitor: Monitor,
    pub service: WriteService,
    settings: HiveSettings,
    dir: PathBuf,
    next_host: u8,
}

impl ChaosHive {
    /// Creates the network and the DNS server, but no node. The nodes write their files into `dir`.
    pub fn new(settings: HiveSettings, dir: PathBuf) -> io::Result<Self> {
        std::fs::create_dir_all(&dir)?;
        let network = VirtualNetwork::new()?;
        let monitor = Monitor::start(network.shared_faults());
        let dns = ServiceDns::start_on(network::CLIENTS_IP, SERVICE)?;
        let service = WriteService::default();
        Ok(Self {
            nodes: BTreeMap::new(),
            network,
            dns,
            monitor,
            service,
            settings,
            dir,
            next_host: 1,
        })
    }

    pub fn hosts(&self) -> Vec<u8> {
        self.nodes.keys().copied().collect()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn server(&self) -> &Path {
        &self.settings.server
    }

    /// Starts an empty pod at a new address, lists it in DNS, and returns its host.
    pub fn add(&mut self) -> io::Result<u8> {
        self.add_with(&[], true)
    }

    /// Starts an empty pod with more arguments for its sidecar, and returns its host. If `redis` is
    /// false, the pod gets no Redis, as a witness needs.
    pub fn add_with(&mut self, sidecar_args: &[&str], redis: bool) -> io::Result<u8> {
        let host = self.next_host;
        self.next_host += 1;
        self.network.add(host)?;
        self.dns.list(network::node_ip(host));
        self.create_pod(host, sidecar_args)?;
        self.restart(host, if redis { NodePart::Both } else { NodePart::Sidecar })?;
        if redis {
            self.service.add(host);
        }
        Ok(host)
    }

    /// Registers a pod whose namespace exists, without starting a process.
    fn create_pod(&mut self, host: u8, sidecar_args: &[&str]) -> io::Result<()> {
        let dir = self.dir.join(format!("node-{host}"));
        std::fs::create_dir_all(&dir)?;
        let mut sidecar_args: Vec<String> = sidecar_args.iter().map(|a| (*a).to_owned()).collect();
        if self.settings.sidecar_args.iter().any(|a| a == "--members") {
            sidecar_args.push(format!("--member-name=n{host}"));
        }
        let pod = Pod { host, dir, redis: None, sidecar: None, sidecar_args, fenced: true };
        self.nodes.insert(host, pod);
        Ok(())
    }

    /// Sets whether the node's Redis gets the boot fence, the flags that make it start detached, at
    /// its next start.
    pub fn set_fenced(&mut self, host: u8, fenced: bool) {
        if let Some(pod) = self.nodes.get_mut(&host) {
            pod.fenced = fenced;
        }
    }

    /// Starts the processes of `part` that do not run. Redis always starts empty.
    pub fn restart(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        let dns = self.dns.addr();
        let settings = self.settings.clone();
        let pod = self.pod_mut(host)?;
        let dead =
            |p: &mut Option<ChildProcess>| p.as_mut().is_none_or(|p| p.exit_status().is_some());
        if part != NodePart::Sidecar && dead(&mut pod.redis) {
            pod.redis = Some(start_redis(&settings, pod)?);
        }
        if part != NodePart::Redis && dead(&mut pod.sidecar) {
            pod.sidecar = Some(start_sidecar(&settings, pod, dns)?);
        }
        let (pids, has_redis) = (pod.pids(), pod.redis.is_some());
        self.monitor.watch_node(host, pids, has_redis);
        self.update_network_state(host)
    }

    /// Kills the processes of `part`. All are frozen first, so that none can react to the death of
    /// another.
    pub fn kill(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        let pod = self.pod_mut(host)?;
        pod.processes(part).for_each(ChildProcess::freeze);
        pod.processes(part).for_each(ChildProcess::kill);
        self.update_network_state(host)
    }

    /// Stops a pod as Kubernetes does: SIGTERM to the sidecar, and to Redis after the sidecar has
    /// exited. Returns how long that took.
    pub fn stop(&mut self, host: u8, timeout: Duration) -> Result<Duration, String> {
        let start = Instant::now();
        let pod = self.pod_mut(host).map_err(|e| e.to_string())?;
        for part in [NodePart::Sidecar, NodePart::Redis] {
            for process in pod.processes(part) {
                process.terminate();
                if process.wait(timeout).is_none() {
                    return Err(format!("{part:?} of {host} does not stop within {timeout:?}"));
                }
            }
        }
        self.update_network_state(host).map_err(|e| e.to_string())?;
        Ok(start.elapsed())
    }

    pub fn freeze(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.processes(part).for_each(ChildProcess::freeze);
        self.update_network_state(host)
    }

    pub fn thaw(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.processes(part).for_each(ChildProcess::thaw);
        self.update_network_state(host)
    }

    /// Kills what still runs of a pod, and removes its address from the network and from DNS.
    pub fn remove(&mut self, host: u8) -> io::Result<()> {
        self.service.remove(host);
        self.monitor.remove(host);
        if let Some(mut pod) = self.nodes.remove(&host) {
            pod.processes(NodePart::Both).for_each(ChildProcess::freeze);
            pod.processes(NodePart::Both).for_each(ChildProcess::kill);
        }
        self.dns.unlist(network::node_ip(host));
        self.network.remove(host)
    }

    /// Whether the processes run and are not frozen.
    pub fn is_running(&mut self, host: u8, part: NodePart) -> bool {
        self.nodes.get_mut(&host).is_some_and(|n| n.is_running(part))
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
        let hosts = self.hosts();
        let hosts: Vec<u8> =
            hosts.into_iter().filter(|h| self.is_running(*h, NodePart::Sidecar)).collect();
        let mut views = BTreeSet::new();
        let mut summaries = Vec::new();
        for host in &hosts {
            let status = self.status(*host).ok_or_else(|| format!("{host} does not answer"))?;
            let has_redis = self.nodes.get(host).is_some_and(|n| n.redis.is_some());
            let redis_status = &status["redis"];
            let master = format!("{}:{REDIS_PORT}", network::node_ip(*host));
            let role_matches =
                (redis_status["role"] == "master") == (status["master"] == master.as_str());
            let in_sync = !has_redis
                || !self.is_running(*host, NodePart::Redis)
                || (role_matches && redis_status["current"] == true);
            let epoch = status["epoch"].as_u64().unwrap_or(0);
            let ip = |v: &Value| v.as_str().and_then(|s| s.parse::<IpAddr>().ok());
            let addr = |v: &Value| v.as_str().and_then(|s| s.parse::<SocketAddr>().ok());
            let (leader, master) = (ip(&status["leader"]), addr(&status["master"]));
            let host_number = |a: IpAddr| if let IpAddr::V4(a) = a { a.octets()[3] } else { 0 };
            let view = (epoch, leader.map(host_number), master.map(|m| host_number(m.ip())));
            let role = status["role"].as_str().unwrap_or("?");
            let mark = if in_sync { "" } else { " NOT IN SYNC" };
            summaries.push(format!(
                "{host}: {role} e{epoch} leader {:?} master {:?}{mark}",
                view.1, view.2
            ));
            views.insert(view);
            if !in_sync {
                views.insert((0, None, None));
            }
        }
        match views.into_iter().collect::<Vec<_>>()[..] {
            [(epoch, Some(leader), Some(master))] if hosts.contains(&leader) => {
                self.check_replication(&hosts, master)?;
                Ok(Agreement { epoch, leader, master })
            }
            _ => Err(summaries.join("; ")),
        }
    }

    /// Checks that every running Redis is the master or linked to it. Redis itself is asked,
    /// because the sidecars may not have noticed the last fault yet.
    fn check_replication(&mut self, hosts: &[u8], master: u8) -> Result<(), String> {
        for host in hosts {
            let running = self.nodes.get_mut(host).is_some_and(|n| n.redis.is_some());
            if !running || !self.is_running(*host, NodePart::Redis) {
                continue;
            }
            let query_info = |mut c: redis::Connection| {
                redis::cmd("INFO").arg("replication").query::<String>(&mut c)
            };
            let info =
                self.redis(*host).and_then(query_info).map_err(|e| format!("Redis {host}: {e}"))?;
            let as_reported = if *host == master {
                info_value(&info, "role") == Some("master")
            } else {
                is_linked_to(&info, network::node_ip(master))
            };
            if !as_reported {
                return Err(format!(
                    "the Redis of {host} does not have the role that the nodes report"
                ));
            }
        }
        Ok(())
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

    fn check_write(&self, host: u8) -> Result<(), String> {
        let addr = SocketAddr::from((network::monitor_ip(host), PROXY_PORT));
        let write = || -> redis::RedisResult<()> {
            let mut connection = connect_with_timeout(addr, PROBE_TIMEOUT)?;
            redis::cmd("SET").arg("probe").arg(1).exec(&mut connection)
        };
        write().map_err(|e| format!("no write through {host}: {e}"))
    }

    /// Connects directly to a node's Redis, over the link that no fault affects.
    pub fn redis(&self, host: u8) -> redis::RedisResult<redis::Connection> {
        connect_with_timeout(
            SocketAddr::from((network::monitor_ip(host), REDIS_PORT)),
            Duration::from_secs(3),
        )
    }

    /// Runs a command of `redis-hive` in a node's namespace, and returns its output.
    pub fn run_cli(&self, host: u8, args: &[&str]) -> Result<String, String> {
        let args = args.iter().map(OsString::from).collect();
        let mut command = std::process::Command::new("ip");
        command.args(network::netns_args(host, &exe(), args));
        let out = command.output().map_err(|e| e.to_string())?;
        let text = String::from_utf8_lossy(&out.stdout).into_owned();
        if out.status.success() {
            return Ok(text);
        }
        Err(format!("{args:?}: {text}{}", String::from_utf8_lossy(&out.stderr), args = command))
    }

    /// Saves each node's `/status` and `INFO` beside its logs.
    pub fn dump_status(&self) {
        for (host, pod) in &self.nodes {
            let status = self.status(*host).map(|s| format!("{s:#}")).unwrap_or_default();
            let info =
                self.redis(*host).and_then(|mut c| redis::cmd("INFO").query::<String>(&mut c));
            let text = format!("{status}\n{}\n", info.unwrap_or_else(|e| e.to_string()));
            let _ = std::fs::write(pod.dir.join("status.log"), text);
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

/// The processes of one node.
struct Pod {
    host: u8,
    dir: PathBuf,
    redis: Option<ChildProcess>,
    sidecar: Option<ChildProcess>,
    sidecar_args: Vec<String>,
    fenced: bool,
}

impl Pod {
    fn processes(&mut self, part: NodePart) -> impl Iterator<Item = &mut ChildProcess> {
        let redis = self.redis.as_mut().filter(|_| part != NodePart::Sidecar);
        let sidecar = self.sidecar.as_mut().filter(|_| part != NodePart::Redis);
        redis.into_iter().chain(sidecar)
    }

    fn is_running(&mut self, part: NodePart) -> bool {
        let up = |p: &mut Option<ChildProcess>| {
            p.as_mut().is_some_and(|p| p.exit_status().is_none() && !p.is_frozen())
        };
        (part == NodePart::Sidecar || up(&mut self.redis))
            && (part == NodePart::Redis || up(&mut self.sidecar))
    }

    /// The process ids of the Redis and of the sidecar, if they were started.
    fn pids(&self) -> [Option<u32>; 2] {
        [&self.redis, &self.sidecar].map(|p| p.as_ref().map(ChildProcess::id))
    }
}

/// Starts a pod's Redis with an empty directory.
fn start_redis(settings: &HiveSettings, pod: &Pod) -> io::Result<ChildProcess> {
    let data = pod.dir.join("redis");
    let _ = std::fs::remove_dir_all(&data);
    std::fs::create_dir_all(&data)?;
    let mut args: Vec<OsString> = Vec::new();
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--port", &REDIS_PORT.to_string());
    push("--bind", "0.0.0.0");
    // Writers read this setting to learn which server executed their command.
    push("--replica-announce-ip", &network::node_ip(pod.host).to_string());
    push("--protected-mode", "no");
    push("--dir", &data.to_string_lossy());
    if pod.fenced {
        args.extend(BOOT_FENCE.iter().map(OsString::from));
    } else {
        // The Redis gets the flags of `BOOT_FENCE` without the first five words, which are the
        // fence itself: `--replicaof` and `--replica-serve-stale-data` with their values.
        args.extend(BOOT_FENCE.iter().skip(5).map(OsString::from));
    }
    launch(pod.host, &settings.server, args, pod.dir.join("redis.log"))
}

fn start_sidecar(settings: &HiveSettings, pod: &Pod, dns: SocketAddr) -> io::Result<ChildProcess> {
    let mut args: Vec<OsString> = vec!["run".into()];
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--service", SERVICE);
    push("--dns-server", &dns.to_string());
    push("--advertise", &network::node_ip(pod.host).to_string());
    push("--bind", "0.0.0.0");
    push("--log-format", "text");
    if let Ok(level) = std::env::var("HIVE_CHAOS_LOG") {
        push("--log-level", &level);
    }
    push("--pool-mode", if (settings.uses_shared_pool)(pod.host) { "shared" } else { "session" });
    args.extend(settings.sidecar_args.iter().chain(&pod.sidecar_args).map(OsString::from));
    launch(pod.host, &exe(), args, pod.dir.join("hive.log"))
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
