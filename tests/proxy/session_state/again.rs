//! Blocking commands: a hold does not wait for them, and commands that a switchover interrupts are
//! sent again.

use hive_proxy::protocol::CloseReason;

use super::conversation::*;

const UNBLOCKED: &str = "-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";
const READONLY: &str = "-READONLY You can't write against a read only replica.\r\n";
const HELLO_3: &str = "%1\r\n$5\r\nproto\r\n:3\r\n";

/// A session in a planned change, blocked for 1.5 s.
fn blocked_session(command: &str) -> SessionHarness {
    let mut it = SessionHarness { now: 1000, ..SessionHarness::default() };
    assert_eq!(it.client_sends(&encode_command(command)).released, encode_command(command).len());
    (it.now, it.held) = (2500, true);
    it
}

/// Undone by the old master, and moved.
#[track_caller]
fn interrupted_session(command: &str, refusal: &str) -> SessionHarness {
    let mut it = blocked_session(command);
    let down = it.master_sends(refusal);
    assert_eq!((down.released, down.body_remaining, down.not_executed), (0, 0, true), "{command}");
    assert_eq!(it.may_move(), [Ok(()), Err(CloseReason::Outstanding)]);
    assert!(it.state.is_idle());
    it.pending_replies.clear();
    it.state.mark_moved();
    it
}

#[test]
fn nobody_waits_for_a_blocked_session() {
    let mut it = blocked_session("BLPOP key 0");
    assert!(it.state.is_idle());
    it.assert_not_movable(CloseReason::Blocked);
    it.master_sends("*2\r\n$3\r\nkey\r\n$1\r\nv\r\n");
    it.assert_movable();
    assert_eq!(it.resend(), None);
    assert!(format!("{:?}", it.state).contains("retry: None"), "{:?}", it.state);
    it.client_sends(&[encode_command("GET a"), encode_command("BLPOP key 0")].concat());
    assert!(!it.state.is_idle(), "the first reply is waited for");
    it.master_sends("$-1\r\n");
    assert!(it.state.is_idle());
    it.client_sends(&encode_command("GET a"));
    assert!(!it.state.is_idle());
    let mut it = SessionHarness::default();
    it.client_sends(&encode_command("WAIT 1 0"));
    assert!(!it.state.is_idle());
    it.master_sends(":1\r\n");
    it.client_sends(&encode_command("XREAD STREAMS block 0"));
    assert!(!it.state.is_idle(), "it does not block");
}

#[test]
fn it_is_sent_again_with_what_is_left_of_its_time() {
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
            let mut it = interrupted_session(command, refusal);
            assert_eq!(it.resend().as_deref(), Some(resent));
            assert_eq!(it.resend(), None, "once");
            it.assert_not_movable(CloseReason::Blocked);
            it.master_sends("*2\r\n$1\r\na\r\n$1\r\nv\r\n");
            it.assert_movable();
        }
    }
}

#[test]
fn a_second_change_takes_off_what_was_waited_since() {
    let mut it = interrupted_session("BLPOP a 2", UNBLOCKED);
    assert_eq!(it.resend().as_deref(), Some("BLPOP a 0.500"));
    it.now += 200;
    assert!(it.master_sends(UNBLOCKED).not_executed);
    it.now += 100;
    assert_eq!(it.resend().as_deref(), Some("BLPOP a 0.200"));
}

#[test]
fn an_inline_request_is_sent_again_too() {
    let mut it = SessionHarness { held: true, ..SessionHarness::default() };
    it.client_sends(b"BLPOP 'a b' 2\r\n");
    it.now = 500;
    assert!(it.master_sends(UNBLOCKED).not_executed);
    assert_eq!(it.resend().as_deref(), Some("BLPOP a b 1.500"));
}

#[test]
fn when_its_time_is_over_the_reply_is_null() {
    for command in ["BLPOP a 1.5", "BLMOVE a b LEFT LEFT 0.001", "XREAD BLOCK 1500 STREAMS s 0"] {
        let mut it = interrupted_session(command, UNBLOCKED);
        assert_eq!(it.resend().as_deref(), Some("*-1\r\n"));
        it.assert_movable();
        let mut it = SessionHarness { held: true, ..SessionHarness::default() };
        it.round_trip("HELLO 3", HELLO_3);
        it.client_sends(&encode_command(command));
        it.now = 5000;
        assert!(it.master_sends(READONLY).not_executed);
        assert_eq!(it.resend().as_deref(), Some("_\r\n"));
        it.assert_movable();
    }
}

/// What cannot be sent again ends with the session, and not with an error.
#[test]
fn not_all_can_be_sent_again() {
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
            let mut it = blocked_session(command);
            assert_closed_silently(&mut it, refusal);
            assert_eq!(it.resend(), None);
        }
    }
    let mut it = SessionHarness { held: true, ..SessionHarness::default() };
    it.round_trip("MULTI", "+OK\r\n");
    it.round_trip("BLPOP a 0", READONLY);
    it.round_trip("BLPOP a 0", "+QUEUED\r\n");
    it.round_trip("EXEC", "-EXECABORT\r\n");
    it.assert_movable();
}

/// The session is closed without an error to the client.
#[track_caller]
fn assert_closed_silently(it: &mut SessionHarness, refusal: &str) {
    let before = it.to_client.len();
    let down = it.master_sends(refusal);
    assert_eq!((down.cut, down.not_executed), (Some(CloseReason::Blocked), false), "{refusal}");
    assert_eq!(it.to_client.len(), before, "{refusal}");
}

#[test]
fn with_others_behind_it_it_is_not_sent_again() {
    let mut it = blocked_session("BLPOP a 0");
    it.client_sends(&encode_command("GET a"));
    assert_closed_silently(&mut it, UNBLOCKED);
    let mut it = SessionHarness { held: true, ..SessionHarness::default() };
    it.client_sends(&[encode_command("GET a"), encode_command("BLPOP a 0")].concat());
    let down = it.master_sends(["$-1\r\n", UNBLOCKED].concat());
    assert_eq!((down.released, down.not_executed), (5, true), "it is the last one");
    assert_eq!(it.resend().as_deref(), Some("BLPOP a 0"));
    let mut it = blocked_session("BLPOP a 0");
    it.client_sends(&encode_command("BLPOP b 0"));
    it.master_sends("*2\r\n$1\r\na\r\n$1\r\nv\r\n");
    assert_closed_silently(&mut it, UNBLOCKED);
    let mut it = blocked_session("BLPOP a 0");
    it.client_sends(&encode_args(&[b"SET", b"key", &[b'x'; 100_000]])[..50_000]);
    assert_closed_silently(&mut it, UNBLOCKED);
    let mut it = blocked_session("BLPOP a 0");
    it.client_sends(&encode_command("CLIENT REPLY OFF"));
    assert_closed_silently(&mut it, UNBLOCKED);
    let mut it = blocked_session("BLPOP a 0");
    it.client_sends(&encode_command("GET a")[..10]);
    assert!(it.master_sends(UNBLOCKED).not_executed, "what was not sent is none");
}

/// Commands of modules may block too, and it is not known which.
#[test]
fn whatever_was_given_up_is_not_told() {
    let mut it = SessionHarness { held: true, ..SessionHarness::default() };
    it.client_sends(&encode_command("FT.SEARCH a b"));
    assert_closed_silently(&mut it, UNBLOCKED);
    let mut it = SessionHarness { held: true, ..SessionHarness::default() };
    it.client_sends(&encode_command("WAIT 1 0"));
    assert_closed_silently(&mut it, "-ERR WAIT cannot be used with replica instances.\r\n");
}

/// This node may learn of a change after the master has.
#[test]
fn before_a_change_is_known_the_session_ends_too() {
    for command in ["BLPOP a 0", "XREAD BLOCK 0 STREAMS s $", "WAIT 1 0"] {
        let mut it = blocked_session(command);
        it.held = false;
        assert_closed_silently(&mut it, UNBLOCKED);
        let mut it = blocked_session(command);
        it.held = false;
        assert_eq!(it.master_sends(READONLY).released, READONLY.len(), "anybody may ask a replica");
    }
}

#[test]
fn other_errors_are_the_clients() {
    let others = [
        "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n",
        "-WRONGTYPE no\r\n",
        "-READONLYX\r\n",
    ];
    for reply in others {
        let mut it = blocked_session("BLPOP a 0");
        assert_eq!(it.master_sends(reply).released, reply.len());
        it.assert_movable();
    }
}

/// Of what may be swallowed just the beginning is held back.
#[test]
fn an_error_in_pieces_is_held_back_until_it_is_known() {
    for cut in 1..40 {
        let mut it = blocked_session("BLPOP a 0");
        let down = it.master_sends(&UNBLOCKED[..cut]);
        assert_eq!(down.released, 0, "after {cut}");
        assert_eq!(down.not_executed, cut >= "-UNBLOCKED force unblock".len(), "after {cut}");
        if !down.not_executed {
            it.assert_not_movable(CloseReason::Blocked);
            assert!(it.master_sends(&UNBLOCKED[cut..]).not_executed);
        }
        assert_eq!(it.to_client, b"");
    }
    let other = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    let mut it = blocked_session("BLPOP a 0");
    for at in 0..other.len() {
        it.master_sends(&other[at..=at]);
        assert_eq!(it.pending_replies.len(), if at < "-UNBLOCKED ".len() { at + 1 } else { 0 });
    }
    assert_eq!(it.to_client, other.as_bytes());
    it.assert_movable();
}

/// The client has seen nothing of it yet.
#[test]
fn an_error_that_began_before_the_hold_is_held_back_too() {
    let mut it = blocked_session("BLPOP a 0");
    it.held = false;
    it.master_sends(&UNBLOCKED[..5]);
    it.held = true;
    assert!(it.master_sends(&UNBLOCKED[5..]).not_executed);
    assert_eq!(it.to_client, b"");
}

/// An element of a reply is not a reply, whatever its text is.
#[test]
fn what_looks_like_a_refusal_inside_a_reply_is_passed_on() {
    let mut it = blocked_session("BLPOP a 0");
    it.master_sends("*2\r\n$1\r\na\r\n$12\r\n");
    assert!(!it.master_sends("-READONLY x!\r\n").not_executed);
    it.assert_movable();
}

/// The hold ends without a change while the beginning of an error is held back.
#[test]
fn what_is_held_back_is_passed_on_when_the_hold_ends() {
    let mut it = blocked_session("BLPOP a 0");
    it.master_sends(&READONLY[..5]);
    it.held = false;
    assert_eq!(it.master_sends("").released, 5);
    it.master_sends(&READONLY[5..]);
    it.assert_movable();
}

/// Further requests of the client come after it.
#[test]
fn it_stays_first() {
    let mut it = interrupted_session("BLPOP a 0", UNBLOCKED);
    assert_eq!(it.resend().as_deref(), Some("BLPOP a 0"));
    it.client_sends(&encode_command("GET a"));
    it.master_sends("*2\r\n$1\r\na\r\n$1\r\nv\r\n");
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends("$-1\r\n");
    it.assert_movable();
}
