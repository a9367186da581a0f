//! The network: paths that faults can cut, latency and loss, the links between sidecars with their
//! dials and frames, and DNS.

use std::net::IpAddr;
use std::rc::Rc;

use bytes::Bytes;
use hive_election::{DialResult, Frame, Input, Message, NodeId};
use hive_peer::codec::{decode_frame, encode};

use crate::hosts::PEER_PORT;
use crate::rng::Rng;
use crate::world::{MS, Micros, SEC, SimEvent, World, host_name};

/// The size of all tables that are indexed by host. The largest worlds are those of the election's
/// benchmark.
pub const MAX_HOSTS: usize = 50;

const DIAL_INTERVAL: Micros = 200 * MS;

/// A dial without an answer fails after this time.
const DIAL_TIMEOUT: Micros = 200 * MS;

/// A link that carried no frame in either direction for this long is closed.
const LINK_TIMEOUT: Micros = 3 * SEC;

/// If a sidecar received nothing over a link for this long, it dials the peer again.
const REDIAL_AFTER: Micros = 1_200 * MS;

/// The traffic that a fault hits: between sidecars, to Redis servers, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    Peer,
    Redis,
    Both,
}

/// What happens to a packet from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum PathState {
    #[default]
    Open,
    /// The packet is lost without notice.
    Dropped,
    /// The packet is answered with RST.
    Refused,
    /// The sender gets "no route to host" at once, which does not tell whether the host is alive.
    NoRoute,
}

/// How unreliable all open paths are.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// How many of 1,000 frames are lost.
    pub loss: u64,
    /// How many of 1,000 frames arrive twice.
    pub duplicated: u64,
    /// How many of 1,000 packets are delayed, by up to `max_delay`.
    pub delayed: u64,
    pub max_delay: Micros,
}

impl NetworkConditions {
    pub const PERFECT: NetworkConditions =
        NetworkConditions { loss: 0, duplicated: 0, delayed: 0, max_delay: 0 };
}

/// The paths between all hosts. The tables are indexed by sender and then by receiver.
#[derive(Debug)]
pub struct Network {
    peer: [[PathState; MAX_HOSTS]; MAX_HOSTS],
    redis: [[PathState; MAX_HOSTS]; MAX_HOSTS],
    /// Rules for connections from a host to the Redis port of another. Unlike a cut path, a rule
    /// leaves the connections in the other direction alone.
    redis_firewall: [[PathState; MAX_HOSTS]; MAX_HOSTS],
    /// When a fault last affected a pair of hosts. The checks demand less of nodes that cannot have
    /// recovered from it yet.
    last_fault_at: [[Micros; MAX_HOSTS]; MAX_HOSTS],
    /// The link of each pair of hosts, at `link_index`.
    links: Vec<Option<PeerLink>>,
    pub conditions: NetworkConditions,
    /// Added to the delay of every packet, as if each host were at a distant site.
    pub extra_latency: Micros,
    /// The longest frame that any node has broadcast, as it is on the wire.
    pub longest_broadcast: Bytes,
}

impl Default for Network {
    fn default() -> Network {
        Network {
            peer: [[PathState::Open; MAX_HOSTS]; MAX_HOSTS],
            redis: [[PathState::Open; MAX_HOSTS]; MAX_HOSTS],
            redis_firewall: [[PathState::Open; MAX_HOSTS]; MAX_HOSTS],
            last_fault_at: [[0; MAX_HOSTS]; MAX_HOSTS],
            links: vec![None; MAX_HOSTS * MAX_HOSTS],
            conditions: NetworkConditions::PERFECT,
            extra_latency: 0,
            longest_broadcast: Bytes::new(),
        }
    }
}

impl Network {
    pub fn peer_path(&self, from: usize, to: usize) -> PathState {
        if from == to { PathState::Open } else { self.peer[from][to] }
    }

    /// Whether a connection between two sidecars works, which needs both directions.
    pub fn can_reach_peer(&self, a: usize, b: usize) -> bool {
        self.peer_path(a, b) == PathState::Open && self.peer_path(b, a) == PathState::Open
    }

    /// The state of the path for a connection from the host `client` to the Redis of the host
    /// `server`. The firewall and both directions must be open for it to work.
    pub fn redis_path(&self, client: usize, server: usize) -> PathState {
        if client == server {
            return PathState::Open;
        }
        let firewall = self.redis_firewall[client][server];
        let return_path = self.redis[server][client];
        [firewall, self.redis[client][server], return_path]
            .into_iter()
            .find(|p| *p != PathState::Open)
            .unwrap_or_default()
    }

    pub fn can_reach_redis(&self, client: usize, server: usize) -> bool {
        self.redis_path(client, server) == PathState::Open
    }

    pub fn set_firewall(&mut self, now: Micros, client: usize, server: usize, path: PathState) {
        self.redis_firewall[client][server] = path;
        self.record_fault(now, client, server);
    }

    pub fn set_path(&mut self, now: Micros, from: usize, to: usize, ports: Ports, path: PathState) {
        if ports != Ports::Redis {
            self.peer[from][to] = path;
        }
        if ports != Ports::Peer {
            self.redis[from][to] = path;
        }
        self.record_fault(now, from, to);
    }

    pub(crate) fn open_all_paths(&mut self, now: Micros) {
        for from in 0..MAX_HOSTS {
            for to in (0..MAX_HOSTS).filter(|to| *to != from) {
                let paths = [&mut self.peer, &mut self.redis, &mut self.redis_firewall]
                    .map(|table| std::mem::take(&mut table[from][to]));
                if paths != [PathState::Open; 3] {
                    self.record_fault(now, from, to);
                }
            }
        }
    }

    fn record_fault(&mut self, now: Micros, a: usize, b: usize) {
        self.last_fault_at[a][b] = now;
        self.last_fault_at[b][a] = now;
    }

    /// Records a fault between this host and every host, including itself.
    pub(crate) fn record_host_fault(&mut self, now: Micros, host: usize) {
        (0..MAX_HOSTS).for_each(|other| self.record_fault(now, host, other));
    }

    /// Whether all paths between two hosts are open, and no fault affected them for `duration`.
    pub fn is_stable(&self, now: Micros, a: usize, b: usize, duration: Micros) -> bool {
        now - self.last_fault_at[a][b].min(now) >= duration
            && self.can_reach_peer(a, b)
            && self.can_reach_redis(a, b)
            && self.can_reach_redis(b, a)
    }

    /// Whether a fault affected two hosts within the last `duration`.
    pub(crate) fn had_fault(&self, now: Micros, a: usize, b: usize, duration: Micros) -> bool {
        now - self.last_fault_at[a][b].min(now) < duration
    }

    fn link(&self, a: usize, b: usize) -> Option<PeerLink> {
        self.links[link_index(a, b)]
    }

    fn link_mut(&mut self, a: usize, b: usize) -> &mut Option<PeerLink> {
        &mut self.links[link_index(a, b)]
    }

    /// Draws the time that one small packet takes.
    pub(crate) fn delay(&self, rng: &mut Rng) -> Micros {
        let conditions = self.conditions;
        let base = rng.between(80, 600) + self.extra_latency;
        if conditions.delayed > 0 && rng.chance(conditions.delayed, 1_000) {
            base + rng.between(MS, conditions.max_delay.max(2 * MS))
        } else {
            base
        }
    }

    /// Draws one delay for each arrival of a frame. A lost frame has none, and a duplicated one has
    /// two.
    pub fn deliveries(&self, rng: &mut Rng) -> [Option<Micros>; 2] {
        let conditions = self.conditions;
        if conditions.loss > 0 && rng.chance(conditions.loss, 1_000) {
            return [None, None];
        }
        let twice = conditions.duplicated > 0 && rng.chance(conditions.duplicated, 1_000);
        [Some(self.delay(rng)), twice.then(|| self.delay(rng))]
    }
}

fn link_index(a: usize, b: usize) -> usize {
    a.min(b) * MAX_HOSTS + a.max(b)
}

/// Faults of paths.
impl World {
    /// Sets the path in one direction between two hosts.
    pub fn set_path(&mut self, from: usize, to: usize, ports: Ports, path: PathState) {
        self.net.set_path(self.now, from, to, ports, path);
        self.reset_refused_links();
    }

    /// Drops the traffic between two hosts, in both directions.
    pub fn partition(&mut self, a: usize, b: usize, ports: Ports) {
        self.set_path(a, b, ports, PathState::Dropped);
        self.set_path(b, a, ports, PathState::Dropped);
    }

    /// Drops all traffic between two groups of hosts.
    pub fn partition_groups(&mut self, one: &[usize], other: &[usize]) {
        one.iter().for_each(|a| other.iter().for_each(|b| self.partition(*a, *b, Ports::Both)));
    }

    /// Drops the traffic between one host and all others.
    pub fn isolate(&mut self, host: usize, ports: Ports) {
        (0..self.hosts.len()).filter(|b| *b != host).for_each(|b| self.partition(host, b, ports));
    }

    /// Sets a firewall rule for connections from the host `client` to the Redis of the host
    /// `server`. `PathState::Open` removes the rule.
    pub fn block_redis_port(&mut self, client: usize, server: usize, path: PathState) {
        self.net.set_firewall(self.now, client, server, path);
        self.notify_redis_change(server, 500);
    }

    /// Opens all paths. Loss and delays stay as they are.
    pub fn heal_network(&mut self) {
        self.net.open_all_paths(self.now);
        self.log(0, || "---- all paths open ----".into());
        self.reset_links_of_dead_sidecars();
    }
}

/// The connection between two sidecars. Each array has one entry for each of the two ends, and the
/// function `side` gives its index.
#[derive(Clone, Copy, Debug, PartialEq)]
struct PeerLink {
    generations: [u32; 2],
    /// When this end last received a frame.
    received_at: [Micros; 2],
    /// Whether a dial of this end has succeeded.
    dialled: [bool; 2],
    /// When the newest frame to this end arrives. As in TCP, no later frame overtakes it.
    last_arrival: [Micros; 2],
}

/// The index of `host` in the arrays of its link with `other`.
fn side(host: usize, other: usize) -> usize {
    usize::from(host > other)
}

/// A frame in flight, which all its receivers share.
#[derive(Debug)]
pub(crate) struct SentFrame {
    bytes: Bytes,
    /// Decoded once for all receivers, to save time.
    decoded: Frame,
}

fn decode(bytes: &[u8]) -> Frame {
    decode_frame(bytes).expect("the codec decodes its own output")
}

/// Frames, dials and the links between sidecars.
impl World {
    pub(crate) fn broadcast(&mut self, host: usize, frame: Frame) {
        if self.is_suppressed(host, &frame) {
            return;
        }
        self.check_heartbeat(host, &frame);
        self.check_possible_elections();
        self.log_frame(host, None, &frame);
        let sent = self.encode_frame(host, &frame);
        if sent.bytes.len() > self.net.longest_broadcast.len() {
            self.net.longest_broadcast = sent.bytes.clone();
        }
        for other in 0..self.hosts.len() {
            if other != host {
                self.transmit(host, other, &sent);
            }
        }
    }

    pub(crate) fn send(&mut self, host: usize, to: NodeId, frame: Frame) {
        let Some(other) = self.host_at(to.ip).filter(|other| *other != host) else { return };
        if !self.is_suppressed(host, &frame) {
            self.check_vote(host, to, &frame);
            self.record_sent_frame(to, &frame);
            self.log_frame(host, Some(other), &frame);
            let sent = self.encode_frame(host, &frame);
            self.transmit(host, other, &sent);
        }
    }

    /// Passes a frame through the real codec, so that the election cannot rely on a field that the
    /// wire does not carry.
    fn encode_frame(&mut self, host: usize, frame: &Frame) -> Rc<SentFrame> {
        let started = self.start_cpu_clock();
        let bytes = encode(frame);
        self.charge_cpu_time(host, started);
        Rc::new(SentFrame { decoded: decode(&bytes), bytes })
    }

    /// Whether a fault of this host keeps the frame from being sent.
    fn is_suppressed(&self, host: usize, frame: &Frame) -> bool {
        match frame.message {
            Message::Vote(_) => self.hosts[host].drops_votes,
            Message::VoteRequest(_) => self.hosts[host].drops_vote_requests,
            _ => false,
        }
    }

    fn log_frame(&mut self, host: usize, to: Option<usize>, frame: &Frame) {
        if self.run_log.is_enabled() && frame.heartbeat().is_none() {
            let to = to.map_or("all", host_name);
            let mut text = format!("{:?}", frame.message);
            text.truncate(160);
            self.log(host, || format!("-> {to}: {text}"));
        }
    }

    fn transmit(&mut self, from: usize, to: usize, sent: &Rc<SentFrame>) {
        let Some(link) = self.net.link(from, to) else { return };
        if self.net.peer_path(from, to) != PathState::Open || !self.hosts[to].powered {
            return;
        }
        let generations = link.generations;
        let copies = self.net.deliveries(&mut self.rng);
        if copies[0].is_none() {
            self.net.record_fault(self.now, from, to);
        }
        for delay in copies.into_iter().flatten() {
            let mut at = self.now + delay;
            if let Some(link) = self.net.link_mut(from, to) {
                let last = &mut link.last_arrival[side(to, from)];
                at = at.max(*last);
                *last = at;
            }
            if at > self.now + 15 * MS {
                self.net.record_fault(self.now, from, to);
            }
            self.schedule_at(at, SimEvent::Frame { from, to, generations, frame: sent.clone() });
        }
    }

    /// Holds back the frames that one sidecar sends to another until `duration` from now.
    pub fn delay_frames(&mut self, from: usize, to: usize, duration: Micros) {
        let until = self.now + duration;
        if let Some(link) = self.net.link_mut(from, to) {
            link.last_arrival[side(to, from)] = until;
        }
    }

    pub(crate) fn handle_frame(
        &mut self,
        from: usize,
        to: usize,
        generations: [u32; 2],
        sent: &SentFrame,
    ) {
        let now = self.now;
        if self.net.peer_path(from, to) != PathState::Open {
            return;
        }
        let Some(link) = self.net.link_mut(from, to) else { return };
        if link.generations != generations {
            return;
        }
        let receiver = side(to, from);
        link.received_at[receiver] = now;
        let started = self.start_cpu_clock();
        // If CPU time counts, each receiver pays for decoding the frame, as a real one does.
        let frame = if started.is_some() { decode(&sent.bytes) } else { sent.decoded.clone() };
        self.charge_cpu_time(to, started);
        self.deliver(to, generations[receiver], Input::Frame(Box::new(frame)));
    }

    /// Closes the dead links of a sidecar, and dials each wanted address that has no working link.
    /// With `repeat` it also schedules the next regular round.
    pub(crate) fn dial_round(&mut self, host: usize, generation: u32, repeat: bool) {
        if self.sidecar(host, generation).is_none() {
            return;
        }
        if repeat {
            let jitter = self.rng.between(0, 20 * MS);
            self.schedule_in(
                DIAL_INTERVAL + jitter,
                SimEvent::DialRound { host, generation, repeat },
            );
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
        let own = side(host, other);
        !link.dialled[own] || self.now - link.received_at[own] > REDIAL_AFTER
    }

    pub(crate) fn finish_dial(
        &mut self,
        host: usize,
        generation: u32,
        ip: IpAddr,
        timed_out: bool,
    ) {
        if self.sidecar(host, generation).is_none_or(|sidecar| sidecar.frozen) {
            return;
        }
        let result = if timed_out { Some(DialResult::Silent) } else { self.dial(host, ip) };
        match result {
            Some(result) => {
                let addr = NodeId::new(ip, PEER_PORT);
                self.deliver(host, generation, Input::DialResult { addr, result });
            }
            None => {
                let timeout = SimEvent::DialDone { host, generation, addr: ip, timed_out: true };
                self.schedule_in(DIAL_TIMEOUT, timeout);
            }
        }
    }

    /// Connects to the peer port at an address. Returns `None` if nothing answers.
    fn dial(&mut self, host: usize, ip: IpAddr) -> Option<DialResult> {
        let other = self.host_at(ip)?;
        if other == host {
            return Some(DialResult::Myself);
        }
        if self.net.peer_path(host, other) == PathState::Refused {
            return Some(DialResult::Refused);
        }
        if !self.net.can_reach_peer(host, other) {
            return None;
        }
        let Some(sidecar) = &self.hosts[other].sidecar else { return Some(DialResult::Refused) };
        // The kernel of a frozen sidecar accepts the connection, but no handshake follows. The dial
        // then fails in the same way as with a node of another hive.
        if sidecar.frozen || self.hosts[host].other_hive_name != self.hosts[other].other_hive_name {
            return Some(DialResult::Foreign);
        }
        let result = DialResult::Node { node: sidecar.me, incarnation: sidecar.incarnation };
        self.connect(host, other);
        Some(result)
    }

    /// Creates the link between two running sidecars, unless it exists, and notes that `host`
    /// dialled.
    fn connect(&mut self, host: usize, other: usize) {
        let (low, high) = (host.min(other), host.max(other));
        let generations = [low, high].map(|end| self.running_sidecar(end).generation);
        let now = self.now;
        let link = self.net.link_mut(host, other);
        if link.is_none_or(|link| link.generations != generations) {
            *link = Some(PeerLink {
                generations,
                received_at: [now; 2],
                dialled: [false; 2],
                last_arrival: [now; 2],
            });
        }
        if let Some(link) = link {
            link.dialled[side(host, other)] = true;
        }
    }

    fn drop_dead_links(&mut self, host: usize, generation: u32) {
        for other in 0..self.hosts.len() {
            let Some(link) = self.net.link(host, other) else { continue };
            // A link that works in one direction stays open, because frames still arrive over it.
            let received_at = link.received_at[0].max(link.received_at[1]);
            let (own, peer) =
                (link.generations[side(host, other)], link.generations[side(other, host)]);
            let current = self.hosts[other].sidecar.as_ref().map(|sidecar| sidecar.generation);
            let dead = current != Some(peer) && self.hosts[other].powered;
            let reset = dead && self.net.can_reach_peer(host, other);
            if own != generation || reset || self.now - received_at > LINK_TIMEOUT {
                self.drop_link(host, other);
            }
        }
    }

    /// Closes the links of dead sidecars wherever the RST of their hosts gets through.
    pub(crate) fn reset_links_of_dead_sidecars(&mut self) {
        for low in 0..self.hosts.len() {
            for high in low + 1..self.hosts.len() {
                let Some(link) = self.net.link(low, high) else { continue };
                let generations = [low, high]
                    .map(|at| self.hosts[at].sidecar.as_ref().map(|sidecar| sidecar.generation));
                let dead = generations != link.generations.map(Some);
                let reachable = self.hosts[low].powered
                    && self.hosts[high].powered
                    && self.net.can_reach_peer(low, high);
                if dead && reachable {
                    self.drop_link(low, high);
                }
            }
        }
    }

    /// Closes the links over paths that answer with RST.
    fn reset_refused_links(&mut self) {
        for low in 0..self.hosts.len() {
            for high in low + 1..self.hosts.len() {
                let refused = self.net.peer_path(low, high) == PathState::Refused
                    || self.net.peer_path(high, low) == PathState::Refused;
                if refused && self.net.link(low, high).is_some() {
                    self.drop_link(low, high);
                }
            }
        }
    }

    /// Closes a link. Each end that is still running is notified and dials again.
    fn drop_link(&mut self, a: usize, b: usize) {
        let (low, high) = (a.min(b), a.max(b));
        let Some(link) = self.net.link_mut(a, b).take() else { return };
        self.net.record_fault(self.now, a, b);
        self.link_down(low, link.generations[0], high, link.generations[1]);
        self.link_down(high, link.generations[1], low, link.generations[0]);
    }

    fn link_down(&mut self, host: usize, generation: u32, other: usize, other_generation: u32) {
        if self.sidecar(host, generation).is_none() {
            return;
        }
        let (node, incarnation) = self.invariants.identities[&(other, other_generation)];
        self.schedule_input(400, host, generation, Input::LinkDown { node, incarnation });
        self.schedule_in(600, SimEvent::DialRound { host, generation, repeat: false });
    }
}

/// How DNS answers a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsMode {
    /// DNS answers with the current records.
    Live,
    /// DNS answers with the records as they were this long ago.
    Stale(Micros),
    /// The query fails, as with SERVFAIL or a timeout.
    Failing,
    /// The name does not exist.
    NxDomain,
    /// DNS answers with half of the records, as if the query for one address family had failed.
    Partial,
    /// DNS answers with only the address of the asking host, as an outdated cache would.
    OnlySelf,
}

/// The DNS records of the headless Service.
#[derive(Debug)]
pub struct SimDns {
    /// Each set of records with the time at which it was published, oldest first.
    history: Vec<(Micros, Vec<NodeId>)>,
    modes: [DnsMode; MAX_HOSTS],
}

impl Default for SimDns {
    fn default() -> SimDns {
        SimDns { history: vec![(0, Vec::new())], modes: [DnsMode::Live; MAX_HOSTS] }
    }
}

impl SimDns {
    pub fn set_records(&mut self, now: Micros, mut nodes: Vec<NodeId>) {
        nodes.sort_unstable();
        nodes.dedup();
        if self.history.last().is_none_or(|(_, last)| *last != nodes) {
            self.history.push((now, nodes));
        }
    }

    pub fn set_mode(&mut self, host: usize, mode: DnsMode) {
        self.modes[host] = mode;
    }

    pub fn set_all_modes(&mut self, mode: DnsMode) {
        self.modes.fill(mode);
    }

    /// The answer that the node `me` on this host gets, as an input of the election.
    pub fn resolve(&self, now: Micros, host: usize, me: NodeId) -> Input {
        let records_at = |time: Micros| {
            let known = self.history.iter().rev().find(|(since, _)| *since <= time);
            known.map(|(_, nodes)| nodes.clone()).unwrap_or_default()
        };
        let nodes = match self.modes[host] {
            DnsMode::Live => records_at(now),
            DnsMode::Stale(age) => records_at(now.saturating_sub(age)),
            DnsMode::Failing => Vec::new(),
            DnsMode::NxDomain => return Input::DnsResolved(Vec::new()),
            DnsMode::Partial => {
                let half = records_at(now).into_iter().enumerate().filter(|(i, _)| i % 2 == 0);
                return Input::DnsPartiallyResolved(half.map(|(_, node)| node).collect());
            }
            DnsMode::OnlySelf => vec![me],
        };
        if nodes.is_empty() { Input::DnsFailed } else { Input::DnsResolved(nodes) }
    }
}
