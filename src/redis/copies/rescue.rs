//! `RedisOrder::Rescue`: saves the copy before it is discarded. In the meantime the connection task
//! still accepts commands and reports the state of Redis. Afterwards Redis is detached, whether the
//! save succeeded or not.

use std::time::Duration;

use hive_election::{RedisOrder, RedisRole};
use hive_status::problem::{Code, Problem};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::copy::receive_rdb;
use super::shelf::{RescueDirectory, SpacePolicy};
use crate::board::StatusRegistry;
use crate::client::{Connector, RedisReply};
use crate::connection::attend::WaitResult;
use crate::connection::keeper::{ConnectionTask, PendingOrder};
use crate::timing::{
    COPY_STALL_TIMEOUT, FILE_FINISH_TIMEOUT, RESCUE_PAUSE_MS, RESCUE_PAUSE_RENEW_INTERVAL,
};

/// Saves the data of the local Redis to `--rescue-dir` before a restore or an import replaces it.
#[derive(Clone)]
pub struct Rescuer {
    pub(crate) connector: Connector,
    pub(crate) directory: RescueDirectory,
    pub(crate) registry: StatusRegistry,
}

impl Rescuer {
    /// Saves the data and returns the path of the file. No other rescued copy is deleted for it.
    ///
    /// # Errors
    ///
    /// Why the data is not saved, as the end of a sentence.
    pub async fn save(&self) -> Result<String, String> {
        let directory = self.directory.clone();
        let write =
            move |header, chunks| directory.write(header, SpacePolicy::FreeSpaceOnly, chunks);
        let file = receive_rdb(self.connector.clone(), FILE_FINISH_TIMEOUT, write).await?;
        let path = self.directory.path(&file).display().to_string();
        self.registry.record_rescue(file);
        Ok(path)
    }
}

/// A save that belongs to an order. Dropping it cancels the save.
pub(crate) struct RescueTask {
    order_id: u64,
    /// The save was over when the time limit of its order was last checked.
    was_finished: bool,
    paused_at: Instant,
    result_rx: Option<oneshot::Receiver<Result<String, String>>>,
    /// Cancelled when the result is available.
    pub finished: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

impl RescueTask {
    fn spawn(order_id: u64, connector: Connector, rescue_dir: RescueDirectory) -> RescueTask {
        let (result_tx, result_rx) = oneshot::channel();
        let finished = CancellationToken::new();
        let finished_guard = finished.clone().drop_guard();
        let task = async move {
            let write =
                move |header, chunks| rescue_dir.write(header, SpacePolicy::EvictOldest, chunks);
            let _ = result_tx.send(receive_rdb(connector, COPY_STALL_TIMEOUT, write).await);
            drop(finished_guard);
        };
        let _task = AbortOnDropHandle::new(tokio::spawn(task));
        let paused_at = Instant::now();
        RescueTask {
            order_id,
            was_finished: false,
            paused_at,
            result_rx: Some(result_rx),
            finished,
            _task,
        }
    }

    /// Whether the time limit of the order is suspended: during the save, and for one more check.
    pub fn poll_extends_deadline(&mut self) -> bool {
        let is_finished = !self.is_running();
        !std::mem::replace(&mut self.was_finished, is_finished)
    }

    /// Whether more data may arrive.
    pub fn is_running(&self) -> bool {
        !self.finished.is_cancelled()
    }
}

impl ConnectionTask {
    /// Continues a rescue order on a Redis that has just answered. Returns the time to wait, or
    /// `None` when Redis is to be detached.
    pub(crate) async fn poll_rescue(&mut self, pending: PendingOrder) -> Option<Duration> {
        let rescue_dir = self.rescue_dir.clone().filter(|_| pending.order == RedisOrder::Rescue)?;
        let started = self.rescue_task.as_ref().is_some_and(|rescue| rescue.order_id == pending.id);
        if !started {
            if !self.pause_writes().await {
                return Some(Duration::ZERO);
            }
            let mut connector = self.connector.clone();
            connector.client_name = format!("{}-rescue", connector.client_name);
            self.rescue_task = Some(RescueTask::spawn(pending.id, connector, rescue_dir));
        }
        let rescue = self.rescue_task.as_mut()?;
        if rescue.is_running() {
            if rescue.paused_at.elapsed() >= RESCUE_PAUSE_RENEW_INTERVAL {
                if !self.pause_writes().await {
                    return Some(Duration::ZERO);
                }
                if let Some(rescue) = &mut self.rescue_task {
                    rescue.paused_at = Instant::now();
                }
            }
            self.extend_order_deadline();
            return Some(self.heartbeat);
        }
        self.report_rescue_result();
        None
    }

    /// Reports the result of a save, once.
    fn report_rescue_result(&mut self) {
        let finished = self.rescue_task.as_mut().filter(|rescue| !rescue.is_running());
        let Some(mut result_rx) = finished.and_then(|rescue| rescue.result_rx.take()) else {
            return;
        };
        match result_rx.try_recv().unwrap_or_else(|_| Err("it was cancelled".to_owned())) {
            Ok(file) => self.registry.record_rescue(file),
            Err(reason) => {
                let parts: [&dyn std::fmt::Display; 2] = [&self.connector.endpoint, &reason];
                self.registry.add_warning(Problem::new(Code::RescueFails, &parts));
            }
        }
    }

    /// The order has ended or was replaced: cancels a running save.
    pub(crate) fn cancel_rescue(&mut self) {
        self.report_rescue_result();
        if self.rescue_task.take().is_some_and(|rescue| rescue.is_running()) {
            let redis = &self.connector.endpoint;
            tracing::warn!(
                event = "copy_not_saved", %redis,
                "the copy was not saved completely: another order came first"
            );
        }
    }

    /// Pauses the writes of a master. Returns `false` if Redis has to be checked again first.
    async fn pause_writes(&mut self) -> bool {
        let Some(connection) = self.connection.clone() else { return false };
        if self.replication.is_none_or(|it| it.role != RedisRole::Master) {
            return true;
        }
        self.paused_for_rescue = true;
        let command = crate::connection::orders::order_command(RedisOrder::PauseWrites {
            ms: RESCUE_PAUSE_MS,
        });
        let query = async move { connection.query(&command).await };
        match self.await_reply(query).await {
            WaitResult::Done(RedisReply::Error(text) | RedisReply::Denied(text)) => {
                self.registry.add_warning(Problem::new(Code::RescueUnpaused, &[&text]));
                true
            }
            WaitResult::Done(RedisReply::Text(_)) => {
                self.registry.remove_warnings(|problem| problem.code == Code::RescueUnpaused);
                true
            }
            WaitResult::Done(_)
            | WaitResult::TimedOut
            | WaitResult::Interrupted
            | WaitResult::Stopped => false,
        }
    }
}
