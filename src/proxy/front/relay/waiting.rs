//! Requests that wait for the end of a hold, and replies that still wait for copies (`--sync-replicas`) when their master is
//! replaced.

use std::task::{Poll, ready};

use hive_election::Time;

use super::{RelayState, SessionEnd};
use crate::front::pass::{Direction, ForwardFilter, ForwardPermit};
use crate::ledger::CloseReason;
use crate::socket;

/// What becomes of replies of an old master. Pending while they wait for the next master, or for its copies. An error
/// ends the session.
pub(super) type LateReplyPoll = Poll<Result<(), SessionEnd>>;

/// No replies wait any longer.
pub(super) const LATE_REPLIES_DONE: LateReplyPoll = Poll::Ready(Ok(()));

impl RelayState {
    /// Whether there is a request of the client that was not sent, and no reply is outstanding.
    pub(super) fn has_only_unsent_requests(&self) -> bool {
        let client_has_data = || matches!(socket::peek_now(&self.session.client), Ok(1..));
        self.is_idle() && (!self.requests.is_empty() || client_has_data())
    }

    /// They go out when the copies of the next master have what they show. Otherwise the client gets errors.
    pub(super) fn poll_unconfirmed_replies(&mut self) -> LateReplyPoll {
        let Some((marker, since)) = self.replies.awaited_marker() else { return LATE_REPLIES_DONE };
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        Poll::Ready(match ready!(filter.poll_confirmed_by_successor(marker, since)) {
            true => self.release_replies(since),
            false if filter.may_leak_messages(&self.session.state) => {
                Err(SessionEnd::Cut(CloseReason::Subscribed))
            }
            false => match self.replies.take_unconfirmed(&mut self.session.state) {
                Some(errors) => Err(self.send_unconfirmed_errors(&errors)),
                None => Ok(()),
            },
        })
    }

    /// Releases replies of an old master that came before this time, and sends what the client takes at once.
    pub(super) fn release_replies(&mut self, since: Time) -> Result<(), SessionEnd> {
        let (mut bytes, already_released) = self.replies.take();
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        // The old master may have refused requests that the next one can execute.
        let permit = ForwardPermit { now: since, held: true, sync_replicas: true };
        let decision = filter.inspect_and_measure(
            &mut self.session.state,
            &bytes[already_released..],
            &permit,
        );
        let released = already_released + decision.released;
        if decision.end.is_some() {
            bytes.truncate(released);
        }
        self.session.last_reply_at = self.session.last_reply_at.max(since);
        self.replies.put_back(bytes, released, None);
        self.flush_replies()?;
        match decision.end {
            None => Ok(()),
            Some(SessionEnd::Reconnect(reason)) => Err(self.reconnect_or_cut(reason)),
            Some(_) if self.replies.has_released() => {
                Err(SessionEnd::Cut(CloseReason::Outstanding))
            }
            Some(end) => Err(end),
        }
    }

    /// Sends released replies, as far as the client takes them now. Fails if the client is gone.
    pub(super) fn flush_replies(&mut self) -> Result<(), SessionEnd> {
        let (mut bytes, released) = self.replies.take();
        let sent = socket::send(&self.session.client, &bytes[..released])
            .map_err(|_| SessionEnd::ClientGone)?;
        self.session.worker().counters().bytes_down.add(sent as u64);
        self.replies.put_back(bytes.split_off(sent), released - sent, None);
        Ok(())
    }

    /// The next master may lack what the replies show. The client gets errors instead, so that it does not
    /// send the same again, and continues if it may.
    fn send_unconfirmed_errors(&mut self, errors: &[u8]) -> SessionEnd {
        let sent = socket::send(&self.session.client, errors).unwrap_or(0);
        self.session.worker().counters().bytes_down.add(sent as u64);
        if sent < errors.len() {
            return SessionEnd::Cut(CloseReason::Outstanding);
        }
        match self.session.end_after_unconfirmed(self.generation) {
            SessionEnd::Reconnect(reason) => self.reconnect_or_cut(reason),
            end => end,
        }
    }
}
