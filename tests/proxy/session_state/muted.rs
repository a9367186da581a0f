//! CLIENT REPLY: requests without replies.

use hive_proxy::protocol::CloseReason;

use super::conversation::*;

const OK: &str = "+OK\r\n";

fn muted_session(mode: &str) -> SessionHarness {
    let mut it = SessionHarness::default();
    it.client_sends(&encode_command(&format!("CLIENT REPLY {mode}")));
    assert!(it.state.is_idle(), "no reply is outstanding");
    it.assert_not_movable(CloseReason::Bound);
    it
}

#[test]
fn off_lasts_until_on() {
    let mut it = muted_session("OFF");
    for command in ["GET a", "CLIENT REPLY SKIP", "CLIENT REPLY", "GET a"] {
        it.client_sends(&encode_command(command));
    }
    assert!(it.state.is_idle());
    it.round_trip("client reply on", OK);
    it.assert_movable();
    it.round_trip("GET a", "$-1\r\n");
    it.assert_movable();
}

#[test]
fn off_lasts_until_reset() {
    let mut it = muted_session("off");
    it.round_trip("RESET", "+RESET\r\n");
    it.assert_movable();
}

#[test]
fn skip_is_for_the_next_request() {
    for skipped in ["GET a", "CLIENT REPLY", "CLIENT REPLY WHAT"] {
        let mut it = muted_session("SKIP");
        it.client_sends(&encode_command(skipped));
        assert!(it.state.is_idle());
        it.client_sends(&encode_command("GET a"));
        it.assert_not_movable(CloseReason::Bound);
        assert!(!it.state.is_idle());
        it.master_sends("$-1\r\n");
        it.round_trip("CLIENT REPLY ON", OK);
        it.assert_movable();
    }
    let mut it = muted_session("SKIP");
    it.client_sends(&[encode_command("CLIENT REPLY SKIP"), encode_command("GET a")].concat());
    assert!(it.state.is_idle());
    it.round_trip("CLIENT REPLY SKIP", "");
    it.round_trip("CLIENT REPLY ON", OK);
    it.assert_movable();
}

#[test]
fn a_refused_one_changes_nothing() {
    let mut it = SessionHarness::default();
    it.round_trip("CLIENT REPLY WHAT", "-ERR syntax error\r\n");
    it.round_trip("CLIENT REPLY", "-ERR wrong number of arguments\r\n");
    it.assert_movable();
    it.client_sends(&encode_command("CLIENT REPLY OFF"));
    it.master_sends("-NOPERM no\r\n");
    it.assert_not_movable(CloseReason::Tunnel);
}

/// What is set unheard may have failed.
#[test]
fn stateful_commands_need_their_replies() {
    for command in ["SELECT 1", "SUBSCRIBE a", "MULTI", "EVALSHA x 0", "HELLO 3", "BLPOP a 0"] {
        for mode in ["OFF", "SKIP"] {
            let mut it = muted_session(mode);
            it.client_sends(&encode_command(command));
            it.assert_not_movable(CloseReason::Bound);
            it.round_trip("CLIENT REPLY ON", OK);
            it.assert_not_movable(CloseReason::Bound);
        }
    }
    let mut it = muted_session("SKIP");
    it.round_trip("RESET", "");
    it.round_trip("CLIENT REPLY ON", OK);
    it.assert_not_movable(CloseReason::Bound);
}

/// It is queued, or refused, by the server's version.
#[test]
fn in_a_transaction_it_is_followed_no_further() {
    let mut it = SessionHarness::default();
    it.round_trip("MULTI", OK);
    it.client_sends(&encode_command("CLIENT REPLY OFF"));
    it.assert_not_movable(CloseReason::Bound);
}

/// A large request without a reply, sent in pieces.
#[test]
fn a_large_request_may_be_muted_too() {
    let mut it = muted_session("SKIP");
    let large = encode_args(&[b"SET", b"key", &[b'x'; 100_000]]);
    it.client_sends(&large[..50_000]);
    it.assert_not_movable(CloseReason::HalfRequest);
    it.client_sends(&large[50_000..]);
    assert!(it.state.is_idle());
    it.round_trip("GET key", "$-1\r\n");
    it.round_trip("CLIENT REPLY ON", OK);
    it.assert_movable();
}
