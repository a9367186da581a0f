//! Checks of routes, and of what clients see.

use hive_election::{MovePolicy, Route, RunId};

use super::{NewestLeadership, STABLE_PERIOD};
use crate::fault_model::Boundary;
use crate::history::WriteId;
use crate::world::{MS, Micros, World, host_name};

/// How long two masters may accept clients among nodes that all reach each other (INV-24).
const MAX_SPLIT_BRAIN: Micros = STABLE_PERIOD;

/// How many replies are remembered for the sessions of one sidecar.
const MAX_TRACKED_REPLIES: usize = 256;

impl World {
    /// INV-23: the route of a sidecar never returns to an older epoch.
    pub(crate) fn check_route(&mut self, host: usize, route: &Route) {
        let Route::Forward { epoch, .. } = route else { return };
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = sidecar.routed_epoch;
        sidecar.routed_epoch = before.max(*epoch);
        if *epoch < before {
            self.record_violation("INV-23", host, || format!("route {before} -> {epoch}"));
        }
    }

    /// Records when the proxies of a sidecar began to hold clients, and checks their new route.
    pub(crate) fn handle_route_change(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.held_since = match sidecar.route {
            // The time limit for holding clients starts again in each epoch, because the next
            // leader may hold clients again.
            Route::HoldAtMaster { epoch, .. } => sidecar
                .held_since
                .filter(|(held_epoch, _)| *held_epoch == epoch)
                .or(Some((epoch, now))),
            _ => None,
        };
        self.check_leased_route(host);
    }

    /// Called when a route or a lease changes. Records the newest leadership with an open route for
    /// INV-38, and checks INV-40.
    pub(crate) fn check_leased_route(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let route = match sidecar.route {
            Route::Forward { epoch, run_id, .. } if sidecar.has_lease(now) => Some((epoch, run_id)),
            _ => None,
        };
        if let Some((epoch, run)) = route {
            // Epochs restart if every node that knew them is gone, so the time of the announcement
            // decides which leadership is newer. The lease of a later epoch also opens a route that
            // the same master already had.
            let mut announced = self.invariants.announcements.iter().rev();
            let newer = announced
                .find(|entry| entry.epoch >= epoch && entry.run_id == run)
                .filter(|entry| entry.at > self.invariants.newest_leadership.announced_at);
            if let Some(entry) = newer {
                self.invariants.newest_leadership =
                    NewestLeadership { announced_at: entry.at, epoch: entry.epoch, run_id: run };
            }
        }
        self.check_two_routes(host);
    }

    /// INV-40: with a quorum, no two routes with a lease lead to different masters.
    fn check_two_routes(&mut self, host: usize) {
        if self.config.quorum < 2 {
            return;
        }
        let open = |at: usize| {
            let sidecar =
                self.hosts[at].sidecar.as_ref().filter(|sidecar| sidecar.has_lease(self.now))?;
            let Route::Forward { run_id, .. } = sidecar.route else { return None };
            let mut redis = self.hosts.iter().map(|machine| &machine.redis);
            redis.any(|redis| redis.run_id == run_id && redis.is_master()).then_some(run_id)
        };
        let Some(run) = open(host) else { return };
        let is_by_hand =
            |run| self.host_of_run(run).is_some_and(|it| self.excuses_order_by_hand(it));
        let other = (0..self.hosts.len()).find(|at| {
            open(*at).is_some_and(|other| other != run && !is_by_hand(run) && !is_by_hand(other))
        });
        if let Some(other) = other {
            let host_name = host_name(other);
            self.record_violation("INV-40", host, || {
                format!("forwards to {run:?}, {host_name} to another one")
            });
        }
    }

    /// INV-24: among nodes that all reach each other, two masters accept clients only briefly.
    pub(super) fn check_two_masters(&mut self) {
        let mut routes: Vec<(usize, RunId)> = Vec::new();
        for (host, machine) in self.hosts.iter().enumerate() {
            let Some(sidecar) = machine.sidecar.as_ref().filter(|sidecar| !sidecar.frozen) else {
                continue;
            };
            if let Route::Forward { run_id, .. } = sidecar.route
                && sidecar.has_lease(self.now)
            {
                routes.push((host, run_id));
            }
        }

        let split_brain = routes.iter().any(|(a, run)| {
            routes.iter().any(|(b, other)| {
                a < b
                    && run != other
                    && !self.excuses(Boundary::Partition, !self.fully_connected(*a, *b))
            })
        });
        if !split_brain {
            self.invariants.two_masters_since = None;
            return;
        }
        let since = *self.invariants.two_masters_since.get_or_insert(self.now);
        if self.now - since > MAX_SPLIT_BRAIN {
            let text = format!("{routes:?}");
            self.record_violation("INV-24", routes[0].0, || {
                format!("two masters accept clients: {text}")
            });
        }
    }

    /// Whether two hosts reach each other and every other running sidecar, without a recent fault.
    fn fully_connected(&self, a: usize, b: usize) -> bool {
        let duration = 200 * MS;
        self.net.is_stable(self.now, a, b, duration)
            && (0..self.hosts.len()).filter(|c| self.hosts[*c].sidecar.is_some()).all(|c| {
                c == a
                    || c == b
                    || (self.net.is_stable(self.now, a, c, duration)
                        && self.net.is_stable(self.now, b, c, duration))
            })
    }

    /// INV-38: with a quorum, an old master acknowledges no write once a newer master accepts
    /// clients.
    pub(crate) fn check_ack(&mut self, host: usize, run: RunId, write: WriteId) {
        let NewestLeadership { epoch, run_id: newest, .. } = self.invariants.newest_leadership;
        if self.config.quorum < 2 || run == newest || newest.is_none() {
            return;
        }
        let ordered = self.invariants.transfers.iter().any(|transfer| transfer.epoch == epoch);
        let master = self.host_of_run(newest);
        let held = |at: usize| {
            self.history.is_prefix(self.history.dataset_after(write), self.hosts[at].redis.data)
        };
        // An acting leader that promotes its own Redis sends no transfer.
        let is_switchover = ordered || master.is_some_and(|it| self.has_handed_over(it));
        let may_be_late = is_switchover || self.config.sync_replicas > 0;
        let is_replaced =
            |at: usize| self.replaces(self.data(at), self.history.dataset_after(write));
        // If the newer master has ended meanwhile, its successor will be one of the other copies.
        let is_kept = master.map_or_else(|| (0..self.hosts.len()).any(held), held);
        if (may_be_late && is_kept)
            || self.excuses(Boundary::DiscardedByPerson, ordered && master.is_some_and(is_replaced))
        {
            return;
        }
        self.record_violation("INV-38", host, || {
            format!("write {write} acknowledged by {run:?} after {newest:?} opened in {epoch}")
        });
    }

    /// INV-47: a read must see every write that any client knew of before the read was sent.
    /// `known` is the newest such write, and `write` is the newest write that the read saw.
    pub(crate) fn check_read(
        &mut self,
        host: usize,
        run_id: RunId,
        write: WriteId,
        known: Option<WriteId>,
    ) {
        let read_data = self.history.dataset_after(write);
        let Some(known) = known else { return };
        let known_data = self.history.dataset_after(known);
        if !self.history.is_prefix(known_data, read_data)
            && !self.excuses(Boundary::DiscardedByPerson, self.replaces(read_data, known_data))
        {
            self.record_violation("INV-47", host, || {
                format!("a read sees write {write} of {run_id:?}, but not write {known}")
            });
        }
    }

    /// Records that a session of this sidecar has seen a write of the master `run_id`.
    pub(crate) fn record_session_ack(&mut self, host: usize, run_id: RunId, write: WriteId) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let at = now + sidecar.clock_offset;
        let sessions = &mut sidecar.sessions;
        if sessions.master == Some(run_id) {
            if sessions.acked.len() == MAX_TRACKED_REPLIES {
                sessions.acked.remove(0);
            }
            sessions.acked.push((at, write));
        }
    }

    /// INV-45: a session that moves to another master has seen no write that this master lacks.
    pub(crate) fn check_moved_sessions(
        &mut self,
        host: usize,
        route: &Route,
        move_policy: MovePolicy,
    ) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let sessions = &mut sidecar.sessions;
        let before = match move_policy {
            MovePolicy::None => 0,
            MovePolicy::Lossless => u64::MAX,
            MovePolicy::Failover { replied_before } | MovePolicy::Switchover { replied_before } => {
                replied_before.0
            }
        };
        sessions.moved_before = sessions.moved_before.min(before);
        let (run_id, limit) = (route.run_id(), sessions.moved_before);
        sessions.acked.retain(|(at, _)| *at < limit);
        let Some(run_id) = run_id else { return };
        sessions.moved_before = u64::MAX;
        if sessions.master.replace(run_id) == Some(run_id) {
            return;
        }
        sessions.move_policy = move_policy;
        let acked: Vec<WriteId> = sessions.acked.iter().map(|(_, write)| *write).collect();
        let Some(master) = self.host_of_run(run_id) else { return };
        let data = self.data(master);
        let missing = acked
            .iter()
            .find(|write| !self.history.is_prefix(self.history.dataset_after(**write), data));
        if let Some(write) = missing {
            self.record_violation("INV-45", host, || {
                format!("a session that saw write {write} moves to {run_id:?}, by {move_policy:?}")
            });
        }
    }
}
