//! What it costs to find the ends of requests and replies (`src/resp`), and to track a session's
//! state too (`src/proxy/protocol`), in nanoseconds each. The data is in the CPU cache. On a busy
//! machine only the fastest rounds count: the median includes the effect of other processes.

use std::cell::RefCell;
use std::hint::black_box;
use std::time::{Duration, Instant};

use hive_proxy::protocol::{CloseReason, MasterChangeKind, SessionState};
use hive_resp::{Replies, Reply, Request, Requests};

/// A round is so short that the scheduler interrupts few of them, even on a busy machine.
const ROUND_DURATION: Duration = Duration::from_micros(50);
const ROUNDS: usize = 4000;

fn main() {
    println!("{:<44}{:>10}{:>10}", "requests, pipelines of 64", "ns each", "median");
    for (name, request) in [
        ("*2 GET", "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000012345\r\n"),
        ("*3 SET, 3 bytes", "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000012345\r\n$3\r\nxxx\r\n"),
        ("inline PING", "PING\r\n"),
        ("*1 PING", "*1\r\n$4\r\nPING\r\n"),
    ] {
        bench_case(name, request.repeat(64).as_bytes(), 64, count_requests);
    }
    bench_case("*3 SET, 100 bytes", &set_request(100).repeat(64), 64, count_requests);
    bench_case("*3 SET, 64 KiB, one", &set_request(64 * 1024), 1, count_requests);
    let mset = format!("*201\r\n$4\r\nMSET\r\n{}", "$8\r\nkey:0000\r\n$3\r\nxxx\r\n".repeat(100));
    bench_case("*201 MSET, one", mset.as_bytes(), 1, count_requests);
    let mixed = ["*2\r\n$3\r\nGET\r\n$5\r\nkey:1\r\n", "*2\r\n$4\r\nINCR\r\n$7\r\ncounter\r\n"];
    let mixed = [&mixed.concat().into_bytes()[..], &set_request(30), &set_request(1000)].concat();
    bench_case("GET, INCR, SET 30, SET 1000", &mixed.repeat(16), 64, count_requests);

    println!("{:<44}{:>10}{:>10}", "replies, pipelines of 64", "ns each", "median");
    let bulk = format!("$100\r\n{}\r\n", "x".repeat(100));
    for (name, reply) in [
        ("+OK", "+OK\r\n"),
        (":1", ":1\r\n"),
        (":-1", ":-1\r\n"),
        ("$3", "$3\r\nxxx\r\n"),
        ("$100", &bulk),
        ("$-1", "$-1\r\n"),
        ("-ERR of 50 bytes", "-ERR value is not an integer or out of range......\r\n"),
        ("*3 of bulks", "*3\r\n$3\r\nfoo\r\n$3\r\nbar\r\n$3\r\nbaz\r\n"),
        ("_", "_\r\n"),
    ] {
        bench_case(name, reply.repeat(64).as_bytes(), 64, count_replies);
    }
    let mixed = ["+OK\r\n", ":12345\r\n", &bulk, "$-1\r\n"].concat();
    bench_case("+OK, :12345, $100, $-1", mixed.repeat(16).as_bytes(), 64, count_replies);
    let array = format!("*1000\r\n{}", "$3\r\nfoo\r\n".repeat(1000));
    bench_case("*1000 of $3, one", array.as_bytes(), 1, count_replies);
    bench_session_state();
    bench_pubsub_messages();
}

fn bench_session_state() {
    println!("{:<44}{:>10}{:>10}", "session state, 64 requests and replies", "ns a pair", "median");
    let sha = "0123456789abcdef0123456789abcdef01234567";
    for (name, request, reply) in [
        ("GET, $3", "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000012345\r\n", "$3\r\nxxx\r\n"),
        ("PING, +PONG", "*1\r\n$4\r\nPING\r\n", "+PONG\r\n"),
        ("SCAN, empty", "*2\r\n$4\r\nSCAN\r\n$1\r\n0\r\n", "*2\r\n$1\r\n0\r\n*0\r\n"),
        ("SELECT, +OK", "*2\r\n$6\r\nSELECT\r\n$1\r\n1\r\n", "+OK\r\n"),
        ("EVALSHA, :1", &format!("*3\r\n$7\r\nEVALSHA\r\n$40\r\n{sha}\r\n$1\r\n0\r\n"), ":1\r\n"),
    ] {
        bench_session_state_case(name, &request.repeat(64), &reply.repeat(64));
    }
    let requests =
        ["GET a", "INCR counter", "HGETALL hash", "DEL key:1 key:2"].map(encode_request).concat();
    let replies = "$3\r\nxxx\r\n:12345\r\n*2\r\n$5\r\nfield\r\n$5\r\nvalue\r\n:2\r\n";
    bench_session_state_case("GET, INCR, HGETALL, DEL", &requests.repeat(16), &replies.repeat(16));
}

fn bench_session_state_case(name: &str, requests: &str, replies: &str) {
    let scan = |input: &[u8]| track_session(input, replies.as_bytes());
    bench_case(name, requests.as_bytes(), 64, scan);
}

/// Encodes a command whose arguments are separated by spaces.
fn encode_request(args: &str) -> String {
    let bulk = |arg: &str| format!("${}\r\n{arg}\r\n", arg.len());
    let bulks: Vec<String> = args.split(' ').map(bulk).collect();
    format!("*{}\r\n{}", bulks.len(), bulks.concat())
}

/// Messages to a session that has only subscribed.
fn bench_pubsub_messages() {
    println!("{:<44}{:>10}{:>10}", "session state, 32 messages", "ns each", "median");
    for (name, protocol, kind) in [("RESP2", "2", "*"), ("RESP3", "3", ">")] {
        let elements = "$7\r\nmessage\r\n$10\r\nbench:news\r\n$20\r\n0123456789abcdefghij\r\n";
        let input = format!("{kind}3\r\n{elements}").repeat(32);
        bench_case(name, input.as_bytes(), 32, subscribed_session(protocol));
    }
}

fn set_request(bytes: usize) -> Vec<u8> {
    let value = "x".repeat(bytes);
    format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:000000012345\r\n${bytes}\r\n{value}\r\n").into_bytes()
}

/// Prints the 5th percentile and the median of the time per frame. `scan` returns how many frames
/// it has found in `input`, which must be `frames`.
fn bench_case(name: &str, input: &[u8], frames: usize, scan: impl Fn(&[u8]) -> usize) {
    assert_eq!(scan(input), frames, "{name}");
    let mut rounds: Vec<f64> = (0..ROUNDS).map(|_| nanos_per_frame(input, &scan)).collect();
    rounds.sort_by(f64::total_cmp);
    println!("{name:<44}{:>10.2}{:>10.2}", rounds[ROUNDS / 20], rounds[ROUNDS / 2]);
}

fn nanos_per_frame(input: &[u8], scan: &impl Fn(&[u8]) -> usize) -> f64 {
    let (started, mut frame_count) = (Instant::now(), 0);
    while started.elapsed() < ROUND_DURATION {
        frame_count += black_box(scan(black_box(input)));
    }
    started.elapsed().as_nanos() as f64 / frame_count as f64
}

pub fn count_requests(input: &[u8]) -> usize {
    let (mut scanner, mut rest, mut count) = (Requests::default(), input, 0);
    while let Request::Complete { end } = scanner.next(rest) {
        rest = &rest[end..];
        count += 1;
    }
    count
}

/// Counts the replies, and reads the first byte of each, as the proxy does.
pub fn count_replies(input: &[u8]) -> usize {
    let (mut scanner, mut rest, mut count) = (Replies::default(), input, 0);
    while let Reply::Complete { end, frame } = scanner.next(rest) {
        black_box((frame, scanner.prefix(&rest[..end]).first()));
        rest = &rest[end..];
        count += 1;
    }
    count
}

/// Passes 64 requests and their replies through a new session state. Returns 64 if the session can
/// be moved afterwards.
pub fn track_session(input: &[u8], replies: &[u8]) -> usize {
    let mut state = SessionState::default();
    let up = state.inspect_requests(black_box(input), 0);
    let down = state.inspect_replies(black_box(replies), false);
    assert!((up.released, down.released) == (input.len(), replies.len()));
    usize::from(state.check_move(MasterChangeKind::Switchover).is_ok()) * 64
}

/// Returns a function that passes 32 messages through the state of a subscribed session.
pub fn subscribed_session(protocol: &str) -> impl Fn(&[u8]) -> usize {
    let mut state = SessionState::default();
    let (map, kind) = if protocol == "3" { ("%", ">") } else { ("*", "*") };
    let hello = format!("*2\r\n$5\r\nHELLO\r\n$1\r\n{protocol}\r\n");
    state.inspect_requests(hello.as_bytes(), 0);
    state.inspect_replies(format!("{map}0\r\n").as_bytes(), false);
    state.inspect_requests(b"SUBSCRIBE bench:news\r\n", 0);
    let confirmation = format!("{kind}3\r\n$9\r\nsubscribe\r\n$10\r\nbench:news\r\n:1\r\n");
    state.inspect_replies(confirmation.as_bytes(), false);
    assert_eq!(state.check_move(MasterChangeKind::Switchover), Err(CloseReason::Subscribed));
    let state = RefCell::new(state);
    move |input| {
        let down = state.borrow_mut().inspect_replies(black_box(input), false);
        assert_eq!(down.released, input.len());
        32
    }
}
