//! How a session leaves its master.

use std::task::{Context, Poll, ready};

use tokio::net::TcpStream;

use super::{End, Link};
use crate::front::parted::{Leftover, Parted};
use crate::front::pass;
use crate::ledger::{Change, Why};
use crate::socket;

impl Link {
    /// Why the session cannot continue on another master, if data is in transit.
    pub(super) fn stuck(&self) -> Option<Why> {
        let why = if self.up.is_committed() || self.up.done || self.down.done {
            Why::HalfRequest
        } else if !self.down.is_released() {
            Why::Outstanding
        } else {
            return None;
        };
        // The session state may know a more specific reason.
        Some(self.session.ledger.may_move(Change::Planned).err().unwrap_or(why))
    }

    pub(super) fn part(&self, parted: Parted) -> End {
        self.stuck().map_or(End::Part(parted), End::Cut)
    }

    /// The route has changed. Data of the old master may have arrived without being inspected. In a
    /// switchover it can state that requests were not executed. Any other data is a reply that the
    /// client will not receive. Pending while the client still waits for replies that the next master confirms, or that the
    /// old one owes.
    pub(super) fn outdated(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        if self.down.is_last() {
            return Poll::Ready(End::Cut(Why::Outstanding));
        }
        let heard = ready!(self.hear_late(cx));
        Poll::Ready(heard.err().unwrap_or_else(|| self.leave_master()))
    }

    fn leave_master(&mut self) -> End {
        let owed = self.session.ledger.may_move(Change::Planned).err();
        if let Some(why @ (Why::Blocked | Why::Outstanding)) = owed
            && (why == Why::Blocked || self.session.ledger.may_be_undone())
        {
            let said = self.last_words();
            if self.session.ledger.lapse(&said) {
                return self.part(Parted::Undone);
            }
            let down =
                pass::hear(self.session.seat.worker(), &mut self.session.ledger, &said, true);
            if down.undone && down.send == 0 {
                return self.part(Parted::Undone);
            }
            if !said.is_empty() {
                return End::Cut(why);
            }
        }
        self.part(Parted::Outdated)
    }

    /// Takes data of the master that was not inspected.
    fn last_words(&mut self) -> Vec<u8> {
        let (mut released, clear) = self.down.take();
        let mut said = released.split_off(clear);
        self.down.put(released, clear, None);
        let mut buffer = self.session.worker().buffer.borrow_mut();
        let received = socket::recv_now(&self.master, &mut buffer).unwrap_or(0);
        said.extend_from_slice(buffer.get(..received).unwrap_or_default());
        said
    }

    /// The session, and its connection to the master.
    pub(super) fn into_leftover(mut self, parted: Parted) -> (Leftover, TcpStream) {
        let left = Leftover {
            session: self.session,
            generation: self.generation,
            tail: self.up.take().0,
            owed: self.down.take().0.into_boxed_slice(),
            parted,
        };
        (left, self.master)
    }
}
