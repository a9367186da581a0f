//! `redis-hive check`: examines everything that `run` depends on, and says how to correct it.

mod finding;
mod redis;
mod secret;
mod tls;

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use finding::{Finding, FindingLevel};
use hive_config::{Checked, Config, choose_advertised_ip};
use hive_discovery::{DnsSearch, LookupOutcome, ResolvConf, ServiceState};
use hive_status::{Status, format_timestamp};

use super::EXIT_FAILED;
use super::fetch::{self, CommandError};
use super::text::use_colours;
use crate::node;

/// 2024-01-01: a clock before this was never set.
const MIN_CLOCK_MS: u64 = 1_704_067_200_000;
/// 2100-01-01.
const MAX_CLOCK_MS: u64 = 4_102_444_800_000;

/// Checks everything and prints the findings. Fails if one of them has to be fixed.
pub(super) async fn run(checked: Checked, json: bool) -> Result<(), CommandError> {
    let findings = run_checks(checked).await;
    let text = match json {
        true => finding::findings_to_json(&findings),
        false => finding::findings_to_text(&findings, use_colours(&std::io::stdout())),
    };
    // If the pipe is closed, nothing can be written; the exit code remains.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    let has_errors = findings.iter().any(|finding| finding.level == FindingLevel::Bad);
    // The text says what is wrong.
    if has_errors { Err((EXIT_FAILED, String::new())) } else { Ok(()) }
}

async fn run_checks(checked: Checked) -> Vec<Finding> {
    let Checked { config, warnings } = checked;
    let mut findings = vec![Finding::ok("config", "the settings are valid")];
    findings.extend(warnings.into_iter().map(|warning| {
        Finding::warn(
            "config.warning",
            warning,
            "it may not be what you meant",
            "see the flag's --help",
        )
    }));
    findings.push(check_clock(SystemTime::now()));
    let (dns_findings, listed) = check_dns(&config).await;
    findings.extend(dns_findings);
    findings.push(check_address(&config, &listed));
    findings.extend(check_quorum(&config, &listed));
    findings.extend(secret::check_secret(&config));
    if config.witness {
        findings.push(Finding::ok("redis.none", "none: a witness"));
    } else {
        findings.extend(redis::check_redis(&config, advertised_address(&config, &listed)).await);
    }
    findings.extend(check_ports(&config).await);

    findings
}

/// Only a clock that was never set is wrong here: hives compare their clocks to break ties only.
fn check_clock(now: SystemTime) -> Finding {
    let ms = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis();
    let ms = u64::try_from(ms).unwrap_or(u64::MAX);
    let observed = format!("the clock says {}", format_timestamp(ms));
    if (MIN_CLOCK_MS..MAX_CLOCK_MS).contains(&ms) {
        return Finding::ok("clock", observed);
    }
    Finding::warn(
        "clock.unset",
        format!("{observed}, which cannot be"),
        "between equal copies the hive that lost its leader first wins, by the clock; log lines \
         cannot be put in order",
        "set the node's clock (NTP)",
    )
}

/// Resolves the services. Also returns all addresses that they list.
async fn check_dns(config: &Config) -> (Vec<Finding>, Vec<IpAddr>) {
    let mut listed: Vec<IpAddr> = config.peers.iter().map(|peer| peer.ip).collect();
    if config.services.is_empty() {
        let observed = format!("not needed: {} fixed peers", listed.len());
        return (vec![Finding::ok("dns", observed)], listed);
    }
    let settings = node::discovery_settings(config, DnsSearch::system(), config.advertise);
    let states = hive_discovery::resolve_once(&settings).await;
    let mut findings = Vec::new();
    if settings.nameservers.is_empty() {
        let has_addresses = |state: &ServiceState| !state.addresses.is_empty();
        findings.extend(check_resolv_conf(&ResolvConf::system(), states.iter().any(has_addresses)));
    }
    for state in states {
        let service = &state.service;
        let name = hive_discovery::absolute_name(service, &settings.search);
        let name = state.resolved_name.as_ref().unwrap_or(&name);
        let addresses: Vec<String> = state.addresses.iter().map(IpAddr::to_string).collect();
        let addresses = addresses.join(", ");
        listed.extend(&state.addresses);
        let count = state.addresses.len();
        findings.push(match state.outcome {
            Some(LookupOutcome::Complete) => match state.family_failure {
                None => Finding::ok("dns", format!("{name} lists {count} addresses: {addresses}")),
                Some(reason) => Finding::warn(
                    "dns.partly",
                    format!(
                        "{name} lists {count} addresses ({addresses}); to one of A and AAAA: {}",
                        reason.describe()
                    ),
                    "redis-hive needs only one of them, but other programs in this pod may wait seconds for \
                     every name",
                    "let the DNS server answer both, if only with nothing; or set `options no-aaaa` in \
                     resolv.conf",
                ),
            },
            Some(LookupOutcome::Partial(reason)) => Finding::warn(
                "dns.partly",
                format!("{name} lists {count} addresses, but {}", reason.describe()),
                "an empty node waits before it starts the hive, and known addresses stay in use",
                "give a Service that lists the pods of this hive only",
            ),
            Some(LookupOutcome::Failed(reason)) => Finding::bad(
                "dns.failed",
                format!("--service {service} ({name}): {}", reason.describe()),
                "peers are found by this name only",
                "check the name and the namespace; the Service must be headless (clusterIP: None), \
                 have publishNotReadyAddresses: true and a selector that matches the pods",
            ),
            None => continue,
        });
    }
    (findings, listed)
}

/// What is odd in `resolv.conf`, and whether it names a server; one on this machine may answer all the
/// same.
fn check_resolv_conf(conf: &ResolvConf, has_answers: bool) -> Vec<Finding> {
    let skipped = conf.warnings.iter().map(|warning| {
        Finding::warn(
            "dns.skipped",
            warning.clone(),
            "this part of the file is skipped",
            "correct it, or the dnsConfig of the pod",
        )
    });
    let no_server = (conf.no_server && !has_answers).then(|| {
        Finding::bad(
            "dns.resolver",
            "/etc/resolv.conf names no DNS server, and none on this machine (127.0.0.1) knows the name",
            "without DNS no peer is found, and an empty node never becomes the master",
            "give the container an /etc/resolv.conf, or use --peer",
        )
    });
    skipped.chain(no_server).collect()
}

fn advertised_address(config: &Config, listed: &[IpAddr]) -> Option<IpAddr> {
    config.advertise.or_else(|| choose_advertised_ip(listed))
}

/// Checks the address at which other nodes would reach this one.
fn check_address(config: &Config, listed: &[IpAddr]) -> Finding {
    let Some(ip) = advertised_address(config, listed) else {
        return Finding::bad(
            "address.none",
            "this machine has no address to advertise",
            "peers connect to this address, and it decides between equal nodes",
            "give --advertise IP, or set POD_IP from the downward API",
        );
    };
    let has_remote_peers = listed.iter().any(|other| !other.is_loopback());
    if ip.is_loopback() && has_remote_peers {
        return Finding::bad(
            "address.loopback",
            format!("{ip} would be advertised"),
            "other machines cannot connect to a loopback address",
            "give --advertise IP, or set POD_IP from the downward API",
        );
    }
    Finding::ok("address", format!("peers would know this node as {ip}"))
}

/// Checks that `--quorum` is more than half of the listed nodes, and not more than all of them. Only
/// running nodes count in the end, and more may be added.
fn check_quorum(config: &Config, listed: &[IpAddr]) -> Option<Finding> {
    let quorum = config.quorum;
    if quorum == 1 {
        return None;
    }
    let members = config.members.len();
    if members > 0 {
        let observed = format!("--quorum {quorum} of {members} --members");
        let tolerated = members.saturating_sub(quorum as usize);
        return Some(Finding::ok("quorum", format!("{observed}: {tolerated} of them may be lost")));
    }
    let own_ip = advertised_address(config, listed);
    let nodes: BTreeSet<IpAddr> = listed.iter().copied().chain(own_ip).collect();
    // Two nodes on one machine have one address and two ports.
    let static_peers: BTreeSet<_> = config.peers.iter().map(|peer| (peer.ip, peer.port)).collect();
    let nodes = nodes.len().max(static_peers.len());
    let half = nodes / 2;
    let observed = format!("--quorum {quorum}, and {nodes} nodes are listed with this one");
    if quorum as usize <= half {
        return Some(Finding::bad(
            "quorum.half",
            observed,
            "both sides of a partition could reach this number, so no node would lead",
            format!("give --quorum {}, more than half of all nodes", half + 1),
        ));
    }
    if quorum as usize > nodes {
        return Some(Finding::warn(
            "quorum.unreachable",
            observed,
            "no node leads until this many nodes run",
            format!("start more nodes, or give --quorum {}", half + 1),
        ));
    }
    Some(Finding::ok(
        "quorum",
        format!("{observed}: {} of them may be lost", nodes - quorum as usize),
    ))
}

/// Whether the listeners could be opened.
async fn check_ports(config: &Config) -> Vec<Finding> {
    let in_use: Vec<(&str, u16, std::io::Error)> = config
        .ports()
        .into_iter()
        .filter_map(|(flag, port)| {
            Some((flag, port, hive_net::open_listener(config.bind, port, 1).err()?))
        })
        .collect();
    if in_use.is_empty() {
        return vec![Finding::ok("ports", "all ports are free")];
    }
    if let Some(status) = local_node_status(config).await {
        let observed =
            format!("a node runs here already ({}, {})", status.name, status.role.as_str());
        return vec![Finding::ok("ports", observed)];
    }
    let to_finding = |(flag, port, error): (&str, u16, std::io::Error)| {
        Finding::bad(
            "ports.taken",
            format!("{flag} {port} on {}: {error}", config.bind),
            "the node could not start",
            format!("stop what listens there, or give another {flag} or --bind"),
        )
    };
    in_use.into_iter().map(to_finding).collect()
}

/// The status of a node that has this HTTP port already.
async fn local_node_status(config: &Config) -> Option<Status> {
    let ip = if config.bind.is_unspecified() { IpAddr::from([127, 0, 0, 1]) } else { config.bind };
    let addr = SocketAddr::new(ip, config.http_port).to_string();
    fetch::fetch_status(&addr).await
}

#[cfg(test)]
mod tests {
    use hive_election::Member;

    use super::*;

    #[test]
    fn a_quorum_must_be_more_than_half_and_reachable() {
        let config_for = |n: u32| {
            let line = format!(
                "redis-hive check --peer=10.0.0.2,10.0.0.3 --advertise=10.0.0.1 --quorum={n}"
            );
            let (cli, outside) = crate::cli::args::parse(line.split(' ')).expect("a command line");
            let crate::cli::args::Command::Check(args) = cli.command else { unreachable!() };
            Config::from_flags(&args.flags, &outside).expect("settings").config
        };
        let level_for = |n, listed: &[&str]| {
            let listed: Vec<IpAddr> = listed.iter().map(|ip| ip.parse().expect("an IP")).collect();
            check_quorum(&config_for(n), &listed).map(|finding| finding.level)
        };
        let two = ["10.0.0.2", "10.0.0.3"];
        assert_eq!(level_for(1, &two), None);
        assert_eq!(level_for(2, &two), Some(FindingLevel::Good));
        assert_eq!(level_for(3, &two), Some(FindingLevel::Good));
        assert_eq!(level_for(4, &two), Some(FindingLevel::Odd));
        let four = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
        assert_eq!(level_for(2, &four), Some(FindingLevel::Bad));
        let members = ["a", "b", "c"].map(|name| Member { name: name.to_owned(), witness: false });
        let config = Config { members: members.into(), ..config_for(2) };
        let finding = check_quorum(&config, &four.map(|ip| ip.parse().expect("an IP")));
        assert_eq!(finding.map(|finding| finding.level), Some(FindingLevel::Good), "names count");
    }

    #[test]
    fn a_clock_that_was_never_set_is_reported() {
        assert_eq!(check_clock(UNIX_EPOCH).level, FindingLevel::Odd);
        let valid_time = UNIX_EPOCH + Duration::from_millis(MIN_CLOCK_MS);
        assert_eq!(check_clock(valid_time).level, FindingLevel::Good);
    }
}
