//! A link: the one TCP connection between two nodes, which carries frames in both directions.
//!
//! This file has the queue of a link, the loops that write and read its frames, and the records in
//! which frames travel if the hive has a secret. Records are encrypted, authenticated and numbered
//! with the keys from the handshake. An empty record marks the orderly end of a direction.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use hive_election_api::{DialResult, Frame, Incarnation, Input, NodeId};
use hive_net::lock;
use hive_secrets::Secret;
use snow::TransportState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::codec::{CodecError, FrameHeader, HEADER_LEN, Hello, decode_body};
use crate::counters::Counters;
use crate::settings::{RETIRE_GRACE, RETIRE_TIMEOUT};

/// The maximum number of queued frames besides the newest heartbeat. A peer that lets more pile up
/// does not read, and loses its link.
const MAX_QUEUED_FRAMES: usize = 64;
/// A buffer that has grown beyond this for a large frame is freed afterwards.
const MAX_RETAINED_BUFFER: usize = 16 * 1024;
const READ_CHUNK: usize = 4 * 1024;
/// A record starts with its length, in two bytes.
pub(crate) const RECORD_HEADER_LEN: usize = 2;
/// The length of the authentication tag at the end of each record.
pub(crate) const TAG_LEN: usize = 16;
/// The most plaintext that fits into one record.
pub(crate) const MAX_PLAINTEXT: usize = u16::MAX as usize - TAG_LEN;
/// After this many records each direction derives a new key, from which the old one cannot be
/// computed.
pub(crate) const RECORDS_PER_KEY: u64 = 1 << 16;

/// One run of a node: a restarted sidecar has the same address but another incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PeerInstance {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
}

impl PeerInstance {
    pub(crate) fn from_hello(hello: &Hello) -> PeerInstance {
        PeerInstance { node: hello.node, incarnation: hello.incarnation }
    }

    pub(crate) fn to_dial_result(self) -> DialResult {
        DialResult::Node { node: self.node, incarnation: self.incarnation }
    }
}

/// A connection whose handshake has succeeded.
pub(crate) struct EstablishedConnection {
    pub(crate) hello: Hello,
    pub(crate) session: Option<NoiseSession>,
    /// The node that dialled, and the number that it gave to the connection.
    pub(crate) initiator: (PeerInstance, u64),
    /// The IP address of the other side.
    pub(crate) remote: IpAddr,
}

/// The state of one connection that other tasks use: its identity and its queue of frames.
/// [`exchange_frames`] owns the socket.
pub(crate) struct PeerLink {
    pub(crate) id: u64,
    pub(crate) peer: PeerInstance,
    /// Cancelled to close the connection at once.
    pub(crate) abort: CancellationToken,
    /// The node that dialled, and the number that it gave to the connection.
    initiator: (PeerInstance, u64),
    /// The IP address of the other side.
    pub(crate) remote: IpAddr,
    /// The peer's minor version of the protocol.
    minor: u16,
    session: Option<NoiseSession>,
    /// When the last frame arrived, in milliseconds since [`LinkContext::started_at`].
    last_received_ms: AtomicU64,
    retired: AtomicBool,
    queue: Mutex<VecDeque<QueuedFrame>>,
    wake: Notify,
}

impl PeerLink {
    pub(crate) fn new(
        id: u64,
        connection: EstablishedConnection,
        abort: CancellationToken,
        now: Duration,
    ) -> PeerLink {
        let EstablishedConnection { hello, session, initiator, remote } = connection;
        PeerLink {
            id,
            peer: PeerInstance::from_hello(&hello),
            abort,
            initiator,
            remote: remote.to_canonical(),
            minor: hello.minor,
            session,
            last_received_ms: AtomicU64::new(now.as_millis() as u64),
            retired: AtomicBool::new(false),
            queue: Mutex::new(VecDeque::new()),
            wake: Notify::new(),
        }
    }

    /// The secret that the handshake proved; `None` on an unencrypted link.
    pub(crate) fn secret(&self) -> Option<&Secret> {
        self.session.as_ref().map(|session| &session.secret)
    }

    pub(crate) fn is_initiated_by(&self, peer: PeerInstance) -> bool {
        self.initiator.0 == peer
    }

    /// Whether this new connection replaces `old`, a connection to the same peer. It does if `old`
    /// has received nothing for `stale_after`. Otherwise the connection dialled by the node with
    /// the lower address wins, and of two dialled by one node the later one. Both nodes must reach
    /// the same result, or each would close the connection that the other keeps.
    pub(crate) fn supersedes(&self, old: &PeerLink, now: Duration, stale_after: Duration) -> bool {
        let last_received = Duration::from_millis(old.last_received_ms.load(Ordering::Relaxed));
        if now.saturating_sub(last_received) > stale_after {
            return true;
        }
        let (dialer, connection_number) = self.initiator;
        let (old_dialer, old_number) = old.initiator;
        dialer < old_dialer || (dialer == old_dialer && connection_number > old_number)
    }

    /// Takes over the queued frames of the connection that this one replaces.
    pub(crate) fn take_queue_from(&self, old: &PeerLink) {
        lock(&self.queue).append(&mut lock(&old.queue));
    }

    /// Queues a frame. A heartbeat removes a previous heartbeat that is still queued. It is
    /// appended like any other frame, so that frames are sent in the order of their sequence
    /// numbers.
    pub(crate) fn enqueue(&self, bytes: Bytes, is_heartbeat: bool) -> EnqueueResult {
        if self.retired.load(Ordering::Relaxed) {
            return EnqueueResult::Retired;
        }
        let mut queue = lock(&self.queue);
        if is_heartbeat {
            queue.retain(|queued| !queued.is_heartbeat);
        } else if queue.iter().filter(|queued| !queued.is_heartbeat).count() >= MAX_QUEUED_FRAMES {
            return EnqueueResult::Overflow;
        }
        queue.push_back(QueuedFrame { bytes, is_heartbeat });
        drop(queue);
        self.wake.notify_one();
        EnqueueResult::Queued
    }

    /// Starts an orderly close: the queued frames are still written, and further frames are
    /// dropped.
    pub(crate) fn retire(&self) {
        self.retired.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// Whether the connection comes from the address in the peer's hello. Only then may this node
    /// dial that address: a hello must not make it connect to a third machine.
    pub(crate) fn has_verified_address(&self) -> bool {
        self.remote == self.peer.node.ip
    }
}

struct QueuedFrame {
    bytes: Bytes,
    is_heartbeat: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueResult {
    Queued,
    /// The frame was dropped, because the connection is closing.
    Retired,
    Overflow,
}

/// What the frame loops of every link need from the transport.
pub(crate) struct LinkContext<'a> {
    /// Received frames go here.
    pub(crate) inputs: &'a mpsc::Sender<Input>,
    pub(crate) counters: &'a Counters,
    /// Cancelled when the node shuts down.
    pub(crate) stop: &'a CancellationToken,
    /// How long a link may receive no frame, and how long a write may take, before it is closed.
    pub(crate) idle_timeout: Duration,
    pub(crate) started_at: Instant,
}

/// Why a connection ended.
pub(crate) enum LinkEnd {
    /// The other side closed the connection. On an encrypted link, its end record came first.
    Closed,
    /// An encrypted link ended without an end record: the peer died, or a third party cut the
    /// connection.
    Truncated,
    Broken(io::Error),
    Forged(CipherError),
    Malformed(CodecError),
    /// A frame named another sender than the hello.
    WrongSender,
    /// No frame arrived within [`LinkContext::idle_timeout`].
    Idle,
    /// This node closed the connection at once.
    Stopped,
}

/// Reads and writes frames until the connection ends.
pub(crate) async fn exchange_frames(
    context: &LinkContext<'_>,
    mut stream: TcpStream,
    link: &PeerLink,
) -> LinkEnd {
    let (reader, writer) = stream.split();
    let cipher = link.session.as_ref().map(|session| &session.cipher);
    let mut reading = std::pin::pin!(read_frames(context, link, LinkReader::new(reader, cipher)));
    tokio::select! {
        end = &mut reading => end,
        written = write_frames(context, link, LinkWriter::new(writer, cipher)) => match written {
            Ok(()) => match timeout(RETIRE_TIMEOUT, reading).await {
                // This node closed the connection first, so it is no fault if the peer closes
                // without sending its end record.
                Ok(LinkEnd::Truncated) | Err(_) => LinkEnd::Closed,
                Ok(end) => end,
            },
            Err(error) => LinkEnd::Broken(error),
        },
    }
}

/// Writes queued frames. Returns when the link is retired and everything is written.
async fn write_frames(
    context: &LinkContext<'_>,
    link: &PeerLink,
    mut writer: LinkWriter<'_>,
) -> io::Result<()> {
    loop {
        let next = lock(&link.queue).pop_front();
        match next {
            Some(QueuedFrame { bytes, .. }) => {
                let count = timeout(context.idle_timeout, writer.send(&bytes)).await??;
                context.counters.frames_out.add(1);
                context.counters.bytes_out.add(count as u64);
            }
            None if link.retired.load(Ordering::Relaxed) => break,
            None => link.wake.notified().await,
        }
    }
    tokio::select! {
        () = sleep(RETIRE_GRACE) => {}
        () = context.stop.cancelled() => {}
    }
    timeout(context.idle_timeout, writer.shutdown()).await?
}

/// The sending half of a connection, which encrypts if the link is encrypted.
struct LinkWriter<'a> {
    half: WriteHalf<'a>,
    cipher: Option<&'a NoiseCipher>,
    /// Reused for all frames, so that sending needs no allocation.
    ciphertext: Vec<u8>,
}

impl<'a> LinkWriter<'a> {
    fn new(half: WriteHalf<'a>, cipher: Option<&'a NoiseCipher>) -> LinkWriter<'a> {
        LinkWriter { half, cipher, ciphertext: Vec::new() }
    }

    /// Writes a frame. Returns the number of bytes written to the socket.
    async fn send(&mut self, frame: &[u8]) -> io::Result<usize> {
        let Some(cipher) = self.cipher else {
            self.half.write_all(frame).await?;
            return Ok(frame.len());
        };
        self.ciphertext.clear();
        self.ciphertext.shrink_to(MAX_RETAINED_BUFFER);
        cipher.encrypt(frame, &mut self.ciphertext).map_err(io::Error::other)?;
        self.half.write_all(&self.ciphertext).await?;
        Ok(self.ciphertext.len())
    }

    /// Sends the end record on an encrypted link, and shuts down the sending direction.
    async fn shutdown(&mut self) -> io::Result<()> {
        if self.cipher.is_some() {
            self.send(&[]).await?;
        }
        self.half.shutdown().await
    }
}

async fn read_frames(
    context: &LinkContext<'_>,
    link: &PeerLink,
    mut reader: LinkReader<'_>,
) -> LinkEnd {
    let mut buffer = BytesMut::new();
    let mut deadline = Instant::now() + context.idle_timeout;
    loop {
        loop {
            let frame = match take_frame(&mut buffer, link.minor) {
                Ok(ParsedFrame::Frame(frame)) => Some(frame),
                Ok(ParsedFrame::Skipped) => None,
                Ok(ParsedFrame::Incomplete) => break,
                Err(error) => return LinkEnd::Malformed(error),
            };
            let now_ms = context.started_at.elapsed().as_millis() as u64;
            link.last_received_ms.store(now_ms, Ordering::Relaxed);
            if let Some(frame) = frame {
                if (frame.node, frame.incarnation) != (link.peer.node, link.peer.incarnation) {
                    return LinkEnd::WrongSender;
                }
                context.counters.frames_in.add(1);
                if context.inputs.send(Input::Frame(frame)).await.is_err() {
                    return LinkEnd::Stopped;
                }
            } else {
                context.counters.skipped.add(1);
            }
            deadline = Instant::now() + context.idle_timeout;
        }
        match timeout_at(deadline, reader.receive(&mut buffer)).await {
            Ok(Ok(count)) => context.counters.bytes_in.add(count as u64),
            Ok(Err(ended)) => return ended,
            Err(_) => return LinkEnd::Idle,
        }
    }
}

enum ParsedFrame {
    Frame(Box<Frame>),
    Skipped,
    Incomplete,
}

/// Takes a complete frame from the buffer. An invalid header is detected before its body arrives.
fn take_frame(buffer: &mut BytesMut, minor: u16) -> Result<ParsedFrame, CodecError> {
    let Some(header) = buffer.first_chunk::<HEADER_LEN>() else {
        return Ok(ParsedFrame::Incomplete);
    };
    let header = FrameHeader::parse(header)?;
    let Some(body) = buffer.get(HEADER_LEN..HEADER_LEN + header.len) else {
        return Ok(ParsedFrame::Incomplete);
    };
    let frame = decode_body(header.kind, body, minor)?;
    buffer.advance(HEADER_LEN + header.len);
    Ok(frame.map_or(ParsedFrame::Skipped, |frame| ParsedFrame::Frame(Box::new(frame))))
}

/// The receiving half of a connection, which decrypts if the link is encrypted.
struct LinkReader<'a> {
    half: ReadHalf<'a>,
    cipher: Option<&'a NoiseCipher>,
    ciphertext: BytesMut,
    saw_end_record: bool,
}

impl<'a> LinkReader<'a> {
    fn new(half: ReadHalf<'a>, cipher: Option<&'a NoiseCipher>) -> LinkReader<'a> {
        LinkReader { half, cipher, ciphertext: BytesMut::new(), saw_end_record: false }
    }

    /// Waits for data and appends it to `frames`; the last frame may be incomplete. Returns the
    /// number of bytes read from the socket.
    async fn receive(&mut self, frames: &mut BytesMut) -> Result<usize, LinkEnd> {
        let Some(cipher) = self.cipher else {
            return read_into(&mut self.half, frames).await?.ok_or(LinkEnd::Closed);
        };
        let Some(count) = read_into(&mut self.half, &mut self.ciphertext).await? else {
            return Err(if self.saw_end_record { LinkEnd::Closed } else { LinkEnd::Truncated });
        };
        if self.saw_end_record {
            return Err(LinkEnd::Forged(CipherError::DataAfterEnd));
        }
        self.saw_end_record =
            cipher.decrypt_all(&mut self.ciphertext, frames).map_err(LinkEnd::Forged)?;
        Ok(count)
    }
}

/// Appends received data to `buffer`, and returns its length; `None` at the end of the stream.
async fn read_into(
    half: &mut ReadHalf<'_>,
    buffer: &mut BytesMut,
) -> Result<Option<usize>, LinkEnd> {
    if buffer.is_empty() && buffer.capacity() > MAX_RETAINED_BUFFER {
        *buffer = BytesMut::new();
    }
    buffer.reserve(READ_CHUNK);
    match half.read_buf(buffer).await {
        Ok(0) => Ok(None),
        Ok(count) => Ok(Some(count)),
        Err(error) => Err(LinkEnd::Broken(error)),
    }
}

/// The cipher of an encrypted connection, and the secret that its handshake proved.
pub(crate) struct NoiseSession {
    pub(crate) secret: Secret,
    pub(crate) cipher: NoiseCipher,
}

/// The keys of an encrypted connection. The reader and the writer share them, and hold the lock
/// only for one record.
pub(crate) struct NoiseCipher(pub(crate) Mutex<TransportState>);

impl NoiseCipher {
    /// Appends `plaintext` to `out` as one or more records. Empty plaintext makes the end record.
    /// Fails only after 2^64 records.
    pub(crate) fn encrypt(&self, plaintext: &[u8], out: &mut Vec<u8>) -> Result<(), CipherError> {
        let mut rest = plaintext;
        loop {
            let (chunk, tail) = rest.split_at(rest.len().min(MAX_PLAINTEXT));
            self.encrypt_record(chunk, out)?;
            rest = tail;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    fn encrypt_record(&self, plaintext: &[u8], out: &mut Vec<u8>) -> Result<(), CipherError> {
        let len = (plaintext.len() + TAG_LEN) as u16;
        out.extend_from_slice(&len.to_be_bytes());
        let start = out.len();
        out.resize(start + usize::from(len), 0);
        let output = out.get_mut(start..).unwrap_or_default();
        let mut noise = lock(&self.0);
        noise.write_message(plaintext, output).map_err(|_| CipherError::Forged)?;
        if noise.sending_nonce().is_multiple_of(RECORDS_PER_KEY) {
            noise.rekey_outgoing();
        }
        Ok(())
    }

    /// Decrypts one record, given without its length header, and appends the plaintext to `out`.
    /// Returns the length of the plaintext. On an error `out` is unchanged.
    pub(crate) fn decrypt_record(
        &self,
        record: &[u8],
        out: &mut BytesMut,
    ) -> Result<usize, CipherError> {
        let start = out.len();
        let len = record.len().checked_sub(TAG_LEN).ok_or(CipherError::Forged)?;
        out.resize(start + len, 0);
        let mut noise = lock(&self.0);
        let output = out.get_mut(start..).unwrap_or_default();
        if noise.read_message(record, output).is_err() {
            out.truncate(start);
            return Err(CipherError::Forged);
        }
        if noise.receiving_nonce().is_multiple_of(RECORDS_PER_KEY) {
            noise.rekey_incoming();
        }
        Ok(len)
    }

    /// Decrypts and removes all complete records in `ciphertext`, and appends their plaintext to
    /// `out`. Returns whether the end record was among them. On an error, plaintext that was
    /// appended before stays valid.
    pub(crate) fn decrypt_all(
        &self,
        ciphertext: &mut BytesMut,
        out: &mut BytesMut,
    ) -> Result<bool, CipherError> {
        while let Some((length, rest)) = ciphertext.split_first_chunk::<RECORD_HEADER_LEN>() {
            let len = usize::from(u16::from_be_bytes(*length));
            if len < TAG_LEN {
                return Err(CipherError::Forged);
            }
            let Some(record) = rest.get(..len) else { break };
            let plaintext_len = self.decrypt_record(record, out)?;
            ciphertext.advance(RECORD_HEADER_LEN + len);
            if plaintext_len == 0 {
                return if ciphertext.is_empty() {
                    Ok(true)
                } else {
                    Err(CipherError::DataAfterEnd)
                };
            }
        }
        Ok(false)
    }
}

/// Why encrypted data is discarded and its connection closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CipherError {
    /// The record was not encrypted with the keys of this connection, or was changed, replayed, or
    /// reordered.
    #[error("a record that the other side did not make for this connection")]
    Forged,
    /// There is data after the end record.
    #[error("bytes behind the end")]
    DataAfterEnd,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u8) -> PeerInstance {
        PeerInstance {
            node: NodeId::new([10, 0, 0, n].into(), 6390),
            incarnation: Incarnation(n.into()),
        }
    }

    fn link(dialer: u8, connection_number: u64, last_received: Duration) -> PeerLink {
        let PeerInstance { node, incarnation } = peer(1);
        let name = String::new();
        let hello = Hello { minor: 0, capabilities: 0, name, node, incarnation, connection_number };
        let initiator = (peer(dialer), connection_number);
        let connection = EstablishedConnection { hello, session: None, initiator, remote: node.ip };
        PeerLink::new(connection_number, connection, CancellationToken::new(), last_received)
    }

    fn queued(link: &PeerLink) -> Vec<u8> {
        lock(&link.queue).iter().map(|queued| queued.bytes[0]).collect()
    }

    #[test]
    fn the_newest_heartbeat_replaces_the_queued_one_and_frames_keep_their_order() {
        let link = link(1, 1, Duration::ZERO);
        for (byte, is_heartbeat) in [(1, true), (2, false), (3, true), (4, false), (5, true)] {
            assert_eq!(link.enqueue(Bytes::from(vec![byte]), is_heartbeat), EnqueueResult::Queued);
        }
        assert_eq!(queued(&link), [2, 4, 5]);
    }

    #[test]
    fn heartbeats_do_not_fill_the_queue() {
        let link = link(1, 1, Duration::ZERO);
        let frame = Bytes::from_static(b"x");
        for _ in 0..MAX_QUEUED_FRAMES {
            assert_eq!(link.enqueue(frame.clone(), false), EnqueueResult::Queued);
            assert_eq!(link.enqueue(frame.clone(), true), EnqueueResult::Queued);
        }
        assert_eq!(link.enqueue(frame.clone(), false), EnqueueResult::Overflow);
        assert_eq!(link.enqueue(frame, true), EnqueueResult::Queued);
        assert_eq!(queued(&link).len(), MAX_QUEUED_FRAMES + 1);
    }

    #[test]
    fn a_retired_connection_accepts_nothing_and_hands_over_its_queue() {
        let (old, new) = (link(1, 1, Duration::ZERO), link(1, 2, Duration::ZERO));
        old.enqueue(Bytes::from_static(b"1"), false);
        new.take_queue_from(&old);
        old.retire();
        assert_eq!(old.enqueue(Bytes::from_static(b"2"), true), EnqueueResult::Retired);
        assert_eq!((queued(&old), queued(&new)), (vec![], vec![b'1']));
    }

    /// The result must not depend on which of two connections a node saw first.
    #[test]
    fn both_ends_keep_the_same_connection() {
        let now = Duration::from_secs(5);
        let second = Duration::from_secs(1);
        let order = [link(1, 9, now), link(1, 8, now), link(2, 99, now), link(2, 3, now)];
        for (index, better) in order.iter().enumerate() {
            for worse in &order[index + 1..] {
                assert!(better.supersedes(worse, now, second));
                assert!(!worse.supersedes(better, now, second));
            }
        }
    }

    #[test]
    fn a_link_that_was_silent_for_a_peer_timeout_loses_against_any_new_one() {
        let second = Duration::from_secs(1);
        let (silent, new) = (link(1, 9, Duration::ZERO), link(2, 1, second * 2));
        assert!(!new.supersedes(&silent, second, second));
        assert!(new.supersedes(&silent, second * 2, second));
    }
}
