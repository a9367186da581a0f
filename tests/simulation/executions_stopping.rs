//! Executions of ELECTION 9 about pods that stop, and others that take their place.

use hive_election::NodeRole;

use crate::executions_planned::busy;
use crate::scenario::{A, B, C, execution, plain};
use crate::world::{Config, MS, SEC, World};

#[test]
fn a_leader_that_stops_hands_over() {
    execution(3, busy, |w| {
        w.settled();
        w.start_writers();
        w.moment(SEC);
        let syncs = w.checks.full_syncs;
        w.clients.longest_gap = 0;
        w.retire(A);
        w.expect(5 * SEC, "A is gone", |w| w.hosts[A].gone);
        w.expect(2 * SEC, "another one leads", |w| w.agreed().is_some());
        let gap = w.clients.longest_gap / MS;
        assert!(gap <= 60, "a pause of {gap} ms");
        assert_eq!(w.checks.full_syncs, syncs, "every resync is partial");
        w.ends_whole(3 * SEC);
    });
}

#[test]
fn x30_the_last_copy_stays_through_a_first_sync_of_a_minute() {
    let tune = |c: &mut Config| c.transfer = (60 * SEC, 60 * SEC);
    execution(1, tune, |w| {
        w.settled_with(&[A]);
        w.write_some(A, 30);
        w.start_writers();
        let wait = w.rng.between(0, 3 * SEC);
        let new = w.replace(A, wait).expect("there is room");
        let copied = |w: &World| w.hosts[new].redis.complete();
        w.always(70 * SEC, "the last copy stays", |w| copied(w) || w.is_master(A));
        assert!(copied(w), "it was copied");
        w.expect(15 * SEC, "the new one leads", |w| w.agreed() == Some(new) && w.hosts[A].gone);
        w.ends_whole(3 * SEC);
    });
}

#[test]
fn x30_all_pods_are_replaced_one_after_another() {
    let tune = |c: &mut Config| {
        c.transfer = (20 * MS, 4 * SEC);
        c.load = (20 * MS, 2 * SEC);
    };
    execution(3, tune, |w| {
        w.settled();
        w.start_writers();
        for old in [A, B, C] {
            let wait = if w.rng.chance(1, 2) { 0 } else { w.rng.between(0, 8 * SEC) };
            w.replace(old, wait).expect("there is room");
            w.moment(2 * SEC);
        }
        w.expect(30 * SEC, "the old ones are gone", |w| (A..=C).all(|old| w.hosts[old].gone));
        w.ends_whole(10 * SEC);
    });
}

#[test]
fn x30_new_pods_of_another_name_do_not_lead_beside_the_last_copy() {
    execution(1, plain, |w| {
        w.settled_with(&[A]);
        w.write_some(A, 30);
        let new = w.new_stranger_pod();
        w.moment(3 * SEC);
        let kept = w.data(A);
        w.retire(A);
        w.always(58 * SEC, "the last copy stays, nothing blank leads", |w| {
            w.hosts[A].redis.alive && !w.is_master(new)
        });
        assert_eq!(w.data(A), kept);
    });
}

/// Clients have left after this time, as in a real pod.
fn real_drain(config: &mut Config) {
    config.drain = (5 * SEC, 15 * SEC);
}

/// Two pods: one is being deleted and may end, because the other one has the data. Then the other one dies.
fn last_copy_appears(w: &mut World, deleted: usize, trouble: impl FnOnce(&mut World)) {
    w.settled();
    w.start_writers();
    w.moment(SEC);
    w.retire(deleted);
    w.expect(2 * SEC, "it may end", |w| w.is_leaving(deleted));
    trouble(w);
    w.moment(3 * SEC);
    w.power_off(A + B - deleted);
    w.expect(25 * SEC, "it leads", |w| w.agreed() == Some(deleted));
    w.write_some(deleted, 10);
    let kept = w.data(deleted);
    w.always(30 * SEC, "it stays", |w| w.is_master(deleted));
    let new = w.new_pod().expect("there is room");
    w.expect(25 * SEC, "the new one leads", |w| w.agreed() == Some(new) && w.hosts[deleted].gone);
    w.ends_with(3 * SEC, kept);
}

#[test]
fn x99_the_master_dies_while_its_replica_is_about_to_end() {
    execution(2, real_drain, |w| last_copy_appears(w, B, |_| {}));
}

#[test]
fn x99_the_new_master_dies_while_the_old_one_is_about_to_end() {
    execution(2, real_drain, |w| last_copy_appears(w, A, |_| {}));
}

/// What the sidecar knew before it slept says nothing about now.
#[test]
fn x99_the_sidecar_sleeps_until_it_is_about_to_end() {
    execution(2, real_drain, |w| last_copy_appears(w, B, |w| w.freeze_hive(B, 16 * SEC)));
}

/// The old master slept meanwhile. When it wakes, it still says that its copy is in sync, and the quorum has to wait before it
/// elects a leader.
#[test]
fn x105_the_only_other_copy_is_that_of_a_master_that_slept() {
    let tune = |c: &mut Config| {
        c.quorum = 2;
        c.drain = (0, 300 * MS);
    };
    execution(3, tune, |w| {
        (A..=C).for_each(|host| w.start_both(host));
        w.expect(20 * SEC, "all follow", |w| w.agreed().is_some() && w.equal());
        let old = w.agreed().expect("they agree");
        let nap = w.rng.between(4 * SEC, 8 * SEC);
        w.freeze_hive(old, nap);
        w.freeze_redis(old, nap);
        let mut rest: Vec<usize> = (A..=C).filter(|host| *host != old).collect();
        w.expect(5 * SEC, "another one leads", |w| rest.iter().any(|host| w.is_master(*host)));
        rest.sort_by_key(|host| !w.is_master(*host));
        let (master, other) = (rest[0], rest[1]);
        w.write_some(master, 30);
        w.expect(SEC, "the other one has all", |w| w.replicates(other, master));
        let kept = w.data(master);
        w.retire(other);
        w.crash_both(master);
        w.expect(nap, "the old master wakes", |w| w.role(old) == Some(NodeRole::Starting));
        w.moment(SEC);
        w.start_both(master);
        w.expect(40 * SEC, "the pod ends", |w| w.agreed().is_some() && w.hosts[other].gone);
        w.ends_with(3 * SEC, kept);
    });
}

/// B has received the whole file when the master's Redis dies, and loads for longer than `--last-copy-timeout`. Because it is
/// not ready, somebody deletes its pod.
#[test]
fn x103_the_pod_with_the_only_copy_is_deleted_while_it_loads() {
    let tune = |c: &mut Config| {
        real_drain(c);
        c.load = (70 * SEC, 70 * SEC);
    };
    execution(2, tune, |w| {
        w.settled_with(&[A]);
        w.write_some(A, 30);
        let kept = w.data(A);
        w.start_both(B);
        w.expect(5 * SEC, "B loads", |w| w.hosts[B].redis.loading());
        w.moment(SEC);
        w.crash_redis(A);
        w.moment(SEC);
        w.start_redis(A);
        w.moment(5 * SEC);
        w.retire(B);
        w.expect(75 * SEC, "B leads when it has loaded", |w| w.is_master(B));
        w.expect(95 * SEC, "A takes over", |w| w.agreed() == Some(A) && w.hosts[B].gone);
        w.ends_with(3 * SEC, kept);
    });
}
