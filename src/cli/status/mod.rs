//! `redis-hive status`: fetches the status of a node and prints it as text or JSON, once or, with
//! `--watch`, every second. `text` has the layout for people.

mod problems;
mod rollout;
mod text;

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::time::Duration;

use hive_cluster::status::ClusterStatus;
use hive_status::{Status, timestamp_now};
pub(super) use problems::primary_cause;
use text::{DetailLevel, StyledLine, cluster_lines, paint, render_status, status_lines};
pub(super) use text::{leader_changes, master_since, or_earlier, was_not_seen, writes_line};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use super::args::StatusArgs;
use super::error::{CommandError, EXIT_FAILED};
use super::node_api;
use super::terminal::{
    DEFAULT_WIDTH, TextStyle, print_error, sanitize, terminal_size, use_colours, wrap, write_stdout,
};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the status. Without `--watch`, the command fails if the hive has a problem, so that
/// scripts can test the exit code.
pub(super) async fn run(args: StatusArgs) -> Result<(), CommandError> {
    if args.before_rollout {
        return rollout::check(&args.http, args.retry.retry_for).await;
    }
    if args.watch {
        return watch_status(&args).await;
    }
    let response = request_status(&args.http).await.map_err(node_api::node_unavailable)?;
    let detail = if args.all { DetailLevel::All } else { DetailLevel::Brief };
    let status = match response.status {
        AnyStatus::Hive(status) => status,
        AnyStatus::Cluster(status) => {
            write_stdout(match args.json {
                true => response.body.lines().map(|line| sanitize(line) + "\n").collect(),
                false => paint(
                    cluster_lines(&status, detail, output_width()),
                    use_colours(&io::stdout()),
                ),
            });
            // The error has no message, because the output already lists the problems.
            return if status.is_healthy() { Ok(()) } else { Err((EXIT_FAILED, String::new())) };
        }
    };

    let text = if args.json {
        response.body
    } else {
        render_status(&status, detail, output_width(), use_colours(&io::stdout()))
    };
    write_stdout(text);
    match primary_cause(&status) {
        None => Ok(()),
        Some(cause) if args.json => {
            Err((EXIT_FAILED, format!("degraded: {}", sanitize(&cause.text))))
        }
        // The error has no message, because the page already lists the problems.
        Some(_) => Err((EXIT_FAILED, String::new())),
    }
}

enum AnyStatus {
    Hive(Box<Status>),
    Cluster(Box<ClusterStatus>),
}

impl AnyStatus {
    /// The HTTP addresses of the other nodes that the node at `addr` reaches.
    fn peers(&self, addr: &str) -> Vec<SocketAddr> {
        match self {
            AnyStatus::Hive(status) => node_api::peer_http_addrs(addr, status),
            AnyStatus::Cluster(status) => status
                .nodes()
                .map(|node| SocketAddr::new(node.address, node_api::http_port(addr)))
                .collect(),
        }
    }

    fn lines(&self, detail: DetailLevel) -> Vec<StyledLine> {
        match self {
            AnyStatus::Hive(status) => status_lines(status, detail, output_width()),
            AnyStatus::Cluster(status) => cluster_lines(status, detail, output_width()),
        }
    }
}

struct StatusResponse {
    status: AnyStatus,
    /// The JSON as the node sent it, for `--json`: it may have fields that this version does not
    /// know.
    body: String,
}

/// Fetches the status. The error is a sentence that names the address.
async fn request_status(addr: &str) -> Result<StatusResponse, String> {
    let response = node_api::get(addr, "/status", None).await?;
    let status = match serde_json::from_str(&response.body) {
        Ok(status) => AnyStatus::Cluster(status),
        Err(_) => AnyStatus::Hive(node_api::parse_json(addr, &response)?),
    };
    Ok(StatusResponse { status, body: response.body })
}

/// The width of the terminal, or [`DEFAULT_WIDTH`] for a pipe.
fn output_width() -> usize {
    if io::stdout().is_terminal() { terminal_size().0 } else { DEFAULT_WIDTH }
}

/// Prints the status once a second, until a signal arrives or the output is closed. While no node
/// answers, the last page stays visible.
async fn watch_status(args: &StatusArgs) -> Result<(), CommandError> {
    let listen_for = |kind| signal(kind).map_err(|error| (EXIT_FAILED, error.to_string()));
    let mut interrupt = listen_for(SignalKind::interrupt())?;
    let mut terminate = listen_for(SignalKind::terminate())?;
    let redraws = io::stdout().is_terminal() && !args.json;
    let detail = if args.all { DetailLevel::All } else { DetailLevel::Nodes };
    let mut screen = WatchScreen { redraws, detail, last_page: Vec::new() };
    let mut poller = StatusPoller { current: args.http.clone(), fallbacks: Vec::new() };
    loop {
        let refresh = async {
            let result = screen.render(poller.poll().await, args.json);
            tokio::time::sleep(WATCH_INTERVAL).await;
            result
        };
        tokio::select! {
            result = refresh => if result.is_err() { break },
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
        }
    }
    screen.finish();
    Ok(())
}

/// Polls one node, and switches to one of its peers if that node stops answering.
struct StatusPoller {
    current: String,
    fallbacks: Vec<SocketAddr>,
}

impl StatusPoller {
    /// Fetches the status from the current node. If that fails, asks all its peers at once and
    /// continues with the first that answers.
    async fn poll(&mut self) -> Result<StatusResponse, String> {
        let reason = match request_status(&self.current).await {
            Ok(response) => {
                self.fallbacks = response.status.peers(&self.current);
                return Ok(response);
            }
            Err(reason) => reason,
        };
        let mut tasks = JoinSet::new();
        for addr in &self.fallbacks {
            let addr = addr.to_string();
            tasks.spawn(async move { (request_status(&addr).await, addr) });
        }
        while let Some(joined) = tasks.join_next().await {
            if let Ok((Ok(response), addr)) = joined {
                self.fallbacks = response.status.peers(&addr);
                self.current = addr;
                return Ok(response);
            }
        }
        Err(reason)
    }
}

struct WatchScreen {
    /// True on a terminal, where the page is redrawn. Other outputs get one page after another.
    redraws: bool,
    detail: DetailLevel,
    /// The last page from a node, which is shown while no node answers.
    last_page: Vec<StyledLine>,
}

impl WatchScreen {
    fn render(&mut self, response: Result<StatusResponse, String>, json: bool) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let reason = match response {
            Ok(response) if json => {
                out.write_all(response.body.as_bytes())?;
                return out.flush();
            }
            Err(reason) if json => {
                print_error(&format!("{reason}; retrying every second"));
                return Ok(());
            }
            Ok(response) => {
                self.last_page = response.status.lines(self.detail);
                None
            }
            Err(reason) => Some(reason),
        };
        let page = match reason {
            Some(reason) => unreachable_page(&reason, &self.last_page),
            None => self.last_page.clone(),
        };
        let text = match self.redraws {
            true => format_redraw(&page, terminal_size().1),
            false => format_block(&page, &timestamp_now()),
        };
        out.write_all(text.as_bytes())?;
        out.flush()
    }

    /// Moves the cursor below the page, for the prompt of the shell.
    fn finish(&self) {
        if self.redraws {
            // The command is ending anyway, so a closed output is ignored.
            let _ = writeln!(io::stdout());
        }
    }
}

/// The page while no node answers: the reason, and the last known state in faint text.
fn unreachable_page(reason: &str, last_page: &[StyledLine]) -> Vec<StyledLine> {
    let reason = format!("! {}; retrying every second", sanitize(reason));
    let mut page: Vec<StyledLine> =
        wrap(&reason, output_width()).into_iter().map(|it| (TextStyle::Bad, it)).collect();
    if !last_page.is_empty() {
        page.push((TextStyle::Faint, "last known state:".to_owned()));
        page.extend(last_page.iter().map(|(_, line)| (TextStyle::Faint, line.clone())));
    }
    page
}

/// Formats a page that overwrites the previous one. Lines are not wrapped and surplus lines are
/// left out, because scrolling would break the next redraw.
fn format_redraw(page: &[StyledLine], rows: usize) -> String {
    let max_lines = rows.max(2) - 1;
    let mut text = "\x1b[?7l\x1b[H".to_owned();
    let is_truncated = page.len() > max_lines;
    let visible = if is_truncated { max_lines - 1 } else { page.len() };
    for (style, line) in page.iter().take(visible) {
        text.push_str(&style.paint(line, use_colours(&io::stdout())));
        text.push_str("\x1b[K\n");
    }
    if is_truncated {
        text.push_str(&format!(
            "... {} more lines: a higher terminal\x1b[K\n",
            page.len() - visible
        ));
    }
    text.push_str("\x1b[J\x1b[?7h");
    text
}

/// Formats a page for a file or pipe, headed by its time.
fn format_block(page: &[StyledLine], timestamp: &str) -> String {
    let lines = page.iter().map(|(_, line)| format!("{line}\n"));
    format!("-- {timestamp}\n{}\n", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(lines: usize) -> Vec<StyledLine> {
        (0..lines).map(|index| (TextStyle::Plain, format!("line {index}"))).collect()
    }

    #[test]
    fn a_page_never_scrolls_the_terminal() {
        let text = format_redraw(&page(50), 24);
        assert_eq!(text.matches('\n').count(), 23);
        assert!(text.contains("line 21") && !text.contains("line 22"), "{text}");
        assert!(text.contains(" 28 "), "{text}");
        let all = format_redraw(&page(23), 24);
        assert!(all.contains("line 22") && all.matches('\n').count() == 23, "{all}");
        assert!(!format_redraw(&page(3), 0).is_empty());
    }

    #[test]
    fn the_last_status_stays_while_no_node_answers() {
        let lines = unreachable_page("cannot reach 10.0.0.1:6391: refused\x1b[2J", &page(2));
        assert!(lines[0].1.starts_with("! cannot reach"), "{lines:?}");
        assert!(lines.iter().all(|(_, line)| !line.contains('\x1b')), "{lines:?}");
        assert_eq!(lines.last().map(|line| line.1.as_str()), Some("line 1"));
        assert_eq!(unreachable_page("gone", &[]).len(), 1);
    }

    #[test]
    fn a_block_has_its_time_and_an_end() {
        assert_eq!(format_block(&page(1), "2026-11-21"), "-- 2026-11-21\nline 0\n\n");
    }
}
