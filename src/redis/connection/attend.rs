//! The waiting loop of a connection task: while it waits, it accepts commands, reports the state of
//! its Redis, and cancels what has timed out.

use std::future::Future;

use hive_election::{Input, OrderError, RedisOrder, RedisState};
use tokio::time::Instant;

use super::fence;
use super::keeper::{ConnectionTask, ServeStaleState, TaskCommand, TaskTarget};
use crate::copies::rescue::RescueTask;
use crate::timing::REPLY_TIMEOUT;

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
                    fence::spawn_fence(connection, to, ordered_at, lifted);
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
