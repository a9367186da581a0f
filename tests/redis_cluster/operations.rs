//! What people do to a cluster: resize, roll out, back up, restore, and look at it.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use hive_cluster::rules::Wait;
use hive_cluster::status::NodeState;
use hive_local::cluster::LocalClusterOptions;
use hive_local::nodes::{HTTP_PORT, NodePart};
use hive_status::problem::Code;
use hive_test_support::client::ClientConfig;
use hive_test_support::cluster::{Cluster, LIMIT, VOLUMES, key_of, options, state_of};
use hive_test_support::files::temp_dir;
use hive_test_support::ports::free_ports;
use hive_test_support::process::{ChildGuard, exe, stretched_limits};
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::find_server;
use hive_test_support::snapshots::assert_text;
use hive_test_support::{http, wait};

#[track_caller]
fn wait_for_page(cluster: &Cluster, node: usize, path: &str, expected: &str) {
    let addr = (cluster.nodes[node].ip, HTTP_PORT).into();
    wait::until(expected, || {
        let (_, page) = http::get(addr, path, wait::TIMEOUT).unwrap();
        if page.contains(expected) { Ok(()) } else { Err(page) }
    });
}

fn read_lines(child: &mut ChildGuard) -> Receiver<String> {
    let (sender, lines) = mpsc::channel();
    let output = BufReader::new(child.stdout.take().unwrap());
    std::thread::spawn(move || output.lines().try_for_each(|line| sender.send(line.unwrap())));
    lines
}

#[track_caller]
fn wait_for_output(lines: &Receiver<String>, expected: &[&str]) {
    let mut seen = String::new();
    wait::within("the output has the text", LIMIT, || {
        seen.extend(lines.try_iter());
        let is_complete = expected.iter().all(|text| seen.contains(text));
        is_complete.then_some(()).ok_or_else(|| format!("{expected:?}: {seen}"))
    });
}

/// Waits for a new page of `status --watch` with this text, from a node that answers.
#[track_caller]
fn wait_for_watch(lines: &Receiver<String>, expected: &str) {
    lines.try_iter().for_each(drop);
    wait::within(expected, LIMIT, || {
        let lines = std::iter::from_fn(|| lines.recv_timeout(LIMIT).ok());
        let page: String = lines.take_while(|line| !line.is_empty()).collect();
        // A page begins with an error if it only has the last known state.
        let is_current = page.starts_with("-- ")
            && page.split_once("dev: ").is_some_and(|(before, _)| !before.contains("! "));
        if is_current && page.contains(expected) { Ok(()) } else { Err(page) }
    });
}

#[test]
fn a_cluster_grows_and_replaces_a_master_under_load_and_shows_its_state() {
    let Some(options) = options(&[]) else { return };
    assert_grows_and_replaces_a_master(options);
}

/// Redis moves slots with other commands than Valkey.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_cluster_of_redis_8_grows_and_replaces_a_master_too() {
    let Some((options, redis_server)) = options(&[]).zip(find_server("newest")) else { return };
    assert_grows_and_replaces_a_master(LocalClusterOptions { redis_server, ..options });
}

fn assert_grows_and_replaces_a_master(options: LocalClusterOptions) {
    let mut cluster = Cluster::formed(options);
    let output = wait::until("status succeeds", || match cluster.run(0, &["status"]) {
        (0, output) => Ok(output),
        (_, output) => Err(output),
    });
    let headline = output.lines().next().unwrap_or_default();
    assert_text("healthy_headline", headline);
    assert_eq!(output.lines().count(), 9, "{output}");
    let master = cluster.roles(0).0;
    let writable = "redis_hive_cluster_writable_slots{shard=\"0\"} 5462\n";
    wait_for_page(&cluster, master, "/metrics", writable);

    let writer = cluster.start_writer("key");
    if cluster.can_resize() {
        cluster.grow_to_four();
    }
    let mut watch = cluster.command(master, &["status", "--watch"]);
    let mut watch = ChildGuard::spawn(watch.stdout(Stdio::piped()));
    let pages = read_lines(&mut watch);
    wait_for_watch(&pages, headline);
    cluster.replace(&[master]);
    cluster.assert_undisturbed(writer);
    // The node that the command has asked is gone, so another one must report its successor.
    wait_for_watch(&pages, &format!("{} (replica)", cluster.nodes[master].name));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_signal_to_all_pods_loses_nothing() {
    let Some(mut cluster) = options(&[VOLUMES, "HIVE_LAST_COPY_TIMEOUT=3s"]).map(Cluster::formed)
    else {
        return;
    };
    let writer = cluster.start_writer("key");
    cluster
        .nodes
        .iter_mut()
        .flat_map(|it| it.processes(NodePart::Sidecar))
        .for_each(|it| it.terminate());
    for node in cluster.all() {
        wait::until("the sidecar ends", || !cluster.nodes[node].is_running(NodePart::Sidecar));
        cluster.stop(node);
    }
    let written = writer.stop();
    cluster.start_until_complete();
    cluster.assert_has(&written.acked);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_stopping_master_stays_for_a_client_that_it_still_redirects_but_not_for_ever() {
    let Some(mut cluster) = options(&["HIVE_LAST_COPY_TIMEOUT=1h"]).map(Cluster::formed) else {
        return;
    };
    let ((master, _), key) = (cluster.roles(0), key_of(0, 3, "key"));
    let stopped_at = Instant::now();
    cluster.nodes[master].processes(NodePart::Sidecar).for_each(|it| it.terminate());
    wait::within("the sidecar ends", LIMIT, || {
        let reply = cluster.query::<bool>(master, &["EXISTS", &key]);
        reply.is_err_and(|error| error.code() == Some("MOVED"))
            && !cluster.nodes[master].is_running(NodePart::Sidecar)
    });
    assert!(stopped_at.elapsed() >= Duration::from_secs(20), "{:?}", stopped_at.elapsed());
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn masters_spread_over_the_machines() {
    let Some(mut cluster) = options(&[]).map(Cluster::new) else { return };
    for node in &mut cluster.nodes {
        node.machine =
            if node.name.ends_with("-0") { "first".to_owned() } else { node.name.clone() };
    }
    cluster.start_until_complete();
    let writer = cluster.start_writer("key");
    cluster.wait_for("one master is left on the first machine", |status| {
        let masters = status.shards.iter().filter_map(|shard| shard.master());
        status.is_healthy() && masters.filter(|node| node.machine == "first").count() == 1
    });
    cluster.assert_undisturbed(writer);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn redis_7_forms_a_cluster_and_refuses_a_resize_with_the_reason() {
    let (Some(options), Some(redis_server)) = (options(&[]), find_server("redis-7.0")) else {
        return;
    };
    let mut cluster = Cluster::formed(LocalClusterOptions { redis_server, ..options });
    let writer = cluster.start_writer("key");
    cluster.set_shards(2).unwrap();
    cluster.wait_for("the reason", |status| {
        status.misplaced_slots == 5461
            && status.problems.concat().contains(&Wait::ServerTooOld.to_string())
    });
    cluster.assert_undisturbed(writer);
}

#[test]
fn a_backup_restores_into_a_new_cluster_and_never_into_a_running_one() {
    let Some(options) = options(&[VOLUMES]) else { return };
    let (mut cluster, dir) = (Cluster::formed(options), temp_dir());
    let mut keys = cluster.write_keys("old", 300);
    cluster.wait_until_replicated();
    for name in
        ["dev-20200101T000000Z", "dev-20210101T000000Z", "dev-20220101T000000Z.part", "dev-notes"]
    {
        std::fs::create_dir(dir.join(name)).unwrap();
    }
    // One shard of this backup is far larger than it is now.
    let spared = dir.join("dev-20190101T000000Z");
    std::fs::create_dir(&spared).unwrap();
    for (shard, size) in [1, 100_000, 1].into_iter().enumerate() {
        std::fs::write(spared.join(format!("shard-{shard}-of-3.rdb")), vec![0; size]).unwrap();
    }
    // The backup begins while a master stalls.
    let master = cluster.roles(1).0;
    cluster.nodes[master].freeze(NodePart::Redis);
    let ip = cluster.nodes[master].ip;
    cluster.wait_for("the master is silent", |it| state_of(it, ip) == Some(NodeState::Down));
    let mut backup = cluster.command(0, &["cluster", "backup", dir.to_str().unwrap(), "--keep=2"]);
    let backup = std::thread::spawn(move || backup.output().unwrap());
    wait::holds_for("the backup waits", Duration::from_millis(300), || !backup.is_finished());
    cluster.nodes[master].thaw(NodePart::Redis);
    let output = backup.join().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(spared.to_str().unwrap()));
    std::fs::remove_dir_all(spared).expect("it was spared");
    let mut left: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|it| it.unwrap().path()).collect();
    left.sort();
    assert!(left.len() == 3 && left[0].ends_with("dev-20210101T000000Z"), "{left:?}");
    cluster.options.env.push(format!("REDIS_RESTORE_FROM={}", left[1].display()));
    cluster.options.env.push("HIVE_EXPECTED_BACKUP=nightly".to_owned());

    let all = cluster.all();
    cluster.kill(&all);
    all.iter().for_each(|node| cluster.wipe_volume(*node));
    cluster.start_until_complete();
    cluster.assert_has(&keys);
    let status = cluster.wait_until_complete();
    assert_eq!(status.data_set.origin, "backup");
    let restore = status.restore.as_ref().expect("a backup is expected");
    assert!(restore.state == "loaded" && status.overview().contains(&restore.text), "{status}");

    keys.extend(cluster.write_keys("new", 100));
    cluster.wait_until_replicated();
    cluster.kill(&[0]);
    cluster.wipe_volume(0);
    cluster.start(0);
    let status = cluster.wait_for_code(Code::ClusterStaysApart, "");
    assert_eq!(state_of(&status, cluster.nodes[0].ip), Some(NodeState::Closed));
    cluster.assert_has(&keys);

    // That pod counts as empty, so the other copies do not wait for it.
    let others: Vec<usize> = (1..cluster.options.nodes_per_shard.into()).collect();
    cluster.kill(&others);
    cluster.start_all();
    cluster.assert_has(&keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_backup_of_a_hive_spreads_over_the_shards() {
    let Some(mut options) = options(&[VOLUMES]) else { return };
    let hive = RedisServer::master(&options.redis_server);
    let keys: Vec<String> = (0..2000).map(|number| format!("key{number}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "1"]);
    hive.query(&std::iter::once("MSET").chain(pairs).collect::<Vec<_>>());
    hive.query(&["SAVE"]);
    options.env.push(format!("REDIS_RESTORE_FROM={}", hive.dir.join("dump.rdb").display()));
    let mut cluster = Cluster::new(options);
    cluster.start_all();
    cluster.wait_for("all slots take writes", |status| status.writable_slots == 16384);
    if cluster.can_resize() {
        let status = cluster.wait_until_complete();
        assert!(status.shards.iter().all(|shard| shard.master().unwrap().keys > 0), "{status}");
    }
    cluster.assert_has(&keys);
}

#[test]
fn dev_starts_a_cluster_and_takes_commands() {
    let (mut command, [port]) = (Command::new(exe()), free_ports());
    command.args(["dev", "--shards=3", "--nodes=2", &format!("--base-port={port}")]);
    command.envs([stretched_limits()]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut dev = ChildGuard::spawn(&mut command);
    let lines = read_lines(&mut dev);
    for (input, expected) in [
        ("", ["shard0-1 (replica)", "all 16384"]),
        ("kill 1\n", ["shard0-1 (master)", "shard0-0 (down)"]),
        ("revive 1\n", ["node 1", "shard0-0 (replica)"]),
    ] {
        dev.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
        wait_for_output(&lines, &expected);
        let mut client = ClientConfig::default().connect(([127, 0, 0, 1], port).into()).unwrap();
        send(&mut client, &["CLUSTER", "MYID"]).unwrap().extract_error().unwrap();
    }
    dev.stdin.as_mut().unwrap().write_all(b"quit\n").unwrap();
    assert!(dev.wait().unwrap().success());
}
