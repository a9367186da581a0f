//! A deterministic simulator for the election. The election, the operations, the peer codec and the
//! proxy's decisions about markers are the real ones. Everything around them is a model on a virtual clock: the rest of the sidecar, Redis, the
//! network, DNS and clients. A seed determines a whole run, so every failure can be replayed.
//!
//! All state is in one [`world::World`], and each module adds the methods of its subject to it.
//! A test scripts a world ([`scenario`]), lets random faults strike it ([`seeded_run`]), or puts each
//! of its parts into a state that lasts ([`lasting_states`]). The invariants are checked in all cases.
//!
//! Two terms appear everywhere:
//!
//! - A *host* is one pod with a sidecar and a Redis. It is named by its index in `World::hosts`.
//! - A *generation* counts how often a process was started on a host. An event carries the
//!   generation of the process that it is meant for, so that a restarted process does not get it.
//!
//! The order of random draws and of scheduled events decides what a seed does. A refactoring must
//! keep both.

// This crate has no unit tests, but `--lib` and `--all-targets` would compile it again to find them.
#![cfg(not(test))]

pub mod clients;
pub mod fault_model;
pub mod faults;
pub mod history;
pub mod hosts;
pub mod invariants;
pub mod lasting_faults;
pub mod lasting_states;
mod markers;
pub mod network;
pub mod operations;
mod oracle;
pub mod orders;
pub mod outages;
pub mod people;
mod possible_elections;
pub mod queries;
mod ranks;
pub mod redis;
mod replication_fence;
#[path = "../../support/rng.rs"]
pub mod rng;
pub mod scenario;
pub mod seeded_run;
pub mod sidecar;
pub mod status;
mod tasks;
pub mod volumes;
pub mod world;
