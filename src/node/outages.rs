//! Remembers since when and why writes fail, and the last time that they did.

use std::time::{Duration, Instant};

use hive_status::{Diagnosis, Outage};

#[derive(Default)]
pub(super) struct OutageTracker {
    ongoing: Option<OngoingOutage>,
    last: Option<Outage>,
}

struct OngoingOutage {
    outage: Outage,
    started_at: Instant,
    /// The code of the current cause, and when that cause began.
    cause: (String, Instant),
    /// How long the cause in `outage` lasted. The longest cause is reported, because every outage
    /// ends with a moment in which clients only wait for the new master.
    longest_cause: Duration,
}

impl OutageTracker {
    /// Begins or continues an outage if there is a `cause`, and ends it otherwise. An ended outage
    /// replaces the last one if it took `min_length`. Returns the ongoing outage, or else the last.
    pub fn update(
        &mut self,
        cause: Option<&Diagnosis>,
        (timestamp, now): (&str, Instant),
        min_length: Duration,
    ) -> Option<Outage> {
        let Some(cause) = cause else {
            if let Some(ended) = self.ongoing.take().filter(|it| now - it.started_at >= min_length)
            {
                let ms = (now - ended.started_at).as_millis() as u64;
                self.last = Some(Outage { until: Some(timestamp.to_owned()), ms, ..ended.outage });
            }
            return self.last.clone();
        };
        let ongoing = self.ongoing.get_or_insert_with(|| OngoingOutage {
            outage: Outage { since: timestamp.to_owned(), ..Outage::default() },
            started_at: now,
            cause: (String::new(), now),
            longest_cause: Duration::ZERO,
        });
        if ongoing.cause.0 != cause.code {
            ongoing.cause = (cause.code.clone(), now);
        }
        if now - ongoing.cause.1 >= ongoing.longest_cause {
            ongoing.longest_cause = now - ongoing.cause.1;
            ongoing.outage.why.clone_from(&cause.text);
        }
        ongoing.outage.ms = (now - ongoing.started_at).as_millis() as u64;
        Some(ongoing.outage.clone())
    }
}

#[cfg(test)]
mod tests {
    use hive_status::problem::{Code, Problem, sort_by_cause};

    use super::*;

    #[test]
    fn an_outage_keeps_its_longest_cause_and_is_not_displaced_by_a_short_one() {
        let (mut tracker, start) = (OutageTracker::default(), Instant::now());
        let mut update = |second: u64, code: Option<Code>| {
            let problems = code.map(|code| Problem::new(code, &[])).into_iter().collect();
            let cause = sort_by_cause(problems).first().map(Diagnosis::from);
            let time = (&*second.to_string(), start + Duration::from_secs(second));
            tracker.update(cause.as_ref(), time, Duration::from_secs(2))
        };
        assert_eq!(update(0, None), None);
        update(1, Some(Code::MemoryFull));
        let why = Code::MemoryFull.entry().template.to_owned();
        let ongoing = Outage { since: "1".to_owned(), until: None, ms: 69_000, why };
        assert_eq!(update(70, Some(Code::MemoryFull)), Some(ongoing.clone()));
        update(74, Some(Code::NoLeader));
        let ended = Outage { until: Some("75".to_owned()), ms: 74_000, ..ongoing };
        assert_eq!(update(75, None), Some(ended.clone()));
        assert_eq!(update(80, Some(Code::NoLeader)).map(|it| it.since), Some("80".to_owned()));
        assert_eq!(update(81, None), Some(ended));
    }
}
