//! One hive under load, what is done to it step by step, and the judgement after every step.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use hive_test_support::chaos::history::{Fault, now};
use hive_test_support::chaos::hive::{Agreed, Hive, Part, Setting};
use hive_test_support::chaos::load::{Amount, Load};
use hive_test_support::chaos::watch::{CANARY, Usage};

use super::judge::largest;
use super::rng::Rng;
use super::score::Tally;

/// What a step may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Nothing: planned changes, crashes of a hive alone, followers.
    None,
    /// What had not left a master that crashed, or what the losing side of a partition took.
    Tail,
    /// Everything: more copies were destroyed or missing than the settings cover.
    All,
}

/// Something that is done to a hive. Afterwards as many pods must run as before.
#[derive(Clone, Copy)]
pub struct Step {
    pub name: &'static str,
    pub loss: Loss,
    /// How soon after its end all must be well.
    pub within: Duration,
    pub run: fn(&mut Chaos) -> Done,
}

/// Why it could not be done.
pub type Done = Result<(), String>;

/// No step judges how fast a hive starts, and a busy machine needs long for it.
const START: Duration = Duration::from_secs(60);
/// All must be well within this time of the last fault.
pub const SOON: Duration = Duration::from_secs(5);
/// The same where `--redis-timeout` is part of it.
pub const LATER: Duration = Duration::from_secs(10);
/// A machine that lets a sleeping thread wait for so long longer measures itself, not the hive: this
/// and a heartbeat are most of a lease.
const STALL: Duration = Duration::from_millis(250);
/// So does one that gives the sidecars less than this part of the CPU time that they could use: everything takes several
/// times as long.
const SHARE: f64 = 0.25;

/// What became of a step.
pub struct Verdict {
    pub wrong: Vec<String>,
    /// The machine was too busy for a fair judgement, and nothing was lost that may not be lost.
    pub stalled: bool,
}

/// A hive under load.
pub struct Chaos {
    // The clients end first.
    pub load: Load,
    pub hive: Hive,
    pub rng: Rng,
    pub faults: Vec<Fault>,
    /// The hive without a Redis, if there is one.
    pub witness: Option<u8>,
    /// There may never be two masters.
    pub exclusive: bool,
    /// `--sync-replicas`: nothing that was acknowledged may be lost.
    pub durable: bool,
    /// Reads show nothing that may still be lost.
    pub reads_stay: bool,
    /// Something was done that the settings do not cover.
    pub beyond: bool,
    /// What was found in all steps.
    pub tally: Tally,
    pub base: Usage,
    nodes: usize,
    long: bool,
}

impl Chaos {
    /// Starts `nodes` pods, waits until they are well, and lets the clients loose.
    pub fn start(
        setting: Setting,
        dir: PathBuf,
        nodes: usize,
        witness: bool,
        amount: Amount,
        rng: Rng,
        long: bool,
    ) -> Result<Self, String> {
        let text = |e: std::io::Error| format!("start: {e}");
        let given = |flag| setting.hive_args.iter().any(|a| a == flag);
        let (exclusive, durable) = (given("--quorum"), given("--sync-replicas"));
        let mut hive = Hive::new(setting, dir).map_err(text)?;
        // It is there first: a quorum needs it.
        let witness =
            witness.then(|| hive.add_with(&["--witness"], false)).transpose().map_err(text)?;
        for _ in 0..nodes {
            hive.add().map_err(text)?;
        }
        let (agreed, _) = hive.settle(START)?;
        plant(&hive, agreed, nodes - 1)?;
        let base = largest(&hive);
        let load = Load::start(&hive.service, amount);
        let nodes = hive.hosts().len();
        Ok(Self {
            load,
            hive,
            rng,
            faults: Vec::new(),
            witness,
            exclusive,
            durable,
            reads_stay: amount.reads_stay,
            beyond: false,
            tally: Tally::default(),
            base,
            nodes,
            long,
        })
    }

    /// Waits until all is well and the hive beside the master leads.
    pub fn ready(&mut self) -> Result<Agreed, String> {
        let start = Instant::now();
        loop {
            let (agreed, _) = self.hive.settle(LATER)?;
            if agreed.leader == agreed.master {
                return Ok(agreed);
            }
            if start.elapsed() > LATER {
                return Err(format!("the leadership does not return to the master: {agreed:?}"));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Whether there is time.
    pub fn long(&self) -> bool {
        self.long
    }

    /// All nodes but this one.
    pub fn others(&self, host: u8) -> Vec<u8> {
        self.hive.hosts().into_iter().filter(|h| *h != host).collect()
    }

    /// Any node but this one.
    pub fn other(&mut self, host: u8) -> u8 {
        let others = self.others(host);
        self.rng.pick(&others)
    }

    /// Lets the clients work for a while; the seed says how long.
    pub fn wait(&mut self, least_ms: u64, most_ms: u64) {
        std::thread::sleep(Duration::from_millis(self.rng.between(least_ms, most_ms + 1)));
    }

    /// From now on a fault is there; the number is for [`Chaos::end`].
    pub fn begin(&mut self, name: String, hosts: Vec<u8>) -> usize {
        self.faults.push(Fault { name, hosts, start: now(), end: u64::MAX });
        self.faults.len() - 1
    }

    /// It is mended.
    pub fn end(&mut self, fault: usize) {
        if let Some(fault) = self.faults.get_mut(fault) {
            fault.end = now();
        }
    }

    /// Does it, waits until all is well, and judges. Returns what was wrong, after printing it.
    pub fn step(&mut self, step: &Step) -> Verdict {
        self.disturbance();
        let broken = self.tally.broken();
        self.beyond |= step.loss == Loss::All;
        let start = now();
        let acks = self.load.history.acks();
        let before = self.faults.len();
        let whole = self.begin(step.name.to_owned(), Vec::new());
        let mut wrong = Vec::new();
        wrong.extend((step.run)(self).err());
        let settled = self.hive.settle(step.within);
        self.end(whole);
        // The mixed ones name their parts; those are to blame then.
        if self.faults.len() > before + 1 {
            self.faults.remove(whole);
        }
        self.tally.faults += (self.faults.len() - before) as u64;
        let (mut took, written) = (None, self.load.history.acks().saturating_sub(acks));
        match settled {
            Ok((agreed, so_long)) => {
                took = Some(so_long);
                wrong.extend(self.judge_writes(step, agreed, start));
                wrong.extend(self.judge_liveness());
                wrong.extend(self.judge_growth());
                wrong.extend(self.read_registers(agreed.master).err());
            }
            Err(why) => wrong.push(why),
        }
        if self.hive.hosts().len() != self.nodes {
            wrong.push(format!("{} pods are left of {}", self.hive.hosts().len(), self.nodes));
        }
        let end = now();
        let seen = self.load.history.take_seen();
        wrong.extend(self.judge_order(step, &seen));
        wrong.extend(seen.wrong_replies.iter().take(5).cloned());
        if step.loss == Loss::None {
            wrong.extend(seen.backsteps.iter().take(5).cloned());
            wrong.extend(seen.disorder.iter().take(5).cloned());
        }
        if self.exclusive {
            wrong.extend(self.load.history.overlaps(start));
        }
        wrong.extend(self.hive.watch.take_violations());
        wrong.extend(self.hive.panics());
        let disturbance = self.disturbance();
        let (dark, worst) = self.load.history.outage(start, end);
        println!(
            "{} {:60} {:5.1} s, well after {}; dark {:5.2} s, worst client {:5.2} s, {:4} errors, \
             {written:5} writes, {:3} back{}",
            if wrong.is_empty() { "ok  " } else { "FAIL" },
            step.name,
            (end - start) as f64 / 1e6,
            took.map_or("  never".into(), |t| format!("{:5.2} s", t.as_secs_f64())),
            dark.as_secs_f64(),
            worst.as_secs_f64(),
            seen.errors,
            seen.backsteps.len(),
            disturbance.as_ref().map(|what| format!(", {what}")).unwrap_or_default(),
        );
        for line in &wrong {
            println!("       {line}");
        }
        if !wrong.is_empty() {
            self.hive.record();
            for (kind, count) in &seen.kinds {
                println!("       {count} x {kind}");
            }
            for Fault { name, start, end, .. } in self.faults.get(before..).unwrap_or_default() {
                let (start, end) = (*start as f64 / 1e3, *end as f64 / 1e3);
                println!("       {start:9.1} to {end:9.1} ms: {name}");
            }
        }
        // No pause of the machine excuses a broken promise.
        let promised = self.durable && step.loss != Loss::All;
        let is_broken =
            (promised && self.tally.broken() > broken) || !seen.wrong_replies.is_empty();
        Verdict { wrong, stalled: disturbance.is_some() && !is_broken }
    }

    /// What this machine did to all processes since this was asked last, if a fair judgement is not possible.
    pub fn disturbance(&mut self) -> Option<String> {
        let (stall, share) = (self.hive.watch.take_stall(), self.hive.watch.take_share());
        if stall > STALL {
            return Some(format!("THE MACHINE STOOD STILL FOR {stall:.1?}"));
        }
        let percent = share * 100.0;
        (share < SHARE).then(|| format!("OTHER PROGRAMS LEFT {percent:.0} % OF THE CPU TIME"))
    }

    /// The data set was destroyed by intention: clients and judges start anew.
    pub fn forget(&mut self) -> Done {
        self.hive.watch.guard_canary(false);
        self.load.history.forget();
        Ok(())
    }

    /// A new canary, after a data set was destroyed.
    pub fn replant(&mut self) -> Done {
        let (agreed, _) = self.hive.settle(LATER)?;
        let copies = self.nodes - 1 - usize::from(self.witness.is_some());
        plant(&self.hive, agreed, copies)
    }

    /// Starts what does not run of every pod.
    pub fn revive_all(&mut self) -> Done {
        for host in self.hive.hosts() {
            let part = if Some(host) == self.witness { Part::Hive } else { Part::Both };
            self.hive.revive(host, part).map_err(|e| e.to_string())?;
        }
        Ok(())
    }
}

/// Writes the canary to every copy and guards it.
fn plant(hive: &Hive, agreed: Agreed, copies: usize) -> Done {
    let write = || -> redis::RedisResult<usize> {
        let mut master = hive.redis(agreed.master)?;
        redis::cmd("SET").arg(CANARY).arg(1).exec(&mut master)?;
        redis::cmd("WAIT").arg(copies).arg(2000).query(&mut master)
    };
    let have = write().map_err(|e| format!("the canary: {e}"))?;
    if have < copies {
        return Err(format!("the canary reached {have} of {copies} replicas"));
    }
    hive.watch.guard_canary(true);
    Ok(())
}
