//! The output of `dev`: a table of the nodes that is redrawn on a terminal, otherwise a line for
//! each change.

use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt as _;

use hive_local::nodes::{HTTP_PORT, LocalHive, NodePart, PROXY_PORT, READ_PORT, REDIS_PORT};
use hive_local::process::ChildProcess;
use hive_status::{ReportedCopyState, ReportedRedisRole, Status};
use rustix::process::Signal;

use super::input;
use crate::cli::terminal::{Column, TableLayout, sanitize, terminal_size, text_column};

const DEV_COLUMNS: [Column; 9] = [
    text_column("node", 0, 0),
    text_column("address", 0, 1),
    text_column("hive", 0, 0),
    text_column("epoch", 0, 0),
    text_column("redis", 0, 0),
    text_column("offset", 0, 4),
    text_column("lag", 0, 2),
    text_column("master", 0, 0),
    text_column("end it with", 0, 3),
];

/// The state of a node at one moment.
#[derive(Clone, Debug)]
pub(super) struct DevNodeState {
    /// The number of the node, which is the last byte of its address.
    pub host: u8,
    pub ip: Ipv4Addr,
    pub redis_running: bool,
    pub sidecar_running: bool,
    /// Whether Redis or the sidecar is suspended with SIGSTOP.
    pub frozen: bool,
    pub pids: Vec<u32>,
    /// The latest answer to `/status`; `None` if there was none.
    pub status: Option<Status>,
}

/// Writes to standard output, and remembers what it wrote last, to overwrite the table or to print
/// only changes.
pub(super) struct DevScreen {
    is_terminal: bool,
    /// Number of lines of the last table, which the next one overwrites.
    drawn_lines: usize,
    /// The last line about each node, if the output is not a terminal.
    last_summaries: Vec<String>,
}

impl DevScreen {
    pub fn new(is_terminal: bool) -> DevScreen {
        DevScreen { is_terminal, drawn_lines: 0, last_summaries: Vec::new() }
    }

    pub fn help(&self) -> Vec<String> {
        if self.is_terminal {
            input::KEYS_HELP.map(String::from).into()
        } else {
            vec![input::COMMANDS_HELP.to_owned()]
        }
    }

    /// Prints lines above the table.
    pub fn print_lines(&mut self, lines: &[String]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        self.erase(&mut out)?;
        for line in lines {
            writeln!(out, "{line}")?;
        }
        out.flush()
    }

    /// Says why `process`, the Redis or the sidecar of a node, has ended, unless `dev` ended it.
    pub fn report_unexpected_end(
        &mut self,
        host: u8,
        part: NodePart,
        process: &mut ChildProcess,
    ) -> io::Result<()> {
        let Some((status, output)) = process.take_unexpected_end() else { return Ok(()) };
        let name = if part == NodePart::Redis { "Redis" } else { "sidecar" };
        let log = process.log().display();
        let mut lines = vec![format!("the {name} of node {host} has ended ({status}); see {log}")];
        // A killed process had no chance to say why it ends.
        if status.signal() != Some(Signal::KILL.as_raw()) {
            lines.extend(output.iter().map(|line| format!("  {}", sanitize(line))));
        }
        self.print_lines(&lines)
    }

    pub fn draw(&mut self, rows: &[DevNodeState]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if self.is_terminal {
            self.erase(&mut out)?;
            let mut lines = render_dev_table(rows, terminal_size().0);
            lines.extend(self.help());
            for line in &lines {
                // No line wrapping, because the next table overwrites a fixed number of lines.
                writeln!(out, "\x1b[?7l{line}\x1b[?7h")?;
            }
            self.drawn_lines = lines.len();
        } else {
            if self.last_summaries.is_empty() {
                writeln!(out, "{}", self.help().join("\n"))?;
            }
            self.last_summaries.resize(rows.len(), String::new());
            for (row, last_summary) in rows.iter().zip(&mut self.last_summaries) {
                let summary = summary_line(row);
                if *last_summary != summary {
                    writeln!(out, "{summary}")?;
                    *last_summary = summary;
                }
            }
        }
        out.flush()
    }

    fn erase(&mut self, out: &mut impl io::Write) -> io::Result<()> {
        match std::mem::take(&mut self.drawn_lines) {
            0 => Ok(()),
            lines => write!(out, "\x1b[{lines}A\r\x1b[J"),
        }
    }
}

pub(super) fn banner_lines(hive: &LocalHive, port: u16) -> Vec<String> {
    let nodes = hive.nodes();
    let list = |port: u16| {
        let addrs = nodes.iter().map(|n| format!("{}:{port}", n.ip()));
        addrs.collect::<Vec<_>>().join(" ")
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
        let flags = format!("--peer {ip} --advertise {ip} --bind {ip} --redis {ip}:{REDIS_PORT}");
        lines.push(format!("  check a node: {exe} check {flags}"));
    }
    if hive.options().persistence {
        lines
            .push("  the data is on disk: kill all nodes, and revive them in any order".to_owned());
    }
    lines.push(String::new());
    lines
}

/// The lines of the table, without line ends, at most `max_width` characters wide.
fn render_dev_table(rows: &[DevNodeState], max_width: usize) -> Vec<String> {
    let cells: Vec<[String; 9]> = rows.iter().map(row_cells).collect();
    let layout = TableLayout::new(&DEV_COLUMNS, &cells, max_width);
    let lines = cells.iter().map(|row| layout.format_row(row));
    [layout.format_header()]
        .into_iter()
        .chain(lines)
        .map(|line| line.chars().take(max_width).collect())
        .collect()
}

/// The line about a node for outputs other than a terminal. It is printed whenever it changes, so
/// it omits offsets, which change with every write.
fn summary_line(row: &DevNodeState) -> String {
    let cells = row_cells(row);
    let [node, address, sidecar, epoch, redis, _, _, master, _] = &cells;
    format!("node {node} {address}: hive {sidecar}, epoch {epoch}, redis {redis}, master {master}")
}

fn row_cells(row: &DevNodeState) -> [String; 9] {
    let status = row.status.as_ref().filter(|_| row.sidecar_running && !row.frozen);
    let cell =
        |extract: fn(&Status) -> Option<String>| status.and_then(extract).unwrap_or("-".to_owned());
    let sidecar = match (row.sidecar_running, row.frozen, status) {
        (false, ..) => "down",
        (true, true, _) => "frozen",
        (true, false, None) => "no answer",
        (true, false, Some(status)) => status.role.as_str(),
    };
    let redis = status.map(|status| &status.redis);
    let role = redis.and_then(|redis| redis.role);
    let redis = match (role, redis) {
        _ if !row.redis_running => "down",
        (Some(ReportedRedisRole::Master), _) => "master",
        (Some(_), Some(redis)) if redis.current => "replica",
        (Some(_), Some(redis)) => match redis.state {
            Some(ReportedCopyState::Empty) => "replica (empty)",
            Some(ReportedCopyState::Syncing) => "replica (syncing)",
            _ => "replica (behind)",
        },
        _ => "up",
    };
    let pids: Vec<String> = row.pids.iter().map(ToString::to_string).collect();
    let kill_command =
        if pids.is_empty() { "-".to_owned() } else { format!("kill -9 {}", pids.join(" ")) };
    [
        row.host.to_string(),
        row.ip.to_string(),
        sidecar.to_owned(),
        cell(|status| Some(status.epoch.to_string())),
        redis.to_owned(),
        cell(|status| Some(status.redis.offset.to_string())),
        cell(|status| Some(status.redis.lag_bytes?.to_string())),
        cell(|status| Some(status.master?.to_string())),
        kill_command,
    ]
}

#[cfg(test)]
mod tests {
    use hive_status::ReportedRole;

    use super::*;

    fn node_state(status: Option<Status>) -> DevNodeState {
        let ip = Ipv4Addr::new(127, 0, 0, 2);
        DevNodeState {
            host: 2,
            ip,
            redis_running: true,
            sidecar_running: true,
            frozen: false,
            pids: vec![10, 11],
            status,
        }
    }

    fn follower_status() -> Status {
        let json = include_str!("../../../tests/support/status.json");
        serde_json::from_str(json).expect("a status")
    }

    #[test]
    fn the_table_shows_the_status() {
        let lines = render_dev_table(&[node_state(Some(follower_status()))], 200);
        let [header, line] = lines.as_slice() else { panic!("{lines:?}") };
        assert!(header.starts_with("node  address"));
        assert_eq!(
            line.split_whitespace().collect::<Vec<_>>(),
            [
                "2",
                "127.0.0.2",
                "follower",
                "7",
                "replica",
                "123456",
                "100",
                "10.0.0.1:6379",
                "kill",
                "-9",
                "10",
                "11"
            ]
        );
    }

    #[test]
    fn a_copy_that_is_not_in_sync_shows_its_state() {
        for (state, label) in [
            (ReportedCopyState::Empty, "empty"),
            (ReportedCopyState::Syncing, "syncing"),
            (ReportedCopyState::Complete, "behind"),
        ] {
            let mut status = follower_status();
            (status.redis.state, status.redis.current) = (Some(state), false);
            assert_eq!(row_cells(&node_state(Some(status)))[4], format!("replica ({label})"));
        }
    }

    /// Wrapping is switched off, so the end of a line that is too long would overwrite the last
    /// column.
    #[test]
    fn the_table_fits_the_terminal() {
        let mut status = follower_status();
        (status.role, status.epoch) = (ReportedRole::Candidate, 123_456);
        status.master = "127.0.19.1:6379".parse().ok();
        (status.redis.offset, status.redis.lag_bytes) = (123_456_789_012, Some(123_456_789));
        status.redis.current = false;
        let mut long = node_state(Some(status));
        long.pids = vec![4_194_303, 4_194_304];
        for max_width in [200, 100, 80, 40] {
            let lines = render_dev_table(&[long.clone()], max_width);
            assert!(
                lines.iter().all(|line| line.chars().count() <= max_width),
                "{max_width}: {lines:?}"
            );
        }
        let at_eighty = render_dev_table(&[long], 80).concat();
        assert!(at_eighty.contains("candidate") && at_eighty.contains("127.0.19.1:6379"));
        for help in input::KEYS_HELP {
            assert!(help.len() <= 80, "{help}");
        }
    }

    /// The last status of a sidecar that is dead or frozen must not be shown as current.
    #[test]
    fn an_unresponsive_node_does_not_show_its_old_status() {
        let mut gone = node_state(Some(follower_status()));
        gone.sidecar_running = false;
        assert!(
            summary_line(&gone).contains("hive down, epoch -, redis up"),
            "{}",
            summary_line(&gone)
        );
        let mut frozen = node_state(Some(follower_status()));
        frozen.frozen = true;
        assert!(
            summary_line(&frozen).contains("hive frozen, epoch -"),
            "{}",
            summary_line(&frozen)
        );
        assert!(summary_line(&node_state(None)).contains("no answer"));
        let mut dead = node_state(Some(follower_status()));
        dead.redis_running = false;
        assert!(summary_line(&dead).contains("redis down"));
    }
}
