//! Steps that freeze processes with SIGSTOP, or keep a Redis busy with a script.

use std::time::{Duration, Instant};

use hive_local::nodes::{NodePart, REDIS_PORT};
use hive_test_support::chaos::{network, too_late};
use hive_test_support::client::connect_with_timeout;

use crate::step::{ChaosRun, ChaosStep, StepResult, lossless, may_lose_tail};

pub const FREEZE_STEPS: [ChaosStep; 6] = [
    lossless("the leader's sidecar is frozen for 2 s", freeze_leader_sidecar),
    lossless("the master's Redis is frozen for 3 s", freeze_master_briefly),
    may_lose_tail("the master's Redis is frozen for 9 s", freeze_master_long).slow(),
    may_lose_tail("the leader's pod is frozen for 3 s", freeze_leader_pod),
    lossless("a script blocks the master's Redis for 3 s", run_short_script),
    lossless("a script blocks the master's Redis for 12 s", run_long_script),
];

/// The steps that only long runs add.
pub const LONG_FREEZE_STEPS: [ChaosStep; 2] = [
    lossless("a follower's sidecar is frozen for 2 s", freeze_follower_sidecar),
    lossless("a follower's pod is frozen for 2 s", freeze_follower_pod),
];

fn freeze_for(chaos: &mut ChaosRun, host: u8, part: NodePart, ms: u64) -> StepResult {
    chaos.hive.freeze(host, part)?;
    chaos.sleep_between(ms, ms);
    Ok(chaos.hive.thaw(host, part)?)
}

fn freeze_leader_sidecar(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    freeze_for(chaos, before.leader, NodePart::Sidecar, 2000)?;
    chaos.expect_same_master(before)
}

fn freeze_follower_sidecar(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    freeze_for(chaos, host, NodePart::Sidecar, 2000)?;
    chaos.expect_unchanged(before)
}

fn freeze_master_briefly(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    freeze_for(chaos, before.master, NodePart::Redis, 3000)?;
    chaos.expect_same_master(before)
}

fn freeze_master_long(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    freeze_for(chaos, before.master, NodePart::Redis, 9000)?;
    let after = chaos.wait_until_ready()?;
    if after.master != before.master { Ok(()) } else { Err(too_late("no failover").into()) }
}

fn freeze_leader_pod(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    freeze_for(chaos, before.leader, NodePart::Both, 3000)
}

fn freeze_follower_pod(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    freeze_for(chaos, host, NodePart::Both, 2000)?;
    chaos.expect_same_master(before)
}

fn run_short_script(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    block_with_script(before.master, 3)?;
    chaos.expect_same_master(before)
}

fn run_long_script(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    block_with_script(before.master, 12)?;
    chaos.expect_same_master(before)
}

/// Keeps a Redis busy for about `seconds` with a script that only computes. After five seconds
/// Redis answers other clients with `BUSY` and accepts `SCRIPT KILL`, so a longer script is ended
/// that way.
fn block_with_script(host: u8, seconds: u64) -> StepResult {
    const BUSY_SCRIPT: &str = "local x = 0 for i = 1, tonumber(ARGV[1]) do x = x + i end return 1";
    const CALIBRATION_ITERATIONS: u64 = 20_000_000;
    let addr = std::net::SocketAddr::from((network::monitor_ip(host), REDIS_PORT));
    let open = || connect_with_timeout(addr, Duration::from_secs(60));
    let mut connection = open()?;
    let mut run = |iterations: u64| {
        let start = Instant::now();
        let result =
            redis::cmd("EVAL").arg(BUSY_SCRIPT).arg(0).arg(iterations).exec(&mut connection);
        (start.elapsed(), result)
    };
    // The speed of the script depends on the machine and its load, so it is measured first.
    let (calibration, result) = run(CALIBRATION_ITERATIONS);
    result?;
    let stopped = seconds > 5;
    let wanted = if stopped { 10 * seconds } else { seconds };
    let iterations =
        wanted * 1_000_000 * CALIBRATION_ITERATIONS / (calibration.as_micros() as u64).max(1);
    if stopped {
        let mut other = open()?;
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_secs(seconds));
            let _ = redis::cmd("SCRIPT").arg("KILL").exec(&mut other);
        });
    }
    let (took, _) = run(iterations);
    let wanted = Duration::from_secs(seconds);
    if took < wanted * 2 / 3 || took > wanted * 2 {
        println!("     note: the script ran for {took:.1?} instead of {wanted:?}");
    }
    Ok(())
}
