//! What nodes report to people: it becomes a part of the story of the run, and must be complete (INV-49).

use hive_election::Cause;
use hive_election::events::{Event, EventKind, NewLeader};

use crate::world::World;

impl World {
    pub fn record_events(&mut self, host: usize, events: Vec<Event>) {
        self.trace.record(self.now, host, &events);
        for Event { epoch, kind, reason, .. } in events {
            self.log(host, || format!("[{epoch}] {kind:?}: {reason}"));
            if let EventKind::BecameLeader(new)
            | EventKind::EpochRenewed(new)
            | EventKind::FollowedLeader(new) = &kind
            {
                self.check_new_leader(host, new);
                self.invariants
                    .master_changes
                    .extend(new.master_changed().then_some((host, new.planned)));
            }
            let (run_id, data) = (self.hosts[host].redis.run_id, self.hosts[host].redis.data);
            let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
            match kind {
                EventKind::SteppedDown {
                    cause: Cause::SplitBrain | Cause::BetterReach,
                    lost_bytes,
                } => {
                    self.invariants.discardable_runs[host] = Some(run_id);
                    self.invariants.discarded.push(data);
                    sidecar.reported_lost_bytes = lost_bytes;
                }
                EventKind::BytesLost { bytes } => sidecar.reported_lost_bytes = Some(bytes),
                _ => {}
            }
            if !reason.is_empty() {
                sidecar.reported_reason = reason;
            }
        }
    }

    /// Each report continues the last one. A leadership that began after another one has a cause.
    fn check_new_leader(&mut self, host: usize, new: &NewLeader) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let last =
            sidecar.reported_leadership.replace(new.leadership).map(|last| last.master.run_id);
        let before = new.previous_master.map(|before| before.run_id);
        if before != last || (before.is_some() && new.cause == Cause::Started) {
            self.record_violation("INV-49", host, || format!("after {last:?} it reports {new:?}"));
        }
    }

    /// The master that a node has now was reported.
    pub fn check_master_reported(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let runs = [sidecar.observed.leadership, sidecar.reported_leadership]
            .map(|leadership| leadership.map(|leadership| leadership.master.run_id));
        if runs[0].is_some() && runs[0] != runs[1] {
            self.record_violation("INV-49", host, || format!("it has and reported {runs:?}"));
        }
    }
}
