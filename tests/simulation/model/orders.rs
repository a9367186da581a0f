//! Commands from a sidecar to a Redis: the orders of the election, fences and settings. A command
//! takes time, can wait inside a frozen Redis, and is lost if its connection is reset.

use hive_election::{
    Input, Master, OrderError, RedisAddr, RedisOrder, ReplicationInfo, RunId, Target,
};

use crate::redis::QueuedCommand;
use crate::world::{MS, Micros, ProcessId, SEC, SimEvent, World};

/// How long a sidecar waits for the watched master to answer an order.
const WATCHED_ORDER_TIMEOUT: Micros = SEC;

/// How long a sidecar waits for its own Redis to answer an order (`--redis-timeout`).
const LOCAL_ORDER_TIMEOUT: Micros = 7 * SEC;

/// The longest time for which a master's writes are paused while its data is saved to
/// `--rescue-dir`.
const RESCUE_PAUSE: Micros = 10 * SEC;

/// An order of the election that has not been answered yet.
pub(crate) struct PendingOrder {
    pub id: u64,
    pub run_id: RunId,
    pub order: RedisOrder,
    pub(crate) order_no: u32,
    /// The Redis at the other end of the connection. `None` if there is no connection.
    pub process: Option<ProcessId>,
    /// Only for `RedisOrder::Rescue`, which saves the data to a file and then detaches the Redis:
    /// whether the save has been started.
    saved: bool,
    /// Redis has answered, and the reply is on its way.
    pub(crate) is_answered: bool,
}

/// A `REPLICAOF` that was sent to a silent old master. It stays in the connection, so that the
/// Redis executes it when it wakes (ELECTION 4.6a).
pub(crate) struct PendingFence {
    pub to: RedisAddr,
    pub process: ProcessId,
}

/// The index of a target in `Sidecar::orders` and `Sidecar::pending_metadata`.
pub(crate) fn order_slot(target: Target) -> usize {
    match target {
        Target::Local => 0,
        Target::Watched => 1,
    }
}

/// Carrying commands from a sidecar to a Redis, and their replies back.
impl World {
    /// Executes `Action::Redis`. The new order cancels an unanswered one to the same target.
    pub(crate) fn send_order(
        &mut self,
        host: usize,
        id: u64,
        target: Target,
        run_id: RunId,
        order: RedisOrder,
    ) {
        let own = (host, self.hosts[host].redis.generation);
        let max_delay = self.hosts[host].order_delay.max(200);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.order_no += 1;
        let (generation, order_no) = (sidecar.generation, sidecar.order_no);
        let (process, timeout) = match target {
            Target::Local => (Some(own), LOCAL_ORDER_TIMEOUT),
            Target::Watched => {
                (sidecar.watch.as_ref().and_then(|watch| watch.process), WATCHED_ORDER_TIMEOUT)
            }
        };
        let slot = order_slot(target);
        sidecar.orders[slot] = Some(PendingOrder {
            id,
            run_id,
            order,
            order_no,
            process,
            saved: false,
            is_answered: false,
        });
        let delay = self.rng.between(100, max_delay);
        self.schedule_in(delay, SimEvent::Order { host, generation, order_no });
        self.schedule_in(timeout, SimEvent::OrderTimeout { host, generation, order_no });
    }

    /// An order arrives at its Redis, which executes it, or lets it wait if it is frozen or busy.
    pub(crate) fn handle_order(&mut self, host: usize, generation: u32, order_no: u32) {
        let (now, stuck) = (self.now, self.hosts[host].drops_vote_requests);
        let Some(order) = self.pending_order(host, generation, order_no) else { return };
        let (run_id, command, saved) = (order.run_id, order.order, order.saved);
        let Some((server, server_generation)) = order.process else {
            return self.send_order_reply(host, generation, order_no, Err(OrderError::Gone));
        };
        if !self.net.can_reach_redis(host, server) {
            return self.schedule_in(50 * MS, SimEvent::Order { host, generation, order_no });
        }
        let redis = &mut self.hosts[server].redis;
        // An order to the watched master fails if that Redis has restarted, because the order's
        // connection is closed. A sidecar reconnects to its own Redis, so there a restart is only
        // noticed by the run id.
        if !redis.alive || (server != host && redis.generation != server_generation) {
            return self.send_order_reply(host, generation, order_no, Err(OrderError::Gone));
        }
        if redis.run_id != run_id {
            return self.send_order_reply(host, generation, order_no, Err(OrderError::OtherRun));
        }
        if stuck && matches!(command, RedisOrder::Promote { .. }) {
            return;
        }
        if redis.frozen {
            redis.queued.push(QueuedCommand::Order { host, generation, order_no });
        } else if redis.is_busy(now) || redis.is_loading() {
            self.schedule_in(50 * MS, SimEvent::Order { host, generation, order_no });
        } else if self
            .unreadable_master(host)
            .is_some_and(|it| command == RedisOrder::Follow(self.redis_addr(it)))
        {
            let refusal = OrderError::Refused("a full sync from that master would fail".into());
            self.send_order_reply(host, generation, order_no, Err(refusal));
        } else if command == RedisOrder::Rescue && !saved {
            self.start_rescue_save(host, generation, order_no, server);
        } else {
            self.store_metadata(host, generation);
            self.check_order(server, command);
            self.prepare_fence(host, server, command);
            let outcome = self.apply_order(server, command);
            if command.promotes() {
                self.refresh_fence(host, server);
            }
            self.end_own_pause((host, generation), server, command);
            self.send_order_reply(host, generation, order_no, outcome);
        }
    }

    /// As in `src/redis`, a sidecar that has paused the writes of a Redis ends that pause when it
    /// attaches this Redis, which could not apply the stream otherwise.
    fn end_own_pause(&mut self, sidecar: (usize, u32), server: usize, order: RedisOrder) {
        let paused_by = &mut self.hosts[server].redis.paused_by;
        match order {
            RedisOrder::PauseWrites { .. } => *paused_by = Some(sidecar),
            RedisOrder::Follow(_) if *paused_by == Some(sidecar) => self.resume_writes(server),
            _ => {}
        }
    }

    /// Begins a rescue: pauses the writes of a master, and repeats the order when the save is done.
    fn start_rescue_save(&mut self, host: usize, generation: u32, order_no: u32, server: usize) {
        if self.hosts[server].redis.is_master() {
            self.pause_writes(server, RESCUE_PAUSE);
            self.hosts[server].redis.paused_to_save = true;
        }
        if let Some(order) = self.pending_order(host, generation, order_no) {
            order.saved = true;
        }
        let duration = self.rng.between(self.config.rescue_time.0, self.config.rescue_time.1);
        self.schedule_in(duration, SimEvent::Order { host, generation, order_no });
    }

    fn pending_order(
        &mut self,
        host: usize,
        generation: u32,
        order_no: u32,
    ) -> Option<&mut PendingOrder> {
        let sidecar = self.sidecar(host, generation)?;
        sidecar.orders.iter_mut().flatten().find(|order| order.order_no == order_no)
    }

    fn send_order_reply(
        &mut self,
        host: usize,
        generation: u32,
        order_no: u32,
        outcome: Result<ReplicationInfo, OrderError>,
    ) {
        if let Some(order) = self.pending_order(host, generation, order_no) {
            order.is_answered = true;
        }
        let max_delay = self.hosts[host].order_delay.max(300);
        let delay = self.rng.between(100, max_delay);
        self.schedule_in(
            delay,
            SimEvent::OrderReply { host, generation, order_no, outcome: Box::new(outcome) },
        );
    }

    pub(crate) fn handle_order_reply(
        &mut self,
        host: usize,
        generation: u32,
        order_no: u32,
        outcome: Result<ReplicationInfo, OrderError>,
    ) {
        let Some(order) = self.pending_order(host, generation, order_no) else { return };
        let (id, process) = (order.id, order.process);
        if let Some((server, _)) = process
            && !self.net.can_reach_redis(host, server)
        {
            // The reply cannot get through. It is retried until the order times out.
            let outcome = Box::new(outcome);
            return self.schedule_in(
                50 * MS,
                SimEvent::OrderReply { host, generation, order_no, outcome },
            );
        }
        self.finish_order(host, generation, order_no, id, outcome);
    }

    fn finish_order(
        &mut self,
        host: usize,
        generation: u32,
        order_no: u32,
        id: u64,
        outcome: Result<ReplicationInfo, OrderError>,
    ) {
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        for order in &mut sidecar.orders {
            *order = order.take().filter(|order| order.order_no != order_no);
        }
        // Polls and orders share one connection, so an order does not overtake an earlier poll.
        self.deliver_poll(host, generation);
        self.deliver(host, generation, Input::OrderDone { id, result: outcome });
    }

    /// Handles the timeout of an order. If its Redis is frozen or unreachable, the connection is
    /// reset, so that the order fails and is never executed. An order to a busy or loading Redis
    /// does not time out: it keeps waiting for that Redis.
    pub(crate) fn handle_order_timeout(&mut self, host: usize, generation: u32, order_no: u32) {
        let Some(order) = self.pending_order(host, generation, order_no) else { return };
        let (id, process) = (order.id, order.process);
        let Some((server, _)) = process else { return };
        if self.hosts[server].redis.frozen || !self.net.can_reach_redis(host, server) {
            self.hosts[server]
                .redis
                .queued
                .retain(|queued| *queued != QueuedCommand::Order { host, generation, order_no });
            self.finish_order(host, generation, order_no, id, Err(OrderError::Silent));
        }
    }

    pub(crate) fn send_fence(&mut self, host: usize, master: Master, to: RedisAddr) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let watch = sidecar.watch.as_ref().filter(|watch| watch.master.run_id == master.run_id);
        let Some(process) = watch.and_then(|watch| watch.process) else { return };
        if self.hosts[process.0].redis.run_id != master.run_id {
            return;
        }
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.order_no += 1;
            sidecar.fence = Some(PendingFence { to, process });
            let (generation, order_no) = (sidecar.generation, sidecar.order_no);
            sidecar.fence_no = order_no;
            self.schedule_in(300, SimEvent::Fence { host, generation, order_no });
        }
    }

    /// A fence, the `REPLICAOF` that demotes a replaced master, arrives at that Redis. A frozen or
    /// busy Redis executes it later.
    pub(crate) fn handle_fence(&mut self, host: usize, generation: u32, order_no: u32) {
        let now = self.now;
        let Some(sidecar) =
            self.sidecar(host, generation).filter(|sidecar| sidecar.fence_no == order_no)
        else {
            return;
        };
        let Some(fence) = sidecar.fence.as_ref() else { return };
        let ((server, server_generation), to) = (fence.process, fence.to);
        let open = self.net.can_reach_redis(host, server);
        let redis = &mut self.hosts[server].redis;
        if !redis.alive || redis.generation != server_generation {
            return;
        }
        if !open {
            // The path is cut, so TCP gets no acknowledgement for the fence, and the sidecar
            // discards it.
            if let Some(sidecar) = self.sidecar(host, generation) {
                sidecar.fence = None;
            }
        } else if redis.is_busy(now) || redis.is_loading() {
            self.schedule_in(50 * MS, SimEvent::Fence { host, generation, order_no });
        } else if redis.frozen {
            redis.queued.push(QueuedCommand::Fence { host, generation, order_no });
        } else {
            self.log(server, || format!("redis is fenced: follows {to}"));
            self.check_order(server, RedisOrder::Follow(to));
            let _ = self.apply_order(server, RedisOrder::Follow(to));
            if let Some(sidecar) = self.sidecar(host, generation) {
                sidecar.fence = None;
            }
        }
    }

    /// Sends the pending metadata and `CONFIG SET min-replicas-to-write`. A setting stays pending,
    /// and is retried at each poll, until its Redis accepts it or has been replaced.
    pub(crate) fn apply_settings(&mut self, host: usize, generation: u32) {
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
            self.log(server, || format!("redis has min-replicas-to-write {replicas}"));
        }
        if let Some(sidecar) = self.sidecar(host, generation).filter(|_| applied || other) {
            sidecar.pending_min_replicas = None;
        }
    }

    /// Stores the pending metadata in Redis, as `CONFIG SET cluster-announce-hostname` does.
    fn store_metadata(&mut self, host: usize, generation: u32) {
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

    /// Executes an order that comes from an operator instead of a sidecar.
    pub fn send_external_order(&mut self, host: usize, order: RedisOrder) {
        self.log(host, || format!("an operator sends {order:?}"));
        // If this Redis loses its data because of the order, the checks must not blame the
        // election.
        self.allow_discarding(host, crate::fault_model::Boundary::OrderByHand);
        self.invariants.orders_by_hand.insert(host, self.now);
        let _ = self.apply_order(host, order);
        self.notify_redis_change(host, 20 * MS);
    }
}

/// What a Redis does with an order.
impl World {
    /// A frozen Redis wakes and executes the commands that it has received, in their order.
    /// Commands of connections that were reset meanwhile are dropped.
    pub(crate) fn execute_queued(&mut self, server: usize) {
        let queued = std::mem::take(&mut self.hosts[server].redis.queued);
        for command in queued {
            match command {
                QueuedCommand::Order { host, generation, order_no } => {
                    if self.sidecar(host, generation).is_some() {
                        self.handle_order(host, generation, order_no);
                    }
                }
                QueuedCommand::Fence { host, generation, order_no } => {
                    self.handle_fence(host, generation, order_no)
                }
                QueuedCommand::Request(request) => {
                    let route_no = self
                        .sidecar(request.host, request.generation)
                        .map(|sidecar| sidecar.route_no);
                    if route_no == Some(request.route_no) {
                        self.execute_request(request, server);
                    }
                }
            }
        }
    }

    /// Executes an order on a responsive Redis. Returns what `INFO` shows afterwards.
    fn apply_order(
        &mut self,
        server: usize,
        order: RedisOrder,
    ) -> Result<ReplicationInfo, OrderError> {
        if matches!(order, RedisOrder::Promote { .. }) && self.hosts[server].cannot_promote {
            return Err(OrderError::Refused("NOPERM".into()));
        }
        self.log(server, || format!("redis executes {order:?}"));
        match order {
            RedisOrder::PauseWrites { ms } => self.pause_writes(server, Micros::from(ms) * MS),
            RedisOrder::ResumeWrites => self.resume_writes(server),
            RedisOrder::Detach | RedisOrder::Rescue => self.detach(server),
            RedisOrder::DetachForFullSync => {
                if !self.hosts[server].redis.replication_info(self.now, 0).is_attached() {
                    return Err(OrderError::Refused("it is no longer attached".into()));
                }
                self.promote(server, false);
                self.detach(server);
            }
            RedisOrder::Follow(to) => self.follow(server, to),
            RedisOrder::Promote { was_empty } => self.promote(server, was_empty),
        }
        if self.hosts[server].redis.paused_to_save
            && !matches!(order, RedisOrder::PauseWrites { .. })
        {
            self.hosts[server].redis.paused_to_save = false;
            self.resume_writes(server);
        }
        let replicas = self.replica_count(server);
        Ok(self.hosts[server].redis.replication_info(self.now, replicas))
    }

    /// `CLIENT PAUSE ... WRITE`. As in Redis, it never shortens a pause that is in force.
    fn pause_writes(&mut self, server: usize, duration: Micros) {
        let until = self.now + duration;
        let redis = &mut self.hosts[server].redis;
        redis.paused_until = redis.paused_until.max(until);
        let (until, generation) = (redis.paused_until, redis.generation);
        self.schedule_at(until, SimEvent::PauseExpired { host: server, generation });
    }

    fn resume_writes(&mut self, server: usize) {
        let redis = &mut self.hosts[server].redis;
        (redis.paused_until, redis.paused_by) = (0, None);
        let generation = redis.generation;
        self.handle_pause_expired(server, generation);
    }

    fn detach(&mut self, server: usize) {
        let redis = &mut self.hosts[server].redis;
        if redis.is_master() && redis.data.keys() > 0 {
            redis.open_backlog(&mut self.rng);
        }
        if redis.follow(RedisAddr::DETACHED) {
            self.notify_redis_change(server, 30 * MS);
        }
    }

    pub fn follow(&mut self, server: usize, to: RedisAddr) {
        let redis = &mut self.hosts[server].redis;
        if redis.follow(to) {
            let (generation, link_no) = (redis.generation, redis.link_no);
            self.schedule_in(300, SimEvent::ReplicaConnect { host: server, generation, link_no });
            self.notify_redis_change(server, 30 * MS);
        }
    }

    pub fn promote(&mut self, server: usize, was_empty: bool) {
        if self.hosts[server].redis.data.is_empty() {
            self.hosts[server].redis.data = self.history.new_lineage();
        }
        let redis = &mut self.hosts[server].redis;
        let (changed, generation) = (redis.promote(&mut self.rng), redis.generation);
        if was_empty {
            redis.open_backlog(&mut self.rng);
        }
        if changed {
            self.switch_files_on(server);
            self.disconnect_replicas(server, generation);
            self.notify_redis_change(server, 30 * MS);
        }
    }
}
