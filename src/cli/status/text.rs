//! Formats a status as text.
//!
//! The first line says whether writes work. A summary of a healthy hive follows. Otherwise the page
//! has the problems, then the table of all nodes, and with `--all` the details of the node that
//! answered.

use std::net::{IpAddr, SocketAddr};

use hive_cluster::status::ClusterStatus;
use hive_election::Cause;
use hive_status::journal::{Transition, TransitionKind};
use hive_status::node_names::{NodeDirectory, NodeNames};
use hive_status::problem::Code;
use hive_status::{
    Diagnosis, Mode, Reachability, RedisStatus, ReportedCopyState, ReportedRedisRole, ReportedRole,
    RouteKind, Status, format_minute,
};

use super::problems::{group_by_cause, group_problems, problem_lines};
use crate::cli::terminal::{
    Column, TableLayout, TextStyle, format_bytes, format_count, format_millis, number_column,
    sanitize, text_column, truncate_line, wrap, wrap_with_label,
};

/// The details show only this many of the newest journal entries.
const MAX_SHOWN_TRANSITIONS: usize = 5;
/// The column at which the values begin in the details of a node.
const DETAILS_INDENT: usize = 8;
/// The column at which the values begin in the summary.
const BRIEF_INDENT: usize = 10;
/// The width of the `* ` that marks the leader's row.
const LEADER_MARK_WIDTH: usize = 2;

const NODE_COLUMNS: [Column; 8] = [
    text_column("NODE", 4, 0),
    text_column("ADDRESS", 7, 2),
    text_column("MACHINE", 7, 1),
    text_column("ROLE", 9, 0),
    number_column("EPOCH", 5, 0),
    text_column("REDIS", 7, 0),
    text_column("COPY", 8, 0),
    number_column("LAG", 9, 0),
];

pub(super) type StyledLine = (TextStyle, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DetailLevel {
    /// A summary if the hive is healthy, otherwise the problems and the table of all nodes.
    Brief,
    /// The problems and the table of all nodes.
    Nodes,
    /// The problems, the table of all nodes, and the details of the node that answered.
    All,
}

pub(super) fn render_status(
    status: &Status,
    detail: DetailLevel,
    width: usize,
    colours: bool,
) -> String {
    paint(status_lines(status, detail, width), colours)
}

pub(super) fn paint(lines: Vec<StyledLine>, colours: bool) -> String {
    lines.into_iter().map(|(style, line)| style.paint(&line, colours) + "\n").collect()
}

/// The page of a Redis Cluster. As in a hive, the problems follow the first line.
pub(super) fn cluster_lines(
    status: &ClusterStatus,
    detail: DetailLevel,
    width: usize,
) -> Vec<StyledLine> {
    let plain = |line: &str| (TextStyle::Plain, sanitize(line));
    if status.diagnosis.is_empty() {
        return status.to_string().lines().map(plain).collect();
    }
    let mut lines: Vec<_> = status.overview().iter().map(|line| plain(line)).collect();
    let mut groups = group_by_cause(status.diagnosis.clone());
    groups.retain(|group| !group.cause.is_loss());
    for group in groups.iter_mut().filter(|it| status.warnings.contains(&it.cause.text)) {
        group.cause = as_warning(&group.cause);
    }
    lines.splice(1..1, problem_lines(&groups, detail, width));
    [loss_lines(&status.diagnosis, width), lines].concat()
}

/// A loss stands above all else, and never takes the place of a problem's steps.
fn loss_lines(warnings: &[Diagnosis], width: usize) -> Vec<StyledLine> {
    let losses = group_by_cause(warnings.iter().filter(|it| it.is_loss()).cloned().collect());
    let title = losses.first().map(|_| (TextStyle::Bad, "DATA WAS LOST.".to_owned()));
    title.into_iter().chain(problem_lines(&losses, DetailLevel::Brief, width)).collect()
}

/// The whole page, for a terminal of this width.
pub(super) fn status_lines(status: &Status, detail: DetailLevel, width: usize) -> Vec<StyledLine> {
    let mut groups = group_problems(status);
    let style = match status.is_writable() {
        true => TextStyle::Good,
        false if status.standby.is_some() => TextStyle::Plain,
        false => TextStyle::Bad,
    };
    let first = wrap(&sanitize(&writes_line(status)), width).into_iter().map(|line| (style, line));
    let mut lines = Vec::new();
    match detail {
        DetailLevel::Brief if groups.is_empty() => lines.extend(brief_lines(status, width)),
        _ => {
            lines.extend(header_lines(status, groups.len(), width));
            lines.push(plain_line(""));
            lines.extend(node_table_lines(status, width));
            if detail == DetailLevel::All {
                lines.push(plain_line(""));
                lines.extend(node_detail_lines(status, width));
            }
        }
    }
    let fit = |(style, line): StyledLine| (style, truncate_line(sanitize(&line).trim_end(), width));
    let warnings = status.warnings.iter().filter(|it| !it.is_loss()).map(as_warning);
    groups.extend(group_by_cause(warnings.collect()));
    let restore = status.restore.iter().flat_map(|it| wrap(&sanitize(&it.text), width));
    let first = first.chain(restore.map(plain_line));
    let first = loss_lines(&status.warnings, width).into_iter().chain(first);
    first.chain(problem_lines(&groups, detail, width)).chain(lines.into_iter().map(fit)).collect()
}

fn as_warning(problem: &Diagnosis) -> Diagnosis {
    Diagnosis { text: format!("warning: {}", problem.text), ..problem.clone() }
}

/// Whether clients can write, as a sentence. A node that is cut off cannot speak for the others, so
/// an outage names the node that reports it.
pub(crate) fn writes_line(status: &Status) -> String {
    if status.is_writable()
        && status.diagnosis.iter().any(|it| it.is(Code::RedisFull) && it.nodes.is_empty())
    {
        return "New clients are refused. Only those that are connected can write.".to_owned();
    }
    if status.is_writable() {
        return "Writes work.".to_owned();
    }
    if status.standby.is_some() {
        return "Writes are refused: this hive is a standby site.".to_owned();
    }
    let node = node_name(status, status.node);
    match status.last_outage.as_ref().filter(|outage| outage.until.is_none()) {
        Some(outage) => {
            format!("Writes have been down for {} at {node}.", format_millis(outage.ms))
        }
        None => format!("Writes are down at {node}."),
    }
}

fn node_name(status: &Status, ip: IpAddr) -> String {
    status.directory().name(ip).map_or(ip.to_string(), str::to_owned)
}

fn header_lines(status: &Status, problems: usize, width: usize) -> Vec<StyledLine> {
    let master = status.master.map_or("none".to_owned(), |addr| addr.to_string());
    let master = status.directory().insert_names(&master);
    let mut lines = vec![
        (TextStyle::Bold, health_line(status, problems, width)),
        plain_line(format!("master {master}, epoch {}", status.epoch)),
        plain_line(format!("data {}", status.data_set)),
    ];
    if problems > 0 && status.master.is_some() {
        lines.push(plain_line(format!("replicas {}", replicas_summary(status).concat())));
    }
    if problems > 0 {
        lines.push(plain_line(format!("mode {}", describe_mode(status))));
    }
    lines
}

/// The name of the hive, followed by `healthy` or the number of problems.
fn health_line(status: &Status, problems: usize, width: usize) -> String {
    let health = match problems {
        0 if status.data_set.loss.is_some() => "running again after a loss".to_owned(),
        0 if status.warnings.is_empty() => "healthy".to_owned(),
        0 => format!("healthy, with {}", format_count(status.warnings.len() as u64, "warning")),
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

/// Shortens a text to `max_width` characters by leaving out its middle.
fn truncate_middle(text: &str, max_width: usize) -> String {
    let chars: Vec<char> = text.chars().collect();
    let (head_len, tail_len) =
        (max_width.saturating_sub(1) / 2, max_width.saturating_sub(1).div_ceil(2));
    let tail_start = chars.len().saturating_sub(tail_len);
    chars.iter().take(head_len).chain(&['…']).chain(chars.iter().skip(tail_start)).collect()
}

fn plain_line(text: impl Into<String>) -> StyledLine {
    (TextStyle::Plain, text.into())
}

/// The summary of a healthy hive.
fn brief_lines(status: &Status, width: usize) -> Vec<StyledLine> {
    let labelled_line = |name: &str, parts: &[String]| {
        let mut text = format!("{name:BRIEF_INDENT$}");
        for (index, part) in parts.iter().enumerate() {
            // The first part is always shown; the others only as far as they fit the terminal.
            if index > 0 && text.chars().count() + part.chars().count() > width {
                break;
            }
            text += part;
        }
        (TextStyle::Plain, text)
    };
    let mut lines = vec![
        (
            if status.warnings.is_empty() { TextStyle::Good } else { TextStyle::Bold },
            health_line(status, 0, width),
        ),
        labelled_line("master", &master_summary(status)),
        labelled_line("replicas", &replicas_summary(status)),
        labelled_line("data", &[status.data_set.to_string()]),
        labelled_line("mode", &[describe_mode(status)]),
        labelled_line("disk", &[describe_disk(status)]),
        labelled_line("backups", &[describe_backups(status)]),
        labelled_line("clients", &clients_summary(status)),
    ];
    let importing = status.reachable_servers().find(|(_, redis)| redis.imports);
    lines.extend(importing.filter(|_| status.standby.is_none()).map(|(ip, _)| {
        let name = node_name(status, ip);
        let parts =
            [format!("{name} receives new data"), "; see redis-hive import status".to_owned()];
        labelled_line("import", &parts)
    }));
    lines.extend(status.standby.as_ref().map(|site| {
        let lag = site.lag_bytes.map(|lag| format!(", {} behind", format_bytes(lag)));
        let parts = [format!("has a copy of {}", site.of), lag.unwrap_or_default()];
        labelled_line("standby", &parts)
    }));
    lines
}

fn master_summary(status: &Status) -> Vec<String> {
    let Some(master) = status.master else { return vec!["none".to_owned()] };
    let names = status.directory();
    let mut parts = match names.name(master.ip()) {
        Some(name) => vec![name.to_owned(), format!(" ({master})")],
        None => vec![master.to_string()],
    };
    let machine = machine_name(status, master.ip());
    parts.extend((!machine.is_empty()).then(|| format!(" on {machine}")));
    if let Some(since) = master_since(status.master, &status.transitions) {
        parts.push(format!(", since {}{}", format_minute(&since.at), or_earlier(since)));
    }
    parts
}

fn machine_name(status: &Status, ip: IpAddr) -> &str {
    let mut peers = status.peers.iter().filter(|peer| peer.addr.ip() == ip);
    match peers.next() {
        Some(peer) => &peer.names.machine,
        None if status.node == ip => &status.names.machine,
        None => "",
    }
}

fn replicas_summary(status: &Status) -> Vec<String> {
    let servers = status.reachable_servers().map(|(_, redis)| redis);
    let is_replica = |redis: &&RedisStatus| {
        redis.up && redis.role == Some(ReportedRedisRole::Replica) && !redis.imports
    };
    let replicas: Vec<&RedisStatus> = servers.filter(is_replica).collect();
    let in_sync = replicas.iter().filter(|redis| redis.current).count();
    let expected = status.expected_replicas.max(replicas.len());
    let mut parts = vec![format!("{in_sync} of {expected} in sync")];
    if let Some(lag) = replicas.iter().filter_map(|redis| redis.lag_bytes).max() {
        parts.push(format!(", at most {} behind", format_bytes(lag)));
    }
    parts
}

/// The mode, and what a failover can lose in it.
fn describe_mode(status: &Status) -> String {
    let mode = status.find_mode();
    let name = mode.map_or("durable or persistent", Mode::as_str);
    match (&status.sync, status.quorum) {
        (Some(sync), _) if sync.needed > 0 => {
            let replicas = format_count(sync.needed.into(), "replica");
            let pending = if sync.in_force { "" } else { ", not yet in force" };
            let disks = if mode == Some(Mode::Persistent) { " and the disks" } else { "" };
            format!("{name}{pending}: every write waits for {replicas}{disks}")
        }
        (Some(_), _) => format!("{name}, but writes wait for no replica now"),
        (None, 0 | 1) => format!("{name}: a failover can lose the last writes"),
        (None, quorum) => {
            format!("{name}, quorum of {quorum}: a failover can lose the last writes")
        }
    }
}

fn describe_disk(status: &Status) -> String {
    match &status.disk {
        None if status.role == ReportedRole::Witness => "none at a witness".to_owned(),
        None => "off: the data is only in memory".to_owned(),
        Some(disk) => format!(
            "an AOF of {}, appendfsync {}; {} of {} free",
            format_bytes(disk.aof_bytes),
            if disk.fsync_always { "always" } else { "everysec" },
            format_bytes(disk.free_bytes),
            format_bytes(disk.total_bytes)
        ),
    }
}

fn describe_backups(status: &Status) -> String {
    let peer_with = |flag: &str| {
        let mut peers = status.peers.iter().filter(|peer| peer.reachable);
        let peer = peers.find(|peer| peer.backups.iter().any(|it| it == flag))?;
        Some(node_name(status, peer.addr.ip()))
    };
    let own_age = status.backup.as_ref().and_then(|backup| backup.age_seconds);
    let own = own_age.map(|age| format!("{} old", format_millis(age.saturating_mul(1000))));
    match (own, peer_with("fresh")) {
        (Some(own), None) => format!("the last one is {own}"),
        (Some(own), Some(peer)) => format!("{own} here, and a recent one at {peer}"),
        (None, Some(peer)) => format!("a recent one at {peer}"),
        (None, None) => match peer_with("kept") {
            Some(peer) => format!("an overdue one at {peer}"),
            None if status.backup.is_some() || peer_with("able").is_some() => "none yet".to_owned(),
            None => "off in the sidecars; uploads by a CronJob are not shown here".to_owned(),
        },
    }
}

fn clients_summary(status: &Status) -> Vec<String> {
    let proxy = &status.proxy;
    let total = proxy.clients + proxy.read.map_or(0, |read| read.clients);
    let node = node_name(status, status.node);
    vec![format!("{total} at {node}"), "; all nodes: redis-hive clients".to_owned()]
}

/// The table of all nodes, with as many columns as fit into `width`.
fn node_table_lines(status: &Status, width: usize) -> Vec<StyledLine> {
    let rows = node_rows(status);
    let cells: Vec<&Vec<String>> = rows.iter().map(|row| &row.cells).collect();
    let max_width = width.saturating_sub(LEADER_MARK_WIDTH);
    let mut layout = TableLayout::new(&NODE_COLUMNS, &cells, max_width);
    // A name that does not fit into the narrowed column gets a line of its own.
    let name_width = layout.shrink_first_column(max_width);
    let mut lines = vec![(TextStyle::Faint, format!("  {}", layout.format_header()))];
    for row in &rows {
        let style = if row.is_leader { TextStyle::Good } else { TextStyle::Plain };
        let mark = if row.is_leader { '*' } else { ' ' };
        match row.cells.split_first() {
            Some((name, rest)) if name.chars().count() > name_width => {
                lines.push((style, format!("{mark} {name}")));
                let rest = [&[String::new()], rest].concat();
                lines.push((style, format!("  {}", layout.format_row(&rest))));
            }
            _ => lines.push((style, format!("{mark} {}", layout.format_row(&row.cells)))),
        }
        if has_mixed_versions(status) {
            lines.push((TextStyle::Faint, format!("    {}", row.versions)));
        }
    }
    lines
}

struct NodeRow {
    /// The name, or else the address.
    order: Result<String, IpAddr>,
    cells: Vec<String>,
    versions: String,
    is_leader: bool,
}

/// All nodes, sorted by name, so that a row keeps its place when its pod is missing or replaced.
fn node_rows(status: &Status) -> Vec<NodeRow> {
    let directory = status.directory();
    // Ports are only shown if they differ.
    let ports: Vec<u16> = status.peers.iter().map(|peer| peer.addr.port()).collect();
    let same_port = ports.iter().all(|port| Some(port) == ports.first());
    let own = NodeSummary {
        names: &status.names,
        role: Some(status.role),
        epoch: Some(status.epoch),
        version: Some(&status.version),
        redis: (status.role != ReportedRole::Witness).then_some(&status.redis),
        reach: Reachability::Reachable,
    };
    let is_missing = |names: &NodeNames| status.missing.iter().any(|it| it.member == names.member);
    let missing = status.missing.iter().map(|NodeNames { member, machine, .. }| NodeRow {
        order: Ok(member.clone()),
        cells: [member, "", machine, "missing", "-", "-", "-", "-"].map(String::from).into(),
        versions: "redis-hive unknown".to_owned(),
        is_leader: false,
    });
    let peers = status.peers.iter().filter(|peer| !is_missing(&peer.names)).map(|peer| {
        let summary = NodeSummary {
            names: &peer.names,
            role: peer.role,
            epoch: peer.epoch,
            version: peer.version.as_deref(),
            redis: peer.redis.as_ref(),
            reach: peer.reachability(),
        };
        let address = if same_port { peer.addr.ip().to_string() } else { peer.addr.to_string() };
        summary.to_row(peer.addr.ip(), address, status, &directory)
    });
    let own = own.to_row(status.node, status.node.to_string(), status, &directory);
    let mut rows: Vec<NodeRow> = std::iter::once(own).chain(peers).chain(missing).collect();
    rows.sort_by(|a, b| (&a.order, &a.cells).cmp(&(&b.order, &b.cells)));
    rows
}

/// The fields that the node that answered and its peers have in common, so that one function
/// formats both.
struct NodeSummary<'a> {
    names: &'a NodeNames,
    role: Option<ReportedRole>,
    epoch: Option<u64>,
    version: Option<&'a str>,
    redis: Option<&'a RedisStatus>,
    reach: Reachability,
}

impl NodeSummary<'_> {
    fn to_row(
        &self,
        ip: IpAddr,
        address: String,
        status: &Status,
        names: &NodeDirectory<'_>,
    ) -> NodeRow {
        let unknown = || "-".to_owned();
        let (redis, copy, lag) = match self.redis {
            _ if self.reach != Reachability::Reachable => ("-", unknown(), unknown()),
            None => {
                let redis = match self.role {
                    Some(ReportedRole::Witness) => "none",
                    Some(_) => "down",
                    None => "-",
                };
                (redis, unknown(), unknown())
            }
            Some(redis) => redis_cells(redis),
        };
        let or_unknown = |version: Option<&str>| version.unwrap_or("unknown").to_owned();
        let redis_version =
            self.redis.map(|redis| format!(", Redis {}", or_unknown(redis.version.as_deref())));
        let role = match self.reach {
            Reachability::Reachable => self.role.map_or("unknown", ReportedRole::as_str),
            reach => reach.as_str(),
        };
        // A node without a name has its address in the first column.
        let (name, address) = match names.name(ip) {
            Some(name) => (name.to_owned(), address),
            None => (address, String::new()),
        };
        let cells = vec![
            name,
            address,
            self.names.machine.clone(),
            role.to_owned(),
            self.epoch.map_or(unknown(), |epoch| epoch.to_string()),
            redis.to_owned(),
            copy,
            lag,
        ];
        let versions =
            format!("redis-hive {}{}", or_unknown(self.version), redis_version.unwrap_or_default());
        let order = names.name(ip).map(str::to_owned).ok_or(ip);
        NodeRow { order, cells, versions, is_leader: status.leader == Some(ip) }
    }
}

/// The cells of the columns REDIS, COPY and LAG.
fn redis_cells(redis: &RedisStatus) -> (&'static str, String, String) {
    if !redis.up {
        return ("down", "-".to_owned(), "-".to_owned());
    }
    let role = redis.role.map_or("unknown", ReportedRedisRole::as_str);
    let copy = match redis.state {
        _ if redis.current => "in sync",
        _ if redis.imports => "importing",
        _ if redis.stored => "stored",
        Some(ReportedCopyState::Complete) if !redis.link_up => "no link",
        Some(ReportedCopyState::Complete) => "behind",
        Some(ReportedCopyState::Syncing) => "syncing",
        Some(ReportedCopyState::Empty) if redis.keys > 0 => "unranked",
        Some(ReportedCopyState::Empty) => "empty",
        None => "unknown",
    };
    let lag = match redis.lag_bytes {
        _ if redis.role == Some(ReportedRedisRole::Master) || !redis.complete => "-".to_owned(),
        Some(lag) => format_bytes(lag),
        None => "unknown".to_owned(),
    };
    (role, copy.to_owned(), lag)
}

/// Whether the sidecars or the Redis servers differ in their versions, as during a rolling update.
fn has_mixed_versions(status: &Status) -> bool {
    let mut peers = status.peers.iter().filter(|peer| peer.role.is_some());
    let sidecars_differ = peers.any(|peer| peer.version.as_ref() != Some(&status.version));
    let mut versions = status.servers().filter_map(|redis| redis.version.as_ref());
    let first = versions.next();
    sidecars_differ || versions.any(|version| Some(version) != first)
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
        add_detail("since", &format!("{}: {}", since.at, since.kind.as_str()));
    }
    add_detail("mode", &describe_mode(status));
    add_detail("disk", &describe_disk(status));
    for dir in status.disk.iter().flat_map(|disk| &disk.rescued) {
        add_detail("rescued", dir);
    }
    add_detail("backups", &describe_backups(status));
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
        let copies =
            format!("replicas that confirm writes: {}, needed: {}", sync.confirming, sync.needed);
        add_detail("sync", &copies);
    }
    if let Some(stop) = &status.stop {
        add_detail(
            "stop",
            &if stop.safe { "safe".to_owned() } else { format!("no: {}", stop.why) },
        );
    }
    let is_reported = status.problems.iter().any(|problem| problem.contains(&status.change));
    if !status.change.is_empty() && !is_reported {
        add_detail("change", &status.change);
    }
    if let Some(dns) = &status.dns {
        let count = format_count(dns.addresses.len() as u64, "address");
        add_detail("dns", &format!("{}, {count}, {} ago", dns.outcome, format_millis(dns.age_ms)));
    }
    lines.extend(transition_lines(status, width));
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
        "{route}, {}, {} held, {} moved{read}",
        format_count(proxy.clients, "client"),
        proxy.held,
        proxy.migrated
    )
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
            transition.at,
            transition.epoch,
            transition.kind.as_str(),
            transition.reason
        );
        for (index, part) in wrap(&sanitize(&text), width.saturating_sub(4)).iter().enumerate() {
            let indent = if index == 0 { "" } else { "    " };
            lines.push((TextStyle::Faint, format!("{indent}{part}")));
        }
    }
    lines
}

pub(crate) fn leader_changes(
    transitions: &[Transition],
) -> impl DoubleEndedIterator<Item = &Transition> {
    transitions.iter().filter(|it| TransitionKind::LEADER_CHANGES.contains(&it.kind))
}

/// Whether a node has only found the result of this change, after its own start.
pub(crate) fn was_not_seen(change: &Transition) -> bool {
    change.kind == TransitionKind::Follows && change.cause == Cause::Started.as_str()
}

/// What has to follow the time of a change, which is too late if the node did not see it.
pub(crate) fn or_earlier(change: &Transition) -> &'static str {
    if was_not_seen(change) { " or earlier" } else { "" }
}

/// The journal entry in which `master` became the master. If the journal does not reach back that
/// far, its oldest entry with this master.
pub(crate) fn master_since(
    master: Option<SocketAddr>,
    transitions: &[Transition],
) -> Option<&Transition> {
    let mut earliest = None;
    for it in leader_changes(transitions).rev() {
        if it.to.is_none() || it.to != master {
            break;
        }
        earliest = Some(it);
        if it.from != it.to {
            break;
        }
    }
    earliest
}

#[cfg(test)]
mod tests {
    use hive_status::node_names::NodeNames;
    use hive_status::problem::{Code, Problem, sort_by_cause};
    use hive_status::{
        Diagnosis, MembersStatus, PeerStatus, RedisStatus, ReportedCopyState, ReportedRole,
        RouteKind, StandbyStatus, SyncReplicasStatus,
    };

    use super::*;
    use crate::cli::terminal::DEFAULT_WIDTH;

    /// The status of 10.0.0.2, in a healthy hive whose leader is 10.0.0.1 and whose third node is
    /// 10.0.0.3.
    fn example_status() -> Status {
        let json = include_str!("../../../tests/support/status.json");
        serde_json::from_str(json).expect("the example is a status")
    }

    /// The same hive as in [`example_status`], as 10.0.0.3 reports it.
    fn status_from_third_node() -> Status {
        let mut status = example_status();
        let own = PeerStatus {
            addr: "10.0.0.2:6390".parse().expect("an address"),
            names: status.names.clone(),
            role: Some(status.role),
            epoch: Some(status.epoch),
            last_heard_ms: Some(12),
            offset: Some(status.redis.offset),
            reachable: true,
            listed: true,
            priority: status.priority,
            troubles: status.troubles.clone(),
            version: Some(status.version.clone()),
            clock_ahead_ms: Some(3),
            backups: Vec::new(),
            redis: Some(status.redis.clone()),
            stop: None,
        };
        let index =
            status.peers.iter().position(|peer| peer.addr.ip() != status.leader.expect("a leader"));
        let third = status.peers.remove(index.expect("the third node"));
        status.node = third.addr.ip();
        status.redis = third.redis.expect("its Redis");
        status.peers.push(own);
        status
    }

    fn render_page(status: &Status) -> String {
        let page = render_status(status, DetailLevel::All, DEFAULT_WIDTH, false);
        let mut prose = page.lines().filter(|line| !line.starts_with("         kubectl "));
        assert!(prose.all(|line| line.chars().count() <= DEFAULT_WIDTH), "{page}");
        assert!(!page.contains('\x1b'), "{page}");
        page
    }

    /// The table of nodes, including its heading.
    fn render_node_table(status: &Status) -> String {
        let page = render_page(status);
        let (_, rest) = page.split_once("\n\n").expect("a table");
        rest.split("\n\n").next().unwrap_or_default().to_owned()
    }

    #[test]
    fn a_healthy_hive_is_shown_with_all_details() {
        insta::assert_snapshot!(render_page(&example_status()));
        assert!(group_problems(&example_status()).is_empty());
    }

    #[test]
    fn a_standby_site_is_healthy_without_clients() {
        let mut status = example_status();
        status.route = RouteKind::Refuse;
        assert_eq!(group_problems(&status).len(), 1);
        status.standby = Some(StandbyStatus::default());
        assert_eq!(group_problems(&status).len(), 0);
        insta::assert_snapshot!(writes_line(&status));
    }

    /// The same hive with the names of pods and machines, as in Kubernetes.
    fn status_with_names() -> Status {
        let mut status = example_status();
        let names = |index: usize| NodeNames {
            member: format!("redis-hive-7d9f8b6c5d-x{index}x4q"),
            pod: String::new(),
            machine: format!("worker-{index}"),
        };
        status.names = names(1);
        for (peer, index) in status.peers.iter_mut().zip([0, 2]) {
            peer.names = names(index);
        }
        status
    }

    #[test]
    fn a_healthy_hive_is_summarized() {
        let brief =
            |status: &Status, width| render_status(status, DetailLevel::Brief, width, false);
        let texts = [brief(&example_status(), DEFAULT_WIDTH), brief(&status_with_names(), 120)];
        insta::assert_snapshot!(texts.join("\n"));
        for width in [20, 40, 80] {
            let page = brief(&status_with_names(), width);
            assert_eq!(page.lines().count(), 9, "{page}");
            assert!(page.lines().all(|line| line.chars().count() <= width), "{page}");
        }
    }

    #[test]
    fn the_summary_names_the_mode_the_backups_and_an_import() {
        let changes: [fn(&mut Status); 9] = [
            |it| it.backup = Some(Default::default()),
            |it| it.backup = None,
            |it| it.peers[0].backups.push("kept".into()),
            |it| it.peers[1].backups.push("fresh".into()),
            |it| it.disk = Some(Default::default()),
            |it| it.quorum = 2,
            |it| {
                it.sync =
                    Some(SyncReplicasStatus { needed: 1, in_force: true, ..Default::default() })
            },
            |it| it.disk.iter_mut().for_each(|disk| disk.fsync_always = true),
            |it| it.redis.imports = true,
        ];
        insta::assert_snapshot!(new_lines(DetailLevel::Brief, &changes));
    }

    #[test]
    fn a_wide_terminal_shows_addresses_and_machines() {
        let page = |width| render_status(&status_with_names(), DetailLevel::Nodes, width, false);
        insta::assert_snapshot!([120, DEFAULT_WIDTH].map(page).join("\n"));
        assert!(page(50).lines().all(|line| line.chars().count() <= 60), "{}", page(50));
    }

    #[test]
    fn every_node_shows_the_same_table() {
        let (second_page, third_page) =
            (render_page(&example_status()), render_page(&status_from_third_node()));
        let (second, third) = (second_page.split("\n\n"), third_page.split("\n\n"));
        assert!(second.take(2).eq(third.clone().take(2)), "{second_page}{third_page}");
        assert!(third.skip(2).any(|details| details.contains("10.0.0.3")), "{third_page}");
    }

    /// The status of a node that reports these problems.
    fn status_with_problems(problems: Vec<Problem>) -> Status {
        let diagnoses = sort_by_cause(problems);
        let mut status = example_status();
        status.problems = diagnoses.iter().map(|it| it.problem.to_string()).collect();
        status.diagnosis = diagnoses.iter().map(Diagnosis::from).collect();
        status
    }

    #[test]
    fn the_cause_comes_first_with_what_to_do() {
        let paused = Problem::new(Code::Paused, &[&"`redis-hive resume`"]);
        let clocks = Problem::new(Code::ClocksDiffer, &[&"a", &7, &"b"]);
        let status = status_with_problems(vec![Problem::new(Code::NoLeader, &[]), clocks, paused]);
        let page = render_status(&status, DetailLevel::Brief, DEFAULT_WIDTH, false);
        insta::assert_snapshot!(page);
        assert!(!page.contains("NTP") && render_page(&status).contains("NTP"), "only with --all");
        let narrow = render_status(&status, DetailLevel::Brief, 30, true);
        assert!(narrow.contains("\x1b[31m! "), "{narrow}");
        assert!(narrow.contains("kubectl exec POD -c hive -- redis-hive resume"), "{narrow}");
    }

    #[test]
    fn a_missing_pod_keeps_its_row_and_its_place() {
        let mut status = status_with_names();
        status.missing = vec![status.peers[0].names.clone()];
        for _ in ["the last heartbeat is still known", "it is forgotten"] {
            let page = render_status(&status, DetailLevel::Nodes, 120, false);
            let row: Vec<&str> = page.lines().nth(6).expect("a row").split_whitespace().collect();
            assert_eq!(row[..3], ["redis-hive-7d9f8b6c5d-x0x4q", "worker-0", "missing"], "{page}");
            assert_eq!(page.lines().count(), 9, "{page}");
            status.peers.remove(0);
        }
    }

    /// The text of a problem can contain any words, for example in the name of a directory. The
    /// advice must depend on the problem's code, not on those words.
    #[test]
    fn the_text_of_another_problem_does_not_change_the_advice() {
        let templates = Code::entries().iter().map(|entry| entry.template);
        for reason in ["/mnt/paused is full"].into_iter().chain(templates) {
            let problem = Problem::new(Code::RescueFails, &[&"10.0.0.2:6379", &reason]);
            let page = render_page(&status_with_problems(vec![problem]));
            let (_, advice) = page.split_once(" 1. ").expect(&page);
            assert!(advice.contains("--rescue-dir"), "{reason}: {advice}");
        }
    }

    #[test]
    fn long_and_hostile_texts_stay_in_their_lines() {
        let long = ["word ".repeat(99), "x".repeat(300), "\x1b[2Jsteers".to_owned()];
        let problems = long.iter().map(|text| Problem::new(Code::MissingFlag, &[text]));
        render_page(&status_with_problems(problems.collect()));
    }

    #[test]
    fn a_flood_of_problems_leaves_space_for_the_table() {
        let status = status_with_problems(
            (0..40).map(|index| Problem::new(Code::MissingFlag, &[&index])).collect(),
        );
        let page = render_page(&status);
        assert!(
            page.contains(" 32 ") && page.contains("--json") && page.contains(" 40 "),
            "{page}"
        );
    }

    /// An older node reports problems only as sentences, and omits those that other fields show.
    #[test]
    fn an_older_node_is_understood() {
        let mut status = example_status();
        status.problems = vec!["the sky falls".to_owned()];
        (status.master, status.route) = (None, RouteKind::Hold);
        insta::assert_snapshot!(render_page(&status));
    }

    /// The longest addresses and the highest epoch there can be.
    #[test]
    fn long_addresses_have_a_line_of_their_own() {
        let mut status = example_status();
        let long = "2001:db8:aaaa:bbbb:cccc:dddd:eeee:fff";
        status.node = format!("{long}2").parse().expect("an IP");
        for (peer, last) in status.peers.iter_mut().zip([1, 3]) {
            peer.addr = format!("[{long}{last}]:6390").parse().expect("an address");
        }
        status.leader = status.peers.first().map(|peer| peer.addr.ip());
        status.master = status.leader.map(|ip| (ip, 6379).into());
        let rows = render_node_table(&status);
        assert!(rows.contains(&format!("\n* {long}1\n{:32}  leader  ", "")), "{rows}");
        assert_eq!(rows.lines().count(), 7, "{rows}");
        for epoch in [1 << 20, 1 << 48, u64::MAX] {
            status.epoch = epoch;
            assert!(render_node_table(&status).contains(&epoch.to_string()));
        }
        status.epoch = 7;
        status.node = "fd00:10:244:1::17".parse().expect("an IP");
        assert!(
            render_page(&status).contains("\n  fd00:10:244:1::17 "),
            "a short address stays in its row"
        );
    }

    #[test]
    fn fifty_nodes_are_listed_by_address() {
        let mut status = example_status();
        let peer = status.peers.remove(0);
        status.peers = (0..50_u8)
            .rev()
            .map(|host| PeerStatus { addr: ([10, 0, 1, host], 6390).into(), ..peer.clone() })
            .collect();
        let rows = render_node_table(&status);
        let addresses: Vec<&str> =
            rows.lines().skip(1).filter_map(|line| line.get(2..12)).collect();
        assert_eq!(addresses.len(), 51);
        assert_eq!(
            (addresses[0], addresses[1], addresses[50]),
            ("10.0.0.2  ", "10.0.1.0  ", "10.0.1.49 ")
        );
    }

    #[test]
    fn what_is_not_known_is_marked() {
        let mut status = example_status();
        let [leader, third] = &mut status.peers[..] else { unreachable!("two peers") };
        (leader.role, leader.epoch, leader.redis) = (None, None, None);
        third.reachable = false;
        insta::assert_snapshot!(render_node_table(&status));
    }

    #[test]
    fn every_state_of_a_redis_has_a_label() {
        let cells_for = |modify: fn(&mut RedisStatus)| {
            let mut status = example_status();
            modify(status.peers[1].redis.as_mut().expect("its Redis"));
            let rows = render_node_table(&status);
            let row = rows.lines().nth(3).unwrap_or_default();
            row.split_whitespace().skip(3).collect::<Vec<_>>().join(" ")
        };
        fn incomplete(it: &mut RedisStatus, state: ReportedCopyState, keys: u64) {
            (it.current, it.complete, it.state, it.keys) = (false, false, Some(state), keys);
        }
        let texts = [
            cells_for(|it| it.current = false),
            cells_for(|it| (it.current, it.link_up) = (false, false)),
            cells_for(|it| (it.current, it.stored) = (false, true)),
            cells_for(|it| it.up = false),
            cells_for(|it| it.lag_bytes = None),
            cells_for(|it| incomplete(it, ReportedCopyState::Syncing, 0)),
            cells_for(|it| incomplete(it, ReportedCopyState::Empty, 0)),
            cells_for(|it| incomplete(it, ReportedCopyState::Empty, 300)),
        ];
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn mixed_versions_are_shown_for_each_node() {
        let mut status = example_status();
        assert!(!render_node_table(&status).contains("redis-hive 0.1.0"));
        status.peers[1].version = None;
        insta::assert_snapshot!(render_node_table(&status));
    }

    #[test]
    fn quorum_and_change_are_shown() {
        let changes: [fn(&mut Status); 7] = [
            |it| (it.quorum, it.lease_ms) = (2, Some(412)),
            |it| it.lease_ms = None,
            |it| it.change = "handing over to 10.0.0.1 ".repeat(5),
            |it| {
                let listed = ["redis-0", "redis-1", "redis-2"].map(str::to_owned).into();
                let name = "redis-0".to_owned();
                it.members = Some(MembersStatus { name, listed, counted: 2, in_force: true });
            },
            |it| it.members.iter_mut().for_each(|it| it.in_force = false),
            |it| {
                let sync = it.sync.insert(SyncReplicasStatus::default());
                (sync.replicas, sync.needed, sync.confirming, sync.in_force) = (1, 1, 2, true);
            },
            |it| it.sync.iter_mut().for_each(|it| it.in_force = false),
        ];
        insta::assert_snapshot!(new_lines(DetailLevel::All, &changes));
        let (change, problems) = ("CHANGE".into(), vec!["it stops: CHANGE".into()]);
        let page = render_page(&Status { change, problems, ..example_status() });
        assert_eq!(page.matches("CHANGE").count(), 1, "a problem already reports it: {page}");
    }

    #[test]
    fn a_leader_and_a_witness_can_be_healthy() {
        let mut leader = example_status();
        (leader.role, leader.leader) = (ReportedRole::Leader, Some(leader.node));
        assert!(group_problems(&leader).is_empty());
        let mut witness = example_status();
        (witness.role, witness.redis) = (ReportedRole::Witness, Default::default());
        assert!(group_problems(&witness).is_empty());
        insta::assert_snapshot!(render_node_table(&witness));
    }

    /// Older nodes do not send versions, memory, or the Redis of their peers.
    #[test]
    fn a_node_of_an_older_version_is_shown_with_the_fields_it_has() {
        let mut json: serde_json::Value = serde_json::to_value(example_status()).expect("JSON");
        for peer in json["peers"].as_array_mut().expect("peers") {
            let peer = peer.as_object_mut().expect("a peer");
            peer.retain(|name, _| !["version", "clock_ahead_ms", "redis"].contains(&name.as_str()));
        }
        let redis = json["redis"].as_object_mut().expect("a Redis");
        redis.retain(|name, _| !["version", "memory"].contains(&name.as_str()));
        let status: Status = serde_json::from_value(json).expect("still a status");
        insta::assert_snapshot!(render_node_table(&status));
    }

    #[test]
    fn the_leader_is_green_and_headings_are_not_alike() {
        let styles: Vec<TextStyle> =
            status_lines(&example_status(), DetailLevel::All, DEFAULT_WIDTH)
                .into_iter()
                .map(|(style, _)| style)
                .collect();
        assert_eq!(styles[1], TextStyle::Bold);
        assert_eq!(styles[6], TextStyle::Good);
    }

    /// The lines that each of these changes adds to the page, one after the other.
    fn new_lines(level: DetailLevel, changes: &[fn(&mut Status)]) -> String {
        let (mut status, mut text) = (example_status(), String::new());
        for (index, change) in changes.iter().enumerate() {
            let before = render_status(&status, level, DEFAULT_WIDTH, false);
            change(&mut status);
            let after = render_status(&status, level, DEFAULT_WIDTH, false);
            let added = after.lines().filter(|line| before.lines().all(|it| it != *line));
            text.extend(added.map(|line| format!("{index}: {line}\n")));
        }
        text
    }
}
