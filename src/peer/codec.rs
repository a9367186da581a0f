//! Encodes and decodes frames. `proto/peer.md` is the specification, `proto/vectors/` has examples.
//!
//! Decoding never panics, and never allocates more than the limit of a body, whatever the data is.
//! Bodies are written by serde and bincode, for the shapes in `wire.rs` and `form.rs`.

mod hello;

use bincode::config::{BigEndian, Configuration, Fixint, Limit};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bytes::Bytes;
pub use hello::{Hello, decode_hello, encode_hello};
use hive_election::frame::{Frame, Message};
use hive_election::types::{Incarnation, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::form::Wire;
use crate::wire::*;

/// The first two bytes of every frame: "RH".
pub const MAGIC: u16 = 0x5248;
/// The major version of the protocol. Nodes with different major versions do not communicate.
pub const PROTOCOL_MAJOR: u8 = 1;
/// The minor version of the protocol. A newer one may append fields and add kinds.
pub const PROTOCOL_MINOR: u16 = 8;
/// Length of the header of a frame.
pub const HEADER_LEN: usize = 8;
/// Maximum length of the body of a frame, in bytes.
pub const MAX_BODY: usize = 64 * 1024;
/// Maximum length of the body of a hello, in bytes.
pub const MAX_HELLO: usize = 1024;
/// The body of a [`kind::NOISE_INIT`] and a [`kind::NOISE_RESPONSE`], in bytes: a public key and a tag.
pub const NOISE_MESSAGE_LEN: usize = 48;
/// Maximum length of the name of a hive, in bytes.
pub const MAX_NAME: usize = 255;

/// The kinds of frames, as in the header.
pub mod kind {
    /// The first frame on a connection, in both directions.
    pub const HELLO: u8 = 0x01;
    /// The first message of the Noise handshake, from the initiator.
    pub const NOISE_INIT: u8 = 0x02;
    /// The second message, from the responder.
    pub const NOISE_RESPONSE: u8 = 0x03;
    /// `Message::State`
    pub const HEARTBEAT: u8 = 0x10;
    /// `Message::Claim`
    pub const VOTE_REQUEST: u8 = 0x11;
    /// `Message::Grant`
    pub const VOTE: u8 = 0x12;
    /// `Message::Denial`
    pub const VOTE_REFUSAL: u8 = 0x13;
    /// `Message::Withdrawal`
    pub const VOTE_REQUEST_WITHDRAWAL: u8 = 0x14;
    /// `Message::Order`
    pub const TRANSFER_LEADERSHIP: u8 = 0x15;
    /// `Message::Hold`
    pub const HOLD: u8 = 0x16;
    /// `Message::Held`
    pub const HELD: u8 = 0x17;
    /// `Message::Request`
    pub const SWITCHOVER_REQUEST: u8 = 0x18;
    /// `Message::Answer`, since 1.1
    pub const SWITCHOVER_RESPONSE: u8 = 0x19;
    /// `Message::Confirm`, since 1.6
    pub const MARKER_ACK: u8 = 0x1a;
    /// Lower kinds set up a connection, and are never skipped.
    pub const FIRST_ELECTION: u8 = HEARTBEAT;
}

/// Why bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The frame does not start with [`MAGIC`].
    #[error("no redis-hive frame: it begins with {0:#06x}")]
    Magic(u16),
    /// The frame has another major version.
    #[error("protocol version {0}, this node speaks {PROTOCOL_MAJOR}")]
    Version(u8),
    /// The kind is unknown, or not allowed here, and may not be skipped.
    #[error("unexpected kind of frame {0:#04x}")]
    Kind(u8),
    /// The body is longer than its kind allows.
    #[error("a body of {len} bytes, at most {max} are allowed")]
    TooLong {
        /// The length in the header.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The data ends before the frame does.
    #[error("the frame is cut short")]
    Truncated,
    /// There is data after the body, and the minor version of the sender is not newer.
    #[error("{0} bytes too many after the body")]
    Trailing(usize),
    /// A value that this version does not know.
    #[error("unknown {field} {tag}")]
    UnknownTag {
        /// The field.
        field: &'static str,
        /// The value.
        tag: u8,
    },
    /// An epoch above [`hive_election::Epoch::MAX`].
    #[error("epoch {0} is out of range")]
    EpochTooHigh(u64),
    /// The frame breaks another rule of the format.
    #[error("malformed frame: {0}")]
    Malformed(&'static str),
}

/// The first eight bytes of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// One of [`kind`], or a kind of a newer version.
    pub kind: u8,
    /// Length of the body that follows.
    pub len: usize,
}

impl FrameHeader {
    /// Parses a header.
    ///
    /// # Errors
    /// [`CodecError::Magic`], [`CodecError::Version`], or [`CodecError::TooLong`] if the body is
    /// longer than the limit of its kind. No byte of the body is needed for this.
    pub fn parse(bytes: &[u8; HEADER_LEN]) -> Result<FrameHeader, CodecError> {
        let [m0, m1, version, kind, l0, l1, l2, l3] = *bytes;
        let magic = u16::from_be_bytes([m0, m1]);
        if magic != MAGIC {
            return Err(CodecError::Magic(magic));
        }
        if version != PROTOCOL_MAJOR {
            return Err(CodecError::Version(version));
        }
        let len = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
        let max = match kind {
            kind::HELLO => MAX_HELLO,
            kind::NOISE_INIT | kind::NOISE_RESPONSE => NOISE_MESSAGE_LEN,
            _ => MAX_BODY,
        };
        if len > max {
            return Err(CodecError::TooLong { len, max });
        }
        Ok(FrameHeader { kind, len })
    }
}

type BincodeConfig = Configuration<BigEndian, Fixint, Limit<MAX_BODY>>;

const BINCODE_CONFIG: BincodeConfig =
    bincode::config::standard().with_big_endian().with_fixed_int_encoding().with_limit();

/// Declares the messages: the kind, the variant of [`Message`], its form, and the usual length of a frame in bytes.
macro_rules! messages {
    ($($kind:ident: $message:ident as $form:ident, $room:literal;)*) => {
        fn write_message(head: WireHead, message: &Message) -> Bytes {
            match message {
                $(Message::$message(it) => {
                    write::<(WireHead, $form)>(kind::$kind, $room, &(head, it.pack()))
                })*
            }
        }

        fn read_message(kind: u8, body: &[u8], newer: bool) -> Result<Frame, CodecError> {
            match kind {
                $(kind::$kind => {
                    read_frame::<$form, _>(body, newer, |it| Ok(Message::$message(Wire::unpack(it)?)))
                })*
                _ => Err(CodecError::Kind(kind)),
            }
        }
    };
}

messages! {
    HEARTBEAT: Heartbeat as WireHeartbeat, 1024;
    VOTE_REQUEST: VoteRequest as WireVoteRequest, 512;
    VOTE: Vote as WireVote, 256;
    VOTE_REFUSAL: VoteRefusal as WireVoteRefusal, 256;
    VOTE_REQUEST_WITHDRAWAL: VoteRequestWithdrawal as WireVoteRequestWithdrawal, 80;
    TRANSFER_LEADERSHIP: TransferLeadership as WireTransferLeadership, 256;
    HOLD: Hold as WireHold, 64;
    HELD: Held as WireHeld, 64;
    SWITCHOVER_REQUEST: SwitchoverRequest as WireSwitchoverRequest, 80;
    SWITCHOVER_RESPONSE: SwitchoverResponse as WireSwitchoverResponse, 128;
    MARKER_ACK: MarkerAck as WireMarkerAck, 80;
}

/// Encodes a frame with its header. Lists that are too long are shortened.
pub fn encode(frame: &Frame) -> Bytes {
    let head =
        WireHead { node: frame.node.pack(), incarnation: frame.incarnation.pack(), seq: frame.seq };
    write_message(head, &frame.message)
}

/// The header and the body of exactly one frame.
pub(super) fn split_frame(frame: &[u8]) -> Result<(FrameHeader, &[u8]), CodecError> {
    let (header, body) = frame.split_first_chunk().ok_or(CodecError::Truncated)?;
    let header = FrameHeader::parse(header)?;
    match body.len().checked_sub(header.len) {
        Some(0) => Ok((header, body)),
        Some(trailing) => Err(CodecError::Trailing(trailing)),
        None => Err(CodecError::Truncated),
    }
}

/// Decodes a complete frame of this version, with its header.
///
/// # Errors
/// Any [`CodecError`]. The data must be discarded.
pub fn decode_frame(bytes: &[u8]) -> Result<Frame, CodecError> {
    let (header, body) = split_frame(bytes)?;
    decode_body(header.kind, body, PROTOCOL_MINOR)?.ok_or(CodecError::Kind(header.kind))
}

/// Decodes the body of an election message from a node with this minor version.
///
/// `None`: it comes from a newer version, and this one does not understand it. Continue with the
/// next frame.
///
/// # Errors
/// Any [`CodecError`]; the link must be closed.
pub fn decode_body(kind: u8, body: &[u8], minor: u16) -> Result<Option<Frame>, CodecError> {
    let is_newer = minor > PROTOCOL_MINOR;
    let padding = missing_fields_padding(kind, minor);
    let padded = (!padding.is_empty()).then(|| [body, padding].concat());
    let body = padded.as_deref().unwrap_or(body);
    match read_message(kind, body, is_newer) {
        Ok(frame) => Ok(Some(frame)),
        Err(CodecError::Kind(_)) if is_newer && kind >= kind::FIRST_ELECTION => Ok(None),
        Err(CodecError::UnknownTag { .. }) if is_newer => Ok(None),
        Err(error) => Err(error),
    }
}

/// What an older hive leaves out at the end of a body. Of a state: `reach` came with 1.1, `clock` and
/// `version` with 1.2, `troubles` with 1.3; with 1.4 came terms, also of claims and grants, and with 1.5
/// `membership` and `abstains`, with 1.6 `sync`, with 1.7 `place` and `pause_left_ms`, and with 1.8
/// `peer_timeout_ms` and `handed_over`. All are 0 where they are not said.
fn missing_fields_padding(kind: u8, minor: u16) -> &'static [u8] {
    const TERMS: usize = 1 + 1 + 1 + 1 + 8;
    const MEMBERS: usize = 8 + 4 + 8 + 1;
    const SYNC: usize = 4 + 4 + 4 + 1 + 8;
    const PLACE: usize = 8 + 8 + 1 + SINCE_MINOR_8;
    const SINCE_MINOR_8: usize = 4 + 1;
    match (kind, minor) {
        (kind::HEARTBEAT, 0) => &[0; 2 + 8 + 6 + 4 + TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 1) => &[0; 8 + 6 + 4 + TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 2) => &[0; 4 + TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 3) => &[0; TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 4) => &[0; MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 5) => &[0; SYNC + PLACE],
        (kind::HEARTBEAT, 6) => &[0; PLACE],
        (kind::HEARTBEAT, 7) => &[0; SINCE_MINOR_8],
        (kind::VOTE_REQUEST, ..=3) => &[0; 1 + 1],
        (kind::VOTE, ..=3) => &[0; 1],
        _ => &[],
    }
}

/// Encodes a frame of the Noise handshake, with its header.
pub fn encode_noise_frame(
    kind: u8,
    body: &[u8; NOISE_MESSAGE_LEN],
) -> [u8; HEADER_LEN + NOISE_MESSAGE_LEN] {
    let mut frame = [0; HEADER_LEN + NOISE_MESSAGE_LEN];
    let (header, rest) = frame.split_at_mut(HEADER_LEN);
    let [m0, m1] = MAGIC.to_be_bytes();
    let [l0, l1, l2, l3] = (NOISE_MESSAGE_LEN as u32).to_be_bytes();
    header.copy_from_slice(&[m0, m1, PROTOCOL_MAJOR, kind, l0, l1, l2, l3]);
    rest.copy_from_slice(body);
    frame
}

fn read_frame<F, M>(body: &[u8], is_newer: bool, message: M) -> Result<Frame, CodecError>
where
    F: DeserializeOwned,
    M: FnOnce(F) -> Result<Message, CodecError>,
{
    let ((head, wire), trailing) = read::<(WireHead, F)>(body)?;
    if trailing > 0 && !is_newer {
        return Err(CodecError::Trailing(trailing));
    }
    Ok(Frame {
        node: NodeId::unpack(head.node)?,
        incarnation: Incarnation(head.incarnation),
        seq: head.seq,
        message: message(wire)?,
    })
}

/// Decodes a form from the beginning of a body. Also returns the length of the rest.
fn read<F: DeserializeOwned>(body: &[u8]) -> Result<(F, usize), CodecError> {
    match bincode::serde::decode_from_slice::<F, BincodeConfig>(body, BINCODE_CONFIG) {
        Ok((wire, used)) => Ok((wire, body.len().saturating_sub(used))),
        Err(DecodeError::UnexpectedEnd { .. }) => Err(CodecError::Truncated),
        Err(DecodeError::LimitExceeded) => {
            Err(CodecError::Malformed("a length is beyond its limit"))
        }
        Err(DecodeError::OtherString(_)) => Err(CodecError::Malformed("a list is too long")),
        Err(DecodeError::Utf8 { .. }) => Err(CodecError::Malformed("a text is not UTF-8")),
        Err(_) => Err(CodecError::Malformed("a yes or no, or an option, is neither 0 nor 1")),
    }
}

struct VecWriter(Vec<u8>);

impl Writer for VecWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

fn write<F: Serialize>(kind: u8, capacity: usize, wire: &F) -> Bytes {
    let mut sink = VecWriter(Vec::with_capacity(capacity));
    sink.0.extend_from_slice(&MAGIC.to_be_bytes());
    sink.0.extend_from_slice(&[PROTOCOL_MAJOR, kind, 0, 0, 0, 0]);
    // Writing to memory cannot fail, and the forms have no value that bincode refuses.
    let written = bincode::serde::encode_into_writer(wire, &mut sink, BINCODE_CONFIG);
    debug_assert!(written.is_ok(), "encoding failed: {written:?}");
    let len = (sink.0.len() - HEADER_LEN) as u32;
    if let Some(length_field) = sink.0.get_mut(4..HEADER_LEN) {
        length_field.copy_from_slice(&len.to_be_bytes());
    }
    Bytes::from(sink.0)
}
