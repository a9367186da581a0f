//! The encryption of links, written from `proto/peer.md` with a Noise library and without the code
//! under test.

use blake2::{Blake2s256, Digest};
use hive_election::NodeId;
use hive_peer::codec;
use hive_peer::codec::Hello;
use hive_test_support::wait::TIMEOUT;
use snow::{Builder, HandshakeState, TransportState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::peer::harness::connect;

pub const HANDSHAKE_INIT: u8 = 0x02;
pub const HANDSHAKE_RESPONSE: u8 = 0x03;
const TAG_LEN: usize = 16;

/// The inputs of a handshake.
#[derive(Clone, Copy)]
pub struct NoiseParams<'a> {
    pub name: &'a str,
    pub major: u8,
    pub secret: &'a str,
    /// A fixed ephemeral key, for the golden vectors.
    pub ephemeral: Option<&'a [u8; 32]>,
}

impl<'a> NoiseParams<'a> {
    pub fn with_secret(secret: &'a str) -> NoiseParams<'a> {
        NoiseParams { name: "test", major: 1, secret, ephemeral: None }
    }

    pub fn handshake(&self, is_initiator: bool) -> HandshakeState {
        let prologue = [b"redis-hive peer", [self.major].as_slice(), self.name.as_bytes()].concat();
        let hashed = [b"redis-hive peer key 1\0", self.secret.as_bytes()].concat();
        let key: [u8; 32] = Blake2s256::digest(hashed).into();
        let pattern = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s".parse().expect("a pattern");
        let builder = Builder::new(pattern).prologue(&prologue).unwrap().psk(0, &key).unwrap();
        let builder = match self.ephemeral {
            Some(key) => builder.fixed_ephemeral_key_for_testing_only(key),
            None => builder,
        };
        if is_initiator { builder.build_initiator() } else { builder.build_responder() }
            .expect("a handshake")
    }
}

pub fn next_handshake_frame(noise: &mut HandshakeState, kind: u8) -> Vec<u8> {
    let mut body = [0; 64];
    let len = noise.write_message(&[], &mut body).expect("a message");
    [&[0x52, 0x48, 1, kind, 0, 0, 0, len as u8], &body[..len]].concat()
}

/// Encrypts `content` as one record, with its length in front.
pub fn encrypt_record(noise: &mut TransportState, content: &[u8]) -> Vec<u8> {
    let mut record = vec![0; content.len() + TAG_LEN];
    let len = noise.write_message(content, &mut record).expect("a record");
    [&(len as u16).to_be_bytes(), record.as_slice()].concat()
}

/// Decrypts a record that is given without its length.
pub fn decrypt_record(noise: &mut TransportState, record: &[u8]) -> Vec<u8> {
    let mut content = vec![0; record.len() - TAG_LEN];
    noise.read_message(record, &mut content).expect("a valid record");
    content
}

/// A raw encrypted connection to a node.
pub struct NoiseConnection {
    pub stream: TcpStream,
    pub noise: TransportState,
    /// All bytes that were sent, including the handshake.
    pub sent: Vec<u8>,
}

impl NoiseConnection {
    /// Connects and exchanges the handshake frames, but no hello.
    pub async fn handshake(to: NodeId, secret: &str) -> NoiseConnection {
        let mut handshake = NoiseParams::with_secret(secret).handshake(true);
        let sent = next_handshake_frame(&mut handshake, HANDSHAKE_INIT);
        let mut stream = connect(to).await;
        stream.write_all(&sent).await.expect("the socket is open");
        let mut reply = [0; 56];
        let reading = timeout(TIMEOUT, stream.read_exact(&mut reply)).await;
        reading.expect("the node answers").expect("an answer");
        assert_eq!(reply[..8], [0x52, 0x48, 1, HANDSHAKE_RESPONSE, 0, 0, 0, 48]);
        handshake.read_message(&reply[8..], &mut []).expect("the same secret");
        NoiseConnection { stream, noise: handshake.into_transport_mode().expect("keys"), sent }
    }

    /// Like [`Self::handshake`], and also exchanges the hellos.
    pub async fn connect_with_hello(to: NodeId, hello: &Hello, secret: &str) -> NoiseConnection {
        let mut connection = NoiseConnection::handshake(to, secret).await;
        connection.send(&codec::encode_hello(hello)).await;
        assert_eq!(connection.receive().await[3], codec::kind::HELLO);
        connection
    }

    pub fn encrypt(&mut self, content: &[u8]) -> Vec<u8> {
        encrypt_record(&mut self.noise, content)
    }

    pub async fn send(&mut self, content: &[u8]) {
        let record = self.encrypt(content);
        self.sent.extend_from_slice(&record);
        self.stream.write_all(&record).await.expect("the socket is open");
    }

    /// The plaintext of the next record.
    pub async fn receive(&mut self) -> Vec<u8> {
        let record = self.receive_encrypted().await;
        decrypt_record(&mut self.noise, &record[2..])
    }

    /// The next record with its length, still encrypted.
    pub async fn receive_encrypted(&mut self) -> Vec<u8> {
        let reading = async {
            let mut record = vec![0; 2];
            self.stream.read_exact(&mut record).await.expect("a length");
            let len = usize::from(u16::from_be_bytes([record[0], record[1]]));
            record.resize(2 + len, 0);
            self.stream.read_exact(&mut record[2..]).await.expect("a record");
            record
        };
        timeout(TIMEOUT, reading).await.expect("a record arrives")
    }
}
