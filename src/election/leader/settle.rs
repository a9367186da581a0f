//! ELECTION 5: two leaders settle it between themselves. Only the loser acts.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};
use core::time::Duration;

use crate::Core;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::facts::copies::{Worth, given_up, weigh};
use crate::frame::FactSheet;
use crate::io::RedisView;
use crate::state::is_against;
use crate::types::{Copy, CopyState, Epoch, Leadership, NodeId, Passport, Time};

impl Core {
    /// Looks for other leaders, and settles with them.
    pub(crate) fn settle(&mut self) {
        self.note_shared();
        self.report_discarded();
        let rivals = self.rivals();
        self.answer_resignations(rivals.is_empty());
        let Some(leader) = self.role.leader() else { return };
        let mine = leader.leadership;
        if let Some(winner) = self.deaf_rival(&rivals) {
            let why =
                format!("{} leads in a later epoch and does not hear this node", winner.leader);
            return self.yield_to(&winner, why);
        }
        for rival in &rivals {
            if rival.master.run_id == mine.master.run_id {
                // The same master: nothing is to be settled but the epoch.
                if rival.precedence(&mine) == Ordering::Greater {
                    let why = format!("{} leads the same master in a later epoch", rival.leader);
                    return self.resign(Cause::Rivals, why, Some(rival.leader), false);
                }
                continue;
            }
            let Some(sheet) = self.sheet_for(rival) else { continue };
            let Some(theirs) = self.sheet_of(rival) else { continue };
            if let Some(reason) = verdict(&theirs, &sheet) {
                let (bytes, winner) = (self.lost_to(rival), rival.leader);
                let lost = match bytes {
                    Some(bytes) => format!("{bytes} bytes of writes of this side are discarded"),
                    None => String::from("the writes of this side are discarded"),
                };
                let why = format!("two leaders: {winner} wins ({reason}); {lost}");
                self.story.discards(bytes);
                return self.yield_to(rival, why);
            }
        }
        self.hold_while_comparing(&rivals);
    }

    /// The bytes that this leader's master has and the other one lacks; `None` if that is unknown.
    fn lost_to(&self, rival: &Leadership) -> Option<u64> {
        let mine = self.master_copy()?.passport;
        let theirs = self.copy_of_master(rival).map(|copy| copy.passport);
        if let Some(theirs) = theirs.filter(|theirs| mine.shares_history(theirs)) {
            return Some(given_up(&mine, &theirs));
        }
        // A Redis only remembers one stream before its own. If the master on the other side has
        // changed twice, only the last report of the other leader about this stream shows where the
        // histories separated.
        let shared = self.copies.shared_with(rival.leader, mine.replid)?;
        Some(mine.offset.saturating_sub(shared))
    }

    /// Reports once the writes that only the losing leader had. After a switchover there are none.
    fn report_discarded(&mut self) {
        let Some(resignation) = self.resignations.take_news(self.set.me) else { return };
        if let Some(bytes @ 1..) = self.lost_by(resignation.leader) {
            self.report(EventKind::BytesLost { bytes }, self.epochs.highest(), "");
        }
    }

    /// The same for the winner: what the losing node had in addition to this leader's master.
    fn lost_by(&self, loser: NodeId) -> Option<u64> {
        let mine = self.master_copy()?.passport;
        let state = self.peers.state(loser, self.now())?;
        let theirs = state.copy.map(|copy| copy.passport)?;
        theirs.shares_history(&mine).then(|| given_up(&theirs, &mine))
    }

    /// Notes how much of the own master's stream each peer has.
    fn note_shared(&mut self) {
        let Some(stream) = self.master_copy().map(|copy| copy.passport.replid) else { return };
        let states = self.peers.states(self.now());
        let copies = states.filter_map(|(node, _, state)| Some((node, state.copy?.passport)));
        self.copies.share(stream, copies);
    }

    /// The copy of this leader's master, read after the other leader was found and requests were
    /// held. An earlier one may lack writes that were acknowledged since. There is a limit for the
    /// wait.
    fn fresh_copy(&mut self, rival: &Leadership) -> Option<Copy> {
        let (now, patience) = (self.now(), self.set.election_timeout / 2);
        let leader = self.role.leader_mut()?;
        let master = leader.leadership.master;
        let met = leader.rivals.meet(rival, now);
        let read = if master.addr == self.set.redis {
            self.read_own_since(met).map(RedisView::Up)
        } else {
            self.look.want(master.addr, met, now, None, &mut self.out);
            let answer = self.look.at(master.addr, now).filter(|answer| answer.asked >= met);
            answer.map(|answer| answer.view)
        };
        let copy = self.master_copy()?;
        match read {
            Some(RedisView::Up(passport)) if passport.run_id == master.run_id => {
                // The size in a single answer may be wrong.
                let dataset_bytes = copy.passport.dataset_bytes;
                let passport = Passport { dataset_bytes, ..passport };
                Some(Copy { passport, offset: passport.offset, ..copy })
            }
            None if now.since(met) < patience => None,
            _ => Some(copy),
        }
    }

    fn yield_to(&mut self, winner: &Leadership, why: alloc::string::String) {
        let same = self.leadership().is_some_and(|l| l.master.run_id == winner.master.run_id);
        if same {
            self.resign(Cause::Rivals, why, Some(winner.leader), false);
        } else {
            self.step_down(Cause::Rivals, why, winner.leader);
        }
        // A winner that only other nodes hear has not reported its master to this one.
        self.resignations.prefer(Some(winner.master.run_id));
    }

    /// Other leaders, heard directly or through a peer, by news younger than the own promotion.
    fn rivals(&self) -> Vec<Leadership> {
        let Some(leader) = self.role.leader() else { return Vec::new() };
        let now = self.now();
        let (me, began) = (self.set.me, leader.began);
        let direct = self
            .peers
            .all_heard(now)
            .filter_map(|(node, peer)| peer.leads(node).filter(|_| peer.received > began));
        let told = self.peers.states(now).flat_map(|(_, peer, state)| {
            state.leaders.iter().filter(move |news| {
                let at = peer.received - Duration::from_millis(u64::from(news.age_ms) + 1);
                let recent = now.since(at) < self.set.peer_timeout;
                at > began && recent
            })
        });
        let told = told
            .map(|news| news.leadership)
            .filter(|told| self.peers.heard(told.leader, now).is_none());
        let mut rivals: Vec<Leadership> = Vec::new();
        for rival in direct.chain(told) {
            let live = rival.leader != me
                && !self.resignations.has_ended(&rival)
                && !self.peers.is_ghost(rival.leader, rival.incarnation);
            if live && !rivals.iter().any(|known| known.leader == rival.leader) {
                rivals.push(rival);
            }
        }
        rivals
    }

    /// The own facts for this pair: frozen when it is first asked for.
    fn sheet_for(&mut self, rival: &Leadership) -> Option<FactSheet> {
        let now = self.now();
        let leader = self.role.leader()?;
        let known = leader.rivals.sheet_for(rival, leader.leadership.epoch);
        if known.is_some() {
            return known;
        }
        let (mine, since) = (leader.leadership, leader.since);
        let copy = self.fresh_copy(rival)?;
        let followers = self.peers.reachable(now).filter(|(_, _, state)| {
            let follows = state.follows.is_some_and(|f| f.leadership.leader == self.set.me);
            follows && state.copy.is_some_and(|copy| copy.state == CopyState::Complete)
        });
        let own = self.local.copy().is_some_and(|copy| copy.state == CopyState::Complete);
        let holders = followers.count() as u32 + u32::from(own);
        let term = self.ranks_by_term().then(|| self.reach().term(&copy));
        // The newer leadership began with every acknowledged write, and the older one has confirmed none
        // since (8.3).
        let (holders, term) = if self.sync.is_on() {
            (0, Some(term.unwrap_or_default().joined(mine.epoch)))
        } else {
            (holders, term)
        };
        let (dataset_bytes, keys) = (copy.passport.dataset_bytes, copy.passport.keys);
        let sheet = FactSheet {
            leadership: mine,
            against: rival.leader,
            against_incarnation: rival.incarnation,
            against_epoch: rival.epoch,
            root: mine.master.root,
            dataset_bytes,
            keys,
            holders,
            offset: copy.offset,
            since,
            term,
        };
        if let Some(leader) = self.role.leader_mut() {
            leader.rivals.freeze(sheet);
        }
        Some(sheet)
    }

    /// The rival's facts for this pair, from itself or passed on.
    fn sheet_of(&self, rival: &Leadership) -> Option<FactSheet> {
        let leader = self.role.leader()?;
        let mine = leader.leadership;
        let all = self.peers.states(self.now()).flat_map(|(_, _, state)| state.sheets.iter());
        let mut ours = all.filter(|sheet| {
            sheet.leadership.leader == rival.leader
                && sheet.leadership.incarnation == rival.incarnation
                && sheet.leadership.epoch == rival.epoch
                && is_against(sheet, &mine)
        });
        ours.next().copied()
    }

    /// Requests are held while two leaders compare, but not for longer than [`COMPARE_HOLD`].
    fn hold_while_comparing(&mut self, rivals: &[Leadership]) {
        let Some(leader) = self.role.leader_mut() else { return };
        leader.rivals.keep(rivals);
        let leadership = leader.leadership;
        self.open_route(leadership);
    }

    /// Whether this leader compares itself with another one, and holds its clients for that.
    /// Sessions stay: those of the winner continue, and those of the loser are closed when it steps
    /// down.
    pub(crate) fn compares(&self) -> bool {
        self.role.leader().is_some_and(|leader| leader.rivals.hold_clients(self.now()))
    }

    /// The winner continues in the highest epoch + 1, so that every route may follow. So does a
    /// leader whose follower has seen a later epoch.
    fn answer_resignations(&mut self, alone: bool) {
        let me = self.set.me;
        let Some(leader) = self.role.leader() else { return };
        let led = leader.leadership.epoch;
        let won = self.resignations.all().find(|resignation| {
            resignation.successor == Some(me)
                && resignation.epoch >= led
                && !leader.rivals.has_answered(resignation)
        });
        let won = won.copied();
        let ahead = self.peers.reachable(self.now()).find(|(_, _, state)| {
            let mine = state.follows.is_some_and(|follows| {
                follows.leadership.leader == me && follows.leadership.epoch == led
            });
            // With a rival the later epoch is the rival's: the verdict comes first, else the two
            // outbid each other.
            alone && mine && state.epoch > led && self.epochs.believes(state.epoch)
        });
        let ahead = ahead.map(|(node, _, _)| node);
        // 8.3: a copy that is lost counts again in a later epoch, so none begins without a need.
        let lost = if alone && !self.sync.is_on() { self.lost_partner() } else { None };
        let readmitted = if alone { self.readmits() } else { None };
        let reason = match (&won, ahead, lost) {
            (Some(won), _, _) => format!("{} stepped down: continuing in a new epoch", won.leader),
            (None, Some(node), _) => {
                format!("{node} knows a later epoch: continuing in a new one")
            }
            (None, None, Some(node)) => {
                format!("{node} is gone with its copy: continuing in a new epoch")
            }
            (None, None, None) => match readmitted {
                Some(node) => format!("the copy of {node} counts again: continuing in a new epoch"),
                None => return,
            },
        };
        let Some(epoch) = self.begin_epoch(me).filter(|epoch| *epoch < Epoch::MAX) else {
            return;
        };
        self.epochs.join(epoch);
        let Some(leader) = self.role.leader_mut() else { return };
        let cause = if won.is_some() { Cause::Rivals } else { Cause::Renewed };
        won.into_iter().for_each(|won| leader.rivals.answer(won));
        leader.partners.clear();
        let leadership = Leadership { epoch, ..leader.leadership };
        self.role.lead_on(leadership);
        self.report_leader(EventKind::LeadsOn, leadership, Some(cause), reason);
        self.open_route(leadership);
    }

    /// A leader that for a peer timeout hears a leader of a higher epoch which does not hear it
    /// resigns in its favour.
    fn deaf_rival(&mut self, rivals: &[Leadership]) -> Option<Leadership> {
        let now = self.now();
        let deaf: Vec<Leadership> = rivals
            .iter()
            .filter(|rival| {
                let heard = self.peers.heard(rival.leader, now).is_some();
                heard && !self.peers.reaches(rival.leader, now)
            })
            .copied()
            .collect();
        let leader = self.role.leader_mut()?;
        let epoch = leader.leadership.epoch;
        leader.rivals.deaf_for(self.set.peer_timeout, &deaf, epoch, now)
    }

    /// When this leader has something to do about another one next.
    pub(crate) fn next_settling(&self) -> Option<Time> {
        self.role.leader()?.rivals.next(self.set.peer_timeout, self.now())
    }
}

/// Why `theirs` wins over `mine`; `None`: it does not. Both sides reach the same verdict.
fn verdict(theirs: &FactSheet, mine: &FactSheet) -> Option<&'static str> {
    let node = |sheet: &FactSheet| -> NodeId { sheet.leadership.leader };
    let kin = theirs.root == mine.root;
    let by_term = theirs.term.is_some() && mine.term.is_some();
    let worth = |sheet: &FactSheet| {
        // Where a released node takes part both judge as it does.
        let weight = match by_term {
            _ if kin => (0, 0),
            true => weigh(sheet.keys, sheet.dataset_bytes),
            false => (sheet.dataset_bytes >> 20, sheet.keys),
        };
        let term = sheet.term.filter(|_| by_term).unwrap_or_default();
        Worth::of(weight, term, sheet.holders, sheet.offset)
    };
    let steps = [
        worth(theirs).decide(&worth(mine)),
        (Reverse(theirs.since).cmp(&Reverse(mine.since)), "it was elected earlier"),
        (Reverse(node(theirs)).cmp(&Reverse(node(mine))), "it has the lower address"),
    ];
    let (order, reason) = steps.into_iter().find(|(order, _)| *order != Ordering::Equal)?;
    (order == Ordering::Greater).then_some(reason)
}
