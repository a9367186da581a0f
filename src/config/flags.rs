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
    /// Name of the headless Service that lists all nodes, in DNS or /etc/hosts; may be repeated
    #[arg(long, env = "HIVE_SERVICE", value_name = "NAME", value_delimiter = ',')]
    pub service: Vec<String>,

    /// Address of another node, in addition to --service or instead of it; may be repeated
    #[arg(long, env = "HIVE_PEER", value_name = "IP[:PORT]", value_delimiter = ',')]
    pub peer: Vec<String>,

    /// IP address at which other nodes reach this one [default: POD_IP, else the local address that
    /// DNS lists, else the address of the default route]
    #[arg(long, env = "HIVE_ADVERTISE", value_name = "IP")]
    pub advertise: Option<String>,

    /// Address of all listeners; `::` accepts IPv6 and IPv4, and becomes 0.0.0.0 on a machine
    /// without IPv6
    #[arg(long, env = "HIVE_BIND", value_name = "IP", default_value = "::")]
    pub bind: String,

    /// Port for the other nodes
    #[arg(long, env = "HIVE_PEER_PORT", value_name = "PORT", default_value = "6390")]
    pub peer_port: String,

    /// Port of the write endpoint, which always leads to the current master
    #[arg(long, env = "HIVE_PROXY_PORT", value_name = "PORT", default_value = "6380")]
    pub proxy_port: String,

    /// Port of the read endpoint, which leads to the local Redis while its copy is in sync,
    /// otherwise to the master; 0 = off
    #[arg(long, env = "HIVE_READ_PORT", value_name = "PORT", default_value = "6381")]
    pub read_port: String,

    /// Port of probes, status, metrics and the web page
    #[arg(long, env = "HIVE_HTTP_PORT", value_name = "PORT", default_value = "6391")]
    pub http_port: String,

    /// Address of the local Redis; other nodes connect to the same port of this node
    #[arg(long, env = "HIVE_REDIS", value_name = "IP:PORT", default_value = "127.0.0.1:6379")]
    pub redis: String,

    /// Memory limit of the container of Redis, such as 1073741824 or 1GiB, because Redis does not
    /// know it. It is only used to warn when memory gets short. 0 = the memory of the machine
    #[arg(long, env = "HIVE_REDIS_MEMORY_LIMIT", value_name = "SIZE", default_value = "0")]
    pub redis_memory_limit: String,

    /// ACL user for redis-hive and for replication
    #[arg(long, env = "HIVE_REDIS_USERNAME", value_name = "USER")]
    pub redis_username: Option<String>,

    /// File with the password of Redis; or set HIVE_REDIS_PASSWORD. If it has several lines, the
    /// first password is used, and the others if Redis refuses it. Changes are noticed at run time
    #[arg(long, env = "HIVE_REDIS_PASSWORD_FILE", value_name = "FILE")]
    pub redis_password_file: Option<String>,

    /// File with the users of applications, as lines `user NAME on password-file=PATH RULES`. The
    /// local Redis gets these users, and loses others. Changes are noticed at run time
    #[arg(long, env = "HIVE_USERS_FILE", value_name = "FILE")]
    pub users_file: Option<String>,

    /// Use TLS for all Redis servers, also for replication: the port in --redis is their tls-port
    #[arg(long, env = "HIVE_REDIS_TLS", value_name = "true|false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub redis_tls: Option<String>,

    /// PEM file with the CA certificates that signed the certificates of Redis. Changes of this
    /// file and the next two are noticed at run time
    #[arg(long, env = "HIVE_REDIS_CA", value_name = "FILE")]
    pub redis_ca: Option<String>,

    /// PEM file with the client certificate for Redis
    #[arg(long, env = "HIVE_REDIS_CERT", value_name = "FILE")]
    pub redis_cert: Option<String>,

    /// PEM file with the key of --redis-cert
    #[arg(long, env = "HIVE_REDIS_KEY", value_name = "FILE")]
    pub redis_key: Option<String>,

    /// Name in the certificates of all Redis servers [default: the address of the server]
    #[arg(long, env = "HIVE_REDIS_TLS_SERVER_NAME", value_name = "NAME")]
    pub redis_tls_server_name: Option<String>,

    /// File with the secret that all nodes share; or set HIVE_SECRET. If it has several lines, the
    /// first secret is used and all are accepted. Changes are noticed at run time
    #[arg(long, env = "HIVE_SECRET_FILE", value_name = "FILE")]
    pub secret_file: Option<String>,

    /// File with a secret that only allows `redis-hive proxy` to read routes; or set
    /// HIVE_CLIENT_SECRET. Without it, reading routes needs no secret. Changes are noticed at run
    /// time
    #[arg(long, env = "HIVE_CLIENT_SECRET_FILE", value_name = "FILE")]
    pub client_secret_file: Option<String>,

    /// File with a view secret, which allows reading clients and imports, but no changes; or set
    /// HIVE_VIEW_SECRET. It needs --secret-file. Changes are noticed at run time
    #[arg(long, env = "HIVE_VIEW_SECRET_FILE", value_name = "FILE")]
    pub view_secret_file: Option<String>,

    /// Name of the hive; nodes with different names never form one hive [default: the first
    /// --service as an absolute name]
    #[arg(long, env = "HIVE_NAME", value_name = "NAME")]
    pub name: Option<String>,

    /// Interval between messages to each other node
    #[arg(long, env = "HIVE_HEARTBEAT", value_name = "TIME", default_value = "200ms")]
    pub heartbeat: String,

    /// A node that is silent for this long is considered dead
    #[arg(long, env = "HIVE_PEER_TIMEOUT", value_name = "TIME", default_value = "1s")]
    pub peer_timeout: String,

    /// A Redis that accepts connections but does not answer for this long is considered dead
    #[arg(long, env = "HIVE_REDIS_TIMEOUT", value_name = "TIME", default_value = "7s")]
    pub redis_timeout: String,

    /// How long an election waits for answers of reachable nodes
    #[arg(long, env = "HIVE_ELECTION_TIMEOUT", value_name = "TIME", default_value = "250ms")]
    pub election_timeout: String,

    /// How long an empty node waits for a listed node that does not answer, before it may lead
    #[arg(long, env = "HIVE_BOOTSTRAP_TIMEOUT", value_name = "TIME", default_value = "10s")]
    pub bootstrap_timeout: String,

    /// How long a client waits for a master before it receives an error
    #[arg(long, env = "HIVE_HOLD_TIMEOUT", value_name = "TIME", default_value = "10s")]
    pub hold_timeout: String,

    /// How long a stopping node serves its clients at most
    #[arg(long, env = "HIVE_DRAIN_TIMEOUT", value_name = "TIME", default_value = "15s")]
    pub drain_timeout: String,

    /// How long a stopping node that holds the only complete copy waits for another node to start
    /// copying it. Then it waits as long as the copy makes progress. A second SIGTERM stops it at
    /// once
    #[arg(long, env = "HIVE_LAST_COPY_TIMEOUT", value_name = "TIME", default_value = "60s")]
    pub last_copy_timeout: String,

    /// Time from SIGTERM until this process is killed. A stopping member that --quorum or
    /// --sync-replicas needs, because another member is missing, stays until shortly before that
    #[arg(long, env = "HIVE_STOP_GRACE_PERIOD", value_name = "TIME", default_value = "90s")]
    pub stop_grace_period: String,

    /// Number of nodes, including the leader, that must support a leader: more than half of all
    /// nodes, or 1 = no quorum. With a quorum there are never two masters, and a failover takes
    /// about --peer-timeout
    #[arg(long, env = "HIVE_QUORUM", value_name = "N", default_value = "1")]
    pub quorum: String,

    /// Names of all nodes that count for --quorum, the same on every node; a witness as NAME:witness. A
    /// node that is not listed follows, and does not count. Without the list all addresses count
    #[arg(long, env = "HIVE_MEMBERS", value_name = "NAME,NAME,...", value_delimiter = ',')]
    pub members: Vec<String>,

    /// The name of this node, for people and in --members [default: --pod-name, else the host name]
    #[arg(long, env = "HIVE_MEMBER_NAME", value_name = "NAME")]
    pub member_name: Option<String>,

    /// Name of the pod, displayed with the address
    #[arg(long, env = "HIVE_POD_NAME", value_name = "NAME")]
    pub pod_name: Option<String>,

    /// Name of the machine (in Kubernetes: the node), displayed with the address
    #[arg(long, env = "HIVE_MACHINE_NAME", value_name = "NAME")]
    pub machine_name: Option<String>,

    /// The number of other --members that must have a write before the client gets its reply. No election
    /// loses such a write. 0: replies do not wait. The same on every node
    #[arg(long, env = "HIVE_SYNC_REPLICAS", value_name = "K", default_value = "0")]
    pub sync_replicas: String,

    /// With --sync-replicas. required: writes wait while too few copies are there; preferred: members whose
    /// copy is lost are not waited for
    #[arg(long, env = "HIVE_SYNC_MODE")]
    #[arg(value_name = "required|preferred", default_value = "required")]
    pub sync_mode: String,

    /// With --sync-replicas and --quorum. on = the write port shows no data that can still be lost: replies to
    /// reads wait like replies to writes; off = reads do not wait
    #[arg(long, env = "HIVE_SYNC_READS", value_name = "on|off", default_value = "off")]
    pub sync_reads: String,

    /// The master accepts writes only while this many replicas are connected. The number is lowered
    /// automatically when replicas are missing, but never below --quorum minus 1
    #[arg(long, env = "HIVE_MIN_REPLICAS_TO_WRITE", value_name = "N", default_value = "0")]
    pub min_replicas_to_write: String,

    /// Among equal copies, the node with the smallest number becomes master; 0 = standby, which leads only until
    /// another node can
    #[arg(long, env = "HIVE_PRIORITY", value_name = "N", default_value = "100")]
    pub priority: String,

    /// Directory in which data is saved before it is overwritten (RDB files): after a split brain, at a
    /// restore and at an import [default: the value of --backup-dir]
    #[arg(long, env = "HIVE_RESCUE_DIR", value_name = "DIR")]
    pub rescue_dir: Option<String>,

    /// Maximum size of all files in --rescue-dir together, such as 512MB or 2GiB: the oldest files
    /// are deleted when a new one is complete, and a copy that is larger is not saved. The default
    /// grows to four times the largest copy
    #[arg(long, env = "HIVE_RESCUE_MAX_BYTES", value_name = "SIZE", default_value = "1GiB")]
    pub rescue_max_bytes: String,

    /// Directory for backups (RDB files). One node of the hive writes them, from a replica. Nodes may
    /// share the directory, or have one each
    #[arg(long, env = "HIVE_BACKUP_DIR", value_name = "DIR")]
    pub backup_dir: Option<String>,

    /// Interval between two backups
    #[arg(long, env = "HIVE_BACKUP_EVERY", value_name = "TIME", default_value = "6h")]
    pub backup_every: String,

    /// Number of backups that stay in --backup-dir: after a new one the oldest is deleted
    #[arg(long, env = "HIVE_BACKUP_KEEP", value_name = "N", default_value = "28")]
    pub backup_keep: String,

    /// Directory with backups. If all nodes are empty, the hive loads the newest backup that any node
    /// has there, or else another RDB file
    #[arg(long, env = "HIVE_RESTORE_FROM", value_name = "DIR")]
    pub restore_from: Option<String>,

    /// aof = the data outlives all nodes, in the append-only file of each Redis; it needs --members,
    /// and Redis 7.0 or Valkey with `appendonly yes`. off = the data is only in memory
    #[arg(long, env = "HIVE_PERSISTENCE", value_name = "off|aof", default_value = "off")]
    pub persistence: String,

    /// With --persistence aof: the directory of the local Redis (its `dir`), as this process sees it.
    /// The node records there how recent the data is
    #[arg(long, env = "HIVE_DATA_DIR", value_name = "DIR", default_value = "/data")]
    pub data_dir: String,

    /// With --persistence aof: a copy that Redis has loaded from its volume never counts for
    /// --sync-replicas, so after an outage the hive waits for all members. Set it before you restore a
    /// volume from a snapshot
    #[arg(long, env = "HIVE_WAIT_FOR_ALL_VOLUMES", value_name = "true|false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub wait_for_all_volumes: Option<String>,

    /// This hive is a standby site: it copies the data of the first site, and refuses clients until
    /// `redis-hive import cutover` promotes it. The address is redis://[USER@]HOST[:PORT], rediss:// for
    /// TLS, or redis+sentinel://HOST[:PORT]/NAME
    #[arg(long, env = "HIVE_STANDBY_OF", value_name = "ADDRESS")]
    pub standby_of: Option<String>,

    /// File with the password of the first site; or set HIVE_IMPORT_PASSWORD
    #[arg(long, env = "HIVE_STANDBY_PASSWORD_FILE", value_name = "FILE")]
    pub standby_password_file: Option<String>,

    /// PEM file with the CA certificates of the first site, for rediss://
    #[arg(long, env = "HIVE_STANDBY_CA_FILE", value_name = "FILE")]
    pub standby_ca_file: Option<String>,

    /// Vote in elections without a local Redis: --redis is ignored, but the login settings are used
    /// for the master
    #[arg(long, env = "HIVE_WITNESS", value_name = "true|false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub witness: Option<String>,

    /// How clients are forwarded.
    #[command(flatten)]
    pub forwarding: ForwardingFlags,

    /// Maximum number of clients of both endpoints together; further ones receive an error. All
    /// nodes together use at most maxclients of the master minus 64
    #[arg(long, env = "HIVE_MAX_CLIENTS", value_name = "N", default_value = "10000")]
    pub max_clients: String,

    /// Maximum number of clients with the same ACL user, of both endpoints together; 0 = no limit.
    /// Clients without a login count for the user default
    #[arg(long, env = "HIVE_MAX_CLIENTS_PER_USER", value_name = "N", default_value = "0")]
    pub max_clients_per_user: String,

    /// Port for clients of Redis Sentinel, usually 26379; 0 = off. Use the same port on all nodes
    #[arg(long, env = "HIVE_SENTINEL_PORT", value_name = "PORT", default_value = "0")]
    pub sentinel_port: String,

    /// Name under which clients of Redis Sentinel ask for the master
    #[arg(long, env = "HIVE_SENTINEL_NAME", value_name = "NAME", default_value = "mymaster")]
    pub sentinel_name: String,

    /// Addresses that clients of Redis Sentinel receive. proxy = the write endpoint of the leader
    /// and the read endpoints; master = the Redis servers themselves, without a proxy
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
    /// Name of the headless Service that lists all nodes, in DNS or /etc/hosts; may be repeated
    #[arg(long, env = "HIVE_SERVICE", value_name = "NAME", value_delimiter = ',')]
    pub service: Vec<String>,

    /// Address of a node, in addition to or instead of --service; can be repeated. The default port is
    /// --http-port
    #[arg(long, env = "HIVE_PEER", value_name = "IP[:PORT]", value_delimiter = ',')]
    pub peer: Vec<String>,

    /// Address on which the application connects
    #[arg(long, env = "HIVE_LISTEN", value_name = "IP:PORT", default_value = "127.0.0.1:6379")]
    pub listen: String,

    /// Port for /metrics, /clients and /livez of this proxy, on 127.0.0.1 if no address is given
    #[arg(long, env = "HIVE_HTTP_LISTEN", value_name = "[IP:]PORT")]
    pub http_listen: Option<String>,

    /// HTTP port of the nodes (their --http-port)
    #[arg(long, env = "HIVE_HTTP_PORT", value_name = "PORT", default_value = "6391")]
    pub http_port: String,

    /// File with the client secret, if the nodes have one; or set HIVE_CLIENT_SECRET. Changes are
    /// noticed at run time
    #[arg(long, env = "HIVE_CLIENT_SECRET_FILE", value_name = "FILE")]
    pub client_secret_file: Option<String>,

    /// If a node is silent for this long, another one is used. If the nodes have a longer
    /// --peer-timeout, theirs is used
    #[arg(long, env = "HIVE_PEER_TIMEOUT", value_name = "TIME", default_value = "1s")]
    pub peer_timeout: String,

    /// How long a client waits for a master before it receives an error
    #[arg(long, env = "HIVE_HOLD_TIMEOUT", value_name = "TIME", default_value = "10s")]
    pub hold_timeout: String,

    /// How long a stopping proxy serves its clients at most
    #[arg(long, env = "HIVE_DRAIN_TIMEOUT", value_name = "TIME", default_value = "15s")]
    pub drain_timeout: String,

    /// How clients are forwarded.
    #[command(flatten)]
    pub forwarding: ForwardingFlags,

    /// Maximum number of clients; further ones receive an error
    #[arg(long, env = "HIVE_MAX_CLIENTS", value_name = "N", default_value = "10000")]
    pub max_clients: String,

    /// The log and DNS.
    #[command(flatten)]
    pub process: ProcessFlags,
}

/// How clients are forwarded, by a node or by a proxy beside an application.
#[derive(Args, Clone, Debug)]
pub struct ForwardingFlags {
    /// Number of proxy threads, at most the number of available CPUs
    #[arg(long, env = "HIVE_PROXY_THREADS", value_name = "N", default_value = "2")]
    pub proxy_threads: String,

    /// auto = move large values inside the kernel, with splice(2); off = copy everything
    #[arg(long, env = "HIVE_SPLICE", value_name = "auto|off", default_value = "auto")]
    pub splice: String,

    /// session = every client has its own connection to the master; shared = ordinary requests of many
    /// clients share connections, which saves CPU time of Redis
    #[arg(long, env = "HIVE_POOL_MODE", value_name = "session|shared", default_value = "session")]
    pub pool_mode: String,

    /// on = clients keep their connection when the master changes, if that is safe; off = all
    /// clients are disconnected
    #[arg(long, env = "HIVE_MOVE_SESSIONS", value_name = "on|off", default_value = "on")]
    pub move_sessions: String,

    /// on = client libraries that ask for it are notified while they wait for a master, and extend
    /// their timeouts; off = CLIENT MAINT_NOTIFICATIONS is refused, as by Redis
    #[arg(long, env = "HIVE_MAINT_NOTIFICATIONS", value_name = "on|off", default_value = "on")]
    pub maint_notifications: String,
}

/// What every process needs that runs for long.
#[derive(Args, Clone, Debug)]
pub struct ProcessFlags {
    /// json or text [default: json in a container, else text]
    #[arg(long, env = "HIVE_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<String>,

    /// error, warn, info, debug or trace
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
