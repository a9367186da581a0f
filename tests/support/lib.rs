//! What tests and benches share: real servers, whole hives, clients, mocks, and waiting for a condition.

pub mod browser;
pub mod certs;
pub mod chaos;
pub mod clients;
pub mod decoder;
pub mod dns;
pub mod files;
pub mod fuzz;
pub mod harness;
pub mod http;
pub mod keys;
pub mod logs;
pub mod markdown;
pub mod metrics;
pub mod mount;
pub mod ports;
pub mod program;
pub mod queries;
pub mod resp_compare;
pub mod resp_simple;
pub mod rng;
pub mod room;
pub mod servers;
pub mod service;
pub mod sources;
pub mod status;
pub mod tools;

use std::path::Path;

/// The root of the checkout.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is tests/support")
}
