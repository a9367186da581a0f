//! The part of `check` that looks at TLS with Redis.

use std::time::SystemTime;

use hive_config::Config;
use hive_redis::Values;
use hive_redis::client::Access;
use hive_status::problem::{Code, Problem};

use super::finding::{Finding, Level};

/// Whether replicas dial their master over TLS.
pub(super) const REPLICATION: &str = "tls-replication";

/// A file could be read when the flags were parsed, and cannot now.
pub(super) fn unreadable(error: &anyhow::Error) -> Finding {
    Finding::bad(
        "tls.unreadable",
        error.to_string(),
        "redis-hive could not log in to Redis",
        "mount the files there and let this user read them",
    )
}

/// Checks how long the certificates of both sides are valid.
pub(super) fn certificates(access: &Access, config: &Config) -> Vec<Finding> {
    let now = SystemTime::now();
    let Some(standing) = access.local_certificate(now) else { return Vec::new() };
    let mut findings: Vec<Finding> = access
        .problems(now)
        .into_iter()
        .map(|problem| Finding::listed("tls.certificate", Level::Odd, &problem))
        .collect();
    if findings.is_empty() {
        let seen = format!("the certificate of {} is trusted and {standing}", config.redis);
        findings.push(Finding::good("tls", seen));
    }
    findings
}

/// Checks that replication uses TLS if the nodes do, and only then.
pub(super) fn replication(config: &Config, settings: &Values) -> Option<Finding> {
    let on = settings.get(REPLICATION).is_some_and(|value| value == "yes");
    match (config.redis_tls.is_some(), on) {
        (true, false) => {
            let problem = Problem::new(Code::MissingFlag, &[&format!("--{REPLICATION} yes")]);
            Some(Finding::listed("tls.replication", Level::Odd, &problem))
        }
        (false, true) => Some(Finding::bad(
            "tls.replication",
            format!("{REPLICATION} is on, and --redis-tls is not given"),
            "replicas connect to their master over TLS, on a port that redis-hive uses without TLS",
            "give --redis-tls and --redis-ca, and with --redis the tls-port",
        )),
        _ => None,
    }
}
