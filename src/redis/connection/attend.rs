//! The waiting loop of a connection task: while it waits, it accepts commands, reports the state of
//! its Redis, and cancels what has timed out.

use std::future::Future;

use hive_election::{Input, OrderError, RedisOrder, RedisView};
use tokio::time::Instant;

use super::fence;
use super::keeper::{Charge, Command, Keeper, Stale};
use crate::copies::rescue::Saving;
use crate::timing::ANSWER_TIMEOUT;

/// Maximum number of probes of one address that wait for the same answer.
const PROBES: usize = 8;

/// How a wait ended.
pub(crate) enum Attended<T> {
    Done(T),
    Late,
    /// A command arrived that cannot wait.
    Interrupted,
    /// The connection is no longer needed.
    Stop,
}

/// A command arrived that cannot wait, or the connection is no longer needed.
pub(crate) struct Interrupted;

impl Keeper {
    /// Waits for `what` until `until`. In the meantime it accepts commands, repeats the last view
    /// every heartbeat if it does not come from answers, and cancels orders and probes that have
    /// timed out.
    pub async fn attend<T>(
        &mut self,
        until: Instant,
        what: impl Future<Output = T>,
    ) -> Attended<T> {
        let mut what = std::pin::pin!(what);
        loop {
            let wake = [Some(until), self.beat(), self.job.map(|job| job.limit.until)];
            let wake = wake.into_iter().flatten().chain(self.probes.front().copied()).min();
            let alarm = &mut self.alarm;
            let late = async move {
                alarm.reached(wake.unwrap_or(until).into_std()).await;
                // An answer that arrived in time counts, even if this process could not read it
                // earlier.
                tokio::task::yield_now().await;
            };
            let lasts = self.lasts_until.is_some_and(|end| Instant::now() < end);
            let listens = !lasts || !self.commands.is_closed() || !self.commands.is_empty();
            tokio::select! { biased;
                done = what.as_mut() => return Attended::Done(done),
                command = self.commands.recv(), if listens => match command {
                    None if lasts => continue,
                    None => {
                        self.stop = true;
                        return Attended::Stop;
                    }
                    Some(command) => if self.take(command) {
                        return Attended::Interrupted;
                    }
                },
                () = late => {}
            }
            let now = Instant::now();
            self.expire(now).await;
            if self.stop {
                return Attended::Stop;
            }
            if now >= until {
                return Attended::Late;
            }
        }
    }

    /// Waits for an answer of Redis, which is silent if none comes in time.
    pub async fn await_answer<T>(&mut self, question: impl Future<Output = T>) -> Attended<T> {
        self.attend(Instant::now() + ANSWER_TIMEOUT, Box::pin(question)).await
    }

    /// The same for a question that can be asked again later; `None`: there was no answer in time.
    pub async fn ask<T>(
        &mut self,
        question: impl Future<Output = T>,
    ) -> Result<Option<T>, Interrupted> {
        match self.await_answer(question).await {
            Attended::Done(answer) => Ok(Some(answer)),
            Attended::Late => Ok(None),
            Attended::Interrupted | Attended::Stop => Err(Interrupted),
        }
    }

    /// When to repeat a view that does not come from answers.
    pub fn beat(&self) -> Option<Instant> {
        let view = self.view?;
        (!matches!(view, RedisView::Up(_) | RedisView::Busy)).then_some(self.next_beat)
    }

    async fn expire(&mut self, now: Instant) {
        if self.beat().is_some_and(|beat| now >= beat)
            && let Some(view) = self.view
        {
            self.tell(view).await;
        }
        if self.saving.as_mut().is_some_and(Saving::takes_its_time) {
            // A save has its own limit for the time without progress.
            self.extend_job();
        }
        if self.job.is_some_and(|job| now >= job.limit.until) {
            let error = match self.view {
                Some(RedisView::Gone) => OrderError::Gone,
                _ => OrderError::Silent,
            };
            self.fail_job(error).await;
        }
        while self.probes.front().is_some_and(|until| now >= *until) {
            self.probes.pop_front();
            let view = match self.view {
                Some(view @ (RedisView::Gone | RedisView::Unfit | RedisView::Busy)) => view,
                _ => RedisView::Silent,
            };
            self.send_probed(view).await;
        }
    }

    /// Processes a command. Returns `true` if the caller must handle it at once.
    fn take(&mut self, command: Command) -> bool {
        match command {
            Command::Order(job) => {
                self.drop_saving();
                self.job = Some(job);
                // An acting leader sends this to the old master just before it watches the new one.
                let follows = matches!(job.order, RedisOrder::Follow(_));
                self.lasts_until = follows.then_some(job.limit.until);
                true
            }
            Command::Fence { run_id, to, ordered, lifted } => {
                if let (Some(link), true) = (self.link.clone(), self.run == Some(run_id)) {
                    fence::stand(link, to, ordered, lifted);
                } else {
                    tracing::debug!(%to, "no open connection to the master that is to be fenced");
                }
                false
            }
            Command::Probe { until } => {
                if self.probes.len() < PROBES {
                    self.probes.push_back(until);
                }
                true
            }
            Command::MinReplicas(wish) => {
                self.min_replicas = Some(wish);
                true
            }
            Command::Keep(keep) => {
                self.keep = Some(keep);
                true
            }
            Command::ServeStale => match &mut self.charge {
                Charge::Local(local) if local.stale == Stale::Refused => {
                    local.stale = Stale::Wanted;
                    true
                }
                _ => false,
            },
        }
    }

    /// Reports the view, unless it was reported within this heartbeat.
    pub async fn tell_once(&mut self, view: RedisView) {
        let told = self.view == Some(view) && Instant::now() < self.next_beat;
        if !told || !self.probes.is_empty() {
            self.tell(view).await;
        }
    }

    /// Reports the view to the election and to waiting probes.
    pub async fn tell(&mut self, view: RedisView) {
        self.view = Some(view);
        self.next_beat = Instant::now() + self.heartbeat;
        let input = match &self.charge {
            Charge::Local(_) => Input::Redis(view),
            Charge::Watched(addr) => Input::Watched { addr: *addr, view },
        };
        self.send(input).await;
        while self.probes.pop_front().is_some() {
            self.send_probed(view).await;
        }
    }

    async fn send_probed(&mut self, view: RedisView) {
        if let Charge::Watched(addr) = self.charge {
            self.send(Input::Probed { addr, view }).await;
        }
    }

    pub async fn send(&mut self, input: Input) {
        if self.inputs.send(input).await.is_err() {
            self.stop = true;
        }
    }
}
