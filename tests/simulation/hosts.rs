//! Hosts and their processes: start, crash, freeze, power, address.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hive_election::{
    Clocks, Election, Epoch, Incarnation, Member, NodeId, NodeProblems, RedisAddr, Route, Settings,
    Time, Version, WallTime,
};

use crate::clients::LIVENESS_TIMEOUT;
use crate::hive::{ObservedState, Sidecar};
use crate::redis::{ReplicaLink, SimRedis};
use crate::story::host_name;
use crate::world::{MS, Micros, SimEvent, World};

pub const PEER_PORT: u16 = 6390;
pub const REDIS_PORT: u16 = 6379;

/// What a stranger's Redis says to our credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignRedis {
    Accepts,
    Rejects,
}

pub struct Host {
    pub host_ip: IpAddr,
    pub powered: bool,
    /// Whether DNS lists it.
    pub listed: bool,
    pub sidecar: Option<Sidecar>,
    pub sidecar_generation: u32,
    pub redis: SimRedis,
    /// No hive of ours: an address that somebody else took.
    pub foreign: Option<ForeignRedis>,
    /// What the wall clock shows beyond virtual time, in milliseconds.
    pub clock_skew_ms: i64,
    pub priority: u32,
    /// An ACL forbids `REPLICAOF NO ONE`.
    pub cannot_promote: bool,
    /// Its grants never leave it (X26).
    pub drops_votes: bool,
    /// Its claims never leave it and come to nothing (X26).
    pub drops_vote_requests: bool,
    /// The CPU is throttled: the loop comes late by 110 to 190 ms, then runs for a little while.
    pub throttled: bool,
    /// Orders reach the Redis this much later, at most.
    pub order_delay: Micros,
    /// Commands take this much longer than usual here, at most.
    pub command_delay: Micros,
    /// A clients' writer runs here.
    pub has_writer: bool,
    /// Takes part without a Redis.
    pub witness: bool,
    /// Its pod was deleted: the Redis stops after the hive, then the address is gone.
    pub terminating: bool,
    /// It will not come back.
    pub deleted: bool,
    /// Its hive has another name.
    pub other_hive_name: bool,
    /// Its hive believes every epoch it hears of, as released ones do.
    pub accepts_any_epoch: bool,
    /// Its `--peer-timeout`.
    pub peer_timeout: Duration,
    /// Its `--quorum`, and how many hosts, from A on, are in its `--members`.
    pub quorum: u32,
    pub members: usize,
    /// Its `--sync-replicas`.
    pub sync_replicas: u32,
    /// Its Redis takes nothing that it shall keep for its node.
    pub rejects_metadata: bool,
    /// The host whose name its hive has: its own, or that of one whose place it takes.
    pub name_index: usize,
    /// Its hive is of a version that knows no terms and no members.
    pub old_version: bool,
}

impl Host {
    /// Ends a script that runs.
    pub fn end_script(&mut self, now: Micros) {
        self.redis.busy_until = self.redis.busy_until.min(now);
    }
}

impl World {
    pub fn add_host(&mut self, number: usize) {
        let redis = SimRedis { alive: false, ..SimRedis::boot(0, &mut self.rng) };
        self.hosts.push(Host {
            host_ip: host_ip(self.config.first_ip, number),
            powered: true,
            listed: true,
            sidecar: None,
            sidecar_generation: 0,
            redis,
            foreign: None,
            clock_skew_ms: 0,
            priority: 100,
            cannot_promote: false,
            drops_votes: false,
            drops_vote_requests: false,
            throttled: false,
            order_delay: 700,
            command_delay: 0,
            has_writer: false,
            witness: false,
            terminating: false,
            deleted: false,
            other_hive_name: false,
            accepts_any_epoch: false,
            peer_timeout: Duration::from_secs(1),
            quorum: self.config.quorum,
            members: self.config.members,
            sync_replicas: self.config.sync_replicas,
            rejects_metadata: false,
            name_index: number,
            old_version: false,
        });
    }

    pub fn node_id(&self, host: usize) -> NodeId {
        NodeId::new(self.hosts[host].host_ip, PEER_PORT)
    }

    pub fn redis_addr(&self, host: usize) -> RedisAddr {
        RedisAddr::new(self.hosts[host].host_ip, REDIS_PORT)
    }

    /// The powered host that has this address.
    pub fn host_at(&self, ip: IpAddr) -> Option<usize> {
        self.hosts.iter().position(|host| host.powered && host.host_ip == ip)
    }

    /// The hive of this life, if it still runs.
    pub fn sidecar(&mut self, host: usize, generation: u32) -> Option<&mut Sidecar> {
        self.hosts[host].sidecar.as_mut().filter(|sidecar| sidecar.generation == generation)
    }

    pub fn clocks(&self, host: usize) -> Clocks {
        let clock_offset =
            self.hosts[host].sidecar.as_ref().map_or(0, |sidecar| sidecar.clock_offset);
        let elapsed = if self.config.clock_frozen { 0 } else { (self.now / MS) as i64 };
        let wall = 1_750_000_000_000 + elapsed + self.hosts[host].clock_skew_ms;
        Clocks {
            now: Time(self.now + clock_offset),
            boot: Time(self.now),
            wall: WallTime(wall as u64),
        }
    }

    /// Tells DNS what is listed now.
    pub fn update_dns(&mut self) {
        let is_own = |host: &&Host| host.listed && host.foreign.is_none() && !host.deleted;
        let listed = self.hosts.iter().filter(is_own);
        let listed = listed.map(|host| host.host_ip).chain(self.dns_extra.iter().copied());
        let nodes = listed.map(|ip| NodeId::new(ip, PEER_PORT)).collect();
        self.dns.set_records(self.now, nodes);
    }

    pub fn start_node(&mut self, host: usize) {
        self.start_redis(host);
        self.start_sidecar(host);
    }

    pub fn start_sidecar(&mut self, host: usize) {
        let machine = &self.hosts[host];
        if machine.sidecar.is_some() || !machine.powered || machine.terminating {
            return;
        }
        let settings = self.settings(host);
        let (me, incarnation) = (settings.me, settings.incarnation);
        let clock_offset = self.rng.between(0, 1 << 40);
        let clocks = Clocks { now: Time(self.now + clock_offset), ..self.clocks(host) };
        let mut election = Election::new(settings, clocks);
        if self.config.with_problems {
            election.set_problems(NodeProblems(u32::MAX << host));
        }
        let status = election.status();
        self.hosts[host].sidecar_generation += 1;
        let generation = self.hosts[host].sidecar_generation;
        self.hosts[host].sidecar = Some(Sidecar {
            election,
            generation,
            me,
            incarnation,
            inbox: VecDeque::new(),
            frozen: false,
            wakes_at: None,
            runs_until: 0,
            tick_at: Micros::MAX,
            clock_offset,
            dial_targets: Vec::new(),
            route: Route::Hold,
            route_no: 0,
            route_id: 0,
            lease_deadline: None,
            liveness_deadline: self.now + LIVENESS_TIMEOUT,
            queued_requests: 0,
            queued_replies: Vec::new(),
            sync_waits: Default::default(),
            orders: [None, None],
            order_no: 0,
            pending_min_replicas: None,
            pending_metadata: [None, None],
            known_run: None,
            stopping_since: None,
            exits_at: None,
            held_since: None,
            reported_reason: String::new(),
            reported_lost_bytes: None,
            reported_leadership: None,
            sessions: crate::sessions::SessionTracker::default(),
            watch: None,
            fence: None,
            fence_no: 0,
            local_silent_since: None,
            observed: ObservedState {
                role: status.role,
                epoch: status.epoch,
                leadership: status.leadership,
            },
            routed_epoch: Epoch(0),
            heartbeat_epoch: Epoch(0),
            heartbeat_number: 0,
        });
        self.invariants.record_identity(host, generation, me, incarnation);
        self.net.record_host_fault(self.now, host);
        self.log(host, || format!("hive starts as {me} {:x}", incarnation.0 >> 48));
        let delay = self.rng.between(0, 30 * MS);
        self.schedule_in(delay / 3, SimEvent::Heartbeat { host, generation });
        self.schedule_in(delay / 2 + 50, SimEvent::DialRound { host, generation });
        self.schedule_in(delay, SimEvent::Resolve { host, generation, repeat: true });
        self.arm_timer(host);
    }

    fn node_ids(&self) -> Vec<NodeId> {
        (0..self.hosts.len()).map(|host| self.node_id(host)).collect()
    }

    fn settings(&mut self, host: usize) -> Settings {
        let mut ablation = self.config.ablation;
        let old_version = self.hosts[host].old_version;
        ablation.no_terms |= old_version;
        ablation.accepts_any_epoch |= self.hosts[host].accepts_any_epoch;
        Settings {
            me: self.node_id(host),
            incarnation: Incarnation(self.rng.next_u64()),
            version: Version::default(),
            redis: self.redis_addr(host),
            priority: self.hosts[host].priority,
            witness: self.hosts[host].witness,
            fixed_peers: if self.config.fixed_peers { self.node_ids() } else { Vec::new() },
            uses_dns: true,
            heartbeat_interval: Duration::from_millis(200),
            peer_timeout: self.hosts[host].peer_timeout,
            redis_timeout: Duration::from_secs(7),
            election_timeout: Duration::from_millis(250),
            bootstrap_timeout: Duration::from_secs(10),
            last_copy_timeout: Duration::from_secs(60),
            quorum: self.hosts[host].quorum,
            member_name: if old_version {
                String::new()
            } else {
                host_name(self.hosts[host].name_index).into()
            },
            place: Default::default(),
            members: if old_version { Vec::new() } else { self.listed_members(host) },
            min_replicas: self.config.min_replicas,
            sync_replicas: self.hosts[host].sync_replicas,
            sync_preferred: self.config.sync_preferred,
            has_rescue_dir: self.config.rescue,
            has_restore_source: self.config.restores,
            seed: self.rng.next_u64(),
            ablation,
        }
    }

    fn listed_members(&self, host: usize) -> Vec<Member> {
        let witness = |index: usize| self.hosts.get(index).is_some_and(|machine| machine.witness);
        let listed = 0..self.hosts[host].members;
        listed
            .map(|index| Member { name: host_name(index).into(), witness: witness(index) })
            .collect()
    }

    /// The hive is killed; its host closes its connections.
    pub fn crash_sidecar(&mut self, host: usize) {
        if self.hosts[host].sidecar.take().is_none() {
            return;
        }
        self.net.record_host_fault(self.now, host);
        self.log(host, || "hive dies".into());
        self.reset_links_of_dead_sidecars();
    }

    pub fn start_redis(&mut self, host: usize) {
        let machine = &self.hosts[host];
        if machine.redis.alive || !machine.powered || machine.witness || machine.terminating {
            return;
        }
        let generation = self.hosts[host].redis.generation + 1;
        self.hosts[host].redis = SimRedis::boot(generation, &mut self.rng);
        let run_id = self.hosts[host].redis.run_id;
        self.invariants.redis_started_at[host] = self.now;
        self.net.record_host_fault(self.now, host);
        self.log(host, || format!("redis starts empty, run {run_id:?}"));
        self.notify_redis_change(host, 2 * MS);
    }

    /// The Redis is killed: what it held is gone, and its host closes its connections.
    pub fn crash_redis(&mut self, host: usize) {
        if !self.hosts[host].redis.alive {
            return;
        }
        let redis = &mut self.hosts[host].redis;
        redis.alive = false;
        redis.queued.clear();
        let generation = redis.generation;
        self.net.record_host_fault(self.now, host);
        self.log(host, || "redis dies".into());
        self.notify_redis_change(host, 500);
        self.notify_replicas_of_crash(host, generation);
    }

    pub fn crash_node(&mut self, host: usize) {
        self.crash_redis(host);
        self.crash_sidecar(host);
    }

    /// The host vanishes: nobody gets an answer, not even a refusal.
    pub fn power_off(&mut self, host: usize) {
        self.log(host, || "host vanishes".into());
        self.net.record_host_fault(self.now, host);
        self.hosts[host].powered = false;
        self.hosts[host].sidecar = None;
        self.hosts[host].redis.alive = false;
        self.hosts[host].redis.queued.clear();
    }

    /// The host is back, with nothing running.
    pub fn power_on(&mut self, host: usize) {
        self.hosts[host].powered = true;
        self.net.record_host_fault(self.now, host);
        self.reset_links_of_dead_sidecars();
    }

    /// The pod comes back as another one: new address, both processes new.
    pub fn move_to(&mut self, host: usize, ip: IpAddr) {
        self.power_off(host);
        self.hosts[host].host_ip = ip;
        self.power_on(host);
        self.log(host, || format!("comes back as {ip}"));
        self.update_dns();
        self.start_node(host);
    }

    /// The hives beside this Redis and those that watch it look again soon.
    pub fn notify_redis_change(&mut self, host: usize, max_delay: Micros) {
        let generation = self.hosts[host].redis.generation;
        for other in 0..self.hosts.len() {
            let Some(sidecar) = self.hosts[other].sidecar.as_ref() else { continue };
            let watches =
                sidecar.watch.as_ref().and_then(|watch| watch.process) == Some((host, generation));
            if other == host || (watches && self.net.can_reach_redis(other, host)) {
                let generation = sidecar.generation;
                let delay = self.rng.between(100, max_delay.max(200));
                self.schedule_in(delay, SimEvent::Poll { host: other, generation });
            }
        }
    }

    /// Whether a Redis has everything its master has, over a link that is up.
    pub fn is_caught_up(&self, host: usize, master: usize) -> bool {
        let (redis, source) = (&self.hosts[host].redis, &self.hosts[master].redis);
        host == master
            || (redis.alive
                && matches!(redis.link, ReplicaLink::Up { .. })
                && redis.data == source.data
                && redis.offset == source.offset)
    }
}

/// The address of a host as the world begins.
pub fn host_ip(first: u8, number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, first + number as u8))
}
