//! Injects one fault into one node while an operation runs, and checks that writes resume while the
//! fault lasts.
//!
//! A child process ends with the thread that started it, so all of this runs on one thread: the
//! operation only waits in [`Scenario::wait`], which also starts, watches and ends the fault.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_local::process::ChildProcess;
use hive_test_support::chaos::hive::ChaosHive;
use hive_test_support::chaos::membership::Membership;
use hive_test_support::chaos::network::{self, Ports};
use hive_test_support::chaos::{now_us, too_late};
use hive_test_support::process::exe;
use hive_test_support::wait::{self, Outcome};
use serde_json::{Value, json};

use crate::runner::SECRET_FILE;
use crate::step::{ChaosRun, SLOW_RECOVERY_TIMEOUT, StepResult, describe_error};
use crate::volumes;

const SECOND_US: u64 = 1_000_000;

/// Writes must resume within `--redis-timeout` and 3 s.
const RESUME_LIMIT_US: u64 = 10 * SECOND_US;

/// Earlier writes prove nothing, because a leader that is cut off still has its lease.
const MIN_FAULT_US: u64 = 2 * SECOND_US;

/// A fault ends after it has left too few sound nodes for this long. Writes may wait meanwhile.
const MAX_UNSOUND_US: u64 = 3 * SECOND_US;

/// The limit for each wait of an operation. A fault and a full sync may fall into it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    Kill(NodePart),
    Freeze(NodePart),
    /// This traffic is dropped between the node and all other hosts but the clients.
    Cut(Ports),
    /// Only the packets that the node sends are dropped.
    DropOutbound,
    DropInbound,
    /// All nodes of the node's site end at once.
    Outage,
    /// See [`Scenario::end_operation`].
    OutageAfter,
}

#[derive(Clone, Copy, Debug)]
pub struct FaultPlan {
    pub fault: NodeFault,
    /// Without a node, the seed chooses one when the fault begins.
    pub victim: Option<u8>,
    /// The fault lasts at least this long, and writes must still work then.
    pub min_duration: Duration,
}

impl FaultPlan {
    pub fn at_random_node(fault: NodeFault) -> Self {
        Self { fault, victim: None, min_duration: Duration::ZERO }
    }
}

enum Phase {
    /// There is no fault, or it has ended.
    Idle,
    Planned(FaultPlan),
    /// The fault begins at the time `at`, or when a Redis that is not among `masters` is a master.
    Armed {
        plan: FaultPlan,
        at: u64,
        masters: Vec<u8>,
    },
    Active(LastingFault),
}

#[derive(Clone, Copy)]
struct LastingFault {
    fault: NodeFault,
    host: u8,
    record: usize,
    start: u64,
    min_end: u64,
    /// Whether the other nodes suffice for writes, and since when that is so.
    sound: (bool, u64),
    resumed: bool,
}

/// The exit code and the output of a command, on one line.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: Option<i32>,
    pub text: String,
}

impl CommandOutput {
    pub fn result(&self) -> Result<(), String> {
        if self.code == Some(0) { Ok(()) } else { Err(self.text.clone()) }
    }
}

/// One attempt at an operation, with at most one fault.
pub struct Scenario<'a> {
    pub chaos: &'a mut ChaosRun,
    /// The site that does not serve the clients: the standby site, or the first site after the
    /// promotion.
    pub other_site: Option<ChaosHive>,
    /// The membership that some pods still have during a rollout.
    pub old_membership: Option<Membership>,
    /// The pods that the operation stops or starts now.
    pub replaced_pods: Vec<u8>,
    /// The node that had the fault.
    pub victim: Option<u8>,
    /// The fault hit the node that had loaded new data, or had just become the master.
    pub hit_successor: bool,
    pub had_outage: bool,
    phase: Phase,
    errors: Vec<String>,
}

impl<'a> Scenario<'a> {
    /// Runs `operation` on a hive that is ready. The fault has ended afterwards, in every case.
    pub fn run<T>(
        chaos: &'a mut ChaosRun,
        plan: Option<FaultPlan>,
        operation: impl FnOnce(&mut Self) -> StepResult<T>,
    ) -> StepResult<T> {
        chaos.wait_until_ready()?;
        let mut scenario = Self {
            chaos,
            other_site: None,
            old_membership: None,
            replaced_pods: Vec::new(),
            had_outage: false,
            victim: None,
            hit_successor: false,
            phase: plan.map_or(Phase::Idle, Phase::Planned),
            errors: Vec::new(),
        };
        let result = operation(&mut scenario).and_then(|it| scenario.end_operation().map(|()| it));
        scenario.heal()?;
        if let Some(site) = scenario.other_site.take() {
            scenario.errors.extend(site.panics());
            if result.is_err() {
                site.dump_status("status.log");
            }
        }
        match result {
            Ok(value) if scenario.errors.is_empty() => return Ok(value),
            Ok(_) => {}
            Err(error) => scenario.errors.push(describe_error(&*error)),
        }
        Err(scenario.errors.join("\n       ").into())
    }

    /// Lets the fault begin within `window`, or in half of all cases when the master changes. Later
    /// calls have no effect.
    pub fn arm(&mut self, window: Duration) {
        let Phase::Planned(plan) = self.phase else { return };
        if plan.fault == NodeFault::OutageAfter {
            return;
        }
        let masters = masters(&self.statuses());
        let delay = self.chaos.rng.between(0, window.as_micros() as u64);
        let waits_for_change = !window.is_zero() && self.chaos.rng.chance(1, 2);
        let at = if waits_for_change { u64::MAX } else { now_us() + delay };
        self.phase = Phase::Armed { plan, at, masters };
    }

    /// Waits until the fault has ended. An armed fault that has not begun yet begins now.
    pub fn finish_fault(&mut self) -> StepResult {
        if let Phase::Armed { at, .. } = &mut self.phase {
            *at = 0;
        }
        self.wait("the fault ends", |it| matches!(it.phase, Phase::Idle | Phase::Planned(_)))
    }

    /// Like [`Self::finish_fault`], once the operation has reported its result. If an outage is
    /// planned for this moment, it takes as many volumes as the hive promises to survive, first the
    /// master's.
    pub fn end_operation(&mut self) -> StepResult {
        let Phase::Planned(FaultPlan { fault: NodeFault::OutageAfter, .. }) = self.phase else {
            return self.finish_fault();
        };
        self.phase = Phase::Idle;
        let mut hosts = self.chaos.hive.hosts();
        let chaos = &mut *self.chaos;
        hosts
            .sort_by_cached_key(|it| (!volumes::is_master(&chaos.hive, *it), chaos.rng.next_u64()));
        let lost = &hosts[..chaos.hive.membership.sync_replicas];
        let record = chaos.start_fault(format!("an outage that loses {lost:?}"), Vec::new());
        chaos.hive.switch_off(&hosts)?;
        lost.iter().try_for_each(|host| chaos.hive.lose_volume(*host))?;
        volumes::await_all(chaos)?;
        chaos.end_fault(record);
        Ok(())
    }

    /// Waits for a condition, and attends to the fault meanwhile.
    pub fn wait<O: Outcome>(
        &mut self,
        description: &str,
        mut condition: impl FnMut(&mut Self) -> O,
    ) -> StepResult<O::Value> {
        Ok(wait::try_within(description, WAIT_TIMEOUT, || {
            if let Err(error) = self.advance_fault() {
                self.errors.push(error.to_string());
                self.phase = Phase::Idle;
            }
            condition(self)
        })?)
    }

    /// Runs a command of `redis-hive` from the machine of the clients, against one of these nodes
    /// that has no fault yet.
    pub fn command_at(&mut self, hosts: &[u8], args: &[&str]) -> StepResult<CommandOutput> {
        let hosts: Vec<u8> = hosts.iter().copied().filter(|h| Some(*h) != self.victim).collect();
        let host = self.chaos.rng.pick(&hosts);
        self.command_on(host, args)
    }

    pub fn command_on(&mut self, host: u8, args: &[&str]) -> StepResult<CommandOutput> {
        let node = format!("--http={}", network::node_ip(host));
        let secret = format!("--secret-file={}", self.chaos.dir.join(SECRET_FILE).display());
        self.run_program(&[args, &[&node, &secret]].concat())
    }

    /// Runs a command against the hive that serves the clients.
    pub fn command(&mut self, args: &[&str]) -> StepResult<CommandOutput> {
        self.command_at(&self.chaos.hive.hosts(), args)
    }

    pub fn run_program(&mut self, args: &[&str]) -> StepResult<CommandOutput> {
        let log = self.chaos.dir.join(format!("{}-{}.log", args[0], now_us() / 1000));
        let mut process = ChildProcess::start(&exe(), &exe(), args, log)?;
        let code = self.wait(&format!("{args:?} ends"), |_| process.exit_status())?.code();
        Ok(CommandOutput { code, text: read_on_one_line(process.log())? })
    }

    /// The status of each node of both sites that answers and has no fault.
    pub fn statuses(&self) -> Vec<(u8, Value)> {
        let sites = [Some(&self.chaos.hive), self.other_site.as_ref()];
        let hosts = sites.into_iter().flatten().flat_map(ChaosHive::hosts);
        let is_faulty = |host| matches!(self.phase, Phase::Active(active) if active.host == host);
        let status = |host| Some((host, self.chaos.hive.status(host)?));
        hosts.filter(|host| !is_faulty(*host)).filter_map(status).collect()
    }

    fn site_of(&mut self, host: u8) -> Option<&mut ChaosHive> {
        let sites = [Some(&mut self.chaos.hive), self.other_site.as_mut()];
        sites.into_iter().flatten().find(|site| site.hosts().contains(&host))
    }

    fn advance_fault(&mut self) -> StepResult {
        match &self.phase {
            Phase::Idle | Phase::Planned(_) => Ok(()),
            Phase::Armed { at, .. } if *at != u64::MAX && now_us() < *at => Ok(()),
            Phase::Armed { plan, at, masters: old_masters } => {
                let statuses = self.statuses();
                let new_master = masters(&statuses).into_iter().find(|h| !old_masters.contains(h));
                if *at == u64::MAX && new_master.is_none() {
                    return Ok(());
                }
                let loader = statuses.iter().find(|(_, status)| status["redis"]["imports"] == true);
                let successor = new_master.or(loader.map(|(host, _)| *host));
                let (plan, old_masters) = (*plan, old_masters.clone());
                let old_master = old_masters.first().copied();
                let host = match plan.victim {
                    Some(host) => host,
                    None => self.choose_victim(plan.fault, &statuses, old_master, successor),
                };
                self.hit_successor = Some(host) == successor;
                let role = match () {
                    () if self.hit_successor => "successor",
                    () if old_masters.contains(&host) => "master",
                    () => "node",
                };
                self.inject(plan, host, role)
            }
            Phase::Active(active) => self.watch(*active),
        }
    }

    /// Prefers the nodes on which the operation depends. Never destroys the last copy of the hive.
    fn choose_victim(
        &mut self,
        fault: NodeFault,
        statuses: &[(u8, Value)],
        master: Option<u8>,
        successor: Option<u8>,
    ) -> u8 {
        let mut hosts = self.chaos.hive.hosts();
        let has_copy = |(host, status): &&(u8, Value)| {
            hosts.contains(host) && !self.replaced_pods.contains(host) && has_complete_copy(status)
        };
        let copies: Vec<u8> = statuses.iter().filter(has_copy).map(|(host, _)| *host).collect();
        hosts.extend(self.other_site.iter().flat_map(ChaosHive::hosts));
        hosts.retain(|host| !matches!(fault, NodeFault::Kill(_)) || copies != [*host]);
        let any = self.chaos.rng.pick(&hosts);
        let preferred = self.chaos.rng.pick(&[master, successor.or(master), successor, None]);
        preferred.filter(|host| hosts.contains(host)).unwrap_or(any)
    }

    fn inject(&mut self, plan: FaultPlan, host: u8, role: &str) -> StepResult {
        let is_witness = self.site_of(host).is_some_and(|it| it.membership.witness == Some(host));
        let fault = match plan.fault {
            NodeFault::Kill(_) if is_witness => NodeFault::Kill(NodePart::Sidecar),
            NodeFault::Freeze(_) if is_witness => NodeFault::Freeze(NodePart::Sidecar),
            other => other,
        };
        let record = self.chaos.start_fault(format!("{fault:?} at the {role} {host}"), vec![host]);
        let site = self.site_of(host).ok_or("the victim is gone")?;
        let mut others = site.network.hosts();
        others.retain(|other| *other != host);
        match fault {
            NodeFault::Kill(part) => site.kill(host, part)?,
            NodeFault::Freeze(part) => site.freeze(host, part)?,
            NodeFault::Outage => site.switch_off(&site.hosts())?,
            _ => site.network.update(|net| {
                for other in others {
                    match fault {
                        NodeFault::Cut(ports @ Ports::RedisInbound) => {
                            net.cut_one_way(other, host, ports)
                        }
                        NodeFault::Cut(ports) => net.cut(&[host], &[other], ports),
                        NodeFault::DropOutbound => net.cut_one_way(host, other, Ports::All),
                        _ => net.cut_one_way(other, host, Ports::All),
                    }
                }
            })?,
        }
        let start = now_us();
        let min_end = start + plan.min_duration.as_micros() as u64;
        let (sound, resumed) = ((true, start), false);
        self.victim = Some(host);
        self.had_outage = fault == NodeFault::Outage;
        self.phase =
            Phase::Active(LastingFault { fault, host, record, start, min_end, sound, resumed });
        Ok(())
    }

    /// Ends the fault when writes work, when they cannot work, or when they have not resumed in
    /// time.
    fn watch(&mut self, mut active: LastingFault) -> StepResult {
        let now = now_us();
        let due = if active.resumed { active.min_end } else { active.start + MIN_FAULT_US };
        if now < due {
            return Ok(());
        }
        let sound_nodes = self.view(active).sound_nodes();
        if sound_nodes.is_some() != active.sound.0 {
            let is_first_check = active.sound == (true, active.start);
            active.sound = (sound_nodes.is_some(), if is_first_check { active.start } else { now });
        }
        let name = self.chaos.faults[active.record].name.clone();
        let seconds = (now - active.start) as f64 / 1e6;
        let limit = (active.sound.1 + RESUME_LIMIT_US).max(active.min_end + MAX_UNSOUND_US);
        let has_ended = match sound_nodes.map(|hosts| self.check_writes(&hosts)) {
            None if now < active.sound.1 + MAX_UNSOUND_US => false,
            None => {
                self.chaos.notes.push(format!("{name}: too few sound nodes, or a pause"));
                true
            }
            Some(Ok(())) => {
                if !std::mem::replace(&mut active.resumed, true) {
                    self.chaos.notes.push(format!("{name}: writes work after {seconds:.1} s"));
                }
                now >= active.min_end
            }
            Some(Err(reason)) if now > limit => {
                let text = format!("WRITES STAY DOWN {seconds:.1} s after {name}: {reason}");
                self.errors.push(too_late(text));
                self.chaos.hive.dump_status("status-in-fault.log");
                true
            }
            Some(Err(_)) => false,
        };
        self.phase = Phase::Active(active);
        if has_ended { self.heal() } else { Ok(()) }
    }

    fn view(&self, active: LastingFault) -> SiteView {
        let (hive, hosts) = (&self.chaos.hive, self.chaos.hive.hosts());
        let mut statuses = self.statuses();
        statuses.retain(|(host, _)| hosts.contains(host));
        let is_blocked = matches!(active.fault, NodeFault::Cut(Ports::Redis | Ports::RedisInbound))
            && hosts.contains(&active.host);
        SiteView {
            statuses,
            blocked: is_blocked.then(|| hive.status(active.host)).flatten(),
            replaced_pods: self.replaced_pods.iter().map(|it| (*it, hive.is_ready(*it))).collect(),
            is_durable: self.chaos.mode.is_durable(),
            memberships: self.old_membership.iter().chain([&hive.membership]).cloned().collect(),
        }
    }

    /// Each of these nodes must accept a write, and the clients must get acknowledgements.
    fn check_writes(&self, hosts: &[u8]) -> Result<(), String> {
        let start = now_us();
        hosts.iter().try_for_each(|host| self.chaos.hive.check_write(*host))?;
        wait::try_within("a client writes", Duration::from_millis(300), || {
            self.chaos.load.history.has_write_sent_after(start)
        })
    }

    fn heal(&mut self) -> StepResult {
        let Phase::Active(LastingFault { fault, host, record, .. }) = self.phase else {
            return Ok(());
        };
        self.phase = Phase::Idle;
        // The operation may have removed the pod meanwhile.
        let hosts = self.chaos.hive.hosts();
        match (fault, self.site_of(host)) {
            (NodeFault::Outage, Some(site)) if !hosts.contains(&host) => start_all(site)?,
            (NodeFault::Outage, _) => start_all(&mut self.chaos.hive)?,
            (NodeFault::Kill(part), Some(site)) => site.restart(host, part)?,
            (NodeFault::Freeze(part), Some(site)) => site.thaw(host, part)?,
            _ => self.chaos.hive.network.update(|net| net.heal())?,
        }
        self.chaos.end_fault(record);
        Ok(())
    }

    /// Ends the fault, and waits until the hive is stable. Returns a connection to the master.
    pub fn recover(&mut self) -> StepResult<redis::Connection> {
        self.finish_fault()?;
        let (agreed, _) = self.chaos.hive.wait_until_stable(2 * SLOW_RECOVERY_TIMEOUT)?;
        Ok(self.chaos.hive.redis(agreed.master)?)
    }
}

/// Starts all pods of a site, and waits until they accept commands.
fn start_all(site: &mut ChaosHive) -> StepResult {
    let hosts = site.hosts();
    hosts.iter().try_for_each(|host| site.restart(*host, NodePart::Both))?;
    Ok(wait::try_within("all nodes answer", WAIT_TIMEOUT, || {
        hosts.iter().all(|host| site.status(*host).is_some())
    })?)
}

/// The facts about the serving site that decide whether writes must work during a fault.
#[derive(Clone)]
struct SiteView {
    /// The nodes that answer and have no fault.
    statuses: Vec<(u8, Value)>,
    /// The status of the node with the fault, if that blocks only its Redis port.
    blocked: Option<Value>,
    /// The pods that the operation stops or starts, and whether each is ready.
    replaced_pods: BTreeMap<u8, bool>,
    is_durable: bool,
    /// During a change of the members, both lists must be satisfied.
    memberships: Vec<Membership>,
}

impl SiteView {
    /// The nodes that neither the fault nor the operation affects, if they are a quorum with K + 1
    /// copies and no pause is on.
    fn sound_nodes(mut self) -> Option<Vec<u8>> {
        // If only one node has the restored or imported data, writes wait for its Redis port.
        let is_newest = |it: &Value| self.statuses.iter().all(|(_, s)| restores(s) < restores(it));
        if self.blocked.as_ref().is_some_and(is_newest) {
            return None;
        }
        // In a durable hive, a new copy counts only after an epoch that the faulty node may block.
        self.statuses.retain(|(host, status)| {
            self.replaced_pods.get(host).is_none_or(|is_ready| {
                *is_ready && !self.is_durable && status["readiness"]["draining"] != true
            })
        });
        let sound = &self.statuses;
        // Data from before a restore or an import is no copy of the data after it.
        let copies = || sound.iter().filter(|(_, status)| has_complete_copy(status));
        let newest = copies().map(|(_, status)| restores(status)).max();
        let suffice = |membership: &Membership| {
            let members = sound.iter().filter(|(host, _)| membership.counts(*host));
            let copies = copies().filter(|(host, status)| {
                membership.counts(*host) && Some(restores(status)) == newest
            });
            members.count() >= membership.quorum() && copies.count() > membership.sync_replicas
        };
        let is_paused = sound.iter().any(|(_, status)| status["paused"] == true);
        (!is_paused && self.memberships.iter().all(suffice))
            .then(|| sound.iter().map(|(host, _)| *host).collect())
    }
}

/// Tests that each reason for which writes may wait covers only its own case.
pub fn self_check_sound_nodes() -> Result<(), String> {
    let copy = |restores: u64| json!({ "redis": { "complete": true, "restores": restores } });
    // The first member has the fault. The others have copies with these counts of restores.
    let hive = |restores: &[u64], sync_replicas: usize| SiteView {
        statuses: (2..).zip(restores.iter().copied().map(copy)).collect(),
        blocked: None,
        replaced_pods: BTreeMap::new(),
        is_durable: sync_replicas > 0,
        memberships: vec![Membership {
            data: (1..=restores.len() as u8 + 1).collect(),
            sync_replicas,
            ..Membership::default()
        }],
    };
    let blocked = |view| SiteView { blocked: Some(copy(1)), ..view };
    let replaced = |view| SiteView { replaced_pods: [(2, true)].into(), ..view };
    let cases = [
        ("two sound copies", hive(&[0, 0], 1), true),
        ("a blocked node with the only new data", blocked(hive(&[0, 0], 0)), false),
        ("a blocked node whose data another has", blocked(hive(&[1, 0], 0)), true),
        ("a blocked node whose data all have", blocked(hive(&[1, 1], 1)), true),
        ("K copies of the new data", hive(&[1, 0], 1), false),
        ("K + 1 copies of the new data", hive(&[1, 1, 0, 0], 1), true),
        ("a replaced pod of a durable hive", replaced(hive(&[0, 0], 1)), false),
        ("a replaced pod beside K + 1 copies", replaced(hive(&[0; 4], 2)), true),
        ("a replaced pod without K", replaced(hive(&[0, 0], 0)), true),
    ];
    for (name, view, must_write) in cases {
        if view.sound_nodes().is_some() != must_write {
            return Err(format!("with {name}, writes are demanded: {}", !must_write));
        }
    }
    Ok(())
}

/// The nodes whose Redis is a master.
pub fn masters(statuses: &[(u8, Value)]) -> Vec<u8> {
    let masters = statuses.iter().filter(|(_, status)| status["redis"]["role"] == "master");
    masters.map(|(host, _)| *host).collect()
}

fn restores(status: &Value) -> Option<u64> {
    status["redis"]["restores"].as_u64()
}

/// Whether the node's Redis has the data of its hive. The nodes of a standby site have none.
fn has_complete_copy(status: &Value) -> bool {
    let redis = &status["redis"];
    redis["complete"] == true && redis["imports"] != true && status["standby"].is_null()
}

/// Commands break long sentences anywhere.
fn read_on_one_line(file: &Path) -> std::io::Result<String> {
    Ok(std::fs::read_to_string(file)?.split_whitespace().collect::<Vec<_>>().join(" "))
}
