//! Reads the flags that need more than one step: lists, paths, durations.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use hive_election::NodeId;
use hive_secrets::{SecretSource, Secrets};
use secrecy::{ExposeSecret, SecretString};

use crate::flags::{Flags, ForwardingFlags, ProcessFlags};
use crate::read::FlagReader;
use crate::{
    Announce, BackupSettings, Forwarding, GivenSecret, LogFormat, Outside, ProcessConfig, Rescue,
    Sentinel, Timing,
};

pub(super) const HOUR: Duration = Duration::from_secs(3600);
/// Every backup makes a Redis fork.
const MIN_BACKUP_INTERVAL: Duration = Duration::from_secs(10);
/// A smaller limit could not hold any useful copy.
const MIN_RESCUE_BYTES: u64 = 1 << 20;

/// The rules for secrets, as the end of an error.
const SECRET_RULES: &str = "give one a line, at least 16 characters without blanks, such as `openssl rand -base64 32` makes";

pub(super) fn parse_services(reader: &mut FlagReader<'_>, input: &[String]) -> Vec<String> {
    let mut services = Vec::new();
    for input in input.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
        let labels = input.strip_suffix('.').unwrap_or(input);
        let is_valid = |label: &str| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        };
        if labels.len() > 253 || !labels.split('.').all(is_valid) {
            reader.add_error(
                "--service",
                format!("'{input}' is not a DNS name such as redis-peers.shop.svc.cluster.local"),
            );
        } else if !services.iter().any(|known: &String| known.eq_ignore_ascii_case(input)) {
            services.push(input.to_ascii_lowercase());
        }
    }
    services
}

pub(super) fn parse_peers(
    reader: &mut FlagReader<'_>,
    input: &[String],
    default_port: u16,
) -> Vec<NodeId> {
    let mut peers = Vec::new();
    for input in input.iter().map(|peer| peer.trim()).filter(|peer| !peer.is_empty()) {
        if let Some(addr) = reader.socket_addr("--peer", input, Some(default_port)) {
            let peer = NodeId::new(addr.ip(), addr.port());
            if addr.ip().is_unspecified() || addr.ip().is_multicast() {
                reader.add_error("--peer", format!("'{input}' is not the address of a node"));
            } else if !peers.contains(&peer) {
                peers.push(peer);
            }
        }
    }
    peers
}

pub(super) fn parse_advertise(
    reader: &mut FlagReader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> Option<IpAddr> {
    if let Some(text) = reader.optional("--advertise", flags.advertise.as_ref()) {
        let ip = reader.ip("--advertise", text)?;
        if ip.is_unspecified() || ip.is_multicast() {
            reader.add_error(
                "--advertise",
                format!("{ip} is not an address that peers can connect to"),
            );
        }
        return Some(ip);
    }
    let pod_ip = outside.pod_ip.as_deref().map(str::trim).filter(|ip| !ip.is_empty())?;
    match pod_ip.parse::<IpAddr>() {
        Ok(ip) => Some(ip.to_canonical()),
        Err(_) => {
            reader
                .warnings
                .push(format!("POD_IP is '{pod_ip}', which is not an IP address: ignored"));
            None
        }
    }
}

pub(super) fn parse_bind(reader: &mut FlagReader<'_>, flags: &Flags) -> IpAddr {
    let text = reader.text("--bind", &flags.bind);
    reader.ip("--bind", &text).unwrap_or(IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED))
}

pub(super) fn parse_redis_address(reader: &mut FlagReader<'_>, flags: &Flags) -> SocketAddr {
    let fallback = SocketAddr::from(([127, 0, 0, 1], 6379));
    let text = reader.text("--redis", &flags.redis);
    reader.socket_addr("--redis", &text, Some(6379)).unwrap_or(fallback)
}

pub(super) fn parse_redis_password(
    reader: &mut FlagReader<'_>,
    outside: &Outside,
) -> Option<SecretString> {
    match (&outside.password_file, &outside.password) {
        (Some(Err(reason)), _) => {
            reader.add_error(
                "--redis-password-file",
                format!("{reason}; mount the Secret there and let this user read it"),
            );
            None
        }
        (Some(Ok(_)), Some(_)) => {
            reader.add_error(
                "--redis-password-file",
                "HIVE_REDIS_PASSWORD is set too: give the password in one place only",
            );
            None
        }
        (None, Some(Err(reason))) => {
            reader.add_error(
                "--redis-password-file",
                format!("{reason}: give the password in a file"),
            );
            None
        }
        (Some(Ok(password)), None) | (None, Some(Ok(password))) => Some(password.clone()),
        (None, None) => None,
    }
}

pub(super) fn parse_hive_name(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<String> {
    let name = reader.optional("--name", flags.name.as_ref())?;
    let is_valid = (1..=253).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_graphic() && c != '"' && c != '\\');
    if !is_valid {
        reader.add_error(
            "--name",
            "give 1 to 253 printable ASCII characters without blanks or quotes",
        );
    }
    Some(name.to_owned())
}

/// `--rescue-dir` and `--rescue-max-bytes`. A volume for backups suits copies that are saved too, so a restore works
/// without another setting.
pub(super) fn parse_rescue(
    reader: &mut FlagReader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> Option<Rescue> {
    let range = MIN_RESCUE_BYTES..=u64::MAX;
    let max_bytes = reader.size("--rescue-max-bytes", &flags.rescue_max_bytes, range);
    let backup_dir = reader.optional("--backup-dir", flags.backup_dir.as_ref());
    let dir = reader.optional("--rescue-dir", flags.rescue_dir.as_ref());
    let Some(dir) = dir.or(backup_dir.filter(|dir| !dir.is_empty())) else {
        let default = reader.default_value("--rescue-max-bytes");
        if !["", default].contains(&flags.rescue_max_bytes.trim()) {
            reader
                .warnings
                .push("--rescue-max-bytes: nothing is saved without --rescue-dir".to_owned());
        }
        return None;
    };
    match &outside.rescue_dir {
        Some(Err(reason)) => {
            reader.add_error(
                "--rescue-dir",
                format!("{reason}; mount a volume there that this user may write to"),
            );
        }
        _ if dir.is_empty() => reader.add_error("--rescue-dir", "give the path of a directory"),
        _ => {}
    }
    Some(Rescue { dir: PathBuf::from(dir), max_bytes })
}

/// The flags that begin with `--backup-`. Whether the directory is writable is checked while the node
/// runs: a full disk must not keep it from starting.
pub(super) fn parse_backup(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<BackupSettings> {
    let range = MIN_BACKUP_INTERVAL..=HOUR * 24 * 31;
    let interval = reader.duration("--backup-every", &flags.backup_every, range);
    let keep = reader.number("--backup-keep", &flags.backup_keep, 1..=100_000);
    let dir = reader.optional("--backup-dir", flags.backup_dir.as_ref());
    if dir.is_some_and(str::is_empty) {
        reader.add_error("--backup-dir", "give the path of a directory");
    }
    let backup_flags =
        [("--backup-every", &flags.backup_every), ("--backup-keep", &flags.backup_keep)];
    for (flag, text) in backup_flags {
        if dir.is_none() && !["", reader.default_value(flag)].contains(&text.trim()) {
            reader.warnings.push(format!("{flag}: no backups are written without --backup-dir"));
        }
    }
    dir.map(|dir| BackupSettings { dir: PathBuf::from(dir), every: interval, keep: keep as usize })
}

/// `--restore-from`
pub(super) fn parse_restore_from(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<PathBuf> {
    let dir = reader.optional("--restore-from", flags.restore_from.as_ref())?;
    if dir.is_empty() {
        reader.add_error("--restore-from", "give the path of a directory with backups");
    }
    Some(PathBuf::from(dir))
}

/// The secrets from a variable or a file.
pub(super) fn parse_secrets(
    reader: &mut FlagReader<'_>,
    [flag, variable]: [&'static str; 2],
    file: &Option<String>,
    sources: &GivenSecret,
) -> SecretSource {
    let file = reader.file(flag, file.as_ref());
    let secrets = match (&sources.file, &sources.variable) {
        (None, None) => Ok(Secrets::default()),
        (Some(_), Some(_)) => Err(format!("{variable} is set too: give secrets in one place only")),
        (Some(Ok(secrets)), None) => Ok(secrets.clone()),
        (Some(Err(reason)), None) | (None, Some(Err(reason))) => {
            Err(format!("{reason}; {SECRET_RULES}"))
        }
        (None, Some(Ok(text))) => Secrets::parse(text.expose_secret())
            .map_err(|reason| format!("{variable}: {reason}; {SECRET_RULES}")),
    };
    let secrets = secrets.unwrap_or_else(|problem: String| {
        reader.add_error(flag, problem);
        Secrets::default()
    });
    SecretSource { secrets: secrets.into(), file }
}

/// How clients are forwarded.
pub(super) fn parse_forwarding(
    reader: &mut FlagReader<'_>,
    flags: &ForwardingFlags,
    outside: &Outside,
) -> Forwarding {
    Forwarding {
        threads: parse_proxy_threads(reader, &flags.proxy_threads, outside),
        splice: reader.is_first_choice("--splice", &flags.splice, ["auto", "off"]),
        share: !reader.is_first_choice("--pool-mode", &flags.pool_mode, ["session", "shared"]),
        move_sessions: reader.is_first_choice(
            "--move-sessions",
            &flags.move_sessions,
            ["on", "off"],
        ),
    }
}

fn parse_proxy_threads(reader: &mut FlagReader<'_>, value: &str, outside: &Outside) -> usize {
    let threads = reader.number("--proxy-threads", value, 1..=1024) as usize;
    if outside.cpus == 0 || threads <= outside.cpus {
        return threads;
    }
    if value != reader.default_value("--proxy-threads") {
        reader.warnings.push(format!(
            "--proxy-threads: {threads} is more than the {} CPUs available, which are used",
            outside.cpus
        ));
    }
    outside.cpus
}

/// The log and DNS.
pub(super) fn parse_process_config(
    reader: &mut FlagReader<'_>,
    flags: &ProcessFlags,
    outside: &Outside,
) -> ProcessConfig {
    let dns_server = reader.optional("--dns-server", flags.dns_server.as_ref());
    ProcessConfig {
        log_format: parse_log_format(reader, &flags.log_format, outside),
        log_level: parse_log_level(reader, &flags.log_level),
        dns_server: dns_server.and_then(|text| reader.socket_addr("--dns-server", text, Some(53))),
    }
}

/// The flags that begin with `--sentinel-`.
pub(super) fn parse_sentinel(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<Sentinel> {
    let port = reader.port_or_off("--sentinel-port", &flags.sentinel_port);
    let name = reader.text("--sentinel-name", &flags.sentinel_name);
    let is_valid = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if !(1..=64).contains(&name.len()) || !name.chars().all(is_valid) {
        reader.add_error(
            "--sentinel-name",
            "give 1 to 64 letters, digits, dots, dashes or underscores",
        );
    }
    let choices = ["proxy", "master"];
    let announces_proxy =
        reader.is_first_choice("--sentinel-announce", &flags.sentinel_announce, choices);
    let announce = if announces_proxy { Announce::Proxy } else { Announce::Master };
    port.map(|port| Sentinel { port, name, announce })
}

fn parse_log_format(
    reader: &mut FlagReader<'_>,
    value: &Option<String>,
    outside: &Outside,
) -> LogFormat {
    match reader.optional("--log-format", value.as_ref()) {
        Some("json") => LogFormat::Json,
        Some("text") => LogFormat::Text,
        None if outside.in_container => LogFormat::Json,
        None => LogFormat::Text,
        Some(other) => {
            reader.add_error("--log-format", format!("'{other}' is unknown: give json or text"));
            LogFormat::Text
        }
    }
}

fn parse_log_level(reader: &mut FlagReader<'_>, value: &str) -> tracing::Level {
    match reader.text("--log-level", value).as_str() {
        "error" => tracing::Level::ERROR,
        "warn" => tracing::Level::WARN,
        "info" => tracing::Level::INFO,
        "debug" => tracing::Level::DEBUG,
        "trace" => tracing::Level::TRACE,
        other => {
            reader.add_error(
                "--log-level",
                format!("'{other}' is unknown: give error, warn, info, debug or trace"),
            );
            tracing::Level::INFO
        }
    }
}

pub(super) fn parse_timing(reader: &mut FlagReader<'_>, flags: &Flags) -> Timing {
    let mut duration = |flag, text: &str, min_ms, max| {
        reader.duration(flag, text, Duration::from_millis(min_ms)..=max)
    };
    Timing {
        heartbeat: duration("--heartbeat", &flags.heartbeat, 10, HOUR),
        peer_timeout: duration("--peer-timeout", &flags.peer_timeout, 20, HOUR),
        redis_timeout: duration("--redis-timeout", &flags.redis_timeout, 100, HOUR),
        election_timeout: duration("--election-timeout", &flags.election_timeout, 10, HOUR),
        bootstrap_timeout: duration("--bootstrap-timeout", &flags.bootstrap_timeout, 20, HOUR),
        hold_timeout: duration("--hold-timeout", &flags.hold_timeout, 0, HOUR),
        drain_timeout: duration("--drain-timeout", &flags.drain_timeout, 0, HOUR),
        last_copy_timeout: duration("--last-copy-timeout", &flags.last_copy_timeout, 0, HOUR * 24),
    }
}
