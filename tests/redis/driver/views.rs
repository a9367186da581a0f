//! What is seen of a Redis: the local one, the watched master, and a probed one.

use std::time::{Duration, Instant};

use hive_election::{
    Id, Input, Master, OrderError, Passport, RedisOrder, RedisRole, RedisView, Target,
};
use hive_redis::RedisSettings;

use crate::driver::access::locked_server;
use crate::driver::support::room::{Room, Stranger, settings};
use crate::driver::support::servers;
use crate::driver::support::servers::{Server, send, unused_address};
use crate::driver::{PROMOTE, is_up, master_of, system};

/// How many connections this server has accepted.
fn connections(server: &Server) -> u32 {
    server.field("total_connections_received").parse().expect("a number")
}

#[tokio::test]
async fn sees_a_server_go_and_another_run_come() {
    let Some(binary) = system() else { return };
    let mut server = Server::fenced(&binary);
    let mut room = Room::at(server.addr);
    let first = room.up("the first run", |_| true).await;
    room.sees_another_run(&mut server, &first).await;
}

#[tokio::test]
async fn sees_a_role_changed_by_hand_within_a_heartbeat() {
    let Some(binary) = system() else { return };
    let server = Server::fenced(&binary);
    let mut room = Room::at(server.addr);
    room.up("a parked replica", Passport::parked).await;
    server.ask(&["REPLICAOF", "NO", "ONE"]);
    room.up("a master", |it| it.role == RedisRole::Master).await;
}

#[tokio::test]
async fn sees_a_load_a_link_and_its_loss() {
    let Some(binary) = system() else { return };
    let mut master = Server::master(&binary);
    let replica = Server::fenced(&binary);
    servers::make_a_copy_slow(&master, &replica);
    let mut room = Room::at(replica.addr);
    let run_id = room.up("the replica", |_| true).await.run_id;
    room.redis.order(1, Target::Own, run_id, RedisOrder::Follow(master.addr));
    assert_eq!(room.done(1).await.expect("it follows").upstream, Some(master.addr));
    room.up("a load", |it| it.loading).await;
    // An order to a loading Redis is repeated until it is taken.
    room.redis.order(2, Target::Own, run_id, RedisOrder::Follow(master.addr));
    assert!(!room.done(2).await.expect("it follows").loading);
    room.up("the link", |it| it.link_up && it.keys == 100 && it.backlog).await;
    master.kill();
    room.up("the link's loss", |it| !it.link_up && it.keys == 100).await;
}

#[tokio::test]
async fn a_stopped_server_is_silent_and_not_gone() {
    let Some(binary) = system() else { return };
    let mut server = Server::fenced(&binary);
    let mut room = Room::at(server.addr);
    let run_id = room.up("the server", |_| true).await.run_id;
    server.freeze();
    room.view(RedisView::Silent).await;
    room.redis.order(1, Target::Own, run_id, PROMOTE);
    assert_eq!(room.done(1).await, Err(OrderError::Silent));
    room.view(RedisView::Silent).await;
    server.thaw();
    let back = room.up("the same run", |_| true).await;
    assert_eq!((back.run_id, back.role), (run_id, RedisRole::Replica), "the order was never sent");
    server.freeze();
    room.view(RedisView::Silent).await;
    server.kill();
    room.view(RedisView::Gone).await;
}

#[tokio::test]
async fn a_busy_server_is_busy_and_takes_its_order_when_it_can() {
    let Some(binary) = system() else { return };
    let server = Server::master(&binary);
    server.ask(&["CONFIG", "SET", "lua-time-limit", "50"]);
    let mut room = Room::at(server.addr);
    let run_id = room.up("the server", |_| true).await.run_id;
    let mut client = server.client();
    let script = std::thread::spawn(move || {
        let _ = send(&mut client, &["EVAL", "while true do end", "0"]);
    });
    room.view(RedisView::Busy).await;
    room.redis.order(1, Target::Own, run_id, RedisOrder::Follow(unused_address()));
    room.redis.order(2, Target::Own, run_id, RedisOrder::Park);
    for _ in 0..3 {
        room.view(RedisView::Busy).await;
    }
    server.ask(&["SCRIPT", "KILL"]);
    assert!(room.done(2).await.expect("it is parked").parked());
    script.join().expect("the script ended");
}

#[tokio::test]
async fn killed_connections_are_no_death() {
    let Some(binary) = system() else { return };
    let server = Server::fenced(&binary);
    let mut room = Room::at(server.addr);
    room.redis.watch(Some(master_of(&server)));
    room.watched("the watched one", is_up).await;
    let run_id = room.up("the server", |_| true).await.run_id;
    for _ in 0..5 {
        room.clear();
        server.ask(&["CLIENT", "KILL", "TYPE", "normal"]);
        for _ in 0..4 {
            let view = room
                .expect("a view", |input| match input {
                    Input::Redis(view) | Input::Watched { view, .. } => Some(*view),
                    _ => None,
                })
                .await;
            let RedisView::Up(passport) = view else { panic!("it said {view:?}") };
            assert_eq!(passport.run_id, run_id);
        }
    }
    let list = format!("{:?}", server.ask(&["CLIENT", "LIST"]));
    assert!(list.contains("name=redis-hive-test ") && list.contains("name=redis-hive-watch-test "));
}

#[tokio::test]
async fn watches_a_master_through_death_and_rebirth() {
    let Some(binary) = system() else { return };
    let (mut server, own) = (Server::master(&binary), Server::fenced(&binary));
    // A watched Redis is asked at every second heartbeat, so a death that is seen earlier was seen at once.
    let heartbeat = Duration::from_secs(1);
    let mut room = Room::open(RedisSettings { heartbeat, ..settings(own.addr) });
    let master = master_of(&server);
    room.redis.watch(Some(master));
    room.watched("the master", is_up).await;
    let dialled = connections(&server);
    room.redis.watch(Some(Master { root: Id([1; 20]), ..master }));
    room.watched("the same master", is_up).await;
    assert_eq!(connections(&server), dialled + 1, "only this test's question");
    room.clear();
    let killed = Instant::now();
    server.kill();
    room.watched("its death", |view| *view == RedisView::Gone).await;
    assert!(killed.elapsed() < heartbeat, "{:?}", killed.elapsed());
    server.revive();
    let back = room.watched("another run", is_up).await;
    assert!(matches!(back, RedisView::Up(it) if it.run_id != master.run_id));
}

#[tokio::test]
async fn probes_tell_what_is_at_an_address() {
    let Some(binary) = system() else { return };
    let own = Server::fenced(&binary);
    let mut room = Room::at(own.addr);
    room.up("the server", |_| true).await;

    room.reaches(own.addr).await;

    let nobody = unused_address();
    room.redis.probe(nobody);
    assert_eq!(room.probed(nobody).await, RedisView::Gone);

    let locked = locked_server(&binary);
    room.redis.probe(locked.addr);
    assert_eq!(room.probed(locked.addr).await, RedisView::Unfit);

    let frozen = Server::fenced(&binary);
    frozen.freeze();
    let asked = Instant::now();
    room.redis.probe(frozen.addr);
    assert_eq!(room.probed(frozen.addr).await, RedisView::Silent);
    assert!(asked.elapsed() < Duration::from_millis(900), "{:?}", asked.elapsed());

    let stranger = Stranger::speaking(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    room.redis.probe(stranger);
    assert_eq!(room.probed(stranger).await, RedisView::Unfit);

    // One that is watched is asked over the connection that is there.
    let watched = Server::master(&binary);
    room.redis.watch(Some(master_of(&watched)));
    room.watched("the master", is_up).await;
    let dialled = connections(&watched);
    room.reaches(watched.addr).await;
    assert_eq!(connections(&watched), dialled + 1, "only this test's question");
    watched.freeze();
    room.redis.probe(watched.addr);
    assert_eq!(room.probed(watched.addr).await, RedisView::Silent);
}
