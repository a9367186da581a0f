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

use alloc::format;
use alloc::string::String;

use crate::role::Role;
use crate::{
    AdminResult, BackupOffer, CopyState, Election, InitialData, LineageId, OperationRequest,
    RedisAddr, RedisOrder, ReplId, ReplicationInfo, RunId, StoredCopy, Term, WaitKind, WaitReason,
};

const SUSPENDED_MESSAGE: &str =
    "this node was suspended for longer than --peer-timeout: restore the file again";

/// What this node knows of operations beyond the data that its Redis is loading.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    pub(crate) backup_offer: BackupOffer,
}

/// A file or an import that the local Redis is loading.
#[derive(Debug)]
pub(crate) struct PendingRestore {
    token: u64,
    /// The Redis process that loads the data.
    run_id: RunId,
    /// Where the sidecar serves the data.
    pub(crate) from: RedisAddr,
    /// The replication id that the data gets. `None` for an import until
    /// [`OperationRequest::Cutover`], because its data still changes.
    replid: Option<ReplId>,
    lineage: LineageId,
    kind: RestoreKind,
    /// The term that the data gets. It is set once Redis has all data.
    pub(crate) term: Option<Term>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreKind {
    /// A file replaces the data of the hive (rule 2.11).
    Restore,
    /// The data of an outside server replaces the data of the hive (rule 2.12).
    Import,
    /// An empty hive starts from a backup (rule 2.13).
    Bootstrap,
}

/// A restored copy in the local Redis that has not become the master yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestoredCopy {
    run_id: RunId,
    /// The operator was told that the restore had failed.
    reported_failed: bool,
}

impl Election {
    // --- Requests ---

    pub(crate) fn handle_operation(&mut self, token: u64, request: OperationRequest) {
        match request {
            OperationRequest::Restore { from, replid } => {
                self.start_restore(token, from, Some(replid))
            }
            OperationRequest::Import { from } => self.start_restore(token, from, None),
            OperationRequest::CheckImport => self.handle_check_import(token),
            OperationRequest::Cutover { replid, dry_run } => {
                self.handle_cutover(token, replid, dry_run)
            }
            OperationRequest::Bootstrap { data, compared_peers } => {
                self.handle_bootstrap(token, data, compared_peers)
            }
            OperationRequest::EndRestore => self.handle_end_restore(token),
        }
    }

    /// Lets the local Redis load the file that is served at `from`. Without a `replid` this is an
    /// import, which follows an outside server until the cutover.
    pub(crate) fn start_restore(&mut self, token: u64, from: RedisAddr, replid: Option<ReplId>) {
        let (validated, kind) = match replid {
            None => (self.validate_import(), RestoreKind::Import),
            Some(_) => (self.validate_restore(), RestoreKind::Restore),
        };
        match validated {
            Ok((run_id, lineage)) => {
                let term = None;
                self.restore =
                    Some(PendingRestore { token, run_id, from, replid, lineage, kind, term });
            }
            Err((result, message)) => self.respond(token, result, message),
        }
    }

    /// Answers whether an import could start now.
    pub(crate) fn handle_check_import(&mut self, token: u64) {
        let (result, message) = match self.validate_import() {
            Err(refusal) => refusal,
            Ok(_) => (AdminResult::Done, String::from("the local Redis can follow another server")),
        };
        self.respond(token, result, message);
    }

    /// Finishes an import, so that its data replaces the data of the hive.
    pub(crate) fn handle_cutover(&mut self, token: u64, replid: ReplId, dry_run: bool) {
        let (result, message) = match self.validate_cutover(replid) {
            Err(refusal) => refusal,
            Ok(()) => (AdminResult::Done, String::from("the local Redis has the data")),
        };
        if result == AdminResult::Done && !dry_run {
            if let Some(restore) = &mut self.restore {
                restore.replid = Some(replid);
            }
            // Continue in this tick: the outside server accepts no writes, so its clients are
            // waiting.
            self.refresh_restore();
        }
        self.respond(token, result, message);
    }

    /// Gives a hive without any copy its first data. The caller has compared the backups of all
    /// nodes and chosen `data` (rule 2.13).
    pub(crate) fn handle_bootstrap(
        &mut self,
        token: u64,
        data: InitialData,
        compared_peers: usize,
    ) {
        let (result, message) = match (self.validate_bootstrap(compared_peers), data) {
            (Err(reason), _) => (AdminResult::Conflict, reason),
            (Ok(empty), InitialData::Backup { from, replid }) => {
                let (run_id, lineage, replid) = (empty.run_id, replid, Some(replid));
                let (kind, term) = (RestoreKind::Bootstrap, None);
                self.restore =
                    Some(PendingRestore { token, run_id, from, replid, lineage, kind, term });
                return;
            }
            // The promotion gives the keys from the disk a backlog. The copy then counts as
            // complete, and is elected like a master whose sidecar has restarted.
            (Ok(empty), InitialData::Disk)
                if empty.keys > 0 && !empty.is_loading_from_sidecar() =>
            {
                self.send_local_order(RedisOrder::Promote { was_empty: true });
                (
                    AdminResult::Done,
                    String::from("the hive begins with the data of the local Redis"),
                )
            }
            (Ok(empty), InitialData::Empty) if empty.keys == 0 => {
                self.bootstrap_empty = true;
                (AdminResult::Done, String::from("the hive begins without data"))
            }
            (Ok(_), _) => {
                (AdminResult::Conflict, String::from("the local Redis has restarted meanwhile"))
            }
        };
        self.respond(token, result, message);
    }

    /// Ends a restore or an import. If Redis does not have all data, it returns to its master. If
    /// Redis has loaded the whole file but is not the master yet, the restored copy is revoked.
    pub(crate) fn handle_end_restore(&mut self, token: u64) {
        // Once Redis has all data and a term was assigned, the restore is not aborted. Redis may
        // already be detaching, and its data could then win an election by size alone, without a
        // lineage and a term.
        if self.restore.as_ref().is_some_and(|restore| restore.term.is_none()) {
            self.fail_restore("the file did not arrive completely");
        }
        if let Some(restored) = &mut self.restored {
            restored.reported_failed = true;
            self.refresh_restored_copy();
        }
        self.respond(token, AdminResult::Done, "the local Redis receives no file");
    }

    // --- What may prevent a request ---

    /// Checks that the local Redis may load a file now. Returns its run id and the lineage of its
    /// copy.
    ///
    /// # Errors
    ///
    /// A sentence for the operator. [`AdminResult::Ineligible`] means that a later attempt may
    /// succeed, for example when all copies are in sync.
    fn validate_restore(&self) -> Result<(RunId, LineageId), (AdminResult, String)> {
        let refused = |reason: &str| Err((AdminResult::Conflict, String::from(reason)));
        let ineligible = |reason| Err((AdminResult::Ineligible, reason));
        let Some(leadership) = self.leadership().filter(|_| self.role.is_follower()) else {
            return ineligible(format!(
                "{} has no leader, or leads: send the file to a replica",
                self.settings.me
            ));
        };
        if self.restore.is_some() {
            return refused("the local Redis receives other data already");
        }
        self.validate_data_replacement()?;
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

    fn validate_import(&self) -> Result<(RunId, LineageId), (AdminResult, String)> {
        self.validate_spare_copy().and_then(|()| self.validate_restore())
    }

    /// Checks that `--sync-replicas` can do without the local copy during an import, which may take
    /// days (rule 8.3). A restore is not checked because it ends soon, and neither is a hive
    /// without keys, which has no writers.
    fn validate_spare_copy(&self) -> Result<(), (AdminResult, String)> {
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
    fn validate_data_replacement(&self) -> Result<(), (AdminResult, String)> {
        let refused = |reason: &str| Err((AdminResult::Conflict, String::from(reason)));
        if self.pause.is_on() {
            return refused("failovers are paused: run `redis-hive resume` first");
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

    fn validate_cutover(&self, replid: ReplId) -> Result<(), (AdminResult, String)> {
        let refused = |reason: &str| Err((AdminResult::Conflict, String::from(reason)));
        let Some(restore) = self.restore.as_ref().filter(|it| it.replid.is_none()) else {
            return refused("the local Redis follows no other server");
        };
        self.validate_data_replacement()?;
        let info = self.local.info().filter(|_| self.local.responsive);
        let has_data = |it: &ReplicationInfo| it.run_id == restore.run_id && it.replid == replid;
        match info.filter(|info| has_data(info) && !info.loading) {
            Some(_) => Ok(()),
            None => {
                let reason = "the local Redis does not have all data yet";
                Err((AdminResult::Ineligible, String::from(reason)))
            }
        }
    }

    /// Checks that the whole hive is empty, as far as that can be known. Returns the `INFO` of the
    /// local Redis.
    fn validate_bootstrap(&self, compared_peers: usize) -> Result<ReplicationInfo, String> {
        if !matches!(self.role.current, Role::Candidate(_)) {
            return Err(String::from("this node has just started, or has a leader"));
        }
        if self.pause.is_on() || self.shutdown.requested {
            return Err(String::from("failovers are paused, or this node is stopping"));
        }
        if let Some(surviving) = self.surviving_master() {
            return Err(format!("the master {} is alive", surviving.master.addr));
        }
        self.require_no_data_anywhere().map_err(|wait| wait.text)?;
        // Comparing takes time, and a node that has appeared meanwhile may have a newer backup.
        if self.peers.heartbeats(self.now()).count() != compared_peers {
            return Err(String::from("the backups of all nodes have not been compared yet"));
        }
        let copy = self.local.responsive_copy();
        let empty = copy.filter(|copy| copy.state == CopyState::Empty);
        empty
            .map(|copy| copy.info)
            .ok_or_else(|| String::from("the local Redis has data, or does not answer"))
    }

    // --- Loading the data ---

    /// Advances a restore. Once Redis has loaded the data, the data's new term is stored. Once
    /// Redis has been detached after that, the copy takes part in the ranking.
    pub(crate) fn refresh_restore(&mut self) {
        self.refresh_restored_copy();
        // The permission to start without data ends when there is a leader. If all servers restart
        // empty later, the backups are compared again.
        self.bootstrap_empty &= self.leadership().is_none();
        let Some(restore) = &self.restore else { return };
        let (replid, lineage, kind) = (restore.replid, restore.lineage, restore.kind);
        let is_bootstrap = kind == RestoreKind::Bootstrap;
        if is_bootstrap && restore.term.is_none() && self.hive_has_data() {
            return self.fail_restore("the hive has data by now");
        }
        let info = self.local.info();
        let Some(info) = info.filter(|it| it.run_id == restore.run_id) else {
            return self.fail_restore("the local Redis has ended: see its log");
        };
        if replid != Some(info.replid) || info.loading {
            return;
        }
        // Loading takes a while, and a pause may have begun meanwhile.
        let unranked = !is_bootstrap && restore.term.is_none();
        if unranked && let Err((_, reason)) = self.validate_data_replacement() {
            return self.fail_restore(&reason);
        }
        let term = match restore.term {
            Some(term) => term,
            // The lowest term: any data that the hive had before is worth more than a backup.
            None if is_bootstrap => Term::default(),
            None => self.restored_term(),
        };
        if info.is_detached() {
            self.local.set_lineage(lineage);
            self.local.term = Some(term);
            let replaces = term.restores > 0;
            if replaces {
                // The restore replaces all acknowledged writes on purpose, so this copy counts for
                // `--sync-replicas` although it lacks them (rule 8.3).
                self.sync.lost_until = None;
            }
            if kind == RestoreKind::Restore && !replaces {
                return self.fail_restore(SUSPENDED_MESSAGE);
            }
            // Remember a restored copy, so that it can be revoked if it does not become the master.
            // An import is never revoked: unlike a file, it may be the last copy of that data.
            if kind == RestoreKind::Restore {
                self.restored = Some(RestoredCopy { run_id: info.run_id, reported_failed: false });
            }
            if let Some(restore) = self.restore.take() {
                self.respond(
                    restore.token,
                    AdminResult::Done,
                    "the local Redis has the data of the file",
                );
            }
        } else if let Some(restore) = &mut self.restore {
            restore.term = Some(term);
            // Store the term before Redis is detached, so that a restarted sidecar knows how the
            // copy ranks.
            self.store_metadata();
        }
    }

    /// Revokes a restored copy when a pause begins or the request has failed. The copy must become
    /// the master at once or never, because it would replace whatever clients write meanwhile.
    fn refresh_restored_copy(&mut self) {
        let Some(RestoredCopy { run_id, reported_failed }) = self.restored else { return };
        let info = self.local.info();
        let is_waiting = info.is_some_and(|it| it.run_id == run_id && it.is_detached());
        // While clients are held, the leader is already handing over to this node, so it is too
        // late to revoke.
        let expired = (reported_failed || self.pause.is_on()) && self.hold.active.is_none();
        if is_waiting && expired {
            self.rank_local_copy_last();
        }
        if !is_waiting || expired {
            self.restored = None;
        }
    }

    /// Revokes a restore after this process was suspended (rule 3). Clients have kept writing to
    /// the old data, and the operator may no longer expect the restore. An import continues,
    /// because its outside server refuses writes until the hive has the data.
    pub(crate) fn invalidate_restore(&mut self) {
        if let Some(restore) = self.restore.as_mut().filter(|it| it.kind == RestoreKind::Restore) {
            match &mut restore.term {
                // Redis may already be detaching, after which its copy takes part in the ranking.
                // The lowest term keeps that copy from winning.
                Some(term) => *term = Term::default(),
                None => self.fail_restore(SUSPENDED_MESSAGE),
            }
        }
        if self.restored.take().is_some() {
            self.rank_local_copy_last();
        }
    }

    fn fail_restore(&mut self, reason: &str) {
        if let Some(restore) = self.restore.take() {
            self.respond(restore.token, AdminResult::Failed, reason);
        }
    }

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
        let ready = |it: &PendingRestore| it.kind == RestoreKind::Restore && it.term.is_some();
        self.restored.is_some() || self.restore.as_ref().is_some_and(ready)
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
