//! Requests of the proxy itself, which prepare a connection: settings, and the scripts of a session.

use hive_resp::{Replies, Reply, request};
use tokio::net::TcpStream;

use super::scripts::Sha;
use super::{Failed, Master};
use crate::ledger::Why;
use crate::socket;
use crate::worker::Worker;

/// Requests, and the number of their replies.
pub(super) type Asks<'a> = (&'a [u8], u32);

/// Makes an open connection like a new one.
pub(super) const RESET: Asks<'_> = (b"*1\r\n$5\r\nRESET\r\n", 1);
/// Errors that every new connection gets for a while.
const BUSY: [&[u8]; 3] = [b"-ERR max number of clients", b"-BUSY", b"-LOADING"];
/// Errors that every connection with this login gets.
const DENIED: [&[u8]; 4] = [b"-WRONGPASS", b"-NOAUTH", b"-NOPERM", b"-ERR unknown command"];
/// Maximum size of its answers. (HELLO answers with a few hundred bytes.)
const MOST: usize = 64 * 1024;

impl<'a> Master<'a> {
    /// Talks to this master while it may be asked.
    pub(super) fn talk(self, stream: &'a TcpStream) -> Talk<'a> {
        Talk { master: Some(self), ..Talk::new(stream, self.worker) }
    }

    /// Sends requests, none of which may fail, and waits for at most `--hold-timeout`.
    pub(super) async fn ask(self, stream: &TcpStream, requests: Asks<'_>) -> Result<(), Failed> {
        let (talk, longest) = (self.talk(stream), self.worker.shared().settings.hold_timeout);
        let asked = self.unless_outdated(tokio::time::timeout(longest, talk.ask(requests))).await?;
        asked.unwrap_or(Err(Failed::Busy)).map(drop)
    }

    /// The first request on a connection without settings. Redis refuses a new connection in its first reply, and a client that
    /// was served before must not get that as the reply to its request.
    pub(super) async fn greet(self, stream: &TcpStream) -> Result<(), Failed> {
        match self.ask(stream, RESET).await {
            // It refuses only this request.
            Err(Failed::Denied | Failed::Cut(_)) => Ok(()),
            asked => asked,
        }
    }
}

/// Requests on one connection. After a failure the connection cannot be used.
#[derive(Clone, Copy)]
pub(super) struct Talk<'a> {
    stream: &'a TcpStream,
    worker: &'a Worker,
    /// The master at the other end, if it must still be current.
    master: Option<Master<'a>>,
    /// The master may refuse requests, because the session can continue without them.
    forgives: bool,
}

impl<'a> Talk<'a> {
    /// Talks to a Redis that need not be the master.
    pub(super) fn new(stream: &'a TcpStream, worker: &'a Worker) -> Talk<'a> {
        Talk { stream, worker, master: None, forgives: false }
    }

    /// For requests that a session can do without.
    pub(super) fn forgiving(self) -> Talk<'a> {
        Talk { forgives: true, ..self }
    }

    /// Loads the scripts that the master lacks.
    pub(super) async fn bring_scripts(&self, shas: &[Sha]) -> Result<(), Failed> {
        if shas.is_empty() {
            return Ok(());
        }
        let words = [&b"SCRIPT"[..], b"EXISTS"].into_iter().chain(shas.iter().map(|sha| &sha[..]));
        let answer = self.ask((&request(&words.collect::<Vec<_>>()), 1)).await?;
        let known: Vec<bool> = integers(&answer).map(|integer| integer == b"1").collect();
        if known.len() != shas.len() {
            return if self.forgives { Ok(()) } else { Err(Failed::Cut(Why::Refused)) };
        }
        let missing = shas.iter().zip(known).filter_map(|(sha, known)| (!known).then_some(sha));
        let (mut loads, mut count) = (Vec::new(), 0);
        for sha in missing {
            match self.worker.shared().scripts.get(sha) {
                Some(text) => {
                    loads.extend_from_slice(&request(&[&b"SCRIPT"[..], b"LOAD", &text]));
                    count += 1;
                }
                None if self.forgives => {}
                None => return Err(Failed::Cut(Why::Script)),
            }
        }
        self.ask((&loads, count)).await.map(drop)
    }

    /// Sends requests and returns their replies, of which there are this many.
    pub(super) async fn ask(&self, (requests, replies): Asks<'_>) -> Result<Vec<u8>, Failed> {
        let mut rest = requests;
        while !rest.is_empty() {
            if self.master.is_some_and(|master| !master.may_ask()) {
                return Err(Failed::Outdated);
            }
            match socket::send(self.stream, rest) {
                Ok(0) => self.stream.writable().await.map_err(|_| Failed::Closed)?,
                Ok(sent) => rest = rest.get(sent..).unwrap_or_default(),
                Err(_) => return Err(Failed::Closed),
            }
        }
        self.hear(replies).await
    }

    /// Receives exactly this many replies.
    async fn hear(&self, mut replies: u32) -> Result<Vec<u8>, Failed> {
        let (mut heard, mut at) = (Vec::new(), 0);
        let mut scanner = Replies::default();
        while replies > 0 {
            self.receive(&mut heard).await?;
            while let Some(rest) = heard.get(at..).filter(|rest| !rest.is_empty()) {
                match scanner.next(rest) {
                    // A server sends an error in a single piece.
                    Reply::Whole { frame, .. }
                        if !self.forgives && matches!(frame.kind, b'-' | b'!') =>
                    {
                        return Err(failure(rest));
                    }
                    Reply::Whole { end, frame } => {
                        at += end;
                        // Push messages are not replies. More replies than requests are a failure.
                        let reply = u32::from(frame.kind != b'>');
                        replies = replies.checked_sub(reply).ok_or(Failed::Cut(Why::Refused))?;
                    }
                    Reply::Part { .. } => at = heard.len(),
                    Reply::Lost => return Err(Failed::Cut(Why::Refused)),
                }
            }
            if heard.len() > MOST {
                return Err(Failed::Cut(Why::Refused));
            }
        }
        Ok(heard)
    }

    async fn receive(&self, into: &mut Vec<u8>) -> Result<(), Failed> {
        loop {
            self.stream.readable().await.map_err(|_| Failed::Closed)?;
            let mut buffer = self.worker.buffer.borrow_mut();
            match socket::recv(self.stream, &mut buffer) {
                Ok(received @ 1..) => {
                    into.extend_from_slice(buffer.get(..received).unwrap_or_default());
                    return Ok(());
                }
                Err(error) if socket::is_retry(&error) => {}
                _ => return Err(Failed::Closed),
            }
        }
    }
}

/// What an error means for the connection.
fn failure(error: &[u8]) -> Failed {
    let is_one_of = |errors: &[&[u8]]| errors.iter().any(|it| error.starts_with(it));
    match () {
        () if is_one_of(&DENIED) => Failed::Denied,
        () if is_one_of(&BUSY) => Failed::Busy,
        () => Failed::Cut(Why::Refused),
    }
}

/// The integers in a flat reply.
fn integers(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    reply
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.strip_prefix(b":")?.strip_suffix(b"\r"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_found() {
        let found: Vec<_> = integers(b"*3\r\n:1\r\n:0\r\n:1\r\n").collect();
        assert_eq!(found, [b"1", b"0", b"1"]);
    }
}
