//! The settings that `run` and `proxy` have in common: how nodes are found, secrets, how clients
//! are forwarded, the log and DNS.

use std::net::SocketAddr;
use std::time::Duration;

use hive_election_api::NodeId;
use hive_secrets::{SecretSource, Secrets};
use secrecy::ExposeSecret;

use crate::flag_values::FlagReader;
use crate::flags::{ForwardingFlags, GivenSecret, Outside, ProcessFlags};

pub(crate) const HOUR: Duration = Duration::from_secs(3600);
/// Appended to every error about an invalid secret.
const SECRET_RULES: &str = "give one a line, at least 16 characters without blanks, such as `openssl rand -base64 32` makes";

/// How clients are forwarded, by a node or by an application proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    /// Threads of the proxy, at least one.
    pub threads: usize,
    /// Large values may be forwarded with `splice(2)`.
    pub splice: bool,
    /// `--pool-mode shared`: ordinary requests of many clients share connections to the master.
    pub share: bool,
    /// Clients stay connected when the master changes, if nothing they have seen is lost.
    pub move_sessions: bool,
    /// Clients may ask for notifications while they wait for a master.
    pub notifications: bool,
    /// The socket buffers of clients that do not keep up have a limit.
    pub limit_stalled_clients: bool,
}

/// The settings of the log and of DNS, which both long-running commands have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessConfig {
    pub log_format: LogFormat,
    /// The lowest level that is logged.
    pub log_level: tracing::Level,
    /// A DNS server instead of the system's.
    pub dns_server: Option<SocketAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object on each line.
    Json,
    Text,
}

/// Parses `--service` into DNS names in lower case, without duplicates.
pub(crate) fn parse_services(reader: &mut FlagReader<'_>, input: &[String]) -> Vec<String> {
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

pub(crate) fn parse_peers(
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

/// Records an error if neither `--service` nor `--peer` is given, because no node could be found.
pub(crate) fn require_service_or_peer(reader: &mut FlagReader<'_>, has_no_peers: bool) {
    if has_no_peers && !reader.has_error(&["--service", "--peer"]) {
        reader.add_error("--service", "give at least one --service NAME or --peer IP[:PORT]");
    }
}

/// Parses the secrets in a variable or a file. Giving both is an error, because one of them would
/// be ignored silently.
pub(crate) fn parse_secrets(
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

pub(crate) fn parse_forwarding(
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
        notifications: reader.is_first_choice(
            "--maint-notifications",
            &flags.maint_notifications,
            ["on", "off"],
        ),
        limit_stalled_clients: reader.is_first_choice(
            "--limit-stalled-clients",
            &flags.limit_stalled_clients,
            ["on", "off"],
        ),
    }
}

/// Limits `--proxy-threads` to the available CPUs. Lowering the default causes no warning, because
/// the user did not choose it.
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

pub(crate) fn parse_process_config(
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
