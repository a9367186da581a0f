//! Parses `/etc/resolv.conf`, and completes short names with its search list.
//!
//! As with glibc, an invalid line is ignored and the rest of the file counts. So the parser is our
//! own: a typo in one line must not leave a node without DNS.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

const RESOLV_CONF_PATH: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// The maximum number of `nameserver` lines that are used. glibc uses only three, but further
/// servers cost nothing, because they are only asked if the earlier ones fail or are slow.
const MAX_NAME_SERVERS: usize = 8;

/// The settings of `/etc/resolv.conf` that discovery uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    /// The DNS servers, in the order in which they are asked.
    pub servers: Vec<SocketAddr>,
    /// Whether the file names no server. `servers` then holds 127.0.0.1, as with glibc.
    pub no_server: bool,
    /// The search list, without final dots.
    pub domains: Vec<String>,
    /// `options ndots:N`
    pub ndots: usize,
    /// `options no-aaaa`: do not ask for IPv6 addresses.
    pub no_aaaa: bool,
    /// `options use-vc`: only use TCP.
    pub tcp: bool,
    /// A sentence for every line, or part of a line, that was ignored.
    pub warnings: Vec<String>,
}

impl ResolvConf {
    /// Reads the file of this machine. If that fails, the DNS server at 127.0.0.1 is used, as with
    /// glibc.
    pub fn system() -> ResolvConf {
        match std::fs::read(RESOLV_CONF_PATH) {
            Ok(bytes) => ResolvConf::parse(&String::from_utf8_lossy(&bytes)),
            Err(error) => {
                let mut conf = ResolvConf::parse("");
                conf.warnings.push(format!("{RESOLV_CONF_PATH}: {error}"));
                conf
            }
        }
    }

    pub fn parse(text: &str) -> ResolvConf {
        let mut conf = ResolvConf {
            servers: Vec::new(),
            no_server: false,
            domains: Vec::new(),
            ndots: 1,
            no_aaaa: false,
            tcp: false,
            warnings: Vec::new(),
        };
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split(['#', ';']).next().unwrap_or_default();
            let mut tokens = line.split_whitespace();
            let warning = match tokens.next() {
                Some("nameserver") => conf.parse_nameserver(tokens.next().unwrap_or_default()),
                // If there are several such lines, the last one counts.
                Some("search") => conf.parse_search(tokens),
                Some("domain") => conf.parse_search(tokens.take(1)),
                Some("options") => conf.parse_options(tokens),
                _ => None,
            };
            conf.warnings.extend(
                warning.map(|message| format!("{RESOLV_CONF_PATH}, line {number}: {message}")),
            );
        }
        if conf.servers.is_empty() {
            conf.no_server = true;
            conf.servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), DNS_PORT));
        }
        conf
    }

    fn parse_nameserver(&mut self, token: &str) -> Option<String> {
        match parse_server_addr(token) {
            Some(_) if self.servers.len() >= MAX_NAME_SERVERS => None,
            Some(server) => {
                self.servers.push(server);
                None
            }
            None => Some(format!(
                "`{}` is not an IP address, so no server is asked there",
                truncate_for_log(token)
            )),
        }
    }

    fn parse_search<'a>(&mut self, tokens: impl Iterator<Item = &'a str>) -> Option<String> {
        let (good, bad): (Vec<&str>, Vec<&str>) = tokens.partition(|token| is_domain(token));
        let normalize = |token: &str| token.trim_end_matches('.').to_ascii_lowercase();
        self.domains =
            good.into_iter().map(normalize).filter(|domain| !domain.is_empty()).collect();
        let bad = bad.first()?;
        Some(format!("`{}` is no domain, so no name is completed with it", truncate_for_log(bad)))
    }

    fn parse_options<'a>(&mut self, tokens: impl Iterator<Item = &'a str>) -> Option<String> {
        let mut warning = None;
        for token in tokens {
            match token.split_once(':') {
                Some(("ndots", number)) => match number.parse() {
                    Ok(ndots) => self.ndots = ndots,
                    Err(_) => {
                        warning = Some(format!("`{}` has no number", truncate_for_log(token)))
                    }
                },
                None if token == "no-aaaa" => self.no_aaaa = true,
                None if token == "use-vc" => self.tcp = true,
                _ => {}
            }
        }
        warning
    }
}

/// Parses the address of a `nameserver` line. A link-local address has its interface after a `%`.
fn parse_server_addr(token: &str) -> Option<SocketAddr> {
    let (ip, interface) = match token.split_once('%') {
        Some((ip, interface)) => (ip, Some(interface)),
        None => (token, None),
    };
    match (ip.parse().ok()?, interface) {
        (IpAddr::V6(ip), Some(interface)) => {
            Some(SocketAddrV6::new(ip, DNS_PORT, 0, interface_index(interface)?).into())
        }
        (_, Some(_)) => None,
        (ip, None) => Some(SocketAddr::new(ip, DNS_PORT)),
    }
}

/// The index of a network interface, which is given by name or already as a number.
fn interface_index(interface: &str) -> Option<u32> {
    if let Ok(number) = interface.parse() {
        return Some(number);
    }
    if interface.is_empty() || interface.contains(['/', '.']) {
        return None;
    }
    let path = format!("/sys/class/net/{interface}/ifindex");
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Whether `token` is a valid search domain. The root (`.`) is valid and completes nothing.
fn is_domain(token: &str) -> bool {
    let labels = token.strip_suffix('.').unwrap_or(token);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label != "--"
            && label.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
    };
    token == "." || (labels.len() <= 253 && labels.split('.').all(is_label))
}

fn truncate_for_log(token: &str) -> String {
    token.chars().take(80).collect()
}

/// The rules that complete a short name: `search` and `ndots` of `resolv.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsSearch {
    /// The domains to try, in this order, without final dots.
    pub domains: Vec<String>,
    /// A name with at least this many dots is first tried as it is.
    pub ndots: usize,
}

impl DnsSearch {
    /// The rules in `/etc/resolv.conf`.
    pub fn system() -> DnsSearch {
        let conf = ResolvConf::system();
        DnsSearch { domains: conf.domains, ndots: conf.ndots }
    }
}

/// The absolute name, with its final dot, that a service most likely means. It is the default name
/// of the hive.
///
/// It depends only on the name and the search list, so that all nodes of a namespace get the same
/// result whatever DNS answers.
pub fn absolute_name(service: &str, search: &DnsSearch) -> String {
    // Released versions read `ndots:0` as 1. With another name, a new node could not join their
    // hive, and would not find its backups.
    let search = DnsSearch { ndots: search.ndots.max(1), ..search.clone() };
    candidate_names(service, &search).swap_remove(0)
}

/// All absolute names that a service may mean, the most likely first; between 1 and 8.
///
/// A Kubernetes name of the form `SERVICE.NAMESPACE.svc.…` is the most likely. The others follow in
/// the order of the search rules.
pub(crate) fn candidate_names(service: &str, search: &DnsSearch) -> Vec<String> {
    let service = service.to_ascii_lowercase();
    if service.ends_with('.') {
        return vec![service];
    }
    let as_given = format!("{service}.");
    let completed = search.domains.iter().map(|domain| format!("{service}.{domain}."));
    let mut all: Vec<String> = completed.take(7).collect();
    if service.matches('.').count() >= search.ndots {
        all.insert(0, as_given);
    } else {
        all.push(as_given);
    }
    // Put Kubernetes names first, the shortest first: a longer one has a search domain appended to
    // a name that was already complete. The sort is stable, so the other names keep their order.
    all.sort_by_key(|name| if is_kubernetes_service(name) { (0, name.len()) } else { (1, 0) });
    let mut unique = Vec::new();
    all.retain(|name| {
        let is_new = !unique.contains(name);
        unique.push(name.clone());
        is_new && name.len() <= 254
    });
    if all.is_empty() { vec![format!("{service}.")] } else { all }
}

/// Whether this looks like the name of a Service in a Kubernetes cluster.
fn is_kubernetes_service(absolute: &str) -> bool {
    let labels: Vec<&str> = absolute.trim_end_matches('.').split('.').collect();
    let svc_labels = labels.iter().filter(|label| **label == "svc").count();
    labels.len() > 3 && labels.get(2) == Some(&"svc") && svc_labels == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(text: &str) -> Vec<String> {
        ResolvConf::parse(text).servers.iter().map(SocketAddr::to_string).collect()
    }

    #[test]
    fn the_file_of_a_pod() {
        let conf = ResolvConf::parse(
            "search shop.svc.cluster.local svc.cluster.local cluster.local\n\
             nameserver 10.96.0.10\noptions ndots:5\n",
        );
        assert_eq!(conf.servers, ["10.96.0.10:53".parse().expect("an address")]);
        assert_eq!(conf.domains, ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"]);
        assert_eq!((conf.ndots, conf.no_aaaa, conf.tcp), (5, false, false));
        assert_eq!(conf.warnings, [""; 0]);
    }

    #[test]
    fn only_the_invalid_line_is_ignored() {
        let long = "x".repeat(64);
        let mut texts = Vec::new();
        for invalid in [
            "search foo..bar lan",
            "search -- lan",
            "search lan .bad",
            &format!("search lan {long}"),
            "search lan büro",
            "search lan a,b",
            "search lan\nnameserver ns.example.org",
            "search lan\nnameserver",
            "search lan\nnameserver 10.0.0.300",
            "search lan\noptions ndots:many",
        ] {
            let conf = ResolvConf::parse(&format!("nameserver 10.0.0.1\n{invalid}\n"));
            assert_eq!(conf.domains, ["lan"], "{invalid}");
            assert_eq!(conf.servers.len(), 1, "{invalid}");
            assert_eq!(conf.warnings.len(), 1, "{invalid}");
            texts.extend(conf.warnings);
        }
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn what_editors_and_other_programs_leave_causes_no_warning() {
        let text = "\u{feff}nameserver 10.0.0.1\r\n; comment\r\n  # \u{fffd}\r\nsortlist 10.0.0.0/8\r\n\
                    \tnameserver\t::1 # here\r\noptions edns0 trust-ad timeout:2 no-aaaa use-vc\r\n\
                    search old.example\r\ndomain New.Example.\r\nlookup file bind\r\n";
        let conf = ResolvConf::parse(text);
        assert_eq!(servers(text), ["10.0.0.1:53", "[::1]:53"]);
        assert_eq!(conf.domains, ["new.example"]);
        assert_eq!((conf.no_aaaa, conf.tcp), (true, true));
        assert_eq!(conf.warnings, [""; 0]);
        assert_eq!(ResolvConf::parse("search .\n").domains, [""; 0]);
    }

    #[test]
    fn a_server_of_one_link_is_asked_on_its_interface() {
        assert_eq!(servers("nameserver fe80::1%7"), ["[fe80::1%7]:53"]);
        assert_eq!(servers("nameserver fe80::1%lo"), ["[fe80::1%1]:53"]);
    }

    #[test]
    fn without_a_server_the_one_on_this_machine_is_asked() {
        let conf = ResolvConf::parse("search lan\n");
        assert!(conf.no_server);
        assert_eq!(conf.servers, ["127.0.0.1:53".parse().expect("an address")]);
    }

    fn cluster() -> DnsSearch {
        let domains = ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"];
        DnsSearch { domains: domains.map(str::to_owned).to_vec(), ndots: 5 }
    }

    #[test]
    fn every_way_to_write_a_service_gives_the_same_name() {
        for spelling in [
            "redis",
            "REDIS",
            "redis.shop",
            "redis.shop.svc",
            "redis.shop.svc.cluster.local",
            "redis.shop.svc.cluster.local.",
        ] {
            let name = absolute_name(spelling, &cluster());
            assert_eq!(name, "redis.shop.svc.cluster.local.", "{spelling}");
        }
    }

    #[test]
    fn outside_a_cluster_the_resolver_s_order_counts() {
        let search = DnsSearch { domains: vec!["example.org".to_owned()], ndots: 1 };
        assert_eq!(candidate_names("redis", &search), ["redis.example.org.", "redis."]);
        assert_eq!(candidate_names("a.b", &search), ["a.b.", "a.b.example.org."]);
        assert_eq!(candidate_names("redis", &DnsSearch::default()), ["redis."]);
        assert_eq!(candidate_names("redis.", &search), ["redis."]);
    }

    /// Docker gives its containers `ndots:0` and the search list of the host.
    #[test]
    fn with_ndots_0_the_name_is_first_tried_as_it_is_and_the_hive_keeps_its_name() {
        let search = DnsSearch { domains: vec!["example.org".to_owned()], ndots: 0 };
        assert_eq!(candidate_names("redis", &search), ["redis.", "redis.example.org."]);
        assert_eq!(absolute_name("redis", &search), "redis.example.org.");
    }
}
