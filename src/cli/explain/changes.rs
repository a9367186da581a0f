//! Finds changes of the leader in the journals of nodes.

use std::net::SocketAddr;

use hive_status::journal::Transition;

/// The kinds of entries that begin an epoch.
const LEADERSHIPS: [&str; 4] = ["failover", "switchover", "leads", "follows"];

/// The epochs in a journal.
pub fn epochs(transitions: &[Transition]) -> String {
    let mut epochs = leaderships(transitions).map(|it| it.epoch);
    match (epochs.next(), epochs.next_back()) {
        (None, _) => "none".to_owned(),
        (Some(only), None) => format!("epoch {only}"),
        (Some(first), Some(last)) => format!("epochs {first} to {last}"),
    }
}

fn leaderships(transitions: &[Transition]) -> impl DoubleEndedIterator<Item = &Transition> {
    transitions.iter().filter(|it| LEADERSHIPS.contains(&it.kind.as_str()))
}

/// The change that began this epoch. Without an epoch: the last one with a new master, or else the last one.
pub(super) fn chosen(transitions: &[Transition], epoch: Option<u64>) -> Option<&Transition> {
    if let Some(epoch) = epoch {
        return leaderships(transitions).rfind(|it| it.epoch == epoch);
    }
    let moved = |it: &&Transition| {
        ["failover", "switchover"].contains(&it.kind.as_str()) || it.bytes_given_up > Some(0)
    };
    leaderships(transitions).rfind(moved).or_else(|| leaderships(transitions).next_back())
}

/// The change that made this Redis the master, or else the oldest known change with this master.
pub fn since(master: Option<SocketAddr>, transitions: &[Transition]) -> Option<&Transition> {
    let mut since = None;
    for it in leaderships(transitions).rev() {
        if it.to.is_none() || it.to != master {
            break;
        }
        since = Some(it);
        if it.from != it.to {
            break;
        }
    }
    since
}
