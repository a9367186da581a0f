//! ELECTION 2.8, 2.10 and 7: what the own Redis, the routes and the watched connection should be,
//! and the orders that bring them there.

use core::cmp::Ordering;

use crate::events::EventKind;
use crate::facts::copies::{given_up, same_history, state_of};
use crate::io::{Action, RedisOrder, RedisView, Target};
use crate::types::{CopyState, Master, NodeRole, Passport, RedisRole, Route, Time};
use crate::{Core, Role};

impl Core {
    /// Brings the own Redis and the watched connection to where the role wants them.
    pub(crate) fn steer(&mut self) {
        self.steer_watch();
        self.steer_min_replicas();
        let now = self.now();
        self.orders.forget_lost(now);
        if let Some(order) = self.wanted_order()
            && self.orders.may_send(order, now)
        {
            self.order_redis(order);
        }
    }

    /// The order that the local Redis needs, if any.
    fn wanted_order(&self) -> Option<RedisOrder> {
        let passport = self.local.passport().filter(|p| self.local.answers() && !p.loading)?;
        if let Some(order) = self.order_of_restore(&passport) {
            return order;
        }
        if self.change().is_some() {
            return None;
        }
        // Paused writes are those of clients, and at a replica the stream of its master.
        let leads = self.leadership().is_some_and(|led| led.master.addr == self.set.redis);
        let stream = passport.role == RedisRole::Replica && self.leadership().is_some();
        if self.orders.are_writes_paused() && (leads || stream) {
            return Some(RedisOrder::ResumeWrites);
        }
        if self.is_stranded(&passport) {
            return Some(RedisOrder::Park);
        }
        if self.paused() {
            return self.order_in_pause(&passport);
        }
        match self.role.now() {
            // 4.9: a starting node leaves its Redis as it is, unless that is about to copy a stranger.
            Role::Starting => self.forsaken().then_some(RedisOrder::Park),
            Role::Candidate(candidate) => {
                let claims = candidate.claim();
                if claims.is_some_and(|claiming| claiming.may_have_fenced()) {
                    return None;
                }
                let overruled = self.local.is_overruled() && passport.role == RedisRole::Master;
                (overruled || self.orphaned(claims.is_some())).then_some(RedisOrder::Park)
            }
            Role::Leading(leader) => self.order_towards(&leader.leadership.master),
            Role::Following(leadership) => self.order_towards(&leadership.master),
        }
    }

    /// 2.10: a replica is detached if its link is down or its master does not answer, and its leader
    /// is not heard, because another program may use the master's address later. If one already
    /// answers there, the link is dead and the replica has not noticed. It is detached as soon as it
    /// has applied all received data, or `at_once`: when it notices, it would copy the data of the
    /// stranger.
    fn orphaned(&self, at_once: bool) -> bool {
        let Some(passport) = self.local.passport() else { return false };
        let replaced = self.copies.watched().is_some_and(|watched| {
            passport.upstream == Some(watched.master.addr)
                && watched.replaced.is_some_and(|at| at_once || self.local.drained_since(at))
        });
        // Also a replica of a host name, which has no `upstream`.
        passport.role == RedisRole::Replica
            && !passport.parked()
            // Detached, it would look like a copy of the hive (2.11).
            && !passport.takes_file()
            && (!passport.link_up || replaced || self.forsaken())
            && self.look_is_ready()
            && self.living().is_none_or(|living| passport.upstream != Some(living.master.addr))
            // What follows the successor of a planned change will be fed by it in a moment.
            && !self.holds.is_on()
    }

    /// A pause changes no master, but copies are protected then too: a replica is detached when its
    /// master does not answer, and attached again when the master is back, or has moved, if it only has to continue
    /// its stream.
    fn order_in_pause(&self, passport: &Passport) -> Option<RedisOrder> {
        let master = match self.role.now() {
            Role::Candidate(candidate) if candidate.claim().is_some() => return None,
            // 5: the master of the leader that stepped down for another one.
            Role::Candidate(_) | Role::Following(_)
                if self.local.is_overruled() && passport.role == RedisRole::Master =>
            {
                return Some(RedisOrder::Park);
            }
            Role::Starting | Role::Candidate(_) if self.forsaken() => {
                return Some(RedisOrder::Park);
            }
            Role::Candidate(_) => self.living()?.master,
            Role::Following(leadership) => leadership.master,
            Role::Leading(leader) => leader.leadership.master,
            Role::Starting => return None,
        };
        // A switchover or an election that began before the pause may have made a new master.
        let continues =
            |far: Passport| passport.replid == far.replid2 && passport.offset < far.second_offset;
        let partial =
            passport.replid == master.replid || self.watched_run(&master).is_some_and(continues);
        let complete = state_of(passport) == CopyState::Complete;
        // An announcement may be older than a stranger that uses the address by now.
        let met = self.leadership().is_none() || self.is_met(&master);
        if !partial || !complete || !met || master.addr == self.set.redis {
            return None;
        }
        if passport.parked() {
            return Some(RedisOrder::Follow(master.addr));
        }
        // It still follows the master from before. What a person told it to follow in the pause stays.
        let left = self.local.yields_to().is_some_and(|run_id| run_id != master.run_id);
        (left && !self.local.replicates(master.addr)).then_some(RedisOrder::Park)
    }

    /// 2.10 for a node without a leader: the master of its Redis does not answer, or something that
    /// never belonged to this hive answers there. Redis itself may report a working link for up to a
    /// minute.
    fn forsaken(&self) -> bool {
        let attached = self.local.passport().filter(Passport::is_attached);
        let Some(upstream) = attached.and_then(|passport| passport.upstream) else { return false };
        let (now, since) = match self.role.now() {
            Role::Candidate(candidate) => (self.now(), candidate.began()),
            _ => (self.now(), self.clock.woke()),
        };
        let answer = self.look.at(upstream, now).filter(|answer| answer.asked >= since);
        match answer.map(|answer| answer.view) {
            Some(RedisView::Up(there)) => !self.is_ours(upstream, &there),
            Some(RedisView::Busy) | None => false,
            // One that hangs for a moment is waited for.
            Some(RedisView::Silent | RedisView::Gone | RedisView::Unfit) => {
                now.since(since) >= self.set.peer_timeout
            }
        }
    }

    /// The order that makes the own Redis replicate this master, unless it does, is it, or must not.
    /// A complete copy is detached first: nothing is added to it then, and what is read of it counts.
    fn order_towards(&self, master: &Master) -> Option<RedisOrder> {
        let passport = self.local.passport()?;
        if master.addr == self.set.redis || passport.run_id == master.run_id {
            return None;
        }
        let complete = state_of(&passport) == CopyState::Complete;
        if self.local.replicates(master.addr) {
            // It may have been pointed there when another Redis had that address, or another copy.
            let compared = passport.link_up || self.local.yields_to() == Some(master.run_id);
            return (complete && !compared).then_some(RedisOrder::Park);
        }
        if !self.is_met(master) {
            return None;
        }
        if complete && !passport.parked() {
            let given_up = self.watched_run(master).map_or(0, |far| given_up(&passport, &far));
            let saved = self.orders.is_rescued(&passport);
            let rescue = self.set.rescue && !saved && given_up > 0;
            return Some(if rescue { RedisOrder::Rescue } else { RedisOrder::Park });
        }
        (!self.is_held_back(master)).then_some(RedisOrder::Follow(master.addr))
    }

    /// 2.10 for a node with a leader: its Redis replicates an address that belongs to no heard node, and cannot be attached
    /// to the master now. It would copy whatever uses that address next.
    fn is_stranded(&self, passport: &Passport) -> bool {
        let Some(watched) = self.leadership().and(self.copies.watched()) else { return false };
        let is_lost = if passport.upstream == Some(watched.master.addr) {
            // A first copy is not interrupted: the master may be silent because it forks for that copy.
            state_of(passport) == CopyState::Complete
                && watched.silent_since.is_some_and(|since| self.local.drained_since(since))
        } else {
            // In a pause a person may have chosen any master, so only the address of a former node counts.
            let mut known = self.peers.every().filter_map(|(_, peer)| peer.state.as_ref());
            let left = self.paused() && known.any(|state| state.redis == passport.upstream);
            left || watched.gone || watched.silent_since.is_some()
        };
        let mut heard = self.peers.states(self.now());
        is_lost
            && passport.is_attached()
            && heard.all(|(_, _, state)| state.redis != passport.upstream)
    }

    /// What the watched connection shows of this master.
    fn watched_run(&self, master: &Master) -> Option<Passport> {
        let watched = self.copies.watched_run(master.run_id)?;
        watched.passport.map(|(passport, _)| passport)
    }

    /// 2.10: whether this run of Redis answers at the master's address. An announcement may be
    /// older than a stranger that uses the address by now.
    fn is_met(&self, master: &Master) -> bool {
        self.copies.watched_run(master.run_id).is_some_and(|watched| {
            watched.passport.is_some() && !watched.gone && watched.silent_since.is_none()
        })
    }

    /// Whether the local copy ranks, or may rank, before that of the leader's master: then it stays
    /// detached until the leader has stepped down for it (4.8).
    fn is_held_back(&self, master: &Master) -> bool {
        let own = self.local.copy().filter(|copy| copy.state == CopyState::Complete);
        let (Some(own), Some(leadership)) = (own, self.leadership()) else { return false };
        let yielded = self.resignations.preferred() == Some(master.run_id);
        if yielded || self.set.ablation.discard_unread {
            return false;
        }
        match self.copy_of_master(&leadership) {
            Some(copy) if copy.passport.role == RedisRole::Master => {
                let kin = own.root == Some(master.root) || same_history(&own, &copy);
                (kin || !self.set.ablation.no_root_guard)
                    && self.reach().by_data(&own, &copy) == Ordering::Greater
            }
            // Not read since its promotion.
            _ => true,
        }
    }

    /// Gives the own Redis an order.
    pub(crate) fn order_redis(&mut self, order: RedisOrder) {
        let Some(run_id) = self.local.run_id() else { return };
        let id = self.orders.send(order, self.now());
        if let RedisOrder::Follow(_) = order {
            self.note_sync();
            self.resignations.prefer(None);
            self.local.yield_to(self.leadership().map(|leadership| leadership.master.run_id));
            // Its copy may be replaced.
            self.keep();
        }
        self.out.push(Action::Redis { id, at: Target::Own, run_id, order });
    }

    /// Sets the route of all proxies, if it is another one.
    pub(crate) fn set_route(&mut self, route: Route) {
        if !self.route.is_news(&route) {
            return;
        }
        let other = route.run_id() != self.route.run_id();
        let keep = self.keep_under(&route);
        if self.route.begins_hold(&route, self.now()) {
            self.report(EventKind::ClientsHeld, self.epochs.highest(), "");
        }
        let id = self.route.set(route.clone());
        if other {
            // The lease of one master is none for the clients of another: it begins when the last
            // thread has this route.
            self.lease_after(id);
        }
        self.renew_lease();
        self.out.push(Action::Route { id, route, keep });
    }

    /// Every node keeps an identified connection to the last known master, unless that is its own
    /// Redis.
    fn steer_watch(&mut self) {
        let wanted = self.role.last().map(|last| last.master).filter(|m| m.addr != self.set.redis);
        if self.copies.watch(wanted) {
            self.out.push(Action::Watch(wanted));
        }
    }

    /// When the leader will have been silent for long enough to look ahead.
    fn next_look_ahead(&self) -> Option<Time> {
        let leadership = self.leadership().filter(|_| self.role.follows())?;
        let peer = self.peers.heard(leadership.leader, self.now())?;
        Some(peer.heard + self.set.early_silence())
    }

    /// When a tick is wanted next, in time awake.
    pub(crate) fn next_turn(&self) -> Time {
        let now = self.now();
        if self.clock.is_turn_wanted() {
            return now;
        }
        let heartbeat = self.speech.next_beat(self.set.heartbeat);
        let candidate = self.next_of_candidate();
        let promise = self.role.vote().map(|vote| vote.until);
        let silence = self.peers.next_silence(now);
        let starting = (self.role.name() == NodeRole::Starting)
            .then_some(self.clock.woke() + self.set.peer_timeout);
        let waiting = self.inbox.claim_waited(self.set.election_timeout / 2);
        let early = self.next_look_ahead();
        let all = [
            candidate,
            promise,
            silence,
            starting,
            waiting,
            early,
            self.next_settling(),
            self.next_of_change(),
            self.next_of_hold(),
            self.requests.next_limit(),
            self.next_of_lease(),
            self.next_of_regent(),
            self.next_of_reach(),
            self.holds.retry(),
            self.route.next_of_replicas(),
        ];
        let next = all.into_iter().flatten().filter(|at| *at > now).min();
        next.unwrap_or(heartbeat).min(heartbeat).max(now)
    }
}
