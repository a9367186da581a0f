//! ELECTION 2.6: the term of a copy, and whether copies are ranked by it.
//!
//! A master that is cut off may continue to accept writes that no other node has. Its copy is then
//! longer than that of its successor, but worth less. So the latest epoch in which a copy was in
//! sync with another one counts before the offset.

use alloc::vec::Vec;

use crate::facts::copies::{Reach, state_of};
use crate::frame::{Message, State};
use crate::timing::PARTNER_AWAITED;
use crate::types::{Copy, CopyState, Epoch, Leadership, NodeId, NodeRole, RunId, Time};
use crate::{Core, Role};

/// What ranks a copy before others of its lineage. Restored data ranks before everything that was there before, in
/// whatever epochs that continues: so no election brings it back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term {
    /// How often the data of the hive was replaced by a file, up to this copy.
    pub restores: u16,
    /// The latest epoch in which it was in sync with another copy.
    pub epoch: Epoch,
}

/// The bits of an epoch in the number of a term.
const EPOCH_BITS: u32 = Epoch::MAX.0.trailing_zeros();

impl Term {
    /// Both in one number: the epoch itself, until something is restored.
    pub fn number(self) -> u64 {
        u64::from(self.restores) << EPOCH_BITS | self.epoch.0.min(Epoch::MAX.0 - 1)
    }

    /// The term with this number.
    pub fn of(number: u64) -> Term {
        // 16 bits are left.
        let restores = (number >> EPOCH_BITS) as u16;
        Term { restores, epoch: Epoch(number % Epoch::MAX.0) }
    }

    /// The same data, in sync with another copy in this epoch.
    pub(crate) fn joined(self, epoch: Epoch) -> Term {
        Term { epoch: self.epoch.max(epoch), ..self }
    }
}

impl Core {
    /// Whether this node ranks copies by terms now. It does not while it, or a node that it hears,
    /// hears a node that reports no terms: with two rankings at the same time no node could win an
    /// election.
    pub(crate) fn ranks_by_term(&self) -> bool {
        !self.set.ablation.no_terms
            && self.peers.states(self.now()).all(|(_, _, state)| state.hears_terms)
    }

    /// Whether all nodes that are heard report terms.
    pub(crate) fn hears_terms(&self) -> bool {
        let mut states = self.peers.states(self.now());
        !self.set.ablation.no_terms && states.all(|(_, _, state)| state.states_terms)
    }

    /// All reachable copies, ranked by terms or not.
    pub(crate) fn reach_by(&self, by_term: bool) -> Reach {
        let others = self.peers.states(self.now()).filter_map(|(_, _, state)| state.copy);
        Reach::new(others.chain(self.local.copy()).collect(), by_term)
    }

    /// The known term of the copy in this Redis: as its node reports it, else as a leader reports
    /// it for its master, else the last one reported.
    pub(crate) fn term_of(&self, run_id: RunId) -> Option<Term> {
        if self.local.run_id() == Some(run_id) {
            return self.local.term();
        }
        let mut heard = self.peers.states(self.now());
        let stated = heard.find_map(|(_, _, state)| stated_term(state, run_id));
        let led = || match self.role.now() {
            Role::Leading(leader) if leader.leadership.master.run_id == run_id => {
                leader.master_term
            }
            _ => None,
        };
        let ever = || {
            let states = self.peers.every().filter_map(|(_, peer)| peer.state.as_ref());
            states.filter_map(|state| stated_term(state, run_id)).max()
        };
        stated.or_else(led).or_else(ever)
    }

    /// The term of the copy of the master that this node leads.
    pub(crate) fn master_term(&self) -> Option<Term> {
        let leader = self.role.leader()?;
        self.term_of(leader.leadership.master.run_id)
    }

    /// Updates the term of the local copy. A master takes part in an epoch once a replica is in
    /// sync under that leader, and the replica once it has what its master had at that time. So no
    /// replica has a newer term than its master. An acting leader does this for its master.
    pub(crate) fn refresh_term(&mut self, now: Time) {
        if self.set.ablation.no_terms {
            self.local.set_term(None);
            return;
        }
        if let Some(passport) = self.local.passport()
            && self.local.term().is_none()
            && state_of(&passport) == CopyState::Complete
        {
            self.local.set_term(self.kept_copy(&passport).map(|copy| copy.term));
        }
        let Some(led) = self.leadership() else { return };
        let of_master = self.term_of(led.master.run_id);
        self.local.syncs_from(of_master);
        let since = self.role.led_since(now);
        let joined = |term: Option<Term>| Some(term.unwrap_or_default().joined(led.epoch));
        if self.has_partner(&led, now) {
            let is_read = self.local.read_at().is_some_and(|read| read > since);
            if is_read && self.local.run_id() == Some(led.master.run_id) {
                self.local.set_term(joined(self.local.term()));
            }
            if let Some(leader) = self.role.leader_mut() {
                leader.master_term = joined(leader.master_term);
            }
        }
        if self.local.replicates(led.master.addr)
            && let Some(term) = self.term_of(led.master.run_id)
            && term.epoch == led.epoch
            && let Some((offset, at)) = self.stated_offset()
            && at > since
        {
            self.local.stated_in(term, offset, at);
        }
    }

    /// Whether a replica is in sync under this leader.
    fn has_partner(&self, led: &Leadership, now: Time) -> bool {
        let mine = self.local.copy().filter(|_| self.local.answers());
        mine.is_some_and(|copy| is_replica(&copy, led) && copy.current)
            || self.peers.reachable(now).any(|(_, _, state)| {
                // A node whose Redis does not answer still reports that it was in sync with an
                // earlier master.
                let current = |copy: Copy| is_replica(&copy, led) && copy.current;
                follows(state, led) && state.redis_answers && state.copy.is_some_and(current)
            })
    }

    /// 4.8: whether a follower will soon take part in the epoch of this leader. Until then the copy
    /// of the master has an older term, and is not compared with others.
    pub(crate) fn awaits_partner(&self) -> bool {
        let Some(leader) = self.role.leader() else { return false };
        let (now, led) = (self.now(), leader.leadership);
        let fresh = now.since(self.role.known_since()) < PARTNER_AWAITED && self.ranks_by_term();
        fresh
            && self.master_term().is_none_or(|term| term.epoch != led.epoch)
            && self.peers.reachable(now).any(|(_, _, state)| {
                let attached = |copy: Copy| is_replica(&copy, &led) && copy.passport.link_up;
                follows(state, &led) && state.copy.is_some_and(attached)
            })
    }

    /// A node that took part in this epoch and is no longer heard. It may lead alone and accept
    /// writes, so later writes here need a later epoch.
    pub(crate) fn lost_partner(&mut self) -> Option<NodeId> {
        let now = self.now();
        let leader = self.role.leader()?;
        let led = leader.leadership;
        let here = self.peers.states(now).filter(|(_, _, state)| is_partner(state, &led));
        let here: Vec<NodeId> = here.map(|(node, _, _)| node).collect();
        let lost = leader.partners.iter().copied().find(|node| self.is_silent(*node, now));
        if let Some(leader) = self.role.leader_mut() {
            leader.partners.extend(here);
        }
        lost
    }

    /// Whether no reachable node has heard this node for `--peer-timeout`. A sidecar that only
    /// restarts is back earlier.
    fn is_silent(&self, node: NodeId, now: Time) -> bool {
        let peer = self.peers.every().find(|(other, _)| *other == node).map(|(_, peer)| peer);
        let mut others = self.peers.reachable(now).filter(|(other, _, _)| *other != node);
        peer.is_none_or(|peer| now.since(peer.heard) >= self.set.peer_timeout)
            && !others.any(|(_, _, state)| state.hears.iter().any(|heard| heard.node == node))
    }
}

/// The term that a node reports for the copy in this Redis: its own or its master's.
fn stated_term(state: &State, run_id: RunId) -> Option<Term> {
    let own = state.copy.filter(|copy| copy.passport.run_id == run_id);
    let leads = state.follows.filter(|_| state.role == NodeRole::Leader);
    let led = leads.filter(|follows| follows.leadership.master.run_id == run_id);
    own.and_then(|copy| copy.term).or(led.and(state.master_term))
}

impl Copy {
    /// Whether it was in sync with another copy in this epoch, and in no later one.
    pub fn takes_part(&self, epoch: Epoch) -> bool {
        self.term.is_some_and(|term| term.epoch == epoch)
    }
}

/// Whether this is a complete copy that replicates from the master of this leader.
fn is_replica(copy: &Copy, led: &Leadership) -> bool {
    copy.state == CopyState::Complete && copy.passport.upstream == Some(led.master.addr)
}

/// Whether the copy of this node takes part in the epoch of this leader, or may do so before the next message.
fn is_partner(state: &State, led: &Leadership) -> bool {
    let may_take_part = |copy: Copy| {
        copy.passport.run_id != led.master.run_id
            && (copy.takes_part(led.epoch) || copy.passport.upstream == Some(led.master.addr))
    };
    follows(state, led) && state.copy.is_some_and(may_take_part)
}

fn follows(state: &State, led: &Leadership) -> bool {
    state.follows.is_some_and(|follows| {
        follows.leadership.leader == led.leader && follows.leadership.epoch == led.epoch
    })
}

impl Message {
    /// Terms are sent after all fields that older nodes read, not within the copies to which they
    /// belong.
    pub(crate) fn part_terms(&mut self) {
        match self {
            Message::State(state) => {
                state.term = state.copy.as_mut().and_then(|copy| copy.term.take());
                state.sheet_terms =
                    state.sheets.iter_mut().map(|sheet| sheet.term.take()).collect();
            }
            Message::Claim(claim) => {
                claim.term = claim.copy.as_mut().and_then(|copy| copy.term.take());
            }
            Message::Grant(grant) => {
                grant.term = grant.copy.as_mut().and_then(|copy| copy.term.take());
            }
            _ => {}
        }
    }

    /// Puts received terms back into their copies.
    pub(crate) fn join_terms(&mut self) {
        let join = |copy: &mut Option<Copy>, term| {
            if let Some(copy) = copy {
                copy.term = term;
            }
        };
        match self {
            Message::State(state) => {
                join(&mut state.copy, state.term);
                for (sheet, term) in state.sheets.iter_mut().zip(&state.sheet_terms) {
                    sheet.term = *term;
                }
            }
            Message::Claim(claim) => join(&mut claim.copy, claim.term),
            Message::Grant(grant) => join(&mut grant.copy, grant.term),
            _ => {}
        }
    }
}
