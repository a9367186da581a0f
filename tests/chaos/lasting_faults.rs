//! Steps in which one node stays hung or half reachable. The others are a quorum with enough
//! copies, so writes must resume while the fault lasts.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_test_support::chaos::network::Ports;
use hive_test_support::rng::Rng;

use crate::pairs::scenario::{FaultPlan, NodeFault, Scenario};
use crate::pairs::table::Mode;
use crate::runner::{HiveSpec, Runner, SLOW_LOAD};
use crate::step::{AllowedLoss, BoxedRun, ChaosStep, SLOW_RECOVERY_TIMEOUT};

/// Each fault, with a name that follows "the master's" or "a replica's".
const FAULTS: [(NodeFault, &str); 7] = [
    (NodeFault::Freeze(NodePart::Sidecar), "sidecar hangs"),
    (NodeFault::Cut(Ports::RedisInbound), "Redis port is blocked"),
    (NodeFault::Freeze(NodePart::Redis), "Redis hangs"),
    (NodeFault::Cut(Ports::Redis), "Redis traffic is blocked in both directions"),
    (NodeFault::Cut(Ports::Peer), "peer port is blocked"),
    (NodeFault::DropOutbound, "outgoing packets are lost"),
    (NodeFault::DropInbound, "incoming packets are lost"),
];

/// Longer than `--redis-timeout`, so that the hive has reacted in every way that it can.
const FULL_DURATION: Duration = Duration::from_secs(9);

/// Runs every fault at the master or at a replica.
pub fn run_all(runner: &mut Runner, mode: Mode, at_master: bool) {
    run(runner, mode, &FAULTS.map(|fault| step(fault, mode, at_master, FULL_DURATION)));
}

/// Runs the two faults that only a change of a living master cures, and one that the seed chooses.
/// Each ends as soon as writes work.
pub fn run_sample(runner: &mut Runner) {
    let mut rng = Rng::new(runner.seed);
    let faults = [(FAULTS[0], true), (FAULTS[1], true), (rng.pick(&FAULTS[2..]), rng.chance(1, 2))];
    let steps =
        faults.map(|(fault, at_master)| step(fault, Mode::Durable, at_master, Duration::ZERO));
    run(runner, Mode::Durable, &steps);
}

fn run(runner: &mut Runner, mode: Mode, steps: &[ChaosStep<BoxedRun>]) {
    let spec = HiveSpec { mode, load_config: SLOW_LOAD, ..HiveSpec::new(runner.seed) };
    runner.run_steps(&format!("lasting faults, {}", mode.name()), spec, steps);
}

fn step(
    (fault, name): (NodeFault, &str),
    mode: Mode,
    at_master: bool,
    min_duration: Duration,
) -> ChaosStep<BoxedRun> {
    let may_lose = at_master && !mode.is_durable();
    ChaosStep {
        name: format!("{} {name}", if at_master { "the master's" } else { "a replica's" }).leak(),
        allowed_loss: if may_lose { AllowedLoss::Tail } else { AllowedLoss::None },
        recovery_timeout: SLOW_RECOVERY_TIMEOUT,
        run: Box::new(move |chaos| {
            let master = chaos.wait_until_ready()?.master;
            let victim = Some(if at_master { master } else { chaos.random_other(master) });
            Scenario::run(chaos, Some(FaultPlan { fault, victim, min_duration }), |it| {
                it.arm(Duration::ZERO);
                it.finish_fault()
            })
        }),
    }
}
