//! Whoever does not have the secret, or only hears what those say who have it: nothing is learned and
//! nothing is changed.

use std::time::Duration;

use hive_election::{DialResult, Input, NodeId};
use hive_peer::codec;
use hive_test_support::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::peer::net::{TestPeer, connect, exchange_heartbeats, fake_hello, read_until_closed};
use crate::peer::noise::{
    HANDSHAKE_INIT, HANDSHAKE_RESPONSE, NoiseConnection, NoiseParams, next_handshake_frame,
};
use crate::peer::sealed::{SECRET, WRONG_SECRET, encoded_held_frame, start_with_secret};

/// Whoever cannot prove the secret gets no byte back and is counted, whatever it says.
#[tokio::test]
async fn a_locked_hive_answers_nobody_without_the_secret() {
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
        ("an election's frame", encoded_held_frame(&fake_hello(4, 9), 1), [0, 0, 1, 0]),
        ("noise", vec![0xa5; 4096], [0, 0, 1, 0]),
    ];
    let mut expected = [0; 4];
    for (description, bytes, more) in cases {
        let mut stream = connect(a.id).await;
        // The other side may have had enough before everything is written.
        let _ = stream.write_all(&bytes).await;
        assert_eq!(read_until_closed(&mut stream).await, b"", "{description} was answered");
        expected = std::array::from_fn(|at| expected[at] + more[at]);
        wait::until_async(description, async || refusals(&a) == expected).await;
    }
    assert!(a.drain_inputs().is_empty() && a.peers.linked_nodes().is_empty());
}

/// Any changed bit of the first frame, at every position.
#[tokio::test]
async fn a_changed_handshake_is_not_answered() {
    let a = start_with_secret([127, 72, 5, 1], 1).await;
    let good =
        next_handshake_frame(&mut NoiseParams::with_secret(SECRET).handshake(true), HANDSHAKE_INIT);
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1 << (at % 8);
        let mut stream = connect(a.id).await;
        let _ = stream.write_all(&bad).await;
        assert_eq!(read_until_closed(&mut stream).await, b"", "byte {at} was changed");
    }
    assert!(a.peers.counters().wrong_secret >= 48);
}

/// Any changed bit of a record: the frame is not heard, and the link ends.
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
        // A length that has grown waits for more: there is none.
        let _ = raw.stream.shutdown().await;
        read_until_closed(&mut raw.stream).await;
        let ended = at as u64 + 1;
        wait::until_async("end", async || {
            let counts = a.peers.counters();
            counts.forged + counts.truncated == ended
        })
        .await;
    }
    let received =
        a.drain_inputs().into_iter().filter(|input| matches!(input, Input::Frame(_))).count();
    assert_eq!(received, 0);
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
    assert_eq!(answered.len(), 56, "no more than the answer to the first frame");
    wait::until_async("count", async || a.peers.counters().forged == 1).await;
    let received = a.drain_inputs().into_iter().any(|input| matches!(input, Input::Frame(_)));
    assert!(!received, "a replayed frame was heard");
    assert_eq!(a.peers.linked_nodes().len(), 1, "the link of the real one lives");
}

#[tokio::test]
async fn records_count_once_and_in_their_order() {
    let mut a = start_with_secret([127, 72, 8, 1], 1).await;
    let me = fake_hello(8, 9);
    for order in [vec![0, 0], vec![1, 0], vec![0, 2]] {
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        let records: Vec<Vec<u8>> =
            (1..4).map(|number| raw.encrypt(&encoded_held_frame(&me, number))).collect();
        let before = a.peers.counters().forged;
        for at in &order {
            let _ = raw.stream.write_all(&records[*at]).await;
        }
        read_until_closed(&mut raw.stream).await;
        wait::until_async("count", async || a.peers.counters().forged == before + 1).await;
        let frames = a.drain_inputs().into_iter().filter(|input| matches!(input, Input::Frame(_)));
        assert_eq!(frames.count(), usize::from(order[0] == 0), "{order:?}");
    }
}

/// What a hive says is no proof when it comes back to it.
#[tokio::test]
async fn reflected_bytes_prove_nothing() {
    let mut a = start_with_secret([127, 72, 9, 1], 1).await;
    let listener = TcpListener::bind("127.72.9.2:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let addr = NodeId::new(addr.ip(), addr.port());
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
    wait::until_async("count", async || a.peers.counters().forged == 1).await;
}

#[tokio::test]
async fn nothing_comes_behind_the_end() {
    let mut a = start_with_secret([127, 72, 11, 1], 1).await;
    let me = fake_hello(11, 9);
    for split in [false, true] {
        let before = a.peers.counters().forged;
        let mut raw = NoiseConnection::connect_with_hello(a.id, &me, SECRET).await;
        let (end, more) = (raw.encrypt(&[]), raw.encrypt(&encoded_held_frame(&me, 1)));
        raw.stream.write_all(&end).await.unwrap();
        if split {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let _ = raw.stream.write_all(&more).await;
        read_until_closed(&mut raw.stream).await;
        wait::until_async("count", async || a.peers.counters().forged == before + 1).await;
    }
    assert!(!a.drain_inputs().into_iter().any(|input| matches!(input, Input::Frame(_))));
}

#[tokio::test]
async fn what_is_sealed_obeys_the_format_too() {
    let a = start_with_secret([127, 72, 12, 1], 1).await;
    let me = fake_hello(12, 9);
    let greeting = codec::encode_hello(&me).to_vec();
    let hellos = [
        ("two hellos", [greeting.clone(), greeting.clone()].concat(), [1, 0]),
        ("half a hello", greeting[..20].to_vec(), [1, 0]),
        ("a frame", encoded_held_frame(&me, 1), [1, 0]),
        ("a record too long for a hello", vec![0; 1033], [0, 1]),
        ("the end", vec![], [1, 0]),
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

/// Nobody waits for ever: not for a first frame, nor for the rest of it, nor for a hello.
#[tokio::test]
async fn a_slow_handshake_is_closed_in_time() {
    let a = start_with_secret([127, 72, 13, 1], 1).await;
    let first =
        next_handshake_frame(&mut NoiseParams::with_secret(SECRET).handshake(true), HANDSHAKE_INIT);
    for sent in [&first[..0], &first[..55], &first] {
        let mut stream = connect(a.id).await;
        stream.write_all(sent).await.unwrap();
        let start = Instant::now();
        read_until_closed(&mut stream).await;
        let elapsed = start.elapsed();
        assert!(elapsed < Duration::from_secs(3), "closed after {elapsed:?}");
    }
    wait::until_async("count", async || a.peers.counters().handshake_timeouts == 3).await;
}

/// Replayed first frames cost the hive an answer each, to so many as may wait, and keep nobody out.
#[tokio::test]
async fn half_open_handshakes_are_bounded() {
    const CONNECTIONS: usize = 300;
    const MAX_PENDING: usize = 64;
    let mut a = start_with_secret([127, 72, 14, 1], 1).await;
    let first =
        next_handshake_frame(&mut NoiseParams::with_secret(SECRET).handshake(true), HANDSHAKE_INIT);
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(connect(a.id).await);
    }
    let refused_count = || a.peers.counters().over_limit as usize;
    wait::until_async("room", async || refused_count() == CONNECTIONS - MAX_PENDING).await;
    for stream in &mut connections {
        // Most are closed already.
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
