//! Random runs: from a seed to a set of hosts, a mix of faults and the times at which they strike.

use hive_election::{Ablation, AdminRequest};

use crate::audit::{CONVERGENCE_TIMEOUT, RunOutcome};
use crate::hosts::host_ip;
use crate::mix::FaultMix;
use crate::network::NetworkConditions;
use crate::rng::Rng;
use crate::world::{MS, Micros, SEC, SimConfig, World};

/// A kind of random run.
#[derive(Clone, Debug)]
pub struct FaultPlan {
    pub hosts: (u64, u64),
    pub mix: FaultMix,
    /// How long faults strike.
    pub duration: (Micros, Micros),
    /// Longest time between two of them.
    pub max_fault_interval: Micros,
    /// Full syncs take seconds in every run, not only in some.
    pub slow_syncs: bool,
    /// Packets are late all the time, and writes are many.
    pub late_streams: bool,
    /// `--quorum` of more than half, with or without a witness.
    pub quorum: bool,
    /// `--members` on all hosts.
    pub members: bool,
    /// `--sync-replicas` on all hosts, and no more copies missing at a time than it says.
    pub sync: bool,
    /// Faults are such that nothing may be lost: nothing dies, sleep is short, weather is fair.
    pub lossless: bool,
    /// Hives complain, each about something else.
    pub with_problems: bool,
    /// Count all actions into one number.
    pub traced: bool,
    pub ablation: Ablation,
}

impl FaultPlan {
    pub fn general() -> FaultPlan {
        FaultPlan {
            hosts: (1, 10),
            mix: FaultMix::ALL,
            duration: (8 * SEC, 15 * SEC),
            max_fault_interval: 3 * SEC,
            slow_syncs: false,
            late_streams: false,
            quorum: false,
            members: false,
            sync: false,
            lossless: false,
            with_problems: false,
            traced: false,
            ablation: Ablation::default(),
        }
    }

    /// Never two masters: ELECTION 8.
    pub fn quorum() -> FaultPlan {
        FaultPlan {
            mix: FaultMix::QUORUM,
            quorum: true,
            max_fault_interval: 2 * SEC,
            ..FaultPlan::general()
        }
    }

    /// The same with names that count: ELECTION 8.2.
    pub fn members() -> FaultPlan {
        FaultPlan { mix: FaultMix::MEMBERS, members: true, ..FaultPlan::quorum() }
    }

    /// Nothing that was acknowledged is lost: ELECTION 8.3.
    pub fn sync() -> FaultPlan {
        FaultPlan { mix: FaultMix::SYNC, sync: true, ..FaultPlan::members() }
    }

    /// Planned changes under writers.
    pub fn changes() -> FaultPlan {
        let duration = (8 * SEC, 20 * SEC);
        FaultPlan {
            hosts: (2, 5),
            mix: FaultMix::CHANGES,
            duration,
            lossless: true,
            ..FaultPlan::general()
        }
    }

    /// Pause mode, restarts and reused addresses, in larger hives too.
    pub fn pauses() -> FaultPlan {
        FaultPlan {
            hosts: (2, 9),
            mix: FaultMix::PAUSES,
            max_fault_interval: SEC,
            ..FaultPlan::general()
        }
    }

    /// A mix that isolates one rule.
    pub fn with_mix(mix: FaultMix, ablation: Ablation) -> FaultPlan {
        FaultPlan { hosts: (2, 6), mix, ablation, ..FaultPlan::general() }
    }
}

/// One seed of a plan, from the first start to the audit.
pub fn run_seed(plan: &FaultPlan, seed: u64, logging: bool) -> RunOutcome {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let mut world = build_world(plan, seed, logging, &mut rng);
    let end = world.now + rng.between(plan.duration.0, plan.duration.1);
    while world.now < end && !world.invariants.is_violated() {
        let fault = plan.mix.pick(&mut rng);
        world.inject_fault(plan, fault, &mut rng);
        // Faults come alone or in a burst.
        let pause = if rng.chance(1, 3) {
            rng.between(0, 300 * MS)
        } else {
            rng.between(0, plan.max_fault_interval)
        };
        world.run_for(pause.min(end.saturating_sub(world.now)));
    }
    world.restart_all();
    world.clear_faults();
    world.finish_admin_faults();
    // Where every copy is gone, the empty ones wait for addresses that stay silent.
    let timeout = CONVERGENCE_TIMEOUT + 10 * SEC * u64::from(!world.has_any_copy());
    let mut outcome = world.audit(timeout);
    if (plan.lossless || plan.sync) && outcome.lost > 0 {
        let (lost, invariant) = (outcome.lost, if plan.sync { 46 } else { 43 });
        outcome
            .violations
            .push(format!("INV-{invariant} at all: {lost} acknowledged writes are lost"));
    }
    outcome
}

/// A world of this plan in which all hosts were started and, mostly, agree.
fn build_world(plan: &FaultPlan, seed: u64, logging: bool, rng: &mut Rng) -> World {
    let (hosts, quorum, witness) = match [(3, 2, false), (5, 3, false), (3, 2, true)][rng.below(3)]
    {
        shape if plan.quorum => shape,
        _ => (pick_host_count(rng, plan.hosts), 1, false),
    };
    let FaultPlan { ablation, with_problems, traced, .. } = *plan;
    let mut config =
        SimConfig { logging, quorum, ablation, with_problems, traced, ..SimConfig::new(seed) };
    config.members = if plan.members { hosts } else { 0 };
    if plan.sync {
        let max_sync = if witness { 1 } else { 2 };
        config.sync_replicas = rng.between(1, max_sync + 1) as u32;
        config.sync_preferred = rng.chance(1, 4);
        config.sync_reads = true;
    }
    config.first_ip = [1, 5, 7, 95][rng.below(4)];
    config.write_interval = rng.between(25, 90) * MS;
    config.rescue = rng.chance(1, 2);
    config.min_replicas = if rng.chance(1, 4) { rng.between(1, 3) as u32 } else { 0 };
    if rng.chance(1, 4) || plan.slow_syncs {
        config.transfer_time = (20 * MS, rng.between(30, 1_500) * MS);
        config.load_time = (20 * MS, rng.between(30, 2_500) * MS);
    }
    let mut world = World::new(config, hosts);
    if witness {
        world.hosts[rng.below(hosts)].witness = true;
    } else if rng.chance(1, 8) {
        world.hosts[rng.below(hosts)].priority = 0;
    }
    if plan.quorum && !plan.members && rng.chance(1, 3) {
        // A list is being given to all, or taken away.
        (0..hosts).for_each(|host| world.hosts[host].members = hosts * rng.below(2));
    }
    if !plan.members && rng.chance(1, 6) {
        (0..hosts).for_each(|host| world.hosts[host].old_version = rng.chance(1, 2));
    }
    // Where a node of the released version runs, the copy with more keys can win. Takes no chance away, so that the
    // other half of the seeds stays as it was.
    world.config.deletes = seed % 2 == 1 && world.hosts.iter().all(|host| !host.old_version);
    for host in 0..hosts {
        let wait = if rng.chance(1, 3) { rng.between(0, 2 * SEC) } else { rng.between(0, 50 * MS) };
        world.run_for(wait);
        world.start_node(host);
    }
    world.start_writers();
    if plan.lossless || rng.chance(3, 4) {
        world.run_until_stable(15 * SEC);
    }
    if plan.late_streams {
        world.net.conditions =
            NetworkConditions { loss: 0, duplicated: 0, delayed: 500, max_delay: 12 * MS };
        world.config.write_interval = 4 * MS;
    }
    world
}

/// Small sets are the usual ones.
fn pick_host_count(rng: &mut Rng, (low, high): (u64, u64)) -> usize {
    let size =
        if rng.chance(1, 5) { rng.between(low, high) } else { rng.between(low, high.min(6)) };
    size.max(1) as usize
}

impl World {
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

    /// A hive may end because another node has the data. Then that one dies.
    fn inject_crash_during_drain(&mut self, host: usize, downtime: Micros, rng: &mut Rng) {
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
    fn inject_pause_in_switchover(&mut self, plan: &FaultPlan, host: usize, rng: &mut Rng) {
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

    fn restart_all(&mut self) {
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

    /// After the faults: pause mode ends, and who was told to stop ends. Hives that stopped start again.
    fn finish_admin_faults(&mut self) {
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

    /// Whether any hive is in pause mode.
    pub fn any_paused(&self) -> bool {
        self.hosts.iter().any(|machine| {
            machine.sidecar.as_ref().is_some_and(|sidecar| sidecar.election.status().paused)
        })
    }
}
