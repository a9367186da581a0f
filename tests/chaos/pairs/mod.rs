//! The table of pairs: mode, operation, fault during it, way in, and server. Features that work
//! alone can lose data where they meet, so every pair of values runs at least once.
//!
//! `table` makes the rows, `operations` holds what an operator does, and `scenario` injects the
//! fault meanwhile.

pub mod operations;
pub mod scenario;
pub mod table;

use hive_test_support::chaos::hive::VolumeSettings;
use hive_test_support::chaos::network::Ports;
use hive_test_support::prerequisites::find_server;
use hive_test_support::rng::Rng;
use redis_hive::cli::dev::nodes::NodePart;

use crate::durable::RANDOM_COVERED_STEP;
use crate::runner::{HiveSpec, Runner, SLOW_LOAD};
use crate::step::{AllowedLoss, BoxedRun, ChaosRun, ChaosStep, SLOW_RECOVERY_TIMEOUT, StepResult};
use scenario::{FaultPlan, NodeFault, Scenario};
use table::{Fault, Mode, Operation, Row, WayIn, refusal};

/// The number of operations on one hive of a long run.
const OPERATIONS_PER_HIVE: usize = 5;

impl Mode {
    pub fn is_durable(self) -> bool {
        matches!(self, Mode::Durable | Mode::SyncReads | Mode::Volumes)
    }

    /// The usual number of nodes with a Redis.
    fn data_nodes(self) -> usize {
        if self == Mode::Witness { 2 } else { 3 }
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
    let modes = if rng.chance(1, 2) { &[Mode::Durable, Mode::SyncReads] } else { Mode::ALL };
    let (mode, way_in) = (rng.pick(modes), rng.pick(WayIn::ALL));
    let mode = if mode == Mode::Volumes && runner.has_redis_6() { Mode::Durable } else { mode };
    let (mut steps, mut has_grown) = (Vec::new(), false);
    while steps.len() < OPERATIONS_PER_HIVE {
        let (mut operation, fault) = (rng.pick(Operation::ALL), rng.pick(Fault::ALL));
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
    let name = format!("operations {seed} ({}, {})", mode.name(), way_in.name());
    runner.run_steps(&name, hive_spec(mode, way_in, seed), &steps);
}

fn hive_spec(mode: Mode, way_in: WayIn, seed: u64) -> HiveSpec<'static> {
    let (nodes, way_in) = (mode.data_nodes(), Some(way_in));
    let volumes = VolumeSettings { appendfsync: "always", real_disks: false };
    let volumes = Some(volumes).filter(|_| mode == Mode::Volumes);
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
    let plan = choose_fault(&mut chaos.rng, fault).map(FaultPlan::at_random_node);
    let mut result = Scenario::run(chaos, plan, |it| operations::run(it, operation))?;
    if let (Err(reason), Some(_)) = (&result, plan) {
        chaos.notes.push(format!("repeated after: {reason}"));
        // The fault may have cost writes, which the step judges. The second attempt only has to
        // keep those of new clients.
        if !chaos.mode.is_durable() {
            chaos.load.finish();
            let next = chaos.hive.start_load(chaos.load_config);
            chaos.follow_load_with(next);
        }
        result = Scenario::run(chaos, None, |it| operations::run(it, operation))?;
    }
    Ok(result.map_err(|reason| format!("it fails without a fault: {reason}"))?)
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
    }
}
