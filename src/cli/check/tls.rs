//! The part of `check` that looks at TLS with Redis.

use std::time::SystemTime;

use hive_config::Config;
use hive_redis::RedisConfigValues;
use hive_redis::client::RedisAccess;
use hive_status::problem::{Code, Problem};

use super::finding::{Finding, FindingLevel};

/// Whether replicas dial their master over TLS.
pub(super) const TLS_REPLICATION: &str = "tls-replication";

/// A file could be read when the flags were parsed, and cannot now.
pub(super) fn unreadable_tls_finding(error: &anyhow::Error) -> Finding {
    Finding::bad(
        "tls.unreadable",
        error.to_string(),
        "redis-hive could not log in to Redis",
        "mount the files there and let this user read them",
    )
}

/// Checks how long the certificates of both sides are valid.
pub(super) fn check_certificates(access: &RedisAccess, config: &Config) -> Vec<Finding> {
    let now = SystemTime::now();
    let Some(validity) = access.local_certificate_status(now) else { return Vec::new() };
    let mut findings: Vec<Finding> = access
        .problems(now)
        .into_iter()
        .map(|problem| Finding::from_problem("tls.certificate", FindingLevel::Odd, &problem))
        .collect();
    if findings.is_empty() {
        let observed = format!("the certificate of {} is trusted and {validity}", config.redis);
        findings.push(Finding::ok("tls", observed));
    }
    findings
}

/// Checks that replication uses TLS if the nodes do, and only then.
pub(super) fn check_tls_replication(
    config: &Config,
    settings: &RedisConfigValues,
) -> Option<Finding> {
    let enabled = settings.get(TLS_REPLICATION).is_some_and(|value| value == "yes");
    match (config.redis_tls.is_some(), enabled) {
        (true, false) => {
            let problem = Problem::new(Code::MissingFlag, &[&format!("--{TLS_REPLICATION} yes")]);
            Some(Finding::from_problem("tls.replication", FindingLevel::Odd, &problem))
        }
        (false, true) => Some(Finding::bad(
            "tls.replication",
            format!("{TLS_REPLICATION} is on, and --redis-tls is not given"),
            "replicas connect to their master over TLS, on a port that redis-hive uses without TLS",
            "give --redis-tls and --redis-ca, and with --redis the tls-port",
        )),
        _ => None,
    }
}
