//! Finds out whether the Redis beside a sidecar keeps ending. The sidecar cannot see why it does.

use std::time::{Duration, Instant};

use hive_election_api::RunId;

/// Two exits within this time are reported. Kubernetes waits up to five minutes before a restart.
const REPORT_PERIOD: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct Restarts {
    running: Option<RunId>,
    exited_at: Option<Instant>,
    is_repeated: bool,
}

impl Restarts {
    /// Takes the process that runs now, or `None` if nothing listens.
    pub fn observe(&mut self, running: Option<RunId>, now: Instant) {
        let has_exited = self.running.is_some() && self.running != running;
        let is_recent = self.exited_at.is_some_and(|at| now - at < REPORT_PERIOD);
        self.is_repeated = is_recent && (self.is_repeated || has_exited);
        (self.running, self.exited_at) = (running, has_exited.then_some(now).or(self.exited_at));
    }

    pub fn is_repeated(&self) -> bool {
        self.is_repeated
    }
}

#[cfg(test)]
mod tests {
    use hive_election_api::HexId;

    use super::*;

    #[test]
    fn a_second_exit_within_ten_minutes_is_reported_for_ten_minutes() {
        let (mut restarts, start) = (Restarts::default(), Instant::now());
        for (minute, run, is_repeated) in [
            (0, None, false),
            (0, Some(1), false),
            (1, None, false),
            (2, Some(2), false),
            (12, Some(3), false),
            (13, None, true),
            (22, Some(4), true),
            (23, Some(4), false),
        ] {
            restarts
                .observe(run.map(|it| HexId([it; 20])), start + Duration::from_secs(60 * minute));
            assert_eq!(restarts.is_repeated(), is_repeated, "minute {minute}");
        }
    }
}
