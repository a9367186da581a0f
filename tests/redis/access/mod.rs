//! What the hive shows to Redis servers: the rights of its user, TLS, and what changes while it runs.

mod acl;
mod check;
use hive_test_support::program;
mod rotation;
use hive_test_support as support;
mod tls;

use std::path::PathBuf;

use hive_election::{Master, RunId};
use support::servers::{self, Server};

fn system() -> Option<PathBuf> {
    servers::binary("redis-system")
}

fn master_of(server: &Server) -> Master {
    let passport = server.passport();
    let (run_id, replid): (RunId, _) = (passport.run_id, passport.replid);
    Master { addr: server.addr, run_id, replid, root: replid }
}
