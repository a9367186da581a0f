//! A *site takeover*: another hive has taken over the data of this one (ELECTION 2.14).
//!
//! Invariant: no Redis here is a master while that hive accepts the writes.
//!
//! The other hive cannot talk to these nodes: it makes the master a replica of
//! [`RedisAddr::TAKEN_OVER`]. From there the fact spreads to every copy of the lineage, also to one
//! that was cut off and leads by now.
//!
//! A takeover includes a pause. That keeps the copies as they are, and older nodes know no more.
//!
//! [`RedisAddr::TAKEN_OVER`]: crate::RedisAddr::TAKEN_OVER

use core::cmp::Ordering;
use core::time::Duration;

use crate::facts::Facts;
use crate::facts::epochs::is_plausible;
use crate::frame::{Heartbeat, SiteTakeover};
use crate::rules::{PauseState, ranking};
use crate::{DataCopy, LineageId, NodeId, NodeRole, RedisRole, RunId, Time};

/// How long clients are held for the records of a takeover. The other hive has given up by then.
const TAKEOVER_RECORD_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct SiteTakeoverState {
    newest: SiteTakeover,
    /// The local Redis, once `newest` is known to be about its copy.
    holder: Option<RunId>,
    /// The Redis whose stored counter has been read.
    recovered: Option<RunId>,
    /// The local Redis, while it has the address that signals the takeover.
    signalled: Option<RunId>,
    /// When `newest` last changed.
    changed_at: Time,
}

impl PauseState {
    /// Adopts what a peer knows if it is newer, and is about this node's data.
    pub(crate) fn record_takeover(&mut self, facts: &Facts, from: NodeId, heartbeat: &Heartbeat) {
        let known = self.takeover().counter;
        let theirs = heartbeat.handover.or_else(|| self.takeover_of_older_node(from, heartbeat));
        let newer = theirs.filter(|it| it.counter > known && is_plausible(it.counter, known));
        if let Some(newer) = newer.filter(|it| is_own_lineage(facts, it.lineage, heartbeat.copy)) {
            self.set_takeover(facts, newer);
        }
    }

    /// An older node has no counter for takeovers, so the counter of its pause shows what is new.
    fn takeover_of_older_node(&self, from: NodeId, heartbeat: &Heartbeat) -> Option<SiteTakeover> {
        let (known, pause) = (self.takeover.newest, heartbeat.pause?);
        let counter = known.counter + 1;
        if known.is_in_force() {
            let took_back = !pause.paused && pause.node == from;
            let is_new = pause.counter > self.counter();
            return (took_back && is_new).then_some(SiteTakeover { counter, ..known });
        }
        let lineage = heartbeat.copy?.lineage?;
        let is_new = pause.counter >= self.counter();
        (heartbeat.handed_over && is_new).then_some(SiteTakeover { lineage, counter })
    }

    fn set_takeover(&mut self, facts: &Facts, takeover: SiteTakeover) {
        if self.is_taken_over() && !takeover.is_in_force() {
            // The peers may be in a later pause by now, which a resume would end too.
            self.forget();
        }
        (self.takeover.newest, self.takeover.changed_at) = (takeover, facts.now());
    }

    /// Whether a takeover is in force, and the other hive may still wait for its effect.
    pub(crate) fn is_takeover_recent(&self, facts: &Facts) -> bool {
        self.is_taken_over() && facts.elapsed(self.takeover.changed_at) < TAKEOVER_RECORD_TIMEOUT
    }

    /// Takes the data back. The caller ends the pause.
    pub(crate) fn end_takeover(&mut self) {
        self.takeover.newest.counter += u64::from(self.is_taken_over());
    }

    pub(crate) fn takeover(&self) -> SiteTakeover {
        self.takeover.newest
    }

    /// Notices that a takeover begins or is undone. Returns whether one is in force.
    pub(crate) fn track_takeover(&mut self, facts: &Facts) -> bool {
        self.refresh_takeover_lineage(facts);
        if !self.is_taken_over() {
            self.takeover.signalled = None;
            let Some(lineage) = self.signalled_lineage(facts) else { return false };
            let counter = self.takeover().counter + 1;
            self.set_takeover(facts, SiteTakeover { lineage, counter });
        }
        let info = facts.local.info();
        let master = info.filter(|info| info.role == RedisRole::Master).map(|info| info.run_id);
        if master.is_some() && master == self.takeover.signalled {
            // No node promotes a Redis now, so a person or the other hive has undone the cutover.
            self.end_takeover();
            self.resume(facts.settings.me);
            return false;
        }
        self.takeover.signalled = info.filter(|it| it.is_taken_over()).map(|it| it.run_id);
        self.start(None, facts.settings.me);
        true
    }

    /// Whether the local Redis is still a master. A peer may see the signal first, and detaching that
    /// Redis by an older `INFO` would erase it.
    pub(crate) fn must_detach_master(&self, facts: &Facts) -> bool {
        facts.local.read_since(self.takeover.changed_at).is_some() && facts.local.has_master_role()
    }

    /// Ties the counter to the local copy, and forgets a counter that is about other data.
    fn refresh_takeover_lineage(&mut self, facts: &Facts) {
        let (own, known) = (copy_with_data(facts), self.takeover.newest);
        let holder = own.map(|own| own.info.run_id);
        // The id of a lineage may change while the copy stays the same (rule 2.4).
        let is_held = holder.is_some() && holder == self.takeover.holder;
        let is_held = is_held && incoming_lineage(facts).is_none();
        if known.counter > 0 && !is_held && !is_own_lineage(facts, known.lineage, None) {
            self.set_takeover(facts, SiteTakeover::default());
        }
        let run_id = facts.local.run_id().filter(|run| Some(*run) != self.takeover.recovered);
        if let Some(stored) = run_id.and_then(|run_id| facts.metadata.get(run_id)) {
            self.takeover.recovered = run_id;
            let counter =
                stored.filter(|_| own.is_some()).map_or(0, |stored| stored.site_takeovers);
            let counter =
                counter.max(facts.volume.stored_record().map_or(0, |it| it.site_takeovers));
            if counter > self.takeover().counter && is_plausible(counter, 0) {
                self.set_takeover(facts, SiteTakeover { counter, ..known });
            }
        }
        let lineage = incoming_lineage(facts).or(own.and_then(|own| own.lineage));
        let state = &mut self.takeover;
        state.holder = holder;
        state.newest.lineage = lineage.unwrap_or(state.newest.lineage);
    }

    /// The lineage of a master that signals a new takeover. Only an `INFO` from the current epoch
    /// counts, because an older one may show a takeover that has ended.
    fn signalled_lineage(&self, facts: &Facts) -> Option<LineageId> {
        let Some(master) = facts.master() else {
            // The sidecar may have ended before it stored the first takeover, or was an older one.
            let is_first = self.takeover().counter == 0;
            let mut peers = facts.heartbeats();
            let no_leader = facts.role.kind() == NodeRole::Candidate
                && peers.all(|(_, _, it)| it.following.is_none());
            let own = facts.local.copy().filter(|own| own.info.is_taken_over());
            return own.filter(|_| is_first && no_leader)?.lineage;
        };
        let since = facts.role.epoch_since();
        let own = facts.local.info().zip(facts.local.read_at());
        let own = own.filter(|(own, _)| own.run_id == master.run_id);
        let watched = facts.watch.of_run(master.run_id).and_then(|it| it.info);
        let mut readings = own.into_iter().chain(watched);
        readings.any(|(info, at)| at > since && info.is_taken_over()).then_some(master.lineage)
    }
}

/// Whether this node has, or is going to get, the data of this lineage. `theirs` is the copy
/// of the node that names it.
fn is_own_lineage(facts: &Facts, lineage: LineageId, theirs: Option<DataCopy>) -> bool {
    if let Some(incoming) = incoming_lineage(facts) {
        return incoming == lineage;
    }
    // An empty node of a standby site is there to copy the hive that has taken over.
    let Some(own) = copy_with_data(facts) else { return !facts.settings.is_standby_site };
    let theirs = theirs.filter(|copy| copy.lineage == Some(lineage));
    own.lineage == Some(lineage)
        || theirs.is_some_and(|theirs| ranking::order(facts).same_lineage(&own, &theirs))
}

/// The lineage of the leader's master, if this node has no data or worse data of another one.
fn incoming_lineage(facts: &Facts) -> Option<LineageId> {
    let lineage = facts.leadership()?.master.lineage;
    let Some(own) = copy_with_data(facts) else { return Some(lineage) };
    let master = facts.master_copy().filter(|_| own.lineage != Some(lineage))?;
    let ranking = ranking::order(facts);
    let is_worse = ranking.compare(&own, &master) == Ordering::Less;
    (is_worse && !ranking.same_lineage(&own, &master)).then_some(lineage)
}

fn copy_with_data(facts: &Facts) -> Option<DataCopy> {
    facts.local.copy().filter(DataCopy::has_data)
}
