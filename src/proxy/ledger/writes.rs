//! Which replies wait for copies: those to requests that may write and, with `--sync-reads`, all that may show data.

use hive_resp::{Replies, Reply, Request, args};

use super::account::{PendingEffect, ProtocolState};
use super::{SessionState, split_requests};
use crate::commands::{is_read_only, may_return_data};

/// What a client gets instead of a reply that was not confirmed.
const UNCONFIRMED_ERROR: &[u8] =
    b"-UNCONFIRMED executed by the master, but not confirmed by enough replicas: what it \
    wrote or read may be lost (redis-hive)\r\n";

/// Whether the reply to one of these requests waits. Of the last one only the beginning need be here.
fn any_needs_confirmation(sent: &[u8], sync_reads: bool) -> bool {
    let needs_confirmation =
        |name: &[u8]| if sync_reads { may_return_data(name) } else { !is_read_only(name) };
    split_requests(sent).any(|(scanned, request)| {
        scanned == Request::Invalid
            || args(request).next().is_some_and(|name| needs_confirmation(&name))
    })
}

impl SessionState {
    /// How many requests were sent that get a reply.
    pub(crate) fn sent(&self) -> u64 {
        self.protocol.sent
    }

    /// Whether the beginning of a request was sent, and not yet its end.
    pub(crate) fn is_mid_request(&self) -> bool {
        self.protocol.mid_request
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

    /// Whether the master may send messages between the replies.
    pub(crate) fn receives_messages(&self) -> bool {
        self.protocol.subscribed || self.protocol.tracking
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
}

impl ProtocolState {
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
}

#[cfg(test)]
mod tests {
    use super::*;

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
