//! Mixes of faults.

use crate::rng::Rng;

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
