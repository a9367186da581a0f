//! ELECTION 8.3: markers. A node sends one to the master after writes were answered. Another node that reads
//! it from its own Redis has all these writes, and confirms that, unless the marker may be of another master.

use alloc::string::String;

use crate::Election;
use crate::frame::{Frame, MarkerAck, Message};
use crate::io::Action;
use crate::types::{CopyState, Epoch, Incarnation, Leadership, NodeId, ReplId, RunId};

/// A message in the stream of a master. A copy from which it is read has all earlier writes of that master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The node whose proxy sent it.
    pub node: NodeId,
    /// Which run of it.
    pub incarnation: Incarnation,
    /// The leadership that it was sent under.
    pub epoch: Epoch,
    /// The Redis that it was sent to.
    pub run_id: RunId,
    /// Grows with every marker of this incarnation.
    pub number: u64,
}

/// The copies that a write has now, for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncStatus {
    /// `--sync-replicas`
    pub replicas: u32,
    /// The number of other copies that a write needs now.
    pub required_copies: u32,
    /// The number of other copies that confirm writes now.
    pub confirming: u32,
    /// No election can forget an acknowledged write.
    pub in_force: bool,
}

impl Election {
    /// The own Redis has passed a marker on; its stream was `replid` after that.
    pub(super) fn handle_marker(&mut self, marker: Marker, replid: ReplId) {
        let Some(leadership) = self.leadership().filter(|_| self.sync.is_enabled()) else { return };
        let always = self.settings.ablation.sync_confirms_always;
        let newest = leadership.epoch == marker.epoch && self.epochs.highest() == leadership.epoch;
        if leadership.master.run_id != marker.run_id
            || !(newest && self.is_voting_data_member() || always)
        {
            return;
        }
        let is_local_master = self.local.run_id() == Some(marker.run_id);
        if !is_local_master && newest {
            self.adopt_term_from_marker(marker.epoch, replid == leadership.master.replid);
        }
        let required_copies =
            if is_local_master { self.master_ack_requirement(&leadership) } else { None };
        if required_copies.is_none()
            && (is_local_master || !(self.may_ack_as_replica(&leadership, replid) || always))
        {
            return;
        }
        let Marker { incarnation, epoch, number, .. } = marker;
        let ack = MarkerAck { to: incarnation, epoch, number, required_copies };
        if marker.node == self.settings.me {
            let name = self.members.own().name.clone();
            self.record_marker_ack(name, ack);
        } else {
            self.send(marker.node, Message::MarkerAck(ack));
        }
    }

    /// The master's data of this epoch is here: the copy takes part in the epoch (2.4). A marker shows this
    /// sooner than the offsets in heartbeats.
    fn adopt_term_from_marker(&mut self, epoch: Epoch, same_stream: bool) {
        let complete = self.local.copy().is_some_and(|copy| copy.state == CopyState::Complete);
        // No replica takes part before its master does.
        let master =
            self.leadership().and_then(|leadership| self.term_of(leadership.master.run_id));
        let has_term = master.is_some_and(|term| term.epoch == epoch);
        if complete && same_stream && has_term && self.local.term() < master {
            self.local.raise_term(master);
            self.clock.request_tick();
        }
    }

    /// For the node beside the master: whether it leads the newest epoch that it knows, and its Redis has stored
    /// that its copy took part.
    fn master_ack_requirement(&self, leadership: &Leadership) -> Option<u32> {
        let required_copies = self.required_copies();
        let is_leader = self.role.is_leader() && !self.is_lease_expired();
        let term_stored = required_copies == 0 || self.has_stored_term(leadership.epoch);
        (is_leader && self.sync.lost_until().is_none() && term_stored).then_some(required_copies)
    }

    /// Whether the copy counts, belongs to this stream, and a restarted sidecar would know that it took part in
    /// this epoch.
    fn may_ack_as_replica(&self, leadership: &Leadership, replid: ReplId) -> bool {
        let copy = self.local.copy().filter(|copy| copy.state == CopyState::Complete);
        let has_term = copy.is_some_and(|copy| copy.has_term_epoch(leadership.epoch))
            && self.has_stored_term(leadership.epoch);
        has_term && self.sync.lost_until().is_none() && replid == leadership.master.replid
    }

    /// Another node has confirmed a marker of this one.
    pub(super) fn handle_marker_ack(&mut self, mut frame: Frame) {
        let now = self.now();
        if !self.peers.accept(&mut frame, now) {
            return;
        }
        self.extend_leader_lease(frame.node);
        let Message::MarkerAck(ack) = frame.message else { return };
        let heartbeat = self.peers.heartbeat(frame.node, now);
        if let Some(name) = heartbeat.map(|heartbeat| heartbeat.membership.name.clone()) {
            self.record_marker_ack(name, ack);
        }
    }

    fn record_marker_ack(&mut self, name: String, ack: MarkerAck) {
        if ack.to != self.settings.incarnation || !self.is_data_member(&name) {
            return;
        }
        if let Some(number) = self.marker_acks.add(name, &ack) {
            self.actions.push(Action::MarkerConfirmed(number));
        }
    }

    /// Informs the proxies which master's replies have to wait, when that changes.
    pub(super) fn publish_awaited_master(&mut self) {
        if self.settings.sync_replicas == 0 {
            return;
        }
        // Without a leader the latest instruction stays valid. At the start, replies wait.
        let Some(leadership) = self.leadership() else { return };
        let awaited = self.sync.is_enabled().then_some((leadership.epoch, leadership.master));
        if self
            .marker_acks
            .set_awaited_master(awaited.map(|(epoch, master)| (epoch, master.run_id)))
        {
            self.actions.push(Action::AwaitCopies(awaited));
        }
    }

    /// The figures for `status` and metrics; `None` without `--sync-replicas`.
    pub(super) fn sync_status(&self) -> Option<SyncStatus> {
        let replicas = self.settings.sync_replicas;
        if replicas == 0 {
            return None;
        }
        let leadership = self.leadership();
        let heard = self.heard_data_members();
        let confirming = heard.iter().filter(|(_, heartbeat)| {
            let has_term = |leadership: Leadership| {
                let copy =
                    heartbeat.copy.filter(|copy| copy.info.run_id != leadership.master.run_id);
                copy.is_some_and(|copy| copy.has_term_epoch(leadership.epoch))
                    && heartbeat.epoch <= leadership.epoch
            };
            heartbeat.sync.lost_until.is_none() && leadership.is_some_and(has_term)
        });
        let own = leadership.is_some_and(|leadership| {
            self.local.run_id() != Some(leadership.master.run_id)
                && self.may_ack_as_replica(&leadership, leadership.master.replid)
        });
        Some(SyncStatus {
            replicas,
            required_copies: self.required_copies(),
            confirming: confirming.count() as u32 + u32::from(own),
            in_force: self.sync.is_enabled() && self.sync.tolerated_losses() > 0,
        })
    }
}
