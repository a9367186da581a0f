//! The HTTP port of a sidecar: its report, probes, metrics, the status, the page, and the
//! requests of commands.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_http::auth::Authorizer;
use hive_http::help::{HELP_PATH, help_response};
use hive_http::page::{asset_response, find_cluster_asset};
use hive_http::response::{
    HttpResponse, json_response, method_not_allowed, metrics_response, not_found, probe_response,
    refusal_response, text_response,
};
use hive_http::server::{HttpContext, HttpHandler, query_parameter};
use hive_redis::VolumeStatus;
use hive_secrets::{Keyring, Secrets};
use hive_status::metrics::{MetricFamily, MetricsPage, MetricsSource, by_label, unlabelled};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode, Uri};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::backup::{self, SHARD_PATH, SOURCES_PATH};
use crate::decider::TURN;
use crate::peers::{self, REPORT_LIFE, REPORT_PATH, ReportClient, Survey};
use crate::report::Report;
use crate::rules::misplaced_slots;
use crate::settings::NodeSettings;
use crate::status::{ClusterStatus, LocalKnowledge, STATUS_PATH};
use crate::switchover::{self, PendingRequester, SWITCHOVER_PATH};

/// No turn takes this long, because each of its steps has a time limit.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(30);
/// A status costs a request to every node, and anybody may ask for one. So it is reused this long.
const STATUS_LIFE: Duration = Duration::from_millis(250);

/// What the loop of the sidecar has last seen.
#[derive(Debug)]
pub(crate) struct Published {
    pub at: Duration,
    pub report: Report,
    /// The report for other sidecars. While a cluster forms, all of them request it in each turn.
    pub json: Option<String>,
    pub addresses: BTreeSet<IpAddr>,
    pub local: LocalKnowledge,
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
    authorizer: Authorizer,
    published: watch::Receiver<Option<Arc<Published>>>,
    requester: PendingRequester,
    status: Arc<Mutex<Option<(Instant, ClusterStatus)>>>,
}

impl Router {
    pub fn new(
        settings: Arc<NodeSettings>,
        client: ReportClient,
        published: watch::Receiver<Option<Arc<Published>>>,
        requester: PendingRequester,
    ) -> Router {
        let authorizer =
            Authorizer::new(client.keyring.clone(), Keyring::fixed(Secrets::default()));
        Router { settings, client, authorizer, published, requester, status: Arc::default() }
    }

    async fn survey(&self, Published { report: me, addresses, .. }: &Published) -> Survey {
        let others = addresses.iter().copied().filter(|ip| *ip != me.ip);
        let mut survey = self.client.survey(others.collect()).await;
        survey.insert(me.ip, Ok(me.clone()));
        survey
    }

    /// Serves a request that has the secret.
    async fn serve_command(
        &self,
        context: &HttpContext,
        uri: &Uri,
        published: &Published,
    ) -> HttpResponse {
        if uri.path() != SWITCHOVER_PATH {
            let shard = (uri.path() == SHARD_PATH)
                .then(|| query_parameter(uri.query(), "number").unwrap_or_default());
            let response =
                backup::serve(&self.settings.cluster, &self.client, context, shard.as_deref())
                    .await;
            return response
                .unwrap_or_else(|it| refusal_response(StatusCode::CONFLICT, &format!("{it:#}")));
        }
        let (_waiting, survey) = (context.mark_waiting(), self.survey(published).await);
        let reports: Vec<&Report> = survey.values().flatten().collect();
        let response = switchover::serve(
            uri.query(),
            &reports,
            &self.client,
            &self.requester,
            self.published.clone(),
        )
        .await;
        // A `status` that follows the command must show its result.
        tokio::time::sleep(TURN + STATUS_LIFE).await;
        response
    }

    async fn status(&self, published: &Published) -> ClusterStatus {
        let mut cached = self.status.lock().await;
        if let Some((_, status)) = cached.as_ref().filter(|(at, _)| at.elapsed() < STATUS_LIFE) {
            return status.clone();
        }
        let survey = self.survey(published).await;
        let NodeSettings { nodes_per_shard, installation, .. } = &*self.settings;
        let Published { report, local, .. } = published;
        let status = ClusterStatus::new(report, *nodes_per_shard, &survey, local, installation);
        cached.insert((Instant::now(), status)).1.clone()
    }
}

impl HttpHandler for Router {
    async fn handle(&self, context: &HttpContext, request: Request<Incoming>) -> HttpResponse {
        let (path, method) = (request.uri().path(), request.method());
        if let Some(refusal) = refusal_of_hive_path(path) {
            return refusal_response(StatusCode::NOT_FOUND, &refusal);
        } else if path == SWITCHOVER_PATH && method != Method::POST {
            return method_not_allowed("POST");
        } else if path != SWITCHOVER_PATH && ![Method::GET, Method::HEAD].contains(method) {
            return method_not_allowed("GET, HEAD");
        }
        let unavailable = |reason: &str| probe_response(Err(reason.to_owned()));
        let Some(published) = self.published.borrow().clone() else {
            return unavailable("the sidecar starts");
        };
        let (report, age) = (&published.report, published.age());
        match path {
            "/livez" | "/readyz" if age > LIVENESS_TIMEOUT => unavailable("the control loop hangs"),
            "/livez" => probe_response(Ok(())),
            "/readyz" if report.is_ready() => probe_response(Ok(())),
            "/readyz" if report.stopping => unavailable("the node stops"),
            "/readyz" => unavailable(report.waiting.as_deref().unwrap_or("the cluster is down")),
            REPORT_PATH => {
                let nonce = query_parameter(request.uri().query(), "nonce").unwrap_or_default();
                let sign = |json| peers::sign(&self.client.keyring, &nonce, json);
                match published.json.as_deref().and_then(sign) {
                    Some(body) if age < REPORT_LIFE.get() => text_response(StatusCode::OK, &body),
                    _ => unavailable("the report is too old"),
                }
            }
            "/metrics" => {
                let metrics = Metrics(&published, self.settings.nodes_per_shard);
                metrics_response(&metrics, request.headers())
            }
            HELP_PATH => help_response(request.uri().query(), request.headers()),
            STATUS_PATH => json_response(StatusCode::OK, &self.status(&published).await),
            SWITCHOVER_PATH | SOURCES_PATH | SHARD_PATH => {
                match self.authorizer.authorize(context, request.headers()) {
                    Ok(()) => self.serve_command(context, request.uri(), &published).await,
                    Err(refusal) => *refusal,
                }
            }
            _ => find_cluster_asset(path).map_or_else(not_found, asset_response),
        }
    }
}

/// The answer to a command that only a hive has, with what to use instead.
pub fn refusal_of_hive_path(path: &str) -> Option<String> {
    let (command, instead) = match path.split('/').nth(1)? {
        "transitions" => {
            ("explain", "`redis-hive status` shows when and why each master last changed")
        }
        "clients" => ("clients", "run CLIENT LIST at the Redis of a node"),
        command @ ("pause" | "resume") => (
            command,
            "its failovers cannot be paused; `redis-hive switchover --shard N` moves a master away",
        ),
        "start-without" => ("start-without", "start the missing node with an empty volume"),
        command @ ("restore" | "import") => {
            (command, "install a new cluster with backup.restoreFrom")
        }
        "backup" if path == "/backup" => {
            ("backup FILE", "name an existing directory, which gets a file for each shard")
        }
        _ => return None,
    };
    Some(format!("`{command}` is for a hive, and this is a Redis Cluster: {instead}"))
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
                "Times that this node saw a copy that was not current take over its shard.",
            ),
            unlabelled(Some(counters.data_losses)),
        );
    }
}
