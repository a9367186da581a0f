//! The numbers of requests, for measuring.

use hive_resp::Replies;

use super::{Heard, Ledger};

impl Ledger {
    /// Number of answered requests.
    #[inline]
    pub(crate) fn answered(&self) -> u64 {
        self.account.answered
    }

    /// Number of outstanding replies.
    #[inline]
    pub(crate) fn owed(&self) -> u64 {
        self.account.sent.saturating_sub(self.account.answered)
    }

    /// Whether requests are outstanding, and none of them can block.
    pub(crate) fn is_simple(&self) -> bool {
        self.owed() > 0 && self.account.is_plain()
    }

    /// Whether the last replies contained an error.
    #[inline]
    pub(crate) fn has_failed(&self) -> bool {
        self.heard == Heard::Error
    }

    /// The state of the parser of replies, to parse the next ones again.
    #[inline]
    pub(crate) fn scanner(&self) -> Option<Replies> {
        (!self.down.between()).then(|| self.down.clone())
    }
}

#[cfg(test)]
mod tests {
    /// Requests are sent one by one, and each reply is given back.
    #[test]
    fn only_requests_that_cannot_block_are_simple() {
        let mut ledger = super::Ledger::default();
        for (request, simple) in [("GET a", true), ("SUBSCRIBE a", false), ("BLPOP a 0", false)] {
            assert_eq!(ledger.owed(), 0);
            ledger.requests(format!("{request}\r\n").as_bytes(), 0);
            assert_eq!(ledger.is_simple(), simple, "{request}");
            assert_eq!(ledger.owed(), 1);
            ledger = super::Ledger::default();
        }
    }

    #[test]
    fn errors_are_noticed_wherever_they_are() {
        let mut ledger = super::Ledger::default();
        ledger.requests(&b"PING\r\n".repeat(9), 0);
        for (replies, failed) in [
            (&b"+OK\r\n+OK\r\n"[..], false),
            (b"+OK\r\n-ERR a\r\n-ERR b\r\n", true),
            (b"$5\r\n-E", false),
            (b"RR \r\n:1\r\n-ER", false),
            (b"R c\r\n:1\r\n", true),
        ] {
            ledger.replies(replies, false);
            assert_eq!(ledger.has_failed(), failed, "{}", String::from_utf8_lossy(replies));
        }
        assert_eq!(ledger.answered(), 9);
    }
}
