//! Steps for hives with `--sync-replicas 1`: while one copy at a time is missing, no acknowledged
//! write may be lost.

use hive_test_support::chaos::network::Ports;
use hive_test_support::chaos::now_us;
use hive_test_support::wait;

use crate::pairs::operations::{add_pod, change_membership, replace_pods};
use crate::pairs::scenario::Scenario;
use crate::pairs::table::Mode;
use crate::random_faults::{inject_node_fault, undo_fault};
use crate::runner::{HiveSpec, Runner};
use crate::step::{ChaosRun, ChaosStep, RECOVERY_TIMEOUT, StepResult, lossless, may_lose_all};
use crate::{crashes, quorum};

/// The duration of one step with random faults.
const RANDOM_STEP_US: u64 = 10_000_000;
/// The number of steps on one hive in a long run. More steps give longer histories to check.
const RANDOM_STEPS_PER_HIVE: usize = 6;
/// A long run starts this many hives that miss one copy at a time, which `--sync-replicas 1`
/// covers, for each hive that misses two.
const COVERED_PER_UNCOVERED: u64 = 4;

/// These steps have the slow timeout, because a restarted Redis must resync and a new epoch must
/// begin before its copy is valid for `--sync-replicas` again.
const DURABLE_STEPS: [ChaosStep; 8] = [
    lossless(
        "the master's Redis is killed, other copies have every write",
        crashes::kill_master_redis,
    )
    .slow(),
    lossless("the leader's pod is killed, other copies have every write", crashes::kill_leader_pod)
        .slow(),
    lossless("the leader is cut off and acknowledges nothing alone", quorum::isolate_quorum_leader)
        .slow(),
    lossless("all sidecars are killed at once while replies wait", crashes::kill_all_sidecars)
        .slow(),
    lossless("a replica is promoted by hand and written to", |chaos| promote_by_hand(chaos, false))
        .slow(),
    lossless("a replica is promoted by hand and written to in a pause", |chaos| {
        promote_by_hand(chaos, true)
    })
    .slow(),
    RANDOM_COVERED_STEP,
    // This step leaves the hive in the middle of a rollout, so it comes last.
    lossless("the network splits two and two while a fourth member is added", split_while_growing)
        .slow(),
];

pub const RANDOM_COVERED_STEP: ChaosStep =
    lossless("random faults, one copy missing at a time", |chaos| inject_random_faults(chaos, 1))
        .slow();

/// This step breaks two nodes at a time, which is more than `--sync-replicas 1` covers. Lost writes
/// are printed with their cause, and do not fail the step.
const RANDOM_UNCOVERED_STEP: ChaosStep =
    may_lose_all("random faults, two copies missing at a time", |chaos| {
        inject_random_faults(chaos, 2)
    })
    .slow();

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
    runner.run_steps(name, HiveSpec { mode: Mode::SyncReads, ..HiveSpec::new(seed) }, steps);
}

/// The replica's offset grows beyond the master's, but it lacks the writes that were acknowledged
/// since it left.
fn promote_by_hand(chaos: &mut ChaosRun, in_pause: bool) -> StepResult {
    // The clients need several seconds for as many bytes.
    const WRITE_SCRIPT: &str = "redis.call('SET', 'by-hand', string.rep('x', 24 * 1024 * 1024))";
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.master);
    Scenario::run(chaos, None, |it| {
        if in_pause {
            it.command(&["pause"])?.result()?;
            it.wait("the pause is known", |it| {
                it.statuses().iter().all(|(_, s)| s["paused"] == true)
            })?;
        }
        // Both commands arrive in one packet, so the sidecar cannot come between them.
        let mut pipe = redis::pipe();
        pipe.cmd("REPLICAOF").arg(("NO", "ONE")).cmd("EVAL").arg((WRITE_SCRIPT, 0));
        let mut replica = it.chaos.hive.redis(host)?;
        replica.set_read_timeout(Some(wait::TIMEOUT))?;
        pipe.exec(&mut replica)?;
        let promoted_at = now_us();
        it.wait("the clients write", |it| {
            it.chaos.load.history.has_write_sent_after(promoted_at + 300_000)
        })?;
        if in_pause {
            it.command(&["resume"])?.result()?;
        }
        Ok(())
    })?;
    chaos.expect_same_master(before)
}

/// The master and the new member have the new list. The two others have the old one, in which they
/// are a quorum, and lack the writes that the new member confirms.
fn split_while_growing(chaos: &mut ChaosRun) -> StepResult {
    let [first, second, third] = chaos.hive.hosts()[..] else {
        return Err("not three nodes".into());
    };
    let fourth = chaos.hive.network.next_host();
    chaos.pods += 1;
    Scenario::run(chaos, None, |it| {
        change_membership(it, |membership| membership.data.push(fourth));
        add_pod(it, false)?;
        replace_pods(it, &[third], false)?;
        if it.chaos.wait_until_ready()?.master != third {
            it.wait("the master has the new list", |it| {
                it.command(&["switchover", &format!("--to=n{third}")])
                    .map_err(|e| e.to_string())?
                    .result()
            })?;
        }
        Ok(())
    })?;
    chaos.wait_until_ready()?;
    let split_at = now_us();
    chaos.hive.network.update(|net| net.cut(&[first, second], &[third, fourth], Ports::All))?;
    // The side with the old list may elect a leader or wait.
    let _ = wait::try_within("the other side writes", RECOVERY_TIMEOUT, || {
        chaos.load.history.has_write_sent_after(split_at + 2_000_000)
    });
    Ok(chaos.hive.network.update(|net| net.heal())?)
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
