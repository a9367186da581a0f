//! A healthy hive in four lines; a standby site has one more.

use std::net::IpAddr;

use hive_status::{RedisStatus, ReportedRedisRole, Status};

use super::{StyledLine, table};
use crate::cli::explain::master_since;
use crate::cli::text::{TextStyle, format_bytes};

/// Column of the values.
const BRIEF_INDENT: usize = 10;

/// Health, master, replicas, clients, and the first site of a standby site.
pub(super) fn brief_lines(status: &Status, width: usize) -> Vec<StyledLine> {
    let labelled_line = |name: &str, parts: &[String]| {
        let mut text = format!("{name:BRIEF_INDENT$}");
        for (index, part) in parts.iter().enumerate() {
            // The first part is the answer; the others are left out of a narrow terminal.
            if index > 0 && text.chars().count() + part.chars().count() > width {
                break;
            }
            text += part;
        }
        (TextStyle::Plain, text)
    };
    let mut lines = vec![
        (TextStyle::Good, table::health_line(status, 0, width)),
        labelled_line("master", &master_summary(status)),
        labelled_line("replicas", &replicas_summary(status)),
        labelled_line("clients", &clients_summary(status)),
    ];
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
        // To the minute.
        let index = since.at.get(..16).unwrap_or_default().replace('T', " ");
        parts.push(format!(", since {index} UTC"));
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
    let mut parts = vec![format!("{in_sync} of {} in sync", replicas.len())];
    if let Some(lag) = replicas.iter().filter_map(|redis| redis.lag_bytes).max() {
        parts.push(format!(", at most {} behind", format_bytes(lag)));
    }
    parts
}

fn clients_summary(status: &Status) -> Vec<String> {
    let proxy = &status.proxy;
    let total = proxy.clients + proxy.read.map_or(0, |read| read.clients);
    let names = status.directory();
    let node_name = names.name(status.node).map_or(status.node.to_string(), str::to_owned);
    vec![format!("{total} at {node_name}"), "; all nodes: redis-hive status --all".to_owned()]
}
