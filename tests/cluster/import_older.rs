//! Importing from a Redis that is older than those of a hive may be: Redis 6.0.

use hive_test_support::keys::{assert_has_keys, write_keys};
use hive_test_support::prerequisites::find_server;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

use super::import::{run_importer_crash_in_cutover, run_source_revokes_permission};
use super::old_server::{
    SOURCE_HOST, SourceServer, assert_refused, import_command, importing_node,
};
use super::restore::{assert_succeeds, hive_with_rescue_dir};

const OLD_SERVER_NAME: &str = "redis-6.0";

fn config_get(old: &SourceServer, name: &str) -> String {
    let mut query = redis::cmd("CONFIG");
    let found: Vec<String> =
        query.arg("GET").arg(name).query(&mut old.connect()).expect("the setting");
    found.into_iter().nth(1).unwrap_or_default()
}

/// Its writers get errors for a moment instead of waiting, and nothing acknowledged is missing. After a cutover that fails it
/// works as before.
#[test]
fn a_server_before_6_2_is_imported_while_clients_write() {
    let Some(program) = find_server(OLD_SERVER_NAME) else { return };
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let (old, keys) =
        SourceServer::start(&hive, &program, SOURCE_HOST, &["--min-replicas-max-lag", "7"], 300);
    let writer = Writer::start(&hive, "while", &[old.addr]);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    writer.wait_for(100);
    assert_refused(import_command(&hive, 1, &["cutover", "--hold", "2"]), "leave out --hold");
    let importing_host = importing_node(&hive);
    hive.freeze(importing_host, NodePart::Redis).expect("freeze");
    assert_refused(import_command(&hive, 1, &["cutover"]), "has not taken over");
    hive.thaw(importing_host, NodePart::Redis).expect("thaw");
    writer.wait_for(100);
    assert_eq!(config_get(&old, "min-replicas-to-write"), "0");

    let ended = assert_succeeds(import_command(&hive, 1, &["cutover"]));
    assert!(ended.contains("Writes were refused for"), "{ended}");
    let written = writer.stop();
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &[keys, written.acked].concat());
    write_keys(&hive, 1, "new", 10, 1);
    let refusal = old.set("late").expect_err("it accepts no write").to_string();
    assert!(refusal.contains("read only"), "{refusal}");
    assert_eq!(config_get(&old, "min-replicas-to-write"), "0", "it is as before");
}

#[test]
fn a_refused_command_does_not_stop_the_writers_of_a_server_before_6_2() {
    let Some(program) = find_server(OLD_SERVER_NAME) else { return };
    run_source_revokes_permission(Some(&program), &[]);
}

#[test]
fn a_server_before_6_2_accepts_writes_again_if_the_importing_node_dies() {
    let Some(program) = find_server(OLD_SERVER_NAME) else { return };
    run_importer_crash_in_cutover(Some(&program));
}
