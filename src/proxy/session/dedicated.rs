//! A session with an upstream connection of its own: every session with `--pool-mode session`, and
//! with `--pool-mode shared` the sessions that cannot use the pool.
//!
//! [`DedicatedSession`] decides when the session ends, and has a [`Flow`] for each direction. A
//! flow reads into the worker's buffer and writes the data at once, so an idle session holds only
//! its two sockets and its state. A flow stores bytes only if the session state has not released
//! them yet, or if the other socket is full; in that case it reads nothing more (backpressure). The
//! body of a large value goes through a pipe.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hive_election_api::Time;
use hive_resp::Replies;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio::task::{coop, spawn_local};

use super::forwarding_checks::{Direction, ForwardDecision, ForwardFilter, ForwardPermit};
use super::master_change::{AttachedSession, poll_master_change, reconnect_or_cut};
use super::pooled::{has_enough_poolable_sends, has_only_ordinary_requests, record_dedicated_send};
use super::{
    ClientSlot, ReconnectReason, Session, SessionEnd, WaitingSession, discard_until_eof,
    master_change, retry_delay, update_hold_notification,
};
use crate::clients::DedicatedReason;
use crate::protocol::{CloseReason, MasterChangeKind, OWN_REPLY, Rewrite, SessionState};
use crate::splice::SplicePipe;
use crate::stalls::{STALL_TIMEOUT, Stall};
use crate::sync_replicas::{MarkerReplyFilter, MarkerWait};
use crate::upstream::{PoolHandle, Upstream};
use crate::worker::TaskFlag;
use crate::{socket, splice};

/// A half-closed session is closed after this many checks, 10 s apart, without any forwarded data.
const MAX_IDLE_SWEEPS: u8 = 6;
/// How much is read at a time from a throttled client: one whose long pipeline would delay the
/// clients of the pool. Redis executes this many bytes of small requests within 0.1 ms.
const THROTTLED_BUDGET_BYTES: usize = 4 * 1024;
/// A throttled client sends nothing while more requests than this are outstanding. The number is
/// above 0, so that Redis has work until the next requests arrive.
const MAX_THROTTLED_OUTSTANDING: u64 = 64;
/// How much one direction moves before the other sessions of the worker get their turn.
const POLL_BUDGET_BYTES: usize = 512 * 1024;
/// Every step uses at least this much of [`POLL_BUDGET_BYTES`], so that many tiny reads also end
/// the turn.
const MIN_STEP_COST_BYTES: usize = 16 * 1024;
/// Limit on the bytes that one direction buffers because the session state holds them back. The
/// session state never holds back this much, so the limit only guards against a bug.
const MAX_BUFFERED_BYTES: usize = 2 * 1024 * 1024;
/// From this size on, splicing a value is cheaper than copying it.
const MIN_SPLICE_BYTES: u64 = 64 * 1024;
/// How long a master may take to finish the requests of a client that left without its replies.
const UPSTREAM_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The task of a session with a dedicated connection. It ends when either side closes, or when the
/// session leaves this connection.
pub(super) struct DedicatedTask {
    /// `None` after the session has ended.
    inner: Option<DedicatedSession>,
}

impl DedicatedTask {
    /// Continues the `waiting` session on `upstream`. `retry` is sent first, and is already counted
    /// in the session state. `force_read` is set if the client may have sent data for which the
    /// runtime will not report readiness again.
    pub(super) fn new(
        waiting: WaitingSession,
        upstream: TcpStream,
        retry: Vec<u8>,
        force_read: bool,
    ) -> DedicatedTask {
        let WaitingSession { mut session, generation, unsent_requests, unsent_replies, reason } =
            waiting;
        if !session.slot.has_dedicated() {
            session.slot.set_dedicated(DedicatedReason::Mode);
        }
        let worker = session.slot.worker();
        // A repeated request is not inspected again, so it counts as a write. Only reads are
        // repeated for the size of their replies.
        let repeats_no_write = reason == ReconnectReason::New
            || (reason == ReconnectReason::ReplyTooLarge && !worker.shared.settings.sync_reads);
        if !repeats_no_write && worker.shared.routes.stamp().syncs_replicas() {
            session.state.require_confirmation_of_all();
        }
        let requests = Flow::new([&retry[..], &unsent_requests].concat(), retry.len(), force_read);
        let (released, last_sweep) = (unsent_replies.len(), worker.sweep_count());
        let replies = Flow::new(unsent_replies.into_vec(), released, false);
        let inner = DedicatedSession {
            session,
            upstream,
            requests,
            replies,
            generation,
            last_sweep,
            idle_sweeps: 0,
            discards_replies: false,
        };
        DedicatedTask { inner: Some(inner) }
    }
}

impl Future for DedicatedTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let task = self.get_mut();
        let Some(inner) = &mut task.inner else { return Poll::Ready(()) };
        let end = inner.poll_session(cx);
        let mut end = inner.session.unless_overdue(end);
        let buffered = inner.requests.allocated_bytes()
            + inner.replies.allocated_bytes()
            + inner.session.state.tracked_request_bytes();
        inner.session.slot.set_buffered_bytes(buffered);
        if end.is_pending() && inner.session.worker().must_evict(buffered) {
            end = Poll::Ready(SessionEnd::Cut(CloseReason::Outstanding));
        }
        inner.session.report_to_worker(Some(&inner.upstream));
        let end = ready!(end);
        if let Some(inner) = task.inner.take() {
            inner.finish(end);
        }
        Poll::Ready(())
    }
}

impl Drop for DedicatedTask {
    fn drop(&mut self) {
        if let Some(inner) = &self.inner {
            // The task is dropped before its session has ended, so the worker is shutting down.
            socket::reset_on_close(&inner.upstream);
            socket::reset_on_close(&inner.session.client);
            inner.session.slot.unregister_task();
        }
    }
}

struct DedicatedSession {
    session: Session,
    upstream: TcpStream,
    requests: Flow,
    replies: Flow,
    generation: u64,
    last_sweep: u8,
    idle_sweeps: u8,
    /// The client no longer accepts replies. Its requests are still forwarded.
    discards_replies: bool,
}

impl DedicatedSession {
    fn poll_session(&mut self, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        self.session.slot.register_task(cx.waker());
        let is_current =
            self.session.worker().shared.routes.stamp().generation() == self.generation;
        if !is_current {
            return poll_master_change(self, cx);
        }
        match ready!(self.poll_forward(cx)) {
            SessionEnd::Reconnect(ReconnectReason::MasterChanged) => poll_master_change(self, cx),
            SessionEnd::Reconnect(ReconnectReason::NotExecuted) => {
                Poll::Ready(reconnect_or_cut(self, ReconnectReason::NotExecuted))
            }
            end => Poll::Ready(end),
        }
    }

    /// Moves the data of both directions, while the master is the current one.
    fn poll_forward(&mut self, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        if !self.notify_of_hold(cx) {
            return Poll::Ready(SessionEnd::ClientGone);
        }
        // Replies come first, so that data that a master sent before its connection broke is
        // delivered.
        if !self.replies.done
            && let Poll::Ready(result) = self.poll_flow(cx, Direction::Replies)
            && let Some(end) = self.handle_replies_done(result)
        {
            return Poll::Ready(end);
        }
        if !self.requests.done
            && !self.is_over_budget()
            && let Poll::Ready(result) = self.poll_flow(cx, Direction::Requests)
            && let Some(end) = self.handle_requests_done(result)
        {
            return Poll::Ready(end);
        }
        match (self.requests.done, self.replies.done) {
            (true, _) if self.is_answered() => Poll::Ready(SessionEnd::Complete),
            (true, true) => Poll::Ready(SessionEnd::Complete),
            (false, false) if self.is_drained() => Poll::Ready(SessionEnd::Drained),
            (false, false) if self.may_return_to_pool() => {
                Poll::Ready(SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(None)))
            }
            // The last reply may just have been forwarded, and then the next request waits.
            (false, false) if !self.notify_of_hold(cx) => Poll::Ready(SessionEnd::ClientGone),
            (false, false) => Poll::Pending,
            _ => self.poll_half_closed(),
        }
    }

    /// Returns `false` if the client has to be disconnected.
    #[inline(always)]
    fn notify_of_hold(&self, cx: &mut Context<'_>) -> bool {
        update_hold_notification(&self.session, || self.has_only_unsent_requests(cx))
    }

    /// Moves the data of one direction. Inlined, so that `direction` is a constant.
    #[inline(always)]
    fn poll_flow(&mut self, cx: &mut Context<'_>, direction: Direction) -> FlowPoll<()> {
        let is_requests = direction == Direction::Requests;
        let has_no_replies = is_requests && self.replies.is_empty();
        let is_throttled = is_requests && self.is_throttled();
        let Session { client, slot, state, last_reply_at } = &mut self.session;
        let (flow, from, to) = match direction {
            Direction::Requests => (&mut self.requests, &*client, &self.upstream),
            Direction::Replies => (&mut self.replies, &self.upstream, &*client),
        };
        let filter = ForwardFilter::new(slot, self.generation, direction);
        // Most wake-ups are for one direction, and the other socket still has the task's waker.
        if flow.awaits_data && flow.is_empty() && !socket::is_readable(from) {
            ready!(filter.poll_may_read(state));
            return Poll::Pending;
        }
        let budget = if is_throttled { THROTTLED_BUDGET_BYTES } else { POLL_BUDGET_BYTES };
        let mut io = DirectionIo { from, to, filter, state, last_reply_at, budget, has_no_replies };
        let result = flow.poll(cx, &mut io);
        if std::mem::take(&mut flow.owes_reply) && !self.replies.ends_session() {
            // All earlier requests are answered, so this reply is the next one.
            let (mut bytes, released) = self.replies.take();
            bytes.splice(released..released, OWN_REPLY.iter().copied());
            self.replies.put_back(bytes, released, None);
            cx.waker().wake_by_ref();
        }
        result
    }

    /// Whether this client has to send its long pipeline in small parts, because others use the
    /// pool. Redis executes all requests that have arrived on one connection before it reads the
    /// next connection, so thousands of requests would delay all other clients.
    fn is_throttled(&self) -> bool {
        self.session.slot.dedicated.get() == Some(DedicatedReason::Large)
            && self.session.slot.intake.upstream.is_pool_busy()
    }

    /// Whether a throttled client has to wait for replies before more of its requests are read. It
    /// does not wait while its replies pile up in the proxy. Such a client may read replies only
    /// after it has sent all requests, so waiting would be a deadlock.
    fn is_over_budget(&self) -> bool {
        self.session.state.outstanding() > MAX_THROTTLED_OUTSTANDING
            && self.session.state.has_only_plain_outstanding()
            && self.replies.is_empty()
            // Requests that are still buffered count as outstanding. They get no reply until they
            // are sent, so the client must not wait for their replies.
            && !self.requests.is_committed()
            && self.is_throttled()
    }

    /// Empties the client's cache with the message that follows a `FLUSHALL`, because no more
    /// invalidations will come. Jedis does not notice a close while it reads from its cache.
    fn invalidate_cache(&self) {
        if self.replies.is_empty() && self.session.state.accepts_invalidation() {
            let _ = self.session.client.try_write(b">2\r\n$10\r\ninvalidate\r\n_\r\n");
        }
    }

    #[cold]
    fn handle_replies_done(&mut self, result: Result<(), SessionEnd>) -> Option<SessionEnd> {
        if matches!(result, Ok(()) | Err(SessionEnd::UpstreamClosed))
            && !self.session.state.has_quit()
        {
            self.invalidate_cache();
        }
        match result {
            Ok(()) if self.session.state.has_quit() => return Some(SessionEnd::Complete),
            Ok(()) | Err(SessionEnd::UpstreamClosed) if self.may_wait_for_master() => {
                return Some(SessionEnd::Reconnect(ReconnectReason::UpstreamLost));
            }
            Ok(()) | Err(SessionEnd::UpstreamClosed) if self.session.unanswered_end().is_some() => {
                return self.session.unanswered_end();
            }
            Ok(()) if self.session.slot.hold_notified.get() => {
                return Some(SessionEnd::UpstreamClosed);
            }
            Ok(()) | Err(SessionEnd::UpstreamClosed) if retry_delay::record(&self.session) => {
                return Some(SessionEnd::DelayRetry(self.generation));
            }
            // Both directions have ended, so closing the socket sends the end of file.
            Ok(()) if self.requests.done => {}
            Ok(()) => socket::shutdown_write(&self.session.client),
            // Requests that the client sent before it closed still go to the master.
            Err(SessionEnd::ClientGone) if !self.requests.done => {
                (self.replies, self.discards_replies) = (Flow::default(), true)
            }
            Err(end) => return Some(end),
        }
        self.replies.done = true;
        None
    }

    #[cold]
    fn handle_requests_done(&mut self, result: Result<(), SessionEnd>) -> Option<SessionEnd> {
        match result {
            Ok(()) if self.discards_replies => return Some(SessionEnd::ClientGone),
            Ok(()) if self.is_answered() => return Some(SessionEnd::Complete),
            // Forward the client's end of file at once only if the master needs it. Otherwise wait
            // for the replies and then reset the connection, because the side that closes first
            // keeps its port in TIME_WAIT for a minute.
            Ok(()) if self.session.state.needs_eof_forwarded() || self.replies.done => {
                socket::shutdown_write(&self.upstream)
            }
            Ok(()) => self.session.worker().start_late_reply_timer(self.session.slot.task_id.get()),
            // The master may have sent replies before it closed. They are delivered, and then the
            // session ends.
            Err(SessionEnd::UpstreamClosed) if !self.replies.done => {
                self.requests = Flow::default()
            }
            Err(end) => return Some(end),
        }
        self.requests.done = true;
        None
    }

    /// Lets the remaining direction continue as long as it makes progress. Otherwise a peer that
    /// vanished, or a client that never closes after its master did, would stay forever.
    fn poll_half_closed(&mut self) -> Poll<SessionEnd> {
        let worker = self.session.worker();
        if self.requests.done && self.session.slot.set_flag(TaskFlag::LateReplyTimeout, false) {
            socket::shutdown_write(&self.upstream);
        }
        self.session.slot.set_flag(TaskFlag::HalfClosed, true);
        if worker.sweep_count() != self.last_sweep {
            self.last_sweep = worker.sweep_count();
            let progressed = self.requests.progressed || self.replies.progressed;
            (self.requests.progressed, self.replies.progressed) = (false, false);
            self.idle_sweeps = if progressed { 0 } else { self.idle_sweeps + 1 };
        }
        if self.idle_sweeps > MAX_IDLE_SWEEPS {
            Poll::Ready(SessionEnd::ClientGone)
        } else {
            Poll::Pending
        }
    }

    /// Whether the master has answered all requests, and all replies were sent to the client.
    fn is_answered(&self) -> bool {
        self.replies.is_empty() && self.session.state.is_answered()
    }

    /// Whether the master owes nothing to the client, not even later messages of a subscription.
    fn is_idle(&self) -> bool {
        self.replies.is_empty()
            && self.session.state.is_idle()
            && self.session.state.check_move(MasterChangeKind::Switchover).is_ok()
    }

    /// Whether the client has a request that was not sent yet, and no reply is outstanding. A later
    /// request wakes the task: this registers its waker, which a held flow does not do.
    fn has_only_unsent_requests(&self, cx: &mut Context<'_>) -> bool {
        let client = &self.session.client;
        let mut client_has_data = || {
            let peeked = client.poll_peek(cx, &mut ReadBuf::new(&mut [0]));
            matches!(peeked, Poll::Ready(Ok(1..))) || matches!(socket::peek_now(client), Ok(1..))
        };
        self.is_idle() && (!self.requests.is_empty() || client_has_data())
    }

    /// Whether the session can survive the loss of its connection, and wait for the next master.
    fn may_wait_for_master(&self) -> bool {
        self.move_blocker().is_none()
            && self.is_idle()
            && self.session.worker().shared.settings.move_sessions
    }

    /// Whether the session can go back to the pool: its last requests were ordinary, and all of
    /// them are answered.
    fn may_return_to_pool(&self) -> bool {
        let state = &self.session.state;
        has_enough_poolable_sends(&self.session.slot)
            && self.requests.is_empty()
            && self.move_blocker().is_none()
            && self.is_idle()
            && state.is_poolable()
            && !state.is_request_deferred()
            && !self.session.slot.expects_marker_reply()
    }

    /// Whether the session can be closed now because it was asked to end, and no request is
    /// outstanding or incomplete. A session is asked to end when the node stops, or when its client
    /// should reconnect to the read endpoint.
    fn is_drained(&self) -> bool {
        self.session.slot.should_drain()
            && self.requests.is_empty()
            && self.replies.is_empty()
            && self.move_blocker().is_none()
            && match self.session.state.check_move(MasterChangeKind::Switchover) {
                Ok(()) | Err(CloseReason::Script) => true,
                Err(CloseReason::Tracking) => self.session.state.is_idle(),
                Err(_) => false,
            }
    }

    #[cold]
    fn finish(self, end: SessionEnd) {
        self.session.slot.unregister_task();
        if matches!(
            end,
            SessionEnd::Drained | SessionEnd::Reconnect(ReconnectReason::MasterChanged)
        ) {
            self.invalidate_cache();
        }
        match end {
            // The master has answered everything, so a reset loses nothing and avoids TIME_WAIT.
            // The client's socket is closed normally, so it still delivers its data.
            SessionEnd::Complete | SessionEnd::ClientGone if self.session.state.is_answered() => {
                socket::reset_on_close(&self.upstream);
            }
            SessionEnd::Complete | SessionEnd::UpstreamClosed => self.session.close(end),
            // The client is gone, but its requests still have to be executed.
            SessionEnd::ClientGone => drain_upstream(self.upstream, self.session.slot),
            SessionEnd::Reconnect(reason @ ReconnectReason::SwitchUpstream(_)) => {
                self.session.slot.poolable_sends.set(0);
                let (waiting, stream) = self.into_waiting(reason);
                waiting.start(Upstream::Shared(PoolHandle::new(Some(stream))), Vec::new(), true);
            }
            SessionEnd::Reconnect(reason) => {
                socket::reset_on_close(&self.upstream);
                master_change::move_session(self.into_waiting(reason).0);
            }
            // An error must not land in the middle of a reply.
            SessionEnd::Unanswered(_) if self.replies.has_released() => {
                socket::reset_on_close(&self.upstream);
                self.session.close(SessionEnd::Cut(CloseReason::Outstanding));
            }
            SessionEnd::Cut(_)
            | SessionEnd::DelayRetry(_)
            | SessionEnd::Unanswered(_)
            | SessionEnd::Drained
            | SessionEnd::Unconfirmed
            | SessionEnd::MasterBusy
            | SessionEnd::OverUserLimit(_) => {
                socket::reset_on_close(&self.upstream);
                self.session.close(end);
            }
        }
    }

    /// Separates the session from its upstream connection.
    fn into_waiting(mut self, reason: ReconnectReason) -> (WaitingSession, TcpStream) {
        let waiting = WaitingSession {
            session: self.session,
            generation: self.generation,
            unsent_requests: self.requests.take().0,
            unsent_replies: self.replies.take().0.into_boxed_slice(),
            reason,
        };
        (waiting, self.upstream)
    }

    /// Whether replies are outstanding, and the session might be able to move to the next master
    /// once they have arrived.
    fn expects_late_replies(&self) -> bool {
        let movable = self.session.state.check_move(MasterChangeKind::Switchover);
        self.session.state.outstanding() > 0
            && matches!(
                movable,
                Err(CloseReason::Outstanding | CloseReason::Blocked | CloseReason::Transaction)
            )
    }

    fn wait_for_late_replies(&self) -> Poll<Result<bool, SessionEnd>> {
        let slot = &self.session.slot;
        // The first call also clears a timeout that an earlier session has left under this task id.
        let timed_out = slot.set_flag(TaskFlag::LateReplyTimeout, false);
        if slot.set_flag(TaskFlag::AwaitsLateReplies, true) {
            slot.worker().start_late_reply_timer(slot.task_id.get());
        } else if timed_out {
            let cut = SessionEnd::Cut(CloseReason::Outstanding);
            return Poll::Ready(Err(self.session.unanswered_end().unwrap_or(cut)));
        }
        Poll::Pending
    }

    /// Sends as much of the released replies as the client accepts now. Fails if the client is
    /// gone.
    fn flush_replies(&mut self) -> Result<(), SessionEnd> {
        let (mut bytes, released) = self.replies.take();
        let sent = socket::send(&self.session.client, &bytes[..released])
            .map_err(|_| SessionEnd::ClientGone)?;
        self.session.worker().counters().bytes_down.add(sent as u64);
        self.replies.put_back(bytes.split_off(sent), released - sent, None);
        Ok(())
    }
}

impl AttachedSession for DedicatedSession {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn poll_stop_forwarding(&self) -> Poll<Result<(), SessionEnd>> {
        let cut = SessionEnd::Cut(CloseReason::Outstanding);
        Poll::Ready(if self.replies.ends_session() { Err(cut) } else { Ok(()) })
    }

    fn poll_late_replies(
        &mut self,
        cx: &mut Context<'_>,
        needs_more: bool,
    ) -> Poll<Result<bool, SessionEnd>> {
        if self.requests.is_committed() || !self.expects_late_replies() {
            return Poll::Ready(Ok(false));
        }
        if !needs_more && !self.replies.is_all_released() {
            return Poll::Ready(Ok(true));
        }
        while self.replies.has_released() {
            // Earlier replies go first, so that a slow client cannot make the buffer grow.
            if self.session.client.poll_write_ready(cx).is_pending() {
                return self.wait_for_late_replies();
            }
            self.flush_replies()?;
        }
        loop {
            match self.upstream.poll_read_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Poll::Ready(Ok(false)),
                Poll::Pending => return self.wait_for_late_replies(),
            }
            let mut buffer = self.session.worker().buffer.borrow_mut();
            let received = socket::recv(&self.upstream, &mut buffer);
            match received.and_then(|it| self.session.slot.filter_replies(&mut buffer[..it])) {
                Ok(received @ 1..) => {
                    let (mut bytes, _) = self.replies.take();
                    bytes.extend_from_slice(&buffer[..received]);
                    self.replies.put_back(bytes, 0, None);
                    return Poll::Ready(Ok(true));
                }
                Err(error) if socket::is_retryable(&error) => {}
                _ => return Poll::Ready(Ok(false)),
            }
        }
    }

    fn marker_wait(&self) -> Option<&MarkerWait> {
        self.replies.buffered.as_ref()?.marker_wait.as_ref()
    }

    fn start_marker_wait(&mut self, now: Time) {
        let (bytes, released) = self.replies.take();
        let marker_wait = self.session.slot.new_marker_wait(now);
        self.replies.put_back(bytes, released, Some(marker_wait));
    }

    fn release_replies(&mut self, permit: &ForwardPermit) -> Result<(), SessionEnd> {
        let (mut bytes, already_released) = self.replies.take();
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        let decision =
            filter.inspect_and_measure(&mut self.session.state, &bytes[already_released..], permit);
        let released = already_released + decision.released;
        if decision.end.is_some() {
            bytes.truncate(released);
        }
        self.session.last_reply_at = self.session.last_reply_at.max(permit.now);
        self.replies.put_back(bytes, released, None);
        self.flush_replies()?;
        match decision.end {
            None => Ok(()),
            Some(SessionEnd::Reconnect(reason)) => Err(reconnect_or_cut(self, reason)),
            Some(_) if self.replies.has_released() => {
                Err(SessionEnd::Cut(CloseReason::Outstanding))
            }
            Some(end) => Err(end),
        }
    }

    fn fail_unconfirmed_replies(&mut self) -> Result<(), SessionEnd> {
        let sync_reads = self.session.worker().shared.settings.sync_reads;
        let (mut bytes, released) = self.replies.take();
        let (errors, may_continue) =
            self.session.state.replace_unconfirmed(&bytes.split_off(released), false, sync_reads);
        bytes.extend_from_slice(&errors);
        self.replies.put_back(bytes, released + errors.len(), None);
        self.flush_replies()?;
        if may_continue && self.replies.is_empty() { Ok(()) } else { Err(SessionEnd::Unconfirmed) }
    }

    fn take_undeliverable_replies(&mut self) -> Option<Vec<u8>> {
        // Another read from the old master is only worth its system call if it may show that the
        // outstanding requests were not executed, which lets the session continue.
        match self.session.state.check_move(MasterChangeKind::Switchover) {
            Err(CloseReason::Blocked) => {}
            Err(CloseReason::Outstanding) if self.session.state.may_be_retried() => {}
            _ => return None,
        }
        let (mut released, released_len) = self.replies.take();
        let mut uninspected = released.split_off(released_len);
        self.replies.put_back(released, released_len, None);
        let mut buffer = self.session.worker().buffer.borrow_mut();
        let received = socket::recv_now(&self.upstream, &mut buffer).unwrap_or(0);
        let received = self.session.slot.filter_replies(&mut buffer[..received]).unwrap_or(0);
        uninspected.extend_from_slice(&buffer[..received]);
        Some(uninspected)
    }

    fn move_blocker(&self) -> Option<CloseReason> {
        let reason = if self.requests.is_committed() || self.requests.done || self.replies.done {
            CloseReason::HalfRequest
        } else if !self.replies.is_all_released() {
            CloseReason::Outstanding
        } else {
            return None;
        };
        // The session state may know a more specific reason.
        Some(self.session.state.check_move(MasterChangeKind::Switchover).err().unwrap_or(reason))
    }
}

/// Lets a master finish the requests of a client that has left. Closing with unread replies would
/// cause a reset, which may arrive before the requests are read.
fn drain_upstream(upstream: TcpStream, slot: Box<ClientSlot>) {
    spawn_local(async move {
        socket::shutdown_write(&upstream);
        let _ = tokio::time::timeout(
            UPSTREAM_DRAIN_TIMEOUT,
            discard_until_eof(&upstream, slot.worker()),
        )
        .await;
    });
}

/// One direction of a session: reads data, lets the session state inspect it, writes it, and stores
/// what cannot be sent yet.
#[derive(Default)]
struct Flow {
    /// Data that was read and not yet written. Boxed, because an idle session has none.
    buffered: Option<Box<FlowBuffer>>,
    /// Bytes of the current value that are still to come. They need no parsing, so they can be
    /// spliced.
    body_remaining: u64,
    /// Read without waiting for readiness until the socket is empty, because an earlier task may
    /// have consumed the readiness.
    force_read: bool,
    /// The socket had no data, and wakes the task when it has.
    awaits_data: bool,
    /// A request was not forwarded, because the proxy answers it with [`OWN_REPLY`].
    owes_reply: bool,
    eof: bool,
    /// Data was forwarded since the last sweep.
    progressed: bool,
    /// This direction has ended, with an end of file or an error.
    done: bool,
}

/// The data that waits in a [`Flow`]: either bytes or a pipe, never both.
#[derive(Default)]
struct FlowBuffer {
    bytes: Vec<u8>,
    /// How many of the bytes were already written.
    sent: usize,
    /// How many of the bytes the session state has released, including the written ones.
    released: usize,
    /// The bytes that are not released yet have to be inspected again, even if no more data
    /// arrives.
    needs_inspection: bool,
    /// The bytes were last inspected while clients were held for a switchover, so they are
    /// inspected again when that hold ends.
    held: bool,
    /// A part of a large value, all of which may be sent.
    pipe: Option<SplicePipe>,
    /// How the session ends once the released bytes are written.
    end: Option<SessionEnd>,
    /// Set if the bytes that are not released yet are replies that wait for replicas
    /// (`--sync-replicas`).
    marker_wait: Option<MarkerWait>,
    /// Set while the other socket has no room for this data.
    stall: Option<Stall>,
}

impl FlowBuffer {
    /// Waits for room in the other socket. Ends the session if stalled sessions take too much memory.
    fn poll_writable(&mut self, cx: &mut Context<'_>, io: &DirectionIo<'_>) -> FlowPoll<()> {
        if let Poll::Ready(readiness) = io.to.poll_write_ready(cx) {
            self.stall = None;
            return Poll::Ready(readiness.map_err(|_| io.filter.direction.end_on_write_error()));
        }
        let (worker, now) = (io.filter.slot.worker(), io.filter.worker.now());
        if !worker.shared.settings.limit_stalled_clients {
            return Poll::Pending;
        }
        let stall = self.stall.get_or_insert_with(|| {
            let stall = Stall::begin(&worker.shared.stalled_bytes, io.from, now);
            if stall.may_time_out() {
                worker.wake_after(io.filter.slot.task_id.get(), STALL_TIMEOUT);
            }
            stall
        });
        if stall.must_close(now) {
            return Poll::Ready(Err(SessionEnd::Cut(CloseReason::Outstanding)));
        }
        Poll::Pending
    }
}

/// The result of a step of a [`Flow`]. An error ends its direction.
type FlowPoll<T> = Poll<Result<T, SessionEnd>>;

/// What a [`Flow`] borrows from its session for one poll.
struct DirectionIo<'a> {
    from: &'a TcpStream,
    to: &'a TcpStream,
    filter: ForwardFilter<'a>,
    state: &'a mut SessionState,
    last_reply_at: &'a mut Time,
    /// Bytes that may be moved before other sessions get their turn.
    budget: usize,
    /// This is the direction of requests, and no data of the master waits in the other one.
    has_no_replies: bool,
}

impl DirectionIo<'_> {
    /// Whether the next requests may get a trailing marker. The next data of the master must be
    /// their replies, because the reply to the marker is found by counting.
    fn may_append_marker(&self) -> bool {
        self.has_no_replies
            && self.filter.worker.shared.markers.wants_trailing_marker()
            && self.state.outstanding() == 0
            && self.state.is_idle()
            && !self.filter.slot.expects_marker_reply()
    }

    /// Appends a trailing marker to these released requests, if they need one and can have one.
    #[inline(never)]
    fn append_marker(&self, requests: &mut Cow<'_, [u8]>) {
        if self.state.has_plain_sync_request()
            && has_only_ordinary_requests(requests)
            && let Some(marker) = self.filter.append_marker(self.state, requests.to_mut())
        {
            let (scanner, replies_before) = (Replies::default(), self.state.outstanding());
            let filter = Box::new(MarkerReplyFilter { scanner, replies_before });
            self.filter.slot.marker_reply.set(Some(filter));
            self.filter.slot.trailing_marker.set(NonZeroU64::new(marker));
        }
    }
}

impl Flow {
    /// Creates a flow that starts with these bytes, of which the first `released` may be sent
    /// without inspection.
    fn new(bytes: Vec<u8>, released: usize, force_read: bool) -> Flow {
        let mut flow = Flow { force_read, ..Flow::default() };
        flow.put_back(bytes, released, None);
        flow
    }

    /// Moves available data. Ready at the end of file, when everything before it is written, or
    /// when the direction cannot continue.
    fn poll(&mut self, cx: &mut Context<'_>, io: &mut DirectionIo<'_>) -> FlowPoll<()> {
        self.awaits_data = false;
        let mut budget = io.budget;
        while budget > 0 {
            if self.eof && self.buffered.is_none() {
                return Poll::Ready(Ok(()));
            }
            let moved = ready!(self.poll_step(cx, io))?;
            budget = budget.saturating_sub(moved.max(MIN_STEP_COST_BYTES));
        }
        // The budget is used up. `yield_now` wakes this task only after the runtime has polled the
        // sockets of all other sessions.
        let _ = pin!(tokio::task::yield_now()).poll(cx);
        Poll::Pending
    }

    #[inline(always)]
    fn poll_step(&mut self, cx: &mut Context<'_>, io: &mut DirectionIo<'_>) -> FlowPoll<usize> {
        let Some(buffered) = &mut self.buffered else { return self.poll_receive(cx, io) };
        if buffered.sent < buffered.released || buffered.pipe.is_some() {
            return self.poll_write(cx, io);
        }
        if let Some(end) = buffered.end {
            self.buffered = None;
            return Poll::Ready(Err(end));
        }
        if self.eof {
            // After the end of file this request or reply cannot become complete, so it is
            // forwarded as it is.
            buffered.released = buffered.bytes.len();
            self.compact();
            return Poll::Ready(Ok(0));
        }
        if buffered.needs_inspection || (buffered.held && io.filter.is_hold_over()) {
            let marker_wait = buffered.marker_wait.take();
            let bytes = self.take_buffered();
            return self.forward(Cow::Owned(bytes), marker_wait, io);
        }
        self.poll_receive(cx, io)
    }

    #[inline(always)]
    fn poll_receive(&mut self, cx: &mut Context<'_>, io: &mut DirectionIo<'_>) -> FlowPoll<usize> {
        ready!(io.filter.poll_may_read(io.state));
        if !self.force_read && !socket::is_readable(io.from) {
            let readiness = io.from.poll_read_ready(cx);
            // A task that has used up tokio's budget gets `Pending` without leaving its waker.
            self.awaits_data = readiness.is_pending() && coop::has_budget_remaining();
            ready!(readiness).map_err(|_| io.filter.direction.end_on_read_error())?;
        }
        if !self.force_read
            && self.body_remaining >= MIN_SPLICE_BYTES
            && io.filter.worker.shared.settings.splice
            && !io.filter.slot.expects_marker_reply()
        {
            let pipe = io.filter.worker.pipes.borrow_mut().acquire();
            if let Some(pipe) = pipe {
                return self.splice(pipe, io);
            }
        }
        self.read_and_forward(io)
    }

    /// Receives once, into the worker's buffer. If only a few bytes are stored from earlier reads,
    /// they are copied in front of the new ones, which saves an allocation.
    fn read_and_forward(&mut self, io: &mut DirectionIo<'_>) -> FlowPoll<usize> {
        let mut buffer = io.filter.worker.buffer.borrow_mut();
        let buffered = self.buffered.as_ref().map_or(&[][..], |buffered| &buffered.bytes);
        let prefix_len = if buffered.len() <= buffer.len() / 2 { buffered.len() } else { 0 };
        let (prefix, free) = buffer.split_at_mut(prefix_len);
        prefix.copy_from_slice(&buffered[..prefix_len]);
        // The budget exists to limit the number of requests in one read. The rest of a large value
        // adds no requests, so it may exceed the budget.
        let max_len = free.len().min(io.budget.max(self.body_remaining as usize));
        let free = &mut free[..max_len.min(io.filter.worker.max_read_len())];
        let mut received = socket::recv_or_force(io.from, free, &mut self.force_read);
        if io.filter.direction == Direction::Replies {
            received = received.and_then(|it| io.filter.slot.filter_replies(&mut free[..it]));
        }
        match received {
            Ok(0) => self.eof = true,
            Ok(received) if prefix_len < buffered.len() => {
                let mut bytes = self.take_buffered();
                bytes.extend_from_slice(&free[..received]);
                return self.forward(Cow::Owned(bytes), None, io);
            }
            Ok(received) => {
                return self.forward(Cow::Borrowed(&buffer[..prefix_len + received]), None, io);
            }
            Err(error) if socket::is_retryable(&error) => {}
            Err(_) => return Poll::Ready(Err(io.filter.direction.end_on_read_error())),
        }
        Poll::Ready(Ok(0))
    }

    /// Inspects `input`, writes what may be sent, and stores the rest. `input` starts with all
    /// bytes that were stored before.
    fn forward(
        &mut self,
        mut input: Cow<'_, [u8]>,
        mut marker_wait: Option<MarkerWait>,
        io: &mut DirectionIo<'_>,
    ) -> FlowPoll<usize> {
        let permit = match io.filter.poll_permit(io.state, false) {
            Poll::Ready(Ok(permit)) => permit,
            other => {
                let bytes = input.into_owned();
                self.set_buffered(FlowBuffer {
                    bytes,
                    needs_inspection: true,
                    marker_wait,
                    ..FlowBuffer::default()
                });
                return other.map_ok(|_| 0);
            }
        };
        // The rest of a value need not wait for replicas, because its beginning has waited already.
        if permit.sync_replicas && input.len() as u64 > self.body_remaining {
            match io.filter.poll_confirmed(io.state, &mut marker_wait, &input, permit.now) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => return self.fail_unconfirmed(&input, &permit, io),
                Poll::Pending => {
                    self.put_back(input.into_owned(), 0, marker_wait);
                    return Poll::Pending;
                }
            }
        }
        let may_append_marker = permit.sync_replicas && io.may_append_marker();
        let ForwardDecision { mut released, body_remaining, end, block_timed_out, rewrite } =
            io.filter.inspect_and_measure(io.state, &input, &permit);
        self.body_remaining = body_remaining;
        if io.filter.direction == Direction::Requests {
            record_dedicated_send(io.filter.slot, &input[..released]);
            self.owes_reply |= rewrite.is_some_and(Rewrite::is_answered_by_proxy);
        }
        // The metrics do not count a trailing marker as data of the client.
        let mut max_counted = usize::MAX;
        if let Some(Rewrite { insert, remove }) = rewrite {
            let removed = released.min(input.len())..(released + remove).min(input.len());
            released = removed.start + insert.len();
            input.to_mut().splice(removed, insert.iter().copied());
        } else if may_append_marker && released == input.len() && end.is_none() {
            io.append_marker(&mut input);
            (max_counted, released) = (released, input.len());
        }
        let sent = if released == 0 { Ok(0) } else { socket::send(io.to, &input[..released]) };
        let sent = sent.map_err(|_| io.filter.direction.end_on_write_error())?;
        if io.filter.direction == Direction::Replies && released > 0 && !block_timed_out {
            *io.last_reply_at = permit.now;
        }
        self.record_sent(sent.min(max_counted), io);
        if sent == input.len() && end.is_none() {
            self.buffered = None;
            return Poll::Ready(Ok(sent));
        }
        let mut bytes = if sent == 0 { input.into_owned() } else { input[sent..].to_vec() };
        let released = released - sent;
        if end.is_some() {
            // The session leaves this master after the released bytes, so the rest is dropped.
            bytes.truncate(released);
        } else if bytes.len() - released > MAX_BUFFERED_BYTES {
            return Poll::Ready(Err(SessionEnd::Cut(CloseReason::HalfRequest)));
        }
        // Data that was stopped by a hold, a rewrite or an unanswered request must be inspected
        // again, even if nothing more arrives.
        let needs_inspection = rewrite.is_some()
            || (permit.held && io.filter.is_blocked_by_hold(io.state, false))
            || io.filter.is_blocked_by_replies(io.state);
        self.set_buffered(FlowBuffer {
            bytes,
            released,
            end,
            needs_inspection,
            held: permit.held,
            ..FlowBuffer::default()
        });
        Poll::Ready(Ok(sent))
    }

    /// Replaces replies that were not confirmed within `--hold-timeout` by errors.
    #[cold]
    fn fail_unconfirmed(
        &mut self,
        input: &[u8],
        permit: &ForwardPermit,
        io: &mut DirectionIo<'_>,
    ) -> FlowPoll<usize> {
        let sync_reads = io.filter.worker.shared.settings.sync_reads;
        let (bytes, may_continue) = io.state.replace_unconfirmed(input, permit.held, sync_reads);
        let (released, end) = (bytes.len(), (!may_continue).then_some(SessionEnd::Unconfirmed));
        self.set_buffered(FlowBuffer { bytes, released, end, ..FlowBuffer::default() });
        Poll::Ready(Ok(0))
    }

    #[inline(never)]
    fn splice(&mut self, mut pipe: SplicePipe, io: &mut DirectionIo<'_>) -> FlowPoll<usize> {
        match pipe.fill(io.from, self.body_remaining) {
            Ok(0) => self.eof = true,
            Ok(moved) => {
                self.body_remaining = self.body_remaining.saturating_sub(moved as u64);
                io.filter.record_spliced(io.state, moved);
                self.set_buffered(FlowBuffer { pipe: Some(pipe), ..FlowBuffer::default() });
                return self.write_pipe(io);
            }
            Err(error) if socket::is_retryable(&error) => {}
            Err(error) if splice::is_splice_unavailable(&error) => {
                io.filter.worker.pipes.borrow_mut().disable(&error);
            }
            Err(_) => return Poll::Ready(Err(io.filter.direction.end_on_read_error())),
        }
        io.filter.worker.pipes.borrow_mut().release(pipe);
        Poll::Ready(Ok(0))
    }

    #[inline(never)]
    fn poll_write(&mut self, cx: &mut Context<'_>, io: &mut DirectionIo<'_>) -> FlowPoll<usize> {
        let Some(buffered) = &mut self.buffered else { return Poll::Ready(Ok(0)) };
        ready!(buffered.poll_writable(cx, io))?;
        if buffered.pipe.is_some() {
            return self.write_pipe(io);
        }
        ready!(io.filter.poll_permit(io.state, true))?;
        let rest = buffered.bytes.get(buffered.sent..buffered.released).unwrap_or_default();
        let sent =
            socket::send(io.to, rest).map_err(|_| io.filter.direction.end_on_write_error())?;
        buffered.sent += sent;
        self.record_sent(sent, io);
        self.compact();
        Poll::Ready(Ok(sent))
    }

    fn write_pipe(&mut self, io: &mut DirectionIo<'_>) -> FlowPoll<usize> {
        ready!(io.filter.poll_permit(io.state, true))?;
        let pipe = self.buffered.as_mut().and_then(|buffered| buffered.pipe.as_mut());
        let Some(pipe) = pipe else { return Poll::Ready(Ok(0)) };
        let sent = pipe.drain(io.to).map_err(|_| io.filter.direction.end_on_write_error())?;
        // A buffer with a pipe has no other data, so the whole buffer is dropped when the pipe is
        // empty.
        if pipe.buffered() == 0
            && let Some(pipe) = self.buffered.take().and_then(|buffered| buffered.pipe)
        {
            io.filter.worker.pipes.borrow_mut().release(pipe);
        }
        io.filter.worker.counters().bytes_spliced.add(sent as u64);
        self.record_sent(sent, io);
        Poll::Ready(Ok(sent))
    }

    fn record_sent(&mut self, sent: usize, io: &DirectionIo<'_>) {
        if sent > 0 {
            self.progressed = true;
            io.filter.record_sent(sent);
        }
    }

    /// Stores these bytes, of which the first `released` may be sent. `marker_wait` is set if the
    /// remaining bytes are replies that wait for replicas.
    fn put_back(&mut self, bytes: Vec<u8>, released: usize, marker_wait: Option<MarkerWait>) {
        if !bytes.is_empty() {
            self.set_buffered(FlowBuffer {
                bytes,
                released,
                marker_wait,
                needs_inspection: true,
                ..FlowBuffer::default()
            });
        }
    }

    /// Takes the stored bytes that are not written yet. Returns them, and how many of them, from
    /// the start, may be sent without inspection.
    fn take(&mut self) -> (Vec<u8>, usize) {
        let Some(mut buffered) = self.buffered.take() else { return Default::default() };
        if let Some(pipe) = buffered.pipe {
            let bytes = pipe.into_bytes();
            let released = bytes.len();
            return (bytes, released);
        }
        buffered.bytes.drain(..buffered.sent);
        (buffered.bytes, buffered.released - buffered.sent)
    }

    /// Whether this flow is bound to its connection: it has read the end of file, or has bytes that
    /// the session state already counts as sent.
    fn is_committed(&self) -> bool {
        self.eof || self.has_released()
    }

    fn has_released(&self) -> bool {
        self.buffered
            .as_ref()
            .is_some_and(|buffered| buffered.released > 0 || buffered.pipe.is_some())
    }

    fn is_empty(&self) -> bool {
        self.buffered.is_none()
    }

    fn allocated_bytes(&self) -> usize {
        self.buffered.as_ref().map_or(0, |buffered| buffered.bytes.capacity())
    }

    fn is_all_released(&self) -> bool {
        self.buffered.as_ref().is_none_or(|buffered| buffered.released == buffered.bytes.len())
    }

    /// Whether the session has to be closed after the stored bytes.
    fn ends_session(&self) -> bool {
        let end = self.buffered.as_ref().and_then(|buffered| buffered.end);
        end.is_some_and(|end| !matches!(end, SessionEnd::Reconnect(_)))
    }

    fn take_buffered(&mut self) -> Vec<u8> {
        self.buffered.take().map(|buffered| buffered.bytes).unwrap_or_default()
    }

    fn set_buffered(&mut self, buffered: FlowBuffer) {
        self.buffered = Some(Box::new(buffered));
    }

    /// Frees the released bytes once all of them are written.
    fn compact(&mut self) {
        let Some(buffered) = &mut self.buffered else { return };
        if buffered.sent < buffered.released {
            return;
        }
        buffered.bytes.drain(..buffered.released.min(buffered.bytes.len()));
        (buffered.sent, buffered.released) = (0, 0);
        if buffered.bytes.is_empty() && buffered.end.is_none() {
            self.buffered = None;
        } else {
            buffered.bytes.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// There is one task for each client, and a proxy may have ten thousand clients.
    #[test]
    fn an_idle_session_is_small() {
        assert!(size_of::<DedicatedTask>() <= 288, "{} bytes", size_of::<DedicatedTask>());
        assert!(size_of::<ClientSlot>() <= 80, "{} bytes", size_of::<ClientSlot>());
    }
}
