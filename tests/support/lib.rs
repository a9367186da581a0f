//! What tests and benches share: real servers, whole hives, clients, mocks, and waiting for a condition.

pub mod browser;
pub mod certificates;
pub mod chaos;
pub mod client;
pub mod dns;
pub mod fake_redis;
pub mod files;
pub mod fuzz_targets;
pub mod hive;
pub mod http;
pub mod keys;
pub mod log_events;
pub mod markdown;
pub mod metrics;
pub mod peer_decoder;
pub mod ports;
pub mod prerequisites;
pub mod process;
pub mod promql;
pub mod redis_driver;
pub mod redis_server;
pub mod resp_reference;
pub mod rng;
pub mod settings;
pub mod wait;
pub mod writer;
