//! ELECTION 2.6: a text about the copy that the node stores in its Redis. A restarted sidecar reads it again, and if
//! Redis restarts empty, the text is gone together with the copy.

use crate::Election;
use crate::facts::copies::copy_state;
use crate::io::{Action, RedisOrder, Target};
use crate::types::{CopyState, Epoch, LineageId, Master, ReplId, ReplicationInfo, RunId, Term};

/// The text that a node stores in its Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredMetadata {
    /// The newest epoch that the node knew.
    pub epoch: Epoch,
    /// Its copy.
    pub copy: Option<StoredCopy>,
    /// The copy that may replace it. A replica takes the id of its master before it has the data.
    pub next_copy: Option<StoredCopy>,
    /// With `--sync-replicas` only.
    pub sync: Option<StoredSyncState>,
}

/// What a restarted sidecar has to know of a copy, to compare it with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredCopy {
    /// Its replication id, by which Redis shows that it still has this copy.
    pub replid: ReplId,
    /// Its term.
    pub term: Term,
    /// Its lineage. After two changes of the master no other node has a replication id in common with an old copy, so
    /// nothing else shows that both are of one lineage. `None`: it was not certain.
    pub lineage: Option<LineageId>,
}

/// What `--sync-replicas` needs to know after a restart of the sidecar (8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredSyncState {
    /// The copy does not count.
    pub lost: bool,
    /// No other copy counts: all other nodes with a Redis have stopped.
    pub only_copy: bool,
    /// As in [`crate::SyncState`].
    pub tolerated_losses: u32,
    /// As in [`crate::SyncState`].
    pub required_copies: u32,
}

impl StoredMetadata {
    /// What the text says about the copy that this Redis has now. Its term is the older one, if both may be meant.
    fn copy_matching(&self, info: &ReplicationInfo) -> Option<StoredCopy> {
        let matches_replid =
            |id: ReplId| !id.is_none() && [info.replid, info.replid2].contains(&id);
        let both = [self.copy, self.next_copy].into_iter().flatten();
        both.filter(|copy| matches_replid(copy.replid)).min_by_key(|copy| copy.term)
    }
}

impl Election {
    /// The text in a Redis was read.
    pub(crate) fn record_metadata(
        &mut self,
        run_id: RunId,
        metadata: Option<StoredMetadata>,
        is_local: bool,
    ) {
        if self.settings.ablation.no_terms || self.settings.ablation.forget_terms {
            return;
        }
        if is_local {
            let known = self.metadata.local().is_some_and(|(stored_run, _)| stored_run == run_id);
            self.metadata.set_local(run_id, metadata);
            if known {
                return;
            }
        }
        self.metadata.record_read(run_id, metadata);
        if let Some(metadata) =
            metadata.filter(|metadata| is_local && self.epochs.is_plausible(metadata.epoch))
        {
            // It may have voted in that epoch.
            self.epochs.join(metadata.epoch);
        }
    }

    /// What is stored in this Redis about its copy.
    pub(crate) fn stored_copy(&self, info: &ReplicationInfo) -> Option<StoredCopy> {
        self.metadata.get(info.run_id)??.copy_matching(info)
    }

    /// The lineage of its copy that is stored in this Redis.
    pub(crate) fn stored_lineage(&self, info: &ReplicationInfo) -> Option<LineageId> {
        let metadata = self.metadata.get(info.run_id)??;
        // While no sidecar ran, a replica may have followed its master through more streams than it remembers. All of them
        // are of one lineage. Once there was a leader, the copy may be another one.
        let fallback = || {
            metadata.next_copy.or(metadata.copy).filter(|_| self.role.last_leadership().is_none())
        };
        let copy = metadata.copy_matching(info).or_else(fallback)?;
        copy.lineage.filter(|_| !self.settings.ablation.forget_lineages)
    }

    /// Stores the present knowledge in the local Redis. An acting leader does this for its master while no sidecar
    /// runs beside it.
    pub(crate) fn store_metadata(&mut self) {
        if self.settings.ablation.no_terms {
            return;
        }
        let epoch = self.epochs.highest();
        if let Some(info) = self.local.info()
            && self.local.is_responsive()
            && !info.loading
            // The present text must be read first.
            && self.metadata.get(info.run_id).is_some()
            && self.is_copy_recovered(info.run_id)
        {
            let complete = copy_state(&info) == CopyState::Complete;
            let (replid, lineage) = (info.replid, self.local.certain_lineage());
            let copy = self.local.term().filter(|_| complete);
            let copy = copy.map(|term| StoredCopy { replid, term, lineage });
            let mut copy = copy.or_else(|| self.restored_copy());
            if let Some(copy) = copy.as_mut().filter(|_| self.is_restore_unadopted()) {
                copy.term = Term::default();
            }
            let metadata = StoredMetadata {
                epoch,
                copy,
                next_copy: self.incoming_copy(),
                sync: self.sync_state_to_store(),
            };
            self.send_metadata(Target::Local, info.run_id, metadata);
        }
        if let Some(leader) = self.role.leader()
            && self.is_acting_leader()
            // Only the node of that Redis knows the part of --sync-replicas.
            && self.settings.sync_replicas == 0
            && let Some(term) = self.master_term()
        {
            let master = leader.leadership.master;
            let sidecar = self.node_of_redis(master.addr);
            if self.peers.heard(sidecar, self.now()).is_none() {
                let copy =
                    StoredCopy { replid: master.replid, term, lineage: Some(master.lineage) };
                let metadata =
                    StoredMetadata { epoch, copy: Some(copy), next_copy: None, sync: None };
                self.send_metadata(Target::Watched, master.run_id, metadata);
            }
        }
    }

    /// The copy that the local Redis is ordered to take, until it is in sync.
    fn incoming_copy(&self) -> Option<StoredCopy> {
        let leadership = self.leadership()?;
        let ordered = matches!(self.orders.pending(), Some(RedisOrder::Follow(_)));
        let is_following = ordered || self.local.is_replica_of(leadership.master.addr);
        let is_incoming =
            is_following && self.local.term().is_none_or(|term| term.epoch != leadership.epoch);
        let Master { run_id, replid, lineage, .. } = leadership.master;
        let term = self.term_of(run_id).filter(|_| is_incoming)?;
        Some(StoredCopy { replid, term, lineage: Some(lineage) })
    }

    fn send_metadata(&mut self, target: Target, run_id: RunId, metadata: StoredMetadata) {
        if self.metadata.record_sent(target, run_id, metadata) {
            self.actions.push(Action::StoreMetadata { target, run_id, metadata });
        }
    }
}
