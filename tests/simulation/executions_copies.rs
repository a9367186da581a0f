//! Executions about copies that nobody could read, or compare, when a leader was elected.

use hive_election::{Input, NodeRole, RedisOrder};

use crate::redis::Link;
use crate::scenario::{A, B, C, execution, plain};
use crate::world::{Config, MS, SEC, World};

/// C is 50 acknowledged writes behind B when A dies. Returns with C connected again.
fn newest_at_b(w: &mut World, trouble: impl FnOnce(&mut World)) -> crate::history::Data {
    w.settled();
    // Replicas get a term one after the other, and until then a longer copy may have the older one.
    let term = |w: &World| Some(w.hosts[B].redis.kept?.copy?.term.number());
    w.expect(SEC, "B has stored the first term", |w| term(w) == Some(1));
    w.part(A, C, false, true);
    w.part(B, C, false, true);
    w.write_some(A, 50);
    w.expect(SEC, "B has all", |w| w.replicates(B, A));
    let kept = w.data(B);
    trouble(w);
    w.crash_both(A);
    w.mend();
    kept
}

#[test]
fn x50_the_newest_copy_hangs_while_its_master_dies() {
    execution(3, plain, |w| {
        let kept = newest_at_b(w, |w| {
            let span = w.rng.between(600, 3_000) * MS;
            w.freeze_redis(B, span);
        });
        w.expect(3 * SEC, "C leads meanwhile", |w| w.is_master(C));
        w.ends_with(12 * SEC, kept);
    });
}

#[test]
fn x50_the_newest_copy_is_busy_while_its_master_dies() {
    execution(3, plain, newest_is_busy);
}

pub fn newest_is_busy(w: &mut World) {
    let kept = newest_at_b(w, |w| {
        let span = w.rng.between(600, 3_000) * MS;
        w.busy_redis(B, span);
    });
    w.expect(3 * SEC, "C leads meanwhile", |w| w.is_master(C));
    w.ends_with(12 * SEC, kept);
}

#[test]
fn x50_the_sidecar_of_the_hanging_copy_restarts() {
    execution(3, plain, |w| {
        let kept = newest_at_b(w, |w| w.freeze_redis(B, 2 * SEC));
        w.moment(SEC);
        w.crash_hive(B);
        w.moment(SEC);
        w.start_hive(B);
        w.ends_with(12 * SEC, kept);
    });
}

#[test]
fn x50_the_redis_of_the_newest_copy_restarts_empty() {
    execution(3, plain, |w| {
        newest_at_b(w, |w| w.freeze_redis(B, 60 * SEC));
        let next = w.data(C);
        w.expect(3 * SEC, "C leads", |w| w.is_master(C));
        w.crash_redis(B);
        w.start_redis(B);
        // What is gone is not waited for.
        w.ends_with(5 * SEC, next);
        assert!(w.is_master(C));
    });
}

/// The old master hangs, is replaced and wakes: its copy is detached, then compared.
#[test]
fn x50_the_master_itself_hangs_with_writes_that_nobody_else_has() {
    execution(2, plain, |w| {
        w.settled();
        w.part(A, B, false, true);
        w.write_some(A, 20);
        let kept = w.data(A);
        w.freeze_redis(A, 8 * SEC);
        w.freeze_hive(A, 4 * SEC);
        w.expect(4 * SEC, "B leads", |w| w.is_master(B));
        w.mend();
        w.ends_with(15 * SEC, kept);
    });
}

fn slow_loads(config: &mut Config) {
    config.transfer = (50 * MS, 60 * MS);
    config.load = (2 * SEC, 2 * SEC);
}

/// As X38, and the hive beside the loading copy restarts: before the master dies, or after.
#[test]
fn x38_the_sidecar_of_the_loading_copy_restarts() {
    execution(3, slow_loads, |w| {
        const E: usize = C;
        w.settled_with(&[A, E]);
        w.freeze_hive(E, 3_600 * SEC);
        w.freeze_redis(E, 3_600 * SEC);
        w.run_for(2 * SEC);
        w.write_some(A, 300);
        w.start_both(B);
        w.expect(8 * SEC, "B loads", |w| w.hosts[B].redis.loading());
        let Link::Loading(sync) = w.hosts[B].redis.link else { unreachable!("B loads") };
        let first = w.rng.chance(1, 2);
        if first {
            w.crash_both(A);
        }
        w.crash_hive(B);
        w.moment(300 * MS);
        w.start_hive(B);
        if !first {
            w.moment(500 * MS);
            w.crash_both(A);
        }
        w.thaw_hive(E);
        w.thaw_redis(E);
        w.ends_with(12 * SEC, sync.data);
    });
}

fn two_of_three(config: &mut Config) {
    config.quorum = 2;
}

/// A replica's node led for a moment, because the sidecar of the master restarted, and gave the leadership back. Then it
/// is cut off, and the master restarts empty at the same address.
#[test]
fn x92_an_acting_leader_does_not_give_its_copy_to_an_empty_master() {
    execution(3, two_of_three, |w| {
        w.hosts[C].witness = true;
        w.settled_together();
        w.write_some(A, 30);
        w.crash_hive(A);
        w.expect(5 * SEC, "B leads for A", |w| w.role(B) == Some(NodeRole::Leader));
        w.start_hive(A);
        w.expect(8 * SEC, "A leads again", |w| w.agreed() == Some(A) && w.equal());
        let kept = w.data(B);
        w.isolate(B, true, true);
        w.crash_both(A);
        w.start_both(A);
        w.expect(25 * SEC, "A leads without data", |w| w.role(A) == Some(NodeRole::Leader));
        w.moment(2 * SEC);
        w.mend();
        w.ends_with(15 * SEC, kept);
    });
}

/// B restarts and reads an old file from its disk while the master dies.
#[test]
fn x93_no_election_waits_for_a_file_from_the_own_disk() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 30);
        w.expect(SEC, "C has all", |w| w.replicates(C, A));
        let kept = w.data(C);
        w.restart_from_disk(B, 15 * SEC);
        w.moment(SEC);
        w.crash_both(A);
        w.expect(2 * SEC, "C leads", |w| w.role(C) == Some(NodeRole::Leader));
        w.ends_with(25 * SEC, kept);
    });
}

/// The master itself restarts that way.
#[test]
fn x93_nor_for_that_of_the_old_master() {
    execution(3, two_of_three, |w| {
        w.settled_together();
        w.write_some(A, 30);
        w.expect(SEC, "both have all", World::equal);
        let kept = w.data(B);
        w.restart_from_disk(A, 15 * SEC);
        w.expect(3 * SEC, "another node leads", |w| {
            [B, C].into_iter().any(|host| w.role(host) == Some(NodeRole::Leader))
        });
        w.ends_with(25 * SEC, kept);
    });
}

/// All servers return after a power cut, seconds apart, with files of different age. The newest has the fewest keys.
#[test]
fn x104_the_newest_file_wins_when_all_servers_return() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 30);
        let old = w.hosts[A].redis.clone();
        w.expire(A, 20);
        w.write_some(A, 5);
        w.expect(SEC, "B has all", |w| w.replicates(B, A));
        let new = w.hosts[B].redis.clone();
        (A..=C).for_each(|host| w.crash_both(host));
        w.moment(SEC);
        for (host, file) in [(C, &old), (A, &old), (B, &new)] {
            w.moment(4 * SEC);
            w.start_from_file(host, file);
        }
        w.ends_with(15 * SEC, new.data);
    });
}

/// Some servers have lost their disk, and rank first otherwise.
#[test]
fn x104_a_file_wins_over_none() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 30);
        w.expect(SEC, "B has all", |w| w.replicates(B, A));
        let kept = w.hosts[B].redis.clone();
        (A..=C).for_each(|host| w.crash_both(host));
        w.moment(SEC);
        w.start_both(A);
        w.start_from_file(B, &kept);
        w.start_both(C);
        w.ends_with(15 * SEC, kept.data);
    });
}

/// A reading of the master reaches the leader after the report of a replica that was read later.
#[test]
fn x116_a_detached_replica_is_not_ahead_of_its_master() {
    execution(3, plain, |w| {
        w.settled();
        w.moment(SEC);
        let late = Input::Redis(w.look(A, w.redis_addr(A)));
        w.input(80 * MS, A, w.running(A).life, late);
        w.write_some(A, 3);
        w.expect(10 * MS, "B has all", |w| w.replicates(B, A));
        w.part(A, B, false, true);
        w.meddle(B, RedisOrder::Park);
        w.always(SEC, "A leads", |w| w.role(A) == Some(NodeRole::Leader));
        w.mend();
        w.ends_with(5 * SEC, w.data(A));
    });
}

/// The read endpoint would take the copy for one that is in sync.
#[test]
fn an_answer_from_before_a_suspension_is_not_taken_for_a_new_one() {
    execution(3, plain, |w| {
        w.settled();
        let waiting = Input::Redis(w.look(B, w.redis_addr(B)));
        w.freeze_hive(B, 3 * SEC);
        w.freeze_redis(B, 4 * SEC);
        w.input(SEC, B, w.running(B).life, waiting);
        w.run_for(3 * SEC + 100 * MS);
        assert_eq!(w.running(B).core.answered(), None);
        w.expect(3 * SEC, "its Redis answers", |w| w.running(B).core.answered().is_some());
    });
}

/// The last reading of its sidecar shows an empty Redis.
#[test]
fn x118_a_replica_hangs_as_soon_as_it_has_its_first_copy() {
    execution(2, plain, |w| {
        w.settled();
        w.write_some(A, 30);
        let kept = w.data(A);
        w.crash_redis(B);
        w.start_redis(B);
        w.expect(5 * SEC, "B has the data", |w| w.data(B) == kept && w.replicates(B, A));
        w.busy_redis(B, 4 * SEC);
        w.crash_both(A);
        w.moment(SEC);
        w.start_both(A);
        w.ends_with(10 * SEC, kept);
    });
}
