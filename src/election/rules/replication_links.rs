//! Replication links that are connected, but do not do their work (ELECTION 2.3, 2.8).
//!
//! Redis ends a silent link only after `repl-timeout`, and never one that merely cannot confirm
//! writes. With `--sync-replicas`, clients would wait for that long.
//!
//! Invariant: a link counts as faulty only after the same fault has lasted for its timeout.

use alloc::vec::Vec;

use crate::facts::Facts;
use crate::rules::{PauseState, SyncReplicas};
use crate::timers::{CONFIRM_TIMEOUT, TRANSFER_STALL_TIMEOUT};
use crate::{Leadership, NodeId, RedisState, ReplicationFault, Time};

/// How often [`TRANSFER_STALL_TIMEOUT`] is doubled at most. By then `repl-timeout` is shorter.
const MAX_STALL_DOUBLINGS: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct ReplicationLinks {
    /// What keeps the local replica from confirming writes, and since when.
    obstacle: Option<(Obstacle, Time)>,
    /// On the leader, while a replica waits for its copy.
    transfers: Option<Transfers>,
}

/// Why a replica cannot confirm writes although its link is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    OtherStream,
    /// The master is ahead of this offset. It is an obstacle only if the offset stays.
    StandsAt(u64),
    Markers,
    Metadata,
    Record,
}

impl Obstacle {
    fn describe(self) -> &'static str {
        match self {
            Obstacle::OtherStream => "its master has another replication id",
            Obstacle::StandsAt(_) => "its replication link delivers nothing",
            Obstacle::Markers => "its Redis refuses the subscription to markers",
            Obstacle::Metadata => "its Redis does not store the term",
            Obstacle::Record => "its volume does not record it",
        }
    }
}

/// The progress of all full syncs from the local master together.
#[derive(Clone, Copy, Debug)]
struct Transfers {
    bytes: u64,
    progress_at: Time,
    /// How often the leader has ended them, and when it last did.
    restarts: u32,
    restarted_at: Time,
}

impl ReplicationLinks {
    // --- A replica that cannot confirm ---

    /// Updates what keeps the local replica from confirming writes, and names it if it has lasted.
    pub(crate) fn track_obstacle(
        &mut self,
        facts: &Facts,
        sync: &SyncReplicas,
    ) -> Option<&'static str> {
        let (now, before) = (facts.now(), self.obstacle);
        self.obstacle = self
            .find_confirm_obstacle(facts, sync)
            .map(|found| before.filter(|(known, _)| *known == found).unwrap_or((found, now)));
        self.lasting_obstacle(facts).map(Obstacle::describe)
    }

    /// A lost copy and a member that not all nodes list are no obstacles: both must be in sync
    /// before they may confirm again.
    fn find_confirm_obstacle(&self, facts: &Facts, sync: &SyncReplicas) -> Option<Obstacle> {
        let master = facts.leadership()?.master;
        let own = facts.local.responsive_copy().filter(|copy| copy.is_attached_to(&master))?.info;
        // A new link cannot help while the master does not answer this node.
        let watched = facts.watch.of_run(master.run_id).filter(|it| it.answers());
        let theirs = watched.and_then(|it| it.info).map(|(info, _)| info);
        // In another stream a replica can be neither recorded nor a successor, in any mode.
        if theirs.is_some_and(|theirs| theirs.replid != own.replid) {
            return Some(Obstacle::OtherStream);
        }
        let obstacles = [
            (facts.refuses_markers(), Obstacle::Markers),
            (facts.refuses_metadata(), Obstacle::Metadata),
            (facts.confirms_by_record() && !facts.volume.keeps_up(facts.now()), Obstacle::Record),
            (theirs.is_some_and(|it| it.offset > own.offset), Obstacle::StandsAt(own.offset)),
        ];
        let found = obstacles.into_iter().find(|(applies, _)| *applies && sync.is_enabled());
        found.map(|(_, obstacle)| obstacle)
    }

    fn lasting_obstacle(&self, facts: &Facts) -> Option<Obstacle> {
        let (obstacle, since) = self.obstacle?;
        (facts.elapsed(since) >= CONFIRM_TIMEOUT).then_some(obstacle)
    }

    /// The fault of the local replica that a new link repairs. For an obstacle on this node, a new
    /// link would only risk a full sync.
    pub(crate) fn link_fault(&self, facts: &Facts) -> Option<ReplicationFault> {
        matches!(self.lasting_obstacle(facts)?, Obstacle::OtherStream | Obstacle::StandsAt(_))
            .then_some(ReplicationFault::BrokenStream)
    }

    // --- A full sync that blocks the others ---

    /// A node whose full sync from the local master has stalled while another replica waits: Redis
    /// serves one transfer at a time, at the pace of its slowest receiver (rule 2.8).
    pub(crate) fn find_stalled_full_sync(
        &mut self,
        facts: &Facts,
        pause: &PauseState,
    ) -> Option<NodeId> {
        let leads = facts.role.is_leader() && !facts.is_acting_leader() && !pause.is_on();
        let Some(Leadership { master, .. }) = facts.leadership().filter(|_| leads) else {
            self.transfers = None;
            return None;
        };
        let now = facts.now();
        // The last heartbeat of a silent follower counts too, even if it shows no full sync yet:
        // one may have begun just afterwards.
        let syncing = facts.peers.iter().filter_map(|(node, peer)| {
            let heartbeat = peer.heartbeat.as_ref()?;
            let follows = heartbeat.following?.leadership.master.run_id == master.run_id;
            let info = heartbeat.copy?.info;
            (follows && !info.link_up && !info.is_loading_from_sidecar())
                .then_some((node, peer, info))
        });
        let syncing: Vec<_> = syncing.collect();
        let is_waiting = |node: NodeId| {
            let heartbeat = facts.heartbeat(node).filter(|it| it.redis_responsive);
            heartbeat.and_then(|it| it.copy?.info.upstream) == Some(master.addr)
        };
        if !syncing.iter().any(|(node, _, _)| is_waiting(*node)) {
            self.transfers = None;
            return None;
        }
        let bytes = syncing.iter().map(|(_, _, it)| it.loaded_bytes).fold(0, u64::wrapping_add);
        let fresh = Transfers { bytes, progress_at: now, restarts: 0, restarted_at: Time(0) };
        let mut transfers = self.transfers.unwrap_or(fresh);
        if transfers.bytes != bytes {
            (transfers.bytes, transfers.progress_at) = (bytes, now);
        }
        // A replica that answers and has received nothing yet may wait for a save of the master.
        let stalled = syncing.iter().find(|(node, peer, info)| {
            let is_stalled = match facts.heard(*node) {
                None => peer.heartbeat_at > transfers.restarted_at,
                Some(_) => {
                    let probed = facts.probes.last_state(facts.redis_addr_of(*node));
                    info.loaded_bytes > 0 || probed == Some(RedisState::Silent)
                }
            };
            is_stalled && syncing.iter().any(|(other, _, _)| other != node && is_waiting(*other))
        });
        // A master may pause at the same large key in every attempt, so the limit grows.
        let limit = TRANSFER_STALL_TIMEOUT * (1 << transfers.restarts.min(MAX_STALL_DOUBLINGS));
        let stalled = stalled.filter(|_| now.since(transfers.progress_at) >= limit);
        if stalled.is_some() {
            transfers = Transfers { restarts: transfers.restarts + 1, restarted_at: now, ..fresh };
        }
        self.transfers = Some(transfers);
        stalled.map(|(node, _, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{default_settings, replication_info};
    use crate::{HexId, ReplicationInfo};

    #[test]
    fn a_link_is_faulty_only_after_the_same_fault_has_lasted() {
        let (mut facts, mut links) =
            (Facts::example(default_settings()), ReplicationLinks::default());
        let master = facts.join_leader(2).master;
        facts.watch.set(Some(master));
        let mut fault_at = |ms, replid| {
            facts.advance_to(ms);
            let info = ReplicationInfo { replid, ..replication_info(2, None) };
            facts.watch.record_info(info, facts.now());
            links.track_obstacle(&facts, &SyncReplicas::default());
            links.link_fault(&facts)
        };
        let other = HexId([7; 20]);
        for (ms, replid) in [(0, other), (1_000, master.replid), (2_000, other), (6_999, other)] {
            assert_eq!(fault_at(ms, replid), None, "at {ms} ms");
        }
        assert_eq!(fault_at(7_000, other), Some(ReplicationFault::BrokenStream));
    }
}
