//! Rules 1d and 1e of docs/internals/safety.md: Redis copies any master that admits it, and the
//! member learns of that later.

use crate::rules::Rule::*;
use crate::rules::Step;
use crate::state::*;

/// What a Redis copies without its member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Replication {
    /// Nothing. That saves most states, so that a search reaches more members and epochs.
    Supervised,
    /// The stream that its member has approved (rule 1d).
    Fenced,
    /// Any stream. A full sync that was not approved is one of the K losses of memory.
    Unfenced,
}

impl<const D: usize> Hive<D> {
    /// A supervised search needs no streams, and would only tell more states apart by them.
    pub fn tracked(&self, epoch: Epoch) -> Epoch {
        if self.replication == Replication::Supervised { 0 } else { epoch }
    }

    /// The steps of a replica's Redis, which knows neither ranks nor promises.
    pub fn redis_steps(&self, state: &State<D>, me: &Member, offer: &mut impl FnMut(Step, bool)) {
        let Some(approved) = state.replid(me.memory.approved) else { return };
        let is_unfenced = self.replication == Replication::Unfenced;
        for epoch in 1..=self.epochs {
            let Some(from) = state.shared.streams[at(epoch)] else { continue };
            if from.replid != approved && !is_unfenced && self.has(R1d) {
                continue;
            }
            // Redis only resyncs partially with the stream of its log, or with a later one.
            let continues = epoch >= me.memory.term && from.continues(me.memory.log);
            offer(Step::RedisAppends { epoch }, continues && me.unseen.is_none());
            for offset in offset(from.first)..=offset(from.last) {
                let is_possible = if from.replid == approved {
                    // A stream only grows, so it has at least what it had at the approval.
                    epoch >= me.memory.approved && (me.memory.approved, offset) >= me.rank()
                } else {
                    !is_unfenced || self.may_lose_memory(state, me)
                };
                offer(Step::RedisSyncs { epoch, offset }, is_possible);
            }
        }
    }

    /// The member stores which master it expects, and then tells its Redis to follow.
    pub fn approve(&self, me: &mut Member, epoch: Epoch) {
        (me.memory.approved, me.leads) = (self.tracked(epoch), 0);
        me.promise(epoch);
        self.store(me);
    }

    /// After a partial resync Redis still names the earlier stream, so the log keeps its term
    /// whenever the member looks. The promise stays too.
    pub fn redis_appends(&self, state: &mut State<D>, n: usize, epoch: Epoch) {
        let from = state.shared.streams[at(epoch)].expect("it has begun");
        let me = &mut state.members[n];
        me.memory.log = prefix(from.last, offset(me.memory.log) + 1);
        self.store(me);
    }

    /// The approved stream gets the stored term whenever the member looks, and the member does
    /// nothing before it looks. So only another stream needs a step of its own for that.
    pub fn redis_syncs(&self, state: &mut State<D>, n: usize, epoch: Epoch, offset: u8) {
        let from = state.shared.streams[at(epoch)].expect("it has begun");
        let is_approved = state.replid(state.members[n].memory.approved) == Some(from.replid);
        let (me, log) = (&mut state.members[n], prefix(from.last, offset));
        if is_approved {
            (me.memory.log, me.memory.term, me.unseen) = (log, me.memory.approved, None);
            self.store(me);
        } else {
            me.unseen = Some(log);
            let is_charged = self.replication == Replication::Unfenced && self.losses.is_some();
            state.shared.losses += u8::from(is_charged);
        }
    }

    /// Rule 1e. Without it, an unknown log has the term of the old one, and still counts.
    pub fn look_up(&self, state: &mut State<D>, n: usize) {
        let me = &mut state.members[n];
        let Some(log) = me.unseen.take() else { return };
        me.memory.log = log;
        if self.has(R1e) {
            // The member still knows its votes, so it needs no wait by rule 5a.
            (me.memory.term, me.memory.counts, me.may_count_in) = (0, false, 0);
            // A candidate now ranks below its own vote, so it withdraws (rule 3b).
            self.close_request(state, n);
        }
        self.store(&mut state.members[n]);
    }
}
