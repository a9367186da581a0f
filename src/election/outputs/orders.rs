//! What this node sends to Redis servers and to its volume: orders (ELECTION 7), probes and metadata.

use crate::facts::Facts;
use crate::rules::CountEvent;
use crate::rules::{RecordFate, ranking, volume};
use crate::{
    Action, Election, Master, RedisAddr, RedisOrder, RunId, StoredCopy, StoredMetadata, Target,
    Term, Time, VolumeOrder,
};

impl Election {
    /// Stores the current metadata in the local Redis. An acting leader also does this for its
    /// master while no sidecar runs there.
    pub(crate) fn store_metadata(&mut self) {
        if ablated!(self.facts, no_terms) {
            return;
        }
        let (epoch, site_takeovers) = (self.facts.epochs.highest(), self.pause.takeover().counter);
        let bare = StoredMetadata { epoch, site_takeovers, ..StoredMetadata::default() };
        let facts = &self.facts;
        if let Some(info) = facts.local.responsive_info().filter(|info| !info.loading)
            // Never overwrite metadata that has not been read yet.
            && facts.metadata.get(info.run_id).is_some()
            && self.sync.is_copy_recovered(facts, info.run_id)
        {
            let is_unadopted = self.operations.is_restore_unadopted();
            let mut copy = facts.local.copy_to_store().or_else(|| self.operations.restored_copy());
            if let Some(copy) = copy.as_mut().filter(|_| is_unadopted) {
                copy.term = Term::default();
            }
            let promoted = facts.volume.promotion().filter(|_| info.is_detached());
            let sync = self.sync.state_to_store(facts, self.shutdown.is_leaving(), is_unadopted);
            let next_copy = promoted.or(facts.local.next_copy_to_store());
            // If this sidecar ends during a load, the data is abandoned whatever happens to Redis then.
            let is_loading = info.is_loading_from_sidecar() && copy.is_none();
            let is_abandoned = facts.local.is_abandoned() || is_loading;
            self.send_metadata(
                Target::Local,
                info.run_id,
                StoredMetadata { copy, next_copy, sync, is_abandoned, ..bare },
            );
        }
        if let Some(master) = self.facts.master().filter(|_| self.facts.is_acting_leader())
            // With `--sync-replicas`, store nothing: that would overwrite metadata that only the
            // master's own node knows.
            && self.facts.settings.sync_replicas == 0
            && let Some(term) = self.facts.master_term()
            && self.facts.heard(self.facts.node_of_redis(master.addr)).is_none()
        {
            let copy =
                Some(StoredCopy { replid: master.replid, term, lineage: Some(master.lineage) });
            self.send_metadata(Target::Watched, master.run_id, StoredMetadata { copy, ..bare });
        }
    }

    fn send_metadata(&mut self, target: Target, run_id: RunId, metadata: StoredMetadata) {
        if self.facts.metadata.record_sent(target, run_id, metadata) {
            if metadata.sync.is_some() {
                self.facts.metadata.await_confirmation(self.facts.clock.awake());
            }
            self.actions.push(Action::StoreMetadata { target, run_id, metadata });
        }
    }

    /// Tells the driver which stream the local Redis may copy (rule 2.15). A person may point a Redis at any
    /// master during a pause, and the master has no link. Otherwise an earlier approval stays until there is
    /// a new one, also through a restart of the sidecar.
    pub(crate) fn publish_approved_stream(&mut self) {
        let local = &self.facts.local;
        let is_free = self.pause.is_on() || (local.is_hive_master() && local.has_master_role());
        let stream = local.approved_stream().filter(|_| !is_free);
        if let Some(run_id) = local.run_id().filter(|_| is_free || stream.is_some())
            && self.facts.orders.record_approval(run_id, stream)
        {
            self.actions.push(Action::ApproveStream { run_id, stream });
        }
    }

    /// Probes one Redis, unless a probe is running or one that was sent at `not_before` or later
    /// has an answer.
    pub(crate) fn probe(&mut self, addr: RedisAddr, not_before: Time) {
        if self.facts.probes.request(addr, not_before, self.facts.now(), None) {
            self.actions.push(Action::Probe(addr));
        }
    }

    /// Probes every target that has not answered a probe sent at `not_before` or later.
    pub(crate) fn probe_all(&mut self, not_before: Time) {
        self.probe_each(|_, _| not_before);
    }

    /// Probes every target that has not answered a probe sent at the time `not_before` gives for it.
    pub(crate) fn probe_each(&mut self, not_before: impl Fn(&Facts, RedisAddr) -> Time) {
        let started = self.facts.start_probes(ranking::best_copy(&self.facts, None), not_before);
        self.actions.extend(started.into_iter().map(Action::Probe));
    }

    /// Raises or withdraws the count in the record. Votes wait for that, so it comes before all other
    /// orders to the volume (rule 9.12).
    pub(crate) fn refresh_recorded_count(&mut self) {
        let (facts, wanted) = (&self.facts, self.sync.epoch_to_record(&self.facts));
        let is_known =
            facts.local.run_id().is_some_and(|it| self.sync.is_copy_recovered(facts, it));
        if is_known && facts.volume.is_count_outdated(wanted) {
            self.send_volume_order(VolumeOrder::CountUntil(wanted));
        }
    }

    /// Brings the record up to date.
    pub(crate) fn refresh_record(&mut self) {
        if !self.facts.settings.persistence {
            return;
        }
        self.rescue.refresh_related_runs(&self.facts);
        // A loading Redis cannot be detached, and then copies whatever runs at its master's address.
        let local = &self.facts.local;
        let is_unapproved = |it: &Master| {
            local.is_replica_of(it.addr)
                && local.approved_stream().is_some_and(|stream| stream != it.replid)
        };
        if let Some(master) = self.facts.master().filter(is_unapproved)
            && local.info().is_some_and(|info| info.loading || info.syncing)
            && let Some(rescue) = self.rescue.required_rescue(&self.facts, Some(&master))
        {
            return self.send_volume_order(rescue);
        }
        if self.facts.has_obsolete_record() {
            return self.send_volume_order(VolumeOrder::Void);
        }
        let may_exit = self.shutdown.may_exit();
        if let Some(record) =
            self.recorder.due_record(&self.facts, &self.sync, &self.pause, may_exit)
        {
            self.send_volume_order(VolumeOrder::Write(record));
        }
    }

    fn send_volume_order(&mut self, order: VolumeOrder) {
        let now = self.facts.now();
        if let Some(run_id) = self.facts.volume.ready_for_order(now) {
            let id = self.facts.orders.next_id();
            self.facts.volume.record_order(id, order.clone(), now);
            self.actions.push(Action::Volume { id, run_id, order });
        }
    }

    /// Whether the local Redis may execute this order now. If the order can replace the files on the
    /// volume, this does what is needed first: it rescues them, and voids a record that would
    /// overstate the new data (rules 9.3, 9.9).
    fn prepare_volume(&mut self, order: RedisOrder) -> bool {
        let is_empty = self.facts.local.actual_copy().is_some_and(|copy| !copy.has_data());
        let source = match order {
            _ if !self.facts.settings.persistence => return true,
            RedisOrder::Follow(source) => Some(source),
            // After a failed full sync, a promotion rewrites the files with what is in memory.
            RedisOrder::Promote { .. } if is_empty && !self.facts.volume.is_stored() => None,
            _ => return true,
        };
        let master = self.pause.master_to_follow(&self.facts, &self.sync);
        let master = master.filter(|master| Some(master.addr) == source);
        if self.facts.local.admission().is_held_back() {
            return false;
        }
        let order = match self.rescue.required_rescue(&self.facts, master.as_ref()) {
            Some(rescue) => rescue,
            None => match volume::record_fate(&self.facts, master) {
                RecordFate::Stays => return self.facts.volume.pending_order().is_none(),
                RecordFate::AwaitsAnnouncement => return false,
                RecordFate::Void => VolumeOrder::Void,
            },
        };
        self.send_volume_order(order);
        false
    }

    /// Sends an order to the local Redis, in place of any unanswered one. Returns `false` if the
    /// order has to wait for the volume, and must be given again.
    pub(crate) fn send_local_order(&mut self, order: RedisOrder) -> bool {
        let Some(run_id) = self.facts.local.run_id().filter(|_| self.prepare_volume(order)) else {
            return false;
        };
        let id = self.facts.orders.record_sent(order, self.facts.now());
        match order {
            RedisOrder::Follow(from) => self.prepare_to_follow(from),
            RedisOrder::Promote { was_empty: true } => self.facts.expect_new_stream(),
            _ => {}
        }
        // These orders change the stream, so a sidecar that restarts has to find the next one in Redis.
        if matches!(order, RedisOrder::Follow(_) | RedisOrder::Promote { .. }) {
            self.store_metadata();
            self.publish_approved_stream();
        }
        self.actions.push(Action::Redis { id, target: Target::Local, run_id, order });
        true
    }

    fn prepare_to_follow(&mut self, from: RedisAddr) {
        let master = self.pause.master_to_follow(&self.facts, &self.sync);
        if let Some(master) = master.filter(|master| master.addr == from) {
            // The master may rank with the term of a copy that it contains, such as the local one.
            let copy =
                self.facts.copy_of_master(&master).filter(|it| it.info.replid == master.replid);
            let ranking = ranking::order(&self.facts);
            let term = copy.and_then(|copy| ranking.known_term(&copy));
            // A leader that has stepped down follows even a lower rank (rule 2.8), which a copy that counts must not get.
            let own =
                self.facts.local.complete_copy().filter(|own| own.info.replid != master.replid);
            if own.zip(copy).is_some_and(|(own, copy)| ranking.compare(&own, &copy).is_gt()) {
                self.sync.record(CountEvent::MemoryLost);
            }
            self.facts.approve_stream(&master, term.or(self.facts.term_of(&master)));
        }
        self.facts.step_downs.prefer(None);
        self.facts.volume.plan_promotion(None);
    }

    /// Sends an order to the master of this leader, and returns its id.
    pub(crate) fn order_master(&mut self, order: RedisOrder) -> Option<u64> {
        let (run_id, id) = (self.facts.master()?.run_id, self.facts.orders.next_id());
        let target = if self.facts.has_local_master() { Target::Local } else { Target::Watched };
        self.actions.push(Action::Redis { id, target, run_id, order });
        Some(id)
    }
}
