//! Keeps one connection to one Redis and reports its state at every change and every heartbeat. The
//! loop accepts commands even while it waits for Redis.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{
    Input, OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo, RunId,
};
use hive_net::{DeadlineTimer, boot_time_us};
use hive_status::problem::{Code, Problem};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::{
    BusyReason, ConnectError, Connector, RedisConnection, RedisReply, replicaof_command,
};
use crate::info::{DatasetSizeFilter, RedisInfo};
use crate::probe::{BoxFuture, InfoQueryResult, classify_reply, query_info};
use crate::rdb::rescue::{RescueDirectory, RescueTask};
use crate::resync::{ResyncBackoff, ResyncTracker};
use crate::settings::checks::LastSettingsCheck;
use crate::settings::metadata::PendingMetadata;
use crate::settings::pending::PendingMinReplicas;
use crate::settings::rotation::CredentialRotation;
use crate::settings::sync::SettingsSync;
use crate::status::{RedisClientCounts, StatusRegistry};
use crate::task_context::{OrderDeadline, WaitResult};
use crate::timing::{
    BACKLOG_POLL_INTERVAL, BACKLOG_TIMEOUT, BUSY_RETRY_INTERVAL, LINK_POLL_INTERVAL, MAX_LATENESS,
    MEMORY_FULL_REPORT_PERIOD, REPLY_TIMEOUT, SPARE_CONNECTION_TIMEOUT, UNDO_PROMOTION_TIMEOUT,
    UNUSABLE_RETRY_INTERVAL,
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

impl ConnectionTask {
    /// Asks Redis for its state, over the existing connection or a new one. Returns `None` if the
    /// keeper was stopped.
    pub(crate) async fn query_info(&mut self) -> Option<InfoQueryResult> {
        let connection = self.connection.clone().filter(|connection| !connection.is_closed());
        if connection.is_none() {
            self.drop_connection();
        }
        let connector = self.connector.clone();
        let connect = || -> BoxFuture<InfoQueryResult> {
            let connector = connector.clone();
            Box::pin(async move { connector.connect_and_info().await })
        };
        let mut query = match connection {
            Some(connection) => query_info(connection),
            None => connect(),
        };
        let mut deadline = Instant::now() + REPLY_TIMEOUT;
        let mut spare: Option<BoxFuture<InfoQueryResult>> = None;
        loop {
            let race = async {
                match spare.as_mut() {
                    None => (true, query.as_mut().await),
                    Some(spare) => tokio::select! { biased;
                        result = query.as_mut() => (true, result),
                        result = spare.as_mut() => (false, result),
                    },
                }
            };
            match self.wait_until(deadline, race).await {
                WaitResult::Stopped => return None,
                WaitResult::Interrupted => {}
                WaitResult::TimedOut => {
                    self.report_state(RedisState::Silent).await;
                    self.publish_problems(Some(Problem::new(
                        Code::RedisHangs,
                        &[&self.connector.endpoint],
                    )));
                    spare = Some(connect());
                    deadline = Instant::now() + SPARE_CONNECTION_TIMEOUT;
                }
                WaitResult::Done((true, result)) => return Some(result),
                WaitResult::Done((
                    false,
                    Err(ConnectError::Unreachable | ConnectError::Failed(RedisReply::Disconnected))
                    | Ok((_, RedisReply::Disconnected)),
                )) => {
                    // Keep the silent connection; open the next extra one after a heartbeat.
                    spare = None;
                    deadline = Instant::now() + self.heartbeat;
                }
                WaitResult::Done((false, result)) => return Some(result),
            }
        }
    }
}

/// The result of a step of an order.
enum OrderProgress {
    /// The order has ended, successfully or not.
    Finished,
    /// A newer order replaces it.
    Superseded,
    /// Check Redis again after this time.
    RetryAfter(Duration),
}

impl ConnectionTask {
    /// Executes the current order on a Redis that has just answered. Returns the time until the
    /// next check.
    pub(crate) async fn run_orders(&mut self) -> Duration {
        let polled_at = Instant::now();
        let mut unanswered: Option<(Arc<RedisConnection>, PendingOrder)> = None;
        while let (Some(pending), Some(connection)) = (self.pending_order, self.connection.clone())
        {
            if self.run_id != Some(pending.run_id) {
                self.fail_order(OrderError::OtherRun).await;
                continue;
            }
            if let Some((connection, promotion)) = unanswered.take_if(|(_, it)| it.order.promotes())
                && pending.order.preserves_role()
            {
                // This order does not undo the promotion.
                self.abandon_order(connection, promotion);
                return Duration::ZERO;
            }
            // A rescue begins with a pause of the writes.
            if !pending.deadline.is_overdue()
                && let Some(delay) = self.poll_rescue(pending).await
            {
                return delay;
            }
            // The copy may be replaced: what is kept of both comes first.
            if let RedisOrder::Follow(master) = pending.order
                && (self.store_pending_metadata().await.is_err()
                    || self.set_tls_replication(Some(master)).await.is_err())
            {
                if self.stopped {
                    return Duration::ZERO;
                }
                continue;
            }
            // It may have failed meanwhile, or have more time.
            let Some(pending) = self.pending_order.take_if(|it| it.id == pending.id) else {
                continue;
            };
            if pending.deadline.is_overdue() {
                // This process was suspended, and the hive may have another leader by now.
                self.finish_order(pending, Err(OrderError::Silent)).await;
                continue;
            }
            match self.execute_order(&connection, pending).await {
                OrderProgress::Finished => {}
                OrderProgress::Superseded => unanswered = Some((connection, pending)),
                OrderProgress::RetryAfter(delay) => return delay,
            }
        }
        if let Some((connection, pending)) = unanswered {
            // The newer order is for another run, so nothing is sent to this one.
            self.abandon_order(connection, pending);
            return Duration::ZERO;
        }
        if self.connection.is_none() {
            return Duration::ZERO;
        }
        self.next_poll_delay(polled_at)
    }

    async fn execute_order(
        &mut self,
        connection: &Arc<RedisConnection>,
        pending: PendingOrder,
    ) -> OrderProgress {
        if let RedisOrder::Follow(master) = pending.order
            && self.is_backing_off_from(master)
        {
            let reason = "the copies of that master failed, and the next attempt has to wait";
            return self.finish_order(pending, Err(OrderError::Refused(reason.to_owned()))).await;
        }
        let (replication, deadline) = (self.replication, OrderDeadline::start());
        if matches!(pending.order, RedisOrder::Detach | RedisOrder::Rescue)
            && replication
                .is_some_and(|it| it.role == RedisRole::Master && it.keys > 0 && !it.has_backlog)
            && let Some(progress) = self.ensure_backlog(connection, pending).await
        {
            return progress;
        }
        if deadline.is_overdue() {
            return self.finish_order(pending, Err(OrderError::Silent)).await;
        }
        let sender = connection.clone();
        let command = order_command(pending.order);
        match self
            .wait_during_order(REPLY_TIMEOUT, async move { sender.query(&command).await })
            .await
        {
            WaitResult::Done(reply) => self.handle_order_reply(connection, pending, reply).await,
            WaitResult::TimedOut => {
                self.abandon_order(connection.clone(), pending);
                self.report_state(RedisState::Silent).await;
                self.finish_order(pending, Err(OrderError::Silent)).await
            }
            WaitResult::Interrupted => OrderProgress::Superseded,
            WaitResult::Stopped => {
                self.abandon_order(connection.clone(), pending);
                self.finish_order(pending, Err(OrderError::Gone)).await
            }
        }
    }

    async fn handle_order_reply(
        &mut self,
        connection: &Arc<RedisConnection>,
        pending: PendingOrder,
        reply: RedisReply,
    ) -> OrderProgress {
        match reply {
            RedisReply::Text(_) => {}
            RedisReply::Busy(_) => return self.retry_order(pending),
            RedisReply::Disconnected | RedisReply::TlsRefused(_) | RedisReply::ProtectedMode => {
                return self.retry_after_reconnect(pending).await;
            }
            RedisReply::Error(text) | RedisReply::Denied(text) => {
                self.finish_order(pending, Err(OrderError::Refused(text))).await;
                return OrderProgress::RetryAfter(Duration::ZERO);
            }
            RedisReply::Unexpected | RedisReply::List(_) => {
                self.drop_connection();
                return self.finish_order(pending, Err(OrderError::Gone)).await;
            }
        }
        if pending.order == (RedisOrder::Promote { was_empty: true })
            && let Some(progress) = self.ensure_backlog(connection, pending).await
        {
            return progress;
        }
        if let RedisOrder::PauseWrites { .. } = pending.order {
            match self.sync_settings_for_switchover(connection.clone()).await {
                WaitResult::Done(()) | WaitResult::TimedOut => {}
                WaitResult::Interrupted => return OrderProgress::Superseded,
                WaitResult::Stopped => {
                    return self.finish_order(pending, Err(OrderError::Gone)).await;
                }
            }
        }
        // Blocked writers are released, because their proxies wait for the answer, and the stream
        // of a new master does not wait for the end of the pause.
        match pending.order {
            RedisOrder::PauseWrites { .. } => self.paused_by_order = true,
            RedisOrder::ResumeWrites => self.paused_by_order = false,
            _ => {}
        }
        let paused = self.paused_for_rescue || self.paused_by_order;
        let resume = paused && !matches!(pending.order, RedisOrder::PauseWrites { .. });
        let demoted = resume
            && !matches!(pending.order, RedisOrder::Promote { .. } | RedisOrder::ResumeWrites);
        let followup = connection.clone();
        let followup = async move {
            if resume && !demoted {
                followup.query(&order_command(RedisOrder::ResumeWrites)).await;
            }
            let reply = followup.info().await;
            let is_read_only =
                matches!(&reply, RedisReply::Text(info) if is_read_only_replica(info));
            if demoted && is_read_only {
                followup.query(&order_command(RedisOrder::ResumeWrites)).await;
            }
            (reply, resume && (!demoted || is_read_only))
        };
        match self.wait_during_order(REPLY_TIMEOUT, followup).await {
            WaitResult::Done((RedisReply::Text(text), resumed)) => match RedisInfo::parse(&text) {
                Ok(mut info) => {
                    self.size_filter.smooth(&mut info.replication);
                    self.paused_for_rescue &= !resumed;
                    self.paused_by_order &= !resumed;
                    self.replication = Some(info.replication);
                    if !pending.order.preserves_role() {
                        let is_follow = matches!(pending.order, RedisOrder::Follow(_));
                        self.following_since = is_follow.then(Instant::now);
                    }
                    self.report_state(RedisState::Up(info.replication)).await;
                    self.finish_order(pending, Ok(info.replication)).await
                }
                Err(error) => {
                    self.finish_order(pending, Err(OrderError::Refused(error.to_string()))).await
                }
            },
            WaitResult::Done((RedisReply::Busy(_), _)) => self.retry_order(pending),
            WaitResult::Done(_) => self.retry_after_reconnect(pending).await,
            // The order was executed, so nothing has to be undone.
            WaitResult::TimedOut => {
                self.drop_connection();
                self.report_state(RedisState::Silent).await;
                self.finish_order(pending, Err(OrderError::Silent)).await
            }
            WaitResult::Interrupted => OrderProgress::Superseded,
            WaitResult::Stopped => self.finish_order(pending, Err(OrderError::Gone)).await,
        }
    }

    /// Waits like [`ConnectionTask::wait_until`], but only a newer order interrupts it.
    pub(crate) async fn wait_during_order<T>(
        &mut self,
        timeout: Duration,
        future: impl Future<Output = T>,
    ) -> WaitResult<T> {
        let deadline = Instant::now() + timeout;
        let mut future = std::pin::pin!(future);
        loop {
            match self.wait_until(deadline, future.as_mut()).await {
                WaitResult::Interrupted if self.pending_order.is_none() => {}
                other => return other,
            }
        }
    }

    /// Makes Redis count the offset of this master (ELECTION 2.5), by a replica that asks for a
    /// full copy and disconnects. Returns `None` to continue: the next `INFO` shows whether the
    /// backlog exists.
    async fn ensure_backlog(
        &mut self,
        connection: &Arc<RedisConnection>,
        pending: PendingOrder,
    ) -> Option<OrderProgress> {
        let trigger = trigger_backlog(self.connector.clone(), connection.clone());
        match self.wait_during_order(BACKLOG_TIMEOUT, trigger).await {
            WaitResult::Interrupted => Some(OrderProgress::Superseded),
            WaitResult::Stopped => Some(self.finish_order(pending, Err(OrderError::Gone)).await),
            WaitResult::Done(()) | WaitResult::TimedOut if connection.is_closed() => {
                Some(self.retry_after_reconnect(pending).await)
            }
            WaitResult::Done(()) | WaitResult::TimedOut => None,
        }
    }

    async fn finish_order(
        &mut self,
        pending: PendingOrder,
        result: Result<ReplicationInfo, OrderError>,
    ) -> OrderProgress {
        self.cancel_rescue();
        self.report_order_result(pending, result).await;
        OrderProgress::Finished
    }

    /// Redis refused the order because it is busy or loading: the order is repeated.
    fn retry_order(&mut self, pending: PendingOrder) -> OrderProgress {
        self.pending_order.get_or_insert(pending);
        self.extend_order_deadline();
        OrderProgress::RetryAfter(self.next_poll_delay(Instant::now()))
    }

    /// The connection broke, so it is unknown whether the order was executed. It is sent again to
    /// the same run until its time is up. Repeating it changes nothing.
    async fn retry_after_reconnect(&mut self, pending: PendingOrder) -> OrderProgress {
        self.drop_connection();
        if self.pending_order.is_none() && Instant::now() >= pending.deadline.expires_at {
            return self.finish_order(pending, Err(OrderError::Gone)).await;
        }
        self.pending_order.get_or_insert(pending);
        OrderProgress::RetryAfter(Duration::ZERO)
    }

    /// Closes a connection that has an unanswered order.
    fn abandon_order(&mut self, connection: Arc<RedisConnection>, pending: PendingOrder) {
        self.drop_connection();
        if !pending.order.promotes() {
            connection.close();
            return;
        }
        tokio::spawn(async move {
            let _ = timeout(
                UNDO_PROMOTION_TIMEOUT,
                connection.query(&replicaof_command(RedisAddr::DETACHED)),
            )
            .await;
            connection.close();
        });
    }
}

/// Whether a replica refuses writes of clients. Otherwise waiting writes would be executed there
/// and lost.
fn is_read_only_replica(info: &str) -> bool {
    info.lines().any(|line| line == "slave_read_only:1")
}

pub(crate) fn order_command(order: RedisOrder) -> Vec<String> {
    let args = |args: &[&str]| args.iter().map(|arg| (*arg).to_owned()).collect();
    match order {
        RedisOrder::Detach => replicaof_command(RedisAddr::DETACHED),
        RedisOrder::Follow(addr) => replicaof_command(addr),
        RedisOrder::Promote { .. } => args(&["REPLICAOF", "NO", "ONE"]),
        RedisOrder::PauseWrites { ms } => args(&["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]),
        RedisOrder::ResumeWrites => args(&["CLIENT", "UNPAUSE"]),
        RedisOrder::Rescue => replicaof_command(RedisAddr::DETACHED),
    }
}

/// Sends `PSYNC ? -1` on a separate connection, and closes it as soon as `link` reports a backlog,
/// or when the copy is refused.
async fn trigger_backlog(connector: Connector, connection: Arc<RedisConnection>) {
    if has_backlog(&connection).await != Some(false) {
        return;
    }
    let Ok(psync_connection) = connector.connect().await else { return };
    // With `capa eof` Redis writes no file, because the copy would go directly to the socket.
    psync_connection.query(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await;
    let psync = std::pin::pin!(psync_connection.query(&["PSYNC", "?", "-1"]));
    let backlog_active = async {
        while has_backlog(&connection).await == Some(false) {
            sleep(BACKLOG_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        reply = psync => match reply {
            RedisReply::Text(_) => while has_backlog(&connection).await == Some(false) {
                sleep(BACKLOG_POLL_INTERVAL).await;
            },
            refused => tracing::warn!(
                event = "backlog_failed", reason = ?refused,
                "cannot start the replication backlog of Redis"
            ),
        },
        () = backlog_active => {}
    }
}

async fn has_backlog(connection: &RedisConnection) -> Option<bool> {
    match connection.info().await {
        RedisReply::Text(text) => {
            RedisInfo::parse(&text).ok().map(|info| info.replication.has_backlog)
        }
        _ => None,
    }
}

/// Late waits before the fence is sent all the same: on a busy machine every one may be late.
const MAX_LATE_WAITS: u32 = 3;

/// Sends the fence that the election `ordered` at this time of the boot-time clock, and keeps the connection open until the fence is
/// lifted, which resets the connection.
pub(crate) fn spawn_fence(
    connection: Arc<RedisConnection>,
    to: RedisAddr,
    ordered_at: u64,
    lifted: CancellationToken,
) {
    tokio::spawn(async move {
        let fence = async {
            let command = replicaof_command(to);
            let mut checked_at = ordered_at;
            loop {
                for _ in 0..MAX_LATE_WAITS {
                    if u128::from(boot_time_us().saturating_sub(checked_at))
                        < MAX_LATENESS.as_micros()
                    {
                        break;
                    }
                    // This process may have been suspended, and the master may lead again. Then the election lifts the
                    // fence in its first turn.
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
        lifted.run_until_cancelled(fence).await;
        connection.close();
    });
}
