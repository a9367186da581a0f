//! Compares what the nodes report with what is so, while a step runs.
//!
//! For each node and each check, one thread reads the status. Once that has been steady for a
//! moment, the thread tries a write, asks the servers themselves, or reads the log. A node needs
//! some time to notice a fault, so only a contradiction that lasts is a violation. The checks do not
//! share a thread: while one waits for a server, a problem may end and begin again unseen.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hive_local::nodes::{HTTP_PORT, NodePart, PROXY_PORT, REDIS_PORT};
use hive_status::problem::{Code, Severity};
use hive_status::{ReportedRole, Status};
use hive_test_support::chaos::hive::ChaosHive;
use hive_test_support::chaos::monitor::CANARY_KEY;
use hive_test_support::chaos::{network, too_late};
use hive_test_support::client::ClientConfig;
use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{combined_output, run_command};
use hive_test_support::promql::{ALERT_RULES, plain_rules_file};
use hive_test_support::redis_server::info_value;
use hive_test_support::{http, wait};
use serde_json::json;

use crate::step::{ChaosRun, SLOW_RECOVERY_TIMEOUT, StepResult};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// A status is only compared with reality after it has been the same for this long.
const STEADY_TIME: Duration = Duration::from_secs(1);
/// A contradiction is a violation after this time. It is longer than a node takes to notice a
/// silent peer, or to log a problem.
const MAX_CONTRADICTION: Duration = Duration::from_secs(4);
/// A request that takes longer counts as failed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The log suppresses a line that it has written this often within a minute.
const MAX_LOG_REPEATS: usize = 5;
/// Problems that are meant to last, so that no alert is due within [`ALERT_MINUTES`].
const INTENDED_PROBLEMS: [Code; 3] = [Code::Paused, Code::HandedOver, Code::SameMachine];
const ALERT_MINUTES: u32 = 17;

/// The audit of the nodes that a hive has at the start of a step.
pub struct StatusAudit(Arc<Shared>);

#[derive(Default)]
struct Shared {
    has_ended: AtomicBool,
    violations: Mutex<BTreeSet<String>>,
    /// The metrics of a node for each set of problems that it has reported steadily.
    metrics: Mutex<BTreeMap<Vec<String>, String>>,
}

impl StatusAudit {
    pub fn start(hive: &ChaosHive) -> Self {
        let shared = Arc::<Shared>::default();
        for host in hive.hosts() {
            let client = hive.client.clone().with_timeout(PROBE_TIMEOUT);
            let log = hive.dir().join(format!("node-{host}/hive.log"));
            let auditor = NodeAuditor { host, client, log, shared: Arc::clone(&shared) };
            for check in
                [NodeAuditor::check_writes, NodeAuditor::check_health, NodeAuditor::check_log]
            {
                let auditor = auditor.clone();
                thread::spawn(move || auditor.run(check));
            }
        }
        Self(shared)
    }

    /// Returns the false statements. It does not wait for the threads, which may wait for a node
    /// that is gone.
    pub fn finish(self) -> Vec<String> {
        let metrics = std::mem::take(&mut *self.0.metrics.lock().expect("no thread has panicked"));
        let violations = self.0.violations.lock().expect("no thread has panicked").clone();
        violations.into_iter().chain(check_alerts(metrics)).collect()
    }
}

impl Drop for StatusAudit {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone)]
struct NodeAuditor {
    host: u8,
    client: ClientConfig,
    log: PathBuf,
    shared: Arc<Shared>,
}

/// What has to stay the same for a status to be steady: the run, the epoch, and the problems.
type Claim = (String, u64, Vec<String>);

fn claim(status: &Status) -> Claim {
    let codes = status.diagnosis.iter().map(|problem| problem.code.clone());
    (status.incarnation.clone(), status.epoch, codes.collect())
}

fn read_status(host: u8) -> Option<Status> {
    let addr = SocketAddr::from((network::monitor_ip(host), HTTP_PORT));
    serde_json::from_str(&http::get(addr, "/status", PROBE_TIMEOUT).ok()?.1).ok()
}

impl NodeAuditor {
    fn run(self, check: fn(&Self, &Status) -> Result<(), String>) {
        let mut steady: Option<(Claim, Instant)> = None;
        // Since when the check has failed, with the present claim.
        let mut failing_since = None;
        while !self.shared.has_ended.load(Ordering::Relaxed) {
            thread::sleep(SAMPLE_INTERVAL);
            let status = read_status(self.host);
            if status.as_ref().map(claim).as_ref() != steady.as_ref().map(|(claim, _)| claim) {
                steady = status.as_ref().map(|status| (claim(status), Instant::now()));
                failing_since = None;
            }
            let is_steady = steady.as_ref().is_some_and(|(_, at)| at.elapsed() >= STEADY_TIME);
            let Some(status) = status.filter(|_| is_steady) else { continue };
            let checked_at = Instant::now();
            let result = check(&self, &status);
            if read_status(self.host).as_ref().map(claim) != Some(claim(&status)) {
                steady = None;
                continue;
            }
            self.record_metrics(&status);
            failing_since = result.is_err().then(|| failing_since.unwrap_or(checked_at));
            if let (Err(violation), Some(since)) = (result, failing_since)
                && checked_at - since >= MAX_CONTRADICTION
            {
                self.shared.violations.lock().expect("no panic").insert(violation);
            }
        }
    }

    fn describe(&self, claim: &str, reality: impl std::fmt::Display) -> String {
        format!("FALSE STATUS of {}: {claim}, but {reality}", self.host)
    }

    /// "Writes work" must hold if and only if a write succeeds. This write changes no data.
    fn check_writes(&self, status: &Status) -> Result<(), String> {
        let addr = SocketAddr::from((network::monitor_ip(self.host), PROXY_PORT));
        let write = |mut it| redis::cmd("SET").arg(&["audit:absent", "1", "XX"]).exec(&mut it);
        match (status.is_writable(), self.client.connect(addr).and_then(write)) {
            (true, Ok(())) | (false, Err(_)) => Ok(()),
            // A node that has handed over closes its port before it exits.
            (true, Err(_)) if status.role == ReportedRole::Draining => Ok(()),
            (true, Err(error)) if error.is_timeout() => {
                Err(too_late(self.describe("writes work", "a write gets no reply")))
            }
            (true, Err(error)) => Err(self.describe("writes work", error)),
            (false, Ok(())) => {
                let claim = format!("writes are down with {:?}", claim(status).2);
                Err(self.describe(&claim, "a write succeeds"))
            }
        }
    }

    /// "Healthy" means that every member is there, and that every Redis replicates the master.
    fn check_health(&self, status: &Status) -> Result<(), String> {
        if !status.diagnosis.is_empty() {
            return Ok(());
        }
        let present = status.peers.iter().filter(|peer| peer.reachable);
        let present = present.map(|peer| (peer.addr.ip(), &peer.names.member, peer.role));
        let present: Vec<_> =
            present.chain([(status.node, &status.names.member, Some(status.role))]).collect();
        let mut members = status.members.iter().flat_map(|members| &members.listed);
        if let Some(name) = members.find(|name| present.iter().all(|(_, it, _)| it != name)) {
            return Err(self.describe("healthy", format!("the member {name} is missing")));
        }
        for (ip, _, role) in present {
            let IpAddr::V4(ip) = ip else { continue };
            let host = ip.octets()[3];
            let late = |reality| too_late(self.describe("healthy", format!("{host} {reality}")));
            if role == Some(ReportedRole::Draining) {
                continue;
            }
            let own = read_status(host).ok_or_else(|| late("does not answer"))?;
            if role == Some(ReportedRole::Witness) {
                continue;
            }
            let addr = SocketAddr::from((network::monitor_ip(host), REDIS_PORT));
            let query = |mut it| redis::cmd("INFO").arg("replication").query::<String>(&mut it);
            let info = self.client.connect(addr).and_then(query);
            let info = info.map_err(|_| late("has no Redis that answers"))?;
            let field = |name| info_value(&info, name).unwrap_or_default();
            let master = status.master.map(|master| master.ip());
            let is_right = match master == Some(ip.into()) {
                true => field("role") == "master",
                false if own.redis.imports => true,
                false => {
                    field("master_link_status") == "up"
                        && field("master_host").parse().ok() == master
                }
            };
            if !is_right {
                return Err(self.describe("healthy", format!("{host} is not in sync")));
            }
        }
        Ok(())
    }

    /// Each problem must have one line in the log, and no second one while it lasts.
    fn check_log(&self, status: &Status) -> Result<(), String> {
        if status.diagnosis.is_empty() {
            return Ok(());
        }
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let this_run = log.rsplit("event=\"started\"").next().unwrap_or_default();
        for problem in &status.diagnosis {
            let count = |event| {
                this_run.matches(&format!("event=\"{event}\" code=\"{}\"", problem.code)).count()
            };
            let (began, ended) = (count("problem_began"), count("problem_ended"));
            let current = status.diagnosis.iter().filter(|it| it.code == problem.code).count();
            if began < MAX_LOG_REPEATS && !(ended + 1..=ended + current).contains(&began) {
                let reality = format!("its log has {began} beginnings and {ended} ends");
                return Err(self.describe(&problem.code, reality));
            }
        }
        Ok(())
    }

    fn record_metrics(&self, status: &Status) {
        let is_intended = |code: &str| INTENDED_PROBLEMS.iter().any(|it| it.entry().id == code);
        let needs_alert = status.diagnosis.iter().any(|it| it.level != Severity::Notice.as_str())
            && !status.diagnosis.iter().any(|it| is_intended(&it.code));
        let codes = claim(status).2;
        if !needs_alert || self.shared.metrics.lock().expect("no panic").contains_key(&codes) {
            return;
        }
        let addr = SocketAddr::from((network::monitor_ip(self.host), HTTP_PORT));
        if let Ok((200, page)) = http::get(addr, "/metrics", PROBE_TIMEOUT)
            && codes.iter().all(|code| page.contains(&format!("code=\"{code}\"")))
        {
            self.shared.metrics.lock().expect("no panic").insert(codes, page);
        }
    }
}

/// Lets promtool evaluate the shipped alerts as if each recorded state had lasted. It must raise a
/// warning or worse. States that this process has evaluated before are left out.
fn check_alerts(mut metrics: BTreeMap<Vec<String>, String>) -> Option<String> {
    static EVALUATED: Mutex<BTreeSet<Vec<String>>> = Mutex::new(BTreeSet::new());
    metrics.retain(|codes, _| EVALUATED.lock().expect("no panic").insert(codes.clone()));
    if metrics.is_empty() {
        return None;
    }
    let to_series = |line: &str| {
        let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let series = format!(r#"{name}{{namespace="n",job="j",pod="p",instance="i",{labels}"#);
        let values = format!("{value}+0x{ALERT_MINUTES}");
        ALERT_RULES.contains(name).then(|| json!({ "series": series, "values": values }))
    };
    let tests = metrics.iter().map(|(codes, page)| {
        json!({
            "name": codes.join(", "),
            "interval": "1m",
            "input_series": page.lines().filter_map(to_series).collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": r#"group(ALERTS{alertstate="firing", severity!="info"})"#,
                "eval_time": format!("{ALERT_MINUTES}m"),
                "exp_samples": [{ "labels": "{}", "value": 1 }],
            }],
        })
    });
    let tests: Vec<_> = tests.collect();
    let tests =
        json!({ "rule_files": ["rules.yaml"], "evaluation_interval": "1m", "tests": tests });
    let folder = temp_dir();
    folder.write("rules.yaml", plain_rules_file());
    folder.write("tests.yaml", tests.to_string());
    let mut promtool = Command::new(find_tool("promtool")?);
    let output =
        run_command(promtool.args(["test", "rules", "tests.yaml"]).current_dir(&folder), b"");
    (!output.status.success()).then(|| format!("NO ALERT: {}", combined_output(&output)))
}

/// For a hive whose clients have ended: stops a node that the status calls safe to stop, checks
/// that the others keep their data and accept writes, and starts the node again. A short run does
/// that with one hive in four, and only a long run waits until the audit has compared both states.
pub fn stop_a_safe_node(chaos: &mut ChaosRun) -> Vec<String> {
    if !chaos.long_run && chaos.rng.between(0, 4) != 0 {
        return Vec::new();
    }
    let is_safe = |host: &u8| read_status(*host).and_then(|it| it.stop).is_some_and(|it| it.safe);
    let safe: Vec<u8> = chaos.hive.hosts().into_iter().filter(is_safe).collect();
    if safe.is_empty() {
        return Vec::new();
    }
    let (host, audit) = (chaos.rng.pick(&safe), StatusAudit::start(&chaos.hive));
    println!("     stopping {host}, which is called safe to stop");
    let error = stop_and_start(chaos, host).err().map(|error| error.to_string());
    error.into_iter().chain(audit.finish()).collect()
}

fn stop_and_start(chaos: &mut ChaosRun, host: u8) -> StepResult {
    let (others, hive) = (chaos.others(host), &mut chaos.hive);
    hive.terminate(host, NodePart::Sidecar)?;
    wait::try_within("the node that is safe to stop exits", SLOW_RECOVERY_TIMEOUT, || {
        hive.has_exited(host, NodePart::Sidecar).unwrap_or_default()
    })?;
    hive.kill(host, NodePart::Both)?;
    wait::try_within("the others serve without the node", SLOW_RECOVERY_TIMEOUT, || {
        others.iter().try_for_each(|other| hive.check_write(*other))
    })?;
    let (agreed, _) = hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT)?;
    if !redis::cmd("EXISTS").arg(CANARY_KEY).query::<bool>(&mut hive.redis(agreed.master)?)? {
        return Err(format!("FALSE STATUS: {host} was safe to stop, but the data is gone").into());
    }
    let audit_time = (2 * STEADY_TIME + MAX_CONTRADICTION) * u32::from(chaos.long_run);
    thread::sleep(audit_time);
    hive.restart(host, NodePart::Both)?;
    thread::sleep(audit_time);
    Ok(())
}
