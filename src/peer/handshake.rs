//! The handshake: with a secret its proof, then the hello, each in both directions. The initiator
//! sends first.

use std::io;

use bytes::BytesMut;
use hive_secrets::{Secret, Secrets};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::codec::{
    CodecError, FrameHeader, HEADER_LEN, Hello, MAX_HELLO, NOISE_MESSAGE_LEN, encode_noise_frame,
    kind,
};
use crate::hub::PeerTransport;
use crate::seal::{NoiseSession, RECORD_HEADER_LEN, TAG_LEN};
use crate::{codec, seal};

/// Maximum length of the record of a hello, in bytes.
const MAX_HELLO_RECORD: usize = HEADER_LEN + MAX_HELLO + TAG_LEN;

/// The hello of a node with the same name and major version, and with the same secret if this node has any.
pub(super) type CompletedHandshake = (Hello, Option<NoiseSession>);

/// Why there is no link to the other side.
pub(super) enum HandshakeError {
    /// The connection broke or was closed before a complete hello arrived.
    Disconnected(io::Error),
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

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> HandshakeError {
        HandshakeError::Disconnected(error)
    }
}

impl From<CodecError> for HandshakeError {
    fn from(error: CodecError) -> HandshakeError {
        HandshakeError::Malformed(error)
    }
}

/// The initiator: sends first, then receives.
pub(super) async fn initiate_handshake(
    transport: &PeerTransport,
    stream: &mut TcpStream,
    connection_number: u64,
) -> Result<CompletedHandshake, HandshakeError> {
    let session = match transport.settings.keyring.secrets().first() {
        None => None,
        Some(secret) => Some(initiate_noise(transport, stream, secret).await?),
    };
    send_hello(transport, stream, session.as_ref(), connection_number).await?;
    let hello = match &session {
        None => {
            let header = read_header(stream).await?;
            read_plain_hello(stream, header).await?
        }
        Some(session) => read_encrypted_hello(stream, session).await?,
    };
    validate_hello(transport, hello, session)
}

/// The responder: receives first, then answers every other side that uses this protocol, so that it
/// can report the difference. A node with a secret only answers after the proof.
pub(super) async fn respond_to_handshake(
    transport: &PeerTransport,
    stream: &mut TcpStream,
) -> Result<CompletedHandshake, HandshakeError> {
    let header = read_header(stream).await?;
    let secrets = transport.settings.keyring.secrets();
    let (session, hello) = if secrets.is_empty() {
        (None, read_plain_hello(stream, header).await)
    } else {
        let session = respond_to_noise(transport, stream, header, &secrets).await?;
        let hello = read_encrypted_hello(stream, &session).await;
        (Some(session), hello)
    };
    if matches!(hello, Ok(_) | Err(HandshakeError::Malformed(CodecError::Version(_)))) {
        send_hello(transport, stream, session.as_ref(), 0).await?;
    }
    validate_hello(transport, hello?, session)
}

fn validate_hello(
    transport: &PeerTransport,
    hello: Hello,
    session: Option<NoiseSession>,
) -> Result<CompletedHandshake, HandshakeError> {
    if hello.name != transport.settings.name {
        return Err(HandshakeError::OtherName(hello.name));
    }
    if hello.incarnation == transport.settings.incarnation {
        return Err(HandshakeError::Myself);
    }
    Ok((hello, session))
}

/// The initiator's side of the Noise handshake, with the secret in use.
async fn initiate_noise(
    transport: &PeerTransport,
    stream: &mut TcpStream,
    secret: &Secret,
) -> Result<NoiseSession, HandshakeError> {
    let (initiator, init) = seal::start_noise(&transport.settings.name, secret)
        .map_err(|error| io::Error::other(error.to_string()))?;
    stream.write_all(&encode_noise_frame(kind::NOISE_INIT, &init)).await?;
    let header = read_header(stream).await?;
    let response = read_noise_message(stream, header, kind::NOISE_RESPONSE).await?;
    initiator.finish(&response).ok_or(HandshakeError::WrongSecret)
}

/// The responder's side, with any accepted secret.
async fn respond_to_noise(
    transport: &PeerTransport,
    stream: &mut TcpStream,
    header: Result<FrameHeader, CodecError>,
    secrets: &Secrets,
) -> Result<NoiseSession, HandshakeError> {
    let init = read_noise_message(stream, header, kind::NOISE_INIT).await?;
    let accepted = seal::accept_noise(&transport.settings.name, secrets, &init);
    let (session, response) = accepted.ok_or(HandshakeError::WrongSecret)?;
    stream.write_all(&encode_noise_frame(kind::NOISE_RESPONSE, &response)).await?;
    Ok(session)
}

async fn send_hello(
    transport: &PeerTransport,
    stream: &mut TcpStream,
    session: Option<&NoiseSession>,
    connection_number: u64,
) -> io::Result<()> {
    let hello = codec::encode_hello(&transport.hello(connection_number));
    let Some(session) = session else {
        return stream.write_all(&hello).await;
    };
    let mut record = Vec::with_capacity(RECORD_HEADER_LEN + MAX_HELLO_RECORD);
    session.cipher.encrypt(&hello, &mut record).map_err(io::Error::other)?;
    stream.write_all(&record).await
}

async fn read_header(stream: &mut TcpStream) -> io::Result<Result<FrameHeader, CodecError>> {
    let mut bytes = [0; HEADER_LEN];
    stream.read_exact(&mut bytes).await?;
    Ok(FrameHeader::parse(&bytes))
}

/// Reads the rest of a frame of the Noise handshake.
async fn read_noise_message(
    stream: &mut TcpStream,
    header: Result<FrameHeader, CodecError>,
    expected_kind: u8,
) -> Result<[u8; NOISE_MESSAGE_LEN], HandshakeError> {
    match header? {
        FrameHeader { kind, len: NOISE_MESSAGE_LEN } if kind == expected_kind => {
            let mut body = [0; NOISE_MESSAGE_LEN];
            stream.read_exact(&mut body).await?;
            Ok(body)
        }
        FrameHeader { kind: kind::HELLO, .. } => Err(HandshakeError::NoSecret),
        header if header.kind == expected_kind => Err(CodecError::Truncated.into()),
        header => Err(CodecError::Kind(header.kind).into()),
    }
}

/// Reads the rest of an unencrypted hello.
async fn read_plain_hello(
    stream: &mut TcpStream,
    header: Result<FrameHeader, CodecError>,
) -> Result<Hello, HandshakeError> {
    match header? {
        FrameHeader { kind: kind::HELLO, len } => {
            let mut body = [0; MAX_HELLO];
            let body = body.get_mut(..len).ok_or(CodecError::TooLong { len, max: MAX_HELLO })?;
            stream.read_exact(body).await?;
            Ok(codec::decode_hello(body)?)
        }
        FrameHeader { kind: kind::NOISE_INIT, .. } => Err(HandshakeError::HasSecret),
        header => Err(CodecError::Kind(header.kind).into()),
    }
}

/// Reads a record that contains exactly a hello.
async fn read_encrypted_hello(
    stream: &mut TcpStream,
    session: &NoiseSession,
) -> Result<Hello, HandshakeError> {
    let mut length = [0; RECORD_HEADER_LEN];
    stream.read_exact(&mut length).await?;
    let mut record = [0; MAX_HELLO_RECORD];
    let length = usize::from(u16::from_be_bytes(length));
    let record = record.get_mut(..length).ok_or(HandshakeError::Forged)?;
    stream.read_exact(record).await?;
    let mut frame = BytesMut::new();
    session.cipher.decrypt_record(record, &mut frame).map_err(|_| HandshakeError::Forged)?;
    match codec::split_frame(&frame)? {
        (FrameHeader { kind: kind::HELLO, .. }, body) => Ok(codec::decode_hello(body)?),
        (header, _) => Err(CodecError::Kind(header.kind).into()),
    }
}
