//! Requests of the proxy itself, which prepare a connection: settings, and the scripts of a session.

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use hive_election::Route;
use hive_resp::{Replies, Reply, encode_request};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::{PooledClient, UpstreamError, UpstreamMaster, open_connection};
use crate::protocol::{CloseReason, SessionState, SetupRequests};
use crate::scripts::ScriptSha;
use crate::socket;
use crate::worker::Worker;

/// Makes an open connection like a new one.
pub(super) const RESET_REQUEST: Pipeline<'_> = (b"*1\r\n$5\r\nRESET\r\n", 1);
/// Errors that every new connection gets for a while.
const BUSY_ERRORS: [&[u8]; 3] = [b"-ERR max number of clients", b"-BUSY", b"-LOADING"];
/// Errors that every connection with this login gets.
const DENIED_ERRORS: [&[u8]; 4] = [b"-WRONGPASS", b"-NOAUTH", b"-NOPERM", b"-ERR unknown command"];
/// Maximum size of its answers. (HELLO answers with a few hundred bytes.)
const MAX_SETUP_REPLY_BYTES: usize = 64 * 1024;
/// Maximum number of such connections of a worker. Most clients need one for less than a millisecond.
const MAX_SETUP_CONNECTIONS: usize = 16;

/// Requests, and the number of their replies.
pub(super) type Pipeline<'a> = (&'a [u8], u32);

impl<'a> UpstreamMaster<'a> {
    /// Talks to this master while it may be asked.
    pub(super) fn setup_client(self, stream: &'a TcpStream) -> SetupClient<'a> {
        SetupClient { master: Some(self), ..SetupClient::new(stream, &self.upstream.worker) }
    }

    /// Opens a connection that belongs to no client, and sends these requests. None may fail.
    ///
    /// # Errors
    ///
    /// [`UpstreamError::Outdated`] also while there is no master.
    pub(super) async fn open_with_setup(self, requests: Pipeline<'_>) -> Result<TcpStream, UpstreamError> {
        let Route::Forward { master: addr, .. } =
            self.upstream.worker.route_tx.borrow().active.route
        else {
            return Err(UpstreamError::Outdated);
        };
        let Ok(stream) = self.unless_replaced(open_connection(addr)).await? else {
            self.mark_unreachable();
            return Err(UpstreamError::Outdated);
        };
        match requests {
            (_, 0) => self.check_accepted(&stream).await?,
            _ => self.query(&stream, requests).await?,
        }
        Ok(stream)
    }

    /// Sends requests, none of which may fail, and waits for at most `--hold-timeout`.
    async fn query(self, stream: &TcpStream, requests: Pipeline<'_>) -> Result<(), UpstreamError> {
        let (client, timeout) =
            (self.setup_client(stream), self.upstream.worker.shared.settings.hold_timeout);
        let result =
            self.unless_replaced(tokio::time::timeout(timeout, client.query(requests))).await?;
        result.unwrap_or(Err(UpstreamError::Busy)).map(drop)
    }

    /// The first request on a connection without settings. Redis refuses a new connection in its first reply, and a client that
    /// was served before must not get that as the reply to its request.
    pub(super) async fn check_accepted(self, stream: &TcpStream) -> Result<(), UpstreamError> {
        match self.query(stream, RESET_REQUEST).await {
            // It refuses only this request.
            Err(UpstreamError::Denied | UpstreamError::Cut(_)) => Ok(()),
            result => result,
        }
    }

    /// A new connection for this session has failed. If Redis refuses a login that it has accepted before, the password has
    /// changed, and the session takes over a connection that is logged in. While a script blocks Redis, the names of the session
    /// are refused there, and it continues without them.
    pub(super) async fn take_logged_in_connection(
        self,
        state: &SessionState,
        error: UpstreamError,
    ) -> Result<TcpStream, UpstreamError> {
        let is_refused = matches!(
            error,
            UpstreamError::Denied | UpstreamError::Busy | UpstreamError::Cut(CloseReason::Refused)
        );
        // Without a login there may be a password by now, which the client does not know.
        if !is_refused || !state.has_login() {
            return Err(error);
        }
        let (pool_setup, names) = (state.pool_setup(), state.set_name_requests());
        let find_same_setup = |connections: &VecDeque<IdleConnection>| {
            connections.iter().position(|idle| idle.pool_setup == pool_setup)
        };
        let IdleConnection { stream, clear_names, .. } =
            self.upstream.setup_pool.take_idle(self.generation, find_same_setup).ok_or(error)?;
        let rename = [&clear_names.0[..], &names.0].concat();
        self.setup_client(&stream)
            .ignoring_errors()
            .query((&rename, clear_names.1 + names.1))
            .await?;
        Ok(stream)
    }
}

/// Requests on one connection. After a failure the connection cannot be used.
#[derive(Clone, Copy)]
pub(super) struct SetupClient<'a> {
    stream: &'a TcpStream,
    worker: &'a Worker,
    /// The master at the other end, if it must still be current.
    master: Option<UpstreamMaster<'a>>,
    /// The master may refuse requests, because the session can continue without them.
    ignores_errors: bool,
}

impl<'a> SetupClient<'a> {
    /// Talks to a Redis that need not be the master.
    pub(super) fn new(stream: &'a TcpStream, worker: &'a Worker) -> SetupClient<'a> {
        SetupClient { stream, worker, master: None, ignores_errors: false }
    }

    /// For requests that a session can do without.
    pub(super) fn ignoring_errors(self) -> SetupClient<'a> {
        SetupClient { ignores_errors: true, ..self }
    }

    /// Loads the scripts that the master lacks.
    pub(super) async fn load_scripts(&self, shas: &[ScriptSha]) -> Result<(), UpstreamError> {
        if shas.is_empty() {
            return Ok(());
        }
        let args = [&b"SCRIPT"[..], b"EXISTS"].into_iter().chain(shas.iter().map(|sha| &sha[..]));
        let reply = self.query((&encode_request(&args.collect::<Vec<_>>()), 1)).await?;
        let exists: Vec<bool> = parse_integers(&reply).map(|integer| integer == b"1").collect();
        if exists.len() != shas.len() {
            return if self.ignores_errors {
                Ok(())
            } else {
                Err(UpstreamError::Cut(CloseReason::Refused))
            };
        }
        let missing = shas.iter().zip(exists).filter_map(|(sha, exists)| (!exists).then_some(sha));
        let (mut load_requests, mut count) = (Vec::new(), 0);
        for sha in missing {
            match self.worker.shared.scripts.get(sha) {
                Some(text) => {
                    load_requests.extend_from_slice(&encode_request(&[
                        &b"SCRIPT"[..],
                        b"LOAD",
                        &text,
                    ]));
                    count += 1;
                }
                None if self.ignores_errors => {}
                None => return Err(UpstreamError::Cut(CloseReason::Script)),
            }
        }
        self.query((&load_requests, count)).await.map(drop)
    }

    /// Sends requests and returns their replies, of which there are this many.
    pub(super) async fn query(&self, (requests, replies): Pipeline<'_>) -> Result<Vec<u8>, UpstreamError> {
        let mut rest = requests;
        while !rest.is_empty() {
            if self.master.is_some_and(|master| !master.may_send()) {
                return Err(UpstreamError::Outdated);
            }
            match socket::send(self.stream, rest) {
                Ok(0) => self.stream.writable().await.map_err(|_| UpstreamError::Closed)?,
                Ok(sent) => rest = rest.get(sent..).unwrap_or_default(),
                Err(_) => return Err(UpstreamError::Closed),
            }
        }
        self.read_replies(replies).await
    }

    /// Receives exactly this many replies.
    async fn read_replies(&self, mut replies: u32) -> Result<Vec<u8>, UpstreamError> {
        let (mut received_bytes, mut at) = (Vec::new(), 0);
        let mut scanner = Replies::default();
        while replies > 0 {
            self.receive(&mut received_bytes).await?;
            while let Some(rest) = received_bytes.get(at..).filter(|rest| !rest.is_empty()) {
                match scanner.next(rest) {
                    // A server sends an error in a single piece.
                    Reply::Complete { frame, .. }
                        if !self.ignores_errors && matches!(frame.kind, b'-' | b'!') =>
                    {
                        return Err(classify_error(rest));
                    }
                    Reply::Complete { end, frame } => {
                        at += end;
                        // Push messages are not replies. More replies than requests are a failure.
                        let reply = u32::from(frame.kind != b'>');
                        replies = replies
                            .checked_sub(reply)
                            .ok_or(UpstreamError::Cut(CloseReason::Refused))?;
                    }
                    Reply::Partial { .. } => at = received_bytes.len(),
                    Reply::Invalid => return Err(UpstreamError::Cut(CloseReason::Refused)),
                }
            }
            if received_bytes.len() > MAX_SETUP_REPLY_BYTES {
                return Err(UpstreamError::Cut(CloseReason::Refused));
            }
        }
        Ok(received_bytes)
    }

    async fn receive(&self, out: &mut Vec<u8>) -> Result<(), UpstreamError> {
        loop {
            self.stream.readable().await.map_err(|_| UpstreamError::Closed)?;
            let mut buffer = self.worker.buffer.borrow_mut();
            match socket::recv(self.stream, &mut buffer) {
                Ok(received @ 1..) => {
                    out.extend_from_slice(buffer.get(..received).unwrap_or_default());
                    return Ok(());
                }
                Err(error) if socket::is_retryable(&error) => {}
                _ => return Err(UpstreamError::Closed),
            }
        }
    }
}

/// What an error means for the connection.
fn classify_error(error: &[u8]) -> UpstreamError {
    let is_one_of = |errors: &[&[u8]]| errors.iter().any(|it| error.starts_with(it));
    match () {
        () if is_one_of(&DENIED_ERRORS) => UpstreamError::Denied,
        () if is_one_of(&BUSY_ERRORS) => UpstreamError::Busy,
        () => UpstreamError::Cut(CloseReason::Refused),
    }
}

/// The integers in a flat reply.
fn parse_integers(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    reply
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.strip_prefix(b":")?.strip_suffix(b"\r"))
}

/// The connections for this.
pub(super) struct SetupPool {
    pub(super) permits: Semaphore,
    idle: RefCell<VecDeque<IdleConnection>>,
}

struct IdleConnection {
    stream: TcpStream,
    generation: u64,
    /// The client that used it last.
    last_client: Weak<dyn Any>,
    /// The requests that set up its login, database and protocol version.
    pool_setup: SetupRequests,
    /// The requests that remove the names that this client gave it.
    clear_names: SetupRequests,
}

impl Default for SetupPool {
    fn default() -> SetupPool {
        SetupPool { permits: Semaphore::new(MAX_SETUP_CONNECTIONS), idle: RefCell::default() }
    }
}

impl SetupPool {
    /// Keeps the connection of [`PooledClient::handle_setup_done`] for other clients: only this client's setup was executed on it since it was
    /// like a new one.
    pub(super) fn release(
        &self,
        stream: TcpStream,
        generation: u64,
        client: &Rc<impl PooledClient>,
        state: &SessionState,
    ) {
        let last_client = Rc::downgrade(client);
        let (pool_setup, clear_names) = (state.pool_setup(), state.clear_name_requests());
        let mut idle = self.idle.borrow_mut();
        idle.push_back(IdleConnection { stream, generation, last_client, pool_setup, clear_names });
        if idle.len() > MAX_SETUP_CONNECTIONS {
            let index = find_surplus(&idle).unwrap_or_default();
            idle.remove(index);
        }
    }

    /// The connection that this client used last, if no other one has used it since.
    pub(super) fn reclaim(&self, generation: u64, client: &Rc<impl PooledClient>) -> Option<TcpStream> {
        let is_last_client = |idle: &IdleConnection| {
            std::ptr::addr_eq(idle.last_client.as_ptr(), Rc::as_ptr(client))
        };
        self.take_idle(generation, |connections| connections.iter().position(is_last_client))
            .map(|idle| idle.stream)
    }

    fn take_idle(
        &self,
        generation: u64,
        select: impl Fn(&VecDeque<IdleConnection>) -> Option<usize>,
    ) -> Option<IdleConnection> {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|idle| idle.generation == generation && socket::is_open_and_idle(&idle.stream));
        let index = select(&idle)?;
        idle.remove(index)
    }

    /// A connection that is as if this client alone had used it.
    pub(super) async fn acquire(
        &self,
        master: UpstreamMaster<'_>,
        client: &Rc<impl PooledClient>,
    ) -> Result<TcpStream, UpstreamError> {
        if let Some(stream) = self.reclaim(master.generation, client) {
            return Ok(stream);
        }
        let (settings, replies) = client.setup_requests();
        if let Some(IdleConnection { stream, clear_names, .. }) =
            self.take_idle(master.generation, find_surplus)
        {
            // RESET keeps the name of the library.
            let reset = [&clear_names.0[..], RESET_REQUEST.0].concat();
            if master.query(&stream, (&reset, clear_names.1 + RESET_REQUEST.1)).await.is_ok() {
                master.query(&stream, (&settings, replies)).await?;
                return Ok(stream);
            }
        }
        master.open_with_setup((&settings, replies)).await
    }
}

/// The oldest connection that is not the only one with its login.
fn find_surplus(connections: &VecDeque<IdleConnection>) -> Option<usize> {
    let count_same_setup = |idle: &IdleConnection| {
        connections.iter().filter(|other| other.pool_setup == idle.pool_setup).count()
    };
    connections.iter().position(|idle| count_same_setup(idle) > 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_found() {
        let parsed: Vec<_> = parse_integers(b"*3\r\n:1\r\n:0\r\n:1\r\n").collect();
        assert_eq!(parsed, [b"1", b"0", b"1"]);
    }
}
