//! Backup, restore, import and standby site: everything that copies or replaces the whole data set.

pub mod backup;
pub mod fetcher;
pub mod import;
pub mod loader;
pub mod replacing;
pub mod restore;
pub mod standby;
mod timing;
