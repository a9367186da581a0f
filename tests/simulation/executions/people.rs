//! Acts of people on a hive with volumes (ELECTION 9.6, 9.7, 9.9, 9.10). `ablations.rs` runs the
//! public functions again without their rule.

use hive_election::{AdminResult, Epoch, Outcome, Term};
use hive_operations::standby::has_own_data;
use hive_simulation::network::PathState;
use hive_simulation::scenario::{A, B, C, run_scenario};
use hive_simulation::volumes::SimVolume;
use hive_simulation::world::{MS, SEC, SimConfig, World, host_name};

use super::volumes::{
    durable_volumes, expect_recorded, restart_without_loss, start, switch_over, volumes,
};

const LATE_TERM: Term = Term { data_version: 0, epoch: Epoch(40) };

pub(super) fn standby_site(config: &mut SimConfig) {
    durable_volumes(config);
    config.standby_site = true;
}

/// Restarts a node on the volume of another hive with this many keys.
fn mount_foreign_volume(w: &mut World, host: usize, keys: usize) {
    let volume = w.foreign_volume(keys, LATE_TERM, &["X", "Y", "Z"]);
    mount(w, host, volume);
}

/// Waits until all nodes ask a person to choose between the data of `host` and all other data.
fn expect_conflict(w: &mut World, host: usize) {
    w.expect(10 * SEC, "all nodes report the conflict", |w| {
        (A..=C)
            .map(|at| w.conflict_seen_by(at))
            .all(|sets| sets.len() == 2 && sets.iter().any(|set| set.members == [host_name(host)]))
    });
}

fn expect_writes(w: &mut World) {
    let before = w.history.acknowledged();
    w.start_writers();
    w.expect(10 * SEC, "writes are acknowledged", |w| w.history.acknowledged() > before + 10);
    w.stop_writers();
}

/// Cuts the power, and starts the hive again without `missing`.
fn restart_without(w: &mut World, missing: usize) {
    w.cut_all_power();
    for host in (A..=C).filter(|host| *host != missing) {
        w.power_on(host);
        w.start_node(host);
    }
    w.run_for(3 * SEC);
    let (result, text) = w.start_without((missing + 1) % 3, &[missing]);
    assert_eq!(result, AdminResult::Done, "{text}");
}

/// The volume has more data and a later term. It waits, also after an outage, and is then discarded.
pub fn a_volume_of_another_hive(w: &mut World) {
    let hosts = start(w);
    let host = w.rng.pick(&hosts);
    mount_foreign_volume(w, host, 1_000);
    expect_conflict(w, host);
    expect_writes(w);
    assert!(!w.is_usable(host) && w.data(host).keys() == 1_000);
    if w.rng.chance(1, 2) {
        w.cut_all_power();
        w.start_all(SEC);
        w.assert_always(15 * SEC, "no node leads", |w| w.leader_count() == 0);
        expect_conflict(w, host);
    }
    let asked = w.rng.pick(&hosts);
    assert_eq!(w.start_without(asked, &hosts).0, AdminResult::Conflict, "one data set must stay");
    assert_eq!(w.start_without(asked, &[host]).0, AdminResult::Done);
    w.assert_converges_without_loss(10 * SEC);
    assert_eq!(w.hosts[host].volume.rescued.last().map(|data| data.keys()), Some(1_000));
    w.cut_all_power();
    restart_without_loss(w);
}

/// The second outage comes before any replica has copied the first winner, so the members of the
/// second start know nothing of the first.
pub fn start_without_twice(w: &mut World) {
    let [.., third] = start(w);
    w.config.transfer_time = (5 * SEC, 6 * SEC);
    // Two starts give the first winner the better term, which alone would make it the best disk.
    for _ in 0..2 {
        restart_without(w, third);
        w.run_for(200 * MS);
    }
    let first = (A..=C).find(|host| w.is_master(*host)).expect("a master");
    assert!((A..=C).all(|host| w.is_recorded(host) == (host == first)));
    w.config.transfer_time = (5 * MS, 30 * MS);
    restart_without(w, first);
    expect_writes(w);
    if w.rng.chance(1, 2) {
        w.cut_all_power();
    }
    restart_without_loss(w);
}

/// All volumes are set back to snapshots, and clients write. Then one of the later volumes returns.
pub fn a_later_volume_returns_to_a_hive_that_began_from_snapshots(w: &mut World) {
    let [master, second, _] = start(w);
    w.stop_all(MS);
    let snapshots = [A, B, C].map(|host| w.hosts[host].volume.clone());
    restart_without_loss(w);
    for to in [second, master].repeat(4) {
        expect_recorded(w);
        w.run_for(1_500 * MS);
        if !w.is_master(to) {
            switch_over(w, to);
        }
    }
    expect_writes(w);
    w.cut_all_power();
    let [later, ..] = [master, (master + 1) % 3, (master + 2) % 3]
        .map(|host| w.replace_volume(host, snapshots[host].clone()));
    w.start_all(50 * MS);
    expect_recorded(w);
    expect_writes(w);
    let host = w.rng.pick(&[A, B, C]);
    w.run_for(SEC);
    let expected = w.data(host);
    w.crash_node(host);
    w.replace_volume(host, later);
    w.start_node(host);
    w.run_for(5 * SEC);
    w.assert_converges_to(10 * SEC, expected);
    assert_eq!(w.hosts[host].volume.kept.len(), 1);
    w.check_unserved_writes(w.data(host));
}

/// The restore succeeds, the power fails, and the volume of the new master is lost.
pub fn an_outage_right_after_a_restore(w: &mut World) {
    let [_, receiver, _] = start(w);
    w.config.rewrite_time = (50 * MS, 3 * SEC);
    let (operation, file) = w.restore(receiver, 30);
    assert_eq!(w.expect_result(&operation), Ok(()));
    w.cut_all_power();
    w.lose_volume(receiver);
    w.start_all(SEC);
    w.expect_restored(file);
}

#[test]
fn a_restore_that_no_other_member_records_says_so() {
    run_scenario(3, durable_volumes, |w| {
        let [_, receiver, _] = start(w);
        let (operation, _) = w.restore(receiver, 30);
        w.expect(5 * SEC, "the file is served", |w| w.is_master(receiver));
        w.config.rewrite_time = (300 * SEC, 301 * SEC);
        w.assert_always(50 * SEC, "the restore waits", |_| operation.result().is_none());
        w.expect_outcome(&operation, Outcome::Unconfirmed { copies: 0, needed: 1 });
    });
}

#[test]
fn a_low_priority_node_hands_restored_data_over_with_its_term() {
    run_scenario(3, durable_volumes, |w| {
        w.hosts[C].priority = 0;
        start(w);
        w.run_for(2 * SEC);
        let (operation, file) = w.restore(C, 30);
        assert_eq!(w.expect_result(&operation), Ok(()));
        w.expect(5 * SEC, "the master has moved on", |w| {
            w.agreed_master().is_some_and(|it| it != C)
        });
        w.expect_restored(file);
        let master = w.running_sidecar(A).election.operation_view().master;
        assert_eq!(master.and_then(|it| it.term).map(Term::restores), Some(1));
    });
}

#[test]
fn a_smaller_data_set_is_kept_and_its_node_follows() {
    run_scenario(3, durable_volumes, |w| {
        let [_, replica, _] = start(w);
        mount_foreign_volume(w, replica, 2);
        w.assert_converges_without_loss(10 * SEC);
        assert_eq!(w.hosts[replica].volume.kept.iter().map(|it| it.keys()).sum::<u64>(), 2);
    });
}

#[test]
fn only_a_copy_that_must_be_kept_waits_for_its_rescue() {
    run_scenario(3, durable_volumes, |w| {
        let [master, replica, _] = start(w);
        w.hosts[master].volume.rescue_fails = true;
        w.crash_node(master);
        w.run_for(3 * SEC);
        expect_writes(w);
        restart_without_loss(w);
        expect_recorded(w);
        mount_foreign_volume(w, replica, 2);
        w.hosts[replica].volume.rescue_fails = true;
        w.run_for(10 * SEC);
        let volume = w.running_sidecar(replica).election.status().volume;
        assert!(volume.is_some_and(|it| it.awaits_rescue) && w.data(replica).keys() == 2);
        assert_eq!(w.start_without(master, &[replica]).0, AdminResult::Done);
        w.assert_converges_without_loss(10 * SEC);
    });
}

#[test]
fn a_running_copy_is_rescued_before_a_better_stored_one_replaces_it() {
    run_scenario(3, volumes, |w| {
        let [master, second, stale] = start(w);
        w.block_redis_port(stale, master, PathState::Dropped);
        w.write_some(master, 20);
        w.run_for(2_500 * MS);
        let expected = w.data(master);
        [master, second].into_iter().for_each(|host| w.crash_node(host));
        w.expect(5 * SEC, "the stale replica serves", |w| w.routes_to(stale, stale));
        w.block_redis_port(stale, master, PathState::Open);
        w.write_some(stale, 1);
        let only_there = w.data(stale);
        w.start_all(SEC);
        w.run_for(3 * SEC);
        w.assert_converges_to(20 * SEC, expected);
        assert_eq!(w.hosts[stale].volume.rescued, [only_there]);
    });
}

/// Starts the hive on empty volumes by mistake. Returns the volume of the earlier master.
fn begin_empty(w: &mut World) -> SimVolume {
    let [master, ..] = start(w);
    w.write_some(master, 30);
    w.stop_all(MS);
    let earlier = w.hosts[master].volume.clone();
    (A..=C).for_each(|host| w.hosts[host].volume = SimVolume::default());
    w.start_all(50 * MS);
    expect_recorded(w);
    w.run_for(2 * SEC);
    earlier
}

fn mount(w: &mut World, host: usize, volume: SimVolume) {
    // The nodes read the number of keys five times a second.
    w.run_for(500 * MS);
    w.crash_node(host);
    w.replace_volume(host, volume);
    w.start_node(host);
}

#[test]
fn an_old_volume_replaces_a_hive_that_has_never_had_a_write() {
    for configure in [volumes, durable_volumes] {
        run_scenario(3, configure, |w| {
            let earlier = begin_empty(w);
            mount(w, C, earlier);
            w.run_for(5 * SEC);
            w.assert_converges_without_loss(10 * SEC);
        });
    }
}

#[test]
fn a_person_brings_back_the_data_of_a_hive_that_began_empty_by_mistake() {
    for configure in [volumes, durable_volumes] {
        run_scenario(3, configure, |w| {
            let earlier = begin_empty(w);
            w.write_some(A, 3);
            w.run_for(SEC);
            mount(w, C, earlier);
            expect_conflict(w, C);
            w.run_for(2 * SEC);
            let expected = w.data(C);
            w.check_unserved_writes(w.data(A));
            // The running hive outgrows the old volume, which must still wait, and win if chosen.
            w.start_writers();
            w.expect(20 * SEC, "the hive grows", |w| w.data(A).keys() > 2 * expected.keys());
            w.stop_writers();
            w.run_for(SEC);
            let asked = w.rng.pick(&[A, B, C]);
            let (result, text) = w.start_without(asked, &[A, B]);
            assert_eq!(result, AdminResult::Done, "{text}");
            w.assert_converges_to(10 * SEC, expected);
            w.check_unserved_writes(w.data(C));
            expect_recorded(w);
            w.run_for(2 * SEC);
            switch_over(w, A);
            w.run_for(2 * SEC);
            w.cut_all_power();
            w.start_all(SEC);
            w.assert_converges_to(20 * SEC, expected);
        });
    }
}

#[test]
fn volumes_without_a_record_wait_until_a_person_names_all_but_the_newest() {
    run_scenario(3, durable_volumes, |w| {
        start(w);
        expect_recorded(w);
        w.cut_all_power();
        (A..=C).for_each(|host| w.hosts[host].volume.record = None);
        if w.config.seed.is_multiple_of(2) {
            w.config.restores = true;
            w.search_backups();
        }
        w.start_all(SEC);
        w.assert_always(20 * SEC, "no node leads", |w| w.leader_count() == 0);
        w.choose_newest_volume();
        w.assert_converges_without_loss(20 * SEC);
    });
}

pub(super) fn is_promoted(w: &World) -> bool {
    let mut sidecars = w.hosts.iter().filter_map(|host| host.sidecar.as_ref());
    sidecars.any(|it| it.election.operation_view().master.is_some_and(|it| has_own_data(&it)))
}

/// Starts a standby site, and returns the host with the copy of the first site.
pub(super) fn start_standby_site(w: &mut World) -> usize {
    w.start_all(50 * MS);
    expect_recorded(w);
    w.make_standby_site();
    w.expect(10 * SEC, "a node has the copy", |w| {
        w.running_import().is_some_and(|import| import.progress().is_complete)
    });
    w.run_for(2 * SEC);
    w.running_import().expect("an import").host()
}

#[test]
fn a_standby_site_stays_one_after_start_without() {
    run_scenario(3, standby_site, |w| {
        let importer = start_standby_site(w);
        let missing = w.rng.pick(&[(importer + 1) % 3, (importer + 2) % 3]);
        restart_without(w, missing);
        w.assert_always(5 * SEC, "the site is not promoted", |w| !is_promoted(w));
        assert!(w.hosts[importer].volume.rescued.last().is_some_and(|copy| copy.keys() >= 10));
    });
}

#[test]
fn a_standby_site_serves_no_keys_that_it_finds_on_a_volume() {
    run_scenario(3, standby_site, |w| {
        let importer = start_standby_site(w);
        let other = (importer + 1) % 3;
        mount_foreign_volume(w, other, 1_000);
        w.assert_always(10 * SEC, "the site is not promoted", |w| !is_promoted(w));
        w.cut_all_power();
        (A..=C).filter(|host| *host != importer).for_each(|host| w.lose_volume(host));
        w.start_all(SEC);
        w.assert_always(20 * SEC, "no node leads", |w| w.leader_count() == 0);
        assert_eq!(w.start_without(other, &[importer]).0, AdminResult::Done);
        w.assert_always(5 * SEC, "the site is not promoted", |w| !is_promoted(w));
    });
}
