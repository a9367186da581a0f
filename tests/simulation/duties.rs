//! More duties of the driver: leases, small wishes and questions to a Redis, what people ask for.

use hive_election::frame::AdminResult;
use hive_election::{AdminRequest, Input, NodeId, RedisAddr, Target, Time};

use crate::checks_planned::TrackedAdminRequest;
use crate::world::World;

impl World {
    /// From this moment on the proxies judge by this lease.
    pub fn set_lease(&mut self, host: usize, until: Option<Time>) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        // The boot-time clock of every host is virtual time: it runs through every sleep.
        sidecar.lease_deadline = until.map(|until| until.0);
        self.check_leased_route(host);
    }

    /// `CONFIG SET min-replicas-to-write`, repeated until the run it is meant for has taken it.
    pub fn apply_min_replicas(&mut self, host: usize, generation: u32) {
        let Some(sidecar) = self.sidecar(host, generation).filter(|sidecar| !sidecar.frozen) else {
            return;
        };
        let pending = sidecar.pending_min_replicas;
        self.store_metadata(host, generation);
        let Some((target, run_id, replicas)) = pending else { return };
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let watched = sidecar.watch.as_ref().and_then(|watch| watch.process).map(|to| to.0);
        let server = match target {
            Target::Local => Some(host),
            Target::Watched => watched,
        };
        let Some(server) = server.filter(|server| self.net.can_reach_redis(host, *server)) else {
            return;
        };
        let now = self.now;
        let redis = &mut self.hosts[server].redis;
        let other = redis.alive && redis.run_id != run_id;
        let applied = redis.is_serving(now) && redis.run_id == run_id;
        if applied {
            redis.min_replicas = replicas;
            self.log(server, || format!("redis asks for {replicas} replicas to write"));
        }
        if let Some(sidecar) = self.sidecar(host, generation).filter(|_| applied || other) {
            sidecar.pending_min_replicas = None;
        }
    }

    /// `CONFIG SET cluster-announce-hostname`: what a run keeps for its node.
    pub fn store_metadata(&mut self, host: usize, generation: u32) {
        let Some(sidecar) = self.sidecar(host, generation).filter(|sidecar| !sidecar.frozen) else {
            return;
        };
        let watched = sidecar.watch.as_ref().and_then(|watch| watch.process).map(|to| to.0);
        let pending = sidecar.pending_metadata;
        if self.hosts[host].rejects_metadata {
            return;
        }
        for (slot, server) in [Some(host), watched].into_iter().enumerate() {
            let (Some((run_id, metadata)), Some(server)) = (pending[slot], server) else {
                continue;
            };
            let redis = &self.hosts[server].redis;
            if !redis.is_serving(self.now) || !self.net.can_reach_redis(host, server) {
                continue;
            }
            if redis.run_id == run_id {
                self.hosts[server].redis.metadata = Some(metadata);
            }
            let own = self.hosts[host].redis.run_id == run_id;
            if let Some(sidecar) = self.sidecar(host, generation) {
                sidecar.pending_metadata[slot] = None;
            }
            if own && metadata.sync.is_some() {
                self.deliver(
                    host,
                    generation,
                    Input::MetadataRead { run_id, metadata: Some(metadata), is_local: own },
                );
            }
        }
    }

    /// `CLIENT LIST` of the watched master: whether this hive has a connection there.
    pub fn check_for_sidecar(
        &mut self,
        host: usize,
        generation: u32,
        addr: RedisAddr,
        node: NodeId,
    ) {
        let Some(sidecar) = self.sidecar(host, generation).filter(|sidecar| !sidecar.frozen) else {
            return;
        };
        let watch = sidecar.watch.as_ref().filter(|watch| watch.master.addr == addr);
        let Some((server, server_generation)) = watch.and_then(|watch| watch.process) else {
            return;
        };
        let redis = &self.hosts[server].redis;
        let is_serving = redis.is_serving(self.now) && redis.generation == server_generation;
        if !is_serving || !self.net.can_reach_redis(host, server) {
            return;
        }
        let run_id = redis.run_id;
        // A process that is stopped keeps its connections; one that was killed has none.
        let connected = |other: &usize| {
            let sidecar = self.hosts[*other].sidecar.as_ref().filter(|sidecar| sidecar.me == node);
            sidecar.is_some_and(|sidecar| {
                let watches = sidecar.watch.as_ref().and_then(|w| w.process)
                    == Some((server, server_generation));
                *other == server || watches
            })
        };
        let has_sidecar = (0..self.hosts.len()).any(|other| connected(&other));
        self.schedule_input(
            500,
            host,
            generation,
            Input::SidecarChecked { addr, run_id, node, has_sidecar },
        );
    }

    /// A person asks a hive for something. The token of the question.
    pub fn admin_request(&mut self, host: usize, request: AdminRequest) -> u64 {
        let token = self.invariants.admin_requests.len() as u64 + 1;
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return token };
        let (generation, since) = (sidecar.generation, self.now);
        let tracked = TrackedAdminRequest {
            host,
            generation,
            since,
            result: None,
            text: String::new(),
            abandoned: false,
        };
        self.invariants.admin_requests.push(tracked);
        self.log(host, || format!("is asked for {request:?}, token {token}"));
        self.deliver(host, generation, Input::AdminRequest { token, request });
        token
    }

    /// What a question was answered with.
    pub fn admin_result(&self, token: u64) -> Option<AdminResult> {
        self.invariants.admin_requests.get(token as usize - 1).and_then(|tracked| tracked.result)
    }
}
