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

use super::end::End;
use super::flow::{Flow, Road, TURN};
use super::parted::{Leftover, Parted, Session};
use super::pass::{Pass, Way};
use super::shared::streak;
use super::{end, moving, notices};
use crate::back::{Connection, Own};
use crate::ledger::{Change, Why};
use crate::socket;
use crate::worker::Flag;

/// A half-closed session ends after this many checks (every 10 s) without data.
const IDLE_SWEEPS: u8 = 6;

/// A session with a master. It ends with either side, or with its generation.
pub(crate) struct Relay {
    /// `None` after the end.
    link: Option<Link>,
}

struct Link {
    session: Session,
    master: TcpStream,
    up: Flow,
    down: Flow,
    generation: u64,
    sweeps: u8,
    idle: u8,
    /// The client does not accept replies any longer.
    deaf: bool,
}

impl Relay {
    /// Creates a relay on this connection. See [`Leftover::start`].
    pub(super) fn new(left: Leftover, master: TcpStream, again: Vec<u8>, unread: bool) -> Relay {
        let Leftover { mut session, generation, tail, owed, parted } = left;
        if !session.seat.has_own() {
            session.seat.give_own(Own::Mode);
        }
        let worker = session.seat.worker();
        if parted != Parted::New && worker.shared().routes.stamp().awaits_copies() {
            session.ledger.await_all();
        }
        worker.count_waiting(0, session.ledger.waiting());
        let up = Flow::new([&again[..], &tail].concat(), again.len(), unread);
        let (clear, sweeps) = (owed.len(), worker.sweeps());
        let down = Flow::new(owed.into_vec(), clear, false);
        let link = Link { session, master, up, down, generation, sweeps, idle: 0, deaf: false };
        Relay { link: Some(link) }
    }
}

impl Future for Relay {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let relay = self.get_mut();
        let Some(link) = &mut relay.link else { return Poll::Ready(()) };
        let waited = link.session.ledger.waiting();
        let end = link.turn(cx);
        link.session.worker().count_waiting(waited, link.session.ledger.waiting());
        link.session.account(Some(&link.master));
        let end = ready!(end);
        if let Some(link) = relay.link.take() {
            link.end(end);
        }
        Poll::Ready(())
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some(link) = &self.link {
            // The worker is shutting down.
            socket::reset_on_close(&link.master);
            socket::reset_on_close(&link.session.client);
            link.leave();
        }
    }
}

impl Link {
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        self.session.seat.enrol(cx.waker());
        let is_current =
            self.session.worker().shared().routes.stamp().generation() == self.generation;
        match if is_current { ready!(self.forward(cx)) } else { End::Part(Parted::Outdated) } {
            End::Part(Parted::Outdated) => self.outdated(cx),
            End::Part(Parted::Undone) => Poll::Ready(self.part(Parted::Undone)),
            end => Poll::Ready(end),
        }
    }

    /// Moves the data of both directions, while the master is the current one.
    fn forward(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        if !notices::follow_hold(&self.session, || self.only_waits()) {
            return Poll::Ready(End::Client);
        }
        // Replies come first, so that data that a master sent before its connection broke is
        // delivered.
        if !self.down.done
            && let Poll::Ready(done) = self.poll_down(cx)
            && let Some(end) = self.after_down(done)
        {
            return Poll::Ready(end);
        }
        if !self.up.done
            && !self.has_had_its_turn()
            && let Poll::Ready(done) = self.poll_up(cx)
            && let Some(end) = self.after_up(done)
        {
            return Poll::Ready(end);
        }
        match (self.up.done, self.down.done) {
            (true, _) if self.is_answered() => Poll::Ready(End::Complete),
            (true, true) => Poll::Ready(End::Complete),
            (false, false) if self.is_drained() => Poll::Ready(End::Drained),
            (false, false) if self.may_share() => Poll::Ready(End::Part(Parted::Shared(None))),
            (false, false) => Poll::Pending,
            _ => self.half_closed(),
        }
    }

    fn poll_down(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        let (from, to, ledger) = (&self.master, &self.session.client, &mut self.session.ledger);
        let last = &mut self.session.last_reply;
        self.down.poll(cx, &mut Road { from, to, pass, ledger, last, turn: TURN })
    }

    fn poll_up(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        let turn = if self.takes_turns() { turns::BYTES } else { TURN };
        let pass = Pass::new(&self.session.seat, self.generation, Way::Requests);
        let (from, to, ledger) = (&self.session.client, &self.master, &mut self.session.ledger);
        // Only replies count for the age of a session.
        let last = &mut Time(0);
        self.up.poll(cx, &mut Road { from, to, pass, ledger, last, turn })
    }

    fn after_down(&mut self, done: Result<(), End>) -> Option<End> {
        match done {
            Ok(()) if self.session.ledger.has_quit() => return Some(End::Complete),
            Ok(()) | Err(End::Master) if self.may_outlive_master() => {
                return Some(End::Part(Parted::Lost));
            }
            // If both directions are done, closing the socket signals the end.
            Ok(()) if self.up.done => {}
            Ok(()) => socket::shutdown_write(&self.session.client),
            // Requests that the client sent before it closed still go to the master.
            Err(End::Client) if !self.up.done => (self.down, self.deaf) = (Flow::default(), true),
            Err(end) => return Some(end),
        }
        self.down.done = true;
        None
    }

    fn after_up(&mut self, done: Result<(), End>) -> Option<End> {
        match done {
            Ok(()) if self.deaf => return Some(End::Client),
            Ok(()) if self.is_answered() => return Some(End::Complete),
            // The side that closes first keeps its port for a minute. A reset after the last reply
            // avoids that, and no request is unread at that point.
            Ok(()) if self.session.ledger.waits() || self.down.done => {
                socket::shutdown_write(&self.master)
            }
            Ok(()) => self.session.worker().wait_for_last_replies(self.session.seat.slot()),
            // The master may have sent a reply before that. The end of its data ends the session.
            Err(End::Master) if !self.down.done => self.up = Flow::default(),
            Err(end) => return Some(end),
        }
        self.up.done = true;
        None
    }

    /// One direction has ended. The other one continues as long as it makes progress. Otherwise a
    /// peer that vanished, or a client that never closes after its master did, would stay forever.
    fn half_closed(&mut self) -> Poll<End> {
        let worker = self.session.worker();
        if self.up.done && self.session.seat.set(Flag::Late, false) {
            socket::shutdown_write(&self.master);
        }
        self.session.seat.set(Flag::HalfClosed, true);
        if worker.sweeps() != self.sweeps {
            self.sweeps = worker.sweeps();
            let moved = self.up.take_moved() | self.down.take_moved();
            self.idle = if moved { 0 } else { self.idle + 1 };
        }
        if self.idle > IDLE_SWEEPS { Poll::Ready(End::Client) } else { Poll::Pending }
    }

    /// Whether the master has answered all requests, and the client has received the answers.
    fn is_answered(&self) -> bool {
        self.down.is_empty() && self.session.ledger.is_answered()
    }

    /// Whether no reply is outstanding, now or later.
    fn is_at_rest(&self) -> bool {
        self.down.is_empty()
            && self.session.ledger.is_settled()
            && self.session.ledger.may_move(Change::Planned).is_ok()
    }

    /// Whether the session can wait without a master, and possibly continue with another one.
    fn may_outlive_master(&self) -> bool {
        self.stuck().is_none()
            && self.is_at_rest()
            && self.session.worker().shared().settings.move_sessions
    }

    /// Whether the next requests can be shared: the last ones were ordinary, and their replies prove that they were executed.
    fn may_share(&self) -> bool {
        let ledger = &self.session.ledger;
        streak::is_complete(&self.session.seat)
            && self.up.is_empty()
            && self.stuck().is_none()
            && self.is_at_rest()
            && ledger.may_share()
            && !ledger.is_early()
    }

    /// Whether this node stops, or a redirected reader is to be disconnected, and no request is
    /// outstanding or incomplete.
    fn is_drained(&self) -> bool {
        self.session.seat.is_sent_away()
            && self.up.is_empty()
            && self.down.is_empty()
            && self.stuck().is_none()
            && match self.session.ledger.may_move(Change::Planned) {
                Ok(()) | Err(Why::Script) => true,
                Err(Why::Tracking) => self.session.ledger.is_settled(),
                Err(_) => false,
            }
    }

    fn end(self, end: End) {
        self.leave();
        match end {
            // Data in transit to the client is still delivered. Then the connection closes.
            End::Complete | End::Client if self.session.ledger.is_answered() => {
                socket::reset_on_close(&self.master);
            }
            End::Complete | End::Master => {}
            // The client is gone, but its requests still have to be executed.
            End::Client => end::finish(self.master, self.session.seat),
            End::Part(parted @ Parted::Shared(_)) => {
                self.session.seat.meter().streak.set(0);
                let (left, own) = self.into_leftover(parted);
                left.start(Connection::shared(Some(own)), Vec::new(), true);
            }
            End::Part(parted) => {
                socket::reset_on_close(&self.master);
                moving::outlive(self.into_leftover(parted).0);
            }
            End::Cut(_) | End::Drained | End::Unserved | End::Crowded(_) => {
                socket::reset_on_close(&self.master);
                self.session.close(end);
            }
        }
    }

    /// The worker no longer tracks this relay.
    fn leave(&self) {
        self.session.worker().count_waiting(self.session.ledger.waiting(), 0);
        self.session.seat.leave();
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
