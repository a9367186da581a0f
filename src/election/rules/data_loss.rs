//! Keeps the [`DataSetHistory`], and finds the losses that the mode promises to prevent (ELECTION 2.16).
//!
//! Invariant: a loss is only reported if some node has seen data that the master now lacks.

use alloc::vec::Vec;

use crate::facts::Facts;
use crate::rules::SyncReplicas;
use crate::{
    DataCopy, DataLoss, DataOrigin, DataSetHistory, LOSS_REPORT_PERIOD, Master, RedisRole, Term,
    WallTime,
};

#[derive(Debug, Default)]
pub(crate) struct HistoryTracker {
    current: Option<DataSetHistory>,
    /// The data set before the current one.
    previous: Option<DataSetHistory>,
    /// What becomes true if this node's candidacy succeeds: the bytes that its master lacks, and
    /// whether that master begins a data set with keys.
    elected: Option<(Option<u64>, bool)>,
}

impl HistoryTracker {
    pub(crate) fn get(&self) -> Option<DataSetHistory> {
        self.current
    }

    /// Begins with what an earlier run of this sidecar has left on the volume.
    pub(crate) fn recall(&mut self, history: DataSetHistory) {
        self.current = Some(history);
    }

    pub(crate) fn refresh(&mut self, facts: &Facts, sync: &SyncReplicas) {
        let heard = || facts.heartbeats().filter_map(|(_, _, it)| it.history);
        let older = facts.master().and_then(|master| self.follow_master(facts, &master));
        self.current = self.current.or_else(|| heard().max_by_key(|it| it.since));
        let Some(current) = &mut self.current else { return };
        heard().chain(older).for_each(|other| merge(current, &other));
        let now = facts.clock.wall();
        if let Some(master) = facts.master_copy().filter(|it| it.info.role == RedisRole::Master) {
            current.keys = master.info.keys;
            let known = (current.replicated_term, current.replicated_offset);
            (current.replicated_term, current.replicated_offset) =
                replicated_rank(facts, sync, &master).unwrap_or(known).max(known);
        }
        let elected = self.elected.take_if(|_| facts.leadership().is_some());
        if let Some((bytes, is_adopted)) = elected.filter(|_| facts.role.is_leader()) {
            current.loss = bytes.map(|bytes| DataLoss { at: now, keys: 0, bytes }).or(current.loss);
            if is_adopted {
                current.origin = DataOrigin::Adopted;
            }
        }
        let lost = self.previous.and_then(|previous| find_lost_data_set(facts, &previous, current));
        let is_recent =
            |at: &WallTime| u128::from(now.0.saturating_sub(at.0)) < LOSS_REPORT_PERIOD.as_millis();
        current.loss = current.loss.max(lost).filter(|it| is_recent(&it.at));
        let others_confirm = facts.heartbeats().any(|(_, _, it)| it.sync.tolerated_losses > 0);
        let lowered_at = current.mode_lowered_at.or(others_confirm.then_some(now));
        current.mode_lowered_at =
            lowered_at.filter(|at| is_recent(at) && facts.settings.sync_replicas == 0);
    }

    /// Begins another history if this master has another data set. Returns the history that is
    /// forgotten by that, because a data set can return after a partition.
    fn follow_master(&mut self, facts: &Facts, master: &Master) -> Option<DataSetHistory> {
        let (lineage, term) = (master.lineage, facts.term_of(master));
        let related = self.current.filter(|it| it.lineage.is_same_data_set(lineage));
        let restores = term.map(Term::restores).or(related.map(|it| it.restores)).unwrap_or(0);
        if related.is_some_and(|it| it.restores == restores) {
            return None;
        }
        // The id has the time at which the data set began empty, until `start-without` changes it.
        let is_unchanged = term.is_none_or(|it| it.data_version == 0);
        // After an interrupted promotion it has none, but the next leader sees the master before any client.
        let begins_now =
            facts.role.is_leader() && facts.master_copy().is_some_and(|it| it.info.keys == 0);
        let since =
            lineage.origin().map(|(since, _)| since).or(begins_now.then(|| facts.clock.wall()));
        let since = since.filter(|_| is_unchanged);
        let origin = since.map_or(DataOrigin::Unknown, |_| DataOrigin::Empty);
        let new = DataSetHistory { lineage, restores, origin, since, ..DataSetHistory::default() };
        core::mem::replace(&mut self.previous, self.current.replace(new))
    }

    /// Notes that the master has the data that this node has loaded.
    pub(crate) fn record_origin(&mut self, facts: &Facts, sync: &SyncReplicas, origin: DataOrigin) {
        self.refresh(facts, sync);
        if let Some(current) = self.current.as_mut().filter(|it| it.origin != origin) {
            (current.origin, current.since) = (origin, Some(facts.clock.wall()));
        }
    }

    /// Notes the copy with which this node has won the votes, before a promotion changes its rank.
    pub(crate) fn record_winner(&mut self, facts: &Facts, sync: &SyncReplicas, copy: &DataCopy) {
        let bytes = self.current.and_then(|it| find_lost_writes(facts, sync, &it, copy));
        self.elected = Some((bytes, copy.lineage.is_none() && copy.info.keys > 0));
    }
}

/// Adds what another node knows, if it speaks of the same data set.
fn merge(own: &mut DataSetHistory, other: &DataSetHistory) {
    if own.lineage.is_same_data_set(other.lineage) && own.restores == other.restores {
        // A later time may be that of a `start-without`.
        let origin = |it: &DataSetHistory| (it.origin, core::cmp::Reverse(it.since));
        if origin(other) > origin(own) {
            (own.origin, own.since) = (other.origin, other.since);
        }
        let rank = |it: &DataSetHistory| (it.replicated_term, it.replicated_offset);
        (own.replicated_term, own.replicated_offset) = rank(own).max(rank(other));
        own.loss = own.loss.max(other.loss);
        own.mode_lowered_at = own.mode_lowered_at.max(other.mode_lowered_at);
    }
}

/// A data set is lost if a younger one has taken its place without a restore. An older one has only
/// returned, or was known under a provisional id.
fn find_lost_data_set(
    facts: &Facts,
    previous: &DataSetHistory,
    current: &DataSetHistory,
) -> Option<DataLoss> {
    let started_at =
        WallTime(facts.clock.wall().0.saturating_sub(facts.clock.uptime().as_millis() as u64));
    let at = current.since.filter(|since| *since > previous.since.unwrap_or(started_at))?;
    // A second loss must not hide a larger one.
    let keys = previous.keys.max(previous.loss.map_or(0, |loss| loss.keys));
    let is_replaced = current.restores == 0 && !current.lineage.is_same_data_set(previous.lineage);
    (is_replaced && keys > 0).then_some(DataLoss { at, keys, bytes: 0 })
}

/// The copies in reach that have every write that their nodes have confirmed.
fn counting_copies(facts: &Facts, sync: &SyncReplicas) -> impl Iterator<Item = DataCopy> {
    let peers = facts.reachable().filter(|(_, _, it)| it.sync.copy.counts());
    peers.filter_map(|(_, _, it)| it.copy).chain(facts.local.copy().filter(|_| sync.copy_counts()))
}

/// The rank up to which this master's writes have enough copies to be confirmed.
fn replicated_rank(facts: &Facts, sync: &SyncReplicas, master: &DataCopy) -> Option<(Term, u64)> {
    if !sync.is_enabled() || sync.tolerated_losses() == 0 {
        return None;
    }
    let copies = counting_copies(facts, sync).filter(|it| it.info.replid == master.info.replid);
    let ranks = copies.filter(DataCopy::is_complete).filter_map(|it| Some((it.term?, it.offset)));
    let mut ranks: Vec<(Term, u64)> = ranks.collect();
    ranks.sort_unstable();
    ranks.into_iter().nth_back(sync.copies_needed(facts) as usize)
}

/// The bytes of replicated writes that the winner lacks. With enough copies that count, the election has
/// proved that none of them was confirmed (rule 8.3).
fn find_lost_writes(
    facts: &Facts,
    sync: &SyncReplicas,
    history: &DataSetHistory,
    winner: &DataCopy,
) -> Option<u64> {
    let is_related = winner.lineage.is_some_and(|it| it.is_same_data_set(history.lineage));
    let term = winner.term.filter(|_| is_related && sync.is_enabled())?;
    let lost_copies =
        facts.data_member_count().saturating_sub(counting_copies(facts, sync).count());
    // With `appendfsync everysec`, the files usually have more than their record says.
    let is_exact = winner.stored.is_none() || facts.volume.fsyncs_always();
    let offset = if is_exact { winner.offset } else { u64::MAX };
    let is_behind = (term, offset) < (history.replicated_term, history.replicated_offset);
    let has_writes = facts.last_write().epoch >= term.epoch;
    (is_behind && has_writes && lost_copies > sync.tolerated_losses() as usize)
        .then(|| history.replicated_offset.saturating_sub(winner.offset))
}
