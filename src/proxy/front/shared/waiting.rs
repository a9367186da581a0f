//! Requests that wait for the end of a hold, and replies that waited for copies (`--sync-replicas`) for too long, or whose
//! master was replaced meanwhile.

use std::task::{Poll, ready};

use super::{Core, End, Progress};
use crate::copies::Waits;
use crate::front::parted::Parted;
use crate::front::pass::{Pass, Permit, Way};
use crate::ledger::Why;
use crate::socket;

impl Core {
    /// Whether there is a request of the client that was not sent, and no reply is outstanding.
    pub(super) fn only_waits(&self) -> bool {
        let nothing_sent = matches!(self.progress, Progress::Idle | Progress::Waits);
        nothing_sent && !self.input.is_empty() && self.replies.is_empty()
    }

    /// The client gets errors instead of the replies to writes. Returns the end of the session, if it may not continue.
    pub(super) fn deny(&mut self, held: bool) -> Option<End> {
        let (errors, taken) = self.session.ledger.unconfirmed(&self.replies, held);
        let is_whole = taken == self.replies.len() && self.progress == Progress::Answered;
        let sent = socket::send(&self.session.client, &errors).unwrap_or(0);
        if !is_whole || sent < errors.len() {
            return Some(End::Cut(Why::Outstanding));
        }
        self.replies.clear();
        self.finish();
        None
    }

    /// The master that sent these replies was replaced.
    pub(super) fn settle(&mut self) -> Poll<End> {
        let worker = self.session.worker();
        let shared = worker.shared();
        let now = worker.now();
        if self.waits.is_none() && shared.routes.stamp().awaits_copies() {
            let size = self.replies.len();
            self.waits = Some(Waits::new(shared.copies.number(), now, &worker.held, size));
        }
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        let since = self.waits.as_ref().map_or(now, |waits| waits.since);
        let goes_out = match &self.waits {
            Some(waits) => ready!(pass.ask_next_copies(waits.number, since)),
            None => true,
        };
        self.waits = None;
        if goes_out {
            // The old master may have refused requests that the next one can execute.
            let permit = Permit { now: since, held: true, awaits: false };
            return Poll::Ready(match self.answer(&permit) {
                Poll::Ready(end) => end.unwrap_or(End::Part(Parted::Outdated)),
                Poll::Pending => End::Cut(Why::Outstanding),
            });
        }
        let end = self.deny(false);
        Poll::Ready(end.unwrap_or_else(|| self.session.after_unconfirmed(self.generation)))
    }
}
