//! What is sent on, what is waited for, and what cannot be followed.

use hive_proxy::protocol::CloseReason;

use super::conversation::*;

#[test]
fn a_small_request_is_sent_whole_or_not_at_all() {
    let (get, set) = (encode_command("GET a"), encode_command("SET key value"));
    let mut it = SessionHarness::default();
    for byte in &get[..get.len() - 1] {
        assert_eq!(it.client_sends(&[*byte]).released, 0);
        it.assert_movable();
    }
    let up = it.client_sends(&[&get[get.len() - 1..], &set, &get[..7]].concat());
    assert_eq!(up.released, get.len() + set.len());
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends("$-1\r\n");
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends("+OK\r\n");
    it.assert_movable();
    it.state.mark_moved();
    assert_eq!(
        it.client_sends(&get[7..]).released,
        get.len(),
        "the rest of a request begun before the move"
    );
    it.round_trip("PING", "+PONG\r\n+PONG\r\n");
    it.assert_movable();
}

#[test]
fn empty_requests_get_no_reply() {
    let mut it = SessionHarness::default();
    for bytes in ["\r\n", "\n", "  \r\n", "*0\r\n", "*-1\r\n"] {
        assert_eq!(it.client_sends(bytes.as_bytes()).released, bytes.len());
        it.assert_movable();
    }
}

#[test]
fn inline_requests_are_understood() {
    let mut it = SessionHarness::default();
    it.client_sends(b"select 1\r\nCLIENT SETNAME \"m\\x65\"\nGET a\r\n");
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends("+OK\r\n+OK\r\n$-1\r\n");
    it.assert_movable();
    assert_eq!(it.replayed_commands(), ["SELECT 1", "CLIENT SETNAME me"]);
    let long = format!("SET a {}", "x".repeat(60_000));
    assert_eq!(it.client_sends(long.as_bytes()).released, 0);
    assert_eq!(it.client_sends(b"\r\n").released, long.len() + 2);
}

/// Of a large request the beginning is sent, and the rest of a long bulk string need not be seen.
#[test]
fn a_large_request_is_streamed() {
    let value = vec![b'x'; 100_000];
    let set = encode_args(&[b"SET", b"key", &value]);
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(&set[..20]).released, 0, "it is not known how long it is");
    let up = it.client_sends(&set[20..1000]);
    assert_eq!((up.released, up.body_remaining), (1000, set.len() as u64 - 1000));
    assert!(it.state.is_mid_request_or_transaction() && !it.state.is_idle());
    it.assert_not_movable(CloseReason::HalfRequest);
    it.state.skip_request_body(50_000);
    it.assert_not_movable(CloseReason::HalfRequest);
    it.state.skip_request_body(set.len() as u64 - 51_000);
    assert!(!it.state.is_mid_request_or_transaction());
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends("+OK\r\n");
    it.assert_movable();
}

/// The end of a skipped body is not always the end of its request.
#[test]
fn a_body_is_not_the_whole_request() {
    let value = vec![b'x'; 100_000];
    let set = encode_args(&[b"SET", b"key", &value, b"EX", b"10"]);
    let mut it = SessionHarness::default();
    let up = it.client_sends(&set[..1000]);
    it.state.skip_request_body(up.body_remaining);
    it.assert_not_movable(CloseReason::HalfRequest);
    it.client_sends(&set[1000 + up.body_remaining as usize..]);
    it.assert_not_movable(CloseReason::Outstanding);
    it.round_trip("PING", "+OK\r\n+PONG\r\n");
    it.assert_movable();
}

/// Many small words are waited for up to 32 KiB.
#[test]
fn a_long_request_of_short_words_is_streamed_in_the_end() {
    let args = vec![&b"0123456789"[..]; 10_000];
    let mset = encode_args(&[&[&b"MSET"[..]], &args[..]].concat());
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(&mset[..30_000]).released, 0);
    it.assert_movable();
    assert_eq!(it.client_sends(&mset[30_000..40_000]).released, 40_000);
    it.assert_not_movable(CloseReason::HalfRequest);
    it.client_sends(&mset[40_000..]);
    it.master_sends("+OK\r\n");
    it.assert_movable();
}

/// What matters is waited for up to 1 MiB, and followed no further if it is larger.
#[test]
fn a_large_request_that_matters_is_waited_for() {
    let channels: Vec<String> = (0..20_000).map(|number| format!("channel{number}")).collect();
    let args: Vec<&[u8]> = channels.iter().map(String::as_bytes).collect();
    let subscribe = encode_args(&[&[&b"SUBSCRIBE"[..]], &args[..]].concat());
    assert!((300_000..1_000_000).contains(&subscribe.len()), "{}", subscribe.len());
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(&subscribe[..200_000]).released, 0);
    assert_eq!(it.client_sends(&subscribe[200_000..]).released, subscribe.len());
    it.assert_not_movable(CloseReason::Outstanding);

    let subscribe =
        encode_args(&[&[&b"SUBSCRIBE"[..]], &vec![&b"channel"[..]; 100_000][..]].concat());
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(&subscribe[..1_000_000]).released, 0);
    assert_eq!(it.client_sends(&subscribe[1_000_000..1_100_000]).released, 1_100_000);
    it.assert_not_movable(CloseReason::Bound);
    assert!(!it.state.is_mid_request_or_transaction());
}

/// While memory is short, incomplete requests are not held back.
#[test]
fn a_low_memory_session_buffers_little() {
    let auth = encode_args(&[b"AUTH", &[b'x'; 500_000]]);
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(&auth[..400_000]).released, 0);
    assert_eq!(it.state.buffered_bytes(), 400_000);
    it.state.set_low_memory(true);
    assert_eq!(it.client_sends(&auth[400_000..400_001]).released, 400_001);
    it.assert_not_movable(CloseReason::Bound);
    assert_eq!(it.state.buffered_bytes(), 0);

    for (beginning, reason) in [
        (&encode_args(&[b"SET", b"key", &[b'x'; 2_000]])[..1_000], CloseReason::HalfRequest),
        (&encode_args(&[b"CLIENT", b"SETNAME", &[b'x'; 2_000]])[..1_000], CloseReason::Bound),
        (&[b'x'; 1_000][..], CloseReason::Bound),
    ] {
        let mut it = SessionHarness::default();
        it.state.set_low_memory(true);
        assert_eq!(it.client_sends(&beginning[..20]).released, 0, "its name may not be whole");
        assert_eq!(it.client_sends(&beginning[20..]).released, beginning.len());
        it.assert_not_movable(reason);
    }

    let set = encode_args(&[b"SET", b"key", b"value"]);
    let mut it = SessionHarness::default();
    it.state.set_low_memory(true);
    assert_eq!(it.client_sends(&set[..12]).released, 0);
    assert_eq!(it.client_sends(&set[12..]).released, set.len());
    it.master_sends("+OK\r\n");
    it.assert_movable();
}

#[test]
fn in_a_hold_what_was_begun_is_finished_and_no_more() {
    let value = vec![b'x'; 100_000];
    let set = encode_args(&[b"SET", b"key", &value]);
    let get = encode_command("GET a");
    let mut it = SessionHarness::default();
    assert_eq!(it.state.inspect_held_requests(&get, 0).released, 0);
    it.client_sends(&set[..50_000]);
    let rest = [&set[50_000..], &get, &set[..50_000]].concat();
    assert_eq!(it.state.inspect_held_requests(&rest[..10_000], 0).released, 10_000);
    let up = it.state.inspect_held_requests(&rest[10_000..], 0);
    assert_eq!((up.released, up.body_remaining), (set.len() - 60_000, 0));
    assert!(!it.state.is_mid_request_or_transaction());
    assert_eq!(it.state.inspect_held_requests(&get, 0).released, 0);
    it.master_sends("+OK\r\n");
    it.assert_movable();

    it.client_sends(&encode_command("MULTI"));
    let rest =
        [encode_command("SET a b"), encode_command("EXEC"), get.clone(), encode_command("MULTI")]
            .concat();
    let up = it.state.inspect_held_requests(&rest, 0);
    assert_eq!(up.released, rest.len() - get.len() - encode_command("MULTI").len());
    assert_eq!(
        it.state.inspect_requests(&rest[up.released..], 0).released,
        rest.len() - up.released
    );
}

/// A partial request that is held back does not continue during a hold, and is parsed only once.
#[test]
fn in_a_hold_a_request_that_came_in_part_waits() {
    let get = encode_command("GET a");
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(&get[..10]).released, 0);
    assert_eq!(it.state.inspect_held_requests(&get, 0).released, 0);
    assert_eq!(it.state.inspect_requests(&get, 0).released, get.len());
    it.master_sends("$-1\r\n");
    it.assert_movable();
}

#[test]
fn what_is_no_resp_is_a_tunnel() {
    for bytes in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\n\n"[..],
        b"\x16",
        b"*1\r\n:3\r\nGET\r\n",
        b"*2\r\n$3\r\nGET\r\n$600000000000000000000\r\n",
        b"GET \"a\r\n",
        b"GET a\0b",
    ] {
        let mut it = SessionHarness::default();
        it.round_trip("GET a", "$-1\r\n");
        assert_eq!(it.client_sends(bytes).released, bytes.len(), "{bytes:?}");
        it.assert_not_movable(CloseReason::Tunnel);
        assert!(it.state.is_idle() && !it.state.is_mid_request_or_transaction());
        assert_eq!(it.client_sends(&encode_command("GET")[..5]).released, 5);
        assert_eq!(it.master_sends("anything").released, 8);
        it.state.skip_request_body(1);
        it.state.skip_reply_body(1);
        assert_eq!(it.replayed_commands(), [""; 0]);
    }
}

/// What was waited for is sent as well when framing is lost behind it.
#[test]
fn a_tunnel_lets_through_what_waited() {
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(b"*2\r\n$3\r\nGET\r\n").released, 0);
    it.client_sends(b"what");
    assert_eq!(it.to_master, b"*2\r\n$3\r\nGET\r\nwhat");
    it.assert_not_movable(CloseReason::Tunnel);
}

#[test]
fn a_reply_that_is_no_resp_makes_it_a_tunnel() {
    let mut it = SessionHarness::default();
    it.round_trip("AUTH secret", "+OK\r\n");
    it.round_trip("GET a", "HTTP/1.1 400 Bad Request\r\n");
    it.assert_not_movable(CloseReason::Tunnel);
    assert_eq!(it.replayed_commands(), [""; 0], "the password is gone");
}

/// The body of a reply that went by unseen ends its frame, or does not.
#[test]
fn bodies_of_replies_are_skipped() {
    let mut it = SessionHarness::default();
    it.client_sends(&[encode_command("GET a"), encode_command("LRANGE a 0 -1")].concat());
    let down = it.master_sends("$100000\r\nx");
    assert_eq!((down.released, down.body_remaining), (10, 100_001));
    it.state.skip_reply_body(50_000);
    it.state.skip_reply_body(50_001);
    let down = it.master_sends("*2\r\n$100000\r\nx");
    it.state.skip_reply_body(down.body_remaining);
    assert!(!it.state.is_idle());
    it.master_sends("$1\r\na\r\n");
    it.assert_movable();
}
