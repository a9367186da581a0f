//! The table of all nodes: the same on every node, in as many columns as the terminal has room for.

use std::net::IpAddr;

use hive_status::names::{NodeDirectory, NodeNames};
use hive_status::{
    Reachability, RedisStatus, ReportedCopyState, ReportedRedisRole, ReportedRole, Status,
};

use super::StyledLine;
use crate::cli::columns::{Column, TableLayout, number_column, text_column};
use crate::cli::text::{TextStyle, format_bytes};

/// Columns before the first cell, for the mark of the leader.
const LEADER_MARK_WIDTH: usize = 2;

/// A node in the table.
struct NodeRow {
    ip: IpAddr,
    cells: Vec<String>,
    versions: String,
    is_leader: bool,
}

const NODE_COLUMNS: [Column; 8] = [
    text_column("NODE", 4, 0),
    text_column("ADDRESS", 7, 1),
    text_column("MACHINE", 7, 2),
    text_column("ROLE", 9, 0),
    number_column("EPOCH", 5, 0),
    text_column("REDIS", 7, 0),
    text_column("COPY", 8, 0),
    number_column("LAG", 9, 0),
];

/// The table, for a terminal of this width.
pub(super) fn node_table_lines(status: &Status, width: usize) -> Vec<StyledLine> {
    let rows = node_rows(status);
    let cells: Vec<&Vec<String>> = rows.iter().map(|row| &row.cells).collect();
    let max_width = width.saturating_sub(LEADER_MARK_WIDTH);
    let mut layout = TableLayout::new(&NODE_COLUMNS, &cells, max_width);
    // Long names get a line of their own.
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

/// All nodes, sorted by address, so that the table does not depend on the node that answered.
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
    let peers = status.peers.iter().map(|peer| {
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
    let mut rows: Vec<NodeRow> = std::iter::once(own).chain(peers).collect();
    rows.sort_by(|a, b| (a.ip, &a.cells).cmp(&(b.ip, &b.cells)));
    rows
}

/// What is known of a node; the same fields for the local node and its peers.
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
        // Without a name the address stands in its place.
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
        NodeRow { ip, cells, versions, is_leader: status.leader == Some(ip) }
    }
}

/// Role, copy and lag of a Redis.
fn redis_cells(redis: &RedisStatus) -> (&'static str, String, String) {
    if !redis.up {
        return ("down", "-".to_owned(), "-".to_owned());
    }
    let role = redis.role.map_or("unknown", ReportedRedisRole::as_str);
    let copy = match redis.state {
        _ if redis.current => "in sync",
        _ if redis.imports => "importing",
        Some(ReportedCopyState::Complete) if !redis.link_up => "no link",
        Some(ReportedCopyState::Complete) => "behind",
        Some(ReportedCopyState::Coming) => "syncing",
        Some(ReportedCopyState::Blank) => "empty",
        None => "unknown",
    };
    let lag = match redis.lag_bytes {
        _ if redis.role == Some(ReportedRedisRole::Master) || !redis.complete => "-".to_owned(),
        Some(lag) => format_bytes(lag),
        None => "unknown".to_owned(),
    };
    (role, copy.to_owned(), lag)
}

/// Whether nodes or Redis servers of several versions run.
fn has_mixed_versions(status: &Status) -> bool {
    let mut peers = status.peers.iter().filter(|peer| peer.role.is_some());
    let sidecars_differ = peers.any(|peer| peer.version.as_ref() != Some(&status.version));
    let mut versions = status.servers().filter_map(|redis| redis.version.as_ref());
    let first = versions.next();
    sidecars_differ || versions.any(|version| Some(version) != first)
}
