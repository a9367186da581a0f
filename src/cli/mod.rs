//! The command line of `redis-hive`: parses the arguments, runs the command and turns its result
//! into an exit code.
//!
//! Each command has a module, except `run` and `proxy`, which start [`crate::node`] and
//! [`hive_app_proxy`]. The commands share `node_api` for requests to a node and `terminal` for
//! output.

pub mod args;
mod backup;
mod check;
mod clients;
mod cluster;
mod config_inputs;
mod dev;
mod error;
mod explain;
mod import;
mod log;
mod man_and_completions;
mod node_api;
mod object_storage;
mod pause;
mod restore;
mod start_without;
mod status;
mod switchover;
mod terminal;

use std::ffi::OsString;
use std::future::Future;
use std::process::ExitCode;

use args::{Cli, Command};
pub use dev::{MISSING_LETTER_HINT, NO_SUCH_NODE};
use error::CommandError;
pub use error::{EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE};
use hive_config::{AppProxyConfig, Config, ConfigErrors, Outside, ProcessConfig};
use log::LogDeduplicator;
pub use restore::UNKNOWN_RESULTS;
use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};
use rustix::thread::set_no_new_privs;
use terminal::print_error;
use tokio_util::task::AbortOnDropHandle;

use crate::node;

/// Runs a command line, which begins with the program name, and returns the exit code.
pub fn main<I>(args: I) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString> + Clone,
{
    let hardening_warnings = harden_process();
    match args::parse(args) {
        Ok((cli, outside)) => dispatch(cli, &outside, &hardening_warnings),
        Err(error) => {
            // Ignore a closed pipe, as in `redis-hive --help | head`.
            let _ = error.print();
            if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS }
        }
    }
}

/// Protects this process permanently: it writes no core file, other processes of its user cannot
/// read its memory, environment or files, and child processes cannot gain rights.
///
/// Call this while there is only one thread, and before any secret is read. Child processes inherit
/// these protections, except that `exec` makes their memory readable again. Returns a warning for
/// each protection that the system refuses; the process works without it.
fn harden_process() -> Vec<String> {
    // The core limit is needed in addition, because with `fs.suid_dumpable` the kernel also dumps
    // processes that are marked as not dumpable.
    let no_core = Rlimit { current: Some(0), maximum: Some(0) };
    let results = [
        (
            set_dumpable_behavior(DumpableBehavior::NotDumpable),
            "other processes of this user can read its memory (PR_SET_DUMPABLE)",
        ),
        (setrlimit(Resource::Core, no_core), "a crash may write a core file (RLIMIT_CORE)"),
        (set_no_new_privs(true), "what it starts may gain rights (PR_SET_NO_NEW_PRIVS)"),
    ];
    let to_warning = |(result, consequence): (rustix::io::Result<()>, &str)| {
        result.err().map(|error| format!("the process cannot be closed: {error}; {consequence}"))
    };
    results.into_iter().filter_map(to_warning).collect()
}

/// Runs a command. `run` and `proxy` write `hardening_warnings` to their log; the other commands
/// print them here.
fn dispatch(mut cli: Cli, outside: &Outside, hardening_warnings: &[String]) -> ExitCode {
    if !matches!(cli.command, Command::Run(_) | Command::Proxy(_) | Command::Cluster(_)) {
        hardening_warnings.iter().for_each(|warning| print_error(warning));
    }
    // `--http` may be the name of a node or pod, which only the nodes can resolve.
    if let Some(http) = cli.command.http()
        && let Some(name) = node_api::as_node_name(http)
        && let Some(addr) = block_on(node_api::resolve_node_name(name)).flatten()
    {
        *http = addr;
    }
    if let Command::Dev(args) = cli.command {
        return dev::run(&args);
    }
    match block_on(execute(cli.command, outside, hardening_warnings)) {
        None => ExitCode::from(EXIT_UNAVAILABLE),
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err((code, reason))) => {
            reason.lines().for_each(print_error);
            ExitCode::from(code)
        }
    }
}

async fn execute(
    command: Command,
    outside: &Outside,
    hardening_warnings: &[String],
) -> Result<(), CommandError> {
    let usage_error = |errors: ConfigErrors| (EXIT_USAGE, errors.to_string());
    match command {
        Command::Run(flags) => {
            let checked = Config::from_flags(&flags, outside).map_err(usage_error)?;
            let deduplicator =
                init_logging(&checked.config.process, hardening_warnings, &checked.warnings);
            run_service(node::run(checked.config), deduplicator).await
        }
        Command::Proxy(flags) => {
            let (config, warnings) =
                AppProxyConfig::from_flags(&flags, outside).map_err(usage_error)?;
            let deduplicator = init_logging(&config.process, hardening_warnings, &warnings);
            run_service(hive_app_proxy::run(config), deduplicator).await
        }
        Command::Check(args) if cluster::is_in_node() => {
            cluster::check(&cluster::ShardArgs::from_variables()?, &args.flags, outside, args.json)
                .await
        }
        Command::Check(args) => {
            let hint = "check needs the flags of `run`; to ask a running node, use `status`";
            let checked = Config::from_flags(&args.flags, outside);
            let has_no_peers = args.flags.service.is_empty() && args.flags.peer.is_empty();
            let checked = checked.map_err(|errors| match has_no_peers {
                true => (EXIT_USAGE, format!("{errors}\n{hint}")),
                false => usage_error(errors),
            });
            check::run(checked?, args.json).await
        }
        Command::Status(args) => status::run(args).await,
        Command::Cluster(args) => cluster::run(*args, outside, hardening_warnings).await,
        Command::Clients(args) => clients::run(args).await,
        Command::Explain(args) => explain::run(args).await,
        Command::Switchover(args) => switchover::run(args).await,
        Command::Pause(args) => pause::pause(args).await,
        Command::Resume(args) => pause::resume(args).await,
        Command::StartWithout(args) => start_without::run(args).await,
        Command::Backup(args) => backup::run(args).await,
        Command::Restore(args) => restore::run(args).await,
        Command::Import(args) => import::run(args).await,
        Command::ObjectStorage(command) => {
            object_storage::run(command).await.map_err(|error| (EXIT_FAILED, format!("{error:#}")))
        }
        Command::Man(args) => man_and_completions::print_man_page(&args),
        Command::Completions(args) => {
            man_and_completions::print_completions(&args);
            Ok(())
        }
        // `dispatch` runs `dev` outside this runtime, because `dev` blocks and starts its own.
        Command::Dev(_) => Ok(()),
    }
}

/// Starts the log and writes the warnings about the process and its settings to it.
fn init_logging(
    process: &ProcessConfig,
    hardening_warnings: &[String],
    warnings: &[String],
) -> LogDeduplicator {
    let deduplicator = log::init_subscriber(process.log_format, process.log_level);
    for warning in hardening_warnings.iter().chain(warnings) {
        tracing::warn!(event = "setting_warning", what = warning, "a setting needs attention");
    }
    deduplicator
}

/// Runs a node or an application proxy until it stops, and meanwhile logs the summaries of
/// suppressed lines.
async fn run_service(
    service: impl Future<Output = anyhow::Result<()>>,
    deduplicator: LogDeduplicator,
) -> Result<(), CommandError> {
    let summary_task = AbortOnDropHandle::new(tokio::spawn(deduplicator.clone().run_summaries()));
    let result = service.await;
    drop(summary_task);
    deduplicator.flush_summaries();
    result.map_err(|error| (EXIT_FAILED, format!("{error:#}")))
}

/// Runs a task on a new single-threaded runtime. If the runtime cannot be created, prints the
/// reason and returns `None`.
fn block_on<T>(task: impl Future<Output = T>) -> Option<T> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print_error(&format!("cannot start: {error}"));
            return None;
        }
    };
    let output = runtime.block_on(task);
    // Do not wait for a DNS lookup that is still running.
    runtime.shutdown_background();
    Some(output)
}
