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
use hive_test_support as support;
mod views;
mod wishes;

use std::path::PathBuf;

use hive_election::{Master, RedisOrder, RedisView};
use support::servers::{self, Server};

const PROMOTE: RedisOrder = RedisOrder::Promote { first: false };

fn system() -> Option<PathBuf> {
    servers::binary("redis-system")
}

fn master_of(server: &Server) -> Master {
    let passport = server.passport();
    let (run_id, replid) = (passport.run_id, passport.replid);
    Master { addr: server.addr, run_id, replid, root: replid }
}

fn is_up(view: &RedisView) -> bool {
    matches!(view, RedisView::Up(_))
}
