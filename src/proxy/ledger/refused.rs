//! Requests that the old master refused because it is no longer the master, and whether they may be
//! sent to the next one.

use std::num::NonZeroU64;

use hive_resp::{Request, args};

use super::split;
use crate::commands;
use crate::commands::Does;

/// The answer of a replica to a write, before it checks anything else. (The answer to a script that
/// writes halfway through is longer.)
pub(super) const READONLY: &[u8] = b"-READONLY You can't write against a read only replica.\r\n";

/// Commands that run code. A refusal may come after a part of it was executed, and is passed on to
/// the client.
const RUNNERS: [&str; 4] = ["FCALL", "FCALL_RO", "TFCALL", "TFCALLASYNC"];

/// Where the last bytes are stored that [`super::Ledger::requests`] released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark(NonZeroU64);

impl Mark {
    /// Maximum length of a stored piece.
    pub const LONGEST: usize = (1 << 13) - 1;

    /// Marks a piece of `len` bytes at this position, which must be more than 0.
    pub fn new(from: u64, len: usize) -> Option<Mark> {
        NonZeroU64::new(from << 13 | len as u64).map(Mark)
    }

    pub(crate) fn from(self) -> u64 {
        self.0.get() >> 13
    }

    pub(crate) fn len(self) -> usize {
        self.0.get() as usize & Mark::LONGEST
    }
}

/// Whether all `outstanding` requests were refused; `None` if more data is needed to decide.
pub(super) fn are_all_refused(replies: &[u8], outstanding: u64) -> Option<bool> {
    let mut left = outstanding;
    let mut rest = replies;
    while left > 0
        && let Some(behind) = rest.strip_prefix(READONLY)
    {
        (left, rest) = (left - 1, behind);
    }
    match left {
        0 => Some(rest.is_empty()),
        _ if READONLY.starts_with(rest) => None,
        _ => Some(false),
    }
}

/// The last `count` of these requests, which were sent together, if all of them may be sent again
/// after a refusal.
pub(super) fn last(sent: &[u8], count: u64) -> Option<&[u8]> {
    let requests: Vec<_> = split(sent).collect();
    let (mut from, mut left) = (sent.len(), count);
    for (found, request) in requests.iter().rev() {
        if left == 0 {
            break;
        }
        if !matches!(found, Request::Whole { .. }) || !may_be_sent_again(request) {
            return None;
        }
        // Empty requests get no reply.
        left -= u64::from(args(request).next().is_some());
        from -= request.len();
    }
    sent.get(from..).filter(|_| left == 0)
}

/// Whether a refused request was not executed at all, and means the same later.
fn may_be_sent_again(request: &[u8]) -> bool {
    let mut words = args(request);
    let Some(name) = words.next() else { return true };
    let second = || args(request).nth(1);
    let runs = RUNNERS.iter().any(|runner| name.eq_ignore_ascii_case(runner.as_bytes()));
    // The behaviour of module commands is unknown.
    let is_modules = name.contains(&b'.');
    commands::does(&name, second) == Does::Nothing
        && !runs
        && !is_modules
        && words.all(|word| *word != *b"$")
}
