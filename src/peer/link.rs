//! A link: the TCP connection between two nodes, which both sides use.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use hive_election::{Frame, Input};
use hive_net::lock;
use hive_secrets::Secret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::codec::{CodecError, FrameHeader, HEADER_LEN, Hello, decode_body};
use crate::handshake::{CipherError, NoiseCipher, NoiseSession};
use crate::settings::{RETIRE_GRACE, RETIRE_TIMEOUT};
use crate::transport;
use crate::transport::{PeerInstance, PeerTransport};

/// The maximum number of queued frames besides the newest heartbeat. A peer that lets more pile up
/// does not read, and loses its link.
const MAX_QUEUED_FRAMES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EnqueueResult {
    Queued,
    /// The frame was dropped, because the connection is closing.
    Retired,
    Overflow,
}

/// A connection whose handshake has succeeded.
pub(super) struct EstablishedConnection {
    pub(super) hello: Hello,
    pub(super) session: Option<NoiseSession>,
    /// The node that dialled, and the number that it gave to the connection.
    pub(super) initiator: (PeerInstance, u64),
    /// The IP address of the other side.
    pub(super) remote: IpAddr,
}

/// The state of one connection that other tasks use: its identity and its queue of frames.
/// [`exchange_frames`] owns the socket.
pub(super) struct PeerLink {
    pub(super) id: u64,
    pub(super) peer: PeerInstance,
    /// Cancelled to close the connection at once.
    pub(super) abort: CancellationToken,
    /// The node that dialled, and the number that it gave to the connection.
    initiator: (PeerInstance, u64),
    /// The IP address of the other side.
    remote: IpAddr,
    /// The peer's minor version of the protocol.
    minor: u16,
    session: Option<NoiseSession>,
    /// When the last frame arrived, in milliseconds since [`LinkContext::started_at`].
    last_received_ms: AtomicU64,
    retired: AtomicBool,
    queue: Mutex<VecDeque<QueuedFrame>>,
    wake: Notify,
}

struct QueuedFrame {
    bytes: Bytes,
    is_heartbeat: bool,
}

/// Why a connection ended.
enum LinkEnd {
    Stream(StreamEnd),
    Malformed(CodecError),
    WrongSender,
    Idle,
    Stopped,
}

impl PeerLink {
    pub(super) fn new(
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
    pub(super) fn secret(&self) -> Option<&Secret> {
        self.session.as_ref().map(|session| &session.secret)
    }

    pub(super) fn is_initiated_by(&self, peer: PeerInstance) -> bool {
        self.initiator.0 == peer
    }

    /// Whether this new connection replaces `old`, a connection to the same peer. Both nodes must
    /// reach the same result, or each would close the connection that the other keeps. So the lower
    /// dialer wins, then its later connection, unless `old` has fallen silent.
    pub(super) fn supersedes(&self, old: &PeerLink, now: Duration, stale_after: Duration) -> bool {
        let last_received = Duration::from_millis(old.last_received_ms.load(Ordering::Relaxed));
        if now.saturating_sub(last_received) > stale_after {
            return true;
        }
        let (dialer, connection_number) = self.initiator;
        let (old_dialer, old_number) = old.initiator;
        dialer < old_dialer || (dialer == old_dialer && connection_number > old_number)
    }

    /// Takes over the queued frames of the connection that this one replaces.
    pub(super) fn take_queue_from(&self, old: &PeerLink) {
        lock(&self.queue).append(&mut lock(&old.queue));
    }

    /// Queues a frame. A heartbeat replaces an older one that still waits, but goes to the end of
    /// the queue, so that frames are sent in the order of their sequence numbers.
    pub(super) fn enqueue(&self, bytes: Bytes, is_heartbeat: bool) -> EnqueueResult {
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
    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// Whether the connection comes from the address in the peer's hello. Only then may this node
    /// dial that address: a hello must not make it connect to a third machine.
    fn has_verified_address(&self) -> bool {
        self.remote == self.peer.node.ip
    }
}

/// Serves a registered connection until it ends. If it was the peer's link, reports `LinkDown` to
/// the election and has the peer dialled again.
pub(super) async fn serve_link(
    transport: Arc<PeerTransport>,
    stream: TcpStream,
    link: Arc<PeerLink>,
) {
    let end = tokio::select! {
        end = exchange_frames(&transport, stream, &link) => end,
        () = link.abort.cancelled() => LinkEnd::Stopped,
    };
    let was_active = transport.table().unregister(&link);
    record_link_end(&transport, &link, &end);
    if !was_active || transport.stop.is_cancelled() {
        return;
    }
    let PeerInstance { node, incarnation } = link.peer;
    if transport.send_input(Input::LinkDown { node, incarnation }).await {
        let dialer_woken = transport.table().wake_dialers(link.peer);
        if !dialer_woken && link.has_verified_address() {
            transport::dial_once(&transport, node);
        }
    }
}

/// Reads and writes frames until the connection ends.
async fn exchange_frames(
    transport: &Arc<PeerTransport>,
    mut stream: TcpStream,
    link: &Arc<PeerLink>,
) -> LinkEnd {
    let (reader, writer) = stream.split();
    let cipher = link.session.as_ref().map(|session| &session.cipher);
    let mut reading = std::pin::pin!(read_frames(transport, link, LinkReader::new(reader, cipher)));
    tokio::select! {
        end = &mut reading => end,
        written = write_frames(transport, link, LinkWriter::new(writer, cipher)) => match written {
            Ok(()) => match timeout(RETIRE_TIMEOUT, reading).await {
                // This side ended the connection, so a missing end record of the peer is no
                // truncation.
                Ok(LinkEnd::Stream(StreamEnd::Truncated)) | Err(_) => LinkEnd::Stream(StreamEnd::Closed),
                Ok(end) => end,
            },
            Err(error) => LinkEnd::Stream(StreamEnd::Broken(error)),
        },
    }
}

async fn read_frames(
    transport: &PeerTransport,
    link: &PeerLink,
    mut receiver: LinkReader<'_>,
) -> LinkEnd {
    let mut buffer = BytesMut::new();
    let mut deadline = Instant::now() + transport.idle_timeout();
    loop {
        loop {
            let frame = match take_frame(&mut buffer, link.minor) {
                Ok(ParsedFrame::Frame(frame)) => Some(frame),
                Ok(ParsedFrame::Skipped) => None,
                Ok(ParsedFrame::Incomplete) => break,
                Err(error) => return LinkEnd::Malformed(error),
            };
            link.last_received_ms.store(transport.now().as_millis() as u64, Ordering::Relaxed);
            if let Some(frame) = frame {
                if (frame.node, frame.incarnation) != (link.peer.node, link.peer.incarnation) {
                    return LinkEnd::WrongSender;
                }
                transport.counters.frames_in.add(1);
                if !transport.send_input(Input::Frame(frame)).await {
                    return LinkEnd::Stopped;
                }
            } else {
                transport.counters.skipped.add(1);
            }
            deadline = Instant::now() + transport.idle_timeout();
        }
        match timeout_at(deadline, receiver.receive(&mut buffer)).await {
            Ok(Ok(count)) => transport.counters.bytes_in.add(count as u64),
            Ok(Err(ended)) => return LinkEnd::Stream(ended),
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

/// Writes queued frames. Returns when the link is retired and everything is written.
async fn write_frames(
    transport: &PeerTransport,
    link: &PeerLink,
    mut sender: LinkWriter<'_>,
) -> io::Result<()> {
    loop {
        let next = lock(&link.queue).pop_front();
        match next {
            Some(QueuedFrame { bytes, .. }) => {
                let count = timeout(transport.idle_timeout(), sender.send(&bytes)).await??;
                transport.counters.frames_out.add(1);
                transport.counters.bytes_out.add(count as u64);
            }
            None if link.retired.load(Ordering::Relaxed) => break,
            None => link.wake.notified().await,
        }
    }
    tokio::select! {
        () = sleep(RETIRE_GRACE) => {}
        () = transport.stop.cancelled() => {}
    }
    timeout(transport.idle_timeout(), sender.shutdown()).await?
}

/// Counts and logs the end of a connection.
fn record_link_end(transport: &PeerTransport, link: &PeerLink, end: &LinkEnd) {
    let peer = link.peer.node;
    match end {
        LinkEnd::Stream(StreamEnd::Closed) => tracing::debug!("peer {peer}: the link was closed"),
        LinkEnd::Stream(StreamEnd::Truncated) => {
            transport.counters.truncated.add(1);
            tracing::debug!("peer {peer}: the link was cut off");
        }
        LinkEnd::Stopped => tracing::debug!("peer {peer}: the link was cut"),
        LinkEnd::Stream(StreamEnd::Broken(error)) => {
            tracing::debug!("peer {peer}: the link broke: {error}");
        }
        LinkEnd::Idle => {
            transport.counters.idle.add(1);
            tracing::debug!("peer {peer}: no data came on the link, closed");
        }
        LinkEnd::Malformed(error) => {
            transport.counters.malformed.add(1);
            transport.problem_log.warn(peer, format_args!("{error}, link closed"));
        }
        LinkEnd::Stream(StreamEnd::Forged(error)) => {
            transport.counters.forged.add(1);
            transport.problem_log.warn(peer, format_args!("{error}, link closed"));
        }
        LinkEnd::WrongSender => {
            transport.counters.malformed.add(1);
            let from = transport::inbound_id(link.remote);
            transport
                .problem_log
                .warn(from, format_args!("frame in another node's name, link closed"));
        }
    }
}

// MERGED from src/peer/pipe.rs: Transports the bytes of frames, encrypted or not.

/// A buffer that has grown beyond this for a large frame is freed afterwards.
const MAX_RETAINED_BUFFER: usize = 16 * 1024;
const READ_CHUNK: usize = 4 * 1024;

/// Why no more bytes arrive on a connection.
pub(super) enum StreamEnd {
    /// The other side closed the connection. On an encrypted link, its end record came first.
    Closed,
    /// An encrypted link ended without an end record: the peer died, or a third party cut the
    /// connection.
    Truncated,
    Broken(io::Error),
    Forged(CipherError),
}

/// The receiving half of a connection, which decrypts if the link is encrypted.
pub(super) struct LinkReader<'a> {
    half: ReadHalf<'a>,
    cipher: Option<&'a NoiseCipher>,
    ciphertext: BytesMut,
    saw_end_record: bool,
}

impl<'a> LinkReader<'a> {
    pub(super) fn new(half: ReadHalf<'a>, cipher: Option<&'a NoiseCipher>) -> LinkReader<'a> {
        LinkReader { half, cipher, ciphertext: BytesMut::new(), saw_end_record: false }
    }

    /// Waits for data and appends it to `frames`; the last frame may be incomplete. Returns the
    /// number of bytes read from the socket.
    pub(super) async fn receive(&mut self, frames: &mut BytesMut) -> Result<usize, StreamEnd> {
        let Some(cipher) = self.cipher else {
            return read_into(&mut self.half, frames).await?.ok_or(StreamEnd::Closed);
        };
        let Some(count) = read_into(&mut self.half, &mut self.ciphertext).await? else {
            return Err(if self.saw_end_record { StreamEnd::Closed } else { StreamEnd::Truncated });
        };
        if self.saw_end_record {
            return Err(StreamEnd::Forged(CipherError::DataAfterEnd));
        }
        self.saw_end_record =
            cipher.decrypt_all(&mut self.ciphertext, frames).map_err(StreamEnd::Forged)?;
        Ok(count)
    }
}

/// The sending half of a connection, which encrypts if the link is encrypted.
pub(super) struct LinkWriter<'a> {
    half: WriteHalf<'a>,
    cipher: Option<&'a NoiseCipher>,
    /// Reused for all frames, so that sending needs no allocation.
    ciphertext: Vec<u8>,
}

impl<'a> LinkWriter<'a> {
    pub(super) fn new(half: WriteHalf<'a>, cipher: Option<&'a NoiseCipher>) -> LinkWriter<'a> {
        LinkWriter { half, cipher, ciphertext: Vec::new() }
    }

    /// Writes a frame. Returns the number of bytes written to the socket.
    pub(super) async fn send(&mut self, frame: &[u8]) -> io::Result<usize> {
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
    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        if self.cipher.is_some() {
            self.send(&[]).await?;
        }
        self.half.shutdown().await
    }
}

/// Appends received data to `buffer`, and returns its length; `None` at the end of the stream.
async fn read_into(
    half: &mut ReadHalf<'_>,
    buffer: &mut BytesMut,
) -> Result<Option<usize>, StreamEnd> {
    if buffer.is_empty() && buffer.capacity() > MAX_RETAINED_BUFFER {
        *buffer = BytesMut::new();
    }
    buffer.reserve(READ_CHUNK);
    match half.read_buf(buffer).await {
        Ok(0) => Ok(None),
        Ok(count) => Ok(Some(count)),
        Err(error) => Err(StreamEnd::Broken(error)),
    }
}

#[cfg(test)]
mod tests {
    use hive_election::{Incarnation, NodeId};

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
