//! What happens when a node acts, and what it sees of it: messages, orders to Redis, probes, connections.

use super::*;

impl World {
    /// Turns a look into what is seen.
    pub(super) fn look(&self, host: usize, waiting: Waiting) -> Waiting {
        let input = match waiting {
            Waiting::Local => Input::LocalRedis(self.redis_at(redis_addr(host))),
            Waiting::Watched => match self.hosts[host].watch {
                Some(master) => {
                    Input::WatchedMaster { addr: master.addr, state: self.redis_at(master.addr) }
                }
                None => return waiting,
            },
            Waiting::Probe(addr) => Input::ProbeResult { addr, state: self.redis_at(addr) },
            Waiting::Dialled(addr) => Input::DialResult { addr, result: self.outcome(addr) },
            Waiting::Dns => Input::DnsResolved((0..self.hosts.len()).map(node).collect()),
            Waiting::Bytes { from, .. } if !self.hosts[host].linked[from] => {
                return Waiting::Watched;
            }
            other => return other,
        };
        Waiting::Input(Box::new(input))
    }

    fn redis_at(&self, addr: RedisAddr) -> RedisState {
        let there = self.at(addr.ip).map(|at| &self.hosts[at].redis).filter(|redis| redis.alive);
        there.map_or(RedisState::Gone, |redis| {
            let attached = |host: &&Host| host.redis.link_up && host.redis.upstream == Some(addr);
            let replicas = self.hosts.iter().filter(attached).count();
            RedisState::Up(redis.passport(replicas as u32))
        })
    }

    fn outcome(&self, addr: NodeId) -> DialResult {
        match self.at(addr.ip).filter(|at| self.hosts[*at].core.is_some()) {
            Some(at) => DialResult::Node { node: addr, incarnation: Incarnation(at as u64 + 1) },
            None => DialResult::Refused,
        }
    }

    pub(super) fn execute(
        &mut self,
        host: usize,
        took: Micros,
        action: Action,
        bytes: Option<Bytes>,
    ) {
        match action {
            Action::Broadcast(_) => {
                let bytes = bytes.unwrap_or_default();
                if bytes.len() > self.longest.len() {
                    self.longest = bytes.clone();
                }
                (0..self.hosts.len()).for_each(|to| self.post(host, to, took, &bytes));
            }
            Action::Send { to, .. } => {
                if let Some(to) = self.at(to.ip) {
                    self.post(host, to, took, &bytes.unwrap_or_default());
                }
            }
            Action::Dial(wanted) => {
                self.hosts[host].wanted = wanted;
                self.dial(host);
            }
            Action::Resolve => {
                let listed = Input::DnsResolved((0..self.hosts.len()).map(node).collect());
                self.input(took + 2 * NETWORK, host, Waiting::Input(Box::new(listed)));
            }
            Action::Route { id, route, move_policy: _ } => {
                self.hosts[host].route = route;
                let routed = Waiting::Input(Box::new(Input::RouteConfirmed { id }));
                self.input(took + ROUTED, host, routed);
            }
            Action::Redis { id, order, .. } => {
                self.hosts[host].order_no += 1;
                let no = self.hosts[host].order_no;
                let span = match order {
                    RedisOrder::Detach => PARK,
                    RedisOrder::Follow(_) => FOLLOW,
                    RedisOrder::Promote { .. } => PROMOTE,
                    RedisOrder::PauseWrites { .. } | RedisOrder::ResumeWrites => NETWORK,
                    RedisOrder::Rescue => PARK,
                };
                self.after(took + span, Event::Order { host, no, id, order });
            }
            Action::Watch(master) => {
                self.hosts[host].watch = master;
                self.input(took + 2 * NETWORK, host, Waiting::Watched);
            }
            Action::Probe(addr) => self.input(took + 2 * NETWORK, host, Waiting::Probe(addr)),
            // The dead refuse connections here: nothing is ever fenced.
            Action::Fence { .. } | Action::LiftFence | Action::Exit | Action::CancelExit => {}
            Action::SetMinReplicas { .. }
            | Action::StoreMetadata { .. }
            | Action::CheckSidecar { .. }
            | Action::Lease(_)
            | Action::AwaitCopies(_)
            | Action::MarkerConfirmed(_)
            | Action::AdminResponse { .. } => {}
        }
    }

    fn post(&mut self, from: usize, to: usize, took: Micros, bytes: &Bytes) {
        if from != to && self.hosts[from].linked[to] {
            let delay = took + NETWORK - 50 + self.below(100);
            // A link keeps the order of its frames.
            let arrives = (self.now + delay).max(self.hosts[from].arrived[to]);
            self.hosts[from].arrived[to] = arrives;
            let bytes = bytes.clone();
            self.input(arrives - self.now, to, Waiting::Bytes { from, bytes });
        }
    }

    /// Every wanted address without a link; a dial and its answer take a round trip.
    pub(super) fn dial(&mut self, host: usize) {
        for addr in self.hosts[host].wanted.clone() {
            let Some(other) = self.at(addr.ip).filter(|other| *other != host) else { continue };
            if self.hosts[host].linked[other] || self.hosts[host].core.is_none() {
                continue;
            }
            if self.hosts[other].core.is_some() {
                self.hosts[host].linked[other] = true;
                self.hosts[other].linked[host] = true;
                self.input(2 * NETWORK, other, Waiting::Dialled(node(host)));
            }
            self.input(2 * NETWORK, host, Waiting::Dialled(addr));
        }
    }

    pub(super) fn sync(&mut self, host: usize, link_no: u32) {
        let redis = &self.hosts[host].redis;
        let Some(to) = redis.upstream.filter(|_| redis.alive && redis.link_no == link_no) else {
            return;
        };
        let from = self.at(to.ip).filter(|at| *at != host && self.hosts[*at].redis.feeds());
        match from {
            Some(from) if !redis.link_up => {
                let stream = self.hosts[from].redis.stream();
                self.hosts[host].redis.copy(&stream);
                self.input(100, host, Waiting::Local);
            }
            None if to != RedisAddr::DETACHED => self.after(SYNC, Event::Sync { host, link_no }),
            _ => {}
        }
    }

    /// What the master has goes to all that follow it.
    pub(super) fn feed(&mut self, master: usize) {
        let (addr, stream) = (redis_addr(master), self.hosts[master].redis.stream());
        for host in &mut self.hosts {
            if host.redis.link_up && host.redis.upstream == Some(addr) {
                host.redis.copy(&stream);
            }
        }
    }
}
