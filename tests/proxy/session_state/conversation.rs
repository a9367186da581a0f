//! A client and a master with nothing but an account between them.

use hive_proxy::protocol::{
    CloseReason, MasterChangeKind, ReplyDecision, RequestDecision, RetryAction, RetrySpan,
    SessionState,
};

/// A request: words divided by blanks; `''` is an empty one.
pub fn encode_command(args: &str) -> Vec<u8> {
    let args: Vec<&[u8]> =
        args.split(' ').map(|arg| if arg == "''" { &[][..] } else { arg.as_bytes() }).collect();
    encode_args(&args)
}

/// A request of these words.
pub fn encode_args(args: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        out.extend(format!("${}\r\n", arg.len()).bytes());
        out.extend_from_slice(arg);
        out.extend(b"\r\n");
    }
    out
}

/// Keeps what was not sent on, in both directions, as a relay does.
#[derive(Default)]
pub struct SessionHarness {
    pub state: SessionState,
    /// Milliseconds.
    pub now: u64,
    /// Whether a planned change is under way.
    pub held: bool,
    /// What the client has sent and the master has not got.
    pub pending_requests: Vec<u8>,
    /// What the master has sent and the client has not got.
    pub pending_replies: Vec<u8>,
    /// All that the master has got.
    pub to_master: Vec<u8>,
    /// All that the client has got.
    pub to_client: Vec<u8>,
    /// What the master got last, if it is remembered.
    pub last_request: Option<Vec<u8>>,
}

impl SessionHarness {
    /// Bytes come from the client.
    pub fn client_sends(&mut self, bytes: &[u8]) -> RequestDecision {
        self.pending_requests.extend_from_slice(bytes);
        let up = self.state.inspect_requests(&self.pending_requests, self.now);
        assert!(
            up.released <= self.pending_requests.len(),
            "{up:?} of {}",
            self.pending_requests.len()
        );
        assert!(
            up.body_remaining == 0 || up.released == self.pending_requests.len(),
            "{up:?} of {}",
            self.pending_requests.len()
        );
        let sent: Vec<u8> = self.pending_requests.drain(..up.released).collect();
        if !sent.is_empty() {
            let mark =
                RetrySpan::new(1, sent.len().min(RetrySpan::MAX_LEN)).filter(|_| up.retryable);
            self.state.set_retry_span(mark);
            self.last_request = mark.map(|_| sent.clone());
        }
        self.to_master.extend(sent);
        up
    }

    /// Bytes come from the master.
    pub fn master_sends(&mut self, bytes: impl AsRef<[u8]>) -> ReplyDecision {
        self.pending_replies.extend_from_slice(bytes.as_ref());
        let mut down = self.state.inspect_replies(&self.pending_replies, self.held);
        if down.not_executed
            && self.state.refused_span().is_some()
            && !self.state.prepare_retry(self.last_request.as_deref())
        {
            let rest =
                self.state.inspect_replies(&self.pending_replies[down.released..], self.held);
            down = ReplyDecision { released: down.released + rest.released, ..rest };
        }
        assert!(
            down.released <= self.pending_replies.len(),
            "{down:?} of {}",
            self.pending_replies.len()
        );
        assert!(
            down.body_remaining == 0 || down.released == self.pending_replies.len(),
            "{down:?}"
        );
        self.to_client.extend(self.pending_replies.drain(..down.released));
        let refusals = self.state.refused_span().map_or(0, |_| 60 * self.to_master.len());
        assert!(
            self.pending_replies.len() < 64 + refusals
                || down.not_executed
                || down.cut.is_some()
                || down.rewrite.is_some()
                || self.state.is_request_deferred(),
            "much is held back: {:?}",
            self.pending_replies
        );
        down
    }

    /// A request that is sent at once, and its reply.
    pub fn round_trip(&mut self, command: &str, reply: &str) {
        let request = encode_command(command);
        assert_eq!(self.client_sends(&request).released, request.len(), "{command}");
        assert_eq!(self.master_sends(reply).released, reply.len(), "{command}: {reply}");
    }

    /// Whether it may move in a planned change, and after a crash.
    pub fn may_move(&self) -> [Result<(), CloseReason>; 2] {
        [MasterChangeKind::Switchover, MasterChangeKind::Failover]
            .map(|change| self.state.check_move(change))
    }

    /// It may move, whatever happens, and nothing is begun.
    #[track_caller]
    pub fn assert_movable(&self) {
        assert_eq!(self.may_move(), [Ok(()); 2]);
        assert!(self.state.is_idle() && !self.state.is_mid_request_or_transaction());
    }

    /// It may never move.
    #[track_caller]
    pub fn assert_not_movable(&self, reason: CloseReason) {
        assert_eq!(self.may_move(), [Err(reason); 2]);
    }

    /// What a new connection is sent, each request as its words.
    pub fn replayed_commands(&self) -> Vec<String> {
        let (bytes, count) = self.state.setup_requests();
        let requests = decode_commands(&bytes);
        assert_eq!(requests.len(), count as usize);
        requests
    }

    /// The request to be sent again, as its words, or the reply to be given.
    pub fn resend(&mut self) -> Option<String> {
        self.state.take_retry(self.now).map(|resend| match resend {
            RetryAction::Resend(request) => decode_commands(&request).join("; "),
            RetryAction::TimeoutReply(reply) => String::from_utf8_lossy(reply).into_owned(),
        })
    }
}

/// The requests in these bytes, each as its words with blanks between them.
pub fn decode_commands(bytes: &[u8]) -> Vec<String> {
    let (mut scanner, mut rest, mut commands) = (hive_resp::Requests::default(), bytes, Vec::new());
    while let hive_resp::Request::Complete { end } = scanner.next(rest) {
        let args: Vec<String> = hive_resp::args(&rest[..end])
            .map(|arg| String::from_utf8_lossy(&arg).into_owned())
            .collect();
        commands.push(args.join(" "));
        rest = &rest[end..];
    }
    assert!(rest.is_empty(), "whole requests, and then {rest:?}");
    commands
}
