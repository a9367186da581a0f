//! How much memory other machines can make a node use, measured as the growth of the peak resident
//! memory of a real process. The limits are a few times the values of a debug build.
//!
//! A slow machine makes a flood weaker, and lets timeouts close some of its connections. So the
//! limits on the number of connections have tests of their own in `http`, `peer` and `sentinel`.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use hive_election::{Frame, Incarnation, Message, NodeId};
use hive_peer::codec;
use hive_peer::codec::Hello;
use hive_test_support::dns::{DnsReply, FakeDns, Zone};
use hive_test_support::ports::free_ports;
use hive_test_support::process::raise_open_files;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::node_process::NodeProcess;
use crate::fake_node::LOCALHOST;
use crate::peer::examples::largest_heartbeat;
use crate::peer::harness::{connect_with_hello, fake_hello, read_until_closed};

/// Under `cargo test` these tests share a process, and each may open as many files as it can have.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

struct FloodedNode {
    node: NodeProcess,
    initial_kib: u64,
    _turn: MutexGuard<'static, ()>,
}

impl FloodedNode {
    async fn start(flags: &[&str]) -> FloodedNode {
        let turn = ONE_AT_A_TIME.lock().await;
        // The fake peers send the hive name `test` in their hello (`fake_hello`). The node needs
        // the same `--name`, or it would close their connections as those of another hive.
        let node = NodeProcess::leader(&[flags, &["--name=test"]].concat()).await;
        let mut flooded = FloodedNode { node, initial_kib: 0, _turn: turn };
        flooded.assert_serving().await;
        flooded.initial_kib = flooded.memory_kib("VmRSS:");
        flooded
    }

    fn memory_kib(&self, name: &str) -> u64 {
        let value = self.node.proc_value("status", name);
        value.strip_suffix(" kB").and_then(|kib| kib.parse().ok()).expect("a number of kB")
    }

    #[track_caller]
    fn assert_growth_at_most(&self, mib: u64) {
        let growth = self.memory_kib("VmHWM:").saturating_sub(self.initial_kib);
        let message = format!("grew by {growth} KiB from {} KiB", self.initial_kib);
        eprintln!("{message}");
        assert!(growth <= mib * 1024, "{message}, but only {mib} MiB are allowed");
    }

    async fn assert_serving(&self) {
        self.node.expect_ok("/readyz").await;
        self.node.set_key().await;
    }

    /// Opens a link as a node that exists only in this test.
    async fn open_link(&self, hello: &Hello) -> TcpStream {
        let addr = self.node.peer_addr;
        connect_with_hello(NodeId::new(addr.ip(), addr.port()), hello).await
    }

    /// Opens up to 10,000 connections that send only these bytes. Waits until the node has closed
    /// all but `max_open` of them, and checks that it still serves.
    async fn flood_with_connections(&self, addr: SocketAddr, bytes: &[u8], max_open: usize) {
        let mut connections = Vec::new();
        for _ in 0..raise_open_files().saturating_sub(500).min(10_000) {
            let mut stream = TcpStream::connect(addr).await.expect("the node listens");
            // The node may have closed the connection already.
            let _ = stream.write_all(bytes).await;
            connections.push(stream);
        }
        let is_open = |stream: &&TcpStream| {
            stream.try_read(&mut [0; 64]).is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
        };
        let few_are_open = async || connections.iter().filter(is_open).count() <= max_open;
        wait::until_async("the node closes the connections", few_are_open).await;
        self.assert_serving().await;
    }
}

// Connections

#[tokio::test]
async fn ten_thousand_unfinished_peer_handshakes() {
    let flooded = FloodedNode::start(&[]).await;
    let partial_hello = &codec::encode_hello(&numbered_hello(1))[..7];
    flooded.flood_with_connections(flooded.node.peer_addr, partial_hello, 64).await;
    flooded.assert_growth_at_most(16);
}

#[tokio::test]
async fn ten_thousand_unfinished_http_requests() {
    let flooded = FloodedNode::start(&[]).await;
    flooded
        .flood_with_connections(flooded.node.http_addr, b"GET /livez HTTP/1.1\r\nX: ", 256)
        .await;
    flooded.assert_growth_at_most(16);
}

/// Each request has one long argument, or many short ones.
#[tokio::test]
async fn ten_thousand_unfinished_sentinel_requests() {
    let [port] = free_ports();
    let flooded = FloodedNode::start(&[&format!("--sentinel-port={port}")]).await;
    let long = format!("*2\r\n$4\r\nPING\r\n$8000\r\n{}", "x".repeat(7_900));
    let short = |count: usize| format!("*{count}\r\n{}", "$1\r\nx\r\n".repeat(count - 1));
    for request in [long, short(128), short(1024)] {
        flooded.flood_with_connections((LOCALHOST, port).into(), request.as_bytes(), 1024).await;
        flooded.assert_growth_at_most(24);
    }
}

// Peers and DNS

fn numbered_hello(number: u32) -> Hello {
    let node = NodeId::new(Ipv4Addr::from_bits(0x7f40_0000 + number).into(), 1);
    Hello { node, incarnation: Incarnation(number.into()), ..fake_hello(1, 1) }
}

fn largest_frame(hello: &Hello) -> Frame {
    Frame { node: hello.node, incarnation: hello.incarnation, seq: 1, ..largest_heartbeat() }
}

#[tokio::test]
async fn eight_peers_that_send_the_largest_frames_as_fast_as_they_can() {
    let flooded = FloodedNode::start(&[]).await;
    let mut links = Vec::new();
    for hello in (1..=8).map(numbered_hello) {
        links.push((flooded.open_link(&hello).await, largest_frame(&hello)));
    }
    let mut senders = JoinSet::new();
    for (mut link, mut frame) in links {
        senders.spawn(async move {
            while link.write_all(&codec::encode(&frame)).await.is_ok() {
                frame.seq += 1;
            }
        });
    }
    sleep(Duration::from_secs(4)).await;
    // On an idle machine the frames fill the node's queue of 1,024 messages of 64 KiB.
    flooded.assert_growth_at_most(64 + 32);
}

#[tokio::test]
async fn a_thousand_peers_that_send_the_largest_frame_and_disconnect() {
    let flooded = FloodedNode::start(&[]).await;
    let mut frame = largest_heartbeat();
    if let Message::Heartbeat(heartbeat) = &mut frame.message {
        // Otherwise the node would believe in another leader.
        heartbeat.following = None;
    }
    for hello in (1..=1_000).map(numbered_hello) {
        (frame.node, frame.incarnation, frame.seq) = (hello.node, hello.incarnation, 1);
        let _ = flooded.open_link(&hello).await.write_all(&codec::encode(&frame)).await;
    }
    flooded.assert_growth_at_most(64);
}

/// Each answer has as many addresses as fit into a DNS message, and all of them are new.
#[tokio::test]
async fn huge_and_changing_dns_answers() {
    const NAME: &str = "peers.test.";
    let dns = FakeDns::start().await;
    // A huge answer counts as incomplete, and an empty node only leads after a complete one.
    dns.set(NAME, Zone::with_addresses(&["127.0.0.1"]));
    let flooded =
        FloodedNode::start(&["--service", NAME, "--dns-server", &dns.addr.to_string()]).await;
    let tcp_queries = || dns.queries().iter().filter(|query| query.tcp).count();
    // The last query shows that the node has processed the sixth answer.
    for round in 0..7 {
        let ips = (0..3_500).map(|n| Ipv4Addr::from_bits(0x7f10_0000 + round * 3_500 + n).into());
        let a = DnsReply::Addresses(ips.collect());
        dns.set(NAME, Zone { a, ..Zone::with_addresses(&[]) });
        let before = tcp_queries();
        wait::until_async("the node fetches the answer", async || tcp_queries() > before).await;
    }
    flooded.node.expect_ok("/livez").await;
    flooded.assert_growth_at_most(16);
}

// Clients

#[tokio::test]
async fn inline_requests_without_an_end_of_line() {
    let flooded = FloodedNode::start(&[]).await;
    let (proxy, mut clients) = (flooded.node.proxy_addr, JoinSet::new());
    for _ in 0..64 {
        clients.spawn(async move {
            let line = vec![b'x'; 1 << 20];
            for _ in 0..8 {
                // Redis closes the connection after 64 KiB of a line.
                let mut stream = TcpStream::connect(proxy).await.expect("the proxy listens");
                let _ = timeout(TIMEOUT, stream.write_all(&line)).await;
                read_until_closed(&mut stream).await;
            }
        });
    }
    tokio::join!(clients.join_all(), flooded.assert_serving());
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(16);
}

/// The proxy collects an `AUTH` to repeat it on the next master, but not one of this size.
#[tokio::test]
async fn unfinished_logins_of_a_megabyte() {
    let flooded = FloodedNode::start(&[]).await;
    let request = format!("*2\r\n$4\r\nAUTH\r\n$1040000\r\n{}", "x".repeat(1_000_000));
    let mut connections = Vec::new();
    for _ in 0..100 {
        let mut stream = TcpStream::connect(flooded.node.proxy_addr).await.expect("a connection");
        stream.write_all(request.as_bytes()).await.expect("the proxy reads");
        connections.push(stream);
    }
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(32);
}

/// The unread replies have 128 MB, and must stay in Redis.
#[tokio::test]
async fn clients_that_never_read() {
    let flooded = FloodedNode::start(&[]).await;
    let redis = flooded.node.redis.as_ref().expect("a leader has a Redis");
    redis.query(&["SET", "big", &"v".repeat(100_000)]);
    let mut clients = Vec::new();
    for _ in 0..32 {
        let mut stream = TcpStream::connect(flooded.node.proxy_addr).await.expect("a connection");
        stream.write_all("GET big\r\n".repeat(40).as_bytes()).await.expect("the proxy reads");
        clients.push(stream);
    }
    wait::until("Redis has executed all requests", || redis.info_field("keyspace_hits") == "1280");
    // A proxy without a limit would fetch the replies in this time.
    sleep(Duration::from_secs(1)).await;
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(16);
}
