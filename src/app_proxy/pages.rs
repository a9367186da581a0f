//! What the HTTP port of this proxy shows.

use std::net::SocketAddr;
use std::sync::Arc;

use hive_http::{HttpServer, Liveness};
use hive_proxy::{ClientLister, Proxy};
use hive_status::metrics::{MetricsPage, MetricsSource};

use crate::api;
use crate::api::AppProxyRouter;
use crate::traffic::{start_lists, write_metrics};

/// Starts the port.
///
/// # Errors
///
/// The address cannot be listened on.
pub fn start_http(
    addr: SocketAddr,
    proxy: &Proxy,
    liveness: Arc<Liveness>,
) -> anyhow::Result<HttpServer> {
    let clients = start_lists(proxy.lister(), None);
    let pages =
        AppProxyRouter { liveness, metrics: Arc::new(AppProxyMetrics(proxy.lister())), clients };
    let started = api::start_for_app_proxy(addr, pages);
    started.map_err(|error| anyhow::anyhow!("--http-listen {addr}: cannot listen: {error}"))
}

/// The metrics of the clients at the time of each request.
struct AppProxyMetrics(ClientLister);

impl std::fmt::Debug for AppProxyMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Figures").finish_non_exhaustive()
    }
}

impl MetricsSource for AppProxyMetrics {
    fn write(&self, page: &mut MetricsPage) {
        write_metrics(page, &self.0.counters(), None)
    }
}
