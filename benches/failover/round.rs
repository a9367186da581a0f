//! What the rounds of faults and of switchovers share: they begin with an empty, healthy hive, and
//! can save their logs.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use hive_test_support::agreement::Agreement;
use hive_test_support::hive::TestHive;
use hive_test_support::wait;

/// How many writes each client completes before a change, and again after it.
pub const WRITES_PER_PHASE: u64 = 100;
pub const HOSTS: [u8; 3] = [1, 2, 3];

/// Waits until the hive is healthy, and deletes all keys.
pub fn reset_hive(hive: &mut TestHive) -> Agreement {
    let agreed = wait_until_healthy(hive);
    flush_all(hive, agreed);
    agreed
}

/// Waits until the hive is stable and the leader's own Redis is the master.
pub fn wait_until_healthy(hive: &mut TestHive) -> Agreement {
    wait::until("a leader beside its master", || {
        let agreed = hive.wait_until_stable();
        (agreed.leader == agreed.master).then_some(agreed)
    })
}

/// The keys of earlier rounds would slow down the full syncs of restarted nodes.
fn flush_all(hive: &TestHive, agreed: Agreement) {
    let mut connection =
        hive.connect(hive.redis_addr(agreed.master)).expect("connect to the master");
    redis::cmd("FLUSHALL").exec(&mut connection).expect("FLUSHALL");
    wait::until("both replicas are empty", || {
        let replica_count =
            redis::cmd("WAIT").arg(2).arg(500).query::<usize>(&mut connection).ok()?;
        (replica_count == 2).then_some(())
    });
}

/// The summary and the logs of a round, which show where the time went.
pub struct RoundLogs {
    summary: String,
    log_offsets: Vec<(PathBuf, usize)>,
}

impl RoundLogs {
    /// `log_offsets` are the [`log_lengths`] at the beginning of the round.
    pub fn new(summary: String, log_offsets: Vec<(PathBuf, usize)>) -> RoundLogs {
        RoundLogs { summary, log_offsets }
    }

    /// The summary, followed by what was appended to each log since the round began.
    pub fn render(&self) -> String {
        let mut text = self.summary.clone();
        for (log, from) in &self.log_offsets {
            let all = std::fs::read(log).unwrap_or_default();
            let new = String::from_utf8_lossy(all.get(*from..).unwrap_or_default());
            let _ = write!(text, "\n---- {}\n{new}", log.display());
        }
        text
    }
}

/// The path and the current length of every log of the hive.
pub fn log_lengths(hive: &TestHive) -> Vec<(PathBuf, usize)> {
    let log_offsets = hive.nodes().iter().flat_map(|node| [node.sidecar_log(), node.redis_log()]);
    log_offsets.map(|log| (log.clone(), std::fs::read(&log).map_or(0, |text| text.len()))).collect()
}

/// Formats the time of day in UTC, like the sidecars' logs.
pub fn format_time_of_day(at: SystemTime) -> String {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (seconds, micros) = (since.as_secs() % 86_400, since.subsec_micros());
    format!("{:02}:{:02}:{:02}.{micros:06}Z", seconds / 3600, seconds / 60 % 60, seconds % 60)
}
