//! Moves slots toward the layout of the wanted number of shards, one batch at a time.

use std::time::Duration;

use super::{Action, Cluster, Decision, Pod, Wait, require};
use crate::identity::Shard;
use crate::report::{Fsync, MigrationSide, Refusal, Server};
use crate::slots::{Slots, layout};
use crate::table::{Node, Table};

/// The most that a resize can lose: the slots that the target has taken, but not yet replicated.
const BATCH_SLOTS: u16 = 256;
/// A batch starts while the replicas of the target acknowledge within this many seconds.
const MAX_REPLICA_LAG: u64 = 1;
/// The time limit of a batch is this, and the time of its bytes at that rate. Each failure doubles it.
const BATCH_TIME: Duration = Duration::from_secs(10);
const BATCH_BYTES_PER_SECOND: u64 = 4 << 20;
/// Each attempt costs the source a fork. So the pause after a failure doubles, up to this many times.
const MAX_DOUBLINGS: u32 = 6;
/// Longer than the longest pause.
const FORGET_TIME: Duration = Duration::from_secs(600);

/// The attempts of this sidecar to move one batch.
#[derive(Default)]
pub struct BatchAttempts {
    slots: Slots,
    count: u32,
    started_at: Duration,
    /// When the last attempt was last seen to run.
    ran_at: Duration,
    /// Why the sidecar has last cancelled an attempt.
    cancelled_for: Option<&'static str>,
    now: Duration,
}

impl BatchAttempts {
    /// Takes the result of a turn.
    pub(crate) fn update(&mut self, now: Duration, me: Option<&Server>, actions: &[Action]) {
        self.now = now;
        // A later resize may move the same slots again.
        if now > self.ran_at + FORGET_TIME {
            *self = BatchAttempts { now, ..Self::default() };
        }
        if me.is_some_and(|server| server.migrating) {
            self.ran_at = now;
        }
        for action in actions {
            if let Action::CancelMove(_, reason) = action {
                self.cancelled_for = Some(reason);
            }
            if let Action::MoveSlots { slots, .. } = action {
                if *slots != self.slots {
                    *self = BatchAttempts { slots: slots.clone(), now, ..Self::default() };
                }
                (self.count, self.started_at, self.ran_at) = (self.count + 1, now, now);
            }
        }
    }

    fn factor(&self) -> u32 {
        1 << self.count.saturating_sub(1).min(MAX_DOUBLINGS)
    }
}

/// The slots whose owner is in another shard than the layout wants.
pub fn misplaced_slots(table: &Table, shards: Shard) -> Slots {
    let layout = layout(shards);
    table.nodes().filter(|node| node.has_slots()).fold(Slots::default(), |misplaced, node| {
        match layout.get(usize::from(node.shard())) {
            Some(wanted) => &misplaced | &(&node.slots - wanted),
            None => &misplaced | &node.slots,
        }
    })
}

struct Batch<'a> {
    source: &'a Node,
    target: Shard,
    slots: Slots,
    /// These slots, and the slots of later batches between the same shards.
    all_slots: Slots,
}

/// An estimate of the bytes in these slots of a master.
fn share_of_data(master: Pod<'_>, slots: &Slots) -> u64 {
    master.server.data_bytes / u64::from(master.node().slots.len().max(1)) * u64::from(slots.len())
}

/// All sidecars compute the same batch.
fn next_batch(table: &Table, shards: Shard) -> Option<Batch<'_>> {
    let misplaced = misplaced_slots(table, shards);
    let sources = table.nodes().filter(|node| node.slots.overlaps(&misplaced));
    let source = sources.min_by_key(|node| node.id)?;
    let leaving = &source.slots & &misplaced;
    let (target, wanted) = (0..).zip(layout(shards)).find(|(_, it)| it.overlaps(&leaving))?;
    let all_slots = &leaving & &wanted;
    Some(Batch { source, target, slots: all_slots.lowest(BATCH_SLOTS), all_slots })
}

impl<'a> Cluster<'a> {
    /// Redis syncs the new owner of a batch to disk at once, and the source then deletes the keys.
    /// With `everysec`, a power cut in the next second would destroy keys of any age. So all nodes of
    /// the target sync every write, until the last batch has had the time to reach them.
    pub(super) fn update_fsync(&self, decision: &mut Decision) {
        let (server, shard) = (self.me.server, self.shard());
        let is_target = server.migration_starter.is_some()
            && next_batch(&server.table, self.me.report.shards)
                .is_some_and(|it| it.target == shard);
        let may_receive = server.migrating || server.admitted.iter().any(|it| *it != shard);
        match server.fsync {
            Some(Fsync::Everysec) if is_target => {
                decision.actions.push(Action::SetFsyncAlways(true));
            }
            Some(Fsync::AlwaysInResize) if !is_target && !may_receive && self.is_calm() => {
                decision.actions.push(Action::SetFsyncAlways(false));
            }
            _ => {}
        }
    }

    /// Ends a batch that is no longer wanted, and the rights that batches have needed.
    pub(super) fn end_resize(&self, decision: &mut Decision) {
        let server = self.me.server;
        let sources: Vec<Shard> =
            server.admitted.iter().copied().filter(|it| *it != self.shard()).collect();
        let is_own_batch = server.migrating && self.view.batch.count > 0;
        if (is_own_batch || !sources.is_empty())
            && misplaced_slots(self.me.table(), self.me.report.shards).is_empty()
        {
            decision.actions.extend(sources.into_iter().map(Action::DismissSource));
            let side = server.migration_starter.filter(|_| is_own_batch && self.is_calm());
            decision
                .actions
                .extend(side.map(|side| Action::CancelMove(side, "they are in their place")));
        }
    }

    pub(super) fn move_slots(&self, decision: &mut Decision) -> Result<(), Wait> {
        let me = self.me;
        if let Some(slot) = me.table().marked_slot {
            return require(!self.is_calm(), Wait::MarkedSlot(slot));
        }
        let Some(batch) = next_batch(me.table(), me.report.shards) else { return Ok(()) };
        let from = batch.source.shard();
        let side = match self.shard() {
            shard if shard == from => MigrationSide::Source,
            shard if shard == batch.target => MigrationSide::Target,
            _ => return Ok(()),
        };
        let starter = me.server.migration_starter.ok_or(Wait::ServerTooOld)?;
        decision.ask_everyone = true;
        if side == MigrationSide::Target && !me.server.migrating {
            let donor = self.pod(batch.source.id).filter(|source| me.lacks_libraries_of(*source));
            decision.actions.extend(donor.map(|source| Action::CopyLibraries(source.report.ip)));
        }
        if side != starter {
            if side == MigrationSide::Target && !me.server.admitted.contains(&from) {
                decision.actions.push(Action::AdmitSource(from));
            }
            Ok(())
        } else if me.server.migrating {
            self.watch_batch(&batch, side, decision)
        } else {
            self.start_batch(batch, starter, decision)
        }
    }

    fn start_batch(
        &self,
        batch: Batch<'_>,
        starter: MigrationSide,
        decision: &mut Decision,
    ) -> Result<(), Wait> {
        let (from, attempts) = (batch.source.shard(), self.view.batch);
        let (source, target) =
            (self.master_of_complete(from)?, self.master_of_complete(batch.target)?);
        require(self.everyone_agrees(), Wait::AllNodes)?;
        require(target.server.migration_starter == Some(starter), Wait::ServerTooOld)?;
        require(source.server.migration_starter == Some(starter), Wait::ServerTooOld)?;
        // Half a move would leave the target full, so all that it gets from this source must fit.
        let needed = share_of_data(source, &batch.all_slots);
        let no_room =
            Wait::NoRoom { from, target: batch.target, mebibytes: needed.div_ceil(1 << 20) };
        require(target.server.free_bytes.is_none_or(|free| needed <= free), no_room)?;

        let is_replicated = target.server.replica_lag <= MAX_REPLICA_LAG
            && self.pods_of(batch.target).all(|it| it.server.offset >= target.server.slots_offset);
        let is_durable =
            |pod: Pod<'_>| pod.server.fsync != Some(Fsync::Everysec) && !pod.server.rewriting_aof;
        let tables_agree =
            self.me.table().get(target.id()).is_some_and(|it| it.slots == target.node().slots)
                && source.id() == batch.source.id
                && (&batch.slots - &source.node().slots).is_empty();
        let is_busy = |pod: &Pod<'_>| pod.server.migrating || pod.table().marked_slot.is_some();
        let is_admitted =
            starter == MigrationSide::Target || target.server.admitted.contains(&from);
        let obstacle = [
            (target.lacks_libraries_of(source), Wait::Libraries(from)),
            (
                self.pods.iter().any(is_busy),
                Wait::NoProgress("another node has a migration under way"),
            ),
            (!is_replicated, Wait::NoProgress("a replica of the target lags behind its master")),
            (
                !self.pods_of(batch.target).all(is_durable),
                Wait::NoProgress("a node of the target does not sync every write to its disk yet"),
            ),
            (!tables_agree, Wait::NoProgress("the nodes do not agree on the owners of the slots")),
            (!is_admitted, Wait::NoProgress("the target cannot create the user of the source")),
        ];
        // These end by themselves within a few turns, unless something is wrong.
        if let Some((_, wait)) = obstacle.into_iter().find(|(holds, _)| *holds) {
            return require(!self.is_calm(), wait);
        }
        let failures = if attempts.slots == batch.slots { attempts.count } else { 0 };
        if failures == 0 || attempts.now >= attempts.ran_at + self.vote_time() * attempts.factor() {
            decision.actions.push(Action::MoveSlots { slots: batch.slots, from, to: target.id() });
        }
        // The news of a batch that has succeeded may still be on its way.
        require(failures <= 1, self.batch_failure())
    }

    fn batch_failure(&self) -> Wait {
        let cause = self.me.server.batch_error.as_deref().or(self.view.batch.cancelled_for);
        let cause = cause.unwrap_or("the log of the source's Redis has the reason");
        Wait::BatchFailed(cause.to_owned())
    }

    /// Cancels a batch that hangs, or whose target cannot keep it. A large batch keeps a replica busy
    /// for a moment, so only a copy that stays away is a reason.
    fn watch_batch(
        &self,
        batch: &Batch<'_>,
        side: MigrationSide,
        decision: &mut Decision,
    ) -> Result<(), Wait> {
        let (attempts, from) = (self.view.batch, batch.source.shard());
        let bytes = self.pod(batch.source.id).map_or(0, |it| share_of_data(it, &batch.slots));
        let limit =
            (BATCH_TIME + Duration::from_secs(bytes / BATCH_BYTES_PER_SECOND)) * attempts.factor();
        let hangs =
            self.view.table_age.min(attempts.now.saturating_sub(attempts.started_at)) > limit;
        let stops =
            self.pods_of(from).chain(self.pods_of(batch.target)).any(|it| it.report.stopping);
        let refusal = self.pods_of(batch.target).find_map(|pod| pod.server.refusal);
        let missing =
            self.master_of_complete(from).and(self.master_of_complete(batch.target)).err();
        let has_stayed_away = |wait| self.wait_out(wait, self.me.server.node_timeout).is_ok();
        let reasons = [
            (refusal == Some(Refusal::Memory), "the batch has filled the target to its maxmemory"),
            (refusal.is_some(), "the target refuses writes"),
            (stops || missing.clone().is_some_and(has_stayed_away), "a copy is missing, or stops"),
            (hangs, "the batch did not complete in time"),
        ];
        let reason = reasons.into_iter().find(|(holds, _)| *holds);
        decision.actions.extend(reason.map(|(_, reason)| Action::CancelMove(side, reason)));
        missing.map_or(Ok(()), Err)?;
        require(attempts.count <= 1 || attempts.slots != batch.slots, self.batch_failure())
    }

    /// The master of a shard whose members are all ready. A new master refuses clients for some
    /// seconds after it has met the others, so it must not get slots before that.
    fn master_of_complete(&self, shard: Shard) -> Result<Pod<'a>, Wait> {
        let is_complete =
            self.shard_has_loaded(shard) && self.pods_of(shard).all(|pod| pod.report.is_ready());
        let mut masters = self.pods_of(shard).filter(|pod| pod.server.is_master());
        match (is_complete, masters.next(), masters.next()) {
            (true, Some(master), None) => Ok(master),
            _ => Err(Wait::ShardIncomplete(shard)),
        }
    }
}
