//! Replies of the old master that come after a switchover.
//!
//! A hold waits for replies for 50 ms at most (ELECTION 6.2). On a busy machine some come later. Only their clients
//! wait for them; all others already use the next master.

use std::task::{Context, Poll, ready};

use super::waiting::{LATE_REPLIES_DONE, LateReplyPoll};
use super::{RelayState, SessionEnd};
use crate::copies::MarkerWait;
use crate::ledger::{CloseReason, MasterChangeKind};
use crate::socket;
use crate::worker::TaskFlag;

impl RelayState {
    /// Passes on the replies that wait for copies. Then what the old master still owes, if the next one has all that it had.
    pub(super) fn poll_late_replies(&mut self, cx: &mut Context<'_>) -> LateReplyPoll {
        ready!(self.poll_unconfirmed_replies())?;
        let worker = self.session.worker().clone();
        let is_lossless = worker.shared().routes.is_lossless_since(self.generation);
        if !is_lossless || self.requests.is_committed() {
            return LATE_REPLIES_DONE;
        }
        let mut has_uninspected = !self.replies.is_all_released();
        while self.expects_late_replies() {
            if std::mem::take(&mut has_uninspected) {
                ready!(self.forward_late_replies())?;
                continue;
            }
            if self.replies.has_released() {
                // The client reads slowly.
                if self.session.client.poll_write_ready(cx).is_pending() {
                    return self.wait_for_late_replies();
                }
                self.flush_replies()?;
                continue;
            }
            match self.upstream.poll_read_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return LATE_REPLIES_DONE,
                Poll::Pending => return self.wait_for_late_replies(),
            }
            let mut buffer = worker.buffer.borrow_mut();
            match socket::recv(&self.upstream, &mut buffer) {
                Ok(0) => return LATE_REPLIES_DONE,
                Ok(received) => {
                    let (mut bytes, _) = self.replies.take();
                    bytes.extend_from_slice(&buffer[..received]);
                    self.replies.put_back(bytes, 0, None);
                    has_uninspected = true;
                }
                Err(error) if socket::is_retryable(&error) => {}
                Err(_) => return LATE_REPLIES_DONE,
            }
        }
        LATE_REPLIES_DONE
    }

    /// Passes on what was received, when enough copies have what it shows.
    fn forward_late_replies(&mut self) -> LateReplyPoll {
        let worker = self.session.worker().clone();
        let (shared, now) = (worker.shared(), worker.now());
        if !shared.routes.stamp().syncs_replicas() {
            return Poll::Ready(self.release_replies(now));
        }
        let (bytes, released) = self.replies.take();
        let marker_wait = MarkerWait::new(
            shared.markers.next_marker(),
            now,
            &worker.unconfirmed_bytes,
            bytes.len(),
        );
        self.replies.put_back(bytes, released, Some(marker_wait));
        self.poll_unconfirmed_replies()
    }

    /// Whether replies are outstanding, and the session may continue elsewhere when they have come.
    fn expects_late_replies(&self) -> bool {
        let movable = self.session.state.check_move(MasterChangeKind::Switchover);
        self.session.state.outstanding() > 0
            && matches!(
                movable,
                Err(CloseReason::Outstanding | CloseReason::Blocked | CloseReason::Transaction)
            )
    }

    fn wait_for_late_replies(&self) -> LateReplyPoll {
        let slot = &self.session.slot;
        // The first call also forgets what an earlier session has left in this slot.
        let timed_out = slot.set_flag(TaskFlag::LateReplyTimeout, false);
        if slot.set_flag(TaskFlag::AwaitsLateReplies, true) {
            slot.worker().start_late_reply_timer(slot.task_id());
        } else if timed_out {
            return Poll::Ready(Err(SessionEnd::Cut(CloseReason::Outstanding)));
        }
        Poll::Pending
    }
}
