//! ELECTION 4, Frames: the state messages of this node, and when they are sent.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::frame::{
    FollowedLeadership, Frame, Heartbeat, KnownLeader, LeaderSummary, Message, StepDown, VotedFor,
};
use crate::io::Action;
use crate::state::CandidateState;
use crate::timing::{PROMOTION_FAILURE_RETENTION, STEP_DOWN_GOSSIP_DURATION};
use crate::trouble::NodeProblems;
use crate::types::{Leadership, NodeId, NodeRole, Time, WallTime};
use crate::{Election, Role};

/// Maximum number of items of one kind that are passed on.
const MAX_GOSSIP_ITEMS: usize = 32;

impl Election {
    /// Sends a state message if a heartbeat is due, something has changed, or a node has asked.
    pub(crate) fn send_heartbeat_if_due(&mut self) {
        let now = self.now();
        let heartbeat = self.build_heartbeat();
        let stable = without_volatile_fields(&heartbeat);
        if self.heartbeats.is_due(&stable, self.settings.heartbeat_interval, now)
            || self.should_announce_lease()
        {
            self.mark_lease_announced();
            self.heartbeats.record_sent(stable, now);
            let frame = self.build_frame(Message::Heartbeat(Box::new(heartbeat)));
            self.actions.push(Action::Broadcast(frame));
        }
    }

    /// Creates a frame of this node.
    pub(crate) fn build_frame(&mut self, mut message: Message) -> Frame {
        message.extract_terms();
        let seq = self.heartbeats.allocate_seq();
        self.record_frame_sent(seq);
        Frame { node: self.settings.me, incarnation: self.settings.incarnation, seq, message }
    }

    /// Sends a message to one node.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let frame = self.build_frame(message);
        self.actions.push(Action::Send { to, frame });
    }

    fn build_heartbeat(&self) -> Heartbeat {
        let now = self.now();
        let candidate = self.role.candidate();
        let leaderless = self.leadership().is_none();
        Heartbeat {
            epoch: self.epochs.highest(),
            role: self.role.kind(),
            start_age_ms: now.since(self.clock.started_at()).as_millis() as u64,
            stopping: self.shutdown.is_requested(),
            wants_reply: candidate
                .map_or(self.wants_heartbeat_reply(now), CandidateState::wants_reply),
            witness: self.settings.witness,
            priority: self.settings.priority,
            failed_promotion: self.should_avoid_promotion(),
            redis: (!self.settings.witness).then_some(self.settings.redis),
            copy: self.local.copy(),
            redis_responsive: self.local.is_responsive(),
            following: self.followed_leadership(now),
            election_timestamp: candidate.map(CandidateState::election_timestamp),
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
            pause: self.pause.newest(),
            reach: u16::try_from(self.own_reach()).unwrap_or(u16::MAX),
            wall_time: self.clock.wall(),
            version: self.settings.version,
            problems: self.heartbeats.problems(),
            supports_terms: !self.settings.ablation.no_terms,
            peers_support_terms: self.peers_support_terms(),
            term: None,
            master_term: self.master_term(),
            summary_terms: Vec::new(),
            membership: self.members.own().clone(),
            abstains: self.abstains(),
            sync: self.sync_state(),
            place: self.settings.place.clone(),
            pause_left_ms: self.pause.left_ms(self.clock.boot()),
            peer_timeout_ms: u32::try_from(self.settings.peer_timeout.as_millis())
                .unwrap_or(u32::MAX),
            handed_over: self.pause.is_handed_over(),
        }
    }

    /// The claim that is not to be disturbed: another's, or the own one that stands on an order.
    fn voted_for(&self) -> Option<VotedFor> {
        let voted_for =
            self.role.vote().map(|vote| VotedFor { epoch: vote.epoch, candidate: vote.candidate });
        voted_for.or(self.transfer_vote())
    }

    /// A node that has just started asks once, and with every heartbeat, to avoid a reply loop. So
    /// does a leader whose lease depends on the answers.
    fn wants_heartbeat_reply(&self, now: Time) -> bool {
        let first = self.heartbeats.seq() < self.heartbeats.first_seq_since_wake();
        let is_due = self.heartbeats.is_silent_for(self.settings.heartbeat_interval, now);
        match self.role.current() {
            Role::Starting => first || is_due,
            Role::Leading(_) => is_due && self.needs_quorum(),
            Role::Candidate(_) | Role::Following(_) => false,
        }
    }

    /// Whether this node recently failed to promote its Redis (2.6).
    pub(crate) fn promotion_failed_recently(&self) -> bool {
        self.orders.promotion_failed_within(PROMOTION_FAILURE_RETENTION, self.now())
    }

    /// Whether its Redis should be no master while there is another one.
    pub(crate) fn should_avoid_promotion(&self) -> bool {
        self.promotion_failed_recently() || self.is_redis_unreachable()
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

    /// Leaders heard directly; news of them goes one hop, so that it cannot outlive them.
    fn known_leaders(&self, now: Time) -> Vec<KnownLeader> {
        let known_leader =
            |leadership: Leadership, at| KnownLeader { leadership, age_ms: age_ms(now, at) };
        let own = self.role.leader().map(|leader| known_leader(leader.leadership, now));
        let heard = self.peers.all_heard(now).filter_map(|(node, peer)| {
            peer.own_leadership(node).map(|leadership| known_leader(leadership, peer.heartbeat_at))
        });
        own.into_iter().chain(heard).take(MAX_GOSSIP_ITEMS).collect()
    }

    /// The facts of this leader and of leaders that are heard directly, which are passed on once
    /// (5).
    fn leader_summaries(&self, now: Time) -> Vec<LeaderSummary> {
        let own =
            self.role.leader().map_or(Vec::new(), |leader| leader.rivals.summaries().to_vec());
        let heard = self.peers.heartbeats(now).flat_map(|(node, _, heartbeat)| {
            heartbeat
                .summaries
                .iter()
                .filter(move |summary| summary.leadership.leader == node)
                .copied()
        });
        own.into_iter().chain(heard).take(MAX_GOSSIP_ITEMS).collect()
    }

    /// Resignations are passed on for a short time and remembered for a long one, so that they
    /// disappear eventually.
    fn recent_step_downs(&self, now: Time) -> Vec<StepDown> {
        self.step_downs
            .recent(STEP_DOWN_GOSSIP_DURATION, now)
            .take(MAX_GOSSIP_ITEMS)
            .copied()
            .collect()
    }

    /// Remembers that a leadership ended.
    pub(crate) fn record_step_down(&mut self, step_down: StepDown, now: Time) {
        // 4.5: the node that received the vote has led and stepped down.
        let fulfilled = self.role.vote().is_some_and(|vote| {
            vote.candidate == step_down.leader && vote.epoch <= step_down.epoch
        });
        if fulfilled {
            self.role.clear_vote();
        }
        self.step_downs.record(step_down, now);
    }
}

/// Milliseconds from `at` to `now`.
pub(crate) fn age_ms(now: Time, at: Time) -> u32 {
    u32::try_from(now.since(at).as_millis()).unwrap_or(u32::MAX)
}

/// A state without what changes all the time: only a change of the rest is news.
fn without_volatile_fields(heartbeat: &Heartbeat) -> Heartbeat {
    let mut stable = heartbeat.clone();
    (stable.start_age_ms, stable.wall_time, stable.pause_left_ms) = (0, WallTime(0), None);
    // What is only for people waits for the next heartbeat.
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
    if let Some(copy) = &mut stable.copy {
        (copy.offset, copy.info.offset, copy.info.keys) = (0, 0, 0);
        (copy.info.dataset_bytes, copy.info.loaded_bytes) = (0, 0);
        copy.info.replicas = 0;
    }
    stable
}
