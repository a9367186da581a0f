//! How a session leaves its shared connections.

use std::task::Poll;

use tokio::net::TcpStream;
use tokio::task::spawn_local;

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
        let has_own = self.session.seat.has_own();
        let goes_alone = matches!(end, End::Part(Parted::Shared, why) if has_own || why.is_some());
        // Redis may have closed it (`timeout`).
        let own = self.own.take_if(|own| goes_alone && socket::is_quiet(own));
        self.own.iter().for_each(|unused| socket::reset_on_close(unused));
        match end {
            End::Closed => {}
            End::Drained => session::drained(self.session.client, self.session.seat),
            End::Unserved => session::unserved(self.session.client, self.session.seat),
            End::Crowded(owed) => {
                let behind = self.input.get(self.piece..).unwrap_or_default();
                session::crowded(
                    self.session.client,
                    self.session.seat,
                    owed + piece::requests(behind).count() as u64,
                );
            }
            End::Cut(why) => {
                self.session.worker().count_cut(why);
                socket::reset_on_close(&self.session.client);
            }
            End::Part(parted, why) => self.part(parted, why, own),
        }
    }

    /// Continues on the connection that only this client has used, or gets another one.
    fn part(mut self, parted: Parted, why: Option<Own>, own: Option<Box<TcpStream>>) {
        if self.session.seat.has_own() && own.is_none() {
            // The next connection does not know what was written on the last one.
            self.session.ledger.writes_shared();
        }
        why.into_iter().for_each(|why| self.session.seat.give_own(why));
        let generation = self.generation;
        let left = self.into_leftover(parted);
        match own {
            Some(own) => drop(spawn_local(Relay::resume(left, Vec::new(), *own, generation))),
            None => session::outlive(left),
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
