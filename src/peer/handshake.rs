//! The handshake: with a secret its proof, then the hello, each in both directions. The initiator
//! sends first.

use std::io;

use bytes::BytesMut;
use hive_secrets::{Secret, Secrets};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::codec::{CodecError, HEADER_LEN, Header, Hello, MAX_HELLO, SEAL_LEN, encode_seal, kind};
use crate::hub::Hub;
use crate::seal::{LENGTH_LEN, Sealed, TAG_LEN};
use crate::{codec, seal};

/// Maximum length of the record of a hello, in bytes.
const MAX_HELLO_RECORD: usize = HEADER_LEN + MAX_HELLO + TAG_LEN;

/// The hello of a node with the same name and major version, and with the same secret if this node has any.
pub(super) type Greeting = (Hello, Option<Sealed>);

/// Why there is no link to the other side.
pub(super) enum Refused {
    /// The connection broke or was closed before a complete hello arrived.
    Gone(io::Error),
    /// This node itself.
    Myself,
    /// A node of a hive with another name.
    OtherName(String),
    /// Not a node of this major version.
    Malformed(CodecError),
    /// It has a secret, and this node has none.
    HasSecret,
    /// This node has a secret, and it has none.
    NoSecret,
    /// It has another secret, another name, or another major version.
    WrongSecret,
    /// It cannot continue the handshake that it began: a replay.
    Forged,
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Refused {
        Refused::Gone(error)
    }
}

impl From<CodecError> for Refused {
    fn from(error: CodecError) -> Refused {
        Refused::Malformed(error)
    }
}

/// The initiator: sends first, then receives.
pub(super) async fn dialled(
    hub: &Hub,
    stream: &mut TcpStream,
    dial: u64,
) -> Result<Greeting, Refused> {
    let sealed = match hub.settings.keyring.secrets().first() {
        None => None,
        Some(secret) => Some(prove(hub, stream, secret).await?),
    };
    say_hello(hub, stream, sealed.as_ref(), dial).await?;
    let hello = match &sealed {
        None => {
            let header = read_header(stream).await?;
            plain_hello(stream, header).await?
        }
        Some(sealed) => sealed_hello(stream, sealed).await?,
    };
    judge(hub, hello, sealed)
}

/// The responder: receives first, then answers every other side that uses this protocol, so that it
/// can report the difference. A node with a secret only answers after the proof.
pub(super) async fn accepted(hub: &Hub, stream: &mut TcpStream) -> Result<Greeting, Refused> {
    let header = read_header(stream).await?;
    let secrets = hub.settings.keyring.secrets();
    let (sealed, hello) = if secrets.is_empty() {
        (None, plain_hello(stream, header).await)
    } else {
        let sealed = check(hub, stream, header, &secrets).await?;
        let hello = sealed_hello(stream, &sealed).await;
        (Some(sealed), hello)
    };
    if matches!(hello, Ok(_) | Err(Refused::Malformed(CodecError::Version(_)))) {
        say_hello(hub, stream, sealed.as_ref(), 0).await?;
    }
    judge(hub, hello?, sealed)
}

fn judge(hub: &Hub, hello: Hello, sealed: Option<Sealed>) -> Result<Greeting, Refused> {
    if hello.name != hub.settings.name {
        return Err(Refused::OtherName(hello.name));
    }
    if hello.incarnation == hub.settings.incarnation {
        return Err(Refused::Myself);
    }
    Ok((hello, sealed))
}

/// The initiator's side of the Noise handshake, with the secret in use.
async fn prove(hub: &Hub, stream: &mut TcpStream, secret: &Secret) -> Result<Sealed, Refused> {
    let (opening, first) = seal::open(&hub.settings.name, secret)
        .map_err(|error| io::Error::other(error.to_string()))?;
    stream.write_all(&encode_seal(kind::SEAL, &first)).await?;
    let header = read_header(stream).await?;
    let answer = read_seal(stream, header, kind::SEALED).await?;
    opening.finish(&answer).ok_or(Refused::WrongSecret)
}

/// The responder's side, with any accepted secret.
async fn check(
    hub: &Hub,
    stream: &mut TcpStream,
    header: Result<Header, CodecError>,
    secrets: &Secrets,
) -> Result<Sealed, Refused> {
    let first = read_seal(stream, header, kind::SEAL).await?;
    let found = seal::answer(&hub.settings.name, secrets, &first);
    let (sealed, answer) = found.ok_or(Refused::WrongSecret)?;
    stream.write_all(&encode_seal(kind::SEALED, &answer)).await?;
    Ok(sealed)
}

async fn say_hello(
    hub: &Hub,
    stream: &mut TcpStream,
    sealed: Option<&Sealed>,
    dial: u64,
) -> io::Result<()> {
    let hello = codec::encode_hello(&hub.hello(dial));
    let Some(sealed) = sealed else {
        return stream.write_all(&hello).await;
    };
    let mut record = Vec::with_capacity(LENGTH_LEN + MAX_HELLO_RECORD);
    sealed.seal.pack(&hello, &mut record).map_err(io::Error::other)?;
    stream.write_all(&record).await
}

async fn read_header(stream: &mut TcpStream) -> io::Result<Result<Header, CodecError>> {
    let mut bytes = [0; HEADER_LEN];
    stream.read_exact(&mut bytes).await?;
    Ok(Header::parse(&bytes))
}

/// Reads the rest of a frame of the Noise handshake.
async fn read_seal(
    stream: &mut TcpStream,
    header: Result<Header, CodecError>,
    wanted: u8,
) -> Result<[u8; SEAL_LEN], Refused> {
    match header? {
        Header { kind, len: SEAL_LEN } if kind == wanted => {
            let mut body = [0; SEAL_LEN];
            stream.read_exact(&mut body).await?;
            Ok(body)
        }
        Header { kind: kind::HELLO, .. } => Err(Refused::NoSecret),
        header if header.kind == wanted => Err(CodecError::Truncated.into()),
        header => Err(CodecError::Kind(header.kind).into()),
    }
}

/// Reads the rest of an unencrypted hello.
async fn plain_hello(
    stream: &mut TcpStream,
    header: Result<Header, CodecError>,
) -> Result<Hello, Refused> {
    match header? {
        Header { kind: kind::HELLO, len } => {
            let mut body = [0; MAX_HELLO];
            let body = body.get_mut(..len).ok_or(CodecError::TooLong { len, max: MAX_HELLO })?;
            stream.read_exact(body).await?;
            Ok(codec::decode_hello(body)?)
        }
        Header { kind: kind::SEAL, .. } => Err(Refused::HasSecret),
        header => Err(CodecError::Kind(header.kind).into()),
    }
}

/// Reads a record that contains exactly a hello.
async fn sealed_hello(stream: &mut TcpStream, sealed: &Sealed) -> Result<Hello, Refused> {
    let mut length = [0; LENGTH_LEN];
    stream.read_exact(&mut length).await?;
    let mut record = [0; MAX_HELLO_RECORD];
    let length = usize::from(u16::from_be_bytes(length));
    let record = record.get_mut(..length).ok_or(Refused::Forged)?;
    stream.read_exact(record).await?;
    let mut frame = BytesMut::new();
    sealed.seal.unpack(record, &mut frame).map_err(|_| Refused::Forged)?;
    match codec::split(&frame)? {
        (Header { kind: kind::HELLO, .. }, body) => Ok(codec::decode_hello(body)?),
        (header, _) => Err(CodecError::Kind(header.kind).into()),
    }
}
