//! `redis-hive cluster`: its rules against a model of Redis Cluster, and whole nodes on real servers.
//!
//! Ignored tests take long, or need a released program. `tests/run all` runs them.
//!
//! | variable | |
//! |---|---|
//! | `HIVE_TEST_REDIS_SERVER` | the server, instead of the chart's |
//! | `HIVE_SHARDING_NODES` | the nodes of each shard, instead of 2 |
//! | `HIVE_SHARDING_SEEDS`, `HIVE_SHARDING_SEED` | how many runs of the model, and the first seed |
//! | `HIVE_SHARDING_FAILURES` | after how many failed seeds a test of the model ends, instead of 3 |
//! | `HIVE_SHARDING_SECONDS` | the length of each run with random faults on real servers |
//! | `HIVE_SHARDING_OUTAGES` | the number of total outages with power cuts, in each test that has them |

mod audit;
mod clients;
mod commands;
mod confirmed_writes;
mod credentials;
mod dead_replica;
mod election_timer;
mod failover;
mod full_sync;
mod harmful_clients;
mod inputs;
mod ipv6;
mod losses;
mod machines;
mod model;
mod names;
mod operations;
mod outages;
mod problems;
mod random_faults;
mod random_power_cuts;
mod recipes;
mod refusals;
mod resize;
mod resize_outages;
mod versions;
mod web_page;
