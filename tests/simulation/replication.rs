//! Replication between Redis processes: connecting, full syncs, the stream.

use hive_election::RedisAddr;

use crate::hosts::ForeignRedis;
use crate::redis::{FullSync, PsyncReply, ReplicaLink};
use crate::world::{MS, Micros, SEC, SimEvent, World};

/// `min-replicas-max-lag`
const MAX_REPLICA_LAG: Micros = 10 * SEC;

impl World {
    /// A replica tries to connect to its master and asks for the stream.
    pub fn connect_replica(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if !redis.alive || redis.generation != generation || redis.link_no != link_no {
            return;
        }
        let Some(upstream) = redis.upstream.filter(|_| redis.link == ReplicaLink::Down) else {
            return;
        };
        let retry = SimEvent::ReplicaConnect { host, generation, link_no };
        if upstream == RedisAddr::DETACHED {
            return;
        }
        if redis.frozen {
            return self.schedule_in(100 * MS, retry);
        }
        let Some(master) = self.host_at(upstream.ip).filter(|master| *master != host) else {
            return self.schedule_in(SEC, retry);
        };
        let source = &self.hosts[master].redis;
        let open = self.net.can_reach_redis(host, master);
        if open && source.alive && (source.frozen || source.is_busy(self.now)) {
            // Accepted by the kernel: answered when it wakes.
            return self.schedule_in(20 * MS, retry);
        }
        if !open || !source.alive || self.hosts[master].foreign == Some(ForeignRedis::Rejects) {
            return self.schedule_in(SEC, retry);
        }
        match source.psync_reply(&self.hosts[host].redis) {
            PsyncReply::Refused => self.schedule_in(SEC, retry),
            PsyncReply::Partial => self.partial_resync(host, master),
            PsyncReply::Full => self.start_full_sync(host, master),
        }
    }

    fn partial_resync(&mut self, host: usize, master: usize) {
        self.check_partial_resync(host, master);
        let from = (master, self.hosts[master].redis.generation);
        let replid = self.hosts[master].redis.replid;
        let redis = &mut self.hosts[host].redis;
        let generation = redis.generation;
        redis.stream_starts_at = 0;
        let changed = redis.continue_from(from, replid);
        self.put_online(host, master);
        self.log(host, || {
            format!("redis continues the stream of {}", crate::story::host_name(master))
        });
        if changed {
            self.disconnect_replicas(host, generation);
        }
        self.notify_redis_change(host, 30 * MS);
        self.send_stream(host);
    }

    fn start_full_sync(&mut self, host: usize, master: usize) {
        self.invariants.full_syncs += 1;
        let source = &mut self.hosts[master].redis;
        let new_replid = source.backlog_start.is_none();
        source.open_backlog(&mut self.rng);
        let (low, high) = self.config.transfer_time;
        let sync = FullSync {
            from: (master, source.generation),
            replid: source.replid,
            offset: source.offset,
            data: source.data,
            started_at: self.now,
            ends_at: self.now + self.rng.between(low, high),
        };
        let redis = &mut self.hosts[host].redis;
        redis.start_transfer(sync);
        let (generation, link_no) = (redis.generation, redis.link_no);
        self.log(host, || {
            format!("redis begins a full sync from {}", crate::story::host_name(master))
        });
        self.schedule_at(sync.ends_at, SimEvent::FullSyncStep { host, generation, link_no });
        self.notify_redis_change(host, 30 * MS);
        if new_replid {
            self.notify_redis_change(master, 30 * MS);
        }
    }

    /// A transfer or a load has come to its end.
    pub fn advance_full_sync(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if !redis.alive || redis.generation != generation {
            return;
        }
        match redis.link {
            ReplicaLink::Transfer(sync) if redis.link_no == link_no => {
                let (master, source_generation) = sync.from;
                let source_alive = self.hosts[master].redis.alive
                    && self.hosts[master].redis.generation == source_generation;
                if !source_alive && self.hosts[master].powered {
                    return self.drop_master_link(host);
                }
                let stalled = redis.frozen
                    || !source_alive
                    || self.hosts[master].redis.frozen
                    || !self.net.can_reach_redis(host, master);
                if stalled {
                    return self.schedule_in(
                        50 * MS,
                        SimEvent::FullSyncStep { host, generation, link_no },
                    );
                }
                self.start_load(host, sync, link_no);
            }
            ReplicaLink::Loading(sync) if sync.ends_at <= self.now => {
                if redis.frozen {
                    return self.schedule_in(
                        50 * MS,
                        SimEvent::FullSyncStep { host, generation, link_no },
                    );
                }
                self.finish_load(host, sync);
            }
            _ => {}
        }
    }

    fn start_load(&mut self, host: usize, sync: FullSync, link_no: u32) {
        self.check_flush(host, sync);
        let (low, high) = self.config.load_time;
        let until = self.now + self.rng.between(low, high);
        let generation = self.hosts[host].redis.generation;
        let load = FullSync { started_at: self.now, ends_at: until, ..sync };
        self.hosts[host].redis.start_load(load);
        self.log(host, || format!("redis flushes and loads {} keys", sync.data.keys()));
        self.disconnect_replicas(host, generation);
        self.schedule_at(until, SimEvent::FullSyncStep { host, generation, link_no });
        self.notify_redis_change(host, 30 * MS);
    }

    fn finish_load(&mut self, host: usize, sync: FullSync) {
        let (master, source_generation) = sync.from;
        if master == host {
            self.hosts[host].redis.finish_disk_load(sync.data);
            self.log(host, || "redis has read its own file".into());
            return self.notify_redis_change(host, 30 * MS);
        }
        let source = &self.hosts[master].redis;
        let follows = self.hosts[host].redis.upstream == Some(self.redis_addr(master));
        let link_up = follows
            && source.alive
            && source.generation == source_generation
            && source.replid == sync.replid
            && self.net.can_reach_redis(host, master);
        let redis = &mut self.hosts[host].redis;
        redis.finish_load(sync, link_up);
        let (generation, link_no) = (redis.generation, redis.link_no);
        self.log(host, || {
            format!("redis has loaded, link {}", if link_up { "up" } else { "down" })
        });
        if link_up {
            self.put_online(host, master);
            // The master sends nothing before an acknowledgement that came when it was ready for it. The
            // replica sends one when it has loaded, which may be too early, and then one a second.
            let early = self.rng.chance(1, 3);
            let wait = if early { self.rng.between(0, SEC) } else { 0 };
            self.hosts[host].redis.stream_starts_at = self.now + wait;
            self.schedule_in(wait, SimEvent::StreamStart { host, generation, link_no });
        } else {
            self.schedule_in(300, SimEvent::ReplicaConnect { host, generation, link_no });
        }
        self.notify_redis_change(host, 30 * MS);
    }

    /// The replicas of this process lose it: they connect again at once.
    pub fn disconnect_replicas(&mut self, master: usize, generation: u32) {
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let from = match redis.link {
                ReplicaLink::Up { from } => from,
                ReplicaLink::Transfer(sync) => sync.from,
                ReplicaLink::Loading(_) | ReplicaLink::Down => continue,
            };
            if !redis.alive || from != (master, generation) {
                continue;
            }
            if self.net.can_reach_redis(host, master) {
                self.drop_master_link(host);
            } else {
                let (generation, link_no) = (redis.generation, redis.link_no);
                self.hosts[host].redis.close_pending = true;
                self.schedule_in(20 * MS, SimEvent::MasterClosed { host, generation, link_no });
            }
        }
    }

    /// A killed master's replicas hear of it after what its kernel still sends them.
    pub fn notify_replicas_of_crash(&mut self, master: usize, master_generation: u32) {
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let from = match redis.link {
                ReplicaLink::Up { from } => from,
                ReplicaLink::Transfer(sync) => sync.from,
                ReplicaLink::Loading(_) | ReplicaLink::Down => continue,
            };
            if redis.alive
                && from == (master, master_generation)
                && self.net.can_reach_redis(host, master)
            {
                let (generation, link_no) = (redis.generation, redis.link_no);
                let delay = self.net.delay(&mut self.rng).max(700);
                self.schedule_in(delay, SimEvent::MasterClosed { host, generation, link_no });
            }
        }
    }

    pub fn handle_master_closed(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if !redis.alive || redis.generation != generation || redis.link_no != link_no {
            return;
        }
        let close_pending = redis.close_pending
            && match redis.link {
                ReplicaLink::Up { from: (master, _) } => !self.net.can_reach_redis(host, master),
                _ => false,
            };
        if close_pending {
            self.schedule_in(20 * MS, SimEvent::MasterClosed { host, generation, link_no });
        } else {
            self.drop_master_link(host);
        }
    }

    fn drop_master_link(&mut self, host: usize) {
        let redis = &mut self.hosts[host].redis;
        redis.drop_link();
        let (generation, link_no) = (redis.generation, redis.link_no);
        self.log(host, || "redis loses its master link".into());
        self.schedule_in(400, SimEvent::ReplicaConnect { host, generation, link_no });
        self.notify_redis_change(host, 30 * MS);
    }

    /// Sends a replica what it lacks; the stream then feeds itself.
    pub fn send_stream(&mut self, host: usize) {
        let redis = &self.hosts[host].redis;
        let ReplicaLink::Up { from: (master, master_generation) } = redis.link else { return };
        let source = &self.hosts[master].redis;
        // Another process may run on that host by now.
        if redis.close_pending
            || self.now < redis.stream_starts_at
            || source.generation != master_generation
        {
            return;
        }
        let (generation, link_no) = (redis.generation, redis.link_no);
        let (offset, data) = (source.offset, source.data);
        let delay = self.net.delay(&mut self.rng);
        self.schedule_in(delay, SimEvent::StreamData { host, generation, link_no, offset, data });
    }

    /// The master begins to send the stream to a replica that has loaded its copy.
    pub fn start_stream(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if redis.alive && (redis.generation, redis.link_no) == (generation, link_no) {
            self.send_stream(host);
        }
    }

    /// A replica is attached: its master counts it at once.
    fn put_online(&mut self, host: usize, master: usize) {
        self.hosts[host].redis.acked_at = self.now;
        self.count_good_replicas(master);
    }

    fn count_good_replicas(&mut self, master: usize) {
        let from = (master, self.hosts[master].redis.generation);
        let good = |host: &&crate::hosts::Host| {
            let redis = &host.redis;
            redis.alive
                && redis.link == ReplicaLink::Up { from }
                && self.now - redis.acked_at <= MAX_REPLICA_LAG
        };
        let good = self.hosts.iter().filter(good).count() as u32;
        self.hosts[master].redis.good_replicas = good;
    }

    /// Once a second a master counts the replicas whose last acknowledgement is young, and every replica
    /// sends one.
    pub fn send_replica_acks(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].redis.alive && !self.hosts[host].redis.frozen {
                self.count_good_replicas(host);
            }
        }
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let ReplicaLink::Up { from: (master, _) } = redis.link else { continue };
            if redis.alive
                && !redis.frozen
                && !redis.close_pending
                && self.net.can_reach_redis(host, master)
            {
                self.hosts[host].redis.acked_at = self.now;
            }
        }
    }

    /// What a master wrote goes to all its replicas.
    pub fn send_stream_to_all(&mut self, master: usize) {
        let from = (master, self.hosts[master].redis.generation);
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            if redis.alive && redis.link == (ReplicaLink::Up { from }) {
                self.send_stream(host);
            }
        }
    }

    pub fn handle_stream_data(
        &mut self,
        host: usize,
        generation: u32,
        link_no: u32,
        offset: u64,
        data: crate::history::Dataset,
    ) {
        let redis = &self.hosts[host].redis;
        let ReplicaLink::Up { from: (master, _) } = redis.link else { return };
        let gone = !self.hosts[master].powered;
        if gone || !redis.alive || redis.generation != generation || redis.link_no != link_no {
            return;
        }
        if redis.frozen || !self.net.can_reach_redis(host, master) {
            // A kernel keeps it and sends it again, also for a sender that was killed.
            let retry = SimEvent::StreamData { host, generation, link_no, offset, data };
            return self.schedule_in(100 * MS, retry);
        }
        if offset > redis.offset || (offset == redis.offset && data != redis.data) {
            self.hosts[host].redis.apply_stream(offset, data);
            self.send_stream_to_all(host);
        }
    }

    /// Once a second Redis looks after its link: one whose other end is gone breaks when that can be told.
    pub fn drop_links_to_dead_masters(&mut self) {
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let ReplicaLink::Up { from: (master, generation) } = redis.link else { continue };
            let Some(upstream) = redis.upstream else { continue };
            if !redis.alive || redis.frozen {
                continue;
            }
            let upstream_host = self.host_at(upstream.ip);
            let source = &self.hosts[master].redis;
            let gone =
                !source.alive || source.generation != generation || upstream_host != Some(master);
            if gone
                && upstream_host
                    .is_some_and(|upstream_host| self.net.can_reach_redis(host, upstream_host))
            {
                self.drop_master_link(host);
            }
        }
    }
}
