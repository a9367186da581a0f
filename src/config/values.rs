//! Reads the flags that need more than one step: lists, paths, durations.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use hive_election::NodeId;
use hive_secrets::{SecretSource, Secrets};
use secrecy::{ExposeSecret, SecretString};

use crate::flags::{Flags, ForwardingFlags, ProcessFlags};
use crate::read::Reader;
use crate::{
    Announce, BackupSettings, Forwarding, GivenSecret, LogFormat, Outside, ProcessConfig, Rescue,
    Sentinel, Timing,
};

pub(super) const HOUR: Duration = Duration::from_secs(3600);
/// Every backup makes a Redis fork.
const BACKUP_EVERY_MIN: Duration = Duration::from_secs(10);
/// A smaller limit could not hold any useful copy.
const RESCUE_MIN_BYTES: u64 = 1 << 20;

/// The rules for secrets, as the end of an error.
const SECRET_RULES: &str = "give one a line, at least 16 characters without blanks, such as `openssl rand -base64 32` makes";

pub(super) fn services(read: &mut Reader<'_>, given: &[String]) -> Vec<String> {
    let mut services = Vec::new();
    for given in given.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
        let labels = given.strip_suffix('.').unwrap_or(given);
        let fits = |label: &str| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        };
        if labels.len() > 253 || !labels.split('.').all(fits) {
            read.error(
                "--service",
                format!("'{given}' is not a DNS name such as redis-peers.shop.svc.cluster.local"),
            );
        } else if !services.iter().any(|known: &String| known.eq_ignore_ascii_case(given)) {
            services.push(given.to_ascii_lowercase());
        }
    }
    services
}

pub(super) fn peers(read: &mut Reader<'_>, given: &[String], default_port: u16) -> Vec<NodeId> {
    let mut peers = Vec::new();
    for given in given.iter().map(|peer| peer.trim()).filter(|peer| !peer.is_empty()) {
        if let Some(addr) = read.socket("--peer", given, Some(default_port)) {
            let peer = NodeId::new(addr.ip(), addr.port());
            if addr.ip().is_unspecified() || addr.ip().is_multicast() {
                read.error("--peer", format!("'{given}' is not the address of a node"));
            } else if !peers.contains(&peer) {
                peers.push(peer);
            }
        }
    }
    peers
}

pub(super) fn advertise_given(
    read: &mut Reader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> Option<IpAddr> {
    if let Some(text) = read.optional("--advertise", flags.advertise.as_ref()) {
        let ip = read.ip("--advertise", text)?;
        if ip.is_unspecified() || ip.is_multicast() {
            read.error("--advertise", format!("{ip} is not an address that peers can connect to"));
        }
        return Some(ip);
    }
    let pod_ip = outside.pod_ip.as_deref().map(str::trim).filter(|ip| !ip.is_empty())?;
    match pod_ip.parse::<IpAddr>() {
        Ok(ip) => Some(ip.to_canonical()),
        Err(_) => {
            read.warnings
                .push(format!("POD_IP is '{pod_ip}', which is not an IP address: ignored"));
            None
        }
    }
}

pub(super) fn bind(read: &mut Reader<'_>, flags: &Flags) -> IpAddr {
    let text = read.text("--bind", &flags.bind);
    read.ip("--bind", &text).unwrap_or(IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED))
}

pub(super) fn redis_address(read: &mut Reader<'_>, flags: &Flags) -> SocketAddr {
    let fallback = SocketAddr::from(([127, 0, 0, 1], 6379));
    let text = read.text("--redis", &flags.redis);
    read.socket("--redis", &text, Some(6379)).unwrap_or(fallback)
}

pub(super) fn password(read: &mut Reader<'_>, outside: &Outside) -> Option<SecretString> {
    match (&outside.password_file, &outside.password) {
        (Some(Err(why)), _) => {
            read.error(
                "--redis-password-file",
                format!("{why}; mount the Secret there and let this user read it"),
            );
            None
        }
        (Some(Ok(_)), Some(_)) => {
            read.error(
                "--redis-password-file",
                "HIVE_REDIS_PASSWORD is set too: give the password in one place only",
            );
            None
        }
        (None, Some(Err(why))) => {
            read.error("--redis-password-file", format!("{why}: give the password in a file"));
            None
        }
        (Some(Ok(password)), None) | (None, Some(Ok(password))) => Some(password.clone()),
        (None, None) => None,
    }
}

pub(super) fn name(read: &mut Reader<'_>, flags: &Flags) -> Option<String> {
    let name = read.optional("--name", flags.name.as_ref())?;
    let fits = (1..=253).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_graphic() && c != '"' && c != '\\');
    if !fits {
        read.error("--name", "give 1 to 253 printable ASCII characters without blanks or quotes");
    }
    Some(name.to_owned())
}

/// `--rescue-dir` and `--rescue-max-bytes`. A volume for backups suits copies that are saved too, so a restore works
/// without another setting.
pub(super) fn rescue(read: &mut Reader<'_>, flags: &Flags, outside: &Outside) -> Option<Rescue> {
    let range = RESCUE_MIN_BYTES..=u64::MAX;
    let max_bytes = read.size("--rescue-max-bytes", &flags.rescue_max_bytes, range);
    let backups = read.optional("--backup-dir", flags.backup_dir.as_ref());
    let dir = read.optional("--rescue-dir", flags.rescue_dir.as_ref());
    let Some(dir) = dir.or(backups.filter(|dir| !dir.is_empty())) else {
        let usual = read.default("--rescue-max-bytes");
        if !["", usual].contains(&flags.rescue_max_bytes.trim()) {
            read.warnings
                .push("--rescue-max-bytes: nothing is saved without --rescue-dir".to_owned());
        }
        return None;
    };
    match &outside.rescue_dir {
        Some(Err(why)) => {
            read.error(
                "--rescue-dir",
                format!("{why}; mount a volume there that this user may write to"),
            );
        }
        _ if dir.is_empty() => read.error("--rescue-dir", "give the path of a directory"),
        _ => {}
    }
    Some(Rescue { dir: PathBuf::from(dir), max_bytes })
}

/// The flags that begin with `--backup-`. Whether the directory is writable is checked while the node
/// runs: a full disk must not keep it from starting.
pub(super) fn backup(read: &mut Reader<'_>, flags: &Flags) -> Option<BackupSettings> {
    let range = BACKUP_EVERY_MIN..=HOUR * 24 * 31;
    let every = read.duration("--backup-every", &flags.backup_every, range);
    let keep = read.number("--backup-keep", &flags.backup_keep, 1..=100_000);
    let dir = read.optional("--backup-dir", flags.backup_dir.as_ref());
    if dir.is_some_and(str::is_empty) {
        read.error("--backup-dir", "give the path of a directory");
    }
    let given = [("--backup-every", &flags.backup_every), ("--backup-keep", &flags.backup_keep)];
    for (flag, text) in given {
        if dir.is_none() && !["", read.default(flag)].contains(&text.trim()) {
            read.warnings.push(format!("{flag}: no backups are written without --backup-dir"));
        }
    }
    dir.map(|dir| BackupSettings { dir: PathBuf::from(dir), every, keep: keep as usize })
}

/// `--restore-from`
pub(super) fn restore_from(read: &mut Reader<'_>, flags: &Flags) -> Option<PathBuf> {
    let dir = read.optional("--restore-from", flags.restore_from.as_ref())?;
    if dir.is_empty() {
        read.error("--restore-from", "give the path of a directory with backups");
    }
    Some(PathBuf::from(dir))
}

/// The secrets from a variable or a file.
pub(super) fn secrets(
    read: &mut Reader<'_>,
    [flag, variable]: [&'static str; 2],
    file: &Option<String>,
    given: &GivenSecret,
) -> SecretSource {
    let file = read.file(flag, file.as_ref());
    let secrets = match (&given.file, &given.variable) {
        (None, None) => Ok(Secrets::default()),
        (Some(_), Some(_)) => Err(format!("{variable} is set too: give secrets in one place only")),
        (Some(Ok(secrets)), None) => Ok(secrets.clone()),
        (Some(Err(why)), None) | (None, Some(Err(why))) => Err(format!("{why}; {SECRET_RULES}")),
        (None, Some(Ok(text))) => Secrets::parse(text.expose_secret())
            .map_err(|why| format!("{variable}: {why}; {SECRET_RULES}")),
    };
    let secrets = secrets.unwrap_or_else(|problem: String| {
        read.error(flag, problem);
        Secrets::default()
    });
    SecretSource { secrets: secrets.into(), file }
}

/// How clients are forwarded.
pub(super) fn forwarding(
    read: &mut Reader<'_>,
    flags: &ForwardingFlags,
    outside: &Outside,
) -> Forwarding {
    Forwarding {
        threads: proxy_threads(read, &flags.proxy_threads, outside),
        splice: read.either("--splice", &flags.splice, ["auto", "off"]),
        share: !read.either("--pool-mode", &flags.pool_mode, ["session", "shared"]),
        move_sessions: read.either("--move-sessions", &flags.move_sessions, ["on", "off"]),
    }
}

fn proxy_threads(read: &mut Reader<'_>, given: &str, outside: &Outside) -> usize {
    let threads = read.number("--proxy-threads", given, 1..=1024) as usize;
    if outside.cpus == 0 || threads <= outside.cpus {
        return threads;
    }
    if given != read.default("--proxy-threads") {
        read.warnings.push(format!(
            "--proxy-threads: {threads} is more than the {} CPUs available, which are used",
            outside.cpus
        ));
    }
    outside.cpus
}

/// The log and DNS.
pub(super) fn process(
    read: &mut Reader<'_>,
    flags: &ProcessFlags,
    outside: &Outside,
) -> ProcessConfig {
    let dns_server = read.optional("--dns-server", flags.dns_server.as_ref());
    ProcessConfig {
        log_format: log_format(read, &flags.log_format, outside),
        log_level: log_level(read, &flags.log_level),
        dns_server: dns_server.and_then(|text| read.socket("--dns-server", text, Some(53))),
    }
}

/// The flags that begin with `--sentinel-`.
pub(super) fn sentinel(read: &mut Reader<'_>, flags: &Flags) -> Option<Sentinel> {
    let port = read.port_or_off("--sentinel-port", &flags.sentinel_port);
    let name = read.text("--sentinel-name", &flags.sentinel_name);
    let fits = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if !(1..=64).contains(&name.len()) || !name.chars().all(fits) {
        read.error("--sentinel-name", "give 1 to 64 letters, digits, dots, dashes or underscores");
    }
    let words = ["proxy", "master"];
    let proxy = read.either("--sentinel-announce", &flags.sentinel_announce, words);
    let announce = if proxy { Announce::Proxy } else { Announce::Master };
    port.map(|port| Sentinel { port, name, announce })
}

fn log_format(read: &mut Reader<'_>, given: &Option<String>, outside: &Outside) -> LogFormat {
    match read.optional("--log-format", given.as_ref()) {
        Some("json") => LogFormat::Json,
        Some("text") => LogFormat::Text,
        None if outside.in_container => LogFormat::Json,
        None => LogFormat::Text,
        Some(other) => {
            read.error("--log-format", format!("'{other}' is unknown: give json or text"));
            LogFormat::Text
        }
    }
}

fn log_level(read: &mut Reader<'_>, given: &str) -> tracing::Level {
    match read.text("--log-level", given).as_str() {
        "error" => tracing::Level::ERROR,
        "warn" => tracing::Level::WARN,
        "info" => tracing::Level::INFO,
        "debug" => tracing::Level::DEBUG,
        "trace" => tracing::Level::TRACE,
        other => {
            read.error(
                "--log-level",
                format!("'{other}' is unknown: give error, warn, info, debug or trace"),
            );
            tracing::Level::INFO
        }
    }
}

pub(super) fn timing(read: &mut Reader<'_>, flags: &Flags) -> Timing {
    let mut time = |flag, text: &str, least, most| {
        read.duration(flag, text, Duration::from_millis(least)..=most)
    };
    Timing {
        heartbeat: time("--heartbeat", &flags.heartbeat, 10, HOUR),
        peer_timeout: time("--peer-timeout", &flags.peer_timeout, 20, HOUR),
        redis_timeout: time("--redis-timeout", &flags.redis_timeout, 100, HOUR),
        election_timeout: time("--election-timeout", &flags.election_timeout, 10, HOUR),
        bootstrap_timeout: time("--bootstrap-timeout", &flags.bootstrap_timeout, 20, HOUR),
        hold_timeout: time("--hold-timeout", &flags.hold_timeout, 0, HOUR),
        drain_timeout: time("--drain-timeout", &flags.drain_timeout, 0, HOUR),
        last_copy_timeout: time("--last-copy-timeout", &flags.last_copy_timeout, 0, HOUR * 24),
    }
}
