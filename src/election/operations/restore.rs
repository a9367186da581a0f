//! Replacing the data of the hive by a file or by the data of an outside server (ELECTION 2.11,
//! 2.12), and starting an empty hive from a backup (rule 2.13).
//!
//! One replica leaves its master and loads the file, which its sidecar sends as a master would.
//! Until the file is complete, this copy counts as empty, so a broken transfer changes nothing.
//! Then it ranks above all earlier data ([`Term::data_version`]): the leader hands over to it, and
//! every other node copies it, even a node that was away.
//!
//! An import arrives in the same way and then keeps changing. It counts as empty until the cutover,
//! when the outside server stops accepting writes.
//!
//! A node runs one such operation at a time: first as a [`PendingRestore`], then as a
//! [`RestoredCopy`], until the copies of the hive show its [`Outcome`].

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::rules::pause::PAUSED_MESSAGE;
use crate::rules::{
    CountEvent, PauseState, SyncReplicas, bootstrap, compat, ranking, surviving_master, volume,
};
use crate::{
    AdminResult, BackupOffer, CopyState, DataCopy, DataOrigin, DataSource, Election, FirstData,
    LineageId, NodeId, NodeRole, OperationId, OperationRequest, OperationView, Outcome, RedisAddr,
    RedisOrder, RedisRole, ReplId, ReplicationInfo, RunId, StoredCopy, Term, Time, VolumeState,
};

/// An operation ends if no master has its data for this long. An election normally takes less than
/// a second.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// An operation ends if too few other members have its data after this time without progress of a
/// full sync. It includes the rewrite of their AOFs.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// How many outcomes are kept. The owner of an operation reads its outcome within seconds.
const MAX_OUTCOMES: usize = 8;

/// Limits the replication ids that are remembered for new data. Each failover adds one.
const MAX_REPLIDS: usize = 32;

const SUSPENDED_MESSAGE: &str =
    "this node was suspended for longer than --peer-timeout: restore the file again";

pub const LATE_MESSAGE: &str = "the Redis with the file did not become the master in time";

const CANCELLED_MESSAGE: &str = "it was cancelled";

/// Why a request is refused. [`AdminResult::Ineligible`] means that a later attempt may succeed.
type Refusal = (AdminResult, String);

/// The running operation, and what this node knows of others.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    /// The file or import that the local Redis is loading.
    pending: Option<PendingRestore>,
    /// The data that the local Redis has restored, until it is the master.
    restored: Option<RestoredCopy>,
    outcomes: Vec<(OperationId, Outcome)>,
    backup_offer: BackupOffer,
    /// The offers that the driver has reported since the hive last had data.
    reported_offers: BTreeMap<NodeId, BackupOffer>,
    /// Some node has offered a backup. The hive must not start empty, even if that node vanishes.
    had_backup: bool,
}

/// A file or an import that the local Redis is loading.
#[derive(Debug)]
pub(crate) struct PendingRestore {
    id: OperationId,
    /// The Redis process that loads the data.
    run_id: RunId,
    /// Where the sidecar serves the data.
    from: RedisAddr,
    /// The replication id that the data gets. `None` for an import until the cutover, because its
    /// data still changes.
    replid: Option<ReplId>,
    lineage: LineageId,
    source: DataSource,
    /// The newest term when the load began. The node may hear no other copy when it ends.
    earlier_term: Term,
    /// The term that the data gets. It is set once Redis has all data.
    term: Option<Term>,
    /// Why the operation must not complete, although Redis has all data.
    cancelled: Option<&'static str>,
}

/// New data that takes part in the ranking, until it is known whether the hive keeps it.
#[derive(Debug)]
pub(crate) struct RestoredCopy {
    id: OperationId,
    run_id: RunId,
    /// The replication id with which the data was loaded.
    replid: ReplId,
    data_version: u16,
    source: DataSource,
    cancelled: Option<&'static str>,
    /// The replication ids of the masters that have had this data; empty until the local Redis is
    /// promoted. `replid` is not among them, because the earlier data of the hive may come from the
    /// same old server.
    master_replids: Vec<ReplId>,
    /// When the master last had this data, or else when it was loaded.
    served_at: Time,
    /// When a full sync last made progress, or else when the data was loaded.
    copied_at: Time,
}

impl RestoredCopy {
    /// Only a file is revoked, and only before its promotion. An import or a backup may be the last
    /// copy of its data.
    fn is_revocable(&self) -> bool {
        matches!(self.source, DataSource::File(_)) && self.master_replids.is_empty()
    }

    fn is_held_by(&self, copy: &DataCopy) -> bool {
        let is_loader = copy.info.run_id == self.run_id && copy.info.replid == self.replid;
        copy.is_complete() && (is_loader || self.master_replids.contains(&copy.info.replid))
    }

    /// Records the replication id that the data has got in this copy by a promotion, if any.
    fn record_promotion(
        &mut self,
        ReplicationInfo { run_id, replid, replid2, .. }: ReplicationInfo,
    ) {
        let is_loader = run_id == self.run_id && replid2 == self.replid;
        let continues = is_loader || self.master_replids.contains(&replid2);
        let replids = &mut self.master_replids;
        if continues && !replids.contains(&replid) && replids.len() < MAX_REPLIDS {
            replids.push(replid);
        }
    }
}

impl Election {
    // --- Requests ---

    pub(crate) fn handle_operation(&mut self, token: u64, request: OperationRequest) {
        let result = match request {
            OperationRequest::CheckImport => self.validate_import().map(drop),
            OperationRequest::Load { id, from, source } => self.start_loading(id, from, source),
            OperationRequest::Cutover { id, replid, dry_run } => {
                self.operations.cut_over(&self.facts, &self.pause, id, replid, dry_run)
            }
            OperationRequest::Cancel(id) => {
                self.operations.cancel_operation(id, CANCELLED_MESSAGE);
                Ok(())
            }
            OperationRequest::OfferBackup { node, offer } => {
                self.operations.reported_offers.insert(node, offer);
                Ok(())
            }
            OperationRequest::StartWithoutBackup => self.start_without_backup(),
        };
        // Continue in this tick, because after a cutover the clients of the old server are waiting.
        self.refresh_restore();
        let (result, message) = result.err().unwrap_or((AdminResult::Done, String::new()));
        self.respond(token, result, message);
    }

    fn start_loading(
        &mut self,
        id: OperationId,
        from: RedisAddr,
        source: DataSource,
    ) -> Result<(), Refusal> {
        let facts = &self.facts;
        let ((run_id, lineage), replid) = match source {
            DataSource::File(replid) => (self.validate_restore()?, Some(replid)),
            DataSource::Import => (self.validate_import()?, None),
            DataSource::Backup(replid) => {
                match self.operations.validate_bootstrap(facts, &self.sync, &self.pause)? {
                    (FirstData::Backup { node, .. }, empty) if node == facts.settings.me => {
                        ((empty.run_id, replid), Some(replid))
                    }
                    _ => return Err(conflict("another node has newer data by now")),
                }
            }
        };
        let (earlier_term, term, cancelled) = (newest_term(facts), None, None);
        self.operations.pending = Some(PendingRestore {
            id,
            run_id,
            from,
            replid,
            lineage,
            source,
            earlier_term,
            term,
            cancelled,
        });
        Ok(())
    }

    /// Checks that the local Redis may load a file now. Returns its run id and the lineage of its
    /// copy.
    fn validate_restore(&self) -> Result<(RunId, LineageId), Refusal> {
        let facts = &self.facts;
        let refused = |reason| Err(conflict(reason));
        let ineligible = |reason| Err((AdminResult::Ineligible, reason));
        let Some(leadership) = facts.leadership().filter(|_| facts.role.is_follower()) else {
            return ineligible(format!(
                "{} has no leader, or leads: send the file to a replica",
                facts.settings.me
            ));
        };
        if self.operations.pending.is_some() || self.operations.restored.is_some() {
            return refused("the local Redis receives other data already");
        }
        validate_data_replacement(facts, &self.pause)?;
        if self.hold.is_active() {
            return ineligible(String::from("the master is moving: try again"));
        }
        let copy = facts.local.copy().filter(|copy| copy.in_sync && facts.local.is_responsive());
        let Some(copy) = copy else {
            return ineligible(format!("the copy of {} is not in sync", facts.settings.me));
        };
        let incomplete = facts.heartbeats().find(|(_, _, heartbeat)| {
            !heartbeat.witness && heartbeat.copy.is_none_or(|copy| !copy.is_complete())
        });
        match incomplete {
            Some((node, _, _)) => {
                ineligible(format!("the Redis of {node} has no complete copy: try again later"))
            }
            None => Ok((copy.info.run_id, leadership.master.lineage)),
        }
    }

    fn validate_import(&self) -> Result<(RunId, LineageId), Refusal> {
        validate_spare_copy(&self.facts, &self.sync).and_then(|()| self.validate_restore())
    }

    /// Cancels a restore after this process was suspended (rule 3). Clients have kept writing to
    /// the old data, and the operator may no longer expect the restore. An import continues,
    /// because its outside server refuses writes until the hive has the data.
    pub(crate) fn invalidate_restore(&mut self) {
        let file =
            self.operations.pending.as_ref().filter(|it| matches!(it.source, DataSource::File(_)));
        if let Some(id) = file.map(|restore| restore.id) {
            self.operations.cancel_operation(id, SUSPENDED_MESSAGE);
            self.facts.record_restoring(self.operations.pending.is_some());
        }
        if self.operations.restored.as_ref().is_some_and(RestoredCopy::is_revocable) {
            self.revoke_restored_copy(SUSPENDED_MESSAGE);
        }
    }

    pub fn operation_view(&self) -> OperationView {
        let facts = &self.facts;
        let responsive = facts.reachable().filter(|(_, _, it)| it.redis_responsive);
        let others = responsive.filter_map(|(node, _, heartbeat)| Some((node, heartbeat.copy?)));
        let own = facts.local.responsive_copy().map(|copy| (facts.settings.me, copy));
        let released = facts.heartbeats().filter(|(_, _, it)| it.backup_offer.is_none());
        OperationView {
            leadership: facts.leadership(),
            master: facts.master_copy(),
            copies: own.into_iter().chain(others).collect(),
            required_copies: self.sync.copies_needed(facts),
            loading: self.operations.pending.as_ref().map(|restore| restore.id),
            outcomes: self.operations.outcomes.clone(),
            first_data: awaits_first_data(facts).then(|| self.operations.choose_first_data(facts)),
            is_known_empty: awaits_first_data(facts)
                && self.operations.validate_bootstrap(facts, &self.sync, &self.pause).is_ok(),
            without_backup_offer: released.map(|(node, _, _)| node).collect(),
        }
    }

    // --- The first data of an empty hive ---

    fn start_without_backup(&mut self) -> Result<(), Refusal> {
        match self.operations.validate_bootstrap(&self.facts, &self.sync, &self.pause)?.0 {
            // The promotion gives the keys from the disk a backlog. The copy then counts as
            // complete, and is elected like a master whose sidecar has restarted.
            FirstData::Disk(node) if node == self.facts.settings.me => {
                self.send_local_order(RedisOrder::Promote { was_empty: true });
            }
            FirstData::Empty => self.facts.allow_empty_start(true),
            _ => return Err(conflict("a node has reported other data by now")),
        }
        Ok(())
    }

    // --- Loading the data ---

    pub(crate) fn refresh_restore(&mut self) {
        // The backups may change before the hive is empty again, so the permission does not last.
        if self.facts.leadership().is_some() {
            self.facts.allow_empty_start(false);
        }
        self.operations.refresh_backup_offers(&self.facts);
        self.refresh_pending_restore();
        self.facts.record_restoring(self.operations.pending.is_some());
        self.refresh_restored_copy();
    }

    /// Once Redis has loaded the data, stores the data's new term. Once Redis has been detached
    /// after that, lets the copy take part in the ranking.
    fn refresh_pending_restore(&mut self) {
        let Some(restore) = &self.operations.pending else { return };
        let PendingRestore {
            id,
            run_id,
            replid,
            lineage,
            source,
            earlier_term,
            term,
            cancelled,
            ..
        } = *restore;
        let is_bootstrap = matches!(source, DataSource::Backup(_));
        if is_bootstrap && term.is_none() && hive_has_data(&self.facts) {
            return self.operations.fail_restore("the hive has data by now");
        }
        let Some(info) = self.facts.local.info().filter(|it| it.run_id == run_id) else {
            return self.operations.fail_restore("the local Redis has ended: see its log");
        };
        if info.loading || (replid != Some(info.replid) && term.is_none()) {
            return;
        }
        // Redis had all data and is being detached, so it will not load that data again.
        if replid != Some(info.replid) {
            self.facts.local.abandon();
            let reason = "the local Redis has another replication id, as after a REPLICAOF by hand";
            return self.operations.fail_restore(reason);
        }
        // Loading takes a while, and a pause may have begun meanwhile.
        let unranked = !is_bootstrap && term.is_none();
        if unranked && let Err((_, reason)) = validate_data_replacement(&self.facts, &self.pause) {
            return self.operations.fail_restore(&reason);
        }
        let term = match term {
            Some(term) => term,
            // The lowest term: any data that the hive had before is worth more than a backup.
            None if is_bootstrap => Term::default(),
            None => newest_term(&self.facts)
                .max(earlier_term)
                .after_restore(self.facts.epochs.highest()),
        };
        if info.is_detached() {
            self.facts.local.record_loaded(info.replid, lineage, term);
            if !is_bootstrap {
                // The restore replaces all acknowledged writes on purpose, so this copy counts for
                // `--sync-replicas` although it lacks them (rule 8.3).
                self.sync.record(CountEvent::Won);
                // No leader would hand over to a node that has failed as master a moment ago.
                self.facts.orders.forget_failed_promotion();
                // Nor to one whose disk has failed, and only a master's record would show that it works.
                self.facts.volume.restart_failure_timer(self.facts.now());
            }
            let (replid, master_replids, served_at) = (info.replid, Vec::new(), self.facts.now());
            self.operations.pending = None;
            self.operations.restored = Some(RestoredCopy {
                id,
                run_id,
                replid,
                data_version: term.data_version,
                source,
                cancelled,
                master_replids,
                served_at,
                copied_at: served_at,
            });
            if let (DataSource::File(_), Some(reason)) = (source, cancelled) {
                self.revoke_restored_copy(reason);
            }
        } else if let Some(restore) = &mut self.operations.pending {
            restore.term = Some(term);
            // Store the term before Redis is detached, so that a restarted sidecar knows how the
            // copy ranks.
            self.store_metadata();
        }
    }

    // --- The outcome ---

    /// Ends the operation as soon as the copies of the hive show what has become of its data.
    fn refresh_restored_copy(&mut self) {
        let Some(mut restored) = self.operations.restored.take() else { return };
        let (now, master) = (self.facts.now(), self.facts.master_copy());
        let copies: Vec<DataCopy> = self.facts.all_copies().chain(master).collect();
        copies.iter().for_each(|copy| restored.record_promotion(copy.info));
        let serving =
            master.filter(|it| it.info.role == RedisRole::Master && restored.is_held_by(it));
        if serving.is_some() {
            restored.served_at = now;
            let origin = match restored.source {
                DataSource::Import => DataOrigin::Import,
                DataSource::File(_) | DataSource::Backup(_) => DataOrigin::Backup,
            };
            self.history.record_origin(&self.facts, &self.sync, origin);
        }
        let window = self.facts.settings.peer_timeout;
        if self
            .facts
            .heartbeats()
            .any(|(it, ..)| self.facts.peers.is_load_progressing(it, now, window))
        {
            restored.copied_at = now;
        }
        let needed = self.sync.copies_needed(&self.facts);
        let is_held = copies.iter().any(|copy| restored.is_held_by(copy));
        let is_late = now.since(restored.served_at) >= TAKEOVER_TIMEOUT;
        // A file must become the master at once or never, because it would replace whatever clients
        // write meanwhile. While clients are held, the leader is already handing over to this node.
        let is_promoting = matches!(self.facts.orders.pending(), Some(RedisOrder::Promote { .. }));
        let revocation = restored
            .cancelled
            .or(self.pause.is_on().then_some(PAUSED_MESSAGE))
            .or(is_late.then_some(LATE_MESSAGE))
            .filter(|_| restored.is_revocable() && !self.hold.is_active() && !is_promoting);
        let outcome = match serving
            .map(|master| (master, count_holders(&self.facts, &self.sync, &self.pause, &master)))
        {
            Some((master, holders))
                if (needed == 0 || holders > needed)
                    && !volume::awaits_volume(&self.facts, &self.pause) =>
            {
                Outcome::Replaced { keys: master.info.keys }
            }
            Some((_, holders)) if now.since(restored.copied_at) >= COPY_TIMEOUT => {
                Outcome::Unconfirmed { copies: holders.saturating_sub(1), needed }
            }
            _ if !is_held && restored.master_replids.is_empty() => Outcome::Failed(String::from(
                "the local Redis lost the data before it became the master",
            )),
            _ if !is_held && master.is_some() => {
                // The data may return from a volume, and wins if no client has written meanwhile. Or the
                // master has it, and this node has missed the promotions that would show that.
                let version = copies.iter().filter_map(|it| Some(it.term?.data_version)).max();
                let may_have_it =
                    restored.data_version > 0 && version >= Some(restored.data_version);
                match self.facts.settings.persistence || may_have_it {
                    true => Outcome::Undecided,
                    false => Outcome::Lost,
                }
            }
            _ if is_late && !restored.is_revocable() => Outcome::Undecided,
            _ => {
                self.operations.restored = Some(restored);
                return revocation.map_or((), |reason| self.revoke_restored_copy(reason));
            }
        };
        self.operations.record_outcome(restored.id, outcome);
    }

    fn revoke_restored_copy(&mut self, reason: &str) {
        let Some(restored) = self.operations.restored.take() else { return };
        if self.facts.local.copy().is_some_and(|copy| restored.is_held_by(&copy)) {
            self.facts.local.abandon();
            self.sync.record(CountEvent::MemoryLost);
        }
        self.operations.record_outcome(restored.id, Outcome::Failed(String::from(reason)));
    }
}

impl Operations {
    fn cut_over(
        &mut self,
        facts: &Facts,
        pause: &PauseState,
        id: OperationId,
        replid: ReplId,
        dry_run: bool,
    ) -> Result<(), Refusal> {
        let import = self.pending.as_ref().filter(|it| it.id == id && it.replid.is_none());
        let run_id = import.ok_or(conflict("the local Redis follows no other server"))?.run_id;
        validate_data_replacement(facts, pause)?;
        let info = facts.local.responsive_info();
        if !info.is_some_and(|it| it.run_id == run_id && it.replid == replid && !it.loading) {
            let reason = "the local Redis does not have all data yet";
            return Err((AdminResult::Ineligible, String::from(reason)));
        }
        if let Some(import) = self.pending.as_mut().filter(|_| !dry_run) {
            import.replid = Some(replid);
        }
        Ok(())
    }

    /// If Redis does not have all data of this operation, it returns to its master. A file that it
    /// has loaded is revoked.
    fn cancel_operation(&mut self, id: OperationId, reason: &'static str) {
        if let Some(restore) = self.pending.as_mut().filter(|restore| restore.id == id) {
            // Once Redis has all data it may already be detaching. If the operation were dropped
            // now, its data could win an election by size alone, without a lineage and a term.
            match restore.term {
                Some(_) => restore.cancelled = Some(reason),
                None => self.fail_restore(reason),
            }
        }
        if let Some(restored) = self.restored.as_mut().filter(|restored| restored.id == id) {
            restored.cancelled = Some(reason);
        }
    }

    /// Checks that the whole hive is empty, as far as that can be known. Returns the data with
    /// which it has to start, and the `INFO` of the local Redis.
    fn validate_bootstrap(
        &self,
        facts: &Facts,
        sync: &SyncReplicas,
        pause: &PauseState,
    ) -> Result<(FirstData, ReplicationInfo), Refusal> {
        if facts.role.kind() != NodeRole::Candidate {
            return Err(conflict("this node has just started, or has a leader"));
        }
        if pause.is_on() || facts.role.is_stopping() {
            return Err(conflict("failovers are paused, or this node is stopping"));
        }
        if let Some(surviving) = surviving_master::find(facts, sync) {
            return Err(conflict(&format!("the master {} is alive", surviving.master.addr)));
        }
        bootstrap::require_no_data_anywhere(facts, sync).map_err(|wait| conflict(&wait.text))?;
        let empty = facts.local.responsive_copy().filter(|copy| copy.state == CopyState::Empty);
        let empty = empty.ok_or(conflict("the local Redis has data, or does not answer"))?;
        Ok((self.choose_first_data(facts), empty.info))
    }

    /// Compares the disks and the backups of all nodes (rule 2.13).
    fn choose_first_data(&self, facts: &Facts) -> FirstData {
        let mut offers = Vec::from([(facts.settings.me, self.backup_offer)]);
        for (node, _, heartbeat) in facts.heartbeats() {
            let reported = self.reported_offers.get(&node).copied();
            match heartbeat.backup_offer.or(reported) {
                Some(offer) if heartbeat.role == NodeRole::Candidate => offers.push((node, offer)),
                Some(_) => {
                    return FirstData::Unknown(format!("{node} is starting, or has a master"));
                }
                None => return FirstData::Unknown(format!("{node} has not named its backups")),
            }
        }
        let find = |is_wanted: fn(&BackupOffer) -> bool| {
            offers.iter().filter(|(_, offer)| is_wanted(offer)).map(|(node, _)| *node).min()
        };
        if let Some(node) = find(|offer| offer.searching) {
            return FirstData::Unknown(format!("{node} looks for backups"));
        }
        let ranking = ranking::order(facts);
        let disks = facts.copies_by_node().filter(|(node, copy)| {
            let member = facts.heartbeat(*node).map_or(&facts.membership, |it| &it.membership);
            let has_keys = copy.info.keys > 0 && !copy.info.is_loading_from_sidecar();
            has_keys && !facts.starts_without(&member.name)
        });
        if let Some((node, _)) =
            disks.max_by(|a, b| ranking.compare(&a.1, &b.1).then(b.0.cmp(&a.0)))
        {
            return FirstData::Disk(node);
        }
        // Of the nodes with the newest backup, the node with the fewest failed loads goes first,
        // because its Redis may be able to load the file.
        let backups = offers.iter().filter_map(|(node, offer)| {
            Some((offer.started_at?, Reverse(offer.failed_loads), Reverse(*node)))
        });
        if let Some((_, Reverse(failed_loads), Reverse(node))) = backups.max() {
            return FirstData::Backup { node, has_failed: failed_loads > 0 };
        }
        let damaged = find(|offer| offer.failed_loads > 0).map(FirstData::Damaged);
        let other_hive = find(|offer| offer.has_other_hives).map(FirstData::OtherHive);
        let gone = self.had_backup.then_some(FirstData::BackupGone);
        damaged.or(other_hive).or(gone).unwrap_or(FirstData::Empty)
    }

    /// Forgets all offers while the hive has data. If that data is lost, the nodes must read their
    /// directories again, because the files may have changed by then.
    fn refresh_backup_offers(&mut self, facts: &Facts) {
        if awaits_first_data(facts) {
            let heard = facts.heartbeats().filter_map(|(_, _, it)| it.backup_offer);
            let mut offers = heard.chain(self.reported_offers.values().copied());
            self.had_backup |= offers.any(|offer| offer.started_at.is_some());
        } else {
            self.reported_offers.clear();
            // A node that has loaded the backup may be lost before this node has a copy.
            self.had_backup &= facts.local.complete_copy().is_none();
        }
        let searching = facts.settings.has_restore_source && !facts.settings.witness;
        let unread = BackupOffer { searching, ..BackupOffer::default() };
        let own = self.reported_offers.get(&facts.settings.me);
        self.backup_offer = own.copied().unwrap_or(unread);
    }

    fn fail_restore(&mut self, reason: &str) {
        if let Some(restore) = self.pending.take() {
            self.record_outcome(restore.id, Outcome::Failed(String::from(reason)));
        }
    }

    fn record_outcome(&mut self, id: OperationId, outcome: Outcome) {
        self.outcomes.insert(0, (id, outcome));
        self.outcomes.truncate(MAX_OUTCOMES);
    }

    /// The metadata to store for a restore or an import that Redis has loaded in full, while Redis
    /// is not yet detached.
    pub(crate) fn restored_copy(&self) -> Option<StoredCopy> {
        let restore = self.pending.as_ref()?;
        let (replid, term) = restore.replid.zip(restore.term)?;
        Some(StoredCopy { replid, term, lineage: Some(restore.lineage) })
    }

    /// Whether the restored copy has not become the master yet. Until then it is stored with the
    /// lowest term: a restarted sidecar could not know how much clients have written to the old
    /// data since.
    pub(crate) fn is_restore_unadopted(&self) -> bool {
        let ready =
            |it: &PendingRestore| matches!(it.source, DataSource::File(_)) && it.term.is_some();
        self.restored.as_ref().is_some_and(RestoredCopy::is_revocable)
            || self.pending.as_ref().is_some_and(ready)
    }

    /// Whether the local Redis has loaded a file, and the outcome is not known yet.
    pub(crate) fn is_restoring_file(&self) -> bool {
        self.restored.as_ref().is_some_and(|it| matches!(it.source, DataSource::File(_)))
    }

    /// The order that a running restore needs. The outer `None` means that no restore is running;
    /// `Some(None)` that Redis must be left alone.
    pub(crate) fn order_for_restore(
        &self,
        facts: &Facts,
        info: &ReplicationInfo,
    ) -> Option<Option<RedisOrder>> {
        let restore = self.pending.as_ref()?;
        Some(match restore.term {
            Some(_) => (!info.is_detached()).then_some(RedisOrder::Detach),
            None => {
                let attached = facts.local.is_replica_of(restore.from);
                (!attached).then_some(RedisOrder::Follow(restore.from))
            }
        })
    }

    /// This node's offer, for its heartbeats.
    pub(crate) fn backup_offer(&self) -> BackupOffer {
        self.backup_offer
    }
}

/// Checks that `--sync-replicas` can do without the local copy during an import, which may take
/// days (rule 8.3). A restore is not checked because it ends soon, and neither is a hive
/// without keys, which has no writers.
fn validate_spare_copy(facts: &Facts, sync: &SyncReplicas) -> Result<(), Refusal> {
    let has_keys = facts.master_copy().is_some_and(|copy| copy.info.keys > 0);
    let needs_all = sync.is_enabled() && !facts.settings.sync_preferred;
    match sync.status(facts).filter(|_| has_keys && needs_all) {
        Some(sync) if sync.confirming <= sync.required_copies => Err((
            AdminResult::Ineligible,
            format!(
                "--sync-replicas {}: writes to the hive would wait while a replica follows \
                 another server: start one more node first, \
                 or import into a hive without keys",
                sync.required_copies
            ),
        )),
        _ => Ok(()),
    }
}

/// Checks that nothing forbids replacing the data: a pause, a shutdown, or a node of the first
/// release.
fn validate_data_replacement(facts: &Facts, pause: &PauseState) -> Result<(), Refusal> {
    let refused = |reason| Err(conflict(reason));
    if pause.is_on() {
        return refused(PAUSED_MESSAGE);
    }
    if facts.role.is_stopping() {
        return refused("this node is stopping");
    }
    if !compat::ranks_by_term(facts) {
        return refused(
            "a node runs a version that would not keep the new data: update all nodes first",
        );
    }
    Ok(())
}

fn awaits_first_data(facts: &Facts) -> bool {
    facts.settings.has_restore_source
        && facts.leadership().is_none()
        && facts.copies_by_node().all(|(_, copy)| !copy.has_data())
}

/// How many members have the master's data on the terms of a write: their copies count, and
/// with volumes they are recorded (rules 8.3, 9.7).
fn count_holders(facts: &Facts, sync: &SyncReplicas, pause: &PauseState, master: &DataCopy) -> u32 {
    let Some(leadership) = facts.leadership() else { return 0 };
    let has_data = |copy: Option<DataCopy>| {
        copy.is_some_and(|copy| {
            copy.is_complete()
                && copy.info.replid == master.info.replid
                && copy.has_term_epoch(leadership.epoch)
        })
    };
    let is_recorded = |volume: Option<&VolumeState>| {
        volume.is_none_or(|it| it.recorded) || ablated!(facts, volume_unrecorded_operation)
    };
    let counts = |it: &Heartbeat| {
        it.sync.copy.counts()
            && facts.membership.lists(&it.membership.name)
            && is_recorded(it.volume.as_ref())
    };
    let others = facts.heartbeats();
    let others = others.filter(|(_, _, it)| counts(it) && has_data(it.copy)).count();
    let own = sync.copy_counts()
        && has_data(facts.local.copy())
        && is_recorded(volume::state(facts, pause).as_ref());
    others as u32 + u32::from(own)
}

/// The newest term of all known copies.
fn newest_term(facts: &Facts) -> Term {
    let known = facts.all_copies().filter_map(|copy| copy.term).chain(facts.master_term());
    known.max().unwrap_or_default()
}

/// Whether the hive has a leader or data by now. The backup that is being loaded must not
/// replace that data.
fn hive_has_data(facts: &Facts) -> bool {
    facts.leadership().is_some() || bootstrap::require_no_peer_data(facts).is_err()
}

fn conflict(reason: &str) -> Refusal {
    (AdminResult::Conflict, String::from(reason))
}
