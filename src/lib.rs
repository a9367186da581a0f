//! redis-hive: one small binary beside every Redis that makes the set highly available.
//!
//! A Rust program can start a node. These items keep working in later versions:
//!
//! - [`cli::main`] and [`cli::args::parse`],
//! - [`config::Config::from_flags`], and the fields of the `Config` that it returns, with their
//!   types,
//! - [`node::run`].
//!
//! Everything else in this crate and in the `hive-*` crates is internal, and may change in any
//! version.

pub mod cli;
pub mod node;

pub use hive_config as config;
// The types of the fields of `Config`, at the paths where they were released.
#[doc(hidden)]
pub use {
    hive_election as election, hive_redis::client, hive_redis::rdb as backup,
    hive_secrets as secrets,
};
