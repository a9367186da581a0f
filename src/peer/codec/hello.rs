//! The hello, with which both sides of a connection begin.

use bytes::Bytes;
use hive_election::types::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use super::{CodecError, MAX_HELLO, MAX_NAME, MINOR, kind, read, write};
use crate::form::{Wire, WireAddr};

/// Identifies the sender: the first frame in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's [`MINOR`].
    pub minor: u16,
    /// Abilities of the sender, one bit each. None is defined yet, and unknown bits are ignored.
    pub abilities: u32,
    /// The name of its hive; at most [`MAX_NAME`] bytes.
    pub name: String,
    /// Its address.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// From the initiator: the number of this connection, from 1. From the responder: 0.
    pub dial: u64,
}

#[derive(Serialize, Deserialize)]
struct WireHello {
    minor: u16,
    abilities: u32,
    name: String,
    node: WireAddr,
    incarnation: u64,
    dial: u64,
}

/// Encodes a hello with its header. A name that is too long is shortened, and then matches no hive.
pub fn encode_hello(hello: &Hello) -> Bytes {
    let name = hello.name.get(..hello.name.len().min(MAX_NAME)).unwrap_or_default();
    let form = WireHello {
        minor: hello.minor,
        abilities: hello.abilities,
        name: name.to_owned(),
        node: hello.node.pack(),
        incarnation: hello.incarnation.0,
        dial: hello.dial,
    };
    write(kind::HELLO, 128, &form)
}

/// Decodes the body of a hello.
///
/// # Errors
/// Any [`CodecError`]; the connection must be closed.
pub fn decode_hello(body: &[u8]) -> Result<Hello, CodecError> {
    if body.len() > MAX_HELLO {
        return Err(CodecError::TooLong { len: body.len(), max: MAX_HELLO });
    }
    let (form, rest) = read::<WireHello>(body)?;
    let newer = form.minor > MINOR;
    if rest > 0 && !newer {
        return Err(CodecError::Trailing(rest));
    }
    if form.name.len() > MAX_NAME {
        return Err(CodecError::Malformed("the name is too long"));
    }
    Ok(Hello {
        minor: form.minor,
        abilities: form.abilities,
        name: form.name,
        node: NodeId::unpack(form.node)?,
        incarnation: Incarnation(form.incarnation),
        dial: form.dial,
    })
}
