//! Faults of one node that do not end. The other nodes must accept writes again while such a fault
//! lasts (INV-51).

use crate::network::{PathState, Ports};
use crate::world::{MS, Micros, SEC, World, host_name};

/// How long writes may be down: `--redis-timeout` and three seconds.
pub(crate) const MAX_OUTAGE: Micros = 7 * SEC + 3 * SEC;

/// Within this time every client sends a write and gets the reply.
const WRITE_WINDOW: Micros = 400 * MS;

/// Longer than any run.
const FOR_EVER: Micros = 3_600 * SEC;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    SidecarHangs,
    RedisHangs,
    BothHang,
    SidecarDead,
    RedisDead,
    MachineGone,
    Isolated,
    PeerPortDrops,
    RedisPortDrops,
    RedisPortRefuses,
    /// The node can neither use the Redis of another node, nor can they use its own.
    RedisTrafficDropped,
    /// The node hears the others, but they do not hear it.
    SendsNothing,
    ReceivesNothing,
    /// Its Redis refuses `CONFIG SET` from now on.
    StoresNothing,
}

impl LastingFault {
    pub const ALL: [LastingFault; 14] = [
        LastingFault::SidecarHangs,
        LastingFault::RedisHangs,
        LastingFault::BothHang,
        LastingFault::SidecarDead,
        LastingFault::RedisDead,
        LastingFault::MachineGone,
        LastingFault::Isolated,
        LastingFault::PeerPortDrops,
        LastingFault::RedisPortDrops,
        LastingFault::RedisPortRefuses,
        LastingFault::RedisTrafficDropped,
        LastingFault::SendsNothing,
        LastingFault::ReceivesNothing,
        LastingFault::StoresNothing,
    ];
}

impl World {
    /// Whether the other nodes of a hive without `host` are a quorum with enough copies.
    pub(crate) fn can_spare(&self, host: usize) -> bool {
        let others = self.sound_hosts(host);
        let copies = others.iter().filter(|other| !self.hosts[**other].witness).count() as u32;
        let config = &self.config;
        let replicas = config.sync_replicas.max(config.min_replicas.min(config.quorum - 1));
        others.len() as u32 >= config.quorum.max(2) && copies > replicas
    }

    fn sound_hosts(&self, faulty: usize) -> Vec<usize> {
        self.own_hosts().into_iter().filter(|host| *host != faulty).collect()
    }

    /// Lets the fault strike while clients write, checks that every other node acknowledges writes
    /// in time (INV-51), and ends the fault.
    pub fn check_lasting_fault(&mut self, host: usize, fault: LastingFault) {
        self.log(host, || format!("---- lasting fault: {fault:?} ----"));
        self.inject_lasting_fault(host, fault);
        self.run_for(MAX_OUTAGE - WRITE_WINDOW);
        let (since, sound) = (self.now, self.sound_hosts(host));
        let is_down = |world: &World, host: &usize| world.hosts[*host].last_ack_at < since;
        self.run_until(WRITE_WINDOW, |world| !sound.iter().any(|host| is_down(world, host)));
        let down = sound.into_iter().find(|host| is_down(self, host));
        if let Some(down) = down.filter(|_| !self.invariants.is_violated()) {
            let snapshot = self.describe_hosts();
            self.log(down, || format!("its writes stay down:\n{snapshot}"));
            self.record_violation(&format!("INV-51 {fault:?}"), down, || {
                format!("no writes while {} has that fault", host_name(host))
            });
        }
        self.hosts[host].rejects_metadata = false;
        self.restart_all();
        self.clear_faults();
    }

    fn inject_lasting_fault(&mut self, host: usize, fault: LastingFault) {
        let others = self.sound_hosts(host);
        match fault {
            LastingFault::SidecarHangs => self.freeze_sidecar(host, FOR_EVER),
            LastingFault::RedisHangs => self.freeze_redis(host, FOR_EVER),
            LastingFault::BothHang => {
                self.freeze_sidecar(host, FOR_EVER);
                self.freeze_redis(host, FOR_EVER);
            }
            LastingFault::SidecarDead => self.crash_sidecar(host),
            LastingFault::RedisDead => self.crash_redis(host),
            LastingFault::MachineGone => self.power_off(host),
            LastingFault::Isolated => self.isolate(host, Ports::Both),
            LastingFault::PeerPortDrops => self.isolate(host, Ports::Peer),
            LastingFault::RedisTrafficDropped => self.isolate(host, Ports::Redis),
            LastingFault::RedisPortDrops | LastingFault::RedisPortRefuses => {
                let drops = fault == LastingFault::RedisPortDrops;
                let path = if drops { PathState::Dropped } else { PathState::Refused };
                others.into_iter().for_each(|other| self.block_redis_port(other, host, path));
            }
            LastingFault::SendsNothing | LastingFault::ReceivesNothing => {
                for other in others {
                    let sends = fault == LastingFault::SendsNothing;
                    let (from, to) = if sends { (host, other) } else { (other, host) };
                    self.set_path(from, to, Ports::Peer, PathState::Dropped);
                }
            }
            LastingFault::StoresNothing => {
                // Metadata only changes with the epoch, which a restart of a sidecar may renew.
                self.hosts[host].rejects_metadata = true;
                self.crash_sidecar(host);
                self.start_sidecar(host);
            }
        }
    }
}
