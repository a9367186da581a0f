//! The HTTP routes of a node: which handler serves each path, and which secret the path needs.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hive_app_proxy::node_route_server::RouteEndpoint;
use hive_app_proxy::route_protocol::ROUTE_PATH;
use hive_dataset::backup::api::{BACKUP_PATH, BackupEndpoint};
use hive_dataset::import::api::{
    ABORT_PATH, CUTOVER_PATH, IMPORT_PATH, ImportEndpoint, WATCH_PATH,
};
use hive_dataset::restore::api::{RESTORE_PATH, RestoreEndpoint};
use hive_http::admin::AdminEndpoint;
use hive_http::auth::Authorizer;
use hive_http::events::EventsEndpoint;
use hive_http::response::{
    HttpResponse, build_response, compact_json_response, json_response, method_not_allowed,
    not_found, probe_response, text_response,
};
use hive_http::server::{HttpContext, HttpHandler, HttpServer, query_parameter};
use hive_http::{admin, help, page};
use hive_secrets::Keyring;
use hive_status::admin::AdminCall;
use hive_status::chart_history::ChartHistory;
use hive_status::journal::Journal;
use hive_status::metrics::{MetricsSource, NodeScrape};
use hive_status::{Liveness, Status};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

/// A response to `/transitions` gets no further journal entry once it has this size. The journal of
/// a large hive has megabytes, and encoding all of it would block the event loop.
const MAX_TRANSITIONS_BYTES: usize = 64 * 1024;
/// The HTTP methods that are allowed on read-only paths.
const READ_METHODS: &str = "GET, HEAD";

/// The HTTP port cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("--http-port {port}: cannot listen: {source}")]
pub struct HttpError {
    pub port: u16,
    #[source]
    pub source: std::io::Error,
}

/// The handles through which the HTTP server reads the node's state and reaches its tasks.
#[derive(Clone, Debug)]
pub struct HttpSources {
    pub status: watch::Receiver<Arc<Status>>,
    /// The measurements that `/metrics` shows in addition to the status.
    pub metrics: watch::Receiver<Arc<dyn MetricsSource>>,
    /// For `/transitions` and `/events`.
    pub journal: Journal,
    /// For the charts of the web page.
    pub history: ChartHistory,
    /// When the event loop last ran. `/livez` and `/readyz` fail if the loop hangs.
    pub liveness: Arc<Liveness>,
    /// Serves routes to application proxies (`redis-hive proxy`).
    pub routes: RouteEndpoint,
    pub backups: BackupEndpoint,
    pub restores: RestoreEndpoint,
    pub imports: ImportEndpoint,
    pub clients: admin::ClientsEndpoint,
    /// The view secrets, which allow reading but no changes.
    pub view_keyring: Keyring,
}

/// Starts the HTTP server on the current tokio runtime.
///
/// If `bind` is `::`, the server also accepts IPv4, and only IPv4 on a machine without IPv6.
/// `admin_calls` receives switchover, pause and resume requests. Requests that change something
/// need a secret of `keyring`, if it has one.
///
/// # Errors
///
/// [`HttpError`], which names the flag, if the port is in use or the address does not belong to
/// this machine.
pub fn start(
    bind: IpAddr,
    port: u16,
    sources: HttpSources,
    admin_calls: mpsc::Sender<AdminCall>,
    keyring: Keyring,
) -> Result<HttpServer, HttpError> {
    let events = EventsEndpoint::new(sources.journal.clone(), sources.status.clone());
    let authorizer = Authorizer::new(keyring, sources.view_keyring.clone());
    let router = NodeRouter { sources, events, authorizer, admin: AdminEndpoint(admin_calls) };
    hive_http::server::listen(bind, port, router).map_err(|source| HttpError { port, source })
}

/// The secret that a request must present.
enum RequiredSecret {
    None,
    /// The secret of the hive, or a view secret.
    View,
    Hive,
}

/// The allowed methods of a path, and the secret that this request needs; `None` for an unknown
/// path.
fn access_rule(method: &Method, path: &str) -> Option<(&'static str, RequiredSecret)> {
    Some(match path {
        "/livez" | "/readyz" | "/readyz/read" | "/status" | "/metrics" | "/transitions" => {
            (READ_METHODS, RequiredSecret::None)
        }
        "/events" | "/page/history" | help::HELP_PATH | ROUTE_PATH => {
            (READ_METHODS, RequiredSecret::None)
        }
        admin::CLIENTS_PATH => (READ_METHODS, RequiredSecret::View),
        "/switchover" | "/pause" | "/resume" | "/start-without" => ("POST", RequiredSecret::Hive),
        BACKUP_PATH => ("GET", RequiredSecret::Hive),
        RESTORE_PATH => ("PUT", RequiredSecret::Hive),
        IMPORT_PATH if method == Method::GET => ("GET, POST", RequiredSecret::View),
        IMPORT_PATH => ("GET, POST", RequiredSecret::Hive),
        CUTOVER_PATH | ABORT_PATH | WATCH_PATH => ("POST", RequiredSecret::Hive),
        _ => page::find_asset(path).map(|_| (READ_METHODS, RequiredSecret::None))?,
    })
}

#[derive(Clone)]
struct NodeRouter {
    sources: HttpSources,
    events: EventsEndpoint,
    authorizer: Authorizer,
    admin: AdminEndpoint,
}

impl HttpHandler for NodeRouter {
    async fn handle(&self, context: &HttpContext, request: Request<Incoming>) -> HttpResponse {
        let (method, path) = (request.method(), request.uri().path());
        let (query, headers) = (request.uri().query(), request.headers());
        let Some((methods, required)) = access_rule(method, path) else { return not_found() };
        if !methods.split(", ").any(|allowed| method == allowed) {
            return method_not_allowed(methods);
        }
        let authorized = match required {
            RequiredSecret::None => Ok(()),
            RequiredSecret::View => self.authorizer.authorize_view(context, headers),
            RequiredSecret::Hive => self.authorizer.authorize(context, headers),
        };
        if let Err(refusal) = authorized {
            return *refusal;
        }
        let sources = &self.sources;
        let status = || Arc::clone(&sources.status.borrow());
        let check_alive = || sources.liveness.check();
        match path {
            "/livez" => probe_response(check_alive()),
            "/readyz" => probe_response(
                check_alive().and_then(|()| hive_status::check_ready(&status().readiness)),
            ),
            "/readyz/read" => {
                match query_parameter(query, "max_lag_bytes").map(|max| max.parse()).transpose() {
                    Ok(max) => probe_response(
                        check_alive()
                            .and_then(|()| hive_status::check_ready_to_read(&status(), max)),
                    ),
                    Err(_) => {
                        let reason = "max_lag_bytes must be a whole number of bytes\n";
                        text_response(StatusCode::BAD_REQUEST, reason)
                    }
                }
            }
            "/status" => json_response(StatusCode::OK, &*status()),
            "/metrics" => {
                let source = Arc::clone(&sources.metrics.borrow());
                let event_subscribers = self.events.subscriber_count();
                hive_http::response::metrics_response(
                    &NodeScrape { status: status(), source, event_subscribers },
                    headers,
                )
            }
            "/transitions" => self.transitions_response(query),
            "/events" => self.events.handle(context, headers, query),
            "/page/history" => compact_json_response(
                &sources.history.snapshot(&status().incarnation, Instant::now()),
            ),
            help::HELP_PATH => help::help_response(query, headers),
            ROUTE_PATH => {
                sources.routes.handle(context, headers, &self.authorizer.keyring.secrets())
            }
            admin::CLIENTS_PATH => {
                let node = status().node;
                sources.clients.handle(node, query).await
            }
            BACKUP_PATH => sources.backups.handle(context, query).await,
            RESTORE_PATH => sources.restores.handle(context, request).await,
            IMPORT_PATH | CUTOVER_PATH | ABORT_PATH | WATCH_PATH => {
                sources.imports.handle(context, request).await
            }
            "/switchover" | "/pause" | "/resume" | "/start-without" => {
                let status = status();
                self.admin.handle(context, request, &status).await
            }
            _ => page::find_asset(path).map_or_else(not_found, page::asset_response),
        }
    }

    fn take_upgraded(&self, stream: TcpStream, buffered: Bytes) {
        self.sources.routes.hand_over(stream, buffered);
    }
}

impl NodeRouter {
    /// The oldest journal entries with a number above `since`, as many as fit into one answer.
    fn transitions_response(&self, query: Option<&str>) -> HttpResponse {
        let Ok(since) = query_parameter(query, "since").map_or(Ok(0), |since| since.parse()) else {
            return text_response(
                StatusCode::BAD_REQUEST,
                "since must be the number of a transition\n",
            );
        };
        let mut body = vec![b'['];
        for transition in self.sources.journal.entries_after(since) {
            if body.len() >= MAX_TRANSITIONS_BYTES {
                break;
            }
            if body.len() > 1 {
                body.push(b',');
            }
            if let Err(error) = serde_json::to_writer(&mut body, &*transition) {
                return text_response(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n"));
            }
        }
        body.push(b']');
        build_response(StatusCode::OK, "application/json", body.into())
    }
}
