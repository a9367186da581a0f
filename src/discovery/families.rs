//! Leaves out IPv6 addresses that lead nowhere, as glibc does with `AI_ADDRCONFIG`.
//!
//! Resolvers with DNS64 invent an IPv6 address for every IPv4 address. Each would count as a node that never answers.

use std::net::{IpAddr, Ipv6Addr};

/// The IPv6 addresses of this machine, one a line.
const IF_INET6_PATH: &str = "/proc/net/if_inet6";

/// Tells whether nodes with this `--bind` reach each other by IPv6: see [`crate::DiscoverySettings::uses_ipv6`].
pub fn ipv6_check_for(bind: IpAddr) -> fn() -> bool {
    if bind.is_ipv4() { || false } else { has_ipv6 }
}

/// Whether this machine has an IPv6 address that others can reach.
pub fn has_ipv6() -> bool {
    std::fs::read_to_string(IF_INET6_PATH).is_ok_and(|text| text.lines().any(is_routable_entry))
}

/// Whether a line of [`IF_INET6_PATH`] has such an address: it begins with 32 hexadecimal digits.
fn is_routable_entry(line: &str) -> bool {
    let digits = line.split_whitespace().next().unwrap_or_default();
    let ip = u128::from_str_radix(digits, 16).map(Ipv6Addr::from);
    ip.is_ok_and(|ip| !ip.is_loopback() && !ip.is_unicast_link_local())
}

/// The addresses of a name that can lead to a node. `ipv6`: whether IPv6 works here. A name that has only IPv6 addresses
/// keeps them.
pub(super) fn usable_addresses(all: Vec<IpAddr>, uses_ipv6: fn() -> bool) -> Vec<IpAddr> {
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = all.iter().copied().partition(IpAddr::is_ipv4);
    if v4.is_empty() || v6.is_empty() || uses_ipv6() { all } else { v4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_for_others_count() {
        for (line, expected) in [
            ("fd000000000000000000000000000002 04 40 00 82     eth0", true),
            ("00000000000000000000000000000001 01 80 10 80       lo", false),
            ("fe8000000000000000fc00fffe000001 04 40 20 80     eth0", false),
            ("", false),
            ("what", false),
        ] {
            assert_eq!(is_routable_entry(line), expected, "{line}");
        }
    }

    #[test]
    fn a_family_that_does_not_work_is_left_out_if_there_is_another() {
        let ips =
            |all: &[&str]| all.iter().map(|ip| ip.parse().expect("an IP")).collect::<Vec<_>>();
        let both = ips(&["10.0.0.1", "64:ff9b::a00:1"]);
        assert_eq!(usable_addresses(both.clone(), || false), ips(&["10.0.0.1"]));
        assert_eq!(usable_addresses(both.clone(), || true), both);
        assert_eq!(usable_addresses(ips(&["fd00::1"]), || false), ips(&["fd00::1"]));
    }
}
