//! Memory that other machines can make a node use: the growth of the peak resident memory of a real
//! process. The limits are for a debug build, a few times the measured values.

use std::net::{Ipv4Addr, SocketAddr};

use hive_election::{Frame, Incarnation, Message, NodeId};
use hive_peer::codec;
use hive_peer::codec::{Hello, PROTOCOL_MINOR};
use hive_test_support::process::raise_open_files;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{http, wait};
use tokio::sync::{Mutex, MutexGuard};

use super::stop::{SingleNode, send_command};
use super::{frames, *};

/// One after the other: each opens as many files as a process may.
static SERIAL_LOCK: Mutex<()> = Mutex::const_new(());
/// As many connections as are opened at once, where the limit on open files allows.
const MAX_CONNECTIONS: u64 = 10_000;
/// How long clients that never stop sending are watched.
const FLOOD_DURATION: Duration = Duration::from_secs(4);

/// A node with its Redis, and its memory before the test.
struct FloodedNode {
    node: SingleNode,
    before_kib: u64,
    _serial_guard: MutexGuard<'static, ()>,
}

impl FloodedNode {
    async fn start(flags: &[&str]) -> FloodedNode {
        let serial_guard = SERIAL_LOCK.lock().await;
        let node = SingleNode::start(flags).await;
        let mut flooded = FloodedNode { node, before_kib: 0, _serial_guard: serial_guard };
        flooded.assert_serving().await;
        flooded.before_kib = flooded.memory_kib("VmRSS:");
        flooded
    }

    fn memory_kib(&self, name: &str) -> u64 {
        let pid = self.node.sidecar.id().expect("it runs");
        let value = process::proc_value(pid, "status", name);
        value.strip_suffix(" kB").and_then(|kib| kib.parse().ok()).expect("a number of kB")
    }

    /// Growth up to now, at its highest, is at most this.
    #[track_caller]
    fn assert_growth_at_most(&self, mib: u64) {
        let growth_kib = self.memory_kib("VmHWM:").saturating_sub(self.before_kib);
        eprintln!("grew by {growth_kib} KiB from {} KiB, {mib} MiB are allowed", self.before_kib);
        assert!(growth_kib <= mib * 1024, "grew by {growth_kib} KiB, {mib} MiB are allowed");
    }

    /// Probes and clients are served.
    async fn assert_serving(&self) {
        wait::until_async("the node is ready", async || {
            let ready = http::get_async(&self.node.http_addr, "/readyz").await.0 == 200;
            if ready { Ok(()) } else { Err(self.node.read_log()) }
        })
        .await;
        assert_eq!(
            send_command(&self.node.proxy_addr, "SET key value\r\n").await,
            "+OK\r\n",
            "{}",
            self.node.read_log()
        );
    }

    fn peer_addr(&self) -> SocketAddr {
        SocketAddr::new(LOCALHOST, self.node.peer_port)
    }

    /// Connections that have said this and nothing more.
    async fn open_connections(&self, addr: SocketAddr, bytes: &[u8]) -> Vec<TcpStream> {
        let fd_budget = raise_open_files().saturating_sub(500);
        if fd_budget < MAX_CONNECTIONS {
            eprintln!("only {fd_budget} connections: a process may open no more files");
        }
        let mut connections = Vec::new();
        for _ in 0..MAX_CONNECTIONS.min(fd_budget) {
            let mut stream = TcpStream::connect(addr).await.expect("it listens");
            stream.write_all(bytes).await.expect("there is room for a few bytes");
            connections.push(stream);
        }
        connections
    }
}

/// Waits until the other side has closed all but this many connections. It does so at once, but
/// must accept them first.
async fn wait_until_at_most_open(connections: &[TcpStream], max_open: usize) {
    let open = |stream: &&TcpStream| {
        let read = stream.try_read(&mut [0; 64]);
        matches!(read, Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
    };
    let closed = async || connections.iter().filter(open).count() <= max_open;
    wait::within_async("the others are closed", Duration::from_secs(4), closed).await;
}

#[tokio::test]
async fn ten_thousand_half_open_links() {
    let flooded = FloodedNode::start(&[]).await;
    let partial_request = &codec::encode_hello(&fake_hello(1))[..7];
    let connections = flooded.open_connections(flooded.peer_addr(), partial_request).await;
    wait_until_at_most_open(&connections, 64).await;
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(16);
}

#[tokio::test]
async fn ten_thousand_idle_http_connections() {
    let flooded = FloodedNode::start(&[]).await;
    let addr = flooded.node.http_addr.parse().expect("an address");
    let connections = flooded.open_connections(addr, b"GET /livez HTTP/1.1\r\nX: ").await;
    wait_until_at_most_open(&connections, 256).await;
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(16);
}

/// Each holds a request that never becomes whole: one long word, or many short ones.
#[tokio::test]
async fn ten_thousand_half_requests_of_sentinel() {
    let [port] = super::free_ports();
    let flooded = FloodedNode::start(&[&format!("--sentinel-port={port}")]).await;
    let long = [&b"*2\r\n$4\r\nPING\r\n$8000\r\n"[..], &[b'x'; 7_900]].concat();
    let short = |arg_count: usize| {
        format!("*{arg_count}\r\n{}", "$1\r\nx\r\n".repeat(arg_count - 1)).into_bytes()
    };
    for partial_request in [long, short(128), short(1024)] {
        let connections =
            flooded.open_connections(SocketAddr::new(LOCALHOST, port), &partial_request).await;
        wait_until_at_most_open(&connections, 1024).await;
        flooded.assert_serving().await;
        flooded.assert_growth_at_most(24);
    }
}

/// The hello of a node that exists only in this test.
fn fake_hello(incarnation: u64) -> Hello {
    let ip = Ipv4Addr::from_bits(0x7f40_0000 + incarnation as u32);
    Hello {
        minor: PROTOCOL_MINOR,
        capabilities: 0,
        // The name of a node without `--name` and `--service`.
        name: hive_config::DEFAULT_NAME.to_owned(),
        node: NodeId::new(ip.into(), 6390),
        incarnation: Incarnation(incarnation),
        connection_number: 1,
    }
}

/// Opens a link as such a node.
async fn open_peer_link(addr: SocketAddr, hello: &Hello) -> TcpStream {
    use tokio::io::AsyncReadExt;
    let mut stream = TcpStream::connect(addr).await.expect("it listens");
    stream.write_all(&codec::encode_hello(hello)).await.expect("written");
    let read = timeout(TIMEOUT, stream.read(&mut [0; 1024])).await.expect("in time");
    assert!(read.is_ok_and(|count| count > codec::HEADER_LEN), "it says hello");
    stream
}

/// The largest possible state message.
fn largest_frame(hello: &Hello, number: u64) -> Frame {
    Frame {
        node: hello.node,
        incarnation: hello.incarnation,
        seq: number,
        ..frames::largest_heartbeat()
    }
}

/// Eight nodes send the largest possible messages as fast as they can.
#[tokio::test]
async fn endless_frames() {
    let flooded = FloodedNode::start(&[]).await;
    let mut links = Vec::new();
    for hello in (1..=8).map(fake_hello) {
        links.push((open_peer_link(flooded.peer_addr(), &hello).await, hello));
    }
    let mut senders = tokio::task::JoinSet::new();
    for (mut link, hello) in links {
        senders.spawn(async move {
            for number in 1.. {
                let frame = codec::encode(&largest_frame(&hello, number));
                if link.write_all(&frame).await.is_err() {
                    return;
                }
            }
        });
    }
    sleep(FLOOD_DURATION).await;
    assert!(!senders.is_empty());
    // On an idle machine they fill the node's queue of 1,024 messages of 64 KiB.
    flooded.assert_growth_at_most(64 + 32);
}

/// A thousand nodes connect, send all they can, and disconnect.
#[tokio::test]
async fn endless_new_peers() {
    let flooded = FloodedNode::start(&[]).await;
    for n in 1..=1_000 {
        let hello = fake_hello(n);
        let mut link = open_peer_link(flooded.peer_addr(), &hello).await;
        let mut frame = largest_frame(&hello, 1);
        if let Message::Heartbeat(state) = &mut frame.message {
            // One that leads would be believed.
            state.following = None;
        }
        let _ = link.write_all(&codec::encode(&frame)).await;
    }
    flooded.assert_growth_at_most(64);
}

/// As many addresses as a DNS message holds, others every time.
#[tokio::test]
async fn endless_dns_answers() {
    let dns = dns::FakeDns::start().await;
    let (name, server) = ("peers.test.", dns.addr.to_string());
    let reply = |round: u32| {
        let ips = (0..3_500).map(|n| Ipv4Addr::from_bits(0x7f10_0000 + round * 3_500 + n).into());
        dns.set(name, dns::Zone::with_reply(dns::DnsReply::Addresses(ips.collect())));
    };
    // An answer that is too large counts as incomplete, and a node waits for a complete one.
    dns.set(name, dns::Zone::with_addresses(&["127.0.0.1"]));
    let flags = ["--service", name, "--dns-server", &server, "--name=redis-hive"];
    let flooded = FloodedNode::start(&flags).await;
    let answered = || dns.queries().iter().filter(|query| query.tcp).count();
    let query = async {
        for round in 0..6 {
            let before = answered();
            reply(round);
            wait::until_async("two more queries", async || answered() >= before + 2).await;
        }
    };
    timeout(TIMEOUT, query).await.expect("it asks every second");
    assert_eq!(http::get_async(&flooded.node.http_addr, "/livez").await.0, 200);
    flooded.assert_growth_at_most(16);
}

/// Requests that never end a line, and never ask for anything.
#[tokio::test]
async fn endless_inline_requests() {
    let flooded = FloodedNode::start(&[]).await;
    let mut senders = tokio::task::JoinSet::new();
    let proxy: SocketAddr = flooded.node.proxy_addr.parse().expect("an address");
    for _ in 0..64 {
        senders.spawn(async move {
            let line = vec![b'x'; 64 * 1024];
            // Redis closes after 64 KiB of a line: again.
            while let Ok(mut stream) = TcpStream::connect(proxy).await {
                while stream.write_all(&line).await.is_ok() {}
            }
        });
    }
    sleep(FLOOD_DURATION).await;
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(16);
}

/// What matters to the account of a session is waited for, but not that much of it.
#[tokio::test]
async fn requests_that_never_end() {
    let flooded = FloodedNode::start(&[]).await;
    let part = [&b"*2\r\n$4\r\nAUTH\r\n$1040000\r\n"[..], &[b'x'; 1_000_000]].concat();
    let mut connections = Vec::new();
    for _ in 0..100 {
        let mut stream = TcpStream::connect(&flooded.node.proxy_addr).await.expect("it listens");
        stream.write_all(&part).await.expect("it is read");
        connections.push(stream);
    }
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(32);
}

/// They ask for more than they ever read.
#[tokio::test]
async fn clients_that_never_read() {
    let flooded = FloodedNode::start(&[]).await;
    let value = "v".repeat(100_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$100000\r\n{value}\r\n");
    assert_eq!(send_command(&flooded.node.proxy_addr, &set).await, "+OK\r\n");
    let mut non_readers = Vec::new();
    for _ in 0..32 {
        let mut stream = TcpStream::connect(&flooded.node.proxy_addr).await.expect("it listens");
        // Redis itself keeps what is not read: 128 MB in all.
        let requests = "GET big\r\n".repeat(40);
        stream.write_all(requests.as_bytes()).await.expect("written");
        non_readers.push(stream);
    }
    sleep(FLOOD_DURATION).await;
    flooded.assert_serving().await;
    flooded.assert_growth_at_most(16);
}
