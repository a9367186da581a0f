//! The state of a session, as far as the bytes that pass reveal it: which replies are outstanding,
//! and what the client has set. This module does no I/O.
//!
//! [`SessionState`] inspects all data before it is forwarded, and *releases* the bytes that may be
//! sent now. It also decides whether the session can continue on another master
//! (docs/reference/sessions.md, "Sessions"). A session whose protocol cannot be followed, such as
//! TLS, becomes a *tunnel*: its bytes are forwarded without parsing, and it cannot move.
//!
//! A *plain* request, such as GET or SET, gets one reply and leaves nothing behind in the
//! connection. It is only counted, in this file. `effects.rs` tracks all other requests,
//! `client_settings.rs` stores what they set, `retry.rs` repeats refused requests, `rewrite.rs` has
//! the requests that the proxy adds, and `confirmation.rs` decides which replies wait for replicas.

mod client_settings;
mod confirmation;
mod effects;
mod retry;
mod rewrite;

use std::collections::VecDeque;
use std::num::NonZeroU64;

use client_settings::SessionSettings;
pub(crate) use client_settings::SetupRequests;
use confirmation::WaitRule;
pub(crate) use confirmation::unconfirmed_errors;
pub use effects::script_texts;
use effects::{ScanCursors, TrackedRequest, is_login_request, request_effect};
use hive_election_api::string_enum;
use hive_resp::{Replies, Reply, Request, Requests};
pub use retry::RetryAction;
use retry::{ReplyRefusal, RetryRequest};
pub use rewrite::{OWN_REPLY, Rewrite, WAIT_BARRIER_REQUEST};
use rewrite::{WaitBarrier, transaction_may_wait};

use crate::clients::ClientState;
use crate::commands;
use crate::commands::{CommandEffect, SessionSetting};
use crate::script_cache::ScriptSha;

/// The first byte of TLS: the type of a handshake record.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// Settings that pooled connections do not have, so a session with one of them cannot use the pool.
const PINNING_SETTINGS: [SessionSetting; 2] = [SessionSetting::NoEvict, SessionSetting::NoTouch];

/// The state of one session. It is small, because every idle session has one.
#[derive(Debug, Default)]
pub struct SessionState {
    request_scanner: Requests,
    reply_scanner: Replies,
    /// How many bytes of an incomplete request are held back. They are already parsed, and the
    /// caller passes them again at the start of the next input.
    buffered: u32,
    /// The worker is low on memory, so incomplete requests are forwarded early.
    low_memory: bool,
    last_replies: LastReplies,
    /// How many of the session's scripts were already reported, so that they get loaded into the
    /// replicas that may become the next master.
    reported_scripts: u8,
    /// The next request waits until all earlier ones are answered.
    request_deferred: bool,
    protocol: ProtocolState,
}

/// What the last call of [`SessionState::inspect_replies`] has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastReplies {
    #[default]
    Other,
    /// The replies were only the timeout of a blocking command, and arrived during a switchover.
    BlockTimeout,
    Error,
}

/// What to do with bytes from the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestDecision {
    /// How many bytes of the input may be sent now: complete requests, and the beginning of a large
    /// one. The caller keeps the remaining bytes, and passes them again in front of the next data.
    /// An incomplete request is held back up to 1 MiB if it changes the session's state, and
    /// otherwise below 64 KiB.
    pub released: usize,
    /// Bytes of the current value that are still to come. They need no parsing, so the caller may
    /// splice them, and report them with [`SessionState::skip_request_body`].
    pub body_remaining: u64,
    /// The request after the released bytes must not be sent to this master, so the session ends.
    pub cut: Option<CloseReason>,
    /// Where the first request with the text of a script starts. [`script_texts`] finds the texts
    /// in the released bytes from there on.
    pub first_script_at: Option<usize>,
    /// The released bytes are complete requests that leave no state in the connection, such as GET
    /// or SET. If the caller stores them ([`SessionState::set_retry_span`]), they can be sent to
    /// the next master when the old master refuses them in a switchover.
    pub retryable: bool,
    /// The proxy has to insert a request of its own after the released bytes, possibly in place of
    /// the client's next request. The caller applies this change, and passes the remaining input
    /// again.
    pub rewrite: Option<Rewrite>,
}

/// What to do with bytes from the master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplyDecision {
    /// How many bytes of the input may be sent to the client now. The caller keeps the remaining
    /// bytes, and passes them again in front of the next data. Bytes are held back while they may
    /// be the start of the `-READONLY` or `-UNBLOCKED` errors with which a demoted master refuses
    /// requests, because the client must not see such a refusal.
    pub released: usize,
    /// Bytes of the current value that are still to come. The caller may splice them, and report
    /// them with [`SessionState::skip_reply_body`].
    pub body_remaining: u64,
    /// The input after the released bytes shows that the master, demoted in a switchover, did not
    /// execute the outstanding requests. The client does not get these errors, and nothing more is
    /// read from this master. [`SessionState::take_retry`] returns the requests for the next
    /// master. Unless they are a blocking command, call [`SessionState::prepare_retry`] first.
    pub not_executed: bool,
    /// After the released bytes, the master has dropped a blocking command because it is no longer
    /// the master. The command cannot be repeated, so the session ends.
    pub cut: Option<CloseReason>,
    /// The input is only the timeout of a blocking command, during a switchover. It shows no data,
    /// so it does not stop the session from moving.
    pub block_timed_out: bool,
    /// The released bytes are followed by the reply to a request that the proxy has added. The
    /// caller removes that reply, and passes the remaining input again.
    pub rewrite: Option<Rewrite>,
}

string_enum! {
    /// Why a session is closed instead of moved. The words are labels of a metric.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum CloseReason {
        /// The next master may lack data that this session has seen.
        Stale = "stale",
        /// A reply was outstanding when the master was lost, or did not arrive in time.
        Outstanding = "outstanding",
        /// Half a request had been forwarded.
        HalfRequest = "half_request",
        /// A blocking command was waiting and cannot be sent again.
        Blocked = "blocked",
        /// The session was in MULTI, or had used WATCH.
        Transaction = "transaction",
        /// The session had a subscription, or had sent MONITOR.
        Subscribed = "subscribed",
        /// The session used client-side caching, whose invalidations the next master would not
        /// send.
        Tracking = "tracking",
        /// The session had used WAIT or WAITAOF before a failover, or its WAIT could not have
        /// included its earlier writes.
        Waited = "waited",
        /// The session uses a script that no node knows.
        Script = "script",
        /// The session referred to something of the old master: a client id, or a SCAN cursor.
        Foreign = "foreign",
        /// A command changed the connection in a way that cannot be repeated.
        Bound = "bound",
        /// The protocol is not RESP (such as TLS), or could not be parsed.
        Tunnel = "tunnel",
        /// The new master refused the settings of the session, or was too slow.
        Refused = "refused",
        /// Sessions are never moved (`--move-sessions off`).
        Off = "off",
    }
}

/// How the master changed. The table in docs/reference/sessions.md, shows which sessions
/// continue after each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChangeKind {
    /// The new master has every write that the old one acknowledged.
    Switchover,
    /// The master failed, so its last writes may be lost.
    Failover,
}

impl SessionState {
    /// Inspects data from the client before it is sent. The released bytes count as sent from now
    /// on. `now` is in milliseconds of any steady clock.
    #[inline]
    pub fn inspect_requests(&mut self, input: &[u8], now: u64) -> RequestDecision {
        // Fast path: the input has only complete plain requests.
        let is_simple = self.buffered == 0 && self.protocol.is_plain();
        let released = if is_simple { self.release_plain(input) } else { 0 };
        if is_simple && released == input.len() {
            self.request_deferred = false;
            return RequestDecision { released, retryable: true, ..RequestDecision::default() };
        }
        self.release_requests(input, released, now, |_| false)
    }

    /// Inspects data from the client while clients are held for a switchover. Releases only the
    /// rest of a request or transaction that has begun, and no new request.
    pub fn inspect_held_requests(&mut self, input: &[u8], now: u64) -> RequestDecision {
        self.release_requests(input, 0, now, |state| !state.is_mid_request_or_transaction())
    }

    /// Releases complete requests, and the beginning of a large one, until `should_stop` is true.
    /// The first `released` bytes are already counted.
    #[inline(never)]
    fn release_requests(
        &mut self,
        input: &[u8],
        released: usize,
        now: u64,
        should_stop: impl Fn(&SessionState) -> bool,
    ) -> RequestDecision {
        let mut decision = RequestDecision { released, ..RequestDecision::default() };
        let was_mid_request = self.protocol.mid_request;
        self.request_deferred = false;
        let mut parsed = released + self.buffered as usize;
        debug_assert!(parsed <= input.len(), "the input starts with the held-back bytes");
        parsed = parsed.min(input.len());
        while parsed < input.len() && self.protocol.tunnel.is_none() && !should_stop(self) {
            let plain_len = self.release_plain(&input[parsed..]);
            if plain_len > 0 {
                parsed += plain_len;
                decision.released = parsed;
                continue;
            }
            let is_tls =
                input[decision.released] == TLS_HANDSHAKE_BYTE && !self.protocol.mid_request;
            if is_tls {
                self.protocol.enter_tls_tunnel(input);
                break;
            }
            let outcome = match self.request_scanner.next(&input[parsed..]) {
                Request::Complete { end } => {
                    parsed += end;
                    let request = &input[decision.released..parsed];
                    let is_continuation = std::mem::take(&mut self.protocol.mid_request);
                    // There is no effect to record for an empty request, or for the end of a
                    // request that is forwarded in parts: its effect was recorded with its first
                    // part.
                    let effect = if is_continuation { None } else { request_effect(request) };
                    if let Some(effect) = effect {
                        let is_login = is_login_request(effect, request);
                        let may_wait = effect == CommandEffect::Multi
                            && self.has_written_shared()
                            && transaction_may_wait(&input[parsed..]);
                        let leads_to = if may_wait { CommandEffect::Wait } else { effect };
                        self.request_deferred = self.must_defer(leads_to, is_login);
                        if !self.request_deferred {
                            decision.rewrite =
                                self.protocol.rewrite_request(leads_to, is_login, request);
                        }
                        if self.request_deferred || decision.rewrite.is_some() {
                            parsed = decision.released;
                            break;
                        }
                        self.protocol.handle_request(effect, request, now).map(Some)
                    } else {
                        Ok(Some(false))
                    }
                }
                Request::Partial { body_remaining } => {
                    (parsed, decision.body_remaining) = (input.len(), body_remaining);
                    self.release_partial(&input[decision.released..], body_remaining)
                }
                Request::Invalid => {
                    self.protocol.enter_tunnel(CloseReason::Tunnel);
                    break;
                }
            };
            match outcome {
                Ok(Some(has_script)) => {
                    decision.first_script_at =
                        decision.first_script_at.or(has_script.then_some(decision.released));
                    decision.released = parsed;
                }
                Ok(None) => decision.body_remaining = 0,
                Err(reason) => {
                    decision.cut = Some(reason);
                    break;
                }
            }
        }
        if self.protocol.tunnel.is_some() {
            (parsed, decision.released, decision.body_remaining) = (input.len(), input.len(), 0);
            self.protocol.check_feed_requests(input, was_mid_request);
        }
        decision.retryable = !was_mid_request
            && decision.cut.is_none()
            && decision.rewrite.is_none()
            && self.protocol.is_plain();
        // At most about 1 MiB is held back, so the number always fits.
        self.buffered = u32::try_from(parsed - decision.released).unwrap_or(u32::MAX);
        decision
    }

    /// Fast path: releases the complete plain requests at the start of the input, and returns their
    /// length.
    #[inline(always)]
    fn release_plain(&mut self, input: &[u8]) -> usize {
        if self.protocol.reply_mode != ReplyMode::On {
            return 0;
        }
        let (count, bytes) = self.request_scanner.skip_plain(input, commands::is_plain_command);
        self.protocol.sent += count;
        bytes
    }

    fn release_partial(
        &mut self,
        partial: &[u8],
        body_remaining: u64,
    ) -> Result<Option<bool>, CloseReason> {
        if self.protocol.mid_request {
            return Ok(Some(false));
        }
        let outcome =
            self.protocol.handle_partial_request(partial, body_remaining, self.low_memory)?;
        self.protocol.mid_request = outcome.is_some() && self.protocol.tunnel.is_none();
        Ok(outcome)
    }

    /// Whether this request has to wait until all earlier requests are answered, including those
    /// that the proxy has added. A login waits because Redis 8 does not answer a refused login if
    /// it has another reply to send. Replies could then no longer be matched to requests. A request
    /// that the proxy answers itself waits, so that its reply is the next one.
    fn must_defer(&self, effect: CommandEffect, is_login: bool) -> bool {
        matches!(self.protocol.wait_barrier, WaitBarrier::Sent { .. })
            || (self.outstanding() > 0
                && (is_login
                    || effect == CommandEffect::MaintNotifications
                    || self.protocol.needs_wait_barrier(effect, is_login)))
    }

    /// Records bytes of a request that were forwarded without parsing.
    pub fn skip_request_body(&mut self, bytes: u64) {
        if self.protocol.tunnel.is_none() && self.request_scanner.skip_body(bytes) {
            self.protocol.mid_request = false;
        }
    }

    /// While memory is low, only a few hundred bytes of an incomplete request are held back. A
    /// larger request that changes the session's state then cannot be tracked, so the session is no
    /// longer parsed and cannot move to another master.
    pub fn set_low_memory(&mut self, low_memory: bool) {
        self.low_memory = low_memory;
    }

    /// Records where the caller has stored the bytes that were released last, or `None` if they
    /// cannot be sent again.
    #[inline]
    pub fn set_retry_span(&mut self, span: Option<RetrySpan>) {
        self.protocol.retry_span = span;
    }

    /// Inspects data from the master before it is forwarded. `held` is set during a switchover,
    /// when requests that the old master refuses can be sent to the next one.
    pub fn inspect_replies(&mut self, input: &[u8], held: bool) -> ReplyDecision {
        let block_timed_out = held && self.is_block_timeout(input);
        self.last_replies =
            if block_timed_out { LastReplies::BlockTimeout } else { LastReplies::Other };
        let protocol = &mut self.protocol;
        let (mut at, mut plain_until) = (0, protocol.plain_until());
        while protocol.tunnel.is_none() {
            // During a switchover any reply may be the error of a demoted master, so the fast path,
            // which skips replies without checking them, is not used.
            if !held {
                at += protocol.skip_plain_replies(&self.reply_scanner, &input[at..], plain_until);
            }
            let rest = &input[at..];
            if rest.is_empty() && at > 0 {
                break;
            }
            if self.reply_scanner.is_at_boundary() {
                let stop = ReplyDecision { released: at, ..ReplyDecision::default() };
                if protocol.expects_barrier_reply(rest) {
                    return ReplyDecision { rewrite: protocol.consume_barrier_reply(rest), ..stop };
                }
                match protocol.classify_refusal(rest, held) {
                    ReplyRefusal::NotRefused => {}
                    ReplyRefusal::Incomplete => return stop,
                    ReplyRefusal::Retryable => {
                        if !protocol.may_be_refused() {
                            protocol.prepare_blocking_retry();
                        }
                        return ReplyDecision { not_executed: true, ..stop };
                    }
                    ReplyRefusal::NotRetryable => {
                        return ReplyDecision { cut: Some(CloseReason::Blocked), ..stop };
                    }
                }
            }
            match self.reply_scanner.next(rest) {
                Reply::Complete { end, frame } => {
                    if frame.kind == b'-' {
                        self.last_replies = LastReplies::Error;
                    }
                    at += end;
                    if frame.kind != b'>' && protocol.answered < plain_until {
                        protocol.answered += 1;
                    } else {
                        protocol.handle_frame(frame, self.reply_scanner.prefix(&rest[..end]));
                        plain_until = protocol.plain_until();
                    }
                }
                Reply::Partial { body_remaining } => {
                    return ReplyDecision {
                        released: input.len(),
                        body_remaining,
                        block_timed_out,
                        ..ReplyDecision::default()
                    };
                }
                Reply::Invalid => protocol.enter_tunnel(CloseReason::Tunnel),
            }
        }
        ReplyDecision { released: input.len(), block_timed_out, ..ReplyDecision::default() }
    }

    /// Records bytes of a reply that were forwarded without parsing.
    pub fn skip_reply_body(&mut self, bytes: u64) {
        if self.protocol.tunnel.is_some() {
            return;
        }
        if let Some(frame) = self.reply_scanner.skip_body(bytes) {
            self.protocol.handle_frame(frame, self.reply_scanner.prefix(&[]));
        }
    }

    /// Whether this session can continue on another master after this kind of change.
    ///
    /// # Errors
    ///
    /// The first reason why it cannot.
    pub fn check_move(&self, change: MasterChangeKind) -> Result<(), CloseReason> {
        let protocol = &self.protocol;
        let has_retry = || protocol.extended().is_some_and(|extended| extended.retry.is_some());
        let is_failover = change == MasterChangeKind::Failover;
        let reasons = [
            (protocol.mid_request, CloseReason::HalfRequest),
            (
                protocol.open_transaction.is_active() || protocol.sent_transaction.is_active(),
                CloseReason::Transaction,
            ),
            (protocol.subscribed, CloseReason::Subscribed),
            (protocol.tracking, CloseReason::Tracking),
            (protocol.pinned || protocol.replies_suppressed, CloseReason::Bound),
            (protocol.is_blocked(), CloseReason::Blocked),
            // After QUIT the client waits for the end of the connection, as if a reply were
            // outstanding.
            (
                protocol.sent != protocol.answered || protocol.reply_mode == ReplyMode::Quit,
                CloseReason::Outstanding,
            ),
            (is_failover && has_retry(), CloseReason::Outstanding),
            (is_failover && protocol.used_wait, CloseReason::Waited),
            (protocol.has_untracked_script, CloseReason::Script),
        ];
        if let Some(reason) =
            protocol.tunnel.or_else(|| Some(reasons.iter().find(|(applies, _)| *applies)?.1))
        {
            return Err(reason);
        }
        // The timeout of a blocking command does not update the time of the session's last reply,
        // which decides whether the session may move. That is only safe if the change is a
        // switchover.
        if self.last_replies == LastReplies::BlockTimeout && is_failover {
            return Err(CloseReason::Stale);
        }
        // With no request outstanding, an incomplete frame is half of a push message.
        if self.reply_scanner.is_at_boundary() { Ok(()) } else { Err(CloseReason::Outstanding) }
    }

    /// Records that the session continues on another master, and forgets what belonged to the old
    /// one, such as SCAN cursors. The session keeps its settings, and any request that
    /// [`SessionState::take_retry`] has to repeat.
    pub fn mark_moved(&mut self) {
        self.protocol.moved = true;
        self.protocol.retry_span = None;
        self.protocol.wait_barrier = WaitBarrier::NeededAfterMove;
        if let Some(extended) = &mut self.protocol.extended {
            extended.cursors = ScanCursors::default();
        }
        self.reported_scripts = 0;
    }

    /// Whether the session's plain requests behave the same on any connection that was set up with
    /// [`SessionState::pool_setup`].
    pub(crate) fn is_poolable(&self) -> bool {
        let is_pinned = self
            .protocol
            .settings()
            .is_some_and(|it| PINNING_SETTINGS.iter().any(|setting| it.contains(*setting)));
        self.protocol.is_plain() && !is_pinned
    }

    /// Records a write on a pooled connection, which a later `WAIT` on another connection would
    /// miss.
    pub fn record_shared_write(&mut self) {
        self.protocol.wait_barrier = WaitBarrier::NeededAfterSharedWrite;
    }

    /// Whether the session has written on a pooled connection, and a `WAIT` would still miss that
    /// write because [`WAIT_BARRIER_REQUEST`] has not been sent since.
    pub(crate) fn has_written_shared(&self) -> bool {
        self.protocol.wait_barrier == WaitBarrier::NeededAfterSharedWrite
    }

    /// Number of sent requests that get a reply.
    pub(crate) fn sent(&self) -> u64 {
        self.protocol.sent
    }

    #[inline]
    pub(crate) fn answered(&self) -> u64 {
        self.protocol.answered
    }

    #[inline]
    pub(crate) fn outstanding(&self) -> u64 {
        self.protocol.sent.saturating_sub(self.protocol.answered)
    }

    /// Whether a switchover can proceed without waiting for this session: no reply is outstanding
    /// except to a blocking command, and no request or transaction is half done.
    pub fn is_idle(&self) -> bool {
        let protocol = &self.protocol;
        let is_answered = protocol.sent == protocol.answered || protocol.is_blocked();
        // A tunnel is not parsed, so its outstanding replies are unknown. It counts as idle,
        // because it cannot move to the next master anyway.
        protocol.tunnel.is_some()
            || (is_answered
                && !self.is_mid_request_or_transaction()
                && self.reply_scanner.is_at_boundary())
    }

    /// Whether the master has read and answered every complete request, so that closing the
    /// connection loses nothing.
    pub(crate) fn is_answered(&self) -> bool {
        let protocol = &self.protocol;
        protocol.expects_all_replies()
            && protocol.sent <= protocol.answered + u64::from(protocol.mid_request)
            && self.buffered == 0
    }

    /// Whether exactly one request is outstanding, and it is a blocking command.
    pub(crate) fn is_blocked(&self) -> bool {
        self.protocol.is_blocked()
    }

    /// Whether the master has to learn at once that the client has closed, because it would
    /// otherwise keep waiting for the rest of a request, or pop an element for a blocked client.
    pub(crate) fn needs_eof_forwarded(&self) -> bool {
        self.protocol.mid_request || self.buffered > 0 || self.protocol.has_blocking_request()
    }

    /// Whether the master closes because the client sent QUIT.
    pub(crate) fn has_quit(&self) -> bool {
        self.protocol.reply_mode == ReplyMode::Quit && self.protocol.sent == self.protocol.answered
    }

    /// Whether half of a request was sent, or a transaction is open. While clients are held for a
    /// switchover, such a session may still finish its request or transaction.
    pub fn is_mid_request_or_transaction(&self) -> bool {
        self.protocol.mid_request || self.protocol.sent_transaction.is_active()
    }

    /// Whether the next request is held back until all earlier requests are answered, including
    /// those that the proxy has added.
    pub fn is_request_deferred(&self) -> bool {
        matches!(self.protocol.wait_barrier, WaitBarrier::Sent { .. })
            || (self.request_deferred && self.outstanding() > 0)
    }

    /// How many bytes of an incomplete request are held back.
    pub fn buffered_bytes(&self) -> u32 {
        self.buffered
    }

    /// Whether the protocol is not parsed, so that there are no known boundaries between requests.
    pub(crate) fn is_tunnel(&self) -> bool {
        self.protocol.tunnel.is_some()
    }

    /// Whether the session has new scripts since the last call. After a move all scripts count as
    /// new.
    #[inline]
    pub(crate) fn take_has_new_scripts(&mut self) -> bool {
        // A session remembers at most 64 scripts, so the number fits.
        let scripts = self.scripts().len() as u8;
        std::mem::replace(&mut self.reported_scripts, scripts) != scripts
    }

    /// The scripts that this session has run by their SHA-1, or loaded with SCRIPT LOAD.
    pub fn scripts(&self) -> &[ScriptSha] {
        self.protocol.extended().map_or(&[], |extended| &extended.scripts)
    }

    /// The last scripts whose text the client has sent with EVAL, except those in
    /// [`SessionState::scripts`]. The client may run them by their SHA-1 next: ioredis does so
    /// after one `EVAL`, even in a transaction, where it cannot repeat the command.
    pub fn eval_scripts(&self) -> &[ScriptSha] {
        self.protocol.extended().map_or(&[], |extended| &extended.eval_scripts)
    }

    /// Whether requests are outstanding, and all of them are plain commands such as GET or SET,
    /// which cannot block.
    pub(crate) fn has_only_plain_outstanding(&self) -> bool {
        self.outstanding() > 0 && self.protocol.is_plain()
    }

    #[inline]
    pub(crate) fn last_replies_had_error(&self) -> bool {
        self.last_replies == LastReplies::Error
    }

    /// A copy of the reply scanner, with which the caller can scan the next replies a second time.
    /// `None` between two replies, where the caller can use a new scanner instead.
    #[inline]
    pub(crate) fn reply_scanner(&self) -> Option<Replies> {
        (!self.reply_scanner.is_at_boundary()).then(|| self.reply_scanner.clone())
    }

    /// Whether the master may send messages between the replies.
    pub(crate) fn receives_messages(&self) -> bool {
        self.protocol.subscribed || self.protocol.tracking
    }

    /// What the list of clients shows for this session.
    pub(crate) fn client_state(&self) -> ClientState {
        let protocol = &self.protocol;
        match protocol.tunnel {
            Some(CloseReason::Subscribed) => return ClientState::Subscribed,
            Some(_) => return ClientState::Unknown,
            None => {}
        }
        if protocol.has_blocking_request() {
            ClientState::Blocked
        } else if protocol.subscribed {
            ClientState::Subscribed
        } else if protocol.open_transaction.is_active() || protocol.sent_transaction.is_active() {
            ClientState::Transaction
        } else {
            ClientState::Forwarded
        }
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.protocol.resp3
    }

    pub(crate) fn has_received_reply(&self) -> bool {
        self.protocol.answered > 0
    }

    /// Whether the client has a cache, waits for no reply, and can receive a push message now.
    pub(crate) fn accepts_invalidation(&self) -> bool {
        let protocol = &self.protocol;
        let has_cache = protocol.tracking && protocol.resp3 && protocol.tunnel.is_none();
        has_cache && self.outstanding() == 0 && self.reply_scanner.is_at_boundary()
    }

    /// Whether the client has asked for notifications of maintenance, which need RESP3.
    pub(crate) fn wants_notifications(&self) -> bool {
        self.protocol.resp3
            && self.protocol.extended().is_some_and(|extended| extended.wants_notifications)
    }
}

/// Splits bytes into requests. An incomplete or malformed request comes last, with all remaining
/// bytes.
pub(crate) fn split_requests(mut rest: &[u8]) -> impl Iterator<Item = (Request, &[u8])> {
    let mut scanner = Requests::default();
    std::iter::from_fn(move || {
        let scanned = (!rest.is_empty()).then(|| scanner.next(rest))?;
        let end = if let Request::Complete { end } = scanned { end } else { rest.len() };
        Some((scanned, rest.split_off(..end)?))
    })
}

/// The part of [`SessionState`] that follows from complete requests and replies. It is separate, so
/// that it can be changed while a scanner is borrowed.
#[derive(Debug, Default)]
struct ProtocolState {
    /// Number of sent requests that get a reply.
    sent: u64,
    answered: u64,
    next_tracked: NextTracked,
    /// `None` until a session needs it, so that most sessions use no heap.
    extended: Option<Box<ExtendedState>>,
    /// Set if the session is a tunnel, with the reason why it cannot move.
    tunnel: Option<CloseReason>,
    /// Half a request was sent.
    mid_request: bool,
    /// The transaction as it will be if all sent requests succeed.
    sent_transaction: TransactionState,
    /// The transaction as the replies have confirmed it.
    open_transaction: TransactionState,
    reply_mode: ReplyMode,
    /// CLIENT REPLY has switched replies off, and no CLIENT REPLY ON or RESET has been answered
    /// since. So the master may still be executing requests that get no reply.
    replies_suppressed: bool,
    resp3: bool,
    subscribed: bool,
    tracking: bool,
    pinned: bool,
    pub(crate) used_wait: bool,
    /// The session has used a script whose SHA-1 could not be remembered, so it cannot move.
    has_untracked_script: bool,
    moved: bool,
    wait_barrier: WaitBarrier,
    /// Where the last forwarded requests are stored in the worker's retry buffer, if they can be
    /// repeated on another master.
    retry_span: Option<RetrySpan>,
}

/// State that few sessions have, or only for a short time.
#[derive(Debug, Default)]
struct ExtendedState {
    /// The outstanding requests that have an effect, oldest first.
    tracked: VecDeque<TrackedRequest>,
    /// The total size of the settings in `tracked`.
    tracked_bytes: usize,
    settings: SessionSettings,
    scripts: Vec<ScriptSha>,
    eval_scripts: Vec<ScriptSha>,
    cursors: ScanCursors,
    /// Requests that the old master did not execute, and which the next master gets first.
    retry: Option<Box<RetryRequest>>,
    /// The number of subscriptions of each [`crate::commands::ChannelKind`].
    subscriptions: [u32; 3],
    /// The client has set a name with HELLO, so its user may lack the right for CLIENT SETNAME.
    is_named_by_hello: bool,
    /// The client has sent `CLIENT MAINT_NOTIFICATIONS ON`.
    wants_notifications: bool,
    /// The requests whose replies wait for replicas, as `(first, one past the last)`. Requests are
    /// numbered from 0 in the order in which they are sent.
    sync_range: (u64, u64),
    /// Read this through [`ProtocolState::wait_rule`].
    wait_rule: WaitRule,
}

impl ProtocolState {
    fn extended(&self) -> Option<&ExtendedState> {
        self.extended.as_deref()
    }

    fn settings(&self) -> Option<&SessionSettings> {
        self.extended().map(|extended| &extended.settings)
    }

    fn extended_mut(&mut self) -> &mut ExtendedState {
        self.extended.get_or_insert_default()
    }

    /// Turns the session into a tunnel, which is forwarded without parsing and cannot move. All
    /// other state is dropped, which also wipes stored passwords.
    fn enter_tunnel(&mut self, reason: CloseReason) {
        *self = ProtocolState { tunnel: self.tunnel.or(Some(reason)), ..ProtocolState::default() };
    }

    #[inline]
    fn count_request(&mut self) {
        match self.reply_mode {
            ReplyMode::On => self.sent += 1,
            ReplyMode::Skip => self.reply_mode = ReplyMode::On,
            ReplyMode::Off | ReplyMode::Quit => {}
        }
    }

    /// Whether every request gets its reply, and the protocol is parsed.
    fn expects_all_replies(&self) -> bool {
        self.tunnel.is_none() && self.reply_mode == ReplyMode::On && !self.replies_suppressed
    }

    /// Whether no outstanding request changes the session's state, and the connection has no state
    /// that prevents a move to another master, such as a transaction or a subscription.
    fn is_plain(&self) -> bool {
        self.next_tracked == NextTracked::NONE
            && !self.mid_request
            && self.reply_mode == ReplyMode::On
            && !self.replies_suppressed
            && !self.sent_transaction.is_active()
            && !self.open_transaction.is_active()
            && self.tunnel.is_none()
            && !(self.subscribed || self.tracking || self.pinned || self.has_untracked_script)
    }

    /// Replies to the requests before the returned number only have to be counted. It is the number
    /// of the first request that has an effect to track, or that is not sent yet. For a RESP2
    /// subscriber it is 0, because its messages look like replies.
    fn plain_until(&self) -> u64 {
        if self.subscribed && !self.resp3 { 0 } else { self.next_tracked.0.min(self.sent) }
    }

    /// Fast path: skips complete, simple replies up to request number `until`, and subscription
    /// messages. Returns their length.
    #[inline(always)]
    fn skip_plain_replies(&mut self, scanner: &Replies, input: &[u8], until: u64) -> usize {
        let (count, end) = scanner.skip_simple(input, until.saturating_sub(self.answered));
        self.answered += count;
        match input.get(end..) {
            Some(rest) if self.subscribed && scanner.is_at_boundary() => {
                end + self.pubsub_messages_len(rest)
            }
            _ => end,
        }
    }
}

/// The number of the oldest outstanding request that has an effect, counted from 0; `u64::MAX` if
/// there is none.
#[derive(Debug, PartialEq)]
struct NextTracked(u64);

impl NextTracked {
    const NONE: NextTracked = NextTracked(u64::MAX);
}

impl Default for NextTracked {
    fn default() -> NextTracked {
        NextTracked::NONE
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TransactionState {
    multi: bool,
    watch: bool,
}

impl TransactionState {
    fn is_active(self) -> bool {
        self.multi || self.watch
    }
}

/// Which replies Redis sends, as set by CLIENT REPLY.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplyMode {
    #[default]
    On,
    Skip,
    Off,
    /// QUIT was sent, and the master executes nothing after it.
    Quit,
}

/// Where released requests are stored in the worker's retry buffer. The position and the length are
/// packed into one number, to keep sessions small.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetrySpan(NonZeroU64);

impl RetrySpan {
    /// The longest span that can be stored, because the length is packed into the lowest 13 bits.
    pub const MAX_LEN: usize = (1 << 13) - 1;

    /// The span of `len` bytes at position `start`, which must be above 0.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(state: &mut SessionState, request: &str, reply: &str) {
        assert_eq!(state.inspect_requests(request.as_bytes(), 0).released, request.len());
        assert_eq!(state.inspect_replies(reply.as_bytes(), false).released, reply.len());
    }

    /// Every idle session has this state, and a proxy may have ten thousand sessions.
    #[test]
    fn a_session_without_settings_is_small_and_uses_no_heap() {
        assert!(size_of::<SessionState>() <= 192, "{} bytes", size_of::<SessionState>());
        let mut state = SessionState::default();
        round_trip(&mut state, "GET key\r\n", "$-1\r\n");
        round_trip(&mut state, "EVAL script 0\r\n", "$-1\r\n");
        round_trip(&mut state, "SCAN 17\r\n", "*2\r\n$1\r\n0\r\n*0\r\n");
        round_trip(&mut state, "XREAD STREAMS key 0\r\n", "*-1\r\n");
        let get = "*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n";
        assert_eq!(state.inspect_requests(&get.as_bytes()[..18], 0).released, 0);
        assert!(state.protocol.extended.is_none(), "{state:?}");
        round_trip(&mut state, get, "$-1\r\n");
        round_trip(&mut state, "SELECT 1\r\n", "+OK\r\n");
        assert!(state.protocol.extended.is_some(), "a setting needs the heap");
    }

    /// A blocking command is copied so that it can be repeated on another master. The copy may have
    /// 64 KiB, so it must be freed when the command is answered.
    #[test]
    fn the_copy_of_a_blocking_command_is_freed_by_its_reply() {
        let mut state = SessionState::default();
        round_trip(&mut state, "BLPOP key 0\r\n", "*2\r\n$3\r\nkey\r\n$1\r\nv\r\n");
        let is_empty = |it: &ExtendedState| it.tracked.is_empty() && it.retry.is_none();
        assert!(state.protocol.extended().is_none_or(is_empty), "{state:?}");
    }

    #[test]
    fn only_requests_that_cannot_block_are_plain() {
        let mut state = SessionState::default();
        for (request, plain) in [("GET a", true), ("SUBSCRIBE a", false), ("BLPOP a 0", false)] {
            assert_eq!(state.outstanding(), 0);
            state.inspect_requests(format!("{request}\r\n").as_bytes(), 0);
            assert_eq!(state.has_only_plain_outstanding(), plain, "{request}");
            assert_eq!(state.outstanding(), 1);
            state = SessionState::default();
        }
    }

    #[test]
    fn errors_are_noticed_wherever_they_are() {
        let mut state = SessionState::default();
        state.inspect_requests(&b"PING\r\n".repeat(9), 0);
        for (replies, has_error) in [
            (&b"+OK\r\n+OK\r\n"[..], false),
            (b"+OK\r\n-ERR a\r\n-ERR b\r\n", true),
            (b"$5\r\n-E", false),
            (b"RR \r\n:1\r\n-ER", false),
            (b"R c\r\n:1\r\n", true),
        ] {
            state.inspect_replies(replies, false);
            assert_eq!(
                state.last_replies_had_error(),
                has_error,
                "{}",
                String::from_utf8_lossy(replies)
            );
        }
        assert_eq!(state.answered(), 9);
    }
}
