//! The manifests, the chart and the Compose files, rendered and checked without running them.
//!
//! These tests start no Redis and wait for nothing, so `tests/run` gives them the lowest priority.

mod api_server;
mod changes;
mod chart;
mod cluster_chart;
mod cluster_parity;
pub mod compose;
mod installation;
mod lint;
mod monitoring;
mod object_storage;
mod overlays;
mod platforms;
mod release;
mod rollout;
mod rules;
mod schemas;
mod settings;
