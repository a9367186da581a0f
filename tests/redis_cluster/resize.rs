//! Resizes that cannot go on, or must not, and reshards by hand.

use std::sync::Arc;
use std::time::Duration;

use hive_cluster::report::MigrationSide;
use hive_cluster::rules::{Action, Wait};
use hive_cluster::slots::slot_of;
use hive_local::cluster::LocalClusterOptions;
use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::cluster::{
    Cluster, LIMIT, VOLUMES, key_of, options, options_with_default_limits, with_node_timeout,
};
use hive_test_support::files::temp_dir;
use hive_test_support::servers::find_server;
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait;
use redis::ConnectionLike;

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";

/// A formed cluster on a server that can resize; `None` for any other.
fn resizable(redis_conf: &str) -> Option<Cluster> {
    let mut options = options_with_default_limits(&[])?;
    options.redis_conf = format!("cluster-node-timeout 3000\n{redis_conf}");
    let cluster = Cluster::new(options);
    let server = match cluster.can_resize() {
        true => cluster.options.redis_server.clone(),
        false => find_server("valkey-9.0")?,
    };
    Some(Cluster::formed(LocalClusterOptions { redis_server: server, ..cluster.options.clone() }))
}

/// Writes about so many megabytes into the slots of `keys`, which one master has.
fn fill(cluster: &Cluster, master: usize, keys: impl Iterator<Item = String>, megabytes: usize) {
    let value = "x".repeat(100_000);
    for key in keys.take(megabytes * 10) {
        cluster.query::<()>(master, &["SET", &key, &value]).unwrap();
    }
}

fn keys_in(slots: std::ops::Range<u16>) -> impl Iterator<Item = String> {
    (0..).map(|number| format!("key{number}")).filter(move |key| slots.contains(&slot_of(key)))
}

/// Runs `during` while clients pipeline writes to these keys of a node.
fn with_writes(cluster: &mut Cluster, node: usize, keys: &[String], during: impl Fn(&mut Cluster)) {
    let clients = [(); 4].map(|()| cluster.login.connect(cluster.addr(node)).unwrap());
    let mut pipeline = redis::pipe();
    keys.iter().cycle().take(200).for_each(|key| _ = pipeline.cmd("SET").arg(key).arg("1"));
    std::thread::scope(|scope| {
        // The writers end with this closure, also if it panics.
        let is_running = Arc::new(());
        for mut client in clients {
            let (pipeline, is_running) = (&pipeline, Arc::downgrade(&is_running));
            // The replies are redirects once the slots have moved.
            scope.spawn(move || {
                while is_running.strong_count() > 0 && client.is_open() {
                    let _ = pipeline.exec(&mut client);
                    // At full speed, a replica on a busy machine never catches up.
                    std::thread::sleep(Duration::from_millis(20));
                }
            });
        }
        during(cluster);
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
pub fn status_names_the_cure_for_a_resize_with_io_threads_and_no_rights_are_left() {
    let Some((options, redis_server)) = options_with_default_limits(&[]).zip(find_server("valkey"))
    else {
        return;
    };
    let redis_conf = "io-threads 2".to_owned();
    let mut cluster = Cluster::formed(LocalClusterOptions { redis_server, redis_conf, ..options });
    let set = |cluster: &Cluster, node, setting, value| {
        cluster.query::<()>(node, &["CONFIG", "SET", setting, value]).unwrap();
    };
    // The bug needs busy threads, and a snapshot that lasts until the target acknowledges.
    let invite_the_bug = |cluster: &Cluster, node| {
        set(cluster, node, "io-threads-always-active", "yes");
        set(cluster, node, "rdb-key-save-delay", "25000");
    };
    let master = cluster.roles(0).0;
    fill(&cluster, master, keys_in(4096..4352), 10);
    let keys: Vec<String> = keys_in(4096..4352).skip(100).take(20).collect();
    invite_the_bug(&cluster, master);
    with_writes(&mut cluster, master, &keys, |cluster| {
        cluster.add_shard(3);
        cluster.set_shards(4).unwrap();
        cluster.start_all();
        cluster.wait_for_code(Code::ClusterIoThreads, "`io-threads 2`");
        cluster.all().into_iter().for_each(|node| set(cluster, node, "io-threads", "1"));
        cluster.stop(master);
    });
    let successor = cluster.roles(0).0;
    invite_the_bug(&cluster, successor);
    with_writes(&mut cluster, successor, &keys, |cluster| {
        cluster.start(master);
        cluster.wait_for("the slots move under the writes", |it| it.shards[0].slots == 4096);
    });
    cluster.wait_until_complete();
    cluster.assert_has(&keys);
    wait::until("each node has only its own replication user", || {
        let users = |node| cluster.query::<Vec<String>>(node, &["ACL", "USERS"]).unwrap();
        cluster
            .all()
            .into_iter()
            .all(|node| users(node).iter().filter(|it| it.starts_with("dev-")).count() == 1)
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_shrink_that_does_not_fit_moves_nothing_and_says_why() {
    let Some(mut cluster) = resizable("") else { return };
    let (target, source) = (cluster.roles(0).0, cluster.roles(2).0);
    fill(&cluster, target, keys_in(0..5462), 10);
    fill(&cluster, source, keys_in(5462..8192), 10);
    fill(&cluster, source, keys_in(13653..16384), 10);
    let info: String = cluster.query(target, &["INFO", "memory"]).unwrap();
    let number = |name| {
        hive_test_support::redis_server::info_value(&info, name).unwrap().parse::<u64>().unwrap()
    };
    let limit = number("used_memory") - number("mem_not_counted_for_evict") + 5_000_000;
    cluster.query::<()>(target, &["CONFIG", "SET", "maxmemory", &limit.to_string()]).unwrap();
    cluster.set_shards(2).unwrap();
    let code = Wait::NoRoom { from: 2, target: 0, mebibytes: 0 }.problem().code;
    let status = cluster.wait_for_code(code, "maxmemory");
    assert!(status.problems.iter().any(|it| has_words(it, &["0", "maxmemory"])), "{status}");
    assert_eq!((status.misplaced_slots, status.writable_slots), (5461, 16384), "{status}");
    let dir = temp_dir();
    let (code, output) = cluster.run(0, &["cluster", "backup", dir.to_str().unwrap()]);
    assert_eq!(code, 0, "{output}");
    cluster.query::<()>(target, &["CONFIG", "SET", "maxmemory", "0"]).unwrap();
    cluster.wait_until_complete();
}

/// The source sends slowly, so the batch outlasts the silence of the replica.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_batch_outlasts_a_silent_replica_and_one_that_hangs_is_repeated() {
    let Some(mut cluster) = resizable("") else { return };
    let ((target, replicas), source) = (cluster.roles(0), cluster.roles(2).0);
    fill(&cluster, source, keys_in(5462..5718), 1);
    let set_delay = |cluster: &Cluster, microseconds| {
        cluster
            .query::<()>(source, &["CONFIG", "SET", "rdb-key-save-delay", microseconds])
            .unwrap();
    };
    let logs =
        |cluster: &Cluster| cluster.log(source, "hive.log") + &cluster.log(target, "hive.log");
    set_delay(&cluster, "60000000");
    cluster.set_shards(2).unwrap();
    wait::within("the batch starts", LIMIT, || {
        logs(&cluster).lines().any(|it| has_words(it, &["cluster_action", "256"]))
    });
    cluster.nodes[replicas[0]].freeze(NodePart::Redis);
    cluster.wait_for_code(Code::ClusterRedisSilent, "");
    cluster.nodes[replicas[0]].thaw(NodePart::Redis);
    wait::holds_for("the batch goes on", Duration::from_secs(2), || {
        !logs(&cluster).contains(&Action::CancelMove(MigrationSide::Source, "").to_string())
    });
    let failure = Wait::BatchFailed(String::new()).problem();
    cluster.wait_for_code(failure.code, &failure);
    set_delay(&cluster, "0");
    cluster.wait_until_complete();
    cluster.assert_has(&keys_in(5462..5718).take(10).collect::<Vec<_>>());
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn functions_reach_a_new_shard_and_one_that_has_lost_its_data() {
    let Some(mut cluster) = resizable("") else { return };
    for shard in 0..3 {
        let master = cluster.roles(shard).0;
        cluster.query::<()>(master, &["FUNCTION", "LOAD", LIBRARY]).unwrap();
        if shard == 0 {
            cluster.wait_for_code(Code::ClusterLibrariesDiffer, "shop");
        }
    }
    let large = format!(
        "{}\n--{}",
        LIBRARY.replace("shop", "large").replace("one", "two"),
        "x".repeat(2 << 20)
    );
    let master = cluster.roles(0).0;
    cluster.query::<()>(master, &["FUNCTION", "LOAD", &large]).unwrap();
    cluster.wait_for_code(Code::ClusterLibrariesDiffer, "1 MiB");
    cluster.query::<()>(master, &["FUNCTION", "DELETE", "large"]).unwrap();
    cluster.grow_to_four();
    let (master, mut members) = cluster.roles(1);
    members.push(master);
    cluster.kill(&members);
    cluster.start_until_complete();
    for shard in [1, 3] {
        let key = key_of(shard, 4, "key");
        cluster.client().send(&key, &["FCALL", "one", "1", &key]).unwrap();
    }
}

/// The new shard wants four shards before the kubelets of the others deliver that number.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_hook_refuses_to_remove_a_shard_that_may_get_slots_or_to_stop_an_only_copy() {
    let Some(mut cluster) = resizable("") else { return };
    let (dir, size) = (temp_dir(), cluster.nodes.len());
    cluster.options.env.push(format!("HIVE_SHARDS_FILE={}", dir.write("shards", "4").display()));
    cluster.add_shard(3);
    cluster.start_all();
    let status = cluster.wait_for_code(Code::ClusterShardsDiffer, " 4 ");
    assert!(status.find_removal_obstacle(3).is_some(), "{status}");
    let (code, output) = cluster.run(0, &["cluster", "check-drained", "3"]);
    assert_eq!(code, 1, "{output}");
    assert_text("shard_still_wanted", output);
    dir.write("shards", "3");
    cluster.wait_for("the shard may go", |it| {
        it.shards.len() == 4 && it.find_removal_obstacle(3).is_none()
    });

    let check = ["cluster", "check-drained", "3", "--before-rollout"];
    let members: Vec<usize> = (0..size / 3).collect();
    for (only, is_refused) in [(0, false), (members.len() - 1, true)] {
        cluster.start_until_complete();
        members.iter().filter(|node| **node != only).for_each(|node| cluster.stop(*node));
        let counts = ["0", "1", &members.len().to_string()];
        cluster.wait_for("shard 0 has one copy", |status| {
            status.problems.iter().any(|it| has_words(it, &counts))
        });
        let (code, output) = cluster.run(only, &check);
        assert_eq!(
            (code == 1, has_words(&output, &["0", "upgradeCheck.enabled=false"])),
            (is_refused, is_refused),
            "{output}"
        );
        assert_eq!(cluster.run(only, &check[..3]).0, 0);
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_backup_refuses_an_interrupted_reshard_and_restores_a_complete_one() {
    let Some((options, redis_server)) = options(&[VOLUMES]).zip(find_server("redis-7.4")) else {
        return;
    };
    let mut cluster =
        Cluster::formed(with_node_timeout(LocalClusterOptions { redis_server, ..options }, 2000));
    let (keys, dir) = (cluster.write_keys("key", 100), temp_dir());
    let masters = [0, 1, 2].map(|shard| cluster.roles(shard).0);
    let [source, target, _] = masters;
    let moved = key_of(0, 3, "key");
    let (slot, target_id, ip) =
        (slot_of(&moved).to_string(), cluster.id(target), cluster.nodes[target].ip.to_string());
    for (node, command) in [
        (target, &["CLUSTER", "SETSLOT", &slot, "IMPORTING", &cluster.id(source)][..]),
        (source, &["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target_id]),
        (source, &["MIGRATE", &ip, "6379", &moved, "0", "5000"]),
    ] {
        cluster.query::<()>(node, command).unwrap();
    }
    let marked = Wait::MarkedSlot(slot.parse().unwrap()).to_string();
    cluster.wait_for_code(Code::ClusterMarkedSlot, &marked);
    let backup = ["cluster", "backup", dir.to_str().unwrap()];
    let (code, output) = cluster.run(0, &backup);
    assert!(code == 1 && output.contains(&marked), "{output}");

    for node in [target, source, masters[2]] {
        cluster.query::<()>(node, &["CLUSTER", "SETSLOT", &slot, "NODE", &target_id]).unwrap();
    }
    cluster.wait_until_replicated();
    let (code, output) = cluster.run(0, &backup);
    assert_eq!(code, 0, "{output}");
    let path = std::fs::read_dir(&dir).unwrap().next().unwrap().unwrap().path();
    cluster.options.env.push(format!("REDIS_RESTORE_FROM={}", path.display()));
    let all = cluster.all();
    cluster.kill(&all);
    all.iter().for_each(|node| cluster.wipe_volume(*node));
    cluster.start_all();
    cluster.assert_has(&keys);
}
