//! The hive as clients of Sentinel see it: a master, replicas and other Sentinels, and the fields
//! with which Sentinel 7.0 describes each of them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hive_election_api::RedisAddr;

use crate::settings::SentinelSettings;

/// The servers and nodes of the hive at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Topology {
    /// The master to which this node routes clients.
    pub master: Option<TopologyMaster>,
    /// The Redis servers of all nodes. The master may be among them: `with_history` removes it
    /// before clients see the list.
    pub replicas: Vec<TopologyReplica>,
    /// All other nodes.
    pub sentinels: Vec<TopologyInstance>,
}

impl Topology {
    /// Adds to a new topology what only the previous one, `before`, knows. If there is no master
    /// now, the previous master is kept and marked as down, as Sentinel does. An instance or link
    /// whose state has not changed keeps the time of its last change.
    pub(crate) fn with_history(mut self, before: &Topology) -> Topology {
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

    /// The current master; `None` if there is none, or if `master` is a previous master that is
    /// down.
    pub(crate) fn reachable_master(&self) -> Option<&TopologyMaster> {
        self.master.as_ref().filter(|master| master.instance.up)
    }

    /// The number of reachable nodes, including this one.
    pub(crate) fn reachable_sentinels(&self) -> usize {
        1 + self.sentinels.iter().filter(|node| node.up).count()
    }
}

/// A Redis or a sidecar, as clients of Sentinel see it.
#[derive(Clone, Debug, PartialEq)]
pub struct TopologyInstance {
    /// The address that is announced to clients.
    pub addr: SocketAddr,
    /// The run id: forty hexadecimal digits, or empty while unknown.
    pub id: String,
    /// Whether the instance answers.
    pub up: bool,
    pub last_heard_at: Instant,
    /// When `up` last changed, or when the instance was first seen.
    pub changed_at: Instant,
}

impl TopologyInstance {
    fn inherit_changed_at(&mut self, previous: &TopologyInstance) {
        if self.up == previous.up && self.addr == previous.addr {
            self.changed_at = previous.changed_at;
        }
    }
}

/// The Redis that accepts writes.
#[derive(Clone, Debug, PartialEq)]
pub struct TopologyMaster {
    /// If the instance is down, it is the previous master, and there is no new one yet.
    pub instance: TopologyInstance,
    /// The address of the Redis itself. The announced address may be that of a proxy port.
    pub redis: RedisAddr,
    /// The epoch of the leader that has announced this master.
    pub epoch: u64,
}

/// A replica of the master, or a Redis that should become one.
#[derive(Clone, Debug, PartialEq)]
pub struct TopologyReplica {
    pub instance: TopologyInstance,
    /// The address of the Redis itself. The announced address may be that of a proxy port.
    pub redis: RedisAddr,
    /// Whether the sidecar of this Redis is reachable.
    pub sidecar_reachable: bool,
    /// Whether the replication link is up.
    pub link_up: bool,
    /// When `link_up` last changed.
    pub link_changed_at: Instant,
    /// The Redis from which this replica replicates.
    pub upstream: Option<RedisAddr>,
    /// The `--priority` of the replica's node.
    pub priority: u32,
    /// `master_repl_offset`, in bytes.
    pub offset: u64,
}

/// The fields of a master, replica or node, with the names and in the order of Sentinel 7.0.
pub(crate) type InstanceFields = Vec<(&'static str, String)>;

/// The reply to `SENTINEL MASTER`.
pub(crate) fn master_fields(
    settings: &SentinelSettings,
    topology: &Topology,
    master: &TopologyMaster,
) -> InstanceFields {
    let mut fields = common_fields(settings.name.clone(), &master.instance, master_flags(master));
    let down_time = elapsed_ms(master.instance.changed_at);
    if !master.instance.up {
        fields.push(("s-down-time", down_time.clone()));
        fields.push(("o-down-time", down_time));
    }
    fields.push(("down-after-milliseconds", format_ms(settings.down_after)));
    fields.extend(role_fields("master", &master.instance));
    fields.push(("config-epoch", master.epoch.to_string()));
    fields.push(("num-slaves", topology.replicas.len().to_string()));
    fields.push(("num-other-sentinels", topology.sentinels.len().to_string()));
    fields.push(("quorum", settings.quorum.to_string()));
    fields.push(("failover-timeout", format_ms(settings.failover_timeout)));
    // `parallel-syncs` is the number of replicas, because all of them connect to a new master at
    // the same time.
    fields.push(("parallel-syncs", topology.replicas.len().max(1).to_string()));
    fields
}

/// An element of the reply to `SENTINEL REPLICAS`.
pub(crate) fn replica_fields(
    settings: &SentinelSettings,
    topology: &Topology,
    replica: &TopologyReplica,
) -> InstanceFields {
    let node = &replica.instance;
    let mut fields = common_fields(node.addr.to_string(), node, replica_flags(replica));
    if !node.up {
        fields.push(("s-down-time", elapsed_ms(node.changed_at)));
    }
    fields.push(("down-after-milliseconds", format_ms(settings.down_after)));
    fields.extend(role_fields("slave", node));
    let link_down =
        if replica.link_up { "0".to_owned() } else { elapsed_ms(replica.link_changed_at) };
    fields.push(("master-link-down-time", link_down));
    fields.push(("master-link-status", if replica.link_up { "ok" } else { "err" }.to_owned()));
    let (host, port) = upstream_host_port(topology, replica);
    fields.push(("master-host", host));
    fields.push(("master-port", port));
    fields.push(("slave-priority", replica.priority.to_string()));
    fields.push(("slave-repl-offset", replica.offset.to_string()));
    fields.push(("replica-announced", "1".to_owned()));
    fields
}

/// An element of the reply to `SENTINEL SENTINELS`.
pub(crate) fn sentinel_fields(
    settings: &SentinelSettings,
    node: &TopologyInstance,
) -> InstanceFields {
    let flags = if node.up { "sentinel" } else { "s_down,sentinel,disconnected" };
    let mut fields = common_fields(node.id.clone(), node, flags);
    if !node.up {
        fields.push(("s-down-time", elapsed_ms(node.changed_at)));
    }
    fields.push(("down-after-milliseconds", format_ms(settings.down_after)));
    fields.push(("last-hello-message", elapsed_ms(node.last_heard_at)));
    fields.push(("voted-leader", "?".to_owned()));
    fields.push(("voted-leader-epoch", "0".to_owned()));
    fields
}

/// The fields with which masters, replicas and nodes all begin.
fn common_fields(name: String, node: &TopologyInstance, flags: &str) -> InstanceFields {
    let last_heard = elapsed_ms(node.last_heard_at);
    let is_down = !node.up;
    vec![
        ("name", name),
        ("ip", node.addr.ip().to_string()),
        ("port", node.addr.port().to_string()),
        ("runid", node.id.clone()),
        ("flags", flags.to_owned()),
        ("link-pending-commands", u8::from(is_down).to_string()),
        ("link-refcount", "1".to_owned()),
        ("last-ping-sent", if is_down { last_heard.clone() } else { "0".to_owned() }),
        ("last-ok-ping-reply", last_heard.clone()),
        ("last-ping-reply", last_heard),
    ]
}

fn role_fields(role: &str, node: &TopologyInstance) -> InstanceFields {
    vec![
        ("info-refresh", elapsed_ms(node.last_heard_at)),
        ("role-reported", role.to_owned()),
        ("role-reported-time", elapsed_ms(node.changed_at)),
    ]
}

fn master_flags(master: &TopologyMaster) -> &'static str {
    if master.instance.up { "master" } else { "s_down,o_down,master" }
}

fn replica_flags(replica: &TopologyReplica) -> &'static str {
    match (replica.instance.up, replica.sidecar_reachable) {
        (true, _) => "slave",
        (false, true) => "s_down,slave",
        (false, false) => "s_down,slave,disconnected",
    }
}

/// The master of a replica, by the address that is announced to clients.
fn upstream_host_port(topology: &Topology, replica: &TopologyReplica) -> (String, String) {
    let Some(upstream) = replica.upstream else { return ("?".to_owned(), "0".to_owned()) };
    let known = topology.master.as_ref().filter(|master| master.redis == upstream);
    let addr = known
        .map_or_else(|| SocketAddr::new(upstream.ip, upstream.port), |master| master.instance.addr);
    (addr.ip().to_string(), addr.port().to_string())
}

fn elapsed_ms(since: Instant) -> String {
    format_ms(since.elapsed())
}

fn format_ms(duration: Duration) -> String {
    duration.as_millis().to_string()
}

#[cfg(test)]
pub(crate) mod examples {
    use std::time::Duration;

    use super::*;

    /// The instance at 10.0.0.`host`, last heard and last changed `age_ms` ago.
    pub fn node(host: u8, port: u16, up: bool, age_ms: u64) -> TopologyInstance {
        let at = Instant::now()
            .checked_sub(Duration::from_millis(age_ms))
            .expect("a time after the boot");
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

    /// A hive of three whose master is 10.0.0.`leader`, as 10.0.0.1 sees it.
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
    use super::examples::{node, redis, three_nodes};
    use super::*;
    use crate::settings::example_settings;

    #[test]
    fn a_lost_master_stays_as_the_last_one_known() {
        let before = three_nodes(1, 5_000).with_history(&Topology::default());
        assert_eq!(before.replicas.len(), 2, "the master is no replica");
        let lost_at = Instant::now();
        let lost = Topology { master: None, ..three_nodes(1, 0) }.with_history(&before);
        let master = lost.master.as_ref().expect("the last known master");
        assert_eq!((master.redis, master.instance.up), (redis(1), false));
        assert!(master.instance.changed_at >= lost_at);
        assert_eq!(lost.reachable_master(), None);
        let later = Topology { master: None, ..three_nodes(1, 0) }.with_history(&lost);
        assert_eq!(later.master, lost.master, "the time of the loss is kept");
    }

    #[test]
    fn unchanged_states_keep_their_time() {
        let before = three_nodes(1, 5_000).with_history(&Topology::default());
        let now = Instant::now();
        let mut current = three_nodes(1, 0);
        current.replicas[2].link_up = false;
        current.sentinels[1].up = false;
        let after = current.with_history(&before);
        assert!(after.master.as_ref().is_some_and(|m| m.instance.changed_at < now));
        let [same, other] = &after.replicas[..] else { panic!("{after:?}") };
        assert!(same.link_changed_at < now);
        assert!(other.link_changed_at >= now);
        assert!(other.instance.changed_at < now);
        assert!(after.sentinels[0].changed_at < now);
        assert!(after.sentinels[1].changed_at >= now);
        assert_eq!(after.reachable_sentinels(), 2);
    }

    fn value<'a>(fields: &'a InstanceFields, name: &str) -> &'a str {
        let found = fields.iter().find(|(field, _)| *field == name);
        &found.unwrap_or_else(|| panic!("no {name} in {fields:?}")).1
    }

    #[test]
    fn a_down_instance_has_flags_and_a_down_time() {
        let settings = example_settings();
        let mut topology = three_nodes(1, 3_000).with_history(&Topology::default());
        let master = topology.master.as_mut().expect("a master");
        master.instance.up = false;
        let fields =
            master_fields(&settings, &topology, topology.master.as_ref().expect("a master"));
        assert_eq!(value(&fields, "flags"), "s_down,o_down,master");
        assert!(value(&fields, "o-down-time").parse::<u64>().expect("a number") >= 3_000);
        let replica = &mut topology.replicas[0];
        (replica.instance.up, replica.link_up, replica.upstream) = (false, false, None);
        let fields = replica_fields(&settings, &topology, &topology.replicas[0]);
        assert_eq!(value(&fields, "flags"), "s_down,slave");
        assert_eq!((value(&fields, "master-host"), value(&fields, "master-port")), ("?", "0"));
        assert!(value(&fields, "master-link-down-time").parse::<u64>().expect("a number") >= 3_000);
        let fields = sentinel_fields(&settings, &node(9, 26379, false, 0));
        assert_eq!(value(&fields, "flags"), "s_down,sentinel,disconnected");
    }

    /// If clients reach the master through a proxy port, its replicas must name that port too.
    #[test]
    fn a_replica_names_its_master_by_the_announced_address() {
        let mut topology = three_nodes(1, 0).with_history(&Topology::default());
        topology.master.as_mut().expect("a master").instance.addr.set_port(6380);
        let fields = replica_fields(&example_settings(), &topology, &topology.replicas[0]);
        assert_eq!(value(&fields, "master-host"), "10.0.0.1");
        assert_eq!(value(&fields, "master-port"), "6380");
        assert_eq!(value(&fields, "name"), "10.0.0.2:6379");
    }
}
