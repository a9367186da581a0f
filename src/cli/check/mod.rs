//! `redis-hive check`: examines everything that `run` depends on, and says how to correct it.

mod finding;
mod redis;
mod secret;
mod tls;

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use finding::{Finding, Level};
use hive_config::{Checked, Config, advertised};
use hive_discovery::{Outcome, ResolvConf, Search, ServiceState};
use hive_status::{Status, timestamp};

use super::EXIT_FAILED;
use super::fetch::{self, Failure};
use super::text::colours;
use crate::node;

/// 2024-01-01: a clock before this was never set.
const CLOCK_MIN_MS: u64 = 1_704_067_200_000;
/// 2100-01-01.
const CLOCK_MAX_MS: u64 = 4_102_444_800_000;

/// Checks everything and prints the findings. Fails if one of them has to be fixed.
pub(super) async fn run(checked: Checked, json: bool) -> Result<(), Failure> {
    let findings = look(checked).await;
    let text = match json {
        true => finding::json(&findings),
        false => finding::text(&findings, colours(&std::io::stdout())),
    };
    // If the pipe is closed, nothing can be written; the exit code remains.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    let bad = findings.iter().any(|finding| finding.level == Level::Bad);
    // The text says what is wrong.
    if bad { Err((EXIT_FAILED, String::new())) } else { Ok(()) }
}

async fn look(checked: Checked) -> Vec<Finding> {
    let Checked { config, warnings } = checked;
    let mut findings = vec![Finding::good("config", "the settings are valid")];
    findings.extend(warnings.into_iter().map(|warning| {
        Finding::odd(
            "config.warning",
            warning,
            "it may not be what you meant",
            "see the flag's --help",
        )
    }));
    findings.push(clock(SystemTime::now()));
    let (found, listed) = dns(&config).await;
    findings.extend(found);
    findings.push(address(&config, &listed));
    findings.extend(quorum(&config, &listed));
    findings.extend(secret::look(&config));
    if config.witness {
        findings.push(Finding::good("redis.none", "none: a witness"));
    } else {
        findings.extend(redis::look(&config, own_address(&config, &listed)).await);
    }
    findings.extend(ports(&config).await);

    findings
}

/// Only a clock that was never set is wrong here: hives compare their clocks to break ties only.
fn clock(now: SystemTime) -> Finding {
    let ms = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis();
    let ms = u64::try_from(ms).unwrap_or(u64::MAX);
    let seen = format!("the clock says {}", timestamp(ms));
    if (CLOCK_MIN_MS..CLOCK_MAX_MS).contains(&ms) {
        return Finding::good("clock", seen);
    }
    Finding::odd(
        "clock.unset",
        format!("{seen}, which cannot be"),
        "between equal copies the hive that lost its leader first wins, by the clock; log lines \
         cannot be put in order",
        "set the node's clock (NTP)",
    )
}

/// Resolves the services. Also returns all addresses that they list.
async fn dns(config: &Config) -> (Vec<Finding>, Vec<IpAddr>) {
    let mut listed: Vec<IpAddr> = config.peers.iter().map(|peer| peer.ip).collect();
    if config.services.is_empty() {
        let seen = format!("not needed: {} fixed peers", listed.len());
        return (vec![Finding::good("dns", seen)], listed);
    }
    let settings = node::discovery_settings(config, Search::system(), config.advertise);
    let states = hive_discovery::resolve_once(&settings).await;
    let mut findings = Vec::new();
    if settings.nameservers.is_empty() {
        let found = |state: &ServiceState| !state.addresses.is_empty();
        findings.extend(resolver(&ResolvConf::system(), states.iter().any(found)));
    }
    for state in states {
        let service = &state.service;
        let name = hive_discovery::absolute_name(service, &settings.search);
        let name = state.name.as_ref().unwrap_or(&name);
        let shown: Vec<String> = state.addresses.iter().map(IpAddr::to_string).collect();
        let shown = shown.join(", ");
        listed.extend(&state.addresses);
        let count = state.addresses.len();
        findings.push(match state.outcome {
            Some(Outcome::Complete) => match state.half {
                None => Finding::good("dns", format!("{name} lists {count} addresses: {shown}")),
                Some(why) => Finding::odd(
                    "dns.partly",
                    format!(
                        "{name} lists {count} addresses ({shown}); to one of A and AAAA: {}",
                        why.describe()
                    ),
                    "redis-hive needs only one of them, but other programs in this pod may wait seconds for \
                     every name",
                    "let the DNS server answer both, if only with nothing; or set `options no-aaaa` in \
                     resolv.conf",
                ),
            },
            Some(Outcome::Partly(why)) => Finding::odd(
                "dns.partly",
                format!("{name} lists {count} addresses, but {}", why.describe()),
                "an empty node waits before it starts the hive, and known addresses stay in use",
                "give a Service that lists the pods of this hive only",
            ),
            Some(Outcome::Failed(why)) => Finding::bad(
                "dns.failed",
                format!("--service {service} ({name}): {}", why.describe()),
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
fn resolver(conf: &ResolvConf, answers: bool) -> Vec<Finding> {
    let skipped = conf.odd.iter().map(|what| {
        Finding::odd(
            "dns.skipped",
            what.clone(),
            "this part of the file is skipped",
            "correct it, or the dnsConfig of the pod",
        )
    });
    let none = (conf.no_server && !answers).then(|| {
        Finding::bad(
            "dns.resolver",
            "/etc/resolv.conf names no DNS server, and none on this machine (127.0.0.1) knows the name",
            "without DNS no peer is found, and an empty node never becomes the master",
            "give the container an /etc/resolv.conf, or use --peer",
        )
    });
    skipped.chain(none).collect()
}

fn own_address(config: &Config, listed: &[IpAddr]) -> Option<IpAddr> {
    config.advertise.or_else(|| advertised(listed))
}

/// Checks the address at which other nodes would reach this one.
fn address(config: &Config, listed: &[IpAddr]) -> Finding {
    let Some(ip) = own_address(config, listed) else {
        return Finding::bad(
            "address.none",
            "this machine has no address to advertise",
            "peers connect to this address, and it decides between equal nodes",
            "give --advertise IP, or set POD_IP from the downward API",
        );
    };
    let others_elsewhere = listed.iter().any(|other| !other.is_loopback());
    if ip.is_loopback() && others_elsewhere {
        return Finding::bad(
            "address.loopback",
            format!("{ip} would be advertised"),
            "other machines cannot connect to a loopback address",
            "give --advertise IP, or set POD_IP from the downward API",
        );
    }
    Finding::good("address", format!("peers would know this node as {ip}"))
}

/// Checks that `--quorum` is more than half of the listed nodes, and not more than all of them. Only
/// running nodes count in the end, and more may be added.
fn quorum(config: &Config, listed: &[IpAddr]) -> Option<Finding> {
    let quorum = config.quorum;
    if quorum == 1 {
        return None;
    }
    let members = config.members.len();
    if members > 0 {
        let seen = format!("--quorum {quorum} of {members} --members");
        let spare = members.saturating_sub(quorum as usize);
        return Some(Finding::good("quorum", format!("{seen}: {spare} of them may be lost")));
    }
    let own = own_address(config, listed);
    let hives: BTreeSet<IpAddr> = listed.iter().copied().chain(own).collect();
    // Two nodes on one machine have one address and two ports.
    let fixed: BTreeSet<_> = config.peers.iter().map(|peer| (peer.ip, peer.port)).collect();
    let hives = hives.len().max(fixed.len());
    let half = hives / 2;
    let seen = format!("--quorum {quorum}, and {hives} nodes are listed with this one");
    if quorum as usize <= half {
        return Some(Finding::bad(
            "quorum.half",
            seen,
            "both sides of a partition could reach this number, so no node would lead",
            format!("give --quorum {}, more than half of all nodes", half + 1),
        ));
    }
    if quorum as usize > hives {
        return Some(Finding::odd(
            "quorum.unreachable",
            seen,
            "no node leads until this many nodes run",
            format!("start more nodes, or give --quorum {}", half + 1),
        ));
    }
    Some(Finding::good(
        "quorum",
        format!("{seen}: {} of them may be lost", hives - quorum as usize),
    ))
}

/// Whether the listeners could be opened.
async fn ports(config: &Config) -> Vec<Finding> {
    let taken: Vec<(&str, u16, std::io::Error)> = config
        .ports()
        .into_iter()
        .filter_map(|(flag, port)| Some((flag, port, hive_net::open(config.bind, port, 1).err()?)))
        .collect();
    if taken.is_empty() {
        return vec![Finding::good("ports", "all ports are free")];
    }
    if let Some(status) = hive_here(config).await {
        let seen = format!("a node runs here already ({}, {})", status.name, status.role.word());
        return vec![Finding::good("ports", seen)];
    }
    let finding = |(flag, port, error): (&str, u16, std::io::Error)| {
        Finding::bad(
            "ports.taken",
            format!("{flag} {port} on {}: {error}", config.bind),
            "the node could not start",
            format!("stop what listens there, or give another {flag} or --bind"),
        )
    };
    taken.into_iter().map(finding).collect()
}

/// The status of a node that has this HTTP port already.
async fn hive_here(config: &Config) -> Option<Status> {
    let ip = if config.bind.is_unspecified() { IpAddr::from([127, 0, 0, 1]) } else { config.bind };
    let addr = SocketAddr::new(ip, config.http_port).to_string();
    fetch::status(&addr).await
}

#[cfg(test)]
mod tests {
    use hive_election::Member;

    use super::*;

    #[test]
    fn a_quorum_must_be_more_than_half_and_reachable() {
        let flags = |n: u32| {
            let line = format!(
                "redis-hive check --peer=10.0.0.2,10.0.0.3 --advertise=10.0.0.1 --quorum={n}"
            );
            let (cli, outside) = crate::cli::args::parse(line.split(' ')).expect("a command line");
            let crate::cli::args::Command::Check(args) = cli.command else { unreachable!() };
            Config::from_flags(&args.flags, &outside).expect("settings").config
        };
        let judge = |n, listed: &[&str]| {
            let listed: Vec<IpAddr> = listed.iter().map(|ip| ip.parse().expect("an IP")).collect();
            quorum(&flags(n), &listed).map(|finding| finding.level)
        };
        let two = ["10.0.0.2", "10.0.0.3"];
        assert_eq!(judge(1, &two), None);
        assert_eq!(judge(2, &two), Some(Level::Good));
        assert_eq!(judge(3, &two), Some(Level::Good));
        assert_eq!(judge(4, &two), Some(Level::Odd));
        let four = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
        assert_eq!(judge(2, &four), Some(Level::Bad));
        let members = ["a", "b", "c"].map(|name| Member { name: name.to_owned(), witness: false });
        let config = Config { members: members.into(), ..flags(2) };
        let found = quorum(&config, &four.map(|ip| ip.parse().expect("an IP")));
        assert_eq!(found.map(|finding| finding.level), Some(Level::Good), "names count");
    }

    #[test]
    fn a_clock_that_was_never_set_is_told() {
        assert_eq!(clock(UNIX_EPOCH).level, Level::Odd);
        let set = UNIX_EPOCH + Duration::from_millis(CLOCK_MIN_MS);
        assert_eq!(clock(set).level, Level::Good);
    }
}
