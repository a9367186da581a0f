//! Tests whether a Redis lets the user of the nodes copy its data. Replicas log in as that user.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{RedisView, RunId};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};

use super::contact::{Contact, view_of};
use crate::client::{Answer, Link};
use crate::timing::{CLOSED_CHECKED, CREDENTIALS_CHECKED};

/// With this setting a replica of a Valkey takes its copy over a second connection, with `SYNC`.
const DUAL_CHANNEL: &str = "dual-channel-replication-enabled";

/// The commands of a replica that this Redis refuses; `None` if an answer is missing. Close `link`
/// afterwards.
///
/// `ACL DRYRUN` needs Redis 7.0 and a right of its own, so the commands are really sent, in one
/// write. Redis checks the right first. Then it refuses to begin a copy, because the answer to the
/// command before is not sent yet. That counts as an error in `INFO errorstats`.
pub async fn refused(link: &Link) -> Option<Vec<&'static str>> {
    let dual = link.ask(&["CONFIG", "GET", DUAL_CHANNEL]).await;
    let dual = matches!(dual, Answer::List(pair) if pair.get(1).is_some_and(|it| it == "yes"));
    let mut commands = vec![vec!["REPLCONF"], vec!["PSYNC", "?", "no-offset"]];
    commands.extend(dual.then(|| vec!["SYNC"]));
    let answers = link.ask_all(&commands).await?;
    let refused = commands.iter().zip(&answers).filter(|(_, answer)| match answer {
        Answer::Denied(text) => text.starts_with("NOPERM"),
        // `rename-command`
        Answer::Error(text) => text.starts_with("ERR unknown command"),
        _ => false,
    });
    Some(refused.filter_map(|(command, _)| command.first().copied()).collect())
}

/// The problem of the Redis at this address, if it refuses any commands.
pub fn problem(at: &dyn std::fmt::Display, refused: &[&str]) -> Option<Problem> {
    (!refused.is_empty()).then(|| Problem::new(Code::CopyRights, &[at, &refused.join(", ")]))
}

/// The latest test of the local Redis.
#[derive(Clone, Default)]
pub(crate) struct Rights(Arc<Mutex<Option<Tested>>>);

/// The result of a test.
#[derive(Clone)]
pub(crate) struct Tested {
    pub run_id: RunId,
    pub refused: Vec<&'static str>,
    at: Instant,
    /// How many commands Redis had refused for a missing right, to any user.
    denials: u64,
}

impl Tested {
    /// Each test adds an error to the statistics of Redis. So a Redis that passed is rarely tested again, unless
    /// it has refused a command since.
    fn holds(&self, run_id: RunId, denials: u64, now: Instant) -> bool {
        let span = if denials == self.denials { CLOSED_CHECKED } else { CREDENTIALS_CHECKED };
        self.run_id == run_id && self.refused.is_empty() && now < self.at + span
    }
}

impl Rights {
    /// Tests the Redis that has just answered `INFO`, if a test is due. Returns the latest result.
    pub async fn test(&self, contact: &Contact, limit: Duration) -> Option<Tested> {
        if let Ok((link, answer @ Answer::Text(info))) = contact
            && let (RedisView::Up(passport), ..) = view_of(answer)
        {
            let (run_id, denials, at) = (passport.run_id, denials(info), Instant::now());
            let holds = lock(&self.0).as_ref().is_some_and(|last| last.holds(run_id, denials, at));
            if !holds && let Ok(Some(refused)) = timeout(limit, refused(link)).await {
                *lock(&self.0) = Some(Tested { run_id, refused, at, denials });
            }
        }
        lock(&self.0).clone()
    }
}

/// How many commands the Redis with this `INFO` has refused for a missing right.
fn denials(info: &str) -> u64 {
    let count = info.lines().find_map(|line| line.strip_prefix("errorstat_NOPERM:count="));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use hive_election::Id;

    use super::*;

    #[test]
    fn a_redis_that_passed_is_tested_again_after_a_denial_or_an_hour() {
        let id = |digit: &str| Id::parse(&digit.repeat(40)).expect("an id");
        let (run_id, at) = (id("a"), Instant::now());
        let passed = Tested { run_id, refused: Vec::new(), at, denials: 0 };
        let denied =
            denials("# Errorstats\r\nerrorstat_ERR:count=1\r\nerrorstat_NOPERM:count=3\r\n");
        assert!(passed.holds(run_id, 0, at + CLOSED_CHECKED / 2));
        assert!(!passed.holds(run_id, 0, at + CLOSED_CHECKED));
        assert!(passed.holds(run_id, denied, at), "clients may be denied all the time");
        assert!(!passed.holds(run_id, denied, at + CREDENTIALS_CHECKED));
        assert!(!passed.holds(id("b"), 0, at), "Redis has restarted");
        assert!(!Tested { refused: vec!["PSYNC"], ..passed }.holds(run_id, 0, at));
    }
}
