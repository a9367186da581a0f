//! Servers and pods that die, and what they return with.

use std::process::Command;
use std::time::Duration;

use hive_cluster::identity::ClusterName;
use hive_cluster::rules::{Action, FailoverReason, Wait};
use hive_cluster::slots::SLOT_COUNT;
use hive_cluster::status::NodeState;
use hive_cluster::table::Table;
use hive_local::nodes::NodePart;
use hive_test_support::cluster::{
    Cluster, LIMIT, VOLUMES, key_of, options, state_of, wait_for_writes, with_node_timeout,
};
use hive_test_support::namespaces::{isolate, set_firewall};
use hive_test_support::process::run_for_stdout;
use hive_test_support::wait;
use hive_test_support::writer::WriteHistory;

/// The node timeout outlasts the test, so Cluster alone would never fail over.
#[test]
fn a_master_that_dies_or_restarts_empty_is_replaced_without_the_timeout_of_cluster() {
    let Some(options) = options(&[]) else { return };
    let mut cluster = Cluster::formed(with_node_timeout(options, 200_000));
    let keys = cluster.write_keys("old", 300);
    cluster.wait_until_replicated();

    let (dead, restarted) = (cluster.roles(0).0, cluster.roles(1).0);
    cluster.nodes[dead].kill(NodePart::Redis);
    cluster.assert_has(&keys);
    cluster.nodes[restarted].kill(NodePart::Redis);
    cluster.start(restarted);
    cluster.assert_has(&keys);
    cluster.write_keys("new", 100);
    assert!(cluster.roles(0).0 != dead && cluster.roles(1).0 != restarted);
}

/// Each replica has more than the last report of the other one shows. In every second round one
/// sidecar and the voters are slow for a moment, so both sidecars decide before the vote has ended.
#[test]
#[ignore = "a part of `tests/run all`"]
fn only_one_of_two_replicas_asks_for_votes() {
    const MOMENT: Duration = Duration::from_millis(500);
    let Some(mut options) = options(&[]) else { return };
    (options.nodes_per_shard, options.addresses) = (3, 9);
    let mut cluster = Cluster::formed(options);
    let (writer, key) = (cluster.start_writer("key"), key_of(0, 3, "last"));
    let mut client = cluster.client();
    for round in 0..4 {
        let (master, replicas) = cluster.roles(0);
        let voters = [1, 2].map(|shard| cluster.roles(shard).0);
        let requests = |cluster: &Cluster| -> Vec<usize> {
            let logs = replicas.iter().map(|replica| cluster.log(*replica, "hive.log"));
            logs.map(|log| {
                log.matches(&Action::Failover(FailoverReason::MasterDead).to_string()).count()
            })
            .collect()
        };
        let before = requests(&cluster);
        wait_for_writes(&writer);
        if round % 2 == 0 {
            // Of two equal copies, the first one is the successor.
            cluster.nodes[replicas[0]].freeze(NodePart::Sidecar);
            wait::until("both replicas have a write", || client.set_confirmed(&key, 2));
            voters.iter().for_each(|voter| cluster.nodes[*voter].freeze(NodePart::Redis));
            cluster.nodes[master].kill(NodePart::Redis);
            std::thread::sleep(MOMENT);
            cluster.nodes[replicas[0]].thaw(NodePart::Sidecar);
            std::thread::sleep(MOMENT);
            voters.iter().for_each(|voter| cluster.nodes[*voter].thaw(NodePart::Redis));
        } else {
            cluster.nodes[master].kill(NodePart::Redis);
        }
        wait::within("the shard takes writes", LIMIT, || client.set(&key));
        cluster.start(master);
        cluster.wait_until_complete();
        let askers = requests(&cluster).into_iter().zip(before).filter(|(now, then)| now > then);
        assert_eq!(askers.count(), 1, "the replicas that have asked for votes in round {round}");
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_was_cut_off_waits_for_the_newer_disk_of_its_master() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    let mut keys = cluster.write_keys("old", 100);
    cluster.wait_until_replicated();
    let (master, replicas) = cluster.roles(0);
    cluster.query::<()>(master, &["ACL", "DELUSER", "dev-shard-0"]).unwrap();
    keys.extend(cluster.write_keys("new", 100));
    wait::until("no replica may be elected", || {
        let name = "cluster-replica-no-failover";
        replicas.iter().all(|it| cluster.setting(*it, name).as_deref() == Some("yes"))
    });

    cluster.nodes[master].kill(NodePart::Redis);
    cluster.wait_for("the replica waits", |status| {
        status.writable_slots == 16384 - 5462
            && status.problems.iter().any(|it| it.contains(&Wait::AllMembers(0).to_string()))
    });
    cluster.start(master);
    cluster.wait_until_complete();
    assert_eq!(cluster.roles(0).0, master);
    cluster.assert_has(&keys);
}

/// Starts all nodes. `witness` finds the stranger at the address of the master before that one runs.
fn return_at_exchanged_addresses(
    cluster: &mut Cluster,
    [master, stranger]: [usize; 2],
    witness: usize,
) {
    let ip = cluster.nodes[master].ip;
    cluster.nodes[master].ip = std::mem::replace(&mut cluster.nodes[stranger].ip, ip);
    cluster.start(stranger);
    cluster.start(witness);
    let (file, shard) = (cluster.volume(witness).join("nodes.conf"), cluster.nodes[stranger].shard);
    wait::within("the witness has met the stranger", LIMIT, || {
        let table = std::fs::read_to_string(&file).unwrap();
        let mut at_address =
            table.lines().filter(|line| line.contains(&format!(" {ip}:"))).peekable();
        at_address.peek().is_some()
            && at_address.all(|line| line.starts_with(&format!("{shard:04x}")))
    });
    cluster.start_all();
}

/// The replica that has missed writes finds a master with a higher epoch at the address of its own.
#[test]
#[ignore = "a part of `tests/run all`"]
fn all_pods_return_at_each_others_addresses_with_their_volumes() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    let mut keys = cluster.write_keys("old", 30);
    cluster.write_expiring_keys(30);
    cluster.wait_until_replicated();
    let ((master, replicas), stranger) = (cluster.roles(0), cluster.roles(1).0);
    cluster.query::<()>(stranger, &["CLUSTER", "BUMPEPOCH"]).unwrap();
    cluster.kill(&replicas);
    keys.extend(cluster.write_keys("new", 30));
    let all = cluster.all();
    cluster.kill(&all);
    return_at_exchanged_addresses(&mut cluster, [master, stranger], replicas[0]);
    cluster.wait_until_complete();
    cluster.assert_has(&keys);
    let request = Action::Failover(FailoverReason::MasterDead).to_string();
    assert!(!cluster.log(replicas[0], "hive.log").contains(&request));
}

/// The voters keep running, and credit the epoch of the other master to the one of shard 0. Its
/// replicas are new, and have its true epoch.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_shard_switches_over_after_another_master_has_answered_at_its_address() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    let ((master, replicas), (stranger, its_replicas)) = (cluster.roles(0), cluster.roles(1));
    cluster.query::<()>(stranger, &["CLUSTER", "BUMPEPOCH"]).unwrap();
    cluster.kill(&[replicas.clone(), its_replicas, vec![master, stranger]].concat());
    replicas.iter().for_each(|replica| cluster.wipe_volume(*replica));
    let voter = cluster.roles(2).0;
    return_at_exchanged_addresses(&mut cluster, [master, stranger], voter);
    cluster.wait_until_complete();
    let epoch_at = |cluster: &Cluster, node| {
        let table = Table::parse(&cluster.query::<String>(node, &["CLUSTER", "NODES"]).unwrap());
        table.unwrap().get(cluster.id(master).parse().unwrap()).unwrap().epoch
    };
    wait::within("all tables have the epoch of the master", LIMIT, || {
        cluster.all().into_iter().all(|node| epoch_at(&cluster, node) == epoch_at(&cluster, master))
    });
    let writer = cluster.start_writer("key");
    cluster.replace(&[master]);
    cluster.assert_undisturbed(writer);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_returns_with_an_old_disk_becomes_a_replica() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    let mut keys = cluster.write_keys("old", 100);
    let master = cluster.roles(0).0;
    let (data, snapshot) = (cluster.nodes[master].dir.join("data"), cluster.dir().join("snapshot"));
    run_for_stdout(Command::new("cp").arg("-a").arg(&data).arg(&snapshot), b"");
    keys.extend(cluster.write_keys("new", 100));
    cluster.wait_until_replicated();
    cluster.kill(&[master]);
    cluster.wipe_volume(master);
    std::fs::rename(snapshot, data).unwrap();
    cluster.start(master);
    cluster.wait_until_complete();
    assert_ne!(cluster.roles(0).0, master);
    cluster.assert_has(&keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn pods_of_one_and_then_of_most_masters_die_and_are_replaced() {
    let Some(options) = options(&[]) else { return };
    let mut cluster = Cluster::formed(with_node_timeout(options, 2000));
    let keys = cluster.write_keys("key", 300);
    cluster.write_expiring_keys(30);
    for shards in [&[0][..], &[1, 2]] {
        cluster.wait_until_replicated();
        let masters: Vec<usize> = shards.iter().map(|shard| cluster.roles(*shard).0).collect();
        cluster.kill(&masters);
        if let [_] = shards {
            cluster.assert_has(&keys);
        }
        masters.iter().for_each(|master| cluster.move_to_new_address(*master));
        cluster.start_until_complete();
        cluster.assert_has(&keys);
    }
    wait::within("the dead nodes are forgotten", LIMIT, || {
        let table = |node| cluster.query::<String>(node, &["CLUSTER", "NODES"]).unwrap();
        cluster.all().into_iter().all(|node| table(node).lines().count() == cluster.nodes.len())
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_shard_that_loses_all_copies_starts_empty_and_reports_it() {
    let Some(options) = options(&[]) else { return };
    let mut cluster = Cluster::formed(with_node_timeout(options, 2000));
    let keys = cluster.write_keys("key", 300);
    let (master, mut members) = cluster.roles(0);
    let on_shard: usize = cluster.query(master, &["DBSIZE"]).unwrap();
    members.push(master);
    cluster.kill(&members);
    cluster.start_until_complete();
    assert_eq!(cluster.missing(&keys).len(), on_shard);
    let master = cluster.roles(0).0;
    assert!(cluster.log(master, "hive.log").contains("cluster_data_lost"));
}

/// Needs root or user namespaces, and `nft`.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_is_cut_off_loses_only_its_own_writes_since_the_cut() {
    if !isolate() {
        return;
    }
    let Some(options) = options(&[]) else { return };
    let mut cluster = Cluster::formed(with_node_timeout(options, 2000));
    let keys = cluster.write_keys("old", 300);
    cluster.wait_until_replicated();
    let master = cluster.roles(0).0;
    let (ip, writer) = (cluster.nodes[master].ip, cluster.start_writer("new"));
    set_firewall(&format!(
        "ip saddr {ip} ip daddr != {{ 127.0.0.1, {ip} }} drop;
         ip daddr {ip} ip saddr != {{ 127.0.0.1, {ip} }} drop;
         ip daddr {ip} tcp dport 6391 drop;"
    ));
    wait::within("the master refuses writes", LIMIT, || {
        cluster
            .query::<String>(master, &["CLUSTER", "INFO"])
            .unwrap()
            .contains("cluster_state:fail")
    });
    let replicas =
        cluster.all().into_iter().filter(|it| *it != master && cluster.nodes[*it].shard == 0);
    let replicas: Vec<usize> = replicas.collect();
    wait::within("a replica takes over", LIMIT, || {
        let role = |node| cluster.query::<String>(node, &["INFO", "replication"]).unwrap();
        replicas.iter().any(|node| role(*node).contains("role:master"))
    });
    set_firewall("");
    cluster.wait_until_complete();
    wait_for_writes(&writer);
    let WriteHistory { acked, requests, .. } = writer.stop();
    let written = acked.into_iter().zip(requests);
    let elsewhere = written.filter(|(_, (_, node))| node.ip() != ip).map(|(key, _)| key);
    cluster.assert_has(&elsewhere.chain(keys).collect::<Vec<_>>());
}

/// Both clusters have the same secret, and no password. Each is told to meet the other, as a
/// sidecar does whose report is a moment too old.
#[test]
#[ignore = "a part of `tests/run all`"]
fn two_clusters_stay_apart_when_their_pods_swap_addresses() {
    let Some(options) = options(&[VOLUMES]) else { return };
    let mut shop = Cluster::formed(with_node_timeout(options.clone(), 2000));
    let mut blog = Cluster::new(with_node_timeout(options, 2000));
    blog.options.env.push("HIVE_NAME=blog".to_owned());
    std::fs::copy(shop.dir().join("secret"), blog.dir().join("secret")).unwrap();
    blog.start_until_complete();
    let (shop_keys, blog_keys) = (shop.write_keys("shop", 100), blog.write_keys("blog", 100));
    shop.wait_until_replicated();
    blog.wait_until_replicated();

    let (a, b) = (shop.roles(0).0, blog.roles(0).0);
    shop.kill(&[a]);
    blog.kill(&[b]);
    std::mem::swap(&mut shop.nodes[a].ip, &mut blog.nodes[b].ip);
    shop.start(a);
    blog.start(b);
    shop.wait_until_complete();
    blog.wait_until_complete();
    for (cluster, name, stranger) in
        [(&shop, "dev", blog.nodes[b].ip), (&blog, "blog", shop.nodes[a].ip)]
    {
        let (ip, port) = (stranger.to_string(), ClusterName::new(name).bus_port().to_string());
        cluster.query::<()>(2, &["CLUSTER", "MEET", &ip, "6379", &port]).unwrap();
        wait::holds_for("the table has only this cluster", Duration::from_secs(3), || {
            let table: String = cluster.query(2, &["CLUSTER", "NODES"]).unwrap();
            table.lines().filter(|line| !line.contains("handshake")).count() == cluster.nodes.len()
        });
    }
    shop.assert_has(&shop_keys);
    blog.assert_has(&blog_keys);
    assert_eq!((shop.missing(&blog_keys).len(), blog.missing(&shop_keys).len()), (100, 100));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_dead_sidecar_changes_nothing_for_clients() {
    let Some(mut cluster) = options(&[]).map(Cluster::formed) else { return };
    let (master, writer) = (cluster.roles(0).0, cluster.start_writer("key"));
    let ip = cluster.nodes[master].ip;
    cluster.nodes[master].kill(NodePart::Sidecar);
    let status = cluster.wait_for("the sidecar is missing", |it| state_of(it, ip).is_none());
    assert_eq!((status.writable_slots, status.is_healthy()), (SLOT_COUNT, false), "{status}");
    cluster.start(master);
    assert_eq!(state_of(&cluster.wait_until_complete(), ip), Some(NodeState::Master));
    cluster.assert_undisturbed(writer);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_has_restarted_without_its_sidecar_takes_no_writes_in_the_status() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::formed) else { return };
    let master = cluster.roles(0).0;
    cluster.kill(&[master]);
    cluster.start_part(master, NodePart::Redis);
    cluster.wait_for("the slots are down", |status| status.shards[0].writable_slots == 0);
    cluster.start(master);
    cluster.wait_until_complete();
}
