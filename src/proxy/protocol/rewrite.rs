//! Where the data that is forwarded differs from the data that came: requests that the proxy adds or replaces.

use hive_resp::args;

use super::{ProtocolState, ReplyMode, SessionState};
use crate::commands::CommandEffect;

/// Lets `WAIT` on a connection include all earlier writes, as if they had come on it. (Redis 8 and Valkey note their
/// offset only after commands that are replicated. This one is, and changes nothing.)
pub const WAIT_BARRIER_REQUEST: &[u8] = b"*3\r\n$6\r\nSWAPDB\r\n$1\r\n0\r\n$1\r\n0\r\n";
/// Replaces a request that names capabilities. Valkey ignores unknown capabilities.
const EMPTY_CAPA_REQUEST: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$4\r\nCAPA\r\n$1\r\n-\r\n";
/// Replaces a request for notifications of maintenance, which the proxy sends. Every server answers it with `+OK`, and it
/// changes nothing, as the session has replies. After an error, clients that require notifications disconnect.
const ACCEPT_NOTIFICATIONS_REQUEST: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$5\r\nREPLY\r\n$2\r\nON\r\n";

/// Replaces such a request if not all nodes accept it. Redis refuses it.
const REFUSE_NOTIFICATIONS_REQUEST: &[u8] = b"*2\r\n$6\r\nCLIENT\r\n$19\r\nMAINT_NOTIFICATIONS\r\n";

/// A change of the data behind the bytes that may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewrite {
    /// Number of bytes that are left out.
    pub remove: usize,
    /// What is sent in their place.
    pub insert: &'static [u8],
}

/// Writes of a session that `WAIT` would not include. Redis notes their offset for each connection, and they came on
/// another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WaitBarrier {
    #[default]
    NotNeeded,
    /// Writes on an earlier master. This one has them, but its replicas may still be receiving them.
    NeededAfterMove,
    /// Writes on shared connections.
    NeededAfterSharedWrite,
    /// The same as one of these, but [`WAIT_BARRIER_REQUEST`] was sent, and its reply is outstanding.
    Sent { shared: bool },
    /// The master has refused [`WAIT_BARRIER_REQUEST`] after writes on shared connections.
    Refused,
}

impl SessionState {
    /// The same change while a node of the first release takes part. It accepts no request for notifications, and some
    /// clients that were once accepted cannot connect without them.
    pub fn refuse_notifications(&mut self, rewrite: Rewrite) -> Rewrite {
        if rewrite.insert != ACCEPT_NOTIFICATIONS_REQUEST {
            return rewrite;
        }
        self.protocol.extended_mut().wants_notifications = false;
        Rewrite { insert: REFUSE_NOTIFICATIONS_REQUEST, ..rewrite }
    }
}

impl ProtocolState {
    /// Whether [`WAIT_BARRIER_REQUEST`] has to be executed before this request.
    pub(super) fn needs_wait_barrier(&self, effect: CommandEffect, is_login: bool) -> bool {
        let is_needed = match self.wait_barrier {
            WaitBarrier::NeededAfterMove => effect == CommandEffect::Wait,
            // After the others it cannot be executed (see below), and the next user may not have the right.
            WaitBarrier::NeededAfterSharedWrite => {
                matches!(
                    effect,
                    CommandEffect::Wait | CommandEffect::Multi | CommandEffect::ClientReply
                ) || is_login
            }
            _ => false,
        };
        // In a transaction it would be queued. If replies are suppressed, or messages look like replies, its own could not
        // be told from others.
        let is_unambiguous = self.reply_mode == ReplyMode::On
            && !self.replies_suppressed
            && (self.resp3 || !self.subscribed);
        is_needed && !self.sent_transaction.multi && is_unambiguous
    }

    /// What is sent before this request or in its place.
    pub(super) fn rewrite_request(
        &mut self,
        effect: CommandEffect,
        is_login: bool,
        request: &[u8],
    ) -> Option<Rewrite> {
        if self.needs_wait_barrier(effect, is_login) {
            self.wait_barrier = WaitBarrier::Sent {
                shared: self.wait_barrier == WaitBarrier::NeededAfterSharedWrite,
            };
            return Some(Rewrite { remove: 0, insert: WAIT_BARRIER_REQUEST });
        }
        if effect == CommandEffect::ClientCapa {
            self.count_request();
            return Some(Rewrite { remove: request.len(), insert: EMPTY_CAPA_REQUEST });
        }
        // In a transaction Redis has to refuse it.
        if effect == CommandEffect::MaintNotifications
            && self.reply_mode == ReplyMode::On
            && !self.sent_transaction.multi
            && let Some(enabled) = parse_notifications_switch(request)
        {
            self.extended_mut().wants_notifications = enabled;
            self.count_request();
            return Some(Rewrite { remove: request.len(), insert: ACCEPT_NOTIFICATIONS_REQUEST });
        }
        None
    }

    /// Whether the next reply is that to [`WAIT_BARRIER_REQUEST`]. Push messages may come before it.
    pub(super) fn expects_barrier_reply(&self, replies: &[u8]) -> bool {
        matches!(self.wait_barrier, WaitBarrier::Sent { .. })
            && replies.first().is_some_and(|kind| *kind != b'>')
    }

    /// Leaves out the reply to [`WAIT_BARRIER_REQUEST`], with which this data begins. `None`: more data is needed.
    pub(super) fn consume_barrier_reply(&mut self, replies: &[u8]) -> Option<Rewrite> {
        let line_len = replies.iter().position(|byte| *byte == b'\n')? + 1;
        let is_refused = replies.starts_with(b"-");
        self.wait_barrier = match self.wait_barrier {
            WaitBarrier::Sent { shared: true } if is_refused => WaitBarrier::Refused,
            _ => WaitBarrier::NotNeeded,
        };
        Some(Rewrite { remove: line_len, insert: b"" })
    }
}

/// Whether a request switches notifications of maintenance on or off. `None`: it is not valid.
fn parse_notifications_switch(request: &[u8]) -> Option<bool> {
    let value = args(request).nth(2)?;
    let equals = |arg: &[u8]| value.eq_ignore_ascii_case(arg);
    (equals(b"ON") || equals(b"OFF")).then(|| equals(b"ON"))
}
