//! A status as a page: problems first, then all nodes by address, then the details of the node that answered.

use hive_status::{Role, RouteKind, Status};

use super::{Detail, Line, brief, nodes, problems};
use crate::cli::explain::since;
use crate::cli::text::{Style, bytes, clean, fit, hang, span, wrap};

/// Number of transitions shown.
const TRANSITIONS: usize = 5;
/// Column of the values in the details.
const INDENT: usize = 8;

/// The whole page, for a terminal of this width.
pub(super) fn lines(status: &Status, detail: Detail, width: usize) -> Vec<Line> {
    let groups = problems::groups(status);
    let page = match detail {
        Detail::Brief if groups.is_empty() => brief::lines(status, width),
        _ => {
            let mut page = problems::lines(&groups, width);
            page.extend(head(status, groups.len(), width));
            page.push(plain(""));
            page.extend(nodes::lines(status, width));
            if detail == Detail::All {
                page.push(plain(""));
                page.extend(own_view(status, width));
            }
            page
        }
    };
    page.into_iter().map(|(style, line)| (style, fit(clean(&line).trim_end(), width))).collect()
}

fn head(status: &Status, problems: usize, width: usize) -> [Line; 2] {
    let master = status.master.map_or("none".to_owned(), |addr| addr.to_string());
    let master = status.directory().told(&master);
    [
        (Style::Bold, health(status, problems, width)),
        plain(format!("master {master}, epoch {}", status.epoch)),
    ]
}

/// The name of the hive, and how it is.
pub(super) fn health(status: &Status, problems: usize, width: usize) -> String {
    let health = match problems {
        0 => "healthy".to_owned(),
        1 => "1 problem".to_owned(),
        many => format!("{many} problems"),
    };
    let name = status.name.trim_end_matches('.');
    let room = width.saturating_sub(health.len() + 2);
    let name = if name.chars().count() > room { middle(name, room) } else { name.to_owned() };
    format!("{name}: {health}")
}

/// Shortens a text to `room` characters by leaving out its middle.
fn middle(text: &str, room: usize) -> String {
    let letters: Vec<char> = text.chars().collect();
    let (first, last) = (room.saturating_sub(1) / 2, room.saturating_sub(1).div_ceil(2));
    let end = letters.len().saturating_sub(last);
    letters.iter().take(first).chain(&['…']).chain(letters.iter().skip(end)).collect()
}

/// Details that only the node that answered knows.
fn own_view(status: &Status, width: usize) -> Vec<Line> {
    let node = status.directory().told(&status.node.to_string());
    let title = format!("details of {node}; for another node use --http");
    let mut page = vec![(Style::Faint, title)];
    let mut told = |name: &str, text: &str| {
        page.extend(hang(name, INDENT, text, width).into_iter().map(plain));
    };
    if let Some(since) = since(status.master, &status.transitions) {
        told("since", &format!("{}: {}", since.at, since.kind));
    }
    told("redis", &redis(status));
    told("proxy", &proxy(status));
    if status.quorum > 1 {
        let left = status.lease_ms.map_or("none".to_owned(), |ms| format!("{ms} ms left"));
        told("quorum", &format!("{}, lease {left}", status.quorum));
    }
    if let Some(members) = &status.members {
        let counted = match members.in_force {
            true => format!("{} of {} count", members.counted, members.listed.len()),
            false => "not yet in force".to_owned(),
        };
        told("members", &format!("{counted}: {}", members.listed.join(", ")));
    }
    if let Some(sync) = &status.sync {
        let copies = format!("{} copies confirm writes, {} needed", sync.confirming, sync.needed);
        told("sync", if sync.in_force { &copies } else { "not yet in force" });
    }
    let said = status.problems.iter().any(|problem| problem.contains(&status.change));
    if !status.change.is_empty() && !said {
        told("change", &status.change);
    }
    if let Some(dns) = &status.dns {
        let (count, age) = (dns.addresses.len(), span(dns.age_ms));
        told("dns", &format!("{}, {count} addresses, {age} ago", dns.outcome));
    }
    page.extend(transitions(status, width));
    page
}

fn transitions(status: &Status, width: usize) -> Vec<Line> {
    let mut page = Vec::new();
    let first = status.transitions.len().saturating_sub(TRANSITIONS);
    for transition in status.transitions.iter().skip(first) {
        if page.is_empty() {
            page.push(plain(""));
        }
        let took = transition.took_ms.map_or(String::new(), |ms| format!(", {ms} ms"));
        let told = format!(
            "{} epoch {} {}{took}: {}",
            transition.at, transition.epoch, transition.kind, transition.reason
        );
        for (at, part) in wrap(&clean(&told), width.saturating_sub(4)).iter().enumerate() {
            let indent = if at == 0 { "" } else { "    " };
            page.push((Style::Faint, format!("{indent}{part}")));
        }
    }
    page
}

fn redis(status: &Status) -> String {
    let redis = &status.redis;
    if status.role == Role::Witness {
        return "none: a witness".to_owned();
    }
    if !redis.up {
        return "does not answer".to_owned();
    }
    let version = redis.version.as_deref().unwrap_or("of an unknown version");
    let memory = redis.memory.map_or(String::new(), |memory| match memory.max {
        0 => format!(", {} in use, no maxmemory", bytes(memory.used)),
        max => format!(", {} of {} in use", bytes(memory.used), bytes(max)),
    });
    format!("{version}, offset {}{memory}", redis.offset)
}

fn proxy(status: &Status) -> String {
    let route = match status.route {
        RouteKind::Hold => "holds",
        RouteKind::Forward => "forwards",
        RouteKind::Refuse => "refuses",
    };
    let proxy = &status.proxy;
    let read = proxy.read.map(|read| {
        let from = if read.local { "the local copy" } else { "the master" };
        format!(", {} read from {from}", read.clients)
    });
    let read = read.unwrap_or_default();
    format!(
        "{route}, {} clients, {} held, {} moved{read}",
        proxy.clients, proxy.held, proxy.migrated
    )
}

fn plain(text: impl Into<String>) -> Line {
    (Style::Plain, text.into())
}
