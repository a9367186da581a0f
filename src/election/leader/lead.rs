//! ELECTION 4.8: leading, and when a leader resigns.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use core::cmp::Ordering;
use core::time::Duration;

use crate::cause::Cause;
use crate::events::EventKind;
use crate::facts::copies::copy_state;
use crate::leader::regent::SidecarCheck;
use crate::state::{RivalLeaders, SyncOrigin, TransitionReason};
use crate::switchover::change::Switchover;
use crate::types::{
    CopyState, DataCopy, Epoch, Leadership, Master, NodeId, NodeRole, RedisRole, ReplicationInfo,
    Term, Time, WallTime,
};
use crate::waits::WaitReason;
use crate::{Election, Role};

/// A node that leads.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub leadership: Leadership,
    /// The election timestamp it was elected with.
    pub election_timestamp: WallTime,
    /// When it began to lead.
    pub started_at: Time,
    /// Its first frame as leader: what answers it was read after the promotion.
    first_seq: u64,
    /// The other leaders that it has met (5).
    pub rivals: RivalLeaders,
    /// The term of its master's copy, where that is not the own one (2.6).
    pub master_term: Option<Term>,
    /// Nodes whose copies took part in its epoch.
    pub epoch_replicas: BTreeSet<NodeId>,
    /// The planned change under way (6).
    pub switchover: Option<Switchover>,
    /// What the master reports about the sidecar beside it (4.3).
    pub sidecar_check: SidecarCheck,
}

impl Election {
    /// Announces that this node leads.
    pub(crate) fn become_leader(
        &mut self,
        epoch: Epoch,
        master: Master,
        election_timestamp: WallTime,
        description: &str,
        transferred_by: Option<NodeId>,
    ) {
        let leadership = Leadership {
            epoch,
            leader: self.settings.me,
            incarnation: self.settings.incarnation,
            master,
        };
        let now = self.now();
        self.epochs.join(epoch);
        let transition = if transferred_by.is_some() {
            TransitionReason::LeadershipTransferred
        } else {
            TransitionReason::Elected
        };
        let transferred_by = transferred_by.map(|node| format!(" {node}")).unwrap_or_default();
        let reason =
            format!("leads with master {addr}: {description}{transferred_by}", addr = master.addr);
        self.report_new_leader(EventKind::BecameLeader, leadership, None, reason);
        if master.addr == self.settings.redis {
            self.local.set_lineage(master.lineage);
            self.local.set_deposed(false);
            self.local.set_hive_master(true);
            self.sync.mark_copy_counted();
        }
        let master_term = self.term_of(master.run_id);
        self.heartbeats.set_wait_reason(WaitReason::default());
        let role = Role::Leading(Box::new(LeaderState {
            leadership,
            election_timestamp,
            started_at: now,
            first_seq: self.heartbeats.next_seq(),
            rivals: RivalLeaders::default(),
            master_term,
            epoch_replicas: BTreeSet::new(),
            switchover: None,
            sidecar_check: SidecarCheck::default(),
        }));
        self.role.transition(role, transition, now);
        self.hold.reset();
        self.open_route(leadership);
    }

    /// One turn of a leader.
    pub(crate) fn tick_leader(&mut self, gap: Duration) {
        if gap >= self.settings.peer_timeout {
            let reason = String::from("this node was suspended for longer than --peer-timeout");
            self.step_down(Cause::Suspended, reason, None, true);
            return self.restart_after_suspend();
        }
        if let Some(reason) = self.lease_loss_reason() {
            self.pause_master_writes();
            return self.step_down(Cause::LeaseExpired, reason, None, true);
        }
        if let Some(reason) = self.master_loss_reason() {
            return self.step_down(Cause::RedisLost, reason, None, true);
        }
        if self.advance_switchover() {
            return;
        }
        self.refresh_master_replid();
        if let Some(leadership) = self.leadership() {
            self.open_route(leadership);
        }
        if self.switchover().is_some() {
            return;
        }
        if self.is_paused() {
            // Of two leaders one has to step down nevertheless: both accept writes.
            if !self.tick_acting_leader() {
                self.resolve_split_brain();
            }
            return;
        }
        if self.switch_over_to_restored() {
            return;
        }
        if let Some((node, reason)) = self.find_better_copy() {
            return self.step_down_and_detach(Cause::BetterCopy, reason, node);
        }
        if self.tick_acting_leader() {
            return;
        }
        self.resolve_split_brain();
        self.switch_over_if_low_priority();
        self.switch_over_for_reach();
    }

    /// 4.8: why the master is lost, if it is. A leader never reverts changes that somebody else
    /// made to it.
    fn master_loss_reason(&self) -> Option<String> {
        let leader = self.role.leader()?;
        let master = leader.leadership.master;
        if master.addr == self.settings.redis {
            self.local_master_loss_reason(&master)
        } else {
            self.remote_master_loss_reason(&master)
        }
    }

    fn local_master_loss_reason(&self, master: &Master) -> Option<String> {
        let now = self.now();
        if self.local.is_gone() {
            return Some(String::from("the master's Redis is gone"));
        }
        let silent = |since| now.since(since) >= self.settings.redis_timeout;
        if self.local.silent_since().is_some_and(silent) {
            return Some(String::from("the master's Redis does not answer"));
        }
        if self.settings.ablation.keep_leading_after_restart {
            return None;
        }
        let info = self.local.info()?;
        if info.run_id != master.run_id {
            return Some(String::from("the master's Redis was restarted"));
        }
        if self.is_demoted(&info) {
            return Some(String::from("another program demoted the master's Redis"));
        }
        None
    }

    fn remote_master_loss_reason(&self, master: &Master) -> Option<String> {
        // What is known of another run says nothing about this one.
        let watched = self.remote_copies.watched_run(master.run_id)?;
        let now = self.now();
        if watched.gone {
            return Some(format!("the master {} is gone or restarted", watched.master.addr));
        }
        let silent = |since| now.since(since) >= self.settings.redis_timeout;
        if watched.silent_since.is_some_and(silent) {
            return Some(format!("the master {} does not answer", watched.master.addr));
        }
        watched
            .info
            .is_some_and(|(info, _)| self.is_demoted(&info))
            .then(|| format!("another program demoted the master {}", watched.master.addr))
    }

    /// Whether another program made a replica of the master. A switchover does so itself, but it hands nothing over to
    /// another hive.
    fn is_demoted(&self, info: &ReplicationInfo) -> bool {
        info.role != RedisRole::Master
            && (info.is_handed_over() || !self.switchover_may_have_demoted())
    }

    /// 2.5: a replid that changes on a master with the same run id is news, not a lost history.
    fn refresh_master_replid(&mut self) {
        let copy = self.master_copy();
        if let Some(mut leadership) = self.leadership()
            && let Some(copy) = copy
            && copy.info.run_id == leadership.master.run_id
        {
            leadership.master.replid = copy.info.replid;
            self.role.update_leadership(leadership);
        }
    }

    /// The copy of the master that this node leads or follows, as far as it is known.
    pub(crate) fn master_copy(&self) -> Option<DataCopy> {
        let leadership = self.leadership()?;
        let own = self.local.copy();
        match own.filter(|own| own.info.run_id == leadership.master.run_id) {
            Some(own) => Some(own),
            None => self.copy_of_master(&leadership),
        }
    }

    /// When the master's copy was last read.
    pub(crate) fn master_read_at(&self) -> Option<Time> {
        let leadership = self.leadership()?;
        if leadership.master.addr == self.settings.redis {
            return self.local.read_at();
        }
        self.remote_copies.watched_info().map(|(_, at)| at)
    }

    /// 4.8: a reachable node that can be promoted, and whose complete copy ranks above that of the
    /// master by data: a candidate, or a follower that keeps its copy detached. Both copies must
    /// have been read after the promotion, and that of the master after the other one.
    fn find_better_copy(&mut self) -> Option<(NodeId, String)> {
        let ablation = &self.settings.ablation;
        if ablation.no_step_down_for_better_copy
            || ablation.ignore_data_in_rank
            || self.is_awaiting_replica()
        {
            return None;
        }
        let master = self.master_copy()?;
        let read_at = self.master_read_at()?;
        let leader = self.role.leader()?;
        let (ranking, now, me) = (self.ranking(), self.now(), self.settings.me);
        let found = self.peers.reachable(now).find_map(|(node, peer, heartbeat)| {
            let copy = heartbeat.copy.filter(|copy| copy.state == CopyState::Complete)?;
            let is_detached_or_candidate = match heartbeat.role {
                NodeRole::Candidate => Election::is_leaderless(heartbeat),
                NodeRole::Follower => copy.info.is_detached(),
                NodeRole::Starting | NodeRole::Leader => false,
            };
            let eligible = is_detached_or_candidate
                && heartbeat.redis_responsive
                && !heartbeat.failed_promotion;
            let after_promotion = self
                .peers
                .acked_seq(heartbeat)
                .is_some_and(|acked_seq| acked_seq >= leader.first_seq);
            // A copy of the stream that this master writes can only be behind, whatever the two readings show.
            let linked =
                copy.info.upstream == Some(leader.leadership.master.addr) && copy.info.link_up;
            let is_master = master.info.role == RedisRole::Master;
            let behind = linked || (is_master && copy.info.replid == master.info.replid);
            let stepped_down_for_us = heartbeat
                .step_downs
                .iter()
                .any(|step_down| step_down.leader == node && step_down.successor == Some(me));
            let key = (node, copy.info.run_id, copy.offset);
            let comparable = eligible
                && after_promotion
                && !behind
                && !stepped_down_for_us
                && peer.heartbeat_at <= read_at;
            let better = ranking.compare(&copy, &master) == Ordering::Greater;
            let backoff_elapsed = self.step_downs.may_step_down_for(&key, now);
            (comparable && better && backoff_elapsed).then_some(key)
        });
        let key = found?;
        self.step_downs.record_backoff(key, now);
        Some((key.0, format!("{} has a better copy", key.0)))
    }

    /// What is derived from copies: roots (2.4), whether the own copy is current (2.3), and the last
    /// moment a copy was known anywhere (2.7).
    pub(crate) fn refresh_copy(&mut self, now: Time) {
        self.refresh_lineage();
        let run_id = self.local.run_id();
        let last = self.role.last_leadership();
        self.local.set_hive_master(last.is_some_and(|last| Some(last.master.run_id) == run_id));
        if let Some((offset, at)) = self.reported_master_offset() {
            self.local.record_master_offset(offset, at);
        }
        let master = self.leadership().map(|leadership| leadership.master);
        if let Some(master) = master.filter(|master| self.local.is_replica_of(master.addr)) {
            if self.local.info().is_some_and(|info| info.link_up) {
                self.local.set_replaceable_by(Some(master.run_id));
            }
            // This node has restarted in the meantime: the master now has at least what it had
            // before.
            if self.local.is_loading_unknown_origin() {
                self.record_sync_origin();
            }
        }
        let has_data =
            |copy: Option<DataCopy>| copy.is_some_and(|copy| copy.state != CopyState::Empty);
        let heard = self.peers.heartbeats(now).any(|(_, _, heartbeat)| has_data(heartbeat.copy));
        if heard || has_data(self.local.copy()) {
            self.remote_copies.record_copy_seen(now);
        }
    }

    fn refresh_lineage(&mut self) {
        let Some(info) = self.local.info() else { return };
        if let Some(leadership) = self.leadership()
            && self.local.is_replica_of(leadership.master.addr)
            && info.link_up
            && copy_state(&info) == CopyState::Complete
        {
            return self.local.set_lineage(leadership.master.lineage);
        }
        if !self.local.is_lineage_uncertain() {
            return;
        }
        let last_matching = self.role.last_leadership().filter(|last| {
            last.master.run_id == info.run_id
                || last.master.replid == info.replid
                || last.master.replid == info.replid2
        });
        let heartbeats = self.peers.heartbeats(self.now());
        let lineages = heartbeats.flat_map(|(_, _, heartbeat)| {
            let following = heartbeat.following.map(|following| following.leadership.master);
            let shares_replid = |id| id == info.replid || id == info.replid2;
            let copy = heartbeat
                .copy
                .filter(|copy| !copy.provisional_lineage && copy.info.shares_replid(&info));
            let matching = following
                .filter(|master| shares_replid(master.replid) || master.run_id == info.run_id);
            matching.map(|master| master.lineage).or(copy.and_then(|copy| copy.lineage))
        });
        let heard = last_matching.map(|last| last.master.lineage).or(lineages.min());
        match heard.or_else(|| self.stored_lineage(&info)) {
            Some(lineage) => self.local.set_lineage(lineage),
            None => self.local.assume_lineage(),
        }
    }

    /// The newest reported offset of the master that this node follows, and when it arrived.
    pub(crate) fn reported_master_offset(&self) -> Option<(u64, Time)> {
        let leadership = self.leadership()?;
        if let Some((info, at)) = self.remote_copies.watched_info()
            && info.run_id == leadership.master.run_id
        {
            return Some((info.offset, at));
        }
        let peer = self.peers.heard(leadership.leader, self.now())?;
        let copy = peer.heartbeat.as_ref().and_then(|heartbeat| heartbeat.copy)?;
        (copy.info.run_id == leadership.master.run_id).then_some((copy.offset, peer.heartbeat_at))
    }

    /// A sync begins: the copy that comes will be worth what its leader states now (2.2).
    pub(crate) fn record_sync_origin(&mut self) {
        let master = self.role.last_leadership().map(|last| last.master);
        if let Some(master) = master {
            let offset = self.reported_master_offset().map_or(0, |(offset, _)| offset);
            let term = self.term_of(master.run_id);
            self.local.set_sync_origin(SyncOrigin { lineage: master.lineage, offset, term });
        }
    }
}
