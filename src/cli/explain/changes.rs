//! Finds changes of the leader in the journals of nodes.

use std::net::SocketAddr;

use hive_status::journal::Transition;

/// The kinds of entries that begin an epoch.
const LEADER_CHANGE_KINDS: [&str; 4] = ["failover", "switchover", "leads", "follows"];

/// The epochs in a journal.
pub fn format_epoch_range(transitions: &[Transition]) -> String {
    let mut epochs = leader_changes(transitions).map(|it| it.epoch);
    match (epochs.next(), epochs.next_back()) {
        (None, _) => "none".to_owned(),
        (Some(only), None) => format!("epoch {only}"),
        (Some(first), Some(last)) => format!("epochs {first} to {last}"),
    }
}

fn leader_changes(transitions: &[Transition]) -> impl DoubleEndedIterator<Item = &Transition> {
    transitions.iter().filter(|it| LEADER_CHANGE_KINDS.contains(&it.kind.as_str()))
}

/// The change that began this epoch. Without an epoch: the last one with a new master, or else the last one.
pub(super) fn select_transition(
    transitions: &[Transition],
    epoch: Option<u64>,
) -> Option<&Transition> {
    if let Some(epoch) = epoch {
        return leader_changes(transitions).rfind(|it| it.epoch == epoch);
    }
    let moved_master = |it: &&Transition| {
        ["failover", "switchover"].contains(&it.kind.as_str()) || it.bytes_given_up > Some(0)
    };
    leader_changes(transitions)
        .rfind(moved_master)
        .or_else(|| leader_changes(transitions).next_back())
}

/// The change that made this Redis the master, or else the oldest known change with this master.
pub fn master_since(master: Option<SocketAddr>, transitions: &[Transition]) -> Option<&Transition> {
    let mut earliest = None;
    for it in leader_changes(transitions).rev() {
        if it.to.is_none() || it.to != master {
            break;
        }
        earliest = Some(it);
        if it.from != it.to {
            break;
        }
    }
    earliest
}
