//! Pods are stopped and replaced. A stopping leader hands over, and the pod with the last copy
//! stays until another pod has the data (ELECTION 6).

use hive_election::{NodeRole, StopObstacle};
use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::{
    frequent_writes, leader_first, one_sync_replica, preferred_sync_mode, quorum_of_two,
};

/// The leader's pod is deleted under load. It must hand over before it exits: a failover would
/// pause writes for longer, and could lose some.
#[test]
fn a_leader_that_stops_hands_over() {
    run_on_hive(3, frequent_writes, |w| {
        w.start_writers();
        w.run_up_to(SEC);
        let syncs = w.invariants.full_syncs;
        w.clients.longest_gap = 0;
        w.delete_pod(A);
        w.expect(5 * SEC, "A is gone", |w| w.hosts[A].deleted);
        w.expect(2 * SEC, "another node leads", |w| w.agreed_leader().is_some());
        let longest_gap = w.clients.longest_gap / MS;
        assert!(longest_gap <= 60, "a pause of {longest_gap} ms");
        assert_eq!(w.invariants.full_syncs, syncs, "every resync is partial");
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// The only pod is replaced, and the first sync of the new pod takes as long as
/// `--last-copy-timeout`. The old pod must stay while the sync makes progress, or the data would be
/// lost.
#[test]
fn the_last_copy_stays_through_a_first_sync_of_a_minute() {
    let configure = |config: &mut SimConfig| config.transfer_time = (60 * SEC, 60 * SEC);
    run_scenario(1, configure, |w| {
        w.start_hive_on(&[A]);
        w.write_some(A, 30);
        w.start_writers();
        let wait = w.rng.between(0, 3 * SEC);
        let new = w.replace_pod(A, wait).expect("the world has room");
        let copied = |w: &World| w.hosts[new].redis.is_complete();
        w.assert_always(70 * SEC, "the last copy stays", |w| copied(w) || w.is_master(A));
        assert!(copied(w), "the new pod has a copy");
        w.expect(15 * SEC, "the new pod leads", |w| {
            w.agreed_leader() == Some(new) && w.hosts[A].deleted
        });
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// A rolling update deletes each pod, sometimes before its replacement has a copy. The last pod
/// with the data must stay until a new pod has it.
#[test]
fn the_last_pod_with_the_data_stays_in_a_rolling_update() {
    let configure = |config: &mut SimConfig| {
        config.transfer_time = (20 * MS, 4 * SEC);
        config.load_time = (20 * MS, 2 * SEC);
    };
    run_scenario(3, configure, |w| {
        w.start_hive();
        w.start_writers();
        for old in [A, B, C] {
            let wait = if w.rng.chance(1, 2) { 0 } else { w.rng.between(0, 8 * SEC) };
            w.replace_pod(old, wait).expect("the world has room");
            w.run_up_to(2 * SEC);
        }
        w.expect(30 * SEC, "the old pods are gone", |w| (A..=C).all(|old| w.hosts[old].deleted));
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// The new pod has another `--name`, so it cannot copy the data. It must not become an empty
/// master, and the old pod must stay until `--last-copy-timeout`.
#[test]
fn new_pods_of_another_name_do_not_lead_beside_the_last_copy() {
    run_scenario(1, default_config, |w| {
        w.start_hive_on(&[A]);
        w.write_some(A, 30);
        let new = w.new_pod_of_other_hive();
        w.run_up_to(3 * SEC);
        let expected = w.data(A);
        w.delete_pod(A);
        w.assert_always(58 * SEC, "the last copy stays, and no empty node leads", |w| {
            w.hosts[A].redis.alive && !w.is_master(new)
        });
        assert_eq!(w.data(A), expected);
    });
}

/// Clients take as long to leave a stopping sidecar as in a real pod.
fn realistic_drain(config: &mut SimConfig) {
    config.drain_time = (5 * SEC, 15 * SEC);
}

/// Deletes one of two pods, whose sidecar is allowed to exit because the other pod has the data.
/// Before it exits, the other pod vanishes. The deleted pod must keep running, lead, and hand over
/// to a new pod.
fn draining_pod_becomes_last_copy(
    w: &mut World,
    deleted: usize,
    inject_fault: impl FnOnce(&mut World),
) {
    w.start_hive();
    w.start_writers();
    w.run_up_to(SEC);
    w.delete_pod(deleted);
    w.expect(2 * SEC, "the deleted pod may exit", |w| w.is_draining(deleted));
    inject_fault(w);
    w.run_up_to(3 * SEC);
    w.power_off(A + B - deleted);
    w.expect(25 * SEC, "the deleted pod leads", |w| w.agreed_leader() == Some(deleted));
    w.write_some(deleted, 10);
    let expected = w.data(deleted);
    w.assert_always(30 * SEC, "the deleted pod stays", |w| w.is_master(deleted));
    let new = w.new_pod().expect("the world has room");
    w.expect(25 * SEC, "the new pod leads", |w| {
        w.agreed_leader() == Some(new) && w.hosts[deleted].deleted
    });
    w.assert_converges_to(3 * SEC, expected);
}

/// The master vanishes while the deleted replica waits for its clients to leave. The replica must
/// cancel its exit, because it has the last copy.
#[test]
fn a_stopping_replica_stays_when_its_master_dies() {
    run_scenario(2, realistic_drain, |w| draining_pod_becomes_last_copy(w, B, |_| {}));
}

/// The deleted leader has handed over, and its successor vanishes. The old leader must cancel its
/// exit, because it has the last copy.
#[test]
fn the_stopping_old_master_stays_when_its_successor_dies() {
    run_scenario(2, realistic_drain, |w| draining_pod_becomes_last_copy(w, A, |_| {}));
}

/// The stopping sidecar is frozen until its exit is due, and the master vanishes meanwhile. When
/// the sidecar wakes, it must not exit in the outdated belief that the master still has a copy.
#[test]
fn a_stopping_sidecar_that_wakes_does_not_rely_on_old_news() {
    run_scenario(2, realistic_drain, |w| {
        draining_pod_becomes_last_copy(w, B, |w| w.freeze_sidecar(B, 16 * SEC))
    });
}

/// The pod with the last current copy is deleted. An old master wakes from a freeze and still calls
/// its outdated copy in sync. The deleted pod must not rely on that copy and exit.
#[test]
fn a_stopping_node_does_not_rely_on_the_copy_of_a_master_that_slept() {
    let configure = |config: &mut SimConfig| {
        config.quorum = 2;
        config.drain_time = (0, 300 * MS);
    };
    run_scenario(3, configure, |w| {
        (A..=C).for_each(|host| w.start_node(host));
        w.expect(20 * SEC, "all follow", World::copies_equal);
        let old = w.agreed_leader().expect("the nodes agree");
        let freeze_time = w.rng.between(4 * SEC, 8 * SEC);
        w.freeze_sidecar(old, freeze_time);
        w.freeze_redis(old, freeze_time);
        let mut rest: Vec<usize> = (A..=C).filter(|host| *host != old).collect();
        w.expect(5 * SEC, "another node leads", |w| rest.iter().any(|host| w.is_master(*host)));
        rest.sort_by_key(|host| !w.is_master(*host));
        let (master, other) = (rest[0], rest[1]);
        w.write_some(master, 30);
        w.expect(SEC, "the replica is caught up", |w| w.is_caught_up(other, master));
        let expected = w.data(master);
        w.delete_pod(other);
        w.crash_node(master);
        w.expect(freeze_time, "the old master wakes", |w| w.role(old) == Some(NodeRole::Starting));
        w.run_up_to(SEC);
        w.start_node(master);
        w.expect(40 * SEC, "the pod ends", |w| {
            w.agreed_leader().is_some() && w.hosts[other].deleted
        });
        w.assert_converges_to(3 * SEC, expected);
    });
}

/// The master's Redis dies while B loads its data, which takes longer than `--last-copy-timeout`. B
/// is not ready, so its pod is deleted. It must stay, because its load is the only copy.
#[test]
fn a_deleted_pod_stays_while_it_loads_the_only_copy() {
    let configure = |config: &mut SimConfig| {
        realistic_drain(config);
        config.load_time = (70 * SEC, 70 * SEC);
    };
    run_scenario(2, configure, |w| {
        w.start_hive_on(&[A]);
        w.write_some(A, 30);
        let expected = w.data(A);
        w.start_node(B);
        w.expect(5 * SEC, "B loads", |w| w.hosts[B].redis.is_loading());
        w.run_up_to(SEC);
        w.crash_redis(A);
        w.run_up_to(SEC);
        w.start_redis(A);
        w.run_up_to(5 * SEC);
        w.delete_pod(B);
        w.expect(75 * SEC, "B leads when it has loaded", |w| w.is_master(B));
        w.expect(95 * SEC, "A takes over", |w| w.agreed_leader() == Some(A) && w.hosts[B].deleted);
        w.assert_converges_to(3 * SEC, expected);
    });
}

/// Clients leave as slowly as in a real pod, and full syncs take seconds.
fn realistic_pods(config: &mut SimConfig) {
    config.drain_time = (5 * SEC, 15 * SEC);
    config.transfer_time = (20 * MS, 4 * SEC);
    config.load_time = (20 * MS, 2 * SEC);
}

/// All pods are deleted at once, as by `kubectl delete pod --all` or the strategy `Recreate`. They
/// must not all exit in reliance on each other: one must stay until a new pod has the data.
#[test]
fn one_pod_stays_when_all_are_deleted_at_once() {
    run_on_hive(3, realistic_pods, |w| {
        w.start_writers();
        w.run_up_to(2 * SEC);
        for old in [B, A, C] {
            w.delete_pod(old);
            w.run_up_to(300 * MS);
        }
        w.run_up_to(10 * SEC);
        for _ in 0..3 {
            w.new_pod().expect("the world has room");
            w.run_up_to(2 * SEC);
        }
        w.expect(60 * SEC, "the old pods are gone", |w| (A..=C).all(|old| w.hosts[old].deleted));
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// Two of three machines are reclaimed, and their pods get two seconds to stop. The master must end
/// up on the third node in that time, or writes would be lost.
#[test]
fn the_master_moves_in_time_when_two_machines_are_reclaimed() {
    run_on_hive(3, realistic_pods, |w| {
        w.start_writers();
        w.run_up_to(2 * SEC);
        for old in [A, B] {
            w.delete_pod(old);
            w.run_up_to(300 * MS);
        }
        w.run_for(2 * SEC);
        for old in [A, B] {
            w.hosts[old].has_writer = false;
            w.power_off(old);
            w.hosts[old].deleted = true;
        }
        w.update_dns();
        w.assert_converges_without_loss(10 * SEC);
        assert!(w.is_master(C));
    });
}

/// The master's machine is cut off, and its pod is replaced. It returns with more bytes than the
/// others and is deleted at once. Its longer copy must not replace what the others have written.
#[test]
fn a_replaced_master_that_returns_and_is_deleted_replaces_no_data() {
    run_on_hive(3, realistic_pods, |w| {
        w.isolate(A, Ports::Both);
        w.expect(5 * SEC, "another node leads", |w| w.is_master(B) || w.is_master(C));
        w.hosts[A].listed = false;
        let new = w.new_pod().expect("the world has room");
        w.partition(A, new, Ports::Both);
        w.write_some(A, 60);
        let next = if w.is_master(B) { B } else { C };
        w.write_some(next, 20);
        w.expect(15 * SEC, "the new pod has a copy", |w| w.is_caught_up(new, next));
        let expected = w.data(next);
        w.heal_network();
        w.run_up_to(500 * MS);
        w.delete_pod(A);
        w.expect(60 * SEC, "A exits", |w| w.hosts[A].deleted);
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// Starts three members with clients, and returns them in a random order.
fn start_members(w: &mut World) -> [usize; 3] {
    w.start_sync_hive();
    w.start_writers();
    w.run_for(SEC);
    let mut hosts = [A, B, C];
    hosts.rotate_left(w.rng.below(3));
    hosts.swap(1, 1 + w.rng.below(2));
    hosts
}

fn expect_writes(w: &mut World) {
    let before = w.history.acknowledged();
    w.expect(5 * SEC, "writes are acknowledged", |w| w.history.acknowledged() > before + 20);
}

/// One machine is dead, and a rollout deletes the pod of another one. That pod must stay and say
/// why, until the dead member is replaced and in sync.
#[test]
fn a_member_that_the_quorum_needs_stays() {
    for configure in [one_sync_replica, preferred_sync_mode] {
        run_scenario(3, configure, |w| {
            w.config.transfer_time = (SEC, 4 * SEC);
            let [dead, deleted, _] = start_members(w);
            w.power_off(dead);
            w.run_for(5 * SEC);
            w.delete_pod(deleted);
            w.assert_always(8 * SEC, "the deleted pod stays", |w| !w.is_draining(deleted));
            expect_writes(w);
            let reason = w.running_sidecar(deleted).election.status().activity;
            assert!(reason.contains("--quorum 2"), "{reason}");
            let new = w.new_pod_named(dead);
            w.expect(20 * SEC, "the deleted pod may exit", |w| w.is_draining(deleted));
            assert!(w.hosts[new].redis.is_complete(), "the new pod has its copy by then");
            w.expect(5 * SEC, "the deleted pod ends", |w| w.hosts[deleted].deleted);
            expect_writes(w);
            w.assert_converges_without_loss(5 * SEC);
        });
    }
}

/// No member returns. The needed pod must end by itself before it is killed.
#[test]
fn a_needed_member_stops_before_its_grace_period_ends() {
    run_scenario(3, one_sync_replica, |w| {
        let [dead, deleted, _] = start_members(w);
        w.stop_writers();
        w.power_off(dead);
        w.run_for(5 * SEC);
        w.delete_pod(deleted);
        w.assert_always(69 * SEC, "the deleted pod stays", |w| !w.is_draining(deleted));
        w.expect(5 * SEC, "the deleted pod ends", |w| w.hosts[deleted].deleted);
    });
}

/// Two pods are deleted together. If both ended, writes would stop; if both stayed, neither could
/// be replaced under its name.
#[test]
fn of_two_stopping_members_one_stays() {
    run_scenario(3, one_sync_replica, |w| {
        w.config.drain_time = (5 * SEC, 6 * SEC);
        let [one, other, _] = start_members(w);
        [one, other].into_iter().for_each(|host| w.delete_pod(host));
        for next in [one.max(other), one.min(other)] {
            w.expect(20 * SEC, "the next pod ends", |w| w.hosts[next].deleted);
            w.run_for(2 * SEC);
            expect_writes(w);
            w.new_pod_named(next);
        }
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// The hive is scaled to 0. Only the last copy may stay, because nothing is left to serve.
#[test]
fn no_member_stays_for_the_quorum_if_all_stop() {
    run_scenario(3, one_sync_replica, |w| {
        let hosts = start_members(w);
        hosts.into_iter().for_each(|host| w.delete_pod(host));
        w.run_for(8 * SEC);
        let last: Vec<usize> = hosts.into_iter().filter(|at| !w.hosts[*at].deleted).collect();
        assert_eq!(last.len(), 1, "only the last copy stays");
        assert!(w.running_sidecar(last[0]).election.last_copy().is_some());
    });
}

/// In the mode `preferred`, the leader begins a new epoch while a follower that has given up its
/// copy still drains its clients. Writes must not wait for that copy in the new epoch either.
#[test]
fn a_new_epoch_does_not_wait_for_the_copy_of_a_stopping_node() {
    let configure = |config: &mut SimConfig| {
        preferred_sync_mode(config);
        (config.sync_replicas, config.drain_time) = (2, (3 * SEC, 4 * SEC));
        config.write_interval = 40 * MS;
    };
    run_scenario(3, configure, |w| {
        w.start_sync_hive();
        w.start_writers();
        let [leader, stopping, other] = leader_first(w, [A, B, C]);
        w.stop_node(stopping);
        w.expect(3 * SEC, "the follower may exit", |w| w.is_draining(stopping));
        let epoch = w.highest_epoch();
        w.crash_redis(other);
        w.start_redis(other);
        w.expect(2 * SEC, "the restarted copy needs a new epoch", |w| w.highest_epoch() > epoch);
        w.expect(5 * SEC, "the follower exits", |w| w.hosts[stopping].sidecar.is_none());
        w.run_for(200 * MS);
        let since = w.now;
        w.expect(SEC, "writes continue", |w| w.hosts[leader].last_ack_at > since);
    });
}

/// The obstacles that the status of `reporter` shows for a stop of `host`.
fn stop_obstacles(w: &World, reporter: usize, host: usize) -> Vec<StopObstacle> {
    w.running_sidecar(reporter).election.all_stop_obstacles()[&w.node_id(host)].clone()
}

/// A reaches both other nodes, but without A those two would be no quorum.
#[test]
fn no_node_is_safe_to_stop_while_two_others_do_not_hear_each_other() {
    run_on_hive(3, quorum_of_two, |w| {
        w.expect(3 * SEC, "A may stop", |w| stop_obstacles(w, A, A).is_empty());
        w.set_path(B, C, Ports::Peer, PathState::Dropped);
        let obstacle = StopObstacle::NotHeard { node: w.node_id(B), by: w.node_id(C) };
        w.expect(2 * SEC, "A reports the link", |w| stop_obstacles(w, A, A).contains(&obstacle));
    });
}

/// C has never heard B, and so does not miss it. As master, B could not serve the clients of C.
#[test]
fn no_node_is_safe_to_stop_while_a_peer_hears_a_node_that_this_one_does_not() {
    run_scenario(3, default_config, |w| {
        w.partition(B, C, Ports::Peer);
        w.start_hive_at_once();
        let expected = [StopObstacle::NotHeard { node: w.node_id(B), by: w.node_id(C) }];
        w.expect(3 * SEC, "C reports the link", |w| stop_obstacles(w, C, A) == expected);
    });
}

/// B could become the master, and then the clients of C could not write. B itself may stop.
#[test]
fn the_master_is_not_safe_to_stop_while_a_node_cannot_use_the_redis_of_a_successor() {
    run_on_hive(3, default_config, |w| {
        w.expect(3 * SEC, "A may stop", |w| stop_obstacles(w, A, A).is_empty());
        w.block_redis_port(C, B, PathState::Refused);
        let expected = [StopObstacle::RedisUnusable { node: w.node_id(B), by: w.node_id(C) }];
        w.expect(3 * SEC, "A reports the link", |w| stop_obstacles(w, A, A) == expected);
        assert_eq!(stop_obstacles(w, A, B), []);
    });
}

/// With a quorum the master always needs one replica, and a witness is none.
#[test]
fn no_copy_is_safe_to_stop_if_min_replicas_to_write_needs_it() {
    let configure = |config: &mut SimConfig| (config.quorum, config.min_replicas) = (2, 1);
    run_scenario(3, configure, |w| {
        w.hosts[C].witness = true;
        w.start_hive_at_once();
        let expected = [StopObstacle::Replicas { left: 0, needed: 1, is_permanent: true }];
        assert_eq!([A, B].map(|host| stop_obstacles(w, A, host)), [expected.clone(), expected]);
        assert_eq!(stop_obstacles(w, A, C), []);
    });
}

/// The sidecar has restarted beside a long script, so it has never read its Redis (INV-42).
#[test]
fn a_sidecar_that_has_never_read_its_busy_redis_stays_with_the_last_copy() {
    run_on_hive(1, default_config, |w| {
        w.run_slow_script(A, 3 * SEC);
        w.crash_sidecar(A);
        w.start_sidecar(A);
        w.run_for(300 * MS);
        w.stop_sidecar(A);
        w.assert_always(10 * SEC, "it stays", |w| w.hosts[A].sidecar.is_some());
    });
}
