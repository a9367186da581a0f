//! Four shards on three machines, of which one has half of the masters.

use std::time::{Duration, Instant};

use hive_cluster::rules::{Machines, Wait};
use hive_cluster::slots::SLOT_COUNT;
use hive_cluster::status::ClusterStatus;
use hive_status::problem::Code;
use hive_test_support::cluster::{
    Cluster, LIMIT, VOLUMES, key_of, options_with_default_limits, with_node_timeout,
};
use hive_test_support::namespaces::{isolate, set_firewall};
use hive_test_support::redis_server::info_value;
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait;

use crate::audit::Audit;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The machine of each of two nodes in four shards.
const EVEN: [&str; 8] = ["a", "b", "a", "c", "b", "c", "c", "a"];

fn four_shards_on(machines: [&str; 8]) -> Option<Cluster> {
    let mut options = options_with_default_limits(&[VOLUMES])?;
    (options.nodes_per_shard, options.addresses) = (2, 8);
    let mut cluster = Cluster::new(with_node_timeout(options, NODE_TIMEOUT.as_millis() as u32));
    cluster.add_shard(3);
    cluster.set_shards(4).expect("a file");
    cluster.nodes.iter_mut().zip(machines).for_each(|(node, name)| node.machine = name.into());
    cluster.start_until_complete();
    cluster.write_expiring_keys(120);
    Some(cluster)
}

fn nodes_on(cluster: &Cluster, machine: &str) -> Vec<usize> {
    cluster.all().into_iter().filter(|node| cluster.nodes[*node].machine == machine).collect()
}

/// Waits until the masters are spread, and no vote has been held for two node timeouts. Returns the
/// machine with two masters.
fn settle(cluster: &mut Cluster) -> String {
    let mut unchanged = (Vec::new(), Instant::now());
    wait::within("the masters settle", LIMIT, || {
        let status = cluster.wait_until_complete();
        let masters = status.shards.iter().filter_map(|shard| shard.master());
        let machines: Vec<String> = masters.map(|node| node.machine.clone()).collect();
        if machines != unchanged.0 {
            unchanged = (machines, Instant::now());
        }
        let count = |name: &&String| unchanged.0.iter().filter(|it| it == name).count();
        let fullest = unchanged.0.iter().max_by_key(count).filter(|name| count(name) == 2);
        fullest.filter(|_| unchanged.1.elapsed() > NODE_TIMEOUT * 3).cloned()
    })
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn four_shards_survive_the_death_of_each_machine() {
    let Some(mut cluster) = four_shards_on(EVEN) else { return };
    let audit = Audit::start(&cluster, 4);
    for machine in ["a", "b", "c"] {
        let keys = cluster.write_keys(machine, 50);
        settle(&mut cluster);
        assert_eq!(cluster.status().expect("a status").warnings, [""; 0]);
        let nodes = nodes_on(&cluster, machine);
        cluster.kill(&nodes);
        cluster.write_keys("after", 50);
        cluster.assert_has(&keys);
        cluster.start_all();
    }
    cluster.wait_until_complete();
    audit.finish();
}

/// The first master's replica gets two of four votes, and its attempt raises the epoch. Valkey votes
/// within milliseconds, so the test starts that vote itself, after the second death.
#[test]
#[ignore = "a part of `tests/run all`"]
fn four_shards_recover_if_a_second_master_dies_just_before_the_vote_on_the_first() {
    let Some(mut cluster) = four_shards_on(EVEN) else { return };
    let keys = cluster.write_keys("old", 100);
    settle(&mut cluster);
    let ((first, replicas), second) = (cluster.roles(0), cluster.roles(1).0);
    let epoch = |cluster: &Cluster| {
        let info: String = cluster.query(replicas[0], &["CLUSTER", "INFO"]).expect("the state");
        info_value(&info, "cluster_current_epoch").expect("an epoch").to_owned()
    };
    let before = epoch(&cluster);
    cluster.kill(&[first]);
    // The time between the two deaths is a part of the fault.
    std::thread::sleep(NODE_TIMEOUT * 5 / 6);
    cluster.kill(&[second]);
    cluster.query::<()>(replicas[0], &["CLUSTER", "FAILOVER", "FORCE"]).expect("a vote");
    wait::until("the vote begins", || epoch(&cluster) != before);
    assert_eq!(cluster.replication(replicas[0], "role").as_deref(), Some("slave"));

    let mut client = cluster.client();
    wait::within("all shards take writes", NODE_TIMEOUT * 12, || {
        let takes_writes = (0..4).all(|shard| client.set(&key_of(shard, 4, "new")).is_ok());
        let status = || cluster.status().map(|it| it.to_string()).unwrap_or_default();
        takes_writes.then_some(()).ok_or_else(status)
    });
    cluster.assert_has(&keys);
}

/// Clients reach both sides. In the second round the packets to the machine still arrive.
#[test]
#[ignore = "a part of `tests/run all`"]
fn masters_that_are_cut_off_have_stopped_when_their_replicas_take_over() {
    if !isolate() {
        return;
    }
    let Some(mut cluster) = four_shards_on(EVEN) else { return };
    for is_one_sided in [false, true] {
        let machine = settle(&mut cluster);
        let far = nodes_on(&cluster, &machine);
        let list = |is_far: bool| {
            let nodes = cluster.all().into_iter().filter(|node| far.contains(node) == is_far);
            format!(
                "{{ {} }}",
                nodes.map(|it| cluster.nodes[it].ip.to_string()).collect::<Vec<_>>().join(", ")
            )
        };
        let (far_ips, near_ips) = (list(true), list(false));
        let masters = (0..4).map(|shard| (shard, cluster.roles(shard)));
        let cut_off: Vec<_> = masters.filter(|(_, (master, _))| far.contains(master)).collect();
        // Requests for reports come from 127.0.0.1, so only the near sidecars can be served.
        let outward = format!("ip saddr {near_ips} ip daddr {far_ips} drop;");
        set_firewall(&format!(
            "ip saddr {far_ips} ip daddr {near_ips} drop; ip daddr {far_ips} tcp dport 6391 drop; {}",
            if is_one_sided { "" } else { &outward }
        ));
        let takes_write =
            |node, shard| cluster.query::<()>(node, &["SET", &key_of(shard, 4, "k"), "1"]).is_ok();
        wait::within("the replicas take over", LIMIT, || {
            let has_taken_over = |(shard, (master, replicas)): &&(u16, (usize, Vec<usize>))| {
                let is_promoted =
                    cluster.replication(replicas[0], "role").as_deref() == Some("master");
                assert!(
                    !(is_promoted && takes_write(*master, *shard)),
                    "shard {shard} has two masters"
                );
                takes_write(replicas[0], *shard)
            };
            cut_off.iter().filter(has_taken_over).count() == cut_off.len()
        });
        set_firewall("");
    }
    cluster.wait_until_complete();
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn status_names_a_machine_whose_death_stops_the_cluster_before_and_in_the_outage() {
    let Some(mut cluster) = four_shards_on(["a", "b", "a", "b", "b", "a", "b", "a"]) else {
        return;
    };
    settle(&mut cluster);
    assert_text(
        "machine_with_half_of_the_masters",
        cluster.status().expect("a status").warnings.join("\n"),
    );
    let nodes = nodes_on(&cluster, "a");
    cluster.kill(&nodes);
    let wait = Wait::NoTakeover(Machines(vec!["a".to_owned()]), "").to_string();
    // Each node suspects the masters at a moment of its own.
    let status = cluster.wait_for("the cause comes first", |status| {
        status.problems.concat().contains(&wait)
            && status.diagnosis[0].code == Code::ClusterPodMissing.entry().id
            && status.diagnosis[1].code == Code::ClusterNoMajority.entry().id
            && has_words(&status.problems[1], &["2", "4"])
    });
    assert_text(
        "no_takeover",
        status.problems.iter().find_map(|it| it.split_once(&wait)).unwrap().1,
    );
    wait::holds_for("no replica takes over", NODE_TIMEOUT * 3, || {
        cluster.status().is_some_and(|it: ClusterStatus| it.writable_slots < SLOT_COUNT)
    });
    cluster.start_until_complete();
}
