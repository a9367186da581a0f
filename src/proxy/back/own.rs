//! The connection of one session: how it is opened, and prepared for a session that has used another one.

use hive_election::{RedisAddr, Route};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::{UpstreamError, UpstreamMaster};
use crate::ledger::SessionState;
use crate::socket;
use crate::worker::RouteSnapshot;

/// Maximum number of connections that a worker opens to a master at the same time. If all waiting
/// clients were connected at once, the accept queue of the master would overflow.
const MAX_CONCURRENT_CONNECTS: usize = 32;

/// The turns to open a connection.
pub(super) struct ConnectLimit(Semaphore);

impl Default for ConnectLimit {
    fn default() -> ConnectLimit {
        ConnectLimit(Semaphore::new(MAX_CONCURRENT_CONNECTS))
    }
}

/// Opens a connection. `None`: the route has changed, or the master accepts no connections.
pub(super) async fn connect_dedicated(
    master: UpstreamMaster<'_>,
    addr: RedisAddr,
) -> Option<TcpStream> {
    let mut route_rx = master.worker.watch_route();
    let connected = async {
        // The semaphore is never closed, so this cannot fail.
        let _permit = master.worker.upstream.connect_limit.0.acquire().await;
        socket::connect(addr).await
    };
    let has_changed = |route_rx: &RouteSnapshot| {
        let current = &*route_rx.active;
        current.generation != master.generation || !matches!(current.route, Route::Forward { .. })
    };
    let connected = tokio::select! {
        biased;
        _ = route_rx.wait_for(|route_rx| has_changed(route_rx) || route_rx.probe_id != 0) => return None,
        connected = connected => connected,
    };
    if !master.is_routed() {
        // The control plane has a newer route than this worker, or has already restored the old
        // one.
        let _ = route_rx.wait_for(|route_rx| has_changed(route_rx) || master.is_routed()).await;
        return None;
    }
    if let Err(error) = &connected {
        tracing::debug!(master = %addr, %error, "the master does not take a connection");
        master.mark_unreachable();
    }
    connected.ok()
}

/// Repeats the settings of this session on a new connection, and loads missing scripts.
pub(super) async fn prepare_dedicated(
    master: UpstreamMaster<'_>,
    stream: TcpStream,
    state: &SessionState,
    moved: bool,
) -> Result<TcpStream, UpstreamError> {
    let (client, (settings, replies)) = (master.setup_client(&stream), state.setup_requests());
    // A new client may speak TLS.
    if replies == 0 && !moved && state.has_received_reply() {
        master.check_accepted(&stream).await?;
    } else {
        client.query((&settings, replies)).await?;
        client.load_scripts(state.scripts()).await?;
        client.ignoring_errors().load_scripts(state.eval_scripts()).await?;
    }
    Ok(stream)
}
