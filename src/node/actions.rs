//! Executes what the election decides.

use std::time::Instant;

use hive_election::{Action, ElectionStatus, MovePolicy, RedisAddr, Route, Target};

use super::Node;
use super::reads::ReadEndpoint;

impl Node {
    pub(super) fn execute(&mut self, action: Action) {
        match action {
            Action::Broadcast(frame) => self.peers.broadcast(&frame),
            Action::Send { to, frame } => self.peers.send(to, &frame),
            Action::Dial(addresses) => self.peers.set_dial_targets(addresses),
            Action::Resolve => self.discovery.resolve_now(),
            Action::Route { id, route, move_policy } => self.handle_route(id, route, move_policy),
            Action::Redis { id, target, run_id, order } => {
                tracing::debug!(at = ?target, ?order, "order to a Redis");
                let local_copy = self.local_copy();
                if let (Some(read_endpoint), Target::Local) = (&mut self.read_endpoint, target) {
                    read_endpoint.handle_order(&order, local_copy);
                }
                self.redis.send_order(id, target, run_id, order);
            }
            Action::SetMinReplicas { target, run_id, replicas } => {
                self.redis.set_min_replicas(target, run_id, replicas);
            }
            Action::StoreMetadata { target, run_id, metadata } => {
                self.redis.store_metadata(target, run_id, metadata)
            }
            Action::AwaitCopies(master) => {
                self.proxy.set_sync_replicas(master.is_some());
                self.markers.iter().for_each(|markers| markers.set_target(master));
            }
            Action::MarkerConfirmed(number) => self.proxy.confirm_marker(number),
            Action::CheckSidecar { addr, node } => self.redis.check_sidecar(addr, node),
            Action::Lease(until) => {
                self.proxy.set_lease(until);
                self.route_publisher.set_lease(until);
                if let Some(read_endpoint) = &mut self.read_endpoint {
                    read_endpoint.handle_lease(until);
                }
            }
            Action::AdminResponse { token, result, message: text } => {
                let epoch = self.election.status().epoch;
                if let Some(request) = self.pending_requests.complete(token, result, text.clone()) {
                    self.journal.record_request(request, &text, epoch);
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
            Action::Probe(addr) if addr == self.local_redis => self.redis.probe_own_address(addr),
            Action::Probe(addr) => self.redis.probe(addr),
            Action::Exit => self.shutdown.release(Instant::now()),
            Action::CancelExit => self.cancel_shutdown(),
        }
    }

    /// Other nodes need this one again: it serves clients as before.
    fn cancel_shutdown(&mut self) {
        self.shutdown.cancel_release();
        let reads_reopened = self.read_endpoint.as_ref().map_or(Ok(()), ReadEndpoint::reopen);
        if let Err(error) = self.proxy.reopen().and(reads_reopened) {
            tracing::warn!(
                event = "reopen_failed", %error,
                "this node is needed again, but cannot accept new clients"
            );
        }
    }

    /// Sends a route to all endpoints.
    pub(super) fn send_route(&mut self, (id, route, move_policy): (u64, Route, MovePolicy)) {
        tracing::debug!(id, ?route, keep = ?move_policy, "route");
        self.route_changed = true;
        self.direct_clients
            .iter_mut()
            .for_each(|direct_clients| direct_clients.handle_route(&route));
        let local_copy = self.local_copy();
        if let Some(read_endpoint) = &mut self.read_endpoint {
            read_endpoint.handle_route(id, &route, local_copy);
        }
        match &self.markers {
            Some(_) => self.route_publisher.set_route(
                id,
                &self.route_via_leader(route.clone()),
                move_policy,
            ),
            None => self.route_publisher.set_route(id, &route, move_policy),
        }
        self.proxy.set_route(id, route, move_policy);
    }

    /// With `--sync-replicas`, proxies beside applications connect to the write port of the leader, because only nodes
    /// know when a write is confirmed.
    fn route_via_leader(&self, mut route: Route) -> Route {
        let (_, _, leadership) = self.election.role_summary();
        let leader = leadership.map_or(self.local_redis.ip, |leadership| leadership.leader.ip);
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
    pub(super) fn handle_route(&mut self, id: u64, route: Route, move_policy: MovePolicy) {
        self.status_builder.record_route(&route);
        let update = self.standby.handle_route((id, route, move_policy), &self.election.status());
        self.send_route(update);
    }

    /// Serves clients, or refuses them, if that has changed without a new route.
    pub(super) fn reevaluate_route(&mut self, view: &ElectionStatus) {
        if let Some(update) = self.standby.reevaluate(view) {
            self.send_route(update);
        }
    }
}
