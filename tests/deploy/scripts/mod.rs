//! The shell scripts of `deploy/` and the commands in the documents, run with real Redis servers.
//! Programs that need a cluster, such as `kubectl`, are replaced by scripts.

mod documented_commands;
mod helm_test;
mod liveness_probe;
mod secret_rotation;
mod start_redis;
mod stop_order;
mod to_statefulset;
