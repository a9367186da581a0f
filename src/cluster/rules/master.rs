//! Which copy opens when a shard has no running one, and which slots a master claims.

use std::cmp::Reverse;
use std::time::Duration;

use super::{Action, ClaimReason, Cluster, Decision, Pod, Wait, require};
use crate::slots::{Slots, layout};
use crate::table::Node;

impl Cluster<'_> {
    pub(super) fn act_as_master(&self, decision: &mut Decision) -> Result<(), Wait> {
        let me = self.me;
        decision.may_stop |= !me.node().has_slots();
        if !me.server.open {
            self.has_best_copy()?;
            require(self.has_met_everyone(), Wait::Meeting)?;
        }
        if let Some(claim) = self.claim_slots(decision)? {
            decision.actions.push(claim);
            return Ok(());
        }
        if me.server.open {
            return self.move_slots(decision);
        }
        require(!me.node().slots.overlaps(&self.slots_of_others()), Wait::SlotsDisputed)?;
        // A master without slots may only open as a new shard of a complete cluster.
        let is_new_shard = || self.slots_of_other_shards() == Slots::all();
        require(me.node().has_slots() || is_new_shard(), Wait::AllNodes)?;
        decision.actions.push(Action::OpenAsMaster { keys: me.server.keys });
        Ok(())
    }

    /// Succeeds if no member has a current copy, and this one has the best of all others.
    pub(super) fn has_best_copy(&self) -> Result<(), Wait> {
        let members = || self.pods_of(self.shard());
        if let Some(current) = members().find(|pod| pod.server.is_current()) {
            return Err(Wait::RunningCopy(current.member().to_owned()));
        }
        require(self.shard_has_loaded(self.shard()), Wait::AllMembers(self.shard()))?;
        // An AOF has no offset, so offsets only compare replicas that have kept running.
        let has_offsets = members().all(|pod| pod.server.is_master() || pod.server.open);
        let best = members().max_by_key(|pod| {
            let offset = if has_offsets && pod.server.open { pod.server.offset } else { 0 };
            let (keys, was_master) = (pod.server.keys, pod.node().has_slots());
            (keys > 0, epoch_of_data(*pod), was_master, offset, keys, Reverse(pod.member()))
        });
        match best.filter(|best| best.id() != self.me.id()) {
            Some(best) => Err(Wait::BetterCopy(best.member().to_owned())),
            None => Ok(()),
        }
    }

    /// The slots that other shards have, or that another answering node claims.
    fn slots_of_others(&self) -> Slots {
        &self.slots_of_other_shards() | &self.other_pods().map(|pod| &pod.node().slots).collect()
    }

    /// A master claims the slots of the dead masters of its shard, and else those of its layout
    /// that have no owner.
    fn claim_slots(&self, decision: &mut Decision) -> Result<Option<Action>, Wait> {
        let (me, table) = (self.me.node(), self.me.table());
        let layout = layout(self.me.report.shards);
        let wanted = layout.get(usize::from(self.shard())).cloned().unwrap_or_default();
        let is_rival = |node: &Node| node.shard() == self.shard() && node.has_slots();
        decision.ask_everyone |=
            table.others.iter().any(is_rival) || !(&wanted - &table.assigned()).is_empty();

        let taken = self.slots_of_others();
        let is_former_master = |node: &&Node| {
            let free = &node.slots - &taken;
            !free.is_empty() && (node.epoch > me.epoch || !(&free - &me.slots).is_empty())
        };
        let former: Vec<&Node> =
            self.silent_nodes().filter(|node| is_rival(node)).filter(is_former_master).collect();
        let (slots, reason) = if former.is_empty() {
            (wanted, ClaimReason::NoOwner)
        } else {
            let is_empty = self.me.server.keys == 0;
            let reason = if is_empty { ClaimReason::DataLost } else { ClaimReason::OlderCopy };
            (former.iter().map(|node| &node.slots).collect(), reason)
        };
        let add = &(&slots - &taken) - &me.slots;
        if former.is_empty() {
            // A new node has epoch 0, and takes the highest one if it meets a master with the same.
            // So no owner of slots keeps that epoch, not even after a restore of all its slots.
            if add.is_empty() && (me.epoch > 0 || !me.has_slots()) {
                return Ok(None);
            }
            require(self.everyone_agrees(), Wait::AllNodes)?;
        } else {
            require(self.shard_answers(self.shard()), Wait::AllMembers(self.shard()))?;
            require(former.iter().all(|node| node.is_suspected()), Wait::FormerMaster)?;
        }
        require(self.has_met_everyone(), Wait::Meeting)?;
        // A higher epoch wins every slot that this node has, so none of them may be disputed.
        require(!me.slots.overlaps(&taken), Wait::SlotsDisputed)?;

        // Reports are not of one moment, so slots that have just moved may seem to have no owner.
        let had_owner =
            !former.is_empty() || self.pods.iter().any(|pod| pod.table().assigned().overlaps(&add));
        let delay = if had_owner { self.vote_time() } else { Duration::ZERO };
        decision.ask_everyone = true;
        self.wait_out(Wait::AboutToClaim(add.clone()), delay)?;
        Ok(Some(Action::Claim { release: &add & &table.assigned(), add, reason }))
    }
}

/// The epoch of the master whose data this node has. Each master had every write of its epoch.
fn epoch_of_data(pod: Pod<'_>) -> Option<u64> {
    let owner = match pod.node().master() {
        Some(master) => pod.table().get(master)?,
        None => pod.node(),
    };
    owner.has_slots().then_some(owner.epoch)
}
