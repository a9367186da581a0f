//! The state of a client session: outstanding replies, and what the client has set. It decides whether the session can
//! continue on another master (docs/endpoints.md, sessions).
//!
//! This module does no I/O: it only inspects the bytes that pass.

pub(super) mod about;
mod account;
mod count;
pub mod edits;
mod foreign;
mod kept;
mod refused;
mod release;
mod replies;
mod requests;
mod settings;
mod sharing;
mod why;
mod writes;

use std::borrow::Cow;

use account::{ProtocolState, ReplyMode};
pub use edits::Rewrite;
use edits::WaitBarrier;
use hive_resp::{Replies, Reply, Request, Requests};
pub use refused::RetrySpan;
use replies::ReplyRefusal;
pub use why::{CloseReason, MasterChangeKind};
use zeroize::Zeroizing;

use crate::commands::SessionSetting;

/// The first byte of TLS: the type of a handshake record.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// Requests that set up a connection, and the number of their replies. Contains passwords.
pub(super) type SetupRequests = (Zeroizing<Vec<u8>>, u32);

/// What to do with bytes from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

/// How to handle a request that the old master did not execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetryAction {
    /// Send it to the new master, before any other data of the client. The session state already
    /// includes it, so do not pass it to [`SessionState::inspect_requests`].
    Resend(Vec<u8>),
    /// Its timeout has passed: send this to the client.
    TimeoutReply(&'static [u8]),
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

impl SessionState {
    /// While `thrifty`, only requests of up to a few hundred bytes are held back. A larger one that
    /// has to be understood is forwarded without parsing, and the session is not followed from then
    /// on.
    pub fn set_low_memory(&mut self, low_memory: bool) {
        self.low_memory = low_memory;
    }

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

    /// Records bytes of a request that were forwarded without parsing.
    pub fn skip_request_body(&mut self, bytes: u64) {
        if self.protocol.tunnel.is_none() && self.request_scanner.skip_body(bytes) {
            self.protocol.mid_request = false;
        }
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

    /// Whether this is exactly the reply for the timeout of a blocking command.
    fn is_block_timeout(&self, input: &[u8]) -> bool {
        matches!(input, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
            && self.protocol.is_blocked()
            && self.reply_scanner.is_at_boundary()
    }

    /// Accepts unforwarded data of a master if it is the reply for the timeout of a blocking
    /// command. [`SessionState::take_retry`] then returns that reply.
    pub(super) fn accept_block_timeout(&mut self, input: &[u8]) -> bool {
        let block_timed_out = self.is_block_timeout(input);
        if block_timed_out {
            self.protocol.record_block_timeout();
        }
        block_timed_out
    }

    /// Sets where the last bytes are stored that [`SessionState::inspect_requests`] released, if they were plain.
    #[inline]
    pub fn set_retry_span(&mut self, span: Option<RetrySpan>) {
        self.protocol.retry_span = span;
    }

    /// Where the requests are stored that the old master did not execute. [`SessionState::prepare_retry`] needs
    /// them.
    pub fn refused_span(&self) -> Option<RetrySpan> {
        self.protocol.retry_span.filter(|_| self.protocol.may_be_refused())
    }

    /// Takes back the outstanding requests, which were the last of these bytes and were refused.
    /// Returns `false` if they cannot be sent again; then the next call of [`SessionState::inspect_replies`]
    /// forwards the refusal.
    pub fn prepare_retry(&mut self, sent: Option<&[u8]>) -> bool {
        self.protocol.retry_span = None;
        sent.is_some_and(|sent| self.protocol.prepare_plain_retry(sent))
    }

    /// Whether an old master may still report that it did not execute the outstanding requests.
    pub(super) fn may_be_retried(&self) -> bool {
        self.protocol.may_be_retried()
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
    pub(super) fn is_answered(&self) -> bool {
        let protocol = &self.protocol;
        protocol.expects_all_replies()
            && protocol.sent <= protocol.answered + u64::from(protocol.mid_request)
            && !self.has_buffered_request()
    }

    /// Whether the master must be informed at once that the client is gone: it waits for the rest
    /// of a request, or would send a reply later.
    pub(super) fn needs_eof_forwarded(&self) -> bool {
        self.protocol.mid_request
            || self.has_buffered_request()
            || self.protocol.has_blocking_request()
    }

    /// Whether the master closes because the client sent QUIT.
    pub(super) fn has_quit(&self) -> bool {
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

    /// Whether the beginning of a request is held back.
    pub(super) fn has_buffered_request(&self) -> bool {
        self.buffered > 0
    }

    /// Number of bytes that are held back.
    pub fn buffered_bytes(&self) -> u32 {
        self.buffered
    }

    /// Whether the protocol is not parsed, so that there are no known boundaries between requests.
    pub(super) fn is_tunnel(&self) -> bool {
        self.protocol.tunnel.is_some()
    }

    /// Whether this session can continue on another master.
    ///
    /// # Errors
    ///
    /// The reason why not.
    pub fn check_move(&self, change: MasterChangeKind) -> Result<(), CloseReason> {
        self.protocol.check_move(change)?;
        if self.last_replies == LastReplies::BlockTimeout && change == MasterChangeKind::Failover {
            return Err(CloseReason::Stale);
        }
        // Half a push message was forwarded.
        if self.reply_scanner.is_at_boundary() { Ok(()) } else { Err(CloseReason::Outstanding) }
    }

    /// Returns, once, the request that was not executed; a blocking one with the rest of its
    /// timeout. Call this before the next [`SessionState::inspect_requests`].
    pub fn take_retry(&mut self, now: u64) -> Option<RetryAction> {
        self.protocol.take_retry(now)
    }

    /// The session has moved: resets the state of the old connection, but keeps the settings and
    /// the request for [`SessionState::take_retry`].
    pub fn mark_moved(&mut self) {
        self.protocol.mark_moved();
        self.reported_scripts = 0;
    }

    /// The session writes on a shared connection.
    pub fn record_shared_write(&mut self) {
        self.protocol.wait_barrier = WaitBarrier::NeededAfterSharedWrite;
    }

    /// Whether it did so since its last change of the master.
    pub(super) fn has_written_shared(&self) -> bool {
        self.protocol.wait_barrier == WaitBarrier::NeededAfterSharedWrite
    }

    /// The requests that repeat the settings on a new connection, and the number of their replies,
    /// none of which may be an error. Contains passwords.
    pub fn setup_requests(&self) -> SetupRequests {
        self.requests_for(&SessionSetting::ALL)
    }

    /// The same, only for the login.
    pub(super) fn login_requests(&self) -> SetupRequests {
        self.requests_for(&[SessionSetting::Auth])
    }

    /// The same, for some of the settings.
    fn requests_for(&self, settings: &[SessionSetting]) -> SetupRequests {
        self.protocol.settings().map(|values| values.requests(settings)).unwrap_or_default()
    }

    /// Whether there are scripts that were not reported to the worker yet. True once; after a move
    /// all scripts count as new.
    #[inline]
    pub(super) fn take_has_new_scripts(&mut self) -> bool {
        // The number is far below 256.
        let scripts = self.scripts().len() as u8;
        std::mem::replace(&mut self.reported_scripts, scripts) != scripts
    }

    /// The scripts that this session has run or loaded by their SHA-1 (40 lower-case hex digits
    /// each).
    pub fn scripts(&self) -> &[[u8; 40]] {
        self.protocol.extended().map_or(&[], |extended| &extended.scripts)
    }

    /// The client has sent the text of the script with this SHA-1.
    pub fn record_eval_script(&mut self, sha: [u8; 40]) {
        self.protocol.record_eval_script(sha);
    }

    /// The last scripts whose text the client has sent, without those in [`SessionState::scripts`]. It may run them by their
    /// SHA-1 next: ioredis does so after one `EVAL`, even in a transaction, where it cannot repeat the command.
    pub fn eval_scripts(&self) -> &[[u8; 40]] {
        self.protocol.extended().map_or(&[], |extended| &extended.eval_scripts)
    }
}

/// The texts of the scripts in released requests: EVAL, EVAL_RO and SCRIPT LOAD. Some of them may
/// not be valid scripts.
pub fn script_texts(sent: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    // The beginning of a large request is released when its text is complete.
    let requests = split_requests(sent).filter(|(scanned, _)| *scanned != Request::Invalid);
    requests.filter_map(|(_, request)| requests::script_text(request))
}

/// The requests in these bytes. If the last one is incomplete or malformed, it has all remaining bytes.
pub(super) fn split_requests(mut rest: &[u8]) -> impl Iterator<Item = (Request, &[u8])> {
    let mut scanner = Requests::default();
    std::iter::from_fn(move || {
        let scanned = (!rest.is_empty()).then(|| scanner.next(rest))?;
        let end = if let Request::Complete { end } = scanned { end } else { rest.len() };
        Some((scanned, rest.split_off(..end)?))
    })
}
