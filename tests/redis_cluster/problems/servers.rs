//! Faults that a sidecar finds at its Redis or in its files. Most need only the first node.

use std::fs;

use hive_local::cluster::LocalClusterOptions;
use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::certificates::{CertFiles, CertificateAuthority};
use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::cluster::{Cluster, LIMIT, key_of, options};
use hive_test_support::namespaces::isolate;
use hive_test_support::redis_server::send;
use hive_test_support::servers::find_server;
use hive_test_support::wait;
use redis::{RedisResult, Value};

/// Writes a file, and names it in a variable of all nodes.
pub fn give_file(cluster: &mut Cluster, variable: &str, content: &str) {
    let path = cluster.dir().join(variable);
    fs::write(&path, content).unwrap();
    cluster.options.env.push(format!("{variable}={}", path.display()));
}

/// Starts the first node, and waits until its sidecar has read Redis and the volume.
pub fn start_first(cluster: &mut Cluster) {
    cluster.start(0);
    cluster.wait_for_code(Code::ClusterWaitsForMember, "shard0-0: ");
}

/// Starts the first node with a valid file in this variable, and then spoils the file.
pub fn spoil_file(cluster: &mut Cluster, variable: &str, valid: &str, invalid: &str) {
    give_file(cluster, variable, valid);
    start_first(cluster);
    give_file(cluster, variable, invalid);
}

/// Sends a command to the first node while it is closed.
pub fn send_to_first(cluster: &Cluster, command: &[&str]) -> RedisResult<Value> {
    send(&mut cluster.login.connect((cluster.nodes[0].ip, 6378).into())?, command)?.extract_error()
}

/// Starts the first node with a certificate that is valid for so many days.
pub fn start_with_tls(cluster: &mut Cluster, days: i64) {
    let authority = CertificateAuthority::new("cluster");
    let identity = authority.identity_valid_for(&[cluster.nodes[0].ip.into()], days);
    give_file(cluster, "HIVE_REDIS_CA", &authority.pem);
    give_file(cluster, "HIVE_REDIS_CERT", &identity.cert);
    give_file(cluster, "HIVE_REDIS_KEY", &identity.key);
    cluster.options.env.push("HIVE_REDIS_TLS=true".to_owned());
    start_first(cluster);
}

/// Redis and the sidecar have files of their own, and only those of Redis are broken.
pub fn spoil_certificate_of_redis(cluster: &mut Cluster) {
    start_with_tls(cluster, 100);
    cluster.nodes[0].kill(NodePart::Sidecar);
    let (shared, own) =
        (cluster.dir().join("HIVE_REDIS_CERT"), CertFiles::in_dir(cluster.dir()).cert);
    fs::copy(&shared, &own).unwrap();
    fs::write(shared, "broken").unwrap();
    cluster.options.env.push(format!("HIVE_REDIS_CERT={}", own.display()));
    cluster.start(0);
}

pub fn fail_a_rewrite(cluster: &mut Cluster) {
    start_first(cluster);
    // Redis begins a rewrite by writing this file.
    fs::create_dir(cluster.volume(0).join("appendonlydir/temp-appendonly.aof.manifest")).unwrap();
    send_to_first(cluster, &["BGREWRITEAOF"]).unwrap_err();
}

/// Redis loads its empty AOF, and ignores the dump beside it.
pub fn hide_a_dump(cluster: &mut Cluster) {
    start_first(cluster);
    cluster.kill(&[0]);
    let backups = hive_test_support::releases::stored_by("f4eac048").join("cluster/backups");
    let backup = fs::read_dir(backups).unwrap().next().unwrap().unwrap().path();
    fs::copy(backup.join("shard-0-of-3.rdb"), cluster.volume(0).join("dump.rdb")).unwrap();
    cluster.start(0);
}

/// Gives the nodes a password, and their sidecars the user `hive`.
pub fn use_password(cluster: &mut Cluster) {
    give_file(cluster, "REDIS_PASSWORD_FILE", "sesame");
    give_file(cluster, "HIVE_REDIS_PASSWORD_FILE", "sesame");
    cluster.options.env.push("HIVE_REDIS_USERNAME=hive".to_owned());
    cluster.login = ClientConfig { auth: Auth::Password("sesame".into()), ..Default::default() };
}

pub fn take_a_right_from_a_replica(cluster: &mut Cluster) {
    use_password(cluster);
    cluster.start_until_complete();
    cluster.query::<()>(cluster.nodes.len() - 1, &["ACL", "SETUSER", "hive", "-xread"]).unwrap();
}

/// Without a replica, the master cannot hand over.
#[test]
#[ignore = "a part of `tests/run all`"]
pub fn a_full_disk_is_the_cause_of_refused_writes() {
    if !isolate() {
        return;
    }
    let options = options(&["REDIS_APPENDFSYNC=everysec"]);
    let Some((options, redis_server)) = options.zip(find_server("valkey")) else { return };
    // The server would otherwise exit if gossip makes it write its `nodes.conf`.
    let redis_conf = "cluster-config-save-behavior best-effort".to_owned();
    let mut cluster = Cluster::new(LocalClusterOptions { redis_server, redis_conf, ..options });
    let Some(disks) = cluster.mount_disks() else { return };
    cluster.start_until_complete();
    let (master, replicas) = cluster.roles(0);
    replicas.iter().for_each(|replica| cluster.nodes[*replica].kill(NodePart::Sidecar));
    disks[master].fill().unwrap();
    let (key, value) = (key_of(0, 3, "large"), "x".repeat(10_000));
    wait::within("the master refuses a write", LIMIT, || {
        cluster.query::<()>(master, &["SET", &key, &value]).is_err()
    });
    cluster.wait_for_code(Code::ClusterDiskFull, "");
    let status = cluster.wait_for_code(Code::ClusterDiskFails, "MISCONF");
    assert_eq!(super::codes(&status)[..2], [Code::ClusterDiskFull, Code::ClusterDiskFails]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn deleting_the_pods_that_status_names_ends_a_rollout_to_another_secret() {
    let Some(mut options) = options(&[]) else { return };
    options.nodes_per_shard = 2;
    let mut cluster = Cluster::new(options);
    let (lowest, highest) = ([0, 2, 4], [1, 3, 5]);
    lowest.into_iter().for_each(|node| cluster.start(node));
    give_file(&mut cluster, "HIVE_SECRET_FILE", "the-corrected-secret");
    highest.into_iter().for_each(|node| cluster.start(node));
    wait::within("status names the pods", LIMIT, || {
        let (code, output) = cluster.run(1, &["status"]);
        let words = output.split_whitespace().collect::<Vec<_>>().join(" ");
        let advice = [
            " kubectl delete pod shard0-0 shard1-0 shard2-0 ",
            "Manual: docs/cluster/troubleshooting.md#a-rollout-that-does-not-finish",
        ];
        (code == 1 && advice.iter().all(|it| words.contains(it))).then_some(()).ok_or(output)
    });
    cluster.kill(&lowest);
    cluster.start_until_complete();
}
