//! `--persistence` (ELECTION 9). `ablations.rs` runs the public functions again without their rule.

use hive_election::reasons::StartObstacle;
use hive_election::{AdminRequest, AdminResult, WaitKind};
use hive_simulation::network::PathState;
use hive_simulation::scenario::{A, B, C, run_scenario};
use hive_simulation::volumes::Fsync;
use hive_simulation::world::{MS, SEC, SimConfig, World, host_name};

use super::{add_site_latency, leader_first, one_sync_replica};

/// Three members with volumes and no quorum, so that only the rules of volumes make a node wait.
pub fn volumes(config: &mut SimConfig) {
    (config.members, config.persistence) = (3, Some(Fsync::EverySec));
    config.write_interval = 10 * MS;
}

pub fn durable_volumes(config: &mut SimConfig) {
    one_sync_replica(config);
    config.persistence = Some(Fsync::Always);
}

/// Starts the hive and writes some keys. Returns the hosts, the leader first.
pub(super) fn start(w: &mut World) -> [usize; 3] {
    w.start_all(50 * MS);
    expect_recorded(w);
    w.run_for(1_500 * MS);
    w.write_some(A, 10);
    leader_first(w, [A, B, C])
}

pub(super) fn expect_recorded(w: &mut World) {
    w.expect(20 * SEC, "all copies are equal and recorded", |w| {
        w.copies_equal() && (A..=C).all(|host| w.is_recorded(host))
    });
}

pub(super) fn switch_over(w: &mut World, to: usize) {
    w.admin_request(to, AdminRequest::Switchover { to: Some(w.hosts[to].ip) });
    w.expect(5 * SEC, "the master has moved", |w| w.is_master(to) && w.leads(to));
}

fn stop(w: &mut World, host: usize) {
    w.stop_node(host);
    w.expect(10 * SEC, "the node has stopped", |w| w.hosts[host].sidecar.is_none());
}

pub(super) fn restart_without_loss(w: &mut World) {
    w.stop_writers();
    w.start_all(SEC);
    w.assert_converges_without_loss(20 * SEC);
}

fn wait_kind(w: &World, host: usize) -> WaitKind {
    w.running_sidecar(host).election.status().wait_reason.kind
}

/// Only the master loses its power. Its record would beat the complete disks of the others.
pub fn power_cut_of_the_master_after_its_record(w: &mut World) {
    let [master, ..] = start(w);
    w.run_for(3 * SEC);
    w.power_off(master);
    w.kill_all();
    restart_without_loss(w);
}

/// The replicas lack the last writes, and their records are as new as the master's at best.
pub fn all_processes_end_under_load(w: &mut World) {
    let [master, others @ ..] = start(w);
    w.start_writers();
    w.run_for(2 * SEC);
    w.run_up_to(SEC);
    others.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Dropped));
    w.run_for(50 * MS);
    w.kill_all();
    others.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Open));
    restart_without_loss(w);
}

/// All processes end when a new master with a slow disk has acknowledged its first write.
pub fn all_processes_end_after_a_switchover(w: &mut World) {
    let [_, successor, _] = start(w);
    w.run_for(3 * SEC);
    w.hosts[successor].volume.delay = 800 * MS;
    switch_over(w, successor);
    let before = w.history.acknowledged();
    w.start_writer(successor);
    w.expect(3 * SEC, "a write is acknowledged", |w| w.history.acknowledged() > before);
    w.kill_all();
    restart_without_loss(w);
}

/// The pod that stopped first starts first. It waits for the others, however long they take.
pub fn the_oldest_disk_starts_first(w: &mut World) {
    let [master, first, _] = start(w);
    stop(w, first);
    w.write_some(master, 10);
    w.stop_all(SEC);
    w.start_node(first);
    w.run_for(60 * SEC);
    let waits = wait_kind(w, first) == WaitKind::Disks;
    restart_without_loss(w);
    assert!(waits, "the node says what it waits for");
}

/// The node that waited has not the best copy, and the winner needs a while for its promotion.
#[test]
fn a_node_no_longer_reports_missing_disks_once_all_are_there() {
    run_scenario(3, durable_volumes, |w| {
        let [master, first, _] = start(w);
        stop(w, first);
        w.write_some(master, 10);
        w.kill_all();
        w.start_node(first);
        w.expect(30 * SEC, "it waits for disks", |w| wait_kind(w, first) == WaitKind::Disks);
        w.start_all(50 * MS);
        w.expect(10 * SEC, "it waits for no disk", |w| wait_kind(w, first) != WaitKind::Disks);
        assert_eq!(w.leader_count(), 0, "only the new leader has ended the reason");
    });
}

/// The second outage comes before any replica has copied the new master. Its offset has begun anew,
/// and is lower than those in the old records.
pub fn two_outages_in_a_row(w: &mut World) {
    let [_, successor, _] = start(w);
    switch_over(w, successor);
    w.start_writers();
    w.run_for(3 * SEC);
    w.stop_writers();
    w.kill_all();
    w.config.transfer_time = (3 * SEC, 4 * SEC);
    w.start_all(50 * MS);
    w.expect(5 * SEC, "the former master serves", |w| w.routes_to(successor, successor));
    w.write_some(successor, 5);
    w.kill_all();
    restart_without_loss(w);
}

/// A person starts the oldest disk alone. The others return with a newer term, and must not erase
/// what clients have written since.
pub fn missing_disks_return_after_start_without(w: &mut World) {
    let [master, successor, old] = start(w);
    stop(w, old);
    for to in [successor, master, successor] {
        w.run_for(2 * SEC);
        switch_over(w, to);
    }
    w.run_for(2 * SEC);
    w.write_some(successor, 5);
    let newest = w.data(successor);
    w.kill_all();
    w.start_node(old);
    w.run_for(3 * SEC);
    assert_eq!(w.start_without(old, &[master, successor]).0, AdminResult::Done);
    w.expect(SEC, "it serves", |w| w.routes_to(old, old));
    w.write_some(old, 3);
    let expected = w.data(old);
    w.start_all(SEC);
    w.assert_converges_to(20 * SEC, expected);
    assert_eq!(w.hosts[successor].volume.rescued, [newest]);
}

/// A replica is in sync, but its volume still has the data from before its restart.
pub fn switchover_during_a_rewrite(w: &mut World) {
    let [_, restarted, _] = start(w);
    w.config.rewrite_time = (20 * SEC, 21 * SEC);
    w.crash_node(restarted);
    w.start_node(restarted);
    add_site_latency(w);
    assert!(!w.is_usable(restarted), "the node is not ready");
    w.admin_request(restarted, AdminRequest::Switchover { to: Some(w.hosts[restarted].ip) });
    // A master that cannot record hands over after three seconds, which would hide the fault.
    w.assert_always(2 * SEC, "the node does not lead", |w| !w.leads(restarted));
    w.kill_all();
    restart_without_loss(w);
}

/// All nodes get SIGTERM while the replicas lag.
pub fn clean_stop_with_lagging_replicas(w: &mut World) {
    let [master, others @ ..] = start(w);
    others.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Dropped));
    w.write_some(master, 5);
    // The replicas need some time to elect one of them, and to get a later term.
    w.stop_node(master);
    w.run_up_to(4 * SEC);
    w.stop_all(MS);
    others.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Open));
    restart_without_loss(w);
}

/// Two members confirm writes, the power fails, and the volume of the master never returns.
pub fn confirmed_writes_and_a_lost_volume(w: &mut World) {
    let [master, _, lagging] = start(w);
    w.run_for(3 * SEC);
    w.block_redis_port(lagging, master, PathState::Dropped);
    let before = w.history.acknowledged();
    w.write_some(master, 5);
    assert!(w.history.acknowledged() > before);
    w.cut_all_power();
    w.lose_volume(master);
    w.block_redis_port(lagging, master, PathState::Open);
    restart_without_loss(w);
}

/// The master crashes with writes that no replica has, and returns after the failover.
pub fn a_crashed_master_returns(w: &mut World) {
    let [master, others @ ..] = start(w);
    others.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Dropped));
    w.write_some(master, 5);
    let only_there = w.data(master);
    w.crash_node(master);
    w.run_for(4 * SEC);
    others.iter().for_each(|host| w.block_redis_port(*host, master, PathState::Open));
    w.start_node(master);
    expect_recorded(w);
    assert_eq!(w.hosts[master].volume.rescued, [only_there]);
}

/// A restore, then an outage. The record of the node that loads the file is void meanwhile.
pub fn restore_before_an_outage(w: &mut World) {
    let [_, receiver, _] = start(w);
    w.run_for(SEC);
    let (_, file) = w.restore(receiver, 3);
    w.expect_restored(file);
    expect_recorded(w);
    w.cut_all_power();
    w.start_all(SEC);
    w.expect_restored(file);
}

#[test]
fn a_better_stored_copy_displaces_a_replica_that_leads_alone() {
    run_scenario(3, volumes, |w| {
        let [master, second, stale] = start(w);
        w.block_redis_port(stale, master, PathState::Dropped);
        w.write_some(master, 5);
        w.run_for(2_500 * MS);
        [master, second].into_iter().for_each(|host| w.crash_node(host));
        w.expect(5 * SEC, "the stale replica leads", |w| w.leads(stale));
        w.block_redis_port(stale, master, PathState::Open);
        restart_without_loss(w);
    });
}

#[test]
fn a_clean_stop_rescues_nothing_and_does_not_wait_for_a_timeout() {
    run_scenario(3, volumes, |w| {
        start(w);
        w.start_writers();
        w.run_for(3 * SEC);
        let began = w.now;
        w.stop_all(MS);
        assert!(w.now - began < 6 * SEC, "the stop took {} ms", (w.now - began) / MS);
        restart_without_loss(w);
        assert!(w.hosts.iter().all(|host| host.volume.rescued.is_empty()));
    });
}

#[test]
fn the_durable_mode_starts_without_a_member_and_loses_nothing() {
    run_scenario(3, durable_volumes, |w| {
        let [master, second, third] = start(w);
        w.start_writers();
        w.run_up_to(2 * SEC);
        w.cut_all_power();
        for host in [second, third] {
            w.power_on(host);
            w.start_node(host);
        }
        w.assert_always(20 * SEC, "no node leads", |w| w.leader_count() == 0);
        let refusal = StartObstacle::Running.describe(host_name(third));
        assert_eq!(w.start_without(second, &[third]), (AdminResult::Conflict, refusal));
        assert_eq!(w.start_without(third, &[master]).0, AdminResult::Done);
        let before = w.history.acknowledged();
        w.expect(5 * SEC, "writes are confirmed", |w| w.history.acknowledged() > before);
        restart_without_loss(w);
    });
}

#[test]
fn a_shorter_list_of_members_still_waits_for_those_in_the_records() {
    run_scenario(3, volumes, |w| {
        start(w);
        w.stop_all(SEC);
        for host in [A, B] {
            w.hosts[host].members = 2;
            w.start_node(host);
        }
        w.assert_always(30 * SEC, "no node leads", |w| w.leader_count() == 0);
        let volume = w.running_sidecar(A).election.status().volume.expect("a volume");
        assert_eq!(volume.missing, ["C"]);
    });
}

#[test]
fn a_person_chooses_among_disks_without_a_record() {
    run_scenario(3, volumes, |w| {
        let [master, chosen, third] = start(w);
        stop(w, chosen);
        let expected = w.data(chosen);
        w.write_some(master, 5);
        w.stop_all(SEC);
        w.hosts.iter_mut().for_each(|host| host.volume.record = None);
        w.start_all(SEC);
        w.assert_always(20 * SEC, "no node leads", |w| w.leader_count() == 0);
        assert_eq!(w.start_without(master, &[master, third]).0, AdminResult::Done);
        expect_recorded(w);
        assert_eq!(w.data(master), expected);
        assert_eq!(w.hosts[master].volume.rescued.len(), 1);
    });
}

#[test]
fn the_master_moves_away_from_a_failing_volume() {
    for configure in [volumes, durable_volumes] {
        run_scenario(3, configure, |w| {
            let [master, ..] = start(w);
            w.start_writers();
            w.hosts[master].volume.failing = true;
            w.expect(6 * SEC, "another node leads", |w| {
                w.agreed_master().is_some_and(|it| it != master)
            });
            let before = w.history.acknowledged();
            w.expect(2 * SEC, "writes continue", |w| w.history.acknowledged() > before);
            w.assert_converges_without_loss(5 * SEC);
        });
    }
}

#[test]
fn a_sidecar_that_restarts_during_the_promotion_keeps_the_new_term() {
    run_scenario(3, volumes, |w| {
        let [master, ..] = start(w);
        add_site_latency(w);
        w.stop_writers();
        w.kill_all();
        w.start_all(50 * MS);
        w.expect(10 * SEC, "its Redis is promoted", |w| w.is_master(master));
        w.crash_sidecar(master);
        restart_without_loss(w);
    });
}

#[test]
fn a_hive_that_another_site_has_taken_over_stays_closed_after_an_outage() {
    run_scenario(3, volumes, |w| {
        let [master, ..] = start(w);
        super::site_takeover::take_over(w, master);
        w.run_for(3 * SEC);
        w.cut_all_power();
        w.start_all(SEC);
        w.assert_always(20 * SEC, "no node leads", |w| w.leader_count() == 0);
        w.admin_request(A, AdminRequest::ForceResume);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// Both replicas restart while the master's sidecar is down, so no heartbeat has the master's term. If
/// the data version fell, the records would stand still, and the next pod to restart would win.
#[test]
fn an_acting_leader_keeps_the_data_version_of_its_master() {
    run_scenario(3, volumes, |w| {
        let [first, master, second] = start(w);
        let (_, data) = w.restore(master, 20);
        w.expect_restored(data);
        expect_recorded(w);
        w.crash_sidecar(master);
        [first, second].into_iter().for_each(|host| w.crash_node(host));
        w.start_hosts(&[first, second]);
        w.run_for(1_900 * MS);
        w.start_sidecar(master);
        w.run_for(3 * SEC);
        for host in [first, second] {
            switch_over(w, host);
            w.run_for(2 * SEC);
        }
        stop(w, master);
        w.write_some(second, 10);
        w.start_node(master);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// A planted fault lets the stale volume win. The only volume with the last writes must survive that.
#[test]
fn files_with_confirmed_writes_stay_until_their_rescue_succeeds() {
    let wrong_election = |config: &mut SimConfig| {
        durable_volumes(config);
        (config.ablation.ignore_data_in_rank, config.ablation.discard_unread) = (true, true);
    };
    run_scenario(3, wrong_election, |w| {
        w.invariants.has_wrong_election = true;
        let [master, second, stale] = start(w);
        w.block_redis_port(stale, master, PathState::Refused);
        w.write_some(master, 10);
        let data = w.data(master);
        w.kill_all();
        w.block_redis_port(stale, master, PathState::Open);
        w.lose_volume(second);
        (w.hosts[master].volume.rescue_fails, w.hosts[stale].priority) = (true, 1);
        w.start_hosts(&[stale, second, master]);
        w.expect(10 * SEC, "the stale volume wins", |w| w.leads(stale));
        w.assert_always(5 * SEC, "the files stay", |w| w.data(master) == data);
        w.hosts[master].volume.rescue_fails = false;
        w.expect(5 * SEC, "all follow", World::copies_equal);
        assert!(w.hosts[master].volume.rescued.contains(&data));
    });
}
