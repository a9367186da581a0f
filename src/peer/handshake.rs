//! The handshake of a new connection. If the hive has a secret, both sides first prove it. Then
//! each side sends a hello that identifies it. The node that dialled always sends first.
//!
//! The proof is the Noise handshake NNpsk0, with a pre-shared key that is derived from the secret.
//! It also yields the keys for the records of the link. It carries no data, because its first
//! message can be replayed. The Noise library does not wipe its copies of keys: those of a
//! handshake exist for a second, and those of a link as long as the link.

use std::io;
use std::sync::Mutex;

use bytes::BytesMut;
use hive_secrets::{Secret, Secrets};
use snow::{Builder, HandshakeState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::codec::{
    self, CodecError, FrameHeader, HEADER_LEN, Hello, MAX_HELLO, NOISE_MESSAGE_LEN, PROTOCOL_MAJOR,
    PROTOCOL_MINOR, encode_noise_frame, kind,
};
use crate::link::{NoiseCipher, NoiseSession, RECORD_HEADER_LEN, TAG_LEN};
use crate::settings::PeerSettings;

/// The maximum length of the encrypted record that carries a hello.
const MAX_HELLO_RECORD: usize = HEADER_LEN + MAX_HELLO + TAG_LEN;
const NOISE_PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
const NOISE_PROLOGUE: &[u8] = b"redis-hive peer";

/// The hello of a peer of the same hive and major version, and the encrypted session if the hive
/// has a secret.
pub(crate) type CompletedHandshake = (Hello, Option<NoiseSession>);

/// Why the other side of a connection does not become a peer.
pub(crate) enum HandshakeError {
    /// The connection broke or was closed before a complete hello arrived.
    Disconnected(io::Error),
    /// This node has dialled its own address.
    Myself,
    /// The other side belongs to a hive with this name.
    OtherName(String),
    /// The other side is not a node, or speaks another major version.
    Malformed(CodecError),
    /// The other side has a secret, and this node has none.
    HasSecret,
    /// This node has a secret, and the other side has none.
    NoSecret,
    /// The other side did not prove that it knows the secret. A different hive name or major
    /// version causes the same failure.
    WrongSecret,
    /// The other side sent a valid first Noise message, but its hello cannot be decrypted. It
    /// probably replays a recorded handshake without knowing the secret.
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

/// The handshake of the node that dialled, which sends first.
pub(crate) async fn initiate_handshake(
    settings: &PeerSettings,
    stream: &mut TcpStream,
    connection_number: u64,
) -> Result<CompletedHandshake, HandshakeError> {
    let session = match settings.keyring.secrets().first() {
        None => None,
        Some(secret) => Some(initiate_noise(settings, stream, secret).await?),
    };
    send_hello(settings, stream, session.as_ref(), connection_number).await?;
    let hello = match &session {
        None => {
            let header = read_header(stream).await?;
            read_plain_hello(stream, header).await?
        }
        Some(session) => read_encrypted_hello(stream, session).await?,
    };
    validate_hello(settings, hello, session)
}

/// The handshake of the node that accepted the connection. It answers even a hello with another
/// hive name or major version, so that the other side can report the difference. If the hive has a
/// secret, nothing is sent until the other side has shown that it knows the secret.
pub(crate) async fn respond_to_handshake(
    settings: &PeerSettings,
    stream: &mut TcpStream,
) -> Result<CompletedHandshake, HandshakeError> {
    let header = read_header(stream).await?;
    let secrets = settings.keyring.secrets();
    let (session, hello) = if secrets.is_empty() {
        (None, read_plain_hello(stream, header).await)
    } else {
        let session = respond_to_noise(settings, stream, header, &secrets).await?;
        let hello = read_encrypted_hello(stream, &session).await;
        (Some(session), hello)
    };
    if matches!(hello, Ok(_) | Err(HandshakeError::Malformed(CodecError::Version(_)))) {
        send_hello(settings, stream, session.as_ref(), 0).await?;
    }
    validate_hello(settings, hello?, session)
}

fn validate_hello(
    settings: &PeerSettings,
    hello: Hello,
    session: Option<NoiseSession>,
) -> Result<CompletedHandshake, HandshakeError> {
    if hello.name != settings.name {
        return Err(HandshakeError::OtherName(hello.name));
    }
    if hello.incarnation == settings.incarnation {
        return Err(HandshakeError::Myself);
    }
    Ok((hello, session))
}

async fn send_hello(
    settings: &PeerSettings,
    stream: &mut TcpStream,
    session: Option<&NoiseSession>,
    connection_number: u64,
) -> io::Result<()> {
    let hello = codec::encode_hello(&Hello {
        minor: PROTOCOL_MINOR,
        capabilities: 0,
        name: settings.name.clone(),
        node: settings.me,
        incarnation: settings.incarnation,
        connection_number,
    });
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

/// Reads the body of an unencrypted hello, whose header was already read.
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

/// Reads an encrypted record, which must contain exactly one hello.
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

/// Runs the Noise handshake as the node that dialled, using `secret`.
async fn initiate_noise(
    settings: &PeerSettings,
    stream: &mut TcpStream,
    secret: &Secret,
) -> Result<NoiseSession, HandshakeError> {
    let (initiator, init) =
        start_noise(&settings.name, secret).map_err(|error| io::Error::other(error.to_string()))?;
    stream.write_all(&encode_noise_frame(kind::NOISE_INIT, &init)).await?;
    let header = read_header(stream).await?;
    let response = read_noise_message(stream, header, kind::NOISE_RESPONSE).await?;
    initiator.finish(&response).ok_or(HandshakeError::WrongSecret)
}

/// Runs the Noise handshake as the node that accepted. The other side may use any of `secrets`.
async fn respond_to_noise(
    settings: &PeerSettings,
    stream: &mut TcpStream,
    header: Result<FrameHeader, CodecError>,
    secrets: &Secrets,
) -> Result<NoiseSession, HandshakeError> {
    let init = read_noise_message(stream, header, kind::NOISE_INIT).await?;
    let accepted = accept_noise(&settings.name, secrets, &init);
    let (session, response) = accepted.ok_or(HandshakeError::WrongSecret)?;
    stream.write_all(&encode_noise_frame(kind::NOISE_RESPONSE, &response)).await?;
    Ok(session)
}

/// Reads the body of a frame of the Noise handshake, whose header was already read.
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

/// The initiator's state between its first message and the response.
struct NoiseInitiator {
    noise: HandshakeState,
    secret: Secret,
}

impl NoiseInitiator {
    /// Completes the handshake. `None` if the other side has another secret or hive name.
    fn finish(mut self, response: &[u8; NOISE_MESSAGE_LEN]) -> Option<NoiseSession> {
        self.noise.read_message(response, &mut []).ok()?;
        let cipher = NoiseCipher(Mutex::new(self.noise.into_transport_mode().ok()?));
        Some(NoiseSession { secret: self.secret, cipher })
    }
}

/// Starts the Noise handshake. Returns the state and the first message. Fails only if the system
/// has no random numbers.
fn start_noise(
    name: &str,
    secret: &Secret,
) -> Result<(NoiseInitiator, [u8; NOISE_MESSAGE_LEN]), snow::Error> {
    start_noise_with(noise_builder(&noise_prologue(name), secret)?, secret)
}

/// Answers a first message that was made with one of `secrets`. `None` if the other side has
/// another secret, hive name or major version; Noise cannot tell which.
fn accept_noise(
    name: &str,
    secrets: &Secrets,
    init: &[u8; NOISE_MESSAGE_LEN],
) -> Option<(NoiseSession, [u8; NOISE_MESSAGE_LEN])> {
    let prologue = noise_prologue(name);
    secrets
        .all()
        .iter()
        .find_map(|secret| accept_noise_with(noise_builder(&prologue, secret).ok()?, secret, init))
}

fn start_noise_with(
    builder: Builder<'_>,
    secret: &Secret,
) -> Result<(NoiseInitiator, [u8; NOISE_MESSAGE_LEN]), snow::Error> {
    let mut noise = builder.build_initiator()?;
    let mut init = [0; NOISE_MESSAGE_LEN];
    noise.write_message(&[], &mut init)?;
    Ok((NoiseInitiator { noise, secret: secret.clone() }, init))
}

fn accept_noise_with(
    builder: Builder<'_>,
    secret: &Secret,
    init: &[u8; NOISE_MESSAGE_LEN],
) -> Option<(NoiseSession, [u8; NOISE_MESSAGE_LEN])> {
    let mut noise = builder.build_responder().ok()?;
    noise.read_message(init, &mut []).ok()?;
    let mut response = [0; NOISE_MESSAGE_LEN];
    noise.write_message(&[], &mut response).ok()?;
    let cipher = NoiseCipher(Mutex::new(noise.into_transport_mode().ok()?));
    Some((NoiseSession { secret: secret.clone(), cipher }, response))
}

/// Binds the hive name and the major version into the handshake, which fails unless both sides
/// agree on them.
fn noise_prologue(name: &str) -> Vec<u8> {
    [NOISE_PROLOGUE, &[PROTOCOL_MAJOR], name.as_bytes()].concat()
}

fn noise_builder<'a>(prologue: &'a [u8], secret: &'a Secret) -> Result<Builder<'a>, snow::Error> {
    Builder::new(NOISE_PATTERN.parse()?).prologue(prologue)?.psk(0, secret.peer_key())
}

/// These tests also cover the encrypted records of `link.rs`, because only a handshake can make the
/// keys for them.
#[cfg(test)]
mod tests {
    use hive_net::lock;

    use super::*;
    use crate::link::{CipherError, MAX_PLAINTEXT, RECORDS_PER_KEY};

    const NAME: &str = "cache-peers.prod.svc.cluster.local.";
    const SECRET: &str = "an-example-and-no-secret";

    fn secret() -> Secret {
        let secrets = Secrets::parse(SECRET).expect("a secret");
        secrets.first().expect("a secret").clone()
    }

    /// The ciphers of the two ends of a connection.
    fn cipher_pair() -> (NoiseCipher, NoiseCipher) {
        let (initiator, init) = start_noise(NAME, &secret()).expect("random numbers");
        let secrets = Secrets::parse(SECRET).expect("a secret");
        let (remote, response) = accept_noise(NAME, &secrets, &init).expect("the same secret");
        (initiator.finish(&response).expect("the same secret").cipher, remote.cipher)
    }

    /// The plaintext of these records, and whether the end record was among them.
    fn decrypted(cipher: &NoiseCipher, ciphertext: &[u8]) -> Result<(Vec<u8>, bool), CipherError> {
        let (mut ciphertext, mut out) = (BytesMut::from(ciphertext), BytesMut::new());
        let ended = cipher.decrypt_all(&mut ciphertext, &mut out)?;
        assert!(ciphertext.is_empty(), "{} bytes are left", ciphertext.len());
        Ok((out.to_vec(), ended))
    }

    fn encrypted(cipher: &NoiseCipher, plaintext: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        cipher.encrypt(plaintext, &mut out).expect("an unused record number");
        out
    }

    /// The bytes in a file of `proto/vectors`: its second column.
    fn golden(text: &str) -> Vec<u8> {
        let column = text.lines().filter_map(|line| line.split_whitespace().nth(1));
        let digits: String = column.collect();
        let pair = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("digits");
        (0..digits.len()).step_by(2).map(pair).collect()
    }

    #[test]
    fn the_golden_handshake_and_records_are_these_bytes() {
        let secret = secret();
        let prologue = noise_prologue(NAME);
        let with_key = |key: &'static [u8; 32]| {
            noise_builder(&prologue, &secret).unwrap().fixed_ephemeral_key_for_testing_only(key)
        };
        let hello = golden(include_str!("../../proto/vectors/hello.txt"));
        let (initiator, init) = start_noise_with(with_key(&[1; 32]), &secret).unwrap();
        assert_eq!(init[..], golden(include_str!("../../proto/vectors/seal.txt"))[8..]);
        let (remote, response) =
            accept_noise_with(with_key(&[2; 32]), &secret, &init).expect("an answer");
        assert_eq!(response[..], golden(include_str!("../../proto/vectors/sealed.txt"))[8..]);
        let local = initiator.finish(&response).expect("a valid response").cipher;
        let record = golden(include_str!("../../proto/vectors/record-hello.txt"));
        assert_eq!(encrypted(&local, &hello), record);
        assert_eq!(decrypted(&remote.cipher, &record), Ok((hello, false)));
        let end = golden(include_str!("../../proto/vectors/record-end.txt"));
        assert_eq!(encrypted(&local, &[]), end);
        assert_eq!(decrypted(&remote.cipher, &end), Ok((vec![], true)));
    }

    #[test]
    fn long_bytes_are_split_and_come_together_again() {
        let (local, remote) = cipher_pair();
        for len in [1, 2, MAX_PLAINTEXT - 1, MAX_PLAINTEXT, MAX_PLAINTEXT + 1, 3 * MAX_PLAINTEXT] {
            let plaintext: Vec<u8> = (0..len).map(|at| at as u8).collect();
            let ciphertext = encrypted(&local, &plaintext);
            let records = len.div_ceil(MAX_PLAINTEXT);
            assert_eq!(ciphertext.len(), len + records * (RECORD_HEADER_LEN + TAG_LEN));
            assert_eq!(decrypted(&remote, &ciphertext), Ok((plaintext, false)), "{len} bytes");
        }
    }

    #[test]
    fn an_incomplete_record_stays_buffered() {
        let (local, remote) = cipher_pair();
        let ciphertext = encrypted(&local, b"frame");
        let (mut partial, mut out) = (BytesMut::new(), BytesMut::new());
        for byte in &ciphertext[..ciphertext.len() - 1] {
            partial.extend_from_slice(&[*byte]);
            assert_eq!(remote.decrypt_all(&mut partial, &mut out), Ok(false));
            assert!(out.is_empty());
        }
        partial.extend_from_slice(&ciphertext[ciphertext.len() - 1..]);
        assert_eq!(remote.decrypt_all(&mut partial, &mut out), Ok(false));
        assert_eq!(out[..], b"frame"[..]);
    }

    /// A record that cannot be decrypted adds nothing to the output. A record is also rejected if
    /// it arrives a second time, or is sent back to its sender.
    #[test]
    fn a_forged_record_gives_nothing() {
        let (local, remote) = cipher_pair();
        let ciphertext = encrypted(&local, b"frame");
        assert_eq!(decrypted(&local, &ciphertext), Err(CipherError::Forged));
        let mut bad = ciphertext.clone();
        bad[5] ^= 1;
        let mut out = BytesMut::from(&b"before"[..]);
        assert_eq!(
            remote.decrypt_record(&bad[RECORD_HEADER_LEN..], &mut out),
            Err(CipherError::Forged)
        );
        assert_eq!(out[..], b"before"[..]);
        assert_eq!(decrypted(&remote, &ciphertext).map(|it| it.0), Ok(b"frame".to_vec()));
        assert_eq!(decrypted(&remote, &ciphertext), Err(CipherError::Forged), "a replayed record");
        assert_eq!(remote.decrypt_record(b"short", &mut out), Err(CipherError::Forged));
    }

    /// The receiver uses the Noise library directly and changes its key by hand, which shows that
    /// the sender changes its key after exactly `RECORDS_PER_KEY` records.
    #[test]
    fn each_direction_gets_a_new_key_after_65536_records() {
        let (local, remote) = cipher_pair();
        let mut ciphertext = Vec::new();
        for (from, to) in [(&local, &remote), (&remote, &local)] {
            for number in 1..=RECORDS_PER_KEY + 1 {
                ciphertext.clear();
                from.encrypt(b"x", &mut ciphertext).expect("an unused record number");
                let record = &ciphertext[RECORD_HEADER_LEN..];
                let mut plaintext = [0; 1];
                let mut noise = lock(&to.0);
                if number == RECORDS_PER_KEY + 1 {
                    assert!(noise.read_message(record, &mut plaintext).is_err(), "the old key");
                    noise.rekey_incoming();
                }
                assert_eq!(noise.read_message(record, &mut plaintext), Ok(1), "record {number}");
            }
        }
    }
}
