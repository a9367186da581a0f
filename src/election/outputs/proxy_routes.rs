//! Where the proxies of this node send clients ([`RoutingState`]), when they hold them for a
//! switchover ([`HoldState`]), and which sessions may move to the next master ([`SessionTracker`]).
//!
//! A session may move if the next master has all data that the session has seen
//! (docs/reference/sessions.md, "Sessions"). That data was in the old master's stream when the
//! session's last reply passed the proxy. So any offset that was requested from the old master
//! after that reply is an upper bound, and the new master reports up to which offset it continues
//! that stream.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::facts::Facts;
use crate::facts::clock::ElectionClock;
use crate::frame::{Held, Hold};
use crate::journal_events::{EventKind, Phase};
use crate::rules::{min_replicas, volume};
use crate::timers::{
    HELD_OFFSET_TIMEOUT, MAX_HOLD, READ_TIME_MARGIN, REPLICA_ATTACH_TIMEOUT, SWITCHOVER_RETRY_DELAY,
};
use crate::{
    Action, DataCopy, Election, Epoch, Leadership, Master, Message, MovePolicy, NodeId, RedisAddr,
    RedisRole, ReplId, ReplicationInfo, Route, RunId, Settings, Time, lost_bytes,
};

/// How many recent offsets of the master are kept. If the next master has not reached the newest
/// offset, an older offset still lets sessions move that have been idle since it was read.
const MAX_READINGS: usize = 4;

/// The route of the proxies, and whether all their threads have applied it.
#[derive(Debug)]
pub(crate) struct RoutingState {
    route: Route,
    /// The number of the newest route; 0 before the first one.
    id: u64,
    confirmed_id: u64,
    /// The latest epoch in which clients were routed. They never return to an older one.
    forwarded_epoch: Epoch,
    clients: ClientFlow,
    /// The run id of the newest master, and until when clients are held at most while it is not
    /// ready for writes. The inner `None` means that clients are not held for that.
    master_wait: Option<(RunId, Option<Time>)>,
}

/// Whether the clients of this node are served, for the events that report how long they were held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientFlow {
    /// This node has just started, and clients wait for the first master.
    New,
    Served,
    /// Clients have been held since this time.
    Held(Time),
}

/// The hold of this node's clients during a switchover (rule 6.2), and the delay after a failed
/// switchover.
#[derive(Debug, Default)]
pub(crate) struct HoldState {
    active: Option<ActiveHold>,
    /// No automatic switchover starts before this time.
    retry_at: Option<Time>,
}

/// A hold that a leader has requested. It applies only to that leadership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActiveHold {
    leadership: Leadership,
    until: Time,
    /// This node has not yet confirmed the hold to the leader.
    ack_pending: bool,
}

/// The recent offsets of the master to which the client sessions are connected. A session cannot
/// have seen data beyond an offset that was read after its last reply.
#[derive(Debug, Default)]
pub(crate) struct SessionTracker {
    master: Option<RunId>,
    /// The last epoch in which the sessions had that master, and its replication id then. The run id
    /// alone names a process, which may get other data.
    stream: (Epoch, ReplId),
    readings: VecDeque<MasterReading>,
    /// The master's `INFO` after a switchover demoted it. That master has acknowledged no write
    /// beyond the offset in this `INFO`.
    final_info: Option<ReplicationInfo>,
    /// When the last periodic `INFO` of the master arrived.
    last_polled_at: Option<Time>,
    /// Since when all proxy threads have held their clients for a switchover.
    held_since: Option<Time>,
}

#[derive(Debug)]
struct MasterReading {
    /// The `INFO` was requested at this time or later.
    requested_at: Time,
    info: ReplicationInfo,
}

impl Election {
    /// Routes clients to the master of this leadership, or holds them if a switchover, a split
    /// brain, missing replicas or repeated failovers require it.
    ///
    /// Clients never return to an older epoch. If this node has already forwarded in a later one,
    /// they are held until the leader continues in a new epoch (rule 5).
    pub(crate) fn open_route(&mut self, leadership: Leadership) {
        self.backoff.refresh(&self.facts, &self.sync, &leadership);
        if !self.routing.try_advance_epoch(leadership.epoch)
            || self.backoff.holds_clients(&self.facts)
        {
            return self.set_route(Route::Hold);
        }
        let (epoch, Master { addr: master, run_id, replid, .. }) =
            (leadership.epoch, leadership.master);
        if self.sessions.has_other_data(&leadership, || self.facts.master_info(run_id)) {
            self.sessions = SessionTracker::default();
            self.set_route(Route::Hold);
        }
        let should_hold =
            self.is_holding_for(&leadership) || self.role.is_holding_for_split_brain(&self.facts);
        let route = if should_hold || self.should_wait_for_new_master(&leadership) {
            Route::HoldAtMaster { epoch, master, run_id }
        } else if self.role.switchover_may_have_demoted() {
            Route::Hold
        } else {
            Route::Forward { epoch, master, run_id }
        };
        self.set_route(route);
        if self.sessions.master == Some(run_id) {
            self.sessions.stream = (epoch, replid);
        }
    }

    /// Before a new leadership with this master: a reply that the expired lease has stopped may only
    /// be delivered if the master still has its write. That is so while the replication id is the
    /// same, because Redis takes a new one whenever its role changes (rule 8).
    pub(crate) fn close_route_if_stream_changed(&mut self, master: &Master) {
        let last = self.facts.role.last_master();
        if self.lease.is_expired(&self.facts) && last.is_none_or(|it| it.replid != master.replid) {
            self.set_route(Route::Hold);
        }
    }

    /// Sends this route to the proxies, unless they already have it.
    pub(crate) fn set_route(&mut self, route: Route) {
        if !self.routing.is_new(&route) {
            return;
        }
        let master_changed = route.run_id() != self.routing.route.run_id();
        let move_policy = self.move_policy_for(&route);
        if self.routing.record_hold_start(&route, self.facts.now()) {
            self.report_now(EventKind::ClientsHeld, "");
        }
        let id = self.routing.set(route.clone());
        if master_changed {
            self.lease.await_route(id);
        }
        self.publish_lease();
        self.actions.push(Action::Route { id, route, move_policy });
    }

    pub(crate) fn record_route_confirmed(&mut self, id: u64, now: Time) {
        let was_applied = self.routing.is_applied();
        self.routing.confirm(id);
        if let Route::Forward { epoch, master, .. } = self.routing.route
            && !was_applied
            && self.routing.is_applied()
        {
            let held_for = self.routing.record_served(now);
            self.report(EventKind::ClientsServed { master, held_for }, epoch, "");
        }
    }

    /// Whether to hold clients for a moment because a new master is not ready for their writes.
    fn should_wait_for_new_master(&mut self, leadership: &Leadership) -> bool {
        let is_unready = awaits_replicas(&self.facts, leadership)
            || self.backoff.awaits_term(&self.facts, leadership)
            || volume::awaits_first_record(&self.facts, leadership);
        let (limit, now) = (self.facts.settings.stretch(REPLICA_ATTACH_TIMEOUT), self.facts.now());
        self.routing.update_master_wait(leadership.master.run_id, is_unready, limit, now)
    }

    /// Whether an undone switchover keeps its hold, because the promotion of the master has
    /// disconnected the replicas that a write needs. The hold still expires on time.
    pub(crate) fn is_holding_for_replicas(&self) -> bool {
        let is_unready = |it| self.is_holding_for(&it) && awaits_replicas(&self.facts, &it);
        self.facts.leadership().is_some_and(is_unready)
    }

    // --- Holding clients for a switchover ---

    /// Handles the leader's requests to hold or release clients, confirms a hold once the proxies
    /// have applied it, and ends a hold that has expired.
    pub(crate) fn handle_holds(&mut self) {
        let now = self.facts.now();
        for (from, hold) in mem::take(&mut self.inbox.holds) {
            self.handle_hold(from, hold, now);
        }
        if let Some((leader, epoch)) = self.hold.pending_ack()
            && self.routing.is_applied()
            && self.poll_held_offset()
        {
            self.send(leader, Message::Held(Held { epoch }));
            self.hold.mark_acked();
        }
        if self.hold.until().is_some_and(|until| now >= until) {
            self.end_hold();
        }
        let waited = self.routing.master_wait_deadline().is_some_and(|until| now >= until);
        if waited && self.facts.leadership().is_none() && self.routing.held_master().is_some() {
            // The leader is lost, so `open_route` will not end that wait. Clients wait
            // for the next master instead.
            self.set_route(Route::Hold);
        }
    }

    fn handle_hold(&mut self, from: NodeId, hold: Hold, now: Time) {
        let followed = self.facts.leadership().filter(|_| self.facts.role.is_follower());
        let asking = followed.filter(|it| it.leader == from && it.epoch == hold.epoch);
        let Some(leadership) = asking else { return };
        if !hold.hold {
            return self.end_hold();
        }
        self.hold.start(&leadership, now + self.facts.settings.stretch(MAX_HOLD));
        self.report_phase(Phase::Hold);
        self.open_route(leadership);
    }

    /// Ends the hold. With a leader, clients are forwarded again; without one, they wait for the
    /// next master.
    fn end_hold(&mut self) {
        if !self.hold.end() {
            return;
        }
        match self.facts.leadership() {
            Some(leadership) => {
                let held = self.routing.held_master().is_some();
                self.open_route(leadership);
                // If clients are still held, the switchover succeeded, and they wait for the
                // replicas of the new master.
                if held && self.routing.held_master().is_none() {
                    self.report(EventKind::SwitchoverRolledBack, leadership.epoch, "");
                }
            }
            None if self.routing.held_master().is_some() => self.set_route(Route::Hold),
            None => {}
        }
    }

    /// Whether a switchover of this leadership holds the clients, at the leader's request or
    /// because this node runs it.
    pub(crate) fn is_holding_for(&self, leadership: &Leadership) -> bool {
        let now = self.facts.now();
        self.hold.applies_to(leadership, now)
            || self
                .role
                .switchover_hold_deadline(&self.facts.settings)
                .is_some_and(|until| now < until)
    }

    // --- Which sessions move to the next master ---

    /// Which of the current sessions may continue on this route, which is about to be set.
    fn move_policy_for(&mut self, route: &Route) -> MovePolicy {
        let policy = match (route, route.run_id()) {
            (Route::Refuse { .. }, _) => MovePolicy::None,
            (_, None) => self.sessions.move_policy(None, &self.facts.clock),
            (_, next) if next == self.sessions.master => {
                MovePolicy::Switchover { replied_before: Time(u64::MAX) }
            }
            (_, Some(next)) => match self.facts.master_info(next) {
                Some(info) => self.sessions.move_policy(Some(&info), &self.facts.clock),
                None => MovePolicy::None,
            },
        };
        self.sessions.record_route(route);
        policy
    }

    /// Notes that all proxy threads hold their clients. Any offset that the master reports from now
    /// on covers everything that they have seen.
    pub(crate) fn mark_sessions_held(&mut self) {
        if self.routing.held_master().is_some() {
            let now = self.facts.now();
            self.sessions.mark_held(now);
        }
    }

    /// Asks the master for its offset once the clients are held, so that their sessions can move.
    /// Returns `true` when the master has answered or the wait has timed out.
    fn poll_held_offset(&mut self) -> bool {
        self.mark_sessions_held();
        let (Some(master), Some(held_since)) =
            (self.routing.held_master(), self.sessions.held_since)
        else {
            return true;
        };
        let now = self.facts.now();
        self.probe(master, held_since);
        self.facts.probes.has_outcome_since(master, held_since)
            || now.since(held_since) >= self.facts.settings.stretch(HELD_OFFSET_TIMEOUT)
    }

    /// Updates the lease, and sends it to the proxies if it has changed. This happens in every
    /// tick, and before every new route.
    pub(crate) fn publish_lease(&mut self) {
        if let Some(until) = self.lease.update(&self.facts, self.routing.confirmed_id()) {
            self.actions.push(Action::Lease(Some(until)));
        }
    }
}

/// Whether the replicas of a master are about to attach. Until then, `min-replicas-to-write`
/// would make it refuse writes.
fn awaits_replicas(facts: &Facts, leadership: &Leadership) -> bool {
    let (needed, master) = (min_replicas::floor(facts) as usize, leadership.master);
    if needed == 0 {
        return false;
    }
    let own = facts.local.responsive_copy();
    let others = facts.heartbeats().filter(|(_, _, heartbeat)| heartbeat.redis_responsive);
    let copies = others.filter_map(|(_, _, heartbeat)| heartbeat.copy).chain(own);
    // An empty or stored copy is not waited for: it needs a full sync first, which may take long.
    let copies = copies.filter(|copy| copy.stored.is_none());
    let complete = copies.filter(|copy| copy.is_complete() && copy.info.run_id != master.run_id);
    // Each promotion begins a stream, so a link that was reported in another one has ended.
    let (attached, detached): (Vec<DataCopy>, Vec<DataCopy>) = complete
        .partition(|copy| copy.is_attached_to(&master) && copy.info.replid == master.replid);
    attached.len() < needed && needed <= attached.len() + detached.len()
}

impl RoutingState {
    pub(crate) fn new() -> RoutingState {
        let clients = ClientFlow::New;
        let (route, forwarded_epoch) = (Route::Hold, Epoch(0));
        RoutingState { route, id: 0, confirmed_id: 0, forwarded_epoch, clients, master_wait: None }
    }

    /// The master whose clients are held, if the route is [`Route::HoldAtMaster`].
    fn held_master(&self) -> Option<RedisAddr> {
        match self.route {
            Route::HoldAtMaster { master, .. } => Some(master),
            _ => None,
        }
    }

    /// Whether the proxies do not have this route yet.
    fn is_new(&self, route: &Route) -> bool {
        self.route != *route || self.id == 0
    }

    /// Notes that clients are held if this route stops serving them. Returns whether it does.
    fn record_hold_start(&mut self, route: &Route, now: Time) -> bool {
        let starts = self.clients == ClientFlow::Served && !matches!(route, Route::Forward { .. });
        if starts {
            self.clients = ClientFlow::Held(now);
        }
        starts
    }

    /// Sets a route, and returns its number.
    fn set(&mut self, route: Route) -> u64 {
        // An election may promote the same Redis again, and its replicas then have to reconnect.
        self.master_wait.take_if(|_| route == Route::Hold);
        self.route = route;
        self.id += 1;
        self.id
    }

    /// Notes that every proxy thread has applied the route with this number.
    fn confirm(&mut self, id: u64) {
        self.confirmed_id = self.confirmed_id.max(id);
    }

    /// Notes that clients are served again. Returns how long they were held.
    fn record_served(&mut self, now: Time) -> Option<Duration> {
        match mem::replace(&mut self.clients, ClientFlow::Served) {
            ClientFlow::Held(since) => Some(now.since(since)),
            ClientFlow::New | ClientFlow::Served => None,
        }
    }

    /// The number of the newest route that every proxy thread has applied.
    fn confirmed_id(&self) -> u64 {
        self.confirmed_id
    }

    /// Whether every proxy thread has applied the newest route.
    pub(crate) fn is_applied(&self) -> bool {
        self.confirmed_id >= self.id
    }

    /// Whether clients still wait for this master to be ready. They wait only once for each
    /// master and election, so a replica that fails later does not hold them again.
    fn update_master_wait(
        &mut self,
        run_id: RunId,
        is_unready: bool,
        limit: Duration,
        now: Time,
    ) -> bool {
        let known = self.master_wait.filter(|(master, _)| *master == run_id);
        let until = known.map_or(Some(now + limit), |(_, until)| until);
        let until = until.filter(|until| is_unready && now < *until);
        self.master_wait = Some((run_id, until));
        until.is_some()
    }

    /// When clients stop waiting for a new master to be ready.
    pub(crate) fn master_wait_deadline(&self) -> Option<Time> {
        self.master_wait.and_then(|(_, until)| until)
    }

    /// Returns `false` if clients were already forwarded in a later epoch. Otherwise records this
    /// epoch, so that earlier ones are refused from now on.
    fn try_advance_epoch(&mut self, epoch: Epoch) -> bool {
        let allowed = epoch >= self.forwarded_epoch;
        self.forwarded_epoch = self.forwarded_epoch.max(epoch);
        allowed
    }

    pub(crate) fn route(&self) -> &Route {
        &self.route
    }
}

impl HoldState {
    /// Starts a hold that the leader has requested, and that this node has to confirm.
    fn start(&mut self, leadership: &Leadership, until: Time) {
        self.active = Some(ActiveHold { leadership: *leadership, until, ack_pending: true });
    }

    /// Keeps holding the clients after this leader has transferred the leadership.
    pub(crate) fn continue_after_transfer(&mut self, leadership: &Leadership, until: Time) {
        self.active = Some(ActiveHold { leadership: *leadership, until, ack_pending: false });
    }

    /// Ends the hold. Returns `false` if there is none.
    fn end(&mut self) -> bool {
        self.active.take().is_some()
    }

    /// When the hold ends by itself.
    fn until(&self) -> Option<Time> {
        self.active.map(|hold| hold.until)
    }

    /// Whether the hold is for this leadership and has not expired.
    fn applies_to(&self, leadership: &Leadership, now: Time) -> bool {
        self.active.is_some_and(|hold| hold.leadership.is_same(leadership) && now < hold.until)
    }

    /// The leader that waits for the confirmation of the hold, and its epoch.
    fn pending_ack(&self) -> Option<(NodeId, Epoch)> {
        let leadership = self.active.filter(|hold| hold.ack_pending)?.leadership;
        Some((leadership.leader, leadership.epoch))
    }

    /// Notes that the confirmation of the hold was sent.
    fn mark_acked(&mut self) {
        if let Some(hold) = &mut self.active {
            hold.ack_pending = false;
        }
    }

    /// Delays the next automatic switchover, after one was rolled back or could not start.
    pub(crate) fn record_failure(&mut self, now: Time) {
        self.retry_at = Some(now + SWITCHOVER_RETRY_DELAY);
    }

    /// Forgets the hold and the delay of the previous leadership, when this node becomes the
    /// leader.
    pub(crate) fn reset(&mut self) {
        *self = HoldState::default();
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    pub(crate) fn is_backing_off(&self, now: Time) -> bool {
        self.retry_at.is_some_and(|at| now < at)
    }

    /// When an automatic switchover may start again, when the hold ends, and when a follower confirms
    /// it without the master's offset.
    pub(crate) fn deadlines(
        &self,
        sessions: &SessionTracker,
        settings: &Settings,
    ) -> [Option<Time>; 3] {
        let held_since = self.pending_ack().and(sessions.held_since);
        [
            self.retry_at,
            self.until(),
            held_since.map(|since| since + settings.stretch(HELD_OFFSET_TIMEOUT)),
        ]
    }
}

impl SessionTracker {
    /// Notes a new route. A route to another master discards the offsets of the previous one. A
    /// route without a master keeps them, because the sessions still exist.
    fn record_route(&mut self, route: &Route) {
        match route.run_id() {
            Some(run_id) if self.master != Some(run_id) => {
                *self = SessionTracker { master: Some(run_id), ..SessionTracker::default() };
            }
            Some(_) if !matches!(route, Route::HoldAtMaster { .. }) => {
                (self.held_since, self.final_info) = (None, None);
            }
            _ => {}
        }
    }

    /// Whether the master of the sessions has got other data while this node missed some epochs. Within
    /// one epoch its replication id only changes without a loss, as in an undone switchover.
    fn has_other_data(
        &self,
        leadership: &Leadership,
        info: impl FnOnce() -> Option<ReplicationInfo>,
    ) -> bool {
        let (Master { run_id, replid, .. }, (epoch, stream)) = (leadership.master, self.stream);
        self.master == Some(run_id)
            && leadership.epoch != epoch
            && replid != stream
            && info().is_none_or(|info| info.replid2 != stream)
    }

    /// Records an `INFO` of the master that was requested at `requested_at` or later.
    pub(crate) fn record_reading(&mut self, info: &ReplicationInfo, requested_at: Time) {
        self.record_if_demoted(info);
        let newer = self.readings.back().is_none_or(|last| requested_at > last.requested_at);
        // After its demotion, this Redis may report the offset of another master's stream.
        let is_master = info.role == RedisRole::Master && !info.loading;
        let has_same_data = [info.replid, info.replid2].contains(&self.stream.1);
        if self.master == Some(info.run_id) && is_master && has_same_data && newer {
            if self.readings.len() == MAX_READINGS {
                self.readings.pop_front();
            }
            self.readings.push_back(MasterReading { requested_at, info: *info });
        }
    }

    /// Records the final offset if `info` shows that the master was demoted while its clients are
    /// held. Clients cannot have seen data beyond that offset, because Redis starts a new stream
    /// before it accepts writes again.
    pub(crate) fn record_if_demoted(&mut self, info: &ReplicationInfo) {
        let is_same_stream = self.readings.back().is_some_and(|before| {
            before.info.replid == info.replid && before.info.offset <= info.offset
        });
        let was_demoted =
            self.master == Some(info.run_id) && info.role == RedisRole::Replica && !info.loading;
        if was_demoted && is_same_stream && self.held_since.is_some() {
            self.final_info = Some(*info);
        }
    }

    /// Records a periodic `INFO`. The time of its request is unknown, but later than the previous
    /// answer.
    pub(crate) fn record_poll(&mut self, info: &ReplicationInfo, now: Time) {
        if self.master == Some(info.run_id)
            && let Some(before) = self.last_polled_at.replace(now)
        {
            self.record_reading(info, before - READ_TIME_MARGIN);
        }
    }

    /// Which sessions may continue on a master that reports `next`. With `None`, the next master is
    /// not known yet, and is assumed to have all data.
    fn move_policy(&self, next: Option<&ReplicationInfo>, clock: &ElectionClock) -> MovePolicy {
        let next_contains = |observed: &ReplicationInfo| {
            next.is_none_or(|next| observed.shares_replid(next) && lost_bytes(observed, next) == 0)
        };
        if self.final_info.as_ref().is_some_and(next_contains) {
            return MovePolicy::Lossless;
        }
        let reading = self.readings.iter().rev().find(|reading| next_contains(&reading.info));
        let Some(reading) = reading else { return MovePolicy::None };
        let replied_before = clock.to_raw(reading.requested_at);
        match self.held_since {
            Some(held_since) if reading.requested_at >= held_since => {
                MovePolicy::Switchover { replied_before }
            }
            _ => MovePolicy::Failover { replied_before },
        }
    }

    /// Notes that all proxy threads hold their clients for a switchover.
    fn mark_held(&mut self, now: Time) {
        self.held_since.get_or_insert(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{INFO, LEADERSHIP, MASTER, NODE_1};
    use crate::{Clocks, HexId, WallTime};

    #[test]
    fn the_first_route_is_new_even_if_it_holds() {
        let mut route = RoutingState::new();
        assert!(route.is_new(&Route::Hold));
        route.set(Route::Hold);
        assert!(!route.is_new(&Route::Hold));
    }

    #[test]
    fn a_late_confirmation_is_ignored() {
        let mut route = RoutingState::new();
        let (first, second) = (route.set(Route::Hold), route.set(Route::Hold));
        route.confirm(first);
        assert!(!route.is_applied());
        route.confirm(second);
        route.confirm(first);
        assert!(route.is_applied() && route.confirmed_id() == second);
    }

    #[test]
    fn clients_are_held_until_a_route_forwards_them_again() {
        let mut route = RoutingState::new();
        let (master, run_id) = (RedisAddr::DETACHED, RunId::NONE);
        let forward = Route::Forward { epoch: Epoch(1), master, run_id };
        assert!(
            !route.record_hold_start(&Route::Hold, Time(1)),
            "clients were never served before the first master"
        );
        assert_eq!(route.record_served(Time(2)), None);
        assert!(!route.record_hold_start(&forward, Time(3)));
        assert!(route.record_hold_start(&Route::Hold, Time(4)));
        assert!(!route.record_hold_start(&Route::Hold, Time(5)), "clients are already held");
        assert_eq!(route.record_served(Time(7)), Some(Duration::from_micros(3)));
    }

    #[test]
    fn clients_wait_for_the_replicas_of_each_master_once_and_not_for_long() {
        let mut route = RoutingState::new();
        let (one, two, limit) = (HexId([1; 20]), HexId([2; 20]), Duration::from_secs(1));
        assert!(route.update_master_wait(one, true, limit, Time(5)));
        assert_eq!(route.master_wait_deadline(), Some(Time(5) + limit));
        assert!(!route.update_master_wait(one, false, limit, Time(6)));
        assert!(
            !route.update_master_wait(one, true, limit, Time(7)),
            "clients wait only once for each master"
        );
        assert_eq!(route.master_wait_deadline(), None);
        assert!(route.update_master_wait(two, true, limit, Time(8)));
        assert!(!route.update_master_wait(two, true, limit, Time(8) + limit));
    }

    #[test]
    fn clients_never_go_back_to_an_older_epoch() {
        let mut route = RoutingState::new();
        assert!(route.try_advance_epoch(Epoch(4)) && route.try_advance_epoch(Epoch(4)));
        assert!(!route.try_advance_epoch(Epoch(3)));
        assert!(route.try_advance_epoch(Epoch(5)) && !route.try_advance_epoch(Epoch(4)));
    }

    #[test]
    fn a_hold_is_for_one_leadership_and_ends_by_itself() {
        let mut state = HoldState::default();
        state.start(&LEADERSHIP, Time(9));
        assert_eq!(state.pending_ack(), Some((NODE_1, LEADERSHIP.epoch)));
        state.mark_acked();
        assert_eq!(state.pending_ack(), None);
        assert!(state.applies_to(&LEADERSHIP, Time(0)) && !state.applies_to(&LEADERSHIP, Time(9)));
        assert!(
            !state
                .applies_to(&Leadership { epoch: LEADERSHIP.epoch.next(), ..LEADERSHIP }, Time(0))
        );
        assert!(state.end() && !state.end());
    }

    #[test]
    fn a_new_leader_may_begin_a_switchover_at_once() {
        let mut state = HoldState::default();
        state.record_failure(Time(0));
        assert_eq!(state.retry_at, Some(Time(0) + SWITCHOVER_RETRY_DELAY));
        state.reset();
        assert_eq!(state.retry_at, None);
    }

    /// The `INFO` of a new master that continues the old master's stream from this offset.
    fn next_master(offset: u64) -> ReplicationInfo {
        let (replid, replid2) = (HexId([8; 20]), MASTER.replid);
        let run_id = HexId([9; 20]);
        ReplicationInfo { run_id, replid, replid2, second_offset: offset + 1, offset, ..INFO }
    }

    #[test]
    fn sessions_move_if_the_next_master_has_all_that_they_saw() {
        let clock =
            ElectionClock::new(Clocks { now: Time(0), boot: Time(0), wall: WallTime(0) }, 1);
        let route =
            Route::Forward { epoch: LEADERSHIP.epoch, master: MASTER.addr, run_id: MASTER.run_id };
        let mut sessions = SessionTracker::default();
        sessions.record_route(&route);
        sessions.record_reading(&INFO, Time(10));
        sessions.record_reading(&ReplicationInfo { offset: 200, ..INFO }, Time(20));
        assert_eq!(sessions.move_policy(Some(&next_master(99)), &clock), MovePolicy::None);
        assert_eq!(
            sessions.move_policy(Some(&next_master(100)), &clock),
            MovePolicy::Failover { replied_before: Time(10) }
        );
        assert_eq!(
            sessions.move_policy(Some(&next_master(200)), &clock),
            MovePolicy::Failover { replied_before: Time(20) }
        );
        sessions.mark_held(Time(15));
        assert_eq!(
            sessions.move_policy(Some(&next_master(200)), &clock),
            MovePolicy::Switchover { replied_before: Time(20) }
        );
        let demoted = ReplicationInfo { offset: 210, role: RedisRole::Replica, ..INFO };
        sessions.record_if_demoted(&ReplicationInfo { replid: HexId([7; 20]), ..demoted });
        sessions.record_if_demoted(&ReplicationInfo { run_id: HexId([7; 20]), ..demoted });
        assert_eq!(
            sessions.move_policy(Some(&next_master(210)), &clock),
            MovePolicy::Switchover { replied_before: Time(20) }
        );
        sessions.record_if_demoted(&demoted);
        assert_eq!(sessions.move_policy(Some(&next_master(210)), &clock), MovePolicy::Lossless);
        assert_eq!(
            sessions.move_policy(Some(&next_master(209)), &clock),
            MovePolicy::Switchover { replied_before: Time(20) }
        );
        sessions.record_route(&route);
        assert_eq!(
            sessions.move_policy(Some(&next_master(210)), &clock),
            MovePolicy::Failover { replied_before: Time(20) }
        );
    }
}
