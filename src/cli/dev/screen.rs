//! The output of `dev`: a table of the nodes that is redrawn on a terminal, otherwise a line for
//! each change.

use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;

use hive_local::nodes::NodePart;
use hive_local::process::ChildProcess;
use rustix::process::Signal;

use super::input;
use crate::cli::terminal::{Column, TableLayout, sanitize, terminal_size};

/// The nodes at one moment.
pub(super) struct DevView {
    /// The lines for a terminal.
    pub table: Vec<String>,
    /// The lines for other outputs. Each is printed whenever it changes.
    pub summaries: Vec<String>,
}

impl DevView {
    pub fn new<const N: usize>(
        columns: &'static [Column; N],
        rows: &[[String; N]],
        summaries: Vec<String>,
    ) -> DevView {
        DevView { table: render_table(columns, rows, terminal_size().0), summaries }
    }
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

    pub fn draw(&mut self, DevView { table: mut lines, summaries }: DevView) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if self.is_terminal {
            self.erase(&mut out)?;
            lines.extend(self.help());
            // A table that scrolls cannot be overwritten.
            lines.truncate(terminal_size().1.saturating_sub(1));
            for line in &lines {
                // No line wrapping, because the next table overwrites a fixed number of lines.
                writeln!(out, "\x1b[?7l{line}\x1b[?7h")?;
            }
            self.drawn_lines = lines.len();
        } else {
            if self.last_summaries.is_empty() {
                writeln!(out, "{}", self.help().join("\n"))?;
            }
            self.last_summaries.resize(summaries.len(), String::new());
            for (summary, last_summary) in summaries.into_iter().zip(&mut self.last_summaries) {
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

/// The lines of a table, without line ends, at most `max_width` characters wide.
pub(super) fn render_table<const N: usize>(
    columns: &'static [Column; N],
    rows: &[[String; N]],
    max_width: usize,
) -> Vec<String> {
    let layout = TableLayout::new(columns, rows, max_width);
    let lines = rows.iter().map(|row| layout.format_row(row));
    [layout.format_header()]
        .into_iter()
        .chain(lines)
        .map(|line| line.chars().take(max_width).collect())
        .collect()
}

pub(super) fn kill_command(pids: &[u32]) -> String {
    let pids: Vec<String> = pids.iter().map(ToString::to_string).collect();
    if pids.is_empty() { "-".to_owned() } else { format!("kill -9 {}", pids.join(" ")) }
}
