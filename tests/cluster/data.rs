//! No key is lost that a reachable copy had.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_test_support::client::{Auth, connect};
use hive_test_support::hive::{SILENT_LOAD_REASON, TestHive};
use hive_test_support::keys::{assert_has_keys, get, put, write_keys};
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::NodePart;

use super::access::query_redis;

/// The leader's Redis is killed and is back, empty, before anybody can notice by silence. Behind
/// the boot fence it cannot give its emptiness to the replicas.
#[test]
fn the_leaders_redis_restarts_empty_at_once() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    for round in 0..3 {
        let before = hive.wait_until_stable();
        let keys = write_keys(&hive, before.leader, &format!("round{round}"), 500, 2);
        hive.kill(before.master, NodePart::Redis).expect("kill");
        hive.restart(before.master, NodePart::Redis).expect("revive");
        let after = hive.wait_until_stable();
        assert_ne!(after.master, before.master, "the empty one must not be master");
        assert_has_keys(&hive, before.leader, &[1, 2, 3], &keys);
    }
}

/// 26 keys are rewritten and re-read all the time while the oldest node is killed and
/// recreated empty, twenty times. A write that a replica has confirmed may never be gone, and no
/// key may ever go back to an older value than that.
#[test]
fn twenty_rounds_of_killing_the_oldest() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let stop = Arc::new(AtomicBool::new(false));
    let alphabet = AlphabetWriter {
        addrs: (1..=3).map(|h| hive.write_addr(h)).collect(),
        auth: hive.login().auth,
        stop: Arc::clone(&stop),
        confirmed: BTreeMap::new(),
        number: 0,
    };
    let thread = std::thread::spawn(move || alphabet.run());
    let ended = StopOnDrop(&stop);
    for round in 0..20_u8 {
        let oldest = 1 + round % 3;
        hive.kill(oldest, NodePart::Both).expect("kill");
        hive.restart(oldest, NodePart::Both).expect("revive");
        hive.wait_until_stable();
        assert!(!thread.is_finished(), "a key was lost in round {round}");
    }
    drop(ended);
    let confirmed = thread.join().expect("no key was lost");
    assert_eq!(confirmed.len(), 26, "every letter was confirmed at least once");
    for (letter, number) in confirmed {
        let found = get(&hive, hive.write_addr(1), &letter).expect("get");
        let found: u64 = found.and_then(|f| f.parse().ok()).unwrap_or(0);
        assert!(found >= number, "{letter} is {found}, {number} had been confirmed");
    }
}

/// The only writer of the keys a to z; every value is larger than all before.
struct AlphabetWriter {
    addrs: Vec<SocketAddr>,
    auth: Auth,
    stop: Arc<AtomicBool>,
    /// The newest value of each key that a replica confirmed.
    confirmed: BTreeMap<String, u64>,
    number: u64,
}

impl AlphabetWriter {
    fn run(mut self) -> BTreeMap<String, u64> {
        let mut addr_index = 0;
        while !self.stop.load(Ordering::Relaxed) {
            addr_index += 1;
            // A broken connection is what a failover looks like; a lost key is not.
            if self.rewrite_all(self.addrs[addr_index % self.addrs.len()]).is_err() {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        self.confirmed
    }

    /// Re-reads and rewrites all letters on one connection.
    fn rewrite_all(&mut self, addr: SocketAddr) -> redis::RedisResult<()> {
        let mut connection = connect(addr, &self.auth)?;
        for letter in (b'a'..=b'z').map(|l| char::from(l).to_string()) {
            let found: Option<u64> = redis::cmd("GET").arg(&letter).query(&mut connection)?;
            if let Some(minimum) = self.confirmed.get(&letter) {
                assert!(found >= Some(*minimum), "{letter} is {found:?}, {minimum} was confirmed");
            }
            self.number += 1;
            redis::cmd("SET").arg(&letter).arg(self.number).exec(&mut connection)?;
            let copies: u64 = redis::cmd("WAIT").arg(1).arg(50).query(&mut connection)?;
            if copies > 0 {
                self.confirmed.insert(letter, self.number);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// The last master dies while the only replica still loads what it was sent: the whole file is
/// there, so it leads when it is loaded, and not before.
#[test]
fn the_master_dies_while_the_only_replica_loads() {
    let Some(mut hive) = TestHive::with_nodes(1) else { return };
    if hive.is_too_old(SILENT_LOAD_REASON) {
        return;
    }
    let keys = write_keys(&hive, 1, "kept", 4_000, 0);
    // One millisecond a key: a load of four seconds in which Redis still answers.
    let slow_load_args =
        ["--key-load-delay", "1000", "--loading-process-events-interval-bytes", "1024"];
    hive.start_with(2, &[], &slow_load_args).expect("start");
    wait::until("the replica loads", || {
        (hive.info_field(2, "loading")? == "1" || hive.info_field(2, "async_loading")? == "1")
            .then_some(())
    });
    hive.kill(1, NodePart::Both).expect("kill");
    assert_eq!(
        hive.info_field(2, "loading").as_deref(),
        Some("1"),
        "the load ended too early to test"
    );
    let after = hive.wait_until_stable();
    assert_eq!(after.master, 2);
    assert_has_keys(&hive, 2, &[2], &keys);
    // The old one returns empty and gets everything.
    hive.restart(1, NodePart::Both).expect("revive");
    assert_eq!(hive.wait_until_stable().master, 2);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// As docs/data-safety.md describes it for values above 256 MB, with smaller numbers.
#[test]
fn a_value_above_the_buffer_limit_costs_the_link_and_no_data() {
    const BUFFER_LIMIT_SETTING: &str = "client-output-buffer-limit";
    let Some(mut hive) = TestHive::with_nodes(2) else { return };
    let before = hive.wait_until_stable();
    // A limit below the size of the backlog does not count, and Valkey has a larger backlog.
    query_redis(&hive, before.master, &["CONFIG", "SET", "repl-backlog-size", "1mb"]);
    let value = "x".repeat(4 << 20);
    let syncs = |hive: &TestHive| {
        ["sync_full", "sync_partial_ok"].map(|it| hive.info_counter(before.master, it))
    };
    for (key, limit, breaks) in [("fits", "8mb", false), ("exceeds", "1mb", true)] {
        query_redis(
            &hive,
            before.master,
            &["CONFIG", "SET", BUFFER_LIMIT_SETTING, &format!("replica {limit} {limit} 60")],
        );
        let earlier = syncs(&hive);
        put(&hive, hive.write_addr(before.leader), key, &value).expect("a large write");
        assert_has_keys(&hive, before.leader, &[1, 2], &[key.to_owned()]);
        hive.assert_stable_as(before);
        assert_eq!(syncs(&hive) > earlier, breaks, "{key}");
    }
}
