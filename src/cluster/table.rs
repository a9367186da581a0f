//! What one Redis knows about all nodes: the reply to `CLUSTER NODES`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::identity::{NodeId, Shard};
use crate::slots::Slots;

/// One line of the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    /// `None` until the two nodes have met, also after each restart.
    pub ip: Option<IpAddr>,
    /// The name that the node announces for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    pub role: Role,
    /// The config epoch. If two masters claim a slot, the higher one wins.
    pub epoch: u64,
    pub slots: Slots,
    pub health: Health,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Master,
    /// The master is `None` while this table does not have it.
    Replica(Option<NodeId>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    Reachable,
    /// The node has been silent for the node timeout.
    Silent,
    /// A Redis with another ID has answered at the node's address.
    AddressReused,
}

impl Node {
    pub fn shard(&self) -> Shard {
        self.id.shard()
    }

    pub fn is_master(&self) -> bool {
        self.role == Role::Master
    }

    pub fn master(&self) -> Option<NodeId> {
        match self.role {
            Role::Master => None,
            Role::Replica(master) => master,
        }
    }

    pub fn has_slots(&self) -> bool {
        !self.slots.is_empty()
    }

    pub fn is_suspected(&self) -> bool {
        self.health != Health::Reachable
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    pub myself: Node,
    /// Sorted by ID, so that equal tables compare as equal.
    pub others: Vec<Node>,
    /// The first slot that `CLUSTER SETSLOT` has marked as migrating or importing at this node.
    #[serde(default)]
    pub marked_slot: Option<u16>,
}

impl Table {
    /// Returns `None` if a line is invalid, or none is the node's own.
    pub fn parse(text: &str) -> Option<Table> {
        let (mut myself, mut others, mut marked_slot) = (None, Vec::new(), None);
        for line in text.lines().filter(|line| !line.is_empty()) {
            let words: Vec<&str> = line.split(' ').collect();
            let [id, address, flags, master, _, _, epoch, _, slots @ ..] = &words[..] else {
                return None;
            };
            let has_flag = |name| flags.split(',').any(|flag| flag == name);
            // Such a node has a temporary ID.
            if has_flag("handshake") {
                continue;
            }
            let ip = address.split('@').next()?.rsplit_once(':')?.0.parse().ok();
            let node = Node {
                id: id.parse().ok()?,
                ip: ip.filter(|ip: &IpAddr| !ip.is_unspecified()),
                hostname: address.split(',').nth(1).filter(|it| !it.is_empty()).map(Into::into),
                role: match has_flag("master") {
                    true => Role::Master,
                    false => Role::Replica(master.parse().ok()),
                },
                epoch: epoch.parse().ok()?,
                slots: parse_slots(slots)?,
                health: match (has_flag("noaddr"), has_flag("fail") || has_flag("fail?")) {
                    (true, _) => Health::AddressReused,
                    (false, true) => Health::Silent,
                    (false, false) => Health::Reachable,
                },
            };
            let marked =
                slots.iter().find_map(|it| it.strip_prefix('[')?.split('-').next()?.parse().ok());
            marked_slot = marked_slot.or(marked);
            if has_flag("myself") { myself = Some(node) } else { others.push(node) }
        }
        others.sort_by_key(|node| node.id);
        Some(Table { myself: myself?, others, marked_slot })
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        std::iter::once(&self.myself).chain(&self.others)
    }

    pub fn get(&self, id: NodeId) -> Option<&Node> {
        self.nodes().find(|node| node.id == id)
    }

    /// The slots that have an owner.
    pub fn assigned(&self) -> Slots {
        self.nodes().map(|node| &node.slots).collect()
    }
}

/// Redis lists the ranges in ascending order, and there may be thousands after a restore.
fn parse_slots(words: &[&str]) -> Option<Slots> {
    let mut bounds: Vec<u16> = Vec::new();
    // Brackets mark a slot that a person migrates key by key.
    for word in words.iter().filter(|word| !word.starts_with('[')) {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        bounds.extend([first.parse().ok()?, last.parse::<u16>().ok()?.checked_add(1)?]);
    }
    bounds.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_line_is_read() {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|digit| digit.repeat(40));
        let table = Table::parse(&format!(
            "{c} :0@0 master,fail,noaddr - 1 2 3 disconnected 9\n\
             {a} 10.0.0.1:6379@20000,host myself,master - 0 0 7 connected 0-5 7 [7->-{b}]\n\
             {b} fd00::2:6379@20000,,shard-id=1 slave,fail?,nofailover {a} 0 0 7 connected\n\
             {d} 10.0.0.4:6379@20000 handshake - 0 0 0 connected\n"
        ));
        let Table { myself, others, marked_slot } = table.expect("a table");
        assert_eq!((marked_slot, myself.hostname.as_deref()), (Some(7), Some("host")));
        assert_eq!(myself.slots.ranges().collect::<Vec<_>>(), [(0, 5), (7, 7)]);
        let [replica, replaced] = &others[..] else { panic!("{others:?}") };
        assert_eq!((replica.ip, replica.master()), ("fd00::2".parse().ok(), Some(myself.id)));
        assert_eq!((replica.health, replaced.health), (Health::Silent, Health::AddressReused));
        assert_eq!((replaced.ip, replaced.epoch), (None, 3));
        assert_eq!((&replica.hostname, &replaced.hostname), (&None, &None));
    }

    #[test]
    fn a_damaged_table_is_no_table() {
        let line = format!("{} :0@0 myself,master - 0 0 0 connected", "a".repeat(40));
        assert!(Table::parse(&line).is_some());
        for text in [format!("{line} 5-4"), format!("{line} 16384"), line[1..].into(), "".into()] {
            assert_eq!(Table::parse(&text), None, "{text}");
        }
    }
}
