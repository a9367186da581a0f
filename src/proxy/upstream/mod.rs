//! The back half: connections to the master.
//!
//! The front half asks a [`UpstreamMaster`] for a [`Upstream`], which is the session's own or a place on the shared ones
//! (`--pool-mode shared`). This half knows a client only by its session state, and as a guest of a shared connection.
//!
//! ```text
//! own.rs: opens and prepares the connection of one session     shared/: connections for many sessions
//! talk.rs: requests of the proxy itself                        probe.rs: whether the master accepts connections
//! scripts.rs: the texts of scripts                             supply.rs: loads them into the next masters
//! ```

mod pool;
mod preload;
mod probe;
mod setup;

use std::rc::Rc;
use std::time::Duration;

use hive_election::{RedisAddr, Route, Time, string_enum};
pub(crate) use pool::PoolHandle;
pub(crate) use preload::{refresh_successors, report_scripts};
use setup::take_logged_in_connection;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::protocol::{CloseReason, SessionState};
use crate::socket;
use crate::worker::{RouteSnapshot, Worker};

/// How the requests of a session reach the master.
pub(crate) enum Upstream {
    /// On a connection that only this session uses. Large values move to and from it by `splice(2)`.
    Dedicated(TcpStream),
    /// On the shared connections.
    Shared(PoolHandle),
}

impl Upstream {
    /// A place on the shared connections. The session keeps its own connection, if it has one.
    pub(crate) fn shared(dedicated: Option<TcpStream>) -> Upstream {
        Upstream::Shared(PoolHandle::new(dedicated))
    }
}

string_enum! {
    /// Why a session has its own connection.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum DedicatedReason {
        /// `--pool-mode session`, or the read endpoint.
        Mode = "own",
        /// A request that cannot share a connection.
        Command = "command",
        /// A request whose effect or reply belongs to this connection.
        Bound = "bound",
        /// Large values or long pipelines.
        Large = "large",
        /// The client reads its replies slowly.
        Slow = "slow",
        /// Redis does not serve its user on a shared connection, or there are too many users and databases.
        Login = "login",
        /// A switchover interrupted a request.
        Moved = "moved",
    }
}

impl DedicatedReason {
    /// Whether the session uses only its own connection from now on. Otherwise its ordinary requests can share again.
    pub(crate) fn is_permanent(self) -> bool {
        !matches!(self, DedicatedReason::Command | DedicatedReason::Moved)
    }
}

/// Why a connection could not be prepared.
#[derive(Clone, Copy)]
pub(crate) enum UpstreamError {
    /// The master may no longer be asked: the route has changed, or the gate is closed.
    Outdated,
    /// The master closed without an answer.
    Closed,
    /// The master serves no new connection for now.
    Busy,
    /// The master refuses the login, or the user lacks a right.
    Denied,
    /// The session cannot continue.
    Cut(CloseReason),
}

/// The state of this half in one worker.
#[derive(Default)]
pub(crate) struct UpstreamState {
    connect_limit: ConnectLimit,
    probes: probe::MasterProbes,
    preloader: preload::ScriptPreloader,
    pool: pool::ConnectionPool,
}

impl UpstreamState {
    /// Whether clients are using the shared connections.
    pub(crate) fn is_pool_busy(&self, now: Time) -> bool {
        self.pool.is_busy(now)
    }

    /// The master has changed: closes the shared connections to the old one.
    pub(crate) fn handle_master_change(&self) {
        self.pool.handle_master_change();
    }
}

/// The master of one generation, as one worker reaches it.
#[derive(Clone, Copy)]
pub(crate) struct UpstreamMaster<'a> {
    worker: &'a Rc<Worker>,
    generation: u64,
}

impl UpstreamMaster<'_> {
    pub(crate) fn new(worker: &Rc<Worker>, generation: u64) -> UpstreamMaster<'_> {
        UpstreamMaster { worker, generation }
    }

    /// A connection for a session, shared if the session `shares`. `None`: the route or the state of the master has changed.
    pub(crate) async fn connect(self, addr: RedisAddr, use_pool: bool) -> Option<Upstream> {
        if use_pool {
            return Some(Upstream::shared(None));
        }
        connect_dedicated(self, addr).await.map(Upstream::Dedicated)
    }

    /// Prepares a new connection for a session that has used another one, within this time. Afterwards requests may be
    /// sent, until the next await. `moved`: the session comes from another master.
    ///
    /// # Errors
    ///
    /// [`UpstreamError`]. After [`UpstreamError::Closed`] clients wait until the master accepts connections.
    pub(crate) async fn prepare(
        self,
        upstream: Upstream,
        state: &SessionState,
        moved: bool,
        timeout: Duration,
    ) -> Result<Upstream, UpstreamError> {
        // Shared connections are prepared when they are opened.
        let Upstream::Dedicated(stream) = upstream else { return Ok(upstream) };
        let prepare = async {
            match prepare_dedicated(self, stream, state, moved).await {
                Err(error) if !moved => take_logged_in_connection(self, state, error).await,
                prepared => prepared,
            }
        };
        let prepared = self.unless_replaced(tokio::time::timeout(timeout, prepare)).await?;
        if !self.may_send() {
            return Err(UpstreamError::Outdated);
        }
        if let Ok(Err(UpstreamError::Closed)) = prepared {
            self.mark_unreachable();
        }
        prepared.unwrap_or(Err(UpstreamError::Cut(CloseReason::Refused))).map(Upstream::Dedicated)
    }

    /// Whether new requests may go to this master now. The rest of a started request may always follow.
    fn may_send(self) -> bool {
        self.is_routed() && self.worker.shared().gate.is_open()
    }

    /// Whether the newest route forwards clients to this master. This worker may not have read that route yet.
    fn is_routed(self) -> bool {
        let stamp = self.worker.shared().routes.stamp();
        stamp.generation() == self.generation && !stamp.is_held()
    }

    /// Whether the newest route has another master.
    fn is_outdated(self) -> bool {
        self.worker.shared().routes.stamp().generation() != self.generation
    }

    /// Returns when this worker has read a route with another master, or shuts down.
    async fn wait_until_replaced(self) {
        let _ =
            self.worker.watch_route().wait_for(|it| it.active.generation != self.generation).await;
    }

    /// Stops waiting when the master changes: it may never answer.
    async fn unless_replaced<T>(self, future: impl Future<Output = T>) -> Result<T, UpstreamError> {
        tokio::select! {
            biased;
            () = self.wait_until_replaced() => Err(UpstreamError::Outdated),
            output = future => Ok(output),
        }
    }
}

/// Maximum number of connections that a worker opens to a master at the same time. If all waiting
/// clients were connected at once, the accept queue of the master would overflow.
const MAX_CONCURRENT_CONNECTS: usize = 32;

/// The turns to open a connection.
pub(crate) struct ConnectLimit(Semaphore);

impl Default for ConnectLimit {
    fn default() -> ConnectLimit {
        ConnectLimit(Semaphore::new(MAX_CONCURRENT_CONNECTS))
    }
}

/// Opens a connection. `None`: the route has changed, or the master accepts no connections.
pub(crate) async fn connect_dedicated(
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
pub(crate) async fn prepare_dedicated(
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
