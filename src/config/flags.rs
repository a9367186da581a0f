//! The unchecked input of the settings: the flags of `run`, `check` and `proxy`, and [`Outside`].
//!
//! All flags are strings, which [`crate::Config::from_flags`] parses: clap would stop at the first
//! invalid value, but users want to see all errors at once.
//!
//! The doc comments of the flags are the text of `--help` and of the tables in `docs/`.

use std::collections::BTreeSet;

use clap::Args;
use hive_secrets::{Secrets, SecretsError};
use secrecy::SecretString;

#[cfg(doc)]
use crate::AppProxyConfig;

/// The settings of the sidecar. Each flag is also an environment variable: `HIVE_` and the flag in
/// upper case, `_` for `-`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// DNS name that resolves to the addresses of all sidecars, usually a headless Service. A name
    /// in /etc/hosts also works. May be repeated
    #[arg(long, env = "HIVE_SERVICE", value_name = "NAME", value_delimiter = ',')]
    pub service: Vec<String>,

    /// Address of another sidecar, in addition to --service or instead of it. May be repeated
    #[arg(long, env = "HIVE_PEER", value_name = "IP[:PORT]", value_delimiter = ',')]
    pub peer: Vec<String>,

    /// IP address at which the other sidecars reach this sidecar and its Redis [default: POD_IP,
    /// else the local address that DNS lists, else the address of the default route]
    #[arg(long, env = "HIVE_ADVERTISE", value_name = "IP")]
    pub advertise: Option<String>,

    /// IP address on which the sidecar listens, for all its ports. `::` accepts IPv6 and IPv4, and
    /// falls back to 0.0.0.0 on a host without IPv6
    #[arg(long, env = "HIVE_BIND", value_name = "IP", default_value = "::")]
    pub bind: String,

    /// Port on which the sidecars exchange heartbeats and votes
    #[arg(long, env = "HIVE_PEER_PORT", value_name = "PORT", default_value = "6390")]
    pub peer_port: String,

    /// Port for clients that write (the write port). The sidecar forwards them to the current
    /// master
    #[arg(long, env = "HIVE_PROXY_PORT", value_name = "PORT", default_value = "6380")]
    pub proxy_port: String,

    /// Port for clients that only read (the read port). The sidecar forwards them to the local
    /// Redis while it is in sync, and otherwise to the master. 0 disables the port
    #[arg(long, env = "HIVE_READ_PORT", value_name = "PORT", default_value = "6381")]
    pub read_port: String,

    /// HTTP port for health probes, status, metrics and the web page
    #[arg(long, env = "HIVE_HTTP_PORT", value_name = "PORT", default_value = "6391")]
    pub http_port: String,

    /// Address of the Redis that this sidecar manages. Other pods or hosts connect to the same port
    /// at the --advertise address
    #[arg(long, env = "HIVE_REDIS", value_name = "IP:PORT", default_value = "127.0.0.1:6379")]
    pub redis: String,

    /// Memory limit of the Redis container, such as 1073741824 or 1GiB. Redis does not know this
    /// limit, and the sidecar uses it only to warn when memory runs low. 0 means the memory of the
    /// host
    #[arg(long, env = "HIVE_REDIS_MEMORY_LIMIT", value_name = "SIZE", default_value = "0")]
    pub redis_memory_limit: String,

    /// ACL user with which the sidecar logs in to Redis, and replicas log in to the master
    #[arg(long, env = "HIVE_REDIS_USERNAME", value_name = "USER")]
    pub redis_username: Option<String>,

    /// File with the Redis password (or set HIVE_REDIS_PASSWORD). If the file has several lines,
    /// the sidecar uses the first password, and tries the others if Redis refuses it. The file is
    /// reloaded when it changes
    #[arg(long, env = "HIVE_REDIS_PASSWORD_FILE", value_name = "FILE")]
    pub redis_password_file: Option<String>,

    /// File that defines the ACL users of your applications, as lines `user NAME on
    /// password-file=PATH RULES`. The sidecar creates these users in the local Redis, and deletes
    /// other application users. The file is reloaded when it changes
    #[arg(long, env = "HIVE_USERS_FILE", value_name = "FILE")]
    pub users_file: Option<String>,

    /// Use TLS for all connections to Redis servers, including replication. The port in --redis
    /// must then be their tls-port
    #[arg(long, env = "HIVE_REDIS_TLS", value_name = "true|false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub redis_tls: Option<String>,

    /// PEM file with the CA certificates that signed the Redis servers' certificates. This file,
    /// --redis-cert and --redis-key are reloaded when they change
    #[arg(long, env = "HIVE_REDIS_CA", value_name = "FILE")]
    pub redis_ca: Option<String>,

    /// PEM file with the client certificate that the sidecar presents to Redis
    #[arg(long, env = "HIVE_REDIS_CERT", value_name = "FILE")]
    pub redis_cert: Option<String>,

    /// PEM file with the private key for --redis-cert
    #[arg(long, env = "HIVE_REDIS_KEY", value_name = "FILE")]
    pub redis_key: Option<String>,

    /// Host name to expect in the certificate of every Redis server [default: the address of the
    /// server]
    #[arg(long, env = "HIVE_REDIS_TLS_SERVER_NAME", value_name = "NAME")]
    pub redis_tls_server_name: Option<String>,

    /// File with the shared secret by which the sidecars authenticate each other (or set
    /// HIVE_SECRET). If the file has several lines, the sidecar uses the first secret and accepts
    /// all of them. The file is reloaded when it changes
    #[arg(long, env = "HIVE_SECRET_FILE", value_name = "FILE")]
    pub secret_file: Option<String>,

    /// File with the secret that `redis-hive proxy` needs to ask where the master is (or set
    /// HIVE_CLIENT_SECRET). This secret allows nothing else. Without it, anyone may ask. The file
    /// is reloaded when it changes
    #[arg(long, env = "HIVE_CLIENT_SECRET_FILE", value_name = "FILE")]
    pub client_secret_file: Option<String>,

    /// File with a read-only secret, which allows listing clients and viewing imports (or set
    /// HIVE_VIEW_SECRET). Requires --secret-file. The file is reloaded when it changes
    #[arg(long, env = "HIVE_VIEW_SECRET_FILE", value_name = "FILE")]
    pub view_secret_file: Option<String>,

    /// Name of the hive. Sidecars with different names never join the same hive [default: the first
    /// --service as a fully qualified name]
    #[arg(long, env = "HIVE_NAME", value_name = "NAME")]
    pub name: Option<String>,

    /// How often the sidecar sends a heartbeat to each of the other sidecars
    #[arg(long, env = "HIVE_HEARTBEAT", value_name = "TIME", default_value = "200ms")]
    pub heartbeat: String,

    /// A sidecar that has not responded for this long is considered dead
    #[arg(long, env = "HIVE_PEER_TIMEOUT", value_name = "TIME", default_value = "1s")]
    pub peer_timeout: String,

    /// A Redis that accepts connections but does not answer for this long is considered dead
    #[arg(long, env = "HIVE_REDIS_TIMEOUT", value_name = "TIME", default_value = "7s")]
    pub redis_timeout: String,

    /// How long an election waits for the votes of the sidecars that are reachable
    #[arg(long, env = "HIVE_ELECTION_TIMEOUT", value_name = "TIME", default_value = "250ms")]
    pub election_timeout: String,

    /// How long a sidecar with an empty Redis waits before it may become leader, if another sidecar
    /// is listed in DNS or --peer but does not respond. It waits because the other sidecar's Redis
    /// may have data
    #[arg(long, env = "HIVE_BOOTSTRAP_TIMEOUT", value_name = "TIME", default_value = "10s")]
    pub bootstrap_timeout: String,

    /// How long a client is kept waiting while there is no master, before it receives an error
    #[arg(long, env = "HIVE_HOLD_TIMEOUT", value_name = "TIME", default_value = "10s")]
    pub hold_timeout: String,

    /// The longest time for which a sidecar keeps serving its connected clients when it shuts down
    #[arg(long, env = "HIVE_DRAIN_TIMEOUT", value_name = "TIME", default_value = "15s")]
    pub drain_timeout: String,

    /// How long a sidecar delays its shutdown if its Redis is the only one with all the data. If
    /// another Redis starts a full sync within this time, the sidecar stays for as long as the sync
    /// makes progress. A second SIGTERM stops the sidecar at once, which can lose the data
    #[arg(long, env = "HIVE_LAST_COPY_TIMEOUT", value_name = "TIME", default_value = "60s")]
    pub last_copy_timeout: String,

    /// Time between SIGTERM and SIGKILL, such as the pod's terminationGracePeriodSeconds. If
    /// another sidecar is down, and --quorum or --sync-replicas cannot be met without this one,
    /// this sidecar delays its shutdown until shortly before the time is up
    #[arg(long, env = "HIVE_STOP_GRACE_PERIOD", value_name = "TIME", default_value = "90s")]
    pub stop_grace_period: String,

    /// Number of sidecars that must support a leader, including the leader itself. Use more than
    /// half of all sidecars, or 1 for no quorum. With a quorum there are never two masters, and a
    /// failover takes about --peer-timeout
    #[arg(long, env = "HIVE_QUORUM", value_name = "N", default_value = "1")]
    pub quorum: String,

    /// Names of the voting members: the sidecars that count toward --quorum. Use the same list
    /// everywhere, and write a --witness as NAME:witness. A sidecar that is not listed still joins
    /// the hive, but does not count toward the quorum. Without the list, every discovered address
    /// does
    #[arg(long, env = "HIVE_MEMBERS", value_name = "NAME,NAME,...", value_delimiter = ',')]
    pub members: Vec<String>,

    /// Name of this sidecar, as it appears in --members and in status output [default: --pod-name,
    /// else the host name]
    #[arg(long, env = "HIVE_MEMBER_NAME", value_name = "NAME")]
    pub member_name: Option<String>,

    /// Name of this sidecar's pod, which status output shows beside its address. With this flag,
    /// status suggests commands for Kubernetes
    #[arg(long, env = "HIVE_POD_NAME", value_name = "NAME")]
    pub pod_name: Option<String>,

    /// Kubernetes namespace of this sidecar's pod, for the kubectl commands that status suggests
    #[arg(long, env = "HIVE_NAMESPACE", value_name = "NAME")]
    pub namespace: Option<String>,

    /// Name of the Kubernetes node or host on which this sidecar runs, for status output
    #[arg(long, env = "HIVE_MACHINE_NAME", value_name = "NAME")]
    pub machine_name: Option<String>,

    /// Number of replicas that must have a write before the client gets its reply. No election
    /// loses such a write. Only replicas listed in --members can confirm writes. With 0, replies do
    /// not wait. Use the same value on every sidecar
    #[arg(long, env = "HIVE_SYNC_REPLICAS", value_name = "K", default_value = "0")]
    pub sync_replicas: String,

    /// What happens when too few replicas are in sync for --sync-replicas. With `required`, writes
    /// wait. With `preferred`, writes do not wait for a replica that reports that it has lost its
    /// data or is shutting down, so they are less safe until it is back
    #[arg(long, env = "HIVE_SYNC_MODE")]
    #[arg(value_name = "required|preferred", default_value = "required")]
    pub sync_mode: String,

    /// Whether replies to reads also wait for replicas, as replies to writes do. With `on`, clients
    /// of the write port never see data that a failover could still lose. Requires --sync-replicas
    /// and --quorum
    #[arg(long, env = "HIVE_SYNC_READS", value_name = "on|off", default_value = "off")]
    pub sync_reads: String,

    /// Number of replicas that must be connected for the master to accept writes. When replicas are
    /// missing, the leader lowers the number so that writes continue, but never below --quorum
    /// minus 1
    #[arg(long, env = "HIVE_MIN_REPLICAS_TO_WRITE", value_name = "N", default_value = "0")]
    pub min_replicas_to_write: String,

    /// Preference for becoming master: among servers with equally recent data, the lowest number
    /// wins. The exception is 0: such a Redis is master only until another one can take over
    #[arg(long, env = "HIVE_PRIORITY", value_name = "N", default_value = "100")]
    pub priority: String,

    /// Directory in which data is saved as an RDB file before it is overwritten. That happens after
    /// a split brain, and during a restore or an import [default: the value of --backup-dir]
    #[arg(long, env = "HIVE_RESCUE_DIR", value_name = "DIR")]
    pub rescue_dir: Option<String>,

    /// Maximum total size of the files in --rescue-dir, such as 512MB or 2GiB. The oldest files are
    /// deleted to meet the limit once a new file is complete. A data set larger than the limit is
    /// not saved. The default limit grows to four times the largest data set
    #[arg(long, env = "HIVE_RESCUE_MAX_BYTES", value_name = "SIZE", default_value = "1GiB")]
    pub rescue_max_bytes: String,

    /// Directory for scheduled backups (RDB files). One sidecar of the hive writes them, taking the
    /// data from a replica. The sidecars may share the directory, or have one each
    #[arg(long, env = "HIVE_BACKUP_DIR", value_name = "DIR")]
    pub backup_dir: Option<String>,

    /// How often a backup is written to --backup-dir
    #[arg(long, env = "HIVE_BACKUP_EVERY", value_name = "TIME", default_value = "6h")]
    pub backup_every: String,

    /// Number of backups to keep in --backup-dir. The oldest is deleted after a new one is written
    #[arg(long, env = "HIVE_BACKUP_KEEP", value_name = "N", default_value = "28")]
    pub backup_keep: String,

    /// If the data shrinks to less than half, as after FLUSHALL, keep the largest earlier backup in
    /// addition to the newest ones
    #[arg(long, env = "HIVE_BACKUP_KEEP_LARGEST", value_name = "on|off", default_value = "on")]
    pub backup_keep_largest: String,

    /// Directory with backups to start from when every Redis of the hive is empty. The hive loads
    /// the newest backup that any sidecar finds in this directory or, if there is none, another RDB
    /// file in it
    #[arg(long, env = "HIVE_RESTORE_FROM", value_name = "DIR")]
    pub restore_from: Option<String>,

    /// Name of a backup that is downloaded into --restore-from before the sidecar starts. `status`
    /// then says whether it was loaded, and a hive that finds no backup waits instead of starting
    /// empty
    #[arg(long, env = "HIVE_EXPECTED_BACKUP", value_name = "NAME")]
    pub expected_backup: Option<String>,

    /// Whether the data is kept on disk. With `aof`, the hive restarts from the append-only files
    /// after all servers have stopped. That requires --members, and Redis 7.0 or newer or Valkey
    /// with `appendonly yes`. With `off`, the data is only in memory
    #[arg(long, env = "HIVE_PERSISTENCE", value_name = "off|aof", default_value = "off")]
    pub persistence: String,

    /// Path at which the sidecar sees the data directory (`dir`) of the local Redis. With
    /// --persistence aof, the sidecar keeps a state file in it that says how recent the data is
    #[arg(long, env = "HIVE_DATA_DIR", value_name = "DIR", default_value = "/data")]
    pub data_dir: String,

    /// After an outage, wait for every sidecar in --members, because any volume might be missing
    /// acknowledged writes. Set this before you restore a volume from a snapshot. Applies to
    /// --persistence aof with --sync-replicas
    #[arg(long, env = "HIVE_WAIT_FOR_ALL_VOLUMES", value_name = "true|false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub wait_for_all_volumes: Option<String>,

    /// Run this hive as a standby site, which replicates from the primary site at this address. A
    /// standby site refuses clients until you promote it with `redis-hive import cutover`. The
    /// address is redis://[USER@]HOST[:PORT], rediss:// for TLS, or
    /// redis+sentinel://HOST[:PORT]/NAME
    #[arg(long, env = "HIVE_STANDBY_OF", value_name = "ADDRESS")]
    pub standby_of: Option<String>,

    /// File with the Redis password of the site in --standby-of (or set HIVE_IMPORT_PASSWORD)
    #[arg(long, env = "HIVE_STANDBY_PASSWORD_FILE", value_name = "FILE")]
    pub standby_password_file: Option<String>,

    /// PEM file with the CA certificates of the site in --standby-of, if its address is rediss://
    #[arg(long, env = "HIVE_STANDBY_CA_FILE", value_name = "FILE")]
    pub standby_ca_file: Option<String>,

    /// Run as a witness: a sidecar that votes in elections but has no Redis of its own. A witness
    /// ignores --redis, but uses the Redis login settings to connect to the master
    #[arg(long, env = "HIVE_WITNESS", value_name = "true|false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub witness: Option<String>,

    /// How clients are forwarded.
    #[command(flatten)]
    pub forwarding: ForwardingFlags,

    /// Maximum number of client connections on this sidecar's write and read ports together.
    /// Further clients receive an error. All sidecars together also stay at least 64 connections
    /// below the master's maxclients
    #[arg(long, env = "HIVE_MAX_CLIENTS", value_name = "N", default_value = "10000")]
    pub max_clients: String,

    /// Maximum number of connections for each ACL user, on the write and read ports together.
    /// Clients that have not logged in belong to the user `default`. 0 means no limit
    #[arg(long, env = "HIVE_MAX_CLIENTS_PER_USER", value_name = "N", default_value = "0")]
    pub max_clients_per_user: String,

    /// Port on which the sidecar answers like a Redis Sentinel, usually 26379. Use the same port on
    /// all sidecars. 0 disables the port
    #[arg(long, env = "HIVE_SENTINEL_PORT", value_name = "PORT", default_value = "0")]
    pub sentinel_port: String,

    /// Master name that Sentinel clients ask for on --sentinel-port
    #[arg(long, env = "HIVE_SENTINEL_NAME", value_name = "NAME", default_value = "mymaster")]
    pub sentinel_name: String,

    /// Which addresses Sentinel clients are sent to. With `proxy`, they get the leader's write port
    /// and the sidecars' read ports. With `master`, they get the Redis servers themselves, and
    /// bypass the sidecars
    #[arg(long, env = "HIVE_SENTINEL_ANNOUNCE")]
    #[arg(value_name = "proxy|master", default_value = "proxy")]
    pub sentinel_announce: String,

    /// The log and DNS.
    #[command(flatten)]
    pub process: ProcessFlags,
}

/// The flags as text, which [`AppProxyConfig::from_flags`] validates.
#[derive(Args, Clone, Debug)]
pub struct BesideFlags {
    /// DNS name that resolves to the addresses of all sidecars, usually a headless Service. A name
    /// in /etc/hosts also works. May be repeated
    #[arg(long, env = "HIVE_SERVICE", value_name = "NAME", value_delimiter = ',')]
    pub service: Vec<String>,

    /// Address of a sidecar, in addition to --service or instead of it. The port defaults to
    /// --http-port. May be repeated
    #[arg(long, env = "HIVE_PEER", value_name = "IP[:PORT]", value_delimiter = ',')]
    pub peer: Vec<String>,

    /// Address on which this proxy accepts the application's Redis connections
    #[arg(long, env = "HIVE_LISTEN", value_name = "IP:PORT", default_value = "127.0.0.1:6379")]
    pub listen: String,

    /// Port on which this proxy serves /metrics, /clients and /livez. Without an IP address, it
    /// listens on 127.0.0.1
    #[arg(long, env = "HIVE_HTTP_LISTEN", value_name = "[IP:]PORT")]
    pub http_listen: Option<String>,

    /// HTTP port of the hive's sidecars (their --http-port), which this proxy asks where the master
    /// is
    #[arg(long, env = "HIVE_HTTP_PORT", value_name = "PORT", default_value = "6391")]
    pub http_port: String,

    /// File with the secret from the sidecars' --client-secret-file, if they have one (or set
    /// HIVE_CLIENT_SECRET). The file is reloaded when it changes
    #[arg(long, env = "HIVE_CLIENT_SECRET_FILE", value_name = "FILE")]
    pub client_secret_file: Option<String>,

    /// If a sidecar has not responded for this long, the proxy switches to another one. If the
    /// sidecars have a longer --peer-timeout, the proxy uses their value
    #[arg(long, env = "HIVE_PEER_TIMEOUT", value_name = "TIME", default_value = "1s")]
    pub peer_timeout: String,

    /// How long a client is kept waiting while there is no master, before it receives an error
    #[arg(long, env = "HIVE_HOLD_TIMEOUT", value_name = "TIME", default_value = "10s")]
    pub hold_timeout: String,

    /// The longest time for which the proxy keeps serving its connected clients when it shuts down
    #[arg(long, env = "HIVE_DRAIN_TIMEOUT", value_name = "TIME", default_value = "15s")]
    pub drain_timeout: String,

    /// How clients are forwarded.
    #[command(flatten)]
    pub forwarding: ForwardingFlags,

    /// Maximum number of client connections. Further clients receive an error
    #[arg(long, env = "HIVE_MAX_CLIENTS", value_name = "N", default_value = "10000")]
    pub max_clients: String,

    /// The log and DNS.
    #[command(flatten)]
    pub process: ProcessFlags,
}

/// How clients are forwarded, by a node or by a proxy beside an application.
#[derive(Args, Clone, Debug)]
pub struct ForwardingFlags {
    /// Number of threads that forward client traffic, limited to the number of available CPUs
    #[arg(long, env = "HIVE_PROXY_THREADS", value_name = "N", default_value = "2")]
    pub proxy_threads: String,

    /// How large values are forwarded. With `auto`, they stay inside the kernel, using splice(2).
    /// With `off`, all data is copied through this process
    #[arg(long, env = "HIVE_SPLICE", value_name = "auto|off", default_value = "auto")]
    pub splice: String,

    /// Whether clients share connections to the master. With `session`, every client has its own
    /// connection. With `shared`, ordinary requests of many clients share connections, which saves
    /// CPU time in Redis
    #[arg(long, env = "HIVE_POOL_MODE", value_name = "session|shared", default_value = "session")]
    pub pool_mode: String,

    /// Whether client connections survive a change of master. With `on`, a connection continues on
    /// the new master if that is safe. With `off`, all clients are disconnected
    #[arg(long, env = "HIVE_MOVE_SESSIONS", value_name = "on|off", default_value = "on")]
    pub move_sessions: String,

    /// Whether to notify client libraries that they are waiting for a master, so that they extend
    /// their timeouts. Libraries ask for this with CLIENT MAINT_NOTIFICATIONS. With `off`, that
    /// command is refused, as Redis itself refuses it
    #[arg(long, env = "HIVE_MAINT_NOTIFICATIONS", value_name = "on|off", default_value = "on")]
    pub maint_notifications: String,

    /// Whether to disconnect clients that stall in large transfers once their socket buffers take
    /// about 100 MiB together. With `off`, each such client can take several MiB of memory
    #[arg(long, env = "HIVE_LIMIT_STALLED_CLIENTS", value_name = "on|off", default_value = "on")]
    pub limit_stalled_clients: String,
}

/// What every process needs that runs for long.
#[derive(Args, Clone, Debug)]
pub struct ProcessFlags {
    /// Format of the log: json or text [default: json in a container, else text]
    #[arg(long, env = "HIVE_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<String>,

    /// How much to log: error, warn, info, debug or trace
    #[arg(long, env = "HIVE_LOG_LEVEL", value_name = "LEVEL", default_value = "info")]
    pub log_level: String,

    /// Ask this DNS server instead of the servers in /etc/resolv.conf
    #[arg(long, env = "HIVE_DNS_SERVER", value_name = "IP:PORT", hide = true)]
    pub dns_server: Option<String>,
}

/// Everything besides the flags that affects the settings: variables, the contents of files, and
/// facts about the machine. `cli::args::parse` collects it.
#[derive(Clone, Debug, Default)]
pub struct Outside {
    /// `POD_IP`, which the pod sets from the downward API of Kubernetes.
    pub pod_ip: Option<String>,
    /// The host name; in Kubernetes the name of the pod.
    pub host_name: Option<String>,
    /// `HIVE_REDIS_PASSWORD`, or why it could not be read.
    pub password: Option<Result<SecretString, SecretsError>>,
    /// The first line of `--redis-password-file`, or why it could not be read.
    pub password_file: Option<Result<SecretString, String>>,
    /// The errors and warnings for the lines of `--users-file`, or why it could not be read.
    pub users_file: Option<Result<Vec<String>, String>>,
    /// Warnings about passwords and variables, as sentences.
    pub odd: Vec<String>,
    /// Errors in the files for TLS to Redis: the flag and the problem.
    pub redis_tls: Vec<(&'static str, String)>,
    /// `HIVE_SECRET` and `--secret-file`.
    pub secret: GivenSecret,
    /// `HIVE_CLIENT_SECRET` and `--client-secret-file`.
    pub client_secret: GivenSecret,
    /// `HIVE_VIEW_SECRET` and `--view-secret-file`.
    pub view_secret: GivenSecret,
    /// Whether `--rescue-dir` is writable, or why not; `None` without the flag.
    pub rescue_dir: Option<Result<(), String>>,
    /// The flags, without dashes, whose value came from the environment.
    pub from_env: BTreeSet<String>,
    /// The flags in `from_env` whose value is enclosed in quotes.
    pub quoted: BTreeSet<String>,
    /// Whether the process runs in a container, where the log is JSON by default.
    pub in_container: bool,
    /// The number of CPUs that this process may use; 0 if unknown.
    pub cpus: usize,
}

/// The two places in which a secret can be given. Each is `None` if it is not used, and an error if
/// it cannot be read.
#[derive(Clone, Debug, Default)]
pub struct GivenSecret {
    pub variable: Option<Result<SecretString, SecretsError>>,
    pub file: Option<Result<Secrets, SecretsError>>,
}
