//! The faults of seeded runs: their kinds, their weights, how they strike and how they end.

use hive_election::{AdminRequest, RedisAddr, RedisOrder};

use crate::hosts::{ForeignRedis, host_ip};
use crate::network::{DnsMode, MAX_HOSTS, NetworkConditions, PathState, Port};
use crate::rng::Rng;
use crate::seeded_run::FaultPlan;
use crate::world::{MS, Micros, SEC, World, host_name};

/// Which faults strike, and how often relative to each other.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultMix {
    pub sidecar_crash: u64,
    pub redis_crash: u64,
    pub node_crash: u64,
    pub power_loss: u64,
    pub address_change: u64,
    pub foreign_redis: u64,
    pub sidecar_freeze: u64,
    pub redis_freeze: u64,
    pub node_freeze: u64,
    pub slow_script: u64,
    pub partition: u64,
    pub one_way: u64,
    pub port_cut: u64,
    pub lossy_network: u64,
    pub throttle: u64,
    pub clock_skew: u64,
    pub dns: u64,
    pub demote: u64,
    pub slow_orders: u64,
    /// The Redis restarts before anybody looks.
    pub redis_reboot: u64,
    /// A hive is told to stop, and started again.
    pub stop: u64,
    /// A pod is deleted after a new one was started on another address.
    pub replace: u64,
    /// Somebody asks for another master.
    pub switchover: u64,
    /// Somebody asks for pause mode, and for its end.
    pub pause: u64,
    pub slow_commands: u64,
    /// Another node dies while a hive that was told to stop waits for its clients to leave.
    pub crash_during_drain: u64,
    /// Somebody asks for another master, and a moment later for pause mode.
    pub pause_in_switchover: u64,
}

impl FaultMix {
    /// Everything that can happen.
    pub const ALL: FaultMix = FaultMix {
        sidecar_crash: 12,
        redis_crash: 12,
        node_crash: 12,
        power_loss: 8,
        address_change: 4,
        foreign_redis: 3,
        sidecar_freeze: 8,
        redis_freeze: 6,
        node_freeze: 4,
        slow_script: 4,
        partition: 12,
        one_way: 6,
        port_cut: 6,
        lossy_network: 8,
        throttle: 3,
        clock_skew: 4,
        dns: 6,
        demote: 3,
        slow_orders: 4,
        redis_reboot: 5,
        stop: 8,
        replace: 6,
        switchover: 8,
        pause: 2,
        slow_commands: 3,
        crash_during_drain: 4,
        pause_in_switchover: 2,
    };
    /// What a quorum has to stand: no address changes, no clock.
    pub const QUORUM: FaultMix = FaultMix {
        sidecar_crash: 8,
        redis_crash: 5,
        node_crash: 8,
        power_loss: 5,
        sidecar_freeze: 10,
        redis_freeze: 8,
        node_freeze: 8,
        slow_script: 3,
        partition: 20,
        one_way: 10,
        port_cut: 8,
        lossy_network: 6,
        throttle: 3,
        demote: 2,
        slow_orders: 6,
        redis_reboot: 3,
        stop: 6,
        switchover: 6,
        slow_commands: 8,
        crash_during_drain: 4,
        foreign_redis: 2,
        ..FaultMix::NONE
    };
    /// The same where members count: pods get other addresses too, and DNS lies.
    pub const MEMBERS: FaultMix = FaultMix { address_change: 6, dns: 6, ..FaultMix::QUORUM };
    /// What `--sync-replicas` has to stand: any partition and any restart.
    pub const SYNC: FaultMix = FaultMix {
        sidecar_crash: 10,
        redis_crash: 8,
        node_crash: 8,
        redis_reboot: 6,
        address_change: 3,
        partition: 26,
        ..FaultMix::MEMBERS
    };
    /// Planned changes, and what a healthy set has to stand during them.
    pub const CHANGES: FaultMix = FaultMix {
        sidecar_freeze: 2,
        lossy_network: 3,
        slow_orders: 3,
        slow_commands: 3,
        stop: 6,
        replace: 8,
        switchover: 12,
        pause_in_switchover: 4,
        ..FaultMix::NONE
    };
    /// People restart sidecars while the hive is paused, and pods get addresses of others.
    pub const PAUSES: FaultMix = FaultMix {
        sidecar_crash: 14,
        node_crash: 2,
        power_loss: 2,
        address_change: 4,
        foreign_redis: 5,
        sidecar_freeze: 3,
        partition: 3,
        dns: 4,
        switchover: 2,
        pause: 8,
        pause_in_switchover: 6,
        ..FaultMix::NONE
    };
    pub const NONE: FaultMix = FaultMix {
        sidecar_crash: 0,
        redis_crash: 0,
        node_crash: 0,
        power_loss: 0,
        address_change: 0,
        foreign_redis: 0,
        sidecar_freeze: 0,
        redis_freeze: 0,
        node_freeze: 0,
        slow_script: 0,
        partition: 0,
        one_way: 0,
        port_cut: 0,
        lossy_network: 0,
        throttle: 0,
        clock_skew: 0,
        dns: 0,
        demote: 0,
        slow_orders: 0,
        redis_reboot: 0,
        stop: 0,
        replace: 0,
        switchover: 0,
        pause: 0,
        slow_commands: 0,
        crash_during_drain: 0,
        pause_in_switchover: 0,
    };

    fn weights(&self) -> [u64; 27] {
        [
            self.sidecar_crash,
            self.redis_crash,
            self.node_crash,
            self.power_loss,
            self.address_change,
            self.foreign_redis,
            self.sidecar_freeze,
            self.redis_freeze,
            self.node_freeze,
            self.slow_script,
            self.partition,
            self.one_way,
            self.port_cut,
            self.lossy_network,
            self.throttle,
            self.clock_skew,
            self.dns,
            self.demote,
            self.slow_orders,
            self.redis_reboot,
            self.stop,
            self.replace,
            self.switchover,
            self.pause,
            self.slow_commands,
            self.crash_during_drain,
            self.pause_in_switchover,
        ]
    }

    /// One of the faults, by weight.
    pub fn pick(&self, rng: &mut Rng) -> usize {
        let weights = self.weights();
        let mut remaining = rng.between(0, weights.iter().sum::<u64>().max(1));
        for (fault, weight) in weights.iter().enumerate() {
            if remaining < *weight {
                return fault;
            }
            remaining -= weight;
        }
        0
    }
}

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

    /// Faults that people and their tools make.
    pub fn inject_admin_fault(
        &mut self,
        plan: &FaultPlan,
        fault: usize,
        host: usize,
        downtime: Micros,
        rng: &mut Rng,
    ) {
        let is_stopping = self.hosts[host]
            .sidecar
            .as_ref()
            .is_none_or(|sidecar| sidecar.stopping_since.is_some());
        let alone =
            self.own_hosts().iter().filter(|at| self.hosts[**at].sidecar.is_some()).count() < 2;
        match fault {
            20 if !is_stopping && !alone => {
                self.stop_sidecar(host);
                self.maybe_recover_after(downtime, rng, |world| {
                    world.run_until(4 * SEC, |w| w.hosts[host].sidecar.is_none());
                    world.start_node(host);
                });
            }
            21 if !is_stopping => {
                let wait = if rng.chance(1, 3) { 0 } else { rng.between(0, 5 * SEC) };
                self.replace_pod(host, wait);
            }
            22 => {
                let to = host_ip(self.config.first_ip, rng.below(self.hosts.len()));
                let to = rng.chance(1, 2).then_some(to);
                self.admin_request(host, AdminRequest::Switchover { to });
            }
            23 => {
                let pause = !self.any_paused() || rng.chance(1, 3);
                self.admin_request(
                    host,
                    if pause {
                        AdminRequest::Pause { duration: None }
                    } else {
                        AdminRequest::Resume
                    },
                );
            }
            24 => {
                let slow = &mut self.hosts[host].command_delay;
                *slow = if *slow > 0 { 0 } else { rng.between(5, 400) * MS };
                let slow = *slow;
                self.log(host, || format!("---- slow commands: {} ms ----", slow / MS));
            }
            25 if !is_stopping && !alone => self.inject_crash_during_drain(host, downtime, rng),
            26 => self.inject_pause_in_switchover(plan, host, rng),
            _ => {}
        }
    }

    /// Whether one more copy may be lost.
    pub fn may_lose_copy(&self, host: usize) -> bool {
        let redis = &self.hosts[host].redis;
        let gone = !redis.alive || !redis.counts_for_sync();
        let max_missing = self.config.sync_replicas as usize;
        self.config.sync_replicas == 0 || gone || self.copies_missing() < max_missing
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

    pub fn inject_foreign_redis(&mut self, host: usize, rng: &mut Rng) {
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

    pub fn inject_partition(&mut self, rng: &mut Rng) {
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

    pub fn inject_path_fault(&mut self, one_way: bool, rng: &mut Rng) {
        let (a, b) = (rng.below(self.hosts.len()), rng.below(self.hosts.len()));
        let peer = rng.chance(2, 3);
        let path =
            if !one_way && rng.chance(1, 3) { PathState::Refused } else { PathState::Dropped };
        self.set_path(a, b, peer, !peer || one_way, path);
        if !one_way {
            self.set_path(b, a, peer, !peer, path);
        }
        let (a, b) = (host_name(a), host_name(b));
        self.log(0, || format!("---- {a} -> {b} {path:?}, peer {peer}, one way {one_way} ----"));
        if rng.chance(2, 3) {
            self.run_for(rng.between(200 * MS, 3 * SEC));
            self.heal_network();
        }
    }

    pub fn inject_lossy_network(&mut self, lossless: bool, rng: &mut Rng) {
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

    pub fn inject_dns_fault(&mut self, host: usize, rng: &mut Rng) {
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

    /// A hive may end because another node has the data. Then that one dies.
    pub fn inject_crash_during_drain(&mut self, host: usize, downtime: Micros, rng: &mut Rng) {
        self.stop_sidecar(host);
        self.run_until(3 * SEC, |w| w.is_draining(host) || w.hosts[host].sidecar.is_none());
        let others: Vec<usize> = self.own_hosts().into_iter().filter(|at| *at != host).collect();
        let master = self.agreed_master().filter(|master| *master != host);
        // The last other one may have been stopping too.
        let Some(victim) = master.or_else(|| (!others.is_empty()).then(|| rng.pick(&others)))
        else {
            return;
        };
        if self.may_lose_copy(victim) {
            self.crash_node(victim);
        }
        self.maybe_recover_after(downtime, rng, |world| {
            world.start_node(victim);
            world.run_until(4 * SEC, |w| w.hosts[host].sidecar.is_none());
            world.start_node(host);
        });
    }

    /// Somebody pauses the hive while the master moves. The pause ends before the next fault.
    pub fn inject_pause_in_switchover(&mut self, plan: &FaultPlan, host: usize, rng: &mut Rng) {
        self.admin_request(host, AdminRequest::Switchover { to: None });
        self.run_for(rng.between(0, 300 * MS));
        let own_hosts = self.own_hosts();
        let other = own_hosts[rng.below(own_hosts.len())];
        self.admin_request(other, AdminRequest::Pause { duration: None });
        let replicating = self.run_until(5 * SEC, World::all_copies_replicate);
        if plan.lossless && !replicating && !self.invariants.is_violated() {
            let snapshot = self.describe_hosts();
            self.log(host, || format!("a copy without its master:\n{snapshot}"));
            self.record_violation("INV-50", host, || "a copy has no master in a pause".into());
        }
        self.admin_request(other, AdminRequest::Resume);
    }
}

impl World {
    pub fn restart_all(&mut self) {
        for host in self.own_hosts() {
            if self.hosts[host].terminating && self.hosts[host].sidecar.is_none() {
                self.exit_sidecar(host);
                continue;
            }
            if !self.hosts[host].powered {
                self.power_on(host);
            }
            self.start_node(host);
        }
    }

    /// Ends all faults of the network and of DNS; hung processes wake.
    pub fn clear_faults(&mut self) {
        for from in 0..MAX_HOSTS {
            for to in 0..MAX_HOSTS {
                for port in [Port::Peer, Port::Redis] {
                    if self.net.path(from, to, port) != PathState::Open {
                        self.net.set_path(self.now, from, to, port, PathState::Open);
                    }
                }
                if !self.net.can_reach_redis(from, to) {
                    self.net.set_firewall(self.now, from, to, PathState::Open);
                }
            }
        }
        self.net.conditions = NetworkConditions::PERFECT;
        self.dns.set_all_modes(DnsMode::Live);
        for host in 0..self.hosts.len() {
            self.hosts[host].throttled = false;
            self.hosts[host].order_delay = 700;
            self.hosts[host].end_script(self.now);
            self.thaw_sidecar(host);
            self.thaw_redis(host);
            self.rearm_timer(host);
        }
        self.reset_links_of_dead_sidecars();
        self.log(0, || "---- all faults end ----".into());
    }

    /// After the faults: pause mode ends, and who was told to stop ends. Hives that stopped start again.
    pub fn finish_admin_faults(&mut self) {
        for _ in 0..4 {
            let paused = |host: &usize| {
                self.hosts[*host]
                    .sidecar
                    .as_ref()
                    .is_some_and(|sidecar| sidecar.election.status().paused)
            };
            let Some(host) = self.own_hosts().into_iter().find(paused) else { break };
            self.admin_request(host, AdminRequest::Resume);
            self.run_for(SEC);
        }
        if self.any_stopping() {
            let ended = self.run_until(90 * SEC, |world| !world.any_stopping());
            let stuck = self.hosts.iter().position(|machine| {
                machine.sidecar.as_ref().is_some_and(|sidecar| sidecar.stopping_since.is_some())
            });
            if let Some(host) = stuck.filter(|_| !ended && !self.invariants.is_violated()) {
                self.record_violation("INV-44", host, || "a stopping hive does not end".into());
            }
        }
        self.restart_all();
    }
}
