//! The connection that a node keeps to its Redis, and the one to the master.

pub(super) mod attend;
pub mod fence;
pub(super) mod keeper;
pub(super) mod limit;
pub(super) mod orders;
pub(super) mod question;
pub(super) mod size;
