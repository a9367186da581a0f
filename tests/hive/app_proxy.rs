//! `redis-hive proxy` beside an application: its clients reach the master whatever happens to the
//! nodes. `benches/beside` measures their outages.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hive_app_proxy::route_protocol::{ROUTE_PATH, ROUTE_PROTOCOL};
use hive_local::nodes::NodePart;
use hive_test_support::client::ClientConfig;
use hive_test_support::hive::http_code;
use hive_test_support::keys::{assert_all_have_keys, put, put_with_retry};
use hive_test_support::ports::free_ports;
use hive_test_support::process::{StopOnDrop, exe, raise_open_files, wait_until_frozen};
use hive_test_support::releases::first_release_exe;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Writer, WriterGroup, WriterOptions};
use hive_test_support::{http, wait};
use redis::{Connection, RedisResult};
use serde_json::Value;

use crate::helpers::app_proxy::AppProxyProcess;
use crate::helpers::commands::{
    SECRET, assert_refused, cli_command, list_clients, pause_failovers, secret_flag, write_file,
};
use crate::helpers::hive::{
    Hive, QUORUM_FLAGS, SHORT_HOLD_TIMEOUT, SHORT_HOLD_TIMEOUT_FLAG, SHORT_LEASE,
    SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG,
};
use crate::helpers::servers::{
    first_reply_line, open, query, query_redis, wait_until_sessions_are_idle,
};
use crate::helpers::switchover::switch_over;

/// The hive's timeouts are a minute, so neither the nodes nor the proxy have waited for one.
#[test]
#[ignore = "a part of `tests/run all`"]
fn writes_continue_after_the_master_is_killed() {
    assert_writes_continue_after(Hive::kill, &[]);
}

/// A frozen node resembles a lost machine: its connections stay open.
#[test]
#[ignore = "a part of `tests/run all`"]
fn writes_continue_after_the_master_is_frozen() {
    assert_writes_continue_after(Hive::freeze, &[SHORT_PEER_TIMEOUT_FLAG]);
}

fn assert_writes_continue_after(fault: fn(&mut Hive, u8, NodePart), flags: &[&str]) {
    let Some(mut hive) = Hive::with_flags(3, flags) else { return };
    let proxy = AppProxyProcess::start(&hive, &[]);
    let before = hive.wait_until_stable();
    let writer = Writer::start(&hive, "meanwhile", &[proxy.addr]);
    writer.wait_for(50);
    fault(&mut hive, before.master, NodePart::Both);
    assert_ne!(hive.wait_until_stable().master, before.master);
    writer.wait_for(50);
    assert_eq!(writer.stop().errors_by_kind().get("timeout"), None, "the client was left waiting");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_switchover_is_not_noticed() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let proxy = AppProxyProcess::start(&hive, &[]);
    let options = WriterOptions::for_hive(&hive, &[proxy.addr]);
    for round in 0..3 {
        let before = hive.wait_until_stable();
        let writers = WriterGroup::spawn(&format!("round{round}"), &options, 5);
        writers.wait_for(50);
        switch_over(&mut hive, before);
        writers.wait_for(50);
        let written = writers.stop();
        assert_all_have_keys(&mut hive, before.leader, &written.acked);
        written.assert_no_errors();
    }
}

/// All nodes are replaced by nodes at new addresses, one after the other.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_rollout_is_not_noticed() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let proxy = AppProxyProcess::start(&hive, &[]);
    for round in 0..2 {
        let writer = Writer::start(&hive, &format!("round{round}"), &[proxy.addr]);
        for old in hive.running_hosts() {
            let new = if old < 100 { old + 100 } else { old - 100 };
            hive.start(new);
            hive.wait_until_in_sync(new);
            hive.delete_pod(old);
            writer.wait_for(50);
        }
        let after = hive.wait_until_stable();
        let written = writer.stop();
        assert_all_have_keys(&mut hive, after.leader, &written.acked);
        written.assert_no_errors();
    }
}

/// All pods are deleted by force. The proxy hears a new node before the new hive has a master.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_hive_that_began_anew_is_followed() {
    let Some(mut hive) = Hive::with_nodes(2) else { return };
    let proxy = AppProxyProcess::start(&hive, &[]);
    let before = hive.wait_until_stable();
    let old = switch_over(&mut hive, before);
    put(&hive, proxy.addr, "old", "1").expect("the proxy finds the master");
    // Frozen first, so that the second node does not report the loss of the first.
    (1..=2).for_each(|host| hive.freeze(host, NodePart::Sidecar));
    (1..=2).for_each(|host| hive.kill(host, NodePart::Both));
    hive.dns().unlist(hive.ip(2));
    let holds = || proxy.log().matches("clients_held").count();
    let earlier = holds();
    hive.restart(1, NodePart::Sidecar);
    wait::until("the proxy hears the new node", || holds() > earlier);
    hive.restart(1, NodePart::Redis);
    assert!(hive.wait_until_stable().epoch < old.epoch);
    put(&hive, proxy.addr, "new", "1").expect("the proxy finds the new master");
    (1..=2).for_each(|host| hive.kill(host, NodePart::Both));
    wait::until("the proxy logs the outage", || proxy.log().contains("route_outdated"));
}

/// These are the unused connections of an application's pool.
#[test]
fn idle_connections_outlive_a_crash() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let proxy = AppProxyProcess::start(&hive, &[]);
    let before = hive.wait_until_stable();
    let mut pool: Vec<Connection> = (0..5).map(|_| open(&hive, proxy.addr)).collect();
    let mut increment_all =
        || pool.iter_mut().map(|it| query(it, "INCR n")).collect::<RedisResult<Vec<u64>>>();
    assert_eq!(increment_all(), Ok(vec![1, 2, 3, 4, 5]));
    wait_until_sessions_are_idle(&hive, before.master);
    hive.kill(before.master, NodePart::Both);
    assert_ne!(hive.wait_until_stable().master, before.master);
    assert_eq!(increment_all(), Ok(vec![6, 7, 8, 9, 10]));
}

/// The proxy must read the new route before it forwards a request that arrived during the freeze.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_frozen_proxy_wakes_up_at_the_new_master() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let mut proxy = AppProxyProcess::start(&hive, &[]);
    let before = hive.wait_until_stable();
    let mut client = open(&hive, proxy.addr);
    assert_eq!(query(&mut client, "INCR n"), Ok(1));
    wait_until_sessions_are_idle(&hive, before.master);
    proxy.process.freeze();
    wait_until_frozen(proxy.process.id());
    let master = switch_over(&mut hive, before).master;
    // The proxy trusts its route for its `--peer-timeout` of one second.
    thread::sleep(Duration::from_millis(1_200));
    let request = redis::cmd("INCR").arg("n").get_packed_command();
    client.send_packed_command(&request).expect("the kernel accepts the request");
    proxy.process.thaw();
    assert_eq!(client.recv_response(), Ok(redis::Value::Int(2)));
    assert_eq!(query_redis::<u64>(&hive, master, "GET n"), 2);
}

/// Two of the sidecars from which the proxy gets its routes restart, one after the other.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_sidecar_that_dies_is_not_noticed() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let proxy = AppProxyProcess::start(&hive, &[]);
    let before = hive.wait_until_stable();
    // Otherwise an acting leader would move the master if the restart takes two seconds.
    pause_failovers(&mut hive, before.leader);
    let writer = Writer::start(&hive, "meanwhile", &[proxy.addr]);
    for host in [before.leader, hive.follower(before)] {
        hive.kill(host, NodePart::Sidecar);
        writer.wait_for(100);
        hive.restart(host, NodePart::Sidecar);
        assert_eq!(hive.wait_until_stable().master, before.master);
    }
    writer.wait_for(20);
    writer.stop().assert_no_errors();
}

/// With a quorum, a node without a lease serves no client. The proxy must not serve one either.
#[test]
#[ignore = "a part of `tests/run all`"]
fn clients_wait_without_a_lease() {
    let Some(mut hive) = Hive::with_flags(3, &QUORUM_FLAGS) else { return };
    let proxy = AppProxyProcess::start(&hive, &[SHORT_HOLD_TIMEOUT_FLAG]);
    let writer = Writer::start_slow(&hive, "meanwhile", &[proxy.addr]);
    // If the proxy did not renew its lease, a write would have failed after this time.
    thread::sleep(SHORT_LEASE + SHORT_HOLD_TIMEOUT);
    writer.wait_for(20);
    writer.stop().assert_no_errors();
    let login = ClientConfig { skip_handshake: true, ..hive.login() };
    let mut connected = login.clone().with_timeout(TIMEOUT).connect(proxy.addr).expect("a client");
    query::<()>(&mut connected, "PING").expect("the client is served");
    // The master lives, but no node can renew the lease.
    (1..=3).for_each(|host| hive.freeze(host, NodePart::Sidecar));
    let error = wait::until("a connected client gets an error", || {
        query::<()>(&mut connected, "SET late 1").err()
    });
    assert!(!error.is_timeout(), "the client was left waiting");
    wait::until("a write is held and then fails", || {
        let started = Instant::now();
        let reply = login.connect(proxy.addr).and_then(|mut it| query::<()>(&mut it, "SET late 1"));
        reply.is_err() && started.elapsed() >= SHORT_HOLD_TIMEOUT / 2
    });
    (1..=3).for_each(|host| hive.thaw(host, NodePart::Sidecar));
    wait::until("the lease is renewed", || put(&hive, proxy.addr, "again", "1"));
}

/// Such nodes send fewer keepalives than the proxy's own `--peer-timeout` of one second expects.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_with_a_longer_timeout_does_not_count_as_silent() {
    let Some(hive) = Hive::with_nodes(1) else { return };
    let proxy = AppProxyProcess::start(&hive, &["--log-level=debug"]);
    put(&hive, proxy.addr, "key", "1").expect("the proxy finds the master");
    let losses = || proxy.log().matches(r#""end":"#).count();
    // A first attempt to connect may have timed out.
    let earlier = losses();
    wait::holds_for("the node stays connected", Duration::from_secs(4), || losses() == earlier);
}

/// The first line that the proxy sends to a client that sends `PING`.
fn reply_to_ping(proxy: &AppProxyProcess) -> String {
    first_reply_line(proxy.addr, "PING", TIMEOUT).unwrap_or_default()
}

#[test]
fn routes_need_the_client_secret_and_it_allows_nothing_else() {
    const CLIENT_SECRET: &str = "secret-of-the-applications";
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let client_flag = |name: &str, secret: &str| {
        format!("--client-secret-file={}", write_file(&hive, name, secret))
    };
    let [right, of_nodes, wrong] = [
        ("right", CLIENT_SECRET),
        ("of-nodes", SECRET),
        ("wrong", "another-secret-of-applications"),
    ]
    .map(|(name, secret)| client_flag(name, secret));
    let secret = secret_flag(&hive);
    let leader = hive.start_nodes(3, &[&secret, &right]).leader;
    for flag in [&right, &of_nodes] {
        let proxy = AppProxyProcess::start(&hive, &[flag]);
        put(&hive, proxy.addr, "key", "1").expect(flag);
    }
    for (flags, snapshot) in
        [(&[&*wrong][..], "proxy_with_another_secret"), (&[], "proxy_without_secret")]
    {
        let proxy = AppProxyProcess::start(&hive, flags);
        let reply = wait::until("clients are refused", || {
            Some(reply_to_ping(&proxy)).filter(|reply| reply.starts_with("-MASTERDOWN"))
        });
        assert_text(snapshot, reply);
        wait::until("the refusal is logged once", || {
            proxy.log().matches("clients_refused").count() == 1
        });
    }
    let mut switchover = cli_command(&hive, leader, &["switchover"]);
    switchover.env("HIVE_SECRET", CLIENT_SECRET);
    assert_refused(switchover, "secret");
    assert_eq!(http_code(hive.ip(leader), ROUTE_PATH), 401);
}

#[test]
fn clients_are_told_that_the_service_does_not_exist() {
    let Some(hive) = Hive::with_nodes(0) else { return };
    let proxy =
        AppProxyProcess::start_for_service(&hive, "no-such-name.", &["--hold-timeout=200ms"]);
    let reply = wait::until("the error names the service", || {
        Some(reply_to_ping(&proxy)).filter(|reply| reply.contains("no-such-name"))
    });
    assert!(
        reply.starts_with("-MASTERDOWN ") && reply.contains("--service no-such-name."),
        "{reply}"
    );
}

#[test]
fn an_address_in_use_is_named() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let addr = listener.local_addr().expect("the socket is bound").to_string();
    let mut command = Command::new(exe());
    command.args(["proxy", "--peer", "127.0.0.1", "--listen", &addr]);
    assert_refused(command, &format!("--listen {addr}: "));
}

/// An application that is stopping too may still need its Redis.
#[test]
fn a_stopping_proxy_serves_until_its_clients_have_closed() {
    let Some(hive) = Hive::with_nodes(1) else { return };
    let mut proxy = AppProxyProcess::start(&hive, &[]);
    let mut client = open(&hive, proxy.addr);
    proxy.process.terminate();
    wait::holds_for("the client is served", Duration::from_millis(500), || {
        query::<()>(&mut client, "INCR n").is_ok()
    });
    assert_eq!(proxy.process.exit_status(), None);
    drop(client);
    let status = proxy.process.wait(TIMEOUT).expect("the proxy ends without clients");
    assert_eq!(status.code(), Some(0), "{}", proxy.log());
}

/// Nodes of the first release publish no routes, so the proxy polls their `/status`.
#[test]
#[ignore = "needs the first release: a part of `tests/run all`"]
fn the_master_is_found_among_nodes_of_the_first_release() {
    let Some(released) = first_release_exe() else { return };
    let Some(mut hive) = Hive::with_options(3, |options| options.exe = released) else { return };
    let proxy = AppProxyProcess::start(&hive, &[]);
    let assert_writes_reach_master = |hive: &mut Hive, value: &str| {
        let master = hive.wait_until_stable().master;
        wait::until("a write succeeds", || put(hive, proxy.addr, "key", value));
        assert_eq!(query_redis::<String>(hive, master, "GET key"), value);
        master
    };
    let first = assert_writes_reach_master(&mut hive, "1");
    hive.kill(first, NodePart::Both);
    let second = assert_writes_reach_master(&mut hive, "2");
    // A node of this version joins, as in a rollout.
    hive.set_sidecar_exe(exe());
    hive.restart(first, NodePart::Both);
    put_with_retry(&hive, first, "mixed", "yes");
    hive.wait_until_stable();
    hive.kill(second, NodePart::Both);
    assert_ne!(assert_writes_reach_master(&mut hive, "3"), second);
}

/// Every node has 300 subscribers of its routes, and gets new ones without a break.
#[test]
#[ignore = "a part of `tests/run all`"]
fn many_proxies_neither_cause_nor_prevent_a_failover() {
    raise_open_files();
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let before = hive.wait_until_stable();
    let proxy = AppProxyProcess::start(&hive, &[]);
    let nodes = [1, 2, 3].map(|host| hive.http_addr(host));
    let subscribe = |number: usize| subscribe_to_routes(nodes[number % 3]).expect("a subscription");
    let _subscribers: Vec<TcpStream> = (0..900).map(subscribe).collect();
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for node in &nodes {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    if subscribe_to_routes(*node).is_none() {
                        // The node has been killed.
                        thread::sleep(Duration::from_millis(10));
                    }
                }
            });
        }
        let writer = Writer::start(&hive, "meanwhile", &[proxy.addr]);
        let duration = SHORT_PEER_TIMEOUT + Duration::from_millis(500);
        wait::holds_for("no busy node counts as dead", duration, || {
            hive.still_agrees(&[1, 2, 3], before)
        });
        hive.kill(before.master, NodePart::Both);
        assert_ne!(hive.wait_until_stable().master, before.master);
        writer.wait_for(50);
    });
}

/// Opens a connection on which the node sends its routes.
fn subscribe_to_routes(node: SocketAddr) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(node).ok()?;
    let head = format!("GET {ROUTE_PATH} HTTP/1.1\r\nHost: x\r\nUpgrade: {ROUTE_PROTOCOL}\r\n");
    stream.write_all((head + "Connection: upgrade\r\n\r\n").as_bytes()).ok()?;
    let mut response = [0; 12];
    stream.read_exact(&mut response).ok()?;
    (response == *b"HTTP/1.1 101").then_some(stream)
}

/// `--http-listen` serves metrics and the list of clients, which share connections here.
#[test]
fn the_clients_of_an_application_are_listed_and_counted() {
    let Some(hive) = Hive::with_nodes(1) else { return };
    let [port] = free_ports();
    let http_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let flags = ["--pool-mode", "shared", "--http-listen", &port.to_string()];
    let proxy = AppProxyProcess::start(&hive, &flags);
    let mut clients: Vec<Connection> = (0..20).map(|_| open(&hive, proxy.addr)).collect();
    for client in &mut clients {
        for command in ["CLIENT SETNAME cart", "INCR n"] {
            query::<()>(client, command).expect(command);
        }
    }
    let http_get = |path: &str| http::get(http_addr, path, TIMEOUT).expect("the proxy responds");
    assert_eq!(http_get("/livez"), (200, "ok\n".to_owned()));
    assert_eq!(http_get("/status").0, 404);
    wait::until("the requests are counted", || {
        let (page, series) =
            (http_get("/metrics").1, "redis_hive_proxy_requests_total{endpoint=\"write\"} ");
        page.lines().find_map(|line| line.strip_prefix(series)?.parse::<u64>().ok()) >= Some(40)
    });
    let sharing_clients = || {
        let is_sharing = |it: &&Value| it["name"] == "cart" && it["connection"] == "shared";
        list_clients(http_addr).iter().filter(is_sharing).count()
    };
    wait::until("all clients share connections", || sharing_clients() == 20);
    // This includes the connections of the node and of this test.
    let connections = hive.info_counter(1, "connected_clients");
    assert!(connections < 20, "the master has {connections} connections");
    query::<()>(&mut clients[0], "MULTI").expect("a transaction begins");
    wait::until("that client has its own connection", || sharing_clients() == 19);
}
