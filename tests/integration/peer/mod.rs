//! The peer protocol from outside: its frames, and links over loopback.
//!
//! Tests with a `TestPeer` run on the stepped clock, so their times do not depend on the CPU.

mod bad_peers;
mod codec;
mod encryption;
pub mod examples;
pub mod harness;
mod links;
mod noise;
mod random_frames;
mod rotation;
mod validator_1_0;
mod vectors;
mod versions;
