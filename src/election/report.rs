//! What people see of the election: the events for the journal, and the status. Nothing is decided
//! here.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::frame::VoteRefusalReason;
use crate::journal_events::{CopySummary, Event, EventKind, NewLeader, Phase};
use crate::peers::KnownPeer;
use crate::ranking::lost_bytes;
use crate::timers::{
    LEADERLESS_REPORT_DELAY, LEADERLESS_REPORT_DELAY_AT_START, LEADERLESS_REPORT_INTERVAL,
};
use crate::{
    Cause, DataCopy, Election, ElectionStatus, Epoch, Leadership, Master, NodeId, NodeRole,
    PeerState, RedisRole, ReplicationInfo, Time, Version, WaitReason,
};

/// The events that the driver has not taken yet, and the facts that later events need.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    events: Vec<Event>,
    /// Why the last leadership ended, until there is a leader again.
    pub(crate) cause: Option<Cause>,
    /// What this node waits for, as it was last reported.
    pub(crate) wait_reason: WaitReason,
    /// The newest `INFO` of the last master, and how often a restore or an import had replaced its
    /// data.
    last_master: Option<(ReplicationInfo, u16)>,
    /// The bytes that this node lost in a split brain, until the next master is known. `Some(None)`
    /// if it lost an unknown amount.
    pub(crate) split_brain_loss: Option<Option<u64>>,
    /// When the lack of a leader was last reported.
    leaderless_reported_at: Option<Time>,
    /// The last peer that reported a transfer of the leadership to itself, and the new epoch.
    pub(crate) transfer_target: Option<(NodeId, Epoch)>,
}

impl Election {
    // --- Events ---

    /// The events since the last call, oldest first. To be called after [`Election::handle`].
    pub fn take_events(&mut self) -> Vec<Event> {
        mem::take(&mut self.event_log.events)
    }

    pub(crate) fn report(&mut self, kind: EventKind, epoch: Epoch, reason: impl Into<String>) {
        self.event_log.push(Event { at: self.clock.wall, epoch, kind, reason: reason.into() });
    }

    pub(crate) fn report_phase(&mut self, phase: Phase) {
        self.report(EventKind::Phase(phase), self.epochs.highest, "");
    }

    /// Reports what this node waits for, unless that has not changed.
    pub(crate) fn report_wait_reason(&mut self, reason: WaitReason) {
        let text = reason.text.clone();
        if self.event_log.set_wait_reason(reason) && !text.is_empty() {
            let is_waiting = self.leadership().is_none() && !self.shutdown.requested;
            let kind = if is_waiting { EventKind::Waiting } else { EventKind::Warning };
            self.report(kind, self.epochs.highest, text);
        }
    }

    /// Reports a new leadership. Call this before the role changes, because it reads the previous
    /// leadership. If no cause is known, the last leadership ended while this process was
    /// suspended.
    pub(crate) fn report_new_leader(
        &mut self,
        kind: fn(NewLeader) -> EventKind,
        leadership: Leadership,
        cause: Option<Cause>,
        reason: String,
    ) {
        let previous_master = self.role.last_leadership.map(|last| last.master);
        let cause = cause.or(self.event_log.cause);
        let planned = match self.role.candidate().and_then(|candidate| candidate.successor) {
            Some(successor) => successor == leadership.leader,
            None if leadership.leader == self.settings.me => cause == Some(Cause::Planned),
            // This node may have missed the request to hold its clients, and then knows of the
            // switchover only from the successor's heartbeat.
            None => self.event_log.was_transferred(&leadership),
        };
        let cause = match cause {
            // A follower only saw the leader step down, but the cause was the switchover.
            _ if planned => Cause::Planned,
            Some(cause) => cause,
            None if previous_master.is_some() => Cause::Suspended,
            None => Cause::Started,
        };
        let duration = self.role.leaderless_for(self.now());
        let leader = NewLeader { leadership, previous_master, planned, cause, duration };
        self.report(kind(leader), leadership.epoch, reason);
        self.event_log.record_leader_found();
    }

    pub(crate) fn report_vote_answer(
        &mut self,
        voter: NodeId,
        candidate: NodeId,
        epoch: Epoch,
        refusal: Option<VoteRefusalReason>,
        copy: Option<DataCopy>,
    ) {
        let priority = self.peers.heartbeat(voter, self.now());
        let priority = priority.map_or(self.settings.priority, |heartbeat| heartbeat.priority);
        let summary = copy.map(|copy| CopySummary::new(voter, Some(copy), priority));
        let refusal = refusal.map(|reason| reason.to_string());
        self.report(
            EventKind::VoteAnswered { voter, candidate, refusal, copy: summary },
            epoch,
            "",
        );
    }

    /// The copies of this node and of all reachable peers, for the journal.
    pub(crate) fn copy_summaries(&self) -> Vec<CopySummary> {
        let own = CopySummary::new(self.settings.me, self.local.copy(), self.settings.priority);
        let others = self.peers.reachable(self.now());
        let others = others
            .map(|(node, _, heartbeat)| CopySummary::new(node, heartbeat.copy, heartbeat.priority));
        [own].into_iter().chain(others).collect()
    }

    /// Tracks the master's offset. When another Redis becomes the master, reports how many bytes of
    /// the previous master it lacks.
    pub(crate) fn report_lost_bytes(&mut self) {
        // A master that starts from a volume begins a new stream, which shows nothing of the old.
        if self.local.stored.is_some() && self.leadership().is_none() {
            self.event_log.last_master = None;
            return;
        }
        let Some(last) = self.role.last_leadership else { return };
        let reported = self.peers.heartbeat(last.leader, self.now()).and_then(|leader| leader.copy);
        let reported = reported.map(|copy| copy.info);
        let watched = self.watch.info().map(|(info, _)| info);
        let known = [self.local.info(), watched, reported].into_iter().flatten();
        let restores = self.term_of(last.master.run_id).unwrap_or_default().restores;
        for info in
            known.filter(|info| info.run_id == last.master.run_id && info.role == RedisRole::Master)
        {
            if let Some(bytes) = self.event_log.record_master_info(info, restores) {
                self.report(EventKind::BytesLost { bytes }, last.epoch, "");
            }
        }
    }

    /// Reports that this node has no leader, if that lasts unusually long.
    pub(crate) fn report_leaderless(&mut self) {
        let (now, since) = (self.now(), self.role.leader_lost_at);
        let is_starting = self.role.last_leadership.is_none();
        if self.leadership().is_none()
            && self.event_log.should_report_leaderless(since, is_starting, now)
        {
            let (since, reason) = (now.since(since), self.event_log.wait_reason.text.clone());
            self.report(EventKind::Leaderless { duration: since }, self.epochs.highest, reason);
        }
    }

    /// A remark on the Redis version of the chosen master, to append to an event: an older Redis
    /// may be unable to replicate from a newer one. Empty if all versions are the same.
    pub(crate) fn describe_version_risk(&self, chosen: NodeId) -> String {
        let own = self.local.copy().map(|copy| (self.settings.me, copy));
        let heartbeats = self.peers.heartbeats(self.now());
        let reported = heartbeats.filter_map(|(node, _, heartbeat)| Some((node, heartbeat.copy?)));
        let copies: Vec<_> = own.into_iter().chain(reported).collect();
        let version = |node| {
            let entry = copies.iter().find(|(other, _)| *other == node);
            entry.map(|(_, copy)| copy.info.version)
        };
        let Some(version) = version(chosen) else { return String::new() };
        let complete = copies.iter().filter(|(_, copy)| copy.is_complete());
        let mut others = complete.map(|(_, copy)| copy.info.version);
        match others.clone().min() {
            Some(oldest) if oldest < version => {
                format!("; Redis {oldest} may not be able to replicate from its {version}")
            }
            _ if others.any(|other| other > version) => {
                format!("; its Redis {version} is the oldest, from which all can replicate")
            }
            _ => String::new(),
        }
    }

    // --- Status ---

    /// A snapshot of the election on this node.
    pub fn status(&self) -> ElectionStatus {
        let now = self.now();
        let listed = self.addresses.listed().map(|(addr, address)| {
            (self.addresses.node_at(addr), (!address.fixed).then(|| now.since(address.added_at)))
        });
        let listed: BTreeMap<NodeId, Option<Duration>> = listed.collect();
        let peer = |(node, peer): (NodeId, &KnownPeer)| {
            let heartbeat = peer.heartbeat.as_ref()?;
            Some(PeerState {
                node,
                role: heartbeat.role,
                epoch: heartbeat.epoch,
                silent_for: now.since(peer.heard_at),
                copy: heartbeat.copy,
                priority: heartbeat.priority,
                reachable: self.peers.is_reachable(node, now),
                heard: self.peers.heard(node, now).is_some(),
                redis: heartbeat.redis.filter(|_| !heartbeat.witness),
                redis_responsive: heartbeat.redis_responsive,
                listed: listed.contains_key(&node),
                in_dns_for: listed.get(&node).copied().flatten(),
                witness: heartbeat.witness,
                stopping: heartbeat.stopping,
                version: (heartbeat.version != Version::default()).then_some(heartbeat.version),
                clock_ahead_ms: self
                    .clock
                    .skew_ms(heartbeat.wall_time, now.since(peer.heartbeat_at)),
                problems: heartbeat.problems,
                membership: heartbeat.membership.clone(),
                place: heartbeat.place.clone(),
            })
        };
        let (role, epoch, leadership) = self.role_summary();
        ElectionStatus {
            role,
            epoch,
            leadership,
            route: self.routing.route.clone(),
            copy: self.local.copy(),
            redis_responsive: self.local.responsive,
            peers: self.peers.iter().filter_map(peer).collect(),
            unheard_addresses: self.unheard_addresses(),
            stopping: self.shutdown.requested,
            wait_reason: self.event_log.wait_reason.clone(),
            master_offset: self.master_copy().map(|copy| copy.info.offset),
            master_responsive: leadership.is_some_and(|it| self.master_answers(&it.master)),
            min_replicas: match self.orders.min_replicas {
                Some((run_id, replicas)) if Some(run_id) == self.local.run_id() => replicas,
                _ => 0,
            },
            election_timestamp: self.role.leaderless_since,
            paused: self.pause.is_on(),
            handed_over: self.pause.is_handed_over(),
            pause_ends_at: self.pause.ends_at(),
            lease: self.lease_left().filter(|remaining| !remaining.is_zero()),
            members: self.membership_status(),
            sync: self.sync_status(),
            volume: self.volume_status(),
            activity: self.describe_activity(),
            witness: self.settings.witness,
            redis_unreachable: self.is_redis_unreachable(),
            is_usable: self.is_usable() && !self.is_unrecorded(),
            ranks_by_offset: !self.ranks_by_term(),
        }
    }

    /// The role, the epoch and the leadership, as [`Election::status`] shows them.
    pub fn role_summary(&self) -> (NodeRole, Epoch, Option<Leadership>) {
        let leadership = self.leadership();
        let epoch = leadership.map_or(self.epochs.highest, |leadership| leadership.epoch);
        (self.role.kind(), epoch, leadership)
    }

    /// A Redis that is busy with a script is heard, but sends no `INFO`.
    fn master_answers(&self, master: &Master) -> bool {
        if master.addr == self.settings.redis {
            return self.local.responsive;
        }
        self.watch.of_run(master.run_id).is_none_or(|watched| {
            let info_at = watched.info.map(|(_, at)| at);
            !watched.gone && watched.silent_since.is_none() && info_at == watched.heard_at
        })
    }

    fn unheard_addresses(&self) -> Vec<(NodeId, Duration)> {
        let is_known = |addr| self.peers.get(self.addresses.node_at(addr)).is_some();
        let unheard = self.addresses.listed().filter(|(addr, _)| !is_known(*addr));
        unheard.map(|(addr, address)| (addr, self.now().since(address.added_at))).collect()
    }

    /// A sentence for the status: the running switchover, why a stopping node has not exited, or
    /// the master of an acting leader. Empty if none applies.
    fn describe_activity(&self) -> String {
        match self.switchover() {
            Some(switchover) => format!(
                "the master moves to {}: {}",
                switchover.successor,
                switchover.describe_step()
            ),
            None if self.shutdown.requested && !self.shutdown.may_exit => {
                self.shutdown.blocked_reason.clone()
            }
            None => self.describe_acting_leader(),
        }
    }

    /// Names the master if this node is an acting leader, and is empty otherwise.
    fn describe_acting_leader(&self) -> String {
        match self.leadership() {
            Some(leadership) if self.is_acting_leader() => {
                format!("acting leader for {}", leadership.master.addr)
            }
            _ => String::new(),
        }
    }
}

impl EventLog {
    fn push(&mut self, event: Event) {
        if let EventKind::LeaderLost { cause } | EventKind::SteppedDown { cause, .. } = event.kind {
            self.cause = Some(cause);
        }
        self.events.push(event);
    }

    /// Notes what this node waits for. Returns whether that has changed.
    fn set_wait_reason(&mut self, reason: WaitReason) -> bool {
        let changed = self.wait_reason != reason;
        self.wait_reason = reason;
        changed
    }

    /// Whether this leadership's leader reported that the leadership was transferred to it.
    fn was_transferred(&self, leadership: &Leadership) -> bool {
        self.transfer_target == Some((leadership.leader, leadership.epoch))
    }

    /// Forgets why the last leader was lost, and when the lack of a leader was last reported.
    fn record_leader_found(&mut self) {
        (self.cause, self.leaderless_reported_at) = (None, None);
    }

    /// Records an `INFO` of the master. If the master has changed, returns how many bytes of the
    /// previous one it lacks. If `restores` has grown, a restore has replaced the data on purpose,
    /// and nothing counts as lost.
    fn record_master_info(&mut self, master: ReplicationInfo, restores: u16) -> Option<u64> {
        let before = self.last_master.filter(|(before, _)| before.run_id != master.run_id);
        if before.is_some() || self.last_master.is_none_or(|(it, _)| it.offset <= master.offset) {
            self.last_master = Some((master, restores));
        }
        let (before, previous_restores) = before?;
        let lost = if restores > previous_restores { 0 } else { lost_bytes(&before, &master) };
        self.split_brain_loss.take().unwrap_or(Some(lost))
    }

    /// Whether to report now that there has been no leader since `since`. The first report comes
    /// after a delay, which is longer at the start, and then one follows every minute.
    fn should_report_leaderless(&mut self, since: Time, is_starting: bool, now: Time) -> bool {
        let delay =
            if is_starting { LEADERLESS_REPORT_DELAY_AT_START } else { LEADERLESS_REPORT_DELAY };
        let due = self
            .leaderless_reported_at
            .map_or(since + delay, |reported| reported + LEADERLESS_REPORT_INTERVAL);
        if now >= due {
            self.leaderless_reported_at = Some(now);
        }
        now >= due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::INFO;
    use crate::{HexId, ReplId, WaitKind};

    fn master(run: u8, offset: u64, continues: Option<(ReplId, u64)>) -> ReplicationInfo {
        let (replid2, second_offset) = continues.unwrap_or_default();
        let replid = HexId([run; 20]);
        ReplicationInfo { run_id: replid, replid, replid2, second_offset, offset, ..INFO }
    }

    #[test]
    fn a_new_master_is_compared_with_the_last_report_of_the_old_one() {
        let mut log = EventLog::default();
        assert_eq!(log.record_master_info(master(1, 1_000, None), 0), None);
        assert_eq!(
            log.record_master_info(master(1, 900, None), 0),
            None,
            "an older offset is ignored"
        );
        let new = master(2, 905, Some((HexId([1; 20]), 901)));
        assert_eq!(log.record_master_info(new, 0), Some(100));
        assert_eq!(log.record_master_info(new, 0), None, "the loss is reported once");
        assert_eq!(
            log.record_master_info(master(3, 7, None), 1),
            Some(0),
            "a restore loses no bytes"
        );
    }

    #[test]
    fn the_split_brain_loss_replaces_the_estimate() {
        for loss in [Some(2_707), None] {
            let mut log = EventLog::default();
            log.record_master_info(master(1, 1_000, None), 0);
            log.split_brain_loss = Some(loss);
            assert_eq!(log.split_brain_loss.flatten(), loss);
            assert_eq!(log.record_master_info(master(2, 5, None), 0), loss);
            assert_eq!(
                log.record_master_info(master(3, 5, None), 0),
                Some(5),
                "the split brain loss is used only once"
            );
        }
    }

    #[test]
    fn a_wait_reason_is_new_only_once() {
        let mut log = EventLog::default();
        assert!(!log.set_wait_reason(WaitReason::default()));
        assert!(log.set_wait_reason(WaitKind::Dns.with_text("no answer")));
        assert!(!log.set_wait_reason(WaitKind::Dns.with_text("no answer")));
        assert_eq!(log.wait_reason.kind, WaitKind::Dns);
    }

    #[test]
    fn the_lack_of_a_leader_is_reported_after_a_while_and_every_minute() {
        let count_reports = |is_starting: bool, times: &[u64]| {
            let mut log = EventLog::default();
            let ms =
                |ms: &&u64| log.should_report_leaderless(Time(0), is_starting, Time(**ms * 1_000));
            times.iter().filter(ms).count()
        };
        assert_eq!(count_reports(true, &[0, 9_999]), 0, "a start takes a while");
        assert_eq!(count_reports(true, &[0, 10_000, 10_100, 69_999]), 1);
        assert_eq!(count_reports(true, &[0, 10_000, 70_000]), 2);
        assert_eq!(count_reports(false, &[0, 999]), 0, "an election is no reason to worry");
        assert_eq!(count_reports(false, &[0, 1_000, 1_100]), 1);
    }
}
