//! Orders to a Redis (ELECTION 7), either the local one or the watched master. They are sent over
//! the identified connection, directly after an answer.
//!
//! Linux delivers data that arrived before a reset. So resetting a connection does not cancel an
//! order that a stopped Redis has not read yet (`tests/redis_facts.rs`). There are three
//! protections. An order is only sent after an answer on the same connection. An order that
//! replaces an unanswered one is sent directly after it, so that Redis executes both before
//! commands of any other client. And if a promotion is abandoned without an answer,
//! `REPLICAOF 127.0.0.1 1` is sent after it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo};
use tokio::time::{Instant, sleep, timeout};

use super::attend::WaitResult;
use super::fence::replicaof_command;
use super::keeper::{ConnectionTask, PendingOrder};
use super::limit::OrderDeadline;
use crate::client::{Connector, RedisConnection, RedisReply};
use crate::info::RedisInfo;
use crate::timing::{
    BACKLOG_POLL_INTERVAL, BACKLOG_TIMEOUT, REPLY_TIMEOUT, UNDO_PROMOTION_TIMEOUT,
};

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
