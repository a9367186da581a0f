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

use super::end::SessionEnd;
use super::pass::{Direction, ForwardDecision, ForwardFilter, ForwardPermit};
use super::shared::streak;
use super::splice;
use super::splice::SplicePipe;
use crate::copies::MarkerWait;
use crate::ledger::{CloseReason, SessionState};
use crate::socket;

/// Bytes moved in one direction before other sessions get their turn.
pub(super) const POLL_BUDGET_BYTES: usize = 512 * 1024;
/// Minimum that a step counts towards [`POLL_BUDGET_BYTES`], however little it moves.
const MIN_STEP_COST_BYTES: usize = 16 * 1024;
/// The session state holds back less than this of a request.
const MAX_BUFFERED_BYTES: usize = 2 * 1024 * 1024;
/// Size of a body from which splicing is cheaper than copying.
const MIN_SPLICE_BYTES: u64 = 64 * 1024;

/// One direction.
#[derive(Default)]
pub(super) struct Flow {
    /// Data that was read and not yet written. Boxed, because an idle session has none.
    buffered: Option<Box<FlowBuffer>>,
    /// Number of following bytes to forward without parsing.
    body_remaining: u64,
    /// Read without waiting for readiness, until nothing is left.
    force_read: bool,
    eof: bool,
    progressed: bool,
    /// The end was forwarded, or the other side is closed.
    pub(super) done: bool,
}

/// Both sockets of a direction, and everything that decides about its data.
pub(super) struct DirectionIo<'a> {
    pub(super) from: &'a TcpStream,
    pub(super) to: &'a TcpStream,
    pub(super) filter: ForwardFilter<'a>,
    pub(super) state: &'a mut SessionState,
    /// When data was last released.
    pub(super) last_released_at: &'a mut Time,
    /// Bytes that may be moved before other sessions get their turn.
    pub(super) budget: usize,
}

/// At most one buffer, or one pipe.
#[derive(Default)]
struct FlowBuffer {
    bytes: Vec<u8>,
    /// Number of bytes already written.
    sent: usize,
    /// Number of bytes that the session state has released.
    released: usize,
    /// After these bytes comes data that the session state has not inspected.
    needs_inspection: bool,
    /// The rest waits for the end of a hold, and not for more data.
    held: bool,
    /// Data that follows the released bytes.
    pipe: Option<SplicePipe>,
    /// What happens after that.
    end: Option<SessionEnd>,
    /// They are replies that wait for copies.
    marker_wait: Option<MarkerWait>,
}

impl Flow {
    /// Creates a direction that starts with these bytes, of which `clear` are already released.
    /// `unread`: the socket may have data for which the runtime will not report readiness again.
    pub(super) fn new(bytes: Vec<u8>, released: usize, force_read: bool) -> Flow {
        let mut flow = Flow { force_read, ..Flow::default() };
        flow.put_back(bytes, released, None);
        flow
    }

    /// Keeps these bytes, of which `clear` are released. The others may wait for copies.
    pub(super) fn put_back(
        &mut self,
        bytes: Vec<u8>,
        released: usize,
        marker_wait: Option<MarkerWait>,
    ) {
        if !bytes.is_empty() {
            self.set_buffered(FlowBuffer {
                bytes,
                released,
                marker_wait,
                needs_inspection: true,
                ..FlowBuffer::default()
            });
        }
    }

    /// Takes all bytes that wait here, and the number of released ones among them, which come first.
    pub(super) fn take(&mut self) -> (Vec<u8>, usize) {
        let Some(mut buffered) = self.buffered.take() else { return Default::default() };
        if let Some(pipe) = buffered.pipe {
            let bytes = pipe.into_bytes();
            let released = bytes.len();
            return (bytes, released);
        }
        buffered.bytes.drain(..buffered.sent);
        (buffered.bytes, buffered.released - buffered.sent)
    }

    /// Moves available data. Ready at the end of file, when everything before it is written, or when
    /// the direction cannot continue.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut DirectionIo<'_>,
    ) -> Poll<Result<(), SessionEnd>> {
        let mut budget = io.budget;
        while budget > 0 {
            if self.eof && self.buffered.is_none() {
                return Poll::Ready(Ok(()));
            }
            let moved = ready!(self.poll_step(cx, io))?;
            budget = budget.saturating_sub(moved.max(MIN_STEP_COST_BYTES));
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
        self.buffered
            .as_ref()
            .is_some_and(|buffered| buffered.released > 0 || buffered.pipe.is_some())
    }

    /// Whether no bytes wait here.
    pub(super) fn is_empty(&self) -> bool {
        self.buffered.is_none()
    }

    /// Whether all bytes that wait here are released.
    pub(super) fn is_all_released(&self) -> bool {
        self.buffered.as_ref().is_none_or(|buffered| buffered.released == buffered.bytes.len())
    }

    /// Whether the session may not continue after the bytes that wait here.
    pub(super) fn ends_session(&self) -> bool {
        let end = self.buffered.as_ref().and_then(|buffered| buffered.end);
        end.is_some_and(|end| !matches!(end, SessionEnd::Reconnect(_)))
    }

    /// Whether data was forwarded since the last call.
    pub(super) fn take_progressed(&mut self) -> bool {
        std::mem::take(&mut self.progressed)
    }

    fn poll_step(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut DirectionIo<'_>,
    ) -> Poll<Result<usize, SessionEnd>> {
        let Some(buffered) = &mut self.buffered else { return self.poll_receive(cx, io) };
        if buffered.sent < buffered.released || buffered.pipe.is_some() {
            return self.poll_write(cx, io);
        }
        if let Some(end) = buffered.end {
            self.buffered = None;
            return Poll::Ready(Err(end));
        }
        if self.eof {
            // The rest of an incomplete request or reply, which will never be complete.
            buffered.released = buffered.bytes.len();
            self.compact();
            return Poll::Ready(Ok(0));
        }
        if buffered.needs_inspection || (buffered.held && io.filter.is_hold_over()) {
            let marker_wait = buffered.marker_wait.take();
            let bytes = self.take_buffered();
            return self.forward(Cow::Owned(bytes), marker_wait, io);
        }
        self.poll_receive(cx, io)
    }

    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut DirectionIo<'_>,
    ) -> Poll<Result<usize, SessionEnd>> {
        ready!(io.filter.poll_may_read(io.state));
        if !self.force_read {
            ready!(io.from.poll_read_ready(cx))
                .map_err(|_| io.filter.direction.end_on_read_error())?;
        }
        if !self.force_read
            && self.body_remaining >= MIN_SPLICE_BYTES
            && io.filter.worker.shared().settings.splice
        {
            let pipe = io.filter.worker.pipes.borrow_mut().acquire();
            if let Some(pipe) = pipe {
                return self.splice(pipe, io);
            }
        }
        self.read_and_forward(io)
    }

    /// Receives once, into the shared buffer. A few kept bytes are copied in front of the new ones.
    fn read_and_forward(&mut self, io: &mut DirectionIo<'_>) -> Poll<Result<usize, SessionEnd>> {
        let mut buffer = io.filter.worker.buffer.borrow_mut();
        let buffered = self.buffered.as_ref().map_or(&[][..], |buffered| &buffered.bytes);
        let prefix_len = if buffered.len() <= buffer.len() / 2 { buffered.len() } else { 0 };
        let (prefix, free) = buffer.split_at_mut(prefix_len);
        prefix.copy_from_slice(&buffered[..prefix_len]);
        // The rest of a value is no further request.
        let max_len = free.len().min(io.budget.max(self.body_remaining as usize));
        let free = &mut free[..max_len];
        let received = socket::recv_or_force(io.from, free, &mut self.force_read);
        match received {
            Ok(0) => self.eof = true,
            Ok(received) if prefix_len < buffered.len() => {
                let mut bytes = self.take_buffered();
                bytes.extend_from_slice(&free[..received]);
                return self.forward(Cow::Owned(bytes), None, io);
            }
            Ok(received) => {
                return self.forward(Cow::Borrowed(&buffer[..prefix_len + received]), None, io);
            }
            Err(error) if socket::is_retryable(&error) => {}
            Err(_) => return Poll::Ready(Err(io.filter.direction.end_on_read_error())),
        }
        Poll::Ready(Ok(0))
    }

    /// Writes what may be sent of this input, which starts with all kept bytes.
    fn forward(
        &mut self,
        input: Cow<'_, [u8]>,
        mut marker_wait: Option<MarkerWait>,
        io: &mut DirectionIo<'_>,
    ) -> Poll<Result<usize, SessionEnd>> {
        let permit = match io.filter.poll_permit(io.state, false) {
            Poll::Ready(Ok(permit)) => permit,
            other => {
                let bytes = input.into_owned();
                self.set_buffered(FlowBuffer {
                    bytes,
                    needs_inspection: true,
                    marker_wait,
                    ..FlowBuffer::default()
                });
                return other.map_ok(|_| 0);
            }
        };
        // The rest of a value was there when its beginning went out.
        if permit.sync_replicas && input.len() as u64 > self.body_remaining {
            match io.filter.poll_confirmed(io.state, &mut marker_wait, input.len(), permit.now) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => return self.fail_unconfirmed(&input, &permit, io),
                Poll::Pending => {
                    self.put_back(input.into_owned(), 0, marker_wait);
                    return Poll::Pending;
                }
            }
        }
        let ForwardDecision { mut released, body_remaining, end, block_timed_out: timed_out, edit } =
            io.filter.inspect_and_measure(io.state, &input, &permit);
        self.body_remaining = body_remaining;
        if io.filter.direction == Direction::Requests {
            streak::record_dedicated_send(io.filter.slot, &input[..released]);
        }
        let input = match edit {
            Some(edit) => {
                let mut bytes = input.into_owned();
                let rest = bytes.split_off(released.min(bytes.len()));
                bytes.extend_from_slice(edit.insert);
                released = bytes.len();
                bytes.extend_from_slice(rest.get(edit.remove..).unwrap_or_default());
                Cow::Owned(bytes)
            }
            None => input,
        };
        let sent = if released == 0 { Ok(0) } else { socket::send(io.to, &input[..released]) };
        let sent = sent.map_err(|_| io.filter.direction.end_on_write_error())?;
        if released > 0 && !timed_out {
            *io.last_released_at = permit.now;
        }
        self.record_sent(sent, io);
        if sent == input.len() && end.is_none() {
            self.buffered = None;
            return Poll::Ready(Ok(sent));
        }
        let mut bytes = if sent == 0 { input.into_owned() } else { input[sent..].to_vec() };
        let released = released - sent;
        if end.is_some() {
            // Data after a stop is discarded.
            bytes.truncate(released);
        } else if bytes.len() - released > MAX_BUFFERED_BYTES {
            return Poll::Ready(Err(SessionEnd::Cut(CloseReason::HalfRequest)));
        }
        // Data that a hold, an earlier request or an edit has stopped must be inspected again, even if nothing more
        // arrives.
        let needs_inspection = edit.is_some()
            || (permit.held && io.filter.is_blocked_by_hold(io.state, false))
            || io.filter.is_blocked_by_replies(io.state);
        self.set_buffered(FlowBuffer {
            bytes,
            released,
            end,
            needs_inspection,
            held: permit.held,
            ..FlowBuffer::default()
        });
        Poll::Ready(Ok(sent))
    }

    /// Replies have waited for too long: the client gets errors instead of those to writes.
    fn fail_unconfirmed(
        &mut self,
        input: &[u8],
        permit: &ForwardPermit,
        io: &mut DirectionIo<'_>,
    ) -> Poll<Result<usize, SessionEnd>> {
        let has_messages = io.filter.may_leak_messages(io.state);
        let (mut bytes, consumed) = io.state.replace_unconfirmed(input, permit.held);
        let rest = input.get(consumed..).unwrap_or_default();
        // Of what cannot be followed no reply can be told from another one.
        if io.state.is_tunnel() || rest.len() > MAX_BUFFERED_BYTES || has_messages {
            return Poll::Ready(Err(SessionEnd::Cut(CloseReason::Outstanding)));
        }
        let released = bytes.len();
        bytes.extend_from_slice(rest);
        self.set_buffered(FlowBuffer {
            bytes,
            released,
            needs_inspection: true,
            ..FlowBuffer::default()
        });
        Poll::Ready(Ok(0))
    }

    /// The marker that the replies here wait for, and a time after they came.
    pub(super) fn awaited_marker(&self) -> Option<(u64, Time)> {
        let marker_wait = self.buffered.as_ref()?.marker_wait.as_ref()?;
        Some((marker_wait.marker, marker_wait.since))
    }

    /// Takes replies that wait for copies, if all that is outstanding is here.
    pub(super) fn take_unconfirmed(&mut self, state: &mut SessionState) -> Option<Vec<u8>> {
        let buffered = self.buffered.as_ref().filter(|buffered| buffered.marker_wait.is_some())?;
        let (head, rest) = buffered.bytes.split_at(buffered.released);
        let (errors, consumed) = state.replace_unconfirmed(rest, false);
        let is_complete = consumed == rest.len() && state.is_answered();
        let out = is_complete.then(|| [head, &errors].concat());
        self.buffered = None;
        out
    }

    fn splice(
        &mut self,
        mut pipe: SplicePipe,
        io: &mut DirectionIo<'_>,
    ) -> Poll<Result<usize, SessionEnd>> {
        match pipe.fill(io.from, self.body_remaining) {
            Ok(0) => self.eof = true,
            Ok(moved) => {
                self.body_remaining = self.body_remaining.saturating_sub(moved as u64);
                io.filter.record_spliced(io.state, moved);
                self.set_buffered(FlowBuffer { pipe: Some(pipe), ..FlowBuffer::default() });
                return self.write_pipe(io);
            }
            Err(error) if socket::is_retryable(&error) => {}
            Err(error) if splice::is_splice_unavailable(&error) => {
                io.filter.worker.pipes.borrow_mut().disable(&error);
            }
            Err(_) => return Poll::Ready(Err(io.filter.direction.end_on_read_error())),
        }
        io.filter.worker.pipes.borrow_mut().release(pipe);
        Poll::Ready(Ok(0))
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut DirectionIo<'_>,
    ) -> Poll<Result<usize, SessionEnd>> {
        ready!(io.to.poll_write_ready(cx)).map_err(|_| io.filter.direction.end_on_write_error())?;
        if self.buffered.as_ref().is_some_and(|buffered| buffered.pipe.is_some()) {
            return self.write_pipe(io);
        }
        ready!(io.filter.poll_permit(io.state, true))?;
        let Some(buffered) = &mut self.buffered else { return Poll::Ready(Ok(0)) };
        let rest = buffered.bytes.get(buffered.sent..buffered.released).unwrap_or_default();
        let sent =
            socket::send(io.to, rest).map_err(|_| io.filter.direction.end_on_write_error())?;
        buffered.sent += sent;
        self.record_sent(sent, io);
        self.compact();
        Poll::Ready(Ok(sent))
    }

    fn write_pipe(&mut self, io: &mut DirectionIo<'_>) -> Poll<Result<usize, SessionEnd>> {
        ready!(io.filter.poll_permit(io.state, true))?;
        let pipe = self.buffered.as_mut().and_then(|buffered| buffered.pipe.as_mut());
        let Some(pipe) = pipe else { return Poll::Ready(Ok(0)) };
        let sent = pipe.drain(io.to).map_err(|_| io.filter.direction.end_on_write_error())?;
        // Nothing else is kept beside a pipe.
        if pipe.buffered() == 0
            && let Some(pipe) = self.buffered.take().and_then(|buffered| buffered.pipe)
        {
            io.filter.worker.pipes.borrow_mut().release(pipe);
        }
        io.filter.worker.counters().bytes_spliced.add(sent as u64);
        self.record_sent(sent, io);
        Poll::Ready(Ok(sent))
    }

    fn record_sent(&mut self, sent: usize, io: &DirectionIo<'_>) {
        if sent > 0 {
            self.progressed = true;
            io.filter.record_sent(sent);
        }
    }

    fn take_buffered(&mut self) -> Vec<u8> {
        self.buffered.take().map(|buffered| buffered.bytes).unwrap_or_default()
    }

    fn set_buffered(&mut self, buffered: FlowBuffer) {
        self.buffered = Some(Box::new(buffered));
    }

    /// Drops the written bytes.
    fn compact(&mut self) {
        let Some(buffered) = &mut self.buffered else { return };
        if buffered.sent < buffered.released {
            return;
        }
        buffered.bytes.drain(..buffered.released.min(buffered.bytes.len()));
        (buffered.sent, buffered.released) = (0, 0);
        if buffered.bytes.is_empty() && buffered.end.is_none() {
            self.buffered = None;
        } else {
            buffered.bytes.shrink_to_fit();
        }
    }
}
