//! Receives a full copy from a Redis, like a replica, and passes it on in pieces.

use std::time::Duration;

use hive_election::Id;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::shelf::Title;
use crate::client::{Dialer, Wire, WireError, foreign};
use crate::rdb::Part;
use crate::timing::{COPY_AGAIN, COPY_LINGERS, COPY_STALLED};

/// Number of pieces in the queue between socket and disk.
const PIECES: usize = 4;
/// Length of the marker that ends a copy of unknown length.
const MARK: usize = 40;

/// How a copy ends.
enum End {
    /// After this many bytes.
    Length(u64),
    /// With this marker, which does not belong to the copy.
    Mark(Vec<u8>),
}

/// A copy that begins.
struct Opened {
    wire: Wire,
    title: Title,
    end: End,
    /// Redis closes the connection after the copy.
    closes: bool,
}

/// Receives a copy of this Redis, as long as data arrives. `write` gets it in a thread that may
/// block, and has `last` for the time after the last byte. Returns its result, or an error.
pub(crate) async fn receive<T: Send + 'static>(
    dialer: Dialer,
    last: Duration,
    write: impl FnOnce(Title, mpsc::Receiver<Part>) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let began = Instant::now();
    let opened = loop {
        match open(&dialer).await {
            Err(WireError::Busy) if began.elapsed() < COPY_STALLED => sleep(COPY_AGAIN).await,
            other => break other,
        }
    };
    let Opened { mut wire, title, end, closes } = opened.map_err(reason)?;
    let (parts, receiver) = mpsc::channel(PIECES);
    let writer = spawn_blocking(move || write(title, receiver));
    match pass_on(&mut wire, end, parts).await {
        Ok(()) => {
            if closes {
                tokio::spawn(timeout(COPY_LINGERS, read_rest(wire)));
            } else {
                // Redis would soon count it as a replica.
                drop(wire);
            }
            written(writer, last).await
        }
        Err(Stop::Wire(error)) => {
            drop(wire);
            // Without an end marker the writer deletes the file.
            let _ = written(writer, COPY_STALLED).await;
            Err(reason(error))
        }
        Err(Stop::Writer) => {
            drop(wire);
            let written = written(writer, COPY_STALLED).await;
            written.and_then(|_| Err("the disk does not respond".to_owned()))
        }
    }
}

async fn written<T>(writer: JoinHandle<Result<T, String>>, limit: Duration) -> Result<T, String> {
    match timeout(limit, writer).await {
        Ok(Ok(written)) => written,
        Ok(Err(_)) | Err(_) => Err("the disk does not respond".to_owned()),
    }
}

fn reason(error: WireError) -> String {
    match error {
        WireError::Busy => "Redis is busy".to_owned(),
        WireError::Refused(text) if text.starts_with("NOMASTERLINK") => {
            "a replica without a link to its master sends no copies".to_owned()
        }
        WireError::Refused(text) if text.starts_with("MASTERDOWN") => {
            "a replica that refuses stale data sends no copies while its master is out of reach"
                .to_owned()
        }
        WireError::Refused(text) => format!("Redis refused it: {text}"),
        WireError::Broken(text) => text,
    }
}

/// Requests a full copy, and reads everything before its first byte.
async fn open(dialer: &Dialer) -> Result<Opened, WireError> {
    let mut wire = Wire::open(dialer, COPY_STALLED).await?;
    // Without `capa eof` Redis would first write a file. No port is announced, so that this
    // connection does not count as a replica.
    wire.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
    // Then Redis keeps no later writes for this connection. Version 6.2 does not know it.
    let closes = match wire.ask(&["REPLCONF", "rdb-only", "1"]).await {
        Ok(_) => true,
        Err(WireError::Refused(_)) => false,
        Err(error) => return Err(error),
    };
    let answer = wire.ask(&["PSYNC", "?", "-1"]).await?;
    let mut words = answer.split(' ');
    let title = match (words.next(), words.next().and_then(Id::parse), words.next()) {
        (Some("+FULLRESYNC"), Some(replid), Some(offset)) => {
            Title { replid, offset: offset.parse().map_err(|_| foreign())? }
        }
        _ => return Err(foreign()),
    };
    let head = wire.line().await?;
    let end = match head.strip_prefix("$EOF:") {
        Some(mark) if mark.len() == MARK => End::Mark(mark.as_bytes().to_vec()),
        Some(_) => return Err(foreign()),
        None => {
            let length = head.strip_prefix('$').and_then(|length| length.parse().ok());
            End::Length(length.ok_or_else(foreign)?)
        }
    };
    Ok(Opened { wire, title, end, closes })
}

/// The side that stopped.
enum Stop {
    Wire(WireError),
    Writer,
}

async fn pass_on(wire: &mut Wire, end: End, parts: mpsc::Sender<Part>) -> Result<(), Stop> {
    match end {
        End::Length(mut left) => {
            while left > 0 {
                let piece = wire.piece().await.map_err(Stop::Wire)?;
                let count = piece.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                let bytes = piece.get(..count).unwrap_or_default().to_vec();
                hand_on(&parts, Part::Bytes(bytes)).await?;
                wire.take(count);
                left -= count as u64;
            }
        }
        End::Mark(mark) => {
            // The last bytes are held back, because they may be the marker.
            let mut held = Vec::new();
            while held != mark {
                let piece = wire.piece().await.map_err(Stop::Wire)?;
                let count = piece.len();
                held.extend_from_slice(piece);
                wire.take(count);
                let rest = held.split_off(held.len().saturating_sub(MARK));
                let bytes = std::mem::replace(&mut held, rest);
                if !bytes.is_empty() {
                    hand_on(&parts, Part::Bytes(bytes)).await?;
                }
            }
        }
    }
    hand_on(&parts, Part::End).await
}

/// Waits until Redis closes the connection. If this side closed it first, Redis would end its child
/// process early, and log a lost replica.
async fn read_rest(mut wire: Wire) {
    while let Ok(piece) = wire.piece().await {
        let count = piece.len();
        wire.take(count);
    }
}

async fn hand_on(parts: &mpsc::Sender<Part>, part: Part) -> Result<(), Stop> {
    match timeout(COPY_STALLED, parts.send(part)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(Stop::Writer),
    }
}
