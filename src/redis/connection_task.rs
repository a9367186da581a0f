//! The task that keeps one connection to one Redis: the local Redis, or the watched master. The
//! task polls `INFO`, reports the state of Redis at every change and every heartbeat, executes the
//! orders of the election (ELECTION 7), and then applies settings.
//!
//! An order must not be executed late, when the hive may have another master. Resetting the
//! connection is not enough for that: Linux delivers the data that arrived before a reset, so a
//! stopped Redis still executes the order when it wakes up. There are three protections:
//!
//! - An order is only sent directly after a reply on the same connection.
//! - An order that replaces an unanswered order is sent directly behind it, so that Redis executes
//!   both before the commands of any other client.
//! - If a promotion is abandoned without a reply, `REPLICAOF 127.0.0.1 1` is sent behind it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hive_election_api::{
    Input, OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationFault,
    ReplicationInfo, RunId,
};
use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::{
    BusyReason, ConnectError, Connector, InfoQueryResult, RedisConnection, RedisReply,
    replicaof_command,
};
use crate::client_load::{CLIENT_COUNT_INTERVAL, ClientMemory, count_clients};
use crate::diagnostics::RedisClientCounts;
use crate::failing_full_syncs::ResyncSupervisor;
use crate::info::{DatasetSizeFilter, RedisInfo, UnusableReason, classify_reply};
use crate::rdb::{RescueDirectory, RescueTask};
use crate::restarts::Restarts;
use crate::settings::checks::{LastSettingsCheck, check_settings};
use crate::settings::copy_to_replicas::{SettingsSync, SharedSuccessors};
use crate::settings::credential_rotation::CredentialRotation;
use crate::settings::election_metadata::MetadataStore;
use crate::settings::from_election::PendingSettings;
use crate::settings::replication_fence::ReplicationFence;
use crate::settings::users::UserSync;
use crate::settings::write_limits::WriteLimits;
use crate::skipped_writes::SkipSupervisor;
use crate::task_context::{
    OrderDeadline, PendingOrder, ServeStaleState, TaskContext, TaskTarget, WaitInterrupted,
    WaitResult,
};
use crate::timing::{
    BACKLOG_POLL_INTERVAL, BACKLOG_TIMEOUT, BUSY_RETRY_INTERVAL, LINK_POLL_INTERVAL,
    MEMORY_FULL_REPORT_PERIOD, REPLY_TIMEOUT, RESCUE_PAUSE_MS, RESCUE_PAUSE_RENEW_INTERVAL,
    SPARE_CONNECTION_TIMEOUT, UNDO_PROMOTION_TIMEOUT, UNUSABLE_RETRY_INTERVAL,
};
use crate::unreadable_format::FormatCheck;
use crate::volume::{LoadCheck, NotDone, Withheld};

/// How many connections in a row may end without a reply before the task waits between attempts.
const MAX_IMMEDIATE_RETRIES: u32 = 3;

/// The clients of a master are counted when it has fewer free connections. The proxies refuse clients
/// before `maxclients` is reached, because they leave some connections free.
const FEW_CONNECTIONS: u64 = 128;

pub(crate) struct ConnectionTask {
    context: TaskContext,

    consecutive_disconnects: u32,
    /// The latest `INFO` showed nearly as many connections as `maxclients` allows.
    near_max_clients: bool,
    /// When the master was last found without memory for writes.
    memory_full_at: Option<Instant>,
    size_filter: DatasetSizeFilter,
    client_memory: ClientMemory,
    clients_counted_at: Option<Instant>,
    restarts: Restarts,

    /// When Redis was ordered to follow its current master.
    following_since: Option<Instant>,
    /// [`RedisOrder::PauseWrites`] has paused the writes. The next other order ends the pause.
    paused_by_order: bool,
    /// The writes are paused so that the rescued copy contains all of them.
    paused_for_rescue: bool,
    rescue_dir: Option<RescueDirectory>,

    last_settings_check: Option<LastSettingsCheck>,
    pending_settings: PendingSettings,
    metadata: MetadataStore,
    credential_rotation: CredentialRotation,
    fence: ReplicationFence,
    users: Option<UserSync>,
    settings_sync: SettingsSync,
    resync: ResyncSupervisor,
    format: FormatCheck,
    write_limits: WriteLimits,
    pub skips: SkipSupervisor,
    /// Only for the local Redis, with a volume.
    pub load_check: Option<LoadCheck>,
}

/// The result of one attempt to execute an order.
enum OrderProgress {
    /// The order has ended, successfully or not.
    Finished,
    /// A newer order arrived before this one ended.
    Superseded,
    /// Redis has to be polled again, after this time.
    RetryAfter(Duration),
}

impl ConnectionTask {
    pub fn new(
        context: TaskContext,
        rescue_dir: Option<RescueDirectory>,
        successors: SharedSuccessors,
        users: Option<UserSync>,
    ) -> ConnectionTask {
        ConnectionTask {
            context,
            consecutive_disconnects: 0,
            near_max_clients: false,
            memory_full_at: None,
            size_filter: DatasetSizeFilter::default(),
            client_memory: ClientMemory::default(),
            clients_counted_at: None,
            restarts: Restarts::default(),
            following_since: None,
            paused_by_order: false,
            paused_for_rescue: false,
            rescue_dir,
            last_settings_check: None,
            pending_settings: PendingSettings::default(),
            metadata: MetadataStore::default(),
            credential_rotation: CredentialRotation::default(),
            fence: ReplicationFence::default(),
            users,
            settings_sync: SettingsSync::new(successors),
            resync: ResyncSupervisor::default(),
            format: FormatCheck::default(),
            write_limits: WriteLimits::default(),
            skips: SkipSupervisor::default(),
            load_check: None,
        }
    }

    /// Runs until the sender of the commands or the receiver of the reports is gone. Returns the
    /// address of a probe that the task leaves without a result.
    pub async fn run(mut self) -> Option<RedisAddr> {
        while !self.context.stopped {
            let delay = self.poll_redis().await;
            if self.context.stopped || delay.is_zero() {
                continue;
            }
            let deadline = Instant::now() + delay;
            let connection = self.context.connection.clone();
            let rescue = self.context.rescue_task.as_ref().filter(|rescue| rescue.is_running());
            let rescue_done = rescue.map(|rescue| rescue.finished.clone());
            // The end of the connection ends the wait, so the death of Redis is noticed at once.
            let wakeup = async {
                tokio::select! {
                    () = or_pending(connection.as_deref().map(RedisConnection::wait_closed)) => {}
                    () = or_pending(rescue_done.as_ref().map(CancellationToken::cancelled)) => {}
                }
            };
            self.context.wait_until(deadline, wakeup).await;
        }
        self.context.fail_order(OrderError::Gone).await;
        self.context.pending_probe()
    }

    // Polling

    /// Sends `INFO` once and acts on the result. Returns the time until the next poll.
    async fn poll_redis(&mut self) -> Duration {
        let queried_at = Instant::now();
        match self.query_info().await {
            None => Duration::ZERO,
            Some(Err(ConnectError::Refused)) => {
                self.context.drop_connection();
                self.near_max_clients = false;
                self.restarts.observe(None, queried_at.into_std());
                self.context.report_state_throttled(RedisState::Gone).await;
                self.context.fail_order(OrderError::Gone).await;
                let cause = match &mut self.load_check {
                    Some(check) => check.start_problem(&mut self.context).await,
                    None => None,
                };
                match cause {
                    Some(problem) => self.publish_problems(Some(problem)),
                    None => self.publish_connection_problem(Code::RedisAbsent),
                }
                self.context.heartbeat / 4
            }
            Some(Err(ConnectError::Unreachable)) => {
                self.context.drop_connection();
                self.context.report_state_throttled(RedisState::Silent).await;
                self.publish_connection_problem(Code::RedisUnreachable);
                self.context.heartbeat
            }
            Some(Err(ConnectError::Failed(reply))) => {
                self.handle_info_reply(reply, queried_at).await
            }
            Some(Ok((connection, reply))) => {
                let old = self.context.connection.as_ref();
                if !old.is_some_and(|old| Arc::ptr_eq(old, &connection)) {
                    self.context.run_id = None;
                }
                self.context.connection = Some(connection);
                self.handle_info_reply(reply, queried_at).await
            }
        }
    }

    /// Sends `INFO` over the existing connection or a new one. Returns `None` if the task has to
    /// end.
    ///
    /// If Redis does not reply, the connection stays open, because a fence (a `REPLICAOF` for the
    /// silent master) may have to be sent over it. Meanwhile a second, spare connection tests
    /// whether another process answers at the address, or whether the port is closed.
    async fn query_info(&mut self) -> Option<InfoQueryResult> {
        let connection = self.context.connection.clone().filter(|open| !open.is_closed());
        if connection.is_none() {
            self.context.drop_connection();
        }
        let connector = self.context.connector.clone();
        let mut query = Box::pin(async {
            let Some(connection) = connection else { return connector.connect_and_info().await };
            let reply = connection.info().await;
            Ok((connection, reply))
        });
        let mut deadline = Instant::now() + REPLY_TIMEOUT.get();
        let mut spare = None;
        loop {
            let race = async {
                tokio::select! { biased;
                    result = &mut query => (result, false),
                    result = or_pending(spare.as_mut()) => (result, true),
                }
            };
            match self.context.wait_until(deadline, race).await {
                WaitResult::Stopped => return None,
                WaitResult::Interrupted => {}
                WaitResult::TimedOut => {
                    self.context.report_state(RedisState::Silent).await;
                    self.publish_connection_problem(Code::RedisHangs);
                    spare = Some(Box::pin(connector.connect_and_info()));
                    deadline = Instant::now() + SPARE_CONNECTION_TIMEOUT;
                }
                WaitResult::Done((result, is_spare)) if is_spare && has_no_reply(&result) => {
                    spare = None;
                    deadline = Instant::now() + self.context.heartbeat;
                }
                WaitResult::Done((result, _)) => return Some(result),
            }
        }
    }

    fn record_peer_connection(&self, fault: Option<&UnusableReason>) {
        if !self.context.is_local() {
            let TaskContext { registry, connector, .. } = &self.context;
            registry.record_peer_connection(&connector.endpoint, fault);
        }
    }

    /// Reports the state of Redis according to its reply to `INFO`, which may be an error or a
    /// disconnect. Returns the time until the next poll.
    async fn handle_info_reply(&mut self, mut reply: RedisReply, queried_at: Instant) -> Duration {
        if reply == RedisReply::Disconnected {
            self.context.drop_connection();
            self.consecutive_disconnects += 1;
            if self.consecutive_disconnects <= MAX_IMMEDIATE_RETRIES {
                return Duration::ZERO;
            }
            if !self.near_max_clients {
                self.context.report_state_throttled(RedisState::Silent).await;
                self.publish_connection_problem(Code::RedisCloses);
                let reason = "it closes every connection, as it does if it needs TLS and the \
                              sidecar has no --redis-tls";
                self.record_peer_connection(Some(&(Code::RedisTls, reason.to_owned())));
                return self.context.heartbeat / 4;
            }
            // Over TLS, a Redis that has reached `maxclients` closes a new connection without an
            // error. It is alive: the port of a dead Redis would refuse the connection.
            reply = RedisReply::Busy(BusyReason::MaxClients);
        } else {
            self.consecutive_disconnects = 0;
        }
        let (state, info, unusable) = classify_reply(&reply);
        self.record_peer_connection(unusable.as_ref());
        if let Some(info) = info {
            return self.handle_info(info, queried_at).await;
        }
        let endpoint = &self.context.connector.endpoint;
        self.publish_problems(
            unusable.map(|(code, reason)| Problem::new(code, &[endpoint, &reason])),
        );
        if state == RedisState::Busy {
            self.context.extend_order_deadline();
            self.context.report_state_throttled(state).await;
            return self.next_poll_delay(queried_at);
        }
        self.context.drop_connection();
        self.context.report_state(state).await;
        let error = OrderError::Refused("this is not a Redis that can be used".into());
        self.context.fail_order(error).await;
        UNUSABLE_RETRY_INTERVAL
    }

    /// Handles a valid `INFO`: reports the state of Redis, executes the pending order, and applies
    /// settings. Returns the time until the next poll.
    async fn handle_info(&mut self, mut info: RedisInfo, queried_at: Instant) -> Duration {
        self.observe_load(&info, queried_at);
        if let Err(delay) = self.read_volume(info.replication.run_id).await {
            return delay;
        }
        if let Err(delay) = self.check_load(&info).await {
            return delay;
        }
        if let TaskTarget::Watched(addr) = self.context.target
            && info.replication.role == RedisRole::Master
        {
            self.context.registry.record_master_reply(addr, &info);
        }
        self.size_filter.smooth(&mut info.replication);
        self.resync.check(&mut self.context, &info).await;
        self.format.check(&mut self.context, &info).await;
        let fault = if self.skips.check(&mut self.context, &info).await {
            Some(ReplicationFault::SkippedWrite)
        } else {
            let master = match info.replication.is_detached() {
                true => self.context.recent_master_info().map(|(addr, _)| addr),
                false => info.replication.upstream,
            };
            let failing = master.filter(|master| self.would_sync_fail(*master));
            failing.map(|_| ReplicationFault::FailingFullSyncs)
        };
        self.skips.correct(&mut info.replication);
        let problem = self.write_problem(&info).map(|code| Problem::new(code, &[]));
        self.publish_problems(problem);
        if !self.record_info(&info, queried_at).await {
            return Duration::ZERO;
        }
        if let Some(users) = &mut self.users
            && !users.advance(&mut self.context, info.replication.run_id).await
        {
            return Duration::ZERO;
        }
        if self.fence.read_new_master(&mut self.context).await.is_err() {
            return Duration::ZERO;
        }
        self.context.report_state(RedisState::Up(info.replication)).await;
        if let Some(fault) = fault {
            self.context.send_input(Input::ReplicationFault(fault)).await;
        }
        self.context.next_report_at = queried_at + self.context.heartbeat;
        let delay = if self.load_check.as_ref().is_some_and(LoadCheck::is_loading) {
            self.context.extend_order_deadline();
            self.next_poll_delay(queried_at)
        } else {
            self.run_orders().await
        };
        // If a new command of the controller interrupts `apply_settings`, poll again at once,
        // because commands are only executed after a poll.
        if self.apply_settings().await.is_ok() { delay } else { Duration::ZERO }
    }

    /// Reads the record of a new Redis process. Until that has worked the election cannot use this
    /// Redis: it would rank last, and an older disk could overwrite it. Fails with the time until
    /// the next poll.
    async fn read_volume(&mut self, run_id: RunId) -> Result<(), Duration> {
        let is_new = self.context.replication.is_none_or(|known| known.run_id != run_id);
        let Some(volume) = self.context.volume.clone().filter(|_| is_new) else { return Ok(()) };
        let reason = match self.context.await_reply(volume.read(run_id)).await {
            WaitResult::Done(Ok(())) => return Ok(()),
            WaitResult::Interrupted | WaitResult::Stopped => return Err(Duration::ZERO),
            WaitResult::Done(Err(reason)) => reason,
            WaitResult::TimedOut => NotDone::Postponed("its volume does not answer"),
        };
        Err(self.report_unusable_volume(reason).await)
    }

    /// Keeps a copy from the election while it lacks data of the volume. The other nodes then wait
    /// for this disk as for a missing one. Fails with the time until the next poll.
    async fn check_load(&mut self, info: &RedisInfo) -> Result<(), Duration> {
        let Some(check) = &mut self.load_check else { return Ok(()) };
        match check.check(&mut self.context, info).await {
            Ok(()) => Ok(()),
            Err(Withheld::Unchecked(reason)) => Err(self.report_unusable_volume(reason).await),
            Err(Withheld::Problem(problem)) => {
                self.publish_problems(Some(problem));
                self.context.report_state(RedisState::Gone).await;
                self.context.fail_order(OrderError::Gone).await;
                Err(self.context.heartbeat)
            }
        }
    }

    /// Returns the time until the next poll.
    async fn report_unusable_volume(&mut self, reason: NotDone) -> Duration {
        let (state, reason) = match reason {
            NotDone::Failed(reason) => (RedisState::Unusable, reason),
            NotDone::Postponed(reason) => (RedisState::Silent, reason.into()),
        };
        let problem =
            Problem::new(Code::RedisUnusable, &[&self.context.connector.endpoint, &reason]);
        self.publish_problems(Some(problem));
        self.context.report_state(state).await;
        self.context.heartbeat
    }

    /// Records which Redis process has replied. Reads the metadata of a new process and checks its
    /// settings, before the election learns of it. Returns `false` if the task has to end or has no
    /// connection.
    async fn record_info(&mut self, info: &RedisInfo, queried_at: Instant) -> bool {
        let context = &mut self.context;
        let run_id = info.replication.run_id;
        context.run_id = Some(run_id);
        context.replication = Some(info.replication);
        self.near_max_clients = info.is_near_max_clients();
        let queried_at = queried_at.into_std();
        let client_counts =
            info.clients.map(|clients| RedisClientCounts { run_id, clients, queried_at });
        context.registry.set_client_counts(client_counts, context.is_local());
        self.credential_rotation.report_login(context);
        if !self.metadata.read_once(context, run_id).await {
            return false;
        }
        self.write_limits.refresh(context, info).await;
        let TaskTarget::Local { redis_timeout } = context.target else { return true };
        if let Some(check) = self.last_settings_check.as_mut().filter(|it| it.run_id == run_id) {
            context.registry.record_info(info);
            // While Redis loads an import or a restore, the settings are not checked again: the
            // check would switch `tls-replication` back on, and the sidecar sends the data without
            // TLS.
            let is_loading = self.pending_settings.plaintext_run.is_some()
                || info.replication.is_loading_from_sidecar();
            return is_loading || check.repeat_if_due(context, info, redis_timeout).await;
        }
        context.serve_stale = ServeStaleState::Disabled;
        let Some(connection) = context.connection.clone() else { return false };
        let access = context.connector.access.clone();
        let (masterauth_generation, _) = access.replication_password();
        let check =
            check_settings(&connection, &access, info, redis_timeout, context.volume.is_some());
        match context.await_reply(check).await {
            WaitResult::Done(Some(result)) => {
                self.last_settings_check =
                    Some(LastSettingsCheck::new(run_id, &result.status.warnings));
                self.pending_settings.plaintext_run = None;
                self.credential_rotation
                    .start_run(masterauth_generation, result.masterauth_refused);
                context.registry.record_new_run(result.status);
            }
            // The check of the settings did not finish, so it is repeated after the next poll.
            WaitResult::Done(None) | WaitResult::TimedOut | WaitResult::Interrupted => {}
            WaitResult::Stopped => return false,
        }
        true
    }

    async fn apply_settings(&mut self) -> Result<(), WaitInterrupted> {
        self.metadata.store_pending(&mut self.context).await?;
        self.pending_settings.apply(&mut self.context).await?;
        self.credential_rotation.advance(&mut self.context).await?;
        self.fence.advance(&mut self.context).await?;
        self.settings_sync.advance(&mut self.context).await
    }

    /// The time until the next poll. It is short while an order waits for a busy Redis, and while a
    /// replica connects to its new master, because in both cases clients may be waiting.
    fn next_poll_delay(&self, queried_at: Instant) -> Duration {
        let TaskContext { registry, heartbeat, replication, pending_order, .. } = &self.context;
        let next_tick = Instant::from(registry.next_tick_after(queried_at.into_std(), *heartbeat));
        let connecting_since =
            self.following_since.filter(|_| replication.is_some_and(|it| !it.link_up));
        let next_poll_at = match (pending_order, connecting_since) {
            (Some(_), _) => queried_at + BUSY_RETRY_INTERVAL,
            // Most replicas connect within milliseconds. A slower replica is polled less and less
            // often.
            (None, Some(since)) => {
                let interval = queried_at.saturating_duration_since(since) / 2;
                next_tick.min(queried_at + interval.max(LINK_POLL_INTERVAL))
            }
            (None, None) => next_tick,
        };
        next_poll_at.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
    }

    // Problems

    fn observe_load(&mut self, info: &RedisInfo, now: Instant) {
        self.restarts.observe(Some(info.replication.run_id), now.into_std());
        self.client_memory.observe(info, now.into_std());
        let is_short = info.clients.is_some_and(|it| {
            it.max.saturating_sub(it.connected) < FEW_CONNECTIONS.min(it.max / 3 * 2)
        });
        if is_short
            && info.replication.role == RedisRole::Master
            && self.clients_counted_at.is_none_or(|at| now - at >= CLIENT_COUNT_INTERVAL)
            && let Some(connection) = self.context.connection.clone()
        {
            self.clients_counted_at = Some(now);
            let registry = self.context.registry.clone();
            tokio::spawn(timeout(REPLY_TIMEOUT.get(), async move {
                let counts = count_clients(&connection).await;
                registry.update(|status| status.clients_of_master = counts);
            }));
        }
    }

    /// The reason for which this Redis answers writes with `-MISCONF` or `-OOM`, if it does.
    fn write_problem(&mut self, info: &RedisInfo) -> Option<Code> {
        let is_master = info.replication.role == RedisRole::Master;
        if is_master && info.memory.is_full() {
            self.memory_full_at = Some(Instant::now());
        }
        // Keep reporting full memory for a while. Client buffers grow and shrink all the time, so
        // the problem would otherwise appear and vanish with every poll.
        let is_full = is_master
            && info.memory.is_filled_by_data()
            && self.memory_full_at.is_some_and(|at| at.elapsed() < MEMORY_FULL_REPORT_PERIOD);
        if !info.saves_ok && self.write_limits.stops_for_failed_save {
            return Some(Code::MisConf);
        }
        is_full.then_some(Code::MemoryFull)
    }

    fn publish_connection_problem(&self, code: Code) {
        self.publish_problems(Some(Problem::new(code, &[&self.context.connector.endpoint])));
    }

    /// Publishes the current problems of the local Redis: `problem` from this poll, plus the
    /// ongoing problems with full syncs, credentials and copied settings. Does nothing for a
    /// watched master, whose own node reports its problems.
    fn publish_problems(&self, problem: Option<Problem>) {
        if self.context.is_local() {
            let of_load = self.load_check.as_ref().and_then(LoadCheck::problem);
            let of_load = of_load.filter(|it| Some(it) != problem.as_ref());
            let problems = problem
                .into_iter()
                .chain(of_load)
                .chain(self.format.problem().or_else(|| self.resync.problem.clone()))
                .chain(self.skips.problem.clone())
                .chain(self.credential_rotation.problems())
                .chain(
                    self.users
                        .as_ref()
                        .and_then(UserSync::problem)
                        .filter(|it| it.code == Code::UsersFile),
                )
                .chain(self.settings_sync.problems());
            self.context.registry.set_problems(problems.collect());
            self.context.registry.update(|status| {
                status.client_memory = self.client_memory.problem("this node");
                status.keeps_restarting = self.restarts.is_repeated();
            });
        }
    }

    // Orders

    /// Executes the pending order, and every order that replaces it, on a Redis that has just
    /// replied. Returns the time until the next poll.
    async fn run_orders(&mut self) -> Duration {
        let polled_at = Instant::now();
        let mut is_unprepared = false;
        let mut unanswered: Option<(Arc<RedisConnection>, PendingOrder)> = None;
        while let (Some(pending), Some(connection)) =
            (self.context.pending_order, self.context.connection.clone())
        {
            if self.context.run_id != Some(pending.run_id) {
                self.context.fail_order(OrderError::OtherRun).await;
                continue;
            }
            if let Some((connection, promotion)) = unanswered.take_if(|(_, it)| it.order.promotes())
                && pending.order.preserves_role()
            {
                // Redis may still execute the unanswered promotion, and the new order does not
                // change the role. So the promotion has to be undone explicitly.
                self.abandon_order(connection, promotion);
                return Duration::ZERO;
            }
            // An overdue order must not start a rescue, because a rescue pauses the writes of
            // Redis.
            if !pending.deadline.is_overdue()
                && let Some(delay) = self.poll_rescue(pending).await
            {
                return delay;
            }
            if self.prepare_order(pending.order, unanswered.is_some()).await.is_err() {
                // Unless a newer order has arrived, Redis may be busy or gone, which the next poll shows.
                let is_replaced = self.context.pending_order.is_some_and(|it| it.id != pending.id);
                if self.context.stopped || !is_replaced {
                    is_unprepared = true;
                    break;
                }
                continue;
            }
            // During the waits above, the order may have failed or got a later deadline.
            let Some(pending) = self.context.pending_order.take_if(|it| it.id == pending.id) else {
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
            // The order that replaced this unanswered order was never sent, for example because it
            // was for another Redis process. So nothing overrides the unanswered order.
            self.abandon_order(connection, pending);
            return Duration::ZERO;
        }
        if self.context.connection.is_none() || is_unprepared {
            return Duration::ZERO;
        }
        self.next_poll_delay(polled_at)
    }

    /// Prepares Redis for an order that gives it another stream. The metadata is stored first, because a
    /// restarted sidecar would not know that stream otherwise. A promotion that `overrides` an unanswered
    /// order cannot wait for a reply, and only continues the data that Redis has.
    async fn prepare_order(
        &mut self,
        order: RedisOrder,
        overrides: bool,
    ) -> Result<(), WaitInterrupted> {
        let master = match order {
            RedisOrder::Follow(master) => Some(master),
            RedisOrder::Promote { .. } if !overrides => None,
            _ => return Ok(()),
        };
        self.metadata.store_pending(&mut self.context).await?;
        self.fence.prepare_order(&mut self.context).await?;
        self.pending_settings.set_tls_replication(&mut self.context, master).await
    }

    fn would_sync_fail(&self, master: RedisAddr) -> bool {
        self.format.forbids(master) || self.resync.is_backing_off_from(master)
    }

    /// Why this order must not be sent now.
    fn refusal(&self, order: RedisOrder) -> Option<&'static str> {
        match order {
            _ if order.promotes()
                && self.load_check.as_ref().is_some_and(LoadCheck::is_incomplete) =>
            {
                Some("it has skipped commands of its AOF")
            }
            RedisOrder::Follow(master) if self.would_sync_fail(master) => {
                Some("a full sync from that master would fail")
            }
            // If the order were repeated, the copy would lose the id of its master's stream.
            RedisOrder::DetachForFullSync
                if !self.context.replication.is_some_and(|it| it.is_attached()) =>
            {
                Some("it is no longer attached")
            }
            _ => None,
        }
    }

    async fn execute_order(
        &mut self,
        connection: &Arc<RedisConnection>,
        pending: PendingOrder,
    ) -> OrderProgress {
        if let Some(reason) = self.refusal(pending.order) {
            return self.finish_order(pending, Err(OrderError::Refused(reason.to_owned()))).await;
        }
        let (replication, deadline) = (self.context.replication, OrderDeadline::start());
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
        let reply = send_order(connection, pending.order);
        match self.context.wait_during_order(REPLY_TIMEOUT.get(), reply).await {
            WaitResult::Done(RedisReply::Text(_)) => self.complete_order(connection, pending).await,
            WaitResult::Done(RedisReply::Busy(_)) => self.retry_order(pending),
            WaitResult::Done(
                RedisReply::Disconnected | RedisReply::TlsRefused(_) | RedisReply::ProtectedMode,
            ) => self.retry_after_reconnect(pending).await,
            WaitResult::Done(RedisReply::Error(text) | RedisReply::Denied(text)) => {
                self.finish_order(pending, Err(OrderError::Refused(text))).await;
                OrderProgress::RetryAfter(Duration::ZERO)
            }
            WaitResult::Done(
                RedisReply::Unexpected
                | RedisReply::Integer(_)
                | RedisReply::Nil
                | RedisReply::List(_)
                | RedisReply::Maps(_),
            ) => {
                self.context.drop_connection();
                self.finish_order(pending, Err(OrderError::Gone)).await
            }
            WaitResult::TimedOut => {
                self.abandon_order(connection.clone(), pending);
                self.context.report_state(RedisState::Silent).await;
                self.finish_order(pending, Err(OrderError::Silent)).await
            }
            WaitResult::Interrupted => OrderProgress::Superseded,
            WaitResult::Stopped => {
                self.abandon_order(connection.clone(), pending);
                self.finish_order(pending, Err(OrderError::Gone)).await
            }
        }
    }

    /// Continues after Redis has accepted the command of an order, and reports the new replication
    /// state as the order's result.
    async fn complete_order(
        &mut self,
        connection: &RedisConnection,
        pending: PendingOrder,
    ) -> OrderProgress {
        match pending.order {
            RedisOrder::Promote { was_empty: true } => {
                if let Some(progress) = self.ensure_backlog(connection, pending).await {
                    return progress;
                }
            }
            RedisOrder::PauseWrites { .. } => {
                match self.settings_sync.sync_for_switchover(&mut self.context, connection).await {
                    WaitResult::Done(()) | WaitResult::TimedOut => self.paused_by_order = true,
                    WaitResult::Interrupted => return OrderProgress::Superseded,
                    WaitResult::Stopped => {
                        return self.finish_order(pending, Err(OrderError::Gone)).await;
                    }
                }
            }
            RedisOrder::ResumeWrites => self.paused_by_order = false,
            RedisOrder::DetachForFullSync => self.skips.record_detached(),
            _ => {}
        }
        let paused = self.paused_for_rescue || self.paused_by_order;
        let followup = resume_and_query_info(connection, pending.order, paused);
        match self.context.wait_during_order(REPLY_TIMEOUT.get(), followup).await {
            WaitResult::Done((RedisReply::Text(text), resumed)) => match RedisInfo::parse(&text) {
                Ok(info) => {
                    let mut replication = info.replication;
                    self.size_filter.smooth(&mut replication);
                    self.skips.observe(&mut self.context, &info).await;
                    self.skips.correct(&mut replication);
                    self.paused_for_rescue &= !resumed;
                    self.paused_by_order &= !resumed;
                    self.context.replication = Some(replication);
                    // The replicas look for the stream user as soon as this master is announced.
                    if pending.order.promotes() {
                        ReplicationFence::admit_replicas(&mut self.context, connection).await;
                    }
                    if !pending.order.preserves_role() {
                        let is_follow = matches!(pending.order, RedisOrder::Follow(_));
                        self.following_since = is_follow.then(Instant::now);
                    }
                    self.context.report_state(RedisState::Up(replication)).await;
                    self.finish_order(pending, Ok(replication)).await
                }
                Err(error) => {
                    self.finish_order(pending, Err(OrderError::Refused(error.to_string()))).await
                }
            },
            WaitResult::Done((RedisReply::Busy(_), _)) => self.retry_order(pending),
            WaitResult::Done(_) => self.retry_after_reconnect(pending).await,
            // Only the `INFO` after the order has timed out. Redis has already executed the order,
            // so there is no unanswered command to undo.
            WaitResult::TimedOut => {
                self.context.drop_connection();
                self.context.report_state(RedisState::Silent).await;
                self.finish_order(pending, Err(OrderError::Silent)).await
            }
            WaitResult::Interrupted => OrderProgress::Superseded,
            WaitResult::Stopped => self.finish_order(pending, Err(OrderError::Gone)).await,
        }
    }

    /// Makes a master create its replication backlog. Without one, its offset does not count
    /// writes, so its data could not be ranked (ELECTION 2.5). Returns `None` if the order can
    /// continue. No later poll creates the backlog, so the order is repeated if Redis stalls.
    async fn ensure_backlog(
        &mut self,
        connection: &RedisConnection,
        pending: PendingOrder,
    ) -> Option<OrderProgress> {
        let trigger = trigger_backlog(self.context.connector.clone(), connection);
        match self.context.wait_during_order(BACKLOG_TIMEOUT.get(), trigger).await {
            WaitResult::Interrupted => Some(OrderProgress::Superseded),
            WaitResult::Stopped => Some(self.finish_order(pending, Err(OrderError::Gone)).await),
            WaitResult::Done(_) | WaitResult::TimedOut if connection.is_closed() => {
                Some(self.retry_after_reconnect(pending).await)
            }
            WaitResult::Done(true) => None,
            WaitResult::Done(false) | WaitResult::TimedOut => Some(self.retry_order(pending)),
        }
    }

    async fn finish_order(
        &mut self,
        pending: PendingOrder,
        result: Result<ReplicationInfo, OrderError>,
    ) -> OrderProgress {
        self.context.finish_order(pending, result).await;
        OrderProgress::Finished
    }

    /// Schedules the order again because Redis is busy or loading, unless a newer order
    /// has arrived.
    fn retry_order(&mut self, pending: PendingOrder) -> OrderProgress {
        self.context.pending_order.get_or_insert(pending);
        self.context.extend_order_deadline();
        OrderProgress::RetryAfter(self.next_poll_delay(Instant::now()))
    }

    /// The connection broke, so it is unknown whether Redis executed the order. Orders are
    /// idempotent, so the order is sent to the same Redis process again until its time is up.
    async fn retry_after_reconnect(&mut self, pending: PendingOrder) -> OrderProgress {
        self.context.drop_connection();
        if self.context.pending_order.is_none() && Instant::now() >= pending.deadline.expires_at {
            return self.finish_order(pending, Err(OrderError::Gone)).await;
        }
        self.context.pending_order.get_or_insert(pending);
        OrderProgress::RetryAfter(Duration::ZERO)
    }

    /// Resets a connection on which an order is unanswered. If that order is a promotion, Redis may
    /// still execute it later, so a command that detaches Redis again is sent before the reset.
    fn abandon_order(&mut self, connection: Arc<RedisConnection>, pending: PendingOrder) {
        self.context.drop_connection();
        if !pending.order.promotes() {
            connection.close();
            return;
        }
        tokio::spawn(async move {
            let detach = replicaof_command(RedisAddr::DETACHED);
            let _ = timeout(UNDO_PROMOTION_TIMEOUT, connection.query(&detach)).await;
            connection.close();
        });
    }

    /// For a [`RedisOrder::Rescue`], starts or continues to save the data to a file. Returns the
    /// time until the next poll while the save is not finished. Returns `None` once the order can
    /// be sent to Redis, which happens even if the save has failed.
    async fn poll_rescue(&mut self, pending: PendingOrder) -> Option<Duration> {
        let rescue_dir = self.rescue_dir.clone().filter(|_| pending.order == RedisOrder::Rescue)?;
        if self.context.rescue_task.as_ref().is_none_or(|rescue| rescue.order_id != pending.id) {
            if !self.pause_writes_for_rescue().await {
                return Some(Duration::ZERO);
            }
            let connector = self.context.connector.for_purpose("rescue");
            let is_detached = self.context.replication.is_some_and(|it| it.is_detached());
            self.context.rescue_task =
                Some(RescueTask::spawn(pending.id, connector, is_detached, rescue_dir));
        }
        let rescue = self.context.rescue_task.as_mut()?;
        if !rescue.is_running() {
            rescue.report_result(&self.context.registry);
            return None;
        }
        if rescue.paused_at.elapsed() >= RESCUE_PAUSE_RENEW_INTERVAL {
            if !self.pause_writes_for_rescue().await {
                return Some(Duration::ZERO);
            }
            if let Some(rescue) = &mut self.context.rescue_task {
                rescue.paused_at = Instant::now();
            }
        }
        self.context.extend_order_deadline();
        Some(self.context.heartbeat)
    }

    /// Pauses the writes of a master, because later writes would be missing in the rescued copy.
    /// Returns `false` if Redis has to be polled again first.
    async fn pause_writes_for_rescue(&mut self) -> bool {
        let context = &mut self.context;
        let Some(connection) = context.connection.clone() else { return false };
        if context.replication.is_none_or(|it| it.role != RedisRole::Master) {
            return true;
        }
        self.paused_for_rescue = true;
        let command = order_command(RedisOrder::PauseWrites { ms: RESCUE_PAUSE_MS });
        match context.await_reply(connection.query(&command)).await {
            WaitResult::Done(RedisReply::Error(text) | RedisReply::Denied(text)) => {
                context.registry.add_warning(Problem::new(Code::RescueUnpaused, &[&text]));
                true
            }
            WaitResult::Done(RedisReply::Text(_)) => {
                context.registry.remove_warnings(|problem| problem.code == Code::RescueUnpaused);
                true
            }
            _ => false,
        }
    }
}

/// Returns the first reply that is not a success, or else the last one.
async fn send_order(connection: &RedisConnection, order: RedisOrder) -> RedisReply {
    let command = order_command(order);
    if order != RedisOrder::DetachForFullSync {
        return connection.query(&command).await;
    }
    // In one write, so that no client finds Redis as a master in between.
    let commands = [vec!["REPLICAOF", "NO", "ONE"], command.iter().map(String::as_str).collect()];
    let replies = connection.query_all(&commands).await.into_iter().flatten();
    let reply = replies
        .reduce(|first, next| if matches!(first, RedisReply::Text(_)) { next } else { first });
    reply.unwrap_or(RedisReply::Disconnected)
}

fn order_command(order: RedisOrder) -> Vec<String> {
    let args = |args: &[&str]| args.iter().map(|arg| (*arg).to_owned()).collect();
    match order {
        RedisOrder::Detach | RedisOrder::DetachForFullSync | RedisOrder::Rescue => {
            replicaof_command(RedisAddr::DETACHED)
        }
        RedisOrder::Follow(addr) => replicaof_command(addr),
        RedisOrder::Promote { .. } => args(&["REPLICAOF", "NO", "ONE"]),
        RedisOrder::PauseWrites { ms } => args(&["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]),
        RedisOrder::ResumeWrites => args(&["CLIENT", "UNPAUSE"]),
    }
}

/// Reads `INFO` after an order, and ends a pause of the writes unless the order asked for the
/// pause. Returns the reply and whether the pause was ended.
///
/// The pause must end: proxies wait for the replies to the blocked writes, and a paused replica
/// does not apply the stream of its new master.
async fn resume_and_query_info(
    connection: &RedisConnection,
    order: RedisOrder,
    paused: bool,
) -> (RedisReply, bool) {
    let unpause = order_command(RedisOrder::ResumeWrites);
    match order {
        _ if !paused => (connection.info().await, false),
        RedisOrder::PauseWrites { .. } => (connection.info().await, false),
        RedisOrder::Promote { .. } | RedisOrder::ResumeWrites => {
            connection.query(&unpause).await;
            (connection.info().await, true)
        }
        RedisOrder::Detach
        | RedisOrder::DetachForFullSync
        | RedisOrder::Rescue
        | RedisOrder::Follow(_) => {
            let reply = connection.info().await;
            // A writable replica stays paused: it would acknowledge the blocked writes, and lose
            // them.
            let is_read_only = matches!(&reply, RedisReply::Text(info)
                if info.lines().any(|line| line == "slave_read_only:1"));
            if is_read_only {
                connection.query(&unpause).await;
            }
            (reply, is_read_only)
        }
    }
}

/// Asks for a full sync on a second connection, because Redis creates its backlog for the first
/// replica. Disconnects as soon as `connection` shows the backlog, or the full sync is refused.
/// Returns whether the result is final: the backlog exists, or Redis does not allow the sync.
async fn trigger_backlog(connector: Connector, connection: &RedisConnection) -> bool {
    if has_backlog(connection).await == Some(true) {
        return true;
    }
    let psync_connection = match connector.connect().await {
        Ok(connection) => connection,
        Err(ConnectError::Failed(refused)) => return is_final_refusal(&refused),
        Err(ConnectError::Refused | ConnectError::Unreachable) => return false,
    };
    // With `capa eof`, Redis sends the data to the socket instead of writing a file first.
    psync_connection.query(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await;
    let psync = pin!(psync_connection.query(&["PSYNC", "?", "-1"]));
    let wait_for_backlog = || async {
        loop {
            match has_backlog(connection).await {
                Some(false) => sleep(BACKLOG_POLL_INTERVAL).await,
                answer => return answer.is_some(),
            }
        }
    };
    tokio::select! {
        reply = psync => match reply {
            RedisReply::Text(_) => wait_for_backlog().await,
            refused => is_final_refusal(&refused),
        },
        exists = wait_for_backlog() => exists,
    }
}

/// Whether Redis would refuse another request for its backlog too. Logs such a refusal.
fn is_final_refusal(reply: &RedisReply) -> bool {
    let is_final = !matches!(reply, RedisReply::Busy(_) | RedisReply::Disconnected);
    if is_final {
        tracing::warn!(
            event = "backlog_failed", reason = ?reply,
            "cannot start the replication backlog of Redis"
        );
    }
    is_final
}

async fn has_backlog(connection: &RedisConnection) -> Option<bool> {
    let RedisReply::Text(text) = connection.info().await else { return None };
    RedisInfo::parse(&text).ok().map(|info| info.replication.has_backlog)
}

/// Whether a connection attempt has shown nothing about Redis: neither a reply nor a closed port.
fn has_no_reply(result: &InfoQueryResult) -> bool {
    matches!(
        result,
        Err(ConnectError::Unreachable | ConnectError::Failed(RedisReply::Disconnected))
            | Ok((_, RedisReply::Disconnected))
    )
}

/// Waits for this future, or for ever if there is none.
async fn or_pending<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use hive_election_api::{HexId, Input};
    use hive_net::boot_time_us;

    use super::*;
    use crate::client::RedisAccess;
    use crate::info::tests::REPLICA_INFO;
    use crate::mock_redis::MockRedis;
    use crate::task_context::TaskCommand;

    /// Runs an order with this deadline. Returns its result, and whether Redis received it.
    async fn run_order(deadline: OrderDeadline) -> (Result<(), OrderError>, bool) {
        let (mut redis, context) = MockRedis::start(RedisAccess::none()).await;
        redis.reply_text("INFO", REPLICA_INFO);
        redis.reply_list("CONFIG", &[]);
        tokio::spawn(ConnectionTask::new(context, None, SharedSuccessors::default(), None).run());
        let pending =
            PendingOrder { id: 1, run_id: HexId([0x11; 20]), order: RedisOrder::Detach, deadline };
        assert!(redis.commands.send(TaskCommand::Order(pending)).is_ok());
        loop {
            if let Input::OrderDone { result, .. } =
                redis.inputs.recv().await.expect("the task runs")
            {
                let is_sent = redis.take_received().iter().any(|it| it.starts_with("REPLICAOF"));
                return (result.map(drop), is_sent);
            }
        }
    }

    /// A test cannot put the machine to sleep, so it uses a deadline that has passed only on the
    /// boot-time clock.
    #[tokio::test]
    async fn an_order_from_before_a_sleep_of_the_machine_is_not_sent() {
        let far_future = Instant::now() + Duration::from_secs(60);
        assert_eq!(
            run_order(OrderDeadline { expires_at: far_future, started_boot_time: u64::MAX }).await,
            (Ok(()), true)
        );
        let started_boot_time = boot_time_us() - REPLY_TIMEOUT.get().as_micros() as u64 * 2;
        let after_sleep = OrderDeadline { expires_at: far_future, started_boot_time };
        assert_eq!(run_order(after_sleep).await, (Err(OrderError::Silent), false));
    }
}
