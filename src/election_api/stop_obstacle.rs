//! The reasons why a node should not stop now (ELECTION 6).

use alloc::string::String;
use core::fmt;

use crate::NodeId;

/// Why a node should not stop now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopObstacle {
    AlreadyStopping,
    NoMaster,
    OtherStopping(NodeId),
    /// The node leads or has the master, and a pause keeps both from moving.
    Paused,
    /// The master would have to move, and no other node can take over. The text is the reason of
    /// one of them.
    NoSuccessor(String),
    /// The node's Redis receives an import, a restore, or the data of the first site.
    Imports,
    /// Too few nodes would be left for `--quorum`.
    Quorum {
        left: usize,
        quorum: usize,
        /// Even a complete hive has no node to spare.
        is_permanent: bool,
    },
    /// Too few copies would be left for `--sync-replicas`.
    Copies {
        left: usize,
        needed: usize,
        is_permanent: bool,
    },
    /// Too few replicas would be left for `--min-replicas-to-write`.
    Replicas {
        left: usize,
        needed: usize,
        is_permanent: bool,
    },
    /// No other node keeps a copy in sync.
    OnlyCopy {
        is_permanent: bool,
    },
    /// The member with this name, or the node at this address, does not answer.
    Missing(String),
    /// This other node could not take over or confirm writes.
    NotReady(NodeId),
    /// The node `by` does not hear this node, so the two could not form a quorum or hand over.
    NotHeard {
        node: NodeId,
        by: NodeId,
    },
    /// The node `by` cannot use the Redis of this node, which is the master or may become it.
    RedisUnusable {
        node: NodeId,
        by: NodeId,
    },
}

impl StopObstacle {
    /// Whether the settings of the hive cause it, so that waiting does not help.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            StopObstacle::Quorum { is_permanent: true, .. }
                | StopObstacle::Copies { is_permanent: true, .. }
                | StopObstacle::Replicas { is_permanent: true, .. }
                | StopObstacle::OnlyCopy { is_permanent: true }
        )
    }
}

impl fmt::Display for StopObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StopObstacle::AlreadyStopping => f.write_str("it is already stopping"),
            StopObstacle::NoMaster => f.write_str("there is no master now"),
            StopObstacle::OtherStopping(node) => write!(f, "{} is stopping", node.ip),
            StopObstacle::Paused => f.write_str("during a pause the master does not move"),
            StopObstacle::NoSuccessor(reason) => write!(f, "no other node can take over: {reason}"),
            StopObstacle::Imports => {
                f.write_str("it has the only copy of the data that it imports")
            }
            StopObstacle::Quorum { left, quorum, .. } => {
                write!(f, "--quorum needs {quorum} nodes, and {left} would be left")
            }
            StopObstacle::Copies { left, needed, .. } => {
                write!(f, "--sync-replicas needs {needed} copies, and {left} would be left")
            }
            StopObstacle::Replicas { left, needed, .. } => {
                write!(f, "min-replicas-to-write needs {needed}, and {left} would be left")
            }
            StopObstacle::OnlyCopy { .. } => f.write_str("no other node has a copy in sync"),
            StopObstacle::Missing(name) => write!(f, "{name} is missing"),
            StopObstacle::NotReady(node) => write!(f, "{} has no usable copy in sync", node.ip),
            StopObstacle::NotHeard { node, by } => write!(f, "{} does not hear {}", by.ip, node.ip),
            StopObstacle::RedisUnusable { node, by } => {
                write!(f, "{} cannot use the Redis of {}", by.ip, node.ip)
            }
        }
    }
}
