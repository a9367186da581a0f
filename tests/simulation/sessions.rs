//! What the sessions of a hive's proxies have seen, and whether a route that keeps them may (INV-45).

use hive_election::{MovePolicy, Route, RunId};

use crate::history::WriteId;
use crate::world::World;

/// Replies remembered for one hive.
const MAX_TRACKED_REPLIES: usize = 256;

/// The sessions of one hive, each known by its last reply only.
#[derive(Debug)]
pub struct SessionTracker {
    master: Option<RunId>,
    /// Sessions whose last reply came later, in the hive's own time, are cut.
    alive_before: u64,
    /// When a write was acknowledged to a session, and which.
    acked: Vec<(u64, WriteId)>,
    /// What the last change of master left.
    pub move_policy: MovePolicy,
}

impl Default for SessionTracker {
    fn default() -> SessionTracker {
        SessionTracker {
            master: None,
            alive_before: u64::MAX,
            acked: Vec::new(),
            move_policy: MovePolicy::None,
        }
    }
}

impl World {
    /// A write of this master was acknowledged through this hive.
    pub fn record_session_ack(&mut self, host: usize, run_id: RunId, write: WriteId) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let at = now + sidecar.clock_offset;
        let sessions = &mut sidecar.sessions;
        if sessions.master == Some(run_id) {
            if sessions.acked.len() == MAX_TRACKED_REPLIES {
                sessions.acked.remove(0);
            }
            sessions.acked.push((at, write));
        }
    }

    /// INV-45: a session that goes on with another master has seen nothing that is not there.
    pub fn check_moved_sessions(&mut self, host: usize, route: &Route, move_policy: MovePolicy) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let sessions = &mut sidecar.sessions;
        let before = match move_policy {
            MovePolicy::None => 0,
            MovePolicy::Lossless => u64::MAX,
            MovePolicy::Failover { replied_before: before }
            | MovePolicy::Switchover { replied_before: before } => before.0,
        };
        sessions.alive_before = sessions.alive_before.min(before);
        let (run_id, alive) = (route.run_id(), sessions.alive_before);
        sessions.acked.retain(|(at, _)| *at < alive);
        let Some(run_id) = run_id else { return };
        sessions.alive_before = u64::MAX;
        if sessions.master.replace(run_id) == Some(run_id) {
            return;
        }
        sessions.move_policy = move_policy;
        let acked: Vec<WriteId> = sessions.acked.iter().map(|(_, write)| *write).collect();
        let Some(machine) = self.hosts.iter().find(|machine| machine.redis.run_id == run_id) else {
            return;
        };
        let data = machine.redis.data;
        let missing = acked
            .iter()
            .find(|write| !self.history.is_prefix(self.history.dataset_after(**write), data));
        if let Some(write) = missing {
            self.record_violation("INV-45", host, || {
                format!(
                    "a session that saw write {write} goes on with {run_id:?}, by {move_policy:?}"
                )
            });
        }
    }
}
