//! The HTTP port of `redis-hive proxy`: `/livez`, `/metrics` and `/clients`, as at a node.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hive_http::answer::{method_not_allowed, not_found, probe_response};
use hive_http::clients::ClientsEndpoint;
use hive_http::serve::{HttpContext, HttpHandler};
use hive_http::{HttpResponse, HttpServer, Liveness, clients, door};
use hive_status::metrics;
use hive_status::metrics::MetricsSource;
use hyper::body::Incoming;
use hyper::{Method, Request};

/// The data for the answers.
#[derive(Clone, Debug)]
pub struct AppProxyRouter {
    /// Updated by the control loop.
    pub liveness: Arc<Liveness>,
    /// What `/metrics` shows, measured for each answer.
    pub metrics: Arc<dyn MetricsSource>,
    /// For `/clients`. It is only answered on a loopback address, because it names applications.
    pub clients: ClientsEndpoint,
}

/// Starts the server. Requires a tokio runtime.
///
/// # Errors
///
/// The address cannot be listened on.
pub fn start_for_app_proxy(addr: SocketAddr, router: AppProxyRouter) -> io::Result<HttpServer> {
    hive_http::listen(addr.ip(), addr.port(), router)
}

impl HttpHandler for AppProxyRouter {
    async fn handle(&self, context: &HttpContext, request: Request<Incoming>) -> HttpResponse {
        let (path, headers) = (request.uri().path(), request.headers());
        if !["/livez", "/metrics", clients::CLIENTS_PATH].contains(&path) {
            return not_found();
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return method_not_allowed("GET, HEAD");
        }
        match path {
            "/livez" => probe_response(self.liveness.check()),
            "/metrics" => hive_http::metrics::metrics_response(
                &metrics::AppProxyScrape(self.metrics.clone()),
                headers,
            ),
            _ => match door::authorize_without_secret(context, headers) {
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
