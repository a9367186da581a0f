//! When a replica opens, may be elected, and takes over from its master.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::{Action, Cluster, Decision, FailoverReason, Pod, Wait, require};
use crate::identity::NodeId;
use crate::report::{RedisState, Refusal, Report};
use crate::table::{Health, Node};

/// Redis abandons a switchover after 5 s, so a longer one of another shard is not waited for.
const SWITCHOVER_TIME: Duration = Duration::from_secs(6);

impl<'a> Cluster<'a> {
    /// Keeps Cluster from electing a copy that lacks the writes of more than a moment. Such a copy
    /// only becomes the master after a comparison with all others, so that it cannot replace a
    /// newer disk.
    pub(super) fn update_electable(&self, decision: &mut Decision) {
        // Cluster suspects a master that has returned for two more node timeouts, and would replace
        // it without its last writes.
        let server = self.me.server;
        let has_returned = self.open_master().is_some_and(|master| !self.me.has_met(master));
        // Without the timer, the sidecar still asks for votes itself when the master fails.
        let is_guarded = server.is_master() || server.has_timer;
        let electable = server.is_current() && is_guarded && (server.electable || !has_returned);
        if server.electable != electable {
            decision.actions.push(Action::SetElectable(electable));
        }
    }

    pub(super) fn act_as_replica(&self, decision: &mut Decision) -> Result<(), Wait> {
        let me = self.me;
        let master = me.node().master().and_then(|id| me.table().get(id)).ok_or(Wait::Sync)?;
        if self.is_dead(master) {
            decision.ask_everyone = true;
            return self.replace_dead_master(master, decision);
        }
        decision.may_stop |= !master.is_suspected();
        if master.is_suspected() && self.pod(master.id).is_none() {
            decision.ask_everyone = true;
            return self.replace_silent_master(master, decision);
        }
        require(me.server.is_linked(), Wait::Sync)?;
        let Some(master) = self.open_master() else {
            return require(me.server.open, Wait::Sync);
        };
        // A switchover pauses the writes, so that a replica that lags can catch up.
        let may_lag = me.server.open && must_hand_over(master) && !me.server.rewriting_aof;
        require(may_lag || me.server.caught_up == Some(true), Wait::Behind)?;
        if me.server.open {
            require(!me.server.dns_may_be_stale, Wait::StaleDns)?;
            return self.switch_over(master, decision);
        }
        // A master refuses its vote to a node that it does not know as a replica.
        let knows_me = |voter: &Pod<'_>| {
            voter.has_met(me)
                && voter.table().get(me.id()).and_then(Node::master) == Some(master.id())
        };
        let is_known = self.pods.iter().filter(|pod| pod.node().has_slots()).all(knows_me);
        require(is_known && self.has_met_everyone(), Wait::UnknownToMasters)?;
        self.knows_owners()?;
        self.knows_names()?;
        decision.actions.push(Action::OpenAsReplica);
        Ok(())
    }

    /// The master of this replica, if it answers and is open.
    pub(super) fn open_master(&self) -> Option<Pod<'a>> {
        let master = self.me.node().master()?;
        self.pods_of(self.shard()).find(|pod| pod.id() == master && pod.server.open)
    }

    /// The replicas of the same master that may be elected.
    fn current_replicas(&self) -> impl Iterator<Item = Pod<'a>> {
        let master = self.me.node().master();
        let members = self.pods_of(self.shard());
        members.filter(move |pod| pod.server.is_current() && pod.node().master() == master)
    }

    /// Whether the master has ended or restarted. Silence alone waits for the timeout of Cluster.
    fn is_dead(&self, master: &Node) -> bool {
        if let Some(pod) = self.pod(master.id) {
            // A wrong epoch in some table can make two nodes replicas of each other. But the last
            // report of a successor shows the same for a moment after each switchover.
            let is_lasting = self.view.table_age >= self.vote_time() * 2;
            return !pod.server.open || (is_lasting && pod.node().master() == Some(self.me.id()));
        }
        let has_moved = self.shard_answers(self.shard())
            && self.reports_of(self.shard()).all(|report| Some(report.ip) != master.ip);
        self.address_proves_death(master) || (master.is_suspected() && has_moved)
    }

    /// Whether something else than this master is at its address.
    fn address_proves_death(&self, master: &Node) -> bool {
        let is_another = |report: &Report| match &report.redis {
            RedisState::Gone | RedisState::Loading { open: false } => true,
            RedisState::Running(server) => !server.open || server.table.myself.id != master.id,
            _ => false,
        };
        master.health == Health::AddressReused
            || self.reports_of(self.shard()).any(|it| Some(it.ip) == master.ip && is_another(it))
    }

    /// Succeeds if this copy is the one to replace its master.
    pub(super) fn is_successor_of(&self, master: &Node) -> Result<(), Wait> {
        // The successor of the master may be so new that this Redis has not heard of it.
        let is_successor =
            |pod: &Pod<'a>| pod.is_open_master() && pod.node().has_slots() && pod.id() != master.id;
        if let Some(successor) = self.pods_of(self.shard()).find(is_successor) {
            return Err(Wait::RunningCopy(successor.member().to_owned()));
        }
        if !self.me.server.is_current() {
            return self.has_best_copy();
        }
        // The report of another replica is older than the local state, so each of two could see
        // itself ahead. Their offsets only compare when the stream has ended. If it does not end,
        // the master still runs, and the replicas that it feeds are equally good.
        let has_ended = !self.current_replicas().any(|pod| pod.server.is_in_sync());
        let is_alone = self.current_replicas().count() == 1;
        let is_lasting = self.view.contact_age > self.vote_time() * 3;
        require(has_ended || is_alone || is_lasting, Wait::StreamRuns)?;
        let rank = |pod: &Pod<'a>| {
            let offset = if pod.server.is_in_sync() { u64::MAX } else { pod.server.offset };
            (offset, Reverse(pod.member()))
        };
        let best = self.current_replicas().max_by_key(rank).unwrap_or(self.me);
        require(best.id() == self.me.id(), Wait::BetterCopy(best.member().to_owned()))
    }

    pub(super) fn is_suspected_by_all(&self, master: &Node) -> bool {
        self.silent_nodes().filter(|node| node.id == master.id).all(Node::is_suspected)
    }

    fn replace_dead_master(&self, master: &Node, decision: &mut Decision) -> Result<(), Wait> {
        self.is_successor_of(master)?;
        decision.actions.push(Action::Failover(FailoverReason::MasterDead));

        // Without a vote, nothing else keeps a replica from claiming slots that have moved to
        // another shard, or from replacing a master that other nodes still reach.
        require(!master.slots.overlaps(&self.slots_of_other_shards()), Wait::SlotsDisputed)?;
        let may_take_over = self.shard_answers(self.shard())
            && self.has_met_everyone()
            && (self.is_suspected_by_all(master) || self.address_proves_death(master));
        require(may_take_over, Wait::VoteOrAllMembers)?;
        self.wait_out(Wait::Vote, self.vote_time())?;
        decision.actions.push(Action::Failover(FailoverReason::NoVote));
        Ok(())
    }

    /// Takes over from a running master, which loses no write.
    fn switch_over(&self, master: Pod<'a>, decision: &mut Decision) -> Result<(), Wait> {
        if self.me.report.stopping || master.server.migrating {
            return Ok(());
        }
        if !must_hand_over(master) {
            if self.view.is_requested {
                decision.actions.push(Action::Failover(FailoverReason::Requested));
            } else if self.is_calm() && self.replica_to_promote() == Some(self.me.id()) {
                decision.actions.push(Action::Failover(FailoverReason::SpreadMasters));
            }
            return Ok(());
        }
        if self.successor_of(master).is_none_or(|successor| successor.id() != self.me.id()) {
            return Ok(());
        }
        // A rollout stops a pod of every shard at once. Two votes in one epoch can both fail, which
        // pauses the writes of their shards for seconds. So the shards take turns, lowest first.
        decision.ask_everyone = true;
        let waiting = self.pods.iter().filter(|pod| self.successor_of(**pod).is_some());
        let first = waiting.map(|pod| pod.report.shard).min().unwrap_or(self.shard());
        let patience = if first == self.shard() { Duration::ZERO } else { SWITCHOVER_TIME };
        self.wait_out(Wait::Switchover(first), patience)?;
        decision.actions.push(Action::Failover(match master.report.stopping {
            true => FailoverReason::MasterStops,
            false => FailoverReason::DiskFails,
        }));
        Ok(())
    }

    /// The replica that should take over, if this master has slots and must hand them over.
    fn successor_of(&self, master: Pod<'_>) -> Option<Pod<'a>> {
        self.pods_of(master.report.shard)
            .filter(|_| must_hand_over(master) && master.node().has_slots())
            .filter(|pod| pod.node().master() == Some(master.id()) && !pod.server.rewriting_aof)
            .filter(|pod| pod.report.is_ready() && pod.server.refusal != Some(Refusal::Disk))
            .min_by_key(|pod| (!pod.server.is_current(), pod.member()))
    }

    /// Chooses a replica to spread the masters: its machine must run at least two masters fewer
    /// than its master's machine. All sidecars choose alike, so there is one switchover at a time.
    /// A master that a person has chosen stays.
    fn replica_to_promote(&self) -> Option<NodeId> {
        let table = self.me.table();
        let machine = |id| self.view.machines.get(&id).filter(|machine| !machine.is_empty());
        let mut masters = BTreeMap::<&String, usize>::new();
        for node in table.nodes() {
            let machine = machine(node.id).filter(|_| !node.is_suspected())?;
            *masters.entry(machine).or_default() += usize::from(node.has_slots());
        }
        let masters_beside = |id| masters.get(machine(id)?).copied();
        let candidates = table.nodes().filter_map(|node| {
            let master = table.get(node.master()?).filter(|master| {
                master.has_slots() && !self.view.chosen_masters.contains(&master.id)
            })?;
            (masters_beside(master.id)? >= masters_beside(node.id)? + 2).then_some(node.id)
        });
        candidates.min()
    }
}

fn must_hand_over(master: Pod<'_>) -> bool {
    master.report.stopping || master.server.refusal == Some(Refusal::Disk)
}
