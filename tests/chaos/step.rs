//! One hive under load: runs a step on it, waits until it has recovered, and checks what the
//! clients saw.

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hive_test_support::chaos::history::{AckedWrite, FaultRecord, Observations};
use hive_test_support::chaos::hive::{ChaosHive, HiveSettings};
use hive_test_support::chaos::monitor::{CANARY_KEY, ResourceUsage};
use hive_test_support::chaos::registers::REGISTERS;
use hive_test_support::chaos::workload::{LoadConfig, Workload};
use hive_test_support::chaos::{history, network, now_us, registers};
use hive_test_support::client::connect_with_timeout;
use hive_test_support::hive::Agreement;
use hive_test_support::rng::Rng;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::{NodePart, PROXY_PORT};

use crate::summary::Counters;

/// The limit for the start of a hive. It is generous, because no step tests the speed of the start,
/// and a busy machine is slow.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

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

/// If the machine stalls for longer than this, a failed step says nothing about the hive, because
/// such a stall plus one heartbeat interval uses up most of a lease.
const MAX_STALL: Duration = Duration::from_millis(250);

/// If the sidecars get a smaller share of the CPU time that they need, everything takes several
/// times as long, and a failed step says nothing about the hive.
const MIN_CPU_SHARE: f64 = 0.25;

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

/// A fault and its repair. Afterwards the hive must have as many pods as before.
#[derive(Clone, Copy)]
pub struct ChaosStep {
    pub name: &'static str,
    pub allowed_loss: AllowedLoss,
    /// The hive must be stable within this time after `run` returns.
    pub recovery_timeout: Duration,
    pub run: fn(&mut ChaosRun) -> StepResult,
}

/// An error fails the step: either a fault could not be injected, or the hive reacted wrongly.
pub type StepResult<T = ()> = Result<T, Box<dyn Error>>;

pub struct StepOutcome {
    pub violations: Vec<String>,
    /// The machine was too busy for a fair result, and no guarantee was broken that holds
    /// regardless of timing.
    pub stalled: bool,
}

/// A hive under load, and the faults that it has had.
pub struct ChaosRun {
    // Fields are dropped in this order, so the clients end before the hive.
    pub load: Workload,
    pub hive: ChaosHive,
    pub rng: Rng,
    pub faults: Vec<FaultRecord>,
    /// The host of the node without a Redis, if there is one.
    pub witness: Option<u8>,
    /// With `--quorum`, two masters must never acknowledge writes at the same time.
    pub has_quorum: bool,
    /// With `--sync-replicas`, no acknowledged write may be lost.
    pub durable: bool,
    /// Reads must not show a write that may still be lost.
    pub durable_reads: bool,
    /// A step has removed more copies than the settings cover.
    pub uncovered: bool,
    pub counters: Counters,
    pub baseline_usage: ResourceUsage,
    nodes: usize,
    pub long_run: bool,
}

impl ChaosRun {
    /// Starts `nodes` pods, waits until they are stable, and starts the clients.
    pub fn start(
        settings: HiveSettings,
        dir: PathBuf,
        nodes: usize,
        witness: bool,
        load_config: LoadConfig,
        rng: Rng,
        long_run: bool,
    ) -> Result<Self, String> {
        let text = |e: std::io::Error| format!("start: {e}");
        let has_flag = |flag| settings.sidecar_args.iter().any(|a| a == flag);
        let (has_quorum, durable) = (has_flag("--quorum"), has_flag("--sync-replicas"));
        let mut hive = ChaosHive::new(settings, dir).map_err(text)?;
        // The witness starts first, because the others need it for their quorum.
        let witness =
            witness.then(|| hive.add_with(&["--witness"], false)).transpose().map_err(text)?;
        for _ in 0..nodes {
            hive.add().map_err(text)?;
        }
        let (agreed, _) = hive.wait_until_stable(STARTUP_TIMEOUT)?;
        write_canary(&hive, agreed, nodes - 1)?;
        let baseline_usage = max_sidecar_usage(&hive);
        let load = Workload::start(&hive.service, load_config);
        let nodes = hive.hosts().len();
        Ok(Self {
            load,
            hive,
            rng,
            faults: Vec::new(),
            witness,
            has_quorum,
            durable,
            durable_reads: load_config.durable_reads,
            uncovered: false,
            counters: Counters::default(),
            baseline_usage,
            nodes,
            long_run,
        })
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

    /// Waits until the hive is ready, and fails if there was a failover.
    pub fn expect_same_master(&mut self, before: Agreement) -> StepResult {
        let after = self.wait_until_ready()?;
        if after.master != before.master {
            return Err(format!("a living master was replaced: {before:?} became {after:?}").into());
        }
        Ok(())
    }

    /// Waits until the hive is ready, and fails if the master or the leader has changed.
    pub fn expect_unchanged(&mut self, before: Agreement) -> StepResult {
        let after = self.wait_until_ready()?;
        if !after.is_unchanged_from(before) {
            return Err(format!("{before:?} became {after:?}").into());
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
    pub fn run_step(&mut self, step: &ChaosStep) -> StepOutcome {
        self.take_disturbance();
        let violations_before = self.counters.violation_count();
        self.uncovered |= step.allowed_loss == AllowedLoss::All;
        let start = now_us();
        let acks = self.load.history.ack_count();
        let before = self.faults.len();
        let step_fault = self.start_fault(step.name.to_owned(), Vec::new());
        let mut violations = Vec::new();
        violations.extend((step.run)(self).err().map(|error| error.to_string()));
        let converged = self.hive.wait_until_stable(step.recovery_timeout);
        self.end_fault(step_fault);
        // If the step has recorded its individual faults, as random steps do, the record of the
        // whole step is removed. The individual faults explain a lost write better.
        if self.faults.len() > before + 1 {
            self.faults.remove(step_fault);
        }
        self.counters.faults += (self.faults.len() - before) as u64;
        let (mut took, written) = (None, self.load.history.ack_count().saturating_sub(acks));
        match converged {
            Ok((agreed, elapsed)) => {
                took = Some(elapsed);
                violations.extend(self.check_writes(step, agreed, start));
                violations.extend(self.check_liveness());
                violations.extend(self.check_resource_growth());
                violations.extend(self.read_registers(agreed.master).err());
            }
            Err(reason) => violations.push(reason),
        }
        if self.hive.hosts().len() != self.nodes {
            violations.push(format!("{} pods are left of {}", self.hive.hosts().len(), self.nodes));
        }
        let end = now_us();
        let observations = self.load.history.take_observations();
        violations.extend(self.check_ordering(step, &observations));
        violations.extend(observations.wrong_replies.iter().take(5).cloned());
        if step.allowed_loss == AllowedLoss::None {
            violations.extend(observations.regressions.iter().take(5).cloned());
            violations.extend(observations.anomalies.iter().take(5).cloned());
        }
        if self.has_quorum {
            violations.extend(self.load.history.overlapping_masters(start));
        }
        violations.extend(self.hive.monitor.take_violations());
        violations.extend(self.hive.panics());
        let disturbance = self.take_disturbance();
        let (total_outage, worst) = self.load.history.longest_outages(start, end);
        println!(
            "{} {:60} {:5.1} s, stable after {}; outage {:5.2} s, worst client {:5.2} s, \
             {:4} errors, {written:5} writes, {:3} stale{}",
            if violations.is_empty() { "ok  " } else { "FAIL" },
            step.name,
            (end - start) as f64 / 1e6,
            took.map_or("  never".into(), |t| format!("{:5.2} s", t.as_secs_f64())),
            total_outage.as_secs_f64(),
            worst.as_secs_f64(),
            observations.errors,
            observations.regressions.len(),
            disturbance.as_ref().map(|description| format!(", {description}")).unwrap_or_default(),
        );
        for line in &violations {
            println!("       {line}");
        }
        if !violations.is_empty() {
            self.hive.dump_status();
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
        // A busy machine excuses neither a lost durable write nor a wrong reply.
        let guaranteed = self.durable && step.allowed_loss != AllowedLoss::All;
        let guarantee_violated = (guaranteed
            && self.counters.violation_count() > violations_before)
            || !observations.wrong_replies.is_empty();
        StepOutcome { violations, stalled: disturbance.is_some() && !guarantee_violated }
    }

    /// Describes the disturbance if the machine has been too busy for a fair result since the last
    /// call.
    fn take_disturbance(&mut self) -> Option<String> {
        let (stall, share) = (self.hive.monitor.take_stall(), self.hive.monitor.take_cpu_share());
        if stall > MAX_STALL {
            return Some(format!("THE MACHINE STOOD STILL FOR {stall:.1?}"));
        }
        let percent = share * 100.0;
        (share < MIN_CPU_SHARE)
            .then(|| format!("OTHER PROGRAMS LEFT {percent:.0} % OF THE CPU TIME"))
    }

    /// Tells the checks that the step is about to destroy all data on purpose.
    pub fn expect_data_loss(&mut self) {
        self.hive.monitor.require_canary(false);
        self.load.history.clear_writes();
    }

    /// Writes the canary key again after a step has destroyed all data. The monitor takes a missing
    /// canary for a lost copy.
    pub fn rewrite_canary(&mut self) -> StepResult {
        let (agreed, _) = self.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT)?;
        let copies = self.nodes - 1 - usize::from(self.witness.is_some());
        Ok(write_canary(&self.hive, agreed, copies)?)
    }

    /// Starts every process that does not run.
    pub fn restart_all(&mut self) -> StepResult {
        for host in self.hive.hosts() {
            let part = if Some(host) == self.witness { NodePart::Sidecar } else { NodePart::Both };
            self.hive.restart(host, part)?;
        }
        Ok(())
    }

    /// Looks for the acknowledged writes on the master and on every replica.
    fn check_writes(&mut self, step: &ChaosStep, agreed: Agreement, start: u64) -> Vec<String> {
        let until = now_us();
        let history = &self.load.history;
        let mut violations = Vec::new();
        let missing = self
            .hive
            .redis(agreed.master)
            .and_then(|mut master| history.missing_writes(&mut master, until, false));
        let lost = match missing {
            Ok(lost) => lost,
            Err(e) => {
                return vec![format!("the master {} does not answer MGET: {e}", agreed.master)];
            }
        };
        let reports = history::describe_losses(&lost, &self.faults);
        let unexplained = |ack: &AckedWrite| {
            let fault = history::find_cause(&self.faults, ack.acked_at, ack.executed_by);
            step.allowed_loss != AllowedLoss::All
                && fault
                    .is_none_or(|f| ack.acked_at + MAX_LOSS_WINDOW_US < f.start || f.start < start)
        };
        if step.allowed_loss == AllowedLoss::None {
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
        for host in self.hive.hosts() {
            if host != agreed.master && Some(host) != self.witness {
                violations.extend(self.check_replica(host, until, &lost));
            }
        }
        self.load.history.mark_checked(until, &lost);
        self.counters.missing += lost.len() as u64;
        violations
    }

    /// Reads every register, a key that many clients write, once through the master's node, so that
    /// the check for linearizability also covers the last write to it.
    fn read_registers(&self, master: u8) -> Result<(), String> {
        if !self.durable {
            return Ok(());
        }
        let registers = &self.load.history.registers;
        let addr = SocketAddr::from((network::monitor_ip(master), PROXY_PORT));
        let read = || -> redis::RedisResult<()> {
            let mut connection = connect_with_timeout(addr, Duration::from_secs(3))?;
            for register in 0..REGISTERS {
                let request = registers.start(register, None);
                registers
                    .finish(request, registers::access_register(&mut connection, register, None)?);
            }
            Ok(())
        };
        read().map_err(|e| format!("the registers cannot be read: {e}"))
    }

    /// With `--sync-replicas`, no two `INCR` may return the same result, and the registers must be
    /// linearizable. Without `--sync-reads`, writes that were never acknowledged are left out.
    fn check_ordering(&mut self, step: &ChaosStep, observations: &Observations) -> Vec<String> {
        if !self.durable {
            return Vec::new();
        }
        let mut conflicts = self.load.history.registers.find_conflicts();
        if self.durable_reads {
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
        if step.allowed_loss != AllowedLoss::All {
            return violations.collect();
        }
        violations.for_each(|line| println!("     not covered: {line}"));
        Vec::new()
    }

    /// The counters of all steps on this hive.
    pub fn total_counters(&self) -> Counters {
        let history = &self.load.history;
        Counters {
            writes: history.written.load(Ordering::Relaxed),
            incr_results: history.incr_count(),
            registers: if self.durable { REGISTERS.into() } else { 0 },
            requests: history.registers.finished_count(),
            ..self.counters
        }
    }

    /// Waits until a replica has every write that the master has.
    fn check_replica(&self, host: u8, until: u64, lost: &[(u8, AckedWrite)]) -> Option<String> {
        wait::try_within(&format!("the replica {host} catches up"), CATCH_UP_TIMEOUT, || {
            let missing = self
                .hive
                .redis(host)
                .and_then(|mut copy| self.load.history.missing_writes(&mut copy, until, false))
                .map_err(|error| error.to_string())?;
            match missing.iter().filter(|write| !lost.contains(write)).count() {
                0 => Ok(()),
                count => Err(format!("it lacks {count} writes that the master has")),
            }
        })
        .err()
    }

    /// Checks at the end that no write has disappeared after the check of its own step.
    pub fn check_all_writes(&mut self) -> StepOutcome {
        let until = now_us();
        let found = self.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT).and_then(|(agreed, _)| {
            let mut master = self.hive.redis(agreed.master).map_err(|e| e.to_string())?;
            self.load.history.missing_writes(&mut master, until, true).map_err(|e| e.to_string())
        });
        let disturbed = self.take_disturbance().is_some();
        match found {
            Ok(lost) => {
                self.counters.missing += lost.len() as u64;
                StepOutcome {
                    violations: history::describe_losses(&lost, &self.faults),
                    stalled: false,
                }
            }
            Err(reason) => StepOutcome { violations: vec![reason], stalled: disturbed },
        }
    }

    /// Checks that the subscriber and the blocked client receive something again.
    fn check_liveness(&self) -> Option<String> {
        let history = &self.load.history;
        let count =
            || [history.received.load(Ordering::Relaxed), history.popped.load(Ordering::Relaxed)];
        let before = count();
        wait::try_within("the subscriber and BLPOP receive something", RECOVERY_TIMEOUT, || {
            let [received, popped] = count();
            match (received - before[0], popped - before[1]) {
                (1.., 1..) => Ok(()),
                (messages, elements) => Err(format!("{messages} messages, {elements} elements")),
            }
        })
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

/// Writes the canary key and waits until `copies` replicas have it. From then on the monitor
/// reports any running Redis that loses the key.
fn write_canary(hive: &ChaosHive, agreed: Agreement, copies: usize) -> Result<(), String> {
    let write = || -> redis::RedisResult<usize> {
        let mut master = hive.redis(agreed.master)?;
        redis::cmd("SET").arg(CANARY_KEY).arg(1).exec(&mut master)?;
        redis::cmd("WAIT").arg(copies).arg(2000).query(&mut master)
    };
    let confirmations = write().map_err(|e| format!("the canary: {e}"))?;
    if confirmations < copies {
        return Err(format!("the canary reached {confirmations} of {copies} replicas"));
    }
    hive.monitor.require_canary(true);
    Ok(())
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
