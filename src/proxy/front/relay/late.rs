//! Replies of the old master that come after a switchover.
//!
//! A hold waits for replies for 50 ms at most (ELECTION 6.2). On a busy machine some come later. Only their clients
//! wait for them; all others already use the next master.

use std::task::{Context, Poll, ready};

use super::waiting::{DONE, Settled};
use super::{End, Link};
use crate::copies::Waits;
use crate::ledger::{Change, Why};
use crate::socket;
use crate::worker::Flag;

impl Link {
    /// Passes on the replies that wait for copies. Then what the old master still owes, if the next one has all that it had.
    pub(super) fn hear_late(&mut self, cx: &mut Context<'_>) -> Settled {
        ready!(self.settle_waiting())?;
        let worker = self.session.worker().clone();
        let is_whole = worker.shared().routes.has_whole(self.generation);
        if !is_whole || self.up.is_committed() {
            return DONE;
        }
        let mut is_news = !self.down.is_released();
        while self.is_owed() {
            if std::mem::take(&mut is_news) {
                ready!(self.pass_late())?;
                continue;
            }
            if self.down.has_released() {
                // The client reads slowly.
                if self.session.client.poll_write_ready(cx).is_pending() {
                    return self.wait_for_late();
                }
                self.flush()?;
                continue;
            }
            match self.master.poll_read_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return DONE,
                Poll::Pending => return self.wait_for_late(),
            }
            let mut buffer = worker.buffer.borrow_mut();
            match socket::recv(&self.master, &mut buffer) {
                Ok(0) => return DONE,
                Ok(received) => {
                    let (mut said, _) = self.down.take();
                    said.extend_from_slice(&buffer[..received]);
                    self.down.put(said, 0, None);
                    is_news = true;
                }
                Err(error) if socket::is_retry(&error) => {}
                Err(_) => return DONE,
            }
        }
        DONE
    }

    /// Passes on what was received, when enough copies have what it shows.
    fn pass_late(&mut self) -> Settled {
        let worker = self.session.worker().clone();
        let (shared, now) = (worker.shared(), worker.now());
        if !shared.routes.stamp().awaits_copies() {
            return Poll::Ready(self.release(now));
        }
        let (said, clear) = self.down.take();
        let waits = Waits::new(shared.copies.number(), now, &worker.held, said.len());
        self.down.put(said, clear, Some(waits));
        self.settle_waiting()
    }

    /// Whether replies are outstanding, and the session may continue elsewhere when they have come.
    fn is_owed(&self) -> bool {
        let why = self.session.ledger.may_move(Change::Planned);
        self.session.ledger.owed() > 0
            && matches!(why, Err(Why::Outstanding | Why::Blocked | Why::Transaction))
    }

    fn wait_for_late(&self) -> Settled {
        let seat = &self.session.seat;
        // The first call also forgets what an earlier session has left in this slot.
        let is_over = seat.set(Flag::Late, false);
        if seat.set(Flag::HearsOut, true) {
            seat.worker().wait_for_last_replies(seat.slot());
        } else if is_over {
            return Poll::Ready(Err(End::Cut(Why::Outstanding)));
        }
        Poll::Pending
    }
}
