//! The peer port.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::LazyLock;
use std::time::Duration;

use decoder::Decoded;
use hive_election::{Incarnation, NodeId};
use hive_peer::codec::{FrameHeader, HEADER_LEN, MAX_BODY, PROTOCOL_MINOR};
use hive_peer::{PeerLinks, PeerSettings, codec, start};
use hive_secrets::{Keyring, Secrets};
use tokio::sync::mpsc;

use super::{exchange, spawn_forever};
use crate::decoder;

/// The sender's minor version in one byte, then frames as a link reads them; then all of it once more
/// as one frame of the right length. What is read can be written again, this version has one form for
/// everything, and a second decoder finds the same.
pub fn frames(input: &[u8]) {
    let Some((minor, rest)) = input.split_first() else { return };
    let minor = u16::from(*minor);
    let mut offset = 0;
    while let Some(length) = check_frame(rest.get(offset..).unwrap_or_default(), minor) {
        offset += length;
    }
    let mut single_frame = rest.to_vec();
    if let Some(length_field) = single_frame.get_mut(4..HEADER_LEN) {
        length_field.copy_from_slice(&((rest.len() - HEADER_LEN) as u32).to_be_bytes());
        check_frame(&single_frame, minor);
    }
}

/// The length of the frame that this begins with.
fn check_frame(bytes: &[u8], minor: u16) -> Option<usize> {
    let (head, rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
    let header = FrameHeader::parse(head).ok()?;
    assert!(header.len <= MAX_BODY);
    let body = rest.get(..header.len)?;
    let frame_bytes = bytes.get(..HEADER_LEN + header.len)?;
    assert_decoders_agree(frame_bytes, body);
    if let Ok(Some(frame)) = codec::decode_body(header.kind, body, minor) {
        let written = codec::encode(&frame);
        assert!(minor != PROTOCOL_MINOR || written == frame_bytes, "two forms of the same");
        assert_eq!(codec::decode_frame(&written), Ok(frame));
    }
    Some(frame_bytes.len())
}

fn assert_decoders_agree(frame_bytes: &[u8], body: &[u8]) {
    let reference = decoder::decode(frame_bytes).ok().map(|(decoded, _)| decoded);
    let actual = match &reference {
        Some(Decoded::Hello(_)) => codec::decode_hello(body).ok().map(Decoded::Hello),
        _ => codec::decode_frame(frame_bytes).ok().map(|frame| Decoded::Frame(Box::new(frame))),
    };
    assert_eq!(actual, reference);
}

/// A hive that nobody belongs to, and where it listens.
struct FuzzedPeer {
    _peers: PeerLinks,
    addr: SocketAddr,
}

impl FuzzedPeer {
    fn start() -> FuzzedPeer {
        spawn_forever(|| async {
            loop {
                let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
                let addr = free.local_addr().expect("bound");
                drop(free);
                let (sender, mut inputs) = mpsc::channel(64);
                // Somebody else may have been given the port: then another one.
                if let Ok(peers) = start(peer_settings(addr), sender).await {
                    tokio::spawn(async move { while inputs.recv().await.is_some() {} });
                    return FuzzedPeer { _peers: peers, addr };
                }
            }
        })
    }
}

fn peer_settings(addr: SocketAddr) -> PeerSettings {
    PeerSettings {
        me: NodeId::new(addr.ip(), addr.port()),
        incarnation: Incarnation(1),
        name: "fuzzed".to_owned(),
        bind: addr.ip(),
        heartbeat: Duration::from_millis(200),
        peer_timeout: Duration::from_secs(1),
        keyring: Keyring::fixed(Secrets::default()),
    }
}

/// Everything that somebody may say who connects: it is answered by a hello at most, and the
/// connection is closed at the latest when nothing more can come.
pub fn handshake(input: &[u8]) {
    static PEER: LazyLock<FuzzedPeer> = LazyLock::new(FuzzedPeer::start);
    let reply = exchange(PEER.addr, input);
    assert!(reply.len() <= HEADER_LEN + codec::MAX_HELLO, "{} bytes", reply.len());
    let Some((head, body)) = reply.split_first_chunk() else { return };
    let header = FrameHeader::parse(head).expect("the header of a hello");
    assert_eq!((header.kind, header.len), (codec::kind::HELLO, body.len()));
    assert_eq!(codec::decode_hello(body).expect("a hello").name, "fuzzed");
}
