//! Which writes enough copies have (8.3): what members confirm, and what the proxies know of it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::frame::MarkerAck;
use crate::types::{Epoch, RunId};

/// The newest marker that a member has confirmed.
#[derive(Clone, Copy, Debug)]
struct MemberAck {
    epoch: Epoch,
    number: u64,
    /// From the master's own node: the number of other copies that a write needs.
    required_copies: Option<u32>,
}

/// The confirmations of this node's markers.
#[derive(Debug, Default)]
pub struct MarkerAcks {
    members: BTreeMap<String, MemberAck>,
    /// The newest marker that enough copies have.
    confirmed: u64,
    /// The latest instruction to the proxies.
    awaited_master: Option<Option<(Epoch, RunId)>>,
}

impl MarkerAcks {
    /// A member confirms a marker. Returns the newest one that enough copies have, if that is news.
    pub fn add(&mut self, name: String, ack: &MarkerAck) -> Option<u64> {
        let MarkerAck { epoch, number, required_copies, .. } = *ack;
        let previous = self.members.get(&name).filter(|previous| previous.epoch >= epoch);
        if previous.is_none_or(|previous| previous.epoch == epoch && previous.number < number) {
            self.members.insert(name, MemberAck { epoch, number, required_copies });
        }
        let all = self.members.values().filter(|it| it.epoch == epoch);
        let (masters, others): (Vec<&MemberAck>, Vec<&MemberAck>) =
            all.partition(|it| it.required_copies.is_some());
        let master = masters.first()?;
        let mut others: Vec<u64> = others.into_iter().map(|it| it.number).collect();
        others.sort_unstable_by(|a, b| b.cmp(a));
        let copies = match master.required_copies.unwrap_or(0).checked_sub(1) {
            None => u64::MAX,
            Some(last) => others.get(last as usize).copied().unwrap_or(0),
        };
        let confirmed = copies.min(master.number);
        let is_new = confirmed > self.confirmed;
        self.confirmed = self.confirmed.max(confirmed);
        is_new.then_some(confirmed)
    }

    /// Replies of this master wait for copies; `None`: replies do not wait. Returns `false` if the proxies know that.
    pub fn set_awaited_master(&mut self, master: Option<(Epoch, RunId)>) -> bool {
        self.awaited_master.replace(master) != Some(master)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    #[test]
    fn a_marker_counts_when_the_master_and_enough_copies_have_it() {
        let ack = |epoch, number, required_copies| {
            let epoch = Epoch(epoch);
            MarkerAck { to: Incarnation(1), epoch, number, required_copies }
        };
        let mut acks = MarkerAcks::default();
        assert_eq!(acks.add("b".into(), &ack(1, 7, None)), None);
        assert_eq!(acks.add("a".into(), &ack(1, 9, Some(1))), Some(7));
        assert_eq!(acks.add("c".into(), &ack(1, 8, None)), Some(8));
        assert_eq!(acks.add("c".into(), &ack(1, 8, None)), None, "it is known");
        assert_eq!(acks.add("c".into(), &ack(2, 9, None)), None, "another epoch");
        assert_eq!(acks.add("a".into(), &ack(2, 10, Some(0))), Some(10), "none is needed");
    }

    #[test]
    fn an_instruction_is_given_once() {
        let mut acks = MarkerAcks::default();
        assert!(acks.set_awaited_master(None) && !acks.set_awaited_master(None));
        assert!(acks.set_awaited_master(Some((Epoch(1), RunId::NONE))));
    }
}
