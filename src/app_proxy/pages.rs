//! What the HTTP port of this proxy shows.

use std::net::SocketAddr;
use std::sync::Arc;

use hive_http::{Http, Pulse};
use hive_proxy::{Lister, Proxy};
use hive_status::metrics::{Measured, Page};

use crate::api;
use crate::api::Pages;
use crate::traffic::{start_lists, write_metrics};

/// Starts the port.
///
/// # Errors
///
/// The address cannot be listened on.
pub fn start(addr: SocketAddr, proxy: &Proxy, pulse: Arc<Pulse>) -> anyhow::Result<Http> {
    let clients = start_lists(proxy.lister(), None);
    let pages = Pages { pulse, measured: Arc::new(Figures(proxy.lister())), clients };
    let started = api::start(addr, pages);
    started.map_err(|error| anyhow::anyhow!("--http-listen {addr}: cannot listen: {error}"))
}

/// The metrics of the clients at the time of each request.
struct Figures(Lister);

impl std::fmt::Debug for Figures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Figures").finish_non_exhaustive()
    }
}

impl Measured for Figures {
    fn write(&self, page: &mut Page) {
        write_metrics(page, &self.0.counters(), None)
    }
}
