//! The Sentinel-compatible port over real sockets.

mod commands;
mod harness;
mod limits;
mod real_sentinel;
