//! The codec with random frames and random bytes, compared with a second decoder.

use hive_election::frame::{Heartbeat, Held, MarkerAck, SwitchoverResponse};
use hive_election::*;
use hive_peer::codec;
use hive_peer::codec::{CodecError, HEADER_LEN, MAX_BODY, PROTOCOL_MINOR};
use hive_test_support::peer_decoder;
use hive_test_support::peer_decoder::Decoded;
use hive_test_support::snapshots::assert_text;
use proptest::prelude::*;

use crate::peer::examples;
use crate::peer::random_frames::FrameGenerator;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_frames_survive_the_round_trip_and_both_decoders_agree(seed: u64) {
        let frame = FrameGenerator(seed).frame();
        let bytes = codec::encode(&frame);
        prop_assert_eq!(codec::decode_frame(&bytes), Ok(frame.clone()));
        let (second, _) = peer_decoder::decode(&bytes).map_err(TestCaseError::fail)?;
        prop_assert_eq!(second, Decoded::Frame(Box::new(frame)));
    }

    #[test]
    fn no_bytes_make_the_decoder_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..2000),
        kind: u8,
        minor: u16,
    ) {
        let _ = codec::decode_frame(&bytes);
        let _ = codec::decode_body(kind, &bytes, minor);
        let _ = codec::decode_body(0x10 + kind % 10, &bytes, minor);
        let _ = codec::decode_hello(&bytes);
    }

    /// Damaged frames reach deeper into the decoders than random bytes do.
    #[test]
    fn both_decoders_agree_on_damaged_frames(seed: u64, hits in 1..4_u8) {
        let mut random = FrameGenerator(seed);
        let mut bytes = codec::encode(&random.frame()).to_vec();
        for _ in 0..hits {
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.u64() as u8;
        }
        let actual = codec::decode_frame(&bytes).ok().map(|it| Decoded::Frame(Box::new(it)));
        let second = peer_decoder::decode(&bytes).ok().map(|(decoded, _)| decoded);
        prop_assert_eq!(actual, second.filter(|it| matches!(it, Decoded::Frame(_))));
    }

    #[test]
    fn every_truncation_is_an_error(seed: u64) {
        let bytes = codec::encode(&FrameGenerator(seed).frame());
        // A long frame is cut only at some positions, which differ from seed to seed.
        let step = 1 + bytes.len() / 512;
        for len in (seed as usize % step..bytes.len()).step_by(step) {
            prop_assert!(codec::decode_frame(&bytes[..len]).is_err());
            if len >= HEADER_LEN {
                let body = &bytes[HEADER_LEN..len];
                prop_assert_eq!(codec::decode_body(bytes[3], body, PROTOCOL_MINOR), Err(CodecError::Truncated));
                prop_assert_eq!(
                    codec::decode_body(bytes[3], body, PROTOCOL_MINOR + 1),
                    Err(CodecError::Truncated)
                );
            }
        }
    }

    #[test]
    fn trailing_bytes_are_accepted_from_a_newer_minor_only(seed: u64, extra in 1..40_usize) {
        let frame = FrameGenerator(seed).frame();
        let bytes = codec::encode(&frame);
        let mut body = bytes[HEADER_LEN..].to_vec();
        body.resize(body.len() + extra, 0xee);
        let same = codec::decode_body(bytes[3], &body, PROTOCOL_MINOR);
        prop_assert_eq!(same, Err(CodecError::Trailing(extra)));
        prop_assert_eq!(codec::decode_body(bytes[3], &body, PROTOCOL_MINOR + 1), Ok(Some(frame)));
    }
}

/// The heartbeat has grown in most minor versions. The fields that an older version lacks are read
/// as 0, and no other field may be missing.
#[test]
fn an_older_heartbeat_lacks_the_newer_fields() {
    for frame in (0..200).map(|seed| FrameGenerator(seed).frame()) {
        let Message::Heartbeat(heartbeat) = &frame.message else { continue };
        let own = [heartbeat.term, heartbeat.master_term];
        let terms = own
            .iter()
            .chain(&heartbeat.summary_terms)
            .map(|term| 1 + 8 * usize::from(term.is_some()));
        let terms = 1 + 1 + 8 + terms.sum::<usize>();
        let membership = &heartbeat.membership;
        let names = membership.members.iter().map(|member| 8 + member.name.len() + 1);
        let pause = 4 * usize::from(heartbeat.pause_left_ms.is_some());
        let offer = heartbeat.backup_offer.map(|it| 7 + 8 * usize::from(it.started_at.is_some()));
        let ids = heartbeat.summary_replid2s.iter().map(|id| 1 + 20 * usize::from(id.is_some()));
        let since_1_9 = 1 + offer.unwrap_or(0) + 1 + 1 + 8 + ids.sum::<usize>() + 8;
        let since_1_9 = since_1_9 + 1 + 28 * usize::from(heartbeat.handover.is_some());
        let volume = heartbeat.volume.as_ref().map(|it| {
            let names = it.members.iter().chain(&it.start_without).map(|name| 8 + name.len());
            let options =
                9 * usize::from(it.stored.is_some()) + 64 * usize::from(it.announced.is_some());
            4 + options + 8 + 8 + names.sum::<usize>()
        });
        let data_set = heartbeat.data_set.map(|it| 2 + 20 * usize::from(it.held_back.is_some()));
        let history = heartbeat.history.map(|it| {
            let times = it.since.iter().chain(&it.mode_lowered_at).count();
            49 + 8 * times + 24 * usize::from(it.loss.is_some())
        });
        let since_1_13 = 1 + 1 + history.unwrap_or(0);
        let since_1_11 =
            1 + 1 + (2 * 20 + 3 * 8) * usize::from(heartbeat.started_from.is_some()) + since_1_13;
        let since_1_10 = 1 + data_set.unwrap_or(0) + since_1_11;
        let since_1_9 = since_1_9 + 1 + volume.unwrap_or(0) + since_1_10;
        let last = 4 + 1 + since_1_9;
        let place_len =
            8 + heartbeat.place.pod.len() + 8 + heartbeat.place.machine.len() + 1 + pause + last;
        let sync = 4 + 4 + 4 + 1 + 8 * usize::from(!heartbeat.sync.copy.counts()) + 8 + place_len;
        let members = 8 + membership.name.len() + 4 + 8 + names.sum::<usize>() + 1 + sync;
        let terms = terms + members;
        let of_1_12 =
            Heartbeat { awaits_second_copy: false, history: None, ..Heartbeat::clone(heartbeat) };
        let of_1_10 =
            Heartbeat { counts_stored_copies: false, started_from: None, ..of_1_12.clone() };
        let of_1_9 = Heartbeat { data_set: None, ..of_1_10.clone() };
        let of_1_8 = Heartbeat {
            backup_offer: None,
            handover: None,
            volume: None,
            ranking: 0,
            peers_ranking: 0,
            summary_replid2s: vec![],
            last_write: Default::default(),
            ..of_1_9.clone()
        };
        let of_1_7 = Heartbeat { peer_timeout_ms: 0, handed_over: false, ..of_1_8.clone() };
        let of_1_6 = Heartbeat { place: Default::default(), pause_left_ms: None, ..of_1_7.clone() };
        let of_1_5 = Heartbeat { sync: Default::default(), ..of_1_6.clone() };
        let of_1_4 =
            Heartbeat { membership: Default::default(), abstains: false, ..of_1_5.clone() };
        let of_1_3 = Heartbeat {
            supports_terms: false,
            peers_support_terms: false,
            term: None,
            master_term: None,
            summary_terms: vec![],
            ..of_1_4.clone()
        };
        let of_1_2 = Heartbeat { problems: NodeProblems::default(), ..of_1_3.clone() };
        let of_1_1 =
            Heartbeat { wall_time: WallTime(0), version: Version::default(), ..of_1_2.clone() };
        let of_1_0 = Heartbeat { reach: 0, ..of_1_1.clone() };
        for (minor, missing_len, expected) in [
            (0, 2 + 8 + 6 + 4 + terms, of_1_0),
            (1, 8 + 6 + 4 + terms, of_1_1),
            (2, 4 + terms, of_1_2),
            (3, terms, of_1_3),
            (4, members, of_1_4),
            (5, sync, of_1_5),
            (6, place_len, of_1_6),
            (7, last, of_1_7),
            (8, since_1_9, of_1_8),
            (9, since_1_10, of_1_9),
            (10, since_1_11, of_1_10),
            (11, since_1_13, of_1_12.clone()),
            (12, since_1_13, of_1_12),
        ] {
            let bytes = codec::encode(&frame);
            let old = &bytes[HEADER_LEN..bytes.len() - missing_len];
            let read = Frame { message: Message::Heartbeat(Box::new(expected)), ..frame.clone() };
            assert_eq!(codec::decode_body(bytes[3], old, minor), Ok(Some(read)));
            assert_eq!(
                codec::decode_body(bytes[3], old, PROTOCOL_MINOR),
                Err(CodecError::Truncated)
            );
            for missing in 1..=old.len().min(60) {
                let cut = codec::decode_body(bytes[3], &old[..old.len() - missing], minor);
                // The decoder pads the body with zeros for the newer fields, which may end up in a
                // string.
                let refused = matches!(cut, Err(CodecError::Truncated | CodecError::Malformed(_)));
                assert!(refused, "{missing} bytes less: {cut:?}");
            }
            let grown = [old, &[0; 7]].concat();
            assert_eq!(codec::decode_body(bytes[3], &grown, minor), Err(CodecError::Trailing(7)));
        }
    }
}

#[test]
fn unknown_kinds_are_skipped_from_a_newer_minor_only() {
    assert_eq!(codec::decode_body(0x77, b"??", PROTOCOL_MINOR), Err(CodecError::Kind(0x77)));
    assert_eq!(codec::decode_body(0x77, b"??", PROTOCOL_MINOR + 1), Ok(None));
    for connection_kind in [codec::kind::HELLO, 0x02, 0x0f] {
        let refused = Err(CodecError::Kind(connection_kind));
        assert_eq!(codec::decode_body(connection_kind, b"??", PROTOCOL_MINOR + 1), refused);
    }
}

#[test]
fn a_frame_with_an_unknown_tag_is_skipped_from_a_newer_minor_only() {
    let (_, frame) =
        examples::golden_frames().into_iter().find(|it| it.0 == "denial-not-ready").unwrap();
    let mut bytes = codec::encode(&frame).to_vec();
    bytes[HEADER_LEN + 34 + 8] = 7;
    let error = CodecError::UnknownTag { field: "denial reason", tag: 7 };
    assert_eq!(codec::decode_frame(&bytes), Err(error));
    assert_eq!(codec::decode_body(bytes[3], &bytes[HEADER_LEN..], PROTOCOL_MINOR + 1), Ok(None));
}

#[test]
fn epochs_above_the_highest_are_refused() {
    let frame = |epoch| Frame {
        message: Message::Held(Held { epoch }),
        ..examples::golden_frames().swap_remove(0).1
    };
    assert!(codec::decode_frame(&codec::encode(&frame(Epoch::MAX))).is_ok());
    let above = Epoch(Epoch::MAX.0 + 1);
    let refused = Err(CodecError::EpochTooHigh(above.0));
    assert_eq!(codec::decode_frame(&codec::encode(&frame(above))), refused);
}

#[test]
fn the_largest_heartbeat_fits_into_a_frame() {
    let frame = examples::largest_heartbeat();
    let bytes = codec::encode(&frame);
    assert!(bytes.len() > 30_000 && bytes.len() <= HEADER_LEN + MAX_BODY, "{}", bytes.len());
    assert_eq!(codec::decode_frame(&bytes), Ok(frame));
}

#[test]
fn lists_beyond_their_limit_are_cut_when_written() {
    let mut frame = examples::largest_heartbeat();
    let Message::Heartbeat(heartbeat) = &mut frame.message else { unreachable!() };
    let one_more = heartbeat.heard_peers[0];
    heartbeat.heard_peers.push(one_more);
    let read = codec::decode_frame(&codec::encode(&frame)).expect("a valid frame");
    assert_eq!(read.heartbeat().map(|heartbeat| heartbeat.heard_peers.len()), Some(256));
}

#[test]
fn a_reason_beyond_its_limit_is_cut_when_written_and_refused_when_read() {
    let frame = |reason: &str| Frame {
        message: Message::SwitchoverResponse(SwitchoverResponse {
            epoch: Epoch(7),
            result: AdminResult::Failed,
            reason: reason.to_owned(),
        }),
        ..examples::golden_frames().swap_remove(0).1
    };
    let fits = "x".repeat(255);
    assert_eq!(codec::decode_frame(&codec::encode(&frame(&fits))), Ok(frame(&fits)));
    // Each character has two bytes, and the cut must not split one.
    let cut = codec::decode_frame(&codec::encode(&frame(&"\u{e9}".repeat(200))));
    assert_eq!(cut, Ok(frame(&"\u{e9}".repeat(127))));

    let mut long = codec::encode(&frame(&fits)).to_vec();
    long.push(b'x');
    let at = long.len() - 256 - 8;
    long[at..at + 8].copy_from_slice(&256_u64.to_be_bytes());
    let body = (long.len() - HEADER_LEN) as u32;
    long[4..8].copy_from_slice(&body.to_be_bytes());
    assert_text("frame_with_a_long_text", codec::decode_frame(&long).unwrap_err());
    assert!(peer_decoder::decode(&long).is_err());
    long[at + 8..].fill(0xff);
    assert!(codec::decode_frame(&long).is_err(), "invalid UTF-8 was accepted");
}

/// A decoder that believes a length would reserve all memory for a frame of a few bytes.
#[test]
fn giant_lengths_are_refused_without_allocation() {
    let hello = codec::encode_hello(&examples::golden_hello());
    for length in [256, 1 << 20, 1 << 40, u64::MAX] {
        let mut body = hello[HEADER_LEN..].to_vec();
        body[6..14].copy_from_slice(&length.to_be_bytes());
        assert!(codec::decode_hello(&body).is_err(), "a name of {length} bytes");
    }
    let (_, frame) = examples::golden_frames().swap_remove(0);
    let heartbeat = codec::encode(&frame);
    // The lengths of the five lists come right before the last 122 bytes of this heartbeat.
    let lists = heartbeat.len() - 122 - 5 * 8;
    for (list, length) in (0..5).flat_map(|list| [65, 257, 1 << 32, u64::MAX].map(|l| (list, l))) {
        let mut bytes = heartbeat.to_vec();
        bytes[lists + list * 8..][..8].copy_from_slice(&length.to_be_bytes());
        assert!(codec::decode_frame(&bytes).is_err(), "list {list} of {length} entries");
    }
}

#[test]
fn an_ipv4_mapped_address_is_read_as_ipv4() {
    let (_, mut frame) = examples::golden_frames().swap_remove(0);
    frame.node = NodeId { ip: "::ffff:10.0.0.1".parse().unwrap(), port: 6390 };
    let read = codec::decode_frame(&codec::encode(&frame)).expect("a valid frame");
    assert_eq!(read.node, NodeId::new("10.0.0.1".parse().unwrap(), 6390));
}

#[test]
fn an_acknowledgement_of_protocol_1_11_names_no_lost_members() {
    let (to, epoch, required_copies) = (Incarnation(22), Epoch(7), Some(1));
    let ack = MarkerAck { to, epoch, number: 1234, required_copies, lost_members: Vec::new() };
    let node = NodeId::new([10, 42, 0, 1].into(), 6390);
    let frame = Frame { node, incarnation: to, seq: 1, message: Message::MarkerAck(ack) };
    let bytes = codec::encode(&frame);
    let old = &bytes[HEADER_LEN..bytes.len() - 8];
    assert_eq!(codec::decode_body(bytes[3], old, 11), Ok(Some(frame)));
}
