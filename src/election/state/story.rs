//! Events that were not reported yet, and the facts that the next ones need.

use alloc::vec::Vec;

use crate::cause::Cause;
use crate::events::{Event, EventKind};
use crate::facts::copies::lost_bytes;
use crate::timing::{
    LEADERLESS_REPORT_DELAY, LEADERLESS_REPORT_DELAY_AT_START, LEADERLESS_REPORT_INTERVAL,
};
use crate::types::{Epoch, Leadership, NodeId, ReplicationInfo, Time};

/// The story of the present change.
#[derive(Debug, Default)]
pub struct EventLog {
    events: Vec<Event>,
    cause: Option<Cause>,
    /// What the last master reported last, and how often data had been replaced on purpose by then.
    last_master: Option<(ReplicationInfo, u16)>,
    /// The bytes that the losing one of two leaders has alone, until there is another master. The inner `None`: unknown.
    split_brain_loss: Option<Option<u64>>,
    /// When the lack of a leader was last reported.
    leaderless_reported_at: Option<Time>,
    /// The last peer that reported an order to lead, and the epoch of that order.
    transfer_target: Option<(NodeId, Epoch)>,
}

impl EventLog {
    /// Adds an event.
    pub fn push(&mut self, event: Event) {
        if let EventKind::LeaderLost { cause } | EventKind::SteppedDown { cause, .. } = event.kind {
            self.cause = Some(cause);
        }
        self.events.push(event);
    }

    /// The events since the last call.
    pub fn take(&mut self) -> Vec<Event> {
        core::mem::take(&mut self.events)
    }

    /// Why the last leadership ended, until there is a leader again.
    pub fn cause(&self) -> Option<Cause> {
        self.cause
    }

    /// The last leader ordered this node to lead, whatever happened before.
    pub fn record_own_transfer(&mut self) {
        self.cause = Some(Cause::Planned);
    }

    /// A peer reports that it was ordered to lead in this epoch.
    pub fn record_peer_transfer(&mut self, peer: NodeId, epoch: Epoch) {
        self.transfer_target = Some((peer, epoch));
    }

    /// Whether the leader reported an order for this leadership.
    pub fn was_transferred(&self, leadership: &Leadership) -> bool {
        self.transfer_target == Some((leadership.leader, leadership.epoch))
    }

    /// There is a leader again.
    pub fn record_leader_found(&mut self) {
        (self.cause, self.leaderless_reported_at) = (None, None);
    }

    /// Two leaders have compared their data, and this one loses.
    pub fn set_split_brain_loss(&mut self, bytes: Option<u64>) {
        self.split_brain_loss = Some(bytes);
    }

    /// What this node loses, if it knows that.
    pub fn split_brain_loss(&self) -> Option<u64> {
        self.split_brain_loss.flatten()
    }

    /// The master reports this. If it is another one than before, returns how many bytes it lacks. `restores` counts how
    /// often data was replaced on purpose (2.11): such data is not lost.
    pub fn record_master_info(&mut self, master: ReplicationInfo, restores: u16) -> Option<u64> {
        let before = self.last_master.filter(|(before, _)| before.run_id != master.run_id);
        if before.is_some() || self.last_master.is_none_or(|(it, _)| it.offset <= master.offset) {
            self.last_master = Some((master, restores));
        }
        let (before, previous_restores) = before?;
        let lost = if restores > previous_restores { 0 } else { lost_bytes(&before, &master) };
        self.split_brain_loss.take().unwrap_or(Some(lost))
    }

    /// Whether to report now that there is no leader `since` then: after a while, longer at a start, and then every minute.
    pub fn should_report_leaderless(&mut self, since: Time, is_starting: bool, now: Time) -> bool {
        let delay =
            if is_starting { LEADERLESS_REPORT_DELAY_AT_START } else { LEADERLESS_REPORT_DELAY };
        let due = self
            .leaderless_reported_at
            .map_or(since + delay, |reported| reported + LEADERLESS_REPORT_INTERVAL);
        if now >= due {
            self.leaderless_reported_at = Some(now);
        }
        now >= due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::INFO;
    use crate::types::{HexId, ReplId};

    fn master(run: u8, offset: u64, continues: Option<(ReplId, u64)>) -> ReplicationInfo {
        let (replid2, second_offset) = continues.unwrap_or_default();
        let replid = HexId([run; 20]);
        ReplicationInfo { run_id: replid, replid, replid2, second_offset, offset, ..INFO }
    }

    #[test]
    fn a_new_master_is_compared_with_the_last_report_of_the_old_one() {
        let mut log = EventLog::default();
        assert_eq!(log.record_master_info(master(1, 1_000, None), 0), None);
        assert_eq!(log.record_master_info(master(1, 900, None), 0), None, "old news");
        let new = master(2, 905, Some((HexId([1; 20]), 901)));
        assert_eq!(log.record_master_info(new, 0), Some(100));
        assert_eq!(log.record_master_info(new, 0), None, "it is reported once");
        assert_eq!(log.record_master_info(master(3, 7, None), 1), Some(0), "restored data");
    }

    #[test]
    fn the_split_brain_loss_replaces_the_estimate() {
        for loss in [Some(2_707), None] {
            let mut log = EventLog::default();
            log.record_master_info(master(1, 1_000, None), 0);
            log.set_split_brain_loss(loss);
            assert_eq!(log.split_brain_loss(), loss);
            assert_eq!(log.record_master_info(master(2, 5, None), 0), loss);
            assert_eq!(log.record_master_info(master(3, 5, None), 0), Some(5), "it counts once");
        }
    }

    #[test]
    fn the_lack_of_a_leader_is_reported_after_a_while_and_every_minute() {
        let count_reports = |is_starting: bool, times: &[u64]| {
            let mut log = EventLog::default();
            let ms =
                |ms: &&u64| log.should_report_leaderless(Time(0), is_starting, Time(**ms * 1_000));
            times.iter().filter(ms).count()
        };
        assert_eq!(count_reports(true, &[0, 9_999]), 0, "a start takes a while");
        assert_eq!(count_reports(true, &[0, 10_000, 10_100, 69_999]), 1);
        assert_eq!(count_reports(true, &[0, 10_000, 70_000]), 2);
        assert_eq!(count_reports(false, &[0, 999]), 0, "an election is no reason to worry");
        assert_eq!(count_reports(false, &[0, 1_000, 1_100]), 1);
    }
}
