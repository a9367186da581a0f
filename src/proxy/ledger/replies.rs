//! The effects of replies on the session state.

use hive_resp::{HeaderCache, Replies, ReplyFrame};

use super::account::{PendingEffect, ProtocolState};
use super::foreign::first_element;
use super::kept::RetryRequest;
use super::{CloseReason, refused};
use crate::commands::{ChannelKind, SessionSetting};

/// A master that becomes a replica sends this to all blocked clients, and closes.
const UNBLOCKED_ERROR: &[u8] = b"-UNBLOCKED force unblock";
/// A replica sends these to a blocking command that would write, and to WAIT and WAITAOF.
const NOT_MASTER_ERRORS: [&[u8]; 2] = [b"-READONLY ", b"-ERR WAIT"];

/// The beginnings of subscription messages after the type byte, their lengths with the line end,
/// and the number of following elements.
const PUBSUB_MESSAGE_HEADERS: [(&[u8; 15], usize, usize); 3] = [
    (b"3\r\n$7\r\nmessage\r", 16, 2),
    (b"4\r\n$8\r\npmessage", 17, 3),
    (b"3\r\n$8\r\nsmessage", 17, 2),
];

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

/// A reply to one argument of SUBSCRIBE or UNSUBSCRIBE, or something that looks like one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SubscriptionAck {
    kind: ChannelKind,
    is_subscribe: bool,
}

/// Whether a reply starts with one of these errors; `None` if more data is needed to decide.
fn starts_with_error(errors: &[&[u8]], reply: &[u8]) -> Option<bool> {
    if errors.iter().any(|error| reply.starts_with(error)) {
        return Some(true);
    }
    (!errors.iter().any(|error| error.starts_with(reply))).then_some(false)
}

impl ProtocolState {
    /// Frames with lower numbers are replies without an effect, except for push messages.
    pub(super) fn plain_until(&self) -> u64 {
        if self.subscribed && !self.resp3 { 0 } else { self.next_tracked.0.min(self.sent) }
    }

    /// Skips replies without an effect up to this number, and subscription messages, if they are
    /// complete and of common kinds. Returns their length.
    #[inline(always)]
    pub(super) fn skip_plain_replies(
        &mut self,
        scanner: &Replies,
        input: &[u8],
        until: u64,
    ) -> usize {
        let (count, end) = scanner.skip_simple(input, until.saturating_sub(self.answered));
        self.answered += count;
        match input.get(end..) {
            Some(rest) if self.subscribed && scanner.is_at_boundary() => {
                end + self.pubsub_messages_len(rest)
            }
            _ => end,
        }
    }

    /// Length of the subscription messages at the start of the input, up to the first frame of
    /// another kind or the first incomplete one. They have no effect on the session.
    #[inline(always)]
    fn pubsub_messages_len(&self, input: &[u8]) -> usize {
        let message_kind = if self.resp3 { b'>' } else { b'*' };
        let (mut at, mut headers) = (0, HeaderCache::default());
        while let Some([first, rest @ ..]) = input.get(at..)
            && *first == message_kind
            && let Some(length) = pubsub_message_len(rest, &mut headers)
        {
            at += 1 + length;
        }
        at
    }

    /// Processes a complete frame, which starts with `lead`.
    pub(super) fn handle_frame(&mut self, frame: ReplyFrame, prefix: &[u8]) {
        let ack = parse_subscription_ack(frame, prefix);
        let is_push = frame.kind == b'>';
        if let Some(PendingEffect::Subscribe(..) | PendingEffect::Unsubscribe(..)) =
            self.front_tracked()
            && let Some(ack) = ack
        {
            return self.handle_subscription_ack(ack, frame.last_integer);
        }
        match ack {
            Some(ack) if is_push => self.update_subscriptions(ack, frame.last_integer),
            _ if is_push || self.is_resp2_message(frame, prefix) => {}
            _ => self.handle_reply(frame, prefix),
        }
    }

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
        match refused::are_all_refused(replies, self.sent - self.answered) {
            Some(true) => ReplyRefusal::Retryable,
            Some(false) => {
                if replies.starts_with(refused::READONLY_ERROR) {
                    // The client receives a reply, so the remaining requests count as executed.
                    self.retry_span = None;
                }
                ReplyRefusal::NotRefused
            }
            None => ReplyRefusal::Incomplete,
        }
    }

    /// The only outstanding request, a blocking command that is kept, was not executed.
    pub(super) fn prepare_blocking_retry(&mut self) {
        if let Some(PendingEffect::Block(retry)) = self.pop_tracked() {
            self.extended_mut().retry = retry;
        }
    }

    /// The timeout of the only outstanding request, a blocking command, has passed.
    pub(super) fn record_block_timeout(&mut self) {
        self.prepare_blocking_retry();
        self.extended_mut().retry = Some(Box::new(RetryRequest::timed_out()));
    }

    /// The outstanding requests, which are the last ones of `sent`, were not executed.
    pub(super) fn prepare_plain_retry(&mut self, sent: &[u8]) -> bool {
        let count = self.sent - self.answered;
        let Some(requests) = refused::last_retryable_requests(sent, count) else { return false };
        self.extended_mut().retry = Some(Box::new(RetryRequest::plain(requests, count)));
        self.sent = self.answered;
        true
    }

    fn handle_reply(&mut self, frame: ReplyFrame, prefix: &[u8]) {
        if self.answered == self.sent {
            return self.enter_tunnel(CloseReason::Tunnel);
        }
        if self.front_tracked().is_none() {
            self.answered += 1;
            return;
        }
        let Some(effect) = self.pop_tracked() else {
            return self.enter_tunnel(CloseReason::Tunnel);
        };
        if matches!(frame.kind, b'-' | b'!') {
            self.handle_error_reply(&effect, prefix);
        } else if self.open_transaction.multi && prefix.starts_with(b"+QUEUED\r\n") {
            self.handle_queued_reply(&effect);
        } else {
            self.apply_effect(effect, frame, prefix);
        }
        // This reply shows the exact position in the stream.
        if self.sent == self.answered && !self.mid_request {
            self.sent_transaction = self.open_transaction;
        }
    }

    fn handle_error_reply(&mut self, effect: &PendingEffect, prefix: &[u8]) {
        match effect {
            // Up to Redis 7.0 the options before an invalid one still took effect.
            PendingEffect::Hello { may_apply_partly: true, .. }
                if !prefix.starts_with(b"-NOPROTO") =>
            {
                self.pinned = true;
            }
            // Any refusal of EXEC ends the transaction.
            PendingEffect::Exec if self.open_transaction.multi => {
                self.open_transaction = Default::default()
            }
            _ => {}
        }
    }

    /// EXEC will execute it, and its reply is part of the reply to EXEC.
    fn handle_queued_reply(&mut self, effect: &PendingEffect) {
        match effect {
            PendingEffect::Set(_) | PendingEffect::Tracking { .. } | PendingEffect::Pin => {
                self.pinned = true
            }
            PendingEffect::ScriptLoad => self.has_untracked_script = true,
            PendingEffect::Block(_)
            | PendingEffect::Wait
            | PendingEffect::Scan
            | PendingEffect::Unwatch => {}
            _ => self.enter_tunnel(CloseReason::Bound),
        }
    }

    fn apply_effect(&mut self, effect: PendingEffect, frame: ReplyFrame, prefix: &[u8]) {
        match effect {
            PendingEffect::Set(values) => self.extended_mut().settings.apply(&values),
            PendingEffect::Hello { values, has_unknown_option, .. } => {
                self.pinned |= has_unknown_option;
                self.resp3 = frame.kind == b'%';
                self.extended_mut().settings.apply(&values);
            }
            PendingEffect::Multi => self.open_transaction.multi = true,
            PendingEffect::Exec | PendingEffect::Discard => {
                self.open_transaction = Default::default()
            }
            PendingEffect::Watch => self.open_transaction.watch = true,
            PendingEffect::Unwatch => self.open_transaction.watch = false,
            PendingEffect::Reset => self.apply_reset(),
            PendingEffect::Monitor => self.enter_tunnel(CloseReason::Subscribed),
            PendingEffect::Tracking { on } => self.tracking = on,
            PendingEffect::ReplyOn => self.replies_suppressed = false,
            PendingEffect::Pin => self.pinned = true,
            PendingEffect::ScriptLoad => self.apply_script_load(prefix),
            PendingEffect::Block(_) | PendingEffect::Wait => {}
            PendingEffect::Scan => self.extended_mut().cursors.record(prefix),
            PendingEffect::Subscribe(..) | PendingEffect::Unsubscribe(..) => {
                self.enter_tunnel(CloseReason::Tunnel)
            }
        }
    }

    fn apply_reset(&mut self) {
        self.open_transaction = Default::default();
        (self.replies_suppressed, self.tracking, self.subscribed, self.resp3) = Default::default();
        let extended = self.extended_mut();
        extended.wants_notifications = false;
        extended.subscriptions = Default::default();
        extended.settings.retain(&[SessionSetting::LibName, SessionSetting::LibVer]);
    }

    fn apply_script_load(&mut self, prefix: &[u8]) {
        match prefix.strip_prefix(b"$40\r\n").and_then(|sha| sha.get(..40)) {
            Some(sha) => self.record_script(sha),
            None => self.has_untracked_script = true,
        }
    }

    /// Whether this is a subscription message in RESP2, which only its first element shows.
    fn is_resp2_message(&self, frame: ReplyFrame, prefix: &[u8]) -> bool {
        let names = [&b"message"[..], b"pmessage", b"smessage"];
        self.subscribed
            && !self.resp3
            && frame.kind == b'*'
            && first_element(prefix).is_some_and(|first| names.contains(&first))
    }

    /// Processes one of the replies to the next request.
    fn handle_subscription_ack(&mut self, ack: SubscriptionAck, count: Option<i64>) {
        let before = self.subscription_count(ack.kind);
        self.update_subscriptions(ack, count);
        let remaining = match self.front_tracked() {
            Some(PendingEffect::Subscribe(kind, remaining))
                if ack == (SubscriptionAck { kind: *kind, is_subscribe: true }) =>
            {
                remaining
            }
            Some(PendingEffect::Unsubscribe(kind, remaining))
                if ack == (SubscriptionAck { kind: *kind, is_subscribe: false }) =>
            {
                if *remaining == 0 {
                    *remaining = before.max(1);
                }
                remaining
            }
            _ => return self.enter_tunnel(CloseReason::Tunnel),
        };
        *remaining -= 1;
        if *remaining == 0 {
            self.pop_tracked();
        }
    }

    /// `count`: the number of current subscriptions, either to shard channels or to channels and
    /// patterns together.
    fn update_subscriptions(&mut self, ack: SubscriptionAck, count: Option<i64>) {
        let Some(count) = count.and_then(|count| u32::try_from(count).ok()) else {
            return self.enter_tunnel(CloseReason::Tunnel);
        };
        let SubscriptionAck { kind, is_subscribe } = ack;
        let counts = &mut self.extended_mut().subscriptions;
        let others = match kind {
            ChannelKind::Plain => counts[ChannelKind::Pattern as usize],
            ChannelKind::Pattern => counts[ChannelKind::Plain as usize],
            ChannelKind::Shard => 0,
        };
        let before = counts[kind as usize];
        // One subscription more or fewer, or the same number if there was no change.
        let expected = if is_subscribe {
            [before, before.saturating_add(1)]
        } else {
            [before, before.saturating_sub(1)]
        };
        let after = count.checked_sub(others);
        match after.filter(|after| expected.contains(after)) {
            Some(after) => counts[kind as usize] = after,
            None => return self.enter_tunnel(CloseReason::Tunnel),
        }
        self.subscribed = counts.iter().any(|count| *count > 0);
    }

    fn subscription_count(&self, kind: ChannelKind) -> u32 {
        self.extended().map_or(0, |extended| extended.subscriptions[kind as usize])
    }
}

/// Length of the message that starts, after its type byte, with these bytes.
#[inline(always)]
fn pubsub_message_len(bytes: &[u8], headers: &mut HeaderCache) -> Option<usize> {
    let head = bytes.first_chunk()?;
    let (_, header_len, elements) =
        PUBSUB_MESSAGE_HEADERS.iter().find(|(message, ..)| *message == head)?;
    let rest = bytes.get(header_len - 2..)?.strip_prefix(b"\r\n")?;
    Some(header_len + headers.bulks_len(*elements, rest)?)
}

fn parse_subscription_ack(frame: ReplyFrame, prefix: &[u8]) -> Option<SubscriptionAck> {
    if !matches!(frame.kind, b'>' | b'*') {
        return None;
    }
    let (kind, is_subscribe) = match first_element(prefix)? {
        b"subscribe" => (ChannelKind::Plain, true),
        b"unsubscribe" => (ChannelKind::Plain, false),
        b"psubscribe" => (ChannelKind::Pattern, true),
        b"punsubscribe" => (ChannelKind::Pattern, false),
        b"ssubscribe" => (ChannelKind::Shard, true),
        b"sunsubscribe" => (ChannelKind::Shard, false),
        _ => return None,
    };
    Some(SubscriptionAck { kind, is_subscribe })
}
