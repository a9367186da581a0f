//! Copies of the data: saving, loading, and full resyncs that fail.

pub(super) mod copy;
pub mod formats;
pub(super) mod mend;
pub(super) mod rescue;
pub(super) mod resync;
pub(super) mod shelf;
