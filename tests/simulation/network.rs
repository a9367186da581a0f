//! Who can send to whom, how long it takes, and what gets lost.

use std::sync::Arc;

use hive_election::Frame;
use hive_peer::codec::{decode_frame, encode};

use crate::rng::Rng;
use crate::world::{MS, Micros};

/// No world has more hosts than this.
pub const MAX_HOSTS: usize = 32;

/// A frame on its way, as all its receivers read it.
pub type SharedFrame = Arc<Frame>;

/// What one core says the codec must be able to carry.
pub fn codec_round_trip(frame: &Frame) -> SharedFrame {
    Arc::new(decode_frame(&encode(frame)).expect("the codec reads what it wrote"))
}

/// The two kinds of traffic a fault can hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Peer,
    Redis,
}

/// What happens to a packet from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum PathState {
    #[default]
    Open,
    /// It vanishes.
    Dropped,
    /// It is answered with RST.
    Refused,
    /// It is answered with "no route to host": nobody is known to be there, or to have gone.
    NoRoute,
}

/// The mood of the whole network.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// Frames lost, of a thousand.
    pub loss: u64,
    /// Frames that come twice, of a thousand.
    pub duplicated: u64,
    /// Frames that come late, of a thousand.
    pub delayed: u64,
    /// How late, at most.
    pub max_delay: Micros,
}

impl NetworkConditions {
    pub const PERFECT: NetworkConditions =
        NetworkConditions { loss: 0, duplicated: 0, delayed: 0, max_delay: 0 };
}

/// A link between two hives: which processes hold it, and when each side heard the other one last.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PeerLink {
    /// The lives of the lower and the higher host's hive.
    pub generations: (u32, u32),
    /// When the lower and the higher host last received over it.
    pub received_at: (Micros, Micros),
    /// Whether the lower and the higher host reported its own dial.
    pub dialled: (bool, bool),
    /// When the newest frame to the lower and to the higher host arrives: none overtakes it.
    pub last_arrival: (Micros, Micros),
}

#[derive(Debug)]
pub struct Network {
    peer: [[PathState; MAX_HOSTS]; MAX_HOSTS],
    redis: [[PathState; MAX_HOSTS]; MAX_HOSTS],
    /// What connections of one host to the Redis port of another one meet, beside what the paths do.
    redis_firewall: [[PathState; MAX_HOSTS]; MAX_HOSTS],
    /// When something last went wrong between two hosts (both orders hold the same).
    last_fault_at: [[Micros; MAX_HOSTS]; MAX_HOSTS],
    /// Links by (lower, higher) host.
    links: Vec<Option<PeerLink>>,
    pub conditions: NetworkConditions,
    /// How much longer every packet takes: all hosts are at sites of their own.
    pub extra_latency: Micros,
}

impl Network {
    pub fn new() -> Network {
        Network {
            peer: [[PathState::Open; MAX_HOSTS]; MAX_HOSTS],
            redis: [[PathState::Open; MAX_HOSTS]; MAX_HOSTS],
            redis_firewall: [[PathState::Open; MAX_HOSTS]; MAX_HOSTS],
            last_fault_at: [[0; MAX_HOSTS]; MAX_HOSTS],
            links: vec![None; MAX_HOSTS * MAX_HOSTS],
            conditions: NetworkConditions::PERFECT,
            extra_latency: 0,
        }
    }

    pub fn path(&self, from: usize, to: usize, port: Port) -> PathState {
        match port {
            _ if from == to => PathState::Open,
            Port::Peer => self.peer[from][to],
            Port::Redis => self.redis[from][to],
        }
    }

    /// Whether a connection can be used: both directions carry.
    pub fn is_open(&self, a: usize, b: usize, port: Port) -> bool {
        self.path(a, b, port) == PathState::Open && self.path(b, a, port) == PathState::Open
    }

    /// What a connection from a client's host to the Redis of another host meets.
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

    /// Whether a connection to the Redis of another host can be used.
    pub fn can_reach_redis(&self, client: usize, server: usize) -> bool {
        self.redis_path(client, server) == PathState::Open
    }

    /// Opens or shuts the Redis port of one host for another one.
    pub fn set_firewall(&mut self, now: Micros, client: usize, server: usize, path: PathState) {
        self.redis_firewall[client][server] = path;
        self.record_fault(now, client, server);
    }

    /// Sets one direction of one kind of traffic.
    pub fn set_path(&mut self, now: Micros, from: usize, to: usize, port: Port, path: PathState) {
        let table = match port {
            Port::Peer => &mut self.peer,
            Port::Redis => &mut self.redis,
        };
        table[from][to] = path;
        self.record_fault(now, from, to);
    }

    /// Notes that something went wrong between two hosts.
    pub fn record_fault(&mut self, now: Micros, a: usize, b: usize) {
        self.last_fault_at[a][b] = now;
        self.last_fault_at[b][a] = now;
    }

    /// Notes that something went wrong at one host.
    pub fn record_host_fault(&mut self, now: Micros, host: usize) {
        (0..MAX_HOSTS).for_each(|other| self.record_fault(now, host, other));
    }

    /// Whether all went well between two hosts for this long.
    pub fn is_stable(&self, now: Micros, a: usize, b: usize, duration: Micros) -> bool {
        now - self.last_fault_at[a][b].min(now) >= duration
            && self.is_open(a, b, Port::Peer)
            && self.can_reach_redis(a, b)
            && self.can_reach_redis(b, a)
    }

    /// Whether something went wrong between two hosts within this span.
    pub fn had_fault(&self, now: Micros, a: usize, b: usize, duration: Micros) -> bool {
        now - self.last_fault_at[a][b].min(now) < duration
    }

    pub fn link(&self, a: usize, b: usize) -> Option<PeerLink> {
        self.links[link_index(a, b)]
    }

    pub fn link_mut(&mut self, a: usize, b: usize) -> &mut Option<PeerLink> {
        &mut self.links[link_index(a, b)]
    }

    /// How long a small packet takes.
    pub fn delay(&self, rng: &mut Rng) -> Micros {
        let conditions = self.conditions;
        let base = rng.between(80, 600) + self.extra_latency;
        if conditions.delayed > 0 && rng.chance(conditions.delayed, 1_000) {
            base + rng.between(MS, conditions.max_delay.max(2 * MS))
        } else {
            base
        }
    }

    /// The delays of the copies of one frame that arrive: none, one or two.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_has_a_direction_and_a_port() {
        let mut net = Network::new();
        net.set_path(7, 0, 1, Port::Peer, PathState::Dropped);
        assert_eq!(net.path(0, 1, Port::Peer), PathState::Dropped);
        assert_eq!(net.path(1, 0, Port::Peer), PathState::Open);
        assert!(!net.is_open(1, 0, Port::Peer) && net.is_open(0, 1, Port::Redis));
        net.set_firewall(8, 0, 1, PathState::Refused);
        assert!(net.redis_path(0, 1) == PathState::Refused && net.can_reach_redis(1, 0));
        net.set_firewall(8, 0, 1, PathState::Open);
        net.set_path(9, 0, 1, Port::Peer, PathState::Open);
        assert!(net.is_stable(9 + 5, 1, 0, 5) && !net.is_stable(9 + 4, 1, 0, 5));
    }

    #[test]
    fn bad_conditions_drop_duplicate_and_delay_frames() {
        let (mut net, mut rng) = (Network::new(), Rng::new(3));
        let all_prompt = (0..500).all(|_| net.deliveries(&mut rng)[0].is_some_and(|d| d < MS));
        assert!(all_prompt);
        net.conditions =
            NetworkConditions { loss: 300, duplicated: 300, delayed: 500, max_delay: 40 * MS };
        let all: Vec<_> = (0..500).map(|_| net.deliveries(&mut rng)).collect();
        assert!(all.iter().any(|d| d[0].is_none()));
        assert!(all.iter().any(|d| d[1].is_some()));
        assert!(all.iter().flatten().flatten().any(|d| *d > 20 * MS));
    }
}
