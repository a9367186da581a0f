//! The connections that sessions share (`--pool-mode shared`).
//!
//! Redis needs far less time for requests that arrive together. So the sessions of a worker with
//! the same login, database and protocol version form a [`PoolGroup`] with two connections. One is
//! for reads and one for writes, because a master that pauses writes still answers reads.
//!
//! A session puts itself into the [`SendQueue`] of a connection. The connection's [`Multiplexer`]
//! sends the chunks of all queued sessions in one batch, and hands each session its replies.
//! Requests that change settings (HELLO, AUTH, SELECT) go alone on a connection of the `SetupPool`.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Deref;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hive_resp::{Replies, Reply, encode_request};
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::setup::{Pipeline, RESET_REQUEST};
use super::{PooledClient, Upstream, UpstreamError, UpstreamMaster, UpstreamState};
use crate::clients::DedicatedReason;
use crate::commands::PoolableKind;
use crate::protocol::{SessionState, SetupRequests};
use crate::socket;

/// Limit on the pooled connections of a worker, which has two for each login, database and protocol
/// version.
const MAX_POOLED_CONNECTIONS: usize = 128;
/// Pause before the next attempt to connect, while the master is too busy for new connections.
const POOL_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Finds out whether a new connection may be used without a login. Unlike PING and ECHO, HELLO
/// needs no right.
const HELLO_REQUEST: Pipeline<'_> = (b"*2\r\n$5\r\nHELLO\r\n$1\r\n2\r\n", 1);
/// Tests the right to run the barrier for `WAIT`. Redis checks rights before arguments, and the
/// invalid arguments keep the request from being replicated.
const BARRIER_RIGHT_REQUEST: Pipeline<'_> = (b"*3\r\n$6\r\nSWAPDB\r\n$1\r\n-\r\n$1\r\n-\r\n", 1);
/// Pause before a closed connection is opened again. If the master has failed, the route changes in
/// this time.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// No more chunks are added to a batch of this size, so that it fits into the socket's buffer.
const MAX_BATCH_BYTES: usize = 64 * 1024;
/// If more than this many bytes of one reply are still to come, the other clients get a new
/// connection instead of waiting behind that reply.
const LARGE_VALUE_BYTES: u64 = 1024 * 1024;
/// Limit on the receives of a connection before other tasks get their turn.
const MAX_READS_PER_POLL: usize = 16;
/// Limit on the clients whose replies a connection's task sends itself in one poll, which takes
/// less than a millisecond. The tasks of further clients are woken instead.
const MAX_INLINE_DELIVERIES: usize = 64;
/// After this time without a reply, a setup request no longer counts towards the limit on setup
/// connections. A module can take seconds to check a login, and must not block other logins.
const SLOW_SETUP_THRESHOLD: Duration = Duration::from_millis(250);

/// What a session holds while it uses the pool.
pub(crate) struct PoolHandle {
    /// `None` before the first ordinary request, and after a setup request has changed the
    /// settings.
    group: Option<GroupMembership>,
    /// A connection that has exactly this session's settings. It is either the session's dedicated
    /// connection, or the connection that executed the session's last setup request, such as AUTH.
    /// The second kind is kept only until it is released for the setup requests of other clients.
    dedicated: Option<Box<TcpStream>>,
}

impl PoolHandle {
    pub(crate) fn new(dedicated: Option<TcpStream>) -> PoolHandle {
        PoolHandle { group: None, dedicated: dedicated.map(Box::new) }
    }

    /// Queues the client's chunk for the next batch, or sends it alone if it is a setup request.
    /// `awaits_admission` is set until Redis has shown that the client needs no login. An error is
    /// the reason why the session needs a dedicated connection instead.
    pub(crate) fn send<C: PooledClient>(
        &mut self,
        pool: &Rc<ConnectionPool<C>>,
        generation: u64,
        client: &Rc<C>,
        kind: PoolableKind,
        state: &SessionState,
        awaits_admission: bool,
    ) -> Result<(), DedicatedReason> {
        if kind == PoolableKind::Setup {
            self.group = None;
            send_setup_request(pool.upstream.clone(), generation, client.clone());
            return Ok(());
        }
        if self.group.is_none() {
            self.group = pool.join_group(generation, state, awaits_admission);
        }
        let for_reads = kind == PoolableKind::Read;
        let group = self.group.as_ref().filter(|it| for_reads || !it.read_only.get());
        pool.find_or_open(group.ok_or(DedicatedReason::Login)?, for_reads)
            .queue
            .push(client.clone());
        Ok(())
    }

    /// Called when Redis has served a new client without a login. Moves the session from the group
    /// of new clients, whose connections check before each batch that no login is required, to the
    /// normal group for its settings.
    pub(crate) fn admit<C: PooledClient>(
        &mut self,
        pool: &Rc<ConnectionPool<C>>,
        generation: u64,
        state: &SessionState,
    ) {
        if self.group.take_if(|group| group.awaits_admission).is_some() {
            self.group = pool.join_group(generation, state, false);
        }
    }

    /// Whether the session has to leave the pool, because Redis closed its group's connection and
    /// now refuses the login.
    pub(crate) fn is_login_refused(&self) -> bool {
        self.group.as_ref().is_some_and(|group| group.login_refused.get())
    }

    /// Keeps the connection that has executed the session's setup request.
    pub(crate) fn store_connection(&mut self, stream: TcpStream) {
        self.dedicated = Some(Box::new(stream));
    }

    /// Ends the session's use of the pool. With `needs_dedicated`, returns the stored connection if
    /// it is still usable. Otherwise that connection is reset.
    pub(crate) fn leave(&mut self, needs_dedicated: bool) -> Option<Upstream> {
        // Redis may have closed the idle connection, because of its setting `timeout`.
        let dedicated = self
            .dedicated
            .take_if(|dedicated| needs_dedicated && socket::is_open_and_idle(dedicated));
        self.dedicated.iter().for_each(|unused| socket::reset_on_close(unused));
        dedicated.map(|dedicated| Upstream::Dedicated(*dedicated))
    }

    /// Gives the stored connection to the setup pool, for the setup requests of other clients.
    pub(crate) fn release_connection<C: PooledClient>(
        &mut self,
        pool: &Rc<ConnectionPool<C>>,
        generation: u64,
        client: &Rc<C>,
        state: &SessionState,
    ) {
        if let Some(stream) = self.dedicated.take() {
            pool.upstream.setup_pool.release(*stream, generation, client, state);
        }
    }

    /// Undoes [`PoolHandle::release_connection`], if no other client has used the connection since.
    pub(crate) fn reclaim_connection<C: PooledClient>(
        &mut self,
        pool: &Rc<ConnectionPool<C>>,
        generation: u64,
        client: &Rc<C>,
    ) {
        self.dedicated = pool.upstream.setup_pool.reclaim(generation, client).map(Box::new);
    }
}

/// The pooled connections of a worker.
pub(crate) struct ConnectionPool<C> {
    upstream: Rc<UpstreamState>,
    connections: RefCell<Vec<Rc<PooledConnection<C>>>>,
    /// Kept apart from the connections, because sessions stay in their group when Redis closes its
    /// connections.
    groups: RefCell<Vec<Weak<PoolGroup>>>,
}

impl<C: PooledClient> ConnectionPool<C> {
    pub(crate) fn new(upstream: Rc<UpstreamState>) -> Self {
        ConnectionPool { upstream, connections: RefCell::default(), groups: RefCell::default() }
    }

    pub(crate) fn handle_master_change(&self) {
        self.connections.borrow().iter().for_each(|connection| connection.queue.wake());
    }

    /// Finds or creates the group for a session with these settings. `None` if the pool has too
    /// many connections already.
    fn join_group(
        self: &Rc<Self>,
        generation: u64,
        state: &SessionState,
        awaits_admission: bool,
    ) -> Option<GroupMembership> {
        let candidate = PoolGroup::new(generation, state, awaits_admission);
        let mut groups = self.groups.borrow_mut();
        groups.retain(|group| group.strong_count() > 0);
        if let Some(group) =
            groups.iter().filter_map(Weak::upgrade).find(|it| it.is_compatible(&candidate))
        {
            return Some(GroupMembership::new(group));
        }
        let mut connections = self.connections.borrow_mut();
        connections.retain(|connection| {
            connection.queue.is_open() && connection.group.generation == generation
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
            // Both connections are opened now, while the login is known to work. Its password may
            // change later.
            connections.extend(
                [true, false].map(|for_reads| PooledConnection::open(self, &group, for_reads)),
            );
        }
        Some(GroupMembership::new(group))
    }

    /// The group's open connection for reads, or for writes.
    fn find_connection(
        &self,
        group: &Rc<PoolGroup>,
        for_reads: bool,
    ) -> Option<Rc<PooledConnection<C>>> {
        let predicate = |connection: &&Rc<PooledConnection<C>>| {
            Rc::ptr_eq(&connection.group, group)
                && connection.for_reads == for_reads
                && connection.queue.is_open()
        };
        self.connections.borrow().iter().find(predicate).cloned()
    }

    fn find_or_open(
        self: &Rc<Self>,
        group: &Rc<PoolGroup>,
        for_reads: bool,
    ) -> Rc<PooledConnection<C>> {
        self.find_connection(group, for_reads).unwrap_or_else(|| {
            let (connection, mut connections) =
                (PooledConnection::open(self, group, for_reads), self.connections.borrow_mut());
            connections.retain(|connection| connection.queue.is_open());
            connections.push(connection.clone());
            connection
        })
    }
}

/// The sessions that may use the same connections, because Redis has accepted the same login,
/// database and protocol version from each of them.
struct PoolGroup {
    generation: u64,
    setup: SetupRequests,
    has_login: bool,
    is_resp3: bool,
    /// This group is for new clients without a login, which Redis has not served yet. A connection
    /// that was opened before a password was set stays usable without one. So these connections get
    /// a RESET before each batch, which makes Redis check again.
    awaits_admission: bool,
    /// The user may not execute the barrier (`SWAPDB`), without which `WAIT` would miss writes on
    /// a pooled connection. So the group's sessions use the pool only for reads.
    read_only: Cell<bool>,
    /// Redis no longer accepts the login, so the sessions have to leave.
    login_refused: Cell<bool>,
    session_count: Cell<usize>,
}

impl PoolGroup {
    fn new(generation: u64, state: &SessionState, awaits_admission: bool) -> PoolGroup {
        PoolGroup {
            generation,
            setup: state.pool_setup(),
            has_login: state.has_login(),
            is_resp3: state.is_resp3(),
            awaits_admission,
            read_only: Cell::new(false),
            login_refused: Cell::new(false),
            session_count: Cell::new(0),
        }
    }

    /// Whether a session that would create the group `other` may join this group instead.
    fn is_compatible(&self, other: &PoolGroup) -> bool {
        self.generation == other.generation
            && self.setup == other.setup
            && self.awaits_admission == other.awaits_admission
            && !self.login_refused.get()
    }

    fn has_sessions(&self) -> bool {
        self.session_count.get() > 0
    }
}

/// Counts a session in its group until it is dropped.
struct GroupMembership(Rc<PoolGroup>);

impl GroupMembership {
    fn new(group: Rc<PoolGroup>) -> GroupMembership {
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

struct PooledConnection<C> {
    group: Rc<PoolGroup>,
    /// The connection carries only requests that change nothing.
    for_reads: bool,
    queue: SendQueue<C>,
}

impl<C: PooledClient> PooledConnection<C> {
    /// Starts the task of a new connection. Clients may queue at once, while it is still
    /// connecting.
    fn open(
        pool: &Rc<ConnectionPool<C>>,
        group: &Rc<PoolGroup>,
        for_reads: bool,
    ) -> Rc<PooledConnection<C>> {
        let connection =
            Rc::new(PooledConnection { group: group.clone(), for_reads, queue: SendQueue::new() });
        spawn_local(run_pooled_connection(connection.clone(), pool.clone()));
        connection
    }

    /// Opens a connection with the group's settings. Also returns whether its user may write
    /// through the pool.
    async fn connect(
        &self,
        master: UpstreamMaster<'_>,
    ) -> Result<(TcpStream, bool), UpstreamError> {
        let group = &*self.group;
        let setup = match group.setup.1 {
            // The HELLO that tests whether Redis requires a login is not needed for a group of new
            // clients: the replies to their own requests show that.
            _ if group.awaits_admission => RESET_REQUEST,
            0 => HELLO_REQUEST,
            replies => (&group.setup.0[..], replies),
        };
        let stream = master.open_with_setup(setup).await?;
        let may_write = self.for_reads || may_run_wait_barrier(master, &stream).await?;
        Ok((stream, may_write))
    }

    /// Connects, and serves clients until the connection is lost. Fails if it cannot be opened.
    async fn serve(&self, pool: &ConnectionPool<C>) -> Result<(), UpstreamError> {
        let (group, master) = (&self.group, pool.upstream.master(self.group.generation));
        let connected =
            master.retry_while_busy(Instant::now(), async || self.connect(master).await).await;
        // Redis may refuse the login because the user was deleted, or because its password has
        // changed. If the group's other connection is still open, the user still exists. The
        // sessions then stay connected, as they would on a direct connection.
        let is_denied = group.has_login && matches!(connected, Err(UpstreamError::Denied));
        if is_denied && pool.find_connection(group, !self.for_reads).is_none() {
            group.login_refused.set(true);
            pool.upstream.worker.wake_all();
        }
        let (stream, may_write) = connected?;
        if !may_write {
            group.read_only.set(true);
            return Err(UpstreamError::Denied);
        }
        let mut multiplexer = Multiplexer::new(&self.queue, master, stream);
        // A connection with a login is not replaced to get around a large reply, because Redis may
        // refuse that login on a new connection.
        multiplexer.may_retire = !group.has_login;
        if group.awaits_admission {
            let (requests, replies) = RESET_REQUEST;
            let prefix = [requests, &group.setup.0].concat();
            multiplexer.batch_prefix = (prefix, replies + group.setup.1);
        } else {
            // This names the connection in `CLIENT LIST`. Unlike CLIENT SETNAME it needs no right.
            let version = if group.is_resp3 { "3" } else { "2" };
            multiplexer.send_first(&encode_request(&["HELLO", version, "SETNAME", "redis-hive"]));
        }
        multiplexer.run().await;
        Ok(())
    }
}

async fn run_pooled_connection<C: PooledClient>(
    connection: Rc<PooledConnection<C>>,
    pool: Rc<ConnectionPool<C>>,
) {
    let (group, master) = (&connection.group, pool.upstream.master(connection.group.generation));
    if let Err(error) = connection.serve(&pool).await {
        return connection.queue.fail_all(error);
    }
    // Redis closes the connections of a deleted user. The sessions of that user must end even if
    // they send nothing, so a new connection shows whether their login is still valid.
    if group.has_login {
        tokio::time::sleep(RECONNECT_DELAY).await;
        if !master.is_outdated() && !group.login_refused.get() && group.has_sessions() {
            pool.find_or_open(group, connection.for_reads);
        }
    }
}

/// Whether the user of this connection may execute the barrier (`SWAPDB`). There is no timeout,
/// because the request is a write, which waits while writes are paused.
async fn may_run_wait_barrier(
    master: UpstreamMaster<'_>,
    stream: &TcpStream,
) -> Result<bool, UpstreamError> {
    match master.unless_replaced(master.setup_client(stream).query(BARRIER_RIGHT_REQUEST)).await? {
        // Redis checks rights first, so any other error means that the user has the right.
        Ok(_) | Err(UpstreamError::Busy | UpstreamError::Cut(_)) => Ok(true),
        Err(UpstreamError::Denied) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Sends a client's setup request, such as AUTH, on a connection that no other client uses
/// meanwhile.
fn send_setup_request(upstream: Rc<UpstreamState>, generation: u64, client: Rc<impl PooledClient>) {
    spawn_local(async move {
        let master = upstream.master(generation);
        let (setup_pool, started_at) = (&upstream.setup_pool, Instant::now());
        // The semaphore is never closed, so this cannot fail.
        let permit = setup_pool.permits.acquire().await;
        let connect = async || setup_pool.acquire(master, &client).await;
        let stream = match master.retry_while_busy(started_at, connect).await {
            Ok(stream) => stream,
            Err(error) => return client.handle_connect_error(error),
        };
        let queue = SendQueue::new();
        queue.push(client.clone());
        let mut serving = pin!(Multiplexer::new(&queue, master, stream).run_once());
        let result = timeout(SLOW_SETUP_THRESHOLD, &mut serving).await;
        drop(permit);
        // There must be no await between the last reply and `handle_setup_done`: the session's task
        // looks for the connection as soon as it runs.
        let stream = match result {
            Ok(stream) => stream,
            Err(_) => serving.await,
        };
        if let Some(stream) = stream {
            client.handle_setup_done(stream);
        }
    });
}

impl<'a> UpstreamMaster<'a> {
    /// Repeats `attempt` while the master closes new connections or is too busy for them, until
    /// `--hold-timeout` after `started_at`. The queued clients keep waiting meanwhile.
    async fn retry_while_busy<T>(
        self,
        started_at: Instant,
        attempt: impl AsyncFn() -> Result<T, UpstreamError>,
    ) -> Result<T, UpstreamError> {
        let deadline = started_at + self.upstream.worker.shared.settings.hold_timeout;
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

/// The clients that have a chunk for one connection, and the waker of that connection's task.
struct SendQueue<C> {
    ready: RefCell<VecDeque<Rc<C>>>,
    waker: RefCell<Option<Waker>>,
    closed: Cell<bool>,
}

impl<C: PooledClient> SendQueue<C> {
    fn new() -> Self {
        SendQueue { ready: RefCell::default(), waker: RefCell::default(), closed: Cell::new(false) }
    }

    /// Queues a client for the next batch. The connection's task runs after the sessions that are
    /// ready now, so their chunks join the same batch.
    fn push(&self, client: Rc<C>) {
        self.ready.borrow_mut().push_back(client);
        self.wake();
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    fn is_open(&self) -> bool {
        !self.closed.get()
    }

    /// Makes the connection close, because no session uses it.
    fn close(&self) {
        self.closed.set(true);
        self.wake();
    }

    /// Takes no more chunks, and sends the queued clients to another connection. Replies to the
    /// chunks that were sent are still received.
    fn retire(&self) {
        self.closed.set(true);
        self.ready.take().iter().for_each(|client| client.handle_connection_lost(false));
    }

    /// Tells all queued clients that the connection could not be opened.
    fn fail_all(&self, error: UpstreamError) {
        self.closed.set(true);
        self.ready.take().iter().for_each(|client| client.handle_connect_error(error));
    }
}

/// Drives one pooled connection: sends the chunks of many clients in batches, and hands each client
/// its replies.
struct Multiplexer<'a, C> {
    queue: &'a SendQueue<C>,
    master: UpstreamMaster<'a>,
    stream: TcpStream,
    /// The clients whose chunks were sent, in the order in which their replies will arrive.
    pending: VecDeque<PendingReplies<C>>,
    scanner: Replies,
    /// The beginning of a reply whose rest has not arrived.
    partial_reply: Vec<u8>,
    /// Requests that are sent before each batch, and the number of their replies, which are dropped.
    batch_prefix: (Vec<u8>, u32),
    batch: Vec<u8>,
    /// How much of `batch` was already sent.
    sent_bytes: usize,
    /// Clients whose replies are complete and not yet delivered.
    answered: Vec<Rc<C>>,
    /// Whether the other clients may move to a new connection while this one receives a large
    /// reply, so that they need not wait. That is only safe if Redis will accept a new connection.
    may_retire: bool,
}

struct PendingReplies<C> {
    /// `None` if the replies are dropped, because they answer requests of the proxy or are too
    /// large.
    client: Option<Rc<C>>,
    remaining: u64,
}

/// The connection is closed, broken, or belongs to an old master.
struct ConnectionLost;

impl<'a, C: PooledClient> Multiplexer<'a, C> {
    fn new(queue: &'a SendQueue<C>, master: UpstreamMaster<'a>, stream: TcpStream) -> Self {
        Multiplexer {
            queue,
            master,
            stream,
            pending: VecDeque::new(),
            scanner: Replies::default(),
            partial_reply: Vec::new(),
            batch_prefix: Default::default(),
            batch: Vec::new(),
            sent_bytes: 0,
            answered: Vec::new(),
            may_retire: false,
        }
    }

    /// Sends a request of the proxy before all others, and drops its reply.
    fn send_first(&mut self, request: &[u8]) {
        self.batch.extend_from_slice(request);
        self.pending.push_back(PendingReplies { client: None, remaining: 1 });
    }

    /// Serves clients until the connection is lost, or its master was replaced and has had
    /// [`crate::ProxyTimers::late_reply_timeout`] for the last replies.
    async fn run(mut self) {
        let master = self.master;
        let late_reply_timeout = async {
            master.wait_until_replaced().await;
            tokio::time::sleep(master.upstream.worker.timers().late_reply_timeout).await;
        };
        let serving = poll_fn(|cx| match self.poll_io(cx) {
            Err(ConnectionLost) => Poll::Ready(()),
            Ok(()) => Poll::Pending,
        });
        tokio::select! {
            biased;
            () = serving => {}
            () = late_reply_timeout => {}
        }
        self.fail_clients();
    }

    /// Serves the clients that are in the queue now. Returns the connection, unless it was lost.
    async fn run_once(mut self) -> Option<TcpStream> {
        let replaced = self.master.wait_until_replaced();
        let serving = poll_fn(|cx| match self.poll_io(cx) {
            Err(ConnectionLost) => Poll::Ready(false),
            Ok(()) if self.is_idle() => Poll::Ready(true),
            Ok(()) => Poll::Pending,
        });
        let is_done = tokio::select! {
            biased;
            is_done = serving => is_done,
            // The old master may have vanished, and then it never answers.
            () = replaced => false,
        };
        if is_done {
            return Some(self.stream);
        }
        self.fail_clients();
        None
    }

    fn poll_io(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionLost> {
        self.queue.waker.borrow_mut().get_or_insert_with(|| cx.waker().clone());
        let result = self.receive(cx).and_then(|()| self.send(cx));
        // Replies are delivered after the next batch was sent, so that the master works meanwhile.
        for (index, client) in self.answered.drain(..).enumerate() {
            client.handle_replies_complete(index < MAX_INLINE_DELIVERIES);
        }
        result
    }

    /// Sends the chunks that were queued since the last poll.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionLost> {
        if (!self.queue.is_open() || self.master.is_outdated()) && self.pending.is_empty() {
            return Err(ConnectionLost);
        }
        if self.master.is_outdated() {
            // An old master gets no more requests. The connection only waits for its last replies.
            return Ok(());
        }
        loop {
            if self.batch.is_empty() {
                if self.queue.is_open() {
                    self.fill_batch();
                }
            } else if self.master.is_outdated()
                || !self.master.upstream.worker.shared.gate.is_open()
            {
                // A partly sent batch cannot be taken back. Its rest must not be sent if the master
                // was replaced or forwarding has stopped, so the connection is dropped.
                return Err(ConnectionLost);
            }
            if self.batch.is_empty() {
                return Ok(());
            }
            match self.stream.poll_write_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(ConnectionLost),
                Poll::Pending => return Ok(()),
            }
            let rest = self.batch.get(self.sent_bytes..).unwrap_or_default();
            self.sent_bytes += socket::send(&self.stream, rest).map_err(|_| ConnectionLost)?;
            if self.sent_bytes == self.batch.len() {
                self.batch.clear();
                self.sent_bytes = 0;
                self.master.upstream.last_batch_at.set(self.master.upstream.worker.now());
            }
        }
    }

    /// Moves the chunks of the queued clients into the batch, one chunk for each client.
    fn fill_batch(&mut self) {
        if self.batch_prefix.1 > 0 && !self.queue.ready.borrow().is_empty() {
            self.batch.extend_from_slice(&self.batch_prefix.0);
            self.pending
                .push_back(PendingReplies { client: None, remaining: self.batch_prefix.1.into() });
        }
        let first = self.pending.len();
        while self.batch.len() < MAX_BATCH_BYTES {
            let Some(client) = self.queue.ready.borrow_mut().pop_front() else { break };
            if let Some(remaining) = client.append_to_batch(&mut self.batch) {
                self.pending.push_back(PendingReplies { client: Some(client), remaining });
            }
        }
        let shared = &self.master.upstream.worker.shared;
        if shared.routes.stamp().syncs_replicas() && shared.markers.wants_trailing_marker() {
            let mut marker = None;
            for client in self.pending.range(first..).filter_map(|it| it.client.as_ref()) {
                client.follow_with_marker(&mut self.batch, &mut marker);
            }
            self.pending.extend(marker.map(|_| PendingReplies { client: None, remaining: 1 }));
        }
    }

    /// Receives replies. If the master was replaced and its replies may not be delivered, reads
    /// once more and then drops the connection. That last read may show that the old master did not
    /// execute the requests, so that they can be repeated.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionLost> {
        let upstream = self.master.upstream;
        if self.master.is_outdated() && !self.may_deliver_late_replies() {
            let mut buffer = upstream.worker.buffer.borrow_mut();
            let received = socket::recv_now(&self.stream, &mut buffer).unwrap_or(0);
            self.dispatch_replies(buffer.get(..received).unwrap_or_default())?;
            return Err(ConnectionLost);
        }
        for _ in 0..MAX_READS_PER_POLL {
            match self.stream.poll_read_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(ConnectionLost),
                Poll::Pending => return Ok(()),
            }
            let mut buffer = upstream.worker.buffer.borrow_mut();
            match socket::recv(&self.stream, &mut buffer) {
                Ok(0) => return Err(ConnectionLost),
                Ok(received) => {
                    self.dispatch_replies(buffer.get(..received).unwrap_or_default())?
                }
                Err(error) if socket::is_retryable(&error) => {}
                Err(_) => return Err(ConnectionLost),
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Hands each client the replies to its chunk.
    fn dispatch_replies(&mut self, mut input: &[u8]) -> Result<(), ConnectionLost> {
        while !input.is_empty() {
            let scanned = self.scanner.next(input);
            // Push messages are dropped. Any client can make Redis send them to this connection,
            // with `CLIENT TRACKING ... REDIRECT`.
            match scanned {
                Reply::Complete { end, frame } if frame.kind == b'>' => {
                    self.partial_reply.clear();
                    input = input.get(end..).unwrap_or_default();
                    continue;
                }
                Reply::Partial { .. } if self.scanner.prefix(&[]).starts_with(b">") => break,
                _ => {}
            }
            // After a reply that no client expects, the later replies cannot be matched to their
            // requests.
            let pending = self.pending.front_mut().ok_or(ConnectionLost)?;
            match scanned {
                Reply::Complete { end, .. } => {
                    let (reply, rest) = input.split_at_checked(end).ok_or(ConnectionLost)?;
                    pending
                        .client
                        .take_if(|client| !client.handle_reply(&self.partial_reply, reply));
                    self.partial_reply.clear();
                    input = rest;
                    pending.remaining -= 1;
                    if pending.remaining == 0 {
                        self.answered.extend(pending.client.take());
                        self.pending.pop_front();
                    }
                }
                Reply::Partial { body_remaining } => {
                    if body_remaining > LARGE_VALUE_BYTES && self.may_retire && self.queue.is_open()
                    {
                        self.queue.retire();
                    }
                    let size = (self.partial_reply.len() + input.len())
                        .saturating_add(body_remaining as usize);
                    pending.client.take_if(|client| !client.accept_reply_bytes(size));
                    match pending.client {
                        Some(_) => self.partial_reply.extend_from_slice(input),
                        None => self.partial_reply = Vec::new(),
                    }
                    return Ok(());
                }
                Reply::Invalid => return Err(ConnectionLost),
            }
        }
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.batch.is_empty() && self.queue.ready.borrow().is_empty()
    }

    fn fail_clients(self) {
        let pending = self.pending.iter().filter_map(|pending| pending.client.as_ref());
        pending.for_each(|client| client.handle_connection_lost(true));
        self.queue.retire();
    }

    /// Whether replies of the old master may still be delivered, because the next master has all of
    /// its data.
    fn may_deliver_late_replies(&self) -> bool {
        self.batch.is_empty()
            && self.master.upstream.worker.shared.routes.is_lossless_since(self.master.generation)
    }
}
