//! Tests whether a Redis lets the user of the nodes copy its data. Replicas log in as that user.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{RedisState, RunId};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};

use super::contact::{InfoQueryResult, classify_reply};
use crate::client::{RedisConnection, RedisReply};
use crate::timing::{ACL_CHECK_INTERVAL, CREDENTIAL_CHECK_INTERVAL};

/// With this setting a replica of a Valkey takes its copy over a second connection, with `SYNC`.
const DUAL_CHANNEL_SETTING: &str = "dual-channel-replication-enabled";

/// The commands of a replica that this Redis refuses; `None` if an answer is missing. Close `link`
/// afterwards.
///
/// `ACL DRYRUN` needs Redis 7.0 and a right of its own, so the commands are really sent, in one
/// write. Redis checks the right first. Then it refuses to begin a copy, because the answer to the
/// command before is not sent yet. That counts as an error in `INFO errorstats`.
pub async fn refused_replication_commands(
    connection: &RedisConnection,
) -> Option<Vec<&'static str>> {
    let dual_channel = connection.query(&["CONFIG", "GET", DUAL_CHANNEL_SETTING]).await;
    let dual_channel =
        matches!(dual_channel, RedisReply::List(pair) if pair.get(1).is_some_and(|it| it == "yes"));
    let mut commands = vec![vec!["REPLCONF"], vec!["PSYNC", "?", "no-offset"]];
    commands.extend(dual_channel.then(|| vec!["SYNC"]));
    let replies = connection.query_all(&commands).await?;
    let refused = commands.iter().zip(&replies).filter(|(_, reply)| match reply {
        RedisReply::Denied(text) => text.starts_with("NOPERM"),
        // `rename-command`
        RedisReply::Error(text) => text.starts_with("ERR unknown command"),
        _ => false,
    });
    Some(refused.filter_map(|(command, _)| command.first().copied()).collect())
}

/// The problem of the Redis at this address, if it refuses any commands.
pub fn replication_rights_problem(
    addr: &dyn std::fmt::Display,
    refused: &[&str],
) -> Option<Problem> {
    (!refused.is_empty()).then(|| Problem::new(Code::CopyRights, &[addr, &refused.join(", ")]))
}

/// The latest test of the local Redis.
#[derive(Clone, Default)]
pub(crate) struct RightsChecker(Arc<Mutex<Option<RightsCheck>>>);

/// The result of a test.
#[derive(Clone)]
pub(crate) struct RightsCheck {
    pub run_id: RunId,
    pub refused: Vec<&'static str>,
    checked_at: Instant,
    /// How many commands Redis had refused for a missing right, to any user.
    noperm_count: u64,
}

impl RightsCheck {
    /// Each test adds an error to the statistics of Redis. So a Redis that passed is rarely tested again, unless
    /// it has refused a command since.
    fn is_current(&self, run_id: RunId, noperm_count: u64, now: Instant) -> bool {
        let max_age = if noperm_count == self.noperm_count {
            ACL_CHECK_INTERVAL
        } else {
            CREDENTIAL_CHECK_INTERVAL
        };
        self.run_id == run_id && self.refused.is_empty() && now < self.checked_at + max_age
    }
}

impl RightsChecker {
    /// Tests the Redis that has just answered `INFO`, if a test is due. Returns the latest result.
    pub async fn check_if_due(
        &self,
        result: &InfoQueryResult,
        max_wait: Duration,
    ) -> Option<RightsCheck> {
        if let Ok((connection, reply @ RedisReply::Text(info))) = result
            && let (RedisState::Up(replication), ..) = classify_reply(reply)
        {
            let (run_id, noperm_count, checked_at) =
                (replication.run_id, parse_noperm_count(info), Instant::now());
            let is_current = lock(&self.0)
                .as_ref()
                .is_some_and(|last| last.is_current(run_id, noperm_count, checked_at));
            if !is_current
                && let Ok(Some(refused)) =
                    timeout(max_wait, refused_replication_commands(connection)).await
            {
                *lock(&self.0) = Some(RightsCheck { run_id, refused, checked_at, noperm_count });
            }
        }
        lock(&self.0).clone()
    }
}

/// How many commands the Redis with this `INFO` has refused for a missing right.
fn parse_noperm_count(info: &str) -> u64 {
    let count = info.lines().find_map(|line| line.strip_prefix("errorstat_NOPERM:count="));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use hive_election::HexId;

    use super::*;

    #[test]
    fn a_redis_that_passed_is_tested_again_after_a_denial_or_an_hour() {
        let id = |digit: &str| HexId::parse(&digit.repeat(40)).expect("an id");
        let (run_id, checked_at) = (id("a"), Instant::now());
        let passed = RightsCheck { run_id, refused: Vec::new(), checked_at, noperm_count: 0 };
        let denied = parse_noperm_count(
            "# Errorstats\r\nerrorstat_ERR:count=1\r\nerrorstat_NOPERM:count=3\r\n",
        );
        assert!(passed.is_current(run_id, 0, checked_at + ACL_CHECK_INTERVAL / 2));
        assert!(!passed.is_current(run_id, 0, checked_at + ACL_CHECK_INTERVAL));
        assert!(
            passed.is_current(run_id, denied, checked_at),
            "clients may be denied all the time"
        );
        assert!(!passed.is_current(run_id, denied, checked_at + CREDENTIAL_CHECK_INTERVAL));
        assert!(!passed.is_current(id("b"), 0, checked_at), "Redis has restarted");
        assert!(
            !RightsCheck { refused: vec!["PSYNC"], ..passed }.is_current(run_id, 0, checked_at)
        );
    }
}
