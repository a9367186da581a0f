//! Keeps one connection to one Redis and reports its state at every change and every heartbeat. The
//! loop accepts commands even while it waits for Redis.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{
    Input, OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo, RunId,
};
use hive_net::DeadlineTimer;
use hive_status::problem::{Code, Problem};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::attend::WaitResult;
use super::limit::OrderDeadline;
use super::size::DatasetSizeFilter;
use crate::board::StatusRegistry;
use crate::client::{BusyReason, ConnectError, Connector, RedisConnection, RedisReply};
use crate::copies::mend::ResyncBackoff;
use crate::copies::rescue::RescueTask;
use crate::copies::resync::ResyncTracker;
use crate::copies::shelf::RescueDirectory;
use crate::facts::RedisClientCounts;
use crate::info::RedisInfo;
use crate::probes::contact::classify_reply;
use crate::settings::again::LastSettingsCheck;
use crate::settings::carry::SettingsSync;
use crate::settings::kept::PendingMetadata;
use crate::settings::renew::CredentialRotation;
use crate::settings::wishes::PendingMinReplicas;
use crate::timing::{
    BUSY_RETRY_INTERVAL, LINK_POLL_INTERVAL, MEMORY_FULL_REPORT_PERIOD, UNUSABLE_RETRY_INTERVAL,
};

/// How many new connections are opened without a pause when each one ends without an answer.
const MAX_IMMEDIATE_RETRIES: u32 = 3;

/// The commands of a keeper.
pub(crate) enum TaskCommand {
    Order(PendingOrder),
    Fence { run_id: RunId, to: RedisAddr, ordered_at: u64, lifted: CancellationToken },
    Probe { deadline: Instant },
    ServeStale,
    SetMinReplicas(PendingMinReplicas),
    StoreMetadata(PendingMetadata),
}

/// An order that has not finished.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingOrder {
    pub id: u64,
    pub run_id: RunId,
    pub order: RedisOrder,
    pub deadline: OrderDeadline,
}

/// Which Redis the connection leads to, and the state needed for that kind only.
pub(crate) enum TaskTarget {
    /// The local Redis.
    Local(Box<LocalTarget>),
    /// A remote master.
    Watched(RedisAddr),
}

/// State that exists for the local Redis only.
pub(crate) struct LocalTarget {
    pub redis_timeout: Duration,
    /// Whether this process may serve stale data.
    pub serve_stale: ServeStaleState,
}

/// `replica-serve-stale-data yes`, set once for each Redis process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServeStaleState {
    Disabled,
    Requested,
    Enabled,
}

pub(crate) struct ConnectionTask {
    pub connector: Connector,
    pub heartbeat: Duration,
    pub target: TaskTarget,
    pub registry: StatusRegistry,
    pub inputs: mpsc::Sender<Input>,
    pub commands: mpsc::UnboundedReceiver<TaskCommand>,
    pub connection: Option<Arc<RedisConnection>>,
    /// The Redis process whose run id was read on `link`.
    pub run_id: Option<RunId>,
    pub pending_order: Option<PendingOrder>,
    /// Until when the current order is continued if the connection is no longer needed.
    pub linger_until: Option<Instant>,
    /// New passwords and certificates.
    pub credential_rotation: CredentialRotation,
    /// The value that Redis has not accepted yet.
    pub pending_min_replicas: Option<PendingMinReplicas>,
    /// Settings that Redis has refused, with their values.
    pub refused_settings: Vec<(String, Instant)>,
    pub pending_metadata: Option<PendingMetadata>,
    /// The run of which it was read what it keeps, and one that refuses to keep anything.
    pub metadata_read_run: Option<RunId>,
    pub metadata_refused_run: Option<RunId>,
    /// Where copies are saved.
    pub rescue_dir: Option<RescueDirectory>,
    /// The save that was started for the current order.
    pub rescue_task: Option<RescueTask>,
    /// The run that replicates without TLS, although the others use it.
    pub plaintext_run: Option<RunId>,
    /// A save has paused the writes of this Redis.
    pub paused_for_rescue: bool,
    /// An order has paused the writes. The next order that changes the role ends the pause.
    pub paused_by_order: bool,
    /// Full resyncs that have not finished, and the log lines about them.
    pub resync_tracker: ResyncTracker,
    pub resync_problem: Option<Problem>,
    /// The pause between attempts to copy from a master.
    pub resync_backoff: Option<ResyncBackoff>,
    pub size_filter: DatasetSizeFilter,
    /// Settings that clients changed at run time.
    pub settings_sync: SettingsSync,
    pub state: Option<RedisState>,
    /// The latest copy state, reported while Redis is silent or busy.
    pub replication: Option<ReplicationInfo>,
    /// The Redis process whose settings were checked.
    checked_run: Option<RunId>,
    pub last_check: LastSettingsCheck,
    pub probe_deadlines: VecDeque<Instant>,
    pub next_report_at: Instant,
    /// When it was last told to follow a master.
    pub following_since: Option<Instant>,
    /// Interrupts a wait.
    pub alarm: DeadlineTimer,
    consecutive_disconnects: u32,
    /// The latest answer showed nearly as many connections as `maxclients` allows.
    near_max_clients: bool,
    /// When it last had no memory for writes.
    memory_full_at: Option<Instant>,
    pub stopped: bool,
}

impl ConnectionTask {
    pub fn new(
        connector: Connector,
        heartbeat: Duration,
        target: TaskTarget,
        registry: StatusRegistry,
        inputs: mpsc::Sender<Input>,
        commands: mpsc::UnboundedReceiver<TaskCommand>,
    ) -> ConnectionTask {
        ConnectionTask {
            connector,
            heartbeat,
            target,
            registry,
            inputs,
            commands,
            connection: None,
            run_id: None,
            pending_order: None,
            linger_until: None,
            credential_rotation: CredentialRotation::default(),
            pending_min_replicas: None,
            pending_metadata: None,
            metadata_read_run: None,
            metadata_refused_run: None,
            rescue_dir: None,
            rescue_task: None,
            plaintext_run: None,
            paused_for_rescue: false,
            paused_by_order: false,
            resync_tracker: ResyncTracker::default(),
            resync_problem: None,
            resync_backoff: None,
            size_filter: DatasetSizeFilter::default(),
            settings_sync: SettingsSync::default(),
            state: None,
            replication: None,
            checked_run: None,
            last_check: LastSettingsCheck::default(),
            probe_deadlines: VecDeque::new(),
            next_report_at: Instant::now(),
            following_since: None,
            alarm: DeadlineTimer::new(),
            consecutive_disconnects: 0,
            near_max_clients: false,
            memory_full_at: None,
            refused_settings: Vec::new(),
            stopped: false,
        }
    }

    /// Runs until the sender of its commands or the receiver of its reports is gone.
    pub async fn run(mut self) {
        while !self.stopped {
            let delay = self.poll_redis().await;
            if self.stopped || delay.is_zero() {
                continue;
            }
            let deadline = Instant::now() + delay;
            let connection = self.connection.clone();
            let rescue_done = self.rescue_task.as_ref().filter(|it| it.is_running());
            let rescue_done = rescue_done.map(|rescue| rescue.finished.clone());
            let wakeup = async {
                tokio::select! {
                    () = wait_or_pending(connection.as_deref().map(RedisConnection::wait_closed)) => {}
                    () = wait_or_pending(rescue_done.as_ref().map(CancellationToken::cancelled)) => {}
                }
            };
            // However the wait ends, the next turn follows.
            self.wait_until(deadline, wakeup).await;
        }
        self.fail_order(OrderError::Gone).await;
    }

    /// Asks once and handles the answer. Returns the time until the next question.
    async fn poll_redis(&mut self) -> Duration {
        let queried_at = Instant::now();
        match self.query_info().await {
            None => Duration::ZERO,
            Some(Err(ConnectError::Refused)) => {
                self.drop_connection();
                self.near_max_clients = false;
                self.report_state_throttled(RedisState::Gone).await;
                self.publish_problems(Some(Problem::new(
                    Code::RedisAbsent,
                    &[&self.connector.endpoint],
                )));
                self.fail_order(OrderError::Gone).await;
                self.heartbeat / 4
            }
            Some(Err(ConnectError::Unreachable)) => {
                self.drop_connection();
                self.report_state_throttled(RedisState::Silent).await;
                self.publish_problems(Some(Problem::new(
                    Code::RedisUnreachable,
                    &[&self.connector.endpoint],
                )));
                self.heartbeat
            }
            Some(Err(ConnectError::Failed(reply))) => {
                self.handle_info_reply(reply, queried_at).await
            }
            Some(Ok((connection, reply))) => {
                if !self.connection.as_ref().is_some_and(|old| Arc::ptr_eq(old, &connection)) {
                    self.run_id = None;
                }
                self.connection = Some(connection);
                self.handle_info_reply(reply, queried_at).await
            }
        }
    }

    async fn handle_info_reply(&mut self, mut reply: RedisReply, queried_at: Instant) -> Duration {
        if reply == RedisReply::Disconnected {
            self.drop_connection();
            self.consecutive_disconnects += 1;
            if self.consecutive_disconnects <= MAX_IMMEDIATE_RETRIES {
                return Duration::ZERO;
            }
            if !self.near_max_clients {
                self.report_state_throttled(RedisState::Silent).await;
                self.publish_problems(Some(Problem::new(
                    Code::RedisCloses,
                    &[&self.connector.endpoint],
                )));
                return self.heartbeat / 4;
            }
            // Over TLS, a Redis without free connections closes a new one without an error. A dead
            // one refuses it.
            reply = RedisReply::Busy(BusyReason::MaxClients);
        } else {
            self.consecutive_disconnects = 0;
        }
        let (mut state, mut info, problem) = classify_reply(&reply);
        if let Some(info) = &mut info {
            self.size_filter.smooth(&mut info.replication);
            state = RedisState::Up(info.replication);
        }
        let mut problem =
            problem.map(|(code, reason)| Problem::new(code, &[&self.connector.endpoint, &reason]));
        if let Some(info) = &info {
            self.check_resyncs(info).await;
            let code = self.write_problem(info);
            problem = problem.or_else(|| Some(Problem::new(code?, &[])));
        }
        self.publish_problems(problem);
        match info {
            Some(info) => {
                if !self.record_info(&info, queried_at).await {
                    return Duration::ZERO;
                }
                self.report_state(state).await;
                self.next_report_at = queried_at + self.heartbeat;
                let delay = self.run_orders().await;
                // Requests that came during the question are handled first.
                if self.apply_pending_settings().await.is_ok() { delay } else { Duration::ZERO }
            }
            None if state == RedisState::Busy => {
                self.extend_order_deadline();
                self.report_state_throttled(state).await;
                self.next_poll_delay(queried_at)
            }
            None => {
                self.drop_connection();
                self.report_state(state).await;
                self.fail_order(OrderError::Refused("this is not a Redis that can be used".into()))
                    .await;
                UNUSABLE_RETRY_INTERVAL
            }
        }
    }

    /// Why this Redis answers writes with an error, although it is the master.
    fn write_problem(&mut self, info: &RedisInfo) -> Option<Code> {
        let is_master = info.replication.role == RedisRole::Master;
        if is_master && info.memory.is_full() {
            self.memory_full_at = Some(Instant::now());
        }
        // The buffers of clients change all the time.
        let is_full = is_master
            && self.memory_full_at.is_some_and(|at| at.elapsed() < MEMORY_FULL_REPORT_PERIOD);
        if !info.saves_ok && self.is_persistent() {
            return Some(Code::MisConf);
        }
        is_full.then_some(Code::MemoryFull)
    }

    /// Records which Redis answered. Returns `false` if the connection was lost.
    async fn record_info(&mut self, info: &RedisInfo, queried_at: Instant) -> bool {
        let run_id = info.replication.run_id;
        self.run_id = Some(run_id);
        self.replication = Some(info.replication);
        self.near_max_clients = info.is_near_max_clients();
        let queried_at = queried_at.into_std();
        let client_counts =
            info.clients.map(|clients| RedisClientCounts { run_id, clients, queried_at });
        self.registry.set_client_counts(client_counts, matches!(self.target, TaskTarget::Local(_)));
        self.report_login();
        if !self.read_metadata_once(run_id).await {
            return false;
        }
        let TaskTarget::Local(local) = &mut self.target else { return true };
        if self.checked_run == Some(run_id) {
            self.registry.record_info(info);
            return self.recheck_settings(info).await;
        }
        local.serve_stale = ServeStaleState::Disabled;
        let (Some(connection), timeout) = (self.connection.clone(), local.redis_timeout) else {
            return false;
        };
        let (access, info) = (self.connector.access.clone(), info.clone());
        let (masterauth_generation, _) = access.replication_password();
        let check = async move {
            crate::settings::checks::check_settings(&connection, &access, &info, timeout).await
        };
        match self.await_reply(check).await {
            WaitResult::Done(Some(result)) => {
                (self.checked_run, self.plaintext_run) = (Some(run_id), None);
                self.last_check = LastSettingsCheck::new(&result.status.warnings);
                self.credential_rotation
                    .start_run(masterauth_generation, result.masterauth_refused);
                self.registry.record_new_run(result.status);
            }
            // It became busy or silent: its settings are checked next time.
            WaitResult::Done(None) | WaitResult::TimedOut | WaitResult::Interrupted => {}
            WaitResult::Stopped => return false,
        }
        true
    }

    pub async fn fail_order(&mut self, error: OrderError) {
        self.cancel_rescue();
        if let Some(pending) = self.pending_order.take() {
            self.report_order_result(pending, Err(error)).await;
        }
    }

    /// Reports the result of an order.
    pub async fn report_order_result(
        &mut self,
        pending: PendingOrder,
        result: Result<ReplicationInfo, OrderError>,
    ) {
        self.linger_until = None;
        self.send_input(Input::OrderDone { id: pending.id, result }).await;
    }

    /// Redis has answered, so the time limit of the order starts again, unless this process was suspended.
    pub fn extend_order_deadline(&mut self) {
        if let Some(pending) =
            self.pending_order.as_mut().filter(|pending| !pending.deadline.is_overdue())
        {
            pending.deadline = OrderDeadline::start();
        }
    }

    pub fn drop_connection(&mut self) {
        self.connection = None;
        self.run_id = None;
    }

    /// The time until the next question, which is short while an order waits for a busy Redis, and while a replica
    /// connects to its new master: clients may wait for that.
    pub fn next_poll_delay(&self, queried_at: Instant) -> Duration {
        let next_tick =
            Instant::from(self.registry.next_tick_after(queried_at.into_std(), self.heartbeat));
        let connecting_since =
            self.following_since.filter(|_| self.replication.is_some_and(|it| !it.link_up));
        let next_poll_at = match (self.pending_order, connecting_since) {
            (Some(_), _) => queried_at + BUSY_RETRY_INTERVAL,
            // Most replicas need a few milliseconds. One that takes longer is asked less and less often.
            (None, Some(since)) => next_tick.min(
                queried_at
                    + LINK_POLL_INTERVAL.max(queried_at.saturating_duration_since(since) / 2),
            ),
            (None, None) => next_tick,
        };
        next_poll_at.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
    }

    fn is_persistent(&self) -> bool {
        matches!(self.target, TaskTarget::Local(_)) && self.registry.is_persistent()
    }

    pub(crate) fn publish_problems(&mut self, problem: Option<Problem>) {
        if let TaskTarget::Local(_) = self.target {
            let problems = problem.into_iter().chain(self.resync_problem.clone());
            let problems = problems
                .chain(self.credential_rotation.problems())
                .chain(self.settings_sync.problems());
            self.registry.set_problems(problems.collect());
        }
    }
}

/// Waits for this future, or for ever if there is none.
async fn wait_or_pending(future: Option<impl Future<Output = ()>>) {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
