//! The names of nodes. People know a node by its pod or member name, so messages show names and
//! commands accept them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The names of a node. Each may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNames {
    /// `--member-name`
    pub member: String,
    /// `--pod-name`
    pub pod: String,
    /// `--machine-name`: what Kubernetes calls the node.
    pub machine: String,
}

/// Translates between the addresses and the names of all known nodes.
#[derive(Clone, Debug, Default)]
pub struct NodeDirectory<'a> {
    nodes: BTreeMap<IpAddr, &'a NodeNames>,
}

impl<'a> NodeDirectory<'a> {
    pub fn new(nodes: impl IntoIterator<Item = (IpAddr, &'a NodeNames)>) -> NodeDirectory<'a> {
        NodeDirectory { nodes: nodes.into_iter().collect() }
    }

    /// The member name of a node. `None` if it has none, or if another node has the same name,
    /// because then only the address identifies it.
    pub fn name(&self, ip: IpAddr) -> Option<&'a str> {
        let name = &self.nodes.get(&ip)?.member;
        let is_unique = self.nodes.values().filter(|names| names.member == *name).count() == 1;
        (is_unique && !name.is_empty()).then_some(name)
    }

    /// The node that `text` names by address, member name or pod name, in this order.
    ///
    /// # Errors
    ///
    /// A sentence for the user, if no node or several nodes have that name.
    pub fn find(&self, text: &str) -> Result<IpAddr, String> {
        if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(ip.to_canonical());
        }
        let nodes_named = |name_of: fn(&NodeNames) -> &str| -> Vec<IpAddr> {
            let same_name =
                |names: &NodeNames| !text.is_empty() && name_of(names).eq_ignore_ascii_case(text);
            self.nodes.iter().filter(|(_, names)| same_name(names)).map(|(ip, _)| *ip).collect()
        };
        let mut found = nodes_named(|names| &names.member);
        if found.is_empty() {
            found = nodes_named(|names| &names.pod);
        }
        match found.as_slice() {
            [one] => Ok(*one),
            [] => Err(format!("no node has the address or the name '{text}'")),
            [first, second, ..] => {
                Err(format!("{first} and {second} have the name '{text}': give the address"))
            }
        }
    }

    /// Adds the name of each node at the first mention of its address in a sentence:
    /// `redis-1 (10.0.0.2:6390) is silent`.
    pub fn insert_names(&self, text: &str) -> String {
        let mut output = String::with_capacity(text.len());
        let mut named = Vec::new();
        let is_word_char = |c: char| c.is_alphanumeric() || ".:-_[]".contains(c);
        for token in text.split_inclusive(|c| !is_word_char(c)) {
            let word = token.trim_end_matches(|c| !is_word_char(c)).trim_end_matches(['.', ':']);
            let ip = word.parse().or_else(|_| word.parse().map(|addr: SocketAddr| addr.ip()));
            let unnamed = ip.ok().filter(|ip| !named.contains(ip));
            let name = unnamed.and_then(|ip| Some((ip, self.name(ip)?)));
            match name {
                Some((ip, name)) if !output.ends_with(&format!("{name} (")) => {
                    named.push(ip);
                    let rest = token.get(word.len()..).unwrap_or_default();
                    output += &format!("{name} ({word}){rest}");
                }
                // The name already precedes the address.
                Some((ip, _)) => {
                    named.push(ip);
                    output += token;
                }
                None => output += token,
            }
        }
        output
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(member: &str, pod: &str) -> NodeNames {
        NodeNames { member: member.to_owned(), pod: pod.to_owned(), machine: String::new() }
    }

    fn ip(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn a_sentence_gets_each_name_once() {
        let (one, two) = (names("redis-0", ""), names("redis-1", ""));
        let directory = NodeDirectory::new([(ip(1), &one), (ip(2), &two)]);
        let output =
            directory.insert_names("10.0.0.2:6390 is silent: 10.0.0.1 leads, 10.0.0.2 does not.");
        assert_eq!(
            output,
            "redis-1 (10.0.0.2:6390) is silent: redis-0 (10.0.0.1) leads, 10.0.0.2 does not."
        );
        assert_eq!(
            directory.insert_names(&output),
            output,
            "a text that has the names stays as it is"
        );
        for unchanged in
            ["", "version 10.0.0", "10.0.0.3: x", "x-10.0.0.1", "a\u{e9} 1:2 [", "10.0.0.12."]
        {
            assert_eq!(directory.insert_names(unchanged), unchanged);
        }
        assert_eq!(
            directory.insert_names("[10.0.0.1]: at 10.0.0.2:"),
            "[10.0.0.1]: at redis-1 (10.0.0.2):"
        );
    }

    #[test]
    fn nodes_with_the_same_name_keep_their_addresses() {
        let same_name = names("machine", "");
        let directory = NodeDirectory::new([(ip(1), &same_name), (ip(2), &same_name)]);
        assert_eq!(
            (directory.name(ip(1)), directory.insert_names("10.0.0.1")),
            (None, "10.0.0.1".to_owned())
        );
        insta::assert_snapshot!(directory.find("machine").unwrap_err());
    }

    #[test]
    fn a_node_is_found_by_address_name_and_pod() {
        let (one, two) = (names("a-redis-0", "redis-0"), names("redis-0", "redis-0"));
        let directory = NodeDirectory::new([(ip(1), &one), (ip(2), &two)]);
        assert_eq!(directory.find("A-redis-0"), Ok(ip(1)));
        assert_eq!(directory.find("redis-0"), Ok(ip(2)), "names of members count first");
        assert_eq!(directory.find("[::ffff:10.0.0.9]"), Ok(ip(9)));
        assert!(directory.find("redis-7").is_err() && directory.find("").is_err());
    }
}
