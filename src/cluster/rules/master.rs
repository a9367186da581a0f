//! When a master opens or closes, and which slots it claims.

use std::time::Duration;

use super::{Action, ClaimReason, Cluster, Decision, Pod, Wait, require};
use crate::slots::{Slots, layout};
use crate::table::{Health, Node};

impl Cluster<'_> {
    pub(super) fn act_as_master(&self, decision: &mut Decision) -> Result<(), Wait> {
        let me = self.me;
        decision.may_stop |= !me.node().has_slots();
        if me.server.open && self.miscounts_majority() {
            decision.actions.push(Action::Close);
            return Err(Wait::NoMajority);
        }
        if !me.server.open {
            let result = self.has_best_copy();
            if matches!(result, Err(Wait::BetterCopy(_)))
                && self.find_replica_ahead_of(me)?.is_some()
                && !me.server.is_rescued
            {
                decision.actions.push(Action::Rescue);
            }
            result?;
            require(self.has_met_everyone(), Wait::Meeting)?;
        }
        if let Some(claim) = self.claim_slots(decision)? {
            decision.actions.push(claim);
            return Ok(());
        }
        if me.server.open {
            self.exceed_wrong_epoch(decision)?;
            self.claim_leftover_slots(decision)?;
            return self.move_slots(decision);
        }
        require(!self.miscounts_majority(), Wait::NoMajority)?;
        require(!me.node().slots.overlaps(&self.slots_of_others()), Wait::SlotsDisputed)?;
        // A master without slots may only open as a new shard of a complete cluster.
        let is_new_shard = || self.slots_of_other_shards() == Slots::all();
        require(me.node().has_slots() || is_new_shard(), Wait::AllNodes)?;
        self.knows_owners()?;
        self.knows_names()?;
        self.begin_with_libraries(decision)?;
        decision.actions.push(Action::OpenAsMaster { keys: me.server.keys });
        Ok(())
    }

    /// A shard that is new, or has lost its data, gets the functions of the others. It opens without
    /// them if that fails.
    fn begin_with_libraries(&self, decision: &mut Decision) -> Result<(), Wait> {
        let server = self.me.server;
        let mut donors = self.other_pods().filter(|pod| pod.is_open_master());
        let donor = donors.find(|donor| self.me.lacks_libraries_of(*donor));
        let Some(donor) = donor.filter(|_| server.keys == 0) else { return Ok(()) };
        decision.actions.push(Action::CopyLibraries(donor.report.ip));
        self.wait_out(Wait::Libraries(donor.report.shard), self.vote_time() * 2)
    }

    /// Redis counts a master without an address for its majority: for a node timeout after its
    /// start, and for ever if another node has answered at the address. So it would take writes
    /// while the other masters elect its replica.
    fn miscounts_majority(&self) -> bool {
        let masters = || self.me.table().nodes().filter(|node| node.has_slots());
        let is_majority = |count: usize| count * 2 > masters().count();
        self.me.node().has_slots()
            && is_majority(masters().filter(|node| node.health != Health::Silent).count())
            && !is_majority(masters().filter(|it| it.ip.is_some() && !it.is_suspected()).count())
    }

    /// Takes a new epoch if a higher one for this shard exists that must not win.
    ///
    /// Redis credits the epoch of a PONG to the node that it expected at the address. A table with
    /// such an epoch denies the votes of this shard, and ignores its new roles.
    ///
    /// And a replica may win a vote, and be cut off before any node hears of it. At its return, it
    /// would replace all that this master has written meanwhile.
    ///
    /// The new epoch must not defeat a true successor, so the reports must have ruled one out for
    /// longer than a vote takes.
    fn exceed_wrong_epoch(&self, decision: &mut Decision) -> Result<(), Wait> {
        let me = self.me.node();
        let is_higher =
            |it: &Node| it.shard() == self.shard() && it.is_master() && it.epoch > me.epoch;
        let entries = || self.pods.iter().flat_map(|pod| &pod.table().others);
        let is_miscredited = entries().any(|it| is_higher(it) && self.pod(it.id).is_some())
            && self.shard_has_loaded(self.shard());
        let is_in_doubt = self.view.may_have_successor && self.is_calm();
        decision.ask_everyone |= is_in_doubt;
        // A node that suspects this master may be voting for a true successor.
        let is_undisputed = || {
            self.is_confirmed_master() && !entries().any(|it| it.id == me.id && it.is_suspected())
        };
        if !(is_miscredited || (is_in_doubt && is_undisputed()))
            || !me.has_slots()
            || self.pods.iter().any(|pod| is_higher(pod.node()) || pod.server.migrating)
            || me.slots.overlaps(&self.slots_of_others())
        {
            return Ok(());
        }
        decision.ask_everyone = true;
        self.wait_out(Wait::WrongEpoch, self.vote_time())?;
        let (add, release) = (Slots::default(), Slots::default());
        decision.actions.push(Action::Claim { add, release, reason: ClaimReason::WrongEpoch });
        Err(Wait::WrongEpoch)
    }

    /// A master that is cut off in the moment when it gets a batch keeps these slots, because its
    /// replica takes over only the slots that it knows. The shard would then keep two masters. The
    /// claim deletes the keys of the other one, so the master with more slots makes it: after a
    /// collision of epochs, the former master may have the higher one.
    fn claim_leftover_slots(&self, decision: &mut Decision) -> Result<(), Wait> {
        let me = self.me.node();
        let rank = |node: &Node| (node.slots.len(), node.epoch);
        let former = self.pods_of(self.shard()).map(Pod::node).filter(|it| rank(it) < rank(me));
        let leftover: Slots = former.map(|node| &node.slots).collect();
        let taken = self.slots_of_other_shards();
        let add = &(&leftover - &me.slots) - &taken;
        if add.is_empty() || !me.has_slots() || me.slots.overlaps(&self.slots_of_others()) {
            return Ok(());
        }
        decision.ask_everyone = true;
        require(self.everyone_agrees(), Wait::AllNodes)?;
        self.wait_out(Wait::AboutToClaim(add.clone()), self.vote_time())?;
        let release = &add & &self.me.table().assigned();
        decision.actions.push(Action::Claim {
            add: add.clone(),
            release,
            reason: ClaimReason::OlderCopy,
        });
        Err(Wait::AboutToClaim(add))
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
            let is_new = !self.pods.iter().any(|pod| pod.server.open);
            (wanted, if is_new { ClaimReason::NewCluster } else { ClaimReason::NoOwner })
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
