//! The session of a client, from its accept to its close.
//!
//! A session moves from task to task, so that each task is only as large as its phase needs:
//!
//! 1. [`serve_client`] holds a new client until there is a master.
//! 2. [`WaitingSession::start`] forwards its data, in a task of [`dedicated`] or of [`pooled`].
//!    Both check all data with [`forwarding_checks`].
//! 3. When the master changes, or the session needs the other kind of connection,
//!    [`master_change`] makes it wait, and starts step 2 again.
//! 4. [`Session::close`] ends it.

mod dedicated;
mod forwarding_checks;
mod master_change;
mod pooled;
mod retry_delay;

use std::cell::Cell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

use dedicated::DedicatedTask;
use hive_election_api::{RedisAddr, Route, Time};
use pooled::{PooledSessionCell, PooledTask};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::Instant;

use crate::clients::{ClientInfo, ClientState, DedicatedReason, truncate_lossy};
use crate::limits::UserPermit;
use crate::metrics::ClientStats;
use crate::protocol::{CloseReason, SessionState, unconfirmed_errors};
use crate::settings::ProxySettings;
use crate::socket;
use crate::sync_replicas::{MarkerReplyFilter, MarkerWait};
use crate::upstream::{ConnectionPool, PoolHandle, Upstream, UpstreamState};
use crate::worker::{RouteSnapshot, TaskFlag, Worker};

/// The task id of a session that has no upstream connection.
const NO_TASK_ID: u32 = u32::MAX;
/// The master gets at least this long to prepare a connection, and its replicas to confirm a write,
/// even if the client has used up `--hold-timeout`.
const MIN_PREPARE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client that received an error may take to close. Until then its data is read and
/// discarded: closing a socket with unread data causes a reset, which may arrive before the error.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit on the reason in a `-MASTERDOWN` error.
const MAX_REASON_CHARS: usize = 200;
/// A refused client gets one error for each request in its pipeline, but at most this many.
const MAX_ERROR_REPLIES: u64 = 32;
const USER_LIMIT_ERROR: &str =
    "-ERR max number of clients reached for this user (redis-hive --max-clients-per-user)\r\n";
const MASTER_BUSY_REASON: &str =
    "the master takes no new connection: too many clients, or a long script (redis-hive)";
/// The id and the list of shards in a `FAILING_OVER` or `FAILED_OVER` notification are constants,
/// because client libraries only write them to their logs.
const NOTIFICATION_ID: u64 = 1;
const NOTIFICATION_SHARDS: &str = "$5\r\n[\"0\"]\r\n";

/// What the sessions of a worker need to run. A worker has two intakes: one for clients that
/// connected to this proxy, and one for clients that the read endpoint has handed over.
pub(crate) struct ClientIntake {
    pub(crate) worker: Rc<Worker>,
    pub(crate) upstream: Rc<UpstreamState>,
    pub(crate) pool: Rc<ConnectionPool<PooledSessionCell>>,
    /// The clients came through the read endpoint, which had no local copy for them.
    pub(crate) redirected: bool,
    /// When the master last disconnected one of these clients in the middle of a request.
    pub(crate) last_disconnect: Cell<Option<Time>>,
}

impl ClientIntake {
    /// Serves a client for which a slot was reserved (`ProxyShared::try_reserve_slot`).
    pub(crate) fn start_session(self: &Rc<ClientIntake>, client: io::Result<TcpStream>) {
        // The slot is created even for a broken socket, because its drop undoes the reservation.
        let slot = Box::new(ClientSlot {
            intake: self.clone(),
            stats: ClientStats::new(self.worker.now()),
            task_id: Cell::new(NO_TASK_ID),
            busy: Cell::new(false),
            hold_notified: Cell::new(false),
            user_permit: Cell::new(None),
            dedicated: Cell::new(None),
            poolable_sends: Cell::new(0),
            held_request: Cell::new(None),
            trailing_marker: Cell::new(None),
            marker_reply: Cell::new(None),
        });
        if let Ok(client) = client {
            let state = SessionState::default();
            spawn_local(serve_client(Session { client, slot, state, last_reply_at: Time(0) }));
        }
    }
}

/// Holds a new client until it has a connection to the master, and then starts its session. Closes
/// the client if no master comes.
async fn serve_client(session: Session) {
    let mut route_rx = session.worker().watch_route();
    let mut hold = ClientHold::default();
    loop {
        match connect_or_hold(&session, &mut route_rx, &mut hold).await {
            Ok((upstream, generation)) => {
                hold.limit_confirmation(&session, false);
                let waiting = WaitingSession {
                    session,
                    generation,
                    unsent_requests: Vec::new(),
                    unsent_replies: Box::default(),
                    reason: ReconnectReason::New,
                };
                return waiting.start(upstream, Vec::new(), hold.was_held());
            }
            Err(ConnectFailure::Retry) => {}
            Err(ConnectFailure::Redirect) => {
                return session.slot.redirect_to_fallback(session.client);
            }
            Err(ConnectFailure::Refused(reason)) => return session.refuse(&reason),
            Err(ConnectFailure::Ended(end)) => return session.close(end),
        }
    }
}

/// Makes one attempt to get a connection by the current route, and returns it with its generation.
/// If there is no master, holds the client until something changes.
async fn connect_or_hold(
    session: &Session,
    route_rx: &mut watch::Receiver<RouteSnapshot>,
    hold: &mut ClientHold,
) -> Result<(Upstream, u64), ConnectFailure> {
    let worker = session.worker();
    let snapshot = route_rx.borrow_and_update().clone();
    let current = &*snapshot.active;
    let no_master = match &current.route {
        Route::Refuse { reason } if worker.shared.fallback.is_none() => {
            return Err(ConnectFailure::Refused(reason.clone()));
        }
        Route::Forward { .. } if !worker.check_gate() => NoMasterReason::GateClosed,
        Route::Forward { master: addr, .. } if snapshot.probe_id == 0 => {
            let connected = pin!(async {
                if session.slot.uses_pool() {
                    return Some(Upstream::Shared(PoolHandle::new(None)));
                }
                let master = session.slot.intake.upstream.master(current.generation);
                master.connect(*addr).await.map(Upstream::Dedicated)
            });
            let upstream =
                hold.unless_disconnected(session, connected).await?.ok_or(ConnectFailure::Retry)?;
            return Ok((upstream, current.generation));
        }
        Route::Forward { master, .. } => NoMasterReason::Unreachable(*master),
        Route::HoldAtMaster { master, .. } => NoMasterReason::Switchover(*master, current.since),
        Route::Hold | Route::Refuse { .. } => NoMasterReason::Unknown(current.since),
    };
    if worker.shared.fallback.is_some() {
        return Err(ConnectFailure::Redirect);
    }
    if worker.is_draining() && !hold.expects_reply {
        return Err(ConnectFailure::Ended(SessionEnd::Drained));
    }
    Err(hold.wait_for_change(session, route_rx, no_master).await)
}

/// Why an attempt to get a connection to the master has failed.
enum ConnectFailure {
    /// The route or the state of the master has changed, so another attempt may succeed.
    Retry,
    /// The read endpoint has no local copy to read from, so the write endpoint takes the client.
    Redirect,
    /// The client gets a `-MASTERDOWN` error with this reason.
    Refused(String),
    Ended(SessionEnd),
}

const CLIENT_GONE: ConnectFailure = ConnectFailure::Ended(SessionEnd::ClientGone);

/// The part of a session that stays the same in all of its tasks.
struct Session {
    client: TcpStream,
    /// Boxed to keep the session's tasks small. The runtime allocates tasks in steps of 128 bytes.
    slot: Box<ClientSlot>,
    state: SessionState,
    /// When the last reply was forwarded, or 0 if there was none. The session may only move to a
    /// master that has all data from before this time.
    last_reply_at: Time,
}

impl Session {
    fn worker(&self) -> &Rc<Worker> {
        self.slot.worker()
    }

    /// Called after each poll. Tells the worker whether replies are outstanding and which scripts
    /// the session uses, and adds the client to the client list if one is being collected.
    /// `upstream` is the session's dedicated connection, if it has one.
    #[inline(always)]
    fn report_to_worker(&mut self, upstream: Option<&TcpStream>) {
        self.slot.set_busy(!self.state.is_idle());
        if self.worker().listing.is_collecting() {
            self.add_to_listing(upstream);
        }
        let has_new = self.state.take_has_new_scripts();
        if has_new || !self.state.scripts().is_empty() {
            self.slot.intake.upstream.report_scripts(self.slot.task_id.get(), &self.state, has_new);
        }
    }

    /// How the session ends if its master is lost now, and the client has to learn that its writes
    /// may have been executed.
    fn unanswered_end(&self) -> Option<SessionEnd> {
        self.state.unanswered_writes().map(SessionEnd::Unanswered)
    }

    /// Passes on the result of a poll, unless a write that was held has used up `--hold-timeout`.
    #[inline]
    fn unless_overdue(&self, end: Poll<SessionEnd>) -> Poll<SessionEnd> {
        let held = if end.is_pending() { self.slot.held_request.take() } else { None };
        held.map_or(end, |held| self.poll_overdue(held))
    }

    #[cold]
    fn poll_overdue(&self, mut held: Box<HeldRequest>) -> Poll<SessionEnd> {
        let is_answered = self.state.answered() > held.answered_before;
        let (now, task_id) = (self.worker().now(), self.slot.task_id.get());
        if !is_answered && now < held.deadline {
            if std::mem::replace(&mut held.timer_task_id, task_id) != task_id {
                self.worker().wake_after(task_id, held.deadline.since(now));
            }
            self.slot.held_request.set(Some(held));
            return Poll::Pending;
        }
        self.unanswered_end().filter(|_| !is_answered).map_or(Poll::Pending, Poll::Ready)
    }

    fn close(self, end: SessionEnd) {
        // A library that misses `FAILED_OVER` keeps its long timeout on later connections.
        let was_notified = self.slot.hold_notified.get();
        if !notify_hold_ended(&self) {
            return;
        }
        match end {
            // Closing with an unread request causes a reset, which could overtake the notification.
            SessionEnd::UpstreamClosed if was_notified => self.close_with_errors(String::new()),
            SessionEnd::Complete
            | SessionEnd::ClientGone
            | SessionEnd::UpstreamClosed
            | SessionEnd::Reconnect(_) => {}
            SessionEnd::DelayRetry(generation) => retry_delay::close_later(self, generation),
            SessionEnd::Drained => self.close_with_errors(String::new()),
            SessionEnd::Unconfirmed => self.close(SessionEnd::Unanswered(0)),
            SessionEnd::Unanswered(requests) => {
                self.worker().counters().cut[CloseReason::Outstanding as usize].add(1);
                self.close_with_errors(
                    String::from_utf8_lossy(&unconfirmed_errors(requests)).into(),
                );
            }
            SessionEnd::MasterBusy => self.refuse(MASTER_BUSY_REASON),
            // The client gets one error for each request: some libraries send several requests at
            // once, and report only a lost connection if a reply is missing.
            SessionEnd::OverUserLimit(outstanding) => {
                self.worker().counters().over_user_limit.add(1);
                self.close_with_errors(
                    USER_LIMIT_ERROR.repeat(outstanding.clamp(1, MAX_ERROR_REPLIES) as usize),
                );
            }
            SessionEnd::Cut(reason) => {
                tracing::debug!(why = ?reason, "a session is cut");
                self.worker().counters().cut[reason as usize].add(1);
                // A reset could overtake the notification.
                if was_notified {
                    self.close_with_errors(String::new());
                } else {
                    socket::reset_on_close(&self.client);
                }
            }
        }
    }

    /// Closes the client with `-MASTERDOWN`, because there is no master for it.
    fn refuse(self, reason: &str) {
        self.worker().counters().refused.add(1);
        if !notify_hold_ended(&self) {
            return;
        }
        // A line break would end the error, and make the rest look like another reply.
        let sanitize = |c: char| if c.is_control() { ' ' } else { c };
        let reason: String = reason.chars().take(MAX_REASON_CHARS).map(sanitize).collect();
        self.close_with_errors(format!("-MASTERDOWN {reason}\r\n"));
    }

    fn close_with_errors(self, errors: String) {
        let Session { client, slot, .. } = self;
        spawn_local(async move { send_errors_and_close(&client, slot.worker(), &errors).await });
    }

    /// Adds the client to the list that is being collected. `upstream` is its dedicated connection.
    #[cold]
    fn add_to_listing(&self, upstream: Option<&TcpStream>) {
        let (worker, task_id) = (self.worker(), self.slot.task_id.get());
        let is_held = worker.tasks.borrow().is_held(task_id);
        worker.listing.add(task_id, || {
            let state = if is_held { ClientState::Held } else { self.state.client_state() };
            self.client_info(state, upstream.and_then(|upstream| upstream.local_addr().ok()))
        });
    }

    /// Describes the client for a list. `None` if the client has disconnected.
    fn client_info(&self, state: ClientState, upstream: Option<SocketAddr>) -> Option<ClientInfo> {
        let addr = self.client.peer_addr().ok()?;
        let (identity, stats) = (self.state.identity(), &self.slot.stats);
        let [age, idle] = stats.age_and_idle(self.worker().now());
        Some(ClientInfo {
            addr: SocketAddr::new(addr.ip().to_canonical(), addr.port()),
            via_read_port: self.slot.intake.redirected || self.worker().shared.fallback.is_some(),
            user: truncate_lossy(identity.user),
            name: truncate_lossy(identity.name),
            library: truncate_lossy(identity.library),
            version: truncate_lossy(identity.version),
            db: identity.db,
            state,
            age,
            idle,
            bytes_up: stats.bytes_up.get(),
            bytes_down: stats.bytes_down.get(),
            dedicated: self.slot.dedicated.get(),
            upstream,
        })
    }
}

/// How a session ends, or leaves its connection to the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionEnd {
    /// The master closed and all data is delivered, or the client closed and has all its replies.
    Complete,
    /// The client is gone, or a half-closed session made no progress.
    ClientGone,
    /// The connection to the master broke, or the master disconnected this client.
    UpstreamClosed,
    /// The master of this generation has disconnected this client and others in the middle of their
    /// requests.
    DelayRetry(u64),
    /// The client has all its replies and is closed without an error, for example because this node
    /// stops.
    Drained,
    /// The client got `-UNCONFIRMED` errors, and its session cannot continue. The connection is not
    /// reset, because a reset could overtake the errors.
    Unconfirmed,
    /// With `--sync-replicas`, the master was lost before it answered this many requests, among
    /// them a write. They get `-UNCONFIRMED`, because after a reset a library would repeat them.
    Unanswered(u64),
    /// The master has been too busy for new connections for `--hold-timeout`.
    MasterBusy,
    /// The client's user has too many clients. The number is how many replies the client expects.
    OverUserLimit(u64),
    /// The session cannot continue on another master, so its client's connection is reset.
    Cut(CloseReason),
    /// The session may continue with another master, or on another connection.
    Reconnect(ReconnectReason),
}

/// A session between two upstream connections.
///
/// Nothing is in transit: all requests that count as sent were written to the old connection, and
/// all replies are either in `unsent_replies` or at the client.
struct WaitingSession {
    session: Session,
    /// The generation of the session's last master.
    generation: u64,
    /// Data from the client that was read, but does not count as sent yet.
    unsent_requests: Vec<u8>,
    /// Replies that were already inspected, and did not fit into the client's socket yet.
    unsent_replies: Box<[u8]>,
    reason: ReconnectReason,
}

impl WaitingSession {
    /// Runs the session on this connection, in a new task.
    ///
    /// `retry` is sent first, and is already counted in the session state. `force_read` is set if
    /// the client may have sent data for which the runtime will not report readiness again.
    fn start(self, upstream: Upstream, retry: Vec<u8>, force_read: bool) {
        // A trailing marker says nothing about a request that is repeated on another connection.
        self.session.slot.trailing_marker.set(None);
        self.session.slot.marker_reply.take();
        match upstream {
            Upstream::Dedicated(stream) => {
                drop(spawn_local(DedicatedTask::new(self, stream, retry, force_read)))
            }
            Upstream::Shared(pool_handle) => {
                drop(spawn_local(PooledTask::new(self, pool_handle, force_read)))
            }
        }
    }
}

/// Why a session needs a new upstream connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReconnectReason {
    New,
    MasterChanged,
    /// The old master refused a request in a switchover, so the request is sent to the next master.
    NotExecuted,
    /// The master closed the connection, or it broke, with no request outstanding. If the master
    /// has failed, the route will change soon. Otherwise the master wanted to disconnect this
    /// client, which has to be closed.
    UpstreamLost,
    /// The session needs another connection to the same master. `Some` asks for a dedicated
    /// connection and says why. With `None` the session uses the pool if it can.
    SwitchUpstream(Option<DedicatedReason>),
    /// A reply is too large for a pooled connection, so its request is sent again on a dedicated
    /// one.
    ReplyTooLarge,
}

impl ReconnectReason {
    /// Whether the session only changes its connection, and not its master.
    fn is_same_master(self) -> bool {
        matches!(self, ReconnectReason::SwitchUpstream(_) | ReconnectReason::ReplyTooLarge)
    }

    /// Whether the client waits for a reply, or will as soon as its data is sent.
    fn expects_reply(self) -> bool {
        self == ReconnectReason::NotExecuted || self.is_same_master()
    }
}

/// What a worker knows about one client. The client counts towards `--max-clients` until this value
/// is dropped.
struct ClientSlot {
    intake: Rc<ClientIntake>,
    stats: ClientStats,
    /// The session's entry in the worker's table of tasks, or [`NO_TASK_ID`].
    task_id: Cell<u32>,
    /// The worker counts this session among those with outstanding replies.
    busy: Cell<bool>,
    /// The client has received `FAILING_OVER`, and not yet `FAILED_OVER`.
    hold_notified: Cell<bool>,
    /// Counts the client towards `--max-clients-per-user`.
    user_permit: Cell<Option<UserPermit>>,
    /// Why the client has a dedicated connection; `None` while it needs none.
    dedicated: Cell<Option<DedicatedReason>>,
    /// How many writes in a row on the dedicated connection had only requests that could have used
    /// the pool. After enough of them the session returns to the pool.
    poolable_sends: Cell<u8>,
    held_request: Cell<Option<Box<HeldRequest>>>,
    /// The marker that was sent directly behind all outstanding requests, until the session
    /// forwards anything else.
    trailing_marker: Cell<Option<NonZeroU64>>,
    /// Set until the reply to a trailing marker has arrived on the dedicated connection.
    marker_reply: Cell<Option<Box<MarkerReplyFilter>>>,
}

/// A request that has waited for a master, and has only the rest of `--hold-timeout` to wait for
/// replicas (`--sync-replicas`).
struct HeldRequest {
    deadline: Time,
    /// How many requests of the session were answered before this one.
    answered_before: u64,
    /// The task that a timer wakes at the deadline, or [`NO_TASK_ID`].
    timer_task_id: u32,
}

impl ClientSlot {
    fn worker(&self) -> &Rc<Worker> {
        &self.intake.worker
    }

    /// Enters the session into the worker's table of tasks, so that it is woken when the master
    /// changes. Further calls do nothing.
    #[inline(always)]
    fn register_task(&self, waker: &Waker) {
        if self.task_id.get() == NO_TASK_ID {
            let worker = self.worker();
            self.task_id
                .set(worker.tasks.borrow_mut().register(waker.clone(), self.intake.redirected));
            worker.counters().attached.add(1);
            worker.counters().dedicated_attached.add(self.has_dedicated().into());
        }
    }

    /// Undoes [`ClientSlot::register_task`].
    fn unregister_task(&self) {
        self.set_busy(false);
        let worker = self.worker();
        if worker.tasks.borrow_mut().unregister(self.task_id.replace(NO_TASK_ID)) {
            worker.counters().attached.decrement();
            if self.has_dedicated() {
                worker.counters().dedicated_attached.decrement();
            }
        }
    }

    /// Sets or clears a flag in the worker's table of tasks. Returns whether the flag has changed.
    fn set_flag(&self, flag: TaskFlag, value: bool) -> bool {
        self.worker().tasks.borrow_mut().set_flag(self.task_id.get(), flag, value)
    }

    /// Whether the session has to end as soon as it has no outstanding requests.
    fn should_drain(&self) -> bool {
        let is_evicted =
            || self.worker().tasks.borrow().has_flag(self.task_id.get(), TaskFlag::Evicted);
        self.worker().is_draining() || (self.intake.redirected && is_evicted())
    }

    /// Records whether replies are outstanding, because a switchover waits for them.
    #[inline]
    fn set_busy(&self, busy: bool) {
        if self.busy.replace(busy) != busy {
            self.worker().update_busy_sessions(busy);
        }
    }

    #[inline]
    fn set_buffered_bytes(&self, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let before = self.stats.buffered_bytes.replace(bytes);
        if before != bytes {
            self.worker().update_buffered_bytes(before as usize, bytes as usize);
        }
    }

    /// Makes replies that arrived before `now` wait for a marker.
    fn new_marker_wait(&self, now: Time) -> MarkerWait {
        let trailing = self.trailing_marker.take().map(NonZeroU64::get);
        self.worker().shared.markers.begin_wait(trailing, now)
    }

    fn expects_marker_reply(&self) -> bool {
        let filter = self.marker_reply.take();
        let is_expected = filter.is_some();
        self.marker_reply.set(filter);
        is_expected
    }

    /// Must get all data from the dedicated connection. Removes the reply to a trailing marker,
    /// and returns the remaining length, or `WouldBlock` if nothing else was received.
    #[inline]
    fn filter_replies(&self, data: &mut [u8]) -> io::Result<usize> {
        let filter = if data.is_empty() { None } else { self.marker_reply.take() };
        let Some(mut filter) = filter else { return Ok(data.len()) };
        let (length, is_done) = filter.apply(data)?;
        self.marker_reply.set((!is_done).then_some(filter));
        if length == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(length) }
    }

    /// Hands a client of the read endpoint to the proxy of the write endpoint.
    fn redirect_to_fallback(self: Box<Self>, client: TcpStream) {
        let worker = self.worker().clone();
        // The slot is freed first, because the client would otherwise count twice towards
        // `--max-clients`.
        drop(self);
        // `into_std` only fails while the runtime shuts down, which closes the socket.
        if let (Some(fallback), Ok(client)) = (&worker.shared.fallback, client.into_std()) {
            fallback.assign_client(client, true);
        }
    }

    /// Whether the client's requests go to the pool. Clients of the read endpoint never use it.
    fn uses_pool(&self) -> bool {
        let shared = &self.worker().shared;
        shared.settings.shared_pool
            && shared.fallback.is_none()
            && !self.intake.redirected
            && !self.has_dedicated()
    }

    /// Records that the client needs a dedicated connection. A permanent reason is never replaced.
    fn set_dedicated(&self, reason: DedicatedReason) {
        let dedicated = &self.dedicated;
        if dedicated
            .replace(dedicated.get().filter(|it| it.is_permanent()).or(Some(reason)))
            .is_none()
        {
            self.worker().counters().dedicated.add(1);
        }
    }

    /// Whether the client has a dedicated connection, or gets one with its next master.
    fn has_dedicated(&self) -> bool {
        self.dedicated.get().is_some()
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.set_buffered_bytes(0);
        let worker = self.worker();
        let counters = &worker.shared.counters;
        worker.handle().clients.fetch_sub(1, Ordering::Relaxed);
        if self.has_dedicated() {
            worker.counters().dedicated.decrement();
        }
        counters
            .redirected_readers
            .fetch_sub(usize::from(self.intake.redirected), Ordering::Relaxed);
        counters.clients.fetch_sub(1, Ordering::Relaxed);
        worker.shared.total_clients.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The wait of one client for a master, over all attempts to connect.
#[derive(Default)]
struct ClientHold {
    since: Option<Instant>,
    /// The client has sent a request that is not answered, so it must not be closed without an
    /// error.
    expects_reply: bool,
    /// The client has asked for notifications, and is not in the middle of a reply.
    wants_notifications: bool,
}

impl ClientHold {
    /// Whether the client had to wait for a master. If so, the wait has consumed the readiness of
    /// its socket, and an end of file means that the client gave up.
    fn was_held(&self) -> bool {
        self.since.is_some()
    }

    /// How long the master may take to prepare a connection: the rest of `--hold-timeout`. A master
    /// can pause for a while when it forks for a full sync.
    fn prepare_timeout(&self, settings: &ProxySettings) -> Duration {
        let elapsed = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        let rest = settings.hold_timeout.saturating_sub(elapsed).max(MIN_PREPARE_TIMEOUT);
        settings.timers.setup_timeout.unwrap_or(rest)
    }

    /// Called when the client has got its master. Makes the wait so far count towards the time for
    /// which its write may wait for replicas. `has_request` is set if a request was already read.
    fn limit_confirmation(&self, session: &Session, has_request: bool) {
        let shared = &session.worker().shared;
        let Some(since) = self.since.filter(|_| shared.routes.stamp().syncs_replicas()) else {
            return;
        };
        if has_request || self.expects_reply || matches!(socket::peek_now(&session.client), Ok(1..))
        {
            let timeout = shared.settings.hold_timeout;
            let rest = timeout.saturating_sub(since.elapsed()).max(MIN_PREPARE_TIMEOUT);
            session.slot.held_request.set(Some(Box::new(HeldRequest {
                deadline: session.worker().now() + rest,
                answered_before: session.state.answered(),
                timer_task_id: NO_TASK_ID,
            })));
        }
    }

    /// Runs `future`, which gets a master for the client. Meanwhile the client appears in lists.
    ///
    /// Fails if a client that was held closes, because it has given up. A client that was never
    /// held may have closed only its sending side, and still wait for replies.
    async fn unless_disconnected<T>(
        &self,
        session: &Session,
        future: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, ConnectFailure> {
        tokio::select! {
            biased;
            () = wait_for_disconnect(&session.client), if self.was_held() => Err(CLIENT_GONE),
            output = future => Ok(output),
            never = list_while_waiting(session, true) => match never {},
        }
    }

    /// Holds the client until the route or the state of the master changes. After `--hold-timeout`
    /// the client is refused with the message of `no_master`.
    async fn wait_for_change(
        &mut self,
        session: &Session,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
        no_master: NoMasterReason,
    ) -> ConnectFailure {
        let worker = session.worker();
        let since = *self.since.get_or_insert_with(Instant::now);
        if self.wants_notifications && !notify_hold_started(session) {
            return CLIENT_GONE;
        }
        let _guard = HeldClientGuard::new(worker);
        let changed = pin!(async {
            let deadline = since + worker.shared.settings.hold_timeout;
            match tokio::time::timeout_at(deadline, route_rx.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return CLIENT_GONE,
                Err(_) => return ConnectFailure::Refused(no_master.message(since)),
            }
            // The client may have disconnected before the route changed. Yield, so that the runtime
            // polls its socket and notices that before a connection to the master is opened.
            tokio::task::yield_now().await;
            ConnectFailure::Retry
        });
        self.unless_disconnected(session, changed).await.unwrap_or(CLIENT_GONE)
    }
}

/// Returns when the client has closed or reset the connection, even if unread data came before.
/// This consumes the readiness of the socket, so the next reader must try to read without waiting
/// for it.
async fn wait_for_disconnect(client: &TcpStream) {
    loop {
        match client.ready(Interest::READABLE).await {
            Ok(ready) if !ready.is_read_closed() => {
                let would_block = || Err::<(), _>(io::Error::from(io::ErrorKind::WouldBlock));
                let _ = client.try_io(Interest::READABLE, would_block);
            }
            _ => return,
        }
    }
}

/// Counts a client as held until it is dropped.
struct HeldClientGuard<'a>(&'a Worker);

impl HeldClientGuard<'_> {
    fn new(worker: &Worker) -> HeldClientGuard<'_> {
        worker.counters().held.add(1);
        HeldClientGuard(worker)
    }
}

impl Drop for HeldClientGuard<'_> {
    fn drop(&mut self) {
        self.0.counters().held.decrement();
    }
}

/// Why there is no master for a client.
enum NoMasterReason {
    Unknown(std::time::Instant),
    Switchover(RedisAddr, std::time::Instant),
    Unreachable(RedisAddr),
    /// The control plane is stalled or its lease has ended, so the gate is closed.
    GateClosed,
    /// The master closed the last connection of the session.
    Closed,
}

impl NoMasterReason {
    fn message(&self, held: Instant) -> String {
        let held = held.elapsed().as_secs_f64();
        match self {
            NoMasterReason::Unknown(since) => {
                let age = since.elapsed().as_secs_f64();
                format!("no master has been known for {age:.1} s (redis-hive)")
            }
            NoMasterReason::Switchover(master, since) => {
                let age = since.elapsed().as_secs_f64();
                format!(
                    "the planned change of the master {master} has taken {age:.1} s so far (redis-hive)"
                )
            }
            NoMasterReason::Unreachable(master) => {
                format!(
                    "the master {master} has accepted no connection for {held:.1} s (redis-hive)"
                )
            }
            NoMasterReason::Closed => {
                "the master closed and takes no connections (redis-hive)".into()
            }
            NoMasterReason::GateClosed => {
                format!("no node has confirmed the master for {held:.1} s (redis-hive)")
            }
        }
    }
}

/// While a client has no upstream connection, adds it to every client list (`redis-hive clients`)
/// that is requested. Never completes. `needs_upstream` is whether the client has something to
/// send.
fn list_while_waiting(session: &Session, needs_upstream: bool) -> impl Future<Output = Infallible> {
    let mut registration = None;
    poll_fn(move |cx| {
        let worker = session.worker();
        let register = || {
            let task_id = worker.tasks.borrow_mut().register(cx.waker().clone(), false);
            TaskRegistration { worker, task_id }
        };
        let task_id = registration.get_or_insert_with(register).task_id;
        worker.listing.add(task_id, || {
            let snapshot = worker.route_tx.borrow();
            let state = match snapshot.active.route {
                _ if !needs_upstream => ClientState::Waiting,
                Route::Forward { .. } if snapshot.probe_id == 0 && worker.shared.gate.is_open() => {
                    ClientState::Connecting
                }
                _ => ClientState::Held,
            };
            session.client_info(state, None)
        });
        Poll::Pending
    })
}

/// An entry in the worker's table of tasks for a client without an upstream connection, so that a
/// listing wakes it.
struct TaskRegistration<'a> {
    worker: &'a Worker,
    task_id: u32,
}

impl Drop for TaskRegistration<'_> {
    fn drop(&mut self) {
        self.worker.tasks.borrow_mut().unregister(self.task_id);
    }
}

/// Sends these errors to a client, and waits until it has closed its side.
pub(crate) async fn send_errors_and_close(client: &TcpStream, worker: &Worker, errors: &str) {
    let closing = async {
        client.writable().await?;
        // One write is enough: the errors are short, and fit into the socket's buffer.
        if !errors.is_empty() {
            client.try_write(errors.as_bytes())?;
        }
        socket::shutdown_write(client);
        discard_until_eof(client, worker).await
    };
    let _ = tokio::time::timeout(LINGER_TIMEOUT, closing).await;
}

/// Reads and discards data until the other side closes.
async fn discard_until_eof(stream: &TcpStream, worker: &Worker) -> io::Result<()> {
    let mut received = socket::recv_now(stream, &mut worker.buffer.borrow_mut());
    loop {
        match received {
            Ok(0) => return Ok(()),
            Err(error) if !socket::is_retryable(&error) => return Err(error),
            _ => {}
        }
        stream.readable().await?;
        received = socket::recv(stream, &mut worker.buffer.borrow_mut());
    }
}

/// Sends `FAILING_OVER` to a client that asked for notifications and has to wait.
///
/// Libraries that sent `CLIENT MAINT_NOTIFICATIONS ON` allow more time for replies until they get
/// `FAILED_OVER`, so a short timeout does not end the wait. Redis Enterprise sends the same two
/// messages. Returns `false` if the client has to be disconnected.
fn notify_hold_started(session: &Session) -> bool {
    send_hold_notification(session, true)
}

/// Sends `FAILED_OVER` if the client has received `FAILING_OVER`. Returns `false` if the client has
/// to be disconnected.
fn notify_hold_ended(session: &Session) -> bool {
    send_hold_notification(session, false)
}

/// Sends `FAILING_OVER` or `FAILED_OVER`, if one is due, to a client that keeps its upstream
/// connection during a long switchover. Must be called before replies are forwarded. `is_waiting`
/// says whether the client has an unsent request and no outstanding reply. Returns `false` if the
/// client has to be disconnected.
#[inline(always)]
fn update_hold_notification(session: &Session, is_waiting: impl FnOnce() -> bool) -> bool {
    let is_due = session.worker().is_long_hold() && session.state.wants_notifications();
    let is_waiting = is_due && is_waiting();
    session.slot.hold_notified.get() == is_waiting || send_hold_notification(session, is_waiting)
}

/// Sends `FAILING_OVER` when `is_waiting` becomes true, and `FAILED_OVER` when it becomes false. If
/// the socket's buffer is full, the message is left out. If only a part of it fits, returns
/// `false`: the client would read the next reply as the rest of the message.
fn send_hold_notification(session: &Session, is_waiting: bool) -> bool {
    let notified = &session.slot.hold_notified;
    if notified.get() == is_waiting {
        return true;
    }
    let message = match is_waiting {
        true => failing_over_message(session.worker().shared.settings.hold_timeout),
        false => failed_over_message(),
    };
    let sent = socket::send(&session.client, message.as_bytes()).unwrap_or(0);
    if sent == message.len() || (sent == 0 && !is_waiting) {
        notified.set(is_waiting);
    } else if sent > 0 {
        socket::reset_on_close(&session.client);
        return false;
    }
    true
}

fn failing_over_message(timeout: Duration) -> String {
    let seconds = timeout.as_secs().max(1);
    format!(
        ">4\r\n$12\r\nFAILING_OVER\r\n:{NOTIFICATION_ID}\r\n:{seconds}\r\n{NOTIFICATION_SHARDS}"
    )
}

fn failed_over_message() -> String {
    format!(">3\r\n$11\r\nFAILED_OVER\r\n:{NOTIFICATION_ID}\r\n{NOTIFICATION_SHARDS}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jedis and Lettuce ignore notifications with other fields.
    #[test]
    fn notifications_have_the_fields_that_libraries_expect() {
        assert_eq!(
            failing_over_message(Duration::from_secs(10)),
            ">4\r\n$12\r\nFAILING_OVER\r\n:1\r\n:10\r\n$5\r\n[\"0\"]\r\n"
        );
        assert_eq!(failed_over_message(), ">3\r\n$11\r\nFAILED_OVER\r\n:1\r\n$5\r\n[\"0\"]\r\n");
    }
}
