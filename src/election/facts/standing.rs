//! ELECTION 2.6: the ranking of nodes. First counts what their copies are worth.

use alloc::string::ToString;
use core::cmp::Ordering;

use super::copies::CopyRanking;
use crate::settings::Ablation;
use crate::types::{CopyState, DataCopy, NodeId, WallTime};

/// What a node offers in an election.
#[derive(Clone, Debug)]
pub struct Rank {
    /// The node.
    pub node: NodeId,
    /// It has found a living master (4.3).
    pub sees_surviving_master: bool,
    /// It cannot promote its Redis now: it has failed recently, is a witness, or its Redis does not
    /// answer.
    pub cannot_promote: bool,
    /// The node is stopping: it leads only if its copy is better, and then hands over.
    pub stopping: bool,
    /// Its copy.
    pub copy: Option<DataCopy>,
    /// `--priority`; 0 is the lowest.
    pub priority: u32,
    /// Election timestamp.
    pub election_timestamp: WallTime,
}

/// 2.6 in full: the greater one ranks first.
pub fn compare_ranks(ranking: &CopyRanking, a: &Rank, b: &Rank, ablation: &Ablation) -> Ordering {
    let version = |rank: &Rank| rank.copy.map(|copy| copy.info.version);
    let priority = |rank: &Rank| if rank.priority == 0 { u32::MAX } else { rank.priority };
    let by_data = || match (&a.copy, &b.copy) {
        _ if ablation.ignore_data_in_rank => Ordering::Equal,
        (Some(a), Some(b)) => ranking.compare(a, b),
        (a, b) => {
            let has_data =
                |copy: &Option<DataCopy>| copy.is_some_and(|copy| copy.state != CopyState::Empty);
            has_data(a).cmp(&has_data(b))
        }
    };
    let has_data = |rank: &Rank| rank.copy.is_some_and(|copy| copy.state != CopyState::Empty);
    a.sees_surviving_master
        .cmp(&b.sees_surviving_master)
        // A node that failed to promote its copy still ranks before nodes without one.
        .then_with(|| {
            if ablation.ignore_data_in_rank {
                Ordering::Equal
            } else {
                has_data(a).cmp(&has_data(b))
            }
        })
        .then_with(|| b.cannot_promote.cmp(&a.cannot_promote))
        .then_with(by_data)
        .then_with(|| b.stopping.cmp(&a.stopping))
        .then_with(|| version(b).cmp(&version(a)))
        .then_with(|| priority(b).cmp(&priority(a)))
        .then_with(|| b.election_timestamp.cmp(&a.election_timestamp))
        .then_with(|| {
            if ablation.ips_as_text {
                return b.node.to_string().cmp(&a.node.to_string());
            }
            b.node.cmp(&a.node)
        })
}
