//! The peer protocol from outside: golden frames, a second decoder, and links over loopback.

mod attacks;
mod codec;
pub mod frames;
mod frozen;
mod hostile;
mod links;
mod net;
mod noise;
pub mod random;
mod rotation;
mod sealed;
mod vectors;
mod versions;
