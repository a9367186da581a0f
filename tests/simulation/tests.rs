//! The tests of the election in the simulator (`model/`): seeded runs with random faults, the search
//! over lasting states, the named executions of `docs/internals/election-rules.md`, and ablations,
//! which show that the simulator notices a missing rule.
//!
//! | variable | selects |
//! |---|---|
//! | `HIVE_SIM_SEEDS` | the number of seeded runs, which the plans share |
//! | `HIVE_SIM_STATES` | the number of cases in each search over lasting states, or `all`; 40 unless it is set |
//! | `HIVE_SIM_FIRST_SEED` | the seed with which each plan, each search and `survey` begin; 0 unless it is set |
//! | `HIVE_SIM_TIMINGS` | the number of seeds for each execution; 12 unless it is set |
//! | `HIVE_SIM_SEED` | the one seed for `replay` or for an execution |
//! | `HIVE_SIM_WITHOUT` | a boundary of `model/fault_model.rs` that excuses nothing |
//! | `HIVE_SIM_PLAN` | the plan for `replay` and `survey`; see `seeded_runs.rs` |
//!
//! `HIVE_SIM_SEED=7 cargo simulate replay -- --nocapture` prints the log of one seeded run.
//!
//! `HIVE_SIM_PLAN=sync cargo simulate survey -- --ignored --nocapture` prints a hash of all actions
//! and events. A change that must not affect any decision leaves this hash as it is, for every
//! plan.

mod ablations;
mod executions;
mod false_status;
mod model_tests;
mod seeded_runs;
mod state_search;
