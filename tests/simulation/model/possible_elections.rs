//! INV-58: the reason why `--sync-replicas` loses no write (docs/internals/safety.md).
//!
//! A lost write only shows if the right members fail at the right moment. So this check tries every
//! election that could be held now, with the election's own rules for enough voters and the best copy.

use hive_election::{DataCopy, Election, copy_state};

use crate::fault_model::Boundary;
use crate::history::WriteId;
use crate::hosts::Host;
use crate::volumes::Fsync;
use crate::world::{World, host_name};

impl World {
    /// A client has got the reply to a write, or has read it, after replicas confirmed a marker.
    pub(crate) fn check_confirmed_write(&mut self, write: WriteId) {
        if !self.config.sync_preferred {
            // Each master continues the writes of the earlier ones, so the newest stands for all.
            self.protected_write = self.protected_write.max(Some(write));
            self.check_possible_elections();
        }
    }

    /// No set of members that could begin an epoch now may elect a copy that lacks an acknowledged write.
    pub(crate) fn check_possible_elections(&mut self) {
        let Some(write) = self.protected_write else { return };
        let is_beyond_limit = self.members_without_memory() > self.config.sync_replicas as usize;
        // A master that is being discarded acknowledges writes until it learns of that.
        let is_discarded = self.people.named.iter().any(|host| self.is_master(*host));
        if self.excuses(Boundary::LostCopies, is_beyond_limit)
            || self.excuses(Boundary::DiscardedByPerson, is_discarded)
        {
            self.protected_write = None;
        } else if let Some((winner, voters)) = self.election_without(write) {
            for host in 0..self.hosts.len() {
                let copy = self.vote_of(host).map(|(_, copy)| copy);
                self.log(host, || format!("would vote with {copy:?}"));
            }
            self.record_violation("INV-58", winner, || {
                format!("it could be elected by {voters:?}, and lacks write {write}")
            });
        }
    }

    /// A winner that lacks this write, and its other voters.
    fn election_without(&self, write: WriteId) -> Option<(usize, Vec<&'static str>)> {
        let written = self.history.dataset_after(write);
        let lacks_write = |host: &usize| {
            let data = self.data(*host);
            // Like an old snapshot, the volume of another hive claims to count.
            !self.history.is_prefix(written, data)
                && !self.replaces(data, written)
                && !self.people.foreign_lineages.contains(&self.history.lineage(data))
        };
        let hosts = 0..self.hosts.len();
        hosts.clone().filter(lacks_write).find_map(|winner| {
            let (candidate, own) = self.vote_of(winner)?;
            let others = hosts.clone().filter(|host| *host != winner);
            let others: Vec<_> = others.filter_map(|it| Some((it, self.vote_of(it)?))).collect();
            // A witness, or a node whose Redis does not answer, adds to the quorum.
            let without_copy =
                self.hosts.iter().filter(|it| it.sidecar.is_some()).count() - others.len() - 1;
            (0..1 << others.len()).find_map(|set: u32| {
                let voters = others.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1);
                let votes: Vec<_> = voters.clone().map(|(_, (_, vote))| *vote).collect();
                let names = voters.map(|(_, (host, _))| host_name(*host));
                let is_admitted = !votes.iter().any(|(_, copy)| keeps_from_ranking(copy, &own));
                (is_admitted && candidate.could_win(own, &votes, without_copy))
                    .then(|| (winner, names.collect()))
            })
        })
    }

    /// The node of this host, with the copy that it would report in a vote now. A voter reads its Redis
    /// anew, so the offset is the true one. `None` if the node has yet to learn of a greater change.
    fn vote_of(&self, host: usize) -> Option<(&Election, DataCopy)> {
        let (sidecar, redis) = (self.hosts[host].sidecar.as_ref()?, &self.hosts[host].redis);
        let election = &sidecar.election;
        // No vote is given between an input and the tick that follows it.
        if !sidecar.frozen && election.deadline().0 <= self.now + sidecar.clock_offset {
            return None;
        }
        let (mut copy, info) = (election.local_copy().0?, redis.replication_info(self.now, 0));
        if !redis.alive || redis.is_loading() || info.run_id != copy.info.run_id {
            return None;
        }
        if copy.stored.is_some() {
            return (!info.has_backlog && redis.data == self.hosts[host].volume.files)
                .then_some((election, copy));
        }
        if copy.has_data() && (info.replid != copy.info.replid || copy_state(&info) != copy.state) {
            return None;
        }
        if copy.is_complete() && copy.offset == copy.info.offset {
            (copy.offset, copy.info.offset) = (info.offset, info.offset);
        }
        Some((election, copy))
    }

    /// How many members with data may have forgotten what they have confirmed.
    fn members_without_memory(&self) -> usize {
        let members = (0..self.config.members).map(|host| &self.hosts[host]);
        let is_lost = |host: &&Host| {
            let is_on_disk =
                self.config.persistence == Some(Fsync::Always) && host.volume.record.is_some();
            let is_in_memory = host.redis.alive && host.redis.counts_for_sync();
            !(host.witness || is_on_disk || is_in_memory)
        };
        members.filter(is_lost).count()
    }
}

/// Whether a node that hears of `other` reports its stored copy as empty, or waits for a person: the two
/// are different data sets, or the hive was started without that copy (ELECTION 9.10).
fn keeps_from_ranking(other: &DataCopy, own: &DataCopy) -> bool {
    let lineages = other.lineage.zip(own.lineage).filter(|_| own.stored.is_some());
    lineages.is_some_and(|(other, own)| other.replaces(own) || !other.is_same_data_set(own))
}
