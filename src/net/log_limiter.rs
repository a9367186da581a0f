//! Limits how often a problem is logged, so that a peer or client that fails again and again cannot
//! flood the log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock;

/// The maximum number of subjects that are remembered, which bounds memory and log lines.
const MAX_LOG_SUBJECTS: usize = 256;

/// Allows at most one log line about each subject, such as a peer's address, in each interval.
#[derive(Debug)]
pub struct LogLimiter<K> {
    interval: Duration,
    by_subject: Mutex<BTreeMap<K, LastLogged>>,
}

/// The time of the last log line about a subject, and the number of lines suppressed since then.
#[derive(Debug)]
struct LastLogged {
    at: Instant,
    suppressed: u64,
}

impl<K: Ord> LogLimiter<K> {
    pub fn new(interval: Duration) -> LogLimiter<K> {
        LogLimiter { interval, by_subject: Mutex::default() }
    }

    /// `Some` if a line about `subject` may be logged now, with the number of lines that were
    /// suppressed since the previous one.
    pub fn try_log(&self, subject: K, now: Instant) -> Option<u64> {
        let mut by_subject = lock(&self.by_subject);
        let is_recent = |last: &LastLogged| now.duration_since(last.at) < self.interval;
        if let Some(last) = by_subject.get_mut(&subject).filter(|last| is_recent(last)) {
            last.suppressed += 1;
            return None;
        }
        if by_subject.len() >= MAX_LOG_SUBJECTS {
            by_subject.retain(|_, last| is_recent(last));
        }
        if by_subject.len() >= MAX_LOG_SUBJECTS && !by_subject.contains_key(&subject) {
            return None;
        }
        let previous = by_subject.insert(subject, LastLogged { at: now, suppressed: 0 });
        Some(previous.map_or(0, |last| last.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(60);

    #[test]
    fn there_is_one_line_a_minute_about_each_subject() {
        let (limiter, start) = (LogLimiter::new(INTERVAL), Instant::now());
        assert_eq!(limiter.try_log(1, start), Some(0));
        assert_eq!(limiter.try_log(2, start), Some(0));
        assert_eq!(limiter.try_log(1, start + Duration::from_secs(58)), None);
        assert_eq!(limiter.try_log(1, start + Duration::from_secs(59)), None);
        assert_eq!(limiter.try_log(1, start + INTERVAL), Some(2));
    }

    #[test]
    fn a_flood_of_subjects_fills_neither_memory_nor_log() {
        let (limiter, start) = (LogLimiter::new(INTERVAL), Instant::now());
        let lines = (0..10_000).filter(|n| limiter.try_log(*n, start).is_some()).count();
        assert_eq!(lines, MAX_LOG_SUBJECTS);
        assert_eq!(limiter.try_log(10_001, start + INTERVAL), Some(0), "old subjects expire");
    }
}
