//! The path of a marker (ELECTION 8.3): from the local Redis to its acknowledgement, and from enough
//! acknowledgements to the proxies. `rules/sync_replicas.rs` decides each step. With `--persistence`
//! and `appendfsync always`, an acknowledgement also waits until the volume has recorded the marker.

use alloc::string::String;

use crate::frame::MarkerAck;
use crate::{Action, Election, Frame, Marker, Message, ReplId};

impl Election {
    /// Tells the proxies which master's replies must wait for copies, whenever that changes.
    pub(crate) fn publish_awaited_master(&mut self) {
        if self.facts.settings.sync_replicas == 0 {
            return;
        }
        // Without a leader, the proxies keep the last `AwaitCopies` that they received. Until they
        // receive the first one, they hold replies.
        let Some(leadership) = self.facts.leadership() else { return };
        let awaited = self.sync.is_enabled().then_some((leadership.epoch, leadership.master));
        let run = awaited.map(|(epoch, master)| (epoch, master.run_id));
        if self.marker_acks.set_awaited_master(run) {
            self.actions.push(Action::AwaitCopies(awaited));
        }
    }

    /// Whether [`crate::Input::Marker`] can have any effect. If not, the driver may drop markers.
    pub fn uses_markers(&self) -> bool {
        self.sync.confirms_writes()
    }

    /// Whether a write is confirmed only when volumes have recorded it.
    pub fn awaits_records(&self) -> bool {
        self.facts.confirms_by_record()
    }

    /// Handles a marker that has arrived at the local Redis. Only the master's own node may lack
    /// the `position`, and only without a volume: a record needs the offset of the marker.
    pub(crate) fn record_marker(&mut self, marker: Marker, position: Option<(ReplId, u64)>) {
        let master = self.facts.local.info().filter(|info| info.run_id == marker.run_id);
        let polled = master.filter(|_| !self.facts.settings.persistence);
        if let Some((replid, offset)) = position.or(polled.map(|it| (it.replid, it.offset))) {
            self.handle_marker(marker, replid, offset);
        }
    }

    /// Acknowledges a marker that has arrived at the local Redis, if the rules allow it. `replid` and
    /// `offset` are the position that Redis had afterwards.
    pub(crate) fn handle_marker(&mut self, marker: Marker, replid: ReplId, offset: u64) {
        if !self.sync.accepts_marker(&self.facts, &marker) {
            return;
        }
        self.facts.learn_from_marker(&marker, replid);
        let Some(ack) = self.sync.acknowledge(&self.facts, &self.lease, &marker, replid) else {
            return;
        };
        if self.recorder.defer_unrecorded(&self.facts, marker, replid, offset) {
            if self.facts.volume.pending_order().is_none() {
                self.facts.clock.request_tick();
            }
        } else if marker.node == self.facts.settings.me {
            self.record_marker_ack(self.facts.membership.name.clone(), ack);
        } else {
            self.send(marker.node, Message::MarkerAck(ack));
        }
    }

    /// Handles a peer's acknowledgement of a marker of this node.
    pub(crate) fn handle_marker_ack(&mut self, frame: Frame) {
        let now = self.facts.now();
        if !self.facts.peers.accept(&frame, now) {
            return;
        }
        self.lease.extend_leader_lease(&self.facts, frame.node);
        let Message::MarkerAck(ack) = frame.message else { return };
        let heartbeat = self.facts.heartbeat(frame.node);
        if let Some(name) = heartbeat.map(|heartbeat| heartbeat.membership.name.clone()) {
            self.record_marker_ack(name, ack);
        }
    }

    /// Counts a member's acknowledgement, and lets the proxies release the replies that have enough
    /// copies now.
    fn record_marker_ack(&mut self, name: String, ack: MarkerAck) {
        if ack.to != self.facts.settings.incarnation || !self.facts.is_data_member(&name) {
            return;
        }
        if let Some(number) = self.marker_acks.add(name, ack) {
            self.actions.push(Action::MarkerConfirmed(number));
        }
    }
}
