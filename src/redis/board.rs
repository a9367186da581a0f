//! The status registry: what all connection tasks report, for people and metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hive_status::problem::{Code, Problem};
use tokio::sync::watch;

use crate::facts::{Crowd, Facts};
use crate::info::Info;
use crate::timing::STARTS_WITHIN;

/// Maximum number of sentences of one kind. The newest are kept.
const SENTENCES: usize = 32;

/// The facts about the local Redis, and changes on other servers. All connection tasks share it.
#[derive(Clone)]
pub(super) struct Board {
    facts: Arc<watch::Sender<Facts>>,
    began: Instant,
    /// The current problems were logged without a warning.
    calm: Arc<AtomicBool>,
}

impl Board {
    pub fn new() -> (Board, watch::Receiver<Facts>) {
        let (sender, receiver) = watch::channel(Facts::default());
        let board = Board { facts: Arc::new(sender), began: Instant::now(), calm: Arc::default() };
        (board, receiver)
    }

    /// The next of the regular points in time. All connection tasks use the same ones, so that the
    /// process wakes up once for all.
    pub fn beat_after(&self, moment: Instant, every: Duration) -> Instant {
        let since = moment.saturating_duration_since(self.began);
        let late = since.as_nanos() % every.as_nanos().max(1);
        moment + every - Duration::from_nanos(late as u64)
    }

    /// Whether the local Redis saves its data to disk.
    pub fn persistent(&self) -> bool {
        self.facts.borrow().persistent
    }

    /// Sets the facts of a new run of Redis. Facts that do not depend on the run stay.
    pub fn meet(&self, mut facts: Facts) {
        if let (Some(run_id), Some(version)) = (facts.run_id, facts.version) {
            tracing::info!(event = "redis_connected", %run_id, %version, "connected to Redis");
        }
        facts.changed.iter().for_each(|what| {
            tracing::info!(event = "redis_setting_changed", what, "changed a setting of Redis")
        });
        facts.warnings.iter().for_each(|it| {
            tracing::warn!(event = "redis_warning", what = &**it, "Redis needs attention")
        });
        {
            let old = self.facts.borrow();
            facts.problems.clone_from(&old.problems);
            facts.rescued.clone_from(&old.rescued);
            facts.shut.clone_from(&old.shut);
            (facts.crowd, facts.master_crowd) = (old.crowd, old.master_crowd);
        }
        self.facts.send_replace(facts);
    }

    /// Sets the counters of the newest `INFO`, without waking subscribers.
    pub fn count(&self, info: &Info) {
        let ages = info.attached.iter().filter_map(|it| Some((it.name.clone(), it.ack_age?)));
        self.facts.send_if_modified(|facts| {
            facts.changes = info.changes;
            facts.syncs = info.syncs.or(facts.syncs);
            facts.master_silent = info.master_silent;
            facts.memory = info.memory;
            facts.acknowledged.clear();
            facts.acknowledged.extend(ages);
            false
        });
    }

    /// Sets the newest client numbers of the local Redis or of the watched master, without waking
    /// subscribers.
    pub fn crowd(&self, crowd: Option<Crowd>, local: bool) {
        self.facts.send_if_modified(|facts| {
            let place = if local { &mut facts.crowd } else { &mut facts.master_crowd };
            *place = crowd;
            false
        });
    }

    /// Sets why other nodes cannot use the local Redis.
    pub fn shut(&self, shut: Option<Problem>) {
        self.facts.send_if_modified(|facts| {
            let news = facts.shut != shut;
            if let (Some(what), true) = (&shut, news) {
                tracing::warn!(event = "redis_warning", %what, "Redis needs attention");
            }
            facts.shut = shut;
            news
        });
    }

    /// Sets whether clients without a login can use the local Redis.
    pub fn open(&self, open: Option<Problem>) {
        match open {
            Some(problem) => self.warn(problem),
            None => self.withdraw(|problem| problem.code == Code::RedisOpen),
        }
    }

    /// Sets the current problems, and logs the new ones.
    pub fn problems(&self, problems: Vec<Problem>) {
        self.facts.send_if_modified(|facts| {
            self.tell(facts, &problems);
            let news = facts.problems != problems;
            facts.problems = problems;
            news
        });
    }

    fn tell(&self, facts: &Facts, problems: &[Problem]) {
        if problems.is_empty() {
            let warned = !self.calm.swap(false, Ordering::Relaxed);
            if warned && !facts.problems.is_empty() {
                tracing::info!(event = "redis_recovered", "Redis has recovered");
            }
            return;
        }
        let starts = facts.run_id.is_none() && self.began.elapsed() < STARTS_WITHIN;
        let owed = self.calm.swap(starts, Ordering::Relaxed) && !starts;
        for problem in problems.iter().filter(|it| owed || !facts.problems.contains(it)) {
            let what: &str = problem;
            if starts {
                tracing::info!(event = "redis_awaited", what, "waiting for Redis");
            } else {
                tracing::warn!(event = "redis_problem", what, "Redis has a problem");
            }
        }
    }

    /// Adds and logs a warning, unless it exists already.
    pub fn warn(&self, problem: Problem) {
        self.facts.send_if_modified(|facts| {
            let added = add(&mut facts.warnings, &problem);
            if added {
                tracing::warn!(event = "redis_warning", what = &*problem, "Redis needs attention");
            }
            added
        });
    }

    /// Removes the warnings that no longer hold.
    pub fn withdraw(&self, is_over: impl Fn(&Problem) -> bool) {
        self.facts.send_if_modified(|facts| {
            let before = facts.warnings.len();
            facts.warnings.retain(|problem| !is_over(problem));
            facts.warnings.len() < before
        });
    }

    /// The settings of the same run were checked again: `before` are the warnings of the check before.
    pub fn checked_again(&self, before: &[Problem], now: Facts) {
        self.withdraw(|problem| before.contains(problem) && !now.warnings.contains(problem));
        now.warnings.into_iter().for_each(|problem| self.warn(problem));
        now.changed.into_iter().for_each(|text| self.changed(text));
        self.facts.send_modify(|facts| {
            (facts.persistent, facts.busy_threshold) = (now.persistent, now.busy_threshold);
            // Flags that were missing at the start will be missing again.
            for flag in &now.missing_flags {
                add(&mut facts.missing_flags, flag);
            }
        });
    }

    /// Adds and logs a changed setting.
    pub fn changed(&self, text: String) {
        tracing::info!(event = "redis_setting_changed", what = text, "changed a setting of Redis");
        self.facts.send_modify(|facts| {
            add(&mut facts.changed, &text);
        });
    }

    /// Adds and logs a saved copy.
    pub fn rescued(&self, file: String) {
        tracing::info!(event = "copy_saved", file, "saved the copy before it is discarded");
        self.facts.send_modify(|facts| {
            add(&mut facts.rescued, &file);
        });
        self.withdraw(|problem| problem.code == Code::RescueFails);
    }
}

/// Returns whether it was missing.
fn add<T: Clone + PartialEq>(sentences: &mut Vec<T>, text: &T) -> bool {
    if sentences.contains(text) {
        return false;
    }
    if sentences.len() >= SENTENCES {
        sentences.remove(0);
    }
    sentences.push(text.clone());
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keeper of the watched master asks half as often: each of its beats is one of the other's.
    #[test]
    fn beats_are_the_same_for_all_and_never_further_away_than_asked_for() {
        let (board, _facts) = Board::new();
        let ms = Duration::from_millis;
        for (moment, beat, double) in
            [(0, 200, 400), (1, 200, 400), (199, 200, 400), (201, 400, 400)]
        {
            let at = board.began + ms(moment);
            assert_eq!(board.beat_after(at, ms(200)), board.began + ms(beat), "{moment}");
            assert_eq!(board.beat_after(at, ms(400)), board.began + ms(double), "{moment}");
        }
        let exactly = board.began + ms(200);
        assert_eq!(board.beat_after(exactly, ms(200)), exactly + ms(200), "never at once");
    }
}
