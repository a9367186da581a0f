//! Whether the nodes of a hive agree on a leader and a master. A node is named by its `host`, the
//! last byte of its address.

use std::net::{Ipv4Addr, SocketAddrV4};

use serde_json::Value;

use crate::redis_server::{info_value, is_linked_to};

/// The leadership that all running nodes report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreement {
    pub epoch: u64,
    /// The last byte of the leader's address.
    pub leader: u8,
    /// The last byte of the master's address.
    pub master: u8,
}

impl Agreement {
    /// The leadership in the `/status` of these hosts, if all report the same one, its leader is
    /// among them, and each has the role that follows from it.
    ///
    /// # Errors
    ///
    /// What each node reports.
    pub fn of(statuses: &[(u8, Value)]) -> Result<Agreement, String> {
        let first = statuses.first().and_then(|(host, status)| reported_by(*host, status));
        let is_shared = |it: &Agreement| {
            statuses.iter().all(|(host, status)| reported_by(*host, status) == Some(*it))
                && statuses.iter().any(|(host, _)| *host == it.leader)
        };
        first.filter(is_shared).ok_or_else(|| {
            let describe = |(host, status): &(u8, Value)| {
                let [role, epoch, leader, master] =
                    ["role", "epoch", "leader", "master"].map(|field| &status[field]);
                format!("{host}: {role} in epoch {epoch}, leader {leader}, master {master}")
            };
            statuses.iter().map(describe).collect::<Vec<_>>().join("; ")
        })
    }

    /// Whether leader and master are the same. The epoch may have grown, because a leader that
    /// loses a replica continues in a new epoch.
    pub fn is_unchanged_from(self, before: Agreement) -> bool {
        (self.leader, self.master) == (before.leader, before.master) && self.epoch >= before.epoch
    }
}

fn reported_by(host: u8, status: &Value) -> Option<Agreement> {
    let leader = status["leader"].as_str()?.parse::<Ipv4Addr>().ok()?.octets()[3];
    let master = status["master"].as_str()?.parse::<SocketAddrV4>().ok()?.ip().octets()[3];
    let roles: &[&str] = if leader == host { &["leader"] } else { &["follower", "witness"] };
    let agreement = Agreement { epoch: status["epoch"].as_u64()?, leader, master };
    roles.contains(&status["role"].as_str()?).then_some(agreement)
}

/// Whether the `INFO` of the Redis at `ip` shows that it is the `master`, or is linked to it. Redis
/// itself is asked, because the sidecars may not have noticed the last fault yet.
pub fn has_agreed_role(info: &str, ip: Ipv4Addr, master: Ipv4Addr) -> bool {
    if ip == master {
        info_value(info, "role") == Some("master")
    } else {
        is_linked_to(info, master)
    }
}
