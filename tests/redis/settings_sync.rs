//! Settings that clients change on the master are copied to its successors, or the difference is
//! reported.

use std::path::Path;

use hive_election::{RedisOrder, RunId};
use hive_redis::LocalRedisStatus;
use hive_status::problem::Code;
use hive_test_support::clock::with_stopped_clock;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, find_server, tested_servers};
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait::TIMEOUT;

use crate::harness::{Driver, PAUSE};
use crate::settings::expect_setting;

const EVENTS: &str = "notify-keyspace-events";

/// A master with its driver, and a replica that is its successor.
struct Pair {
    master: RedisServer,
    replica: RedisServer,
    driver: Driver,
    run_id: RunId,
}

impl Pair {
    async fn start(binary: &Path) -> Pair {
        let (master, replica) = (RedisServer::fenced(binary), RedisServer::fenced(binary));
        let mut driver = Driver::for_addr(master.addr);
        let run_id = driver.expect_run().await;
        driver.promote_empty(run_id).await;
        // Between two polls the driver reads the initial settings. A change before that read would
        // count as configuration, which is not copied.
        driver.expect_polls(1).await;
        replica.follow(&master);
        set_successors(&driver, [&replica, &master]);
        Pair { master, replica, driver, run_id }
    }

    /// Sets [`EVENTS`] on the master, and waits until the replica has them. Returns the value as
    /// Redis writes it.
    async fn copy_events(&self, events: &str) -> String {
        self.master.config_set(EVENTS, events);
        let value = self.master.config_get(EVENTS);
        expect_setting(&self.replica, EVENTS, &value).await;
        value
    }

    /// Waits until the master has exactly these problems, each with this end of its text.
    async fn expect_problems(&self, expected: &[(Code, &str)]) {
        let matches = |status: &LocalRedisStatus| {
            let mut pairs = status.problems.iter().zip(expected);
            status.problems.len() == expected.len()
                && pairs
                    .all(|(problem, (code, end))| problem.code == *code && problem.ends_with(end))
        };
        // The servers are compared only every ten seconds.
        self.driver.expect_status_within(&format!("{expected:?}"), TIMEOUT * 3, matches).await;
    }
}

fn set_successors(driver: &Driver, servers: [&RedisServer; 2]) {
    driver.redis.set_successors(&servers.map(|it| (it.addr, it.replication_info().run_id)));
}

#[tokio::test]
async fn changed_and_reverted_settings_reach_every_successor() {
    for (name, binary) in tested_servers() {
        let pair = Pair::start(&binary).await;
        let policy = pair.replica.config_get("maxmemory-policy");
        pair.replica.config_set("slowlog-max-len", "77");
        let events = pair.copy_events("gxE").await;

        // A successor that joins later gets the setting too, and again after a restart.
        let mut late = RedisServer::fenced(&binary);
        for restarts in [true, false] {
            assert_eq!(late.config_get(EVENTS), "");
            late.follow(&pair.master);
            set_successors(&pair.driver, [&late, &pair.replica]);
            expect_setting(&late, EVENTS, &events).await;
            if restarts {
                late.restart();
            }
        }

        pair.copy_events("").await;
        expect_setting(&late, EVENTS, "").await;
        // Settings that were not changed on the master stay as each server has them.
        assert_eq!(pair.replica.config_get("slowlog-max-len"), "77", "{name}");
        assert_eq!(pair.replica.config_get("maxmemory-policy"), policy, "{name}");
    }
}

/// The clock stands still, so the periodic copy cannot deliver the setting, and the short timeout
/// for a slow replica cannot end the wait.
#[tokio::test]
async fn the_pause_of_a_switchover_waits_until_the_last_change_is_copied() {
    for (name, binary) in tested_servers() {
        let Pair { master, replica, mut driver, run_id } = Pair::start(&binary).await;
        with_stopped_clock(async {
            for value in ["100", "110", "120"] {
                master.config_set("slowlog-max-len", value);
                driver.order(run_id, PAUSE).await.expect("the writes are paused");
                assert_eq!(replica.config_get("slowlog-max-len"), value, "{name}");
            }
        })
        .await;
    }
}

#[tokio::test]
async fn a_redis_that_restarts_beside_its_sidecar_gets_its_changed_settings_back() {
    let Some(binary) = find_redis() else { return };
    let mut pair = Pair::start(&binary).await;
    let events = pair.copy_events("KEA").await;
    pair.master.restart();
    expect_setting(&pair.master, EVENTS, &events).await;
}

#[tokio::test]
async fn a_setting_is_copied_or_reported_unless_it_concerns_replication() {
    const BUFFERS: &str = "client-output-buffer-limit";
    let mut pairs = Vec::new();
    for binary in ["redis-6.2", "valkey"].into_iter().filter_map(find_server) {
        let pair = Pair::start(&binary).await;
        pair.replica.config_set(BUFFERS, "replica 300000000 0 0");
        pair.master.config_set(BUFFERS, "pubsub 0 0 0");
        let merged = "normal 0 0 0 slave 300000000 0 0 pubsub 0 0 0";
        expect_setting(&pair.replica, BUFFERS, merged).await;
        pair.master.config_set("repl-timeout", "70");
        pair.master.config_set("hz", "20");
        pairs.push(pair);
    }
    // A second loop, so that the drivers wait for their next comparison at the same time.
    for pair in pairs {
        pair.expect_problems(&[(Code::SettingsStay, ": hz")]).await;
        assert_eq!(pair.replica.config_get("hz"), "10");
    }
}

/// Copying users would bring back those that were removed on purpose.
#[tokio::test]
async fn users_and_maxmemory_are_not_copied_and_the_master_reports_the_difference() {
    let Some(binary) = find_redis() else { return };
    let mut pair = Pair::start(&binary).await;
    pair.master.config_set("maxmemory", "1000000000");
    pair.master.query(&["ACL", "SETUSER", "bob", "on", "nopass", "+get"]);
    pair.replica.query(&["ACL", "SETUSER", "eve", "on", "nopass", "+get"]);
    let maxmemory = (Code::SettingsStay, ": maxmemory");
    pair.expect_problems(&[maxmemory, (Code::UsersDiffer, "")]).await;
    let difference = async |pair: &Pair, has_eve| {
        let is_compared = |status: &LocalRedisStatus| {
            status.problems.get(1).is_some_and(|it| has_words(it, &["eve"]) == has_eve)
        };
        pair.driver
            .expect_status_within("the users differ", TIMEOUT * 3, is_compared)
            .await
            .problems[1]
            .to_string()
    };
    assert_text("users_missing_and_extra", difference(&pair, true).await);
    assert_eq!(pair.replica.config_get("maxmemory"), "0");
    assert!(!format!("{:?}", pair.replica.query(&["ACL", "USERS"])).contains("bob"));

    pair.replica.query(&["ACL", "SETUSER", "bob", "on", "nopass", "+set"]);
    pair.replica.query(&["ACL", "DELUSER", "eve"]);
    assert_text("users_with_other_rules", difference(&pair, false).await);
    pair.expect_problems(&[maxmemory, (Code::UsersDiffer, "")]).await;

    // A replica reports no differences.
    pair.replica.query(&["REPLICAOF", "NO", "ONE"]);
    let follow = RedisOrder::Follow(pair.replica.addr);
    pair.driver.order(pair.run_id, follow).await.expect("Redis follows");
    pair.driver.expect_no_problems().await;
}
