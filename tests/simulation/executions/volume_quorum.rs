//! A quorum of volumes is enough in the persistent mode (ELECTION 9.4, 9.9, 9.12).

use hive_election::{AdminResult, Epoch, Input, Outcome, Term, VolumeInput, WriteLevel};
use hive_simulation::history::Dataset;
use hive_simulation::network::{PathState, Ports};
use hive_simulation::outages::VOLUME_WAIT;
use hive_simulation::scenario::{A, B, C, D, E, run_on_hive, run_scenario};
use hive_simulation::volumes::Fsync;
use hive_simulation::world::{MS, SEC, SimConfig, World};

use super::people::{is_promoted, standby_site, start_standby_site};
use super::volumes::{durable_volumes, restart_without_loss, start, switch_over};

/// Declares two tests for each condition of the rule: its execution passes, and fails without it.
macro_rules! conditions {
    ($($execution:ident: $hosts:literal, $configure:ident, $switch:ident;)*) => {
        mod intact {
            $(#[test]
            fn $execution() {
                super::run_scenario($hosts, super::$configure, super::$execution);
            })*
        }

        mod ablations {
            use crate::ablations::assert_caught_by_scenario;

            $(#[test]
            fn $execution() {
                let ablate = |config: &mut super::SimConfig| config.ablation.$switch = true;
                assert_caught_by_scenario($hosts, super::$configure, ablate, super::$execution);
            })*
        }
    };
}

conditions! {
    an_outage_with_a_member_missing: 3, durable_volumes, volume_starts_at_once;
    a_member_loads_for_long: 3, durable_volumes, volume_starts_at_once;
    a_later_copy_returns: 3, durable_volumes, volume_keeps_no_later_copy;
    a_voter_restarts: 3, durable_volumes, volume_forgets_vote;
    the_disk_of_a_voter_hangs: 3, durable_volumes, volume_count_unsynced;
    confirmations_no_longer_wait_for_the_record: 3, durable_volumes, volume_count_unsynced;
    a_master_waits_for_no_lost_copy: 3, durable_volumes, volume_count_unsynced;
    records_from_everysec: 3, durable_volumes, volume_always_counts;
    records_from_the_preferred_mode: 3, durable_volumes, volume_always_counts;
    records_from_beside_an_older_node: 3, durable_volumes, volume_always_counts;
    a_volume_is_set_back: 3, durable_volumes, volume_always_counts;
    an_unwritten_volume_of_another_hive: 3, durable_volumes, volume_counts_in_conflict;
    an_outage_right_after_start_without: 3, durable_volumes, volume_counts_in_conflict;
    members_are_removed_in_an_outage: 5, five_members, sync_own_list_only;
    a_member_is_added_in_an_outage: 4, durable_volumes, sync_own_list_only;
    sync_replicas_is_raised_in_an_outage: 5, five_members, sync_raises_at_once;
    an_outdated_k_beside_a_voter_without_redis: 3, two_sync_replicas, volume_minority_counts;
    an_outdated_k_beside_a_lost_volume: 3, two_sync_replicas, volume_minority_counts;
    an_outdated_k_in_a_running_copy: 3, two_sync_replicas, volume_minority_counts;
}

fn two_sync_replicas(config: &mut SimConfig) {
    durable_volumes(config);
    config.sync_replicas = 2;
}

fn five_members(config: &mut SimConfig) {
    durable_volumes(config);
    (config.members, config.quorum, config.sync_replicas) = (5, 3, 2);
}

/// Starts these hosts, with the first of them as the master, and confirms some writes.
fn start_with_master(w: &mut World, hosts: &[usize]) {
    w.start_hosts(hosts);
    assert!(w.await_write(hosts[0], 15 * SEC));
    w.run_for(2 * SEC);
    if !w.is_master(hosts[0]) {
        switch_over(w, hosts[0]);
    }
    w.run_for(2 * SEC);
    w.write_some(hosts[0], 5);
}

/// Lets clients write while these replicas receive nothing, and then cuts all power.
fn write_without(w: &mut World, master: usize, lagging: &[usize]) {
    lagging.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Dropped));
    w.write_some(master, 5);
    w.cut_all_power();
    lagging.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Open));
}

/// Starts only these hosts, and lets a client write if they elect a leader. After another outage all
/// members return.
fn assert_no_loss_through(w: &mut World, hosts: &[usize]) {
    w.start_hosts(hosts);
    w.await_write(hosts[0], VOLUME_WAIT + 10 * SEC);
    w.cut_all_power();
    restart_without_loss(w);
}

fn assert_waits_for_the_others(w: &mut World, hosts: &[usize]) {
    w.start_hosts(hosts);
    w.assert_always(VOLUME_WAIT + 10 * SEC, "no node leads", |w| w.leader_count() == 0);
    assert_eq!(starts_in_secs(w, hosts[0]), None);
}

fn starts_in_secs(w: &World, host: usize) -> Option<u64> {
    Some(w.running_sidecar(host).election.status().volume?.starts_in?.as_secs())
}

#[test]
fn writes_resume_when_a_member_restarts_beside_a_dead_one() {
    for restarts_master in [true, false] {
        let body: fn(&mut World) = match restarts_master {
            true => |w| restart_beside_a_dead_member(w, 0),
            false => |w| restart_beside_a_dead_member(w, 1),
        };
        run_scenario(3, durable_volumes, body);
    }
}

fn restart_beside_a_dead_member(w: &mut World, index: usize) {
    let hosts = start(w);
    w.power_off(hosts[2]);
    w.write_some(hosts[0], 5);
    w.run_up_to(3 * SEC);
    match w.config.seed % 3 {
        0 => w.crash_redis(hosts[index]),
        1 => w.crash_node(hosts[index]),
        _ => w.power_off(hosts[index]),
    }
    w.run_up_to(2 * SEC);
    w.start_hosts(&[hosts[index]]);
    assert!(w.await_write(hosts[1], 5 * SEC), "writes have not resumed");
    restart_without_loss(w);
}

/// The third member may only be a little later, so the others wait for it, and say how long.
fn an_outage_with_a_member_missing(w: &mut World) {
    let hosts = start(w);
    let missing = w.rng.pick(&hosts);
    let present: Vec<usize> = hosts.into_iter().filter(|host| *host != missing).collect();
    write_without(w, hosts[0], &[hosts[2]]);
    w.start_hosts(&present[..1]);
    w.run_for(2 * VOLUME_WAIT);
    w.start_hosts(&present[1..]);
    w.assert_always(VOLUME_WAIT - 5 * SEC, "no node leads", |w| w.leader_count() == 0);
    assert!(present.iter().all(|host| matches!(starts_in_secs(w, *host), Some(4..=6))));
    assert!(w.await_write(present[0], 9 * SEC), "the hive has not started");
    restart_without_loss(w);
}

/// The member that loads has not the best copy, so no candidate defers to it.
fn a_member_loads_for_long(w: &mut World) {
    let [master, one, two] = start(w);
    write_without(w, master, &[two]);
    w.start_hosts(&[master, one]);
    w.config.load_time = (2 * VOLUME_WAIT, 2 * VOLUME_WAIT + SEC);
    w.start_hosts(&[two]);
    w.assert_always(2 * VOLUME_WAIT, "no node leads", |w| w.leader_count() == 0);
    w.config.load_time = (5 * MS, 30 * MS);
    w.assert_converges_without_loss(10 * SEC);
}

/// The missing master has writes that no other member has. A replica that has merely lagged has none.
fn a_later_copy_returns(w: &mut World) {
    let [master, one, two] = start(w);
    write_without(w, master, &[one, two]);
    for (missing, present, kept) in [(master, [one, two], 1), (two, [master, one], 0)] {
        w.start_hosts(&present);
        assert!(w.await_write(one, VOLUME_WAIT + 5 * SEC));
        // A later promotion of a stored copy must not hide the first one.
        let leader = w.agreed_master().expect("the nodes agree");
        w.write_some(leader, 1);
        w.block_redis_port(present[0] + present[1] - leader, leader, PathState::Dropped);
        w.write_some(leader, 1);
        w.crash_node(leader);
        w.heal_network();
        w.start_node(leader);
        assert!(w.await_write(one, 5 * SEC));
        restart_without_loss(w);
        assert_eq!(w.hosts[missing].volume.kept.len(), kept);
        w.run_for(2 * SEC);
        let now_master = w.agreed_master().expect("the nodes agree");
        if now_master == two {
            switch_over(w, one);
        }
        w.run_for(2 * SEC);
        let now_master = w.agreed_master().expect("the nodes agree");
        write_without(w, now_master, &[two]);
    }
}

/// The former master gets a later term with the vote of a replica, which never copies it. That
/// replica then elects the third member, whose writes must get a still later term.
fn promote_without_a_copy(w: &mut World, replica_disk_delay: u64) {
    let [master, voter, third] = start(w);
    let usual = (w.config.transfer_time, w.hosts[voter].volume.delay);
    (w.config.transfer_time, w.hosts[voter].volume.delay) =
        ((9 * SEC, 10 * SEC), replica_disk_delay);
    for _ in 0..2 {
        w.cut_all_power();
        w.start_hosts(&[master, voter]);
        w.run_for(VOLUME_WAIT + 2 * SEC);
    }
    w.cut_all_power();
    (w.config.transfer_time, w.hosts[voter].volume.delay) = usual;
    assert_no_loss_through(w, &[voter, third]);
}

fn a_voter_restarts(w: &mut World) {
    promote_without_a_copy(w, 8 * MS);
}

fn the_disk_of_a_voter_hangs(w: &mut World) {
    promote_without_a_copy(w, 600 * SEC);
}

/// `appendfsync always` ends while the disks hang, so the records still say that they count.
fn confirmations_no_longer_wait_for_the_record(w: &mut World) {
    let [master, one, lagging] = start(w);
    w.run_for(2 * SEC);
    for host in [master, one, lagging] {
        w.hosts[host].volume.delay = 600 * SEC;
        let input = Input::Volume(VolumeInput::FsyncsAlways(false));
        w.deliver(host, w.running_sidecar(host).generation, input);
    }
    write_without(w, master, &[lagging]);
    w.hosts.iter_mut().for_each(|host| host.volume.delay = 8 * MS);
    w.hosts[lagging].priority = 1;
    assert_no_loss_through(w, &[one, lagging]);
}

/// Only the master has `--sync-mode preferred` so far, and confirms alone if both copies are lost.
fn a_master_waits_for_no_lost_copy(w: &mut World) {
    w.config.sync_preferred = true;
    w.start_node(A);
    w.config.sync_preferred = false;
    start_with_master(w, &[A, B, C]);
    [B, C].into_iter().for_each(|host| w.crash_redis(host));
    w.await_write(A, 5 * SEC);
    w.cut_all_power();
    assert_no_loss_through(w, &[B, C]);
}

/// The two replicas return with the settings of the persistent mode, but their records are older.
fn earlier_settings_prove_nothing(w: &mut World, change: fn(&mut World)) {
    let persistent = w.config.clone();
    change(w);
    let [_, one, two] = start(w);
    w.cut_all_power();
    w.config = persistent;
    w.hosts.iter_mut().for_each(|it| (it.sync_replicas, it.waits_for_all_volumes) = (1, false));
    assert_waits_for_the_others(w, &[one, two]);
}

fn records_from_everysec(w: &mut World) {
    earlier_settings_prove_nothing(w, |w| w.config.persistence = Some(Fsync::EverySec));
}

fn records_from_the_preferred_mode(w: &mut World) {
    earlier_settings_prove_nothing(w, |w| w.config.sync_preferred = true);
}

fn records_from_beside_an_older_node(w: &mut World) {
    earlier_settings_prove_nothing(w, |w| w.hosts[A].waits_for_all_volumes = true);
}

#[test]
fn records_from_a_time_without_sync_replicas_prove_nothing() {
    run_scenario(3, durable_volumes, |w| {
        earlier_settings_prove_nothing(w, |w| {
            w.hosts.iter_mut().for_each(|it| it.sync_replicas = 0)
        });
    });
}

#[test]
fn a_void_record_and_one_of_an_older_release_prove_nothing() {
    run_scenario(3, durable_volumes, |w| {
        let [_, one, two] = start(w);
        w.cut_all_power();
        let record = &mut w.hosts[one].volume.record;
        record.as_mut().expect("a record").counts_until = None;
        record.take_if(|_| w.config.seed.is_multiple_of(2));
        assert_waits_for_the_others(w, &[one, two]);
        restart_without_loss(w);
    });
}

/// The volume of the only replica with the last writes is set back. The flag is set first.
fn a_volume_is_set_back(w: &mut World) {
    let [master, one, lagging] = start(w);
    w.run_for(2 * SEC);
    let snapshot = w.hosts[one].volume.clone();
    write_without(w, master, &[lagging]);
    w.hosts[one].waits_for_all_volumes = true;
    w.replace_volume(one, snapshot);
    assert_no_loss_through(w, &[one, lagging]);
}

/// The same replica gets the volume of a hive with the same names, which has never had a write.
fn an_unwritten_volume_of_another_hive(w: &mut World) {
    let [master, one, lagging] = start(w);
    write_without(w, master, &[lagging]);
    let mut volume =
        w.foreign_volume(0, Term { data_version: 0, epoch: Epoch(1) }, &["A", "B", "C"]);
    volume.record.as_mut().expect("a record").writes = WriteLevel::Unwritten;
    w.replace_volume(one, volume);
    assert_no_loss_through(w, &[lagging, one]);
}

/// The winner of `start-without` outranks all other disks, and is missing after the next outage.
fn an_outage_right_after_start_without(w: &mut World) {
    let [master, one, two] = start(w);
    let usual = std::mem::replace(&mut w.config.transfer_time, (9 * SEC, 10 * SEC));
    w.cut_all_power();
    w.start_hosts(&[master, one]);
    w.run_for(3 * SEC);
    assert_eq!(w.start_without(one, &[two]).0, AdminResult::Done);
    w.expect(2 * SEC, "the winner has recorded", |w| w.is_master(master) && w.is_recorded(master));
    w.cut_all_power();
    w.config.transfer_time = usual;
    assert_no_loss_through(w, &[one, two]);
}

/// Only C, D and E have the last writes. A and B return as two of three members.
fn members_are_removed_in_an_outage(w: &mut World) {
    start_with_master(w, &[C, D, E, A, B]);
    write_without(w, C, &[A, B]);
    w.hosts.iter_mut().for_each(|host| (host.members, host.quorum) = (3, 2));
    assert_waits_for_the_others(w, &[A, B]);
}

/// D is added in one outage and removed in the next. Meanwhile only it has confirmed the writes.
fn a_member_is_added_in_an_outage(w: &mut World) {
    start_with_master(w, &[A, B, C]);
    write_without(w, A, &[B]);
    w.hosts[A].priority = 1;
    [B, C].into_iter().for_each(|host| w.block_redis_port(host, A, PathState::Refused));
    w.hosts.iter_mut().for_each(|host| (host.members, host.quorum) = (4, 3));
    w.start_hosts(&[A, B, C, D]);
    assert!(w.await_write(A, 8 * SEC));
    w.cut_all_power();
    w.hosts.iter_mut().for_each(|host| (host.members, host.quorum) = (3, 2));
    assert_waits_for_the_others(w, &[B, C]);
}

/// Writes had one copy, so three of five volumes may lack them, whatever the setting is now.
fn sync_replicas_is_raised_in_an_outage(w: &mut World) {
    w.hosts.iter_mut().for_each(|host| host.sync_replicas = 1);
    start_with_master(w, &[A, B, C, D, E]);
    write_without(w, A, &[C, D, E]);
    w.hosts.iter_mut().for_each(|host| host.sync_replicas = 2);
    assert_no_loss_through(w, &[C, D, E]);
}

/// B and C restart twice with K = 1, and confirm writes without A. Then they are switched off.
fn lower_sync_replicas_without_a(w: &mut World) {
    for _ in 0..2 {
        for host in [B, C] {
            w.power_off(host);
            w.hosts[host].sync_replicas = 1;
        }
        w.start_hosts(&[B, C]);
        w.expect(VOLUME_WAIT + 10 * SEC, "a node leads", |w| w.leads(B) || w.leads(C));
        w.run_for(3 * SEC);
    }
    assert!(w.await_write(B, 5 * SEC));
    [B, C].into_iter().for_each(|host| w.power_off(host));
}

/// A returns when the setting is 2 again, and does not know that it has been lower.
fn return_with_an_outdated_k(w: &mut World, damage_b: fn(&mut World)) {
    start_with_master(w, &[B, A, C]);
    w.power_off(A);
    lower_sync_replicas_without_a(w);
    w.hosts.iter_mut().for_each(|host| host.sync_replicas = 2);
    damage_b(w);
    w.start_hosts(&[A]);
    w.assert_always(VOLUME_WAIT + 10 * SEC, "no node leads", |w| w.leader_count() == 0);
    w.cut_all_power();
    restart_without_loss(w);
}

fn an_outdated_k_beside_a_voter_without_redis(w: &mut World) {
    return_with_an_outdated_k(w, |w| {
        w.power_on(B);
        w.start_sidecar(B);
    });
}

fn an_outdated_k_beside_a_lost_volume(w: &mut World) {
    return_with_an_outdated_k(w, |w| {
        w.lose_volume(B);
        w.start_hosts(&[B]);
    });
}

/// A has kept running behind a partition. Its copy alone must not make B and C give up their volumes.
fn an_outdated_k_in_a_running_copy(w: &mut World) {
    start_with_master(w, &[B, A, C]);
    w.isolate(A, Ports::Both);
    lower_sync_replicas_without_a(w);
    w.heal_network();
    w.start_hosts(&[B, C]);
    w.assert_converges_without_loss(20 * SEC);
}

/// The full syncs fail after the flush, as with a master of a newer Redis, which then vanishes.
#[test]
fn a_stored_copy_that_redis_has_flushed_no_longer_counts() {
    run_scenario(3, durable_volumes, |w| {
        let [master, one, two] = start(w);
        w.cut_all_power();
        w.config.transfer_time = (20 * SEC, 21 * SEC);
        w.start_all(50 * MS);
        w.run_for(4 * SEC);
        w.power_off(master);
        [one, two].into_iter().for_each(|host| w.hosts[host].redis.data = Dataset::EMPTY);
        assert_waits_for_the_others(w, &[one, two]);
    });
}

#[test]
fn three_of_five_volumes_serve() {
    run_scenario(5, five_members, |w| {
        start_with_master(w, &[A, B, C, D, E]);
        write_without(w, A, &[D, E]);
        w.start_hosts(&[C, D, E]);
        assert!(w.await_write(E, VOLUME_WAIT + 5 * SEC));
        restart_without_loss(w);
    });
}

/// Twelve seeds together cut the power after each event from the vote request to the first record.
#[test]
fn a_power_cut_at_any_step_of_a_vote_loses_nothing() {
    run_scenario(3, durable_volumes, |w| {
        start(w);
        for (round, events) in (w.config.seed as usize % 12..120).step_by(12).enumerate() {
            let [first, second, third] = [0, 1, 2].map(|host| (host + round) % 3);
            w.cut_all_power();
            w.start_hosts(&[first, second]);
            w.run_for(VOLUME_WAIT - SEC);
            w.run_into_vote(5 * SEC, events);
            w.cut_all_power();
            w.start_hosts(&[second, third]);
            assert!(w.await_write(third, VOLUME_WAIT + 5 * SEC), "no writes after {events} events");
        }
        w.cut_all_power();
        restart_without_loss(w);
    });
}

#[test]
fn disks_that_are_slower_than_a_vote_still_elect() {
    run_scenario(3, durable_volumes, |w| {
        let [master, one, two] = start(w);
        w.hosts.iter_mut().for_each(|host| host.volume.delay = 2 * SEC);
        w.power_off(master);
        w.expect(8 * SEC, "a replica leads", |w| w.leads(one) || w.leads(two));
    });
}

#[test]
fn a_switchover_waits_for_slow_disks() {
    run_scenario(3, durable_volumes, |w| {
        let [_, one, _] = start(w);
        w.hosts.iter_mut().for_each(|host| host.volume.delay = 400 * MS);
        w.run_for(2 * SEC);
        switch_over(w, one);
    });
}

/// It hears of the later epoch before it follows. After another restart it would announce its reserve.
#[test]
fn a_member_that_returns_to_a_leader_reserves_no_epoch() {
    run_scenario(3, durable_volumes, |w| {
        let [_, one, two] = start(w);
        w.power_off(two);
        w.run_for(3 * SEC);
        switch_over(w, one);
        let epoch = w.running_sidecar(one).election.role_summary().1;
        w.start_hosts(&[two]);
        w.assert_always(3 * SEC, "the record has no later epoch", |w| {
            let until = w.hosts[two].volume.record.as_ref().and_then(|it| it.counts_until);
            until <= Some(Epoch(epoch.0 + 6))
        });
    });
}

#[test]
fn a_later_copy_is_kept_if_its_redis_starts_after_its_sidecar() {
    run_scenario(3, durable_volumes, |w| {
        let [master, one, two] = start(w);
        write_without(w, master, &[one, two]);
        w.start_hosts(&[one, two]);
        assert!(w.await_write(one, VOLUME_WAIT + 5 * SEC));
        w.power_on(master);
        w.start_sidecar(master);
        w.run_for(5 * SEC);
        w.start_redis(master);
        w.assert_converges_without_loss(10 * SEC);
        assert_eq!(w.hosts[master].volume.kept.len(), 1);
    });
}

/// Three copies confirm writes, but could begin no epoch.
#[test]
fn the_restart_of_a_replica_needs_no_new_epoch() {
    run_scenario(5, five_members, |w| {
        w.hosts.iter_mut().for_each(|host| host.sync_replicas = 1);
        start_with_master(w, &[A, B, C, D, E]);
        [D, E].into_iter().for_each(|host| w.power_off(host));
        w.crash_redis(C);
        w.start_redis(C);
        w.run_for(3 * SEC);
        w.crash_redis(B);
        assert!(w.await_write(A, 3 * SEC));
    });
}

#[test]
fn a_member_that_cannot_record_its_epoch_votes_without_its_copy() {
    run_scenario(5, five_members, |w| {
        w.hosts.iter_mut().for_each(|host| host.quorum = 4);
        start_with_master(w, &[A, B, C, D, E]);
        w.cut_all_power();
        w.hosts[D].volume.failing = true;
        w.start_hosts(&[A, B, C, D]);
        assert!(w.await_write(A, VOLUME_WAIT + 5 * SEC));
    });
}

#[test]
fn a_restore_outlives_an_outage_after_which_its_receiver_is_missing() {
    run_scenario(3, durable_volumes, |w| {
        let [master, receiver, third] = start(w);
        w.config.rewrite_time = (50 * MS, 3 * SEC);
        let (operation, file) = w.restore(receiver, 30);
        assert_eq!(w.expect_result(&operation), Ok(()));
        w.cut_all_power();
        w.start_hosts(&[master, third]);
        assert!(w.await_write(master, VOLUME_WAIT + 10 * SEC));
        w.expect_restored(file);
    });
}

/// The receiver has recorded the new data, and its Redis ends before a replica has them.
#[test]
fn a_restore_is_not_reported_as_lost_while_a_volume_has_it() {
    run_scenario(3, durable_volumes, |w| {
        let [_, receiver, _] = start(w);
        let (operation, _) = w.restore(receiver, 30);
        w.expect(5 * SEC, "the receiver is the master", |w| w.is_master(receiver));
        for host in (0..3).filter(|host| *host != receiver) {
            w.block_redis_port(host, receiver, PathState::Dropped);
        }
        w.run_for(200 * MS);
        w.crash_redis(receiver);
        w.expect_outcome(&operation, Outcome::Undecided);
    });
}

#[test]
fn a_quorum_of_volumes_opens_neither_a_standby_site_nor_a_site_that_was_taken_over() {
    run_scenario(3, standby_site, |w| {
        let importer = start_standby_site(w);
        w.cut_all_power();
        w.start_hosts(&[(importer + 1) % 3, (importer + 2) % 3]);
        w.expect(VOLUME_WAIT + 5 * SEC, "a node leads", |w| w.leader_count() == 1);
        w.assert_always(5 * SEC, "the site is not promoted", |w| !is_promoted(w));
    });
    run_scenario(3, durable_volumes, |w| {
        let [master, one, two] = start(w);
        super::site_takeover::take_over(w, master);
        w.run_for(3 * SEC);
        w.cut_all_power();
        w.start_hosts(&[one, two]);
        w.assert_always(VOLUME_WAIT + 10 * SEC, "no node leads", |w| w.leader_count() == 0);
    });
}

/// Each disk needs longer to record the successor's epoch than a switchover may take.
#[test]
fn a_master_hands_over_when_it_stops_although_the_other_disks_are_slow() {
    run_on_hive(3, durable_volumes, |w| {
        let [leader, one, other] = super::leader_first(w, [A, B, C]);
        [one, other].into_iter().for_each(|host| w.hosts[host].volume.delay = 2_500 * MS);
        w.start_writers();
        w.run_for(3 * SEC);
        w.stop_sidecar(leader);
        w.expect(8 * SEC, "the master has moved", |w| w.is_master(one) || w.is_master(other));
    });
}
