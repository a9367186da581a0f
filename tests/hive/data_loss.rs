//! The status says since when the data exists, and never calls its loss healthy.

use std::fs;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::browser::Browser;
use hive_test_support::hive::http_code;
use hive_test_support::keys::{assert_all_have_keys, write_keys};
use hive_test_support::snapshots::{assert_text, without_numbers};
use hive_test_support::wait;

use crate::helpers::commands::{
    assert_succeeds, cli_command, create_dir, restore_command, secret_flag, take_backup,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT};
use crate::helpers::problems::{
    read_status, wait_for_data_set, wait_for_status, wait_until_healthy,
};
use crate::helpers::volumes::{persistent_hive, volume_of};

/// Returns a hive whose servers have all lost their keys, these keys, and a backup of them.
fn lose_all_data(restores_by_itself: bool) -> Option<(Hive, Vec<String>, String)> {
    let mut hive = Hive::with_nodes(0)?;
    let (secret, dir) = (secret_flag(&hive), create_dir(&hive, "backups"));
    hive.start_nodes(3, &[&secret, "--name=shop", &format!("--restore-from={}", dir.display())]);
    let first = wait_for_data_set(&hive, "empty", false);
    let (keys, backup) = (write_keys(&hive, 1, "old", 20, 2), take_backup(&hive));
    if restores_by_itself {
        fs::copy(&backup, dir.join("backup_shop_20260101T000000Z_1.rdb")).expect("a copy");
    }
    wait_for_status(&hive, 1, "it has seen the keys", |it| {
        it.servers().all(|redis| redis.keys == 20)
    });
    (1..=3).for_each(|host| hive.kill(host, NodePart::Redis));
    (1..=3).for_each(|host| hive.restart(host, NodePart::Redis));
    let second =
        wait_for_data_set(&hive, if restores_by_itself { "backup" } else { "empty" }, true);
    assert!(second.since > first.since);
    wait_until_healthy(&hive, &[1, 2, 3]);
    Some((hive, keys, backup))
}

#[test]
fn a_loss_leads_the_status_and_blocks_nothing_until_the_advised_restore() {
    let Some((mut hive, keys, backup)) = lose_all_data(false) else { return };
    let text = assert_succeeds(cli_command(&hive, 1, &["status"]));
    assert_text(
        "status_after_a_loss",
        without_numbers(text.split(" master 1").next().expect("a text")),
    );
    wait::until("all are ready", || (1..=3).all(|host| http_code(hive.ip(host), "/readyz") == 200));
    assert_succeeds(cli_command(&hive, 1, &["status", "--before-rollout"]));

    let warning = read_status(&hive, 1).warnings.remove(0);
    assert!(warning.is(Code::DataLost));
    let mut commands = warning.steps.iter().flat_map(|step| &step.commands);
    let advised = commands.find_map(|it| it.strip_suffix(" <FILE")).expect("a restore");
    let mut restore = cli_command(&hive, 1, &advised.split(' ').skip(1).collect::<Vec<_>>());
    restore.stdin(fs::File::open(backup).expect("the backup"));
    assert_succeeds(restore);
    wait_for_data_set(&hive, "backup", false);
    hive.wait_until_stable();
    assert_all_have_keys(&mut hive, 1, &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_page_reports_a_loss_also_if_the_hive_has_loaded_a_backup_by_itself() {
    let Some(mut browser) = Browser::start() else { return };
    let Some((hive, ..)) = lose_all_data(true) else { return };
    browser.open(&format!("http://{}/", hive.http_addr(1)));
    browser.wait_until("document.querySelectorAll('#problem-list > li').length === 1");
    let texts = ["#summary", "#problem-list span", "#data"].map(|it| browser.text(it));
    assert_text("page_after_a_loss", without_numbers(&texts.join("\n")));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn one_sound_history_file_keeps_the_origin_through_an_outage() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    write_keys(&hive, 1, "old", 20, 0);
    assert_succeeds(restore_command(&hive, 1, &take_backup(&hive), &["--discard"]));
    let restored = wait_for_data_set(&hive, "backup", false);
    let files = [1, 2, 3].map(|host| volume_of(&hive, host).join("redis-hive.history"));
    wait::until("it is stored", || {
        fs::read_to_string(&files[0]).is_ok_and(|it| it.contains("backup"))
    });
    (1..=3).for_each(|host| hive.kill(host, NodePart::Both));
    fs::write(&files[1], b"{\"lineage\":\xff").expect("the volume exists");
    fs::write(&files[2], "[".repeat(1 << 20)).expect("the volume exists");
    (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_eq!(wait_for_data_set(&hive, "backup", false), restored);
}
