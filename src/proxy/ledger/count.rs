//! The numbers of requests, for measuring.

use hive_resp::Replies;

use super::{LastReplies, SessionState};

impl SessionState {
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
}

#[cfg(test)]
mod tests {
    /// Requests are sent one by one, and each reply is given back.
    #[test]
    fn only_requests_that_cannot_block_are_plain() {
        let mut state = super::SessionState::default();
        for (request, plain) in [("GET a", true), ("SUBSCRIBE a", false), ("BLPOP a 0", false)] {
            assert_eq!(state.outstanding(), 0);
            state.inspect_requests(format!("{request}\r\n").as_bytes(), 0);
            assert_eq!(state.has_only_plain_outstanding(), plain, "{request}");
            assert_eq!(state.outstanding(), 1);
            state = super::SessionState::default();
        }
    }

    #[test]
    fn errors_are_noticed_wherever_they_are() {
        let mut state = super::SessionState::default();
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
