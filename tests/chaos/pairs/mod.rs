//! The table of pairs: mode, operation, fault during it, way in, and server. Features that work
//! alone can lose data where they meet, so every pair of values runs at least once.
//!
//! `table` makes the rows, `operations` holds what an operator does, `acts` what people do to
//! volumes, and `scenario` injects the fault meanwhile.

mod acts;
pub mod operations;
pub mod scenario;
pub mod table;

use hive_local::nodes::NodePart;
use hive_test_support::chaos::hive::VolumeSettings;
use hive_test_support::chaos::network::Ports;
use hive_test_support::rng::Rng;
use hive_test_support::servers::find_server;

use crate::durable::RANDOM_COVERED_STEP;
use crate::runner::{HiveSpec, Runner, SLOW_LOAD};
use crate::step::{AllowedLoss, BoxedRun, ChaosRun, ChaosStep, SLOW_RECOVERY_TIMEOUT, StepResult};
use crate::volumes;
use scenario::{FaultPlan, NodeFault, Scenario};
use table::{Fault, Mode, Operation, Row, WayIn, is_possible, refusal};

/// The number of operations on one hive of a long run.
const OPERATIONS_PER_HIVE: usize = 5;

impl Mode {
    pub fn is_durable(self) -> bool {
        self.sync_replicas() > 0
    }

    pub fn sync_replicas(self) -> usize {
        match self {
            Mode::Available | Mode::Quorum | Mode::Witness => 0,
            Mode::Durable | Mode::SyncReads | Mode::Volumes => 1,
            Mode::FiveMembers => 2,
        }
    }

    pub fn has_volumes(self) -> bool {
        matches!(self, Mode::Volumes | Mode::FiveMembers)
    }

    /// The usual number of nodes with a Redis.
    pub fn data_nodes(self) -> usize {
        match self {
            Mode::Witness => 2,
            Mode::FiveMembers => 5,
            _ => 3,
        }
    }
}

/// Runs one row on a new hive.
pub fn run_row(runner: &mut Runner, row: Row) {
    let Some(server) = find_server(row.server.name()) else { return };
    runner.server = server;
    // Each row gets other random choices from the same seed.
    let mix = |seed: u64, byte: u8| seed.wrapping_mul(31).wrapping_add(byte.into());
    let seed = row.name().bytes().fold(runner.seed, mix);
    let nodes = row.mode.data_nodes() + usize::from(row.operation == Operation::Shrink);
    let step =
        operation_step(format!("HIVE_PAIRS={}", row.name()), row.mode, row.operation, row.fault);
    runner.run_steps("pairs", HiveSpec { nodes, ..hive_spec(row.mode, row.way_in, seed) }, &[step]);
}

/// Runs one hive of a long run: random operations with random faults, one after another. Every
/// second hive is durable at least.
pub fn run_random_operations(runner: &mut Runner, seed: u64) {
    let mut rng = Rng::new(seed);
    let durable = [Mode::Durable, Mode::SyncReads, Mode::Volumes, Mode::FiveMembers];
    let modes = if rng.chance(1, 2) { &durable } else { Mode::ALL };
    let (mode, way_in) = (rng.pick(modes), rng.pick(WayIn::ALL));
    let mode = if mode.has_volumes() && runner.has_redis_6() { Mode::Durable } else { mode };
    let (mut steps, mut has_grown) = (Vec::new(), false);
    while steps.len() < OPERATIONS_PER_HIVE {
        let (mut operation, fault) = (rng.pick(Operation::ALL), rng.pick(Fault::ALL));
        if !is_possible(mode, operation, fault) {
            continue;
        }
        if matches!(operation, Operation::Grow | Operation::Shrink) {
            operation = if has_grown { Operation::Shrink } else { Operation::Grow };
            has_grown = !has_grown;
        }
        if refusal(mode, operation).is_none() {
            let name = format!("{}, {}", operation.name(), fault.name());
            steps.push(operation_step(name, mode, operation, fault));
        }
    }
    if mode.is_durable() {
        steps.insert(rng.below(steps.len()), RANDOM_COVERED_STEP.boxed());
    }
    if mode.has_volumes() {
        steps.insert(rng.below(steps.len()), volumes::RESTARTS_STEP.boxed());
    }
    let name = format!("operations {seed} ({}, {})", mode.name(), way_in.name());
    runner.run_steps(&name, hive_spec(mode, way_in, seed), &steps);
}

/// Runs the acts of people that every short run has.
pub fn run_sample_acts(runner: &mut Runner) {
    if runner.has_redis_6() {
        return println!("---- acts: --persistence needs Redis 7.0");
    }
    let steps = [Operation::StartWithout, Operation::EarlierVolume]
        .map(|act| operation_step(act.name().to_owned(), Mode::Volumes, act, Fault::None));
    let steps: Vec<_> = [volumes::RESTARTS_STEP.boxed()].into_iter().chain(steps).collect();
    runner.run_steps("acts", hive_spec(Mode::Volumes, WayIn::Node, runner.seed), &steps);
}

/// Runs a random operation on a new hive with real disks, whose power is cut during the operation
/// or right after it.
pub fn run_power_cut(runner: &mut Runner, name: &str, mode: Mode, seed: u64) {
    let mut rng = Rng::new(seed);
    let (operation, fault) =
        (rng.pick(Operation::ALL), rng.pick(&[Fault::Outage, Fault::OutageAfter]));
    let spec = HiveSpec {
        nodes: mode.data_nodes() + usize::from(operation == Operation::Shrink),
        volumes: Some(VolumeSettings { appendfsync: "always", real_disks: true }),
        ..hive_spec(mode, WayIn::Node, seed)
    };
    let step =
        operation_step(format!("{}, {}", operation.name(), fault.name()), mode, operation, fault);
    runner.run_steps(name, spec, &[step]);
}

fn hive_spec(mode: Mode, way_in: WayIn, seed: u64) -> HiveSpec<'static> {
    let (nodes, way_in) = (mode.data_nodes(), Some(way_in));
    let volumes = VolumeSettings { appendfsync: "always", real_disks: false };
    let volumes = Some(volumes).filter(|_| mode.has_volumes());
    HiveSpec {
        mode,
        nodes,
        way_in,
        volumes,
        rescues: true,
        load_config: SLOW_LOAD,
        ..HiveSpec::new(seed)
    }
}

fn operation_step(
    name: String,
    mode: Mode,
    operation: Operation,
    fault: Fault,
) -> ChaosStep<BoxedRun> {
    let may_lose = fault != Fault::None && !mode.is_durable();
    ChaosStep {
        name: name.leak(),
        allowed_loss: if may_lose { AllowedLoss::Tail } else { AllowedLoss::None },
        recovery_timeout: SLOW_RECOVERY_TIMEOUT,
        run: Box::new(move |chaos| run_operation(chaos, operation, fault)),
    }
}

/// Runs the operation with the fault. The fault may make it fail; then it must succeed when the
/// operator repeats it.
fn run_operation(chaos: &mut ChaosRun, operation: Operation, fault: Fault) -> StepResult {
    if let Some(reason) = refusal(chaos.mode, operation) {
        return Scenario::run(chaos, None, |it| operations::expect_refused_k(it, reason));
    }
    // A later step may use the snapshot, which is then from before this operation.
    if chaos.long_run && chaos.mode.has_volumes() {
        volumes::first_snapshot(chaos)?;
    }
    let plan = choose_fault(&mut chaos.rng, fault).map(FaultPlan::at_random_node);
    let mut result = Scenario::run(chaos, plan, |it| operations::run(it, operation))?;
    if let Err(reason) = &result
        && !matches!(fault, Fault::None | Fault::OutageAfter)
    {
        chaos.notes.push(format!("repeated after: {reason}"));
        prepare_second_attempt(chaos);
        result = Scenario::run(chaos, None, |it| operations::run(it, operation))?;
    }
    Ok(result.map_err(|reason| format!("it fails without a fault: {reason}"))?)
}

/// Without `--sync-replicas` the fault may have cost writes, which the step judges. The second
/// attempt only has to keep the writes of new clients.
pub fn prepare_second_attempt(chaos: &mut ChaosRun) {
    if !chaos.mode.is_durable() {
        chaos.load.finish();
        let next = chaos.hive.start_load(chaos.load_config);
        chaos.follow_load_with(next);
    }
}

fn choose_fault(rng: &mut Rng, fault: Fault) -> Option<NodeFault> {
    let part = rng.pick(&[NodePart::Both, NodePart::Both, NodePart::Redis, NodePart::Sidecar]);
    let ports = rng.pick(&[Ports::Peer, Ports::Redis, Ports::RedisInbound]);
    match fault {
        Fault::None => None,
        Fault::Kill => Some(NodeFault::Kill(part)),
        Fault::Freeze => Some(NodeFault::Freeze(part)),
        Fault::Partition => Some(NodeFault::Cut(Ports::All)),
        Fault::OnePort => Some(NodeFault::Cut(ports)),
        Fault::Outage => Some(NodeFault::Outage),
        Fault::OutageAfter => Some(NodeFault::OutageAfter),
    }
}
