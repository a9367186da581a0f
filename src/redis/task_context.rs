//! The waiting loop of a connection task: while it waits, it accepts commands, reports the state of
//! its Redis, and cancels what has timed out.

use std::future::Future;

use hive_election::{Input, OrderError, RedisOrder, RedisState};
use hive_net::boot_time_us;
use tokio::time::Instant;

use crate::connection_task;
use crate::connection_task::{ConnectionTask, ServeStaleState, TaskCommand, TaskTarget};
use crate::rdb::rescue::RescueTask;
use crate::timing::{MAX_LATENESS, REPLY_TIMEOUT};

/// Maximum number of probes of one address that wait for the same answer.
const MAX_PENDING_PROBES: usize = 8;

/// How a wait ended.
pub(crate) enum WaitResult<T> {
    Done(T),
    TimedOut,
    /// A command arrived that cannot wait.
    Interrupted,
    /// The connection is no longer needed.
    Stopped,
}

/// A command arrived that cannot wait, or the connection is no longer needed.
pub(crate) struct WaitInterrupted;

impl ConnectionTask {
    /// Waits for `what` until `until`. In the meantime it accepts commands, repeats the last view
    /// every heartbeat if it does not come from answers, and cancels orders and probes that have
    /// timed out.
    pub async fn wait_until<T>(
        &mut self,
        deadline: Instant,
        future: impl Future<Output = T>,
    ) -> WaitResult<T> {
        let mut future = std::pin::pin!(future);
        loop {
            let wake_at = [
                Some(deadline),
                self.next_report_deadline(),
                self.pending_order.map(|pending| pending.deadline.expires_at),
            ];
            let wake_at =
                wake_at.into_iter().flatten().chain(self.probe_deadlines.front().copied()).min();
            let alarm = &mut self.alarm;
            let timer = async move {
                alarm.wait_until(wake_at.unwrap_or(deadline).into_std()).await;
                // An answer that arrived in time counts, even if this process could not read it
                // earlier.
                tokio::task::yield_now().await;
            };
            let order_lingers =
                self.linger_until.is_some_and(|linger_end| Instant::now() < linger_end);
            let accepts_commands =
                !order_lingers || !self.commands.is_closed() || !self.commands.is_empty();
            tokio::select! { biased;
                output = future.as_mut() => return WaitResult::Done(output),
                command = self.commands.recv(), if accepts_commands => match command {
                    None if order_lingers => continue,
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

    /// Waits for an answer of Redis, which is silent if none comes in time.
    pub async fn await_reply<T>(&mut self, query: impl Future<Output = T>) -> WaitResult<T> {
        self.wait_until(Instant::now() + REPLY_TIMEOUT, Box::pin(query)).await
    }

    /// The same for a question that can be asked again later; `None`: there was no answer in time.
    pub async fn try_query<T>(
        &mut self,
        query: impl Future<Output = T>,
    ) -> Result<Option<T>, WaitInterrupted> {
        match self.await_reply(query).await {
            WaitResult::Done(reply) => Ok(Some(reply)),
            WaitResult::TimedOut => Ok(None),
            WaitResult::Interrupted | WaitResult::Stopped => Err(WaitInterrupted),
        }
    }

    /// When to repeat a view that does not come from answers.
    pub fn next_report_deadline(&self) -> Option<Instant> {
        let state = self.state?;
        (!matches!(state, RedisState::Up(_) | RedisState::Busy)).then_some(self.next_report_at)
    }

    async fn handle_timeouts(&mut self, now: Instant) {
        if self.next_report_deadline().is_some_and(|report_at| now >= report_at)
            && let Some(state) = self.state
        {
            self.report_state(state).await;
        }
        if self.rescue_task.as_mut().is_some_and(RescueTask::poll_extends_deadline) {
            // A save has its own limit for the time without progress.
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

    /// Processes a command. Returns `true` if the caller must handle it at once.
    fn handle_command(&mut self, command: TaskCommand) -> bool {
        match command {
            TaskCommand::Order(pending) => {
                self.cancel_rescue();
                self.pending_order = Some(pending);
                // An acting leader sends this to the old master just before it watches the new one.
                let is_follow = matches!(pending.order, RedisOrder::Follow(_));
                self.linger_until = is_follow.then_some(pending.deadline.expires_at);
                true
            }
            TaskCommand::Fence { run_id, to, ordered_at, lifted } => {
                if let (Some(connection), true) =
                    (self.connection.clone(), self.run_id == Some(run_id))
                {
                    connection_task::spawn_fence(connection, to, ordered_at, lifted);
                } else {
                    tracing::debug!(%to, "no open connection to the master that is to be fenced");
                }
                false
            }
            TaskCommand::Probe { deadline } => {
                if self.probe_deadlines.len() < MAX_PENDING_PROBES {
                    self.probe_deadlines.push_back(deadline);
                }
                true
            }
            TaskCommand::SetMinReplicas(requested) => {
                self.pending_min_replicas = Some(requested);
                true
            }
            TaskCommand::StoreMetadata(metadata) => {
                self.pending_metadata = Some(metadata);
                true
            }
            TaskCommand::ServeStale => match &mut self.target {
                TaskTarget::Local(local) if local.serve_stale == ServeStaleState::Disabled => {
                    local.serve_stale = ServeStaleState::Requested;
                    true
                }
                _ => false,
            },
        }
    }

    /// Reports the view, unless it was reported within this heartbeat.
    pub async fn report_state_throttled(&mut self, state: RedisState) {
        let is_reported = self.state == Some(state) && Instant::now() < self.next_report_at;
        if !is_reported || !self.probe_deadlines.is_empty() {
            self.report_state(state).await;
        }
    }

    /// Reports the view to the election and to waiting probes.
    pub async fn report_state(&mut self, state: RedisState) {
        self.state = Some(state);
        self.next_report_at = Instant::now() + self.heartbeat;
        let input = match &self.target {
            TaskTarget::Local(_) => Input::LocalRedis(state),
            TaskTarget::Watched(addr) => Input::WatchedMaster { addr: *addr, state },
        };
        self.send_input(input).await;
        while self.probe_deadlines.pop_front().is_some() {
            self.send_probe_result(state).await;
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
}

/// A time limit on two clocks. Timers use the monotonic one, which stands still while the machine sleeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderDeadline {
    /// When the order fails if Redis does not answer at all.
    pub expires_at: Instant,
    /// The start of the limit, on the boot-time clock.
    started_boot_time: u64,
}

impl OrderDeadline {
    /// A limit that starts now.
    pub fn start() -> OrderDeadline {
        OrderDeadline {
            expires_at: Instant::now() + REPLY_TIMEOUT,
            started_boot_time: boot_time_us(),
        }
    }

    /// Whether the limit ended longer ago than a timer is late: this process was suspended, or the machine slept.
    pub fn is_overdue(&self) -> bool {
        u128::from(boot_time_us().saturating_sub(self.started_boot_time))
            >= (REPLY_TIMEOUT + MAX_LATENESS).as_micros()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use hive_election::{HexId, Input, OrderError, RedisAddr, RedisOrder};
    use hive_net::lock;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    use super::*;
    use crate::client::{Connector, RedisAccess};
    use crate::connection_task::{ConnectionTask, PendingOrder, TaskCommand, TaskTarget};
    use crate::info::tests::REPLICA_INFO;
    use crate::status::StatusRegistry;

    /// Answers the commands of one connection, and records their names.
    async fn mock_redis(listener: TcpListener, names: Arc<Mutex<Vec<String>>>) -> Option<()> {
        let (reader, mut writer) = listener.accept().await.ok()?.0.into_split();
        let mut lines = BufReader::new(reader).lines();
        loop {
            // The name follows the number of words and its own length.
            while !lines.next_line().await.ok()??.starts_with('*') {}
            lines.next_line().await.ok()?;
            let name = lines.next_line().await.ok()??;
            let reply = match name.as_str() {
                "INFO" => format!("${}\r\n{REPLICA_INFO}\r\n", REPLICA_INFO.len()),
                "CONFIG" => "*0\r\n".to_owned(),
                _ => "+OK\r\n".to_owned(),
            };
            lock(&names).push(name);
            writer.write_all(reply.as_bytes()).await.ok()?;
        }
    }

    /// The result of an order with this limit, and whether Redis received it.
    async fn run_order(deadline: OrderDeadline) -> (Result<(), OrderError>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("its address");
        let addr = RedisAddr::new(addr.ip(), addr.port());
        let names = Arc::<Mutex<Vec<String>>>::default();
        tokio::spawn(mock_redis(listener, names.clone()));
        let (access, client_name) = (RedisAccess::fixed(None, None), "test".to_owned());
        let connector = Connector { endpoint: addr.into(), access, server: None, client_name };
        let ((inputs, mut results), (command_tx, commands)) =
            (mpsc::channel(8), mpsc::unbounded_channel());
        let (heartbeat, target) = (Duration::from_millis(200), TaskTarget::Watched(addr));
        tokio::spawn(
            ConnectionTask::new(
                connector,
                heartbeat,
                target,
                StatusRegistry::new().0,
                inputs,
                commands,
            )
            .run(),
        );
        let pending =
            PendingOrder { id: 1, run_id: HexId([0x11; 20]), order: RedisOrder::Detach, deadline };
        assert!(command_tx.send(TaskCommand::Order(pending)).is_ok());
        loop {
            if let Input::OrderDone { result, .. } = results.recv().await.expect("the task runs") {
                return (result.map(drop), lock(&names).iter().any(|name| name == "REPLICAOF"));
            }
        }
    }

    /// A test cannot put the machine to sleep. It can make a limit that has aged only on the boot-time clock.
    #[tokio::test]
    async fn an_order_from_before_a_sleep_of_the_machine_is_not_sent() {
        let far_future = Instant::now() + Duration::from_secs(60);
        assert_eq!(
            run_order(OrderDeadline { expires_at: far_future, started_boot_time: u64::MAX }).await,
            (Ok(()), true)
        );
        let after_sleep =
            OrderDeadline { expires_at: far_future, started_boot_time: boot_time_us() - 2_000_000 };
        assert_eq!(run_order(after_sleep).await, (Err(OrderError::Silent), false));
    }
}
