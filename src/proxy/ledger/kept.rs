//! A waiting blocking command, or refused requests, which can be sent to another master.

use std::borrow::Cow;

use hive_resp::{args, put_request};

use crate::commands::Timeout;

/// Maximum size of a request that is kept.
const BYTES_MAX: usize = 64 * 1024;

/// A blocking command that can be sent again, or several other requests.
#[derive(Debug)]
pub(super) struct Kept {
    request: Vec<u8>,
    /// Number of requests that do not block; 0 for one blocking command.
    plain: u64,
    /// Position of the timeout among its arguments.
    word: usize,
    seconds: bool,
    /// Timeout in milliseconds; 0: none.
    limit: u64,
    /// When it was sent, in milliseconds of the clock for [`super::Ledger::requests`].
    since: u64,
}

impl Kept {
    /// `None` if it cannot be sent again: it is too long, its timeout cannot be parsed, or its
    /// meaning depends on when it is sent.
    pub(super) fn new(request: &[u8], timeout: Timeout, now: u64) -> Option<Kept> {
        let words: Vec<Cow<'_, [u8]>> = args(request).collect();
        let word = timeout_word(&words, timeout)?;
        if request.len() > BYTES_MAX || (timeout == Timeout::Block && names_the_end(&words)) {
            return None;
        }
        let seconds = timeout != Timeout::Block;
        let text = std::str::from_utf8(words.get(word)?).ok()?;
        let limit = if seconds { milliseconds(text)? } else { text.parse().ok()? };
        Some(Kept { request: request.to_vec(), plain: 0, word, seconds, limit, since: now })
    }

    /// This many requests that do not block.
    pub(super) fn plain(requests: &[u8], count: u64) -> Kept {
        let request = requests.to_vec();
        Kept { request, plain: count, word: 0, seconds: false, limit: 0, since: 0 }
    }

    /// A blocking command whose timeout has passed.
    pub(super) fn over() -> Kept {
        Kept { request: Vec::new(), plain: 0, word: 0, seconds: false, limit: 1, since: 0 }
    }

    /// Number of requests that do not block.
    pub(super) fn plain_count(&self) -> u64 {
        self.plain
    }

    /// Replaces the timeout by the remaining time, starting now. Returns `false` if no time is
    /// left.
    pub(super) fn renew(&mut self, now: u64) -> bool {
        if self.limit == 0 {
            return true;
        }
        let waited = now.saturating_sub(self.since);
        let left = self.limit.saturating_sub(waited);
        let text = match self.seconds {
            // Redis before 7.0.8 rounds 0.001 down to 0, which means no limit.
            true => format!("{}.{:03}", left.max(2) / 1000, left.max(2) % 1000),
            false => left.to_string(),
        };
        let words: Vec<Cow<'_, [u8]>> = args(&self.request).collect();
        let renewed = words.iter().enumerate().map(|(at, word)| match at {
            _ if at == self.word => text.as_bytes(),
            _ => word,
        });
        let mut request = Vec::with_capacity(self.request.len() + 16);
        put_request(&mut request, words.len(), renewed);
        self.request = request;
        (self.limit, self.since) = (left, now);
        left > 0
    }

    /// The request as it was sent, or as it will be sent.
    pub(super) fn request(&self) -> &[u8] {
        &self.request
    }
}

/// Whether this request can block.
pub(super) fn blocks(request: &[u8], timeout: Timeout) -> bool {
    timeout != Timeout::Block || {
        let words: Vec<Cow<'_, [u8]>> = args(request).collect();
        option(&words, "BLOCK").is_some()
    }
}

fn timeout_word(words: &[Cow<'_, [u8]>], timeout: Timeout) -> Option<usize> {
    match timeout {
        Timeout::Word(at) => Some(at),
        Timeout::Last => words.len().checked_sub(1),
        Timeout::Block => option(words, "BLOCK").map(|at| at + 1),
    }
}

/// Whether it reads a stream from its end at the time of the request (`$`), or from its last entry.
fn names_the_end(words: &[Cow<'_, [u8]>]) -> bool {
    let behind = option(words, "STREAMS").and_then(|at| words.get(at + 1..)).unwrap_or_default();
    behind[behind.len() / 2..].iter().any(|id| matches!(&**id, b"$" | b"+"))
}

/// Position of an option of XREAD or XREADGROUP. STREAMS is the last option.
fn option(words: &[Cow<'_, [u8]>], wanted: &str) -> Option<usize> {
    let mut at = 1;
    while let Some(word) = words.get(at) {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        if is(wanted) {
            return Some(at);
        }
        at += match () {
            () if is("STREAMS") => return None,
            () if is("GROUP") => 3,
            () if is("BLOCK") || is("COUNT") || is("CLAIM") => 2,
            () => 1,
        };
    }
    None
}

/// Rounded up, so that a short time does not become 0, which means no limit.
fn milliseconds(seconds: &str) -> Option<u64> {
    let seconds = seconds.parse::<f64>().ok().filter(|it| it.is_finite() && *it >= 0.0)?;
    Some((seconds * 1000.0).ceil() as u64)
}
