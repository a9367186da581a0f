//! The shell scripts of `deploy/` and the commands in the documents, run with real Redis servers.
//! Programs that need a cluster, such as `kubectl`, are replaced by scripts.

mod change_volumes;
mod client_memory;
mod cluster_node;
mod compose_secrets;
mod documented_commands;
mod helm_test;
mod liveness_probe;
mod replay;
mod rollback_check;
mod secret_rotation;
mod start_redis;
mod stop_order;
mod to_statefulset;
mod users;

use std::path::Path;

/// A value for `PATH` in which the programs in `dir` hide those of the machine.
fn path_with(dir: &Path) -> String {
    format!("{}:{}", dir.display(), std::env::var("PATH").unwrap_or_default())
}
