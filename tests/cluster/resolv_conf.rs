//! The program finds its peers with `/etc/resolv.conf` as people and other programs write it.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::Command;

use hive_test_support::harness::exe;
use hive_test_support::harness::service::{DnsServer, SERVICE};
use serde_json::Value;

use super::mount::Mount;
use super::namespace::inside;

/// The variable with the file that is mounted at `/etc/resolv.conf`.
const FILE: &str = "HIVE_TEST_RESOLV_CONF";
const SERVER: &str = "nameserver 127.0.0.53";
const SEARCH: &str = "search dev.svc.cluster.local";

/// What `check` reports about DNS.
fn findings() -> Vec<Value> {
    let mut command = Command::new(exe());
    command.args(["check", "--json", "--witness", "--quorum=2", "--service=redis-peers"]);
    let output =
        command.args(["--advertise=127.0.0.1", "--bind=127.0.0.1"]).output().expect("check");
    let all: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
    all.into_iter().filter(|it| it["id"].as_str().is_some_and(|id| id.starts_with("dns"))).collect()
}

#[test]
fn an_odd_line_costs_only_itself() {
    let mount = Mount::new(&[("resolv.conf", "")]);
    let file = mount.path("resolv.conf").display().to_string();
    let prepare = format!("mount --bind \"${FILE}\" /etc/resolv.conf");
    if !inside("resolv_conf::an_odd_line_costs_only_itself", &prepare, &[(FILE, &file)]) {
        return;
    }
    let file = std::env::var(FILE).expect("the mounted file");
    let at = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 53), 53);
    let dns = DnsServer::start_at(at, SERVICE).expect("a DNS server");
    (1..=2).for_each(|host| dns.list(Ipv4Addr::new(127, 0, 0, host)));
    let mut failed = Vec::new();
    // Each text, and the line that `check` names.
    for (text, odd) in [
        (format!("{SERVER}\n{SEARCH}\n"), None),
        (format!("{SERVER}\nsearch a..b dev.svc.cluster.local\n"), Some(2)),
        (format!("nameserver ns.example\n{SERVER}\n{SEARCH}\n"), Some(1)),
        (format!("{SERVER}\n{SEARCH}\noptions ndots:many\n"), Some(3)),
        (format!("nameserver 127.0.0.54\n{SERVER}\n{SEARCH}"), None),
        (format!("{SERVER}\nsearch other.example\ndomain dev.svc.cluster.local.\n"), None),
        (format!("{SERVER}\n{SEARCH}\noptions use-vc no-aaaa trust-ad\nlookup file bind\n"), None),
        (format!("\u{feff}{SERVER} # here\r\n; a comment\r\n\t{SEARCH} \r\n"), None),
    ] {
        std::fs::write(&file, &text).expect("the file");
        let found = findings();
        let says = |id: &str, words: &str| {
            let seen = |it: &Value| it["seen"].as_str().is_some_and(|seen| seen.contains(words));
            found.iter().any(|it| it["id"] == id && seen(it))
        };
        let named = odd.is_none_or(|line| says("dns.skipped", &format!("line {line}:")));
        if !says("dns", "127.0.0.1, 127.0.0.2") || !named {
            failed.push(format!("{text:?}: {found:?}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
