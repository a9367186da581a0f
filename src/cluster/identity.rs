//! What keeps clusters and shards apart. `start-redis.sh` and the chart derive the same values.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The number of a shard, from 0, or a count of shards.
pub type Shard = u16;

/// The ports of the bus lie between this one and the ports that Linux gives to clients.
const FIRST_BUS_PORT: u16 = 16384;
const BUS_PORTS: u16 = 16384;

/// The value of `--name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterName {
    text: String,
    hash: [u8; 4],
}

impl ClusterName {
    pub fn new(text: &str) -> ClusterName {
        let [a, b, c, d, ..] = sha1_smol::Sha1::from(text).digest().bytes();
        ClusterName { text: text.to_owned(), hash: [a, b, c, d] }
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The bus has no login. Redis repeats `CLUSTER MEET` for seconds, and a pod of another cluster
    /// may get the address meanwhile. So no check before that command can keep two clusters from
    /// merging. With a port of its own, a cluster never reaches the bus of another one.
    pub fn bus_port(&self) -> u16 {
        FIRST_BUS_PORT + u16::from_be_bytes([self.hash[0], self.hash[1]]) % BUS_PORTS
    }

    /// Only the servers of this shard have this user. So a replica cannot copy a pod of another
    /// shard or cluster that has received the address of its master.
    pub fn replication_user(&self, shard: Shard) -> String {
        format!("{}{shard}", self.replication_user_prefix())
    }

    pub fn replication_user_prefix(&self) -> String {
        format!("{}-shard-", self.text)
    }

    /// The shard whose replication user has this name.
    pub fn shard_of_user(&self, user: &str) -> Option<Shard> {
        user.strip_prefix(&self.replication_user_prefix())?.parse().ok()
    }

    pub fn owns(&self, id: NodeId) -> bool {
        id.0[2..6] == self.hash
    }

    pub fn node_id(&self, shard: Shard, unique: u64) -> NodeId {
        let mut id = [0; 20];
        id[..2].copy_from_slice(&shard.to_be_bytes());
        id[2..6].copy_from_slice(&self.hash);
        id[6..14].copy_from_slice(&unique.to_be_bytes());
        NodeId(id)
    }
}

/// The ID of a node: four hex digits of its shard, eight of its cluster, and 28 random ones. So
/// the shard of a dead node is known, and a volume shows where it belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId([u8; 20]);

impl NodeId {
    pub fn shard(self) -> Shard {
        Shard::from_be_bytes([self.0[0], self.0[1]])
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node ID has 40 hex digits")]
pub struct InvalidNodeId;

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<NodeId, InvalidNodeId> {
        let mut digits = text.chars().map(|digit| digit.to_digit(16));
        let mut id = [0; 20];
        for byte in &mut id {
            let pair = digits.next().flatten().zip(digits.next().flatten());
            *byte = pair.map(|(high, low)| (high * 16 + low) as u8).ok_or(InvalidNodeId)?;
        }
        digits.next().map_or(Ok(NodeId(id)), |_| Err(InvalidNodeId))
    }
}

impl TryFrom<String> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(text: String) -> Result<NodeId, InvalidNodeId> {
        text.parse()
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> String {
        let digits = id.0.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(*self))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different versions must agree on these values. The SHA-1 of `abc` is `a9993e36...`.
    #[test]
    fn a_name_decides_the_port_and_the_ids() {
        let name = ClusterName::new("abc");
        assert_eq!(name.bus_port(), 16384 + 0x2999);
        let id = name.node_id(258, 1);
        assert_eq!(id.to_string(), "0102a9993e360000000000000001000000000000");
        assert_eq!((id.shard(), id.to_string().parse()), (258, Ok(id)));
        assert!(name.owns(id) && !ClusterName::new("abd").owns(id));
        assert_eq!(name.shard_of_user(&name.replication_user(7)), Some(7));
    }

    #[test]
    fn only_forty_hex_digits_are_an_id() {
        for text in ["", "-", &"a".repeat(39), &"a".repeat(41), &"ä".repeat(20), &"+1".repeat(20)]
        {
            assert_eq!(text.parse::<NodeId>(), Err(InvalidNodeId), "{text}");
        }
    }
}
