//! The headless Service: what it lists, and how its answers lie.

use hive_election::{Input, NodeId};

use crate::world::Micros;

/// How answers go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsMode {
    /// What is listed now.
    Live,
    /// What was listed this long ago.
    Stale(Micros),
    /// SERVFAIL, timeouts, an empty answer.
    Failing,
    /// There is no such name.
    NxDomain,
    /// One address family fails: a part of the list.
    Partial,
    /// A cache that shows this host only itself.
    OnlySelf,
}

#[derive(Debug)]
pub struct SimDns {
    /// What was listed since when, oldest first.
    history: Vec<(Micros, Vec<NodeId>)>,
    modes: [DnsMode; crate::network::MAX_HOSTS],
}

impl SimDns {
    pub fn new() -> SimDns {
        SimDns { history: vec![(0, Vec::new())], modes: [DnsMode::Live; crate::network::MAX_HOSTS] }
    }

    /// The list changed.
    pub fn set_records(&mut self, now: Micros, mut nodes: Vec<NodeId>) {
        nodes.sort_unstable();
        nodes.dedup();
        if self.history.last().is_none_or(|(_, last)| *last != nodes) {
            self.history.push((now, nodes));
        }
    }

    pub fn set_mode(&mut self, host: usize, mode: DnsMode) {
        self.modes[host] = mode;
    }

    pub fn set_all_modes(&mut self, mode: DnsMode) {
        self.modes.fill(mode);
    }

    /// What one host is told.
    pub fn resolve(&self, now: Micros, host: usize, me: NodeId) -> Input {
        let records_at = |time: Micros| {
            let known = self.history.iter().rev().find(|(since, _)| *since <= time);
            known.map(|(_, nodes)| nodes.clone()).unwrap_or_default()
        };
        let nodes = match self.modes[host] {
            DnsMode::Live => records_at(now),
            DnsMode::Stale(age) => records_at(now.saturating_sub(age)),
            DnsMode::Failing => Vec::new(),
            DnsMode::NxDomain => return Input::DnsResolved(Vec::new()),
            DnsMode::Partial => {
                let half = records_at(now).into_iter().enumerate().filter(|(i, _)| i % 2 == 0);
                return Input::DnsPartiallyResolved(half.map(|(_, node)| node).collect());
            }
            DnsMode::OnlySelf => vec![me],
        };
        if nodes.is_empty() { Input::DnsFailed } else { Input::DnsResolved(nodes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_live_stale_partial_or_none() {
        let node = |last: u8| NodeId::new([10, 0, 0, last].into(), 6390);
        let mut dns = SimDns::new();
        assert_eq!(dns.resolve(5, 0, node(1)), Input::DnsFailed, "an empty answer is none");
        dns.set_records(10, vec![node(2), node(1)]);
        dns.set_records(20, vec![node(3)]);
        assert_eq!(dns.resolve(25, 0, node(1)), Input::DnsResolved(vec![node(3)]));
        dns.set_mode(0, DnsMode::Stale(10));
        assert_eq!(dns.resolve(25, 0, node(1)), Input::DnsResolved(vec![node(1), node(2)]));
        dns.set_all_modes(DnsMode::Partial);
        assert_eq!(dns.resolve(15, 0, node(1)), Input::DnsPartiallyResolved(vec![node(1)]));
        dns.set_mode(0, DnsMode::OnlySelf);
        assert_eq!(dns.resolve(25, 0, node(7)), Input::DnsResolved(vec![node(7)]));
    }
}
