//! `redis-hive dev`: a whole hive on this machine, for demonstrations and tests.

pub mod control;
mod keys;
pub mod launch;
pub mod nodes;
pub mod process;
pub mod relay;
mod show;
pub mod view;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use launch::LocalHiveOptions;
use nodes::LocalHive;
use relay::DevEndpoint;

use super::{EXIT_FAILED, EXIT_UNAVAILABLE};

/// Number of networks (127.0.0, 127.0.1, ...) to try if addresses are already in use.
const MAX_NETWORK_ATTEMPTS: u8 = 20;

/// What `dev` takes.
#[derive(clap::Args, Clone, Debug)]
pub struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: u8,
    /// Port of the write endpoint on 127.0.0.1; the read endpoint has the next port
    #[arg(long, default_value_t = 7000, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65534))]
    pub base_port: u16,
    /// Extra argument for every sidecar, such as --hive-arg=--sentinel-port=26379; may be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub hive_arg: Vec<String>,
    /// Executes the command after `--` so that it dies with this process; used to start nodes
    #[arg(long, hide = true, value_name = "PID")]
    pub guard: Option<u32>,
    /// The guarded command
    #[arg(last = true, hide = true)]
    pub command: Vec<OsString>,
}

/// Runs `dev` until the user quits. Returns the exit codes described in `redis-hive --help`.
#[must_use]
pub fn run(args: &DevArgs) -> ExitCode {
    if let Some(parent) = args.guard {
        let error = process::exec_guarded(parent, &args.command);
        eprintln!("redis-hive: {}: {error}", program_name(&args.command));
        return ExitCode::FAILURE;
    }
    match run_local_hive(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, reason)) => {
            eprintln!("redis-hive: {reason}");
            ExitCode::from(code)
        }
    }
}

/// Starts the hive and runs until the user quits. All started processes have ended when this returns.
fn run_local_hive(args: &DevArgs) -> Result<(), (u8, String)> {
    let unavailable = |reason: String| (EXIT_UNAVAILABLE, reason);
    let exe = std::env::current_exe()
        .map_err(|error| (EXIT_FAILED, format!("cannot find the path of this program: {error}")))?;
    let redis_server = launch::find_redis_server().map_err(unavailable)?;
    let port = args.base_port;
    let bind_endpoint = |port: u16| {
        let reason = |error| unavailable(format!("--base-port: port {port} of 127.0.0.1: {error}"));
        DevEndpoint::bind(port).map_err(reason)
    };
    let (write_endpoint, read_endpoint) =
        (bind_endpoint(port)?, bind_endpoint(port.saturating_add(1))?);
    let mut options = LocalHiveOptions::new(exe, redis_server);
    options.sidecar_args.clone_from(&args.hive_arg);
    let mut hive =
        reserve_local_hive(&options, args.nodes).map_err(|error| unavailable(error.to_string()))?;
    hive.set_peers(1..=args.nodes);
    for host in 1..=args.nodes {
        hive.start(host).map_err(|error| (EXIT_FAILED, format!("node {host}: {error}")))?;
    }
    match show::run_console(&mut hive, write_endpoint, read_endpoint, port) {
        // The reader of the output is gone: a normal end.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err((EXIT_FAILED, error.to_string()))
        }
        _ => Ok(()),
    }
}

/// Prepares nodes on the first free network, which is 127.0.0 if nothing listens there.
fn reserve_local_hive(options: &LocalHiveOptions, nodes: u8) -> io::Result<LocalHive> {
    let try_network = |third_octet: u8| {
        let network = Some([127, 0, third_octet]);
        (1..=nodes)
            .try_for_each(|host| launch::ensure_ports_free([127, 0, third_octet, host].into()))?;
        LocalHive::new(LocalHiveOptions { network, ..options.clone() })
    };
    try_network(0).or_else(|reason| {
        let hive = (1..MAX_NETWORK_ATTEMPTS).find_map(|third_octet| try_network(third_octet).ok());
        if let Some(hive) = &hive {
            eprintln!(
                "redis-hive: {reason}; using {} and the addresses after it instead",
                hive.ip(1)
            );
        }
        hive.ok_or(reason)
    })
}

fn program_name(command: &[OsString]) -> String {
    command.first().map(|program| program.to_string_lossy().into_owned()).unwrap_or_default()
}
