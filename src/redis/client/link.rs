//! A connection to a Redis for several users at once. It never reconnects by itself, its end is noticed
//! at once, and it is always closed by a reset (`SO_LINGER 0`), which discards data that has not arrived
//! yet.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use hive_net::lock;
use hive_resp::{Replies, Reply};
use secrecy::ExposeSecret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::access::{Credentials, RedisLogin};
use super::answer::{RedisReply, redact_auth_error};
use super::dialer::RedisStream;
use super::tls::refusal;

/// Maximum size of one read.
const READ_BUFFER_SIZE: usize = 4 << 10;
/// Maximum size of an answer in memory. `INFO` has about 8 KiB. A server that sends more is not Redis,
/// unless it is one long string.
const MAX_REPLY_BYTES: usize = 1 << 20;
/// How much is kept of the beginning and of the end of such a string. `INFO` may have any length, because
/// `errorstats` has no limit, but the replication state is at its beginning and the number of keys at its
/// end.
const TRUNCATED_EDGE_BYTES: usize = MAX_REPLY_BYTES / 4;

/// The sections of `INFO` that most questions ask for. The others only have figures for people, and
/// `errorstats` can be long.
const SHORT_INFO_COMMAND: [&str; 8] =
    ["INFO", "server", "clients", "memory", "persistence", "replication", "cluster", "keyspace"];
/// The heading of the last of them.
const LAST_INFO_SECTION: &str = "# Keyspace";
/// One of this many answers has all sections.
const FULL_INFO_EVERY: usize = 5;

/// An open connection. It is closed when its last handle is dropped.
pub struct RedisConnection {
    requests: mpsc::UnboundedSender<ConnectionRequest>,
    closed: CancellationToken,
    /// The answer to all requests that have none when the connection has ended.
    final_reply: Arc<OnceLock<RedisReply>>,
    login: Mutex<RedisLogin>,
    /// How often `INFO` was sent.
    info_count: AtomicUsize,
    /// The server accepts several sections in one `INFO`.
    supports_sections: AtomicBool,
}

/// A request to the task of a connection.
enum ConnectionRequest {
    /// Send these commands, and pass on the answer to each.
    Query(Zeroizing<Vec<u8>>, Vec<oneshot::Sender<RedisReply>>),
    /// Hand over the connection. No answer is outstanding.
    TakeStream(oneshot::Sender<RedisStream>),
}

impl RedisConnection {
    /// Nothing was sent on `stream` yet. `with` will be offered to the server.
    pub(super) fn new(stream: RedisStream, credentials: Arc<Credentials>) -> Arc<RedisConnection> {
        let (requests, request_rx) = mpsc::unbounded_channel();
        let (closed, final_reply) =
            (CancellationToken::new(), Arc::<OnceLock<RedisReply>>::default());
        let (task_closed, task_final_reply) = (closed.clone(), final_reply.clone());
        tokio::spawn(async move {
            task_closed
                .run_until_cancelled(run_connection(stream, request_rx, &task_final_reply))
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

    /// The offered credentials, and the accepted password.
    pub fn login(&self) -> RedisLogin {
        lock(&self.login).clone()
    }

    /// `AUTH`, with one password after the other; `None` if one was accepted or none is needed. If
    /// all are refused, the connection keeps its previous login.
    pub async fn authenticate(&self, credentials: &Arc<Credentials>) -> Option<RedisReply> {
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
        let mut login = lock(&self.login);
        *login = RedisLogin { credentials: credentials.clone(), password_index };
    }

    /// Sends a command and waits for its answer, without a timeout. Commands are sent in the order
    /// in which these futures are first polled. Dropping a future does not cancel its command.
    pub async fn query<W: AsRef<[u8]>>(&self, command: &[W]) -> RedisReply {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.send(hive_resp::encode_request(command), vec![reply_tx]);
        self.await_reply(reply_rx).await
    }

    /// Sends several commands at once. `None` if an answer is missing.
    pub async fn query_all(&self, commands: &[Vec<&str>]) -> Option<Vec<RedisReply>> {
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

    fn send(&self, commands: Zeroizing<Vec<u8>>, senders: Vec<oneshot::Sender<RedisReply>>) {
        // After the end of the connection this drops `told`, which the receivers notice.
        let _ = self.requests.send(ConnectionRequest::Query(commands, senders));
    }

    async fn await_reply(&self, reply_rx: oneshot::Receiver<RedisReply>) -> RedisReply {
        let final_reply = || self.final_reply.get().cloned().unwrap_or(RedisReply::Disconnected);
        reply_rx.await.unwrap_or_else(|_| final_reply())
    }

    /// Sends `INFO`. If the server can leave sections out, most answers have only [`SHORT_INFO_COMMAND`].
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
            // The server only claims to be a recent Redis.
            self.supports_sections.store(false, Ordering::Relaxed);
        }
        let reply = self.query(&["INFO"]).await;
        match (info_count, &reply) {
            (0, RedisReply::Text(text)) => {
                self.supports_sections.store(supports_sections(text), Ordering::Relaxed);
            }
            // It was sent before the login succeeded.
            (0, RedisReply::Denied(_)) => self.info_count.store(0, Ordering::Relaxed),
            _ => {}
        }
        reply
    }

    /// Takes the byte stream out of a connection without outstanding answers; `None` if it has ended.
    pub(super) async fn into_stream(self: Arc<RedisConnection>) -> Option<RedisStream> {
        let (stream_tx, stream) = oneshot::channel();
        self.requests.send(ConnectionRequest::TakeStream(stream_tx)).ok()?;
        stream.await.ok()
    }

    /// Completes when the connection has ended.
    pub async fn wait_closed(&self) {
        self.closed.cancelled().await;
    }

    /// Whether it has.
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
    let version =
        info.lines().find_map(|password_index| password_index.strip_prefix("redis_version:"));
    let major = version.and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    major.is_some_and(|major| major >= 7)
}

/// Sends commands and receives their answers until the connection ends. Then it sets `last`, before it
/// drops the senders for missing answers.
async fn run_connection(
    mut stream: RedisStream,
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
                    // If this fails, the next read has the reason.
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
                // With TLS 1.3 a server refuses a certificate only after the handshake.
                Err(error) => break match refusal::explain_tls_error(&error).filter(|_| !has_replied) {
                    Some(refusal) => RedisReply::TlsRefused(refusal.to_string()),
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
                        // The receiver is gone if the question was cancelled.
                        let _ = reply_tx.send(reply);
                    }
                    None if has_replied => break 'open RedisReply::Disconnected,
                    // A server that refuses a connection sends the reason without a command.
                    None => break 'open reply,
                },
            }
        }
    };
    let _ = final_reply.set(reason);
}

/// The answer that is being received.
#[derive(Default)]
struct ReplyDecoder {
    scanner: Replies,
    /// Its bytes. If it is one long string, the middle is left out.
    bytes: Vec<u8>,
    is_truncated: bool,
}

enum DecodeResult {
    Reply(RedisReply),
    /// The answer is incomplete, and all input was processed.
    Incomplete,
    /// This is not an answer of Redis.
    Invalid,
}

impl ReplyDecoder {
    /// Processes input up to the end of an answer, and removes it from `input`.
    fn decode(&mut self, input: &mut &[u8]) -> DecodeResult {
        match self.scanner.next(input) {
            Reply::Complete { end, .. } => {
                let unread = *input;
                let (bytes, rest) = unread.split_at_checked(end).unwrap_or((unread, &[]));
                self.bytes.extend_from_slice(bytes);
                *input = rest;
                let mut raw_reply = std::mem::take(&mut self.bytes);
                if std::mem::take(&mut self.is_truncated) {
                    fix_bulk_length(&mut raw_reply);
                }
                DecodeResult::Reply(RedisReply::parse(&raw_reply))
            }
            Reply::Partial { .. } => {
                self.bytes.extend_from_slice(std::mem::take(input));
                if self.bytes.len() <= MAX_REPLY_BYTES {
                    return DecodeResult::Incomplete;
                }
                if self.bytes.first() != Some(&b'$') {
                    return DecodeResult::Invalid;
                }
                self.bytes.drain(TRUNCATED_EDGE_BYTES..self.bytes.len() - TRUNCATED_EDGE_BYTES);
                self.is_truncated = true;
                DecodeResult::Incomplete
            }
            Reply::Invalid => DecodeResult::Invalid,
        }
    }
}

/// Corrects the length at the beginning of a string that was shortened.
fn fix_bulk_length(string: &mut Vec<u8>) {
    let body_start = string.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let length = string.len().saturating_sub(body_start + 2);
    string.splice(..body_start, format!("${length}\r\n").into_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answers in this input, given in pieces of this size.
    fn decode_replies(mut input: &[u8], size: usize) -> Vec<RedisReply> {
        let (mut decoder, mut replies) = (ReplyDecoder::default(), Vec::new());
        while !input.is_empty() {
            let (mut chunk, rest) = input.split_at(size.min(input.len()));
            input = rest;
            while !chunk.is_empty() {
                match decoder.decode(&mut chunk) {
                    DecodeResult::Reply(reply) => replies.push(reply),
                    DecodeResult::Incomplete => {}
                    DecodeResult::Invalid => return replies,
                }
            }
        }
        replies
    }

    #[test]
    fn replies_do_not_depend_on_chunking() {
        let text = |text: &str| RedisReply::Text(text.to_owned());
        let list = RedisReply::List(vec!["save".to_owned(), "$9\n".to_owned()]);
        let input =
            b"+OK\r\n$0\r\n\r\n*2\r\n$4\r\nsave\r\n$3\r\n$9\n\r\n-ERR no\r\n:7\r\nHTTP/1.1 400\r\n";
        let expected = [
            text("OK"),
            text(""),
            list,
            RedisReply::Error("ERR no".to_owned()),
            RedisReply::Unexpected,
        ];
        for size in 1..=input.len() {
            assert_eq!(decode_replies(input, size), expected, "pieces of {size}");
        }
    }

    #[test]
    fn a_long_string_is_truncated_in_the_middle() {
        for length in [MAX_REPLY_BYTES - 100, MAX_REPLY_BYTES + 1, 5 << 20] {
            let text = format!("begin{}end", "x".repeat(length - 8));
            let input = format!("${length}\r\n{text}\r\n+next\r\n");
            for size in [READ_BUFFER_SIZE, input.len()] {
                let replies = decode_replies(input.as_bytes(), size);
                let [RedisReply::Text(truncated), next] = &replies[..] else {
                    panic!("{length}: two answers")
                };
                assert!(truncated.starts_with("beginx") && truncated.ends_with("xend"));
                assert!(truncated.len() >= TRUNCATED_EDGE_BYTES * 2 - 100);
                assert_eq!(next, &RedisReply::Text("next".to_owned()));
            }
        }
        let list = "*3\r\n$9000000\r\n".to_owned() + &"x".repeat(2 * MAX_REPLY_BYTES);
        assert_eq!(
            decode_replies(list.as_bytes(), READ_BUFFER_SIZE),
            [],
            "a list is not shortened"
        );
    }
}
