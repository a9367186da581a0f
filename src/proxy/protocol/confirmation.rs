//! `--sync-replicas`: which replies of a session wait for replicas, and what the client gets if the
//! replicas do not confirm them.
//!
//! If in doubt, a reply waits. It is sent at once only if its request is known to write nothing
//! (with `--sync-reads`: to touch no data), or if Redis has refused to execute that request.

use hive_resp::{REPLICATION_ALPN, Replies, Reply, Request, args};

use super::effects::{PendingEffect, request_effect};
use super::{CloseReason, ProtocolState, SessionState, split_requests};
use crate::commands::{CommandEffect, DataAccess, data_access};

/// What a client gets instead of a reply that the replicas have not confirmed in time.
const UNCONFIRMED_ERROR: &[u8] =
    b"-UNCONFIRMED not confirmed by enough replicas: the master may have executed the request, \
    and what it wrote or read may be lost (redis-hive)\r\n";
/// Limit on the errors for requests whose replies have not arrived, so that the errors fit into the
/// socket of a client that is being closed.
const MAX_UNANSWERED_ERRORS: u64 = 256;

/// The beginnings of the errors with which Redis or Valkey refuses a request before it executes
/// anything. The code alone is not enough, because a script can write and then return any code.
const REFUSALS: [&str; 18] = [
    "-BUSY Redis is busy",
    "-BUSY Valkey is busy",
    "-ERR unknown command",
    "-ERR wrong number of arguments for",
    "-EXECABORT Transaction discarded",
    "-LOADING Redis is loading",
    "-LOADING Valkey is loading",
    "-MISCONF Errors writing",
    "-MISCONF Redis is configured",
    "-MISCONF Valkey is configured",
    "-NOAUTH Authentication required",
    "-NOPERM No permissions",
    "-NOPERM User ",
    "-NOPERM this user has no",
    "-NOREPLICAS Not enough good",
    "-NOSCRIPT No matching script",
    "-OOM command not allowed",
    "-READONLY You can't write",
];

/// How a session decides whether data from the master waits for replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WaitRule {
    /// Each reply is matched to its request, and the request decides.
    #[default]
    ByRequest,
    /// The replies cannot be matched to their requests for certain, so all of them wait.
    Always,
    /// A replication link or MONITOR, whose client has sent nothing that touches data. Such a feed
    /// carries the markers themselves. If it waited, each marker would need another marker, and a
    /// replica could never receive the last bytes of a master whose writes are paused.
    Feed,
    /// TLS from a client that has announced [`REPLICATION_ALPN`], and so sends no writes.
    Never,
}

/// Where a session is in its stream of requests.
#[derive(Clone, Copy)]
pub(crate) struct RequestPosition {
    sent: u64,
    mid_request: bool,
    in_transaction: bool,
}

impl SessionState {
    pub(crate) fn request_position(&self) -> RequestPosition {
        let ProtocolState { sent, mid_request, sent_transaction, open_transaction, .. } =
            self.protocol;
        let in_transaction = sent_transaction.multi || open_transaction.multi;
        RequestPosition { sent, mid_request, in_transaction }
    }

    /// With `--sync-replicas`, marks the replies to the requests in `sent` as having to wait for
    /// replicas, if any of these requests may write. With `sync_reads` they also wait if any
    /// request may return data.
    ///
    /// `before` is the position before these bytes were inspected.
    pub(crate) fn record_sync_requests(
        &mut self,
        before: RequestPosition,
        sent: &[u8],
        sync_reads: bool,
    ) {
        let RequestPosition { sent: sent_before, mid_request, .. } = before;
        let threshold = if sync_reads { DataAccess::Read } else { DataAccess::Write };
        // The requests of a transaction that is sent whole are checked one by one, so its EXEC adds
        // no write.
        let mut has_multi = false;
        let mut must_wait = || {
            split_requests(sent).any(|request| {
                let access = request_access(request);
                let is = |effect| request_effect(request.1) == Some(effect);
                has_multi |= access == DataAccess::None && is(CommandEffect::Multi);
                let is_checked = has_multi && !before.in_transaction && is(CommandEffect::Exec);
                (if is_checked { DataAccess::Read } else { access }) >= threshold
            })
        };
        if self.protocol.wait_rule() == WaitRule::ByRequest && (mid_request || must_wait()) {
            self.protocol.extend_sync_range(sent_before.saturating_sub(u64::from(mid_request)));
        }
    }

    /// Whether an outstanding reply will wait for replicas, and a further request would get an
    /// ordinary reply: there is no transaction, subscription or blocking command.
    pub(crate) fn has_plain_sync_request(&self) -> bool {
        self.protocol.has_outstanding_sync_request() && self.protocol.is_plain()
    }

    /// Makes the replies to all outstanding requests wait for replicas.
    pub(crate) fn require_confirmation_of_all(&mut self) {
        self.protocol.extend_sync_range(self.protocol.answered);
    }

    /// Whether `replies`, the next data of the master, has to wait for replicas. With `sync_reads`
    /// messages wait too, because a script can publish what it has just written.
    pub(crate) fn needs_confirmation(&self, replies: &[u8], sync_reads: bool) -> bool {
        match self.protocol.wait_rule() {
            WaitRule::ByRequest => {}
            WaitRule::Always => return true,
            WaitRule::Feed | WaitRule::Never => return false,
        }
        // Without messages, data that answers no request shows that replies were miscounted.
        let is_doubtful =
            if self.receives_messages() { sync_reads } else { self.outstanding() == 0 };
        (is_doubtful || self.protocol.has_outstanding_sync_request())
            && !self.shows_nothing_executed(replies)
    }

    /// Whether these replies only refuse requests, begin a transaction, or queue requests in it.
    fn shows_nothing_executed(&self, replies: &[u8]) -> bool {
        let protocol = &self.protocol;
        let answers_multi = protocol.next_tracked.0 == protocol.answered
            && matches!(
                protocol.extended().and_then(|it| it.tracked().next()),
                Some(PendingEffect::Multi)
            );
        let after_multi = replies.strip_prefix(b"+OK\r\n").filter(|_| answers_multi);
        // Outside of a transaction, `+QUEUED` is the result of a script.
        let mut is_queueing = protocol.open_transaction.multi || after_multi.is_some();
        let rest = after_multi.unwrap_or(replies);
        (is_queueing || replies.starts_with(b"-"))
            && self.reply_scanner.is_at_boundary()
            && rest.split_inclusive(|byte| *byte == b'\n').all(|line| {
                is_queueing &= !line.starts_with(b"-EXECABORT");
                (is_queueing && line == b"+QUEUED\r\n") || is_refusal(line)
            })
    }

    /// Handles replies that the replicas have not confirmed in time. Returns the bytes for the
    /// client, in which an `-UNCONFIRMED` error replaces each reply that needed a confirmation, and
    /// whether the session can continue.
    ///
    /// It can if `input` answers all outstanding requests. Otherwise the remaining requests get the
    /// error too, because their replies would wait for `--hold-timeout` once more.
    pub(crate) fn replace_unconfirmed(
        &mut self,
        mut input: &[u8],
        held: bool,
        sync_reads: bool,
    ) -> (Vec<u8>, bool) {
        let mut out = Vec::new();
        if self.protocol.wait_rule() != WaitRule::ByRequest || !self.reply_scanner.is_at_boundary()
        {
            return (out, false);
        }
        while let Reply::Complete { end, .. } = Replies::default().next(input)
            && let Some((reply, rest)) = input.split_at_checked(end)
        {
            let (needs_confirmation, answered) =
                (self.protocol.next_needs_confirmation(), self.protocol.answered);
            let is_released = self.inspect_replies(reply, held).released == end;
            let is_answer = self.protocol.answered > answered;
            // No error can take the place of a message.
            if !is_released || self.is_tunnel() || (sync_reads && !is_answer) {
                break;
            }
            let is_replaced = needs_confirmation && is_answer && !is_refusal(reply);
            out.extend_from_slice(if is_replaced { UNCONFIRMED_ERROR } else { reply });
            input = rest;
        }
        out.extend(unconfirmed_errors(self.outstanding()));
        (out, input.is_empty() && self.outstanding() == 0)
    }

    /// The number of outstanding requests, if their replies would have waited for replicas and
    /// errors can take their place. A blocked client only reconnects, as after any failover.
    pub(crate) fn unanswered_writes(&self) -> Option<u64> {
        let is_replaceable = self.protocol.wait_rule() == WaitRule::ByRequest
            && self.reply_scanner.is_at_boundary()
            && !self.protocol.has_blocking_request();
        (is_replaceable && self.protocol.has_outstanding_sync_request()).then(|| self.outstanding())
    }
}

/// The errors for this many requests whose replies have not arrived.
pub(crate) fn unconfirmed_errors(requests: u64) -> Vec<u8> {
    UNCONFIRMED_ERROR.repeat(requests.min(MAX_UNANSWERED_ERRORS) as usize)
}

impl ProtocolState {
    fn wait_rule(&self) -> WaitRule {
        match self.extended().map(|it| it.wait_rule).unwrap_or_default() {
            WaitRule::ByRequest if self.tunnel.is_some() => WaitRule::Always,
            rule => rule,
        }
    }

    /// Turns the session into a tunnel that carries a replication stream or the output of MONITOR.
    pub(super) fn enter_feed(&mut self, reason: CloseReason) {
        let may_get_write_reply = self.wait_rule() != WaitRule::ByRequest
            || self.mid_request
            || self.has_outstanding_sync_request();
        self.enter_tunnel(reason);
        if !may_get_write_reply {
            self.extended_mut().wait_rule = WaitRule::Feed;
        }
    }

    /// Makes a feed wait like any other tunnel once its client sends anything but complete requests
    /// that touch no data. Redis still executes writes after MONITOR, or after a refused PSYNC.
    pub(super) fn check_feed_requests(&mut self, sent: &[u8], was_mid_request: bool) {
        let is_dataless = |request: (Request, &[u8])| {
            matches!(request.0, Request::Complete { .. })
                && request_access(request) == DataAccess::None
        };
        if self.wait_rule() == WaitRule::Feed
            && (was_mid_request || !split_requests(sent).all(is_dataless))
        {
            self.extended_mut().wait_rule = WaitRule::Always;
        }
    }

    /// Turns the session into a tunnel for TLS. `hello` is the client's first message, which is not
    /// encrypted.
    pub(super) fn enter_tls_tunnel(&mut self, hello: &[u8]) {
        let is_first = self.sent == 0 && self.wait_rule() == WaitRule::ByRequest;
        self.enter_tunnel(CloseReason::Tunnel);
        if is_first && hello.windows(REPLICATION_ALPN.len()).any(|it| it == REPLICATION_ALPN) {
            self.extended_mut().wait_rule = WaitRule::Never;
        }
    }

    fn has_outstanding_sync_request(&self) -> bool {
        self.extended().is_some_and(|it| self.answered < it.sync_range.1)
    }

    /// Makes the replies to request number `first` and all later sent requests wait for replicas.
    fn extend_sync_range(&mut self, first: u64) {
        let (sent, answered) = (self.sent, self.answered);
        let range = &mut self.extended_mut().sync_range;
        let from = if answered < range.1 { range.0.min(first) } else { first };
        *range = (from, sent);
    }

    /// Whether the client gets `-UNCONFIRMED` instead of the next reply, if the replicas do not
    /// confirm that reply in time.
    fn next_needs_confirmation(&mut self) -> bool {
        let range = self.extended().map(|it| it.sync_range.0..it.sync_range.1);
        let in_range = range.is_some_and(|range| range.contains(&self.answered));
        let is_queueing = self.open_transaction.multi;
        in_range
            && match self.front_tracked() {
                Some(PendingEffect::Exec) => true,
                _ if is_queueing => false,
                None | Some(PendingEffect::Block(_) | PendingEffect::Scan | PendingEffect::Pin) => {
                    true
                }
                // A request that changes the session, such as SELECT or MULTI, always gets its real
                // reply, because the client needs to know the state of its session.
                Some(_) => false,
            }
    }
}

/// What a request, which need not be complete, may do with the data.
fn request_access((scanned, request): (Request, &[u8])) -> DataAccess {
    let mut argv = args(request);
    match (scanned, argv.next()) {
        (Request::Complete { .. }, None) => DataAccess::None,
        (Request::Invalid, _) | (_, None) => DataAccess::Write,
        (_, Some(name)) => data_access(&name, || argv.next()),
    }
}

/// Whether this is a complete error that states that its request was not executed.
fn is_refusal(line: &[u8]) -> bool {
    // Redis appends the place in the script to the error of a command that a script has called.
    let is_from_script = || line.windows(8).any(|it| it == b"script: ");
    REFUSALS.iter().any(|refusal| line.starts_with(refusal.as_bytes()))
        && line.ends_with(b"\n")
        && !is_from_script()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session that has sent these requests, each with a write of its own.
    fn session(requests: &[&str], sync_reads: bool) -> SessionState {
        let mut state = SessionState::default();
        requests.iter().for_each(|request| send(&mut state, request, sync_reads));
        state
    }

    fn send(state: &mut SessionState, requests: &str, sync_reads: bool) {
        let (requests, before) = (format!("{requests}\r\n").into_bytes(), state.request_position());
        let released = state.inspect_requests(&requests, 0).released;
        state.record_sync_requests(before, &requests[..released], sync_reads);
    }

    /// What the client gets instead of these replies, and whether its session continues.
    fn replace(state: &mut SessionState, replies: &str, sync_reads: bool) -> (String, bool) {
        let (out, may_continue) = state.replace_unconfirmed(replies.as_bytes(), false, sync_reads);
        let error = String::from_utf8_lossy(UNCONFIRMED_ERROR);
        (String::from_utf8_lossy(&out).replace(&*error, "(error)"), may_continue)
    }

    #[test]
    fn the_request_decides_whether_its_reply_waits() {
        for (request, access) in [
            ("SET a 1", DataAccess::Write),
            ("PING\r\nEXEC", DataAccess::Write),
            ("UNKNOWN", DataAccess::Write),
            ("MULTI\r\nINCR a\r\nEXEC", DataAccess::Write),
            ("MULTI\r\nGET a\r\nEXEC", DataAccess::Read),
            ("FUNCTION LOAD x", DataAccess::Write),
            ("FUNCTION", DataAccess::Write),
            ("get a\r\nPING", DataAccess::Read),
            ("EVAL_RO x 0", DataAccess::Read),
            ("XREAD BLOCK 0 STREAMS s 0", DataAccess::Read),
            ("FUNCTION LIST", DataAccess::Read),
            ("\r\nPING", DataAccess::None),
            ("SELECT 1", DataAccess::None),
            ("INFO", DataAccess::None),
            ("function stats", DataAccess::None),
            ("CONFIG GET save", DataAccess::None),
            ("ACL WHOAMI", DataAccess::None),
        ] {
            let waits =
                [false, true].map(|it| session(&[request], it).needs_confirmation(b"+", it));
            assert_eq!(
                waits,
                [access == DataAccess::Write, access > DataAccess::None],
                "{request}"
            );
        }
    }

    #[test]
    fn replies_wait_until_the_last_write_is_answered() {
        let mut state = session(&["GET a", "INCR a", "GET a"], false);
        for waits in [true, true, false] {
            assert_eq!(state.needs_confirmation(b":1\r\n", false), waits);
            state.inspect_replies(b":1\r\n", false);
        }
        assert!(state.needs_confirmation(b":1\r\n", false), "this reply answers no request");
    }

    /// Messages can reveal unconfirmed writes: a script can publish what it has just written, and
    /// an invalidation names a key that was written.
    #[test]
    fn with_sync_reads_messages_wait_too() {
        let subscribed = "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
        for (request, reply) in [("SUBSCRIBE news", subscribed), ("CLIENT TRACKING ON", "+OK\r\n")]
        {
            let mut state = session(&[request], true);
            state.inspect_replies(reply.as_bytes(), false);
            assert!(state.needs_confirmation(b">", true), "{request}");
            assert!(!state.needs_confirmation(b">", false), "{request}");
        }
        let message = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\n1\r\n";
        let mut state = session(&["SUBSCRIBE news"], true);
        let replaced = replace(&mut state, &format!("{subscribed}{message}"), true);
        assert_eq!(replaced, (subscribed.to_owned(), false));
    }

    #[test]
    fn only_a_refusal_of_redis_itself_passes_without_a_confirmation() {
        let busy = "-BUSY Redis is busy running a script.\r\n";
        for (replies, waits) in [
            (busy, false),
            (&busy.repeat(2), false),
            (&format!("{busy}+OK\r\n"), true),
            (busy.trim_end(), true),
            ("-BUSY job 17 is running\r\n", true),
            ("-OOM command not allowed. script: 1f, on @user_script:1.\r\n", true),
        ] {
            let state = session(&["EVAL x 0", "EVAL x 0"], false);
            assert_eq!(state.needs_confirmation(replies.as_bytes(), false), waits, "{replies}");
        }
    }

    #[test]
    fn a_transaction_waits_from_its_execution_on() {
        let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
        for (replies, waits) in [
            ("+OK\r\n+QUEUED\r\n", false),
            (&format!("+OK\r\n-BUSY Redis is busy running a script.\r\n{aborted}"), false),
            ("+OK\r\n+QUEUED\r\n*1\r\n:1\r\n", true),
            (&format!("+OK\r\n+QUEUED\r\n{aborted}+QUEUED\r\n"), true),
        ] {
            let state = session(&["MULTI\r\nINCR a\r\nEXEC\r\nEVAL x 0"], false);
            assert_eq!(state.needs_confirmation(replies.as_bytes(), false), waits, "{replies}");
        }
        // Redis ignores a second MULTI, so this EXEC executes the write.
        let mut state = session(&["MULTI\r\nINCR a"], false);
        state.inspect_replies(b"+OK\r\n+QUEUED\r\n", false);
        send(&mut state, "MULTI\r\nEXEC", false);
        state.inspect_replies(b"-ERR MULTI calls can not be nested\r\n", false);
        assert!(state.needs_confirmation(b"*1\r\n:1\r\n", false));
    }

    #[test]
    fn errors_replace_the_replies_that_may_depend_on_unconfirmed_data() {
        let refused = "-NOREPLICAS Not enough good replicas to write.\r\n";
        for (requests, replies, expected) in [
            (&["GET a", "INCR a\r\nSELECT 1"][..], ":1\r\n:2\r\n+OK\r\n", ":1\r\n(error)+OK\r\n"),
            (&["EVAL x 0", "EVAL x 0"], "-ERR a is 1\r\n+QUEUED\r\n", "(error)(error)"),
            (&["MULTI\r\nINCR a\r\nEXEC"], "+OK\r\n+QUEUED\r\n*0\r\n", "+OK\r\n+QUEUED\r\n(error)"),
            (&["DEBUG POPULATE 1"], "+OK\r\n", "(error)"),
            (&["INCR a"], refused, refused),
        ] {
            let mut state = session(requests, false);
            assert_eq!(replace(&mut state, replies, false), (expected.to_owned(), true));
            assert!(state.is_idle(), "{requests:?}");
        }
        let mut state = session(&["SCAN 0\r\nGET a"], true);
        let replaced = replace(&mut state, "*2\r\n$1\r\n0\r\n*0\r\n$1\r\n1\r\n", true);
        assert_eq!(replaced, ("(error)(error)".to_owned(), true));
    }

    #[test]
    fn a_feed_waits_once_its_client_may_have_written() {
        for (requests, waits) in [
            (&["AUTH x\r\nREPLCONF capa eof", "PSYNC ? -1", "", "REPLCONF ACK 1"][..], false),
            (&["SYNC"], false),
            (&["SET a 1", "SYNC"], true),
            (&["SET a 1\r\nSYNC"], true),
            (&["REPLCONF capa eof\r\nSET a 1"], true),
            (&["REPLCONF capa eof", "SET a 1", "PING"], true),
            (&["SYNC", "*3\r\n$4\r\nECHO"], true),
            (&["CLIENT REPLY SKIP", "", "SET a 1", "SYNC"], true),
        ] {
            let state = session(requests, false);
            assert_eq!(state.needs_confirmation(b"+", false), waits, "{requests:?}");
        }
    }

    #[test]
    fn tls_waits_unless_the_client_announces_replication() {
        for (requests, waits) in [
            (&["\x16..h2..", "redis-hive-replication"][..], true),
            (&["SET a 1", "\x16..redis-hive-replication.."], true),
            (&["\x16..redis-hive-replication..", "anything"], false),
        ] {
            let state = session(requests, false);
            assert_eq!(state.needs_confirmation(b"+", false), waits, "{requests:?}");
        }
    }
}
