//! What a moved session must not ask its new master for.

use hive_proxy::protocol::CloseReason;

use super::conversation::*;

fn moved_session() -> SessionHarness {
    let mut it = SessionHarness::default();
    it.round_trip("SCAN 0", "*2\r\n$2\r\n17\r\n*0\r\n");
    it.state.mark_moved();
    it
}

/// What of it is cut is not sent, and what stands before it is.
#[track_caller]
fn assert_cut(it: &mut SessionHarness, command: &str) {
    it.to_master.clear();
    let before = encode_command("GET a");
    let up = it.client_sends(&[&before[..], &encode_command(command), &before].concat());
    assert_eq!((up.released, up.cut), (before.len(), Some(CloseReason::Foreign)), "{command}");
    assert_eq!(it.to_master, before);
}

#[test]
fn client_ids_of_the_old_server_cut_the_session() {
    for command in [
        "CLIENT KILL ID 7",
        "client kill type normal id 7",
        "CLIENT KILL 127.0.0.1:1",
        "CLIENT KILL ADDR 127.0.0.1:1",
        "CLIENT KILL LADDR 127.0.0.1:1",
        "CLIENT KILL NOT-ID 7",
        "CLIENT UNBLOCK 7 ERROR",
        "CLIENT LIST ID 7",
        "CLIENT TRACKING ON redirect 7",
        "FT.CURSOR READ index 7",
    ] {
        assert_cut(&mut moved_session(), command);
        let mut it = SessionHarness::default();
        it.round_trip(command, "+OK\r\n");
        it.round_trip("CLIENT TRACKING OFF", "+OK\r\n");
        it.assert_movable();
    }
}

#[test]
fn client_commands_without_an_id_pass() {
    for command in
        ["CLIENT KILL TYPE pubsub", "CLIENT LIST", "CLIENT LIST TYPE normal", "CLIENT ID"]
    {
        let mut it = moved_session();
        it.round_trip(command, ":1\r\n");
        it.assert_movable();
    }
    let mut it = moved_session();
    it.round_trip("CLIENT TRACKING ON", "+OK\r\n");
    it.assert_not_movable(CloseReason::Tracking);
}

#[test]
fn a_cursor_counts_where_it_was_given() {
    for scan in ["SCAN", "HSCAN key", "sscan key", "ZSCAN key"] {
        assert_cut(&mut moved_session(), &format!("{scan} 17 COUNT 10"));
        assert_cut(&mut moved_session(), &format!("{scan} what"));
        let mut it = moved_session();
        it.round_trip(&format!("{scan} 0"), "*2\r\n$20\r\n18446744073709551615\r\n*0\r\n");
        it.round_trip(&format!("{scan} 18446744073709551615"), "*2\r\n$1\r\n5\r\n*0\r\n");
        it.round_trip(&format!("{scan} 5"), "-ERR no\r\n");
        it.round_trip(&format!("{scan} 5"), "*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n");
        it.assert_movable();
        assert_cut(&mut it, &format!("{scan} 6"));
        let mut it = moved_session();
        it.round_trip(&format!("{scan} 0"), "*2\r\n$1\r\n5\r\n*0\r\n");
        it.state.mark_moved();
        assert_cut(&mut it, &format!("{scan} 5"));
    }
}

/// In a pipeline and in a transaction too.
#[test]
fn a_cursor_in_a_transaction_is_not_known() {
    let mut it = moved_session();
    it.round_trip("MULTI", "+OK\r\n");
    it.round_trip("SCAN 0", "+QUEUED\r\n");
    it.round_trip("EXEC", "*1\r\n*2\r\n$1\r\n5\r\n*0\r\n");
    it.assert_movable();
    assert_cut(&mut it, "SCAN 5");
}

#[test]
fn the_oldest_cursors_are_forgotten() {
    let mut it = moved_session();
    for cursor in 100..165 {
        it.round_trip("SCAN 0", &format!("*2\r\n$3\r\n{cursor}\r\n*0\r\n"));
    }
    it.round_trip("SCAN 101", "*2\r\n$3\r\n164\r\n*0\r\n");
    assert_cut(&mut it, "SCAN 100");
}

/// A request that came in pieces before the move is judged after it.
#[test]
fn a_request_is_classified_once_it_is_complete() {
    let mut it = SessionHarness::default();
    let scan = encode_command("SCAN 17");
    assert_eq!(it.client_sends(&scan[..10]).released, 0);
    it.state.mark_moved();
    let up = it.client_sends(&scan[10..]);
    assert_eq!((up.released, up.cut), (0, Some(CloseReason::Foreign)));
}
