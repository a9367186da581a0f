//! Copies that are old, empty or incomplete: they replace no better one, and a loss is reported.

use std::time::Duration;

use hive_cluster::status::NodeState;
use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::cluster::{
    Cluster, LIMIT, VOLUMES, key_of, options, options_with_default_limits, state_of,
    with_node_timeout,
};
use hive_test_support::files::{copy_dir, repo_root, temp_dir};
use hive_test_support::redis_server::send;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;

use crate::full_sync::{rewrite_aof, wait_for_info};

/// The beginning of each row of the manual's table, with the file and the name of its test.
const TESTS_OF_ROWS: [(&str, &str, &str); 14] = [
    ("A rollout, a drain", "operations", "a_cluster_grows_and_replaces_a_master_under_load"),
    ("A master's Redis dies", "failover", "a_master_that_dies_or_restarts_empty_is_replaced"),
    ("A master's pod or Kubernetes", "failover", "pods_of_one_and_then_of_most_masters_die"),
    ("A Kubernetes node with half", "machines", "four_shards_survive_the_death_of_each"),
    ("A master is cut off", "failover", "a_master_that_is_cut_off_loses_only_its_own_writes"),
    ("With volumes, a master dies", "losses", "a_replica_that_was_suspended_waits"),
    ("Without volumes, a master dies", "losses", "a_takeover_by_an_old_copy_is"),
    ("All pods of a shard die, and return", "outages", "total_outages_lose_no_acknowledged_write"),
    ("All pods of a shard die, and the master's", "losses", "a_replica_outranks_an_old_snapshot"),
    ("All pods of a shard die, and a volume", "versions", "a_record_is_void_once_the_release"),
    ("All pods of a shard die without", "failover", "a_shard_that_loses_all_copies_starts_empty"),
    ("All pods of all shards die without", "losses", "a_cluster_that_begins_anew_shows"),
    ("A master that receives", "model/machines", "a_master_that_is_cut_off_with_a_new_batch"),
    ("A replica's Redis is frozen", "losses", "the_election_of_a_replica_that_was_suspended"),
];

#[test]
fn each_row_of_the_table_of_losses_has_a_test() {
    let read = |path: &str| std::fs::read_to_string(repo_root().join(path)).expect(path);
    let manual = read("docs/reference/lost-writes.md");
    let (_, section) = manual.split_once("\n## In a Redis Cluster\n").expect("the section");
    let section = section.split("\n## ").next().unwrap_or_default();
    let rows: Vec<&str> =
        section.lines().filter_map(|line| line.strip_prefix("| ")).skip(1).collect();
    assert_eq!(rows.len(), TESTS_OF_ROWS.len(), "{rows:#?}");
    for (row, (beginning, file, test)) in rows.into_iter().zip(TESTS_OF_ROWS) {
        assert!(row.starts_with(beginning), "{row}");
        assert!(
            read(&format!("tests/redis_cluster/{file}.rs")).contains(&format!("fn {test}")),
            "{test}"
        );
    }
}

/// Waits until Cluster has agreed that this master of shard 0 has failed.
fn wait_until_failed(cluster: &mut Cluster, master: usize) {
    let (voter, id) = (cluster.roles(1).0, cluster.nodes[master].ip.to_string());
    wait::until("the master has failed", || {
        let table: String = cluster.query(voter, &["CLUSTER", "NODES"]).unwrap();
        table.lines().any(|line| line.contains(&format!(" {id}:")) && line.contains(",fail "))
    });
}

/// The master drops the replica meanwhile. Its socket still has bytes of the master, which Redis
/// takes for contact, and a message that the master has failed.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_was_suspended_waits_for_the_disk_of_its_master() {
    let Some(mut options) = options_with_default_limits(&[VOLUMES]) else { return };
    options.redis_conf = "cluster-node-timeout 2000\nrepl-timeout 5".to_owned();
    let mut cluster = Cluster::formed(options);
    for part in [NodePart::Redis, NodePart::Both] {
        let (master, replicas) = cluster.roles(0);
        replicas.iter().for_each(|replica| cluster.nodes[*replica].freeze(part));
        let is_dropped = || cluster.replication(master, "connected_slaves").as_deref() == Some("0");
        wait::until("the master drops the replicas", is_dropped);
        let keys = cluster.write_keys(&format!("{part:?}"), 50);
        // Six node timeouts are the bound of the manual.
        wait::holds_for("the replicas stay away", Duration::from_secs(8), is_dropped);
        cluster.nodes[master].kill(NodePart::Redis);
        wait_until_failed(&mut cluster, master);
        replicas.iter().for_each(|replica| cluster.nodes[*replica].thaw(part));
        wait::holds_for("no replica takes over", Duration::from_secs(4), || {
            replicas.iter().all(|it| cluster.replication(*it, "role").as_deref() == Some("slave"))
        });
        cluster.start(master);
        cluster.wait_until_complete();
        cluster.assert_has(&keys);
    }
}

/// Nothing forbids this election, and no sidecar sees it.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_election_of_a_replica_that_was_suspended_without_its_sidecar_is_reported() {
    let Some(mut options) = options_with_default_limits(&[VOLUMES]) else { return };
    options.redis_conf = "cluster-node-timeout 2000\nrepl-timeout 5".to_owned();
    (options.nodes_per_shard, options.addresses) = (2, 6);
    let mut cluster = Cluster::formed(options);
    let (master, replica) = (cluster.roles(0).0, cluster.roles(0).1[0]);
    let id = cluster.id(replica);
    wait::until("the replica may be elected", || {
        cluster.setting(replica, "cluster-replica-no-failover").as_deref() == Some("no")
    });
    cluster.nodes[replica].kill(NodePart::Sidecar);
    wait_for_info(&cluster, replica, "blocked_clients", "0");
    cluster.nodes[replica].freeze(NodePart::Redis);
    wait_for_info(&cluster, master, "connected_slaves", "0");
    let keys = cluster.write_keys("lost", 50);
    wait::within("the master records that the replica is absent", LIMIT, || {
        let record = std::fs::read_to_string(cluster.volume(master).join("redis-hive.record"));
        record.is_ok_and(|text| text.contains(&id))
    });
    cluster.kill(&[master]);
    wait_until_failed(&mut cluster, master);
    cluster.nodes[replica].thaw(NodePart::Redis);
    wait_for_info(&cluster, replica, "role", "master");
    cluster.start_until_complete();

    assert!(!cluster.missing(&keys).is_empty());
    assert_eq!(cluster.metric(master, "data_losses_total"), Some(1));
    cluster.wait_for_code(Code::ClusterDataLost, " 0 ");
    assert!(cluster.log(master, "hive.log").contains("cluster_data_lost"));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_shard_that_was_emptied_stays_empty() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    let ((master, replicas), queue) = (cluster.roles(0), key_of(0, 3, "queue"));
    cluster.query::<()>(master, &["RPUSH", &queue, "job"]).unwrap();
    cluster.wait_until_replicated();
    cluster.kill(&replicas);
    cluster.query::<()>(master, &["LPOP", &queue]).unwrap();
    cluster.kill(&[master]);
    cluster.start_until_complete();
    assert_eq!(cluster.missing(&[queue]).len(), 1);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_outranks_an_old_snapshot_of_its_master_and_an_aof_that_has_lost_data() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    for fault in ["snapshot", "missing", "truncated", "truncated and rewritten"] {
        let ((master, replicas), snapshot) = (cluster.roles(0), temp_dir());
        cluster.wait_until_recorded();
        copy_dir(&cluster.volume(master), &snapshot.join("data"));
        let keys = cluster.write_keys(fault, 50);
        cluster.wait_until_recorded();
        cluster.kill(&[replicas, vec![master]].concat());
        let aof = cluster.volume(master).join("appendonlydir");
        match fault {
            "snapshot" => {
                cluster.wipe_volume(master);
                copy_dir(&snapshot.join("data"), &cluster.volume(master));
            }
            "missing" => std::fs::remove_dir_all(aof).unwrap(),
            _ => {
                let files = std::fs::read_dir(aof).unwrap().map(|entry| entry.unwrap().path());
                for file in files.filter(|file| file.to_string_lossy().ends_with(".incr.aof")) {
                    std::fs::write(file, "").unwrap();
                }
            }
        }
        if fault == "truncated and rewritten" {
            cluster.start_part(master, NodePart::Redis);
            rewrite_aof(&cluster, master);
            cluster.nodes[master].kill(NodePart::Redis);
        }
        cluster.start_until_complete();
        cluster.assert_has(&keys);
    }
}

/// Redis has renamed a new file whose bytes had not reached the disk.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_starts_although_a_power_cut_has_torn_its_nodes_conf() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    for torn in [&[][..], &[0; 900]] {
        let (master, replicas) = cluster.roles(0);
        cluster.kill(&replicas);
        let keys = cluster.write_keys(&torn.len().to_string(), 50);
        let [file, link] =
            ["nodes.conf", "nodes.conf.synced"].map(|it| cluster.volume(master).join(it));
        wait::until("the sidecar has synced the file", || {
            std::fs::read(&link).ok() == std::fs::read(&file).ok()
        });
        cluster.kill(&[master]);
        std::fs::remove_file(&file).unwrap();
        std::fs::write(&file, torn).unwrap();
        cluster.start_until_complete();
        cluster.assert_has(&keys);
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
pub fn a_takeover_by_an_old_copy_is_counted_logged_and_shown() {
    let Some(options) = options(&[]) else { return };
    let mut cluster = Cluster::formed(with_node_timeout(options, 2000));
    let (master, replicas) = cluster.roles(0);
    cluster.query::<()>(master, &["ACL", "DELUSER", "dev-shard-0"]).unwrap();
    cluster.write_keys("lost", 50);
    wait::until("no replica may be elected", || {
        let command = ["CONFIG", "GET", "cluster-replica-no-failover"];
        replicas.iter().all(|it| cluster.query::<Vec<String>>(*it, &command).unwrap()[1] == "yes")
    });
    cluster.kill(&[master]);
    cluster.start(master);
    cluster.wait_until_complete();
    cluster.wait_for_code(Code::ClusterDataLost, " 0 ");
    let successor = cluster.roles(0).0;
    assert_eq!(cluster.metric(successor, "data_losses_total"), Some(1));
    assert!(cluster.log(successor, "hive.log").contains("cluster_data_lost"));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_loss_of_all_servers_leads_the_status_and_outlives_a_rollout() {
    let Some(mut cluster) = options(&[]).map(Cluster::formed) else { return };
    cluster.write_keys("lost", 50);
    cluster.wait_for("the sidecars have seen the keys", |it| it.nodes().all(|node| node.keys > 0));
    cluster.all().into_iter().for_each(|node| cluster.nodes[node].kill(NodePart::Redis));
    cluster.all().into_iter().for_each(|node| cluster.start_part(node, NodePart::Redis));
    cluster.wait_until_complete();
    cluster.roll_out();
    let status = cluster.wait_until_complete();
    assert_eq!(status.diagnosis.iter().filter(|it| it.is_loss()).count(), 3, "{status}");
    assert!(status.data_set.loss.is_some());
    let (code, text) = cluster.run(0, &["status"]);
    assert_eq!(code, 0, "{text}");
    assert_text("first_line_after_a_loss", text.lines().next().unwrap());
}

/// The alert compares this time with the times of earlier samples.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_cluster_that_begins_anew_shows_the_time_of_its_formation() {
    for env in [&[][..], &[VOLUMES]] {
        let Some(mut cluster) = options(env).map(Cluster::formed) else { return };
        let formed_at = |it: &Cluster| {
            it.all().into_iter().filter_map(|node| it.metric(node, "formed_timestamp")).max()
        };
        let (first, all) = (formed_at(&cluster).expect("a time"), cluster.all());
        let before = cluster.wait_until_complete().data_set;
        assert_eq!((before.origin.as_str(), &before.loss), ("empty", &None));
        cluster.kill(&all);
        cluster.start_until_complete();
        assert_eq!(cluster.wait_until_complete().data_set == before, !env.is_empty());
        assert_eq!(
            formed_at(&cluster).map(|second| second > first),
            env.is_empty().then_some(true)
        );
    }
}

/// Valkey replays transactions with the rights of the user `default`.
#[test]
#[ignore = "a part of `tests/run all`"]
pub fn transactions_survive_an_outage_whatever_the_user_default_may_do() {
    let Some(mut options) = options(&[VOLUMES, "HIVE_REDIS_USERNAME=hive"]) else { return };
    let (dir, shop) = (temp_dir(), "user shop on >sesame ~* &* +@all");
    let password = dir.write("password", "sesame").display().to_string();
    options.env.extend(["REDIS", "HIVE_REDIS"].map(|it| format!("{it}_PASSWORD_FILE={password}")));
    options.redis_conf = format!("user default off\n{shop}");
    let mut cluster = Cluster::new(options);
    let auth = Auth::User { name: "shop".into(), password: "sesame".into() };
    cluster.login = ClientConfig { auth, ..ClientConfig::default() };
    cluster.start_until_complete();
    let (master, keys) = (cluster.roles(0).0, [key_of(0, 3, "key")]);
    let mut client = cluster.login.connect(cluster.addr(master)).unwrap();
    for command in [&["MULTI"][..], &["INCR", &keys[0]], &["INCR", &keys[0]], &["EXEC"]] {
        send(&mut client, command).unwrap();
    }
    let (all, valid) = (cluster.all(), cluster.options.redis_conf.clone());
    cluster.kill(&all);
    if !cluster.log(master, "redis.log").contains("Redis version=8.") {
        // No rights can be lent to a user that is on, so the shard must wait for a person.
        cluster.options.redis_conf = format!("user default on >other ~* +get\n{shop}");
        cluster.start_all();
        cluster.wait_for_code(Code::LoadIncomplete, "");
        let status = cluster.wait_for_code(Code::ClusterDataWithheld, "");
        assert_eq!(state_of(&status, cluster.nodes[master].ip), Some(NodeState::Closed));
        cluster.kill(&all);
        cluster.options.redis_conf = valid;
    }
    cluster.start_until_complete();
    cluster.assert_has(&keys);
    wait::within("the lent rights are taken back", LIMIT, || {
        let users: Vec<String> = cluster.query(master, &["ACL", "LIST"]).unwrap();
        users.iter().any(|user| user.starts_with("user default off") && !user.contains("+@all"))
    });
}
