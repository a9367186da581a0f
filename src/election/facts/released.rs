//! How nodes of the first release rank copies: only by their offsets. With two rankings in one hive
//! no node could win an election, so this ranking is used while such a node takes part (2.6).

use core::cmp::Ordering;

use crate::facts::copies::same_history;
use crate::types::{Copy, CopyState, Passport};

/// The weight of a history: MiB of data, then keys.
type Weight = (u64, u64);

fn weight_of(passport: &Passport) -> Weight {
    (passport.dataset_bytes >> 20, passport.keys)
}

/// The weight of this copy's history, which is that of its furthest reachable copy.
fn weight(copies: &[Copy], copy: &Copy) -> Weight {
    let furthest = copies
        .iter()
        .filter(|other| other.state == CopyState::Complete && same_history(copy, other))
        .max_by_key(|other| other.offset);
    match furthest {
        Some(other) if other.offset > copy.offset => weight_of(&other.passport),
        _ => weight_of(&copy.passport),
    }
}

/// The greater copy ranks first. Copies of the same history are compared by offset, others by
/// weight.
pub(crate) fn by_data(copies: &[Copy], a: &Copy, b: &Copy) -> Ordering {
    let unread = |copy: &Copy| copy.state == CopyState::Coming && copy.root.is_none();
    if unread(a) || unread(b) {
        return unread(a).cmp(&unread(b));
    }
    let holds = |copy: &Copy| copy.state != CopyState::Blank;
    match (holds(a), holds(b)) {
        (true, true) if same_history(a, b) => a.offset.cmp(&b.offset).then(a.state.cmp(&b.state)),
        (true, true) => weight(copies, a).cmp(&weight(copies, b)),
        (a, b) => a.cmp(&b),
    }
}
