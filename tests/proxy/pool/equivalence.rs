//! Many clients send random requests through the pool at the same time. Each must get the same
//! replies as from a second server that it uses directly. `HIVE_SEED=7` tries other requests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use hive_test_support::redis_server::RedisServer;
use hive_test_support::rng::Rng;
use hive_test_support::servers::on_every_server;

use super::{USERS, create_users, dedicated_count, shared_proxy_for};
use crate::support::*;

on_every_server!(clients_get_the_replies_that_they_would_get_alone);

/// Requests whose replies depend only on earlier requests of the same client. A semicolon separates
/// requests that are sent together. [`expand_template`] replaces the words such as `K` and `N`.
#[rustfmt::skip]
const ORDINARY_REQUESTS: &[&str] = &[
    "GET K", "GET K", "GET K", "GET C", "GET C", "GET C", "SET K N", "SET K N", "INCR K",
    "APPEND K N", "MGET K L", "DEL K", "DEL K L", "ECHO N", "PING", "GET K L", "SET K N PX no",
    "EXISTS K L; STRLEN K", "MSET K N L N", "SETNX K N", "INCRBYFLOAT K 0.5",
    "SETBIT K N 1; BITCOUNT K", "GETRANGE K 0 3", "RENAME K L", "COPY K L REPLACE", "TYPE K",
    "PERSIST K; TTL K", "RPUSH K N RESP; LRANGE K 0 -1", "LPOS K N; LINDEX K 0; LTRIM K 0 9",
    "HSET K N N; HGET K N; HLEN K", "HMGET K N 1; HDEL K N", "SADD K N; SMISMEMBER K N 1; SCARD K",
    "ZADD K N N; ZRANGE K 0 9 WITHSCORES", "ZINCRBY K 1.5 N; ZSCORE K N", "ZUNIONSTORE K 1 L",
    "XADD K N a N; XREVRANGE K + - COUNT 2", "GEOADD K 13 52 N; GEOPOS K N",
    "HEXPIRE K 100 FIELDS 1 none", "PUBLISH nobody N",
];
/// Requests that change the settings of a session, which stays in the pool.
#[rustfmt::skip]
const SETUP_REQUESTS: &[&str] = &[
    "SELECT D", "HELLO V", "CLIENT SETNAME N", "CLIENT SETNAME TWO",
    "SELECT a; CLIENT SETINFO LIB-NAME x", "CLIENT MAINT_NOTIFICATIONS",
];
/// Requests that need a dedicated connection, some of them only after a write. The client can
/// return to the pool afterwards.
#[rustfmt::skip]
const DEDICATED_REQUESTS: &[&str] = &[
    "AUTH U P", "AUTH U wrong", "MULTI; INCR K; GET K; EXEC",
    "WATCH L; MULTI; SET K N; WAIT 0 0; EXEC", "MULTI; DEL K; DISCARD",
    "SELECT 1; GET K; SET K N; SELECT 0", "EVAL return(ARGV) 0 N", "GETDEL K", "LPOP K",
    "SET K X; DEL K", "WAIT 0 0", "DEL K; RPUSH K N; BLPOP K 0",
    "SUBSCRIBE nothing; UNSUBSCRIBE nothing", "ACL WHOAMI", "CLIENT SETNAME N",
];

/// Requests after which the client keeps its dedicated connection.
#[rustfmt::skip]
const BINDING_REQUESTS: &[&str] = &[
    "HELLO V AUTH U P SETNAME me; SELECT D", "HELLO V AUTH U wrong", "CLIENT GETNAME",
    "CLIENT REPLY SKIP; INCR K; GET K; WAIT 0 0", "CLIENT NO-TOUCH ON; ACL WHOAMI; RESET",
    "NO-SUCH-COMMAND",
    // The reply to this GET is too large for the pool, and other requests surround it.
    "DEL K; SETRANGE K 20000 N; GET K; DEL K",
    // Some servers log in before they refuse the name.
    "HELLO V AUTH U P SETNAME TWO",
];

const LOGIN: &str = "AUTH U P; HELLO V AUTH U P SETNAME me; SELECT D";

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientProfile {
    /// Sends only requests that can use the pool.
    SharedOnly,
    /// Sometimes needs a dedicated connection, so it leaves the pool and returns many times.
    Alternating,
    /// Sends all kinds of requests, also in long pipelines.
    Anything,
}

fn clients_get_the_replies_that_they_would_get_alone(binary: &Path) {
    const CLIENTS: u64 = 24;
    let first = seed() * CLIENTS;
    let (server, other) = (RedisServer::master(binary), RedisServer::master(binary));
    [&server, &other].into_iter().for_each(create_users);
    let proxy = shared_proxy_for(&server);
    let (direct, pooled) = (other.socket_addr(), proxy.addr());
    let streams: Vec<TcpStream> = std::thread::scope(|scope| {
        let client = |seed| scope.spawn(move || compare_with_direct(seed, direct, pooled));
        let threads: Vec<_> = (first..first + CLIENTS).map(client).collect();
        disturb(&proxy, server.socket_addr(), Rng::new(first), || {
            threads.iter().all(|it| it.is_finished())
        });
        threads.into_iter().map(|thread| thread.join().expect("the replies are equal")).collect()
    });
    proxy.wait_for("the disturbing clients have left", |c| c.clients == CLIENTS);
    assert!(
        dedicated_count(&proxy) <= streams.len() * 3 / 4,
        "{} clients have a dedicated connection",
        dedicated_count(&proxy)
    );
    assert_eq!(proxy.counters().cut_total, 0);
}

/// Sends the requests of this seed to the server at `direct` and to the proxy, and compares the
/// replies. Returns the open connection to the proxy.
fn compare_with_direct(seed: u64, direct: SocketAddr, proxy: SocketAddr) -> TcpStream {
    let (profile, max) = match seed % 4 {
        0 => (ClientProfile::SharedOnly, 6),
        1 | 2 => (ClientProfile::Alternating, 3),
        _ => (ClientProfile::Anything, [8, 300][seed as usize / 4 % 2]),
    };
    let run_on = |to: &TcpStream, splits_writes| {
        let requests = random_requests(&mut Rng::new(seed), &format!("a{seed}"), profile);
        without_ids(&exchange_in_batches(to, &requests, max, splits_writes, &mut Rng::new(seed)))
    };
    let (direct_replies, stream) = (run_on(&dial(direct), false), dial(proxy));
    let shared_replies = run_on(&stream, true);
    let common_prefix =
        direct_replies.iter().zip(&shared_replies).take_while(|(a, b)| a == b).count();
    let context = |all: &[u8]| {
        let context = &all[common_prefix.saturating_sub(100)..all.len().min(common_prefix + 100)];
        String::from_utf8_lossy(context).into_owned()
    };
    assert!(
        direct_replies == shared_replies,
        "{seed}: {:?}\n{:?}",
        context(&direct_replies),
        context(&shared_replies)
    );
    stream
}

/// Until `should_stop`, begins short holds, and connects clients that leave in the middle of a
/// request or without their replies.
fn disturb(proxy: &TestProxy, master: SocketAddr, mut rng: Rng, should_stop: impl Fn() -> bool) {
    while !should_stop() {
        let mut client = proxy.client();
        let sent = [(); 4]
            .map(|()| {
                expand_template(
                    rng.pick(ORDINARY_REQUESTS),
                    &mut rng,
                    "left",
                    ClientProfile::SharedOnly,
                )
            })
            .concat();
        client.write_all(&sent[..rng.below(sent.len())]).expect("the proxy reads");
        if rng.chance(1, 4) {
            proxy.set_route(held_route(1, master));
            std::thread::sleep(Duration::from_micros(rng.between(0, 2_000)));
            proxy.set_route(forward_route(1, master));
        }
        std::thread::sleep(Duration::from_micros(rng.between(0, 20_000)));
        if rng.chance(1, 2) {
            close_with_reset(client);
        }
    }
}

/// The requests of one client, in groups that belong together.
fn random_requests(rng: &mut Rng, keys: &str, profile: ClientProfile) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    if rng.chance(3, 4) {
        all.push(expand_template(LOGIN, rng, keys, profile));
    }
    while all.len() < 400 {
        let list = match (profile, rng.below(120)) {
            (ClientProfile::SharedOnly, 0..12) | (ClientProfile::Anything, 20..32) => {
                SETUP_REQUESTS
            }
            (ClientProfile::Alternating, 0..3) | (ClientProfile::Anything, 0..16) => {
                DEDICATED_REQUESTS
            }
            (ClientProfile::Anything, 16..20) => BINDING_REQUESTS,
            _ => ORDINARY_REQUESTS,
        };
        all.push(expand_template(rng.pick(list), rng, keys, profile));
    }
    all
}

/// Encodes an entry of the lists above with random arguments. The client's keys start with `keys`.
fn expand_template(line: &str, rng: &mut Rng, keys: &str, profile: ClientProfile) -> Vec<u8> {
    let [key, other_key] = [(); 2].map(|()| format!("{keys}:{}", rng.below(4)));
    let (number, db) = (rng.between(1, 1000).to_string(), rng.below(3).to_string());
    // The writes of the last user need a dedicated connection.
    let (user, password, _) =
        USERS[rng.below(if profile == ClientProfile::Anything { 3 } else { 2 })];
    let (common, resp) = (format!("common:{}", USERS[rng.below(3)].0), rng.pick(&["2", "3"]));
    let large = "x".repeat(5_000);
    let fill = |arg| match arg {
        "K" => &key,
        "L" => &other_key,
        // Only one of the users may read this key.
        "C" => &common,
        "N" => &number,
        "D" => &db,
        "V" => resp,
        "U" => user,
        "P" => password,
        "X" => &large,
        "TWO" => "two words",
        // This value looks like a reply.
        "RESP" => "\r\n+OK\r\n",
        arg => arg,
    };
    line.split("; ")
        .flat_map(|request| encode_request(&request.split(' ').map(fill).collect::<Vec<_>>()))
        .collect()
}

/// Sends up to `max` groups of requests, waits for their replies, and repeats that. Returns all
/// replies. A wrong password is sent alone, because Redis 8 may not answer it among other requests.
fn exchange_in_batches(
    mut to: &TcpStream,
    requests: &[Vec<u8>],
    max: u64,
    splits_writes: bool,
    rng: &mut Rng,
) -> Vec<u8> {
    let (mut rest, mut replies) = (requests, Vec::new());
    let (marker, end) = (encode_request(&["ECHO", "the end"]), b"$7\r\nthe end\r\n");
    while !rest.is_empty() {
        let is_refused = |request: &[u8]| request.ends_with(b"wrong\r\n");
        if is_refused(&rest[0]) {
            to.write_all(&rest[0]).expect("the proxy reads");
            read_until(to, &mut replies, b"disabled.\r\n");
            rest = &rest[1..];
            continue;
        }
        let until = rest.iter().position(|request| is_refused(request)).unwrap_or(rest.len());
        let count = rng.between(1, max).min(until as u64) as usize;
        let bytes = [&rest[..count].concat()[..], &marker].concat();
        rest = &rest[count..];
        let mut rng = Rng::new(rng.next_u64());
        // The replies to a batch fit into the socket buffers, so they can be read afterwards.
        if splits_writes {
            write_in_chunks(to, &bytes, &mut rng);
        } else {
            to.write_all(&bytes).expect("the server reads");
        }
        read_until(to, &mut replies, end);
    }
    replies
}

fn write_in_chunks(mut to: &TcpStream, mut bytes: &[u8], rng: &mut Rng) {
    while !bytes.is_empty() {
        let max = rng.pick(&[3, 50, 300, 3_000]);
        let (now, later) = bytes.split_at(rng.between(1, max).min(bytes.len() as u64) as usize);
        to.write_all(now).expect("the proxy reads");
        bytes = later;
        if rng.chance(1, 3) {
            std::thread::sleep(Duration::from_micros(rng.between(0, 300)));
        }
    }
}

fn read_until(mut from: &TcpStream, replies: &mut Vec<u8>, end: &[u8]) {
    let mut buffer = vec![0; 10_000];
    let start = replies.len();
    while !replies[start..].ends_with(end) {
        let read = from.read(&mut buffer).expect("a reply arrives");
        assert!(read > 0, "closed after {}", String::from_utf8_lossy(replies));
        replies.extend_from_slice(&buffer[..read]);
    }
}

/// Removes the id of the connection from replies to HELLO.
fn without_ids(replies: &[u8]) -> Vec<u8> {
    const ID: &[u8] = b"\r\n$2\r\nid\r\n:";
    let (mut out, mut rest) = (Vec::new(), replies);
    while let Some(at) = rest.windows(ID.len()).position(|bytes| bytes == ID) {
        let (before, after) = rest.split_at(at + ID.len());
        out.extend_from_slice(before);
        let digits = after.iter().take_while(|byte| byte.is_ascii_digit()).count();
        rest = &after[digits..];
    }
    [&out, rest].concat()
}
