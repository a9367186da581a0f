//! Chooses the address of this node if `--advertise` and `POD_IP` are not set.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use hive_net::is_local_ip;

/// The IPv4 routes of this machine, as the kernel prints them.
const FIB_TRIE_PATH: &str = "/proc/net/fib_trie";

/// Returns the address in `listed` that belongs to this machine, otherwise the source address of
/// the default route; `None` if there is neither.
///
/// `listed` has the addresses from DNS and from `--peer`. If several of them are local (dual stack,
/// or several nodes on one machine), the list cannot decide and is ignored. Nothing is sent, and
/// the call takes microseconds.
pub fn choose_advertised_ip(listed: &[IpAddr]) -> Option<IpAddr> {
    let mut local: Vec<IpAddr> =
        listed.iter().map(IpAddr::to_canonical).filter(|ip| is_local_ip(*ip)).collect();
    local.sort_unstable();
    local.dedup();
    match local.as_slice() {
        [only] => Some(*only),
        _ => default_route_address(),
    }
}

/// The source address that the kernel would use for other networks, IPv4 first.
///
/// Connecting a UDP socket only selects a route, and sends no packet. The targets are addresses
/// reserved for documentation.
pub fn default_route_address() -> Option<IpAddr> {
    let targets: [(IpAddr, IpAddr); 2] = [
        (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into()),
        (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()),
    ];
    targets.into_iter().find_map(|(source, target)| {
        let socket = UdpSocket::bind(SocketAddr::new(source, 0)).ok()?;
        socket.connect(SocketAddr::new(target, 9)).ok()?;
        let ip = socket.local_addr().ok()?.ip();
        (!ip.is_unspecified()).then_some(ip)
    })
}

/// Whether this machine has several IPv4 addresses besides loopback. With only one, the node need
/// not wait for DNS to choose its address.
pub fn has_several_addresses() -> bool {
    std::fs::read_to_string(FIB_TRIE_PATH)
        .is_ok_and(|routes| parse_local_addresses(&routes).len() > 1)
}

/// Finds the addresses of this machine, except loopback, in the text of [`FIB_TRIE_PATH`].
fn parse_local_addresses(routes: &str) -> BTreeSet<Ipv4Addr> {
    let mut addresses = BTreeSet::new();
    let mut prefix: Option<Ipv4Addr> = None;
    for line in routes.lines().map(str::trim) {
        match line.strip_prefix("|-- ") {
            Some(address) => prefix = address.parse().ok(),
            None if line == "/32 host LOCAL" => addresses.extend(prefix),
            None => {}
        }
    }
    addresses.retain(|ip| !ip.is_loopback());
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect(text)
    }

    #[test]
    fn the_one_local_address_in_the_answer_is_ours() {
        let listed = [ip("192.0.2.7"), ip("127.0.0.5"), ip("192.0.2.8")];
        assert_eq!(choose_advertised_ip(&listed), Some(ip("127.0.0.5")));
    }

    #[test]
    fn addresses_are_found_among_the_routes() {
        let routes = "Local:
  +-- 0.0.0.0/0 3 0 5
     +-- 10.0.1.0/24 2 0 2
        |-- 10.0.1.0
           /24 link UNICAST
        |-- 10.0.1.3
           /32 host LOCAL
        |-- 10.0.1.255
           /32 link BROADCAST
     |-- 127.0.0.1
        /32 host LOCAL
     |-- 172.18.0.3
        /32 host LOCAL
";
        let [overlay, gateway] = [Ipv4Addr::new(10, 0, 1, 3), Ipv4Addr::new(172, 18, 0, 3)];
        assert_eq!(parse_local_addresses(&routes.repeat(2)), BTreeSet::from([overlay, gateway]));
        let real = std::fs::read_to_string(FIB_TRIE_PATH).expect("the kernel lists its routes");
        assert!(
            parse_local_addresses(&real).into_iter().all(|ip| is_local_ip(ip.into())),
            "{real}"
        );
    }

    #[test]
    fn two_local_addresses_decide_nothing() {
        assert_eq!(
            choose_advertised_ip(&[ip("127.0.0.5"), ip("127.0.0.6")]),
            default_route_address()
        );
        assert_eq!(choose_advertised_ip(&[]), default_route_address());
    }
}
