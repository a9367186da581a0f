//! Encodes and decodes frames. `proto/peer.md` is the specification, and `proto/vectors/` has
//! examples.
//!
//! A frame is a header of eight bytes and a body. serde and bincode write the bodies from the
//! `Wire…` structs in the second half of this file, whose order of fields is the format. Decoding
//! never panics, and never allocates more than the limit of a body, whatever the data is.

use std::fmt;
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use bincode::config::{BigEndian, Configuration, Fixint, Limit};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bytes::Bytes;
use hive_election_api::frame::{Frame, Message, *};
use hive_election_api::types::{Epoch, HexId, Incarnation, NodeId, RedisAddr, Term, WallTime, *};
use hive_election_api::{
    CopyCount, DataLoss, DataOrigin, DataSetHistory, DataSetState, Member, Membership,
    NodeProblems, Place, Position, StoredRank, SyncState, VolumeState, WriteLevel,
};
use serde::de::{self, DeserializeOwned, Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

/// The first two bytes of every frame: "RH".
pub const MAGIC: u16 = 0x5248;
/// The major version of the protocol. Nodes with different major versions do not communicate.
pub const PROTOCOL_MAJOR: u8 = 1;
/// The minor version of the protocol. A newer one may append fields and add kinds.
pub const PROTOCOL_MINOR: u16 = 13;
pub const HEADER_LEN: usize = 8;
/// Maximum length of the body of a frame, in bytes.
pub const MAX_BODY: usize = 64 * 1024;
/// Maximum length of the body of a hello, in bytes.
pub const MAX_HELLO: usize = 1024;
/// The length of the body of a [`kind::NOISE_INIT`] or [`kind::NOISE_RESPONSE`]: a public key and a
/// tag.
pub const NOISE_MESSAGE_LEN: usize = 48;
/// Maximum length of the name of a hive, in bytes.
pub const MAX_NAME: usize = 255;

/// The values of the kind byte in the header. From `HEARTBEAT` on, each is a variant of
/// [`Message`].
pub mod kind {
    /// The first frame in each direction, after the Noise handshake if there is one.
    pub const HELLO: u8 = 0x01;
    /// The first message of the Noise handshake, from the initiator.
    pub const NOISE_INIT: u8 = 0x02;
    /// The second message of the Noise handshake, from the responder.
    pub const NOISE_RESPONSE: u8 = 0x03;
    pub const HEARTBEAT: u8 = 0x10;
    pub const VOTE_REQUEST: u8 = 0x11;
    pub const VOTE: u8 = 0x12;
    pub const VOTE_REFUSAL: u8 = 0x13;
    pub const VOTE_REQUEST_WITHDRAWAL: u8 = 0x14;
    pub const TRANSFER_LEADERSHIP: u8 = 0x15;
    pub const HOLD: u8 = 0x16;
    pub const HELD: u8 = 0x17;
    pub const SWITCHOVER_REQUEST: u8 = 0x18;
    /// Since version 1.1.
    pub const SWITCHOVER_RESPONSE: u8 = 0x19;
    /// Since version 1.6.
    pub const MARKER_ACK: u8 = 0x1a;
    /// The lowest kind of an election message. Lower kinds set up a connection, so an unknown one
    /// among them is an error, whereas an unknown election message of a newer peer is skipped.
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
    /// The kind is unknown or not allowed at this point, and may not be skipped.
    #[error("unexpected kind of frame {0:#04x}")]
    Kind(u8),
    /// The body is longer than its kind allows.
    #[error("a body of {len} bytes, at most {max} are allowed")]
    TooLong { len: usize, max: usize },
    /// The data ends before the frame does.
    #[error("the frame is cut short")]
    Truncated,
    /// The body has this many bytes after its last field. Only a newer minor version may append
    /// fields.
    #[error("{0} bytes too many after the body")]
    Trailing(usize),
    /// An enum has a value that this version does not know.
    #[error("unknown {field} {tag}")]
    UnknownTag { field: &'static str, tag: u8 },
    /// An epoch above [`hive_election_api::Epoch::MAX`].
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
    pub len: usize,
}

impl FrameHeader {
    /// Parses a header, and checks the length against the limit of its kind, so that an oversized
    /// body is refused before it is read.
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

/// Declares the messages. Each line has the kind, the variant of [`Message`], its wire struct, and
/// the usual length of a frame, which sizes the buffer.
macro_rules! messages {
    ($($kind:ident: $message:ident as $wire:ident, $capacity:literal;)*) => {
        fn write_message(head: WireHead, message: &Message) -> Bytes {
            match message {
                $(Message::$message(it) => {
                    write::<(WireHead, $wire)>(kind::$kind, $capacity, &(head, it.pack()))
                })*
            }
        }

        fn read_message(kind: u8, body: &[u8], newer: bool) -> Result<Frame, CodecError> {
            match kind {
                $(kind::$kind => {
                    let unpack = |it| Wire::unpack(it).map(Message::$message);
                    read_frame::<$wire, _>(body, newer, unpack)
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

/// Encodes a frame with its header. Lists and texts beyond their limits are shortened.
pub fn encode(frame: &Frame) -> Bytes {
    let head =
        WireHead { node: frame.node.pack(), incarnation: frame.incarnation.pack(), seq: frame.seq };
    write_message(head, &frame.message)
}

/// Splits exactly one frame into its header and its body.
pub(crate) fn split_frame(frame: &[u8]) -> Result<(FrameHeader, &[u8]), CodecError> {
    let (header, body) = frame.split_first_chunk().ok_or(CodecError::Truncated)?;
    let header = FrameHeader::parse(header)?;
    match body.len().checked_sub(header.len) {
        Some(0) => Ok((header, body)),
        Some(trailing) => Err(CodecError::Trailing(trailing)),
        None => Err(CodecError::Truncated),
    }
}

/// Decodes a complete frame of this node's own version, with its header.
pub fn decode_frame(bytes: &[u8]) -> Result<Frame, CodecError> {
    let (header, body) = split_frame(bytes)?;
    decode_body(header.kind, body, PROTOCOL_MINOR)?.ok_or(CodecError::Kind(header.kind))
}

/// Decodes the body of an election message from a peer with the minor version `minor`.
///
/// `None` if the peer is newer and this version does not understand the frame; the caller continues
/// with the next one. After an error the link must be closed.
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

/// Zero bytes for the fields that an older peer leaves out at the end of a body. All of them decode
/// from zeros as "not set".
///
/// | version | new fields of the heartbeat |
/// |---|---|
/// | 1.1 | `reach` |
/// | 1.2 | `wall_time`, `version` |
/// | 1.3 | `problems` |
/// | 1.4 | the terms; also in vote requests and votes |
/// | 1.5 | `membership`, `abstains` |
/// | 1.6 | `sync` |
/// | 1.7 | `place`, `pause_left_ms` |
/// | 1.8 | `peer_timeout_ms`, `handed_over` |
/// | 1.9 | `backup_offer`, the rankings (also in vote requests), `summary_replid2s`, `last_write`, `handover`, `volume` |
/// | 1.10 | `data_set` |
/// | 1.11 | `counts_stored_copies`, `started_from` |
/// | 1.12 | none, but `lost_members` in marker acknowledgements |
/// | 1.13 | `awaits_second_copy`, `history` |
fn missing_fields_padding(kind: u8, minor: u16) -> &'static [u8] {
    const TERMS: usize = 1 + 1 + 1 + 1 + 8;
    const MEMBERS: usize = 8 + 4 + 8 + 1;
    const SYNC: usize = 4 + 4 + 4 + 1 + 8;
    const PLACE: usize = 8 + 8 + 1 + SINCE_MINOR_8;
    const SINCE_MINOR_8: usize = 4 + 1 + SINCE_MINOR_9;
    const SINCE_MINOR_9: usize = 1 + 1 + 1 + 8 + 8 + 1 + 1 + SINCE_MINOR_10;
    const SINCE_MINOR_10: usize = 1 + SINCE_MINOR_11;
    const SINCE_MINOR_11: usize = 1 + 1 + SINCE_MINOR_13;
    const SINCE_MINOR_13: usize = 1 + 1;
    match (kind, minor) {
        (kind::HEARTBEAT, 0) => &[0; 2 + 8 + 6 + 4 + TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 1) => &[0; 8 + 6 + 4 + TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 2) => &[0; 4 + TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 3) => &[0; TERMS + MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 4) => &[0; MEMBERS + SYNC + PLACE],
        (kind::HEARTBEAT, 5) => &[0; SYNC + PLACE],
        (kind::HEARTBEAT, 6) => &[0; PLACE],
        (kind::HEARTBEAT, 7) => &[0; SINCE_MINOR_8],
        (kind::HEARTBEAT, 8) => &[0; SINCE_MINOR_9],
        (kind::HEARTBEAT, 9) => &[0; SINCE_MINOR_10],
        (kind::HEARTBEAT, 10) => &[0; SINCE_MINOR_11],
        (kind::HEARTBEAT, 11 | 12) => &[0; SINCE_MINOR_13],
        (kind::VOTE_REQUEST, ..=3) => &[0; 1 + 1 + 1],
        (kind::VOTE_REQUEST, ..=8) => &[0; 1],
        (kind::VOTE, ..=3) => &[0; 1],
        (kind::MARKER_ACK, ..=11) => &[0; 8],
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

/// Decodes a wire struct from the start of a body. Also returns the number of bytes after it.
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
    // Writing to memory cannot fail, and no wire struct has a value that bincode refuses.
    let written = bincode::serde::encode_into_writer(wire, &mut sink, BINCODE_CONFIG);
    debug_assert!(written.is_ok(), "encoding failed: {written:?}");
    let len = (sink.0.len() - HEADER_LEN) as u32;
    if let Some(length_field) = sink.0.get_mut(4..HEADER_LEN) {
        length_field.copy_from_slice(&len.to_be_bytes());
    }
    Bytes::from(sink.0)
}

/// Identifies the sender: the first frame in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's [`PROTOCOL_MINOR`].
    pub minor: u16,
    /// Optional features of the sender, one bit each. None is defined yet, and unknown bits are
    /// ignored.
    pub capabilities: u32,
    /// The name of the sender's hive; at most [`MAX_NAME`] bytes.
    pub name: String,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The initiator numbers its connections from 1, so that both sides can tell which of two is
    /// newer. The responder sends 0.
    pub connection_number: u64,
}

#[derive(Serialize, Deserialize)]
struct WireHello {
    minor: u16,
    capabilities: u32,
    name: String,
    node: WireAddr,
    incarnation: u64,
    connection_number: u64,
}

/// Encodes a hello with its header. A name that is too long is shortened, and then matches no hive.
pub fn encode_hello(hello: &Hello) -> Bytes {
    let name = hello.name.get(..hello.name.len().min(MAX_NAME)).unwrap_or_default();
    let wire = WireHello {
        minor: hello.minor,
        capabilities: hello.capabilities,
        name: name.to_owned(),
        node: hello.node.pack(),
        incarnation: hello.incarnation.0,
        connection_number: hello.connection_number,
    };
    write(kind::HELLO, 128, &wire)
}

/// Decodes the body of a hello. After an error the connection must be closed.
pub fn decode_hello(body: &[u8]) -> Result<Hello, CodecError> {
    if body.len() > MAX_HELLO {
        return Err(CodecError::TooLong { len: body.len(), max: MAX_HELLO });
    }
    let (wire, trailing) = read::<WireHello>(body)?;
    let is_newer = wire.minor > PROTOCOL_MINOR;
    if trailing > 0 && !is_newer {
        return Err(CodecError::Trailing(trailing));
    }
    if wire.name.len() > MAX_NAME {
        return Err(CodecError::Malformed("the name is too long"));
    }
    Ok(Hello {
        minor: wire.minor,
        capabilities: wire.capabilities,
        name: wire.name,
        node: NodeId::unpack(wire.node)?,
        incarnation: Incarnation(wire.incarnation),
        connection_number: wire.connection_number,
    })
}

// The bodies of the election's messages.

/// Converts a type of the election to and from the wire type `F`. The election has no dependencies,
/// so its own types cannot derive serde.
trait Wire<F>: Sized {
    fn pack(&self) -> F;
    /// Converts a decoded value, and checks its range.
    fn unpack(wire: F) -> Result<Self, CodecError>;
}

/// The maximum length of a heartbeat's lists `heard_peers` and `usable_peers`. A node cannot have
/// links to more peers than this.
const MAX_NODES: usize = 256;
/// The maximum length of a heartbeat's lists `leaders`, `summaries` and `step_downs`.
const MAX_LEADER_ENTRIES: usize = 64;
/// The maximum number of names in `--members`.
const MAX_MEMBERS: usize = 64;

/// Declares a wire struct and its conversions. The fields stand in wire order, each with its wire
/// type. A field after `but` is not encoded in this struct, because it travels elsewhere in the
/// frame.
macro_rules! wire {
    ($(#[$doc:meta])* $wire:ident is $value:ident { $($field:ident: $type:ty),* $(,)? }
        $(but $($elsewhere:ident),+)?) => {
        $(#[$doc])*
        #[derive(Serialize, Deserialize)]
        struct $wire {
            $($field: $type),*
        }

        impl Wire<$wire> for $value {
            fn pack(&self) -> $wire {
                $wire { $($field: Wire::<$type>::pack(&self.$field)),* }
            }

            fn unpack(wire: $wire) -> Result<$value, CodecError> {
                Ok($value {
                    $($field: Wire::<$type>::unpack(wire.$field)?,)*
                    $($($elsewhere: None,)+)?
                })
            }
        }
    };
}

/// Declares the wire values of an enum without fields. 0 is never used.
macro_rules! tags {
    ($value:ident as $name:literal { $($variant:ident = $tag:literal),* $(,)? }) => {
        impl Wire<u8> for $value {
            fn pack(&self) -> u8 {
                match self { $($value::$variant => $tag),* }
            }

            fn unpack(tag: u8) -> Result<$value, CodecError> {
                match tag {
                    $($tag => Ok($value::$variant),)*
                    _ => Err(CodecError::UnknownTag { field: $name, tag }),
                }
            }
        }
    };
}

/// The start of the body of every election message: the sender and the sequence number.
#[derive(Serialize, Deserialize)]
struct WireHead {
    node: WireAddr,
    incarnation: u64,
    seq: u64,
}

wire!(
    WireHeartbeat is Heartbeat {
        epoch: u64,
        role: u8,
        start_age_ms: u64,
        stopping: bool,
        wants_reply: bool,
        witness: bool,
        priority: u32,
        failed_promotion: bool,
        redis: Option<WireAddr>,
        copy: Option<WireDataCopy>,
        redis_responsive: bool,
        following: Option<WireFollowedLeadership>,
        election_timestamp: Option<u64>,
        voted_for: Option<WireVotedFor>,
        surviving_master: Option<WireSurvivingMaster>,
        step_downs: BoundedList<WireStepDown, MAX_LEADER_ENTRIES>,
        leaders: BoundedList<WireKnownLeader, MAX_LEADER_ENTRIES>,
        summaries: BoundedList<WireLeaderSummary, MAX_LEADER_ENTRIES>,
        heard_peers: BoundedList<WireHeardPeer, MAX_NODES>,
        usable_peers: BoundedList<WireAddr, MAX_NODES>,
        pause: Option<WirePause>,
        reach: u16,
        wall_time: u64,
        version: WireVersion,
        problems: u32,
        supports_terms: bool,
        peers_support_terms: bool,
        term: Option<u64>,
        master_term: Option<u64>,
        summary_terms: BoundedList<Option<u64>, MAX_LEADER_ENTRIES>,
        membership: WireMembership,
        abstains: bool,
        sync: WireSyncState,
        place: WirePlace,
        pause_left_ms: Option<u32>,
        peer_timeout_ms: u32,
        handed_over: bool,
        backup_offer: Option<WireBackupOffer>,
        ranking: u8,
        peers_ranking: u8,
        summary_replid2s: BoundedList<Option<WireHexId>, MAX_LEADER_ENTRIES>,
        last_write: u64,
        handover: Option<WireSiteTakeover>,
        volume: Option<WireVolumeState>,
        data_set: Option<WireDataSetState>,
        counts_stored_copies: bool,
        started_from: Option<WirePosition>,
        awaits_second_copy: bool,
        history: Option<WireDataSetHistory>,
    }
);

wire!(WireDataSetHistory is DataSetHistory {
    lineage: WireHexId,
    restores: u8,
    origin: u8,
    since: Option<u64>,
    loss: Option<WireDataLoss>,
    keys: u64,
    replicated_term: u64,
    replicated_offset: u64,
    mode_lowered_at: Option<u64>,
});

tags!(DataOrigin as "origin" { Unknown = 1, Empty = 2, Adopted = 3, Backup = 4, Import = 5 });

wire!(WireDataLoss is DataLoss { at: u64, keys: u64, bytes: u64 });

wire!(WireDataSetState is DataSetState { writes: u8, held_back: Option<WireHexId> });

tags!(WriteLevel as "write level" { Unwritten = 1, Written = 2, Confirmed = 3 });

wire!(WireVolumeState is VolumeState {
    stored: Option<WireStoredRank>,
    recorded: bool,
    master_records: bool,
    announced: Option<WirePosition>,
    members: BoundedList<String, MAX_MEMBERS>,
    start_without: BoundedList<String, MAX_MEMBERS>,
});

wire!(WireStoredRank is StoredRank { epoch: u64, was_master: bool });

wire!(WirePosition is Position {
    lineage: WireHexId,
    replid: WireHexId,
    term: u64,
    offset: u64,
    epoch: u64,
});

wire!(WireBackupOffer is BackupOffer {
    searching: bool,
    started_at: Option<u64>,
    failed_loads: u32,
    has_other_hives: bool,
});

wire!(
    WireVoteRequest is VoteRequest {
        epoch: u64,
        election_timestamp: u64,
        copy: Option<WireDataCopy>,
        surviving_master: Option<WireSurvivingMaster>,
        ranks_by_term: bool,
        term: Option<u64>,
        ranking: u8,
    }
);

wire!(
    WireVote is Vote { epoch: u64, copy: Option<WireDataCopy>, term: Option<u64> }
);

/// The encoding of a [`VoteRefusal`]. `reason` selects which of the optional fields is set; the
/// others are `None`.
#[derive(Default, Serialize, Deserialize)]
struct WireVoteRefusal {
    epoch: u64,
    reason: u8,
    leader: Option<WireLeadership>,
    better_candidate: Option<WireAddr>,
    highest_epoch: Option<u64>,
    voted_for: Option<WireVotedFor>,
    surviving_master: Option<WireSurvivingMaster>,
}

wire!(
    WireVoteRequestWithdrawal is VoteRequestWithdrawal {
        epoch: u64,
        better_candidate: Option<WireAddr>,
    }
);

wire!(
    WireTransferLeadership is TransferLeadership {
        epoch: u64,
        previous: WireLeadership,
        master: WireMaster,
        lease_ms: Option<u32>,
    }
);

wire!(
    WireHold is Hold { epoch: u64, hold: bool }
);

wire!(
    WireHeld is Held { epoch: u64 }
);

wire!(
    WireSwitchoverRequest is SwitchoverRequest { epoch: u64, successor: Option<WireAddr> }
);

wire!(
    WireSwitchoverResponse is SwitchoverResponse { epoch: u64, result: u8, reason: String }
);

wire!(WireMarkerAck is MarkerAck {
    to: u64,
    epoch: u64,
    number: u64,
    required_copies: Option<u32>,
    lost_members: BoundedList<String, MAX_MEMBERS>,
});

wire!(WireVersion is Version { major: u16, minor: u16, patch: u16 });

wire!(WireReplicationInfo is ReplicationInfo {
    run_id: WireHexId,
    version: WireVersion,
    role: u8,
    loading: bool,
    loaded_bytes: u64,
    has_backlog: bool,
    offset: u64,
    keys: u64,
    dataset_bytes: u64,
    replid: WireHexId,
    replid2: WireHexId,
    second_offset: u64,
    upstream: Option<WireAddr>,
    link_up: bool,
    syncing: bool,
    replicas: u32,
});

wire!(WireDataCopy is DataCopy {
    info: WireReplicationInfo,
    state: u8,
    lineage: Option<WireHexId>,
    provisional_lineage: bool,
    offset: u64,
    in_sync: bool,
} but term, stored);

wire!(WireMaster is Master {
    addr: WireAddr,
    run_id: WireHexId,
    replid: WireHexId,
    lineage: WireHexId,
});

wire!(WireLeadership is Leadership {
    epoch: u64,
    leader: WireAddr,
    incarnation: u64,
    master: WireMaster,
});

wire!(WireFollowedLeadership is FollowedLeadership {
    leadership: WireLeadership,
    heard_ago_ms: Option<u32>,
    lease_ms: Option<u32>,
});

wire!(WireVotedFor is VotedFor { epoch: u64, candidate: WireAddr });

wire!(WireSurvivingMaster is SurvivingMaster {
    epoch: u64,
    master: WireMaster,
    offset: u64,
    dataset_bytes: u64,
    keys: u64,
});

wire!(WireStepDown is StepDown {
    epoch: u64,
    leader: WireAddr,
    incarnation: u64,
    successor: Option<WireAddr>,
});

wire!(WireKnownLeader is KnownLeader { leadership: WireLeadership, age_ms: u32 });

wire!(WireLeaderSummary is LeaderSummary {
    leadership: WireLeadership,
    rival: WireAddr,
    rival_incarnation: u64,
    rival_epoch: u64,
    lineage: WireHexId,
    dataset_bytes: u64,
    keys: u64,
    holders: u32,
    offset: u64,
    election_timestamp: u64,
} but term, replid2);

wire!(WireHeardPeer is HeardPeer { node: WireAddr, incarnation: u64, seq: u64 });

wire!(WireMembership is Membership {
    name: String,
    quorum: u32,
    members: BoundedList<WireMember, MAX_MEMBERS>,
});

wire!(WireSyncState is SyncState {
    replicas: u32,
    tolerated_losses: u32,
    required_copies: u32,
    copy: Option<u64>,
    stored_epoch: u64,
});

wire!(WirePlace is Place { pod: String, machine: String });

wire!(WireMember is Member { name: String, witness: bool });

wire!(WireSiteTakeover is SiteTakeover { lineage: WireHexId, counter: u64 });

wire!(WirePause is Pause { counter: u64, node: WireAddr, paused: bool });

tags!(NodeRole as "role" { Starting = 1, Follower = 2, Candidate = 3, Leader = 4 });
tags!(AdminResult as "verdict" { Done = 1, Conflict = 2, Ineligible = 3, Failed = 4 });
tags!(RedisRole as "redis role" { Master = 1, Replica = 2 });
tags!(CopyState as "copy state" { Empty = 1, Loading = 2, Complete = 3 });

const HAS_LEADER: u8 = 1;
const BETTER_CANDIDATE: u8 = 2;
const STALE_EPOCH: u8 = 3;
const ALREADY_VOTED: u8 = 4;
const SURVIVING_MASTER: u8 = 5;
const NOT_READY: u8 = 6;

impl Wire<WireVoteRefusal> for VoteRefusal {
    fn pack(&self) -> WireVoteRefusal {
        let mut wire = WireVoteRefusal { epoch: self.epoch.pack(), ..WireVoteRefusal::default() };
        match &self.reason {
            VoteRefusalReason::HasLeader(leader) => {
                wire.reason = HAS_LEADER;
                wire.leader = Some(leader.pack());
            }
            VoteRefusalReason::BetterCandidate(node) => {
                wire.reason = BETTER_CANDIDATE;
                wire.better_candidate = Some(node.pack());
            }
            VoteRefusalReason::StaleEpoch(highest) => {
                wire.reason = STALE_EPOCH;
                wire.highest_epoch = Some(highest.pack());
            }
            VoteRefusalReason::AlreadyVoted(voted_for) => {
                wire.reason = ALREADY_VOTED;
                wire.voted_for = Some(voted_for.pack());
            }
            VoteRefusalReason::SurvivingMaster(surviving_master) => {
                wire.reason = SURVIVING_MASTER;
                wire.surviving_master = Some(surviving_master.pack());
            }
            VoteRefusalReason::NotReady => wire.reason = NOT_READY,
        }
        wire
    }

    fn unpack(wire: WireVoteRefusal) -> Result<VoteRefusal, CodecError> {
        let epoch = Wire::unpack(wire.epoch)?;
        let reason = match (
            wire.reason,
            wire.leader,
            wire.better_candidate,
            wire.highest_epoch,
            wire.voted_for,
            wire.surviving_master,
        ) {
            (HAS_LEADER, Some(leader), None, None, None, None) => {
                VoteRefusalReason::HasLeader(Wire::unpack(leader)?)
            }
            (BETTER_CANDIDATE, None, Some(node), None, None, None) => {
                VoteRefusalReason::BetterCandidate(Wire::unpack(node)?)
            }
            (STALE_EPOCH, None, None, Some(highest), None, None) => {
                VoteRefusalReason::StaleEpoch(Wire::unpack(highest)?)
            }
            (ALREADY_VOTED, None, None, None, Some(voted_for), None) => {
                VoteRefusalReason::AlreadyVoted(Wire::unpack(voted_for)?)
            }
            (SURVIVING_MASTER, None, None, None, None, Some(surviving_master)) => {
                VoteRefusalReason::SurvivingMaster(Wire::unpack(surviving_master)?)
            }
            (NOT_READY, None, None, None, None, None) => VoteRefusalReason::NotReady,
            (HAS_LEADER..=NOT_READY, ..) => {
                return Err(CodecError::Malformed("a denial's fields do not fit its reason"));
            }
            (tag, ..) => return Err(CodecError::UnknownTag { field: "denial reason", tag }),
        };
        Ok(VoteRefusal { epoch, reason })
    }
}

// The simple types within bodies.

/// A list with at most `N` entries. Decoding refuses a longer one before allocating memory, and
/// encoding omits further entries.
struct BoundedList<F, const N: usize>(Vec<F>);

/// An IP address as 16 bytes (IPv4-mapped IPv6) and a port.
#[derive(Serialize, Deserialize)]
struct WireAddr {
    ip: u128,
    port: u16,
}

/// A replication id or run id of 20 bytes. Three big-endian numbers give the same bytes as twenty
/// single ones, and are faster with serde.
#[derive(Serialize, Deserialize)]
struct WireHexId(u64, u64, u32);

impl Wire<u64> for Epoch {
    fn pack(&self) -> u64 {
        self.0
    }

    fn unpack(wire: u64) -> Result<Epoch, CodecError> {
        if wire > Epoch::MAX.0 { Err(CodecError::EpochTooHigh(wire)) } else { Ok(Epoch(wire)) }
    }
}

/// The field `lost_until`, in which the epoch 0 stands for an unknown one.
impl Wire<Option<u64>> for CopyCount {
    fn pack(&self) -> Option<u64> {
        match self {
            CopyCount::Counts => None,
            CopyCount::Lost => Some(0),
            CopyCount::LostUntil(epoch) => Some(epoch.pack()),
        }
    }

    fn unpack(wire: Option<u64>) -> Result<Self, CodecError> {
        Ok(match wire {
            None => CopyCount::Counts,
            Some(0) => CopyCount::Lost,
            Some(epoch) => CopyCount::LostUntil(Epoch::unpack(epoch)?),
        })
    }
}

impl Wire<u64> for Term {
    fn pack(&self) -> u64 {
        self.to_number()
    }

    fn unpack(wire: u64) -> Result<Term, CodecError> {
        Ok(Term::from_number(wire))
    }
}

impl Wire<WireHexId> for HexId {
    fn pack(&self) -> WireHexId {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t] = self.0;
        WireHexId(
            u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            u64::from_be_bytes([i, j, k, l, m, n, o, p]),
            u32::from_be_bytes([q, r, s, t]),
        )
    }

    fn unpack(wire: WireHexId) -> Result<HexId, CodecError> {
        let mut id = [0; 20];
        id[..8].copy_from_slice(&wire.0.to_be_bytes());
        id[8..16].copy_from_slice(&wire.1.to_be_bytes());
        id[16..].copy_from_slice(&wire.2.to_be_bytes());
        Ok(HexId(id))
    }
}

fn pack_addr(ip: IpAddr, port: u16) -> WireAddr {
    let ip = match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    WireAddr { ip: ip.to_bits(), port }
}

fn unpack_ip(wire: &WireAddr) -> IpAddr {
    IpAddr::V6(Ipv6Addr::from_bits(wire.ip)).to_canonical()
}

impl Wire<WireAddr> for NodeId {
    fn pack(&self) -> WireAddr {
        pack_addr(self.ip, self.port)
    }

    fn unpack(wire: WireAddr) -> Result<NodeId, CodecError> {
        Ok(NodeId::new(unpack_ip(&wire), wire.port))
    }
}

impl Wire<WireAddr> for RedisAddr {
    fn pack(&self) -> WireAddr {
        pack_addr(self.ip, self.port)
    }

    fn unpack(wire: WireAddr) -> Result<RedisAddr, CodecError> {
        Ok(RedisAddr::new(unpack_ip(&wire), wire.port))
    }
}

/// Implements [`Wire`] for values that are encoded as they are, and for newtypes around a number.
macro_rules! wire_as_is {
    ($($type:ty),*) => {
        $(impl Wire<$type> for $type {
            fn pack(&self) -> $type {
                *self
            }

            fn unpack(wire: $type) -> Result<$type, CodecError> {
                Ok(wire)
            }
        })*
    };
    ($($wrapper:ident),* of $type:ty) => {
        $(impl Wire<$type> for $wrapper {
            fn pack(&self) -> $type {
                self.0
            }

            fn unpack(wire: $type) -> Result<$wrapper, CodecError> {
                Ok($wrapper(wire))
            }
        })*
    };
}

wire_as_is!(bool, u8, u16, u32, u64);
wire_as_is!(Incarnation, WallTime of u64);
wire_as_is!(NodeProblems of u32);

/// The maximum length of a text in a frame, in bytes. A longer one is cut when it is encoded.
const MAX_TEXT: usize = 255;

impl Wire<String> for String {
    fn pack(&self) -> String {
        let mut end = self.len().min(MAX_TEXT);
        while !self.is_char_boundary(end) {
            end -= 1;
        }
        self.get(..end).unwrap_or_default().to_owned()
    }

    fn unpack(wire: String) -> Result<String, CodecError> {
        if wire.len() > MAX_TEXT {
            return Err(CodecError::Malformed("a text is too long"));
        }
        Ok(wire)
    }
}

impl<T: Wire<F>, F> Wire<Option<F>> for Option<T> {
    fn pack(&self) -> Option<F> {
        self.as_ref().map(T::pack)
    }

    fn unpack(wire: Option<F>) -> Result<Option<T>, CodecError> {
        wire.map(T::unpack).transpose()
    }
}

/// Implements [`Wire`] for smart pointers, which are encoded like their value.
macro_rules! wire_pointer {
    ($($pointer:ident),*) => {
        $(impl<T: Wire<F>, F> Wire<F> for $pointer<T> {
            fn pack(&self) -> F {
                T::pack(self)
            }

            fn unpack(wire: F) -> Result<$pointer<T>, CodecError> {
                T::unpack(wire).map($pointer::new)
            }
        })*
    };
}

wire_pointer!(Arc, Box);

impl<T: Wire<F>, F, const N: usize> Wire<BoundedList<F, N>> for Vec<T> {
    fn pack(&self) -> BoundedList<F, N> {
        BoundedList(self.iter().take(N).map(T::pack).collect())
    }

    fn unpack(wire: BoundedList<F, N>) -> Result<Vec<T>, CodecError> {
        wire.0.into_iter().map(T::unpack).collect()
    }
}

impl<F: Serialize, const N: usize> Serialize for BoundedList<F, N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&self.0)
    }
}

impl<'de, F: Deserialize<'de>, const N: usize> Deserialize<'de> for BoundedList<F, N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BoundedListVisitor<F, const N: usize>(PhantomData<F>);

        impl<'de, F: Deserialize<'de>, const N: usize> Visitor<'de> for BoundedListVisitor<F, N> {
            type Value = BoundedList<F, N>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "at most {N} entries")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
                // bincode reads the length of a list before its entries, so the hint is exact.
                let len = seq.size_hint().unwrap_or(usize::MAX);
                if len > N {
                    return Err(de::Error::invalid_length(len, &self));
                }
                let mut entries = Vec::with_capacity(len);
                while let Some(entry) = seq.next_element()? {
                    entries.push(entry);
                }
                Ok(BoundedList(entries))
            }
        }

        deserializer.deserialize_seq(BoundedListVisitor(PhantomData))
    }
}
