//! Two leaders meet. The smaller data set is discarded, and saved to `--rescue-dir` before that.

use std::thread;

use hive_local::nodes::NodePart;
use hive_status::TransitionKind;
use hive_status::problem::Code;
use hive_test_support::dns::DnsFault;
use hive_test_support::keys::{assert_all_have_keys, missing_keys_at, write_keys};
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;

use crate::helpers::checks::assert_lacks_keys;
use crate::helpers::commands::{hive_with_rescue_dir, rescue_dir, secret_flag, sorted_files};
use crate::helpers::hive::Hive;
use crate::helpers::problems::{follow_advice, read_status, wait_for_status};
use crate::helpers::servers::{open, query_redis, write_keys_at_once};

/// Starts two nodes that do not know of each other, so that both lead.
fn start_split_brain() -> Option<Hive> {
    let mut hive = hive_with_rescue_dir(1)?;
    // Node 1 is frozen and unlisted while node 2 starts, and wakes without DNS.
    hive.freeze(1, NodePart::Both);
    hive.dns().unlist(hive.ip(1));
    let flags = [secret_flag(&hive), format!("--rescue-dir={}", rescue_dir(&hive).display())];
    hive.start_with(2, &[&flags[0], &flags[1]], &[]);
    wait::until("node 2 leads", || hive.agreement(&[2]));
    hive.dns().set_fault(DnsFault::ServFail);
    hive.thaw(1, NodePart::Both);
    wait::until("node 1 leads", || hive.agreement(&[1]));
    Some(hive)
}

/// Lets the two nodes find each other, and returns the node whose data remains.
fn resolve_split_brain(hive: &mut Hive) -> u8 {
    wait::until("both nodes lead", || hive.agreement(&[1]).and(hive.agreement(&[2])));
    hive.dns().list(hive.ip(1));
    hive.dns().set_fault(DnsFault::None);
    hive.wait_until_stable().master
}

#[test]
fn the_discarded_copy_is_saved() {
    let Some(mut hive) = start_split_brain() else { return };
    let winning_keys = write_keys(&hive, 1, "kept", 3_000, 0);
    let discarded_keys = write_keys(&hive, 2, "discarded", 50, 0);
    assert_eq!(resolve_split_brain(&mut hive), 1, "the larger data set wins");
    assert_all_have_keys(&mut hive, 2, &winning_keys);
    assert_lacks_keys(&hive, &[2], &discarded_keys);
    let journal = read_status(&hive, 2).transitions;
    let entry = journal.iter().find(|it| it.kind == TransitionKind::SteppedDown);
    assert_text("smaller_data_set", &entry.expect("the loser has stepped down").reason);

    let saved = sorted_files(&rescue_dir(&hive));
    let [file] = &saved[..] else { panic!("expected one saved copy: {saved:?}") };
    let name = file.to_string_lossy();
    assert!(name.contains(&hive.ip(2).to_string()) && name.ends_with(".rdb"), "{name}");
    let _server = hive.start_server_from_file(file, 200);
    assert_eq!(missing_keys_at(&hive, hive.redis_addr(200), &discarded_keys), [""; 0]);
}

#[test]
fn a_copy_that_could_not_be_saved_is_reported_until_redis_restarts() {
    let Some(mut hive) = start_split_brain() else { return };
    write_keys(&hive, 1, "kept", 3_000, 0);
    write_keys(&hive, 2, "discarded", 50, 0);
    std::fs::remove_dir(rescue_dir(&hive)).expect("the directory is empty");
    let dir = hive.dir().join("rescued");
    std::fs::write(&dir, "no directory").expect("the file is written");
    let loser = 3 - resolve_split_brain(&mut hive);
    follow_advice(&mut hive, loser, Code::RescueFails, |hive| {
        std::fs::remove_file(dir).expect("the file exists");
        rescue_dir(hive);
        hive.kill(loser, NodePart::Redis);
        hive.restart(loser, NodePart::Redis);
    });
}

/// While clients read large values, Redis reports a wrong size of its data: off by some MiB, or
/// 2^64 bytes.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_larger_data_set_wins_while_clients_read_the_smaller_one() {
    let Some(mut hive) = start_split_brain() else { return };
    // Both get the same number of keys, so that the size decides.
    for (host, prefix, mib) in [(1, "large", 20), (2, "small", 1)] {
        write_keys_at_once(&mut open(&hive, hive.redis_addr(host)), prefix, 4, mib << 20);
    }
    // A node takes the median of its last nine readings of the size.
    for _ in 0..5 {
        query_redis::<()>(&hive, 1, "SETRANGE large:0 0 y");
        let offset = hive.info_counter(1, "master_repl_offset");
        wait_for_status(&hive, 1, "the size is read again", |it| it.redis.offset >= offset);
    }
    for number in 0..4 {
        let mut connection = open(&hive, hive.redis_addr(2));
        let mut reads = redis::pipe();
        (0..50).for_each(|_| _ = reads.cmd("GET").arg(format!("small:{number}")).ignore());
        // The thread ends with its first error, at the latest when Redis ends.
        thread::spawn(move || while reads.exec(&mut connection).is_ok() {});
    }
    assert_eq!(resolve_split_brain(&mut hive), 1, "the larger data set wins");
}
