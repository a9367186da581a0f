//! A hive in the lab: its processes, its DNS, and what it says about itself.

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

/// What every hive and every Redis of a run is started with.
#[derive(Clone, Debug)]
pub struct HiveSettings {
    /// The server binary.
    pub server: PathBuf,
    /// More arguments for every sidecar.
    pub sidecar_args: Vec<String>,
    /// Whether the clients of this node share connections to the master.
    pub uses_shared_pool: fn(u8) -> bool,
}

/// The hive under test. All of it goes with the value.
pub struct ChaosHive {
    // Processes end before their namespaces go: fields are dropped in this order.
    nodes: BTreeMap<u8, Pod>,
    pub network: VirtualNetwork,
    pub dns: ServiceDns,
    pub monitor: Monitor,
    /// Where clients connect to.
    pub service: WriteService,
    settings: HiveSettings,
    dir: PathBuf,
    next_host: u8,
}

impl ChaosHive {
    /// A lab without a node; files go into `dir`.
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

    /// The nodes there are.
    pub fn hosts(&self) -> Vec<u8> {
        self.nodes.keys().copied().collect()
    }

    /// Where the files are.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The server binary.
    pub fn server(&self) -> &Path {
        &self.settings.server
    }

    /// Adds an empty pod at an address nobody had, and lists it.
    pub fn add(&mut self) -> io::Result<u8> {
        self.add_with(&[], true)
    }

    /// The same with more arguments for its sidecar, and without a Redis for a witness.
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

    /// A pod without processes on wires that are there.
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

    /// Takes the boot fence away from (or gives it back to) a Redis that is started later.
    pub fn set_fenced(&mut self, host: u8, fenced: bool) {
        if let Some(pod) = self.nodes.get_mut(&host) {
            pod.fenced = fenced;
        }
    }

    /// Starts what of `part` does not live; Redis is always empty.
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

    /// SIGKILL for all of these in one instant.
    pub fn kill(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        let pod = self.pod_mut(host)?;
        pod.processes(part).for_each(ChildProcess::freeze);
        pod.processes(part).for_each(ChildProcess::kill);
        self.update_network_state(host)
    }

    /// SIGTERM as a pod gets it: the hive first, Redis when it has gone. Says how long it took.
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

    /// SIGSTOP.
    pub fn freeze(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.processes(part).for_each(ChildProcess::freeze);
        self.update_network_state(host)
    }

    /// SIGCONT.
    pub fn thaw(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.pod_mut(host)?.processes(part).for_each(ChildProcess::thaw);
        self.update_network_state(host)
    }

    /// The pod is deleted, with its address; what still runs is killed.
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

    /// The process id of a Redis.
    pub fn redis_pid(&self, host: u8) -> Option<u32> {
        self.nodes.get(&host)?.pids()[0]
    }

    /// The process id of a sidecar, for `benches/beside`.
    pub fn sidecar_pid(&self, host: u8) -> Option<u32> {
        self.nodes.get(&host)?.pids()[1]
    }

    /// `/status`, over the wire that no fault touches.
    pub fn status(&self, host: u8) -> Option<Value> {
        fetch_status(network::monitor_ip(host), PROBE_TIMEOUT)
    }

    /// The pod's readiness.
    pub fn is_ready(&self, host: u8) -> bool {
        let addr = SocketAddr::from((network::monitor_ip(host), HTTP_PORT));
        http::get(addr, "/readyz", PROBE_TIMEOUT).is_ok_and(|(code, _)| code == 200)
    }

    /// What the running hives agree on; `Err` tells what they say if they do not, or if a running
    /// Redis beside one of them has no current copy.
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

    /// Whether every running Redis says itself that it is this master or is fed by it: hives may
    /// not have noticed yet what was just done.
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

    /// Waits until all agree and are current, and a write through every hive works. Tells how long
    /// it took, or what was in the way.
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

    /// Whether a write through this hive is taken.
    fn check_write(&self, host: u8) -> Result<(), String> {
        let addr = SocketAddr::from((network::monitor_ip(host), PROXY_PORT));
        let write = || -> redis::RedisResult<()> {
            let mut connection = connect_with_timeout(addr, PROBE_TIMEOUT)?;
            redis::cmd("SET").arg("probe").arg(1).exec(&mut connection)
        };
        write().map_err(|e| format!("no write through {host}: {e}"))
    }

    /// A connection to a node's Redis, past its sidecar and past all faults.
    pub fn redis(&self, host: u8) -> redis::RedisResult<redis::Connection> {
        connect_with_timeout(
            SocketAddr::from((network::monitor_ip(host), REDIS_PORT)),
            Duration::from_secs(3),
        )
    }

    /// Runs a command of redis-hive beside a sidecar; what it says if it fails.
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

    /// Writes what every sidecar and every Redis says of itself beside its logs.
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

    /// Tells the network's picture whether this node relays anything.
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

/// A pod.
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

    /// The process id of its Redis and of its sidecar, as far as they were started.
    fn pids(&self) -> [Option<u32>; 2] {
        [&self.redis, &self.sidecar].map(|p| p.as_ref().map(ChildProcess::id))
    }
}

/// Starts a pod's Redis: empty.
fn start_redis(settings: &HiveSettings, pod: &Pod) -> io::Result<ChildProcess> {
    let data = pod.dir.join("redis");
    let _ = std::fs::remove_dir_all(&data);
    std::fs::create_dir_all(&data)?;
    let mut args: Vec<OsString> = Vec::new();
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--port", &REDIS_PORT.to_string());
    push("--bind", "0.0.0.0");
    // Clients ask for it to know which server executed their command.
    push("--replica-announce-ip", &network::node_ip(pod.host).to_string());
    push("--protected-mode", "no");
    push("--dir", &data.to_string_lossy());
    if pod.fenced {
        args.extend(BOOT_FENCE.iter().map(OsString::from));
    } else {
        // All but the replicaof and the stale data that go with it.
        args.extend(BOOT_FENCE.iter().skip(5).map(OsString::from));
    }
    launch(pod.host, &settings.server, args, pod.dir.join("redis.log"))
}

/// Starts a pod's sidecar.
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

/// Starts a program in a node's namespace; it dies with this process.
pub fn launch(
    host: u8,
    program: &Path,
    args: Vec<OsString>,
    log: PathBuf,
) -> io::Result<ChildProcess> {
    ChildProcess::start(&exe(), Path::new("ip"), network::netns_args(host, program, args), log)
}
