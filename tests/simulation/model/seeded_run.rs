//! Runs with random faults. A plan and a seed determine the hosts, their settings and the faults.
//! When the faults have ended, the hive must converge and accept writes on every node.

use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::Ablation;

use crate::faults::FaultMix;
use crate::network::NetworkConditions;
use crate::rng::Rng;
use crate::scenario::catch_panic;
use crate::world::{MS, Micros, SEC, SimConfig, World};

/// From the end of the faults to agreement.
pub const CONVERGENCE_TIMEOUT: Micros = 15 * SEC;

const THREADS: u64 = 2;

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
            mix: FaultMix::all(),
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
            mix: FaultMix::quorum(),
            quorum: true,
            max_fault_interval: 2 * SEC,
            ..FaultPlan::general()
        }
    }

    /// The same with names that count: ELECTION 8.2.
    pub fn members() -> FaultPlan {
        FaultPlan { mix: FaultMix::members(), members: true, ..FaultPlan::quorum() }
    }

    /// Nothing that was acknowledged is lost: ELECTION 8.3.
    pub fn sync() -> FaultPlan {
        FaultPlan { mix: FaultMix::sync(), sync: true, ..FaultPlan::members() }
    }

    /// Planned changes under writers.
    pub fn changes() -> FaultPlan {
        let duration = (8 * SEC, 20 * SEC);
        FaultPlan {
            hosts: (2, 5),
            mix: FaultMix::changes(),
            duration,
            lossless: true,
            ..FaultPlan::general()
        }
    }

    /// Pause mode, restarts and reused addresses, in larger hives too.
    pub fn pauses() -> FaultPlan {
        FaultPlan {
            hosts: (2, 9),
            mix: FaultMix::pauses(),
            max_fault_interval: SEC,
            ..FaultPlan::general()
        }
    }

    /// A mix that isolates one rule.
    pub fn with_mix(mix: FaultMix, ablation: Ablation) -> FaultPlan {
        FaultPlan { hosts: (2, 6), mix, ablation, ..FaultPlan::general() }
    }
}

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

/// The sums of many runs.
#[derive(Debug, Default)]
pub struct SweepStats {
    pub runs: u64,
    /// The seeds that broke an invariant, lowest first, with the first violation.
    pub failures: Vec<(u64, String)>,
    pub lost: usize,
    pub acknowledged: usize,
    pub events: u64,
    pub trace_hash: u64,
    pub slowest_convergence_ms: u64,
}

impl SweepStats {
    fn add(&mut self, seed: u64, outcome: RunOutcome) {
        self.runs += 1;
        self.lost += outcome.lost;
        self.acknowledged += outcome.acknowledged;
        self.events += outcome.events;
        self.trace_hash ^= outcome.trace_hash.rotate_left(seed as u32);
        let took = outcome.converged_after.unwrap_or_default() / 1_000;
        self.slowest_convergence_ms = self.slowest_convergence_ms.max(took);
        if let Some(first) = outcome.violations.into_iter().next() {
            self.failures.push((seed, first));
        }
    }

    fn merge(&mut self, other: SweepStats) {
        self.runs += other.runs;
        self.lost += other.lost;
        self.acknowledged += other.acknowledged;
        self.events += other.events;
        self.trace_hash ^= other.trace_hash;
        self.slowest_convergence_ms = self.slowest_convergence_ms.max(other.slowest_convergence_ms);
        self.failures.extend(other.failures);
    }
}

/// Runs these seeds on two threads; with `stop` a broken one ends it.
pub fn sweep(plan: &FaultPlan, first: u64, seeds: u64, stop_on_failure: bool) -> SweepStats {
    let next = AtomicU64::new(first);
    let end = first + seeds;
    let worker = || {
        let mut stats = SweepStats::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return stats;
            }
            stats.add(seed, run_catching_panics(plan, seed, false));
            if stop_on_failure && !stats.failures.is_empty() {
                next.store(end, Ordering::Relaxed);
            }
        }
    };
    let mut total = SweepStats::default();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..THREADS).map(|_| scope.spawn(worker)).collect();
        for worker in workers {
            total.merge(worker.join().expect("a worker catches the panics of its runs"));
        }
    });
    total.failures.sort();
    total
}

pub fn run_catching_panics(plan: &FaultPlan, seed: u64, logging: bool) -> RunOutcome {
    catch_panic(|| run_seed(plan, seed, logging)).unwrap_or_else(|text| RunOutcome {
        violations: vec![format!("assertion: {text}")],
        ..RunOutcome::default()
    })
}

/// One seed of a plan, from the first start to the audit.
pub fn run_seed(plan: &FaultPlan, seed: u64, logging: bool) -> RunOutcome {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let mut world = build_world(plan, seed, logging, &mut rng);
    let end = world.now + rng.between(plan.duration.0, plan.duration.1);
    while world.now < end && !world.invariants.is_violated() {
        let fault = plan.mix.pick(&mut rng);
        world.inject_fault(fault, plan.lossless, &mut rng);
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
    /// Waits until all agree and all copies are equal.
    pub fn run_until_stable(&mut self, timeout: Micros) -> bool {
        self.run_until(timeout, |world| world.agreed_leader().is_some())
            && self.run_until(2 * SEC + 500 * MS, |world| world.agreed_leader().is_some())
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
    pub fn converge(&mut self, timeout: Micros) -> Option<(Micros, usize)> {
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

    pub fn check_writes_on_all_hosts(&mut self) {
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
}
