//! Clients that block or exhaust a Redis. `tests/incidents` does the same with real sizes and limits.

use std::net::TcpStream;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::cluster::{Cluster, key_of, options};
use hive_test_support::wait;

#[test]
#[ignore = "a part of `tests/run all`"]
pub fn status_names_what_clients_do_to_a_server() {
    let Some(mut cluster) = options(&[]).map(Cluster::formed) else { return };
    let ((master, replicas), key) = (cluster.roles(0), key_of(0, 3, "large"));
    cluster
        .query::<()>(master, &["CONFIG", "SET", "maxmemory", "40mb", "maxclients", "60"])
        .unwrap();
    cluster.query::<()>(master, &["SETRANGE", &key, "1000000", "x"]).unwrap();
    let mut reader = cluster.login.connect(cluster.addr(master)).unwrap();
    reader.send_packed_command(format!("GETRANGE {key} 1 -1\r\n").repeat(70).as_bytes()).unwrap();
    cluster.wait_for("the buffers are the only problem", |status| {
        status.problems.len() == 1 && status.diagnosis[0].is(Code::ClientMemory)
    });
    drop(reader);

    let leaked: Vec<_> =
        (0..60).map(|_| TcpStream::connect(cluster.addr(master)).unwrap()).collect();
    let client = leaked[0].local_addr().unwrap().ip();
    assert!(!cluster.wait_for_code(Code::RedisFull, &format!("{client} ")).is_healthy());
    drop(leaked);

    for _ in 0..2 {
        cluster.nodes[replicas[0]].kill(NodePart::Redis);
        cluster.wait_for_code(Code::ClusterRedisGone, "");
        cluster.start_part(replicas[0], NodePart::Redis);
        cluster.wait_until_complete();
    }
    let status = cluster.wait_until_complete();
    for code in [Code::ClientMemory, Code::RedisRestarts] {
        assert!(status.diagnosis.iter().any(|it| it.is(code)), "{status}");
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
pub fn a_stopping_master_with_an_endless_script_yields() {
    let Some(mut cluster) = options(&[]).map(Cluster::formed) else { return };
    let (keys, master) = (cluster.write_keys("old", 50), cluster.roles(0).0);
    cluster.wait_until_replicated();
    cluster.query::<()>(master, &["CONFIG", "SET", "lua-time-limit", "10"]).unwrap();
    let mut client = cluster.login.connect(cluster.addr(master)).unwrap();
    client.send_packed_command(b"EVAL \"redis.call('FLUSHALL') while true do end\" 0\r\n").unwrap();
    cluster.wait_for_code(Code::RedisBusy, "");
    assert!(cluster.nodes[master].stop(NodePart::Sidecar, wait::TIMEOUT * 2));
    wait::until("its Redis has ended", || !cluster.nodes[master].is_running(NodePart::Redis));
    cluster.start(master);
    assert_eq!(cluster.wait_until_complete().data_set.loss, None);
    cluster.assert_has(&keys);
}
