//! ELECTION 8.3: `--sync-replicas`. What a node knows and reports of its own copy,
//! and what it stores in its Redis.
//!
//! `epochs` decides which epochs may begin, `markers` which writes are confirmed.

use alloc::string::String;
use alloc::vec::Vec;

use crate::Election;
use crate::facts::copies::copy_state;
use crate::frame::Heartbeat;
use crate::outputs::kept::{StoredMetadata, StoredSyncState};
use crate::types::{CopyState, Epoch, NodeId, RedisRole, RunId, Term};

/// What a node reports for `--sync-replicas`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SyncState {
    /// The setting. 0: not set, or the node speaks a protocol older than 1.6.
    pub replicas: u32,
    /// The number of data members whose copies a new epoch does not need.
    pub tolerated_losses: u32,
    /// The number of other copies that have every recently acknowledged write.
    pub required_copies: u32,
    /// Its copy is lost, or the node is stopping. The copy counts again when it is in sync in this epoch
    /// or a later one. 0 before the node has a leader.
    pub lost_until: Option<Epoch>,
    /// The newest epoch that its Redis has stored.
    pub stored_epoch: Epoch,
}

impl Election {
    /// Updates whether the rules apply, and what is known of the local copy.
    pub(super) fn refresh_sync(&mut self) {
        let configured = self.settings.sync_replicas;
        let heard = || self.peers.heartbeats(self.now()).map(|(_, _, heartbeat)| heartbeat);
        if !self.has_member_list()
            || (configured == 0 && heard().all(|heartbeat| heartbeat.sync.tolerated_losses == 0))
        {
            return self.sync.set_enabled(false);
        }
        // Once in force, the rules apply until no member has the setting. One reachable node without it
        // does not end them.
        let is_member =
            |heartbeat: &Heartbeat| self.members.own().lists(&heartbeat.membership.name);
        let established = self.sync.tolerated_losses() > 0
            || heard().any(|it| it.sync.tolerated_losses > 0 && is_member(it));
        let all = configured > 0 && heard().all(|heartbeat| heartbeat.sync.replicas > 0);
        self.sync.set_enabled(all || established);
        if configured > 0 {
            self.record_lost_copies();
            self.recover_copy_state();
            self.refresh_copy_counted();
            self.refresh_required_copies();
        }
    }

    /// For a silent member its latest report is valid: its copy counts again only in an epoch that it knows.
    fn record_lost_copies(&mut self) {
        let heard = self.heard_data_members();
        let heard = heard.iter().map(|(_, heartbeat)| {
            let lost =
                heartbeat.sync.lost_until.filter(|_| heartbeat.epoch <= self.epochs.highest());
            (heartbeat.membership.name.clone(), lost, heartbeat.stopping)
        });
        for (name, lost, stopping) in heard.collect::<Vec<_>>() {
            self.sync.record_member(name, lost, stopping);
        }
        if !self.sync.is_enabled() || !self.is_own_epoch(self.epochs.joined()) {
            self.sync.clear_stopped();
        }
    }

    /// The names of the other members that have a Redis.
    fn other_data_members(&self) -> impl Iterator<Item = &str> {
        let own = self.members.own();
        let others =
            own.members.iter().filter(move |member| !member.witness && member.name != own.name);
        others.map(|member| member.name.as_str())
    }

    /// Whether this node has the only copy that counts, because all other nodes with a Redis have stopped. No epoch can
    /// begin without this copy, so that remains true until another run of one of them is heard.
    fn has_only_copy(&self) -> bool {
        self.sync.lost_until().is_none()
            && self.other_data_members().all(|name| self.sync.has_stopped(name))
    }

    /// The text that is known to be stored in the local Redis now.
    pub(super) fn local_metadata(&self) -> Option<StoredMetadata> {
        let (run_id, metadata) = self.metadata.local()?;
        metadata.filter(|_| self.local.run_id() == Some(run_id))
    }

    /// Whether a restarted sidecar would know that this copy takes part in this epoch, and counts.
    pub(super) fn has_stored_term(&self, epoch: Epoch) -> bool {
        let metadata =
            self.local_metadata().filter(|metadata| metadata.sync.is_some_and(|sync| !sync.lost));
        let term = metadata.and_then(|metadata| metadata.copy).map(|copy| copy.term);
        term.is_some_and(|term| term.epoch == epoch) || self.settings.ablation.sync_forgets
    }

    /// A sidecar that has started finds a copy. It counts if the text stored in Redis says so for this copy.
    fn recover_copy_state(&mut self) {
        let Some(info) = self.local.info() else { return };
        let run_id = info.run_id;
        let stored = self.metadata.local().is_some_and(|(run, _)| run == run_id);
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
        }
    }

    /// Whether this copy was judged already. Until then the stored text must not be replaced.
    pub(super) fn is_copy_recovered(&self, run_id: RunId) -> bool {
        self.settings.sync_replicas == 0 || self.sync.has_recovered(run_id)
    }

    /// The part of the stored text that `--sync-replicas` needs.
    pub(super) fn sync_state_to_store(&self) -> Option<StoredSyncState> {
        let lost = self.sync.lost_until().is_some()
            || self.is_retiring_copy()
            || self.is_restore_unadopted();
        let (tolerated_losses, required_copies) =
            (self.sync.tolerated_losses(), self.sync.required_copies());
        let only_copy = !lost && self.has_only_copy();
        (self.settings.sync_replicas > 0).then_some(StoredSyncState {
            lost,
            only_copy,
            tolerated_losses,
            required_copies,
        })
    }

    /// An empty copy is lost. A lost one counts again in an epoch that began after the leader knew.
    fn refresh_copy_counted(&mut self) {
        let copy = self.local.copy();
        if copy.is_some_and(|copy| copy.state == CopyState::Empty) {
            self.sync.mark_copy_lost();
        }
        let retiring = self.is_retiring_copy();
        // A restarted sidecar must know this before another node relies on it.
        let sync = self.local_metadata().and_then(|metadata| metadata.sync);
        if retiring && sync.is_some_and(|sync| sync.lost) {
            self.sync.mark_copy_lost();
        }
        let (Some(leadership), Some(counts_from)) = (self.leadership(), self.sync.lost_until())
        else {
            return;
        };
        if counts_from == Epoch(0) {
            // The leader has to know that this run exists before the epoch begins.
            if leadership.leader != self.settings.me
                && !self.peers.is_reachable(leadership.leader, self.now())
            {
                return;
            }
            self.sync.set_lost_until(self.epochs.highest().max(leadership.epoch).next());
            if !self.settings.ablation.sync_counts_at_once {
                return;
            }
        }
        let Some(copy) = copy.filter(|copy| copy.state == CopyState::Complete) else { return };
        let info = copy.info;
        let is_master = info.run_id == leadership.master.run_id && info.role == RedisRole::Master;
        let too_early =
            leadership.epoch < counts_from && !self.settings.ablation.sync_counts_at_once;
        let has_term = is_master || copy.has_term_epoch(leadership.epoch);
        if !too_early && has_term && self.epochs.highest() == leadership.epoch && !retiring {
            self.sync.mark_copy_counted();
        }
    }

    /// `--sync-mode preferred`: a stopping node reports that its copy no longer counts.
    fn is_retiring_copy(&self) -> bool {
        // Without a leader no node knows whether another copy has all data of this one.
        let is_follower =
            self.leadership().is_some_and(|leadership| leadership.leader != self.settings.me);
        self.sync.is_enabled()
            && self.shutdown.is_requested()
            && self.settings.sync_preferred
            && is_follower
    }

    /// Whether the others have not yet heard that the copy of this stopping node no longer counts.
    pub(super) fn must_announce_retired_copy(&self) -> bool {
        let announced = self
            .heartbeats
            .last_sent()
            .is_some_and(|announced| announced.sync.lost_until.is_some());
        self.is_retiring_copy() && self.local.is_responsive() && !announced
    }

    /// Under another leader, a lost copy counts in none of its present epochs, except the one that this
    /// node voted for.
    pub(super) fn reset_lost_until_for_leader(&mut self, leader: NodeId, epoch: Epoch) {
        let same = self.leadership().is_some_and(|leadership| leadership.leader == leader);
        if self.sync.lost_until() != Some(epoch) && !same {
            self.sync.set_lost_until(Epoch(0));
        }
    }

    /// The data members that are heard, with their states. A stopping one still has its copy.
    pub(super) fn heard_data_members(&self) -> Vec<(NodeId, &Heartbeat)> {
        let heard = self.peers.heartbeats(self.now()).filter(|(node, _, heartbeat)| {
            self.is_data_member(&heartbeat.membership.name) && self.counts_by_name(*node, heartbeat)
        });
        heard.map(|(node, _, heartbeat)| (node, heartbeat)).collect()
    }

    /// Whether this node is a data member, and the only one of its name.
    pub(super) fn is_voting_data_member(&self) -> bool {
        self.is_data_member(&self.members.own().name) && !self.abstains()
    }

    /// The number of members that have a Redis.
    pub(super) fn data_member_count(&self) -> usize {
        self.members.own().members.iter().filter(|member| !member.witness).count()
    }

    pub(super) fn is_data_member(&self, name: &str) -> bool {
        self.members.own().members.iter().any(|member| !member.witness && member.name == name)
    }

    /// While the members have different K, replies wait for the largest, and elections use the smallest.
    /// The leader decides, and the others use its values.
    fn refresh_required_copies(&mut self) {
        let configured = self.settings.sync_replicas;
        self.sync.set_replicas(
            self.sync.required_copies(),
            self.sync.tolerated_losses(),
            configured,
        );
        let Some(leadership) =
            self.leadership().filter(|leadership| leadership.epoch >= self.epochs.highest())
        else {
            return;
        };
        self.sync.mark_set_by_leader();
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
            // A member that is not heard may still use the earlier value.
            let before = reported().map(|sync| sync.required_copies).max().unwrap_or(0);
            self.sync.set_required_copies(self.sync.required_copies().max(most).max(before));
            return self.sync.cancel_raise();
        }
        if reported().all(|sync| sync.tolerated_losses <= most) {
            self.sync.set_required_copies(most);
        }
        let at_once =
            least <= self.sync.tolerated_losses() || self.settings.ablation.sync_raises_at_once;
        if at_once || self.is_raise_complete(least, leadership.epoch) {
            self.sync.set_tolerated_losses(least);
        }
    }

    /// Whether that many other copies have every write that was acknowledged when fewer were needed.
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

    /// The number of other copies that must have a write before its reply is sent.
    pub(super) fn required_copies(&self) -> u32 {
        let required_copies = self.sync.required_copies();
        let Some(leadership) = self.leadership().filter(|_| self.settings.sync_preferred) else {
            return required_copies;
        };
        if self.has_only_copy() {
            return 0;
        }
        // A copy that counts again in this epoch is waited for, whatever its node reported last.
        let lost =
            self.other_data_members().filter(|name| self.sync.is_copy_lost(name, leadership.epoch));
        let others = self.data_member_count().saturating_sub(1 + lost.count());
        required_copies.min(u32::try_from(others).unwrap_or(u32::MAX))
    }

    /// What this node reports.
    pub(super) fn sync_state(&self) -> SyncState {
        if self.settings.sync_replicas == 0 {
            return SyncState::default();
        }
        // After a restart the node uses the text stored in its Redis.
        let stored = self
            .local_metadata()
            .and_then(|stored| stored.sync)
            .map_or(0, |stored| stored.tolerated_losses);
        SyncState {
            replicas: self.settings.sync_replicas,
            tolerated_losses: self.sync.tolerated_losses().max(stored),
            required_copies: self.sync.required_copies(),
            lost_until: self.sync.lost_until(),
            stored_epoch: self.local_metadata().map_or(Epoch(0), |stored| stored.epoch),
        }
    }

    /// Whether the local Redis has stored this epoch. If it does not answer, it stores nothing, and its copy
    /// does not count.
    pub(super) fn has_stored_epoch(&self, epoch: Epoch) -> bool {
        let stores =
            self.settings.sync_replicas > 0 && !self.settings.witness && self.local.is_responsive();
        !stores || self.settings.ablation.sync_forgets || self.sync_state().stored_epoch >= epoch
    }
}
