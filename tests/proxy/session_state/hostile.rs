//! Any bytes in any pieces: no panic, nothing lost, and the same account however they were split.

use hive_proxy::protocol::CloseReason;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::conversation::*;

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
        "*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$11\r\nunsubscribe\r\n$1\r\nb\r\n:0\r\n",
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

/// The request of these words, of which the last may be a long one.
fn expand_request(command: &str) -> Vec<u8> {
    match command {
        "SET a LONG" => encode_args(&[b"SET", b"a", &[b'x'; 40_000]]),
        "EVAL LONG" => encode_args(&[b"EVAL", &[b'x'; 40_000], b"0"]),
        command => encode_command(command),
    }
}

/// What is seen of an account from outside.
type StateSnapshot =
    ([Result<(), CloseReason>; 2], bool, bool, Vec<String>, Vec<[u8; 40]>, Option<String>);

fn snapshot(it: &mut SessionHarness) -> StateSnapshot {
    // That a time was over in a hold counts as news by its moment, if it is not seen to be just that.
    let movability = it.may_move().map(|movable| {
        movable.or_else(|reason| (reason == CloseReason::Stale).then_some(()).ok_or(reason))
    });
    let (is_idle, is_mid_request) = (it.state.is_idle(), it.state.is_mid_request_or_transaction());
    (
        movability,
        is_idle,
        is_mid_request,
        it.replayed_commands(),
        it.state.scripts().to_vec(),
        it.resend(),
    )
}

/// How a talk goes.
#[derive(Clone, Copy, Debug)]
struct FeedMode {
    /// All requests first, and then all replies.
    pipeline: bool,
    held: bool,
    /// Bytes that need not be looked at are not.
    skips_bodies: bool,
}

/// Feeds both directions in pieces of these sizes, again and again.
fn feed_exchanges(
    exchanges: &[(Vec<u8>, &str)],
    chunk_sizes: &[usize],
    mode: FeedMode,
) -> SessionHarness {
    let mut it = SessionHarness { held: mode.held, ..SessionHarness::default() };
    let (mut sizes, mut undone) = (chunk_sizes.iter().copied().cycle(), false);
    let mut replies = Vec::new();
    for (request, reply) in exchanges {
        let mut body = 0;
        for_each_chunk(request, &mut sizes, |mut chunk| {
            if mode.skips_bodies && body > 0 {
                let (skipped, rest) = chunk.split_at(chunk.len().min(body));
                it.state.skip_request_body(skipped.len() as u64);
                it.to_master.extend_from_slice(skipped);
                (body, chunk) = (body - skipped.len(), rest);
            }
            if !chunk.is_empty() {
                body = it.client_sends(chunk).body_remaining as usize;
            }
        });
        replies.extend_from_slice(reply.as_bytes());
        if !mode.pipeline {
            for_each_chunk(&std::mem::take(&mut replies), &mut sizes, |chunk| {
                // Nothing more is read from this master.
                undone = undone || it.master_sends(chunk).not_executed;
            });
        }
    }
    for_each_chunk(&replies, &mut sizes, |chunk| {
        undone = undone || it.master_sends(chunk).not_executed
    });
    it
}

fn for_each_chunk(
    mut bytes: &[u8],
    sizes: &mut impl Iterator<Item = usize>,
    mut f: impl FnMut(&[u8]),
) {
    while !bytes.is_empty() {
        let (chunk, rest) = bytes.split_at(sizes.next().expect("no end").min(bytes.len()));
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
    fn splits_change_nothing(
        exchanges in vec(select(EXCHANGES), 0..12),
        chunk_sizes in vec(prop_oneof![1_usize..40, 1000_usize..20_000], 1..20),
        pipeline: bool,
        held: bool,
        skips_bodies: bool,
    ) {
        let mode = FeedMode { pipeline, held, skips_bodies };
        // A later login waits for replies, which come too early here.
        let is_late = |at: usize, command: &str| at > 0 && command.contains("AUTH");
        let exchanges = exchanges.iter().enumerate().filter(|(at, (command, _))| !is_late(*at, command));
        let exchanges: Vec<_> = exchanges.map(|(_, (command, reply))| (expand_request(command), *reply)).collect();
        let mut unsplit = feed_exchanges(&exchanges, &[usize::MAX], mode);
        let mut split = feed_exchanges(&exchanges, &chunk_sizes, mode);
        prop_assert_eq!(snapshot(&mut split), snapshot(&mut unsplit));
        prop_assert_eq!(split.to_master, unsplit.to_master);
        prop_assert_eq!(split.to_client, unsplit.to_client);
    }

    /// All bytes are forwarded once and in order, except for requests that were not executed and
    /// sessions that are closed.
    #[test]
    fn any_bytes_pass(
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
        let mut it = SessionHarness::default();
        if moved {
            it.state.mark_moved();
        }
        let (mut up, mut down) = (Vec::new(), Vec::new());
        for (client_sends, held, bytes) in turns {
            it.held = held;
            if client_sends {
                up.extend_from_slice(&bytes);
                if it.client_sends(&bytes).cut.is_some() {
                    break;
                }
            } else {
                down.extend_from_slice(&bytes);
                if it.master_sends(&bytes).not_executed {
                    it.resend();
                    break;
                }
            }
        }
        prop_assert_eq!([it.to_master.clone(), it.pending_requests.clone()].concat(), up);
        prop_assert_eq!([it.to_client.clone(), it.pending_replies.clone()].concat(), down);
        let _ = snapshot(&mut it);
    }
}
