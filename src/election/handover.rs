//! The data of this hive after another hive has taken it over (ELECTION 2.14).
//!
//! That hive accepts the writes now, so no Redis here may be a master. The other hive cannot talk
//! to these nodes: it makes the master a replica of [`RedisAddr::HANDED_OVER`]. From there the fact
//! spreads to every copy of the lineage, also to one that was cut off and leads by now.
//!
//! A handover includes a pause. That keeps the copies as they are, and older nodes know no more.
//!
//! [`RedisAddr::HANDED_OVER`]: crate::RedisAddr::HANDED_OVER

use alloc::string::String;
use core::cmp::Ordering;

use crate::frame::{Handover, Heartbeat};
use crate::role::is_plausible;
use crate::{AdminResult, Cause, DataCopy, Election, LineageId, NodeId, RedisRole, RunId, Time};

#[derive(Debug, Default)]
pub(crate) struct HandoverState {
    pub(crate) newest: Handover,
    /// The local Redis, once `newest` is known to be about its copy.
    holder: Option<RunId>,
    /// The Redis whose stored counter has been read.
    recovered: Option<RunId>,
    /// The local Redis, while it has the address that signals the handover.
    signalled: Option<RunId>,
    /// When `newest` last changed.
    changed_at: Time,
}

impl Election {
    /// Adopts what a peer knows if it is newer, and is about this node's data.
    pub(crate) fn record_handover(&mut self, from: NodeId, heartbeat: &Heartbeat) {
        let known = self.pause.handover.newest.counter;
        let theirs = heartbeat.handover.or_else(|| self.handover_of_older_node(from, heartbeat));
        let newer = theirs.filter(|it| it.counter > known && is_plausible(it.counter, known));
        if let Some(newer) = newer.filter(|it| self.is_own_lineage(it.lineage, heartbeat.copy)) {
            self.set_handover(newer);
        }
    }

    /// An older node has no counter for handovers, so the counter of its pause shows what is new.
    fn handover_of_older_node(&self, from: NodeId, heartbeat: &Heartbeat) -> Option<Handover> {
        let (known, pause) = (self.pause.handover.newest, heartbeat.pause?);
        let counter = known.counter + 1;
        if known.is_in_force() {
            let took_back = !pause.paused && pause.node == from;
            let is_new = pause.counter > self.pause.counter();
            return (took_back && is_new).then_some(Handover { counter, ..known });
        }
        let lineage = heartbeat.copy?.lineage?;
        let is_new = pause.counter >= self.pause.counter();
        (heartbeat.handed_over && is_new).then_some(Handover { lineage, counter })
    }

    /// Whether this node has, or is going to get, the data of this lineage. `theirs` is the copy
    /// of the node that names it.
    fn is_own_lineage(&self, lineage: LineageId, theirs: Option<DataCopy>) -> bool {
        if let Some(incoming) = self.incoming_lineage() {
            return incoming == lineage;
        }
        // An empty node of a standby site is there to copy the hive that has taken over.
        let Some(own) = self.copy_with_data() else { return !self.settings.is_standby_site };
        let theirs = theirs.filter(|copy| copy.lineage == Some(lineage));
        own.lineage == Some(lineage)
            || theirs.is_some_and(|theirs| self.ranking().same_lineage(&own, &theirs))
    }

    /// The lineage of the leader's master, if this node has no data or worse data of another one.
    fn incoming_lineage(&self) -> Option<LineageId> {
        let lineage = self.leadership()?.master.lineage;
        let Some(own) = self.copy_with_data() else { return Some(lineage) };
        let master = self.master_copy().filter(|_| own.lineage != Some(lineage))?;
        let ranking = self.ranking();
        let is_worse = ranking.compare(&own, &master) == Ordering::Less;
        (is_worse && !ranking.same_lineage(&own, &master)).then_some(lineage)
    }

    fn copy_with_data(&self) -> Option<DataCopy> {
        self.local.copy().filter(DataCopy::has_data)
    }

    fn set_handover(&mut self, handover: Handover) {
        if self.pause.is_handed_over() && !handover.is_in_force() {
            // The peers may be in a later pause by now, which a resume would end too.
            self.pause.forget();
        }
        (self.pause.handover.newest, self.pause.handover.changed_at) = (handover, self.now());
    }

    /// Takes the data back. The caller ends the pause.
    pub(crate) fn end_handover(&mut self) {
        self.pause.handover.newest.counter += u64::from(self.pause.is_handed_over());
    }

    /// Notices that a handover begins or is undone, and keeps this node from having a master.
    pub(crate) fn refresh_handover(&mut self) {
        self.refresh_handover_lineage();
        if !self.pause.is_handed_over() {
            self.pause.handover.signalled = None;
            let Some(lineage) = self.signalled_lineage() else { return };
            let counter = self.pause.handover.newest.counter + 1;
            self.set_handover(Handover { lineage, counter });
        }
        let info = self.local.info();
        let master = info.filter(|info| info.role == RedisRole::Master).map(|info| info.run_id);
        if master.is_some() && master == self.pause.handover.signalled {
            // No node promotes a Redis now, so a person or the other hive has undone the cutover.
            self.end_handover();
            self.pause.resume(self.settings.me);
            return;
        }
        self.pause.handover.signalled = info.filter(|it| it.is_handed_over()).map(|it| it.run_id);
        self.pause.start(None, self.settings.me);
        // A peer may see the signal first. Detaching that Redis by an older `INFO` would erase it.
        let is_fresh = self.local.read_since(self.pause.handover.changed_at).is_some();
        self.local.deposed |= master.is_some() && is_fresh;
        if self.role.is_leader() {
            let reason = String::from("another hive has taken over the data");
            self.step_down(Cause::RedisLost, reason, None, true);
        }
    }

    /// Ties the counter to the local copy, and forgets a counter that is about other data.
    fn refresh_handover_lineage(&mut self) {
        let (own, known) = (self.copy_with_data(), self.pause.handover.newest);
        let holder = own.map(|own| own.info.run_id);
        // The id of a lineage may change while the copy stays the same (rule 2.4).
        let is_held = holder.is_some() && holder == self.pause.handover.holder;
        let is_held = is_held && self.incoming_lineage().is_none();
        if known.counter > 0 && !is_held && !self.is_own_lineage(known.lineage, None) {
            self.set_handover(Handover::default());
        }
        let run_id = self.local.run_id().filter(|run| Some(*run) != self.pause.handover.recovered);
        if let Some(stored) = run_id.and_then(|run_id| self.metadata.get(run_id)) {
            self.pause.handover.recovered = run_id;
            let counter = stored.filter(|_| own.is_some()).map_or(0, |stored| stored.handovers);
            let counter = counter.max(self.volume.stored_record().map_or(0, |it| it.handovers));
            if counter > self.pause.handover.newest.counter && is_plausible(counter, 0) {
                self.set_handover(Handover { counter, ..known });
            }
        }
        let lineage = self.incoming_lineage().or(own.and_then(|own| own.lineage));
        let state = &mut self.pause.handover;
        state.holder = holder;
        state.newest.lineage = lineage.unwrap_or(state.newest.lineage);
    }

    /// The lineage of a master that signals a new handover. Only an `INFO` from the current epoch
    /// counts, because an older one may show a handover that has ended.
    fn signalled_lineage(&mut self) -> Option<LineageId> {
        let Some(master) = self.leadership().map(|leadership| leadership.master) else {
            // The sidecar may have ended before it stored the first handover, or was an older one.
            let is_first = self.pause.handover.newest.counter == 0;
            let mut peers = self.peers.heartbeats(self.now());
            let no_leader =
                self.role.candidate().is_some() && peers.all(|(_, _, it)| it.following.is_none());
            let own = self.local.copy().filter(|own| own.info.is_handed_over());
            return own.filter(|_| is_first && no_leader)?.lineage;
        };
        let since = self.role.update_epoch_since(self.now());
        let own = self.local.info().zip(self.local.read_at());
        let own = own.filter(|(own, _)| own.run_id == master.run_id);
        let watched = self.watch.of_run(master.run_id).and_then(|it| it.info);
        let mut readings = own.into_iter().chain(watched);
        readings.any(|(info, at)| at > since && info.is_handed_over()).then_some(master.lineage)
    }

    /// Refuses to end or limit the pause of a handover, so that this hive accepts no writes by
    /// mistake.
    pub(crate) fn refuse_resume(&mut self, token: u64) {
        let message = "another hive has taken over the data of this one, and serves the clients. \
                       If that hive has failed, run `redis-hive resume --take-back`: \
                       this hive then continues with its data from before";
        self.respond(token, AdminResult::Conflict, message);
    }
}
