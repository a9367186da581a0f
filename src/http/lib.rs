//! HTTP for nodes, proxies and commands: a server with limits, a client, and the parts of endpoints
//! that are about HTTP.
//!
//! This crate has no table of paths. A node and `redis-hive proxy` each implement
//! [`server::HttpHandler`], and build their responses from these modules. The data behind the
//! endpoints is defined in [`hive_status`].

pub mod admin;
pub mod auth;
pub mod client;
pub mod events;
pub mod help;
pub mod page;
pub mod response;
pub mod server;
