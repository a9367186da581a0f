//! How a session leaves its shared connections.

use std::task::Poll;

use super::{Core, End, Progress, piece};
use crate::back::{Connection, Own};
use crate::front::parted::{Leftover, Parted};
use crate::front::{moving, pass};
use crate::ledger::Why;

impl Core {
    /// The rest of the piece goes to the session's own connection.
    pub(super) fn ask_again(&mut self) -> End {
        let piece = self.input.get(..self.piece).unwrap_or_default();
        if !self.session.ledger.undo(Some(piece)) {
            return End::Cut(Why::Outstanding);
        }
        End::Part(Parted::Again)
    }

    /// The route has changed. The replies of the old master still go out if the next one has all that it had. Otherwise
    /// it can have stated, in a switchover, that it did not execute the requests. Any other reply is lost, and the
    /// session with it.
    pub(super) fn outdated(&mut self) -> Poll<End> {
        // What was sent to the client, or taken back, cannot be decided again.
        if let Progress::Over(
            end @ (End::Crowded(_)
            | End::Cut(_)
            | End::Part(Parted::Undone | Parted::Again | Parted::Shared(Some(Own::Slow)))),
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
                return Poll::Ready(End::Part(Parted::Undone));
            }
            return Poll::Ready(End::Cut(Why::Outstanding));
        }
        Poll::Ready(End::Part(Parted::Outdated))
    }

    pub(super) fn end(mut self, end: End) {
        self.session.seat.leave();
        let has_own = self.session.seat.has_own();
        let goes_alone = matches!(end, End::Part(Parted::Shared(why)) if has_own || why.is_some());
        let own = self.share.leave(goes_alone);
        match end {
            End::Part(parted) => self.part(parted, own),
            End::Crowded(owed) => {
                let behind = piece::requests(self.input.get(self.piece..).unwrap_or_default());
                self.session.close(End::Crowded(owed + behind.count() as u64));
            }
            end => self.session.close(end),
        }
    }

    /// Continues on the connection that only this client has used, or gets another one.
    fn part(self, parted: Parted, own: Option<Connection>) {
        let Core { mut session, generation, input: mut tail, piece, replies, .. } = self;
        if session.seat.has_own() && own.is_none() {
            // The next connection does not know what was written on the last one.
            session.ledger.writes_shared();
        }
        match parted {
            Parted::Shared(Some(why)) => session.seat.give_own(why),
            Parted::Undone | Parted::Again => {
                session.seat.give_own(if parted == Parted::Again {
                    Own::Large
                } else {
                    Own::Moved
                });
                // The session state has these requests.
                tail.drain(..piece);
            }
            _ => {}
        }
        let left = Leftover { session, generation, tail, owed: replies.into_boxed_slice(), parted };
        match own {
            Some(own) => left.start(own, Vec::new(), true),
            None => moving::outlive(left),
        }
    }
}
