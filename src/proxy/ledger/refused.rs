//! Requests that the old master refused because it is no longer the master, and whether they may be
//! sent to the next one.

use std::num::NonZeroU64;

use hive_resp::{Request, args};

use super::split_requests;
use crate::commands;
use crate::commands::CommandEffect;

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
