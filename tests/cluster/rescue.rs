//! Two leaders meet: one copy is given up, and saved before.

use std::path::{Path, PathBuf};

use hive_test_support::dns::DnsFault;
use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_has_keys, missing_keys_at, write_keys};
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::NodePart;

/// Two nodes that do not know of each other, so that both lead, and the folder in which they save copies.
fn start_split_brain() -> Option<(TestHive, PathBuf)> {
    let mut hive = TestHive::empty(|_| {})?;
    let rescue_dir = hive.dir().join("rescued");
    std::fs::create_dir(&rescue_dir).expect("a folder");
    let args = ["--rescue-dir", rescue_dir.to_str().expect("a path")];
    hive.start_with(1, &args, &[]).expect("start");
    hive.wait_until_stable();
    // The first one sleeps while the second one is born, and wakes without DNS.
    hive.freeze(1, NodePart::Both).expect("freeze");
    hive.dns().unlist(hive.ip(1));
    hive.start_with(2, &args, &[]).expect("start");
    wait::until("the second one leads", || is_leader(&hive, 2));
    hive.dns().set_fault(DnsFault::ServFail);
    hive.thaw(1, NodePart::Both).expect("thaw");
    wait::until("the first one leads", || is_leader(&hive, 1));
    Some((hive, rescue_dir))
}

fn is_leader(hive: &TestHive, host: u8) -> Option<()> {
    (hive.status_text(host, "/role") == "leader").then_some(())
}

/// They find each other. Returns whose data is left.
fn resolve_split_brain(hive: &mut TestHive) -> u8 {
    wait::until("both lead", || is_leader(hive, 1).and_then(|()| is_leader(hive, 2)));
    hive.dns().set([hive.ip(1).into(), hive.ip(2).into()]);
    hive.dns().set_fault(DnsFault::None);
    hive.wait_until_stable().master
}

/// The smaller data set is given up, and a plain server can load what was saved of it.
#[test]
fn the_discarded_copy_is_saved() {
    let Some((mut hive, rescue_dir)) = start_split_brain() else { return };
    let winning_keys = write_keys(&hive, 1, "kept", 3_000, 0);
    let discarded_keys = write_keys(&hive, 2, "given-up", 50, 0);
    assert_eq!(resolve_split_brain(&mut hive), 1, "more data win");
    assert_has_keys(&hive, 2, &[1, 2], &winning_keys);
    assert_eq!(
        missing_keys_at(&hive, hive.redis_addr(2), &discarded_keys).len(),
        discarded_keys.len()
    );
    let status = hive.status(2).expect("status");
    let transitions: Vec<_> = status["transitions"].as_array().expect("transitions").clone();
    println!("{transitions:#?}");
    assert!(transitions.iter().any(|t| t["reason"].as_str().is_some_and(|r| r.contains("data"))));

    let saved = rescue_files(&rescue_dir);
    let [file] = &saved[..] else { panic!("one copy was given up: {saved:?}") };
    let name = file.file_name().expect("a name").to_string_lossy().into_owned();
    assert!(name.contains(&hive.ip(2).to_string()) && name.ends_with(".rdb"), "{name}");
    let _server = hive.start_server_from_file(file, 200);
    assert_eq!(missing_keys_at(&hive, hive.redis_addr(200), &discarded_keys), [""; 0]);
}

/// Redis states the size of its data wrongly while clients read large values: some MiB, or 2^64 bytes.
#[test]
fn the_larger_data_set_wins_while_clients_read_the_smaller_one() {
    let Some((mut hive, _)) = start_split_brain() else { return };
    // As many keys, so that the size decides.
    for (host, name, mib) in [(1, "large", 20), (2, "small", 1)] {
        let mut redis = hive.connect(hive.redis_addr(host)).expect("connect");
        for number in 0..4 {
            let value = vec![b'x'; mib << 20];
            let key = format!("{name}:{number}");
            redis::cmd("SET").arg(key).arg(value).exec(&mut redis).expect("it is the master");
        }
    }
    for number in 0..4 {
        let mut redis = hive.connect(hive.redis_addr(2)).expect("connect");
        let mut reads = redis::pipe();
        (0..50).for_each(|_| _ = reads.cmd("GET").arg(format!("small:{number}")).ignore());
        // It ends with the Redis.
        std::thread::spawn(move || while reads.exec(&mut redis).is_ok() {});
    }
    assert_eq!(resolve_split_brain(&mut hive), 1, "more data win");
}

fn rescue_files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the folder");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}
