//! After the faults: everything heals, all agree, all copies are equal, every host takes writes.

use hive_election::{Epoch, HexId, NodeRole, Route};

use crate::checks::Invariants;
use crate::dns::DnsMode;
use crate::network::{MAX_HOSTS, NetworkConditions, PathState, Port};
use crate::redis::{PsyncReply, ReplicaLink};
use crate::world::{MS, Micros, SEC, World};

/// From the end of the faults to agreement.
pub const CONVERGENCE_TIMEOUT: Micros = 15 * SEC;

/// How a run ended.
#[derive(Debug, Default)]
pub struct RunOutcome {
    pub violations: Vec<String>,
    /// Acknowledged writes the final data lack.
    pub lost: usize,
    pub acknowledged: usize,
    /// Time from the end of the faults to agreement.
    pub converged_after: Option<Micros>,
    pub events: u64,
    /// Everything that the nodes did, if the plan wants it.
    pub trace_hash: u64,
    pub log: String,
}

impl World {
    /// The leader all running hives agree on, with every route at its master and every Redis attached.
    pub fn agreed_leader(&self) -> Option<usize> {
        let mut leader: Option<(usize, Epoch, HexId)> = None;
        for (host, machine) in self.hosts.iter().enumerate() {
            let Some(sidecar) = machine.sidecar.as_ref() else { continue };
            if sidecar.observed.role == NodeRole::Leader {
                let leadership = sidecar.observed.leadership?;
                if leader.replace((host, leadership.epoch, leadership.master.run_id)).is_some() {
                    return None;
                }
            }
        }
        let (leader, epoch, master_run) = leader?;
        for machine in &self.hosts {
            let Some(sidecar) = machine.sidecar.as_ref() else { continue };
            let followed = sidecar.observed.leadership?;
            let Route::Forward { run_id, .. } = sidecar.route else { return None };
            if followed.epoch != epoch || run_id != master_run || sidecar.frozen {
                return None;
            }
        }
        let master = self.hosts.iter().position(|host| host.redis.run_id == master_run)?;
        if !self.hosts[master].redis.is_master() {
            return None;
        }
        let attached = |machine: &crate::hosts::Host| {
            let redis = &machine.redis;
            let from = (master, self.hosts[master].redis.generation);
            let up = redis.link == crate::redis::ReplicaLink::Up { from };
            machine.sidecar.is_none() || !redis.alive || redis.run_id == master_run || up
        };
        self.hosts.iter().all(attached).then_some(leader)
    }

    /// The host of the master that all agree on.
    pub fn agreed_master(&self) -> Option<usize> {
        let leader = self.agreed_leader()?;
        let leadership = self.hosts[leader].sidecar.as_ref()?.observed.leadership?;
        self.hosts.iter().position(|host| host.redis.run_id == leadership.master.run_id)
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

    /// Demands agreement, equal copies and working routes, and takes stock.
    pub fn audit(mut self, timeout: Micros) -> RunOutcome {
        let converged = if self.invariants.is_violated() { None } else { self.converge(timeout) };
        RunOutcome {
            lost: converged.map_or(0, |(_, lost)| lost),
            acknowledged: self.history.acknowledged(),
            converged_after: converged.map(|(took, _)| took),
            events: self.events_handled,
            trace_hash: self.trace.hash(),
            log: self.run_log.text(),
            violations: std::mem::take(&mut self.invariants).violations,
        }
    }

    /// The time it took, and how many acknowledged writes the final data lack.
    fn converge(&mut self, timeout: Micros) -> Option<(Micros, usize)> {
        let started = self.now;
        if !self.run_until(timeout, |world| world.agreed_leader().is_some()) {
            if !self.invariants.is_violated() {
                let snapshot = self.describe_hosts();
                self.log(0, || format!("no agreement:\n{snapshot}"));
                self.record_violation("INV-34", 0, || "no agreement after the faults".into());
            }
            return None;
        }
        let took = self.now - started;
        self.stop_writers();
        if !self.run_until(4 * SEC, World::copies_equal) {
            if !self.invariants.is_violated() {
                let snapshot = self.describe_hosts();
                self.log(0, || format!("different copies:\n{snapshot}"));
                self.record_violation("INV-34", 0, || "copies stay different".into());
            }
            return None;
        }
        let master = self.agreed_master()?;
        let lost = self.history.lost(self.hosts[master].redis.data);
        self.check_writes_on_all_hosts();
        Some((took, lost))
    }

    /// Whether there is one master, and every copy beside a running hive replicates from it, if it only has to continue
    /// the stream.
    pub fn all_copies_replicate(&self) -> bool {
        let mut masters = (0..self.hosts.len()).filter(|host| self.is_master(*host));
        let (Some(master), None) = (masters.next(), masters.next()) else { return false };
        let source = &self.hosts[master].redis;
        let from = (master, source.generation);
        self.hosts.iter().all(|machine| {
            let redis = &machine.redis;
            let replicating = redis.is_master() || redis.link == ReplicaLink::Up { from };
            replicating
                || machine.sidecar.is_none()
                || source.psync_reply(redis) != PsyncReply::Partial
        })
    }

    /// Whether all copies equal the master's.
    pub fn copies_equal(&self) -> bool {
        self.agreed_master().is_some_and(|master| {
            (0..self.hosts.len()).all(|host| {
                self.hosts[host].sidecar.is_none()
                    || !self.hosts[host].redis.alive
                    || self.is_caught_up(host, master)
            })
        })
    }

    fn check_writes_on_all_hosts(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].sidecar.is_none() {
                continue;
            }
            let sent_at = self.now;
            let mut done = false;
            for _ in 0..20 {
                self.try_write(host);
                let acked = |world: &World| world.clients.last_ack_by_host[host] >= sent_at;
                done = done || self.run_until(100 * MS, acked);
            }
            if !done && !self.invariants.is_violated() {
                let snapshot = self.describe_hosts();
                self.log(host, || format!("its write fails:\n{snapshot}"));
                self.record_violation("INV-35", host, || "a write through its route fails".into());
            }
        }
    }

    pub fn highest_epoch(&self) -> Epoch {
        let Invariants { announcements: announced, .. } = &self.invariants;
        announced.iter().map(|entry| entry.0).max().unwrap_or_default()
    }

    /// How often a hive began to lead, or to lead another master. One that goes on in a new epoch did not.
    pub fn leaderships_started(&self) -> usize {
        self.invariants.leaderships_started
    }

    /// Waits until all agree and all copies are equal.
    pub fn run_until_stable(&mut self, timeout: Micros) -> bool {
        self.run_until(timeout, |world| world.agreed_leader().is_some())
            && self.run_until(2 * SEC + 500 * MS, |world| world.agreed_leader().is_some())
    }
}
