//! What happens to processes besides dying: strangers, sleep, scripts, meddling.

use std::net::IpAddr;

use hive_election::RedisOrder;

use crate::hosts::ForeignRedis;
use crate::redis::{FullSync, ReplicaLink, SimRedis};
use crate::world::{MS, Micros, SimEvent, World};

impl World {
    /// Somebody else's Redis, a master with data of its own, takes this address. Its host number.
    pub fn add_foreign_redis(&mut self, ip: IpAddr, foreign: ForeignRedis) -> usize {
        let host = self.hosts.len();
        self.add_host(host);
        self.hosts[host].host_ip = ip;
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
        self.log(host, || format!("a stranger's redis takes {ip} ({foreign:?})"));
        host
    }

    pub fn freeze_sidecar(&mut self, host: usize, duration: Micros) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut().filter(|sidecar| !sidecar.frozen)
        else {
            return;
        };
        sidecar.frozen = true;
        self.net.record_host_fault(self.now, host);
        self.log(host, || format!("hive is frozen for {} ms", duration / MS));
        self.schedule_in(duration, SimEvent::ThawSidecar { host });
    }

    pub fn thaw_sidecar(&mut self, host: usize) {
        self.net.record_host_fault(self.now, host);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut().filter(|sidecar| sidecar.frozen)
        else {
            return;
        };
        sidecar.frozen = false;
        let generation = sidecar.generation;
        self.log(host, || "hive wakes".into());
        self.restart_hold_timer(host);
        self.resume_proxies(host);
        self.handle_wake(host, generation);
    }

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

    /// The Redis is killed and started again, and reads its old data from its own disk for so long.
    pub fn restart_from_disk(&mut self, host: usize, duration: Micros) {
        let data = self.data(host);
        self.crash_redis(host);
        self.start_redis(host);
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

    /// Hive and Redis start, and Redis has a copy from its own disk. The file also has its replication id and offset.
    pub fn start_from_file(&mut self, host: usize, file: &SimRedis) {
        self.start_node(host);
        let redis = &mut self.hosts[host].redis;
        (redis.data, redis.replid, redis.offset) = (file.data, file.replid, file.offset);
    }

    /// A script runs: everything is answered with `-BUSY`.
    pub fn run_slow_script(&mut self, host: usize, duration: Micros) {
        self.net.record_host_fault(self.now, host);
        self.hosts[host].redis.busy_until = self.now + duration;
        self.log(host, || format!("redis is busy for {} ms", duration / MS));
        self.notify_redis_change(host, 500);
    }

    /// `CLIENT KILL TYPE normal`: every connection of a hive to this Redis closes; new ones are taken.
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

    /// Somebody who is no hive tells a Redis something.
    pub fn send_external_order(&mut self, host: usize, order: RedisOrder) {
        self.log(host, || format!("somebody tells this redis {order:?}"));
        // No hive answers for the copy that is lost by it.
        self.invariants.discardable_runs[host] = Some(self.hosts[host].redis.run_id);
        let _ = self.apply_order(host, order);
        self.notify_redis_change(host, 20 * MS);
    }
}
