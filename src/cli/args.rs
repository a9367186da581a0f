//! The commands and their arguments, with the examples that `--help` and the manual pages show
//! below the flags. The flags of `run` and `proxy` are in [`hive_config`].
//!
//! The doc comments of the clap types are the text of `--help`. Other Rust programs use [`parse`]
//! and its types, so their names must not change.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use hive_config::{BesideFlags, Flags, Outside, parse_duration};
use hive_dataset::import::api::MAX_HOLD_SECONDS;
use hive_election::MAX_PAUSE;

use super::cluster::{self, ClusterArgs};
use super::config_inputs;
use super::object_storage::{self, ObjectStorageCommand};

const SECOND: Duration = Duration::from_secs(1);

/// Parses a command line. For `run`, `check` and `proxy` it also reads the environment and the
/// files that flags name.
///
/// # Errors
///
/// An invalid command line, or the text of `--help` or `--version`.
pub fn parse<I>(args: I) -> Result<(Cli, Outside), clap::Error>
where
    I: IntoIterator,
    I::Item: Into<OsString> + Clone,
{
    let matches = Cli::command().try_get_matches_from(args)?;
    let cli = Cli::from_arg_matches(&matches)?;
    let outside = match (&cli.command, matches.subcommand()) {
        (Command::Run(flags), Some((_, sub_matches))) => {
            config_inputs::for_run(flags, sub_matches, &Cli::command())
        }
        (Command::Check(args), Some((_, sub_matches))) => {
            if cluster::is_in_node() {
                cluster::refuse_other_flags(sub_matches)?;
            }
            config_inputs::for_run(&args.flags, sub_matches, &Cli::command())
        }
        (Command::Proxy(flags), Some((_, sub_matches))) => {
            config_inputs::for_proxy(flags, sub_matches, &Cli::command())
        }
        (Command::Cluster(args), Some((_, sub_matches))) => {
            cluster::refuse_other_flags(sub_matches)?;
            config_inputs::for_run(&args.flags, sub_matches, &Cli::command())
        }
        _ => Outside::default(),
    };
    Ok((cli, outside))
}

/// High availability for Redis: one small binary beside every server.
#[derive(Parser, Debug)]
#[command(name = "redis-hive", version, about, arg_required_else_help = true)]
#[command(after_help = MAIN_HELP, mut_subcommands(hide_env_values))]
pub struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// Keeps the values of variables out of `--help`: some are passwords.
fn hide_env_values(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| arg.hide_env_values(true)).mut_subcommands(hide_env_values)
}

/// Leaves only the flags that a first start needs in `-h`. `--help` shows all.
fn shorten_help(arg: clap::Arg) -> clap::Arg {
    const BASIC_FLAGS: [&str; 10] = [
        "service",
        "peer",
        "redis",
        "redis-password-file",
        "secret-file",
        "quorum",
        "members",
        "sync-replicas",
        "backup-dir",
        "json",
    ];
    let is_basic = arg.get_long().is_some_and(|flag| BASIC_FLAGS.contains(&flag));
    arg.hide_short_help(!is_basic)
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run the sidecar beside a Redis server
    #[command(after_help = RUN_HELP, mut_args(shorten_help))]
    Run(Box<Flags>),
    /// Check the sidecar's configuration and suggest fixes (takes the same flags as `run`)
    #[command(after_help = CHECK_HELP, mut_args(shorten_help))]
    Check(Box<CheckArgs>),
    /// Run a proxy beside an application, to forward its connections to the current master
    #[command(after_help = PROXY_HELP)]
    Proxy(Box<BesideFlags>),
    /// Run the sidecar beside a Redis Cluster server, for more data than one master can hold
    #[command(after_help = cluster::HELP, mut_args(cluster::adapt_help))]
    Cluster(Box<ClusterArgs>),
    /// Show whether writes work, what is wrong, and how to fix it
    #[command(after_help = STATUS_HELP)]
    Status(StatusArgs),
    /// List the client connections of all sidecars, with their users, libraries and states
    #[command(after_help = CLIENTS_HELP)]
    Clients(ClientsArgs),
    /// Explain when and why the master changed
    #[command(after_help = EXPLAIN_HELP)]
    Explain(ExplainArgs),
    /// Make another Redis the master, without losing a write
    #[command(after_help = SWITCHOVER_HELP)]
    Switchover(SwitchoverArgs),
    /// Suspend all failovers and switchovers, for maintenance
    #[command(after_help = PAUSE_HELP)]
    Pause(PauseArgs),
    /// Allow failovers again after `pause`
    #[command(after_help = RESUME_HELP)]
    Resume(ResumeArgs),
    /// After an outage, stop waiting for missing volumes, and lose the writes that only they have
    #[command(after_help = START_WITHOUT_HELP)]
    StartWithout(StartWithoutArgs),
    /// Take a backup now, and save it as a local RDB file
    #[command(after_help = BACKUP_HELP)]
    Backup(BackupArgs),
    /// Replace all data of a running hive with the contents of an RDB file
    #[command(after_help = RESTORE_HELP)]
    Restore(RestoreArgs),
    /// Migrate the data of another Redis into the hive, while that Redis keeps serving clients
    #[command(after_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Run a whole hive on this machine, to try it out
    #[command(after_help = DEV_HELP)]
    Dev(DevArgs),
    /// Print a completion script for a shell
    #[command(after_help = COMPLETIONS_HELP)]
    Completions(CompletionsArgs),
    /// Print the manual page of the program or of a command
    #[command(after_help = MAN_HELP)]
    Man(ManArgs),
    /// Steps of the Helm charts' script for backups in a bucket
    #[command(subcommand, hide = true, after_help = object_storage::HELP)]
    ObjectStorage(ObjectStorageCommand),
}

impl Command {
    /// The value of `--http`, if the command sends a request to a node.
    pub fn http(&mut self) -> Option<&mut String> {
        Some(match self {
            Command::Status(args) => &mut args.http,
            Command::Clients(args) => &mut args.hive.http,
            Command::Explain(args) => &mut args.http,
            Command::Switchover(args) => &mut args.change.hive.http,
            Command::Pause(args) => &mut args.change.hive.http,
            Command::Resume(args) => &mut args.change.hive.http,
            Command::StartWithout(args) => &mut args.change.hive.http,
            Command::Backup(args) => &mut args.hive.http,
            Command::Restore(args) => &mut args.change.hive.http,
            Command::Import(args) => &mut args.change.hive.http,
            _ => return None,
        })
    }
}

/// Arguments of `check`.
#[derive(Args, Clone, Debug)]
pub struct CheckArgs {
    /// The flags of `run`.
    #[command(flatten)]
    pub flags: Flags,
    /// Print the findings as JSON (see docs/reference/json.md)
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `completions`.
#[derive(Args, Clone, Debug)]
pub struct CompletionsArgs {
    /// The shell for which to print the script
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

/// Arguments of `man`.
#[derive(Args, Clone, Debug)]
pub struct ManArgs {
    /// The command whose manual page to print [default: the page of redis-hive itself]
    #[arg(value_name = "COMMAND")]
    pub command: Option<String>,
}

/// Arguments of `status`.
#[derive(Args, Clone, Debug)]
pub struct StatusArgs {
    /// The sidecar to ask: its address, its name, or the name of its pod
    #[arg(long, env = "HIVE_HTTP", value_name = "ADDR", default_value = "127.0.0.1:6391")]
    pub http: String,
    /// Print the status as JSON (see docs/reference/json.md)
    #[arg(long)]
    pub json: bool,
    /// List every sidecar even if the hive is healthy, show the steps for every problem, and add
    /// details about the sidecar that answers
    #[arg(long)]
    pub all: bool,
    /// Refresh the status every second until interrupted. If the sidecar stops answering, another
    /// one is asked
    #[arg(long)]
    pub watch: bool,
    /// Only check that a rollout may stop each pod in turn, and fail if it may not. Asks every
    /// address that --http resolves to. So that a rollout can repair a broken hive, the check
    /// succeeds if no sidecar answers, and only warns about problems that waiting would not fix
    #[arg(long, conflicts_with_all = ["json", "all", "watch"])]
    pub before_rollout: bool,
    #[command(flatten)]
    pub retry: RetryArgs,
}

/// Arguments of `clients`.
#[derive(Args, Clone, Debug)]
pub struct ClientsArgs {
    /// The node that receives the request.
    #[command(flatten)]
    pub hive: AskArgs,
    /// Print JSON, with only the clients of the sidecar that is asked (see docs/reference/json.md)
    #[arg(long)]
    pub json: bool,
    /// Maximum number of clients to list for each sidecar, in the order of their addresses (up to
    /// 10000)
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub limit: u32,
}

/// Arguments of `explain`.
#[derive(Args, Clone, Debug)]
pub struct ExplainArgs {
    /// The election to explain, given by its epoch, a number that grows with each election
    /// [default: the last election that changed the master]
    #[arg(value_name = "EPOCH")]
    pub epoch: Option<u64>,
    /// The sidecar to ask: its address, its name, or the name of its pod
    #[arg(long, env = "HIVE_HTTP", value_name = "ADDR", default_value = "127.0.0.1:6391")]
    pub http: String,
}

/// Arguments of `switchover`.
#[derive(Args, Clone, Debug)]
pub struct SwitchoverArgs {
    /// The sidecar whose Redis becomes master: its name, pod name or IP address [default: the
    /// healthy sidecar that started last]
    #[arg(long, value_name = "NODE", value_parser = parse_node_name)]
    pub to: Option<String>,
    /// In a Redis Cluster, the number of the shard that gets a new master
    #[arg(long, value_name = "I")]
    pub shard: Option<u16>,
    /// The request.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `pause`.
#[derive(Args, Clone, Debug)]
pub struct PauseArgs {
    /// Allow failovers again automatically after this time, such as 30m (at most a week) [default:
    /// the pause lasts until `redis-hive resume`]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_pause_duration)]
    pub lasting: Option<Duration>,
    /// The request.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `resume`.
#[derive(Args, Clone, Debug)]
pub struct ResumeArgs {
    /// Serve clients again after another hive has taken over with `import cutover`. First make sure
    /// that clients cannot reach the other hive. This hive continues with its data from before the
    /// cutover, without the writes that the other hive has accepted since
    #[arg(long)]
    pub take_back: bool,
    /// The request.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `start-without`.
#[derive(Args, Clone, Debug)]
pub struct StartWithoutArgs {
    /// Names of the missing pods or hosts, as listed in --members. `redis-hive status` shows which
    /// ones the hive is waiting for. First make sure that they are switched off, and not just
    /// unreachable
    #[arg(value_name = "NAME", required = true)]
    pub names: Vec<String>,
    /// The request.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// A request that changes something, and who sends it.
#[derive(Args, Clone, Debug)]
pub struct ChangeArgs {
    /// The node that receives the request.
    #[command(flatten)]
    pub hive: AskArgs,
    /// Your name, to be shown with this change in the event journal and by `redis-hive explain`
    #[arg(long, value_name = "NAME")]
    pub by: Option<String>,
    /// Why you make this change, to be shown in the event journal and by `redis-hive explain`
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Arguments of `backup`.
#[derive(Args, Clone, Debug)]
pub struct BackupArgs {
    /// The RDB file to write, or - for standard output. An existing file is replaced only when the
    /// backup is complete. For a Redis Cluster, give a directory: the backup is a new subdirectory
    /// with one file for each shard
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The node that receives the request.
    #[command(flatten)]
    pub hive: AskArgs,
    #[command(flatten)]
    pub retry: RetryArgs,
}

/// How long a backup or a check waits for the sidecars.
#[derive(Args, Clone, Debug)]
pub struct RetryArgs {
    /// How long a backup or a check before a rollout keeps trying if the sidecars cannot be reached.
    /// Some network plugins refuse the connections of a new pod for its first seconds
    #[arg(long, env = "HIVE_RETRY_FOR", value_name = "TIME", default_value = "0s")]
    #[arg(value_parser = |text: &str| parse_duration(text).ok_or("give a time, such as 30s"))]
    pub retry_for: Duration,
}

/// Arguments of `restore`.
#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// The RDB file to load, or - for standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Name of the hive whose data is replaced, as `redis-hive status` shows it. This protects you
    /// from restoring into the wrong hive
    #[arg(long, value_name = "NAME")]
    pub hive: String,
    /// Do not save the hive's current data before replacing it. That data is then lost for good
    #[arg(long)]
    pub discard: bool,
    /// Load the file even if it seems too large for maxmemory, or is only the base file of an AOF
    /// and so is missing later writes
    #[arg(long)]
    pub force: bool,
    /// The request.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// A step of an import.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportStep {
    /// Copy the data of the old server, and keep replicating its writes
    Start,
    /// Show how far the import has got
    Status,
    /// Stop writes on the old server, and replace the hive's data with the imported data
    Cutover,
    /// Cancel the import. The old server and the hive each keep their own data
    Abort,
    /// Write all keys of a server to standard output, as a file for `restore`. Use this for a
    /// managed server that allows no replication
    Dump,
}

/// Arguments of `import`.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// The step of the import to run
    #[arg(value_enum, value_name = "STEP")]
    pub step: ImportStep,
    /// For start and dump: address of the old server, as redis://[USER@]HOST[:PORT], rediss:// for
    /// TLS, or redis+sentinel://HOST[:PORT]/NAME
    #[arg(value_name = "ADDRESS")]
    pub from: Option<String>,
    /// For start and dump: file with the old server's password, or - for standard input (or set
    /// HIVE_IMPORT_PASSWORD). If its Sentinels have a different password, put that on a second line
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// For start and dump: PEM file with the CA certificates of an old server at a rediss://
    /// address. Use - to send them on standard input, after the password
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// For start: allow an import into a hive that already has data. The cutover replaces that data
    #[arg(long)]
    pub replace: bool,
    /// For start: do not save the hive's current data first. That data is lost for good at the
    /// cutover
    #[arg(long)]
    pub discard: bool,
    /// For cutover: keep the old server's writers waiting for this many seconds (up to 60), and
    /// then disconnect them. This gives you time to point their address at the hive
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=MAX_HOLD_SECONDS))]
    pub hold: u64,
    /// For cutover: use the data imported so far, if the old server is lost. Writes that had not
    /// arrived are lost. First make sure that clients can no longer reach the old server
    #[arg(long)]
    pub force: bool,
    /// The request.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// What `dev` takes.
#[derive(clap::Args, Clone, Debug)]
pub struct DevArgs {
    /// Number of Redis servers to start, each with its sidecar
    #[arg(long, default_value_t = 3, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: u8,
    /// Run a Redis Cluster with this many shards instead of a hive. Each shard has --nodes servers
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    pub shards: Option<u8>,
    /// What acknowledged writes survive. available: planned changes. durable: also the loss of one
    /// node. persistent: also the loss of all nodes [default: available]
    #[arg(long, value_name = "MODE", conflicts_with_all = ["shards", "persistence"])]
    #[arg(value_parser = ["available", "durable", "persistent"], hide_possible_values = true)]
    pub mode: Option<String>,
    /// Port on 127.0.0.1 for clients that write. The next port is for clients that only read
    #[arg(long, default_value_t = 7000, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65534))]
    pub base_port: u16,
    /// With `aof`, the servers keep their data on disk, so it survives when you kill all of them
    #[arg(long, default_value = "off", value_name = "off|aof")]
    #[arg(value_parser = ["off", "aof"], hide_possible_values = true)]
    pub persistence: String,
    /// Extra argument for every sidecar, such as --hive-arg=--sentinel-port=26379. May be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub hive_arg: Vec<String>,
    /// Executes the command after `--` so that it dies with this process; used to start nodes
    #[arg(long, hide = true, value_name = "PID")]
    pub guard: Option<u32>,
    /// The guarded command
    #[arg(last = true, hide = true)]
    pub command: Vec<OsString>,
}

/// The node that receives a request, and the secret for it.
#[derive(Args, Clone, Debug)]
pub struct AskArgs {
    /// The sidecar to ask: its address, its name, or the name of its pod. To ask a sidecar in
    /// another pod, you need the sidecars' shared secret (--secret-file)
    #[arg(long, env = "HIVE_HTTP", value_name = "ADDR", default_value = "127.0.0.1:6391")]
    pub http: String,
    /// File with the sidecars' shared secret, the same as for `run` (or set HIVE_SECRET)
    #[arg(long, env = "HIVE_SECRET_FILE", value_name = "FILE")]
    pub secret_file: Option<String>,
}

/// Checks only the characters of a node's name or address: the nodes know whether it exists.
fn parse_node_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".:-_[]".contains(c);
    let looks_like_ip = text.contains('.') && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    let is_wrong_ip = looks_like_ip && text.parse::<std::net::Ipv4Addr>().is_err();
    match text.chars().all(is_allowed) && !text.is_empty() && !is_wrong_ip {
        true => Ok(text.to_owned()),
        false => Err("give the name, the pod or the IP address of a node".to_owned()),
    }
}

fn parse_pause_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text).filter(|it| (SECOND..=MAX_PAUSE).contains(it));
    duration.ok_or_else(|| "give a time from 1s to 168h, such as 30m".to_owned())
}

const MAIN_HELP: &str = "\
Examples:
  redis-hive dev                          try it out on this machine
  redis-hive status                       show whether writes work, and problems
  redis-hive switchover --to redis-1      move the master without losing a write
  redis-hive explain                      explain the last change of the master

A hive is a group of Redis servers with one master. Beside each server runs a
redis-hive sidecar. On Kubernetes, run commands in the container `hive`, as in
`kubectl exec POD -c hive -- redis-hive status`.
Exit codes: 0 success, 1 failure, 64 bad usage, 69 a needed service is not
available.";

const RUN_HELP: &str = "\
Examples:
  redis-hive run --service redis-hive-peers --secret-file /run/hive/secret
  redis-hive run --peer 10.0.0.2 --peer 10.0.0.3 --redis 127.0.0.1:6379
  redis-hive run --service redis-hive-peers --quorum 2 --witness

-h shows the basic flags, and --help shows all of them. Every flag can also be
set as an environment variable: --peer-port is HIVE_PEER_PORT.
Exit codes: 0 stopped by a signal, 1 failure, 64 invalid flags (all listed).";

const PROXY_HELP: &str = "\
Examples:
  redis-hive proxy --service redis-hive-peers
  redis-hive proxy --service redis-hive-peers.shop --listen 127.0.0.1:7000
  redis-hive proxy --peer 10.0.0.2 --client-secret-file /run/hive/client

The application connects to the --listen address as if it were a single Redis.
Every flag can also be set as an environment variable: --http-port is
HIVE_HTTP_PORT.
Exit codes: 0 stopped by a signal, 1 cannot listen, 64 invalid flags.";

const CHECK_HELP: &str = "\
Examples:
  redis-hive check                        in the container of the sidecar
  redis-hive check --service redis-hive-peers --redis 127.0.0.1:6379
  redis-hive check --json

In the sidecar container of a Redis Cluster, this runs `cluster check`.
Exit codes: 0 nothing to fix, 1 something to fix, 64 invalid flags (all listed).";

const STATUS_HELP: &str = "\
Examples:
  redis-hive status
  redis-hive status --watch --http redis-hive-1
  redis-hive status --all                 with details about the sidecar
  redis-hive status --json

Exit codes: 0 healthy, 1 there is a problem, 64 bad usage, 69 the sidecar does
not answer. With --watch, the exit code is 0 when you interrupt the command.";

const CLIENTS_HELP: &str = "\
Examples:
  redis-hive clients
  redis-hive clients --http 10.0.0.7 --secret-file /run/hive/secret
  redis-hive clients --json --limit 10000

In a narrow terminal the last columns are cut off. To see all of them, pipe the
output into another program.
Exit codes: 0 success, 1 refused (the reason is printed), 64 bad usage, 69 the
sidecar does not answer.";

const EXPLAIN_HELP: &str = "\
Examples:
  redis-hive explain                      the last change of the master
  redis-hive explain 7                    the election with epoch number 7
  redis-hive explain --http 10.0.0.7      as that sidecar saw it

Each sidecar remembers the last 256 changes that it has seen since it started.
If a sidecar has restarted since the change, ask another one.
Exit codes: 0 success, 1 the sidecar knows no such change, 64 bad usage, 69 the
sidecar does not answer.";

const SWITCHOVER_HELP: &str = "\
Examples:
  redis-hive switchover                   to the healthy pod that started last
  redis-hive switchover --to redis-hive-1
  redis-hive switchover --shard 2         in a Redis Cluster
  redis-hive switchover --by ada --reason upgrade
  redis-hive switchover --http 10.0.0.1 --secret-file /run/hive/secret

You can ask any sidecar, because it forwards the request to the leader.
Exit codes: 0 the master has moved, 1 it has not moved (the reason is printed),
64 bad usage, 69 the sidecar does not answer.";

const PAUSE_HELP: &str = "\
Examples:
  redis-hive pause --for 30m --by ada --reason repair
  redis-hive pause --http 10.0.0.1 --secret-file /run/hive/secret

Keep the pause short: if the master dies during a pause, no replica takes over.
Running `pause` again replaces the time at which the pause ends.
Exit codes: 0 paused, 1 refused (the reason is printed), 64 bad usage, 69 the
sidecar does not answer.";

const RESUME_HELP: &str = "\
Examples:
  redis-hive resume
  redis-hive resume --http 10.0.0.1 --secret-file /run/hive/secret
  redis-hive resume --take-back           after a cutover to another hive

Exit codes: 0 resumed, 1 refused (the reason is printed), 64 bad usage, 69 the
sidecar does not answer.";

const START_WITHOUT_HELP: &str = "\
Examples:
  redis-hive start-without redis-2
  redis-hive start-without redis-2 --http 10.0.0.1 --secret-file secret

With --persistence aof, a hive whose servers have all stopped waits for a
missing pod, unless the other volumes are known to have every acknowledged
write. This command ends the wait, and starts from the best remaining volume. If
a pod that you named returns later, its data is saved to rescued/ on its volume,
and then overwritten.
If the hive waits because its volumes hold unrelated data sets, name the pods
whose data you want to discard.
Exit codes: 0 started, 1 refused (the reason is printed), 64 bad usage, 69 the
sidecar does not answer.";

const BACKUP_HELP: &str = "\
Examples:
  redis-hive backup dump.rdb --http 10.0.0.1 --secret-file /run/hive/secret
  redis-hive backup - > dump.rdb.new && mv dump.rdb.new dump.rdb
  redis-hive backup backups/              back up a Redis Cluster

The data is taken from a replica if one is in sync. The sidecars need no
--backup-dir for this command.
Exit codes: 0 the file is complete and checked, 1 no new file was written,
64 bad usage, 69 the sidecar does not answer.";

const RESTORE_HELP: &str = "\
Examples:
  redis-hive restore dump.rdb --hive shop --http 10.0.0.1 --secret-file secret
  redis-hive restore - --hive shop < dump.rdb

The current data is first saved to the sidecars' --rescue-dir. A replica then
loads the file while clients keep using the old data. Finally that replica
becomes master, and all other servers replicate from it.
Exit codes: 0 all clients see the restored data, 1 the hive keeps its data,
64 bad usage, 69 the sidecar does not answer.";

const IMPORT_HELP: &str = "\
Examples:
  redis-hive import start redis://old:6379 --password-file old-password
  redis-hive import status
  redis-hive import cutover --hold 10
  redis-hive import abort
  redis-hive import dump rediss://managed:6380 --ca-file ca.pem >dump.rdb

Clients notice nothing until the cutover. At the cutover, writes to the old
server wait for a moment and are then refused, so its clients must move to the
hive. Do not write to the hive before that: the imported data replaces its data.
Exit codes: 0 done, 1 refused or failed (the reason is printed), 64 bad usage,
69 the sidecar does not answer.";

const DEV_HELP: &str = "\
Examples:
  redis-hive dev
  redis-hive dev --nodes 5 --base-port 7100
  redis-hive dev --shards 3 --nodes 2
  redis-hive dev --hive-arg=--quorum=2

This command uses redis-server or valkey-server from PATH, loopback addresses
starting at 127.0.0.1, and a temporary directory. When you quit, it stops all
servers and deletes their data.
Exit codes: 0 stopped, 1 failure, 64 bad usage, 69 there is no redis-server, or
a port is in use.";

const COMPLETIONS_HELP: &str = "\
Examples:
  redis-hive completions bash > /etc/bash_completion.d/redis-hive
  redis-hive completions zsh > /usr/share/zsh/site-functions/_redis-hive
  redis-hive completions fish > ~/.config/fish/completions/redis-hive.fish";

const MAN_HELP: &str = "\
Examples:
  redis-hive man > /usr/share/man/man1/redis-hive.1
  redis-hive man status > /usr/share/man/man1/redis-hive-status.1

Exit codes: 0 success, 64 there is no such command.";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::terminal::DEFAULT_WIDTH;

    fn hides_env_values(command: &clap::Command) -> bool {
        command.get_arguments().all(|arg| arg.get_env().is_none() || arg.is_hide_env_values_set())
            && command.get_subcommands().all(hides_env_values)
    }

    #[test]
    fn no_help_shows_the_value_of_a_variable() {
        assert!(hides_env_values(&Cli::command()));
    }

    /// The example command lines in a help text, without redirections and explanations.
    fn example_commands(help: &str) -> Vec<String> {
        let examples = help.lines().filter_map(|line| line.strip_prefix("  redis-hive"));
        let strip_comment = |line: &str| {
            let line = line.split(['<', '>']).next().unwrap_or_default();
            format!("redis-hive{}", line.split("   ").next().unwrap_or_default())
        };
        examples.map(strip_comment).collect()
    }

    #[test]
    fn every_command_has_examples_that_work() {
        let cli = Cli::command();
        let commands = std::iter::once(&cli).chain(cli.get_subcommands());
        for command in commands {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let lines = example_commands(&help);
            assert!(lines.len() >= 2, "{} has {lines:?}", command.get_name());
            for line in lines {
                let args = line.split_whitespace();
                assert!(parse(args).is_ok(), "{line}");
                assert!(command.get_name() == "redis-hive" || line.contains(command.get_name()));
            }
            for line in help.lines() {
                assert!(line.chars().count() <= DEFAULT_WIDTH, "{line}");
            }
        }
    }

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }
}
