//! The Redis room against real servers: what it sees, what its orders do, what it leaves behind.

mod access;
mod again;
mod carry;
mod import;
mod kept;
mod markers;
mod orders;
mod planned;
mod refusals;
mod rescue;
mod resync;
mod sections;
mod views;
mod wishes;

use std::path::PathBuf;

use hive_election::{Master, RedisOrder, RedisState};
use hive_test_support::prerequisites::find_server;
use hive_test_support::redis_server::RedisServer;

const PROMOTE: RedisOrder = RedisOrder::Promote { was_empty: false };

fn system_redis() -> Option<PathBuf> {
    find_server("redis-system")
}

fn master_of(server: &RedisServer) -> Master {
    let info = server.replication_info();
    let (run_id, replid) = (info.run_id, info.replid);
    Master { addr: server.addr, run_id, replid, lineage: replid }
}

fn is_up(state: &RedisState) -> bool {
    matches!(state, RedisState::Up(_))
}
