//! One hive under load: runs a step on it, waits until it has recovered, and checks what the
//! clients saw.

use std::collections::BTreeSet;
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hive_local::nodes::{NodePart, PROXY_PORT};
use hive_test_support::agreement::Agreement;
use hive_test_support::chaos::data_types::{Digest, write_all_types};
use hive_test_support::chaos::history::{AckedWrite, ClientHistory, FaultRecord, Observations};
use hive_test_support::chaos::hive::{ChaosHive, HiveSettings};
use hive_test_support::chaos::membership::Membership;
use hive_test_support::chaos::monitor::{CANARY_KEY, ResourceUsage};
use hive_test_support::chaos::registers::REGISTERS;
use hive_test_support::chaos::workload::{LoadConfig, Workload};
use hive_test_support::chaos::{
    history, is_missed_time_limit, network, now_us, registers, too_late,
};
use hive_test_support::dns::DnsFault;
use hive_test_support::rng::Rng;
use hive_test_support::wait;

use crate::pairs::table::{Mode, WayIn};
use crate::runner::HiveSpec;
use crate::status_audit::{StatusAudit, stop_a_safe_node};
use crate::summary::Counters;

/// The limit for what must happen however busy the machine is, such as the start of a hive.
pub const FINAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A hive must be stable within this time after the last fault.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The limit for faults that take `--redis-timeout` to be noticed, or that need a full sync.
pub const SLOW_RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica must have all writes within this time. After a partition, TCP waits about as long as
/// the partition lasted before it retransmits.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

/// A write that was acknowledged this long before a fault must have been replicated.
const MAX_LOSS_WINDOW_US: u64 = 1_000_000;

/// How much a sidecar may have grown since the start, measured after recovery.
const MAX_GROWTH_MIB: u64 = 64;
const MAX_GROWTH_FDS: u64 = 100;

/// If the machine stalls for longer than this, a missed time limit says nothing about the hive,
/// because such a stall plus one heartbeat interval uses up most of a lease.
const MAX_STALL: Duration = Duration::from_millis(250);

/// If the sidecars wait for a CPU for a larger part of the time, everything takes several times as
/// long, and a missed time limit says nothing about the hive.
const MAX_CPU_WAIT: f64 = 0.5;

/// The acknowledged writes that a step may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedLoss {
    /// No write may be lost. This is for planned changes, faults of a sidecar alone, and faults of
    /// followers.
    None,
    /// The last writes may be lost: those that a crashed master had not replicated, or that the
    /// losing side of a partition accepted.
    Tail,
    /// Any write may be lost. This is for steps in which more copies are destroyed or missing than
    /// the settings cover.
    All,
}

/// A fault and its repair. Afterwards the hive must have [`ChaosRun::pods`] pods.
#[derive(Clone, Copy)]
pub struct ChaosStep<F = Run> {
    pub name: &'static str,
    pub allowed_loss: AllowedLoss,
    /// The hive must be stable within this time after `run` returns.
    pub recovery_timeout: Duration,
    pub run: F,
}

type Run = fn(&mut ChaosRun) -> StepResult;
/// The `run` of a step that has parameters.
pub type BoxedRun = Box<dyn Fn(&mut ChaosRun) -> StepResult>;

pub const fn lossless(name: &'static str, run: Run) -> ChaosStep {
    ChaosStep { name, allowed_loss: AllowedLoss::None, recovery_timeout: RECOVERY_TIMEOUT, run }
}

pub const fn may_lose_tail(name: &'static str, run: Run) -> ChaosStep {
    ChaosStep { allowed_loss: AllowedLoss::Tail, ..lossless(name, run) }
}

pub const fn may_lose_all(name: &'static str, run: Run) -> ChaosStep {
    ChaosStep { allowed_loss: AllowedLoss::All, ..lossless(name, run) }
}

impl ChaosStep {
    pub const fn slow(self) -> Self {
        Self { recovery_timeout: SLOW_RECOVERY_TIMEOUT, ..self }
    }

    pub fn boxed(self) -> ChaosStep<BoxedRun> {
        let Self { name, allowed_loss, recovery_timeout, run } = self;
        ChaosStep { name, allowed_loss, recovery_timeout, run: Box::new(run) }
    }
}

/// An error fails the step: either a fault could not be injected, or the hive reacted wrongly.
pub type StepResult<T = ()> = Result<T, Box<dyn Error>>;

pub struct StepOutcome {
    pub violations: Vec<String>,
    /// The machine was too busy to keep time limits.
    pub was_busy: bool,
}

impl StepOutcome {
    /// A busy machine excuses missed time limits, and nothing else.
    pub fn is_excused(&self) -> bool {
        self.was_busy && self.violations.iter().all(|it| is_missed_time_limit(it))
    }
}

/// The violation that the error of a step stands for.
pub fn describe_error(error: &(dyn Error + 'static)) -> String {
    match error.downcast_ref::<redis::RedisError>() {
        Some(error) if error.is_timeout() => too_late(error),
        _ => error.to_string(),
    }
}

/// A hive under load, and the faults that it has had.
pub struct ChaosRun {
    // Fields are dropped in this order, so the clients end before the hive.
    pub load: Workload,
    /// Clients from before a restore, an import or a promotion, whose writes the hive must keep.
    pub earlier_loads: Vec<Workload>,
    pub hive: ChaosHive,
    pub dir: PathBuf,
    pub mode: Mode,
    pub way_in: Option<WayIn>,
    pub load_config: LoadConfig,
    pub rng: Rng,
    pub faults: Vec<FaultRecord>,
    /// The digest that every copy must have.
    pub digest: Digest,
    /// Broken guarantees that a step has found, and after which it has continued.
    pub broken: Vec<String>,
    /// Lines that are printed with the result of the step.
    pub notes: Vec<String>,
    /// With `--quorum`, two masters must never acknowledge writes at the same time.
    pub has_quorum: bool,
    /// A step has removed more copies than the settings cover.
    pub uncovered: bool,
    pub counters: Counters,
    pub baseline_usage: ResourceUsage,
    /// The number of pods that the hive must have after a step.
    pub pods: usize,
    pub long_run: bool,
    /// The steps break guarantees on purpose, to test the checks.
    pub tests_the_checks: bool,
}

impl ChaosRun {
    /// Starts the pods, waits until they are stable, and starts the clients.
    pub fn start(
        settings: HiveSettings,
        dir: PathBuf,
        spec: HiveSpec,
        long_run: bool,
    ) -> StepResult<Self> {
        let HiveSpec { mode, way_in, mut load_config, .. } = spec;
        let mut hive = ChaosHive::new(settings, dir.clone())?;
        start_nodes(&mut hive, mode, spec.nodes, way_in)?;
        let (agreed, _) = hive.wait_until_stable(FINAL_TIMEOUT)?;
        if mode.is_durable() {
            (load_config.durable_reads, load_config.register_clients) =
                (mode == Mode::SyncReads, 6);
            wait::try_within("--sync-replicas is in force", FINAL_TIMEOUT, || {
                let in_force =
                    |host| hive.status(host).is_some_and(|it| it["sync"]["in_force"] == true);
                hive.hosts().into_iter().all(in_force)
            })?;
        }
        Ok(Self {
            digest: write_first_keys(&hive, agreed)?,
            baseline_usage: max_sidecar_usage(&hive),
            pods: hive.hosts().len(),
            load: hive.start_load(load_config),
            earlier_loads: Vec::new(),
            hive,
            dir,
            mode,
            way_in,
            load_config,
            rng: Rng::new(spec.seed),
            faults: Vec::new(),
            broken: Vec::new(),
            notes: Vec::new(),
            has_quorum: mode != Mode::Available || spec.args.contains(&"--quorum"),
            uncovered: false,
            counters: Counters::default(),
            long_run,
            tests_the_checks: false,
        })
    }

    /// Makes `next` the current workload. The checks still cover the previous one.
    pub fn follow_load_with(&mut self, next: Workload) {
        self.earlier_loads.push(std::mem::replace(&mut self.load, next));
    }

    fn histories(&self) -> impl Iterator<Item = &ClientHistory> {
        self.earlier_loads.iter().chain([&self.load]).map(|load| &*load.history)
    }

    /// Waits until the hive is stable and the master's own node is the leader.
    pub fn wait_until_ready(&mut self) -> Result<Agreement, String> {
        // The outer `Err` makes the wait try again. If the hive does not even become stable, the
        // closure returns `Ok(Err(..))`, which ends the wait at once.
        wait::try_within("the leadership returns to the master", SLOW_RECOVERY_TIMEOUT, || {
            match self.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT) {
                Ok((agreed, _)) if agreed.leader != agreed.master => Err(format!("{agreed:?}")),
                result => Ok(result.map(|(agreed, _)| agreed)),
            }
        })?
    }

    /// Waits until the hive is ready, and fails if there was a failover. A node that gets no CPU
    /// misses the time limit for its heartbeats, and is rightly replaced.
    pub fn expect_same_master(&mut self, before: Agreement) -> StepResult {
        let after = self.wait_until_ready()?;
        if after.master != before.master {
            return Err(
                too_late(format!("a living master was replaced: {before:?}, {after:?}")).into()
            );
        }
        Ok(())
    }

    /// Waits until the hive is ready, and fails if the master or the leader has changed.
    pub fn expect_unchanged(&mut self, before: Agreement) -> StepResult {
        let after = self.wait_until_ready()?;
        if !after.is_unchanged_from(before) {
            return Err(too_late(format!("{before:?} became {after:?}")).into());
        }
        Ok(())
    }

    /// All nodes but `host`.
    pub fn others(&self, host: u8) -> Vec<u8> {
        self.hive.hosts().into_iter().filter(|h| *h != host).collect()
    }

    /// A random node other than `host`.
    pub fn random_other(&mut self, host: u8) -> u8 {
        let others = self.others(host);
        self.rng.pick(&others)
    }

    /// Lets the clients work for a random time, which the seed determines.
    pub fn sleep_between(&mut self, min_ms: u64, max_ms: u64) {
        std::thread::sleep(Duration::from_millis(self.rng.between(min_ms, max_ms + 1)));
    }

    /// Records the start of a fault, and returns its number for [`Self::end_fault`].
    pub fn start_fault(&mut self, name: String, hosts: Vec<u8>) -> usize {
        self.faults.push(FaultRecord { name, hosts, start: now_us(), end: u64::MAX });
        self.faults.len() - 1
    }

    pub fn end_fault(&mut self, fault: usize) {
        if let Some(fault) = self.faults.get_mut(fault) {
            fault.end = now_us();
        }
    }

    /// Runs a step, waits until the hive is stable, runs all checks, and prints the result.
    pub fn run_step<F: Fn(&mut Self) -> StepResult>(&mut self, step: &ChaosStep<F>) -> StepOutcome {
        self.take_disturbance();
        self.uncovered |= step.allowed_loss == AllowedLoss::All;
        let start = now_us();
        let acks = self.total_counters().writes;
        let before = self.faults.len();
        let step_fault = self.start_fault(step.name.to_owned(), Vec::new());
        let (mut violations, audit) = (Vec::new(), StatusAudit::start(&self.hive));
        violations.extend((step.run)(self).err().map(|error| describe_error(&*error)));
        let is_complete = violations.is_empty();
        if !is_complete {
            violations.extend(self.end_all_faults().err().map(|error| error.to_string()));
        }
        // The data is also checked after a missed time limit, so that none can hide a loss.
        let converged = self.hive.wait_until_stable(step.recovery_timeout).or_else(|late| {
            violations.push(late);
            self.hive.wait_until_stable(FINAL_TIMEOUT)
        });
        self.end_fault(step_fault);
        // If the step has recorded its individual faults, as random steps do, the record of the
        // whole step is removed. The individual faults explain a lost write better.
        if self.faults.len() > before + 1 {
            self.faults.remove(step_fault);
        }
        self.counters.faults += (self.faults.len() - before) as u64;
        let (mut took, written) = (None, self.total_counters().writes.saturating_sub(acks));
        match converged {
            // The step has ended while it replaced the data, so either data may be right.
            Ok(_) if !is_complete && !self.hive.monitor.requires_canary() => {}
            Ok((agreed, elapsed)) => {
                took = Some(elapsed);
                let histories: Vec<_> = self
                    .earlier_loads
                    .iter()
                    .chain([&self.load])
                    .map(|load| Arc::clone(&load.history))
                    .collect();
                for history in histories {
                    violations.extend(self.check_writes(
                        &history,
                        step.allowed_loss,
                        agreed,
                        start,
                    ));
                }
                violations.extend(self.check_digests(agreed.master));
                violations.extend(self.check_liveness());
                violations.extend(self.check_resource_growth());
                violations.extend(self.read_registers(agreed.master).err());
            }
            // An operation that has ended halfway may keep the hive closed.
            Err(_) if !is_complete => {}
            Err(reason) => violations.push(format!("NO RECOVERY: {reason}")),
        }
        if is_complete && self.hive.hosts().len() != self.pods {
            violations.push(format!("{} pods are left of {}", self.hive.hosts().len(), self.pods));
        }
        let end = now_us();
        let observations = self
            .histories()
            .map(ClientHistory::take_observations)
            .fold(Observations::default(), Observations::merge);
        violations.extend(self.check_ordering(step.allowed_loss, &observations));
        violations.append(&mut self.broken);
        violations.extend(observations.wrong_replies.iter().take(5).cloned());
        if step.allowed_loss == AllowedLoss::None {
            violations.extend(observations.regressions.iter().take(5).cloned());
            violations.extend(observations.anomalies.iter().take(5).cloned());
        }
        if self.has_quorum {
            let durable = self.mode.is_durable();
            violations
                .extend(self.histories().flat_map(|it| it.overlapping_masters(start, durable)));
        }
        violations.extend(audit.finish());
        violations.extend(self.hive.monitor.take_violations());
        violations.extend(self.hive.panics());
        let disturbance = self.take_disturbance();
        let (total_outage, worst) =
            self.load.history.longest_outages(start.max(self.load.started_at), end);
        println!(
            "{} {:60} {:5.1} s, stable after {}; outage {:5.2} s, worst client {:5.2} s, \
             {:4} errors, {written:5} writes, {:3} stale{}",
            match (violations.is_empty(), self.tests_the_checks) {
                (true, _) => "ok  ",
                (false, true) => "seen",
                (false, false) => "FAIL",
            },
            step.name,
            (end - start) as f64 / 1e6,
            took.map_or("  never".into(), |t| format!("{:5.2} s", t.as_secs_f64())),
            total_outage.as_secs_f64(),
            worst.as_secs_f64(),
            observations.errors,
            observations.regressions.len(),
            disturbance.as_ref().map(|description| format!(", {description}")).unwrap_or_default(),
        );
        for line in std::mem::take(&mut self.notes).iter().chain(&violations) {
            println!("       {line}");
        }
        if !violations.is_empty() {
            self.hive.dump_status("status.log");
            for (kind, count) in &observations.errors_by_kind {
                println!("       {count} x {kind}");
            }
            for FaultRecord { name, start, end, .. } in
                self.faults.get(before..).unwrap_or_default()
            {
                let (start, end) = (*start as f64 / 1e3, *end as f64 / 1e3);
                println!("       {start:9.1} to {end:9.1} ms: {name}");
            }
        }
        StepOutcome { violations, was_busy: disturbance.is_some() }
    }

    /// Ends the faults that a step has left behind because it failed.
    fn end_all_faults(&mut self) -> StepResult {
        self.hive.network.update(|net| net.heal())?;
        self.hive.dns.set_fault(DnsFault::None);
        for host in self.hive.hosts() {
            self.hive.thaw(host, NodePart::Both)?;
        }
        self.restart_all()
    }

    /// Describes the disturbance if the machine has been too busy for a fair result since the last
    /// call.
    fn take_disturbance(&mut self) -> Option<String> {
        let (stall, cpu_wait) = (self.hive.monitor.take_stall(), self.hive.monitor.take_cpu_wait());
        if stall > MAX_STALL {
            return Some(format!("THE MACHINE STOOD STILL FOR {stall:.1?}"));
        }
        let percent = cpu_wait * 100.0;
        (cpu_wait > MAX_CPU_WAIT)
            .then(|| format!("THE SIDECARS WAITED FOR A CPU {percent:.0} % OF THE TIME"))
    }

    /// Tells the checks that the step is about to destroy all data on purpose.
    pub fn expect_data_loss(&mut self) {
        self.hive.monitor.require_canary(false);
        self.load.history.clear_writes();
    }

    /// Writes the canary and the keys of all types again, after a step has destroyed all data.
    pub fn rewrite_first_keys(&mut self) -> StepResult {
        let (agreed, _) = self.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT)?;
        self.digest = write_first_keys(&self.hive, agreed)?;
        Ok(())
    }

    /// Starts every process that does not run.
    pub fn restart_all(&mut self) -> StepResult {
        for host in self.hive.hosts() {
            self.hive.restart(host, NodePart::Both)?;
        }
        Ok(())
    }

    /// Looks for the acknowledged writes on the master and on every replica.
    fn check_writes(
        &mut self,
        history: &ClientHistory,
        allowed_loss: AllowedLoss,
        agreed: Agreement,
        start: u64,
    ) -> Vec<String> {
        let until = now_us();
        let mut violations = Vec::new();
        let missing =
            wait_for_data("the master answers MGET", RECOVERY_TIMEOUT, &mut violations, || {
                history.missing_writes(&mut self.hive.redis(agreed.master)?, until, false)
            });
        let Some(lost) = missing else { return violations };
        let reports = history::describe_losses(&lost, &self.faults);
        let unexplained = |ack: &AckedWrite| {
            let fault = history::find_cause(&self.faults, ack.acked_at, ack.executed_by);
            allowed_loss != AllowedLoss::All
                && fault
                    .is_none_or(|f| ack.acked_at + MAX_LOSS_WINDOW_US < f.start || f.start < start)
        };
        if allowed_loss == AllowedLoss::None {
            violations.extend(reports.iter().map(|line| format!("LOST WRITES: {line}")));
        } else {
            reports.iter().for_each(|line| println!("     lost: {line}"));
            let unexplained_count = lost.iter().filter(|(_, ack)| unexplained(ack)).count();
            if unexplained_count > 0 {
                violations.push(format!(
                    "{unexplained_count} of the lost writes are explained by no fault"
                ));
            }
        }
        for host in self.hive.data_hosts().into_iter().filter(|host| *host != agreed.master) {
            violations.extend(self.check_replica(history, host, until, &lost));
        }
        history.mark_checked(until, &lost);
        self.counters.missing += lost.len() as u64;
        violations
    }

    /// Reads every register, a key that many clients write, once through the master's node, so that
    /// the check for linearizability also covers the last write to it.
    fn read_registers(&self, master: u8) -> Result<(), String> {
        if !self.mode.is_durable() {
            return Ok(());
        }
        let ClientHistory { registers, key_prefix, .. } = &*self.load.history;
        let addr = SocketAddr::from((network::monitor_ip(master), PROXY_PORT));
        let read = || -> redis::RedisResult<()> {
            let mut connection = self.hive.client.connect(addr)?;
            for register in 0..REGISTERS {
                let request = registers.start(register, None);
                registers.finish(
                    request,
                    registers::access_register(&mut connection, key_prefix, register, None)?,
                );
            }
            Ok(())
        };
        wait::try_within("the registers can be read", RECOVERY_TIMEOUT, read)
    }

    /// With `--sync-replicas`, no two `INCR` may return the same result, and the registers must be
    /// linearizable. Without `--sync-reads`, writes that were never acknowledged are left out.
    fn check_ordering(
        &mut self,
        allowed_loss: AllowedLoss,
        observations: &Observations,
    ) -> Vec<String> {
        if !self.mode.is_durable() {
            return Vec::new();
        }
        let mut conflicts = registers::RegisterConflicts::default();
        for found in self.histories().map(|history| history.registers.find_conflicts()) {
            conflicts.acknowledged.extend(found.acknowledged);
            conflicts.all.extend(found.all);
        }
        if self.load_config.durable_reads {
            conflicts.acknowledged = std::mem::take(&mut conflicts.all);
        }
        self.counters.duplicate_results += observations.duplicate_results.len() as u64;
        self.counters.conflicts = conflicts.acknowledged.len() as u64;
        self.counters.unconfirmed_reads = conflicts.all.len() as u64;
        let violations = observations
            .duplicate_results
            .iter()
            .take(5)
            .chain(conflicts.acknowledged.iter().take(5))
            .cloned();
        if allowed_loss != AllowedLoss::All {
            return violations.collect();
        }
        violations.for_each(|line| println!("     not covered: {line}"));
        Vec::new()
    }

    /// The counters of all steps on this hive.
    pub fn total_counters(&self) -> Counters {
        let mut counters = self.counters;
        for history in self.histories() {
            counters.writes += history.written.load(Ordering::Relaxed);
            counters.incr_results += history.incr_count();
            counters.registers += if self.mode.is_durable() { REGISTERS.into() } else { 0 };
            counters.requests += history.registers.finished_count();
        }
        counters
    }

    /// Every copy must have the keys of all types unchanged. Only a replica may need time for that.
    fn check_digests(&self, master: u8) -> Vec<String> {
        let mut violations = Vec::new();
        let read = |host: u8| Digest::read(&mut self.hive.redis(host)?);
        let digest =
            wait_for_data("the master answers", RECOVERY_TIMEOUT, &mut violations, || read(master));
        if let Some(Err(difference)) = digest.map(|it| it.compare(&self.digest)) {
            return vec![format!("WRONG DATA at the master {master}: {difference}")];
        }
        for host in self.hive.data_hosts().into_iter().filter(|host| *host != master) {
            let description = format!("the copy of {host} is whole");
            wait_for_data(&description, RECOVERY_TIMEOUT, &mut violations, || {
                read(host).map_err(|error| error.to_string())?.compare(&self.digest)
            });
        }
        violations
    }

    /// Waits until a replica has every write that the master has.
    fn check_replica(
        &self,
        history: &ClientHistory,
        host: u8,
        until: u64,
        lost: &[(u8, AckedWrite)],
    ) -> Vec<String> {
        let (description, mut violations) = (format!("the replica {host} catches up"), Vec::new());
        wait_for_data(&description, CATCH_UP_TIMEOUT, &mut violations, || {
            let missing = self
                .hive
                .redis(host)
                .and_then(|mut copy| history.missing_writes(&mut copy, until, false))
                .map_err(|error| error.to_string())?;
            match missing.iter().filter(|write| !lost.contains(write)).count() {
                0 => Ok(()),
                count => Err(format!("it lacks {count} writes that the master has")),
            }
        });
        violations
    }

    /// Ends the clients, and checks that no write has disappeared after the check of its own step,
    /// and that all copies are equal.
    pub fn check_at_end(&mut self) -> StepOutcome {
        self.load.stop();
        let mut violations = stop_a_safe_node(self);
        let find_lost = || -> StepResult<_> {
            let (agreed, _) = self.hive.wait_until_stable(Duration::ZERO)?;
            let (mut master, mut lost) = (self.hive.redis(agreed.master)?, Vec::new());
            for history in self.histories() {
                lost.extend(history.missing_writes(&mut master, now_us(), true)?);
            }
            Ok(lost)
        };
        let lost =
            wait_for_data("the hive is stable", SLOW_RECOVERY_TIMEOUT, &mut violations, find_lost);
        if let Some(lost) = lost {
            self.counters.missing += lost.len() as u64;
            violations.extend(history::describe_losses(&lost, &self.faults));
            wait_for_data("all copies are equal", CATCH_UP_TIMEOUT, &mut violations, || {
                let digest = |host| {
                    let mut server = self.hive.redis(host)?;
                    // Redis needs seconds for the digest of a large data set.
                    server.set_read_timeout(Some(CATCH_UP_TIMEOUT))?;
                    redis::cmd("DEBUG").arg("DIGEST").query(&mut server)
                };
                let digests: redis::RedisResult<BTreeSet<String>> =
                    self.hive.data_hosts().into_iter().map(digest).collect();
                if digests.as_ref().is_ok_and(|all| all.len() == 1) {
                    Ok(())
                } else {
                    Err(format!("{digests:?}"))
                }
            });
        }
        violations.extend(self.hive.panics());
        StepOutcome { violations, was_busy: self.take_disturbance().is_some() }
    }

    /// Checks that the subscriber and a blocked client receive something again.
    fn check_liveness(&self) -> Option<String> {
        let history = &self.load.history;
        let count =
            || [history.received.load(Ordering::Relaxed), history.popped.load(Ordering::Relaxed)];
        let before = count();
        wait::try_within(
            "the subscriber and a consumer receive something",
            RECOVERY_TIMEOUT,
            || {
                let [received, popped] = count();
                match (received - before[0], popped - before[1]) {
                    (1.., 1..) => Ok(()),
                    (messages, elements) => {
                        Err(format!("{messages} messages, {elements} elements"))
                    }
                }
            },
        )
        .err()
    }

    fn check_resource_growth(&self) -> Option<String> {
        let now = max_sidecar_usage(&self.hive);
        let grown = now.rss_mib > self.baseline_usage.rss_mib + MAX_GROWTH_MIB
            || now.fds > self.baseline_usage.fds + MAX_GROWTH_FDS;
        grown.then(|| {
            format!("a sidecar uses {now:?}; at the start it was {:?}", self.baseline_usage)
        })
    }
}

/// Waits for something that has no time limit, but must happen. No busy machine excuses a failure.
pub fn wait_finally<O: wait::Outcome>(
    description: &str,
    condition: impl FnMut() -> O,
) -> Result<O::Value, String> {
    wait::try_within(description, FINAL_TIMEOUT, condition).map_err(|it| format!("NEVER: {it}"))
}

/// Waits for a condition on the data. After `limit` it is late, which a busy machine may excuse.
/// After [`FINAL_TIMEOUT`] the data is wrong or out of reach, which nothing excuses.
fn wait_for_data<O: wait::Outcome>(
    description: &str,
    limit: Duration,
    violations: &mut Vec<String>,
    mut condition: impl FnMut() -> O,
) -> Option<O::Value> {
    let result = wait::try_within(description, limit, &mut condition).or_else(|late| {
        violations.push(late);
        wait_finally(description, condition)
    });
    result.map_err(|reason| violations.push(reason)).ok()
}

/// Starts the pods of a hive or a standby site, and its application proxy if the clients use one.
pub fn start_nodes(
    hive: &mut ChaosHive,
    mode: Mode,
    data_nodes: usize,
    way_in: Option<WayIn>,
) -> StepResult {
    let mut hosts = hive.network.next_host()..;
    if mode != Mode::Available {
        hive.membership = Membership {
            data: hosts.by_ref().take(data_nodes).collect(),
            witness: hosts.next().filter(|_| mode == Mode::Witness),
            sync_replicas: mode.sync_replicas(),
            sync_reads: mode == Mode::SyncReads,
        };
    }
    for _ in 0..data_nodes + usize::from(mode == Mode::Witness) {
        hive.add()?;
    }
    if way_in == Some(WayIn::Proxy) {
        hive.start_app_proxy()?;
    }
    Ok(())
}

/// Writes the canary and keys of all types, and waits until all replicas have them. From then on
/// the monitor reports any running Redis that loses the canary.
fn write_first_keys(hive: &ChaosHive, agreed: Agreement) -> StepResult<Digest> {
    let (mut master, replicas) = (hive.redis(agreed.master)?, hive.data_hosts().len() - 1);
    redis::cmd("SET").arg(CANARY_KEY).arg(1).exec(&mut master)?;
    let digest = write_all_types(&mut master, "first")?;
    wait::try_within("all replicas have the first keys", SLOW_RECOVERY_TIMEOUT, || {
        redis::cmd("WAIT")
            .arg(replicas)
            .arg(1000)
            .query::<usize>(&mut master)
            .is_ok_and(|n| n >= replicas)
    })?;
    hive.monitor.require_canary(true);
    Ok(digest)
}

/// The highest memory and descriptor usage among the sidecars.
fn max_sidecar_usage(hive: &ChaosHive) -> ResourceUsage {
    let mut max = ResourceUsage::default();
    for [_, sidecar] in hive.monitor.usage().values() {
        if let Some(usage) = sidecar {
            max.rss_mib = max.rss_mib.max(usage.rss_mib);
            max.fds = max.fds.max(usage.fds);
        }
    }
    max
}
