//! The settings of a node ([`Config`]), and how they are parsed from flags and validated.
//!
//! [`Config::from_flags`] opens no file and reads no variable, so tests can call it with any input:
//! the command line collects those and passes them in as [`Outside`]. All errors are returned
//! together, so that a user does not need one restart for each.
//!
//! To add a flag of `run`, declare it in `flags.rs`, and add its field and one line of `from_flags`
//! here.

mod advertise;
mod app_proxy;
mod env_warnings;
mod first_release;
mod flag_values;
mod flags;
mod shared;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

pub use advertise::{choose_advertised_ip, default_route_address, has_several_addresses};
pub use app_proxy::AppProxyConfig;
pub use env_warnings::{is_quoted, quoted_variable_warnings, unknown_variable_warnings};
#[doc(hidden)]
pub use first_release::{RedisTls, defaults};
use flag_values::FlagReader;
pub use flag_values::{
    ConfigError, ConfigErrors, env_var_name, format_duration, parse_duration, parse_size,
};
pub use flags::{BesideFlags, Flags, ForwardingFlags, GivenSecret, Outside, ProcessFlags};
use hive_election_api::{Member, NodeId, Place};
use hive_redis::client::TlsFiles;
pub use hive_redis::rdb::Rescue;
use hive_secrets::SecretSource;
use secrecy::SecretString;
use shared::HOUR;
pub use shared::{Forwarding, LogFormat, ProcessConfig};

/// The name of a hive if neither `--name` nor `--service` is given.
pub const DEFAULT_NAME: &str = "redis-hive";
/// The lowest `--backup-every`: every backup makes a Redis fork, which costs memory and latency.
const MIN_BACKUP_INTERVAL: Duration = Duration::from_secs(10);
/// The lowest `--rescue-max-bytes`: a smaller limit could not hold any useful copy.
const MIN_RESCUE_BYTES: u64 = 1 << 20;
/// The maximum number of names in `--members`. Nodes send each other the whole list in one message.
const MAX_MEMBERS: usize = 64;
/// The longest name of a pod or of a machine in Kubernetes.
const MAX_KUBERNETES_NAME_LEN: usize = 253;
const NAME_RULES: &str = "give 1 to 64 letters, digits, dots, dashes or underscores";
/// How long a Redis that runs a slow script is silent before it answers `-BUSY` (the default of
/// `busy-reply-threshold`). A shorter `--redis-timeout` would take a busy Redis for a dead one.
const DEFAULT_BUSY_REPLY_THRESHOLD: Duration = Duration::from_secs(5);

/// The settings of a sidecar. Every value is in range, and no two contradict each other.
///
/// Other Rust programs read and set these fields, so their names and types must not change.
#[derive(Clone, Debug)]
pub struct Config {
    /// The headless Services as given. `hive_discovery::absolute_name` completes short names.
    pub services: Vec<String>,
    /// `--peer`: nodes that are known without DNS.
    pub peers: Vec<NodeId>,
    /// The address at which other nodes reach this node: `--advertise`, else `POD_IP`. If neither
    /// is set, the node calls [`choose_advertised_ip`] after the first DNS answer.
    pub advertise: Option<IpAddr>,
    /// Address of the listeners. `::` accepts IPv6 and IPv4, and becomes 0.0.0.0 on machines
    /// without IPv6.
    pub bind: IpAddr,
    /// Port of the peer protocol.
    pub peer_port: u16,
    /// Port of the write endpoint.
    pub proxy_port: u16,
    /// Port of the read endpoint; `None` switches the endpoint off.
    pub read_port: Option<u16>,
    /// Port of probes and status.
    pub http_port: u16,
    /// The address of the local Redis.
    pub redis: SocketAddr,
    /// The memory limit of the local Redis in bytes; 0: the memory of its machine.
    pub redis_memory_limit: u64,
    /// The ACL user with which the sidecar and the replicas log in to Redis.
    pub redis_username: Option<String>,
    pub redis_password: Option<SecretString>,
    /// The file from which the password is read again when it changes; `None` if the password came
    /// from a variable.
    pub redis_password_file: Option<PathBuf>,
    /// The file with the users of the local Redis; `None`: the node leaves the users alone.
    pub users_file: Option<PathBuf>,
    /// The files for TLS to Redis; `None` for connections without TLS.
    pub redis_tls: Option<TlsFiles>,
    /// The secrets that other nodes and HTTP clients must present; empty if none is required.
    pub secrets: SecretSource,
    /// The secrets that application proxies must present to read routes; empty if none is required.
    pub client_secrets: SecretSource,
    /// The secrets that allow HTTP clients to read, but not to change anything.
    pub view_secrets: SecretSource,
    /// The name of the hive (`--name`). Without it the node uses the first service as an absolute
    /// name, else [`DEFAULT_NAME`].
    pub name: Option<String>,
    pub timing: Timing,
    /// Among equal copies, the node with the lowest value becomes master.
    pub priority: u32,
    /// The number of nodes, including the leader, that must support a leader; 1: no quorum.
    pub quorum: u32,
    /// `--member-name`, else `--pod-name`, else the host name.
    pub member_name: String,
    /// `--pod-name` and `--machine-name`, which are displayed beside the address of the node.
    pub place: Place,
    /// `--namespace`; may be empty.
    pub namespace: String,
    /// The nodes that count for the quorum, sorted by name. If the list is empty, every node that
    /// is found counts.
    pub members: Vec<Member>,
    /// The number of replicas in sync without which the master accepts no writes; 0: none needed.
    pub min_replicas: u32,
    /// The number of other members that must have a write before the client gets its reply; with 0,
    /// replies do not wait.
    pub sync_replicas: u32,
    /// `--sync-mode preferred`: replies do not wait for members whose copy is lost.
    pub sync_preferred: bool,
    /// `--sync-reads on`: on the write port, replies to reads also wait for the replicas, so that
    /// no client reads data that a failover can still lose.
    pub sync_reads: bool,
    /// Where diverged copies are saved before they are overwritten; `None`: they are not saved.
    pub rescue: Option<Rescue>,
    /// The directory with backups from which an empty hive loads its first data; `None`: the hive
    /// starts empty.
    pub restore_from: Option<PathBuf>,
    /// The name of the backup with which the data is meant to begin.
    pub expected_backup: Option<String>,
    /// Whether pruning spares the largest backup from before a collapse of the data.
    pub backup_keep_largest: bool,
    /// `--data-dir` with `--persistence aof`; `None` if the data is only in memory, and for a witness.
    pub data_dir: Option<PathBuf>,
    /// Whether a quorum of volumes is never enough.
    pub wait_for_all_volumes: bool,
    /// `None` unless this hive is a standby site.
    pub standby: Option<Standby>,
    /// `None` if this node writes no backups.
    pub backup: Option<BackupSettings>,
    /// The node votes without a Redis. The `redis` fields then have no meaning, except for
    /// credentials.
    pub witness: bool,
    pub forwarding: Forwarding,
    /// Maximum number of clients at the same time, at least one.
    pub max_clients: usize,
    /// Maximum number of clients with the same user; 0: no limit.
    pub max_clients_per_user: usize,
    /// `None` if the node has no port for clients of Redis Sentinel.
    pub sentinel: Option<Sentinel>,
    pub process: ProcessConfig,

    // The fields of `forwarding` and `process` under their names in the first release. Only
    // `first_release.rs` reads them.
    pub proxy_threads: usize,
    pub splice: bool,
    pub move_sessions: bool,
    pub log_format: LogFormat,
    pub log_level: tracing::Level,
    pub dns_server: Option<SocketAddr>,
    #[doc(hidden)]
    pub as_parsed: (Forwarding, ProcessConfig),
}

impl Config {
    /// Parses and validates the flags, together with the variables and files in `outside`.
    ///
    /// # Errors
    ///
    /// All errors at once. Each names its flag and says how to correct the value.
    pub fn from_flags(flags: &Flags, outside: &Outside) -> Result<Checked, ConfigErrors> {
        let mut reader = FlagReader::new::<Flags>(outside);
        let timing = parse_timing(&mut reader, flags);
        let peer_port = reader.port("--peer-port", &flags.peer_port);
        let redis = parse_redis_address(&mut reader, flags);
        let username = reader.optional("--redis-username", flags.redis_username.as_ref());
        let witness = reader.boolean("--witness", flags.witness.as_ref());
        let forwarding = shared::parse_forwarding(&mut reader, &flags.forwarding, outside);
        let process = shared::parse_process_config(&mut reader, &flags.process, outside);
        let config = Config {
            services: shared::parse_services(&mut reader, &flags.service),
            peers: shared::parse_peers(&mut reader, &flags.peer, peer_port),
            advertise: parse_advertise(&mut reader, flags, outside),
            bind: parse_bind(&mut reader, flags),
            peer_port,
            proxy_port: reader.port("--proxy-port", &flags.proxy_port),
            read_port: reader.port_or_off("--read-port", &flags.read_port),
            http_port: reader.port("--http-port", &flags.http_port),
            redis,
            redis_memory_limit: reader.size(
                "--redis-memory-limit",
                &flags.redis_memory_limit,
                0..=u64::MAX,
            ),
            redis_username: username.map(str::to_owned),
            redis_password: parse_redis_password(&mut reader, outside),
            redis_password_file: reader
                .file("--redis-password-file", flags.redis_password_file.as_ref()),
            users_file: parse_users_file(&mut reader, flags, outside),
            redis_tls: parse_redis_tls(&mut reader, flags, outside),
            secrets: shared::parse_secrets(
                &mut reader,
                ["--secret-file", "HIVE_SECRET"],
                &flags.secret_file,
                &outside.secret,
            ),
            client_secrets: shared::parse_secrets(
                &mut reader,
                ["--client-secret-file", "HIVE_CLIENT_SECRET"],
                &flags.client_secret_file,
                &outside.client_secret,
            ),
            view_secrets: shared::parse_secrets(
                &mut reader,
                ["--view-secret-file", "HIVE_VIEW_SECRET"],
                &flags.view_secret_file,
                &outside.view_secret,
            ),
            name: parse_hive_name(&mut reader, flags),
            timing,
            priority: reader.number("--priority", &flags.priority, 0..=1_000_000),
            quorum: reader.number("--quorum", &flags.quorum, 1..=1001),
            member_name: parse_member_name(&mut reader, flags, outside),
            place: Place {
                pod: parse_place_name(&mut reader, "--pod-name", flags.pod_name.as_ref()),
                machine: parse_place_name(
                    &mut reader,
                    "--machine-name",
                    flags.machine_name.as_ref(),
                ),
            },
            namespace: parse_place_name(&mut reader, "--namespace", flags.namespace.as_ref()),
            members: parse_members(&mut reader, flags),
            min_replicas: reader.number(
                "--min-replicas-to-write",
                &flags.min_replicas_to_write,
                0..=1000,
            ),
            sync_replicas: reader.number("--sync-replicas", &flags.sync_replicas, 0..=1000),
            sync_preferred: !reader.is_first_choice(
                "--sync-mode",
                &flags.sync_mode,
                ["required", "preferred"],
            ),
            sync_reads: !reader.is_first_choice("--sync-reads", &flags.sync_reads, ["off", "on"]),
            rescue: parse_rescue(&mut reader, flags, outside),
            restore_from: parse_restore_from(&mut reader, flags),
            expected_backup: reader
                .optional("--expected-backup", flags.expected_backup.as_ref())
                .map(str::to_owned),
            backup_keep_largest: reader.is_first_choice(
                "--backup-keep-largest",
                &flags.backup_keep_largest,
                ["on", "off"],
            ),
            wait_for_all_volumes: reader
                .boolean("--wait-for-all-volumes", flags.wait_for_all_volumes.as_ref()),
            data_dir: parse_data_dir(&mut reader, flags).filter(|_| !witness),
            standby: parse_standby(&mut reader, flags),
            backup: parse_backup(&mut reader, flags),
            witness,
            forwarding,
            max_clients: reader.number("--max-clients", &flags.max_clients, 1..=1_000_000) as usize,
            max_clients_per_user: reader.number(
                "--max-clients-per-user",
                &flags.max_clients_per_user,
                0..=1_000_000,
            ) as usize,
            sentinel: parse_sentinel(&mut reader, flags),
            process,
            proxy_threads: forwarding.threads,
            splice: forwarding.splice,
            move_sessions: forwarding.move_sessions,
            log_format: process.log_format,
            log_level: process.log_level,
            dns_server: process.dns_server,
            as_parsed: (forwarding, process),
        };
        validate_flag_relations(&mut reader, &config);
        validate_sync_replicas(&mut reader, &config);
        validate_members(&mut reader, &config);
        validate_standby(&mut reader, &config);
        Ok(Checked { config, warnings: reader.finish()? })
    }

    /// The ports of all listeners, each with its flag.
    pub fn ports(&self) -> Vec<(&'static str, u16)> {
        let required = [
            ("--peer-port", self.peer_port),
            ("--proxy-port", self.proxy_port),
            ("--http-port", self.http_port),
        ];
        let read_port = self.read_port.map(|port| ("--read-port", port));
        let sentinel = self.sentinel.as_ref().map(|sentinel| ("--sentinel-port", sentinel.port));
        required.into_iter().chain(read_port).chain(sentinel).collect()
    }

    /// Whether clients of Redis Sentinel connect to the master's Redis directly, without a proxy.
    pub fn announces_master(&self) -> bool {
        self.sentinel.as_ref().is_some_and(|sentinel| sentinel.announce == Announce::Master)
    }

    /// Whether other machines can reach the peer port without a secret.
    pub fn is_open(&self) -> bool {
        self.secrets.secrets.is_empty() && !self.bind.is_loopback()
    }
}

/// Valid settings with their warnings.
#[derive(Clone, Debug)]
pub struct Checked {
    pub config: Config,
    /// Settings that work but are probably mistakes, one sentence each.
    pub warnings: Vec<String>,
}

/// The intervals and timeouts of a node. Several are only valid in relation to `peer_timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between messages to other nodes; at most half of `peer_timeout`.
    pub heartbeat: Duration,
    /// How long a node may be silent before it counts as dead.
    pub peer_timeout: Duration,
    /// How long a Redis may accept connections without answering before it counts as dead.
    pub redis_timeout: Duration,
    /// How long an election waits for answers of reachable nodes; less than `peer_timeout`.
    pub election_timeout: Duration,
    /// How long an empty node waits for silent nodes before it may lead; at least `peer_timeout`.
    pub bootstrap_timeout: Duration,
    /// How long a client waits for a master before it receives an error.
    pub hold_timeout: Duration,
    /// How long a stopping node serves its clients at most.
    pub drain_timeout: Duration,
    /// How long a stopping node with the only complete copy waits for another node to start a full
    /// sync from it.
    pub last_copy_timeout: Duration,
    /// How long after the stop signal the process is killed.
    pub stop_grace_period: Duration,
}

/// Where and how often backups are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    pub dir: PathBuf,
    /// The interval between two backups.
    pub every: Duration,
    /// The number of newest backups that are not deleted, at least one.
    pub keep: usize,
}

/// How a standby site reaches the primary site: the hive whose data it copies until it is promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standby {
    /// The address of the primary site, in the form that `redis-hive import start` takes. It
    /// contains no password.
    pub of: String,
    /// The file with the password of the primary site. It is read again for every import.
    pub password_file: Option<PathBuf>,
    /// The file with the CA certificates that signed the certificate of the primary site.
    pub ca_file: Option<PathBuf>,
}

/// The settings for clients of Redis Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentinel {
    /// The port must be the same on every node.
    pub port: u16,
    /// The name under which clients ask for the master.
    pub name: String,
    pub announce: Announce,
}

/// Which addresses clients of Redis Sentinel receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announce {
    /// The addresses of the Redis servers, so clients bypass the proxy.
    Master,
    /// The write and read endpoints of the nodes.
    Proxy,
}

fn parse_timing(reader: &mut FlagReader<'_>, flags: &Flags) -> Timing {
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
        stop_grace_period: duration("--stop-grace-period", &flags.stop_grace_period, 0, HOUR * 24),
    }
}

fn parse_redis_address(reader: &mut FlagReader<'_>, flags: &Flags) -> SocketAddr {
    let fallback = SocketAddr::from(([127, 0, 0, 1], 6379));
    let text = reader.text("--redis", &flags.redis);
    reader.socket_addr("--redis", &text, Some(6379)).unwrap_or(fallback)
}

fn parse_advertise(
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

fn parse_bind(reader: &mut FlagReader<'_>, flags: &Flags) -> IpAddr {
    let text = reader.text("--bind", &flags.bind);
    reader.ip("--bind", &text).unwrap_or(IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED))
}

fn parse_redis_password(reader: &mut FlagReader<'_>, outside: &Outside) -> Option<SecretString> {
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

/// A bad line is only a warning, because a typo must not keep a node with data from starting.
fn parse_users_file(
    reader: &mut FlagReader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> Option<PathBuf> {
    match &outside.users_file {
        Some(Ok(errors)) => {
            reader.warnings.extend(errors.iter().map(|error| format!("--users-file: {error}")));
        }
        Some(Err(reason)) => reader.add_error("--users-file", reason.clone()),
        None => {}
    }
    reader.file("--users-file", flags.users_file.as_ref())
}

fn parse_redis_tls(
    reader: &mut FlagReader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> Option<TlsFiles> {
    let tls_flags = [
        ("--redis-ca", &flags.redis_ca),
        ("--redis-cert", &flags.redis_cert),
        ("--redis-key", &flags.redis_key),
        ("--redis-tls-server-name", &flags.redis_tls_server_name),
    ];
    let [ca, cert, key, server_name] = tls_flags
        .map(|(flag, text)| (flag, reader.optional(flag, text.as_ref()).map(str::to_owned)));
    if !reader.boolean("--redis-tls", flags.redis_tls.as_ref()) {
        for (flag, _) in [ca, cert, key, server_name].iter().filter(|(_, text)| text.is_some()) {
            reader.warnings.push(format!("{flag} is not used without --redis-tls"));
        }
        return None;
    }
    for (flag, problem) in &outside.redis_tls {
        reader.add_error(flag, problem.clone());
    }
    if ca.1.is_none() {
        reader.add_error(
            "--redis-ca",
            "TLS needs the CA that signed the certificates of Redis (PEM)",
        );
    }
    let pair = match (cert.1, key.1) {
        (Some(cert), Some(key)) => Some((PathBuf::from(cert), PathBuf::from(key))),
        (Some(_), None) => {
            reader.add_error("--redis-key", "--redis-cert needs its key");
            None
        }
        (None, Some(_)) => {
            reader.add_error("--redis-cert", "--redis-key needs its certificate");
            None
        }
        (None, None) => None,
    };
    Some(TlsFiles { ca: PathBuf::from(ca.1?), pair, server_name: server_name.1 })
}

fn parse_hive_name(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<String> {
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

/// Returns `--member-name`, else `--pod-name`, else the host name; empty if none of them is a valid
/// name.
fn parse_member_name(reader: &mut FlagReader<'_>, flags: &Flags, outside: &Outside) -> String {
    let explicit = reader.optional("--member-name", flags.member_name.as_ref());
    if let Some(name) = explicit.filter(|name| !is_valid_name(name)) {
        reader.add_error("--member-name", format!("'{name}' is no name of a node: {NAME_RULES}"));
    }
    let pod =
        reader.optional("--pod-name", flags.pod_name.as_ref()).filter(|name| is_valid_name(name));
    let host = outside.host_name.as_deref().map(str::trim);
    let name = explicit.or(pod).or(host).filter(|name| is_valid_name(name)).unwrap_or_default();
    name.to_ascii_lowercase()
}

fn parse_place_name(
    reader: &mut FlagReader<'_>,
    flag: &'static str,
    value: Option<&String>,
) -> String {
    let name = reader.optional(flag, value).unwrap_or_default().to_owned();
    if name.len() > MAX_KUBERNETES_NAME_LEN || !name.chars().all(is_name_char) {
        let rules = "letters, digits, dots, dashes or underscores";
        reader.add_error(flag, format!("'{name}': give at most {MAX_KUBERNETES_NAME_LEN} {rules}"));
    }
    name
}

/// Parses `--members`, and sorts the list by name, as the election expects it.
fn parse_members(reader: &mut FlagReader<'_>, flags: &Flags) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for entry in flags.members.iter().map(|entry| entry.trim()).filter(|entry| !entry.is_empty()) {
        let (name, witness) = match entry.strip_suffix(":witness") {
            Some(name) => (name.to_ascii_lowercase(), true),
            None => (entry.to_ascii_lowercase(), false),
        };
        let problem = if name.contains(':') {
            format!("'{entry}': the only mark is :witness, for a node without a Redis")
        } else if !is_valid_name(&name) {
            format!("'{entry}' is no name of a node: {NAME_RULES}")
        } else if members.iter().any(|member| member.name == name) {
            format!("{name} is listed twice: each node needs its own name")
        } else {
            members.push(Member { name, witness });
            continue;
        };
        reader.add_error("--members", problem);
    }
    if members.len() > MAX_MEMBERS {
        reader.add_error(
            "--members",
            format!("{} are too many: at most {MAX_MEMBERS}", members.len()),
        );
    }
    members.sort_unstable();
    members
}

fn is_valid_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.chars().all(is_name_char)
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || ".-_".contains(c)
}

/// Parses `--rescue-dir` and `--rescue-max-bytes`. The directory defaults to `--backup-dir`, so
/// that a restore, which first saves the present data, works without another flag.
fn parse_rescue(reader: &mut FlagReader<'_>, flags: &Flags, outside: &Outside) -> Option<Rescue> {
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

fn parse_restore_from(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<PathBuf> {
    let dir = reader.optional("--restore-from", flags.restore_from.as_ref())?;
    if dir.is_empty() {
        reader.add_error("--restore-from", "give the path of a directory with backups");
    }
    Some(PathBuf::from(dir))
}

/// Parses `--persistence` and `--data-dir`. Whether the directory is writable is only checked while
/// the node runs, because a full disk must not keep the node from voting.
fn parse_data_dir(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<PathBuf> {
    let dir = reader.text("--data-dir", &flags.data_dir);
    if reader.is_first_choice("--persistence", &flags.persistence, ["off", "aof"]) {
        if dir != reader.default_value("--data-dir") && !reader.has_error(&["--persistence"]) {
            reader.warnings.push("--data-dir is not used without --persistence aof".to_owned());
        }
        return None;
    }
    if flags.members.iter().all(|member| member.trim().is_empty()) {
        reader.add_error(
            "--persistence",
            "aof needs --members, the names of all nodes: after an outage the hive must know \
             whose disks to wait for",
        );
    }
    if dir.is_empty() {
        reader.add_error("--data-dir", "give the path of the directory of Redis");
    }
    Some(PathBuf::from(dir))
}

/// Parses `--standby-of`, and the flags for the password and the CA, which are errors without it.
fn parse_standby(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<Standby> {
    let source = reader.optional("--standby-of", flags.standby_of.as_ref()).map(str::to_owned);
    let password_file =
        reader.file("--standby-password-file", flags.standby_password_file.as_ref());
    let ca_file = reader.file("--standby-ca-file", flags.standby_ca_file.as_ref());
    let Some(source) = source else {
        let files = [("--standby-password-file", &password_file), ("--standby-ca-file", &ca_file)];
        for (flag, _) in files.iter().filter(|(_, file)| file.is_some()) {
            reader.add_error(flag, "it belongs to --standby-of, which is not given");
        }
        return None;
    };
    let tls = source.starts_with("rediss");
    if !source.starts_with("redis") || !source.contains("://") {
        reader.add_error("--standby-of", "write redis://HOST:PORT");
    } else if tls && ca_file.is_none() {
        reader.add_error(
            "--standby-ca-file",
            "give the CA that signed the certificate of the first site",
        );
    }
    Some(Standby { of: source, password_file, ca_file })
}

/// Parses the flags that begin with `--backup-`. Whether the directory is writable is only checked
/// while the node runs, because a full disk must not keep the node from starting.
fn parse_backup(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<BackupSettings> {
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

fn parse_sentinel(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<Sentinel> {
    let port = reader.port_or_off("--sentinel-port", &flags.sentinel_port);
    let name = reader.text("--sentinel-name", &flags.sentinel_name);
    if !is_valid_name(&name) {
        reader.add_error("--sentinel-name", NAME_RULES);
    }
    let choices = ["proxy", "master"];
    let announces_proxy =
        reader.is_first_choice("--sentinel-announce", &flags.sentinel_announce, choices);
    let announce = if announces_proxy { Announce::Proxy } else { Announce::Master };
    port.map(|port| Sentinel { port, name, announce })
}

/// Records an error for every pair of flags that contradict each other.
fn validate_flag_relations(reader: &mut FlagReader<'_>, config: &Config) {
    let timing = &config.timing;
    let format = format_duration;
    if timing.heartbeat * 2 > timing.peer_timeout {
        reader.add_error(
            "--heartbeat",
            format!(
                "{} is more than half of --peer-timeout ({}): one late heartbeat would make a \
                 node look dead; lower it to {} or raise --peer-timeout",
                format(timing.heartbeat),
                format(timing.peer_timeout),
                format(timing.peer_timeout / 2)
            ),
        );
    }
    if timing.election_timeout >= timing.peer_timeout {
        reader.add_error(
            "--election-timeout",
            format!(
                "{} must be below --peer-timeout ({}): an election must end before another node \
                 counts as silent",
                format(timing.election_timeout),
                format(timing.peer_timeout)
            ),
        );
    }
    if timing.bootstrap_timeout < timing.peer_timeout {
        reader.add_error(
            "--bootstrap-timeout",
            format!(
                "{} must not be below --peer-timeout ({}): a node without data would become leader \
                 before it knows which nodes are silent",
                format(timing.bootstrap_timeout),
                format(timing.peer_timeout)
            ),
        );
    }
    if timing.redis_timeout < DEFAULT_BUSY_REPLY_THRESHOLD + Duration::from_secs(1) {
        reader.warnings.push(format!(
            "--redis-timeout: {} is less than 1s above Redis's busy-reply-threshold (5s unless it was \
             changed): a slow script can look like a hung Redis",
            format(timing.redis_timeout)
        ));
    }
    shared::require_service_or_peer(reader, config.services.is_empty() && config.peers.is_empty());
    if config.witness {
        warn_unused_witness_flags(reader, config);
    }
    if config.redis_username.is_some()
        && config.redis_password.is_none()
        && !reader.has_error(&["--redis-password-file"])
    {
        reader.add_error(
            "--redis-username",
            "a user needs a password: give --redis-password-file or HIVE_REDIS_PASSWORD",
        );
    }
    validate_view_secrets(reader, config);
    validate_ports(reader, config);
}

/// Warns about flags for the local Redis, which a witness does not have. Credentials cause no
/// warning, because a witness connects to the master like every other node.
fn warn_unused_witness_flags(reader: &mut FlagReader<'_>, config: &Config) {
    let has_custom_redis = reader
        .default_value("--redis")
        .parse()
        .is_ok_and(|default: SocketAddr| default != config.redis);
    let backup_dir = config.backup.as_ref().map(|backup| &backup.dir);
    let has_rescue_dir =
        config.rescue.as_ref().is_some_and(|rescue| Some(&rescue.dir) != backup_dir);
    let is_set = [
        (has_custom_redis, "--redis"),
        (has_rescue_dir, "--rescue-dir"),
        (config.backup.is_some(), "--backup-dir"),
        (config.restore_from.is_some(), "--restore-from"),
    ];
    for (_, name) in is_set.into_iter().filter(|(is_set, _)| *is_set) {
        reader.warnings.push(format!("{name} is not used: a --witness has no Redis"));
    }
}

/// Rejects a view secret (`--view-secret-file`) that would not limit its holder to reading. Without
/// `--secret-file`, every request from within the pod is allowed anyway. A secret that is in both
/// files allows changes too.
fn validate_view_secrets(reader: &mut FlagReader<'_>, config: &Config) {
    let (view_secrets, secrets) = (&config.view_secrets.secrets, &config.secrets.secrets);
    if view_secrets.is_empty() || reader.has_error(&["--secret-file"]) {
        return;
    }
    if secrets.is_empty() {
        reader.add_error(
            "--view-secret-file",
            "it needs --secret-file: without a secret of the hive nothing is refused in the pod",
        );
    } else if view_secrets.all().iter().any(|secret| secrets.all().contains(secret)) {
        reader.add_error(
            "--view-secret-file",
            "one of its secrets is in --secret-file too and allows everything: create another one",
        );
    }
}

/// Two listeners of this pod must not use the same port.
fn validate_ports(reader: &mut FlagReader<'_>, config: &Config) {
    let ports = config.ports();
    for (index, (flag, port)) in ports.iter().enumerate() {
        if let Some((other, _)) = ports.iter().take(index).find(|(_, used)| used == port) {
            reader.add_error(flag, format!("{port} is the port of {other} too: give each its own"));
        }
        if *port == config.redis.port() && !config.witness {
            reader.add_error(
                flag,
                format!("{port} is the port of Redis (--redis {}): give another", config.redis),
            );
        }
    }
}

/// `--sync-replicas` needs `--members` with enough Redis servers, because an election must know all
/// nodes that may hold an acknowledged write.
fn validate_sync_replicas(reader: &mut FlagReader<'_>, config: &Config) {
    let (replicas, flag) = (config.sync_replicas as usize, "--sync-replicas");
    if config.sync_reads && (replicas == 0 || config.quorum < 2) {
        reader
            .add_error("--sync-reads", "it needs --sync-replicas 1 or more, and --quorum above 1");
    }
    if replicas == 0 || reader.has_error(&[flag, "--members"]) {
        return;
    }
    let data_members = config.members.iter().filter(|member| !member.witness).count();
    if data_members == 0 {
        reader.add_error(
            flag,
            "it needs --members: the names of all nodes, and --quorum more than half of them",
        );
    } else if replicas >= data_members {
        let max = data_members - 1;
        let problem = format!("only {data_members} --members have a Redis: give at most {max}");
        reader.add_error(flag, problem);
    }
    if config.announces_master() {
        reader.warnings.push(String::from(
            "--sentinel-announce master: these clients connect to Redis directly, and their writes are \
             acknowledged without --sync-replicas",
        ));
    }
}

/// Checks `--members` against `--quorum`, and this node's entry against `--witness`.
fn validate_members(reader: &mut FlagReader<'_>, config: &Config) {
    let related_flags = ["--members", "--member-name", "--quorum", "--witness"];
    if config.members.is_empty() || reader.has_error(&related_flags) {
        return;
    }
    let (total, quorum, name) = (config.members.len(), config.quorum as usize, &config.member_name);
    let majority = total / 2 + 1;
    if quorum < majority {
        let problem =
            format!("{quorum} is not more than half of the {total} --members: give {majority}");
        reader.add_error("--quorum", problem);
    } else if quorum > total {
        let problem = format!("{quorum} is more than the {total} --members: give {majority}");
        reader.add_error("--quorum", problem);
    }
    match config.members.iter().find(|member| member.name == *name) {
        _ if name.is_empty() => {
            reader.add_error("--member-name", "this machine has no host name: give the node's name");
        }
        Some(member) if member.witness && !config.witness => reader.add_error(
            "--members",
            format!("{name}, this node, is marked as a witness: give it --witness, or take the mark away"),
        ),
        Some(member) if !member.witness && config.witness => reader.add_error(
            "--members",
            format!("{name}, this node, is a witness: write {name}:witness, or leave out --witness"),
        ),
        Some(_) => {}
        None => reader.warnings.push(format!(
            "--members: {name}, this node, is not listed: it follows and copies, and does not count for \
             --quorum"
        )),
    }
}

fn validate_standby(reader: &mut FlagReader<'_>, config: &Config) {
    if config.standby.is_some() && config.restore_from.is_some() {
        reader.add_error(
            "--standby-of",
            "cannot be used with --restore-from: an old backup would make this hive serve clients. Leave --restore-from out until \
             this site is promoted",
        );
    }
}
