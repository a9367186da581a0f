//! The state of a client session: outstanding replies, and what the client has set. It decides whether the session can
//! continue on another master (docs/endpoints.md, sessions).
//!
//! This module does no I/O: it only inspects the bytes that pass.

mod effects;
mod retry;
mod rewrite;
mod settings;

use std::collections::VecDeque;
use std::num::NonZeroU64;

pub use effects::script_texts;
use effects::{PendingEffect, ScanCursors, TrackedRequest, is_login_request, request_effect};
use hive_election::string_enum;
use hive_resp::{Replies, Reply, Request, Requests, args};
pub use retry::RetryAction;
use retry::{ReplyRefusal, RetryRequest};
use rewrite::WaitBarrier;
pub use rewrite::{Rewrite, WAIT_BARRIER_REQUEST};
use settings::SessionSettings;
pub(crate) use settings::SetupRequests;

use crate::clients::ClientState;
use crate::commands;
use crate::commands::{CommandEffect, SessionSetting, is_read_only, may_return_data};
use crate::scripts::ScriptSha;

/// The first byte of TLS: the type of a handshake record.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// What a client gets instead of a reply that was not confirmed.
const UNCONFIRMED_ERROR: &[u8] =
    b"-UNCONFIRMED executed by the master, but not confirmed by enough replicas: what it \
    wrote or read may be lost (redis-hive)\r\n";
/// Settings that belong to one connection, and mean something only there.
const PINNING_SETTINGS: [SessionSetting; 2] = [SessionSetting::NoEvict, SessionSetting::NoTouch];

/// The state of one session. It is small, because every idle session has one.
#[derive(Debug, Default)]
pub struct SessionState {
    request_scanner: Requests,
    reply_scanner: Replies,
    /// The input of the next call starts with this many bytes that `up` has already parsed.
    buffered: u32,
    /// Memory is short: hold back little.
    low_memory: bool,
    /// What the last replies contained.
    last_replies: LastReplies,
    /// Number of scripts already reported to the worker.
    reported_scripts: u8,
    /// The next request waits until all earlier ones are answered.
    request_deferred: bool,
    protocol: ProtocolState,
}

/// What replies contained, as far as it matters later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastReplies {
    #[default]
    Other,
    /// Nothing but that the timeout of a blocking command has passed, while clients were held.
    BlockTimeout,
    Error,
}

/// What to do with bytes from the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestDecision {
    /// Number of bytes of the input that may be sent now: complete requests, and the beginning of a
    /// large one. The caller passes the rest again, in front of the next data. The rest is at most
    /// 1 MiB if it is the beginning of a request that has to be understood, otherwise less than 64
    /// KiB.
    pub released: usize,
    /// Number of bytes after them that belong to one bulk string and need no parsing. When the
    /// input is sent, they may be spliced. Report them with [`SessionState::skip_request_body`].
    pub body_remaining: u64,
    /// After the bytes to be sent comes a request that must not be sent to this master: the session
    /// ends here.
    pub cut: Option<CloseReason>,
    /// Position of the first request with the text of a script: call [`texts`] with the bytes from
    /// there to `send`.
    pub first_script_at: Option<usize>,
    /// The bytes to be sent are complete requests whose replies have no effect. If the master
    /// refuses them, they can be sent again ([`SessionState::set_retry_span`]).
    pub retryable: bool,
    /// A request of the proxy follows the bytes to be sent. Pass the input behind it again.
    pub rewrite: Option<Rewrite>,
}

/// What to do with bytes from the master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplyDecision {
    /// Number of bytes of the input that may be sent to the client now. The caller passes the rest
    /// again, in front of the next data. The rest is the beginning of an error that the client may
    /// not have to see, or one error for each remembered request.
    pub released: usize,
    /// As in [`RequestDecision`].
    pub body_remaining: u64,
    /// After these bytes the master stated, in a switchover, that it did not execute the request.
    /// The client is not informed. [`SessionState::take_retry`] returns the request, if necessary after
    /// [`SessionState::prepare_retry`]. Nothing more is read from this master.
    pub not_executed: bool,
    /// After these bytes the master stated that it dropped the request because it is no longer the
    /// master, and the request cannot be sent again: the session ends here.
    pub cut: Option<CloseReason>,
    /// The only content is that the timeout of a blocking command has passed. In a switchover this
    /// is safe to send, because it contains no data.
    pub block_timed_out: bool,
    /// After these bytes comes the reply to a request of the proxy. Pass the input behind it again.
    pub rewrite: Option<Rewrite>,
}

string_enum! {
    /// Why a session is closed instead of moved; for counters and metrics.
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
        /// MULTI or WATCH.
        Transaction = "transaction",
        /// A subscription or MONITOR.
        Subscribed = "subscribed",
        /// Client-side caching.
        Tracking = "tracking",
        /// WAIT or WAITAOF was used, and the change was not a switchover, or Redis does not know for which writes to wait.
        Waited = "waited",
        /// The session uses a script that no node knows.
        Script = "script",
        /// The session referred to something of the old server: a client, or a SCAN cursor.
        Foreign = "foreign",
        /// A command changed the connection in a way that cannot be repeated.
        Bound = "bound",
        /// The protocol is not RESP (such as TLS), or could not be parsed.
        Tunnel = "tunnel",
        /// The new master refused the settings of the session, or was too slow.
        Refused = "refused",
        /// `--move-sessions off`.
        Off = "off",
    }
}

/// How the master changed: the columns of the table in docs/endpoints.md, sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChangeKind {
    /// A switchover: the new master has everything that the old one acknowledged.
    Switchover,
    /// The master failed.
    Failover,
}

impl SessionState {
    /// Inspects data from the client before it is sent. Bytes that may be sent count as sent.
    /// `now`: milliseconds of any steady clock.
    pub fn inspect_requests(&mut self, input: &[u8], now: u64) -> RequestDecision {
        self.release_requests(input, now, |_| false)
    }

    /// The same while clients are held: only allows the rest of a started request or transaction,
    /// if there is one ([`SessionState::is_mid_request_or_transaction`]).
    pub fn inspect_held_requests(&mut self, input: &[u8], now: u64) -> RequestDecision {
        self.release_requests(input, now, |state| !state.is_mid_request_or_transaction())
    }

    /// Releases complete requests, and parts that need not be held back, until `ends`.
    fn release_requests(
        &mut self,
        input: &[u8],
        now: u64,
        should_stop: impl Fn(&SessionState) -> bool,
    ) -> RequestDecision {
        let mut decision = RequestDecision::default();
        let was_mid_request = self.protocol.mid_request;
        self.request_deferred = false;
        let mut parsed = self.buffered as usize;
        debug_assert!(parsed <= input.len(), "what was not sent is given again");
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
            let scanned =
                if is_tls { Request::Invalid } else { self.request_scanner.next(&input[parsed..]) };
            let outcome = match scanned {
                Request::Complete { end } => {
                    parsed += end;
                    let request = &input[decision.released..parsed];
                    let is_continuation = std::mem::take(&mut self.protocol.mid_request);
                    // An empty request has no effect. If this is the rest of a request, its effect was found at its beginning.
                    let effect = if is_continuation { None } else { request_effect(request) };
                    if let Some(effect) = effect {
                        let is_login = is_login_request(effect, request);
                        self.request_deferred = self.must_defer(effect, is_login);
                        if !self.request_deferred {
                            decision.rewrite =
                                self.protocol.rewrite_request(effect, is_login, request);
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
        }
        decision.retryable = !was_mid_request
            && decision.cut.is_none()
            && decision.rewrite.is_none()
            && self.protocol.is_plain();
        // Much less than this is held back.
        self.buffered = u32::try_from(parsed - decision.released).unwrap_or(u32::MAX);
        decision
    }

    /// Releases complete requests without an effect on the session, up to the first other one.
    /// Returns their length.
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

    /// Whether this request has to wait until all earlier ones are answered, those of the proxy included. Redis 8 does not
    /// answer a refused login if it has another reply to send at the same time. Then nobody knows which replies belong to
    /// which requests.
    fn must_defer(&self, effect: CommandEffect, is_login: bool) -> bool {
        matches!(self.protocol.wait_barrier, WaitBarrier::Sent { .. })
            || (self.outstanding() > 0
                && (is_login || self.protocol.needs_wait_barrier(effect, is_login)))
    }

    /// Records bytes of a request that were forwarded without parsing.
    pub fn skip_request_body(&mut self, bytes: u64) {
        if self.protocol.tunnel.is_none() && self.request_scanner.skip_body(bytes) {
            self.protocol.mid_request = false;
        }
    }

    /// While `thrifty`, only requests of up to a few hundred bytes are held back. A larger one that
    /// has to be understood is forwarded without parsing, and the session is not followed from then
    /// on.
    pub fn set_low_memory(&mut self, low_memory: bool) {
        self.low_memory = low_memory;
    }

    /// Sets where the last bytes are stored that [`SessionState::inspect_requests`] released, if they were plain.
    #[inline]
    pub fn set_retry_span(&mut self, span: Option<RetrySpan>) {
        self.protocol.retry_span = span;
    }

    /// Inspects data from the master before it is forwarded. `held`: a switchover is in progress,
    /// so that the new master can execute what the old one refuses.
    pub fn inspect_replies(&mut self, input: &[u8], held: bool) -> ReplyDecision {
        let block_timed_out = held && self.is_block_timeout(input);
        self.last_replies =
            if block_timed_out { LastReplies::BlockTimeout } else { LastReplies::Other };
        let protocol = &mut self.protocol;
        let (mut at, mut plain_until) = (0, protocol.plain_until());
        while protocol.tunnel.is_none() {
            // Each reply has to be inspected if one of them may be a refusal.
            if !held {
                at += protocol.skip_plain_replies(&self.reply_scanner, &input[at..], plain_until);
            }
            let rest = &input[at..];
            if self.reply_scanner.is_at_boundary() {
                if protocol.expects_barrier_reply(rest) {
                    return ReplyDecision {
                        released: at,
                        rewrite: protocol.consume_barrier_reply(rest),
                        ..ReplyDecision::default()
                    };
                }
                match protocol.classify_refusal(rest, held) {
                    ReplyRefusal::NotRefused => {}
                    ReplyRefusal::Incomplete => {
                        return ReplyDecision { released: at, ..ReplyDecision::default() };
                    }
                    ReplyRefusal::Retryable => {
                        if !protocol.may_be_refused() {
                            protocol.prepare_blocking_retry();
                        }
                        return ReplyDecision {
                            released: at,
                            not_executed: true,
                            ..ReplyDecision::default()
                        };
                    }
                    ReplyRefusal::NotRetryable => {
                        return ReplyDecision {
                            released: at,
                            cut: Some(CloseReason::Blocked),
                            ..ReplyDecision::default()
                        };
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

    /// Whether this session can continue on another master.
    ///
    /// # Errors
    ///
    /// The reason why not.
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
            // After QUIT the client waits for the end of the connection.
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
        // The reply to a blocking command that timed out did not count for the time of the last
        // reply, which is only safe in a switchover.
        if self.last_replies == LastReplies::BlockTimeout && is_failover {
            return Err(CloseReason::Stale);
        }
        // Half a push message was forwarded.
        if self.reply_scanner.is_at_boundary() { Ok(()) } else { Err(CloseReason::Outstanding) }
    }

    /// The session has moved: resets the state of the old connection, but keeps the settings and
    /// the request for [`SessionState::take_retry`].
    pub fn mark_moved(&mut self) {
        self.protocol.moved = true;
        self.protocol.retry_span = None;
        self.protocol.wait_barrier = WaitBarrier::NeededAfterMove;
        if let Some(extended) = &mut self.protocol.extended {
            extended.cursors = ScanCursors::default();
        }
        self.reported_scripts = 0;
    }

    /// These bytes were let go when so many requests had been sent before. `begun`: they begin with the rest
    /// of a request. `reads_too`: replies to reads wait as well.
    pub(crate) fn record_sync_requests(
        &mut self,
        sent_before: u64,
        mid_request: bool,
        sent: &[u8],
        sync_reads: bool,
    ) {
        if mid_request || any_needs_confirmation(sent, sync_reads) {
            self.protocol.extend_sync_range(sent_before.saturating_sub(u64::from(mid_request)));
        }
    }

    /// Replies to all outstanding requests wait.
    pub(crate) fn require_confirmation_of_all(&mut self) {
        self.protocol.extend_sync_range(self.protocol.answered);
    }

    /// Whether what the master sends now has to wait. `reads_too`: messages that no request asked for as well. A
    /// script can publish what it has just written.
    pub(crate) fn needs_confirmation(&self, sync_reads: bool) -> bool {
        let protocol = &self.protocol;
        let in_range = protocol.extended().is_some_and(|it| protocol.answered < it.sync_range.1);
        in_range || self.is_tunnel() || (sync_reads && self.receives_messages())
    }

    /// Takes whole replies that were not confirmed in time. Returns what the client gets, and how many bytes
    /// were taken.
    pub(crate) fn replace_unconfirmed(&mut self, input: &[u8], held: bool) -> (Vec<u8>, usize) {
        let (mut out, mut at) = (Vec::new(), 0);
        let mut scanner = Replies::default();
        while self.protocol.tunnel.is_none()
            && self.reply_scanner.is_at_boundary()
            && let Some(rest @ [_, ..]) = input.get(at..)
            && let Reply::Complete { end, .. } = scanner.next(rest)
        {
            let reply = rest.get(..end).unwrap_or_default();
            let (needs_confirmation, answered) =
                (self.protocol.next_needs_confirmation(), self.protocol.answered);
            if self.inspect_replies(reply, held).released < end {
                break;
            }
            let succeeded = !reply.starts_with(b"-") && reply != b"+QUEUED\r\n";
            let is_answer = self.protocol.answered > answered;
            out.extend_from_slice(if needs_confirmation && succeeded && is_answer {
                UNCONFIRMED_ERROR
            } else {
                reply
            });
            at += end;
        }
        (out, at)
    }

    /// Whether every ordinary request gets its reply on any connection that was set up with [`SessionState::pool_setup`].
    pub(crate) fn is_poolable(&self) -> bool {
        let is_pinned = self
            .protocol
            .settings()
            .is_some_and(|it| PINNING_SETTINGS.iter().any(|setting| it.contains(*setting)));
        self.protocol.is_plain() && !is_pinned
    }

    /// The session writes on a shared connection.
    pub fn record_shared_write(&mut self) {
        self.protocol.wait_barrier = WaitBarrier::NeededAfterSharedWrite;
    }

    /// Whether it did so since its last change of the master.
    pub(crate) fn has_written_shared(&self) -> bool {
        self.protocol.wait_barrier == WaitBarrier::NeededAfterSharedWrite
    }

    /// How many requests were sent that get a reply.
    pub(crate) fn sent(&self) -> u64 {
        self.protocol.sent
    }

    /// Number of answered requests.
    #[inline]
    pub(crate) fn answered(&self) -> u64 {
        self.protocol.answered
    }

    /// Number of outstanding replies.
    #[inline]
    pub(crate) fn outstanding(&self) -> u64 {
        self.protocol.sent.saturating_sub(self.protocol.answered)
    }

    /// Whether nothing is outstanding: no reply except of blocking commands, no half request, and
    /// no open transaction or WATCH. A hold waits for this, for at most 50 ms.
    pub fn is_idle(&self) -> bool {
        let protocol = &self.protocol;
        let is_answered = protocol.sent == protocol.answered || protocol.is_blocked();
        // If the protocol cannot be parsed, this is unknown.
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

    /// Whether the beginning of a request was sent, and not yet its end.
    pub(crate) fn is_mid_request(&self) -> bool {
        self.protocol.mid_request
    }

    /// Whether the master must be informed at once that the client is gone: it waits for the rest
    /// of a request, or would send a reply later.
    pub(crate) fn needs_eof_forwarded(&self) -> bool {
        self.protocol.mid_request || self.buffered > 0 || self.protocol.has_blocking_request()
    }

    /// Whether the master closes because the client sent QUIT.
    pub(crate) fn has_quit(&self) -> bool {
        self.protocol.reply_mode == ReplyMode::Quit && self.protocol.sent == self.protocol.answered
    }

    /// Whether requests may continue although clients are held: half of a request was sent, or a
    /// transaction is open.
    pub fn is_mid_request_or_transaction(&self) -> bool {
        self.protocol.mid_request || self.protocol.sent_transaction.is_active()
    }

    /// Whether the next request is held back until all earlier ones are answered, those of the proxy included.
    pub fn is_request_deferred(&self) -> bool {
        matches!(self.protocol.wait_barrier, WaitBarrier::Sent { .. })
            || (self.request_deferred && self.outstanding() > 0)
    }

    /// Number of bytes that are held back.
    pub fn buffered_bytes(&self) -> u32 {
        self.buffered
    }

    /// Whether the protocol is not parsed, so that there are no known boundaries between requests.
    pub(crate) fn is_tunnel(&self) -> bool {
        self.protocol.tunnel.is_some()
    }

    /// Whether there are scripts that were not reported to the worker yet. True once; after a move
    /// all scripts count as new.
    #[inline]
    pub(crate) fn take_has_new_scripts(&mut self) -> bool {
        // The number is far below 256.
        let scripts = self.scripts().len() as u8;
        std::mem::replace(&mut self.reported_scripts, scripts) != scripts
    }

    /// The scripts that this session has run or loaded by their SHA-1 (40 lower-case hex digits
    /// each).
    pub fn scripts(&self) -> &[ScriptSha] {
        self.protocol.extended().map_or(&[], |extended| &extended.scripts)
    }

    /// The last scripts whose text the client has sent, without those in [`SessionState::scripts`]. It may run them by their
    /// SHA-1 next: ioredis does so after one `EVAL`, even in a transaction, where it cannot repeat the command.
    pub fn eval_scripts(&self) -> &[ScriptSha] {
        self.protocol.extended().map_or(&[], |extended| &extended.eval_scripts)
    }

    /// Whether requests are outstanding, and none of them can block.
    pub(crate) fn has_only_plain_outstanding(&self) -> bool {
        self.outstanding() > 0 && self.protocol.is_plain()
    }

    /// Whether the last replies contained an error.
    #[inline]
    pub(crate) fn last_replies_had_error(&self) -> bool {
        self.last_replies == LastReplies::Error
    }

    /// The state of the parser of replies, to parse the next ones again.
    #[inline]
    pub(crate) fn reply_scanner(&self) -> Option<Replies> {
        (!self.reply_scanner.is_at_boundary()).then(|| self.reply_scanner.clone())
    }

    /// Whether the master may send messages between the replies.
    pub(crate) fn receives_messages(&self) -> bool {
        self.protocol.subscribed || self.protocol.tracking
    }

    /// What keeps this session busy.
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

    /// Whether the client has received a reply.
    pub(crate) fn has_received_reply(&self) -> bool {
        self.protocol.answered > 0
    }

    /// Whether the client wants to know that requests take longer for a while.
    pub(crate) fn wants_notifications(&self) -> bool {
        self.protocol.resp3
            && self.protocol.extended().is_some_and(|extended| extended.wants_notifications)
    }
}

/// Whether the reply to one of these requests waits. Of the last one only the beginning need be here.
fn any_needs_confirmation(sent: &[u8], sync_reads: bool) -> bool {
    let needs_confirmation =
        |name: &[u8]| if sync_reads { may_return_data(name) } else { !is_read_only(name) };
    split_requests(sent).any(|(scanned, request)| {
        scanned == Request::Invalid
            || args(request).next().is_some_and(|name| needs_confirmation(&name))
    })
}

/// The requests in these bytes. If the last one is incomplete or malformed, it has all remaining bytes.
pub(crate) fn split_requests(mut rest: &[u8]) -> impl Iterator<Item = (Request, &[u8])> {
    let mut scanner = Requests::default();
    std::iter::from_fn(move || {
        let scanned = (!rest.is_empty()).then(|| scanner.next(rest))?;
        let end = if let Request::Complete { end } = scanned { end } else { rest.len() };
        Some((scanned, rest.split_off(..end)?))
    })
}

/// The state of a session, except for parsing.
#[derive(Debug, Default)]
struct ProtocolState {
    /// Number of sent requests with a reply.
    sent: u64,
    /// Number of answered requests.
    answered: u64,
    next_tracked: NextTracked,
    /// `None` while it would be empty.
    extended: Option<Box<ExtendedState>>,
    /// Why the protocol is no longer parsed.
    tunnel: Option<CloseReason>,
    /// Half a request was sent.
    mid_request: bool,
    /// Transactions begun by sent requests.
    sent_transaction: TransactionState,
    /// Transactions begun by answered requests.
    open_transaction: TransactionState,
    /// Which replies are suppressed.
    reply_mode: ReplyMode,
    /// Replies may have been suppressed since the last one that shows the position in the stream.
    replies_suppressed: bool,
    /// The session uses RESP3.
    resp3: bool,
    subscribed: bool,
    tracking: bool,
    pinned: bool,
    pub(crate) used_wait: bool,
    /// A script was used that could not be remembered.
    has_untracked_script: bool,
    moved: bool,
    wait_barrier: WaitBarrier,
    /// The last released bytes, if they are complete requests whose replies have no effect.
    retry_span: Option<RetrySpan>,
}

/// State that few sessions have, or only for a short time.
#[derive(Debug, Default)]
struct ExtendedState {
    /// In the order of the requests.
    tracked: VecDeque<TrackedRequest>,
    /// Size of the values in `specials`.
    tracked_bytes: usize,
    settings: SessionSettings,
    scripts: Vec<ScriptSha>,
    eval_scripts: Vec<ScriptSha>,
    cursors: ScanCursors,
    /// A request that the old master did not execute.
    retry: Option<Box<RetryRequest>>,
    /// Subscriptions to each of [`ChannelKind`].
    subscriptions: [u32; 3],
    /// The client asked for notifications of maintenance.
    wants_notifications: bool,
    /// Replies to the requests from this number to before that one wait for copies.
    sync_range: (u64, u64),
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

    /// Stops parsing, and forgets all other state, passwords first.
    fn enter_tunnel(&mut self, reason: CloseReason) {
        *self = ProtocolState { tunnel: self.tunnel.or(Some(reason)), ..ProtocolState::default() };
    }

    /// Counts a sent request.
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

    /// Whether every request gets one reply without an effect, and the session can continue on
    /// another master.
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

    /// Replies to the requests from this one to the last that was sent wait.
    fn extend_sync_range(&mut self, first: u64) {
        let (sent, answered) = (self.sent, self.answered);
        let range = &mut self.extended_mut().sync_range;
        let from = if answered < range.1 { range.0.min(first) } else { first };
        *range = (from, sent);
    }

    /// Whether the next reply is one that waits.
    fn next_needs_confirmation(&mut self) -> bool {
        let number = self.answered;
        let range = self.extended().map(|it| it.sync_range.0..it.sync_range.1);
        let in_range = range.is_some_and(|range| range.contains(&number));
        // Replies to what sets the session say how that went.
        let returns_data = |effect: &PendingEffect| {
            matches!(effect, PendingEffect::Exec | PendingEffect::Block(_) | PendingEffect::Scan)
        };
        let is_session_reply = self.front_tracked().is_some_and(|effect| !returns_data(effect));
        in_range && !is_session_reply
    }

    /// Frames with lower numbers are replies without an effect, except for push messages.
    fn plain_until(&self) -> u64 {
        if self.subscribed && !self.resp3 { 0 } else { self.next_tracked.0.min(self.sent) }
    }

    /// Skips replies without an effect up to this number, and subscription messages, if they are
    /// complete and of common kinds. Returns their length.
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

/// The number of the first request whose reply has an effect, counted from 0. No request has the highest number.
#[derive(Debug, PartialEq)]
struct NextTracked(pub(super) u64);

impl NextTracked {
    const NONE: NextTracked = NextTracked(u64::MAX);
}

impl Default for NextTracked {
    fn default() -> NextTracked {
        NextTracked::NONE
    }
}

/// An open transaction.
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

/// Which replies are suppressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplyMode {
    #[default]
    On,
    Skip,
    Off,
    /// QUIT was sent: the master executes nothing after it.
    Quit,
}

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

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests are sent one by one, and each reply is given back.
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

    #[test]
    fn what_is_not_known_to_read_may_write() {
        let reads =
            [&b"GET a\r\n"[..], b"*2\r\n$3\r\nget\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n", b"\r\n"];
        let writes = [&b"SET a 1\r\n"[..], b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nEXEC\r\n", b"FOO\r\n"];
        for sent in reads {
            assert!(!any_needs_confirmation(sent, false), "{}", String::from_utf8_lossy(sent));
        }
        for sent in writes {
            assert!(any_needs_confirmation(sent, false), "{}", String::from_utf8_lossy(sent));
        }
    }

    fn send_with(state: &mut SessionState, requests: &[u8], sync_reads: bool) {
        let sent_before = state.sent();
        let decision = state.inspect_requests(requests, 0);
        state.record_sync_requests(sent_before, false, &requests[..decision.released], sync_reads);
    }

    fn send(state: &mut SessionState, requests: &[u8]) {
        send_with(state, requests, false);
    }

    #[test]
    fn replies_to_reads_need_not_wait() {
        let mut state = SessionState::default();
        send(&mut state, b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n");
        assert!(!state.needs_confirmation(false));
        send(&mut state, b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n");
        assert!(state.needs_confirmation(false));
        state.inspect_replies(b"$1\r\n1\r\n", false);
        assert!(state.needs_confirmation(false), "the write is outstanding");
        state.inspect_replies(b":2\r\n", false);
        assert!(!state.needs_confirmation(false));
    }

    #[test]
    fn with_sync_reads_all_that_may_show_data_waits() {
        for (request, reply, waits) in [
            ("GET a", "$1\r\n1\r\n", true),
            ("EVAL_RO x 0", "$1\r\n1\r\n", true),
            ("XREAD BLOCK 0 STREAMS s 0", "*-1\r\n", true),
            ("INFO", "$1\r\n1\r\n", true),
            ("EXEC", "*0\r\n", true),
            ("PING", "+PONG\r\n", false),
            ("SELECT 1", "+OK\r\n", false),
        ] {
            let mut state = SessionState::default();
            send_with(&mut state, format!("{request}\r\n").as_bytes(), true);
            assert_eq!(state.needs_confirmation(true), waits, "{request}");
            state.inspect_replies(reply.as_bytes(), false);
            assert!(!state.needs_confirmation(true), "{request}: it is answered");
        }
    }

    /// A script can publish what it has just written, and an invalidation names a key that was.
    #[test]
    fn with_sync_reads_messages_wait_too() {
        let subscribed = "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
        for (request, reply) in [("SUBSCRIBE news", subscribed), ("CLIENT TRACKING ON", "+OK\r\n")]
        {
            let mut state = SessionState::default();
            state.inspect_requests(format!("{request}\r\n").as_bytes(), 0);
            state.inspect_replies(reply.as_bytes(), false);
            assert!(
                state.needs_confirmation(true) && !state.needs_confirmation(false),
                "{request}"
            );
        }
    }

    #[test]
    fn no_data_is_shown_that_was_not_confirmed() {
        let mut state = SessionState::default();
        send_with(&mut state, b"SCAN 0\r\nGET a\r\nPING\r\n", true);
        let (out, _) = state.replace_unconfirmed(b"*2\r\n$1\r\n0\r\n*0\r\n$1\r\n1\r\n", false);
        assert_eq!(out, UNCONFIRMED_ERROR.repeat(2));
    }

    #[test]
    fn only_successful_writes_are_reported_as_unconfirmed() {
        let mut state = SessionState::default();
        send(&mut state, b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n");
        let mut pipeline = b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n".repeat(3);
        pipeline.extend_from_slice(b"*2\r\n$6\r\nSELECT\r\n$1\r\n1\r\n");
        send(&mut state, &pipeline);
        let (out, consumed) =
            state.replace_unconfirmed(b"$1\r\n1\r\n:2\r\n-ERR no\r\n:3\r\n+OK\r\n:4", false);
        let error = String::from_utf8_lossy(UNCONFIRMED_ERROR);
        let output = String::from_utf8_lossy(&out).replace(&*error, "(error)");
        assert_eq!(output, "$1\r\n1\r\n(error)-ERR no\r\n(error)+OK\r\n");
        assert_eq!(consumed, b"$1\r\n1\r\n:2\r\n-ERR no\r\n:3\r\n+OK\r\n".len());
        assert!(state.is_idle());
    }
}
