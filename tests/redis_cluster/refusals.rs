//! Nodes that run and refuse something: `status`, the metrics and the alerts follow a real write,
//! and name the true cause.

use hive_cluster::rules::Wait;
use hive_cluster::slots::SLOT_COUNT;
use hive_local::nodes::{HTTP_PORT, NodePart};
use hive_status::problem::Code;
use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::cluster::{Cluster, LIMIT, VOLUMES, key_of, options};
use hive_test_support::files::temp_dir;
use hive_test_support::namespaces::isolate;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::snapshots::{assert_text, without_numbers};
use hive_test_support::{http, wait};

use crate::audit::Audit;

#[test]
#[ignore = "a part of `tests/run all`"]
pub fn a_master_that_refuses_writes_has_no_writable_slots() {
    let Some(mut cluster) = options(&[]).map(Cluster::formed) else { return };
    let (master, key, audit) = (cluster.roles(0).0, key_of(0, 3, "key"), Audit::start(&cluster, 3));
    for (setting, value, error, code) in [
        ("maxmemory", "1", "OOM", Code::MemoryFull),
        ("min-replicas-to-write", "5", "NOREPLICAS", Code::ClusterNoReplicas),
    ] {
        cluster.query::<()>(master, &["CONFIG", "SET", setting, value]).unwrap();
        let status = cluster.wait_for_code(code, error);
        assert_eq!(status.writable_slots, 16384 - 5462, "{status}");
        assert_eq!(cluster.metric(master, "writable_slots"), Some(0));
        // The audit needs two samples of a state.
        wait::holds_for("writes fail", std::time::Duration::from_secs(2), || {
            let reply = cluster.query::<()>(master, &["SET", &key, "1"]);
            reply.is_err_and(|it| it.to_string().contains(error))
        });
        cluster.query::<()>(master, &["CONFIG", "SET", setting, "0"]).unwrap();
        cluster.wait_until_complete();
    }
    audit.finish();
}

/// With `always` Redis exits, and with `everysec` it refuses writes.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_with_a_full_disk_hands_over() {
    if !isolate() {
        return;
    }
    for appendfsync in ["REDIS_APPENDFSYNC=everysec", VOLUMES] {
        let Some(mut cluster) = options(&[appendfsync]).map(Cluster::new) else { return };
        let Some(disks) = cluster.mount_disks() else { return };
        cluster.start_until_complete();
        let (keys, master) = (cluster.write_keys("old", 50), cluster.roles(0).0);
        let audit = Audit::start(&cluster, 3);
        cluster.wait_until_replicated();
        disks[master].fill().unwrap();
        let (key, value) = (key_of(0, 3, "large"), "x".repeat(10_000));
        let mut client = cluster.client();
        wait::within("another node takes the write", LIMIT, || {
            let reply = client.send(&key, &["SET", &key, &value]);
            reply.is_ok_and(|(_, node)| node != cluster.addr(master))
        });
        cluster.assert_has(&keys);
        // The old master may have exited by now.
        let codes = [Code::ClusterDiskFull, Code::RedisCannotStart].map(|code| code.entry().id);
        let problem = wait::within("the full disk is reported", LIMIT, || {
            cluster.status()?.diagnosis.into_iter().find(|it| codes.contains(&&*it.code))
        });
        if problem.code == codes[1] {
            assert_text("start_on_a_full_disk", without_numbers(&problem.text));
        }
        disks[master].free();
        cluster.nodes[master].kill(NodePart::Redis);
        cluster.start(master);
        cluster.wait_until_complete();
        audit.finish();
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
pub fn a_replica_with_another_password_names_that_cause() {
    let Some(mut options) = options(&[]) else { return };
    let dir = temp_dir();
    let variables = |name: &str| {
        let file = dir.write(name, name).display().to_string();
        ["REDIS", "HIVE_REDIS"].map(|it| format!("{it}_PASSWORD_FILE={file}"))
    };
    options.env.extend(variables("old"));
    let mut cluster = Cluster::new(options);
    cluster.login = ClientConfig { auth: Auth::Password("old".into()), ..ClientConfig::default() };
    cluster.start_until_complete();
    let replica = cluster.roles(0).1[0];
    cluster.kill(&[replica]);
    cluster.options.env.extend(variables("new"));
    cluster.start(replica);
    let status = cluster.wait_for_code(Code::ClusterLinkRefused, "");
    assert!(!status.to_string().contains(&Wait::Sync.to_string()), "{status}");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_ready_node_knows_an_owner_of_every_slot() {
    let Some(mut cluster) = options(&[]).map(Cluster::new) else { return };
    let assert_ready_nodes_know_all = |cluster: &Cluster, mut nodes: Vec<usize>| {
        wait::within("the nodes are ready", LIMIT, || {
            nodes.retain(|node| {
                let probe = http::get(
                    (cluster.nodes[*node].ip, HTTP_PORT).into(),
                    "/readyz",
                    wait::TIMEOUT,
                );
                let is_ready = probe.is_ok_and(|(code, _)| code == 200);
                let info =
                    is_ready.then(|| cluster.query::<String>(*node, &["CLUSTER", "INFO"]).unwrap());
                let wanted = format!("cluster_slots_assigned:{SLOT_COUNT}");
                assert!(info.as_ref().is_none_or(|it| it.contains(&wanted)), "{info:?}");
                !is_ready
            });
            nodes.is_empty()
        });
    };
    cluster.start_all();
    assert_ready_nodes_know_all(&cluster, cluster.all());
    for node in cluster.all().into_iter().take(4) {
        cluster.stop(node);
        cluster.start(node);
        assert_ready_nodes_know_all(&cluster, vec![node]);
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn status_names_why_a_backup_does_not_load_and_the_restore_is_repeated() {
    let Some(mut options) = options(&[VOLUMES]) else { return };
    let hive = RedisServer::master(&options.redis_server);
    let mut client = hive.client();
    for command in [&["SET", "key", "1"][..], &["SELECT", "1"], &["SET", "other", "1"], &["SAVE"]] {
        send(&mut client, command).unwrap();
    }
    options.env.push(format!("REDIS_RESTORE_FROM={}", hive.dir.join("dump.rdb").display()));
    let mut cluster = Cluster::new(options);
    wait::within("status has the cause", LIMIT, || {
        cluster.start_all();
        let status = cluster.status().map(|status| status.to_string()).unwrap_or_default();
        if status.contains("database") { Ok(()) } else { Err(status) }
    });
    send(&mut client, &["FLUSHDB"]).and_then(|_| send(&mut client, &["SAVE"])).unwrap();
    cluster.kill(&[0]);
    cluster.start_all();
    cluster.assert_has(&["key".to_owned()]);
}
