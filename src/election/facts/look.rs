//! ELECTION 4.3: looks for a living master by probing Redis servers.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::facts::copies::{CopyRanking, copy_state};
use crate::frame::SurvivingMaster;
use crate::io::RedisState;
use crate::state::ProbeTargets;
use crate::timing::MAX_PROBE_AGE;
use crate::types::{
    CopyState, DataCopy, Epoch, HexId, Master, NodeId, RedisAddr, RedisRole, ReplicationInfo, Time,
    Version,
};
use crate::{Election, Role};

/// Number of Redis addresses that are probed at the same time. All are probed eventually: the most
/// important ones first, the others in turn. The limit leaves room for single probes.
const MAX_CONCURRENT_PROBES: usize = 56;

impl Election {
    /// 4.3: where a master might be: the last one known, what the own Redis replicates and so on up
    /// the chain, what others see, and every listed address.
    pub(crate) fn probe_targets(&self) -> ProbeTargets {
        let now = self.now();
        let mut likely_masters = BTreeSet::new();
        likely_masters.extend(self.role.last_leadership().map(|last| last.master.addr));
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
        // Collected at once: there may be hundreds, and every turn of an election asks several times.
        let all = likely_masters
            .iter()
            .copied()
            .chain(reported)
            .chain(listed)
            .filter(is_remote_master)
            .collect();
        ProbeTargets { likely_masters, all }
    }

    /// The address of the Redis of a node: as the node reports it, otherwise its IP address with
    /// the port of the local Redis.
    pub(crate) fn redis_addr_of(&self, addr: NodeId) -> RedisAddr {
        let node = self.addresses.node_at(addr);
        let heartbeat = self.peers.heartbeat(node, self.now());
        let reported = heartbeat.and_then(|heartbeat| heartbeat.redis);
        reported.unwrap_or(RedisAddr::new(addr.ip, self.settings.redis.port))
    }

    /// Asks every target that has no answer younger than `after`.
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

    /// Answers to older questions say nothing about whether a master lives.
    pub(crate) fn oldest_valid_probe(&self) -> Time {
        match self.role.current() {
            Role::Starting => {
                self.clock.woke_at().max(self.now() - self.settings.heartbeat_interval * 3)
            }
            Role::Candidate(candidate) => candidate.started_at(),
            Role::Following(_) | Role::Leading(_) => self.now() - MAX_PROBE_AGE,
        }
    }

    /// Probes the addresses that were not probed since the election began. An earlier probe without
    /// an answer also counts if the leader was already silent then, because waiting for silence
    /// takes the whole election timeout.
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

    /// Whether the search of a campaign that began then has given what it can.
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
        // A replica whose node is heard is not a living master, so its answer is not waited for.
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

    /// Whether all targets answered a probe that is at least as recent as `after`. With
    /// `not_silent`, targets that did not answer the last time are not waited for.
    pub(crate) fn all_probed_since(&self, not_before: Time, skip_silent: bool) -> bool {
        self.probe_targets().all.into_iter().all(|addr| {
            let silent = || {
                self.probes.fresh(addr, self.now()).is_some_and(|a| a.state == RedisState::Silent)
            };
            self.probes.has_outcome_since(addr, not_before) || (skip_silent && silent())
        })
    }

    /// The best complete copy by data among this node and all reachable ones. Copies of the stream `without` do not count.
    fn best_copy(&self, excluded_replid: Option<HexId>) -> Option<DataCopy> {
        let ranking = self.ranking();
        let others =
            self.peers.reachable(self.now()).filter(|(_, _, heartbeat)| heartbeat.redis_responsive);
        let copies = others.filter_map(|(_, _, heartbeat)| heartbeat.copy).chain(self.local.copy());
        let counts = |copy: &DataCopy| Some(copy.info.replid) != excluded_replid;
        let complete = copies.filter(|copy| copy.state == CopyState::Complete);
        complete.filter(counts).max_by(|a, b| ranking.compare(a, b))
    }

    /// Everything in reach, for ranking copies.
    pub(crate) fn ranking(&self) -> CopyRanking {
        self.ranking_with(self.ranks_by_term())
    }

    /// 4.3: the living master that this node sees: the one with the highest epoch, then by data.
    pub(crate) fn surviving_master(&self) -> Option<SurvivingMaster> {
        if self.settings.ablation.no_surviving_master {
            return None;
        }
        let (now, since) = (self.now(), self.oldest_valid_probe());
        let fresh = self.probes.all_fresh(now).filter(|(_, probe)| probe.sent_at >= since);
        let found = fresh.filter_map(|(addr, probe)| {
            let info = match probe.state {
                RedisState::Up(info) => info,
                RedisState::Busy => self.watched_info_at(addr)?,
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

    /// The copy of a living master: as its node states it or this one read it, else as much as others state.
    pub(crate) fn copy_of_surviving_master(&self, surviving: &SurvivingMaster) -> DataCopy {
        let (now, run_id) = (self.now(), surviving.master.run_id);
        let same = |copy: &DataCopy| copy.info.run_id == run_id;
        let copies = self.peers.heartbeats(now).filter_map(|(_, _, heartbeat)| heartbeat.copy);
        if let Some(reported) = copies.chain(self.local.copy()).find(same) {
            return reported;
        }
        let read = self.probes.fresh(surviving.master.addr, now).map(|probe| probe.state);
        if let Some(RedisState::Up(info)) = read
            && info.run_id == run_id
        {
            return self.copy_from_info(info, Some(surviving.master.lineage));
        }
        let info = ReplicationInfo {
            run_id,
            version: Version::default(),
            role: RedisRole::Master,
            loading: false,
            loaded_bytes: 0,
            has_backlog: true,
            offset: surviving.offset,
            keys: surviving.keys,
            dataset_bytes: surviving.dataset_bytes,
            replid: surviving.master.replid,
            replid2: HexId::NONE,
            second_offset: 0,
            upstream: None,
            link_up: false,
            syncing: false,
            replicas: 0,
        };
        self.copy_from_info(info, Some(surviving.master.lineage))
    }

    /// The copy of a master that was asked, and not stated by its node.
    pub(crate) fn copy_from_info(&self, info: ReplicationInfo, lineage: Option<HexId>) -> DataCopy {
        let metadata = self.stored_copy(&info).map(|copy| copy.term);
        DataCopy {
            info,
            state: copy_state(&info),
            lineage,
            provisional_lineage: false,
            offset: info.offset,
            in_sync: true,
            term: self.term_of(info.run_id).max(metadata),
        }
    }

    fn local_surviving_master(&self) -> Option<SurvivingMaster> {
        let info = self.local.info()?;
        // A running order may still change the copy state.
        let is_idle = self.orders.pending().is_none() && self.local.silent_since().is_none();
        if self.local.is_deposed() || self.local.is_gone() || !is_idle {
            return None;
        }
        // A copy of the stream that this master writes can only be behind, whatever the two readings show.
        self.as_surviving_master(self.settings.redis, &info, self.best_copy(Some(info.replid)))
    }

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
        let lineage = self.lineage_of(info);
        let copy = self.copy_from_info(*info, Some(lineage));
        if best_copy
            .is_some_and(|best_copy| self.ranking().compare(&best_copy, &copy) == Ordering::Greater)
        {
            return None;
        }
        Some(SurvivingMaster {
            epoch: self.last_epoch_as_master(info.run_id),
            master: Master { addr, run_id: info.run_id, replid: info.replid, lineage },
            offset: info.offset,
            dataset_bytes: info.dataset_bytes,
            keys: info.keys,
        })
    }

    /// 2.10 and 7: a Redis belongs to this hive if its run was known as a master, if a reachable
    /// node reports it as its own, or if it continues a known history. An address alone proves
    /// nothing.
    pub(crate) fn belongs_to_hive(&self, addr: RedisAddr, info: &ReplicationInfo) -> bool {
        if addr == self.settings.redis {
            return true;
        }
        let was_master =
            self.role.last_leadership().is_some_and(|last| last.master.run_id == info.run_id);
        let shares_local_replid = self.local.info().is_some_and(|own| own.shares_replid(info));
        was_master
            || shares_local_replid
            || self.peers.heartbeats(self.now()).any(|(_, _, heartbeat)| {
                let copy = heartbeat.copy.map(|copy| copy.info);
                let own =
                    copy.is_some_and(|own| own.run_id == info.run_id || own.shares_replid(info));
                let master = |id: HexId| id == info.run_id;
                own || heartbeat
                    .surviving_master
                    .is_some_and(|surviving| master(surviving.master.run_id))
                    || heartbeat
                        .following
                        .is_some_and(|following| master(following.leadership.master.run_id))
            })
    }

    /// 2.4: the lineage of a probed copy: a node with the same history knows it, or the text that is stored there names
    /// it. Otherwise it is the replication id.
    fn lineage_of(&self, info: &ReplicationInfo) -> HexId {
        if let Some(last) = self.role.last_leadership()
            && last.master.run_id == info.run_id
        {
            return last.master.lineage;
        }
        let ranking = self.ranking();
        let related = ranking.copies.iter().filter(|copy| copy.info.shares_replid(info));
        let related = related.min_by_key(|copy| copy.provisional_lineage);
        let certain =
            related.filter(|copy| !copy.provisional_lineage).and_then(|copy| copy.lineage);
        certain
            .or_else(|| self.stored_lineage(info))
            .or_else(|| related?.lineage)
            .unwrap_or(info.replid)
    }

    /// The highest epoch in which this run was master, as far as reachable nodes know.
    fn last_epoch_as_master(&self, run_id: HexId) -> Epoch {
        let own = self
            .role
            .last_leadership()
            .filter(|last| last.master.run_id == run_id)
            .map(|last| last.epoch);
        let others = self.peers.heartbeats(self.now()).flat_map(|(_, _, heartbeat)| {
            let surviving =
                heartbeat.surviving_master.map(|surviving| (surviving.master, surviving.epoch));
            let following = heartbeat
                .following
                .map(|following| (following.leadership.master, following.leadership.epoch));
            surviving.into_iter().chain(following)
        });
        let others = others.filter(|(master, _)| master.run_id == run_id).map(|(_, epoch)| epoch);
        others.chain(own).max().unwrap_or_default()
    }

    fn watched_info_at(&self, addr: RedisAddr) -> Option<ReplicationInfo> {
        let watched = self.remote_copies.watched().filter(|watched| watched.master.addr == addr)?;
        watched.info.map(|(info, _)| info)
    }
}
