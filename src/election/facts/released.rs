//! How nodes of the first release rank copies: only by their offsets. With two rankings in one hive
//! no node could win an election, so this ranking is used while such a node takes part (2.6).

use core::cmp::Ordering;

use crate::facts::copies::directly_related;
use crate::types::{CopyState, DataCopy, ReplicationInfo};

/// The weight of a history: MiB of data, then keys.
type LegacyWeight = (u64, u64);

fn legacy_weight(info: &ReplicationInfo) -> LegacyWeight {
    (info.dataset_bytes >> 20, info.keys)
}

/// The weight of this copy's history, which is that of its furthest reachable copy.
fn legacy_lineage_weight(copies: &[DataCopy], copy: &DataCopy) -> LegacyWeight {
    let furthest = copies
        .iter()
        .filter(|other| other.state == CopyState::Complete && directly_related(copy, other))
        .max_by_key(|other| other.offset);
    match furthest {
        Some(other) if other.offset > copy.offset => legacy_weight(&other.info),
        _ => legacy_weight(&copy.info),
    }
}

/// The greater copy ranks first. Copies of the same history are compared by offset, others by
/// weight.
pub(crate) fn compare_by_offset(copies: &[DataCopy], a: &DataCopy, b: &DataCopy) -> Ordering {
    let is_loading_unknown =
        |copy: &DataCopy| copy.state == CopyState::Loading && copy.lineage.is_none();
    if is_loading_unknown(a) || is_loading_unknown(b) {
        return is_loading_unknown(a).cmp(&is_loading_unknown(b));
    }
    let has_data = |copy: &DataCopy| copy.state != CopyState::Empty;
    match (has_data(a), has_data(b)) {
        (true, true) if directly_related(a, b) => {
            a.offset.cmp(&b.offset).then(a.state.cmp(&b.state))
        }
        (true, true) => legacy_lineage_weight(copies, a).cmp(&legacy_lineage_weight(copies, b)),
        (a, b) => a.cmp(&b),
    }
}
