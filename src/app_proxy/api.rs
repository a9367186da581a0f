//! The HTTP port of `redis-hive proxy`: `/livez`, `/metrics` and `/clients`, as at a node.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hive_http::answer::{not_allowed, not_found, probe};
use hive_http::clients::Lists;
use hive_http::serve::{Answers, Visit};
use hive_http::{Answer, Http, Pulse, clients, door};
use hive_status::metrics;
use hive_status::metrics::Measured;
use hyper::body::Incoming;
use hyper::{Method, Request};

/// The data for the answers.
#[derive(Clone, Debug)]
pub struct Pages {
    /// Updated by the control loop.
    pub pulse: Arc<Pulse>,
    /// What `/metrics` shows, measured for each answer.
    pub measured: Arc<dyn Measured>,
    /// For `/clients`. It is only answered on a loopback address, because it names applications.
    pub clients: Lists,
}

/// Starts the server. Requires a tokio runtime.
///
/// # Errors
///
/// The address cannot be listened on.
pub fn start(addr: SocketAddr, pages: Pages) -> io::Result<Http> {
    hive_http::listen(addr.ip(), addr.port(), pages)
}

impl Answers for Pages {
    async fn answer(&self, visit: &Visit, request: Request<Incoming>) -> Answer {
        let (path, headers) = (request.uri().path(), request.headers());
        if !["/livez", "/metrics", clients::PATH].contains(&path) {
            return not_found();
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return not_allowed("GET, HEAD");
        }
        match path {
            "/livez" => probe(self.pulse.alive()),
            "/metrics" => {
                hive_http::metrics::page(&metrics::Beside(self.measured.clone()), headers)
            }
            _ => match door::admit_without_secret(visit, headers) {
                Ok(()) => {
                    let own = visit.local.map_or(IpAddr::from(Ipv4Addr::LOCALHOST), |it| it.ip());
                    self.clients.answer(own.to_canonical(), request.uri().query()).await
                }
                Err(refused) => *refused,
            },
        }
    }
}
