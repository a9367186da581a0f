//! `INFO`

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use hive_resp::ReplyWriter;

use crate::session::SentinelSession;
use crate::{COMPATIBLE_VERSION, SentinelShared, fields};

/// Names and values.
type InfoLines = Vec<(&'static str, String)>;

/// `INFO [section...]`. Unknown sections are ignored, as in Redis.
pub(super) fn handle_info(
    session: &mut SentinelSession,
    args: &[Vec<u8>],
    reply: &mut ReplyWriter<'_>,
) {
    let is_requested = |section: &str| {
        let all = ["all", "default", "everything", section];
        let selects =
            |arg: &Vec<u8>| all.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes()));
        args.is_empty() || args.iter().any(selects)
    };
    let mut text = String::new();
    for (name, lines) in info_sections(session).iter().filter(|(name, _)| is_requested(name)) {
        let separator = if text.is_empty() { "" } else { "\r\n" };
        // Writing to a String cannot fail.
        let _ = write!(text, "{separator}# {name}\r\n");
        lines.iter().for_each(|(name, value)| {
            let _ = write!(text, "{name}:{value}\r\n");
        });
    }
    reply.verbatim(&text);
}

fn info_sections(session: &SentinelSession) -> [(&'static str, InfoLines); 4] {
    let shared = &session.shared;
    [
        ("Server", server_section(shared)),
        ("Clients", clients_section(shared)),
        ("Stats", stats_section(shared)),
        ("Sentinel", sentinel_section(session)),
    ]
}

fn server_section(shared: &SentinelShared) -> InfoLines {
    let uptime = shared.started_at.elapsed().as_secs();
    vec![
        ("redis_version", COMPATIBLE_VERSION.to_owned()),
        ("redis_mode", "sentinel".to_owned()),
        ("redis_hive_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
        ("run_id", shared.settings.run_id.clone()),
        ("tcp_port", shared.port.to_string()),
        ("uptime_in_seconds", uptime.to_string()),
        ("uptime_in_days", (uptime / 86_400).to_string()),
    ]
}

fn clients_section(shared: &SentinelShared) -> InfoLines {
    vec![
        ("connected_clients", shared.counters.clients.load(Ordering::Relaxed).to_string()),
        ("maxclients", shared.settings.limits.max_connections.to_string()),
        ("blocked_clients", "0".to_owned()),
    ]
}

fn stats_section(shared: &SentinelShared) -> InfoLines {
    let counters = &shared.counters;
    vec![
        ("total_connections_received", counters.connections.load(Ordering::Relaxed).to_string()),
        ("total_commands_processed", counters.commands.load(Ordering::Relaxed).to_string()),
        ("rejected_connections", counters.rejected.load(Ordering::Relaxed).to_string()),
    ]
}

fn sentinel_section(session: &SentinelSession) -> InfoLines {
    let topology = session.topology();
    let mut lines = vec![
        ("sentinel_masters", u8::from(topology.master.is_some()).to_string()),
        ("sentinel_tilt", "0".to_owned()),
        ("sentinel_tilt_since_seconds", "-1".to_owned()),
        ("sentinel_running_scripts", "0".to_owned()),
        ("sentinel_scripts_queue_length", "0".to_owned()),
        ("sentinel_simulate_failure_flags", "0".to_owned()),
    ];
    if let Some(master) = &topology.master {
        let status = if fields::master_flags(master) == "master" { "ok" } else { "odown" };
        let name = &session.shared.settings.name;
        let (address, slaves) = (master.instance.addr, topology.replicas.len());
        let sentinels = topology.sentinels.len() + 1;
        lines.push((
            "master0",
            format!(
                "name={name},status={status},address={address},slaves={slaves},sentinels={sentinels}"
            ),
        ));
    }
    lines
}
