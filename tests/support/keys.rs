//! Writes keys through a hive, and finds out which of them a server lacks.

use std::net::SocketAddr;

use redis::{Connection, RedisResult};

use crate::client::ClientConfig;
use crate::hive::TestHive;
use crate::wait;

/// The number of keys in one pipeline or `MGET`.
const BATCH_SIZE: usize = 500;

/// Sends one `SET` on a new connection.
pub fn put(hive: &TestHive, addr: SocketAddr, key: &str, value: &str) -> RedisResult<()> {
    redis::cmd("SET").arg(key).arg(value).exec(&mut hive.connect(addr)?)
}

/// Sends one `GET` on a new connection.
pub fn get(hive: &TestHive, addr: SocketAddr, key: &str) -> RedisResult<Option<String>> {
    redis::cmd("GET").arg(key).query(&mut hive.connect(addr)?)
}

/// Repeats a `SET` through a node's proxy until it succeeds.
#[track_caller]
pub fn put_with_retry(hive: &TestHive, host: u8, key: &str, value: &str) {
    let addr = hive.write_addr(host);
    wait::until(&format!("a write through {addr}"), || put(hive, addr, key, value));
}

/// Writes `count` keys `prefix:NUMBER` through the proxy of `host`, waits until at least `replicas`
/// replicas have them, and returns the keys.
#[track_caller]
pub fn write_keys(
    hive: &TestHive,
    host: u8,
    prefix: &str,
    count: usize,
    replicas: usize,
) -> Vec<String> {
    let mut connection = hive.connect(hive.write_addr(host)).expect("the proxy accepts a client");
    write_replicated(&mut connection, prefix, count, replicas)
}

/// Writes the keys `prefix:0` to `prefix:{count - 1}`, waits until at least `replicas` replicas
/// have them, and returns the keys.
#[track_caller]
pub fn write_replicated(
    connection: &mut Connection,
    prefix: &str,
    count: usize,
    replicas: usize,
) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("{prefix}:{number}")).collect();
    for batch in keys.chunks(BATCH_SIZE) {
        let mut pipe = redis::pipe();
        for key in batch {
            pipe.cmd("SET").arg(key).arg(key).ignore();
        }
        pipe.exec(connection).expect("the master accepts the writes");
    }
    wait::until(&format!("{replicas} replicas have {prefix}"), || {
        let confirmed = redis::cmd("WAIT").arg(replicas).arg(100).query::<usize>(connection);
        confirmed.is_ok_and(|confirmed| confirmed >= replicas)
    });
    keys
}

/// Returns the keys that the server at `addr` lacks. Waits until the server answers.
#[track_caller]
pub fn missing_keys(client: &ClientConfig, addr: SocketAddr, keys: &[String]) -> Vec<String> {
    wait::until(&format!("{addr} answers MGET"), || -> RedisResult<Vec<String>> {
        let mut connection = client.connect(addr)?;
        let mut missing = Vec::new();
        for batch in keys.chunks(BATCH_SIZE) {
            let values: Vec<Option<String>> =
                redis::cmd("MGET").arg(batch).query(&mut connection)?;
            let absent = batch.iter().zip(values).filter(|(_, value)| value.is_none());
            missing.extend(absent.map(|(key, _)| key.clone()));
        }
        Ok(missing)
    })
}

/// Returns the keys that the server at `addr` lacks. Logs in as the hive's clients do.
#[track_caller]
pub fn missing_keys_at(hive: &TestHive, addr: SocketAddr, keys: &[String]) -> Vec<String> {
    missing_keys(&hive.login(), addr, keys)
}

/// Fails the test unless the proxy of `through` and the Redis of each of `hosts` have all keys.
#[track_caller]
pub fn assert_has_keys(hive: &TestHive, through: u8, hosts: &[u8], keys: &[String]) {
    let missing = missing_keys_at(hive, hive.write_addr(through), keys);
    assert_eq!(missing, [""; 0], "keys are missing, read through node {through}");
    for host in hosts {
        // A replica may lag for a moment.
        wait::until(&format!("the Redis of node {host} has all {} keys", keys.len()), || {
            missing_keys_at(hive, hive.redis_addr(*host), keys).is_empty()
        });
    }
}

/// Fails the test unless the proxy of `through` and the Redis of every running node have all keys.
#[track_caller]
pub fn assert_all_have_keys(hive: &mut TestHive, through: u8, keys: &[String]) {
    let hosts = hive.running_hosts();
    assert_has_keys(hive, through, &hosts, keys);
}
