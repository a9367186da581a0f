//! The judgement after a step: writes, counters, registers, and whether everything works again.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hive_test_support::chaos::history::{AckedWrite, Observations, now_us};
use hive_test_support::chaos::hive::{Agreement, ChaosHive, connect};
use hive_test_support::chaos::registers::REGISTERS;
use hive_test_support::chaos::watch::ResourceUsage;
use hive_test_support::chaos::{history, lab, registers};
use redis_hive::cli::dev::nodes::PROXY_PORT;

use super::run::{
    AllowedLoss, ChaosRun, ChaosStep, RECOVERY_TIMEOUT, SLOW_RECOVERY_TIMEOUT, StepOutcome,
};
use super::score::Counters;

/// A replica has everything within this time. TCP tries a cut connection again only after about as
/// long as it was cut.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// What was acknowledged longer than this before a crash has left the master.
const MAX_LOSS_WINDOW_US: u64 = 1_000_000;
/// How much more than at the start a process may take when all is well again.
const MAX_GROWTH_MIB: u64 = 64;
const MAX_GROWTH_FDS: u64 = 100;

impl ChaosRun {
    /// Looks for what was acknowledged, on the master and on every copy.
    pub fn check_writes(&mut self, step: &ChaosStep, agreed: Agreement, start: u64) -> Vec<String> {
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
                return vec![format!("the master {} does not tell its keys: {e}", agreed.master)];
            }
        };
        let reports = history::describe(&lost, &self.faults);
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
    pub fn read_registers(&self, master: u8) -> Result<(), String> {
        if !self.durable {
            return Ok(());
        }
        let registers = &self.load.history.registers;
        let addr = SocketAddr::from((lab::monitor_ip(master), PROXY_PORT));
        let read = || -> redis::RedisResult<()> {
            let mut connection = connect(addr, Duration::from_secs(3))?;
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
    pub fn check_ordering(&mut self, step: &ChaosStep, observations: &Observations) -> Vec<String> {
        if !self.durable {
            return Vec::new();
        }
        let mut conflicts = self.load.history.registers.find_conflicts();
        if self.durable_reads {
            conflicts.acknowledged = std::mem::take(&mut conflicts.all);
        }
        self.counters.doubles += observations.duplicate_results.len() as u64;
        self.counters.conflicts = conflicts.acknowledged.len() as u64;
        self.counters.back = conflicts.all.len() as u64;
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
            counted: history.incr_count(),
            registers: if self.durable { REGISTERS.into() } else { 0 },
            requests: history.registers.finished_count(),
            ..self.counters
        }
    }

    /// A replica may be a moment behind.
    fn check_replica(&self, host: u8, until: u64, lost: &[(u8, AckedWrite)]) -> Option<String> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let missing = self
                .hive
                .redis(host)
                .and_then(|mut copy| self.load.history.missing_writes(&mut copy, until, false));
            let reason = match missing {
                Ok(mut missing) => {
                    missing.retain(|m| !lost.contains(m));
                    if missing.is_empty() {
                        return None;
                    }
                    format!("the copy of {host} lacks {} writes that the master has", missing.len())
                }
                Err(e) => format!("the copy of {host} does not tell its keys: {e}"),
            };
            if Instant::now() > deadline {
                return Some(reason);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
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
                StepOutcome { violations: history::describe(&lost, &self.faults), stalled: false }
            }
            Err(reason) => StepOutcome { violations: vec![reason], stalled: disturbed },
        }
    }

    /// Subscribers hear, and those who wait get something.
    pub fn check_liveness(&self) -> Option<String> {
        let history = &self.load.history;
        let count =
            || [history.received.load(Ordering::Relaxed), history.popped.load(Ordering::Relaxed)];
        let before = count();
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while Instant::now() < deadline {
            if count().iter().zip(before).all(|(now, earlier)| *now > earlier) {
                return None;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let [received, popped] = count();
        Some(format!(
            "within {RECOVERY_TIMEOUT:?} the subscriber heard {} messages, and BLPOP got {} elements",
            received - before[0],
            popped - before[1]
        ))
    }

    pub fn check_resource_growth(&self) -> Option<String> {
        let now = max_sidecar_usage(&self.hive);
        let grown = now.rss_mib > self.baseline_usage.rss_mib + MAX_GROWTH_MIB
            || now.fds > self.baseline_usage.fds + MAX_GROWTH_FDS;
        grown.then(|| {
            format!("a sidecar takes {now:?}; at the start it was {:?}", self.baseline_usage)
        })
    }
}

/// The most that any sidecar takes.
pub fn max_sidecar_usage(hive: &ChaosHive) -> ResourceUsage {
    let mut max = ResourceUsage::default();
    for [_, sidecar] in hive.monitor.usage().values() {
        if let Some(usage) = sidecar {
            max.rss_mib = max.rss_mib.max(usage.rss_mib);
            max.fds = max.fds.max(usage.fds);
        }
    }
    max
}
