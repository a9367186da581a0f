//! Runs real Redis servers and sidecars on this machine, for `redis-hive dev`, the tests and the
//! benchmarks.
//!
//! | module | holds |
//! |---|---|
//! | [`nodes`] | the nodes of a hive, and the loopback addresses that they reserve |
//! | [`cluster`] | the nodes of a Redis Cluster |
//! | [`process`] | child processes that cannot outlive their parent |

pub mod cluster;
pub mod node_processes;
pub mod nodes;
pub mod process;
