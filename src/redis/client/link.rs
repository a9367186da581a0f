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

use super::access::{Credentials, Used};
use super::answer::{Answer, login_refusal};
use super::dialer::Stream;
use super::tls::refusal;

/// Maximum size of one read.
const PIECE: usize = 4 << 10;
/// Maximum size of an answer in memory. `INFO` has about 8 KiB. A server that sends more is not Redis,
/// unless it is one long string.
const ANSWER_MAX: usize = 1 << 20;
/// How much is kept of the beginning and of the end of such a string. `INFO` may have any length, because
/// `errorstats` has no limit, but the replication state is at its beginning and the number of keys at its
/// end.
const KEPT: usize = ANSWER_MAX / 4;

/// The sections of `INFO` that most questions ask for. The others only have figures for people, and
/// `errorstats` can be long.
const SECTIONS: [&str; 8] =
    ["INFO", "server", "clients", "memory", "persistence", "replication", "cluster", "keyspace"];
/// The heading of the last of them.
const LAST_SECTION: &str = "# Keyspace";
/// One of this many answers has all sections.
const WHOLE_EVERY: usize = 5;

/// An open connection. It is closed when its last handle is dropped.
pub struct Link {
    requests: mpsc::UnboundedSender<Request>,
    end: CancellationToken,
    /// The answer to all requests that have none when the connection has ended.
    last: Arc<OnceLock<Answer>>,
    used: Mutex<Used>,
    /// How often `INFO` was sent.
    infos: AtomicUsize,
    /// The server accepts several sections in one `INFO`.
    takes_sections: AtomicBool,
}

/// A request to the task of a connection.
enum Request {
    /// Send these commands, and pass on the answer to each.
    Ask(Zeroizing<Vec<u8>>, Vec<oneshot::Sender<Answer>>),
    /// Hand over the connection. No answer is outstanding.
    Leave(oneshot::Sender<Stream>),
}

impl Link {
    /// Nothing was sent on `stream` yet. `with` will be offered to the server.
    pub(super) fn new(stream: Stream, with: Arc<Credentials>) -> Arc<Link> {
        let (requests, received) = mpsc::unbounded_channel();
        let (end, last) = (CancellationToken::new(), Arc::<OnceLock<Answer>>::default());
        let (ended, reason) = (end.clone(), last.clone());
        tokio::spawn(async move {
            ended.run_until_cancelled(serve(stream, received, &reason)).await;
            ended.cancel();
        });
        Arc::new(Link {
            requests,
            end,
            last,
            used: Mutex::new(Used { with, line: None }),
            infos: AtomicUsize::new(0),
            takes_sections: AtomicBool::new(false),
        })
    }

    /// The offered credentials, and the accepted password.
    pub fn used(&self) -> Used {
        lock(&self.used).clone()
    }

    /// `AUTH`, with one password after the other; `None` if one was accepted or none is needed. If
    /// all are refused, the connection keeps its previous login.
    pub async fn authenticate(&self, with: &Arc<Credentials>) -> Option<Answer> {
        let mut refused = None;
        for (line, password) in with.passwords.iter().enumerate() {
            let mut auth = vec!["AUTH"];
            auth.extend(with.username.as_deref());
            auth.push(password.expose_secret());
            match self.ask(&auth).await {
                Answer::Text(_) => {
                    self.adopt(with, Some(line));
                    return None;
                }
                Answer::Error(text) | Answer::Denied(text) => {
                    refused.get_or_insert(Answer::Denied(login_refusal(text)));
                }
                other => return Some(other),
            }
        }
        if refused.is_none() {
            self.adopt(with, None);
        }
        refused
    }

    fn adopt(&self, with: &Arc<Credentials>, line: Option<usize>) {
        let mut used = lock(&self.used);
        *used = Used { with: with.clone(), line };
    }

    /// Sends a command and waits for its answer, without a timeout. Commands are sent in the order
    /// in which these futures are first polled. Dropping a future does not cancel its command.
    pub async fn ask<W: AsRef<[u8]>>(&self, command: &[W]) -> Answer {
        let (told, answer) = oneshot::channel();
        self.send(hive_resp::request(command), vec![told]);
        self.answer(answer).await
    }

    /// Sends several commands at once. `None` if an answer is missing.
    pub async fn ask_all(&self, commands: &[Vec<&str>]) -> Option<Vec<Answer>> {
        let (mut bytes, mut told, mut awaited) = (Vec::new(), Vec::new(), Vec::new());
        for command in commands {
            let (tell, answer) = oneshot::channel();
            bytes.extend_from_slice(&hive_resp::request(command));
            told.push(tell);
            awaited.push(answer);
        }
        self.send(Zeroizing::new(bytes), told);
        let mut answers = Vec::new();
        for answer in awaited {
            answers.push(answer.await.ok()?);
        }
        Some(answers)
    }

    fn send(&self, commands: Zeroizing<Vec<u8>>, told: Vec<oneshot::Sender<Answer>>) {
        // After the end of the connection this drops `told`, which the receivers notice.
        let _ = self.requests.send(Request::Ask(commands, told));
    }

    async fn answer(&self, answer: oneshot::Receiver<Answer>) -> Answer {
        let last = || self.last.get().cloned().unwrap_or(Answer::Broken);
        answer.await.unwrap_or_else(|_| last())
    }

    /// Sends `INFO`. If the server can leave sections out, most answers have only [`SECTIONS`].
    pub async fn info(&self) -> Answer {
        let before = self.infos.fetch_add(1, Ordering::Relaxed);
        if !before.is_multiple_of(WHOLE_EVERY) && self.takes_sections.load(Ordering::Relaxed) {
            let answer = self.ask(&SECTIONS).await;
            let complete = match &answer {
                Answer::Text(text) => text.contains(LAST_SECTION),
                Answer::Error(_) => false,
                _ => true,
            };
            if complete {
                return answer;
            }
            // The server only claims to be a recent Redis.
            self.takes_sections.store(false, Ordering::Relaxed);
        }
        let answer = self.ask(&["INFO"]).await;
        match (before, &answer) {
            (0, Answer::Text(text)) => {
                self.takes_sections.store(takes_sections(text), Ordering::Relaxed);
            }
            // It was sent before the login succeeded.
            (0, Answer::Denied(_)) => self.infos.store(0, Ordering::Relaxed),
            _ => {}
        }
        answer
    }

    /// Takes the byte stream out of a connection without outstanding answers; `None` if it has ended.
    pub(super) async fn into_stream(self: Arc<Link>) -> Option<Stream> {
        let (told, stream) = oneshot::channel();
        self.requests.send(Request::Leave(told)).ok()?;
        stream.await.ok()
    }

    /// Completes when the connection has ended.
    pub async fn ended(&self) {
        self.end.cancelled().await;
    }

    /// Whether it has.
    pub fn is_over(&self) -> bool {
        self.end.is_cancelled()
    }

    /// Closes the connection for all its users.
    pub fn close(&self) {
        self.end.cancel();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.end.cancel();
    }
}

/// Whether the server with this `INFO` accepts several sections: Redis 7.0 and later, and Valkey.
fn takes_sections(info: &str) -> bool {
    let version = info.lines().find_map(|line| line.strip_prefix("redis_version:"));
    let major = version.and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    major.is_some_and(|major| major >= 7)
}

/// Sends commands and receives their answers until the connection ends. Then it sets `last`, before it
/// drops the senders for missing answers.
async fn serve(
    mut stream: Stream,
    mut requests: mpsc::UnboundedReceiver<Request>,
    last: &OnceLock<Answer>,
) {
    let (mut waiting, mut answered) = (VecDeque::new(), false);
    let (mut received, mut piece) = (Received::default(), [0; PIECE]);
    let reason = 'open: loop {
        let mut input = tokio::select! {
            request = requests.recv() => match request {
                Some(Request::Ask(commands, told)) => {
                    waiting.extend(told);
                    // If this fails, the next read has the reason.
                    if stream.write_all(&commands).await.is_ok() {
                        let _ = stream.flush().await;
                    }
                    continue;
                }
                Some(Request::Leave(told)) => {
                    let _ = told.send(stream);
                    return;
                }
                None => return,
            },
            read = stream.read(&mut piece) => match read {
                Ok(count @ 1..) => piece.get(..count).unwrap_or_default(),
                Ok(0) => break Answer::Broken,
                // With TLS 1.3 a server refuses a certificate only after the handshake.
                Err(error) => break match refusal::explain(&error).filter(|_| !answered) {
                    Some(refusal) => Answer::Untrusted(refusal.to_string()),
                    None => Answer::Broken,
                },
            },
        };
        while !input.is_empty() {
            match received.next(&mut input) {
                Next::Part => {}
                Next::Lost => break 'open Answer::Foreign,
                Next::Answer(answer) => match waiting.pop_front() {
                    Some(told) => {
                        answered = true;
                        // The receiver is gone if the question was cancelled.
                        let _ = told.send(answer);
                    }
                    None if answered => break 'open Answer::Broken,
                    // A server that refuses a connection sends the reason without a command.
                    None => break 'open answer,
                },
            }
        }
    };
    let _ = last.set(reason);
}

/// The answer that is being received.
#[derive(Default)]
struct Received {
    scanner: Replies,
    /// Its bytes. If it is one long string, the middle is left out.
    bytes: Vec<u8>,
    is_shortened: bool,
}

enum Next {
    Answer(Answer),
    /// The answer is incomplete, and all input was processed.
    Part,
    /// This is not an answer of Redis.
    Lost,
}

impl Received {
    /// Processes input up to the end of an answer, and removes it from `input`.
    fn next(&mut self, input: &mut &[u8]) -> Next {
        match self.scanner.next(input) {
            Reply::Whole { end, .. } => {
                let whole = *input;
                let (bytes, rest) = whole.split_at_checked(end).unwrap_or((whole, &[]));
                self.bytes.extend_from_slice(bytes);
                *input = rest;
                let mut reply = std::mem::take(&mut self.bytes);
                if std::mem::take(&mut self.is_shortened) {
                    state_length(&mut reply);
                }
                Next::Answer(Answer::read(&reply))
            }
            Reply::Part { .. } => {
                self.bytes.extend_from_slice(std::mem::take(input));
                if self.bytes.len() <= ANSWER_MAX {
                    return Next::Part;
                }
                if self.bytes.first() != Some(&b'$') {
                    return Next::Lost;
                }
                self.bytes.drain(KEPT..self.bytes.len() - KEPT);
                self.is_shortened = true;
                Next::Part
            }
            Reply::Lost => Next::Lost,
        }
    }
}

/// Corrects the length at the beginning of a string that was shortened.
fn state_length(string: &mut Vec<u8>) {
    let begin = string.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let length = string.len().saturating_sub(begin + 2);
    string.splice(..begin, format!("${length}\r\n").into_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answers in this input, given in pieces of this size.
    fn answers(mut input: &[u8], size: usize) -> Vec<Answer> {
        let (mut received, mut found) = (Received::default(), Vec::new());
        while !input.is_empty() {
            let (mut piece, rest) = input.split_at(size.min(input.len()));
            input = rest;
            while !piece.is_empty() {
                match received.next(&mut piece) {
                    Next::Answer(answer) => found.push(answer),
                    Next::Part => {}
                    Next::Lost => return found,
                }
            }
        }
        found
    }

    #[test]
    fn answers_are_the_same_whatever_the_pieces_are() {
        let text = |text: &str| Answer::Text(text.to_owned());
        let list = Answer::List(vec!["save".to_owned(), "$9\n".to_owned()]);
        let input =
            b"+OK\r\n$0\r\n\r\n*2\r\n$4\r\nsave\r\n$3\r\n$9\n\r\n-ERR no\r\n:7\r\nHTTP/1.1 400\r\n";
        let expected =
            [text("OK"), text(""), list, Answer::Error("ERR no".to_owned()), Answer::Foreign];
        for size in 1..=input.len() {
            assert_eq!(answers(input, size), expected, "pieces of {size}");
        }
    }

    #[test]
    fn of_a_long_string_the_beginning_and_the_end_are_kept() {
        for length in [ANSWER_MAX - 100, ANSWER_MAX + 1, 5 << 20] {
            let text = format!("begin{}end", "x".repeat(length - 8));
            let input = format!("${length}\r\n{text}\r\n+next\r\n");
            for size in [PIECE, input.len()] {
                let found = answers(input.as_bytes(), size);
                let [Answer::Text(kept), next] = &found[..] else {
                    panic!("{length}: two answers")
                };
                assert!(kept.starts_with("beginx") && kept.ends_with("xend"));
                assert!(kept.len() >= KEPT * 2 - 100);
                assert_eq!(next, &Answer::Text("next".to_owned()));
            }
        }
        let list = "*3\r\n$9000000\r\n".to_owned() + &"x".repeat(2 * ANSWER_MAX);
        assert_eq!(answers(list.as_bytes(), PIECE), [], "a list is not shortened");
    }
}
