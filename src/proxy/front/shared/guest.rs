//! What a shared connection does with the sessions that use it.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::task::Poll;

use tokio::net::TcpStream;

use super::{
    ChunkState, Direction, ForwardFilter, PoolableKind, PooledSession, ReconnectReason, SessionEnd,
};
use crate::back::{DedicatedReason, UpstreamError, UpstreamMaster};
use crate::ledger::{CloseReason, SetupRequests};

/// Replies to one piece, in bytes. Larger ones would delay the replies of others, so the client asks again on its
/// own connection.
const MAX_POOLED_REPLY_BYTES: usize = 16 * 1024;
/// Where the reply to HELLO has the id of the connection.
const HELLO_ID_FIELD: &[u8] = b"$2\r\nid\r\n:";
/// Lowest id of clients that Redis does not know. Its own ids count from 1, and every client library can hold twice
/// this number.
const MIN_SYNTHETIC_CLIENT_ID: u64 = 1 << 52;

/// What a session and the connections that it uses share. `None` after its end.
pub struct PooledClient(pub(super) RefCell<Option<PooledSession>>);

impl PooledClient {
    /// Adds the client's piece to a batch that is sent now. Returns the number of its replies; `None` if it is not
    /// sent.
    pub(crate) fn append_to_batch(&self, batch: &mut Vec<u8>) -> Option<u64> {
        self.with_session(|pooled| pooled.append_to_batch(batch))
    }

    /// A complete reply came, in two parts. Returns `false` if this and the remaining ones are to be dropped.
    pub(crate) fn handle_reply(&self, head: &[u8], rest: &[u8]) -> bool {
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

    /// The beginning of a reply came, of this size. Returns as [`PooledClient::handle_reply`].
    pub(crate) fn accept_reply_bytes(&self, bytes: usize) -> bool {
        self.with_session(|pooled| pooled.accept_reply_bytes(bytes))
    }

    /// All replies to its piece have come. `at_once`: they go to the client now, and its task need not run.
    pub(crate) fn handle_replies_complete(&self, inline: bool) {
        self.with_session(|pooled| {
            pooled.chunk_state = ChunkState::Answered;
            pooled.record_admission();
            if !inline || !pooled.deliver_inline() {
                pooled.set_state_and_wake(pooled.chunk_state);
            }
        });
    }

    /// The requests that repeat the settings of its session.
    pub(crate) fn setup_requests(&self) -> SetupRequests {
        self.with_session(|pooled| pooled.session.state.setup_requests())
    }

    /// Its piece was executed on this connection, which has only the settings of this session.
    pub(crate) fn handle_setup_done(&self, stream: TcpStream) {
        self.with_session(|pooled| pooled.pool_handle.store_connection(stream));
    }

    /// The connection broke. If the client's piece was sent, it may have been executed.
    pub(crate) fn handle_connection_lost(&self, was_sent: bool) {
        let chunk_state =
            if was_sent { ChunkState::Ended(SessionEnd::UpstreamClosed) } else { ChunkState::Idle };
        self.with_session(|pooled| pooled.set_state_and_wake(chunk_state));
    }

    /// There is no shared connection for it now.
    pub(crate) fn handle_connect_error(&self, error: UpstreamError) {
        let end = match error {
            UpstreamError::Outdated => SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(None)),
            UpstreamError::Closed | UpstreamError::Busy => SessionEnd::MasterBusy,
            UpstreamError::Denied | UpstreamError::Cut(_) => {
                SessionEnd::Reconnect(ReconnectReason::SwitchUpstream(Some(DedicatedReason::Login)))
            }
        };
        self.with_session(|pooled| pooled.set_state_and_wake(ChunkState::Ended(end)));
    }

    /// Does nothing if the session has ended.
    fn with_session<T: Default>(&self, action: impl FnOnce(&mut PooledSession) -> T) -> T {
        self.0.borrow_mut().as_mut().map(action).unwrap_or_default()
    }
}

impl PooledSession {
    fn set_state_and_wake(&mut self, chunk_state: ChunkState) {
        self.chunk_state = chunk_state;
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }

    /// Redis serves a client without a login if it served the first request. From then on the client shares with others,
    /// also if a password is set later.
    fn record_admission(&mut self) {
        if !self.admitted && !self.replies.starts_with(b"-") {
            self.admitted = true;
            let master = UpstreamMaster::new(self.session.worker(), self.generation);
            self.pool_handle.admit(master, &self.session.state);
        }
    }

    /// Sends the replies to the client. Returns whether its task has nothing to do until the next request.
    fn deliver_inline(&mut self) -> bool {
        // The task decides about a connection that was set up, and tells a client first that the wait is over.
        let hold_notified = self.session.slot.stats().hold_notified.get();
        if self.kind == PoolableKind::Setup || hold_notified || self.session.worker().is_draining()
        {
            return false;
        }
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Replies);
        let Poll::Ready(Ok(permit)) = filter.poll_permit(&self.session.state, false) else {
            return false;
        };
        let delivery = self.deliver_when_confirmed(&permit);
        self.session.report_to_worker(None);
        match delivery {
            Poll::Ready(Some(end)) => self.chunk_state = ChunkState::Ended(end),
            Poll::Ready(None) => {}
            // The worker wakes the task.
            Poll::Pending => return true,
        }
        self.chunk_state == ChunkState::Idle && self.input.is_empty() && !self.eof
    }

    fn append_to_batch(&mut self, batch: &mut Vec<u8>) -> Option<u64> {
        let filter = ForwardFilter::new(&self.session.slot, self.generation, Direction::Requests);
        let permit = match filter.poll_permit(&self.session.state, false) {
            Poll::Ready(Ok(permit)) => permit,
            // The worker wakes this session when requests may be sent again.
            Poll::Pending => {
                self.chunk_state = ChunkState::Idle;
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
        let sent = match decision.edit {
            // Another request replaces it.
            Some(edit) if edit.remove == chunk.len() => edit.insert,
            None if decision.released == chunk.len() => chunk,
            _ => &[],
        };
        if sent.is_empty() || replies == 0 {
            // The session state and the table of ordinary requests disagree.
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

    /// The id in a reply to HELLO would be that of a connection that others use next.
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

    /// Whether more replies may wait here. Only requests that change nothing can be asked again elsewhere.
    fn accept_reply_bytes(&mut self, bytes: usize) -> bool {
        let fits =
            self.kind != PoolableKind::Read || self.replies.len() + bytes <= MAX_POOLED_REPLY_BYTES;
        if !fits {
            self.set_state_and_wake(ChunkState::TooLarge);
        }
        fits
    }
}

/// An id for the client with this address.
fn synthetic_client_id(addr: SocketAddr) -> u64 {
    let [.., a, b, c, d] = match addr.ip().to_canonical() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    MIN_SYNTHETIC_CLIENT_ID
        + (u64::from(u32::from_be_bytes([a, b, c, d])) << 16)
        + u64::from(addr.port())
}
