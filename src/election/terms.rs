//! When a copy gets the [`Term`] of an epoch, and when a leader needs a new epoch so that its data
//! gets a newer term than a lost replica (ELECTION 2.4, 4.8). `ranking` compares the terms.

use alloc::vec::Vec;

use crate::frame::Heartbeat;
use crate::ranking::copy_state;
use crate::timers::NEW_REPLICA_TIMEOUT;
use crate::{
    CopyState, DataCopy, Election, Leadership, NodeId, NodeRole, ReplicationInfo, RunId, Term, Time,
};

impl Election {
    /// Updates the [`Term`] of the local copy, which says how recent the copy is. The master's term
    /// advances to the current epoch once a replica is in sync in this epoch. A replica's term
    /// advances once it has all that the master had at that moment, so it is never ahead of the
    /// master's. If the master's own sidecar is dead, the acting leader does this for the master.
    pub(crate) fn refresh_term(&mut self, now: Time) {
        if ablated!(self, no_terms) {
            self.local.term = None;
            return;
        }
        if let Some(info) = self.local.info()
            && self.local.term.is_none()
            && copy_state(&info) == CopyState::Complete
        {
            let stored = self.stored_copy(&info).map(|copy| copy.term);
            self.local.term = stored.or_else(|| self.term_before_restore(&info, now));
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
                self.local.term = with_epoch(self.local.term);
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

    /// The term of an earlier copy in this Redis, if the hive has had a restore since then with which
    /// the present copy shares no stream. Without a term, the copy would rank like the restored data,
    /// whose offsets began anew, and win by its offset (rule 2.11).
    fn term_before_restore(&self, info: &ReplicationInfo, now: Time) -> Option<Term> {
        let earlier = self.local_metadata()?.copy?.term;
        let is_later = |copy: &DataCopy| copy.term.is_some_and(|it| it.restores > earlier.restores);
        let mut restored = self.peers.copies(now).filter(is_later).peekable();
        let has_missed_it =
            restored.peek().is_some() && restored.all(|copy| !copy.info.shares_replid(info));
        has_missed_it.then_some(earlier)
    }

    /// The term of the copy in this Redis process, if known. In this order: from a current
    /// heartbeat, from this node's record as its leader, or from the last heartbeat of a silent
    /// peer.
    pub(crate) fn term_of(&self, run_id: RunId) -> Option<Term> {
        if self.local.run_id() == Some(run_id) {
            return self.local.term;
        }
        let mut heard = self.peers.heartbeats(self.now());
        let reported = heard.find_map(|(_, _, heartbeat)| reported_term(heartbeat, run_id));
        let as_leader = || {
            self.role
                .leader()
                .filter(|leader| leader.leadership.master.run_id == run_id)?
                .master_term
        };
        let last_reported = || {
            let heartbeats = self.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
            heartbeats.filter_map(|heartbeat| reported_term(heartbeat, run_id)).max()
        };
        reported.or_else(as_leader).or_else(last_reported)
    }

    pub(crate) fn master_term(&self) -> Option<Term> {
        let leader = self.role.leader()?;
        self.term_of(leader.leadership.master.run_id)
    }

    /// Whether a replica is in sync under this leader.
    fn has_in_sync_replica(&self, leadership: &Leadership, now: Time) -> bool {
        let local = self.local.responsive_copy();
        local.is_some_and(|copy| is_complete_replica(&copy, leadership) && copy.in_sync)
            || self.peers.reachable(now).any(|(_, _, heartbeat)| {
                // A node whose Redis does not answer keeps reporting its last state, which may have
                // been in sync with an earlier master.
                let in_sync =
                    |copy: DataCopy| is_complete_replica(&copy, leadership) && copy.in_sync;
                heartbeat.follows(leadership)
                    && heartbeat.redis_responsive
                    && heartbeat.copy.is_some_and(in_sync)
            })
    }

    /// Whether a replica is attached and will soon give the master the term of this epoch. Until
    /// then the master's term is too old, so the leader must not step down for another copy (rule
    /// 4.8).
    pub(crate) fn is_awaiting_replica(&self) -> bool {
        let Some(leader) = self.role.leader() else { return false };
        let (now, leadership) = (self.now(), leader.leadership);
        let fresh = now.since(self.role.epoch_since) < NEW_REPLICA_TIMEOUT && self.ranks_by_term();
        fresh
            && self.master_term().is_none_or(|term| term.epoch != leadership.epoch)
            && self.peers.reachable(now).any(|(_, _, heartbeat)| {
                let attached =
                    |copy: DataCopy| is_complete_replica(&copy, &leadership) && copy.info.link_up;
                heartbeat.follows(&leadership) && heartbeat.copy.is_some_and(attached)
            })
    }

    /// A replica that may share the master's term and that no node hears any more. That replica may
    /// be leading alone and accepting writes. This leader then needs a new epoch, so that its own
    /// data gets a later term and wins the split brain.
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

    /// Whether neither this node nor a reachable peer has heard `node` for `--peer-timeout`. A
    /// sidecar that only restarts is back earlier.
    fn is_unheard_by_all(&self, node: NodeId, now: Time) -> bool {
        let peer = self.peers.get(node);
        let mut others = self.peers.reachable(now).filter(|(other, _, _)| *other != node);
        peer.is_none_or(|peer| now.since(peer.heard_at) >= self.settings.peer_timeout)
            && !others.any(|(_, _, heartbeat)| {
                heartbeat.heard_peers.iter().any(|heard| heard.node == node)
            })
    }
}

/// The term that this heartbeat reports for a Redis process: the sender's own, or the master of a
/// sender that leads.
fn reported_term(heartbeat: &Heartbeat, run_id: RunId) -> Option<Term> {
    let own = heartbeat.copy.filter(|copy| copy.info.run_id == run_id);
    let leading = heartbeat.following.filter(|_| heartbeat.role == NodeRole::Leader);
    let as_leader = leading.filter(|following| following.leadership.master.run_id == run_id);
    own.and_then(|copy| copy.term).or(as_leader.and(heartbeat.master_term))
}

/// Whether this is a complete copy that replicates from the master of this leader.
fn is_complete_replica(copy: &DataCopy, leadership: &Leadership) -> bool {
    copy.is_complete() && copy.info.upstream == Some(leadership.master.addr)
}

/// Whether the sender's copy has the term of this leadership's epoch, or may get it before the next
/// heartbeat.
fn may_share_term(heartbeat: &Heartbeat, leadership: &Leadership) -> bool {
    let may_share = |copy: DataCopy| {
        copy.info.run_id != leadership.master.run_id
            && (copy.has_term_epoch(leadership.epoch)
                || copy.info.upstream == Some(leadership.master.addr))
    };
    heartbeat.follows(leadership) && heartbeat.copy.is_some_and(may_share)
}
