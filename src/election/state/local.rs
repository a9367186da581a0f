//! ELECTION 2.1 to 2.4: the local Redis and its copy.

use crate::facts::copies::state_of;
use crate::timing::FED_WITHIN;
use crate::types::{Copy, CopyState, Passport, RedisAddr, RedisRole, Root, RunId, Term, Time};

/// Whether a replica continued its stream, so that it receives data at once. After loading a copy
/// it does not.
fn continues(before: &Passport, now: &Passport) -> bool {
    let same = before.replid == now.replid && before.replid2 == now.replid2;
    let complete = state_of(before) == CopyState::Complete && !before.syncing;
    complete && before.offset <= now.offset && (same || before.replid == now.replid2)
}

/// The master's copy from which a sync starts.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub root: Root,
    pub offset: u64,
    pub term: Option<Term>,
}

/// What a node knows of its local Redis.
#[derive(Debug, Default)]
pub struct Local {
    /// The latest copy state of the current Redis process, and when it was read.
    passport: Option<(Passport, Time)>,
    /// When the reading before that one arrived. The latest one was requested afterwards.
    read_before: Option<Time>,
    /// It answers orders now.
    answers: bool,
    /// Since when it has answered, or when it last began to.
    answers_since: Time,
    /// Since when it has accepted connections without answering.
    silent_since: Option<Time>,
    /// It refuses connections or cannot be used.
    gone: bool,
    root: Option<Root>,
    provisional: bool,
    /// When the link to the current master came up.
    link_since: Option<Time>,
    /// The first offset that its master reported after that (2.3).
    bar: Option<u64>,
    /// The offset of the full copy that it has loaded, until its master sends it data.
    loaded: Option<u64>,
    /// What the leader had reported when the sync began (2.2).
    sync_from: Option<Origin>,
    /// The term of its copy, if known (2.6).
    term: Option<Term>,
    /// The term and the offset that the master of an epoch had. A copy that has reached it takes part in
    /// that epoch.
    term_bar: Option<(Term, u64)>,
    /// When a load last made progress.
    moved: Time,
    /// When the previous reading showed the same offset from the same master.
    unmoved: Option<Time>,
    /// It is the master of the last known leadership. Any other master is not in sync.
    leads: bool,
    /// The master whose copy may replace this one, because the two were compared or it already
    /// replicates from it.
    yields_to: Option<RunId>,
    /// It is a master that lost against another one.
    overruled: bool,
}

impl Local {
    /// A copy state was read.
    pub fn see(&mut self, passport: Passport, now: Time) {
        let before = self.passport.map(|(passport, _)| passport);
        if before.is_none_or(|before| before.run_id != passport.run_id) {
            *self = Local { moved: now, ..Local::default() };
        }
        self.overruled &= passport.role == RedisRole::Master;
        let same = |b: &Passport| b.upstream == passport.upstream && b.offset == passport.offset;
        let still = self.passport.filter(|(before, _)| same(before));
        self.unmoved = still.map(|(_, at)| at);
        let same_link = before.is_some_and(|before| before.upstream == passport.upstream);
        if !passport.link_up || !same_link {
            (self.link_since, self.bar) = (None, None);
        }
        if passport.link_up && self.link_since.is_none() {
            self.link_since = Some(now);
            let continued = before.is_some_and(|before| continues(&before, &passport));
            self.loaded = (!continued).then_some(passport.offset);
        }
        let fed = |loaded| {
            let waited = self.link_since.is_some_and(|since| now.since(since) >= FED_WITHIN);
            passport.offset > loaded || waited
        };
        if self.loaded.is_some_and(fed) {
            self.loaded = None;
        }
        let load = |p: &Passport| (p.loading, p.loaded_bytes);
        if before.is_none_or(|before| load(&before) != load(&passport)) {
            self.moved = now;
        }
        // Loading replaces the copy, so the lineage of the old one does not apply any longer.
        let other = before.is_some_and(|before| !before.shares_history(&passport));
        self.renew_term(before, &passport, other);
        let attached = same_link || passport.parked();
        if passport.role == RedisRole::Master || !attached || other {
            self.term_bar = None;
        }
        if state_of(&passport) != CopyState::Complete || other {
            (self.root, self.provisional) = (None, false);
        }
        let loaded = before.is_some_and(|before| before.loading) && !passport.loading;
        if loaded && state_of(&passport) == CopyState::Complete {
            self.root = self.sync_from.map(|origin| origin.root);
        }
        self.read_before = self.read_at();
        self.passport = Some((passport, now));
        if !self.answers {
            self.answers_since = now;
        }
        (self.answers, self.silent_since, self.gone) = (true, None, false);
        self.take_part();
    }

    /// The latest copy state of the current Redis process.
    pub fn passport(&self) -> Option<Passport> {
        self.passport.map(|(passport, _)| passport)
    }

    /// When that was read.
    pub fn read_at(&self) -> Option<Time> {
        self.passport.map(|(_, at)| at)
    }

    /// The same, unless that reading may have been requested before this time.
    pub fn read_since(&self, since: Time) -> Option<Time> {
        self.read_at().filter(|at| self.read_before.unwrap_or(*at) >= since)
    }

    /// Whether it answers orders now.
    pub fn answers(&self) -> bool {
        self.answers
    }

    /// Since when it has answered, or when it last began to.
    pub fn answers_since(&self) -> Time {
        self.answers_since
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
    pub fn set_leads(&mut self, leads: bool) {
        self.leads = leads;
    }

    /// The master whose copy may replace this one.
    pub fn yields_to(&self) -> Option<RunId> {
        self.yields_to
    }

    /// The copy of this master may replace this one from now on.
    pub fn yield_to(&mut self, master: Option<RunId>) {
        self.yields_to = master;
    }

    /// Whether it is a master that lost against another one: no node may treat it as a living master.
    pub fn is_overruled(&self) -> bool {
        self.overruled
    }

    /// It lost as a master against another one, or leads again.
    pub fn overrule(&mut self, overruled: bool) {
        self.overruled = overruled;
    }

    /// 2.6: the offset that the master with this term had at this time, if the link was already up.
    pub fn stated_in(&mut self, term: Term, offset: u64, at: Time) {
        let linked = self.link_since.is_some_and(|since| at > since);
        if linked && self.term_bar.is_none_or(|(known, _)| known != term) {
            self.term_bar = Some((term, offset));
            self.take_part();
        }
    }

    /// A copy that was detached in the meantime took part if it had reached that offset.
    fn take_part(&mut self) {
        let Some((passport, _)) = self.passport else { return };
        let in_sync = state_of(&passport) == CopyState::Complete && self.loaded.is_none();
        if let Some((term, offset)) = self.term_bar
            && in_sync
            && passport.offset >= offset
        {
            self.term = self.term.max(Some(term));
        }
    }

    /// The term of a new copy: a first one has none, a synced one has that of its master.
    fn renew_term(&mut self, before: Option<Passport>, passport: &Passport, other: bool) {
        let was = before.map(|before| state_of(&before));
        let replica = passport.role == RedisRole::Replica;
        let came = was != Some(CopyState::Complete) || (other && replica);
        if came && state_of(passport) == CopyState::Complete {
            self.term = match was {
                None => None,
                Some(_) if replica => self.sync_from.and_then(|origin| origin.term),
                Some(_) => Some(Term::default()),
            };
        }
    }

    /// It does not answer, or refuses commands, but is alive: the last copy state remains valid.
    pub fn unanswered(&mut self, silent: bool, now: Time) {
        self.answers = false;
        self.gone = false;
        if silent {
            self.silent_since.get_or_insert(now);
        } else {
            self.silent_since = None;
        }
    }

    /// It has ended, and its data is gone.
    pub fn lost(&mut self) {
        *self = Local { gone: true, ..Local::default() };
    }

    /// The sync that begins now starts from the copy that this leader reports.
    pub fn sync_begins(&mut self, origin: Origin) {
        self.sync_from = Some(origin);
    }

    /// The term of the leader's copy, which may arrive after the sync has begun.
    pub fn syncs_from(&mut self, term: Option<Term>) {
        if let Some(origin) = &mut self.sync_from {
            origin.term = origin.term.or(term);
        }
    }

    /// Whether it loads a copy without knowing what its master had when the sync began.
    pub fn loads_unknown(&self) -> bool {
        self.sync_from.is_none() && self.passport.is_some_and(|(passport, _)| passport.loading)
    }

    /// Its master reported this offset at this time (2.3).
    pub fn stated(&mut self, offset: u64, at: Time) {
        if self.bar.is_none() && self.link_since.is_some_and(|since| at > since) {
            self.bar = Some(offset);
        }
    }

    /// 2.4: sets a lineage that is certain.
    pub fn take_root(&mut self, root: Root) {
        (self.root, self.provisional) = (Some(root), false);
    }

    /// Its lineage, if that is certain.
    pub fn certain_root(&self) -> Option<Root> {
        self.root.filter(|_| !self.provisional)
    }

    /// Whether its lineage is still unknown.
    pub fn unsure_of_root(&self) -> bool {
        self.passport.is_some_and(|(p, _)| state_of(&p) == CopyState::Complete)
            && (self.root.is_none() || self.provisional)
    }

    /// 2.4: no node knows the lineage, so the replication id takes its place until one does.
    pub fn assume_root(&mut self) {
        if let (None, Some((passport, _))) = (self.root, &self.passport) {
            (self.root, self.provisional) = (Some(passport.replid), true);
        }
    }

    /// The copy as it is reported to other nodes.
    pub fn copy(&self) -> Option<Copy> {
        let (passport, _) = self.passport?;
        let state = state_of(&passport);
        let (root, offset, term) = match (state, self.sync_from) {
            (CopyState::Blank, _) => (None, passport.offset, None),
            (CopyState::Coming, Some(from)) => (Some(from.root), from.offset, from.term),
            (CopyState::Coming, None) => (self.root, 0, None),
            (CopyState::Complete, _) => (self.root, passport.offset, self.term),
        };
        let reached = self.bar.is_some_and(|bar| passport.offset >= bar);
        let current = state == CopyState::Complete
            && match passport.role {
                RedisRole::Master => self.leads,
                RedisRole::Replica => passport.link_up && reached && self.loaded.is_none(),
            };
        let provisional = self.provisional;
        Some(Copy { passport, state, root, provisional, offset, current, term })
    }

    /// Whether it was read twice after this time with the same offset: everything that its master
    /// had sent is in the copy.
    pub fn drained_since(&self, at: Time) -> bool {
        self.unmoved.is_some_and(|before| before > at)
    }

    /// When a load last made progress. A load without progress is not waited for.
    pub fn load_moved(&self) -> Time {
        self.moved
    }

    /// The run id of this Redis.
    pub fn run_id(&self) -> Option<RunId> {
        self.passport.map(|(passport, _)| passport.run_id)
    }

    /// Whether it replicates from this address.
    pub fn replicates(&self, master: RedisAddr) -> bool {
        self.passport
            .is_some_and(|(p, _)| p.role == RedisRole::Replica && p.upstream == Some(master))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{MASTER, PASSPORT};

    fn replica(offset: u64, link_up: bool) -> Passport {
        let (role, upstream) = (RedisRole::Replica, Some(MASTER.addr));
        Passport { role, upstream, link_up, offset, ..PASSPORT }
    }

    fn is_current(local: &Local) -> bool {
        local.copy().is_some_and(|copy| copy.current)
    }

    #[test]
    fn a_replica_is_in_sync_when_it_has_what_its_master_had_after_the_link_came_up() {
        let mut local = Local::default();
        local.see(replica(50, false), Time(1));
        local.see(replica(50, true), Time(2));
        local.stated(40, Time(2));
        assert!(!is_current(&local), "this was said before the link came up");
        local.stated(60, Time(3));
        local.see(replica(59, true), Time(4));
        assert!(!is_current(&local));
        local.see(replica(60, true), Time(5));
        assert!(is_current(&local));
    }

    #[test]
    fn a_restart_forgets_all_that_was_known_of_the_copy() {
        let mut local = Local::default();
        local.see(PASSPORT, Time(1));
        local.raise_term(Some(Term::of(3)));
        local.overrule(true);
        local.see(Passport { run_id: crate::types::Id([7; 20]), ..PASSPORT }, Time(2));
        assert_eq!((local.term(), local.is_overruled()), (None, false));
        local.lost();
        assert!(local.is_gone() && local.copy().is_none() && !local.answers());
    }
}
