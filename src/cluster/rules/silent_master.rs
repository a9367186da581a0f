//! When a replica takes over from a master that does not answer, and may still run.
//!
//! Cluster holds that vote by itself. It cannot if half of the masters are silent, as after the death
//! of one of three machines with four shards. Neither half has a majority then, so both stop, and the
//! half with most of the members may take over without a vote.

use std::collections::BTreeSet;

use super::{Action, Cluster, Decision, FailoverReason, Machines, Pod, Wait, require};
use crate::master_history::Configuration;
use crate::table::Node;

impl Cluster<'_> {
    pub(super) fn replace_silent_master(
        &self,
        master: &Node,
        decision: &mut Decision,
    ) -> Result<(), Wait> {
        require(self.me.server.open, Wait::AllMembers(self.shard()))?;
        require(self.is_suspected_by_all(master), Wait::MasterUnreachable)?;
        decision.silent_master = Some(master.id);
        let masters = self.me.table().nodes().filter(|node| node.has_slots());
        let (answering, silent): (Vec<_>, Vec<_>) =
            masters.partition(|it| self.pod(it.id).is_some());
        // A master stops at most one node timeout after the last node has begun to suspect it.
        let stop_time = self.me.server.node_timeout + self.vote_time();
        if answering.len() > silent.len() {
            self.is_successor_of(master)?;
            // Cluster holds no vote if another node has answered the voters at the master's address.
            // It also needs four node timeouts to repeat one that failed for lack of a majority.
            require(self.view.silence >= stop_time, Wait::Vote)?;
            decision.actions.push(Action::Failover(FailoverReason::MasterDead));
            return Ok(());
        }
        let machines = silent.iter().filter_map(|node| self.view.machines.get(&node.id));
        let machines: BTreeSet<_> = machines.filter(|name| !name.is_empty()).cloned().collect();
        let machines = Machines(machines.into_iter().collect());
        if let Some(obstacle) = self.find_obstacle(answering.len() == silent.len()) {
            return Err(Wait::NoTakeover(machines, obstacle));
        }
        self.is_successor_of(master)?;
        self.wait_out(Wait::HalfSilent(machines), stop_time)?;
        decision.actions.push(Action::Failover(FailoverReason::HalfSilent));
        Ok(())
    }

    /// Why the silent masters may still take writes, or their side may take over too.
    fn find_obstacle(&self, is_half: bool) -> Option<&'static str> {
        let contact = self.view.last_contact;
        let shards = self.me.report.shards;
        // A pod that has replaced a silent one must not count for this side while that one counts
        // for the other. And while --nodes-per-shard grows, there are more members than it says.
        let reached = || contact.reached.iter().filter(|id| id.shard() < shards);
        let members: BTreeSet<&str> =
            reached().filter_map(|id| Some(self.pod(*id)?.member())).collect();
        let all_members = reached().count().max(usize::from(shards) * self.view.nodes_per_shard);
        let is_stable = |pod: &Pod<'_>| {
            contact.stable.is_some() && Configuration::of(pod.report) == contact.stable
        };
        let voters = self.pods.iter().filter(|pod| pod.node().has_slots());
        let witnesses = || voters.clone().chain([&self.me]);
        let has_voted = witnesses().any(|it| Some(it.server.current_epoch) != contact.stable_epoch);
        if !is_half {
            Some("they are more than half")
        } else if members.len() * 2 <= all_members {
            Some("too few other nodes are left to take over")
        } else if !self.silent_nodes().all(Node::is_suspected) || !self.has_met_everyone() {
            // Gossip through such a node keeps a master from suspecting the nodes of this side.
            Some("the remaining nodes do not agree on which nodes are silent")
        } else if contact.has_ended {
            // This master only reopens after a comparison with this replica, whatever it counts.
            None
        } else if Configuration::of(self.me.report).is_none() {
            Some("a resize is under way, so they may count another majority")
        } else if !witnesses().all(is_stable) {
            Some(
                "a master had just changed, or a node runs 0.2.0, so they may count another majority",
            )
        } else if has_voted && !self.silent_nodes().all(Node::has_slots) {
            // Only a replica can win a vote, and each one that answers shows that it has not.
            Some("the masters have just held a vote, and a silent replica may have won it")
        } else {
            None
        }
    }
}
