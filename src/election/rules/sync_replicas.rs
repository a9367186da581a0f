//! `--sync-replicas K`: no failover loses an acknowledged write (ELECTION 8.3).
//!
//! A proxy holds the replies to writes (`proxy/sync_replicas.rs`) and publishes a [`Marker`] on the
//! master behind them, by Pub/Sub. A node that reads the marker from its own Redis has all those
//! writes, and acknowledges it. With acknowledgements from the master's node and K others, the proxy
//! releases the replies. `--sync-mode preferred` does not wait for lost copies, so K may fall to zero.
//!
//! A *data member* is a member with a Redis. Its copy *counts* if it still has every write that the
//! member acknowledged, and is *lost* otherwise, for example after Redis restarted without a
//! record that proves it (`recorded_count`). Of D data members, D - K whose copies count must begin an
//! epoch, so one of them has each write. Otherwise all D must take part, with or without a copy that
//! counts. A person can excuse members with `start-without`.
//!
//! That copy also wins. Voters store the epoch, confirm no older marker from then on, and vote with
//! their frozen copies. The candidate withdraws for a better one, unless that cannot be promoted and
//! the other voters suffice. A node acknowledges only with the epoch's term stored, and copies rank by
//! term and offset, so a copy with the write ranks above one without it.
//!
//! Invariant: while at most K copies are lost, the members that confirm a write and the members that
//! begin a later epoch share a copy that counts.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::facts::Facts;
use crate::frame::{Heartbeat, MarkerAck};
use crate::rules::copy_count::{CountEvent, OwnCount};
use crate::rules::{Lease, quorum, ranking, recorded_count};
use crate::timers::ACTIVATION_TIMEOUT;
use crate::{
    CopyCount, CopyShortage, CopyState, DataCopy, Epoch, Leadership, Marker, Membership, NodeId,
    NodeRole, RedisRole, ReplId, RunId, StoredSyncState, SyncState, SyncStatus, Term, Time,
    copy_state,
};

/// The state of `--sync-replicas`: which copies still have every write that they acknowledged, and
/// how many copies a write and a new epoch need. Fields that also exist in [`SyncState`] are
/// explained there.
#[derive(Debug, Default)]
pub(crate) struct SyncReplicas {
    /// Whether the rules of `--sync-replicas` apply now.
    enabled: bool,
    /// While the hive runs without the rules: when they apply at the latest, unless a node without
    /// the setting is heard again.
    activates_at: Option<Time>,
    /// The Redis process whose stored metadata has been used to decide whether its copy counts.
    recovered_run: Option<RunId>,
    copy: OwnCount,
    tolerated_losses: u32,
    required_copies: u32,
    /// A leader has set `required_copies` and `tolerated_losses` since this sidecar started, so the
    /// stored values are outdated.
    set_by_leader: bool,
    raise: Option<PendingRaise>,
    /// Every election will count this member's copy, so it may confirm writes.
    may_confirm: bool,
    /// The members that reported a lost copy.
    lost_copies: BTreeMap<String, LostCopy>,
}

/// A larger `--sync-replicas` that elections may not rely on yet, because earlier writes have fewer
/// copies.
#[derive(Clone, Copy, Debug)]
struct PendingRaise {
    replicas: u32,
    epoch: Epoch,
    started_at: Time,
    /// The master's replication id and offset after all replies began to wait for the larger number
    /// of copies.
    position: Option<(ReplId, u64)>,
}

/// What a member reported about its lost copy.
#[derive(Clone, Copy, Debug)]
struct LostCopy {
    copy: CopyCount,
    /// The member is stopping, so its copy can only count again after a restart.
    stopped: bool,
}

/// The acknowledgements of this node's markers.
#[derive(Debug, Default)]
pub(crate) struct MarkerAcks {
    /// The newest acknowledgement of each member.
    members: BTreeMap<String, MarkerAck>,
    /// The newest marker that enough copies have.
    confirmed: u64,
    /// The master whose replies the proxies were last told to hold.
    awaited_master: Option<Option<(Epoch, RunId)>>,
}

/// A data member that takes part in beginning an epoch.
struct Participant<'a> {
    membership: &'a Membership,
    /// The member does not abstain, and its settings do not conflict with this node's.
    is_valid: bool,
    /// The member's copy has every write that the member has acknowledged.
    copy_counts: bool,
    term: Option<Term>,
    is_stored: bool,
    /// How many data members may be missing or have lost their copies, according to this member.
    tolerated_losses: u32,
}

impl SyncReplicas {
    // --- Confirming a write ---

    /// Whether this member may confirm the marker, which has to belong to its master and to the newest
    /// known epoch.
    pub(crate) fn accepts_marker(&self, facts: &Facts, marker: &Marker) -> bool {
        facts.leadership().filter(|_| self.enabled).is_some_and(|leadership| {
            let newest = leadership.epoch == marker.epoch && facts.epochs.highest() == marker.epoch;
            leadership.master.run_id == marker.run_id
                && (newest && self.may_confirm || ablated!(facts, sync_confirms_always))
        })
    }

    /// The acknowledgement of an accepted marker; `None` unless the local copy counts, and Redis has
    /// stored what a restarted sidecar needs to know of that write.
    pub(crate) fn acknowledge(
        &self,
        facts: &Facts,
        lease: &Lease,
        marker: &Marker,
        replid: ReplId,
    ) -> Option<MarkerAck> {
        let Marker { incarnation, epoch, number, .. } = *marker;
        let (leadership, always) = (facts.leadership()?, ablated!(facts, sync_confirms_always));
        if number == Marker::WITHOUT_WRITES || !(has_stored_write(facts, epoch, replid) || always) {
            return None;
        }
        let required_copies = match facts.local.run_id() == Some(marker.run_id) {
            true => Some(self.master_ack_requirement(facts, lease, &leadership)?),
            false if self.may_ack_as_replica(facts, &leadership, replid) || always => None,
            false => return None,
        };
        let is_lowered = required_copies.is_some_and(|it| it < self.required_copies);
        let lost = self.lost_members(facts, epoch).filter(|_| is_lowered);
        // A member that is being removed may not hear the members that no longer list it.
        let is_unlisted = |name: &&str| required_copies.is_some() && !is_listed_by_all(facts, name);
        let unlisted = facts.other_data_members().filter(is_unlisted);
        let lost_members = lost.chain(unlisted).map(String::from).collect();
        Some(MarkerAck { to: incarnation, epoch, number, required_copies, lost_members })
    }

    /// On the master's node: how many other copies a write needs. `None` if this node must not
    /// acknowledge: it does not lead with a valid lease, its copy is lost, or its Redis has not
    /// stored the term yet.
    fn master_ack_requirement(
        &self,
        facts: &Facts,
        lease: &Lease,
        leadership: &Leadership,
    ) -> Option<u32> {
        let is_leader = facts.role.is_leader() && !lease.is_expired(facts);
        (is_leader && self.copy.counts() && has_stored_term(facts, leadership.epoch))
            .then(|| self.required_copies(facts))
    }

    /// Whether this leader confirms writes without another copy.
    pub(crate) fn confirms_alone(&self, facts: &Facts) -> bool {
        let may_confirm = self.enabled && facts.role.is_leader() && self.copy.counts();
        may_confirm && self.required_copies(facts) == 0
    }

    /// Whether this replica may acknowledge markers: its copy counts and belongs to the master's
    /// stream. Its term must be stored too, or a restarted sidecar would rank the copy too low.
    fn may_ack_as_replica(&self, facts: &Facts, leadership: &Leadership, replid: ReplId) -> bool {
        let copy = facts.local.complete_copy();
        let has_term = copy.is_some_and(|copy| copy.has_term_epoch(leadership.epoch))
            && has_stored_term(facts, leadership.epoch);
        has_term && self.copy.counts() && replid == leadership.master.replid
    }

    /// The number of other copies that must have a write before its reply is sent.
    fn required_copies(&self, facts: &Facts) -> u32 {
        let required_copies = self.required_copies;
        let Some(leadership) = facts.leadership().filter(|_| facts.settings.sync_preferred) else {
            return required_copies;
        };
        if self.has_only_copy(facts) {
            return 0;
        }
        let lost = self.lost_members(facts, leadership.epoch).count();
        let others = facts.data_member_count().saturating_sub(1 + lost);
        required_copies.min(u32::try_from(others).unwrap_or(u32::MAX))
    }

    /// The members for which replies do not wait with `--sync-mode preferred`. A copy that may count
    /// again in this epoch is waited for, even if its node last reported it as lost.
    fn lost_members<'a>(&'a self, facts: &'a Facts, epoch: Epoch) -> impl Iterator<Item = &'a str> {
        facts.other_data_members().filter(move |name| self.is_copy_lost(name, epoch))
    }

    // --- Which copies count ---

    /// Updates whether the rules apply, and which copies are lost.
    pub(crate) fn refresh_enabled(&mut self, facts: &Facts) {
        let configured = facts.settings.sync_replicas;
        let heard = || facts.heartbeats().map(|(_, _, heartbeat)| heartbeat);
        if !facts.has_member_list()
            || (configured == 0 && heard().all(|heartbeat| heartbeat.sync.tolerated_losses == 0))
        {
            self.enabled = false;
            return;
        }
        if configured > 0 {
            self.adopt_tolerated_losses(facts);
        }
        // Once in force, the rules apply until no member has the setting. One node that starts
        // without it must not end the guarantee.
        let is_member = |heartbeat: &Heartbeat| facts.membership.lists(&heartbeat.membership.name);
        let established = self.tolerated_losses > 0
            || heard().any(|it| it.sync.tolerated_losses > 0 && is_member(it));
        let all = configured > 0 && heard().all(|heartbeat| heartbeat.sync.replicas > 0);
        self.refresh_activation_wait(facts, established, all);
        self.enabled = established || (all && self.activates_at.is_none());
        if configured > 0 {
            self.record_lost_copies(facts);
            self.refresh_may_confirm(facts);
            // Redis 6.2 looks empty while it receives a full sync. Like a copy that is loading, it
            // takes part in nothing meanwhile, and has all of its master's writes afterwards.
            let is_receiving = |it: DataCopy| it.info.syncing && !it.info.is_loading_from_sidecar();
            let copy = facts.local.copy().or(facts.local.actual_copy());
            let is_empty = copy.is_some_and(|it| !it.has_data() && !is_receiving(it));
            if is_empty || (facts.local.is_stored() && !recorded_count::is_proved(facts)) {
                self.copy.apply(CountEvent::MemoryLost);
            } else if self.copy.counts() && recorded_count::is_overruled(facts) {
                self.copy.apply(CountEvent::MemoryLost);
                // The vote request may have arrived before the names.
                self.copy.apply(CountEvent::EpochRequested(facts.epochs.joined()));
            }
        }
    }

    /// Delays the first activation while a member is away, as the last pod of a rollout is: no copy
    /// counts yet, so writes would stop until it is back. Only a node that has seen the hive run
    /// without the rules waits, so neither an absence nor a restart switches them off.
    fn refresh_activation_wait(
        &mut self,
        facts: &Facts,
        established: bool,
        all_heard_have_setting: bool,
    ) {
        let now = facts.now();
        if established {
            self.activates_at = None;
        } else if !all_heard_have_setting {
            let seen = facts.leadership().map(|_| now + ACTIVATION_TIMEOUT);
            self.activates_at = seen.or(self.activates_at);
        } else if let Some(at) = self.activates_at {
            let heard = heard_data_members(facts);
            let present = heard.iter().filter(|(_, heartbeat)| heartbeat.redis_responsive).count();
            let is_missing = present < facts.other_data_members().count();
            self.activates_at = (is_missing && now < at).then_some(at);
        }
    }

    /// Remembers which members report a lost copy. The report stays valid while a member is silent:
    /// its copy can only count again in a later epoch, which the member has to learn of first.
    fn record_lost_copies(&mut self, facts: &Facts) {
        for (_, it) in heard_data_members(facts) {
            let copy =
                if it.epoch <= facts.epochs.highest() { it.sync.copy } else { CopyCount::Counts };
            self.record_member(it.membership.name.clone(), copy, it.stopping);
        }
        if !self.enabled || !is_own_epoch(facts, facts.epochs.joined()) {
            self.clear_stopped();
        }
    }

    /// Decides once for each Redis process whether its copy counts, that is, still has every write
    /// that this node acknowledged. After a restart of the sidecar, only the metadata stored in
    /// Redis for this very copy can show that, and after a restart of Redis only the record.
    /// Returns whether it has decided now.
    pub(crate) fn recover_copy_state(&mut self, facts: &Facts) -> bool {
        let is_new = |run_id| facts.has_read_metadata(run_id) && self.recovered_run != Some(run_id);
        let Some(info) = facts.local.info().filter(|info| is_new(info.run_id)) else {
            return false;
        };
        let is_recorded = facts.local_metadata().is_none() && recorded_count::is_proved(facts);
        let stored = facts.local_metadata().and_then(|metadata| metadata.sync);
        let has_counted = stored.is_some_and(|stored| !stored.lost);
        // Only a Redis that has finished loading shows which copy it has.
        if info.loading && (is_recorded || has_counted) {
            return false;
        }
        let is_kept = has_counted && facts.continued_copy().is_some();
        let counts = copy_state(&info) == CopyState::Complete && (is_kept || is_recorded);
        self.recovered_run = Some(info.run_id);
        self.copy.apply(CountEvent::Restarted { has_memory: counts });
        let (configured, recorded) =
            (facts.settings.sync_replicas, facts.volume.recorded_tolerated_losses());
        let recorded = if ablated!(facts, sync_raises_at_once) { configured } else { recorded };
        let known = stored.map(|it| (it.required_copies, it.tolerated_losses));
        let known = known.or(is_recorded.then_some((recorded, recorded)));
        if let Some((required_copies, tolerated_losses)) = known.filter(|_| !self.set_by_leader) {
            self.set_replicas(required_copies, tolerated_losses, configured);
        }
        if counts && stored.is_some_and(|stored| stored.only_copy) {
            for name in facts.other_data_members() {
                self.record_member(String::from(name), CopyCount::Lost, true);
            }
        }
        true
    }

    /// Gives a node that has started without its copy the lowest number of tolerated losses that its
    /// record or another member knows. Its own 0 would make every epoch wait for all members.
    fn adopt_tolerated_losses(&mut self, facts: &Facts) {
        if self.set_by_leader || self.copy.counts() {
            return;
        }
        let heard = heard_data_members(facts);
        let heard = heard.iter().map(|(_, it)| it.sync.tolerated_losses.min(it.sync.replicas));
        let own = [self.tolerated_losses, facts.volume.recorded_tolerated_losses()];
        let lowest = heard.chain(own).filter(|number| *number > 0).min();
        self.tolerated_losses = lowest.unwrap_or(0).min(facts.settings.sync_replicas);
    }

    // --- Changing the members ---

    /// Updates whether this member may confirm writes. While `--members` is being changed, nodes
    /// with another list could elect a leader without asking for this copy. That is ruled out if
    /// this node hears a quorum that lists it: one of those nodes takes part in every election, and
    /// an election satisfies the lists of all its nodes.
    fn refresh_may_confirm(&mut self, facts: &Facts) {
        let heard = facts.heartbeats().map(|(node, _, _)| node);
        let is_listed =
            is_listed_by_all(facts, &facts.membership.name) && quorum::is_reached(facts, heard);
        self.may_confirm =
            is_voting_data_member(facts) && (is_listed || ablated!(facts, sync_own_list_only));
    }

    /// Whether writes could not be confirmed with the local Redis as master: a member does not list
    /// this node, or Redis refuses markers or the metadata.
    pub(crate) fn cannot_confirm_writes(&self, facts: &Facts) -> bool {
        let refuses = facts.refuses_markers() || facts.refuses_metadata();
        self.enabled && (refuses || !is_listed_by_all(facts, &facts.membership.name))
    }

    // --- Lost copies ---

    /// Whether the metadata stored in this Redis process has been used to decide whether its copy
    /// counts for `--sync-replicas`. Until then that metadata must not be overwritten.
    pub(crate) fn is_copy_recovered(&self, facts: &Facts, run_id: RunId) -> bool {
        facts.settings.sync_replicas == 0 || self.recovered_run == Some(run_id)
    }

    /// Updates whether the local copy counts. A lost copy counts again when it is in sync in an epoch
    /// that began after the leader knew of the loss.
    pub(crate) fn refresh_copy_counted(&mut self, facts: &Facts, is_leaving: bool) {
        let retiring = self.is_retiring_copy(facts, is_leaving);
        // A stopping follower gives up its copy, but reports it as lost only after Redis has stored
        // that. A restarted sidecar would otherwise let the copy count, although writes no longer
        // waited for it.
        let sync = facts.local_metadata().and_then(|metadata| metadata.sync);
        if retiring && sync.is_some_and(|sync| sync.lost) {
            self.copy.apply(CountEvent::MemoryLost);
        }
        // While a Redis hangs or loads, its metadata may still show that the copy counts. With
        // `--sync-mode preferred` the master must not continue alone until then.
        let is_lost =
            !self.copy.counts() && (self.recovered_run.is_some() || facts.local.is_gone());
        let Some(leadership) = facts.leadership().filter(|_| is_lost) else { return };
        // If the copy has to stay lost for now, writes must not wait for it in a new epoch either.
        let (count, stays_lost) = (self.copy.get(), retiring || self.may_have_open_vote(facts));
        if count == CopyCount::Lost || (stays_lost && !count.is_lost_in(facts.epochs.highest())) {
            // Choose the epoch in which the copy counts again. It must begin after the leader knows
            // of the loss, so wait until the leader hears this run of the sidecar.
            if leadership.leader == facts.settings.me || facts.is_reachable(leadership.leader) {
                let next = facts.epochs.highest().max(leadership.epoch).next();
                let epoch =
                    if ablated!(facts, sync_counts_at_once) { leadership.epoch } else { next };
                self.copy.apply(CountEvent::EpochRequested(epoch));
            }
            return;
        }
        let Some(copy) = facts.local.complete_copy() else { return };
        let info = copy.info;
        let is_master = info.run_id == leadership.master.run_id && info.role == RedisRole::Master;
        let has_term = is_master || copy.has_term_epoch(leadership.epoch);
        if has_term && facts.epochs.highest() == leadership.epoch && !stays_lost {
            self.copy.apply(CountEvent::InSync(leadership.epoch));
        }
    }

    /// Whether a vote that an earlier run of this sidecar has given may still begin an epoch. If the
    /// lost copy counted again before that, it could confirm a write that the winner lacks. With K = 1
    /// it cannot, because no other epoch begins without this member and without that candidate.
    pub(crate) fn may_have_open_vote(&self, facts: &Facts) -> bool {
        let settings = &facts.settings;
        settings.sync_replicas > 1
            && !self.copy.counts()
            && facts.clock.uptime() < settings.peer_timeout.max(settings.vote_timeout())
    }

    /// Whether this stopping follower gives up its copy, so that writes do not wait for it after it
    /// has gone (`--sync-mode preferred`).
    pub(crate) fn is_retiring_copy(&self, facts: &Facts, is_leaving: bool) -> bool {
        // Without a leader, the local copy may be the only one with all acknowledged writes.
        let is_follower =
            facts.leadership().is_some_and(|leadership| leadership.leader != facts.settings.me);
        self.enabled && is_leaving && facts.settings.sync_preferred && is_follower
    }

    /// Whether this node has the only copy that counts, because all other data members have
    /// stopped. No epoch can begin without this copy, so it remains the only one until another
    /// member has restarted and is heard again.
    fn has_only_copy(&self, facts: &Facts) -> bool {
        self.copy.counts() && facts.other_data_members().all(|name| self.has_stopped(name))
    }

    /// A follower whose lost copy is in sync, and would count again in a new epoch.
    pub(crate) fn find_readmittable(&self, facts: &Facts) -> Option<NodeId> {
        let leadership = facts.leadership().filter(|_| self.enabled)?;
        let readmittable = facts.heartbeats().find(|(node, _, heartbeat)| {
            let is_following =
                heartbeat.following.is_some_and(|it| it.leadership.epoch == leadership.epoch);
            let lost = heartbeat.sync.copy.is_lost_in(leadership.epoch);
            let in_sync = heartbeat.is_in_sync();
            is_following
                && lost
                && in_sync
                && !heartbeat.stopping
                && quorum::is_valid_by_name(facts, *node, heartbeat)
        });
        readmittable.map(|(node, _, _)| node)
    }

    // --- Changing K ---

    /// Updates how many copies a write and an epoch need. While the members have different values
    /// of `--sync-replicas`, replies wait for the largest and elections rely on the smallest. The
    /// leader decides, and the followers adopt its values.
    pub(crate) fn refresh_required_copies(&mut self, facts: &Facts) {
        let configured = facts.settings.sync_replicas;
        self.set_replicas(self.required_copies, self.tolerated_losses, configured);
        let Some(leadership) =
            facts.leadership().filter(|leadership| leadership.epoch >= facts.epochs.highest())
        else {
            return;
        };
        if leadership.leader != facts.settings.me {
            // If the leader has just restarted, its heartbeat knows nothing of these numbers.
            if let Some(Heartbeat { sync, role: NodeRole::Leader, .. }) =
                facts.heartbeat(leadership.leader)
            {
                self.set_by_leader = true;
                self.set_replicas(sync.required_copies, sync.tolerated_losses, configured);
            }
            return;
        }
        self.set_by_leader = true;
        let heard: Vec<SyncState> =
            heard_data_members(facts).iter().map(|(_, heartbeat)| heartbeat.sync).collect();
        let reported = || heard.iter();
        let most = reported().map(|sync| sync.replicas).max().unwrap_or(0).max(configured);
        let least =
            reported().map(|sync| sync.replicas).min().unwrap_or(configured).min(configured);
        let own_count = usize::from(is_voting_data_member(facts));
        if heard.len() + own_count < facts.data_member_count() {
            // A silent member may still rely on the earlier `--sync-replicas`, so the number of
            // required copies may only grow.
            let before = reported().map(|sync| sync.required_copies).max().unwrap_or(0);
            self.required_copies = self.required_copies.max(most).max(before);
            self.raise = None;
            return;
        }
        // Replies wait for fewer copies only when no member has a larger number in its Redis or its
        // record any more, because a restart would bring that number back.
        let relied_on = reported().copied().chain([self.state(facts)]);
        self.required_copies = relied_on.map(|sync| sync.tolerated_losses).fold(most, u32::max);
        let at_once = least <= self.tolerated_losses || ablated!(facts, sync_raises_at_once);
        if at_once || self.is_raise_complete(facts, least, leadership.epoch) {
            (self.tolerated_losses, self.raise) = (least, None);
        }
    }

    /// Whether `replicas` other copies have every write that was acknowledged under a smaller
    /// `--sync-replicas`. Only then may elections rely on the larger value.
    fn is_raise_complete(&mut self, facts: &Facts, replicas: u32, epoch: Epoch) -> bool {
        let (now, read_at) = (facts.now(), facts.master_read_at());
        let Some(master) = facts.master_copy().map(|copy| copy.info) else { return false };
        let master = (master.replid, master.offset);
        let position = self.track_raise((replicas, epoch), master, read_at, now);
        let Some((replid, offset)) = position else { return false };
        let heard = heard_data_members(facts);
        let holders = heard.iter().filter(|(_, heartbeat)| {
            let has_position = heartbeat.copy.is_some_and(|copy| {
                let info = copy.info;
                info.replid == replid && info.offset >= offset && copy.has_term_epoch(epoch)
            });
            // A copy that is only in memory could count again with its earlier files.
            has_position && heartbeat.sync.copy.counts() && heartbeat.is_recorded()
        });
        holders.count() >= replicas as usize
    }

    // --- Which epochs may begin ---

    /// The next epoch in which `leader` may lead. With `--sync-replicas`, the epochs are dealt out
    /// to the members in turn, so that no two members begin the same one.
    pub(crate) fn next_epoch(&self, facts: &Facts, leader: NodeId) -> Epoch {
        let next = facts.epochs.highest().next();
        let members = &facts.membership.members;
        let name = match leader == facts.settings.me {
            true => Some(&facts.membership.name),
            false => facts.heartbeat(leader).map(|heartbeat| &heartbeat.membership.name),
        };
        let index = members.iter().position(|member| Some(&member.name) == name);
        let Some(index) = index.filter(|_| self.enabled) else { return next };
        let (index, total) = (index as u64, members.len() as u64);
        Epoch(next.0 + (index + total - next.0 % total) % total)
    }

    /// Whether enough members have stored this epoch for `leader`. Epoch 0 asks whether they could.
    pub(crate) fn may_begin_epoch(&self, facts: &Facts, epoch: Epoch, leader: NodeId) -> bool {
        copy_shortage(facts, &self.epoch_participants(facts, epoch, leader)).is_none()
    }

    /// The members that take part in beginning `epoch`: this leader, and its followers that have
    /// stored the epoch and know no later one. A follower with a better copy than the master is
    /// left out, unless it is `next_leader`, which may have restored data.
    fn epoch_participants<'a>(
        &self,
        facts: &'a Facts,
        epoch: Epoch,
        next_leader: NodeId,
    ) -> Vec<Participant<'a>> {
        let master = facts.master_copy();
        let ranking = ranking::order(facts);
        let others = facts.reachable().filter(|(node, _, heartbeat)| {
            let is_following = heartbeat.follows_leader(facts.settings.me);
            let knows_epoch = epoch == Epoch(0)
                || (heartbeat.sync.stored_epoch >= epoch && heartbeat.epoch <= epoch);
            let attached = |copy: &DataCopy| copy.info.link_up && !copy.info.is_detached();
            let behind = match (&heartbeat.copy, &master) {
                (Some(copy), Some(master)) => {
                    attached(copy) || ranking.compare(copy, master) != Ordering::Greater
                }
                _ => true,
            };
            let acceptable = behind || *node == next_leader;
            is_following && knows_epoch && acceptable
        });
        let others = others.filter_map(|(node, _, it)| to_participant(facts, node, it.copy));
        others.chain(self.own_participant(facts, epoch)).collect()
    }

    /// This node as a participant in beginning `epoch`; `None` unless its Redis answers and has
    /// stored the epoch, or if another node has its name.
    fn own_participant<'a>(&self, facts: &'a Facts, epoch: Epoch) -> Option<Participant<'a>> {
        let (copy, membership) =
            (facts.local.responsive_copy().filter(can_store_epoch)?, &facts.membership);
        let is_unique = !quorum::is_name_taken(facts, &membership.name, facts.settings.me);
        // Only a leader keeps trying its disk, and so notices when it works again.
        let is_stuck = facts.role.is_leader()
            && facts.is_volume_failing()
            && facts.counts_until().is_some_and(|it| it <= facts.epochs.highest());
        let can_store =
            if epoch == Epoch(0) { !is_stuck } else { self.has_stored_epoch(facts, epoch) };
        (is_unique && can_store).then_some(Participant {
            membership,
            is_valid: !quorum::abstains(facts),
            copy_counts: self.copy.counts() && copy.is_complete(),
            term: copy.term,
            is_stored: copy.stored.is_some(),
            tolerated_losses: self.tolerated_losses,
        })
    }

    /// This node and the reachable peers for which `takes_part` is true, as participants.
    fn participants_in_reach<'a>(
        &self,
        facts: &'a Facts,
        takes_part: impl Fn(NodeId) -> bool,
    ) -> Vec<Participant<'a>> {
        let others = facts.reachable().filter(|(node, _, _)| takes_part(*node));
        let others = others.filter_map(|(node, _, it)| to_participant(facts, node, it.copy));
        others.chain(self.own_participant(facts, Epoch(0))).collect()
    }

    /// Whether these members could begin an epoch for this node.
    #[cfg(feature = "testing")]
    pub(crate) fn are_enough<'a>(
        &self,
        facts: &Facts,
        members: impl Iterator<Item = (&'a SyncReplicas, &'a Facts)>,
    ) -> bool {
        let members = members.filter_map(|(sync, facts)| sync.own_participant(facts, Epoch(0)));
        self.enabled && copy_shortage(facts, &members.collect::<Vec<_>>()).is_none()
    }

    /// Why too few copies are reachable for a vote request to succeed; `None` if there are enough.
    pub(crate) fn copies_unreachable_reason(&self, facts: &Facts) -> Option<String> {
        if !self.enabled || ablated!(facts, sync_any_epoch) {
            return None;
        }
        if !facts.is_data_member(&facts.membership.name) && !facts.settings.witness {
            return Some(String::from("only --members lead with --sync-replicas"));
        }
        self.epoch_obstacle(facts).map(|it| it.to_string())
    }

    fn epoch_obstacle(&self, facts: &Facts) -> Option<CopyShortage> {
        copy_shortage(facts, &self.participants_in_reach(facts, |_| true)).filter(|_| self.enabled)
    }

    /// Whether the stored copies of this node and of the peers for which `takes_part` is true must have
    /// every acknowledged write.
    pub(crate) fn has_enough_volumes(
        &self,
        facts: &Facts,
        takes_part: impl Fn(NodeId) -> bool,
    ) -> bool {
        self.enabled
            && shortage_with_records(facts, &self.participants_in_reach(facts, takes_part))
                .is_none()
    }

    /// Whether this leader may leave the hive to an election without its copy. A follower must have the
    /// data of the last import or restore, and the followers alone must be able to begin an epoch, unless
    /// writes are down without that election too.
    pub(crate) fn may_step_down_for(
        &self,
        facts: &Facts,
        successor: NodeId,
        restores_file: bool,
    ) -> bool {
        let mut others = self.epoch_participants(facts, Epoch(0), facts.settings.me);
        others.retain(|member| member.membership.name != facts.membership.name);
        // Imported data that no follower has yet may exist nowhere else. A file does, and its restore
        // has not been reported as done (rule 2.11).
        let data_version = |term: Option<Term>| term.unwrap_or_default().data_version;
        let has_restored_data = |copy: DataCopy| {
            copy.is_complete() && data_version(copy.term) >= data_version(facts.master_term())
        };
        let is_copied = restores_file || facts.copies().any(has_restored_data);
        is_copied
            && (!self.enabled
                || copy_shortage(facts, &others).is_none()
                || self.needs_copies_beyond(facts, successor))
    }

    /// Whether too few copies confirm the writes of this leader, while this follower, which confirms them,
    /// can use more servers, including one whose node the leader does not hear.
    pub(crate) fn needs_copies_beyond(&self, facts: &Facts, follower: NodeId) -> bool {
        let is_unheard = |node: &NodeId| *node != facts.settings.me && !facts.is_reachable(*node);
        facts.heartbeat(follower).is_some_and(|it| {
            it.is_in_sync()
                && it.sync.copy.counts()
                && it.usable_peers.iter().any(is_unheard)
                && it.usable_peers.len() > facts.usable_peers().len()
        }) && self.status(facts).is_some_and(|it| it.confirming < it.required_copies)
    }

    /// Why the voters of this epoch have too few copies; `None` if they have enough. `vote_of` gives
    /// the copy in the vote of a node, if it has voted.
    pub(crate) fn voter_shortage_reason(
        &self,
        facts: &Facts,
        epoch: Epoch,
        vote_of: impl Fn(NodeId) -> Option<Option<DataCopy>>,
    ) -> Option<String> {
        if !self.enabled || ablated!(facts, sync_any_epoch) {
            return None;
        }
        // An older heartbeat may not report the voter's last write yet.
        let current = facts.heartbeats().filter(|(_, _, heartbeat)| heartbeat.epoch >= epoch);
        let voters = current.filter_map(|(node, _, _)| to_participant(facts, node, vote_of(node)?));
        let all: Vec<_> = voters.chain(self.own_participant(facts, epoch)).collect();
        copy_shortage(facts, &all).map(|it| it.to_string())
    }

    // --- What is stored in Redis and reported ---

    /// The part of the stored metadata that `--sync-replicas` needs. A restored copy that
    /// `is_unadopted` does not count.
    pub(crate) fn state_to_store(
        &self,
        facts: &Facts,
        is_leaving: bool,
        is_unadopted: bool,
    ) -> Option<StoredSyncState> {
        let lost = !self.copy.counts() || self.is_retiring_copy(facts, is_leaving) || is_unadopted;
        let (tolerated_losses, required_copies) = (self.tolerated_losses, self.required_copies);
        let only_copy = !lost && self.has_only_copy(facts);
        (facts.settings.sync_replicas > 0).then_some(StoredSyncState {
            lost,
            only_copy,
            tolerated_losses,
            required_copies,
            last_write: facts.last_write(),
        })
    }

    /// Whether the local Redis has stored this epoch, or need not. A Redis that does not answer is
    /// not waited for, because its copy does not count anyway.
    pub(crate) fn has_stored_epoch(&self, facts: &Facts, epoch: Epoch) -> bool {
        let stores = facts.settings.sync_replicas > 0
            && !facts.settings.witness
            && facts.local.is_responsive();
        !stores || ablated!(facts, sync_forgets) || self.state(facts).stored_epoch >= epoch
    }

    /// Whether a vote in this epoch has to wait until the epoch is stored. A node whose volume fails or
    /// stalls votes without its copy instead.
    pub(crate) fn awaits_epoch(&self, facts: &Facts, epoch: Epoch) -> bool {
        let is_in_redis = facts.local_metadata().is_some_and(|stored| stored.epoch >= epoch);
        !(self.has_stored_epoch(facts, epoch)
            || (is_in_redis && !facts.volume.keeps_up(facts.now())))
    }

    /// What the record should have in `counts_until` (rule 9.12).
    pub(crate) fn epoch_to_record(&self, facts: &Facts) -> Option<Epoch> {
        recorded_count::wanted_epoch(facts)
            .filter(|_| self.copy.counts() && self.tolerated_losses > 0)
    }

    /// The part of this node's heartbeat for `--sync-replicas`.
    pub(crate) fn state(&self, facts: &Facts) -> SyncState {
        if facts.settings.sync_replicas == 0 {
            return SyncState::default();
        }
        // Report the `tolerated_losses` that is stored in Redis or in the record while it is larger
        // than the current one, because a restarted sidecar would use the stored value.
        let stored = facts
            .local_metadata()
            .and_then(|stored| stored.sync)
            .map_or(0, |stored| stored.tolerated_losses)
            .max(facts.volume.recorded_tolerated_losses());
        let in_redis = facts.local_metadata().map_or(Epoch(0), |stored| stored.epoch);
        // Until the record is withdrawn, the copy is neither lost nor part of any epoch.
        let (copy, stored_epoch) = match !self.copy.counts()
            && recorded_count::may_be_on_disk(facts)
        {
            true => (CopyCount::Counts, Epoch(0)),
            false => (self.copy.get(), in_redis.min(facts.counts_until().unwrap_or(Epoch::MAX))),
        };
        SyncState {
            replicas: facts.settings.sync_replicas,
            tolerated_losses: self.tolerated_losses.max(stored),
            required_copies: self.required_copies,
            copy,
            stored_epoch,
        }
    }

    /// The numbers for the status and the metrics; `None` without `--sync-replicas`.
    pub(crate) fn status(&self, facts: &Facts) -> Option<SyncStatus> {
        let replicas = facts.settings.sync_replicas;
        if replicas == 0 {
            return None;
        }
        // No write is confirmed without the master's own node, so no copy counts under an acting
        // leader. A replica that has skipped a write, or cannot confirm, is not in sync.
        let leadership = facts.leadership().filter(|it| match facts.has_local_master() {
            true => it.leader == facts.settings.me,
            false => it.leader == facts.node_of_redis(it.master.addr),
        });
        let heard = heard_data_members(facts);
        let receives = |copy: DataCopy, leadership: Leadership| {
            copy.in_sync && copy.info.replid == leadership.master.replid
        };
        let confirming = heard.iter().filter(|(_, heartbeat)| {
            let has_term = |leadership: Leadership| {
                let copy =
                    heartbeat.copy.filter(|copy| copy.info.run_id != leadership.master.run_id);
                copy.is_some_and(|copy| {
                    copy.has_term_epoch(leadership.epoch) && receives(copy, leadership)
                }) && heartbeat.redis_responsive
                    && heartbeat.epoch <= leadership.epoch
            };
            heartbeat.sync.copy.counts()
                && leadership.is_some_and(has_term)
                && is_listed_by_all(facts, &heartbeat.membership.name)
        });
        let own = leadership.is_some_and(|leadership| {
            facts.local.run_id() != Some(leadership.master.run_id)
                && self.may_confirm
                && facts.local.responsive_copy().is_some_and(|copy| receives(copy, leadership))
                && self.may_ack_as_replica(facts, &leadership, leadership.master.replid)
        });
        let all_have_setting = facts.heartbeats().all(|(_, _, it)| it.sync.replicas > 0);
        let activates_at = self.activates_at.filter(|_| all_have_setting);
        Some(SyncStatus {
            replicas,
            required_copies: if self.enabled { self.required_copies(facts) } else { 0 },
            confirming: confirming.count() as u32 + u32::from(own),
            in_force: self.enabled && self.tolerated_losses > 0,
            copy_counts: self.copy.counts(),
            epoch_obstacle: self.epoch_obstacle(facts),
            activates_in: activates_at.map(|at| at.since(facts.now())),
        })
    }

    pub(crate) fn copies_needed(&self, facts: &Facts) -> u32 {
        if self.enabled { self.required_copies(facts) } else { 0 }
    }
}

/// The member lists that may be in force: this node's, and those of the members that it hears.
fn member_lists(facts: &Facts) -> impl Iterator<Item = &Membership> {
    let heard = facts.heartbeats().filter(|(node, _, heartbeat)| {
        heartbeat.membership.members != facts.membership.members
            && quorum::counts_by_name(facts, *node, heartbeat)
            && !ablated!(facts, sync_own_list_only)
    });
    heard.map(|(_, _, heartbeat)| &*heartbeat.membership).chain([&*facts.membership])
}

pub(crate) fn is_listed_by_all(facts: &Facts, name: &str) -> bool {
    member_lists(facts).all(|list| list.lists_with_redis(name))
}

/// Whether this epoch is one of those that [`SyncReplicas::next_epoch`] reserves for this node.
fn is_own_epoch(facts: &Facts, epoch: Epoch) -> bool {
    let own = &facts.membership;
    let index = own.members.iter().position(|member| member.name == own.name);
    index.is_some_and(|index| epoch.0 % own.members.len() as u64 == index as u64)
}

/// Why an acknowledged write might be missing from all copies of these members; `None` if at
/// least one of them must have every such write.
fn copy_shortage(facts: &Facts, participants: &[Participant]) -> Option<CopyShortage> {
    // Conflicting lists do no harm if all their members take part.
    let lists = facts.known_memberships();
    if lists
        .flat_map(Membership::data_members)
        .all(|name| takes_part(facts, participants.iter(), name))
    {
        return None;
    }
    let running = participants.iter().filter(|it| it.is_valid && !it.is_stored);
    member_lists(facts)
        .find_map(|list| shortage_in(facts, list.data_members(), running.clone()))?;
    shortage_with_records(facts, participants)
}

/// The shortage of copies if stored ones are relied on. Their writes may be older than a change of
/// `--members`, so the lists in the records apply too (rule 9.4).
fn shortage_with_records(facts: &Facts, participants: &[Participant]) -> Option<CopyShortage> {
    let valid = participants.iter().filter(|it| it.is_valid);
    let mut recorded =
        facts.recorded_member_lists().filter(|_| !ablated!(facts, sync_own_list_only));
    let listed =
        member_lists(facts).find_map(|list| shortage_in(facts, list.data_members(), valid.clone()));
    listed.or_else(|| recorded.find_map(|list| shortage_in(facts, list.iter(), valid.clone())))
}

/// The shortage of copies by one list of data members.
fn shortage_in<'a>(
    facts: &Facts,
    mut list: impl Iterator<Item = &'a String> + Clone,
    participants: impl Iterator<Item = &'a Participant<'a>> + Clone,
) -> Option<CopyShortage> {
    let listed =
        participants.clone().filter(|it| list.clone().any(|name| *name == it.membership.name));
    // Restored data only counts because it replaces all writes, which superseded data no longer does.
    let counts = |it: &&Participant| {
        it.copy_counts
            && !it.term.is_some_and(|term| ranking::is_superseded(term, facts.last_write()))
    };
    let (total, counting) = (list.clone().count(), listed.clone().filter(counts).count());
    let tolerated_losses = listed.map(|member| member.tolerated_losses).min().unwrap_or(0);
    let needed = recorded_count::needed_copies(facts, total, tolerated_losses).max(1);
    let is_enough =
        counting >= needed || list.all(|name| takes_part(facts, participants.clone(), name));
    (!is_enough).then_some(CopyShortage { counting, needed, total })
}

fn takes_part<'a>(
    facts: &Facts,
    mut participants: impl Iterator<Item = &'a Participant<'a>>,
    name: &str,
) -> bool {
    participants.any(|it| it.membership.name == name) || facts.starts_without(name)
}

/// Whether the local Redis has stored that a write of this epoch may be confirmed in the stream
/// `replid`. A restarted sidecar would otherwise rank a copy without that write higher.
fn has_stored_write(facts: &Facts, epoch: Epoch, replid: ReplId) -> bool {
    let stored = facts.local_metadata().and_then(|metadata| metadata.sync.zip(metadata.copy));
    stored.is_some_and(|(sync, copy)| sync.last_write.epoch >= epoch && copy.replid == replid)
        || ablated!(facts, sync_forgets)
}

/// Whether the local Redis has stored that its copy counts and has the term of this epoch, so
/// that a restarted sidecar would know it.
fn has_stored_term(facts: &Facts, epoch: Epoch) -> bool {
    let metadata =
        facts.local_metadata().filter(|metadata| metadata.sync.is_some_and(|sync| !sync.lost));
    let term = metadata.and_then(|metadata| metadata.copy).map(|copy| copy.term);
    term.is_some_and(|term| term.epoch == epoch) || ablated!(facts, sync_forgets)
}

// --- The members that have a Redis ---

/// Whether this node is a data member and does not abstain.
fn is_voting_data_member(facts: &Facts) -> bool {
    facts.is_data_member(&facts.membership.name) && !quorum::abstains(facts)
}

/// The heard members that have a Redis and count for the quorum, with their heartbeats. A
/// stopping member is included, because it still has its copy.
fn heard_data_members(facts: &Facts) -> Vec<(NodeId, &Heartbeat)> {
    let heard = facts.heartbeats().filter(|(node, _, heartbeat)| {
        facts.is_data_member(&heartbeat.membership.name)
            && quorum::counts_by_name(facts, *node, heartbeat)
    });
    heard.map(|(node, _, heartbeat)| (node, heartbeat)).collect()
}

impl SyncReplicas {
    /// Passes on an event that the roles or the operations have seen.
    pub(crate) fn record(&mut self, event: CountEvent) {
        self.copy.apply(event);
    }

    /// Notes that Redis is gone. If the same process answers again, its stored metadata decides anew
    /// whether the copy counts.
    pub(crate) fn record_redis_gone(&mut self) {
        self.recovered_run = None;
        self.copy.apply(CountEvent::Restarted { has_memory: false });
    }

    /// Sets the required copies and the tolerated losses, bounded by `configured`
    /// (`--sync-replicas`): a write waits for at least that many copies, and an election tolerates
    /// at most that many losses.
    fn set_replicas(&mut self, required_copies: u32, tolerated_losses: u32, configured: u32) {
        (self.required_copies, self.tolerated_losses) =
            (required_copies.max(configured), tolerated_losses.min(configured));
    }

    /// Tracks a raise of `--sync-replicas` to `replicas`. Returns the replication id and offset
    /// that enough copies must reach before elections rely on the new value: the master's first
    /// position that was read after the raise began. `master` is its position as of `read_at`.
    fn track_raise(
        &mut self,
        (replicas, epoch): (u32, Epoch),
        master: (ReplId, u64),
        read_at: Option<Time>,
        now: Time,
    ) -> Option<(ReplId, u64)> {
        let known = self.raise.filter(|raise| raise.replicas == replicas && raise.epoch == epoch);
        let mut raise =
            known.unwrap_or(PendingRaise { replicas, epoch, started_at: now, position: None });
        if raise.position.is_none_or(|(replid, _)| replid != master.0) {
            raise.position = read_at.filter(|read_at| *read_at > raise.started_at).map(|_| master);
        }
        self.raise = Some(raise);
        raise.position
    }

    /// Records whether a member reports its copy as lost, and whether it is stopping.
    fn record_member(&mut self, name: String, copy: CopyCount, stopped: bool) {
        match copy.counts() {
            false => self.lost_copies.insert(name, LostCopy { copy, stopped }),
            true => self.lost_copies.remove(&name),
        };
    }

    /// Whether the copy of this member does not count in this epoch.
    fn is_copy_lost(&self, name: &str, epoch: Epoch) -> bool {
        self.lost_copies.get(name).is_some_and(|lost_copy| lost_copy.copy.is_lost_in(epoch))
    }

    /// Whether this member gave up its copy in order to stop, and has not been heard since a
    /// restart.
    fn has_stopped(&self, name: &str) -> bool {
        self.lost_copies.get(name).is_some_and(|lost_copy| lost_copy.stopped)
    }

    /// Forgets which members have stopped. In an epoch of another leader, such a member may have
    /// returned without this node hearing it.
    fn clear_stopped(&mut self) {
        self.lost_copies.values_mut().for_each(|lost_copy| lost_copy.stopped = false);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub(crate) fn confirms_writes(&self) -> bool {
        self.enabled && self.may_confirm
    }

    /// Whether the local copy has every write that this node has acknowledged.
    pub(crate) fn copy_counts(&self) -> bool {
        self.copy.counts()
    }

    pub(crate) fn tolerated_losses(&self) -> u32 {
        self.tolerated_losses
    }
}

impl MarkerAcks {
    /// Records a member's acknowledgement. Returns the newest marker that the master and enough
    /// other copies have, if that number has grown.
    pub(crate) fn add(&mut self, name: String, ack: MarkerAck) -> Option<u64> {
        let MarkerAck { epoch, number, .. } = ack;
        if self.members.get(&name).is_none_or(|it| (it.epoch, it.number) < (epoch, number)) {
            self.members.insert(name, ack);
        }
        let all = self.members.iter().filter(|(_, it)| it.epoch == epoch);
        let (_, master) = all.clone().find(|(_, it)| it.required_copies.is_some())?;
        // These members have lost their copies, or are being removed. What they acknowledge must not
        // stand in for a member that still has to confirm.
        let others = all.filter(|(name, it)| {
            it.required_copies.is_none() && !master.lost_members.contains(name)
        });
        let mut others: Vec<u64> = others.map(|(_, it)| it.number).collect();
        others.sort_unstable_by(|a, b| b.cmp(a));
        let copies = match master.required_copies.unwrap_or(0).checked_sub(1) {
            None => u64::MAX,
            Some(last) => others.get(last as usize).copied().unwrap_or(0),
        };
        let confirmed = copies.min(master.number);
        let is_new = confirmed > self.confirmed;
        self.confirmed = self.confirmed.max(confirmed);
        is_new.then_some(confirmed)
    }

    /// Notes which master's replies wait for copies; `None` if replies do not wait. Returns whether
    /// that has changed.
    pub(crate) fn set_awaited_master(&mut self, master: Option<(Epoch, RunId)>) -> bool {
        self.awaited_master.replace(master) != Some(master)
    }
}

fn can_store_epoch(copy: &DataCopy) -> bool {
    !copy.info.loading
}

/// A peer as a participant in beginning an epoch. `None` if its Redis does not answer, because its
/// copy is then neither available nor known to be lost, or if another node has its name.
fn to_participant(facts: &Facts, node: NodeId, copy: Option<DataCopy>) -> Option<Participant<'_>> {
    let heartbeat = facts
        .heartbeat(node)
        .filter(|it| !quorum::is_name_taken(facts, &it.membership.name, node))?;
    let (sync, copy) =
        (heartbeat.sync, copy.filter(|it| heartbeat.redis_responsive && can_store_epoch(it))?);
    let same_run = heartbeat.copy.is_some_and(|reported| reported.info.run_id == copy.info.run_id);
    Some(Participant {
        membership: &heartbeat.membership,
        is_valid: quorum::is_valid_by_name(facts, node, heartbeat),
        // A node that still withdraws the count of its record reports no stored epoch.
        copy_counts: sync.stored_epoch > Epoch(0)
            && sync.copy.counts()
            && same_run
            && copy.is_complete(),
        term: copy.term,
        is_stored: copy.stored.is_some(),
        tolerated_losses: sync.tolerated_losses.min(sync.replicas),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Incarnation;
    use crate::examples::MASTER;

    #[test]
    fn a_member_counts_as_stopped_until_it_reports_after_a_restart() {
        let mut sync = SyncReplicas::default();
        let name = || String::from("redis-1");
        sync.record_member(name(), CopyCount::LostUntil(Epoch(5)), true);
        assert!(sync.is_copy_lost("redis-1", Epoch(4)) && !sync.is_copy_lost("redis-1", Epoch(5)));
        assert!(sync.has_stopped("redis-1") && !sync.has_stopped("redis-2"));
        sync.record_member(name(), CopyCount::LostUntil(Epoch(7)), false);
        assert!(!sync.has_stopped("redis-1") && sync.is_copy_lost("redis-1", Epoch(5)));
        sync.record_member(name(), CopyCount::LostUntil(Epoch(7)), true);
        sync.clear_stopped();
        assert!(!sync.has_stopped("redis-1"));
    }

    #[test]
    fn a_raise_of_k_waits_for_a_position_read_after_it_began() {
        let mut sync = SyncReplicas::default();
        let (raise, at) = ((2, Epoch(1)), (MASTER.replid, 100));
        assert_eq!(sync.track_raise(raise, at, Some(Time(5)), Time(5)), None);
        assert_eq!(sync.track_raise(raise, at, Some(Time(6)), Time(7)), Some(at));
        let later = (MASTER.replid, 200);
        assert_eq!(
            sync.track_raise(raise, later, Some(Time(8)), Time(8)),
            Some(at),
            "the position is fixed once it is known"
        );
        assert_eq!(
            sync.track_raise((3, Epoch(1)), later, Some(Time(8)), Time(9)),
            None,
            "a further raise starts anew"
        );
    }

    #[test]
    fn a_marker_counts_when_the_master_and_enough_copies_have_it() {
        let ack = |epoch, number, required_copies| {
            let epoch = Epoch(epoch);
            MarkerAck {
                to: Incarnation(1),
                epoch,
                number,
                required_copies,
                lost_members: [].into(),
            }
        };
        let mut acks = MarkerAcks::default();
        assert_eq!(acks.add("b".into(), ack(1, 7, None)), None);
        assert_eq!(acks.add("a".into(), ack(1, 9, Some(1))), Some(7));
        assert_eq!(acks.add("c".into(), ack(1, 8, None)), Some(8));
        assert_eq!(acks.add("c".into(), ack(1, 8, None)), None, "a marker is confirmed once");
        assert_eq!(
            acks.add("c".into(), ack(2, 9, None)),
            None,
            "acknowledgements of different epochs do not add up"
        );
        assert_eq!(
            acks.add("a".into(), ack(2, 10, Some(0))),
            Some(10),
            "the master alone is enough with K = 0"
        );
        let master = MarkerAck { lost_members: ["d".into()].into(), ..ack(2, 20, Some(2)) };
        assert_eq!(acks.add("a".into(), master), None);
        assert_eq!(acks.add("b".into(), ack(2, 21, None)), None);
        assert_eq!(acks.add("d".into(), ack(2, 21, None)), None, "the master has excluded it");
        assert_eq!(acks.add("a".into(), ack(2, 20, Some(0))), None, "its first demand stays");
        assert_eq!(acks.add("c".into(), ack(2, 21, None)), Some(20));
    }

    #[test]
    fn the_awaited_master_is_published_once() {
        let mut acks = MarkerAcks::default();
        assert!(acks.set_awaited_master(None) && !acks.set_awaited_master(None));
        assert!(acks.set_awaited_master(Some((Epoch(1), RunId::NONE))));
    }
}
