//! One hive under load, what is done to it step by step, and the judgement after every step.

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

/// No step judges how fast a hive starts, and a busy machine needs long for it.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// All must be well within this time of the last fault.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The same where `--redis-timeout` is part of it.
pub const SLOW_RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica has everything within this time. TCP tries a cut connection again only after about as
/// long as it was cut.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

/// What was acknowledged longer than this before a crash has left the master.
const MAX_LOSS_WINDOW_US: u64 = 1_000_000;

/// How much more than at the start a process may take when all is well again.
const MAX_GROWTH_MIB: u64 = 64;

const MAX_GROWTH_FDS: u64 = 100;

/// A machine that lets a sleeping thread wait for so long longer measures itself, not the hive: this
/// and a heartbeat are most of a lease.
const MAX_STALL: Duration = Duration::from_millis(250);

/// So does one that gives the sidecars less than this part of the CPU time that they could use: everything takes several
/// times as long.
const MIN_CPU_SHARE: f64 = 0.25;

/// What a step may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedLoss {
    /// Nothing: planned changes, crashes of a hive alone, followers.
    None,
    /// What had not left a master that crashed, or what the losing side of a partition took.
    Tail,
    /// Everything: more copies were destroyed or missing than the settings cover.
    All,
}

/// Something that is done to a hive. Afterwards as many pods must run as before.
#[derive(Clone, Copy)]
pub struct ChaosStep {
    pub name: &'static str,
    pub allowed_loss: AllowedLoss,
    /// How soon after its end all must be well.
    pub recovery_timeout: Duration,
    pub run: fn(&mut ChaosRun) -> StepResult,
}

/// Why it could not be done.
pub type StepResult<T = ()> = Result<T, Box<dyn Error>>;

/// What became of a step.
pub struct StepOutcome {
    pub violations: Vec<String>,
    /// The machine was too busy for a fair judgement, and nothing was lost that may not be lost.
    pub stalled: bool,
}

/// A hive under load.
pub struct ChaosRun {
    // The clients end first.
    pub load: Workload,
    pub hive: ChaosHive,
    pub rng: Rng,
    pub faults: Vec<FaultRecord>,
    /// The hive without a Redis, if there is one.
    pub witness: Option<u8>,
    /// There may never be two masters.
    pub has_quorum: bool,
    /// `--sync-replicas`: nothing that was acknowledged may be lost.
    pub durable: bool,
    /// Reads show nothing that may still be lost.
    pub durable_reads: bool,
    /// Something was done that the settings do not cover.
    pub uncovered: bool,
    /// What was found in all steps.
    pub counters: Counters,
    pub baseline_usage: ResourceUsage,
    nodes: usize,
    pub long_run: bool,
}

impl ChaosRun {
    /// Starts `nodes` pods, waits until they are well, and lets the clients loose.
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
        // It is there first: a quorum needs it.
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

    /// Waits until all is well and the hive beside the master leads.
    pub fn wait_until_ready(&mut self) -> Result<Agreement, String> {
        // The inner result ends the wait at once if the hive is not even stable.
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

    /// Like [`Self::expect_same_master`], but the leader must stay too.
    pub fn expect_unchanged(&mut self, before: Agreement) -> StepResult {
        let after = self.wait_until_ready()?;
        if !after.is_unchanged_from(before) {
            return Err(format!("{before:?} became {after:?}").into());
        }
        Ok(())
    }

    /// All nodes but this one.
    pub fn others(&self, host: u8) -> Vec<u8> {
        self.hive.hosts().into_iter().filter(|h| *h != host).collect()
    }

    /// Any node but this one.
    pub fn random_other(&mut self, host: u8) -> u8 {
        let others = self.others(host);
        self.rng.pick(&others)
    }

    /// Lets the clients work for a while; the seed says how long.
    pub fn sleep_between(&mut self, min_ms: u64, max_ms: u64) {
        std::thread::sleep(Duration::from_millis(self.rng.between(min_ms, max_ms + 1)));
    }

    /// From now on a fault is there; the number is for [`ChaosRun::end_fault`].
    pub fn start_fault(&mut self, name: String, hosts: Vec<u8>) -> usize {
        self.faults.push(FaultRecord { name, hosts, start: now_us(), end: u64::MAX });
        self.faults.len() - 1
    }

    /// It is mended.
    pub fn end_fault(&mut self, fault: usize) {
        if let Some(fault) = self.faults.get_mut(fault) {
            fault.end = now_us();
        }
    }

    /// Does it, waits until all is well, and judges. Returns what was wrong, after printing it.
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
        // The mixed ones name their parts; those are to blame then.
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
        // No pause of the machine excuses a broken promise.
        let guaranteed = self.durable && step.allowed_loss != AllowedLoss::All;
        let guarantee_violated = (guaranteed
            && self.counters.violation_count() > violations_before)
            || !observations.wrong_replies.is_empty();
        StepOutcome { violations, stalled: disturbance.is_some() && !guarantee_violated }
    }

    /// What this machine did to all processes since this was asked last, if a fair judgement is not possible.
    fn take_disturbance(&mut self) -> Option<String> {
        let (stall, share) = (self.hive.monitor.take_stall(), self.hive.monitor.take_cpu_share());
        if stall > MAX_STALL {
            return Some(format!("THE MACHINE STOOD STILL FOR {stall:.1?}"));
        }
        let percent = share * 100.0;
        (share < MIN_CPU_SHARE)
            .then(|| format!("OTHER PROGRAMS LEFT {percent:.0} % OF THE CPU TIME"))
    }

    /// The data set was destroyed by intention: clients and judges start anew.
    pub fn expect_data_loss(&mut self) {
        self.hive.monitor.require_canary(false);
        self.load.history.clear_writes();
    }

    /// A new canary, after a data set was destroyed.
    pub fn rewrite_canary(&mut self) -> StepResult {
        let (agreed, _) = self.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT)?;
        let copies = self.nodes - 1 - usize::from(self.witness.is_some());
        Ok(write_canary(&self.hive, agreed, copies)?)
    }

    /// Starts what does not run of every pod.
    pub fn restart_all(&mut self) -> StepResult {
        for host in self.hive.hosts() {
            let part = if Some(host) == self.witness { NodePart::Sidecar } else { NodePart::Both };
            self.hive.restart(host, part)?;
        }
        Ok(())
    }

    /// Looks for what was acknowledged, on the master and on every copy.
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

    /// Reads every register once through the master's node, so that its last write is judged too.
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

    /// With `--sync-replicas` no `INCR` returns what another one returned, and registers are linearizable: without
    /// `--sync-reads` only as far as no write is concerned that was never acknowledged.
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

    /// What the hive went through, and what it lost.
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

    /// A replica may be a moment behind.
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

    /// Everything that was ever acknowledged and not lost before is still there.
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

    /// Subscribers hear, and those who wait get something.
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

/// Writes the canary to every copy and guards it.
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

/// The most that any sidecar takes.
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
