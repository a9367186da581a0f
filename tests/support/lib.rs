//! What tests and benches share. Look here before writing a helper.
//!
//! - Time: [`wait`], [`clock`].
//! - Settings of every part of a node: [`settings`].
//! - Whole hives as processes: [`hive`], and [`chaos`] in network namespaces. Both use
//!   [`agreement`] and [`node_logs`].
//! - A whole Redis Cluster as processes: [`cluster`].
//! - Clients: [`client`], [`service`], [`keys`], [`writer`], [`http`], [`browser`].
//! - Programs and files of earlier versions: [`releases`].
//! - The texts of messages: [`snapshots`].
//! - Single servers: [`servers`], [`redis_server`], [`fake_redis`], [`dropping_server`], [`dns`].
//! - The machine: [`files`], [`process`], [`ports`], [`namespaces`], [`certificates`],
//!   [`prerequisites`].
//! - What the documents promise: [`markdown`], [`log_events`], [`metrics`], [`promql`].
//! - Second implementations and random input: [`peer_decoder`], [`resp_reference`],
//!   [`fuzz_targets`], [`rng`].

// This crate has no unit tests, but `--lib` and `--all-targets` would compile it again to find them.
#![cfg(not(test))]

pub mod agreement;
pub mod browser;
pub mod certificates;
pub mod chaos;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod dns;
pub mod dropping_server;
pub mod fake_redis;
pub mod files;
pub mod fuzz_targets;
pub mod hive;
pub mod http;
pub mod keys;
pub mod log_events;
pub mod markdown;
pub mod metrics;
pub mod namespaces;
pub mod node_logs;
pub mod peer_decoder;
pub mod ports;
pub mod prerequisites;
pub mod process;
pub mod promql;
pub mod redis_server;
pub mod releases;
pub mod resp_reference;
pub mod rng;
pub mod servers;
pub mod service;
pub mod settings;
pub mod snapshots;
pub mod wait;
pub mod writer;
