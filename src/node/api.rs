//! The answer to each path and method, and the secret that it needs.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hive_app_proxy::routes::api::Upgrades;
use hive_app_proxy::routes::{self};
use hive_dataset::backup::api::Backups;
use hive_dataset::backup::{self};
use hive_dataset::import::api::Imports;
use hive_dataset::import::{self};
use hive_dataset::restore::api::Restores;
use hive_dataset::restore::{self};
use hive_http::answer::{
    Answer, answer, compact, json, not_allowed, not_found, parameter, probe, text,
};
use hive_http::asks::Asks;
use hive_http::door::Door;
use hive_http::events::Events;
use hive_http::serve::{Answers, Visit};
use hive_http::{Asked, Http, Pulse, clients, help, page};
use hive_secrets::Keyring;
use hive_status::history::History;
use hive_status::journal::Journal;
use hive_status::metrics::{Measured, Moment};
use hive_status::{Status, ready};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

/// Maximum size of an answer of `/transitions`, except for the end of its last entry. The journal
/// of a large hive has megabytes, and encoding all of it would block the event loop.
const TRANSITIONS_BYTES: usize = 64 * 1024;
/// The methods of pages.
const READ: &str = "GET, HEAD";

/// The listener cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("--http-port {port}: cannot listen: {source}")]
pub struct HttpError {
    /// The requested port.
    pub port: u16,
    /// The error of the system.
    #[source]
    pub source: std::io::Error,
}

/// The data for all answers.
#[derive(Clone, Debug)]
pub struct Sources {
    /// For `/status`.
    pub status: watch::Receiver<Arc<Status>>,
    /// For `/metrics`, in addition to the status.
    pub measured: watch::Receiver<Arc<dyn Measured>>,
    /// For `/transitions` and `/events`.
    pub journal: Journal,
    /// For the charts of the web page.
    pub history: History,
    /// Updated by the control loop.
    pub pulse: Arc<Pulse>,
    /// Where proxies beside applications get their routes.
    pub upgrades: Upgrades,
    /// Where backups come from.
    pub backups: Backups,
    /// Where files are restored.
    pub restores: Restores,
    /// Where the data of other servers is imported.
    pub imports: Imports,
    /// For `/clients`.
    pub clients: clients::Lists,
    /// The view secrets, which allow reading but no changes.
    pub viewers: Keyring,
}

/// Starts the server. Requires a tokio runtime.
///
/// `bind` `::` also accepts IPv4, and becomes IPv4 only on a machine without IPv6. `asks` receives
/// requests that change something. They need a secret of `keyring`, if there is one.
///
/// # Errors
///
/// [`HttpError`], which names the flag, if the port is in use or the address does not belong to
/// this machine.
pub fn start(
    bind: IpAddr,
    port: u16,
    sources: Sources,
    asks: mpsc::Sender<Asked>,
    keyring: Keyring,
) -> Result<Http, HttpError> {
    let events = Events::new(sources.journal.clone(), sources.status.clone());
    let door = Door::new(keyring, sources.viewers.clone());
    let site = Site { sources, events, door, asks: Asks(asks) };
    hive_http::listen(bind, port, site).map_err(|source| HttpError { port, source })
}

/// What a request must have.
enum Needs {
    Nothing,
    /// The secret of the hive, or a view secret.
    ViewSecret,
    /// The secret of the hive.
    Secret,
}

/// The methods of a path, and what this request needs; `None`: there is no such path.
fn rule(method: &Method, path: &str) -> Option<(&'static str, Needs)> {
    Some(match path {
        "/livez" | "/readyz" | "/readyz/read" | "/status" | "/metrics" | "/transitions" => {
            (READ, Needs::Nothing)
        }
        "/events" | "/page/history" | help::PATH | routes::api::PATH => (READ, Needs::Nothing),
        clients::PATH => (READ, Needs::ViewSecret),
        "/switchover" | "/pause" | "/resume" => ("POST", Needs::Secret),
        backup::api::PATH => ("GET", Needs::Secret),
        restore::api::PATH => ("PUT", Needs::Secret),
        import::api::PATH if method == Method::GET => ("GET, POST", Needs::ViewSecret),
        import::api::PATH => ("GET, POST", Needs::Secret),
        import::api::CUTOVER | import::api::ABORT | import::api::WATCH => ("POST", Needs::Secret),
        _ => page::file(path).map(|_| (READ, Needs::Nothing))?,
    })
}

/// Everything that answers depend on.
#[derive(Clone)]
pub(super) struct Site {
    pub sources: Sources,
    pub events: Events,
    pub door: Door,
    pub asks: Asks,
}

impl Answers for Site {
    async fn answer(&self, visit: &Visit, request: Request<Incoming>) -> Answer {
        let (method, path) = (request.method(), request.uri().path());
        let (query, headers) = (request.uri().query(), request.headers());
        let Some((methods, needs)) = rule(method, path) else { return not_found() };
        if !methods.split(", ").any(|allowed| method == allowed) {
            return not_allowed(methods);
        }
        let admitted = match needs {
            Needs::Nothing => Ok(()),
            Needs::ViewSecret => self.door.admit_viewer(visit, headers),
            Needs::Secret => self.door.admit(visit, headers),
        };
        if let Err(refused) = admitted {
            return *refused;
        }
        let sources = &self.sources;
        let status = || Arc::clone(&sources.status.borrow());
        match path {
            "/livez" => probe(self.alive()),
            "/readyz" => probe(self.alive().and_then(|()| ready::ready(&status().readiness))),
            "/readyz/read" => {
                match parameter(query, "max_lag_bytes").map(|max| max.parse()).transpose() {
                    Ok(max) => {
                        probe(self.alive().and_then(|()| ready::ready_to_read(&status(), max)))
                    }
                    Err(_) => {
                        let why = "max_lag_bytes must be a whole number of bytes\n";
                        text(StatusCode::BAD_REQUEST, why)
                    }
                }
            }
            "/status" => json(StatusCode::OK, &*status()),
            "/metrics" => {
                let measured = Arc::clone(&sources.measured.borrow());
                let listeners = self.events.listeners();
                hive_http::metrics::page(&Moment { status: status(), measured, listeners }, headers)
            }
            "/transitions" => self.transitions(query),
            "/events" => self.events.answer(visit, headers, query),
            "/page/history" => {
                compact(&sources.history.told(&status().incarnation, Instant::now()))
            }
            help::PATH => help::answer(&parameter(query, "problem").unwrap_or_default()),
            routes::api::PATH => {
                sources.upgrades.answer(visit, headers, &self.door.keyring.secrets())
            }
            clients::PATH => {
                let node = status().node;
                sources.clients.answer(node, query).await
            }
            backup::api::PATH => sources.backups.answer(visit, query).await,
            restore::api::PATH => sources.restores.answer(visit, request).await,
            import::api::PATH | import::api::CUTOVER | import::api::ABORT | import::api::WATCH => {
                sources.imports.answer(visit, request).await
            }
            "/switchover" | "/pause" | "/resume" => {
                let status = status();
                self.asks.answer(visit, request, &status).await
            }
            _ => page::file(path).map_or_else(not_found, page::answer),
        }
    }

    fn take(&self, stream: TcpStream, read: Bytes) {
        self.sources.upgrades.pass_on(stream, read);
    }
}

impl Site {
    /// The oldest entries with a number above `since`, as many as fit into one answer.
    fn transitions(&self, query: Option<&str>) -> Answer {
        let Ok(since) = parameter(query, "since").map_or(Ok(0), |since| since.parse()) else {
            return text(StatusCode::BAD_REQUEST, "since must be the number of a transition\n");
        };
        let mut body = vec![b'['];
        for transition in self.sources.journal.after(since) {
            if body.len() >= TRANSITIONS_BYTES {
                break;
            }
            if body.len() > 1 {
                body.push(b',');
            }
            if let Err(error) = serde_json::to_writer(&mut body, &*transition) {
                return text(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n"));
            }
        }
        body.push(b']');
        answer(StatusCode::OK, "application/json", body.into())
    }

    fn alive(&self) -> Result<(), String> {
        self.sources.pulse.alive()
    }
}
