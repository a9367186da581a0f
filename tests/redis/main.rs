//! The Redis driver (`hive-redis`) against real servers, and the facts about Redis on which the
//! election relies.

mod facts;
mod fences;
mod harness;
mod metadata;
mod orders;
mod permissions;
mod replication_fence;
mod rescue;
mod resync;
mod rotation;
mod settings;
mod settings_sync;
mod sidecar_check;
mod states;
mod tls;
mod volume;
