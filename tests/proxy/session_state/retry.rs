//! Requests that a demoted master refuses in a switchover, and that the next master gets instead:
//! first blocking commands, then plain requests.

use hive_proxy::CloseReason;

use super::{HELLO_3, OK, QUEUED, SessionHarness, encode_command, encode_commands};
use crate::support::{READONLY, UNBLOCKED, encode_args};

/// A session whose command has been blocked for 1.5 s when a switchover begins.
fn blocked_session(command: &str) -> SessionHarness {
    let mut session = SessionHarness { now: 1000, ..SessionHarness::default() };
    assert_eq!(
        session.client_sends(&encode_command(command)).released,
        encode_command(command).len()
    );
    (session.now, session.held) = (2500, true);
    session
}

/// A [`blocked_session`] that the old master has refused, and that has moved.
#[track_caller]
fn interrupted_session(command: &str, refusal: &str) -> SessionHarness {
    let mut session = blocked_session(command);
    let decision = session.master_sends(refusal);
    assert_eq!(
        (decision.released, decision.body_remaining, decision.not_executed),
        (0, 0, true),
        "{command}"
    );
    assert_eq!(session.may_move(), [Ok(()), Err(CloseReason::Outstanding)]);
    assert!(session.state.is_idle());
    session.pending_replies.clear();
    session.state.mark_moved();
    session
}

/// Asserts that this refusal ends the session, and does not reach the client.
#[track_caller]
fn assert_closed_silently(session: &mut SessionHarness, refusal: &str) {
    let before = session.to_client.len();
    let decision = session.master_sends(refusal);
    assert_eq!(
        (decision.cut, decision.not_executed),
        (Some(CloseReason::Blocked), false),
        "{refusal}"
    );
    assert_eq!(session.to_client.len(), before, "{refusal}");
}

#[test]
fn a_hold_does_not_wait_for_a_blocked_session() {
    let mut session = blocked_session("BLPOP key 0");
    assert!(session.state.is_idle());
    session.assert_not_movable(CloseReason::Blocked);
    session.master_sends("*2\r\n$3\r\nkey\r\n$1\r\nv\r\n");
    session.assert_movable();
    assert_eq!(session.resend(), None);

    session.client_sends(&encode_commands(&["GET a", "BLPOP key 0"]));
    assert!(!session.state.is_idle(), "a hold waits for the reply to GET");
    session.master_sends("$-1\r\n");
    assert!(session.state.is_idle());
    session.client_sends(&encode_command("GET a"));
    assert!(!session.state.is_idle());
    let mut session = SessionHarness::default();
    session.client_sends(&encode_command("WAIT 1 0"));
    assert!(!session.state.is_idle());
    session.master_sends(":1\r\n");
    session.client_sends(&encode_command("XREAD STREAMS block 0"));
    assert!(!session.state.is_idle(), "`block` is a key here");
}

#[test]
fn a_blocking_command_is_repeated_with_the_rest_of_its_timeout() {
    let cases = [
        ("BLPOP a b 2", "BLPOP a b 0.500"),
        ("blpop a b 2.25", "blpop a b 0.750"),
        ("BRPOP a 1.5001", "BRPOP a 0.002"),
        ("BRPOPLPUSH a b 10", "BRPOPLPUSH a b 8.500"),
        ("BLMOVE a b LEFT RIGHT 3600", "BLMOVE a b LEFT RIGHT 3598.500"),
        ("BLMOVEM a b LEFT LEFT 2 COUNT 3 OBO", "BLMOVEM a b LEFT LEFT 0.500 COUNT 3 OBO"),
        ("BZMOVE a b MIN 2 COUNT 3", "BZMOVE a b MIN 0.500 COUNT 3"),
        ("BLMPOP 2 1 a LEFT COUNT 2", "BLMPOP 0.500 1 a LEFT COUNT 2"),
        ("BZPOPMIN a 2", "BZPOPMIN a 0.500"),
        ("BZPOPMAX a 2", "BZPOPMAX a 0.500"),
        ("BZMPOP 2 1 a MIN", "BZMPOP 0.500 1 a MIN"),
        ("XREAD BLOCK 2000 STREAMS s 0-0", "XREAD BLOCK 500 STREAMS s 0-0"),
        ("XREAD COUNT 7 block 2000 STREAMS s t 0-0 5", "XREAD COUNT 7 block 500 STREAMS s t 0-0 5"),
        (
            "XREADGROUP GROUP block block BLOCK 2000 STREAMS s >",
            "XREADGROUP GROUP block block BLOCK 500 STREAMS s >",
        ),
        (
            "XREADGROUP NOACK COUNT 5 CLAIM 9 BLOCK 1501 GROUP g c STREAMS $ >",
            "XREADGROUP NOACK COUNT 5 CLAIM 9 BLOCK 1 GROUP g c STREAMS $ >",
        ),
        ("BLPOP a 0", "BLPOP a 0"),
        ("BLPOP a 0.0", "BLPOP a 0.0"),
        ("XREAD BLOCK 0 STREAMS s 0-0", "XREAD BLOCK 0 STREAMS s 0-0"),
    ];
    for (command, resent) in cases {
        for refusal in [UNBLOCKED, READONLY] {
            let mut session = interrupted_session(command, refusal);
            assert_eq!(session.resend().as_deref(), Some(resent));
            assert_eq!(session.resend(), None, "the request is repeated only once");
            session.assert_not_movable(CloseReason::Blocked);
            session.master_sends("*2\r\n$1\r\na\r\n$1\r\nv\r\n");
            session.assert_movable();
        }
    }
}

#[test]
fn a_second_switchover_shortens_the_timeout_again() {
    let mut session = interrupted_session("BLPOP a 2", UNBLOCKED);
    assert_eq!(session.resend().as_deref(), Some("BLPOP a 0.500"));
    session.now += 200;
    assert!(session.master_sends(UNBLOCKED).not_executed);
    session.now += 100;
    assert_eq!(session.resend().as_deref(), Some("BLPOP a 0.200"));
}

#[test]
fn an_inline_blocking_command_is_repeated_too() {
    let mut session = SessionHarness::held();
    session.client_sends(b"BLPOP 'a b' 2\r\n");
    session.now = 500;
    assert!(session.master_sends(UNBLOCKED).not_executed);
    assert_eq!(session.resend().as_deref(), Some("BLPOP a b 1.500"));
}

#[test]
fn a_blocking_command_whose_timeout_has_passed_gets_a_null_reply() {
    for command in ["BLPOP a 1.5", "BLMOVE a b LEFT LEFT 0.001", "XREAD BLOCK 1500 STREAMS s 0"] {
        let mut session = interrupted_session(command, UNBLOCKED);
        assert_eq!(session.resend().as_deref(), Some("*-1\r\n"));
        session.assert_movable();
        let mut session = SessionHarness::held();
        session.round_trip("HELLO 3", HELLO_3);
        session.client_sends(&encode_command(command));
        session.now = 5000;
        assert!(session.master_sends(READONLY).not_executed);
        assert_eq!(session.resend().as_deref(), Some("_\r\n"));
        session.assert_movable();
    }
}

#[test]
fn a_blocking_command_that_cannot_be_repeated_ends_the_session() {
    let long = format!("BLPOP {} 0", "x".repeat(65_536));
    for command in [
        "XREAD BLOCK 0 STREAMS s $",
        "XREAD BLOCK 0 STREAMS s t 0-0 +",
        "BLPOP a what",
        "BLPOP a -1",
        "BLPOP a inf",
        "XREAD BLOCK 1.5 STREAMS s 0",
        "WAIT 1 0",
        "WAITAOF 1 0 0",
        &long,
    ] {
        for refusal in [UNBLOCKED, READONLY] {
            let mut session = blocked_session(command);
            assert_closed_silently(&mut session, refusal);
            assert_eq!(session.resend(), None);
        }
    }
    // In a transaction no command blocks, so the refusal is an ordinary error.
    let mut session = SessionHarness::held();
    session.round_trip("MULTI", OK);
    session.round_trip("BLPOP a 0", READONLY);
    session.round_trip("BLPOP a 0", QUEUED);
    session.round_trip("EXEC", "-EXECABORT\r\n");
    session.assert_movable();
}

#[test]
fn a_blocking_command_is_only_repeated_if_it_is_the_last_request() {
    let mut session = blocked_session("BLPOP a 0");
    session.client_sends(&encode_command("GET a"));
    assert_closed_silently(&mut session, UNBLOCKED);
    let mut session = SessionHarness::held();
    session.client_sends(&encode_commands(&["GET a", "BLPOP a 0"]));
    let decision = session.master_sends(["$-1\r\n", UNBLOCKED].concat());
    assert_eq!(
        (decision.released, decision.not_executed),
        (5, true),
        "no request follows the command"
    );
    assert_eq!(session.resend().as_deref(), Some("BLPOP a 0"));
    let mut session = blocked_session("BLPOP a 0");
    session.client_sends(&encode_command("BLPOP b 0"));
    session.master_sends("*2\r\n$1\r\na\r\n$1\r\nv\r\n");
    assert_closed_silently(&mut session, UNBLOCKED);
    let mut session = blocked_session("BLPOP a 0");
    session.client_sends(&encode_args(&[b"SET", b"key", &[b'x'; 100_000]])[..50_000]);
    assert_closed_silently(&mut session, UNBLOCKED);
    let mut session = blocked_session("BLPOP a 0");
    session.client_sends(&encode_command("CLIENT REPLY OFF"));
    assert_closed_silently(&mut session, UNBLOCKED);
    let mut session = blocked_session("BLPOP a 0");
    session.client_sends(&encode_command("GET a")[..10]);
    assert!(
        session.master_sends(UNBLOCKED).not_executed,
        "a request that was not released does not count"
    );
}

/// Commands of modules may block too, and the proxy does not know which of them do.
#[test]
fn an_unknown_blocking_command_or_wait_ends_the_session_without_an_error() {
    let mut session = SessionHarness::held();
    session.client_sends(&encode_command("FT.SEARCH a b"));
    assert_closed_silently(&mut session, UNBLOCKED);
    let mut session = SessionHarness::held();
    session.client_sends(&encode_command("WAIT 1 0"));
    assert_closed_silently(&mut session, "-ERR WAIT cannot be used with replica instances.\r\n");
}

/// The master may be demoted before this node learns of the change.
#[test]
fn unblocked_ends_the_session_even_without_a_hold() {
    for command in ["BLPOP a 0", "XREAD BLOCK 0 STREAMS s $", "WAIT 1 0"] {
        let mut session = blocked_session(command);
        session.held = false;
        assert_closed_silently(&mut session, UNBLOCKED);
        let mut session = blocked_session(command);
        session.held = false;
        assert_eq!(
            session.master_sends(READONLY).released,
            READONLY.len(),
            "READONLY is a normal error of a replica"
        );
    }
}

#[test]
fn other_errors_of_a_blocking_command_go_to_the_client() {
    let others = [
        "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n",
        "-WRONGTYPE no\r\n",
        "-READONLYX\r\n",
    ];
    for reply in others {
        let mut session = blocked_session("BLPOP a 0");
        assert_eq!(session.master_sends(reply).released, reply.len());
        session.assert_movable();
    }
}

#[test]
fn an_error_in_chunks_is_held_back_while_it_may_be_unblocked() {
    for cut in 1..40 {
        let mut session = blocked_session("BLPOP a 0");
        let decision = session.master_sends(&UNBLOCKED[..cut]);
        assert_eq!(decision.released, 0, "after {cut}");
        assert_eq!(decision.not_executed, cut >= "-UNBLOCKED force unblock".len(), "after {cut}");
        if !decision.not_executed {
            session.assert_not_movable(CloseReason::Blocked);
            assert!(session.master_sends(&UNBLOCKED[cut..]).not_executed);
        }
        assert_eq!(session.to_client, b"");
    }
    let other = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    let mut session = blocked_session("BLPOP a 0");
    for at in 0..other.len() {
        session.master_sends(&other[at..=at]);
        assert_eq!(
            session.pending_replies.len(),
            if at < "-UNBLOCKED ".len() { at + 1 } else { 0 }
        );
    }
    assert_eq!(session.to_client, other.as_bytes());
    session.assert_movable();
}

#[test]
fn an_error_that_began_before_the_hold_is_held_back_too() {
    let mut session = blocked_session("BLPOP a 0");
    session.held = false;
    session.master_sends(&UNBLOCKED[..5]);
    session.held = true;
    assert!(session.master_sends(&UNBLOCKED[5..]).not_executed);
    assert_eq!(session.to_client, b"");
}

#[test]
fn a_value_that_looks_like_a_refusal_is_released() {
    let mut session = blocked_session("BLPOP a 0");
    session.master_sends("*2\r\n$1\r\na\r\n$12\r\n");
    assert!(!session.master_sends("-READONLY x!\r\n").not_executed);
    session.assert_movable();
}

#[test]
fn the_beginning_of_an_error_is_released_when_the_hold_ends() {
    let mut session = blocked_session("BLPOP a 0");
    session.master_sends(&READONLY[..5]);
    session.held = false;
    assert_eq!(session.master_sends("").released, 5);
    session.master_sends(&READONLY[5..]);
    session.assert_movable();
}

#[test]
fn later_requests_follow_the_repeated_command() {
    let mut session = interrupted_session("BLPOP a 0", UNBLOCKED);
    assert_eq!(session.resend().as_deref(), Some("BLPOP a 0"));
    session.client_sends(&encode_command("GET a"));
    session.master_sends("*2\r\n$1\r\na\r\n$1\r\nv\r\n");
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends("$-1\r\n");
    session.assert_movable();
}

/// A session that has sent these requests together, and waits for their replies in a switchover.
fn held_session_after(requests: &[&str]) -> SessionHarness {
    let mut session = SessionHarness::held();
    let bytes = encode_commands(requests);
    assert_eq!(session.client_sends(&bytes).released, bytes.len());
    session
}

#[test]
fn a_refused_request_is_repeated_once() {
    for command in
        ["SET a b", "incr a", "DEL a b c", "XADD s * f v", "NEVER-HEARD-OF a", "LPUSH a *"]
    {
        let mut session = held_session_after(&[command]);
        let decision = session.master_sends(READONLY);
        assert_eq!((decision.released, decision.not_executed), (0, true), "{command}");
        assert_eq!(session.may_move(), [Ok(()), Err(CloseReason::Outstanding)]);
        assert!(session.state.is_idle());
        session.pending_replies.clear();
        session.state.mark_moved();
        assert_eq!(session.resend().as_deref(), Some(command));
        assert_eq!(session.resend(), None, "the request is repeated only once");
        session.assert_not_movable(CloseReason::Outstanding);
        assert!(
            !session.master_sends(READONLY).not_executed,
            "a second refusal goes to the client"
        );
        session.assert_movable();
        assert_eq!(session.to_client, READONLY.as_bytes());
    }
}

#[test]
fn a_pipeline_is_repeated_from_its_first_refused_request() {
    let commands = ["SET a 1", "GET a", "SET b 2", "SET c 3"];
    for answered in 0..commands.len() {
        let mut session = held_session_after(&commands);
        session.master_sends("+OK\r\n".repeat(answered));
        for left in (1..commands.len() - answered).rev() {
            assert!(!session.master_sends(READONLY).not_executed, "{left} refusals are missing");
        }
        assert!(session.master_sends(READONLY).not_executed);
        assert_eq!(session.to_client.len(), 5 * answered);
        assert_eq!(session.resend(), Some(commands[answered..].join("; ")));
        session.pending_replies.clear();
        session.master_sends("+OK\r\n".repeat(commands.len() - answered));
        session.assert_movable();
    }
}

/// Repeating only the refused requests would change their order, so the client gets all replies.
#[test]
fn a_partly_refused_pipeline_is_not_repeated() {
    let commands = ["SET a 1", "PUBLISH a b", "SET b 2"];
    for reply in [":1\r\n", "-ERR no\r\n", "-READONLY script: x\r\n", ">1\r\n+a\r\n:1\r\n"] {
        let mut session = held_session_after(&commands);
        assert_eq!(session.master_sends(READONLY).released, 0);
        assert_eq!(session.master_sends(reply).released, READONLY.len() + reply.len());
        assert!(
            !session.master_sends(READONLY).not_executed,
            "the client has received the first refusal"
        );
        assert_eq!(session.to_client.len(), 2 * READONLY.len() + reply.len());
        session.assert_movable();
    }
}

#[test]
fn only_requests_of_the_last_read_can_be_repeated() {
    let mut session = held_session_after(&["SET a 1"]);
    session.client_sends(&encode_command("SET b 2"));
    session.master_sends(READONLY);
    assert!(!session.master_sends(READONLY).not_executed);
    session.assert_movable();
    let mut session = held_session_after(&["SET a 1"]);
    session.client_sends(&encode_command("SET b 2"));
    session.master_sends(OK);
    assert!(
        session.master_sends(READONLY).not_executed,
        "the request of the first read was answered"
    );
    assert_eq!(session.resend().as_deref(), Some("SET b 2"));
    let mut session = held_session_after(&["SET a 1"]);
    session.last_request = None;
    assert!(!session.master_sends(READONLY).not_executed, "the stored request is overwritten");
    assert_eq!(session.to_client, READONLY.as_bytes());
    session.assert_movable();
}

/// More requests are outstanding than the last read can have had, so they cannot all be repeated.
#[test]
fn refusals_of_many_requests_are_not_held_back() {
    let mut session = held_session_after(&["SET a 1"; 100]);
    session.client_sends(&encode_command("SET b 2"));
    assert_eq!(session.master_sends(READONLY.repeat(50)).released, 50 * READONLY.len());
    session.master_sends(READONLY.repeat(51));
    session.assert_movable();
}

/// If the session cannot continue elsewhere, the client receives the refusal.
#[test]
fn an_unmovable_session_sees_the_refusal() {
    let mut session = SessionHarness::default();
    session.round_trip("HELLO 3", "%1\r\n+proto\r\n:3\r\n");
    session.round_trip("SUBSCRIBE a", ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
    session.held = true;
    session.client_sends(&encode_command("SET a b"));
    assert_eq!(session.master_sends(READONLY).released, READONLY.len());
}

/// Such requests may have done something before the refusal, or would mean something else later.
#[test]
fn scripts_and_requests_with_an_effect_are_not_repeated() {
    for command in [
        "EVAL text 0",
        "EVALSHA 0000000000000000000000000000000000000000 0",
        "FCALL f 0",
        "fcall_ro f 0",
        "TFCALL lib.f 0",
        "JSON.SET a $ 1",
        "XGROUP CREATE s g $ MKSTREAM",
        "WAIT 1 0",
        "CLIENT ID",
        "SELECT 1",
        "SUBSCRIBE a",
    ] {
        for pipeline in [&[command][..], &["SET a b", command], &[command, "SET a b"]] {
            let mut session = held_session_after(pipeline);
            let refusals = READONLY.repeat(pipeline.len());
            let is_plain = command == "CLIENT ID";
            assert_eq!(session.master_sends(&refusals).not_executed, is_plain, "{pipeline:?}");
        }
    }
    // An empty request gets no reply, so the refusal belongs to the request after it.
    for empty_request in ["\r\n", "*0\r\n", "\r\n*0\r\n"] {
        let mut session = SessionHarness::held();
        session.client_sends(
            &[empty_request.as_bytes(), &encode_command("XGROUP CREATE s g $ MKSTREAM")].concat(),
        );
        assert!(!session.master_sends(READONLY).not_executed, "{empty_request:?}");
        let mut session = SessionHarness::held();
        session.client_sends(&[empty_request.as_bytes(), &encode_command("SET a b")].concat());
        assert!(session.master_sends(READONLY).not_executed, "{empty_request:?}");
    }
    let mut session = held_session_after(&["SET a b"]);
    session.client_sends(&encode_args(&[b"SET", b"key", &[b'x'; 100_000]])[..50_000]);
    assert!(!session.master_sends(READONLY).not_executed, "half a request is at the master");
    let mut session = held_session_after(&["CLIENT REPLY SKIP", "SET a b", "SET c d"]);
    assert!(
        !session.master_sends(READONLY).not_executed,
        "it is unknown which request was refused"
    );
    let mut session = SessionHarness::held();
    session.round_trip("MULTI", OK);
    session.round_trip("SET a b", READONLY);
    session.round_trip("EXEC", "-EXECABORT\r\n");
    session.assert_movable();
    session.round_trip("WATCH a", OK);
    session.round_trip("SET a b", READONLY);
}

#[test]
fn a_refusal_without_a_hold_or_from_a_script_goes_to_the_client() {
    let mut session = held_session_after(&["SET a b"]);
    session.held = false;
    assert_eq!(session.master_sends(READONLY).released, READONLY.len());
    session.assert_movable();
    session.held = true;
    let other = "-READONLY You can't write against a read only replica. script: x\r\n";
    session.round_trip("SET a b", other);
    session.assert_movable();
}

/// Once the client has received the beginning of a refusal, it must get the rest too.
#[test]
fn a_refusal_in_chunks_is_held_back_only_during_a_hold() {
    for cut in 1..READONLY.len() {
        let mut session = held_session_after(&["SET a b"]);
        assert_eq!(session.master_sends(&READONLY[..cut]).released, 0);
        session.assert_not_movable(CloseReason::Outstanding);
        assert!(session.master_sends(&READONLY[cut..]).not_executed);
        let mut session = held_session_after(&["SET a b"]);
        session.held = false;
        session.master_sends(&READONLY[..cut]);
        session.held = true;
        assert!(!session.master_sends(&READONLY[cut..]).not_executed);
        session.assert_movable();
    }
    let mut session = held_session_after(&["SET a b", "SET c d"]);
    assert_eq!(session.master_sends(READONLY).released, 0);
    session.held = false;
    assert_eq!(session.master_sends("").released, READONLY.len(), "the hold is over");
    session.master_sends(OK);
    session.assert_movable();
}
