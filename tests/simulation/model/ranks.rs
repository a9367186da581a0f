//! INV-59: ranks do not fall.
//!
//! A rank that falls only loses a write if an unlucky election follows. This check reports the cause instead.

use std::collections::BTreeMap;

use hive_election::frame::Heartbeat;
use hive_election::{LineageId, Message, NodeRole, ReplId, RunId, Term};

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
    /// A node sends this message to one peer.
    pub(crate) fn record_reported_rank(&mut self, host: usize, message: &Message) {
        let is_confirmation = matches!(message, Message::MarkerAck(_));
        if (is_confirmation || matches!(message, Message::Vote(_)))
            && let Some(rank) = self.reported_rank(host)
            && let Some(floor) = self.invariants.ranks.floors.get_mut(&host)
        {
            floor.in_memory = rank;
            floor.confirmed = if is_confirmation { rank.1.0 } else { floor.confirmed };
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
        let copy = self.hosts[host]
            .sidecar
            .as_ref()?
            .election
            .local_copy()
            .0
            .filter(|it| it.is_complete())?;
        Some((copy.info.run_id, (copy.term?, copy.offset)))
    }
}
