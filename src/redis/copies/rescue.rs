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

use super::copy::receive;
use super::shelf::{Room, Shelf};
use crate::client::{Answer, Dialer};
use crate::connection::attend::Attended;
use crate::connection::keeper::{Job, Keeper};
use crate::timing::{COPY_STALLED, RESCUE_PAUSE_MS, RESCUE_PAUSE_RENEWED};

/// A save that belongs to an order. Dropping it cancels the save.
pub(crate) struct Saving {
    order: u64,
    /// The save was over when the time limit of its order was last checked.
    over: bool,
    paused: Instant,
    outcome: Option<oneshot::Receiver<Result<String, String>>>,
    /// Cancelled when the result is available.
    pub finished: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

impl Saving {
    fn begin(order: u64, dialer: Dialer, shelf: Shelf) -> Saving {
        let (told, outcome) = oneshot::channel();
        let finished = CancellationToken::new();
        let ended = finished.clone().drop_guard();
        let task = async move {
            let write = move |title, parts| shelf.write(title, Room::Made, parts);
            let _ = told.send(receive(dialer, COPY_STALLED, write).await);
            drop(ended);
        };
        let _task = AbortOnDropHandle::new(tokio::spawn(task));
        let paused = Instant::now();
        Saving { order, over: false, paused, outcome: Some(outcome), finished, _task }
    }

    /// Whether the time limit of the order is suspended: during the save, and for one more check.
    pub fn takes_its_time(&mut self) -> bool {
        let over = !self.goes_on();
        !std::mem::replace(&mut self.over, over)
    }

    /// Whether more data may arrive.
    pub fn goes_on(&self) -> bool {
        !self.finished.is_cancelled()
    }
}

impl Keeper {
    /// Continues a rescue order on a Redis that has just answered. Returns the time to wait, or
    /// `None` when Redis is to be detached.
    pub(crate) async fn rescue(&mut self, job: Job) -> Option<Duration> {
        let shelf = self.shelf.clone().filter(|_| job.order == RedisOrder::Rescue)?;
        let begun = self.saving.as_ref().is_some_and(|saving| saving.order == job.id);
        if !begun {
            if !self.pause_writes().await {
                return Some(Duration::ZERO);
            }
            let mut dialer = self.dialer.clone();
            dialer.client_name = format!("{}-rescue", dialer.client_name);
            self.saving = Some(Saving::begin(job.id, dialer, shelf));
        }
        let saving = self.saving.as_mut()?;
        if saving.goes_on() {
            if saving.paused.elapsed() >= RESCUE_PAUSE_RENEWED {
                if !self.pause_writes().await {
                    return Some(Duration::ZERO);
                }
                if let Some(saving) = &mut self.saving {
                    saving.paused = Instant::now();
                }
            }
            self.extend_job();
            return Some(self.heartbeat);
        }
        self.tell_saved();
        None
    }

    /// Reports the result of a save, once.
    fn tell_saved(&mut self) {
        let ended = self.saving.as_mut().filter(|saving| !saving.goes_on());
        let Some(mut outcome) = ended.and_then(|saving| saving.outcome.take()) else { return };
        match outcome.try_recv().unwrap_or_else(|_| Err("it was cancelled".to_owned())) {
            Ok(file) => self.board.rescued(file),
            Err(reason) => {
                let parts: [&dyn std::fmt::Display; 2] = [&self.dialer.endpoint, &reason];
                self.board.warn(Problem::new(Code::RescueFails, &parts));
            }
        }
    }

    /// The order has ended or was replaced: cancels a running save.
    pub(crate) fn drop_saving(&mut self) {
        self.tell_saved();
        if self.saving.take().is_some_and(|saving| saving.goes_on()) {
            let redis = &self.dialer.endpoint;
            tracing::warn!(
                event = "copy_not_saved", %redis,
                "the copy was not saved completely: another order came first"
            );
        }
    }

    /// Pauses the writes of a master. Returns `false` if Redis has to be checked again first.
    async fn pause_writes(&mut self) -> bool {
        let Some(link) = self.link.clone() else { return false };
        if self.passport.is_none_or(|it| it.role != RedisRole::Master) {
            return true;
        }
        self.paused_here = true;
        let pause =
            crate::connection::orders::command(RedisOrder::PauseWrites { ms: RESCUE_PAUSE_MS });
        let asked = async move { link.ask(&pause).await };
        match self.await_answer(asked).await {
            Attended::Done(Answer::Error(text) | Answer::Denied(text)) => {
                self.board.warn(Problem::new(Code::RescueUnpaused, &[&text]));
                true
            }
            Attended::Done(Answer::Text(_)) => {
                self.board.withdraw(|problem| problem.code == Code::RescueUnpaused);
                true
            }
            Attended::Done(_) | Attended::Late | Attended::Interrupted | Attended::Stop => false,
        }
    }
}
