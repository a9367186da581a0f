//! Stands for the room that the account belongs to.

mod again;
mod conversation;
mod edits;
mod foreign;
mod framing;
mod hostile;
mod muted;
mod refused;
mod scripts;
mod servers;
mod state;
mod subscriptions;
