//! ELECTION 4.9: the addresses at which nodes may be found. DNS only suggests addresses; the nodes
//! themselves report their state.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use crate::io::DialResult;
use crate::timing::{ADDRESS_REFRESH_INTERVAL, DNS_EMPTY_TIMEOUT};
use crate::types::{NodeId, Time};

/// Further addresses are ignored. No hive has as many nodes.
pub const MAX_ADDRESSES: usize = 256;

/// What is known of an address.
#[derive(Debug)]
pub struct AddressEntry {
    /// DNS (or `--peer`) lists it now.
    pub listed: bool,
    /// `--peer` lists it.
    pub fixed: bool,
    /// A reachable node heard a node there.
    gossiped: bool,
    /// A master may be there.
    may_be_master: bool,
    /// Since when it is dialled.
    pub added_at: Time,
    /// The last node that was found there.
    pub node: Option<NodeId>,
    /// How the newest dial ended, and when.
    pub last_dial: Option<(DialResult, Time)>,
}

/// All addresses.
#[derive(Debug)]
pub struct PeerAddresses {
    me: NodeId,
    map: BTreeMap<NodeId, AddressEntry>,
    uses_dns: bool,
    /// There are fixed peers, and whether this node is one of them.
    fixed_lists_me: Option<bool>,
    /// DNS has answered in full at least once.
    dns_answered: bool,
    /// The newest complete answer lists this node.
    lists_me: bool,
    /// Since when DNS has returned no address at all.
    dns_empty_since: Option<Time>,
    /// DNS lists more addresses than fit here.
    overflows: bool,
    /// The addresses that the driver dials.
    targets: Vec<NodeId>,
    /// DNS has said something since the last update.
    refresh_due: bool,
    refreshed_at: Time,
}

impl PeerAddresses {
    pub fn new(me: NodeId, fixed: &[NodeId], uses_dns: bool, now: Time) -> PeerAddresses {
        let mut table = PeerAddresses {
            me,
            map: BTreeMap::new(),
            uses_dns,
            fixed_lists_me: (!fixed.is_empty()).then(|| fixed.contains(&me)),
            dns_answered: !uses_dns,
            lists_me: !uses_dns,
            dns_empty_since: None,
            overflows: false,
            targets: Vec::new(),
            refresh_due: true,
            refreshed_at: now,
        };
        for &node in fixed.iter().filter(|node| **node != me) {
            let address = table.entry(node, true, now);
            if let Some(address) = address {
                (address.fixed, address.listed) = (true, true);
            }
        }
        table
    }

    /// Processes a DNS answer. Only a complete one removes addresses. There is always room for an
    /// address where a master is `named`.
    pub fn record_dns_answer(
        &mut self,
        addresses: &[NodeId],
        is_complete: bool,
        may_be_master: impl Fn(IpAddr) -> bool,
        now: Time,
    ) {
        self.refresh_due = true;
        if addresses.is_empty() {
            return self.record_empty_answer(now);
        }
        self.dns_empty_since = None;
        if is_complete {
            self.dns_answered = true;
            self.lists_me = addresses.iter().any(|address| self.is_me(*address));
            self.map.values_mut().for_each(|address| address.listed = address.fixed);
        }
        self.overflows = false;
        let me = self.me;
        for &node in addresses.iter().filter(|node| **node != me) {
            let may_be_master = may_be_master(node.ip);
            match self.entry(node, may_be_master, now) {
                Some(address) => (address.listed, address.may_be_master) = (true, may_be_master),
                None => self.overflows = true,
            }
        }
    }

    /// No service has an address. If there are fixed peers, that counts as an answer; otherwise it
    /// proves nothing.
    fn record_empty_answer(&mut self, now: Time) {
        let Some(fixed_lists_me) = self.fixed_lists_me else { return };
        let since = *self.dns_empty_since.get_or_insert(now);
        self.dns_answered = true;
        // Without this wait, nodes that only DNS lists could each promote a master before DNS lists
        // them.
        self.lists_me |= fixed_lists_me || now.since(since) >= DNS_EMPTY_TIMEOUT;
    }

    /// After a long sleep: all nodes must be heard again.
    pub fn reset_after_suspend(&mut self, now: Time) {
        self.dns_answered = !self.uses_dns;
        for address in self.map.values_mut() {
            address.added_at = now;
            // An existing link is not reported again.
            address.last_dial.take_if(|(result, _)| !matches!(result, DialResult::Node { .. }));
        }
    }

    /// A connection attempt has ended. Returns the node at this address, if one is known.
    pub fn record_dial(&mut self, addr: NodeId, result: DialResult, now: Time) {
        if let Some(address) = self.map.get_mut(&addr) {
            address.last_dial = Some((result, now));
            if let DialResult::Node { node, .. } = result {
                address.node = Some(node);
            }
        }
        if result == DialResult::Myself && self.uses_dns {
            self.lists_me |= self.map.get(&addr).is_some_and(|address| address.listed);
        }
    }

    /// Nodes that reachable peers hear. They are connected to as well, whatever DNS lists.
    pub fn record_gossiped(&mut self, nodes: impl Iterator<Item = NodeId>, now: Time) {
        self.map.values_mut().for_each(|address| address.gossiped = false);
        for node in nodes {
            if node != self.me
                && let Some(address) = self.entry(node, true, now)
            {
                address.gossiped = true;
            }
        }
    }

    /// Removes addresses that are no longer listed and at which no node is heard.
    pub fn prune(&mut self, is_heard: impl Fn(NodeId) -> bool) {
        self.map.retain(|node, address| {
            let identity = match address.last_dial {
                Some((DialResult::Node { node, .. }, _)) => node,
                _ => *node,
            };
            address.listed || address.fixed || address.gossiped || is_heard(identity)
        });
    }

    /// Whether the list is to be updated in this turn.
    pub fn begin_refresh(&mut self, now: Time) -> bool {
        let due = self.refresh_due || now.since(self.refreshed_at) >= ADDRESS_REFRESH_INTERVAL;
        if due {
            (self.refresh_due, self.refreshed_at) = (false, now);
        }
        due
    }

    /// The addresses to dial, if they are others than before.
    pub fn take_changed_targets(&mut self) -> Option<Vec<NodeId>> {
        if self.map.keys().eq(&self.targets) {
            return None;
        }
        self.targets = self.map.keys().copied().collect();
        Some(self.targets.clone())
    }

    /// Whether this address is dialled.
    pub fn is_target(&self, node: NodeId) -> bool {
        self.targets.contains(&node)
    }

    /// Whether DNS has answered in full at least once.
    pub fn has_dns_answered(&self) -> bool {
        self.dns_answered
    }

    /// Whether DNS lists more addresses than fit here.
    pub fn overflows(&self) -> bool {
        self.overflows
    }

    /// The listed addresses, except for those of this node.
    pub fn listed(&self) -> impl Iterator<Item = (NodeId, &AddressEntry)> {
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
    pub fn node_at(&self, addr: NodeId) -> NodeId {
        match self.map.get(&addr).and_then(|address| address.last_dial) {
            Some((DialResult::Node { node, .. }, _)) => node,
            _ => addr,
        }
    }

    /// How the newest dial of this address ended.
    pub fn last_dial(&self, addr: NodeId) -> Option<DialResult> {
        self.map.get(&addr).and_then(|address| address.last_dial).map(|(result, _)| result)
    }

    /// 4.9: whether every listed address was heard, has refused, or was silent for this long.
    pub fn all_accounted_for(
        &self,
        is_heard: impl Fn(NodeId) -> bool,
        timeout: Duration,
        now: Time,
    ) -> bool {
        self.listed().all(|(node, address)| {
            is_heard(self.node_at(node))
                || matches!(address.last_dial, Some((DialResult::Refused, _)))
                || now.since(address.added_at) >= timeout
        })
    }

    fn is_me(&self, node: NodeId) -> bool {
        let myself = || {
            let result = self.map.get(&node).and_then(|address| address.last_dial);
            matches!(result, Some((DialResult::Myself, _)))
        };
        node == self.me || myself()
    }

    /// The record of an address, which is created if necessary. If there is no room, an address
    /// that `matters` replaces one at which no node was ever found.
    fn entry(&mut self, node: NodeId, important: bool, now: Time) -> Option<&mut AddressEntry> {
        if self.map.len() >= MAX_ADDRESSES && !self.map.contains_key(&node) {
            let is_evictable = |(_, it): &(&NodeId, &AddressEntry)| {
                !it.fixed && !it.gossiped && !it.may_be_master && it.node.is_none()
            };
            let (last, _) = self.map.iter().rev().find(is_evictable).filter(|_| important)?;
            let last = *last;
            self.map.remove(&last);
        }
        Some(self.map.entry(node).or_insert(AddressEntry {
            listed: false,
            fixed: false,
            gossiped: false,
            may_be_master: false,
            added_at: now,
            node: None,
            last_dial: None,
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

    fn new_addresses(fixed: &[NodeId]) -> PeerAddresses {
        PeerAddresses::new(node(0), fixed, true, NOW)
    }

    #[test]
    fn fixed_peers_are_an_answer_where_dns_knows_no_name() {
        let mut table = self::new_addresses(&[node(1)]);
        assert!(!table.dns_answered);
        table.record_dns_answer(&[], true, |_| false, NOW);
        assert!(table.dns_answered && !table.lists_me(), "others may wait for the same name");
        table.record_dns_answer(&[], true, |_| false, NOW + DNS_EMPTY_TIMEOUT);
        assert!(table.lists_me());

        let mut listed = self::new_addresses(&[node(0), node(1)]);
        listed.record_dns_answer(&[], true, |_| false, NOW);
        assert!(listed.dns_answered && listed.lists_me());

        let mut alone = self::new_addresses(&[]);
        alone.record_dns_answer(&[], true, |_| false, NOW + DNS_EMPTY_TIMEOUT);
        assert!(!alone.dns_answered && !alone.lists_me());
    }

    #[test]
    fn an_empty_answer_removes_no_address() {
        let mut table = new_addresses(&[node(1)]);
        table.record_dns_answer(&[node(2)], true, |_| false, NOW);
        table.record_dns_answer(&[], true, |_| false, NOW);
        assert_eq!(table.listed().count(), 2);
    }

    #[test]
    fn important_addresses_replace_others_when_full() {
        let mut table = new_addresses(&[]);
        let many: Vec<NodeId> = (1..=300).map(node).collect();
        let master = node(299);
        table.record_dns_answer(&many, true, |ip| ip == master.ip, NOW);
        assert!(table.overflows);
        table.record_gossiped([node(300)].into_iter(), NOW);
        let targets = table.take_changed_targets().unwrap_or_default();
        assert_eq!(targets.len(), MAX_ADDRESSES);
        assert!(targets.contains(&master) && targets.contains(&node(300)));
        // The next answer pushes nobody out.
        table.record_dns_answer(&many, true, |ip| ip == master.ip, NOW);
        assert_eq!(table.take_changed_targets(), None);
    }
}
