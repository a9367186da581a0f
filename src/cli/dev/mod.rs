//! `redis-hive dev`: a whole hive or Redis Cluster on this machine, to try it out.
//!
//! `hive` and `cluster` start the nodes and describe them, and `console` does the same with both.
//! The crate `hive-local` controls the processes.

mod cluster;
mod console;
mod endpoint;
mod hive;
mod input;
mod screen;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use console::Console;
use endpoint::{DevEndpoint, EndpointTargets};
use hive_local::nodes::{self, LoopbackNetwork};
use hive_local::process;

use super::args::DevArgs;
use super::error::{CommandError, EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE};

pub use console::NO_SUCH_NODE;
pub use input::MISSING_LETTER_HINT;

/// Number of networks (127.0.0, 127.0.1, ...) to try if addresses are already in use.
const MAX_NETWORK_ATTEMPTS: u8 = 20;

/// Runs `dev` until the user quits. Returns the exit codes described in `redis-hive --help`.
pub(super) fn run(args: &DevArgs) -> ExitCode {
    if let Some(parent) = args.guard {
        let error = process::exec_guarded(parent, &args.command);
        eprintln!("redis-hive: {}: {error}", program_name(&args.command));
        return ExitCode::FAILURE;
    }
    match run_nodes(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, reason)) => {
            eprintln!("redis-hive: {reason}");
            ExitCode::from(code)
        }
    }
}

/// Starts the nodes and runs until the user quits. All started processes have ended when this
/// returns.
fn run_nodes(args: &DevArgs) -> Result<(), CommandError> {
    if hive::syncs_writes(args) && args.nodes < 2 {
        let reason = "--mode: every write waits for a replica, so give --nodes 2 or more";
        return Err((EXIT_USAGE, reason.to_owned()));
    }
    let failed = |error: io::Error| (EXIT_FAILED, error.to_string());
    let exe = std::env::current_exe()
        .map_err(|error| (EXIT_FAILED, format!("cannot find the path of this program: {error}")))?;
    let redis_server = nodes::find_redis_server().map_err(|reason| (EXIT_UNAVAILABLE, reason))?;
    let console = Console::new().map_err(failed)?;
    let serve = |port: u16| -> Result<EndpointTargets, CommandError> {
        let reason = |error| format!("--base-port: port {port} of 127.0.0.1: {error}");
        let endpoint =
            DevEndpoint::bind(port).map_err(|error| (EXIT_UNAVAILABLE, reason(error)))?;
        let targets = endpoint.targets();
        console.runtime.spawn(endpoint.serve());
        Ok(targets)
    };
    let write = serve(args.base_port)?;
    let read =
        args.shards.is_none().then(|| serve(args.base_port.saturating_add(1))).transpose()?;
    let network = reserve_network(args.nodes * args.shards.unwrap_or(1));
    let network = network.map_err(|error| (EXIT_UNAVAILABLE, error.to_string()))?;
    let result = match read {
        Some(read) => hive::run(args, (exe, redis_server), network, (write, read), console),
        None => cluster::run(args, (exe, redis_server), network, write, console),
    };
    // A closed output, as in `redis-hive dev | head`, is a normal end.
    result.or_else(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(failed(error)),
    })
}

/// Reserves the first loopback network on which the nodes' ports are free, starting with 127.0.0.
fn reserve_network(nodes: u8) -> io::Result<LoopbackNetwork> {
    let reserve = |third_octet: u8| LoopbackNetwork::reserve([127, 0, third_octet], nodes);
    reserve(0).or_else(|reason| {
        let network = (1..MAX_NETWORK_ATTEMPTS).find_map(|third_octet| reserve(third_octet).ok());
        if let Some(first) = network.as_ref().map(|network| network.ip(1)) {
            eprintln!("redis-hive: {reason}; using {first} and the addresses after it instead");
        }
        network.ok_or(reason)
    })
}

fn program_name(command: &[OsString]) -> String {
    command.first().map(|program| program.to_string_lossy().into_owned()).unwrap_or_default()
}
