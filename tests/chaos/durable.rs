//! Steps for hives with `--sync-replicas 1`: while one copy at a time is missing, no acknowledged
//! write may be lost.

use hive_test_support::chaos::now_us;
use hive_test_support::chaos::workload::LoadConfig;

use crate::random_faults::{inject_node_fault, undo_fault};
use crate::runner::{DRAIN_TIMEOUT, HiveSpec, LIGHT_LOAD, Runner};
use crate::step::{AllowedLoss, ChaosRun, ChaosStep, SLOW_RECOVERY_TIMEOUT, StepResult};
use crate::{crashes, quorum};

/// The flags of the sidecars. With `--sync-reads on`, no read may show a write that is lost later.
const DURABLE_ARGS: &[&str] =
    &["--quorum", "2", "--members", "n1,n2,n3", "--sync-replicas", "1", "--sync-reads", "on"];
/// The duration of one step with random faults.
const RANDOM_STEP_US: u64 = 10_000_000;
/// The number of steps on one hive in a long run. More steps give longer histories to check.
const RANDOM_STEPS_PER_HIVE: usize = 6;
/// A long run starts this many hives that miss one copy at a time, which `--sync-replicas 1`
/// covers, for each hive that misses two.
const COVERED_PER_UNCOVERED: u64 = 4;

/// These steps have the slow timeout, because a restarted Redis must resync and a new epoch must
/// begin before its copy is valid for `--sync-replicas` again.
const DURABLE_STEPS: [ChaosStep; 5] = [
    ChaosStep {
        name: "the master's Redis is killed, other copies have every write",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: SLOW_RECOVERY_TIMEOUT,
        run: crashes::kill_master_redis,
    },
    ChaosStep {
        name: "the leader's pod is killed, other copies have every write",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: SLOW_RECOVERY_TIMEOUT,
        run: crashes::kill_leader_pod,
    },
    ChaosStep {
        name: "the leader is cut off and acknowledges nothing alone",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: SLOW_RECOVERY_TIMEOUT,
        run: quorum::isolate_quorum_leader,
    },
    ChaosStep {
        name: "all sidecars are killed at once while replies wait",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: SLOW_RECOVERY_TIMEOUT,
        run: crashes::kill_all_sidecars,
    },
    RANDOM_COVERED_STEP,
];

const RANDOM_COVERED_STEP: ChaosStep = ChaosStep {
    name: "random faults, one copy missing at a time",
    allowed_loss: AllowedLoss::None,
    recovery_timeout: SLOW_RECOVERY_TIMEOUT,
    run: |chaos| inject_random_faults(chaos, 1),
};

/// This step breaks two nodes at a time, which is more than `--sync-replicas 1` covers. Lost writes
/// are printed with their cause, and do not fail the step.
const RANDOM_UNCOVERED_STEP: ChaosStep = ChaosStep {
    name: "random faults, two copies missing at a time",
    allowed_loss: AllowedLoss::All,
    recovery_timeout: SLOW_RECOVERY_TIMEOUT,
    run: |chaos| inject_random_faults(chaos, 2),
};

/// Runs each step once on a hive of three members.
pub fn run_durable(runner: &mut Runner) {
    run_durable_steps(runner, "durable", runner.seed, &DURABLE_STEPS);
}

/// Runs one hive of a long run, with faults that the seed determines.
pub fn run_durable_random(runner: &mut Runner, seed: u64) {
    if seed.is_multiple_of(COVERED_PER_UNCOVERED + 1) {
        run_durable_steps(
            runner,
            &format!("durable, not covered {seed}"),
            seed,
            &[RANDOM_UNCOVERED_STEP; 2],
        );
    } else {
        run_durable_steps(
            runner,
            &format!("durable random {seed}"),
            seed,
            &[RANDOM_COVERED_STEP; RANDOM_STEPS_PER_HIVE],
        );
    }
}

fn run_durable_steps(runner: &mut Runner, name: &str, seed: u64, steps: &[ChaosStep]) {
    let args = DURABLE_ARGS.iter().chain(&["--drain-timeout", DRAIN_TIMEOUT]);
    let args: Vec<String> = args.map(|arg| (*arg).to_owned()).collect();
    let load_config = LoadConfig {
        durable_reads: DURABLE_ARGS.contains(&"--sync-reads"),
        register_clients: 6,
        ..LIGHT_LOAD
    };
    runner.run_steps_on(
        name,
        HiveSpec { nodes: 3, witness: false, args: &args, load_config, seed },
        steps,
    );
}

/// Injects random faults into `nodes` nodes at a time. A copy is missing until its resync has
/// ended, so each round waits until the hive is ready.
fn inject_random_faults(chaos: &mut ChaosRun, nodes: usize) -> StepResult {
    let end = now_us() + RANDOM_STEP_US;
    while now_us() < end {
        chaos.wait_until_ready()?;
        let mut active_faults = Vec::new();
        let mut intact = chaos.hive.hosts();
        for _ in 0..nodes {
            let host = chaos.rng.pick(&intact);
            intact.retain(|other| *other != host);
            if let Some((name, active)) = inject_node_fault(chaos, host, !active_faults.is_empty())?
            {
                active_faults.push((chaos.start_fault(name, vec![host]), active));
            }
            chaos.sleep_between(0, 500);
        }
        chaos.sleep_between(100, 3000);
        for (fault, active) in active_faults {
            undo_fault(chaos, &active, &[])?;
            chaos.end_fault(fault);
        }
    }
    Ok(())
}
