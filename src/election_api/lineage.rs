//! The id of a lineage, and the facts that it carries (ELECTION 2.4, 9.6).
//!
//! | bytes | hold |
//! |---|---|
//! | 0 to 4 | [`TAG`] |
//! | 5 | whether listed nodes were silent when the lineage began |
//! | 6 to 11 | when it began, or was last started without a member |
//! | 12 to 19 | random bytes that name the data set, and never change |
//!
//! Nodes of every version store and pass on the id, and with it these facts.

use crate::{HexId, LineageId, ReplId, WallTime};

/// The first releases use a plain replication id, which is random and lacks this tag.
const TAG: [u8; 5] = *b"hive1";

impl LineageId {
    /// The id of a lineage that begins now with an empty Redis.
    pub fn new_lineage(replid: ReplId, nodes_silent: bool, now: WallTime) -> LineageId {
        let mut id = replid.0;
        id[..5].copy_from_slice(&TAG);
        id[5] = u8::from(nodes_silent);
        id[6..12].copy_from_slice(&now.0.to_be_bytes()[2..]);
        HexId(id)
    }

    /// When the lineage began, and whether listed nodes were silent then; `None` without the tag.
    pub fn origin(self) -> Option<(WallTime, bool)> {
        let time = self.0[6..12].iter().fold(0, |time, byte| time << 8 | u64::from(*byte));
        self.0.starts_with(&TAG).then_some((WallTime(time), self.0[5] != 0))
    }

    /// The id with which this data set continues after `start-without`. It replaces this id even if
    /// the clock was set back.
    pub fn after_start_without(self, now: WallTime) -> LineageId {
        let earliest = WallTime(self.origin().unwrap_or_default().0.0 + 1);
        LineageId::new_lineage(self, false, now.max(earliest))
    }

    /// Whether both ids name one data set, although `start-without` may have changed one of them.
    pub fn is_same_data_set(self, other: LineageId) -> bool {
        self.0[12..] == other.0[12..]
    }

    /// Whether this id comes from a later `start-without` of the same data set.
    pub fn replaces(self, earlier: LineageId) -> bool {
        self.is_same_data_set(earlier) && self.origin() > earlier.origin()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_start_without_replaces_the_earlier_one_of_its_data_set() {
        for first in [HexId([7; 20]), LineageId::new_lineage(HexId([7; 20]), true, WallTime(50))] {
            let [second, third] = [60, 70].map(|now| first.after_start_without(WallTime(now)));
            assert!(second.replaces(first) && third.replaces(second));
            assert!(!second.replaces(third) && !first.replaces(second) && !third.replaces(third));
            assert!(third.after_start_without(WallTime(1)).replaces(third), "the clock went back");
            assert!(!HexId([8; 20]).after_start_without(WallTime(80)).replaces(first));
        }
    }
}
