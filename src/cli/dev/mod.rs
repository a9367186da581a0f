//! `redis-hive dev`: a whole hive on this machine, to try it out.
//!
//! This file starts the nodes and runs the console: one thread owns the nodes, executes the user's
//! commands and redraws the table. The crate `hive-local` controls the processes.

mod cluster;
mod endpoint;
mod input;
mod screen;

use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use endpoint::{DevEndpoint, EndpointTargets, HttpStandIn};
use hive_local::nodes::{
    self, HTTP_PORT, LocalHive, LocalHiveOptions, LocalNode, LoopbackNetwork, NodePart, PROXY_PORT,
    REDIS_PORT,
};
use hive_local::process;
use hive_net::lock;
use hive_status::Status;
use input::{DevCommand, DevEvent, KeyCommandParser, NodeAction, RawModeGuard, spawn_input_reader};
use screen::{DevNodeState, DevScreen, banner_lines};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::args::DevArgs;
use super::error::{CommandError, EXIT_FAILED, EXIT_UNAVAILABLE};
use super::node_api;

/// Number of networks (127.0.0, 127.0.1, ...) to try if addresses are already in use.
const MAX_NETWORK_ATTEMPTS: u8 = 20;
/// The interval between two status requests to a node, and between two redraws.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a status request. It is short, so that the table soon shows that a node has
/// stopped answering.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);

/// Runs `dev` until the user quits. Returns the exit codes described in `redis-hive --help`.
pub(super) fn run(args: &DevArgs) -> ExitCode {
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

/// Starts the hive and runs until the user quits. All started processes have ended when this
/// returns.
fn run_local_hive(args: &DevArgs) -> Result<(), CommandError> {
    let unavailable = |reason: String| (EXIT_UNAVAILABLE, reason);
    let exe = std::env::current_exe()
        .map_err(|error| (EXIT_FAILED, format!("cannot find the path of this program: {error}")))?;
    let redis_server = nodes::find_redis_server().map_err(unavailable)?;
    if let Some(shards) = args.shards {
        return match cluster::run(args, shards, exe, redis_server) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err((EXIT_FAILED, error.to_string()))
            }
            _ => Ok(()),
        };
    }
    let port = args.base_port;
    let bind_endpoint = |port: u16| {
        let reason = |error| unavailable(format!("--base-port: port {port} of 127.0.0.1: {error}"));
        DevEndpoint::bind(port).map_err(reason)
    };
    let (write_endpoint, read_endpoint) =
        (bind_endpoint(port)?, bind_endpoint(port.saturating_add(1))?);
    let mut options = LocalHiveOptions::new(exe, redis_server);
    options.sidecar_args.clone_from(&args.hive_arg);
    options.persistence = args.persistence == "aof";
    let mut hive = reserve_network(args.nodes)
        .and_then(|network| LocalHive::in_network(options, network))
        .map_err(|error| unavailable(error.to_string()))?;
    hive.set_peers(1..=args.nodes);
    for host in 1..=args.nodes {
        let member_args = member_args(args, host);
        let member_args: Vec<&str> = member_args.iter().map(String::as_str).collect();
        hive.start_with(host, &member_args, &[])
            .map_err(|error| (EXIT_FAILED, format!("node {host}: {error}")))?;
    }
    match run_console(&mut hive, write_endpoint, read_endpoint, port) {
        // A closed output, as in `redis-hive dev | head`, is a normal end.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err((EXIT_FAILED, error.to_string()))
        }
        _ => Ok(()),
    }
}

/// The durable mode and volumes need a list of members and a quorum. All nodes share one host name,
/// so each gets a name of its own.
fn member_args(args: &DevArgs, host: u8) -> Vec<String> {
    let has = |flag: &str| args.hive_arg.iter().any(|arg| arg.split('=').next() == Some(flag));
    if !(args.persistence == "aof" || has("--sync-replicas") || has("--members")) {
        return Vec::new();
    }
    let name = |host: u8| format!("node-{host}");
    let names: Vec<String> = (1..=args.nodes).map(name).collect();
    let defaults = [
        ("--member-name", name(host)),
        ("--members", names.join(",")),
        ("--quorum", (args.nodes / 2 + 1).to_string()),
    ];
    let missing = defaults.into_iter().filter(|(flag, _)| !has(flag));
    missing.map(|(flag, value)| format!("{flag}={value}")).collect()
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

type SharedStatuses = Arc<Mutex<Vec<Option<Status>>>>;

/// Shows the nodes, serves the two endpoints and executes commands, until `quit` or a signal.
///
/// # Errors
///
/// A thread or the runtime cannot be started, or standard output is closed.
fn run_console(
    hive: &mut LocalHive,
    write: DevEndpoint,
    read: DevEndpoint,
    port: u16,
) -> io::Result<()> {
    let (events, receiver) = mpsc::channel();
    let targets = (write.targets(), read.targets());
    let (statuses, runtime) = spawn_endpoints(write, read, events.clone(), hive.nodes())?;
    let mut stand_in = HttpStandIn::new(runtime, hive.ip(1) == Ipv4Addr::LOCALHOST);
    let terminal = RawModeGuard::enable();
    spawn_input_reader(events, terminal.is_some())?;
    let mut screen = DevScreen::new(terminal.is_some());
    screen.print_lines(&banner_lines(hive, port))?;
    let result = run_event_loop(hive, &receiver, &statuses, &targets, &mut stand_in, &mut screen);
    drop(terminal);
    result
}

fn run_event_loop(
    hive: &mut LocalHive,
    receiver: &Receiver<DevEvent>,
    statuses: &SharedStatuses,
    (write, read): &(EndpointTargets, EndpointTargets),
    stand_in: &mut HttpStandIn,
    screen: &mut DevScreen,
) -> io::Result<()> {
    let mut parser = KeyCommandParser::default();
    let mut next_refresh_at = Instant::now();
    loop {
        let wait = next_refresh_at.saturating_duration_since(Instant::now());
        let command = match receiver.recv_timeout(wait) {
            Ok(DevEvent::Stop) => return Ok(()),
            Ok(DevEvent::Key(key)) => parser.handle_key(key),
            Ok(DevEvent::Line(line)) => {
                let command = input::parse_command_line(&line);
                if command.is_none() && !line.trim().is_empty() {
                    screen.print_lines(&[input::COMMANDS_HELP.to_owned()])?;
                }
                command
            }
            Err(RecvTimeoutError::Timeout) => {
                next_refresh_at = Instant::now() + REFRESH_INTERVAL;
                for node in hive.nodes_mut() {
                    let host = node.host();
                    for part in [NodePart::Redis, NodePart::Sidecar] {
                        node.processes(part)
                            .try_for_each(|it| screen.report_unexpected_end(host, part, it))?;
                    }
                }
                let rows = collect_rows(hive, statuses);
                write.set(sidecar_targets(&rows, PROXY_PORT));
                if !rows.iter().any(|row| row.ip == Ipv4Addr::LOCALHOST && row.sidecar_running) {
                    stand_in.serve(HTTP_PORT, sidecar_targets(&rows, HTTP_PORT));
                }
                read.set(read_targets(&rows));
                screen.draw(&rows)?;
                None
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        match command {
            Some(DevCommand::Quit) => return Ok(()),
            Some(DevCommand::Help) => screen.print_lines(&screen.help())?,
            Some(DevCommand::Hint(hint)) => screen.print_lines(&[hint.to_owned()])?,
            Some(DevCommand::Node { action, part, host }) => {
                // The action may start the node whose port this is.
                if hive.ip(host) == Ipv4Addr::LOCALHOST {
                    stand_in.release();
                }
                screen.print_lines(&[apply_node_action(hive, action, part, host)])?;
                next_refresh_at = Instant::now();
            }
            None => {}
        }
    }
}

/// Executes a command and returns a line about the result.
fn apply_node_action(hive: &mut LocalHive, action: NodeAction, part: NodePart, host: u8) -> String {
    let Ok(node) = hive.node(host) else {
        return format!("there is no node {host}");
    };
    let action = match action {
        NodeAction::ToggleRunning if node.is_running(part) => NodeAction::Kill,
        NodeAction::ToggleRunning => NodeAction::Restart,
        NodeAction::ToggleFreeze if node.is_frozen(part) => NodeAction::Thaw,
        NodeAction::ToggleFreeze => NodeAction::Freeze,
        other => other,
    };
    let (verb, result) = match action {
        NodeAction::Kill => ("killed", hive.kill(host, part)),
        NodeAction::Restart if hive.options().persistence => ("started", hive.restart(host, part)),
        NodeAction::Restart => ("started, empty,", hive.restart(host, part)),
        NodeAction::Freeze => ("frozen", hive.freeze(host, part)),
        NodeAction::Thaw => ("thawed", hive.thaw(host, part)),
        // Do not wait for the process to end, which would block the console. The table shows when
        // it has.
        _ => ("sent SIGTERM", hive.stop(host, part, Duration::ZERO).map(|_| ())),
    };
    let subject = match part {
        NodePart::Redis => "the Redis of ",
        NodePart::Sidecar => "the hive of ",
        NodePart::Both => "",
    };
    match result {
        Ok(()) => format!("{verb} {subject}node {host}"),
        Err(error) => format!("{subject}node {host}: {error}"),
    }
}

fn collect_rows(hive: &mut LocalHive, statuses: &SharedStatuses) -> Vec<DevNodeState> {
    let latest = lock(statuses).clone();
    let row = |(node, status): (&mut LocalNode, Option<Status>)| DevNodeState {
        host: node.host(),
        ip: node.ip(),
        redis_running: node.is_running(NodePart::Redis),
        sidecar_running: node.is_running(NodePart::Sidecar),
        frozen: node.is_frozen(NodePart::Both),
        pids: node.pids(),
        status,
    };
    hive.nodes_mut().iter_mut().zip(latest).map(row).collect()
}

fn sidecar_targets(rows: &[DevNodeState], port: u16) -> Vec<SocketAddr> {
    let is_running = |r: &&DevNodeState| r.sidecar_running && !r.frozen;
    rows.iter().filter(is_running).map(|r| (r.ip, port).into()).collect()
}

/// The Redis servers whose copy is in sync, or all running Redis servers if no node reports such a
/// copy.
fn read_targets(rows: &[DevNodeState]) -> Vec<SocketAddr> {
    let is_in_sync =
        |r: &DevNodeState| r.status.as_ref().is_some_and(|status| status.redis.current);
    let pick = |any_copy: bool| -> Vec<SocketAddr> {
        let is_eligible = |r: &&DevNodeState| {
            r.redis_running && !r.frozen && (any_copy || (r.sidecar_running && is_in_sync(r)))
        };
        rows.iter().filter(is_eligible).map(|r| (r.ip, REDIS_PORT).into()).collect()
    };
    let in_sync = pick(false);
    if in_sync.is_empty() { pick(true) } else { in_sync }
}

/// Starts the thread that serves the two endpoints, receives signals and polls the status of all
/// nodes.
fn spawn_endpoints(
    write: DevEndpoint,
    read: DevEndpoint,
    events: Sender<DevEvent>,
    nodes: &[LocalNode],
) -> io::Result<(SharedStatuses, Handle)> {
    let statuses: SharedStatuses = Arc::new(Mutex::new(vec![None; nodes.len()]));
    let addrs: Vec<SocketAddr> = nodes.iter().map(|node| node.addr(HTTP_PORT)).collect();
    let shared = Arc::clone(&statuses);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (handle, mut signals) = (runtime.handle().clone(), Vec::new());
    {
        let _context = runtime.enter();
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            signals.push(signal(kind)?);
        }
    }
    std::thread::Builder::new().name("dev-endpoints".into()).spawn(move || {
        runtime.block_on(async move {
            for mut signal in signals {
                let events = events.clone();
                tokio::spawn(async move {
                    signal.recv().await;
                    let _ = events.send(DevEvent::Stop);
                });
            }
            for (index, addr) in addrs.into_iter().enumerate() {
                tokio::spawn(poll_node_status(addr, index, Arc::clone(&shared)));
            }
            let _ = tokio::join!(write.serve(), read.serve());
        });
    })?;
    Ok((statuses, handle))
}

/// Keeps `statuses[index]` up to date with the status of the node at `addr`.
async fn poll_node_status(addr: SocketAddr, index: usize, statuses: SharedStatuses) {
    loop {
        let status =
            timeout(STATUS_TIMEOUT, node_api::fetch_status(&addr.to_string())).await.ok().flatten();
        if let Some(slot) = lock(&statuses).get_mut(index) {
            // While node 1 is down, another node answers at its address (`HttpStandIn`).
            *slot = status.filter(|status| status.node == addr.ip());
        }
        sleep(REFRESH_INTERVAL).await;
    }
}
