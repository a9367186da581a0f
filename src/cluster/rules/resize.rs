//! Moves slots toward the layout of the wanted number of shards, one batch at a time.

use super::{Action, Cluster, Decision, Pod, Wait, require};
use crate::identity::Shard;
use crate::report::MigrationSide;
use crate::slots::{Slots, layout};
use crate::table::{Node, Table};

/// The most that a resize can lose: the slots that the target has taken, but not yet replicated.
const BATCH_SLOTS: u16 = 256;
/// A batch starts while the replicas of the target acknowledge within this many seconds, and is
/// cancelled at one second more.
const MAX_REPLICA_LAG: u64 = 1;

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
}

/// All sidecars compute the same batch.
fn next_batch(table: &Table, shards: Shard) -> Option<Batch<'_>> {
    let misplaced = misplaced_slots(table, shards);
    let sources = table.nodes().filter(|node| node.slots.overlaps(&misplaced));
    let source = sources.min_by_key(|node| node.id)?;
    let leaving = &source.slots & &misplaced;
    let (target, wanted) = (0..).zip(layout(shards)).find(|(_, it)| it.overlaps(&leaving))?;
    Some(Batch { source, target, slots: (&leaving & &wanted).lowest(BATCH_SLOTS) })
}

impl<'a> Cluster<'a> {
    pub(super) fn move_slots(&self, decision: &mut Decision) -> Result<(), Wait> {
        let me = self.me;
        let Some(batch) = next_batch(me.table(), me.report.shards) else { return Ok(()) };
        let from = batch.source.shard();
        let side = match self.shard() {
            shard if shard == from => MigrationSide::Source,
            shard if shard == batch.target => MigrationSide::Target,
            _ => return Ok(()),
        };
        let starter = me.server.migration_starter.ok_or(Wait::ServerTooOld)?;
        decision.ask_everyone = true;
        if side != starter {
            if side == MigrationSide::Target && !me.server.admitted.contains(&from) {
                decision.actions.push(Action::AdmitSource(from));
            }
            return Ok(());
        }
        let masters = self.master_of_complete(from).and_then(|source| {
            self.master_of_complete(batch.target).map(|target| (source, target))
        });
        if me.server.migrating {
            let is_safe = masters.is_ok_and(|(_, it)| it.server.replica_lag <= MAX_REPLICA_LAG + 1);
            decision.actions.extend((!is_safe).then_some(Action::CancelMove(side)));
            return Ok(());
        }
        let (source, target) = masters?;
        require(self.everyone_agrees(), Wait::AllNodes)?;
        require(target.server.migration_starter == Some(starter), Wait::ServerTooOld)?;
        require(source.server.migration_starter == Some(starter), Wait::ServerTooOld)?;
        // The remaining conditions end by themselves within a few turns.
        let has_replicated_last_batch = target.server.replica_lag <= MAX_REPLICA_LAG
            && me.table().get(target.id()).is_some_and(|it| it.slots == target.node().slots)
            && self.pods_of(batch.target).all(|it| it.server.offset >= target.server.slots_offset);
        if has_replicated_last_batch
            && source.id() == batch.source.id
            && (&batch.slots - &source.node().slots).is_empty()
            && !self.pods.iter().any(|pod| pod.server.migrating)
            && (starter == MigrationSide::Target || target.server.admitted.contains(&from))
        {
            decision.actions.push(Action::MoveSlots { slots: batch.slots, from, to: target.id() });
        }
        Ok(())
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
