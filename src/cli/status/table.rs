//! A status as a page: problems first, then all nodes by address, then the details of the node that answered.

use hive_status::{ReportedRole, RouteKind, Status};

use super::{DetailLevel, StyledLine, brief, nodes, problems};
use crate::cli::explain::master_since;
use crate::cli::text::{
    TextStyle, format_bytes, format_millis, sanitize, truncate_line, wrap, wrap_with_label,
};

/// Number of transitions shown.
const MAX_SHOWN_TRANSITIONS: usize = 5;
/// Column of the values in the details.
const DETAILS_INDENT: usize = 8;

/// The whole page, for a terminal of this width.
pub(super) fn status_lines(status: &Status, detail: DetailLevel, width: usize) -> Vec<StyledLine> {
    let groups = problems::group_problems(status);
    let lines = match detail {
        DetailLevel::Brief if groups.is_empty() => brief::brief_lines(status, width),
        _ => {
            let mut lines = problems::problem_lines(&groups, width);
            lines.extend(header_lines(status, groups.len(), width));
            lines.push(plain_line(""));
            lines.extend(nodes::node_table_lines(status, width));
            if detail == DetailLevel::All {
                lines.push(plain_line(""));
                lines.extend(node_detail_lines(status, width));
            }
            lines
        }
    };
    lines
        .into_iter()
        .map(|(style, line)| (style, truncate_line(sanitize(&line).trim_end(), width)))
        .collect()
}

fn header_lines(status: &Status, problems: usize, width: usize) -> [StyledLine; 2] {
    let master = status.master.map_or("none".to_owned(), |addr| addr.to_string());
    let master = status.directory().insert_names(&master);
    [
        (TextStyle::Bold, health_line(status, problems, width)),
        plain_line(format!("master {master}, epoch {}", status.epoch)),
    ]
}

/// The name of the hive, and how it is.
pub(super) fn health_line(status: &Status, problems: usize, width: usize) -> String {
    let health = match problems {
        0 => "healthy".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    let name = status.name.trim_end_matches('.');
    let max_width = width.saturating_sub(health.len() + 2);
    let name = if name.chars().count() > max_width {
        truncate_middle(name, max_width)
    } else {
        name.to_owned()
    };
    format!("{name}: {health}")
}

/// Shortens a text to `room` characters by leaving out its middle.
fn truncate_middle(text: &str, max_width: usize) -> String {
    let chars: Vec<char> = text.chars().collect();
    let (head_len, tail_len) =
        (max_width.saturating_sub(1) / 2, max_width.saturating_sub(1).div_ceil(2));
    let tail_start = chars.len().saturating_sub(tail_len);
    chars.iter().take(head_len).chain(&['…']).chain(chars.iter().skip(tail_start)).collect()
}

/// Details that only the node that answered knows.
fn node_detail_lines(status: &Status, width: usize) -> Vec<StyledLine> {
    let node = status.directory().insert_names(&status.node.to_string());
    let title = format!("details of {node}; for another node use --http");
    let mut lines = vec![(TextStyle::Faint, title)];
    let mut add_detail = |name: &str, text: &str| {
        lines
            .extend(wrap_with_label(name, DETAILS_INDENT, text, width).into_iter().map(plain_line));
    };
    if let Some(since) = master_since(status.master, &status.transitions) {
        add_detail("since", &format!("{}: {}", since.at, since.kind));
    }
    add_detail("redis", &redis_details(status));
    add_detail("proxy", &proxy_details(status));
    if status.quorum > 1 {
        let lease = status.lease_ms.map_or("none".to_owned(), |ms| format!("{ms} ms left"));
        add_detail("quorum", &format!("{}, lease {lease}", status.quorum));
    }
    if let Some(members) = &status.members {
        let counted = match members.in_force {
            true => format!("{} of {} count", members.counted, members.listed.len()),
            false => "not yet in force".to_owned(),
        };
        add_detail("members", &format!("{counted}: {}", members.listed.join(", ")));
    }
    if let Some(sync) = &status.sync {
        let copies = format!("{} copies confirm writes, {} needed", sync.confirming, sync.needed);
        add_detail("sync", if sync.in_force { &copies } else { "not yet in force" });
    }
    let is_reported = status.problems.iter().any(|problem| problem.contains(&status.change));
    if !status.change.is_empty() && !is_reported {
        add_detail("change", &status.change);
    }
    if let Some(dns) = &status.dns {
        let (count, age) = (dns.addresses.len(), format_millis(dns.age_ms));
        add_detail("dns", &format!("{}, {count} addresses, {age} ago", dns.outcome));
    }
    lines.extend(transition_lines(status, width));
    lines
}

fn transition_lines(status: &Status, width: usize) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    let first = status.transitions.len().saturating_sub(MAX_SHOWN_TRANSITIONS);
    for transition in status.transitions.iter().skip(first) {
        if lines.is_empty() {
            lines.push(plain_line(""));
        }
        let took = transition.took_ms.map_or(String::new(), |ms| format!(", {ms} ms"));
        let text = format!(
            "{} epoch {} {}{took}: {}",
            transition.at, transition.epoch, transition.kind, transition.reason
        );
        for (index, part) in wrap(&sanitize(&text), width.saturating_sub(4)).iter().enumerate() {
            let indent = if index == 0 { "" } else { "    " };
            lines.push((TextStyle::Faint, format!("{indent}{part}")));
        }
    }
    lines
}

fn redis_details(status: &Status) -> String {
    let redis = &status.redis;
    if status.role == ReportedRole::Witness {
        return "none: a witness".to_owned();
    }
    if !redis.up {
        return "does not answer".to_owned();
    }
    let version = redis.version.as_deref().unwrap_or("of an unknown version");
    let memory = redis.memory.map_or(String::new(), |memory| match memory.max {
        0 => format!(", {} in use, no maxmemory", format_bytes(memory.used)),
        max => format!(", {} of {} in use", format_bytes(memory.used), format_bytes(max)),
    });
    format!("{version}, offset {}{memory}", redis.offset)
}

fn proxy_details(status: &Status) -> String {
    let route = match status.route {
        RouteKind::Hold => "holds",
        RouteKind::Forward => "forwards",
        RouteKind::Refuse => "refuses",
    };
    let proxy = &status.proxy;
    let read = proxy.read.map(|read| {
        let source = if read.local { "the local copy" } else { "the master" };
        format!(", {} read from {source}", read.clients)
    });
    let read = read.unwrap_or_default();
    format!(
        "{route}, {} clients, {} held, {} moved{read}",
        proxy.clients, proxy.held, proxy.migrated
    )
}

fn plain_line(text: impl Into<String>) -> StyledLine {
    (TextStyle::Plain, text.into())
}
