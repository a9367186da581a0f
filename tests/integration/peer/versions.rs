//! Compatibility with older versions of the protocol: this version reads their frames, and a node
//! of 1.0 accepts the frames of this version.

use std::path::PathBuf;

use hive_election::frame::{Held, SwitchoverResponse};
use hive_election::*;
use hive_peer::codec::{HEADER_LEN, PROTOCOL_MINOR};
use hive_peer::{PeerSettings, codec};
use hive_test_support::settings::peer_settings;
use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::peer::harness::{TestPeer, connect, free_node_id, raw_listener};
use crate::peer::random_frames::FrameGenerator;
use crate::peer::validator_1_0::FrameOutcome;
use crate::peer::{examples, validator_1_0, vectors};

/// The golden frames of 1.0 without the hello, ordered by their sequence numbers.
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
    // The sequence number follows the header and the sender's address and incarnation.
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

/// The golden frame with this name, without the fields that were added after 1.0.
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

/// The golden frame with this name, without the fields that were added after 1.3, the first
/// release.
fn expected_from_1_3(name: &str) -> Frame {
    let found = examples::golden_frames().into_iter().find(|(known, _)| *known == name);
    let mut frame = found.unwrap_or_else(|| panic!("there is no golden frame {name}")).1;
    if let Message::Heartbeat(heartbeat) = &mut frame.message {
        (heartbeat.supports_terms, heartbeat.peers_support_terms) = (false, false);
        (heartbeat.term, heartbeat.master_term, heartbeat.summary_terms) = (None, None, vec![]);
        (heartbeat.membership, heartbeat.abstains, heartbeat.sync) = Default::default();
        (heartbeat.place, heartbeat.pause_left_ms) = Default::default();
        (heartbeat.peer_timeout_ms, heartbeat.handed_over) = Default::default();
        (heartbeat.backup_offer, heartbeat.last_write, heartbeat.handover) = Default::default();
        (heartbeat.volume, heartbeat.data_set) = (None, None);
        (heartbeat.counts_stored_copies, heartbeat.started_from) = (false, None);
        (heartbeat.awaits_second_copy, heartbeat.history) = (false, None);
        (heartbeat.ranking, heartbeat.peers_ranking, heartbeat.summary_replid2s) = (0, 0, vec![]);
    }
    match &mut frame.message {
        Message::VoteRequest(vote_request) => {
            (vote_request.ranks_by_term, vote_request.term, vote_request.ranking) = (false, None, 0)
        }
        Message::Vote(vote) => vote.term = None,
        _ => {}
    }
    frame
}

#[test]
fn the_specification_names_the_current_version() {
    let page = std::fs::read_to_string(vectors::vectors_dir().join("../peer.md"))
        .expect("the specification");
    let (major, minor) = (codec::PROTOCOL_MAJOR, codec::PROTOCOL_MINOR);
    for text in [format!("This is version **{major}.{minor}**"), format!("\n| {major}.{minor} | ")]
    {
        assert!(page.contains(&text), "proto/peer.md lacks {text:?}");
    }
}

#[test]
fn every_frame_of_1_0_is_read_as_it_was_meant() {
    let frames = frames_of_1_0();
    assert_eq!(frames.len(), 18);
    for (name, bytes) in frames {
        let read = codec::decode_body(bytes[3], &bytes[HEADER_LEN..], 0);
        assert_eq!(read, Ok(Some(expected_from_1_0(&name))), "{name}");
        assert_eq!(
            validator_1_0::validate_frame(&bytes, 0),
            Ok(FrameOutcome::Understood(bytes[3])),
            "{name}"
        );
    }
    let bytes = hello_of_1_0();
    let hello = codec::decode_hello(&bytes[HEADER_LEN..]).expect("a hello");
    assert_eq!(hello, codec::Hello { minor: 0, ..examples::golden_hello() });
    assert_eq!(
        validator_1_0::validate_frame(&bytes, 0),
        Ok(FrameOutcome::Understood(validator_1_0::HELLO))
    );
}

/// Only the frames that have grown since 1.3 have vectors of that version.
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

/// This shows that the validator can fail, and that an old sender gets no leniency from the codec.
#[test]
fn what_1_0_refused_is_refused_by_both() {
    for (name, bytes) in vectors::refused_vectors(&vectors_1_0_dir()) {
        assert!(
            validator_1_0::validate_frame(&bytes, 0).is_err(),
            "{name}: the validator accepted it"
        );
        if let Some((header, body)) = bytes.split_first_chunk() {
            let is_complete =
                codec::FrameHeader::parse(header).is_ok_and(|header| header.len == body.len());
            let read = match bytes[3] {
                codec::kind::HELLO => codec::decode_hello(body).is_ok(),
                kind => codec::decode_body(kind, body, 0).is_ok(),
            };
            assert!(!(is_complete && read), "{name}: the codec accepted it from a node of 1.0");
        }
    }
}

#[test]
fn a_node_of_1_0_accepts_current_frames_and_skips_unknown_ones() {
    let random = (0..500).map(|seed| FrameGenerator(seed).frame());
    let golden = examples::golden_frames().into_iter().map(|(_, frame)| frame);
    let mut skipped = 0;
    for frame in golden.chain(random).chain([examples::largest_heartbeat()]) {
        let bytes = codec::encode(&frame);
        let expected = match frame.message {
            Message::SwitchoverResponse(_) | Message::MarkerAck(_) => FrameOutcome::Skipped,
            _ => FrameOutcome::Understood(bytes[3]),
        };
        assert_eq!(
            validator_1_0::validate_frame(&bytes, PROTOCOL_MINOR),
            Ok(expected),
            "{frame:?}"
        );
        skipped += usize::from(expected == FrameOutcome::Skipped);
        // From a sender of 1.0, the newer fields and kinds would be an error.
        let grown = matches!(
            frame.message,
            Message::SwitchoverResponse(_)
                | Message::MarkerAck(_)
                | Message::Heartbeat(_)
                | Message::VoteRequest(_)
                | Message::Vote(_)
        );
        assert_eq!(validator_1_0::validate_frame(&bytes, 0).is_err(), grown);

        let mut longer = bytes.to_vec();
        longer.extend([0xaa; 5]);
        let len = (longer.len() - HEADER_LEN) as u32;
        longer[4..HEADER_LEN].copy_from_slice(&len.to_be_bytes());
        assert_eq!(
            validator_1_0::validate_frame(&longer, PROTOCOL_MINOR),
            Ok(expected),
            "with trailing bytes"
        );
    }
    assert!(skipped > 10, "only {skipped} frames were skipped");
    let hello = codec::encode_hello(&examples::golden_hello());
    assert_eq!(
        validator_1_0::validate_frame(&hello, 0),
        Ok(FrameOutcome::Understood(validator_1_0::HELLO))
    );
}

/// Starts a node in the hive that the golden hello names.
async fn start_current_peer(ip: [u8; 4]) -> TestPeer {
    let name = examples::golden_hello().name;
    TestPeer::start_with(PeerSettings { name, ..peer_settings(free_node_id(ip), 1) }).await
}

/// Reads the next frame and validates it as a node of 1.0 would.
async fn read_as_1_0(stream: &mut TcpStream) -> FrameOutcome {
    let reading = async {
        let mut frame = vec![0; HEADER_LEN];
        stream.read_exact(&mut frame).await.expect("a header");
        let len = u32::from_be_bytes([frame[4], frame[5], frame[6], frame[7]]) as usize;
        frame.resize(HEADER_LEN + len, 0);
        stream.read_exact(&mut frame[HEADER_LEN..]).await.expect("a body");
        validator_1_0::validate_frame(&frame, PROTOCOL_MINOR)
            .expect("a node of 1.0 keeps the connection")
    };
    timeout(TIMEOUT, reading).await.expect("a frame arrives")
}

/// Sends every frame of 1.0 one way and newer frames the other way. The link must stay open.
async fn exchange_with_1_0(current: &mut TestPeer, old: &mut TcpStream) {
    let peer = (examples::golden_hello().node, examples::golden_hello().incarnation);
    for (name, bytes) in frames_of_1_0() {
        old.write_all(&bytes).await.expect("the socket is open");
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
async fn a_node_of_1_0_that_dials_is_a_peer() {
    let mut current = start_current_peer([127, 70, 15, 1]).await;
    let mut old = connect(current.id).await;
    old.write_all(&hello_of_1_0()).await.expect("the socket is open");
    assert_eq!(read_as_1_0(&mut old).await, FrameOutcome::Understood(validator_1_0::HELLO));
    exchange_with_1_0(&mut current, &mut old).await;
}

#[tokio::test]
async fn a_node_of_1_0_that_is_dialled_is_a_peer() {
    let mut current = start_current_peer([127, 70, 16, 1]).await;
    let (listener, addr) = raw_listener([127, 70, 16, 2]).await;
    current.peers.set_dial_targets(vec![addr]);
    let (mut old, _) =
        timeout(TIMEOUT, listener.accept()).await.expect("the node dials").expect("a connection");
    assert_eq!(read_as_1_0(&mut old).await, FrameOutcome::Understood(validator_1_0::HELLO));
    let mut hello = hello_of_1_0();
    // The node that was dialled sends 0 as the number of the connection.
    let dial = hello.len() - 8;
    hello[dial..].fill(0);
    old.write_all(&hello).await.expect("the socket is open");
    let (node, incarnation) = (examples::golden_hello().node, examples::golden_hello().incarnation);
    current.expect_dial_result(addr, DialResult::Node { node, incarnation }).await;
    exchange_with_1_0(&mut current, &mut old).await;
}
