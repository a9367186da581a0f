//! Backups: the format of RDB files, and files that are either complete or absent.
//!
//! `redis` and `http` transfer the data, `node` decides when, and `cli` writes to a file of the user.

mod crc64;
mod draft;
mod facts;
pub mod folder;
mod reader;

use std::path::PathBuf;

pub use draft::{Draft, UNFINISHED, Unfinished};
pub use facts::{FACTS_MAX, Facts};
pub use reader::{Fault, Reader, Version, check};
use tokio::sync::mpsc;

/// Where diverged copies are saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescue {
    /// A directory that this process can write to.
    pub dir: PathBuf,
    /// The limit for all saved copies together. The oldest are deleted first.
    pub max_bytes: u64,
}

/// A part of a copy on its way.
#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    /// The next bytes.
    Bytes(Vec<u8>),
    /// The copy is complete. If the channel closes without this, the copy is not usable.
    End,
}

/// Why a copy was not passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stopped {
    /// It is not a whole RDB file.
    #[error("{0}")]
    Damaged(#[from] Fault),
    /// The sender has left.
    #[error("the copy was not complete")]
    Incomplete,
    /// The receiver has left.
    #[error("the client has left")]
    Unwanted,
}

/// Checks a copy while it passes on to `to`. Blocks.
///
/// # Errors
///
/// As the end of a sentence.
pub fn pass_on(mut parts: mpsc::Receiver<Part>, to: &mpsc::Sender<Part>) -> Result<(), Stopped> {
    let mut reader = Reader::default();
    let send = |part| to.blocking_send(part).map_err(|_| Stopped::Unwanted);
    loop {
        match parts.blocking_recv() {
            Some(Part::Bytes(bytes)) => send(Part::Bytes(reader.read(&bytes)?))?,
            Some(Part::End) => {
                send(Part::Bytes(reader.end()?.to_vec()))?;
                return send(Part::End);
            }
            None => return Err(Stopped::Incomplete),
        }
    }
}
