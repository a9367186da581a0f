//! Pub/Sub on the Sentinel port: the events that a change of the topology causes, such as
//! `+switch-master`, and the subscriptions of a client.

use std::fmt::Display;
use std::net::SocketAddr;

use hive_resp::ReplyWriter;

use crate::settings::SentinelSettings;
use crate::topology::{Topology, TopologyInstance, TopologyMaster, TopologyReplica};

/// The maximum number of channels and patterns of one client, which bounds its memory and the cost
/// of an event.
const MAX_SUBSCRIPTIONS: usize = 64;
const MAX_CHANNEL_BYTES: usize = 256;

/// A Pub/Sub message as Redis Sentinel publishes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentinelEvent {
    /// For example `+switch-master`.
    pub(crate) channel: &'static str,
    pub(crate) message: String,
}

/// The events for the change from `old` to `new`, in the order in which Sentinel publishes them.
pub(crate) fn topology_events(
    settings: &SentinelSettings,
    old: &Topology,
    new: &Topology,
) -> Vec<SentinelEvent> {
    let Some(master) = &new.master else { return Vec::new() };
    let mut diff = TopologyDiff { name: &settings.name, master, events: Vec::new() };
    let switched =
        diff.diff_master(old.master.as_ref(), settings.quorum, new.reachable_sentinels());
    diff.diff_replicas(if switched { &[] } else { &old.replicas }, &new.replicas);
    // No event is published before there is a master, because every event names the master. So with
    // the first master, all known nodes are published as new.
    diff.diff_sentinels(if old.master.is_none() { &[] } else { &old.sentinels }, &new.sentinels);
    diff.events
}

/// Collects the events for one change of the topology.
struct TopologyDiff<'a> {
    name: &'a str,
    /// The current master.
    master: &'a TopologyMaster,
    events: Vec<SentinelEvent>,
}

impl TopologyDiff<'_> {
    /// Adds the events about the master. Returns whether it is a different server than before.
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

    fn diff_replicas(&mut self, old: &[TopologyReplica], new: &[TopologyReplica]) {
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

    /// Adds an event about a replica or a node on each of these channels.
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

/// Sentinel separates the host and the port by a space.
fn format_addr(addr: SocketAddr) -> String {
    format!("{} {}", addr.ip(), addr.port())
}

/// The channels and patterns of one client, without duplicates and in the order of subscription.
#[derive(Debug, Default)]
pub(crate) struct SentinelSubscriptions {
    channels: Vec<Vec<u8>>,
    patterns: Vec<Vec<u8>>,
}

impl SentinelSubscriptions {
    pub(crate) fn is_subscribed(&self) -> bool {
        self.count() > 0
    }

    /// Adds subscriptions, and confirms each one.
    pub(crate) fn subscribe(
        &mut self,
        kind: SubscriptionKind,
        names: &[Vec<u8>],
        reply: &mut ReplyWriter<'_>,
    ) {
        for name in names {
            if !self.list_mut(kind).contains(name) {
                if self.count() >= MAX_SUBSCRIPTIONS || name.len() > MAX_CHANNEL_BYTES {
                    reply.error(&format!(
                        "ERR a client has at most {MAX_SUBSCRIPTIONS} subscriptions of \
                         {MAX_CHANNEL_BYTES} bytes"
                    ));
                    return;
                }
                self.list_mut(kind).push(name.clone());
            }
            let command =
                if kind == SubscriptionKind::Channel { "subscribe" } else { "psubscribe" };
            self.write_confirmation(command, Some(name), reply);
        }
    }

    /// Removes these subscriptions, or all if none is named, and confirms each one.
    pub(crate) fn unsubscribe(
        &mut self,
        kind: SubscriptionKind,
        names: &[Vec<u8>],
        reply: &mut ReplyWriter<'_>,
    ) {
        let command =
            if kind == SubscriptionKind::Channel { "unsubscribe" } else { "punsubscribe" };
        let names = if names.is_empty() { self.list_mut(kind).clone() } else { names.to_vec() };
        if names.is_empty() {
            self.write_confirmation(command, None, reply);
        }
        for name in names {
            self.list_mut(kind).retain(|subscribed| *subscribed != name);
            self.write_confirmation(command, Some(&name), reply);
        }
    }

    /// Writes an event once for each matching subscription, as Redis does.
    pub(crate) fn write_event(&self, event: &SentinelEvent, reply: &mut ReplyWriter<'_>) {
        let channel = event.channel.as_bytes();
        if self.channels.iter().any(|subscribed| subscribed == channel) {
            reply.push(3);
            reply.bulk("message");
            reply.bulk(channel);
            reply.bulk(&event.message);
        }
        for pattern in self.patterns.iter().filter(|pattern| glob_matches(pattern, channel)) {
            reply.push(4);
            reply.bulk("pmessage");
            reply.bulk(pattern);
            reply.bulk(channel);
            reply.bulk(&event.message);
        }
    }

    fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    fn list_mut(&mut self, kind: SubscriptionKind) -> &mut Vec<Vec<u8>> {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => &mut self.patterns,
        }
    }

    fn write_confirmation(
        &self,
        command: &str,
        name: Option<&Vec<u8>>,
        reply: &mut ReplyWriter<'_>,
    ) {
        reply.push(3);
        reply.bulk(command);
        match name {
            Some(name) => reply.bulk(name),
            None => reply.null(),
        }
        reply.integer(self.count() as i64);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionKind {
    Channel,
    Pattern,
}

/// Whether the whole `text` matches a `PSUBSCRIBE` pattern with `*`, `?`, `[a-z]`, `[^a-z]` and
/// `\`, by the rules of Redis. It takes at most the product of both lengths in steps, so no pattern
/// can stall the server.
fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern_rest, mut text_rest) = (pattern, text);
    // Where to backtrack to: the pattern after the last star, and the text after what that star
    // matches so far.
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        if let Some((b'*', after)) = pattern_rest.split_first() {
            (pattern_rest, star) = (after, Some((after, text_rest)));
            continue;
        }
        let step = text_rest
            .split_first()
            .and_then(|(byte, tail)| Some((match_byte(pattern_rest, *byte)?, tail)));
        match (step, star) {
            (Some(step), _) => (pattern_rest, text_rest) = step,
            (None, _) if pattern_rest.is_empty() && text_rest.is_empty() => return true,
            // Extend the match of the star by one byte.
            (None, Some((after, [_, tail @ ..]))) => {
                (pattern_rest, text_rest, star) = (after, tail, Some((after, tail)));
            }
            (None, _) => return false,
        }
    }
}

/// The rest of the pattern, if `byte` matches its first element.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', rest @ ..] => match_class(rest, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// The pattern after `]`, if `byte` is in the class. A class without `]` ends with the pattern.
fn match_class(mut pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let inverted = pattern.first() == Some(&b'^');
    pattern = &pattern[usize::from(inverted)..];
    let mut found = false;
    loop {
        pattern = match pattern {
            [] => break,
            [b']', rest @ ..] => {
                pattern = rest;
                break;
            }
            [b'\\', literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
            [first, b'-', last, rest @ ..] => {
                found |= (*first.min(last)..=*first.max(last)).contains(&byte);
                rest
            }
            [literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
        };
    }
    (found != inverted).then_some(pattern)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::example_settings;
    use crate::topology::examples::three_nodes;

    fn published(old: &Topology, new: &Topology) -> Vec<String> {
        let events = topology_events(&example_settings(), old, new);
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

    /// The expected lines are those that a real Sentinel published when its master was killed.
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

    #[test]
    fn patterns_are_read_as_redis_reads_them() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("+switch-master", "+switch-master", true),
            ("switch-master", "+switch-master", false),
            ("[-+]sdown", "+sdown", true),
            ("[-+]sdown", "-sdown", true),
            ("[-+]sdown", "?sdown", false),
            ("+*down", "+sdown", true),
            ("*-*-*", "a-b-c", true),
            ("*-*-*", "a-bc", false),
            ("a*b*c", "abxbyc", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("[\\]]", "]", true),
            ("[a", "a", true),
            ("[", "a", false),
            ("\\", "\\", true),
            ("**", "ab", true),
        ] {
            assert_eq!(
                glob_matches(pattern.as_bytes(), text.as_bytes()),
                expected,
                "{pattern} {text}"
            );
        }
    }

    /// A matcher that tries every star at every position would not finish this.
    #[test]
    fn many_stars_cost_little() {
        let pattern = "*a".repeat(100) + "b";
        assert!(!glob_matches(pattern.as_bytes(), "a".repeat(200).as_bytes()));
    }
}
