//! A standby site: a second hive that copies the first one until it is promoted (`--standby-of`).

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_has_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

use super::health::{wait_for_cause, wait_until_healthy};
use super::old_server::{SOURCE_HOST, assert_refused, import_command, importing_node};
use super::restore::{
    assert_succeeds, cli_command, hive_with_rescue_dir, output_text, start_with_rescue_dir,
};
use super::versions::released_exe;

/// A hive that copies the write endpoint of this node of the first one.
fn start_standby_site(first: &TestHive, endpoint: u8, nodes: u8) -> TestHive {
    let mut site = first.second_hive();
    let source_url = format!("redis://{}", first.write_addr(endpoint));
    start_with_rescue_dir(&mut site, nodes, &["--standby-of", &source_url]);
    site
}

#[track_caller]
fn wait_until_following(site: &TestHive, through: u8) {
    wait::within("it follows the first site", 2 * TIMEOUT, || {
        let output = import_command(site, through, &["status"]).output().expect("the command");
        output_text(&output).contains("follows its writes")
    });
}

/// The first line that a client of this node gets for a write; `None`: it has to wait.
fn write_reply(hive: &TestHive, host: u8) -> Option<String> {
    let mut client = TcpStream::connect(hive.write_addr(host)).ok()?;
    client.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
    client.write_all(b"SET late late\r\n").ok()?;
    let mut line = String::new();
    BufReader::new(client).read_line(&mut line).ok()?;
    Some(line)
}

/// Another node continues the copy if one is lost. At the promotion no write is lost, the clients of the first site are refused,
/// and `--standby-of` has no effect any more.
#[test]
fn a_standby_site_takes_over_from_a_running_hive() {
    let Some((mut first, _)) = hive_with_rescue_dir(3) else { return };
    let before = first.wait_until_stable();
    let mut site = start_standby_site(&first, 1, 3);
    wait_until_following(&site, 1);
    wait_until_healthy(&site, &[1, 2, 3]);
    let answered = write_reply(&site, 1).expect("it serves no clients");
    assert!(answered.contains("standby site"), "{answered}");
    assert_eq!(site.status(1).expect("a status")["route"], "refuse");
    let importing_host = importing_node(&site);
    site.kill(importing_host, NodePart::Both).expect("kill");
    let survivor = (1..=3).find(|host| *host != importing_host).expect("a node");
    wait_until_following(&site, survivor);
    assert_ne!(importing_node(&site), importing_host);

    let addrs = [first.write_addr(1), first.write_addr(2), site.write_addr(survivor)];
    let writer = Writer::start(&first, "moving", &addrs);
    writer.wait_for(200);
    let text = assert_succeeds(import_command(&site, survivor, &["cutover", "--by", "ada"]));
    eprintln!("{text}");
    writer.wait_for(200);
    let written = writer.stop();
    eprintln!("the longest pause of the writer: {:?}", written.longest_outage);
    wait::until("the first site says why it refuses clients", || {
        write_reply(&first, 2).filter(|error| error.contains("another hive has taken over"))
    });
    wait::until("its status says so too", || {
        let status = first.status(2)?;
        let problems = status["problems"].to_string();
        (status["route"] == "refuse" && problems.contains("refuses its clients")).then_some(())
    });
    // It stays so without the master.
    first.kill(before.master, NodePart::Both).expect("kill");

    site.restart(importing_host, NodePart::Both).expect("start");
    site.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&site, importing_host, &[1, 2, 3], &written.acked);
    // This node did not exist then.
    let explained = assert_succeeds(cli_command(&site, importing_host, &["explain"]));
    assert!(explained.contains("Imported at ") && explained.contains(": ada"), "{explained}");
    let mut client = site.connect(site.write_addr(importing_host)).expect("connect");
    redis::cmd("FLUSHALL").exec(&mut client).expect("flushed");
    let recovered = site.wait_until_stable();
    site.kill(recovered.master, NodePart::Both).expect("kill");
    site.restart(recovered.master, NodePart::Both).expect("start");
    site.wait_until_stable_for(2 * TIMEOUT);
    write_keys(&site, recovered.master, "new", 10, 2);

    let other = (1..=3).find(|host| *host != before.master).expect("a node");
    assert!(
        write_reply(&first, other).is_none_or(|line| line.starts_with('-')),
        "it has no new master"
    );
    assert_refused(cli_command(&first, other, &["resume"]), "another hive has taken over the data");
    assert_succeeds(cli_command(&first, other, &["resume", "--take-back"]));
    wait::until("the first site works again", || {
        write_reply(&first, other).filter(|line| line.starts_with("+OK"))
    });
}

/// The first site is lost: the standby site takes over what it has, on demand.
#[test]
fn a_standby_site_takes_over_from_a_lost_one() {
    let Some((mut first, _)) = hive_with_rescue_dir(2) else { return };
    let existing_keys = write_keys(&first, 1, "kept", 300, 1);
    let mut site = start_standby_site(&first, 1, 2);
    wait_until_following(&site, 1);
    wait_until_healthy(&site, &[1, 2]);
    (1..=2).for_each(|host| first.kill(host, NodePart::Both).expect("kill"));
    (1..=2).for_each(|host| wait_for_cause(&site, host, "is not current"));
    assert_refused(import_command(&site, 1, &["cutover"]), "has been away since");
    assert_succeeds(import_command(&site, 1, &["cutover", "--force"]));
    site.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&site, 1, &[1, 2], &existing_keys);
}

/// `import status` and `status` name what is missing.
#[test]
fn a_standby_site_reports_what_it_waits_for() {
    let Some(mut site) = TestHive::empty(|_| {}) else { return };
    let source_url = format!("redis://{}", site.redis_addr(SOURCE_HOST));
    let waits_for = |site: &TestHive, description: &str| {
        wait::until(description, || {
            let output =
                output_text(&import_command(site, 1, &["status"]).output().expect("the command"));
            output.contains(&source_url) && output.contains(description)
        });
        wait_for_cause(site, 1, "is not current");
    };
    site.start_with(1, &["--standby-of", &source_url], &[]).expect("start");
    waits_for(&site, "needs at least two nodes");
    site.start_with(2, &["--standby-of", &source_url], &[]).expect("start");
    waits_for(&site, "nothing listens there");
}

/// The nodes of an older first site elect another master at the promotion. Then nothing moves, and nothing is lost.
#[test]
fn a_first_site_of_an_older_version_keeps_its_clients() {
    let Some(released) = released_exe() else { return };
    let Some(mut first) = TestHive::empty(|options| options.exe = released) else { return };
    start_with_rescue_dir(&mut first, 2, &[]);
    first.wait_until_stable();
    let existing_keys = write_keys(&first, 1, "kept", 100, 1);
    let site = start_standby_site(&first, 1, 2);
    wait_until_following(&site, 1);
    assert_refused(import_command(&site, 1, &["cutover"]), "update its nodes");
    first.wait_until_stable();
    assert_has_keys(&first, 1, &[1, 2], &existing_keys);
    wait_until_following(&site, 1);
    assert!(write_reply(&site, 1).is_some_and(|line| line.contains("standby site")));
}

/// A site that cannot begin asks the first site for no copy. Its own empty data is not saved.
#[test]
fn a_standby_site_that_cannot_begin_spares_the_first_one() {
    let Some(mut site) = TestHive::empty(|_| {}) else { return };
    // It starts when the standby site is paused.
    let mut first = site.second_hive();
    let source_url = format!("redis://{}", first.write_addr(1));
    let saved = start_with_rescue_dir(&mut site, 2, &["--standby-of", &source_url]);
    site.wait_until_stable();
    assert_succeeds(cli_command(&site, 1, &["pause"]));
    wait::until("it says why it does not begin", || {
        let output = [1, 2].map(|host| site.status(host).unwrap_or_default().to_string());
        output.concat().contains("nothing is imported: failovers are paused")
    });
    (1..=2).for_each(|host| first.start(host).expect("start"));
    first.wait_until_stable();
    let full_syncs = first.full_sync_counts(&[1, 2]);
    // It tries every two seconds.
    wait::holds_for("the first site sends no copy", Duration::from_secs(5), || {
        first.full_sync_counts(&[1, 2]) == full_syncs
    });
    assert_succeeds(cli_command(&site, 1, &["resume"]));
    wait_until_following(&site, 1);
    assert_eq!(std::fs::read_dir(&saved).expect("the folder").count(), 0, "saved without keys");
}
