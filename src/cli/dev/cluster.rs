//! `redis-hive dev --shards`: the console of a Redis Cluster on this machine.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};

use hive_local::cluster::{LocalCluster, LocalClusterOptions};
use hive_local::nodes::{HTTP_PORT, NodePart};
use hive_local::process::ChildProcess;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::input::{self, DevCommand, DevEvent, KeyCommandParser, NodeAction, RawModeGuard};
use super::screen::DevScreen;
use super::{DevArgs, REFRESH_INTERVAL};

/// Starts the cluster, and shows its status after each change, until the user quits.
pub(super) fn run(args: &DevArgs, shards: u8, exe: PathBuf, server: PathBuf) -> io::Result<()> {
    let options = LocalClusterOptions {
        exe,
        redis_server: server,
        nodes_per_shard: args.nodes,
        addresses: args.nodes * shards,
        redis_conf: "cluster-node-timeout 2000".to_owned(),
        env: Vec::from_iter(
            (args.persistence == "aof").then(|| "REDIS_APPENDFSYNC=everysec".into()),
        ),
        sidecar_args: args.hive_arg.clone(),
    };
    let (events, receiver) = mpsc::channel();
    forward_signals(events.clone())?;
    let mut cluster = LocalCluster::new(options, shards.into())?;
    (0..cluster.nodes.len()).try_for_each(|index| cluster.start(index, NodePart::Both))?;
    let terminal = RawModeGuard::enable();
    input::spawn_input_reader(events, terminal.is_some())?;
    let mut screen = DevScreen::new(terminal.is_some());
    let first = cluster.ip(1);
    screen.print_lines(&[
        format!("A Redis Cluster of {shards} shards. The last byte of an address names its node."),
        format!("  connect: redis-cli -c -h {first}"),
        format!("  web page: http://{first}:{HTTP_PORT}/"),
        format!("  logs: {}", cluster.dir().display()),
    ])?;
    screen.print_lines(&screen.help())?;
    let (mut parser, mut shown) = (KeyCommandParser::default(), None);
    loop {
        let command = match receiver.recv_timeout(REFRESH_INTERVAL) {
            Ok(DevEvent::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Ok(DevEvent::Key(key)) => parser.handle_key(key),
            Ok(DevEvent::Line(line)) => input::parse_command_line(&line).or(Some(DevCommand::Help)),
            Err(RecvTimeoutError::Timeout) => None,
        };
        match command {
            Some(DevCommand::Quit) => return Ok(()),
            Some(DevCommand::Help) => screen.print_lines(&screen.help())?,
            Some(DevCommand::Hint(hint)) => screen.print_lines(&[hint.to_owned()])?,
            Some(DevCommand::Node { action, part, host }) => {
                let result = apply(&mut cluster, action, part, usize::from(host).wrapping_sub(1));
                let result = result.map_or_else(|error| error.to_string(), str::to_owned);
                screen.print_lines(&[format!("node {host}: {result}")])?;
            }
            None => {
                for (node, host) in cluster.nodes.iter_mut().zip(1..) {
                    for part in [NodePart::Redis, NodePart::Sidecar] {
                        node.processes(part)
                            .try_for_each(|it| screen.report_unexpected_end(host, part, it))?;
                    }
                }
                let Some(status) = cluster.status() else { continue };
                // The number of keys alone is no change, or a client's load would flood the screen.
                let mut state = status.clone();
                state.shards.iter_mut().flat_map(|it| &mut it.nodes).for_each(|it| it.keys = 0);
                if shown.replace(state) != shown {
                    screen.print_lines(&[format!("\n{}", status.to_string().trim_end())])?;
                }
            }
        }
    }
}

fn apply(
    cluster: &mut LocalCluster,
    action: NodeAction,
    part: NodePart,
    index: usize,
) -> io::Result<&'static str> {
    let node = cluster.nodes.get_mut(index).ok_or(io::Error::other("there is no such node"))?;
    let (is_running, is_frozen) = (node.is_running(part), node.is_frozen(part));
    let (verb, change): (_, fn(&mut ChildProcess)) = match action {
        NodeAction::Restart => return cluster.start(index, part).map(|()| "started"),
        NodeAction::ToggleRunning if !is_running => {
            return cluster.start(index, part).map(|()| "started");
        }
        NodeAction::Kill | NodeAction::ToggleRunning => ("killed", ChildProcess::kill),
        NodeAction::Thaw => ("thawed", ChildProcess::thaw),
        NodeAction::ToggleFreeze if is_frozen => ("thawed", ChildProcess::thaw),
        NodeAction::Freeze | NodeAction::ToggleFreeze => ("frozen", ChildProcess::freeze),
        NodeAction::Stop => ("sent SIGTERM", ChildProcess::terminate),
    };
    node.processes(part).for_each(change);
    Ok(verb)
}

/// Turns signals into [`DevEvent::Stop`], so that the terminal is restored and the files deleted.
fn forward_signals(events: Sender<DevEvent>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let signals: io::Result<Vec<Signal>> =
        runtime.block_on(async { kinds.into_iter().map(signal).collect() });
    for mut signal in signals? {
        let events = events.clone();
        runtime.spawn(async move {
            signal.recv().await;
            let _ = events.send(DevEvent::Stop);
        });
    }
    std::thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(())
}
