//! A healthy hive in four lines; a standby site has one more.

use std::net::IpAddr;

use hive_status::{RedisRole, RedisStatus, Status};

use super::{Line, table};
use crate::cli::explain::since;
use crate::cli::text::{Style, bytes};

/// Column of the values.
const INDENT: usize = 10;

/// Health, master, replicas, clients, and the first site of a standby site.
pub(super) fn lines(status: &Status, width: usize) -> Vec<Line> {
    let line = |name: &str, parts: &[String]| {
        let mut text = format!("{name:INDENT$}");
        for (at, part) in parts.iter().enumerate() {
            // The first part is the answer; the others are left out of a narrow terminal.
            if at > 0 && text.chars().count() + part.chars().count() > width {
                break;
            }
            text += part;
        }
        (Style::Plain, text)
    };
    let mut page = vec![
        (Style::Good, table::health(status, 0, width)),
        line("master", &master(status)),
        line("replicas", &replicas(status)),
        line("clients", &clients(status)),
    ];
    page.extend(status.standby.as_ref().map(|site| {
        let lag = site.lag_bytes.map(|lag| format!(", {} behind", bytes(lag)));
        let parts = [format!("has a copy of {}", site.of), lag.unwrap_or_default()];
        line("standby", &parts)
    }));
    page
}

fn master(status: &Status) -> Vec<String> {
    let Some(master) = status.master else { return vec!["none".to_owned()] };
    let names = status.directory();
    let mut parts = match names.name(master.ip()) {
        Some(name) => vec![name.to_owned(), format!(" ({master})")],
        None => vec![master.to_string()],
    };
    let machine = machine(status, master.ip());
    parts.extend((!machine.is_empty()).then(|| format!(" on {machine}")));
    if let Some(since) = since(status.master, &status.transitions) {
        // To the minute.
        let at = since.at.get(..16).unwrap_or_default().replace('T', " ");
        parts.push(format!(", since {at} UTC"));
    }
    parts
}

fn machine(status: &Status, ip: IpAddr) -> &str {
    let mut peers = status.peers.iter().filter(|peer| peer.addr.ip() == ip);
    match peers.next() {
        Some(peer) => &peer.names.machine,
        None if status.node == ip => &status.names.machine,
        None => "",
    }
}

fn replicas(status: &Status) -> Vec<String> {
    let all = status.servers_in_reach().map(|(_, redis)| redis);
    let replica =
        |redis: &&RedisStatus| redis.up && redis.role == Some(RedisRole::Replica) && !redis.imports;
    let replicas: Vec<&RedisStatus> = all.filter(replica).collect();
    let current = replicas.iter().filter(|redis| redis.current).count();
    let mut parts = vec![format!("{current} of {} in sync", replicas.len())];
    if let Some(lag) = replicas.iter().filter_map(|redis| redis.lag_bytes).max() {
        parts.push(format!(", at most {} behind", bytes(lag)));
    }
    parts
}

fn clients(status: &Status) -> Vec<String> {
    let proxy = &status.proxy;
    let all = proxy.clients + proxy.read.map_or(0, |read| read.clients);
    let names = status.directory();
    let here = names.name(status.node).map_or(status.node.to_string(), str::to_owned);
    vec![format!("{all} at {here}"), "; all nodes: redis-hive status --all".to_owned()]
}
