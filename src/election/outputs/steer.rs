//! ELECTION 2.8, 2.10 and 7: what the own Redis, the routes and the watched connection should be,
//! and the orders that bring them there.

use core::cmp::Ordering;

use crate::events::EventKind;
use crate::facts::copies::{copy_state, directly_related, lost_bytes};
use crate::io::{Action, RedisOrder, RedisState, Target};
use crate::types::{CopyState, Master, NodeRole, RedisRole, ReplicationInfo, Route, Time};
use crate::{Election, Role};

impl Election {
    /// Brings the own Redis and the watched connection to where the role wants them.
    pub(crate) fn reconcile(&mut self) {
        self.reconcile_watch();
        self.reconcile_min_replicas();
        let now = self.now();
        self.orders.expire_pending(now);
        if let Some(order) = self.desired_order()
            && self.orders.may_send(order, now)
        {
            self.send_local_order(order);
        }
    }

    /// The order that the local Redis needs, if any.
    fn desired_order(&self) -> Option<RedisOrder> {
        let info = self.local.info().filter(|info| self.local.is_responsive() && !info.loading)?;
        if let Some(order) = self.order_for_restore(&info) {
            return order;
        }
        if self.switchover().is_some() {
            return None;
        }
        // Paused writes are those of clients, and at a replica the stream of its master.
        let is_master = self
            .leadership()
            .is_some_and(|leadership| leadership.master.addr == self.settings.redis);
        let is_replica = info.role == RedisRole::Replica && self.leadership().is_some();
        if self.orders.are_writes_paused() && (is_master || is_replica) {
            return Some(RedisOrder::ResumeWrites);
        }
        if self.should_detach_with_leader(&info) {
            return Some(RedisOrder::Detach);
        }
        if self.is_paused() {
            return self.desired_order_in_pause(&info);
        }
        match self.role.current() {
            // 4.9: a starting node leaves its Redis as it is, unless that is about to copy a stranger.
            Role::Starting => self.is_upstream_silent_or_foreign().then_some(RedisOrder::Detach),
            Role::Candidate(candidate) => {
                let own_candidacy = candidate.candidacy();
                if own_candidacy.is_some_and(|candidacy| candidacy.may_have_fenced()) {
                    return None;
                }
                let deposed = self.local.is_deposed() && info.role == RedisRole::Master;
                (deposed || self.should_detach_without_leader(own_candidacy.is_some()))
                    .then_some(RedisOrder::Detach)
            }
            Role::Leading(leader) => self.order_to_follow(&leader.leadership.master),
            Role::Following(leadership) => self.order_to_follow(&leadership.master),
        }
    }

    /// 2.10: a replica is detached if its link is down or its master does not answer, and its leader
    /// is not heard, because another program may use the master's address later. If one already
    /// answers there, the link is dead and the replica has not noticed. It is detached as soon as it
    /// has applied all received data, or `at_once`: when it notices, it would copy the data of the
    /// stranger.
    fn should_detach_without_leader(&self, immediately: bool) -> bool {
        let Some(info) = self.local.info() else { return false };
        let replaced = self.remote_copies.watched().is_some_and(|watched| {
            info.upstream == Some(watched.master.addr)
                && watched.replaced_at.is_some_and(|at| immediately || self.local.drained_since(at))
        });
        // Also a replica of a host name, which has no `upstream`.
        info.role == RedisRole::Replica
            && !info.is_detached()
            // Detached, it would look like a copy of the hive (2.11).
            && !info.is_loading_from_sidecar()
            && (!info.link_up || replaced || self.is_upstream_silent_or_foreign())
            && self.are_probes_done()
            && self.surviving_master().is_none_or(|surviving| info.upstream != Some(surviving.master.addr))
            // What follows the successor of a planned change will be fed by it in a moment.
            && !self.hold.is_active()
    }

    /// A pause changes no master, but copies are protected then too: a replica is detached when its
    /// master does not answer, and attached again when the master is back, or has moved, if it only has to continue
    /// its stream.
    fn desired_order_in_pause(&self, info: &ReplicationInfo) -> Option<RedisOrder> {
        let master = match self.role.current() {
            Role::Candidate(candidate) if candidate.candidacy().is_some() => return None,
            // 5: the master of the leader that stepped down for another one.
            Role::Candidate(_) | Role::Following(_)
                if self.local.is_deposed() && info.role == RedisRole::Master =>
            {
                return Some(RedisOrder::Detach);
            }
            Role::Starting | Role::Candidate(_) if self.is_upstream_silent_or_foreign() => {
                return Some(RedisOrder::Detach);
            }
            Role::Candidate(_) => self.surviving_master()?.master,
            Role::Following(leadership) => leadership.master,
            Role::Leading(leader) => leader.leadership.master,
            Role::Starting => return None,
        };
        // A switchover or an election that began before the pause may have made a new master.
        let continues = |remote: ReplicationInfo| {
            info.replid == remote.replid2 && info.offset < remote.second_offset
        };
        let can_resync_partially =
            info.replid == master.replid || self.watched_info_of(&master).is_some_and(continues);
        let complete = copy_state(info) == CopyState::Complete;
        // An announcement may be older than a stranger that uses the address by now.
        let verified = self.leadership().is_none() || self.is_master_verified(&master);
        if !can_resync_partially || !complete || !verified || master.addr == self.settings.redis {
            return None;
        }
        if info.is_detached() {
            return Some(RedisOrder::Follow(master.addr));
        }
        // It still follows the master from before. What a person told it to follow in the pause stays.
        let master_changed =
            self.local.replaceable_by().is_some_and(|run_id| run_id != master.run_id);
        (master_changed && !self.local.is_replica_of(master.addr)).then_some(RedisOrder::Detach)
    }

    /// 2.10 for a node without a leader: the master of its Redis does not answer, or something that
    /// never belonged to this hive answers there. Redis itself may report a working link for up to a
    /// minute.
    fn is_upstream_silent_or_foreign(&self) -> bool {
        let attached = self.local.info().filter(ReplicationInfo::is_attached);
        let Some(upstream) = attached.and_then(|info| info.upstream) else { return false };
        let (now, since) = match self.role.current() {
            Role::Candidate(candidate) => (self.now(), candidate.started_at()),
            _ => (self.now(), self.clock.woke_at()),
        };
        let probe = self.probes.fresh(upstream, now).filter(|probe| probe.sent_at >= since);
        match probe.map(|probe| probe.state) {
            Some(RedisState::Up(info)) => !self.belongs_to_hive(upstream, &info),
            Some(RedisState::Busy) | None => false,
            // One that hangs for a moment is waited for.
            Some(RedisState::Silent | RedisState::Gone | RedisState::Unusable) => {
                now.since(since) >= self.settings.peer_timeout
            }
        }
    }

    /// The order that makes the own Redis replicate this master, unless it does, is it, or must not.
    /// A complete copy is detached first: nothing is added to it then, and what is read of it counts.
    fn order_to_follow(&self, master: &Master) -> Option<RedisOrder> {
        let info = self.local.info()?;
        if master.addr == self.settings.redis || info.run_id == master.run_id {
            return None;
        }
        let complete = copy_state(&info) == CopyState::Complete;
        if self.local.is_replica_of(master.addr) {
            // It may have been pointed there when another Redis had that address, or another copy.
            let compared = info.link_up || self.local.replaceable_by() == Some(master.run_id);
            return (complete && !compared).then_some(RedisOrder::Detach);
        }
        if !self.is_master_verified(master) {
            return None;
        }
        if complete && !info.is_detached() {
            let lost = self.watched_info_of(master).map_or(0, |remote| lost_bytes(&info, &remote));
            let rescued = self.orders.is_rescued(&info);
            let rescue = self.settings.has_rescue_dir && !rescued && lost > 0;
            return Some(if rescue { RedisOrder::Rescue } else { RedisOrder::Detach });
        }
        (!self.must_stay_detached(master)).then_some(RedisOrder::Follow(master.addr))
    }

    /// 2.10 for a node with a leader: its Redis replicates an address that belongs to no heard node, and cannot be attached
    /// to the master now. It would copy whatever uses that address next.
    fn should_detach_with_leader(&self, info: &ReplicationInfo) -> bool {
        let Some(watched) = self.leadership().and(self.remote_copies.watched()) else {
            return false;
        };
        let is_lost = if info.upstream == Some(watched.master.addr) {
            // A first copy is not interrupted: the master may be silent because it forks for that copy.
            copy_state(info) == CopyState::Complete
                && watched.silent_since.is_some_and(|since| self.local.drained_since(since))
        } else {
            // In a pause a person may have chosen any master, so only the address of a former node counts.
            let mut known = self.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
            let is_former_node =
                self.is_paused() && known.any(|heartbeat| heartbeat.redis == info.upstream);
            is_former_node || watched.gone || watched.silent_since.is_some()
        };
        let mut heard = self.peers.heartbeats(self.now());
        is_lost
            && info.is_attached()
            && heard.all(|(_, _, heartbeat)| heartbeat.redis != info.upstream)
    }

    /// What the watched connection shows of this master.
    fn watched_info_of(&self, master: &Master) -> Option<ReplicationInfo> {
        let watched = self.remote_copies.watched_run(master.run_id)?;
        watched.info.map(|(info, _)| info)
    }

    /// 2.10: whether this run of Redis answers at the master's address. An announcement may be
    /// older than a stranger that uses the address by now.
    fn is_master_verified(&self, master: &Master) -> bool {
        self.remote_copies.watched_run(master.run_id).is_some_and(|watched| {
            watched.info.is_some() && !watched.gone && watched.silent_since.is_none()
        })
    }

    /// Whether the local copy ranks, or may rank, before that of the leader's master: then it stays
    /// detached until the leader has stepped down for it (4.8).
    fn must_stay_detached(&self, master: &Master) -> bool {
        let own = self.local.copy().filter(|copy| copy.state == CopyState::Complete);
        let (Some(own), Some(leadership)) = (own, self.leadership()) else { return false };
        let yielded = self.step_downs.preferred_master() == Some(master.run_id);
        if yielded || self.settings.ablation.discard_unread {
            return false;
        }
        match self.copy_of_master(&leadership) {
            Some(copy) if copy.info.role == RedisRole::Master => {
                let same_lineage =
                    own.lineage == Some(master.lineage) || directly_related(&own, &copy);
                (same_lineage || !self.settings.ablation.no_lineage_guard)
                    && self.ranking().compare(&own, &copy) == Ordering::Greater
            }
            // Not read since its promotion.
            _ => true,
        }
    }

    /// Gives the own Redis an order.
    pub(crate) fn send_local_order(&mut self, order: RedisOrder) {
        let Some(run_id) = self.local.run_id() else { return };
        let id = self.orders.record_sent(order, self.now());
        if let RedisOrder::Follow(_) = order {
            self.record_sync_origin();
            self.step_downs.set_preferred_master(None);
            self.local
                .set_replaceable_by(self.leadership().map(|leadership| leadership.master.run_id));
            // Its copy may be replaced.
            self.store_metadata();
        }
        self.actions.push(Action::Redis { id, target: Target::Local, run_id, order });
    }

    /// Sets the route of all proxies, if it is another one.
    pub(crate) fn set_route(&mut self, route: Route) {
        if !self.routing.is_new(&route) {
            return;
        }
        let master_changed = route.run_id() != self.routing.run_id();
        let move_policy = self.move_policy_for(&route);
        if self.routing.record_hold_start(&route, self.now()) {
            self.report(EventKind::ClientsHeld, self.epochs.highest(), "");
        }
        let id = self.routing.set(route.clone());
        if master_changed {
            // The lease of one master is none for the clients of another: it begins when the last
            // thread has this route.
            self.require_route_for_lease(id);
        }
        self.publish_lease();
        self.actions.push(Action::Route { id, route, move_policy });
    }

    /// Every node keeps an identified connection to the last known master, unless that is its own
    /// Redis.
    fn reconcile_watch(&mut self) {
        let wanted = self
            .role
            .last_leadership()
            .map(|last| last.master)
            .filter(|master| master.addr != self.settings.redis);
        if self.remote_copies.watch(wanted) {
            self.actions.push(Action::Watch(wanted));
        }
    }

    /// When the leader will have been silent for long enough to look ahead.
    fn early_probe_deadline(&self) -> Option<Time> {
        let leadership = self.leadership().filter(|_| self.role.is_follower())?;
        let peer = self.peers.heard(leadership.leader, self.now())?;
        Some(peer.heard_at + self.settings.early_probe_delay())
    }

    /// When a tick is wanted next, in time awake.
    pub(crate) fn next_deadline(&self) -> Time {
        let now = self.now();
        if self.clock.is_tick_requested() {
            return now;
        }
        let heartbeat = self.heartbeats.deadline(self.settings.heartbeat_interval);
        let candidate = self.candidate_deadline();
        let vote_expiry = self.role.vote().map(|vote| vote.expires_at);
        let silence = self.peers.silence_deadline(now);
        let starting = (self.role.kind() == NodeRole::Starting)
            .then_some(self.clock.woke_at() + self.settings.peer_timeout);
        let vote_request = self.inbox.vote_request_deadline(self.settings.election_timeout / 2);
        let early_probe = self.early_probe_deadline();
        let all = [
            candidate,
            vote_expiry,
            silence,
            starting,
            vote_request,
            early_probe,
            self.split_brain_deadline(),
            self.switchover_deadline(),
            self.hold_deadline(),
            self.pending_switchovers.deadline(),
            self.lease_deadline(),
            self.sidecar_check_deadline(),
            self.reach_deadline(),
            self.hold.retry_at(),
            self.routing.replica_wait_deadline(),
        ];
        let next = all.into_iter().flatten().filter(|at| *at > now).min();
        next.unwrap_or(heartbeat).min(heartbeat).max(now)
    }
}
