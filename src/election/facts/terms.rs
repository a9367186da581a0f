//! ELECTION 2.6: the term of a copy, and whether copies are ranked by it.
//!
//! A master that is cut off may continue to accept writes that no other node has. Its copy is then
//! longer than that of its successor, but worth less. So the latest epoch in which a copy was in
//! sync with another one counts before the offset.

use alloc::vec::Vec;

use crate::facts::copies::{CopyRanking, copy_state};
use crate::frame::{Heartbeat, Message};
use crate::timing::NEW_REPLICA_TIMEOUT;
use crate::types::{CopyState, DataCopy, Epoch, Leadership, NodeId, NodeRole, RunId, Time};
use crate::{Election, Role};

/// What ranks a copy before others of its lineage. Restored data ranks before everything that was there before, in
/// whatever epochs that continues: so no election brings it back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term {
    /// How often the data of the hive was replaced by a file, up to this copy.
    pub restores: u16,
    /// The latest epoch in which it was in sync with another copy.
    pub epoch: Epoch,
}

/// The bits of an epoch in the number of a term.
const EPOCH_BITS: u32 = Epoch::MAX.0.trailing_zeros();

impl Term {
    /// Both in one number: the epoch itself, until something is restored.
    pub fn to_number(self) -> u64 {
        u64::from(self.restores) << EPOCH_BITS | self.epoch.0.min(Epoch::MAX.0 - 1)
    }

    /// The term with this number.
    pub fn from_number(number: u64) -> Term {
        // 16 bits are left.
        let restores = (number >> EPOCH_BITS) as u16;
        Term { restores, epoch: Epoch(number % Epoch::MAX.0) }
    }

    /// The same data, in sync with another copy in this epoch.
    pub(crate) fn with_epoch(self, epoch: Epoch) -> Term {
        Term { epoch: self.epoch.max(epoch), ..self }
    }
}

impl Election {
    /// Whether this node ranks copies by terms now. It does not while it, or a node that it hears,
    /// hears a node that reports no terms: with two rankings at the same time no node could win an
    /// election.
    pub(crate) fn ranks_by_term(&self) -> bool {
        !self.settings.ablation.no_terms
            && self
                .peers
                .heartbeats(self.now())
                .all(|(_, _, heartbeat)| heartbeat.peers_support_terms)
    }

    /// Whether all nodes that are heard report terms.
    pub(crate) fn peers_support_terms(&self) -> bool {
        let mut heartbeats = self.peers.heartbeats(self.now());
        !self.settings.ablation.no_terms
            && heartbeats.all(|(_, _, heartbeat)| heartbeat.supports_terms)
    }

    /// All reachable copies, ranked by terms or not.
    pub(crate) fn ranking_with(&self, ranks_by_term: bool) -> CopyRanking {
        let others =
            self.peers.heartbeats(self.now()).filter_map(|(_, _, heartbeat)| heartbeat.copy);
        CopyRanking::new(others.chain(self.local.copy()).collect(), ranks_by_term)
    }

    /// The known term of the copy in this Redis: as its node reports it, else as a leader reports
    /// it for its master, else the last one reported.
    pub(crate) fn term_of(&self, run_id: RunId) -> Option<Term> {
        if self.local.run_id() == Some(run_id) {
            return self.local.term();
        }
        let mut heard = self.peers.heartbeats(self.now());
        let reported = heard.find_map(|(_, _, heartbeat)| reported_term(heartbeat, run_id));
        let as_leader = || match self.role.current() {
            Role::Leading(leader) if leader.leadership.master.run_id == run_id => {
                leader.master_term
            }
            _ => None,
        };
        let last_reported = || {
            let heartbeats = self.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
            heartbeats.filter_map(|heartbeat| reported_term(heartbeat, run_id)).max()
        };
        reported.or_else(as_leader).or_else(last_reported)
    }

    /// The term of the copy of the master that this node leads.
    pub(crate) fn master_term(&self) -> Option<Term> {
        let leader = self.role.leader()?;
        self.term_of(leader.leadership.master.run_id)
    }

    /// Updates the term of the local copy. A master takes part in an epoch once a replica is in
    /// sync under that leader, and the replica once it has what its master had at that time. So no
    /// replica has a newer term than its master. An acting leader does this for its master.
    pub(crate) fn refresh_term(&mut self, now: Time) {
        if self.settings.ablation.no_terms {
            self.local.set_term(None);
            return;
        }
        if let Some(info) = self.local.info()
            && self.local.term().is_none()
            && copy_state(&info) == CopyState::Complete
        {
            self.local.set_term(self.stored_copy(&info).map(|copy| copy.term));
        }
        let Some(leadership) = self.leadership() else { return };
        let master_term = self.term_of(leadership.master.run_id);
        self.local.fill_origin_term(master_term);
        let since = self.role.update_epoch_since(now);
        let with_epoch =
            |term: Option<Term>| Some(term.unwrap_or_default().with_epoch(leadership.epoch));
        if self.has_in_sync_replica(&leadership, now) {
            let read_in_epoch = self.local.read_at().is_some_and(|read_at| read_at > since);
            if read_in_epoch && self.local.run_id() == Some(leadership.master.run_id) {
                self.local.set_term(with_epoch(self.local.term()));
            }
            if let Some(leader) = self.role.leader_mut() {
                leader.master_term = with_epoch(leader.master_term);
            }
        }
        if self.local.is_replica_of(leadership.master.addr)
            && let Some(term) = self.term_of(leadership.master.run_id)
            && term.epoch == leadership.epoch
            && let Some((offset, at)) = self.reported_master_offset()
            && at > since
        {
            self.local.record_term_offset(term, offset, at);
        }
    }

    /// Whether a replica is in sync under this leader.
    fn has_in_sync_replica(&self, leadership: &Leadership, now: Time) -> bool {
        let local = self.local.copy().filter(|_| self.local.is_responsive());
        local.is_some_and(|copy| is_complete_replica(&copy, leadership) && copy.in_sync)
            || self.peers.reachable(now).any(|(_, _, heartbeat)| {
                // A node whose Redis does not answer still reports that it was in sync with an
                // earlier master.
                let in_sync =
                    |copy: DataCopy| is_complete_replica(&copy, leadership) && copy.in_sync;
                follows_leadership(heartbeat, leadership)
                    && heartbeat.redis_responsive
                    && heartbeat.copy.is_some_and(in_sync)
            })
    }

    /// 4.8: whether a follower will soon take part in the epoch of this leader. Until then the copy
    /// of the master has an older term, and is not compared with others.
    pub(crate) fn is_awaiting_replica(&self) -> bool {
        let Some(leader) = self.role.leader() else { return false };
        let (now, leadership) = (self.now(), leader.leadership);
        let fresh =
            now.since(self.role.epoch_since()) < NEW_REPLICA_TIMEOUT && self.ranks_by_term();
        fresh
            && self.master_term().is_none_or(|term| term.epoch != leadership.epoch)
            && self.peers.reachable(now).any(|(_, _, heartbeat)| {
                let attached =
                    |copy: DataCopy| is_complete_replica(&copy, &leadership) && copy.info.link_up;
                follows_leadership(heartbeat, &leadership) && heartbeat.copy.is_some_and(attached)
            })
    }

    /// A node that took part in this epoch and is no longer heard. It may lead alone and accept
    /// writes, so later writes here need a later epoch.
    pub(crate) fn find_lost_replica(&mut self) -> Option<NodeId> {
        let now = self.now();
        let leader = self.role.leader()?;
        let leadership = leader.leadership;
        let replicas = self
            .peers
            .heartbeats(now)
            .filter(|(_, _, heartbeat)| may_share_term(heartbeat, &leadership));
        let replicas: Vec<NodeId> = replicas.map(|(node, _, _)| node).collect();
        let lost =
            leader.epoch_replicas.iter().copied().find(|node| self.is_unheard_by_all(*node, now));
        if let Some(leader) = self.role.leader_mut() {
            leader.epoch_replicas.extend(replicas);
        }
        lost
    }

    /// Whether no reachable node has heard this node for `--peer-timeout`. A sidecar that only
    /// restarts is back earlier.
    fn is_unheard_by_all(&self, node: NodeId, now: Time) -> bool {
        let peer = self.peers.iter().find(|(other, _)| *other == node).map(|(_, peer)| peer);
        let mut others = self.peers.reachable(now).filter(|(other, _, _)| *other != node);
        peer.is_none_or(|peer| now.since(peer.heard_at) >= self.settings.peer_timeout)
            && !others.any(|(_, _, heartbeat)| {
                heartbeat.heard_peers.iter().any(|heard| heard.node == node)
            })
    }
}

/// The term that a node reports for the copy in this Redis: its own or its master's.
fn reported_term(heartbeat: &Heartbeat, run_id: RunId) -> Option<Term> {
    let own = heartbeat.copy.filter(|copy| copy.info.run_id == run_id);
    let leading = heartbeat.following.filter(|_| heartbeat.role == NodeRole::Leader);
    let as_leader = leading.filter(|following| following.leadership.master.run_id == run_id);
    own.and_then(|copy| copy.term).or(as_leader.and(heartbeat.master_term))
}

impl DataCopy {
    /// Whether it was in sync with another copy in this epoch, and in no later one.
    pub fn has_term_epoch(&self, epoch: Epoch) -> bool {
        self.term.is_some_and(|term| term.epoch == epoch)
    }
}

/// Whether this is a complete copy that replicates from the master of this leader.
fn is_complete_replica(copy: &DataCopy, leadership: &Leadership) -> bool {
    copy.state == CopyState::Complete && copy.info.upstream == Some(leadership.master.addr)
}

/// Whether the copy of this node takes part in the epoch of this leader, or may do so before the next message.
fn may_share_term(heartbeat: &Heartbeat, leadership: &Leadership) -> bool {
    let may_share = |copy: DataCopy| {
        copy.info.run_id != leadership.master.run_id
            && (copy.has_term_epoch(leadership.epoch)
                || copy.info.upstream == Some(leadership.master.addr))
    };
    follows_leadership(heartbeat, leadership) && heartbeat.copy.is_some_and(may_share)
}

fn follows_leadership(heartbeat: &Heartbeat, leadership: &Leadership) -> bool {
    heartbeat.following.is_some_and(|following| {
        following.leadership.leader == leadership.leader
            && following.leadership.epoch == leadership.epoch
    })
}

impl Message {
    /// Terms are sent after all fields that older nodes read, not within the copies to which they
    /// belong.
    pub(crate) fn extract_terms(&mut self) {
        match self {
            Message::Heartbeat(heartbeat) => {
                heartbeat.term = heartbeat.copy.as_mut().and_then(|copy| copy.term.take());
                heartbeat.summary_terms =
                    heartbeat.summaries.iter_mut().map(|summary| summary.term.take()).collect();
            }
            Message::VoteRequest(request) => {
                request.term = request.copy.as_mut().and_then(|copy| copy.term.take());
            }
            Message::Vote(vote) => {
                vote.term = vote.copy.as_mut().and_then(|copy| copy.term.take());
            }
            _ => {}
        }
    }

    /// Puts received terms back into their copies.
    pub(crate) fn merge_terms(&mut self) {
        let set_term = |copy: &mut Option<DataCopy>, term| {
            if let Some(copy) = copy {
                copy.term = term;
            }
        };
        match self {
            Message::Heartbeat(heartbeat) => {
                set_term(&mut heartbeat.copy, heartbeat.term);
                for (summary, term) in heartbeat.summaries.iter_mut().zip(&heartbeat.summary_terms)
                {
                    summary.term = *term;
                }
            }
            Message::VoteRequest(request) => set_term(&mut request.copy, request.term),
            Message::Vote(vote) => set_term(&mut vote.copy, vote.term),
            _ => {}
        }
    }
}
