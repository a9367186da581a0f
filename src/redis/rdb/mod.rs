//! Backups: the format of RDB files, and files that are either complete or absent.
//!
//! `redis` and `http` transfer the data, `node` decides when, and `cli` writes to a file of the user.

mod file;
mod format;
pub(super) mod rescue;
pub(super) mod transfer;

use std::path::PathBuf;

pub use file::{RdbWriter, TEMP_SUFFIX, TempFile};
pub(crate) use format::may_be_too_old;
pub use format::{
    MAX_METADATA_BYTES, RdbError, RdbMetadata, RdbValidator, RdbVersion, can_load_from,
    can_read_file, server_label, validate_rdb,
};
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
pub enum RdbChunk {
    /// The next bytes.
    Bytes(Vec<u8>),
    /// The copy is complete. If the channel closes without this, the copy is not usable.
    End,
}

/// Why a copy was not passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardRdbError {
    /// It is not a whole RDB file.
    #[error("{0}")]
    Damaged(#[from] RdbError),
    /// The sender has left.
    #[error("the copy was not complete")]
    Incomplete,
    /// The receiver has left.
    #[error("the client has left")]
    ReceiverClosed,
}

/// Checks a copy while it passes on to `to`. Blocks.
///
/// # Errors
///
/// As the end of a sentence.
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
                send(RdbChunk::Bytes(validator.finish()?.to_vec()))?;
                return send(RdbChunk::End);
            }
            None => return Err(ForwardRdbError::Incomplete),
        }
    }
}
