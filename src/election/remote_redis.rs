//! What this node reads from the Redis servers of other nodes, and the search for a surviving
//! master (ELECTION 4.3).
//!
//! There are two sources. The last known master is *watched* over a permanent connection on which
//! its run id was checked. Other servers are *probed* with a single `INFO`. If only the leader's
//! sidecar has died, the probes find its Redis still running as master, and the election keeps that
//! master instead of promoting a replica that may lack writes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::frame::SurvivingMaster;
use crate::ranking::{copy_state, master_copy_from};
use crate::role::Role;
use crate::timers::{MAX_PROBE_AGE, PROBE_TIMEOUT};
use crate::{
    Action, CopyState, DataCopy, Election, Epoch, HexId, Master, RedisAddr, RedisRole, RedisState,
    ReplicationInfo, RunId, Time,
};

/// Limits the probes that a search for the master runs at the same time. Likely masters go first,
/// and the other addresses take turns. The limit is low enough that the driver can still run probes
/// for other purposes.
const MAX_CONCURRENT_PROBES: usize = 56;

/// The last known master, which the driver watches over a permanent connection.
#[derive(Debug, Default)]
pub(crate) struct MasterWatch {
    /// `None` before the first leadership, and while the master is the local Redis.
    pub(crate) current: Option<WatchedMasterState>,
}

/// What the permanent connection shows of the watched master.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchedMasterState {
    pub(crate) master: Master,
    /// The newest `INFO` of that Redis process, and when it arrived.
    pub(crate) info: Option<(ReplicationInfo, Time)>,
    /// When the master last answered, even if only with `-BUSY`.
    pub(crate) heard_at: Option<Time>,
    /// Since when the master has not answered.
    pub(crate) silent_since: Option<Time>,
    /// The address refuses connections, or another Redis process answers there.
    pub(crate) gone: bool,
    /// Since when another Redis process has answered at the master's address.
    pub(crate) replaced_at: Option<Time>,
}

#[derive(Debug, Default)]
pub(crate) struct ProbeCache {
    slots: BTreeMap<RedisAddr, ProbeSlot>,
}

/// The probes of one address.
#[derive(Debug, Default)]
struct ProbeSlot {
    /// When the unanswered probe was sent, and the best copy known at that time.
    pending: Option<(Time, Option<DataCopy>)>,
    outcome: Option<ProbeOutcome>,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct ProbeOutcome {
    pub(crate) state: RedisState,
    /// When the probe was sent. Redis was in `state` at some moment after this time.
    pub(crate) sent_at: Time,
    /// The best copy known when the probe was sent. The probed Redis only counts as a surviving
    /// master if it is not behind this copy. Copies that were read later are not compared, because
    /// they may have newer writes.
    best_copy: Option<DataCopy>,
    received_at: Time,
}

/// The addresses at which a surviving master might be.
#[derive(Debug, Default)]
pub(crate) struct ProbeTargets {
    /// A leadership, a replica or a peer names these addresses as the master.
    pub(crate) likely_masters: BTreeSet<RedisAddr>,
    /// The likely masters, and every other address at which a Redis of this hive may be.
    pub(crate) all: BTreeSet<RedisAddr>,
}

impl Election {
    // --- The master of a leadership ---

    pub(crate) fn record_watched_state(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if self.watch.record_state(addr, state, now)
            && let RedisState::Up(info) = state
        {
            self.sessions.record_poll(&info, now);
        }
    }

    /// The copy of the current leadership's master, as far as it is known.
    pub(crate) fn master_copy(&self) -> Option<DataCopy> {
        let leadership = self.leadership()?;
        let own = self.local.copy();
        match own.filter(|own| own.info.run_id == leadership.master.run_id) {
            Some(own) => Some(own),
            None => self.copy_of_master(&leadership.master),
        }
    }

    /// The copy of this remote master, from the permanent connection to it, a probe or
    /// a heartbeat. A reading from after its promotion is preferred, then the one with the highest
    /// offset.
    pub(crate) fn copy_of_master(&self, master: &Master) -> Option<DataCopy> {
        let watched = self.watch.info();
        let probed =
            self.probes.fresh(master.addr, self.now()).and_then(|probe| match probe.state {
                RedisState::Up(info) => Some(info),
                _ => None,
            });
        let observed = watched.map(|(info, _)| info).into_iter().chain(probed);
        let observed = observed.map(|info| self.copy_from_info(info, None));
        let reported = self.peers.copies(self.now());
        let of_run = observed.chain(reported).filter(|copy| copy.info.run_id == master.run_id);
        let newest = of_run.max_by_key(|copy| (copy.info.role == RedisRole::Master, copy.offset));
        let copy = newest?;
        // If no node reports the master's term, use the term that is stored in its Redis.
        let term = self.term_of(master.run_id).or(copy.term);
        Some(DataCopy { lineage: Some(master.lineage), provisional_lineage: false, term, ..copy })
    }

    /// An `INFO` in which this Redis process is a master, from any source.
    pub(crate) fn master_info(&self, run_id: HexId) -> Option<ReplicationInfo> {
        let own = self.local.info();
        let watched = self.watch.info();
        let reported = self.peers.copies(self.now());
        own.into_iter()
            .chain(watched.map(|(info, _)| info))
            .chain(reported.map(|copy| copy.info))
            .find(|info| info.run_id == run_id && info.role == RedisRole::Master)
    }

    /// The newest `INFO` of this master, if it is the watched one.
    pub(crate) fn watched_info_of(&self, master: &Master) -> Option<ReplicationInfo> {
        let watched = self.watch.of_run(master.run_id)?;
        watched.info.map(|(info, _)| info)
    }

    /// When the master's copy was last read.
    pub(crate) fn master_read_at(&self) -> Option<Time> {
        let leadership = self.leadership()?;
        if leadership.master.addr == self.settings.redis {
            return self.local.read_at();
        }
        self.watch.info().map(|(_, at)| at)
    }

    /// The newest reported offset of the master that this node follows, and when it arrived.
    pub(crate) fn reported_master_offset(&self) -> Option<(u64, Time)> {
        let leadership = self.leadership()?;
        if let Some((info, at)) = self.watch.info()
            && info.run_id == leadership.master.run_id
        {
            return Some((info.offset, at));
        }
        let peer = self.peers.heard(leadership.leader, self.now())?;
        let copy = peer.heartbeat.as_ref().and_then(|heartbeat| heartbeat.copy)?;
        (copy.info.run_id == leadership.master.run_id).then_some((copy.offset, peer.heartbeat_at))
    }

    /// Whether the master of this leader would execute an order now.
    pub(crate) fn is_master_responsive(&self) -> bool {
        if !self.is_acting_leader() {
            return self.local.responsive;
        }
        self.watch.current.is_some_and(|watched| {
            let info_at = watched.info.map(|(_, at)| at);
            !watched.gone && watched.silent_since.is_none() && info_at == watched.heard_at
        })
    }

    /// Whether the announced Redis process answers at the master's address. A foreign Redis may
    /// have taken the address since the leader announced it (rule 2.10).
    pub(crate) fn is_master_verified(&self, master: &Master) -> bool {
        self.watch.of_run(master.run_id).is_some_and(|watched| {
            watched.info.is_some() && !watched.gone && watched.silent_since.is_none()
        })
    }

    // --- Probes ---

    pub(crate) fn record_probe_result(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if addr == self.settings.redis {
            return self.reachability.record_probe(state);
        }
        self.probes.record(addr, state, now);
        if let (RedisState::Up(info), Some(probe)) = (state, self.probes.fresh(addr, now)) {
            self.sessions.record_reading(&info, probe.sent_at);
        }
    }

    /// Probes one Redis, unless a probe is running or one that was sent at `not_before` or later
    /// has an answer.
    pub(crate) fn probe(&mut self, addr: RedisAddr, not_before: Time) {
        self.probes.request(addr, not_before, self.now(), None, &mut self.actions);
    }

    pub(crate) fn probed_state(&self, addr: RedisAddr) -> Option<RedisState> {
        self.probes.fresh(addr, self.now()).map(|probe| probe.state)
    }

    /// Where a surviving master might be (rule 4.3): the last known master, the master of the local
    /// Redis and of every probed replica, the masters that peers name, and every listed address.
    pub(crate) fn probe_targets(&self) -> ProbeTargets {
        let now = self.now();
        let mut likely_masters = BTreeSet::new();
        likely_masters.extend(self.role.last_leadership.map(|last| last.master.addr));
        likely_masters.extend(self.local.info().and_then(|info| info.upstream));
        for (_, probe) in self.probes.all_fresh(now) {
            if let RedisState::Up(info) = probe.state {
                likely_masters.extend(info.upstream);
            }
        }
        for (_, _, heartbeat) in self.peers.heartbeats(now) {
            likely_masters
                .extend(heartbeat.surviving_master.map(|surviving| surviving.master.addr));
            likely_masters
                .extend(heartbeat.following.map(|following| following.leadership.master.addr));
        }
        let is_remote_master =
            |addr: &RedisAddr| addr.may_be_master() && *addr != self.settings.redis;
        likely_masters.retain(is_remote_master);
        let reported = self.peers.heartbeats(now).filter_map(|(_, _, heartbeat)| heartbeat.redis);
        let listed = self.addresses.listed().map(|(addr, _)| self.redis_addr_of(addr));
        // Collect the set in one go, which is faster than inserting. There may be hundreds of
        // addresses, and this runs several times in every tick of an election.
        let all = likely_masters
            .iter()
            .copied()
            .chain(reported)
            .chain(listed)
            .filter(is_remote_master)
            .collect();
        ProbeTargets { likely_masters, all }
    }

    /// Probes every target that has not answered a probe sent at `not_before` or later.
    pub(crate) fn probe_all(&mut self, not_before: Time) {
        self.probe_each(|_, _| not_before);
    }

    fn probe_each(&mut self, not_before: impl Fn(&Election, RedisAddr) -> Time) {
        let (now, targets, best_copy) = (self.now(), self.probe_targets(), self.best_copy(None));
        self.probes.retain(&targets);
        let mut budget = MAX_CONCURRENT_PROBES.saturating_sub(self.probes.pending_count(now));
        if budget == 0 {
            return;
        }
        let mut addresses: Vec<RedisAddr> = targets.all.iter().copied().collect();
        if addresses.len() > budget {
            let rank = |addr: &RedisAddr| {
                (!targets.likely_masters.contains(addr), self.probes.last_sent_at(*addr))
            };
            addresses.sort_by_cached_key(rank);
        }
        for addr in addresses {
            if budget == 0 {
                return;
            }
            let not_before = not_before(self, addr);
            budget -= usize::from(self.probes.request(
                addr,
                not_before,
                now,
                best_copy,
                &mut self.actions,
            ));
        }
    }

    /// Probes the targets that were not probed since the campaign began at `started_at`. An
    /// unanswered probe from shortly before counts too, because waiting for a second timeout would
    /// delay the failover.
    pub(crate) fn probe_for_campaign(&mut self, started_at: Time) {
        let refresh_before = self.now() - self.settings.heartbeat_interval * 2;
        let not_before = |election: &Election, addr| {
            if election.was_silent_before_campaign(addr, started_at) {
                election.early_probe_start(started_at)
            } else {
                started_at
            }
            .max(refresh_before)
        };
        self.probe_each(not_before);
    }

    /// Whether every target that could be a surviving master has answered or timed out since the
    /// campaign began at `started_at`.
    pub(crate) fn campaign_probes_done(&self, started_at: Time) -> bool {
        let recent = started_at - self.settings.heartbeat_interval * 2;
        let replicas: BTreeSet<RedisAddr> = self
            .peers
            .heartbeats(self.now())
            .filter(|(_, peer, heartbeat)| {
                let replica = |copy: DataCopy| copy.info.role == RedisRole::Replica;
                peer.heartbeat_at >= recent && heartbeat.copy.is_some_and(replica)
            })
            .filter_map(|(_, _, heartbeat)| heartbeat.redis)
            .collect();
        // A Redis that its own node reports as a replica is no surviving master, so its answer is
        // not waited for.
        self.probe_targets().all.into_iter().all(|addr| {
            self.probes.has_outcome_since(addr, started_at)
                || self.was_silent_before_campaign(addr, started_at)
                || replicas.contains(&addr)
        })
    }

    fn early_probe_start(&self, started_at: Time) -> Time {
        started_at - self.settings.election_timeout * 3
    }

    fn was_silent_before_campaign(&self, addr: RedisAddr, started_at: Time) -> bool {
        let is_down = |state| matches!(state, RedisState::Silent | RedisState::Gone);
        let early = self.early_probe_start(started_at);
        self.probes.fresh(addr, self.now()).is_some_and(|a| a.sent_at >= early && is_down(a.state))
    }

    /// Whether all targets have answered a probe sent at `not_before` or later. With `skip_silent`,
    /// targets whose last probe timed out are not waited for.
    pub(crate) fn all_probed_since(&self, not_before: Time, skip_silent: bool) -> bool {
        self.probe_targets().all.into_iter().all(|addr| {
            let silent = || {
                self.probes.fresh(addr, self.now()).is_some_and(|a| a.state == RedisState::Silent)
            };
            self.probes.has_outcome_since(addr, not_before) || (skip_silent && silent())
        })
    }

    /// Whether the first round of the search for a surviving master has ended.
    pub(crate) fn are_probes_done(&self) -> bool {
        match &self.role.current {
            Role::Candidate(candidate) => candidate.probes_done,
            Role::Starting => {
                self.all_probed_since(self.clock.woke_at, false)
                    || self.now().since(self.clock.woke_at) >= self.settings.election_timeout
            }
            _ => true,
        }
    }

    /// A probe that was sent before this time is too old to show that a master has survived.
    fn oldest_valid_probe(&self) -> Time {
        match &self.role.current {
            Role::Starting => {
                self.clock.woke_at.max(self.now() - self.settings.heartbeat_interval * 3)
            }
            Role::Candidate(candidate) => candidate.started_at,
            Role::Following(_) | Role::Leading(_) => self.now() - MAX_PROBE_AGE,
        }
    }

    // --- The surviving master ---

    /// The surviving master that this node has found (rule 4.3). Of several, the one with the
    /// highest epoch counts, then the one with the better copy.
    pub(crate) fn surviving_master(&self) -> Option<SurvivingMaster> {
        if ablated!(self, no_surviving_master) {
            return None;
        }
        let (now, since) = (self.now(), self.oldest_valid_probe());
        let fresh = self.probes.all_fresh(now).filter(|(_, probe)| probe.sent_at >= since);
        let found = fresh.filter_map(|(addr, probe)| {
            let info = match probe.state {
                RedisState::Up(info) => info,
                RedisState::Busy => {
                    self.watch.current.filter(|watched| watched.master.addr == addr)?.info?.0
                }
                _ => return None,
            };
            self.as_surviving_master(addr, &info, probe.best_copy)
        });
        let mut surviving: Vec<SurvivingMaster> =
            found.chain(self.local_surviving_master()).collect();
        if surviving.len() > 1 {
            let ranking = self.ranking();
            surviving.sort_by(|a, b| {
                let by_data = || {
                    ranking.compare(
                        &self.copy_of_surviving_master(a),
                        &self.copy_of_surviving_master(b),
                    )
                };
                a.epoch.cmp(&b.epoch).then_with(by_data).then(a.master.addr.cmp(&b.master.addr))
            });
        }
        surviving.pop()
    }

    fn local_surviving_master(&self) -> Option<SurvivingMaster> {
        let info = self.local.info()?;
        // An unanswered order may be about to demote the local Redis.
        let is_idle = self.orders.pending().is_none() && self.local.silent_since.is_none();
        if self.local.deposed || self.local.gone || !is_idle {
            return None;
        }
        // A replica of this master cannot be ahead of it, even if its offset was read later and is
        // higher. So copies of the same stream are excluded.
        self.as_surviving_master(self.settings.redis, &info, self.best_copy(Some(info.replid)))
    }

    /// Checks that this Redis is a master of this hive with a complete copy that is not behind
    /// `best_copy`.
    fn as_surviving_master(
        &self,
        addr: RedisAddr,
        info: &ReplicationInfo,
        best_copy: Option<DataCopy>,
    ) -> Option<SurvivingMaster> {
        let complete = copy_state(info) == CopyState::Complete;
        if info.role != RedisRole::Master || !complete || !self.belongs_to_hive(addr, info) {
            return None;
        }
        // With `--sync-replicas`, a Redis that a person has promoted may lack confirmed writes,
        // however high its offset is (rule 8.3).
        let was_elected = || match addr == self.settings.redis {
            true => !self.local.has_left_stream(),
            false => self.known_masters().any(|(master, _)| master.replid == info.replid),
        };
        if self.sync.enabled && !was_elected() {
            return None;
        }
        let lineage = self.lineage_of(info);
        let copy = self.copy_from_info(*info, Some(lineage));
        if best_copy
            .is_some_and(|best_copy| self.ranking().compare(&best_copy, &copy) == Ordering::Greater)
        {
            return None;
        }
        let as_master = self.known_masters().filter(|(master, _)| master.run_id == info.run_id);
        Some(SurvivingMaster {
            epoch: as_master.map(|(_, epoch)| epoch).max().unwrap_or_default(),
            master: Master { addr, run_id: info.run_id, replid: info.replid, lineage },
            offset: info.offset,
            dataset_bytes: info.dataset_bytes,
            keys: info.keys,
        })
    }

    /// The masters that this node and its peers know of, each with an epoch in which it was the
    /// master.
    fn known_masters(&self) -> impl Iterator<Item = (Master, Epoch)> {
        let own = self.role.last_leadership.map(|last| (last.master, last.epoch));
        let others = self.peers.heartbeats(self.now()).flat_map(|(_, _, heartbeat)| {
            let surviving =
                heartbeat.surviving_master.map(|surviving| (surviving.master, surviving.epoch));
            let following = heartbeat
                .following
                .map(|following| (following.leadership.master, following.leadership.epoch));
            surviving.into_iter().chain(following)
        });
        others.chain(own)
    }

    /// The copy of a surviving master. The report of its own node is preferred, then this node's
    /// probe. Without either, the copy is built from the few facts in `surviving`.
    pub(crate) fn copy_of_surviving_master(&self, surviving: &SurvivingMaster) -> DataCopy {
        let (now, run_id) = (self.now(), surviving.master.run_id);
        let same = |copy: &DataCopy| copy.info.run_id == run_id;
        let copies = self.peers.copies(now);
        if let Some(reported) = copies.chain(self.local.copy()).find(same) {
            return reported;
        }
        let read = self.probes.fresh(surviving.master.addr, now).map(|probe| probe.state);
        if let Some(RedisState::Up(info)) = read
            && info.run_id == run_id
        {
            return self.copy_from_info(info, Some(surviving.master.lineage));
        }
        let SurvivingMaster { master, offset, keys, dataset_bytes, .. } = *surviving;
        let info = master_copy_from(&master, offset, keys, dataset_bytes).info;
        self.copy_from_info(info, Some(surviving.master.lineage))
    }

    /// The copy of a master of which only `INFO` was read, without a report from its node.
    fn copy_from_info(&self, info: ReplicationInfo, lineage: Option<HexId>) -> DataCopy {
        let metadata = self.stored_copy(&info).map(|copy| copy.term);
        DataCopy {
            info,
            state: copy_state(&info),
            lineage,
            provisional_lineage: false,
            offset: info.offset,
            in_sync: true,
            term: self.term_of(info.run_id).max(metadata),
            stored: None,
        }
    }
}

impl MasterWatch {
    /// The watched master, if it is this Redis process.
    pub(crate) fn of_run(&self, run_id: RunId) -> Option<WatchedMasterState> {
        self.current.filter(|watched| watched.master.run_id == run_id)
    }

    pub(crate) fn info(&self) -> Option<(ReplicationInfo, Time)> {
        self.current?.info
    }

    /// Watches this master from now on. Returns `false` if it is already watched.
    pub(crate) fn set(&mut self, wanted: Option<Master>) -> bool {
        let run = |master: Master| (master.addr, master.run_id);
        if wanted.map(run) == self.current.map(|watched| run(watched.master)) {
            return false;
        }
        self.current = wanted.map(|master| WatchedMasterState {
            master,
            info: None,
            heard_at: None,
            silent_since: None,
            gone: false,
            replaced_at: None,
        });
        true
    }

    /// Records what the connection to this address shows. Returns `true` if the watched process
    /// answered `INFO`.
    fn record_state(&mut self, addr: RedisAddr, state: RedisState, now: Time) -> bool {
        let Some(watched) = self.current.as_mut().filter(|it| it.master.addr == addr) else {
            return false;
        };
        match state {
            RedisState::Up(info) if info.run_id == watched.master.run_id => {
                (watched.info, watched.silent_since) = (Some((info, now)), None);
                (watched.heard_at, watched.gone) = (Some(now), false);
                watched.replaced_at = None;
                return true;
            }
            RedisState::Busy => {
                (watched.silent_since, watched.gone) = (None, false);
                watched.heard_at = Some(now);
            }
            RedisState::Silent | RedisState::Unusable => {
                watched.silent_since.get_or_insert(now);
            }
            RedisState::Up(_) => {
                watched.gone = true;
                watched.replaced_at.get_or_insert(now);
            }
            RedisState::Gone => watched.gone = true,
        }
        false
    }

    /// Records the `INFO` that followed an order, if it comes from the watched master.
    pub(crate) fn record_info(&mut self, info: ReplicationInfo, now: Time) {
        if let Some(watched) = &mut self.current
            && watched.master.run_id == info.run_id
        {
            (watched.info, watched.heard_at) = (Some((info, now)), Some(now));
        }
    }
}

impl ProbeCache {
    /// Probes this address, unless a probe is running or one that was sent at `not_before` or later
    /// has an answer. Returns whether it sent a probe.
    fn request(
        &mut self,
        addr: RedisAddr,
        not_before: Time,
        now: Time,
        best_copy: Option<DataCopy>,
        actions: &mut Vec<Action>,
    ) -> bool {
        let slot = self.slots.entry(addr).or_default();
        let is_pending = slot.pending.is_some_and(|(at, _)| now.since(at) < PROBE_TIMEOUT);
        let answered = slot.outcome.is_some_and(|outcome| outcome.sent_at >= not_before);
        if is_pending || answered {
            return false;
        }
        slot.pending = Some((now, best_copy));
        actions.push(Action::Probe(addr));
        true
    }

    /// The number of running probes.
    fn pending_count(&self, now: Time) -> usize {
        let is_pending =
            |slot: &&ProbeSlot| slot.pending.is_some_and(|(at, _)| now.since(at) < PROBE_TIMEOUT);
        self.slots.values().filter(is_pending).count()
    }

    /// When the last finished probe of this address was sent.
    fn last_sent_at(&self, addr: RedisAddr) -> Option<Time> {
        self.slots.get(&addr)?.outcome.map(|outcome| outcome.sent_at)
    }

    fn record(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if let Some(slot) = self.slots.get_mut(&addr)
            && let Some((sent_at, best_copy)) = slot.pending.take()
        {
            slot.outcome = Some(ProbeOutcome { state, sent_at, best_copy, received_at: now });
        }
    }

    /// The newest result for this address, unless it is older than [`MAX_PROBE_AGE`].
    pub(crate) fn fresh(&self, addr: RedisAddr, now: Time) -> Option<ProbeOutcome> {
        let outcome = self.slots.get(&addr)?.outcome?;
        (now.since(outcome.received_at) < MAX_PROBE_AGE).then_some(outcome)
    }

    /// The newest result for this address, unless it is older than `max_age`.
    pub(crate) fn state_within(
        &self,
        addr: RedisAddr,
        now: Time,
        max_age: Duration,
    ) -> Option<RedisState> {
        let outcome = self.slots.get(&addr)?.outcome?;
        (now.since(outcome.received_at) < max_age).then_some(outcome.state)
    }

    /// The newest result for this address, however old.
    pub(crate) fn last_state(&self, addr: RedisAddr) -> Option<RedisState> {
        self.slots.get(&addr)?.outcome.map(|outcome| outcome.state)
    }

    /// Whether a probe of this address that was sent at `not_before` or later has a result.
    pub(crate) fn has_outcome_since(&self, addr: RedisAddr, not_before: Time) -> bool {
        let outcome = self.slots.get(&addr).and_then(|slot| slot.outcome);
        outcome.is_some_and(|outcome| outcome.sent_at >= not_before)
    }

    /// Forgets all addresses that are no longer targets.
    pub(crate) fn retain(&mut self, targets: &ProbeTargets) {
        self.slots.retain(|addr, _| targets.all.contains(addr));
    }

    fn all_fresh(&self, now: Time) -> impl Iterator<Item = (RedisAddr, ProbeOutcome)> {
        self.slots.keys().filter_map(move |addr| Some((*addr, self.fresh(*addr, now)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::MASTER;

    #[test]
    fn another_process_at_the_watched_address_is_not_the_master() {
        let mut watch = MasterWatch::default();
        assert!(watch.set(Some(MASTER)) && !watch.set(Some(MASTER)));
        watch.record_state(MASTER.addr, RedisState::Busy, Time(1));
        assert_eq!(watch.current.map(|it| (it.gone, it.heard_at)), Some((false, Some(Time(1)))));
        watch.record_state(MASTER.addr, RedisState::Gone, Time(2));
        assert!(watch.of_run(MASTER.run_id).is_some_and(|it| it.gone));
        assert!(watch.of_run(HexId([2; 20])).is_none());
        assert!(watch.set(Some(Master { run_id: HexId([2; 20]), ..MASTER })));
        assert!(watch.current.is_some_and(|it| !it.gone && it.heard_at.is_none()));
    }

    #[test]
    fn an_address_is_probed_once_until_it_answers() {
        let (mut probes, mut actions) = (ProbeCache::default(), Vec::new());
        assert!(probes.request(MASTER.addr, Time(0), Time(5), None, &mut actions));
        assert!(
            !probes.request(MASTER.addr, Time(5), Time(6), None, &mut actions),
            "a probe is already running"
        );
        probes.record(MASTER.addr, RedisState::Busy, Time(7));
        assert!(
            probes.has_outcome_since(MASTER.addr, Time(5))
                && !probes.has_outcome_since(MASTER.addr, Time(6))
        );
        assert!(
            !probes.request(MASTER.addr, Time(5), Time(8), None, &mut actions),
            "the answer is new enough"
        );
        assert!(probes.request(MASTER.addr, Time(6), Time(8), None, &mut actions));
        assert_eq!(actions, [Action::Probe(MASTER.addr), Action::Probe(MASTER.addr)]);
    }

    #[test]
    fn an_old_outcome_is_not_fresh() {
        let (mut probes, mut actions) = (ProbeCache::default(), Vec::new());
        probes.request(MASTER.addr, Time(0), Time(0), None, &mut actions);
        probes.record(MASTER.addr, RedisState::Gone, Time(0));
        assert!(probes.fresh(MASTER.addr, Time(1)).is_some());
        assert!(probes.fresh(MASTER.addr, Time(0) + MAX_PROBE_AGE).is_none());
        assert_eq!(probes.last_state(MASTER.addr), Some(RedisState::Gone));
    }
}
