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

pub(crate) use guest::PooledClient;
use piece::NextChunk;

use super::end::SessionEnd;
use super::notices;
use super::parted::{ReconnectReason, Session, WaitingSession};
use super::pass::{Direction, ForwardFilter, ForwardPermit};
use crate::back::{DedicatedReason, PoolHandle, UpstreamMaster};
use crate::commands::PoolableKind;
use crate::copies::MarkerWait;
use crate::socket;

/// A client that sends more than this at once, in bytes, gets its own connection: several pieces, each after the replies
/// to the one before, would slow it down.
const MAX_POOLED_INPUT_BYTES: usize = piece::MAX_CHUNK_BYTES;
/// Capacity of buffers that an idle session keeps.
const IDLE_BUFFER_CAPACITY: usize = 256;

/// The task of a session. It ends with the client, or when the session continues elsewhere.
pub(crate) struct PooledTask(Rc<PooledClient>);

struct PooledSession {
    session: Session,
    generation: u64,
    waker: Option<Waker>,
    /// Received data. It starts with the current piece.
    input: Vec<u8>,
    /// Length of the piece that is being sent or answered.
    chunk_len: usize,
    kind: PoolableKind,
    /// Complete replies to the piece.
    replies: Vec<u8>,
    /// They wait for copies (`--sync-replicas`).
    marker_wait: Option<MarkerWait>,
    chunk_state: ChunkState,
    /// Redis serves this client without a login.
    admitted: bool,
    pool_handle: PoolHandle,
    /// Read without waiting for readiness, until nothing is left.
    force_read: bool,
    eof: bool,
    /// The client does not accept replies any longer. Its requests are still executed.
    discards_replies: bool,
}

/// What happens with the current piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkState {
    /// There is none.
    Idle,
    /// It waits to be sent.
    Queued,
    /// It was sent.
    Sent,
    /// All replies are here.
    Answered,
    /// The rest of the replies is too large, and was dropped.
    TooLarge,
    /// The session ends.
    Ended(SessionEnd),
}

impl PooledTask {
    /// Continues a session on shared connections. See [`WaitingSession::start`].
    pub(super) fn new(
        waiting: WaitingSession,
        pool_handle: PoolHandle,
        force_read: bool,
    ) -> PooledTask {
        PooledTask(Rc::new(PooledClient(RefCell::new(Some(PooledSession {
            // Redis has served it. Whether it accepts what this client has set is to be seen before the next request.
            admitted: waiting.session.state.pool_setup().1 > 0,
            session: waiting.session,
            generation: waiting.generation,
            waker: None,
            input: waiting.unsent_requests,
            chunk_len: 0,
            kind: PoolableKind::Read,
            replies: Vec::new(),
            marker_wait: None,
            chunk_state: ChunkState::Idle,
            pool_handle,
            force_read,
            eof: false,
            discards_replies: false,
        })))))
    }
}

impl Future for PooledTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut cell = self.0.0.borrow_mut();
        let Some(pooled) = cell.as_mut() else { return Poll::Ready(()) };
        let end = pooled.poll_session(cx, &self.0);
        pooled.session.report_to_worker(None);
        let end = ready!(end);
        let pooled = cell.take();
        drop(cell);
        if let Some(pooled) = pooled {
            pooled.finish(end);
        }
        Poll::Ready(())
    }
}

impl Drop for PooledTask {
    fn drop(&mut self) {
        // Otherwise the worker is shutting down.
        let pooled = self.0.0.borrow_mut().take();
        if let Some(pooled) = pooled {
            socket::reset_on_close(&pooled.session.client);
            pooled.session.slot.unregister_task();
        }
    }
}

impl PooledSession {
    fn poll_session(
        &mut self,
        cx: &mut Context<'_>,
        client: &Rc<PooledClient>,
    ) -> Poll<SessionEnd> {
        self.session.slot.register_task(cx.waker());
        self.waker.get_or_insert_with(|| cx.waker().clone());
        loop {
            if self.session.worker().shared().routes.stamp().generation() != self.generation {
                // The connection first reads what the old master has sent, and then reports its end.
                return match self.chunk_state {
                    ChunkState::Sent => Poll::Pending,
                    _ => self.poll_master_change(),
                };
            }
            if !notices::update_hold_notification(&self.session, || self.has_only_unsent_requests())
            {
                return Poll::Ready(SessionEnd::ClientGone);
            }
            match self.chunk_state {
                ChunkState::Ended(end) => return Poll::Ready(end),
                ChunkState::Answered | ChunkState::TooLarge => {
                    if let Some(end) = ready!(self.poll_deliver()) {
                        return Poll::Ready(end);
                    }
                }
                ChunkState::Queued | ChunkState::Sent => {
                    // This also notices that the client has disconnected.
                    ready!(self.poll_read(cx));
                }
                ChunkState::Idle => {
                    if let Some(end) = self.send_next_chunk(client) {
                        return Poll::Ready(end);
                    }
                    if self.chunk_state == ChunkState::Idle {
                        ready!(self.poll_read(cx));
                    }
                }
            }
        }
    }

    /// Starts to send the next piece, if there is one. Returns the end of the session, if it may not continue here.
    fn send_next_chunk(&mut self, client: &Rc<PooledClient>) -> Option<SessionEnd> {
        let worker = self.session.worker();
        let master = UpstreamMaster::new(worker, self.generation);
        let use_dedicated =
            |reason| Some(SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(Some(reason))));
        if !self.session.state.is_poolable() {
            return use_dedicated(DedicatedReason::Command);
        }
        let has_dedicated = self.session.slot.has_dedicated();
        if !has_dedicated {
            self.pool_handle.release_connection(master, client, &self.session.state);
        }
        if self.pool_handle.is_login_refused() {
            return if has_dedicated {
                use_dedicated(DedicatedReason::Login)
            } else {
                Some(SessionEnd::UpstreamClosed)
            };
        }
        match piece::next_chunk(&self.input) {
            NextChunk::NeedsDedicated if !has_dedicated => {
                self.pool_handle.reclaim_connection(master, client);
                use_dedicated(DedicatedReason::Command)
            }
            NextChunk::NeedsDedicated => use_dedicated(DedicatedReason::Command),
            NextChunk::Poolable(kind, length) if self.needs_dedicated(kind, length) => {
                use_dedicated(DedicatedReason::Command)
            }
            NextChunk::Poolable(kind, length) => {
                (self.kind, self.chunk_len, self.chunk_state) = (kind, length, ChunkState::Queued);
                let (state, awaits_admission) = (&self.session.state, self.awaits_admission());
                self.pool_handle
                    .send(master, client, kind, state, awaits_admission)
                    .err()
                    .and_then(use_dedicated)
            }
            // The rest of a request will never come.
            NextChunk::Incomplete if self.eof => Some(SessionEnd::Complete),
            NextChunk::Incomplete if self.input.is_empty() && worker.is_draining() => {
                Some(SessionEnd::Drained)
            }
            NextChunk::Incomplete => None,
        }
    }

    /// Whether this session needs its own connection for a piece that other sessions could share.
    fn needs_dedicated(&self, kind: PoolableKind, length: usize) -> bool {
        match kind {
            _ if self.input.len() > MAX_POOLED_INPUT_BYTES => true,
            // Its own connection needs the setting too.
            PoolableKind::Setup if self.session.slot.has_dedicated() => true,
            // `WAIT` needs a right for these writes that the next user may lack.
            PoolableKind::Setup => {
                self.session.state.has_written_shared()
                    && piece::chunk_has_auth(&self.input, length)
            }
            PoolableKind::Read | PoolableKind::Write => {
                self.awaits_admission() && piece::exceeds_unauthenticated_limit(&self.input, length)
            }
        }
    }

    /// Whether Redis has not yet decided that this client needs no login.
    fn awaits_admission(&self) -> bool {
        !self.admitted && !self.session.state.has_login()
    }

    /// Receives once. Pending if there is nothing, or enough.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.eof || self.input.len() > MAX_POOLED_INPUT_BYTES {
            return Poll::Pending;
        }
        if !self.force_read && ready!(self.session.client.poll_read_ready(cx)).is_err() {
            (self.eof, self.discards_replies) = (true, true);
            return Poll::Ready(());
        }
        let mut buffer = self.session.worker().buffer.borrow_mut();
        match socket::recv_or_force(&self.session.client, &mut buffer, &mut self.force_read) {
            Ok(0) => self.eof = true,
            Ok(received) => {
                self.input.extend_from_slice(buffer.get(..received).unwrap_or_default());
            }
            Err(error) if socket::is_retryable(&error) => {}
            Err(_) => (self.eof, self.discards_replies) = (true, true),
        }
        Poll::Ready(())
    }

    /// Sends the replies to the client.
    fn poll_deliver(&mut self) -> Poll<Option<SessionEnd>> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        match ready!(filter.poll_permit(&self.session.state, false)) {
            Ok(permit) => self.deliver_when_confirmed(&permit),
            Err(_) => self.poll_master_change().map(Some),
        }
    }

    /// The same with a permit, when enough copies have what the replies show.
    fn deliver_when_confirmed(&mut self, permit: &ForwardPermit) -> Poll<Option<SessionEnd>> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        if permit.sync_replicas {
            let (state, size) = (&self.session.state, self.replies.len());
            let is_confirmed =
                ready!(filter.poll_confirmed(state, &mut self.marker_wait, size, permit.now));
            self.marker_wait = None;
            if !is_confirmed {
                return Poll::Ready(self.send_unconfirmed_errors(permit.held));
            }
        }
        self.write_replies(permit)
    }

    /// The same without waiting.
    fn write_replies(&mut self, permit: &ForwardPermit) -> Poll<Option<SessionEnd>> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        let decision = filter.inspect_and_measure(&mut self.session.state, &self.replies, permit);
        let released = self.replies.get(..decision.released).unwrap_or_default();
        let sent = match released {
            [] => 0,
            _ if self.discards_replies => released.len(),
            _ => socket::send(&self.session.client, released).unwrap_or_else(|_| {
                self.discards_replies = true;
                released.len()
            }),
        };
        if !self.discards_replies {
            filter.record_sent(sent);
        }
        if !released.is_empty() {
            self.session.last_reply_at = permit.now;
        }
        let unsent = released.len() - sent;
        let is_complete = released.len() == self.replies.len();
        self.replies.drain(..sent);
        if let Some(end) = decision.end {
            // Data after a stop is discarded.
            self.replies.truncate(unsent);
            return Poll::Ready(Some(end));
        }
        if !is_complete {
            // Whether the master has refused the requests is decided after the hold.
            return if filter.is_hold_over() { Poll::Ready(None) } else { Poll::Pending };
        }
        if self.chunk_state == ChunkState::TooLarge {
            return Poll::Ready(Some(self.retry_on_dedicated()));
        }
        self.finish_chunk();
        let slow =
            SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(Some(DedicatedReason::Slow)));
        Poll::Ready((unsent > 0).then_some(slow))
    }

    /// The client has the replies to its piece, or will get the rest on another connection.
    fn finish_chunk(&mut self) {
        self.input.drain(..self.chunk_len);
        (self.chunk_len, self.chunk_state) = (0, ChunkState::Idle);
        self.input.shrink_to(IDLE_BUFFER_CAPACITY);
        self.replies.shrink_to(IDLE_BUFFER_CAPACITY);
    }
}
