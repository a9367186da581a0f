//! Repeats requests on the next master after a switchover (docs/reference/sessions.md, "Repeated
//! requests").
//!
//! A request is only repeated if the old master has stated that it did not execute it: with
//! `-UNBLOCKED` for a blocking command, or with `-READONLY` for all outstanding requests. The
//! client never sees these errors.

use std::borrow::Cow;

use hive_resp::{Request, append_request, args};

use super::effects::{PendingEffect, TrackedRequest};
use super::{ProtocolState, RetrySpan, SessionState, split_requests};
use crate::commands;
use crate::commands::{CommandEffect, TimeoutArg};

/// A longer blocking command is not copied, so it cannot be repeated.
const MAX_RETRY_REQUEST_BYTES: usize = 64 * 1024;
/// The answer of a replica to a write that it did not begin to execute. A script that fails at a
/// write halfway through gets a longer error, which therefore does not match.
const READONLY_ERROR: &[u8] = b"-READONLY You can't write against a read only replica.\r\n";
/// Commands that run functions. A part of the function may have run before the refusal, so they are
/// never repeated.
const FUNCTION_CALL_COMMANDS: [&str; 4] = ["FCALL", "FCALL_RO", "TFCALL", "TFCALLASYNC"];
/// Length of the shortest request with a reply: a letter and a line feed.
const MIN_REQUEST_BYTES: u64 = 2;
/// A master that becomes a replica sends this to all blocked clients, and closes their connections.
const UNBLOCKED_ERROR: &[u8] = b"-UNBLOCKED force unblock";
/// A replica sends these to a blocking command that would write, and to WAIT and WAITAOF.
const NOT_MASTER_ERRORS: [&[u8]; 2] = [b"-READONLY ", b"-ERR WAIT"];

/// What to do about requests that the old master did not execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetryAction {
    /// Send these bytes to the new master, before any other data of the client. The session state
    /// already counts them, so they must not be passed to [`SessionState::inspect_requests`].
    Resend(Vec<u8>),
    /// The blocking command has timed out in the meantime, so send this reply to the client.
    TimeoutReply(&'static [u8]),
}

impl SessionState {
    /// The memory that outstanding requests with an effect take, mostly the copy of a blocking
    /// command.
    #[inline]
    pub(crate) fn tracked_request_bytes(&self) -> usize {
        let Some(extended) = self.protocol.extended() else { return 0 };
        let copy = match extended.tracked.front().map(|request| &request.effect) {
            Some(PendingEffect::Block(Some(retry))) => retry.request.len(),
            _ => 0,
        };
        copy + extended.tracked.len() * size_of::<TrackedRequest>()
    }

    /// Whether the outstanding requests could be repeated if the master refused them.
    pub(crate) fn may_be_retried(&self) -> bool {
        self.protocol.may_be_refused() || self.protocol.is_blocked_retryable()
    }

    /// Where the outstanding requests are stored in the worker's retry buffer. After the master has
    /// refused them, the caller fetches those bytes and passes them to
    /// [`SessionState::prepare_retry`].
    pub fn refused_span(&self) -> Option<RetrySpan> {
        self.protocol.retry_span.filter(|_| self.protocol.may_be_refused())
    }

    /// Keeps a copy of the outstanding requests for sending them again, and no longer counts them
    /// as sent. They are the last requests in `sent`. Returns `false` if they cannot be repeated.
    /// The next call of [`SessionState::inspect_replies`] then lets the client have the master's
    /// errors.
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

    /// Consumes the last data of an old master if it is only the timeout of a blocking command.
    /// [`SessionState::take_retry`] then returns that reply.
    pub(crate) fn accept_block_timeout(&mut self, input: &[u8]) -> bool {
        let block_timed_out = self.is_block_timeout(input);
        if block_timed_out {
            self.protocol.prepare_blocking_retry();
            // A timeout of 1 ms from time 0 has always passed, so `take_retry` answers the client
            // instead of repeating the command.
            let expired = RetryRequest { timeout_millis: 1, ..RetryRequest::default() };
            self.protocol.extended_mut().retry = Some(Box::new(expired));
        }
        block_timed_out
    }

    /// Whether the input is exactly the null reply with which the one outstanding blocking command
    /// times out.
    pub(super) fn is_block_timeout(&self, input: &[u8]) -> bool {
        matches!(input, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
            && self.protocol.is_blocked()
            && self.reply_scanner.is_at_boundary()
    }

    /// Takes the requests that the old master did not execute. A blocking command gets the rest of
    /// its timeout. Call this before the next [`SessionState::inspect_requests`].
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

/// Whether the next replies state that the outstanding requests were not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyRefusal {
    NotRefused,
    /// More data is needed to decide.
    Incomplete,
    /// The requests were not executed, and can be sent to another master.
    Retryable,
    /// A blocking command was dropped and cannot be repeated. The client is closed instead of
    /// getting this error, which it would never get from a single Redis.
    NotRetryable,
}

impl ProtocolState {
    /// Checks whether the next replies are errors with which a demoted master refuses the
    /// outstanding requests. `held` is set during a switchover.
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
                    // Only some requests were refused, so the client receives this `-READONLY`.
                    // Later requests must not be repeated either: they would be executed without
                    // the request that came before them.
                    self.retry_span = None;
                }
                ReplyRefusal::NotRefused
            }
            None => ReplyRefusal::Incomplete,
        }
    }

    /// Drops the copies of all requests that could have been repeated.
    pub(super) fn clear_retry(&mut self) {
        let Some(extended) = &mut self.extended else { return };
        extended.retry = None;
        for request in &mut extended.tracked {
            if let PendingEffect::Block(retry) = &mut request.effect {
                *retry = None;
            }
        }
    }

    /// Whether the only outstanding request is a blocking command that can be repeated.
    fn is_blocked_retryable(&self) -> bool {
        let front = self.extended().and_then(|extended| extended.tracked.front());
        self.is_blocked()
            && front.is_some_and(|request| matches!(request.effect, PendingEffect::Block(Some(_))))
    }

    /// Whether the stored copy of the last requests (`retry_span`) may contain all outstanding
    /// requests, so that they could be repeated after a refusal. The requests in the copy were not
    /// counted, so this uses the most that fit into its length.
    pub(super) fn may_be_refused(&self) -> bool {
        let outstanding = self.sent - self.answered;
        let max_requests = |span: RetrySpan| span.len() as u64 / MIN_REQUEST_BYTES;
        outstanding > 0 && self.retry_span.is_some_and(|span| outstanding <= max_requests(span))
    }

    /// Keeps the only outstanding request, a blocking command, for sending it again, and no longer
    /// counts it as outstanding.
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

/// Whether the replies are exactly one `-READONLY` for each outstanding request; `None` if more
/// data is needed to decide.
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

/// The last `count` of the requests in `sent`, if all of them may be repeated after a refusal.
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

/// Whether a refused request may be repeated: the refusal must prove that no part of it was
/// executed, and the request must mean the same later. The stream id `$` (the newest entry) changes
/// its meaning, so a request with the argument `$` is never repeated.
fn is_retryable_request(request: &[u8]) -> bool {
    let mut argv = args(request);
    let Some(name) = argv.next() else { return true };
    let subcommand = || args(request).nth(1);
    let calls_function =
        FUNCTION_CALL_COMMANDS.iter().any(|command| name.eq_ignore_ascii_case(command.as_bytes()));
    // Commands of modules have a dot in their names, and their behaviour is unknown.
    let is_module_command = name.contains(&b'.');
    commands::command_effect(&name, subcommand) == CommandEffect::NoEffect
        && !calls_function
        && !is_module_command
        && argv.all(|arg| *arg != *b"$")
}

/// A copy of requests that can be sent to another master: one blocking command, or some plain
/// requests.
#[derive(Debug, Default)]
pub(super) struct RetryRequest {
    request: Vec<u8>,
    /// Number of plain requests; 0 for a blocking command.
    plain_count: u64,
    /// Position of the timeout among the arguments.
    timeout_index: usize,
    timeout_in_seconds: bool,
    /// 0 means that the command blocks forever.
    timeout_millis: u64,
    /// When the command was sent, on the clock of [`SessionState::inspect_requests`].
    sent_at_millis: u64,
}

impl RetryRequest {
    /// Copies a blocking command. `None` if it cannot be repeated: it is too long, its timeout
    /// cannot be parsed, or its meaning depends on when it is sent.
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

/// Whether a command of the blocking kind really blocks: XREAD only does with the option BLOCK.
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

/// Whether an XREAD starts at the end of a stream (`$`) or at its last entry (`+`). Repeated later,
/// it would miss the entries in between.
fn reads_from_stream_end(argv: &[Cow<'_, [u8]>]) -> bool {
    let keys_and_ids = find_xread_option(argv, "STREAMS")
        .and_then(|index| argv.get(index + 1..))
        .unwrap_or_default();
    keys_and_ids[keys_and_ids.len() / 2..].iter().any(|id| matches!(&**id, b"$" | b"+"))
}

/// Position of an option of XREAD or XREADGROUP. The search ends at STREAMS, after which any word
/// may be a key.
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

/// Rounds up, so that a short time does not become 0, which means no limit.
fn parse_seconds_as_millis(seconds: &str) -> Option<u64> {
    let seconds = seconds.parse::<f64>().ok().filter(|it| it.is_finite() && *it >= 0.0)?;
    Some((seconds * 1000.0).ceil() as u64)
}
