//! The back half: connections to the master.
//!
//! The front half asks a [`Master`] for a [`Connection`], which is the session's own or a place on the shared ones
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

use hive_election::{RedisAddr, Time, words};
pub(super) use scripts::Scripts;
pub(super) use shared::Share;
pub(super) use supply::{follow_successors, report_scripts};
use tokio::net::TcpStream;

use crate::ledger::{Ledger, Why};
use crate::worker::Worker;

/// How the requests of a session reach the master.
pub(super) enum Connection {
    /// On a connection that only this session uses. Large values move to and from it by `splice(2)`.
    Own(TcpStream),
    /// On the shared connections.
    Shared(Share),
}

impl Connection {
    /// A place on the shared connections. The session keeps its own connection, if it has one.
    pub(super) fn shared(own: Option<TcpStream>) -> Connection {
        Connection::Shared(Share::new(own))
    }
}

words! {
    /// Why a session has its own connection.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Own {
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

impl Own {
    /// Whether the session uses only its own connection from now on. Otherwise its ordinary requests can share again.
    pub(super) fn is_final(self) -> bool {
        !matches!(self, Own::Command | Own::Moved)
    }
}

/// Why a connection could not be prepared.
#[derive(Clone, Copy)]
pub(super) enum Failed {
    /// The master may no longer be asked: the route has changed, or the gate is closed.
    Outdated,
    /// The master closed without an answer.
    Closed,
    /// The master serves no new connection for now.
    Busy,
    /// The master refuses the login, or the user lacks a right.
    Denied,
    /// The session cannot continue.
    Cut(Why),
}

/// The state of this half in one worker.
#[derive(Default)]
pub(super) struct Back {
    connecting: own::Connecting,
    probes: probe::Probes,
    supply: supply::Supply,
    pool: shared::Pool,
}

impl Back {
    /// Whether clients are using the shared connections.
    pub(super) fn is_busy(&self, now: Time) -> bool {
        self.pool.is_busy(now)
    }

    /// The master has changed: closes the shared connections to the old one.
    pub(super) fn outdated(&self) {
        self.pool.outdated();
    }
}

/// The master of one generation, as one worker reaches it.
#[derive(Clone, Copy)]
pub(super) struct Master<'a> {
    worker: &'a Rc<Worker>,
    generation: u64,
}

impl Master<'_> {
    pub(super) fn new(worker: &Rc<Worker>, generation: u64) -> Master<'_> {
        Master { worker, generation }
    }

    /// A connection for a session, shared if the session `shares`. `None`: the route or the state of the master has changed.
    pub(super) async fn connect(self, addr: RedisAddr, shares: bool) -> Option<Connection> {
        if shares {
            return Some(Connection::shared(None));
        }
        own::connect(self, addr).await.map(Connection::Own)
    }

    /// Prepares a new connection for a session that has used another one, within this time. Afterwards requests may be
    /// sent, until the next await. `moved`: the session comes from another master.
    ///
    /// # Errors
    ///
    /// [`Failed`]. After [`Failed::Closed`] clients wait until the master accepts connections.
    pub(super) async fn prepare(
        self,
        connection: Connection,
        ledger: &Ledger,
        moved: bool,
        limit: Duration,
    ) -> Result<Connection, Failed> {
        // Shared connections are prepared when they are opened.
        let Connection::Own(stream) = connection else { return Ok(connection) };
        let prepare = async {
            match own::prepare(self, stream, ledger, moved).await {
                Err(failed) if !moved => shared::take_over(self, ledger, failed).await,
                prepared => prepared,
            }
        };
        let prepared = self.unless_outdated(tokio::time::timeout(limit, prepare)).await?;
        if !self.may_ask() {
            return Err(Failed::Outdated);
        }
        if let Ok(Err(Failed::Closed)) = prepared {
            self.is_silent();
        }
        prepared.unwrap_or(Err(Failed::Cut(Why::Refused))).map(Connection::Own)
    }

    /// Whether new requests may go to this master now. The rest of a started request may always follow.
    fn may_ask(self) -> bool {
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
    async fn replaced(self) {
        let _ = self.worker.view().wait_for(|it| it.current.generation != self.generation).await;
    }

    /// Stops waiting when the master changes: it may never answer.
    async fn unless_outdated<T>(self, asked: impl Future<Output = T>) -> Result<T, Failed> {
        tokio::select! {
            biased;
            () = self.replaced() => Err(Failed::Outdated),
            answer = asked => Ok(answer),
        }
    }
}
