//! Outstanding requests, and the state of the connection.

use std::collections::VecDeque;

use super::edits::WaitBarrier;
use super::foreign::ScanCursors;
use super::kept::RetryRequest;
use super::refused::RetrySpan;
use super::settings::SessionSettings;
use super::{CloseReason, MasterChangeKind, RetryAction, settings};
use crate::commands::{ChannelKind, SessionSetting};

/// Maximum number of scripts remembered for a session: this many from `EVALSHA`, and as many from `EVAL`.
const MAX_SESSION_SCRIPTS: usize = 64;
/// Maximum number of outstanding requests whose replies have an effect.
const MAX_TRACKED_REQUESTS: usize = 2048;
/// Capacity that is kept for them.
const IDLE_TRACKED_CAPACITY: usize = 8;
/// Length of the shortest request with a reply: a letter and a line feed.
const MIN_REQUEST_BYTES: u64 = 2;
/// The number of the first request whose reply has an effect, counted from 0. No request has the highest number.
#[derive(Debug, PartialEq)]
pub(super) struct NextTracked(pub(super) u64);

impl NextTracked {
    const NONE: NextTracked = NextTracked(u64::MAX);
}

impl Default for NextTracked {
    fn default() -> NextTracked {
        NextTracked::NONE
    }
}

/// The state of a session, except for parsing.
#[derive(Debug, Default)]
pub(super) struct ProtocolState {
    /// Number of sent requests with a reply.
    pub(super) sent: u64,
    /// Number of answered requests.
    pub(super) answered: u64,
    pub(super) next_tracked: NextTracked,
    /// `None` while it would be empty.
    extended: Option<Box<ExtendedState>>,
    /// Why the protocol is no longer parsed.
    pub(super) tunnel: Option<CloseReason>,
    /// Half a request was sent.
    pub(super) mid_request: bool,
    /// Transactions begun by sent requests.
    pub(super) sent_transaction: TransactionState,
    /// Transactions begun by answered requests.
    pub(super) open_transaction: TransactionState,
    /// Which replies are suppressed.
    pub(super) reply_mode: ReplyMode,
    /// Replies may have been suppressed since the last one that shows the position in the stream.
    pub(super) replies_suppressed: bool,
    /// The session uses RESP3.
    pub(super) resp3: bool,
    pub(super) subscribed: bool,
    pub(super) tracking: bool,
    pub(super) pinned: bool,
    pub(super) used_wait: bool,
    /// A script was used that could not be remembered.
    pub(super) has_untracked_script: bool,
    pub(super) moved: bool,
    pub(super) wait_barrier: WaitBarrier,
    /// The last released bytes, if they are complete requests whose replies have no effect.
    pub(super) retry_span: Option<RetrySpan>,
}

/// An open transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TransactionState {
    pub(super) multi: bool,
    pub(super) watch: bool,
}

/// Which replies are suppressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Skip,
    Off,
    /// QUIT was sent: the master executes nothing after it.
    Quit,
}

/// State that few sessions have, or only for a short time.
#[derive(Debug, Default)]
pub(super) struct ExtendedState {
    /// In the order of the requests.
    tracked: VecDeque<TrackedRequest>,
    /// Size of the values in `specials`.
    tracked_bytes: usize,
    pub(super) settings: SessionSettings,
    pub(super) scripts: Vec<[u8; 40]>,
    pub(super) eval_scripts: Vec<[u8; 40]>,
    pub(super) cursors: ScanCursors,
    /// A request that the old master did not execute.
    pub(super) retry: Option<Box<RetryRequest>>,
    /// Subscriptions to each of [`ChannelKind`].
    pub(super) subscriptions: [u32; 3],
    /// The client asked for notifications of maintenance.
    pub(super) wants_notifications: bool,
    /// Replies to the requests from this number to before that one wait for copies.
    pub(super) sync_range: (u64, u64),
}

/// A request whose reply has an effect.
#[derive(Debug)]
struct TrackedRequest {
    number: u64,
    effect: PendingEffect,
}

/// The effect of such a request, if its reply confirms it.
#[derive(Debug)]
pub(super) enum PendingEffect {
    Set(SessionSettings),
    /// `doubtful`: even with an error as its reply, it may have taken effect in part. `unknown`: if it succeeds, it does
    /// more than is known.
    Hello {
        values: SessionSettings,
        may_apply_partly: bool,
        has_unknown_option: bool,
    },
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Reset,
    /// This many replies follow.
    Subscribe(ChannelKind, u32),
    /// This many replies follow; 0: one for each current subscription, but at least one.
    Unsubscribe(ChannelKind, u32),
    Monitor,
    Tracking {
        on: bool,
    },
    ReplyOn,
    Pin,
    ScriptLoad,
    /// With the request, if it can be sent to another master.
    Block(Option<Box<RetryRequest>>),
    /// WAIT or WAITAOF.
    Wait,
    Scan,
}

impl TransactionState {
    pub(super) fn is_active(self) -> bool {
        self.multi || self.watch
    }
}

impl ProtocolState {
    pub(super) fn extended(&self) -> Option<&ExtendedState> {
        self.extended.as_deref()
    }

    pub(super) fn settings(&self) -> Option<&SessionSettings> {
        self.extended().map(|extended| &extended.settings)
    }

    pub(super) fn extended_mut(&mut self) -> &mut ExtendedState {
        self.extended.get_or_insert_default()
    }

    /// Stops parsing, and forgets all other state, passwords first.
    pub(super) fn enter_tunnel(&mut self, reason: CloseReason) {
        *self = ProtocolState { tunnel: self.tunnel.or(Some(reason)), ..ProtocolState::default() };
    }

    /// Counts a sent request.
    #[inline]
    pub(super) fn count_request(&mut self) {
        match self.reply_mode {
            ReplyMode::On => self.sent += 1,
            ReplyMode::Skip => self.reply_mode = ReplyMode::On,
            ReplyMode::Off | ReplyMode::Quit => {}
        }
    }

    /// Counts a sent request whose reply has an effect. It must have a reply.
    pub(super) fn push_tracked(&mut self, effect: PendingEffect) {
        let number = self.sent;
        self.count_request();
        debug_assert!(self.sent > number, "it gets a reply");
        let bytes = effect.value_bytes();
        let extended = self.extended_mut();
        extended.tracked.push_back(TrackedRequest { number, effect });
        extended.tracked_bytes += bytes;
        if extended.tracked.len() > MAX_TRACKED_REQUESTS {
            return self.enter_tunnel(CloseReason::Bound);
        }
        if extended.tracked_bytes + extended.settings.len() > settings::MAX_SETTINGS_BYTES {
            return self.enter_tunnel(CloseReason::Bound);
        }
        self.next_tracked.0 = self.next_tracked.0.min(number);
    }

    /// The next request to be answered, if its reply has an effect and is not complete.
    pub(super) fn front_tracked(&mut self) -> Option<&mut PendingEffect> {
        if self.next_tracked.0 != self.answered {
            return None;
        }
        self.extended.as_mut()?.tracked.front_mut().map(|request| &mut request.effect)
    }

    /// The reply to [`Self::front_tracked`] is complete.
    pub(super) fn pop_tracked(&mut self) -> Option<PendingEffect> {
        let tracked = &mut self.extended.as_mut()?.tracked;
        let effect = tracked.pop_front()?.effect;
        self.next_tracked =
            tracked.front().map_or(NextTracked::NONE, |next| NextTracked(next.number));
        if tracked.is_empty() && tracked.capacity() > IDLE_TRACKED_CAPACITY {
            *tracked = VecDeque::new();
        }
        self.answered += 1;
        self.extended_mut().tracked_bytes -= effect.value_bytes();
        Some(effect)
    }

    /// Whether every request gets its reply, and the protocol is parsed.
    pub(super) fn expects_all_replies(&self) -> bool {
        self.tunnel.is_none() && self.reply_mode == ReplyMode::On && !self.replies_suppressed
    }

    /// Whether a blocking request is outstanding, possibly among others.
    pub(super) fn has_blocking_request(&self) -> bool {
        let mut tracked = self.extended().into_iter().flat_map(|extended| &extended.tracked);
        tracked
            .any(|request| matches!(request.effect, PendingEffect::Block(_) | PendingEffect::Wait))
    }

    /// Whether exactly one request is outstanding, and it is a blocking command.
    pub(super) fn is_blocked(&self) -> bool {
        let front = self.extended().and_then(|extended| extended.tracked.front());
        self.sent == self.answered + 1
            && self.next_tracked.0 == self.answered
            && front.is_some_and(|request| matches!(request.effect, PendingEffect::Block(_)))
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
    pub(super) fn is_blocked_retryable(&self) -> bool {
        let front = self.extended().and_then(|extended| extended.tracked.front());
        self.is_blocked()
            && front.is_some_and(|request| matches!(request.effect, PendingEffect::Block(Some(_))))
    }

    /// Whether the next replies may be withheld from the client.
    pub(super) fn may_be_retried(&self) -> bool {
        self.may_be_refused() || self.is_blocked_retryable()
    }

    /// The same for requests that do not block. Replies to requests before the last released ones
    /// need not be withheld.
    pub(super) fn may_be_refused(&self) -> bool {
        let outstanding = self.sent - self.answered;
        let max_requests = |span: RetrySpan| span.len() as u64 / MIN_REQUEST_BYTES;
        outstanding > 0 && self.retry_span.is_some_and(|span| outstanding <= max_requests(span))
    }

    /// Whether every request gets one reply without an effect, and the session can continue on
    /// another master.
    pub(super) fn is_plain(&self) -> bool {
        self.next_tracked == NextTracked::NONE
            && !self.mid_request
            && self.reply_mode == ReplyMode::On
            && !self.replies_suppressed
            && !self.sent_transaction.is_active()
            && !self.open_transaction.is_active()
            && self.tunnel.is_none()
            && !(self.subscribed || self.tracking || self.pinned || self.has_untracked_script)
    }

    /// Whether the old master did not execute a request, which is kept.
    fn has_pending_retry(&self) -> bool {
        self.extended().is_some_and(|extended| extended.retry.is_some())
    }

    /// As [`super::SessionState::take_retry`].
    pub(super) fn take_retry(&mut self, now: u64) -> Option<RetryAction> {
        let mut retry = self.extended.as_mut()?.retry.take()?;
        if !retry.update_timeout(now) {
            return Some(RetryAction::TimeoutReply(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" }));
        }
        let request = retry.request().to_vec();
        if retry.plain_count() == 0 {
            self.push_tracked(PendingEffect::Block(Some(retry)));
        } else {
            self.sent += retry.plain_count();
        }
        Some(RetryAction::Resend(request))
    }

    /// As [`super::SessionState::mark_moved`].
    pub(super) fn mark_moved(&mut self) {
        (self.moved, self.retry_span, self.wait_barrier) =
            (true, None, WaitBarrier::NeededAfterMove);
        if let Some(extended) = &mut self.extended {
            extended.cursors.clear();
        }
    }

    /// Remembers a script by its SHA-1, if the argument is one.
    pub(super) fn record_script(&mut self, sha: &[u8]) {
        let Ok(mut sha) = <[u8; 40]>::try_from(sha) else { return };
        if !sha.iter().all(u8::is_ascii_hexdigit) {
            return;
        }
        sha.make_ascii_lowercase();
        let ExtendedState { scripts, eval_scripts, .. } = self.extended_mut();
        if !scripts.contains(&sha) {
            if scripts.len() < MAX_SESSION_SCRIPTS {
                scripts.push(sha);
                eval_scripts.retain(|other| *other != sha);
            } else {
                self.has_untracked_script = true;
            }
        }
    }

    /// As [`super::SessionState::record_eval_script`].
    pub(super) fn record_eval_script(&mut self, sha: [u8; 40]) {
        let ExtendedState { scripts, eval_scripts, .. } = self.extended_mut();
        if scripts.contains(&sha) || eval_scripts.contains(&sha) {
            return;
        }
        if eval_scripts.len() == MAX_SESSION_SCRIPTS {
            eval_scripts.remove(0);
        }
        eval_scripts.push(sha);
    }

    /// As [`super::SessionState::check_move`].
    pub(super) fn check_move(&self, change: MasterChangeKind) -> Result<(), CloseReason> {
        let is_failover = change == MasterChangeKind::Failover;
        let reasons = [
            (self.mid_request, CloseReason::HalfRequest),
            (
                self.open_transaction.is_active() || self.sent_transaction.is_active(),
                CloseReason::Transaction,
            ),
            (self.subscribed, CloseReason::Subscribed),
            (self.tracking, CloseReason::Tracking),
            (self.pinned || self.replies_suppressed, CloseReason::Bound),
            (self.is_blocked(), CloseReason::Blocked),
            // After QUIT the client waits for the end of the connection.
            (
                self.sent != self.answered || self.reply_mode == ReplyMode::Quit,
                CloseReason::Outstanding,
            ),
            (is_failover && self.has_pending_retry(), CloseReason::Outstanding),
            (is_failover && self.used_wait, CloseReason::Waited),
            (self.has_untracked_script, CloseReason::Script),
        ];
        let blocker = self.tunnel.or_else(|| Some(reasons.iter().find(|(applies, _)| *applies)?.1));
        blocker.map_or(Ok(()), Err)
    }
}

impl ExtendedState {
    /// The outstanding requests whose replies have an effect.
    pub(super) fn tracked(&self) -> impl Iterator<Item = &PendingEffect> {
        self.tracked.iter().map(|request| &request.effect)
    }
}

impl PendingEffect {
    /// Whether its reply may change the user.
    pub(super) fn is_login(&self) -> bool {
        match self {
            PendingEffect::Set(values) | PendingEffect::Hello { values, .. } => {
                values.contains(SessionSetting::Auth)
            }
            _ => false,
        }
    }

    /// Size of its values.
    fn value_bytes(&self) -> usize {
        match self {
            PendingEffect::Set(values) | PendingEffect::Hello { values, .. } => values.len(),
            _ => 0,
        }
    }
}
