//! One direction of a session: reads data, lets the session state inspect it, writes it, and keeps
//! what cannot be sent yet.
//!
//! Data goes through the shared buffer of the worker and is written at once. Bytes that the session
//! state holds back, or that the other side has no room for, are kept. Nothing more is read while
//! kept bytes wait for room (backpressure). The body of a large value goes through a pipe.

use std::borrow::Cow;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use hive_election::Time;
use tokio::net::TcpStream;

use super::end::End;
use super::pass::{Pass, Permit, Verdict, Way};
use super::shared::streak;
use super::splice;
use super::splice::Pipe;
use crate::copies::Waits;
use crate::ledger::{Ledger, Why};
use crate::socket;

/// Bytes moved in one direction before other sessions get their turn.
pub(super) const TURN: usize = 512 * 1024;
/// Minimum that a step counts towards [`TURN`], however little it moves.
const STEP: usize = 16 * 1024;
/// The session state holds back less than this of a request.
const KEPT_MAX: usize = 2 * 1024 * 1024;
/// Size of a body from which splicing is cheaper than copying.
const SPLICE_FROM: u64 = 64 * 1024;

/// One direction.
#[derive(Default)]
pub(super) struct Flow {
    /// Data that was read and not yet written. Boxed, because an idle session has none.
    kept: Option<Box<Kept>>,
    /// Number of following bytes to forward without parsing.
    body: u64,
    /// Read without waiting for readiness, until nothing is left.
    unread: bool,
    eof: bool,
    moved: bool,
    /// The end was forwarded, or the other side is closed.
    pub(super) done: bool,
}

/// Both sockets of a direction, and everything that decides about its data.
pub(super) struct Road<'a> {
    pub(super) from: &'a TcpStream,
    pub(super) to: &'a TcpStream,
    pub(super) pass: Pass<'a>,
    pub(super) ledger: &'a mut Ledger,
    /// When data was last released.
    pub(super) last: &'a mut Time,
    /// Bytes that may be moved before other sessions get their turn.
    pub(super) turn: usize,
}

/// At most one buffer, or one pipe.
#[derive(Default)]
struct Kept {
    bytes: Vec<u8>,
    /// Number of bytes already written.
    sent: usize,
    /// Number of bytes that the session state has released.
    clear: usize,
    /// After these bytes comes data that the session state has not inspected.
    unseen: bool,
    /// The rest waits for the end of a hold, and not for more data.
    held: bool,
    /// Data that follows the released bytes.
    pipe: Option<Pipe>,
    /// What happens after that.
    stop: Option<End>,
    /// They are replies that wait for copies.
    waits: Option<Waits>,
}

impl Flow {
    /// Creates a direction that starts with these bytes, of which `clear` are already released.
    /// `unread`: the socket may have data for which the runtime will not report readiness again.
    pub(super) fn new(bytes: Vec<u8>, clear: usize, unread: bool) -> Flow {
        let mut flow = Flow { unread, ..Flow::default() };
        flow.put(bytes, clear, None);
        flow
    }

    /// Keeps these bytes, of which `clear` are released. The others may wait for copies.
    pub(super) fn put(&mut self, bytes: Vec<u8>, clear: usize, waits: Option<Waits>) {
        if !bytes.is_empty() {
            self.keep(Kept { bytes, clear, waits, unseen: true, ..Kept::default() });
        }
    }

    /// Takes all bytes that wait here, and the number of released ones among them, which come first.
    pub(super) fn take(&mut self) -> (Vec<u8>, usize) {
        let Some(mut kept) = self.kept.take() else { return Default::default() };
        if let Some(pipe) = kept.pipe {
            let bytes = pipe.into_bytes();
            let clear = bytes.len();
            return (bytes, clear);
        }
        kept.bytes.drain(..kept.sent);
        (kept.bytes, kept.clear - kept.sent)
    }

    /// Moves available data. Ready at the end of file, when everything before it is written, or when
    /// the direction cannot continue.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        road: &mut Road<'_>,
    ) -> Poll<Result<(), End>> {
        let mut turn = road.turn;
        while turn > 0 {
            if self.eof && self.kept.is_none() {
                return Poll::Ready(Ok(()));
            }
            let moved = ready!(self.step(cx, road))?;
            turn = turn.saturating_sub(moved.max(STEP));
        }
        // Wakes this task after the sockets of all other sessions were polled.
        let _ = pin!(tokio::task::yield_now()).poll(cx);
        Poll::Pending
    }

    /// Whether the end of file was read, or released bytes wait here.
    pub(super) fn is_committed(&self) -> bool {
        self.eof || self.has_released()
    }

    /// Whether released bytes wait here.
    pub(super) fn has_released(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.clear > 0 || kept.pipe.is_some())
    }

    /// Whether no bytes wait here.
    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_none()
    }

    /// Whether all bytes that wait here are released.
    pub(super) fn is_released(&self) -> bool {
        self.kept.as_ref().is_none_or(|kept| kept.clear == kept.bytes.len())
    }

    /// Whether the session may not continue after the bytes that wait here.
    pub(super) fn is_last(&self) -> bool {
        let stop = self.kept.as_ref().and_then(|kept| kept.stop);
        stop.is_some_and(|stop| !matches!(stop, End::Part(_)))
    }

    /// Whether data was forwarded since the last call.
    pub(super) fn take_moved(&mut self) -> bool {
        std::mem::take(&mut self.moved)
    }

    fn step(&mut self, cx: &mut Context<'_>, road: &mut Road<'_>) -> Poll<Result<usize, End>> {
        let Some(kept) = &mut self.kept else { return self.take_in(cx, road) };
        if kept.sent < kept.clear || kept.pipe.is_some() {
            return self.write(cx, road);
        }
        if let Some(stop) = kept.stop {
            self.kept = None;
            return Poll::Ready(Err(stop));
        }
        if self.eof {
            // The rest of an incomplete request or reply, which will never be complete.
            kept.clear = kept.bytes.len();
            self.tidy();
            return Poll::Ready(Ok(0));
        }
        if kept.unseen || (kept.held && road.pass.is_released()) {
            let waits = kept.waits.take();
            let bytes = self.take_kept();
            return self.pass_on(Cow::Owned(bytes), waits, road);
        }
        self.take_in(cx, road)
    }

    fn take_in(&mut self, cx: &mut Context<'_>, road: &mut Road<'_>) -> Poll<Result<usize, End>> {
        ready!(road.pass.ask_to_read(road.ledger));
        if !self.unread {
            ready!(road.from.poll_read_ready(cx)).map_err(|_| road.pass.way.source_broke())?;
        }
        if !self.unread && self.body >= SPLICE_FROM && road.pass.worker.shared().settings.splice {
            let pipe = road.pass.worker.pipes.borrow_mut().take();
            if let Some(pipe) = pipe {
                return self.splice(pipe, road);
            }
        }
        self.read(road)
    }

    /// Receives once, into the shared buffer. A few kept bytes are copied in front of the new ones.
    fn read(&mut self, road: &mut Road<'_>) -> Poll<Result<usize, End>> {
        let mut buffer = road.pass.worker.buffer.borrow_mut();
        let kept = self.kept.as_ref().map_or(&[][..], |kept| &kept.bytes);
        let front = if kept.len() <= buffer.len() / 2 { kept.len() } else { 0 };
        let (before, room) = buffer.split_at_mut(front);
        before.copy_from_slice(&kept[..front]);
        // The rest of a value is no further request.
        let most = room.len().min(road.turn.max(self.body as usize));
        let room = &mut room[..most];
        let received = socket::recv_after(road.from, room, &mut self.unread);
        match received {
            Ok(0) => self.eof = true,
            Ok(received) if front < kept.len() => {
                let mut bytes = self.take_kept();
                bytes.extend_from_slice(&room[..received]);
                return self.pass_on(Cow::Owned(bytes), None, road);
            }
            Ok(received) => {
                return self.pass_on(Cow::Borrowed(&buffer[..front + received]), None, road);
            }
            Err(error) if socket::is_retry(&error) => {}
            Err(_) => return Poll::Ready(Err(road.pass.way.source_broke())),
        }
        Poll::Ready(Ok(0))
    }

    /// Writes what may be sent of this input, which starts with all kept bytes.
    fn pass_on(
        &mut self,
        input: Cow<'_, [u8]>,
        mut waits: Option<Waits>,
        road: &mut Road<'_>,
    ) -> Poll<Result<usize, End>> {
        let permit = match road.pass.ask(road.ledger, false) {
            Poll::Ready(Ok(permit)) => permit,
            other => {
                let bytes = input.into_owned();
                self.keep(Kept { bytes, unseen: true, waits, ..Kept::default() });
                return other.map_ok(|_| 0);
            }
        };
        // The rest of a value was there when its beginning went out.
        if permit.awaits && input.len() as u64 > self.body {
            match road.pass.ask_copies(road.ledger, &mut waits, input.len(), permit.now) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => return self.be_unconfirmed(&input, &permit, road),
                Poll::Pending => {
                    self.put(input.into_owned(), 0, waits);
                    return Poll::Pending;
                }
            }
        }
        let Verdict { mut clear, body, stop, lapsed, edit } =
            road.pass.judge(road.ledger, &input, &permit);
        self.body = body;
        if road.pass.way == Way::Requests {
            streak::note(road.pass.seat, &input[..clear]);
        }
        let input = match edit {
            Some(edit) => {
                let mut bytes = input.into_owned();
                let rest = bytes.split_off(clear.min(bytes.len()));
                bytes.extend_from_slice(edit.with);
                clear = bytes.len();
                bytes.extend_from_slice(rest.get(edit.without..).unwrap_or_default());
                Cow::Owned(bytes)
            }
            None => input,
        };
        let sent = if clear == 0 { Ok(0) } else { socket::send(road.to, &input[..clear]) };
        let sent = sent.map_err(|_| road.pass.way.sink_broke())?;
        if clear > 0 && !lapsed {
            *road.last = permit.now;
        }
        self.count(sent, road);
        if sent == input.len() && stop.is_none() {
            self.kept = None;
            return Poll::Ready(Ok(sent));
        }
        let mut bytes = if sent == 0 { input.into_owned() } else { input[sent..].to_vec() };
        let clear = clear - sent;
        if stop.is_some() {
            // Data after a stop is discarded.
            bytes.truncate(clear);
        } else if bytes.len() - clear > KEPT_MAX {
            return Poll::Ready(Err(End::Cut(Why::HalfRequest)));
        }
        // Data that a hold, an earlier request or an edit has stopped must be inspected again, even if nothing more
        // arrives.
        let unseen = edit.is_some()
            || (permit.held && road.pass.is_stopped_by_hold(road.ledger, false))
            || road.pass.is_stopped_by_replies(road.ledger);
        self.keep(Kept { bytes, clear, stop, unseen, held: permit.held, ..Kept::default() });
        Poll::Ready(Ok(sent))
    }

    /// Replies have waited for too long: the client gets errors instead of those to writes.
    fn be_unconfirmed(
        &mut self,
        input: &[u8],
        permit: &Permit,
        road: &mut Road<'_>,
    ) -> Poll<Result<usize, End>> {
        let cut = road.pass.shows_messages(road.ledger);
        let (mut bytes, taken) = road.ledger.unconfirmed(input, permit.held);
        let rest = input.get(taken..).unwrap_or_default();
        // Of what cannot be followed no reply can be told from another one.
        if road.ledger.is_tunnel() || rest.len() > KEPT_MAX || cut {
            return Poll::Ready(Err(End::Cut(Why::Outstanding)));
        }
        let clear = bytes.len();
        bytes.extend_from_slice(rest);
        self.keep(Kept { bytes, clear, unseen: true, ..Kept::default() });
        Poll::Ready(Ok(0))
    }

    /// The marker that the replies here wait for, and a time after they came.
    pub(super) fn waits(&self) -> Option<(u64, Time)> {
        let waits = self.kept.as_ref()?.waits.as_ref()?;
        Some((waits.number, waits.since))
    }

    /// Takes replies that wait for copies, if all that is outstanding is here.
    pub(super) fn take_unconfirmed(&mut self, ledger: &mut Ledger) -> Option<Vec<u8>> {
        let kept = self.kept.as_ref().filter(|kept| kept.waits.is_some())?;
        let (released, rest) = kept.bytes.split_at(kept.clear);
        let (errors, taken) = ledger.unconfirmed(rest, false);
        let is_whole = taken == rest.len() && ledger.is_answered();
        let out = is_whole.then(|| [released, &errors].concat());
        self.kept = None;
        out
    }

    fn splice(&mut self, mut pipe: Pipe, road: &mut Road<'_>) -> Poll<Result<usize, End>> {
        match pipe.fill(road.from, self.body) {
            Ok(0) => self.eof = true,
            Ok(moved) => {
                self.body = self.body.saturating_sub(moved as u64);
                road.pass.skip(road.ledger, moved);
                self.keep(Kept { pipe: Some(pipe), ..Kept::default() });
                return self.write_pipe(road);
            }
            Err(error) if socket::is_retry(&error) => {}
            Err(error) if splice::is_unavailable(&error) => {
                road.pass.worker.pipes.borrow_mut().refuse(&error);
            }
            Err(_) => return Poll::Ready(Err(road.pass.way.source_broke())),
        }
        road.pass.worker.pipes.borrow_mut().give_back(pipe);
        Poll::Ready(Ok(0))
    }

    fn write(&mut self, cx: &mut Context<'_>, road: &mut Road<'_>) -> Poll<Result<usize, End>> {
        ready!(road.to.poll_write_ready(cx)).map_err(|_| road.pass.way.sink_broke())?;
        if self.kept.as_ref().is_some_and(|kept| kept.pipe.is_some()) {
            return self.write_pipe(road);
        }
        ready!(road.pass.ask(road.ledger, true))?;
        let Some(kept) = &mut self.kept else { return Poll::Ready(Ok(0)) };
        let rest = kept.bytes.get(kept.sent..kept.clear).unwrap_or_default();
        let sent = socket::send(road.to, rest).map_err(|_| road.pass.way.sink_broke())?;
        kept.sent += sent;
        self.count(sent, road);
        self.tidy();
        Poll::Ready(Ok(sent))
    }

    fn write_pipe(&mut self, road: &mut Road<'_>) -> Poll<Result<usize, End>> {
        ready!(road.pass.ask(road.ledger, true))?;
        let pipe = self.kept.as_mut().and_then(|kept| kept.pipe.as_mut());
        let Some(pipe) = pipe else { return Poll::Ready(Ok(0)) };
        let sent = pipe.drain(road.to).map_err(|_| road.pass.way.sink_broke())?;
        // Nothing else is kept beside a pipe.
        if pipe.held() == 0
            && let Some(pipe) = self.kept.take().and_then(|kept| kept.pipe)
        {
            road.pass.worker.pipes.borrow_mut().give_back(pipe);
        }
        road.pass.worker.tally().spliced.add(sent as u64);
        self.count(sent, road);
        Poll::Ready(Ok(sent))
    }

    fn count(&mut self, sent: usize, road: &Road<'_>) {
        if sent > 0 {
            self.moved = true;
            road.pass.count(sent);
        }
    }

    fn take_kept(&mut self) -> Vec<u8> {
        self.kept.take().map(|kept| kept.bytes).unwrap_or_default()
    }

    fn keep(&mut self, kept: Kept) {
        self.kept = Some(Box::new(kept));
    }

    /// Drops the written bytes.
    fn tidy(&mut self) {
        let Some(kept) = &mut self.kept else { return };
        if kept.sent < kept.clear {
            return;
        }
        kept.bytes.drain(..kept.clear.min(kept.bytes.len()));
        (kept.sent, kept.clear) = (0, 0);
        if kept.bytes.is_empty() && kept.stop.is_none() {
            self.kept = None;
        } else {
            kept.bytes.shrink_to_fit();
        }
    }
}
