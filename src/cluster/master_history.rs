//! What a replica remembers of its master's reports. They show whether its copy is current, which
//! the state of the link does not: Redis takes old bytes in its socket for contact.

use std::collections::VecDeque;
use std::time::Duration;

use crate::identity::{NodeId, Shard};
use crate::report::{RedisState, Report, Server};
use crate::rules::misplaced_slots;
use crate::slots::Slots;

/// How far a current copy may lag behind the last report of its master. The life of a report is
/// added, because a report may have been that old when it was read.
const MAX_LAG: Duration = Duration::from_secs(2);

/// The masters that count for a majority, as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    owners: Vec<(NodeId, Slots)>,
    shards: Shard,
}

impl Configuration {
    /// `None` during a resize, in which masters gain or lose their vote without an election.
    pub fn of(report: &Report) -> Option<Configuration> {
        let server = report.server()?;
        let owners = server.table.nodes().filter(|node| node.has_slots());
        let mut owners: Vec<_> = owners.map(|node| (node.id, node.slots.clone())).collect();
        owners.sort_by_key(|(id, _)| *id);
        let shards = report.shards;
        let is_resizing = server.table.marked_slot.is_some()
            || (server.migration_starter.is_some()
                && !misplaced_slots(&server.table, shards).is_empty());
        (!is_resizing).then_some(Configuration { owners, shards })
    }
}

/// What the last reports of a master show.
#[derive(Clone, Debug, Default)]
pub struct LastContact {
    pub at: Duration,
    /// The configuration of the master, if the replica had had the same for two node timeouts.
    pub stable: Option<Configuration>,
    /// The current epoch of the master, on the same condition. Each vote raises it.
    pub stable_epoch: Option<u64>,
    /// The nodes that the master reached.
    pub reached: Vec<NodeId>,
    /// Its sidecar has reported that it no longer runs.
    pub has_ended: bool,
}

struct ReportedPosition {
    reported_at: Duration,
    replid: Option<String>,
    offset: u64,
}

#[derive(Default)]
pub(crate) struct MasterHistory {
    master: Option<NodeId>,
    /// The positions that count, oldest first.
    positions: VecDeque<ReportedPosition>,
    /// When the newest position was reported that the replica has reached.
    reached: Option<Duration>,
    /// The offset from which the master has the keys of all its slots. A replica that lags by a moment
    /// could otherwise lack a whole batch, with keys of any age.
    slots_offset: u64,
    pub last_contact: LastContact,
}

impl MasterHistory {
    /// The history for a sidecar that starts beside a running Redis. Only the setting that its
    /// predecessor has left there shows whether the copy was current.
    pub fn resume(now: Duration, me: &Server) -> MasterHistory {
        let silence = me.silence().filter(|_| me.open && me.electable);
        MasterHistory {
            master: me.table.myself.master(),
            reached: silence.and_then(|silence| now.checked_sub(silence)),
            ..MasterHistory::default()
        }
    }

    /// Takes in the reports of a turn. `stable` and `stable_epoch` are the replica's own
    /// configuration and current epoch, if they have not changed for two node timeouts.
    pub fn add(
        &mut self,
        now: Duration,
        me: &Server,
        others: &[&Report],
        stable: Option<&Configuration>,
        stable_epoch: Option<u64>,
    ) {
        let Some(entry) = self.master.and_then(|id| me.table.get(id)) else { return };
        for report in others.iter().filter(|report| Some(report.ip) == entry.ip) {
            self.last_contact.has_ended |= report.redis == RedisState::Gone;
            let is_master =
                |it: &&Server| it.open && it.is_master() && it.table.myself.id == entry.id;
            let Some(master) = report.server().filter(is_master) else { continue };
            let (replid, offset) = (master.replid.clone(), master.offset);
            self.positions.push_back(ReportedPosition { reported_at: now, replid, offset });
            self.slots_offset = master.slots_offset;
            // Such a master may reopen after a restart without asking this replica. The replica
            // would still reach the positions of a master that gets no writes.
            let myself = master.table.get(me.table.myself.id);
            if myself.is_some_and(|it| master.serves_without(it) || master.has_excluded(it)) {
                (self.positions, self.reached) = (VecDeque::new(), None);
            }
            let reached = master.table.nodes().filter(|node| !node.is_suspected());
            self.last_contact = LastContact {
                at: now,
                stable: Configuration::of(report).filter(|it| Some(it) == stable),
                stable_epoch: stable_epoch.filter(|it| *it == master.current_epoch),
                reached: reached.map(|node| node.id).collect(),
                has_ended: false,
            };
        }
    }

    /// Whether the replica has the recent writes of its master, in memory and on its volume.
    /// `members` is the number of nodes in the cluster.
    pub fn is_caught_up(
        &mut self,
        now: Duration,
        me: &Server,
        members: usize,
        report_life: Duration,
    ) -> bool {
        let max_lag = MAX_LAG + report_life;
        let last_report = self.positions.back().map(|it| it.reported_at);
        // A replica that is cut off from most nodes cannot tell whether its master still writes.
        let is_isolated = me.table.nodes().filter(|it| !it.is_suspected()).count() * 2 < members
            && last_report.or(self.reached).is_none_or(|at| now > at + max_lag);
        let master = me.table.myself.master();
        if master != self.master || is_isolated || !(me.open || me.is_linked()) {
            *self = MasterHistory { master, ..MasterHistory::default() };
        }
        let oldest = last_report.unwrap_or_default().saturating_sub(max_lag);
        self.positions.retain(|position| position.reported_at >= oldest);
        let is_reached = |it: &&ReportedPosition| me.has_reached(it.replid.as_deref(), it.offset);
        let reached = self.positions.iter().rfind(is_reached).map(|it| it.reported_at);
        self.reached = self.reached.max(reached).filter(|at| *at >= oldest);
        !me.rewriting_aof
            && me.offset >= self.slots_offset
            && !me.is_flushed
            && self.reached.is_some_and(|at| now <= at + me.max_replica_age())
    }
}
