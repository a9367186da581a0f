//! Hosts and the life cycle of their processes: start, crash, power loss, freeze, graceful stop,
//! and the replacement of pods.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hive_election::{Clocks, Input, NodeId, RedisAddr, RunId, Time, WallTime};

use crate::history::Dataset;
use crate::redis::{FullSync, ReplicaLink, Server, SimRedis};
use crate::sidecar::Sidecar;
use crate::volumes::SimVolume;
use crate::world::{MS, Micros, SimEvent, World};

pub const PEER_PORT: u16 = 6390;

pub const REDIS_PORT: u16 = 6379;

/// No new pod is created in a world with this many hosts: larger worlds would only run longer.
const MAX_PODS: usize = 12;

/// One pod: its address, its sidecar and its Redis, their flags, and its lasting faults.
pub struct Host {
    pub ip: IpAddr,
    /// Whether the machine is on. If it is off, connections to it get no answer.
    pub(crate) powered: bool,
    /// Whether DNS lists its address.
    pub listed: bool,
    pub sidecar: Option<Sidecar>,
    pub(crate) sidecar_generation: u32,
    pub redis: SimRedis,
    /// Only used with `SimConfig::persistence`.
    pub volume: SimVolume,
    /// Set if the host is no node of the hive, but runs an unrelated Redis on a reused address.
    pub(crate) foreign: Option<ForeignRedis>,
    /// The host is the old server or the loader of [`crate::operations`].
    pub(crate) outside: bool,
    /// How far its wall clock is ahead of virtual time.
    pub clock_skew_ms: i64,
    pub priority: u32,
    /// The version of its Redis from the next start on.
    pub server: Server,
    /// How long its Redis takes to load any data, if that is slower than `SimConfig::load_time`.
    pub slow_load: Option<Micros>,
    /// An ACL of its Redis forbids `REPLICAOF NO ONE`.
    pub cannot_promote: bool,
    /// A fault: the sidecar's votes are never sent.
    pub drops_votes: bool,
    /// A fault: the sidecar's vote requests are never sent, and its orders to promote a Redis are
    /// never answered.
    pub drops_vote_requests: bool,
    /// Its CPU is throttled: the event loop wakes 110 to 190 ms late, and then runs briefly.
    pub throttled: bool,
    /// The longest time that an order takes to reach a Redis, and its reply to return.
    pub order_delay: Micros,
    /// A third of the client commands at its Redis are delayed by up to this time.
    pub command_delay: Micros,
    /// A client writes through its proxy.
    pub has_writer: bool,
    /// Its sidecar takes part in elections without a Redis.
    pub witness: bool,
    /// The pod is being deleted: first its sidecar exits, then its Redis, and then its address is
    /// removed from DNS.
    pub(crate) terminating: bool,
    /// The deletion is complete, and the host never returns.
    pub deleted: bool,
    /// Its sidecar has another `--name` than the other nodes.
    pub(crate) other_hive_name: bool,
    /// Its sidecar accepts any epoch that a frame mentions, as the first release does.
    pub accepts_any_epoch: bool,
    pub peer_timeout: Duration,
    pub quorum: u32,
    /// The length of this host's `--members`, which lists the first hosts: A, B, C and so on.
    pub members: usize,
    pub sync_replicas: u32,
    /// `--wait-for-all-volumes`. To its peers, a node of protocol 1.10 looks the same.
    pub waits_for_all_volumes: bool,
    /// Its sidecar cannot store metadata, such as the term of the copy, in Redis.
    pub rejects_metadata: bool,
    /// The index of the host whose letter (A, B, ...) is this host's `--member-name`. It is this
    /// host's own index, unless the pod has taken the name of another one.
    pub name_index: usize,
    /// Its sidecar is of the first release, which knows neither terms nor members.
    pub old_version: bool,
    /// Its sidecar ranks copies like a node of protocol 1.8.
    pub ranks_by_term_only: bool,
    /// When a client of this host last got a successful reply.
    pub last_ack_at: Micros,
    /// The run id of a local Redis whose data may be replaced by less data without a violation. It
    /// is set when this node steps down for a leader with more replicas (ELECTION 5) or one that
    /// more nodes reach (4.11), or when an operator sends the Redis an order or discards its copy.
    pub(crate) discardable_run: Option<(RunId, crate::fault_model::Boundary)>,
    /// Since when this node has been leading although its Redis is no longer the master that it
    /// announced (INV-32).
    pub(crate) false_leader_since: Option<Micros>,
}

/// Whether an unrelated Redis accepts the credentials of the hive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignRedis {
    Accepts,
    Rejects,
}

/// The address `10.0.0.x`, where `x` is `first + number`.
pub fn host_ip(first: u8, number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, first + number as u8))
}

/// Addresses, clocks and DNS records.
impl World {
    pub(crate) fn add_host(&mut self, number: usize) {
        let mut redis = SimRedis::boot(0, &mut self.rng);
        redis.alive = false;
        self.hosts.push(Host {
            ip: host_ip(self.config.first_ip, number),
            powered: true,
            listed: true,
            sidecar: None,
            sidecar_generation: 0,
            redis,
            volume: SimVolume::default(),
            foreign: None,
            outside: false,
            clock_skew_ms: 0,
            priority: 100,
            server: Server::REDIS_7_0,
            slow_load: None,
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
            waits_for_all_volumes: false,
            rejects_metadata: false,
            name_index: number,
            old_version: false,
            ranks_by_term_only: false,
            last_ack_at: 0,
            discardable_run: None,
            false_leader_since: None,
        });
    }

    pub fn node_id(&self, host: usize) -> NodeId {
        NodeId::new(self.hosts[host].ip, PEER_PORT)
    }

    pub(crate) fn node_ids(&self) -> Vec<NodeId> {
        (0..self.hosts.len()).map(|host| self.node_id(host)).collect()
    }

    pub fn redis_addr(&self, host: usize) -> RedisAddr {
        RedisAddr::new(self.hosts[host].ip, REDIS_PORT)
    }

    /// The powered host with this address.
    pub(crate) fn host_at(&self, ip: IpAddr) -> Option<usize> {
        self.hosts.iter().position(|host| host.powered && host.ip == ip)
    }

    /// The hosts that belong to the hive: neither foreign, outside nor deleted.
    pub(crate) fn own_hosts(&self) -> Vec<usize> {
        let is_own = |host: &usize| {
            let machine = &self.hosts[*host];
            machine.foreign.is_none() && !machine.outside && !machine.deleted
        };
        (0..self.hosts.len()).filter(is_own).collect()
    }

    pub(crate) fn clocks(&self, host: usize) -> Clocks {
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

    /// Updates the DNS records after `listed`, `deleted` or the address of a host has changed.
    pub fn update_dns(&mut self) {
        let is_own = |host: &&Host| host.listed && host.foreign.is_none() && !host.deleted;
        let listed = self.hosts.iter().filter(is_own);
        let listed = listed.map(|host| host.ip).chain(self.dns_extra.iter().copied());
        let nodes = listed.map(|ip| NodeId::new(ip, PEER_PORT)).collect();
        self.dns.set_records(self.now, nodes);
    }
}

/// Starts and crashes.
impl World {
    /// Starts the Redis and the sidecar of a host, unless they are running.
    pub fn start_node(&mut self, host: usize) {
        self.start_redis(host);
        self.start_sidecar(host);
    }

    pub fn start_redis(&mut self, host: usize) {
        let machine = &self.hosts[host];
        if machine.redis.alive || !machine.powered || machine.witness || machine.terminating {
            return;
        }
        let generation = self.hosts[host].redis.generation + 1;
        let (server, backlog_bytes) = (self.hosts[host].server, self.config.backlog_bytes);
        self.hosts[host].redis = SimRedis::boot(generation, &mut self.rng);
        self.hosts[host].redis.backlog_bytes = backlog_bytes;
        self.hosts[host].redis.set_server(server);
        let run_id = self.hosts[host].redis.run_id;
        self.net.record_host_fault(self.now, host);
        self.log(host, || format!("redis starts empty, run {run_id:?}"));
        self.load_files(host);
        self.notify_redis_change(host, 2 * MS);
    }

    /// Kills the sidecar. The kernel closes its connections, so its peers notice at once.
    pub fn crash_sidecar(&mut self, host: usize) {
        if self.hosts[host].sidecar.take().is_none() {
            return;
        }
        self.net.record_host_fault(self.now, host);
        self.log(host, || "sidecar dies".into());
        self.reset_links_of_dead_sidecars();
    }

    /// Kills the Redis. Its data is lost, and the kernel closes its connections.
    pub fn crash_redis(&mut self, host: usize) {
        if !self.hosts[host].redis.alive {
            return;
        }
        self.write_files(host);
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

    /// Makes the machine vanish. No connection is closed or refused, so peers only notice silence.
    pub fn power_off(&mut self, host: usize) {
        self.log(host, || "host vanishes".into());
        self.cut_volume_power(host);
        self.net.record_host_fault(self.now, host);
        self.hosts[host].powered = false;
        self.hosts[host].sidecar = None;
        self.hosts[host].redis.alive = false;
        self.hosts[host].redis.queued.clear();
    }

    /// Brings the machine back, without starting any process.
    pub fn power_on(&mut self, host: usize) {
        self.hosts[host].powered = true;
        self.net.record_host_fault(self.now, host);
        self.reset_links_of_dead_sidecars();
    }

    /// Replaces the pod with an empty one at another address.
    pub fn move_to(&mut self, host: usize, ip: IpAddr) {
        self.power_off(host);
        self.hosts[host].ip = ip;
        self.power_on(host);
        self.log(host, || format!("comes back as {ip}"));
        self.update_dns();
        self.start_node(host);
    }

    /// Kills the Redis and restarts it. It then loads its old data from its disk for `duration`.
    pub fn restart_from_disk(&mut self, host: usize, duration: Micros) {
        let data = self.data(host);
        self.crash_redis(host);
        self.start_redis(host);
        self.load_from_disk(host, data, duration);
    }

    /// Lets a Redis that has just started load `data` for `duration`.
    pub(crate) fn load_from_disk(&mut self, host: usize, data: Dataset, duration: Micros) {
        let (started, until) = (self.now, self.now + duration);
        let redis = &mut self.hosts[host].redis;
        let (generation, link_no, replid) = (redis.generation, redis.link_no, redis.replid);
        let from = (host, generation);
        redis.link = ReplicaLink::Loading(FullSync {
            from,
            replid,
            offset: 0,
            data,
            started_at: started,
            ends_at: until,
        });
        self.schedule_at(until, SimEvent::FullSyncStep { host, generation, link_no });
    }

    /// Starts a node as if its Redis had loaded an RDB file. `file` is a snapshot of an earlier
    /// Redis, from which the data, replication id and offset are taken.
    pub fn start_from_file(&mut self, host: usize, file: &SimRedis) {
        self.start_node(host);
        let redis = &mut self.hosts[host].redis;
        (redis.data, redis.replid, redis.offset) = (file.data, file.replid, file.offset);
    }

    /// Adds a host with an unrelated Redis, a master with data of its own. Returns the new host.
    pub fn add_foreign_redis(&mut self, ip: IpAddr, foreign: ForeignRedis) -> usize {
        let host = self.hosts.len();
        self.add_host(host);
        self.hosts[host].ip = ip;
        self.hosts[host].listed = false;
        self.hosts[host].foreign = Some(foreign);
        self.start_redis(host);
        let mut data = self.history.new_lineage();
        (0..self.rng.between(1, 40)).for_each(|_| {
            self.history.write(&mut data);
        });
        let redis = &mut self.hosts[host].redis;
        redis.promote(&mut self.rng);
        redis.open_backlog(&mut self.rng);
        redis.data = data;
        redis.offset += self.rng.between(100, 1 << 20);
        self.log(host, || format!("a foreign redis takes {ip} ({foreign:?})"));
        host
    }
}

/// Stalls and closed connections.
impl World {
    /// Stops the process for `duration`, as SIGSTOP does. Its connections stay open.
    pub fn freeze_sidecar(&mut self, host: usize, duration: Micros) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut().filter(|sidecar| !sidecar.frozen)
        else {
            return;
        };
        sidecar.frozen = true;
        self.net.record_host_fault(self.now, host);
        self.log(host, || format!("sidecar is frozen for {} ms", duration / MS));
        self.schedule_in(duration, SimEvent::ThawSidecar { host });
    }

    /// Lets a frozen sidecar continue. Its proxies run before its event loop, which is the
    /// dangerous order: they still have the route from before the freeze.
    pub fn thaw_sidecar(&mut self, host: usize) {
        self.net.record_host_fault(self.now, host);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut().filter(|sidecar| sidecar.frozen)
        else {
            return;
        };
        sidecar.frozen = false;
        let generation = sidecar.generation;
        self.log(host, || "sidecar wakes".into());
        self.restart_hold_timer(host);
        self.resume_proxies(host);
        self.handle_wake(host, generation);
    }

    /// Stops the process for `duration`, as SIGSTOP does. Commands wait in its sockets.
    pub fn freeze_redis(&mut self, host: usize, duration: Micros) {
        if self.hosts[host].redis.alive && !self.hosts[host].redis.frozen {
            self.hosts[host].redis.frozen = true;
            self.net.record_host_fault(self.now, host);
            self.log(host, || format!("redis is frozen for {} ms", duration / MS));
            self.schedule_in(duration, SimEvent::ThawRedis { host });
        }
    }

    pub fn thaw_redis(&mut self, host: usize) {
        self.net.record_host_fault(self.now, host);
        if self.hosts[host].redis.alive && self.hosts[host].redis.frozen {
            self.hosts[host].redis.frozen = false;
            self.log(host, || "redis wakes".into());
            self.execute_queued(host);
            self.notify_redis_change(host, 500);
        }
    }

    /// Makes the Redis answer every command with `-BUSY` for `duration`.
    pub fn run_slow_script(&mut self, host: usize, duration: Micros) {
        self.net.record_host_fault(self.now, host);
        self.hosts[host].redis.busy_until = self.now + duration;
        self.log(host, || format!("redis is busy for {} ms", duration / MS));
        self.notify_redis_change(host, 500);
    }

    /// `CLIENT KILL TYPE normal`: the Redis closes the connections of all sidecars, and accepts new
    /// ones.
    pub fn kill_connections(&mut self, host: usize) {
        self.log(host, || "redis closes all connections of clients".into());
        let generation = self.hosts[host].redis.generation;
        self.notify_redis_change(host, 500);
        for other in &mut self.hosts {
            let watch = other.sidecar.as_mut().and_then(|sidecar| sidecar.watch.as_mut());
            if let Some(watch) = watch.filter(|watch| watch.process == Some((host, generation))) {
                watch.process = None;
            }
        }
    }
}

/// Graceful stops, and the replacement of pods.
impl World {
    /// Sends SIGTERM to the sidecar. A second signal ends it at once.
    pub fn stop_sidecar(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let (generation, second_signal) =
            (sidecar.generation, sidecar.stopping_since.replace(now).is_some());
        if second_signal {
            self.log(host, || "sidecar gets a second SIGTERM".into());
            return self.exit_sidecar(host);
        }
        self.log(host, || "sidecar gets SIGTERM".into());
        self.deliver(host, generation, Input::Stop);
    }

    /// Deletes the pod as Kubernetes does: the sidecar gets SIGTERM, and when it has exited, the
    /// Redis ends and the address is removed from DNS.
    pub fn delete_pod(&mut self, host: usize) {
        if self.hosts[host].terminating {
            return;
        }
        self.hosts[host].terminating = true;
        if self.hosts[host].sidecar.is_none() {
            return self.exit_sidecar(host);
        }
        self.stop_sidecar(host);
    }

    /// Executes `Action::Exit`: the sidecar will exit when its clients have left.
    pub fn start_drain(&mut self, host: usize) {
        let (shortest, longest) = self.config.drain_time;
        let drain = self.rng.between(shortest, longest);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.exits_at = Some(self.now + drain);
        let generation = sidecar.generation;
        self.log(host, || format!("sidecar may exit, in {} ms", drain / MS));
        // The check for the last copy is skipped if the sidecar last saw its master without keys,
        // because the sidecar may not know of the first write yet. It must cancel its exit once it
        // sees that write, which `handle_drain_end` checks.
        let copy = self.running_sidecar(host).election.local_copy().0.map(|copy| copy.info);
        if !copy.is_some_and(|info| info.upstream.is_none() && info.keys == 0) {
            self.check_last_copy(host);
        }
        self.schedule_in(drain, SimEvent::DrainEnd { host, generation });
    }

    /// Executes `Action::CancelExit`: the hive needs this node again, so the sidecar stays.
    pub(crate) fn cancel_drain(&mut self, host: usize) {
        let now = self.now;
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.exits_at = None;
            sidecar.stopping_since = Some(now);
            self.log(host, || "sidecar must stay".into());
        }
    }

    /// The last client has left. The sidecar exits if the election, with all inputs processed,
    /// still allows it.
    pub(crate) fn handle_drain_end(&mut self, host: usize, generation: u32) {
        let now = self.now;
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.exits_at.is_none_or(|at| now < at) {
            return;
        }
        if sidecar.frozen
            || sidecar.election.deadline().0 <= now + sidecar.clock_offset
            || !sidecar.election.confirm_exit()
        {
            return self.schedule_in(50 * MS, SimEvent::DrainEnd { host, generation });
        }
        self.check_last_copy(host);
        self.exit_sidecar(host);
    }

    /// Ends the sidecar. If its pod is being deleted, also ends the Redis and removes the host.
    pub(crate) fn exit_sidecar(&mut self, host: usize) {
        self.crash_sidecar(host);
        if std::mem::take(&mut self.hosts[host].volume.stops_redis) {
            self.shut_down_redis(host);
        }
        if self.hosts[host].terminating && !self.hosts[host].deleted {
            self.crash_redis(host);
            self.hosts[host].deleted = true;
            self.hosts[host].has_writer = false;
            self.power_off(host);
            self.update_dns();
        }
    }

    /// Starts an empty pod at a new address. Returns `None` if the world has `MAX_PODS` hosts.
    pub fn new_pod(&mut self) -> Option<usize> {
        let host = self.add_pod_host()?;
        self.start_node(host);
        Some(host)
    }

    /// Starts an empty pod at a new address, with the member name of the host `name_index`.
    pub fn new_pod_named(&mut self, name_index: usize) -> usize {
        let host = self.add_pod_host().expect("the world has fewer than MAX_PODS hosts");
        self.hosts[host].name_index = name_index;
        self.start_node(host);
        host
    }

    /// Starts an empty pod whose sidecar has another `--name`, but is listed in the same DNS
    /// record.
    pub fn new_pod_of_other_hive(&mut self) -> usize {
        let host = self.add_pod_host().expect("the world has fewer than MAX_PODS hosts");
        self.hosts[host].other_hive_name = true;
        self.start_node(host);
        host
    }

    fn add_pod_host(&mut self) -> Option<usize> {
        let host = self.hosts.len();
        if host >= MAX_PODS {
            return None;
        }
        self.add_host(host);
        let taken = |ip| self.hosts[..host].iter().any(|machine| machine.ip == ip);
        let free = (0..60).map(|n| host_ip(180, n)).find(|ip| !taken(*ip));
        self.hosts[host].ip = free.unwrap_or(self.hosts[host].ip);
        self.net.record_host_fault(self.now, host);
        self.update_dns();
        let ip = self.hosts[host].ip;
        self.log(host, || format!("a new pod, {ip}"));
        Some(host)
    }

    /// One step of a rolling update: starts a new pod, waits up to `wait` for its copy to be in
    /// sync, and deletes the old pod. Returns the new host.
    pub fn replace_pod(&mut self, old: usize, wait: Micros) -> Option<usize> {
        let new = self.new_pod()?;
        if self.hosts[old].has_writer {
            self.start_writer(new);
        }
        self.run_until(wait, |world| world.is_in_sync(new));
        self.delete_pod(old);
        Some(new)
    }
}
