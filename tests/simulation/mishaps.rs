//! What happens to processes besides dying: strangers, sleep, scripts, meddling.

use std::net::IpAddr;

use hive_election::RedisOrder;

use crate::hosts::Stranger;
use crate::redis::{Link, Redis, Sync};
use crate::world::{Event, MS, Micros, World};

impl World {
    /// Somebody else's Redis, a master with data of its own, takes this address. Its host number.
    pub fn stranger_at(&mut self, ip: IpAddr, stranger: Stranger) -> usize {
        let host = self.hosts.len();
        self.add_host(host);
        self.hosts[host].ip = ip;
        self.hosts[host].listed = false;
        self.hosts[host].stranger = Some(stranger);
        self.start_redis(host);
        let mut data = self.all.found();
        (0..self.rng.between(1, 40)).for_each(|_| {
            self.all.write(&mut data);
        });
        let redis = &mut self.hosts[host].redis;
        redis.promote(&mut self.rng);
        redis.open_backlog(&mut self.rng);
        redis.data = data;
        redis.offset += self.rng.between(100, 1 << 20);
        self.tell(host, || format!("a stranger's redis takes {ip} ({stranger:?})"));
        host
    }

    pub fn freeze_hive(&mut self, host: usize, span: Micros) {
        let Some(hive) = self.hosts[host].hive.as_mut().filter(|hive| !hive.frozen) else { return };
        hive.frozen = true;
        self.net.disturb_all(self.now, host);
        self.tell(host, || format!("hive is frozen for {} ms", span / MS));
        self.after(span, Event::ThawHive { host });
    }

    pub fn thaw_hive(&mut self, host: usize) {
        self.net.disturb_all(self.now, host);
        let Some(hive) = self.hosts[host].hive.as_mut().filter(|hive| hive.frozen) else { return };
        hive.frozen = false;
        let life = hive.life;
        self.tell(host, || "hive wakes".into());
        self.hold_goes_on(host);
        self.proxies_wake(host);
        self.woken(host, life);
    }

    pub fn freeze_redis(&mut self, host: usize, span: Micros) {
        if self.hosts[host].redis.alive && !self.hosts[host].redis.frozen {
            self.hosts[host].redis.frozen = true;
            self.net.disturb_all(self.now, host);
            self.tell(host, || format!("redis is frozen for {} ms", span / MS));
            self.after(span, Event::ThawRedis { host });
        }
    }

    pub fn thaw_redis(&mut self, host: usize) {
        self.net.disturb_all(self.now, host);
        if self.hosts[host].redis.alive && self.hosts[host].redis.frozen {
            self.hosts[host].redis.frozen = false;
            self.tell(host, || "redis wakes".into());
            self.execute_waiting(host);
            self.redis_changed(host, 500);
        }
    }

    /// The Redis is killed and started again, and reads its old data from its own disk for so long.
    pub fn restart_from_disk(&mut self, host: usize, span: Micros) {
        let data = self.data(host);
        self.crash_redis(host);
        self.start_redis(host);
        let (began, until) = (self.now, self.now + span);
        let redis = &mut self.hosts[host].redis;
        let (life, link_no, replid) = (redis.life, redis.link_no, redis.replid);
        let from = (host, life);
        redis.link = Link::Loading(Sync { from, replid, offset: 0, data, began, until });
        self.at(until, Event::Sync { host, life, link_no });
    }

    /// Hive and Redis start, and Redis has a copy from its own disk. The file also has its replication id and offset.
    pub fn start_from_file(&mut self, host: usize, file: &Redis) {
        self.start_both(host);
        let redis = &mut self.hosts[host].redis;
        (redis.data, redis.replid, redis.offset) = (file.data, file.replid, file.offset);
    }

    /// A script runs: everything is answered with `-BUSY`.
    pub fn busy_redis(&mut self, host: usize, span: Micros) {
        self.net.disturb_all(self.now, host);
        self.hosts[host].redis.busy_until = self.now + span;
        self.tell(host, || format!("redis is busy for {} ms", span / MS));
        self.redis_changed(host, 500);
    }

    /// `CLIENT KILL TYPE normal`: every connection of a hive to this Redis closes; new ones are taken.
    pub fn kill_connections(&mut self, host: usize) {
        self.tell(host, || "redis closes all connections of clients".into());
        let life = self.hosts[host].redis.life;
        self.redis_changed(host, 500);
        for other in &mut self.hosts {
            let watch = other.hive.as_mut().and_then(|hive| hive.watch.as_mut());
            if let Some(watch) = watch.filter(|watch| watch.to == Some((host, life))) {
                watch.to = None;
            }
        }
    }

    /// Somebody who is no hive tells a Redis something.
    pub fn meddle(&mut self, host: usize, order: RedisOrder) {
        self.tell(host, || format!("somebody tells this redis {order:?}"));
        // No hive answers for the copy that is lost by it.
        self.checks.gave_up[host] = Some(self.hosts[host].redis.run_id);
        let _ = self.apply_order(host, order);
        self.redis_changed(host, 20 * MS);
    }
}
