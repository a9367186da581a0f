//! A client whose requests travel on shared connections.
//!
//! At most one piece of its requests is at the master at a time. So its replies are few, each request is executed
//! after the one before, and between two pieces the session can get a connection of its own or another master.

mod guest;
mod leaving;
mod piece;
pub(super) mod streak;
mod waiting;

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

pub(crate) use guest::Guest;
use piece::Next;

use super::end::End;
use super::notices;
use super::parted::{Leftover, Parted, Session};
use super::pass::{Pass, Permit, Way};
use crate::back::{Master, Own, Share};
use crate::commands::Kind;
use crate::copies::Waits;
use crate::socket;

/// A client that sends more than this at once, in bytes, gets its own connection: several pieces, each after the replies
/// to the one before, would slow it down.
const PIPELINE_MAX: usize = piece::PIECE_MAX;
/// Capacity of buffers that an idle session keeps.
const KEPT: usize = 256;

/// The task of a session. It ends with the client, or when the session continues elsewhere.
pub(crate) struct Sharer(Rc<Guest>);

struct Core {
    session: Session,
    generation: u64,
    waker: Option<Waker>,
    /// Received data. It starts with the current piece.
    input: Vec<u8>,
    /// Length of the piece that is being sent or answered.
    piece: usize,
    kind: Kind,
    /// Complete replies to the piece.
    replies: Vec<u8>,
    /// They wait for copies (`--sync-replicas`).
    waits: Option<Waits>,
    progress: Progress,
    /// Redis serves this client without a login.
    admitted: bool,
    share: Share,
    /// Read without waiting for readiness, until nothing is left.
    unread: bool,
    eof: bool,
    /// The client does not accept replies any longer. Its requests are still executed.
    deaf: bool,
}

/// What happens with the current piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// There is none.
    Idle,
    /// It waits to be sent.
    Waits,
    /// It was sent.
    Sent,
    /// All replies are here.
    Answered,
    /// The rest of the replies is too large, and was dropped.
    TooLarge,
    /// The session ends.
    Over(End),
}

impl Sharer {
    /// Continues a session on shared connections. See [`Leftover::start`].
    pub(super) fn new(left: Leftover, share: Share, unread: bool) -> Sharer {
        Sharer(Rc::new(Guest(RefCell::new(Some(Core {
            // Redis has served it. Whether it accepts what this client has set is to be seen before the next request.
            admitted: left.session.ledger.common().1 > 0,
            session: left.session,
            generation: left.generation,
            waker: None,
            input: left.tail,
            piece: 0,
            kind: Kind::Read,
            replies: Vec::new(),
            waits: None,
            progress: Progress::Idle,
            share,
            unread,
            eof: false,
            deaf: false,
        })))))
    }
}

impl Future for Sharer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut place = self.0.0.borrow_mut();
        let Some(core) = place.as_mut() else { return Poll::Ready(()) };
        let end = core.turn(cx, &self.0);
        core.session.account(None);
        let end = ready!(end);
        let core = place.take();
        drop(place);
        if let Some(core) = core {
            core.end(end);
        }
        Poll::Ready(())
    }
}

impl Drop for Sharer {
    fn drop(&mut self) {
        // Otherwise the worker is shutting down.
        let core = self.0.0.borrow_mut().take();
        if let Some(core) = core {
            socket::reset_on_close(&core.session.client);
            core.session.seat.leave();
        }
    }
}

impl Core {
    fn turn(&mut self, cx: &mut Context<'_>, guest: &Rc<Guest>) -> Poll<End> {
        self.session.seat.enrol(cx.waker());
        self.waker.get_or_insert_with(|| cx.waker().clone());
        loop {
            if self.session.worker().shared().routes.stamp().generation() != self.generation {
                // The connection first reads what the old master has sent, and then reports its end.
                return match self.progress {
                    Progress::Sent => Poll::Pending,
                    _ => self.outdated(),
                };
            }
            if !notices::follow_hold(&self.session, || self.only_waits()) {
                return Poll::Ready(End::Client);
            }
            match self.progress {
                Progress::Over(end) => return Poll::Ready(end),
                Progress::Answered | Progress::TooLarge => {
                    if let Some(end) = ready!(self.deliver()) {
                        return Poll::Ready(end);
                    }
                }
                Progress::Waits | Progress::Sent => {
                    // This also notices that the client has disconnected.
                    ready!(self.read(cx));
                }
                Progress::Idle => {
                    if let Some(end) = self.begin(guest) {
                        return Poll::Ready(end);
                    }
                    if self.progress == Progress::Idle {
                        ready!(self.read(cx));
                    }
                }
            }
        }
    }

    /// Starts to send the next piece, if there is one. Returns the end of the session, if it may not continue here.
    fn begin(&mut self, guest: &Rc<Guest>) -> Option<End> {
        let worker = self.session.worker();
        let master = Master::new(worker, self.generation);
        let own = |why| Some(End::Part(Parted::Shared(Some(why))));
        if !self.session.ledger.may_share() {
            return own(Own::Command);
        }
        let has_own = self.session.seat.has_own();
        if !has_own {
            self.share.give_back(master, guest, &self.session.ledger);
        }
        if self.share.is_refused() {
            return if has_own { own(Own::Login) } else { Some(End::Master) };
        }
        match piece::next(&self.input) {
            Next::Special if !has_own => {
                self.share.take_back(master, guest);
                own(Own::Command)
            }
            Next::Special => own(Own::Command),
            Next::Piece(kind, length) if self.needs_own(kind, length) => own(Own::Command),
            Next::Piece(kind, length) => {
                (self.kind, self.piece, self.progress) = (kind, length, Progress::Waits);
                let (ledger, is_new) = (&self.session.ledger, self.is_new());
                self.share.send(master, guest, kind, ledger, is_new).err().and_then(own)
            }
            // The rest of a request will never come.
            Next::Part if self.eof => Some(End::Complete),
            Next::Part if self.input.is_empty() && worker.is_draining() => Some(End::Drained),
            Next::Part => None,
        }
    }

    /// Whether this session needs its own connection for a piece that other sessions could share.
    fn needs_own(&self, kind: Kind, length: usize) -> bool {
        match kind {
            _ if self.input.len() > PIPELINE_MAX => true,
            // Its own connection needs the setting too.
            Kind::Setup if self.session.seat.has_own() => true,
            // `WAIT` needs a right for these writes that the next user may lack.
            Kind::Setup => {
                self.session.ledger.has_written_shared() && piece::logs_in(&self.input, length)
            }
            Kind::Read | Kind::Write => self.is_new() && piece::is_long(&self.input, length),
        }
    }

    /// Whether Redis has not yet decided that this client needs no login.
    fn is_new(&self) -> bool {
        !self.admitted && !self.session.ledger.has_login()
    }

    /// Receives once. Pending if there is nothing, or enough.
    fn read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.eof || self.input.len() > PIPELINE_MAX {
            return Poll::Pending;
        }
        if !self.unread && ready!(self.session.client.poll_read_ready(cx)).is_err() {
            (self.eof, self.deaf) = (true, true);
            return Poll::Ready(());
        }
        let mut buffer = self.session.worker().buffer.borrow_mut();
        match socket::recv_after(&self.session.client, &mut buffer, &mut self.unread) {
            Ok(0) => self.eof = true,
            Ok(received) => {
                self.input.extend_from_slice(buffer.get(..received).unwrap_or_default());
            }
            Err(error) if socket::is_retry(&error) => {}
            Err(_) => (self.eof, self.deaf) = (true, true),
        }
        Poll::Ready(())
    }

    /// Sends the replies to the client.
    fn deliver(&mut self) -> Poll<Option<End>> {
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        match ready!(pass.ask(&self.session.ledger, false)) {
            Ok(permit) => self.confirm(&permit),
            Err(_) => self.outdated().map(Some),
        }
    }

    /// The same with a permit, when enough copies have what the replies show.
    fn confirm(&mut self, permit: &Permit) -> Poll<Option<End>> {
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        if permit.awaits {
            let (ledger, size) = (&self.session.ledger, self.replies.len());
            let is_confirmed = ready!(pass.ask_copies(ledger, &mut self.waits, size, permit.now));
            self.waits = None;
            if !is_confirmed {
                return Poll::Ready(self.deny(permit.held));
            }
        }
        self.answer(permit)
    }

    /// The same without waiting.
    fn answer(&mut self, permit: &Permit) -> Poll<Option<End>> {
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        let verdict = pass.judge(&mut self.session.ledger, &self.replies, permit);
        let clear = self.replies.get(..verdict.clear).unwrap_or_default();
        let sent = match clear {
            [] => 0,
            _ if self.deaf => clear.len(),
            _ => socket::send(&self.session.client, clear).unwrap_or_else(|_| {
                self.deaf = true;
                clear.len()
            }),
        };
        if !self.deaf {
            pass.count(sent);
        }
        if !clear.is_empty() {
            self.session.last_reply = permit.now;
        }
        let unsent = clear.len() - sent;
        let is_whole = clear.len() == self.replies.len();
        self.replies.drain(..sent);
        if let Some(end) = verdict.stop {
            // Data after a stop is discarded.
            self.replies.truncate(unsent);
            return Poll::Ready(Some(end));
        }
        if !is_whole {
            // Whether the master has refused the requests is decided after the hold.
            return if pass.is_released() { Poll::Ready(None) } else { Poll::Pending };
        }
        if self.progress == Progress::TooLarge {
            return Poll::Ready(Some(self.ask_again()));
        }
        self.finish();
        let slow = End::Part(Parted::Shared(Some(Own::Slow)));
        Poll::Ready((unsent > 0).then_some(slow))
    }

    /// The client has the replies to its piece, or will get the rest on another connection.
    fn finish(&mut self) {
        self.input.drain(..self.piece);
        (self.piece, self.progress) = (0, Progress::Idle);
        self.input.shrink_to(KEPT);
        self.replies.shrink_to(KEPT);
    }
}
