//! The faults of random runs, by their numbers in [`FaultMix`].
//!
//! [`FaultMix`]: crate::mix::Mix

use hive_election::{RedisAddr, RedisOrder};

use crate::dns::DnsMode;
use crate::hosts::{ForeignRedis, host_ip};
use crate::network::{NetworkConditions, PathState, Port};
use crate::plans::FaultPlan;
use crate::rng::Rng;
use crate::world::{MS, Micros, SEC, World};

impl World {
    pub fn inject_fault(&mut self, plan: &FaultPlan, fault: usize, rng: &mut Rng) {
        let own_hosts = self.own_hosts();
        let host = own_hosts[rng.below(own_hosts.len())];
        let downtime = rng.between(30 * MS, 3 * SEC);
        let freeze_time = rng.between(50, if plan.lossless { 300 } else { 2_500 }) * MS;
        // A copy is missing until it counts again: no more of them than replies wait for.
        if matches!(fault, 1 | 2 | 3 | 4 | 5 | 19 | 21) && !self.may_lose_copy(host) {
            return;
        }
        match fault {
            0 => {
                self.crash_sidecar(host);
                self.maybe_recover_after(downtime, rng, |world| world.start_sidecar(host));
            }
            1 => {
                self.crash_redis(host);
                self.maybe_recover_after(downtime, rng, |world| world.start_redis(host));
            }
            2 => {
                self.crash_node(host);
                self.maybe_recover_after(downtime, rng, |world| world.start_node(host));
            }
            3 if self.hosts[host].powered => {
                self.power_off(host);
                self.maybe_recover_after(downtime, rng, |world| {
                    world.power_on(host);
                    world.start_node(host);
                });
            }
            4 => {
                let free = host_ip(200, rng.below(40));
                if self.hosts.iter().all(|machine| machine.host_ip != free) {
                    self.move_to(host, free);
                }
            }
            5 => self.inject_foreign_redis(host, rng),
            6 => self.freeze_sidecar(host, freeze_time),
            7 => self.freeze_redis(host, freeze_time),
            8 => {
                self.freeze_sidecar(host, freeze_time);
                self.freeze_redis(host, freeze_time);
            }
            9 => self.run_slow_script(host, freeze_time),
            10 => self.inject_partition(rng),
            11 | 12 => self.inject_path_fault(fault == 11, rng),
            13 => self.inject_lossy_network(plan.lossless, rng),
            14 => {
                self.hosts[host].throttled = !self.hosts[host].throttled;
                self.rearm_timer(host);
            }
            15 => {
                self.hosts[host].clock_skew_ms = rng.between(0, 48 * 3_600_000) as i64 - 86_400_000
            }
            16 => self.inject_dns_fault(host, rng),
            17 if self.hosts[host].redis.is_serving(self.now) => {
                self.send_external_order(host, RedisOrder::Follow(RedisAddr::DETACHED));
            }
            18 => self.hosts[host].order_delay = rng.between(1, 60) * MS,
            19 => {
                self.crash_redis(host);
                self.start_redis(host);
            }
            20.. => self.inject_admin_fault(plan, fault, host, downtime, rng),
            _ => {}
        }
    }

    /// Lets some time pass, or none, before a revival: other faults strike first then.
    pub fn maybe_recover_after(
        &mut self,
        downtime: Micros,
        rng: &mut Rng,
        recover: impl FnOnce(&mut World),
    ) {
        if rng.chance(2, 3) {
            self.run_for(downtime);
            recover(self);
        }
    }

    /// The hosts that are ours.
    pub fn own_hosts(&self) -> Vec<usize> {
        let is_own =
            |host: &usize| self.hosts[*host].foreign.is_none() && !self.hosts[*host].deleted;
        (0..self.hosts.len()).filter(is_own).collect()
    }

    fn inject_foreign_redis(&mut self, host: usize, rng: &mut Rng) {
        if self.own_hosts().len() < 3 || self.hosts.len() > 10 {
            return;
        }
        let old = self.hosts[host].host_ip;
        self.power_off(host);
        self.hosts[host].listed = rng.chance(1, 2);
        self.update_dns();
        self.run_for(rng.between(2_500, 4_000) * MS);
        if self.host_at(old).is_none() {
            let kind = if rng.chance(1, 2) { ForeignRedis::Accepts } else { ForeignRedis::Rejects };
            self.add_foreign_redis(old, kind);
            self.hosts[host].host_ip = host_ip(150, host);
        }
        self.hosts[host].listed = true;
        self.update_dns();
    }

    fn inject_partition(&mut self, rng: &mut Rng) {
        let side = rng.next_u64();
        let (peer, redis) =
            [(true, true), (true, true), (true, false), (false, true)][rng.below(4)];
        for a in 0..self.hosts.len() {
            for b in 0..self.hosts.len() {
                if (side >> a) & 1 != (side >> b) & 1 {
                    self.set_path(a, b, peer, redis, PathState::Dropped);
                }
            }
        }
        self.log(0, || format!("---- partition {:b} peer {peer} redis {redis} ----", side & 0xfff));
        if rng.chance(2, 3) {
            self.run_for(rng.between(200 * MS, 4 * SEC));
            self.heal_network();
        }
    }

    fn inject_path_fault(&mut self, one_way: bool, rng: &mut Rng) {
        let (a, b) = (rng.below(self.hosts.len()), rng.below(self.hosts.len()));
        let peer = rng.chance(2, 3);
        let path =
            if !one_way && rng.chance(1, 3) { PathState::Refused } else { PathState::Dropped };
        self.set_path(a, b, peer, !peer || one_way, path);
        if !one_way {
            self.set_path(b, a, peer, !peer, path);
        }
        let (a, b) = (crate::story::host_name(a), crate::story::host_name(b));
        self.log(0, || format!("---- {a} -> {b} {path:?}, peer {peer}, one way {one_way} ----"));
        if rng.chance(2, 3) {
            self.run_for(rng.between(200 * MS, 3 * SEC));
            self.heal_network();
        }
    }

    fn inject_lossy_network(&mut self, lossless: bool, rng: &mut Rng) {
        self.net.conditions = if self.net.conditions.loss + self.net.conditions.delayed > 0 {
            NetworkConditions::PERFECT
        } else {
            NetworkConditions {
                loss: rng.between(0, if lossless { 20 } else { 250 }),
                duplicated: rng.between(0, 200),
                delayed: rng.between(0, 400),
                max_delay: rng.between(5, if lossless { 15 } else { 60 }) * MS,
            }
        };
        let conditions = self.net.conditions;
        self.log(0, || format!("---- {conditions:?} ----"));
    }

    fn inject_dns_fault(&mut self, host: usize, rng: &mut Rng) {
        let stale = rng.between(0, 6 * SEC);
        let modes = [DnsMode::Live, DnsMode::Stale(stale), DnsMode::Failing, DnsMode::Partial];
        let mode = modes[rng.below(4)];
        if rng.chance(1, 2) {
            self.dns.set_all_modes(mode)
        } else {
            self.dns.set_mode(host, mode)
        }
        self.log(host, || format!("---- dns {mode:?} ----"));
    }

    /// Sets one direction between two hosts.
    pub fn set_path(&mut self, from: usize, to: usize, peer: bool, redis: bool, path: PathState) {
        if peer {
            self.net.set_path(self.now, from, to, Port::Peer, path);
        }
        if redis {
            self.net.set_path(self.now, from, to, Port::Redis, path);
        }
        self.reset_refused_links();
    }

    /// All paths are open again.
    pub fn heal_network(&mut self) {
        for a in 0..self.hosts.len() {
            for b in 0..self.hosts.len() {
                for port in [Port::Peer, Port::Redis] {
                    if self.net.path(a, b, port) != PathState::Open {
                        self.net.set_path(self.now, a, b, port, PathState::Open);
                    }
                }
                if !self.net.can_reach_redis(a, b) {
                    self.net.set_firewall(self.now, a, b, PathState::Open);
                }
            }
        }
        self.log(0, || "---- all paths open ----".into());
        self.reset_links_of_dead_sidecars();
    }

    /// Whether any Redis of ours still holds a copy, or is about to.
    pub fn has_any_copy(&self) -> bool {
        let has_copy = |host: &usize| {
            let redis = &self.hosts[*host].redis;
            redis.is_complete() || redis.is_loading()
        };
        self.own_hosts().iter().any(has_copy)
    }
}
