//! `--sync-replicas K`: no failover loses an acknowledged write (ELECTION 8.3).
//!
//! A proxy holds the replies to writes and sends a [`Marker`] to the master behind them. A node
//! that reads the marker from its own Redis has all those writes, and acknowledges it. With
//! acknowledgements from the master's node and K others, the proxy releases the replies.
//!
//! In return, an epoch may only begin when so many members take part that one of them must have
//! every acknowledged write. A *data member* is a member with a Redis. Its copy *counts* if it
//! still has every write that the member acknowledged, and is *lost* otherwise, for example after
//! Redis restarted.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::frame::{Heartbeat, MarkerAck};
use crate::ranking::copy_state;
use crate::timers::{LOAD_HANDOVER_TIMEOUT, METADATA_STORE_TIMEOUT};
use crate::{
    Action, CopyState, DataCopy, Election, Epoch, Frame, Leadership, Marker, Membership, Message,
    NodeId, RedisRole, ReplId, RunId, StoredSyncState, SyncState, SyncStatus, Term, Time,
};

/// The state of `--sync-replicas`: which copies still have every write that they acknowledged, and
/// how many copies a write and a new epoch need. Fields that also exist in [`SyncState`] are
/// explained there.
#[derive(Debug)]
pub(crate) struct SyncTracker {
    /// Whether the rules of `--sync-replicas` apply now.
    pub(crate) enabled: bool,
    /// The Redis process whose stored metadata has been used to decide whether its copy counts.
    recovered_run: Option<RunId>,
    pub(crate) lost_until: Option<Epoch>,
    tolerated_losses: u32,
    required_copies: u32,
    /// A leader has set `required_copies` and `tolerated_losses` since this sidecar started, so the
    /// stored values are outdated.
    set_by_leader: bool,
    raise: Option<PendingRaise>,
    /// The master's number of restores and the epoch of the newest write that any node may have
    /// confirmed. A copy that was restored before that epoch must not replace that write.
    pub(crate) last_write: Term,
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
    /// The copy counts again in this epoch or a later one.
    counts_from: Epoch,
    /// The member is stopping, so its copy can only count again after a restart.
    stopped: bool,
}

/// The acknowledgements of this node's markers.
#[derive(Debug, Default)]
pub(crate) struct MarkerAcks {
    members: BTreeMap<String, MemberAck>,
    /// The newest marker that enough copies have.
    confirmed: u64,
    /// The last [`Action::AwaitCopies`] that was sent to the proxies.
    awaited_master: Option<Option<(Epoch, RunId)>>,
}

/// The newest marker that one member has acknowledged.
#[derive(Clone, Copy, Debug)]
struct MemberAck {
    epoch: Epoch,
    number: u64,
    /// Set only by the master's own node: how many other copies a write needs.
    required_copies: Option<u32>,
}

/// A data member that takes part in beginning an epoch.
struct Participant<'a> {
    name: &'a str,
    /// The member's copy has every write that the member has acknowledged.
    copy_counts: bool,
    /// How many data members may be missing or have lost their copies, according to this member.
    tolerated_losses: u32,
}

impl Election {
    // --- Confirming a write ---

    /// Tells the proxies which master's replies must wait for copies, whenever that changes.
    pub(crate) fn publish_awaited_master(&mut self) {
        if self.settings.sync_replicas == 0 {
            return;
        }
        // Without a leader, the proxies keep the last `AwaitCopies` that they received. Until they
        // receive the first one, they hold replies.
        let Some(leadership) = self.leadership() else { return };
        let awaited = self.sync.enabled.then_some((leadership.epoch, leadership.master));
        if self
            .marker_acks
            .set_awaited_master(awaited.map(|(epoch, master)| (epoch, master.run_id)))
        {
            self.actions.push(Action::AwaitCopies(awaited));
        }
    }

    /// Whether [`crate::Input::Marker`] can have any effect. If not, the driver may drop markers.
    pub fn uses_markers(&self) -> bool {
        self.sync.enabled && self.sync.may_confirm
    }

    /// Handles a marker that has arrived at the local Redis. Only the master's own node may lack
    /// the `position`, and only without a volume: a record needs the offset of the marker.
    pub(crate) fn record_marker(&mut self, marker: Marker, position: Option<(ReplId, u64)>) {
        let master = self.local.info().filter(|info| info.run_id == marker.run_id);
        let polled = master.filter(|_| !self.settings.persistence);
        if let Some((replid, offset)) = position.or(polled.map(|it| (it.replid, it.offset))) {
            self.handle_marker(marker, replid, offset);
        }
    }

    /// Acknowledges a marker that has arrived at the local Redis, if this copy counts and the
    /// marker belongs to the newest known epoch. `replid` and `offset` are the position that Redis
    /// had afterwards.
    pub(crate) fn handle_marker(&mut self, marker: Marker, replid: ReplId, offset: u64) {
        let Some(leadership) = self.leadership().filter(|_| self.sync.enabled) else { return };
        let always = ablated!(self, sync_confirms_always);
        let newest = leadership.epoch == marker.epoch && self.epochs.highest == leadership.epoch;
        if leadership.master.run_id != marker.run_id || !(newest && self.sync.may_confirm || always)
        {
            return;
        }
        let is_local_master = self.local.run_id() == Some(marker.run_id);
        if !is_local_master && newest {
            self.adopt_term_from_marker(marker.epoch, replid == leadership.master.replid);
        }
        if marker.number == Marker::WITHOUT_WRITES {
            return;
        }
        self.record_write(&leadership);
        if !self.has_stored_write(marker.epoch, replid) && !always {
            return;
        }
        let required_copies =
            if is_local_master { self.master_ack_requirement(&leadership) } else { None };
        if required_copies.is_none()
            && (is_local_master || !(self.may_ack_as_replica(&leadership, replid) || always))
        {
            return;
        }
        if !self.await_record(marker, replid, offset) {
            return;
        }
        let Marker { incarnation, epoch, number, .. } = marker;
        let ack = MarkerAck { to: incarnation, epoch, number, required_copies };
        if marker.node == self.settings.me {
            let name = self.membership.name.clone();
            self.record_marker_ack(name, ack);
        } else {
            self.send(marker.node, Message::MarkerAck(ack));
        }
    }

    /// Gives the local copy the master's term, because a marker of this epoch proves that it is in
    /// sync (rule 2.4). A marker shows that sooner than the offsets in heartbeats.
    fn adopt_term_from_marker(&mut self, epoch: Epoch, same_stream: bool) {
        let complete = self.local.copy().is_some_and(|copy| copy.is_complete());
        // A replica must not have a newer term than its master.
        let master =
            self.leadership().and_then(|leadership| self.term_of(leadership.master.run_id));
        let has_term = master.is_some_and(|term| term.epoch == epoch);
        if complete && same_stream && has_term && self.local.term < master {
            self.local.raise_term(master);
            self.clock.tick_requested = true;
        }
    }

    /// Notes that a write waits for its confirmation in the epoch of this leadership.
    fn record_write(&mut self, leadership: &Leadership) {
        if self.sync.last_write.epoch < leadership.epoch
            && let Some(term) = self.term_of(leadership.master.run_id)
        {
            self.sync.last_write = Term { epoch: leadership.epoch, ..term };
            self.clock.tick_requested = true;
        }
    }

    /// On the master's node: how many other copies a write needs. `None` if this node must not
    /// acknowledge: it does not lead with a valid lease, its copy is lost, or its Redis has not
    /// stored the term yet.
    fn master_ack_requirement(&self, leadership: &Leadership) -> Option<u32> {
        let required_copies = self.required_copies();
        let is_leader = self.role.is_leader() && !self.is_lease_expired();
        let term_stored = required_copies == 0 || self.has_stored_term(leadership.epoch);
        (is_leader && self.sync.lost_until.is_none() && term_stored).then_some(required_copies)
    }

    /// Whether this replica may acknowledge markers: its copy counts and belongs to the master's
    /// stream. Its term must be stored too, or a restarted sidecar would rank the copy too low.
    fn may_ack_as_replica(&self, leadership: &Leadership, replid: ReplId) -> bool {
        let copy = self.local.copy().filter(|copy| copy.is_complete());
        let has_term = copy.is_some_and(|copy| copy.has_term_epoch(leadership.epoch))
            && self.has_stored_term(leadership.epoch);
        has_term && self.sync.lost_until.is_none() && replid == leadership.master.replid
    }

    /// Handles a peer's acknowledgement of a marker of this node.
    pub(crate) fn handle_marker_ack(&mut self, frame: Frame) {
        let now = self.now();
        if !self.peers.accept(&frame, now) {
            return;
        }
        self.extend_leader_lease(frame.node);
        let Message::MarkerAck(ack) = frame.message else { return };
        let heartbeat = self.peers.heartbeat(frame.node, now);
        if let Some(name) = heartbeat.map(|heartbeat| heartbeat.membership.name.clone()) {
            self.record_marker_ack(name, ack);
        }
    }

    /// Counts a member's acknowledgement, and lets the proxies release the replies that have enough
    /// copies now.
    fn record_marker_ack(&mut self, name: String, ack: MarkerAck) {
        if ack.to != self.settings.incarnation || !self.is_data_member(&name) {
            return;
        }
        if let Some(number) = self.marker_acks.add(name, &ack) {
            self.actions.push(Action::MarkerConfirmed(number));
        }
    }

    /// The number of other copies that must have a write before its reply is sent.
    pub(crate) fn required_copies(&self) -> u32 {
        let required_copies = self.sync.required_copies;
        let Some(leadership) = self.leadership().filter(|_| self.settings.sync_preferred) else {
            return required_copies;
        };
        if self.has_only_copy() {
            return 0;
        }
        // With `--sync-mode preferred`, lost copies are not waited for. A copy that may count again
        // in this epoch is waited for, even if its node last reported it as lost.
        let lost =
            self.other_data_members().filter(|name| self.sync.is_copy_lost(name, leadership.epoch));
        let others = self.data_member_count().saturating_sub(1 + lost.count());
        required_copies.min(u32::try_from(others).unwrap_or(u32::MAX))
    }

    // --- Which copies count ---

    /// Updates whether the rules of `--sync-replicas` apply, which copies count, and how many are
    /// needed.
    pub(crate) fn refresh_sync(&mut self) {
        let configured = self.settings.sync_replicas;
        let heard = || self.peers.heartbeats(self.now()).map(|(_, _, heartbeat)| heartbeat);
        if !self.has_member_list()
            || (configured == 0 && heard().all(|heartbeat| heartbeat.sync.tolerated_losses == 0))
        {
            self.sync.enabled = false;
            return;
        }
        // Once in force, the rules apply until no member has the setting. One node that starts
        // without it must not end the guarantee.
        let is_member = |heartbeat: &Heartbeat| self.membership.lists(&heartbeat.membership.name);
        let established = self.sync.tolerated_losses > 0
            || heard().any(|it| it.sync.tolerated_losses > 0 && is_member(it));
        let all = configured > 0 && heard().all(|heartbeat| heartbeat.sync.replicas > 0);
        self.sync.enabled = all || established;
        if configured > 0 {
            self.record_lost_copies();
            self.recover_copy_state();
            self.local.track_stream(self.role.last_leadership.map(|last| last.master));
            self.refresh_last_write();
            self.refresh_may_confirm();
            self.refresh_copy_counted();
            self.refresh_required_copies();
        }
    }

    /// Remembers which members report a lost copy. The report stays valid while a member is silent:
    /// its copy can only count again in a later epoch, which the member has to learn of first.
    fn record_lost_copies(&mut self) {
        let heard = self.heard_data_members();
        let heard = heard.iter().map(|(_, heartbeat)| {
            let lost = heartbeat.sync.lost_until.filter(|_| heartbeat.epoch <= self.epochs.highest);
            (heartbeat.membership.name.clone(), lost, heartbeat.stopping)
        });
        for (name, lost, stopping) in heard.collect::<Vec<_>>() {
            self.sync.record_member(name, lost, stopping);
        }
        if !self.sync.enabled || !self.is_own_epoch(self.epochs.joined) {
            self.sync.clear_stopped();
        }
    }

    /// Decides once for each Redis process whether its copy counts, that is, still has every write
    /// that this node acknowledged. After a restart of the sidecar, only the metadata stored in
    /// Redis for this very copy can show that.
    fn recover_copy_state(&mut self) {
        let Some(info) = self.local.info() else { return };
        let run_id = info.run_id;
        let stored = self.metadata.local.is_some_and(|(run, _)| run == run_id);
        if !stored || self.sync.has_recovered(run_id) {
            return;
        }
        let metadata = self.local_metadata();
        let sync = metadata.and_then(|metadata| metadata.sync);
        let complete = copy_state(&info) == CopyState::Complete;
        let replids = [info.replid, info.replid2];
        let copy = metadata
            .and_then(|metadata| metadata.copy)
            .filter(|copy| replids.contains(&copy.replid));
        let counts = complete && copy.is_some() && sync.is_some_and(|sync| !sync.lost);
        self.sync.recover(run_id, counts, sync, self.settings.sync_replicas);
        if counts && sync.is_some_and(|sync| sync.only_copy) {
            let others: Vec<_> = self.other_data_members().map(String::from).collect();
            others.into_iter().for_each(|name| self.sync.record_member(name, Some(Epoch(0)), true));
        }
        if complete {
            let term = copy.map_or(Term::default(), |copy| copy.term);
            self.local.raise_term(Some(term));
            self.local.elected_stream = copy.map(|copy| copy.replid);
        }
    }

    /// Adopts the newest write that the local Redis has stored or a peer reports.
    fn refresh_last_write(&mut self) {
        let stored = self.local_metadata().and_then(|it| it.sync).map(|sync| sync.last_write);
        let recorded = self.volume.stored_record().map(|record| record.last_write);
        let heard = self.peers.heartbeats(self.now()).map(|(_, _, it)| it.last_write);
        let known =
            heard.chain(stored).chain(recorded).filter(|write| write.epoch <= self.epochs.highest);
        let newest = known.chain([self.sync.last_write]).max_by_key(|write| write.epoch);
        self.sync.last_write = newest.unwrap_or_default();
    }

    // --- Changing the members ---

    /// Updates whether this member may confirm writes. While `--members` is being changed, nodes
    /// with another list could elect a leader without asking for this copy. That is ruled out if
    /// this node hears a quorum that lists it: one of those nodes takes part in every election, and
    /// an election satisfies the lists of all its nodes.
    fn refresh_may_confirm(&mut self) {
        let heard = self.peers.heartbeats(self.now()).map(|(node, _, _)| node);
        let is_listed = self.is_listed_by_all(&self.membership.name) && self.is_quorum(heard);
        self.sync.may_confirm =
            self.is_voting_data_member() && (is_listed || ablated!(self, sync_own_list_only));
    }

    /// The member lists that may be in force: this node's, and those of the members that it hears.
    fn member_lists(&self) -> impl Iterator<Item = &Membership> {
        let heard = self.peers.heartbeats(self.now()).filter(|(node, _, heartbeat)| {
            heartbeat.membership.members != self.membership.members
                && self.counts_by_name(*node, heartbeat)
                && !ablated!(self, sync_own_list_only)
        });
        heard.map(|(_, _, heartbeat)| &*heartbeat.membership).chain([&*self.membership])
    }

    pub(crate) fn is_listed_by_all(&self, name: &str) -> bool {
        self.member_lists().all(|list| list.lists_with_redis(name))
    }

    /// Whether writes could not be confirmed with the local Redis as master: a member does not list
    /// this node, or Redis does not store the metadata.
    pub(crate) fn cannot_confirm_writes(&self) -> bool {
        let refuses_metadata = self.metadata.unconfirmed_since.is_some_and(|since| {
            let since = since.max(self.local.responsive_since);
            self.local.responsive && self.now().since(since) >= METADATA_STORE_TIMEOUT
        });
        self.sync.enabled && (refuses_metadata || !self.is_listed_by_all(&self.membership.name))
    }

    // --- Lost copies ---

    /// Whether the metadata stored in this Redis process has been used to decide whether its copy
    /// counts for `--sync-replicas`. Until then that metadata must not be overwritten.
    pub(crate) fn is_copy_recovered(&self, run_id: RunId) -> bool {
        self.settings.sync_replicas == 0 || self.sync.has_recovered(run_id)
    }

    /// Updates whether the local copy counts. An empty copy is lost. A lost copy counts again when
    /// it is in sync in an epoch that began after the leader knew of the loss.
    fn refresh_copy_counted(&mut self) {
        let copy = self.local.copy();
        // Redis 6.2 looks empty while it receives a full sync. Like a copy that is loading, it takes
        // part in nothing meanwhile, and has all of its master's writes afterwards.
        let is_receiving = |it: &DataCopy| it.info.syncing && !it.info.is_loading_from_sidecar();
        if copy.is_some_and(|copy| copy.state == CopyState::Empty && !is_receiving(&copy)) {
            self.sync.mark_copy_lost();
        }
        let retiring = self.is_retiring_copy();
        // A stopping follower gives up its copy, but reports it as lost only after Redis has stored
        // that. A restarted sidecar would otherwise let the copy count, although writes no longer
        // waited for it.
        let sync = self.local_metadata().and_then(|metadata| metadata.sync);
        if retiring && sync.is_some_and(|sync| sync.lost) {
            self.sync.mark_copy_lost();
        }
        let (Some(leadership), Some(counts_from)) = (self.leadership(), self.sync.lost_until)
        else {
            return;
        };
        if counts_from == Epoch(0) {
            // Choose the epoch in which the copy counts again. It must begin after the leader knows
            // of the loss, so wait until the leader hears this run of the sidecar.
            if leadership.leader != self.settings.me
                && !self.peers.is_reachable(leadership.leader, self.now())
            {
                return;
            }
            self.sync.set_lost_until(self.epochs.highest.max(leadership.epoch).next());
            if !ablated!(self, sync_counts_at_once) {
                return;
            }
        }
        let Some(copy) = copy.filter(|copy| copy.is_complete()) else { return };
        let info = copy.info;
        let is_master = info.run_id == leadership.master.run_id && info.role == RedisRole::Master;
        let too_early = leadership.epoch < counts_from && !ablated!(self, sync_counts_at_once);
        let has_term = is_master || copy.has_term_epoch(leadership.epoch);
        if !too_early && has_term && self.epochs.highest == leadership.epoch && !retiring {
            self.sync.lost_until = None;
        }
    }

    /// Called when this node starts to follow `leader`. If the leader is new, a lost local copy
    /// counts again only in a later epoch than `epoch`. The exception is an epoch in which this
    /// node voted, because that election knew of the loss.
    pub(crate) fn reset_lost_until_for_leader(&mut self, leader: NodeId, epoch: Epoch) {
        let same = self.leadership().is_some_and(|leadership| leadership.leader == leader);
        if self.sync.lost_until != Some(epoch) && !same {
            self.sync.set_lost_until(Epoch(0));
        }
    }

    /// Whether this stopping follower gives up its copy, so that writes do not wait for it after it
    /// has gone (`--sync-mode preferred`).
    fn is_retiring_copy(&self) -> bool {
        // Without a leader, the local copy may be the only one with all acknowledged writes.
        let is_follower =
            self.leadership().is_some_and(|leadership| leadership.leader != self.settings.me);
        let is_leaving = self.shutdown.requested && self.quorum_needed_reason().is_none();
        self.sync.enabled && is_leaving && self.settings.sync_preferred && is_follower
    }

    /// Whether this stopping node still has to send a heartbeat that reports its copy as lost.
    pub(crate) fn must_announce_retired_copy(&self) -> bool {
        let announced = self
            .heartbeats
            .last_sent
            .as_ref()
            .is_some_and(|announced| announced.sync.lost_until.is_some());
        self.is_retiring_copy() && self.local.responsive && !announced
    }

    /// Whether this node has the only copy that counts, because all other data members have
    /// stopped. No epoch can begin without this copy, so it remains the only one until another
    /// member has restarted and is heard again.
    fn has_only_copy(&self) -> bool {
        self.sync.lost_until.is_none()
            && self.other_data_members().all(|name| self.sync.has_stopped(name))
    }

    /// A follower whose lost copy is in sync, and would count again in a new epoch.
    pub(crate) fn find_readmittable(&self) -> Option<NodeId> {
        let leadership = self.leadership().filter(|_| self.sync.enabled)?;
        let readmittable = self.heard_named_nodes().find(|(_, heartbeat)| {
            let is_following =
                heartbeat.following.is_some_and(|it| it.leadership.epoch == leadership.epoch);
            let lost =
                heartbeat.sync.lost_until.is_some_and(|counts_from| counts_from > leadership.epoch);
            let in_sync = heartbeat.copy.is_some_and(|copy| copy.in_sync);
            is_following && lost && in_sync && !heartbeat.stopping
        });
        readmittable.map(|(node, _)| node)
    }

    /// A member that has stopped loading a restore or an import a while ago, or has vanished during
    /// it. It may have a restored copy that this leader has not taken. Only writes of a later epoch
    /// supersede that copy (rule 2.11).
    pub(crate) fn find_abandoned_load(&mut self) -> Option<NodeId> {
        let now = self.now();
        let loading = self.peers.reachable(now).filter(|(_, _, heartbeat)| {
            heartbeat.copy.is_some_and(|copy| copy.info.is_loading_from_sidecar())
        });
        let members = &mut self.role.leader_mut()?.loading_members;
        members.extend(loading.map(|(node, _, _)| (node, now)));
        let ended = members.iter().find(|(_, at)| now.since(**at) >= LOAD_HANDOVER_TIMEOUT);
        ended.map(|(node, _)| *node)
    }

    // --- Changing K ---

    /// Updates how many copies a write and an epoch need. While the members have different values
    /// of `--sync-replicas`, replies wait for the largest and elections rely on the smallest. The
    /// leader decides, and the followers adopt its values.
    fn refresh_required_copies(&mut self) {
        let configured = self.settings.sync_replicas;
        self.sync.set_replicas(self.sync.required_copies, self.sync.tolerated_losses, configured);
        let Some(leadership) =
            self.leadership().filter(|leadership| leadership.epoch >= self.epochs.highest)
        else {
            return;
        };
        self.sync.set_by_leader = true;
        if leadership.leader != self.settings.me {
            if let Some(leader) = self.peers.heartbeat(leadership.leader, self.now()) {
                self.sync.set_replicas(
                    leader.sync.required_copies,
                    leader.sync.tolerated_losses,
                    configured,
                );
            }
            return;
        }
        let heard: Vec<SyncState> =
            self.heard_data_members().iter().map(|(_, heartbeat)| heartbeat.sync).collect();
        let reported = || heard.iter();
        let most = reported().map(|sync| sync.replicas).max().unwrap_or(0).max(configured);
        let least =
            reported().map(|sync| sync.replicas).min().unwrap_or(configured).min(configured);
        let own_count = usize::from(self.is_voting_data_member());
        if heard.len() + own_count < self.data_member_count() {
            // A silent member may still rely on the earlier `--sync-replicas`, so the number of
            // required copies may only grow.
            let before = reported().map(|sync| sync.required_copies).max().unwrap_or(0);
            self.sync.required_copies = self.sync.required_copies.max(most).max(before);
            self.sync.raise = None;
            return;
        }
        if reported().all(|sync| sync.tolerated_losses <= most) {
            self.sync.required_copies = most;
        }
        let at_once = least <= self.sync.tolerated_losses || ablated!(self, sync_raises_at_once);
        if at_once || self.is_raise_complete(least, leadership.epoch) {
            self.sync.set_tolerated_losses(least);
        }
    }

    /// Whether `replicas` other copies have every write that was acknowledged under a smaller
    /// `--sync-replicas`. Only then may elections rely on the larger value.
    fn is_raise_complete(&mut self, replicas: u32, epoch: Epoch) -> bool {
        let (now, read_at) = (self.now(), self.master_read_at());
        let Some(master) = self.master_copy().map(|copy| copy.info) else { return false };
        let master = (master.replid, master.offset);
        let position = self.sync.track_raise((replicas, epoch), master, read_at, now);
        let Some((replid, offset)) = position else { return false };
        let heard = self.heard_data_members();
        let holders = heard.iter().filter(|(_, heartbeat)| {
            let has_position = heartbeat.copy.is_some_and(|copy| {
                let info = copy.info;
                info.replid == replid && info.offset >= offset && copy.has_term_epoch(epoch)
            });
            has_position && heartbeat.sync.lost_until.is_none()
        });
        holders.count() >= replicas as usize
    }

    // --- Which epochs may begin ---

    /// The next epoch in which `leader` may lead. With `--sync-replicas`, the epochs are dealt out
    /// to the members in turn, so that no two members begin the same one.
    pub(crate) fn next_epoch(&self, leader: NodeId) -> Epoch {
        let next = self.epochs.highest.next();
        let members = &self.membership.members;
        let name = match leader == self.settings.me {
            true => Some(&self.membership.name),
            false => {
                self.peers.heartbeat(leader, self.now()).map(|heartbeat| &heartbeat.membership.name)
            }
        };
        let index = members.iter().position(|member| Some(&member.name) == name);
        let Some(index) = index.filter(|_| self.sync.enabled) else { return next };
        let (index, total) = (index as u64, members.len() as u64);
        Epoch(next.0 + (index + total - next.0 % total) % total)
    }

    /// Whether this epoch is one of those that [`Election::next_epoch`] reserves for this node.
    fn is_own_epoch(&self, epoch: Epoch) -> bool {
        let own = &self.membership;
        let index = own.members.iter().position(|member| member.name == own.name);
        index.is_some_and(|index| epoch.0 % own.members.len() as u64 == index as u64)
    }

    /// The epoch in which `leader`, which is this node or its successor, may lead without an
    /// election. With `--sync-replicas`, the first call announces the epoch, and `None` is returned
    /// until enough members have stored it.
    pub(crate) fn try_begin_epoch(&mut self, leader: NodeId) -> Option<Epoch> {
        if !self.sync.enabled || ablated!(self, sync_any_epoch) {
            return Some(self.next_epoch(leader));
        }
        if self.copy_shortage_reason(&self.epoch_participants(Epoch(0), leader)).is_some() {
            self.epochs.prepared = None;
            return None;
        }
        let epoch = match self.epochs.prepared_for(leader) {
            Some(epoch) => epoch,
            None => {
                let epoch = self.next_epoch(leader).min(Epoch::MAX);
                self.epochs.prepare_for(epoch, leader);
                epoch
            }
        };
        self.copy_shortage_reason(&self.epoch_participants(epoch, leader))
            .is_none()
            .then_some(epoch)
    }

    /// The members that take part in beginning `epoch`: this leader, and its followers that have
    /// stored the epoch and know no later one. A follower with a better copy than the master is
    /// left out, unless it is `next_leader`, which may have restored data.
    fn epoch_participants(&self, epoch: Epoch, next_leader: NodeId) -> Vec<Participant<'_>> {
        let master = self.master_copy();
        let ranking = self.ranking();
        let others = self.heard_named_nodes().filter(|(node, heartbeat)| {
            let is_following =
                heartbeat.following.is_some_and(|it| it.leadership.leader == self.settings.me);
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
            is_following && knows_epoch && acceptable && self.peers.is_reachable(*node, self.now())
        });
        let others = others.filter_map(|(_, heartbeat)| to_participant(heartbeat, heartbeat.copy));
        others.chain(self.own_participant(epoch)).collect()
    }

    /// This node as a participant in beginning `epoch`; `None` if it abstains, or unless its
    /// Redis answers and has stored the epoch.
    fn own_participant(&self, epoch: Epoch) -> Option<Participant<'_>> {
        let copy = self.local.responsive_copy()?;
        let participates = !self.abstains() && self.has_stored_epoch(epoch);
        let copy_counts = self.sync.lost_until.is_none() && copy.is_complete();
        let (name, tolerated_losses) = (&self.membership.name, self.sync.tolerated_losses);
        participates.then_some(Participant { name, copy_counts, tolerated_losses })
    }

    /// Why an acknowledged write might be missing from all copies of these members; `None` if at
    /// least one of them must have every such write.
    fn copy_shortage_reason(&self, participants: &[Participant]) -> Option<String> {
        self.member_lists().find_map(|list| {
            let total = list.members.iter().filter(|member| !member.witness).count();
            let listed = || participants.iter().filter(|it| list.lists_with_redis(it.name));
            let counting = listed().filter(|member| member.copy_counts).count();
            let tolerated_losses = listed().map(|member| member.tolerated_losses).min();
            let needed = total.saturating_sub(tolerated_losses.unwrap_or(0) as usize);
            let mut members = list.members.iter().filter(|member| !member.witness);
            let all_take_part = members.all(|member| {
                listed().any(|it| it.name == member.name) || self.starts_without(&member.name)
            });
            let enough = all_take_part || counting >= needed.max(1);
            (!enough).then(|| {
                format!(
                    "the copies of {counting} members are in reach, \
                     --sync-replicas needs {needed} of {total}"
                )
            })
        })
    }

    /// Why too few copies are reachable for a vote request to succeed; `None` if there are enough.
    pub(crate) fn copies_unreachable_reason(&self) -> Option<String> {
        if !self.sync.enabled || ablated!(self, sync_any_epoch) {
            return None;
        }
        if !self.is_data_member(&self.membership.name) && !self.settings.witness {
            return Some(String::from("only --members lead with --sync-replicas"));
        }
        let others =
            self.heard_named_nodes().filter(|(node, _)| self.peers.is_reachable(*node, self.now()));
        let others = others.filter_map(|(_, heartbeat)| to_participant(heartbeat, heartbeat.copy));
        self.copy_shortage_reason(&others.chain(self.own_participant(Epoch(0))).collect::<Vec<_>>())
    }

    /// Whether this leader's followers alone could begin an epoch, so that one of them has every
    /// confirmed write, and has the data of the last import or restore.
    pub(crate) fn others_have_confirmed_writes(&self) -> bool {
        let mut others = self.epoch_participants(Epoch(0), self.settings.me);
        others.retain(|member| member.name != self.membership.name);
        // Imported data that no follower has yet may exist nowhere else. A file does, and its restore
        // has not been reported as done (rule 2.11).
        let restores = |term: Option<Term>| term.unwrap_or_default().restores;
        let has_restored_data = |copy: DataCopy| {
            copy.is_complete() && restores(copy.term) >= restores(self.master_term())
        };
        let is_copied =
            self.is_restoring_file() || self.peers.copies(self.now()).any(has_restored_data);
        is_copied && (!self.sync.enabled || self.copy_shortage_reason(&others).is_none())
    }

    /// Why the votes so far come from too few copies; `None` if they are enough. Only voters for
    /// which `counts` is true are considered.
    pub(crate) fn vote_shortage_reason(&self, counts: impl Fn(NodeId) -> bool) -> Option<String> {
        let candidacy = self.role.candidacy()?;
        if candidacy.request.surviving_master.is_none()
            && let Err(reason) =
                self.require_disks(|it| candidacy.vote_of(it).is_some() && counts(it))
        {
            return Some(reason.text);
        }
        if !self.sync.enabled || ablated!(self, sync_any_epoch) {
            return None;
        }
        let voters = self.heard_named_nodes().filter_map(|(node, heartbeat)| {
            // An older heartbeat may not report the voter's last write yet.
            let is_current = heartbeat.epoch >= candidacy.request.epoch;
            let copy = candidacy.vote_of(node).filter(|_| is_current && counts(node))?;
            to_participant(heartbeat, copy)
        });
        let own = self.own_participant(candidacy.request.epoch);
        self.copy_shortage_reason(&voters.chain(own).collect::<Vec<_>>())
    }

    // --- What is stored in Redis and reported ---

    /// The part of the stored metadata that `--sync-replicas` needs.
    pub(crate) fn sync_state_to_store(&self) -> Option<StoredSyncState> {
        let lost = self.sync.lost_until.is_some()
            || self.is_retiring_copy()
            || self.is_restore_unadopted();
        let (tolerated_losses, required_copies) =
            (self.sync.tolerated_losses, self.sync.required_copies);
        let only_copy = !lost && self.has_only_copy();
        (self.settings.sync_replicas > 0).then_some(StoredSyncState {
            lost,
            only_copy,
            tolerated_losses,
            required_copies,
            last_write: self.sync.last_write,
        })
    }

    /// Whether the local Redis has stored that a write of this epoch may be confirmed in the stream
    /// `replid`. A restarted sidecar would otherwise rank a copy without that write higher.
    fn has_stored_write(&self, epoch: Epoch, replid: ReplId) -> bool {
        let stored = self.local_metadata().and_then(|metadata| metadata.sync.zip(metadata.copy));
        stored.is_some_and(|(sync, copy)| sync.last_write.epoch >= epoch && copy.replid == replid)
            || ablated!(self, sync_forgets)
    }

    /// Whether the local Redis has stored that its copy counts and has the term of this epoch, so
    /// that a restarted sidecar would know it.
    fn has_stored_term(&self, epoch: Epoch) -> bool {
        let metadata =
            self.local_metadata().filter(|metadata| metadata.sync.is_some_and(|sync| !sync.lost));
        let term = metadata.and_then(|metadata| metadata.copy).map(|copy| copy.term);
        term.is_some_and(|term| term.epoch == epoch) || ablated!(self, sync_forgets)
    }

    /// Whether the local Redis has stored this epoch, or need not. A Redis that does not answer is
    /// not waited for, because its copy does not count anyway.
    pub(crate) fn has_stored_epoch(&self, epoch: Epoch) -> bool {
        let stores =
            self.settings.sync_replicas > 0 && !self.settings.witness && self.local.responsive;
        !stores || ablated!(self, sync_forgets) || self.sync_state().stored_epoch >= epoch
    }

    /// The part of this node's heartbeat for `--sync-replicas`.
    pub(crate) fn sync_state(&self) -> SyncState {
        if self.settings.sync_replicas == 0 {
            return SyncState::default();
        }
        // Report the `tolerated_losses` that is stored in Redis while it is larger than the current
        // one, because a restarted sidecar would use the stored value.
        let stored = self
            .local_metadata()
            .and_then(|stored| stored.sync)
            .map_or(0, |stored| stored.tolerated_losses);
        SyncState {
            replicas: self.settings.sync_replicas,
            tolerated_losses: self.sync.tolerated_losses.max(stored),
            required_copies: self.sync.required_copies,
            lost_until: self.sync.lost_until,
            stored_epoch: self.local_metadata().map_or(Epoch(0), |stored| stored.epoch),
        }
    }

    /// The numbers for the status and the metrics; `None` without `--sync-replicas`.
    pub(crate) fn sync_status(&self) -> Option<SyncStatus> {
        let replicas = self.settings.sync_replicas;
        if replicas == 0 {
            return None;
        }
        // No write is confirmed without the master's own node, so no copy counts under an acting
        // leader. A replica that has skipped a write reports its link as down.
        let leadership = self.leadership().filter(|it| it.leader == self.node_of_master(it));
        let heard = self.heard_data_members();
        let confirming = heard.iter().filter(|(_, heartbeat)| {
            let has_term = |leadership: Leadership| {
                let copy =
                    heartbeat.copy.filter(|copy| copy.info.run_id != leadership.master.run_id);
                copy.is_some_and(|copy| copy.has_term_epoch(leadership.epoch) && copy.info.link_up)
                    && heartbeat.redis_responsive
                    && heartbeat.epoch <= leadership.epoch
            };
            heartbeat.sync.lost_until.is_none()
                && leadership.is_some_and(has_term)
                && self.is_listed_by_all(&heartbeat.membership.name)
        });
        let own = leadership.is_some_and(|leadership| {
            self.local.run_id() != Some(leadership.master.run_id)
                && self.sync.may_confirm
                && self.local.responsive_copy().is_some_and(|copy| copy.info.link_up)
                && self.may_ack_as_replica(&leadership, leadership.master.replid)
        });
        Some(SyncStatus {
            replicas,
            required_copies: self.required_copies(),
            confirming: confirming.count() as u32 + u32::from(own),
            in_force: self.sync.enabled && self.sync.tolerated_losses > 0,
        })
    }

    // --- The members that have a Redis ---

    fn is_data_member(&self, name: &str) -> bool {
        self.membership.lists_with_redis(name)
    }

    fn node_of_master(&self, leadership: &Leadership) -> NodeId {
        match leadership.master.addr == self.settings.redis {
            true => self.settings.me,
            false => self.node_of_redis(leadership.master.addr),
        }
    }

    /// Whether this node is a data member and does not abstain.
    fn is_voting_data_member(&self) -> bool {
        self.is_data_member(&self.membership.name) && !self.abstains()
    }

    /// The number of members that have a Redis.
    fn data_member_count(&self) -> usize {
        self.membership.members.iter().filter(|member| !member.witness).count()
    }

    /// The names of the other members that have a Redis.
    fn other_data_members(&self) -> impl Iterator<Item = &str> {
        let own = &self.membership;
        let others =
            own.members.iter().filter(move |member| !member.witness && member.name != own.name);
        others.map(|member| member.name.as_str())
    }

    /// The heard nodes that may be members, by this node's list or by another one.
    fn heard_named_nodes(&self) -> impl Iterator<Item = (NodeId, &Heartbeat)> {
        let heard = self.peers.heartbeats(self.now()).map(|(node, _, it)| (node, it));
        heard.filter(|(node, heartbeat)| self.is_valid_by_name(*node, heartbeat))
    }

    /// The heard members that have a Redis and count for the quorum, with their heartbeats. A
    /// stopping member is included, because it still has its copy.
    fn heard_data_members(&self) -> Vec<(NodeId, &Heartbeat)> {
        let heard = self.peers.heartbeats(self.now()).filter(|(node, _, heartbeat)| {
            self.is_data_member(&heartbeat.membership.name) && self.counts_by_name(*node, heartbeat)
        });
        heard.map(|(node, _, heartbeat)| (node, heartbeat)).collect()
    }
}

impl SyncTracker {
    /// The local copy counts as lost until its stored metadata proves otherwise.
    pub(crate) fn new() -> SyncTracker {
        SyncTracker {
            enabled: false,
            recovered_run: None,
            lost_until: Some(Epoch(0)),
            tolerated_losses: 0,
            required_copies: 0,
            set_by_leader: false,
            raise: None,
            last_write: Term::default(),
            may_confirm: false,
            lost_copies: BTreeMap::new(),
        }
    }

    /// Marks the local copy as lost. If it is already lost, the epoch in which it counts again is
    /// not changed.
    pub(crate) fn mark_copy_lost(&mut self) {
        self.lost_until.get_or_insert(Epoch(0));
    }

    /// Sets the epoch in which the local copy counts again, if it is lost. 0 means that the epoch
    /// is not known yet.
    pub(crate) fn set_lost_until(&mut self, epoch: Epoch) {
        if let Some(lost) = &mut self.lost_until {
            *lost = epoch;
        }
    }

    /// Marks the copy as lost because Redis is gone. If the same process answers again, its stored
    /// metadata decides anew.
    pub(crate) fn forget_copy(&mut self) {
        (self.recovered_run, self.lost_until) = (None, Some(Epoch(0)));
    }

    /// Whether it was already decided from the stored metadata if the copy of this Redis process
    /// counts.
    fn has_recovered(&self, run_id: RunId) -> bool {
        self.recovered_run == Some(run_id)
    }

    /// Sets whether the copy of this Redis process `counts`. The numbers of required copies and
    /// tolerated losses come from `stored`, unless a leader has set them. `configured` is
    /// `--sync-replicas`.
    fn recover(
        &mut self,
        run_id: RunId,
        counts: bool,
        stored: Option<StoredSyncState>,
        configured: u32,
    ) {
        self.recovered_run = Some(run_id);
        self.lost_until = (!counts).then_some(Epoch(0));
        if let Some(stored) = stored.filter(|_| !self.set_by_leader) {
            self.set_replicas(stored.required_copies, stored.tolerated_losses, configured);
        }
    }

    /// Sets the required copies and the tolerated losses, bounded by `configured`
    /// (`--sync-replicas`): a write waits for at least that many copies, and an election tolerates
    /// at most that many losses.
    fn set_replicas(&mut self, required_copies: u32, tolerated_losses: u32, configured: u32) {
        (self.required_copies, self.tolerated_losses) =
            (required_copies.max(configured), tolerated_losses.min(configured));
    }

    /// Sets how many lost copies an election tolerates, which completes a pending raise of
    /// `--sync-replicas`.
    fn set_tolerated_losses(&mut self, replicas: u32) {
        (self.tolerated_losses, self.raise) = (replicas, None);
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
    fn record_member(&mut self, name: String, lost: Option<Epoch>, stopped: bool) {
        match lost {
            Some(counts_from) => self.lost_copies.insert(name, LostCopy { counts_from, stopped }),
            None => self.lost_copies.remove(&name),
        };
    }

    /// Whether the copy of this member does not count in this epoch.
    fn is_copy_lost(&self, name: &str, epoch: Epoch) -> bool {
        self.lost_copies.get(name).is_some_and(|lost_copy| lost_copy.counts_from > epoch)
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
}

impl MarkerAcks {
    /// Records a member's acknowledgement. Returns the newest marker that the master and enough
    /// other copies have, if that number has grown.
    fn add(&mut self, name: String, ack: &MarkerAck) -> Option<u64> {
        let MarkerAck { epoch, number, required_copies, .. } = *ack;
        let previous = self.members.get(&name).filter(|previous| previous.epoch >= epoch);
        if previous.is_none_or(|previous| previous.epoch == epoch && previous.number < number) {
            self.members.insert(name, MemberAck { epoch, number, required_copies });
        }
        let all = self.members.values().filter(|it| it.epoch == epoch);
        let (masters, others): (Vec<&MemberAck>, Vec<&MemberAck>) =
            all.partition(|it| it.required_copies.is_some());
        let master = masters.first()?;
        let mut others: Vec<u64> = others.into_iter().map(|it| it.number).collect();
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
    fn set_awaited_master(&mut self, master: Option<(Epoch, RunId)>) -> bool {
        self.awaited_master.replace(master) != Some(master)
    }
}

/// A peer as a participant in beginning an epoch. `None` if its Redis does not answer, because its
/// copy is then neither available nor known to be lost.
fn to_participant(heartbeat: &Heartbeat, copy: Option<DataCopy>) -> Option<Participant<'_>> {
    let copy = copy.filter(|_| heartbeat.redis_responsive)?;
    let same_run = heartbeat.copy.is_some_and(|reported| reported.info.run_id == copy.info.run_id);
    let counts = heartbeat.sync.replicas > 0 && heartbeat.sync.lost_until.is_none() && same_run;
    let copy_counts = counts && copy.is_complete();
    let (name, tolerated_losses) = (&heartbeat.membership.name, heartbeat.sync.tolerated_losses);
    Some(Participant { name, copy_counts, tolerated_losses })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Incarnation;
    use crate::examples::MASTER;

    #[test]
    fn only_a_lost_copy_has_an_epoch_in_which_it_counts_again() {
        let mut sync = SyncTracker::new();
        sync.set_lost_until(Epoch(4));
        assert_eq!(sync.lost_until, Some(Epoch(4)));
        sync.mark_copy_lost();
        assert_eq!(
            sync.lost_until,
            Some(Epoch(4)),
            "the epoch of a copy that is already lost stays"
        );
        sync.lost_until = None;
        sync.set_lost_until(Epoch(5));
        assert_eq!(sync.lost_until, None, "a copy that counts is not affected");
        sync.mark_copy_lost();
        assert_eq!(sync.lost_until, Some(Epoch(0)));
    }

    #[test]
    fn a_member_counts_as_stopped_until_it_reports_after_a_restart() {
        let mut sync = SyncTracker::new();
        let name = || String::from("redis-1");
        sync.record_member(name(), Some(Epoch(5)), true);
        assert!(sync.is_copy_lost("redis-1", Epoch(4)) && !sync.is_copy_lost("redis-1", Epoch(5)));
        assert!(sync.has_stopped("redis-1") && !sync.has_stopped("redis-2"));
        sync.record_member(name(), Some(Epoch(7)), false);
        assert!(!sync.has_stopped("redis-1") && sync.is_copy_lost("redis-1", Epoch(5)));
        sync.record_member(name(), Some(Epoch(7)), true);
        sync.clear_stopped();
        assert!(!sync.has_stopped("redis-1"));
    }

    #[test]
    fn a_raise_of_k_waits_for_a_position_read_after_it_began() {
        let mut sync = SyncTracker::new();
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
            MarkerAck { to: Incarnation(1), epoch, number, required_copies }
        };
        let mut acks = MarkerAcks::default();
        assert_eq!(acks.add("b".into(), &ack(1, 7, None)), None);
        assert_eq!(acks.add("a".into(), &ack(1, 9, Some(1))), Some(7));
        assert_eq!(acks.add("c".into(), &ack(1, 8, None)), Some(8));
        assert_eq!(acks.add("c".into(), &ack(1, 8, None)), None, "a marker is confirmed once");
        assert_eq!(
            acks.add("c".into(), &ack(2, 9, None)),
            None,
            "acknowledgements of different epochs do not add up"
        );
        assert_eq!(
            acks.add("a".into(), &ack(2, 10, Some(0))),
            Some(10),
            "the master alone is enough with K = 0"
        );
    }

    #[test]
    fn the_awaited_master_is_published_once() {
        let mut acks = MarkerAcks::default();
        assert!(acks.set_awaited_master(None) && !acks.set_awaited_master(None));
        assert!(acks.set_awaited_master(Some((Epoch(1), RunId::NONE))));
    }
}
