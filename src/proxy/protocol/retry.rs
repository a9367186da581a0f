//! A waiting blocking command, or refused requests, which can be sent to another master.

use std::borrow::Cow;

use hive_resp::{Request, append_request, args};

use super::effects::PendingEffect;
use super::{ProtocolState, RetrySpan, SessionState, split_requests};
use crate::commands;
use crate::commands::{CommandEffect, TimeoutArg};

/// Maximum size of a request that is kept.
const MAX_RETRY_REQUEST_BYTES: usize = 64 * 1024;
/// The answer of a replica to a write, before it checks anything else. (The answer to a script that
/// writes halfway through is longer.)
const READONLY_ERROR: &[u8] = b"-READONLY You can't write against a read only replica.\r\n";
/// Commands that run code. A refusal may come after a part of it was executed, and is passed on to
/// the client.
const FUNCTION_CALL_COMMANDS: [&str; 4] = ["FCALL", "FCALL_RO", "TFCALL", "TFCALLASYNC"];
/// Length of the shortest request with a reply: a letter and a line feed.
const MIN_REQUEST_BYTES: u64 = 2;
/// A master that becomes a replica sends this to all blocked clients, and closes.
const UNBLOCKED_ERROR: &[u8] = b"-UNBLOCKED force unblock";
/// A replica sends these to a blocking command that would write, and to WAIT and WAITAOF.
const NOT_MASTER_ERRORS: [&[u8]; 2] = [b"-READONLY ", b"-ERR WAIT"];

/// How to handle a request that the old master did not execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetryAction {
    /// Send it to the new master, before any other data of the client. The session state already
    /// includes it, so do not pass it to [`SessionState::inspect_requests`].
    Resend(Vec<u8>),
    /// Its timeout has passed: send this to the client.
    TimeoutReply(&'static [u8]),
}

impl SessionState {
    /// Whether an old master may still report that it did not execute the outstanding requests.
    pub(crate) fn may_be_retried(&self) -> bool {
        self.protocol.may_be_refused() || self.protocol.is_blocked_retryable()
    }

    /// Where the requests are stored that the old master did not execute. [`SessionState::prepare_retry`] needs
    /// them.
    pub fn refused_span(&self) -> Option<RetrySpan> {
        self.protocol.retry_span.filter(|_| self.protocol.may_be_refused())
    }

    /// Takes back the outstanding requests, which were the last of these bytes and were refused.
    /// Returns `false` if they cannot be sent again; then the next call of [`SessionState::inspect_replies`]
    /// forwards the refusal.
    pub fn prepare_retry(&mut self, sent: Option<&[u8]>) -> bool {
        let protocol = &mut self.protocol;
        protocol.retry_span = None;
        let Some(sent) = sent else { return false };
        let plain_count = protocol.sent - protocol.answered;
        let Some(requests) = last_retryable_requests(sent, plain_count) else { return false };
        let retry =
            RetryRequest { request: requests.to_vec(), plain_count, ..RetryRequest::default() };
        protocol.extended_mut().retry = Some(Box::new(retry));
        protocol.sent = protocol.answered;
        true
    }

    /// Accepts unforwarded data of a master if it is the reply for the timeout of a blocking
    /// command. [`SessionState::take_retry`] then returns that reply.
    pub(crate) fn accept_block_timeout(&mut self, input: &[u8]) -> bool {
        let block_timed_out = self.is_block_timeout(input);
        if block_timed_out {
            self.protocol.prepare_blocking_retry();
            // One millisecond after time 0 has always passed, so `take_retry` answers the client.
            let expired = RetryRequest { timeout_millis: 1, ..RetryRequest::default() };
            self.protocol.extended_mut().retry = Some(Box::new(expired));
        }
        block_timed_out
    }

    /// Whether this is exactly the reply for the timeout of a blocking command.
    pub(super) fn is_block_timeout(&self, input: &[u8]) -> bool {
        matches!(input, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
            && self.protocol.is_blocked()
            && self.reply_scanner.is_at_boundary()
    }

    /// Returns, once, the request that was not executed; a blocking one with the rest of its
    /// timeout. Call this before the next [`SessionState::inspect_requests`].
    pub fn take_retry(&mut self, now: u64) -> Option<RetryAction> {
        let mut retry = self.protocol.extended.as_mut()?.retry.take()?;
        if !retry.update_timeout(now) {
            return Some(RetryAction::TimeoutReply(if self.protocol.resp3 {
                b"_\r\n"
            } else {
                b"*-1\r\n"
            }));
        }
        let request = retry.request.clone();
        if retry.plain_count == 0 {
            self.protocol.push_tracked(PendingEffect::Block(Some(retry)));
        } else {
            self.protocol.sent += retry.plain_count;
        }
        Some(RetryAction::Resend(request))
    }
}

/// Whether a reply states that its request was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyRefusal {
    NotRefused,
    /// More data is needed.
    Incomplete,
    /// It was not executed, and can be sent to another master.
    Retryable,
    /// It was not executed, and cannot be sent again. The client does not receive this error, which
    /// a master never sends on its own.
    NotRetryable,
}

impl ProtocolState {
    /// What the next replies state about all outstanding requests. `held`: a switchover is in
    /// progress.
    pub(super) fn classify_refusal(&mut self, replies: &[u8], held: bool) -> ReplyRefusal {
        let is_blocking =
            matches!(self.front_tracked(), Some(PendingEffect::Block(_) | PendingEffect::Wait));
        if replies.is_empty() || self.sent == self.answered || !(held || is_blocking) {
            return ReplyRefusal::NotRefused;
        }
        let errors = [UNBLOCKED_ERROR, NOT_MASTER_ERRORS[0], NOT_MASTER_ERRORS[1]];
        let errors = if held && is_blocking { &errors[..] } else { &errors[..1] };
        match starts_with_error(errors, replies) {
            Some(true) if held && self.is_blocked_retryable() => return ReplyRefusal::Retryable,
            Some(true) => return ReplyRefusal::NotRetryable,
            None => return ReplyRefusal::Incomplete,
            Some(false) if held && self.may_be_refused() => {}
            Some(false) => return ReplyRefusal::NotRefused,
        }
        match are_all_refused(replies, self.sent - self.answered) {
            Some(true) => ReplyRefusal::Retryable,
            Some(false) => {
                if replies.starts_with(READONLY_ERROR) {
                    // The client receives a reply, so the remaining requests count as executed.
                    self.retry_span = None;
                }
                ReplyRefusal::NotRefused
            }
            None => ReplyRefusal::Incomplete,
        }
    }

    /// Forgets the blocking command that could be sent to another master, outstanding or refused.
    pub(super) fn clear_retry(&mut self) {
        let Some(extended) = &mut self.extended else { return };
        extended.retry = None;
        for request in &mut extended.tracked {
            if let PendingEffect::Block(retry) = &mut request.effect {
                *retry = None;
            }
        }
    }

    /// Whether exactly one blocking command is outstanding, and it can be sent to another master.
    fn is_blocked_retryable(&self) -> bool {
        let front = self.extended().and_then(|extended| extended.tracked.front());
        self.is_blocked()
            && front.is_some_and(|request| matches!(request.effect, PendingEffect::Block(Some(_))))
    }

    /// The same for requests that do not block. Replies to requests before the last released ones
    /// need not be withheld.
    pub(super) fn may_be_refused(&self) -> bool {
        let outstanding = self.sent - self.answered;
        let max_requests = |span: RetrySpan| span.len() as u64 / MIN_REQUEST_BYTES;
        outstanding > 0 && self.retry_span.is_some_and(|span| outstanding <= max_requests(span))
    }

    /// The only outstanding request, a blocking command that is kept, was not executed.
    pub(super) fn prepare_blocking_retry(&mut self) {
        if let Some(PendingEffect::Block(retry)) = self.pop_tracked() {
            self.extended_mut().retry = retry;
        }
    }
}

/// Whether a reply starts with one of these errors; `None` if more data is needed to decide.
fn starts_with_error(errors: &[&[u8]], reply: &[u8]) -> Option<bool> {
    if errors.iter().any(|error| reply.starts_with(error)) {
        return Some(true);
    }
    (!errors.iter().any(|error| error.starts_with(reply))).then_some(false)
}

/// Whether all `outstanding` requests were refused; `None` if more data is needed to decide.
fn are_all_refused(replies: &[u8], outstanding: u64) -> Option<bool> {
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
fn last_retryable_requests(sent: &[u8], count: u64) -> Option<&[u8]> {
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

/// A blocking command that can be sent again, or several other requests.
#[derive(Debug, Default)]
pub(super) struct RetryRequest {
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

    /// Replaces the timeout by the remaining time, starting now. Returns `false` if no time is
    /// left.
    fn update_timeout(&mut self, now: u64) -> bool {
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
