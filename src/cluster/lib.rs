//! `redis-hive cluster`, the sidecar of a node of Redis Cluster. Cluster does the sharding, the
//! gossip and the votes. The sidecar forms the cluster, replaces nodes and moves slots. It also
//! decides which copy of a shard may become the master: it records how recent each copy is, ranks
//! the copies, forces votes, and takes over without a vote where it can prove that to be safe.
//! `docs/internals/cluster.md` has these rules and their reasons. There is no proxy.
//!
//! In each turn a sidecar reads its own Redis, publishes that as a report, and fetches the reports
//! of other sidecars. One pure function turns them into commands for its own Redis only.
//!
//! | module | holds |
//! |---|---|
//! | `sidecar` | the loop, and its end after a signal |
//! | [`rules`] | the pure function, with its actions and its reasons for waiting |
//! | [`decider`], [`master_history`], `absences` | what the rules need to know about time |
//! | `local_redis` | reading the local Redis and its volume, and executing actions there |
//! | `peers` | finding the other sidecars, and authenticating their reports |
//! | `http`, [`status`], `problems`, [`master_change`] | probes, metrics, the status with its problems, and the web page |
//! | [`check`], [`backup`], `switchover` | the commands of these names |
//! | [`report`], [`table`], [`slots`], [`identity`] | plain data |
//!
//! `start-redis.sh` starts a Redis with the settings that the rules rely on.

mod absences;
pub mod backup;
pub mod check;
mod data_set;
pub mod decider;
mod http;
pub mod identity;
mod local_redis;
pub mod master_change;
pub mod master_history;
mod peers;
mod problems;
pub mod report;
pub mod rules;
mod settings;
mod sidecar;
pub mod slots;
pub mod status;
mod switchover;
pub mod table;

pub use http::refusal_of_hive_path;
pub use peers::{FetchError, Survey};
pub use settings::{ClusterSettings, MAX_SHARDS, NodeSettings, read_shards_file};
pub use sidecar::run;

/// The script that starts the Redis of a node.
pub const START_SCRIPT: &str = include_str!("start-redis.sh");
