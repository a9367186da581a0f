//! What this node reads from the Redis servers of other nodes (ELECTION 4.3).
//!
//! There are two sources. The last known master is *watched* over a permanent connection on which
//! its run id was checked. Other servers are *probed* with a single `INFO`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use crate::facts::Facts;
use crate::frame::SurvivingMaster;
use crate::timers::{MAX_PROBE_AGE, PROBE_TIMEOUT};
use crate::{
    CopyState, DataCopy, Epoch, HexId, Master, RedisAddr, RedisRole, RedisState, ReplicationInfo,
    RunId, Time, Version, copy_state,
};

/// Limits the probes that a search for the master runs at the same time. Likely masters go first,
/// and the other addresses take turns. The limit is low enough that the driver can still run probes
/// for other purposes.
const MAX_CONCURRENT_PROBES: usize = 56;

/// The last known master, which the driver watches over a permanent connection.
#[derive(Debug, Default)]
pub(crate) struct MasterWatch {
    current: Option<WatchedMasterState>,
}

/// What the permanent connection shows of the watched master.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchedMasterState {
    pub(crate) master: Master,
    /// The newest `INFO` of that Redis process, and when it arrived.
    pub(crate) info: Option<(ReplicationInfo, Time)>,
    heard_at: Option<Time>,
    /// Since when the master has not answered.
    pub(crate) silent_since: Option<Time>,
    /// The address refuses connections, or another Redis process answers there.
    pub(crate) gone: bool,
    replaced_at: Option<Time>,
}

impl WatchedMasterState {
    pub(crate) fn answers(&self) -> bool {
        !self.gone && self.silent_since.is_none()
    }

    /// A Redis that is busy with a script answers, but sends no `INFO`.
    fn is_responsive(&self) -> bool {
        self.answers() && self.info.map(|(_, at)| at) == self.heard_at
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.answers() && !self.is_responsive()
    }

    /// When the master last answered, even if only with `-BUSY`.
    pub(crate) fn heard_at(&self) -> Option<Time> {
        self.heard_at
    }

    /// Since when another Redis process has answered at the master's address.
    pub(crate) fn replaced_at(&self) -> Option<Time> {
        self.replaced_at
    }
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
    state: RedisState,
    /// When the probe was sent. Redis was in `state` at some moment after this time.
    sent_at: Time,
    /// The best copy known when the probe was sent. The probed Redis only counts as a surviving
    /// master if it is not behind this copy. Copies that were read later are not compared, because
    /// they may have newer writes.
    best_copy: Option<DataCopy>,
    received_at: Time,
}

impl Facts {
    // --- The master of a leadership ---

    /// The copy of the current leadership's master, as far as it is known.
    pub(crate) fn master_copy(&self) -> Option<DataCopy> {
        let master = self.master()?;
        let own = self.local.copy().filter(|own| own.info.run_id == master.run_id);
        own.or_else(|| self.copy_of_master(&master))
    }

    /// The copy of this remote master, from the permanent connection to it, a probe or
    /// a heartbeat. A reading from after its promotion is preferred, then the one with the highest
    /// offset.
    pub(crate) fn copy_of_master(&self, master: &Master) -> Option<DataCopy> {
        let watched = self.watch.info();
        let probed = self.probed_state(master.addr).and_then(RedisState::info);
        let observed = watched.map(|(info, _)| info).into_iter().chain(probed);
        let observed = observed.map(|info| self.copy_from_info(info, None));
        let of_run = observed.chain(self.copies()).filter(|copy| copy.info.run_id == master.run_id);
        let newest = of_run.max_by_key(|copy| (copy.info.role == RedisRole::Master, copy.offset));
        let copy = newest?;
        let term = self.term_of(master).or(copy.term);
        Some(DataCopy { lineage: Some(master.lineage), provisional_lineage: false, term, ..copy })
    }

    /// Updates the leadership when the master's replication id changes. As long as the run id is
    /// the same, the master still has the same data (rule 2.5).
    pub(crate) fn refresh_master_replid(&mut self) {
        let copy = self.master_copy();
        if let Some(mut leadership) = self.leadership()
            && let Some(copy) = copy
            && copy.info.run_id == leadership.master.run_id
        {
            leadership.master.replid = copy.info.replid;
            self.role.update_leadership(leadership);
        }
    }

    /// An `INFO` in which this Redis process is a master, from any source.
    pub(crate) fn master_info(&self, run_id: HexId) -> Option<ReplicationInfo> {
        let read = self.local.info().into_iter().chain(self.watch.info().map(|(info, _)| info));
        let mut all = read.chain(self.copies().map(|copy| copy.info));
        all.find(|info| info.run_id == run_id && info.role == RedisRole::Master)
    }

    /// The newest `INFO` of this master, if it is the watched one.
    pub(crate) fn watched_info_of(&self, master: &Master) -> Option<ReplicationInfo> {
        let watched = self.watch.of_run(master.run_id)?;
        watched.info.map(|(info, _)| info)
    }

    /// When the master's copy was last read.
    pub(crate) fn master_read_at(&self) -> Option<Time> {
        if self.master()?.addr == self.settings.redis {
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
        let peer = self.heard(leadership.leader)?;
        let copy = peer.heartbeat.as_ref().and_then(|heartbeat| heartbeat.copy)?;
        (copy.info.run_id == leadership.master.run_id).then_some((copy.offset, peer.heartbeat_at))
    }

    /// Whether the master of this leader would execute an order now.
    pub(crate) fn is_master_responsive(&self) -> bool {
        if !self.is_acting_leader() {
            return self.local.is_responsive();
        }
        self.watch.current.is_some_and(|watched| watched.is_responsive())
    }

    /// Whether the announced Redis process answers at the master's address. A foreign Redis may
    /// have taken the address since the leader announced it (rule 2.10).
    pub(crate) fn is_master_verified(&self, master: &Master) -> bool {
        self.watch.of_run(master.run_id).is_some_and(|it| it.info.is_some() && it.is_responsive())
    }

    // --- Probes ---

    pub(crate) fn probed_state(&self, addr: RedisAddr) -> Option<RedisState> {
        self.probes.fresh(addr, self.now()).map(|probe| probe.state)
    }

    /// The result of a probe of this address that was sent at `since` or later.
    pub(crate) fn probed_since(&self, addr: RedisAddr, since: Time) -> Option<RedisState> {
        self.probes.fresh(addr, self.now()).filter(|it| it.sent_at >= since).map(|it| it.state)
    }

    /// The `INFO` from each probe that was sent at `since` or later, with the best copy known at that
    /// time. A busy master counts with its last `INFO`.
    pub(crate) fn probed_infos(
        &self,
        since: Time,
    ) -> impl Iterator<Item = (RedisAddr, ReplicationInfo, Option<DataCopy>)> {
        let fresh = self.probes.all_fresh(self.now()).filter(move |(_, it)| it.sent_at >= since);
        fresh.filter_map(|(addr, probe)| {
            let info = match probe.state {
                RedisState::Up(info) => info,
                RedisState::Busy => self.watch.current.filter(|it| it.master.addr == addr)?.info?.0,
                _ => return None,
            };
            Some((addr, info, probe.best_copy))
        })
    }

    /// The last known master, the master of the local Redis and of every probed replica, and the
    /// masters that peers name.
    pub(crate) fn likely_masters(&self) -> BTreeSet<RedisAddr> {
        let probed = self.probes.all_fresh(self.now()).filter_map(|(_, probe)| probe.state.info());
        let upstreams = probed.chain(self.local.info()).filter_map(|info| info.upstream);
        let all = upstreams.chain(self.known_masters().map(|(master, _)| master.addr));
        all.filter(|addr| addr.may_be_master() && *addr != self.settings.redis).collect()
    }

    /// Where a surviving master might be (rule 4.3): at the likely addresses, and at every other one
    /// that a Redis of this hive may have.
    pub(crate) fn probe_targets(&self) -> BTreeSet<RedisAddr> {
        let reported = self.heartbeats().filter_map(|(_, _, heartbeat)| heartbeat.redis);
        let listed = self.addresses.listed().map(|(addr, _)| self.redis_addr_of(addr));
        // Collect the set in one go, which is faster than inserting. There may be hundreds of
        // addresses, and this runs several times in every tick of an election.
        let all = self.likely_masters().into_iter().chain(reported).chain(listed);
        all.filter(|addr| addr.may_be_master() && *addr != self.settings.redis).collect()
    }

    /// Chooses the targets to probe now, and notes their probes as sent.
    pub(crate) fn start_probes(
        &mut self,
        best_copy: Option<DataCopy>,
        not_before: impl Fn(&Facts, RedisAddr) -> Time,
    ) -> Vec<RedisAddr> {
        let (now, targets) = (self.now(), self.probe_targets());
        let likely_masters = self.likely_masters();
        self.probes.retain(&targets, now);
        let budget = MAX_CONCURRENT_PROBES.saturating_sub(self.probes.pending_count(now));
        let mut addresses: Vec<RedisAddr> = targets.into_iter().collect();
        if addresses.len() > budget {
            addresses.sort_by_cached_key(|addr| {
                (!likely_masters.contains(addr), self.probes.last_sent_at(*addr))
            });
        }
        let start = |addr: &RedisAddr| {
            let not_before = not_before(self, *addr);
            self.probes.request(*addr, not_before, now, best_copy)
        };
        addresses.into_iter().filter(start).take(budget).collect()
    }

    /// The oldest probe of this address that counts for a campaign that began at `started_at`. An
    /// unanswered probe from shortly before counts too, because waiting for a second timeout would
    /// delay the failover.
    pub(crate) fn campaign_probe_start(&self, addr: RedisAddr, started_at: Time) -> Time {
        let was_silent = self.was_silent_before_campaign(addr, started_at);
        let start = if was_silent { self.early_probe_start(started_at) } else { started_at };
        start.max(self.now() - self.settings.heartbeat_interval * 2)
    }

    /// Whether every target that could be a surviving master has answered or timed out since the
    /// campaign began at `started_at`.
    pub(crate) fn campaign_probes_done(&self, started_at: Time) -> bool {
        let recent = started_at - self.settings.heartbeat_interval * 2;
        let replicas: BTreeSet<RedisAddr> = self
            .heartbeats()
            .filter(|(_, peer, heartbeat)| {
                let replica = |copy: DataCopy| copy.info.role == RedisRole::Replica;
                peer.heartbeat_at >= recent && heartbeat.copy.is_some_and(replica)
            })
            .filter_map(|(_, _, heartbeat)| heartbeat.redis)
            .collect();
        // A Redis that its own node reports as a replica is no surviving master, so its answer is
        // not waited for.
        self.probe_targets().into_iter().all(|addr| {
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
        self.probed_since(addr, self.early_probe_start(started_at)).is_some_and(is_down)
    }

    /// Whether all targets have answered a probe sent at `not_before` or later. With `skip_silent`,
    /// targets whose last probe timed out are not waited for.
    pub(crate) fn all_probed_since(&self, not_before: Time, skip_silent: bool) -> bool {
        self.probe_targets().into_iter().all(|addr| {
            let silent = || self.probed_state(addr) == Some(RedisState::Silent);
            self.probes.has_outcome_since(addr, not_before) || (skip_silent && silent())
        })
    }

    /// The masters that this node and its peers know of, each with an epoch in which it was the
    /// master.
    pub(crate) fn known_masters(&self) -> impl Iterator<Item = (Master, Epoch)> {
        let own = self.role.last_leadership().map(|last| (last.master, last.epoch));
        let others = self.heartbeats().flat_map(|(_, _, heartbeat)| {
            let following =
                heartbeat.following.map(|it| (it.leadership.master, it.leadership.epoch));
            heartbeat.surviving_master.map(|it| (it.master, it.epoch)).into_iter().chain(following)
        });
        others.chain(own)
    }

    /// The copy of a surviving master. The report of its own node is preferred, then this node's
    /// probe. Without either, the copy is built from the few facts in `surviving`.
    pub(crate) fn copy_of_surviving_master(&self, surviving: &SurvivingMaster) -> DataCopy {
        let run_id = surviving.master.run_id;
        if let Some(reported) = self.all_copies().find(|copy| copy.info.run_id == run_id) {
            return reported;
        }
        let SurvivingMaster { master, offset, keys, dataset_bytes, .. } = *surviving;
        let probed = self.probed_state(master.addr).and_then(RedisState::info);
        let known = master_copy_from(&master, offset, keys, dataset_bytes).info;
        let info = probed.filter(|info| info.run_id == run_id).unwrap_or(known);
        self.copy_from_info(info, Some(master.lineage))
    }

    /// The copy of a master of which only `INFO` was read, without a report from its node.
    pub(crate) fn copy_from_info(&self, info: ReplicationInfo, lineage: Option<HexId>) -> DataCopy {
        DataCopy {
            info,
            state: copy_state(&info),
            lineage,
            provisional_lineage: false,
            offset: info.offset,
            in_sync: true,
            term: self.term_of_stream(info.run_id, info.replid, Some(&info)),
            stored: None,
        }
    }

    /// Whether a Redis at this address may still accept writes, as far as is known.
    pub(crate) fn master_may_write(&self, master: RedisAddr) -> bool {
        if master == self.settings.redis {
            let role = self.local.info().map(|info| info.role);
            return !self.local.is_gone() && role != Some(RedisRole::Replica);
        }
        self.watch.current.is_none_or(|watched| {
            let demoted = watched.info.is_some_and(|(info, _)| info.role == RedisRole::Replica);
            !watched.gone && !demoted
        })
    }

    /// Whether this master has executed the last request of this node, or was not asked yet.
    pub(crate) fn master_answers(&self, master: &Master) -> bool {
        if master.addr == self.settings.redis {
            return self.local.is_responsive() && self.local.run_id() == Some(master.run_id);
        }
        self.watch.of_run(master.run_id).is_none_or(|watched| watched.is_responsive())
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
    pub(crate) fn record_state(&mut self, addr: RedisAddr, state: RedisState, now: Time) -> bool {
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

    /// `None` before the first leadership, and while the master is the local Redis.
    pub(crate) fn current(&self) -> Option<WatchedMasterState> {
        self.current
    }
}

impl ProbeSlot {
    fn is_pending(&self, now: Time) -> bool {
        self.pending.is_some_and(|(at, _)| now.since(at) < PROBE_TIMEOUT)
    }
}

impl ProbeCache {
    /// Probes this address, unless a probe is running or one that was sent at `not_before` or later
    /// has an answer. Returns whether it sent a probe.
    pub(crate) fn request(
        &mut self,
        addr: RedisAddr,
        not_before: Time,
        now: Time,
        best_copy: Option<DataCopy>,
    ) -> bool {
        let slot = self.slots.entry(addr).or_default();
        let answered = slot.outcome.is_some_and(|outcome| outcome.sent_at >= not_before);
        if slot.is_pending(now) || answered {
            return false;
        }
        slot.pending = Some((now, best_copy));
        true
    }

    /// The number of running probes.
    fn pending_count(&self, now: Time) -> usize {
        self.slots.values().filter(|slot| slot.is_pending(now)).count()
    }

    /// When the last finished probe of this address was sent.
    pub(crate) fn last_sent_at(&self, addr: RedisAddr) -> Option<Time> {
        self.slots.get(&addr)?.outcome.map(|outcome| outcome.sent_at)
    }

    pub(crate) fn fresh_sent_at(&self, addr: RedisAddr, now: Time) -> Option<Time> {
        self.fresh(addr, now).map(|outcome| outcome.sent_at)
    }

    pub(crate) fn record(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if let Some(slot) = self.slots.get_mut(&addr)
            && let Some((sent_at, best_copy)) = slot.pending.take()
        {
            slot.outcome = Some(ProbeOutcome { state, sent_at, best_copy, received_at: now });
        }
    }

    /// The newest result for this address, unless it is older than [`MAX_PROBE_AGE`].
    fn fresh(&self, addr: RedisAddr, now: Time) -> Option<ProbeOutcome> {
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

    /// Forgets all addresses that are no longer targets. A running probe stays, or every tick could start another.
    pub(crate) fn retain(&mut self, targets: &BTreeSet<RedisAddr>, now: Time) {
        self.slots.retain(|addr, slot| targets.contains(addr) || slot.is_pending(now));
    }

    fn all_fresh(&self, now: Time) -> impl Iterator<Item = (RedisAddr, ProbeOutcome)> {
        self.slots.keys().filter_map(move |addr| Some((*addr, self.fresh(*addr, now)?)))
    }
}

/// The copy of a master of which only these facts are known.
pub(crate) fn master_copy_from(master: &Master, offset: u64, keys: u64, bytes: u64) -> DataCopy {
    let info = ReplicationInfo {
        run_id: master.run_id,
        version: Version::default(),
        role: RedisRole::Master,
        loading: false,
        loaded_bytes: 0,
        has_backlog: true,
        offset,
        keys,
        dataset_bytes: bytes,
        replid: master.replid,
        replid2: HexId::NONE,
        second_offset: 0,
        upstream: None,
        link_up: false,
        syncing: false,
        replicas: 0,
    };
    let (state, lineage) = (CopyState::Complete, Some(master.lineage));
    DataCopy {
        info,
        state,
        lineage,
        provisional_lineage: false,
        offset,
        in_sync: true,
        term: None,
        stored: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{MASTER, default_settings};

    #[test]
    fn an_address_that_is_no_target_has_only_one_running_probe() {
        let (mut probes, addr, now) = (ProbeCache::default(), default_settings().redis, Time(1));
        assert!(probes.request(addr, now, now, None));
        probes.retain(&BTreeSet::new(), now);
        assert!(!probes.request(addr, now, now, None));
        probes.retain(&BTreeSet::new(), now + PROBE_TIMEOUT);
        assert!(probes.slots.is_empty());
    }

    #[test]
    fn a_restarted_local_redis_does_not_answer_for_the_master() {
        let mut facts = Facts::example(default_settings());
        let master = facts.join_leader(1).master;
        assert!(facts.master_answers(&master));
        assert!(!facts.master_answers(&Master { run_id: HexId([7; 20]), ..master }));
    }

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
        let mut probes = ProbeCache::default();
        assert!(probes.request(MASTER.addr, Time(0), Time(5), None));
        assert!(!probes.request(MASTER.addr, Time(5), Time(6), None), "a probe is already running");
        probes.record(MASTER.addr, RedisState::Busy, Time(7));
        assert!(
            probes.has_outcome_since(MASTER.addr, Time(5))
                && !probes.has_outcome_since(MASTER.addr, Time(6))
        );
        assert!(!probes.request(MASTER.addr, Time(5), Time(8), None), "the answer is new enough");
        assert!(probes.request(MASTER.addr, Time(6), Time(8), None));
    }

    #[test]
    fn an_old_outcome_is_not_fresh() {
        let mut probes = ProbeCache::default();
        probes.request(MASTER.addr, Time(0), Time(0), None);
        probes.record(MASTER.addr, RedisState::Gone, Time(0));
        assert!(probes.fresh(MASTER.addr, Time(1)).is_some());
        assert!(probes.fresh(MASTER.addr, Time(0) + MAX_PROBE_AGE).is_none());
        assert_eq!(probes.last_state(MASTER.addr), Some(RedisState::Gone));
    }
}
