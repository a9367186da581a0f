//! Which nodes belong to the cluster, and which master a node follows.

use std::cmp::Reverse;

use super::{Action, Cluster, Decision, Pod, Wait, require};
use crate::slots::Slots;
use crate::table::{Health, Node};

impl<'a> Cluster<'a> {
    /// Redis claims the slots of the keys that it loads. If a pod with an old backup met the
    /// cluster and won these slots, their owner would delete its keys.
    pub(super) fn exclude_unsafe_newcomers(&mut self) -> Result<(), Wait> {
        self.may_join(self.me)?;
        let with_result = |result| -> Vec<Pod<'a>> {
            self.pods.iter().copied().filter(|pod| self.may_join(*pod) == result).collect()
        };
        (self.pods, self.apart) =
            (with_result(Ok(())), with_result(Err(Wait::SlotsOwnedElsewhere)));
        Ok(())
    }

    fn may_join(&self, pod: Pod<'_>) -> Result<(), Wait> {
        let tables = || self.pods.iter().filter(|it| it.id() != pod.id()).map(|it| it.table());
        if pod.server.open
            || !pod.node().has_slots()
            || tables().any(|table| table.get(pod.id()).is_some())
        {
            return Ok(());
        }
        // A node that has never met another one cannot keep out one that has.
        let mut rivals =
            tables().filter(|it| !it.others.is_empty() || pod.table().others.is_empty());
        let is_owned = rivals.any(|table| table.assigned().overlaps(&pod.node().slots));
        require(!is_owned, Wait::SlotsOwnedElsewhere)?;
        require(self.everyone_agrees(), Wait::AllNodes)
    }

    /// `CLUSTER MEET` reaches whatever has the address. If Redis has just found another node at an
    /// address, the last report of its predecessor must expire first.
    pub(super) fn meet(&self, decision: &mut Decision) {
        for pod in self.other_pods() {
            let ip = pod.report.ip;
            let has_moved = |node: &Node| match node.health {
                Health::AddressReused => self.view.table_age >= self.vote_time(),
                _ => node.ip != Some(ip),
            };
            if self.me.table().get(pod.id()).is_none_or(has_moved) {
                decision.actions.push(Action::Meet { member: pod.member().to_owned(), ip });
            }
        }
    }

    /// A node without slots follows the open master of its shard. Returns whether it has to change
    /// its master for that.
    pub(super) fn follow_master(&self, decision: &mut Decision) -> bool {
        let me = self.me;
        if me.node().has_slots() {
            return false;
        }
        // A master without slots is empty, so it must not replace data.
        let has_data = me.table().nodes().any(|it| it.shard() == self.shard() && it.has_slots())
            || (me.server.keys > 0 && !me.server.is_linked());
        let is_known_master = |node: &Node| node.is_master() && (node.has_slots() || !has_data);
        let best = self
            .pods_of(self.shard())
            .filter(|pod| pod.is_open_master() && me.has_met(*pod))
            .filter(|pod| me.table().get(pod.id()).is_some_and(is_known_master))
            .max_by_key(|pod| {
                (pod.node().has_slots().then_some(pod.node().epoch), Reverse(pod.member()))
            });
        let Some(master) = best else { return false };
        // Redis keeps copying from the old address of a master whose new one it has from gossip.
        let is_following = Some(master.id()) == me.node().master()
            && me.server.master_ip.is_none_or(|ip| ip == master.report.ip);
        if master.id() == me.id() || is_following {
            return false;
        }
        decision.actions.extend(me.is_open_master().then_some(Action::Close));
        let discard = me.server.is_master() && me.server.keys > 0;
        decision.actions.push(match discard && me.server.record.is_some() {
            true => Action::Record(None),
            false => {
                Action::Follow { member: master.member().to_owned(), master: master.id(), discard }
            }
        });
        true
    }

    /// If a new master has answered at the address of the former one, Redis has its epoch for both,
    /// and leaves the slots with the former one for good.
    pub(super) fn release_misassigned(&self, decision: &mut Decision) {
        let masters = self.other_pods().filter(|pod| pod.is_open_master() && self.me.has_met(*pod));
        for master in masters.map(Pod::node).filter(|_| self.is_calm()) {
            let is_former = |it: &&Node| {
                it.id != master.id && it.shard() == master.shard() && it.epoch == master.epoch
            };
            let former = self.me.table().others.iter().filter(is_former);
            let slots = &master.slots & &former.map(|node| &node.slots).collect();
            decision.actions.extend((!slots.is_empty()).then_some(Action::Release(slots)));
        }
    }

    /// `CLUSTER FORGET` spreads by gossip, and the replicas of a forgotten master cannot win a
    /// vote. So a node is only forgotten while nothing else is wrong.
    pub(super) fn forget_replaced(&self, decision: &mut Decision) {
        let table = self.me.table();
        let healthy = || table.nodes().filter(|node| !node.is_suspected());
        if !self.is_calm() || healthy().map(|node| &node.slots).collect::<Slots>() != Slots::all() {
            return;
        }
        for node in table.others.iter().filter(|node| node.is_suspected()) {
            let rest = || healthy().filter(|other| other.shard() == node.shard());
            let is_removed = node.shard() >= self.me.report.shards && !rest().any(Node::has_slots);
            let is_replaced = rest().count() >= self.view.nodes_per_shard;
            if (is_removed || is_replaced) && Some(node.id) != self.me.node().master() {
                decision.actions.push(Action::Forget(node.id));
            }
        }
    }
}
