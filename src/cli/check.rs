//! `redis-hive check`: examines everything that `run` depends on (clock, DNS, address, quorum,
//! secret, ports, and the local Redis with its settings and permissions), and says how to fix what
//! is wrong.
//!
//! Each check yields a `Finding`. The ids of findings are listed in docs/reference/json.md.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_config::{Checked, Config, choose_advertised_ip};
use hive_discovery::{DnsSearch, LookupOutcome, ResolvConf, ServiceState};
use hive_election::{RedisAddr, RedisRole, Version};
use hive_net::is_local_ip;
use hive_redis::client::{RedisAccess, RedisConnection, RedisReply};
use hive_redis::{
    AOF_SETTINGS, CHECK_CLIENT_NAME, FENCE_RIGHTS, MARKER_CHANNEL, REQUIRED_SETTINGS,
    RedisConfigValues, RedisInfo, VolumeReport, check_own_address, examine_volume,
    inspected_settings, may_manage_stream_users, query_local_redis, read_settings,
    refused_replication_commands, replay_problem, replication_rights_problem, setting_warnings,
};
use hive_secrets::Secret;
use hive_status::problem::{Code, Problem};
use hive_status::{Status, format_timestamp};
use secrecy::ExposeSecret;
use serde::Serialize;
use tokio::time::timeout;

use super::config_inputs::check_writable;
use super::error::{CommandError, EXIT_FAILED};
use super::node_api;
use super::terminal::{
    DEFAULT_WIDTH, TextStyle, sanitize, use_colours, wrap_with_label, write_stdout,
};
use crate::node;

/// 2024-01-01 in Unix milliseconds: a clock that shows an earlier time was never set.
const MIN_CLOCK_MS: u64 = 1_704_067_200_000;
/// 2100-01-01 in Unix milliseconds: a clock that shows a later time is wrong too.
const MAX_CLOCK_MS: u64 = 4_102_444_800_000;
/// A secret with fewer characters was probably chosen by a person and can be guessed. 32 characters
/// of base64 are 192 bits.
const RECOMMENDED_SECRET_LEN: usize = 32;
/// The permission to read for all users.
const WORLD_READABLE: u32 = 0o004;
const SECRET_ADVICE: &str = "put the line that `openssl rand -base64 32` prints into a file, the same for all \
                    hives, and give --secret-file";
/// The timeout for connecting to Redis, including TLS and login, and for each command.
const REDIS_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The commands that the sidecar's ACL user must be allowed to run, besides those for replication.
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

/// The additional commands that `--sync-replicas` needs.
const MARKER_COMMANDS: [&[&str]; 2] =
    [&["SPUBLISH", MARKER_CHANNEL, "x"], &["SSUBSCRIBE", MARKER_CHANNEL]];
/// The additional commands that `--sentinel-announce master` needs.
const ANNOUNCE_MASTER_COMMANDS: [&[&str]; 1] = [&["CLIENT", "KILL", "ID", "1"]];
/// The setting of Redis that makes a replica connect to its master over TLS.
const TLS_REPLICATION: &str = "tls-replication";
/// The column at which the text of a finding begins, after its level and subject.
const FINDING_INDENT: usize = 15;

/// Checks everything and prints the findings. Fails if one of them has to be fixed.
pub(super) async fn run(checked: Checked, json: bool) -> Result<(), CommandError> {
    print_findings(&run_checks(checked).await, json)
}

/// Prints the warnings about the settings of a node of Redis Cluster, and the results of its checks.
pub(super) fn print_cluster_findings(
    warnings: Vec<String>,
    results: Vec<hive_cluster::check::Finding>,
    json: bool,
) -> Result<(), CommandError> {
    let results = results.into_iter().map(|(id, result)| match result {
        Ok(text) => Finding::ok(id, sanitize(&text)),
        Err(text) => Finding::bad(id, sanitize(&text), "", ""),
    });
    print_findings(
        &warnings.into_iter().map(config_warning).chain(results).collect::<Vec<_>>(),
        json,
    )
}

fn config_warning(text: String) -> Finding {
    Finding::warn("config.warning", text, "it may not be what you meant", "see the flag's --help")
}

fn print_findings(findings: &[Finding], json: bool) -> Result<(), CommandError> {
    let text = match json {
        true => findings_to_json(findings),
        false => findings_to_text(findings, use_colours(&std::io::stdout())),
    };
    write_stdout(text);
    let has_errors = findings.iter().any(|finding| finding.level == FindingLevel::Bad);
    // The error has no message, because the findings are already printed.
    if has_errors { Err((EXIT_FAILED, String::new())) } else { Ok(()) }
}

async fn run_checks(checked: Checked) -> Vec<Finding> {
    let Checked { config, warnings } = checked;
    let mut findings = vec![Finding::ok("config", "the settings are valid")];
    findings.extend(warnings.into_iter().map(config_warning));
    findings.push(check_clock(SystemTime::now()));
    let (dns_findings, listed) = check_dns(&config).await;
    findings.extend(dns_findings);
    findings.push(check_address(&config, &listed));
    findings.extend(check_peer_ports(&config));
    findings.extend(check_quorum(&config, &listed));
    findings.extend(check_secret(&config));
    if config.witness {
        findings.push(Finding::ok("redis.none", "none: a witness"));
    } else {
        findings.extend(check_redis(&config, advertised_address(&config, &listed)).await);
    }
    findings.extend(check_peer_logins(&config).await);
    findings.extend(check_backup_dirs(&config));
    findings.extend(check_ports(&config).await);

    findings
}

/// The result of one check. Programs read the JSON, so field names and ids must not change.
#[derive(Clone, Debug, Serialize)]
struct Finding {
    /// The subject, such as `dns`. For a fault, a dot and the kind of fault follow: `dns.failed`.
    id: Cow<'static, str>,
    level: FindingLevel,
    /// What the check found.
    seen: String,
    /// Why the fault matters; empty if nothing is wrong.
    why: String,
    /// How to fix the fault; empty if nothing is wrong.
    mend: String,
}

impl Finding {
    fn ok(id: &'static str, observed: impl Into<String>) -> Finding {
        let (id, observed) = (id.into(), observed.into());
        Finding {
            id,
            level: FindingLevel::Ok,
            seen: observed,
            why: String::new(),
            mend: String::new(),
        }
    }

    fn warn(
        id: impl Into<Cow<'static, str>>,
        observed: impl Into<String>,
        reason: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        let (observed, reason, fix) = (observed.into(), reason.into(), fix.into());
        Finding { id: id.into(), level: FindingLevel::Warn, seen: observed, why: reason, mend: fix }
    }

    fn bad(
        id: impl Into<Cow<'static, str>>,
        observed: impl Into<String>,
        reason: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        Finding { level: FindingLevel::Bad, ..Finding::warn(id, observed, reason, fix) }
    }

    /// A finding for a problem that `status` reports too, with the same explanation and advice.
    fn from_problem(
        config: &Config,
        id: impl Into<Cow<'static, str>>,
        level: FindingLevel,
        problem: &Problem,
    ) -> Finding {
        let it = crate::node::installation(config, config.advertise).explain(problem);
        Finding { level, ..Finding::warn(id, it.text, it.means, it.advice) }
    }

    /// The first word of the id.
    fn subject(&self) -> &str {
        self.id.split('.').next().unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum FindingLevel {
    Ok,
    /// The node works, but this may cause a problem later.
    Warn,
    /// The node does not work until this is fixed.
    Bad,
}

/// Formats all findings for people, followed by the numbers of errors and warnings.
fn findings_to_text(findings: &[Finding], colours: bool) -> String {
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let (bad, warnings) = (count(FindingLevel::Bad), count(FindingLevel::Warn));
    let body: String = findings.iter().map(|finding| format_finding(finding, colours)).collect();
    let hint = match (bad, warnings) {
        (0, 0) => "; next: once the nodes run, look at `redis-hive status`",
        _ => "; each says how",
    };
    format!("{body}\n{bad} to fix, {warnings} to think about{hint}\n")
}

fn findings_to_json(findings: &[Finding]) -> String {
    // Serializing strings cannot fail.
    serde_json::to_string_pretty(findings).unwrap_or_default() + "\n"
}

fn format_finding(finding: &Finding, colours: bool) -> String {
    let (tag, style) = match finding.level {
        FindingLevel::Ok => ("ok", TextStyle::Good),
        FindingLevel::Warn => ("warn", TextStyle::Warning),
        FindingLevel::Bad => ("BAD", TextStyle::Bad),
    };
    let tag = style.paint(&format!("{tag:5}"), colours);
    let parts = [("", &finding.seen), ("why:  ", &finding.why), ("fix:  ", &finding.mend)];
    let parts = parts.into_iter().filter(|(_, part)| !part.is_empty());
    let lines = parts.flat_map(|(label, part)| {
        wrap_with_label(label, label.len(), part, DEFAULT_WIDTH - FINDING_INDENT)
    });
    let lines = lines.collect::<Vec<_>>().join(&format!("\n{:FINDING_INDENT$}", ""));
    format!("{tag} {:8} {lines}\n", finding.subject())
}

/// Warns only about a clock that is obviously wrong. `status` compares the clocks of the nodes.
fn check_clock(now: SystemTime) -> Finding {
    let ms = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis();
    let ms = u64::try_from(ms).unwrap_or(u64::MAX);
    let observed = format!("the clock says {}", format_timestamp(ms));
    if (MIN_CLOCK_MS..MAX_CLOCK_MS).contains(&ms) {
        return Finding::ok("clock", observed);
    }
    Finding::warn(
        "clock.unset",
        format!("{observed}, which cannot be"),
        "if two Redis servers hold unrelated data, the clocks help decide which data is kept. They \
         also decide which backup is the newest, and break ties in elections",
        "set the node's clock (NTP)",
    )
}

/// Resolves the services. Also returns the addresses of all nodes, from DNS and from `--peer`.
async fn check_dns(config: &Config) -> (Vec<Finding>, Vec<IpAddr>) {
    let mut listed: Vec<IpAddr> = config.peers.iter().map(|peer| peer.ip).collect();
    if config.services.is_empty() {
        let observed = format!("not needed: {} fixed peers", listed.len());
        return (vec![Finding::ok("dns", observed)], listed);
    }
    let settings = node::discovery_settings(config, DnsSearch::system(), config.advertise);
    let states = hive_discovery::resolve_once(&settings).await;
    let mut findings = Vec::new();
    if settings.nameservers.is_empty() {
        let has_addresses = |state: &ServiceState| !state.addresses.is_empty();
        findings.extend(check_resolv_conf(&ResolvConf::system(), states.iter().any(has_addresses)));
    }
    for state in states {
        let service = &state.service;
        let name = hive_discovery::absolute_name(service, &settings.search);
        let name = state.resolved_name.as_ref().unwrap_or(&name);
        let addresses: Vec<String> = state.addresses.iter().map(IpAddr::to_string).collect();
        let addresses = addresses.join(", ");
        listed.extend(&state.addresses);
        let count = state.addresses.len();
        findings.push(match state.outcome {
            Some(LookupOutcome::Complete) => match state.family_failure {
                None => Finding::ok("dns", format!("{name} lists {count} addresses: {addresses}")),
                Some(reason) => Finding::warn(
                    "dns.partly",
                    format!(
                        "{name} lists {count} addresses ({addresses}); to one of A and AAAA: {}",
                        reason.describe()
                    ),
                    "redis-hive needs only one of them, but other programs in this pod may wait seconds for \
                     every name",
                    "let the DNS server answer both, if only with nothing; or set `options no-aaaa` in \
                     resolv.conf",
                ),
            },
            Some(LookupOutcome::Partial(reason)) => Finding::warn(
                "dns.partly",
                format!("{name} lists {count} addresses, but {}", reason.describe()),
                "an empty node waits before it starts the hive, and known addresses stay in use",
                "give a Service that lists the pods of this hive only",
            ),
            Some(LookupOutcome::Failed(reason)) => Finding::bad(
                "dns.failed",
                format!("--service {service} ({name}): {}", reason.describe()),
                "peers are found by this name only",
                "check the name and the namespace; the Service must be headless (clusterIP: None), \
                 have publishNotReadyAddresses: true and a selector that matches the pods",
            ),
            None => continue,
        });
    }
    (findings, listed)
}

/// Reports the invalid parts of `resolv.conf`. A file that names no server is reported only if DNS
/// gave no answers (`has_answers`), because a server on this machine is asked in that case.
fn check_resolv_conf(conf: &ResolvConf, has_answers: bool) -> Vec<Finding> {
    let skipped = conf.warnings.iter().map(|warning| {
        Finding::warn(
            "dns.skipped",
            warning.clone(),
            "this part of the file is skipped",
            "correct it, or the dnsConfig of the pod",
        )
    });
    let no_server = (conf.no_server && !has_answers).then(|| {
        Finding::bad(
            "dns.resolver",
            "/etc/resolv.conf names no DNS server, and none on this machine (127.0.0.1) knows the name",
            "without DNS no peer is found, and an empty node never becomes the master",
            "give the container an /etc/resolv.conf, or use --peer",
        )
    });
    skipped.chain(no_server).collect()
}

fn advertised_address(config: &Config, listed: &[IpAddr]) -> Option<IpAddr> {
    config.advertise.or_else(|| choose_advertised_ip(listed))
}

/// Checks the address at which other nodes would reach this one.
fn check_address(config: &Config, listed: &[IpAddr]) -> Finding {
    let Some(ip) = advertised_address(config, listed) else {
        return Finding::bad(
            "address.none",
            "this machine has no address to advertise",
            "peers connect to this address, and it decides between equal nodes",
            "give --advertise IP, or set POD_IP from the downward API",
        );
    };
    let has_remote_peers = listed.iter().any(|other| !other.is_loopback());
    if ip.is_loopback() && has_remote_peers {
        return Finding::bad(
            "address.loopback",
            format!("{ip} would be advertised"),
            "other machines cannot connect to a loopback address",
            "give --advertise IP, or set POD_IP from the downward API",
        );
    }
    Finding::ok("address", format!("peers would know this node as {ip}"))
}

/// Finds a `--peer` with a port that this node uses for something else than its peers.
fn check_peer_ports(config: &Config) -> impl Iterator<Item = Finding> {
    let mut others = config.ports();
    others.push(("--redis", config.redis.port()));
    others.retain(|(_, port)| *port != config.peer_port);
    config.peers.iter().filter_map(move |peer| {
        let (flag, _) = others.iter().find(|(_, port)| *port == peer.port)?;
        Some(Finding::bad(
            "address.peer",
            format!("--peer {peer} has the port of {flag}"),
            "nodes reach each other only at their --peer-port",
            format!(
                "leave out the port, or give the --peer-port of that node ({})",
                config.peer_port
            ),
        ))
    })
}

/// Checks that `--quorum` is more than half of the listed nodes, and not more than all of them. A
/// quorum that is too high is only a warning, because more nodes may be started.
fn check_quorum(config: &Config, listed: &[IpAddr]) -> Option<Finding> {
    let quorum = config.quorum;
    if quorum == 1 {
        return None;
    }
    let members = config.members.len();
    if members > 0 {
        let observed = format!("--quorum {quorum} of {members} --members");
        let tolerated = members.saturating_sub(quorum as usize);
        return Some(Finding::ok("quorum", format!("{observed}: {tolerated} of them may be lost")));
    }
    let own_ip = advertised_address(config, listed);
    let nodes: BTreeSet<IpAddr> = listed.iter().copied().chain(own_ip).collect();
    // Count `--peer` by address and port, because several nodes may share one machine.
    let static_peers: BTreeSet<_> = config.peers.iter().map(|peer| (peer.ip, peer.port)).collect();
    let nodes = nodes.len().max(static_peers.len());
    let half = nodes / 2;
    let observed = format!("--quorum {quorum}, and {nodes} nodes are listed with this one");
    if quorum as usize <= half {
        return Some(Finding::bad(
            "quorum.half",
            observed,
            "both sides of a partition could reach this number, so no node would lead",
            format!("give --quorum {}, more than half of all nodes", half + 1),
        ));
    }
    if quorum as usize > nodes {
        return Some(Finding::warn(
            "quorum.unreachable",
            observed,
            "no node leads until this many nodes run",
            format!("start more nodes, or give --quorum {}", half + 1),
        ));
    }
    Some(Finding::ok(
        "quorum",
        format!("{observed}: {} of them may be lost", nodes - quorum as usize),
    ))
}

/// Checks `--backup-dir` and `--restore-from`. `run` starts although they cannot be used, because a
/// file server may return later.
fn check_backup_dirs(config: &Config) -> Vec<Finding> {
    let backup = config.backup.as_ref().map(|backup| match check_writable(&backup.dir) {
        Ok(()) => Finding::ok("backup", format!("{} is writable", backup.dir.display())),
        Err(reason) => Finding::bad(
            "backup.unwritable",
            format!("--backup-dir: {reason}"),
            "this node writes no backups",
            "mount the directory, and let the user of the sidecar write there (`fsGroup` in Kubernetes)",
        ),
    });
    let unreadable = config.restore_from.iter().filter_map(|path| {
        let error = std::fs::File::open(path).err()?;
        Some(Finding::bad(
            "backup.unreadable",
            format!("--restore-from: cannot read {}: {error}", path.display()),
            "an empty hive cannot begin with the backups there",
            "mount it, and let the user of the sidecar read it",
        ))
    });
    backup.into_iter().chain(unreadable).filter(|_| !config.witness).collect()
}

/// Checks that the peer port is protected by a secret that is long enough and not readable by every
/// user.
fn check_secret(config: &Config) -> Vec<Finding> {
    let source = &config.secrets;
    let Some(first) = source.secrets.first() else {
        return vec![check_missing_secret(config)];
    };
    let mut findings = Vec::new();
    if source.secrets.all().iter().any(is_short_secret) {
        findings.push(Finding::warn(
            "secret.short",
            format!("a secret is shorter than {RECOMMENDED_SECRET_LEN} characters"),
            "anyone who records network traffic can test guesses unnoticed",
            SECRET_ADVICE,
        ));
    }
    let metadata = source.file.as_ref().and_then(|file| std::fs::metadata(file).ok());
    if metadata.is_some_and(|meta| meta.mode() & WORLD_READABLE != 0) {
        findings.push(Finding::warn(
            "secret.readable",
            "the file of --secret-file can be read by every user",
            "every process with the secret can become the leader",
            "give it mode 0440 (defaultMode of the volume) and a group of this user's (fsGroup)",
        ));
    }
    if findings.is_empty() {
        let count = source.secrets.all().len();
        let suffix = if count == 1 { "" } else { ", others are accepted" };
        let len = first.text().expose_secret().len();
        let observed = format!("peers prove a secret of {len} characters{suffix}");
        findings.push(Finding::ok("secret", observed));
    }
    findings
}

fn check_missing_secret(config: &Config) -> Finding {
    if !config.is_open() {
        return Finding::ok("secret", "none, and only this machine reaches the peer port");
    }
    let problem = Problem::new(Code::NoSecret, &[&"this node"]);
    Finding::from_problem(config, "secret.none", FindingLevel::Warn, &problem)
}

fn is_short_secret(secret: &Secret) -> bool {
    secret.text().expose_secret().len() < RECOMMENDED_SECRET_LEN
}

/// Checks that the node's ports are free. Ports in use are no fault if a node already runs here, as
/// when `check` runs in the sidecar's container.
async fn check_ports(config: &Config) -> Vec<Finding> {
    let in_use: Vec<(&str, u16, std::io::Error)> = config
        .ports()
        .into_iter()
        .filter_map(|(flag, port)| {
            Some((flag, port, hive_net::open_listener(config.bind, port, 1).err()?))
        })
        .collect();
    if in_use.is_empty() {
        return vec![Finding::ok("ports", "all ports are free")];
    }
    if let Some(status) = local_node_status(config).await {
        let observed =
            format!("a node runs here already ({}, {})", status.name, status.role.as_str());
        return vec![Finding::ok("ports", observed)];
    }
    let to_finding = |(flag, port, error): (&str, u16, std::io::Error)| {
        Finding::bad(
            "ports.taken",
            format!("{flag} {port} on {}: {error}", config.bind),
            "the node could not start",
            format!("stop what listens there, or give another {flag} or --bind"),
        )
    };
    in_use.into_iter().map(to_finding).collect()
}

/// Asks the node that runs here whether the servers of its peers accept its login. This command
/// does not try that itself, because it cannot tell which addresses may get the password.
async fn check_peer_logins(config: &Config) -> Option<Finding> {
    let mut problems = local_node_status(config).await?.diagnosis.into_iter();
    let problem = problems.find(|it| it.code == Code::PeerLogin.entry().id)?;
    Some(Finding::bad("peers.auth", problem.text, problem.means, problem.advice))
}

/// The status of the node that already listens on the configured HTTP port, if there is one.
async fn local_node_status(config: &Config) -> Option<Status> {
    let ip = if config.bind.is_unspecified() { IpAddr::from([127, 0, 0, 1]) } else { config.bind };
    let addr = SocketAddr::new(ip, config.http_port).to_string();
    node_api::fetch_status(&addr).await
}

/// Checks the local Redis. `own_ip` is the address at which other nodes reach this node.
async fn check_redis(config: &Config, own_ip: Option<IpAddr>) -> Vec<Finding> {
    let access = match node::redis_access(config) {
        Ok(access) => access,
        Err(error) => return vec![unreadable_tls_finding(&error)],
    };
    let local = RedisAddr::new(config.redis.ip(), config.redis.port());
    let unusable = |problem: &Problem| {
        vec![Finding::from_problem(config, finding_id(problem.code), FindingLevel::Bad, problem)]
    };
    let (connection, info) =
        match query_local_redis(&access, local.into(), REDIS_CHECK_TIMEOUT).await {
            Ok(connected) => connected,
            Err(problem) => return unusable(&problem),
        };
    let mut findings = vec![describe_server(config, &info)];
    if connection.login().used_fallback_password() {
        let problem = Problem::new(Code::OldLoginUsed, &[&config.redis]);
        findings.push(Finding::from_problem(
            config,
            "config.warning",
            FindingLevel::Warn,
            &problem,
        ));
    }
    findings.extend(check_certificates(&access, config));
    findings.extend(check_reachability(config, &access, own_ip).await);
    let clients = query_with_timeout(&connection, &["CLIENT", "LIST"]).await;
    let has_sidecar =
        matches!(clients, RedisReply::Text(clients) if has_sidecar_connection(&clients));
    findings.push(check_boot_fence(config, &info, has_sidecar));
    match fetch_settings(&connection, config, &info).await {
        Ok(mut settings) => {
            if let Some(dir) = &config.data_dir {
                findings.extend(check_volume(config, dir, &settings));
                settings.remove("appendonly");
            }
            findings.extend(check_settings(config, &settings));
            findings.extend(check_tls_replication(config, &settings));
        }
        Err(error) => {
            let problem = Problem::new(Code::SettingUnknown, &[&"save", &error]);
            findings.push(Finding::from_problem(
                config,
                "redis.config",
                FindingLevel::Bad,
                &problem,
            ));
        }
    }
    if let Some(dir) = &config.data_dir
        && let Ok(Some(problem)) =
            timeout(REDIS_CHECK_TIMEOUT, replay_problem(dir, &connection, &info)).await
    {
        findings.push(Finding::from_problem(config, "volume.replay", FindingLevel::Bad, &problem));
    }
    findings.extend(check_permissions(&connection, config, &info).await);
    findings
}

/// The finding id for a problem that makes Redis unusable.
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

/// Reports the product, version and role of the server.
fn describe_server(config: &Config, info: &RedisInfo) -> Finding {
    let product = if info.valkey { "Valkey" } else { "Redis" };
    let role = match info.replication.role {
        RedisRole::Master => "master",
        RedisRole::Replica => "replica",
    };
    let version = info.replication.version;
    Finding::ok("redis", format!("{product} {version} on {}, role {role}", config.redis))
}

/// The finding for a TLS file that was readable when the flags were parsed, but no longer is.
fn unreadable_tls_finding(error: &anyhow::Error) -> Finding {
    Finding::bad(
        "tls.unreadable",
        error.to_string(),
        "redis-hive could not log in to Redis",
        "mount the files there and let this user read them",
    )
}

/// Checks that the certificates of Redis and of the sidecar do not expire soon.
fn check_certificates(access: &RedisAccess, config: &Config) -> Vec<Finding> {
    let now = SystemTime::now();
    let Some(validity) = access.local_certificate_status(now) else { return Vec::new() };
    let mut findings: Vec<Finding> = access
        .problems(now)
        .into_iter()
        .map(|problem| {
            Finding::from_problem(config, "tls.certificate", FindingLevel::Warn, &problem)
        })
        .collect();
    findings.extend(access.ca_lacks_root().then(|| {
        Finding::warn(
            "tls.certificate",
            "--redis-ca has no root for one of its certificates",
            "with the same file as its tls-ca-cert-file, a replica does not trust its master",
            "add the root CA to that file",
        )
    }));
    if findings.is_empty() {
        let observed = format!("the certificate of {} is trusted and {validity}", config.redis);
        findings.push(Finding::ok("tls", observed));
    }
    findings
}

/// Checks that Redis accepts connections at the advertised address, as replicas need. The check is
/// skipped if this machine does not have that address.
async fn check_reachability(
    config: &Config,
    access: &RedisAccess,
    own_ip: Option<IpAddr>,
) -> Option<Finding> {
    let addr = RedisAddr::new(own_ip.filter(|ip| is_local_ip(*ip))?, config.redis.port());
    let local = RedisAddr::new(config.redis.ip(), config.redis.port());
    Some(match check_own_address(access, local.into(), addr).await {
        Ok(None) => Finding::ok("outside", format!("other nodes can connect to it at {addr}")),
        Ok(Some(warning)) => {
            Finding::from_problem(config, "outside.open", FindingLevel::Warn, &warning)
        }
        Err(problem) => Finding::from_problem(config, "outside.shut", FindingLevel::Bad, &problem),
    })
}

/// Whether the output of `CLIENT LIST` has a connection of a sidecar, other than that of this
/// check.
fn has_sidecar_connection(clients: &str) -> bool {
    let is_sidecar =
        |line: &str| line.contains(" name=redis-hive") && !line.contains(CHECK_CLIENT_NAME);
    clients.lines().any(is_sidecar)
}

/// Checks that Redis was started with the boot fence: as a detached replica, so that an empty Redis
/// never starts as a master. Once a sidecar has reconfigured the Redis, this can no longer be seen.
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
    Finding::from_problem(config, "fence.missing", FindingLevel::Bad, &problem)
}

/// Reads the settings of Redis that [`check_settings`] and [`check_tls_replication`] examine.
async fn fetch_settings(
    connection: &RedisConnection,
    config: &Config,
    info: &RedisInfo,
) -> Result<RedisConfigValues, String> {
    let has_volume = config.data_dir.is_some();
    let names =
        REQUIRED_SETTINGS.iter().map(|(name, _)| *name).chain(inspected_settings(has_volume));
    let names = names.chain(AOF_SETTINGS.into_iter().filter(|_| has_volume));
    let names: Vec<&str> = names.chain(["maxclients", TLS_REPLICATION]).collect();
    let result =
        timeout(REDIS_CHECK_TIMEOUT, read_settings(connection, info.replication.version, &names))
            .await;
    result.ok().flatten().unwrap_or_else(|| Err("there was no answer".to_owned()))
}

fn check_settings(config: &Config, settings: &RedisConfigValues) -> Vec<Finding> {
    let differs =
        |name: &str, expected: &str| settings.get(name).filter(|value| *value != expected);
    let to_warning = |name: &str, problem: &Problem| {
        Finding::from_problem(config, format!("setting.{name}"), FindingLevel::Warn, problem)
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

/// Checks that `--data-dir` has the AOF of this Redis, and room for its record and its rewrites.
fn check_volume(config: &Config, dir: &Path, settings: &RedisConfigValues) -> Vec<Finding> {
    let report = check_writable(dir).and_then(|()| examine_volume(dir, settings));
    let VolumeReport { status, record } = match report {
        Ok(report) => report,
        Err(reason) => {
            return vec![Finding::bad(
                "volume.unusable",
                reason,
                "the node cannot record how recent its data is, so it does not use this Redis",
                "mount the volume of Redis at --data-dir, and run the sidecar as the user of Redis",
            )];
        }
    };
    let [aof, free] = [status.aof_bytes, status.free_bytes].map(|bytes| bytes.div_ceil(1_000_000));
    let space = format!("{} has an AOF of {aof} MB, and {free} MB free", dir.display());
    let mut findings = vec![match record {
        Ok(Some(record)) => {
            let (epoch, offset) = (record.position.epoch, record.position.offset);
            Finding::ok("volume", format!("{space}; recorded: epoch {epoch}, offset {offset}"))
        }
        Ok(None) => Finding::ok("volume", format!("{space}; nothing is recorded yet")),
        Err(reason) => Finding::warn(
            "volume.void",
            format!("the record does not describe the AOF: {reason}"),
            "after a total outage, any disk with a record ranks before this one",
            "find out what has changed the files; a running node records again by itself",
        ),
    }];
    findings.extend(status.is_full().then(|| {
        Finding::warn(
            "volume.full",
            space,
            "a full sync or a rewrite of the AOF may fail, and a full disk stops Redis",
            "enlarge the volume to eight times maxmemory",
        )
    }));
    findings.extend((config.sync_replicas > 0 && !status.fsync_always).then(|| {
        Finding::warn(
            "volume.fsync",
            "--sync-replicas is given, and Redis does not have `appendfsync always`",
            "a power cut of all nodes can lose the acknowledged writes of two seconds",
            "set `appendfsync always` if no write may be lost",
        )
    }));
    findings
}

/// Checks that Redis replicates over TLS exactly if `--redis-tls` is set: replicas connect to the
/// same port as the sidecars.
fn check_tls_replication(config: &Config, settings: &RedisConfigValues) -> Option<Finding> {
    let enabled = settings.get(TLS_REPLICATION).is_some_and(|value| value == "yes");
    match (config.redis_tls.is_some(), enabled) {
        (true, false) => {
            let problem = Problem::new(Code::MissingFlag, &[&format!("--{TLS_REPLICATION} yes")]);
            Some(Finding::from_problem(config, "tls.replication", FindingLevel::Warn, &problem))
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

/// Reports the permissions that the ACL user lacks, or that could not be checked. Call this last:
/// the test of the replication commands leaves `connection` unusable.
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
    let has_fence = timeout(REDIS_CHECK_TIMEOUT, may_manage_stream_users(connection)).await;
    let Some(replication_refusal) =
        timeout(REDIS_CHECK_TIMEOUT, refused_replication_commands(connection)).await.ok().flatten()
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
    let problems = permission_problem
        .into_iter()
        .chain(replication_rights_problem(&config.redis, &replication_refusal));
    let mut findings: Vec<Finding> = problems
        .map(|problem| Finding::from_problem(config, "user.rights", FindingLevel::Bad, &problem))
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
    if has_fence == Ok(Some(false)) {
        findings.push(Finding::warn(
            "user.fence",
            format!(
                "the hive runs without the replication fence, because {user} may not manage ACL \
                 users"
            ),
            "while its sidecar is down, a replica can copy any Redis that gets its master's address",
            format!("give {user} these rights on every server: {FENCE_RIGHTS}"),
        ));
    }
    findings
}

/// The required commands that `ACL DRYRUN` denies to this user. `None` if the server is older than
/// 7.0, or the user may not run `ACL DRYRUN`.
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;
    use std::sync::Arc;

    use hive_config::Outside;
    use hive_election::Member;
    use hive_secrets::{SecretSource, Secrets};

    use super::*;

    #[test]
    fn a_quorum_must_be_more_than_half_and_reachable() {
        let config_for = |n: u32| {
            let line = format!(
                "redis-hive check --peer=10.0.0.2,10.0.0.3 --advertise=10.0.0.1 --quorum={n}"
            );
            let (cli, outside) = crate::cli::args::parse(line.split(' ')).expect("a command line");
            let crate::cli::args::Command::Check(args) = cli.command else { unreachable!() };
            Config::from_flags(&args.flags, &outside).expect("settings").config
        };
        let level_for = |n, listed: &[&str]| {
            let listed: Vec<IpAddr> = listed.iter().map(|ip| ip.parse().expect("an IP")).collect();
            check_quorum(&config_for(n), &listed).map(|finding| finding.level)
        };
        let two = ["10.0.0.2", "10.0.0.3"];
        assert_eq!(level_for(1, &two), None);
        assert_eq!(level_for(2, &two), Some(FindingLevel::Ok));
        assert_eq!(level_for(3, &two), Some(FindingLevel::Ok));
        assert_eq!(level_for(4, &two), Some(FindingLevel::Warn));
        let four = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
        assert_eq!(level_for(2, &four), Some(FindingLevel::Bad));
        let members = ["a", "b", "c"].map(|name| Member { name: name.to_owned(), witness: false });
        let config = Config { members: members.into(), ..config_for(2) };
        let finding = check_quorum(&config, &four.map(|ip| ip.parse().expect("an IP")));
        assert_eq!(
            finding.map(|finding| finding.level),
            Some(FindingLevel::Ok),
            "with --members, addresses do not count"
        );
    }

    #[test]
    fn a_clock_that_was_never_set_is_reported() {
        assert_eq!(check_clock(UNIX_EPOCH).level, FindingLevel::Warn);
        let valid_time = UNIX_EPOCH + Duration::from_millis(MIN_CLOCK_MS);
        assert_eq!(check_clock(valid_time).level, FindingLevel::Ok);
    }

    fn findings_for(bind: &str, secrets: Secrets, file: Option<PathBuf>) -> Vec<Finding> {
        let bind = format!("--bind={bind}");
        let line = ["redis-hive", "check", "--peer=10.0.0.2", &bind];
        let (cli, _) = crate::cli::args::parse(line).expect("a command line");
        let crate::cli::args::Command::Check(args) = cli.command else { unreachable!() };
        let mut config =
            Config::from_flags(&args.flags, &Outside::default()).expect("settings").config;
        config.secrets = SecretSource { secrets: Arc::new(secrets), file };
        check_secret(&config)
    }

    #[test]
    fn an_open_peer_port_is_a_warning_unless_on_loopback() {
        assert_eq!(findings_for("::", Secrets::default(), None)[0].level, FindingLevel::Warn);
        assert_eq!(findings_for("127.0.0.1", Secrets::default(), None)[0].level, FindingLevel::Ok);
    }

    #[test]
    fn a_short_secret_and_a_readable_file_are_warnings() {
        let secrets = |text: &str| Secrets::parse(text).expect("secrets");
        let long_secret = "k".repeat(RECOMMENDED_SECRET_LEN);
        let file = std::env::temp_dir().join(format!("hive-check-secret-{}", std::process::id()));
        std::fs::write(&file, &long_secret).expect("a file");
        let mode = |mode| {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("mode");
        };
        mode(0o440);
        let findings = findings_for("::", secrets(&long_secret), Some(file.clone()));
        assert_eq!((findings.len(), findings[0].level), (1, FindingLevel::Ok));
        mode(0o444);
        let short = format!("{long_secret}\n{}", "s".repeat(RECOMMENDED_SECRET_LEN - 1));
        let findings = findings_for("::", secrets(&short), Some(file.clone()));
        std::fs::remove_file(&file).expect("the file");
        let found = Vec::from_iter(findings.iter().map(|it| (&*it.id, it.level)));
        assert_eq!(found, ["secret.short", "secret.readable"].map(|id| (id, FindingLevel::Warn)));
        assert!(!format!("{findings:?}").contains(&long_secret), "{findings:?}");
    }

    #[test]
    fn a_node_is_known_by_its_connection() {
        assert!(has_sidecar_connection("id=3 name=redis-hive-10.0.0.1:6390 age=1\n"));
        assert!(!has_sidecar_connection("id=3 name=redis-hive-check age=1\nid=4 name= age=1\n"));
    }

    #[test]
    fn the_documented_permissions_are_enough() {
        let document = include_str!("../../docs/reference/redis.md");
        let rule = document.lines().find(|line| line.contains("ACL SETUSER hive on >PASSWORD"));
        let permissions: Vec<_> = rule.expect("the rule").split_whitespace().collect();
        for command in REQUIRED_COMMANDS.into_iter().chain(ANNOUNCE_MASTER_COMMANDS) {
            let has_subcommand = ["CONFIG", "CLIENT"].contains(&command[0]);
            let name = command[..if has_subcommand { 2 } else { 1 }].join("|");
            let permission = format!("+{}", name.to_lowercase());
            assert!(permissions.contains(&permission.as_str()), "{permission}");
        }
    }

    fn bad_finding(message: &str) -> Finding {
        Finding::bad("redis.old", message, message, message)
    }

    #[test]
    fn a_finding_shows_observation_reason_and_fix_in_eighty_columns() {
        for long in ["word ".repeat(40), "x".repeat(300)] {
            let text = format_finding(&bad_finding(&long), false);
            assert!(text.starts_with(&format!("BAD   redis    {}", &long[..5])), "{text}");
            assert!(text.contains(&format!("\n               why:  {}", &long[..5])), "{text}");
            assert!(text.contains(&format!("\n               fix:  {}", &long[..5])), "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= DEFAULT_WIDTH), "{text}");
        }
        assert_eq!(format_finding(&Finding::ok("dns", "fine"), false), "ok    dns      fine\n");
        assert_eq!(
            format_finding(&Finding::ok("dns", "a\x1b[2J"), false),
            "ok    dns      a?[2J\n"
        );
        assert!(format_finding(&bad_finding("x"), true).starts_with("\x1b[31mBAD  \x1b[0m redis "));
    }

    #[test]
    fn json_output_is_a_stable_list_of_objects() {
        let parsed = findings_to_json(&[Finding::ok("dns", "fine"), bad_finding("\"x\"")]);
        let parsed: serde_json::Value = serde_json::from_str(&parsed).expect("JSON");
        let quoted = "\"x\"";
        let expected = serde_json::json!([
            {"id": "dns", "level": "ok", "seen": "fine", "why": "", "mend": ""},
            {"id": "redis.old", "level": "bad", "seen": quoted, "why": quoted, "mend": quoted},
        ]);
        assert_eq!(parsed, expected);
    }

    #[test]
    fn the_totals_are_printed_last() {
        let warning = Finding::warn("clock.unset", "a", "b", "c");
        insta::assert_snapshot!(findings_to_text(&[bad_finding("x"), warning], false));
    }
}
