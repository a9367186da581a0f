//! What people see of the election: the events for the journal, the status, and the answers to
//! requests. Nothing is decided here.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::facts::Facts;
use crate::facts::peers::KnownPeer;
use crate::frame::VoteRefusalReason;
use crate::journal_events::{CopySummary, Event, EventKind, NewLeader, Phase};
use crate::operations::switchover::Switchover;
use crate::rules::MoveReason::NoSidecar;
use crate::rules::{StayReason, cold_start, compat, min_replicas, quorum, stored_copy, volume};
use crate::timers::{
    LEADERLESS_REPORT_DELAY, LEADERLESS_REPORT_DELAY_AT_START, LEADERLESS_REPORT_INTERVAL,
};
use crate::{
    Action, AdminResult, Cause, DataCopy, Election, ElectionStatus, Epoch, Leadership, NodeId,
    NodeRole, PeerState, RedisRole, ReplicationInfo, Time, Version, VolumeStatus, WaitReason,
    lost_bytes,
};

/// The events that the driver has not taken yet, and the facts that later events need.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    events: Vec<Event>,
    /// Why the last leadership ended, until there is a leader again.
    cause: Option<Cause>,
    wait_reason: WaitReason,
    /// The newest `INFO` of the last master, and how often a restore or an import had replaced its
    /// data.
    last_master: Option<(ReplicationInfo, u16)>,
    /// The bytes that this node lost in a split brain, until the next master is known. `Some(None)`
    /// if it lost an unknown amount.
    split_brain_loss: Option<Option<u64>>,
    /// Why the stored copy that this node is promoting has won.
    win_reason: Option<String>,
    /// When the lack of a leader was last reported.
    leaderless_reported_at: Option<Time>,
    /// The last peer that reported a transfer of the leadership to itself, and the new epoch.
    transfer_target: Option<(NodeId, Epoch)>,
}

impl Election {
    // --- Events ---

    /// The events since the last call, oldest first. To be called after [`Election::handle`].
    pub fn take_events(&mut self) -> Vec<Event> {
        mem::take(&mut self.event_log.events)
    }

    pub(crate) fn report(&mut self, kind: EventKind, epoch: Epoch, reason: impl Into<String>) {
        let at = self.facts.clock.wall();
        self.event_log.push(Event { at, epoch, kind, reason: reason.into() });
    }

    /// Reports an event of the highest known epoch.
    pub(crate) fn report_now(&mut self, kind: EventKind, reason: impl Into<String>) {
        self.report(kind, self.facts.epochs.highest(), reason);
    }

    pub(crate) fn report_phase(&mut self, phase: Phase) {
        self.report_now(EventKind::Phase(phase), "");
    }

    /// Reports what this node waits for, unless that has not changed.
    pub(crate) fn report_wait_reason(&mut self, reason: WaitReason) {
        let text = reason.text.clone();
        if self.event_log.set_wait_reason(reason) && !text.is_empty() {
            let is_waiting = self.facts.leadership().is_none() && !self.facts.role.is_stopping();
            let kind = if is_waiting { EventKind::Waiting } else { EventKind::Warning };
            self.report_now(kind, text);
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
        let previous_master = self.facts.role.last_master();
        let cause = cause.or(self.event_log.cause);
        let planned = match self.role.candidate().and_then(|candidate| candidate.successor()) {
            Some(successor) => successor == leadership.leader,
            None if leadership.leader == self.facts.settings.me => cause == Some(Cause::Planned),
            // This node may have missed the request to hold its clients, and then knows of the
            // switchover only from the successor's heartbeat.
            None => self.event_log.transfer_target == Some((leadership.leader, leadership.epoch)),
        };
        let cause = match cause {
            Some(Cause::Unfit) => Cause::Unfit,
            // A follower only saw the leader step down, but the cause was the switchover.
            _ if planned => Cause::Planned,
            Some(cause) => cause,
            None if previous_master.is_some() => Cause::Suspended,
            None => Cause::Started,
        };
        let waited = self.facts.elapsed(self.facts.role.leader_lost_at());
        let duration = if self.facts.leadership().is_some() { Duration::ZERO } else { waited };
        let leader = NewLeader { leadership, previous_master, planned, cause, duration };
        self.report(kind(leader), leadership.epoch, reason);
        (self.event_log.cause, self.event_log.leaderless_reported_at) = (None, None);
    }

    /// Reports a vote with the voter's copy, or its refusal.
    pub(crate) fn report_vote_answer(
        &mut self,
        voter: NodeId,
        candidate: NodeId,
        epoch: Epoch,
        answer: Result<Option<DataCopy>, VoteRefusalReason>,
    ) {
        let heartbeat = self.facts.heartbeat(voter);
        let priority = heartbeat.map_or(self.facts.settings.priority, |it| it.priority);
        let copy = answer.ok().flatten().map(|copy| CopySummary::new(voter, Some(copy), priority));
        let refusal = answer.err().map(|reason| reason.to_string());
        self.report(EventKind::VoteAnswered { voter, candidate, refusal, copy }, epoch, "");
    }

    /// Tracks the master's offset. When another Redis becomes the master, reports how many bytes of
    /// the previous master it lacks.
    pub(crate) fn report_lost_bytes(&mut self) {
        // A master that starts from a volume begins a new stream, which shows nothing of the old.
        if self.facts.local.is_stored() && self.facts.leadership().is_none() {
            self.event_log.last_master = None;
            return;
        }
        let Some(last) = self.facts.role.last_leadership() else { return };
        let reported = self.facts.peer_copy(last.leader);
        let reported = reported.map(|copy| copy.info);
        let watched = self.facts.watch.info().map(|(info, _)| info);
        let known = [self.facts.local.info(), watched, reported].into_iter().flatten();
        let data_version = self.facts.term_of(&last.master).unwrap_or_default().data_version;
        for info in
            known.filter(|info| info.run_id == last.master.run_id && info.role == RedisRole::Master)
        {
            if let Some(bytes) = self.event_log.record_master_info(info, data_version) {
                self.report(EventKind::BytesLost { bytes }, last.epoch, "");
            }
        }
    }

    /// Reports that this node has no leader, if that lasts unusually long.
    pub(crate) fn report_leaderless(&mut self) {
        let (now, since) = (self.facts.now(), self.facts.role.leader_lost_at());
        let is_starting = self.facts.role.last_leadership().is_none();
        if self.facts.leadership().is_none()
            && self.event_log.should_report_leaderless(since, is_starting, now)
        {
            let (since, reason) = (now.since(since), self.event_log.wait_reason.text.clone());
            self.report_now(EventKind::Leaderless { duration: since }, reason);
        }
    }

    /// Answers the request that came with this token.
    pub(crate) fn respond(&mut self, token: u64, result: AdminResult, message: impl Into<String>) {
        self.actions.push(Action::AdminResponse { token, result, message: message.into() });
    }

    // --- Status ---

    /// A snapshot of the election on this node.
    pub fn status(&self) -> ElectionStatus {
        let facts = &self.facts;
        let now = facts.now();
        let listed = facts.addresses.listed().map(|(addr, address)| {
            let in_dns_for = (!address.is_fixed()).then(|| now.since(address.added_at()));
            (facts.addresses.node_at(addr), in_dns_for)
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
                reachable: facts.is_reachable(node),
                heard: facts.heard(node).is_some(),
                redis: heartbeat.redis.filter(|_| !heartbeat.witness),
                redis_responsive: heartbeat.redis_responsive,
                unrecorded: !heartbeat.is_recorded(),
                copy_counts: heartbeat.sync.copy.counts(),
                listed: listed.contains_key(&node),
                in_dns_for: listed.get(&node).copied().flatten(),
                witness: heartbeat.witness,
                stopping: heartbeat.stopping,
                version: (heartbeat.version != Version::default()).then_some(heartbeat.version),
                clock_ahead_ms: facts
                    .clock
                    .skew_ms(heartbeat.wall_time, now.since(peer.heartbeat_at)),
                problems: heartbeat.problems,
                membership: heartbeat.membership.clone(),
                place: heartbeat.place.clone(),
            })
        };
        let (role, epoch, leadership) = self.role_summary();
        ElectionStatus {
            me: facts.settings.me,
            quorum: facts.settings.quorum,
            role,
            epoch,
            leadership,
            route: self.routing.route().clone(),
            copy: facts.local.copy(),
            redis_responsive: facts.local.is_responsive(),
            peers: facts.peers.iter().filter_map(peer).collect(),
            unheard_addresses: unheard_addresses(facts),
            cut_link: find_cut_link(facts),
            conflict: stored_copy::conflicting_data_sets(facts, &self.sync),
            stopping: facts.role.is_stopping(),
            wait_reason: self.event_log.wait_reason.clone(),
            master_offset: facts.master_copy().map(|copy| copy.info.offset),
            master_responsive: leadership.is_some_and(|it| facts.master_answers(&it.master)),
            min_replicas: self.min_replicas.on_local_redis(facts),
            lowest_min_replicas: min_replicas::lowest_at_master(facts),
            master_replicas: facts.watch.info().map(|(info, _)| info.replicas),
            master_demoted: facts.watch.info().is_some_and(|(it, _)| it.role != RedisRole::Master),
            election_timestamp: facts.role.leaderless_since(),
            paused: self.pause.is_on(),
            taken_over: self.pause.is_taken_over(),
            awaits_takeover_records: volume::awaits_takeover_records(
                facts,
                &self.sync,
                &self.pause,
            ),
            pause_ends_at: self.pause.ends_at(),
            lease: self.lease.left(facts).filter(|remaining| !remaining.is_zero()),
            members: quorum::membership_status(facts),
            sync: self.sync.status(facts),
            volume: self.volume_status(),
            activity: self.describe_activity(),
            witness: facts.settings.witness,
            redis_unreachable: facts.is_redis_unreachable(),
            is_usable: facts.is_usable() && !volume::is_unrecorded(facts, &self.pause),
            history: self.history.get(),
            failover_delay: self.backoff.delay(facts),
            ranks_by_offset: !compat::ranks_by_term(facts),
        }
    }

    /// The role, the epoch and the leadership, as [`Election::status`] shows them.
    pub fn role_summary(&self) -> (NodeRole, Epoch, Option<Leadership>) {
        let leadership = self.facts.leadership();
        let epoch = leadership.map_or(self.facts.epochs.highest(), |leadership| leadership.epoch);
        (self.facts.role.kind(), epoch, leadership)
    }

    /// A sentence for the status: the running switchover, why a stopping node has not exited, or
    /// the master of an acting leader. Empty if none applies.
    fn describe_activity(&self) -> String {
        let blocked = self.shutdown.stay_reason();
        let acting =
            self.role.leader().filter(|it| it.must_move(&NoSidecar)).and(self.facts.master());
        let acting = acting.map(|master| format!("acting leader for {}", master.addr));
        self.role
            .switchover()
            .map(Switchover::describe)
            .or(blocked.map(StayReason::describe))
            .or(acting)
            .unwrap_or_default()
    }

    fn volume_status(&self) -> Option<VolumeStatus> {
        let (facts, sync, pause) = (&self.facts, &self.sync, &self.pause);
        if !facts.settings.persistence {
            return None;
        }
        let missing = match facts.leadership() {
            None => cold_start::missing_members(facts, sync, |_| true),
            Some(_) => Vec::new(),
        };
        Some(VolumeStatus {
            record: facts.volume.record().cloned(),
            recorded: volume::is_recorded(facts, pause),
            awaits_rescue: self.rescue.awaits_rescue(facts, sync, pause),
            outdated_record: volume::node_with_outdated_record(facts),
            starts_in: missing
                .first()
                .and_then(|_| cold_start::time_to_start(facts, sync, |_| true)),
            missing,
        })
    }
}

/// The copies of this node and of all reachable peers, for the journal.
pub(crate) fn copy_summaries(facts: &Facts) -> Vec<CopySummary> {
    let own = CopySummary::new(facts.settings.me, facts.local.copy(), facts.settings.priority);
    let others = facts.reachable();
    let others = others
        .map(|(node, _, heartbeat)| CopySummary::new(node, heartbeat.copy, heartbeat.priority));
    [own].into_iter().chain(others).collect()
}

/// A remark on the Redis version of the chosen master, to append to an event: an older Redis
/// may be unable to replicate from a newer one. Empty if all versions are the same.
pub(crate) fn describe_version_risk(facts: &Facts, chosen: NodeId) -> String {
    let copies: Vec<_> = facts.copies_by_node().collect();
    let Some((_, copy)) = copies.iter().find(|(node, _)| *node == chosen) else {
        return String::new();
    };
    let version = copy.info.version;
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

fn unheard_addresses(facts: &Facts) -> Vec<(NodeId, Duration)> {
    let is_known = |addr| facts.peers.get(facts.addresses.node_at(addr)).is_some();
    let unheard = facts.addresses.listed().filter(|(addr, _)| !is_known(*addr));
    unheard.map(|(addr, address)| (addr, facts.elapsed(address.added_at()))).collect()
}

/// A node that has just started gets `--peer-timeout` to meet the others.
fn find_cut_link(facts: &Facts) -> Option<[NodeId; 2]> {
    let is_established =
        |peer: &KnownPeer| facts.elapsed(peer.first_heard_at) >= facts.settings.peer_timeout;
    let peers = || facts.reachable().filter(|(_, peer, it)| is_established(peer) && !it.stopping);
    let nodes: Vec<NodeId> = peers().map(|(node, ..)| node).collect();
    peers().find_map(|(by, _, heartbeat)| {
        let heard: BTreeSet<NodeId> = heartbeat.heard_peers.iter().map(|it| it.node).collect();
        let unheard = nodes.iter().find(|node| **node != by && !heard.contains(node))?;
        Some([by.min(*unheard), by.max(*unheard)])
    })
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

    /// Records an `INFO` of the master. If the master has changed, returns how many bytes of the
    /// previous one it lacks. If `restores` has grown, a restore has replaced the data on purpose,
    /// and nothing counts as lost.
    fn record_master_info(&mut self, master: ReplicationInfo, data_version: u16) -> Option<u64> {
        let before = self.last_master.filter(|(before, _)| before.run_id != master.run_id);
        if before.is_some() || self.last_master.is_none_or(|(it, _)| it.offset <= master.offset) {
            self.last_master = Some((master, data_version));
        }
        let (before, previous_data_version) = before?;
        let lost =
            if data_version > previous_data_version { 0 } else { lost_bytes(&before, &master) };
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

    pub(crate) fn end_wait(&mut self) {
        self.wait_reason = WaitReason::default();
    }

    pub(crate) fn record_planned_change(&mut self) {
        self.cause = Some(Cause::Planned);
    }

    pub(crate) fn record_transfer(&mut self, to: NodeId, epoch: Epoch) {
        self.transfer_target = Some((to, epoch));
    }

    pub(crate) fn record_split_brain_loss(&mut self, bytes: Option<u64>) {
        self.split_brain_loss = Some(bytes);
    }

    pub(crate) fn split_brain_loss(&self) -> Option<u64> {
        self.split_brain_loss.flatten()
    }

    pub(crate) fn record_win_reason(&mut self, reason: Option<String>) {
        self.win_reason = reason;
    }

    pub(crate) fn take_win_reason(&mut self) -> Option<String> {
        self.win_reason.take()
    }

    /// What this node waits for, as it was last reported.
    pub(crate) fn wait_reason(&self) -> &WaitReason {
        &self.wait_reason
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
