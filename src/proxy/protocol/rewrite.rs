//! The few requests that the proxy adds or replaces, so that a client sees no difference from a
//! direct connection.

use hive_resp::{Request, args};

use super::effects::request_effect;
use super::{ProtocolState, ReplyMode, SessionState, split_requests};
use crate::commands::CommandEffect;

/// Sent before `WAIT`, so that it includes the writes that the session made on other connections.
///
/// Redis remembers for each connection the replication offset of its last write. Redis 8 and Valkey
/// update it only for commands that are replicated. `SWAPDB 0 0` is replicated, and changes
/// nothing.
pub const WAIT_BARRIER_REQUEST: &[u8] = b"*3\r\n$6\r\nSWAPDB\r\n$1\r\n0\r\n$1\r\n0\r\n";
/// Replaces CLIENT CAPA, so that Valkey does not redirect the client. Valkey ignores the unknown
/// capability `-`.
const EMPTY_CAPA_REQUEST: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$4\r\nCAPA\r\n$1\r\n-\r\n";
/// The proxy's reply to CLIENT MAINT_NOTIFICATIONS. Redis would refuse the command, and clients
/// that require notifications would then disconnect.
pub const OWN_REPLY: &[u8] = b"+OK\r\n";
/// Replaces CLIENT MAINT_NOTIFICATIONS if the proxy does not accept it. Redis answers with an error.
const REFUSE_NOTIFICATIONS_REQUEST: &[u8] = b"*2\r\n$6\r\nCLIENT\r\n$19\r\nMAINT_NOTIFICATIONS\r\n";

/// A change that the proxy makes to the stream, directly after the bytes that may be forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewrite {
    /// How many bytes are dropped.
    pub remove: usize,
    /// What is sent in their place.
    pub insert: &'static [u8],
}

impl Rewrite {
    /// Whether a request is dropped, and the caller has to treat [`OWN_REPLY`] as the next data of
    /// the master.
    pub fn is_answered_by_proxy(self) -> bool {
        self.insert.is_empty()
    }
}

/// Whether `WAIT` needs [`WAIT_BARRIER_REQUEST`] first, because the session has written on another
/// connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WaitBarrier {
    #[default]
    NotNeeded,
    /// The session wrote on an earlier master. The current master has those writes, but its
    /// replicas may still be receiving them.
    NeededAfterMove,
    /// The session wrote on a pooled connection.
    NeededAfterSharedWrite,
    /// [`WAIT_BARRIER_REQUEST`] was sent, and its reply is outstanding. `shared` is whether writes
    /// on a pooled connection made it necessary.
    Sent { shared: bool },
    /// The master has refused [`WAIT_BARRIER_REQUEST`] after writes on a pooled connection. A
    /// `WAIT` would ignore those writes, and could count replicas that lack them.
    Refused,
}

impl SessionState {
    /// Makes Redis refuse a CLIENT MAINT_NOTIFICATIONS that the proxy would have accepted.
    pub fn refuse_notifications(&mut self, rewrite: Rewrite) -> Rewrite {
        if !rewrite.is_answered_by_proxy() {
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
            // A `WAIT` may follow later, so the barrier request is also sent before CLIENT REPLY,
            // after which it could not be sent. It also precedes a login, because the next user may
            // lack the right to run it.
            WaitBarrier::NeededAfterSharedWrite => {
                matches!(effect, CommandEffect::Wait | CommandEffect::ClientReply) || is_login
            }
            _ => false,
        };
        // In a transaction the barrier would be queued. If replies are suppressed, or messages look
        // like replies, its reply could not be recognised.
        let is_unambiguous = self.reply_mode == ReplyMode::On
            && !self.replies_suppressed
            && (self.resp3 || !self.subscribed);
        is_needed && !self.sent_transaction.multi && is_unambiguous
    }

    /// What the proxy sends before this request or in its place, if anything.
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
        // In a transaction the original request is forwarded, so that Redis refuses it.
        if effect == CommandEffect::MaintNotifications
            && self.reply_mode == ReplyMode::On
            && !self.sent_transaction.multi
            && let Some(enabled) = parse_notifications_switch(request)
        {
            self.extended_mut().wants_notifications = enabled;
            self.count_request();
            return Some(Rewrite { remove: request.len(), insert: b"" });
        }
        None
    }

    /// Whether the next frame is the reply to [`WAIT_BARRIER_REQUEST`], and not a push message.
    pub(super) fn expects_barrier_reply(&self, replies: &[u8]) -> bool {
        matches!(self.wait_barrier, WaitBarrier::Sent { .. })
            && replies.first().is_some_and(|kind| *kind != b'>')
    }

    /// Removes the reply to [`WAIT_BARRIER_REQUEST`] from the start of `replies`. `None` if it is
    /// incomplete.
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

/// Whether the transaction that continues in `requests` has a `WAIT`, or may still get one. The
/// barrier request then has to precede its MULTI. Other transactions go without, because the
/// barrier is replicated, and waits while writes are paused.
pub(super) fn transaction_may_wait(requests: &[u8]) -> bool {
    split_requests(requests)
        .filter(|(scanned, _)| matches!(scanned, Request::Complete { .. }))
        .filter_map(|(_, request)| request_effect(request))
        .find(|effect| matches!(effect, CommandEffect::Exec | CommandEffect::Wait))
        != Some(CommandEffect::Exec)
}

/// Whether CLIENT MAINT_NOTIFICATIONS says ON or OFF. `None` if it says neither.
fn parse_notifications_switch(request: &[u8]) -> Option<bool> {
    let value = args(request).nth(2)?;
    let equals = |arg: &[u8]| value.eq_ignore_ascii_case(arg);
    (equals(b"ON") || equals(b"OFF")).then(|| equals(b"ON"))
}
