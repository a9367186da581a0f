//! Receives an RDB file from a Redis by asking for a full sync like a replica, and passes the file
//! on in chunks.

use std::io;
use std::time::Duration;

use futures_util::stream::{Stream, poll_fn};
use hive_election_api::ReplId;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::format::{EOF_MARK_LEN, RdbError, RdbValidator};
use super::handshake::{AcceptedSync, SyncTarget, request_sync};
use crate::client::{Connector, StreamingConnection, StreamingError, protocol_error};
use crate::timing::{COPY_CLOSE_TIMEOUT, COPY_RETRY_INTERVAL, COPY_STALL_TIMEOUT};

/// The number of chunks that can wait between the socket and the disk.
const CHUNK_QUEUE_LEN: usize = 4;

/// The position in the replication stream at which Redis took the snapshot, from `+FULLRESYNC`.
#[derive(Clone, Copy, Debug)]
pub struct FullSyncHeader {
    pub replid: ReplId,
    pub offset: u64,
}

/// A part of an RDB file that is passed through a channel.
#[derive(Debug, PartialEq, Eq)]
pub enum RdbChunk {
    Bytes(Vec<u8>),
    /// The file is complete. If the channel closes without this, the file must be discarded.
    End,
}

/// How the end of the RDB file is found in the stream.
enum RdbFraming {
    /// The file has this many bytes.
    Length(u64),
    /// This mark follows the file, and is not a part of it.
    EofMark(Vec<u8>),
}

/// A full sync whose first byte of data is the next byte on the connection.
struct RdbTransfer {
    connection: StreamingConnection,
    header: FullSyncHeader,
    framing: RdbFraming,
    /// Redis closes the connection after the file, instead of sending later writes.
    server_closes: bool,
}

/// Receives an RDB file from this Redis, for as long as data keeps arriving. `write` gets the
/// chunks in a thread that may block, and has `finish_timeout` after the last byte. Returns the
/// result of `write`, or why the transfer failed.
pub async fn receive_rdb<T: Send + 'static>(
    connector: Connector,
    finish_timeout: Duration,
    write: impl FnOnce(FullSyncHeader, mpsc::Receiver<RdbChunk>) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let started = Instant::now();
    let transfer = loop {
        match request_full_sync(&connector).await {
            Err(StreamingError::Busy) if started.elapsed() < COPY_STALL_TIMEOUT => {
                sleep(COPY_RETRY_INTERVAL).await
            }
            result => break result,
        }
    };
    let RdbTransfer { mut connection, header, framing, server_closes } =
        transfer.map_err(describe_transfer_error)?;
    let (sender, receiver) = mpsc::channel(CHUNK_QUEUE_LEN);
    let writer = spawn_blocking(move || write(header, receiver));
    match forward_rdb(&mut connection, framing, sender).await {
        Ok(()) => {
            if server_closes {
                tokio::spawn(timeout(COPY_CLOSE_TIMEOUT, drain_until_closed(connection)));
            } else {
                // Close the connection at once, or Redis would start to count it as a replica.
                drop(connection);
            }
            join_writer(writer, finish_timeout).await
        }
        Err(TransferError::Connection(error)) => {
            drop(connection);
            // The writer gets no `RdbChunk::End`, so it deletes its file. Wait for that.
            let _ = join_writer(writer, COPY_STALL_TIMEOUT).await;
            Err(describe_transfer_error(error))
        }
        Err(TransferError::Writer) => {
            drop(connection);
            let result = join_writer(writer, COPY_STALL_TIMEOUT).await;
            result.and_then(|_| Err("the disk does not respond".to_owned()))
        }
    }
}

/// The bytes of a file. If it breaks off, the stream yields an error, so that a reader cannot mistake
/// the part for the whole.
pub fn into_stream(
    mut chunks: mpsc::Receiver<RdbChunk>,
) -> impl Stream<Item = io::Result<Vec<u8>>> {
    poll_fn(move |context| {
        chunks.poll_recv(context).map(|chunk| match chunk {
            Some(RdbChunk::Bytes(bytes)) => Some(Ok(bytes)),
            Some(RdbChunk::End) => None,
            None => Some(Err(io::Error::other("the copy was not complete"))),
        })
    })
}

async fn join_writer<T>(
    writer: JoinHandle<Result<T, String>>,
    max_wait: Duration,
) -> Result<T, String> {
    match timeout(max_wait, writer).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) | Err(_) => Err("the disk does not respond".to_owned()),
    }
}

pub(super) const NO_MASTER_LINK: &str = "a replica without a link to its master sends no copies";

fn describe_transfer_error(error: StreamingError) -> String {
    match error {
        StreamingError::Busy => "Redis is busy".to_owned(),
        StreamingError::Refused(text) if text.starts_with("NOMASTERLINK") => {
            NO_MASTER_LINK.to_owned()
        }
        StreamingError::Refused(text) if text.starts_with("MASTERDOWN") => {
            "a replica that refuses stale data sends no copies while its master is out of reach"
                .to_owned()
        }
        StreamingError::Refused(text) => format!("Redis refused it: {text}"),
        StreamingError::Failed(text) => text,
    }
}

/// Asks for a full sync, and reads everything before the first byte of the RDB file.
async fn request_full_sync(connector: &Connector) -> Result<RdbTransfer, StreamingError> {
    let AcceptedSync { mut connection, replid, full_sync_offset, server_closes, .. } =
        request_sync(connector, COPY_STALL_TIMEOUT, SyncTarget::File).await?;
    let header = FullSyncHeader { replid, offset: full_sync_offset.ok_or_else(protocol_error)? };
    let length_line = connection.read_line().await?;
    let framing = match length_line.strip_prefix("$EOF:") {
        Some(eof_mark) if eof_mark.len() == EOF_MARK_LEN => {
            RdbFraming::EofMark(eof_mark.as_bytes().to_vec())
        }
        Some(_) => return Err(protocol_error()),
        None => {
            let length = length_line.strip_prefix('$').and_then(|length| length.parse().ok());
            RdbFraming::Length(length.ok_or_else(protocol_error)?)
        }
    };
    Ok(RdbTransfer { connection, header, framing, server_closes })
}

/// The side of a transfer that has failed.
enum TransferError {
    Connection(StreamingError),
    Writer,
}

async fn forward_rdb(
    connection: &mut StreamingConnection,
    framing: RdbFraming,
    sender: mpsc::Sender<RdbChunk>,
) -> Result<(), TransferError> {
    match framing {
        RdbFraming::Length(mut remaining) => {
            while remaining > 0 {
                let chunk = connection.fill_buf().await.map_err(TransferError::Connection)?;
                let count = chunk.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
                let bytes = chunk.get(..count).unwrap_or_default().to_vec();
                send_chunk(&sender, RdbChunk::Bytes(bytes)).await?;
                connection.consume(count);
                remaining -= count as u64;
            }
        }
        RdbFraming::EofMark(eof_mark) => {
            // The last bytes are held back, because they may be the mark.
            let mut tail = Vec::new();
            while tail != eof_mark {
                let chunk = connection.fill_buf().await.map_err(TransferError::Connection)?;
                let count = chunk.len();
                tail.extend_from_slice(chunk);
                connection.consume(count);
                let rest = tail.split_off(tail.len().saturating_sub(EOF_MARK_LEN));
                let bytes = std::mem::replace(&mut tail, rest);
                if !bytes.is_empty() {
                    send_chunk(&sender, RdbChunk::Bytes(bytes)).await?;
                }
            }
        }
    }
    send_chunk(&sender, RdbChunk::End).await
}

/// Waits until Redis closes the connection. If this side closed it first, Redis would end its child
/// process early, and log a lost replica.
async fn drain_until_closed(mut connection: StreamingConnection) {
    while let Ok(chunk) = connection.fill_buf().await {
        let count = chunk.len();
        connection.consume(count);
    }
}

async fn send_chunk(sender: &mpsc::Sender<RdbChunk>, chunk: RdbChunk) -> Result<(), TransferError> {
    match timeout(COPY_STALL_TIMEOUT, sender.send(chunk)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(TransferError::Writer),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardRdbError {
    #[error("{0}")]
    Damaged(#[from] RdbError),
    /// The sender closed the channel before the end of the file.
    #[error("the copy was not complete")]
    Incomplete,
    #[error("the client has left")]
    ReceiverClosed,
}

/// Passes an RDB file on to `sender`, and checks it on the way. `RdbChunk::End` is only sent for a
/// whole file. Blocks.
///
/// # Errors
///
/// The file is damaged or incomplete, or the receiver is gone.
pub fn forward_validated(
    mut chunks: mpsc::Receiver<RdbChunk>,
    sender: &mpsc::Sender<RdbChunk>,
) -> Result<(), ForwardRdbError> {
    let mut validator = RdbValidator::default();
    let send = |chunk| sender.blocking_send(chunk).map_err(|_| ForwardRdbError::ReceiverClosed);
    loop {
        match chunks.blocking_recv() {
            Some(RdbChunk::Bytes(bytes)) => send(RdbChunk::Bytes(validator.push(&bytes)?))?,
            Some(RdbChunk::End) => {
                send(RdbChunk::Bytes(validator.finish()?))?;
                return send(RdbChunk::End);
            }
            None => return Err(ForwardRdbError::Incomplete),
        }
    }
}
