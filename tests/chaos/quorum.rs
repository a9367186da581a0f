//! Steps for hives with `--quorum 2`, which must never have two masters. Each write records which
//! promotion of which Redis executed it, and the writes of two promotions must not overlap in time.

use hive_local::nodes::NodePart;
use hive_test_support::chaos::network::Ports;
use hive_test_support::chaos::too_late;
use hive_test_support::chaos::workload::LoadConfig;

use crate::network_faults::cut_leader_one_way;
use crate::runner::{HiveSpec, LIGHT_LOAD, Runner};
use crate::step::{ChaosRun, ChaosStep, StepResult, may_lose_tail};

/// Writers at every node, and one with slow scripts. On a busy machine a script blocks Redis for
/// several seconds instead of one, so recovery may need [`SLOW_RECOVERY_TIMEOUT`].
const BUSY_LOAD: LoadConfig =
    LoadConfig { writers: 6, large_value_interval: None, script_seconds: 1, ..LIGHT_LOAD };

const QUORUM_STEPS: [ChaosStep; 3] = [
    may_lose_tail("the leader is cut off at a random phase", isolate_quorum_leader).slow(),
    may_lose_tail("the leader is cut off, its pod is frozen for a while", isolate_and_freeze_pod)
        .slow(),
    may_lose_tail("the leader's sidecar is frozen, nothing is cut", freeze_quorum_leader).slow(),
];

/// The steps that only long runs add.
const LONG_QUORUM_STEPS: [ChaosStep; 2] = [
    may_lose_tail("only one direction of the leader's links lives", cut_random_direction),
    may_lose_tail(
        "the leader is cut off, its sidecar is frozen for a while",
        isolate_and_freeze_sidecar,
    ),
];

/// The flags of a hive that has a quorum, but no `--members`.
pub const QUORUM_ARGS: &[&str] = &["--quorum", "2"];

pub fn run_quorum(runner: &mut Runner) {
    let spec = HiveSpec { args: QUORUM_ARGS, load_config: BUSY_LOAD, ..HiveSpec::new(runner.seed) };
    let rounds = if runner.long_run { 10 } else { 1 };
    for _ in 0..rounds {
        runner.run_steps("quorum 2 of 3", spec, &QUORUM_STEPS);
        if runner.long_run {
            runner.run_steps("quorum 2 of 3", spec, &LONG_QUORUM_STEPS);
        }
    }
}

/// Cuts the leader off at a random moment between two heartbeats, and freezes its processes in
/// `frozen`, if any, for a part of the partition. The leader must have stepped down before the
/// partition ends.
fn isolate_leader_with(chaos: &mut ChaosRun, frozen: Option<NodePart>) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.leader);
    chaos.sleep_between(0, 400);
    chaos.hive.network.update(|net| net.cut(&[before.leader], &others, Ports::All))?;
    match frozen {
        None => chaos.sleep_between(2000, 2500),
        Some(part) => {
            chaos.sleep_between(0, 700);
            chaos.hive.freeze(before.leader, part)?;
            chaos.sleep_between(500, 1800);
            chaos.hive.thaw(before.leader, part)?;
            chaos.sleep_between(300, 800);
        }
    }
    let still_leads = chaos.hive.status(before.leader).is_some_and(|s| s["role"] == "leader");
    chaos.hive.network.update(|net| net.heal())?;
    if still_leads {
        Err(too_late("one of three still leads with a quorum of two").into())
    } else {
        Ok(())
    }
}

pub fn isolate_quorum_leader(chaos: &mut ChaosRun) -> StepResult {
    isolate_leader_with(chaos, None)
}

fn isolate_and_freeze_sidecar(chaos: &mut ChaosRun) -> StepResult {
    isolate_leader_with(chaos, Some(NodePart::Sidecar))
}

fn isolate_and_freeze_pod(chaos: &mut ChaosRun) -> StepResult {
    isolate_leader_with(chaos, Some(NodePart::Both))
}

fn cut_random_direction(chaos: &mut ChaosRun) -> StepResult {
    let outbound = chaos.rng.chance(1, 2);
    cut_leader_one_way(chaos, outbound)
}

fn freeze_quorum_leader(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.sleep_between(0, 400);
    chaos.hive.freeze(before.leader, NodePart::Sidecar)?;
    chaos.sleep_between(300, 2500);
    Ok(chaos.hive.thaw(before.leader, NodePart::Sidecar)?)
}
