//! Real peer ports without an election, and raw connections that send whatever a test wants.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};

use hive_election::{DialResult, Frame, Incarnation, Input, NodeId};
use hive_peer::codec::{FrameHeader, HEADER_LEN, Hello, PROTOCOL_MINOR};
use hive_peer::{PeerLinks, PeerSettings, codec, start};
use hive_test_support::clock::step_clock;
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::peer::examples;

/// The links of a node, and the inputs that they would send to the election.
pub struct TestPeer {
    pub id: NodeId,
    pub incarnation: Incarnation,
    pub peers: PeerLinks,
    pub inputs: mpsc::Receiver<Input>,
    sent: u64,
}

/// An address at which nothing listens. Each test uses IP addresses of its own. The port is free on
/// all of them, and lies below the range that the kernel gives to clients.
pub fn free_node_id(ip: [u8; 4]) -> NodeId {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(0);
    let base = (std::process::id() % 100) as u16 * 100;
    loop {
        let port = 20_000 + (base + NEXT_PORT.fetch_add(1, Ordering::Relaxed)) % 10_000;
        if std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok() {
            return NodeId::new(ip.into(), port);
        }
    }
}

impl TestPeer {
    pub async fn start(id: NodeId, incarnation: u64) -> TestPeer {
        TestPeer::start_with(peer_settings(id, incarnation)).await
    }

    pub async fn on_ip(ip: [u8; 4], incarnation: u64) -> TestPeer {
        TestPeer::start(free_node_id(ip), incarnation).await
    }

    /// Also calls [`step_clock`].
    pub async fn start_with(settings: PeerSettings) -> TestPeer {
        step_clock();
        let (sender, inputs) = mpsc::channel(1024);
        let (id, incarnation) = (settings.me, settings.incarnation);
        let peers = start(settings, sender).await.expect("the port is free");
        TestPeer { id, incarnation, peers, inputs, sent: 0 }
    }

    /// Discards inputs until `pick` accepts one.
    pub async fn next_matching<T>(
        &mut self,
        description: &str,
        pick: impl Fn(&Input) -> Option<T>,
    ) -> T {
        let search = async {
            loop {
                let input = self.inputs.recv().await.expect("the peer port runs");
                if let Some(found) = pick(&input) {
                    return found;
                }
            }
        };
        timeout(TIMEOUT, search).await.unwrap_or_else(|_| panic!("never reported: {description}"))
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

    pub async fn next_dial_result(&mut self, target: NodeId) -> DialResult {
        self.next_matching(&format!("the result of dialling {target}"), |input| match input {
            Input::DialResult { addr, result } if *addr == target => Some(*result),
            _ => None,
        })
        .await
    }

    pub async fn expect_link_down(&mut self, other: &TestPeer) {
        let (id, expected_incarnation) = (other.id, other.incarnation);
        self.next_matching(&format!("the loss of the link to {id}"), |input| match input {
            Input::LinkDown { node, incarnation } => {
                (*node == id && *incarnation == expected_incarnation).then_some(())
            }
            _ => None,
        })
        .await;
    }

    pub async fn next_frame(&mut self) -> Frame {
        self.next_matching("a frame", |input| match input {
            Input::Frame(frame) => Some(Frame::clone(frame)),
            _ => None,
        })
        .await
    }

    /// Sends a heartbeat to `receiver`, which must lose no link before it arrives.
    pub async fn deliver_heartbeat(&mut self, receiver: &mut TestPeer) {
        let frame = self.next_heartbeat();
        self.peers.broadcast(&frame);
        let received = receiver.next_matching("the heartbeat", |input| match input {
            Input::Frame(received) => (**received == frame).then_some(()),
            Input::LinkDown { .. } => panic!("a link was lost"),
            _ => None,
        });
        received.await;
    }

    pub async fn expect_frame(&mut self, expected: &Frame) {
        self.next_matching("the frame", |input| match input {
            Input::Frame(frame) => (**frame == *expected).then_some(()),
            _ => None,
        })
        .await;
    }

    /// Takes the inputs that have arrived so far.
    pub fn drain_inputs(&mut self) -> Vec<Input> {
        std::iter::from_fn(|| self.inputs.try_recv().ok()).collect()
    }

    /// A heartbeat of this node with the next sequence number.
    pub fn next_heartbeat(&mut self) -> Frame {
        self.sent += 1;
        examples::heartbeat_frame(self.id, self.incarnation, self.sent)
    }

    /// The result that another node gets when it dials this one.
    pub fn dial_result(&self) -> DialResult {
        DialResult::Node { node: self.id, incarnation: self.incarnation }
    }

    pub async fn wait_for_link(&self, other: &TestPeer) {
        let link = (other.id, other.incarnation);
        wait::until_async("the link", async || self.peers.linked_nodes().contains(&link)).await;
    }
}

/// Starts the hosts 1 and 2 of this network, and lets the first one dial the second one.
pub async fn linked_pair([a, b, c]: [u8; 3]) -> (TestPeer, TestPeer) {
    let mut one = TestPeer::on_ip([a, b, c, 1], 1).await;
    let mut two = TestPeer::on_ip([a, b, c, 2], 2).await;
    one.peers.set_dial_targets(vec![two.id]);
    exchange_heartbeats(&mut one, &mut two).await;
    (one, two)
}

/// A listener for a test that plays the dialled node itself, with its address.
pub async fn raw_listener(ip: [u8; 4]) -> (TcpListener, NodeId) {
    let listener = TcpListener::bind((Ipv4Addr::from(ip), 0)).await.expect("a free port");
    let port = listener.local_addr().expect("a bound socket").port();
    (listener, NodeId::new(ip.into(), port))
}

/// Waits for the link, and sends a heartbeat over it in each direction.
pub async fn exchange_heartbeats(one: &mut TestPeer, two: &mut TestPeer) {
    one.wait_for_link(two).await;
    two.wait_for_link(one).await;
    let (first, second) = (one.next_heartbeat(), two.next_heartbeat());
    one.peers.broadcast(&first);
    two.peers.send(one.id, &second);
    two.expect_frame(&first).await;
    one.expect_frame(&second).await;
}

/// The hello of a node that exists only in a test, at 127.77.0.`host`.
pub fn fake_hello(host: u8, incarnation: u64) -> Hello {
    Hello {
        minor: PROTOCOL_MINOR,
        capabilities: 0,
        name: "test".into(),
        node: NodeId::new([127, 77, 0, host].into(), 6390),
        incarnation: Incarnation(incarnation),
        connection_number: 1,
    }
}

pub async fn connect(to: NodeId) -> TcpStream {
    let stream = TcpStream::connect(SocketAddr::new(to.ip, to.port)).await;
    stream.expect("the peer port accepts connections")
}

/// Opens a raw connection and exchanges the hellos.
pub async fn connect_with_hello(to: NodeId, hello: &Hello) -> TcpStream {
    let mut stream = connect(to).await;
    stream.write_all(&codec::encode_hello(hello)).await.expect("the socket is open");
    read_hello(&mut stream).await;
    stream
}

pub async fn read_hello(stream: &mut TcpStream) -> Hello {
    let mut header = [0; HEADER_LEN];
    let reading = async {
        stream.read_exact(&mut header).await.expect("a header");
        let header = FrameHeader::parse(&header).expect("a valid header");
        let mut body = vec![0; header.len];
        stream.read_exact(&mut body).await.expect("a body");
        codec::decode_hello(&body).expect("a hello")
    };
    timeout(TIMEOUT, reading).await.expect("a hello arrives")
}

/// Returns what the other side sends until it closes or resets the connection.
pub async fn read_until_closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    let end = timeout(TIMEOUT, stream.read_to_end(&mut received)).await;
    let _ = end.expect("the other side closes");
    received
}
