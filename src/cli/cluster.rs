//! `redis-hive cluster`: turns its flags into the settings of [`hive_cluster`], and runs the sidecar
//! or one of its commands.
//!
//! The flags that it shares with `run` are those of `run`, so they have one parser and one meaning.
//! The other flags of `run` are hidden, and refused.

use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, FromArgMatches, Subcommand, value_parser};
use hive_cluster::identity::{ClusterName, Shard};
use hive_cluster::status::ClusterStatus;
use hive_cluster::{ClusterSettings, MAX_SHARDS, NodeSettings, read_shards_file};
use hive_config::{Checked, Config, Flags, Outside, parse_duration};
use hive_discovery::{DiscoverySettings, DnsSearch};
use hive_redis::client::{AccessSettings, PasswordSource};
use hive_redis::rdb::{Retention, SPARED_NOTE};

use super::args::RetryArgs;
use super::error::{CommandError, EXIT_FAILED, EXIT_USAGE};
use super::node_api::{self, Unanswered};
use super::terminal::{print_error, print_line, sanitize};
use super::{init_logging, run_service};

/// The flags that `cluster` shares with `run`. A second text that is not empty replaces the help.
const SHARED_FLAGS: [(&str, &str); 27] = [
    ("service", ""),
    (
        "peer",
        "IP address of another sidecar, in addition to --service or instead of it. May be repeated",
    ),
    (
        "advertise",
        "IP address at which clients and other servers reach this pod or host [default: POD_IP]",
    ),
    ("bind", "IP address on which the sidecar's HTTP port listens"),
    (
        "http-port",
        "HTTP port for reports between sidecars, health probes, status, metrics and the web page. Use the same port on all sidecars",
    ),
    (
        "redis",
        "Address at which the local Redis accepts clients. Use the same port for all servers",
    ),
    ("redis-username", "ACL user with which the sidecar logs in to Redis"),
    ("redis-password-file", "File with the Redis passwords (or set HIVE_REDIS_PASSWORD)"),
    ("users-file", ""),
    (
        "data-dir",
        "Path at which the sidecar sees the volume of the local Redis. The sidecar keeps a state file in it that says how recent the data is. If REDIS_DATA is set, it replaces the default",
    ),
    ("redis-tls", "Use TLS for clients, replication and the cluster bus"),
    ("redis-ca", "PEM file with the CA certificates that signed the Redis servers' certificates"),
    ("redis-cert", ""),
    ("redis-key", ""),
    ("redis-tls-server-name", ""),
    ("secret-file", ""),
    (
        "name",
        "Name of the cluster. Never change it, because the cluster bus port is derived from it",
    ),
    ("last-copy-timeout", "How long a master delays its shutdown until a replica takes over"),
    ("member-name", "Unique name of this sidecar [default: --pod-name, else the host name]"),
    ("pod-name", "Name of this sidecar's pod"),
    ("namespace", ""),
    (
        "machine-name",
        "Name of the Kubernetes node or host, used to spread the masters over different hosts",
    ),
    ("backup-keep-largest", ""),
    (
        "expected-backup",
        "Name of the backup in REDIS_RESTORE_FROM of start-redis.sh. `status` then says whether it was loaded",
    ),
    ("log-format", ""),
    ("log-level", ""),
    ("dns-server", ""),
];
const OWN_FLAGS: [&str; 7] = [
    "shard",
    "shards",
    "shards-file",
    "nodes-per-shard",
    "side-port",
    "announce-hostname",
    "hostname-ttl",
];

pub(super) const HELP: &str = "\
Examples:
  redis-hive cluster --name shop --service shop-peers --shard 0 --shards 3
  redis-hive cluster check                in the container of the sidecar
  redis-hive cluster backup /backup --keep 28

Start each Redis with the script start-redis.sh from the chart
redis-hive-cluster. Every flag can also be set as an environment variable:
--shard is HIVE_SHARD. To see the state of the shards, run `redis-hive status`.
Exit codes: 0 success, 1 failure, 64 invalid flags.";

/// Arguments of `cluster`.
#[derive(Args, Clone, Debug)]
pub struct ClusterArgs {
    #[command(flatten)]
    node: ShardArgs,
    #[command(flatten)]
    pub(super) flags: Flags,
    #[command(subcommand)]
    command: Option<ClusterCommand>,
}

/// The flags that `run` lacks.
#[derive(Args, Clone, Debug)]
pub(super) struct ShardArgs {
    /// Number of the shard to which the local Redis belongs, starting at 0
    #[arg(long, env = "HIVE_SHARD", value_name = "I")]
    #[arg(value_parser = value_parser!(u16).range(0..i64::from(MAX_SHARDS)))]
    shard: Option<Shard>,
    /// Number of shards that the cluster should have. After a change, hash slots start to move once
    /// all sidecars have the same number
    #[arg(long, env = "HIVE_SHARDS", value_name = "N", conflicts_with = "shards_file")]
    #[arg(value_parser = value_parser!(u16).range(1..=i64::from(MAX_SHARDS)))]
    shards: Option<Shard>,
    /// File that contains the value for --shards. The file is reloaded when it changes
    #[arg(long, env = "HIVE_SHARDS_FILE", value_name = "FILE")]
    shards_file: Option<PathBuf>,
    /// Number of Redis servers in each shard, including the master
    #[arg(long, env = "HIVE_NODES_PER_SHARD", value_name = "N", default_value_t = 2)]
    #[arg(value_parser = value_parser!(u8).range(1..=9))]
    nodes_per_shard: u8,
    /// Temporary port on which the local Redis listens while it is not yet safe for clients and
    /// replicas to use. Afterwards Redis listens on the port in --redis
    #[arg(long, env = "HIVE_SIDE_PORT", value_name = "PORT", default_value_t = 6378)]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    side_port: u16,
    /// DNS name at which clients reach the local Redis. Give start-redis.sh the same name. Once
    /// every server has a name, redirects contain names instead of IP addresses
    #[arg(long, env = "HIVE_ANNOUNCE_HOSTNAME", value_name = "NAME")]
    announce_hostname: Option<String>,
    /// How long DNS caches may return an old address for --announce-hostname. Clients may not find
    /// a restarted replica during this time, so the replica is not ready yet, and takes over only
    /// if its master is dead
    #[arg(long, env = "HIVE_HOSTNAME_TTL", value_name = "TIME", default_value = "35s")]
    #[arg(value_parser = |text: &str| parse_duration(text).ok_or("give a time, such as 35s"))]
    hostname_ttl: Duration,
}

#[derive(Subcommand, Clone, Debug)]
enum ClusterCommand {
    /// Check the flags, the local Redis and the other sidecars, and suggest fixes
    Check,
    /// Back up the cluster into a new directory, with one RDB file for each shard
    Backup {
        /// The directory in which the backup is created as a new subdirectory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// Number of this cluster's backups to keep in DIR. Older ones are deleted after the new
        /// backup is written
        #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
        keep: Option<u16>,
        #[command(flatten)]
        retry: RetryArgs,
    },
    /// Check that the shards you are about to remove have no hash slots, and will not get any. If
    /// no sidecar answers, the command succeeds without checking, unless --present-shards shows
    /// that a shard would be removed
    CheckDrained(DrainedArgs),
}

#[derive(Args, Clone, Debug)]
struct DrainedArgs {
    /// Number of shards that remain after the removal
    #[arg(value_name = "N")]
    staying: Shard,
    /// Address or name of the sidecar to ask
    #[arg(long, env = "HIVE_HTTP", value_name = "ADDR", default_value = "127.0.0.1:6391")]
    http: String,
    /// Also fail if a rollout with --nodes-per-shard pods in each shard would stop the only pod
    /// that has a shard's data
    #[arg(long, env = "HIVE_BEFORE_ROLLOUT")]
    before_rollout: bool,
    /// Number of shards before the removal
    #[arg(long, env = "HIVE_PRESENT_SHARDS", value_name = "N", default_value_t = 0)]
    present_shards: Shard,
    /// Further shards before the removal, which the chart counts separately.
    #[arg(long, env = "HIVE_DRAINING_SHARDS", default_value_t = 0, hide = true)]
    draining_shards: Shard,
    /// The flag of Helm that allows a removal without the check.
    #[arg(long, env = "HIVE_CONFIRMATION", default_value = "--no-hooks", hide = true)]
    confirmation: String,
    #[command(flatten)]
    retry: RetryArgs,
}

fn applies(flag: &str) -> bool {
    OWN_FLAGS.contains(&flag) || SHARED_FLAGS.iter().any(|(shared, _)| *shared == flag)
}

pub(super) fn adapt_help(arg: Arg) -> Arg {
    let flag = arg.get_long().unwrap_or_default();
    match SHARED_FLAGS.iter().find(|(shared, _)| *shared == flag) {
        _ if !applies(flag) => arg.hide(true),
        Some((_, help)) if !help.is_empty() => arg.help(*help),
        _ => arg,
    }
}

/// Refuses a flag of `run` that would have no effect, such as `--sync-replicas`.
pub(super) fn refuse_other_flags(matches: &ArgMatches) -> Result<(), clap::Error> {
    let command = Flags::augment_args(clap::Command::new(""));
    for arg in command.get_arguments() {
        let flag = arg.get_long().unwrap_or_default();
        let source = matches.value_source(arg.get_id().as_str());
        if !applies(flag) && source.is_some_and(|source| source != ValueSource::DefaultValue) {
            let variable = hive_config::env_var_name(flag);
            let text =
                format!("--{flag} ({variable}) has no meaning in Redis Cluster: remove it\n");
            return Err(clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, text));
        }
    }
    Ok(())
}

pub(super) async fn run(
    args: ClusterArgs,
    outside: &Outside,
    hardening_warnings: &[String],
) -> Result<(), CommandError> {
    let ClusterArgs { node, flags, command } = &args;
    match command {
        None => {
            let (settings, checked) = node.node_settings(flags, outside).map_err(usage_error)?;
            let log = init_logging(&checked.config.process, hardening_warnings, &checked.warnings);
            run_service(hive_cluster::run(settings), log).await
        }
        Some(ClusterCommand::Check) => check(node, flags, outside, false).await,
        Some(ClusterCommand::Backup { dir, keep, retry }) => {
            let (settings, checked) = cluster_settings(flags, outside).map_err(usage_error)?;
            let keep_largest = checked.config.backup_keep_largest;
            let retention = keep.map(|keep| Retention { keep: keep.into(), keep_largest });
            let written =
                hive_cluster::backup::run(&settings, dir, retention, retry.retry_for).await;
            if let Ok((_, Some(spared))) = &written {
                print_error(&format!("{} {SPARED_NOTE}", spared.display()));
            }
            print_backup(written.map(|(path, _)| path))
        }
        Some(ClusterCommand::CheckDrained(args)) => check_drained(args, node.nodes_per_shard).await,
    }
}

fn usage_error(errors: Vec<String>) -> CommandError {
    (EXIT_USAGE, errors.join("\n"))
}

pub(super) async fn check(
    node: &ShardArgs,
    flags: &Flags,
    outside: &Outside,
    json: bool,
) -> Result<(), CommandError> {
    let (settings, checked) = node.node_settings(flags, outside).map_err(usage_error)?;
    super::check::print_cluster_findings(
        checked.warnings,
        hive_cluster::check::run(settings).await,
        json,
    )
}

/// The error lists all problems.
fn cluster_settings(
    flags: &Flags,
    outside: &Outside,
) -> Result<(ClusterSettings, Checked), Vec<String>> {
    let checked = Config::from_flags(flags, outside).map_err(|it| vec![it.to_string()])?;
    let config = &checked.config;
    let name = config.name.as_deref().unwrap_or_default();
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    collect_errors([
        (
            name.is_empty() || !name.chars().all(is_name_char),
            "--name: give the name of the cluster in letters, digits, dots, dashes or \
                 underscores, as HIVE_NAME of start-redis.sh",
        ),
        (
            config.secrets.secrets.is_empty(),
            "--secret-file: reports of other nodes can cause a failover, so give all nodes \
                 one secret, such as `openssl rand -base64 32` makes",
        ),
        (
            config.peers.iter().any(|peer| peer.port != config.peer_port),
            "--peer: give an address without a port: all nodes use the same --http-port",
        ),
    ])?;
    let settings = ClusterSettings {
        name: ClusterName::new(name),
        discovery: DiscoverySettings {
            services: config.services.clone(),
            peer_port: config.http_port,
            nameservers: config.process.dns_server.into_iter().collect(),
            hosts_path: hive_discovery::HOSTS_PATH.into(),
            own_ip: config.advertise,
            uses_ipv6: hive_discovery::ipv6_check_for(config.advertise.unwrap_or(config.bind)),
            search: DnsSearch::system(),
            interval: Duration::from_secs(1),
        },
        peers: config.peers.iter().map(|peer| peer.ip).collect(),
        http_port: config.http_port,
        redis_port: config.redis.port(),
        access: access_settings(config),
        secrets: config.secrets.clone(),
    };
    Ok((settings, checked))
}

/// Version 0.2.0 refuses `--data-dir`, so only the variable of the start script survives a
/// rollback of the image alone.
fn data_dir(flags: &Flags) -> PathBuf {
    let of_script = std::env::var_os("REDIS_DATA").filter(|_| flags.data_dir == "/data");
    of_script.map_or_else(|| flags.data_dir.clone().into(), PathBuf::from)
}

/// Whether this process has the variables of a node. A hive may have `HIVE_SHARD` for other reasons.
pub(super) fn is_in_node() -> bool {
    let is_set = |name| std::env::var_os(name).is_some();
    is_set("HIVE_SHARD") && (is_set("HIVE_SHARDS") || is_set("HIVE_SHARDS_FILE"))
}

impl ShardArgs {
    pub fn from_variables() -> Result<ShardArgs, CommandError> {
        let matches = ShardArgs::augment_args(clap::Command::new("")).try_get_matches_from([""]);
        let args = matches.and_then(|matches| ShardArgs::from_arg_matches(&matches));
        args.map_err(|error| {
            usage_error(error.to_string().lines().take(1).map(Into::into).collect())
        })
    }

    /// The error lists all problems.
    fn node_settings(
        &self,
        flags: &Flags,
        outside: &Outside,
    ) -> Result<(NodeSettings, Checked), Vec<String>> {
        let shard = self.shard.ok_or("--shard: give the shard of this node, from 0".to_owned());
        let shards = match &self.shards_file {
            Some(path) => read_shards_file(path).map_err(|error| format!("--shards-file: {error}")),
            None => {
                self.shards.ok_or("--shards: give the number of shards, or --shards-file".into())
            }
        };
        let ((cluster, checked), shard, shards) =
            match (cluster_settings(flags, outside), shard, shards) {
                (Ok(settings), Ok(shard), Ok(shards)) => (settings, shard, shards),
                (settings, shard, shards) => {
                    let errors = settings.err().into_iter().flatten();
                    return Err(errors.chain(shard.err()).chain(shards.err()).collect());
                }
            };
        let config = &checked.config;
        let advertise = config.advertise.ok_or_else(|| {
            vec!["--advertise: give the address that start-redis.sh has, or set POD_IP".to_owned()]
        })?;
        collect_errors([
            (
                [config.redis.port(), config.http_port].contains(&self.side_port),
                "--side-port: give a port that neither --redis nor --http-port has",
            ),
            (config.member_name.is_empty(), "--member-name: give each node a name of its own"),
        ])?;
        let settings = NodeSettings {
            installation: crate::node::installation(config, Some(advertise)),
            cluster,
            member: config.member_name.clone(),
            machine: config.place.machine.clone(),
            advertise,
            hostname: self.announce_hostname.clone().filter(|name| !name.is_empty()),
            hostname_ttl: self.hostname_ttl,
            bind: config.bind,
            redis_ip: config.redis.ip(),
            side_port: self.side_port,
            data_dir: data_dir(flags),
            users_file: config.users_file.clone(),
            shard,
            nodes_per_shard: self.nodes_per_shard.into(),
            shards,
            shards_file: self.shards_file.clone(),
            last_copy_timeout: config.timing.last_copy_timeout,
        };
        Ok((settings, checked))
    }
}

/// Takes pairs of a condition and the error that it means.
fn collect_errors<const N: usize>(checks: [(bool, &str); N]) -> Result<(), Vec<String>> {
    let failed = checks.into_iter().filter(|(fails, _)| *fails);
    let errors: Vec<String> = failed.map(|(_, error)| error.to_owned()).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

fn access_settings(config: &Config) -> AccessSettings {
    let password = match (&config.redis_password_file, &config.redis_password) {
        (Some(file), _) => PasswordSource::File(file.clone()),
        (None, Some(password)) => PasswordSource::Fixed(password.clone()),
        (None, None) => PasswordSource::None,
    };
    AccessSettings {
        username: config.redis_username.clone(),
        password,
        tls: config.redis_tls.clone(),
    }
}

pub(super) fn print_backup(path: anyhow::Result<PathBuf>) -> Result<(), CommandError> {
    let path = path.map_err(|error| (EXIT_FAILED, sanitize(&format!("{error:#}"))))?;
    print_line(&format!("wrote {}: complete and checked", path.display()));
    Ok(())
}

/// A cluster that is down must not keep an upgrade from repairing it, so silence only fails a removal.
async fn check_drained(args: &DrainedArgs, nodes_per_shard: u8) -> Result<(), CommandError> {
    let DrainedArgs { staying, ref http, ref confirmation, .. } = *args;
    let is_removal = args.present_shards.saturating_add(args.draining_shards) > staying;
    let ask = async || node_api::get_status_for_check(http).await;
    let response = match node_api::retry_silent(args.retry.retry_for, ask).await {
        Ok(response) => response,
        Err(Unanswered::Dropped(error)) => return Err(error),
        Err(Unanswered::Silent(reason)) if is_removal => {
            let error = format!(
                "{reason}, so shard {staying} may still have keys, and must not be removed. Keep its \
                 pods (drainingShards) until the cluster answers. Only if you accept losing those \
                 keys, run Helm again with {confirmation}"
            );
            return Err((EXIT_FAILED, error));
        }
        Err(Unanswered::Silent(reason)) => {
            print_line(&format!("not checked: {reason}"));
            return Ok(());
        }
    };
    let status: ClusterStatus =
        node_api::parse_json(http, &response).map_err(|reason| (EXIT_FAILED, reason))?;
    let rollout =
        || status.find_rollout_obstacle(nodes_per_shard.into()).filter(|_| args.before_rollout);
    status
        .find_removal_obstacle(staying)
        .or_else(rollout)
        .map_or(Ok(()), |it| Err((EXIT_FAILED, sanitize(&it))))
}
