//! Connections that sessions share (`--pool-mode shared`).
//!
//! Redis needs far less time for requests that arrive together. So ordinary requests of all clients of a worker with
//! the same login, database and protocol version travel on two connections, one for requests that only read and one
//! for all others: a master that pauses writes still answers the first.
//!
//! The first request of a client without a login travels with those of other new clients: Redis may need a login now.
//!
//! ```text
//! front/shared.rs: clients --pieces--> line.rs: a batch each turn (wire.rs) --------------> master
//!                                  --> setups.rs: HELLO, AUTH, SELECT, one client at a time ->
//! ```

mod line;
mod setups;
mod wire;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use hive_election::{Route, Time};
use line::{GroupMembership, PoolGroup, PooledConnection};
use setups::SetupPool;
pub(super) use setups::take_logged_in_connection;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::talk::Pipeline;
use super::{DedicatedReason, Upstream, UpstreamError, UpstreamMaster};
use crate::commands::PoolableKind;
use crate::front::PooledClient;
use crate::ledger::SessionState;
use crate::socket;

/// Maximum number of shared connections of a worker: two for each login, database and protocol version.
const MAX_POOLED_CONNECTIONS: usize = 128;
/// How long the shared connections count as busy after a batch. Clients that send one request after the other need
/// less, also if the master is in another data centre.
const POOL_BUSY_WINDOW: Duration = Duration::from_millis(5);
/// Pause before the next try, if the master serves no new connection.
const POOL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A session's place on the shared connections.
pub(crate) struct PoolHandle {
    /// The sessions with which it shares connections.
    group: Option<GroupMembership>,
    /// A connection that is as if only this client had used it: its own, or the one on which the last piece has set up the
    /// session, until it is known whether others may use that one.
    dedicated: Option<Box<TcpStream>>,
}

impl PoolHandle {
    pub(super) fn new(dedicated: Option<TcpStream>) -> PoolHandle {
        PoolHandle { group: None, dedicated: dedicated.map(Box::new) }
    }

    /// Sends the client's piece: with the next batch, or alone if it sets up the session. `is_new`: Redis has not yet
    /// decided whether the client needs a login.
    ///
    /// # Errors
    ///
    /// The session has to get its own connection.
    pub(crate) fn send(
        &mut self,
        master: UpstreamMaster<'_>,
        client: &Rc<PooledClient>,
        kind: PoolableKind,
        state: &SessionState,
        awaits_admission: bool,
    ) -> Result<(), DedicatedReason> {
        if kind == PoolableKind::Setup {
            self.group = None;
            setups::send_setup_request(master, client.clone());
            return Ok(());
        }
        if self.group.is_none() {
            self.group = master.pool().join_group(master, state, awaits_admission);
        }
        let for_reads = kind == PoolableKind::Read;
        let group = self.group.as_ref().filter(|it| for_reads || !it.read_only.get());
        master
            .pool()
            .find_or_open(master, group.ok_or(DedicatedReason::Login)?, for_reads)
            .queue
            .push(client.clone());
        Ok(())
    }

    /// Redis has served the client without a login: it no longer shares with new clients.
    pub(crate) fn admit(&mut self, master: UpstreamMaster<'_>, state: &SessionState) {
        if self.group.take_if(|group| group.awaits_admission).is_some() {
            self.group = master.pool().join_group(master, state, false);
        }
    }

    /// Whether the session has to end, because Redis closed a connection and refuses the login now.
    pub(crate) fn is_login_refused(&self) -> bool {
        self.group.as_ref().is_some_and(|group| group.login_refused.get())
    }

    /// Keeps the connection on which the last piece has set up the session.
    pub(crate) fn store_connection(&mut self, stream: TcpStream) {
        self.dedicated = Some(Box::new(stream));
    }

    /// Lets other clients set up their sessions on that connection.
    pub(crate) fn release_connection(
        &mut self,
        master: UpstreamMaster<'_>,
        client: &Rc<PooledClient>,
        state: &SessionState,
    ) {
        if let Some(stream) = self.dedicated.take() {
            master.pool().setup_pool.release(*stream, master.generation, client, state);
        }
    }

    /// Undoes [`PoolHandle::release_connection`], if no other client has used the connection since.
    pub(crate) fn reclaim_connection(
        &mut self,
        master: UpstreamMaster<'_>,
        client: &Rc<PooledClient>,
    ) {
        self.dedicated = master.pool().setup_pool.reclaim(master.generation, client).map(Box::new);
    }

    /// The session leaves. If it `goes_alone`, returns the connection that only this client has used.
    pub(crate) fn leave(&mut self, needs_dedicated: bool) -> Option<Upstream> {
        // Redis may have closed it (`timeout`).
        let dedicated = self
            .dedicated
            .take_if(|dedicated| needs_dedicated && socket::is_open_and_idle(dedicated));
        self.dedicated.iter().for_each(|unused| socket::reset_on_close(unused));
        dedicated.map(|dedicated| Upstream::Dedicated(*dedicated))
    }
}

/// The shared connections of a worker.
#[derive(Default)]
pub(super) struct ConnectionPool {
    connections: RefCell<Vec<Rc<PooledConnection>>>,
    /// Sessions keep their group while Redis has closed its connections.
    groups: RefCell<Vec<Weak<PoolGroup>>>,
    setup_pool: SetupPool,
    /// When a batch was last sent.
    last_batch_at: Cell<Time>,
}

impl ConnectionPool {
    /// Finds the sessions with which this one may share connections. `None`: there are too many users and databases.
    fn join_group(
        &self,
        master: UpstreamMaster<'_>,
        state: &SessionState,
        awaits_admission: bool,
    ) -> Option<GroupMembership> {
        let candidate = PoolGroup::new(master.generation, state, awaits_admission);
        let mut groups = self.groups.borrow_mut();
        groups.retain(|group| group.strong_count() > 0);
        if let Some(group) =
            groups.iter().filter_map(Weak::upgrade).find(|it| it.is_compatible(&candidate))
        {
            return Some(GroupMembership::new(group));
        }
        let mut connections = self.connections.borrow_mut();
        connections.retain(|connection| {
            connection.queue.is_open() && connection.group.generation == master.generation
        });
        if connections.len() + 2 > MAX_POOLED_CONNECTIONS {
            let unused = connections.extract_if(.., |connection| !connection.group.has_sessions());
            unused.for_each(|connection| connection.queue.close());
        }
        if connections.len() + 2 > MAX_POOLED_CONNECTIONS {
            return None;
        }
        let group = Rc::new(candidate);
        groups.push(Rc::downgrade(&group));
        if !awaits_admission {
            // Both at once: Redis may refuse the login later.
            connections.extend(
                [true, false].map(|for_reads| PooledConnection::open(master, &group, for_reads)),
            );
        }
        Some(GroupMembership::new(group))
    }

    /// The open connection of this group for such requests.
    fn find_connection(
        &self,
        group: &Rc<PoolGroup>,
        for_reads: bool,
    ) -> Option<Rc<PooledConnection>> {
        let predicate = |connection: &&Rc<PooledConnection>| {
            Rc::ptr_eq(&connection.group, group)
                && connection.for_reads == for_reads
                && connection.queue.is_open()
        };
        self.connections.borrow().iter().find(predicate).cloned()
    }

    /// The same, opened if there is none.
    fn find_or_open(
        &self,
        master: UpstreamMaster<'_>,
        group: &Rc<PoolGroup>,
        for_reads: bool,
    ) -> Rc<PooledConnection> {
        self.find_connection(group, for_reads).unwrap_or_else(|| {
            let (connection, mut connections) =
                (PooledConnection::open(master, group, for_reads), self.connections.borrow_mut());
            connections.retain(|connection| connection.queue.is_open());
            connections.push(connection.clone());
            connection
        })
    }

    pub(super) fn is_busy(&self, now: Time) -> bool {
        now.since(self.last_batch_at.get()) < POOL_BUSY_WINDOW
    }

    pub(super) fn handle_master_change(&self) {
        self.connections.borrow().iter().for_each(|connection| connection.queue.wake());
    }
}

impl<'a> UpstreamMaster<'a> {
    fn pool(self) -> &'a ConnectionPool {
        &self.worker.upstream.pool
    }

    /// Opens a connection that belongs to no client, and sends these requests. None may fail.
    ///
    /// # Errors
    ///
    /// [`UpstreamError::Outdated`] also while there is no master.
    async fn open_with_setup(self, requests: Pipeline<'_>) -> Result<TcpStream, UpstreamError> {
        let Route::Forward { master: addr, .. } = self.worker.route_tx.borrow().active.route else {
            return Err(UpstreamError::Outdated);
        };
        let Ok(stream) = self.unless_replaced(socket::connect(addr)).await? else {
            self.mark_unreachable();
            return Err(UpstreamError::Outdated);
        };
        match requests {
            (_, 0) => self.check_accepted(&stream).await?,
            _ => self.query(&stream, requests).await?,
        }
        Ok(stream)
    }

    /// Tries this again while the master closes new connections or is too busy for them, until `--hold-timeout` has passed
    /// since then. Clients that wait for the same connection need no other one.
    async fn retry_while_busy<T>(
        self,
        started_at: Instant,
        attempt: impl AsyncFn() -> Result<T, UpstreamError>,
    ) -> Result<T, UpstreamError> {
        let deadline = started_at + self.worker.shared().settings.hold_timeout;
        loop {
            match attempt().await {
                Err(UpstreamError::Closed | UpstreamError::Busy) if Instant::now() < deadline => {
                    tokio::time::sleep(POOL_RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }
}
