//! Controls the local Redis, watches the master, and asks other Redis servers for their state.
//!
//! Results arrive as [`Input`]s. Requests are methods of [`RedisController`], which never wait.

pub mod client;
mod client_list;
mod connection_task;
mod info;
mod markers;
mod probe;
pub mod rdb;
mod resync;
mod settings;
mod status;
mod task_context;
pub mod timing;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Connector, Endpoint, RedisAccess, ServerKind};
pub use client_list::DirectClients;
use client_list::SidecarChecker;
use connection_task::{
    ConnectionTask, LocalTarget, PendingOrder, ServeStaleState, TaskCommand, TaskTarget,
};
use hive_election::{
    Input, Master, NodeId, OrderError, RedisAddr, RedisOrder, RedisState, RunId, StoredMetadata,
    Target,
};
use hive_net::{boot_time_us, lock};
use hive_status::problem::{Code, Problem};
pub use info::{
    AttachedReplica, ClientsInfo, InfoError, MIN_IMPORT_VERSION, MIN_REDIS_VERSION, MemoryInfo,
    REQUIRED_INFO_FIELDS, RedisInfo, SyncCounters,
};
pub use markers::{MARKER_CHANNEL, MarkerConnection, MarkerPublisher, check_marker_rights};
use probe::{RedisProber, RightsCheck, RightsChecker};
pub use probe::{
    check_own_address, classify_reply, query_local_redis, refused_replication_commands,
    replication_rights_problem,
};
pub use rdb::Rescue;
use rdb::rescue::RescueDirectory;
pub use rdb::rescue::{FullSyncHeader, Rescuer};
pub use rdb::transfer::receive_rdb;
pub use settings::checks::{INSPECTED_SETTINGS, REQUIRED_SETTINGS, setting_warnings};
use settings::metadata::PendingMetadata;
use settings::pending::PendingMinReplicas;
use settings::sync::SharedSuccessors;
pub use settings::{RedisConfigValues, read_settings};
use status::StatusRegistry;
pub use status::{BootFenceState, LocalRedisStatus, RedisClientCounts};
use task_context::OrderDeadline;
use timing::{ACL_CHECK_INTERVAL, CREDENTIAL_CHECK_INTERVAL};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The start of the names of our connections. The connection of a node to its own Redis has only
/// the node's name after it, which identifies the node; other names also state their purpose.
pub const CLIENT_NAME_PREFIX: &str = "redis-hive-";
/// The name of the connections of `redis-hive check`.
pub const CHECK_CLIENT_NAME: &str = "redis-hive-check";

/// How to reach Redis servers.
#[derive(Clone, Debug)]
pub struct RedisSettings {
    /// The local Redis. A witness has none, and gets no `Input::Redis`.
    pub local: Option<Endpoint>,
    /// Credentials and TLS for all Redis servers of the hive.
    pub access: RedisAccess,
    /// `--redis-timeout`; compared with the server's `busy-reply-threshold`.
    pub redis_timeout: Duration,
    /// `--election-timeout`: the deadline of a probe.
    pub election_timeout: Duration,
    /// `--heartbeat`: the interval of `INFO`.
    pub heartbeat: Duration,
    /// Part of the name in `CLIENT SETNAME`; contains no spaces.
    pub node_name: String,
    /// Where a copy is saved before it is discarded ([`RedisOrder::Rescue`]); `None`: copies are
    /// not saved.
    pub rescue: Option<Rescue>,
    /// `--sync-replicas` is given: the markers of the local Redis are read.
    pub sync_replicas: bool,
}

impl RedisSettings {
    /// A connector to this Redis. `purpose` becomes a part of the connection's name, and ends with
    /// a hyphen.
    pub fn connector(&self, endpoint: Endpoint, purpose: &str) -> Connector {
        Connector {
            endpoint,
            access: self.access.clone(),
            server: None,
            client_name: format!("{CLIENT_NAME_PREFIX}{purpose}{}", self.node_name),
        }
    }
}

/// When the local Redis is next asked without a login, and which run of it was asked last.
type NextOpenAccessCheck = (Instant, Option<RunId>);

/// Controls this module's tasks. Dropping it resets all connections, which also removes fences.
pub struct RedisController {
    settings: RedisSettings,
    inputs: mpsc::Sender<Input>,
    local: Option<mpsc::UnboundedSender<TaskCommand>>,
    registry: StatusRegistry,
    status: watch::Receiver<LocalRedisStatus>,
    watched: Mutex<Option<WatchedMaster>>,
    fences: Mutex<CancellationToken>,
    prober: RedisProber,
    sidecar_checker: SidecarChecker,
    rescue_dir: Option<RescueDirectory>,
    successors: SharedSuccessors,
    /// `None`: it has not been asked without a login yet.
    next_open_access_check: Arc<Mutex<Option<NextOpenAccessCheck>>>,
    rights_checker: RightsChecker,
    shutdown: CancellationToken,
}

struct WatchedMaster {
    addr: RedisAddr,
    commands: mpsc::UnboundedSender<TaskCommand>,
}

/// Connects to the local Redis and keeps the connection. Must be called within a tokio runtime.
pub fn start(settings: RedisSettings, inputs: mpsc::Sender<Input>) -> RedisController {
    settings.access.start_reloading(settings.local.is_some());
    let (registry, status) = StatusRegistry::new();
    let shutdown = CancellationToken::new();
    let rescue_dir =
        settings.rescue.clone().map(|rescue| RescueDirectory::new(rescue, &settings.node_name));
    if let Some(rescue_dir) = rescue_dir.clone() {
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(rescue_dir.run_cleanup()));
    }
    let successors = SharedSuccessors::default();
    let local = settings.local.clone().map(|endpoint| {
        let (local, commands) = mpsc::unbounded_channel();
        let target = TaskTarget::Local(Box::new(LocalTarget {
            redis_timeout: settings.redis_timeout,
            serve_stale: ServeStaleState::Disabled,
        }));
        let connector =
            Connector { server: Some(ServerKind::Local), ..settings.connector(endpoint, "") };
        let (registry, inputs) = (registry.clone(), inputs.clone());
        let mut task =
            ConnectionTask::new(connector, settings.heartbeat, target, registry, inputs, commands);
        task.rescue_dir.clone_from(&rescue_dir);
        task.settings_sync.successors = successors.clone();
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(task.run()));
        local
    });
    if let Some(endpoint) = settings.local.clone().filter(|_| settings.sync_replicas) {
        let connector = settings.connector(endpoint, "marker-");
        let reader = markers::run_marker_reader(connector, registry.clone(), inputs.clone());
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(reader));
    }
    let prober = RedisProber::new(settings.election_timeout, inputs.clone(), shutdown.clone());
    let sidecar_checker = SidecarChecker::new(inputs.clone(), shutdown.clone());
    let fences = Mutex::new(shutdown.child_token());
    RedisController {
        settings,
        inputs,
        local,
        registry,
        status,
        watched: Mutex::new(None),
        fences,
        prober,
        sidecar_checker,
        rescue_dir,
        successors,
        next_open_access_check: Arc::default(),
        rights_checker: RightsChecker::default(),
        shutdown,
    }
}

impl RedisController {
    /// Sends an order to a Redis if it still has this run id. `Input::Done` with `id` reports the
    /// result, unless a newer order to the same Redis replaces this one. The order is repeated
    /// while Redis is busy or loading. It fails if Redis does not answer for a second, or if the
    /// master is no longer watched. [`RedisOrder::Follow`] does not fail for the second reason.
    pub fn send_order(&self, id: u64, target: Target, run_id: RunId, order: RedisOrder) {
        if !self.send_command(
            target,
            TaskCommand::Order(PendingOrder {
                id,
                run_id,
                order,
                deadline: OrderDeadline::start(),
            }),
        ) {
            let inputs = self.inputs.clone();
            let failure = Input::OrderDone { id, result: Err(OrderError::Gone) };
            let report = async move {
                // An error means that the node is ending.
                let _ = inputs.send(failure).await;
            };
            tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(report));
        }
    }

    /// Sends a command to the keeper of that Redis. Returns `false` if there is none.
    fn send_command(&self, target: Target, command: TaskCommand) -> bool {
        match target {
            Target::Local => self.local.as_ref().is_some_and(|local| local.send(command).is_ok()),
            Target::Watched => {
                let watched = lock(&self.watched);
                watched.as_ref().is_some_and(|watched| watched.commands.send(command).is_ok())
            }
        }
    }

    /// Sets `min-replicas-to-write` of a master. Repeats it until Redis has accepted the latest
    /// number, or until the master is no longer watched.
    pub fn set_min_replicas(&self, target: Target, run_id: RunId, replicas: u32) {
        self.send_command(
            target,
            TaskCommand::SetMinReplicas(PendingMinReplicas { run_id, replicas }),
        );
    }

    /// Lets this run of a Redis keep something for its node, before it executes a later order; the newest counts.
    pub fn store_metadata(&self, target: Target, run_id: RunId, metadata: StoredMetadata) {
        self.send_command(target, TaskCommand::StoreMetadata(PendingMetadata { run_id, metadata }));
    }

    /// Sends markers to masters.
    pub fn marker_publisher(&self) -> MarkerPublisher {
        MarkerPublisher(self.settings.clone())
    }

    /// Asks the watched master whether this node is connected to it. `Input::Tended` reports the
    /// answer; there is none if that Redis does not answer or is not watched.
    pub fn check_sidecar(&self, addr: RedisAddr, node: NodeId) {
        let watched = lock(&self.watched);
        if watched.as_ref().is_some_and(|watched| watched.addr == addr) {
            self.sidecar_checker.start(self.settings.connector(addr.into(), "tended-"), addr, node);
        }
    }

    /// Keeps a connection to this master only. `Input::Watched` reports its state at every change
    /// and every second heartbeat. A different run id at this address is only reported.
    pub fn watch(&self, master: Option<Master>) {
        let mut watched = lock(&self.watched);
        let Some(addr) = master.map(|master| master.addr) else {
            *watched = None;
            self.settings.access.set_watching(false);
            return;
        };
        if watched.as_ref().is_some_and(|watched| watched.addr == addr) {
            return;
        }
        self.settings.access.set_watching(true);
        let (commands, receiver) = mpsc::unbounded_channel();
        let connector = Connector {
            server: Some(ServerKind::Watched),
            ..self.settings.connector(addr.into(), "watch-")
        };
        let mut task = ConnectionTask::new(
            connector,
            // A lost connection is noticed at once anyway, and asking half as often halves the idle
            // cost.
            self.settings.heartbeat * 2,
            TaskTarget::Watched(addr),
            self.registry.clone(),
            self.inputs.clone(),
            receiver,
        );
        task.rescue_dir.clone_from(&self.rescue_dir);
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(task.run()));
        *watched = Some(WatchedMaster { addr, commands });
    }

    /// Sends `REPLICAOF to` to `master`, over the existing connection on which its run id was read.
    /// The unread command stays there until [`RedisController::lift_fence`]. Without such a connection
    /// nothing is sent.
    pub fn fence(&self, master: Master, to: RedisAddr) {
        let lifted = {
            let fences = lock(&self.fences);
            fences.child_token()
        };
        let (run_id, ordered_at) = (master.run_id, boot_time_us());
        let command = || TaskCommand::Fence { run_id, to, ordered_at, lifted: lifted.clone() };
        self.send_command(Target::Local, command());
        self.send_command(Target::Watched, command());
    }

    /// Resets the connections with unread fence commands. A stopped Redis still executes a command
    /// that its kernel has already received.
    pub fn lift_fence(&self) {
        let mut fences = lock(&self.fences);
        fences.cancel();
        *fences = self.shutdown.child_token();
    }

    /// Asks the Redis at this address for its state. `Input::Probed` reports it within the election
    /// timeout.
    pub fn probe(&self, addr: RedisAddr) {
        let until = Instant::now() + self.settings.election_timeout;
        let watched = lock(&self.watched);
        if let Some(watched) = watched.as_ref().filter(|watched| watched.addr == addr)
            && watched.commands.send(TaskCommand::Probe { deadline: until }).is_ok()
        {
            return;
        }
        self.prober.start(self.settings.connector(addr.into(), "probe-"), addr);
    }

    /// Tests the local Redis at `addr`, the address that other nodes use. `Input::Probed` reports
    /// the result, and [`Facts::unreachable_problem`] names the setting that refuses other nodes. Before that,
    /// `Input::Feeds` reports whether replicas may copy from it.
    pub fn probe_own_address(&self, addr: RedisAddr) {
        let Some(endpoint) = self.settings.local.clone() else { return };
        let (registry, inputs) = (self.registry.clone(), self.inputs.clone());
        let purpose = "probe-";
        let local = self.settings.connector(endpoint, purpose);
        let external = self.settings.connector(addr.into(), purpose);
        let timeout = self.settings.election_timeout;
        let (next_check, rights_checker) =
            (self.next_open_access_check.clone(), self.rights_checker.clone());
        let probe = async move {
            let result = probe::query_own_address(&external, timeout).await;
            let rights = rights_checker.check_if_due(&result, timeout).await;
            let probe::OwnAddressProbe { state, problem } =
                probe::diagnose_own_address(local, &external, result).await;
            registry.set_unreachable_problem(
                problem.or_else(|| replication_rights_problem(&addr, &rights.as_ref()?.refused)),
            );
            if let Some(RightsCheck { run_id, refused, .. }) = rights {
                let _ = inputs
                    .send(Input::ReplicationAccess { run_id, allowed: refused.is_empty() })
                    .await;
            }
            let run_id = match state {
                RedisState::Up(replication) => Some(replication.run_id),
                _ => None,
            };
            // An error means that the node is ending.
            let _ = inputs.send(Input::ProbeResult { addr, state }).await;
            let now = Instant::now();
            if lock(&next_check)
                .is_some_and(|(due_at, checked_run)| now < due_at && checked_run == run_id)
            {
                return;
            }
            *lock(&next_check) = Some((now + CREDENTIAL_CHECK_INTERVAL, run_id));
            if let Some(open) = probe::allows_anonymous_access(&external, timeout).await {
                registry
                    .set_open_access_problem(open.then(|| Problem::new(Code::RedisOpen, &[&addr])));
                if !open {
                    *lock(&next_check) = Some((now + ACL_CHECK_INTERVAL, run_id));
                }
            }
        };
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(probe));
    }

    /// Lets the local Redis serve data while it has no master. Called when its copy is complete and
    /// in sync for the first time; further calls do nothing.
    pub fn serve_stale(&self) {
        self.send_command(Target::Local, TaskCommand::ServeStale);
    }

    /// Names the servers that may become the next master, with their run ids. Settings that clients
    /// change on the local Redis while it is the master are copied to them.
    pub fn set_successors(&self, servers: &[(RedisAddr, RunId)]) {
        let mut successors = lock(&self.successors);
        if *successors != servers {
            servers.clone_into(&mut successors);
        }
    }

    pub fn settings(&self) -> &RedisSettings {
        &self.settings
    }

    /// A token that is cancelled when the controller is dropped.
    pub fn shutdown_token(&self) -> CancellationToken {
        self.shutdown.child_token()
    }

    /// Lists and closes connections to the local Redis; `None` for a witness.
    pub fn direct_clients(&self) -> Option<DirectClients> {
        let endpoint = self.settings.local.clone()?;
        Some(DirectClients(self.settings.connector(endpoint, "direct-")))
    }

    /// Saves the data of the local Redis on request; `None` without `--rescue-dir` or a Redis.
    pub fn rescuer(&self) -> Option<Rescuer> {
        Some(Rescuer {
            connector: self.settings.connector(self.settings.local.clone()?, "rescue-"),
            directory: self.rescue_dir.clone()?,
            registry: self.registry.clone(),
        })
    }

    /// Credentials and TLS for Redis servers.
    pub fn access(&self) -> &RedisAccess {
        &self.settings.access
    }

    /// What is known of the local Redis besides its copy state.
    pub fn status(&self) -> watch::Receiver<LocalRedisStatus> {
        self.status.clone()
    }
}

impl Drop for RedisController {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}
