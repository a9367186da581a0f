//! Links between hives: dials, frames, and how a link ends.

use std::net::IpAddr;

use hive_election::{DialResult, Frame, Input, Message, NodeId};

use crate::driver::EXTRA_DIAL_ROUND;
use crate::hosts::PEER_PORT;
use crate::network::{PathState, PeerLink, Port, SharedFrame, codec_round_trip};
use crate::world::{MS, Micros, SEC, SimEvent, World};

const DIAL_INTERVAL: Micros = 200 * MS;
/// A dial that gets no answer ends after this.
const DIAL_TIMEOUT: Micros = 200 * MS;
/// A link that was silent for this long is given up and dialled anew.
const LINK_TIMEOUT: Micros = 3 * SEC;
/// A link that was silent for this long is doubted: the address is dialled beside it.
const REDIAL_AFTER: Micros = 1_200 * MS;
/// What a dial finds where the kernel accepts and the hive behind it sleeps.
const FROZEN_DIAL_RESULT: DialResult = DialResult::Foreign;

impl World {
    pub fn broadcast(&mut self, host: usize, frame: Frame) {
        if self.is_suppressed(host, &frame) {
            return;
        }
        self.check_heartbeat(host, &frame);
        self.log_frame(host, None, &frame);
        let shared = codec_round_trip(&frame);
        for other in 0..self.hosts.len() {
            if other != host {
                self.transmit(host, other, &shared);
            }
        }
    }

    pub fn send(&mut self, host: usize, to: NodeId, frame: Frame) {
        let Some(other) = self.host_at(to.ip).filter(|other| *other != host) else { return };
        if !self.is_suppressed(host, &frame) {
            self.check_vote(host, to, &frame);
            self.record_sent_frame(to, &frame);
            self.log_frame(host, Some(other), &frame);
            self.transmit(host, other, &codec_round_trip(&frame));
        }
    }

    /// Hives that are made to keep a kind of frame to themselves.
    fn is_suppressed(&self, host: usize, frame: &Frame) -> bool {
        match frame.message {
            Message::Vote(_) => self.hosts[host].drops_votes,
            Message::VoteRequest(_) => self.hosts[host].drops_vote_requests,
            _ => false,
        }
    }

    fn log_frame(&mut self, host: usize, to: Option<usize>, frame: &Frame) {
        if self.run_log.is_enabled() && frame.heartbeat().is_none() {
            let to = to.map_or("all", crate::story::host_name);
            let mut text = format!("{:?}", frame.message);
            text.truncate(160);
            self.log(host, || format!("-> {to}: {text}"));
        }
    }

    fn transmit(&mut self, from: usize, to: usize, shared: &SharedFrame) {
        let Some(link) = self.net.link(from, to) else { return };
        if self.net.path(from, to, Port::Peer) != PathState::Open || !self.hosts[to].powered {
            return;
        }
        let generations =
            if from < to { link.generations } else { (link.generations.1, link.generations.0) };
        let copies = self.net.deliveries(&mut self.rng);
        if copies[0].is_none() {
            self.net.record_fault(self.now, from, to);
        }
        for delay in copies.into_iter().flatten() {
            let mut at = self.now + delay;
            if let Some(link) = self.net.link_mut(from, to) {
                let last =
                    if from < to { &mut link.last_arrival.1 } else { &mut link.last_arrival.0 };
                at = at.max(*last);
                *last = at;
            }
            if at > self.now + 15 * MS {
                self.net.record_fault(self.now, from, to);
            }
            self.schedule_at(at, SimEvent::Frame { from, to, generations, frame: shared.clone() });
        }
    }

    /// Frames of one hive to another one arrive no earlier than after this span.
    pub fn delay_frames(&mut self, from: usize, to: usize, duration: Micros) {
        let until = self.now + duration;
        if let Some(link) = self.net.link_mut(from, to) {
            *(if from < to { &mut link.last_arrival.1 } else { &mut link.last_arrival.0 }) = until;
        }
    }

    pub fn handle_frame(
        &mut self,
        from: usize,
        to: usize,
        generations: (u32, u32),
        shared: &SharedFrame,
    ) {
        let now = self.now;
        if self.net.path(from, to, Port::Peer) != PathState::Open {
            return;
        }
        let Some(link) = self.net.link_mut(from, to) else { return };
        let link_generations =
            if from < to { link.generations } else { (link.generations.1, link.generations.0) };
        if link_generations != generations {
            return;
        }
        if from < to {
            link.received_at.1 = now
        } else {
            link.received_at.0 = now
        }
        self.deliver(to, generations.1, Input::Frame(Box::new(Frame::clone(shared))));
    }

    /// Every wanted address that is not linked by an own dial is dialled; dead links are noticed.
    pub fn dial_round(&mut self, host: usize, tagged_generation: u32) {
        let generation = tagged_generation & !EXTRA_DIAL_ROUND;
        if self.sidecar(host, generation).is_none() {
            return;
        }
        if tagged_generation & EXTRA_DIAL_ROUND == 0 {
            let jitter = self.rng.between(0, 20 * MS);
            self.schedule_in(DIAL_INTERVAL + jitter, SimEvent::DialRound { host, generation });
        }
        if self.running_sidecar(host).frozen {
            return;
        }
        self.drop_dead_links(host, generation);
        for at in 0..self.running_sidecar(host).dial_targets.len() {
            let addr = self.running_sidecar(host).dial_targets[at];
            if self.wants_dial(host, addr) {
                let delay = self.net.delay(&mut self.rng);
                let dial = SimEvent::DialDone { host, generation, addr: addr.ip, timed_out: false };
                self.schedule_in(delay, dial);
            }
        }
    }

    fn wants_dial(&self, host: usize, addr: NodeId) -> bool {
        let Some(other) = self.host_at(addr.ip) else { return true };
        if other == host {
            return false;
        }
        let Some(link) = self.net.link(host, other) else { return true };
        let (received_at, dialled) = own_link_state(&link, host < other);
        !dialled || self.now - received_at > REDIAL_AFTER
    }

    pub fn finish_dial(&mut self, host: usize, generation: u32, ip: IpAddr, silent: bool) {
        if self.sidecar(host, generation).is_none_or(|sidecar| sidecar.frozen) {
            return;
        }
        let addr = NodeId::new(ip, PEER_PORT);
        if silent {
            return self.deliver_dial_result(host, generation, addr, DialResult::Silent);
        }
        let wait = SimEvent::DialDone { host, generation, addr: ip, timed_out: true };
        let Some(other) = self.host_at(ip) else { return self.schedule_in(DIAL_TIMEOUT, wait) };
        if other == host {
            return self.deliver_dial_result(host, generation, addr, DialResult::Myself);
        }
        if self.net.path(host, other, Port::Peer) == PathState::Refused {
            return self.deliver_dial_result(host, generation, addr, DialResult::Refused);
        }
        if !self.net.is_open(host, other, Port::Peer) {
            return self.schedule_in(DIAL_TIMEOUT, wait);
        }
        let outcome = match self.hosts[other].sidecar.as_ref() {
            None => DialResult::Refused,
            Some(sidecar) if sidecar.frozen => FROZEN_DIAL_RESULT,
            Some(_) if self.hosts[host].other_hive_name != self.hosts[other].other_hive_name => {
                DialResult::Foreign
            }
            Some(sidecar) => {
                DialResult::Node { node: sidecar.me, incarnation: sidecar.incarnation }
            }
        };
        if matches!(outcome, DialResult::Node { .. }) {
            self.connect(host, other);
        }
        self.deliver_dial_result(host, generation, addr, outcome);
    }

    /// A link between two running hives, dialled by the first one.
    fn connect(&mut self, host: usize, other: usize) {
        let (low, high) = (host.min(other), host.max(other));
        let generations =
            (self.running_sidecar(low).generation, self.running_sidecar(high).generation);
        let now = self.now;
        let link = self.net.link_mut(host, other);
        if link.is_none_or(|link| link.generations != generations) {
            let (received_at, dialled, last) = ((now, now), (false, false), (now, now));
            *link = Some(PeerLink { generations, received_at, dialled, last_arrival: last });
        }
        if let Some(link) = link {
            if host == low { link.dialled.0 = true } else { link.dialled.1 = true }
        }
    }

    fn drop_dead_links(&mut self, host: usize, generation: u32) {
        for other in 0..self.hosts.len() {
            let Some(link) = self.net.link(host, other) else { continue };
            // A link that carries one way only is kept: frames still come out of it.
            let received_at = link.received_at.0.max(link.received_at.1);
            let (own, peer) = own_and_peer(link.generations, host < other);
            let current = self.hosts[other].sidecar.as_ref().map(|sidecar| sidecar.generation);
            let dead = current != Some(peer) && self.hosts[other].powered;
            let reset = dead && self.net.is_open(host, other, Port::Peer);
            if own != generation || reset || self.now - received_at > LINK_TIMEOUT {
                self.drop_link(host, other);
            }
        }
    }

    /// Hives have died or hosts came back: their ends of links answer with RST where that gets through.
    pub fn reset_links_of_dead_sidecars(&mut self) {
        for low in 0..self.hosts.len() {
            for high in low + 1..self.hosts.len() {
                let Some(link) = self.net.link(low, high) else { continue };
                let generations =
                    [low, high].map(|at| self.hosts[at].sidecar.as_ref().map(|h| h.generation));
                let dead = [
                    generations[0] != Some(link.generations.0),
                    generations[1] != Some(link.generations.1),
                ];
                let reachable = self.hosts[low].powered
                    && self.hosts[high].powered
                    && self.net.is_open(low, high, Port::Peer);
                if (dead[0] || dead[1]) && reachable {
                    self.drop_link(low, high);
                }
            }
        }
    }

    /// Links over a path that now answers with RST.
    pub fn reset_refused_links(&mut self) {
        for low in 0..self.hosts.len() {
            for high in low + 1..self.hosts.len() {
                let refused = self.net.path(low, high, Port::Peer) == PathState::Refused
                    || self.net.path(high, low, Port::Peer) == PathState::Refused;
                if refused && self.net.link(low, high).is_some() {
                    self.drop_link(low, high);
                }
            }
        }
    }

    /// Ends a link: the sides that still run hear of it and dial anew.
    fn drop_link(&mut self, a: usize, b: usize) {
        let (low, high) = (a.min(b), a.max(b));
        let Some(link) = self.net.link_mut(a, b).take() else { return };
        self.net.record_fault(self.now, a, b);
        self.link_down(low, link.generations.0, high, link.generations.1);
        self.link_down(high, link.generations.1, low, link.generations.0);
    }

    fn link_down(&mut self, host: usize, generation: u32, other: usize, other_generation: u32) {
        if self.sidecar(host, generation).is_none() {
            return;
        }
        let Some((node, incarnation)) = self.invariants.identity(other, other_generation) else {
            return;
        };
        self.schedule_input(400, host, generation, Input::LinkDown { node, incarnation });
        self.schedule_in(
            600,
            SimEvent::DialRound { host, generation: generation | EXTRA_DIAL_ROUND },
        );
    }
}

/// When this side heard the other one last, and whether it dialled.
fn own_link_state(link: &PeerLink, low: bool) -> (Micros, bool) {
    if low { (link.received_at.0, link.dialled.0) } else { (link.received_at.1, link.dialled.1) }
}

fn own_and_peer(generations: (u32, u32), low: bool) -> (u32, u32) {
    if low { generations } else { (generations.1, generations.0) }
}
