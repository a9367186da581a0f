//! The proxy's own requests, which give a connection the settings and scripts of a session
//! ([`SetupClient`]), and the connections on which pooled clients log in ([`SetupPool`]).

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use hive_election_api::Route;
use hive_resp::{Replies, Reply, append_request, encode_request};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::spawn_local;

use super::{PooledClient, UpstreamError, UpstreamMaster, UpstreamState, open_connection};
use crate::protocol::{CloseReason, SessionState, SetupRequests};
use crate::script_cache::ScriptSha;
use crate::socket;
use crate::worker::Worker;

/// Returns a connection to the state of a new one.
pub(super) const RESET_REQUEST: Pipeline<'_> = (b"*1\r\n$5\r\nRESET\r\n", 1);
/// Errors that every new connection gets for a while, so that a later attempt may succeed.
const BUSY_ERRORS: [&[u8]; 3] = [b"-ERR max number of clients", b"-BUSY", b"-LOADING"];
/// Errors that every connection with this login gets, so that another attempt is pointless.
const DENIED_ERRORS: [&[u8]; 4] = [b"-WRONGPASS", b"-NOAUTH", b"-NOPERM", b"-ERR unknown command"];
/// Limit on the replies to the proxy's own requests. The longest one, to HELLO, has a few hundred
/// bytes.
const MAX_SETUP_REPLY_BYTES: usize = 64 * 1024;
/// Limit on the setup requests that a worker runs at a time, and on its idle setup connections.
/// Most requests take less than a millisecond.
const MAX_SETUP_CONNECTIONS: usize = 16;

/// Redis has answered with another error, or with something that is no reply to these requests.
const REFUSED: UpstreamError = UpstreamError::Cut(CloseReason::Refused);

/// Encoded requests, and the number of their replies.
pub(super) type Pipeline<'a> = (&'a [u8], u32);

impl<'a> UpstreamMaster<'a> {
    /// A client for this connection that stops sending when the master may no longer get requests.
    pub(super) fn setup_client(self, stream: &'a TcpStream) -> SetupClient<'a> {
        SetupClient { master: Some(self), ..SetupClient::new(stream, &self.upstream.worker) }
    }

    /// Opens a connection that belongs to no client, and sends these requests, all of which must
    /// succeed. Fails with [`UpstreamError::Outdated`] if there is no master, or it is unreachable.
    pub(super) async fn open_with_setup(
        self,
        requests: Pipeline<'_>,
    ) -> Result<TcpStream, UpstreamError> {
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

    /// Sends requests, all of which must succeed, and waits at most `--hold-timeout` for the
    /// replies.
    async fn query(self, stream: &TcpStream, requests: Pipeline<'_>) -> Result<(), UpstreamError> {
        let (client, settings) = (self.setup_client(stream), &self.upstream.worker.shared.settings);
        let timeout = settings.timers.setup_timeout.unwrap_or(settings.hold_timeout);
        let result =
            self.unless_replaced(tokio::time::timeout(timeout, client.query(requests))).await?;
        result.unwrap_or(Err(UpstreamError::Busy)).map(drop)
    }

    /// Checks that Redis serves a new connection that needs no settings. Redis reports too many
    /// clients in its first reply, and a client that was served before must not get that error as
    /// the reply to its request.
    pub(super) async fn check_accepted(self, stream: &TcpStream) -> Result<(), UpstreamError> {
        match self.query(stream, RESET_REQUEST).await {
            // Redis has only refused RESET, so it does serve the connection.
            Err(UpstreamError::Denied | UpstreamError::Cut(_)) => Ok(()),
            result => result,
        }
    }

    /// Takes an idle connection that is already logged in as this session's user, after preparing a
    /// new connection has failed with `error`. That helps if the password has changed since the
    /// session's login, or if a script blocks Redis. While a script blocks it, Redis refuses to set
    /// the client and library names, and the session continues without them.
    pub(super) async fn take_logged_in_connection(
        self,
        state: &SessionState,
        error: UpstreamError,
    ) -> Result<TcpStream, UpstreamError> {
        let is_refused = matches!(
            error,
            UpstreamError::Denied | UpstreamError::Busy | UpstreamError::Cut(CloseReason::Refused)
        );
        // A session without a login must not take over an old connection: Redis may require a
        // password by now, and the old connection would bypass it.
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

/// Sends requests of the proxy on one connection. After an error the connection is unusable.
#[derive(Clone, Copy)]
pub(super) struct SetupClient<'a> {
    stream: &'a TcpStream,
    worker: &'a Worker,
    /// If set, requests are only sent while this master is current and the gate is open.
    master: Option<UpstreamMaster<'a>>,
    /// Error replies are no failure, because the session can continue without these requests.
    ignores_errors: bool,
}

impl<'a> SetupClient<'a> {
    /// A client for any Redis, which need not be the master.
    pub(super) fn new(stream: &'a TcpStream, worker: &'a Worker) -> SetupClient<'a> {
        SetupClient { stream, worker, master: None, ignores_errors: false }
    }

    pub(super) fn ignoring_errors(self) -> SetupClient<'a> {
        SetupClient { ignores_errors: true, ..self }
    }

    /// Loads those of the scripts that this Redis lacks.
    pub(super) async fn load_scripts(&self, shas: &[ScriptSha]) -> Result<(), UpstreamError> {
        if shas.is_empty() {
            return Ok(());
        }
        let args = [&b"SCRIPT"[..], b"EXISTS"].into_iter().chain(shas.iter().map(|sha| &sha[..]));
        let reply = self.query((&encode_request(&args.collect::<Vec<_>>()), 1)).await?;
        let exists: Vec<bool> = parse_integers(&reply).map(|integer| integer == b"1").collect();
        if exists.len() != shas.len() {
            return self.ignores_errors.then_some(()).ok_or(REFUSED);
        }
        let missing = shas.iter().zip(exists).filter_map(|(sha, exists)| (!exists).then_some(sha));
        let (mut load_requests, mut count) = (Vec::new(), 0);
        for sha in missing {
            match self.worker.shared.scripts.get(sha) {
                Some(text) => {
                    append_request(
                        &mut load_requests,
                        3,
                        [b"SCRIPT", &b"LOAD"[..], &text].into_iter(),
                    );
                    count += 1;
                }
                None if self.ignores_errors => {}
                None => return Err(UpstreamError::Cut(CloseReason::Script)),
            }
        }
        self.query((&load_requests, count)).await.map(drop)
    }

    /// Sends the requests, and returns their replies.
    pub(super) async fn query(
        &self,
        (requests, replies): Pipeline<'_>,
    ) -> Result<Vec<u8>, UpstreamError> {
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
                    // Redis sends an error in one piece, so `rest` starts with all of it.
                    Reply::Complete { frame, .. }
                        if !self.ignores_errors && matches!(frame.kind, b'-' | b'!') =>
                    {
                        return Err(classify_error(rest));
                    }
                    Reply::Complete { end, frame } => {
                        at += end;
                        // A push message answers no request. More replies than requests are an
                        // error.
                        let reply = u32::from(frame.kind != b'>');
                        replies = replies.checked_sub(reply).ok_or(REFUSED)?;
                    }
                    Reply::Partial { .. } => at = received_bytes.len(),
                    Reply::Invalid => return Err(REFUSED),
                }
            }
            if received_bytes.len() > MAX_SETUP_REPLY_BYTES {
                return Err(REFUSED);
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

fn classify_error(error: &[u8]) -> UpstreamError {
    let is_one_of = |errors: &[&[u8]]| errors.iter().any(|it| error.starts_with(it));
    match () {
        () if is_one_of(&DENIED_ERRORS) => UpstreamError::Denied,
        () if is_one_of(&BUSY_ERRORS) => UpstreamError::Busy,
        () => REFUSED,
    }
}

/// The digits of the integers in an array reply.
fn parse_integers(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    reply
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.strip_prefix(b":")?.strip_suffix(b"\r"))
}

/// The connections on which pooled clients run their setup requests, such as HELLO, AUTH and
/// SELECT.
///
/// No other client uses such a connection meanwhile, so Redis itself decides about every login.
/// Afterwards the connection serves the next client, after a RESET. If the last client comes again
/// before that, it finds the connection as it left it.
///
/// For each combination of login, database and protocol version, one idle connection is never
/// reset. Redis serves it even after the password has changed, so a pooled client can take it over
/// when it needs a dedicated connection.
pub(super) struct SetupPool {
    pub(super) permits: Semaphore,
    idle: RefCell<VecDeque<IdleConnection>>,
}

struct IdleConnection {
    stream: TcpStream,
    generation: u64,
    /// The client that used the connection last. It is only compared, never called.
    last_client: Weak<dyn Any>,
    /// The requests that gave the connection its login, database and protocol version.
    pool_setup: SetupRequests,
    /// The requests that remove the names that the last client gave the connection.
    clear_names: SetupRequests,
}

impl IdleConnection {
    fn was_used_by(&self, client: &Rc<impl PooledClient>) -> bool {
        std::ptr::addr_eq(self.last_client.as_ptr(), Rc::as_ptr(client))
    }
}

impl UpstreamState {
    /// Removes the names of a client that leaves the pool from its last setup connection, because
    /// `CLIENT LIST` would still show them.
    pub(crate) fn clear_names(self: &Rc<Self>, generation: u64, client: &Rc<impl PooledClient>) {
        let mut idle = self.setup_pool.idle.borrow_mut();
        let index = idle.iter().position(|idle| idle.clear_names.1 > 0 && idle.was_used_by(client));
        let Some(mut connection) = index.and_then(|index| idle.remove(index)) else { return };
        let upstream = self.clone();
        spawn_local(async move {
            let (requests, replies) = std::mem::take(&mut connection.clear_names);
            let master = upstream.master(generation);
            if master.query(&connection.stream, (&requests, replies)).await.is_ok() {
                upstream.setup_pool.store(connection);
            }
        });
    }
}

impl Default for SetupPool {
    fn default() -> SetupPool {
        SetupPool { permits: Semaphore::new(MAX_SETUP_CONNECTIONS), idle: RefCell::default() }
    }
}

impl SetupPool {
    /// Keeps a connection for other clients. It must have no state except the settings of `client`.
    pub(super) fn release(
        &self,
        stream: TcpStream,
        generation: u64,
        client: &Rc<impl PooledClient>,
        state: &SessionState,
    ) {
        let last_client = Rc::downgrade(client);
        let (pool_setup, clear_names) = (state.pool_setup(), state.clear_name_requests());
        self.store(IdleConnection { stream, generation, last_client, pool_setup, clear_names });
    }

    fn store(&self, connection: IdleConnection) {
        let mut idle = self.idle.borrow_mut();
        idle.push_back(connection);
        if idle.len() > MAX_SETUP_CONNECTIONS {
            let index = find_surplus(&idle).unwrap_or_default();
            idle.remove(index);
        }
    }

    /// Takes the connection that this client used last, if no other client has used it since.
    pub(super) fn reclaim(
        &self,
        generation: u64,
        client: &Rc<impl PooledClient>,
    ) -> Option<TcpStream> {
        let is_last_client = |idle: &IdleConnection| idle.was_used_by(client);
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

    /// Returns a connection with exactly this client's settings: its last one, an idle one after a
    /// RESET, or a new one.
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
            // RESET keeps the name of the client library, so the names are cleared first.
            let reset = [&clear_names.0[..], RESET_REQUEST.0].concat();
            if master.query(&stream, (&reset, clear_names.1 + RESET_REQUEST.1)).await.is_ok() {
                master.query(&stream, (&settings, replies)).await?;
                return Ok(stream);
            }
        }
        master.open_with_setup((&settings, replies)).await
    }
}

/// The index of the oldest connection whose login, database and protocol version another idle
/// connection also has.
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
