//! ELECTION 4.3: looks for a living master by probing Redis servers.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::facts::copies::{Reach, state_of};
use crate::frame::Living;
use crate::io::RedisView;
use crate::state::Targets;
use crate::timing::ANSWER_STALE;
use crate::types::{
    Copy, CopyState, Epoch, Id, Master, NodeId, Passport, RedisAddr, RedisRole, Time, Version,
};
use crate::{Core, Role};

/// Number of Redis addresses that are probed at the same time. All are probed eventually: the most
/// important ones first, the others in turn. The limit leaves room for single probes.
const AT_ONCE: usize = 56;

impl Core {
    /// 4.3: where a master might be: the last one known, what the own Redis replicates and so on up
    /// the chain, what others see, and every listed address.
    pub(crate) fn targets(&self) -> Targets {
        let now = self.now();
        let mut named = BTreeSet::new();
        named.extend(self.role.last().map(|last| last.master.addr));
        named.extend(self.local.passport().and_then(|passport| passport.upstream));
        for (_, answer) in self.look.answers(now) {
            if let RedisView::Up(passport) = answer.view {
                named.extend(passport.upstream);
            }
        }
        for (_, _, state) in self.peers.states(now) {
            named.extend(state.living.map(|living| living.master.addr));
            named.extend(state.follows.map(|follows| follows.leadership.master.addr));
        }
        let elsewhere = |addr: &RedisAddr| addr.may_be_master() && *addr != self.set.redis;
        named.retain(elsewhere);
        let stated = self.peers.states(now).filter_map(|(_, _, state)| state.redis);
        let listed = self.roster.listed().map(|(addr, _)| self.redis_at(addr));
        // Collected at once: there may be hundreds, and every turn of an election asks several times.
        let all = named.iter().copied().chain(stated).chain(listed).filter(elsewhere).collect();
        Targets { named, all }
    }

    /// The address of the Redis of a node: as the node reports it, otherwise its IP address with
    /// the port of the local Redis.
    pub(crate) fn redis_at(&self, addr: NodeId) -> RedisAddr {
        let node = self.roster.node_behind(addr);
        let state = self.peers.state(node, self.now());
        let stated = state.and_then(|state| state.redis);
        stated.unwrap_or(RedisAddr::new(addr.ip, self.set.redis.port))
    }

    /// Asks every target that has no answer younger than `after`.
    pub(crate) fn probe_all(&mut self, after: Time) {
        self.probe_each(|_, _| after);
    }

    fn probe_each(&mut self, after: impl Fn(&Core, RedisAddr) -> Time) {
        let (now, targets, bar) = (self.now(), self.targets(), self.best_copy(None));
        self.look.keep(&targets);
        let mut room = AT_ONCE.saturating_sub(self.look.asking(now));
        if room == 0 {
            return;
        }
        let mut order: Vec<RedisAddr> = targets.all.iter().copied().collect();
        if order.len() > room {
            let rank = |addr: &RedisAddr| (!targets.named.contains(addr), self.look.asked(*addr));
            order.sort_by_cached_key(rank);
        }
        for addr in order {
            if room == 0 {
                return;
            }
            let after = after(self, addr);
            room -= usize::from(self.look.want(addr, after, now, bar, &mut self.out));
        }
    }

    /// Answers to older questions say nothing about whether a master lives.
    pub(crate) fn looks_since(&self) -> Time {
        match self.role.now() {
            Role::Starting => self.clock.woke().max(self.now() - self.set.heartbeat * 3),
            Role::Candidate(candidate) => candidate.began(),
            Role::Following(_) | Role::Leading(_) => self.now() - ANSWER_STALE,
        }
    }

    /// Probes the addresses that were not probed since the election began. An earlier probe without
    /// an answer also counts if the leader was already silent then, because waiting for silence
    /// takes the whole election timeout.
    pub(crate) fn probe_for_campaign(&mut self, began: Time) {
        let again = self.now() - self.set.heartbeat * 2;
        let after = |core: &Core, addr| {
            if core.was_silent(addr, began) { core.early(began) } else { began }.max(again)
        };
        self.probe_each(after);
    }

    /// Whether the search of a campaign that began then has given what it can.
    pub(crate) fn looked_for_campaign(&self, began: Time) -> bool {
        let lately = began - self.set.heartbeat * 2;
        let replicas: BTreeSet<RedisAddr> = self
            .peers
            .states(self.now())
            .filter(|(_, peer, state)| {
                let replica = |copy: Copy| copy.passport.role == RedisRole::Replica;
                peer.received >= lately && state.copy.is_some_and(replica)
            })
            .filter_map(|(_, _, state)| state.redis)
            .collect();
        // A replica whose node is heard is not a living master, so its answer is not waited for.
        self.targets().all.into_iter().all(|addr| {
            self.look.answered(addr, began)
                || self.was_silent(addr, began)
                || replicas.contains(&addr)
        })
    }

    fn early(&self, began: Time) -> Time {
        began - self.set.election_timeout * 3
    }

    fn was_silent(&self, addr: RedisAddr, began: Time) -> bool {
        let nobody = |view| matches!(view, RedisView::Silent | RedisView::Gone);
        let early = self.early(began);
        self.look.at(addr, self.now()).is_some_and(|a| a.asked >= early && nobody(a.view))
    }

    /// Whether all targets answered a probe that is at least as recent as `after`. With
    /// `not_silent`, targets that did not answer the last time are not waited for.
    pub(crate) fn looked(&self, after: Time, not_silent: bool) -> bool {
        self.targets().all.into_iter().all(|addr| {
            let silent =
                || self.look.at(addr, self.now()).is_some_and(|a| a.view == RedisView::Silent);
            self.look.answered(addr, after) || (not_silent && silent())
        })
    }

    /// The best complete copy by data among this node and all reachable ones. Copies of the stream `without` do not count.
    fn best_copy(&self, without: Option<Id>) -> Option<Copy> {
        let reach = self.reach();
        let others = self.peers.reachable(self.now()).filter(|(_, _, state)| state.redis_answers);
        let copies = others.filter_map(|(_, _, state)| state.copy).chain(self.local.copy());
        let counts = |copy: &Copy| Some(copy.passport.replid) != without;
        let complete = copies.filter(|copy| copy.state == CopyState::Complete);
        complete.filter(counts).max_by(|a, b| reach.by_data(a, b))
    }

    /// Everything in reach, for ranking copies.
    pub(crate) fn reach(&self) -> Reach {
        self.reach_by(self.ranks_by_term())
    }

    /// 4.3: the living master that this node sees: the one with the highest epoch, then by data.
    pub(crate) fn living(&self) -> Option<Living> {
        if self.set.ablation.no_living_master {
            return None;
        }
        let (now, since) = (self.now(), self.looks_since());
        let young = self.look.answers(now).filter(|(_, answer)| answer.asked >= since);
        let found = young.filter_map(|(addr, answer)| {
            let passport = match answer.view {
                RedisView::Up(passport) => passport,
                RedisView::Busy => self.watched_passport(addr)?,
                _ => return None,
            };
            self.living_at(addr, &passport, answer.bar)
        });
        let mut living: Vec<Living> = found.chain(self.own_living()).collect();
        if living.len() > 1 {
            let reach = self.reach();
            living.sort_by(|a, b| {
                let by_data = || reach.by_data(&self.copy_of_living(a), &self.copy_of_living(b));
                a.epoch.cmp(&b.epoch).then_with(by_data).then(a.master.addr.cmp(&b.master.addr))
            });
        }
        living.pop()
    }

    /// The copy of a living master: as its node states it or this one read it, else as much as others state.
    pub(crate) fn copy_of_living(&self, living: &Living) -> Copy {
        let (now, run_id) = (self.now(), living.master.run_id);
        let same = |copy: &Copy| copy.passport.run_id == run_id;
        let copies = self.peers.states(now).filter_map(|(_, _, state)| state.copy);
        if let Some(stated) = copies.chain(self.local.copy()).find(same) {
            return stated;
        }
        let read = self.look.at(living.master.addr, now).map(|answer| answer.view);
        if let Some(RedisView::Up(passport)) = read
            && passport.run_id == run_id
        {
            return self.copy_of_run(passport, Some(living.master.root));
        }
        let passport = Passport {
            run_id,
            version: Version::default(),
            role: RedisRole::Master,
            loading: false,
            loaded_bytes: 0,
            backlog: true,
            offset: living.offset,
            keys: living.keys,
            dataset_bytes: living.dataset_bytes,
            replid: living.master.replid,
            replid2: Id::NONE,
            second_offset: 0,
            upstream: None,
            link_up: false,
            syncing: false,
            replicas: 0,
        };
        self.copy_of_run(passport, Some(living.master.root))
    }

    /// The copy of a master that was asked, and not stated by its node.
    pub(crate) fn copy_of_run(&self, passport: Passport, root: Option<Id>) -> Copy {
        let kept = self.kept_copy(&passport).map(|copy| copy.term);
        Copy {
            passport,
            state: state_of(&passport),
            root,
            provisional: false,
            offset: passport.offset,
            current: true,
            term: self.term_of(passport.run_id).max(kept),
        }
    }

    fn own_living(&self) -> Option<Living> {
        let passport = self.local.passport()?;
        // A running order may still change the copy state.
        let settled = self.orders.out().is_none() && self.local.silent_since().is_none();
        if self.local.is_overruled() || self.local.is_gone() || !settled {
            return None;
        }
        // A copy of the stream that this master writes can only be behind, whatever the two readings show.
        self.living_at(self.set.redis, &passport, self.best_copy(Some(passport.replid)))
    }

    fn living_at(&self, addr: RedisAddr, passport: &Passport, bar: Option<Copy>) -> Option<Living> {
        let complete = state_of(passport) == CopyState::Complete;
        if passport.role != RedisRole::Master || !complete || !self.is_ours(addr, passport) {
            return None;
        }
        let root = self.root_of(passport);
        let copy = self.copy_of_run(*passport, Some(root));
        if bar.is_some_and(|bar| self.reach().by_data(&bar, &copy) == Ordering::Greater) {
            return None;
        }
        Some(Living {
            epoch: self.epoch_of(passport.run_id),
            master: Master { addr, run_id: passport.run_id, replid: passport.replid, root },
            offset: passport.offset,
            dataset_bytes: passport.dataset_bytes,
            keys: passport.keys,
        })
    }

    /// 2.10 and 7: a Redis belongs to this hive if its run was known as a master, if a reachable
    /// node reports it as its own, or if it continues a known history. An address alone proves
    /// nothing.
    pub(crate) fn is_ours(&self, addr: RedisAddr, passport: &Passport) -> bool {
        if addr == self.set.redis {
            return true;
        }
        let known = self.role.last().is_some_and(|last| last.master.run_id == passport.run_id);
        let mine = self.local.passport().is_some_and(|own| own.shares_history(passport));
        known
            || mine
            || self.peers.states(self.now()).any(|(_, _, state)| {
                let copy = state.copy.map(|copy| copy.passport);
                let own = copy.is_some_and(|own| {
                    own.run_id == passport.run_id || own.shares_history(passport)
                });
                let master = |id: Id| id == passport.run_id;
                own || state.living.is_some_and(|living| master(living.master.run_id))
                    || state.follows.is_some_and(|f| master(f.leadership.master.run_id))
            })
    }

    /// 2.4: the lineage of a probed copy: a node with the same history knows it, or the text that is stored there names
    /// it. Otherwise it is the replication id.
    fn root_of(&self, passport: &Passport) -> Id {
        if let Some(last) = self.role.last()
            && last.master.run_id == passport.run_id
        {
            return last.master.root;
        }
        let reach = self.reach();
        let kin = reach.copies.iter().filter(|copy| copy.passport.shares_history(passport));
        let kin = kin.min_by_key(|copy| copy.provisional);
        let certain = kin.filter(|copy| !copy.provisional).and_then(|copy| copy.root);
        certain
            .or_else(|| self.kept_root(passport))
            .or_else(|| kin?.root)
            .unwrap_or(passport.replid)
    }

    /// The highest epoch in which this run was master, as far as reachable nodes know.
    fn epoch_of(&self, run_id: Id) -> Epoch {
        let mine =
            self.role.last().filter(|last| last.master.run_id == run_id).map(|last| last.epoch);
        let others = self.peers.states(self.now()).flat_map(|(_, _, state)| {
            let living = state.living.map(|living| (living.master, living.epoch));
            let follows = state.follows.map(|f| (f.leadership.master, f.leadership.epoch));
            living.into_iter().chain(follows)
        });
        let others = others.filter(|(master, _)| master.run_id == run_id).map(|(_, epoch)| epoch);
        others.chain(mine).max().unwrap_or_default()
    }

    fn watched_passport(&self, addr: RedisAddr) -> Option<Passport> {
        let watched = self.copies.watched().filter(|watched| watched.master.addr == addr)?;
        watched.passport.map(|(passport, _)| passport)
    }
}
