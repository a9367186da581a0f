//! The console of `dev`: one thread owns the nodes, executes the user's commands and redraws the
//! table.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use hive_local::node_processes::NodeProcesses;
use hive_local::nodes::{HTTP_PORT, NodePart};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

use super::endpoint::HttpStandIn;
use super::input::{self, DevCommand, DevEvent, KeyCommandParser, NodeAction, RawModeGuard};
use super::screen::{DevScreen, DevView};

/// The interval between two status requests to a node, and between two redraws.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

pub const NO_SUCH_NODE: &str = "there is no node";

/// The nodes of a hive or of a cluster. The number of a node is the last byte of its address.
pub(super) trait DevNodes {
    /// The address and the processes of each node, in the order of their numbers.
    fn nodes(&mut self) -> Vec<(Ipv4Addr, &mut NodeProcesses)>;
    /// Starts the selected processes of a node, unless they are running.
    fn start(&mut self, host: u8, part: NodePart) -> io::Result<()>;
    /// Updates the targets of the endpoints, and describes the nodes.
    fn refresh(&mut self) -> DevView;

    /// This port of each sidecar that can answer.
    fn sidecars(&mut self, port: u16) -> Vec<SocketAddr> {
        let awake = |(ip, node): (Ipv4Addr, &mut NodeProcesses)| {
            let is_awake = node.is_running(NodePart::Sidecar) && !node.is_frozen(NodePart::Both);
            is_awake.then_some((ip, port).into())
        };
        self.nodes().into_iter().filter_map(awake).collect()
    }
}

pub(super) struct Console {
    /// Serves the endpoints, receives signals and polls the status, on a thread of its own.
    pub runtime: Handle,
    events: (Sender<DevEvent>, Receiver<DevEvent>),
}

impl Console {
    /// From now on a signal ends [`Console::run`], so that the terminal is restored and the files
    /// are deleted.
    pub fn new() -> io::Result<Console> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let console = Console { runtime: runtime.handle().clone(), events: mpsc::channel() };
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            let mut signal = runtime.block_on(async { signal(kind) })?;
            let events = console.events.0.clone();
            runtime.spawn(async move {
                signal.recv().await;
                let _ = events.send(DevEvent::Stop);
            });
        }
        let thread = std::thread::Builder::new().name("dev-endpoints".into());
        thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(console)
    }

    /// Shows the nodes and executes commands, until `quit` or a signal.
    ///
    /// # Errors
    ///
    /// A thread cannot be started, or standard output is closed.
    pub fn run(
        self,
        nodes: &mut impl DevNodes,
        banner: &[String],
        keeps_data: bool,
    ) -> io::Result<()> {
        let (events, receiver) = self.events;
        let has_localhost = nodes.nodes().iter().any(|(ip, _)| *ip == Ipv4Addr::LOCALHOST);
        let mut stand_in = HttpStandIn::new(self.runtime, has_localhost);
        let terminal = RawModeGuard::enable();
        input::spawn_input_reader(events, terminal.is_some())?;
        let mut screen = DevScreen::new(terminal.is_some());
        screen.print_lines(banner)?;
        if keeps_data {
            let hint = "  the data is on disk: kill all nodes, and revive them in any order";
            screen.print_lines(&[hint.to_owned()])?;
        }
        screen.print_lines(&[String::new()])?;
        let (mut parser, mut next_refresh_at) = (KeyCommandParser::default(), Instant::now());
        loop {
            let wait = next_refresh_at.saturating_duration_since(Instant::now());
            let command = match receiver.recv_timeout(wait) {
                Ok(DevEvent::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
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
                    let mut serves_localhost = false;
                    for (ip, node) in nodes.nodes() {
                        for part in [NodePart::Redis, NodePart::Sidecar] {
                            node.processes(part).try_for_each(|it| {
                                screen.report_unexpected_end(ip.octets()[3], part, it)
                            })?;
                        }
                        serves_localhost |=
                            ip == Ipv4Addr::LOCALHOST && node.is_running(NodePart::Sidecar);
                    }
                    if !serves_localhost {
                        stand_in.serve(HTTP_PORT, nodes.sidecars(HTTP_PORT));
                    }
                    screen.draw(nodes.refresh())?;
                    None
                }
            };
            match command {
                Some(DevCommand::Quit) => return Ok(()),
                Some(DevCommand::Help) => screen.print_lines(&screen.help())?,
                Some(DevCommand::Hint(hint)) => screen.print_lines(&[hint.to_owned()])?,
                Some(DevCommand::Node { action, part, host }) => {
                    // The action may start the node whose port this is.
                    if has_localhost && host == 1 {
                        stand_in.release();
                    }
                    screen.print_lines(&[apply(nodes, action, part, host, keeps_data)])?;
                    next_refresh_at = Instant::now();
                }
                None => {}
            }
        }
    }
}

/// Executes a command and returns a line about the result.
fn apply(
    nodes: &mut impl DevNodes,
    action: NodeAction,
    part: NodePart,
    host: u8,
    keeps_data: bool,
) -> String {
    let Some((_, node)) = nodes.nodes().into_iter().find(|(ip, _)| ip.octets()[3] == host) else {
        return format!("{NO_SUCH_NODE} {host}");
    };
    let subject = match part {
        NodePart::Redis => format!("the Redis of node {host}"),
        NodePart::Sidecar => format!("the hive of node {host}"),
        NodePart::Both => format!("node {host}"),
    };
    let action = match action {
        NodeAction::ToggleRunning if node.is_running(part) => NodeAction::Kill,
        NodeAction::ToggleFreeze if node.is_frozen(part) => NodeAction::Thaw,
        other => other,
    };
    let (verb, change): (_, fn(&mut NodeProcesses, NodePart)) = match action {
        NodeAction::Restart | NodeAction::ToggleRunning => {
            return match nodes.start(host, part) {
                Ok(()) if keeps_data => format!("started {subject}"),
                Ok(()) => format!("started, empty, {subject}"),
                Err(error) => format!("{subject}: {error}"),
            };
        }
        NodeAction::Kill => ("killed", NodeProcesses::kill),
        NodeAction::Freeze | NodeAction::ToggleFreeze => ("frozen", NodeProcesses::freeze),
        NodeAction::Thaw => ("thawed", NodeProcesses::thaw),
        // Do not wait for a process to end, which would block the console. The table shows when it
        // has.
        NodeAction::Stop => ("sent SIGTERM", |node, part| _ = node.stop(part, Duration::ZERO)),
    };
    change(node, part);
    format!("{verb} {subject}")
}
