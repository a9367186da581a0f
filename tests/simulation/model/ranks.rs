//! INV-59: ranks do not fall.
//!
//! A rank that falls only loses a write if an unlucky election follows. This check reports the cause instead.

use std::collections::BTreeMap;

use hive_election::frame::Heartbeat;
use hive_election::{DataCopy, LineageId, Message, NodeRole, RedisRole, ReplId, RunId, Term};

use crate::world::World;

#[derive(Debug, Default)]
pub(crate) struct Ranks {
    /// What each host has relied on since its copy last began to count.
    floors: BTreeMap<usize, Floor>,
    /// The highest data version that a leader has announced for each stream. Unknown data that is promoted
    /// begins another lineage, and with it other versions.
    data_versions: BTreeMap<(LineageId, ReplId), u16>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Floor {
    /// The term and the offset of the last vote or confirmation, which hold while this Redis runs.
    in_memory: (RunId, (Term, u64)),
    /// The term of the last confirmation, which a volume that counts has too.
    confirmed: Term,
}

impl World {
    /// A node sends this message to one peer. A vote without a copy reports no rank, and does not count.
    pub(crate) fn record_reported_rank(&mut self, host: usize, message: &Message) {
        let is_confirmation = matches!(message, Message::MarkerAck(_));
        if (is_confirmation || matches!(message, Message::Vote(vote) if vote.copy.is_some()))
            && let Some(copy) = self.reported_copy(host)
            && let Some(term) = copy.term
            && let Some(floor) = self.invariants.ranks.floors.get_mut(&host)
        {
            let offset = if is_confirmation { confirmed_offset(&copy) } else { copy.offset };
            floor.in_memory = (copy.info.run_id, (term, offset));
            floor.confirmed = if is_confirmation { term } else { floor.confirmed };
        }
    }

    /// A person has given this host another volume, which claims to count although it has forgotten.
    pub(crate) fn forget_reported_rank(&mut self, host: usize) {
        self.invariants.ranks.floors.remove(&host);
    }

    pub(crate) fn check_ranks(&mut self, host: usize, heartbeat: &Heartbeat) {
        self.check_data_version(host, heartbeat);
        // A Redis that is gone or loads may still turn out to count.
        if heartbeat.sync.replicas == 0 || heartbeat.copy.is_none_or(|it| it.info.loading) {
            return;
        }
        let counts = heartbeat.sync.copy.counts() && heartbeat.sync.stored_epoch.0 > 0;
        let Some((run_id, rank)) = self.reported_rank(host).filter(|_| counts) else {
            self.invariants
                .ranks
                .floors
                .retain(|it, _| *it != host || heartbeat.sync.copy.counts());
            return;
        };
        let floor = *self.invariants.ranks.floors.entry(host).or_default();
        if rank.0 < floor.confirmed || (run_id == floor.in_memory.0 && rank < floor.in_memory.1) {
            self.record_violation("INV-59", host, || {
                format!("counts with {rank:?}, after {floor:?}")
            });
        }
    }

    fn check_data_version(&mut self, host: usize, heartbeat: &Heartbeat) {
        let master = heartbeat.followed_master().filter(|_| heartbeat.role == NodeRole::Leader);
        let Some((master, term)) = master.zip(heartbeat.master_term) else { return };
        let continued =
            heartbeat.copy.filter(|it| it.info.replid == master.replid).map(|it| it.info.replid2);
        let versions = &mut self.invariants.ranks.data_versions;
        let earlier = continued.and_then(|it| versions.get(&(master.lineage, it)).copied());
        let before =
            versions.insert((master.lineage, master.replid), term.data_version).or(earlier);
        // A Redis that refuses the metadata has nothing from which a restarted sidecar could know it.
        if before > Some(term.data_version)
            && self.hosts.iter().all(|it| !it.rejects_metadata && !it.old_version)
        {
            self.record_violation("INV-59 data version", host, || {
                format!("{before:?} falls to {term:?}")
            });
        }
    }

    fn reported_rank(&self, host: usize) -> Option<(RunId, (Term, u64))> {
        let copy = self.reported_copy(host)?;
        Some((copy.info.run_id, (copy.term?, copy.offset)))
    }

    fn reported_copy(&self, host: usize) -> Option<DataCopy> {
        self.hosts[host].sidecar.as_ref()?.election.local_copy().0.filter(DataCopy::is_complete)
    }
}

/// A marker is confirmed without a tick, so the offset of the copy may still include what was written
/// after a person promoted it. The marker came before that.
fn confirmed_offset(copy: &DataCopy) -> u64 {
    let is_promoted_by_hand = copy.info.role == RedisRole::Master && !copy.in_sync;
    let fork = copy.info.second_offset.checked_sub(1).filter(|_| is_promoted_by_hand);
    fork.map_or(copy.offset, |fork| fork.min(copy.offset))
}
