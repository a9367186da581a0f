//! People act on a hive with volumes, and no acknowledged write is erased.

use std::fs;
use std::path::Path;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::hive::http_code;
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys, put_with_retry};
use hive_test_support::wait;

use crate::helpers::commands::{
    assert_refused, assert_succeeds, import_command, restore_command, run_cli, take_backup,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but};
use crate::helpers::old_server::wait_until_following;
use crate::helpers::problems::{
    follow_advice, problems_with, read_status, wait_for_problem, wait_for_status,
    wait_until_healthy,
};
use crate::helpers::servers::{first_reply_line, open, query_redis, write_keys_at_once};
use crate::helpers::volumes::{
    kill_all, persistent_hive, recorded, restart_without, start_persistent, volume_of,
    wait_until_recorded,
};

/// Writes this many keys, and waits until the nodes have counted them.
fn write(hive: &Hive, host: u8, prefix: &str, count: usize) -> Vec<String> {
    put_with_retry(hive, host, &format!("{prefix}:0"), "x");
    let keys = write_keys_at_once(&mut open(hive, hive.write_addr(host)), prefix, count, 1);
    wait_for_status(hive, host, "the keys are counted", |it| it.redis.keys >= count as u64);
    keys
}

/// Kills a node, and starts it on this volume.
fn mount(hive: &mut Hive, host: u8, volume: &Path) {
    hive.kill(host, NodePart::Both);
    fs::remove_dir_all(volume_of(hive, host)).expect("the volume is removed");
    fs::rename(volume, volume_of(hive, host)).expect("the other volume takes its place");
    hive.restart(host, NodePart::Both);
}

#[track_caller]
fn wait_until_rescued(hive: &Hive, host: u8) {
    wait_for_status(hive, host, "the copy is rescued", |status| {
        status.disk.as_ref().is_some_and(|disk| !disk.rescued.is_empty())
    });
}

/// Runs the command by which `status` says that the data of `holder` is kept. It is refused until
/// all members have loaded their data.
#[track_caller]
fn choose_data_of(hive: &Hive, holder: u8) {
    wait::until(&format!("the data of n{holder} is chosen"), || {
        let status = read_status(hive, 1);
        let conflicts = problems_with(&status, Code::LineageConflict);
        let choices = conflicts.flat_map(|problem| problem.text.split("; "));
        let (_, command) = choices
            .filter_map(|choice| choice.trim_end_matches('`').split_once("`redis-hive "))
            .find(|(effect, _)| effect.contains(&format!(" n{holder} ")))
            .ok_or_else(|| format!("{:#?}", status.problems))?;
        run_cli(hive, 1, &command.split(' ').collect::<Vec<_>>()).success()
    });
}

/// A hive with 400 keys, one of whose replicas has just got a volume of an earlier life.
struct TwoLives {
    hive: Hive,
    replica: u8,
    keys: Vec<String>,
    earlier_keys: Vec<String>,
}

fn two_lives() -> Option<TwoLives> {
    let mut hive = persistent_hive(&[])?;
    let earlier_keys = write(&hive, 1, "earlier", 1_000);
    let master = hive.wait_until_stable().master;
    kill_all(&mut hive);
    let earlier = |hive: &Hive, host| hive.dir().join(format!("earlier-{host}"));
    for host in 1..=3 {
        fs::rename(volume_of(&hive, host), earlier(&hive, host)).expect("the volume is taken away");
        hive.restart(host, NodePart::Both);
    }
    wait_until_recorded(&hive, &[1, 2, 3]);
    let keys = write(&hive, 1, "now", 400);
    let [replica, _] = all_but(hive.wait_until_stable().master);
    let volume = earlier(&hive, master);
    mount(&mut hive, replica, &volume);
    Some(TwoLives { hive, replica, keys, earlier_keys })
}

#[test]
fn a_volume_of_an_earlier_life_waits_until_a_person_chooses() {
    let Some(TwoLives { mut hive, replica, mut keys, .. }) = two_lives() else { return };
    let others = all_but(replica);
    wait_for_problem(&hive, others[0], Code::LineageConflict, &format!("n{replica} (1000 keys)"));
    keys.extend(write(&hive, others[0], "meanwhile", 1));
    assert_has_keys(&hive, replica, &others, &keys);
    assert_ne!(http_code(hive.ip(replica), "/readyz"), 200);

    kill_all(&mut hive);
    (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
    wait_for_problem(&hive, 1, Code::LineageConflict, &format!("n{} (401 ", others[1]));
    wait_for_problem(&hive, 1, Code::LineageConflict, &format!("start-without n{replica}`"));
    follow_advice(&mut hive, 1, Code::LineageConflict, |hive| choose_data_of(hive, others[0]));
    wait_until_recorded(&hive, &[1, 2, 3]);
    assert_all_have_keys(&mut hive, 1, &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_person_chooses_the_volume_of_an_earlier_life_in_a_running_hive() {
    let Some(TwoLives { mut hive, replica, earlier_keys, .. }) = two_lives() else { return };
    choose_data_of(&hive, replica);
    wait_until_recorded(&hive, &[1, 2, 3]);
    assert_all_have_keys(&mut hive, 1, &earlier_keys);
    all_but(replica).into_iter().for_each(|host| wait_until_rescued(&hive, host));
}

/// The second outage comes before a replica has copied the first winner, so the members of the
/// second start know nothing of the first.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_disk_from_before_the_latest_start_without_is_kept_and_follows() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    let mut keys = write(&hive, 1, "before", 10);
    let redis_args = hive.options().redis_args.clone();
    hive.options_mut().redis_args.extend(["--rdb-key-save-delay", "1000000"].map(String::from));
    let (mut first, mut version) = (0, 0);
    // Two starts give the first winner the better term.
    for _ in 0..2 {
        restart_without(&mut hive, 3);
        (first, version) = wait::until("the winner has recorded its start", || {
            let versions = [1, 2].map(|host| (host, recorded(&hive, host, "term").unwrap_or(0)));
            versions.into_iter().find(|(_, recorded)| *recorded > version)
        });
    }
    hive.options_mut().redis_args = redis_args;
    restart_without(&mut hive, first);
    keys.extend(write(&hive, 3, "after", 200));

    hive.restart(first, NodePart::Both);
    wait_until_recorded(&hive, &[first]);
    assert_all_have_keys(&mut hive, first, &keys);
    wait_for_problem(&hive, first, Code::RescuedWrites, "-kept");
    wait_for_problem(&hive, 3, Code::RescuedElsewhere, "");
    follow_advice(&mut hive, first, Code::RescuedWrites, |hive| {
        for status in [1, 2, 3].map(|host| read_status(hive, host)) {
            for problem in problems_with(&status, Code::RescuedWrites) {
                let dir =
                    problem.text.split(' ').find(|it| it.starts_with('/')).expect("a directory");
                fs::remove_dir_all(dir).expect("the directory exists");
            }
        }
    });
    wait_until_healthy(&hive, &[1, 2, 3]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_copy_that_cannot_be_kept_waits_until_a_person_discards_it() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    let keys = write(&hive, 1, "before", 10);
    restart_without(&mut hive, 3);
    fs::write(volume_of(&hive, 3).join("rescued"), "").expect("a file blocks the directory");
    hive.restart(3, NodePart::Both);
    follow_advice(&mut hive, 3, Code::RescueBlocks, |hive| {
        let status = run_cli(hive, 3, &["status", "--all"]).text;
        assert!(status.contains(" redis-hive start-without n3\n"), "{status}");
        wait::until("the copy is discarded", || {
            run_cli(hive, 3, &["start-without", "n3"]).success()
        });
    });
    wait_until_recorded(&hive, &[3]);
    assert_all_have_keys(&mut hive, 3, &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_standby_site_stays_one_after_start_without_and_names_its_rescued_copy() {
    let Some(mut first) = persistent_hive(&[]) else { return };
    write(&first, 1, "first", 300);
    let mut site = first.second_hive();
    let standby_of = format!("--standby-of=redis://{}", first.write_addr(1));
    site.options_mut().sidecar_args.retain(|arg| !arg.starts_with("--peer-timeout="));
    start_persistent(&mut site, &[&standby_of, SHORT_PEER_TIMEOUT_FLAG]);
    let importer = wait_until_following(&mut site);
    wait::until("the copy is on the volume", || {
        let aof = |field| site.info_field(importer, field).is_some_and(|it| it == "0");
        aof("aof_rewrite_in_progress") && aof("aof_rewrite_scheduled")
    });
    wait_until_recorded(&site, &all_but(importer));
    kill_all(&mut first);
    let [missing, other] = all_but(importer);
    restart_without(&mut site, missing);
    wait::until("clients are refused", || {
        let reply = first_reply_line(site.write_addr(other), "SET late 1", Duration::from_secs(1));
        assert_ne!(reply.as_deref(), Some("+OK"));
        reply.is_some_and(|reply| reply.contains("`redis-hive import cutover`"))
    });
    wait_until_rescued(&site, importer);
    let rescued = volume_of(&site, importer).join("rescued").display().to_string();
    assert_refused(import_command(&site, other, &["cutover", "--force"]), &rescued);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_restore_that_has_succeeded_outlives_an_outage_and_the_volume_of_its_master() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    let keys = write(&hive, 1, "restored", 400);
    let file = take_backup(&hive);
    let master = hive.wait_until_stable().master;
    query_redis::<()>(&hive, master, "FLUSHALL");
    // Each rewrite of the AOF takes this much longer for each key.
    let [receiver, _] = all_but(hive.wait_until_stable().master);
    for host in all_but(receiver) {
        query_redis::<()>(&hive, host, "CONFIG SET rdb-key-save-delay 5000");
    }
    assert_succeeds(restore_command(&hive, receiver, &file, &["--discard"]));
    kill_all(&mut hive);
    fs::remove_dir_all(volume_of(&hive, receiver)).expect("the volume is lost");
    (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
}
