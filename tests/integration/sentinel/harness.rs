//! A Sentinel port without a node, clients that send and read raw bytes, and example topologies.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use hive_election::RedisAddr;
use hive_sentinel::{
    SentinelServer, SentinelSettings, Topology, TopologyInstance, TopologyMaster, TopologyReplica,
};
use hive_test_support::settings::sentinel_settings;
use hive_test_support::wait::TIMEOUT;

/// A running port, for a hive of three nodes with `--quorum 2`.
pub struct TestSentinel {
    pub sentinel: SentinelServer,
}

impl TestSentinel {
    pub fn start() -> TestSentinel {
        TestSentinel::start_with(|_| {})
    }

    pub fn start_with(configure: impl FnOnce(&mut SentinelSettings)) -> TestSentinel {
        let mut settings = sentinel_settings();
        configure(&mut settings);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a live socket");
        TestSentinel {
            sentinel: hive_sentinel::start(listener, settings).expect("the thread starts"),
        }
    }

    pub fn client(&self) -> RawClient {
        let stream = TcpStream::connect(self.sentinel.addr).expect("the port listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a live socket");
        stream.set_nodelay(true).expect("a live socket");
        RawClient { stream, buffer: Vec::new() }
    }
}

/// A connection, with the bytes that were received but not consumed yet.
pub struct RawClient {
    pub stream: TcpStream,
    buffer: Vec<u8>,
}

impl RawClient {
    #[track_caller]
    pub fn ping(&mut self) {
        assert_eq!(self.send_and_read_until(b"PING\r\n", "\r\n"), "+PONG\r\n");
    }

    #[track_caller]
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the connection is open");
    }

    /// The next `len` bytes, or fewer if the connection ends.
    #[track_caller]
    pub fn read(&mut self, len: usize) -> String {
        while self.buffer.len() < len && self.read_more() {}
        let len = len.min(self.buffer.len());
        String::from_utf8_lossy(&self.buffer.drain(..len).collect::<Vec<_>>()).into_owned()
    }

    /// Returns everything up to and including `text`.
    #[track_caller]
    pub fn read_until(&mut self, text: &str) -> String {
        loop {
            let received = String::from_utf8_lossy(&self.buffer).into_owned();
            if let Some(at) = received.find(text) {
                return self.read(at + text.len());
            }
            assert!(self.read_more(), "closed without {text:?}, after {received:?}");
        }
    }

    #[track_caller]
    pub fn send_and_read_until(&mut self, bytes: &[u8], text: &str) -> String {
        self.send(bytes);
        self.read_until(text)
    }

    /// Returns the next line without consuming it. The line is incomplete if the connection ends.
    #[track_caller]
    pub fn first_line(&mut self) -> String {
        while !self.buffer.contains(&b'\n') && self.read_more() {}
        let received = String::from_utf8_lossy(&self.buffer).into_owned();
        received.lines().next().unwrap_or_default().to_owned()
    }

    /// Returns everything until the server closes the connection.
    #[track_caller]
    pub fn read_to_end(&mut self) -> String {
        while self.read_more() {}
        String::from_utf8_lossy(&std::mem::take(&mut self.buffer)).into_owned()
    }

    /// Whether the server closes the connection within this time. Its replies are discarded.
    pub fn closes_within(&mut self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            self.stream
                .set_read_timeout(Some(remaining.max(Duration::from_millis(1))))
                .expect("a live socket");
            let mut bytes = [0; 4096];
            match self.stream.read(&mut bytes) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => return !is_timeout(&error),
            }
        }
        false
    }

    /// Returns `false` if the server has closed the connection.
    #[track_caller]
    fn read_more(&mut self) -> bool {
        let mut bytes = [0; 4096];
        match self.stream.read(&mut bytes) {
            Ok(len) => {
                self.buffer.extend_from_slice(&bytes[..len]);
                len > 0
            }
            Err(error) if is_timeout(&error) => {
                panic!("nothing arrives after {:?}", String::from_utf8_lossy(&self.buffer))
            }
            // The server has closed the connection with unread requests, which resets it.
            Err(_) => false,
        }
    }
}

pub fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut)
}

/// Three nodes, 10.0.0.1 to 10.0.0.3. The master is the Redis of `leader`.
pub fn healthy_topology(leader: u8) -> Topology {
    let master =
        TopologyMaster { instance: node(leader, 6379), redis: redis_addr(leader), epoch: 3 };
    Topology { master: Some(master), ..topology_without_master() }
}

/// The nodes of [`healthy_topology`] while they have no master.
pub fn topology_without_master() -> Topology {
    Topology {
        master: None,
        replicas: (1..=3).map(replica).collect(),
        sentinels: (2..=3).map(|host| node(host, 26379)).collect(),
    }
}

fn replica(host: u8) -> TopologyReplica {
    let node = node(host, 6379);
    TopologyReplica {
        redis: redis_addr(host),
        sidecar_reachable: true,
        link_up: true,
        link_changed_at: node.changed_at,
        instance: node,
        upstream: Some(redis_addr(1)),
        priority: 100,
        offset: 1_000,
    }
}

fn redis_addr(host: u8) -> RedisAddr {
    RedisAddr::new([10, 0, 0, host].into(), 6379)
}

fn node(host: u8, port: u16) -> TopologyInstance {
    let now = Instant::now();
    let addr = SocketAddr::from(([10, 0, 0, host], port));
    TopologyInstance {
        addr,
        id: format!("{host:040x}"),
        up: true,
        last_heard_at: now,
        changed_at: now,
    }
}
