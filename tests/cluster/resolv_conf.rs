//! The program finds its peers with `/etc/resolv.conf` as people and other programs write it.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::Command;

use hive_test_support::dns::{SERVICE, ServiceDns};
use hive_test_support::files::SecretMount;
use hive_test_support::process::exe;
use serde_json::Value;

use super::namespace::enter_namespaces;

/// The variable with the file that is mounted at `/etc/resolv.conf`.
const RESOLV_CONF_VAR: &str = "HIVE_TEST_RESOLV_CONF";
const NAMESERVER_LINE: &str = "nameserver 127.0.0.53";
const SEARCH_LINE: &str = "search dev.svc.cluster.local";

/// What `check` reports about DNS.
fn dns_findings() -> Vec<Value> {
    let mut command = Command::new(exe());
    command.args(["check", "--json", "--witness", "--quorum=2", "--service=redis-peers"]);
    let output =
        command.args(["--advertise=127.0.0.1", "--bind=127.0.0.1"]).output().expect("check");
    let all: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
    all.into_iter().filter(|it| it["id"].as_str().is_some_and(|id| id.starts_with("dns"))).collect()
}

#[test]
fn an_odd_line_costs_only_itself() {
    let mount = SecretMount::new(&[("resolv.conf", "")]);
    let file = mount.path("resolv.conf").display().to_string();
    let prepare = format!("mount --bind \"${RESOLV_CONF_VAR}\" /etc/resolv.conf");
    if !enter_namespaces(&prepare, &[(RESOLV_CONF_VAR, &file)]) {
        return;
    }
    let file = std::env::var(RESOLV_CONF_VAR).expect("the mounted file");
    let at = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 53), 53);
    let dns = ServiceDns::start_at(at, SERVICE).expect("a DNS server");
    (1..=2).for_each(|host| dns.list(Ipv4Addr::new(127, 0, 0, host)));
    let mut failed = Vec::new();
    // Each text, and the line that `check` names.
    for (text, bad_line) in [
        (format!("{NAMESERVER_LINE}\n{SEARCH_LINE}\n"), None),
        (format!("{NAMESERVER_LINE}\nsearch a..b dev.svc.cluster.local\n"), Some(2)),
        (format!("nameserver ns.example\n{NAMESERVER_LINE}\n{SEARCH_LINE}\n"), Some(1)),
        (format!("{NAMESERVER_LINE}\n{SEARCH_LINE}\noptions ndots:many\n"), Some(3)),
        (format!("nameserver 127.0.0.54\n{NAMESERVER_LINE}\n{SEARCH_LINE}"), None),
        (format!("{NAMESERVER_LINE}\nsearch other.example\ndomain dev.svc.cluster.local.\n"), None),
        (
            format!(
                "{NAMESERVER_LINE}\n{SEARCH_LINE}\noptions use-vc no-aaaa trust-ad\nlookup file bind\n"
            ),
            None,
        ),
        (format!("\u{feff}{NAMESERVER_LINE} # here\r\n; a comment\r\n\t{SEARCH_LINE} \r\n"), None),
    ] {
        std::fs::write(&file, &text).expect("the file");
        let found = dns_findings();
        let has_finding = |id: &str, expected: &str| {
            let matches =
                |it: &Value| it["seen"].as_str().is_some_and(|matches| matches.contains(expected));
            found.iter().any(|it| it["id"] == id && matches(it))
        };
        let named =
            bad_line.is_none_or(|line| has_finding("dns.skipped", &format!("line {line}:")));
        if !has_finding("dns", "127.0.0.1, 127.0.0.2") || !named {
            failed.push(format!("{text:?}: {found:?}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
