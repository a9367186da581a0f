//! ELECTION 8.3: which epochs may begin. Together, the members that take part must hold every
//! acknowledged write, and from then on confirm none in an older epoch.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::Core;
use crate::frame::State;
use crate::types::{Copy, CopyState, Epoch, NodeId};

/// A data member that takes part.
struct Present {
    /// Its copy counts.
    full: bool,
    /// As in [`crate::SyncState`].
    spared: u32,
}

impl Core {
    /// The epoch after all that are known in which this node may lead. With `--sync-replicas` every member has
    /// epochs of its own, so that no two begin the same one.
    pub(super) fn next_epoch(&self, leader: NodeId) -> Epoch {
        let next = self.epochs.highest().next();
        let members = &self.members.own().members;
        let name = match leader == self.set.me {
            true => Some(&self.members.own().name),
            false => self.peers.state(leader, self.now()).map(|state| &state.membership.name),
        };
        let place = members.iter().position(|member| Some(&member.name) == name);
        let Some(place) = place.filter(|_| self.sync.is_on()) else { return next };
        let (place, all) = (place as u64, members.len() as u64);
        Epoch(next.0 + (place + all - next.0 % all) % all)
    }

    /// Whether only this node can have begun this epoch, or tried to.
    pub(super) fn is_own_epoch(&self, epoch: Epoch) -> bool {
        let own = self.members.own();
        let place = own.members.iter().position(|member| member.name == own.name);
        place.is_some_and(|place| epoch.0 % own.members.len() as u64 == place as u64)
    }

    /// The epoch in which this node may lead from now on, or hand the leadership to another one. `None`:
    /// not yet. The members have to know it first, and to have stored it.
    pub(super) fn begin_epoch(&mut self, leader: NodeId) -> Option<Epoch> {
        if !self.sync.is_on() || self.set.ablation.sync_any_epoch {
            return Some(self.next_epoch(leader));
        }
        if self.shortage(&self.followers(Epoch(0), leader)).is_some() {
            self.epochs.abandon();
            return None;
        }
        let epoch = match self.epochs.prepared_for(leader) {
            Some(epoch) => epoch,
            None => {
                let epoch = self.next_epoch(leader).min(Epoch::MAX);
                self.epochs.prepare_for(epoch, leader);
                epoch
            }
        };
        self.shortage(&self.followers(epoch, leader)).is_none().then_some(epoch)
    }

    /// The members that follow this leader, have stored this epoch and know no later one. The `next` leader may have a
    /// better copy: restored data.
    fn followers(&self, epoch: Epoch, next: NodeId) -> Vec<Present> {
        let master = self.master_copy();
        let reach = self.reach();
        let heard = self.heard_members();
        let others = heard.iter().filter(|(node, state)| {
            let follows = state.follows.is_some_and(|it| it.leadership.leader == self.set.me);
            let knows = epoch == Epoch(0) || (state.sync.stored >= epoch && state.epoch <= epoch);
            let attached = |copy: &Copy| copy.passport.link_up && !copy.passport.parked();
            let behind = match (&state.copy, &master) {
                (Some(copy), Some(master)) => {
                    attached(copy) || reach.by_data(copy, master) != Ordering::Greater
                }
                _ => true,
            };
            let fits = behind || *node == next;
            follows && knows && fits && self.peers.reaches(*node, self.now())
        });
        let others = others.filter_map(|(_, state)| present(state, state.copy));
        others.chain(self.own_presence(epoch)).collect()
    }

    /// The copy of this node, as it counts here.
    fn own_presence(&self, epoch: Epoch) -> Option<Present> {
        let copy = self.local.copy().filter(|_| self.local.answers())?;
        let here = self.has_say() && self.has_stored(epoch);
        let full = self.sync.lost().is_none() && copy.state == CopyState::Complete;
        here.then_some(Present { full, spared: self.sync.spared() })
    }

    /// Why these members together may lack an acknowledged write, if so.
    fn shortage(&self, present: &[Present]) -> Option<String> {
        let all = self.data_members();
        let full = present.iter().filter(|member| member.full).count();
        let spared = present.iter().map(|member| member.spared).min().unwrap_or(0) as usize;
        let enough = present.len() >= all || (full > 0 && full + spared >= all);
        let needed = all.saturating_sub(spared);
        (!enough).then(|| {
            format!(
                "the copies of {full} members are in reach, --sync-replicas needs {needed} of {all}"
            )
        })
    }

    /// Why a vote request has no chance now, if so.
    pub(super) fn copies_out_of_reach(&self) -> Option<String> {
        if !self.sync.is_on() || self.set.ablation.sync_any_epoch {
            return None;
        }
        if !self.is_data_member(&self.members.own().name) && !self.set.witness {
            return Some(String::from("only --members lead with --sync-replicas"));
        }
        let heard = self.heard_members();
        let others = heard.iter().filter(|(node, _)| self.peers.reaches(*node, self.now()));
        let others = others.filter_map(|(_, state)| present(state, state.copy));
        self.shortage(&others.chain(self.own_presence(Epoch(0))).collect::<Vec<_>>())
    }

    /// Why the votes of these nodes are not enough, if so.
    pub(super) fn votes_lack_copies(&self) -> Option<String> {
        let claiming = self.role.claiming().filter(|_| self.sync.is_on())?;
        if self.set.ablation.sync_any_epoch {
            return None;
        }
        let heard = self.heard_members();
        let voters = heard.iter().filter_map(|(node, state)| {
            let copy = claiming.vote_of(*node)?;
            present(state, copy)
        });
        let own = self.own_presence(claiming.claim.epoch);
        self.shortage(&voters.chain(own).collect::<Vec<_>>())
    }

    /// A follower whose lost copy is in sync, and counts again in the next epoch.
    pub(super) fn readmits(&self) -> Option<NodeId> {
        let led = self.leadership().filter(|_| self.sync.is_on())?;
        let heard = self.heard_members();
        let waits = heard.iter().find(|(_, state)| {
            let follows = state.follows.is_some_and(|it| it.leadership.epoch == led.epoch);
            let lost = state.sync.lost.is_some_and(|admitted| admitted > led.epoch);
            let in_sync = state.copy.is_some_and(|copy| copy.current);
            follows && lost && in_sync && !state.stopping
        });
        waits.map(|(node, _)| *node)
    }
}

/// How this copy of a member counts. If its Redis does not answer, it is neither in reach nor lost.
fn present(state: &State, copy: Option<Copy>) -> Option<Present> {
    let copy = copy.filter(|_| state.redis_answers)?;
    let same = state.copy.is_some_and(|stated| stated.passport.run_id == copy.passport.run_id);
    let counts = state.sync.replicas > 0 && state.sync.lost.is_none() && same;
    let full = counts && copy.state == CopyState::Complete;
    Some(Present { full, spared: state.sync.spared })
}
