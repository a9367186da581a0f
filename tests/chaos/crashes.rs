//! Steps that kill processes, alone and together, and replace pods.

use std::path::Path;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::chaos::hive::launch;
use hive_test_support::chaos::{monitor, too_late};
use hive_test_support::wait;

use crate::step::{
    ChaosRun, ChaosStep, RECOVERY_TIMEOUT, StepResult, lossless, may_lose_all, may_lose_tail,
};

pub const CRASH_STEPS: [ChaosStep; 10] = [
    lossless("the leader's sidecar is killed", kill_leader_sidecar),
    lossless("a follower's sidecar is killed", kill_follower_sidecar),
    lossless("all sidecars are killed at once", kill_all_sidecars),
    may_lose_tail("the master's Redis is killed, back at once", kill_master_redis),
    lossless("a replica's Redis is killed", kill_replica_redis),
    may_lose_tail("the leader's pod is killed, back on its address", kill_leader_pod),
    lossless("a follower's pod is replaced", replace_follower_pod),
    may_lose_tail("the leader's node vanishes silently and is replaced", power_off_leader),
    may_lose_tail("a Redis over its memory limit is killed", out_of_memory),
    may_lose_tail("a foreign Redis takes the address of a dead pod", foreign_redis_takes_address),
];

/// The steps that only long runs add.
pub const LONG_CRASH_STEPS: [ChaosStep; 2] = [
    lossless("all sidecars are killed in turn", kill_sidecars_in_turn),
    may_lose_tail("two of three pods are killed at once", kill_two_pods),
];

/// The steps that may destroy all copies.
pub const DISASTER_STEPS: [ChaosStep; 2] = [
    may_lose_all("the whole set is killed and starts anew", kill_all_pods).slow(),
    may_lose_all("the master's Redis restarts without the boot fence", restart_master_unfenced)
        .slow(),
];

fn kill_leader_sidecar(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.sleep_between(100, 400);
    chaos.hive.kill(before.leader, NodePart::Sidecar)?;
    chaos.sleep_between(300, 900);
    chaos.hive.restart(before.leader, NodePart::Sidecar)?;
    chaos.expect_same_master(before)
}

fn kill_follower_sidecar(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    chaos.hive.kill(host, NodePart::Sidecar)?;
    chaos.sleep_between(300, 900);
    chaos.hive.restart(host, NodePart::Sidecar)?;
    chaos.expect_unchanged(before)
}

fn kill_sidecars_in_turn(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    for host in chaos.hive.hosts() {
        chaos.hive.kill(host, NodePart::Sidecar)?;
        chaos.sleep_between(50, 300);
        chaos.hive.restart(host, NodePart::Sidecar)?;
        chaos.sleep_between(100, 600);
    }
    chaos.expect_same_master(before)
}

pub fn kill_all_sidecars(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    for host in chaos.hive.hosts() {
        chaos.hive.kill(host, NodePart::Sidecar)?;
    }
    chaos.sleep_between(200, 600);
    chaos.restart_all()?;
    chaos.expect_same_master(before)
}

pub fn kill_master_redis(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.kill(before.master, NodePart::Redis)?;
    chaos.hive.restart(before.master, NodePart::Redis)?;
    let after = chaos.wait_until_ready()?;
    if after.master != before.master { Ok(()) } else { Err("the empty Redis is the master".into()) }
}

fn kill_replica_redis(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.master);
    chaos.hive.kill(host, NodePart::Redis)?;
    chaos.sleep_between(100, 500);
    Ok(chaos.hive.restart(host, NodePart::Redis)?)
}

pub fn kill_leader_pod(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.kill(before.leader, NodePart::Both)?;
    chaos.sleep_between(0, 1000);
    Ok(chaos.hive.restart(before.leader, NodePart::Both)?)
}

fn replace_follower_pod(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    chaos.hive.remove(host)?;
    chaos.hive.add()?;
    Ok(())
}

/// The node is unplugged before it is killed, so that its peers get no reset.
fn power_off_leader(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.network.update(|net| {
        net.down.insert(before.leader);
    })?;
    chaos.hive.kill(before.leader, NodePart::Both)?;
    chaos.sleep_between(1500, 2000);
    chaos.hive.remove(before.leader)?;
    chaos.hive.add()?;
    Ok(())
}

/// Fills the master and then kills it, as the kernel kills a container over its memory limit.
fn out_of_memory(chaos: &mut ChaosRun) -> StepResult {
    const HEADROOM_MIB: u64 = 12;
    let before = chaos.wait_until_ready()?;
    let pid = chaos.hive.redis_pid(before.master).ok_or("no Redis")?;
    let rss = || monitor::process_usage(pid).map_or(0, |u| u.rss_mib);
    let limit = rss() + HEADROOM_MIB;
    let mut master = chaos.hive.redis(before.master)?;
    let start = Instant::now();
    for number in 0_u32.. {
        let value = vec![b'x'; 1 << 19];
        let key = format!("fill:{}", number % 60);
        redis::cmd("SET").arg(key).arg(value).exec(&mut master)?;
        if rss() > limit {
            break;
        }
        if start.elapsed() > RECOVERY_TIMEOUT {
            return Err(too_late("Redis does not grow").into());
        }
    }
    chaos.hive.kill(before.master, NodePart::Redis)?;
    chaos.sleep_between(50, 300);
    chaos.hive.restart(before.master, NodePart::Redis)?;
    let after = chaos.wait_until_ready()?;
    let mut master = chaos.hive.redis(after.master)?;
    let fills: Vec<String> = (0..60).map(|n| format!("fill:{n}")).collect();
    Ok(redis::cmd("DEL").arg(fills).exec(&mut master)?)
}

fn kill_two_pods(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let other = chaos.random_other(before.leader);
    for host in [before.leader, other] {
        chaos.hive.kill(host, NodePart::Both)?;
    }
    chaos.sleep_between(300, 1200);
    chaos.restart_all()
}

/// A pod dies while DNS still lists its address, and an unrelated Redis with its own data starts
/// there. The hive must neither change that Redis nor copy from it.
fn foreign_redis_takes_address(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.kill(before.leader, NodePart::Both)?;
    let host = before.leader;
    // The foreign Redis is a master, which the monitor would report as a split brain.
    chaos.hive.monitor.remove(host);
    let log = chaos.hive.dir().join(format!("foreign-{host}.log"));
    let server = chaos.hive.settings.server.clone();
    let args = ["--port", "6379", "--bind", "0.0.0.0", "--protected-mode", "no", "--save", ""];
    let args = args.iter().map(std::ffi::OsString::from).collect();
    let foreign_redis = launch(host, Path::new(&server), args, log)?;
    wait::try_within("the foreign Redis starts", RECOVERY_TIMEOUT, || {
        redis::cmd("SET").arg("foreign").arg(1).exec(&mut chaos.hive.redis(host)?)
    })?;
    chaos.sleep_between(1500, 2500);
    chaos.hive.wait_until_stable(RECOVERY_TIMEOUT)?;
    let mut redis = chaos.hive.redis(host)?;
    let text: String = redis::cmd("INFO").query(&mut redis)?;
    drop(foreign_redis);
    if !text.contains("role:master") || !text.contains("db0:keys=1,") {
        return Err("a node has changed the foreign Redis".into());
    }
    let master = chaos.hive.wait_until_stable(RECOVERY_TIMEOUT)?.0.master;
    let mut found = chaos.hive.redis(master)?;
    let has_foreign_key: bool = redis::cmd("EXISTS").arg("foreign").query(&mut found)?;
    if has_foreign_key {
        return Err("the hive holds the foreign data".into());
    }
    chaos.hive.remove(host)?;
    chaos.hive.add()?;
    Ok(())
}

fn kill_all_pods(chaos: &mut ChaosRun) -> StepResult {
    chaos.expect_data_loss();
    for host in chaos.hive.hosts() {
        chaos.hive.kill(host, NodePart::Both)?;
    }
    chaos.sleep_between(100, 500);
    chaos.restart_all()?;
    chaos.hive.wait_until_stable(Duration::from_secs(20))?;
    chaos.load.history.clear_writes();
    chaos.rewrite_first_keys()
}

/// Restarts the master's Redis without the boot fence, the flags that make it start detached. It
/// comes back as an empty master, which the replicas may copy. The data may be lost then, but the
/// hive must become stable again.
fn restart_master_unfenced(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.expect_data_loss();
    chaos.hive.set_fenced(before.master, false);
    chaos.hive.kill(before.master, NodePart::Redis)?;
    chaos.hive.restart(before.master, NodePart::Redis)?;
    chaos.hive.wait_until_stable(Duration::from_secs(20))?;
    chaos.hive.set_fenced(before.master, true);
    chaos.load.history.clear_writes();
    chaos.rewrite_first_keys()
}
