//! What it costs to find the ends of requests and replies, in nanoseconds each.

mod proxy;
// Not the library's, so that the compiler optimises it together with the account, as in the program.
use std::hint::black_box;
use std::time::{Duration, Instant};

use hive_resp as resp;

/// A round is so short that most are not interrupted: then a busy machine does no harm.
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
        bench_case(name, request.repeat(64).as_bytes(), 64, proxy::count_requests);
    }
    bench_case("*3 SET, 100 bytes", &set_request(100).repeat(64), 64, proxy::count_requests);
    bench_case("*3 SET, 64 KiB, one", &set_request(64 * 1024), 1, proxy::count_requests);
    let mset = format!("*201\r\n$4\r\nMSET\r\n{}", "$8\r\nkey:0000\r\n$3\r\nxxx\r\n".repeat(100));
    bench_case("*201 MSET, one", mset.as_bytes(), 1, proxy::count_requests);
    let mixed = ["*2\r\n$3\r\nGET\r\n$5\r\nkey:1\r\n", "*2\r\n$4\r\nINCR\r\n$7\r\ncounter\r\n"];
    let mixed = [&mixed.concat().into_bytes()[..], &set_request(30), &set_request(1000)].concat();
    bench_case("GET, INCR, SET 30, SET 1000", &mixed.repeat(16), 64, proxy::count_requests);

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
        bench_case(name, reply.repeat(64).as_bytes(), 64, proxy::count_replies);
    }
    let mixed = ["+OK\r\n", ":12345\r\n", &bulk, "$-1\r\n"].concat();
    bench_case("+OK, :12345, $100, $-1", mixed.repeat(16).as_bytes(), 64, proxy::count_replies);
    let array = format!("*1000\r\n{}", "$3\r\nfoo\r\n".repeat(1000));
    bench_case("*1000 of $3, one", array.as_bytes(), 1, proxy::count_replies);
    bench_session_state();
    bench_pubsub_messages();
}

fn bench_session_state() {
    println!("{:<44}{:>10}{:>10}", "accounts, 64 requests and replies", "ns a pair", "median");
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
    let scan = |input: &[u8]| proxy::track_session(input, replies.as_bytes());
    bench_case(name, requests.as_bytes(), 64, scan);
}

/// The request of these words.
fn encode_request(args: &str) -> String {
    let bulk = |arg: &str| format!("${}\r\n{arg}\r\n", arg.len());
    let bulks: Vec<String> = args.split(' ').map(bulk).collect();
    format!("*{}\r\n{}", bulks.len(), bulks.concat())
}

/// What subscribers get, who have asked for nothing else.
fn bench_pubsub_messages() {
    println!("{:<44}{:>10}{:>10}", "accounts, 32 messages", "ns each", "median");
    for (name, protocol, kind) in [("RESP2", "2", "*"), ("RESP3", "3", ">")] {
        let elements = "$7\r\nmessage\r\n$10\r\nbench:news\r\n$20\r\n0123456789abcdefghij\r\n";
        let input = format!("{kind}3\r\n{elements}").repeat(32);
        bench_case(name, input.as_bytes(), 32, proxy::subscribed_session(protocol));
    }
}

fn set_request(bytes: usize) -> Vec<u8> {
    let value = "x".repeat(bytes);
    format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:000000012345\r\n${bytes}\r\n{value}\r\n").into_bytes()
}

/// `scan` says how many frames it found in `input`; there are `frames` of them.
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
