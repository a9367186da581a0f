//! Replacing the data of the hive by a file or by the data of an outside server (ELECTION 2.11,
//! 2.12), and starting an empty hive from a backup (rule 2.13).
//!
//! One replica leaves its master and loads the file, which its sidecar sends as a master would.
//! Until the file is complete, this copy counts as empty, so a broken transfer changes nothing.
//! Then it ranks above all earlier data ([`Term::restores`]): the leader hands over to it, and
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

use crate::frame::Heartbeat;
use crate::role::Role;
use crate::{
    AdminResult, BackupOffer, CopyState, DataCopy, DataSource, Election, FirstData, LineageId,
    NodeId, NodeRole, OperationId, OperationRequest, OperationView, Outcome, RedisAddr, RedisOrder,
    RedisRole, ReplId, ReplicationInfo, RunId, StoredCopy, Term, Time, WaitKind, WaitReason,
};

/// An operation ends if no master has its data for this long. An election normally takes less than
/// a second.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How many outcomes are kept. The owner of an operation reads its outcome within seconds.
const MAX_OUTCOMES: usize = 8;
/// Limits the replication ids that are remembered for new data. Each failover adds one.
const MAX_REPLIDS: usize = 32;

const SUSPENDED_MESSAGE: &str =
    "this node was suspended for longer than --peer-timeout: restore the file again";
const CANCELLED_MESSAGE: &str = "it was cancelled";
const PAUSED_MESSAGE: &str = "failovers are paused: run `redis-hive resume` first";

/// Why a request is refused. [`AdminResult::Ineligible`] means that a later attempt may succeed.
type Refusal = (AdminResult, String);

/// What this node knows of operations besides the one that is running.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    outcomes: Vec<(OperationId, Outcome)>,
    /// The replication id of a restored copy that must not become the master any more.
    revoked: Option<ReplId>,
    /// This node's offer, for its heartbeats.
    pub(crate) backup_offer: BackupOffer,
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
    pub(crate) from: RedisAddr,
    /// The replication id that the data gets. `None` for an import until the cutover, because its
    /// data still changes.
    replid: Option<ReplId>,
    lineage: LineageId,
    source: DataSource,
    /// The term that the data gets. It is set once Redis has all data.
    pub(crate) term: Option<Term>,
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
    source: DataSource,
    cancelled: Option<&'static str>,
    /// The replication ids of the masters that have had this data; empty until the local Redis is
    /// promoted. `replid` is not among them, because the earlier data of the hive may come from the
    /// same old server.
    master_replids: Vec<ReplId>,
    /// When the master last had this data, or else when it was loaded.
    served_at: Time,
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
            OperationRequest::Cutover { id, replid, dry_run } => self.cut_over(id, replid, dry_run),
            OperationRequest::Cancel(id) => {
                self.cancel_operation(id, CANCELLED_MESSAGE);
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
        let ((run_id, lineage), replid) = match source {
            DataSource::File(replid) => (self.validate_restore()?, Some(replid)),
            DataSource::Import => (self.validate_import()?, None),
            DataSource::Backup(replid) => match self.validate_bootstrap()? {
                (FirstData::Backup { node, .. }, empty) if node == self.settings.me => {
                    ((empty.run_id, replid), Some(replid))
                }
                _ => return Err(conflict("another node has newer data by now")),
            },
        };
        let (term, cancelled) = (None, None);
        self.restore =
            Some(PendingRestore { id, run_id, from, replid, lineage, source, term, cancelled });
        Ok(())
    }

    fn cut_over(&mut self, id: OperationId, replid: ReplId, dry_run: bool) -> Result<(), Refusal> {
        let import = self.restore.as_ref().filter(|it| it.id == id && it.replid.is_none());
        let run_id = import.ok_or(conflict("the local Redis follows no other server"))?.run_id;
        self.validate_data_replacement()?;
        let info = self.local.info().filter(|_| self.local.responsive);
        if !info.is_some_and(|it| it.run_id == run_id && it.replid == replid && !it.loading) {
            let reason = "the local Redis does not have all data yet";
            return Err((AdminResult::Ineligible, String::from(reason)));
        }
        if let Some(import) = self.restore.as_mut().filter(|_| !dry_run) {
            import.replid = Some(replid);
        }
        Ok(())
    }

    /// If Redis does not have all data of this operation, it returns to its master. A file that it
    /// has loaded is revoked.
    fn cancel_operation(&mut self, id: OperationId, reason: &'static str) {
        if let Some(restore) = self.restore.as_mut().filter(|restore| restore.id == id) {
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

    /// Cancels a restore after this process was suspended (rule 3). Clients have kept writing to
    /// the old data, and the operator may no longer expect the restore. An import continues,
    /// because its outside server refuses writes until the hive has the data.
    pub(crate) fn invalidate_restore(&mut self) {
        let file = self.restore.as_ref().filter(|it| matches!(it.source, DataSource::File(_)));
        if let Some(id) = file.map(|restore| restore.id) {
            self.cancel_operation(id, SUSPENDED_MESSAGE);
        }
        if self.restored.as_ref().is_some_and(RestoredCopy::is_revocable) {
            self.revoke_restored_copy(SUSPENDED_MESSAGE);
        }
    }

    pub fn operation_view(&self) -> OperationView {
        let now = self.now();
        let responsive = self.peers.reachable(now).filter(|(_, _, it)| it.redis_responsive);
        let others = responsive.filter_map(|(node, _, heartbeat)| Some((node, heartbeat.copy?)));
        let own = self.local.responsive_copy().map(|copy| (self.settings.me, copy));
        let released = self.peers.heartbeats(now).filter(|(_, _, it)| it.backup_offer.is_none());
        OperationView {
            leadership: self.leadership(),
            master: self.master_copy(),
            copies: own.into_iter().chain(others).collect(),
            required_copies: self.copies_needed(),
            loading: self.restore.as_ref().map(|restore| restore.id),
            outcomes: self.operations.outcomes.clone(),
            first_data: self.awaits_first_data().then(|| self.choose_first_data()),
            without_backup_offer: released.map(|(node, _, _)| node).collect(),
        }
    }

    // --- What may prevent a request ---

    /// Checks that the local Redis may load a file now. Returns its run id and the lineage of its
    /// copy.
    fn validate_restore(&self) -> Result<(RunId, LineageId), Refusal> {
        let refused = |reason| Err(conflict(reason));
        let ineligible = |reason| Err((AdminResult::Ineligible, reason));
        let Some(leadership) = self.leadership().filter(|_| self.role.is_follower()) else {
            return ineligible(format!(
                "{} has no leader, or leads: send the file to a replica",
                self.settings.me
            ));
        };
        if self.restore.is_some() || self.restored.is_some() {
            return refused("the local Redis receives other data already");
        }
        self.validate_data_replacement()?;
        if self.hold.active.is_some() {
            return ineligible(String::from("the master is moving: try again"));
        }
        let copy = self.local.copy().filter(|copy| copy.in_sync && self.local.responsive);
        let Some(copy) = copy else {
            return ineligible(format!("the copy of {} is not in sync", self.settings.me));
        };
        let incomplete = self.peers.heartbeats(self.now()).find(|(_, _, heartbeat)| {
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
        self.validate_spare_copy().and_then(|()| self.validate_restore())
    }

    /// Checks that `--sync-replicas` can do without the local copy during an import, which may take
    /// days (rule 8.3). A restore is not checked because it ends soon, and neither is a hive
    /// without keys, which has no writers.
    fn validate_spare_copy(&self) -> Result<(), Refusal> {
        let has_keys = self.master_copy().is_some_and(|copy| copy.info.keys > 0);
        let needs_all = self.sync.enabled && !self.settings.sync_preferred;
        match self.sync_status().filter(|_| has_keys && needs_all) {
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
    fn validate_data_replacement(&self) -> Result<(), Refusal> {
        let refused = |reason| Err(conflict(reason));
        if self.pause.is_on() {
            return refused(PAUSED_MESSAGE);
        }
        if self.shutdown.requested {
            return refused("this node is stopping");
        }
        if !self.ranks_by_term() {
            return refused(
                "a node runs a version that would not keep the new data: update all nodes first",
            );
        }
        Ok(())
    }

    // --- The first data of an empty hive ---

    fn start_without_backup(&mut self) -> Result<(), Refusal> {
        match self.validate_bootstrap()?.0 {
            // The promotion gives the keys from the disk a backlog. The copy then counts as
            // complete, and is elected like a master whose sidecar has restarted.
            FirstData::Disk(node) if node == self.settings.me => {
                self.send_local_order(RedisOrder::Promote { was_empty: true });
            }
            FirstData::Empty => self.bootstrap_empty = true,
            _ => return Err(conflict("a node has reported other data by now")),
        }
        Ok(())
    }

    /// Checks that the whole hive is empty, as far as that can be known. Returns the data with
    /// which it has to start, and the `INFO` of the local Redis.
    fn validate_bootstrap(&self) -> Result<(FirstData, ReplicationInfo), Refusal> {
        if !matches!(self.role.current, Role::Candidate(_)) {
            return Err(conflict("this node has just started, or has a leader"));
        }
        if self.pause.is_on() || self.shutdown.requested {
            return Err(conflict("failovers are paused, or this node is stopping"));
        }
        if let Some(surviving) = self.surviving_master() {
            return Err(conflict(&format!("the master {} is alive", surviving.master.addr)));
        }
        self.require_no_data_anywhere().map_err(|wait| conflict(&wait.text))?;
        let empty = self.local.responsive_copy().filter(|copy| copy.state == CopyState::Empty);
        let empty = empty.ok_or(conflict("the local Redis has data, or does not answer"))?;
        Ok((self.choose_first_data(), empty.info))
    }

    fn awaits_first_data(&self) -> bool {
        self.settings.has_restore_source
            && self.leadership().is_none()
            && self.heard_copies().all(|(_, copy)| !copy.has_data())
    }

    /// Compares the disks and the backups of all nodes (rule 2.13).
    fn choose_first_data(&self) -> FirstData {
        let mut offers = Vec::from([(self.settings.me, self.operations.backup_offer)]);
        for (node, _, heartbeat) in self.peers.heartbeats(self.now()) {
            let reported = self.operations.reported_offers.get(&node).copied();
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
        let ranking = self.ranking();
        let disks = self
            .heard_copies()
            .filter(|(_, copy)| copy.info.keys > 0 && !copy.info.is_loading_from_sidecar());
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
        let gone = self.operations.had_backup.then_some(FirstData::BackupGone);
        damaged.or(other_hive).or(gone).unwrap_or(FirstData::Empty)
    }

    /// Forgets all offers while the hive has data. If that data is lost, the nodes must read their
    /// directories again, because the files may have changed by then.
    fn refresh_backup_offers(&mut self) {
        // The permission to start without data ends for the same reason.
        self.bootstrap_empty &= self.leadership().is_none();
        if self.awaits_first_data() {
            let heard = self.peers.heartbeats(self.now()).filter_map(|(_, _, it)| it.backup_offer);
            let mut offers = heard.chain(self.operations.reported_offers.values().copied());
            let has_backup = offers.any(|offer| offer.started_at.is_some());
            drop(offers);
            self.operations.had_backup |= has_backup;
        } else {
            self.operations.reported_offers.clear();
            // A node that has loaded the backup may be lost before this node has a copy.
            self.operations.had_backup &= !self.local.copy().is_some_and(|it| it.is_complete());
        }
        let searching = self.settings.has_restore_source && !self.settings.witness;
        let unread = BackupOffer { searching, ..BackupOffer::default() };
        let own = self.operations.reported_offers.get(&self.settings.me);
        self.operations.backup_offer = own.copied().unwrap_or(unread);
    }

    // --- Loading the data ---

    pub(crate) fn refresh_restore(&mut self) {
        self.refresh_backup_offers();
        self.refresh_pending_restore();
        self.refresh_restored_copy();
        // The leader may have begun to hand over before it learned that the copy was revoked.
        // That holds until a full sync has replaced the copy.
        let replid = self.local.info().map(|it| it.replid);
        self.operations.revoked = self.operations.revoked.filter(|it| Some(*it) == replid);
        if self.operations.revoked.is_some() {
            self.inbox.transfers.clear();
        }
    }

    /// Once Redis has loaded the data, stores the data's new term. Once Redis has been detached
    /// after that, lets the copy take part in the ranking.
    fn refresh_pending_restore(&mut self) {
        let Some(restore) = &self.restore else { return };
        let PendingRestore { id, run_id, replid, lineage, source, term, cancelled, .. } = *restore;
        let is_bootstrap = matches!(source, DataSource::Backup(_));
        if is_bootstrap && term.is_none() && self.hive_has_data() {
            return self.fail_restore("the hive has data by now");
        }
        let Some(info) = self.local.info().filter(|it| it.run_id == run_id) else {
            return self.fail_restore("the local Redis has ended: see its log");
        };
        if replid != Some(info.replid) || info.loading {
            return;
        }
        // Loading takes a while, and a pause may have begun meanwhile.
        let unranked = !is_bootstrap && term.is_none();
        if unranked && let Err((_, reason)) = self.validate_data_replacement() {
            return self.fail_restore(&reason);
        }
        let term = match term {
            Some(term) => term,
            // The lowest term: any data that the hive had before is worth more than a backup.
            None if is_bootstrap => Term::default(),
            None => self.restored_term(),
        };
        if info.is_detached() {
            self.local.set_lineage(lineage);
            self.local.term = Some(term);
            if !is_bootstrap {
                // The restore replaces all acknowledged writes on purpose, so this copy counts for
                // `--sync-replicas` although it lacks them (rule 8.3).
                self.sync.lost_until = None;
                // No leader would hand over to a node that has failed as master a moment ago.
                self.orders.promotion_failed_at = None;
            }
            let (replid, master_replids, served_at) = (info.replid, Vec::new(), self.now());
            self.restore = None;
            self.restored = Some(RestoredCopy {
                id,
                run_id,
                replid,
                source,
                cancelled,
                master_replids,
                served_at,
            });
            if let (DataSource::File(_), Some(reason)) = (source, cancelled) {
                self.revoke_restored_copy(reason);
            }
        } else if let Some(restore) = &mut self.restore {
            restore.term = Some(term);
            // Store the term before Redis is detached, so that a restarted sidecar knows how the
            // copy ranks.
            self.store_metadata();
        }
    }

    // --- The outcome ---

    /// Ends the operation as soon as the copies of the hive show what has become of its data.
    fn refresh_restored_copy(&mut self) {
        let Some(mut restored) = self.restored.take() else { return };
        let (now, master) = (self.now(), self.master_copy());
        let copies: Vec<DataCopy> = self.heard_copies().map(|(_, it)| it).chain(master).collect();
        copies.iter().for_each(|copy| restored.record_promotion(copy.info));
        let serving =
            master.filter(|it| it.info.role == RedisRole::Master && restored.is_held_by(it));
        if serving.is_some() {
            restored.served_at = now;
        }
        let is_held = copies.iter().any(|copy| restored.is_held_by(copy));
        let is_late = now.since(restored.served_at) >= TAKEOVER_TIMEOUT;
        // A file must become the master at once or never, because it would replace whatever clients
        // write meanwhile. While clients are held, the leader is already handing over to this node.
        let revocation = restored
            .cancelled
            .or(self.pause.is_on().then_some(PAUSED_MESSAGE))
            .or(is_late.then_some("the Redis with the file did not become the master in time"))
            .filter(|_| restored.is_revocable() && self.hold.active.is_none());
        let outcome = match serving {
            Some(master) if self.has_enough_copies(&master) && !self.awaits_volume() => {
                Outcome::Replaced { keys: master.info.keys }
            }
            _ if !is_held && restored.master_replids.is_empty() => Outcome::Failed(String::from(
                "the local Redis lost the data before it became the master",
            )),
            _ if !is_held && master.is_some() => Outcome::Lost,
            _ if is_late && !restored.is_revocable() => Outcome::Undecided,
            _ => {
                self.restored = Some(restored);
                return revocation.map_or((), |reason| self.revoke_restored_copy(reason));
            }
        };
        self.record_outcome(restored.id, outcome);
    }

    /// Whether enough members have the master's data to acknowledge a write (rule 8.3).
    fn has_enough_copies(&self, master: &DataCopy) -> bool {
        let Some(leadership) = self.leadership() else { return false };
        let has_data = |copy: Option<DataCopy>| {
            copy.is_some_and(|copy| {
                copy.is_complete()
                    && copy.info.replid == master.info.replid
                    && copy.has_term_epoch(leadership.epoch)
            })
        };
        let counts = |it: &Heartbeat| {
            it.sync.lost_until.is_none() && self.membership.lists(&it.membership.name)
        };
        let others = self.peers.heartbeats(self.now());
        let others = others.filter(|(_, _, it)| counts(it) && has_data(it.copy)).count();
        let own = self.sync.lost_until.is_none() && has_data(self.local.copy());
        let needed = self.copies_needed() as usize;
        needed == 0 || others + usize::from(own) > needed
    }

    fn copies_needed(&self) -> u32 {
        if self.sync.enabled { self.required_copies() } else { 0 }
    }

    /// The copies of this node and of all nodes that it hears.
    fn heard_copies(&self) -> impl Iterator<Item = (NodeId, DataCopy)> {
        let others = self.peers.heartbeats(self.now());
        let others = others.filter_map(|(node, _, heartbeat)| Some((node, heartbeat.copy?)));
        others.chain(self.local.copy().map(|copy| (self.settings.me, copy)))
    }

    fn revoke_restored_copy(&mut self, reason: &str) {
        let Some(restored) = self.restored.take() else { return };
        if self.local.copy().is_some_and(|copy| restored.is_held_by(&copy)) {
            self.rank_local_copy_last();
            self.operations.revoked = Some(restored.replid);
        }
        self.record_outcome(restored.id, Outcome::Failed(String::from(reason)));
    }

    fn fail_restore(&mut self, reason: &str) {
        if let Some(restore) = self.restore.take() {
            self.record_outcome(restore.id, Outcome::Failed(String::from(reason)));
        }
    }

    fn record_outcome(&mut self, id: OperationId, outcome: Outcome) {
        self.operations.outcomes.insert(0, (id, outcome));
        self.operations.outcomes.truncate(MAX_OUTCOMES);
    }

    // --- The term of the new data ---

    /// Gives the local copy the lowest term, so that it is replaced by the hive's data.
    fn rank_local_copy_last(&mut self) {
        self.local.term = Some(Term::default());
        self.sync.mark_copy_lost();
    }

    /// A term above those of all known copies.
    fn restored_term(&self) -> Term {
        let ranking = self.ranking();
        let known = ranking.copies.iter().filter_map(|copy| copy.term).chain(self.master_term());
        let restores = known.map(|term| term.restores).max().unwrap_or_default();
        Term { restores: restores.saturating_add(1), epoch: self.epochs.highest }
    }

    /// Whether the hive has a leader or data by now. The backup that is being loaded must not
    /// replace that data.
    fn hive_has_data(&self) -> bool {
        self.leadership().is_some() || self.require_no_peer_data().is_err()
    }

    /// The metadata to store for a restore or an import that Redis has loaded in full, while Redis
    /// is not yet detached.
    pub(crate) fn restored_copy(&self) -> Option<StoredCopy> {
        let restore = self.restore.as_ref()?;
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
            || self.restore.as_ref().is_some_and(ready)
    }

    /// Whether the local Redis has loaded a file, and the outcome is not known yet.
    pub(crate) fn is_restoring_file(&self) -> bool {
        self.restored.as_ref().is_some_and(|it| matches!(it.source, DataSource::File(_)))
    }

    /// Keeps an empty node from becoming the first master while its Redis loads a backup or an
    /// import.
    pub(crate) fn require_no_restore(&self) -> Result<(), WaitReason> {
        match self.restore {
            None => Ok(()),
            Some(_) => Err(WaitKind::LocalNode.with_text("the local Redis receives other data")),
        }
    }
}

fn conflict(reason: &str) -> Refusal {
    (AdminResult::Conflict, String::from(reason))
}
