//! Executes what the election decides.

use std::time::Instant;

use hive_election::{Action, Keep, RedisAddr, Route, Target, View};

use super::Node;
use super::reads::Reads;

impl Node {
    pub(super) fn execute(&mut self, action: Action) {
        match action {
            Action::Broadcast(frame) => self.peers.broadcast(&frame),
            Action::Send { to, frame } => self.peers.send(to, &frame),
            Action::Dial(addresses) => self.peers.dial(addresses),
            Action::Resolve => self.discovery.resolve_now(),
            Action::Route { id, route, keep } => self.route(id, route, keep),
            Action::Redis { id, at, run_id, order } => {
                tracing::debug!(?at, ?order, "order to a Redis");
                let local = self.local_copy();
                if let (Some(reads), Target::Own) = (&mut self.reads, at) {
                    reads.ordered(&order, local);
                }
                self.redis.order(id, at, run_id, order);
            }
            Action::MinReplicas { at, run_id, replicas } => {
                self.redis.min_replicas(at, run_id, replicas);
            }
            Action::Keep { at, run_id, kept } => self.redis.keep(at, run_id, kept),
            Action::AwaitCopies(master) => {
                self.proxy.await_copies(master.is_some());
                self.markers.iter().for_each(|markers| markers.send_to(master));
            }
            Action::Confirmed(number) => self.proxy.confirmed(number),
            Action::AskTended { addr, node } => self.redis.ask_tended(addr, node),
            Action::Lease(until) => {
                self.proxy.lease(until);
                self.routes.lease(until);
                if let Some(reads) = &mut self.reads {
                    reads.leased(until);
                }
            }
            Action::Answer { token, verdict, text } => {
                let epoch = self.core.view().epoch;
                if let Some(request) = self.asks.answer(token, verdict, text.clone()) {
                    self.journal.requested(request, &text, epoch);
                }
            }
            Action::Watch(master) => self.redis.watch(master),
            Action::Fence { master, to } => {
                tracing::warn!(
                    event = "fence_left", master = %master.addr,
                    "the old master does not answer: it is told to detach when it returns"
                );
                self.redis.fence(master, to);
            }
            Action::LiftFence => self.redis.lift_fence(),
            Action::Probe(addr) if addr == self.local => self.redis.try_outside(addr),
            Action::Probe(addr) => self.redis.probe(addr),
            Action::Exit => self.stopping.release(Instant::now()),
            Action::Stay => self.stay(),
        }
    }

    /// Other nodes need this one again: it serves clients as before.
    fn stay(&mut self) {
        self.stopping.keep();
        let reads = self.reads.as_ref().map_or(Ok(()), Reads::reopen);
        if let Err(error) = self.proxy.reopen().and(reads) {
            tracing::warn!(
                event = "reopen_failed", %error,
                "this node is needed again, but cannot accept new clients"
            );
        }
    }

    /// Sends a route to all endpoints.
    pub(super) fn send_route(&mut self, (id, route, keep): (u64, Route, Keep)) {
        tracing::debug!(id, ?route, ?keep, "route");
        self.route_due = true;
        self.direct.iter_mut().for_each(|direct| direct.routed(&route));
        let local = self.local_copy();
        if let Some(reads) = &mut self.reads {
            reads.routed(id, &route, local);
        }
        match &self.markers {
            Some(_) => self.routes.set(id, &self.through_leader(route.clone()), keep),
            None => self.routes.set(id, &route, keep),
        }
        self.proxy.route(id, route, keep);
    }

    /// With `--sync-replicas`, proxies beside applications connect to the write port of the leader, because only nodes
    /// know when a write is confirmed.
    fn through_leader(&self, mut route: Route) -> Route {
        let (_, _, leadership) = self.core.position();
        let leader = leadership.map_or(self.local.ip, |leadership| leadership.leader.ip);
        if let Route::Forward { master, .. } | Route::Held { master, .. } = &mut route
            && let Some(addr) = self.proxy.addresses().first()
        {
            *master = RedisAddr::new(leader, addr.port());
        }
        route
    }
}

impl Node {
    /// Sends a new route to all endpoints, or what they get instead.
    pub(super) fn route(&mut self, id: u64, route: Route, keep: Keep) {
        self.shown.routed(&route);
        let ordered = self.standby.order((id, route, keep), &self.core.view());
        self.send_route(ordered);
    }

    /// Serves clients, or refuses them, if that has changed without a new route.
    pub(super) fn review_route(&mut self, view: &View) {
        if let Some(ordered) = self.standby.review(view) {
            self.send_route(ordered);
        }
    }
}
