//! Which replies wait for copies: those to requests that may write and, with `--sync-reads`, all that may show data.

use hive_resp::{Replies, Reply, Request, args};

use super::account::{Account, What};
use super::{Ledger, split};
use crate::commands::{reads, shows_data};

/// What a client gets instead of a reply that was not confirmed.
const UNCONFIRMED: &[u8] =
    b"-UNCONFIRMED executed by the master, but not confirmed by enough replicas: what it \
    wrote or read may be lost (redis-hive)\r\n";

/// Whether the reply to one of these requests waits. Of the last one only the beginning need be here.
fn any_awaits(sent: &[u8], reads_too: bool) -> bool {
    let awaits = |name: &[u8]| if reads_too { shows_data(name) } else { !reads(name) };
    split(sent).any(|(found, request)| {
        found == Request::Lost || args(request).next().is_some_and(|name| awaits(&name))
    })
}

impl Ledger {
    /// How many requests were sent that get a reply.
    pub(crate) fn sent(&self) -> u64 {
        self.account.sent
    }

    /// Whether the beginning of a request was sent, and not yet its end.
    pub(crate) fn has_begun(&self) -> bool {
        self.account.half
    }

    /// These bytes were let go when so many requests had been sent before. `begun`: they begin with the rest
    /// of a request. `reads_too`: replies to reads wait as well.
    pub(crate) fn note_awaiting(&mut self, before: u64, begun: bool, sent: &[u8], reads_too: bool) {
        if begun || any_awaits(sent, reads_too) {
            self.account.awaits_from(before.saturating_sub(u64::from(begun)));
        }
    }

    /// Replies to all outstanding requests wait.
    pub(crate) fn await_all(&mut self) {
        self.account.awaits_from(self.account.answered);
    }

    /// Whether what the master sends now has to wait. `reads_too`: messages that no request asked for as well. A
    /// script can publish what it has just written.
    pub(crate) fn awaits(&self, reads_too: bool) -> bool {
        let account = &self.account;
        let awaited = account.extra().is_some_and(|it| account.answered < it.awaiting.1);
        awaited || self.is_tunnel() || (reads_too && self.gets_messages())
    }

    /// Whether the master may send messages between the replies.
    pub(crate) fn gets_messages(&self) -> bool {
        self.account.subscribed || self.account.tracking
    }

    /// Takes whole replies that were not confirmed in time. Returns what the client gets, and how many bytes
    /// were taken.
    pub(crate) fn unconfirmed(&mut self, input: &[u8], held: bool) -> (Vec<u8>, usize) {
        let (mut out, mut at) = (Vec::new(), 0);
        let mut scanner = Replies::default();
        while self.account.tunnel.is_none()
            && self.down.between()
            && let Some(rest @ [_, ..]) = input.get(at..)
            && let Reply::Whole { end, .. } = scanner.next(rest)
        {
            let reply = rest.get(..end).unwrap_or_default();
            let (awaits, answered) = (self.account.next_awaits(), self.account.answered);
            if self.replies(reply, held).send < end {
                break;
            }
            let done = !reply.starts_with(b"-") && reply != b"+QUEUED\r\n";
            let is_answer = self.account.answered > answered;
            out.extend_from_slice(if awaits && done && is_answer { UNCONFIRMED } else { reply });
            at += end;
        }
        (out, at)
    }
}

impl Account {
    /// Replies to the requests from this one to the last that was sent wait.
    fn awaits_from(&mut self, first: u64) {
        let (sent, answered) = (self.sent, self.answered);
        let awaiting = &mut self.extra_mut().awaiting;
        let from = if answered < awaiting.1 { awaiting.0.min(first) } else { first };
        *awaiting = (from, sent);
    }

    /// Whether the next reply is one that waits.
    fn next_awaits(&mut self) -> bool {
        let number = self.answered;
        let awaiting = self.extra().map(|it| it.awaiting.0..it.awaiting.1);
        let within = awaiting.is_some_and(|awaiting| awaiting.contains(&number));
        // Replies to what sets the session say how that went.
        let shows_data = |what: &What| matches!(what, What::Exec | What::Block(_) | What::Scan);
        let special = self.front().is_some_and(|what| !shows_data(what));
        within && !special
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
            assert!(!any_awaits(sent, false), "{}", String::from_utf8_lossy(sent));
        }
        for sent in writes {
            assert!(any_awaits(sent, false), "{}", String::from_utf8_lossy(sent));
        }
    }

    fn ask_with(ledger: &mut Ledger, requests: &[u8], reads_too: bool) {
        let before = ledger.sent();
        let up = ledger.requests(requests, 0);
        ledger.note_awaiting(before, false, &requests[..up.send], reads_too);
    }

    fn ask(ledger: &mut Ledger, requests: &[u8]) {
        ask_with(ledger, requests, false);
    }

    #[test]
    fn replies_to_reads_need_not_wait() {
        let mut ledger = Ledger::default();
        ask(&mut ledger, b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n");
        assert!(!ledger.awaits(false));
        ask(&mut ledger, b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n");
        assert!(ledger.awaits(false));
        ledger.replies(b"$1\r\n1\r\n", false);
        assert!(ledger.awaits(false), "the write is outstanding");
        ledger.replies(b":2\r\n", false);
        assert!(!ledger.awaits(false));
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
            let mut ledger = Ledger::default();
            ask_with(&mut ledger, format!("{request}\r\n").as_bytes(), true);
            assert_eq!(ledger.awaits(true), waits, "{request}");
            ledger.replies(reply.as_bytes(), false);
            assert!(!ledger.awaits(true), "{request}: it is answered");
        }
    }

    /// A script can publish what it has just written, and an invalidation names a key that was.
    #[test]
    fn with_sync_reads_messages_wait_too() {
        let subscribed = "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
        for (request, reply) in [("SUBSCRIBE news", subscribed), ("CLIENT TRACKING ON", "+OK\r\n")]
        {
            let mut ledger = Ledger::default();
            ledger.requests(format!("{request}\r\n").as_bytes(), 0);
            ledger.replies(reply.as_bytes(), false);
            assert!(ledger.awaits(true) && !ledger.awaits(false), "{request}");
        }
    }

    #[test]
    fn no_data_is_shown_that_was_not_confirmed() {
        let mut ledger = Ledger::default();
        ask_with(&mut ledger, b"SCAN 0\r\nGET a\r\nPING\r\n", true);
        let (out, _) = ledger.unconfirmed(b"*2\r\n$1\r\n0\r\n*0\r\n$1\r\n1\r\n", false);
        assert_eq!(out, UNCONFIRMED.repeat(2));
    }

    #[test]
    fn only_what_was_written_is_said_to_be_unconfirmed() {
        let mut ledger = Ledger::default();
        ask(&mut ledger, b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n");
        let mut pipeline = b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n".repeat(3);
        pipeline.extend_from_slice(b"*2\r\n$6\r\nSELECT\r\n$1\r\n1\r\n");
        ask(&mut ledger, &pipeline);
        let (out, taken) =
            ledger.unconfirmed(b"$1\r\n1\r\n:2\r\n-ERR no\r\n:3\r\n+OK\r\n:4", false);
        let error = String::from_utf8_lossy(UNCONFIRMED);
        let told = String::from_utf8_lossy(&out).replace(&*error, "(error)");
        assert_eq!(told, "$1\r\n1\r\n(error)-ERR no\r\n(error)+OK\r\n");
        assert_eq!(taken, b"$1\r\n1\r\n:2\r\n-ERR no\r\n:3\r\n+OK\r\n".len());
        assert!(ledger.is_settled());
    }
}
