//! Changes of the topology, as Sentinel publishes them.

use std::fmt::Display;
use std::net::SocketAddr;

use crate::SentinelSettings;
use crate::topology::{Topology, TopologyInstance, TopologyMaster};

/// A message and its channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SentinelEvent {
    /// Such as `+switch-master`.
    pub channel: &'static str,
    /// The message in the format of Sentinel.
    pub message: String,
}

/// All changes between two states, in the order in which Sentinel publishes them.
pub(super) fn topology_events(
    settings: &SentinelSettings,
    old: &Topology,
    new: &Topology,
) -> Vec<SentinelEvent> {
    let Some(master) = &new.master else { return Vec::new() };
    let mut diff = TopologyDiff { name: &settings.name, master, events: Vec::new() };
    let switched =
        diff.diff_master(old.master.as_ref(), settings.quorum, new.reachable_sentinels());
    diff.diff_replicas(if switched { &[] } else { &old.replicas }, &new.replicas);
    // Nodes that were known before the first master have not been published yet.
    diff.diff_sentinels(if old.master.is_none() { &[] } else { &old.sentinels }, &new.sentinels);
    diff.events
}

struct TopologyDiff<'a> {
    name: &'a str,
    /// The current master.
    master: &'a TopologyMaster,
    events: Vec<SentinelEvent>,
}

impl TopologyDiff<'_> {
    /// Publishes changes of the master. Returns whether it is another one.
    fn diff_master(&mut self, old: Option<&TopologyMaster>, quorum: u32, reachable: usize) -> bool {
        let new = self.master;
        let addr = format_addr(new.instance.addr);
        let Some(old) = old else {
            self.push("+monitor", format!("master {} {addr} quorum {quorum}", self.name));
            return true;
        };
        if old.instance.addr != new.instance.addr {
            let old_addr = format_addr(old.instance.addr);
            self.push("+switch-master", format!("{} {old_addr} {addr}", self.name));
            return true;
        }
        if old.instance.up != new.instance.up {
            let instance = format!("master {} {addr}", self.name);
            if new.instance.up {
                self.push("-sdown", instance.clone());
                self.push("-odown", instance);
            } else {
                self.push("+sdown", instance.clone());
                self.push("+odown", format!("{instance} #quorum {reachable}/{quorum}"));
            }
        }
        false
    }

    fn diff_replicas(&mut self, old: &[crate::TopologyReplica], new: &[crate::TopologyReplica]) {
        for replica in new {
            let previous =
                old.iter().find(|previous| previous.instance.addr == replica.instance.addr);
            let reconfigured =
                previous.is_some_and(|previous| !previous.link_up) && replica.link_up;
            let channels = [
                previous.is_none().then_some("+slave"),
                sdown_channel(previous.map(|previous| &previous.instance), &replica.instance),
                reconfigured.then_some("+slave-reconf-done"),
            ];
            self.push_instance(channels, "slave", replica.instance.addr, &replica.instance);
        }
    }

    fn diff_sentinels(&mut self, old: &[TopologyInstance], new: &[TopologyInstance]) {
        for node in new {
            let previous = old.iter().find(|previous| previous.addr == node.addr);
            let channels =
                [previous.is_none().then_some("+sentinel"), sdown_channel(previous, node)];
            self.push_instance(channels, "sentinel", &node.id, node);
        }
    }

    fn push(&mut self, channel: &'static str, message: String) {
        self.events.push(SentinelEvent { channel, message });
    }

    /// Publishes an instance of a master on these channels, in the format of Sentinel.
    fn push_instance(
        &mut self,
        channels: impl IntoIterator<Item = Option<&'static str>>,
        kind: &str,
        name: impl Display,
        node: &TopologyInstance,
    ) {
        for channel in channels.into_iter().flatten() {
            let (addr, master) = (format_addr(node.addr), format_addr(self.master.instance.addr));
            self.push(channel, format!("{kind} {name} {addr} @ {} {master}", self.name));
        }
    }
}

fn sdown_channel(old: Option<&TopologyInstance>, new: &TopologyInstance) -> Option<&'static str> {
    match (old.is_none_or(|old| old.up), new.up) {
        (true, false) => Some("+sdown"),
        (false, true) => Some("-sdown"),
        _ => None,
    }
}

/// An address in the format of Sentinel.
fn format_addr(addr: SocketAddr) -> String {
    format!("{} {}", addr.ip(), addr.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::settings;
    use crate::topology::examples::three_nodes;

    fn published(old: &Topology, new: &Topology) -> Vec<String> {
        let events = topology_events(&settings(), old, new);
        events.into_iter().map(|event| format!("{} {}", event.channel, event.message)).collect()
    }

    #[test]
    fn the_first_topology_is_published_in_full() {
        let one = three_nodes(1, 0).with_history(&Topology::default());
        assert_eq!(published(&Topology::default(), &Topology::default()), [""; 0]);
        assert_eq!(
            published(&Topology::default(), &one),
            [
                "+monitor master mymaster 10.0.0.1 6379 quorum 2",
                "+slave slave 10.0.0.2:6379 10.0.0.2 6379 @ mymaster 10.0.0.1 6379",
                "+slave slave 10.0.0.3:6379 10.0.0.3 6379 @ mymaster 10.0.0.1 6379",
                "+sentinel sentinel 0000000000000000000000000000000000000002 10.0.0.2 26379 \
                 @ mymaster 10.0.0.1 6379",
                "+sentinel sentinel 0000000000000000000000000000000000000003 10.0.0.3 26379 \
                 @ mymaster 10.0.0.1 6379",
            ]
        );
        assert_eq!(published(&one, &three_nodes(1, 0).with_history(&one)), [""; 0], "nothing new");
    }

    #[test]
    fn nodes_known_before_the_first_master_are_published_with_it() {
        let before =
            Topology { master: None, ..three_nodes(1, 0) }.with_history(&Topology::default());
        assert_eq!(published(&Topology::default(), &before), [""; 0]);
        let mut first = three_nodes(1, 0);
        first.sentinels[1].up = false;
        let lines = published(&before, &first.with_history(&before));
        let node_channels: Vec<&str> =
            lines.iter().filter_map(|it| it.split_once(" sentinel ")).map(|(it, _)| it).collect();
        assert_eq!(node_channels, ["+sentinel", "+sentinel", "+sdown"]);
    }

    /// The lines that a real Sentinel published when its master was killed.
    #[test]
    fn a_failover_is_published_as_by_sentinel() {
        let healthy = three_nodes(1, 0).with_history(&Topology::default());
        let lost = Topology { master: None, ..three_nodes(1, 0) }.with_history(&healthy);
        assert_eq!(
            published(&healthy, &lost),
            [
                "+sdown master mymaster 10.0.0.1 6379",
                "+odown master mymaster 10.0.0.1 6379 #quorum 3/2",
            ]
        );
        let mut after = three_nodes(2, 0);
        (after.replicas[0].instance.up, after.replicas[2].link_up) = (false, false);
        let after = after.with_history(&lost);
        assert_eq!(
            published(&lost, &after),
            [
                "+switch-master mymaster 10.0.0.1 6379 10.0.0.2 6379",
                "+slave slave 10.0.0.1:6379 10.0.0.1 6379 @ mymaster 10.0.0.2 6379",
                "+sdown slave 10.0.0.1:6379 10.0.0.1 6379 @ mymaster 10.0.0.2 6379",
                "+slave slave 10.0.0.3:6379 10.0.0.3 6379 @ mymaster 10.0.0.2 6379",
            ]
        );
        assert_eq!(
            published(&after, &three_nodes(2, 0).with_history(&after)),
            [
                "-sdown slave 10.0.0.1:6379 10.0.0.1 6379 @ mymaster 10.0.0.2 6379",
                "+slave-reconf-done slave 10.0.0.3:6379 10.0.0.3 6379 @ mymaster 10.0.0.2 6379",
            ]
        );
    }

    #[test]
    fn a_returning_master_and_a_lost_node_are_published() {
        let healthy = three_nodes(1, 0).with_history(&Topology::default());
        let lost = Topology { master: None, ..three_nodes(1, 0) }.with_history(&healthy);
        let mut back = three_nodes(1, 0);
        back.sentinels[1].up = false;
        assert_eq!(
            published(&lost, &back.with_history(&lost)),
            [
                "-sdown master mymaster 10.0.0.1 6379",
                "-odown master mymaster 10.0.0.1 6379",
                "+sdown sentinel 0000000000000000000000000000000000000003 10.0.0.3 26379 \
                 @ mymaster 10.0.0.1 6379",
            ]
        );
    }
}
