//! The model Redis behaves as real ones were seen to (LIBRARIES, ELECTION 2).

use hive_election::RedisAddr;

use crate::history::WriteHistory;
use crate::redis::{BACKLOG_BYTES, FullSync, PsyncReply, ReplicaLink, SimRedis};
use crate::rng::Rng;

fn addr(last: u8) -> RedisAddr {
    RedisAddr::new([10, 0, 0, last].into(), 6379)
}

/// A master with a backlog and a replica that has everything.
fn master_and_replica(rng: &mut Rng, history: &mut WriteHistory) -> (SimRedis, SimRedis) {
    let mut master = SimRedis::boot(1, rng);
    master.promote(rng);
    master.open_backlog(rng);
    master.data = history.new_lineage();
    write(&mut master, history);
    let mut replica = SimRedis::boot(1, rng);
    replica.follow(addr(1));
    full_sync(&mut replica, &master);
    (master, replica)
}

fn write(master: &mut SimRedis, history: &mut WriteHistory) {
    history.write(&mut master.data);
    master.advance_offset(100);
}

fn full_sync(replica: &mut SimRedis, master: &SimRedis) {
    let sync = FullSync {
        from: (0, 1),
        replid: master.replid,
        offset: master.offset,
        data: master.data,
        started_at: 0,
        ends_at: 0,
    };
    replica.start_transfer(sync);
    replica.start_load(sync);
    replica.finish_load(sync, true);
}

#[test]
fn a_boot_fenced_redis_is_empty_and_refuses_psync() {
    let mut rng = Rng::new(1);
    let (fresh, other) = (SimRedis::boot(1, &mut rng), SimRedis::boot(1, &mut rng));
    let info = fresh.replication_info(0, 0);
    assert!(info.is_detached() && !info.has_backlog && !fresh.is_complete());
    assert_eq!(fresh.psync_reply(&other), PsyncReply::Refused, "-NOMASTERLINK");
}

#[test]
fn writes_count_only_once_a_backlog_exists_and_its_making_changes_the_replid() {
    let (mut rng, mut history) = (Rng::new(2), WriteHistory::new());
    let mut master = SimRedis::boot(1, &mut rng);
    master.promote(&mut rng);
    write(&mut master, &mut history);
    assert_eq!((master.offset, master.data.keys()), (0, 1));
    let before = master.replid;
    master.open_backlog(&mut rng);
    assert_ne!(master.replid, before);
    assert!(master.replid2.is_none());
    write(&mut master, &mut history);
    assert_eq!(master.offset, 100);
}

#[test]
fn detaching_keeps_the_data_and_the_next_resync_is_partial() {
    let (mut rng, mut history) = (Rng::new(3), WriteHistory::new());
    let (mut master, mut replica) = master_and_replica(&mut rng, &mut history);
    let before = (replica.replid, replica.offset, replica.data);
    replica.follow(RedisAddr::DETACHED);
    assert!(replica.is_complete() && !replica.replication_info(0, 0).link_up);
    assert_eq!((replica.replid, replica.offset, replica.data), before);
    write(&mut master, &mut history);
    assert_eq!(master.psync_reply(&replica), PsyncReply::Partial);
    assert_eq!(replica.psync_reply(&master), PsyncReply::Refused, "parked: nobody copies from it");
}

#[test]
fn the_second_id_holds_up_to_the_fork_and_not_beyond() {
    let (mut rng, mut history) = (Rng::new(4), WriteHistory::new());
    let (mut old, mut successor) = master_and_replica(&mut rng, &mut history);
    let mut sibling = successor.clone();
    sibling.drop_link();
    successor.promote(&mut rng);
    assert_eq!(successor.replid2, old.replid);
    assert_eq!(successor.psync_reply(&sibling), PsyncReply::Partial, "equal at the fork");
    write(&mut old, &mut history);
    old.follow(addr(2));
    assert_eq!(successor.psync_reply(&old), PsyncReply::Full, "it wrote after the fork");
    successor.start_load(FullSync {
        from: (0, 1),
        replid: old.replid,
        offset: 0,
        data: old.data,
        started_at: 0,
        ends_at: 9,
    });
    assert_eq!(successor.psync_reply(&sibling), PsyncReply::Refused, "-LOADING");
}

#[test]
fn an_aborted_transfer_keeps_the_data_and_forgets_the_cached_master() {
    let (mut rng, mut history) = (Rng::new(5), WriteHistory::new());
    let (master, mut replica) = master_and_replica(&mut rng, &mut history);
    let expected = replica.data;
    let sync = FullSync {
        from: (0, 1),
        replid: master.replid,
        offset: master.offset,
        data: master.data,
        started_at: 0,
        ends_at: 9,
    };
    replica.start_transfer(sync);
    replica.drop_link();
    assert_eq!(replica.data, expected);
    assert!(replica.is_complete());
    assert_eq!(master.psync_reply(&replica), PsyncReply::Full);
}

#[test]
fn a_load_outlives_its_master_and_a_backlog_has_an_end() {
    let (mut rng, mut history) = (Rng::new(6), WriteHistory::new());
    let (mut master, mut replica) = master_and_replica(&mut rng, &mut history);
    let sync = FullSync {
        from: (0, 1),
        replid: master.replid,
        offset: master.offset,
        data: master.data,
        started_at: 5,
        ends_at: 9,
    };
    replica.start_transfer(sync);
    replica.start_load(sync);
    replica.drop_link();
    assert!(replica.is_loading() && !replica.is_complete());
    assert!(
        replica.replication_info(8, 0).loaded_bytes > replica.replication_info(6, 0).loaded_bytes
    );
    replica.finish_load(sync, false);
    assert!(replica.is_complete() && replica.link == ReplicaLink::Down);
    master.advance_offset(BACKLOG_BYTES + 1);
    assert_eq!(master.psync_reply(&replica), PsyncReply::Full);
}
