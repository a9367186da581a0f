//! Settings that clients make at run time on the master are at every Redis that may be the next one.

use std::path::Path;
use std::time::Duration;

use hive_election::{RedisAddr, RedisOrder, RunId, Target};

use crate::driver::support::room::{Room, soon};
use crate::driver::support::servers;
use crate::driver::support::servers::Server;

const EVENTS: &str = "notify-keyspace-events";
fn get(server: &Server, name: &str) -> String {
    match server.ask(&["CONFIG", "GET", name]) {
        redis::Value::Array(pair) => redis::from_redis_value(pair[1].clone()).expect("text"),
        other => panic!("CONFIG GET answered {other:?}"),
    }
}

fn set(server: &Server, name: &str, value: &str) {
    server.ask(&["CONFIG", "SET", name, value]);
}

fn at(server: &Server) -> (RedisAddr, RunId) {
    (server.addr, server.passport().run_id)
}

/// A master with its sidecar's room, which was started as it is, and a replica of it.
async fn pair(binary: &Path) -> (Server, Room, RunId, Server) {
    let (master, replica) = (Server::fenced(binary), Server::fenced(binary));
    let mut room = Room::at(master.addr);
    let run_id = room.up("the master", |_| true).await.run_id;
    room.redis.order(1, Target::Own, run_id, RedisOrder::Promote { first: true });
    room.done(1).await.expect("it is promoted");
    replica.follow(&master);
    room.redis.successors(&[at(&replica), at(&master)]);
    (master, room, run_id, replica)
}

async fn carried(server: &Server, name: &str, value: &str) {
    soon(&format!("{name} is '{value}'"), || (get(server, name) == value).then_some(())).await;
}

#[tokio::test]
async fn what_is_set_and_set_back_is_at_every_successor() {
    for (name, binary) in servers::all() {
        let (master, room, _, replica) = pair(&binary).await;
        let policy = get(&replica, "maxmemory-policy");
        set(&replica, "slowlog-max-len", "77");
        set(&master, EVENTS, "gxE");
        let written = get(&master, EVENTS);
        carried(&replica, EVENTS, &written).await;

        // One that comes later, with a restart in between.
        let mut late = Server::fenced(&binary);
        late.follow(&master);
        room.redis.successors(&[at(&late), at(&replica)]);
        carried(&late, EVENTS, &written).await;
        late.kill();
        late.revive();
        assert_eq!(get(&late, EVENTS), "");
        late.follow(&master);
        room.redis.successors(&[at(&late), at(&replica)]);
        carried(&late, EVENTS, &written).await;

        set(&master, EVENTS, "");
        carried(&replica, EVENTS, "").await;
        carried(&late, EVENTS, "").await;
        // What nobody has set at run time stays what the configuration of each says.
        assert_eq!(get(&replica, "slowlog-max-len"), "77", "{name}");
        assert_eq!(get(&replica, "maxmemory-policy"), policy, "{name}");
    }
}

/// Before a planned change goes on, the next master has what was set a moment ago.
#[tokio::test]
async fn a_planned_change_waits_for_what_was_set_last() {
    for (name, binary) in servers::all() {
        let (master, mut room, run_id, replica) = pair(&binary).await;
        // A replica that does not answer within 100 ms is not waited for, and on a busy machine it may not. Without the
        // wait, only a read of the settings copies them, once a second.
        let mut in_time = 0;
        for id in 10..20 {
            tokio::time::sleep(Duration::from_millis(30)).await;
            let value = (id * 10).to_string();
            set(&master, "slowlog-max-len", &value);
            room.redis.order(id, Target::Own, run_id, RedisOrder::PauseWrites { ms: 500 });
            room.done(id).await.expect("writes are paused");
            in_time += u32::from(get(&replica, "slowlog-max-len") == value);
            if in_time == 3 {
                break;
            }
        }
        assert_eq!(in_time, 3, "{name}: in time");
    }
}

#[tokio::test]
async fn a_redis_that_restarts_beside_its_sidecar_gets_back_what_was_set() {
    let Some(binary) = crate::driver::system() else { return };
    let (mut master, mut room, first, replica) = pair(&binary).await;
    set(&master, EVENTS, "KEA");
    let written = get(&master, EVENTS);
    carried(&replica, EVENTS, &written).await;
    master.kill();
    master.revive();
    room.up("the next run", |it| it.run_id != first).await;
    carried(&master, EVENTS, &written).await;
}

/// What has a meaning on every server is copied, and all else that clients may have relied on is reported.
#[tokio::test]
async fn no_setting_is_lost_in_silence() {
    const BUFFERS: &str = "client-output-buffer-limit";
    for name in ["redis-6.2", "valkey-9.1"] {
        let Some(binary) = servers::binary(name) else { continue };
        let (master, room, _, replica) = pair(&binary).await;
        set(&master, EVENTS, "KEA");
        let written = get(&master, EVENTS);
        carried(&replica, EVENTS, &written).await;
        set(&replica, BUFFERS, "replica 300000000 0 0");
        set(&master, BUFFERS, "pubsub 0 0 0");
        carried(&replica, BUFFERS, "normal 0 0 0 slave 300000000 0 0 pubsub 0 0 0").await;
        set(&master, "hz", "20");
        set(&master, "repl-timeout", "70");
        let missing = "missing on the next master: hz";
        reported(&room, &[missing]).await;
        assert_eq!(get(&replica, "hz"), "10", "{name}");
    }
}

/// Users are not copied: that would bring back those that were removed on purpose. Differences are reported by the master of
/// the moment, until there are none.
#[tokio::test]
async fn users_and_limits_of_one_server_are_reported_and_stay() {
    let Some(binary) = crate::driver::system() else { return };
    let (master, mut room, run_id, replica) = pair(&binary).await;
    carried(&replica, EVENTS, "").await;
    // The first look has shown how it was started.
    set(&master, EVENTS, "KEA");
    let written = get(&master, EVENTS);
    carried(&replica, EVENTS, &written).await;
    set(&master, "maxmemory", "1000000000");
    master.ask(&["ACL", "SETUSER", "bob", "on", "nopass", "+get"]);
    replica.ask(&["ACL", "SETUSER", "eve", "on", "nopass", "+get"]);
    reported(&room, &["next master: maxmemory", "bob is missing there, eve exists only there"])
        .await;
    assert_eq!(get(&replica, "maxmemory"), "0");
    assert!(!format!("{:?}", replica.ask(&["ACL", "USERS"])).contains("bob"));

    replica.ask(&["ACL", "DELUSER", "eve"]);
    replica.ask(&["ACL", "SETUSER", "bob", "on", "nopass", "+set"]);
    reported(&room, &["maxmemory", "bob has other rules or passwords there"]).await;

    // After a change of the master it has no say any more.
    replica.ask(&["REPLICAOF", "NO", "ONE"]);
    room.redis.order(2, Target::Own, run_id, RedisOrder::Follow(replica.addr));
    room.done(2).await.expect("it follows");
    reported(&room, &[]).await;
}

/// Waits until the problems of the local Redis are these, each with these words.
async fn reported(room: &Room, words: &[&str]) {
    let told = |facts: &hive_redis::Facts| {
        let found = facts.problems.iter().zip(words);
        facts.problems.len() == words.len()
            && found.into_iter().all(|(problem, words)| problem.contains(words))
    };
    let mut facts = room.redis.facts();
    let limit = Duration::from_secs(60);
    let found = tokio::time::timeout(limit, facts.wait_for(told)).await.map(|it| it.is_ok());
    assert_eq!(found, Ok(true), "{words:?}: {:?}", room.redis.facts().borrow().problems);
}
