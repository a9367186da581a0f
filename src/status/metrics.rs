//! Metrics for Prometheus: the text format ([`MetricsPage`]), and the metrics that are derived from
//! a node's status ([`NodeScrape`]). Other parts add theirs through [`MetricsSource`].
//!
//! `docs/reference/metrics.md` describes every metric. Labels have fixed values, except for the
//! addresses of peers and replicas, of which only the first [`MAX_PEER_SERIES`] are included. So
//! the size of a scrape does not grow with the load.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::node_names::NodeNames;
use crate::problem::Code;
use crate::{
    PeerStatus, Reachability, RedisStatus, ReportedCopyState, ReportedRedisRole, ReportedRole,
    RouteKind, Status,
};

/// The maximum number of peers, and of replicas, with series of their own.
pub const MAX_PEER_SERIES: usize = 64;
const METRIC_PREFIX: &str = "redis_hive";

/// A part of the program that writes its metrics into a page.
pub trait MetricsSource: std::fmt::Debug + Send + Sync {
    fn write(&self, page: &mut MetricsPage);
}

/// Writes no metrics. A process uses it as a placeholder until it has measured something.
impl MetricsSource for () {
    fn write(&self, _: &mut MetricsPage) {}
}

/// The text of a scrape. The description of each metric is written even if it has no sample.
#[derive(Debug, Default)]
pub struct MetricsPage {
    text: String,
    /// Whether the format is OpenMetrics instead of the Prometheus text format 0.0.4.
    open_metrics: bool,
}

impl MetricsPage {
    pub fn new(open_metrics: bool) -> MetricsPage {
        MetricsPage { text: String::new(), open_metrics }
    }

    pub fn finish(self) -> String {
        self.text + if self.open_metrics { "# EOF\n" } else { "" }
    }

    /// A gauge without labels or a unit.
    pub fn simple_gauge(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.gauge(MetricFamily::new(name, help), unlabelled(Some(value)));
    }

    pub fn gauge<V: MetricValue>(
        &mut self,
        family: MetricFamily,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) {
        let name = self.write_header(&family, "gauge");
        samples.into_iter().for_each(|(labels, value)| self.write_sample(&name, &labels, value));
    }

    pub fn counter(
        &mut self,
        family: MetricFamily,
        samples: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        let name = self.write_header(&family, "counter") + "_total";
        samples.into_iter().for_each(|(labels, value)| self.write_sample(&name, &labels, value));
    }

    pub fn histogram(
        &mut self,
        family: MetricFamily,
        samples: impl IntoIterator<Item = (Labels, HistogramBuckets)>,
    ) {
        let name = self.write_header(&family, "histogram");
        for (labels, HistogramBuckets { counts, sum }) in samples {
            self.write_sample(&format!("{name}_sum"), &labels, sum);
            let total: u64 = counts.iter().map(|(_, count)| count).sum();
            self.write_sample(&format!("{name}_count"), &labels, total);
            let (name, mut cumulative) = (format!("{name}_bucket"), 0);
            for (bound, count) in counts {
                cumulative += count;
                self.write_sample(
                    &name,
                    &[&[("le", bound.format())], &*labels].concat(),
                    cumulative,
                );
            }
        }
    }

    /// Writes the `HELP`, `TYPE` and `UNIT` lines, and returns the full name of the metric.
    fn write_header(
        &mut self,
        MetricFamily { name, help, unit }: &MetricFamily,
        kind: &str,
    ) -> String {
        let unit_suffix = unit.map_or(String::new(), |unit| format!("_{unit}"));
        let name = format!("{METRIC_PREFIX}_{name}{unit_suffix}");
        // The Prometheus format describes a counter with `_total`, and OpenMetrics without it.
        let total_suffix = if kind == "counter" && !self.open_metrics { "_total" } else { "" };
        // Writing to a String does not fail.
        let _ = write!(
            self.text,
            "# HELP {name}{total_suffix} {help}\n# TYPE {name}{total_suffix} {kind}\n"
        );
        if let Some(unit) = unit.filter(|_| self.open_metrics) {
            let _ = writeln!(self.text, "# UNIT {name} {unit}");
        }
        name
    }

    fn write_sample(&mut self, name: &str, labels: &[(&str, String)], value: impl MetricValue) {
        self.text.push_str(name);
        for (index, (key, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let _ = write!(self.text, "{}{key}=\"{value}\"", if index == 0 { '{' } else { ',' });
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{end} {}", value.format());
    }
}

/// The name, description and unit of a metric.
pub struct MetricFamily {
    name: &'static str,
    help: &'static str,
    unit: Option<&'static str>,
}

impl MetricFamily {
    /// A metric without a unit. `name` is given without the prefix and without `_total`; the page
    /// adds both.
    pub fn new(name: &'static str, help: &'static str) -> MetricFamily {
        MetricFamily { name, help, unit: None }
    }

    pub fn seconds(name: &'static str, help: &'static str) -> MetricFamily {
        MetricFamily { name, help, unit: Some("seconds") }
    }

    pub fn bytes(name: &'static str, help: &'static str) -> MetricFamily {
        MetricFamily { name, help, unit: Some("bytes") }
    }
}

/// A number as the exposition format writes it.
pub trait MetricValue {
    fn format(self) -> String;
}

impl MetricValue for u64 {
    fn format(self) -> String {
        self.to_string()
    }
}

impl MetricValue for f64 {
    fn format(self) -> String {
        if self == f64::INFINITY {
            return "+Inf".to_owned();
        }
        dtoa::Buffer::new().format(self).to_owned()
    }
}

/// The state of a histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramBuckets {
    /// The upper bound of each bucket, and the number of values in it, not cumulative. The last
    /// bound is infinite.
    pub counts: Vec<(f64, u64)>,
    /// The sum of all values.
    pub sum: f64,
}

/// The names and values of the labels of one sample.
pub type Labels = Vec<(&'static str, String)>;

pub fn to_labels<'a, T: AsRef<str> + ?Sized + 'a>(
    pairs: impl IntoIterator<Item = (&'static str, &'a T)>,
) -> Labels {
    pairs.into_iter().map(|(key, value)| (key, value.as_ref().to_owned())).collect()
}

/// One sample for each value of `label`.
pub fn by_label<K: Into<String>, V>(
    label: &'static str,
    samples: impl IntoIterator<Item = (K, V)>,
) -> impl Iterator<Item = (Labels, V)> {
    samples.into_iter().map(move |(key, value)| (vec![(label, key.into())], value))
}

/// One sample without labels, or no sample if there is no value.
pub fn unlabelled<V>(value: Option<V>) -> Option<(Labels, V)> {
    value.map(|value| (Labels::new(), value))
}

/// The metrics of a node: those derived from its status, followed by those of `source`.
#[derive(Clone, Debug)]
pub struct NodeScrape {
    pub status: Arc<Status>,
    pub source: Arc<dyn MetricsSource>,
    /// The number of open `/events` streams.
    pub event_subscribers: usize,
}

impl MetricsSource for NodeScrape {
    fn write(&self, page: &mut MetricsPage) {
        self.write_hive(page);
        self.write_leadership(page);
        self.write_peers(page);
        self.write_redis(page);
        self.write_copies(page);
        self.write_standby(page);
        self.source.write(page);
    }
}

impl NodeScrape {
    fn write_hive(&self, page: &mut MetricsPage) {
        let status = &*self.status;
        write_build_info(page);
        let roles = ReportedRole::ALL.map(|role| (role.as_str(), u64::from(status.role == role)));
        page.gauge(
            MetricFamily::new("role", "The role of this node: its series is 1"),
            by_label("role", roles),
        );
        let routes = RouteKind::ALL.map(|it| (it.as_str(), u64::from(status.route == it)));
        page.gauge(
            MetricFamily::new("route", "What the proxy does with clients: that series is 1"),
            by_label("route", routes),
        );
        let help = "Whether clients of this node can write";
        page.simple_gauge("writable", help, u64::from(status.is_writable()));
        page.simple_gauge("paused", "Whether failovers are paused", u64::from(status.paused));
        let problems = status.problems.len() as u64;
        page.simple_gauge("problems", "Number of problems that /status reports", problems);
        let diagnosed: BTreeSet<(&str, &str)> =
            status.diagnosis.iter().map(|it| (it.code.as_str(), it.level.as_str())).collect();
        let diagnosed = diagnosed.into_iter();
        page.gauge(
            MetricFamily::new("problem", "The current problems, one series each; always 1"),
            diagnosed.map(|(code, level)| (to_labels([("code", code), ("level", level)]), 1)),
        );
        page.simple_gauge(
            "event_listeners",
            "Open connections to /events",
            self.event_subscribers as u64,
        )
    }

    fn write_leadership(&self, page: &mut MetricsPage) {
        let status = &*self.status;
        page.simple_gauge("epoch", "The current epoch, or the highest that was seen", status.epoch);
        let lease = status.lease_ms.map(|ms| ms as f64 / 1000.0);
        let family =
            MetricFamily::seconds("lease_remaining", "The rest of the lease; only with --quorum");
        page.gauge(family, unlabelled(lease));
        let sync = status.sync.as_ref();
        let copies = sync.map(|it| [("needed", it.needed), ("confirming", it.confirming)]);
        let copies = copies.into_iter().flatten().map(|(kind, count)| (kind, u64::from(count)));
        let help = "Copies of a write besides the master's; --sync-replicas";
        page.gauge(MetricFamily::new("write_copies", help), by_label("kind", copies));
        let seconds = sync.and_then(|sync| sync.confirm_us).map(|micros| micros as f64 / 1e6);
        let help = "How long the newest confirmation of a write took";
        page.gauge(MetricFamily::seconds("write_confirmation", help), unlabelled(seconds))
    }

    fn write_peers(&self, page: &mut MetricsPage) {
        let status = &*self.status;
        // An address from which no message ever arrived is not in `peers`. Only the diagnosis names
        // it.
        let is_peer = |ip: &IpAddr| status.peers.iter().any(|peer| peer.addr.ip() == *ip);
        let silent = Code::NodeSilent.entry().id;
        let silent = status.diagnosis.iter().filter(|it| it.code == silent);
        let unheard =
            silent.flat_map(|it| &it.nodes).filter(|ip| !is_peer(ip)).map(|_| Reachability::Silent);
        let all: Vec<_> =
            status.peers.iter().map(PeerStatus::reachability).chain(unheard).collect();
        let count = |state| all.iter().filter(|it| **it == state).count() as u64;
        let states = Reachability::ALL.map(|state| (state.as_str(), count(state)));
        let help = "Other nodes: reachable in both directions, silent, or stopped on purpose";
        page.gauge(MetricFamily::new("peers", help), by_label("state", states));
        let mut peers: Vec<_> = status.peers.iter().collect();
        peers.sort_by_key(|peer| peer.addr);
        peers.truncate(MAX_PEER_SERIES);
        let port = peers.first().map_or(6390, |peer| peer.addr.port());
        let own_node = (SocketAddr::new(status.node, port), &status.names);
        let all = peers.iter().map(|peer| (peer.addr, &peer.names)).chain([own_node]);
        page.gauge(
            MetricFamily::new("node_info", "The names of every node; always 1"),
            all.map(|(addr, NodeNames { member, pod, machine })| {
                let names = [("name", member), ("pod", pod), ("machine", machine)];
                let addr = addr.to_string();
                (to_labels([[("peer", &addr)].as_slice(), &names].concat()), 1)
            }),
        );
        let ages = peers.iter().filter_map(|peer| Some((peer.addr, peer.last_heard_ms?)));
        let ages = ages.map(|(addr, ms)| (addr.to_string(), ms as f64 / 1000.0));
        let help = "Time since the last message of a node";
        page.gauge(MetricFamily::seconds("peer_heartbeat_age", help), by_label("peer", ages));
        let lag = |redis: &RedisStatus| redis.lag_bytes;
        let lags = peers.iter().filter_map(|peer| Some((peer.addr, lag(peer.redis.as_ref()?)?)));
        let lags = lags.map(|(addr, lag)| (addr.to_string(), lag));
        let help = "How far the Redis of a node is behind the master";
        page.gauge(MetricFamily::bytes("peer_replication_lag", help), by_label("peer", lags))
    }

    fn write_redis(&self, page: &mut MetricsPage) {
        let redis = &self.status.redis;
        // A Redis that does not answer keeps its last known values in the status. They must not
        // show as current here.
        let if_up = |value: bool| u64::from(redis.up && value);
        let roles =
            ReportedRedisRole::ALL.map(|role| (role.as_str(), if_up(redis.role == Some(role))));
        page.simple_gauge("redis_up", "Whether the local Redis answers", u64::from(redis.up));
        page.gauge(
            MetricFamily::new("redis_role", "The role of the local Redis: its series is 1"),
            by_label("role", roles),
        );
        let (complete, in_sync) = (if_up(redis.complete), if_up(redis.current));
        page.simple_gauge("copy_complete", "Whether the local copy is complete", complete);
        page.simple_gauge("copy_current", "Whether the local copy is in sync", in_sync);
        let offset = redis.role.map(|_| redis.offset);
        let help = "The replication offset of the local Redis";
        page.gauge(MetricFamily::bytes("replication_offset", help), unlabelled(offset));
        let help = "How far the local Redis is behind the master";
        page.gauge(MetricFamily::bytes("replication_lag", help), unlabelled(redis.lag_bytes));
        let age = self.status.dns.as_ref().map(|dns| dns.age_ms as f64 / 1000.0);
        page.gauge(
            MetricFamily::seconds("dns_answer_age", "Time since the last DNS lookup"),
            unlabelled(age),
        )
    }

    /// Writes the number of copies in each state. Only servers that answer are counted, because a
    /// Redis that does not answer may have lost its copy.
    fn write_copies(&self, page: &mut MetricsPage) {
        let servers = self.status.reachable_servers().map(|(_, redis)| redis);
        let answering: Vec<_> = servers.filter(|redis| redis.up).collect();
        let count = |matches: &dyn Fn(&RedisStatus) -> bool| {
            answering.iter().filter(|redis| matches(redis)).count() as u64
        };
        let behind = ReportedCopyState::ALL.into_iter().rev().map(|state| {
            (state.as_str(), count(&|redis| !redis.current && redis.state == Some(state)))
        });
        let states = [("current", count(&|redis| redis.current))].into_iter().chain(behind);
        let family = MetricFamily::new("copies", "Copies on all reachable nodes, by their state");
        page.gauge(family, by_label("state", states))
    }

    fn write_standby(&self, page: &mut MetricsPage) {
        let standby_status = self.status.standby.as_ref();
        let help = "1 while the hive is a standby site, and has no data of its own";
        page.simple_gauge("standby", help, u64::from(standby_status.is_some()));
        let copying = standby_status.filter(|standby| standby.copies);
        let connected = copying.map(|it| u64::from(it.lag_bytes.is_some()));
        let help = "1 while this node of a standby site has a complete copy and receives every \
                    write; only the node that copies has it";
        page.gauge(MetricFamily::new("standby_follows", help), unlabelled(connected));
        let lag = copying.and_then(|it| it.lag_bytes);
        let help = "Writes of the first site that this standby site lacks";
        page.gauge(MetricFamily::bytes("standby_lag", help), unlabelled(lag))
    }
}

/// The metrics of `redis-hive proxy`, which has no status.
#[derive(Debug)]
pub struct AppProxyScrape(pub Arc<dyn MetricsSource>);

impl MetricsSource for AppProxyScrape {
    fn write(&self, page: &mut MetricsPage) {
        write_build_info(page);
        self.0.write(page);
    }
}

fn write_build_info(page: &mut MetricsPage) {
    let version = by_label("version", [(env!("CARGO_PKG_VERSION"), 1)]);
    page.gauge(MetricFamily::new("build_info", "Which version runs; always 1"), version)
}

/// The page of a node in the Prometheus text format, for the tests of other metrics sources.
pub fn render_metrics(status: Status, source: impl MetricsSource + 'static) -> String {
    let (status, source) = (Arc::new(status), Arc::new(source));
    let mut page = MetricsPage::new(false);
    NodeScrape { status, source, event_subscribers: 0 }.write(&mut page);
    page.finish()
}
