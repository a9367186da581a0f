//! How a session leaves its master.

use std::task::{Context, Poll, ready};

use tokio::net::TcpStream;

use super::{RelayState, SessionEnd};
use crate::front::parted::{ReconnectReason, WaitingSession};
use crate::front::pass;
use crate::ledger::{CloseReason, MasterChangeKind};
use crate::socket;

impl RelayState {
    /// Why the session cannot continue on another master, if data is in transit.
    pub(super) fn move_blocker(&self) -> Option<CloseReason> {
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

    pub(super) fn reconnect_or_cut(&self, reason: ReconnectReason) -> SessionEnd {
        self.move_blocker().map_or(SessionEnd::Reconnect(reason), SessionEnd::Cut)
    }

    /// The route has changed. Data of the old master may have arrived without being inspected. In a
    /// switchover it can state that requests were not executed. Any other data is a reply that the
    /// client will not receive. Pending while the client still waits for replies that the next master confirms, or that the
    /// old one owes.
    pub(super) fn poll_master_change(&mut self, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        if self.replies.ends_session() {
            return Poll::Ready(SessionEnd::Cut(CloseReason::Outstanding));
        }
        let result = ready!(self.poll_late_replies(cx));
        Poll::Ready(result.err().unwrap_or_else(|| self.leave_master()))
    }

    fn leave_master(&mut self) -> SessionEnd {
        let blocker = self.session.state.check_move(MasterChangeKind::Switchover).err();
        if let Some(reason @ (CloseReason::Blocked | CloseReason::Outstanding)) = blocker
            && (reason == CloseReason::Blocked || self.session.state.may_be_retried())
        {
            let uninspected = self.take_uninspected_replies();
            if self.session.state.accept_block_timeout(&uninspected) {
                return self.reconnect_or_cut(ReconnectReason::NotExecuted);
            }
            let decision = pass::inspect_master_replies(
                self.session.slot.worker(),
                &mut self.session.state,
                &uninspected,
                true,
            );
            if decision.not_executed && decision.released == 0 {
                return self.reconnect_or_cut(ReconnectReason::NotExecuted);
            }
            if !uninspected.is_empty() {
                return SessionEnd::Cut(reason);
            }
        }
        self.reconnect_or_cut(ReconnectReason::MasterChanged)
    }

    /// Takes data of the master that was not inspected.
    fn take_uninspected_replies(&mut self) -> Vec<u8> {
        let (mut released, released_len) = self.replies.take();
        let mut uninspected = released.split_off(released_len);
        self.replies.put_back(released, released_len, None);
        let mut buffer = self.session.worker().buffer.borrow_mut();
        let received = socket::recv_now(&self.upstream, &mut buffer).unwrap_or(0);
        uninspected.extend_from_slice(buffer.get(..received).unwrap_or_default());
        uninspected
    }

    /// The session, and its connection to the master.
    pub(super) fn into_waiting(mut self, reason: ReconnectReason) -> (WaitingSession, TcpStream) {
        let waiting = WaitingSession {
            session: self.session,
            generation: self.generation,
            unsent_requests: self.requests.take().0,
            unsent_replies: self.replies.take().0.into_boxed_slice(),
            reason,
        };
        (waiting, self.upstream)
    }
}
