//! RDB files: the format, the transfer from a Redis, the reader of files that people give, files
//! that are either complete or absent, and the copies that are rescued before a Redis discards its
//! data.

mod atomic_file;
mod contents;
mod format;
mod handshake;
mod key_dump;
mod reader;
mod rescued_copies;
mod retention;
mod transfer;

pub use atomic_file::{RdbWriter, TEMP_SUFFIX};
pub use contents::RdbMetadata;
pub(crate) use contents::has_data;
pub(crate) use format::may_be_too_old;
pub use format::{
    RdbValidator, RdbVersion, can_load_from, can_read_file, product_name, server_label,
};
pub use handshake::{AcceptedSync, SyncTarget, request_sync};
pub use key_dump::{ExportEvent, KeyExport, dump_keys, export_keys};
pub use reader::{ChunkInput, RdbReader, ReadError, refuse_aof_base_name};
pub use rescued_copies::{Rescue, Rescuer, is_rescued_copy};
pub(crate) use rescued_copies::{RescueDirectory, RescueTask};
pub use retention::{Retention, SPARED_NOTE};
pub use transfer::{FullSyncHeader, RdbChunk, forward_validated, into_stream, receive_rdb};
