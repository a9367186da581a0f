//! ELECTION 8.3: markers. A node sends one to the master after writes were answered. Another node that reads
//! it from its own Redis has all these writes, and confirms that, unless the marker may be of another master.

use alloc::string::String;

use crate::Core;
use crate::frame::{Confirm, Frame, Message};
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
pub struct SyncView {
    /// `--sync-replicas`
    pub replicas: u32,
    /// The number of other copies that a write needs now.
    pub needed: u32,
    /// The number of other copies that confirm writes now.
    pub confirming: u32,
    /// No election can forget an acknowledged write.
    pub in_force: bool,
}

impl Core {
    /// The own Redis has passed a marker on; its stream was `replid` after that.
    pub(super) fn read_marker(&mut self, marker: Marker, replid: ReplId) {
        let Some(led) = self.leadership().filter(|_| self.sync.is_on()) else { return };
        let always = self.set.ablation.sync_confirms_always;
        let newest = led.epoch == marker.epoch && self.epochs.highest() == led.epoch;
        if led.master.run_id != marker.run_id || !(newest && self.has_say() || always) {
            return;
        }
        let own = self.local.run_id() == Some(marker.run_id);
        if !own && newest {
            self.take_part_by(marker.epoch, replid == led.master.replid);
        }
        let needs = if own { self.master_confirms(&led) } else { None };
        if needs.is_none() && (own || !(self.replica_confirms(&led, replid) || always)) {
            return;
        }
        let Marker { incarnation, epoch, number, .. } = marker;
        let confirm = Confirm { to: incarnation, epoch, number, needs };
        if marker.node == self.set.me {
            let name = self.members.own().name.clone();
            self.note_confirm(name, confirm);
        } else {
            self.send(marker.node, Message::Confirm(confirm));
        }
    }

    /// The master's data of this epoch is here: the copy takes part in the epoch (2.4). A marker shows this
    /// sooner than the offsets in heartbeats.
    fn take_part_by(&mut self, epoch: Epoch, same_stream: bool) {
        let complete = self.local.copy().is_some_and(|copy| copy.state == CopyState::Complete);
        // No replica takes part before its master does.
        let master = self.leadership().and_then(|led| self.term_of(led.master.run_id));
        let takes_part = master.is_some_and(|term| term.epoch == epoch);
        if complete && same_stream && takes_part && self.local.term() < master {
            self.local.raise_term(master);
            self.clock.want_turn();
        }
    }

    /// For the node beside the master: whether it leads the newest epoch that it knows, and its Redis has stored
    /// that its copy took part.
    fn master_confirms(&self, led: &Leadership) -> Option<u32> {
        let needs = self.writes_need();
        let leads = self.role.leads() && !self.lease_lapsed();
        let kept = needs == 0 || self.keeps_term(led.epoch);
        (leads && self.sync.lost().is_none() && kept).then_some(needs)
    }

    /// Whether the copy counts, belongs to this stream, and a restarted sidecar would know that it took part in
    /// this epoch.
    fn replica_confirms(&self, led: &Leadership, replid: ReplId) -> bool {
        let copy = self.local.copy().filter(|copy| copy.state == CopyState::Complete);
        let takes_part =
            copy.is_some_and(|copy| copy.takes_part(led.epoch)) && self.keeps_term(led.epoch);
        takes_part && self.sync.lost().is_none() && replid == led.master.replid
    }

    /// Another node has confirmed a marker of this one.
    pub(super) fn take_confirm(&mut self, mut frame: Frame) {
        let now = self.now();
        if !self.peers.accept(&mut frame, now) {
            return;
        }
        self.note_led_on(frame.node);
        let Message::Confirm(confirm) = frame.message else { return };
        let state = self.peers.state(frame.node, now);
        if let Some(name) = state.map(|state| state.membership.name.clone()) {
            self.note_confirm(name, confirm);
        }
    }

    fn note_confirm(&mut self, name: String, confirm: Confirm) {
        if confirm.to != self.set.incarnation || !self.is_data_member(&name) {
            return;
        }
        if let Some(number) = self.confirms.add(name, &confirm) {
            self.out.push(Action::Confirmed(number));
        }
    }

    /// Informs the proxies which master's replies have to wait, when that changes.
    pub(super) fn await_copies(&mut self) {
        if self.set.sync_replicas == 0 {
            return;
        }
        // Without a leader the latest instruction stays valid. At the start, replies wait.
        let Some(led) = self.leadership() else { return };
        let awaited = self.sync.is_on().then_some((led.epoch, led.master));
        if self.confirms.wait_for(awaited.map(|(epoch, master)| (epoch, master.run_id))) {
            self.out.push(Action::AwaitCopies(awaited));
        }
    }

    /// The figures for `status` and metrics; `None` without `--sync-replicas`.
    pub(super) fn sync_view(&self) -> Option<SyncView> {
        let replicas = self.set.sync_replicas;
        if replicas == 0 {
            return None;
        }
        let led = self.leadership();
        let heard = self.heard_members();
        let confirming = heard.iter().filter(|(_, state)| {
            let takes_part = |led: Leadership| {
                let copy = state.copy.filter(|copy| copy.passport.run_id != led.master.run_id);
                copy.is_some_and(|copy| copy.takes_part(led.epoch)) && state.epoch <= led.epoch
            };
            state.sync.lost.is_none() && led.is_some_and(takes_part)
        });
        let own = led.is_some_and(|led| {
            self.local.run_id() != Some(led.master.run_id)
                && self.replica_confirms(&led, led.master.replid)
        });
        Some(SyncView {
            replicas,
            needed: self.writes_need(),
            confirming: confirming.count() as u32 + u32::from(own),
            in_force: self.sync.is_on() && self.sync.spared() > 0,
        })
    }
}
