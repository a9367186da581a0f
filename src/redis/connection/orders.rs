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

use hive_election::{OrderError, Passport, RedisAddr, RedisOrder, RedisRole, RedisView};
use tokio::time::{Instant, sleep, timeout};

use super::attend::Attended;
use super::fence::replica_of;
use super::keeper::{Job, Keeper};
use super::limit::Limit;
use crate::client::{Answer, Dialer, Link};
use crate::info::Info;
use crate::timing::{ANSWER_TIMEOUT, BACKLOG_POLL, BACKLOG_TIMEOUT, PROMOTION_UNDONE};

/// The result of a step of an order.
enum Step {
    /// The order has ended, successfully or not.
    Ended,
    /// A newer order replaces it.
    Superseded,
    /// Check Redis again after this time.
    Again(Duration),
}

impl Keeper {
    /// Executes the current order on a Redis that has just answered. Returns the time until the
    /// next check.
    pub(crate) async fn work(&mut self) -> Duration {
        let asked = Instant::now();
        let mut unanswered: Option<(Arc<Link>, Job)> = None;
        while let (Some(job), Some(link)) = (self.job, self.link.clone()) {
            if self.run != Some(job.run_id) {
                self.fail_job(OrderError::OtherRun).await;
                continue;
            }
            if let Some((link, promotion)) = unanswered.take_if(|(_, it)| it.order.promotes())
                && job.order.leaves_role()
            {
                // This order does not undo the promotion.
                self.give_up(link, promotion);
                return Duration::ZERO;
            }
            // A rescue begins with a pause of the writes.
            if !job.limit.is_overdue()
                && let Some(pause) = self.rescue(job).await
            {
                return pause;
            }
            // The copy may be replaced: what is kept of both comes first.
            if let RedisOrder::Follow(master) = job.order
                && (self.set_kept().await.is_err()
                    || self.set_tls_replication(Some(master)).await.is_err())
            {
                if self.stop {
                    return Duration::ZERO;
                }
                continue;
            }
            // It may have failed meanwhile, or have more time.
            let Some(job) = self.job.take_if(|it| it.id == job.id) else { continue };
            if job.limit.is_overdue() {
                // This process was suspended, and the hive may have another leader by now.
                self.end(job, Err(OrderError::Silent)).await;
                continue;
            }
            match self.execute(&link, job).await {
                Step::Ended => {}
                Step::Superseded => unanswered = Some((link, job)),
                Step::Again(pause) => return pause,
            }
        }
        if let Some((link, job)) = unanswered {
            // The newer order is for another run, so nothing is sent to this one.
            self.give_up(link, job);
            return Duration::ZERO;
        }
        if self.link.is_none() {
            return Duration::ZERO;
        }
        self.pause_from(asked)
    }

    async fn execute(&mut self, link: &Arc<Link>, job: Job) -> Step {
        if let RedisOrder::Follow(master) = job.order
            && self.rests_from(master)
        {
            let reason = "the copies of that master failed, and the next attempt has to wait";
            return self.end(job, Err(OrderError::Refused(reason.to_owned()))).await;
        }
        let (before, began) = (self.passport, Limit::start());
        if matches!(job.order, RedisOrder::Park | RedisOrder::Rescue)
            && before.is_some_and(|it| it.role == RedisRole::Master && it.keys > 0 && !it.backlog)
            && let Some(step) = self.begin_backlog(link, job).await
        {
            return step;
        }
        if began.is_overdue() {
            return self.end(job, Err(OrderError::Silent)).await;
        }
        let sent = link.clone();
        let command = command(job.order);
        match self.wait(ANSWER_TIMEOUT, async move { sent.ask(&command).await }).await {
            Attended::Done(answer) => self.answered(link, job, answer).await,
            Attended::Late => {
                self.give_up(link.clone(), job);
                self.tell(RedisView::Silent).await;
                self.end(job, Err(OrderError::Silent)).await
            }
            Attended::Interrupted => Step::Superseded,
            Attended::Stop => {
                self.give_up(link.clone(), job);
                self.end(job, Err(OrderError::Gone)).await
            }
        }
    }

    async fn answered(&mut self, link: &Arc<Link>, job: Job, answer: Answer) -> Step {
        match answer {
            Answer::Text(_) => {}
            Answer::Busy(_) => return self.repeat(job),
            Answer::Broken | Answer::Untrusted(_) | Answer::Protected => {
                return self.redial(job).await;
            }
            Answer::Error(text) | Answer::Denied(text) => {
                self.end(job, Err(OrderError::Refused(text))).await;
                return Step::Again(Duration::ZERO);
            }
            Answer::Foreign | Answer::List(_) => {
                self.lose_link();
                return self.end(job, Err(OrderError::Gone)).await;
            }
        }
        if job.order == (RedisOrder::Promote { first: true })
            && let Some(step) = self.begin_backlog(link, job).await
        {
            return step;
        }
        if let RedisOrder::PauseWrites { .. } = job.order {
            match self.carry_last(link.clone()).await {
                Attended::Done(()) | Attended::Late => {}
                Attended::Interrupted => return Step::Superseded,
                Attended::Stop => return self.end(job, Err(OrderError::Gone)).await,
            }
        }
        // Blocked writers are released, because their proxies wait for the answer, and the stream
        // of a new master does not wait for the end of the pause.
        match job.order {
            RedisOrder::PauseWrites { .. } => self.pause_ordered = true,
            RedisOrder::ResumeWrites => self.pause_ordered = false,
            _ => {}
        }
        let paused = self.paused_here || self.pause_ordered;
        let resume = paused && !matches!(job.order, RedisOrder::PauseWrites { .. });
        let demoted =
            resume && !matches!(job.order, RedisOrder::Promote { .. } | RedisOrder::ResumeWrites);
        let asked = link.clone();
        let asked = async move {
            if resume && !demoted {
                asked.ask(&command(RedisOrder::ResumeWrites)).await;
            }
            let answer = asked.info().await;
            let refuses = matches!(&answer, Answer::Text(info) if refuses_writes(info));
            if demoted && refuses {
                asked.ask(&command(RedisOrder::ResumeWrites)).await;
            }
            (answer, resume && (!demoted || refuses))
        };
        match self.wait(ANSWER_TIMEOUT, asked).await {
            Attended::Done((Answer::Text(text), resumed)) => match Info::parse(&text) {
                Ok(mut info) => {
                    self.size.steady(&mut info.passport);
                    self.paused_here &= !resumed;
                    self.pause_ordered &= !resumed;
                    self.passport = Some(info.passport);
                    if !job.order.leaves_role() {
                        let follows = matches!(job.order, RedisOrder::Follow(_));
                        self.follows_since = follows.then(Instant::now);
                    }
                    self.tell(RedisView::Up(info.passport)).await;
                    self.end(job, Ok(info.passport)).await
                }
                Err(error) => self.end(job, Err(OrderError::Refused(error.to_string()))).await,
            },
            Attended::Done((Answer::Busy(_), _)) => self.repeat(job),
            Attended::Done(_) => self.redial(job).await,
            // The order was executed, so nothing has to be undone.
            Attended::Late => {
                self.lose_link();
                self.tell(RedisView::Silent).await;
                self.end(job, Err(OrderError::Silent)).await
            }
            Attended::Interrupted => Step::Superseded,
            Attended::Stop => self.end(job, Err(OrderError::Gone)).await,
        }
    }

    /// Waits like [`Keeper::attend`], but only a newer order interrupts it.
    pub(crate) async fn wait<T>(
        &mut self,
        span: Duration,
        what: impl Future<Output = T>,
    ) -> Attended<T> {
        let until = Instant::now() + span;
        let mut what = std::pin::pin!(what);
        loop {
            match self.attend(until, what.as_mut()).await {
                Attended::Interrupted if self.job.is_none() => {}
                other => return other,
            }
        }
    }

    /// Makes Redis count the offset of this master (ELECTION 2.5), by a replica that asks for a
    /// full copy and disconnects. Returns `None` to continue: the next `INFO` shows whether the
    /// backlog exists.
    async fn begin_backlog(&mut self, link: &Arc<Link>, job: Job) -> Option<Step> {
        let begun = begin_backlog(self.dialer.clone(), link.clone());
        match self.wait(BACKLOG_TIMEOUT, begun).await {
            Attended::Interrupted => Some(Step::Superseded),
            Attended::Stop => Some(self.end(job, Err(OrderError::Gone)).await),
            Attended::Done(()) | Attended::Late if link.is_over() => Some(self.redial(job).await),
            Attended::Done(()) | Attended::Late => None,
        }
    }

    async fn end(&mut self, job: Job, outcome: Result<Passport, OrderError>) -> Step {
        self.drop_saving();
        self.report_end(job, outcome).await;
        Step::Ended
    }

    /// Redis refused the order because it is busy or loading: the order is repeated.
    fn repeat(&mut self, job: Job) -> Step {
        self.job.get_or_insert(job);
        self.extend_job();
        Step::Again(self.pause_from(Instant::now()))
    }

    /// The connection broke, so it is unknown whether the order was executed. It is sent again to
    /// the same run until its time is up. Repeating it changes nothing.
    async fn redial(&mut self, job: Job) -> Step {
        self.lose_link();
        if self.job.is_none() && Instant::now() >= job.limit.until {
            return self.end(job, Err(OrderError::Gone)).await;
        }
        self.job.get_or_insert(job);
        Step::Again(Duration::ZERO)
    }

    /// Closes a connection that has an unanswered order.
    fn give_up(&mut self, link: Arc<Link>, job: Job) {
        self.lose_link();
        if !job.order.promotes() {
            link.close();
            return;
        }
        tokio::spawn(async move {
            let _ = timeout(PROMOTION_UNDONE, link.ask(&replica_of(RedisAddr::PARKED))).await;
            link.close();
        });
    }
}

/// Whether a replica refuses writes of clients. Otherwise waiting writes would be executed there
/// and lost.
fn refuses_writes(info: &str) -> bool {
    info.lines().any(|line| line == "slave_read_only:1")
}

pub(crate) fn command(order: RedisOrder) -> Vec<String> {
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    match order {
        RedisOrder::Park => replica_of(RedisAddr::PARKED),
        RedisOrder::Follow(addr) => replica_of(addr),
        RedisOrder::Promote { .. } => words(&["REPLICAOF", "NO", "ONE"]),
        RedisOrder::PauseWrites { ms } => words(&["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]),
        RedisOrder::ResumeWrites => words(&["CLIENT", "UNPAUSE"]),
        RedisOrder::Rescue => replica_of(RedisAddr::PARKED),
    }
}

/// Sends `PSYNC ? -1` on a separate connection, and closes it as soon as `link` reports a backlog,
/// or when the copy is refused.
async fn begin_backlog(dialer: Dialer, link: Arc<Link>) {
    if has_backlog(&link).await != Some(false) {
        return;
    }
    let Ok(copier) = dialer.enter().await else { return };
    // With `capa eof` Redis writes no file, because the copy would go directly to the socket.
    copier.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await;
    let asked = std::pin::pin!(copier.ask(&["PSYNC", "?", "-1"]));
    let seen = async {
        while has_backlog(&link).await == Some(false) {
            sleep(BACKLOG_POLL).await;
        }
    };
    tokio::select! {
        answer = asked => match answer {
            Answer::Text(_) => while has_backlog(&link).await == Some(false) {
                sleep(BACKLOG_POLL).await;
            },
            refused => tracing::warn!(
                event = "backlog_failed", reason = ?refused,
                "cannot start the replication backlog of Redis"
            ),
        },
        () = seen => {}
    }
}

async fn has_backlog(link: &Link) -> Option<bool> {
    match link.info().await {
        Answer::Text(text) => Info::parse(&text).ok().map(|info| info.passport.backlog),
        _ => None,
    }
}
