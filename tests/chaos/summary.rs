//! The totals of a run: its steps, and the faults, writes and losses of each kind of hive.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// The result of one job, or the sum of all. A job prints it as JSON for the parent process.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RunSummary {
    pub passed: u32,
    pub failed: u32,
    /// The steps that have no result, each with the reason.
    pub skipped: Vec<String>,
    /// Hives without `--sync-replicas`, which may lose the last writes before a crash.
    pub available: Counters,
    /// `--sync-replicas 1` with at most one copy missing at a time: nothing may be lost.
    pub durable: Counters,
    /// Hives with `--sync-replicas 1` in which two copies were missing at a time.
    pub uncovered: Counters,
    /// The total outages of hives with volumes, by their settings and the kind of outage.
    pub outages: BTreeMap<String, OutageCounters>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct OutageCounters {
    pub outages: u64,
    pub writes: u64,
    pub lost: u64,
    /// The longest time from the acknowledgement of a lost write to its outage.
    pub longest_loss_ms: u64,
}

impl AddAssign for OutageCounters {
    fn add_assign(&mut self, other: Self) {
        self.outages += other.outages;
        self.writes += other.writes;
        self.lost += other.lost;
        self.longest_loss_ms = self.longest_loss_ms.max(other.longest_loss_ms);
    }
}

impl OutageCounters {
    pub fn describe(&self) -> String {
        let Self { writes, lost, longest_loss_ms, .. } = self;
        let window = format!(", at most the last {longest_loss_ms} ms");
        format!("{writes} acknowledged writes, {lost} lost{}", if *lost > 0 { &window } else { "" })
    }
}

/// What the clients of one or more hives did, and what was lost.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    pub faults: u64,
    /// Acknowledged writes of unique keys.
    pub writes: u64,
    pub missing: u64,
    /// The number of different results of `INCR`.
    pub incr_results: u64,
    pub duplicate_results: u64,
    /// The number of registers whose histories were checked.
    pub registers: u64,
    pub requests: u64,
    pub conflicts: u64,
    /// Reads that showed a write which was not confirmed, and was lost.
    pub unconfirmed_reads: u64,
}

impl AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        self.faults += other.faults;
        self.writes += other.writes;
        self.missing += other.missing;
        self.incr_results += other.incr_results;
        self.duplicate_results += other.duplicate_results;
        self.registers += other.registers;
        self.requests += other.requests;
        self.conflicts += other.conflicts;
        self.unconfirmed_reads += other.unconfirmed_reads;
    }
}

impl AddAssign for RunSummary {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped.extend(other.skipped);
        self.available += other.available;
        self.durable += other.durable;
        self.uncovered += other.uncovered;
        for (kind, counters) in other.outages {
            *self.outages.entry(kind).or_default() += counters;
        }
    }
}

impl RunSummary {
    /// A run with more than a tenth of its steps skipped shows too little to pass.
    pub fn has_too_many_skips(&self) -> bool {
        10 * self.skipped.len() > (self.passed + self.failed) as usize + self.skipped.len()
    }

    /// One line for each kind of hive that had a fault.
    pub fn describe(&self) -> String {
        let kinds = [
            ("without --sync-replicas", &self.available),
            ("--sync-replicas 1, one copy missing at a time", &self.durable),
            ("--sync-replicas 1, two copies missing at a time", &self.uncovered),
        ];
        let used = kinds.into_iter().filter(|(_, counters)| counters.faults > 0);
        let faults = used.map(|(kind, counters)| format!("{kind}: {}\n", counters.describe()));
        let outages = self.outages.iter().map(|(kind, counters)| {
            format!("{kind}: {} outages, {}\n", counters.outages, counters.describe())
        });
        faults.chain(outages).collect()
    }
}

impl Counters {
    fn describe(&self) -> String {
        let Self { faults, writes, missing, incr_results, duplicate_results, .. } = self;
        let mut text = format!("{faults} faults, {writes} acknowledged writes, {missing} missing");
        if self.registers > 0 {
            let Self { registers, requests, conflicts, unconfirmed_reads, .. } = self;
            text += &format!(
                "; {incr_results} results of INCR, {duplicate_results} given twice; \
                 {registers} registers with {requests} requests, {conflicts} not linearizable, \
                 {unconfirmed_reads} reads of writes that were lost"
            );
        }
        text
    }
}
