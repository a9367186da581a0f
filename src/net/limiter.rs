//! Limits how often a problem is logged.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock;

/// Maximum number of subjects that are remembered, which limits memory and log lines.
const SUBJECTS_MAX: usize = 256;

/// Allows one log line about each subject within a time.
#[derive(Debug)]
pub struct Limiter<K> {
    every: Duration,
    lasts: Mutex<BTreeMap<K, Last>>,
}

/// The last log line about a subject, and the number of suppressed ones since then.
#[derive(Debug)]
struct Last {
    at: Instant,
    untold: u64,
}

impl<K: Ord> Limiter<K> {
    /// `every`: the minimum time between two lines about the same subject.
    pub fn new(every: Duration) -> Limiter<K> {
        Limiter { every, lasts: Mutex::default() }
    }

    /// Whether to log a line about `subject` now; if so, the number of suppressed ones before it.
    pub fn due(&self, subject: K, now: Instant) -> Option<u64> {
        let mut lasts = lock(&self.lasts);
        let recent = |last: &Last| now.duration_since(last.at) < self.every;
        if let Some(last) = lasts.get_mut(&subject).filter(|last| recent(last)) {
            last.untold += 1;
            return None;
        }
        if lasts.len() >= SUBJECTS_MAX {
            lasts.retain(|_, last| recent(last));
        }
        if lasts.len() >= SUBJECTS_MAX && !lasts.contains_key(&subject) {
            return None;
        }
        let before = lasts.insert(subject, Last { at: now, untold: 0 });
        Some(before.map_or(0, |last| last.untold))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(60);

    #[test]
    fn there_is_one_line_a_minute_about_each_subject() {
        let (limiter, start) = (Limiter::new(EVERY), Instant::now());
        assert_eq!(limiter.due(1, start), Some(0));
        assert_eq!(limiter.due(2, start), Some(0));
        assert_eq!(limiter.due(1, start + Duration::from_secs(58)), None);
        assert_eq!(limiter.due(1, start + Duration::from_secs(59)), None);
        assert_eq!(limiter.due(1, start + EVERY), Some(2));
    }

    #[test]
    fn a_flood_of_subjects_fills_neither_memory_nor_log() {
        let (limiter, start) = (Limiter::new(EVERY), Instant::now());
        let lines = (0..10_000).filter(|n| limiter.due(*n, start).is_some()).count();
        assert_eq!(lines, SUBJECTS_MAX);
        assert_eq!(limiter.due(10_001, start + EVERY), Some(0), "room after a minute");
    }
}
