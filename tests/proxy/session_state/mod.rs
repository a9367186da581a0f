//! [`SessionState`] without sockets: the test hands it the bytes of a client and of a master. The
//! files follow those of `src/proxy/protocol/`.

mod effects;
mod framing;
mod real_servers;
mod retry;
mod rewrite;
mod settings;

use hive_proxy::CloseReason;
use hive_proxy::protocol::{
    MasterChangeKind, ReplyDecision, RequestDecision, RetryAction, RetrySpan, SessionState,
};

use crate::support::encode_request;

const OK: &str = "+OK\r\n";
const ERR: &str = "-ERR no\r\n";
const QUEUED: &str = "+QUEUED\r\n";
const HELLO_2: &str = "*2\r\n$5\r\nproto\r\n:2\r\n";
const HELLO_3: &str = "%1\r\n$5\r\nproto\r\n:3\r\n";

/// A session state with the buffers that a real session keeps around it.
#[derive(Default)]
struct SessionHarness {
    state: SessionState,
    /// The time in milliseconds.
    now: u64,
    /// Whether a switchover holds the clients.
    held: bool,
    /// Bytes of the client that the state has not released.
    pending_requests: Vec<u8>,
    /// Bytes of the master that the state has not released.
    pending_replies: Vec<u8>,
    to_master: Vec<u8>,
    to_client: Vec<u8>,
    /// The last released requests, if they may be repeated. A worker has them in its retry buffer.
    last_request: Option<Vec<u8>>,
}

impl SessionHarness {
    /// A new session during a switchover.
    fn held() -> SessionHarness {
        SessionHarness { held: true, ..SessionHarness::default() }
    }

    fn client_sends(&mut self, bytes: &[u8]) -> RequestDecision {
        self.pending_requests.extend_from_slice(bytes);
        let decision = self.state.inspect_requests(&self.pending_requests, self.now);
        assert!(
            decision.released <= self.pending_requests.len(),
            "{decision:?} of {}",
            self.pending_requests.len()
        );
        assert!(
            decision.body_remaining == 0 || decision.released == self.pending_requests.len(),
            "{decision:?} of {}",
            self.pending_requests.len()
        );
        let sent: Vec<u8> = self.pending_requests.drain(..decision.released).collect();
        if !sent.is_empty() {
            let span = RetrySpan::new(1, sent.len().min(RetrySpan::MAX_LEN))
                .filter(|_| decision.retryable);
            self.state.set_retry_span(span);
            self.last_request = span.map(|_| sent.clone());
        }
        self.to_master.extend(sent);
        decision
    }

    fn master_sends(&mut self, bytes: impl AsRef<[u8]>) -> ReplyDecision {
        self.pending_replies.extend_from_slice(bytes.as_ref());
        let mut decision = self.state.inspect_replies(&self.pending_replies, self.held);
        if decision.not_executed
            && self.state.refused_span().is_some()
            && !self.state.prepare_retry(self.last_request.as_deref())
        {
            let rest =
                self.state.inspect_replies(&self.pending_replies[decision.released..], self.held);
            decision = ReplyDecision { released: decision.released + rest.released, ..rest };
        }
        assert!(
            decision.released <= self.pending_replies.len(),
            "{decision:?} of {}",
            self.pending_replies.len()
        );
        assert!(
            decision.body_remaining == 0 || decision.released == self.pending_replies.len(),
            "{decision:?}"
        );
        self.to_client.extend(self.pending_replies.drain(..decision.released));
        // Replies may only be held back for a reason. Each refusal has fewer than 60 bytes.
        let refusals = self.state.refused_span().map_or(0, |_| 60 * self.to_master.len());
        assert!(
            self.pending_replies.len() < 64 + refusals
                || decision.not_executed
                || decision.cut.is_some()
                || decision.rewrite.is_some()
                || self.state.is_request_deferred(),
            "too much is held back: {:?}",
            self.pending_replies
        );
        decision
    }

    /// Passes a request and its reply, both of which must be released at once.
    fn round_trip(&mut self, command: &str, reply: &str) {
        let request = encode_command(command);
        assert_eq!(self.client_sends(&request).released, request.len(), "{command}");
        assert_eq!(self.master_sends(reply).released, reply.len(), "{command}: {reply}");
    }

    /// Whether the session may move in a switchover, and in a failover.
    fn may_move(&self) -> [Result<(), CloseReason>; 2] {
        [MasterChangeKind::Switchover, MasterChangeKind::Failover]
            .map(|change| self.state.check_move(change))
    }

    /// Asserts that the session is idle, and may move in both kinds of change.
    #[track_caller]
    fn assert_movable(&self) {
        assert_eq!(self.may_move(), [Ok(()); 2]);
        assert!(self.state.is_idle() && !self.state.is_mid_request_or_transaction());
    }

    #[track_caller]
    fn assert_not_movable(&self, reason: CloseReason) {
        assert_eq!(self.may_move(), [Err(reason); 2]);
    }

    /// The requests that would restore the settings on a new connection.
    fn replayed_commands(&self) -> Vec<String> {
        let (bytes, count) = self.state.setup_requests();
        let requests = decode_commands(&bytes);
        assert_eq!(requests.len(), count as usize);
        requests
    }

    /// Takes the requests to repeat, or the reply that the client gets instead.
    fn resend(&mut self) -> Option<String> {
        self.state.take_retry(self.now).map(|resend| match resend {
            RetryAction::Resend(request) => decode_commands(&request).join("; "),
            RetryAction::TimeoutReply(reply) => String::from_utf8_lossy(reply).into_owned(),
        })
    }
}

/// Encodes a request whose arguments are separated by spaces. `''` is an empty argument.
fn encode_command(command: &str) -> Vec<u8> {
    encode_request(&Vec::from_iter(
        command.split(' ').map(|arg| if arg == "''" { "" } else { arg }),
    ))
}

fn encode_commands(commands: &[&str]) -> Vec<u8> {
    commands.iter().flat_map(|command| encode_command(command)).collect()
}

/// The reverse of [`encode_commands`].
fn decode_commands(bytes: &[u8]) -> Vec<String> {
    let (mut scanner, mut rest, mut commands) = (hive_resp::Requests::default(), bytes, Vec::new());
    while let hive_resp::Request::Complete { end } = scanner.next(rest) {
        let args: Vec<String> = hive_resp::args(&rest[..end])
            .map(|arg| String::from_utf8_lossy(&arg).into_owned())
            .collect();
        commands.push(args.join(" "));
        rest = &rest[end..];
    }
    assert!(rest.is_empty(), "an incomplete request follows: {rest:?}");
    commands
}
