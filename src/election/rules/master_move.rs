//! Whether the master of this leader must move, and why (ELECTION 4.8, 6).
//!
//! Invariant: only a lost master moves without a switchover. For every other reason it keeps serving
//! until a successor has all its writes.
//!
//! Another node can give a reason too, which names the successor: it has a better copy
//! (`roles::leader`), restored data (`successor`), or is better connected (`better_reach`).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::rules::{Recorder, SyncReplicas};
use crate::{Cause, Master, RedisRole, ReplicationInfo};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MoveReason {
    /// The master is gone, silent, restarted or demoted, as the text says.
    Lost(String),
    Stopping,
    /// The leader waits a while for the sidecar of the master to return (rule 4.3).
    NoSidecar,
    LowPriority,
    CannotConfirm,
    CannotRecord,
    BetterReach,
    /// The successor has restored data, so it need not catch up with the master (rule 2.11).
    Restore,
}

impl MoveReason {
    pub(crate) fn cause(&self) -> Cause {
        match self {
            MoveReason::Lost(_) => Cause::RedisLost,
            MoveReason::Stopping | MoveReason::NoSidecar => Cause::Planned,
            MoveReason::LowPriority | MoveReason::BetterReach => Cause::Unfit,
            MoveReason::CannotConfirm | MoveReason::CannotRecord => Cause::Unfit,
            MoveReason::Restore => Cause::BetterCopy,
        }
    }

    pub(crate) fn describe(&self) -> &str {
        match self {
            MoveReason::Lost(text) => text,
            MoveReason::Stopping => "is stopping",
            MoveReason::NoSidecar => "leads for a master without a sidecar",
            MoveReason::LowPriority => "has --priority 0",
            MoveReason::CannotConfirm => "cannot confirm writes",
            MoveReason::CannotRecord => "cannot record its copy on its disk",
            MoveReason::BetterReach => "reaches fewer nodes",
            MoveReason::Restore => "lacks the restored data",
        }
    }
}

/// Why the master of this leader must move, the most urgent reason first; empty if it may stay.
/// `is_switching` says that a switchover may have demoted it.
pub(crate) fn reasons(
    facts: &Facts,
    sync: &SyncReplicas,
    recorder: &Recorder,
    is_switching: bool,
) -> Vec<MoveReason> {
    let is_local = facts.has_local_master();
    let reasons = [
        loss_reason(facts, is_switching).map(MoveReason::Lost),
        facts.role.is_stopping().then_some(MoveReason::Stopping),
        (!is_local).then_some(MoveReason::NoSidecar),
        (is_local && facts.settings.priority == 0).then_some(MoveReason::LowPriority),
        (is_local && sync.cannot_confirm_writes(facts)).then_some(MoveReason::CannotConfirm),
        (is_local && recorder.should_hand_over_to_record(facts))
            .then_some(MoveReason::CannotRecord),
    ];
    reasons.into_iter().flatten().filter(|_| facts.role.is_leader()).collect()
}

/// Why the master counts as lost; `None` if it does not (rule 4.8). If somebody else has
/// demoted it, the leader steps down and does not promote it again.
fn loss_reason(facts: &Facts, is_switching: bool) -> Option<String> {
    let Master { addr, run_id, .. } = facts.role.own_leadership()?.master;
    let is_overdue = |since| facts.elapsed(since) >= facts.settings.redis_timeout;
    // A running switchover demotes the master too, which does not count. A master whose data another
    // hive has taken over always counts.
    let is_demoted = |info: ReplicationInfo| {
        info.role != RedisRole::Master && (info.is_taken_over() || !is_switching)
    };
    if addr == facts.settings.redis {
        let info = facts.local.info().filter(|_| !ablated!(facts, keep_leading_after_restart));
        return Some(String::from(match info {
            _ if facts.local.is_gone() => "the master's Redis is gone",
            _ if facts.local.silent_since().is_some_and(is_overdue) => {
                "the master's Redis does not answer"
            }
            Some(info) if info.run_id != run_id => "the master's Redis was restarted",
            Some(info) if is_demoted(info) => "another program demoted the master's Redis",
            _ => return None,
        }));
    }
    // The permanent connection may still lead to the previous master, whose state says nothing
    // about this one.
    let watched = facts.watch.of_run(run_id)?;
    let addr = watched.master.addr;
    Some(match watched.info {
        _ if watched.gone => format!("the master {addr} is gone or restarted"),
        _ if watched.silent_since.is_some_and(is_overdue) => {
            format!("the master {addr} does not answer")
        }
        Some((info, _)) if is_demoted(info) => format!("another program demoted the master {addr}"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;
    use crate::examples::{default_settings, replication_info};

    #[test]
    fn a_demoted_master_is_lost_unless_a_switchover_has_demoted_it() {
        let mut facts = Facts::example(Settings { priority: 0, ..default_settings() });
        let (sync, recorder) = (SyncReplicas::new(), Recorder::default());
        facts.join_leader(1);
        facts.local.record_info(replication_info(1, Some(2)), facts.now());
        assert_eq!(reasons(&facts, &sync, &recorder, true), [MoveReason::LowPriority]);
        assert_eq!(reasons(&facts, &sync, &recorder, false)[0].cause(), Cause::RedisLost);
    }
}
