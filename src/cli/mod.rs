//! The commands.

pub mod args;
mod ask;
mod backup;
mod check;
mod clients;
mod columns;
pub mod dev;
mod examples;
mod explain;
mod fetch;
mod guard;
mod import;
mod log;
mod outside;
mod paper;
mod progress;
mod restore;
mod status;
mod text;

use std::ffi::OsString;
use std::future::Future;
use std::io::Write;
use std::process::ExitCode;

use args::{Cli, Command};
use fetch::Failure;
use hive_config::{BesideConfig, Config, ConfigErrors, Outside, ProcessConfig};
use log::Repeats;
use tokio_util::task::AbortOnDropHandle;

use crate::node;

/// The command failed.
pub const EXIT_FAILED: u8 = 1;
/// An unknown flag, or invalid settings.
pub const EXIT_USAGE: u8 = 64;
/// A needed service is not available.
pub const EXIT_UNAVAILABLE: u8 = 69;

/// Runs a command line, which begins with the program name, and returns the exit code.
pub fn main<I>(args: I) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString> + Clone,
{
    let open = guard::close();
    match args::parse(args) {
        Ok((cli, outside)) => dispatch(cli, &outside, &open),
        Err(error) => {
            // A closed pipe is not an error.
            let _ = error.print();
            if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS }
        }
    }
}

/// `open` has warnings about protections of this process that the system refused.
fn dispatch(mut cli: Cli, outside: &Outside, open: &[String]) -> ExitCode {
    if !matches!(cli.command, Command::Run(_) | Command::Proxy(_)) {
        open.iter().for_each(|warning| complain(warning));
    }
    if let Some(http) = cli.command.http()
        && let Some(name) = fetch::only_a_name(http)
        && let Some(found) = wait_for(fetch::locate(name)).flatten()
    {
        *http = found;
    }
    if let Command::Dev(args) = cli.command {
        return dev::run(&args);
    }
    match wait_for(execute(cli.command, outside, open)) {
        None => ExitCode::from(EXIT_UNAVAILABLE),
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err((code, why))) => {
            why.lines().for_each(complain);
            ExitCode::from(code)
        }
    }
}

async fn execute(command: Command, outside: &Outside, open: &[String]) -> Result<(), Failure> {
    let refuse = |errors: ConfigErrors| (EXIT_USAGE, errors.to_string());
    match command {
        Command::Run(flags) => {
            let checked = Config::from_flags(&flags, outside).map_err(refuse)?;
            let repeats = begin(&checked.config.process, open, &checked.warnings);
            serve(node::run(checked.config), repeats).await
        }
        Command::Proxy(flags) => {
            let (config, warnings) = BesideConfig::from_flags(&flags, outside).map_err(refuse)?;
            let repeats = begin(&config.process, open, &warnings);
            serve(hive_app_proxy::run(config), repeats).await
        }
        Command::Check(args) => {
            check::run(Config::from_flags(&args.flags, outside).map_err(refuse)?, args.json).await
        }
        Command::Status(args) => status::run(args).await,
        Command::Clients(args) => clients::run(args).await,
        Command::Explain(args) => explain::run(args).await,
        Command::Switchover(args) => ask::switchover(args).await,
        Command::Pause(args) => ask::pause(args).await,
        Command::Resume(args) => ask::resume(args).await,
        Command::Backup(args) => backup::run(args).await,
        Command::Restore(args) => restore::run(args).await,
        Command::Import(args) => import::run(args).await,
        Command::Man(args) => paper::man(&args),
        Command::Completions(args) => {
            paper::completions(&args);
            Ok(())
        }
        // It has runtimes of its own.
        Command::Dev(_) => Ok(()),
    }
}

/// Starts the log, with warnings about the process and its settings.
fn begin(process: &ProcessConfig, open: &[String], warnings: &[String]) -> Repeats {
    let repeats = log::begin(process.log_format, process.log_level);
    for what in open.iter().chain(warnings) {
        tracing::warn!(event = "setting_warning", what, "a setting needs attention");
    }
    repeats
}

/// Runs a node or a proxy until it is stopped.
async fn serve(
    service: impl Future<Output = anyhow::Result<()>>,
    repeats: Repeats,
) -> Result<(), Failure> {
    let teller = AbortOnDropHandle::new(tokio::spawn(repeats.clone().tell_always()));
    let ran = service.await;
    drop(teller);
    repeats.tell_rest();
    ran.map_err(|error| (EXIT_FAILED, format!("{error:#}")))
}

/// Prints a line to standard error.
fn complain(line: &str) {
    // A closed standard error is ignored.
    let _ = writeln!(std::io::stderr(), "redis-hive: {line}");
}

/// Prints a line to standard output.
fn say(line: &str) {
    // A closed standard output is ignored: the exit code still has the result.
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Runs a task on the current thread. `None`: the system refuses what a runtime needs, which is printed.
fn wait_for<T>(task: impl Future<Output = T>) -> Option<T> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            complain(&format!("cannot start: {error}"));
            return None;
        }
    };
    let outcome = runtime.block_on(task);
    // Do not wait for a DNS lookup that is still running.
    runtime.shutdown_background();
    Some(outcome)
}
