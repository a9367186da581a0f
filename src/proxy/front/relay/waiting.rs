//! Requests that wait for the end of a hold, and replies that still wait for copies (`--sync-replicas`) when their master is
//! replaced.

use std::task::{Poll, ready};

use hive_election::Time;

use super::{End, Link};
use crate::front::pass::{Pass, Permit, Way};
use crate::ledger::Why;
use crate::socket;

/// What becomes of replies of an old master. Pending while they wait for the next master, or for its copies. An error
/// ends the session.
pub(super) type Settled = Poll<Result<(), End>>;

/// No replies wait any longer.
pub(super) const DONE: Settled = Poll::Ready(Ok(()));

impl Link {
    /// Whether there is a request of the client that was not sent, and no reply is outstanding.
    pub(super) fn only_waits(&self) -> bool {
        let is_sent = || matches!(socket::peek_now(&self.session.client), Ok(1..));
        self.is_at_rest() && (!self.up.is_empty() || is_sent())
    }

    /// They go out when the copies of the next master have what they show. Otherwise the client gets errors.
    pub(super) fn settle_waiting(&mut self) -> Settled {
        let Some((number, since)) = self.down.waits() else { return DONE };
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        Poll::Ready(match ready!(pass.ask_next_copies(number, since)) {
            true => self.release(since),
            false if pass.shows_messages(&self.session.ledger) => Err(End::Cut(Why::Subscribed)),
            false => match self.down.take_unconfirmed(&mut self.session.ledger) {
                Some(errors) => Err(self.tell_unconfirmed(&errors)),
                None => Ok(()),
            },
        })
    }

    /// Releases replies of an old master that came before this time, and sends what the client takes at once.
    pub(super) fn release(&mut self, since: Time) -> Result<(), End> {
        let (mut said, released) = self.down.take();
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        // The old master may have refused requests that the next one can execute.
        let permit = Permit { now: since, held: true, awaits: true };
        let verdict = pass.judge(&mut self.session.ledger, &said[released..], &permit);
        let clear = released + verdict.clear;
        if verdict.stop.is_some() {
            said.truncate(clear);
        }
        self.session.last_reply = self.session.last_reply.max(since);
        self.down.put(said, clear, None);
        self.flush()?;
        match verdict.stop {
            None => Ok(()),
            Some(End::Part(parted)) => Err(self.part(parted)),
            Some(_) if self.down.has_released() => Err(End::Cut(Why::Outstanding)),
            Some(end) => Err(end),
        }
    }

    /// Sends released replies, as far as the client takes them now. Fails if the client is gone.
    pub(super) fn flush(&mut self) -> Result<(), End> {
        let (mut said, clear) = self.down.take();
        let sent = socket::send(&self.session.client, &said[..clear]).map_err(|_| End::Client)?;
        self.session.worker().tally().down.add(sent as u64);
        self.down.put(said.split_off(sent), clear - sent, None);
        Ok(())
    }

    /// The next master may lack what the replies show. The client gets errors instead, so that it does not
    /// send the same again, and continues if it may.
    fn tell_unconfirmed(&mut self, errors: &[u8]) -> End {
        let sent = socket::send(&self.session.client, errors).unwrap_or(0);
        self.session.worker().tally().down.add(sent as u64);
        if sent < errors.len() {
            return End::Cut(Why::Outstanding);
        }
        match self.session.after_unconfirmed(self.generation) {
            End::Part(parted) => self.part(parted),
            end => end,
        }
    }
}
