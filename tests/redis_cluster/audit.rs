//! Compares `status`, the metrics and the alerts with real writes, while a test runs.
//!
//! Cluster needs some time to notice a fault, so only a contradiction that lasts is a violation.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use hive_cluster::slots::SLOT_COUNT;
use hive_cluster::status::{ClusterStatus, STATUS_PATH};
use hive_local::nodes::{HTTP_PORT, REDIS_PORT};
use hive_test_support::client::ClientConfig;
use hive_test_support::cluster::{Cluster, key_of, metric_in};
use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::http;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use hive_test_support::redis_server::send;
use serde_json::json;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A status waits two seconds for a sidecar that is silent.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);
/// Longer than one and a half node timeouts of these tests, and the time of a status.
const MAX_CONTRADICTION: Duration = Duration::from_secs(10);

/// The metrics of all nodes, by whether all shards took writes then, and by their writable slots.
type States = BTreeMap<(bool, u64), Vec<String>>;

pub struct Audit {
    has_ended: Arc<AtomicBool>,
    thread: Option<JoinHandle<States>>,
}

impl Audit {
    /// Audits the nodes at all addresses that the sidecars list.
    pub fn start(cluster: &Cluster, shards: u16) -> Audit {
        let probes = Probes {
            addresses: (1..=cluster.options.addresses).map(|host| cluster.ip(host)).collect(),
            login: cluster.login.clone().with_timeout(PROBE_TIMEOUT),
            keys: (0..shards).map(|shard| key_of(shard, shards, "audit")).collect(),
        };
        let has_ended = Arc::new(AtomicBool::new(false));
        let flag = has_ended.clone();
        Audit { has_ended, thread: Some(thread::spawn(move || probes.run(&flag))) }
    }

    /// Fails the test after a violation. Then lets promtool evaluate the alerts as if each state had
    /// lasted: the outage must be an alert exactly if writes failed.
    pub fn finish(mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
        let states = self.thread.take().expect("a thread").join().expect("the audit is green");
        assert!(!states.is_empty(), "the audit has compared nothing");
        let Some(promtool) = find_tool("promtool") else { return };
        let tests = states.iter().map(|((takes_writes, slots), pages)| {
            let series = pages.iter().enumerate().flat_map(|(pod, page)| {
                page.lines().filter(|line| !line.starts_with('#')).filter_map(move |line| {
                    let (series, value) = line.rsplit_once(' ')?;
                    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                    let series = format!(r#"{name}{{namespace="n",job="j",pod="{pod}",{labels}"#);
                    Some(json!({"series": series, "values": format!("{value}+0x3")}))
                })
            });
            let firing = Vec::from_iter((!takes_writes).then(|| json!({"labels": "{}", "value": 1})));
            json!({
                "name": format!("{slots} writable slots"),
                "interval": "1m",
                "input_series": series.collect::<Vec<_>>(),
                "promql_expr_test": [{
                    "expr": r#"group(ALERTS{alertstate="firing", alertname="RedisHiveClusterSlotsDown"})"#,
                    "eval_time": "3m",
                    "exp_samples": firing,
                }],
            })
        });
        let (dir, tests) = (temp_dir(), tests.collect::<Vec<_>>());
        let rules = repo_root().join("deploy/helm/redis-hive-cluster/files/alerts.yaml");
        let file =
            dir.write("tests.yaml", json!({"rule_files": [rules], "tests": tests}).to_string());
        run_for_stdout(Command::new(promtool).args(["test", "rules"]).arg(file), b"");
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

struct Probes {
    addresses: Vec<Ipv4Addr>,
    login: ClientConfig,
    /// One of each shard.
    keys: Vec<String>,
}

/// What one address has answered.
struct Answer {
    writes: usize,
    metrics: Option<String>,
}

impl Probes {
    fn run(&self, has_ended: &AtomicBool) -> States {
        let (mut states, mut last_state) = (States::new(), None);
        let mut true_at = [Instant::now(); 2];
        for turn in (0..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
            thread::sleep(SAMPLE_INTERVAL);
            let answers: Vec<Answer> = thread::scope(|scope| {
                let threads: Vec<_> =
                    self.addresses.iter().map(|ip| scope.spawn(|| self.ask(*ip))).collect();
                threads.into_iter().map(|thread| thread.join().expect("an answer")).collect()
            });
            let takes_writes = answers.iter().map(|it| it.writes).sum::<usize>() >= self.keys.len();
            let pages: Vec<String> = answers.iter().filter_map(|it| it.metrics.clone()).collect();
            let slots: u64 =
                pages.iter().filter_map(|page| metric_in(page, "writable_slots")).sum();
            let sidecars =
                self.addresses.iter().zip(&answers).filter(|(_, it)| it.metrics.is_some());
            let status = sidecars.cycle().nth(turn % self.addresses.len()).and_then(|(ip, _)| {
                let (_, json) =
                    http::get((*ip, HTTP_PORT).into(), STATUS_PATH, STATUS_TIMEOUT).ok()?;
                serde_json::from_str::<ClusterStatus>(&json).ok()
            });

            let status_is_true = status.as_ref().is_none_or(|it| {
                (it.writable_slots == SLOT_COUNT) == takes_writes
                    && (takes_writes || !it.problems.is_empty())
            });
            let metrics_are_true = (slots >= SLOT_COUNT.into()) == takes_writes;
            // A master also takes writes while its sidecar is dead.
            let lacks_metrics = answers.iter().any(|it| it.writes > 0 && it.metrics.is_none());
            for (is_true, at) in
                [status_is_true, metrics_are_true || lacks_metrics].iter().zip(&mut true_at)
            {
                *at = if *is_true { Instant::now() } else { *at };
                let status = status.as_ref().map(ToString::to_string).unwrap_or_default();
                assert!(
                    at.elapsed() < MAX_CONTRADICTION,
                    "all shards take writes: {takes_writes}; the metrics have {slots} slots; {status}"
                );
            }
            let state = (takes_writes, slots);
            if last_state.replace(state) == Some(state) && metrics_are_true && !pages.is_empty() {
                states.insert(state, pages);
            }
        }
        states
    }

    fn ask(&self, ip: Ipv4Addr) -> Answer {
        let writes = self.login.connect((ip, REDIS_PORT).into()).map_or(0, |mut connection| {
            // A key that stayed would keep a test from emptying a shard.
            let mut set = |key: &str| {
                send(&mut connection, &["SET", key, "1"])?.extract_error()?;
                send(&mut connection, &["DEL", key])
            };
            self.keys.iter().filter(|key| set(key).is_ok()).count()
        });
        let metrics = http::get((ip, HTTP_PORT).into(), "/metrics", PROBE_TIMEOUT).ok();
        Answer { writes, metrics: metrics.filter(|(code, _)| *code == 200).map(|(_, page)| page) }
    }
}
