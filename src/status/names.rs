//! The names of nodes, which people know better than addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// What a node is called. Each name may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    /// `--member-name`
    pub member: String,
    /// `--pod-name`
    pub pod: String,
    /// `--machine-name`: the machine, in Kubernetes the node.
    pub machine: String,
}

/// The names of all nodes that are known now.
#[derive(Clone, Debug, Default)]
pub struct Directory<'a> {
    nodes: BTreeMap<IpAddr, &'a Names>,
}

impl<'a> Directory<'a> {
    /// From these nodes.
    pub fn new(nodes: impl IntoIterator<Item = (IpAddr, &'a Names)>) -> Directory<'a> {
        Directory { nodes: nodes.into_iter().collect() }
    }

    /// The name of a node, unless another node has the same one: then only the address identifies it.
    pub fn name(&self, ip: IpAddr) -> Option<&'a str> {
        let name = &self.nodes.get(&ip)?.member;
        let alone = self.nodes.values().filter(|names| names.member == *name).count() == 1;
        (alone && !name.is_empty()).then_some(name)
    }

    /// The node with this address, name or pod.
    ///
    /// # Errors
    ///
    /// Why there is none, as a sentence.
    pub fn find(&self, text: &str) -> Result<IpAddr, String> {
        if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(ip.to_canonical());
        }
        let called = |of: fn(&Names) -> &str| -> Vec<IpAddr> {
            let same = |names: &Names| !text.is_empty() && of(names).eq_ignore_ascii_case(text);
            self.nodes.iter().filter(|(_, names)| same(names)).map(|(ip, _)| *ip).collect()
        };
        let mut found = called(|names| &names.member);
        if found.is_empty() {
            found = called(|names| &names.pod);
        }
        match found.as_slice() {
            [one] => Ok(*one),
            [] => Err(format!("no node has the address or the name '{text}'")),
            [first, second, ..] => {
                Err(format!("{first} and {second} have the name '{text}': give the address"))
            }
        }
    }

    /// A sentence with the name of each node at the first mention of its address:
    /// `redis-1 (10.0.0.2:6390) is silent`.
    pub fn told(&self, text: &str) -> String {
        let mut told = String::with_capacity(text.len());
        let mut named = Vec::new();
        let of_word = |c: char| c.is_alphanumeric() || ".:-_[]".contains(c);
        for piece in text.split_inclusive(|c| !of_word(c)) {
            let word = piece.trim_end_matches(|c| !of_word(c)).trim_end_matches(['.', ':']);
            let ip = word.parse().or_else(|_| word.parse().map(|addr: SocketAddr| addr.ip()));
            let new = ip.ok().filter(|ip| !named.contains(ip));
            let name = new.and_then(|ip| Some((ip, self.name(ip)?)));
            match name {
                Some((ip, name)) if !told.ends_with(&format!("{name} (")) => {
                    named.push(ip);
                    let rest = piece.get(word.len()..).unwrap_or_default();
                    told += &format!("{name} ({word}){rest}");
                }
                // The text has the name already.
                Some((ip, _)) => {
                    named.push(ip);
                    told += piece;
                }
                None => told += piece,
            }
        }
        told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(member: &str, pod: &str) -> Names {
        Names { member: member.to_owned(), pod: pod.to_owned(), machine: String::new() }
    }

    fn ip(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn a_sentence_gets_each_name_once() {
        let (one, two) = (names("redis-0", ""), names("redis-1", ""));
        let all = Directory::new([(ip(1), &one), (ip(2), &two)]);
        let told = all.told("10.0.0.2:6390 is silent: 10.0.0.1 leads, 10.0.0.2 does not.");
        assert_eq!(
            told,
            "redis-1 (10.0.0.2:6390) is silent: redis-0 (10.0.0.1) leads, 10.0.0.2 does not."
        );
        assert_eq!(all.told(&told), told, "a text that has the names stays as it is");
        for same in
            ["", "version 10.0.0", "10.0.0.3: x", "x-10.0.0.1", "a\u{e9} 1:2 [", "10.0.0.12."]
        {
            assert_eq!(all.told(same), same);
        }
        assert_eq!(all.told("[10.0.0.1]: at 10.0.0.2:"), "[10.0.0.1]: at redis-1 (10.0.0.2):");
    }

    #[test]
    fn nodes_with_the_same_name_keep_their_addresses() {
        let same = names("machine", "");
        let all = Directory::new([(ip(1), &same), (ip(2), &same)]);
        assert_eq!((all.name(ip(1)), all.told("10.0.0.1")), (None, "10.0.0.1".to_owned()));
        assert!(all.find("machine").is_err_and(|why| why.contains("give the address")));
    }

    #[test]
    fn a_node_is_found_by_address_name_and_pod() {
        let (one, two) = (names("a-redis-0", "redis-0"), names("redis-0", "redis-0"));
        let all = Directory::new([(ip(1), &one), (ip(2), &two)]);
        assert_eq!(all.find("A-redis-0"), Ok(ip(1)));
        assert_eq!(all.find("redis-0"), Ok(ip(2)), "names of members count first");
        assert_eq!(all.find("[::ffff:10.0.0.9]"), Ok(ip(9)));
        assert!(all.find("redis-7").is_err() && all.find("").is_err());
    }
}
