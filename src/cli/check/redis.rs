//! The part of `check` that asks the local Redis.

use std::net::IpAddr;
use std::time::Duration;

use hive_config::Config;
use hive_election::{RedisAddr, RedisRole, Version};
use hive_net::is_local;
use hive_redis::client::{Access, Answer, Link};
use hive_redis::{
    CHECK_NAME, Info, LIVE, MARKER_CHANNEL, READ, Values, ask_local, copy_problem, oddities,
    read_settings, refused_copy, usable_at,
};
use hive_status::problem::{Code, Problem};
use tokio::time::timeout;

use super::finding::{Finding, Level};
use super::tls;

/// For connecting with everything that belongs to it, and for every question.
const DEADLINE: Duration = Duration::from_secs(3);

/// Commands the user must be allowed to give, besides the commands of a replica.
const COMMANDS: [&[&str]; 8] = [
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
const MARKERS: [&[&str]; 2] = [&["SPUBLISH", MARKER_CHANNEL, "x"], &["SSUBSCRIBE", MARKER_CHANNEL]];

/// What `--sentinel-announce master` needs besides.
const DIRECT: [&[&str]; 1] = [&["CLIENT", "KILL", "ID", "1"]];

/// Checks the local Redis. `own`: the address at which other nodes reach it.
pub(super) async fn look(config: &Config, own: Option<IpAddr>) -> Vec<Finding> {
    let access = match crate::node::redis_access(config) {
        Ok(access) => access,
        Err(error) => return vec![tls::unreadable(&error)],
    };
    let local = RedisAddr::new(config.redis.ip(), config.redis.port());
    let unusable = |problem: &Problem| vec![Finding::listed(id(problem.code), Level::Bad, problem)];
    let (link, info) = match ask_local(&access, local.into(), DEADLINE).await {
        Ok(found) => found,
        Err(problem) => return unusable(&problem),
    };
    let mut findings = vec![identity(config, &info)];
    if link.used().is_older() {
        let problem = Problem::new(Code::OldLoginUsed, &[&config.redis]);
        findings.push(Finding::listed("config.warning", Level::Odd, &problem));
    }
    findings.extend(tls::certificates(&access, config));
    findings.extend(outside(config, &access, own).await);
    let clients = ask(&link, &["CLIENT", "LIST"]).await;
    let has_hive = matches!(clients, Answer::Text(clients) if has_hive(&clients));
    findings.push(fence(config, &info, has_hive));
    match settings(&link, &info).await {
        Ok(settings) => {
            findings.extend(judge_settings(config, &settings));
            findings.extend(tls::replication(config, &settings));
        }
        Err(error) => {
            let problem = Problem::new(Code::SettingUnknown, &[&"save", &error]);
            findings.push(Finding::listed("redis.config", Level::Bad, &problem));
        }
    }
    findings.extend(rights(&link, config, &info).await);
    findings
}

/// The id of the finding that a Redis cannot be used for this reason.
fn id(code: Code) -> &'static str {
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

async fn ask(link: &Link, words: &[&str]) -> Answer {
    timeout(DEADLINE, link.ask(words)).await.unwrap_or(Answer::Broken)
}

/// Which server it is.
fn identity(config: &Config, info: &Info) -> Finding {
    let product = if info.valkey { "Valkey" } else { "Redis" };
    let role = match info.passport.role {
        RedisRole::Master => "master",
        RedisRole::Replica => "replica",
    };
    let version = info.passport.version;
    Finding::good("redis", format!("{product} {version} on {}, role {role}", config.redis))
}

/// Whether other nodes can use it. An address that this machine does not have is not tried.
async fn outside(config: &Config, access: &Access, own: Option<IpAddr>) -> Option<Finding> {
    let at = RedisAddr::new(own.filter(|ip| is_local(*ip))?, config.redis.port());
    let local = RedisAddr::new(config.redis.ip(), config.redis.port());
    Some(match usable_at(access, local.into(), at).await {
        Ok(None) => Finding::good("outside", format!("other nodes can connect to it at {at}")),
        Ok(Some(open)) => Finding::listed("outside.open", Level::Odd, &open),
        Err(shut) => Finding::listed("outside.shut", Level::Bad, &shut),
    })
}

/// Whether a node has its connection to this Redis.
fn has_hive(clients: &str) -> bool {
    let ours = |line: &str| line.contains(" name=redis-hive") && !line.contains(CHECK_NAME);
    clients.lines().any(ours)
}

/// Whether it was started with the boot fence. That can only be seen until a node has taken it over.
fn fence(config: &Config, info: &Info, has_hive: bool) -> Finding {
    if info.passport.parked() {
        return Finding::good("fence", "the boot fence is there: it is detached");
    }
    if has_hive {
        return Finding::good(
            "fence",
            "a node uses it already; how it starts can only be seen right after a start",
        );
    }
    let problem = Problem::new(Code::NoBootFence, &[&config.redis]);
    Finding::listed("fence.missing", Level::Bad, &problem)
}

/// The rights that the user lacks, and the rights that could not be checked. This is the last use of `link`.
async fn rights(link: &Link, config: &Config, info: &Info) -> Vec<Finding> {
    let name = config.redis_username.as_deref();
    let others = match name {
        Some(user) => dry_run(link, config, info, user).await,
        None => None,
    };
    let user = name.unwrap_or("default");
    let Some(copy) = timeout(DEADLINE, refused_copy(link)).await.ok().flatten() else {
        return vec![Finding::odd(
            "user.unchecked",
            format!("the rights of {user} were not checked: Redis did not answer"),
            "without the rights to replicate, no replica receives data",
            "run `redis-hive check` again",
        )];
    };
    let lacking = others.as_ref().filter(|refused| !refused.is_empty()).map(|refused| {
        let why = format!("{user} may not: {}", refused.join("; "));
        Problem::new(Code::RedisLogin, &[&config.redis, &why])
    });
    let problems = lacking.into_iter().chain(copy_problem(&config.redis, &copy));
    let mut findings: Vec<Finding> =
        problems.map(|problem| Finding::listed("user.rights", Level::Bad, &problem)).collect();
    if findings.is_empty() && name.is_some() {
        let seen = match others {
            Some(_) => format!("{user} has the rights that redis-hive needs"),
            None => format!(
                "{user} may replicate. Its other rights were not checked: that needs +acl|dryrun \
                 and Redis 7.0"
            ),
        };
        findings.push(Finding::good("user", seen));
    }
    findings
}

/// The commands that `ACL DRYRUN` refuses to this user. `None`: the server is too old for that, or
/// the user may not ask.
async fn dry_run(link: &Link, config: &Config, info: &Info, user: &str) -> Option<Vec<String>> {
    if info.passport.version < (Version { major: 7, minor: 0, patch: 0 }) {
        return None;
    }
    let mut refused = Vec::new();
    let markers: &[&[&str]] = if config.sync_replicas > 0 { &MARKERS } else { &[] };
    let direct: &[&[&str]] = if config.announces_master() { &DIRECT } else { &[] };
    for command in COMMANDS.iter().chain(markers).chain(direct) {
        let words = [&["ACL", "DRYRUN", user], *command].concat();
        match ask(link, &words).await {
            Answer::Text(answer) if answer == "OK" => {}
            Answer::Text(_) => refused.push(command.join(" ")),
            _ => return None,
        }
    }
    Some(refused)
}

/// Reads all settings that matter.
async fn settings(link: &Link, info: &Info) -> Result<Values, String> {
    let names = LIVE.iter().map(|(name, _)| *name).chain(READ);
    let names: Vec<&str> = names.chain(["maxclients", tls::REPLICATION]).collect();
    let read = timeout(DEADLINE, read_settings(link, info.passport.version, &names)).await;
    read.ok().flatten().unwrap_or_else(|| Err("there was no answer".to_owned()))
}

fn judge_settings(config: &Config, settings: &Values) -> Vec<Finding> {
    let differs = |name: &str, wanted: &str| settings.get(name).filter(|value| *value != wanted);
    let odd = |name: &str, problem: &Problem| {
        Finding::listed(format!("setting.{name}"), Level::Odd, problem)
    };
    let missing = LIVE.iter().filter(|(name, wanted)| differs(name, wanted).is_some());
    let mut findings: Vec<Finding> = missing
        .map(|(name, wanted)| {
            odd(name, &Problem::new(Code::MissingFlag, &[&format!("--{name} {wanted}")]))
        })
        .collect();
    let odd = |(name, problem): (_, Problem)| odd(name, &problem);
    findings.extend(oddities(settings, config.timing.redis_timeout).into_iter().map(odd));
    if findings.is_empty() {
        findings.push(Finding::good("setting", "replication is set up as it should be"));
    }
    let number = |name: &str| settings.get(name).and_then(|value| value.parse::<u64>().ok());
    let clients = u64::try_from(config.max_clients).unwrap_or(u64::MAX);
    if let Some(max) = number("maxclients").filter(|max| *max < clients) {
        findings.push(Finding::odd(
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
        assert!(has_hive("id=3 name=redis-hive-10.0.0.1:6390 age=1\n"));
        assert!(!has_hive("id=3 name=redis-hive-check age=1\nid=4 name= age=1\n"));
    }

    #[test]
    fn the_documented_rights_are_enough() {
        let document = include_str!("../../../docs/security.md");
        let rule = document.lines().find(|line| line.contains("ACL SETUSER hive on >PASSWORD"));
        let rights: Vec<_> = rule.expect("the rule").split_whitespace().collect();
        for command in COMMANDS.into_iter().chain(DIRECT) {
            let container = ["CONFIG", "CLIENT"].contains(&command[0]);
            let name = command[..if container { 2 } else { 1 }].join("|");
            let right = format!("+{}", name.to_lowercase());
            assert!(rights.contains(&right.as_str()), "{right}");
        }
    }
}
