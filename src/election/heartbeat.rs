//! What this node sends to its peers: numbered frames, and the heartbeat with its whole state.
//!
//! A heartbeat goes out at every interval, and at once when the state changes or a peer asks for
//! one. So a lost frame needs no retransmission: the next heartbeat replaces it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use crate::compat::RankingVersion;
use crate::frame::{FollowedLeadership, Heartbeat, KnownLeader, LeaderSummary, StepDown, VotedFor};
use crate::role::Role;
use crate::timers::STEP_DOWN_GOSSIP_DURATION;
use crate::{
    Action, Election, Frame, Leadership, Message, NodeId, NodeProblems, NodeRole, Time, WallTime,
};

/// Limits each list of step-downs, leaders and summaries in a heartbeat.
const MAX_GOSSIP_ITEMS: usize = 32;

/// The numbering of this node's frames, and when the next heartbeat is due.
#[derive(Debug)]
pub(crate) struct HeartbeatTracker {
    /// The number of the newest frame.
    pub(crate) seq: u64,
    /// The last heartbeat, without the fields that change all the time.
    pub(crate) last_sent: Option<Heartbeat>,
    pub(crate) last_sent_at: Time,
    /// A heartbeat is sent at the end of this tick, even if nothing has changed.
    pub(crate) send_requested: bool,
    /// The number of the first frame after the start, or after the last long suspension.
    pub(crate) first_seq_since_wake: u64,

    problems: NodeProblems,
}

impl Election {
    /// Reports the problems of this node to the others with the next heartbeat. No decision depends
    /// on them.
    pub fn set_problems(&mut self, problems: NodeProblems) {
        self.heartbeats.problems = problems;
    }

    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let frame = self.build_frame(message);
        self.actions.push(Action::Send { to, frame });
    }

    /// Wraps a message in a frame with the next number.
    fn build_frame(&mut self, mut message: Message) -> Frame {
        message.extract_terms();
        let seq = self.heartbeats.allocate_seq();
        self.record_frame_sent(seq);
        Frame { node: self.settings.me, incarnation: self.settings.incarnation, seq, message }
    }

    /// Broadcasts a heartbeat if the interval has passed, the state has changed, or a peer has
    /// asked for one.
    pub(crate) fn send_heartbeat_if_due(&mut self) {
        let now = self.now();
        let heartbeat = self.build_heartbeat();
        let stable = without_volatile_fields(&heartbeat);
        if self.heartbeats.is_due(&stable, self.settings.heartbeat_interval, now)
            || self.should_announce_lease()
        {
            self.lease.announced = self.lease.expires_at;
            self.heartbeats.record_sent(stable, now);
            let frame = self.build_frame(Message::Heartbeat(Box::new(heartbeat)));
            self.actions.push(Action::Broadcast(frame));
        }
    }

    fn build_heartbeat(&self) -> Heartbeat {
        let now = self.now();
        let candidate = self.role.candidate();
        let leaderless = self.leadership().is_none();
        let (ranking, peers_ranking) = (self.newest_ranking(), self.peers_ranking());
        Heartbeat {
            epoch: self.epochs.highest,
            role: self.role.kind(),
            start_age_ms: now.since(self.clock.started_at).as_millis() as u64,
            stopping: self.shutdown.requested,
            wants_reply: candidate
                .map_or(self.wants_heartbeat_reply(now), |candidate| candidate.wants_reply),
            witness: self.settings.witness,
            priority: self.settings.priority,
            failed_promotion: self.should_avoid_promotion(),
            redis: (!self.settings.witness).then_some(self.settings.redis),
            copy: self.local.copy(),
            redis_responsive: self.local.responsive,
            following: self.followed_leadership(now),
            election_timestamp: candidate.map(|candidate| candidate.election_timestamp),
            voted_for: self.voted_for(),
            surviving_master: if leaderless && self.are_probes_done() {
                self.surviving_master()
            } else {
                None
            },
            step_downs: self.recent_step_downs(now),
            leaders: self.known_leaders(now),
            summaries: self.leader_summaries(now),
            heard_peers: self.peers.heard_peers(now),
            usable_peers: self.usable_peers(),
            pause: self.pause.newest,
            reach: u16::try_from(self.own_reach()).unwrap_or(u16::MAX),
            wall_time: self.clock.wall,
            version: self.settings.version,
            problems: self.heartbeats.problems,
            supports_terms: ranking > RankingVersion::ByOffset,
            peers_support_terms: peers_ranking > RankingVersion::ByOffset,
            term: None,
            master_term: self.master_term(),
            summary_terms: Vec::new(),
            membership: self.membership.clone(),
            abstains: self.abstains(),
            sync: self.sync_state(),
            place: self.settings.place.clone(),
            pause_left_ms: self.pause.left_ms(self.clock.boot),
            peer_timeout_ms: u32::try_from(self.settings.peer_timeout.as_millis())
                .unwrap_or(u32::MAX),
            handed_over: self.pause.is_handed_over(),
            ranking: ranking as u8,
            peers_ranking: peers_ranking as u8,
            summary_replid2s: Vec::new(),
            handover: Some(self.pause.handover.newest),
            last_write: self.sync.last_write,
            volume: self.volume_state(),
            backup_offer: Some(self.operations.backup_offer),
        }
    }

    /// The vote that binds this node: for another candidate, or for itself while it takes over
    /// after a transfer.
    fn voted_for(&self) -> Option<VotedFor> {
        let voted_for =
            self.role.vote.map(|vote| VotedFor { epoch: vote.epoch, candidate: vote.candidate });
        voted_for.or(self.transfer_vote())
    }

    /// Whether a node that is no candidate asks its peers for a reply. A starting node does, and so
    /// does a leader whose lease depends on the replies. Both ask only once per interval, or two
    /// nodes would keep replying to each other.
    fn wants_heartbeat_reply(&self, now: Time) -> bool {
        let first = self.heartbeats.seq < self.heartbeats.first_seq_since_wake;
        let is_due = self.heartbeats.is_silent_for(self.settings.heartbeat_interval, now);
        match &self.role.current {
            Role::Starting => first || is_due,
            Role::Leading(_) => is_due && self.needs_quorum(),
            Role::Candidate(_) | Role::Following(_) => false,
        }
    }

    fn followed_leadership(&self, now: Time) -> Option<FollowedLeadership> {
        let leadership = self.leadership()?;
        let heard_ago_ms = if leadership.leader == self.settings.me {
            Some(0)
        } else {
            let peer = self.peers.heard(leadership.leader, now);
            let same = peer.filter(|peer| peer.incarnation == leadership.incarnation);
            same.map(|peer| age_ms(now, peer.heard_at))
        };
        Some(FollowedLeadership { leadership, heard_ago_ms, lease_ms: self.lease_left_ms() })
    }

    /// This node if it leads, and the leaders that it hears directly. Leaders that only a peer
    /// hears are not passed on, or the report of a dead leader could circulate for ever.
    fn known_leaders(&self, now: Time) -> Vec<KnownLeader> {
        let known_leader =
            |leadership: Leadership, at| KnownLeader { leadership, age_ms: age_ms(now, at) };
        let own = self.role.leader().map(|leader| known_leader(leader.leadership, now));
        let heard = self.peers.all_heard(now).filter_map(|(node, peer)| {
            peer.own_leadership(node).map(|leadership| known_leader(leadership, peer.heartbeat_at))
        });
        own.into_iter().chain(heard).take(MAX_GOSSIP_ITEMS).collect()
    }

    /// The data summaries that leaders compare in a split brain: this node's own, and those of the
    /// leaders that it hears directly. Relaying them lets two leaders without a direct link resolve
    /// the split brain (rule 5).
    fn leader_summaries(&self, now: Time) -> Vec<LeaderSummary> {
        let own = self.role.leader().map_or(Vec::new(), |leader| leader.rivals.summaries.clone());
        let heard = self.peers.heartbeats(now).flat_map(|(node, _, heartbeat)| {
            heartbeat
                .summaries
                .iter()
                .filter(move |summary| summary.leadership.leader == node)
                .copied()
        });
        own.into_iter().chain(heard).take(MAX_GOSSIP_ITEMS).collect()
    }

    /// The step-downs to pass on. They are passed on for much less time than they are remembered,
    /// so that they do not circulate for ever.
    fn recent_step_downs(&self, now: Time) -> Vec<StepDown> {
        self.step_downs
            .recent(STEP_DOWN_GOSSIP_DURATION, now)
            .take(MAX_GOSSIP_ITEMS)
            .copied()
            .collect()
    }
}

impl HeartbeatTracker {
    pub(crate) fn new(now: Time) -> HeartbeatTracker {
        HeartbeatTracker {
            seq: 0,
            last_sent: None,
            last_sent_at: now,
            send_requested: true,
            first_seq_since_wake: 1,

            problems: NodeProblems::default(),
        }
    }

    fn allocate_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// The number that the next frame will have. A peer that confirms it has seen the current state
    /// of this node.
    pub(crate) fn next_seq(&self) -> u64 {
        self.seq + 1
    }

    /// Whether a heartbeat was requested, the interval has passed, or the state has changed.
    /// `stable` is the current heartbeat without the fields that change all the time.
    fn is_due(&self, stable: &Heartbeat, interval: Duration, now: Time) -> bool {
        self.send_requested
            || self.is_silent_for(interval, now)
            || self.last_sent.as_ref() != Some(stable)
    }

    /// Notes that a heartbeat was sent. `stable` is that heartbeat without its volatile fields.
    fn record_sent(&mut self, stable: Heartbeat, now: Time) {
        (self.last_sent, self.last_sent_at, self.send_requested) = (Some(stable), now, false);
    }

    /// Whether this node has sent no heartbeat for this long.
    pub(crate) fn is_silent_for(&self, duration: Duration, now: Time) -> bool {
        now.since(self.last_sent_at) >= duration
    }

    /// Notes the end of a long suspension. Replies to earlier frames are outdated from now on.
    pub(crate) fn wake(&mut self) {
        self.first_seq_since_wake = self.next_seq();
        self.send_requested = true;
    }
}

pub(crate) fn age_ms(now: Time, at: Time) -> u32 {
    u32::try_from(now.since(at).as_millis()).unwrap_or(u32::MAX)
}

/// The heartbeat without the fields that change all the time, such as offsets and ages. Only a
/// change in the rest is worth an immediate heartbeat.
fn without_volatile_fields(heartbeat: &Heartbeat) -> Heartbeat {
    let mut stable = heartbeat.clone();
    (stable.start_age_ms, stable.wall_time, stable.pause_left_ms) = (0, WallTime(0), None);
    // Problems are only displayed, so they can wait for the next interval.
    stable.problems = NodeProblems::default();
    stable.wants_reply &= stable.role != NodeRole::Leader;
    stable.heard_peers.iter_mut().for_each(|heard| heard.seq = 0);
    stable.leaders.iter_mut().for_each(|known_leader| known_leader.age_ms = 0);
    if let Some(following) = &mut stable.following {
        following.heard_ago_ms = following.heard_ago_ms.map(|_| 0);
        following.lease_ms = following.lease_ms.map(|_| 0);
    }
    if let Some(surviving) = &mut stable.surviving_master {
        (surviving.offset, surviving.dataset_bytes, surviving.keys) = (0, 0, 0);
    }
    if let Some(position) = stable.volume.as_mut().and_then(|volume| volume.announced.as_mut()) {
        position.offset = 0;
    }
    if let Some(copy) = &mut stable.copy {
        (copy.offset, copy.info.offset, copy.info.keys) = (0, 0, 0);
        (copy.info.dataset_bytes, copy.info.loaded_bytes) = (0, 0);
        copy.info.replicas = 0;
    }
    stable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_suspension_only_new_frames_count() {
        let mut tracker = HeartbeatTracker::new(Time(0));
        assert_eq!((tracker.first_seq_since_wake, tracker.next_seq()), (1, 1));
        tracker.allocate_seq();
        tracker.allocate_seq();
        tracker.wake();
        assert_eq!((tracker.first_seq_since_wake, tracker.seq), (3, 2));
    }
}
