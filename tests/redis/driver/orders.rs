//! What orders do, and what abandoned ones leave behind.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use hive_election::{Id, Master, OrderError, RedisOrder, RedisRole, RedisView, Target};
use hive_redis::RedisSettings;

use crate::driver::support::room::{Relay, Room, settings, soon};
use crate::driver::support::servers;
use crate::driver::support::servers::{PATIENCE, Server, send, unused_address};
use crate::driver::{PROMOTE, is_up, master_of, system};

#[tokio::test]
async fn orders_go_to_the_run_that_is_meant() {
    let Some(binary) = system() else { return };
    let mut server = Server::fenced(&binary);
    let mut room = Room::at(server.addr);
    let old = room.up("the server", |_| true).await.run_id;
    room.redis.order(1, Target::Own, Id([9; 20]), PROMOTE);
    assert_eq!(room.done(1).await, Err(OrderError::OtherRun));
    server.kill();
    room.view(RedisView::Gone).await;
    room.redis.order(2, Target::Own, old, PROMOTE);
    assert_eq!(room.done(2).await, Err(OrderError::Gone));
    server.revive();
    room.redis.order(3, Target::Own, old, PROMOTE);
    assert_eq!(room.done(3).await, Err(OrderError::OtherRun));
    assert!(server.passport().parked(), "nothing was done");
}

#[tokio::test]
async fn a_blank_server_is_promoted_so_that_its_writes_count() {
    for (name, binary) in servers::all() {
        let server = Server::fenced(&binary);
        let mut room = Room::at(server.addr);
        let run_id = room.up("the server", |_| true).await.run_id;
        let asked = Instant::now();
        room.redis.order(1, Target::Own, run_id, RedisOrder::Promote { first: true });
        let passport = room.done(1).await.expect("it is promoted");
        // A backlog that does not come is waited for that long.
        assert!(asked.elapsed() < Duration::from_millis(500), "{name}: {:?}", asked.elapsed());
        assert_eq!((passport.role, passport.backlog), (RedisRole::Master, true), "{name}");
        server.ask(&["SET", "key", "value"]);
        let counted = server.passport();
        assert!(counted.offset > passport.offset, "{name}");
        assert_eq!(counted.replid, passport.replid, "{name}: the replid was final");

        room.redis.order(2, Target::Own, run_id, RedisOrder::Park);
        let parked = room.done(2).await.expect("it is parked");
        assert!(parked.parked() && parked.backlog && parked.keys == 1, "{name}");
        room.redis.order(3, Target::Own, run_id, PROMOTE);
        let again = room.done(3).await.expect("it is promoted again");
        assert_eq!(again.replid2, parked.replid, "{name}");
    }
}

#[tokio::test]
async fn a_master_with_keys_and_no_backlog_is_parked_with_a_backlog() {
    let Some(binary) = system() else { return };
    let server = Server::master(&binary);
    server.ask(&["SET", "key", "value"]);
    let mut room = Room::at(server.addr);
    let run_id = room.up("the master", |it| it.keys == 1 && !it.backlog).await.run_id;
    room.redis.order(1, Target::Own, run_id, RedisOrder::Park);
    let parked = room.done(1).await.expect("it is parked");
    assert!(parked.parked() && parked.backlog);
}

/// Clients may wait for the replicas of a new master.
#[tokio::test]
async fn a_link_to_a_new_master_is_seen_before_the_next_heartbeat() {
    let Some(binary) = system() else { return };
    let (master, server) = (Server::master(&binary), Server::fenced(&binary));
    let heartbeat = Duration::from_secs(3600);
    let mut room = Room::open(RedisSettings { heartbeat, ..settings(server.addr) });
    let run_id = room.up("the server", |_| true).await.run_id;
    room.redis.order(1, Target::Own, run_id, RedisOrder::Follow(master.addr));
    // It may be up before the order has ended, and is then reported only once.
    room.up("its link", |it| it.link_up).await;
}

/// The order left before the server stopped answering: the window is made wide by a server that
/// answers questions and holds back orders.
#[tokio::test]
async fn a_superseded_or_unanswered_promotion_never_has_effect() {
    let Some(binary) = system() else { return };
    for superseded in [true, false] {
        let server = Server::fenced(&binary);
        let relay = Relay::before(&server);
        let mut room = Room::at(relay.addr);
        let run_id = room.up("the server", |_| true).await.run_id;
        let mut client = server.client();
        room.redis.order(1, Target::Own, run_id, PROMOTE);
        // The relay has let the question through and stopped the server before the order.
        relay.stopped(&server).await;
        if superseded {
            room.redis.order(2, Target::Own, run_id, RedisOrder::Park);
            assert_eq!(room.done(2).await, Err(OrderError::Silent));
        } else {
            assert_eq!(room.done(1).await, Err(OrderError::Silent));
        }
        server.thaw();
        let back = room.up("the server is back", |_| true).await;
        assert!(back.parked(), "{back:?}");
        assert!(!back.replid2.is_none(), "the promotion was executed, and undone at once");
        send(&mut client, &["SET", "key", "value"]).expect_err("it takes no writes");
    }
}

#[tokio::test]
async fn a_fence_stands_on_a_stopped_master_and_works_when_it_wakes() {
    let Some(binary) = system() else { return };
    let (server, own) = (Server::master(&binary), Server::fenced(&binary));
    let winner = unused_address();
    let mut room = Room::at(own.addr);
    let master = master_of(&server);
    room.redis.watch(Some(master));
    room.watched("the master", is_up).await;
    server.freeze();
    room.watched("its silence", |view| *view == RedisView::Silent).await;
    room.redis.fence(master, winner);
    room.redis.watch(None);
    // Whoever dials it now is served after the fence.
    let addr = server.addr;
    let late = std::thread::spawn(move || {
        let mut late =
            std::net::TcpStream::connect((addr.ip, addr.port)).expect("the kernel takes it");
        late.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        late.write_all(b"SET key value\r\n").expect("the kernel takes it");
        let mut answer = [0; 9];
        late.read_exact(&mut answer).expect("an answer");
        answer
    });
    room.up("own views go on", |_| true).await;
    server.thaw();
    soon("the fence works", || (server.passport().upstream == Some(winner)).then_some(())).await;
    assert_eq!(&late.join().expect("a late client"), b"-READONLY");

    // Lifted, nothing holds it any more; standing, its connection is kept.
    let watchers =
        || format!("{:?}", server.ask(&["CLIENT", "LIST"])).contains("redis-hive-watch-");
    assert!(watchers());
    room.redis.lift_fence();
    soon("the fence's connection is closed", || (!watchers()).then_some(())).await;
}

#[tokio::test]
async fn no_fence_reaches_another_run() {
    let Some(binary) = system() else { return };
    let (server, own) = (Server::master(&binary), Server::fenced(&binary));
    let mut room = Room::at(own.addr);
    room.redis.watch(Some(master_of(&server)));
    let RedisView::Up(up) = room.watched("the master", is_up).await else { panic!() };
    room.redis.fence(Master { run_id: Id([7; 20]), ..master_of(&server) }, unused_address());
    for _ in 0..3 {
        let RedisView::Up(now) = room.watched("it goes on", |_| true).await else { panic!() };
        assert_eq!((now.run_id, now.role), (up.run_id, RedisRole::Master));
    }
    // And with its own run id it does.
    room.redis.fence(master_of(&server), unused_address());
    let replica = |view: &RedisView| matches!(view, RedisView::Up(it) if it.upstream.is_some());
    room.watched("the fence", replica).await;
}

/// The order waits for the answer to a question, which arrives during the suspension. A suspended process is a thread that
/// sleeps: all tasks of a room are on the thread of its test.
#[tokio::test]
async fn an_order_from_before_a_suspension_is_not_sent() {
    let Some(binary) = system() else { return };
    let (master, own) = (Server::master(&binary), Server::fenced(&binary));
    let mut room = Room::at(own.addr);
    room.up("the server", |_| true).await;
    room.redis.watch(Some(master_of(&master)));
    room.watched("the master", is_up).await;
    for (id, at, server, order) in
        [(1, Target::Own, &own, PROMOTE), (2, Target::Watched, &master, RedisOrder::Park)]
    {
        let before = server.passport();
        server.freeze();
        tokio::time::sleep(Duration::from_millis(500)).await;
        room.redis.order(id, at, before.run_id, order);
        tokio::time::sleep(Duration::from_millis(10)).await;
        server.thaw();
        std::thread::sleep(Duration::from_millis(1_500));
        assert_eq!(room.done(id).await, Err(OrderError::Silent));
        assert_eq!(server.passport().upstream, before.upstream, "{order:?}");
    }
}

/// The election lifts the fence in its first turn after the suspension. The task of the fence may run before.
#[tokio::test]
async fn a_fence_from_before_a_suspension_can_still_be_lifted() {
    let Some(binary) = system() else { return };
    let (server, own) = (Server::master(&binary), Server::fenced(&binary));
    server.ask(&["CONFIG", "SET", "lua-time-limit", "50"]);
    let mut room = Room::at(own.addr);
    let master = master_of(&server);
    room.redis.watch(Some(master));
    room.watched("the master", is_up).await;
    let mut client = server.client();
    let script = std::thread::spawn(move || {
        let _ = send(&mut client, &["EVAL", "while true do end", "0"]);
    });
    room.watched("its script", |view| *view == RedisView::Busy).await;
    room.redis.fence(master, unused_address());
    tokio::time::sleep(Duration::from_millis(100)).await;
    // What is about to be sent leaves before the suspension.
    for _ in 0..5 {
        tokio::task::yield_now().await;
    }
    server.ask(&["SCRIPT", "KILL"]);
    script.join().expect("the script ended");
    std::thread::sleep(Duration::from_millis(500));
    tokio::time::sleep(Duration::from_millis(10)).await;
    room.redis.lift_fence();
    assert_eq!(server.passport().role, RedisRole::Master);
}
