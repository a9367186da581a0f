//! ELECTION 8.3: which epochs may begin. Together, the members that take part must hold every
//! acknowledged write, and from then on confirm none in an older epoch.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::Election;
use crate::frame::Heartbeat;
use crate::types::{CopyState, DataCopy, Epoch, NodeId};

/// A data member that takes part.
struct Participant {
    /// Its copy counts.
    copy_counts: bool,
    /// As in [`crate::SyncState`].
    tolerated_losses: u32,
}

impl Election {
    /// The epoch after all that are known in which this node may lead. With `--sync-replicas` every member has
    /// epochs of its own, so that no two begin the same one.
    pub(super) fn next_epoch(&self, leader: NodeId) -> Epoch {
        let next = self.epochs.highest().next();
        let members = &self.members.own().members;
        let name = match leader == self.settings.me {
            true => Some(&self.members.own().name),
            false => {
                self.peers.heartbeat(leader, self.now()).map(|heartbeat| &heartbeat.membership.name)
            }
        };
        let index = members.iter().position(|member| Some(&member.name) == name);
        let Some(index) = index.filter(|_| self.sync.is_enabled()) else { return next };
        let (index, total) = (index as u64, members.len() as u64);
        Epoch(next.0 + (index + total - next.0 % total) % total)
    }

    /// Whether only this node can have begun this epoch, or tried to.
    pub(super) fn is_own_epoch(&self, epoch: Epoch) -> bool {
        let own = self.members.own();
        let index = own.members.iter().position(|member| member.name == own.name);
        index.is_some_and(|index| epoch.0 % own.members.len() as u64 == index as u64)
    }

    /// The epoch in which this node may lead from now on, or hand the leadership to another one. `None`:
    /// not yet. The members have to know it first, and to have stored it.
    pub(super) fn try_begin_epoch(&mut self, leader: NodeId) -> Option<Epoch> {
        if !self.sync.is_enabled() || self.settings.ablation.sync_any_epoch {
            return Some(self.next_epoch(leader));
        }
        if self.copy_shortage_reason(&self.epoch_participants(Epoch(0), leader)).is_some() {
            self.epochs.cancel_prepared();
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
        self.copy_shortage_reason(&self.epoch_participants(epoch, leader))
            .is_none()
            .then_some(epoch)
    }

    /// The members that follow this leader, have stored this epoch and know no later one. The `next` leader may have a
    /// better copy: restored data.
    fn epoch_participants(&self, epoch: Epoch, next_leader: NodeId) -> Vec<Participant> {
        let master = self.master_copy();
        let ranking = self.ranking();
        let heard = self.heard_data_members();
        let others = heard.iter().filter(|(node, heartbeat)| {
            let is_following =
                heartbeat.following.is_some_and(|it| it.leadership.leader == self.settings.me);
            let knows_epoch = epoch == Epoch(0)
                || (heartbeat.sync.stored_epoch >= epoch && heartbeat.epoch <= epoch);
            let attached = |copy: &DataCopy| copy.info.link_up && !copy.info.is_detached();
            let behind = match (&heartbeat.copy, &master) {
                (Some(copy), Some(master)) => {
                    attached(copy) || ranking.compare(copy, master) != Ordering::Greater
                }
                _ => true,
            };
            let acceptable = behind || *node == next_leader;
            is_following && knows_epoch && acceptable && self.peers.is_reachable(*node, self.now())
        });
        let others = others.filter_map(|(_, heartbeat)| to_participant(heartbeat, heartbeat.copy));
        others.chain(self.own_participant(epoch)).collect()
    }

    /// The copy of this node, as it counts here.
    fn own_participant(&self, epoch: Epoch) -> Option<Participant> {
        let copy = self.local.copy().filter(|_| self.local.is_responsive())?;
        let participates = self.is_voting_data_member() && self.has_stored_epoch(epoch);
        let copy_counts = self.sync.lost_until().is_none() && copy.state == CopyState::Complete;
        participates
            .then_some(Participant { copy_counts, tolerated_losses: self.sync.tolerated_losses() })
    }

    /// Why these members together may lack an acknowledged write, if so.
    fn copy_shortage_reason(&self, participants: &[Participant]) -> Option<String> {
        let total = self.data_member_count();
        let counting = participants.iter().filter(|member| member.copy_counts).count();
        let tolerated_losses =
            participants.iter().map(|member| member.tolerated_losses).min().unwrap_or(0) as usize;
        let enough =
            participants.len() >= total || (counting > 0 && counting + tolerated_losses >= total);
        let needed = total.saturating_sub(tolerated_losses);
        (!enough).then(|| {
            format!(
                "the copies of {counting} members are in reach, --sync-replicas needs {needed} of {total}"
            )
        })
    }

    /// Why a vote request has no chance now, if so.
    pub(super) fn copies_unreachable_reason(&self) -> Option<String> {
        if !self.sync.is_enabled() || self.settings.ablation.sync_any_epoch {
            return None;
        }
        if !self.is_data_member(&self.members.own().name) && !self.settings.witness {
            return Some(String::from("only --members lead with --sync-replicas"));
        }
        let heard = self.heard_data_members();
        let others = heard.iter().filter(|(node, _)| self.peers.is_reachable(*node, self.now()));
        let others = others.filter_map(|(_, heartbeat)| to_participant(heartbeat, heartbeat.copy));
        self.copy_shortage_reason(&others.chain(self.own_participant(Epoch(0))).collect::<Vec<_>>())
    }

    /// Why the votes of these nodes are not enough, if so.
    pub(super) fn vote_shortage_reason(&self) -> Option<String> {
        let candidacy = self.role.candidacy().filter(|_| self.sync.is_enabled())?;
        if self.settings.ablation.sync_any_epoch {
            return None;
        }
        let heard = self.heard_data_members();
        let voters = heard.iter().filter_map(|(node, heartbeat)| {
            let copy = candidacy.vote_of(*node)?;
            to_participant(heartbeat, copy)
        });
        let own = self.own_participant(candidacy.request.epoch);
        self.copy_shortage_reason(&voters.chain(own).collect::<Vec<_>>())
    }

    /// A follower whose lost copy is in sync, and counts again in the next epoch.
    pub(super) fn find_readmittable(&self) -> Option<NodeId> {
        let leadership = self.leadership().filter(|_| self.sync.is_enabled())?;
        let heard = self.heard_data_members();
        let readmittable = heard.iter().find(|(_, heartbeat)| {
            let is_following =
                heartbeat.following.is_some_and(|it| it.leadership.epoch == leadership.epoch);
            let lost =
                heartbeat.sync.lost_until.is_some_and(|counts_from| counts_from > leadership.epoch);
            let in_sync = heartbeat.copy.is_some_and(|copy| copy.in_sync);
            is_following && lost && in_sync && !heartbeat.stopping
        });
        readmittable.map(|(node, _)| *node)
    }
}

/// How this copy of a member counts. If its Redis does not answer, it is neither in reach nor lost.
fn to_participant(heartbeat: &Heartbeat, copy: Option<DataCopy>) -> Option<Participant> {
    let copy = copy.filter(|_| heartbeat.redis_responsive)?;
    let same_run = heartbeat.copy.is_some_and(|reported| reported.info.run_id == copy.info.run_id);
    let counts = heartbeat.sync.replicas > 0 && heartbeat.sync.lost_until.is_none() && same_run;
    let copy_counts = counts && copy.state == CopyState::Complete;
    Some(Participant { copy_counts, tolerated_losses: heartbeat.sync.tolerated_losses })
}
