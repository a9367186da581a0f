//! Links with a secret: who has it talks, and who does not stays outside.

use std::time::Duration;

use hive_election::frame::{Held, Message};
use hive_election::{DialResult, Epoch, Frame, Input, NodeId};
use hive_peer::codec::Hello;
use hive_peer::{PeerSettings, codec};
use hive_secrets::{Keyring, Secrets};
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::peer::frames;
use crate::peer::net::{
    TestPeer, connect, exchange_heartbeats, fake_hello, free_node_id, read_until_closed,
};
use crate::peer::noise::NoiseConnection;

pub const SECRET: &str = "the-secret-of-these-tests";
pub const WRONG_SECRET: &str = "not-the-secret-of-these-tests";

/// Settings of a hive that proves the first of these lines and accepts all.
pub fn settings_with_secrets(id: NodeId, incarnation: u64, secrets: &str) -> PeerSettings {
    let keyring = Keyring::fixed(Secrets::parse(secrets).expect("secrets"));
    PeerSettings { keyring, ..peer_settings(id, incarnation) }
}

pub async fn start_with_secret(ip: [u8; 4], incarnation: u64) -> TestPeer {
    TestPeer::start_with(settings_with_secrets(free_node_id(ip), incarnation, SECRET)).await
}

/// A small frame of the hive of `hello`.
pub fn encoded_held_frame(hello: &Hello, number: u64) -> Vec<u8> {
    let message = Message::Held(Held { epoch: Epoch(number) });
    let (node, incarnation) = (hello.node, hello.incarnation);
    codec::encode(&Frame { node, incarnation, seq: number, message }).to_vec()
}

#[tokio::test]
async fn hives_with_the_same_secret_talk() {
    let mut a = start_with_secret([127, 72, 1, 1], 1).await;
    let mut b = start_with_secret([127, 72, 1, 2], 2).await;
    a.peers.set_dial_targets(vec![b.id]);
    exchange_heartbeats(&mut a, &mut b).await;
    b.peers.shutdown().await;
    a.expect_link_down(&b).await;
    a.expect_dial_result(b.id, DialResult::Refused).await;
    assert_eq!(a.peers.counters().truncated, 0, "it said that it ends");
}

/// Frames of every size, also of more than one record.
#[tokio::test]
async fn frames_of_every_size_arrive() {
    let mut a = start_with_secret([127, 72, 2, 1], 1).await;
    let me = Hello { minor: codec::PROTOCOL_MINOR + 1, ..fake_hello(2, 9) };
    let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
    // A newer minor may append to a body what this one does not know: up to the largest frame.
    for (number, len) in (1..).zip([60, 4_000, 20_000, 65_519, 65_520, codec::MAX_BODY + 8]) {
        let mut frame = encoded_held_frame(&me, number);
        frame.resize(len, 0xaa);
        frame[4..8].copy_from_slice(&(len as u32 - 8).to_be_bytes());
        let (first, second) = frame.split_at(len.min(65_519));
        raw.send(first).await;
        if !second.is_empty() {
            raw.send(second).await;
        }
        assert_eq!(a.next_frame().await.seq, number, "a frame of {len} bytes");
    }
    let largest = frames::golden_frames().into_iter().map(|(_, frame)| frame);
    let largest = largest.max_by_key(|frame| codec::encode(frame).len()).expect("frames");
    a.peers.broadcast(&largest);
    assert_eq!(raw.receive().await, codec::encode(&largest));
}

/// What somebody on the network sees holds neither the name nor a frame.
#[tokio::test]
async fn nothing_readable_is_on_the_wire() {
    let mut a = start_with_secret([127, 72, 3, 1], 1).await;
    let mut b = start_with_secret([127, 72, 3, 2], 2).await;
    let listener = TcpListener::bind("127.72.3.3:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    a.peers.set_dial_targets(vec![NodeId::new(addr.ip(), addr.port())]);
    let (mut near, _) = listener.accept().await.unwrap();
    let mut far = connect(b.id).await;
    let mut captured = Vec::new();
    let relay = async {
        let (mut up, mut down) = ([0; 4096], [0; 4096]);
        loop {
            let (to, bytes) = tokio::select! {
                count = near.read(&mut up) => (&mut far, &up[..count.unwrap()]),
                count = far.read(&mut down) => (&mut near, &down[..count.unwrap()]),
            };
            captured.extend_from_slice(bytes);
            to.write_all(bytes).await.unwrap();
        }
    };
    tokio::select! {
        () = relay => {}
        () = exchange_heartbeats(&mut a, &mut b) => {}
    }
    let count = |description: &[u8]| {
        captured.windows(description.len()).filter(|bytes| *bytes == description).count()
    };
    assert!(captured.len() > 500, "{} bytes", captured.len());
    assert_eq!(count(b"test"), 0, "the name");
    assert_eq!(count(b"RH\x01"), 2, "only the two handshake frames have a header");
}

/// Cut in a record, in a frame, or between two: the link is lost, and half a frame is no frame.
#[tokio::test]
async fn a_connection_that_is_cut_off_is_a_loss() {
    let mut a = start_with_secret([127, 72, 10, 1], 1).await;
    let me = fake_hello(10, 9);
    let frame = encoded_held_frame(&me, 1);
    let (half, _) = frame.split_at(20);
    for (count, cut) in (1..).zip(["record", "frame", "between", "said"]) {
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        wait::until_async("link", async || a.peers.linked_nodes().len() == 1).await;
        match cut {
            "record" => {
                let record = raw.encrypt(&frame);
                raw.stream.write_all(&record[..30]).await.unwrap();
            }
            "frame" => raw.send(half).await,
            "between" => raw.send(&frame).await,
            _ => raw.send(&[]).await,
        }
        raw.stream.shutdown().await.unwrap();
        a.next_matching("loss", |input| matches!(input, Input::LinkDown { .. }).then_some(()))
            .await;
        assert_eq!(a.peers.counters().truncated, count.min(3), "{cut}");
    }
}

/// One of two has no secret: no link, and both can tell why.
#[tokio::test]
async fn a_hive_without_the_secret_stays_outside() {
    let mut a = start_with_secret([127, 72, 15, 1], 1).await;
    let mut open = TestPeer::start(free_node_id([127, 72, 15, 2]), 2).await;
    a.peers.set_dial_targets(vec![open.id]);
    assert_eq!(a.next_dial_result(open.id).await, DialResult::Foreign);
    wait::until_async("count", async || open.peers.counters().has_secret > 0).await;
    a.peers.set_dial_targets(vec![]);
    open.peers.set_dial_targets(vec![a.id]);
    assert_eq!(open.next_dial_result(a.id).await, DialResult::Foreign);
    wait::until_async("count", async || a.peers.counters().no_secret > 0).await;
    assert!(a.peers.linked_nodes().is_empty() && open.peers.linked_nodes().is_empty());
}

#[tokio::test]
async fn a_hive_with_another_secret_stays_outside() {
    let mut a = start_with_secret([127, 72, 16, 1], 1).await;
    let mut b = TestPeer::start_with(settings_with_secrets(
        free_node_id([127, 72, 16, 2]),
        2,
        WRONG_SECRET,
    ))
    .await;
    a.peers.set_dial_targets(vec![b.id]);
    b.peers.set_dial_targets(vec![a.id]);
    for _ in 0..3 {
        assert_eq!(a.next_dial_result(b.id).await, DialResult::Foreign);
        assert_eq!(b.next_dial_result(a.id).await, DialResult::Foreign);
    }
    for hive in [&mut a, &mut b] {
        assert!(hive.peers.counters().wrong_secret > 0);
        assert!(hive.peers.linked_nodes().is_empty());
        let inputs = hive.drain_inputs();
        assert!(inputs.iter().all(|input| matches!(input, Input::DialResult { .. })), "{inputs:?}");
    }
}

/// It has the secret and dials itself by another name: it notices.
#[tokio::test]
async fn a_locked_hive_knows_itself() {
    let id = free_node_id([127, 72, 17, 1]);
    let bind = std::net::IpAddr::from([0, 0, 0, 0]);
    let mut a =
        TestPeer::start_with(PeerSettings { bind, ..settings_with_secrets(id, 1, SECRET) }).await;
    let alias = NodeId::new([127, 72, 17, 2].into(), id.port);
    a.peers.set_dial_targets(vec![alias]);
    assert_eq!(a.next_dial_result(alias).await, DialResult::Myself);
}

/// A connection that says nothing after a real one's hello is closed as any other.
#[tokio::test]
async fn a_sealed_link_without_frames_is_idle() {
    let id = free_node_id([127, 72, 18, 1]);
    let peer_timeout = Duration::from_millis(50);
    let a =
        TestPeer::start_with(PeerSettings { peer_timeout, ..settings_with_secrets(id, 1, SECRET) })
            .await;
    let mut raw = NoiseConnection::connect_with_hello(id, &fake_hello(18, 9), SECRET).await;
    read_until_closed(&mut raw.stream).await;
    wait::until_async("count", async || a.peers.counters().idle == 1).await;
}
