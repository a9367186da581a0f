//! `redis-hive status`: the state of the hive for people and programs, once or repeatedly.

mod brief;
mod nodes;
mod problems;
mod table;
#[cfg(test)]
mod tests;
mod watch;

use std::io::{IsTerminal, Write};

use hive_status::{Diagnosis, Status};

use super::args::StatusArgs;
use super::fetch::{self, CommandError};
use super::text::{DEFAULT_WIDTH, TextStyle, sanitize, terminal_size, use_colours};
use super::{EXIT_FAILED, print_error};

/// A line and how it is shown.
type StyledLine = (TextStyle, String);

/// How much is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DetailLevel {
    /// Four lines, or the problems with all nodes.
    Brief,
    /// Problems and all nodes.
    Nodes,
    /// The details of one node too.
    All,
}

/// Asks and prints, once or until interrupted.
pub(super) async fn run(args: StatusArgs) -> Result<(), CommandError> {
    if args.watch {
        return watch::watch_status(&args).await;
    }
    let response = request_status(&args.http).await.map_err(fetch::node_unavailable)?;
    let groups = problems::group_problems(&response.status);
    let detail = if args.all { DetailLevel::All } else { DetailLevel::Brief };
    let text = if args.json {
        response.body
    } else {
        render_status(&response.status, detail, output_width(), use_colours(&std::io::stdout()))
    };
    // If the pipe is closed, the exit code still has the result.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    match groups.first() {
        None => Ok(()),
        Some(first) if args.json => {
            Err((EXIT_FAILED, format!("degraded: {}", sanitize(&first.cause.text))))
        }
        // The text has all problems.
        Some(_) => Err((EXIT_FAILED, String::new())),
    }
}

/// The cause of the most severe problem: without a master, the reason for that.
pub(super) fn primary_cause(status: &Status) -> Option<Diagnosis> {
    problems::group_problems(status).into_iter().next().map(|group| group.cause)
}

/// An answer.
struct StatusResponse {
    status: Status,
    /// The answer, unchanged.
    body: String,
}

/// Asks for the status. The error is a sentence that names the address.
async fn request_status(addr: &str) -> Result<StatusResponse, String> {
    let response = fetch::get(addr, "/status", None).await?;
    Ok(StatusResponse { status: fetch::parse_json(addr, &response)?, body: response.body })
}

/// The width of the terminal; pipes get the width that every terminal has.
fn output_width() -> usize {
    if std::io::stdout().is_terminal() { terminal_size().0 } else { DEFAULT_WIDTH }
}

fn render_status(status: &Status, detail: DetailLevel, width: usize, colours: bool) -> String {
    let lines = table::status_lines(status, detail, width).into_iter();
    lines.map(|(style, line)| style.paint(&line, colours) + "\n").collect()
}
