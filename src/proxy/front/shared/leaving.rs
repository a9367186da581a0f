//! How a session leaves its shared connections.

use std::task::Poll;

use super::{ChunkState, PooledSession, SessionEnd, piece};
use crate::back::{DedicatedReason, Upstream};
use crate::front::parted::{ReconnectReason, WaitingSession};
use crate::front::{moving, pass};
use crate::ledger::CloseReason;

impl PooledSession {
    /// The rest of the piece goes to the session's own connection.
    pub(super) fn retry_on_dedicated(&mut self) -> SessionEnd {
        let chunk_len = self.input.get(..self.chunk_len).unwrap_or_default();
        if !self.session.state.prepare_retry(Some(chunk_len)) {
            return SessionEnd::Cut(CloseReason::Outstanding);
        }
        SessionEnd::Reconnect(ReconnectReason::ReplyTooLarge)
    }

    /// The route has changed. The replies of the old master still go out if the next one has all that it had. Otherwise
    /// it can have stated, in a switchover, that it did not execute the requests. Any other reply is lost, and the
    /// session with it.
    pub(super) fn poll_master_change(&mut self) -> Poll<SessionEnd> {
        // What was sent to the client, or taken back, cannot be decided again.
        if let ChunkState::Ended(
            end @ (SessionEnd::OverUserLimit(_)
            | SessionEnd::Cut(_)
            | SessionEnd::Reconnect(
                ReconnectReason::NotExecuted
                | ReconnectReason::ReplyTooLarge
                | ReconnectReason::SwitchUpstream(Some(DedicatedReason::Slow)),
            )),
        ) = self.chunk_state
        {
            return Poll::Ready(end);
        }
        if self.chunk_state == ChunkState::Answered {
            let worker = self.session.slot.worker();
            if self.marker_wait.is_some()
                || worker.shared().routes.is_lossless_since(self.generation)
            {
                return self.poll_unconfirmed_replies();
            }
            let decision =
                pass::inspect_master_replies(worker, &mut self.session.state, &self.replies, true);
            if decision.not_executed && decision.released == 0 {
                self.replies.clear();
                return Poll::Ready(SessionEnd::Reconnect(ReconnectReason::NotExecuted));
            }
            return Poll::Ready(SessionEnd::Cut(CloseReason::Outstanding));
        }
        Poll::Ready(SessionEnd::Reconnect(ReconnectReason::MasterChanged))
    }

    pub(super) fn finish(mut self, end: SessionEnd) {
        self.session.slot.unregister_task();
        let has_dedicated = self.session.slot.has_dedicated();
        let needs_dedicated = matches!(end, SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(dedicated_reason)) if has_dedicated || dedicated_reason.is_some());
        let dedicated = self.pool_handle.leave(needs_dedicated);
        match end {
            SessionEnd::Reconnect(reason) => self.reconnect(reason, dedicated),
            SessionEnd::OverUserLimit(outstanding) => {
                let unsent =
                    piece::complete_requests(self.input.get(self.chunk_len..).unwrap_or_default());
                self.session.close(SessionEnd::OverUserLimit(outstanding + unsent.count() as u64));
            }
            end => self.session.close(end),
        }
    }

    /// Continues on the connection that only this client has used, or gets another one.
    fn reconnect(self, reason: ReconnectReason, dedicated: Option<Upstream>) {
        let PooledSession {
            mut session,
            generation,
            input: mut unsent_requests,
            chunk_len,
            replies,
            ..
        } = self;
        if session.slot.has_dedicated() && dedicated.is_none() {
            // The next connection does not know what was written on the last one.
            session.state.record_shared_write();
        }
        match reason {
            ReconnectReason::SwitchUpstream(Some(dedicated_reason)) => {
                session.slot.set_dedicated(dedicated_reason)
            }
            ReconnectReason::NotExecuted | ReconnectReason::ReplyTooLarge => {
                session.slot.set_dedicated(if reason == ReconnectReason::ReplyTooLarge {
                    DedicatedReason::Large
                } else {
                    DedicatedReason::Moved
                });
                // The session state has these requests.
                unsent_requests.drain(..chunk_len);
            }
            _ => {}
        }
        let waiting = WaitingSession {
            session,
            generation,
            unsent_requests,
            unsent_replies: replies.into_boxed_slice(),
            reason,
        };
        match dedicated {
            Some(dedicated) => waiting.start(dedicated, Vec::new(), true),
            None => moving::move_session(waiting),
        }
    }
}
