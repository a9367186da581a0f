//! ELECTION 4.3: an acting leader hands the leadership back to the node beside its master, or moves
//! the master if that sidecar is dead.

use alloc::format;
use alloc::string::String;

use crate::Election;
use crate::cause::Cause;
use crate::frame::{Message, TransferLeadership};
use crate::io::Action;
use crate::switchover::change::SwitchoverInitiator;
use crate::timing::{CRASH_LOOP_WINDOW, SIDECAR_CHECK_INTERVAL, SIDECAR_DEAD_TIMEOUT};
use crate::types::{Epoch, NodeId, RedisAddr, RedisRole, RunId, Time};

/// This many deaths within that time are too many.
const CRASH_LOOP_DEATHS: usize = 3;

/// What the master reports about its sidecar.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SidecarCheck {
    requested_at: Option<Time>,
    /// Since when the sidecar is known to have no connection to the master.
    dead_since: Option<Time>,
}

impl Election {
    /// One turn of an acting leader. Returns `true` if it is no longer the leader, or is about to transfer the leadership.
    pub(crate) fn tick_acting_leader(&mut self) -> bool {
        if !self.is_acting_leader() || self.switchover().is_some() {
            return false;
        }
        if self.transfer_to_master_node() {
            return true;
        }
        if !self.is_paused() {
            self.check_master_sidecar();
        }
        false
    }

    /// Hands the leadership to the node beside the master, as soon as that node follows this one.
    fn transfer_to_master_node(&mut self) -> bool {
        let Some(leader) = self.role.leader() else { return false };
        let leadership = leader.leadership;
        let master_node = self.peers.reachable(self.now()).find(|(_, _, heartbeat)| {
            let following = heartbeat.following.is_some_and(|following| {
                following.leadership.leader == self.settings.me
                    && following.leadership.epoch == leadership.epoch
            });
            let is_master = heartbeat.copy.is_some_and(|copy| {
                copy.info.run_id == leadership.master.run_id && copy.info.role == RedisRole::Master
            });
            heartbeat.redis == Some(leadership.master.addr)
                && following
                && is_master
                && heartbeat.redis_responsive
                && !heartbeat.stopping
        });
        let Some((successor, peer, _)) = master_node else { return false };
        // 8: the next leader has no lease unless this node has confirmed one of its frames.
        let mut confirmed =
            self.heartbeats.last_sent().into_iter().flat_map(|last_sent| &last_sent.heard_peers);
        let is_confirmed =
            confirmed.any(|it| it.node == successor && it.incarnation == peer.incarnation);
        if !is_confirmed || self.is_crash_looping(successor) {
            return false;
        }
        let Some(epoch) = self.try_begin_epoch(successor).filter(|epoch| *epoch < Epoch::MAX)
        else {
            // No other epoch may begin until the members know this one.
            return self.epochs.prepared_for(successor).is_some();
        };
        let lease_ms = self.lease_left_ms();
        let transfer =
            TransferLeadership { epoch, previous: leadership, master: leadership.master, lease_ms };
        self.send(successor, Message::TransferLeadership(transfer));
        self.step_down(
            Cause::ActingLeader,
            format!("hands the leadership to {successor}, beside the master"),
            Some(successor),
            false,
        );
        self.epochs.join(epoch);
        true
    }

    /// Moves the master away from a node whose sidecar is dead, or dies repeatedly.
    fn check_master_sidecar(&mut self) {
        let Some(leader) = self.role.leader() else { return };
        let (now, addr, check) = (self.now(), leader.leadership.master.addr, leader.sidecar_check);
        let node = self.node_of_redis(addr);
        let master_node = self.peers.heard(node, now);
        let stopping = master_node
            .and_then(|peer| peer.heartbeat.as_ref())
            .is_some_and(|heartbeat| heartbeat.stopping);
        if master_node.is_some() && !stopping && !self.is_crash_looping(node) {
            return self.set_sidecar_check(SidecarCheck::default());
        }
        if check
            .requested_at
            .is_none_or(|requested_at| now.since(requested_at) >= SIDECAR_CHECK_INTERVAL)
        {
            self.set_sidecar_check(SidecarCheck { requested_at: Some(now), ..check });
            self.actions.push(Action::CheckSidecar { addr, node });
        }
        let dead = check.dead_since.is_some_and(|since| now.since(since) >= SIDECAR_DEAD_TIMEOUT);
        if (dead || stopping || self.is_crash_looping(node))
            && !self.is_auto_switchover_blocked()
            && self.start_switchover(None, SwitchoverInitiator::Automatic).is_err()
        {
            self.hold.record_failure(self.now());
        }
    }

    fn set_sidecar_check(&mut self, check: SidecarCheck) {
        if let Some(leader) = self.role.leader_mut() {
            leader.sidecar_check = check;
        }
    }

    /// The master reports whether its sidecar is connected.
    pub(crate) fn record_sidecar_check(
        &mut self,
        addr: RedisAddr,
        run_id: RunId,
        has_sidecar: bool,
    ) {
        let now = self.now();
        if let Some(leader) = self.role.leader_mut()
            && leader.leadership.master.addr == addr
            && leader.leadership.master.run_id == run_id
        {
            let since = leader.sidecar_check.dead_since;
            leader.sidecar_check.dead_since = (!has_sidecar).then(|| since.unwrap_or(now));
        }
    }

    /// The node whose Redis has this address.
    pub(crate) fn node_of_redis(&self, addr: RedisAddr) -> NodeId {
        let known = self.peers.iter().find(|(_, peer)| {
            peer.heartbeat.as_ref().is_some_and(|heartbeat| heartbeat.redis == Some(addr))
        });
        known.map_or(NodeId::new(addr.ip, self.settings.me.port), |(node, _)| node)
    }

    fn is_crash_looping(&self, node: NodeId) -> bool {
        self.peers.recent_deaths(node, self.now(), CRASH_LOOP_WINDOW) >= CRASH_LOOP_DEATHS
    }

    /// When the state of the sidecar beside the master has to be checked again.
    pub(crate) fn sidecar_check_deadline(&self) -> Option<Time> {
        let leader = self.role.leader()?;
        if !self.is_acting_leader() {
            return None;
        }
        leader.sidecar_check.requested_at.map(|requested_at| requested_at + SIDECAR_CHECK_INTERVAL)
    }

    /// Why this node leads with the Redis of another one, for people.
    pub(crate) fn describe_acting_leader(&self) -> String {
        match self.leadership() {
            Some(leadership) if self.is_acting_leader() => {
                format!("acting leader for {}", leadership.master.addr)
            }
            _ => String::new(),
        }
    }
}
