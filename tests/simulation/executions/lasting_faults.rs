//! One node has a fault that does not end, and the others must accept writes meanwhile. Seeded runs
//! do the same with random hives and faults.

use hive_simulation::lasting_faults::LastingFault;
use hive_simulation::scenario::{A, B, C, try_scenario};
use hive_simulation::world::{SEC, SimConfig, World};

use crate::executions::{leader_first, one_sync_replica};

/// The seed selects the fault, and whether it strikes the master's node or another one.
fn survives_a_lasting_fault(w: &mut World) {
    let (seed, faults) = (w.config.seed as usize, LastingFault::ALL);
    w.start_sync_hive();
    w.start_writers();
    w.run_for(2 * SEC);
    w.run_up_to(SEC);
    let host = leader_first(w, [A, B, C])[seed / faults.len()];
    w.check_lasting_fault(host, faults[seed % faults.len()]);
    w.assert_converges_without_loss(15 * SEC);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_durable_hive_accepts_writes_beside_each_lasting_fault() {
    for seed in 0..2 * LastingFault::ALL.len() as u64 {
        let mut config = SimConfig { logging: true, ..SimConfig::new(seed) };
        one_sync_replica(&mut config);
        try_scenario(config, 3, survives_a_lasting_fault).unwrap_or_else(|log| panic!("{log}"));
    }
}
