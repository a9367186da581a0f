//! RDB files: the format, the transfer from a Redis, files that are either complete or absent, and
//! the copies that are rescued before a Redis discards its data.

mod atomic_file;
mod format;
mod key_dump;
mod rescued_copies;
mod transfer;

pub use atomic_file::{RdbWriter, TEMP_SUFFIX};
pub(crate) use format::may_be_too_old;
pub use format::{
    MAX_METADATA_BYTES, RdbError, RdbMetadata, RdbValidator, RdbVersion, can_load_from,
    can_read_file, server_label, validate_rdb,
};
pub use key_dump::{KeyExport, dump_keys, export_keys};
pub use rescued_copies::{Rescue, Rescuer};
pub(crate) use rescued_copies::{RescueDirectory, RescueTask};
pub use transfer::{ForwardRdbError, FullSyncHeader, RdbChunk, forward_validated, receive_rdb};
