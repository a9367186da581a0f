//! Converts flags to checked settings. Opens nothing, and returns all errors together.
//!
//! Everything else that affects the settings (environment, files, the machine) is collected by the
//! command line and passed in as [`Outside`].

mod advertise;
mod beside;
mod flags;
mod members;
mod outside;
mod read;
mod relations;
mod standby;
mod tls;
mod values;
mod variables;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

pub use advertise::{choose_advertised_ip, default_route_address, has_several_addresses};
pub use beside::{AppProxyConfig, BesideFlags};
pub use flags::{Flags, ForwardingFlags, ProcessFlags};
use hive_election::{Member, NodeId, Place};
use hive_redis::client::TlsFiles;
pub use hive_redis::rdb::Rescue;
use hive_secrets::SecretSource;
pub use outside::{GivenSecret, Outside};
use read::FlagReader;
pub use read::{ConfigError, env_var_name, format_duration, parse_duration, parse_size};
use secrecy::SecretString;
pub use standby::Standby;
pub use variables::{is_quoted, quoted_variable_warnings, unknown_variable_warnings};

/// The name of a hive if neither `--name` nor `--service` is given.
pub const DEFAULT_NAME: &str = "redis-hive";

/// The settings of a sidecar. Every value is in range, and no two contradict each other.
#[derive(Clone, Debug)]
pub struct Config {
    /// The headless Services as given. Names may be short, see [`hive_discovery::absolute_name`].
    pub services: Vec<String>,
    /// Fixed peers.
    pub peers: Vec<NodeId>,
    /// `--advertise`, else `POD_IP`. `None`: call [`choose_advertised_ip`] after the first DNS answer.
    pub advertise: Option<IpAddr>,
    /// Address of the listeners. `::` accepts IPv6 and IPv4, and becomes 0.0.0.0 on machines
    /// without IPv6.
    pub bind: IpAddr,
    /// Port of the peer protocol.
    pub peer_port: u16,
    /// Port of the write endpoint.
    pub proxy_port: u16,
    /// Port of the read endpoint; `None`: there is none.
    pub read_port: Option<u16>,
    /// Port of probes and status.
    pub http_port: u16,
    /// The local Redis.
    pub redis: SocketAddr,
    /// The memory limit of the local Redis in bytes; 0: the memory of its machine.
    pub redis_memory_limit: u64,
    /// ACL user of Redis.
    pub redis_username: Option<String>,
    /// Password of Redis; never printed.
    pub redis_password: Option<SecretString>,
    /// The file from which it is read again; `None`: it does not change.
    pub redis_password_file: Option<PathBuf>,
    /// TLS to Redis; `None`: plain text.
    pub redis_tls: Option<TlsFiles>,
    /// The secrets that other nodes and HTTP clients must have; empty: none.
    pub secrets: SecretSource,
    /// The secrets that proxies beside applications must have; empty: none.
    pub client_secrets: SecretSource,
    /// The view secrets, which allow reading but no changes; empty: none.
    pub view_secrets: SecretSource,
    /// `--name`. `None`: the first service as an absolute name, else [`DEFAULT_NAME`].
    pub name: Option<String>,
    /// All durations.
    pub timing: Timing,
    /// Among equal copies, the node with the lowest value becomes master.
    pub priority: u32,
    /// The number of nodes, including the leader, that must support a leader; 1: no quorum.
    pub quorum: u32,
    /// `--member-name`, else `--pod-name`, else the host name.
    pub member_name: String,
    /// `--pod-name` and `--machine-name`, for people.
    pub place: Place,
    /// The nodes that count for the quorum, in the order of their names; empty: every node that is found counts.
    pub members: Vec<Member>,
    /// The number of replicas in sync without which the master accepts no writes; 0: none needed.
    pub min_replicas: u32,
    /// Other members that must have a write before its reply goes out; 0: none.
    pub sync_replicas: u32,
    /// Members whose copy is lost are not waited for.
    pub sync_preferred: bool,
    /// On the write port replies to reads wait for copies too.
    pub sync_reads: bool,
    /// Where diverged copies are saved before they are overwritten; `None`: they are not saved.
    pub rescue: Option<Rescue>,
    /// Where an empty hive finds its first data; `None`: it begins without.
    pub restore_from: Option<PathBuf>,
    /// The first site, which this hive copies until it is promoted; `None`: this is no standby site.
    pub standby: Option<Standby>,
    /// Where backups are written; `None`: nowhere.
    pub backup: Option<BackupSettings>,
    /// The node votes without a Redis. The `redis` fields then have no meaning, except for
    /// credentials.
    pub witness: bool,
    /// How clients are forwarded.
    pub forwarding: Forwarding,
    /// Maximum number of clients at the same time, at least one.
    pub max_clients: usize,
    /// Maximum number of clients with the same user; 0: no limit.
    pub max_clients_per_user: usize,
    /// The port for clients of Redis Sentinel; `None`: there is none.
    pub sentinel: Option<Sentinel>,
    /// The log and DNS.
    pub process: ProcessConfig,
}

/// How clients are forwarded, by a node or by a proxy beside an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    /// Threads of the proxy, at least one.
    pub threads: usize,
    /// Large values may be forwarded with `splice(2)`.
    pub splice: bool,
    /// Ordinary requests of many clients share connections to the master.
    pub share: bool,
    /// Clients stay connected when the master changes, if nothing they have seen is lost.
    pub move_sessions: bool,
}

/// What every process needs that runs for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessConfig {
    /// The format of the log.
    pub log_format: LogFormat,
    /// The lowest level that is logged.
    pub log_level: tracing::Level,
    /// A DNS server instead of the system's.
    pub dns_server: Option<SocketAddr>,
}

/// The durations, which depend on each other.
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
    /// How long a stopping node with the only complete copy waits until another one starts to copy
    /// it.
    pub last_copy_timeout: Duration,
}

/// Where and how often backups are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// The directory.
    pub dir: PathBuf,
    /// The interval between two backups.
    pub every: Duration,
    /// The number of backups that stay, at least one.
    pub keep: usize,
}

/// The settings for clients of Redis Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentinel {
    /// The port, the same on every node.
    pub port: u16,
    /// The master's name.
    pub name: String,
    /// The addresses that they receive.
    pub announce: Announce,
}

/// Which addresses clients of Redis Sentinel receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announce {
    /// The Redis servers.
    Master,
    /// The endpoints of the nodes.
    Proxy,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// A JSON object on each line.
    Json,
    /// Text for people.
    Text,
}

/// Valid settings with their warnings.
#[derive(Clone, Debug)]
pub struct Checked {
    /// The settings.
    pub config: Config,
    /// One sentence each.
    pub warnings: Vec<String>,
}

/// All errors in the settings; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(index, error)| {
            if index > 0 {
                f.write_str("\n")?;
            }
            error.fmt(f)
        })
    }
}

impl std::error::Error for ConfigErrors {}

impl Config {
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

    /// Whether clients of Redis Sentinel connect to the master's Redis itself.
    pub fn announces_master(&self) -> bool {
        self.sentinel.as_ref().is_some_and(|sentinel| sentinel.announce == Announce::Master)
    }

    /// Whether other machines can reach the peer port without a secret.
    pub fn is_open(&self) -> bool {
        self.secrets.secrets.is_empty() && !self.bind.is_loopback()
    }

    /// Checks the flags together with everything else.
    ///
    /// # Errors
    ///
    /// All errors. Each names its flag and how to correct it.
    pub fn from_flags(flags: &Flags, outside: &Outside) -> Result<Checked, ConfigErrors> {
        let mut reader = FlagReader::new::<Flags>(outside);
        let timing = values::parse_timing(&mut reader, flags);
        let peer_port = reader.port("--peer-port", &flags.peer_port);
        let redis = values::parse_redis_address(&mut reader, flags);
        let username = reader.optional("--redis-username", flags.redis_username.as_ref());
        let config = Config {
            services: values::parse_services(&mut reader, &flags.service),
            peers: values::parse_peers(&mut reader, &flags.peer, peer_port),
            advertise: values::parse_advertise(&mut reader, flags, outside),
            bind: values::parse_bind(&mut reader, flags),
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
            redis_password: values::parse_redis_password(&mut reader, outside),
            redis_password_file: reader
                .file("--redis-password-file", flags.redis_password_file.as_ref()),
            redis_tls: tls::parse_redis_tls(&mut reader, flags, outside),
            secrets: values::parse_secrets(
                &mut reader,
                ["--secret-file", "HIVE_SECRET"],
                &flags.secret_file,
                &outside.secret,
            ),
            client_secrets: values::parse_secrets(
                &mut reader,
                ["--client-secret-file", "HIVE_CLIENT_SECRET"],
                &flags.client_secret_file,
                &outside.client_secret,
            ),
            view_secrets: values::parse_secrets(
                &mut reader,
                ["--view-secret-file", "HIVE_VIEW_SECRET"],
                &flags.view_secret_file,
                &outside.view_secret,
            ),
            name: values::parse_hive_name(&mut reader, flags),
            timing,
            priority: reader.number("--priority", &flags.priority, 0..=1_000_000),
            quorum: reader.number("--quorum", &flags.quorum, 1..=1001),
            member_name: members::parse_member_name(&mut reader, flags, outside),
            place: members::parse_place(&mut reader, flags),
            members: members::parse_members(&mut reader, flags),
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
            rescue: values::parse_rescue(&mut reader, flags, outside),
            restore_from: values::parse_restore_from(&mut reader, flags),
            standby: standby::parse_standby(&mut reader, flags),
            backup: values::parse_backup(&mut reader, flags),
            witness: reader.boolean("--witness", flags.witness.as_ref()),
            forwarding: values::parse_forwarding(&mut reader, &flags.forwarding, outside),
            max_clients: reader.number("--max-clients", &flags.max_clients, 1..=1_000_000) as usize,
            max_clients_per_user: reader.number(
                "--max-clients-per-user",
                &flags.max_clients_per_user,
                0..=1_000_000,
            ) as usize,
            sentinel: values::parse_sentinel(&mut reader, flags),
            process: values::parse_process_config(&mut reader, &flags.process, outside),
        };
        relations::validate_flag_relations(&mut reader, &config);
        members::validate_members(&mut reader, &config);
        standby::validate_standby(&mut reader, &config);
        let FlagReader { errors, warnings, .. } = reader;
        if errors.is_empty() { Ok(Checked { config, warnings }) } else { Err(ConfigErrors(errors)) }
    }
}
