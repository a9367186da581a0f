//! Outages of a persistent hive in the middle of an upgrade, in which each Redis and each sidecar fails
//! by itself. They are the simulator's search over lasting states, on real servers.
//!
//! The faults come in a random order, and then last. If the sound members are enough, writes must
//! resume. Otherwise the test takes the steps that `status` names. No acknowledged write may be lost.
//!
//! One outage in five has a fixed order instead, which chance would hardly find: the master's Redis
//! restarts while the sidecar of the only replica with the last writes is suspended.

use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::chaos::hive::VolumeSettings;
use hive_test_support::chaos::network::Ports;
use hive_test_support::chaos::{network, now_us};
use hive_test_support::servers::find_server;
use hive_test_support::wait;
use serde_json::Value;

use crate::outages::{
    check_copies_and_history, find_loss, record_outage, restart_master_unwatched,
};
use crate::pairs::table::Mode;
use crate::runner::{HiveSpec, Runner, SLOW_LOAD};
use crate::status_audit::StatusAudit;
use crate::step::{ChaosRun, StepResult, wait_finally};
use crate::summary::OutageCounters;
use crate::volumes::{await_all, run_command};

/// The old and the new server of each upgrade, and whether the old one can load a full sync from the
/// new one.
const UPGRADES: [(&str, &str, bool); 4] = [
    ("redis-7.4", "redis-8.8", false),
    ("redis-7.0", "valkey-9.1", false),
    ("redis-7.0", "redis-8.8", false),
    ("valkey-9.0", "valkey-9.1", true),
];

/// `--redis-timeout` and three seconds, the wait for missing volumes, and time for a busy machine to
/// load and to sync.
const BUDGET: Duration = Duration::from_secs(10 + 30 + 20);

/// How long a person waits before looking at `status`.
const PATIENCE: Duration = Duration::from_secs(4);

/// A repair of each part, and an upgrade of each member.
const MAX_STEPS: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Runs,
    Ended,
    Restarted,
    /// Only for a Redis.
    RestartedEmpty,
    Frozen,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Kill,
    Start,
    StartEmpty,
    Freeze,
}

#[derive(Clone, Copy, Debug)]
enum Faults {
    RedisAndSidecar([[State; 2]; 3]),
    MasterRestartsWhileSidecarIsSuspended,
}

/// A hive of which some members run the new server.
struct MixedHive {
    chaos: ChaosRun,
    new_server: PathBuf,
    is_compatible: bool,
    upgraded: Vec<u8>,
    /// The member whose Redis has restarted without its data in this outage.
    emptied: Option<u8>,
}

/// Runs this many outages. Each upgrade has them until it is complete.
pub fn run(runner: &mut Runner, seed: u64, outages: u64) {
    let name = format!("outages {seed}");
    let (old, new, is_compatible) = UPGRADES[(seed / 2) as usize % UPGRADES.len()];
    if !runner.is_selected(&name, "") {
        return;
    }
    let (Some(old_server), Some(new_server)) = (find_server(old), find_server(new)) else {
        return runner.summary.skipped.push(format!("{name}: it needs {old} and {new}"));
    };
    let usual_server = std::mem::replace(&mut runner.server, old_server);
    let mut hive = None;
    for number in 0..outages {
        let mut spec = HiveSpec::new(seed * outages + number);
        spec.volumes = Some(VolumeSettings { appendfsync: "always", real_disks: false });
        (spec.mode, spec.load_config) = (Mode::Volumes, SLOW_LOAD);
        let start = || {
            let (chaos, new_server) = (runner.start_hive(&name, spec)?, new_server.clone());
            Ok(MixedHive { chaos, new_server, is_compatible, upgraded: Vec::new(), emptied: None })
        };
        let started: StepResult<MixedHive> = hive.take().map_or_else(start, Ok);
        let mut mixed = match started {
            Ok(mixed) => mixed,
            Err(reason) => {
                runner.record_result(&format!("{name}: {reason}"), false);
                continue;
            }
        };
        let faults = match number % 5 {
            1 => Faults::MasterRestartsWhileSidecarIsSuspended,
            _ => Faults::RedisAndSidecar(mixed.draw_states()),
        };
        let description = format!("{old} to {new}, {faults:?}");
        let row = "--sync-replicas 1, appendfsync always, separate faults in an upgrade";
        let (began_at, mut counters) = (Instant::now(), OutageCounters::default());
        let result = mixed.run_outage(faults, &mut counters);
        let outcome = (result, counters, began_at);
        if record_outage(runner, &mut mixed.chaos, [&name, &description, row], outcome) {
            hive = Some(mixed).filter(|it| it.upgraded.len() < it.chaos.pods);
        }
    }
    runner.server = usual_server;
}

impl MixedHive {
    /// The states of the Redis and of the sidecar of each member, the master's first. The mode
    /// survives the loss of one volume.
    fn draw_states(&mut self) -> [[State; 2]; 3] {
        use State::*;
        let rng = &mut self.chaos.rng;
        let mut states = [(); 3].map(|()| {
            let redis = rng.pick(&[Runs, Ended, Restarted, Restarted, Frozen]);
            [redis, rng.pick(&[Runs, Runs, Ended, Restarted, Restarted, Frozen])]
        });
        if rng.chance(1, 3) {
            states[rng.pick(&[0, 1, 2])][0] = RestartedEmpty;
        }
        states
    }

    fn run_outage(&mut self, faults: Faults, counters: &mut OutageCounters) -> StepResult {
        let master = self.advance_upgrade()?;
        let (written, began_at) = (self.chaos.total_counters().writes, now_us());
        // The check for two masters orders them by their first replies. The present master must reply
        // before the faults begin, because a later reply may be held until its successor has opened.
        wait_finally("a client writes", || self.chaos.load.history.has_write_sent_after(began_at))?;
        let audit = StatusAudit::start(&self.chaos.hive);
        self.emptied = None;
        self.chaos.hive.monitor.allow_idle_master(None);
        match faults {
            Faults::RedisAndSidecar(states) => self.bring_about(&states, master)?,
            Faults::MasterRestartsWhileSidecarIsSuspended => self.suspend_and_restart(master)?,
        }
        self.await_writes()?;
        for host in self.chaos.hive.hosts() {
            self.start_member(host)?;
        }
        // An old server may still need a full sync that it cannot read.
        wait_finally("all members are ready", || -> StepResult {
            self.follow_status(|code| code == Code::CopyFormat.entry().id)?;
            self.chaos.hive.agreement()?;
            let unready =
                self.chaos.hive.hosts().into_iter().find(|it| !self.chaos.hive.is_ready(*it));
            unready.map_or(Ok(()), |host| Err(format!("{host} is not ready").into()))
        })?;
        let agreed = await_all(&mut self.chaos)?;
        let loss = find_loss(&self.chaos, agreed.master, began_at)?;
        (counters.outages, counters.lost) = (1, loss.writes.len() as u64);
        counters.writes = self.chaos.total_counters().writes - written;
        loss.check(Duration::ZERO, "the outage")?;
        check_copies_and_history(&mut self.chaos, began_at, audit)
    }

    /// Upgrades a replica, unless that would leave no old server. In half of the outages a new server
    /// then gets the master. Returns the master.
    fn advance_upgrade(&mut self) -> StepResult<u8> {
        let master = await_all(&mut self.chaos)?.master;
        let mut old = self.chaos.others(master);
        old.retain(|host| !self.upgraded.contains(host));
        if self.upgraded.is_empty() || (self.upgraded.len() == 1 && self.chaos.rng.chance(1, 3)) {
            let host = self.chaos.rng.pick(&old);
            self.upgrade(host)?;
            await_all(&mut self.chaos)?;
        }
        if self.chaos.rng.chance(1, 2) {
            let to = network::node_ip(self.chaos.rng.pick(&self.upgraded)).to_string();
            let switch_over = || run_command(&self.chaos, master, &["switchover", "--to", &to]);
            wait_finally("the master moves to a new server", switch_over)?;
        }
        Ok(await_all(&mut self.chaos)?.master)
    }

    fn bring_about(&mut self, states: &[[State; 2]], master: u8) -> StepResult {
        let hosts = [vec![master], self.chaos.others(master)].concat();
        let (mut parts, mut may_flush) = (Vec::new(), Vec::new());
        for (host, states) in hosts.into_iter().zip(states) {
            // Redis asks for a full sync by itself. Its sidecar cannot prevent one that will fail
            // while it does not run, or while Redis hangs (`docs/reference/upgrades.md`).
            if self.is_too_old(host) && (states[0] == State::Frozen || states[1] != State::Runs) {
                may_flush.push(host);
            }
            for (part, state) in [NodePart::Redis, NodePart::Sidecar].into_iter().zip(states) {
                // The last step comes first.
                let steps = match state {
                    State::Runs => continue,
                    State::Ended => vec![Step::Kill],
                    State::Restarted => vec![Step::Start, Step::Kill],
                    State::RestartedEmpty => vec![Step::StartEmpty, Step::Kill],
                    State::Frozen => vec![Step::Freeze],
                };
                parts.push((host, part, steps));
            }
        }
        self.chaos.hive.monitor.allow_flush(may_flush);
        // With `--sync-replicas`, a sidecar only acts on a master of which it knows that it was elected.
        let forgets =
            |[_, sidecar]: &[State; 2]| matches!(sidecar, State::Ended | State::Restarted);
        self.chaos
            .hive
            .monitor
            .allow_idle_master(states[1..].iter().all(forgets).then_some(master));
        while !parts.is_empty() {
            let index = self.chaos.rng.next_u64() as usize % parts.len();
            let (host, part, steps) = &mut parts[index];
            let (host, part, step) = (*host, *part, steps.pop().expect("empty lists are removed"));
            parts.retain(|(.., steps)| !steps.is_empty());
            // The longest gap outlasts `--redis-timeout` and the time after which a Redis is unusable.
            let gap = self.chaos.rng.pick(&[0, 0, 0, 20, 20, 300, 300, 2_000, 2_000, 12_000]);
            self.chaos.sleep_between(gap, gap);
            self.chaos.notes.push(format!("after {gap} ms: {step:?} {part:?} of {host}"));
            self.take_step(host, part, step)?;
        }
        Ok(())
    }

    /// Leaves the master's Redis dead, so that the replica that has confirmed the last writes must
    /// outrank the one that lacks them.
    fn suspend_and_restart(&mut self, master: u8) -> StepResult {
        let mut replicas = self.chaos.others(master);
        replicas.sort_by_cached_key(|_| self.chaos.rng.next_u64());
        let (suspended, lagging) = (replicas[0], replicas[1]);
        let may_flush = Vec::from_iter(self.is_too_old(suspended).then_some(suspended));
        let chaos = &mut self.chaos;
        chaos.hive.monitor.allow_flush(may_flush);
        chaos.hive.network.update(|net| net.cut(&[lagging], &[master], Ports::Redis))?;
        let cut_at = now_us();
        wait_finally("a client writes", || chaos.load.history.has_write_sent_after(cut_at))?;
        chaos.hive.freeze(suspended, NodePart::Sidecar)?;
        let master = restart_master_unwatched(chaos, master, suspended)?.unwrap_or(master);
        chaos.hive.kill(master, NodePart::Redis)?;
        chaos.hive.network.update(|net| net.heal())?;
        Ok(chaos.hive.thaw(suspended, NodePart::Sidecar)?)
    }

    fn take_step(&mut self, host: u8, part: NodePart, step: Step) -> std::io::Result<()> {
        let hive = &mut self.chaos.hive;
        match step {
            Step::Kill => hive.kill(host, part),
            Step::Start => hive.restart(host, part),
            Step::StartEmpty => {
                self.emptied = Some(host);
                hive.lose_volume(host).and_then(|()| hive.restart(host, part))
            }
            Step::Freeze => hive.freeze(host, part),
        }
    }

    fn is_too_old(&self, host: u8) -> bool {
        !self.is_compatible && !self.upgraded.contains(&host)
    }

    /// Two members with their data are enough, and so are all three.
    fn has_enough_members(&mut self) -> bool {
        let mut sound = self.chaos.hive.hosts();
        sound.retain(|host| !self.is_too_old(*host));
        sound.retain(|host| self.chaos.hive.is_running(*host, NodePart::Both));
        sound.iter().filter(|host| Some(**host) != self.emptied).count() >= 2
    }

    fn await_writes(&mut self) -> StepResult {
        for _ in 0..MAX_STEPS {
            let (since, is_enough) = (now_us(), self.has_enough_members());
            let has_written = |it: &Self| it.chaos.load.history.has_write_sent_after(since);
            if is_enough {
                let description = "enough sound members accept writes";
                return Ok(wait::try_within(description, BUDGET, || has_written(self))?);
            }
            if wait::try_within("writes resume", PATIENCE, || has_written(self)).is_ok() {
                return Ok(());
            }
            wait::try_within("writes resume, or status names a step", BUDGET, || {
                std::thread::sleep(Duration::from_millis(200));
                let has_changed = has_written(self) || self.follow_status(|_| true)?;
                has_changed.then_some(()).ok_or::<Box<dyn Error>>("it names none".into())
            })?;
        }
        Err("the steps of status do not end the outage".into())
    }

    /// Takes the first step that the `status` of a random pod names, if `is_wanted` accepts the code
    /// of its problem. Returns whether there was one.
    fn follow_status(&mut self, is_wanted: impl Fn(&str) -> bool) -> StepResult<bool> {
        let (hosts, mut pods) = (self.chaos.hive.hosts(), self.chaos.hive.hosts());
        pods.retain(|host| self.chaos.hive.is_running(*host, NodePart::Sidecar));
        if pods.is_empty() {
            // No sidecar answers, which `kubectl get pods` shows.
            let host = self.chaos.rng.pick(&hosts);
            return self.start_member(host);
        }
        let status = self.chaos.hive.status(self.chaos.rng.pick(&pods)).unwrap_or_default();
        for problem in status["diagnosis"].as_array().into_iter().flatten() {
            let [code, text] = ["code", "text"].map(|it| problem[it].as_str().unwrap_or_default());
            for host in hosts.iter().filter(|host| is_wanted(code) && names(problem, **host)) {
                if self.follow_advice(code, *host, status["leader"].is_null())? {
                    self.chaos.notes.push(format!("a person repairs {host} after: {text}"));
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns whether the advice for this problem has changed anything at this member.
    fn follow_advice(&mut self, code: &str, host: u8, is_leaderless: bool) -> StepResult<bool> {
        use Code::*;
        let code = Code::entries().iter().find(|entry| entry.id == code).map(|entry| entry.code);
        match code.ok_or("status has an unknown code")? {
            WaitsForDisks | WaitsForMembers | MemberMissing | NodeSilent => self.start_member(host),
            RedisSilent | RedisAbsent | RedisHangs => self.start_member(host),
            CopyFormat if !self.upgraded.contains(&host) => self.upgrade(host).map(|()| true),
            DataFlushed if is_leaderless => {
                self.chaos.hive.kill(host, NodePart::Redis)?;
                self.start_member(host)
            }
            _ => Ok(false),
        }
    }

    fn start_member(&mut self, host: u8) -> StepResult<bool> {
        let has_fault = !self.chaos.hive.is_running(host, NodePart::Both);
        self.chaos.hive.thaw(host, NodePart::Both)?;
        self.chaos.hive.restart(host, NodePart::Both)?;
        Ok(has_fault)
    }

    fn upgrade(&mut self, host: u8) -> StepResult {
        self.upgraded.push(host);
        self.chaos.hive.kill(host, NodePart::Both)?;
        self.chaos.hive.set_server(host, &self.new_server)?;
        Ok(self.chaos.hive.restart(host, NodePart::Both)?)
    }
}

/// Whether this problem is about the member: by its address, or by its name before the first colon or
/// full stop.
fn names(problem: &Value, host: u8) -> bool {
    let mut nodes = problem["nodes"].as_array().into_iter().flatten();
    let subject = problem["text"].as_str().and_then(|text| text.split([':', '.']).next());
    nodes.any(|node| *node == network::node_ip(host).to_string())
        || subject.unwrap_or_default().split([' ', ',']).any(|word| word == format!("n{host}"))
}
