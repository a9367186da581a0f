//! For how long a master has had no contact with each other node of its shard. Once such a node can
//! no longer be current, the master lists it in its record, and need not wait for it after a restart.
//! An absent node may also have won a vote that no other node has heard of.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::NodeId;
use crate::report::{Report, Server, ShardRecord};
use crate::rules::Action;

#[derive(Default)]
pub(crate) struct Absences {
    since: BTreeMap<NodeId, Duration>,
    /// The epochs of votes whose winner is not known, as far as they exceed the master's own.
    open_votes: BTreeSet<u64>,
    /// The last record that lists a node, until the disk shows a later one.
    ordered: Option<ShardRecord>,
}

impl Absences {
    /// Takes each state of the local Redis before it is published.
    pub fn observe(&mut self, now: Duration, me: &mut Server) {
        let others = me.table.others.iter().filter(|it| it.shard() == me.table.myself.shard());
        let absent = others.filter(|node| me.serves_without(node));
        self.since = absent.map(|it| (it.id, *self.since.get(&it.id).unwrap_or(&now))).collect();

        self.open_votes.insert(me.current_epoch);
        self.open_votes.retain(|epoch| {
            *epoch > me.table.myself.epoch && me.table.nodes().all(|it| it.epoch != *epoch)
        });

        // A node must learn that it is listed before the disk has that, and until the disk lacks it.
        let position = |it: &ShardRecord| (it.epoch, it.term, it.offset);
        self.ordered.take_if(|ordered| me.record.as_ref().map(position) > Some(position(ordered)));
        if let Some((record, ordered)) = me.record.as_mut().zip(self.ordered.as_ref()) {
            record.absent.extend(ordered.absent.iter().cloned());
            record.absent.sort();
            record.absent.dedup();
        }
    }

    /// Takes the result of a turn.
    pub fn update(&mut self, actions: &[Action]) {
        for action in actions {
            if let Action::Record(Some(record)) = action
                && !record.absent.is_empty()
            {
                self.ordered = Some(record.clone());
            }
        }
    }

    /// Whether an absent node may have won a vote just before it fell silent.
    pub fn may_hide_successor(&self) -> bool {
        !self.since.is_empty() && !self.open_votes.is_empty()
    }

    /// The nodes that have been absent for longer than `duration`.
    pub fn longer_than(&self, now: Duration, duration: Duration) -> Vec<NodeId> {
        self.since.iter().filter(|(_, since)| now > **since + duration).map(|(id, _)| *id).collect()
    }
}

/// Cluster can elect a replica with old data if its Redis was suspended while it had no sidecar. Only
/// the former master can report that loss, because its record lists the successor as absent.
#[derive(Default)]
pub(crate) struct SuccessorCheck {
    /// The last record of this node. Without a volume, a restarted Redis has none.
    record: Option<ShardRecord>,
    /// The epoch of the last record whose successor has been checked.
    checked_epoch: Option<u64>,
}

impl SuccessorCheck {
    /// Takes the reports of each turn, and returns `true` once for each such successor.
    pub fn finds_loss(&mut self, me: &Server, others: &[&Report]) -> bool {
        self.record = me.record.clone().or(self.record.take());
        let record = self.record.as_ref().filter(|it| Some(it.epoch) != self.checked_epoch);
        let Some(record) = record.filter(|_| !me.table.myself.has_slots()) else { return false };
        let successor = me.table.others.iter().find(|it| {
            it.has_slots() && it.epoch > record.epoch && record.absent.contains(&it.id.to_string())
        });
        let Some(successor) = successor else { return false };
        let mut servers = others.iter().filter_map(|it| it.server());
        let reported = servers.find(|it| it.table.myself.id == successor.id);
        // This report is from before the promotion.
        if reported.is_some_and(|it| !it.is_master()) {
            return false;
        }
        self.checked_epoch = Some(record.epoch);
        // The successor may have caught up since the record, in a switchover or from a third node.
        reported.and_then(|it| it.promotion_offset) < Some(record.offset)
    }
}
