//! The scanners of `hive-resp`, which find where requests and replies end.

mod random;
mod real_server;
mod replies;
mod requests;
mod traffic;
