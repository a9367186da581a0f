//! ELECTION 2.6: a text about the copy that the node stores in its Redis. A restarted sidecar reads it again, and if
//! Redis restarts empty, the text is gone together with the copy.

use crate::Core;
use crate::facts::copies::state_of;
use crate::io::{Action, RedisOrder, Target};
use crate::types::{CopyState, Epoch, Master, Passport, ReplId, Root, RunId, Term};

/// The text that a node stores in its Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Kept {
    /// The newest epoch that the node knew.
    pub epoch: Epoch,
    /// Its copy.
    pub copy: Option<KeptCopy>,
    /// The copy that may replace it. A replica takes the id of its master before it has the data.
    pub next: Option<KeptCopy>,
    /// With `--sync-replicas` only.
    pub sync: Option<KeptSync>,
}

/// What a restarted sidecar has to know of a copy, to compare it with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeptCopy {
    /// Its replication id, by which Redis shows that it still has this copy.
    pub replid: ReplId,
    /// Its term.
    pub term: Term,
    /// Its lineage. After two changes of the master no other node has a replication id in common with an old copy, so
    /// nothing else shows that both are of one lineage. `None`: it was not certain.
    pub root: Option<Root>,
}

/// What `--sync-replicas` needs to know after a restart of the sidecar (8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeptSync {
    /// The copy does not count.
    pub lost: bool,
    /// No other copy counts: all other nodes with a Redis have stopped.
    pub alone: bool,
    /// As in [`crate::SyncState`].
    pub spared: u32,
    /// As in [`crate::SyncState`].
    pub needed: u32,
}

impl Kept {
    /// What the text says about the copy that this Redis has now. Its term is the older one, if both may be meant.
    fn copy_of(&self, passport: &Passport) -> Option<KeptCopy> {
        let has = |id: ReplId| !id.is_none() && [passport.replid, passport.replid2].contains(&id);
        let both = [self.copy, self.next].into_iter().flatten();
        both.filter(|copy| has(copy.replid)).min_by_key(|copy| copy.term)
    }
}

impl Core {
    /// The text in a Redis was read.
    pub(crate) fn record_kept(&mut self, run_id: RunId, kept: Option<Kept>, own: bool) {
        if self.set.ablation.no_terms || self.set.ablation.forget_terms {
            return;
        }
        if own {
            let known = self.kept.stored().is_some_and(|(run, _)| run == run_id);
            self.kept.store(run_id, kept);
            if known {
                return;
            }
        }
        self.kept.read(run_id, kept);
        if let Some(kept) = kept.filter(|kept| own && self.epochs.believes(kept.epoch)) {
            // It may have voted in that epoch.
            self.epochs.join(kept.epoch);
        }
    }

    /// What is stored in this Redis about its copy.
    pub(crate) fn kept_copy(&self, passport: &Passport) -> Option<KeptCopy> {
        self.kept.of(passport.run_id)??.copy_of(passport)
    }

    /// The lineage of its copy that is stored in this Redis.
    pub(crate) fn kept_root(&self, passport: &Passport) -> Option<Root> {
        let kept = self.kept.of(passport.run_id)??;
        // While no sidecar ran, a replica may have followed its master through more streams than it remembers. All of them
        // are of one lineage. Once there was a leader, the copy may be another one.
        let found = || kept.next.or(kept.copy).filter(|_| self.role.last().is_none());
        let copy = kept.copy_of(passport).or_else(found)?;
        copy.root.filter(|_| !self.set.ablation.forget_lineages)
    }

    /// Stores the present knowledge in the local Redis. An acting leader does this for its master while no sidecar
    /// runs beside it.
    pub(crate) fn keep(&mut self) {
        if self.set.ablation.no_terms {
            return;
        }
        let epoch = self.epochs.highest();
        if let Some(passport) = self.local.passport()
            && self.local.answers()
            && !passport.loading
            // The present text must be read first.
            && self.kept.of(passport.run_id).is_some()
            && self.knows_copy(passport.run_id)
        {
            let complete = state_of(&passport) == CopyState::Complete;
            let (replid, root) = (passport.replid, self.local.certain_root());
            let copy = self.local.term().filter(|_| complete);
            let copy = copy.map(|term| KeptCopy { replid, term, root });
            let mut copy = copy.or_else(|| self.restored_copy());
            if let Some(copy) = copy.as_mut().filter(|_| self.awaits_taker()) {
                copy.term = Term::default();
            }
            let kept = Kept { epoch, copy, next: self.next_copy(), sync: self.sync_to_keep() };
            self.tell_to_keep(Target::Own, passport.run_id, kept);
        }
        if let Some(leader) = self.role.leader()
            && self.is_regent()
            // Only the node of that Redis knows the part of --sync-replicas.
            && self.set.sync_replicas == 0
            && let Some(term) = self.master_term()
        {
            let master = leader.leadership.master;
            let beside = self.node_beside(master.addr);
            if self.peers.heard(beside, self.now()).is_none() {
                let copy = KeptCopy { replid: master.replid, term, root: Some(master.root) };
                let kept = Kept { epoch, copy: Some(copy), next: None, sync: None };
                self.tell_to_keep(Target::Watched, master.run_id, kept);
            }
        }
    }

    /// The copy that the local Redis is ordered to take, until it is in sync.
    fn next_copy(&self) -> Option<KeptCopy> {
        let led = self.leadership()?;
        let ordered = matches!(self.orders.out(), Some(RedisOrder::Follow(_)));
        let follows = ordered || self.local.replicates(led.master.addr);
        let comes = follows && self.local.term().is_none_or(|term| term.epoch != led.epoch);
        let Master { run_id, replid, root, .. } = led.master;
        let term = self.term_of(run_id).filter(|_| comes)?;
        Some(KeptCopy { replid, term, root: Some(root) })
    }

    fn tell_to_keep(&mut self, at: Target, run_id: RunId, kept: Kept) {
        if self.kept.send(at, run_id, kept) {
            self.out.push(Action::Keep { at, run_id, kept });
        }
    }
}
