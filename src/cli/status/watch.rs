//! `redis-hive status --watch`: redraws the table on a terminal, and appends tables to other outputs.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::time::Duration;

use hive_status::now;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use super::super::EXIT_FAILED;
use super::super::args::StatusArgs;
use super::super::fetch::{self, Failure};
use super::super::text::{Style, clean, colours, terminal, wrap};
use super::{Detail, Line, Seen, ask, table, width};

const EVERY: Duration = Duration::from_secs(1);

/// Asks once a second until it is interrupted or the output is closed. While no node answers, the last table stays
/// visible.
pub(super) async fn run(args: &StatusArgs) -> Result<(), Failure> {
    let signalled = |kind| signal(kind).map_err(|error| (EXIT_FAILED, error.to_string()));
    let mut interrupted = signalled(SignalKind::interrupt())?;
    let mut ended = signalled(SignalKind::terminate())?;
    let live = io::stdout().is_terminal() && !args.json;
    let detail = if args.all { Detail::All } else { Detail::Nodes };
    let mut screen = Screen { live, detail, last: Vec::new() };
    let mut nodes = Nodes { asked: args.http.clone(), others: Vec::new() };
    loop {
        let turn = async {
            let shown = screen.show(nodes.ask().await, args.json);
            tokio::time::sleep(EVERY).await;
            shown
        };
        tokio::select! {
            shown = turn => if shown.is_err() { break },
            _ = interrupted.recv() => break,
            _ = ended.recv() => break,
        }
    }
    screen.leave();
    Ok(())
}

/// The node that is asked, and the nodes that can take its place.
struct Nodes {
    asked: String,
    others: Vec<SocketAddr>,
}

impl Nodes {
    /// Asks the node, or if it does not answer, the first of the others that does.
    async fn ask(&mut self) -> Result<Seen, String> {
        let why = match ask(&self.asked).await {
            Ok(seen) => {
                self.others = fetch::neighbours(&self.asked, &seen.status);
                return Ok(seen);
            }
            Err(why) => why,
        };
        let mut asked = JoinSet::new();
        for addr in &self.others {
            let addr = addr.to_string();
            asked.spawn(async move { (ask(&addr).await, addr) });
        }
        while let Some(answer) = asked.join_next().await {
            if let Ok((Ok(seen), addr)) = answer {
                self.others = fetch::neighbours(&addr, &seen.status);
                self.asked = addr;
                return Ok(seen);
            }
        }
        Err(why)
    }
}

struct Screen {
    /// The output is a terminal, on which the table is redrawn.
    live: bool,
    detail: Detail,
    /// The last table.
    last: Vec<Line>,
}

impl Screen {
    fn show(&mut self, seen: Result<Seen, String>, json: bool) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let why = match seen {
            Ok(seen) if json => {
                out.write_all(seen.body.as_bytes())?;
                return out.flush();
            }
            Err(why) if json => {
                super::complain(&format!("{why}; retrying every second"));
                return Ok(());
            }
            Ok(seen) => {
                self.last = table::lines(&seen.status, self.detail, width());
                None
            }
            Err(why) => Some(why),
        };
        let page = match why {
            Some(why) => away(&why, &self.last),
            None => self.last.clone(),
        };
        let text = match self.live {
            true => redrawn(&page, terminal().1),
            false => block(&page, &now()),
        };
        out.write_all(text.as_bytes())?;
        out.flush()
    }

    /// Moves the prompt of the shell below the table.
    fn leave(&self) {
        if self.live {
            // A closed output is no error here.
            let _ = writeln!(io::stdout());
        }
    }
}

/// The page while the node does not answer.
fn away(why: &str, last: &[Line]) -> Vec<Line> {
    let why = format!("! {}; retrying every second", clean(why));
    let mut page: Vec<Line> = wrap(&why, width()).into_iter().map(|it| (Style::Bad, it)).collect();
    if !last.is_empty() {
        page.push((Style::Faint, "last known state:".to_owned()));
        page.extend(last.iter().map(|(_, line)| (Style::Faint, line.clone())));
    }
    page
}

/// Overwrites the previous table. Lines are not wrapped, and lines below the end of the terminal are left out.
fn redrawn(page: &[Line], rows: usize) -> String {
    let room = rows.max(2) - 1;
    let mut text = "\x1b[?7l\x1b[H".to_owned();
    let cut = page.len() > room;
    let shown = if cut { room - 1 } else { page.len() };
    for (style, line) in page.iter().take(shown) {
        text.push_str(&style.paint(line, colours(&std::io::stdout())));
        text.push_str("\x1b[K\n");
    }
    if cut {
        text.push_str(&format!("... {} more lines: a higher terminal\x1b[K\n", page.len() - shown));
    }
    text.push_str("\x1b[J\x1b[?7h");
    text
}

/// A block behind the others, with its time.
fn block(page: &[Line], at: &str) -> String {
    let lines = page.iter().map(|(_, line)| format!("{line}\n"));
    format!("-- {at}\n{}\n", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(lines: usize) -> Vec<Line> {
        (0..lines).map(|at| (Style::Plain, format!("line {at}"))).collect()
    }

    #[test]
    fn a_page_never_scrolls_the_terminal() {
        let text = redrawn(&page(50), 24);
        assert_eq!(text.matches('\n').count(), 23);
        assert!(text.contains("line 21") && !text.contains("line 22"), "{text}");
        assert!(text.contains("... 28 more lines"), "{text}");
        let all = redrawn(&page(23), 24);
        assert!(all.contains("line 22") && !all.contains("more lines"), "{all}");
        assert!(!redrawn(&page(3), 0).is_empty());
    }

    #[test]
    fn the_last_answer_stays_while_the_hive_is_away() {
        let shown = away("cannot reach 10.0.0.1:6391: refused\x1b[2J", &page(2));
        assert!(shown[0].1.starts_with("! cannot reach"), "{shown:?}");
        assert!(shown.iter().all(|(_, line)| !line.contains('\x1b')), "{shown:?}");
        assert_eq!(shown.last().map(|line| line.1.as_str()), Some("line 1"));
        assert_eq!(away("gone", &[]).len(), 1);
    }

    #[test]
    fn a_block_has_its_time_and_an_end() {
        assert_eq!(block(&page(1), "2026-11-21"), "-- 2026-11-21\nline 0\n\n");
    }
}
