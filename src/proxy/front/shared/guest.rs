//! What a shared connection does with the sessions that use it.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::task::Poll;

use tokio::net::TcpStream;

use super::{Core, End, Kind, Parted, Pass, Progress, Way};
use crate::back::{Failed, Master, Own};
use crate::ledger::{Setup, Why};

/// Replies to one piece, in bytes. Larger ones would delay the replies of others, so the client asks again on its
/// own connection.
const REPLIES_MAX: usize = 16 * 1024;
/// Where the reply to HELLO has the id of the connection.
const ID: &[u8] = b"$2\r\nid\r\n:";
/// Lowest id of clients that Redis does not know. Its own ids count from 1, and every client library can hold twice
/// this number.
const ID_MIN: u64 = 1 << 52;

/// What a session and the connections that it uses share. `None` after its end.
pub struct Guest(pub(super) RefCell<Option<Core>>);

impl Guest {
    /// Adds the client's piece to a batch that is sent now. Returns the number of its replies; `None` if it is not
    /// sent.
    pub(crate) fn release(&self, batch: &mut Vec<u8>) -> Option<u64> {
        self.with(|core| core.release(batch))
    }

    /// A complete reply came, in two parts. Returns `false` if this and the remaining ones are to be dropped.
    pub(crate) fn reply(&self, begin: &[u8], rest: &[u8]) -> bool {
        self.with(|core| {
            if !core.expect(begin.len() + rest.len()) {
                return false;
            }
            let from = core.replies.len();
            core.replies.extend_from_slice(begin);
            core.replies.extend_from_slice(rest);
            if core.kind == Kind::Setup {
                core.replace_id(from);
            }
            true
        })
    }

    /// The beginning of a reply came, of this size. Returns as [`Guest::reply`].
    pub(crate) fn expect(&self, bytes: usize) -> bool {
        self.with(|core| core.expect(bytes))
    }

    /// All replies to its piece have come. `at_once`: they go to the client now, and its task need not run.
    pub(crate) fn is_answered(&self, at_once: bool) {
        self.with(|core| {
            core.progress = Progress::Answered;
            core.note_admission();
            if !at_once || !core.hand_out() {
                core.go_on(core.progress);
            }
        });
    }

    /// The requests that repeat the settings of its session.
    pub(crate) fn settings(&self) -> Setup {
        self.with(|core| core.session.ledger.replay())
    }

    /// Its piece was executed on this connection, which has only the settings of this session.
    pub(crate) fn has_set_up(&self, stream: TcpStream) {
        self.with(|core| core.share.keep(stream));
    }

    /// The connection broke. If the client's piece was sent, it may have been executed.
    pub(crate) fn is_lost(&self, sent: bool) {
        let progress = if sent { Progress::Over(End::Master) } else { Progress::Idle };
        self.with(|core| core.go_on(progress));
    }

    /// There is no shared connection for it now.
    pub(crate) fn is_refused(&self, why: Failed) {
        let end = match why {
            Failed::Outdated => End::Part(Parted::Shared(None)),
            Failed::Closed | Failed::Busy => End::Unserved,
            Failed::Denied | Failed::Cut(_) => End::Part(Parted::Shared(Some(Own::Login))),
        };
        self.with(|core| core.go_on(Progress::Over(end)));
    }

    /// Does nothing if the session has ended.
    fn with<T: Default>(&self, act: impl FnOnce(&mut Core) -> T) -> T {
        self.0.borrow_mut().as_mut().map(act).unwrap_or_default()
    }
}

impl Core {
    fn go_on(&mut self, progress: Progress) {
        self.progress = progress;
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }

    /// Redis serves a client without a login if it served the first request. From then on the client shares with others,
    /// also if a password is set later.
    fn note_admission(&mut self) {
        if !self.admitted && !self.replies.starts_with(b"-") {
            self.admitted = true;
            let master = Master::new(self.session.worker(), self.generation);
            self.share.admit(master, &self.session.ledger);
        }
    }

    /// Sends the replies to the client. Returns whether its task has nothing to do until the next request.
    fn hand_out(&mut self) -> bool {
        // The task decides about a connection that was set up, and tells a client first that the wait is over.
        let waited = self.session.seat.meter().told.get();
        if self.kind == Kind::Setup || waited || self.session.worker().is_draining() {
            return false;
        }
        let pass = Pass::new(&self.session.seat, self.generation, Way::Replies);
        let Poll::Ready(Ok(permit)) = pass.ask(&self.session.ledger, false) else { return false };
        let handed = self.confirm(&permit);
        self.session.account(None);
        match handed {
            Poll::Ready(Some(end)) => self.progress = Progress::Over(end),
            Poll::Ready(None) => {}
            // The worker wakes the task.
            Poll::Pending => return true,
        }
        self.progress == Progress::Idle && self.input.is_empty() && !self.eof
    }

    fn release(&mut self, batch: &mut Vec<u8>) -> Option<u64> {
        let pass = Pass::new(&self.session.seat, self.generation, Way::Requests);
        let permit = match pass.ask(&self.session.ledger, false) {
            Poll::Ready(Ok(permit)) => permit,
            // The worker wakes this session when requests may be sent again.
            Poll::Pending => {
                self.progress = Progress::Idle;
                return None;
            }
            Poll::Ready(Err(_)) => {
                self.go_on(Progress::Idle);
                return None;
            }
        };
        let piece = self.input.get(..self.piece).unwrap_or_default();
        let before = self.session.ledger.sent();
        let verdict = pass.judge(&mut self.session.ledger, piece, &permit);
        let replies = self.session.ledger.sent() - before;
        if let Some(end @ End::Crowded(_)) = verdict.stop {
            self.go_on(Progress::Over(end));
            return None;
        }
        let sent = match verdict.edit {
            // Another request replaces it.
            Some(edit) if edit.without == piece.len() => edit.with,
            None if verdict.clear == piece.len() => piece,
            _ => &[],
        };
        if sent.is_empty() || replies == 0 {
            // The session state and the table of ordinary requests disagree.
            self.go_on(Progress::Over(End::Cut(Why::Tunnel)));
            return None;
        }
        batch.extend_from_slice(sent);
        pass.count(piece.len());
        if self.kind == Kind::Write {
            self.session.ledger.writes_shared();
        }
        self.progress = Progress::Sent;
        self.session.account(None);
        Some(replies)
    }

    /// The id in a reply to HELLO would be that of a connection that others use next.
    fn replace_id(&mut self, from: usize) {
        let reply = self.replies.get(from..).unwrap_or_default();
        let is_hello = matches!(reply.first(), Some(b'%' | b'*'));
        let found = reply.windows(ID.len()).position(|bytes| bytes == ID).filter(|_| is_hello);
        let (Some(at), Ok(addr)) = (found, self.session.client.peer_addr()) else { return };
        let begin = from + at + ID.len();
        let digits = self.replies.iter().skip(begin).take_while(|byte| byte.is_ascii_digit());
        let end = begin + digits.count();
        self.replies.splice(begin..end, id_of(addr).to_string().into_bytes());
    }

    /// Whether more replies may wait here. Only requests that change nothing can be asked again elsewhere.
    fn expect(&mut self, bytes: usize) -> bool {
        let has_room = self.kind != Kind::Read || self.replies.len() + bytes <= REPLIES_MAX;
        if !has_room {
            self.go_on(Progress::TooLarge);
        }
        has_room
    }
}

/// An id for the client with this address.
fn id_of(addr: SocketAddr) -> u64 {
    let [.., a, b, c, d] = match addr.ip().to_canonical() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    ID_MIN + (u64::from(u32::from_be_bytes([a, b, c, d])) << 16) + u64::from(addr.port())
}
