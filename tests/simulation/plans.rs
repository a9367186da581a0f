//! Random runs: from a seed to a set of hosts, a mix of faults and the times at which they strike.

use hive_election::{Ablation, Ask};

use crate::audit::{CONVERGED_WITHIN, Outcome};
use crate::hosts::ip;
use crate::mix::Mix;
use crate::network::Weather;
use crate::rng::Rng;
use crate::world::{Config, MS, Micros, SEC, World};

/// A kind of random run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub hosts: (u64, u64),
    pub mix: Mix,
    /// How long faults strike.
    pub span: (Micros, Micros),
    /// Longest time between two of them.
    pub pace: Micros,
    /// Full syncs take seconds in every run, not only in some.
    pub slow_syncs: bool,
    /// Packets are late all the time, and writes are many.
    pub late_streams: bool,
    /// `--quorum` of more than half, with or without a witness.
    pub quorum: bool,
    /// `--members` on all hosts.
    pub members: bool,
    /// `--sync-replicas` on all hosts, and no more copies missing at a time than it says.
    pub sync: bool,
    /// Faults are such that nothing may be lost: nothing dies, sleep is short, weather is fair.
    pub mild: bool,
    /// Hives complain, each about something else.
    pub troubled: bool,
    /// Count all actions into one number.
    pub traced: bool,
    pub ablation: Ablation,
}

impl Plan {
    pub fn all() -> Plan {
        Plan {
            hosts: (1, 10),
            mix: Mix::ALL,
            span: (8 * SEC, 15 * SEC),
            pace: 3 * SEC,
            slow_syncs: false,
            late_streams: false,
            quorum: false,
            members: false,
            sync: false,
            mild: false,
            troubled: false,
            traced: false,
            ablation: Ablation::default(),
        }
    }

    /// Never two masters: ELECTION 8.
    pub fn quorum() -> Plan {
        Plan { mix: Mix::QUORUM, quorum: true, pace: 2 * SEC, ..Plan::all() }
    }

    /// The same with names that count: ELECTION 8.2.
    pub fn members() -> Plan {
        Plan { mix: Mix::MEMBERS, members: true, ..Plan::quorum() }
    }

    /// Nothing that was acknowledged is lost: ELECTION 8.3.
    pub fn sync() -> Plan {
        Plan { mix: Mix::SYNC, sync: true, ..Plan::members() }
    }

    /// Planned changes under writers.
    pub fn changes() -> Plan {
        let span = (8 * SEC, 20 * SEC);
        Plan { hosts: (2, 5), mix: Mix::CHANGES, span, mild: true, ..Plan::all() }
    }

    /// Pause mode, restarts and reused addresses, in larger hives too.
    pub fn pauses() -> Plan {
        Plan { hosts: (2, 9), mix: Mix::PAUSES, pace: SEC, ..Plan::all() }
    }

    /// A mix that isolates one rule.
    pub fn of(mix: Mix, ablation: Ablation) -> Plan {
        Plan { hosts: (2, 6), mix, ablation, ..Plan::all() }
    }
}

/// One seed of a plan, from the first start to the audit.
pub fn run(plan: &Plan, seed: u64, told: bool) -> Outcome {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let mut world = begin(plan, seed, told, &mut rng);
    let end = world.now + rng.between(plan.span.0, plan.span.1);
    while world.now < end && !world.checks.broken() {
        let fault = plan.mix.pick(&mut rng);
        world.strike(plan, fault, &mut rng);
        // Faults come alone or in a burst.
        let pause =
            if rng.chance(1, 3) { rng.between(0, 300 * MS) } else { rng.between(0, plan.pace) };
        world.run_for(pause.min(end.saturating_sub(world.now)));
    }
    world.revive_all();
    world.heal();
    world.come_to_rest();
    // Where every copy is gone, the empty ones wait for addresses that stay silent.
    let limit = CONVERGED_WITHIN + 10 * SEC * u64::from(!world.any_copy());
    let mut outcome = world.audit(limit);
    if (plan.mild || plan.sync) && outcome.lost > 0 {
        let (lost, which) = (outcome.lost, if plan.sync { 46 } else { 43 });
        outcome.violations.push(format!("INV-{which} at all: {lost} acknowledged writes are lost"));
    }
    outcome
}

/// A world of this plan in which all hosts were started and, mostly, agree.
fn begin(plan: &Plan, seed: u64, told: bool, rng: &mut Rng) -> World {
    let (hosts, quorum, witness) = match [(3, 2, false), (5, 3, false), (3, 2, true)][rng.below(3)]
    {
        shape if plan.quorum => shape,
        _ => (few(rng, plan.hosts), 1, false),
    };
    let Plan { ablation, troubled, traced, .. } = *plan;
    let mut config = Config { told, quorum, ablation, troubled, traced, ..Config::new(seed) };
    config.members = if plan.members { hosts } else { 0 };
    if plan.sync {
        let most = if witness { 1 } else { 2 };
        config.sync = rng.between(1, most + 1) as u32;
        config.preferred = rng.chance(1, 4);
        config.reads = true;
    }
    config.first_ip = [1, 5, 7, 95][rng.below(4)];
    config.write_every = rng.between(25, 90) * MS;
    config.rescue = rng.chance(1, 2);
    config.min_replicas = if rng.chance(1, 4) { rng.between(1, 3) as u32 } else { 0 };
    if rng.chance(1, 4) || plan.slow_syncs {
        config.transfer = (20 * MS, rng.between(30, 1_500) * MS);
        config.load = (20 * MS, rng.between(30, 2_500) * MS);
    }
    let mut world = World::new(config, hosts);
    if witness {
        world.hosts[rng.below(hosts)].witness = true;
    } else if rng.chance(1, 8) {
        world.hosts[rng.below(hosts)].priority = 0;
    }
    if plan.quorum && !plan.members && rng.chance(1, 3) {
        // A list is being given to all, or taken away.
        (0..hosts).for_each(|host| world.hosts[host].members = hosts * rng.below(2));
    }
    if !plan.members && rng.chance(1, 6) {
        (0..hosts).for_each(|host| world.hosts[host].older = rng.chance(1, 2));
    }
    // Where a node of the released version runs, the copy with more keys can win. Takes no chance away, so that the
    // other half of the seeds stays as it was.
    world.config.deletes = seed % 2 == 1 && world.hosts.iter().all(|host| !host.older);
    for host in 0..hosts {
        let wait = if rng.chance(1, 3) { rng.between(0, 2 * SEC) } else { rng.between(0, 50 * MS) };
        world.run_for(wait);
        world.start_both(host);
    }
    world.start_writers();
    if plan.mild || rng.chance(3, 4) {
        world.settle(15 * SEC);
    }
    if plan.late_streams {
        world.net.weather = Weather { loss: 0, duplicated: 0, late: 500, late_by: 12 * MS };
        world.config.write_every = 4 * MS;
    }
    world
}

/// Small sets are the usual ones.
fn few(rng: &mut Rng, (low, high): (u64, u64)) -> usize {
    let size =
        if rng.chance(1, 5) { rng.between(low, high) } else { rng.between(low, high.min(6)) };
    size.max(1) as usize
}

impl World {
    /// Faults that people and their tools make.
    pub fn strike_plan(
        &mut self,
        plan: &Plan,
        fault: usize,
        host: usize,
        soon: Micros,
        rng: &mut Rng,
    ) {
        let stops = self.hosts[host].hive.as_ref().is_none_or(|hive| hive.stopping.is_some());
        let alone = self.ours().iter().filter(|at| self.hosts[**at].hive.is_some()).count() < 2;
        match fault {
            20 if !stops && !alone => {
                self.stop(host);
                self.later(soon, rng, |world| {
                    world.run_until(4 * SEC, |w| w.hosts[host].hive.is_none());
                    world.start_both(host);
                });
            }
            21 if !stops => {
                let wait = if rng.chance(1, 3) { 0 } else { rng.between(0, 5 * SEC) };
                self.replace(host, wait);
            }
            22 => {
                let to = ip(self.config.first_ip, rng.below(self.hosts.len()));
                let to = rng.chance(1, 2).then_some(to);
                self.ask(host, Ask::Switchover { to });
            }
            23 => {
                let pause = !self.paused() || rng.chance(1, 3);
                self.ask(host, if pause { Ask::Pause { lasting: None } } else { Ask::Resume });
            }
            24 => {
                let slow = &mut self.hosts[host].slow_commands;
                *slow = if *slow > 0 { 0 } else { rng.between(5, 400) * MS };
                let slow = *slow;
                self.tell(host, || format!("---- slow commands: {} ms ----", slow / MS));
            }
            25 if !stops && !alone => self.strike_late(host, soon, rng),
            26 => self.strike_paused_change(plan, host, rng),
            _ => {}
        }
    }

    /// A hive may end because another node has the data. Then that one dies.
    fn strike_late(&mut self, host: usize, soon: Micros, rng: &mut Rng) {
        self.stop(host);
        self.run_until(3 * SEC, |w| w.is_leaving(host) || w.hosts[host].hive.is_none());
        let others: Vec<usize> = self.ours().into_iter().filter(|at| *at != host).collect();
        let master = self.agreed_master().filter(|master| *master != host);
        // The last other one may have been stopping too.
        let Some(victim) = master.or_else(|| (!others.is_empty()).then(|| rng.pick(&others)))
        else {
            return;
        };
        if self.may_lose_copy(victim) {
            self.crash_both(victim);
        }
        self.later(soon, rng, |world| {
            world.start_both(victim);
            world.run_until(4 * SEC, |w| w.hosts[host].hive.is_none());
            world.start_both(host);
        });
    }

    /// Somebody pauses the hive while the master moves. The pause ends before the next fault.
    fn strike_paused_change(&mut self, plan: &Plan, host: usize, rng: &mut Rng) {
        self.ask(host, Ask::Switchover { to: None });
        self.run_for(rng.between(0, 300 * MS));
        let ours = self.ours();
        let other = ours[rng.below(ours.len())];
        self.ask(other, Ask::Pause { lasting: None });
        let fed = self.run_until(5 * SEC, World::copies_are_fed);
        if plan.mild && !fed && !self.checks.broken() {
            let census = self.census();
            self.tell(host, || format!("a copy without its master:\n{census}"));
            self.violated("INV-50", host, || "a copy has no master in a pause".into());
        }
        self.ask(other, Ask::Resume);
    }

    fn revive_all(&mut self) {
        for host in self.ours() {
            if self.hosts[host].retiring && self.hosts[host].hive.is_none() {
                self.end(host);
                continue;
            }
            if !self.hosts[host].powered {
                self.power_on(host);
            }
            self.start_both(host);
        }
    }

    /// After the faults: pause mode ends, and who was told to stop ends. Hives that stopped start again.
    fn come_to_rest(&mut self) {
        for _ in 0..4 {
            let paused = |host: &usize| {
                self.hosts[*host].hive.as_ref().is_some_and(|hive| hive.core.view().paused)
            };
            let Some(host) = self.ours().into_iter().find(paused) else { break };
            self.ask(host, Ask::Resume);
            self.run_for(SEC);
        }
        if self.stopping() {
            let ended = self.run_until(90 * SEC, |world| !world.stopping());
            let late = self
                .hosts
                .iter()
                .position(|there| there.hive.as_ref().is_some_and(|hive| hive.stopping.is_some()));
            if let Some(host) = late.filter(|_| !ended && !self.checks.broken()) {
                self.violated("INV-44", host, || "a stopping hive does not end".into());
            }
        }
        self.revive_all();
    }

    /// Whether any hive is in pause mode.
    pub fn paused(&self) -> bool {
        self.hosts
            .iter()
            .any(|there| there.hive.as_ref().is_some_and(|hive| hive.core.view().paused))
    }
}
