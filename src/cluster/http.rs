//! The HTTP port of a sidecar: its report, probes, metrics, and the status as JSON and as a page.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_http::response::{
    HttpResponse, build_response, json_response, method_not_allowed, metrics_response, not_found,
    probe_response, text_response,
};
use hive_http::server::{HttpContext, HttpHandler, query_parameter};
use hive_redis::VolumeStatus;
use hive_status::metrics::{MetricFamily, MetricsPage, MetricsSource, by_label, unlabelled};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::peers::{self, REPORT_LIFE, REPORT_PATH, ReportClient};
use crate::report::Report;
use crate::rules::misplaced_slots;
use crate::settings::NodeSettings;
use crate::status::{ClusterStatus, STATUS_PATH};

/// No turn takes this long, because each of its steps has a time limit.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(30);
/// A status costs a request to every node, and anybody may ask for one. So it is reused this long.
const STATUS_LIFE: Duration = Duration::from_millis(250);

/// What the loop of the sidecar has last seen.
#[derive(Debug)]
pub(crate) struct Published {
    pub at: Duration,
    pub report: Report,
    pub addresses: BTreeSet<IpAddr>,
    pub counters: Counters,
    pub volume: Option<VolumeStatus>,
}

impl Published {
    pub fn age(&self) -> Duration {
        peers::boot_time().saturating_sub(self.at)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub data_losses: u64,
    /// When this node claimed slots in a new cluster.
    pub formed_at: Option<SystemTime>,
}

#[derive(Clone)]
pub(crate) struct Router {
    settings: Arc<NodeSettings>,
    client: ReportClient,
    published: watch::Receiver<Option<Arc<Published>>>,
    status: Arc<Mutex<Option<(Instant, ClusterStatus)>>>,
}

impl Router {
    pub fn new(
        settings: Arc<NodeSettings>,
        client: ReportClient,
        published: watch::Receiver<Option<Arc<Published>>>,
    ) -> Router {
        Router { settings, client, published, status: Arc::default() }
    }

    async fn status(&self, published: &Published) -> ClusterStatus {
        let mut cached = self.status.lock().await;
        if let Some((_, status)) = cached.as_ref().filter(|(at, _)| at.elapsed() < STATUS_LIFE) {
            return status.clone();
        }
        let me = &published.report;
        let others = published.addresses.iter().copied().filter(|ip| *ip != me.ip);
        let mut survey = self.client.survey(others.collect()).await;
        survey.insert(me.ip, Ok(me.clone()));
        let status = ClusterStatus::new(me, self.settings.nodes_per_shard, &survey);
        cached.insert((Instant::now(), status)).1.clone()
    }
}

impl HttpHandler for Router {
    async fn handle(&self, _: &HttpContext, request: Request<Incoming>) -> HttpResponse {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return method_not_allowed("GET, HEAD");
        }
        let unavailable = |reason: &str| probe_response(Err(reason.to_owned()));
        let Some(published) = self.published.borrow().clone() else {
            return unavailable("the sidecar starts");
        };
        let (report, age) = (&published.report, published.age());
        match request.uri().path() {
            "/livez" | "/readyz" if age > LIVENESS_TIMEOUT => unavailable("the control loop hangs"),
            "/livez" => probe_response(Ok(())),
            "/readyz" if report.is_ready() => probe_response(Ok(())),
            "/readyz" if report.stopping => unavailable("the node stops"),
            "/readyz" => unavailable(report.waiting.as_deref().unwrap_or("the cluster is down")),
            REPORT_PATH => {
                let nonce = query_parameter(request.uri().query(), "nonce").unwrap_or_default();
                match peers::sign(&self.client.keyring, &nonce, report) {
                    Some(body) if age < REPORT_LIFE.get() => text_response(StatusCode::OK, &body),
                    _ => unavailable("the report is too old"),
                }
            }
            "/metrics" => {
                let metrics = Metrics(&published, self.settings.nodes_per_shard);
                metrics_response(&metrics, request.headers())
            }
            STATUS_PATH => json_response(StatusCode::OK, &self.status(&published).await),
            "/" => {
                let page = self.status(&published).await.to_html();
                build_response(StatusCode::OK, "text/html; charset=utf-8", page.into())
            }
            _ => not_found(),
        }
    }
}

/// The metrics of one node, with `--nodes-per-shard`. Alerts add up those of all nodes.
#[derive(Debug)]
struct Metrics<'a>(&'a Published, usize);

impl MetricsSource for Metrics<'_> {
    fn write(&self, page: &mut MetricsPage) {
        let Metrics(Published { report, counters, volume, .. }, nodes_per_shard) = self;
        let server = report.server();
        let writable = server.filter(|it| it.takes_writes());
        let mut gauge = |name, help, value: u64| {
            let shard = [(report.shard.to_string(), value)];
            page.gauge(MetricFamily::new(name, help), by_label("shard", shard));
        };
        gauge(
            "cluster_writable_slots",
            "Slots for which this node takes writes.",
            writable.map_or(0, |it| it.table.myself.slots.len().into()),
        );
        gauge(
            "cluster_copy_in_service",
            "1 if this node is an open master, or an open replica that is linked to one.",
            server.is_some_and(|it| it.is_in_service()).into(),
        );
        gauge("cluster_wanted_copies", "The value of --nodes-per-shard.", *nodes_per_shard as u64);
        gauge("cluster_wanted_shards", "The wanted number of shards.", report.shards.into());
        gauge(
            "cluster_misplaced_slots",
            "Slots that a resize still has to move, as this node sees them.",
            server.map_or(0, |it| misplaced_slots(&it.table, report.shards).len().into()),
        );
        if let Some(time) = counters.formed_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok()) {
            let help = "When this node claimed slots in a new cluster.";
            gauge("cluster_formed_timestamp_seconds", help, time.as_secs());
        }
        if let Some(volume) = volume {
            gauge("cluster_volume_size_bytes", "The size of the volume.", volume.total_bytes);
            gauge("cluster_volume_free_bytes", "The free space of the volume.", volume.free_bytes);
        }
        page.counter(
            MetricFamily::new(
                "cluster_data_losses",
                "Times that this node took over its shard with a copy that was not current.",
            ),
            unlabelled(Some(counters.data_losses)),
        );
    }
}
