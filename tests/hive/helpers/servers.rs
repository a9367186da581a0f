//! Sends commands to the endpoints and the Redis servers of a hive, and slows servers down.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use hive_test_support::wait;
use redis::{Connection, FromRedisValue, RedisResult};

use crate::helpers::hive::Hive;

/// Sends a command whose arguments are separated by spaces.
pub fn query<T: FromRedisValue>(connection: &mut Connection, command: &str) -> RedisResult<T> {
    redis::Cmd::new().arg(command.split(' ').collect::<Vec<_>>()).query(connection)
}

/// Opens a connection with the login of the hive's clients, which must succeed.
#[track_caller]
pub fn open(hive: &Hive, addr: SocketAddr) -> Connection {
    hive.connect(addr).expect("the endpoint accepts a client")
}

/// Like [`query`] on a new connection to the Redis of a node. The command must succeed.
#[track_caller]
pub fn query_redis<T: FromRedisValue>(hive: &Hive, host: u8, command: &str) -> T {
    query(&mut open(hive, hive.redis_addr(host)), command).expect(command)
}

/// A setting of the server behind `addr`, if it answers.
pub fn config_get(hive: &Hive, addr: SocketAddr, name: &str) -> Option<String> {
    let reply = query(&mut hive.connect(addr).ok()?, &format!("CONFIG GET {name}"));
    reply.ok().map(|(_, value): (String, String)| value)
}

/// Changes a setting of the server behind `addr`. The value may be empty or contain spaces.
#[track_caller]
pub fn config_set(hive: &Hive, addr: SocketAddr, name: &str, value: &str) {
    let mut connection = open(hive, addr);
    redis::cmd("CONFIG").arg(&["SET", name, value]).exec(&mut connection).expect(name);
}

/// Writes the keys `prefix:0` to `prefix:{count - 1}` with one command, so that a copy of the data
/// has either all of them or none. Each value has `value_bytes` bytes.
#[track_caller]
pub fn write_keys_at_once(
    connection: &mut Connection,
    prefix: &str,
    count: usize,
    value_bytes: usize,
) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("{prefix}:{number}")).collect();
    let value = "x".repeat(value_bytes);
    let pairs: Vec<_> = keys.iter().map(|key| (key, &value)).collect();
    if count > 0 {
        redis::cmd("MSET").arg(pairs).exec(connection).expect("the server accepts writes");
    }
    keys
}

/// Makes a save or a rewrite of one key last longer than a test waits.
pub const ENDLESS_SAVES: &str = "CONFIG SET rdb-key-save-delay 100000000";

/// With [`SLOW_LOAD_ARGS`] or `--rdb-key-save-delay 2000`, Redis needs 20 s for this many keys.
/// That is as long as a test waits for anything, so the test can interfere in time.
pub const SLOW_KEY_COUNT: usize = 10_000;
/// With these arguments Redis loads a key every 2 ms, and answers commands meanwhile.
pub const SLOW_LOAD_ARGS: [&str; 4] =
    ["--key-load-delay", "2000", "--loading-process-events-interval-bytes", "1024"];
/// The reason for `Hive::is_too_old` in tests that watch a Redis while it loads.
pub const SILENT_LOAD_REASON: &str = "a server does not answer while it loads little data";

/// Applies [`SLOW_LOAD_ARGS`] to a running Redis.
#[track_caller]
pub fn slow_down_loading(hive: &Hive, host: u8) {
    for pair in SLOW_LOAD_ARGS.chunks(2) {
        config_set(hive, hive.redis_addr(host), pair[0].trim_start_matches('-'), pair[1]);
    }
}

/// Undoes [`SLOW_LOAD_ARGS`], also for a load that has begun.
#[track_caller]
pub fn speed_up_loading(hive: &Hive, host: u8) {
    config_set(hive, hive.redis_addr(host), "key-load-delay", "0");
}

/// Waits until the Redis of one of these nodes loads data, and returns that node.
#[track_caller]
pub fn wait_for_loading_redis(hive: &Hive, hosts: &[u8]) -> u8 {
    wait::until("a Redis loads data", || {
        hosts.iter().copied().find(|host| hive.info_field(*host, "loading").as_deref() == Some("1"))
    })
}

/// Waits until sessions that send nothing count as idle, so that they move to the next master even
/// after a crash. That requires that the replicas have all writes, and that each of the three nodes
/// has read the offset of the master after the last reply to these sessions.
#[track_caller]
pub fn wait_until_sessions_are_idle(hive: &Hive, master: u8) {
    // The first `INFO` may have been sent earlier. The second one counts, the third one shows that
    // the node has its reply, and the fourth one leaves time to pass it on to an application proxy.
    const POLLS: usize = 4;
    let offset = hive.info_counter(master, "master_repl_offset");
    wait::until("the replicas have all writes", || {
        (1..=3).all(|host| hive.info_counter(host, "master_repl_offset") >= offset)
    });
    let mut monitor = open(hive, hive.redis_addr(master));
    query::<()>(&mut monitor, "MONITOR").expect("the master reports its commands");
    let mut polls_by_client = BTreeMap::<String, usize>::new();
    wait::until("every node has polled the master", || {
        let line = monitor.recv_response().and_then(|line| Ok(redis::from_redis_value(line)?));
        // For example: 1700000000.123456 [0 127.0.0.1:54321] "INFO"
        let line: String = line.expect("the master reports its commands");
        if let [_, _, client, "\"INFO\"", ..] = line.split(' ').collect::<Vec<_>>()[..] {
            *polls_by_client.entry(client.to_owned()).or_default() += 1;
        }
        polls_by_client.values().filter(|polls| **polls >= POLLS).count() >= 3
    });
}

/// Sends an inline command without a handshake, and returns the first line of the reply as it is on
/// the wire. Returns `None` if there is no connection, or no reply within `timeout`.
pub fn first_reply_line(addr: SocketAddr, command: &str, timeout: Duration) -> Option<String> {
    let mut stream = TcpStream::connect(addr).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.write_all(format!("{command}\r\n").as_bytes()).ok()?;
    BufReader::new(stream).lines().next()?.ok()
}
