//! ELECTION 4.9: the addresses at which nodes may be found. DNS only suggests addresses; the nodes
//! themselves report their state.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use crate::io::Dialled;
use crate::timing::{NAME_DENIED, ROSTER_EVERY};
use crate::types::{NodeId, Time};

/// Further addresses are ignored. No hive has as many nodes.
pub const ADDRESSES_MAX: usize = 256;

/// What is known of an address.
#[derive(Debug)]
pub struct Address {
    /// DNS (or `--peer`) lists it now.
    pub listed: bool,
    /// `--peer` lists it.
    pub fixed: bool,
    /// A reachable node heard a node there.
    told: bool,
    /// A master may be there.
    named: bool,
    /// Since when it is dialled.
    pub since: Time,
    /// The last node that was found there.
    pub node: Option<NodeId>,
    /// How the newest dial ended, and when.
    pub outcome: Option<(Dialled, Time)>,
}

/// All addresses.
#[derive(Debug)]
pub struct Roster {
    me: NodeId,
    map: BTreeMap<NodeId, Address>,
    service: bool,
    /// There are fixed peers, and whether this node is one of them.
    fixed: Option<bool>,
    /// DNS has answered in full at least once.
    answered: bool,
    /// The newest complete answer lists this node.
    lists_me: bool,
    /// Since when DNS has returned no address at all.
    denied: Option<Time>,
    /// DNS lists more addresses than fit here.
    overflows: bool,
    /// The addresses that the driver dials.
    targets: Vec<NodeId>,
    /// DNS has said something since the last update.
    due: bool,
    refreshed: Time,
}

impl Roster {
    pub fn new(me: NodeId, fixed: &[NodeId], service: bool, now: Time) -> Roster {
        let mut roster = Roster {
            me,
            map: BTreeMap::new(),
            service,
            fixed: (!fixed.is_empty()).then(|| fixed.contains(&me)),
            answered: !service,
            lists_me: !service,
            denied: None,
            overflows: false,
            targets: Vec::new(),
            due: true,
            refreshed: now,
        };
        for &node in fixed.iter().filter(|node| **node != me) {
            let address = roster.entry(node, true, now);
            if let Some(address) = address {
                (address.fixed, address.listed) = (true, true);
            }
        }
        roster
    }

    /// Processes a DNS answer. Only a complete one removes addresses. There is always room for an
    /// address where a master is `named`.
    pub fn resolved(
        &mut self,
        addresses: &[NodeId],
        full: bool,
        named: impl Fn(IpAddr) -> bool,
        now: Time,
    ) {
        self.due = true;
        if addresses.is_empty() {
            return self.denied(now);
        }
        self.denied = None;
        if full {
            self.answered = true;
            self.lists_me = addresses.iter().any(|address| self.is_me(*address));
            self.map.values_mut().for_each(|address| address.listed = address.fixed);
        }
        self.overflows = false;
        let me = self.me;
        for &node in addresses.iter().filter(|node| **node != me) {
            let named = named(node.ip);
            match self.entry(node, named, now) {
                Some(address) => (address.listed, address.named) = (true, named),
                None => self.overflows = true,
            }
        }
    }

    /// No service has an address. If there are fixed peers, that counts as an answer; otherwise it
    /// proves nothing.
    fn denied(&mut self, now: Time) {
        let Some(names_me) = self.fixed else { return };
        let since = *self.denied.get_or_insert(now);
        self.answered = true;
        // Without this wait, nodes that only DNS lists could each promote a master before DNS lists
        // them.
        self.lists_me |= names_me || now.since(since) >= NAME_DENIED;
    }

    /// After a long sleep: all nodes must be heard again.
    pub fn woke(&mut self, now: Time) {
        self.answered = !self.service;
        for address in self.map.values_mut() {
            address.since = now;
            // An existing link is not reported again.
            address.outcome.take_if(|(outcome, _)| !matches!(outcome, Dialled::Node { .. }));
        }
    }

    /// A connection attempt has ended. Returns the node at this address, if one is known.
    pub fn dialled(&mut self, addr: NodeId, outcome: Dialled, now: Time) {
        if let Some(address) = self.map.get_mut(&addr) {
            address.outcome = Some((outcome, now));
            if let Dialled::Node { node, .. } = outcome {
                address.node = Some(node);
            }
        }
        if outcome == Dialled::Myself && self.service {
            self.lists_me |= self.map.get(&addr).is_some_and(|address| address.listed);
        }
    }

    /// Nodes that reachable peers hear. They are connected to as well, whatever DNS lists.
    pub fn told(&mut self, nodes: impl Iterator<Item = NodeId>, now: Time) {
        self.map.values_mut().for_each(|address| address.told = false);
        for node in nodes {
            if node != self.me
                && let Some(address) = self.entry(node, true, now)
            {
                address.told = true;
            }
        }
    }

    /// Removes addresses that are no longer listed and at which no node is heard.
    pub fn prune(&mut self, heard: impl Fn(NodeId) -> bool) {
        self.map.retain(|node, address| {
            let hive = match address.outcome {
                Some((Dialled::Node { node, .. }, _)) => node,
                _ => *node,
            };
            address.listed || address.fixed || address.told || heard(hive)
        });
    }

    /// Whether the list is to be updated in this turn.
    pub fn begin_refresh(&mut self, now: Time) -> bool {
        let due = self.due || now.since(self.refreshed) >= ROSTER_EVERY;
        if due {
            (self.due, self.refreshed) = (false, now);
        }
        due
    }

    /// The addresses to dial, if they are others than before.
    pub fn new_targets(&mut self) -> Option<Vec<NodeId>> {
        if self.map.keys().eq(&self.targets) {
            return None;
        }
        self.targets = self.map.keys().copied().collect();
        Some(self.targets.clone())
    }

    /// Whether this address is dialled.
    pub fn dials(&self, node: NodeId) -> bool {
        self.targets.contains(&node)
    }

    /// Whether DNS has answered in full at least once.
    pub fn is_answered(&self) -> bool {
        self.answered
    }

    /// Whether DNS lists more addresses than fit here.
    pub fn overflows(&self) -> bool {
        self.overflows
    }

    /// The listed addresses, except for those of this node.
    pub fn listed(&self) -> impl Iterator<Item = (NodeId, &Address)> {
        self.map
            .iter()
            .filter(|(node, address)| address.listed && !self.is_me(**node))
            .map(|(node, address)| (*node, address))
    }

    /// 2.7: whether the newest complete answer lists this node.
    pub fn lists_me(&self) -> bool {
        self.lists_me
    }

    /// The node behind an address: the address itself, unless the node identified itself by another
    /// one.
    pub fn node_behind(&self, addr: NodeId) -> NodeId {
        match self.map.get(&addr).and_then(|address| address.outcome) {
            Some((Dialled::Node { node, .. }, _)) => node,
            _ => addr,
        }
    }

    /// How the newest dial of this address ended.
    pub fn outcome(&self, addr: NodeId) -> Option<Dialled> {
        self.map.get(&addr).and_then(|address| address.outcome).map(|(outcome, _)| outcome)
    }

    /// 4.9: whether every listed address was heard, has refused, or was silent for this long.
    pub fn settled(&self, heard: impl Fn(NodeId) -> bool, silence: Duration, now: Time) -> bool {
        self.listed().all(|(node, address)| {
            heard(self.node_behind(node))
                || matches!(address.outcome, Some((Dialled::Refused, _)))
                || now.since(address.since) >= silence
        })
    }

    fn is_me(&self, node: NodeId) -> bool {
        let myself = || {
            let outcome = self.map.get(&node).and_then(|address| address.outcome);
            matches!(outcome, Some((Dialled::Myself, _)))
        };
        node == self.me || myself()
    }

    /// The record of an address, which is created if necessary. If there is no room, an address
    /// that `matters` replaces one at which no node was ever found.
    fn entry(&mut self, node: NodeId, matters: bool, now: Time) -> Option<&mut Address> {
        if self.map.len() >= ADDRESSES_MAX && !self.map.contains_key(&node) {
            let idle = |(_, it): &(&NodeId, &Address)| {
                !it.fixed && !it.told && !it.named && it.node.is_none()
            };
            let (last, _) = self.map.iter().rev().find(idle).filter(|_| matters)?;
            let last = *last;
            self.map.remove(&last);
        }
        Some(self.map.entry(node).or_insert(Address {
            listed: false,
            fixed: false,
            told: false,
            named: false,
            since: now,
            node: None,
            outcome: None,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time(0);

    fn node(number: u16) -> NodeId {
        let [high, low] = number.to_be_bytes();
        NodeId::new([10, 0, high, low].into(), 6390)
    }

    fn roster(fixed: &[NodeId]) -> Roster {
        Roster::new(node(0), fixed, true, NOW)
    }

    #[test]
    fn fixed_peers_are_an_answer_where_dns_knows_no_name() {
        let mut roster = self::roster(&[node(1)]);
        assert!(!roster.answered);
        roster.resolved(&[], true, |_| false, NOW);
        assert!(roster.answered && !roster.lists_me(), "others may wait for the same name");
        roster.resolved(&[], true, |_| false, NOW + NAME_DENIED);
        assert!(roster.lists_me());

        let mut listed = self::roster(&[node(0), node(1)]);
        listed.resolved(&[], true, |_| false, NOW);
        assert!(listed.answered && listed.lists_me());

        let mut alone = self::roster(&[]);
        alone.resolved(&[], true, |_| false, NOW + NAME_DENIED);
        assert!(!alone.answered && !alone.lists_me());
    }

    #[test]
    fn a_denial_takes_no_listing_away() {
        let mut roster = roster(&[node(1)]);
        roster.resolved(&[node(2)], true, |_| false, NOW);
        roster.resolved(&[], true, |_| false, NOW);
        assert_eq!(roster.listed().count(), 2);
    }

    #[test]
    fn what_matters_has_room_among_many_addresses() {
        let mut roster = roster(&[]);
        let many: Vec<NodeId> = (1..=300).map(node).collect();
        let master = node(299);
        roster.resolved(&many, true, |ip| ip == master.ip, NOW);
        assert!(roster.overflows);
        roster.told([node(300)].into_iter(), NOW);
        let wanted = roster.new_targets().unwrap_or_default();
        assert_eq!(wanted.len(), ADDRESSES_MAX);
        assert!(wanted.contains(&master) && wanted.contains(&node(300)));
        // The next answer pushes nobody out.
        roster.resolved(&many, true, |ip| ip == master.ip, NOW);
        assert_eq!(roster.new_targets(), None);
    }
}
