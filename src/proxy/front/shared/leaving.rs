//! How a session leaves its shared connections.

use std::task::Poll;

use super::{Core, End, Progress, piece};
use crate::proxy::back::Own;
use crate::proxy::front::parted::{Leftover, Parted};
use crate::proxy::front::pass;
use crate::proxy::front::relay::Relay;
use crate::proxy::front::session;
use crate::proxy::ledger::Why;
use crate::proxy::socket;

impl Core {
    /// The rest of the piece goes to the session's own connection.
    pub(super) fn ask_again(&mut self) -> End {
        let piece = self.input.get(..self.piece).unwrap_or_default();
        if !self.session.ledger.undo(Some(piece)) {
            return End::Cut(Why::Outstanding);
        }
        End::Part(Parted::Again, Some(Own::Large))
    }

    /// The route has changed. The replies of the old master still go out if the next one has all that it had. Otherwise
    /// it can have stated, in a switchover, that it did not execute the requests. Any other reply is lost, and the
    /// session with it.
    pub(super) fn outdated(&mut self) -> Poll<End> {
        // What was sent to the client, or taken back, cannot be decided again.
        if let Progress::Over(
            end @ (End::Crowded(_)
            | End::Cut(_)
            | End::Part(Parted::Undone | Parted::Again, _)
            | End::Part(_, Some(Own::Slow))),
        ) = self.progress
        {
            return Poll::Ready(end);
        }
        if self.progress == Progress::Answered {
            let worker = self.session.seat.worker();
            if self.waits.is_some() || worker.shared().routes.has_whole(self.generation) {
                return self.settle();
            }
            let down = pass::hear(worker, &mut self.session.ledger, &self.replies, true);
            if down.undone && down.send == 0 {
                self.replies.clear();
                return Poll::Ready(End::Part(Parted::Undone, Some(Own::Moved)));
            }
            return Poll::Ready(End::Cut(Why::Outstanding));
        }
        Poll::Ready(End::Part(Parted::Outdated, None))
    }

    pub(super) fn end(mut self, end: End) {
        self.session.seat.leave();
        match end {
            End::Closed => {}
            End::Drained => session::drained(self.session.client, self.session.seat),
            End::Unserved => session::unserved(self.session.client, self.session.seat),
            End::Crowded(owed) => {
                let behind = self.input.get(self.piece..).unwrap_or_default();
                session::crowded(
                    self.session.client,
                    self.session.seat,
                    owed + piece::count(behind),
                );
            }
            End::Cut(why) => {
                self.session.worker().count_cut(why);
                socket::reset_on_close(&self.session.client);
            }
            End::Part(parted, why) => {
                why.into_iter().for_each(|why| self.session.seat.has_own(why));
                let (generation, setup) = (self.generation, self.setup.take());
                let left = self.into_leftover(parted);
                match setup.filter(|_| parted == Parted::Shared && why.is_some()) {
                    // This connection is as if only this client had used it.
                    Some(master) => {
                        let relay = Relay::resume(left, Vec::new(), *master, generation);
                        tokio::task::spawn_local(relay);
                    }
                    None => session::outlive(left),
                }
            }
        }
    }

    fn into_leftover(mut self, parted: Parted) -> Leftover {
        if matches!(parted, Parted::Undone | Parted::Again) {
            // The session state has these requests.
            self.input.drain(..self.piece);
        }
        Leftover {
            session: self.session,
            generation: self.generation,
            tail: self.input,
            owed: self.replies.into_boxed_slice(),
            parted,
        }
    }
}
