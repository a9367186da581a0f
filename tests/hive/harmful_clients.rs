//! Clients that kill, block or exhaust a Redis. `tests/incidents` does the same with real sizes and limits.

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::client::password_auth;
use hive_test_support::keys::{
    assert_all_have_keys, assert_has_keys, put, put_with_retry, write_keys,
};
use hive_test_support::wait;
use redis::Connection;

use crate::helpers::commands::run_cli;
use crate::helpers::hive::{Hive, all_but};
use crate::helpers::problems::{
    follow_advice, has_problem, read_status, wait_for_first_problem, wait_for_problem,
    wait_for_status, wait_until_healthy,
};
use crate::helpers::servers::{open, query, query_redis};

fn wait_for_successor(hive: &Hive, old: u8) -> u8 {
    let leads = |host: &u8| read_status(hive, *host).master == Some(hive.redis_addr(*host));
    wait::until("there is another master", || all_but(old).into_iter().find(leads))
}

fn wait_for_warning(hive: &Hive, code: Code) {
    for host in 1..=3 {
        wait_for_status(hive, host, "it warns", |status| {
            status.warnings.iter().any(|it| it.is(code))
        });
    }
    wait_until_healthy(hive, &[1, 2, 3]);
    assert!(run_cli(hive, 1, &["status"]).text.contains(code.entry().id));
}

fn start_script(hive: &Hive, host: u8, script: &str) -> Connection {
    query_redis::<()>(hive, host, "CONFIG SET lua-time-limit 10");
    let mut client = open(hive, hive.redis_addr(host));
    let command = redis::cmd("EVAL").arg(script).arg(0).get_packed_command();
    client.send_packed_command(&command).expect("the script is sent");
    wait_for_problem(hive, host, Code::RedisBusy, "");
    client
}

fn break_links_to_busy_master(hive: &Hive, master: u8) {
    for replica in all_but(master) {
        query_redis::<()>(hive, replica, "CLIENT KILL TYPE master");
        wait::until("the replica has stopped asking", || {
            hive.info_field(replica, "master_port").as_deref() == Some("1")
        });
    }
}

#[test]
fn clients_wait_for_a_second_copy_after_two_deaths() {
    let Some(mut hive) = Hive::with_flags(3, &["--hold-timeout=2s"]) else { return };
    let first = hive.wait_until_stable().master;
    let keys = write_keys(&hive, 1, "old", 20, 2);
    hive.kill(first, NodePart::Redis);
    let second = wait_for_successor(&hive, first);
    hive.kill(second, NodePart::Redis);
    for host in 1..=3 {
        wait_for_first_problem(&hive, host, Code::MastersDie);
    }
    assert!(put(&hive, hive.write_addr(first), "deadly", "1").is_err());
    follow_advice(&mut hive, first, Code::MastersDie, |hive| hive.restart(first, NodePart::Redis));
    put_with_retry(&hive, second, "new", "1");
    assert_has_keys(&hive, second, &all_but(second), &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_successor_that_hangs_too_stays_the_master() {
    let Some(mut hive) = Hive::with_flags(3, &["--redis-timeout=6s"]) else { return };
    let first = hive.wait_until_stable().master;
    hive.freeze(first, NodePart::Redis);
    let second = wait_for_successor(&hive, first);
    put_with_retry(&hive, second, "new", "1");
    hive.freeze(second, NodePart::Redis);
    hive.thaw(first, NodePart::Redis);
    follow_advice(&mut hive, first, Code::MastersHang, |hive| {
        wait_for_status(hive, second, "the usual timeout has passed", |status| {
            status.last_outage.as_ref().is_some_and(|it| it.until.is_none() && it.ms > 9_000)
        });
        follow_advice(hive, second, Code::RedisHangs, |hive| hive.thaw(second, NodePart::Redis));
    });
    assert_eq!(hive.wait_until_stable().master, second);
}

/// With a password, the handshake of a replica gets as far as its request for a sync.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_script_that_outlasts_the_links_of_the_replicas_is_no_failed_sync() {
    let Some(mut hive) = Hive::with_options(3, |options| options.auth = password_auth()) else {
        return;
    };
    let master = hive.wait_until_stable().master;
    let keys = write_keys(&hive, 1, "old", 20, 2);
    let _client = start_script(&hive, master, "while true do end");
    let [replica, unattended] = all_but(master);
    query_redis::<()>(&hive, replica, "CLIENT KILL TYPE master");
    wait::until("the replica has stopped asking", || {
        hive.info_field(replica, "master_port").as_deref() == Some("1")
    });
    assert!(!has_problem(&read_status(&hive, replica), Code::ResyncFails));
    assert!(!has_problem(&read_status(&hive, master), Code::SyncQueued));

    // Without its sidecar the other replica keeps asking, and must not get a copy by `SYNC`.
    hive.kill(unattended, NodePart::Sidecar);
    query_redis::<()>(&hive, unattended, "CLIENT KILL TYPE master");
    let log = hive.node(unattended).expect("it runs").redis_log();
    wait::until("it has asked", || {
        std::fs::read_to_string(&log).expect("its log").contains("BUSY")
    });
    query_redis::<()>(&hive, master, "SCRIPT KILL");
    hive.restart(unattended, NodePart::Sidecar);
    wait_until_healthy(&hive, &[1, 2, 3]);
    assert_all_have_keys(&mut hive, 1, &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_stopping_master_with_an_endless_script_yields() {
    let Some(mut hive) = Hive::with_options(3, |options| {
        options.auth = password_auth();
        options.add_flags(&["--redis-timeout=6s"]);
    }) else {
        return;
    };
    let master = hive.wait_until_stable().master;
    let keys = write_keys(&hive, 1, "old", 20, 2);
    let _client = start_script(&hive, master, "redis.call('FLUSHALL') while true do end");
    // Redis 6.2 would forget its offset, and a master does not yield to a copy without one.
    if !hive.info_field(all_but(master)[0], "redis_version").expect("a version").starts_with("6.") {
        break_links_to_busy_master(&hive, master);
    }
    hive.send_sigterm(master);
    let successor = wait_for_successor(&hive, master);
    put_with_retry(&hive, successor, "new", "1");
    assert_has_keys(&hive, successor, &all_but(master), &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn replicas_that_a_busy_master_has_refused_keep_the_data_when_it_returns_empty() {
    let Some(mut hive) = Hive::with_options(3, |options| options.auth = password_auth()) else {
        return;
    };
    let master = hive.wait_until_stable().master;
    let keys = write_keys(&hive, 1, "old", 20, 2);
    let _client = start_script(&hive, master, "redis.call('FLUSHALL') while true do end");
    break_links_to_busy_master(&hive, master);
    hive.kill(master, NodePart::Redis);
    hive.restart(master, NodePart::Redis);
    let successor = wait_for_successor(&hive, master);
    put_with_retry(&hive, successor, "new", "1");
    assert_all_have_keys(&mut hive, 1, &keys);
}

#[test]
fn buffers_that_fill_the_memory_are_not_taken_for_data() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let master = hive.wait_until_stable().master;
    query_redis::<()>(&hive, master, "CONFIG SET maxmemory 30mb");
    query_redis::<()>(&hive, master, "SETRANGE large 1000000 x");
    let mut reader = open(&hive, hive.redis_addr(master));
    let id: u64 = query(&mut reader, "CLIENT ID").expect("an id");
    reader
        .send_packed_command("GETRANGE large 1 -1\r\n".repeat(60).as_bytes())
        .expect("it is sent");
    for host in 1..=3 {
        wait_for_first_problem(&hive, host, Code::ClientMemory);
    }
    let status = read_status(&hive, master);
    assert!(!status.is_writable() && !has_problem(&status, Code::MemoryFull), "{status:?}");
    follow_advice(&mut hive, master, Code::ClientMemory, |hive| {
        query_redis::<()>(hive, master, &format!("CLIENT KILL ID {id}"));
        query_redis::<()>(hive, master, "CONFIG SET maxmemory 0");
    });
    wait_for_warning(&hive, Code::ClientMemory);
}

#[test]
fn a_full_master_is_a_problem_that_names_its_clients() {
    let Some(mut hive) = Hive::with_options(3, |it| it.add_redis_args(&["--maxclients", "100"]))
    else {
        return;
    };
    let master = hive.wait_until_stable().master;
    let connect = |_| std::net::TcpStream::connect(hive.redis_addr(master)).expect("it listens");
    let leaked: Vec<_> = (0..100).map(connect).collect();
    let client = leaked[0].local_addr().expect("its address").ip();
    for host in 1..=3 {
        wait_for_problem(&hive, host, Code::RedisFull, &format!("{client} "));
    }
    let output = run_cli(&hive, master, &["status"]);
    hive_test_support::snapshots::assert_text(
        "first_line_at_maxclients",
        output.text.lines().next().expect("a line"),
    );
    follow_advice(&mut hive, master, Code::RedisFull, |_| drop(leaked));
}

#[test]
fn a_redis_that_keeps_ending_is_a_problem_while_it_is_down_and_then_a_warning() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let replica = all_but(hive.wait_until_stable().master)[0];
    hive.kill(replica, NodePart::Redis);
    follow_advice(&mut hive, replica, Code::RedisAbsent, |it| it.restart(replica, NodePart::Redis));
    assert_eq!(read_status(&hive, replica).warnings, []);
    hive.kill(replica, NodePart::Redis);
    for host in 1..=3 {
        wait_for_first_problem(&hive, host, Code::RedisRestarts);
    }
    follow_advice(&mut hive, replica, Code::RedisRestarts, |it| {
        it.restart(replica, NodePart::Redis)
    });
    wait_for_warning(&hive, Code::RedisRestarts);
}
