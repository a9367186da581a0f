//! Tests that the simulator notices a broken election. Each test switches off one rule or plants
//! one bug, and expects a failure from the faults or the execution that need the rule. The intact
//! election must pass the same seeds.

use hive_election::{Ablation, NodeRole};
use hive_simulation::faults::FaultMix;
use hive_simulation::network::PathState;
use hive_simulation::scenario::{default_config, try_scenario, try_scenario_in};
use hive_simulation::seeded_run::{FaultPlan, SweepStats, run_catching_panics, sweep};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::failover::{addresses_8_to_10, nine_before_ten};
use crate::executions::{
    empty_nodes, members, one_sync_replica, partitions, preferred_sync_mode, quorum, sync_replicas,
    terms, unreadable_copies,
};

const NO_FAULTS: FaultMix = FaultMix::NONE;

/// Demands that the ablated core breaks an invariant, does not converge, or loses clearly more
/// acknowledged writes than the whole one does in the same seeds.
fn assert_caught_by_seeds(mix: FaultMix, configure: fn(&mut FaultPlan), ablation: Ablation) {
    let max_seeds = 600;
    let mut ablated = FaultPlan::with_mix(mix, ablation);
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
                "{}\nthe whole core breaks it too: {:?}",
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
        "lost {} of {}, whole core {}",
        ablated_stats.lost, ablated_stats.acknowledged, baseline_stats.lost
    );
    assert!(
        baseline_stats.failures.is_empty(),
        "the whole core fails: {:?}",
        baseline_stats.failures
    );
    assert!(
        ablated_stats.lost > 2 * baseline_stats.lost + 20,
        "nothing was found in {max_seeds} seeds"
    );
}

/// Demands that an execution that passes with the whole core fails with the ablated one.
fn assert_caught_by_scenario(
    hosts: usize,
    configure: fn(&mut SimConfig),
    ablate: fn(&mut SimConfig),
    body: fn(&mut World),
) {
    let mut failed = None;
    for seed in 0..24 {
        try_scenario(seed, false, hosts, configure, body).expect("the whole core passes");
        let result = run_ablated(seed, hosts, configure, ablate, body);
        failed = failed.or(result.err());
    }
    println!("caught: {:?}", failed.as_deref().map(str::trim));
    assert!(failed.is_some(), "nothing was found");
}

fn run_ablated(
    seed: u64,
    hosts: usize,
    configure: fn(&mut SimConfig),
    ablate: fn(&mut SimConfig),
    body: fn(&mut World),
) -> Result<(), String> {
    let mut config = SimConfig::new(seed);
    configure(&mut config);
    ablate(&mut config);
    try_scenario_in(World::new(config, hosts), body)
}

fn default_plan(_: &mut FaultPlan) {}

fn slow_syncs(plan: &mut FaultPlan) {
    plan.slow_syncs = true;
}

fn late_streams(plan: &mut FaultPlan) {
    plan.late_streams = true;
}

/// With `--sync-replicas`.
fn with_sync_replicas(plan: &mut FaultPlan) {
    (plan.quorum, plan.members, plan.sync) = (true, true, true);
    plan.max_fault_interval = 1_500 * MS;
}

#[test]
fn ablation_sync_any_epoch() {
    let mix =
        FaultMix { partition: 4, redis_crash: 2, redis_reboot: 2, sidecar_crash: 2, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        with_sync_replicas,
        Ablation { sync_any_epoch: true, ..Default::default() },
    );
}

#[test]
fn ablation_sync_counts_at_once() {
    let ablate = |c: &mut SimConfig| c.ablation.sync_counts_at_once = true;
    assert_caught_by_scenario(3, preferred_sync_mode, ablate, sync_replicas::lost_copy_comes_back);
}

#[test]
fn ablation_sync_confirms_always() {
    let ablate = |c: &mut SimConfig| c.ablation.sync_confirms_always = true;
    assert_caught_by_scenario(3, one_sync_replica, ablate, sync_replicas::late_marker);
}

#[test]
fn ablation_sync_raises_at_once() {
    let ablate = |c: &mut SimConfig| c.ablation.sync_raises_at_once = true;
    assert_caught_by_scenario(3, one_sync_replica, ablate, sync_replicas::one_copy_lags);
}

#[test]
fn ablation_sync_forgets() {
    let ablate = |c: &mut SimConfig| c.ablation.sync_forgets = true;
    assert_caught_by_scenario(3, one_sync_replica, ablate, sync_replicas::nothing_is_stored);
}

fn frequent_faults(plan: &mut FaultPlan) {
    plan.max_fault_interval = 800 * MS;
}

#[test]
fn ablation_no_surviving_master() {
    let mix = FaultMix { sidecar_crash: 3, node_freeze: 0, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        slow_syncs,
        Ablation { no_surviving_master: true, ..Default::default() },
    );
}

#[test]
fn ablation_no_detach_before_vote() {
    let mix = FaultMix { partition: 3, port_cut: 3, node_crash: 2, redis_freeze: 2, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        frequent_faults,
        Ablation { no_detach_before_vote: true, ..Default::default() },
    );
}

#[test]
fn ablation_no_frozen_copies() {
    let mix = FaultMix { node_crash: 4, redis_crash: 2, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        late_streams,
        Ablation { no_frozen_copies: true, ..Default::default() },
    );
}

#[test]
fn ablation_no_gap_counting() {
    let ablate = |c: &mut SimConfig| c.ablation.no_gap_counting = true;
    assert_caught_by_scenario(2, default_config, ablate, |w| {
        w.start_hive();
        let before = w.leaderships_started();
        // What is sent to a paused machine comes after it woke.
        w.freeze_sidecar(1, 1_500 * MS);
        w.isolate(1, true, false);
        w.run_for(1_499 * MS);
        w.heal_network();
        w.run_for(2 * SEC);
        assert_eq!(w.leaderships_started(), before, "who slept knows nothing of silence");
    });
}

#[test]
fn ablation_no_one_way_deference() {
    let ablate = |c: &mut SimConfig| c.ablation.no_one_way_deference = true;
    assert_caught_by_scenario(2, default_config, ablate, partitions::one_way_link);
}

#[test]
fn ablation_leave_heard_leader() {
    let ablate = |c: &mut SimConfig| c.ablation.leave_heard_leader = true;
    assert_caught_by_scenario(4, default_config, ablate, |w| {
        w.start_hive();
        w.isolate(2, true, true);
        w.expect(6 * SEC, "C leads alone", |w| w.role(2) == Some(NodeRole::Leader));
        // C steps down when it wakes up, and then leads in a later epoch than A.
        w.freeze_sidecar(2, 4 * SEC);
        w.run_for(5 * SEC);
        w.expect(6 * SEC, "C leads again", |w| w.role(2) == Some(NodeRole::Leader));
        w.write_some(2, 3);
        w.write_some(0, 60);
        w.expect(SEC, "B and D have all", |w| w.is_caught_up(1, 0) && w.is_caught_up(3, 0));
        let expected = w.data(0);
        // C is back for its followers; A and C never hear each other.
        for (a, b) in [(1, 2), (3, 2)] {
            w.set_path(a, b, true, true, PathState::Open);
            w.set_path(b, a, true, true, PathState::Open);
        }
        w.set_path(0, 2, false, true, PathState::Open);
        w.set_path(2, 0, false, true, PathState::Open);
        w.assert_always(4 * SEC, "its followers stay", |w| {
            !w.routes_to(1, 2) && !w.routes_to(3, 2)
        });
        w.assert_converges_to(12 * SEC, expected);
    });
}

#[test]
fn ablation_no_step_down_for_better_copy() {
    let ablate = |c: &mut SimConfig| c.ablation.no_step_down_for_better_copy = true;
    assert_caught_by_scenario(4, default_config, ablate, partitions::isolated_higher_epoch);
}

#[test]
fn ablation_no_lineage_guard() {
    let ablate = |c: &mut SimConfig| c.ablation.no_lineage_guard = true;
    assert_caught_by_scenario(
        3,
        default_config,
        ablate,
        empty_nodes::empty_leader_is_known_through_a_peer,
    );
}

#[test]
fn ablation_discard_unread() {
    let ablate = |c: &mut SimConfig| c.ablation.discard_unread = true;
    assert_caught_by_scenario(3, default_config, ablate, unreadable_copies::newest_copy_is_busy);
}

#[test]
fn ablation_no_terms() {
    let ablate = |c: &mut SimConfig| c.ablation.no_terms = true;
    let slow = terms::slow_transfers;
    assert_caught_by_scenario(3, slow, ablate, terms::confirmed_writes);
}

#[test]
fn ablation_forget_terms() {
    let ablate = |c: &mut SimConfig| c.ablation.forget_terms = true;
    let slow = terms::slow_transfers;
    assert_caught_by_scenario(3, slow, ablate, terms::restarted_sidecars);
}

#[test]
fn ablation_forget_lineages() {
    let ablate = |c: &mut SimConfig| c.ablation.forget_lineages = true;
    let slow = terms::slow_transfers;
    assert_caught_by_scenario(3, slow, ablate, terms::old_copy_with_more_keys);
}

#[test]
fn ablation_no_vote_expiry() {
    let mix = FaultMix { partition: 3, sidecar_crash: 3, lossy_network: 2, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        frequent_faults,
        Ablation { no_vote_expiry: true, ..Default::default() },
    );
}

#[test]
fn ablation_no_transfer_epoch_check() {
    let ablate = |c: &mut SimConfig| c.ablation.no_transfer_epoch_check = true;
    assert_caught_by_scenario(3, default_config, ablate, |w| {
        w.start_hive();
        w.crash_sidecar(0);
        w.expect(3 * SEC, "a regent leads", |w| w.leader_count() == 1);
        w.start_sidecar(0);
        let follower = Some(NodeRole::Follower);
        w.expect(3 * SEC, "A follows it", |w| w.role(0) == follower && w.leader_count() == 1);
        let acting_leader = if w.role(1) == follower { 2 } else { 1 };
        w.send_stale_transfer(acting_leader, 0);
        let leadership =
            w.running_sidecar(acting_leader).observed.leadership.map(|leadership| leadership.epoch);
        let steals = |w: &World| {
            let observed = w.running_sidecar(0).observed;
            Some(observed.role) != follower
                && observed.leadership.map(|leadership| leadership.epoch) == leadership
        };
        w.assert_always(2 * SEC, "a stale order is void", |w| !steals(w));
    });
}

#[test]
fn ablation_no_lease() {
    let configure = |c: &mut SimConfig| {
        c.quorum = 2;
        c.write_interval = 8 * MS;
    };
    let ablate = |c: &mut SimConfig| c.ablation.no_lease = true;
    assert_caught_by_scenario(3, configure, ablate, quorum::isolated_leader);
}

#[test]
fn ablation_no_lease_of_a_frozen_leader() {
    let configure = |c: &mut SimConfig| {
        c.quorum = 3;
        c.write_interval = 8 * MS;
    };
    let ablate = |c: &mut SimConfig| c.ablation.no_lease = true;
    assert_caught_by_scenario(5, configure, ablate, quorum::frozen_leader);
}

#[test]
fn ablation_addresses_count_instead_of_members() {
    let ablate = |c: &mut SimConfig| c.members = 0;
    assert_caught_by_scenario(
        3,
        members::three_members,
        ablate,
        members::new_pods_beside_a_minority,
    );
    assert_caught_by_scenario(3, members::three_members, ablate, members::dead_address_stays);
}

#[test]
fn ablation_no_members_rule() {
    let ablate = |c: &mut SimConfig| c.ablation.no_members_rule = true;
    assert_caught_by_scenario(3, members::three_members, ablate, members::members_change_at_once);
}

#[test]
fn planted_vote_twice() {
    let mix = FaultMix { node_crash: 3, lossy_network: 3, sidecar_crash: 1, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        frequent_faults,
        Ablation { vote_twice: true, ..Default::default() },
    );
}

#[test]
fn planted_ignore_data_in_rank() {
    let mix = FaultMix { port_cut: 4, node_crash: 3, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        frequent_faults,
        Ablation { ignore_data_in_rank: true, ..Default::default() },
    );
}

#[test]
fn planted_ips_as_text() {
    let ablate = |c: &mut SimConfig| c.ablation.ips_as_text = true;
    assert_caught_by_scenario(3, addresses_8_to_10, ablate, nine_before_ten);
}

#[test]
fn planted_promote_before_votes() {
    let mix = FaultMix { node_crash: 3, port_cut: 2, partition: 1, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        default_plan,
        Ablation { promote_before_votes: true, ..Default::default() },
    );
}

#[test]
fn planted_keep_leading_after_restart() {
    let mix = FaultMix { redis_reboot: 4, ..NO_FAULTS };
    assert_caught_by_seeds(
        mix,
        default_plan,
        Ablation { keep_leading_after_restart: true, ..Default::default() },
    );
}

#[test]
fn planted_empty_bootstraps_at_once() {
    let ablate = |c: &mut SimConfig| c.ablation.empty_bootstraps_at_once = true;
    assert_caught_by_scenario(3, default_config, ablate, |w| {
        w.start_hive_on(&[0, 1]);
        w.isolate(2, true, true);
        w.start_node(2);
        w.assert_always(6 * SEC, "an empty one alone waits", |w| !w.is_master(2));
    });
}
