//! What this node sends to its peers: numbered frames, and the heartbeat with its whole state.
//!
//! A heartbeat goes out at every interval, and at once when the state changes or a peer asks for
//! one. So a lost frame needs no retransmission: the next heartbeat replaces it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use crate::facts::Facts;
use crate::facts::clock::age_ms;
use crate::frame::{FollowedLeadership, Heartbeat, KnownLeader, LeaderSummary, TransferLeadership};
use crate::roles::role::Role;
use crate::rules::compat::RankingVersion;
use crate::rules::{Lease, compat, quorum, successor, surviving_master, volume};
use crate::timers::STEP_DOWN_GOSSIP_DURATION;
use crate::{
    Action, Election, Epoch, Frame, Leadership, Master, Message, NodeId, NodeProblems, NodeRole,
    Time, WallTime,
};

/// Limits each list of step-downs, leaders and summaries in a heartbeat.
const MAX_GOSSIP_ITEMS: usize = 32;

/// The numbering of this node's frames, and when the next heartbeat is due.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatTracker {
    seq: u64,
    /// The last heartbeat, without the fields that change all the time.
    last_sent: Option<Heartbeat>,
    last_sent_at: Time,
    send_requested: bool,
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

    /// Orders `successor` to lead with this master in this epoch, and returns that order. An acting
    /// leader may be its own successor, and then needs no message.
    pub(crate) fn send_transfer(
        &mut self,
        successor: NodeId,
        epoch: Epoch,
        master: Master,
    ) -> Option<TransferLeadership> {
        let (previous, lease_ms) = (self.facts.leadership()?, self.lease.left_ms(&self.facts));
        let transfer = TransferLeadership { epoch, previous, master, lease_ms };
        if successor != self.facts.settings.me {
            self.send(successor, Message::TransferLeadership(transfer));
        }
        Some(transfer)
    }

    /// Wraps a message in a frame with the next number.
    fn build_frame(&mut self, mut message: Message) -> Frame {
        message.extract_terms();
        self.heartbeats.seq += 1;
        let seq = self.heartbeats.seq;
        self.lease.record_frame_sent(&self.facts, seq);
        Frame {
            node: self.facts.settings.me,
            incarnation: self.facts.settings.incarnation,
            seq,
            message,
        }
    }

    /// Broadcasts a heartbeat if the interval has passed, the state has changed, or a peer has
    /// asked for one.
    pub(crate) fn send_heartbeat_if_due(&mut self) {
        let now = self.facts.now();
        let heartbeat = self.build_heartbeat();
        let stable = without_volatile_fields(&heartbeat);
        if self.heartbeats.is_due(&stable, self.facts.settings.heartbeat_interval, now)
            || self.lease.should_announce(&self.facts)
        {
            self.lease.record_announced();
            self.heartbeats.record_sent(stable, now);
            let frame = self.build_frame(Message::Heartbeat(Box::new(heartbeat)));
            self.actions.push(Action::Broadcast(frame));
        }
    }

    fn build_heartbeat(&self) -> Heartbeat {
        let facts = &self.facts;
        let now = facts.now();
        let candidate = self.role.candidate();
        // Step-downs are passed on for much less time than they are remembered, so that they do not
        // circulate for ever.
        let step_downs = facts.step_downs.recent(STEP_DOWN_GOSSIP_DURATION, now);
        let leaderless = facts.leadership().is_none();
        let (ranking, peers_ranking) =
            (compat::newest_ranking(facts), compat::peers_ranking(facts));
        Heartbeat {
            epoch: facts.epochs.highest(),
            role: facts.role.kind(),
            start_age_ms: facts.clock.uptime().as_millis() as u64,
            stopping: facts.role.is_stopping(),
            wants_reply: candidate
                .map_or(self.wants_heartbeat_reply(now), |candidate| candidate.wants_reply()),
            witness: facts.settings.witness,
            priority: facts.settings.priority,
            failed_promotion: successor::promotion_obstacle(facts, &self.sync).is_some(),
            redis: (!facts.settings.witness).then_some(facts.settings.redis),
            copy: facts.local.copy(),
            redis_responsive: facts.local.is_responsive(),
            following: followed_leadership(facts, &self.lease),
            election_timestamp: candidate.map(|_| facts.role.leaderless_since()),
            voted_for: self.voter.voted_for().or(self.role.transfer_vote(&self.facts)),
            surviving_master: if leaderless && self.role.are_probes_done(&self.facts) {
                surviving_master::find(facts, &self.sync)
            } else {
                None
            },
            step_downs: step_downs.take(MAX_GOSSIP_ITEMS).copied().collect(),
            leaders: known_leaders(facts),
            summaries: self.leader_summaries(),
            heard_peers: facts.peers.heard_peers(now),
            usable_peers: facts.usable_peers(),
            pause: self.pause.newest(),
            reach: u16::try_from(facts.own_reach()).unwrap_or(u16::MAX),
            wall_time: facts.clock.wall(),
            version: facts.settings.version,
            problems: self.heartbeats.problems,
            supports_terms: ranking > RankingVersion::ByOffset,
            peers_support_terms: peers_ranking > RankingVersion::ByOffset,
            term: None,
            master_term: facts.master_term(),
            summary_terms: Vec::new(),
            membership: facts.membership.clone(),
            abstains: quorum::abstains(facts),
            sync: self.sync.state(facts),
            place: facts.settings.place.clone(),
            pause_left_ms: self.pause.left_ms(facts.clock.boot()),
            peer_timeout_ms: u32::try_from(facts.settings.peer_timeout.as_millis())
                .unwrap_or(u32::MAX),
            handed_over: self.pause.is_taken_over(),
            ranking: ranking as u8,
            peers_ranking: peers_ranking as u8,
            summary_replid2s: Vec::new(),
            handover: Some(self.pause.takeover()),
            last_write: facts.last_write(),
            volume: volume::state(facts, &self.pause),
            data_set: facts.data_set_state(),
            counts_stored_copies: !facts.settings.waits_for_all_volumes,
            started_from: facts.started_from(),
            awaits_second_copy: facts.role.is_leader() && self.backoff.holds_clients(facts),
            history: self.history.get(),
            backup_offer: Some(self.operations.backup_offer()),
        }
    }

    /// Whether a node that is no candidate asks its peers for a reply. A starting node does, and so
    /// does a leader whose lease depends on the replies. Both ask only once per interval, or two
    /// nodes would keep replying to each other.
    fn wants_heartbeat_reply(&self, now: Time) -> bool {
        let first = self.facts.is_sent_before_wake(self.heartbeats.seq);
        let is_due = self.heartbeats.is_silent_for(self.facts.settings.heartbeat_interval, now);
        match self.role {
            Role::Starting => first || is_due,
            Role::Leading(_) => is_due && self.facts.needs_quorum(),
            Role::Candidate(_) | Role::Following => false,
        }
    }

    /// The data summaries that leaders compare in a split brain: this node's own, and those of the
    /// leaders that it hears directly. Relaying them lets two leaders without a direct link resolve
    /// the split brain (rule 5).
    fn leader_summaries(&self) -> Vec<LeaderSummary> {
        let own =
            self.role.leader().map_or(Vec::new(), |leader| leader.rivals.summaries().to_vec());
        let heard = self.facts.heartbeats().flat_map(|(node, _, heartbeat)| {
            heartbeat.summaries.iter().filter(move |it| it.leadership.leader == node).copied()
        });
        own.into_iter().chain(heard).take(MAX_GOSSIP_ITEMS).collect()
    }
}

fn followed_leadership(facts: &Facts, lease: &Lease) -> Option<FollowedLeadership> {
    let leadership = facts.leadership()?;
    let heard_ago_ms = if leadership.leader == facts.settings.me {
        Some(0)
    } else {
        let peer = facts.heard(leadership.leader);
        let same = peer.filter(|peer| peer.incarnation == leadership.incarnation);
        same.map(|peer| age_ms(facts.now(), peer.heard_at))
    };
    Some(FollowedLeadership { leadership, heard_ago_ms, lease_ms: lease.left_ms(facts) })
}

/// This node if it leads, and the leaders that it hears directly. Leaders that only a peer
/// hears are not passed on, or the report of a dead leader could circulate for ever.
fn known_leaders(facts: &Facts) -> Vec<KnownLeader> {
    let known_leader =
        |leadership: Leadership, at| KnownLeader { leadership, age_ms: age_ms(facts.now(), at) };
    let own = facts.role.own_leadership().map(|own| known_leader(own, facts.now()));
    let heard = facts.peers.all_heard(facts.now()).filter_map(|(node, peer)| {
        peer.own_leadership(node).map(|leadership| known_leader(leadership, peer.heartbeat_at))
    });
    own.into_iter().chain(heard).take(MAX_GOSSIP_ITEMS).collect()
}

impl HeartbeatTracker {
    pub(crate) fn new(now: Time) -> HeartbeatTracker {
        HeartbeatTracker { last_sent_at: now, send_requested: true, ..Default::default() }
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

    /// Sends a heartbeat at the end of this tick, even if nothing has changed.
    pub(crate) fn request(&mut self) {
        self.send_requested = true;
    }

    pub(crate) fn due_at(&self, interval: Duration) -> Time {
        self.last_sent_at + interval
    }

    pub(crate) fn last_sent(&self) -> Option<&Heartbeat> {
        self.last_sent.as_ref()
    }

    /// The number of the newest frame.
    pub(crate) fn seq(&self) -> u64 {
        self.seq
    }
}

/// The heartbeat without the fields that change all the time, such as offsets and ages. Only a
/// change in the rest is worth an immediate heartbeat.
fn without_volatile_fields(heartbeat: &Heartbeat) -> Heartbeat {
    let mut stable = heartbeat.clone();
    (stable.start_age_ms, stable.wall_time, stable.pause_left_ms) = (0, WallTime(0), None);
    // These are only displayed, so they can wait for the next interval.
    (stable.problems, stable.history) = (NodeProblems::default(), None);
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
