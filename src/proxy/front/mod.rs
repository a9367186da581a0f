//! The front half: clients and their sessions.
//!
//! A client is accepted ([`accept_loop`]) and waits for a master ([`session`]). The back half gives it a connection, on which
//! its session starts ([`parted`]): its own ([`relay_stream`]), or the shared ones ([`shared`]). When the master changes, the
//! session waits and continues ([`moving`]). All sessions end in [`notify_hold_ended`].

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

pub(super) use end::send_errors_and_close;
pub(super) use parted::Session;
pub(super) use shared::PooledClient;
