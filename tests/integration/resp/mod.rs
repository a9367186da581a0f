//! Where requests and replies end.

mod random;
mod replies;
mod requests;
mod server;
mod traffic;
