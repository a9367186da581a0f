//! The connections that sessions with the same login, database and protocol version share.

use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::Instant;

use super::wire::{Multiplexer, SendQueue};
use crate::back::talk::{Pipeline, RESET_REQUEST};
use crate::back::{UpstreamError, UpstreamMaster};
use crate::ledger::edits::WAIT_BARRIER_REQUEST;
use crate::ledger::{SessionState, SetupRequests};
use crate::worker::Worker;

/// Finds out whether a new connection may be used without a login. (Redis refuses PING while it cannot save its data.)
const ECHO_REQUEST: Pipeline<'_> = (b"*2\r\n$4\r\nECHO\r\n$0\r\n\r\n", 1);
/// Shows people whose connection it is. Some users may not do that.
const SETNAME_REQUEST: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$7\r\nSETNAME\r\n$10\r\nredis-hive\r\n";
/// How long the route may take to change after a master closed a connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// What sessions have in common that share connections. Its login is that of the first one; the others sent the same,
/// and Redis accepted it.
pub(super) struct PoolGroup {
    pub(super) generation: u64,
    setup: SetupRequests,
    has_login: bool,
    /// Its sessions have not logged in, and Redis has not yet served them. A connection that was opened before a password
    /// was set stays usable without one, so these connections are made like new ones before each batch.
    pub(super) awaits_admission: bool,
    /// The user may not execute what `WAIT` needs after writes on these connections.
    pub(super) read_only: Cell<bool>,
    /// The login is no longer valid.
    pub(super) login_refused: Cell<bool>,
    /// Number of sessions.
    session_count: Cell<usize>,
}

/// A shared connection.
pub(super) struct PooledConnection {
    pub(super) group: Rc<PoolGroup>,
    /// It carries requests that change nothing.
    pub(super) for_reads: bool,
    pub(super) queue: SendQueue,
}

impl PoolGroup {
    pub(super) fn new(generation: u64, state: &SessionState, awaits_admission: bool) -> PoolGroup {
        PoolGroup {
            generation,
            setup: state.pool_setup(),
            has_login: state.has_login(),
            awaits_admission,
            read_only: Cell::new(false),
            login_refused: Cell::new(false),
            session_count: Cell::new(0),
        }
    }

    /// Whether sessions of `other` may use its connections.
    pub(super) fn is_compatible(&self, other: &PoolGroup) -> bool {
        self.generation == other.generation
            && self.setup == other.setup
            && self.awaits_admission == other.awaits_admission
            && !self.login_refused.get()
    }

    /// Whether it has sessions.
    pub(super) fn has_sessions(&self) -> bool {
        self.session_count.get() > 0
    }
}

/// A session's place in a group.
pub(super) struct GroupMembership(Rc<PoolGroup>);

impl GroupMembership {
    pub(super) fn new(group: Rc<PoolGroup>) -> GroupMembership {
        group.session_count.set(group.session_count.get() + 1);
        GroupMembership(group)
    }
}

impl Deref for GroupMembership {
    type Target = Rc<PoolGroup>;

    fn deref(&self) -> &Rc<PoolGroup> {
        &self.0
    }
}

impl Drop for GroupMembership {
    fn drop(&mut self) {
        self.0.session_count.set(self.0.session_count.get() - 1);
    }
}

impl PooledConnection {
    /// Opens a connection. Clients may use it at once.
    pub(super) fn open(
        master: UpstreamMaster<'_>,
        group: &Rc<PoolGroup>,
        for_reads: bool,
    ) -> Rc<PooledConnection> {
        let connection = Rc::new(PooledConnection {
            group: group.clone(),
            for_reads,
            queue: SendQueue::default(),
        });
        tokio::task::spawn_local(run_pooled_connection(connection.clone(), master.worker.clone()));
        connection
    }

    /// Returns a new connection, and whether it can be used for writes.
    async fn connect(
        &self,
        master: UpstreamMaster<'_>,
    ) -> Result<(TcpStream, bool), UpstreamError> {
        let group = &*self.group;
        let setup = match group.setup.1 {
            // The first requests show whether new clients need a login.
            _ if group.awaits_admission => RESET_REQUEST,
            0 => ECHO_REQUEST,
            replies => (&group.setup.0[..], replies),
        };
        let stream = master.open_with_setup(setup).await?;
        let may_write = self.for_reads || may_run_wait_barrier(master, &stream).await?;
        Ok((stream, may_write))
    }

    /// Connects, and serves clients until the connection is lost.
    ///
    /// # Errors
    ///
    /// The clients cannot use it.
    async fn serve(&self, master: UpstreamMaster<'_>) -> Result<(), UpstreamError> {
        let group = &self.group;
        let connected =
            master.retry_while_busy(Instant::now(), async || self.connect(master).await).await;
        // Clients that logged in before a password was changed keep what is open.
        let is_denied = group.has_login && matches!(connected, Err(UpstreamError::Denied));
        if is_denied && master.pool().find_connection(group, !self.for_reads).is_none() {
            group.login_refused.set(true);
            master.worker.wake_all();
        }
        let (stream, may_write) = connected?;
        if !may_write {
            group.read_only.set(true);
            return Err(UpstreamError::Denied);
        }
        let mut multiplexer = Multiplexer::new(&self.queue, master, stream);
        // Redis may refuse a login that it has accepted before.
        multiplexer.may_retire = !group.has_login;
        if group.awaits_admission {
            let (requests, replies) = RESET_REQUEST;
            multiplexer
                .set_batch_prefix([requests, &group.setup.0].concat(), replies + group.setup.1);
        } else {
            multiplexer.send_first(SETNAME_REQUEST);
        }
        multiplexer.run().await;
        Ok(())
    }
}

async fn run_pooled_connection(connection: Rc<PooledConnection>, worker: Rc<Worker>) {
    let (group, master) =
        (&connection.group, UpstreamMaster::new(&worker, connection.group.generation));
    if let Err(error) = connection.serve(master).await {
        return connection.queue.fail_all(error);
    }
    // Redis closes the connections of a deleted user. The sessions of that user must end even if they send nothing, so
    // a new connection shows whether their login is still valid.
    if group.has_login {
        tokio::time::sleep(RECONNECT_DELAY).await;
        if !master.is_outdated() && !group.login_refused.get() && group.has_sessions() {
            master.pool().find_or_open(master, group, connection.for_reads);
        }
    }
}

/// Whether the user of this connection may execute [`WAIT_BARRIER_REQUEST`]. While writes are paused, the answer waits as they do.
async fn may_run_wait_barrier(
    master: UpstreamMaster<'_>,
    stream: &TcpStream,
) -> Result<bool, UpstreamError> {
    match master
        .unless_replaced(master.setup_client(stream).query((WAIT_BARRIER_REQUEST, 1)))
        .await?
    {
        // Redis checks rights first, so any other refusal is a yes.
        Ok(_) | Err(UpstreamError::Busy | UpstreamError::Cut(_)) => Ok(true),
        Err(UpstreamError::Denied) => Ok(false),
        Err(error) => Err(error),
    }
}
