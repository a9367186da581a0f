//! Requests that wait for the end of a hold, and replies that waited for copies (`--sync-replicas`) for too long, or whose
//! master was replaced meanwhile.

use std::task::{Poll, ready};

use super::{ChunkState, PooledSession, SessionEnd};
use crate::copies::MarkerWait;
use crate::front::parted::ReconnectReason;
use crate::front::pass::{Direction, ForwardFilter, ForwardPermit};
use crate::ledger::CloseReason;
use crate::socket;

impl PooledSession {
    /// Whether there is a request of the client that was not sent, and no reply is outstanding.
    pub(super) fn has_only_unsent_requests(&self) -> bool {
        let nothing_sent = matches!(self.chunk_state, ChunkState::Idle | ChunkState::Queued);
        nothing_sent && !self.input.is_empty() && self.replies.is_empty()
    }

    /// The client gets errors instead of the replies to writes. Returns the end of the session, if it may not continue.
    pub(super) fn send_unconfirmed_errors(&mut self, held: bool) -> Option<SessionEnd> {
        let (errors, consumed) = self.session.state.replace_unconfirmed(&self.replies, held);
        let is_complete =
            consumed == self.replies.len() && self.chunk_state == ChunkState::Answered;
        let sent = socket::send(&self.session.client, &errors).unwrap_or(0);
        if !is_complete || sent < errors.len() {
            return Some(SessionEnd::Cut(CloseReason::Outstanding));
        }
        self.replies.clear();
        self.finish_chunk();
        None
    }

    /// The master that sent these replies was replaced.
    pub(super) fn poll_unconfirmed_replies(&mut self) -> Poll<SessionEnd> {
        let worker = self.session.worker();
        let shared = worker.shared();
        let now = worker.now();
        if self.marker_wait.is_none() && shared.routes.stamp().syncs_replicas() {
            let size = self.replies.len();
            self.marker_wait = Some(MarkerWait::new(
                shared.markers.next_marker(),
                now,
                &worker.unconfirmed_bytes,
                size,
            ));
        }
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        let since = self.marker_wait.as_ref().map_or(now, |marker_wait| marker_wait.since);
        let is_confirmed = match &self.marker_wait {
            Some(marker_wait) => {
                ready!(filter.poll_confirmed_by_successor(marker_wait.marker, since))
            }
            None => true,
        };
        self.marker_wait = None;
        if is_confirmed {
            // The old master may have refused requests that the next one can execute.
            let permit = ForwardPermit { now: since, held: true, sync_replicas: false };
            return Poll::Ready(match self.write_replies(&permit) {
                Poll::Ready(end) => {
                    end.unwrap_or(SessionEnd::Reconnect(ReconnectReason::MasterChanged))
                }
                Poll::Pending => SessionEnd::Cut(CloseReason::Outstanding),
            });
        }
        let end = self.send_unconfirmed_errors(false);
        Poll::Ready(end.unwrap_or_else(|| self.session.end_after_unconfirmed(self.generation)))
    }
}
