//! The main loop of `dev`: one thread owns the nodes and handles keys, lines and signals.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_net::lock;
use hive_status::Status;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::control::{self, Command, Deed, Keys};
use super::keys::Keyboard;
use super::nodes::{HTTP_PORT, LocalHive, Node, PROXY_PORT, Part, READ_PORT, REDIS_PORT};
use super::relay::{Endpoint, Targets};
use super::view::{self, Row};
use crate::cli::fetch;
use crate::cli::text::terminal;

/// Interval between two status requests to a node, and between two tables.
const PACE: Duration = Duration::from_millis(250);
/// Timeout of a status request.
const ASK: Duration = Duration::from_millis(400);

enum Event {
    Key(char),
    Line(String),
    Stop,
}

type Answers = Arc<Mutex<Vec<Option<Status>>>>;

/// Shows the nodes, serves the two endpoints and executes commands, until `quit` or a signal.
///
/// # Errors
///
/// A thread or the runtime cannot be started, or standard output is closed.
pub fn show(hive: &mut LocalHive, write: Endpoint, read: Endpoint, port: u16) -> io::Result<()> {
    let (events, inbox) = mpsc::channel();
    let targets = (write.targets(), read.targets());
    let answers = serve(write, read, events.clone(), hive.nodes())?;
    let terminal = Terminal::take();
    listen(events, terminal.is_some())?;
    let mut screen = Screen { live: terminal.is_some(), drawn: 0, told: Vec::new() };
    screen.say(&greeting(hive, port))?;
    let result = attend(hive, &inbox, &answers, &targets, &mut screen);
    drop(terminal);
    result
}

fn attend(
    hive: &mut LocalHive,
    inbox: &Receiver<Event>,
    answers: &Answers,
    (write, read): &(Targets, Targets),
    screen: &mut Screen,
) -> io::Result<()> {
    let mut keys = Keys::default();
    let mut next = Instant::now();
    loop {
        let wait = next.saturating_duration_since(Instant::now());
        let command = match inbox.recv_timeout(wait) {
            Ok(Event::Stop) => return Ok(()),
            Ok(Event::Key(key)) => keys.press(key),
            Ok(Event::Line(line)) => {
                let command = control::line(&line);
                if command.is_none() && !line.trim().is_empty() {
                    screen.say(&[control::LINES.to_owned()])?;
                }
                command
            }
            Err(RecvTimeoutError::Timeout) => {
                next = Instant::now() + PACE;
                let rows = rows(hive, answers);
                write.set(write_targets(&rows));
                read.set(read_targets(&rows));
                screen.draw(&rows)?;
                None
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        match command {
            Some(Command::Quit) => return Ok(()),
            Some(Command::Help) => screen.say(&screen.help())?,
            Some(Command::Tell(what)) => screen.say(&[what.to_owned()])?,
            Some(Command::Node { deed, part, host }) => {
                screen.say(&[act(hive, deed, part, host)])?;
                next = Instant::now();
            }
            None => {}
        }
    }
}

/// Executes a command and returns a line about the result.
fn act(hive: &mut LocalHive, deed: Deed, part: Part, host: u8) -> String {
    let Ok(node) = hive.node(host) else {
        return format!("there is no node {host}");
    };
    let deed = match deed {
        Deed::Toggle if node.alive(part) => Deed::Kill,
        Deed::Toggle => Deed::Revive,
        Deed::ToggleFreeze if node.frozen(part) => Deed::Thaw,
        Deed::ToggleFreeze => Deed::Freeze,
        other => other,
    };
    let (said, done) = match deed {
        Deed::Kill => ("killed", hive.kill(host, part)),
        Deed::Revive => ("started, empty,", hive.revive(host, part)),
        Deed::Freeze => ("frozen", hive.freeze(host, part)),
        Deed::Thaw => ("thawed", hive.thaw(host, part)),
        // The table shows when it has stopped. Waiting here would block everything else.
        _ => ("sent SIGTERM", hive.stop(host, part, Duration::ZERO).map(|_| ())),
    };
    let what = match part {
        Part::Redis => "the Redis of ",
        Part::Hive => "the hive of ",
        Part::Both => "",
    };
    match done {
        Ok(()) => format!("{said} {what}node {host}"),
        Err(e) => format!("{what}node {host}: {e}"),
    }
}

fn rows(hive: &mut LocalHive, answers: &Answers) -> Vec<Row> {
    let known = lock(answers).clone();
    let row = |(node, status): (&mut Node, Option<Status>)| Row {
        host: node.host(),
        ip: node.ip(),
        redis: node.alive(Part::Redis),
        hive: node.alive(Part::Hive),
        frozen: node.frozen(Part::Both),
        pids: node.pids(),
        status,
    };
    hive.nodes_mut().iter_mut().zip(known).map(row).collect()
}

fn write_targets(rows: &[Row]) -> Vec<SocketAddr> {
    let lives = |r: &&Row| r.hive && !r.frozen;
    rows.iter().filter(lives).map(|r| (r.ip, PROXY_PORT).into()).collect()
}

/// The nodes with a copy in sync, or all living nodes if none reports one.
fn read_targets(rows: &[Row]) -> Vec<SocketAddr> {
    let current = |r: &Row| r.status.as_ref().is_some_and(|status| status.redis.current);
    let pick = |all: bool| -> Vec<SocketAddr> {
        let fit = |r: &&Row| r.redis && !r.frozen && (all || (r.hive && current(r)));
        rows.iter().filter(fit).map(|r| (r.ip, REDIS_PORT).into()).collect()
    };
    let best = pick(false);
    if best.is_empty() { pick(true) } else { best }
}

fn greeting(hive: &LocalHive, port: u16) -> Vec<String> {
    let nodes = hive.nodes();
    let list = |port: u16| {
        let each = nodes.iter().map(|n| format!("{}:{port}", n.ip()));
        each.collect::<Vec<_>>().join(" ")
    };
    let mut lines = vec![
        format!("{} nodes; their files are in {}", nodes.len(), hive.dir().display()),
        format!("  write endpoint  127.0.0.1:{port}   try: redis-cli -p {port} SET key value"),
        format!("  read endpoint   127.0.0.1:{}   try: redis-cli -p {0} GET key", port + 1),
        format!("  write ports of the nodes: {}", list(PROXY_PORT)),
        format!("  read ports of the nodes: {}", list(READ_PORT)),
        format!("  status ports of the nodes: {}", list(HTTP_PORT)),
    ];
    if let Some(first) = nodes.first() {
        let (exe, ip) = (hive.options().exe.display(), first.ip());
        lines.push(format!("  web page: http://{ip}:{HTTP_PORT}/"));
        lines.push(format!("  move the master: {exe} switchover --http {ip}:{HTTP_PORT}"));
    }
    lines.push(String::new());
    lines
}

/// Serves the two endpoints, receives signals and polls the status of all nodes, on one thread.
fn serve(
    write: Endpoint,
    read: Endpoint,
    events: Sender<Event>,
    nodes: &[Node],
) -> io::Result<Answers> {
    let answers: Answers = Arc::new(Mutex::new(vec![None; nodes.len()]));
    let addrs: Vec<SocketAddr> = nodes.iter().map(|node| node.at(HTTP_PORT)).collect();
    let shared = Arc::clone(&answers);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = Vec::new();
    {
        let _inside = runtime.enter();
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
                    let _ = events.send(Event::Stop);
                });
            }
            for (index, addr) in addrs.into_iter().enumerate() {
                tokio::spawn(ask(addr, index, Arc::clone(&shared)));
            }
            let _ = tokio::join!(write.serve(), read.serve());
        });
    })?;
    Ok(answers)
}

/// Polls the status of one node.
async fn ask(addr: SocketAddr, index: usize, answers: Answers) {
    loop {
        let status = timeout(ASK, fetch::status(&addr.to_string())).await.ok().flatten();
        if let Some(mine) = lock(&answers).get_mut(index) {
            *mine = status;
        }
        sleep(PACE).await;
    }
}

/// Reads standard input on a thread: keys of a terminal, or lines. The end of the input does not stop `dev`.
fn listen(events: Sender<Event>, keys: bool) -> io::Result<()> {
    std::thread::Builder::new().name("dev-input".into()).spawn(move || {
        let stdin = io::stdin();
        if keys {
            let (mut bytes, mut keyboard) = ([0_u8; 4096], Keyboard::default());
            while let Ok(count @ 1..) = stdin.lock().read(&mut bytes) {
                let read = bytes.get(..count).unwrap_or_default();
                for key in keyboard.read(read, Instant::now()) {
                    if events.send(Event::Key(key)).is_err() {
                        return;
                    }
                }
            }
        } else {
            for line in stdin.lock().lines().map_while(Result::ok) {
                if events.send(Event::Line(line)).is_err() {
                    return;
                }
            }
        }
    })?;
    Ok(())
}

/// The output: a table that is redrawn on a terminal, otherwise a line for each change.
struct Screen {
    live: bool,
    /// Number of lines of the last table, which the next one overwrites.
    drawn: usize,
    /// The last line about each node, if the output is not a terminal.
    told: Vec<String>,
}

impl Screen {
    fn help(&self) -> Vec<String> {
        if self.live {
            control::KEYS.map(String::from).into()
        } else {
            vec![control::LINES.to_owned()]
        }
    }

    /// Prints lines above the table.
    fn say(&mut self, lines: &[String]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        self.erase(&mut out)?;
        for line in lines {
            writeln!(out, "{line}")?;
        }
        out.flush()
    }

    fn draw(&mut self, rows: &[Row]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if self.live {
            self.erase(&mut out)?;
            let mut lines = view::table(rows, terminal().0);
            lines.extend(self.help());
            for line in &lines {
                // No line wrapping, because the next table overwrites a fixed number of lines.
                writeln!(out, "\x1b[?7l{line}\x1b[?7h")?;
            }
            self.drawn = lines.len();
        } else {
            if self.told.is_empty() {
                writeln!(out, "{}", self.help().join("\n"))?;
            }
            self.told.resize(rows.len(), String::new());
            for (row, told) in rows.iter().zip(&mut self.told) {
                let now = view::summary(row);
                if *told != now {
                    writeln!(out, "{now}")?;
                    *told = now;
                }
            }
        }
        out.flush()
    }

    fn erase(&mut self, out: &mut impl io::Write) -> io::Result<()> {
        match std::mem::take(&mut self.drawn) {
            0 => Ok(()),
            lines => write!(out, "\x1b[{lines}A\r\x1b[J"),
        }
    }
}

/// Switches the terminal to single keys without echo, until the value is dropped.
struct Terminal(Termios);

impl Terminal {
    /// `None` unless both standard input and output are a terminal.
    fn take() -> Option<Self> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return None;
        }
        let before = tcgetattr(io::stdin()).ok()?;
        let mut raw = before.clone();
        // Ctrl-C still sends a signal.
        raw.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self(before))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
