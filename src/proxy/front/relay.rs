//! A relay: forwards data between a client and its master, and ends the session.
//!
//! It is one future, which holds only both sockets and the session state while idle.

mod late;
mod leaving;
mod turns;
mod waiting;

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hive_election::Time;
use tokio::net::TcpStream;

use super::end::SessionEnd;
use super::flow::{DirectionIo, Flow, POLL_BUDGET_BYTES};
use super::parted::{ReconnectReason, Session, WaitingSession};
use super::pass::{Direction, ForwardFilter};
use super::shared::streak;
use super::{end, moving, notices};
use crate::back::{DedicatedReason, Upstream};
use crate::ledger::{CloseReason, MasterChangeKind};
use crate::socket;
use crate::worker::TaskFlag;

/// A half-closed session ends after this many checks (every 10 s) without data.
const MAX_IDLE_SWEEPS: u8 = 6;

/// A session with a master. It ends with either side, or with its generation.
pub(crate) struct Relay {
    /// `None` after the end.
    inner: Option<RelayState>,
}

struct RelayState {
    session: Session,
    upstream: TcpStream,
    requests: Flow,
    replies: Flow,
    generation: u64,
    last_sweep: u8,
    idle_sweeps: u8,
    /// The client does not accept replies any longer.
    discards_replies: bool,
}

impl Relay {
    /// Creates a relay on this connection. See [`WaitingSession::start`].
    pub(super) fn new(
        waiting: WaitingSession,
        upstream: TcpStream,
        retry: Vec<u8>,
        force_read: bool,
    ) -> Relay {
        let WaitingSession { mut session, generation, unsent_requests, unsent_replies, reason } =
            waiting;
        if !session.slot.has_dedicated() {
            session.slot.set_dedicated(DedicatedReason::Mode);
        }
        let worker = session.slot.worker();
        if reason != ReconnectReason::New && worker.shared().routes.stamp().syncs_replicas() {
            session.state.require_confirmation_of_all();
        }
        worker.update_partial_bytes(0, session.state.buffered_bytes());
        let requests = Flow::new([&retry[..], &unsent_requests].concat(), retry.len(), force_read);
        let (released, last_sweep) = (unsent_replies.len(), worker.sweep_count());
        let replies = Flow::new(unsent_replies.into_vec(), released, false);
        let inner = RelayState {
            session,
            upstream,
            requests,
            replies,
            generation,
            last_sweep,
            idle_sweeps: 0,
            discards_replies: false,
        };
        Relay { inner: Some(inner) }
    }
}

impl Future for Relay {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let relay = self.get_mut();
        let Some(inner) = &mut relay.inner else { return Poll::Ready(()) };
        let buffered_before = inner.session.state.buffered_bytes();
        let end = inner.poll_session(cx);
        inner
            .session
            .worker()
            .update_partial_bytes(buffered_before, inner.session.state.buffered_bytes());
        inner.session.report_to_worker(Some(&inner.upstream));
        let end = ready!(end);
        if let Some(inner) = relay.inner.take() {
            inner.finish(end);
        }
        Poll::Ready(())
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some(inner) = &self.inner {
            // The worker is shutting down.
            socket::reset_on_close(&inner.upstream);
            socket::reset_on_close(&inner.session.client);
            inner.unregister();
        }
    }
}

impl RelayState {
    fn poll_session(&mut self, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        self.session.slot.register_task(cx.waker());
        let is_current =
            self.session.worker().shared().routes.stamp().generation() == self.generation;
        match if is_current {
            ready!(self.poll_forward(cx))
        } else {
            SessionEnd::Reconnect(ReconnectReason::MasterChanged)
        } {
            SessionEnd::Reconnect(ReconnectReason::MasterChanged) => self.poll_master_change(cx),
            SessionEnd::Reconnect(ReconnectReason::NotExecuted) => {
                Poll::Ready(self.reconnect_or_cut(ReconnectReason::NotExecuted))
            }
            end => Poll::Ready(end),
        }
    }

    /// Moves the data of both directions, while the master is the current one.
    fn poll_forward(&mut self, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        if !notices::update_hold_notification(&self.session, || self.has_only_unsent_requests()) {
            return Poll::Ready(SessionEnd::ClientGone);
        }
        // Replies come first, so that data that a master sent before its connection broke is
        // delivered.
        if !self.replies.done
            && let Poll::Ready(result) = self.poll_replies(cx)
            && let Some(end) = self.handle_replies_done(result)
        {
            return Poll::Ready(end);
        }
        if !self.requests.done
            && !self.is_over_budget()
            && let Poll::Ready(result) = self.poll_requests(cx)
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
            (false, false) => Poll::Pending,
            _ => self.poll_half_closed(),
        }
    }

    fn poll_replies(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SessionEnd>> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        let (from, to, state) = (&self.upstream, &self.session.client, &mut self.session.state);
        let last_released_at = &mut self.session.last_reply_at;
        self.replies.poll(
            cx,
            &mut DirectionIo {
                from,
                to,
                filter,
                state,
                last_released_at,
                budget: POLL_BUDGET_BYTES,
            },
        )
    }

    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SessionEnd>> {
        let budget =
            if self.is_throttled() { turns::THROTTLED_BUDGET_BYTES } else { POLL_BUDGET_BYTES };
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Requests);
        let (from, to, state) = (&self.session.client, &self.upstream, &mut self.session.state);
        // Only replies count for the age of a session.
        let last_released_at = &mut Time(0);
        self.requests
            .poll(cx, &mut DirectionIo { from, to, filter, state, last_released_at, budget })
    }

    fn handle_replies_done(&mut self, result: Result<(), SessionEnd>) -> Option<SessionEnd> {
        match result {
            Ok(()) if self.session.state.has_quit() => return Some(SessionEnd::Complete),
            Ok(()) | Err(SessionEnd::UpstreamClosed) if self.may_wait_for_master() => {
                return Some(SessionEnd::Reconnect(ReconnectReason::UpstreamLost));
            }
            // If both directions are done, closing the socket signals the end.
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

    fn handle_requests_done(&mut self, result: Result<(), SessionEnd>) -> Option<SessionEnd> {
        match result {
            Ok(()) if self.discards_replies => return Some(SessionEnd::ClientGone),
            Ok(()) if self.is_answered() => return Some(SessionEnd::Complete),
            // The side that closes first keeps its port for a minute. A reset after the last reply
            // avoids that, and no request is unread at that point.
            Ok(()) if self.session.state.needs_eof_forwarded() || self.replies.done => {
                socket::shutdown_write(&self.upstream)
            }
            Ok(()) => self.session.worker().start_late_reply_timer(self.session.slot.task_id()),
            // The master may have sent a reply before that. The end of its data ends the session.
            Err(SessionEnd::UpstreamClosed) if !self.replies.done => {
                self.requests = Flow::default()
            }
            Err(end) => return Some(end),
        }
        self.requests.done = true;
        None
    }

    /// One direction has ended. The other one continues as long as it makes progress. Otherwise a
    /// peer that vanished, or a client that never closes after its master did, would stay forever.
    fn poll_half_closed(&mut self) -> Poll<SessionEnd> {
        let worker = self.session.worker();
        if self.requests.done && self.session.slot.set_flag(TaskFlag::LateReplyTimeout, false) {
            socket::shutdown_write(&self.upstream);
        }
        self.session.slot.set_flag(TaskFlag::HalfClosed, true);
        if worker.sweep_count() != self.last_sweep {
            self.last_sweep = worker.sweep_count();
            let progressed = self.requests.take_progressed() | self.replies.take_progressed();
            self.idle_sweeps = if progressed { 0 } else { self.idle_sweeps + 1 };
        }
        if self.idle_sweeps > MAX_IDLE_SWEEPS {
            Poll::Ready(SessionEnd::ClientGone)
        } else {
            Poll::Pending
        }
    }

    /// Whether the master has answered all requests, and the client has received the answers.
    fn is_answered(&self) -> bool {
        self.replies.is_empty() && self.session.state.is_answered()
    }

    /// Whether no reply is outstanding, now or later.
    fn is_idle(&self) -> bool {
        self.replies.is_empty()
            && self.session.state.is_idle()
            && self.session.state.check_move(MasterChangeKind::Switchover).is_ok()
    }

    /// Whether the session can wait without a master, and possibly continue with another one.
    fn may_wait_for_master(&self) -> bool {
        self.move_blocker().is_none()
            && self.is_idle()
            && self.session.worker().shared().settings.move_sessions
    }

    /// Whether the next requests can be shared: the last ones were ordinary, and their replies prove that they were executed.
    fn may_return_to_pool(&self) -> bool {
        let state = &self.session.state;
        streak::has_enough_poolable_sends(&self.session.slot)
            && self.requests.is_empty()
            && self.move_blocker().is_none()
            && self.is_idle()
            && state.is_poolable()
            && !state.is_request_deferred()
    }

    /// Whether this node stops, or a redirected reader is to be disconnected, and no request is
    /// outstanding or incomplete.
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

    fn finish(self, end: SessionEnd) {
        self.unregister();
        match end {
            // Data in transit to the client is still delivered. Then the connection closes.
            SessionEnd::Complete | SessionEnd::ClientGone if self.session.state.is_answered() => {
                socket::reset_on_close(&self.upstream);
            }
            SessionEnd::Complete | SessionEnd::UpstreamClosed => {}
            // The client is gone, but its requests still have to be executed.
            SessionEnd::ClientGone => end::drain_upstream(self.upstream, self.session.slot),
            SessionEnd::Reconnect(reason @ ReconnectReason::SwitchUpstream(_)) => {
                self.session.slot.stats().poolable_sends.set(0);
                let (waiting, stream) = self.into_waiting(reason);
                waiting.start(Upstream::shared(Some(stream)), Vec::new(), true);
            }
            SessionEnd::Reconnect(reason) => {
                socket::reset_on_close(&self.upstream);
                moving::move_session(self.into_waiting(reason).0);
            }
            SessionEnd::Cut(_)
            | SessionEnd::Drained
            | SessionEnd::MasterBusy
            | SessionEnd::OverUserLimit(_) => {
                socket::reset_on_close(&self.upstream);
                self.session.close(end);
            }
        }
    }

    /// The worker no longer tracks this relay.
    fn unregister(&self) {
        self.session.worker().update_partial_bytes(self.session.state.buffered_bytes(), 0);
        self.session.slot.unregister_task();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A worker keeps one of these for every client: growth is paid ten thousand times.
    #[test]
    fn an_idle_session_is_small() {
        assert!(size_of::<Relay>() <= 288, "{} bytes", size_of::<Relay>());
    }
}
