//! The HTTP port of an application proxy (`--http-listen`): `/livez`, `/metrics` and `/clients`, in
//! the same formats as at a node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hive_http::admin::ClientsEndpoint;
use hive_http::response::{HttpResponse, method_not_allowed, not_found, probe_response};
use hive_http::server::{HttpContext, HttpHandler, HttpServer};
use hive_http::{admin, auth};
use hive_proxy::{ClientLister, Proxy};
use hive_status::metrics::{MetricsPage, MetricsSource};
use hive_status::{Liveness, metrics};
use hyper::body::Incoming;
use hyper::{Method, Request};

use crate::client_stats::{start_client_lister, write_metrics};

/// Starts the server of `--http-listen`.
///
/// # Errors
///
/// The address cannot be listened on.
pub(crate) fn start(
    addr: SocketAddr,
    proxy: &Proxy,
    liveness: Arc<Liveness>,
) -> anyhow::Result<HttpServer> {
    let clients = start_client_lister(proxy.lister(), None);
    let metrics = Arc::new(AppProxyMetrics(proxy.lister()));
    hive_http::server::listen(addr.ip(), addr.port(), AppProxyRouter { liveness, metrics, clients })
        .map_err(|error| anyhow::anyhow!("--http-listen {addr}: cannot listen: {error}"))
}

#[derive(Clone, Debug)]
struct AppProxyRouter {
    /// The event loop records each of its turns here, for `/livez`.
    liveness: Arc<Liveness>,
    metrics: Arc<dyn MetricsSource>,
    /// `/clients` is only answered on a loopback address, because the list names applications and
    /// users.
    clients: ClientsEndpoint,
}

impl HttpHandler for AppProxyRouter {
    async fn handle(&self, context: &HttpContext, request: Request<Incoming>) -> HttpResponse {
        let (path, headers) = (request.uri().path(), request.headers());
        if !["/livez", "/metrics", admin::CLIENTS_PATH].contains(&path) {
            return not_found();
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return method_not_allowed("GET, HEAD");
        }
        match path {
            "/livez" => probe_response(self.liveness.check()),
            "/metrics" => hive_http::response::metrics_response(
                &metrics::AppProxyScrape(self.metrics.clone()),
                headers,
            ),
            _ => match auth::authorize_without_secret(context, headers) {
                Ok(()) => {
                    let own_ip =
                        context.local.map_or(IpAddr::from(Ipv4Addr::LOCALHOST), |it| it.ip());
                    self.clients.handle(own_ip.to_canonical(), request.uri().query()).await
                }
                Err(refusal) => *refusal,
            },
        }
    }
}

/// Reads the counters of the data plane anew for each request of `/metrics`.
struct AppProxyMetrics(ClientLister);

impl std::fmt::Debug for AppProxyMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("AppProxyMetrics").finish_non_exhaustive()
    }
}

impl MetricsSource for AppProxyMetrics {
    fn write(&self, page: &mut MetricsPage) {
        write_metrics(page, &self.0.counters(), None)
    }
}
