//! The table of all nodes: the same on every node, in as many columns as the terminal has room for.

use std::net::IpAddr;

use hive_status::names::{Directory, Names};
use hive_status::{CopyState, Reach, RedisRole, RedisStatus, Role, Status};

use super::Line;
use crate::cli::columns::{Column, Layout, column, numbers};
use crate::cli::text::{Style, bytes};

/// Columns before the first cell, for the mark of the leader.
const MARK: usize = 2;

/// A node in the table.
struct Row {
    ip: IpAddr,
    cells: Vec<String>,
    versions: String,
    leads: bool,
}

const COLUMNS: [Column; 8] = [
    column("NODE", 4, 0),
    column("ADDRESS", 7, 1),
    column("MACHINE", 7, 2),
    column("ROLE", 9, 0),
    numbers("EPOCH", 5, 0),
    column("REDIS", 7, 0),
    column("COPY", 8, 0),
    numbers("LAG", 9, 0),
];

/// The table, for a terminal of this width.
pub(super) fn lines(status: &Status, width: usize) -> Vec<Line> {
    let rows = rows(status);
    let cells: Vec<&Vec<String>> = rows.iter().map(|row| &row.cells).collect();
    let room = width.saturating_sub(MARK);
    let mut layout = Layout::new(&COLUMNS, &cells, room);
    // Long names get a line of their own.
    let first = layout.shorten_first(room);
    let mut page = vec![(Style::Faint, format!("  {}", layout.head()))];
    for row in &rows {
        let style = if row.leads { Style::Good } else { Style::Plain };
        let mark = if row.leads { '*' } else { ' ' };
        match row.cells.split_first() {
            Some((name, rest)) if name.chars().count() > first => {
                page.push((style, format!("{mark} {name}")));
                let rest = [&[String::new()], rest].concat();
                page.push((style, format!("  {}", layout.line(&rest))));
            }
            _ => page.push((style, format!("{mark} {}", layout.line(&row.cells)))),
        }
        if mixed(status) {
            page.push((Style::Faint, format!("    {}", row.versions)));
        }
    }
    page
}

/// All nodes, sorted by address, so that the table does not depend on the node that answered.
fn rows(status: &Status) -> Vec<Row> {
    let directory = status.directory();
    // Ports are only shown if they differ.
    let ports: Vec<u16> = status.peers.iter().map(|peer| peer.addr.port()).collect();
    let same_port = ports.iter().all(|port| Some(port) == ports.first());
    let own = Seen {
        names: &status.names,
        role: Some(status.role),
        epoch: Some(status.epoch),
        version: Some(&status.version),
        redis: (status.role != Role::Witness).then_some(&status.redis),
        reach: Reach::Reachable,
    };
    let peers = status.peers.iter().map(|peer| {
        let seen = Seen {
            names: &peer.names,
            role: peer.role,
            epoch: peer.epoch,
            version: peer.version.as_deref(),
            redis: peer.redis.as_ref(),
            reach: peer.reach(),
        };
        let address = if same_port { peer.addr.ip().to_string() } else { peer.addr.to_string() };
        seen.row(peer.addr.ip(), address, status, &directory)
    });
    let own = own.row(status.node, status.node.to_string(), status, &directory);
    let mut rows: Vec<Row> = std::iter::once(own).chain(peers).collect();
    rows.sort_by(|one, other| (one.ip, &one.cells).cmp(&(other.ip, &other.cells)));
    rows
}

/// What is known of a node; the same fields for the local node and its peers.
struct Seen<'a> {
    names: &'a Names,
    role: Option<Role>,
    epoch: Option<u64>,
    version: Option<&'a str>,
    redis: Option<&'a RedisStatus>,
    reach: Reach,
}

impl Seen<'_> {
    fn row(&self, ip: IpAddr, address: String, status: &Status, names: &Directory<'_>) -> Row {
        let unknown = || "-".to_owned();
        let (redis, copy, lag) = match self.redis {
            _ if self.reach != Reach::Reachable => ("-", unknown(), unknown()),
            None => {
                let redis = match self.role {
                    Some(Role::Witness) => "none",
                    Some(_) => "down",
                    None => "-",
                };
                (redis, unknown(), unknown())
            }
            Some(redis) => shown(redis),
        };
        let of = |version: Option<&str>| version.unwrap_or("unknown").to_owned();
        let server = self.redis.map(|redis| format!(", Redis {}", of(redis.version.as_deref())));
        let role = match self.reach {
            Reach::Reachable => self.role.map_or("unknown", Role::word),
            away => away.word(),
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
        let versions = format!("redis-hive {}{}", of(self.version), server.unwrap_or_default());
        Row { ip, cells, versions, leads: status.leader == Some(ip) }
    }
}

/// Role, copy and lag of a Redis.
fn shown(redis: &RedisStatus) -> (&'static str, String, String) {
    if !redis.up {
        return ("down", "-".to_owned(), "-".to_owned());
    }
    let role = redis.role.map_or("unknown", RedisRole::word);
    let copy = match redis.state {
        _ if redis.current => "in sync",
        _ if redis.imports => "importing",
        Some(CopyState::Complete) if !redis.link_up => "no link",
        Some(CopyState::Complete) => "behind",
        Some(CopyState::Coming) => "syncing",
        Some(CopyState::Blank) => "empty",
        None => "unknown",
    };
    let lag = match redis.lag_bytes {
        _ if redis.role == Some(RedisRole::Master) || !redis.complete => "-".to_owned(),
        Some(lag) => bytes(lag),
        None => "unknown".to_owned(),
    };
    (role, copy.to_owned(), lag)
}

/// Whether nodes or Redis servers of several versions run.
fn mixed(status: &Status) -> bool {
    let mut peers = status.peers.iter().filter(|peer| peer.role.is_some());
    let hives = peers.any(|peer| peer.version.as_ref() != Some(&status.version));
    let mut versions = status.servers().filter_map(|redis| redis.version.as_ref());
    let first = versions.next();
    hives || versions.any(|version| Some(version) != first)
}
