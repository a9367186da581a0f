//! A session whose requests travel on pooled connections (`--pool-mode shared`).
//!
//! The session sends one chunk at a time: a few small, complete requests of one kind. It sends the
//! next chunk only when the previous one is answered. So its requests are executed in order
//! although reads and writes use different connections, and between two chunks the session can
//! change to a dedicated connection or to another master.
//!
//! Applications keep their connections for days, and sooner or later each sends a transaction or a
//! script, which needs a dedicated connection. In the end no session would use the pool, so a
//! session returns to it after some ordinary requests ([`record_dedicated_send`]). The session
//! keeps its dedicated connection for the next time, because that connection stays logged in even
//! if the password changes.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use hive_election_api::Time;
use hive_resp::{Request, Requests, args};
use tokio::net::TcpStream;

use super::forwarding_checks::{Direction, ForwardFilter, ForwardPermit};
use super::master_change::{AttachedSession, poll_master_change};
use super::{
    ClientSlot, ReconnectReason, Session, SessionEnd, WaitingSession, master_change,
    update_hold_notification,
};
use crate::clients::DedicatedReason;
use crate::commands::PoolableKind;
use crate::protocol::{CloseReason, OWN_REPLY, SetupRequests, split_requests};
use crate::sync_replicas::MarkerWait;
use crate::upstream::{PoolHandle, PooledClient, Upstream, UpstreamError};
use crate::{commands, socket};

/// Limit on the requests of one client in a batch, so that the other clients need not wait long.
const MAX_CHUNK_BYTES: usize = 1024;
/// A client that sends more than this at once gets a dedicated connection. Waiting for the replies
/// after each chunk would slow it down.
const MAX_POOLED_INPUT_BYTES: usize = MAX_CHUNK_BYTES;
/// An idle session shrinks each of its two buffers to this many bytes.
const IDLE_BUFFER_CAPACITY: usize = 256;
/// Limit on the replies to one chunk. Larger replies would delay those of other clients, so the
/// requests are sent again on a dedicated connection.
const MAX_POOLED_REPLY_BYTES: usize = 16 * 1024;
/// What precedes the id of the connection in a reply to HELLO.
const HELLO_ID_FIELD: &[u8] = b"$2\r\nid\r\n:";
/// Lowest id that the proxy invents for a pooled client in a reply to HELLO. The ids of Redis count
/// from 1 and never get this far. Invented ids stay below twice this number, which every client
/// library can represent.
const MIN_SYNTHETIC_CLIENT_ID: u64 = 1 << 52;
/// Redis closes a connection that lacks a required login if a request has more arguments than this.
const MAX_UNAUTHENTICATED_ARGS: usize = 10;
/// A session returns to the pool after this many writes in a row on its dedicated connection whose
/// requests could have used the pool. Changing the connection costs about as much as one request.
const POOLABLE_SENDS_TO_RETURN: u8 = 16;
/// If a client sends more than [`MAX_CHUNK_BYTES`] and more than this many requests at once, that
/// is a long pipeline. The client then keeps its dedicated connection permanently, so its requests
/// need not be classified any more.
const LONG_PIPELINE_REQUESTS: usize = 16;

/// The task of a session that uses the pool. It ends when the client closes, or when the session
/// leaves the pool.
pub(super) struct PooledTask(Rc<PooledSessionCell>);

impl PooledTask {
    /// Continues the `waiting` session in the pool. `force_read` is set if the client may have sent
    /// data for which the runtime will not report readiness again.
    pub(super) fn new(
        waiting: WaitingSession,
        pool_handle: PoolHandle,
        force_read: bool,
    ) -> PooledTask {
        PooledTask(Rc::new(PooledSessionCell(RefCell::new(Some(PooledSession {
            // Redis has already served a session that has a login, database or protocol version.
            // The pooled connections repeat these settings when they are opened, which shows
            // whether Redis still accepts them.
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
        let end = pooled.session.unless_overdue(end);
        pooled.report_to_worker();
        let end = ready!(end);
        let pooled = cell.take();
        drop(cell);
        if let Some(pooled) = pooled {
            pooled.finish(end, &self.0);
        }
        Poll::Ready(())
    }
}

impl Drop for PooledTask {
    fn drop(&mut self) {
        // If the session is still here, it has not ended by itself: the worker is shutting down.
        let pooled = self.0.0.borrow_mut().take();
        if let Some(pooled) = pooled {
            socket::reset_on_close(&pooled.session.client);
            pooled.session.slot.unregister_task();
        }
    }
}

struct PooledSession {
    session: Session,
    generation: u64,
    waker: Option<Waker>,
    /// Data received from the client. It starts with the current chunk: the requests that are sent
    /// to Redis together.
    input: Vec<u8>,
    /// Length of the chunk that is being sent or answered.
    chunk_len: usize,
    kind: PoolableKind,
    /// The complete replies to the current chunk.
    replies: Vec<u8>,
    /// The marker for which the replies wait (`--sync-replicas`).
    marker_wait: Option<MarkerWait>,
    chunk_state: ChunkState,
    /// Redis has served this client before, so the client either is logged in or needs no login.
    admitted: bool,
    pool_handle: PoolHandle,
    /// Read without waiting for readiness until the socket is empty, because an earlier task may
    /// have consumed the readiness.
    force_read: bool,
    eof: bool,
    /// The client no longer accepts replies. Its requests are still executed.
    discards_replies: bool,
}

/// The progress of the current chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkState {
    /// There is no chunk.
    Idle,
    /// The chunk waits for the next batch of a pooled connection.
    Queued,
    /// The chunk was sent, and replies are outstanding.
    Sent,
    /// All replies have arrived, and wait to be delivered.
    Answered,
    /// The replies exceed [`MAX_POOLED_REPLY_BYTES`] or a limit of Redis, and the rest of them was
    /// dropped.
    TooLarge,
    /// The session has to leave the pool, which its task does when it runs next.
    Ended(SessionEnd),
}

impl PooledSession {
    fn poll_session(
        &mut self,
        cx: &mut Context<'_>,
        client: &Rc<PooledSessionCell>,
    ) -> Poll<SessionEnd> {
        self.session.slot.register_task(cx.waker());
        self.waker.get_or_insert_with(|| cx.waker().clone());
        loop {
            if self.session.worker().shared.routes.stamp().generation() != self.generation {
                return poll_master_change(self, cx);
            }
            if !update_hold_notification(&self.session, || self.has_only_unsent_requests()) {
                return Poll::Ready(SessionEnd::ClientGone);
            }
            match self.chunk_state {
                ChunkState::Ended(end) => return Poll::Ready(end),
                ChunkState::Answered | ChunkState::TooLarge => {
                    if let Some(end) = ready!(self.poll_deliver(cx)) {
                        return Poll::Ready(end);
                    }
                }
                ChunkState::Queued | ChunkState::Sent => {
                    // Reading ahead also notices if the client has disconnected.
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

    /// Also counts the buffers towards the worker's budget, beyond what an idle session keeps.
    #[inline]
    fn report_to_worker(&mut self) {
        let allocated = self.input.capacity() + self.replies.capacity();
        self.session.slot.set_buffered_bytes(allocated.saturating_sub(2 * IDLE_BUFFER_CAPACITY));
        self.session.report_to_worker(None);
    }

    /// Receives once from the client. Pending if it has sent nothing, or if enough input is
    /// buffered.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.eof || self.input.len() > MAX_POOLED_INPUT_BYTES {
            return Poll::Pending;
        }
        let is_ready = self.force_read || socket::is_readable(&self.session.client);
        if !is_ready && ready!(self.session.client.poll_read_ready(cx)).is_err() {
            (self.eof, self.discards_replies) = (true, true);
            return Poll::Ready(());
        }
        let mut buffer = self.session.worker().buffer.borrow_mut();
        let buffer = &mut buffer[..self.session.worker().max_read_len()];
        match socket::recv_or_force(&self.session.client, buffer, &mut self.force_read) {
            Ok(0) => self.eof = true,
            Ok(received) => {
                self.input.extend_from_slice(buffer.get(..received).unwrap_or_default());
            }
            Err(error) if socket::is_retryable(&error) => {}
            Err(_) => (self.eof, self.discards_replies) = (true, true),
        }
        Poll::Ready(())
    }

    /// Queues the next chunk, if the input has one. Returns how the session ends if it cannot stay
    /// in the pool.
    fn send_next_chunk(&mut self, client: &Rc<PooledSessionCell>) -> Option<SessionEnd> {
        let worker = self.session.worker();
        let (pool, generation) = (&self.session.slot.intake.pool, self.generation);
        let use_dedicated =
            |reason| Some(SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(Some(reason))));
        if !self.session.state.is_poolable() {
            return use_dedicated(DedicatedReason::Command);
        }
        let has_dedicated = self.session.slot.has_dedicated();
        if !has_dedicated {
            self.pool_handle.release_connection(pool, generation, client, &self.session.state);
        }
        if self.pool_handle.is_login_refused() {
            return if has_dedicated {
                use_dedicated(DedicatedReason::Login)
            } else {
                Some(SessionEnd::UpstreamClosed)
            };
        }
        match next_chunk(&self.input) {
            NextChunk::NeedsDedicated if !has_dedicated => {
                self.pool_handle.reclaim_connection(pool, generation, client);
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
                    .send(pool, generation, client, kind, state, awaits_admission)
                    .err()
                    .and_then(use_dedicated)
            }
            // The client has closed, so the rest of the request will never come.
            NextChunk::Incomplete if self.eof => Some(SessionEnd::Complete),
            NextChunk::Incomplete if self.input.is_empty() && worker.is_draining() => {
                Some(SessionEnd::Drained)
            }
            NextChunk::Incomplete => None,
        }
    }

    /// Whether this session needs a dedicated connection for a chunk whose commands could use the
    /// pool.
    fn needs_dedicated(&self, kind: PoolableKind, length: usize) -> bool {
        match kind {
            _ if self.input.len() > MAX_POOLED_INPUT_BYTES => true,
            // The session's dedicated connection needs the new setting too.
            PoolableKind::Setup if self.session.slot.has_dedicated() => true,
            // After writes on a pooled connection, a later `WAIT` only works if the proxy first
            // sends `WAIT_BARRIER_REQUEST`, which the next user may not be allowed to run. So the
            // login needs a dedicated connection, where that request is sent before the login.
            PoolableKind::Setup => {
                self.session.state.has_written_shared() && chunk_has_auth(&self.input, length)
            }
            PoolableKind::Read | PoolableKind::Write => {
                self.awaits_admission() && exceeds_unauthenticated_limit(&self.input, length)
            }
        }
    }

    /// Whether the client has not logged in, and Redis has not yet shown that it needs no login.
    fn awaits_admission(&self) -> bool {
        !self.admitted && !self.session.state.has_login()
    }

    fn append_to_batch(&mut self, batch: &mut Vec<u8>) -> Option<u64> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Requests);
        let permit = match filter.poll_permit(&self.session.state, false) {
            Poll::Ready(Ok(permit)) => permit,
            // The worker wakes this session when requests may be sent again.
            Poll::Pending => {
                self.chunk_state = ChunkState::Idle;
                // The hold may have become long while the chunk was queued.
                if !update_hold_notification(&self.session, || self.has_only_unsent_requests()) {
                    self.set_state_and_wake(ChunkState::Ended(SessionEnd::ClientGone));
                }
                return None;
            }
            Poll::Ready(Err(_)) => {
                self.set_state_and_wake(ChunkState::Idle);
                return None;
            }
        };
        let chunk = self.input.get(..self.chunk_len).unwrap_or_default();
        let sent_before = self.session.state.sent();
        let decision = filter.inspect_and_measure(&mut self.session.state, chunk, &permit);
        let replies = self.session.state.sent() - sent_before;
        if let Some(end @ SessionEnd::OverUserLimit(_)) = decision.end {
            self.set_state_and_wake(ChunkState::Ended(end));
            return None;
        }
        let sent = match decision.rewrite {
            Some(rewrite) if rewrite.is_answered_by_proxy() => {
                self.replies.extend_from_slice(OWN_REPLY);
                self.set_state_and_wake(ChunkState::Answered);
                return None;
            }
            // The whole chunk is replaced by a request of the proxy.
            Some(rewrite) if rewrite.remove == chunk.len() => rewrite.insert,
            None if decision.released == chunk.len() => chunk,
            _ => &[],
        };
        if sent.is_empty() || replies == 0 {
            // `commands.rs` calls this chunk poolable, but the session state did not let all of it
            // through. That is a bug. The client is closed, because sending a part of the chunk
            // would corrupt the shared connection.
            self.set_state_and_wake(ChunkState::Ended(SessionEnd::Cut(CloseReason::Tunnel)));
            return None;
        }
        batch.extend_from_slice(sent);
        filter.record_sent(chunk.len());
        if self.kind == PoolableKind::Write {
            self.session.state.record_shared_write();
        }
        self.chunk_state = ChunkState::Sent;
        self.session.report_to_worker(None);
        Some(replies)
    }

    /// Whether this many more bytes of replies may be buffered. Only reads are limited, because
    /// only they can be repeated on a dedicated connection.
    fn accept_reply_bytes(&mut self, bytes: usize) -> bool {
        let limit = MAX_POOLED_REPLY_BYTES.min(self.session.worker().max_read_len());
        let fits = self.kind != PoolableKind::Read || self.replies.len() + bytes <= limit;
        if !fits {
            self.set_state_and_wake(ChunkState::TooLarge);
        }
        fits
    }

    /// Replaces the connection id in a reply to HELLO, because other clients will use that
    /// connection, and `CLIENT KILL` with its id would hit them.
    fn replace_hello_id(&mut self, from: usize) {
        let reply = self.replies.get(from..).unwrap_or_default();
        let is_hello = matches!(reply.first(), Some(b'%' | b'*'));
        let position = reply
            .windows(HELLO_ID_FIELD.len())
            .position(|bytes| bytes == HELLO_ID_FIELD)
            .filter(|_| is_hello);
        let (Some(at), Ok(addr)) = (position, self.session.client.peer_addr()) else { return };
        let start = from + at + HELLO_ID_FIELD.len();
        let digits = self.replies.iter().skip(start).take_while(|byte| byte.is_ascii_digit());
        let end = start + digits.count();
        self.replies.splice(start..end, synthetic_client_id(addr).to_string().into_bytes());
    }

    /// If Redis answers a new client's first chunk without an error, the client needs no login. It
    /// then moves to pooled connections that no longer check for a login. So it is served even if a
    /// password is set later, as it would be on a direct connection.
    fn record_admission(&mut self) {
        if !self.admitted && !self.replies.starts_with(b"-") {
            self.admitted = true;
            let pool = &self.session.slot.intake.pool;
            self.pool_handle.admit(pool, self.generation, &self.session.state);
        }
    }

    /// Sends the replies to the client from the task of the pooled connection. Returns `false` if
    /// the session's own task has to be woken.
    fn deliver_inline(&mut self) -> bool {
        // These cases need the session's task: it releases the connection of a setup request, sends
        // `FAILED_OVER` before the replies, and closes the client when the node stops.
        let hold_notified = self.session.slot.hold_notified.get();
        if self.kind == PoolableKind::Setup || hold_notified || self.session.worker().is_draining()
        {
            return false;
        }
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        let Poll::Ready(Ok(permit)) = filter.poll_permit(&self.session.state, false) else {
            return false;
        };
        let delivery = self.deliver_when_confirmed(&permit);
        self.report_to_worker();
        match delivery {
            Poll::Ready(Some(end)) => self.chunk_state = ChunkState::Ended(end),
            Poll::Ready(None) => {}
            // The replies wait for a marker or the end of a hold, and the worker wakes the task
            // then.
            Poll::Pending => return true,
        }
        self.chunk_state == ChunkState::Idle && self.input.is_empty() && !self.eof
    }

    /// Sends the replies to the client when the route and the gate allow it. Returns how the
    /// session ends, if it has to leave the pool.
    fn poll_deliver(&mut self, cx: &mut Context<'_>) -> Poll<Option<SessionEnd>> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        match ready!(filter.poll_permit(&self.session.state, false)) {
            Ok(permit) => self.deliver_when_confirmed(&permit),
            Err(_) => poll_master_change(self, cx).map(Some),
        }
    }

    /// Sends the replies when enough replicas have the data that they show, or errors after
    /// `--hold-timeout`.
    fn deliver_when_confirmed(&mut self, permit: &ForwardPermit) -> Poll<Option<SessionEnd>> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        if permit.sync_replicas {
            let (state, replies) = (&self.session.state, &self.replies);
            let is_confirmed =
                ready!(filter.poll_confirmed(state, &mut self.marker_wait, replies, permit.now));
            self.marker_wait = None;
            if !is_confirmed {
                return Poll::Ready(self.send_unconfirmed_errors(permit.held));
            }
        }
        self.write_replies(permit)
    }

    /// Inspects the replies and sends them. Returns how the session ends, if it has to leave the
    /// pool.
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
            // The session leaves this master after the released replies, so the rest is dropped.
            self.replies.truncate(unsent);
            return Poll::Ready(Some(end));
        }
        if !is_complete {
            // The remaining bytes may be the start of an error with which a demoted master refuses
            // the requests. They are held back until the switchover ends.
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

    /// Sends errors instead of replies that were not confirmed. Returns how the session ends, if it
    /// cannot continue.
    fn send_unconfirmed_errors(&mut self, held: bool) -> Option<SessionEnd> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        let sync_reads = filter.worker.shared.settings.sync_reads;
        let (errors, may_continue) =
            self.session.state.replace_unconfirmed(&self.replies, held, sync_reads);
        let sent = socket::send(&self.session.client, &errors).unwrap_or(0);
        filter.record_sent(sent);
        if !may_continue || sent < errors.len() {
            return Some(SessionEnd::Unconfirmed);
        }
        self.replies.clear();
        self.finish_chunk();
        None
    }

    /// Drops the answered chunk from the input.
    fn finish_chunk(&mut self) {
        self.input.drain(..self.chunk_len);
        (self.chunk_len, self.chunk_state) = (0, ChunkState::Idle);
        self.input.shrink_to(IDLE_BUFFER_CAPACITY);
        self.replies.shrink_to(IDLE_BUFFER_CAPACITY);
    }

    /// Takes back the unanswered requests of the chunk, to send them again on a dedicated
    /// connection.
    fn retry_on_dedicated(&mut self) -> SessionEnd {
        let chunk = self.input.get(..self.chunk_len).unwrap_or_default();
        if !self.session.state.prepare_retry(Some(chunk)) {
            return SessionEnd::Cut(CloseReason::Outstanding);
        }
        SessionEnd::Reconnect(ReconnectReason::ReplyTooLarge)
    }

    /// Whether the client has a request that was not sent yet, and no reply is outstanding.
    fn has_only_unsent_requests(&self) -> bool {
        let nothing_sent = matches!(
            self.chunk_state,
            ChunkState::Idle
                | ChunkState::Queued
                // The pool opens no connection in a hold, so the request waits outside of it.
                | ChunkState::Ended(SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(_)))
        );
        nothing_sent && !self.input.is_empty() && self.replies.is_empty()
    }

    fn set_state_and_wake(&mut self, chunk_state: ChunkState) {
        self.chunk_state = chunk_state;
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }

    #[cold]
    fn finish(mut self, end: SessionEnd, client: &Rc<PooledSessionCell>) {
        self.session.slot.unregister_task();
        self.session.slot.intake.upstream.clear_names(self.generation, client);
        let has_dedicated = self.session.slot.has_dedicated();
        let needs_dedicated = match end {
            SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(reason)) => {
                has_dedicated || reason.is_some()
            }
            _ => false,
        };
        let dedicated = self.pool_handle.leave(needs_dedicated);
        match end {
            SessionEnd::Reconnect(reason) => self.reconnect(reason, dedicated),
            SessionEnd::OverUserLimit(outstanding) => {
                let unsent =
                    complete_requests(self.input.get(self.chunk_len..).unwrap_or_default());
                self.session.close(SessionEnd::OverUserLimit(outstanding + unsent.count() as u64));
            }
            SessionEnd::UpstreamClosed => {
                let end = self.session.unanswered_end().unwrap_or(end);
                self.session.close(end);
            }
            end => self.session.close(end),
        }
    }

    /// Continues the session on `dedicated`, or lets it wait for a new connection.
    fn reconnect(self, reason: ReconnectReason, dedicated: Option<Upstream>) {
        let PooledSession { mut session, generation, chunk_len, replies, .. } = self;
        let mut unsent_requests = self.input;
        if session.slot.has_dedicated() && dedicated.is_none() {
            // The session has lost its dedicated connection. `WAIT` on the next connection would
            // miss the writes made there, so they are recorded like writes on a pooled connection.
            session.state.record_shared_write();
        }
        match reason {
            ReconnectReason::SwitchUpstream(Some(dedicated_reason)) => {
                session.slot.set_dedicated(dedicated_reason)
            }
            ReconnectReason::NotExecuted | ReconnectReason::ReplyTooLarge => {
                session.slot.set_dedicated(match reason {
                    ReconnectReason::ReplyTooLarge => DedicatedReason::Large,
                    _ => DedicatedReason::Moved,
                });
                // The session state has a copy of this chunk and sends it again itself, so remove
                // the chunk from the input.
                unsent_requests.drain(..chunk_len);
            }
            _ => {}
        }
        session.slot.set_buffered_bytes(unsent_requests.capacity() + replies.len());
        let waiting = WaitingSession {
            session,
            generation,
            unsent_requests,
            unsent_replies: replies.into_boxed_slice(),
            reason,
        };
        match dedicated {
            Some(dedicated) => waiting.start(dedicated, Vec::new(), true),
            None => master_change::move_session(waiting),
        }
    }
}

impl AttachedSession for PooledSession {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn poll_stop_forwarding(&self) -> Poll<Result<(), SessionEnd>> {
        match self.chunk_state {
            // The pooled connection reads the last replies of the old master. Then it wakes this
            // session, with or without them.
            ChunkState::Sent => Poll::Pending,
            // The session had already ended for one of these reasons, and a change of master does
            // not undo them.
            ChunkState::Ended(
                end @ (SessionEnd::ClientGone
                | SessionEnd::OverUserLimit(_)
                | SessionEnd::Cut(_)
                | SessionEnd::Unconfirmed
                | SessionEnd::Reconnect(
                    ReconnectReason::NotExecuted
                    | ReconnectReason::ReplyTooLarge
                    | ReconnectReason::SwitchUpstream(Some(DedicatedReason::Slow)),
                )),
            ) => Poll::Ready(Err(end)),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_late_replies(
        &mut self,
        _: &mut Context<'_>,
        _: bool,
    ) -> Poll<Result<bool, SessionEnd>> {
        Poll::Ready(Ok(self.chunk_state == ChunkState::Answered))
    }

    fn marker_wait(&self) -> Option<&MarkerWait> {
        self.marker_wait.as_ref().filter(|_| self.chunk_state == ChunkState::Answered)
    }

    fn start_marker_wait(&mut self, now: Time) {
        self.marker_wait = Some(self.session.slot.new_marker_wait(now));
    }

    fn release_replies(&mut self, permit: &ForwardPermit) -> Result<(), SessionEnd> {
        self.marker_wait = None;
        // Only one chunk is outstanding at a time, so no more replies follow.
        Err(match self.write_replies(permit) {
            Poll::Ready(end) => {
                end.unwrap_or(SessionEnd::Reconnect(ReconnectReason::MasterChanged))
            }
            Poll::Pending => SessionEnd::Cut(CloseReason::Outstanding),
        })
    }

    fn fail_unconfirmed_replies(&mut self) -> Result<(), SessionEnd> {
        self.marker_wait = None;
        self.send_unconfirmed_errors(false).map_or(Ok(()), Err)
    }

    fn take_undeliverable_replies(&mut self) -> Option<Vec<u8>> {
        (self.chunk_state == ChunkState::Answered).then(|| std::mem::take(&mut self.replies))
    }

    fn move_blocker(&self) -> Option<CloseReason> {
        // The pool sends and receives only complete requests and replies.
        None
    }
}

/// The session, shared by its task and the pooled connections that serve it. `None` after it has
/// left the pool.
pub(crate) struct PooledSessionCell(RefCell<Option<PooledSession>>);

impl PooledSessionCell {
    /// Runs `action`, or returns the default if the session has left the pool.
    fn with_session<T: Default>(&self, action: impl FnOnce(&mut PooledSession) -> T) -> T {
        self.0.borrow_mut().as_mut().map(action).unwrap_or_default()
    }
}

impl PooledClient for PooledSessionCell {
    fn append_to_batch(&self, batch: &mut Vec<u8>) -> Option<u64> {
        self.with_session(|pooled| pooled.append_to_batch(batch))
    }

    fn follow_with_marker(&self, batch: &mut Vec<u8>, marker: &mut Option<u64>) {
        self.with_session(|pooled| {
            let Session { slot, state, .. } = &pooled.session;
            // A master that pauses writes also holds a marker, and all reads behind it.
            if marker.is_none() && pooled.kind == PoolableKind::Write {
                let filter = ForwardFilter::new(slot, pooled.generation, Direction::Requests);
                *marker = filter.append_marker(state, batch);
            }
            slot.trailing_marker.set(marker.and_then(NonZeroU64::new));
        });
    }

    fn handle_reply(&self, head: &[u8], rest: &[u8]) -> bool {
        self.with_session(|pooled| {
            if !pooled.accept_reply_bytes(head.len() + rest.len()) {
                return false;
            }
            let from = pooled.replies.len();
            pooled.replies.extend_from_slice(head);
            pooled.replies.extend_from_slice(rest);
            if pooled.kind == PoolableKind::Setup {
                pooled.replace_hello_id(from);
            }
            true
        })
    }

    fn accept_reply_bytes(&self, bytes: usize) -> bool {
        self.with_session(|pooled| pooled.accept_reply_bytes(bytes))
    }

    fn handle_replies_complete(&self, inline: bool) {
        self.with_session(|pooled| {
            pooled.chunk_state = ChunkState::Answered;
            pooled.record_admission();
            if !inline || !pooled.deliver_inline() {
                pooled.set_state_and_wake(pooled.chunk_state);
            }
        });
    }

    fn setup_requests(&self) -> SetupRequests {
        self.with_session(|pooled| pooled.session.state.setup_requests())
    }

    fn handle_setup_done(&self, stream: TcpStream) {
        self.with_session(|pooled| pooled.pool_handle.store_connection(stream));
    }

    fn handle_connection_lost(&self, was_sent: bool) {
        self.with_session(|pooled| {
            // Redis closes a connection whose replies together exceed `client-output-buffer-limit`
            // or `maxmemory-clients`. Reads are repeated once, on dedicated connections, where the
            // limits only hit the clients with large replies.
            let may_repeat = pooled.kind == PoolableKind::Read
                && pooled.session.worker().shared.routes.stamp().generation() == pooled.generation;
            pooled.set_state_and_wake(match () {
                () if !was_sent => ChunkState::Idle,
                () if may_repeat => ChunkState::TooLarge,
                () => ChunkState::Ended(SessionEnd::UpstreamClosed),
            });
        });
    }

    fn handle_connect_error(&self, error: UpstreamError) {
        let end = match error {
            UpstreamError::Outdated => SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(None)),
            UpstreamError::Closed | UpstreamError::Busy => SessionEnd::MasterBusy,
            UpstreamError::Denied | UpstreamError::Cut(_) => {
                SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(Some(DedicatedReason::Login)))
            }
        };
        self.with_session(|pooled| pooled.set_state_and_wake(ChunkState::Ended(end)));
    }
}

/// Invents a client id from the client's port and the last four bytes of its IP address.
fn synthetic_client_id(addr: SocketAddr) -> u64 {
    let [.., a, b, c, d] = match addr.ip().to_canonical() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    MIN_SYNTHETIC_CLIENT_ID
        + (u64::from(u32::from_be_bytes([a, b, c, d])) << 16)
        + u64::from(addr.port())
}

/// What the start of a client's input is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextChunk {
    /// Complete requests of one kind, and their length.
    Poolable(PoolableKind, usize),
    /// Nothing, or only the beginning of a request.
    Incomplete,
    /// A request that cannot use the pool.
    NeedsDedicated,
}

/// Finds the requests that may be sent next: at most [`MAX_CHUNK_BYTES`] of complete requests, all
/// of one kind, in the array form that every library sends.
fn next_chunk(input: &[u8]) -> NextChunk {
    let (mut scanner, mut chunk_kind, mut at) = (Requests::default(), None, 0);
    while let Some(rest @ [first, ..]) = input.get(at..) {
        let scanned = match scanner.next(rest) {
            Request::Complete { end } if at + end <= MAX_CHUNK_BYTES => {
                rest.get(..end).and_then(classify_request).map(|kind| (kind, at + end))
            }
            Request::Partial { body_remaining }
                if *first == b'*'
                    && rest.len() as u64 + body_remaining <= MAX_CHUNK_BYTES as u64 =>
            {
                break;
            }
            _ => None,
        };
        match (scanned, chunk_kind) {
            // A setup request, such as AUTH or SELECT, is sent alone, because later requests need a
            // connection with the new setting. Redis 8 also leaves a refused login unanswered if it
            // has other replies to send.
            (Some((PoolableKind::Setup, end)), None) => {
                return NextChunk::Poolable(PoolableKind::Setup, end);
            }
            (Some((kind, end)), None) => (chunk_kind, at) = (Some(kind), end),
            (Some((kind, end)), Some(first_kind)) if kind == first_kind => at = end,
            (None, None) => return NextChunk::NeedsDedicated,
            _ => break,
        }
    }
    chunk_kind.map_or(NextChunk::Incomplete, |kind| NextChunk::Poolable(kind, at))
}

/// The kind of a complete request. `None` if it needs a dedicated connection.
fn classify_request(request: &[u8]) -> Option<PoolableKind> {
    let mut argv = args(request);
    let name = argv.next().filter(|_| request.starts_with(b"*"))?;
    let kind = commands::poolable_kind(&name, || args(request).nth(1))?;
    // SET with the option GET returns a value, which may be large. A key or value named GET is
    // matched too, which is harmless.
    let is_set = name.eq_ignore_ascii_case(b"SET");
    // A pooled request must be repeatable on another connection, and `protocol/retry.rs` never
    // repeats a request with the argument `$` (the newest entry of a stream).
    let needs_dedicated = |arg: &[u8]| arg == b"$" || (is_set && arg.eq_ignore_ascii_case(b"GET"));
    (kind == PoolableKind::Setup || !argv.any(|arg| needs_dedicated(&arg))).then_some(kind)
}

/// Whether these are only known reads and writes, each of which gets exactly one reply.
pub(super) fn has_only_ordinary_requests(requests: &[u8]) -> bool {
    split_requests(requests).all(|(_, request)| is_ordinary_request(request))
}

fn is_ordinary_request(request: &[u8]) -> bool {
    matches!(classify_request(request), Some(PoolableKind::Read | PoolableKind::Write))
}

fn complete_requests(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    split_requests(input)
        .filter_map(|(scanned, it)| matches!(scanned, Request::Complete { .. }).then_some(it))
}

/// Whether a request in the first `length` bytes has so many arguments that Redis would close the
/// pooled connection if a login is required.
fn exceeds_unauthenticated_limit(input: &[u8], length: usize) -> bool {
    let mut requests = complete_requests(input.get(..length).unwrap_or_default());
    requests.any(|request| args(request).count() > MAX_UNAUTHENTICATED_ARGS)
}

/// Whether the request in the first `length` bytes may change the user (AUTH, or HELLO with AUTH).
fn chunk_has_auth(input: &[u8], length: usize) -> bool {
    let mut argv = args(input.get(..length).unwrap_or_default());
    argv.any(|arg| arg.eq_ignore_ascii_case(b"AUTH"))
}

/// Classifies what a session has sent on its dedicated connection, to find out when it can return
/// to the pool.
#[inline]
pub(super) fn record_dedicated_send(slot: &ClientSlot, sent: &[u8]) {
    if sent.is_empty() || slot.dedicated.get().is_none_or(DedicatedReason::is_permanent) {
        return;
    }
    match is_poolable_send(sent) {
        Ok(true) => slot.poolable_sends.set(slot.poolable_sends.get().saturating_add(1)),
        Ok(false) => slot.poolable_sends.set(0),
        Err(reason) => {
            slot.poolable_sends.set(0);
            slot.set_dedicated(reason);
        }
    }
}

/// Whether the session has sent only ordinary requests for long enough to return to the pool.
#[inline]
pub(super) fn has_enough_poolable_sends(slot: &ClientSlot) -> bool {
    slot.poolable_sends.get() >= POOLABLE_SENDS_TO_RETURN
}

/// Whether these requests could have used the pool. An error is the reason why the session has to
/// keep its dedicated connection for good.
fn is_poolable_send(sent: &[u8]) -> Result<bool, DedicatedReason> {
    let is_small = sent.len() <= MAX_CHUNK_BYTES;
    let mut poolable = is_small;
    let (count, end) = if is_small { (0, 0) } else { skip_repeated_command(sent) };
    if count > LONG_PIPELINE_REQUESTS {
        return Err(DedicatedReason::Large);
    }
    for (index, (scanned, request)) in
        (count..).zip(split_requests(sent.get(end..).unwrap_or_default()))
    {
        match scanned {
            Request::Complete { .. } if is_small || index < LONG_PIPELINE_REQUESTS => {}
            // This is a long pipeline or a large request: only large requests are forwarded in
            // parts.
            Request::Complete { .. } | Request::Partial { .. } => {
                return Err(DedicatedReason::Large);
            }
            Request::Invalid => return Err(DedicatedReason::Bound),
        }
        let mut argv = args(request);
        if argv.next().is_some_and(|name| commands::pins_connection(&name, || argv.next())) {
            return Err(DedicatedReason::Bound);
        }
        poolable = poolable && is_ordinary_request(request);
    }
    Ok(poolable)
}

/// Skips the first requests as long as they all have the same command, and that command does not
/// tie the session to its connection. Returns their number and their length in bytes. Many
/// pipelines repeat one command, which is then looked up only once.
fn skip_repeated_command(sent: &[u8]) -> (usize, usize) {
    let is_unpinned =
        |name: &[u8]| commands::is_plain_command(name) && !commands::pins_connection(name, || None);
    let Some(first) = args(sent).next().filter(|name| is_unpinned(name)) else { return (0, 0) };
    let (count, end) = Requests::default().skip_plain(sent, |name| name == &*first);
    (count as usize, end)
}

#[cfg(test)]
mod tests {
    use hive_resp::encode_request;

    use super::*;

    fn encode(argv: &[&str]) -> Vec<u8> {
        let mut request = format!("*{}\r\n", argv.len()).into_bytes();
        argv.iter().for_each(|arg| {
            request.extend(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
        });
        request
    }

    #[test]
    fn only_known_requests_share() {
        for (argv, kind) in [
            (&["get", "a"][..], PoolableKind::Read),
            (&["SET", "a", "1", "EX", "10"], PoolableKind::Write),
            (&["CLIENT", "SETNAME", "a"], PoolableKind::Setup),
            (&["HELLO", "3", "AUTH", "default", "$"], PoolableKind::Setup),
        ] {
            let request = encode(argv);
            assert_eq!(next_chunk(&request), NextChunk::Poolable(kind, request.len()), "{argv:?}");
        }
        for argv in [
            &["SET", "a", "1", "get"][..],
            &["GET", "$"],
            &["CLIENT"],
            &["CLIENT", "ID"],
            &["MULTI"],
            &["QUIT"],
        ] {
            assert_eq!(next_chunk(&encode(argv)), NextChunk::NeedsDedicated, "{argv:?}");
        }
    }

    /// For some of these forms Redis closes the connection or sends no reply, which would hit other
    /// clients.
    #[test]
    fn an_unusual_form_does_not_share() {
        for input in [
            &b"PING\r\n"[..],
            b"\r\n",
            b"*0\r\n",
            b"*-1\r\n",
            b"*01\r\n$4\r\nPING\r\n",
            b"*1\r\n$04\r\nPING\r\n",
            b"*1\r\n$+4\r\nPING\r\n",
            b"*1\r\n$4\r\nPING\n\n",
            b"*1\r\r$4\r\nPING\r\n",
            b"*1\r\n:4\r\nPING\r\n",
            b"\x16\x03\x01",
        ] {
            assert_eq!(
                next_chunk(input),
                NextChunk::NeedsDedicated,
                "{}",
                String::from_utf8_lossy(input)
            );
        }
    }

    #[test]
    fn a_chunk_has_one_kind_and_is_small() {
        let (get, set) = (encode(&["GET", "a"]), encode(&["SET", "a", "1"]));
        let all = [&get[..], &get, &set, &get, b"*2\r\n$3"].concat();
        assert_eq!(next_chunk(&all), NextChunk::Poolable(PoolableKind::Read, 2 * get.len()));
        assert_eq!(
            next_chunk(&all[2 * get.len()..]),
            NextChunk::Poolable(PoolableKind::Write, set.len())
        );
        let many = get.repeat(1000);
        let NextChunk::Poolable(PoolableKind::Read, length) = next_chunk(&many) else {
            panic!("GET is poolable")
        };
        assert!(length <= MAX_CHUNK_BYTES && length + get.len() > MAX_CHUNK_BYTES);
        let hello = encode(&["HELLO", "3"]);
        assert_eq!(
            next_chunk(&hello.repeat(2)),
            NextChunk::Poolable(PoolableKind::Setup, hello.len())
        );
        assert_eq!(complete_requests(&all).count(), 4);
        let large = encode(&["SET", "a", &"x".repeat(MAX_CHUNK_BYTES)]);
        assert_eq!(next_chunk(&large), NextChunk::NeedsDedicated);
        assert_eq!(
            next_chunk(&large[..40]),
            NextChunk::NeedsDedicated,
            "the announced length is enough to decide"
        );
    }

    /// Every prefix of a request is incomplete, and is never taken for a shorter request.
    #[test]
    fn the_beginning_of_a_request_waits() {
        let request = encode(&["SET", "key", "a value", "PX", "1000"]);
        for end in 0..request.len() {
            assert_eq!(next_chunk(&request[..end]), NextChunk::Incomplete, "{end}");
        }
    }

    #[test]
    fn a_send_is_poolable_needs_the_connection_or_pins_it() {
        let (get, value) = (encode_request(&["GET", "a"]), "x".repeat(MAX_CHUNK_BYTES));
        let (large, debug) =
            (encode_request(&["SET", "a", &value]), encode_request(&["SCRIPT", "DEBUG", "YES"]));
        for (sent, expected) in [
            ([&get[..], &encode_request(&["INCR", "a"])].concat(), Ok(true)),
            (get.repeat(LONG_PIPELINE_REQUESTS + 1), Ok(true)),
            ([&get[..], &encode_request(&["MULTI"])].concat(), Ok(false)),
            (encode_request(&["SELECT", "1"]).to_vec(), Ok(false)),
            (b"GET a\r\n".to_vec(), Ok(false)),
            (large.repeat(LONG_PIPELINE_REQUESTS), Ok(false)),
            (
                [&large[..], &encode_request(&["CLIENT", "ID"])].concat(),
                Err(DedicatedReason::Bound),
            ),
            (encode_request(&["RENAMED", &value]).repeat(2), Err(DedicatedReason::Bound)),
            (
                [&encode_request(&["SCRIPT", "EXISTS", &value])[..], &debug].concat(),
                Err(DedicatedReason::Bound),
            ),
            (
                [large.repeat(LONG_PIPELINE_REQUESTS), get.to_vec()].concat(),
                Err(DedicatedReason::Large),
            ),
            (get.repeat(100), Err(DedicatedReason::Large)),
            (large[..100].to_vec(), Err(DedicatedReason::Large)),
        ] {
            assert_eq!(is_poolable_send(&sent), expected, "{}", String::from_utf8_lossy(&sent));
        }
    }
}
