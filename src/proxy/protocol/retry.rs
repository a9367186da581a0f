//! A waiting blocking command, or refused requests, which can be sent to another master.

use std::borrow::Cow;
use std::num::NonZeroU64;

use hive_resp::{Request, append_request, args};

use super::split_requests;
use crate::commands;
use crate::commands::{CommandEffect, TimeoutArg};

/// Maximum size of a request that is kept.
const MAX_RETRY_REQUEST_BYTES: usize = 64 * 1024;

/// A blocking command that can be sent again, or several other requests.
#[derive(Debug)]
pub(crate) struct RetryRequest {
    request: Vec<u8>,
    /// Number of requests that do not block; 0 for one blocking command.
    plain_count: u64,
    /// Position of the timeout among its arguments.
    timeout_index: usize,
    timeout_in_seconds: bool,
    /// Timeout in milliseconds; 0: none.
    timeout_millis: u64,
    /// When it was sent, in milliseconds of the clock for [`super::SessionState::inspect_requests`].
    sent_at_millis: u64,
}

impl RetryRequest {
    /// `None` if it cannot be sent again: it is too long, its timeout cannot be parsed, or its
    /// meaning depends on when it is sent.
    pub(super) fn blocking(request: &[u8], timeout: TimeoutArg, now: u64) -> Option<RetryRequest> {
        let argv: Vec<Cow<'_, [u8]>> = args(request).collect();
        let timeout_index = timeout_arg_index(&argv, timeout)?;
        if request.len() > MAX_RETRY_REQUEST_BYTES
            || (timeout == TimeoutArg::BlockOption && reads_from_stream_end(&argv))
        {
            return None;
        }
        let timeout_in_seconds = timeout != TimeoutArg::BlockOption;
        let text = std::str::from_utf8(argv.get(timeout_index)?).ok()?;
        let timeout_millis =
            if timeout_in_seconds { parse_seconds_as_millis(text)? } else { text.parse().ok()? };
        Some(RetryRequest {
            request: request.to_vec(),
            plain_count: 0,
            timeout_index,
            timeout_in_seconds,
            timeout_millis,
            sent_at_millis: now,
        })
    }

    /// This many requests that do not block.
    pub(super) fn plain(requests: &[u8], count: u64) -> RetryRequest {
        let request = requests.to_vec();
        RetryRequest {
            request,
            plain_count: count,
            timeout_index: 0,
            timeout_in_seconds: false,
            timeout_millis: 0,
            sent_at_millis: 0,
        }
    }

    /// A blocking command whose timeout has passed.
    pub(super) fn timed_out() -> RetryRequest {
        RetryRequest {
            request: Vec::new(),
            plain_count: 0,
            timeout_index: 0,
            timeout_in_seconds: false,
            timeout_millis: 1,
            sent_at_millis: 0,
        }
    }

    /// Number of requests that do not block.
    pub(super) fn plain_count(&self) -> u64 {
        self.plain_count
    }

    /// Replaces the timeout by the remaining time, starting now. Returns `false` if no time is
    /// left.
    pub(super) fn update_timeout(&mut self, now: u64) -> bool {
        if self.timeout_millis == 0 {
            return true;
        }
        let elapsed = now.saturating_sub(self.sent_at_millis);
        let remaining = self.timeout_millis.saturating_sub(elapsed);
        let text = match self.timeout_in_seconds {
            // Redis before 7.0.8 rounds 0.001 down to 0, which means no limit.
            true => format!("{}.{:03}", remaining.max(2) / 1000, remaining.max(2) % 1000),
            false => remaining.to_string(),
        };
        let argv: Vec<Cow<'_, [u8]>> = args(&self.request).collect();
        let updated = argv.iter().enumerate().map(|(index, arg)| match index {
            _ if index == self.timeout_index => text.as_bytes(),
            _ => arg,
        });
        let mut request = Vec::with_capacity(self.request.len() + 16);
        append_request(&mut request, argv.len(), updated);
        self.request = request;
        (self.timeout_millis, self.sent_at_millis) = (remaining, now);
        remaining > 0
    }

    /// The request as it was sent, or as it will be sent.
    pub(super) fn request(&self) -> &[u8] {
        &self.request
    }
}

/// Whether this request can block.
pub(super) fn is_blocking_request(request: &[u8], timeout: TimeoutArg) -> bool {
    timeout != TimeoutArg::BlockOption || {
        let argv: Vec<Cow<'_, [u8]>> = args(request).collect();
        find_xread_option(&argv, "BLOCK").is_some()
    }
}

fn timeout_arg_index(argv: &[Cow<'_, [u8]>], timeout: TimeoutArg) -> Option<usize> {
    match timeout {
        TimeoutArg::At(index) => Some(index),
        TimeoutArg::Last => argv.len().checked_sub(1),
        TimeoutArg::BlockOption => find_xread_option(argv, "BLOCK").map(|index| index + 1),
    }
}

/// Whether it reads a stream from its end at the time of the request (`$`), or from its last entry.
fn reads_from_stream_end(argv: &[Cow<'_, [u8]>]) -> bool {
    let keys_and_ids = find_xread_option(argv, "STREAMS")
        .and_then(|index| argv.get(index + 1..))
        .unwrap_or_default();
    keys_and_ids[keys_and_ids.len() / 2..].iter().any(|id| matches!(&**id, b"$" | b"+"))
}

/// Position of an option of XREAD or XREADGROUP. STREAMS is the last option.
fn find_xread_option(argv: &[Cow<'_, [u8]>], option: &str) -> Option<usize> {
    let mut index = 1;
    while let Some(arg) = argv.get(index) {
        let equals = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
        if equals(option) {
            return Some(index);
        }
        index += match () {
            () if equals("STREAMS") => return None,
            () if equals("GROUP") => 3,
            () if equals("BLOCK") || equals("COUNT") || equals("CLAIM") => 2,
            () => 1,
        };
    }
    None
}

/// Rounded up, so that a short time does not become 0, which means no limit.
fn parse_seconds_as_millis(seconds: &str) -> Option<u64> {
    let seconds = seconds.parse::<f64>().ok().filter(|it| it.is_finite() && *it >= 0.0)?;
    Some((seconds * 1000.0).ceil() as u64)
}

/// The answer of a replica to a write, before it checks anything else. (The answer to a script that
/// writes halfway through is longer.)
pub(super) const READONLY_ERROR: &[u8] =
    b"-READONLY You can't write against a read only replica.\r\n";

/// Commands that run code. A refusal may come after a part of it was executed, and is passed on to
/// the client.
const FUNCTION_CALL_COMMANDS: [&str; 4] = ["FCALL", "FCALL_RO", "TFCALL", "TFCALLASYNC"];

/// Where the last bytes are stored that [`super::SessionState::inspect_requests`] released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetrySpan(NonZeroU64);

impl RetrySpan {
    /// Maximum length of a stored piece.
    pub const MAX_LEN: usize = (1 << 13) - 1;

    /// Marks a piece of `len` bytes at this position, which must be more than 0.
    pub fn new(start: u64, len: usize) -> Option<RetrySpan> {
        NonZeroU64::new(start << 13 | len as u64).map(RetrySpan)
    }

    pub(crate) fn start(self) -> u64 {
        self.0.get() >> 13
    }

    pub(crate) fn len(self) -> usize {
        self.0.get() as usize & RetrySpan::MAX_LEN
    }
}

/// Whether all `outstanding` requests were refused; `None` if more data is needed to decide.
pub(super) fn are_all_refused(replies: &[u8], outstanding: u64) -> Option<bool> {
    let mut remaining = outstanding;
    let mut rest = replies;
    while remaining > 0
        && let Some(after) = rest.strip_prefix(READONLY_ERROR)
    {
        (remaining, rest) = (remaining - 1, after);
    }
    match remaining {
        0 => Some(rest.is_empty()),
        _ if READONLY_ERROR.starts_with(rest) => None,
        _ => Some(false),
    }
}

/// The last `count` of these requests, which were sent together, if all of them may be sent again
/// after a refusal.
pub(super) fn last_retryable_requests(sent: &[u8], count: u64) -> Option<&[u8]> {
    let requests: Vec<_> = split_requests(sent).collect();
    let (mut start, mut remaining) = (sent.len(), count);
    for (scanned, request) in requests.iter().rev() {
        if remaining == 0 {
            break;
        }
        if !matches!(scanned, Request::Complete { .. }) || !is_retryable_request(request) {
            return None;
        }
        // Empty requests get no reply.
        remaining -= u64::from(args(request).next().is_some());
        start -= request.len();
    }
    sent.get(start..).filter(|_| remaining == 0)
}

/// Whether a refused request was not executed at all, and means the same later.
fn is_retryable_request(request: &[u8]) -> bool {
    let mut argv = args(request);
    let Some(name) = argv.next() else { return true };
    let subcommand = || args(request).nth(1);
    let calls_function =
        FUNCTION_CALL_COMMANDS.iter().any(|command| name.eq_ignore_ascii_case(command.as_bytes()));
    // The behaviour of module commands is unknown.
    let is_module_command = name.contains(&b'.');
    commands::command_effect(&name, subcommand) == CommandEffect::NoEffect
        && !calls_function
        && !is_module_command
        && argv.all(|arg| *arg != *b"$")
}
