//! What nodes report to people: it becomes a part of the story of the run, and must be complete (INV-49).

use hive_election::Cause;
use hive_election::events::{Event, EventKind, NewLeader};

use crate::world::World;

impl World {
    pub fn told(&mut self, host: usize, events: Vec<Event>) {
        self.trace.add(self.now, host, &events);
        for Event { epoch, kind, reason, .. } in events {
            self.tell(host, || format!("[{epoch}] {kind:?}: {reason}"));
            if let EventKind::Leads(new) | EventKind::LeadsOn(new) | EventKind::Follows(new) = &kind
            {
                self.check_new_leader(host, new);
                self.checks.moves.extend(new.has_moved().then_some((host, new.planned)));
            }
            let (run_id, data) = (self.hosts[host].redis.run_id, self.hosts[host].redis.data);
            let Some(hive) = self.hosts[host].hive.as_mut() else { return };
            match kind {
                EventKind::SteppedDown { cause: Cause::Rivals | Cause::Reach, discards } => {
                    self.checks.gave_up[host] = Some(run_id);
                    self.checks.discarded.push(data);
                    hive.discards = discards;
                }
                EventKind::BytesLost { bytes } => hive.discards = Some(bytes),
                _ => {}
            }
            if !reason.is_empty() {
                hive.reported = reason;
            }
        }
    }

    /// Each report continues the last one. A leadership that began after another one has a cause.
    fn check_new_leader(&mut self, host: usize, new: &NewLeader) {
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        let last = hive.told.replace(new.leadership).map(|last| last.master.run_id);
        let before = new.before.map(|before| before.run_id);
        if before != last || (before.is_some() && new.cause == Cause::Started) {
            self.violated("INV-49", host, || format!("after {last:?} it reports {new:?}"));
        }
    }

    /// The master that a node has now was reported.
    pub fn check_told(&mut self, host: usize) {
        let Some(hive) = self.hosts[host].hive.as_ref() else { return };
        let runs = [hive.seen.leadership, hive.told].map(|led| led.map(|led| led.master.run_id));
        if runs[0].is_some() && runs[0] != runs[1] {
            self.violated("INV-49", host, || format!("it has and reported {runs:?}"));
        }
    }
}
