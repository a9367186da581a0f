//! The boundaries of requests and replies: which bytes are released, which are buffered, and when a
//! session becomes a tunnel. The last tests use random input.

use hive_proxy::CloseReason;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{OK, SessionHarness, encode_command, encode_commands};
use crate::support::encode_args;

#[test]
fn a_small_request_is_sent_whole_or_not_at_all() {
    let (get, set) = (encode_command("GET a"), encode_command("SET key value"));
    let mut session = SessionHarness::default();
    for byte in &get[..get.len() - 1] {
        assert_eq!(session.client_sends(&[*byte]).released, 0);
        session.assert_movable();
    }
    let decision = session.client_sends(&[&get[get.len() - 1..], &set, &get[..7]].concat());
    assert_eq!(decision.released, get.len() + set.len());
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends("$-1\r\n");
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends(OK);
    session.assert_movable();
    session.state.mark_moved();
    assert_eq!(
        session.client_sends(&get[7..]).released,
        get.len(),
        "a request that began before the move is sent whole"
    );
    session.round_trip("PING", "+PONG\r\n+PONG\r\n");
    session.assert_movable();
}

#[test]
fn empty_requests_get_no_reply() {
    let mut session = SessionHarness::default();
    for bytes in ["\r\n", "\n", "  \r\n", "*0\r\n", "*-1\r\n"] {
        assert_eq!(session.client_sends(bytes.as_bytes()).released, bytes.len());
        session.assert_movable();
    }
}

#[test]
fn inline_requests_are_understood() {
    let mut session = SessionHarness::default();
    session.client_sends(b"select 1\r\nCLIENT SETNAME \"m\\x65\"\nGET a\r\n");
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends("+OK\r\n+OK\r\n$-1\r\n");
    session.assert_movable();
    assert_eq!(session.replayed_commands(), ["SELECT 1", "CLIENT SETNAME me"]);
    let long = format!("SET a {}", "x".repeat(60_000));
    assert_eq!(session.client_sends(long.as_bytes()).released, 0);
    assert_eq!(session.client_sends(b"\r\n").released, long.len() + 2);
}

/// The beginning is released at once, and the rest of the value needs no parsing.
#[test]
fn a_large_request_is_streamed() {
    let value = vec![b'x'; 100_000];
    let set = encode_args(&[b"SET", b"key", &value]);
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(&set[..20]).released, 0, "the length is not known yet");
    let decision = session.client_sends(&set[20..1000]);
    assert_eq!((decision.released, decision.body_remaining), (1000, set.len() as u64 - 1000));
    assert!(session.state.is_mid_request_or_transaction() && !session.state.is_idle());
    session.assert_not_movable(CloseReason::HalfRequest);
    session.state.skip_request_body(50_000);
    session.assert_not_movable(CloseReason::HalfRequest);
    session.state.skip_request_body(set.len() as u64 - 51_000);
    assert!(!session.state.is_mid_request_or_transaction());
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends(OK);
    session.assert_movable();
}

#[test]
fn a_request_may_continue_after_a_skipped_value() {
    let value = vec![b'x'; 100_000];
    let set = encode_args(&[b"SET", b"key", &value, b"EX", b"10"]);
    let mut session = SessionHarness::default();
    let decision = session.client_sends(&set[..1000]);
    session.state.skip_request_body(decision.body_remaining);
    session.assert_not_movable(CloseReason::HalfRequest);
    session.client_sends(&set[1000 + decision.body_remaining as usize..]);
    session.assert_not_movable(CloseReason::Outstanding);
    session.round_trip("PING", "+OK\r\n+PONG\r\n");
    session.assert_movable();
}

#[test]
fn a_request_of_many_short_arguments_is_streamed_from_32_kib_on() {
    let args = vec![&b"0123456789"[..]; 10_000];
    let mset = encode_args(&[&[&b"MSET"[..]], &args[..]].concat());
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(&mset[..30_000]).released, 0);
    session.assert_movable();
    assert_eq!(session.client_sends(&mset[30_000..40_000]).released, 40_000);
    session.assert_not_movable(CloseReason::HalfRequest);
    session.client_sends(&mset[40_000..]);
    session.master_sends(OK);
    session.assert_movable();
}

/// A larger request is forwarded without parsing, which binds the session.
#[test]
fn a_request_with_an_effect_is_buffered_up_to_1_mib() {
    let channels: Vec<String> = (0..20_000).map(|number| format!("channel{number}")).collect();
    let args: Vec<&[u8]> = channels.iter().map(String::as_bytes).collect();
    let subscribe = encode_args(&[&[&b"SUBSCRIBE"[..]], &args[..]].concat());
    assert!((300_000..1_000_000).contains(&subscribe.len()), "{}", subscribe.len());
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(&subscribe[..200_000]).released, 0);
    assert_eq!(session.client_sends(&subscribe[200_000..]).released, subscribe.len());
    session.assert_not_movable(CloseReason::Outstanding);

    let subscribe =
        encode_args(&[&[&b"SUBSCRIBE"[..]], &vec![&b"channel"[..]; 100_000][..]].concat());
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(&subscribe[..1_000_000]).released, 0);
    assert_eq!(session.client_sends(&subscribe[1_000_000..1_100_000]).released, 1_100_000);
    session.assert_not_movable(CloseReason::Bound);
    assert!(!session.state.is_mid_request_or_transaction());
}

/// While memory is short, incomplete requests are not held back.
#[test]
fn a_low_memory_session_buffers_little() {
    let auth = encode_args(&[b"AUTH", &[b'x'; 500_000]]);
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(&auth[..400_000]).released, 0);
    assert_eq!(session.state.buffered_bytes(), 400_000);
    session.state.set_low_memory(true);
    assert_eq!(session.client_sends(&auth[400_000..400_001]).released, 400_001);
    session.assert_not_movable(CloseReason::Bound);
    assert_eq!(session.state.buffered_bytes(), 0);

    for (beginning, reason) in [
        (&encode_args(&[b"SET", b"key", &[b'x'; 2_000]])[..1_000], CloseReason::HalfRequest),
        (&encode_args(&[b"CLIENT", b"SETNAME", &[b'x'; 2_000]])[..1_000], CloseReason::Bound),
        (&[b'x'; 1_000][..], CloseReason::Bound),
    ] {
        let mut session = SessionHarness::default();
        session.state.set_low_memory(true);
        assert_eq!(
            session.client_sends(&beginning[..20]).released,
            0,
            "the name may be incomplete"
        );
        assert_eq!(session.client_sends(&beginning[20..]).released, beginning.len());
        session.assert_not_movable(reason);
    }

    let set = encode_args(&[b"SET", b"key", b"value"]);
    let mut session = SessionHarness::default();
    session.state.set_low_memory(true);
    assert_eq!(session.client_sends(&set[..12]).released, 0);
    assert_eq!(session.client_sends(&set[12..]).released, set.len());
    session.master_sends(OK);
    session.assert_movable();
}

#[test]
fn a_hold_releases_only_the_rest_of_a_request_or_transaction() {
    let value = vec![b'x'; 100_000];
    let set = encode_args(&[b"SET", b"key", &value]);
    let get = encode_command("GET a");
    let mut session = SessionHarness::default();
    assert_eq!(session.state.inspect_held_requests(&get, 0).released, 0);
    session.client_sends(&set[..50_000]);
    let rest = [&set[50_000..], &get, &set[..50_000]].concat();
    assert_eq!(session.state.inspect_held_requests(&rest[..10_000], 0).released, 10_000);
    let decision = session.state.inspect_held_requests(&rest[10_000..], 0);
    assert_eq!((decision.released, decision.body_remaining), (set.len() - 60_000, 0));
    assert!(!session.state.is_mid_request_or_transaction());
    assert_eq!(session.state.inspect_held_requests(&get, 0).released, 0);
    session.master_sends(OK);
    session.assert_movable();

    session.client_sends(&encode_command("MULTI"));
    let rest =
        [encode_command("SET a b"), encode_command("EXEC"), get.clone(), encode_command("MULTI")]
            .concat();
    let decision = session.state.inspect_held_requests(&rest, 0);
    assert_eq!(decision.released, rest.len() - get.len() - encode_command("MULTI").len());
    assert_eq!(
        session.state.inspect_requests(&rest[decision.released..], 0).released,
        rest.len() - decision.released
    );
}

#[test]
fn a_hold_stops_a_request_of_which_nothing_was_released() {
    let get = encode_command("GET a");
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(&get[..10]).released, 0);
    assert_eq!(session.state.inspect_held_requests(&get, 0).released, 0);
    assert_eq!(session.state.inspect_requests(&get, 0).released, get.len());
    session.master_sends("$-1\r\n");
    session.assert_movable();
}

#[test]
fn a_request_that_is_not_resp_makes_the_session_a_tunnel() {
    for bytes in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\n\n"[..],
        b"\x16",
        b"*1\r\n:3\r\nGET\r\n",
        b"*2\r\n$3\r\nGET\r\n$600000000000000000000\r\n",
        b"GET \"a\r\n",
        b"GET a\0b",
    ] {
        let mut session = SessionHarness::default();
        session.round_trip("GET a", "$-1\r\n");
        assert_eq!(session.client_sends(bytes).released, bytes.len(), "{bytes:?}");
        session.assert_not_movable(CloseReason::Tunnel);
        assert!(session.state.is_idle() && !session.state.is_mid_request_or_transaction());
        assert_eq!(session.client_sends(&encode_command("GET")[..5]).released, 5);
        assert_eq!(session.master_sends("anything").released, 8);
        session.state.skip_request_body(1);
        session.state.skip_reply_body(1);
        assert_eq!(session.replayed_commands(), [""; 0]);
    }
}

#[test]
fn a_tunnel_releases_the_buffered_bytes() {
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(b"*2\r\n$3\r\nGET\r\n").released, 0);
    session.client_sends(b"what");
    assert_eq!(session.to_master, b"*2\r\n$3\r\nGET\r\nwhat");
    session.assert_not_movable(CloseReason::Tunnel);
}

#[test]
fn a_reply_that_is_not_resp_makes_the_session_a_tunnel() {
    let mut session = SessionHarness::default();
    session.round_trip("AUTH secret", OK);
    session.round_trip("GET a", "HTTP/1.1 400 Bad Request\r\n");
    session.assert_not_movable(CloseReason::Tunnel);
    assert_eq!(session.replayed_commands(), [""; 0], "the password is wiped");
}

#[test]
fn a_reply_without_a_request_makes_the_session_a_tunnel() {
    let mut session = SessionHarness::default();
    session.round_trip("GET a", "$1\r\na\r\n");
    session.round_trip("GET a", "$1\r\na\r\n+OK\r\n");
    session.assert_not_movable(CloseReason::Tunnel);
    session.round_trip("GET a", "$1\r\na\r\n");
    assert!(session.state.is_idle() && !session.state.is_mid_request_or_transaction());
}

#[test]
fn a_push_is_no_reply_but_half_a_push_prevents_a_move() {
    let mut session = SessionHarness::default();
    session.master_sends(">2\r\n$6\r\nMOVING\r\n");
    assert!(!session.state.is_idle());
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends(":15\r\n");
    session.assert_movable();
    session.client_sends(&encode_command("GET a"));
    session.master_sends(">2\r\n$6\r\nMOVING\r\n:15\r\n");
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends("$-1\r\n");
    session.assert_movable();
}

/// The first skipped value is a whole reply, and the second one only an element of an array.
#[test]
fn bodies_of_replies_are_skipped() {
    let mut session = SessionHarness::default();
    session.client_sends(&encode_commands(&["GET a", "LRANGE a 0 -1"]));
    let decision = session.master_sends("$100000\r\nx");
    assert_eq!((decision.released, decision.body_remaining), (10, 100_001));
    session.state.skip_reply_body(50_000);
    session.state.skip_reply_body(50_001);
    let decision = session.master_sends("*2\r\n$100000\r\nx");
    session.state.skip_reply_body(decision.body_remaining);
    assert!(!session.state.is_idle());
    session.master_sends("$1\r\na\r\n");
    session.assert_movable();
}

/// Requests with replies that a server could give to them.
const EXCHANGES: &[(&str, &str)] = &[
    ("GET a", "$1\r\na\r\n"),
    ("GET a", "-ERR no\r\n"),
    ("SET a LONG", "+OK\r\n"),
    ("EVAL LONG", ":1\r\n"),
    ("LRANGE a 0 -1", "*2\r\n$9\r\nsubscribe\r\n*1\r\n:5\r\n"),
    ("SELECT 3", "+OK\r\n"),
    ("SELECT 4", "-ERR no\r\n"),
    ("AUTH user secret", "+OK\r\n"),
    ("HELLO 3 AUTH user other SETNAME x", "%1\r\n$5\r\nproto\r\n:3\r\n"),
    ("HELLO 2", "*2\r\n$5\r\nproto\r\n:2\r\n"),
    ("CLIENT SETNAME me", "+OK\r\n"),
    ("CLIENT SETINFO LIB-NAME lib", "+OK\r\n"),
    ("CLIENT NO-EVICT ON", "+OK\r\n"),
    ("RESET", "+RESET\r\n"),
    ("MULTI", "+OK\r\n"),
    ("GET a", "+QUEUED\r\n"),
    ("EXEC", "*2\r\n$1\r\na\r\n*1\r\n+OK\r\n"),
    ("DISCARD", "+OK\r\n"),
    ("WATCH a", "+OK\r\n"),
    ("UNWATCH", "+OK\r\n"),
    (
        "SUBSCRIBE a b",
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n",
    ),
    (
        "UNSUBSCRIBE",
        "*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:1\r\n\
         *3\r\n$11\r\nunsubscribe\r\n$1\r\nb\r\n:0\r\n",
    ),
    ("SUBSCRIBE a", ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"),
    ("UNSUBSCRIBE a", ">3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n"),
    ("PING", ">2\r\n+MOVING\r\n:1\r\n+PONG\r\n"),
    ("CLIENT TRACKING ON", "+OK\r\n"),
    ("CLIENT TRACKING OFF", "+OK\r\n"),
    ("CLIENT REPLY OFF", ""),
    ("CLIENT REPLY SKIP", ""),
    ("CLIENT REPLY ON", "+OK\r\n"),
    ("GET a", ""),
    ("WAIT 1 0", ":1\r\n"),
    ("EVALSHA 0123456789012345678901234567890123456789 0", ":1\r\n"),
    ("SCRIPT LOAD text", "$40\r\n0123456789012345678901234567890123456780\r\n"),
    ("BLPOP a 10", "*-1\r\n"),
    ("BLPOP a 10", "-READONLY no\r\n"),
    ("XREAD BLOCK 5 STREAMS s 0", "-UNBLOCKED force unblock\r\n"),
    ("SCAN 0", "*2\r\n$2\r\n17\r\n*0\r\n"),
    ("MONITOR", "+OK\r\n"),
    ("DEBUG SLEEP 0", "+OK\r\n"),
    ("REPLCONF ACK 1", ""),
];

/// Encodes a request of [`EXCHANGES`], in which `LONG` stands for a large argument.
fn expand_request(command: &str) -> Vec<u8> {
    match command {
        "SET a LONG" => encode_args(&[b"SET", b"a", &[b'x'; 40_000]]),
        "EVAL LONG" => encode_args(&[b"EVAL", &[b'x'; 40_000], b"0"]),
        command => encode_command(command),
    }
}

/// Everything that the public methods of a session state show.
type StateSnapshot =
    ([Result<(), CloseReason>; 2], bool, bool, Vec<String>, Vec<[u8; 40]>, Option<String>);

fn snapshot(session: &mut SessionHarness) -> StateSnapshot {
    // `Stale` is ignored. It marks the timeout of a blocking command, which is only recognized if
    // the reply arrives in one piece.
    let movability = session.may_move().map(|movable| {
        movable.or_else(|reason| (reason == CloseReason::Stale).then_some(()).ok_or(reason))
    });
    let (is_idle, is_mid_request) =
        (session.state.is_idle(), session.state.is_mid_request_or_transaction());
    (
        movability,
        is_idle,
        is_mid_request,
        session.replayed_commands(),
        session.state.scripts().to_vec(),
        session.resend(),
    )
}

#[derive(Clone, Copy, Debug)]
struct FeedMode {
    /// All requests come before the first reply.
    pipeline: bool,
    held: bool,
    /// The bodies of large values bypass the state, as they do when they are spliced.
    skips_bodies: bool,
}

/// Feeds the requests and replies to a new session, in chunks whose sizes cycle through
/// `chunk_sizes`.
fn feed_exchanges(
    exchanges: &[(Vec<u8>, &str)],
    chunk_sizes: &[usize],
    mode: FeedMode,
) -> SessionHarness {
    let mut session = SessionHarness { held: mode.held, ..SessionHarness::default() };
    let (mut sizes, mut is_refused) = (chunk_sizes.iter().copied().cycle(), false);
    let mut replies = Vec::new();
    for (request, reply) in exchanges {
        let mut body = 0;
        for_each_chunk(request, &mut sizes, |mut chunk| {
            if mode.skips_bodies && body > 0 {
                let (skipped, rest) = chunk.split_at(chunk.len().min(body));
                session.state.skip_request_body(skipped.len() as u64);
                session.to_master.extend_from_slice(skipped);
                (body, chunk) = (body - skipped.len(), rest);
            }
            if !chunk.is_empty() {
                body = session.client_sends(chunk).body_remaining as usize;
            }
        });
        replies.extend_from_slice(reply.as_bytes());
        if !mode.pipeline {
            for_each_chunk(&std::mem::take(&mut replies), &mut sizes, |chunk| {
                // After a refusal, a session reads nothing more from its master.
                is_refused = is_refused || session.master_sends(chunk).not_executed;
            });
        }
    }
    for_each_chunk(&replies, &mut sizes, |chunk| {
        is_refused = is_refused || session.master_sends(chunk).not_executed
    });
    session
}

fn for_each_chunk(
    mut bytes: &[u8],
    sizes: &mut impl Iterator<Item = usize>,
    mut f: impl FnMut(&[u8]),
) {
    while !bytes.is_empty() {
        let (chunk, rest) =
            bytes.split_at(sizes.next().expect("the sizes repeat").min(bytes.len()));
        f(chunk);
        bytes = rest;
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_state_does_not_depend_on_how_the_data_is_split(
        exchanges in vec(select(EXCHANGES), 0..12),
        chunk_sizes in vec(prop_oneof![1_usize..40, 1000_usize..20_000], 1..20),
        pipeline: bool,
        held: bool,
        skips_bodies: bool,
    ) {
        let mode = FeedMode { pipeline, held, skips_bodies };
        // A later login would wait for earlier replies, while this test sends its reply at once.
        let is_late = |at: usize, command: &str| at > 0 && command.contains("AUTH");
        let exchanges: Vec<_> = exchanges
            .iter()
            .enumerate()
            .filter(|(at, (command, _))| !is_late(*at, command))
            .map(|(_, (command, reply))| (expand_request(command), *reply))
            .collect();
        let mut unsplit = feed_exchanges(&exchanges, &[usize::MAX], mode);
        let mut split = feed_exchanges(&exchanges, &chunk_sizes, mode);
        prop_assert_eq!(snapshot(&mut split), snapshot(&mut unsplit));
        prop_assert_eq!(split.to_master, unsplit.to_master);
        prop_assert_eq!(split.to_client, unsplit.to_client);
    }

    /// All bytes are forwarded once and in order, except for requests that were not executed and
    /// sessions that are closed.
    #[test]
    fn no_bytes_are_lost_and_none_cause_a_panic(
        turns in vec((any::<bool>(), any::<bool>(), prop_oneof![
            vec(any::<u8>(), 0..60),
            select(EXCHANGES).prop_map(|(command, _)| encode_command(command)),
            select(EXCHANGES).prop_map(|(_, reply)| reply.as_bytes().to_vec()),
            (select(EXCHANGES), 0_usize..60).prop_map(|((command, _), cut)| {
                let request = encode_command(command);
                request[..cut.min(request.len())].to_vec()
            }),
        ]), 0..30),
        moved: bool,
    ) {
        let mut session = SessionHarness::default();
        if moved {
            session.state.mark_moved();
        }
        let (mut requests, mut replies) = (Vec::new(), Vec::new());
        for (client_sends, held, bytes) in turns {
            session.held = held;
            if client_sends {
                requests.extend_from_slice(&bytes);
                if session.client_sends(&bytes).cut.is_some() {
                    break;
                }
            } else {
                replies.extend_from_slice(&bytes);
                if session.master_sends(&bytes).not_executed {
                    session.resend();
                    break;
                }
            }
        }
        prop_assert_eq!([&session.to_master[..], &session.pending_requests].concat(), requests);
        prop_assert_eq!([&session.to_client[..], &session.pending_replies].concat(), replies);
        let _ = snapshot(&mut session);
    }
}
