//! One hive under load, what is done to it step by step, and the judgement after every step.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use hive_test_support::chaos::history::{FaultRecord, now_us};
use hive_test_support::chaos::hive::{Agreement, ChaosHive, HiveSettings, NodePart};
use hive_test_support::chaos::load::{LoadConfig, Workload};
use hive_test_support::chaos::watch::{CANARY_KEY, ResourceUsage};

use super::judge::max_sidecar_usage;
use super::rng::Rng;
use super::score::Counters;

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
pub type StepResult = Result<(), String>;

/// No step judges how fast a hive starts, and a busy machine needs long for it.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// All must be well within this time of the last fault.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The same where `--redis-timeout` is part of it.
pub const SLOW_RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// A machine that lets a sleeping thread wait for so long longer measures itself, not the hive: this
/// and a heartbeat are most of a lease.
const MAX_STALL: Duration = Duration::from_millis(250);
/// So does one that gives the sidecars less than this part of the CPU time that they could use: everything takes several
/// times as long.
const MIN_CPU_SHARE: f64 = 0.25;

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
    long_run: bool,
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
        let start = Instant::now();
        loop {
            let (agreed, _) = self.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT)?;
            if agreed.leader == agreed.master {
                return Ok(agreed);
            }
            if start.elapsed() > SLOW_RECOVERY_TIMEOUT {
                return Err(format!("the leadership does not return to the master: {agreed:?}"));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Whether there is time.
    pub fn is_long_run(&self) -> bool {
        self.long_run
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
        violations.extend((step.run)(self).err());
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
            "{} {:60} {:5.1} s, well after {}; dark {:5.2} s, worst client {:5.2} s, {:4} errors, \
             {written:5} writes, {:3} back{}",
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
    pub fn take_disturbance(&mut self) -> Option<String> {
        let (stall, share) = (self.hive.monitor.take_stall(), self.hive.monitor.take_cpu_share());
        if stall > MAX_STALL {
            return Some(format!("THE MACHINE STOOD STILL FOR {stall:.1?}"));
        }
        let percent = share * 100.0;
        (share < MIN_CPU_SHARE)
            .then(|| format!("OTHER PROGRAMS LEFT {percent:.0} % OF THE CPU TIME"))
    }

    /// The data set was destroyed by intention: clients and judges start anew.
    pub fn expect_data_loss(&mut self) -> StepResult {
        self.hive.monitor.require_canary(false);
        self.load.history.clear_writes();
        Ok(())
    }

    /// A new canary, after a data set was destroyed.
    pub fn rewrite_canary(&mut self) -> StepResult {
        let (agreed, _) = self.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT)?;
        let copies = self.nodes - 1 - usize::from(self.witness.is_some());
        write_canary(&self.hive, agreed, copies)
    }

    /// Starts what does not run of every pod.
    pub fn restart_all(&mut self) -> StepResult {
        for host in self.hive.hosts() {
            let part = if Some(host) == self.witness { NodePart::Sidecar } else { NodePart::Both };
            self.hive.restart(host, part).map_err(|e| e.to_string())?;
        }
        Ok(())
    }
}

/// Writes the canary to every copy and guards it.
fn write_canary(hive: &ChaosHive, agreed: Agreement, copies: usize) -> StepResult {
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
