//! `redis-hive proxy` beside an application: its clients reach the master whatever happens to nodes.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hive_app_proxy::route_protocol::{ROUTE_PATH, ROUTE_PROTOCOL};
use hive_test_support::dns::SERVICE;
use hive_test_support::hive::{HiveOptions, TestHive, choose_pool_mode, http_code};
use hive_test_support::keys::{assert_all_have_keys, get, put};
use hive_test_support::process::exe;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Writer, WriterGroup};
use redis_hive::cli::dev::nodes::{HTTP_PORT, NodePart};
use redis_hive::cli::dev::process::ChildProcess;

use super::asks::{run_cli, switch_over};
use super::versions::released_exe;

/// A failover of nodes that were killed takes tens of milliseconds: this only has to tell it from a
/// timeout on a busy machine.
const MAX_OUTAGE_AFTER_KILL: Duration = Duration::from_millis(900);
/// The nodes know after a second that one has vanished. The rest is for a busy machine.
const MAX_OUTAGE_AFTER_POWER_LOSS: Duration = Duration::from_millis(2_500);

/// A running proxy, and where applications connect to.
pub struct AppProxyProcess {
    process: ChildProcess,
    pub addr: SocketAddr,
}

impl AppProxyProcess {
    /// Starts one with more arguments than where to find the nodes.
    pub fn start(hive: &TestHive, args: &[&str]) -> AppProxyProcess {
        let dns = hive.dns().addr().to_string();
        let base_args = ["--service", SERVICE, "--dns-server", &dns];
        AppProxyProcess::spawn(hive.dir(), [&base_args[..], args].concat())
    }

    fn spawn(dir: &Path, args: Vec<&str>) -> AppProxyProcess {
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|it| it.local_addr());
        let addr = free.expect("a free port");
        let log = dir.join(format!("beside-{}.log", addr.port()));
        let listen = addr.to_string();
        let all = ["proxy", "--listen", &listen].into_iter().chain(args);
        let mut all: Vec<String> = all.map(str::to_owned).collect();
        choose_pool_mode(&exe(), &mut all);
        let process = ChildProcess::start(&exe(), &exe(), all, log).expect("start the proxy");
        wait::until("it listens", || TcpStream::connect(addr).ok());
        AppProxyProcess { process, addr }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.process.log()).unwrap_or_default()
    }

    /// What a client that says PING is answered.
    fn ping(&self) -> String {
        let mut client = TcpStream::connect(self.addr).expect("it listens");
        client.set_read_timeout(Some(TIMEOUT)).expect("a deadline");
        client.write_all(b"PING\r\n").expect("sent");
        let mut answer = [0; 512];
        let count = client.read(&mut answer).expect("an answer");
        String::from_utf8_lossy(&answer[..count]).into_owned()
    }
}

#[test]
fn writes_go_on_when_nodes_are_killed_or_vanish() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    for (vanishes, limit) in [(false, MAX_OUTAGE_AFTER_KILL), (true, MAX_OUTAGE_AFTER_POWER_LOSS)] {
        let before = hive.wait_until_stable();
        let writer = Writer::start(&hive, &format!("vanishes-{vanishes}"), &[app_proxy.addr]);
        writer.wait_for(50);
        match vanishes {
            true => hive.freeze(before.master, NodePart::Both).expect("freeze"),
            false => hive.kill(before.master, NodePart::Both).expect("kill"),
        }
        writer.wait_for(50);
        let after = hive.wait_until_stable();
        assert_ne!(after.master, before.master);
        let written = writer.stop();
        println!(
            "vanishes {vanishes}: {:?}, {} errors",
            written.longest_outage,
            written.errors.len()
        );
        assert!(written.longest_outage < limit, "{:?}", written.longest_outage);
        hive.kill(before.master, NodePart::Both).expect("kill what is frozen");
        hive.restart(before.master, NodePart::Both).expect("revive");
    }
}

/// As through a node: clients wait for milliseconds and see no error, and nothing is lost.
#[test]
fn a_switchover_is_not_noticed() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    retry_until_unnoticed(|round| {
        let before = hive.wait_until_stable();
        let start = |id| Writer::start(&hive, &format!("round{round}:{id}"), &[app_proxy.addr]);
        let writers: Vec<Writer> = (0..5).map(start).collect();
        writers.iter().for_each(|writer| writer.wait_for(50));
        switch_over(&mut hive, before);
        writers.iter().for_each(|writer| writer.wait_for(50));
        let all: Vec<_> = writers.into_iter().map(Writer::stop).collect();
        for written in &all {
            println!("{:?} {:?}", written.longest_outage, written.first_error());
            assert_all_have_keys(&mut hive, before.leader, &written.acked);
        }
        all.iter().all(|written| written.errors.is_empty())
    });
}

/// Connections of a pool that nobody used for a while outlive their master.
#[test]
fn idle_connections_outlive_a_crash() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    retry_until_unnoticed(|_| {
        let before = hive.wait_until_stable();
        let open = |_| hive.connect(app_proxy.addr).expect("connect");
        let mut pool: Vec<redis::Connection> = (0..5).map(open).collect();
        let mut work = || pool.iter_mut().all(|it| redis::cmd("INCR").arg("n").exec(it).is_ok());
        assert!(work(), "the master lives");
        // That nobody uses them is what this is about.
        std::thread::sleep(Duration::from_secs(2));
        hive.kill(before.master, NodePart::Both).expect("kill");
        assert_ne!(hive.wait_until_stable().master, before.master);
        let unnoticed = work();
        hive.restart(before.master, NodePart::Both).expect("revive");
        unnoticed
    });
}

/// On a machine without time to spare a hive cuts whom it is not sure of: of so many changes some have to
/// go unnoticed.
fn retry_until_unnoticed(mut change: impl FnMut(usize) -> bool) {
    let clean = (0..10).filter(|round| change(*round)).take(3).count();
    assert_eq!(clean, 3, "clients notice nearly every change");
}

/// All nodes are replaced by others at new addresses, one after the other.
#[test]
fn a_rollout_is_not_noticed() {
    let Some(mut hive) = TestHive::with_options(3, |options| {
        options.sidecar_args = ["--drain-timeout", "1s"].map(String::from).into();
    }) else {
        return;
    };
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    retry_until_unnoticed(|round| {
        let old = hive.running_hosts();
        let writer = Writer::start(&hive, &format!("rollout{round}"), &[app_proxy.addr]);
        for host in &old {
            let new = if *host < 100 { host + 100 } else { host - 100 };
            hive.start(new).expect("start");
            wait::until("its copy is current", || hive.is_in_sync(new));
            assert!(hive.stop(*host, NodePart::Both, TIMEOUT).expect("stop"), "{host} stays");
            hive.remove(*host).expect("remove");
            writer.wait_for(50);
        }
        let after = hive.wait_until_stable();
        let written = writer.stop();
        println!("{:?} {:?}", written.longest_outage, written.first_error());
        assert_all_have_keys(&mut hive, after.leader, &written.acked);
        written.errors.is_empty()
    });
}

/// A proxy that stood still during a change of the master reads what has changed before it forwards anything.
#[test]
fn a_frozen_proxy_wakes_up_at_the_new_master() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let mut app_proxy = AppProxyProcess::start(&hive, &[]);
    retry_until_unnoticed(|_| {
        let before = hive.wait_until_stable();
        let mut client = hive.connect(app_proxy.addr).expect("connect");
        redis::cmd("INCR").arg("n").exec(&mut client).expect("a write");
        app_proxy.process.freeze();
        // It is not waited for for long.
        let master = switch_over(&mut hive, before).master;
        // Longer than its threads for clients go on without a word of the one that listens to nodes.
        std::thread::sleep(Duration::from_millis(1_200));
        let woken = std::thread::scope(|scope| {
            let request = scope.spawn(|| redis::cmd("INCR").arg("n").query::<u64>(&mut client));
            app_proxy.process.thaw();
            request.join().expect("it ends")
        });
        println!("{woken:?}");
        let stored = get(&hive, hive.redis_addr(master), "n").expect("a read");
        woken.is_ok_and(|count| stored == Some(count.to_string()))
    });
}

/// Two of the three nodes that it listens to are gone, and Redis lives.
#[test]
fn a_sidecar_that_dies_costs_nothing() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    let before = hive.wait_until_stable();
    let writer = Writer::start(&hive, "kept", &[app_proxy.addr]);
    writer.wait_for(50);
    for host in [1, 2] {
        hive.kill(host, NodePart::Sidecar).expect("kill");
        writer.wait_for(100);
        hive.restart(host, NodePart::Sidecar).expect("revive");
        assert_eq!(hive.wait_until_stable().master, before.master);
    }
    let written = writer.stop();
    written.assert_no_errors();
}

/// With a quorum a node that is cut off serves nobody; a proxy beside an application must not either.
#[test]
fn without_a_lease_clients_wait() {
    let quorum = |options: &mut HiveOptions| {
        options.sidecar_args.extend(["--quorum", "2"].map(String::from));
    };
    let Some(mut hive) = TestHive::with_options(3, quorum) else { return };
    let app_proxy = AppProxyProcess::start(&hive, &["--hold-timeout", "1s"]);
    let writer = Writer::start(&hive, "leased", &[app_proxy.addr]);
    // Write for several leases, in steps, because a busy machine may need long for all of them.
    (0..20).for_each(|_| writer.wait_for(100));
    assert_eq!(writer.stop().errors.len(), 0, "the lease is renewed in time");
    // The master's Redis lives, and nobody may lead.
    for host in 1..=3 {
        hive.freeze(host, NodePart::Sidecar).expect("freeze");
    }
    wait::until("the lease is over", || {
        let started = Instant::now();
        let refused = put(&hive, app_proxy.addr, "too", "late").is_err();
        refused && started.elapsed() >= Duration::from_millis(500)
    });
    for host in 1..=3 {
        hive.thaw(host, NodePart::Sidecar).expect("thaw");
    }
    wait::until("it is renewed", || put(&hive, app_proxy.addr, "again", "1").ok());
}

/// Nodes with a client secret, and proxies without it, with a wrong one, and with the right one.
#[test]
fn only_the_client_secret_opens_routes_and_it_opens_nothing_else() {
    const CLIENT_SECRET: &str = "secret-of-the-applications";
    const HIVE_SECRET: &str = "secret-of-the-nodes-alone";
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let file = |name: &str, text: &str| {
        let path = hive.dir().join(name);
        std::fs::write(&path, text).expect("a file");
        path.to_str().expect("a path").to_owned()
    };
    let (clients, nodes) = (file("clients", CLIENT_SECRET), file("nodes", HIVE_SECRET));
    let wrong = file("wrong", "another-secret-of-applications");
    for host in 1..=3 {
        let flags = ["--secret-file", &nodes, "--client-secret-file", &clients];
        hive.start_with(host, &flags, &[]).expect("start");
    }
    let leader = hive.wait_until_stable().leader;
    let with_client_secret = AppProxyProcess::start(&hive, &["--client-secret-file", &clients]);
    put(&hive, with_client_secret.addr, "key", "1").expect("a write");
    let with_hive_secret = AppProxyProcess::start(&hive, &["--client-secret-file", &nodes]);
    assert_eq!(get(&hive, with_hive_secret.addr, "key").expect("a read").as_deref(), Some("1"));
    for (args, reason) in [
        (&["--client-secret-file", wrong.as_str()][..], "the client secret is not one that"),
        (&[][..], "this node wants a client secret"),
    ] {
        let refused = AppProxyProcess::start(&hive, args);
        let answer = wait::until("clients are told", || {
            Some(refused.ping()).filter(|answer| answer.starts_with("-MASTERDOWN"))
        });
        assert!(answer.contains(reason), "{answer}");
        assert_eq!(refused.log().matches("clients_refused").count(), 1);
    }
    let request = run_cli(&hive, leader, &["switchover", "--secret-file", &clients]);
    assert_ne!(request.code, Some(0), "{}", request.text);
    assert_eq!(http_code(hive.ip(leader), "/route"), 401);
}

#[test]
fn a_service_that_does_not_exist_is_named() {
    let Some(hive) = TestHive::with_nodes(1) else { return };
    let dns = hive.dns().addr().to_string();
    let args = ["--service", "no-such-name.", "--dns-server", &dns, "--hold-timeout", "200ms"];
    let app_proxy = AppProxyProcess::spawn(hive.dir(), args.into());
    let answer = wait::until("clients are told", || {
        Some(app_proxy.ping()).filter(|answer| answer.contains("no-such-name"))
    });
    assert!(
        answer.starts_with("-MASTERDOWN no node is known: --service no-such-name."),
        "{answer}"
    );
}

/// They send fewer lines, which must not look like silence.
#[test]
fn nodes_with_a_longer_timeout_are_not_taken_for_silent() {
    let slow = |options: &mut HiveOptions| {
        let args = ["--peer-timeout", "5s", "--bootstrap-timeout", "10s"];
        options.sidecar_args.extend(args.map(String::from));
    };
    let Some(hive) = TestHive::with_options(3, slow) else { return };
    let app_proxy = AppProxyProcess::start(&hive, &["--log-level", "debug"]);
    wait::until("a write", || put(&hive, app_proxy.addr, "key", "1").ok());
    wait::holds_for("all nodes stay", Duration::from_secs(4), || {
        !app_proxy.log().contains("a node is lost")
    });
}

/// An application that stops may still need its Redis.
#[test]
fn a_stopping_proxy_serves_until_its_clients_have_closed() {
    let Some(hive) = TestHive::with_nodes(1) else { return };
    let mut app_proxy = AppProxyProcess::start(&hive, &[]);
    let mut client = hive.connect(app_proxy.addr).expect("connect");
    app_proxy.process.terminate();
    for _ in 0..100 {
        redis::cmd("INCR").arg("n").exec(&mut client).expect("it is served");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(app_proxy.process.exit_status().is_none());
    drop(client);
    let ended = app_proxy.process.wait(TIMEOUT).expect("nobody is left");
    assert_eq!(ended.code(), Some(0), "{}", app_proxy.log());
}

#[test]
fn an_address_that_is_taken_is_named() {
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let listen = taken.local_addr().expect("bound").to_string();
    let mut command = std::process::Command::new(exe());
    command.args(["proxy", "--peer", "127.0.0.1", "--listen", &listen]);
    let ended = command.output().expect("it runs");
    let output = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(1), "{output}");
    assert!(output.contains(&format!("--listen {listen}: cannot listen: ")), "{output}");
}

/// Nodes that have no word for it: the master is found by `/status`, also after a failover.
#[test]
fn released_nodes_are_asked_for_their_status() {
    let Some(released) = released_exe() else { return };
    let Some(mut hive) = TestHive::with_options(3, |options| options.exe = released) else {
        return;
    };
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    wait::until("a write", || put(&hive, app_proxy.addr, "key", "1").ok());
    let before = hive.wait_until_stable();
    hive.kill(before.master, NodePart::Both).expect("kill");
    wait::until("a write at the next master", || put(&hive, app_proxy.addr, "key", "2").ok());
    let after = hive.wait_until_stable();
    assert_eq!(
        get(&hive, hive.redis_addr(after.master), "key").expect("a read").as_deref(),
        Some("2")
    );
    // In a rollout new nodes join, and one of them becomes the master.
    hive.set_sidecar_exe(exe());
    hive.restart(before.master, NodePart::Both).expect("revive");
    let writers = WriterGroup::start(&hive, "mixed", &[before.master], 1);
    writers.wait_for(10);
    hive.wait_until_stable();
    hive.kill(after.master, NodePart::Both).expect("kill");
    let last = hive.wait_until_stable();
    assert_ne!(last.master, after.master);
    wait::until("a write at the last master", || put(&hive, app_proxy.addr, "key", "3").ok());
    assert_eq!(
        get(&hive, hive.redis_addr(last.master), "key").expect("a read").as_deref(),
        Some("3")
    );
}

/// Hundreds of proxies at every node, and somebody who opens such connections without end.
#[test]
fn many_proxies_delay_no_failover() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    let nodes: Vec<SocketAddr> =
        (1..=3).map(|host| SocketAddr::from((hive.ip(host), HTTP_PORT))).collect();
    let subscribers: Vec<TcpStream> =
        (0..900).filter_map(|n| subscribe_to_routes(nodes[n % 3])).collect();
    assert_eq!(subscribers.len(), 900);
    let done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    // A node that is killed takes none.
                    if subscribe_to_routes(*node).is_none() {
                        std::thread::sleep(Duration::from_millis(10));
                    }
                }
            });
        }
        let writer = Writer::start(&hive, "crowd", &[app_proxy.addr]);
        writer.wait_for(500);
        let same = || (hive.agreement(&[1, 2, 3]) == Some(before)).then_some(());
        wait::until("nobody took a busy node for a dead one", same);
        hive.kill(before.master, NodePart::Both).expect("kill");
        writer.wait_for(50);
        done.store(true, Ordering::Relaxed);
        writer.stop()
    });
    println!("{:?}, {} errors", written.longest_outage, written.errors.len());
    assert!(written.longest_outage < MAX_OUTAGE_AFTER_POWER_LOSS, "{:?}", written.longest_outage);
    assert_ne!(hive.wait_until_stable().master, before.master);
}

/// A connection on which a node sends its routes.
fn subscribe_to_routes(node: SocketAddr) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(node).ok()?;
    let head = format!("GET {ROUTE_PATH} HTTP/1.1\r\nHost: x\r\nUpgrade: {ROUTE_PROTOCOL}\r\n");
    stream.write_all((head + "Connection: upgrade\r\n\r\n").as_bytes()).ok()?;
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).ok()?;
    (answer == *b"HTTP/1.1 101").then_some(stream)
}
