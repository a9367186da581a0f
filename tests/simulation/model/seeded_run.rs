//! Runs with random faults. A plan and a seed determine the hosts, their settings and the faults.
//! When the faults have ended, the hive must converge and accept writes on every node.

use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::Ablation;

use crate::faults::{Fault, FaultMix};
use crate::lasting_faults::LastingFault;
use crate::network::NetworkConditions;
use crate::operations::BackupFile;
use crate::rng::Rng;
use crate::scenario::catch_panic;
use crate::status::{HiddenObstacles, StatusCounts};
use crate::volumes::Fsync;
use crate::world::{MS, Micros, SEC, SimConfig, World};

/// How long the nodes may take to agree on a leader after the faults have ended (INV-34).
const CONVERGENCE_TIMEOUT: Micros = 15 * SEC;

/// One in this many runs ends with a lasting fault, which makes a run half as long again. The number
/// is odd, because the parity of a seed selects other things.
const LASTING_FAULT_EVERY: u64 = 5;

const THREADS: u64 = 2;

/// A kind of seeded run. Ranges are pairs of a lowest value and an exclusive upper limit.
#[derive(Clone, Debug)]
pub struct FaultPlan {
    /// The range for the number of hosts. It is ignored if `quorum` is set, which has fixed sizes.
    pub hosts: (u64, u64),
    pub mix: FaultMix,
    /// For how long faults strike.
    pub duration: (Micros, Micros),
    pub max_fault_interval: Micros,
    /// Full syncs may take seconds in every run, instead of in a quarter of the runs.
    pub slow_syncs: bool,
    /// Half of all packets are late and writes are frequent, so that the copies usually differ.
    pub late_streams: bool,
    /// Three or five nodes, or two and a witness, run with a majority as `--quorum`.
    pub quorum: bool,
    /// Three nodes of this version have only the settings of their mode, as the README gives them.
    pub has_defaults: bool,
    /// All nodes have `--members`.
    pub members: bool,
    /// All nodes have `--sync-replicas`, and no acknowledged write may be lost (INV-46).
    pub sync: bool,
    /// The faults are mild, and no acknowledged write may be lost (INV-43).
    pub lossless: bool,
    /// Some runs end with a fault that lasts (INV-51).
    pub lasting_faults: bool,
    /// Every third seed has restores and imports among its faults. Some of these hives are standby
    /// sites, and some have `--restore-from`.
    pub operations: bool,
    /// All nodes have `--persistence`.
    pub persistence: Option<Fsync>,
    /// People act on volumes, and choose when the hive asks them to.
    pub people: bool,
    /// Each node reports a different set of problems in its heartbeats.
    pub with_problems: bool,
    /// All actions and events of the elections are hashed, so that two runs can be compared.
    pub traced: bool,
    pub ablation: Ablation,
    pub hidden_obstacles: HiddenObstacles,
}

impl FaultPlan {
    /// Every kind of fault, on one to nine nodes without a quorum.
    pub fn general() -> FaultPlan {
        FaultPlan {
            hosts: (1, 10),
            mix: FaultMix::all(),
            duration: (8 * SEC, 15 * SEC),
            max_fault_interval: 3 * SEC,
            slow_syncs: false,
            late_streams: false,
            quorum: false,
            has_defaults: false,
            members: false,
            sync: false,
            lossless: false,
            lasting_faults: true,
            operations: true,
            persistence: None,
            people: false,
            with_problems: false,
            traced: false,
            ablation: Ablation::default(),
            hidden_obstacles: HiddenObstacles::default(),
        }
    }

    /// With `--quorum`, there must never be two masters (ELECTION 8).
    pub fn quorum() -> FaultPlan {
        FaultPlan {
            mix: FaultMix::quorum(),
            quorum: true,
            operations: false,
            max_fault_interval: 2 * SEC,
            ..FaultPlan::general()
        }
    }

    /// With `--quorum` and `--members`, while addresses change (ELECTION 8.2).
    pub fn members() -> FaultPlan {
        FaultPlan { mix: FaultMix::members(), members: true, ..FaultPlan::quorum() }
    }

    /// With `--sync-replicas`, no acknowledged write may be lost (ELECTION 8.3).
    pub fn sync() -> FaultPlan {
        FaultPlan { mix: FaultMix::sync(), sync: true, operations: true, ..FaultPlan::members() }
    }

    /// The available mode of the README, with every kind of fault.
    pub fn available() -> FaultPlan {
        FaultPlan { hosts: (3, 4), has_defaults: true, ..FaultPlan::general() }
    }

    /// The durable mode of the README.
    pub fn durable() -> FaultPlan {
        FaultPlan { has_defaults: true, ..FaultPlan::sync() }
    }

    /// The persistent mode of the README.
    pub fn persistent() -> FaultPlan {
        FaultPlan { has_defaults: true, ..FaultPlan::durable_volumes() }
    }

    /// Switchovers and rolling updates under load, which must lose no write.
    pub fn changes() -> FaultPlan {
        let duration = (8 * SEC, 20 * SEC);
        FaultPlan {
            hosts: (2, 5),
            mix: FaultMix::changes(),
            duration,
            lossless: true,
            lasting_faults: false,
            operations: false,
            ..FaultPlan::general()
        }
    }

    /// Pause mode, restarts and reused addresses, also in larger hives.
    pub fn pauses() -> FaultPlan {
        FaultPlan {
            hosts: (2, 9),
            mix: FaultMix::pauses(),
            max_fault_interval: SEC,
            operations: false,
            ..FaultPlan::general()
        }
    }

    /// With volumes and no quorum, every fault and total outages (ELECTION 9).
    pub fn volumes() -> FaultPlan {
        let mix = FaultMix::members().with_volume_faults();
        let persistence = Some(Fsync::EverySec);
        FaultPlan { mix, persistence, members: true, hosts: (1, 6), ..FaultPlan::general() }
    }

    /// With `--sync-replicas` and `appendfsync always`, no outage may lose an acknowledged write.
    pub fn durable_volumes() -> FaultPlan {
        let mix = FaultMix::sync().with_volume_faults();
        FaultPlan { mix, persistence: Some(Fsync::Always), ..FaultPlan::sync() }
    }

    /// The same with acts of people. If they give up writes, those must stay on a disk (INV-54).
    pub fn people() -> FaultPlan {
        let plan = FaultPlan::durable_volumes();
        let mix = plan.mix.clone().with_acts_of_people();
        FaultPlan { mix, people: true, duration: (15 * SEC, 25 * SEC), ..plan }
    }

    /// The same, and a quorum of volumes is enough to serve (INV-57).
    pub fn volume_quorum() -> FaultPlan {
        let plan = FaultPlan::durable_volumes();
        FaultPlan {
            mix: plan.mix.clone().with_missing_members(),
            duration: (20 * SEC, 60 * SEC),
            ..plan
        }
    }

    /// With volumes, neither a clean stop nor the end of all processes at once may lose a write.
    pub fn clean_stops() -> FaultPlan {
        let mix = FaultMix::new(&[
            (Fault::Switchover, 6),
            (Fault::TotalCrash, 3),
            (Fault::TotalStop, 3),
            (Fault::SlowVolume, 1),
        ]);
        FaultPlan {
            mix,
            members: true,
            persistence: Some(Fsync::EverySec),
            late_streams: true,
            ..FaultPlan::changes()
        }
    }

    fn has_operations(&self, seed: u64) -> bool {
        self.operations && seed % 3 == 2
    }

    /// A plan that switches off one rule of the election (`ablation`). `mix` holds only the faults
    /// against which that rule protects. There is no lasting fault, because one partition loses
    /// hundreds of writes with or without the rule.
    pub fn with_mix(mix: FaultMix, ablation: Ablation) -> FaultPlan {
        let plan = FaultPlan { operations: false, lasting_faults: false, ..FaultPlan::general() };
        FaultPlan { hosts: (2, 6), mix, ablation, ..plan }
    }
}

#[derive(Debug, Default)]
pub struct RunOutcome {
    pub violations: Vec<String>,
    /// How many acknowledged writes the final data lacks.
    pub lost: usize,
    pub acknowledged: usize,
    /// How many restores and imports have succeeded.
    pub operations: usize,
    pub status_checks: StatusCounts,
    /// The time from the end of the faults until all nodes agreed.
    pub converged_after: Option<Micros>,
    /// How many events the world handled.
    pub events: u64,
    /// The hash of all actions, or 0 if the plan is not traced.
    pub trace_hash: u64,
    pub log: String,
}

/// The totals of many runs.
#[derive(Debug, Default)]
pub struct SweepStats {
    pub runs: u64,
    /// The seeds that failed, lowest first, each with its first violation.
    pub failures: Vec<(u64, String)>,
    pub lost: usize,
    pub acknowledged: usize,
    /// How many restores and imports have succeeded.
    pub operations: usize,
    pub status_checks: StatusCounts,
    pub events: u64,
    /// The hashes of all runs, combined so that the order in which they finish does not matter.
    pub trace_hash: u64,
    pub slowest_convergence_ms: u64,
}

impl SweepStats {
    fn add(&mut self, seed: u64, outcome: RunOutcome) {
        self.runs += 1;
        self.lost += outcome.lost;
        self.acknowledged += outcome.acknowledged;
        self.operations += outcome.operations;
        self.status_checks += outcome.status_checks;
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
        self.operations += other.operations;
        self.status_checks += other.status_checks;
        self.events += other.events;
        self.trace_hash ^= other.trace_hash;
        self.slowest_convergence_ms = self.slowest_convergence_ms.max(other.slowest_convergence_ms);
        self.failures.extend(other.failures);
    }
}

/// Runs `seeds` seeds, beginning with `first`, on several threads.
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

/// Runs one seed. A panic, such as a failed assertion of the election, counts as a violation.
pub fn run_catching_panics(plan: &FaultPlan, seed: u64, logging: bool) -> RunOutcome {
    catch_panic(|| run_seed(plan, seed, logging)).unwrap_or_else(|text| RunOutcome {
        violations: vec![format!("assertion: {text}")],
        ..RunOutcome::default()
    })
}

/// Runs one seed: starts the hive, lets faults strike, ends them, and audits the result.
fn run_seed(plan: &FaultPlan, seed: u64, logging: bool) -> RunOutcome {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let mut world = build_world(plan, seed, logging, &mut rng);
    let mix = match plan.has_operations(seed) {
        true => plan.mix.clone().with(&[(Fault::Restore, 30), (Fault::Import, 30)]),
        false => plan.mix.clone(),
    };
    let end = world.now + rng.between(plan.duration.0, plan.duration.1);
    while world.now < end && !world.invariants.is_violated() {
        let fault = mix.pick(&mut rng);
        world.inject_fault(fault, plan.lossless, &mut rng);
        // A third of the faults follow the previous one in a burst.
        let pause = if rng.chance(1, 3) {
            rng.between(0, 300 * MS)
        } else {
            rng.between(0, plan.max_fault_interval)
        };
        world.run_for(pause.min(end.saturating_sub(world.now)));
    }
    world.check_stop_amid_faults(&mut rng);
    world.restart_all();
    world.clear_faults();
    world.finish_admin_faults();
    world.choose_newest_volume();
    if plan.people {
        world.choose_own_data();
    }
    world.finish_operations();
    if plan.lasting_faults && seed.is_multiple_of(LASTING_FAULT_EVERY) {
        world.strike_sound_hive(&mut rng);
    }
    // If every copy is gone, the empty nodes first wait `--bootstrap-timeout` for silent addresses.
    let timeout = CONVERGENCE_TIMEOUT + 10 * SEC * u64::from(!world.has_any_copy());
    let may_lose = !(plan.lossless || plan.sync) || world.people.gave_up_writes;
    if !may_lose {
        world.check_no_loss_is_reported();
    }
    let mut outcome = world.audit(timeout);
    if !may_lose && outcome.lost > 0 {
        let (lost, invariant) = (outcome.lost, if plan.sync { 46 } else { 43 });
        outcome
            .violations
            .push(format!("INV-{invariant} at all: {lost} acknowledged writes are lost"));
    }
    outcome
}

/// Draws the hosts and their settings, and starts all nodes and clients. In most runs it also waits
/// for a leader, and in the others the faults hit a hive that is still starting.
fn build_world(plan: &FaultPlan, seed: u64, logging: bool, rng: &mut Rng) -> World {
    let (hosts, quorum, witness) = match [(3, 2, false), (5, 3, false), (3, 2, true)][rng.below(3)]
    {
        _ if plan.quorum && plan.has_defaults => (3, 2, false),
        shape if plan.quorum => shape,
        _ => (pick_host_count(rng, plan.hosts), 1, false),
    };
    let FaultPlan { ablation, with_problems, traced, .. } = *plan;
    let mut config = SimConfig {
        logging,
        quorum,
        ablation,
        with_problems,
        traced,
        ..SimConfig::for_search(seed)
    };
    config.hidden_obstacles = plan.hidden_obstacles;
    config.persistence = plan.persistence;
    config.members = if plan.members { hosts } else { 0 };
    if plan.sync && plan.has_defaults {
        // The manual recommends `--sync-reads` to some users of these modes.
        (config.sync_replicas, config.sync_reads) = (1, seed % 4 == 3);
    } else if plan.sync {
        let max_sync = if witness { 1 } else { 2 };
        config.sync_replicas = rng.between(1, max_sync + 1) as u32;
        config.sync_preferred = rng.chance(1, 4) && !plan.people;
        // Writes that a person gives up are missing in later reads.
        config.sync_reads = !plan.people;
    }
    config.first_ip = [1, 5, 7, 95][rng.below(4)];
    config.write_interval = rng.between(25, 90) * MS;
    config.rescue = rng.chance(1, 2);
    let varies = !plan.has_defaults;
    config.min_replicas = if varies && rng.chance(1, 4) { rng.between(1, 3) as u32 } else { 0 };
    if rng.chance(1, 4) || plan.slow_syncs {
        config.transfer_time = (20 * MS, rng.between(30, 1_500) * MS);
        config.load_time = (20 * MS, rng.between(30, 2_500) * MS);
    }
    config.restores = plan.has_operations(seed) && rng.chance(1, 4);
    let is_standby = plan.has_operations(seed) && !config.restores && rng.chance(1, 4);
    let mut world = World::new(config, hosts);
    if witness {
        world.hosts[rng.below(hosts)].witness = true;
    } else if varies && rng.chance(1, 8) {
        world.hosts[rng.below(hosts)].priority = 0;
    }
    if plan.quorum && !plan.members && rng.chance(1, 3) {
        // Only some nodes have `--members`, as during the rollout of that flag.
        (0..hosts).for_each(|host| world.hosts[host].members = hosts * rng.below(2));
    }
    if varies && !plan.members && rng.chance(1, 6) {
        (0..hosts).for_each(|host| world.hosts[host].old_version = rng.chance(1, 2));
    }
    if varies && seed.is_multiple_of(7) && plan.persistence.is_none() {
        (0..hosts).step_by(2).for_each(|host| world.hosts[host].ranks_by_term_only = true);
    }
    // Clients delete keys with every second seed, but not if any node runs the first release,
    // because there an older copy with more keys can win. The choice uses the seed itself, because
    // one more random draw would shift all later draws.
    world.config.deletes = seed % 2 == 1 && world.hosts.iter().all(|host| !host.old_version);
    for host in 0..hosts {
        let wait = if rng.chance(1, 3) { rng.between(0, 2 * SEC) } else { rng.between(0, 50 * MS) };
        world.run_for(wait);
        world.start_node(host);
    }
    if world.config.restores {
        for host in 0..hosts {
            let (started_at, keys) = (rng.between(1, 4), rng.between(6, 60) as usize);
            let files = rng.chance(1, 2).then_some(BackupFile { started_at, keys, damaged: false });
            world.operations.backups.insert(host, files.into_iter().collect());
        }
        world.search_backups();
    }
    match is_standby {
        true => world.make_standby_site(),
        false => world.start_writers(),
    }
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

/// Draws the number of hosts. Most runs get at most five, as most real hives have.
fn pick_host_count(rng: &mut Rng, (low, high): (u64, u64)) -> usize {
    let size =
        if rng.chance(1, 5) { rng.between(low, high) } else { rng.between(low, high.min(6)) };
    size.max(1) as usize
}

impl World {
    /// Runs until all nodes agree on a leader. Returns whether they do.
    fn run_until_stable(&mut self, timeout: Micros) -> bool {
        self.run_until(timeout, |world| world.agreed_leader().is_some())
            && self.run_until(2 * SEC + 500 * MS, |world| world.agreed_leader().is_some())
    }

    /// Waits until the hive is sound, and lets a lasting fault strike one node, mostly the leader.
    fn strike_sound_hive(&mut self, rng: &mut Rng) {
        let is_sound = |world: &World| {
            world.copies_equal() && (world.config.sync_replicas == 0 || world.copies_missing() == 0)
        };
        // A slow command is no fault that the election could detect.
        self.hosts.iter_mut().for_each(|host| host.command_delay = 0);
        self.run_for(3 * SEC);
        if !self.run_until(CONVERGENCE_TIMEOUT, is_sound) {
            return;
        }
        self.run_for(2 * SEC);
        let Some(leader) = self.agreed_leader() else { return };
        let host = if rng.chance(2, 3) { leader } else { rng.pick(&self.own_hosts()) };
        if self.can_spare(host) {
            self.check_lasting_fault(host, rng.pick(&LastingFault::ALL));
        }
    }

    /// Checks the end of a run: all nodes agree and all copies become equal (INV-34), and a write
    /// succeeds through every node (INV-35).
    fn audit(mut self, timeout: Micros) -> RunOutcome {
        let converged = if self.invariants.is_violated() { None } else { self.converge(timeout) };
        RunOutcome {
            lost: converged.map_or(0, |(_, lost)| lost),
            acknowledged: self.history.acknowledged(),
            operations: self.successful_operations(),
            status_checks: self.status.counts,
            converged_after: converged.map(|(took, _)| took),
            events: self.events_handled,
            trace_hash: self.trace.hash(),
            log: self.run_log.text(),
            violations: std::mem::take(&mut self.invariants).violations,
        }
    }

    /// Returns the time until all nodes agreed, and how many acknowledged writes the final data
    /// lacks. Returns `None` if the hive does not converge.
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
        self.check_operations(self.data(master));
        if self.people.gave_up_writes {
            self.check_unserved_writes(self.data(master));
        }
        let lost = self.lost_writes(self.data(master));
        self.check_writes_on_all_hosts();
        self.check_fence();
        self.check_stop_with_new_faults();
        Some((took, lost))
    }

    fn check_writes_on_all_hosts(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].sidecar.is_none() {
                continue;
            }
            let sent_at = self.now;
            let acked = |world: &World| world.hosts[host].last_ack_at >= sent_at;
            let mut done = false;
            for _ in 0..20 {
                self.try_write(host);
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
