//! The file `/etc/hosts`, which counts before DNS, as with glibc.

use std::fs::{metadata, read};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::SystemTime;

use hive_net::is_local;

/// What the file has for one name.
pub(super) struct Hosts {
    path: PathBuf,
    name: String,
    /// Time and length of the file when it was last read.
    seen: Option<(Option<SystemTime>, u64)>,
    found: Vec<IpAddr>,
}

impl Hosts {
    pub fn new(path: PathBuf, name: &str) -> Hosts {
        let name = name.trim_end_matches('.').to_owned();
        Hosts { path, name, seen: None, found: Vec::new() }
    }

    /// The addresses of the name; `None`: DNS has to be asked. The file is read again if it has changed.
    pub fn find(&mut self, own: Option<IpAddr>) -> Option<Vec<IpAddr>> {
        let now = metadata(&self.path).ok().map(|it| (it.modified().ok(), it.len()));
        if now != self.seen {
            self.seen = now;
            let text = read(&self.path).unwrap_or_default();
            self.found = addresses(&String::from_utf8_lossy(&text), &self.name);
            // Container runtimes write the host name with the address of the container there. If the Service has the same
            // name, each node would find only itself, and begin a hive of its own.
            if self.found.iter().all(|ip| is_ours(*ip, own)) {
                self.found.clear();
            }
        }
        (!self.found.is_empty()).then(|| self.found.clone())
    }
}

/// Whether this address belongs to this machine. Nodes at loopback addresses share a machine.
fn is_ours(ip: IpAddr, own: Option<IpAddr>) -> bool {
    match own {
        Some(own) if own.is_loopback() => ip == own,
        _ => ip.is_loopback() || is_local(ip),
    }
}

/// All addresses of a name. Lines that begin with anything else than an address are ignored.
fn addresses(text: &str, name: &str) -> Vec<IpAddr> {
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let ip: IpAddr = words.next()?.parse().ok()?;
        let named = words.any(|word| word.trim_end_matches('.').eq_ignore_ascii_case(name));
        named.then(|| ip.to_canonical())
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
        let found: Vec<String> = addresses(text, "peers").iter().map(IpAddr::to_string).collect();
        assert_eq!(found, ["10.0.0.1", "10.0.0.2", "fd00::1"]);
        assert_eq!(addresses(text, "PEERS.shop").len(), 1);
        assert_eq!(addresses(text, "nobody"), [] as [IpAddr; 0]);
    }

    #[test]
    fn a_machine_that_names_only_itself_is_no_list_of_nodes() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an IP");
        let own = Some(ip("192.0.2.1"));
        assert!(is_ours(ip("127.0.1.1"), own) && is_ours(ip("127.0.0.1"), None));
        assert!(!is_ours(ip("192.0.2.7"), own));
        let dev = Some(ip("127.0.0.1"));
        assert!(is_ours(ip("127.0.0.1"), dev) && !is_ours(ip("127.0.0.2"), dev));
    }
}
