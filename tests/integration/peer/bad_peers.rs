//! Connections that are not from a node of this hive, or that break the protocol. They are closed,
//! and the other links are not affected.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{DialResult, Incarnation, Input};
use hive_peer::codec::{HEADER_LEN, PROTOCOL_MINOR};
use hive_peer::{PeerSettings, codec};
use hive_test_support::clock::with_stopped_clock;
use hive_test_support::rng::Rng;
use hive_test_support::settings::peer_settings;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use crate::peer::examples;
use crate::peer::harness::{
    TestPeer, connect, connect_with_hello, exchange_heartbeats, fake_hello, free_node_id,
    linked_pair, raw_listener, read_hello, read_until_closed,
};

/// A heartbeat of the node that has sent `hello`.
fn encoded_heartbeat(hello: &codec::Hello, number: u64) -> Vec<u8> {
    codec::encode(&examples::heartbeat_frame(hello.node, hello.incarnation, number)).to_vec()
}

#[tokio::test]
async fn ten_megabytes_of_random_bytes_do_no_harm() {
    let (mut a, mut b) = linked_pair([127, 71, 1]).await;
    let mut random = Rng::new(1);
    let noise: Vec<u8> = (0..10 << 20 >> 3).flat_map(|_| random.next_u64().to_be_bytes()).collect();
    // The bytes come instead of a hello, and after a valid hello.
    let mut early = connect(a.id).await;
    let mut late = connect_with_hello(a.id, &fake_hello(1, 9)).await;
    for stream in [&mut early, &mut late] {
        // The node closes the connection before it has read all bytes.
        let _ = stream.write_all(&noise).await;
        read_until_closed(stream).await;
    }
    wait::until_async("the counter", async || a.peers.counters().malformed == 2).await;
    exchange_heartbeats(&mut a, &mut b).await;
    assert_eq!(a.peers.linked_nodes().len(), 1);
}

#[tokio::test]
async fn a_node_of_another_name_is_foreign() {
    let mut a = TestPeer::on_ip([127, 71, 2, 1], 1).await;
    let id = free_node_id([127, 71, 2, 2]);
    let other = PeerSettings { name: "other".into(), ..peer_settings(id, 2) };
    let mut b = TestPeer::start_with(other).await;
    a.peers.set_dial_targets(vec![id]);
    assert_eq!(a.next_dial_result(id).await, DialResult::Foreign);
    wait::until_async("the counter", async || b.peers.counters().foreign > 0).await;
    assert!(a.peers.linked_nodes().is_empty() && b.peers.linked_nodes().is_empty());
    assert!(b.drain_inputs().is_empty(), "the election has heard of another hive");
}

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

/// The line has the address and the reason.
#[tokio::test]
async fn a_node_of_another_hive_is_logged_only_once() {
    let log = LogBuffer::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
    let subscriber = subscriber.finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    let mut a = TestPeer::on_ip([127, 71, 10, 1], 1).await;
    let id = free_node_id([127, 71, 10, 2]);
    let _b =
        TestPeer::start_with(PeerSettings { name: "other\n".into(), ..peer_settings(id, 2) }).await;
    a.peers.set_dial_targets(vec![id]);
    for _ in 0..4 {
        assert_eq!(a.next_dial_result(id).await, DialResult::Foreign);
    }
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    let about = format!("event=\"peer_problem\" peer={id} ");
    assert_eq!(log.matches(&about).count(), 1, "{log}");
    assert_text(
        "peer_of_another_hive",
        log.lines().find_map(|it| it.split_once(&about)).unwrap().1,
    );
    // The second line is from the other node, about this one.
    assert_eq!(log.lines().count(), 2, "{log}");
}

#[tokio::test]
async fn a_node_of_another_major_version_is_foreign() {
    let mut a = TestPeer::on_ip([127, 71, 3, 1], 1).await;
    let mut future = codec::encode_hello(&fake_hello(3, 3)).to_vec();
    future[2] = codec::PROTOCOL_MAJOR + 1;

    let mut stream = connect(a.id).await;
    stream.write_all(&future).await.unwrap();
    assert!(!read_until_closed(&mut stream).await.is_empty(), "the node sends its own version");
    wait::until_async("the counter", async || a.peers.counters().foreign == 1).await;

    let (listener, addr) = raw_listener([127, 71, 3, 2]).await;
    a.peers.set_dial_targets(vec![addr]);
    let (mut stream, _) = listener.accept().await.unwrap();
    read_hello(&mut stream).await;
    stream.write_all(&future).await.unwrap();
    assert_eq!(a.next_dial_result(addr).await, DialResult::Foreign);
}

#[tokio::test]
async fn a_server_that_closes_without_a_hello_is_foreign() {
    let mut a = TestPeer::on_ip([127, 71, 4, 1], 1).await;
    let (listener, addr) = raw_listener([127, 71, 4, 2]).await;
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
async fn a_newer_minor_version_may_send_unknown_fields_and_frames() {
    let mut a = TestPeer::on_ip([127, 71, 5, 1], 1).await;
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
    // The frames must also be read if they arrive byte by byte.
    for byte in bytes_sent {
        stream.write_all(&[byte]).await.unwrap();
    }
    assert_eq!(a.next_frame().await.seq, 2);
    assert_eq!(a.next_frame().await.seq, 3);
    assert_eq!(a.peers.counters().skipped, 1);
}

/// Appends bytes to the body of a frame, as a newer version might.
fn with_trailing_bytes(frame: &[u8]) -> Vec<u8> {
    let mut longer = frame.to_vec();
    longer.extend([0xaa; 5]);
    let len = (longer.len() - HEADER_LEN) as u32;
    longer[4..HEADER_LEN].copy_from_slice(&len.to_be_bytes());
    longer
}

#[tokio::test]
async fn broken_rules_close_the_link_and_are_counted() {
    let mut a = TestPeer::on_ip([127, 71, 6, 1], 1).await;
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
        assert_eq!(a.next_frame().await.seq, 1, "the valid frame before it is passed on");
        wait::until_async("the counter", async || a.peers.counters().malformed == count).await;
    }
}

#[tokio::test]
async fn a_thousand_silent_connections_do_not_delay_a_new_link() {
    let mut a = TestPeer::on_ip([127, 71, 7, 1], 1).await;
    let mut b = TestPeer::on_ip([127, 71, 7, 2], 2).await;
    b.peers.set_dial_targets(vec![a.id]);
    exchange_heartbeats(&mut a, &mut b).await;
    let mut connections = Vec::new();
    for _ in 0..1000 {
        connections.push(connect(a.id).await);
    }
    let mut late = TestPeer::on_ip([127, 71, 7, 3], 3).await;
    late.peers.set_dial_targets(vec![a.id]);
    // The new link must not have to wait until silent connections time out.
    with_stopped_clock(late.expect_dial_result(a.id, a.dial_result())).await;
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
async fn the_number_of_links_is_limited() {
    let a = TestPeer::on_ip([127, 71, 8, 1], 1).await;
    let mut streams = Vec::new();
    for incarnation in 0..256 {
        streams.push(connect_with_hello(a.id, &fake_hello(8, 1000 + incarnation)).await);
    }
    wait::until_async("all links", async || a.peers.linked_nodes().len() == 256).await;
    let mut one_more = connect_with_hello(a.id, &fake_hello(8, 500)).await;
    read_until_closed(&mut one_more).await;
    assert_eq!(a.peers.counters().over_limit, 1);
    drop(streams.pop());
    wait::until_async("a link has ended", async || a.peers.linked_nodes().len() == 255).await;
    let _reconnected = connect_with_hello(a.id, &fake_hello(8, 501)).await;
    wait::until_async("the new link", async || a.peers.linked_nodes().len() == 256).await;
}

/// The other node answers each hello and then closes the connection.
#[tokio::test]
async fn a_node_that_drops_its_links_is_dialled_with_growing_pauses() {
    let mut a = TestPeer::on_ip([127, 71, 9, 1], 1).await;
    let (listener, me) = raw_listener([127, 71, 9, 2]).await;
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
            let lost = a.next_matching("the loss of a link", |input| {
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
    // The pauses are 20, 40, 80, 160 and 200 ms.
    assert!(start.elapsed() >= Duration::from_millis(400), "six links in {:?}", start.elapsed());
}
