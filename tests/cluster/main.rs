//! Whole hives on real Redis servers, as processes on loopback addresses.
//!
//! `HIVE_TEST_REDIS_SERVER` names another server binary than the one in PATH. Where none is
//! installed every test here is skipped loudly, and fails if `CI=true`. With `HIVE_TEST_POOL_MODE=shared`, clients share
//! connections to the master.

mod access;
mod application;
mod asks;
mod backup;
mod bad_input;
mod basics;
mod beside;
mod crowd;
mod data;
mod dev;
mod dns;
mod frozen;
mod health;
mod history;
mod import;
mod import_breaks;
mod import_older;
mod import_size;
mod load;
mod logs;
mod look;
mod loss;
mod members;
mod names;
mod namespace;
mod old_server;
mod outside;
mod page;
mod pause;
mod planned;
mod quorum;
mod reads;
mod repair;
mod rescue;
mod resolv_conf;
mod restore;
mod restore_from;
mod rolling;
mod secret;
mod secured;
mod sentinel;
mod sessions;
mod settings;
mod standby;
mod statefulset;
mod story;
mod strangers;
mod sync;
mod sync_changes;
mod users;
mod versions;
