//! Scripted runs, by subject. Each shows why a rule of `docs/internals/election-rules.md` exists.
//!
//! Unless a test says otherwise, A leads, its Redis is the master, and the other nodes follow. Each
//! test runs with several seeds, which vary the timing, and fails on any violated invariant.
//!
//! This file holds the settings and steps that several subjects share.

pub mod acting_leader;
pub mod address_reuse;
pub mod data_loss;
pub mod empty_nodes;
pub mod failover;
pub mod freezes;
pub mod harmful_requests;
pub mod import;
pub mod large_epochs;
pub mod lasting_faults;
pub mod lineages;
pub mod members;
pub mod partitions;
pub mod pause;
pub mod people;
pub mod quorum;
pub mod reach;
pub mod recovery;
pub mod restore;
pub mod resumed_writes;
pub mod site_takeover;
pub mod stopping;
pub mod switchover;
pub mod sync_replicas;
pub mod terms;
pub mod unapproved_syncs;
pub mod unreadable_copies;
pub mod volume_quorum;
pub mod volumes;

use hive_election::MovePolicy;
use hive_simulation::world::{MS, SEC, SimConfig, World};

pub fn quorum_of_two(config: &mut SimConfig) {
    config.quorum = 2;
}

/// Writes a few milliseconds apart, so that even a short pause shows as a gap between them.
pub fn frequent_writes(config: &mut SimConfig) {
    config.write_interval = 4 * MS;
}

/// Three members, and each write needs one copy besides the master's.
pub fn one_sync_replica(config: &mut SimConfig) {
    config.quorum = 2;
    config.members = 3;
    config.sync_replicas = 1;
    config.write_interval = 8 * MS;
}

pub fn two_sync_replicas(config: &mut SimConfig) {
    one_sync_replica(config);
    config.sync_replicas = 2;
}

pub fn preferred_sync_mode(config: &mut SimConfig) {
    one_sync_replica(config);
    config.sync_preferred = true;
}

/// Moves each node to a site of its own, with round trips of 80 ms, and lets clients write.
pub fn add_site_latency(w: &mut World) {
    w.net.extra_latency = 40 * MS;
    w.start_writers();
    w.run_for(3 * SEC);
    w.run_up_to(SEC);
}

/// The changes of master that were reported since the last call, sorted by host. Each is the
/// reporting host, and whether it called the change planned.
pub fn take_master_changes(w: &mut World) -> Vec<(usize, bool)> {
    let mut changes = std::mem::take(&mut w.invariants.master_changes);
    changes.sort_unstable();
    changes
}

/// These hosts, with the current leader moved to the front.
pub fn leader_first(w: &mut World, hosts: [usize; 3]) -> [usize; 3] {
    let leader = w.agreed_leader().expect("the nodes agree");
    let mut order = hosts.to_vec();
    order.retain(|host| *host != leader);
    [leader, order[0], order[1]]
}

/// Which sessions of this host moved to the new master at the last change of master.
pub fn move_policy(w: &World, host: usize) -> MovePolicy {
    w.hosts[host].sidecar.as_ref().map_or(MovePolicy::None, |sidecar| sidecar.sessions.move_policy)
}
