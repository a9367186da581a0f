//! The epochs that a leader begins without an election: to continue with the same master, or for its
//! successor (ELECTION 4.8, 8.3).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::frame::{Heartbeat, StepDown};
use crate::journal_events::EventKind;
use crate::timers::LOAD_SWITCHOVER_TIMEOUT;
use crate::{Cause, DataCopy, Election, Epoch, Leadership, NodeId, Time};

/// What a leader remembers in order to notice that it needs a new epoch.
#[derive(Debug, Default)]
pub(crate) struct EpochRenewal {
    /// The replicas that may have been in sync in this epoch, and so share the master's term. If no
    /// node hears one of them any more, a new epoch begins.
    epoch_replicas: BTreeSet<NodeId>,
    /// With `--sync-replicas`: the members that load a restore or an import, and when they were
    /// last seen doing so.
    loading_members: BTreeMap<NodeId, Time>,
    /// Rivals' step-downs in favour of this leader that have already made it begin a new epoch.
    /// Each step-down must do so only once.
    handled_step_downs: Vec<StepDown>,
}

impl Election {
    /// Continues in a new epoch with the same master, if one of these has happened:
    ///
    /// - A rival has stepped down for this leader, or a follower knows a later epoch. Proxies never
    ///   return to an older epoch, so they could not forward to this master (rule 5).
    /// - A replica is lost, and may lead alone with the current term (rule 4.8).
    /// - A member may have restored data that this leader has not taken (rule 2.11).
    /// - A lost copy is in sync again, and only counts in a new epoch (rule 8.3).
    pub(crate) fn renew_epoch_if_needed(&mut self, no_rivals: bool) {
        let me = self.facts.settings.me;
        let Some(leader) = self.role.leader() else { return };
        let Some(leadership) = self.facts.leadership() else { return };
        let own_epoch = leadership.epoch;
        let conceded = self.facts.step_downs.all().find(|step_down| {
            step_down.successor == Some(me)
                && step_down.epoch >= own_epoch
                && !leader.renewal.handled_step_downs.contains(step_down)
        });
        let conceded = conceded.copied();
        let ahead = self.facts.reachable().find(|(_, _, heartbeat)| {
            // While there is a rival leader, a follower's later epoch comes from that rival.
            // Resolve the split brain first, or the two leaders would keep raising their epochs in
            // turn.
            no_rivals
                && heartbeat.follows(&leadership)
                && heartbeat.epoch > own_epoch
                && self.facts.epochs.is_plausible(heartbeat.epoch)
        });
        let ahead = ahead.map(|(node, _, _)| node);
        // With `--sync-replicas`, a replica that disappears cannot lead alone.
        let lost = match self.sync.is_enabled() {
            _ if !no_rivals => None,
            true => self.find_abandoned_load(),
            false => self.find_lost_replica(),
        };
        let readmitted = if no_rivals { self.sync.find_readmittable(&self.facts) } else { None };
        let reason = match (conceded.map(|it| it.leader), ahead, lost, readmitted) {
            (Some(node), ..) => format!("{node} stepped down: continuing in a new epoch"),
            (_, Some(node), ..) => format!("{node} knows a later epoch: continuing in a new one"),
            (_, _, Some(node), _) => {
                format!("{node} has left with its copy: continuing in a new epoch")
            }
            (.., Some(node)) => {
                format!("the copy of {node} counts again: continuing in a new epoch")
            }
            _ => return,
        };
        let Some(epoch) = self.try_begin_epoch(me).filter(|epoch| *epoch < Epoch::MAX) else {
            return;
        };
        self.facts.epochs.join(epoch);
        let Some(leader) = self.role.leader_mut() else { return };
        let cause = if conceded.is_some() { Cause::SplitBrain } else { Cause::NewEpoch };
        leader.renewal.handled_step_downs.extend(conceded);
        leader.renewal.epoch_replicas.clear();
        leader.renewal.loading_members.retain(|node, _| Some(*node) != lost);
        let leadership = Leadership { epoch, ..leadership };
        self.facts.role.update_leadership(leadership);
        self.report_new_leader(EventKind::EpochRenewed, leadership, Some(cause), reason);
        self.open_route(leadership);
    }

    /// A replica that may share the master's term and that no node hears any more. That replica may
    /// be leading alone and accepting writes. This leader then needs a new epoch, so that its own
    /// data gets a later term and wins the split brain.
    fn find_lost_replica(&mut self) -> Option<NodeId> {
        let (facts, replicas) = (&self.facts, &mut self.role.leader_mut()?.renewal.epoch_replicas);
        let leadership = facts.leadership()?;
        let lost = replicas.iter().copied().find(|node| is_unheard_by_all(facts, *node));
        let current = facts.heartbeats().filter(|(_, _, it)| may_share_term(it, &leadership));
        replicas.extend(current.map(|(node, _, _)| node));
        lost
    }

    /// A member that has stopped loading a restore or an import a while ago, or has vanished during
    /// it. It may have a restored copy that this leader has not taken. Only writes of a later epoch
    /// supersede that copy (rule 2.11).
    fn find_abandoned_load(&mut self) -> Option<NodeId> {
        let now = self.facts.now();
        let loading = self.facts.reachable().filter(|(_, _, heartbeat)| {
            heartbeat.copy.is_some_and(|copy| copy.info.is_loading_from_sidecar())
        });
        let members = &mut self.role.leader_mut()?.renewal.loading_members;
        members.extend(loading.map(|(node, _, _)| (node, now)));
        let ended = members.iter().find(|(_, at)| now.since(**at) >= LOAD_SWITCHOVER_TIMEOUT);
        ended.map(|(node, _)| *node)
    }

    /// The epoch in which `leader`, which is this node or its successor, may lead without an
    /// election. With `--sync-replicas`, the first call announces the epoch, and `None` is returned
    /// until enough members have stored it.
    pub(crate) fn try_begin_epoch(&mut self, leader: NodeId) -> Option<Epoch> {
        if !self.sync.is_enabled() || ablated!(self.facts, sync_any_epoch) {
            return Some(self.sync.next_epoch(&self.facts, leader));
        }
        if !self.sync.may_begin_epoch(&self.facts, Epoch(0), leader) {
            self.facts.epochs.cancel_preparation();
            return None;
        }
        let next = self.sync.next_epoch(&self.facts, leader).min(Epoch::MAX);
        let epoch = self.facts.epochs.prepared_for(leader).unwrap_or(next);
        self.facts.epochs.prepare_for(epoch, leader);
        self.sync.may_begin_epoch(&self.facts, epoch, leader).then_some(epoch)
    }
}

/// Whether neither this node nor a reachable peer has heard `node` for `--peer-timeout`. A
/// sidecar that only restarts is back earlier.
fn is_unheard_by_all(facts: &Facts, node: NodeId) -> bool {
    let peer = facts.peers.get(node);
    let mut others = facts.reachable().filter(|(other, _, _)| *other != node);
    peer.is_none_or(|peer| facts.elapsed(peer.heard_at) >= facts.settings.peer_timeout)
        && !others
            .any(|(_, _, heartbeat)| heartbeat.heard_peers.iter().any(|heard| heard.node == node))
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
