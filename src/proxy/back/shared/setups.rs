//! Requests that set up a session, such as HELLO, AUTH and SELECT.
//!
//! Redis executes them on a connection that no other client uses meanwhile, so it decides about every login. The
//! session state records what they change. Afterwards the connection serves the next client, after a RESET. If the
//! last client comes again before that, the connection is as this client left it.
//!
//! One connection of each login is not reset. Redis serves it also after the password has changed, and a client that shares
//! connections takes it over when it needs its own.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::wire::{Multiplexer, SendQueue};
use crate::back::talk::RESET_REQUEST;
use crate::back::{UpstreamError, UpstreamMaster};
use crate::front::PooledClient;
use crate::ledger::{CloseReason, SessionState, SetupRequests};
use crate::socket;

/// Maximum number of such connections of a worker. Most clients need one for less than a millisecond.
const MAX_SETUP_CONNECTIONS: usize = 16;
/// After this time without a reply, a connection no longer counts for that limit. A module can take seconds to check a login.
const SLOW_SETUP_THRESHOLD: Duration = Duration::from_millis(250);

/// The connections for this.
pub(super) struct SetupPool {
    permits: Semaphore,
    idle: RefCell<VecDeque<IdleConnection>>,
}

struct IdleConnection {
    stream: TcpStream,
    generation: u64,
    /// The client that used it last.
    last_client: Weak<PooledClient>,
    /// The requests that set up its login, database and protocol version.
    pool_setup: SetupRequests,
    /// The requests that remove the names that this client gave it.
    clear_names: SetupRequests,
}

impl Default for SetupPool {
    fn default() -> SetupPool {
        SetupPool { permits: Semaphore::new(MAX_SETUP_CONNECTIONS), idle: RefCell::default() }
    }
}

impl SetupPool {
    /// Keeps the connection of [`PooledClient::handle_setup_done`] for other clients: only this client's setup was executed on it since it was
    /// like a new one.
    pub(super) fn release(
        &self,
        stream: TcpStream,
        generation: u64,
        client: &Rc<PooledClient>,
        state: &SessionState,
    ) {
        let (last_client, pool_setup, clear_names) =
            (Rc::downgrade(client), state.pool_setup(), state.clear_name_requests());
        let mut idle = self.idle.borrow_mut();
        idle.push_back(IdleConnection { stream, generation, last_client, pool_setup, clear_names });
        if idle.len() > MAX_SETUP_CONNECTIONS {
            let index = find_surplus(&idle).unwrap_or_default();
            idle.remove(index);
        }
    }

    /// The connection that this client used last, if no other one has used it since.
    pub(super) fn reclaim(&self, generation: u64, client: &Rc<PooledClient>) -> Option<TcpStream> {
        let is_last_client =
            |idle: &IdleConnection| std::ptr::eq(idle.last_client.as_ptr(), Rc::as_ptr(client));
        self.take_idle(generation, |connections| connections.iter().position(is_last_client))
            .map(|idle| idle.stream)
    }

    fn take_idle(
        &self,
        generation: u64,
        select: impl Fn(&VecDeque<IdleConnection>) -> Option<usize>,
    ) -> Option<IdleConnection> {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|idle| idle.generation == generation && socket::is_open_and_idle(&idle.stream));
        let index = select(&idle)?;
        idle.remove(index)
    }

    /// A connection that is as if this client alone had used it.
    async fn acquire(
        &self,
        master: UpstreamMaster<'_>,
        client: &Rc<PooledClient>,
    ) -> Result<TcpStream, UpstreamError> {
        if let Some(stream) = self.reclaim(master.generation, client) {
            return Ok(stream);
        }
        let (settings, replies) = client.setup_requests();
        if let Some(IdleConnection { stream, clear_names, .. }) =
            self.take_idle(master.generation, find_surplus)
        {
            // RESET keeps the name of the library.
            let reset = [&clear_names.0[..], RESET_REQUEST.0].concat();
            if master.query(&stream, (&reset, clear_names.1 + RESET_REQUEST.1)).await.is_ok() {
                master.query(&stream, (&settings, replies)).await?;
                return Ok(stream);
            }
        }
        master.open_with_setup((&settings, replies)).await
    }
}

/// A new connection for this session has failed. If Redis refuses a login that it has accepted before, the password has
/// changed, and the session takes over a connection that is logged in. While a script blocks Redis, the names of the session
/// are refused there, and it continues without them.
pub(crate) async fn take_logged_in_connection(
    master: UpstreamMaster<'_>,
    state: &SessionState,
    error: UpstreamError,
) -> Result<TcpStream, UpstreamError> {
    let is_refused = matches!(
        error,
        UpstreamError::Denied | UpstreamError::Busy | UpstreamError::Cut(CloseReason::Refused)
    );
    // Without a login there may be a password by now, which the client does not know.
    if !is_refused || !state.has_login() {
        return Err(error);
    }
    let (pool_setup, names) = (state.pool_setup(), state.set_name_requests());
    let find_same_setup = |connections: &VecDeque<IdleConnection>| {
        connections.iter().position(|idle| idle.pool_setup == pool_setup)
    };
    let IdleConnection { stream, clear_names, .. } =
        master.pool().setup_pool.take_idle(master.generation, find_same_setup).ok_or(error)?;
    let rename = [&clear_names.0[..], &names.0].concat();
    master
        .setup_client(&stream)
        .ignoring_errors()
        .query((&rename, clear_names.1 + names.1))
        .await?;
    Ok(stream)
}

/// Sends the client's piece, which sets up its session, on a connection that no other client uses meanwhile.
pub(super) fn send_setup_request(master: UpstreamMaster<'_>, client: Rc<PooledClient>) {
    let (worker, generation) = (master.worker.clone(), master.generation);
    tokio::task::spawn_local(async move {
        let master = UpstreamMaster::new(&worker, generation);
        let (setup_pool, started_at) = (&master.pool().setup_pool, Instant::now());
        // The semaphore is never closed, so this cannot fail.
        let permit = setup_pool.permits.acquire().await;
        let connect = async || setup_pool.acquire(master, &client).await;
        let stream = match master.retry_while_busy(started_at, connect).await {
            Ok(stream) => stream,
            Err(error) => return client.handle_connect_error(error),
        };
        let queue = SendQueue::default();
        queue.push(client.clone());
        let mut serving = pin!(Multiplexer::new(&queue, master, stream).run_once());
        let result = timeout(SLOW_SETUP_THRESHOLD, &mut serving).await;
        drop(permit);
        // There must be no await between the last reply and the end: the session decides about the connection when it
        // has read the replies.
        let stream = match result {
            Ok(stream) => stream,
            Err(_) => serving.await,
        };
        if let Some(stream) = stream {
            client.handle_setup_done(stream);
        }
    });
}

/// The oldest connection that is not the only one with its login.
fn find_surplus(connections: &VecDeque<IdleConnection>) -> Option<usize> {
    let count_same_setup = |idle: &IdleConnection| {
        connections.iter().filter(|other| other.pool_setup == idle.pool_setup).count()
    };
    connections.iter().position(|idle| count_same_setup(idle) > 1)
}
