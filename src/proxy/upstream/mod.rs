//! Connections to the master. Only this module opens them, because [`open_connection`] is private.
//!
//! A session gets a dedicated connection from [`UpstreamMaster`], or uses the [`pool`]. This module
//! knows a session only by its [`SessionState`], and as a [`PooledClient`].
//!
//! [`setup`] sends the proxy's own requests, which prepare a connection. [`probe`] finds out
//! whether the master accepts connections, and [`script_preload`] loads scripts into the replicas
//! that may become the next master.

mod pool;
mod probe;
mod script_preload;
mod setup;

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hive_election_api::{RedisAddr, Route, Time};
pub(crate) use pool::{ConnectionPool, PoolHandle};
use probe::MasterProbes;
use script_preload::ScriptPreloader;
use setup::SetupPool;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Semaphore;

use crate::protocol::{CloseReason, SessionState, SetupRequests};
use crate::socket;
use crate::worker::{RouteSnapshot, Worker};

/// Limit on the dedicated connections that a worker is opening at the same time. If all held
/// clients connected at once, the accept queue of the master would overflow.
const MAX_CONCURRENT_CONNECTS: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How the requests of a session reach the master.
pub(crate) enum Upstream {
    /// A connection that only this session uses.
    Dedicated(TcpStream),
    /// The pooled connections (`--pool-mode shared`).
    Shared(PoolHandle),
}

/// Why a connection could not be opened or prepared.
#[derive(Clone, Copy)]
pub(crate) enum UpstreamError {
    /// The master may not get requests now: the route has changed, the control plane is stalled, or
    /// the lease has ended.
    Outdated,
    /// The master closed the connection without an answer.
    Closed,
    /// The master serves no new connections for now: it has too many clients, is loading, or runs a
    /// long script.
    Busy,
    /// The master refuses the login, or the user lacks a right.
    Denied,
    /// The session cannot continue on this master, for example because a setting was refused.
    Cut(CloseReason),
}

/// All that the pool knows about a session. A session gives the pool one chunk at a time: a few
/// complete requests of one kind.
pub(crate) trait PooledClient: 'static {
    /// Appends the client's chunk to a batch that is sent now. Returns the number of replies to
    /// expect, or `None` if the chunk may not be sent.
    fn append_to_batch(&self, batch: &mut Vec<u8>) -> Option<u64>;

    /// Lets the client's replies wait for the trailing `marker` of its complete batch. If there is
    /// none yet and the client can publish one, it is appended.
    fn follow_with_marker(&self, batch: &mut Vec<u8>, marker: &mut Option<u64>);

    /// Takes a complete reply, which consists of `head` and `rest`. Returns `false` if the replies
    /// are too large, so that the pool drops this one and the remaining ones of the chunk.
    fn handle_reply(&self, head: &[u8], rest: &[u8]) -> bool;

    /// Announces an incomplete reply of at least this size. Returns `false` if it is too large.
    fn accept_reply_bytes(&self, bytes: usize) -> bool;

    /// All replies to the chunk have arrived. With `inline` they are sent to the client in this
    /// call, which saves waking the session's task.
    fn handle_replies_complete(&self, inline: bool);

    /// The requests that give a new connection the settings of this session.
    fn setup_requests(&self) -> SetupRequests;

    /// Takes the connection that has executed the client's setup request, such as `AUTH`. That
    /// connection has exactly the settings of this session.
    fn handle_setup_done(&self, stream: TcpStream);

    /// The connection broke. If the chunk `was_sent`, the master may have executed it.
    fn handle_connection_lost(&self, was_sent: bool);

    /// No connection could be opened for the chunk.
    fn handle_connect_error(&self, error: UpstreamError);
}

/// What one worker needs to open and prepare connections to the master.
pub(crate) struct UpstreamState {
    worker: Rc<Worker>,
    connect_permits: Semaphore,
    probes: MasterProbes,
    preloader: ScriptPreloader,
    setup_pool: SetupPool,
    /// When a pooled connection last sent a batch.
    last_batch_at: Cell<Time>,
}

impl UpstreamState {
    pub(crate) fn new(worker: Rc<Worker>) -> UpstreamState {
        UpstreamState {
            worker,
            connect_permits: Semaphore::new(MAX_CONCURRENT_CONNECTS),
            probes: MasterProbes::default(),
            preloader: ScriptPreloader::default(),
            setup_pool: SetupPool::default(),
            last_batch_at: Cell::default(),
        }
    }

    pub(crate) fn master(self: &Rc<Self>, generation: u64) -> UpstreamMaster<'_> {
        UpstreamMaster { upstream: self, generation }
    }

    /// Whether clients are using the pooled connections.
    pub(crate) fn is_pool_busy(&self) -> bool {
        self.worker.now().since(self.last_batch_at.get()) < self.worker.timers().pool_busy_window
    }
}

/// The master of one generation. Its methods stop when that master is replaced.
#[derive(Clone, Copy)]
pub(crate) struct UpstreamMaster<'a> {
    upstream: &'a Rc<UpstreamState>,
    generation: u64,
}

impl UpstreamMaster<'_> {
    /// Opens a dedicated connection. `None` if the route has changed, or the master accepts no
    /// connections.
    pub(crate) async fn connect(self, addr: RedisAddr) -> Option<TcpStream> {
        let mut route_rx = self.upstream.worker.watch_route();
        let connected = async {
            // The semaphore is never closed, so this cannot fail.
            let _permit = self.upstream.connect_permits.acquire().await;
            open_connection(addr).await
        };
        let has_changed = |snapshot: &RouteSnapshot| {
            let current = &*snapshot.active;
            current.generation != self.generation || !matches!(current.route, Route::Forward { .. })
        };
        let connected = tokio::select! {
            biased;
            _ = route_rx.wait_for(|snapshot| has_changed(snapshot) || snapshot.probe_id != 0) => return None,
            connected = connected => connected,
        };
        if !self.is_routed() {
            // The route has changed, but this worker has not read it yet. Without this wait the
            // caller would retry with the old route in a busy loop.
            let _ = route_rx.wait_for(|snapshot| has_changed(snapshot) || self.is_routed()).await;
            return None;
        }
        if let Err(error) = &connected {
            tracing::debug!(master = %addr, %error, "the master does not take a connection");
            self.mark_unreachable();
        }
        connected.ok()
    }

    /// Gives a new connection the settings and scripts of a session that has used another
    /// connection before. `moved` is whether the session comes from another master. After a success
    /// the caller may send requests without checking the route, until its next await.
    ///
    /// After [`UpstreamError::Closed`], all clients of this worker wait until the master accepts
    /// connections again.
    pub(crate) async fn prepare(
        self,
        upstream: Upstream,
        state: &SessionState,
        moved: bool,
        timeout: Duration,
    ) -> Result<Upstream, UpstreamError> {
        // Pooled connections are prepared when they are opened.
        let Upstream::Dedicated(stream) = upstream else { return Ok(upstream) };
        let prepare = async {
            match self.restore_session(stream, state, moved).await {
                Err(error) if !moved => self.take_logged_in_connection(state, error).await,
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

    /// Repeats the settings of this session on a new connection, and loads missing scripts.
    async fn restore_session(
        self,
        stream: TcpStream,
        state: &SessionState,
        moved: bool,
    ) -> Result<TcpStream, UpstreamError> {
        let (client, (settings, replies)) = (self.setup_client(&stream), state.setup_requests());
        // If there are no settings to repeat, only check that Redis serves the connection. Skip
        // that check for a client that never got a reply: it may speak TLS, and an unencrypted
        // request would break its handshake.
        if replies == 0 && !moved && state.has_received_reply() {
            self.check_accepted(&stream).await?;
        } else {
            client.query((&settings, replies)).await?;
            client.load_scripts(state.scripts()).await?;
            client.ignoring_errors().load_scripts(state.eval_scripts()).await?;
        }
        Ok(stream)
    }

    /// Whether new requests may go to this master now.
    fn may_send(self) -> bool {
        self.is_routed() && self.upstream.worker.shared.gate.is_open()
    }

    /// Whether the newest route forwards clients to this master. This worker may not have read that
    /// route yet.
    fn is_routed(self) -> bool {
        let stamp = self.upstream.worker.shared.routes.stamp();
        stamp.generation() == self.generation && !stamp.is_held()
    }

    /// Whether the newest route has another master.
    fn is_outdated(self) -> bool {
        self.upstream.worker.shared.routes.stamp().generation() != self.generation
    }

    /// Returns when this worker has read a route with another master, or shuts down.
    async fn wait_until_replaced(self) {
        let _ = self
            .upstream
            .worker
            .watch_route()
            .wait_for(|it| it.active.generation != self.generation)
            .await;
    }

    /// Runs `future`, but gives up when the master is replaced, because the old one may never
    /// answer.
    async fn unless_replaced<T>(self, future: impl Future<Output = T>) -> Result<T, UpstreamError> {
        tokio::select! {
            biased;
            () = self.wait_until_replaced() => Err(UpstreamError::Outdated),
            output = future => Ok(output),
        }
    }
}

/// Connects to a Redis. Fails with `TimedOut` after [`CONNECT_TIMEOUT`].
async fn open_connection(addr: RedisAddr) -> io::Result<TcpStream> {
    let addr = SocketAddr::new(addr.ip, addr.port);
    let kind = Type::STREAM.nonblocking();
    let socket = Socket::new(Domain::for_address(addr), kind, Some(Protocol::TCP))?;
    socket::set_options(&socket)?;
    let connecting = TcpSocket::from_std_stream(socket.into()).connect(addr);
    tokio::select! {
        biased;
        connected = connecting => connected,
        () = connect_timeout() => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Completes after [`CONNECT_TIMEOUT`]. It yields once before it starts the timer, because a timer
/// can cost a system call, and a nearby master accepts the connection during the yield.
async fn connect_timeout() {
    tokio::task::yield_now().await;
    tokio::time::sleep(CONNECT_TIMEOUT).await;
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_to_a_master_have_the_socket_options() {
        let master = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = master.local_addr().unwrap();
        let stream = open_connection(RedisAddr::new(addr.ip(), addr.port())).await.unwrap();
        socket::tests::assert_options_set(socket2::SockRef::from(&stream));
    }
}
