//! ELECTION 2.6: the ranking of nodes. First counts what their copies are worth.

use alloc::string::ToString;
use core::cmp::Ordering;

use super::copies::Reach;
use crate::settings::Ablation;
use crate::types::{Copy, CopyState, NodeId, Wall};

/// What a node offers in an election.
#[derive(Clone, Debug)]
pub struct Standing {
    /// The node.
    pub node: NodeId,
    /// It has found a living master (4.3).
    pub living: bool,
    /// It cannot promote its Redis now: it has failed recently, is a witness, or its Redis does not
    /// answer.
    pub last: bool,
    /// The node is stopping: it leads only if its copy is better, and then hands over.
    pub stopping: bool,
    /// Its copy.
    pub copy: Option<Copy>,
    /// `--priority`; 0 is the lowest.
    pub priority: u32,
    /// Election timestamp.
    pub since: Wall,
}

/// 2.6 in full: the greater one ranks first.
pub fn rank(reach: &Reach, a: &Standing, b: &Standing, ablation: &Ablation) -> Ordering {
    let version = |s: &Standing| s.copy.map(|copy| copy.passport.version);
    let priority = |s: &Standing| if s.priority == 0 { u32::MAX } else { s.priority };
    let data = || match (&a.copy, &b.copy) {
        _ if ablation.ignore_passports => Ordering::Equal,
        (Some(a), Some(b)) => reach.by_data(a, b),
        (a, b) => {
            let holds = |copy: &Option<Copy>| copy.is_some_and(|c| c.state != CopyState::Blank);
            holds(a).cmp(&holds(b))
        }
    };
    let holds = |s: &Standing| s.copy.is_some_and(|copy| copy.state != CopyState::Blank);
    a.living
        .cmp(&b.living)
        // A node that failed to promote its copy still ranks before nodes without one.
        .then_with(|| {
            if ablation.ignore_passports { Ordering::Equal } else { holds(a).cmp(&holds(b)) }
        })
        .then_with(|| b.last.cmp(&a.last))
        .then_with(data)
        .then_with(|| b.stopping.cmp(&a.stopping))
        .then_with(|| version(b).cmp(&version(a)))
        .then_with(|| priority(b).cmp(&priority(a)))
        .then_with(|| b.since.cmp(&a.since))
        .then_with(|| {
            if ablation.ips_as_text {
                return b.node.to_string().cmp(&a.node.to_string());
            }
            b.node.cmp(&a.node)
        })
}
