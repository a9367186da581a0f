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

mod own;
mod probe;
mod scripts;
mod shared;
mod supply;
mod talk;

use std::rc::Rc;
use std::time::Duration;

use hive_election::{RedisAddr, Time, string_enum};
pub(super) use scripts::ScriptCache;
pub(super) use shared::PoolHandle;
pub(super) use supply::{refresh_successors, report_scripts};
use tokio::net::TcpStream;

use crate::ledger::{CloseReason, SessionState};
use crate::worker::Worker;

/// How the requests of a session reach the master.
pub(super) enum Upstream {
    /// On a connection that only this session uses. Large values move to and from it by `splice(2)`.
    Dedicated(TcpStream),
    /// On the shared connections.
    Shared(PoolHandle),
}

impl Upstream {
    /// A place on the shared connections. The session keeps its own connection, if it has one.
    pub(super) fn shared(dedicated: Option<TcpStream>) -> Upstream {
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
    pub(super) fn is_permanent(self) -> bool {
        !matches!(self, DedicatedReason::Command | DedicatedReason::Moved)
    }
}

/// Why a connection could not be prepared.
#[derive(Clone, Copy)]
pub(super) enum UpstreamError {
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
pub(super) struct UpstreamState {
    connect_limit: own::ConnectLimit,
    probes: probe::MasterProbes,
    preloader: supply::ScriptPreloader,
    pool: shared::ConnectionPool,
}

impl UpstreamState {
    /// Whether clients are using the shared connections.
    pub(super) fn is_pool_busy(&self, now: Time) -> bool {
        self.pool.is_busy(now)
    }

    /// The master has changed: closes the shared connections to the old one.
    pub(super) fn handle_master_change(&self) {
        self.pool.handle_master_change();
    }
}

/// The master of one generation, as one worker reaches it.
#[derive(Clone, Copy)]
pub(super) struct UpstreamMaster<'a> {
    worker: &'a Rc<Worker>,
    generation: u64,
}

impl UpstreamMaster<'_> {
    pub(super) fn new(worker: &Rc<Worker>, generation: u64) -> UpstreamMaster<'_> {
        UpstreamMaster { worker, generation }
    }

    /// A connection for a session, shared if the session `shares`. `None`: the route or the state of the master has changed.
    pub(super) async fn connect(self, addr: RedisAddr, use_pool: bool) -> Option<Upstream> {
        if use_pool {
            return Some(Upstream::shared(None));
        }
        own::connect_dedicated(self, addr).await.map(Upstream::Dedicated)
    }

    /// Prepares a new connection for a session that has used another one, within this time. Afterwards requests may be
    /// sent, until the next await. `moved`: the session comes from another master.
    ///
    /// # Errors
    ///
    /// [`UpstreamError`]. After [`UpstreamError::Closed`] clients wait until the master accepts connections.
    pub(super) async fn prepare(
        self,
        upstream: Upstream,
        state: &SessionState,
        moved: bool,
        timeout: Duration,
    ) -> Result<Upstream, UpstreamError> {
        // Shared connections are prepared when they are opened.
        let Upstream::Dedicated(stream) = upstream else { return Ok(upstream) };
        let prepare = async {
            match own::prepare_dedicated(self, stream, state, moved).await {
                Err(error) if !moved => shared::take_logged_in_connection(self, state, error).await,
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
