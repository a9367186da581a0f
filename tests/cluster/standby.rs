//! A standby site: a second hive that copies the first one until it is promoted (`--standby-of`).

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use hive_test_support::clients::{Writer, assert_kept, fill};
use hive_test_support::harness::{Hive, SOON, holds_for, wait_until};
use redis_hive::cli::dev::nodes::Part;

use super::health::{await_cause, await_healthy};
use super::old_server::{OLD, import, importer, refused};
use super::restore::{command, said, saving, start_saving, succeeds};
use super::versions::released;

/// A hive that copies the write endpoint of this node of the first one.
fn site_of(first: &Hive, endpoint: u8, nodes: u8) -> Hive {
    let mut site = first.another();
    let of = format!("redis://{}", first.proxy(endpoint));
    start_saving(&mut site, nodes, &["--standby-of", &of]);
    site
}

#[track_caller]
fn follows(site: &Hive, through: u8) {
    wait_until("it follows the first site", 2 * SOON, || {
        let shown = import(site, through, &["status"]).output().expect("the command");
        said(&shown).contains("follows its writes").then_some(())
    });
}

/// The first line that a client of this node gets for a write; `None`: it has to wait.
fn answer(hive: &Hive, host: u8) -> Option<String> {
    let mut client = TcpStream::connect(hive.proxy(host)).ok()?;
    client.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
    client.write_all(b"SET late late\r\n").ok()?;
    let mut line = String::new();
    BufReader::new(client).read_line(&mut line).ok()?;
    Some(line)
}

/// Another node continues the copy if one is lost. At the promotion no write is lost, the clients of the first site are refused,
/// and `--standby-of` has no effect any more.
#[test]
fn a_standby_site_takes_over_from_a_living_hive() {
    let Some((mut first, _)) = saving(3) else { return };
    let before = first.settle();
    let mut site = site_of(&first, 1, 3);
    follows(&site, 1);
    await_healthy(&site, &[1, 2, 3]);
    let answered = answer(&site, 1).expect("it serves no clients");
    assert!(answered.contains("standby site"), "{answered}");
    assert_eq!(site.status(1).expect("a status")["route"], "refuse");
    let busy = importer(&site);
    site.kill(busy, Part::Both).expect("kill");
    let left = (1..=3).find(|host| *host != busy).expect("a node");
    follows(&site, left);
    assert_ne!(importer(&site), busy);

    let addrs = [first.proxy(1), first.proxy(2), site.proxy(left)];
    let writer = Writer::start(&first, "moving", &addrs);
    writer.wait_for(200);
    let text = succeeds(import(&site, left, &["cutover", "--by", "ada"]));
    eprintln!("{text}");
    writer.wait_for(200);
    let written = writer.stop();
    eprintln!("the longest pause of the writer: {:?}", written.outage);
    wait_until("the first site says why it refuses clients", SOON, || {
        answer(&first, 2).filter(|error| error.contains("another hive has taken over"))
    });
    wait_until("its status says so too", SOON, || {
        let status = first.status(2)?;
        let told = status["problems"].to_string();
        (status["route"] == "refuse" && told.contains("refuses its clients")).then_some(())
    });
    // It stays so without the master.
    first.kill(before.master, Part::Both).expect("kill");

    site.revive(busy, Part::Both).expect("start");
    site.settle_within(2 * SOON);
    assert_kept(&site, busy, &[1, 2, 3], &written.acked);
    // This node did not exist then.
    let explained = succeeds(command(&site, busy, &["explain"]));
    assert!(explained.contains("Imported at ") && explained.contains(": ada"), "{explained}");
    let mut client = site.connect(site.proxy(busy)).expect("connect");
    redis::cmd("FLUSHALL").exec(&mut client).expect("flushed");
    let again = site.settle();
    site.kill(again.master, Part::Both).expect("kill");
    site.revive(again.master, Part::Both).expect("start");
    site.settle_within(2 * SOON);
    fill(&site, again.master, "new", 10, 2);

    let other = (1..=3).find(|host| *host != before.master).expect("a node");
    assert!(answer(&first, other).is_none_or(|line| line.starts_with('-')), "it has no new master");
    refused(command(&first, other, &["resume"]), "another hive has taken over the data");
    succeeds(command(&first, other, &["resume", "--take-back"]));
    wait_until("the first site works again", SOON, || {
        answer(&first, other).filter(|line| line.starts_with("+OK"))
    });
}

/// The first site is lost: the standby site takes over what it has, on demand.
#[test]
fn a_standby_site_takes_over_from_a_lost_one() {
    let Some((mut first, _)) = saving(2) else { return };
    let kept = fill(&first, 1, "kept", 300, 1);
    let mut site = site_of(&first, 1, 2);
    follows(&site, 1);
    await_healthy(&site, &[1, 2]);
    (1..=2).for_each(|host| first.kill(host, Part::Both).expect("kill"));
    (1..=2).for_each(|host| await_cause(&site, host, "is not current"));
    refused(import(&site, 1, &["cutover"]), "has been away since");
    succeeds(import(&site, 1, &["cutover", "--force"]));
    site.settle_within(2 * SOON);
    assert_kept(&site, 1, &[1, 2], &kept);
}

/// `import status` and `status` name what is missing.
#[test]
fn a_standby_site_says_what_it_waits_for() {
    let Some(mut site) = Hive::empty(|_| {}) else { return };
    let of = format!("redis://{}", site.redis(OLD));
    let waits_for = |site: &Hive, what: &str| {
        wait_until(what, SOON, || {
            let shown = said(&import(site, 1, &["status"]).output().expect("the command"));
            (shown.contains(&of) && shown.contains(what)).then_some(())
        });
        await_cause(site, 1, "is not current");
    };
    site.start_with(1, &["--standby-of", &of], &[]).expect("start");
    waits_for(&site, "needs at least two nodes");
    site.start_with(2, &["--standby-of", &of], &[]).expect("start");
    waits_for(&site, "nothing listens there");
}

/// The nodes of an older first site elect another master at the promotion. Then nothing moves, and nothing is lost.
#[test]
fn a_first_site_of_an_older_version_keeps_its_clients() {
    let Some(released) = released() else { return };
    let Some(mut first) = Hive::empty(|options| options.exe = released) else { return };
    start_saving(&mut first, 2, &[]);
    first.settle();
    let kept = fill(&first, 1, "kept", 100, 1);
    let site = site_of(&first, 1, 2);
    follows(&site, 1);
    refused(import(&site, 1, &["cutover"]), "update its nodes");
    first.settle();
    assert_kept(&first, 1, &[1, 2], &kept);
    follows(&site, 1);
    assert!(answer(&site, 1).is_some_and(|line| line.contains("standby site")));
}

/// A site that cannot begin asks the first site for no copy. Its own empty data is not saved.
#[test]
fn a_standby_site_that_cannot_begin_spares_the_first_one() {
    let Some(mut site) = Hive::empty(|_| {}) else { return };
    // It starts when the standby site is paused.
    let mut first = site.another();
    let of = format!("redis://{}", first.proxy(1));
    let saved = start_saving(&mut site, 2, &["--standby-of", &of]);
    site.settle();
    succeeds(command(&site, 1, &["pause"]));
    wait_until("it says why it does not begin", SOON, || {
        let said = [1, 2].map(|host| site.status(host).unwrap_or_default().to_string());
        said.concat().contains("nothing is imported: failovers are paused").then_some(())
    });
    (1..=2).for_each(|host| first.start(host).expect("start"));
    first.settle();
    let given = first.fulls(&[1, 2]);
    // It tries every two seconds.
    holds_for("the first site sends no copy", Duration::from_secs(5), || {
        first.fulls(&[1, 2]) == given
    });
    succeeds(command(&site, 1, &["resume"]));
    follows(&site, 1);
    assert_eq!(std::fs::read_dir(&saved).expect("the folder").count(), 0, "saved without keys");
}
