//! With `appendfsync everysec`, a master's disk may lack writes that its replica has confirmed. That
//! replica must then win although it is not current, but never against a disk with later writes.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::cluster::{
    Cluster, EVERYSEC_VOLUMES, LIMIT, key_of, options_with_default_limits, with_node_timeout,
};
use hive_test_support::namespaces::isolate;
use hive_test_support::wait;

use crate::full_sync::{Cause, force_full_sync, is_rewriting_aof, rewrite_aof, wait_for_info};

/// Longer than the master needs to return and reopen, also on a busy machine.
const REWRITE_TIME: Duration = Duration::from_secs(30);

#[track_caller]
fn assert_no_loss_is_counted(cluster: &Cluster) {
    for node in cluster.all() {
        let name = &cluster.nodes[node].name;
        assert_eq!(cluster.metric(node, "data_losses_total"), Some(0), "{name}");
    }
}

fn master_loses_power_after_full_sync(cause: Cause, can_rescue: bool) {
    if !isolate() {
        return;
    }
    let Some(options) = options_with_default_limits(&[EVERYSEC_VOLUMES]) else { return };
    let mut cluster = Cluster::new(with_node_timeout(options, 2000));
    let Some(disks) = cluster.mount_disks() else { return };
    cluster.start_until_complete();
    let mut keys = cluster.write_keys("old", 300);
    cluster.write_expiring_keys(30);
    cluster.wait_until_recorded();
    let ((master, replicas), mut client) = (cluster.roles(0), cluster.client());
    let confirmed: Vec<_> = (0..50).map(|it| key_of(0, 3, &format!("confirmed{it}-"))).collect();

    let rescued = cluster.volume(master).join("rescued");
    if !can_rescue {
        std::fs::File::create(&rescued).and_then(|it| it.sync_all()).unwrap();
    }
    force_full_sync(&mut cluster, 0, cause, REWRITE_TIME);
    for key in &confirmed {
        wait::until("the write is confirmed", || client.set_confirmed(key, replicas.len() as u8));
    }
    cluster.cut_power(&disks, &[master]);
    cluster.start(master);
    assert!(replicas.iter().all(|replica| is_rewriting_aof(&cluster, *replica)));
    if !can_rescue {
        cluster.wait_for_code(Code::ClusterRescueFails, "rescued");
        wait::within("the rewrite ends", LIMIT, || !is_rewriting_aof(&cluster, replicas[0]));
        wait::holds_for("no replica takes over", Duration::from_secs(2), || {
            cluster
                .report(replicas[0])
                .is_none_or(|it| it.server().is_none_or(|it| !it.is_master()))
        });
        std::fs::remove_file(&rescued).unwrap();
    }
    cluster.wait_until_complete();

    keys.extend(confirmed);
    cluster.assert_has(&keys);
    assert_no_loss_is_counted(&cluster);
    let mut copies = std::fs::read_dir(rescued).expect("the master has kept its files").flatten();
    assert!(copies.any(|copy| copy.path().join("appendonlydir").is_dir()));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_rewrites_its_aof_keeps_confirmed_writes_when_its_master_loses_power() {
    master_loses_power_after_full_sync(Cause::BacklogOverrun, true);
}

#[test]
#[ignore = "a part of `tests/run all`"]
pub fn a_replica_waits_until_its_master_has_saved_its_files() {
    master_loses_power_after_full_sync(Cause::RedisRestart, false);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_has_not_opened_yet_keeps_confirmed_writes_when_its_master_loses_power() {
    master_loses_power_after_full_sync(Cause::RedisRestart, true);
}

/// Two of three masters lose power, so no replica is elected while it is current. The first master's
/// Redis returns before its sidecar, and deletes an expired key. `meanwhile` gets that closed master.
fn masters_lose_power_and_a_key_expires(meanwhile: impl Fn(&mut Cluster, usize)) {
    if !isolate() {
        return;
    }
    let Some(options) = options_with_default_limits(&[EVERYSEC_VOLUMES]) else { return };
    let mut cluster = Cluster::new(with_node_timeout(options, 2000));
    let Some(disks) = cluster.mount_disks() else { return };
    cluster.start_until_complete();
    let ((master, replicas), second) = (cluster.roles(0), cluster.roles(1).0);
    cluster.query::<()>(master, &["SET", &key_of(0, 3, "session"), "1", "EX", "10"]).unwrap();
    cluster.wait_until_recorded();
    let confirmed: Vec<_> = (0..50).map(|it| key_of(0, 3, &format!("confirmed{it}-"))).collect();
    let mut client = cluster.client();
    for key in &confirmed {
        wait::until("the write is confirmed", || client.set_confirmed(key, replicas.len() as u8));
    }
    cluster.cut_power(&disks, &[master, second]);
    wait::within("no replica is current", LIMIT, || {
        replicas.iter().all(|replica| {
            cluster
                .report(*replica)
                .is_some_and(|it| it.server().is_some_and(|it| !it.is_current()))
        })
    });
    cluster.start_part(master, NodePart::Redis);
    wait_for_info(&cluster, master, "expired_keys", "1");
    meanwhile(&mut cluster, master);
    cluster.start_until_complete();

    cluster.assert_has(&confirmed);
    assert_no_loss_is_counted(&cluster);
    assert!(cluster.volume(master).join("rescued").is_dir());
    assert!(!cluster.volume(master).join("start-redis.last-write").exists());
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_key_that_expires_in_a_closed_master_costs_no_confirmed_write() {
    masters_lose_power_and_a_key_expires(|_, _| {});
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_rewrite_and_a_second_start_of_a_closed_master_cost_no_confirmed_write() {
    masters_lose_power_and_a_key_expires(|cluster, master| {
        rewrite_aof(cluster, master);
        cluster.nodes[master].kill(NodePart::Redis);
    });
}

/// The replica has reached the master's record, but that record stood still while the master wrote.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_has_written_without_its_sidecar_and_its_replica_wins_with_its_disk() {
    let Some(options) = options_with_default_limits(&[EVERYSEC_VOLUMES]) else { return };
    let mut cluster = Cluster::formed(with_node_timeout(options, 2000));
    let mut keys = cluster.write_keys("old", 100);
    cluster.wait_until_recorded();
    let (master, replicas) = cluster.roles(0);
    cluster.nodes[master].kill(NodePart::Sidecar);
    cluster.wait_until_replicated();
    cluster.query::<()>(master, &["ACL", "DELUSER", "dev-shard-0"]).unwrap();

    let writer = cluster.start_writer("new");
    wait::holds_for("the master has no replica", Duration::from_secs(6), || {
        cluster.replication(master, "connected_slaves").as_deref() == Some("0")
    });
    keys.extend(writer.stop().acked);
    // Without reports of its master, a replica stays current for six node timeouts.
    wait::within("no replica is current", LIMIT, || {
        let may_not_be_elected =
            |it: &usize| cluster.setting(*it, "cluster-replica-no-failover") == Some("yes".into());
        replicas.iter().all(may_not_be_elected)
    });
    cluster.kill(&[master]);
    cluster.start(master);
    cluster.wait_until_complete();
    cluster.assert_has(&keys);
    assert_eq!(cluster.roles(0).0, master);
    assert_no_loss_is_counted(&cluster);
}
