//! Requests that wait for the end of a hold, and replies that still wait for copies (`--sync-replicas`) when their master is
//! replaced.

use std::task::Poll;

use super::{End, Link};
use crate::election::Time;
use crate::proxy::front::parted::Parted;
use crate::proxy::front::pass::{Fault, Pass, Permit, Stop, Way};
use crate::proxy::ledger::Why;
use crate::proxy::socket;

/// What becomes of waiting replies.
pub(super) enum Settled {
    /// None wait any longer.
    Done,
    /// They wait for the next master, or for its copies.
    Waits,
    /// The session ends like this.
    Over(End),
}

impl Link {
    /// Whether there is a request of the client that was not sent, and no reply is outstanding.
    pub(super) fn only_waits(&self) -> bool {
        let is_sent = || matches!(socket::peek_now(&self.session.client), Ok(1..));
        self.is_at_rest() && (!self.up.is_empty() || is_sent())
    }

    /// They go out when the copies of the next master have what they show. Otherwise the client gets errors.
    pub(super) fn settle_waiting(&mut self) -> Settled {
        let Some((number, since)) = self.down.waits() else { return Settled::Done };
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        match pass.ask_next_copies(number, since) {
            Poll::Ready(true) => self.release(since),
            Poll::Pending => Settled::Waits,
            Poll::Ready(false) if pass.shows_messages(&self.session.ledger) => {
                Settled::Over(End::Cut(Why::Subscribed))
            }
            Poll::Ready(false) => match self.down.take_unconfirmed(&mut self.session.ledger) {
                Some(errors) => Settled::Over(self.tell_unconfirmed(&errors)),
                None => Settled::Done,
            },
        }
    }

    /// Releases replies of an old master that came before this time, and sends what the client takes at once.
    pub(super) fn release(&mut self, since: Time) -> Settled {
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
        let end = self.flush().or_else(|| match verdict.stop? {
            Stop::Undone => Some(self.part(Parted::Undone)),
            _ if self.down.has_released() => Some(End::Cut(Why::Outstanding)),
            stop => self.after_down(Err(Fault::Stop(stop))),
        });
        end.map_or(Settled::Done, Settled::Over)
    }

    /// Sends released replies, as far as the client takes them now. Returns the end of the session, if the client is gone.
    pub(super) fn flush(&mut self) -> Option<End> {
        let (mut said, clear) = self.down.take();
        let Ok(sent) = socket::send(&self.session.client, &said[..clear]) else {
            return Some(End::Client);
        };
        self.session.worker().tally().down.add(sent as u64);
        self.down.put(said.split_off(sent), clear - sent, None);
        None
    }

    /// The next master may lack what the replies show. The client gets errors instead, so that it does not
    /// send the same again, and continues if it may.
    fn tell_unconfirmed(&mut self, errors: &[u8]) -> End {
        if !self.tell(errors) {
            return End::Cut(Why::Outstanding);
        }
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        let moves = pass.may_continue(&self.session.ledger, self.session.last_reply);
        // A reset could overtake what was sent.
        if moves { self.part(Parted::Outdated) } else { End::Drained }
    }

    /// Sends this to the client; `false`: it does not take it at once.
    fn tell(&self, bytes: &[u8]) -> bool {
        let sent = socket::send(&self.session.client, bytes).unwrap_or(0);
        self.session.worker().tally().down.add(sent as u64);
        sent == bytes.len()
    }
}
