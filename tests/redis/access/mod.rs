//! What the hive shows to Redis servers: the rights of its user, TLS, and what changes while it runs.

mod acl;
mod check;
mod rotation;
mod tls;

use std::path::PathBuf;

use hive_election::{Master, RunId};
use hive_test_support::prerequisites::find_server;
use hive_test_support::redis_server::RedisServer;

fn system_redis() -> Option<PathBuf> {
    find_server("redis-system")
}

fn master_of(server: &RedisServer) -> Master {
    let info = server.replication_info();
    let (run_id, replid): (RunId, _) = (info.run_id, info.replid);
    Master { addr: server.addr, run_id, replid, lineage: replid }
}
