//! The state that all parts of a connection task share, and the way in which these parts wait.
//!
//! A task must stay responsive while its Redis does not answer. So every part waits through
//! [`TaskContext::wait_until`], which meanwhile accepts commands, sends fences, repeats the state
//! of Redis to the election, and fails the orders and probes whose time is up.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hive_election_api::{
    Input, MAX_LATENESS, OrderError, RedisAddr, RedisOrder, RedisState, ReplId, ReplicationInfo,
    RunId, StoredMetadata,
};
use hive_net::{DeadlineTimer, boot_time_us};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::client::{Connector, RedisConnection, RedisReply, ServerKind, replicaof_command};
use crate::diagnostics::StatusRegistry;
use crate::info::RedisInfo;
use crate::rdb::RescueTask;
use crate::timing::{BUSY_RETRY_INTERVAL, REPLY_TIMEOUT};
use crate::volume::Volume;

/// Maximum number of probes of one address that wait for the same reply.
const MAX_PENDING_PROBES: usize = 8;
/// How many times a [`Fence`] is postponed because this process woke up late and may have been
/// suspended. After that the fence is sent anyway, because on a busy machine every wakeup may be
/// late.
const MAX_LATE_WAITS: u32 = 3;

/// The Redis to which a connection task is connected.
#[derive(Clone, Copy)]
pub(crate) enum TaskTarget {
    /// The Redis of this node. `redis_timeout` is `--redis-timeout`; the check of the settings
    /// warns if a script can keep Redis silent for longer.
    Local { redis_timeout: Duration },
    /// The master that the election watches.
    Watched(RedisAddr),
}

impl TaskTarget {
    pub fn server_kind(self) -> ServerKind {
        match self {
            TaskTarget::Local { .. } => ServerKind::Local,
            TaskTarget::Watched(_) => ServerKind::Watched,
        }
    }
}

/// A request of the controller to a connection task. A request with a run id is only for the Redis
/// process with that id.
pub(crate) enum TaskCommand {
    Order(PendingOrder),
    Fence(Fence),
    Probe { deadline: Instant },
    Poll,
    ServeStale,
    SetMinReplicas { run_id: RunId, replicas: u32 },
    StoreMetadata { run_id: RunId, metadata: StoredMetadata },
    ApproveStream { run_id: RunId, stream: Option<ReplId> },
}

/// An order of the election whose result has not been reported yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingOrder {
    pub id: u64,
    pub run_id: RunId,
    pub order: RedisOrder,
    pub deadline: OrderDeadline,
}

/// Whether `replica-serve-stale-data yes` has been requested or set. It is set once for each Redis
/// process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServeStaleState {
    Disabled,
    Requested,
    Enabled,
}

pub(crate) enum WaitResult<T> {
    Done(T),
    TimedOut,
    /// A command arrived that the task has to execute first.
    Interrupted,
    /// The controller or the election is gone, so the task has to end.
    Stopped,
}

/// A wait ended with [`WaitResult::Interrupted`] or [`WaitResult::Stopped`].
pub(crate) struct WaitInterrupted;

pub(crate) struct TaskContext {
    pub connector: Connector,
    /// The interval between two polls of Redis.
    pub heartbeat: Duration,
    pub target: TaskTarget,
    pub registry: StatusRegistry,
    /// The volume of the local Redis, with `--persistence aof`.
    pub volume: Option<Volume>,
    inputs: mpsc::Sender<Input>,
    commands: mpsc::UnboundedReceiver<TaskCommand>,
    alarm: DeadlineTimer,
    /// The controller or the election is gone, so the task has to end.
    pub stopped: bool,

    pub connection: Option<Arc<RedisConnection>>,
    /// The run id that was read on `connection`. Orders and fences are only sent if they name this
    /// id, so they never reach a Redis that has restarted at the same address.
    pub run_id: Option<RunId>,
    /// The replication state from the latest successful `INFO`. While Redis is silent or busy, this
    /// keeps the last known value.
    pub replication: Option<ReplicationInfo>,
    /// The state of Redis that was last reported to the election.
    state: Option<RedisState>,
    /// When the state of Redis is next reported to the election, even if it has not changed.
    pub next_report_at: Instant,
    /// The deadlines of the probes that wait for the next report, oldest first.
    probe_deadlines: VecDeque<Instant>,

    pub pending_order: Option<PendingOrder>,
    /// The task that saves the data of Redis to a file for the pending [`RedisOrder::Rescue`].
    pub rescue_task: Option<RescueTask>,
    /// The value of `min-replicas-to-write` that this Redis process has not accepted yet.
    pub pending_min_replicas: Option<(RunId, u32)>,
    /// The value with which this Redis process has started, once that is known. No lower one is set.
    pub configured_min_replicas: Option<u32>,
    /// The metadata that is not stored in this Redis process yet.
    pub pending_metadata: Option<(RunId, StoredMetadata)>,
    /// The only stream that this Redis process may copy, or `None` if it may copy any.
    pub approval: Option<(RunId, Option<ReplId>)>,
    pub serve_stale: ServeStaleState,
}

impl TaskContext {
    pub fn new(
        connector: Connector,
        heartbeat: Duration,
        target: TaskTarget,
        registry: StatusRegistry,
        inputs: mpsc::Sender<Input>,
        commands: mpsc::UnboundedReceiver<TaskCommand>,
    ) -> TaskContext {
        TaskContext {
            connector,
            heartbeat,
            target,
            registry,
            volume: None,
            inputs,
            commands,
            alarm: DeadlineTimer::new(),
            stopped: false,
            connection: None,
            run_id: None,
            replication: None,
            state: None,
            next_report_at: Instant::now(),
            probe_deadlines: VecDeque::new(),
            pending_order: None,
            rescue_task: None,
            pending_min_replicas: None,
            configured_min_replicas: None,
            pending_metadata: None,
            approval: None,
            serve_stale: ServeStaleState::Disabled,
        }
    }

    /// The address and the latest `INFO` of the watched master, while that master answers.
    pub fn recent_master_info(&self) -> Option<(RedisAddr, RedisInfo)> {
        self.registry.master_reply_within(REPLY_TIMEOUT.get() + self.heartbeat * 2)
    }

    pub fn is_local(&self) -> bool {
        matches!(self.target, TaskTarget::Local { .. })
    }

    /// A connector for a short-lived connection to another Redis of the hive. `purpose` is appended
    /// to the client name.
    pub fn connector_to(&self, addr: RedisAddr, purpose: &str) -> Connector {
        Connector { endpoint: addr.into(), server: None, ..self.connector.for_purpose(purpose) }
    }

    /// The address of the watched master, if a probe of it has no result yet.
    pub fn pending_probe(&self) -> Option<RedisAddr> {
        let TaskTarget::Watched(addr) = self.target else { return None };
        (!self.probe_deadlines.is_empty()).then_some(addr)
    }

    pub fn drop_connection(&mut self) {
        self.connection = None;
        self.run_id = None;
    }

    /// Waits for `future` until `deadline`, and meanwhile handles commands and timeouts.
    pub async fn wait_until<T>(
        &mut self,
        deadline: Instant,
        future: impl Future<Output = T>,
    ) -> WaitResult<T> {
        let mut future = pin!(future);
        loop {
            let timeouts = [
                self.next_report_deadline(),
                self.pending_order.map(|pending| pending.deadline.expires_at),
                self.probe_deadlines.front().copied(),
            ];
            let wake_at = timeouts.into_iter().flatten().fold(deadline, Instant::min);
            let alarm = &mut self.alarm;
            let timer = async move {
                alarm.wait_until(wake_at.into_std()).await;
                // Let the connection read first: a reply that arrived in time counts, even if this
                // process had no CPU time to read it earlier.
                tokio::task::yield_now().await;
            };
            tokio::select! { biased;
                output = future.as_mut() => return WaitResult::Done(output),
                command = self.commands.recv() => match command {
                    None => {
                        self.stopped = true;
                        return WaitResult::Stopped;
                    }
                    Some(command) => if self.handle_command(command) {
                        return WaitResult::Interrupted;
                    }
                },
                () = timer => {}
            }
            let now = Instant::now();
            self.handle_timeouts(now).await;
            if self.stopped {
                return WaitResult::Stopped;
            }
            if now >= deadline {
                return WaitResult::TimedOut;
            }
        }
    }

    /// Waits for `future` for at most `timeout`, while an order is being executed. Only a newer
    /// order interrupts the wait; other commands do not. The caller must have taken its own order
    /// out of `pending_order`, or that order would count as a newer one.
    pub async fn wait_during_order<T>(
        &mut self,
        timeout: Duration,
        future: impl Future<Output = T>,
    ) -> WaitResult<T> {
        let deadline = Instant::now() + timeout;
        let mut future = pin!(future);
        loop {
            match self.wait_until(deadline, future.as_mut()).await {
                WaitResult::Interrupted if self.pending_order.is_none() => {}
                other => return other,
            }
        }
    }

    /// Waits for a query to Redis, for at most [`REPLY_TIMEOUT`].
    pub async fn await_reply<T>(&mut self, query: impl Future<Output = T>) -> WaitResult<T> {
        self.wait_until(Instant::now() + REPLY_TIMEOUT.get(), Box::pin(query)).await
    }

    /// Waits for a query that the caller can repeat after the next poll. Returns `None` if Redis
    /// did not reply in time, and reports it as silent: several such queries may follow each other,
    /// and `--redis-timeout` counts from that report.
    pub async fn try_query<T>(
        &mut self,
        query: impl Future<Output = T>,
    ) -> Result<Option<T>, WaitInterrupted> {
        match self.await_reply(query).await {
            WaitResult::Done(reply) => Ok(Some(reply)),
            WaitResult::TimedOut => {
                self.report_state(RedisState::Silent).await;
                Ok(None)
            }
            WaitResult::Interrupted | WaitResult::Stopped => Err(WaitInterrupted),
        }
    }

    /// Records a command. Returns `true` if the task has to stop waiting to execute the command.
    fn handle_command(&mut self, command: TaskCommand) -> bool {
        match command {
            TaskCommand::Order(pending) => {
                self.cancel_rescue();
                self.pending_order = Some(pending);
            }
            TaskCommand::Fence(fence) => {
                match self.connection.clone().filter(|_| self.run_id == Some(fence.run_id)) {
                    Some(connection) => _ = tokio::spawn(fence.hold(connection)),
                    None => tracing::debug!(
                        to = %fence.to,
                        "no open connection to the master that is to be fenced"
                    ),
                }
                return false;
            }
            TaskCommand::Probe { deadline } => {
                if self.probe_deadlines.len() < MAX_PENDING_PROBES {
                    self.probe_deadlines.push_back(deadline);
                }
            }
            TaskCommand::Poll => {}
            TaskCommand::SetMinReplicas { run_id, replicas } => {
                self.pending_min_replicas = Some((run_id, replicas));
            }
            TaskCommand::StoreMetadata { run_id, metadata } => {
                self.pending_metadata = Some((run_id, metadata));
            }
            TaskCommand::ApproveStream { run_id, stream } => self.approval = Some((run_id, stream)),
            TaskCommand::ServeStale if self.serve_stale == ServeStaleState::Disabled => {
                self.serve_stale = ServeStaleState::Requested;
            }
            TaskCommand::ServeStale => return false,
        }
        true
    }

    async fn handle_timeouts(&mut self, now: Instant) {
        if self.next_report_deadline().is_some_and(|report_at| now >= report_at)
            && let Some(state) = self.state
        {
            self.report_state(state).await;
        }
        if self.rescue_task.as_mut().is_some_and(RescueTask::poll_extends_deadline) {
            // Saving the data to a file may take longer than the time limit of an order. The save
            // has its own timeout, which ends it if it makes no progress.
            self.extend_order_deadline();
        }
        if self.pending_order.is_some_and(|pending| now >= pending.deadline.expires_at) {
            let error = match self.state {
                Some(RedisState::Gone) => OrderError::Gone,
                _ => OrderError::Silent,
            };
            self.fail_order(error).await;
        }
        while self.probe_deadlines.front().is_some_and(|deadline| now >= *deadline) {
            self.probe_deadlines.pop_front();
            let state = match self.state {
                Some(state @ (RedisState::Gone | RedisState::Unusable | RedisState::Busy)) => state,
                _ => RedisState::Silent,
            };
            self.send_probe_result(state).await;
        }
    }

    /// When the last state of Redis is next reported again without a new reply. `Up` and `Busy` are
    /// never repeated, because the election would take them for a new reply from Redis.
    fn next_report_deadline(&self) -> Option<Instant> {
        let state = self.state?;
        (!matches!(state, RedisState::Up(_) | RedisState::Busy)).then_some(self.next_report_at)
    }

    /// Reports the state of Redis to the election, also as the result of all waiting probes.
    pub async fn report_state(&mut self, state: RedisState) {
        self.state = Some(state);
        self.next_report_at = Instant::now() + self.heartbeat;
        let input = match self.target {
            TaskTarget::Local { .. } => Input::LocalRedis(state),
            TaskTarget::Watched(addr) => Input::WatchedMaster { addr, state },
        };
        self.send_input(input).await;
        while self.probe_deadlines.pop_front().is_some() {
            self.send_probe_result(state).await;
        }
    }

    /// Reports the state of Redis, unless the same state was reported within the last heartbeat and
    /// no probe waits.
    pub async fn report_state_throttled(&mut self, state: RedisState) {
        let is_reported = self.state == Some(state) && Instant::now() < self.next_report_at;
        if !is_reported || !self.probe_deadlines.is_empty() {
            self.report_state(state).await;
        }
    }

    async fn send_probe_result(&mut self, state: RedisState) {
        if let TaskTarget::Watched(addr) = self.target {
            self.send_input(Input::ProbeResult { addr, state }).await;
        }
    }

    pub async fn send_input(&mut self, input: Input) {
        if self.inputs.send(input).await.is_err() {
            self.stopped = true;
        }
    }

    /// Restarts the time limit of the pending order, because Redis is alive. An order that is
    /// already overdue gets no more time, so that it is never sent.
    pub fn extend_order_deadline(&mut self) {
        if let Some(pending) =
            self.pending_order.as_mut().filter(|pending| !pending.deadline.is_overdue())
        {
            pending.deadline = OrderDeadline::start();
        }
    }

    /// Fails the pending order, if there is one.
    pub async fn fail_order(&mut self, error: OrderError) {
        match self.pending_order.take() {
            Some(pending) => self.finish_order(pending, Err(error)).await,
            None => self.cancel_rescue(),
        }
    }

    /// Reports the result of an order to the election.
    pub async fn finish_order(
        &mut self,
        pending: PendingOrder,
        result: Result<ReplicationInfo, OrderError>,
    ) {
        self.cancel_rescue();
        self.send_input(Input::OrderDone { id: pending.id, result }).await;
    }

    /// Stops saving the data for a `Rescue` order, because that order has finished or was replaced.
    fn cancel_rescue(&mut self) {
        if let Some(rescue) = self.rescue_task.take() {
            rescue.cancel(&self.registry);
        }
    }
}

/// The time within which an order of the election must be sent to Redis. Once that time has passed,
/// the order fails unsent, because the hive may have another leader by then.
///
/// The limit is measured on two clocks. Timers use the monotonic clock, which stops while the
/// machine sleeps. The boot-time clock keeps running, and so reveals such a sleep.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderDeadline {
    /// When the order fails if Redis does not reply at all.
    pub expires_at: Instant,
    /// The start of the limit on the boot-time clock, in microseconds.
    pub started_boot_time: u64,
}

impl OrderDeadline {
    pub fn start() -> OrderDeadline {
        OrderDeadline {
            expires_at: Instant::now() + REPLY_TIMEOUT.get(),
            started_boot_time: boot_time_us(),
        }
    }

    /// Whether the time limit expired longer ago than a late timer can explain. That means that
    /// this process was suspended, or that the machine slept.
    pub fn is_overdue(&self) -> bool {
        elapsed_boot_time(self.started_boot_time) >= REPLY_TIMEOUT.get() + MAX_LATENESS
    }
}

/// A `REPLICAOF` for a master that does not answer. The command is sent over the existing
/// connection, which stays open. When that Redis wakes up, it executes the command before the
/// commands of the clients that it accepts later, so these clients cannot write to it.
#[derive(Clone)]
pub(crate) struct Fence {
    pub run_id: RunId,
    /// The address in `REPLICAOF`.
    pub to: RedisAddr,
    /// When the election ordered the fence, on the boot-time clock in microseconds.
    pub ordered_at: u64,
    /// Cancelled when the election lifts the fence.
    pub lifted: CancellationToken,
}

impl Fence {
    /// Sends the fence and keeps the connection open. Resets the connection when the fence is
    /// lifted.
    async fn hold(self, connection: Arc<RedisConnection>) {
        let fence = async {
            let command = replicaof_command(self.to);
            let mut checked_at = self.ordered_at;
            loop {
                for _ in 0..MAX_LATE_WAITS {
                    if elapsed_boot_time(checked_at) < MAX_LATENESS {
                        break;
                    }
                    // This process may have been suspended, and the fenced Redis may be the
                    // rightful master again. Give the election time to lift the fence.
                    checked_at = boot_time_us();
                    sleep(MAX_LATENESS / 2).await;
                }
                checked_at = boot_time_us();
                if !matches!(connection.query(&command).await, RedisReply::Busy(_)) {
                    break;
                }
                sleep(BUSY_RETRY_INTERVAL).await;
            }
            connection.wait_closed().await;
        };
        self.lifted.run_until_cancelled(fence).await;
        connection.close();
    }
}

fn elapsed_boot_time(since_us: u64) -> Duration {
    Duration::from_micros(boot_time_us().saturating_sub(since_us))
}
