//! Connections to a Redis. A [`Connector`] opens the socket and logs in, a [`RedisConnection`]
//! carries commands with short replies, and a [`StreamingConnection`] reads long replies in chunks.
//!
//! Fencing relies on these rules: a connection never reconnects, so all its commands reach the same
//! Redis process. Its end is noticed at once, also while it is idle. And it is always closed by a
//! reset (`SO_LINGER 0`), which discards the commands that have not arrived yet.
//!
//! The `redis` crate only parses the replies. Its `MultiplexedConnection` skips a command whose
//! caller has stopped waiting, has no limit for the size of a reply, and drops the error that Redis
//! sends before the first command. Making up for that takes more code than the loop below.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use hive_election_api::RedisAddr;
use hive_net::lock;
use secrecy::ExposeSecret;
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::access::{RedisAccess, ServerKind};
use super::credential_files::{Credentials, RedisLogin};
use super::reply::{
    BusyReason, DecodeResult, RedisReply, ReplyDecoder, is_max_clients_error, redact_auth_error,
    sanitize_text,
};
use super::tls::{TlsContext, explain_tls_error};

/// The time limit for resolving a name and opening the socket. After it, Redis counts as silent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel aborts a connection whose data stays unacknowledged for this long, so that an order
/// cannot arrive after a partition has healed.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of IP addresses that are tried for one host name.
const MAX_RESOLVED_ADDRESSES: usize = 16;

/// The size of one read of a [`RedisConnection`].
const READ_BUFFER_SIZE: usize = 4 << 10;

/// The sections of `INFO` that most polls ask for. The other sections only feed metrics, and
/// `errorstats` can be long.
const SHORT_INFO_COMMAND: [&str; 8] =
    ["INFO", "server", "clients", "memory", "persistence", "replication", "cluster", "keyspace"];
/// The heading of the last section of [`SHORT_INFO_COMMAND`], which shows that the reply is
/// complete.
const LAST_INFO_SECTION: &str = "# Keyspace";
/// Every n-th poll asks for all sections of `INFO`, and this is n.
const FULL_INFO_EVERY: usize = 5;

/// The size of one read of a [`StreamingConnection`].
const STREAM_BUFFER_SIZE: usize = 64 << 10;
/// The maximum length of a line on a [`StreamingConnection`]: an error, or the header of a long
/// reply.
const MAX_LINE_BYTES: usize = 4 << 10;

/// A byte stream, with or without TLS.
pub trait AsyncReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncReadWrite for T {}

pub type RedisStream = Box<dyn AsyncReadWrite>;

/// The address of a Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// An IP address, or a name that is resolved for every connection.
    pub host: String,
    pub port: u16,
}

impl From<RedisAddr> for Endpoint {
    fn from(addr: RedisAddr) -> Endpoint {
        Endpoint { host: addr.ip.to_string(), port: addr.port }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum ConnectError {
    /// Nothing listens at the address, so the Redis process is gone.
    Refused,
    /// No answer, no route, or the name does not resolve.
    Unreachable,
    /// TLS or the login failed.
    Failed(RedisReply),
}

/// The reply to `INFO` with the connection on which it came, or the reason why there is none.
pub(crate) type InfoQueryResult = Result<(Arc<RedisConnection>, RedisReply), ConnectError>;

/// Opens connections to one Redis.
#[derive(Clone, Debug)]
pub struct Connector {
    pub endpoint: Endpoint,
    pub access: RedisAccess,
    /// Whether this is the local Redis or the watched master. The expiry date of the server's
    /// certificate is recorded in `access` under this kind, for warnings and metrics. With `None`,
    /// nothing is recorded.
    pub server: Option<ServerKind>,
    /// The name that the connections have in `CLIENT LIST`.
    pub client_name: String,
}

impl Connector {
    /// A connector to the same Redis, whose client name ends with `-<purpose>`.
    pub(crate) fn for_purpose(&self, purpose: &str) -> Connector {
        Connector { client_name: format!("{}-{purpose}", self.client_name), ..self.clone() }
    }

    /// Opens a connection and logs in, with the newest credentials first and then with the previous
    /// ones. If all are refused, returns the refusal of the newest.
    pub async fn connect(&self) -> Result<Arc<RedisConnection>, ConnectError> {
        self.try_all_credentials(|credentials| async move { self.connect_with(&credentials).await })
            .await
    }

    /// Connects, logs in and reads `INFO`. The login and `INFO` share one round trip, because
    /// servers at other sites are far away.
    pub async fn connect_and_info(&self) -> InfoQueryResult {
        self.try_all_credentials(|credentials| async move {
            self.connect_and_info_with(&credentials).await
        })
        .await
    }

    async fn try_all_credentials<T, F>(
        &self,
        connect: impl Fn(Arc<Credentials>) -> F,
    ) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        let mut first_refusal = None;
        for credentials in self.access.candidates() {
            match connect(credentials).await {
                Err(
                    refusal @ ConnectError::Failed(
                        RedisReply::Denied(_) | RedisReply::TlsRefused(_),
                    ),
                ) => _ = first_refusal.get_or_insert(refusal),
                result => return result,
            }
        }
        Err(first_refusal.unwrap_or(ConnectError::Unreachable))
    }

    /// Opens a connection and logs in with these credentials. The caller sets the time limit for
    /// the TLS handshake and the login.
    pub(crate) async fn connect_with(
        &self,
        credentials: &Arc<Credentials>,
    ) -> Result<Arc<RedisConnection>, ConnectError> {
        let connection =
            RedisConnection::new(self.open_stream(credentials).await?, credentials.clone());
        self.log_in(&connection, credentials).await?;
        Ok(connection)
    }

    /// Connects, logs in and reads `INFO` in one round trip. Only these credentials are tried.
    pub(crate) async fn connect_and_info_with(
        &self,
        credentials: &Arc<Credentials>,
    ) -> InfoQueryResult {
        let connection =
            RedisConnection::new(self.open_stream(credentials).await?, credentials.clone());
        let info_query = async { Ok(connection.info().await) };
        let ((), pipelined_reply) =
            tokio::try_join!(biased; self.log_in(&connection, credentials), info_query)?;
        let reply = if connection.login().used_fallback_password() {
            connection.info().await
        } else {
            pipelined_reply
        };
        Ok((connection, reply))
    }

    /// Logs in and prepares the connection, in one round trip. If Redis refuses the first password,
    /// it also refuses the commands behind it, so they are sent again.
    async fn log_in(
        &self,
        connection: &RedisConnection,
        credentials: &Arc<Credentials>,
    ) -> Result<(), ConnectError> {
        let login = async {
            let refusal = connection.authenticate(credentials).await;
            refusal.map_or(Ok(()), |refusal| Err(ConnectError::Failed(refusal)))
        };
        let prepare = || async {
            let no_evict = async {
                self.set_no_evict(connection).await;
                Ok(())
            };
            tokio::try_join!(biased; self.set_name(connection), no_evict).map(drop)
        };
        let ((), pipelined) = tokio::try_join!(biased; login, async { Ok(prepare().await) })?;
        if connection.login().used_fallback_password() { prepare().await } else { pipelined }
    }

    /// Keeps Redis from closing this connection when clients exceed `maxmemory-clients`. Redis 6.2
    /// lacks the command, and a user may lack the right. The connection then still works, and is
    /// rarely evicted, because Redis begins with the largest clients.
    async fn set_no_evict(&self, connection: &RedisConnection) {
        if !self.access.is_no_evict_refused(&self.endpoint)
            && let RedisReply::Error(text) | RedisReply::Denied(text) =
                connection.query(&["CLIENT", "NO-EVICT", "ON"]).await
            && !text.starts_with("NOAUTH")
        {
            self.access.record_no_evict_refusal(&self.endpoint);
        }
    }

    async fn set_name(&self, connection: &RedisConnection) -> Result<(), ConnectError> {
        match connection.query(&["CLIENT", "SETNAME", &self.client_name]).await {
            RedisReply::Denied(text) if !text.starts_with("NOAUTH") => Ok(()),
            // A real Redis never answers `CLIENT SETNAME` with `-MASTERDOWN`. That error comes from
            // the proxy of a hive without a master, which then closes the connection.
            fatal @ (RedisReply::Disconnected
            | RedisReply::Maps(_)
            | RedisReply::Unexpected
            | RedisReply::Integer(_)
            | RedisReply::Nil
            | RedisReply::TlsRefused(_)
            | RedisReply::ProtectedMode
            | RedisReply::Denied(_)
            | RedisReply::Busy(BusyReason::MaxClients | BusyReason::MasterDown)) => {
                Err(ConnectError::Failed(fatal))
            }
            // A connection works without a name, so other errors are ignored.
            _ => Ok(()),
        }
    }

    /// Opens the socket, and performs the TLS handshake if these credentials use TLS.
    async fn open_stream(&self, credentials: &Credentials) -> Result<RedisStream, ConnectError> {
        let socket = self.open_socket().await?;
        let Some(tls) = &credentials.tls else { return Ok(Box::new(socket)) };
        let handshake = tls.handshake(&self.endpoint.host, socket).await;
        let (stream, certificate) = handshake.map_err(|error| {
            ConnectError::Failed(match explain_tls_error(&error, tls.context) {
                Some(refusal) => RedisReply::TlsRefused(refusal),
                None => RedisReply::Disconnected,
            })
        })?;
        if let (Some(server), Some(validity)) = (self.server, certificate) {
            self.access.record_certificate(server, &self.endpoint, validity);
        }
        Ok(Box::new(stream))
    }

    async fn open_socket(&self) -> Result<TcpStream, ConnectError> {
        let stream = timeout(CONNECT_TIMEOUT, self.connect_tcp()).await;
        let stream = stream.unwrap_or(Err(ConnectError::Unreachable))?;
        // These calls only fail on a dead socket, which the next read detects.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
        // An old order that arrives when a partition heals could decide between two masters, so the
        // kernel must give up unacknowledged data. This does not affect a stopped Redis: its kernel
        // acknowledges the data, and Redis executes the order when it wakes up.
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
        Ok(stream)
    }

    async fn connect_tcp(&self) -> Result<TcpStream, ConnectError> {
        let Endpoint { host, port } = &self.endpoint;
        let addresses: Vec<SocketAddr> = match host.parse::<IpAddr>() {
            Ok(ip) => vec![SocketAddr::new(ip, *port)],
            Err(_) => match lookup_host((host.as_str(), *port)).await {
                Ok(resolved) => resolved.take(MAX_RESOLVED_ADDRESSES).collect(),
                Err(_) => return Err(ConnectError::Unreachable),
            },
        };
        match TcpStream::connect(addresses.as_slice()).await {
            Ok(stream) => Ok(stream),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err(ConnectError::Refused)
            }
            Err(_) => Err(ConnectError::Unreachable),
        }
    }
}

/// A request to the task of a connection.
enum ConnectionRequest {
    /// Write these encoded commands. There is one channel for each command, which receives its
    /// reply.
    Query(Zeroizing<Vec<u8>>, Vec<oneshot::Sender<RedisReply>>),
    /// End the task and hand its byte stream to the caller. No reply may be outstanding.
    TakeStream(oneshot::Sender<RedisStream>),
}

/// An open connection that several tasks can use at once. It is closed when its last handle is
/// dropped.
pub struct RedisConnection {
    requests: mpsc::UnboundedSender<ConnectionRequest>,
    closed: CancellationToken,
    /// Why the connection has ended. Every command that is still waiting gets this reply.
    final_reply: Arc<OnceLock<RedisReply>>,
    login: Mutex<RedisLogin>,
    /// How often `INFO` was sent.
    info_count: AtomicUsize,
    /// The server accepts several sections in one `INFO`.
    supports_sections: AtomicBool,
}

impl RedisConnection {
    /// Starts the task that owns `stream`. The caller logs in with `credentials` afterwards.
    fn new(stream: RedisStream, credentials: Arc<Credentials>) -> Arc<RedisConnection> {
        let (requests, request_rx) = mpsc::unbounded_channel();
        let (closed, final_reply) =
            (CancellationToken::new(), Arc::<OnceLock<RedisReply>>::default());
        let (task_closed, task_final_reply) = (closed.clone(), final_reply.clone());
        let tls = credentials.tls.as_ref().map(|tls| tls.context).unwrap_or_default();
        tokio::spawn(async move {
            task_closed
                .run_until_cancelled(run_connection(stream, tls, request_rx, &task_final_reply))
                .await;
            task_closed.cancel();
        });
        Arc::new(RedisConnection {
            requests,
            closed,
            final_reply,
            login: Mutex::new(RedisLogin { credentials, password_index: None }),
            info_count: AtomicUsize::new(0),
            supports_sections: AtomicBool::new(false),
        })
    }

    /// The credentials with which the connection is logged in.
    pub fn login(&self) -> RedisLogin {
        lock(&self.login).clone()
    }

    /// Sends `AUTH` with one password after the other. Returns `None` if a password was accepted or
    /// there is none, and the failure otherwise. After a failure the connection keeps its previous
    /// login.
    pub(crate) async fn authenticate(&self, credentials: &Arc<Credentials>) -> Option<RedisReply> {
        let mut refusal = None;
        for (password_index, password) in credentials.passwords.iter().enumerate() {
            let mut auth = vec!["AUTH"];
            auth.extend(credentials.username.as_deref());
            auth.push(password.expose_secret());
            match self.query(&auth).await {
                RedisReply::Text(_) => {
                    self.record_login(credentials, Some(password_index));
                    return None;
                }
                RedisReply::Error(text) | RedisReply::Denied(text) => {
                    refusal.get_or_insert(RedisReply::Denied(redact_auth_error(text)));
                }
                other => return Some(other),
            }
        }
        if refusal.is_none() {
            self.record_login(credentials, None);
        }
        refusal
    }

    fn record_login(&self, credentials: &Arc<Credentials>, password_index: Option<usize>) {
        *lock(&self.login) = RedisLogin { credentials: credentials.clone(), password_index };
    }

    /// Sends a command and waits for its reply, without a timeout. Commands are sent in the order
    /// in which these futures are first polled. Dropping a future does not cancel its command.
    pub async fn query<W: AsRef<[u8]>>(&self, command: &[W]) -> RedisReply {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.send(hive_resp::encode_request(command), vec![reply_tx]);
        let final_reply = || self.final_reply.get().cloned().unwrap_or(RedisReply::Disconnected);
        reply_rx.await.unwrap_or_else(|_| final_reply())
    }

    /// Sends a command whose reply is of no interest.
    pub fn send_without_waiting(&self, command: &[&str]) {
        self.send(hive_resp::encode_request(command), vec![oneshot::channel().0]);
    }

    /// Sends several commands in one write. Returns `None` if the connection ends before the last
    /// reply.
    pub(crate) async fn query_all(&self, commands: &[Vec<&str>]) -> Option<Vec<RedisReply>> {
        let (mut bytes, mut senders, mut receivers) = (Vec::new(), Vec::new(), Vec::new());
        for command in commands {
            let (sender, receiver) = oneshot::channel();
            bytes.extend_from_slice(&hive_resp::encode_request(command));
            senders.push(sender);
            receivers.push(receiver);
        }
        self.send(Zeroizing::new(bytes), senders);
        let mut replies = Vec::new();
        for receiver in receivers {
            replies.push(receiver.await.ok()?);
        }
        Some(replies)
    }

    /// Sends encoded commands. Each of the `senders` gets the reply to one of them.
    pub(crate) fn send(
        &self,
        commands: Zeroizing<Vec<u8>>,
        senders: Vec<oneshot::Sender<RedisReply>>,
    ) {
        // If the connection has ended, this drops the senders, which their receivers notice.
        let _ = self.requests.send(ConnectionRequest::Query(commands, senders));
    }

    /// Sends `INFO`. If the server accepts a list of sections, most calls ask only for the sections
    /// that the election needs.
    pub async fn info(&self) -> RedisReply {
        let info_count = self.info_count.fetch_add(1, Ordering::Relaxed);
        if !info_count.is_multiple_of(FULL_INFO_EVERY)
            && self.supports_sections.load(Ordering::Relaxed)
        {
            let reply = self.query(&SHORT_INFO_COMMAND).await;
            let complete = match &reply {
                RedisReply::Text(text) => text.contains(LAST_INFO_SECTION),
                RedisReply::Error(_) => false,
                _ => true,
            };
            if complete {
                return reply;
            }
            // The server reports version 7 or later but does not accept a list of sections.
            self.supports_sections.store(false, Ordering::Relaxed);
        }
        let reply = self.query(&["INFO"]).await;
        match (info_count, &reply) {
            (0, RedisReply::Text(text)) => {
                self.supports_sections.store(supports_sections(text), Ordering::Relaxed);
            }
            // This `INFO` was pipelined behind a refused `AUTH`, so it shows no version. Reset the
            // count, so that the next `INFO` decides whether the server accepts sections.
            (0, RedisReply::Denied(_)) => self.info_count.store(0, Ordering::Relaxed),
            _ => {}
        }
        reply
    }

    /// Takes the byte stream out of a connection without outstanding answers; `None` if it has
    /// ended.
    async fn into_stream(self: Arc<RedisConnection>) -> Option<RedisStream> {
        let (stream_tx, stream) = oneshot::channel();
        self.requests.send(ConnectionRequest::TakeStream(stream_tx)).ok()?;
        stream.await.ok()
    }

    /// Completes when the connection has ended.
    pub async fn wait_closed(&self) {
        self.closed.cancelled().await;
    }

    pub fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Closes the connection for all its users.
    pub fn close(&self) {
        self.closed.cancel();
    }
}

impl Drop for RedisConnection {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

/// Whether the server with this `INFO` accepts several sections: Redis 7.0 and later, and Valkey.
fn supports_sections(info: &str) -> bool {
    let version = info.lines().find_map(|line| line.strip_prefix("redis_version:"));
    let major = version.and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    major.is_some_and(|major| major >= 7)
}

/// Writes commands and reads replies until the connection ends. Sets `final_reply` before it drops
/// the senders of the missing replies, so that their receivers find the reason.
async fn run_connection(
    mut stream: RedisStream,
    tls: TlsContext,
    mut requests: mpsc::UnboundedReceiver<ConnectionRequest>,
    final_reply: &OnceLock<RedisReply>,
) {
    let (mut pending, mut has_replied) = (VecDeque::new(), false);
    let (mut decoder, mut buffer) = (ReplyDecoder::default(), [0; READ_BUFFER_SIZE]);
    let reason = 'open: loop {
        let mut input = tokio::select! {
            request = requests.recv() => match request {
                Some(ConnectionRequest::Query(commands, reply_tx)) => {
                    pending.extend(reply_tx);
                    // If the write fails, the next read finds the reason.
                    if stream.write_all(&commands).await.is_ok() {
                        let _ = stream.flush().await;
                    }
                    continue;
                }
                Some(ConnectionRequest::TakeStream(reply_tx)) => {
                    let _ = reply_tx.send(stream);
                    return;
                }
                None => return,
            },
            read = stream.read(&mut buffer) => match read {
                Ok(count @ 1..) => buffer.get(..count).unwrap_or_default(),
                Ok(0) => break RedisReply::Disconnected,
                // With TLS 1.3, a server refuses a client certificate only after the handshake.
                Err(error) => break match explain_tls_error(&error, tls).filter(|_| !has_replied) {
                    Some(refusal) => RedisReply::TlsRefused(refusal),
                    None => RedisReply::Disconnected,
                },
            },
        };
        while !input.is_empty() {
            match decoder.decode(&mut input) {
                DecodeResult::Incomplete => {}
                DecodeResult::Invalid => break 'open RedisReply::Unexpected,
                DecodeResult::Reply(reply) => match pending.pop_front() {
                    Some(reply_tx) => {
                        has_replied = true;
                        // The receiver is gone if the caller has stopped waiting.
                        let _ = reply_tx.send(reply);
                    }
                    None if has_replied => break 'open RedisReply::Disconnected,
                    // A server that refuses a connection sends its reason without waiting for a
                    // command.
                    None => break 'open reply,
                },
            }
        }
    };
    let _ = final_reply.set(reason);
}

/// Why a command on a [`StreamingConnection`] failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamingError {
    /// Redis is alive but busy: try again.
    Busy,
    /// Redis answered with this error.
    Refused(String),
    /// The connection failed, made no progress, or received invalid data.
    Failed(String),
}

impl From<io::Error> for StreamingError {
    fn from(error: io::Error) -> StreamingError {
        StreamingError::Failed(error.to_string())
    }
}

/// A connection whose replies are read in chunks, for RDB files, subscriptions and replies that are
/// too long for memory.
pub struct StreamingConnection {
    stream: BufReader<RedisStream>,
    idle_timeout: Duration,
}

impl StreamingConnection {
    /// Connects and logs in. `idle_timeout` limits the time for that, and later the time without
    /// data.
    pub async fn open(
        connector: &Connector,
        idle_timeout: Duration,
    ) -> Result<StreamingConnection, StreamingError> {
        let connection = timeout(idle_timeout, connector.connect()).await;
        let connection =
            connection.unwrap_or(Err(ConnectError::Unreachable)).map_err(|error| match error {
                ConnectError::Failed(RedisReply::Busy(_)) => StreamingError::Busy,
                ConnectError::Failed(RedisReply::Denied(text)) => StreamingError::Refused(text),
                ConnectError::Failed(RedisReply::TlsRefused(reason)) => {
                    StreamingError::Failed(reason)
                }
                ConnectError::Failed(RedisReply::ProtectedMode) => {
                    StreamingError::Refused("protected mode is on".to_owned())
                }
                _ => unreachable_error(),
            })?;
        let stream = connection.into_stream().await.ok_or_else(unreachable_error)?;
        Ok(StreamingConnection {
            stream: BufReader::with_capacity(STREAM_BUFFER_SIZE, stream),
            idle_timeout,
        })
    }

    /// Sends a command and reads the first line of its reply, without the line end.
    pub async fn query(&mut self, args: &[&str]) -> Result<String, StreamingError> {
        self.send(&hive_resp::encode_request(args)).await?;
        self.read_reply_line().await
    }

    /// Sends encoded commands, without reading their replies.
    pub(crate) async fn send(&mut self, commands: &[u8]) -> Result<(), StreamingError> {
        self.stream.get_mut().write_all(commands).await?;
        // Without a flush, the commands could stay in the buffer of TLS.
        Ok(self.stream.get_mut().flush().await?)
    }

    /// Reads the first line of a reply, without the line end.
    pub(crate) async fn read_reply_line(&mut self) -> Result<String, StreamingError> {
        let line = self.read_line().await?;
        match line.strip_prefix('-') {
            None => Ok(line),
            Some(error)
                if error.starts_with("BUSY ")
                    || error.starts_with("LOADING ")
                    || is_max_clients_error(error) =>
            {
                Err(StreamingError::Busy)
            }
            Some(error) => Err(StreamingError::Refused(sanitize_text(error))),
        }
    }

    /// Sends a command whose reply is a bulk string, and returns the string's length. Its bytes and
    /// a line end follow.
    async fn query_bulk_len(&mut self, args: &[&str]) -> Result<usize, StreamingError> {
        let line = self.query(args).await?;
        let length = line.strip_prefix('$').and_then(|length| length.parse().ok());
        length.ok_or_else(protocol_error)
    }

    /// Sends a command whose reply is a bulk string, and passes the string to `on_chunk` in chunks.
    /// Stops early and returns `true` as soon as `on_chunk` returns `true`.
    pub(crate) async fn query_bulk_chunks(
        &mut self,
        args: &[&str],
        mut on_chunk: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool, StreamingError> {
        let mut remaining = self.query_bulk_len(args).await?;
        while remaining > 0 {
            let chunk = self.fill_buf().await?;
            let count = chunk.len().min(remaining);
            if on_chunk(chunk.get(..count).unwrap_or_default()) {
                return Ok(true);
            }
            self.consume(count);
            remaining -= count;
        }
        Ok(false)
    }

    /// Sends a command whose reply is a bulk string of at most `max` bytes.
    pub(crate) async fn query_text(
        &mut self,
        args: &[&str],
        max: usize,
    ) -> Result<String, StreamingError> {
        let length = self.query_bulk_len(args).await?;
        if length > max {
            return Err(protocol_error());
        }
        let mut body = Vec::with_capacity(length);
        while body.len() < length + 2 {
            let chunk = self.fill_buf().await?;
            let count = chunk.len().min(length + 2 - body.len());
            body.extend(chunk.iter().take(count));
            self.consume(count);
        }
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Reads the next line that is not empty. Redis sends empty lines while it prepares a full
    /// sync.
    pub(crate) async fn read_line(&mut self) -> Result<String, StreamingError> {
        let mut line = Vec::new();
        loop {
            let chunk = self.fill_buf().await?;
            let end = chunk.iter().position(|byte| *byte == b'\n');
            let count = end.map_or(chunk.len(), |end| end + 1);
            line.extend_from_slice(chunk.get(..count).unwrap_or_default());
            self.consume(count);
            if line.len() > MAX_LINE_BYTES {
                return Err(protocol_error());
            }
            if end.is_some() {
                let text = String::from_utf8_lossy(&line);
                let text = text.trim_end_matches(['\r', '\n']);
                if !text.is_empty() {
                    return Ok(text.to_owned());
                }
                line.clear();
            }
        }
    }

    /// Reads the next line, and all further complete lines that have arrived with it.
    pub(crate) async fn read_lines(&mut self) -> Result<String, StreamingError> {
        let first = self.read_line().await?;
        let rest = self.stream.buffer();
        let count = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines = first + "\n" + &String::from_utf8_lossy(rest.get(..count).unwrap_or_default());
        self.consume(count);
        Ok(lines)
    }

    /// Waits for at least one byte, and returns the buffered bytes. The same bytes are returned
    /// again until [`StreamingConnection::consume`] removes them.
    pub(crate) async fn fill_buf(&mut self) -> Result<&[u8], StreamingError> {
        let idle_timeout = self.idle_timeout;
        match timeout(idle_timeout, self.stream.fill_buf()).await {
            Ok(Ok([])) => Err(StreamingError::Failed("Redis closed the connection".to_owned())),
            Ok(chunk) => Ok(chunk?),
            Err(_) => Err(StreamingError::Failed(format!("no byte came for {idle_timeout:?}"))),
        }
    }

    pub(crate) fn set_idle_timeout(&mut self, idle_timeout: Duration) {
        self.idle_timeout = idle_timeout;
    }

    /// The byte stream, with the buffered bytes that were not consumed yet.
    pub fn into_stream(self) -> BufReader<RedisStream> {
        self.stream
    }

    /// Marks this many bytes of [`StreamingConnection::fill_buf`] as read.
    pub(crate) fn consume(&mut self, count: usize) {
        self.stream.consume(count);
    }
}

/// `REPLICAOF host port`
pub fn replicaof_command(addr: RedisAddr) -> Vec<String> {
    vec!["REPLICAOF".to_owned(), addr.ip.to_string(), addr.port.to_string()]
}

fn unreachable_error() -> StreamingError {
    StreamingError::Failed("it cannot be reached".to_owned())
}

/// The error for a reply that no Redis would send.
pub fn protocol_error() -> StreamingError {
    StreamingError::Failed("this is not the answer of a Redis".to_owned())
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;
    use tokio::net::TcpListener;

    use super::*;

    /// A hive without a master sends `-MASTERDOWN` as soon as a client connects. Over a network
    /// that error arrives after the client has sent its first command, so the mock waits for the
    /// command.
    #[tokio::test]
    async fn the_refusal_of_a_hive_without_a_master_is_the_result() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let endpoint = Endpoint { host: "127.0.0.1".to_owned(), port };
        let client_name = "test".to_owned();
        let connector =
            Connector { endpoint, access: RedisAccess::none(), server: None, client_name };
        let refused = tokio::spawn(async move { connector.connect().await.map(|_| ()) });
        let (mut client, _) = listener.accept().await.expect("a client");
        client.read_u8().await.expect("a command");
        client.write_all(b"-MASTERDOWN no master\r\n").await.expect("an error");
        client.shutdown().await.expect("a closed socket");
        let stale = ConnectError::Failed(RedisReply::Busy(BusyReason::MasterDown));
        assert_eq!(refused.await.expect("the task does not panic"), Err(stale));
    }

    /// Connects to a mock server. For each pair of the script, the mock waits until it has received
    /// the first text, and then sends the second.
    async fn connect_to_mock(
        password: &str,
        script: &[(&str, &str)],
    ) -> Result<RedisReply, ConnectError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let endpoint = Endpoint { host: "127.0.0.1".to_owned(), port };
        let password = (!password.is_empty()).then(|| password.to_owned().into());
        let access = RedisAccess::fixed(None, password);
        let connector =
            Connector { endpoint, access, server: None, client_name: "test".to_owned() };
        let serve = async {
            let (mut client, _) = listener.accept().await.expect("a client");
            for (expected, replies) in script {
                let mut received = Vec::new();
                while !received.ends_with(format!("{expected}\r\n").as_bytes()) {
                    client.read_buf(&mut received).await.expect("commands");
                }
                client.write_all(replies.as_bytes()).await.expect("written replies");
            }
            std::future::pending::<()>().await
        };
        let client_task = async {
            tokio::select! {
                result = connector.connect_and_info() => result.map(|(_, info)| info),
                () = serve => unreachable!("the mock never ends"),
            }
        };
        timeout(Duration::from_secs(20), client_task)
            .await
            .expect("the client waits only for replies that the mock sends")
    }

    #[tokio::test]
    async fn the_login_and_the_first_query_take_one_round_trip() {
        let info_reply = Ok(RedisReply::Text("facts".to_owned()));
        let denied = |text: &str| Err(ConnectError::Failed(RedisReply::Denied(text.to_owned())));
        let script = |replies| [("INFO", replies)];
        assert_eq!(connect_to_mock("", &script("+OK\r\n+OK\r\n+facts\r\n")).await, info_reply);
        assert_eq!(
            connect_to_mock("new", &script("+OK\r\n+OK\r\n+OK\r\n+facts\r\n")).await,
            info_reply
        );
        let loading =
            connect_to_mock("new", &script("+OK\r\n+OK\r\n+OK\r\n-LOADING Redis is loading\r\n"))
                .await;
        assert_eq!(loading, Ok(RedisReply::Busy(BusyReason::Loading)));
        // A refusal is returned without waiting for the replies to the commands behind it.
        assert_eq!(
            connect_to_mock("new", &script("-WRONGPASS no\r\n")).await,
            denied("WRONGPASS no")
        );
        assert_eq!(connect_to_mock("", &script("-NOAUTH no\r\n")).await, denied("NOAUTH no"));
        let full = connect_to_mock("new", &script("-ERR max number of clients reached\r\n")).await;
        assert_eq!(full, Err(ConnectError::Failed(RedisReply::Busy(BusyReason::MaxClients))));
    }

    #[tokio::test]
    async fn after_a_refused_password_everything_is_sent_again() {
        let script = [
            ("INFO", "-WRONGPASS no\r\n-NOAUTH no\r\n-NOAUTH no\r\n-NOAUTH no\r\n"),
            ("old", "+OK\r\n"),
            ("ON", "+OK\r\n+OK\r\n"),
            ("INFO", "+facts\r\n"),
        ];
        assert_eq!(
            connect_to_mock("new\nold", &script).await,
            Ok(RedisReply::Text("facts".to_owned()))
        );
    }

    /// A connection without a login, and the server's end of it.
    fn connection_pair() -> (Arc<RedisConnection>, DuplexStream) {
        let (client, server) = tokio::io::duplex(1 << 10);
        (RedisConnection::new(Box::new(client), RedisAccess::none().newest()), server)
    }

    /// When a newer order replaces an order, the task drops the future of the old command. The task
    /// assumes that the old command was sent, so the connection must still send it.
    #[tokio::test]
    async fn a_command_is_sent_even_if_its_future_is_dropped() {
        let (connection, mut server) = connection_pair();
        tokio::select! { biased;
            reply = connection.query(&["A"]) => panic!("the server has not sent {reply:?}"),
            () = async {} => {}
        }
        let serve = async {
            let mut received = Vec::new();
            while !received.ends_with(b"B\r\n") {
                server.read_buf(&mut received).await.expect("commands");
            }
            assert_eq!(received, b"*1\r\n$1\r\nA\r\n*1\r\n$1\r\nB\r\n");
            server.write_all(b"+a\r\n+b\r\n").await.expect("written replies");
        };
        let (reply, ()) = tokio::join!(connection.query(&["B"]), serve);
        assert_eq!(reply, RedisReply::Text("b".to_owned()));
    }

    /// Redis sends the `maxclients` error before any command. If the error were dropped, a Redis
    /// that is merely full would look as if it were dying.
    #[tokio::test]
    async fn an_error_before_the_first_command_is_the_reply() {
        let (connection, mut server) = connection_pair();
        server.write_all(b"-ERR max number of clients reached\r\n").await.expect("an error");
        drop(server);
        connection.wait_closed().await;
        assert_eq!(connection.query(&["INFO"]).await, RedisReply::Busy(BusyReason::MaxClients));
    }
}
