//! Whatever stops writes, `status` and `explain` begin by saying so, and an alert fires if it lasts
//! 45 seconds.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::wait;

use crate::helpers::alerts::{AlertReplay, Scrape, scrape};
use crate::helpers::commands::{pause_failovers, resume_failovers, run_cli, wait_for_explanation};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS, all_but};
use crate::helpers::problems::{has_problem, read_status, wait_for_problem, wait_for_status};
use crate::helpers::servers::{open, query, query_redis};

const OUTAGE_ALERT: &str = "RedisHiveNoWriteRoute";
const OUTAGE_SECONDS: usize = 45;
/// The longest normal failover: `--redis-timeout`, and three seconds.
const FAILOVER_SECONDS: usize = 10;

/// Waits until all running nodes say that writes work, and returns their metrics.
#[track_caller]
fn record_health(hive: &mut Hive) -> Scrape {
    hive.wait_until_stable_for(LONG_TIMEOUT);
    record(hive, None)
}

/// Waits until all running nodes report an outage with this problem, or else no problem at all.
/// Returns their metrics of that time.
#[track_caller]
fn record(hive: &mut Hive, problem: Option<Code>) -> Scrape {
    wait::within(&format!("all nodes report {problem:?}"), LONG_TIMEOUT, || {
        let is_reported = |hive: &mut Hive| {
            hive.running_hosts().into_iter().map(|host| read_status(hive, host)).all(|status| {
                problem.map_or(status.diagnosis.is_empty(), |code| has_problem(&status, code))
            })
        };
        let metrics = is_reported(hive).then(|| scrape(hive));
        metrics.filter(|_| is_reported(hive))
    })
}

/// Records an outage, and checks that a client and the commands agree with it.
#[track_caller]
fn record_outage(hive: &mut Hive, problem: Code) -> Scrape {
    let metrics = record(hive, Some(problem));
    let host = hive.running_hosts()[0];
    let client = hive.login().with_timeout(Duration::from_millis(200));
    let write = client.connect(hive.write_addr(host));
    assert!(write.and_then(|mut it| query::<()>(&mut it, "SET key value")).is_err());
    for command in ["status", "explain"] {
        wait::until(&format!("{command} begins with the outage, and names its cause"), || {
            let status = read_status(hive, host);
            let code = status.diagnosis.first().map(|it| it.code.clone());
            let text = run_cli(hive, host, &[command]).unwrapped();
            // Only the headline of an outage names the node.
            let headline = text.split(". ").next().unwrap_or_default();
            let is_right = status.last_outage.is_some_and(|it| it.until.is_none())
                && headline.contains(&node_name(hive, host).to_string())
                && text.contains(&format!("[{}]", code.unwrap_or_default()));
            if is_right { Ok(()) } else { Err(text) }
        });
    }
    metrics
}

fn node_name(hive: &Hive, host: u8) -> String {
    let status = read_status(hive, host);
    status.directory().name(status.node).map_or(status.node.to_string(), str::to_owned)
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn every_outage_of_the_default_mode_is_reported() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let healthy = record_health(&mut hive);
    let mut replay = AlertReplay::default();
    let mut expect_alert = |name: &str, during: Scrape| {
        replay.expect_alert(name, OUTAGE_ALERT, OUTAGE_SECONDS, [&healthy, &during, &healthy]);
    };
    expect_alert("all sidecars hang", Scrape::new());

    let master = hive.wait_until_stable().master;
    query_redis::<()>(&hive, master, "CONFIG SET lua-time-limit 10");
    let script = redis::cmd("EVAL").arg("while true do end").arg(0).get_packed_command();
    let mut client = open(&hive, hive.redis_addr(master));
    client.send_packed_command(&script).expect("the script is sent");
    expect_alert("a script does not end", record_outage(&mut hive, Code::MasterSilent));
    query_redis::<()>(&hive, master, "SCRIPT KILL");
    // Redis stays busy until it has replied to the script.
    let reply = client.recv_response().expect("the script ends");
    assert!(matches!(reply, redis::Value::ServerError(_)), "{reply:?}");
    query_redis::<()>(&hive, master, "CONFIG SET lua-time-limit 5000");

    pause_failovers(&mut hive, master);
    hive.kill(master, NodePart::Both);
    expect_alert("the master dies in a pause", record_outage(&mut hive, Code::NoLeader));
    resume_failovers(&mut hive, all_but(master)[0]);

    let master = hive.wait_until_stable().master;
    query_redis::<()>(&hive, master, "CONFIG SET maxmemory 1");
    expect_alert("memory is full", record_outage(&mut hive, Code::MasterRefuses));
    replay.assert_passes();
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn every_outage_of_the_durable_mode_is_reported_and_a_failover_raises_no_alert() {
    let flags = [&QUORUM_FLAGS[..], &["--members=n1,n2,n3", "--sync-replicas=1"]].concat();
    let Some(mut hive) = Hive::with_flags(0, &flags) else { return };
    (1..=3).for_each(|host| hive.start_with(host, &[&format!("--member-name=n{host}")], &[]));
    let healthy = record_health(&mut hive);
    let summary = run_cli(&hive, 1, &["status", "--all"]).unwrapped();
    assert!(summary.contains(" mode durable: ") && summary.contains(" backups off "), "{summary}");
    let mut replay = AlertReplay::default();

    let master = hive.wait_until_stable().master;
    pause_failovers(&mut hive, master);
    hive.freeze(master, NodePart::Sidecar);
    let during = record_outage(&mut hive, Code::WritesWait);
    replay.expect_alert(
        "a sidecar hangs",
        OUTAGE_ALERT,
        OUTAGE_SECONDS,
        [&healthy, &during, &healthy],
    );
    hive.thaw(master, NodePart::Sidecar);
    hive.wait_until_stable_for(LONG_TIMEOUT);
    resume_failovers(&mut hive, master);
    record_health(&mut hive);

    let master = hive.wait_until_stable().master;
    all_but(master).into_iter().for_each(|host| hive.freeze(host, NodePart::Redis));
    let during = record_outage(&mut hive, Code::WritesWait);
    replay.expect_alert(
        "no replica answers",
        OUTAGE_ALERT,
        OUTAGE_SECONDS,
        [&healthy, &during, &healthy],
    );
    all_but(master).into_iter().for_each(|host| hive.thaw(host, NodePart::Redis));
    let before = record_health(&mut hive);

    // For a few seconds, the metrics of a lost quorum are also those of a normal failover.
    let master = hive.wait_until_stable().master;
    let [survivor, other] = all_but(master);
    hive.freeze(other, NodePart::Sidecar);
    hive.kill(master, NodePart::Both);
    let during = record_outage(&mut hive, Code::NoQuorum);
    replay.expect_alert("no quorum", OUTAGE_ALERT, OUTAGE_SECONDS, [&before, &during, &before]);
    hive.thaw(other, NodePart::Sidecar);
    hive.wait_until_stable_for(LONG_TIMEOUT);
    let ended = wait::until("the outage is over", || {
        read_status(&hive, survivor).last_outage.filter(|it| it.until.is_some())
    });
    wait_for_explanation(&hive, survivor, &[], &[&ended.since]);
    wait_for_status(&hive, survivor, "the journal has the whole wait of the clients", |status| {
        let waited_us = status.transitions.iter().filter_map(|it| it.held_us).max();
        waited_us >= status.last_outage.as_ref().map(|it| it.ms * 1000)
    });
    hive.restart(master, NodePart::Both);
    let after = record_health(&mut hive);
    replay.expect_silence("a failover", FAILOVER_SECONDS, [&before, &during, &after]);

    // A replica that has skipped a write gets a new copy at once, but no second one for a minute.
    let master = hive.wait_until_stable().master;
    for key in ["first", "second"] {
        record_health(&mut hive);
        let full_syncs = hive.info_counter(master, "sync_full");
        for host in all_but(master) {
            query_redis::<()>(&hive, host, "CONFIG SET replica-read-only no");
            query_redis::<()>(&hive, host, &format!("LPUSH {key} item"));
        }
        query_redis::<()>(&hive, master, &format!("INCR {key}"));
        wait::until("the replicas get new copies", || {
            key == "second" || hive.info_counter(master, "sync_full") >= full_syncs + 2
        });
    }
    all_but(master).into_iter().for_each(|host| wait_for_problem(&hive, host, Code::CopySkips, ""));
    let during = record_outage(&mut hive, Code::WritesWait);
    replay.expect_alert(
        "replicas skip writes",
        OUTAGE_ALERT,
        OUTAGE_SECONDS,
        [&after, &during, &after],
    );
    replay.assert_passes();
}
