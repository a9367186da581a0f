//! A master restarts while the machine of its replica is dead. It may only reopen if that replica
//! cannot have taken over, and cannot do so later.

use std::time::Duration;

use hive_test_support::cluster::{
    Cluster, EVERYSEC_VOLUMES, key_of, options_with_default_limits, with_node_timeout,
};
use hive_test_support::wait;

const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// A master needs about ten node timeouts without its replica.
const LONG_ABSENCE: Duration = NODE_TIMEOUT.saturating_mul(12);

/// Returns the cluster, the master of shard 0, and the keys.
fn cluster_with_dead_replica() -> Option<(Cluster, usize, Vec<String>)> {
    let mut options = options_with_default_limits(&[EVERYSEC_VOLUMES])?;
    (options.nodes_per_shard, options.addresses) = (2, 8);
    let mut cluster = Cluster::formed(with_node_timeout(options, NODE_TIMEOUT.as_millis() as u32));
    let keys = cluster.write_keys("old", 100);
    cluster.write_expiring_keys(60);
    cluster.wait_until_recorded();
    let (master, replicas) = cluster.roles(0);
    cluster.kill(&replicas);
    Some((cluster, master, keys))
}

fn restart_pod(cluster: &mut Cluster, node: usize) {
    cluster.kill(&[node]);
    cluster.move_to_new_address(node);
    cluster.start(node);
}

fn takes_writes(cluster: &Cluster, master: usize) -> bool {
    cluster.query::<()>(master, &["SET", &key_of(0, 3, "probe"), "1"]).is_ok()
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_has_long_served_without_its_replica_reopens_after_each_restart() {
    let Some((mut cluster, master, mut keys)) = cluster_with_dead_replica() else { return };
    wait::holds_for("the master serves alone", LONG_ABSENCE, || takes_writes(&cluster, master));
    for restart in ["first", "second"] {
        keys.extend(cluster.write_keys(restart, 100));
        restart_pod(&mut cluster, master);
        wait::until(&format!("the master reopens after its {restart} restart"), || {
            takes_writes(&cluster, master)
        });
        cluster.assert_has(&keys);
    }
    cluster.start_until_complete();
    assert_eq!(cluster.roles(0).0, master);
    cluster.assert_has(&keys);
}

/// The time for which the master is closed must not count as time that it has served.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_restarts_right_after_the_death_of_its_replica_waits_for_it() {
    let Some((mut cluster, master, mut keys)) = cluster_with_dead_replica() else { return };
    keys.extend(cluster.write_keys("new", 100));
    restart_pod(&mut cluster, master);
    wait::holds_for("the master stays closed", LONG_ABSENCE, || !takes_writes(&cluster, master));
    cluster.start_until_complete();
    cluster.assert_has(&keys);
}
