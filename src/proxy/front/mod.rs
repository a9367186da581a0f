//! The front half: clients and their sessions.
//!
//! A client is accepted ([`accept`]) and waits for a master ([`session`]). The back half gives it a connection, on which
//! its session starts ([`parted`]): its own ([`relay`]), or the shared ones ([`shared`]). When the master changes, the
//! session waits and continues ([`moving`]). All sessions end in [`end`].

pub(super) mod accept;
mod end;
mod flow;
mod judge;
pub(super) mod meter;
mod moving;
mod notices;
mod parted;
mod pass;
pub(super) mod recent;
mod relay;
pub(super) mod session;
mod shared;
pub(super) mod splice;
pub(super) mod visit;

pub(super) use end::dismiss;
pub(super) use parted::Session;
pub(super) use shared::Guest;
