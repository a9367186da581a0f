//! `--standby-of`: a second hive copies the first site until `redis-hive import cutover` promotes
//! it.

use std::net::SocketAddr;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::RouteKind;
use hive_status::problem::Code;
use hive_test_support::keys::{assert_all_have_keys, write_keys};
use hive_test_support::releases::first_release_exe;
use hive_test_support::snapshots::{Texts, assert_text};
use hive_test_support::wait;
use hive_test_support::writer::Writer;

use crate::helpers::commands::{
    assert_refused, assert_succeeds, cli_command, hive_with_rescue_dir, import_command,
    pause_failovers, refusal, rescue_dir, resume_failovers, secret_flag, sorted_files,
    start_with_rescue_dir, wait_for_explanation,
};
use crate::helpers::hive::{
    Hive, LONG_TIMEOUT, SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but,
};
use crate::helpers::old_server::{
    OLD_HOST, assert_cutover_succeeds, wait_for_import, wait_for_import_text, wait_until_following,
};
use crate::helpers::problems::{
    follow_advice, has_problem, problems_with, read_status, wait_for_first_problem,
    wait_for_status, wait_until_healthy,
};
use crate::helpers::servers::{first_reply_line, query_redis};

/// Starts a hive that copies the first site through the write endpoint of its node 1.
fn start_standby_site(first: &Hive, nodes: u8) -> Hive {
    let mut site = first.second_hive();
    start_with_rescue_dir(&mut site, nodes, &[&standby_flag(first.write_addr(1))]);
    wait_until_following(&mut site);
    site
}

fn standby_flag(first_site: SocketAddr) -> String {
    format!("--standby-of=redis://{first_site}")
}

/// The first line of the reply to a write; `None` if the client is held for a second.
fn reply_to_write(hive: &Hive, host: u8) -> Option<String> {
    first_reply_line(hive.write_addr(host), "SET late 1", Duration::from_secs(1))
}

/// Waits until a node answers a write with a line that contains `expected`. It must not acknowledge
/// a write before that.
#[track_caller]
fn wait_until_writable(hive: &Hive, host: u8) {
    wait::until("a write is accepted", || reply_to_write(hive, host).as_deref() == Some("+OK"));
}

/// Waits until a node refuses clients, and compares its reply with a snapshot.
#[track_caller]
fn wait_for_refusal(hive: &Hive, host: u8, snapshot: &str) {
    let reply = wait::until(&format!("node {host} refuses clients"), || {
        let refuses = read_status(hive, host).route == RouteKind::Refuse;
        let reply = reply_to_write(hive, host);
        assert_ne!(reply.as_deref(), Some("+OK"), "node {host} has accepted a write");
        reply.filter(|_| refuses)
    });
    assert_text(snapshot, reply);
}

/// Another node continues the copy when one dies. The promotion loses no write, the first site
/// refuses its clients from then on, and `--standby-of` has no effect any more.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_standby_site_takes_over_from_a_running_hive() {
    let Some(mut first) = hive_with_rescue_dir(3) else { return };
    let before = first.wait_until_stable();
    let mut site = start_standby_site(&first, 3);
    wait_until_healthy(&site, &[1, 2, 3]);
    wait_for_refusal(&site, 1, "write_at_a_standby_site");
    let killed = wait_until_following(&mut site);
    site.kill(killed, NodePart::Both);
    wait_until_following(&mut site);

    let survivor = all_but(killed)[0];
    let addrs = [first.write_addr(1), first.write_addr(2), site.write_addr(survivor)];
    let writer = Writer::start(&first, "meanwhile", &addrs);
    writer.wait_for(200);
    assert_succeeds(import_command(&site, survivor, &["cutover", "--by", "ada"]));
    writer.wait_for(200);
    let keys = writer.stop().acked;
    wait_for_refusal(&first, 2, "write_after_a_handover");
    wait_for_status(&first, 2, "the refusal is reported", |status| {
        status.route == RouteKind::Refuse && has_problem(status, Code::ClientsRefused)
    });
    first.kill(before.master, NodePart::Both);

    site.restart(killed, NodePart::Both);
    let promoted = site.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut site, killed, &keys);
    // This node was dead during the promotion, so it has to ask the others.
    wait_for_explanation(&site, killed, &[], &[": ada ", " redis://"]);
    // Even without keys, and after a failover, the site does not become a standby site again.
    query_redis::<()>(&site, promoted.master, "FLUSHALL");
    site.kill(promoted.master, NodePart::Both);
    site.restart(promoted.master, NodePart::Both);
    site.wait_until_stable_for(LONG_TIMEOUT);
    write_keys(&site, promoted.master, "new", 10, 2);

    let other = all_but(before.master)[0];
    assert_ne!(
        reply_to_write(&first, other).as_deref(),
        Some("+OK"),
        "the first site has a master"
    );
    assert_refused(cli_command(&first, other, &["resume"]), "--take-back");
    follow_advice(&mut first, other, Code::HandedOver, |first| {
        assert_succeeds(cli_command(first, other, &["resume", "--take-back"]));
    });
    wait_until_writable(&first, other);
}

/// A follower of the first site misses the promotion and then leads alone. When it hears the others
/// again, no node of that site may accept writes.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_that_missed_the_promotion_does_not_open_the_first_site_again() {
    let flags = [SHORT_PEER_TIMEOUT_FLAG, "--bootstrap-timeout=3s", "--redis-timeout=3s"];
    let Some(mut first) = Hive::with_flags(0, &flags) else { return };
    start_with_rescue_dir(&mut first, 3, &[]);
    let leader = first.wait_until_stable().leader;
    let keys = write_keys(&first, 1, "kept", 20, 2);
    let mut site = start_standby_site(&first, 2);
    let absent = if leader == 3 { 2 } else { 3 };
    let others = all_but(absent);
    first.kill(absent, NodePart::Sidecar);
    assert_cutover_succeeds(&mut site, &[], &keys);
    for host in others {
        wait_for_refusal(&first, host, "write_after_a_handover");
    }

    others.into_iter().for_each(|host| first.freeze(host, NodePart::Both));
    first.restart(absent, NodePart::Sidecar);
    wait_until_writable(&first, absent);
    others.into_iter().for_each(|host| first.thaw(host, NodePart::Both));
    wait_for_status(&first, absent, "it learns of the promotion", |it| {
        has_problem(it, Code::HandedOver)
    });
    wait_for_refusal(&first, absent, "write_after_a_handover");
    wait::holds_for("no node accepts a write", SHORT_PEER_TIMEOUT, || {
        (1..=3).all(|host| reply_to_write(&first, host).as_deref() != Some("+OK"))
    });
}

/// "Go back" in `docs/operate/standby.md`, with new nodes that still hear the old ones.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_first_site_becomes_the_standby_site_at_once_and_is_promoted() {
    let Some(mut first) = hive_with_rescue_dir(2) else { return };
    let mut second = start_standby_site(&first, 2);
    assert_cutover_succeeds(&mut second, &[], &[]);
    wait_for_refusal(&first, 1, "write_after_a_handover");
    let keys = write_keys(&second, 1, "later", 20, 1);

    let flags = [&*secret_flag(&first), &standby_flag(second.write_addr(1))];
    for host in [3, 4] {
        first.start_with(host, &flags, &[]);
        wait_for_status(&first, host, "it hears the old nodes", |status| {
            status.peers.iter().filter(|peer| peer.reachable).count() >= 2
        });
    }
    [1, 2].into_iter().for_each(|host| first.remove(host));
    wait_until_following(&mut first);
    assert_succeeds(import_command(&first, 3, &["cutover"]));
    first.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut first, 3, &keys);
    wait_until_writable(&first, 4);
    wait_for_refusal(&second, 1, "write_after_a_handover");
}

#[test]
fn a_standby_site_takes_over_from_a_dead_hive_only_with_force() {
    let Some(mut first) = hive_with_rescue_dir(2) else { return };
    let keys = write_keys(&first, 1, "kept", 300, 1);
    let mut site = start_standby_site(&first, 2);
    wait_until_healthy(&site, &[1, 2]);
    (1..=2).for_each(|host| first.kill(host, NodePart::Both));
    (1..=2).for_each(|host| wait_for_first_problem(&site, host, Code::StandbyBehind));
    assert_refused(import_command(&site, 1, &["cutover"]), "--force");
    follow_advice(&mut site, 1, Code::StandbyBehind, |site| {
        assert_cutover_succeeds(site, &["--force"], &keys);
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_standby_site_reports_what_it_waits_for() {
    let Some(mut site) = Hive::with_nodes(0) else { return };
    let first_site = site.redis_addr(OLD_HOST);
    let mut texts = Texts::new("waits_of_a_standby_site");
    for host in [1, 2] {
        site.start_with(host, &[&standby_flag(first_site)], &[]);
        // Only a site with a replica tries the address.
        let (_, import) = wait_for_import(&mut site, |it| {
            !it.text.is_empty() && it.text.contains(&first_site.to_string()) == (host == 2)
        });
        let status = wait_for_import_text(&site, 1, &import.text);
        texts.add(format!("{host} nodes"), &status);
        assert!(status.contains(&format!("redis://{first_site}")), "{status}");

        wait_for_first_problem(&site, 1, Code::StandbyBehind);
    }
}

/// Nodes of the first release do not understand the handover, and elect another master. The
/// promotion is then refused, and nothing is lost.
#[test]
#[ignore = "needs the first release: a part of `tests/run all`"]
fn a_first_site_of_the_first_release_keeps_its_clients() {
    let Some(released) = first_release_exe() else { return };
    let Some(mut first) = Hive::with_options(0, |options| options.exe = released) else { return };
    start_with_rescue_dir(&mut first, 2, &[]);
    first.wait_until_stable();
    let keys = write_keys(&first, 1, "kept", 100, 1);
    let mut site = start_standby_site(&first, 2);
    assert_text("first_site_too_old", refusal(import_command(&site, 1, &["cutover"])));
    first.wait_until_stable();
    assert_all_have_keys(&mut first, 1, &keys);
    wait_until_following(&mut site);
    wait_for_refusal(&site, 1, "write_at_a_standby_site");
}

/// Each full sync costs the first site a fork, so a site that could not use one requests none.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_paused_standby_site_requests_no_full_sync() {
    let Some(mut site) = Hive::with_nodes(0) else { return };
    // The first site starts only when the standby site is paused.
    let mut first = site.second_hive();
    start_with_rescue_dir(&mut site, 2, &[&standby_flag(first.write_addr(1))]);
    site.wait_until_stable();
    pause_failovers(&mut site, 1);
    wait::until("the pause is reported as the obstacle", || {
        let statuses = [1, 2].map(|host| read_status(&site, host));
        let mut problems = statuses.iter().flat_map(|it| problems_with(it, Code::StandbyBehind));
        problems.any(|problem| problem.text.contains("pause"))
    });
    first.start_nodes(2, &[]);
    let full_syncs = first.full_sync_counts(&[1, 2]);
    // The standby site tries every two seconds.
    wait::holds_for("the first site sends no copy", Duration::from_secs(5), || {
        first.full_sync_counts(&[1, 2]) == full_syncs
    });
    resume_failovers(&mut site, 1);
    wait_until_following(&mut site);
    assert!(sorted_files(&rescue_dir(&site)).is_empty(), "a data set without keys was saved");
}
