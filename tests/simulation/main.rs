//! The seeded simulator of the election: hives with model Redis servers, clients and every kind of fault.
//!
//! `HIVE_SIM_SEED=n cargo simulate replay -- --nocapture` tells the story of one seed;
//! `HIVE_SIM_PLAN` names its plan (general, quorum, members, sync, changes); `HIVE_SIM_SEEDS=n` sets how many seeds are run in all.
//!
//! A change that must not change any decision leaves the number of all actions as it is, which `survey` prints for
//! every plan: `HIVE_SIM_PLAN=sync cargo simulate survey -- --ignored --nocapture`.

mod ablations;
mod audit;
mod checks;
mod checks_planned;
mod clients;
mod dns;
mod driver;
mod duties;
mod executions_clusters;
mod executions_copies;
mod executions_death;
mod executions_import;
mod executions_members;
mod executions_net;
mod executions_numbers;
mod executions_pause;
mod executions_planned;
mod executions_quorum;
mod executions_reach;
mod executions_reports;
mod executions_restore;
mod executions_size;
mod executions_stopping;
mod executions_sync;
mod executions_terms;
mod executions_time;
mod faults;
mod history;
mod hive;
mod hosts;
mod markers;
mod mishaps;
mod mix;
mod network;
mod orders;
mod peers;
mod plans;
mod pods;
mod random;
mod reads;
mod redis;
mod redis_facts;
mod replication;
#[path = "../support/rng.rs"]
mod rng;
mod scenario;
mod sessions;
mod story;
mod told;
mod trace;
mod world;
