//! Checks of elections, and of what nodes report about them.

use hive_election::journal_events::{Event, EventKind, NewLeader};
use hive_election::{Cause, Epoch, Frame, Message, NodeId, NodeRole, RunId};

use super::{Announcement, STABLE_PERIOD, SentTransfer, SentVote};
use crate::fault_model::Boundary;
use crate::sidecar::ObservedState;
use crate::world::{Micros, World, host_name};

/// How long a leader may take to notice that its Redis is no longer its master (INV-32).
const MAX_DETECTION_TIME: Micros = STABLE_PERIOD;

impl World {
    /// Records the role and leadership of a node after a turn, and checks a new announcement.
    pub(crate) fn observe_election(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let (role, epoch, leadership) = sidecar.election.role_summary();
        let observed = ObservedState { role, epoch, leadership };
        if observed == sidecar.observed {
            return;
        }
        let (before, generation) =
            (std::mem::replace(&mut sidecar.observed, observed), sidecar.generation);
        self.log(host, || match observed.leadership {
            None => format!("is {:?} [{}], no leader", observed.role, observed.epoch),
            Some(leadership) => format!(
                "is {:?} [{}] under {} [{}], master {}",
                observed.role,
                observed.epoch,
                leadership.leader,
                leadership.epoch,
                leadership.master.addr
            ),
        });
        let Some(leadership) = observed.leadership.filter(|_| observed.role == NodeRole::Leader)
        else {
            return;
        };
        let same_epoch = before.role == NodeRole::Leader
            && before.leadership.is_some_and(|old| old.epoch == leadership.epoch);
        let same_master =
            before.leadership.map(|old| old.master.run_id) == Some(leadership.master.run_id);
        if same_epoch && same_master {
            return;
        }
        self.invariants.leaderships_started +=
            usize::from(before.role != NodeRole::Leader || !same_master);
        self.check_announcement(host, generation, leadership.epoch, leadership.master.run_id);
    }

    /// INV-21: two nodes never lead the same epoch, and no node announces two masters in one epoch.
    fn check_announcement(&mut self, host: usize, generation: u32, epoch: Epoch, run: RunId) {
        let other = self.invariants.announcements.iter().rev().find(|entry| {
            let same = (entry.host, entry.generation) == (host, generation);
            let sidecar = self.hosts[entry.host].sidecar.as_ref();
            let has_ended = sidecar.is_none_or(|it| it.generation != entry.generation);
            let knows_other = || {
                let peers = self.running_sidecar(host).election.status().peers;
                self.config.quorum > 1 || peers.iter().any(|it| it.node == self.node_id(entry.host))
            };
            let is_unknown = || {
                self.excuses(Boundary::FailedProcess, has_ended || !self.is_awake(entry.host))
                    || self.excuses_ignorance(entry.host, host)
                    || self.excuses(Boundary::Partition, entry.run_id == run && !knows_other())
            };
            entry.epoch == epoch && if same { entry.run_id != run } else { !is_unknown() }
        });
        if let Some(other) = other.copied() {
            let host_name = host_name(other.host);
            self.record_violation("INV-21", host, || {
                format!("epoch {epoch} was already led by {host_name}")
            });
        }
        self.invariants.announcements.push(Announcement {
            epoch,
            host,
            generation,
            at: self.now,
            run_id: run,
        });
    }

    /// INV-22: the epoch in the heartbeats of a sidecar never falls.
    pub(crate) fn check_heartbeat(&mut self, host: usize, frame: &Frame) {
        let Some(heartbeat) = frame.heartbeat() else { return };
        self.check_ranks(host, heartbeat);
        let stream = heartbeat.following.map(|it| it.leadership.master.replid);
        self.invariants.master_terms.extend(stream.zip(heartbeat.master_term));
        let epoch = heartbeat.epoch;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = std::mem::replace(&mut sidecar.heartbeat_epoch, epoch);
        sidecar.heartbeat_seq = frame.seq;
        if epoch < before {
            self.record_violation("INV-22", host, || format!("epoch {before} -> {epoch}"));
        }
    }

    /// INV-36: a sidecar votes for only one candidate in an epoch.
    pub(crate) fn check_vote(&mut self, host: usize, to: NodeId, frame: &Frame) {
        self.record_reported_rank(host, &frame.message);
        let Message::Vote(vote) = &frame.message else { return };
        let Some(generation) = self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.generation)
        else {
            return;
        };
        let epoch = vote.epoch;
        let twice = self.invariants.votes.iter().any(|sent| {
            (sent.host, sent.generation, sent.epoch) == (host, generation, epoch)
                && sent.candidate != to
        });
        if twice {
            self.record_violation("INV-36", host, || format!("voted twice in epoch {epoch}"));
        }
        self.invariants.votes.push(SentVote { host, generation, epoch, candidate: to });
    }

    /// Counts vote requests and confirmations, and records leadership transfers.
    pub(crate) fn record_sent_frame(&mut self, to: NodeId, frame: &Frame) {
        self.invariants.vote_requests +=
            u64::from(matches!(frame.message, Message::VoteRequest(_)));
        self.invariants.confirmations += u64::from(matches!(frame.message, Message::MarkerAck(_)));
        let Message::TransferLeadership(transfer) = &frame.message else { return };
        let Some(to) = self.host_at(to.ip) else { return };
        let from = transfer.previous.master.run_id;
        self.invariants.transfers.push(SentTransfer {
            epoch: transfer.epoch,
            to,
            sent_at: self.now,
            old_master: from,
            new_master: transfer.master.run_id,
        });
    }

    /// INV-32: a leader soon notices that its own Redis has restarted or was demoted.
    pub(super) fn check_leader(&mut self, host: usize) {
        let machine = &self.hosts[host];
        let addr = self.redis_addr(host);
        let invalid = machine.sidecar.as_ref().is_some_and(|sidecar| {
            let leadership =
                sidecar.observed.leadership.filter(|_| sidecar.observed.role == NodeRole::Leader);
            let redis = &machine.redis;
            !sidecar.frozen
                && leadership.is_some_and(|leadership| {
                    leadership.master.addr == addr
                        && (!redis.is_master() || redis.run_id != leadership.master.run_id)
                })
                && !self.excuses(Boundary::FailedProcess, redis.frozen || redis.is_busy(self.now))
        });
        let since = &mut self.hosts[host].false_leader_since;
        if !invalid {
            *since = None;
        } else if self.now - *since.get_or_insert(self.now) > MAX_DETECTION_TIME {
            self.record_violation("INV-32", host, || {
                "leads with a Redis that is not its master".into()
            });
        }
    }

    /// Logs the events that an election reports, and records what checks and tests need of them.
    pub(crate) fn record_events(&mut self, host: usize, events: Vec<Event>) {
        self.trace.record(self.now, host, &events);
        for Event { epoch, kind, reason, .. } in events {
            self.log(host, || format!("[{epoch}] {kind:?}: {reason}"));
            if let EventKind::BecameLeader(new)
            | EventKind::EpochRenewed(new)
            | EventKind::FollowedLeader(new) = &kind
            {
                self.check_new_leader(host, new);
                self.invariants
                    .master_changes
                    .extend(new.master_changed().then_some((host, new.planned)));
            }
            let data = self.data(host);
            let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
            if let EventKind::SteppedDown { handed_to, .. } = kind {
                sidecar.handed_to = handed_to;
                sidecar.step_down_reason.clone_from(&reason);
            }
            match kind {
                EventKind::SteppedDown {
                    cause: Cause::SplitBrain | Cause::BetterReach,
                    lost_bytes,
                    ..
                } => {
                    sidecar.reported_lost_bytes = lost_bytes;
                    self.allow_discarding(host, Boundary::UnconfirmedWrites);
                    self.invariants.discarded.push(data);
                }
                EventKind::SwitchoverStep => sidecar.switchover_steps.push(reason),
                EventKind::BytesLost { bytes } => sidecar.reported_lost_bytes = Some(bytes),
                _ => {}
            }
        }
    }

    /// INV-49: when a node reports a new leadership, the report must name the master of the node's
    /// previous report as the previous master, and must give a cause for the change.
    fn check_new_leader(&mut self, host: usize, new: &NewLeader) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let last =
            sidecar.reported_leadership.replace(new.leadership).map(|last| last.master.run_id);
        let before = new.previous_master.map(|before| before.run_id);
        if before != last || (before.is_some() && new.cause == Cause::Started) {
            self.record_violation("INV-49", host, || format!("after {last:?} it reports {new:?}"));
        }
    }

    /// INV-49: the master that a node uses must be the one that it last reported in an event.
    pub(crate) fn check_master_reported(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let runs = [sidecar.observed.leadership, sidecar.reported_leadership]
            .map(|leadership| leadership.map(|leadership| leadership.master.run_id));
        if runs[0].is_some() && runs[0] != runs[1] {
            self.record_violation("INV-49", host, || {
                format!("its master and the reported one differ: {runs:?}")
            });
        }
    }
}
