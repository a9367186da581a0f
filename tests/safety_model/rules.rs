//! The property and the five rules of docs/internals/safety.md.

use crate::replication::Replication;
use crate::state::*;

/// What a test can switch off: the lettered parts, single conditions, and those of `changes.rs`.
#[derive(Clone, Copy, Debug, PartialEq)]
#[rustfmt::skip]
pub enum Rule {
    R1a, R1b, R1c, R1d, R1e, R2a, R2b, R3a, R3b, R4a, R4b, R4c, R5a, R5b,
    RestartEndsEpoch, HeardEachVoter, VoteNamesRequest, CandidateKeepsPromise, TermIsEpoch,
    NoLaterPromise,
    SmallestK, RepliesFirst, AllHaveSetting, CopiesFirst, StoreFirst, ChangeIsConfirmed,
    OthersInSync, EachList, Listed, ListedInEpoch, NewListCatchesUp,
}
use Rule::*;

/// What one member does.
#[derive(Clone, Copy, Debug, PartialEq)]
#[rustfmt::skip]
pub enum Step {
    Requests { epoch: Epoch }, Votes { epoch: Epoch }, VotesInVain { epoch: Epoch },
    Begins, Withdraws,
    WritesW, WritesAnother,
    Appends { epoch: Epoch }, Syncs { epoch: Epoch, offset: u8 }, TakesTerm { epoch: Epoch },
    Approves { epoch: Epoch }, LooksUp,
    RedisAppends { epoch: Epoch }, RedisSyncs { epoch: Epoch, offset: u8 },
    Restarts, CutsPowerOfAll, LosesMemory,
    ChangesK, GetsNewList { keeps_volume: bool },
}

/// How an acknowledged w is lost. `voters` has a bit for each member.
pub enum Loss {
    MasterLacksW { epoch: Epoch },
    CouldWin { candidate: usize, voters: u8 },
}

impl<const D: usize> Hive<D> {
    /// The property. It ignores the wait of rule 5a, because that ends by itself.
    pub fn loss(&self, state: &State<D>) -> Option<Loss> {
        let w = state.acknowledged()?;
        // Each member would look at its log before it votes.
        let mut state = *state;
        (0..D).for_each(|n| self.look_up(&mut state, n));
        let state = &state;
        let lacks_w = |log: Log| !contains(log, w.log.ilog2() as u8);
        let began_without_w = |&epoch: &Epoch| {
            state.shared.streams[at(epoch)].is_some_and(|stream| lacks_w(stream.first))
        };
        if let Some(epoch) = (w.epoch + 1..=self.epochs).find(began_without_w) {
            return Some(Loss::MasterLacksW { epoch });
        }
        let could_win = |candidate: usize, voters: u8| {
            let rank = state.members[candidate].rank();
            let members = (0..D).filter(|&n| contains(voters, n as u8)).map(|n| &state.members[n]);
            contains(voters, candidate as u8)
                && members.clone().all(|voter| self.may_lead(rank, voter.rank()))
                && self.are_enough(state, candidate, members.map(|voter| (voter, voter.vote())))
        };
        (0..D).filter(|&n| lacks_w(state.members[n].memory.log)).find_map(|candidate| {
            let voters = (0..1 << D).find(|&voters| could_win(candidate, voters))?;
            Some(Loss::CouldWin { candidate, voters })
        })
    }

    /// Calls `offer` with each step of member `n`, and with whether the rules allow it now.
    pub fn steps(&self, state: &State<D>, n: usize, offer: &mut impl FnMut(Step, bool)) {
        let me = &state.members[n];
        let may_forget = self.may_lose_memory(state, me) && me.memory != Memory::default();
        offer(Step::LosesMemory, may_forget);
        self.redis_steps(state, me, offer);
        if me.unseen.is_some() {
            return offer(Step::LooksUp, true);
        }
        for epoch in 1..=self.epochs {
            self.election_steps(state, me, epoch, offer);
            if let Some(stream) = state.shared.streams[at(epoch)] {
                self.copy_steps(me, epoch, stream, offer);
            }
        }
        if me.requests != 0 {
            let is_best = self.may_lead(me.rank(), state.shared.best[at(me.requests)]);
            offer(Step::Begins, is_best && self.has_enough_votes(state, n));
            offer(Step::Withdraws, self.failed_elections);
        }
        if me.leads != 0 {
            // A marker that its own master cannot confirm releases no reply.
            let confirms = me.memory.counts && me.memory.promise == me.leads;
            let has_w = state.shared.markers[W].is_some();
            offer(Step::WritesW, confirms && !has_w);
            offer(Step::WritesAnother, state.shared.writes - u8::from(has_w) < self.other_writes);
            offer(Step::ChangesK, confirms && self.is_k_to_change(state));
        }
        // A member that restarts with everything stored is like one that only falls silent, except
        // that the stream of a master ends.
        offer(Step::Restarts, me.memory != me.stored || self.tracked(me.leads) != 0);
        offer(Step::CutsPowerOfAll, me.memory != me.stored);
        for keeps_volume in [true, false] {
            offer(Step::GetsNewList { keeps_volume }, self.may_get_new_list(state, me));
        }
    }

    /// The assumption of the page. While K changes, it holds for the smallest stored K.
    pub fn may_lose_memory(&self, state: &State<D>, me: &Member) -> bool {
        let missing = state.count(|member| !member.has_memory()) + u8::from(me.has_memory());
        state.members.iter().all(|member| missing <= member.k)
            && self.losses.is_none_or(|losses| state.shared.losses < losses)
    }

    pub fn take(&self, state: &mut State<D>, n: usize, step: Step) {
        let Memory { log, term, .. } = state.members[n].memory;
        match step {
            Step::Requests { epoch } => self.request(state, n, epoch),
            Step::Votes { epoch } => self.vote(state, n, epoch, true),
            Step::VotesInVain { epoch } => self.vote(state, n, epoch, false),
            Step::Begins => self.begin(state, n),
            Step::Withdraws => self.close_request(state, n),
            Step::WritesW => {
                self.write(state, n);
                let k = self.k_for_replies(state, state.members[n].leads);
                self.publish(state, n, W, k - u8::from(!self.has(R4a)));
            }
            Step::WritesAnother => self.write(state, n),
            Step::Appends { epoch } => self.copy(state, n, epoch, Some(offset(log) + 1), term),
            Step::Syncs { epoch, offset } => self.copy(state, n, epoch, Some(offset), epoch),
            Step::TakesTerm { epoch } => self.copy(state, n, epoch, None, epoch),
            Step::Approves { epoch } => self.approve(&mut state.members[n], epoch),
            Step::LooksUp => self.look_up(state, n),
            Step::RedisAppends { epoch } => self.redis_appends(state, n, epoch),
            Step::RedisSyncs { epoch, offset } => self.redis_syncs(state, n, epoch, offset),
            Step::Restarts => self.restart(state, n),
            Step::CutsPowerOfAll => (0..D).for_each(|n| self.restart(state, n)),
            Step::LosesMemory => {
                state.shared.losses += u8::from(self.losses.is_some());
                self.lose_memory(state, n);
            }
            Step::ChangesK => self.change_k(state, n),
            Step::GetsNewList { keeps_volume } => self.get_new_list(state, n, keeps_volume),
        }
        // Members count and confirm as soon as they may. A delay would lose no other write, and
        // would multiply the states.
        for n in 0..D {
            self.count_again(&mut state.members[n]);
            self.review_request(state, n);
        }
        self.tell_lists(state);
        self.confirm(state, NEW_K);
        self.confirm(state, W);
        // Once nothing is left to write or to publish, it no longer matters which member is a master,
        // unless its next epoch would continue a stream.
        let is_done = state.shared.writes > self.other_writes && !self.is_k_to_change(state);
        if is_done && self.replication == Replication::Supervised {
            state.members.iter_mut().for_each(|member| member.leads = 0);
        }
    }

    // Rule 1: a member keeps what it has said.

    pub fn store(&self, member: &mut Member) {
        if self.has(R1a) {
            member.stored = member.memory;
        }
    }

    /// A master that restarts may have lost the end of its log, so it needs a new epoch.
    pub fn restart(&self, state: &mut State<D>, n: usize) {
        self.close_request(state, n);
        let me = &mut state.members[n];
        me.memory = me.stored;
        me.leads = if self.has(RestartEndsEpoch) { 0 } else { me.leads };
    }

    fn write(&self, state: &mut State<D>, n: usize) {
        let (me, shared) = (&mut state.members[n], &mut state.shared);
        me.memory.log |= 1 << shared.writes;
        shared.writes += 1;
        shared.streams[at(me.leads)].as_mut().expect("it has begun").last = me.memory.log;
    }

    /// A member may copy any state that a master ever had, even after a vote for a later epoch.
    fn copy_steps(
        &self,
        me: &Member,
        epoch: Epoch,
        from: Stream,
        offer: &mut impl FnMut(Step, bool),
    ) {
        let (log, length) = (me.memory.log, offset(me.memory.log));
        let ranks_higher = |offset| (epoch, offset) > me.rank() || !self.has(R1b);
        let is_as_high = (epoch, offset(from.last)) >= me.rank() || !self.has(R1b);
        let is_other = self.tracked(epoch) != me.memory.approved && me.leads != epoch;
        offer(Step::Approves { epoch }, is_other && is_as_high);
        offer(Step::Appends { epoch }, from.continues(log) && ranks_higher(length + 1));
        // This is a full sync, or the moment at which a member that appends is in sync.
        for offset in offset(from.first)..=offset(from.last) {
            offer(Step::Syncs { epoch, offset }, ranks_higher(offset));
        }
        offer(Step::TakesTerm { epoch }, epoch > me.memory.term && !self.has(R1c));
    }

    /// Nobody sees a copy before it is reported, so a copy that a power cut would undo is like one
    /// that was never made. Therefore a copy is stored at once, and only masters lose anything.
    fn copy(&self, state: &mut State<D>, n: usize, epoch: Epoch, offset: Option<u8>, term: Epoch) {
        let from = state.shared.streams[at(epoch)].expect("it has begun");
        let me = &mut state.members[n];
        me.memory.log = offset.map_or(me.memory.log, |offset| prefix(from.last, offset));
        me.memory.term = term;
        self.approve(me, epoch);
    }

    // Rule 2: an epoch has one master, and a vote is a promise.

    fn election_steps(
        &self,
        state: &State<D>,
        me: &Member,
        epoch: Epoch,
        offer: &mut impl FnMut(Step, bool),
    ) {
        if me.waits_for != 0 || me.memory.promise > epoch {
            return;
        }
        let is_new = me.memory.promise < epoch;
        let is_dealt = contains(state.shared.requested, epoch);
        if let Some(candidate) = state.members.iter().position(|member| member.requests == epoch) {
            // Rule 2a: a candidate that has heard this promise requests a higher number instead.
            let is_asked = is_new || !me.owner_has_heard || !self.has(HeardEachVoter);
            let is_needed =
                me.votes[at(epoch)].is_none() && !self.has_enough_votes(state, candidate);
            offer(Step::Votes { epoch }, is_asked && is_needed);
        } else {
            let is_mine = !is_dealt || contains(me.owns, epoch) || !self.has(R2a);
            offer(Step::Requests { epoch }, is_new && is_mine && me.requests == 0);
        }
        // The vote is lost, or not needed, or the request has ended long ago.
        let matters = self.failed_elections || me.lists_all && self.may_list_in(state, epoch);
        offer(Step::VotesInVain { epoch }, is_new && is_dealt && matters);
    }

    /// The candidate votes before anybody else does.
    fn request(&self, state: &mut State<D>, n: usize, epoch: Epoch) {
        state.members[n].requests = epoch;
        state.members[n].owns |= u8::from(self.failed_elections) << epoch;
        state.shared.requested |= 1 << epoch;
        if state.shared.streams[at(epoch)].is_none() {
            for member in state.members.iter_mut().filter(|member| !member.memory.counts) {
                member.may_count_in |= u8::from(member.waits_for == 0) << epoch;
            }
        }
        self.vote(state, n, epoch, true);
    }

    fn vote(&self, state: &mut State<D>, n: usize, epoch: Epoch, arrives: bool) {
        let me = &mut state.members[n];
        if self.has(R2b) || me.requests == epoch {
            me.promise(epoch);
        }
        self.store(me);
        if arrives {
            me.votes[at(epoch)] = Some(me.vote());
            state.shared.best[at(epoch)] = me.rank().max(state.shared.best[at(epoch)]);
        }
    }

    /// A candidate withdraws when it promises a later epoch, or beginning could lower its term.
    fn review_request(&self, state: &mut State<D>, n: usize) {
        let me = &state.members[n];
        if me.requests == 0 {
            return;
        }
        // A rank that the candidate has reached no longer matters to this request.
        if state.shared.best[at(me.requests)] <= me.rank() && self.has(VoteNamesRequest) {
            state.shared.best[at(me.requests)] = Rank::default();
        }
        if me.memory.promise > me.requests && self.has(CandidateKeepsPromise) {
            self.close_request(state, n);
        }
    }

    /// The votes end with their request: they are void in a later request for the same number.
    pub fn close_request(&self, state: &mut State<D>, n: usize) {
        let epoch = std::mem::take(&mut state.members[n].requests);
        if epoch == 0 {
            return;
        }
        let has_begun = state.members[n].leads == epoch;
        state.shared.is_out_of_bounds |= !has_begun && !self.failed_elections;
        state.members.iter_mut().for_each(|member| member.waits_for &= !(1 << epoch));
        if has_begun || self.has(VoteNamesRequest) {
            state.members.iter_mut().for_each(|member| member.votes[at(epoch)] = None);
            state.shared.best[at(epoch)] = Rank::default();
        }
    }

    // Rule 3: an epoch begins with enough voters, and with the best log among them.

    fn has_enough_votes(&self, state: &State<D>, candidate: usize) -> bool {
        let at = at(state.members[candidate].requests);
        let votes = state.members.iter().filter_map(|voter| Some((voter, voter.votes[at]?)));
        self.are_enough(state, candidate, votes)
    }

    /// Without rule 3a, one voter less is enough. K and the lists only differ during a change.
    fn are_enough<'a>(
        &self,
        state: &State<D>,
        candidate: usize,
        votes: impl Iterator<Item = (&'a Member, Vote)> + Clone,
    ) -> bool {
        let ks = votes.clone().map(|(_, vote)| usize::from(vote.k));
        let k = if self.has(SmallestK) { ks.min() } else { ks.max() };
        let k = k.expect("the candidate has voted") + usize::from(!self.has(R3a));
        let are_enough_by = |lists_all: bool| {
            let d = if lists_all { D } else { D - self.extra() };
            let listed = votes.clone().filter(|(voter, _)| lists_all || !voter.is_extra);
            listed.clone().count() == d || listed.filter(|(_, vote)| vote.counts).count() >= d - k
        };
        let own = state.members[candidate].lists_all;
        let lists_differ = votes.clone().any(|(_, vote)| vote.lists_all != own);
        are_enough_by(own) && (!lists_differ || are_enough_by(!own) || !self.has(EachList))
    }

    fn may_lead(&self, candidate: Rank, voter: Rank) -> bool {
        candidate >= voter || !self.has(R3b)
    }

    fn begin(&self, state: &mut State<D>, n: usize) {
        let continued = state.replid(state.members[n].leads);
        let (me, shared) = (&mut state.members[n], &mut state.shared);
        (me.leads, me.memory.term, me.memory.approved) = (me.requests, me.requests, 0);
        let replid = continued.unwrap_or(self.tracked(me.leads));
        let stream = Stream { first: me.memory.log, last: me.memory.log, replid };
        shared.began_twice |= shared.streams[at(me.leads)].replace(stream).is_some();
        self.close_request(state, n);
    }

    // Rule 4: a reply needs K + 1 confirmations.

    pub fn publish(&self, state: &mut State<D>, n: usize, which: usize, k: u8) {
        let Member { leads: epoch, memory: Memory { log, .. }, lists_all, .. } = state.members[n];
        state.shared.markers[which] =
            Some(Marker { epoch, log, k, lists_all, is_confirmed: false });
    }

    fn may_confirm(&self, state: &State<D>, me: &Member, which: usize, marker: Marker) -> bool {
        if me.unseen.is_some() {
            return false;
        }
        let Memory { log, promise, term, counts, .. } = me.memory;
        let has_write = log & marker.log == marker.log;
        if which == NEW_K && !self.has(ChangeIsConfirmed) {
            return counts && (self.lowers_k() || has_write && term == marker.epoch);
        }
        promise == marker.epoch
            && (has_write && (term == marker.epoch || !self.has(TermIsEpoch)) || !self.has(R4b))
            && (counts || !self.has(R4c))
            && (!me.is_extra || self.is_listed(state, marker))
    }

    /// The master is the first to confirm. A confirmation stays valid whatever its sender does.
    fn confirm(&self, state: &mut State<D>, which: usize) {
        let open = state.shared.markers[which].filter(|marker| !marker.is_confirmed);
        let Some(mut marker) = open else { return };
        for n in 0..D {
            let me = &state.members[n];
            if !me.confirmed[which] && self.may_confirm(state, me, which, marker) {
                state.members[n].confirmed[which] = true;
                self.store(&mut state.members[n]);
            }
        }
        if which == W {
            marker.k = marker.k.min(self.k_for_replies(state, marker.epoch));
        }
        marker.is_confirmed = state.count(|member| member.confirmed[which]) > marker.k;
        state.shared.markers[which] = Some(marker);
        for member in &mut state.members {
            if which == NEW_K {
                self.store_new_k(member, marker);
            }
            member.confirmed[which] &= !marker.is_confirmed;
        }
    }

    // Rule 5: a member that has lost its memory does not count until it has caught up.

    pub fn lose_memory(&self, state: &mut State<D>, n: usize) {
        (state.members[n].stored, state.members[n].unseen) = (Memory::default(), None);
        self.stop_counting(state, n);
        let owns = state.members[n].owns;
        state.members[n].owner_has_heard = false;
        for member in &mut state.members {
            member.owner_has_heard |= contains(owns, member.memory.promise);
        }
    }

    pub fn stop_counting(&self, state: &mut State<D>, n: usize) {
        state.members[n].stored.counts = false;
        self.restart(state, n);
        let open = state.members.iter().fold(0, |open, member| open | 1 << member.requests) & !1;
        let me = &mut state.members[n];
        (me.waits_for, me.may_count_in) = (if self.has(R5a) { open } else { 0 }, 0);
        me.leads = 0;
    }

    /// Without rule 5b, it is enough to be in sync in any epoch.
    fn count_again(&self, me: &mut Member) {
        let Memory { promise, term, counts, .. } = me.memory;
        let has_caught_up = contains(me.may_count_in, term) || term != 0 && !self.has(R5b);
        if !counts && has_caught_up && (promise == term || !self.has(NoLaterPromise)) {
            (me.memory.counts, me.may_count_in) = (true, 0);
            self.store(me);
        }
    }
}
