//! ELECTION 4.8: leading, and when a leader resigns.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use core::cmp::Ordering;
use core::time::Duration;

use crate::cause::Cause;
use crate::events::EventKind;
use crate::facts::copies::state_of;
use crate::leader::regent::Tended;
use crate::state::{Because, Origin, Rivals};
use crate::switchover::change::Change;
use crate::types::{
    Copy, CopyState, Epoch, Leadership, Master, NodeId, NodeRole, Passport, RedisRole, Term, Time,
    Wall,
};
use crate::waits::Wait;
use crate::{Core, Role};

/// A node that leads.
#[derive(Debug)]
pub(crate) struct Leader {
    pub leadership: Leadership,
    /// The election timestamp it was elected with.
    pub since: Wall,
    /// When it began to lead.
    pub began: Time,
    /// Its first frame as leader: what answers it was read after the promotion.
    first: u64,
    /// The other leaders that it has met (5).
    pub rivals: Rivals,
    /// The term of its master's copy, where that is not the own one (2.6).
    pub master_term: Option<Term>,
    /// Nodes whose copies took part in its epoch.
    pub partners: BTreeSet<NodeId>,
    /// The planned change under way (6).
    pub change: Option<Change>,
    /// What the master reports about the sidecar beside it (4.3).
    pub tended: Tended,
}

impl Core {
    /// Announces that this node leads.
    pub(crate) fn lead(
        &mut self,
        epoch: Epoch,
        master: Master,
        since: Wall,
        how: &str,
        by: Option<NodeId>,
    ) {
        let leadership =
            Leadership { epoch, leader: self.set.me, incarnation: self.set.incarnation, master };
        let now = self.now();
        self.epochs.join(epoch);
        let because = if by.is_some() { Because::HandedOver } else { Because::Elected };
        let by = by.map(|node| format!(" {node}")).unwrap_or_default();
        let reason = format!("leads with master {addr}: {how}{by}", addr = master.addr);
        self.report_leader(EventKind::Leads, leadership, None, reason);
        if master.addr == self.set.redis {
            self.local.take_root(master.root);
            self.local.overrule(false);
            self.local.set_leads(true);
            self.sync.copy_counts();
        }
        let master_term = self.term_of(master.run_id);
        self.speech.wait_for(Wait::default());
        let role = Role::Leading(Box::new(Leader {
            leadership,
            since,
            began: now,
            first: self.speech.next_number(),
            rivals: Rivals::default(),
            master_term,
            partners: BTreeSet::new(),
            change: None,
            tended: Tended::default(),
        }));
        self.role.change(role, because, now);
        self.holds.forget();
        self.open_route(leadership);
    }

    /// One turn of a leader.
    pub(crate) fn leading_turn(&mut self, gap: Duration) {
        if gap >= self.set.peer_timeout {
            let why = String::from("this node was suspended for longer than --peer-timeout");
            self.resign(Cause::Slept, why, None, true);
            return self.start_anew();
        }
        if let Some(why) = self.lease_lost() {
            self.pause_master();
            return self.resign(Cause::Lease, why, None, true);
        }
        if let Some(why) = self.master_lost() {
            return self.resign(Cause::Redis, why, None, true);
        }
        if self.pursue_change() {
            return;
        }
        self.follow_replid();
        if let Some(leadership) = self.leadership() {
            self.open_route(leadership);
        }
        if self.change().is_some() {
            return;
        }
        if self.paused() {
            // Of two leaders one has to step down nevertheless: both accept writes.
            if !self.regent_turn() {
                self.settle();
            }
            return;
        }
        if self.replace_data() {
            return;
        }
        if let Some((node, why)) = self.better_copy() {
            return self.step_down(Cause::Better, why, node);
        }
        if self.regent_turn() {
            return;
        }
        self.settle();
        self.relieve_caretaker();
        self.mind_reach();
    }

    /// 4.8: why the master is lost, if it is. A leader never reverts changes that somebody else
    /// made to it.
    fn master_lost(&self) -> Option<String> {
        let leader = self.role.leader()?;
        let master = leader.leadership.master;
        if master.addr == self.set.redis {
            self.own_master_lost(&master)
        } else {
            self.far_master_lost(&master)
        }
    }

    fn own_master_lost(&self, master: &Master) -> Option<String> {
        let now = self.now();
        if self.local.is_gone() {
            return Some(String::from("the master's Redis is gone"));
        }
        let silent = |since| now.since(since) >= self.set.redis_timeout;
        if self.local.silent_since().is_some_and(silent) {
            return Some(String::from("the master's Redis does not answer"));
        }
        if self.set.ablation.keep_leading_after_restart {
            return None;
        }
        let passport = self.local.passport()?;
        if passport.run_id != master.run_id {
            return Some(String::from("the master's Redis was restarted"));
        }
        if self.is_demoted(&passport) {
            return Some(String::from("another program demoted the master's Redis"));
        }
        None
    }

    fn far_master_lost(&self, master: &Master) -> Option<String> {
        // What is known of another run says nothing about this one.
        let watched = self.copies.watched_run(master.run_id)?;
        let now = self.now();
        if watched.gone {
            return Some(format!("the master {} is gone or restarted", watched.master.addr));
        }
        let silent = |since| now.since(since) >= self.set.redis_timeout;
        if watched.silent_since.is_some_and(silent) {
            return Some(format!("the master {} does not answer", watched.master.addr));
        }
        watched
            .passport
            .is_some_and(|(passport, _)| self.is_demoted(&passport))
            .then(|| format!("another program demoted the master {}", watched.master.addr))
    }

    /// Whether another program made a replica of the master. A switchover does so itself, but it hands nothing over to
    /// another hive.
    fn is_demoted(&self, passport: &Passport) -> bool {
        passport.role != RedisRole::Master && (passport.handed_over() || !self.change_demotes())
    }

    /// 2.5: a replid that changes on a master with the same run id is news, not a lost history.
    fn follow_replid(&mut self) {
        let copy = self.master_copy();
        if let Some(mut led) = self.leadership()
            && let Some(copy) = copy
            && copy.passport.run_id == led.master.run_id
        {
            led.master.replid = copy.passport.replid;
            self.role.lead_on(led);
        }
    }

    /// The copy of the master that this node leads or follows, as far as it is known.
    pub(crate) fn master_copy(&self) -> Option<Copy> {
        let leadership = self.leadership()?;
        let own = self.local.copy();
        match own.filter(|own| own.passport.run_id == leadership.master.run_id) {
            Some(own) => Some(own),
            None => self.copy_of_master(&leadership),
        }
    }

    /// When the master's copy was last read.
    pub(crate) fn master_read(&self) -> Option<Time> {
        let leadership = self.leadership()?;
        if leadership.master.addr == self.set.redis {
            return self.local.read_at();
        }
        self.copies.watched_passport().map(|(_, at)| at)
    }

    /// 4.8: a reachable node that can be promoted, and whose complete copy ranks above that of the
    /// master by data: a candidate, or a follower that keeps its copy detached. Both copies must
    /// have been read after the promotion, and that of the master after the other one.
    fn better_copy(&mut self) -> Option<(NodeId, String)> {
        let ablation = &self.set.ablation;
        if ablation.no_giving_way || ablation.ignore_passports || self.awaits_partner() {
            return None;
        }
        let master = self.master_copy()?;
        let read = self.master_read()?;
        let leader = self.role.leader()?;
        let (reach, now, me) = (self.reach(), self.now(), self.set.me);
        let found = self.peers.reachable(now).find_map(|(node, peer, state)| {
            let copy = state.copy.filter(|copy| copy.state == CopyState::Complete)?;
            let waits = match state.role {
                NodeRole::Candidate => Core::leaderless(state),
                NodeRole::Follower => copy.passport.parked(),
                NodeRole::Starting | NodeRole::Leader => false,
            };
            let fit = waits && state.redis_answers && !state.failed_promotion;
            let young = self.peers.echo(state).is_some_and(|echo| echo >= leader.first);
            // A copy of the stream that this master writes can only be behind, whatever the two readings show.
            let linked = copy.passport.upstream == Some(leader.leadership.master.addr)
                && copy.passport.link_up;
            let writes = master.passport.role == RedisRole::Master;
            let behind = linked || (writes && copy.passport.replid == master.passport.replid);
            let gave_way = state
                .resignations
                .iter()
                .any(|resignation| resignation.leader == node && resignation.successor == Some(me));
            let key = (node, copy.passport.run_id, copy.offset);
            let compared = fit && young && !behind && !gave_way && peer.received <= read;
            let better = reach.by_data(&copy, &master) == Ordering::Greater;
            let again = self.resignations.may_step_down_for(&key, now);
            (compared && better && again).then_some(key)
        });
        let key = found?;
        self.resignations.steps_down_for(key, now);
        Some((key.0, format!("{} has a better copy", key.0)))
    }

    /// What is derived from copies: roots (2.4), whether the own copy is current (2.3), and the last
    /// moment a copy was known anywhere (2.7).
    pub(crate) fn refresh_copy(&mut self, now: Time) {
        self.find_root();
        let run_id = self.local.run_id();
        let last = self.role.last();
        self.local.set_leads(last.is_some_and(|last| Some(last.master.run_id) == run_id));
        if let Some((offset, at)) = self.stated_offset() {
            self.local.stated(offset, at);
        }
        let master = self.leadership().map(|leadership| leadership.master);
        if let Some(master) = master.filter(|master| self.local.replicates(master.addr)) {
            if self.local.passport().is_some_and(|passport| passport.link_up) {
                self.local.yield_to(Some(master.run_id));
            }
            // This node has restarted in the meantime: the master now has at least what it had
            // before.
            if self.local.loads_unknown() {
                self.note_sync();
            }
        }
        let holds = |copy: Option<Copy>| copy.is_some_and(|copy| copy.state != CopyState::Blank);
        let heard = self.peers.states(now).any(|(_, _, state)| holds(state.copy));
        if heard || holds(self.local.copy()) {
            self.copies.are_known(now);
        }
    }

    fn find_root(&mut self) {
        let Some(passport) = self.local.passport() else { return };
        if let Some(leadership) = self.leadership()
            && self.local.replicates(leadership.master.addr)
            && passport.link_up
            && state_of(&passport) == CopyState::Complete
        {
            return self.local.take_root(leadership.master.root);
        }
        if !self.local.unsure_of_root() {
            return;
        }
        let of_last = self.role.last().filter(|last| {
            last.master.run_id == passport.run_id
                || last.master.replid == passport.replid
                || last.master.replid == passport.replid2
        });
        let states = self.peers.states(self.now());
        let masters = states.flat_map(|(_, _, state)| {
            let follows = state.follows.map(|follows| follows.leadership.master);
            let kin = |id| id == passport.replid || id == passport.replid2;
            let copy = state
                .copy
                .filter(|copy| !copy.provisional && copy.passport.shares_history(&passport));
            let led = follows.filter(|m| kin(m.replid) || m.run_id == passport.run_id);
            led.map(|master| master.root).or(copy.and_then(|copy| copy.root))
        });
        let heard = of_last.map(|last| last.master.root).or(masters.min());
        match heard.or_else(|| self.kept_root(&passport)) {
            Some(root) => self.local.take_root(root),
            None => self.local.assume_root(),
        }
    }

    /// The newest reported offset of the master that this node follows, and when it arrived.
    pub(crate) fn stated_offset(&self) -> Option<(u64, Time)> {
        let leadership = self.leadership()?;
        if let Some((passport, at)) = self.copies.watched_passport()
            && passport.run_id == leadership.master.run_id
        {
            return Some((passport.offset, at));
        }
        let peer = self.peers.heard(leadership.leader, self.now())?;
        let copy = peer.state.as_ref().and_then(|state| state.copy)?;
        (copy.passport.run_id == leadership.master.run_id).then_some((copy.offset, peer.received))
    }

    /// A sync begins: the copy that comes will be worth what its leader states now (2.2).
    pub(crate) fn note_sync(&mut self) {
        let master = self.role.last().map(|last| last.master);
        if let Some(master) = master {
            let offset = self.stated_offset().map_or(0, |(offset, _)| offset);
            let term = self.term_of(master.run_id);
            self.local.sync_begins(Origin { root: master.root, offset, term });
        }
    }
}
