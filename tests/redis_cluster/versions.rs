//! A cluster of a release becomes one of this version: from its stored files in `tests/stored`, and
//! node by node under load.
//!
//! `HIVE_RELEASED_BIN` names a program that `tests/released` has built; the default is the latest
//! release.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use hive_local::cluster::LocalClusterOptions;
use hive_local::nodes::NodePart;
use hive_test_support::cluster::{
    Cluster, EVERYSEC_VOLUMES, VOLUMES, options, options_with_default_limits,
};
use hive_test_support::files::copy_dir;
use hive_test_support::process::{exe, run_for_stdout};
use hive_test_support::releases::{find_release, release_to_record, released_exe, stored_by};
use hive_test_support::servers::find_server;
use hive_test_support::wait;

/// The releases that have Redis Cluster.
const RELEASES: [&str; 3] = ["5962851e", "f4eac048", "5c09dc77"];
const KEY_COUNT: usize = 60;

/// Three shards of two nodes on the server that has written the stored files.
fn cluster_for_stored_files() -> Option<Cluster> {
    let (redis_server, options) = (find_server("valkey-9.1")?, options(&[VOLUMES])?);
    Some(Cluster::new(LocalClusterOptions { redis_server, nodes_per_shard: 2, ..options }))
}

fn stored_keys() -> Vec<String> {
    (0..KEY_COUNT).map(|number| format!("key{number}")).collect()
}

fn cluster_files(commit: &str) -> PathBuf {
    stored_by(commit).join("cluster")
}

/// Nodes that start from now on get the sidecar and the start script of a release.
fn use_release(cluster: &mut Cluster, program: &Path) {
    let script = program.with_file_name("cluster-start-redis.sh");
    fs::copy(script, cluster.dir().join("start-redis.sh")).expect("the script of the release");
    cluster.options.exe = program.to_owned();
}

fn use_this_version(cluster: &mut Cluster) {
    fs::write(cluster.dir().join("start-redis.sh"), hive_cluster::START_SCRIPT).expect("a file");
    cluster.options.exe = exe();
}

/// All nodes have other addresses than in their `nodes.conf`.
#[test]
fn a_cluster_starts_from_the_volumes_of_a_release() {
    for commit in RELEASES {
        let Some(mut cluster) = cluster_for_stored_files() else { return };
        for node in &cluster.nodes {
            fs::create_dir_all(&node.dir).expect("a folder");
            copy_dir(&cluster_files(commit).join(&node.name), &node.dir.join("data"));
        }
        cluster.start_until_complete();
        cluster.assert_has(&stored_keys());
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_new_cluster_begins_with_the_backup_of_a_release() {
    for commit in RELEASES {
        let Some(mut cluster) = cluster_for_stored_files() else { return };
        let mut backups = fs::read_dir(cluster_files(commit).join("backups")).expect("a folder");
        let backup = backups.next().expect("a backup").expect("an entry").path();
        cluster.options.env.push(format!("REDIS_RESTORE_FROM={}", backup.display()));
        cluster.start_until_complete();
        cluster.assert_has(&stored_keys());
    }
}

/// An upgrade and a rollback. In the middle of each, a master of the outgoing version dies.
#[test]
#[ignore = "needs the latest release: a part of `tests/run all`"]
fn the_released_version_and_this_one_form_one_cluster() {
    let Some(released) = released_exe() else { return };
    let Some(mut cluster) = options_with_default_limits(&[EVERYSEC_VOLUMES]).map(Cluster::new)
    else {
        return;
    };
    use_release(&mut cluster, &released);
    cluster.start_until_complete();
    let mut keys = cluster.write_keys("old", 300);
    for is_upgrade in [true, false] {
        match is_upgrade {
            true => use_this_version(&mut cluster),
            false => use_release(&mut cluster, &released),
        }
        let (master, replicas) = cluster.roles(0);
        cluster.replace(&replicas);
        cluster.wait_until_complete();
        cluster.wait_until_replicated();
        cluster.nodes[master].kill(NodePart::Redis);
        cluster.assert_has(&keys);
        cluster.start(master);
        cluster.wait_until_complete();

        let writer = cluster.start_writer(&format!("rollout-{is_upgrade}"));
        cluster.roll_out();
        cluster.wait_until_complete();
        cluster.assert_undisturbed(writer);
        keys.extend(cluster.write_keys(&format!("new-{is_upgrade}"), 100));
    }
    cluster.assert_has(&keys);
}

/// A rollback to the release that keeps no record and an upgrade, each with a total outage.
#[test]
#[ignore = "needs 5962851e: a part of `tests/run all`"]
fn a_record_is_void_once_the_release_has_used_the_volume() {
    let Some((released, options)) =
        find_release("5962851e").zip(options_with_default_limits(&[VOLUMES]))
    else {
        return;
    };
    let mut cluster = Cluster::formed(options);
    let (mut keys, all) = (cluster.write_keys("old", 50), cluster.all());
    cluster.wait_until_recorded();
    cluster.kill(&all);
    use_release(&mut cluster, &released);
    cluster.start_until_complete();
    keys.extend(cluster.write_keys("new", 50));
    cluster.kill(&all);

    use_this_version(&mut cluster);
    cluster.start(0);
    let record = cluster.volume(0).join("redis-hive.record");
    wait::until("the record is erased", || {
        !fs::read_to_string(&record).unwrap().contains("offset")
    });
    cluster.start_until_complete();
    cluster.assert_has(&keys);
}

#[test]
#[ignore = "a tool, for a new release: see tests/stored/README.md"]
fn record_the_files_of_a_release() {
    let (commit, program) = release_to_record();
    let mut cluster = cluster_for_stored_files().expect("Valkey 9.1");
    use_release(&mut cluster, &program);
    // The servers of later tests connect to these addresses, and no test reserves this network.
    for (node, host) in cluster.nodes.iter_mut().zip(1..) {
        node.ip = Ipv4Addr::new(127, 0, 77, host);
    }
    cluster.update_peers();
    cluster.start_until_complete();
    assert_eq!(cluster.write_keys("key", KEY_COUNT), stored_keys());
    cluster.wait_until_replicated();

    let (to, all) = (cluster_files(&commit), cluster.all());
    fs::create_dir_all(to.join("backups")).expect("a folder");
    run_for_stdout(cluster.command(0, &["cluster", "backup"]).arg(to.join("backups")), b"");
    cluster.kill(&all);
    cluster.nodes.iter().for_each(|node| copy_dir(&node.dir.join("data"), &to.join(&node.name)));
}
