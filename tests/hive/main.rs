//! Whole hives on real Redis servers, as processes on loopback addresses.
//!
//! `HIVE_TEST_REDIS_SERVER` names another server than the chart's. Without a server every
//! test is skipped, or fails if `CI=true`. With `HIVE_TEST_POOL_MODE=shared`, clients share
//! connections to the master.
//!
//! `tests/run` runs the tests that are not ignored: at least one for each command and feature.
//! `tests/run all` adds long tests, variants, and tests that need a released program.
//!
//! # Time
//!
//! A result must not depend on who gets the CPU, so no test of `tests/run` limits how long something
//! takes. `benches/failover` measures outages.
//!
//! - Sidecars run with timeouts of a minute ([`helpers::hive`]), which is longer than a test waits
//!   for anything. A busy machine cannot trigger them, and a failover that a test sees was not
//!   caused by one of them.
//! - Tests with frozen nodes or with a quorum need `--peer-timeout` to expire. They set
//!   `SHORT_PEER_TIMEOUT_FLAG`.
//! - No flag sets the shortest limits, such as those of a switchover. The sidecars stretch them
//!   (`hive_net::ShortLimit`), so a test requests a switchover once, and expects no client to
//!   notice it.

mod helpers;

mod acting_leader;
mod advice;
mod app_proxy;
mod backup;
mod bad_input;
mod client_limits;
mod copies;
mod data_loss;
mod dev;
mod diagnosis;
mod dns;
mod failover;
mod forgotten_settings;
mod frozen_nodes;
mod harmful_clients;
mod import;
mod import_dump;
mod loading;
mod logs;
mod missing_member;
mod outages;
mod passwords;
mod pause;
mod quorum;
mod read_endpoint;
mod recovery;
mod replication;
mod restore;
mod resumed_writes;
mod secret;
mod sentinel;
mod sessions;
mod shutdown;
mod split_brain;
mod standby_site;
mod startup;
mod statefulset;
mod status;
mod stored_files;
mod switchover;
mod sync_replicas;
mod tls;
mod unusable_redis;
mod unwatched_syncs;
mod valkey;
mod versions;
mod volumes;
mod web_page;
