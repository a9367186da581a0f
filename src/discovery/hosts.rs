//! The file `/etc/hosts`, which counts before DNS, as with glibc.

use std::fs::{metadata, read};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::SystemTime;

use hive_net::is_local_ip;

/// What the file has for one name.
pub(super) struct HostsFile {
    path: PathBuf,
    name: String,
    /// Time and length of the file when it was last read.
    last_metadata: Option<(Option<SystemTime>, u64)>,
    addresses: Vec<IpAddr>,
}

impl HostsFile {
    pub fn new(path: PathBuf, name: &str) -> HostsFile {
        let name = name.trim_end_matches('.').to_owned();
        HostsFile { path, name, last_metadata: None, addresses: Vec::new() }
    }

    /// The addresses of the name; `None`: DNS has to be asked. The file is read again if it has changed.
    pub fn lookup(&mut self, own_ip: Option<IpAddr>) -> Option<Vec<IpAddr>> {
        let current = metadata(&self.path).ok().map(|it| (it.modified().ok(), it.len()));
        if current != self.last_metadata {
            self.last_metadata = current;
            let text = read(&self.path).unwrap_or_default();
            self.addresses = parse_hosts(&String::from_utf8_lossy(&text), &self.name);
            // Container runtimes write the host name with the address of the container there. If the Service has the same
            // name, each node would find only itself, and begin a hive of its own.
            if self.addresses.iter().all(|ip| is_own_address(*ip, own_ip)) {
                self.addresses.clear();
            }
        }
        (!self.addresses.is_empty()).then(|| self.addresses.clone())
    }
}

/// Whether this address belongs to this machine. Nodes at loopback addresses share a machine.
fn is_own_address(ip: IpAddr, own_ip: Option<IpAddr>) -> bool {
    match own_ip {
        Some(own_ip) if own_ip.is_loopback() => ip == own_ip,
        _ => ip.is_loopback() || is_local_ip(ip),
    }
}

/// All addresses of a name. Lines that begin with anything else than an address are ignored.
fn parse_hosts(text: &str, name: &str) -> Vec<IpAddr> {
    let lines = text.lines().filter_map(|line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let ip: IpAddr = fields.next()?.parse().ok()?;
        let has_name = fields.any(|field| field.trim_end_matches('.').eq_ignore_ascii_case(name));
        has_name.then(|| ip.to_canonical())
    });
    let mut found: Vec<IpAddr> = lines.collect();
    found.sort_unstable();
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_addresses_of_all_its_lines() {
        let text = "# 10.0.0.9 peers\n\n10.0.0.2\tpeers.shop Peers # the second\n10.0.0.1 other peers\n\
                    fd00::1 peers\nbroken peers\n10.0.0.3 peers2\n10.0.0.2 peers\n";
        let found: Vec<String> = parse_hosts(text, "peers").iter().map(IpAddr::to_string).collect();
        assert_eq!(found, ["10.0.0.1", "10.0.0.2", "fd00::1"]);
        assert_eq!(parse_hosts(text, "PEERS.shop").len(), 1);
        assert_eq!(parse_hosts(text, "nobody"), [] as [IpAddr; 0]);
    }

    #[test]
    fn a_machine_that_names_only_itself_is_no_list_of_nodes() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an IP");
        let own_ip = Some(ip("192.0.2.1"));
        assert!(is_own_address(ip("127.0.1.1"), own_ip) && is_own_address(ip("127.0.0.1"), None));
        assert!(!is_own_address(ip("192.0.2.7"), own_ip));
        let dev = Some(ip("127.0.0.1"));
        assert!(is_own_address(ip("127.0.0.1"), dev) && !is_own_address(ip("127.0.0.2"), dev));
    }
}
