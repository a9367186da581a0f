//! The client metrics (`/metrics`) and the client list (`/clients`), converted from the counters
//! and sessions of the data plane. Nodes and application proxies both serve them.

use hive_http::admin::ClientsEndpoint;
use hive_proxy::{
    ClientLister, CloseReason, DedicatedReason, ERROR_CODES, LATENCY_BUCKETS, ProxyCounters,
};
use hive_status::admin::{ClientListEntry, ClientListRequest, ClientsSnapshot, UserClientCount};
use hive_status::metrics::{
    HistogramBuckets, Labels, MetricFamily, MetricsPage, by_label, to_labels,
};
use tokio::sync::mpsc;

/// The number of `/clients` requests that may wait while another list is collected.
const LIST_QUEUE_SIZE: usize = 4;

/// Writes the metrics of the write endpoint, and of the read endpoint if there is one.
pub fn write_metrics(page: &mut MetricsPage, write: &ProxyCounters, read: Option<&ProxyCounters>) {
    let counters = EndpointCounters { write, read };
    page.gauge(
        MetricFamily::new("proxy_connections", "Connected clients, by state"),
        counters.per_endpoint_and_label("state", |it| {
            let other = it.clients.saturating_sub(it.held + it.attached);
            vec![("held", it.held), ("attached", it.attached), ("other", other)]
        }),
    );
    page.counter(
        MetricFamily::new(
            "proxy_connections_accepted",
            "Client connections, including refused ones",
        ),
        counters.per_endpoint(|it| it.accepted_total),
    );
    page.counter(
        MetricFamily::new("proxy_connections_refused", "Clients that received an error"),
        counters.per_endpoint_and_label("reason", |it| {
            let (limit, users) = (it.over_limit_total, it.over_user_limit_total);
            let no_master = it.refused_total.saturating_sub(limit);
            vec![("limit", limit), ("user_limit", users), ("no_master", no_master)]
        }),
    );
    page.counter(
        MetricFamily::bytes("proxy", "Forwarded bytes"),
        counters.per_endpoint_and_label("direction", |it| {
            vec![("to_master", it.bytes_up), ("to_client", it.bytes_down)]
        }),
    );
    page.counter(
        MetricFamily::bytes("proxy_path", "The same bytes by how they were moved"),
        counters.per_endpoint_and_label("path", |it| {
            let copied = (it.bytes_up + it.bytes_down).saturating_sub(it.bytes_spliced);
            vec![("copy", copied), ("splice", it.bytes_spliced)]
        }),
    );
    page.counter(
        MetricFamily::new("proxy_requests", "Answered requests"),
        counters.per_endpoint(|it| it.answered_total),
    );
    page.counter(
        MetricFamily::new("proxy_errors", "Errors that Redis answered, by their first word"),
        counters
            .per_endpoint_and_label("error", |it| ERROR_CODES.into_iter().zip(it.errors).collect()),
    );
    let help = "Time from a request to the beginning of its reply, of 1 in 61 requests";
    page.histogram(
        MetricFamily::seconds("proxy_request_duration", help),
        counters.per_endpoint(request_durations),
    );
    page.counter(
        MetricFamily::new("proxy_sessions_moved", "Client sessions that continued on a new master"),
        counters.per_endpoint(|it| it.moved_total),
    );
    page.counter(
        MetricFamily::new(
            "proxy_sessions_cut",
            "Client sessions that were closed with their master",
        ),
        counters.per_endpoint_and_label("reason", |it| {
            CloseReason::ALL.map(CloseReason::as_str).into_iter().zip(it.cut_by_reason).collect()
        }),
    )
}

struct EndpointCounters<'a> {
    write: &'a ProxyCounters,
    read: Option<&'a ProxyCounters>,
}

impl EndpointCounters<'_> {
    fn endpoints(&self) -> impl Iterator<Item = (&'static str, &ProxyCounters)> {
        let read = self.read.map(|read| ("read", read));
        std::iter::once(("write", self.write)).chain(read)
    }

    /// One sample for each endpoint, with the label `endpoint`.
    fn per_endpoint<V>(
        &self,
        extract: impl Fn(&ProxyCounters) -> V,
    ) -> impl Iterator<Item = (Labels, V)> {
        by_label(
            "endpoint",
            self.endpoints().map(move |(endpoint, counters)| (endpoint, extract(counters))),
        )
    }

    /// Several samples for each endpoint. `extract` returns each value of `label` with its count.
    fn per_endpoint_and_label(
        &self,
        label: &'static str,
        extract: impl Fn(&ProxyCounters) -> Vec<(&'static str, u64)>,
    ) -> impl Iterator<Item = (Labels, u64)> {
        self.endpoints().flat_map(move |(endpoint, counters)| {
            let samples = extract(counters).into_iter();
            samples.map(move |(value, count)| {
                (to_labels([("endpoint", endpoint), (label, value)]), count)
            })
        })
    }
}

fn request_durations(counters: &ProxyCounters) -> HistogramBuckets {
    let bounds = LATENCY_BUCKETS.into_iter().chain([f64::INFINITY]);
    HistogramBuckets {
        counts: bounds.zip(counters.latency_buckets).collect(),
        sum: counters.latency_sum_micros as f64 / 1e6,
    }
}

/// Starts a task that lists the clients of both endpoints for `/clients`, until the HTTP server
/// ends. It queries the data plane directly, so a long list cannot delay the event loop.
pub fn start_client_lister(write: ClientLister, read: Option<ClientLister>) -> ClientsEndpoint {
    let (request_tx, mut requests) = mpsc::channel::<ClientListRequest>(LIST_QUEUE_SIZE);
    tokio::spawn(async move {
        while let Some(ClientListRequest { limit, reply }) = requests.recv().await {
            let mut listing = write.list(limit).await;
            if let Some(read) = &read {
                listing.merge(read.list(limit).await);
                listing.sort_and_truncate(limit);
            }
            let users =
                listing.users.into_iter().map(|(user, clients)| UserClientCount { user, clients });
            let response = ClientsSnapshot {
                total: listing.total,
                users: users.collect(),
                clients: listing.clients.into_iter().map(to_http_client).collect(),
            };
            // The HTTP client may have disconnected meanwhile.
            let _ = reply.send(response);
        }
    });
    ClientsEndpoint(request_tx)
}

fn to_http_client(client: hive_proxy::ClientInfo) -> ClientListEntry {
    ClientListEntry {
        addr: client.addr,
        endpoint: if client.via_read_port { "read" } else { "write" }.to_owned(),
        user: client.user,
        name: client.name,
        library: client.library,
        version: client.version,
        db: client.db,
        state: client.state.as_str().to_owned(),
        age_s: client.age.into(),
        idle_s: client.idle.into(),
        bytes_up: client.bytes_up,
        bytes_down: client.bytes_down,
        connection: client.dedicated.map_or("shared", DedicatedReason::as_str).to_owned(),
    }
}
