//! Where the data that is forwarded differs from the data that came: requests that the proxy adds or replaces.

use hive_resp::args;

use super::Ledger;
use super::account::{Account, Mute};
use crate::commands::Does;

/// Lets `WAIT` on a connection include all earlier writes, as if they had come on it. (Redis 8 and Valkey note their
/// offset only after commands that are replicated. This one is, and changes nothing.)
pub const MARK: &[u8] = b"*3\r\n$6\r\nSWAPDB\r\n$1\r\n0\r\n$1\r\n0\r\n";
/// Replaces a request that names capabilities. Valkey ignores unknown capabilities.
const NO_CAPABILITY: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$4\r\nCAPA\r\n$1\r\n-\r\n";
/// Replaces a request for notifications of maintenance, which the proxy sends. Every server answers it with `+OK`, and it
/// changes nothing, as the session has replies. After an error, clients that require notifications disconnect.
const ACCEPTED: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$5\r\nREPLY\r\n$2\r\nON\r\n";

/// Replaces such a request if not all nodes accept it. Redis refuses it.
const REFUSED: &[u8] = b"*2\r\n$6\r\nCLIENT\r\n$19\r\nMAINT_NOTIFICATIONS\r\n";

/// A change of the data behind the bytes that may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edit {
    /// Number of bytes that are left out.
    pub without: usize,
    /// What is sent in their place.
    pub with: &'static [u8],
}

/// Writes of a session that `WAIT` would not include. Redis notes their offset for each connection, and they came on
/// another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Lacks {
    #[default]
    Nothing,
    /// Writes on an earlier master. This one has them, but its replicas may still be receiving them.
    Moved,
    /// Writes on shared connections.
    Shared,
    /// The same as one of these, but [`MARK`] was sent, and its reply is outstanding.
    Asked { shared: bool },
    /// The master has refused [`MARK`] after writes on shared connections.
    Refused,
}

impl Ledger {
    /// The same change while a node of the first release takes part. It accepts no request for notifications, and some
    /// clients that were once accepted cannot connect without them.
    pub fn refuse_notices(&mut self, edit: Edit) -> Edit {
        if edit.with != ACCEPTED {
            return edit;
        }
        self.account.extra_mut().notices = false;
        Edit { with: REFUSED, ..edit }
    }
}

impl Account {
    /// Whether [`MARK`] has to be executed before this request.
    pub(super) fn needs_mark(&self, does: Does, logs_in: bool) -> bool {
        let is_needed = match self.lacks {
            Lacks::Moved => does == Does::Waits,
            // After the others it cannot be executed (see below), and the next user may not have the right.
            Lacks::Shared => matches!(does, Does::Waits | Does::Multi | Does::Mutes) || logs_in,
            _ => false,
        };
        // In a transaction it would be queued. If replies are suppressed, or messages look like replies, its own could not
        // be told from others.
        let is_clear = self.mute == Mute::No && !self.muted && (self.resp3 || !self.subscribed);
        is_needed && !self.begun.multi && is_clear
    }

    /// What is sent before this request or in its place.
    pub(super) fn edit(&mut self, does: Does, logs_in: bool, request: &[u8]) -> Option<Edit> {
        if self.needs_mark(does, logs_in) {
            self.lacks = Lacks::Asked { shared: self.lacks == Lacks::Shared };
            return Some(Edit { without: 0, with: MARK });
        }
        if does == Does::Declares {
            self.count();
            return Some(Edit { without: request.len(), with: NO_CAPABILITY });
        }
        // In a transaction Redis has to refuse it.
        if does == Does::Notifies
            && self.mute == Mute::No
            && !self.begun.multi
            && let Some(notices) = asks_for_notices(request)
        {
            self.extra_mut().notices = notices;
            self.count();
            return Some(Edit { without: request.len(), with: ACCEPTED });
        }
        None
    }

    /// Whether the next reply is that to [`MARK`]. Push messages may come before it.
    pub(super) fn awaits_mark(&self, replies: &[u8]) -> bool {
        matches!(self.lacks, Lacks::Asked { .. })
            && replies.first().is_some_and(|kind| *kind != b'>')
    }

    /// Leaves out the reply to [`MARK`], with which this data begins. `None`: more data is needed.
    pub(super) fn marked(&mut self, replies: &[u8]) -> Option<Edit> {
        let line = replies.iter().position(|byte| *byte == b'\n')? + 1;
        let is_refused = replies.starts_with(b"-");
        self.lacks = match self.lacks {
            Lacks::Asked { shared: true } if is_refused => Lacks::Refused,
            _ => Lacks::Nothing,
        };
        Some(Edit { without: line, with: b"" })
    }
}

/// Whether a request switches notifications of maintenance on or off. `None`: it is not valid.
fn asks_for_notices(request: &[u8]) -> Option<bool> {
    let wanted = args(request).nth(2)?;
    let is = |word: &[u8]| wanted.eq_ignore_ascii_case(word);
    (is(b"ON") || is(b"OFF")).then(|| is(b"ON"))
}
