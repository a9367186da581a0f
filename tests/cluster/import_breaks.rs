//! An import outlives the absence of the old server.

use std::time::Duration;

use hive_test_support::files::repo_root;
use hive_test_support::hive::SILENT_LOAD_REASON;
use hive_test_support::keys::{assert_has_keys, missing_keys_at};
use hive_test_support::prerequisites::skip;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

use super::old_server::{
    SOURCE_HOST, SourceServer, assert_refused, import_command, importing_node,
};
use super::restore::{
    assert_succeeds, cli_command, hive_with_rescue_dir, output_text, slow_down_loading,
    wait_for_loading_replica,
};

/// What `import status` prints, in one line.
macro_rules! shows {
    ($hive:expr, $text:expr) => {
        wait::until($text, || {
            let shown =
                output_text(&import_command(&$hive, 1, &["status"]).output().expect("the command"));
            shown.contains($text).then_some(shown)
        })
    };
}

/// The server dies, returns with an older copy of its data, and is imported with that.
#[test]
fn the_old_server_restarts() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let (mut old, mut keys) = SourceServer::start_default(&hive, &[], 500);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    redis::cmd("SAVE").exec(&mut old.connect()).expect("saved");
    old.process.kill();
    let output = shows!(hive, "has been away since");
    assert!(output.contains("a copy of its data"), "{output}");
    assert_refused(import_command(&hive, 1, &["cutover"]), "--force");
    old.restart();
    shows!(hive, "follows its writes");
    old.set("later").expect("a write");
    assert_succeeds(import_command(&hive, 1, &["cutover"]));
    hive.wait_until_stable_for(2 * TIMEOUT);
    keys.push("later".to_owned());
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// A server that has lost its data does not destroy the copy, also not when clients fill it again. With `--force` the hive takes
/// over that copy.
#[test]
fn the_old_server_returns_without_its_data() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let (mut old, keys) = SourceServer::start_default(&hive, &[], 500);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    old.process.kill();
    old.restart();
    shows!(hive, "it returned with 0 keys, and the copy has 500");
    let mut pipe = redis::pipe();
    (0..600).for_each(|n| _ = pipe.cmd("SET").arg(format!("new:{n}")).arg(n).ignore());
    pipe.exec(&mut old.connect()).expect("fill");
    assert_refused(import_command(&hive, 1, &["cutover"]), "has lost data");
    let text = assert_succeeds(import_command(&hive, 1, &["cutover", "--force", "--by", "ada"]));
    assert!(text.contains("took no part"), "{text}");
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
    assert_eq!(missing_keys_at(&hive, old.addr, &["new:1".to_owned()]), [""; 0], "it works on");
}

/// The server dies while the local Redis loads its data, for longer than a first connection may take. The copy is complete all
/// the same.
#[test]
fn the_old_server_is_lost_while_its_copy_is_loaded() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    if hive.is_too_old(SILENT_LOAD_REASON) {
        return;
    }
    let before = hive.wait_until_stable();
    let importing_host = 3 - before.master;
    slow_down_loading(&hive, &[importing_host]);
    let (mut old, keys) = SourceServer::start_default(&hive, &[], 6_000);
    let mut start = import_command(&hive, 1, &["start", &old.url()]).spawn().expect("the command");
    wait_for_loading_replica(&hive, &[importing_host]);
    old.process.kill();
    assert!(start.wait().expect("it ends").success(), "it has the copy");
    shows!(hive, "has a copy of its data");
    assert_succeeds(import_command(&hive, 1, &["cutover", "--force"]));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// The server restarts with older data, dies while that is copied, and returns without data. The local Redis still has the first
/// copy.
#[test]
fn the_old_server_returns_without_its_data_after_a_copy_that_broke_off() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    if hive.is_too_old("a copy that breaks off costs Redis its place in the earlier one") {
        return;
    }
    hive.wait_until_stable();
    // A copy takes a second.
    let slow = ["--repl-diskless-sync", "no", "--rdb-key-save-delay", "2000"];
    let (mut old, mut keys) = SourceServer::start_default(&hive, &slow, 500);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    let importing_host = importing_node(&hive);
    redis::cmd("SAVE").exec(&mut old.connect()).expect("saved");
    old.set("later").expect("a write");
    keys.push("later".to_owned());
    wait::until("the copy has it", || {
        missing_keys_at(&hive, hive.redis_addr(importing_host), &keys).is_empty()
    });
    old.process.kill();
    old.restart();
    wait::until("a new copy begins", || {
        (hive.info_field(importing_host, "master_sync_in_progress")? == "1").then_some(())
    });
    old.process.kill();
    old.delete_dump();
    old.restart();
    shows!(hive, "it returned with 0 keys, and the copy has 501");
    assert_succeeds(import_command(&hive, 1, &["cutover", "--force"]));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// Redis would discard its copy before it notices that it cannot read the new one.
#[test]
fn a_newer_old_server_does_not_destroy_the_copy() {
    let newer = repo_root().join("target/servers/redis-8.8");
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    if !newer.exists()
        || !hive.info_field(1, "redis_version").is_some_and(|it| it.starts_with("7.0"))
    {
        skip("it needs Redis 7.0 in the hive, and redis-8.8 from tests/servers");
        return;
    }
    hive.wait_until_stable();
    let (mut old, keys) = SourceServer::start_default(&hive, &[], 500);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    old.process.kill();
    let (newer, _) = SourceServer::start(&hive, &newer, SOURCE_HOST, &[], 600);
    shows!(hive, "use the same version in the hive");
    // Redis asks for data once a second.
    wait::holds_for("no copy is requested", Duration::from_secs(3), || {
        let stats: String = redis::cmd("INFO").query(&mut newer.connect()).expect("an answer");
        stats.contains("sync_full:0\r\n")
    });
    assert_succeeds(import_command(&hive, 1, &["cutover", "--force"]));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// The server is the write endpoint of another hive, whose master moves, and then dies.
#[test]
fn the_old_server_is_a_hive_that_changes_its_master() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let mut first = hive.second_hive();
    (1..=3).for_each(|host| first.start(host).expect("start a node"));
    let before = first.wait_until_stable();
    let endpoint = first.follower(before);
    let writer = Writer::start(&first, "first", &[first.write_addr(endpoint)]);
    writer.wait_for(200);
    let from = format!("redis://{}", first.write_addr(endpoint));
    assert_succeeds(import_command(&hive, 1, &["start", &from]));
    assert_succeeds(cli_command(&first, endpoint, &["switchover"]));
    writer.wait_for(200);
    shows!(hive, "follows its writes");
    let now = first.wait_until_stable();
    if now.master != endpoint {
        first.kill(now.master, NodePart::Both).expect("kill");
        writer.wait_for(200);
        shows!(hive, "follows its writes");
    }
    let written = writer.stop();
    let importing_host = importing_node(&hive);
    wait::until("the copy has all writes", || {
        missing_keys_at(&hive, hive.redis_addr(importing_host), &written.acked).is_empty()
    });
    assert_succeeds(import_command(&hive, 1, &["abort"]));
}
