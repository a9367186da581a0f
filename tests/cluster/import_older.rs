//! Importing from a Redis that is older than those of a hive may be: Redis 6.0.

use hive_test_support::clients::{Writer, assert_kept, fill};
use hive_test_support::harness::SOON;
use redis_hive::cli::dev::nodes::Part;

use super::import::{dies_in_the_cutover, loses_a_right};
use super::old_server::{OLD, Old, import, importer, refused};
use super::restore::{saving, succeeds};
use super::servers::binary;

const SERVER: &str = "redis-6.0";

fn setting(old: &Old, name: &str) -> String {
    let mut ask = redis::cmd("CONFIG");
    let found: Vec<String> =
        ask.arg("GET").arg(name).query(&mut old.connect()).expect("the setting");
    found.into_iter().nth(1).unwrap_or_default()
}

/// Its writers get errors for a moment instead of waiting, and nothing acknowledged is missing. After a cutover that fails it
/// works as before.
#[test]
fn a_server_before_6_2_is_imported_while_clients_write() {
    let Some(program) = binary(SERVER) else { return };
    let Some((mut hive, _)) = saving(2) else { return };
    hive.settle();
    let (old, keys) = Old::start(&hive, &program, OLD, &["--min-replicas-max-lag", "7"], 300);
    let writer = Writer::start(&hive, "while", &[old.addr]);
    succeeds(import(&hive, 1, &["start", &old.url()]));
    writer.wait_for(100);
    refused(import(&hive, 1, &["cutover", "--hold", "2"]), "leave out --hold");
    let busy = importer(&hive);
    hive.freeze(busy, Part::Redis).expect("freeze");
    refused(import(&hive, 1, &["cutover"]), "has not taken over");
    hive.thaw(busy, Part::Redis).expect("thaw");
    writer.wait_for(100);
    assert_eq!(setting(&old, "min-replicas-to-write"), "0");

    let ended = succeeds(import(&hive, 1, &["cutover"]));
    assert!(ended.contains("Writes were refused for"), "{ended}");
    let written = writer.stop();
    hive.settle_within(2 * SOON);
    assert_kept(&hive, 1, &[1, 2], &[keys, written.acked].concat());
    fill(&hive, 1, "new", 10, 1);
    let refusal = old.set("late").expect_err("it accepts no write").to_string();
    assert!(refusal.contains("read only"), "{refusal}");
    assert_eq!(setting(&old, "min-replicas-to-write"), "0", "it is as before");
}

#[test]
fn a_refused_command_does_not_stop_the_writers_of_a_server_before_6_2() {
    let Some(program) = binary(SERVER) else { return };
    loses_a_right(Some(&program), &[]);
}

#[test]
fn a_server_before_6_2_accepts_writes_again_if_the_importing_node_dies() {
    let Some(program) = binary(SERVER) else { return };
    dies_in_the_cutover(Some(&program));
}
