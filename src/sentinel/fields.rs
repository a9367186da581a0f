//! The fields of masters, replicas and nodes, as in Sentinel 7.0.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::SentinelSettings;
use crate::topology::{Topology, TopologyInstance, TopologyMaster, TopologyReplica};

/// Names and values, in the order of Sentinel.
pub(super) type InstanceFields = Vec<(&'static str, String)>;

/// The reply to `SENTINEL MASTER`.
pub(super) fn master_fields(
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
    // All replicas connect to a new master at the same time.
    fields.push(("parallel-syncs", topology.replicas.len().max(1).to_string()));
    fields
}

/// An element of the reply to `SENTINEL REPLICAS`.
pub(super) fn replica_fields(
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
pub(super) fn sentinel_fields(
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

/// The flags of the master.
pub(super) fn master_flags(master: &TopologyMaster) -> &'static str {
    if master.instance.up { "master" } else { "s_down,o_down,master" }
}

fn replica_flags(replica: &TopologyReplica) -> &'static str {
    match (replica.instance.up, replica.sidecar_reachable) {
        (true, _) => "slave",
        (false, true) => "s_down,slave",
        (false, false) => "s_down,slave,disconnected",
    }
}

/// The master of a replica, by the address that clients know.
fn upstream_host_port(topology: &Topology, replica: &TopologyReplica) -> (String, String) {
    let Some(upstream) = replica.upstream else { return ("?".to_owned(), "0".to_owned()) };
    let known = topology.master.as_ref().filter(|master| master.redis == upstream);
    let addr = known
        .map_or_else(|| SocketAddr::new(upstream.ip, upstream.port), |master| master.instance.addr);
    (addr.ip().to_string(), addr.port().to_string())
}

/// The first fields, which all kinds share.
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

/// Milliseconds since this time.
fn elapsed_ms(since: Instant) -> String {
    format_ms(since.elapsed())
}

fn format_ms(duration: Duration) -> String {
    duration.as_millis().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::settings;
    use crate::topology::examples::{node, three_nodes};

    fn value<'a>(fields: &'a InstanceFields, name: &str) -> &'a str {
        let found = fields.iter().find(|(field, _)| *field == name);
        &found.unwrap_or_else(|| panic!("no {name} in {fields:?}")).1
    }

    #[test]
    fn a_down_instance_has_flags_and_a_down_time() {
        let settings = settings();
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

    /// The replicas of a master that is reached through a proxy name it as clients know it.
    #[test]
    fn a_replica_names_its_master_by_the_announced_address() {
        let mut topology = three_nodes(1, 0).with_history(&Topology::default());
        topology.master.as_mut().expect("a master").instance.addr.set_port(6380);
        let fields = replica_fields(&settings(), &topology, &topology.replicas[0]);
        assert_eq!(value(&fields, "master-host"), "10.0.0.1");
        assert_eq!(value(&fields, "master-port"), "6380");
        assert_eq!(value(&fields, "name"), "10.0.0.2:6379");
    }
}
