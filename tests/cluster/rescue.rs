//! Two leaders meet: one copy is given up, and saved before.

use std::path::{Path, PathBuf};

use hive_test_support::clients::{assert_kept, fill, missing};
use hive_test_support::harness::service::Fault;
use hive_test_support::harness::{Hive, SOON, wait_until};
use redis_hive::cli::dev::nodes::Part;

/// Two nodes that do not know of each other, so that both lead, and the folder in which they save copies.
fn two_leaders() -> Option<(Hive, PathBuf)> {
    let mut hive = Hive::empty(|_| {})?;
    let shelf = hive.dir().join("rescued");
    std::fs::create_dir(&shelf).expect("a folder");
    let args = ["--rescue-dir", shelf.to_str().expect("a path")];
    hive.start_with(1, &args, &[]).expect("start");
    hive.settle();
    // The first one sleeps while the second one is born, and wakes without DNS.
    hive.freeze(1, Part::Both).expect("freeze");
    hive.dns().unlist(hive.ip(1));
    hive.start_with(2, &args, &[]).expect("start");
    wait_until("the second one leads", SOON, || leads(&hive, 2));
    hive.dns().set_fault(Fault::ServFail);
    hive.thaw(1, Part::Both).expect("thaw");
    wait_until("the first one leads", SOON, || leads(&hive, 1));
    Some((hive, shelf))
}

fn leads(hive: &Hive, host: u8) -> Option<()> {
    (hive.status_text(host, "/role") == "leader").then_some(())
}

/// They find each other. Returns whose data is left.
fn meet(hive: &mut Hive) -> u8 {
    wait_until("both lead", SOON, || leads(hive, 1).and_then(|()| leads(hive, 2)));
    hive.dns().set([hive.ip(1).into(), hive.ip(2).into()]);
    hive.dns().set_fault(Fault::None);
    hive.settle().master
}

/// The smaller data set is given up, and a plain server can load what was saved of it.
#[test]
fn the_copy_given_up_is_saved() {
    let Some((mut hive, shelf)) = two_leaders() else { return };
    let kept = fill(&hive, 1, "kept", 3_000, 0);
    let given_up = fill(&hive, 2, "given-up", 50, 0);
    assert_eq!(meet(&mut hive), 1, "more data win");
    assert_kept(&hive, 2, &[1, 2], &kept);
    assert_eq!(missing(&hive, hive.redis(2), &given_up).len(), given_up.len());
    let status = hive.status(2).expect("status");
    let told: Vec<_> = status["transitions"].as_array().expect("transitions").clone();
    println!("{told:#?}");
    assert!(told.iter().any(|t| t["reason"].as_str().is_some_and(|r| r.contains("data"))));

    let saved = files(&shelf);
    let [file] = &saved[..] else { panic!("one copy was given up: {saved:?}") };
    let name = file.file_name().expect("a name").to_string_lossy().into_owned();
    assert!(name.contains(&hive.ip(2).to_string()) && name.ends_with(".rdb"), "{name}");
    let _server = hive.load(file, 200);
    assert_eq!(missing(&hive, hive.redis(200), &given_up), [""; 0]);
}

/// Redis states the size of its data wrongly while clients read large values: some MiB, or 2^64 bytes.
#[test]
fn the_larger_data_set_wins_while_clients_read_the_smaller_one() {
    let Some((mut hive, _)) = two_leaders() else { return };
    // As many keys, so that the size decides.
    for (host, name, mib) in [(1, "large", 20), (2, "small", 1)] {
        let mut redis = hive.connect(hive.redis(host)).expect("connect");
        for number in 0..4 {
            let value = vec![b'x'; mib << 20];
            let key = format!("{name}:{number}");
            redis::cmd("SET").arg(key).arg(value).exec(&mut redis).expect("it is the master");
        }
    }
    for number in 0..4 {
        let mut redis = hive.connect(hive.redis(2)).expect("connect");
        let mut reads = redis::pipe();
        (0..50).for_each(|_| _ = reads.cmd("GET").arg(format!("small:{number}")).ignore());
        // It ends with the Redis.
        std::thread::spawn(move || while reads.exec(&mut redis).is_ok() {});
    }
    assert_eq!(meet(&mut hive), 1, "more data win");
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the folder");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}
