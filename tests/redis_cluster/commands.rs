//! The commands of a hive at a cluster: each works, or says what to use instead.

use std::process::Command;

use hive_cluster::rules::{ClaimReason, FailoverReason};
use hive_cluster::status::ClusterStatus;
use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::cluster::{Cluster, LIMIT, VOLUMES, options};
use hive_test_support::files::temp_dir;
use hive_test_support::process::{combined_output, exe, run_command};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::snapshots::{Texts, assert_text, has_words};
use hive_test_support::wait;

/// Runs a command as from another machine: it has only the address of a node.
fn run_remotely(cluster: &Cluster, node: usize, args: &[&str]) -> (i32, String) {
    let mut command = Command::new(exe());
    command.env_clear().env("HIVE_HTTP", cluster.nodes[node].ip.to_string()).args(args);
    let output = run_command(&mut command, b"");
    // The lines of progress depend on timing.
    let text = combined_output(&output);
    let lines = text.split_inclusive('\n').filter(|line| !line.starts_with("... "));
    (output.status.code().expect("an exit code"), lines.collect())
}

fn secret_flag(cluster: &Cluster) -> String {
    format!("--secret-file={}", cluster.dir().join("secret").display())
}

fn reason(status: &ClusterStatus, shard: usize) -> &str {
    status.shards[shard].master_change.as_ref().map_or("", |change| &change.reason)
}

#[test]
fn a_switchover_needs_the_secret_loses_nothing_and_shows_in_the_status() {
    let Some(mut cluster) = options(&[]).map(Cluster::formed) else { return };
    let status = cluster.wait_until_complete();
    assert!(
        (0..3).all(|shard| reason(&status, shard) == ClaimReason::NewCluster.cause()),
        "{status}"
    );
    let (secret, (master, replicas)) = (secret_flag(&cluster), cluster.roles(1));
    let (old, new) = (cluster.nodes[master].name.clone(), cluster.nodes[replicas[0]].name.clone());
    let mut texts = Texts::new("switchover");
    let with_roles = |text: &str| text.replace(&old, "[old]").replace(&new, "[new]");
    for (args, code) in [
        (&["--shard=1"][..], 1),
        (&[&secret], 1),
        (&[&secret, "--shard=7"], 1),
        (&[&secret, "--shard=0", "--to", &new], 1),
        (&[&secret, "--to", &old], 0),
    ] {
        let result = run_remotely(&cluster, 0, &[&["switchover"], args].concat());
        assert_eq!(result.0, code, "{args:?}: {result:?}");
        texts.add(with_roles(&args.join(" ")), with_roles(&result.1));
    }
    assert_eq!(cluster.roles(1).0, master);

    // Node 0 is of another shard, so it passes the request on.
    let writer = cluster.start_writer("key");
    let args = ["switchover", &secret, "--shard=1", "--by=ada", "--reason=new kernel"];
    let (code, output) = run_remotely(&cluster, 0, &args);
    assert_eq!(code, 0, "{output}");
    texts.add("a success", with_roles(output.lines().next().unwrap_or_default()));
    assert_eq!(cluster.roles(1).0, replicas[0]);
    cluster.assert_undisturbed(writer);
    let (_, output) = run_remotely(&cluster, 0, &["status", "--http", &old]);
    texts.add("the status", output.lines().find(|it| it.contains("new kernel")).expect(&output));

    // The replica remembers the change for a sidecar that restarts.
    let change = cluster.wait_until_complete().shards[1].master_change.clone();
    assert!(change.is_some());
    for (node, other) in [(replicas[0], master), (master, replicas[0])] {
        // The status shows the change as soon as any one sidecar has it.
        wait::within("the other sidecar knows the change", LIMIT, || {
            cluster.report(other).is_some_and(|it| it.master_change == change)
        });
        cluster.nodes[node].kill(NodePart::Sidecar);
        cluster.start(node);
        assert_eq!(cluster.wait_until_complete().shards[1].master_change, change);
    }
    cluster.nodes[replicas[0]].kill(NodePart::Redis);
    let causes = [FailoverReason::MasterDead, FailoverReason::NoVote].map(FailoverReason::cause);
    cluster.wait_for("the failover is reported", |it| causes.contains(&reason(it, 1)));
    let shard: Vec<usize> =
        cluster.all().into_iter().filter(|it| cluster.nodes[*it].shard == 1).collect();
    let (master, _) = cluster.roles(1);
    cluster.kill(&shard.into_iter().filter(|it| *it != master).collect::<Vec<_>>());
    let (code, output) = run_remotely(&cluster, 0, &["switchover", &secret, "--shard=1"]);
    assert_eq!(code, 1, "{output}");
    texts.add("no replica", output);
}

/// Every master has its replica on the machine of the next one, so each switchover is uneven.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_that_a_person_has_chosen_is_not_moved_to_spread_the_masters() {
    let Some(options) = options(&[]) else { return };
    let mut cluster = Cluster::new(hive_test_support::cluster::with_node_timeout(options, 2000));
    for node in &mut cluster.nodes {
        node.machine = ((node.shard + u16::from(!node.name.ends_with("-0"))) % 3).to_string();
    }
    cluster.start_until_complete();
    let (code, output) =
        run_remotely(&cluster, 0, &["switchover", &secret_flag(&cluster), "--shard=0"]);
    assert_eq!(code, 0, "{output}");
    let chosen = cluster.roles(0).0;
    wait::holds_for("the master stays", std::time::Duration::from_secs(8), || {
        cluster.replication(chosen, "role").as_deref() == Some("master")
    });
    cluster.nodes[chosen].freeze(NodePart::Both);
    let status = cluster.wait_for("the vote is reported", |it| {
        it.shards[0].master_change.as_ref().is_some_and(|change| !change.requested)
            && reason(it, 0) != ClaimReason::NewCluster.cause()
    });
    assert_text("silent_master", reason(&status, 0));
}

#[test]
fn check_and_backup_work_and_the_other_commands_refuse_in_one_sentence() {
    let Some(options) = options(&[VOLUMES]) else { return };
    let (mut cluster, dir) = (Cluster::formed(options), temp_dir());
    cluster.update_peers();
    let (code, output) = cluster.run(0, &["check"]);
    assert!(code == 0 && output.contains("shard 2: "), "{output}");
    let (code, output) = cluster.run(0, &["check", "--sync-replicas=1"]);
    assert_eq!(code, 64, "{output}");
    let mut texts = Texts::new("commands_of_a_hive");
    texts.add("check --sync-replicas=1", output);

    let server = RedisServer::master(&cluster.options.redis_server);
    server.query(&["SAVE"]);
    let (dump, new_file) = (server.dir.join("dump.rdb"), dir.join("new.rdb"));
    for args in [
        &["explain"][..],
        &["clients"],
        &["pause"],
        &["resume"],
        &["start-without", "shard0-0"],
        &["restore", dump.to_str().unwrap(), "--hive=dev"],
        &["import", "start", "redis://127.0.0.1:1"],
        &["import", "status"],
        &["import", "cutover"],
        &["import", "abort"],
        &["backup", new_file.to_str().unwrap()],
        &["status", "--before-rollout"],
    ] {
        let (code, output) = cluster.run(0, args);
        assert_eq!((code, output.lines().count()), (1, 1), "{args:?}: {output}");
        texts.add(args[0], output);
    }

    let keys = cluster.write_keys("key", 100);
    cluster.wait_until_replicated();
    // The sidecars must not fall back to the secret with which they have started.
    std::fs::write(cluster.dir().join("secret"), "the-new-secret-of-this-cluster").unwrap();
    for node in cluster.all() {
        let args = ["switchover", &secret_flag(&cluster)];
        wait::until("the node has the new secret", || {
            run_remotely(&cluster, node, &args).1.contains("--shard")
        });
    }
    cluster.wait_until_complete();
    let backup = ["backup", dir.to_str().unwrap(), &secret_flag(&cluster)];
    let (code, output) = run_remotely(&cluster, 0, &backup[..2]);
    assert!(code == 1 && output.contains("--secret-file"), "{output}");
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
    let (code, output) = run_remotely(&cluster, 0, &backup);
    assert_eq!(code, 0, "{output}");

    let written = std::fs::read_dir(&dir).unwrap().next().unwrap().unwrap().path();
    cluster.options.env.push(format!("REDIS_RESTORE_FROM={}", written.display()));
    let all = cluster.all();
    cluster.kill(&all);
    all.iter().for_each(|node| cluster.wipe_volume(*node));
    cluster.start_until_complete();
    cluster.assert_has(&keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn fewer_shards_over_old_volumes_are_the_first_problem() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::new) else { return };
    cluster.add_shard(3);
    cluster.set_shards(4).unwrap();
    cluster.start_until_complete();
    cluster.kill(&cluster.all());
    cluster.nodes.retain(|node| node.shard < 3);
    cluster.set_shards(3).unwrap();
    cluster.start_all();
    cluster.wait_for("the cause is named", |status| {
        status.writable_slots == 12288
            && status.diagnosis.first().is_some_and(|it| {
                it.code == Code::ClusterShardRemoved.entry().id
                    && has_words(&it.text, &["3", "4096"])
            })
    });
}
