//! The HTTP server: probes, status, metrics, events, the web page, and requests such as a switchover.
//!
//! The event loop in `node` publishes a [`Status`] and [`Measured`] values, writes a [`Journal`], updates a [`Pulse`] and
//! answers requests ([`Asked`]). This module calls no other part of the program.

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

pub use answer::{Answer, answer, elsewhere, json, parameter, streamed, text};
pub use asks::{Asked, Outcome, Refusal, Reply, Served};
use hive_net::Listener;
pub use pulse::Pulse;
use serve::Answers;
use tokio_util::task::AbortOnDropHandle;

/// Length of the accept queue.
const BACKLOG: i32 = 1024;

/// The running server. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct Http {
    /// The address of the listener.
    pub addr: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

/// Starts a server that gives every request to `site`. Requires a tokio runtime.
///
/// # Errors
///
/// The port is in use, or the address does not belong to this machine.
pub fn listen(bind: IpAddr, port: u16, site: impl Answers) -> std::io::Result<Http> {
    let listener = hive_net::open(bind, port, BACKLOG)?;
    let addr = listener.local_addr()?;
    let task = tokio::spawn(serve::accept(Listener::new(listener, "http")?, site));
    Ok(Http { addr, _task: AbortOnDropHandle::new(task) })
}
