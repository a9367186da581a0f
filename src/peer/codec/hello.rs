//! The hello, with which both sides of a connection begin.

use bytes::Bytes;
use hive_election::types::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use super::{CodecError, MAX_HELLO, MAX_NAME, PROTOCOL_MINOR, kind, read, write};
use crate::form::{Wire, WireAddr};

/// Identifies the sender: the first frame in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's [`PROTOCOL_MINOR`].
    pub minor: u16,
    /// Abilities of the sender, one bit each. None is defined yet, and unknown bits are ignored.
    pub capabilities: u32,
    /// The name of its hive; at most [`MAX_NAME`] bytes.
    pub name: String,
    /// Its address.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// From the initiator: the number of this connection, from 1. From the responder: 0.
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

/// Decodes the body of a hello.
///
/// # Errors
/// Any [`CodecError`]; the connection must be closed.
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
