//! The state of the hive for clients of Sentinel.

use std::net::SocketAddr;
use std::time::Instant;

use hive_election::RedisAddr;

/// The servers and nodes at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Topology {
    /// The master to which clients have a route.
    pub master: Option<TopologyMaster>,
    /// All other Redis servers. The master may be listed again.
    pub replicas: Vec<TopologyReplica>,
    /// All other nodes.
    pub sentinels: Vec<TopologyInstance>,
}

/// A Redis or a sidecar to which clients can connect.
#[derive(Clone, Debug, PartialEq)]
pub struct TopologyInstance {
    /// The address for clients.
    pub addr: SocketAddr,
    /// Forty hexadecimal digits; empty while unknown.
    pub id: String,
    /// It answers.
    pub up: bool,
    /// Time of its last message.
    pub last_heard_at: Instant,
    /// Since when `up` has this value, counted from the first time it was seen.
    pub changed_at: Instant,
}

/// The Redis that accepts writes.
#[derive(Clone, Debug, PartialEq)]
pub struct TopologyMaster {
    /// The address for clients. If it is down, it was the master, and there is no new one yet.
    pub instance: TopologyInstance,
    /// The address of the Redis itself.
    pub redis: RedisAddr,
    /// The epoch of its leader.
    pub epoch: u64,
}

/// A replica of the master, or a Redis that should become one.
#[derive(Clone, Debug, PartialEq)]
pub struct TopologyReplica {
    /// The address for readers.
    pub instance: TopologyInstance,
    /// The address of the Redis itself.
    pub redis: RedisAddr,
    /// Its sidecar is reachable.
    pub sidecar_reachable: bool,
    /// Its replication link is up.
    pub link_up: bool,
    /// Since when `link_up` has this value.
    pub link_changed_at: Instant,
    /// The address of its master.
    pub upstream: Option<RedisAddr>,
    /// `--priority` of its node.
    pub priority: u32,
    /// `master_repl_offset`, bytes.
    pub offset: u64,
}

impl Topology {
    /// Adds the history of `before`: a lost master stays the last known one, and unchanged states
    /// keep their time.
    pub(super) fn with_history(mut self, before: &Topology) -> Topology {
        if self.master.is_none() {
            self.master.clone_from(&before.master);
            if let Some(master) = self.master.as_mut().filter(|master| master.instance.up) {
                (master.instance.up, master.instance.changed_at) = (false, Instant::now());
            }
        } else if let (Some(current), Some(previous)) = (&mut self.master, &before.master) {
            current.instance.inherit_changed_at(&previous.instance);
        }
        let master = self.master.as_ref().map(|master| master.redis);
        self.replicas.retain(|replica| Some(replica.redis) != master);
        for replica in &mut self.replicas {
            let previous = before.replicas.iter().find(|previous| previous.redis == replica.redis);
            if let Some(previous) = previous {
                replica.instance.inherit_changed_at(&previous.instance);
                if previous.link_up == replica.link_up {
                    replica.link_changed_at = previous.link_changed_at;
                }
            }
        }
        for node in &mut self.sentinels {
            if let Some(previous) =
                before.sentinels.iter().find(|previous| previous.addr == node.addr)
            {
                node.inherit_changed_at(previous);
            }
        }
        self
    }

    /// The master to which there is a route now.
    pub(super) fn reachable_master(&self) -> Option<&TopologyMaster> {
        self.master.as_ref().filter(|master| master.instance.up)
    }

    /// Number of reachable nodes, including this one.
    pub(super) fn reachable_sentinels(&self) -> usize {
        1 + self.sentinels.iter().filter(|node| node.up).count()
    }
}

impl TopologyInstance {
    fn inherit_changed_at(&mut self, previous: &TopologyInstance) {
        if self.up == previous.up && self.addr == previous.addr {
            self.changed_at = previous.changed_at;
        }
    }
}

#[cfg(test)]
pub(super) mod examples {
    use std::time::Duration;

    use super::*;

    /// 10.0.0.`host`, heard and as it is since `age` ms.
    pub fn node(host: u8, port: u16, up: bool, age_ms: u64) -> TopologyInstance {
        let at = Instant::now().checked_sub(Duration::from_millis(age_ms)).expect("a past");
        let id = format!("{host:040x}");
        TopologyInstance {
            addr: SocketAddr::from(([10, 0, 0, host], port)),
            id,
            up,
            last_heard_at: at,
            changed_at: at,
        }
    }

    pub fn redis(host: u8) -> RedisAddr {
        RedisAddr::new([10, 0, 0, host].into(), 6379)
    }

    pub fn master(host: u8, age_ms: u64) -> TopologyMaster {
        TopologyMaster { instance: node(host, 6379, true, age_ms), redis: redis(host), epoch: 7 }
    }

    pub fn replica(host: u8, master_host: u8, age_ms: u64) -> TopologyReplica {
        let node = node(host, 6379, true, age_ms);
        TopologyReplica {
            redis: redis(host),
            sidecar_reachable: true,
            link_up: true,
            link_changed_at: node.changed_at,
            instance: node,
            upstream: Some(redis(master_host)),
            priority: 100,
            offset: 1_000,
        }
    }

    /// 10.0.0.`leader` is the master of a hive of three, of which this one is the first.
    pub fn three_nodes(leader: u8, age_ms: u64) -> Topology {
        Topology {
            master: Some(master(leader, age_ms)),
            replicas: (1..=3).map(|host| replica(host, leader, age_ms)).collect(),
            sentinels: (2..=3).map(|host| node(host, 26379, true, age_ms)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::examples::{redis, three_nodes};
    use super::*;

    #[test]
    fn a_lost_master_stays_as_the_last_one_known() {
        let before = three_nodes(1, 5_000).with_history(&Topology::default());
        assert_eq!(before.replicas.len(), 2, "the master is no replica");
        let lost = Topology { master: None, ..three_nodes(1, 0) }.with_history(&before);
        let master = lost.master.as_ref().expect("the last one");
        assert_eq!((master.redis, master.instance.up), (redis(1), false));
        assert!(master.instance.changed_at.elapsed().as_secs() < 5, "down since now");
        assert_eq!(lost.reachable_master(), None);
        let later = Topology { master: None, ..three_nodes(1, 0) }.with_history(&lost);
        assert_eq!(later.master, lost.master, "and down since then");
    }

    #[test]
    fn unchanged_states_keep_their_time() {
        let before = three_nodes(1, 5_000).with_history(&Topology::default());
        let mut current = three_nodes(1, 0);
        current.replicas[2].link_up = false;
        current.sentinels[1].up = false;
        let after = current.with_history(&before);
        assert!(
            after.master.as_ref().is_some_and(|m| m.instance.changed_at.elapsed().as_secs() >= 5)
        );
        let [same, other] = &after.replicas[..] else { panic!("{after:?}") };
        assert!(same.link_changed_at.elapsed().as_secs() >= 5);
        assert!(other.link_changed_at.elapsed().as_secs() < 5, "down since now");
        assert!(other.instance.changed_at.elapsed().as_secs() >= 5);
        assert!(after.sentinels[0].changed_at.elapsed().as_secs() >= 5);
        assert!(after.sentinels[1].changed_at.elapsed().as_secs() < 5);
        assert_eq!(after.reachable_sentinels(), 2);
    }
}
