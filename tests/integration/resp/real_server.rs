//! A real Redis parses requests as the scanner does.

use std::io::{Read, Write};
use std::net::TcpStream;

use hive_resp::{Request, Requests, args};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::resp_reference;
use hive_test_support::servers::find_redis;
use hive_test_support::wait::TIMEOUT;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::requests::{QUOTED_REQUESTS, REFUSED_REQUESTS};

fn start_redis() -> Option<RedisServer> {
    Some(RedisServer::start(&find_redis()?, &["--save", ""]))
}

/// Sends the bytes and reads this many replies, or fewer if the server closes the connection.
fn replies_to(redis: &RedisServer, bytes: &[u8], replies: usize) -> Vec<Vec<u8>> {
    let mut stream = TcpStream::connect(redis.socket_addr()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let (mut received, mut chunk) = (Vec::new(), [0; 4096]);
    loop {
        let found = resp_reference::parse_replies(&received).0;
        let read = if found.len() < replies { stream.read(&mut chunk).unwrap() } else { 0 };
        if read == 0 {
            return found.iter().map(|reply| received[reply.begin..reply.end].to_vec()).collect();
        }
        received.extend_from_slice(&chunk[..read]);
    }
}

#[test]
fn redis_refuses_invalid_requests_and_skips_empty_ones() {
    let Some(redis) = start_redis() else { return };
    for request in REFUSED_REQUESTS {
        let responses = replies_to(&redis, &[request, &b"PING\r\n"[..]].concat(), 2);
        let text = request.escape_ascii();
        assert_eq!(responses.len(), 1, "{text}");
        assert!(responses[0].starts_with(b"-ERR Protocol error"), "{text}");
    }
    let empty = b"\r\n\n \t\x0b\x0c\n*0\r\n*-1\r\n*-9223372036854775808\r\nPING\r\n";
    assert_eq!(replies_to(&redis, empty, 1), [b"+PONG\r\n"]);
}

/// The requests have known and random quotes, escapes and spaces. Redis stores their arguments in a
/// list, which must equal the result of `args`.
#[test]
fn redis_parses_the_same_args_in_inline_requests() {
    let Some(redis) = start_redis() else { return };
    let part = select(
        &["\"", "\"", "'", "\\", " ", "\t", "\r", "\x0b", "x", "41", "n", "a", "\u{e4}"][..],
    );
    let line = vec(part, 0..14).prop_map(|parts| parts.concat());
    let (mut same, mut refused) = (0, 0);
    let mut check = |line: &str| {
        let request = format!("RPUSH list x {line}\n");
        let both = format!("{request}*4\r\n$6\r\nLRANGE\r\n$4\r\nlist\r\n$1\r\n0\r\n$2\r\n-1\r\n");
        let responses = replies_to(&redis, &[b"DEL list\n", both.as_bytes()].concat(), 3);
        match (Requests::default().next(request.as_bytes()), &responses[..]) {
            (Request::Invalid, [_, refusal]) => {
                refused += 1;
                assert!(refusal.starts_with(b"-ERR Protocol error"), "{request:?}");
            }
            // The scanner also refuses what Redis and Valkey parse differently.
            (Request::Invalid, [_, _, _]) => {}
            (Request::Complete { end }, [_, _, list]) => {
                same += 1;
                assert_eq!(end, request.len());
                assert!(args(list).eq(args(request.as_bytes()).skip(2)), "{request:?}");
            }
            unexpected => panic!("{request:?}: {unexpected:?}"),
        }
    };
    for (line, _) in QUOTED_REQUESTS {
        check(line.trim_end_matches('\n'));
    }
    let mut runner = TestRunner::deterministic();
    for _ in 0..500 {
        check(&line.new_tree(&mut runner).unwrap().current());
    }
    assert!(same > 50 && refused > 50, "{same} the same, {refused} refused");
}
