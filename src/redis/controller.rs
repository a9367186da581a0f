//! The handle through which a node uses Redis servers. It starts the tasks of this crate and passes
//! the requests of the election on to them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use hive_election_api::{
    Input, Master, NodeId, OrderError, RedisAddr, RedisOrder, ReplId, RunId, StoredMetadata,
    Target, VolumeOrder,
};
use hive_net::{boot_time_us, lock};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::{Connector, ServerKind};
use crate::config::RedisSettings;
use crate::connection_task::ConnectionTask;
use crate::diagnostics::{LocalRedisStatus, StatusRegistry};
use crate::direct_clients::DirectClients;
use crate::markers::{MarkerPublisher, MarkerReader};
use crate::probe::{OwnAddressProber, RedisProber};
use crate::rdb::{RescueDirectory, Rescuer};
use crate::settings::copy_to_replicas::SharedSuccessors;
use crate::settings::replication_fence::restore_plain_login;
use crate::settings::users::UserSync;
use crate::sidecar_liveness::SidecarChecker;
use crate::stalled_full_syncs::end_full_syncs;
use crate::task_context::{
    Fence, OrderDeadline, PendingOrder, TaskCommand, TaskContext, TaskTarget,
};
use crate::volume::{LoadCheck, Volume};

/// The handle through which a node controls Redis servers. No method waits: results reach the
/// election as [`Input`]s. Dropping the controller ends its tasks and resets their connections,
/// which also lifts all fences.
pub struct RedisController {
    settings: RedisSettings,
    inputs: mpsc::Sender<Input>,
    /// The commands for the task of the local Redis. A witness has no such task.
    local: Option<mpsc::UnboundedSender<TaskCommand>>,
    watched: Mutex<Option<WatchedMaster>>,
    /// Cancelling this token lifts all current fences.
    fences: Mutex<CancellationToken>,
    registry: StatusRegistry,
    status: watch::Receiver<LocalRedisStatus>,
    prober: RedisProber,
    own_address_prober: Arc<OwnAddressProber>,
    sidecar_checker: SidecarChecker,
    rescue_dir: Option<RescueDirectory>,
    /// `None` without `--persistence aof`.
    volume: Option<Volume>,
    successors: SharedSuccessors,
    reports_markers: Arc<AtomicBool>,
    shutdown: CancellationToken,
}

/// The handle of the connection task for the watched master. Dropping the handle ends the task.
struct WatchedMaster {
    addr: RedisAddr,
    commands: mpsc::UnboundedSender<TaskCommand>,
}

/// Starts the tasks for the local Redis. Must be called within a tokio runtime.
pub fn start(settings: RedisSettings, inputs: mpsc::Sender<Input>) -> RedisController {
    settings.access.start_reloading(settings.local.is_some());
    let (registry, status) = StatusRegistry::new();
    let shutdown = CancellationToken::new();
    let probe_timeout = settings.election_timeout;
    let rescue = settings.rescue.clone();
    let mut controller = RedisController {
        local: None,
        watched: Mutex::new(None),
        fences: Mutex::new(shutdown.child_token()),
        prober: RedisProber::new(probe_timeout, inputs.clone(), registry.clone(), shutdown.clone()),
        own_address_prober: OwnAddressProber::new(probe_timeout, inputs.clone(), registry.clone()),
        sidecar_checker: SidecarChecker::new(inputs.clone(), shutdown.clone()),
        rescue_dir: rescue.map(|rescue| RescueDirectory::new(rescue, &settings.node_name)),
        volume: None,
        successors: SharedSuccessors::default(),
        reports_markers: Arc::default(),
        settings,
        inputs,
        registry,
        status,
        shutdown,
    };
    if let Some(rescue_dir) = controller.rescue_dir.clone() {
        controller.spawn(rescue_dir.run_cleanup());
    }
    let settings = &controller.settings;
    if let Some(endpoint) = &settings.local {
        if let Some(dir) = settings.data_dir.clone() {
            let connector = settings.connector(endpoint.clone(), "volume-");
            let (registry, inputs) = (controller.registry.clone(), controller.inputs.clone());
            let (volume, task) = Volume::new(dir, connector, registry, inputs);
            controller.spawn(task);
            controller.volume = Some(volume);
        }
        let target = TaskTarget::Local { redis_timeout: settings.redis_timeout };
        let connector = settings.connector(endpoint.clone(), "");
        controller.local = Some(controller.spawn_connection_task(connector, target));
    }
    controller
}

impl RedisController {
    /// Sends an order to a Redis if that Redis still has this run id. [`Input::OrderDone`] with
    /// `id` reports the result, unless a newer order to the same Redis replaces this order.
    ///
    /// The order is repeated while Redis is busy or loading. It fails if Redis does not reply for a
    /// second. It also fails when its master is no longer watched.
    pub fn send_order(&self, id: u64, target: Target, run_id: RunId, order: RedisOrder) {
        let pending = PendingOrder { id, run_id, order, deadline: OrderDeadline::start() };
        if !self.send_command(target, TaskCommand::Order(pending)) {
            let inputs = self.inputs.clone();
            self.spawn(async move {
                // Sending only fails while the node is stopping.
                let _ = inputs.send(Input::OrderDone { id, result: Err(OrderError::Gone) }).await;
            });
        }
    }

    /// Sends an order for the volume of the Redis process with this run id. [`Input::Volume`] with
    /// `id` reports the result.
    pub fn send_volume_order(&self, id: u64, run_id: RunId, order: VolumeOrder) {
        if let Some(volume) = &self.volume {
            volume.send_order(id, run_id, order);
        }
    }

    /// Keeps a connection to this master, and to no other one. [`Input::WatchedMaster`] reports the
    /// master's state at every change and every second heartbeat. If another Redis process answers
    /// at the address, its state is reported instead.
    pub fn watch(&self, master: Option<Master>) {
        let mut watched = lock(&self.watched);
        let Some(addr) = master.map(|master| master.addr) else {
            *watched = None;
            self.settings.access.set_required(ServerKind::Watched, false);
            return;
        };
        if watched.as_ref().is_some_and(|watched| watched.addr == addr) {
            return;
        }
        self.settings.access.set_required(ServerKind::Watched, true);
        let connector = self.settings.connector(addr.into(), "watch-");
        let commands = self.spawn_connection_task(connector, TaskTarget::Watched(addr));
        *watched = Some(WatchedMaster { addr, commands });
    }

    /// Reads the state of the watched master now, instead of at the next heartbeat.
    pub fn poll_master(&self) {
        self.send_command(Target::Watched, TaskCommand::Poll);
    }

    /// Fences a master that does not answer: sends it `REPLICAOF` with the address `to`, so that it
    /// becomes a replica when it wakes up. The command uses the existing connection on which the
    /// master's run id was read, and that connection stays open until
    /// [`RedisController::lift_fence`]. Without such a connection nothing is sent.
    pub fn fence(&self, master: Master, to: RedisAddr) {
        let lifted = lock(&self.fences).child_token();
        let fence = Fence { run_id: master.run_id, to, ordered_at: boot_time_us(), lifted };
        self.send_command(Target::Local, TaskCommand::Fence(fence.clone()));
        self.send_command(Target::Watched, TaskCommand::Fence(fence));
    }

    /// Withdraws all fences by resetting their connections. A stopped Redis still executes a
    /// `REPLICAOF` that its kernel has already received.
    pub fn lift_fence(&self) {
        let mut fences = lock(&self.fences);
        fences.cancel();
        *fences = self.shutdown.child_token();
    }

    /// Sets `min-replicas-to-write` of a master. The command is repeated until Redis has accepted
    /// the latest number, or until the master is no longer watched.
    pub fn set_min_replicas(&self, target: Target, run_id: RunId, replicas: u32) {
        self.send_command(target, TaskCommand::SetMinReplicas { run_id, replicas });
    }

    /// Stores the election's metadata in the Redis process with this run id, before a later
    /// [`RedisOrder::Follow`] is executed. Newer metadata replaces metadata that is not stored yet.
    pub fn store_metadata(&self, target: Target, run_id: RunId, metadata: StoredMetadata) {
        self.send_command(target, TaskCommand::StoreMetadata { run_id, metadata });
    }

    /// Sets the stream that the local Redis may copy, before a later [`RedisOrder::Follow`] is executed.
    pub fn approve_stream(&self, run_id: RunId, stream: Option<ReplId>) {
        self.send_command(Target::Local, TaskCommand::ApproveStream { run_id, stream });
    }

    /// Gives the local Redis the plain login if the hive has no password. An older sidecar only sets
    /// `masteruser` together with a password, so after a rollback its Redis could follow no other master.
    pub async fn prepare_for_older_sidecar(&self) {
        let has_password = self.settings.access.replication_password().1.is_some();
        let run_id = self.status.borrow().run_id.filter(|_| !has_password);
        if let Some((run_id, endpoint)) = run_id.zip(self.settings.local.clone()) {
            self.approve_stream(run_id, None);
            restore_plain_login(self.settings.connector(endpoint, "login-")).await;
        }
    }

    /// Lets the local Redis answer reads while it has no link to a master. The election calls this
    /// when the data is complete and in sync. Further calls for the same Redis process do nothing.
    pub fn serve_stale(&self) {
        self.send_command(Target::Local, TaskCommand::ServeStale);
    }

    /// Names the servers that may become the next master. While the local Redis is the master, the
    /// settings that clients change on it are copied to these servers.
    pub fn set_successors(&self, servers: &[(RedisAddr, RunId)]) {
        let mut successors = lock(&self.successors);
        if *successors != servers {
            servers.clone_into(&mut successors);
        }
    }

    /// Asks the Redis at this address for its state. [`Input::ProbeResult`] reports the state
    /// within the election timeout.
    pub fn probe(&self, addr: RedisAddr) {
        let deadline = Instant::now() + self.settings.election_timeout;
        let watched = lock(&self.watched);
        if let Some(watched) = watched.as_ref().filter(|watched| watched.addr == addr)
            && watched.commands.send(TaskCommand::Probe { deadline }).is_ok()
        {
            return;
        }
        self.prober.start(self.settings.connector(addr.into(), "probe-"), addr);
    }

    /// Tests the local Redis at `addr`, the address that other nodes use.
    ///
    /// [`Input::ReplicationAccess`] reports whether replicas may sync from the local Redis, and
    /// then [`Input::ProbeResult`] reports its state. If a setting of Redis keeps other nodes out,
    /// [`LocalRedisStatus::unreachable_problem`] names the setting.
    pub fn probe_own_address(&self, addr: RedisAddr) {
        let Some(endpoint) = self.settings.local.clone() else { return };
        let local = self.settings.connector(endpoint, "probe-");
        self.spawn(self.own_address_prober.clone().probe(local, addr));
    }

    /// Asks the watched master whether the sidecar of `node` is connected to it.
    /// [`Input::SidecarChecked`] reports the result. Nothing is reported if that Redis does not
    /// reply or is not watched.
    pub fn check_sidecar(&self, addr: RedisAddr, node: NodeId) {
        if lock(&self.watched).as_ref().is_some_and(|watched| watched.addr == addr) {
            self.sidecar_checker.start(self.settings.connector(addr.into(), "tended-"), addr, node);
        }
    }

    /// Closes the links of the local Redis's replicas that receive a full sync or wait for one.
    pub fn end_full_syncs(&self) {
        if let Some(endpoint) = self.settings.local.clone() {
            self.spawn(end_full_syncs(self.settings.connector(endpoint, "sync-")));
        }
    }

    pub fn shut_down_if_busy(&self) {
        if let Some(endpoint) = self.settings.local.clone() {
            self.spawn(crate::shut_down_if_busy(self.settings.connector(endpoint, "stop-")));
        }
    }

    /// Sets whether markers are reported. A node that cannot confirm them saves their `INFO`.
    pub fn set_reports_markers(&self, enabled: bool) {
        self.reports_markers.store(enabled, Ordering::Relaxed);
    }

    pub fn marker_publisher(&self) -> MarkerPublisher {
        MarkerPublisher(self.settings.clone())
    }

    /// Returns `None` for a witness, which has no Redis.
    pub fn direct_clients(&self) -> Option<DirectClients> {
        Some(DirectClients(self.settings.connector(self.settings.local.clone()?, "direct-")))
    }

    /// Returns `None` without `--rescue-dir`, and for a witness.
    pub fn rescuer(&self) -> Option<Rescuer> {
        Some(Rescuer {
            connector: self.settings.connector(self.settings.local.clone()?, "rescue-"),
            directory: self.rescue_dir.clone()?,
            registry: self.registry.clone(),
        })
    }

    pub fn settings(&self) -> &RedisSettings {
        &self.settings
    }

    pub fn status(&self) -> watch::Receiver<LocalRedisStatus> {
        self.status.clone()
    }

    /// A token that is cancelled when the controller is dropped.
    pub fn shutdown_token(&self) -> CancellationToken {
        self.shutdown.child_token()
    }

    /// Returns `false` if no connection task exists for that Redis.
    fn send_command(&self, target: Target, command: TaskCommand) -> bool {
        match target {
            Target::Local => self.local.as_ref().is_some_and(|local| local.send(command).is_ok()),
            Target::Watched => {
                let watched = lock(&self.watched);
                watched.as_ref().is_some_and(|watched| watched.commands.send(command).is_ok())
            }
        }
    }

    fn spawn_connection_task(
        &self,
        mut connector: Connector,
        target: TaskTarget,
    ) -> mpsc::UnboundedSender<TaskCommand> {
        connector.server = Some(target.server_kind());
        let endpoint = connector.endpoint.clone();
        let probe_connector = self.settings.connector(endpoint.clone(), "probe-");
        let heartbeat = match target {
            TaskTarget::Local { .. } => self.settings.heartbeat,
            // The watched master is polled half as often, which halves the cost in an idle hive. If
            // that Redis dies, its closed connection is still noticed at once.
            TaskTarget::Watched(_) => self.settings.heartbeat * 2,
        };
        let (sender, commands) = mpsc::unbounded_channel();
        let (registry, inputs) = (self.registry.clone(), self.inputs.clone());
        let mut context =
            TaskContext::new(connector, heartbeat, target, registry, inputs, commands);
        context.volume = self.volume.clone().filter(|_| context.is_local());
        let users_file = self.settings.users_file.clone().filter(|_| context.is_local());
        let users =
            users_file.map(|path| UserSync::start(path, self.settings.access.username(), None));
        let data_dir = self.settings.data_dir.clone().filter(|_| context.is_local());
        let mut task =
            ConnectionTask::new(context, self.rescue_dir.clone(), self.successors.clone(), users);
        task.load_check = data_dir.map(LoadCheck::new);
        if self.settings.sync_replicas && matches!(target, TaskTarget::Local { .. }) {
            let (registry, inputs) = (self.registry.clone(), self.inputs.clone());
            let connector = self.settings.connector(endpoint, "marker-");
            let reader = MarkerReader {
                connector,
                registry,
                skips: task.skips.tracker.clone(),
                has_volume: self.settings.data_dir.is_some(),
                is_wanted: self.reports_markers.clone(),
                inputs,
            };
            self.spawn(reader.run());
        }
        let prober = self.prober.clone();
        self.spawn(async move {
            // An election sends no further probe to this address while it waits for that result.
            if let Some(addr) = task.run().await {
                prober.start(probe_connector, addr);
            }
        });
        sender
    }

    /// Spawns a task that ends when the controller is dropped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(task));
    }
}

impl Drop for RedisController {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}
