//! Records `/metrics` of real nodes, and lets promtool evaluate the shipped alerts on them. A fault
//! is only recorded for a moment, and is stretched to its length in the replay.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{combined_output, run_command};
use hive_test_support::promql::{ALERT_RULES, plain_rules_file};
use hive_test_support::{http, wait};
use serde_json::{Value, json};

use crate::helpers::hive::Hive;

/// The replay advances in steps of the interval at which the alerts on outages are evaluated.
const STEP_SECONDS: usize = 5;
/// The scrape interval of the shipped PodMonitor, in steps.
const SCRAPE_STEPS: usize = 3;
/// Prometheus keeps the old samples of a node that hangs until its scrape times out after 10 s.
const SCRAPE_TIMEOUT_STEPS: usize = 2;
/// The fault begins just after a scrape, which is the worst moment.
const FAULT_STEP: usize = 4 * SCRAPE_STEPS;
const ALL_STEPS: usize = 16 * SCRAPE_STEPS;

/// The samples of the nodes that answer, by host and series.
pub type Scrape = BTreeMap<u8, BTreeMap<String, String>>;

/// Reads the metrics that the alerts use from all running sidecars.
pub fn scrape(hive: &mut Hive) -> Scrape {
    let hosts = hive.running_hosts().into_iter();
    let read = |host: u8| {
        let (_, page) = wait::until(&format!("node {host} serves its metrics"), || {
            http::get(hive.http_addr(host), "/metrics", Duration::from_secs(5)).ok()
        });
        let samples = page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            let target =
                format!(r#"namespace="shop",job="cache",pod="n{host}",instance="n{host}""#);
            ALERT_RULES.contains(name).then(|| (format!("{name}{{{target},{labels}"), value.into()))
        });
        (host, samples.collect())
    };
    hosts.map(read).collect()
}

/// The tests that promtool runs at [`AlertReplay::assert_passes`].
#[derive(Default)]
pub struct AlertReplay(Vec<Value>);

impl AlertReplay {
    /// Expects an alert if the hive is in the state `during` for these seconds.
    pub fn expect_alert(&mut self, name: &str, alert: &str, seconds: usize, scrapes: [&Scrape; 3]) {
        let expected = json!([{ "labels": format!("{{alertname=\"{alert}\"}}"), "value": 1 }]);
        self.add(name, &format!("=\"{alert}\""), expected, seconds, scrapes);
    }

    /// Expects no alert, except the one about lost writes, which a failover may deserve.
    pub fn expect_silence(&mut self, name: &str, seconds: usize, scrapes: [&Scrape; 3]) {
        self.add(name, "!=\"RedisHiveWritesLost\"", json!([]), seconds, scrapes);
    }

    /// Adds two tests: Prometheus scrapes all nodes at the same time, or one after another.
    fn add(
        &mut self,
        name: &str,
        matcher: &str,
        expected: Value,
        seconds: usize,
        scrapes: [&Scrape; 3],
    ) {
        let firing = format!("ALERTS{{alertstate=\"firing\", alertname{matcher}}}");
        for (first_step, stagger) in [(0, 0), (1, 0), (0, 1)] {
            self.0.push(json!({
                "name": format!("{name}, first scrape in step {first_step}, stagger {stagger}"),
                "interval": format!("{STEP_SECONDS}s"),
                "input_series": input_series(scrapes, seconds, first_step, stagger),
                "promql_expr_test": [{
                    "expr": format!("group by (alertname) (count_over_time({firing}[1h]))"),
                    "eval_time": format!("{}s", ALL_STEPS * STEP_SECONDS),
                    "exp_samples": expected,
                }],
            }));
        }
    }

    #[track_caller]
    pub fn assert_passes(self) {
        let Some(promtool) = find_tool("promtool") else { return };
        let interval = format!("{STEP_SECONDS}s");
        assert!(ALERT_RULES.contains(&format!(" interval: {interval}\n")));
        let tests = json!({ "rule_files": ["rules.yaml"], "evaluation_interval": interval, "tests": self.0 });
        let folder = temp_dir();
        folder.write("rules.yaml", plain_rules_file());
        folder.write("tests.yaml", tests.to_string());
        let mut command = Command::new(promtool);
        let output =
            run_command(command.args(["test", "rules", "tests.yaml"]).current_dir(&folder), b"");
        assert!(output.status.success(), "{}", combined_output(&output));
    }
}

/// The series that Prometheus stores for the states before, during and after a fault.
fn input_series(
    [before, during, after]: [&Scrape; 3],
    seconds: usize,
    first_step: usize,
    stagger: usize,
) -> Vec<Value> {
    let all = [before, during, after].into_iter().flatten();
    let all: BTreeSet<_> =
        all.flat_map(|(host, samples)| samples.keys().map(move |series| (*host, series))).collect();
    let to_json = |(host, series): (u8, &String)| {
        let mut values = vec!["_"; ALL_STEPS + SCRAPE_TIMEOUT_STEPS];
        let first = (first_step + stagger * usize::from(host)) % SCRAPE_STEPS;
        for step in (first..ALL_STEPS).step_by(SCRAPE_STEPS) {
            let state = match step.saturating_sub(FAULT_STEP) * STEP_SECONDS {
                0 => before,
                elapsed if elapsed < seconds => during,
                _ => after,
            };
            match state.get(&host) {
                Some(samples) => values[step] = samples.get(series).map_or("stale", String::as_str),
                None => values[step + SCRAPE_TIMEOUT_STEPS] = "stale",
            }
        }
        json!({ "series": series, "values": values.join(" ") })
    };
    all.into_iter().map(to_json).collect()
}
