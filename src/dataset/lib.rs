//! Backup, restore, import and standby site: everything that copies or replaces the whole data set.

pub mod backup;
pub mod import;
pub mod loader;
pub mod replacer;
pub mod restore;
pub mod standby;
mod timing;
