//! The checks that run all the time, over links that no fault affects: two masters that reach each
//! other, and a copy that an empty one has overwritten. The monitor also measures the resources of
//! the nodes, and whether the machine was too busy for a fair result.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hive_local::nodes::REDIS_PORT;

use super::network::NetworkFaults;
use super::{is_missed_time_limit, lock, network, now_us, too_late};
use crate::client::ClientConfig;
use crate::redis_server::info_value;

/// A key that is written before the load starts. A Redis that loses it has lost its whole copy.
pub const CANARY_KEY: &str = "canary";
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The check for two masters ignores a Redis whose last probe is older than this, because its role
/// may have changed since.
const MAX_PROBE_AGE: Duration = Duration::from_millis(500);
/// Two masters that reach each other must resolve the split brain within this time. They need a
/// connection, a heartbeat, and the step-down of one of them.
const MAX_SPLIT_BRAIN: Duration = Duration::from_secs(3);
/// As many probes as fit into [`MAX_SPLIT_BRAIN`]. A stalled machine accepts no writes, so it cannot
/// add to the probes in which both masters have new ones.
const MAX_PROBES_WITH_WRITES: u128 = MAX_SPLIT_BRAIN.as_millis() / PROBE_INTERVAL.as_millis();

/// The result of the last probe of a Redis.
#[derive(Clone, Debug)]
struct RoleProbe {
    at: Instant,
    is_master: bool,
    offset: String,
    is_saving: bool,
    /// It has saved its data, or still does, and has accepted no write since that began.
    is_unchanged_since_save: bool,
}

impl RoleProbe {
    /// A former master keeps its role while its copy is rescued, but its writes are paused. Only its
    /// sidecar can end the rescue.
    fn is_rescued(&self, is_sidecar_stopped: bool) -> bool {
        self.is_unchanged_since_save && (self.is_saving || is_sidecar_stopped)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    pub rss_mib: u64,
    pub fds: u64,
}

#[derive(Default)]
struct MonitorState {
    probes: BTreeMap<u8, RoleProbe>,
    violations: Vec<String>,
    /// False while a step destroys the data on purpose.
    canary_required: bool,
    /// The nodes whose Redis may lose the [`CANARY_KEY`] from its memory nevertheless.
    may_flush: Vec<u8>,
    /// The node whose Redis may keep the role of a master, without writes, while its sidecar is stopped.
    may_stay_master: Option<u8>,
}

/// The threads of the checks, which end when the monitor is dropped.
pub struct Monitor {
    client: ClientConfig,
    stop: Arc<AtomicBool>,
    state: Arc<Mutex<MonitorState>>,
    nodes: BTreeMap<u8, (Arc<AtomicBool>, JoinHandle<()>)>,
    pids: BTreeMap<u8, [Option<u32>; 2]>,
    /// The time of the last call of [`Self::take_cpu_wait`], and for the process id of each sidecar
    /// the nanoseconds that it had waited for a CPU until then.
    cpu_waits: (Instant, BTreeMap<u32, u64>),
    split_brain_detector: Option<JoinHandle<()>>,
    longest_stall: Arc<AtomicU64>,
    stall_detector: Option<JoinHandle<()>>,
}

impl Monitor {
    pub fn start(net: Arc<Mutex<NetworkFaults>>, client: ClientConfig) -> Self {
        let (stop, state) =
            (Arc::new(AtomicBool::new(false)), Arc::<Mutex<MonitorState>>::default());
        let split_brain_detector = {
            let (stop, state) = (Arc::clone(&stop), Arc::clone(&state));
            Some(std::thread::spawn(move || detect_split_brain(&net, &state, &stop)))
        };
        let longest_stall = Arc::<AtomicU64>::default();
        let stall_detector = {
            let (stop, longest_stall) = (Arc::clone(&stop), Arc::clone(&longest_stall));
            Some(std::thread::spawn(move || detect_stalls(&longest_stall, &stop)))
        };
        Self {
            client: client.with_timeout(Duration::from_millis(400)),
            stop,
            state,
            nodes: BTreeMap::new(),
            pids: BTreeMap::new(),
            cpu_waits: (Instant::now(), BTreeMap::new()),
            split_brain_detector,
            longest_stall,
            stall_detector,
        }
    }

    /// Begins to watch a node, or records its new process ids after a restart.
    pub fn watch_node(&mut self, host: u8, pids: [Option<u32>; 2], has_redis: bool) {
        self.pids.insert(host, pids);
        if has_redis && !self.nodes.contains_key(&host) {
            let stop = Arc::new(AtomicBool::new(false));
            let (stopped, state) = (Arc::clone(&stop), Arc::clone(&self.state));
            let client = self.client.clone();
            let thread =
                std::thread::spawn(move || probe_redis_loop(host, &client, &state, &stopped));
            self.nodes.insert(host, (stop, thread));
        }
    }

    /// Stops watching a node.
    pub fn remove(&mut self, host: u8) {
        self.pids.remove(&host);
        if let Some((stop, thread)) = self.nodes.remove(&host) {
            stop.store(true, Ordering::Relaxed);
            let _ = thread.join();
        }
        lock(&self.state).probes.remove(&host);
    }

    /// Sets whether the loss of the [`CANARY_KEY`] is a violation.
    pub fn require_canary(&self, required: bool) {
        lock(&self.state).canary_required = required;
    }

    /// Sets the nodes on which the loss of the [`CANARY_KEY`] is no violation.
    pub fn allow_flush(&self, hosts: Vec<u8>) {
        lock(&self.state).may_flush = hosts;
    }

    /// Names a master that all other sidecars forget, so that only its own sidecar can demote it.
    pub fn allow_idle_master(&self, host: Option<u8>) {
        lock(&self.state).may_stay_master = host;
    }

    /// False while a step replaces or destroys the data on purpose.
    pub fn requires_canary(&self) -> bool {
        lock(&self.state).canary_required
    }

    /// Returns the violations since the last call.
    pub fn take_violations(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.state).violations)
    }

    /// The longest time since the last call by which a sleeping thread woke up late. All processes
    /// on this machine have probably stalled for as long.
    pub fn take_stall(&self) -> Duration {
        Duration::from_micros(self.longest_stall.swap(0, Ordering::Relaxed))
    }

    /// The part of the time since the last call in which the average sidecar waited for a CPU, from
    /// 0 to 1. Only the main threads count, because they run the election.
    pub fn take_cpu_wait(&mut self) -> f64 {
        let sidecars = self.pids.values().filter_map(|[_, sidecar]| *sidecar);
        let waits = sidecars.filter_map(|pid| Some((pid, read_cpu_wait(pid)?))).collect();
        let (since, before) = std::mem::replace(&mut self.cpu_waits, (Instant::now(), waits));
        let now = &self.cpu_waits.1;
        let added = |(pid, wait): (&u32, &u64)| wait.saturating_sub(*before.get(pid).unwrap_or(&0));
        let waited = Duration::from_nanos(now.iter().map(added).sum());
        waited.div_duration_f64(since.elapsed()) / now.len().max(1) as f64
    }

    /// The current usage of each node's Redis and sidecar, in this order.
    pub fn usage(&self) -> BTreeMap<u8, [Option<ResourceUsage>; 2]> {
        let usage_of = |pids: &[Option<u32>; 2]| pids.map(|pid| pid.and_then(process_usage));
        self.pids.iter().map(|(host, pids)| (*host, usage_of(pids))).collect()
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let hosts: Vec<u8> = self.nodes.keys().copied().collect();
        hosts.into_iter().for_each(|host| self.remove(host));
        for thread in
            [self.split_brain_detector.take(), self.stall_detector.take()].into_iter().flatten()
        {
            let _ = thread.join();
        }
    }
}

/// How long the main thread of a process was ready and waited for a CPU, in nanoseconds.
fn read_cpu_wait(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
    text.split_whitespace().nth(1)?.parse().ok()
}

pub fn process_usage(pid: u32) -> Option<ResourceUsage> {
    let proc = PathBuf::from(format!("/proc/{pid}"));
    let status = std::fs::read_to_string(proc.join("status")).ok()?;
    let rss = status.lines().find_map(|l| l.strip_prefix("VmRSS:"))?;
    let kib: u64 = rss.trim().trim_end_matches(" kB").parse().ok()?;
    let fds = std::fs::read_dir(proc.join("fd")).ok()?.count() as u64;
    Some(ResourceUsage { rss_mib: kib / 1024, fds })
}

/// Probes one Redis for its role and the canary until `stop` is set.
fn probe_redis_loop(
    host: u8,
    client: &ClientConfig,
    state: &Mutex<MonitorState>,
    stop: &AtomicBool,
) {
    let addr = SocketAddr::from((network::monitor_ip(host), REDIS_PORT));
    let mut connection = None;
    // The run id of the Redis when the canary key was last seen in it. A missing canary is only a
    // violation with the same run id, because a restarted Redis is always empty.
    let mut canary_run: Option<String> = None;
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(PROBE_INTERVAL);
        if connection.is_none() {
            connection = client.connect(addr).ok();
        }
        let Some(open) = connection.as_mut() else { continue };
        let mut pipe = redis::pipe();
        pipe.cmd("INFO").arg("everything").cmd("EXISTS").arg(CANARY_KEY);
        // A Redis that is loading or fenced refuses `EXISTS`.
        let Ok((info, canary)) = pipe.query::<(String, u64)>(open) else {
            let info = redis::cmd("INFO").arg("everything").query::<String>(open);
            match info {
                Ok(info) => record_probe(host, state, &info, None, &mut canary_run),
                Err(_) => connection = None,
            }
            continue;
        };
        record_probe(host, state, &info, Some(canary > 0), &mut canary_run);
    }
}

fn record_probe(
    host: u8,
    state: &Mutex<MonitorState>,
    info: &str,
    canary: Option<bool>,
    canary_run: &mut Option<String>,
) {
    let field = |name: &str| info_value(info, name).unwrap_or_default().to_owned();
    let run = field("run_id");
    let mut state = lock(state);
    let (offset, is_saving) = (field("master_repl_offset"), field("rdb_bgsave_in_progress") == "1");
    let is_unchanged_since_save = state.probes.get(&host).is_some_and(|previous| {
        previous.offset == offset && (is_saving || previous.is_unchanged_since_save)
    });
    let (at, is_master) = (Instant::now(), field("role") == "master");
    let probe = RoleProbe { at, is_master, offset, is_saving, is_unchanged_since_save };
    state.probes.insert(host, probe);
    let same = canary_run.as_ref() == Some(&run);
    match canary {
        Some(true) => *canary_run = Some(run),
        Some(false) if same && field("loading") != "1" && field("async_loading") != "1" => {
            *canary_run = None;
            if state.canary_required && !state.may_flush.contains(&host) {
                state.violations.push(format!(
                    "{} ms: the copy of {host} is gone while its Redis ran: \
                     role {}, master {}, keys {}",
                    now_us() / 1000,
                    field("role"),
                    field("master_host"),
                    field("db0")
                ));
            }
        }
        _ => {}
    }
}

fn detect_stalls(longest: &AtomicU64, stop: &AtomicBool) {
    const SLEEP_INTERVAL: Duration = Duration::from_millis(20);
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        std::thread::sleep(SLEEP_INTERVAL);
        let late = start.elapsed().saturating_sub(SLEEP_INTERVAL).as_micros() as u64;
        longest.fetch_max(late, Ordering::Relaxed);
    }
}

/// Reports two masters that have reached each other for longer than [`MAX_SPLIT_BRAIN`].
fn detect_split_brain(net: &Mutex<NetworkFaults>, state: &Mutex<MonitorState>, stop: &AtomicBool) {
    let mut split_brains = SplitBrains::default();
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(PROBE_INTERVAL);
        let net = lock(net).clone();
        split_brains.check(&net, &mut lock(state), Instant::now());
    }
}

/// The pairs of masters that reach each other.
#[derive(Default)]
struct SplitBrains(BTreeMap<(u8, u8), SplitBrain>);

struct SplitBrain {
    since: Instant,
    is_reported: bool,
    /// The offsets of both masters when both had last accepted writes, and how often that was.
    offsets: [String; 2],
    probes_with_writes: u128,
}

impl SplitBrains {
    fn check(&mut self, net: &NetworkFaults, state: &mut MonitorState, now: Instant) {
        let MonitorState { probes, violations, may_stay_master, .. } = state;
        let hosts: Vec<u8> = probes.keys().copied().collect();
        let is_master = |host: &u8| {
            let probe = &probes[host];
            probe.is_master
                && !probe.is_rescued(net.stopped.contains(host))
                && now - probe.at < MAX_PROBE_AGE
        };
        let mut earlier = std::mem::take(&mut self.0);
        for a in hosts.iter().copied().filter(is_master) {
            for b in net.connected_group(a, &hosts).into_iter().filter(|b| *b > a && is_master(b)) {
                let offsets = [a, b].map(|host| probes[&host].offset.clone());
                // A change of the network may have separated the two masters for a moment.
                let is_unbroken = |it: &SplitBrain| net.changed_at.is_none_or(|at| at <= it.since);
                let mut pair = earlier.remove(&(a, b)).filter(is_unbroken).unwrap_or(SplitBrain {
                    since: now,
                    is_reported: false,
                    offsets: offsets.clone(),
                    probes_with_writes: 0,
                });
                let describe = |text| format!("{a} and {b} {text} at {} ms", now_us() / 1000);
                if may_stay_master
                    .is_some_and(|it| [a, b].contains(&it) && net.stopped.contains(&it))
                {
                    pair.since = now;
                }
                if now - pair.since > MAX_SPLIT_BRAIN && !pair.is_reported {
                    pair.is_reported = true;
                    violations.push(too_late(describe("are both master and reach each other")));
                }
                if offsets.iter().zip(&pair.offsets).all(|(new, old)| new != old) {
                    (pair.offsets, pair.probes_with_writes) =
                        (offsets, pair.probes_with_writes + 1);
                    if pair.probes_with_writes == MAX_PROBES_WITH_WRITES + 1 {
                        let text = describe("reach each other, and both still accept writes");
                        violations.push(format!("TWO MASTERS: {text}"));
                    }
                }
                self.0.insert((a, b), pair);
            }
        }
    }
}

/// Tests the check for two masters with four seconds of known probes. The first master always
/// accepts writes.
pub fn self_check_split_brain() -> Result<(), String> {
    // For how many probes the second master saves its data, whether its sidecar is stopped, whether
    // the others have forgotten it, whether it accepts writes, and for each violation whether a busy
    // machine excuses it.
    let cases: [(u32, bool, bool, bool, &[bool]); 11] = [
        (40, false, false, false, &[]),
        (3, true, false, false, &[]),
        (3, false, false, false, &[true]),
        (0, true, false, false, &[true]),
        (0, false, false, false, &[true]),
        (40, false, false, true, &[true, false]),
        (3, true, false, true, &[true, false]),
        (0, false, false, true, &[true, false]),
        (0, true, true, false, &[]),
        (0, false, true, false, &[true]),
        (0, true, true, true, &[false]),
    ];
    for (saves, is_stopped, is_forgotten, writes, expected) in cases {
        let stopped = is_stopped.then_some(2).into_iter().collect();
        let net = NetworkFaults { stopped, ..NetworkFaults::default() };
        let may_stay_master = is_forgotten.then_some(2);
        let state = Mutex::new(MonitorState { may_stay_master, ..MonitorState::default() });
        let mut split_brains = SplitBrains::default();
        let start = Instant::now();
        for probe in 0..40 {
            for (host, saves, writes) in [(1, false, true), (2, probe < saves, writes)] {
                let (saves, offset) = (u8::from(saves), probe * u32::from(writes));
                let info = format!(
                    "role:master\r\nrdb_bgsave_in_progress:{saves}\r\nmaster_repl_offset:{offset}\r\n"
                );
                record_probe(host, &state, &info, None, &mut None);
            }
            let (now, mut state) = (start + PROBE_INTERVAL * probe, lock(&state));
            state.probes.values_mut().for_each(|it| it.at = now);
            split_brains.check(&net, &mut state, now);
        }
        let found = &lock(&state).violations;
        if !found.iter().map(|it| is_missed_time_limit(it)).eq(expected.iter().copied()) {
            let case = format!("saves {saves}, stopped {is_stopped}, forgotten {is_forgotten}");
            return Err(format!("{case}, writes {writes}: {found:?}"));
        }
    }
    Ok(())
}
