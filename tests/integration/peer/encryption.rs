//! Links of a hive with a secret. Without the secret, nobody can join, read, change or replay them.

use std::time::Duration;

use hive_election::frame::{Held, Message};
use hive_election::{DialResult, Epoch, Frame, Input, NodeId};
use hive_peer::codec::Hello;
use hive_peer::{PeerSettings, codec};
use hive_secrets::{Keyring, Secrets};
use hive_test_support::clock::run_ready_tasks;
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::peer::examples;
use crate::peer::harness::{
    TestPeer, connect, exchange_heartbeats, fake_hello, free_node_id, raw_listener,
    read_until_closed,
};
use crate::peer::noise::{
    HANDSHAKE_INIT, HANDSHAKE_RESPONSE, NoiseConnection, NoiseParams, next_handshake_frame,
};

const SECRET: &str = "the-secret-of-these-tests";
const WRONG_SECRET: &str = "not-the-secret-of-these-tests";

/// The settings of a node that proves the first line of `secrets` and accepts every line.
pub fn settings_with_secrets(id: NodeId, incarnation: u64, secrets: &str) -> PeerSettings {
    let keyring = Keyring::fixed(Secrets::parse(secrets).expect("secrets"));
    PeerSettings { keyring, ..peer_settings(id, incarnation) }
}

async fn start_with_secret(ip: [u8; 4], incarnation: u64) -> TestPeer {
    TestPeer::start_with(settings_with_secrets(free_node_id(ip), incarnation, SECRET)).await
}

/// A small frame of the node that has sent `hello`.
fn encoded_held_frame(hello: &Hello, number: u64) -> Vec<u8> {
    let message = Message::Held(Held { epoch: Epoch(number) });
    let (node, incarnation) = (hello.node, hello.incarnation);
    codec::encode(&Frame { node, incarnation, seq: number, message }).to_vec()
}

#[tokio::test]
async fn nodes_with_the_same_secret_get_a_link() {
    let mut a = start_with_secret([127, 72, 1, 1], 1).await;
    let mut b = start_with_secret([127, 72, 1, 2], 2).await;
    a.peers.set_dial_targets(vec![b.id]);
    exchange_heartbeats(&mut a, &mut b).await;
    b.peers.shutdown().await;
    a.expect_link_down(&b).await;
    a.expect_dial_result(b.id, DialResult::Refused).await;
    assert_eq!(a.peers.counters().truncated, 0, "the link had an orderly end");
}

/// Large frames take more than one record.
#[tokio::test]
async fn frames_of_every_size_arrive() {
    let mut a = start_with_secret([127, 72, 2, 1], 1).await;
    let me = Hello { minor: codec::PROTOCOL_MINOR + 1, ..fake_hello(2, 9) };
    let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
    // A newer minor version may append unknown bytes to a body, up to the largest size of a frame.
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
    let largest = examples::golden_frames().into_iter().map(|(_, frame)| frame);
    let largest = largest.max_by_key(|frame| codec::encode(frame).len()).expect("frames");
    a.peers.broadcast(&largest);
    assert_eq!(raw.receive().await, codec::encode(&largest));
}

#[tokio::test]
async fn nothing_readable_is_on_the_wire() {
    let mut a = start_with_secret([127, 72, 3, 1], 1).await;
    let mut b = start_with_secret([127, 72, 3, 2], 2).await;
    let (listener, addr) = raw_listener([127, 72, 3, 3]).await;
    a.peers.set_dial_targets(vec![addr]);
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
    let count = |text: &[u8]| captured.windows(text.len()).filter(|bytes| *bytes == text).count();
    assert!(captured.len() > 500, "{} bytes", captured.len());
    assert_eq!(count(b"test"), 0, "the name of the hive is readable");
    assert_eq!(count(b"RH\x01"), 2, "only the two handshake frames have a header");
}

/// The connection ends within a record, within a frame, or between two frames. Only after an end
/// record does that not count as truncated.
#[tokio::test]
async fn a_connection_that_is_cut_off_is_reported_as_lost() {
    let mut a = start_with_secret([127, 72, 10, 1], 1).await;
    let me = fake_hello(10, 9);
    let frame = encoded_held_frame(&me, 1);
    let (half, _) = frame.split_at(20);
    for (count, cut) in (1..).zip(["record", "frame", "between", "end record"]) {
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        wait::until_async("the link", async || a.peers.linked_nodes().len() == 1).await;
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
        a.next_matching("the loss of the link", |input| {
            matches!(input, Input::LinkDown { .. }).then_some(())
        })
        .await;
        assert_eq!(a.peers.counters().truncated, count.min(3), "{cut}");
    }
}

/// Both nodes count the reason.
#[tokio::test]
async fn a_node_without_the_secret_gets_no_link() {
    let mut a = start_with_secret([127, 72, 15, 1], 1).await;
    let mut open = TestPeer::on_ip([127, 72, 15, 2], 2).await;
    a.peers.set_dial_targets(vec![open.id]);
    assert_eq!(a.next_dial_result(open.id).await, DialResult::Foreign);
    wait::until_async("the counter", async || open.peers.counters().has_secret > 0).await;
    a.peers.set_dial_targets(vec![]);
    open.peers.set_dial_targets(vec![a.id]);
    assert_eq!(open.next_dial_result(a.id).await, DialResult::Foreign);
    wait::until_async("the counter", async || a.peers.counters().no_secret > 0).await;
    assert!(a.peers.linked_nodes().is_empty() && open.peers.linked_nodes().is_empty());
}

#[tokio::test]
async fn a_node_with_another_secret_gets_no_link() {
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
    for peer in [&mut a, &mut b] {
        assert!(peer.peers.counters().wrong_secret > 0);
        assert!(peer.peers.linked_nodes().is_empty());
        let inputs = peer.drain_inputs();
        assert!(inputs.iter().all(|input| matches!(input, Input::DialResult { .. })), "{inputs:?}");
    }
}

/// The node dials itself under another address.
#[tokio::test]
async fn a_node_with_a_secret_recognises_itself() {
    let id = free_node_id([127, 72, 17, 1]);
    let bind = std::net::IpAddr::from([0, 0, 0, 0]);
    let mut a =
        TestPeer::start_with(PeerSettings { bind, ..settings_with_secrets(id, 1, SECRET) }).await;
    let alias = NodeId::new([127, 72, 17, 2].into(), id.port);
    a.peers.set_dial_targets(vec![alias]);
    assert_eq!(a.next_dial_result(alias).await, DialResult::Myself);
}

#[tokio::test]
async fn an_idle_encrypted_link_is_closed() {
    let id = free_node_id([127, 72, 18, 1]);
    let peer_timeout = Duration::from_millis(50);
    let a =
        TestPeer::start_with(PeerSettings { peer_timeout, ..settings_with_secrets(id, 1, SECRET) })
            .await;
    let mut raw = NoiseConnection::connect_with_hello(id, &fake_hello(18, 9), SECRET).await;
    read_until_closed(&mut raw.stream).await;
    wait::until_async("the counter", async || a.peers.counters().idle == 1).await;
}

// Connections without the secret, and tampered ones

fn valid_first_frame() -> Vec<u8> {
    next_handshake_frame(&mut NoiseParams::with_secret(SECRET).handshake(true), HANDSHAKE_INIT)
}

/// Discards the inputs that have arrived so far, and counts the frames among them.
fn take_frame_count(peer: &mut TestPeer) -> usize {
    peer.drain_inputs().iter().filter(|input| matches!(input, Input::Frame(_))).count()
}

/// Each refusal is counted by its reason.
#[tokio::test]
async fn a_client_without_the_secret_gets_no_byte() {
    let mut a = start_with_secret([127, 72, 4, 1], 1).await;
    let plain = codec::encode_hello(&fake_hello(4, 9)).to_vec();
    let future = [&plain[..2], &[codec::PROTOCOL_MAJOR + 1], &plain[3..]].concat();
    let proof =
        |params: NoiseParams| next_handshake_frame(&mut params.handshake(true), HANDSHAKE_INIT);
    let good = proof(NoiseParams::with_secret(SECRET));
    let with_length = |len: u8| [&good[..7], &[len], &good[8..]].concat();
    let refusals = |a: &TestPeer| {
        let counts = a.peers.counters();
        [counts.no_secret, counts.wrong_secret, counts.malformed, counts.foreign]
    };
    let cases = [
        ("a hello", plain.clone(), [1, 0, 0, 0]),
        ("another major version", future, [0, 0, 0, 1]),
        ("another secret", proof(NoiseParams::with_secret(WRONG_SECRET)), [0, 1, 0, 0]),
        (
            "another name",
            proof(NoiseParams { name: "tesT", ..NoiseParams::with_secret(SECRET) }),
            [0, 1, 0, 0],
        ),
        (
            "another version",
            proof(NoiseParams { major: 2, ..NoiseParams::with_secret(SECRET) }),
            [0, 1, 0, 0],
        ),
        (
            "the second frame first",
            [&good[..3], &[HANDSHAKE_RESPONSE], &good[4..]].concat(),
            [0, 0, 1, 0],
        ),
        ("a long frame", with_length(49), [0, 0, 1, 0]),
        ("a short frame", with_length(47), [0, 0, 1, 0]),
        ("an unencrypted frame", encoded_held_frame(&fake_hello(4, 9), 1), [0, 0, 1, 0]),
        ("random bytes", vec![0xa5; 4096], [0, 0, 1, 0]),
    ];
    let mut expected = [0; 4];
    for (description, bytes, more) in cases {
        let mut stream = connect(a.id).await;
        // The node may close the connection before it has read all bytes.
        let _ = stream.write_all(&bytes).await;
        assert_eq!(read_until_closed(&mut stream).await, b"", "{description} was answered");
        expected = std::array::from_fn(|at| expected[at] + more[at]);
        wait::until_async(description, async || refusals(&a) == expected).await;
    }
    assert!(a.drain_inputs().is_empty() && a.peers.linked_nodes().is_empty());
}

/// One bit is changed in each byte of the first frame in turn.
#[tokio::test]
async fn a_changed_handshake_is_not_answered() {
    let a = start_with_secret([127, 72, 5, 1], 1).await;
    let good = valid_first_frame();
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1 << (at % 8);
        let mut stream = connect(a.id).await;
        let _ = stream.write_all(&bad).await;
        assert_eq!(read_until_closed(&mut stream).await, b"", "byte {at} was changed");
    }
    assert!(a.peers.counters().wrong_secret >= 48);
}

/// One bit is changed in each byte of a record in turn. The frame never reaches the election.
#[tokio::test]
async fn a_changed_record_ends_the_link() {
    let mut a = start_with_secret([127, 72, 6, 1], 1).await;
    let me = fake_hello(6, 9);
    let len = 2 + encoded_held_frame(&me, 1).len() + 16;
    for at in 0..len {
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        let mut bad = raw.encrypt(&encoded_held_frame(&me, 1));
        assert_eq!(bad.len(), len);
        bad[at] ^= 1 << (at % 8);
        let _ = raw.stream.write_all(&bad).await;
        // If the length has grown, the node waits for more bytes.
        let _ = raw.stream.shutdown().await;
        read_until_closed(&mut raw.stream).await;
        let ended = at as u64 + 1;
        wait::until_async("the counter", async || {
            let counts = a.peers.counters();
            counts.forged + counts.truncated == ended
        })
        .await;
    }
    assert_eq!(take_frame_count(&mut a), 0);
    assert!(a.peers.counters().forged as usize >= len - 2, "{:?}", a.peers.counters());
}

#[tokio::test]
async fn a_replayed_connection_is_refused() {
    let mut a = start_with_secret([127, 72, 7, 1], 1).await;
    let me = fake_hello(7, 9);
    let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
    raw.send(&encoded_held_frame(&me, 1)).await;
    a.next_frame().await;
    let mut replay = connect(a.id).await;
    replay.write_all(&raw.sent).await.unwrap();
    let answered = read_until_closed(&mut replay).await;
    assert_eq!(answered.len(), 56, "only the first frame is answered");
    wait::until_async("the counter", async || a.peers.counters().forged == 1).await;
    assert_eq!(take_frame_count(&mut a), 0, "a replayed frame was accepted");
    assert_eq!(a.peers.linked_nodes().len(), 1, "the original link was closed");
}

#[tokio::test]
async fn repeated_reordered_and_missing_records_end_the_link() {
    let mut a = start_with_secret([127, 72, 8, 1], 1).await;
    let me = fake_hello(8, 9);
    for order in [[0, 0], [1, 0], [0, 2]] {
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        let records: Vec<Vec<u8>> =
            (1..4).map(|number| raw.encrypt(&encoded_held_frame(&me, number))).collect();
        let before = a.peers.counters().forged;
        raw.stream.write_all(&records[order[0]]).await.unwrap();
        if order[0] == 0 {
            // A good record is dropped too if the node reads it together with a bad one.
            a.next_frame().await;
        }
        let _ = raw.stream.write_all(&records[order[1]]).await;
        read_until_closed(&mut raw.stream).await;
        wait::until_async("the counter", async || a.peers.counters().forged == before + 1).await;
        assert_eq!(take_frame_count(&mut a), 0, "{order:?}");
    }
}

/// The node's own handshake frame and record are sent back to it.
#[tokio::test]
async fn reflected_bytes_prove_nothing() {
    let mut a = start_with_secret([127, 72, 9, 1], 1).await;
    let (listener, addr) = raw_listener([127, 72, 9, 2]).await;
    a.peers.set_dial_targets(vec![addr]);
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut first = [0; 56];
    stream.read_exact(&mut first).await.unwrap();
    first[3] = HANDSHAKE_RESPONSE;
    stream.write_all(&first).await.unwrap();
    assert_eq!(a.next_dial_result(addr).await, DialResult::Foreign);
    assert_eq!(a.peers.counters().wrong_secret, 1);
    a.peers.set_dial_targets(vec![]);

    let me = fake_hello(9, 9);
    let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
    let frame = a.next_heartbeat();
    a.peers.broadcast(&frame);
    let record = raw.receive_encrypted().await;
    raw.stream.write_all(&record).await.unwrap();
    read_until_closed(&mut raw.stream).await;
    wait::until_async("the counter", async || a.peers.counters().forged == 1).await;
}

#[tokio::test]
async fn a_record_after_the_end_record_is_refused() {
    let mut a = start_with_secret([127, 72, 11, 1], 1).await;
    let me = fake_hello(11, 9);
    for split in [false, true] {
        let before = a.peers.counters().forged;
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        let (end, more) = (raw.encrypt(&[]), raw.encrypt(&encoded_held_frame(&me, 1)));
        raw.stream.write_all(&end).await.unwrap();
        if split {
            run_ready_tasks().await;
        }
        let _ = raw.stream.write_all(&more).await;
        read_until_closed(&mut raw.stream).await;
        wait::until_async("the counter", async || a.peers.counters().forged == before + 1).await;
    }
    assert_eq!(take_frame_count(&mut a), 0);
}

#[tokio::test]
async fn encrypted_content_must_have_the_right_format_too() {
    let a = start_with_secret([127, 72, 12, 1], 1).await;
    let me = fake_hello(12, 9);
    let greeting = codec::encode_hello(&me).to_vec();
    let hellos = [
        ("two hellos", [greeting.clone(), greeting.clone()].concat(), [1, 0]),
        ("half a hello", greeting[..20].to_vec(), [1, 0]),
        ("a frame", encoded_held_frame(&me, 1), [1, 0]),
        ("a record too long for a hello", vec![0; 1033], [0, 1]),
        ("an end record", vec![], [1, 0]),
    ];
    let mut expected = [0, 0];
    let counted = || {
        let counts = a.peers.counters();
        [counts.malformed, counts.forged]
    };
    for (description, content, more) in hellos {
        let mut raw = NoiseConnection::handshake(a.id, SECRET).await;
        raw.send(&content).await;
        assert_eq!(read_until_closed(&mut raw.stream).await, b"", "{description}");
        expected = [expected[0] + more[0], expected[1] + more[1]];
        wait::until_async(description, async || counted() == expected).await;
    }
    let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
    raw.send(&[&encoded_held_frame(&me, 1)[..4], &u32::MAX.to_be_bytes()].concat()).await;
    read_until_closed(&mut raw.stream).await;
    wait::until_async("a header beyond the limit", async || {
        counted() == [expected[0] + 1, expected[1]]
    })
    .await;
    for length in [0_u16, 15, u16::MAX] {
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        let noise = [length.to_be_bytes().as_slice(), &vec![7; length.into()]].concat();
        let _ = raw.stream.write_all(&noise).await;
        read_until_closed(&mut raw.stream).await;
        expected[1] += 1;
        wait::until_async("a bad record", async || counted()[1] == expected[1]).await;
    }
}

/// The client stops before its first frame, within that frame, or before its hello.
#[tokio::test]
async fn a_handshake_that_stalls_times_out() {
    let a = start_with_secret([127, 72, 13, 1], 1).await;
    let (first, started, mut streams) = (valid_first_frame(), Instant::now(), Vec::new());
    for sent in [&first[..0], &first[..55], &first] {
        let mut stream = connect(a.id).await;
        stream.write_all(sent).await.unwrap();
        streams.push(stream);
    }
    for stream in &mut streams {
        read_until_closed(stream).await;
    }
    assert!(started.elapsed() < Duration::from_secs(2), "closed after {:?}", started.elapsed());
    assert_eq!(a.peers.counters().handshake_timeouts, 3);
}

/// The node answers a replayed first frame, but only on as many connections as may be pending.
#[tokio::test]
async fn half_open_handshakes_are_bounded() {
    const CONNECTIONS: usize = 300;
    const MAX_PENDING: usize = 64;
    let mut a = start_with_secret([127, 72, 14, 1], 1).await;
    let first = valid_first_frame();
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(connect(a.id).await);
    }
    let refused_count = || a.peers.counters().over_limit as usize;
    wait::until_async("the surplus connections are closed", async || {
        refused_count() == CONNECTIONS - MAX_PENDING
    })
    .await;
    for stream in &mut connections {
        // Most of the connections are closed already.
        let _ = stream.write_all(&first).await;
    }
    let mut late = start_with_secret([127, 72, 14, 2], 2).await;
    late.peers.set_dial_targets(vec![a.id]);
    exchange_heartbeats(&mut late, &mut a).await;
    let mut answered = 0;
    for stream in &mut connections {
        let received = read_until_closed(stream).await.len();
        assert!(received == 0 || received == 56, "{received} bytes");
        answered += usize::from(received > 0);
    }
    assert!((1..=MAX_PENDING).contains(&answered), "{answered} answers");
}
