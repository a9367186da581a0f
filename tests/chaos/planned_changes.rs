//! Steps with switchovers, and with pods that get SIGTERM and are replaced. They must lose no
//! write.

use std::time::Duration;

use hive_test_support::wait;

use crate::step::{
    AllowedLoss, ChaosRun, ChaosStep, RECOVERY_TIMEOUT, SLOW_RECOVERY_TIMEOUT, StepResult,
};

/// The limit for a process to exit after SIGTERM. It is far above the drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);

pub const PLANNED_STEPS: [ChaosStep; 3] = [
    ChaosStep {
        name: "switchover, three times",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: RECOVERY_TIMEOUT,
        run: repeat_switchover,
    },
    ChaosStep {
        name: "rolling replacement, a new empty pod before each old one goes",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: RECOVERY_TIMEOUT,
        run: rolling_update,
    },
    ChaosStep {
        name: "rolling restart, each pod empty on its old address",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: RECOVERY_TIMEOUT,
        run: rolling_restart,
    },
];

/// The steps that only long runs add.
pub const LONG_PLANNED_STEPS: [ChaosStep; 2] = [
    ChaosStep {
        name: "the leader's pod gets SIGTERM and is replaced",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: RECOVERY_TIMEOUT,
        run: stop_and_replace_leader,
    },
    ChaosStep {
        name: "a follower's pod gets SIGTERM and is replaced",
        allowed_loss: AllowedLoss::None,
        recovery_timeout: RECOVERY_TIMEOUT,
        run: stop_and_replace_follower,
    },
];

/// The pod leaves the Service and gets its signal in the same moment, as in Kubernetes.
fn stop_pod(chaos: &mut ChaosRun, host: u8) -> StepResult {
    chaos.hive.service.remove(host);
    chaos.hive.stop(host, STOP_TIMEOUT)?;
    Ok(())
}

fn wait_until_pod_ready(chaos: &ChaosRun, host: u8) -> StepResult {
    let description = format!("pod {host} is ready");
    Ok(wait::try_within(&description, SLOW_RECOVERY_TIMEOUT, || chaos.hive.is_ready(host))?)
}

fn repeat_switchover(chaos: &mut ChaosRun) -> StepResult {
    for _ in 0..3 {
        let before = chaos.wait_until_ready()?;
        let host = chaos.rng.pick(&chaos.hive.hosts());
        request_switchover(chaos, host)?;
        let after = chaos.wait_until_ready()?;
        if after.master == before.master {
            return Err("the switchover was reported as done, and the master did not move".into());
        }
        chaos.sleep_between(100, 300);
    }
    Ok(())
}

/// Requests a switchover, and repeats the request while it is refused because the followers lag.
/// They lag for a moment after each write of a large value.
fn request_switchover(chaos: &mut ChaosRun, host: u8) -> StepResult {
    wait::try_within("a follower has caught up", RECOVERY_TIMEOUT, || {
        match chaos.hive.run_cli(host, &["switchover"]) {
            Err(reason) if reason.contains("bytes behind") => Err(reason),
            other => Ok(other),
        }
    })??;
    Ok(())
}

fn stop_and_replace_leader(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    stop_pod(chaos, before.leader)?;
    chaos.hive.remove(before.leader)?;
    let new = chaos.hive.add()?;
    wait_until_pod_ready(chaos, new)
}

fn stop_and_replace_follower(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    stop_pod(chaos, host)?;
    chaos.hive.remove(host)?;
    let new = chaos.hive.add()?;
    wait_until_pod_ready(chaos, new)
}

/// The rolling update of a Deployment: each new pod is ready before an old one stops.
pub fn rolling_update(chaos: &mut ChaosRun) -> StepResult {
    for host in chaos.hive.hosts() {
        let new = chaos.hive.add()?;
        wait_until_pod_ready(chaos, new)?;
        stop_pod(chaos, host)?;
        chaos.hive.remove(host)?;
    }
    Ok(())
}

/// The rolling update of a StatefulSet: each pod stops first, and returns at the same address.
fn rolling_restart(chaos: &mut ChaosRun) -> StepResult {
    for host in chaos.hive.hosts() {
        stop_pod(chaos, host)?;
        chaos.hive.restart(host, redis_hive::cli::dev::nodes::NodePart::Both)?;
        chaos.hive.service.add(host);
        wait_until_pod_ready(chaos, host)?;
    }
    Ok(())
}
