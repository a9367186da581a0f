//! Requests that an old master refuses in a switchover because it is no longer the master.

use hive_proxy::protocol::CloseReason;

use super::conversation::*;

const READONLY: &str = "-READONLY You can't write against a read only replica.\r\n";

/// A session that has sent these at once, in a planned change.
fn held_session_after(requests: &[&str]) -> SessionHarness {
    let mut it = SessionHarness { held: true, ..SessionHarness::default() };
    let bytes: Vec<u8> = requests.iter().flat_map(|command| encode_command(command)).collect();
    assert_eq!(it.client_sends(&bytes).released, bytes.len());
    it
}

#[test]
fn it_is_sent_again_once() {
    for command in
        ["SET a b", "incr a", "DEL a b c", "XADD s * f v", "NEVER-HEARD-OF a", "LPUSH a *"]
    {
        let mut it = held_session_after(&[command]);
        let down = it.master_sends(READONLY);
        assert_eq!((down.released, down.not_executed), (0, true), "{command}");
        assert_eq!(it.may_move(), [Ok(()), Err(CloseReason::Outstanding)]);
        assert!(it.state.is_idle());
        it.pending_replies.clear();
        it.state.mark_moved();
        assert_eq!(it.resend().as_deref(), Some(command));
        assert_eq!(it.resend(), None, "once");
        it.assert_not_movable(CloseReason::Outstanding);
        assert!(!it.master_sends(READONLY).not_executed, "the next refusal is the client's");
        it.assert_movable();
        assert_eq!(it.to_client, READONLY.as_bytes());
    }
}

/// In order, and without the answered ones.
#[test]
fn a_pipeline_is_sent_again_from_where_it_was_refused() {
    let commands = ["SET a 1", "GET a", "SET b 2", "SET c 3"];
    for answered in 0..commands.len() {
        let mut it = held_session_after(&commands);
        it.master_sends("+OK\r\n".repeat(answered));
        for left in (1..commands.len() - answered).rev() {
            assert!(!it.master_sends(READONLY).not_executed, "{left} more have to be");
        }
        assert!(it.master_sends(READONLY).not_executed);
        assert_eq!(it.to_client.len(), 5 * answered);
        assert_eq!(it.resend(), Some(commands[answered..].join("; ")));
        it.pending_replies.clear();
        it.master_sends("+OK\r\n".repeat(commands.len() - answered));
        it.assert_movable();
    }
}

/// If only some of them were refused, the client receives all replies in order.
#[test]
fn a_pipeline_of_which_not_all_were_refused_is_not_sent_again() {
    let commands = ["SET a 1", "PUBLISH a b", "SET b 2"];
    for reply in [":1\r\n", "-ERR no\r\n", "-READONLY script: x\r\n", ">1\r\n+a\r\n:1\r\n"] {
        let mut it = held_session_after(&commands);
        assert_eq!(it.master_sends(READONLY).released, 0);
        assert_eq!(it.master_sends(reply).released, READONLY.len() + reply.len());
        assert!(
            !it.master_sends(READONLY).not_executed,
            "the client has seen that the first one was not done"
        );
        assert_eq!(it.to_client.len(), 2 * READONLY.len() + reply.len());
        it.assert_movable();
    }
}

/// Sent in several pieces, of which only the last is remembered.
#[test]
fn requests_that_are_not_remembered_are_not_sent_again() {
    let mut it = held_session_after(&["SET a 1"]);
    it.client_sends(&encode_command("SET b 2"));
    it.master_sends(READONLY);
    assert!(!it.master_sends(READONLY).not_executed);
    it.assert_movable();
    let mut it = held_session_after(&["SET a 1"]);
    it.client_sends(&encode_command("SET b 2"));
    it.master_sends("+OK\r\n");
    assert!(it.master_sends(READONLY).not_executed, "the first was answered");
    assert_eq!(it.resend().as_deref(), Some("SET b 2"));
    let mut it = held_session_after(&["SET a 1"]);
    it.last_request = None;
    assert!(!it.master_sends(READONLY).not_executed, "nobody has it any more");
    assert_eq!(it.to_client, READONLY.as_bytes());
    it.assert_movable();
}

/// Of more than the last piece can hold nothing is kept from the client until all is known.
#[test]
fn refusals_of_many_requests_are_not_held_back() {
    let mut it = held_session_after(&["SET a 1"; 100]);
    it.client_sends(&encode_command("SET b 2"));
    assert_eq!(it.master_sends(READONLY.repeat(50)).released, 50 * READONLY.len());
    it.master_sends(READONLY.repeat(51));
    it.assert_movable();
}

/// If the session cannot continue elsewhere, the client receives the refusal.
#[test]
fn an_unmovable_session_sees_the_refusal() {
    let mut it = SessionHarness::default();
    it.round_trip("HELLO 3", "%1\r\n+proto\r\n:3\r\n");
    it.round_trip("SUBSCRIBE a", ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
    it.held = true;
    it.client_sends(&encode_command("SET a b"));
    assert_eq!(it.master_sends(READONLY).released, READONLY.len());
}

/// They may have done something before, mean something else later, or are followed by half of one.
#[test]
fn not_all_can_be_sent_again() {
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
            let mut it = held_session_after(pipeline);
            let refusals = READONLY.repeat(pipeline.len());
            let nothing_known = command == "CLIENT ID";
            assert_eq!(it.master_sends(&refusals).not_executed, nothing_known, "{pipeline:?}");
        }
    }
    // What has no words gets no reply, and hides nothing.
    for empty_request in ["\r\n", "*0\r\n", "\r\n*0\r\n"] {
        let mut it = SessionHarness { held: true, ..SessionHarness::default() };
        it.client_sends(
            &[empty_request.as_bytes(), &encode_command("XGROUP CREATE s g $ MKSTREAM")].concat(),
        );
        assert!(!it.master_sends(READONLY).not_executed, "{empty_request:?}");
        let mut it = SessionHarness { held: true, ..SessionHarness::default() };
        it.client_sends(&[empty_request.as_bytes(), &encode_command("SET a b")].concat());
        assert!(it.master_sends(READONLY).not_executed, "{empty_request:?}");
    }
    let mut it = held_session_after(&["SET a b"]);
    it.client_sends(&encode_args(&[b"SET", b"key", &[b'x'; 100_000]])[..50_000]);
    assert!(!it.master_sends(READONLY).not_executed, "half a request is at the master");
    let mut it = held_session_after(&["CLIENT REPLY SKIP", "SET a b", "SET c d"]);
    assert!(!it.master_sends(READONLY).not_executed, "who knows which");
    let mut it = SessionHarness { held: true, ..SessionHarness::default() };
    it.round_trip("MULTI", "+OK\r\n");
    it.round_trip("SET a b", READONLY);
    it.round_trip("EXEC", "-EXECABORT\r\n");
    it.assert_movable();
    it.round_trip("WATCH a", "+OK\r\n");
    it.round_trip("SET a b", READONLY);
}

#[test]
fn outside_a_planned_change_the_refusal_is_the_clients() {
    let mut it = held_session_after(&["SET a b"]);
    it.held = false;
    assert_eq!(it.master_sends(READONLY).released, READONLY.len());
    it.assert_movable();
    it.held = true;
    let other = "-READONLY You can't write against a read only replica. script: x\r\n";
    it.round_trip("SET a b", other);
    it.assert_movable();
}

/// Nothing is swallowed before it is known, and nothing of which the client has seen the beginning.
#[test]
fn a_refusal_in_chunks() {
    for cut in 1..READONLY.len() {
        let mut it = held_session_after(&["SET a b"]);
        assert_eq!(it.master_sends(&READONLY[..cut]).released, 0);
        it.assert_not_movable(CloseReason::Outstanding);
        assert!(it.master_sends(&READONLY[cut..]).not_executed);
        let mut it = held_session_after(&["SET a b"]);
        it.held = false;
        it.master_sends(&READONLY[..cut]);
        it.held = true;
        assert!(!it.master_sends(&READONLY[cut..]).not_executed);
        it.assert_movable();
    }
    let mut it = held_session_after(&["SET a b", "SET c d"]);
    assert_eq!(it.master_sends(READONLY).released, 0);
    it.held = false;
    assert_eq!(it.master_sends("").released, READONLY.len(), "the hold is over");
    it.master_sends("+OK\r\n");
    it.assert_movable();
}
