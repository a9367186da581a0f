//! What the election keeps in a Redis is there for the next sidecar, and gone with the process.

use hive_election::{Epoch, Input, Kept, KeptCopy, RedisOrder, RunId, Target, Term};

use crate::driver::support::room::{Room, soon};
use crate::driver::support::servers;
use crate::driver::support::servers::Server;

async fn read(room: &mut Room) -> (RunId, Option<Kept>) {
    room.expect("what it keeps", |input| match input {
        Input::Kept { run_id, kept, own: true } => Some((*run_id, *kept)),
        _ => None,
    })
    .await
}

fn text(server: &Server) -> String {
    let settings = server.ask(&["CONFIG", "GET", "cluster-announce-*"]);
    redis::from_redis_value::<Vec<String>>(settings).expect("names and values").concat()
}

#[tokio::test]
async fn a_sidecar_that_restarts_finds_what_the_last_one_kept() {
    for (name, binary) in servers::all() {
        let mut server = Server::fenced(&binary);
        let mut room = Room::at(server.addr);
        let (run_id, kept) = read(&mut room).await;
        assert_eq!(kept, None, "{name}");
        let replid = server.passport().replid;
        let copy = KeptCopy { replid, term: Term::of(6), root: Some(run_id) };
        let next = KeptCopy { replid: run_id, term: Term::of(5), root: Some(replid) };
        let kept = Kept { epoch: Epoch(7), copy: Some(copy), next: Some(next), sync: None };
        room.redis.keep(Target::Own, run_id, kept);
        soon("it is kept", || text(&server).contains("epoch-7").then_some(())).await;

        // It stays through what happens to the copy.
        room.redis.order(1, Target::Own, run_id, RedisOrder::Promote { first: true });
        room.done(1).await.expect("it is promoted");
        server.ask(&["FLUSHALL"]);
        drop(room);
        let mut room = Room::at(server.addr);
        assert_eq!(read(&mut room).await, (run_id, Some(kept)), "{name}");

        server.kill();
        server.revive();
        let (other, kept) = read(&mut room).await;
        assert!(other != run_id && kept.is_none(), "{name}: {kept:?}");
    }
}

/// An ACL user without `CONFIG`: everything else works.
#[tokio::test]
async fn a_redis_that_keeps_nothing_is_used_all_the_same() {
    let Some(binary) = servers::binary("redis-system") else { return };
    let server = Server::fenced(&binary);
    server.ask(&["ACL", "SETUSER", "default", "-config"]);
    let mut room = Room::at(server.addr);
    let (run_id, kept) = read(&mut room).await;
    assert_eq!(kept, None);
    room.redis.keep(
        Target::Own,
        run_id,
        Kept { epoch: Epoch(7), copy: None, next: None, sync: None },
    );
    room.redis.order(1, Target::Own, run_id, RedisOrder::Promote { first: true });
    room.done(1).await.expect("it is promoted");
}
