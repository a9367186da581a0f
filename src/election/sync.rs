//! ELECTION 8.3: `--sync-replicas`. What a node knows and reports of its own copy,
//! and what it stores in its Redis.
//!
//! `epochs` decides which epochs may begin, `markers` which writes are confirmed.

use alloc::string::String;
use alloc::vec::Vec;

use crate::Core;
use crate::facts::copies::state_of;
use crate::frame::State;
use crate::outputs::kept::{Kept, KeptSync};
use crate::types::{CopyState, Epoch, NodeId, RedisRole, RunId, Term};

/// What a node reports for `--sync-replicas`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SyncState {
    /// The setting. 0: not set, or the node speaks a protocol older than 1.6.
    pub replicas: u32,
    /// The number of data members whose copies a new epoch does not need.
    pub spared: u32,
    /// The number of other copies that have every recently acknowledged write.
    pub needed: u32,
    /// Its copy is lost, or the node is stopping. The copy counts again when it is in sync in this epoch
    /// or a later one. 0 before the node has a leader.
    pub lost: Option<Epoch>,
    /// The newest epoch that its Redis has stored.
    pub stored: Epoch,
}

impl Core {
    /// Updates whether the rules apply, and what is known of the local copy.
    pub(super) fn refresh_sync(&mut self) {
        let own = self.set.sync_replicas;
        let heard = || self.peers.states(self.now()).map(|(_, _, state)| state);
        if !self.has_list() || (own == 0 && heard().all(|state| state.sync.spared == 0)) {
            return self.sync.apply(false);
        }
        // Once in force, the rules apply until no member has the setting. One reachable node without it
        // does not end them.
        let is_member = |state: &State| self.members.own().lists(&state.membership.name);
        let established =
            self.sync.spared() > 0 || heard().any(|it| it.sync.spared > 0 && is_member(it));
        let all = own > 0 && heard().all(|state| state.sync.replicas > 0);
        self.sync.apply(all || established);
        if own > 0 {
            self.note_lost_copies();
            self.recall_copy();
            self.count_copy();
            self.learn_replicas();
        }
    }

    /// For a silent member its latest report is valid: its copy counts again only in an epoch that it knows.
    fn note_lost_copies(&mut self) {
        let heard = self.heard_members();
        let heard = heard.iter().map(|(_, state)| {
            let lost = state.sync.lost.filter(|_| state.epoch <= self.epochs.highest());
            (state.membership.name.clone(), lost, state.stopping)
        });
        for (name, lost, stops) in heard.collect::<Vec<_>>() {
            self.sync.member(name, lost, stops);
        }
        if !self.sync.is_on() || !self.is_own_epoch(self.epochs.joined()) {
            self.sync.none_has_ended();
        }
    }

    /// The names of the other members that have a Redis.
    fn other_data_members(&self) -> impl Iterator<Item = &str> {
        let own = self.members.own();
        let others =
            own.members.iter().filter(move |member| !member.witness && member.name != own.name);
        others.map(|member| member.name.as_str())
    }

    /// Whether this node has the only copy that counts, because all other nodes with a Redis have stopped. No epoch can
    /// begin without this copy, so that remains true until another run of one of them is heard.
    fn has_only_copy(&self) -> bool {
        self.sync.lost().is_none()
            && self.other_data_members().all(|name| self.sync.has_ended(name))
    }

    /// The text that is known to be stored in the local Redis now.
    pub(super) fn kept_now(&self) -> Option<Kept> {
        let (run_id, kept) = self.kept.stored()?;
        kept.filter(|_| self.local.run_id() == Some(run_id))
    }

    /// Whether a restarted sidecar would know that this copy takes part in this epoch, and counts.
    pub(super) fn keeps_term(&self, epoch: Epoch) -> bool {
        let kept = self.kept_now().filter(|kept| kept.sync.is_some_and(|sync| !sync.lost));
        let term = kept.and_then(|kept| kept.copy).map(|copy| copy.term);
        term.is_some_and(|term| term.epoch == epoch) || self.set.ablation.sync_forgets
    }

    /// A sidecar that has started finds a copy. It counts if the text stored in Redis says so for this copy.
    fn recall_copy(&mut self) {
        let Some(passport) = self.local.passport() else { return };
        let run_id = passport.run_id;
        let stored = self.kept.stored().is_some_and(|(run, _)| run == run_id);
        if !stored || self.sync.has_recalled(run_id) {
            return;
        }
        let kept = self.kept_now();
        let sync = kept.and_then(|kept| kept.sync);
        let complete = state_of(&passport) == CopyState::Complete;
        let streams = [passport.replid, passport.replid2];
        let copy = kept.and_then(|kept| kept.copy).filter(|copy| streams.contains(&copy.replid));
        let counts = complete && copy.is_some() && sync.is_some_and(|sync| !sync.lost);
        self.sync.recall(run_id, counts, sync, self.set.sync_replicas);
        if counts && sync.is_some_and(|sync| sync.alone) {
            let others: Vec<_> = self.other_data_members().map(String::from).collect();
            others.into_iter().for_each(|name| self.sync.member(name, Some(Epoch(0)), true));
        }
        if complete {
            let term = copy.map_or(Term::default(), |copy| copy.term);
            self.local.raise_term(Some(term));
        }
    }

    /// Whether this copy was judged already. Until then the stored text must not be replaced.
    pub(super) fn knows_copy(&self, run_id: RunId) -> bool {
        self.set.sync_replicas == 0 || self.sync.has_recalled(run_id)
    }

    /// The part of the stored text that `--sync-replicas` needs.
    pub(super) fn sync_to_keep(&self) -> Option<KeptSync> {
        let lost = self.sync.lost().is_some() || self.gives_up() || self.awaits_taker();
        let (spared, needed) = (self.sync.spared(), self.sync.needed());
        let alone = !lost && self.has_only_copy();
        (self.set.sync_replicas > 0).then_some(KeptSync { lost, alone, spared, needed })
    }

    /// An empty copy is lost. A lost one counts again in an epoch that began after the leader knew.
    fn count_copy(&mut self) {
        let copy = self.local.copy();
        if copy.is_some_and(|copy| copy.state == CopyState::Blank) {
            self.sync.lose_copy();
        }
        let gives_up = self.gives_up();
        // A restarted sidecar must know this before another node relies on it.
        let sync = self.kept_now().and_then(|kept| kept.sync);
        if gives_up && sync.is_some_and(|sync| sync.lost) {
            self.sync.lose_copy();
        }
        let (Some(led), Some(admitted)) = (self.leadership(), self.sync.lost()) else { return };
        if admitted == Epoch(0) {
            // The leader has to know that this run exists before the epoch begins.
            if led.leader != self.set.me && !self.peers.reaches(led.leader, self.now()) {
                return;
            }
            self.sync.counts_in(self.epochs.highest().max(led.epoch).next());
            if !self.set.ablation.sync_counts_at_once {
                return;
            }
        }
        let Some(copy) = copy.filter(|copy| copy.state == CopyState::Complete) else { return };
        let passport = copy.passport;
        let is_master = passport.run_id == led.master.run_id && passport.role == RedisRole::Master;
        let late = led.epoch < admitted && !self.set.ablation.sync_counts_at_once;
        let takes_part = is_master || copy.takes_part(led.epoch);
        if !late && takes_part && self.epochs.highest() == led.epoch && !gives_up {
            self.sync.copy_counts();
        }
    }

    /// `--sync-mode preferred`: a stopping node reports that its copy no longer counts.
    fn gives_up(&self) -> bool {
        // Without a leader no node knows whether another copy has all data of this one.
        let follows = self.leadership().is_some_and(|led| led.leader != self.set.me);
        self.sync.is_on() && self.stop.is_asked() && self.set.sync_preferred && follows
    }

    /// Whether the others have not yet heard that the copy of this stopping node no longer counts.
    pub(super) fn has_to_give_up(&self) -> bool {
        let said = self.speech.last().is_some_and(|said| said.sync.lost.is_some());
        self.gives_up() && self.local.answers() && !said
    }

    /// Under another leader, a lost copy counts in none of its present epochs, except the one that this
    /// node voted for.
    pub(super) fn follows_anew(&mut self, leader: NodeId, epoch: Epoch) {
        let same = self.leadership().is_some_and(|led| led.leader == leader);
        if self.sync.lost() != Some(epoch) && !same {
            self.sync.counts_in(Epoch(0));
        }
    }

    /// The data members that are heard, with their states. A stopping one still has its copy.
    pub(super) fn heard_members(&self) -> Vec<(NodeId, &State)> {
        let heard = self.peers.states(self.now()).filter(|(node, _, state)| {
            self.is_data_member(&state.membership.name) && self.counts_by_name(*node, state)
        });
        heard.map(|(node, _, state)| (node, state)).collect()
    }

    /// Whether this node is a data member, and the only one of its name.
    pub(super) fn has_say(&self) -> bool {
        self.is_data_member(&self.members.own().name) && !self.abstains()
    }

    /// The number of members that have a Redis.
    pub(super) fn data_members(&self) -> usize {
        self.members.own().members.iter().filter(|member| !member.witness).count()
    }

    pub(super) fn is_data_member(&self, name: &str) -> bool {
        self.members.own().members.iter().any(|member| !member.witness && member.name == name)
    }

    /// While the members have different K, replies wait for the largest, and elections use the smallest.
    /// The leader decides, and the others use its values.
    fn learn_replicas(&mut self) {
        let own = self.set.sync_replicas;
        self.sync.set_replicas(self.sync.needed(), self.sync.spared(), own);
        let Some(led) = self.leadership().filter(|led| led.epoch >= self.epochs.highest()) else {
            return;
        };
        self.sync.told_replicas();
        if led.leader != self.set.me {
            if let Some(leader) = self.peers.state(led.leader, self.now()) {
                self.sync.set_replicas(leader.sync.needed, leader.sync.spared, own);
            }
            return;
        }
        let heard: Vec<SyncState> =
            self.heard_members().iter().map(|(_, state)| state.sync).collect();
        let stated = || heard.iter();
        let most = stated().map(|sync| sync.replicas).max().unwrap_or(0).max(own);
        let least = stated().map(|sync| sync.replicas).min().unwrap_or(own).min(own);
        let here = usize::from(self.has_say());
        if heard.len() + here < self.data_members() {
            // A member that is not heard may still use the earlier value.
            let before = stated().map(|sync| sync.needed).max().unwrap_or(0);
            self.sync.need(self.sync.needed().max(most).max(before));
            return self.sync.end_raise();
        }
        if stated().all(|sync| sync.spared <= most) {
            self.sync.need(most);
        }
        let at_once = least <= self.sync.spared() || self.set.ablation.sync_raises_at_once;
        if at_once || self.is_raised(least, led.epoch) {
            self.sync.spare(least);
        }
    }

    /// Whether that many other copies have every write that was acknowledged when fewer were needed.
    fn is_raised(&mut self, to: u32, epoch: Epoch) -> bool {
        let (now, read) = (self.now(), self.master_read());
        let Some(master) = self.master_copy().map(|copy| copy.passport) else { return false };
        let master = (master.replid, master.offset);
        let mark = self.sync.raise((to, epoch), master, read, now);
        let Some((stream, offset)) = mark else { return false };
        let heard = self.heard_members();
        let holders = heard.iter().filter(|(_, state)| {
            let has = state.copy.is_some_and(|copy| {
                let passport = copy.passport;
                passport.replid == stream && passport.offset >= offset && copy.takes_part(epoch)
            });
            has && state.sync.lost.is_none()
        });
        holders.count() >= to as usize
    }

    /// The number of other copies that must have a write before its reply is sent.
    pub(super) fn writes_need(&self) -> u32 {
        let needed = self.sync.needed();
        let Some(led) = self.leadership().filter(|_| self.set.sync_preferred) else {
            return needed;
        };
        if self.has_only_copy() {
            return 0;
        }
        // A copy that counts again in this epoch is waited for, whatever its node reported last.
        let lost = self.other_data_members().filter(|name| self.sync.is_out(name, led.epoch));
        let others = self.data_members().saturating_sub(1 + lost.count());
        needed.min(u32::try_from(others).unwrap_or(u32::MAX))
    }

    /// What this node reports.
    pub(super) fn sync_state(&self) -> SyncState {
        if self.set.sync_replicas == 0 {
            return SyncState::default();
        }
        // After a restart the node uses the text stored in its Redis.
        let kept = self.kept_now().and_then(|kept| kept.sync).map_or(0, |kept| kept.spared);
        SyncState {
            replicas: self.set.sync_replicas,
            spared: self.sync.spared().max(kept),
            needed: self.sync.needed(),
            lost: self.sync.lost(),
            stored: self.kept_now().map_or(Epoch(0), |kept| kept.epoch),
        }
    }

    /// Whether the local Redis has stored this epoch. If it does not answer, it stores nothing, and its copy
    /// does not count.
    pub(super) fn has_stored(&self, epoch: Epoch) -> bool {
        let stores = self.set.sync_replicas > 0 && !self.set.witness && self.local.answers();
        !stores || self.set.ablation.sync_forgets || self.sync_state().stored >= epoch
    }
}
