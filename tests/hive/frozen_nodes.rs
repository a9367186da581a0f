//! Processes hang with open sockets (SIGSTOP), and wake up again.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_status::ReportedRole;
use hive_status::TransitionKind;
use hive_test_support::agreement::Agreement;
use hive_test_support::client::ClientConfig;
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys, put, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Reconnect, Writer, WriterGroup, WriterOptions};
use redis::Connection;

use crate::helpers::hive::{Hive, SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but};
use crate::helpers::problems::read_status;
use crate::helpers::servers::{open, query_redis};

/// The master stays. The woken sidecar does not lead in its old epoch, but may be handed the
/// leadership in a new one.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_frozen_leader_sidecar_is_replaced() {
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let writer = Writer::start_slow(&hive, "meanwhile", &[hive.write_addr(follower)]);
    hive.freeze(before.leader, NodePart::Sidecar);
    let after = hive.wait_until_stable();
    assert_ne!(after.leader, before.leader);
    assert!(after.epoch > before.epoch);
    assert_eq!(after.master, before.master, "a living master stays");
    writer.wait_for(50);

    let waiting = start_one_shot_writers(hive.write_addr(before.leader), "woken");
    thaw_and_assert_step_down(&mut hive, before, NodePart::Sidecar);
    hive.wait_until_stable();
    let written = writer.stop();
    written.assert_no_errors();
    assert_all_have_keys(&mut hive, follower, &[written.acked, waiting.stop().acked].concat());
}

/// Returns the new leadership once the leader has been frozen for longer than its timeout. The others
/// count from its last heartbeat, and may replace it before that.
#[track_caller]
fn freeze_leader_until_replaced(hive: &mut Hive, before: Agreement) -> Agreement {
    hive.freeze(before.leader, NodePart::Both);
    let frozen_at = Instant::now();
    let after = hive.wait_until_stable();
    assert!(after.master != before.master && after.epoch > before.epoch, "{after:?}");
    wait::until("the freeze is long enough", || frozen_at.elapsed() > SHORT_PEER_TIMEOUT * 4 / 3);
    after
}

/// The winner of an election fences a frozen master over a connection that it has identified before.
#[track_caller]
fn wait_until_master_is_watched(hive: &Hive, master: u8) {
    wait::until("the other nodes watch the master", || {
        let clients: String = query_redis(hive, master, "CLIENT LIST");
        let is_watching = |host: &u8| {
            let name = format!(" name=redis-hive-watch-{}:", hive.ip(*host));
            clients.lines().any(|line| line.contains(&name) && line.contains(" cmd=info "))
        };
        if all_but(master).iter().all(is_watching) { Ok(()) } else { Err(clients) }
    });
}

/// When the node wakes, its Redis accepts no write as a master: neither through its sidecar nor
/// from direct clients.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_frozen_leader_is_replaced_and_wakes_fenced() {
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 200, 2);
    let follower = hive.follower(before);
    wait_until_master_is_watched(&hive, before.master);
    let after = freeze_leader_until_replaced(&mut hive, before);
    assert_has_keys(&hive, follower, &[after.master], &keys);

    let proxied = start_one_shot_writers(hive.write_addr(before.leader), "proxied");
    let direct = start_one_shot_writers(hive.redis_addr(before.leader), "direct");
    thaw_and_assert_step_down(&mut hive, before, NodePart::Both);
    assert_eq!(hive.wait_until_stable().master, after.master, "the woken node took over");
    assert_eq!(direct.stop().acked, [""; 0], "the old master accepted writes after it woke");
    assert_all_have_keys(&mut hive, follower, &[keys, proxied.stop().acked].concat());
}

/// Clients send reads to a frozen leader after the value has changed at the new master.
#[test]
fn a_woken_leader_serves_nothing_stale() {
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let before = hive.wait_until_stable();
    let (addr, follower) = (hive.write_addr(before.leader), hive.follower(before));
    put(&hive, addr, "value", "old").expect("the leader accepts writes");
    // Half of the clients connect before the freeze, and half of them during it.
    let mut clients: Vec<Connection> = (0..4).map(|_| open(&hive, addr)).collect();
    let after = freeze_leader_until_replaced(&mut hive, before);
    put(&hive, hive.write_addr(follower), "value", "new").expect("the new master accepts writes");
    let login = ClientConfig { skip_handshake: true, ..hive.login() };
    clients.extend((0..4).map(|_| login.connect(addr).expect("the kernel accepts connections")));
    let request = redis::cmd("GET").arg("value").get_packed_command();
    for client in &mut clients {
        client.send_packed_command(&request).expect("the kernel accepts the request");
    }
    hive.thaw(before.leader, NodePart::Both);
    // A client may be disconnected instead.
    let replies = clients.iter_mut().filter_map(|client| client.recv_response().ok());
    let mut values: Vec<String> =
        replies.filter_map(|it| redis::from_redis_value(it).ok()).collect();
    values.dedup();
    assert_eq!(values, ["new"], "a reply was stale, or there was none");
    assert_eq!(hive.wait_until_stable().master, after.master);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_frozen_master_is_replaced() {
    let Some(mut hive) = Hive::with_options(3, |options| {
        // `--redis-timeout` must exceed the time for which a script may block Redis.
        options.add_redis_args(&["--lua-time-limit", "500"]);
        options.add_flags(&["--redis-timeout=3s", SHORT_PEER_TIMEOUT_FLAG]);
    }) else {
        return;
    };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 200, 2);
    hive.freeze(before.master, NodePart::Redis);
    let after = wait::until("another Redis is the master", || {
        hive.agreement(&[1, 2, 3]).filter(|now| now.master != before.master)
    });
    let others = all_but(before.master);
    assert_has_keys(&hive, others[0], &others, &keys);
    hive.thaw(before.master, NodePart::Redis);
    assert_eq!(hive.wait_until_stable().master, after.master);
    assert_all_have_keys(&mut hive, others[0], &keys);
}

/// First a follower's sidecar is frozen for longer than `--peer-timeout`, then the whole node.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_frozen_follower_changes_nothing() {
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let frozen = hive.follower(before);
    let others = all_but(frozen);
    let writer = Writer::start_slow(&hive, "meanwhile", &[hive.write_addr(others[0])]);
    for part in [NodePart::Sidecar, NodePart::Both] {
        hive.freeze(frozen, part);
        let duration = SHORT_PEER_TIMEOUT + Duration::from_secs(1);
        wait::holds_for("the others keep their leader", duration, || {
            hive.still_agrees(&others, before)
        });
        hive.thaw(frozen, part);
        // Until the woken node has noticed the freeze, it reports its earlier state.
        wait::holds_for("the others keep their leader", Duration::from_secs(2), || {
            hive.still_agrees(&others, before)
        });
        hive.assert_stable_as(before);
    }
    let written = writer.stop();
    written.assert_no_errors();
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
    assert_all_have_keys(&mut hive, frozen, &written.acked);
}

/// Wakes the old leader. It must step down because it has noticed the freeze itself, which it does
/// before it hears of the new leader, and must never lead in its old epoch again.
#[track_caller]
fn thaw_and_assert_step_down(hive: &mut Hive, before: Agreement, part: NodePart) {
    hive.thaw(before.leader, part);
    let step_down = wait::until("the woken leader steps down", || {
        let mut journal = read_status(hive, before.leader).transitions.into_iter();
        journal
            .find(|entry| entry.kind == TransitionKind::SteppedDown && entry.epoch >= before.epoch)
    });
    assert_eq!(step_down.cause, "slept", "{step_down:?}");
    wait::holds_for("the old epoch stays over", Duration::from_secs(2), || {
        let status = read_status(hive, before.leader);
        status.role != ReportedRole::Leader || status.epoch > step_down.epoch
    });
}

/// Starts two clients that open a connection for every write, and send the write without waiting
/// for a handshake. A frozen process then finds writes in its sockets when it wakes.
fn start_one_shot_writers(addr: SocketAddr, name: &str) -> WriterGroup {
    let options = WriterOptions {
        client: ClientConfig { skip_handshake: true, ..ClientConfig::default() }
            .with_timeout(TIMEOUT),
        reconnect: Reconnect::ForEveryWrite,
        ..WriterOptions::new(&[addr])
    };
    let writers = WriterGroup::spawn(name, &options, 2);
    wait::until("both clients try to write", || writers.0.iter().all(|it| it.attempts() > 0));
    writers
}
