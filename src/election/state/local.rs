//! ELECTION 2.1 to 2.4: the local Redis and its copy.

use crate::facts::copies::copy_state;
use crate::timing::FIRST_DATA_DELAY;
use crate::types::{
    CopyState, DataCopy, LineageId, RedisAddr, RedisRole, ReplicationInfo, RunId, Term, Time,
};

/// Whether a replica continued its stream, so that it receives data at once. After loading a copy
/// it does not.
fn is_partial_resync(before: &ReplicationInfo, after: &ReplicationInfo) -> bool {
    let same = before.replid == after.replid && before.replid2 == after.replid2;
    let complete = copy_state(before) == CopyState::Complete && !before.syncing;
    complete && before.offset <= after.offset && (same || before.replid == after.replid2)
}

/// The master's copy from which a sync starts.
#[derive(Clone, Copy, Debug)]
pub struct SyncOrigin {
    pub lineage: LineageId,
    pub offset: u64,
    pub term: Option<Term>,
}

/// What a node knows of its local Redis.
#[derive(Debug, Default)]
pub struct LocalRedis {
    /// The latest copy state of the current Redis process, and when it was read.
    info: Option<(ReplicationInfo, Time)>,
    /// When the reading before that one arrived. The latest one was requested afterwards.
    previous_read_at: Option<Time>,
    /// It answers orders now.
    responsive: bool,
    /// Since when it has answered, or when it last began to.
    responsive_since: Time,
    /// Since when it has accepted connections without answering.
    silent_since: Option<Time>,
    /// It refuses connections or cannot be used.
    gone: bool,
    lineage: Option<LineageId>,
    provisional_lineage: bool,
    /// When the link to the current master came up.
    link_up_since: Option<Time>,
    /// The first offset that its master reported after that (2.3).
    sync_target_offset: Option<u64>,
    /// The offset of the full copy that it has loaded, until its master sends it data.
    loaded_offset: Option<u64>,
    /// What the leader had reported when the sync began (2.2).
    sync_origin: Option<SyncOrigin>,
    /// The term of its copy, if known (2.6).
    term: Option<Term>,
    /// The term and the offset that the master of an epoch had. A copy that has reached it takes part in
    /// that epoch.
    term_target: Option<(Term, u64)>,
    /// When a load last made progress.
    load_progress_at: Time,
    /// When the previous reading showed the same offset from the same master.
    offset_unchanged_since: Option<Time>,
    /// It is the master of the last known leadership. Any other master is not in sync.
    is_hive_master: bool,
    /// The master whose copy may replace this one, because the two were compared or it already
    /// replicates from it.
    replaceable_by: Option<RunId>,
    /// It is a master that lost against another one.
    deposed: bool,
}

impl LocalRedis {
    /// A copy state was read.
    pub fn record_info(&mut self, info: ReplicationInfo, now: Time) {
        let before = self.info.map(|(info, _)| info);
        if before.is_none_or(|before| before.run_id != info.run_id) {
            *self = LocalRedis { load_progress_at: now, ..LocalRedis::default() };
        }
        self.deposed &= info.role == RedisRole::Master;
        let is_unchanged = |previous: &ReplicationInfo| {
            previous.upstream == info.upstream && previous.offset == info.offset
        };
        let unchanged = self.info.filter(|(before, _)| is_unchanged(before));
        self.offset_unchanged_since = unchanged.map(|(_, at)| at);
        let same_link = before.is_some_and(|before| before.upstream == info.upstream);
        if !info.link_up || !same_link {
            (self.link_up_since, self.sync_target_offset) = (None, None);
        }
        if info.link_up && self.link_up_since.is_none() {
            self.link_up_since = Some(now);
            let continued = before.is_some_and(|before| is_partial_resync(&before, &info));
            self.loaded_offset = (!continued).then_some(info.offset);
        }
        let has_received_data = |loaded| {
            let waited =
                self.link_up_since.is_some_and(|since| now.since(since) >= FIRST_DATA_DELAY);
            info.offset > loaded || waited
        };
        if self.loaded_offset.is_some_and(has_received_data) {
            self.loaded_offset = None;
        }
        let load = |info: &ReplicationInfo| (info.loading, info.loaded_bytes);
        if before.is_none_or(|before| load(&before) != load(&info)) {
            self.load_progress_at = now;
        }
        // Loading replaces the copy, so the lineage of the old one does not apply any longer.
        let replid_changed = before.is_some_and(|before| !before.shares_replid(&info));
        self.reset_term_for_new_copy(before, &info, replid_changed);
        let attached = same_link || info.is_detached();
        if info.role == RedisRole::Master || !attached || replid_changed {
            self.term_target = None;
        }
        if copy_state(&info) != CopyState::Complete || replid_changed {
            (self.lineage, self.provisional_lineage) = (None, false);
        }
        let loaded = before.is_some_and(|before| before.loading) && !info.loading;
        if loaded && copy_state(&info) == CopyState::Complete {
            self.lineage = self.sync_origin.map(|origin| origin.lineage);
        }
        self.previous_read_at = self.read_at();
        self.info = Some((info, now));
        if !self.responsive {
            self.responsive_since = now;
        }
        (self.responsive, self.silent_since, self.gone) = (true, None, false);
        self.adopt_term_if_caught_up();
    }

    /// The latest copy state of the current Redis process.
    pub fn info(&self) -> Option<ReplicationInfo> {
        self.info.map(|(info, _)| info)
    }

    /// When that was read.
    pub fn read_at(&self) -> Option<Time> {
        self.info.map(|(_, at)| at)
    }

    /// The same, unless that reading may have been requested before this time.
    pub fn read_since(&self, since: Time) -> Option<Time> {
        self.read_at().filter(|at| self.previous_read_at.unwrap_or(*at) >= since)
    }

    /// Whether it answers orders now.
    pub fn is_responsive(&self) -> bool {
        self.responsive
    }

    /// Since when it has answered, or when it last began to.
    pub fn responsive_since(&self) -> Time {
        self.responsive_since
    }

    /// Since when it has accepted connections without answering.
    pub fn silent_since(&self) -> Option<Time> {
        self.silent_since
    }

    /// Whether it refuses connections or cannot be used.
    pub fn is_gone(&self) -> bool {
        self.gone
    }

    /// The term of its copy, if known (2.6).
    pub fn term(&self) -> Option<Term> {
        self.term
    }

    /// The term of its copy, as it was stored or forgotten.
    pub fn set_term(&mut self, term: Option<Term>) {
        self.term = term;
    }

    /// Its copy takes part in this epoch, or in a later one already.
    pub fn raise_term(&mut self, term: Option<Term>) {
        self.term = self.term.max(term);
    }

    /// Whether it is the master of the last known leadership.
    pub fn set_hive_master(&mut self, is_hive_master: bool) {
        self.is_hive_master = is_hive_master;
    }

    /// The master whose copy may replace this one.
    pub fn replaceable_by(&self) -> Option<RunId> {
        self.replaceable_by
    }

    /// The copy of this master may replace this one from now on.
    pub fn set_replaceable_by(&mut self, master: Option<RunId>) {
        self.replaceable_by = master;
    }

    /// Whether it is a master that lost against another one: no node may treat it as a living master.
    pub fn is_deposed(&self) -> bool {
        self.deposed
    }

    /// It lost as a master against another one, or leads again.
    pub fn set_deposed(&mut self, deposed: bool) {
        self.deposed = deposed;
    }

    /// 2.6: the offset that the master with this term had at this time, if the link was already up.
    pub fn record_term_offset(&mut self, term: Term, offset: u64, at: Time) {
        let link_was_up = self.link_up_since.is_some_and(|since| at > since);
        if link_was_up && self.term_target.is_none_or(|(known, _)| known != term) {
            self.term_target = Some((term, offset));
            self.adopt_term_if_caught_up();
        }
    }

    /// A copy that was detached in the meantime took part if it had reached that offset.
    fn adopt_term_if_caught_up(&mut self) {
        let Some((info, _)) = self.info else { return };
        let in_sync = copy_state(&info) == CopyState::Complete && self.loaded_offset.is_none();
        if let Some((term, offset)) = self.term_target
            && in_sync
            && info.offset >= offset
        {
            self.term = self.term.max(Some(term));
        }
    }

    /// The term of a new copy: a first one has none, a synced one has that of its master.
    fn reset_term_for_new_copy(
        &mut self,
        before: Option<ReplicationInfo>,
        info: &ReplicationInfo,
        replid_changed: bool,
    ) {
        let previous_state = before.map(|before| copy_state(&before));
        let replica = info.role == RedisRole::Replica;
        let is_new_copy =
            previous_state != Some(CopyState::Complete) || (replid_changed && replica);
        if is_new_copy && copy_state(info) == CopyState::Complete {
            self.term = match previous_state {
                None => None,
                Some(_) if replica => self.sync_origin.and_then(|origin| origin.term),
                Some(_) => Some(Term::default()),
            };
        }
    }

    /// It does not answer, or refuses commands, but is alive: the last copy state remains valid.
    pub fn record_unresponsive(&mut self, silent: bool, now: Time) {
        self.responsive = false;
        self.gone = false;
        if silent {
            self.silent_since.get_or_insert(now);
        } else {
            self.silent_since = None;
        }
    }

    /// It has ended, and its data is gone.
    pub fn record_gone(&mut self) {
        *self = LocalRedis { gone: true, ..LocalRedis::default() };
    }

    /// The sync that begins now starts from the copy that this leader reports.
    pub fn set_sync_origin(&mut self, origin: SyncOrigin) {
        self.sync_origin = Some(origin);
    }

    /// The term of the leader's copy, which may arrive after the sync has begun.
    pub fn fill_origin_term(&mut self, term: Option<Term>) {
        if let Some(origin) = &mut self.sync_origin {
            origin.term = origin.term.or(term);
        }
    }

    /// Whether it loads a copy without knowing what its master had when the sync began.
    pub fn is_loading_unknown_origin(&self) -> bool {
        self.sync_origin.is_none() && self.info.is_some_and(|(info, _)| info.loading)
    }

    /// Its master reported this offset at this time (2.3).
    pub fn record_master_offset(&mut self, offset: u64, at: Time) {
        if self.sync_target_offset.is_none() && self.link_up_since.is_some_and(|since| at > since) {
            self.sync_target_offset = Some(offset);
        }
    }

    /// 2.4: sets a lineage that is certain.
    pub fn set_lineage(&mut self, lineage: LineageId) {
        (self.lineage, self.provisional_lineage) = (Some(lineage), false);
    }

    /// Its lineage, if that is certain.
    pub fn certain_lineage(&self) -> Option<LineageId> {
        self.lineage.filter(|_| !self.provisional_lineage)
    }

    /// Whether its lineage is still unknown.
    pub fn is_lineage_uncertain(&self) -> bool {
        self.info.is_some_and(|(info, _)| copy_state(&info) == CopyState::Complete)
            && (self.lineage.is_none() || self.provisional_lineage)
    }

    /// 2.4: no node knows the lineage, so the replication id takes its place until one does.
    pub fn assume_lineage(&mut self) {
        if let (None, Some((info, _))) = (self.lineage, &self.info) {
            (self.lineage, self.provisional_lineage) = (Some(info.replid), true);
        }
    }

    /// The copy as it is reported to other nodes.
    pub fn copy(&self) -> Option<DataCopy> {
        let (info, _) = self.info?;
        let state = copy_state(&info);
        let (lineage, offset, term) = match (state, self.sync_origin) {
            (CopyState::Empty, _) => (None, info.offset, None),
            (CopyState::Loading, Some(origin)) => {
                (Some(origin.lineage), origin.offset, origin.term)
            }
            (CopyState::Loading, None) => (self.lineage, 0, None),
            (CopyState::Complete, _) => (self.lineage, info.offset, self.term),
        };
        let reached =
            self.sync_target_offset.is_some_and(|target_offset| info.offset >= target_offset);
        let in_sync = state == CopyState::Complete
            && match info.role {
                RedisRole::Master => self.is_hive_master,
                RedisRole::Replica => info.link_up && reached && self.loaded_offset.is_none(),
            };
        let provisional_lineage = self.provisional_lineage;
        Some(DataCopy { info, state, lineage, provisional_lineage, offset, in_sync, term })
    }

    /// Whether it was read twice after this time with the same offset: everything that its master
    /// had sent is in the copy.
    pub fn drained_since(&self, at: Time) -> bool {
        self.offset_unchanged_since.is_some_and(|before| before > at)
    }

    /// When a load last made progress. A load without progress is not waited for.
    pub fn load_progress_at(&self) -> Time {
        self.load_progress_at
    }

    /// The run id of this Redis.
    pub fn run_id(&self) -> Option<RunId> {
        self.info.map(|(info, _)| info.run_id)
    }

    /// Whether it replicates from this address.
    pub fn is_replica_of(&self, master: RedisAddr) -> bool {
        self.info.is_some_and(|(info, _)| {
            info.role == RedisRole::Replica && info.upstream == Some(master)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{INFO, MASTER};

    fn replica(offset: u64, link_up: bool) -> ReplicationInfo {
        let (role, upstream) = (RedisRole::Replica, Some(MASTER.addr));
        ReplicationInfo { role, upstream, link_up, offset, ..INFO }
    }

    fn is_in_sync(local: &LocalRedis) -> bool {
        local.copy().is_some_and(|copy| copy.in_sync)
    }

    #[test]
    fn a_replica_is_in_sync_when_it_has_what_its_master_had_after_the_link_came_up() {
        let mut local = LocalRedis::default();
        local.record_info(replica(50, false), Time(1));
        local.record_info(replica(50, true), Time(2));
        local.record_master_offset(40, Time(2));
        assert!(!is_in_sync(&local), "this was said before the link came up");
        local.record_master_offset(60, Time(3));
        local.record_info(replica(59, true), Time(4));
        assert!(!is_in_sync(&local));
        local.record_info(replica(60, true), Time(5));
        assert!(is_in_sync(&local));
    }

    #[test]
    fn a_restart_forgets_all_that_was_known_of_the_copy() {
        let mut local = LocalRedis::default();
        local.record_info(INFO, Time(1));
        local.raise_term(Some(Term::from_number(3)));
        local.set_deposed(true);
        local
            .record_info(ReplicationInfo { run_id: crate::types::HexId([7; 20]), ..INFO }, Time(2));
        assert_eq!((local.term(), local.is_deposed()), (None, false));
        local.record_gone();
        assert!(local.is_gone() && local.copy().is_none() && !local.is_responsive());
    }
}
