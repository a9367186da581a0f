//! What is reported about the settings of a Redis ends when it is no longer true.

use hive_election::Target;
use hive_redis::Facts;
use hive_status::problem::Code;

use crate::driver::support::room::Room;
use crate::driver::support::servers::{BOOT_FLAGS, Server};
use crate::driver::system;

fn has(facts: &Facts, code: Code) -> bool {
    facts.warnings.iter().any(|problem| problem.code == code)
}

/// Flags that were missing at the start are still reported: they will be missing again.
#[tokio::test]
async fn a_corrected_setting_is_no_problem_any_more() {
    let Some(binary) = system() else { return };
    let server = Server::start(&binary, &[&BOOT_FLAGS[..], &["--save", "3600 1"]].concat());
    let room = Room::at(server.addr);
    let found = room.facts("it saves to disk", |facts| has(facts, Code::Persistent)).await;
    server.ask(&["CONFIG", "SET", "save", ""]);
    let now = room.facts("it saves nothing", |facts| !has(facts, Code::Persistent)).await;
    assert!(!now.persistent && now.warnings.is_empty(), "{now:?}");
    assert_eq!(now.missing_flags, found.missing_flags);
}

#[tokio::test]
async fn a_right_that_was_granted_is_no_problem_any_more() {
    let Some(binary) = system() else { return };
    let server = Server::fenced(&binary);
    let mut room = Room::at(server.addr);
    let run_id = room.up("the server", |_| true).await.run_id;
    room.facts("its settings are checked", |facts| facts.run_id.is_some()).await;
    server.ask(&["ACL", "SETUSER", "default", "-config|set"]);
    room.redis.min_replicas(Target::Own, run_id, 1);
    room.facts("the refusal", |facts| has(facts, Code::SettingRefused)).await;
    server.ask(&["ACL", "SETUSER", "default", "+config|set"]);
    room.redis.min_replicas(Target::Own, run_id, 0);
    room.facts("it is accepted", |facts| !has(facts, Code::SettingRefused)).await;
}
