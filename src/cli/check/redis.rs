//! The part of `check` that asks the local Redis.

use std::net::IpAddr;
use std::time::Duration;

use hive_config::Config;
use hive_election::{RedisAddr, RedisRole, Version};
use hive_net::is_local_ip;
use hive_redis::client::{RedisAccess, RedisConnection, RedisReply};
use hive_redis::{
    CHECK_CLIENT_NAME, INSPECTED_SETTINGS, MARKER_CHANNEL, REQUIRED_SETTINGS, RedisConfigValues,
    RedisInfo, check_own_address, copy_problem, query_local_redis, read_settings, refused_copy,
    setting_warnings,
};
use hive_status::problem::{Code, Problem};
use tokio::time::timeout;

use super::finding::{Finding, FindingLevel};
use super::tls;

/// For connecting with everything that belongs to it, and for every question.
const REDIS_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Commands the user must be allowed to give, besides the commands of a replica.
const REQUIRED_COMMANDS: [&[&str]; 8] = [
    &["INFO"],
    &["REPLICAOF", "NO", "ONE"],
    &["CONFIG", "GET", "save"],
    &["CONFIG", "SET", "repl-backlog-ttl", "0"],
    &["CLIENT", "SETNAME", "x"],
    &["CLIENT", "LIST"],
    &["CLIENT", "PAUSE", "1", "WRITE"],
    &["CLIENT", "UNPAUSE"],
];

/// What `--sync-replicas` needs besides.
const MARKER_COMMANDS: [&[&str]; 2] =
    [&["SPUBLISH", MARKER_CHANNEL, "x"], &["SSUBSCRIBE", MARKER_CHANNEL]];

/// What `--sentinel-announce master` needs besides.
const ANNOUNCE_MASTER_COMMANDS: [&[&str]; 1] = [&["CLIENT", "KILL", "ID", "1"]];

/// Checks the local Redis. `own`: the address at which other nodes reach it.
pub(super) async fn check_redis(config: &Config, own_ip: Option<IpAddr>) -> Vec<Finding> {
    let access = match crate::node::redis_access(config) {
        Ok(access) => access,
        Err(error) => return vec![tls::unreadable_tls_finding(&error)],
    };
    let local = RedisAddr::new(config.redis.ip(), config.redis.port());
    let unusable = |problem: &Problem| {
        vec![Finding::from_problem(finding_id(problem.code), FindingLevel::Bad, problem)]
    };
    let (connection, info) =
        match query_local_redis(&access, local.into(), REDIS_CHECK_TIMEOUT).await {
            Ok(connected) => connected,
            Err(problem) => return unusable(&problem),
        };
    let mut findings = vec![describe_server(config, &info)];
    if connection.login().used_fallback_password() {
        let problem = Problem::new(Code::OldLoginUsed, &[&config.redis]);
        findings.push(Finding::from_problem("config.warning", FindingLevel::Odd, &problem));
    }
    findings.extend(tls::check_certificates(&access, config));
    findings.extend(check_reachability(config, &access, own_ip).await);
    let clients = query_with_timeout(&connection, &["CLIENT", "LIST"]).await;
    let has_sidecar =
        matches!(clients, RedisReply::Text(clients) if has_sidecar_connection(&clients));
    findings.push(check_boot_fence(config, &info, has_sidecar));
    match fetch_settings(&connection, &info).await {
        Ok(settings) => {
            findings.extend(check_settings(config, &settings));
            findings.extend(tls::check_tls_replication(config, &settings));
        }
        Err(error) => {
            let problem = Problem::new(Code::SettingUnknown, &[&"save", &error]);
            findings.push(Finding::from_problem("redis.config", FindingLevel::Bad, &problem));
        }
    }
    findings.extend(check_permissions(&connection, config, &info).await);
    findings
}

/// The id of the finding that a Redis cannot be used for this reason.
fn finding_id(code: Code) -> &'static str {
    match code {
        Code::RedisLogin => "redis.auth",
        Code::RedisAbsent => "redis.refused",
        Code::RedisHangs | Code::RedisUnreachable => "redis.silent",
        Code::RedisCloses => "redis.broken",
        Code::RedisFull => "redis.full",
        Code::RedisProtected => "redis.protected",
        Code::RedisBusy => "redis.busy",
        Code::RedisOld => "redis.old",
        Code::RedisCluster => "redis.cluster",
        Code::RedisTls => "tls.refused",
        _ => "redis.foreign",
    }
}

async fn query_with_timeout(connection: &RedisConnection, args: &[&str]) -> RedisReply {
    timeout(REDIS_CHECK_TIMEOUT, connection.query(args)).await.unwrap_or(RedisReply::Disconnected)
}

/// Which server it is.
fn describe_server(config: &Config, info: &RedisInfo) -> Finding {
    let product = if info.valkey { "Valkey" } else { "Redis" };
    let role = match info.replication.role {
        RedisRole::Master => "master",
        RedisRole::Replica => "replica",
    };
    let version = info.replication.version;
    Finding::ok("redis", format!("{product} {version} on {}, role {role}", config.redis))
}

/// Whether other nodes can use it. An address that this machine does not have is not tried.
async fn check_reachability(
    config: &Config,
    access: &RedisAccess,
    own_ip: Option<IpAddr>,
) -> Option<Finding> {
    let addr = RedisAddr::new(own_ip.filter(|ip| is_local_ip(*ip))?, config.redis.port());
    let local = RedisAddr::new(config.redis.ip(), config.redis.port());
    Some(match check_own_address(access, local.into(), addr).await {
        Ok(None) => Finding::ok("outside", format!("other nodes can connect to it at {addr}")),
        Ok(Some(warning)) => Finding::from_problem("outside.open", FindingLevel::Odd, &warning),
        Err(problem) => Finding::from_problem("outside.shut", FindingLevel::Bad, &problem),
    })
}

/// Whether a node has its connection to this Redis.
fn has_sidecar_connection(clients: &str) -> bool {
    let is_sidecar =
        |line: &str| line.contains(" name=redis-hive") && !line.contains(CHECK_CLIENT_NAME);
    clients.lines().any(is_sidecar)
}

/// Whether it was started with the boot fence. That can only be seen until a node has taken it over.
fn check_boot_fence(config: &Config, info: &RedisInfo, has_sidecar: bool) -> Finding {
    if info.replication.is_detached() {
        return Finding::ok("fence", "the boot fence is there: it is detached");
    }
    if has_sidecar {
        return Finding::ok(
            "fence",
            "a node uses it already; how it starts can only be seen right after a start",
        );
    }
    let problem = Problem::new(Code::NoBootFence, &[&config.redis]);
    Finding::from_problem("fence.missing", FindingLevel::Bad, &problem)
}

/// The rights that the user lacks, and the rights that could not be checked. This is the last use of `link`.
async fn check_permissions(
    connection: &RedisConnection,
    config: &Config,
    info: &RedisInfo,
) -> Vec<Finding> {
    let name = config.redis_username.as_deref();
    let denied = match name {
        Some(user) => denied_commands(connection, config, info, user).await,
        None => None,
    };
    let user = name.unwrap_or("default");
    let Some(replication_refusal) =
        timeout(REDIS_CHECK_TIMEOUT, refused_copy(connection)).await.ok().flatten()
    else {
        return vec![Finding::warn(
            "user.unchecked",
            format!("the rights of {user} were not checked: Redis did not answer"),
            "without the rights to replicate, no replica receives data",
            "run `redis-hive check` again",
        )];
    };
    let permission_problem = denied.as_ref().filter(|refused| !refused.is_empty()).map(|refused| {
        let reason = format!("{user} may not: {}", refused.join("; "));
        Problem::new(Code::RedisLogin, &[&config.redis, &reason])
    });
    let problems =
        permission_problem.into_iter().chain(copy_problem(&config.redis, &replication_refusal));
    let mut findings: Vec<Finding> = problems
        .map(|problem| Finding::from_problem("user.rights", FindingLevel::Bad, &problem))
        .collect();
    if findings.is_empty() && name.is_some() {
        let observed = match denied {
            Some(_) => format!("{user} has the rights that redis-hive needs"),
            None => format!(
                "{user} may replicate. Its other rights were not checked: that needs +acl|dryrun \
                 and Redis 7.0"
            ),
        };
        findings.push(Finding::ok("user", observed));
    }
    findings
}

/// The commands that `ACL DRYRUN` refuses to this user. `None`: the server is too old for that, or
/// the user may not ask.
async fn denied_commands(
    connection: &RedisConnection,
    config: &Config,
    info: &RedisInfo,
    user: &str,
) -> Option<Vec<String>> {
    if info.replication.version < (Version { major: 7, minor: 0, patch: 0 }) {
        return None;
    }
    let mut refused = Vec::new();
    let markers: &[&[&str]] = if config.sync_replicas > 0 { &MARKER_COMMANDS } else { &[] };
    let announce: &[&[&str]] =
        if config.announces_master() { &ANNOUNCE_MASTER_COMMANDS } else { &[] };
    for command in REQUIRED_COMMANDS.iter().chain(markers).chain(announce) {
        let args = [&["ACL", "DRYRUN", user], *command].concat();
        match query_with_timeout(connection, &args).await {
            RedisReply::Text(reply) if reply == "OK" => {}
            RedisReply::Text(_) => refused.push(command.join(" ")),
            _ => return None,
        }
    }
    Some(refused)
}

/// Reads all settings that matter.
async fn fetch_settings(
    connection: &RedisConnection,
    info: &RedisInfo,
) -> Result<RedisConfigValues, String> {
    let names = REQUIRED_SETTINGS.iter().map(|(name, _)| *name).chain(INSPECTED_SETTINGS);
    let names: Vec<&str> = names.chain(["maxclients", tls::TLS_REPLICATION]).collect();
    let result =
        timeout(REDIS_CHECK_TIMEOUT, read_settings(connection, info.replication.version, &names))
            .await;
    result.ok().flatten().unwrap_or_else(|| Err("there was no answer".to_owned()))
}

fn check_settings(config: &Config, settings: &RedisConfigValues) -> Vec<Finding> {
    let differs =
        |name: &str, expected: &str| settings.get(name).filter(|value| *value != expected);
    let to_warning = |name: &str, problem: &Problem| {
        Finding::from_problem(format!("setting.{name}"), FindingLevel::Odd, problem)
    };
    let missing =
        REQUIRED_SETTINGS.iter().filter(|(name, expected)| differs(name, expected).is_some());
    let mut findings: Vec<Finding> = missing
        .map(|(name, expected)| {
            to_warning(name, &Problem::new(Code::MissingFlag, &[&format!("--{name} {expected}")]))
        })
        .collect();
    let to_warning = |(name, problem): (_, Problem)| to_warning(name, &problem);
    findings.extend(
        setting_warnings(settings, config.timing.redis_timeout).into_iter().map(to_warning),
    );
    if findings.is_empty() {
        findings.push(Finding::ok("setting", "replication is set up as it should be"));
    }
    let number = |name: &str| settings.get(name).and_then(|value| value.parse::<u64>().ok());
    let clients = u64::try_from(config.max_clients).unwrap_or(u64::MAX);
    if let Some(max) = number("maxclients").filter(|max| *max < clients) {
        findings.push(Finding::warn(
            "setting.maxclients",
            format!("maxclients is {max}, and --max-clients {clients}"),
            "the master cannot take as many clients as the nodes would accept",
            "raise maxclients of Redis, or lower --max-clients",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_known_by_its_connection() {
        assert!(has_sidecar_connection("id=3 name=redis-hive-10.0.0.1:6390 age=1\n"));
        assert!(!has_sidecar_connection("id=3 name=redis-hive-check age=1\nid=4 name= age=1\n"));
    }

    #[test]
    fn the_documented_permissions_are_enough() {
        let document = include_str!("../../../docs/security.md");
        let rule = document.lines().find(|line| line.contains("ACL SETUSER hive on >PASSWORD"));
        let permissions: Vec<_> = rule.expect("the rule").split_whitespace().collect();
        for command in REQUIRED_COMMANDS.into_iter().chain(ANNOUNCE_MASTER_COMMANDS) {
            let has_subcommand = ["CONFIG", "CLIENT"].contains(&command[0]);
            let name = command[..if has_subcommand { 2 } else { 1 }].join("|");
            let permission = format!("+{}", name.to_lowercase());
            assert!(permissions.contains(&permission.as_str()), "{permission}");
        }
    }
}
