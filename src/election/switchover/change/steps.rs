//! ELECTION 6: the steps of a planned change, from the first question to the order.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::{LAG, Step};
use crate::Core;
use crate::cause::Cause;
use crate::events::Phase;
use crate::frame::{Hold, Message, Order};
use crate::io::{Action, RedisOrder, RedisView, Target};
use crate::timing::{HOLD_ANSWERS, SUCCESSOR_ASKED, WRITES_PAUSED_MS};
use crate::types::{Epoch, Master, NodeId, Passport, Time};

impl Core {
    /// 1. How near the successor is, by its own word: what its hive stated may be half a second old.
    pub(crate) fn asked_at(&mut self, now: Time) {
        let Some(change) = self.change() else { return };
        let (redis, run_id, began) = (change.redis, change.run_id, change.began);
        let Some(master) = self.master_copy().map(|copy| copy.passport.offset) else { return };
        let own = self.local.passport().filter(|_| redis == self.set.redis);
        let probed = self.look.at(redis, now).filter(|answer| answer.asked >= began);
        let offset = match (own, probed.map(|answer| answer.view)) {
            (Some(passport), _) => passport.offset,
            (None, Some(RedisView::Up(passport))) if passport.run_id == run_id => passport.offset,
            // It took too long: the next answer may come in time.
            (None, Some(RedisView::Silent)) => {
                self.look.want(redis, now - SUCCESSOR_ASKED, now, None, &mut self.out);
                return;
            }
            _ => {
                self.look.want(redis, began, now, None, &mut self.out);
                return;
            }
        };
        let lag = master.saturating_sub(offset);
        if lag > LAG {
            if let Some(change) = self.change_mut() {
                change.behind = true;
            }
            return self.undo(format!("its Redis is {lag} bytes behind"));
        }
        if let Some(change) = self.change_mut() {
            change.answered = true;
        }
        if self.successor_is_fed() {
            return self.tell_to_hold(now);
        }
        // It is asked again: what it had may be old when it is fed.
        self.look.want(redis, now - SUCCESSOR_ASKED * 5, now, None, &mut self.out);
    }

    /// Whether the master sends the successor what it writes: a new replica is attached before that.
    fn successor_is_fed(&self) -> bool {
        let Some(to) = self.change().map(|change| change.to) else { return false };
        let copy = match to == self.set.me {
            true => self.local.copy(),
            false => self.peers.state(to, self.now()).and_then(|state| state.copy),
        };
        copy.is_some_and(|copy| copy.current)
    }

    /// 2. All nodes in reach hold their clients, and so do the own proxies.
    pub(crate) fn tell_to_hold(&mut self, now: Time) {
        let epoch = self.epochs.joined();
        let others: BTreeSet<NodeId> = self.peers.reachable(now).map(|(node, _, _)| node).collect();
        let hold = Hold { epoch, hold: true };
        others.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        if let Some(change) = self.change_mut() {
            change.began = now;
            change.step = Step::Holding(others.clone());
            change.told = others;
        }
        self.phase(Phase::Hold);
        if let Some(leadership) = self.leadership() {
            self.open_route(leadership);
        }
    }

    /// 2. All hold, or had their time.
    pub(crate) fn hold_on(&mut self, missing: &BTreeSet<NodeId>, now: Time) {
        let late = self.change().is_some_and(|change| now.since(change.began) >= HOLD_ANSWERS);
        if !self.route.is_everywhere() {
            return;
        }
        self.sessions_settled();
        if missing.is_empty() || late {
            self.order_master(RedisOrder::PauseWrites { ms: WRITES_PAUSED_MS });
            self.change_to(Step::Pausing);
        }
    }

    /// 3. The writes wait: what the master has now, the successor must have.
    ///
    /// Returns `true` if this node is no longer the leader.
    pub(crate) fn paused_at(&mut self, now: Time) -> bool {
        let outcome = self.change_mut().and_then(|change| change.outcome.take());
        if let Some(Ok(passport)) = outcome {
            if self.change().is_some_and(|change| change.replaces) {
                self.hand_over_to_restored();
                if let Some(change) = self.change_mut() {
                    // With --sync-replicas the members have to know the epoch first.
                    change.outcome = Some(Ok(passport));
                }
                return !self.role.leads();
            }
            self.change_to(Step::Nearing(passport.offset, now));
            // With --sync-replicas the members have to know the epoch before it begins.
            if let Some(to) = self.change().map(|change| change.to) {
                self.begin_epoch(to);
            }
            self.ask_successor(now);
        }
        false
    }

    pub(crate) fn demoted_at(&mut self, now: Time) {
        let outcome = self.change_mut().and_then(|change| change.outcome.take());
        if let Some(Ok(passport)) = outcome {
            self.change_to(Step::Catching(passport.offset, now));
        }
    }

    /// Whether the successor's Redis has this offset; asks it again if not.
    pub(crate) fn successor_has(&mut self, offset: u64, now: Time) -> bool {
        let Some(change) = self.change() else { return false };
        let (redis, run_id) = (change.redis, change.run_id);
        let stream = self.leadership().map(|leadership| leadership.master.replid);
        // Offsets of another stream are not comparable: a Redis that followed another master a
        // moment ago may have a higher offset in that stream.
        let reached = |passport: &Passport| {
            passport.run_id == run_id
                && Some(passport.replid) == stream
                && passport.offset >= offset
        };
        let probed = self.look.at(redis, now).is_some_and(|answer| match answer.view {
            RedisView::Up(passport) => reached(&passport),
            _ => false,
        });
        let own = redis == self.set.redis
            && self.local.passport().is_some_and(|passport| reached(&passport));
        if probed || own {
            return true;
        }
        self.ask_successor(now);
        false
    }

    /// Whether the successor has every byte, and may lead.
    pub(crate) fn may_hand_over(&mut self, offset: u64, now: Time) -> bool {
        let to = self.change().map(|change| change.to);
        let begins = to.is_some_and(|to| self.begin_epoch(to).is_some());
        self.successor_has(offset, now) && begins
    }

    fn ask_successor(&mut self, now: Time) {
        if let Some(redis) = self.change().map(|change| change.redis)
            && redis != self.set.redis
        {
            self.look.want(redis, now, now, None, &mut self.out);
        }
    }

    /// Gives the master an order of the change.
    pub(crate) fn order_master(&mut self, order: RedisOrder) {
        let Some(leadership) = self.leadership() else { return };
        let id = self.orders.next_id();
        let own = leadership.master.addr == self.set.redis;
        let at = if own { Target::Own } else { Target::Watched };
        let now = self.now();
        if let Some(change) = self.change_mut() {
            (change.order, change.outcome, change.sent) = (Some(id), None, now);
        }
        if own {
            self.orders.replaced_by(order);
        }
        self.out.push(Action::Redis { id, at, run_id: leadership.master.run_id, order });
    }

    /// 4. The order, which is the resignation: from here on there is no way back by a timer.
    pub(crate) fn hand_over(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        let Some(change) = self.change() else { return };
        let (to, redis, run_id) = (change.to, change.redis, change.run_id);
        let Some(epoch) = self.begin_epoch(to) else { return };
        if epoch >= Epoch::MAX {
            return self.undo(String::from("no epoch is left"));
        }
        let master = Master { addr: redis, run_id, ..leadership.master };
        let order = Order { epoch, from: leadership, master, lease_ms: self.lease_ms() };
        if to != self.set.me {
            self.send(to, Message::Order(order));
        }
        if self.is_regent() {
            // Nobody else may be left to point it there. Both have every byte.
            self.order_master(RedisOrder::Follow(redis));
        }
        let why = format!("hands the leadership to {to}, which has every byte");
        self.resign(Cause::Planned, why, Some(to), false);
        self.epochs.join(epoch);
        if to == self.set.me {
            self.promote_by(order);
        }
    }
}
