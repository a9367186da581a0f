//! The paragraphs "A change of K" and "A change of `--members`" of docs/internals/safety.md.

use crate::rules::Rule::*;
use crate::state::*;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change {
    None,
    K(u8),
    /// This many of the D members are added, or removed.
    Add(usize),
    Remove(usize),
}

impl<const D: usize> Hive<D> {
    fn new_k(&self) -> u8 {
        if let Change::K(k) = self.change { k } else { self.k }
    }

    pub fn lowers_k(&self) -> bool {
        self.new_k() < self.k
    }

    pub fn is_k_to_change(&self, state: &State<D>) -> bool {
        self.new_k() != self.k && state.shared.markers[NEW_K].is_none()
    }

    /// All members have the new setting, and the master asks them to confirm a marker. Mere reports
    /// are not enough, because they do not show that no later epoch has begun.
    pub fn change_k(&self, state: &mut State<D>, n: usize) {
        let (others, rule) =
            if self.lowers_k() { (D as u8 - 1, StoreFirst) } else { (self.new_k(), CopiesFirst) };
        self.publish(state, n, NEW_K, if self.has(rule) { others } else { 0 });
    }

    /// A larger K lets fewer members elect. So the worst case is that a member stores a lower K
    /// only when it confirms, and that all store a higher K as soon as they may.
    pub fn store_new_k(&self, member: &mut Member, marker: Marker) {
        let stores = if self.lowers_k() { member.confirmed[NEW_K] } else { marker.is_confirmed };
        if stores {
            member.k = self.new_k();
        }
    }

    /// The K for rule 4a. The worst case is the smaller number, for as long as the page allows it.
    pub fn k_for_replies(&self, state: &State<D>, epoch: Epoch) -> u8 {
        let Some(marker) = state.shared.markers[NEW_K] else { return self.k };
        let is_new = if self.lowers_k() {
            marker.is_confirmed && epoch >= marker.epoch
        } else {
            self.has(RepliesFirst) && (epoch == marker.epoch || self.has(AllHaveSetting))
        };
        if is_new { self.new_k() } else { self.k }
    }

    fn adds(&self) -> bool {
        matches!(self.change, Change::Add(_))
    }

    pub fn extra(&self) -> usize {
        if let Change::Add(extra) | Change::Remove(extra) = self.change { extra } else { 0 }
    }

    /// The state with each way to hand out the two lists. An extra member always lists itself.
    pub fn rollouts(&self, mut state: State<D>) -> Vec<State<D>> {
        if self.extra() == 0 {
            return vec![state];
        }
        let staying = D - self.extra();
        let rollout = |lists_all: u8| {
            for (n, member) in state.members.iter_mut().enumerate() {
                member.is_extra = n >= staying;
                member.lists_all = member.is_extra || contains(lists_all, n as u8);
                member.listed_in = u8::from(member.lists_all) << 1;
            }
            state
        };
        (0..1 << staying).map(rollout).collect()
    }

    pub fn may_get_new_list(&self, state: &State<D>, me: &Member) -> bool {
        let lags =
            |member: &Member| !member.memory.counts || member.memory.term != state.newest_epoch();
        let has_old_list = self.extra() > 0 && !me.is_extra && me.lists_all != self.adds();
        has_old_list && (state.count(lags) == u8::from(lags(me)) || !self.has(OthersInSync))
    }

    /// Even with its volume the member has to catch up, because it may lack a write that only the
    /// master and a removed member have.
    pub fn get_new_list(&self, state: &mut State<D>, n: usize, keeps_volume: bool) {
        state.members[n].lists_all = self.adds();
        match (keeps_volume, self.has(NewListCatchesUp)) {
            (false, _) => self.lose_memory(state, n),
            (true, true) => self.stop_counting(state, n),
            (true, false) => self.restart(state, n),
        }
    }

    /// Whether a list that is heard in this epoch can still help to confirm w.
    pub fn may_list_in(&self, state: &State<D>, epoch: Epoch) -> bool {
        let w = state.shared.markers[W];
        self.extra() > 0 && w.is_none_or(|w| !w.is_confirmed && w.epoch == epoch)
    }

    /// Each member that counts tells its list and its promise, and that may be heard at any time.
    pub fn tell_lists(&self, state: &mut State<D>) {
        if self.extra() == 0 {
            return;
        }
        let useful = (1..=self.epochs).filter(|&epoch| self.may_list_in(state, epoch));
        let useful = useful.fold(0, |useful, epoch| useful | 1 << epoch);
        for member in &mut state.members {
            let tells = member.lists_all && member.memory.counts;
            member.listed_in =
                (member.listed_in | u8::from(tells) << member.memory.promise) & useful;
        }
    }

    /// Whether the master lists an extra member, and that member may hear a majority that lists it.
    pub fn is_listed(&self, state: &State<D>, marker: Marker) -> bool {
        let listing = state.count(|member| {
            if self.has(ListedInEpoch) {
                contains(member.listed_in, marker.epoch)
            } else {
                // Before a removal all had the longer list, and messages may be late.
                member.lists_all || !self.adds()
            }
        });
        marker.lists_all && (usize::from(listing) > D / 2 || !self.has(Listed))
    }
}
