//! The judgement after a step: writes, counters, registers, and whether everything works again.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hive_test_support::chaos::history::{Ack, Seen, now};
use hive_test_support::chaos::hive::{Agreed, Hive, connect};
use hive_test_support::chaos::registers::REGISTERS;
use hive_test_support::chaos::watch::Usage;
use hive_test_support::chaos::{history, lab, registers};
use redis_hive::cli::dev::launch::PROXY_PORT;

use super::run::{Chaos, LATER, Loss, SOON, Step, Verdict};
use super::score::Tally;

/// A replica has everything within this time. TCP tries a cut connection again only after about as
/// long as it was cut.
const COPIES: Duration = Duration::from_secs(15);
/// What was acknowledged longer than this before a crash has left the master.
const TAIL: u64 = 1_000_000;
/// How much more than at the start a process may take when all is well again.
const MORE_MIB: u64 = 64;
const MORE_FDS: u64 = 100;

impl Chaos {
    /// Looks for what was acknowledged, on the master and on every copy.
    pub fn judge_writes(&mut self, step: &Step, agreed: Agreed, start: u64) -> Vec<String> {
        let until = now();
        let history = &self.load.history;
        let mut wrong = Vec::new();
        let missing = self
            .hive
            .redis(agreed.master)
            .and_then(|mut master| history.missing(&mut master, until, false));
        let lost = match missing {
            Ok(lost) => lost,
            Err(e) => {
                return vec![format!("the master {} does not tell its keys: {e}", agreed.master)];
            }
        };
        let told = history::tell(&lost, &self.faults);
        let unexplained = |ack: &Ack| {
            let fault = history::blame(&self.faults, ack.at, ack.by);
            step.loss != Loss::All
                && fault.is_none_or(|f| ack.at + TAIL < f.start || f.start < start)
        };
        if step.loss == Loss::None {
            wrong.extend(told.iter().map(|line| format!("LOST WRITES: {line}")));
        } else {
            told.iter().for_each(|line| println!("     lost: {line}"));
            let strange = lost.iter().filter(|(_, ack)| unexplained(ack)).count();
            if strange > 0 {
                wrong.push(format!("{strange} of the lost writes are explained by no fault"));
            }
        }
        for host in self.hive.hosts() {
            if host != agreed.master && Some(host) != self.witness {
                wrong.extend(self.judge_copy(host, until, &lost));
            }
        }
        self.load.history.checked(until, &lost);
        self.tally.missing += lost.len() as u64;
        wrong
    }

    /// Reads every register once through the master's node, so that its last write is judged too.
    pub fn read_registers(&self, master: u8) -> Result<(), String> {
        if !self.durable {
            return Ok(());
        }
        let registers = &self.load.history.registers;
        let addr = SocketAddr::from((lab::watched(master), PROXY_PORT));
        let read = || -> redis::RedisResult<()> {
            let mut connection = connect(addr, Duration::from_secs(3))?;
            for register in 0..REGISTERS {
                let request = registers.begin(register, None);
                registers.end(request, registers::ask(&mut connection, register, None)?);
            }
            Ok(())
        };
        read().map_err(|e| format!("the registers cannot be read: {e}"))
    }

    /// With `--sync-replicas` no `INCR` returns what another one returned, and registers are linearizable: without
    /// `--sync-reads` only as far as no write is concerned that was never acknowledged.
    pub fn judge_order(&mut self, step: &Step, seen: &Seen) -> Vec<String> {
        if !self.durable {
            return Vec::new();
        }
        let mut judged = self.load.history.registers.judge();
        if self.reads_stay {
            judged.wrong = std::mem::take(&mut judged.back);
        }
        self.tally.doubles += seen.doubles.len() as u64;
        self.tally.conflicts = judged.wrong.len() as u64;
        self.tally.back = judged.back.len() as u64;
        let wrong = seen.doubles.iter().take(5).chain(judged.wrong.iter().take(5)).cloned();
        if step.loss != Loss::All {
            return wrong.collect();
        }
        wrong.for_each(|line| println!("     not covered: {line}"));
        Vec::new()
    }

    /// What the hive went through, and what it lost.
    pub fn total(&self) -> Tally {
        let history = &self.load.history;
        Tally {
            writes: history.written.load(Ordering::Relaxed),
            counted: history.results(),
            registers: if self.durable { REGISTERS.into() } else { 0 },
            requests: history.registers.answered(),
            ..self.tally
        }
    }

    /// A replica may be a moment behind.
    fn judge_copy(&self, host: u8, until: u64, lost: &[(u8, Ack)]) -> Option<String> {
        let deadline = Instant::now() + COPIES;
        loop {
            let missing = self
                .hive
                .redis(host)
                .and_then(|mut copy| self.load.history.missing(&mut copy, until, false));
            let why = match missing {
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
                return Some(why);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Everything that was ever acknowledged and not lost before is still there.
    pub fn judge_all(&mut self) -> Verdict {
        let until = now();
        let found = self.hive.settle(LATER).and_then(|(agreed, _)| {
            let mut master = self.hive.redis(agreed.master).map_err(|e| e.to_string())?;
            self.load.history.missing(&mut master, until, true).map_err(|e| e.to_string())
        });
        let disturbed = self.disturbance().is_some();
        match found {
            Ok(lost) => {
                self.tally.missing += lost.len() as u64;
                Verdict { wrong: history::tell(&lost, &self.faults), stalled: false }
            }
            Err(why) => Verdict { wrong: vec![why], stalled: disturbed },
        }
    }

    /// Subscribers hear, and those who wait get something.
    pub fn judge_liveness(&self) -> Option<String> {
        let history = &self.load.history;
        let count =
            || [history.heard.load(Ordering::Relaxed), history.popped.load(Ordering::Relaxed)];
        let before = count();
        let deadline = Instant::now() + SOON;
        while Instant::now() < deadline {
            if count().iter().zip(before).all(|(now, then)| *now > then) {
                return None;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let [heard, popped] = count();
        Some(format!(
            "within {SOON:?} the subscriber heard {} messages, and BLPOP got {} elements",
            heard - before[0],
            popped - before[1]
        ))
    }

    pub fn judge_growth(&self) -> Option<String> {
        let now = largest(&self.hive);
        let grown =
            now.rss_mib > self.base.rss_mib + MORE_MIB || now.fds > self.base.fds + MORE_FDS;
        grown.then(|| format!("a sidecar takes {now:?}; at the start it was {:?}", self.base))
    }
}

/// The most that any sidecar takes.
pub fn largest(hive: &Hive) -> Usage {
    let mut most = Usage::default();
    for [_, sidecar] in hive.watch.usage().values() {
        if let Some(usage) = sidecar {
            most.rss_mib = most.rss_mib.max(usage.rss_mib);
            most.fds = most.fds.max(usage.fds);
        }
    }
    most
}
