//! What is no hive, or no good one: it loses its connection, and nobody else notices.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{DialResult, Incarnation, Input, NodeId};
use hive_peer::codec::{HEADER_LEN, PROTOCOL_MINOR};
use hive_peer::{PeerSettings, codec};
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::peer::frames;
use crate::peer::net::{
    TestPeer, connect, connect_with_hello, exchange_heartbeats, fake_hello, free_node_id,
    read_hello, read_until_closed,
};
use crate::peer::random::FrameGenerator;

/// A frame as the hive of `hello` would send it.
fn encoded_heartbeat(hello: &codec::Hello, number: u64) -> Vec<u8> {
    codec::encode(&frames::heartbeat_frame(hello.node, hello.incarnation, number)).to_vec()
}

#[tokio::test]
async fn ten_megabytes_of_random_bytes_do_no_harm() {
    let mut a = TestPeer::start(free_node_id([127, 71, 1, 1]), 1).await;
    let mut b = TestPeer::start(free_node_id([127, 71, 1, 2]), 2).await;
    a.peers.set_dial_targets(vec![b.id]);
    exchange_heartbeats(&mut a, &mut b).await;
    let mut random = FrameGenerator(1);
    let noise: Vec<u8> = (0..10 << 20 >> 3).flat_map(|_| random.u64().to_be_bytes()).collect();
    // At once, and behind a good hello.
    let mut early = connect(a.id).await;
    let mut late = connect_with_hello(a.id, &fake_hello(1, 9)).await;
    for stream in [&mut early, &mut late] {
        // Written until the other side has had enough.
        let _ = stream.write_all(&noise).await;
        read_until_closed(stream).await;
    }
    wait::until_async("count", async || a.peers.counters().malformed == 2).await;
    exchange_heartbeats(&mut a, &mut b).await;
    assert_eq!(a.peers.linked_nodes().len(), 1);
}

#[tokio::test]
async fn a_hive_of_another_name_is_foreign() {
    let mut a = TestPeer::start(free_node_id([127, 71, 2, 1]), 1).await;
    let id = free_node_id([127, 71, 2, 2]);
    let other = PeerSettings { name: "other".into(), ..peer_settings(id, 2) };
    let mut b = TestPeer::start_with(other).await;
    a.peers.set_dial_targets(vec![id]);
    assert_eq!(a.next_dial_result(id).await, DialResult::Foreign);
    wait::until_async("count", async || b.peers.counters().foreign > 0).await;
    assert!(a.peers.linked_nodes().is_empty() && b.peers.linked_nodes().is_empty());
    assert!(b.drain_inputs().is_empty(), "nothing of another hive reaches the core");
}

/// Keeps what is logged.
#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Whoever reads the log is told once which address it is and what is wrong with it.
#[tokio::test]
async fn a_foreign_hive_is_complained_about_in_one_line() {
    let log = LogBuffer::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
    let subscriber = subscriber.finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    let mut a = TestPeer::start(free_node_id([127, 71, 10, 1]), 1).await;
    let id = free_node_id([127, 71, 10, 2]);
    let _b =
        TestPeer::start_with(PeerSettings { name: "other\n".into(), ..peer_settings(id, 2) }).await;
    a.peers.set_dial_targets(vec![id]);
    for _ in 0..4 {
        assert_eq!(a.next_dial_result(id).await, DialResult::Foreign);
    }
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    let description = r#"belongs to the hive \"other\\n\", this is \"test\" (--name), closed"#;
    let about = format!(
        "cannot talk to a peer event=\"peer_problem\" peer={id} what=\"{description}\" untold=0"
    );
    assert_eq!(log.matches(&about).count(), 1, "{log}");
    // Its own line about the dialler, and no more.
    assert_eq!(log.lines().count(), 2, "{log}");
}

#[tokio::test]
async fn a_hive_of_another_major_version_is_foreign() {
    let mut a = TestPeer::start(free_node_id([127, 71, 3, 1]), 1).await;
    let mut future = codec::encode_hello(&fake_hello(3, 3)).to_vec();
    future[2] = codec::PROTOCOL_MAJOR + 1;

    let mut stream = connect(a.id).await;
    stream.write_all(&future).await.unwrap();
    assert!(!read_until_closed(&mut stream).await.is_empty(), "it is told which version this is");
    wait::until_async("count", async || a.peers.counters().foreign == 1).await;

    let listener = TcpListener::bind("127.71.3.2:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let addr = NodeId::new(addr.ip(), addr.port());
    a.peers.set_dial_targets(vec![addr]);
    let (mut stream, _) = listener.accept().await.unwrap();
    read_hello(&mut stream).await;
    stream.write_all(&future).await.unwrap();
    assert_eq!(a.next_dial_result(addr).await, DialResult::Foreign);
}

#[tokio::test]
async fn what_closes_without_a_hello_is_foreign() {
    let mut a = TestPeer::start(free_node_id([127, 71, 4, 1]), 1).await;
    let listener = TcpListener::bind("127.71.4.2:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let addr = NodeId::new(addr.ip(), addr.port());
    a.peers.set_dial_targets(vec![addr]);
    let closing = async {
        loop {
            drop(listener.accept().await);
        }
    };
    tokio::select! {
        outcome = a.next_dial_result(addr) => assert_eq!(outcome, DialResult::Foreign),
        () = closing => {}
    }
}

#[tokio::test]
async fn a_newer_minor_may_say_more() {
    let mut a = TestPeer::start(free_node_id([127, 71, 5, 1]), 1).await;
    let newer =
        codec::Hello { minor: PROTOCOL_MINOR + 1, capabilities: u32::MAX, ..fake_hello(5, 5) };
    let mut stream = connect(a.id).await;
    stream.write_all(&with_trailing_bytes(&codec::encode_hello(&newer))).await.unwrap();
    read_hello(&mut stream).await;

    let mut unknown = encoded_heartbeat(&newer, 1);
    unknown[3] = 0x7f;
    let mut bytes_sent = with_trailing_bytes(&encoded_heartbeat(&newer, 2));
    bytes_sent.extend(unknown);
    bytes_sent.extend(encoded_heartbeat(&newer, 3));
    // Byte by byte: frames do not come in one piece.
    for byte in bytes_sent {
        stream.write_all(&[byte]).await.unwrap();
    }
    assert_eq!(a.next_frame().await.seq, 2);
    assert_eq!(a.next_frame().await.seq, 3);
    assert_eq!(a.peers.counters().skipped, 1);
}

/// The same frame with bytes behind its body that this version does not know.
fn with_trailing_bytes(frame: &[u8]) -> Vec<u8> {
    let mut longer = frame.to_vec();
    longer.extend([0xaa; 5]);
    let len = (longer.len() - HEADER_LEN) as u32;
    longer[4..HEADER_LEN].copy_from_slice(&len.to_be_bytes());
    longer
}

#[tokio::test]
async fn broken_rules_close_the_link_and_are_counted() {
    let mut a = TestPeer::start(free_node_id([127, 71, 6, 1]), 1).await;
    let me = fake_hello(6, 6);
    let mut unknown = encoded_heartbeat(&me, 2);
    unknown[3] = 0x7f;
    let mut endless = encoded_heartbeat(&me, 2);
    endless[4..HEADER_LEN].copy_from_slice(&u32::MAX.to_be_bytes());
    let impostor =
        encoded_heartbeat(&codec::Hello { incarnation: Incarnation(7), ..me.clone() }, 2);
    let cases = [
        with_trailing_bytes(&encoded_heartbeat(&me, 2)),
        unknown,
        endless[..HEADER_LEN].to_vec(),
        impostor,
        codec::encode_hello(&me).to_vec(),
    ];
    for (count, case) in (1..).zip(cases) {
        let mut stream = connect_with_hello(a.id, &me).await;
        stream.write_all(&encoded_heartbeat(&me, 1)).await.unwrap();
        stream.write_all(&case).await.unwrap();
        read_until_closed(&mut stream).await;
        assert_eq!(a.next_frame().await.seq, 1, "what was right before is passed on");
        wait::until_async("count", async || a.peers.counters().malformed == count).await;
    }
}

/// A thousand connections that say nothing: a hive that comes later has its link at once, and
/// those are closed.
#[tokio::test]
async fn a_thousand_silent_connections_keep_nobody_out() {
    let mut a = TestPeer::start(free_node_id([127, 71, 7, 1]), 1).await;
    let mut b = TestPeer::start(free_node_id([127, 71, 7, 2]), 2).await;
    b.peers.set_dial_targets(vec![a.id]);
    exchange_heartbeats(&mut a, &mut b).await;
    let mut connections = Vec::new();
    for _ in 0..1000 {
        connections.push(connect(a.id).await);
    }
    let mut late = TestPeer::start(free_node_id([127, 71, 7, 3]), 3).await;
    let start = Instant::now();
    late.peers.set_dial_targets(vec![a.id]);
    late.expect_dial_result(a.id, a.dial_result()).await;
    let elapsed = start.elapsed();
    assert!(elapsed < Duration::from_millis(500), "a link took {elapsed:?} beside the crowd");
    exchange_heartbeats(&mut a, &mut b).await;
    b.drain_inputs();
    exchange_heartbeats(&mut late, &mut a).await;
    for stream in &mut connections {
        read_until_closed(stream).await;
    }
    let counts = a.peers.counters();
    assert_eq!(counts.over_limit + counts.handshake_timeouts, 1000);
    assert_eq!(counts.links, 2);
}

#[tokio::test]
async fn there_are_no_more_links_than_allowed() {
    let a = TestPeer::start(free_node_id([127, 71, 8, 1]), 1).await;
    let mut streams = Vec::new();
    for incarnation in 0..256 {
        streams.push(connect_with_hello(a.id, &fake_hello(8, 1000 + incarnation)).await);
    }
    wait::until_async("all links", async || a.peers.linked_nodes().len() == 256).await;
    let mut one_more = connect_with_hello(a.id, &fake_hello(8, 500)).await;
    read_until_closed(&mut one_more).await;
    assert_eq!(a.peers.counters().over_limit, 1);
    drop(streams.pop());
    wait::until_async("room", async || a.peers.linked_nodes().len() == 255).await;
    let _reconnected = connect_with_hello(a.id, &fake_hello(8, 501)).await;
    wait::until_async("its link", async || a.peers.linked_nodes().len() == 256).await;
}

/// It says hello and closes, for ever: it is asked again, and not as fast as it can answer.
#[tokio::test]
async fn a_hive_that_drops_its_links_is_not_hammered() {
    let mut a = TestPeer::start(free_node_id([127, 71, 9, 1]), 1).await;
    let listener = TcpListener::bind("127.71.9.2:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let me = NodeId::new(addr.ip(), addr.port());
    let reply =
        codec::encode_hello(&codec::Hello { node: me, connection_number: 0, ..fake_hello(9, 9) });
    a.peers.set_dial_targets(vec![me]);
    let dropping = async {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_hello(&mut stream).await;
            stream.write_all(&reply).await.unwrap();
        }
    };
    let losses = async {
        for _ in 0..6 {
            let lost = a.next_matching("loss", |input| {
                matches!(input, Input::LinkDown { .. }).then_some(())
            });
            lost.await;
        }
    };
    let start = Instant::now();
    tokio::select! {
        () = dropping => {}
        () = losses => {}
    }
    // 20 + 40 + 80 + 160 + 200 ms
    assert!(start.elapsed() >= Duration::from_millis(400), "six links in {:?}", start.elapsed());
}
