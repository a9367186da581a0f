//! Hives of 1.0 and of today together: the frames of 1.0 as they were, read by today's hive, and
//! today's frames before a reader of 1.0.

use std::path::PathBuf;

use hive_election::frame::{Held, SwitchoverResponse};
use hive_election::*;
use hive_peer::codec::{HEADER_LEN, PROTOCOL_MINOR};
use hive_peer::{PeerSettings, codec};
use hive_test_support::settings::peer_settings;
use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::peer::frozen::FrameOutcome;
use crate::peer::net::{TestPeer, connect, free_node_id};
use crate::peer::random::FrameGenerator;
use crate::peer::{frames, frozen, vectors};

/// The golden frames of 1.0 but its hello, in the order of their numbers.
fn frames_of_1_0() -> Vec<(String, Vec<u8>)> {
    let mut frames: Vec<(String, Vec<u8>)> = std::fs::read_dir(vectors_1_0_dir())
        .expect("proto/vectors/1.0")
        .map(|entry| entry.expect("an entry").path())
        .filter_map(|path| Some((path.file_stem()?.to_str()?.to_owned(), path)))
        .filter(|(name, _)| name != "refused" && name != "hello")
        .map(|(name, path)| {
            (name, vectors::parse_dump(&std::fs::read_to_string(path).expect("text")))
        })
        .collect();
    // Behind the header and the speaker's address and incarnation.
    frames.sort_by_key(|(_, bytes)| bytes[HEADER_LEN + 26..HEADER_LEN + 34].to_vec());
    frames
}

fn hello_of_1_0() -> Vec<u8> {
    vectors::parse_dump(
        &std::fs::read_to_string(vectors_1_0_dir().join("hello.txt")).expect("hello.txt"),
    )
}

fn vectors_1_0_dir() -> PathBuf {
    vectors::vectors_dir().join("1.0")
}

/// What today's hive makes of each: the same as ever, and nothing of what came later.
fn expected_from_1_0(name: &str) -> Frame {
    let mut frame = expected_from_1_3(name);
    if let Message::Heartbeat(heartbeat) = &mut frame.message {
        (heartbeat.reach, heartbeat.wall_time, heartbeat.version) =
            (0, WallTime(0), Version::default());
        heartbeat.problems = NodeProblems::default();
        (heartbeat.membership, heartbeat.abstains) = Default::default();
    }
    frame
}

/// The same for the first release.
fn expected_from_1_3(name: &str) -> Frame {
    let found = frames::golden_frames().into_iter().find(|(known, _)| *known == name);
    let mut frame = found.unwrap_or_else(|| panic!("{name} was a frame and is none today")).1;
    if let Message::Heartbeat(heartbeat) = &mut frame.message {
        (heartbeat.supports_terms, heartbeat.peers_support_terms) = (false, false);
        (heartbeat.term, heartbeat.master_term, heartbeat.summary_terms) = (None, None, vec![]);
        (heartbeat.membership, heartbeat.abstains, heartbeat.sync) = Default::default();
        (heartbeat.place, heartbeat.pause_left_ms) = Default::default();
        (heartbeat.peer_timeout_ms, heartbeat.handed_over) = Default::default();
    }
    match &mut frame.message {
        Message::VoteRequest(vote_request) => {
            (vote_request.ranks_by_term, vote_request.term) = (false, None)
        }
        Message::Vote(vote) => vote.term = None,
        _ => {}
    }
    frame
}

#[test]
fn every_frame_of_1_0_is_read_as_it_was_meant() {
    let frames = frames_of_1_0();
    assert_eq!(frames.len(), 18);
    for (name, bytes) in frames {
        let read = codec::decode_body(bytes[3], &bytes[HEADER_LEN..], 0);
        assert_eq!(read, Ok(Some(expected_from_1_0(&name))), "{name}");
        assert_eq!(
            frozen::validate_frame(&bytes, 0),
            Ok(FrameOutcome::Understood(bytes[3])),
            "{name}"
        );
    }
    let bytes = hello_of_1_0();
    let hello = codec::decode_hello(&bytes[HEADER_LEN..]).expect("a hello");
    assert_eq!(hello, codec::Hello { minor: 0, ..frames::golden_hello() });
    assert_eq!(frozen::validate_frame(&bytes, 0), Ok(FrameOutcome::Understood(frozen::HELLO)));
}

/// Those that have grown since the first release, as it writes them.
#[test]
fn every_frame_of_1_3_is_read_as_it_was_meant() {
    let folder = vectors::vectors_dir().join("1.3");
    let names = [
        "claim-regent",
        "claim-succession",
        "grant",
        "grant-witness",
        "state-candidate",
        "state-leader",
        "state-starting",
    ];
    for name in names {
        let text = std::fs::read_to_string(folder.join(format!("{name}.txt"))).expect(name);
        let bytes = vectors::parse_dump(&text);
        let read = codec::decode_body(bytes[3], &bytes[HEADER_LEN..], 3);
        assert_eq!(read, Ok(Some(expected_from_1_3(name))), "{name}");
        assert!(
            codec::decode_body(bytes[3], &bytes[HEADER_LEN..], PROTOCOL_MINOR).is_err(),
            "{name}"
        );
    }
}

/// The frozen reader is no rubber stamp, and neither is today's towards an old sender.
#[test]
fn what_1_0_refused_is_refused_by_both() {
    for (name, bytes) in vectors::refused_vectors(&vectors_1_0_dir()) {
        assert!(frozen::validate_frame(&bytes, 0).is_err(), "{name}: 1.0 took it");
        if let Some((header, body)) = bytes.split_first_chunk() {
            let is_complete =
                codec::FrameHeader::parse(header).is_ok_and(|header| header.len == body.len());
            let read = match bytes[3] {
                codec::kind::HELLO => codec::decode_hello(body).is_ok(),
                kind => codec::decode_body(kind, body, 0).is_ok(),
            };
            assert!(!(is_complete && read), "{name}: taken from a hive of 1.0");
        }
    }
}

#[test]
fn a_reader_of_1_0_takes_todays_frames_and_skips_what_it_does_not_know() {
    let random = (0..500).map(|seed| FrameGenerator(seed).frame());
    let golden = frames::golden_frames().into_iter().map(|(_, frame)| frame);
    let mut skipped = 0;
    for frame in golden.chain(random).chain([frames::largest_heartbeat()]) {
        let bytes = codec::encode(&frame);
        let expected = match frame.message {
            Message::SwitchoverResponse(_) | Message::MarkerAck(_) => FrameOutcome::Skipped,
            _ => FrameOutcome::Understood(bytes[3]),
        };
        assert_eq!(frozen::validate_frame(&bytes, PROTOCOL_MINOR), Ok(expected), "{frame:?}");
        skipped += usize::from(expected == FrameOutcome::Skipped);
        // A hive of its own age would have no right to say more than it understands.
        let grown = matches!(
            frame.message,
            Message::SwitchoverResponse(_)
                | Message::MarkerAck(_)
                | Message::Heartbeat(_)
                | Message::VoteRequest(_)
                | Message::Vote(_)
        );
        assert_eq!(frozen::validate_frame(&bytes, 0).is_err(), grown);

        let mut longer = bytes.to_vec();
        longer.extend([0xaa; 5]);
        let len = (longer.len() - HEADER_LEN) as u32;
        longer[4..HEADER_LEN].copy_from_slice(&len.to_be_bytes());
        assert_eq!(
            frozen::validate_frame(&longer, PROTOCOL_MINOR),
            Ok(expected),
            "with bytes behind it"
        );
    }
    assert!(skipped > 10, "{skipped} answers");
    let hello = codec::encode_hello(&frames::golden_hello());
    assert_eq!(frozen::validate_frame(&hello, 0), Ok(FrameOutcome::Understood(frozen::HELLO)));
}

/// A hive of today for one of 1.0, whose hello has this name.
async fn start_current_peer(ip: [u8; 4]) -> TestPeer {
    let name = frames::golden_hello().name;
    TestPeer::start_with(PeerSettings { name, ..peer_settings(free_node_id(ip), 1) }).await
}

/// The next whole frame from a hive of today, as a hive of 1.0 takes it.
async fn read_as_1_0(stream: &mut TcpStream) -> FrameOutcome {
    let reading = async {
        let mut frame = vec![0; HEADER_LEN];
        stream.read_exact(&mut frame).await.expect("a header");
        let len = u32::from_be_bytes([frame[4], frame[5], frame[6], frame[7]]) as usize;
        frame.resize(HEADER_LEN + len, 0);
        stream.read_exact(&mut frame[HEADER_LEN..]).await.expect("a body");
        frozen::validate_frame(&frame, PROTOCOL_MINOR).expect("1.0 goes on")
    };
    timeout(TIMEOUT, reading).await.expect("a frame in time")
}

/// Both say all they can, and the link stays.
async fn exchange_with_1_0(current: &mut TestPeer, old: &mut TcpStream) {
    let peer = (frames::golden_hello().node, frames::golden_hello().incarnation);
    for (name, bytes) in frames_of_1_0() {
        old.write_all(&bytes).await.expect("written");
        assert_eq!(current.next_frame().await, expected_from_1_0(&name), "{name}");
    }
    assert_eq!(current.peers.linked_nodes(), [peer]);
    let (node, incarnation) = (current.id, current.incarnation);
    let frame = |number, message| Frame { node, incarnation, seq: number, message };
    let reason = "nobody is fit".to_owned();
    let response = SwitchoverResponse { epoch: Epoch(7), result: AdminResult::Ineligible, reason };
    current.peers.send(peer.0, &frame(1, Message::SwitchoverResponse(response)));
    assert_eq!(read_as_1_0(old).await, FrameOutcome::Skipped);
    let held = frame(2, Message::Held(Held { epoch: Epoch(7) }));
    current.peers.broadcast(&held);
    assert_eq!(read_as_1_0(old).await, FrameOutcome::Understood(codec::kind::HELD));
    let heartbeat = current.next_heartbeat();
    current.peers.broadcast(&heartbeat);
    assert_eq!(read_as_1_0(old).await, FrameOutcome::Understood(codec::kind::HEARTBEAT));
    let counters = current.peers.counters();
    assert_eq!((counters.malformed, counters.foreign, counters.skipped), (0, 0, 0));
    assert_eq!(current.peers.linked_nodes(), [peer]);
}

#[tokio::test]
async fn a_hive_of_1_0_that_dials_is_a_peer() {
    let mut current = start_current_peer([127, 70, 15, 1]).await;
    let mut old = connect(current.id).await;
    old.write_all(&hello_of_1_0()).await.expect("written");
    assert_eq!(read_as_1_0(&mut old).await, FrameOutcome::Understood(frozen::HELLO));
    exchange_with_1_0(&mut current, &mut old).await;
}

#[tokio::test]
async fn a_hive_of_1_0_that_is_dialled_is_a_peer() {
    let mut current = start_current_peer([127, 70, 16, 1]).await;
    let listener = TcpListener::bind("127.70.16.2:0").await.expect("a free port");
    let addr = listener.local_addr().expect("bound");
    let addr = NodeId::new(addr.ip(), addr.port());
    current.peers.set_dial_targets(vec![addr]);
    let (mut old, _) =
        timeout(TIMEOUT, listener.accept()).await.expect("in time").expect("dialled");
    assert_eq!(read_as_1_0(&mut old).await, FrameOutcome::Understood(frozen::HELLO));
    let mut hello = hello_of_1_0();
    // Who was dialled says 0 here.
    let dial = hello.len() - 8;
    hello[dial..].fill(0);
    old.write_all(&hello).await.expect("written");
    let (node, incarnation) = (frames::golden_hello().node, frames::golden_hello().incarnation);
    current.expect_dial_result(addr, DialResult::Node { node, incarnation }).await;
    exchange_with_1_0(&mut current, &mut old).await;
}
