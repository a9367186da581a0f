//! The event loop of a node: passes one input at a time to the election, and executes the resulting
//! actions in order.
//!
//! A failover passes through here as follows. The peer links and the Redis connections send inputs.
//! The election answers with orders to a Redis and with a new route (`Node::execute`). The route
//! goes to all endpoints, and once all of them use it, the election gets the confirmation.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hive_app_proxy::node_route_server::{RoutePublisher, UpgradedConnection};
use hive_dataset::DatasetServices;
use hive_dataset::standby::StandbyGate;
use hive_discovery::Discovery;
use hive_election::{
    Action, Clocks, DataCopy, Election, ElectionStatus, Input, MovePolicy, PeerState, RedisAddr,
    RedisRole, RedisState, ReplicationInfo, Route, RunId, Target, Time, WallTime,
};
use hive_http::server::HttpServer;
use hive_net::{DeadlineTimer, boot_time_us, yield_to_readers};
use hive_peer::PeerLinks;
use hive_proxy::Proxy;
use hive_redis::{HistoryFile, LocalRedisStatus, RedisController};
use hive_secrets::Keyring;
use hive_status::admin::AdminCall;
use hive_status::chart_history::ChartHistory;
use hive_status::{Liveness, Status};
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until};

use super::journal::JournalRecorder;
use super::marker_publisher::MarkerService;
use super::maxclients_budget::{ConnectionBudget, SharedConnections, free_connections};
use super::metrics::MetricsCollector;
use super::pending_requests::PendingRequests;
use super::read_endpoint::{LocalCopyState, ReadEndpoint};
use super::refused_clients::RefusedClients;
use super::sentinel::{DirectClientCloser, SentinelAnnouncer};
use super::shutdown::{DRAIN_POLL_INTERVAL, Shutdown, ShutdownPhase};
use super::status::StatusBuilder;
use super::status_snapshot::NodeSnapshot;
use super::stored_history::StoredHistory;

/// The length of the input queue. While it is full, peer links and Redis connections are not read.
pub(super) const INPUT_QUEUE_SIZE: usize = 1024;

/// How many replicas get the master's scripts and settings in advance, in case they become the next
/// master. If there are more, those with the lowest addresses are chosen.
const MAX_SUCCESSORS: usize = 8;
/// The minimum time between two published statuses, unless the election reports an event.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// All parts of a node. The fields are visible only so that `start.rs` can fill them.
pub(super) struct Node {
    pub election: Election,
    /// The instant that is time 0 for the election.
    pub clock_origin: Instant,
    /// Fires at the election's next deadline.
    pub timer: DeadlineTimer,
    /// The buffer for the election's actions, reused to avoid an allocation for each input.
    pub actions: Vec<Action>,

    // What the loop waits for
    pub inputs: mpsc::Receiver<Input>,
    /// Each endpoint reports here the number of a route as soon as it uses that route.
    pub applied_routes: mpsc::UnboundedReceiver<(ClientEndpoint, u64)>,
    pub admin_calls: mpsc::Receiver<AdminCall>,
    pub app_proxy_connections: mpsc::Receiver<UpgradedConnection>,
    pub terminate: Signal,
    pub interrupt: Signal,

    // What executes the election's actions
    pub peers: PeerLinks,
    pub redis: RedisController,
    /// The address of the local Redis as other nodes and routes name it.
    pub local_redis: RedisAddr,
    /// The run id that the local Redis had when its copy was last in sync. A restarted Redis has
    /// another run id.
    pub synced_run_id: Option<RunId>,
    pub discovery: Discovery,
    pub pending_requests: PendingRequests,
    pub shutdown: Shutdown,
    pub dataset: DatasetServices,

    // The endpoints for clients
    /// The proxy of the write endpoint.
    pub proxy: Proxy,
    pub budget: ConnectionBudget,
    pub refused_clients: RefusedClients,
    pub read_endpoint: Option<ReadEndpoint>,
    /// Sends routes to application proxies (`redis-hive proxy`).
    pub route_publisher: RoutePublisher,
    pub route_acks: RouteAcks,
    pub standby: StandbyGate,
    /// How long the proxies keep forwarding after this loop last ran. A loop that hangs for longer
    /// may have missed a change of the master.
    pub freshness_timeout: Duration,
    /// `None` without `--sync-replicas`.
    pub markers: Option<MarkerService>,
    /// `None` without `--sentinel-port`.
    pub announcer: Option<SentinelAnnouncer>,
    /// The route has changed, and the Sentinel port does not announce that yet.
    pub route_changed: bool,
    /// From where the local Redis last replicated, and whether that link was up.
    pub local_link: (Option<RedisAddr>, bool),
    /// `None` without `--sentinel-announce master`.
    pub direct_clients: Option<DirectClientCloser>,

    // What the node reports
    pub _http: HttpServer,
    pub liveness: Arc<Liveness>,
    pub keyring: Keyring,
    pub journal: JournalRecorder,
    pub status_builder: StatusBuilder,
    /// `None` without a volume.
    pub history_file: Option<HistoryFile<StoredHistory>>,
    pub status_tx: watch::Sender<Arc<Status>>,
    /// When the status was last published. `None` makes the next tick publish a status without
    /// waiting for [`STATUS_INTERVAL`].
    pub status_published_at: Option<Instant>,
    pub history: ChartHistory,
    pub metrics: MetricsCollector,
}

impl Node {
    /// Runs until the node may exit. After each input, all other waiting inputs are handled before
    /// the election's timers, so that a waiting heartbeat is never mistaken for silence.
    pub async fn run_until_stopped(&mut self) {
        while !self.poll_shutdown() {
            let deadline = self.deadline();
            let announce_at = self.announcer.as_ref().and_then(SentinelAnnouncer::deadline);
            tokio::select! {
                biased;
                _ = self.terminate.recv() => self.handle_stop_signal(),
                _ = self.interrupt.recv() => self.handle_stop_signal(),
                Some(call) = self.admin_calls.recv() => {
                    let epoch = self.election.status().epoch;
                    if let Some(input) = self.pending_requests.register(call, epoch) {
                        self.handle_input(input);
                    }
                }
                Some(input) = self.inputs.recv() => {
                    self.handle_input(input);
                    // Markers and their acknowledgements need no tick, and each confirmed write
                    // would pay for the two polls of the kernel before it.
                    if self.is_tick_due() {
                        self.process_pending().await;
                    }
                }
                Some((endpoint, id)) = self.applied_routes.recv() => {
                    self.handle_route_applied(endpoint, id);
                }
                Some((stream, buffered)) = self.app_proxy_connections.recv() => {
                    self.route_publisher.add_connection(stream, buffered);
                }
                () = self.timer.wait_until(deadline) => self.process_pending().await,
                () = sleep_until(announce_at.unwrap_or(deadline).into()), if announce_at.is_some() => {
                    self.announce();
                }
                () = sleep(DRAIN_POLL_INTERVAL), if self.shutdown.is_draining() => {}
            }
        }
    }

    /// Handles all waiting inputs, and then the election's timers if they are due.
    async fn process_pending(&mut self) {
        // Read the clock before the inputs, because `tick` lets the proxies forward for a fixed
        // time from `read_at`. If this process is suspended below, a later time would let them
        // forward to an outdated master.
        let read_at = Time(boot_time_us());
        yield_to_readers().await;
        while let Ok((endpoint, id)) = self.applied_routes.try_recv() {
            self.handle_route_applied(endpoint, id);
        }
        // Limited, so that a peer that sends without a pause cannot delay the timers.
        for _ in 0..INPUT_QUEUE_SIZE {
            let Ok(input) = self.inputs.try_recv() else { break };
            self.handle_input(input);
        }
        if self.is_tick_due() {
            self.tick(read_at);
        }
    }

    fn deadline(&self) -> Instant {
        self.clock_origin + Duration::from_micros(self.election.deadline().0)
    }

    fn is_tick_due(&self) -> bool {
        self.deadline() <= Instant::now()
    }

    /// Lets the election handle its timers, and does the periodic work. All inputs that arrived
    /// before `read_at` have been handled.
    fn tick(&mut self, read_at: Time) {
        self.handle_input(Input::Tick);
        self.liveness.record_turn();
        // Let the proxies forward for another `freshness_timeout`. This comes after the election's
        // actions, so that a process that was suspended has the new route before it forwards again.
        let fresh_until = read_at + self.freshness_timeout;
        self.proxy.refresh_gate(fresh_until);
        let local = self.local_copy();
        if let Some(read_endpoint) = &mut self.read_endpoint {
            read_endpoint.tick(fresh_until, local, &self.proxy);
        }
        self.allow_stale_reads_once_synced();
        self.redis.set_reports_markers(self.election.uses_markers());
        self.markers.iter().for_each(|it| it.set_awaits_records(self.election.awaits_records()));
        if self.shutdown.should_log_delay(Instant::now()) {
            let change = self.election.status().activity;
            if !change.is_empty() {
                tracing::info!(
                    event = "stop_delayed",
                    reason = change,
                    "received a stop signal, but this node is still needed"
                );
            }
        }
        self.publish_status();
    }

    /// Reads the master again when the link of the local Redis has changed. A detached copy is compared
    /// with the master's, and an attached one is in sync only after a later reading (ELECTION 2.3).
    /// With `--sync-replicas`, writes wait for both.
    fn poll_master_after_link_change(&mut self, local: &ReplicationInfo) {
        let link = (local.upstream, local.link_up);
        if std::mem::replace(&mut self.local_link, link) != link {
            self.redis.poll_master();
        }
    }

    fn handle_input(&mut self, input: Input) {
        if let Input::LocalRedis(RedisState::Up(local)) = &input {
            self.poll_master_after_link_change(local);
        }
        let mut actions = std::mem::take(&mut self.actions);
        let clocks = read_clocks(self.clock_origin);
        self.election.handle(clocks, input, &mut actions);
        actions.drain(..).for_each(|action| self.execute(action));
        self.actions = actions;
        if let (Some(direct_clients), (Some(copy), _)) =
            (&mut self.direct_clients, self.election.local_copy())
        {
            direct_clients.handle_role(copy.info.role);
        }
        let events = self.election.take_events();
        if !events.is_empty() {
            self.journal.record_events(events, &self.election.status(), clocks.now);
            self.status_published_at = None;
        }
        if std::mem::take(&mut self.route_changed) {
            self.announce();
        }
    }

    fn announce(&mut self) {
        if let Some(announcer) = &mut self.announcer {
            announcer.publish(&self.election.status());
        }
    }

    fn execute(&mut self, action: Action) {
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
            Action::ApproveStream { run_id, stream } => self.redis.approve_stream(run_id, stream),
            Action::AwaitCopies(master) => {
                self.proxy.set_sync_replicas(master.is_some());
                self.markers.iter().for_each(|markers| markers.set_target(master));
            }
            Action::MarkerConfirmed(number) => {
                self.proxy.confirm_marker(number);
                self.markers.iter().for_each(|markers| markers.record_confirmation(number));
            }
            Action::CheckSidecar { addr, node } => self.redis.check_sidecar(addr, node),
            Action::Lease(until) => {
                self.proxy.set_lease(until);
                self.route_publisher.set_lease(until);
                if let Some(read_endpoint) = &mut self.read_endpoint {
                    read_endpoint.handle_lease(until);
                }
            }
            Action::AdminResponse { token, result, message } => {
                let epoch = self.election.status().epoch;
                if let Some(request) =
                    self.pending_requests.complete(token, result, message.clone())
                {
                    self.journal.record_request(request, &message, epoch);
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
            Action::EndFullSyncs => self.redis.end_full_syncs(),
            Action::ShutDownIfBusy => self.redis.shut_down_if_busy(),
            Action::LiftFence => self.redis.lift_fence(),
            Action::Probe(addr) if addr == self.local_redis => self.redis.probe_own_address(addr),
            Action::Probe(addr) => self.redis.probe(addr),
            Action::Exit => self.shutdown.release(Instant::now()),
            Action::Volume { id, run_id, order } => self.redis.send_volume_order(id, run_id, order),
            Action::CancelExit => self.cancel_shutdown(),
        }
    }

    /// Sends a new route of the election to all endpoints. `self.standby` replaces the route by one
    /// that serves no clients if this hive is a standby site, or another hive has taken over its
    /// data.
    fn handle_route(&mut self, id: u64, route: Route, move_policy: MovePolicy) {
        self.status_builder.record_route(&route);
        let update = self.standby.handle_route((id, route, move_policy), &self.election.status());
        self.send_route(update);
    }

    fn send_route(&mut self, (id, route, move_policy): (u64, Route, MovePolicy)) {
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

    /// With `--sync-replicas`, application proxies must connect to the leader's write port instead
    /// of the master, because only a node knows when a write is confirmed.
    fn route_via_leader(&self, mut route: Route) -> Route {
        let (_, _, leadership) = self.election.role_summary();
        let leader = leadership.map_or(self.local_redis.ip, |leadership| leadership.leader.ip);
        if let Route::Forward { master, .. } | Route::HoldAtMaster { master, .. } = &mut route
            && let Some(addr) = self.proxy.addresses().first()
        {
            *master = RedisAddr::new(leader, addr.port());
        }
        route
    }

    fn handle_route_applied(&mut self, endpoint: ClientEndpoint, id: u64) {
        if let Some(id) = self.route_acks.record(endpoint, id) {
            self.handle_input(Input::RouteConfirmed { id });
        }
    }

    /// The state of the local Redis, for the read endpoint.
    fn local_copy(&self) -> Option<LocalCopyState> {
        let answered_at = self
            .election
            .redis_answered_at()
            .map(|at| self.clock_origin + Duration::from_micros(at.0));
        LocalCopyState::new(self.election.local_copy(), answered_at)
    }

    /// Lets the local Redis answer reads without a link to its master, once its copy has been in
    /// sync.
    fn allow_stale_reads_once_synced(&mut self) {
        let (copy, _) = self.election.local_copy();
        let synced_run_id = copy.filter(|copy| copy.in_sync).map(|copy| copy.info.run_id);
        if synced_run_id.is_some() && synced_run_id != self.synced_run_id {
            self.synced_run_id = synced_run_id;
            self.redis.serve_stale();
        }
    }

    fn publish_status(&mut self) {
        if self.status_published_at.is_some_and(|at| at.elapsed() < STATUS_INTERVAL) {
            return;
        }
        let view = self.election.status();
        let now = Instant::now();
        self.status_published_at = Some(now);
        // Promoting a standby site opens it for clients although the election's route stays the
        // same, so check here whether the endpoints need another route.
        if let Some(update) = self.standby.reevaluate(&view) {
            self.send_route(update);
        }
        if let Some(announcer) = &mut self.announcer {
            announcer.publish(&view);
        }
        let in_sync = view.copy.is_some_and(|copy| copy.in_sync);
        match view.leadership {
            Some(_) => self.dataset.backups.record_master(in_sync),
            None => self.dataset.backups.record_no_master(self.election.best_redis()),
        }
        // A volume that is not in sync may hold another data set, whose history it must keep.
        if let Some((file, history)) =
            self.history_file.as_ref().zip(view.history).filter(|_| in_sync)
        {
            file.store(StoredHistory::new(history));
        }
        let redis_status = Arc::new(self.redis.status().borrow().clone());
        self.update_client_limits(&view, &redis_status);
        let successors = find_successors(&view, self.local_redis);
        self.redis.set_successors(&successors);
        self.route_publisher.set_successors(&successors);
        self.proxy.set_successors(successors);
        self.proxy.set_has_legacy_node(view.ranks_by_offset);
        self.dataset.set_view(self.election.operation_view());
        let snapshot = self.snapshot(view, redis_status);
        let (peers, credentials) = (self.peers.counters(), self.redis.settings().access.metrics());
        self.metrics.publish(&snapshot, self.journal.counters(), peers, credentials);
        let (status, own_problems) = self.status_builder.build(snapshot);
        self.journal.record_outage(&status);
        self.history.record(&status, now);
        self.status_tx.send_replace(Arc::new(status));
        self.election.set_problems(own_problems);
    }

    fn snapshot(&self, view: ElectionStatus, redis: Arc<LocalRedisStatus>) -> NodeSnapshot {
        let reads = self.read_endpoint.as_ref();
        NodeSnapshot {
            view: ElectionStatus { route: self.standby.effective_route(view.route), ..view },
            stop_obstacles: self.election.all_stop_obstacles(),
            redis,
            access_problems: self.redis.settings().access.problems(SystemTime::now()),
            write_counters: self.proxy.counters(),
            reads: reads.map(|reads| (reads.proxy.counters(), reads.is_local())),
            dns: self.discovery.service_states(),
            transitions: self.journal.recent_entries(),
            refused_peers: self.peers.rejected_addresses(),
            refused_clients: self.refused_clients.problem(),
            secret_problem: self.keyring.problem(),
            synced_run_id: self.synced_run_id,
            dataset: self.dataset.report(self.standby.primary_site()),
            confirm_latency: self.markers.as_ref().and_then(MarkerService::confirm_latency),
            unconfirmed_for: self.markers.as_ref().and_then(MarkerService::unconfirmed_for),
        }
    }

    /// Limits the clients so that the master and the local Redis keep connections free for other
    /// programs (see `maxclients_budget`).
    fn update_client_limits(&mut self, view: &ElectionStatus, redis_status: &LocalRedisStatus) {
        let run_id = view.route.run_id();
        let mut known_counts =
            [redis_status.client_counts, redis_status.master_client_counts].into_iter().flatten();
        let client_counts = known_counts.find(|client_counts| Some(client_counts.run_id) == run_id);
        self.route_publisher.set_free_connections(client_counts.as_ref().map(free_connections));
        let node_count = 1 + view.peers.iter().filter(|peer| peer.reachable).count() as u64;
        let reads_use_master = self.read_endpoint.as_ref().is_some_and(ReadEndpoint::is_at_master);
        // If the master is local, the read endpoint uses it too, and so shares its connections.
        let shared = SharedConnections {
            client_counts,
            proxy_count: if reads_use_master { 2 * node_count } else { node_count },
        };
        self.budget.limit_clients(&self.proxy, shared);
        self.refused_clients.update(&self.proxy, shared, redis_status);
        if let Some(read_endpoint) = &mut self.read_endpoint {
            read_endpoint.update_client_limit(if reads_use_master {
                shared
            } else {
                SharedConnections { client_counts: redis_status.client_counts, proxy_count: 1 }
            });
        }
    }

    fn handle_stop_signal(&mut self) {
        if self.shutdown.record_signal() > 1 {
            tracing::warn!(event = "stop_forced", "second stop signal: stopping at once");
        }
        self.handle_input(Input::Stop);
    }

    /// Returns whether the process may exit. Starts to drain the clients when that phase begins.
    fn poll_shutdown(&mut self) -> bool {
        if !self.shutdown.is_draining() && !self.shutdown.is_forced() {
            return false;
        }
        let clients = self.proxies().map(|proxy| proxy.counters().clients).sum();
        let phase = self.shutdown.phase(Instant::now(), clients);
        if matches!(phase, ShutdownPhase::Drain | ShutdownPhase::Exit) {
            for proxy in self.proxies() {
                proxy.stop_accepting();
                proxy.drain();
            }
        }
        // If a tick is due, do not exit before it has run: this process may have been suspended,
        // and other nodes may need this node again.
        phase == ShutdownPhase::Exit
            && (self.shutdown.is_forced() || (!self.is_tick_due() && self.election.confirm_exit()))
    }

    /// Accepts clients again, because other nodes need this node after all.
    fn cancel_shutdown(&mut self) {
        self.shutdown.cancel_release();
        let reads_reopened =
            self.read_endpoint.as_ref().map_or(Ok(()), |reads| reads.proxy.reopen());
        if let Err(error) = self.proxy.reopen().and(reads_reopened) {
            tracing::warn!(
                event = "reopen_failed", %error,
                "this node is needed again, but cannot accept new clients"
            );
        }
    }

    pub async fn shut_down(&mut self) {
        self.proxies().for_each(Proxy::shutdown);
        self.peers.shutdown().await;
        // No client can write any more, so this backup has every acknowledged write.
        if let Some(run_id) = self.election.last_copy().filter(|_| !self.shutdown.is_forced()) {
            tokio::select! {
                () = self.dataset.backups.write_last(run_id) => {}
                _ = self.terminate.recv() => {}
                _ = self.interrupt.recv() => {}
            }
        }
        self.redis.prepare_for_older_sidecar().await;
        tracing::info!(event = "stopped", "stopped");
    }

    /// The proxies of the read endpoint, if there is one, and of the write endpoint.
    fn proxies(&self) -> impl Iterator<Item = &Proxy> {
        self.read_endpoint.iter().map(|reads| &reads.proxy).chain([&self.proxy])
    }
}

pub(super) fn read_clocks(origin: Instant) -> Clocks {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Clocks {
        now: Time(origin.elapsed().as_micros() as u64),
        boot: Time(boot_time_us()),
        wall: WallTime(wall.as_millis() as u64),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientEndpoint {
    /// `--proxy-port`
    Write,
    /// `--read-port`
    Read,
    /// All application proxies (`redis-hive proxy`) that get their routes from this node.
    AppProxies,
}

/// Tracks the newest route that each endpoint uses. The election gets a confirmation only when all
/// endpoints use a route, because only then no client can reach the old master any more.
#[derive(Debug)]
pub(super) struct RouteAcks {
    write: u64,
    read: u64,
    app_proxies: u64,
    reported: u64,
}

impl RouteAcks {
    pub fn new(has_read_endpoint: bool) -> RouteAcks {
        RouteAcks {
            write: 0,
            read: if has_read_endpoint { 0 } else { u64::MAX },
            app_proxies: 0,
            reported: 0,
        }
    }

    /// Records that `endpoint` uses the route `id`. Returns the newest route that all endpoints
    /// use, if that has advanced.
    pub fn record(&mut self, endpoint: ClientEndpoint, id: u64) -> Option<u64> {
        let latest = match endpoint {
            ClientEndpoint::Write => &mut self.write,
            ClientEndpoint::Read => &mut self.read,
            ClientEndpoint::AppProxies => &mut self.app_proxies,
        };
        *latest = id.max(*latest);
        let applied_by_all = self.write.min(self.read).min(self.app_proxies);
        let advanced = applied_by_all > self.reported;
        self.reported = applied_by_all;
        advanced.then_some(applied_by_all)
    }
}

/// The replicas in sync, which may become the next master, sorted by address. They get the master's
/// scripts and settings in advance. The passwords of clients are sent to them, so another node may
/// only name a Redis at its own IP address.
fn find_successors(view: &ElectionStatus, local_redis: RedisAddr) -> Vec<(RedisAddr, RunId)> {
    let as_successor = |copy: Option<DataCopy>, addr: Option<RedisAddr>| {
        let info = copy.filter(|copy| copy.in_sync)?.info;
        let is_replica = info.role == RedisRole::Replica;
        Some((addr?, info.run_id)).filter(|_| is_replica)
    };
    let redis_is_on_node =
        |peer: &&PeerState| peer.redis.is_some_and(|redis| redis.ip == peer.node.ip);
    let peers =
        view.peers.iter().filter(|peer| peer.reachable && !peer.stopping).filter(redis_is_on_node);
    let own = as_successor(view.copy, Some(local_redis))
        .filter(|_| view.redis_responsive && !view.stopping);
    let mut successors: Vec<_> =
        peers.filter_map(|peer| as_successor(peer.copy, peer.redis)).chain(own).collect();
    successors.sort_unstable();
    successors.dedup();
    successors.truncate(MAX_SUCCESSORS);
    successors
}

#[cfg(test)]
mod tests {
    use ClientEndpoint::{AppProxies, Read, Write};
    use hive_election::examples::{copy, election_status, peer, redis_addr};

    use super::*;

    #[test]
    fn all_endpoints_have_to_confirm() {
        let mut acks = RouteAcks::new(true);
        let steps = [
            (Write, 1, None),
            (Read, 1, None),
            (AppProxies, 1, Some(1)),
            // The read endpoint reports 0 for a route that it has changed by itself.
            (Read, 0, None),
            (Read, 3, None),
            (AppProxies, 3, None),
            (Write, 2, Some(2)),
            (Write, 3, Some(3)),
            (Write, 3, None),
        ];
        for (endpoint, id, expected) in steps {
            assert_eq!(acks.record(endpoint, id), expected, "{endpoint:?} {id}");
        }
    }

    #[test]
    fn the_write_endpoint_alone_is_enough_where_there_is_no_other() {
        let mut acks = RouteAcks::new(false);
        assert_eq!(acks.record(AppProxies, 7), None);
        assert_eq!(acks.record(Write, 7), Some(7));
    }

    #[test]
    fn only_replicas_at_the_address_of_their_node_are_successors() {
        let addresses = |view: &ElectionStatus| {
            find_successors(view, redis_addr(1)).iter().map(|(addr, _)| *addr).collect::<Vec<_>>()
        };
        assert_eq!(addresses(&election_status(2, 2)), [redis_addr(3)]);
        let own = ElectionStatus {
            copy: Some(copy(1, Some(2))),
            redis_responsive: true,
            ..election_status(2, 2)
        };
        assert_eq!(addresses(&own), [redis_addr(1), redis_addr(3)]);
        let elsewhere = PeerState { redis: Some(redis_addr(9)), ..peer(3, Some(2)) };
        assert!(
            addresses(&ElectionStatus { peers: vec![elsewhere], ..election_status(2, 2) })
                .is_empty()
        );
    }
}
