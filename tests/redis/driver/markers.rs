//! What `--sync-replicas` needs from a Redis, and what it says if that is refused.

use hive_election::{Epoch, Input, Kept, KeptSync, Target};
use hive_redis::client::Access;
use hive_redis::refusal;
use secrecy::SecretString;

use crate::driver::support::room::{Room, settings};
use crate::driver::support::servers;
use crate::driver::support::servers::Server;

#[tokio::test]
async fn missing_rights_are_named_with_the_command_that_grants_them() {
    for (name, binary) in servers::all() {
        let server = Server::fenced(&binary);
        assert_eq!(refusal(&settings(server.addr)).await, None, "{name}");
        let rights = ["+@all", "-@pubsub"];
        server.ask(&[&["ACL", "SETUSER", "hive", "on", ">secret"][..], &rights].concat());
        let mut as_user = settings(server.addr);
        as_user.access = Access::fixed(Some("hive".into()), Some(SecretString::from("secret")));
        let why = refusal(&as_user).await.expect("it may not publish");
        let (_, grant) = why.split_once("Run on every Redis: ").expect("a command");
        server.ask(&grant.split(' ').collect::<Vec<_>>());
        assert_eq!(refusal(&as_user).await, None, "{name}: {grant}");
    }
}

/// The node states to others only what its Redis has.
#[tokio::test]
async fn the_core_is_told_what_the_redis_keeps() {
    let Some(binary) = servers::binary("redis-system") else { return };
    let server = Server::fenced(&binary);
    let mut room = Room::at(server.addr);
    let kept = |input: &Input| match input {
        Input::Kept { run_id, kept, own: true } => Some((*run_id, *kept)),
        _ => None,
    };
    let (run_id, first) = room.expect("what it keeps", kept).await;
    assert_eq!(first, None);
    let sync = Some(KeptSync { lost: false, alone: false, spared: 1, needed: 1 });
    let wish = Kept { epoch: Epoch(3), copy: None, next: None, sync };
    room.redis.keep(Target::Own, run_id, wish);
    assert_eq!(room.expect("it has it", kept).await, (run_id, Some(wish)));
}
