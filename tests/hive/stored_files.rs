//! What the releases have stored opens in this version. `tests/stored/COMMIT/hive` has the files, so
//! these tests need no program of a release.

use std::fs;
use std::path::{Path, PathBuf};

use hive_local::nodes::NodePart;
use hive_test_support::files::copy_dir;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::releases::{release_to_record, stored_by};
use hive_test_support::wait;

use crate::helpers::commands::{create_dir, sorted_files};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG};
use crate::helpers::volumes::{
    assert_waits_for_person, kill_all, require_volumes, restart_without, start_persistent,
    volume_of, wait_until_recorded,
};

/// The releases that have volumes.
const RELEASES: [&str; 4] = ["e7f5303d", "5962851e", "f4eac048", "5c09dc77"];
const NAME_FLAG: &str = "--name=shop";
const KEY_COUNT: usize = 20;

/// The volume of n1 has only the first half of these keys.
fn stored_keys() -> Vec<String> {
    let keys = |prefix| (0..KEY_COUNT).map(move |number| format!("{prefix}:{number}"));
    keys("old").chain(keys("new")).collect()
}

fn hive_files(commit: &str) -> PathBuf {
    stored_by(commit).join("hive")
}

/// Three members that do not run, with the volumes of this release.
fn hive_on_volumes_of(commit: &str) -> Option<Hive> {
    let mut hive = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG])?;
    require_volumes(&hive)?;
    // A node that starts for the first time gets an empty volume.
    start_persistent(&mut hive, &[NAME_FLAG]);
    kill_all(&mut hive);
    for host in 1..=3 {
        let _ = fs::remove_dir_all(volume_of(&hive, host));
        copy_dir(&hive_files(commit).join(format!("n{host}")), &volume_of(&hive, host));
    }
    Some(hive)
}

/// The release was started without n1, whose old disk must not win.
#[test]
fn a_hive_starts_from_the_volumes_of_a_release_with_the_newest_disk() {
    for commit in RELEASES {
        let Some(mut hive) = hive_on_volumes_of(commit) else { return };
        (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
        assert_ne!(hive.wait_until_stable_for(LONG_TIMEOUT).master, 1, "{commit}");
        put_with_retry(&hive, 1, "upgraded", "yes");
        assert_all_have_keys(&mut hive, 1, &stored_keys());
    }
}

/// Their records do not say whether the copies have every write that they confirmed.
#[test]
#[ignore = "a part of `tests/run all`"]
fn two_volumes_of_a_release_wait_for_the_third() {
    let Some(mut hive) = hive_on_volumes_of("5962851e") else { return };
    (2..=3).for_each(|host| hive.restart(host, NodePart::Both));
    assert_waits_for_person(&mut hive, 1);
    put_with_retry(&hive, 2, "upgraded", "yes");
    assert_all_have_keys(&mut hive, 2, &stored_keys());
}

#[test]
fn an_empty_hive_begins_with_the_backup_of_a_release() {
    for commit in RELEASES {
        let from = format!("--restore-from={}", hive_files(commit).join("backups").display());
        let Some(mut hive) = Hive::with_flags(1, &[NAME_FLAG, &from]) else { return };
        assert_all_have_keys(&mut hive, 1, &stored_keys());
    }
}

#[test]
#[ignore = "a tool, for a new release: see tests/stored/README.md"]
fn record_the_files_of_a_release() {
    let (commit, program) = release_to_record();
    let mut hive = Hive::with_options(0, |options| {
        options.exe = program;
        options.add_flags(&[SHORT_PEER_TIMEOUT_FLAG]);
    })
    .expect("a server");
    let backups = create_dir(&hive, "backups");
    let dir_flag = format!("--backup-dir={}", backups.display());
    start_persistent(&mut hive, &[NAME_FLAG, &dir_flag, "--backup-every=10s"]);
    wait_until_recorded(&hive, &[1, 2, 3]);
    put_with_retry(&hive, 1, "probe", "first");
    write_keys(&hive, 1, "old", KEY_COUNT, 2);
    restart_without(&mut hive, 1);
    wait_until_recorded(&hive, &[2, 3]);
    put_with_retry(&hive, 2, "probe", "second");
    write_keys(&hive, 2, "new", KEY_COUNT, 1);
    // The next backup may have begun before the last key.
    let [_, backup] = [(); 2].map(|()| wait_for_next_backup(&backups));
    kill_all(&mut hive);

    let to = hive_files(&commit);
    fs::create_dir_all(to.join("backups")).expect("a folder");
    fs::copy(&backup, to.join("backups").join(backup.file_name().expect("a name")))
        .expect("a copy");
    (1..=3).for_each(|host| copy_dir(&volume_of(&hive, host), &to.join(format!("n{host}"))));
}

fn wait_for_next_backup(dir: &Path) -> PathBuf {
    let known = sorted_files(dir);
    let is_new =
        |file: &PathBuf| !known.contains(file) && file.extension().is_some_and(|it| it == "rdb");
    wait::within("a backup is written", LONG_TIMEOUT, || sorted_files(dir).into_iter().find(is_new))
}
