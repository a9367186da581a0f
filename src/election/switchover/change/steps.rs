//! ELECTION 6: the steps of a planned change, from the first question to the order.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::{MAX_SUCCESSOR_LAG, SwitchoverStep};
use crate::Election;
use crate::cause::Cause;
use crate::events::Phase;
use crate::frame::{Hold, Message, TransferLeadership};
use crate::io::{Action, RedisOrder, RedisState, Target};
use crate::timing::{HOLD_ACK_TIMEOUT, SUCCESSOR_PROBE_INTERVAL, SWITCHOVER_PAUSE_MS};
use crate::types::{Epoch, Master, NodeId, ReplicationInfo, Time};

impl Election {
    /// 1. How near the successor is, by its own word: what its hive stated may be half a second old.
    pub(crate) fn check_successor_lag(&mut self, now: Time) {
        let Some(switchover) = self.switchover() else { return };
        let (redis, run_id, started_at) =
            (switchover.redis, switchover.run_id, switchover.started_at);
        let Some(master_offset) = self.master_copy().map(|copy| copy.info.offset) else { return };
        let own = self.local.info().filter(|_| redis == self.settings.redis);
        let probed = self.probes.fresh(redis, now).filter(|probe| probe.sent_at >= started_at);
        let offset = match (own, probed.map(|probe| probe.state)) {
            (Some(info), _) => info.offset,
            (None, Some(RedisState::Up(info))) if info.run_id == run_id => info.offset,
            // It took too long: the next answer may come in time.
            (None, Some(RedisState::Silent)) => {
                self.probes.request(
                    redis,
                    now - SUCCESSOR_PROBE_INTERVAL,
                    now,
                    None,
                    &mut self.actions,
                );
                return;
            }
            _ => {
                self.probes.request(redis, started_at, now, None, &mut self.actions);
                return;
            }
        };
        let lag = master_offset.saturating_sub(offset);
        if lag > MAX_SUCCESSOR_LAG {
            if let Some(switchover) = self.switchover_mut() {
                switchover.successor_lagging = true;
            }
            return self.roll_back_switchover(format!("its Redis is {lag} bytes behind"));
        }
        if let Some(switchover) = self.switchover_mut() {
            switchover.successor_probed = true;
        }
        if self.is_successor_in_sync() {
            return self.broadcast_hold(now);
        }
        // It is asked again: what it had may be old when it is fed.
        self.probes.request(
            redis,
            now - SUCCESSOR_PROBE_INTERVAL * 5,
            now,
            None,
            &mut self.actions,
        );
    }

    /// Whether the master sends the successor what it writes: a new replica is attached before that.
    fn is_successor_in_sync(&self) -> bool {
        let Some(successor) = self.switchover().map(|switchover| switchover.successor) else {
            return false;
        };
        let copy = match successor == self.settings.me {
            true => self.local.copy(),
            false => {
                self.peers.heartbeat(successor, self.now()).and_then(|heartbeat| heartbeat.copy)
            }
        };
        copy.is_some_and(|copy| copy.in_sync)
    }

    /// 2. All nodes in reach hold their clients, and so do the own proxies.
    pub(crate) fn broadcast_hold(&mut self, now: Time) {
        let epoch = self.epochs.joined();
        let others: BTreeSet<NodeId> = self.peers.reachable(now).map(|(node, _, _)| node).collect();
        let hold = Hold { epoch, hold: true };
        others.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        if let Some(switchover) = self.switchover_mut() {
            switchover.started_at = now;
            switchover.step = SwitchoverStep::HoldingClients(others.clone());
            switchover.held_peers = others;
        }
        self.report_phase(Phase::Hold);
        if let Some(leadership) = self.leadership() {
            self.open_route(leadership);
        }
    }

    /// 2. All hold, or had their time.
    pub(crate) fn pause_writes_when_held(&mut self, missing: &BTreeSet<NodeId>, now: Time) {
        let late = self
            .switchover()
            .is_some_and(|switchover| now.since(switchover.started_at) >= HOLD_ACK_TIMEOUT);
        if !self.routing.is_applied() {
            return;
        }
        self.mark_sessions_held();
        if missing.is_empty() || late {
            self.send_master_order(RedisOrder::PauseWrites { ms: SWITCHOVER_PAUSE_MS });
            self.set_switchover_step(SwitchoverStep::PausingWrites);
        }
    }

    /// 3. The writes wait: what the master has now, the successor must have.
    ///
    /// Returns `true` if this node is no longer the leader.
    pub(crate) fn advance_after_pause(&mut self, now: Time) -> bool {
        let result = self.switchover_mut().and_then(|switchover| switchover.order_result.take());
        if let Some(Ok(info)) = result {
            if self.switchover().is_some_and(|switchover| switchover.replaces_data) {
                self.transfer_to_restored();
                if let Some(switchover) = self.switchover_mut() {
                    // With --sync-replicas the members have to know the epoch first.
                    switchover.order_result = Some(Ok(info));
                }
                return !self.role.is_leader();
            }
            self.set_switchover_step(SwitchoverStep::CatchingUp(info.offset, now));
            // With --sync-replicas the members have to know the epoch before it begins.
            if let Some(successor) = self.switchover().map(|switchover| switchover.successor) {
                self.try_begin_epoch(successor);
            }
            self.probe_successor(now);
        }
        false
    }

    pub(crate) fn advance_after_demotion(&mut self, now: Time) {
        let result = self.switchover_mut().and_then(|switchover| switchover.order_result.take());
        if let Some(Ok(info)) = result {
            self.set_switchover_step(SwitchoverStep::AwaitingFinalOffset(info.offset, now));
        }
    }

    /// Whether the successor's Redis has this offset; asks it again if not.
    pub(crate) fn poll_successor_offset(&mut self, offset: u64, now: Time) -> bool {
        let Some(switchover) = self.switchover() else { return false };
        let (redis, run_id) = (switchover.redis, switchover.run_id);
        let replid = self.leadership().map(|leadership| leadership.master.replid);
        // Offsets of another stream are not comparable: a Redis that followed another master a
        // moment ago may have a higher offset in that stream.
        let reached = |info: &ReplicationInfo| {
            info.run_id == run_id && Some(info.replid) == replid && info.offset >= offset
        };
        let probed = self.probes.fresh(redis, now).is_some_and(|probe| match probe.state {
            RedisState::Up(info) => reached(&info),
            _ => false,
        });
        let own =
            redis == self.settings.redis && self.local.info().is_some_and(|info| reached(&info));
        if probed || own {
            return true;
        }
        self.probe_successor(now);
        false
    }

    /// Whether the successor has every byte, and may lead.
    pub(crate) fn poll_ready_to_transfer(&mut self, offset: u64, now: Time) -> bool {
        let successor = self.switchover().map(|switchover| switchover.successor);
        let epoch_ready =
            successor.is_some_and(|successor| self.try_begin_epoch(successor).is_some());
        self.poll_successor_offset(offset, now) && epoch_ready
    }

    fn probe_successor(&mut self, now: Time) {
        if let Some(redis) = self.switchover().map(|switchover| switchover.redis)
            && redis != self.settings.redis
        {
            self.probes.request(redis, now, now, None, &mut self.actions);
        }
    }

    /// Gives the master an order of the change.
    pub(crate) fn send_master_order(&mut self, order: RedisOrder) {
        let Some(leadership) = self.leadership() else { return };
        let id = self.orders.next_id();
        let is_local = leadership.master.addr == self.settings.redis;
        let target = if is_local { Target::Local } else { Target::Watched };
        let now = self.now();
        if let Some(switchover) = self.switchover_mut() {
            (switchover.pending_order, switchover.order_result, switchover.order_sent_at) =
                (Some(id), None, now);
        }
        if is_local {
            self.orders.record_switchover_order(order);
        }
        self.actions.push(Action::Redis { id, target, run_id: leadership.master.run_id, order });
    }

    /// 4. The order, which is the resignation: from here on there is no way back by a timer.
    pub(crate) fn transfer_leadership(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        let Some(switchover) = self.switchover() else { return };
        let (successor, redis, run_id) =
            (switchover.successor, switchover.redis, switchover.run_id);
        let Some(epoch) = self.try_begin_epoch(successor) else { return };
        if epoch >= Epoch::MAX {
            return self.roll_back_switchover(String::from("no epoch is left"));
        }
        let master = Master { addr: redis, run_id, ..leadership.master };
        let transfer = TransferLeadership {
            epoch,
            previous: leadership,
            master,
            lease_ms: self.lease_left_ms(),
        };
        if successor != self.settings.me {
            self.send(successor, Message::TransferLeadership(transfer));
        }
        if self.is_acting_leader() {
            // Nobody else may be left to point it there. Both have every byte.
            self.send_master_order(RedisOrder::Follow(redis));
        }
        let reason = format!("hands the leadership to {successor}, which has every byte");
        self.step_down(Cause::Planned, reason, Some(successor), false);
        self.epochs.join(epoch);
        if successor == self.settings.me {
            self.promote_for_transfer(transfer);
        }
    }
}
