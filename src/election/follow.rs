//! ELECTION 4.1 and 4.7: when a leader counts as lost, and which leader a node follows.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::cause::Cause;
use crate::events::EventKind;
use crate::facts::copies::same_history;
use crate::frame::{Order, Resignation, State};
use crate::io::{Action, RedisView};
use crate::outputs::speak::age_ms;
use crate::state::{Because, Peer};
use crate::types::{
    Copy, CopyState, Epoch, Leadership, Master, NodeId, NodeRole, RedisRole, Route, Time,
};
use crate::waits::{Wait, WaitsFor};
use crate::{Core, Role};

/// What stands against following a leader at once.
enum Obstacle {
    /// Its copy ranks above the copy of its master, which may step down (4.8).
    Better,
    /// The same, of another root: never (2.8).
    Guarded,
}

impl Core {
    /// One turn of a follower.
    pub(super) fn following_turn(&mut self, gap: Duration) {
        let Some(leadership) = self.leadership() else { return };
        if gap >= self.set.peer_timeout {
            // Nothing is forwarded until the leader is heard again.
            return self.start_anew();
        }
        if self.set.ablation.leave_heard_leader
            && let Some(other) = self.leaders().into_iter().max_by(Leadership::precedence)
            && other.precedence(&leadership) == Ordering::Greater
        {
            return self.adopt(other);
        }
        match self.lost(&leadership) {
            Some((cause, why)) => self.lose_leader(cause, why),
            None => {
                let newest = self.newest(&leadership);
                if newest != leadership {
                    self.adopt(newest);
                } else {
                    self.open_route(leadership);
                }
                self.look_ahead(&leadership);
            }
        }
    }

    /// A leader that has been silent for long is about to be lost: whether its master lives is asked
    /// early, so that the answers are there when it is.
    fn look_ahead(&mut self, leadership: &Leadership) {
        let now = self.now();
        let early = self.set.early_silence();
        let peer = self.peers.heard(leadership.leader, now);
        if let Some(quiet) = peer.map(|peer| now.since(peer.heard)).filter(|quiet| *quiet >= early)
        {
            self.probe_all(now - (quiet - early));
        }
    }

    /// 4.1: why this leader is lost, if it is.
    fn lost(&self, leadership: &Leadership) -> Option<(Cause, String)> {
        let now = self.now();
        let leader = leadership.leader;
        if self.resignations.has_ended(leadership) {
            return Some((Cause::Resigned, format!("{leader} stepped down")));
        }
        if self.peers.is_ghost(leader, leadership.incarnation) {
            return Some((Cause::Restarted, format!("{leader} was restarted or replaced")));
        }
        if let Some(peer) = self.peers.heard(leader, now) {
            return match peer.leads(leader) {
                Some(_) => None,
                None => {
                    Some((Cause::Resigned, format!("{leader} reports that it is not the leader")))
                }
            };
        }
        // A broken connection between two nodes changes nothing. But if the leader was seen to die,
        // only later reports about it count.
        let gone = self.peers.dead_since(leader);
        let through = self.peers.reachable(now).any(|(_, peer, state)| {
            gone.is_none_or(|gone| peer.received > gone)
                && self
                    .hears_directly(peer, state, now)
                    .is_some_and(|other| other.leader == leader && other.epoch >= leadership.epoch)
        });
        (!through).then(|| (Cause::Silent, format!("{leader} is silent or gone")))
    }

    /// The leadership a peer follows, if it heard its leader directly within the peer timeout.
    pub(super) fn hears_directly(
        &self,
        peer: &Peer,
        state: &State,
        now: Time,
    ) -> Option<Leadership> {
        let follows = state.follows?;
        let age = u64::from(follows.heard_ms?) + u64::from(age_ms(now, peer.received));
        let fresh = Duration::from_millis(age) < self.set.peer_timeout;
        (fresh && follows.leadership.leader != self.set.me).then_some(follows.leadership)
    }

    /// What this leader leads now: its epoch may have grown (5), its master's stream may have changed.
    fn newest(&self, leadership: &Leadership) -> Leadership {
        let now = self.now();
        let leader = leadership.leader;
        if let Some(peer) = self.peers.heard(leader, now) {
            return peer.leads(leader).unwrap_or(*leadership);
        }
        let told = self.peers.reachable(now).filter_map(|(_, peer, state)| {
            self.hears_directly(peer, state, now).filter(|other| {
                other.leader == leader && other.incarnation == leadership.incarnation
            })
        });
        told.chain([*leadership]).max_by_key(|other| other.epoch).unwrap_or(*leadership)
    }

    /// Becomes a candidate: a question that changes nothing (4.2).
    fn lose_leader(&mut self, cause: Cause, why: String) {
        self.out.push(Action::Resolve);
        self.become_candidate(Because::LeaderLost, cause, why);
    }

    /// 4.7: follows a leader that is heard, if there is one to follow. `true`: it does now.
    pub(super) fn follow_somebody(&mut self) -> bool {
        let best = self.leaders().into_iter().max_by(Leadership::precedence);
        let Some(leadership) = best else { return false };
        if let Some(vote) = self.role.vote()
            && (vote.to != leadership.leader || vote.epoch > leadership.epoch)
        {
            return false;
        }
        match self.obstacle(&leadership) {
            Some(Obstacle::Guarded) => {
                let why = format!(
                    "the local copy has another history and more data than the copy of {leader}: not following it",
                    leader = leadership.leader
                );
                self.warn(WaitsFor::History.because(why));
                return false;
            }
            Some(Obstacle::Better) if !self.waited_to_be_chosen() => return false,
            Some(Obstacle::Better) | None => {}
        }
        self.adopt(leadership);
        true
    }

    /// The leaders that a node without a leader may follow: heard directly, or through a peer that
    /// hears the leader and has answered a question of this node about it.
    pub(super) fn leaders(&self) -> Vec<Leadership> {
        let now = self.now();
        let me = self.set.me;
        // After a pause of the process, only messages since then count.
        let direct = self.peers.all_heard(now).filter(|(_, peer)| self.heard_awake(peer));
        let direct = direct.filter(|(node, _)| {
            !self.set.ablation.no_one_way_deference || self.peers.reaches(*node, now)
        });
        let direct = direct.filter_map(|(node, peer)| {
            peer.leads(node).filter(|led| self.may_act_in(peer, led.epoch))
        });
        let asked = self.asked_number();
        let told = self.peers.reachable(now).filter_map(|(_, peer, state)| {
            let fresh =
                self.peers.echo(state).is_some_and(|echo| echo >= asked) && self.heard_awake(peer);
            let leadership = self.hears_directly(peer, state, now).filter(|_| fresh)?;
            if !self.may_act_in(peer, leadership.epoch) {
                return None;
            }
            // One that is heard directly speaks for itself.
            self.peers.heard(leadership.leader, now).is_none().then_some(leadership)
        });
        let possible = direct.chain(told).filter(|leadership| {
            leadership.leader != me
                && !self.resignations.has_ended(leadership)
                && !self.peers.is_ghost(leadership.leader, leadership.incarnation)
        });
        possible.collect()
    }

    /// 4.10: whether a peer may lead, or ask to, in this epoch: one that was heard only for a moment may not
    /// lift the others to any height.
    pub(super) fn may_act_in(&self, peer: &Peer, epoch: Epoch) -> bool {
        self.epochs.believes(epoch) || peer.received.since(peer.first) >= self.set.heartbeat
    }

    /// 4.7 and 2.8: what stands against following this leader.
    fn obstacle(&self, leadership: &Leadership) -> Option<Obstacle> {
        let own = self.local.copy().filter(|copy| copy.state == CopyState::Complete)?;
        let Master { addr, run_id, .. } = leadership.master;
        let compared = own.passport.link_up || self.local.yields_to() == Some(run_id);
        if self.local.replicates(addr) && compared {
            return None;
        }
        if own.passport.run_id == run_id || self.resignations.preferred() == Some(run_id) {
            return None;
        }
        let Some(master) = self.copy_of_master(leadership) else {
            // Not known yet what is there: a copy that could be lost waits until it is.
            let kin = own.root == Some(leadership.master.root);
            let guards = !kin && !self.set.ablation.no_root_guard;
            return Some(if guards { Obstacle::Guarded } else { Obstacle::Better });
        };
        let reach = self.reach();
        // Histories are compared by a copy state that was read after the leader was lost.
        let read = self.local.read_at().is_some_and(|read| read >= self.role.lost_at());
        let foreign = !same_history(&own, &master);
        let guarded = reach.guarded(&own, &master) || (foreign && !read);
        if guarded && !self.set.ablation.no_root_guard {
            return Some(Obstacle::Guarded);
        }
        let better = reach.by_data(&own, &master) == Ordering::Greater;
        better.then_some(Obstacle::Better)
    }

    /// The copy of the master of a leadership, from the watched connection, a probe, or its node.
    /// The newest one counts, so one that was read after the promotion comes before others.
    pub(super) fn copy_of_master(&self, leadership: &Leadership) -> Option<Copy> {
        let master = leadership.master;
        let watched = self.copies.watched_passport();
        let probed = self.look.at(master.addr, self.now()).and_then(|answer| match answer.view {
            RedisView::Up(passport) => Some(passport),
            _ => None,
        });
        let seen = watched.map(|(passport, _)| passport).into_iter().chain(probed);
        let seen = seen.map(|passport| self.copy_of_run(passport, None));
        let states = self.peers.states(self.now());
        let told = states.filter_map(|(_, _, state)| state.copy);
        let of_run = seen.chain(told).filter(|copy| copy.passport.run_id == master.run_id);
        let newest =
            of_run.max_by_key(|copy| (copy.passport.role == RedisRole::Master, copy.offset));
        let copy = newest?;
        // If no node reports the term, the stored one counts.
        let term = self.term_of(master.run_id).or(copy.term);
        Some(Copy { root: Some(master.root), provisional: false, term, ..copy })
    }

    /// Follows this leadership from now on.
    pub(super) fn adopt(&mut self, leadership: Leadership) {
        let before = self.role.last();
        self.follows_anew(leadership.leader, leadership.epoch);
        self.epochs.join(leadership.epoch);
        self.withdraw(None);
        let news = before.is_none_or(|before| {
            before.leader != leadership.leader || before.master.run_id != leadership.master.run_id
        });
        if news || !self.role.follows() {
            let reason = format!(
                "following {leader} with master {master}",
                leader = leadership.leader,
                master = leadership.master.addr
            );
            self.report_leader(EventKind::Follows, leadership, None, reason);
        }
        let other =
            before.is_some_and(|b| (b.leader, b.epoch) != (leadership.leader, leadership.epoch));
        if other && self.lease_lapsed() {
            // A reply that waited for the old lease must not pass by a later one of the same master.
            self.set_route(Route::Hold);
        }
        self.role.change(Role::Following(leadership), Because::HearsLeader, self.now());
        self.speech.wait_for(Wait::default());
        self.open_route(leadership);
    }

    /// Forwards clients to the master of this leadership. Clients are never sent to a master of an
    /// older epoch: if this node has already forwarded in a later epoch, the leader first continues
    /// in a new one (5).
    pub(super) fn open_route(&mut self, leadership: Leadership) {
        if !self.route.may_forward(leadership.epoch) {
            return self.set_route(Route::Hold);
        }
        let (epoch, Master { addr: master, run_id, .. }) = (leadership.epoch, leadership.master);
        let holds = self.holds_for(&leadership) || self.compares();
        let route = if holds || self.awaits_replicas(&leadership) {
            Route::Held { epoch, master, run_id }
        } else if self.change_demotes() {
            Route::Hold
        } else {
            Route::Forward { epoch, master, run_id }
        };
        self.set_route(route);
    }

    /// 4.3, 6: an order makes this node the leader, if it comes from the last leader and its epoch
    /// is above all known ones.
    pub(super) fn obey_orders(&mut self) {
        for (from, order, echo) in self.inbox.take_orders() {
            if self.order_stands(from, &order) {
                self.obey_order(from, order, echo);
            }
        }
    }

    fn obey_order(&mut self, from: NodeId, order: Order, echo: Option<u64>) {
        let own = self.local.passport();
        let own = own.filter(|own| own.run_id == order.master.run_id);
        let Some(own) =
            own.filter(|_| order.master.addr == self.set.redis && !self.stop.is_asked())
        else {
            return;
        };
        // If the master stays the same (4.3), it must still be a master, because its data was not
        // frozen.
        let stays = order.master.run_id == order.from.master.run_id;
        if stays && own.role != RedisRole::Master {
            return;
        }
        self.lease_from_order(&order, echo);
        // The order is its leader's resignation, whatever that one said a moment before.
        let resignation = Resignation {
            epoch: order.from.epoch,
            leader: from,
            incarnation: order.from.incarnation,
            successor: Some(self.set.me),
        };
        let now = self.now();
        self.note_resignation(resignation, now);
        if own.role == RedisRole::Replica {
            return self.promote_by(order);
        }
        self.withdraw(None);
        let since = self.clock.wall();
        self.lead(order.epoch, order.master, since, "ordered by", Some(from));
    }

    fn order_stands(&self, from: NodeId, order: &Order) -> bool {
        let followed = self.role.last().is_some_and(|last| {
            last.leader == from && last.epoch == order.from.epoch && order.from.leader == from
        });
        let leads = self.role.leads();
        // The state that says "resigned in favour of you" comes right behind the order, and may be
        // read before the order is judged.
        let named = self.resignations.all().any(|resignation| {
            resignation.leader == from
                && resignation.epoch == order.from.epoch
                && resignation.incarnation == order.from.incarnation
                && resignation.successor == Some(self.set.me)
        });
        // With --sync-replicas all members know the epoch before the order.
        let known = named || self.sync.is_on();
        let above =
            order.epoch > self.epochs.highest() || (known && order.epoch == self.epochs.highest());
        let epoch = above && order.epoch > self.epochs.joined();
        followed && !leads && (epoch || self.set.ablation.no_order_epoch_check)
    }

    /// Whether a peer could be a candidate now: it has no leader.
    pub(super) fn leaderless(state: &State) -> bool {
        state.follows.is_none() && matches!(state.role, NodeRole::Candidate | NodeRole::Starting)
    }
}
