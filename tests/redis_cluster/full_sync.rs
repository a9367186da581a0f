//! Brings the replicas of a shard into the time after a full sync. They confirm writes then, but
//! are not current until they have rewritten their AOF.

use std::time::Duration;

use hive_local::nodes::{NodePart, REDIS_PORT};
use hive_test_support::cluster::{Cluster, key_of};
use hive_test_support::redis_server::{info_value, send};
use hive_test_support::wait;

/// The default of `--side-port`, on which a Redis listens until it is open.
const SIDE_PORT: u16 = 6378;
/// The smallest that Redis accepts.
const BACKLOG_BYTES: usize = 16 << 10;
const KEY_DELAY: &str = "rdb-key-save-delay";

/// Why the replicas need a full sync.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cause {
    /// They keep running, and miss more than the backlog of their master.
    BacklogOverrun,
    /// They stay closed until the rewrite has ended.
    RedisRestart,
}

/// Returns when all replicas of the shard have loaded a full sync. The rewrite of their AOF lasts
/// for about `rewrite_time` from then on. The shard must have keys.
pub fn force_full_sync(cluster: &mut Cluster, shard: u16, cause: Cause, rewrite_time: Duration) {
    let (master, replicas) = cluster.roles(shard);
    let at_master = |cluster: &Cluster, command: &[&str]| {
        cluster.query::<()>(master, command).expect("the master answers");
    };
    let user = format!("dev-shard-{shard}");
    at_master(cluster, &["ACL", "SETUSER", &user, "off"]);
    at_master(cluster, &["CLIENT", "KILL", "TYPE", "replica"]);
    if cause == Cause::RedisRestart {
        replicas.iter().for_each(|replica| cluster.nodes[*replica].kill(NodePart::Redis));
        cluster.start_all();
    }
    // A restarted replica may also continue from the backlog, so both causes overrun it.
    let (filler, usual) =
        (key_of(shard, 3, "filler"), cluster.setting(master, "repl-backlog-size"));
    at_master(cluster, &["CONFIG", "SET", "repl-backlog-size", &BACKLOG_BYTES.to_string()]);
    (0..6).for_each(|_| at_master(cluster, &["SET", &filler, &"x".repeat(BACKLOG_BYTES)]));
    at_master(cluster, &["DEL", &filler]);
    at_master(cluster, &["CONFIG", "SET", "repl-backlog-size", &usual.expect("a size")]);

    let keys: u32 = cluster.query(master, &["DBSIZE"]).expect("a number");
    let set = |replica: usize, name: &str, value: &str| {
        let command = ["CONFIG", "SET", name, value];
        wait::until("the replica takes the setting", || ask(cluster, replica, &command));
    };
    for replica in &replicas {
        // With the preamble, Valkey 9.1 makes the file of the full sync its AOF, and rewrites nothing.
        set(*replica, "aof-use-rdb-preamble", if rewrite_time.is_zero() { "yes" } else { "no" });
        set(*replica, KEY_DELAY, &(rewrite_time / keys).as_micros().to_string());
    }
    at_master(cluster, &["ACL", "SETUSER", &user, "on"]);
    for replica in replicas {
        wait::until("the replica has loaded the full sync, and rewrites its AOF", || {
            let info = ask(cluster, replica, &["INFO"]).unwrap_or_default();
            info_value(&info, "master_link_status") == Some("up")
                && (rewrite_time.is_zero() || is_rewriting_aof(cluster, replica))
        });
        // The child that rewrites keeps the delay, and later full syncs are quick again.
        set(replica, KEY_DELAY, "0");
    }
}

pub fn is_rewriting_aof(cluster: &Cluster, node: usize) -> bool {
    let info = ask(cluster, node, &["INFO", "persistence"]).unwrap_or_default();
    info_value(&info, "aof_rewrite_in_progress") == Some("1")
}

/// Asks a Redis that may be closed.
fn ask(cluster: &Cluster, node: usize, command: &[&str]) -> Option<String> {
    let connect = |port| cluster.login.connect((cluster.nodes[node].ip, port).into()).ok();
    let mut connection = [REDIS_PORT, SIDE_PORT].into_iter().find_map(connect)?;
    redis::from_redis_value(send(&mut connection, command).ok()?).ok()
}

/// Waits until `INFO` of a Redis that may be closed has this value.
#[track_caller]
pub fn wait_for_info(cluster: &Cluster, node: usize, field: &str, value: &str) {
    wait::until(&format!("{field} is {value}"), || {
        ask(cluster, node, &["INFO"]).is_some_and(|info| info_value(&info, field) == Some(value))
    });
}

/// Lets a Redis that may be closed rewrite its AOF, as it does by itself with a large one.
pub fn rewrite_aof(cluster: &Cluster, node: usize) {
    wait::until("the rewrite begins", || ask(cluster, node, &["BGREWRITEAOF"]));
    wait_for_info(cluster, node, "aof_rewrite_in_progress", "0");
}
