//! The faults of seeded runs: their kinds, their weights, how they strike and how they end.

use std::collections::BTreeMap;

use hive_election::{AdminRequest, RedisAddr, RedisOrder};

use crate::hosts::{ForeignRedis, host_ip};
use crate::network::{DnsMode, NetworkConditions, PathState, Ports};
use crate::redis::ReplicaLink;
use crate::rng::Rng;
use crate::volumes::Fsync;
use crate::world::{MS, Micros, SEC, World, host_name};

/// A kind of fault. [`FaultMix::pick`] depends on the order of the variants, so a new order changes
/// what every seed does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    SidecarCrash,
    RedisCrash,
    /// The sidecar and the Redis are killed together.
    NodeCrash,
    PowerLoss,
    /// The pod is replaced by an empty one at another address.
    AddressChange,
    /// The machine vanishes, and an unrelated Redis gets its address.
    ForeignRedis,
    SidecarFreeze,
    RedisFreeze,
    NodeFreeze,
    SlowScript,
    /// The hosts are split into two groups.
    Partition,
    /// The path between two hosts drops packets in one direction.
    OneWayCut,
    /// One port drops or refuses packets between two hosts.
    PortCut,
    LossyNetwork,
    Throttle,
    ClockSkew,
    WrongDns,
    /// An operator detaches a Redis with `REPLICAOF`.
    ExternalDetach,
    SlowOrders,
    /// A Redis restarts so quickly that no sidecar sees it gone.
    RedisQuickRestart,
    /// A sidecar gets SIGTERM, and is started again later.
    SidecarStop,
    /// A new pod starts, and an old one is deleted.
    PodReplacement,
    Switchover,
    /// An operator begins or ends pause mode.
    Pause,
    SlowCommands,
    /// A node dies while another, stopping sidecar waits for its clients to leave.
    CrashDuringDrain,
    /// An operator requests a switchover, and pause mode a moment later.
    PauseInSwitchover,
    Restore,
    /// An import with its cutover, or the promotion of a standby site.
    Import,
    /// An operator promotes a replica with `REPLICAOF NO ONE`, and writes to it.
    ExternalPromotion,
    /// All processes are killed at once, and start again in any order.
    TotalCrash,
    /// The same with a power cut, which may also destroy one volume.
    TotalPowerCut,
    /// All nodes get SIGTERM in any order, and start again in any order.
    TotalStop,
    /// A volume begins or ceases to fail.
    FailingVolume,
    SlowVolume,
    /// A node gets the volume of another hive, or of an earlier life of this one.
    ForeignVolume,
    /// A volume is set back to a snapshot.
    OldSnapshot,
    SwappedVolumes,
    /// Up to three outages, each followed by `start-without`.
    StartWithout,
    /// The power fails during or right after a restore or an import.
    OutageAtOperation,
    /// The power fails, and only a quorum returns.
    OutageOfMinority,
    /// The same at a step of an election, several times.
    OutageInVote,
    /// The same with a change of `--members` or `--sync-replicas`.
    OutageWithOtherSettings,
    /// All but a quorum vanish, and one of the others restarts.
    RestartBesideDeadMember,
}

impl Fault {
    fn destroys_copy(self) -> bool {
        matches!(
            self,
            Fault::RedisCrash
                | Fault::NodeCrash
                | Fault::PowerLoss
                | Fault::AddressChange
                | Fault::ForeignRedis
                | Fault::RedisQuickRestart
                | Fault::PodReplacement
        )
    }
}

/// The faults of a plan, each with a weight that says how often it strikes relative to the others.
#[derive(Clone, Debug, Default)]
pub struct FaultMix(BTreeMap<Fault, u64>);

impl FaultMix {
    pub fn new(weights: &[(Fault, u64)]) -> FaultMix {
        FaultMix::default().with(weights)
    }

    /// Adds faults, or replaces their weights.
    pub(crate) fn with(mut self, weights: &[(Fault, u64)]) -> FaultMix {
        self.0.extend(weights.iter().copied());
        self
    }

    pub fn all() -> FaultMix {
        FaultMix::new(&[
            (Fault::SidecarCrash, 12),
            (Fault::RedisCrash, 12),
            (Fault::NodeCrash, 12),
            (Fault::PowerLoss, 8),
            (Fault::AddressChange, 4),
            (Fault::ForeignRedis, 3),
            (Fault::SidecarFreeze, 8),
            (Fault::RedisFreeze, 6),
            (Fault::NodeFreeze, 4),
            (Fault::SlowScript, 4),
            (Fault::Partition, 12),
            (Fault::OneWayCut, 6),
            (Fault::PortCut, 6),
            (Fault::LossyNetwork, 8),
            (Fault::Throttle, 3),
            (Fault::ClockSkew, 4),
            (Fault::WrongDns, 6),
            (Fault::ExternalDetach, 3),
            (Fault::SlowOrders, 4),
            (Fault::RedisQuickRestart, 5),
            (Fault::SidecarStop, 8),
            (Fault::PodReplacement, 6),
            (Fault::Switchover, 8),
            (Fault::Pause, 2),
            (Fault::SlowCommands, 3),
            (Fault::CrashDuringDrain, 4),
            (Fault::PauseInSwitchover, 2),
        ])
    }

    /// The faults for `--quorum` without `--members`. Such a quorum counts nodes by address, so
    /// this mix leaves out `AddressChange` and `PodReplacement`.
    pub fn quorum() -> FaultMix {
        FaultMix::new(&[
            (Fault::SidecarCrash, 8),
            (Fault::RedisCrash, 5),
            (Fault::NodeCrash, 8),
            (Fault::PowerLoss, 5),
            (Fault::SidecarFreeze, 10),
            (Fault::RedisFreeze, 8),
            (Fault::NodeFreeze, 8),
            (Fault::SlowScript, 3),
            (Fault::Partition, 20),
            (Fault::OneWayCut, 10),
            (Fault::PortCut, 8),
            (Fault::LossyNetwork, 6),
            (Fault::Throttle, 3),
            (Fault::ExternalDetach, 2),
            (Fault::SlowOrders, 6),
            (Fault::RedisQuickRestart, 3),
            (Fault::SidecarStop, 6),
            (Fault::Switchover, 6),
            (Fault::SlowCommands, 8),
            (Fault::CrashDuringDrain, 4),
            (Fault::ForeignRedis, 2),
        ])
    }

    /// The faults for `--members`. Such a quorum counts nodes by name, so this mix adds changed
    /// addresses and wrong DNS answers.
    pub fn members() -> FaultMix {
        FaultMix::quorum().with(&[(Fault::AddressChange, 6), (Fault::WrongDns, 6)])
    }

    /// The faults for `--sync-replicas`, with more of the partitions and restarts that lose writes.
    pub fn sync() -> FaultMix {
        FaultMix::members().with(&[
            (Fault::SidecarCrash, 10),
            (Fault::RedisCrash, 8),
            (Fault::NodeCrash, 8),
            (Fault::RedisQuickRestart, 6),
            (Fault::AddressChange, 3),
            (Fault::Partition, 26),
            (Fault::ExternalPromotion, 5),
        ])
    }

    /// This mix with the faults that only a hive with volumes survives.
    pub fn with_volume_faults(self) -> FaultMix {
        self.with(&[
            (Fault::TotalCrash, 15),
            (Fault::TotalPowerCut, 25),
            (Fault::FailingVolume, 5),
            (Fault::SlowVolume, 5),
        ])
    }

    /// This mix with the faults that only a quorum of volumes outlasts.
    pub fn with_missing_members(self) -> FaultMix {
        self.with(&[
            (Fault::OutageOfMinority, 60),
            (Fault::OutageInVote, 80),
            (Fault::OutageWithOtherSettings, 40),
            (Fault::RestartBesideDeadMember, 60),
        ])
    }

    /// This mix with what people do to a hive with volumes.
    pub fn with_acts_of_people(self) -> FaultMix {
        self.with(&[
            (Fault::ForeignVolume, 40),
            (Fault::OldSnapshot, 20),
            (Fault::SwappedVolumes, 20),
            (Fault::StartWithout, 50),
            (Fault::OutageAtOperation, 40),
        ])
    }

    /// Switchovers and rolling updates, with only such mild faults that no write may be lost.
    pub fn changes() -> FaultMix {
        FaultMix::new(&[
            (Fault::SidecarFreeze, 2),
            (Fault::LossyNetwork, 3),
            (Fault::SlowOrders, 3),
            (Fault::SlowCommands, 3),
            (Fault::SidecarStop, 6),
            (Fault::PodReplacement, 8),
            (Fault::Switchover, 12),
            (Fault::PauseInSwitchover, 4),
        ])
    }

    /// The faults for pause mode: pauses begin and end while sidecars restart and other pods take
    /// over addresses.
    pub fn pauses() -> FaultMix {
        FaultMix::new(&[
            (Fault::SidecarCrash, 14),
            (Fault::NodeCrash, 2),
            (Fault::PowerLoss, 2),
            (Fault::AddressChange, 4),
            (Fault::ForeignRedis, 5),
            (Fault::SidecarFreeze, 3),
            (Fault::Partition, 3),
            (Fault::WrongDns, 4),
            (Fault::Switchover, 2),
            (Fault::Pause, 8),
            (Fault::PauseInSwitchover, 6),
        ])
    }

    /// Draws one fault, by weight.
    pub fn pick(&self, rng: &mut Rng) -> Fault {
        let mut remaining = rng.between(0, self.0.values().sum());
        for (fault, weight) in &self.0 {
            if remaining < *weight {
                return *fault;
            }
            remaining -= weight;
        }
        panic!("the mix has no fault")
    }
}

/// Injecting faults.
impl World {
    /// Lets a fault strike a random host. Some faults run the world until they have ended.
    /// `lossless` keeps freezes and packet loss too mild to cause a failover.
    pub(crate) fn inject_fault(&mut self, fault: Fault, lossless: bool, rng: &mut Rng) {
        let own_hosts = self.own_hosts();
        let host = own_hosts[rng.below(own_hosts.len())];
        let downtime = rng.between(30 * MS, 3 * SEC);
        let freeze_time = rng.between(50, if lossless { 300 } else { 2_500 }) * MS;
        if fault.destroys_copy() && !self.may_lose_copy(host) {
            return;
        }
        let is_stopping = self.hosts[host]
            .sidecar
            .as_ref()
            .is_none_or(|sidecar| sidecar.stopping_since.is_some());
        let alone =
            self.own_hosts().iter().filter(|at| self.hosts[**at].sidecar.is_some()).count() < 2;
        match fault {
            Fault::SidecarCrash => {
                self.crash_sidecar(host);
                self.maybe_recover_after(downtime, rng, |world| world.start_sidecar(host));
            }
            Fault::RedisCrash => {
                self.crash_redis(host);
                self.maybe_recover_after(downtime, rng, |world| world.start_redis(host));
            }
            Fault::NodeCrash => {
                self.crash_node(host);
                self.maybe_recover_after(downtime, rng, |world| world.start_node(host));
            }
            Fault::PowerLoss if self.hosts[host].powered => {
                self.power_off(host);
                self.maybe_recover_after(downtime, rng, |world| {
                    world.power_on(host);
                    world.start_node(host);
                });
            }
            Fault::AddressChange => {
                let free = host_ip(200, rng.below(40));
                if self.hosts.iter().all(|machine| machine.ip != free) {
                    self.move_to(host, free);
                }
            }
            Fault::ForeignRedis => self.inject_foreign_redis(host, rng),
            Fault::SidecarFreeze => self.freeze_sidecar(host, freeze_time),
            Fault::RedisFreeze => self.freeze_redis(host, freeze_time),
            Fault::NodeFreeze => {
                self.freeze_sidecar(host, freeze_time);
                self.freeze_redis(host, freeze_time);
            }
            Fault::SlowScript => self.run_slow_script(host, freeze_time),
            Fault::Partition => self.inject_partition(rng),
            Fault::OneWayCut | Fault::PortCut => {
                self.inject_path_fault(fault == Fault::OneWayCut, rng)
            }
            Fault::LossyNetwork => self.inject_lossy_network(lossless, rng),
            Fault::Throttle => {
                self.hosts[host].throttled = !self.hosts[host].throttled;
                self.rearm_timer(host);
            }
            Fault::ClockSkew => {
                self.hosts[host].clock_skew_ms = rng.between(0, 48 * 3_600_000) as i64 - 86_400_000
            }
            Fault::WrongDns => self.inject_dns_fault(host, rng),
            Fault::ExternalDetach if self.hosts[host].redis.is_serving(self.now) => {
                self.send_external_order(host, RedisOrder::Follow(RedisAddr::DETACHED));
            }
            Fault::ExternalPromotion => {
                let redis = &self.hosts[host].redis;
                if redis.is_serving(self.now) && matches!(redis.link, ReplicaLink::Up { .. }) {
                    self.promote_by_hand(host, rng.between(1, 300_000));
                }
            }
            Fault::SlowOrders => self.hosts[host].order_delay = rng.between(1, 60) * MS,
            Fault::RedisQuickRestart => {
                self.crash_redis(host);
                self.start_redis(host);
            }
            Fault::SidecarStop if !is_stopping && !alone => {
                self.stop_sidecar(host);
                self.maybe_recover_after(downtime, rng, |world| {
                    world.run_until(4 * SEC, |w| w.hosts[host].sidecar.is_none());
                    world.start_node(host);
                });
            }
            Fault::PodReplacement if !is_stopping => {
                let wait = if rng.chance(1, 3) { 0 } else { rng.between(0, 5 * SEC) };
                self.replace_pod(host, wait);
            }
            Fault::Switchover => {
                let to = host_ip(self.config.first_ip, rng.below(self.hosts.len()));
                let to = rng.chance(1, 2).then_some(to);
                self.admin_request(host, AdminRequest::Switchover { to });
            }
            Fault::Pause => {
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
            Fault::SlowCommands => {
                let slow = &mut self.hosts[host].command_delay;
                *slow = if *slow > 0 { 0 } else { rng.between(5, 400) * MS };
                let slow = *slow;
                self.log(host, || format!("---- slow commands: {} ms ----", slow / MS));
            }
            Fault::CrashDuringDrain if !is_stopping && !alone => {
                self.inject_crash_during_drain(host, downtime, rng)
            }
            Fault::PauseInSwitchover => self.inject_pause_in_switchover(lossless, host, rng),
            Fault::TotalCrash => {
                self.kill_all();
                self.start_all(downtime);
            }
            Fault::TotalPowerCut => self.inject_total_power_cut(host, rng),
            Fault::TotalStop => {
                self.stop_all(rng.pick(&[MS, 500 * MS, 3 * SEC]));
                self.start_all(downtime);
            }
            Fault::FailingVolume => self.hosts[host].volume.failing ^= true,
            Fault::SlowVolume => {
                self.hosts[host].volume.delay =
                    rng.between(1, if lossless { 300 } else { 2_000 }) * MS
            }
            Fault::ForeignVolume
            | Fault::OldSnapshot
            | Fault::SwappedVolumes
            | Fault::StartWithout
            | Fault::OutageAtOperation => self.inject_act(fault, rng),
            Fault::OutageOfMinority
            | Fault::OutageInVote
            | Fault::OutageWithOtherSettings
            | Fault::RestartBesideDeadMember => self.inject_outage(fault, rng),
            Fault::Restore => self.inject_restore(rng),
            Fault::Import => self.inject_import(rng),
            _ => {}
        }
    }

    /// Whether the copy of this host may be destroyed. `--sync-replicas K` only promises to keep
    /// every write while at most K copies are missing at a time.
    pub fn may_lose_copy(&self, host: usize) -> bool {
        let redis = &self.hosts[host].redis;
        // Data that no result and no write has confirmed may still have replaced all other copies.
        let has_data = |other: usize| {
            let redis = &self.hosts[other].redis;
            other != host && redis.is_complete() && redis.counts_for_sync()
        };
        let is_spare = self.is_receiver(host) && (0..self.config.members).any(has_data);
        let gone = !redis.alive || !redis.counts_for_sync() || is_spare;
        let max_missing = self.config.sync_replicas as usize;
        let is_kept = self.config.persistence == Some(Fsync::Always);
        self.config.sync_replicas == 0 || is_kept || gone || self.copies_missing() < max_missing
    }

    /// In two of three cases, runs the world for `downtime` and then ends the fault. Otherwise the
    /// fault stays, and overlaps with the next ones.
    fn maybe_recover_after(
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

    fn inject_foreign_redis(&mut self, host: usize, rng: &mut Rng) {
        if self.own_hosts().len() < 3 || self.hosts.len() > 10 {
            return;
        }
        let old = self.hosts[host].ip;
        self.power_off(host);
        self.hosts[host].listed = rng.chance(1, 2);
        self.update_dns();
        self.run_for(rng.between(2_500, 4_000) * MS);
        // A Redis without a running sidecar would copy the stranger, and so lose its copy.
        let may_copy =
            |it: &usize| self.is_awake(*it) || self.hosts[*it].witness || self.may_lose_copy(*it);
        if self.host_at(old).is_none() && self.own_hosts().iter().all(may_copy) {
            let kind = if rng.chance(1, 2) { ForeignRedis::Accepts } else { ForeignRedis::Rejects };
            self.add_foreign_redis(old, kind);
            self.hosts[host].ip = host_ip(150, host);
        }
        self.hosts[host].listed = true;
        self.update_dns();
    }

    fn inject_partition(&mut self, rng: &mut Rng) {
        let side = rng.next_u64();
        let ports = rng.pick(&[Ports::Both, Ports::Both, Ports::Peer, Ports::Redis]);
        for a in 0..self.hosts.len() {
            for b in 0..self.hosts.len() {
                if (side >> a) & 1 != (side >> b) & 1 {
                    self.set_path(a, b, ports, PathState::Dropped);
                }
            }
        }
        self.log(0, || format!("---- partition {:b} {ports:?} ----", side & 0xfff));
        if rng.chance(2, 3) {
            self.run_for(rng.between(200 * MS, 4 * SEC));
            self.heal_network();
        }
    }

    fn inject_path_fault(&mut self, one_way: bool, rng: &mut Rng) {
        let (a, b) = (rng.below(self.hosts.len()), rng.below(self.hosts.len()));
        let ports = match (rng.chance(2, 3), one_way) {
            (true, true) => Ports::Both,
            (true, false) => Ports::Peer,
            (false, _) => Ports::Redis,
        };
        let path =
            if !one_way && rng.chance(1, 3) { PathState::Refused } else { PathState::Dropped };
        self.set_path(a, b, ports, path);
        if !one_way {
            self.set_path(b, a, ports, path);
        }
        let (a, b) = (host_name(a), host_name(b));
        self.log(0, || format!("---- {a} -> {b} {path:?}, {ports:?}, one way {one_way} ----"));
        if rng.chance(2, 3) {
            self.run_for(rng.between(200 * MS, 3 * SEC));
            self.heal_network();
        }
    }

    /// Makes a perfect network unreliable, or an unreliable one perfect.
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

    /// Stops a sidecar gracefully. Once it is allowed to exit because another node has the data,
    /// kills another node, if possible the master.
    fn inject_crash_during_drain(&mut self, host: usize, downtime: Micros, rng: &mut Rng) {
        self.stop_sidecar(host);
        self.run_until(3 * SEC, |w| w.is_draining(host) || w.hosts[host].sidecar.is_none());
        let others: Vec<usize> = self.own_hosts().into_iter().filter(|at| *at != host).collect();
        let master = self.agreed_master().filter(|master| *master != host);
        // There may be no other host to kill, because all other pods may have been deleted.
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

    /// Pauses the hive during a switchover, checks that no copy is left without a master (INV-50),
    /// and resumes.
    fn inject_pause_in_switchover(&mut self, lossless: bool, host: usize, rng: &mut Rng) {
        self.admin_request(host, AdminRequest::Switchover { to: None });
        self.run_for(rng.between(0, 300 * MS));
        let own_hosts = self.own_hosts();
        let other = own_hosts[rng.below(own_hosts.len())];
        self.admin_request(other, AdminRequest::Pause { duration: None });
        let replicating = self.run_until(5 * SEC, World::all_copies_replicate);
        if lossless && !replicating && !self.invariants.is_violated() {
            let snapshot = self.describe_hosts();
            self.log(host, || format!("a copy without its master:\n{snapshot}"));
            self.record_violation("INV-50", host, || "a copy has no master in a pause".into());
        }
        self.admin_request(other, AdminRequest::Resume);
    }
}

/// Ending the faults, before the audit of a run.
impl World {
    /// Starts every process of the hive that is not running, except in pods that are being deleted.
    pub(crate) fn restart_all(&mut self) {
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

    /// Ends all faults of the network and of DNS, all scripts, freezes and throttling.
    pub(crate) fn clear_faults(&mut self) {
        self.net.open_all_paths(self.now);
        self.net.conditions = NetworkConditions::PERFECT;
        self.dns.set_all_modes(DnsMode::Live);
        for host in 0..self.hosts.len() {
            self.hosts[host].throttled = false;
            self.hosts[host].order_delay = 700;
            (self.hosts[host].volume.failing, self.hosts[host].volume.delay) = (false, 8 * MS);
            let redis = &mut self.hosts[host].redis;
            redis.busy_until = redis.busy_until.min(self.now);
            self.thaw_sidecar(host);
            self.thaw_redis(host);
            self.rearm_timer(host);
        }
        self.reset_links_of_dead_sidecars();
        self.log(0, || "---- all faults end ----".into());
    }

    /// Ends pause mode, waits for stopping sidecars to exit (INV-44), and starts them again.
    pub(crate) fn finish_admin_faults(&mut self) {
        for _ in 0..4 {
            let paused = |host: &usize| self.is_paused(*host);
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
                self.record_violation("INV-44", host, || "a stopping sidecar does not exit".into());
            }
        }
        self.restart_all();
    }
}
