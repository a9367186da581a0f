//! Which writes enough copies have (8.3): what members confirm, and what the proxies know of it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::frame::Confirm;
use crate::types::{Epoch, RunId};

/// The newest marker that a member has confirmed.
#[derive(Clone, Copy, Debug)]
struct Confirmed {
    epoch: Epoch,
    number: u64,
    /// From the master's own node: the number of other copies that a write needs.
    needs: Option<u32>,
}

/// The confirmations of this node's markers.
#[derive(Debug, Default)]
pub struct Confirms {
    members: BTreeMap<String, Confirmed>,
    /// The newest marker that enough copies have.
    told: u64,
    /// The latest instruction to the proxies.
    awaited: Option<Option<(Epoch, RunId)>>,
}

impl Confirms {
    /// A member confirms a marker. Returns the newest one that enough copies have, if that is news.
    pub fn add(&mut self, name: String, confirm: &Confirm) -> Option<u64> {
        let Confirm { epoch, number, needs, .. } = *confirm;
        let known = self.members.get(&name).filter(|known| known.epoch >= epoch);
        if known.is_none_or(|known| known.epoch == epoch && known.number < number) {
            self.members.insert(name, Confirmed { epoch, number, needs });
        }
        let all = self.members.values().filter(|it| it.epoch == epoch);
        let (masters, others): (Vec<&Confirmed>, Vec<&Confirmed>) =
            all.partition(|it| it.needs.is_some());
        let master = masters.first()?;
        let mut others: Vec<u64> = others.into_iter().map(|it| it.number).collect();
        others.sort_unstable_by(|a, b| b.cmp(a));
        let copies = match master.needs.unwrap_or(0).checked_sub(1) {
            None => u64::MAX,
            Some(last) => others.get(last as usize).copied().unwrap_or(0),
        };
        let confirmed = copies.min(master.number);
        let news = confirmed > self.told;
        self.told = self.told.max(confirmed);
        news.then_some(confirmed)
    }

    /// Replies of this master wait for copies; `None`: replies do not wait. Returns `false` if the proxies know that.
    pub fn wait_for(&mut self, master: Option<(Epoch, RunId)>) -> bool {
        self.awaited.replace(master) != Some(master)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    #[test]
    fn a_marker_counts_when_the_master_and_enough_copies_have_it() {
        let confirm = |epoch, number, needs| {
            let epoch = Epoch(epoch);
            Confirm { to: Incarnation(1), epoch, number, needs }
        };
        let mut confirms = Confirms::default();
        assert_eq!(confirms.add("b".into(), &confirm(1, 7, None)), None);
        assert_eq!(confirms.add("a".into(), &confirm(1, 9, Some(1))), Some(7));
        assert_eq!(confirms.add("c".into(), &confirm(1, 8, None)), Some(8));
        assert_eq!(confirms.add("c".into(), &confirm(1, 8, None)), None, "it is known");
        assert_eq!(confirms.add("c".into(), &confirm(2, 9, None)), None, "another epoch");
        assert_eq!(confirms.add("a".into(), &confirm(2, 10, Some(0))), Some(10), "none is needed");
    }

    #[test]
    fn an_instruction_is_given_once() {
        let mut confirms = Confirms::default();
        assert!(confirms.wait_for(None) && !confirms.wait_for(None));
        assert!(confirms.wait_for(Some((Epoch(1), RunId::NONE))));
    }
}
