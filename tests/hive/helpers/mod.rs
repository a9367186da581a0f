//! What several files of these tests share. Helpers that other test programs need too are in
//! `tests/support`.

pub mod alerts;
pub mod app_proxy;
pub mod checks;
pub mod commands;
pub mod hive;
pub mod old_server;
pub mod problems;
pub mod servers;
pub mod switchover;
pub mod volumes;
