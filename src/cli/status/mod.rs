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
use super::fetch::{self, Failure};
use super::text::{Style, WIDTH, clean, colours, terminal};
use super::{EXIT_FAILED, complain};

/// A line and how it is shown.
type Line = (Style, String);

/// How much is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detail {
    /// Four lines, or the problems with all nodes.
    Brief,
    /// Problems and all nodes.
    Nodes,
    /// The details of one node too.
    All,
}

/// Asks and prints, once or until interrupted.
pub(super) async fn run(args: StatusArgs) -> Result<(), Failure> {
    if args.watch {
        return watch::run(&args).await;
    }
    let seen = ask(&args.http).await.map_err(fetch::no_node)?;
    let groups = problems::groups(&seen.status);
    let detail = if args.all { Detail::All } else { Detail::Brief };
    let text = if args.json {
        seen.body
    } else {
        render(&seen.status, detail, width(), colours(&std::io::stdout()))
    };
    // If the pipe is closed, the exit code still has the result.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    match groups.first() {
        None => Ok(()),
        Some(first) if args.json => {
            Err((EXIT_FAILED, format!("degraded: {}", clean(&first.cause.text))))
        }
        // The text has all problems.
        Some(_) => Err((EXIT_FAILED, String::new())),
    }
}

/// The cause of the most severe problem: without a master, the reason for that.
pub(super) fn first_cause(status: &Status) -> Option<Diagnosis> {
    problems::groups(status).into_iter().next().map(|group| group.cause)
}

/// An answer.
struct Seen {
    status: Status,
    /// The answer, unchanged.
    body: String,
}

/// Asks for the status. The error is a sentence that names the address.
async fn ask(addr: &str) -> Result<Seen, String> {
    let fetched = fetch::get(addr, "/status", None).await?;
    Ok(Seen { status: fetch::read(addr, &fetched)?, body: fetched.body })
}

/// The width of the terminal; pipes get the width that every terminal has.
fn width() -> usize {
    if std::io::stdout().is_terminal() { terminal().0 } else { WIDTH }
}

fn render(status: &Status, detail: Detail, width: usize, colours: bool) -> String {
    let lines = table::lines(status, detail, width).into_iter();
    lines.map(|(style, line)| style.paint(&line, colours) + "\n").collect()
}
