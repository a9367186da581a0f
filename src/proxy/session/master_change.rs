//! What happens to a session when the master changes, in both pool modes.
//!
//! 1. [`poll_master_change`]: the session leaves the old master. The last replies of that master
//!    are delivered if the next master has the data that they show, and requests that it refused
//!    are taken back. If any other reply is missing, the client is closed.
//! 2. The pool mode releases the upstream connection: a dedicated one is reset, and a pooled one
//!    closes by itself.
//! 3. [`move_session`]: the client waits without a master, and continues on the next one if it
//!    cannot notice the change (docs/reference/sessions.md).
//!
//! The connection to the next master is only opened when the client sends a request, or a moment
//! later if the session has a name. So most idle sessions cost nothing, and the new master does not
//! receive all connections at once. The route may change again in the meantime. Every change is
//! checked, and a session that may not continue is closed at once, not at its next request.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hive_election_api::{Route, Time};
use hive_net::ShortLimit;
use tokio::io::ReadBuf;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::forwarding_checks::{ForwardPermit, inspect_master_replies};
use super::{
    CLIENT_GONE, ClientHold, ClientSlot, ConnectFailure, NoMasterReason, ReconnectReason, Session,
    SessionEnd, WaitingSession, connect_or_hold, list_while_waiting, notify_hold_ended,
};
use crate::protocol::{CloseReason, MasterChangeKind, RetryAction};
use crate::socket;
use crate::sync_replicas::MarkerWait;
use crate::upstream::{Upstream, UpstreamError};
use crate::worker::{RouteSnapshot, Worker};

/// If a master closes an idle connection and still answers, the session waits this long for a new
/// route. If none comes, the master has closed on purpose (CLIENT KILL, `timeout`, too many
/// clients), and the client is closed too.
const ROUTE_CHANGE_GRACE: ShortLimit = ShortLimit::from_millis(50);
/// Pause before the next attempt to connect, while the master is too busy for new connections.
const MOVE_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// An idle session with a name connects to a new master after this time, so that the clients with
/// requests go first.
const NAMED_SESSION_DELAY: Duration = Duration::from_millis(250);

/// A session with an upstream connection, dedicated or pooled. The pool modes keep replies in
/// different buffers, and these methods give [`poll_master_change`] access to them.
///
/// An `Err` from any method means that the session leaves its connection at once. The `SessionEnd`
/// in the error says how.
pub(super) trait AttachedSession {
    fn session(&mut self) -> &mut Session;

    /// The generation of the master to which the connection leads.
    fn generation(&self) -> u64;

    /// Pending while another task still reads replies for this session. Fails if the session had
    /// reached its end before the master changed.
    fn poll_stop_forwarding(&self) -> Poll<Result<(), SessionEnd>>;

    /// Waits until the buffer has replies of the old master that were not inspected yet. Returns
    /// `false` if no more will come. With `needs_more`, waits for new data even if
    /// [`Self::release_replies`] has left an incomplete reply in the buffer.
    fn poll_late_replies(
        &mut self,
        cx: &mut Context<'_>,
        needs_more: bool,
    ) -> Poll<Result<bool, SessionEnd>>;

    /// The marker for which the buffered replies wait (`--sync-replicas`).
    fn marker_wait(&self) -> Option<&MarkerWait>;

    /// Makes the buffered replies wait for the next marker.
    fn start_marker_wait(&mut self, now: Time);

    /// Inspects the buffered replies, and sends as much as the client accepts now.
    fn release_replies(&mut self, permit: &ForwardPermit) -> Result<(), SessionEnd>;

    /// Drops the buffered replies and sends `-UNCONFIRMED` errors in their place. Fails if further
    /// replies were outstanding, whose requests get the error too.
    fn fail_unconfirmed_replies(&mut self) -> Result<(), SessionEnd>;

    /// Takes the last data of the old master, which the client must not receive. `None` if that
    /// data cannot change what happens to the session.
    fn take_undeliverable_replies(&mut self) -> Option<Vec<u8>>;

    /// Why the session cannot leave its connection now, because data is in transit on it.
    fn move_blocker(&self) -> Option<CloseReason>;
}

/// Decides how a session ends on a master that was replaced. Pending while its client waits for
/// late replies of that master, or for the replicas of the next master to confirm them.
#[cold]
pub(super) fn poll_master_change(
    attached: &mut impl AttachedSession,
    cx: &mut Context<'_>,
) -> Poll<SessionEnd> {
    let delivered = ready!(poll_deliver_last_replies(attached, cx));
    Poll::Ready(delivered.err().unwrap_or_else(|| leave_master(attached)))
}

/// Lets the session continue on another connection, unless data is in transit on this one.
pub(super) fn reconnect_or_cut(
    attached: &impl AttachedSession,
    reason: ReconnectReason,
) -> SessionEnd {
    attached.move_blocker().map_or(SessionEnd::Reconnect(reason), SessionEnd::Cut)
}

/// Delivers the replies of the old master that already wait for replicas (`--sync-replicas`). If
/// the next master has all data of the old one, also delivers the replies that are still
/// outstanding: a switchover waits only 50 ms for them (ELECTION 6.2), and on a busy machine some
/// come later.
fn poll_deliver_last_replies(
    attached: &mut impl AttachedSession,
    cx: &mut Context<'_>,
) -> Poll<Result<(), SessionEnd>> {
    ready!(attached.poll_stop_forwarding())?;
    ready!(poll_unconfirmed_replies(attached))?;
    let worker = attached.session().worker().clone();
    let routes = &worker.shared.routes;
    if !routes.is_lossless_since(attached.generation()) {
        return Poll::Ready(Ok(()));
    }
    let mut needs_more = false;
    while ready!(attached.poll_late_replies(cx, needs_more))? {
        if routes.stamp().syncs_replicas() {
            attached.start_marker_wait(worker.now());
            ready!(poll_unconfirmed_replies(attached))?;
        } else {
            release_last_replies(attached, worker.now())?;
        }
        needs_more = true;
    }
    Poll::Ready(Ok(()))
}

/// Handles replies of the old master that wait for replicas (`--sync-replicas`). They are delivered
/// when enough replicas of the next master have the data that they show. Otherwise the client gets
/// errors instead, so that it does not assume that its writes are durable.
fn poll_unconfirmed_replies(attached: &mut impl AttachedSession) -> Poll<Result<(), SessionEnd>> {
    let Some(&wait) = attached.marker_wait() else { return Poll::Ready(Ok(())) };
    let (generation, session) = (attached.generation(), attached.session());
    if ready!(poll_confirmed_by_successor(&session.slot, generation, wait)) {
        return Poll::Ready(release_last_replies(attached, wait.since));
    }
    attached.fail_unconfirmed_replies()?;
    // The next master may lack the unconfirmed writes, so the rules of a failover apply.
    let session = attached.session();
    let shared = &*session.worker().shared;
    let may_move = shared.settings.move_sessions
        && shared.routes.check_move(generation, session.last_reply_at).is_ok()
        && session.state.check_move(MasterChangeKind::Failover).is_ok();
    Poll::Ready(Err(if may_move {
        reconnect_or_cut(attached, ReconnectReason::MasterChanged)
    } else {
        SessionEnd::Unconfirmed
    }))
}

/// Whether the next master and enough of its replicas have the data in the waiting replies of the
/// master of `generation`. `false` if the next master lacks it, or after `--hold-timeout`.
fn poll_confirmed_by_successor(slot: &ClientSlot, generation: u64, wait: MarkerWait) -> Poll<bool> {
    let (worker, task_id) = (slot.worker(), slot.task_id.get());
    let shared = &*worker.shared;
    let is_confirmed =
        !shared.routes.stamp().syncs_replicas() || worker.check_marker(task_id, wait.marker);
    let is_late = worker.now().since(wait.since) >= shared.settings.hold_timeout;
    let release = wait.poll_release(is_confirmed, &shared.routes, generation, is_late);
    if release.is_pending() {
        worker.schedule_recheck(task_id);
    }
    release
}

/// Delivers the buffered replies of the old master, which arrived before `received_at`.
fn release_last_replies(
    attached: &mut impl AttachedSession,
    received_at: Time,
) -> Result<(), SessionEnd> {
    // With `held`, the client does not get the errors with which the old master refused requests.
    // Those requests are sent to the next master instead.
    attached.release_replies(&ForwardPermit { now: received_at, held: true, sync_replicas: false })
}

/// Checks the last data of the old master, which the client must not receive. If the data only
/// states that the outstanding requests were not executed, they are sent to the next master. If it
/// has any other reply, that reply is lost and the client is closed.
fn leave_master(attached: &mut impl AttachedSession) -> SessionEnd {
    let unanswered = attached.session().unanswered_end();
    if let Some(replies) = attached.take_undeliverable_replies() {
        let Session { slot, state, .. } = attached.session();
        let lost = if state.is_blocked() { CloseReason::Blocked } else { CloseReason::Outstanding };
        let not_executed = state.accept_block_timeout(&replies) || {
            let decision = inspect_master_replies(slot.worker(), state, &replies, true);
            decision.not_executed && decision.released == 0
        };
        if not_executed {
            return reconnect_or_cut(attached, ReconnectReason::NotExecuted);
        }
        if !replies.is_empty() {
            return unanswered.unwrap_or(SessionEnd::Cut(lost));
        }
    }
    unanswered.unwrap_or_else(|| reconnect_or_cut(attached, ReconnectReason::MasterChanged))
}

/// Keeps the client connected until its session has a new upstream connection, or closes the client
/// if the session cannot continue. The old connection is already released.
pub(super) fn move_session(waiting: WaitingSession) {
    let mut moving = MovingSession::new(waiting);
    if moving.closed_by.is_some() && !moving.worker().shared.settings.move_sessions {
        return moving.waiting.session.close(SessionEnd::UpstreamClosed);
    }
    match moving.check_move() {
        Ok(()) => {
            spawn_local(Box::new(moving).run());
        }
        Err(reason) => moving.waiting.session.close(SessionEnd::Cut(reason)),
    }
}

/// A session that waits for its next upstream connection.
struct MovingSession {
    waiting: WaitingSession,
    /// `Failover` if any change of master since the session left its connection was a failover.
    change: MasterChangeKind,
    /// The generation of the master that closed this session's connection. The session does not
    /// reconnect to that master.
    closed_by: Option<u64>,
    /// When the master that closed the session was found to be alive.
    alive_since: Option<Instant>,
    /// The session has something to send or to check, so it connects as soon as there is a master.
    needs_upstream: bool,
    hold: ClientHold,
    /// The master has changed. Otherwise the session only changes to another connection.
    moved: bool,
}

/// The connection on which the session continues. If a request is repeated on it, the bytes are the
/// part of that request that did not fit into the socket yet.
type PreparedUpstream = (Upstream, Vec<u8>);

impl MovingSession {
    fn new(waiting: WaitingSession) -> MovingSession {
        let closed_by =
            (waiting.reason == ReconnectReason::UpstreamLost).then_some(waiting.generation);
        let needs_upstream = waiting.reason.expects_reply()
            || !waiting.unsent_requests.is_empty()
            || !waiting.unsent_replies.is_empty();
        // A notification must not land in the middle of a reply that the client has partly
        // received.
        let wants_notifications =
            waiting.unsent_replies.is_empty() && waiting.session.state.wants_notifications();
        let expects_reply = waiting.reason.expects_reply();
        let hold = ClientHold { since: None, expects_reply, wants_notifications };
        let moved = !waiting.reason.is_same_master();
        let change = MasterChangeKind::Switchover;
        MovingSession { waiting, change, closed_by, alive_since: None, needs_upstream, hold, moved }
    }

    fn worker(&self) -> &Rc<Worker> {
        self.waiting.session.worker()
    }

    /// Checks that every change of master since the last check allows this session to continue, and
    /// then advances the session to the newest generation of the route.
    fn check_move(&mut self) -> Result<(), CloseReason> {
        let routes = &self.waiting.session.worker().shared.routes;
        self.moved |= routes.stamp().generation() != self.waiting.generation;
        if !self.moved {
            return Ok(());
        }
        if !self.worker().shared.settings.move_sessions {
            return Err(CloseReason::Off);
        }
        let decision =
            routes.check_move(self.waiting.generation, self.waiting.session.last_reply_at)?;
        if decision.change == MasterChangeKind::Failover {
            self.change = MasterChangeKind::Failover;
        }
        self.waiting.generation = decision.generation;
        self.waiting.session.state.check_move(self.change)?;
        // If this node lacks the text of one of the session's scripts, the session can only
        // continue if the next master already has the script. Connect at once to find out, so that
        // the client is closed now and not in the middle of a request.
        self.needs_upstream |=
            !self.worker().shared.scripts.contains_all(self.waiting.session.state.scripts());
        Ok(())
    }

    // `self` is boxed, like the larger futures below, because there may be ten thousand idle
    // sessions, and a future has the size of its largest state.
    async fn run(mut self: Box<Self>) {
        let mut route_rx = self.worker().watch_route();
        let failure = loop {
            match self.try_resume(&mut route_rx).await {
                Ok(_) if !notify_hold_ended(&self.waiting.session) => return,
                Ok((upstream, retry)) => {
                    self.worker().counters().moved.add(u64::from(self.moved));
                    let has_request = !retry.is_empty() || !self.waiting.unsent_requests.is_empty();
                    self.hold.limit_confirmation(&self.waiting.session, has_request);
                    return self.waiting.start(upstream, retry, true);
                }
                Err(ConnectFailure::Retry) => {}
                Err(failure) => break failure,
            }
        };
        // Unsent replies go first. Otherwise the client would read the error as the rest of a
        // reply.
        let gets_error = matches!(
            failure,
            ConnectFailure::Refused(_) | ConnectFailure::Ended(SessionEnd::Drained)
        );
        if gets_error && Box::pin(self.flush_replies()).await.is_err() {
            return;
        }
        match failure {
            ConnectFailure::Refused(reason) => self.waiting.session.refuse(&reason),
            ConnectFailure::Ended(end) => self.waiting.session.close(end),
            // The client is closed without an error. That also applies to `Redirect`, because the
            // read endpoint cannot hand the settings of a session to the write endpoint.
            _ => self.waiting.session.close(SessionEnd::UpstreamClosed),
        }
    }

    /// Makes one attempt to continue with the current route. Returns `Retry` when something has
    /// changed that is worth another attempt.
    async fn try_resume(
        &mut self,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
    ) -> Result<PreparedUpstream, ConnectFailure> {
        self.check_move().map_err(cut_session)?;
        let snapshot = route_rx.borrow_and_update().clone();
        if snapshot.active.generation != self.waiting.generation {
            // This worker has not read the newest route yet.
            return Err(route_rx.changed().await.map_or(CLIENT_GONE, |()| ConnectFailure::Retry));
        }
        if let Route::Refuse { reason } = &snapshot.active.route {
            return Err(ConnectFailure::Refused(reason.clone()));
        }
        if self.worker().is_draining() && !self.waiting.reason.expects_reply() {
            return Err(ConnectFailure::Ended(SessionEnd::Drained));
        }
        if self.closed_by == Some(self.waiting.generation) {
            return Err(Box::pin(self.check_closing_master(&snapshot, route_rx)).await);
        }
        if !self.needs_upstream && self.should_be_listed(&snapshot) {
            return Err(Box::pin(self.wait_before_listing(route_rx)).await);
        }
        if !self.needs_upstream {
            return Err(self.wait_for_request(route_rx).await);
        }
        Box::pin(self.reconnect(route_rx)).await
    }

    /// Whether this idle session needs a connection to the new master, because it has a name. Job
    /// queues such as BullMQ find their workers by their names in `CLIENT LIST`.
    fn should_be_listed(&self, snapshot: &RouteSnapshot) -> bool {
        let session = &self.waiting.session;
        !session.state.identity().name.is_empty()
            && !session.slot.uses_pool()
            && matches!(snapshot.active.route, Route::Forward { .. })
            && snapshot.probe_id == 0
            && self.worker().check_gate()
    }

    async fn wait_before_listing(
        &mut self,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
    ) -> ConnectFailure {
        let result =
            tokio::time::timeout(NAMED_SESSION_DELAY, self.wait_for_request(route_rx)).await;
        self.needs_upstream |= result.is_err();
        result.unwrap_or(ConnectFailure::Retry)
    }

    /// Finds out why the current master closed the session's connection. If the master is dead, the
    /// session waits for the next one. If it is alive, it wanted to disconnect this client.
    async fn check_closing_master(
        &mut self,
        snapshot: &RouteSnapshot,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
    ) -> ConnectFailure {
        let (Route::Forward { master, .. } | Route::HoldAtMaster { master, .. }) =
            snapshot.active.route
        else {
            return ConnectFailure::Ended(SessionEnd::UpstreamClosed);
        };
        if snapshot.probe_id != 0 {
            self.alive_since = None;
            return self.wait_for_change(route_rx).await;
        }
        let Some(since) = self.alive_since else {
            let (upstream, generation) =
                (self.waiting.session.slot.intake.upstream.clone(), self.waiting.generation);
            let alive = tokio::select! {
                biased;
                failure = self.wait_for_change(route_rx) => return failure,
                alive = upstream.master(generation).is_alive(master) => alive,
            };
            self.alive_since = alive.then(Instant::now);
            return ConnectFailure::Retry;
        };
        let result = tokio::time::timeout_at(
            since + ROUTE_CHANGE_GRACE.get(),
            self.wait_for_change(route_rx),
        )
        .await;
        result.unwrap_or(ConnectFailure::Ended(SessionEnd::UpstreamClosed))
    }

    /// Waits for a new route: for at most `--hold-timeout` if there is something to send, and
    /// otherwise until the client sends something.
    async fn wait_for_change(
        &mut self,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
    ) -> ConnectFailure {
        if !self.needs_upstream {
            return self.wait_for_request(route_rx).await;
        }
        self.hold.wait_for_change(&self.waiting.session, route_rx, NoMasterReason::Closed).await
    }

    /// Waits, without a timeout, until the client sends something or the route changes.
    async fn wait_for_request(
        &mut self,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
    ) -> ConnectFailure {
        // The previous task may have consumed the readiness of the socket, so the first peek does
        // not wait for it.
        let mut first_peek = Some(socket::peek_now(&self.waiting.session.client));
        let has_data = poll_fn(|cx| match first_peek.take() {
            Some(Ok(peeked)) => Poll::Ready(peeked > 0),
            Some(Err(error)) if !socket::is_retryable(&error) => Poll::Ready(false),
            _ => {
                let peeked = self.waiting.session.client.poll_peek(cx, &mut ReadBuf::new(&mut [0]));
                peeked.map(|peeked| matches!(peeked, Ok(1..)))
            }
        });
        let listing = list_while_waiting(&self.waiting.session, false);
        tokio::select! {
            biased;
            changed = route_rx.changed() => changed.map_or(CLIENT_GONE, |()| ConnectFailure::Retry),
            has_data = has_data => {
                self.needs_upstream = has_data;
                if has_data { ConnectFailure::Retry } else { CLIENT_GONE }
            }
            never = listing => match never {},
        }
    }

    /// Connects to the master, restores the session's settings, and repeats a refused request.
    async fn reconnect(
        &mut self,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
    ) -> Result<PreparedUpstream, ConnectFailure> {
        let (upstream, generation) =
            connect_or_hold(&self.waiting.session, route_rx, &mut self.hold).await?;
        if self.check_move().is_err() || self.waiting.generation != generation {
            return Err(ConnectFailure::Retry);
        }
        let (worker, session) = (self.worker().clone(), &self.waiting.session);
        let timeout = self.hold.prepare_timeout(&worker.shared.settings);
        let master = session.slot.intake.upstream.master(generation);
        let prepare = master.prepare(upstream, &session.state, self.moved, timeout);
        let prepared = self.hold.unless_disconnected(session, pin!(prepare)).await?;
        let upstream = match prepared {
            Ok(upstream) => upstream,
            Err(UpstreamError::Outdated | UpstreamError::Closed) => {
                return Err(ConnectFailure::Retry);
            }
            Err(UpstreamError::Denied) => return Err(cut_session(CloseReason::Refused)),
            Err(UpstreamError::Cut(reason)) => return Err(cut_session(reason)),
            Err(UpstreamError::Busy) => {
                let result =
                    tokio::time::timeout(MOVE_RETRY_INTERVAL, self.wait_for_change(route_rx)).await;
                return Err(result.unwrap_or(ConnectFailure::Retry));
            }
        };
        if self.moved {
            self.waiting.session.state.mark_moved();
        }
        let Upstream::Dedicated(stream) = &upstream else { return Ok((upstream, Vec::new())) };
        // `prepare` has just checked that this master may get requests. There must be no await
        // before the send below, because the route could change meanwhile.
        let retry = match self.waiting.session.state.take_retry(worker.now().0 / 1_000) {
            // The request is sent here, because a new switchover could stop the session's next task
            // before that task sends it.
            Some(RetryAction::Resend(mut request)) => {
                let sent = socket::send(stream, &request)
                    .map_err(|_| cut_session(CloseReason::Outstanding))?;
                worker.counters().bytes_up.add(sent as u64);
                request.split_off(sent)
            }
            Some(RetryAction::TimeoutReply(reply)) => {
                self.waiting.unsent_replies =
                    [&self.waiting.unsent_replies, reply].concat().into_boxed_slice();
                Vec::new()
            }
            None => Vec::new(),
        };
        Ok((upstream, retry))
    }

    /// Sends the replies that the client has not accepted yet.
    async fn flush_replies(&self) -> std::io::Result<()> {
        let (client, mut rest) = (&self.waiting.session.client, &self.waiting.unsent_replies[..]);
        while !rest.is_empty() {
            client.writable().await?;
            let sent = socket::send(client, rest)?;
            self.worker().counters().bytes_down.add(sent as u64);
            rest = rest.get(sent..).unwrap_or_default();
        }
        Ok(())
    }
}

fn cut_session(reason: CloseReason) -> ConnectFailure {
    ConnectFailure::Ended(SessionEnd::Cut(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_future<A, F>(_: fn(A) -> F) -> usize {
        size_of::<F>()
    }

    /// After a change of master, every idle client has one of these tasks.
    #[test]
    fn a_session_that_waits_is_small() {
        let size = size_of_future(MovingSession::run) + size_of::<MovingSession>();
        assert!(size <= 720, "{size} bytes");
    }
}
