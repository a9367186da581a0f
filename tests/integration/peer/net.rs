//! Hives over loopback: real ones, and raw connections that say what a test wants.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

use hive_election::{DialResult, Frame, Incarnation, Input, NodeId};
use hive_peer::codec::{FrameHeader, HEADER_LEN, Hello, PROTOCOL_MINOR};
use hive_peer::{PeerLinks, PeerSettings, codec, start};
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::peer::frames;

/// A hive without a core: its links, and what they report.
pub struct TestPeer {
    pub id: NodeId,
    pub incarnation: Incarnation,
    pub peers: PeerLinks,
    pub inputs: mpsc::Receiver<Input>,
    sent: u64,
}

/// An address on loopback where nothing listens. Every test has IPs of its own, and the port is
/// free on all of them and none that the system gives to clients.
pub fn free_node_id(ip: [u8; 4]) -> NodeId {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(0);
    let base = (std::process::id() % 100) as u16 * 100;
    loop {
        let port = 20_000 + (base + NEXT_PORT.fetch_add(1, Ordering::Relaxed)) % 10_000;
        if TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok() {
            return NodeId::new(ip.into(), port);
        }
    }
}

impl TestPeer {
    pub async fn start(id: NodeId, incarnation: u64) -> TestPeer {
        TestPeer::start_with(peer_settings(id, incarnation)).await
    }

    pub async fn start_with(settings: PeerSettings) -> TestPeer {
        let (sender, inputs) = mpsc::channel(1024);
        let (id, incarnation) = (settings.me, settings.incarnation);
        let peers = start(settings, sender).await.expect("the hive starts");
        TestPeer { id, incarnation, peers, inputs, sent: 0 }
    }

    /// The next input that `pick` takes; others are dropped.
    pub async fn next_matching<T>(
        &mut self,
        description: &str,
        pick: impl Fn(&Input) -> Option<T>,
    ) -> T {
        let search = async {
            loop {
                let input = self.inputs.recv().await.expect("the links live");
                if let Some(found) = pick(&input) {
                    return found;
                }
            }
        };
        timeout(TIMEOUT, search).await.unwrap_or_else(|_| panic!("no {description} in time"))
    }

    pub async fn expect_dial_result(&mut self, target: NodeId, expected: DialResult) {
        self.next_matching(&format!("{expected:?} of {target}"), |input| match input {
            Input::DialResult { addr, result } => {
                (*addr == target && *result == expected).then_some(())
            }
            _ => None,
        })
        .await;
    }

    /// The next outcome of a dial to `at`.
    pub async fn next_dial_result(&mut self, target: NodeId) -> DialResult {
        self.next_matching(&format!("outcome of {target}"), |input| match input {
            Input::DialResult { addr, result } if *addr == target => Some(*result),
            _ => None,
        })
        .await
    }

    pub async fn expect_link_down(&mut self, other: &TestPeer) {
        let (id, expected_incarnation) = (other.id, other.incarnation);
        self.next_matching(&format!("loss of {id}"), |input| match input {
            Input::LinkDown { node, incarnation } => {
                (*node == id && *incarnation == expected_incarnation).then_some(())
            }
            _ => None,
        })
        .await;
    }

    pub async fn next_frame(&mut self) -> Frame {
        self.next_matching("frame", |input| match input {
            Input::Frame(frame) => Some(Frame::clone(frame)),
            _ => None,
        })
        .await
    }

    pub async fn expect_frame(&mut self, expected: &Frame) {
        self.next_matching("that frame", |input| match input {
            Input::Frame(frame) => (**frame == *expected).then_some(()),
            _ => None,
        })
        .await;
    }

    /// Everything that has been reported by now.
    pub fn drain_inputs(&mut self) -> Vec<Input> {
        std::iter::from_fn(|| self.inputs.try_recv().ok()).collect()
    }

    /// A state frame of this hive with the next number.
    pub fn next_heartbeat(&mut self) -> Frame {
        self.sent += 1;
        frames::heartbeat_frame(self.id, self.incarnation, self.sent)
    }

    /// What a dial to this hive finds.
    pub fn dial_result(&self) -> DialResult {
        DialResult::Node { node: self.id, incarnation: self.incarnation }
    }

    pub async fn wait_for_link(&self, other: &TestPeer) {
        let link = (other.id, other.incarnation);
        wait::until_async("link", async || self.peers.linked_nodes().contains(&link)).await;
    }
}

/// A frame of each reaches the other.
pub async fn exchange_heartbeats(one: &mut TestPeer, two: &mut TestPeer) {
    one.wait_for_link(two).await;
    two.wait_for_link(one).await;
    let (first, second) = (one.next_heartbeat(), two.next_heartbeat());
    one.peers.broadcast(&first);
    two.peers.send(one.id, &second);
    two.expect_frame(&first).await;
    one.expect_frame(&second).await;
}

/// The hello of a hive that exists only in a test.
pub fn fake_hello(n: u8, incarnation: u64) -> Hello {
    Hello {
        minor: PROTOCOL_MINOR,
        capabilities: 0,
        name: "test".into(),
        node: NodeId::new([127, 77, 0, n].into(), 6390),
        incarnation: Incarnation(incarnation),
        connection_number: 1,
    }
}

pub async fn connect(to: NodeId) -> TcpStream {
    let stream = TcpStream::connect(SocketAddr::new(to.ip, to.port)).await;
    stream.expect("the peer port takes connections")
}

/// A raw connection with both hellos exchanged.
pub async fn connect_with_hello(to: NodeId, hello: &Hello) -> TcpStream {
    let mut stream = connect(to).await;
    stream.write_all(&codec::encode_hello(hello)).await.expect("written");
    read_hello(&mut stream).await;
    stream
}

pub async fn read_hello(stream: &mut TcpStream) -> Hello {
    let mut header = [0; HEADER_LEN];
    let reading = async {
        stream.read_exact(&mut header).await.expect("a header");
        let header = FrameHeader::parse(&header).expect("a good header");
        let mut body = vec![0; header.len];
        stream.read_exact(&mut body).await.expect("a body");
        codec::decode_hello(&body).expect("a hello")
    };
    timeout(TIMEOUT, reading).await.expect("a hello in time")
}

/// Reads until the other side closes; gives what it said.
pub async fn read_until_closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    // A reset is an end as well.
    let end = timeout(TIMEOUT, stream.read_to_end(&mut received)).await;
    let _ = end.expect("closed in time");
    received
}
