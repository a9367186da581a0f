//! Tests that the simulator notices a broken election. Each test switches off one rule or plants
//! one bug, and expects a failure from the faults or the execution that need the rule. The intact
//! election must pass the same seeds.

use hive_election::{Ablation, NodeRole};
use hive_simulation::faults::{Fault, FaultMix};
use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{A, B, C, D, default_config, try_scenario};
use hive_simulation::seeded_run::{FaultPlan, SweepStats, run_catching_panics, sweep};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::failover::{addresses_8_to_10, nine_before_ten};
use crate::executions::{
    empty_nodes, harmful_requests, import, lineages, members, one_sync_replica, partitions, people,
    preferred_sync_mode, quorum, sync_replicas, terms, unreadable_copies, volumes,
};

/// Asserts that seeded runs notice the ablation: it violates an invariant in a seed that the intact
/// election passes, or it loses clearly more acknowledged writes over all seeds.
fn assert_caught_by_seeds(mix: FaultMix, configure: fn(&mut FaultPlan), ablate: fn(&mut Ablation)) {
    let mut ablation = Ablation::default();
    ablate(&mut ablation);
    let max_seeds = 600;
    let mut ablated = FaultPlan::with_mix(mix.clone(), ablation);
    configure(&mut ablated);
    let mut baseline = FaultPlan::with_mix(mix, Ablation::default());
    configure(&mut baseline);
    let mut ablated_stats = SweepStats::default();
    let mut first = 0;
    while first < max_seeds {
        let batch = sweep(&ablated, first, 100, true);
        if let Some((seed, violation)) = batch.failures.first() {
            let baseline_run = run_catching_panics(&baseline, *seed, true);
            assert!(
                baseline_run.violations.is_empty(),
                "{}\nthe intact election breaks it too: {:?}",
                baseline_run.log,
                baseline_run.violations
            );
            println!("caught by seed {seed}: {violation}");
            return;
        }
        ablated_stats.lost += batch.lost;
        ablated_stats.acknowledged += batch.acknowledged;
        first += 100;
    }
    let baseline_stats = sweep(&baseline, 0, max_seeds, true);
    println!(
        "lost {} of {}, intact election {}",
        ablated_stats.lost, ablated_stats.acknowledged, baseline_stats.lost
    );
    assert!(
        baseline_stats.failures.is_empty(),
        "the intact election fails: {:?}",
        baseline_stats.failures
    );
    assert!(
        ablated_stats.lost > 2 * baseline_stats.lost + 20,
        "none of {max_seeds} seeds notices the ablation"
    );
}

/// Asserts that a scenario passes with every seed, and fails with at least one seed once `ablate`
/// has changed the settings.
pub(crate) fn assert_caught_by_scenario(
    hosts: usize,
    configure: fn(&mut SimConfig),
    ablate: fn(&mut SimConfig),
    body: fn(&mut World),
) {
    let mut failed = None;
    for seed in 0..24 {
        let mut config = SimConfig::new(seed);
        configure(&mut config);
        if try_scenario(config.clone(), hosts, body).is_err() {
            let log = try_scenario(SimConfig { logging: true, ..config }, hosts, body);
            panic!("the intact election fails with seed {seed}:\n{}", log.unwrap_err());
        }
        ablate(&mut config);
        failed = failed.or_else(|| try_scenario(config, hosts, body).err());
    }
    println!("caught: {:?}", failed.as_deref().map(str::trim));
    assert!(failed.is_some(), "no seed notices the ablation");
}

fn default_plan(_: &mut FaultPlan) {}

fn slow_syncs(plan: &mut FaultPlan) {
    plan.slow_syncs = true;
}

fn late_streams(plan: &mut FaultPlan) {
    plan.late_streams = true;
}

fn with_sync_replicas(plan: &mut FaultPlan) {
    (plan.quorum, plan.members, plan.sync) = (true, true, true);
    plan.max_fault_interval = 1_500 * MS;
}

/// The simulator must notice if, with `--sync-replicas`, a leader begins an epoch without enough
/// valid copies to be sure of having every acknowledged write (ELECTION 8.3).
#[test]
fn ablation_sync_any_epoch() {
    let mix = FaultMix::new(&[
        (Fault::Partition, 4),
        (Fault::RedisCrash, 2),
        (Fault::RedisQuickRestart, 2),
        (Fault::SidecarCrash, 2),
    ]);
    assert_caught_by_seeds(mix, with_sync_replicas, |it| it.sync_any_epoch = true);
}

/// The simulator must notice if a copy that was lost is valid for `--sync-replicas` again as soon
/// as it is in sync, before the leader waits for its confirmations (ELECTION 8.3).
#[test]
fn ablation_sync_counts_at_once() {
    let ablate = |config: &mut SimConfig| config.ablation.sync_counts_at_once = true;
    assert_caught_by_scenario(3, preferred_sync_mode, ablate, sync_replicas::lost_copy_comes_back);
}

/// The simulator must notice if a node confirms every marker, whatever its epoch (ELECTION 8.3).
#[test]
fn ablation_sync_confirms_always() {
    let ablate = |config: &mut SimConfig| config.ablation.sync_confirms_always = true;
    assert_caught_by_scenario(3, one_sync_replica, ablate, sync_replicas::late_marker);
}

/// The simulator must notice if a reply always relies on the marker behind its request
/// (ELECTION 8.3).
#[test]
fn ablation_trusts_overtaken_markers() {
    let ablate = |config: &mut SimConfig| config.trusts_overtaken_markers = true;
    assert_caught_by_scenario(3, one_sync_replica, ablate, sync_replicas::overtaken_writes);
}

/// The simulator must notice if elections rely on a raised `--sync-replicas` at once, before the
/// earlier writes are in that many copies (ELECTION 8.3).
#[test]
fn ablation_sync_raises_at_once() {
    let ablate = |config: &mut SimConfig| config.ablation.sync_raises_at_once = true;
    assert_caught_by_scenario(3, one_sync_replica, ablate, sync_replicas::one_copy_lags);
}

/// The simulator must notice if a node confirms writes before its Redis has stored the epoch
/// (ELECTION 8.3).
#[test]
fn ablation_sync_forgets() {
    let ablate = |config: &mut SimConfig| config.ablation.sync_forgets = true;
    assert_caught_by_scenario(3, one_sync_replica, ablate, sync_replicas::nothing_is_stored);
}

fn frequent_faults(plan: &mut FaultPlan) {
    plan.max_fault_interval = 800 * MS;
}

/// The simulator must notice if the death of a sidecar causes a failover although its master runs
/// (ELECTION 4.3).
#[test]
fn ablation_no_surviving_master() {
    let mix = FaultMix::new(&[(Fault::SidecarCrash, 3)]);
    assert_caught_by_seeds(mix, slow_syncs, |it| it.no_surviving_master = true);
}

/// The simulator must notice if a node votes while its Redis still replicates (ELECTION 4.5).
#[test]
fn ablation_no_detach_before_vote() {
    let mix = FaultMix::new(&[
        (Fault::Partition, 3),
        (Fault::PortCut, 3),
        (Fault::NodeCrash, 2),
        (Fault::RedisFreeze, 2),
    ]);
    assert_caught_by_seeds(mix, frequent_faults, |it| it.no_detach_before_vote = true);
}

/// The simulator must notice if the winner of an election does not compare its own copy with the
/// copies that the voters describe in their votes (ELECTION 4.6b).
#[test]
fn ablation_no_frozen_copies() {
    let mix = FaultMix::new(&[(Fault::NodeCrash, 4), (Fault::RedisCrash, 2)]);
    assert_caught_by_seeds(mix, late_streams, |it| it.no_frozen_copies = true);
}

/// The simulator must notice if a node counts its own freeze as the silence of its peers (ELECTION
/// 3).
#[test]
fn ablation_no_gap_counting() {
    let ablate = |config: &mut SimConfig| config.ablation.no_gap_counting = true;
    assert_caught_by_scenario(2, default_config, ablate, |w| {
        w.start_hive();
        let before = w.leaderships_started();
        // Frames to a suspended machine only arrive after it has woken.
        w.freeze_sidecar(B, 1_500 * MS);
        w.isolate(B, Ports::Peer);
        w.run_for(1_499 * MS);
        w.heal_network();
        w.run_for(2 * SEC);
        assert_eq!(w.leaderships_started(), before, "a freeze of a follower causes no election");
    });
}

/// The simulator must notice if a node only follows a leader that also hears it (ELECTION 4.7).
#[test]
fn ablation_no_one_way_deference() {
    let ablate = |config: &mut SimConfig| config.ablation.no_one_way_deference = true;
    assert_caught_by_scenario(2, default_config, ablate, partitions::one_way_link);
}

/// The simulator must notice if a follower switches to a leader with a higher epoch although it
/// still hears its own leader (ELECTION 4.7).
#[test]
fn ablation_leave_heard_leader() {
    let ablate = |config: &mut SimConfig| config.ablation.leave_heard_leader = true;
    assert_caught_by_scenario(4, default_config, ablate, |w| {
        w.start_hive();
        w.isolate(C, Ports::Both);
        w.expect(6 * SEC, "C leads alone", |w| w.leads(C));
        // C steps down when it wakes up, and then leads in a later epoch than A.
        w.freeze_sidecar(C, 4 * SEC);
        w.run_for(5 * SEC);
        w.expect(6 * SEC, "C leads again", |w| w.leads(C));
        w.write_some(C, 3);
        w.write_some(A, 60);
        w.expect(SEC, "B and D are caught up", |w| w.is_caught_up(B, A) && w.is_caught_up(D, A));
        let expected = w.data(A);
        // The followers hear C again, but A and C never hear each other.
        for (a, b) in [(B, C), (D, C)] {
            w.set_path(a, b, Ports::Both, PathState::Open);
            w.set_path(b, a, Ports::Both, PathState::Open);
        }
        w.set_path(A, C, Ports::Redis, PathState::Open);
        w.set_path(C, A, Ports::Redis, PathState::Open);
        w.assert_always(4 * SEC, "the followers of A stay with it", |w| {
            !w.routes_to(B, C) && !w.routes_to(D, C)
        });
        w.assert_converges_to(12 * SEC, expected);
    });
}

/// The simulator must notice if a leader stays although another node has a better copy (ELECTION
/// 4.8).
#[test]
fn ablation_no_step_down_for_better_copy() {
    let ablate = |config: &mut SimConfig| config.ablation.no_step_down_for_better_copy = true;
    assert_caught_by_scenario(4, default_config, ablate, partitions::isolated_higher_epoch);
}

/// The simulator must notice if a node follows a leader of another lineage with less data (ELECTION
/// 2.8).
#[test]
fn ablation_no_lineage_guard() {
    let ablate = |config: &mut SimConfig| config.ablation.no_lineage_guard = true;
    assert_caught_by_scenario(
        3,
        default_config,
        ablate,
        empty_nodes::empty_leader_is_known_through_a_peer,
    );
}

/// The simulator must notice if a node follows any leader, even if its own copy ranks first
/// (ELECTION 2.8).
#[test]
fn ablation_discard_unread() {
    let ablate = |config: &mut SimConfig| config.ablation.discard_unread = true;
    assert_caught_by_scenario(3, default_config, ablate, unreadable_copies::newest_copy_is_busy);
}

/// The simulator must notice if copies rank by offset alone (ELECTION 2.6).
#[test]
fn ablation_no_terms() {
    let ablate = |config: &mut SimConfig| config.ablation.no_terms = true;
    let slow = terms::slow_transfers;
    assert_caught_by_scenario(3, slow, ablate, terms::confirmed_writes);
}

/// The simulator must notice if a restarted sidecar does not read the term of its copy from Redis
/// (ELECTION 2.4).
#[test]
fn ablation_forget_terms() {
    let ablate = |config: &mut SimConfig| config.ablation.forget_terms = true;
    let slow = terms::slow_transfers;
    assert_caught_by_scenario(3, slow, ablate, terms::restarted_sidecars);
}

/// The simulator must notice if a restarted sidecar does not read the lineage of its copy from
/// Redis (ELECTION 2.4).
#[test]
fn ablation_forget_lineages() {
    let ablate = |config: &mut SimConfig| config.ablation.forget_lineages = true;
    let slow = terms::slow_transfers;
    assert_caught_by_scenario(3, slow, ablate, terms::old_copy_with_more_keys);
}

/// The simulator must notice if a vote never expires, even if its candidate never leads (ELECTION
/// 4.5).
#[test]
fn ablation_no_vote_expiry() {
    let mix =
        FaultMix::new(&[(Fault::Partition, 3), (Fault::SidecarCrash, 3), (Fault::LossyNetwork, 2)]);
    assert_caught_by_seeds(mix, frequent_faults, |it| it.no_vote_expiry = true);
}

/// The simulator must notice if a node obeys an order to lead an epoch that already has a leader
/// (ELECTION 6).
#[test]
fn ablation_no_transfer_epoch_check() {
    let ablate = |config: &mut SimConfig| config.ablation.no_transfer_epoch_check = true;
    assert_caught_by_scenario(3, default_config, ablate, |w| {
        w.start_hive();
        w.crash_sidecar(A);
        w.expect(3 * SEC, "an acting leader leads", |w| w.leader_count() == 1);
        w.start_sidecar(A);
        let follower = Some(NodeRole::Follower);
        w.expect(3 * SEC, "A follows the acting leader", |w| {
            w.role(A) == follower && w.leader_count() == 1
        });
        let acting_leader = if w.role(B) == follower { C } else { B };
        w.send_stale_transfer(acting_leader, A);
        let leadership =
            w.running_sidecar(acting_leader).observed.leadership.map(|leadership| leadership.epoch);
        let steals = |w: &World| {
            let observed = w.running_sidecar(A).observed;
            Some(observed.role) != follower
                && observed.leadership.map(|leadership| leadership.epoch) == leadership
        };
        w.assert_always(2 * SEC, "a stale order is void", |w| !steals(w));
    });
}

/// The simulator must notice if leases never end, so that an isolated leader keeps acknowledging
/// writes (ELECTION 8).
#[test]
fn ablation_no_lease() {
    let configure = quorum::busy_quorum_of_two;
    let ablate = |config: &mut SimConfig| config.ablation.no_lease = true;
    assert_caught_by_scenario(3, configure, ablate, quorum::isolated_leader);
}

/// The simulator must notice if leases never end, so that a frozen leader passes old replies to its
/// clients when it wakes (ELECTION 8).
#[test]
fn ablation_no_lease_of_a_frozen_leader() {
    let configure = quorum::busy_quorum_of_three;
    let ablate = |config: &mut SimConfig| config.ablation.no_lease = true;
    assert_caught_by_scenario(5, configure, ablate, quorum::frozen_leader);
}

/// The simulator must notice if the quorum counts addresses, because the nodes have no `--members`
/// (ELECTION 8.2).
#[test]
fn ablation_addresses_count_instead_of_members() {
    let ablate = |config: &mut SimConfig| config.members = 0;
    assert_caught_by_scenario(
        3,
        members::three_members,
        ablate,
        members::new_pods_beside_a_minority,
    );
    assert_caught_by_scenario(3, members::three_members, ablate, members::dead_address_stays);
}

/// The simulator must notice if a node counts for a quorum although its `--members` and `--quorum`
/// allow two quorums without a common node (ELECTION 8.2).
#[test]
fn ablation_no_members_rule() {
    let ablate = |config: &mut SimConfig| config.ablation.no_members_rule = true;
    assert_caught_by_scenario(3, members::three_members, ablate, members::members_change_at_once);
}

#[test]
fn planted_vote_twice() {
    let mix =
        FaultMix::new(&[(Fault::NodeCrash, 3), (Fault::LossyNetwork, 3), (Fault::SidecarCrash, 1)]);
    assert_caught_by_seeds(mix, frequent_faults, |it| it.vote_twice = true);
}

#[test]
fn planted_ignore_data_in_rank() {
    let mix = FaultMix::new(&[(Fault::PortCut, 4), (Fault::NodeCrash, 3)]);
    assert_caught_by_seeds(mix, frequent_faults, |it| it.ignore_data_in_rank = true);
}

#[test]
fn planted_ips_as_text() {
    let ablate = |config: &mut SimConfig| config.ablation.ips_as_text = true;
    assert_caught_by_scenario(3, addresses_8_to_10, ablate, nine_before_ten);
}

#[test]
fn planted_promote_before_votes() {
    let mix = FaultMix::new(&[(Fault::NodeCrash, 3), (Fault::PortCut, 2), (Fault::Partition, 1)]);
    assert_caught_by_seeds(mix, default_plan, |it| it.promote_before_votes = true);
}

#[test]
fn planted_keep_leading_after_restart() {
    let mix = FaultMix::new(&[(Fault::RedisQuickRestart, 4)]);
    assert_caught_by_seeds(mix, default_plan, |it| it.keep_leading_after_restart = true);
}

#[test]
fn planted_empty_bootstraps_at_once() {
    let ablate = |config: &mut SimConfig| config.ablation.empty_bootstraps_at_once = true;
    assert_caught_by_scenario(3, default_config, ablate, |w| {
        w.start_hive_on(&[A, B]);
        w.isolate(C, Ports::Both);
        w.start_node(C);
        w.assert_always(6 * SEC, "an isolated empty node waits", |w| !w.is_master(C));
    });
}

/// The simulator must notice if a copy confirms writes although some members do not list it
/// (ELECTION 8.3).
#[test]
fn ablation_sync_own_list_only() {
    let ablate = |config: &mut SimConfig| config.ablation.sync_own_list_only = true;
    assert_caught_by_scenario(4, one_sync_replica, ablate, sync_replicas::split_while_growing);
}

/// Each of these executions fails with the ranking of protocol 1.8 (ELECTION 2.6).
#[test]
fn ablation_ranks_by_term_only() {
    let ablate = |config: &mut SimConfig| config.ablation.ranks_by_term_only = true;
    assert_caught_by_scenario(3, default_config, ablate, lineages::empty_node_leads_alone);
    assert_caught_by_scenario(3, default_config, ablate, lineages::lineage_id_is_forgotten);
    assert_caught_by_scenario(3, one_sync_replica, ablate, import::writes_follow_a_cut_off_import);
}

/// Declares a test for each rule of volumes: its execution passes, and fails without the rule
/// (ELECTION 9).
macro_rules! volume_ablations {
    ($($test:ident: $configure:ident, $($switch:ident).+, $execution:expr;)*) => {
        $(#[test]
        fn $test() {
            let ablate = |config: &mut SimConfig| config.$($switch).+ = true;
            assert_caught_by_scenario(3, volumes::$configure, ablate, $execution);
        })*
    };
}

volume_ablations! {
    ablation_volume_records_without_fsync:
        volumes, records_without_fsync, volumes::power_cut_of_the_master_after_its_record;
    ablation_volume_replica_records_first:
        volumes, ablation.volume_replica_records_first, volumes::all_processes_end_under_load;
    ablation_volume_serves_unrecorded:
        volumes, ablation.volume_serves_unrecorded, volumes::all_processes_end_after_a_switchover;
    ablation_volume_no_ties:
        volumes, ablation.volume_no_ties, volumes::all_processes_end_under_load;
    ablation_volume_follows_at_once:
        volumes, ablation.volume_follows_at_once, volumes::restore_before_an_outage;
    ablation_volume_any_members:
        volumes, ablation.volume_any_members, volumes::the_oldest_disk_starts_first;
    ablation_volume_no_new_term:
        volumes, ablation.volume_no_new_term, volumes::two_outages_in_a_row;
    ablation_volume_forgets_epoch:
        volumes, ablation.volume_forgets_epoch, volumes::two_outages_in_a_row;
    ablation_volume_no_new_count:
        volumes, ablation.volume_no_new_count, volumes::missing_disks_return_after_start_without;
    ablation_volume_unrecorded_successor:
        volumes, ablation.volume_unrecorded_successor, volumes::switchover_during_a_rewrite;
    ablation_volume_master_stops_first:
        volumes, ablation.volume_master_stops_first, volumes::clean_stop_with_lagging_replicas;
    ablation_volume_confirms_unrecorded:
        durable_volumes, ablation.volume_confirms_unrecorded, volumes::confirmed_writes_and_a_lost_volume;
    ablation_volume_no_rescue:
        volumes, ablation.volume_no_rescue, volumes::a_crashed_master_returns;
    ablation_volume_of_another_hive_ranks:
        durable_volumes, ablation.volume_stored_always_ranks, people::a_volume_of_another_hive;
    ablation_volume_from_before_start_without_ranks:
        durable_volumes, ablation.volume_stored_always_ranks, people::start_without_twice;
    ablation_volume_that_has_diverged_ranks:
        durable_volumes, ablation.volume_stored_always_ranks,
        people::a_later_volume_returns_to_a_hive_that_began_from_snapshots;
    ablation_volume_unrecorded_operation:
        durable_volumes, ablation.volume_unrecorded_operation, people::an_outage_right_after_a_restore;
}

#[test]
fn ablation_no_failover_backoff() {
    let ablate = |config: &mut SimConfig| config.ablation.no_failover_backoff = true;
    for configure in [default_config, one_sync_replica] {
        assert_caught_by_scenario(
            3,
            configure,
            ablate,
            harmful_requests::a_request_kills_six_masters,
        );
    }
    assert_caught_by_scenario(
        3,
        default_config,
        ablate,
        harmful_requests::a_slow_request_is_repeated,
    );
}
