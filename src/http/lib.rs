//! The HTTP server: probes, status, metrics, events, the web page, and requests such as a switchover.
//!
//! The event loop in `node` publishes a [`Status`] and [`MetricsSource`] values, writes a [`JournalRecorder`], updates a [`Liveness`] and
//! answers requests ([`AdminCall`]). This module calls no other part of the program.

pub mod answer;
pub mod asks;
pub mod client;
pub mod clients;
pub mod door;
pub mod events;
pub mod help;
pub mod metrics;
pub mod page;
mod press;
mod pulse;
pub mod serve;

use std::net::{IpAddr, SocketAddr};

pub use answer::{
    HttpResponse, build_response, json_response, query_parameter, redirect_to_node,
    streamed_response, text_response,
};
pub use asks::{AdminCall, AdminError, AdminReply, AdminResponseBody, RoutedReply};
use hive_net::Listener;
pub use pulse::Liveness;
use serve::HttpHandler;
use tokio_util::task::AbortOnDropHandle;

/// Length of the accept queue.
const BACKLOG: i32 = 1024;

/// The running server. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct HttpServer {
    /// The address of the listener.
    pub addr: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

/// Starts a server that gives every request to `site`. Requires a tokio runtime.
///
/// # Errors
///
/// The port is in use, or the address does not belong to this machine.
pub fn listen(bind: IpAddr, port: u16, router: impl HttpHandler) -> std::io::Result<HttpServer> {
    let listener = hive_net::open_listener(bind, port, BACKLOG)?;
    let addr = listener.local_addr()?;
    let task = tokio::spawn(serve::accept_connections(Listener::new(listener, "http")?, router));
    Ok(HttpServer { addr, _task: AbortOnDropHandle::new(task) })
}
