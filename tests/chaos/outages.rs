//! Total outages of hives with `--persistence aof`, on disks whose power is really cut.
//!
//! An outage has three random parts: the [`State`] in which it finds the hive, the way in which all
//! nodes [`End`], and what becomes of a [`Volume`]. The nodes return in a random order, and in half of
//! the outages one stays away until clients write again. Then every write that was ever acknowledged
//! is looked for, so an older or empty disk cannot win unnoticed.
//! Some further outages come during an operation of the table of pairs, or right after it.

use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::chaos::data_types::Digest;
use hive_test_support::chaos::disk::Disk;
use hive_test_support::chaos::history::AckedWrite;
use hive_test_support::chaos::hive::VolumeSettings;
use hive_test_support::chaos::network::{Ports, node_ip};
use hive_test_support::chaos::now_us;
use hive_test_support::redis_server::{is_linked_to, send};
use hive_test_support::rng::Rng;
use hive_test_support::wait;

use crate::pairs::operations::wait_for_all_volumes;
use crate::pairs::scenario::Scenario;
use crate::pairs::table::Mode;
use crate::plan::Job;
use crate::runner::{HiveSpec, Runner, SLOW_LOAD};
use crate::status_audit::StatusAudit;
use crate::step::{ChaosRun, SLOW_RECOVERY_TIMEOUT, StepResult};
use crate::summary::OutageCounters;
use crate::volumes::{Origin, Start, WrongVolume, await_all, await_writes, is_master, run_command};
use crate::{pairs, separate_faults, volumes};

/// What docs/reference/volumes.md promises for `appendfsync everysec` and for a lost volume.
const PROMISED_LOSS: Duration = Duration::from_secs(2);
/// No outage tests the speed of the return, and a busy machine is slow.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
/// A stopping pod is killed after this time, as `--stop-grace-period` tells the sidecars.
const GRACE_PERIOD: Duration = Duration::from_secs(12);
const STOP_FLAGS: [&str; 2] = ["--stop-grace-period=12s", "--last-copy-timeout=3s"];
/// A replica connects again every second, and then needs a full sync.
const UNWATCHED_SYNC_TIME: Duration = Duration::from_secs(3);
const OUTAGES_PER_HIVE: u64 = 5;

/// The modes of the hives in turn, each with its `appendfsync`. The strongest promise comes most
/// often.
const HIVES: [(Mode, &str); 8] = [
    (Mode::Volumes, "always"),
    (Mode::Quorum, "everysec"),
    (Mode::FiveMembers, "always"),
    (Mode::Quorum, "always"),
    (Mode::Volumes, "always"),
    (Mode::Quorum, "everysec"),
    (Mode::Volumes, "always"),
    (Mode::Durable, "everysec"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    InSync,
    ReplicaLags,
    /// The power of one node was cut earlier, so its disk is old.
    ReplicaIsDown,
    MasterIsDown,
    /// A replica has just returned, and is somewhere in its full sync or the rewrite after it.
    ReplicaReturns,
    /// The same for the previous master, whose disk may have writes that no other node has.
    MasterReturns,
    AllRewrite,
    Switchover,
    ReplicaDiskIsFull,
    MasterDiskIsFull,
    /// The master's Redis has restarted while a replica's sidecar was suspended. In half of these
    /// outages that sidecar is still suspended.
    SidecarIsSuspended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    PowerCut,
    Kill,
    /// The pods stop in a random order. Then the machines are switched off.
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Volume {
    Returns,
    /// With `--sync-replicas 2`, two volumes do.
    ReturnsEmpty,
    /// The hive starts without it: by itself with `--sync-replicas` and `appendfsync always`, and
    /// otherwise by a person's command. Later it returns, with its old data.
    IsMissing,
    /// A person starts the hive without it. A power cut follows during the first full sync, and then
    /// the master's volume is missing instead.
    IsMissingTwice,
    IsWrong(Origin),
    /// Its member and another one get each other's volumes.
    IsSwapped,
}

type Outage = (State, End, Volume);

#[derive(Clone, Copy)]
enum Plan {
    Fixed(Outage),
    Random { member_stays_away: bool },
}

/// The jobs for this many random outages. Every second hive has [`separate_faults`].
pub fn jobs(outages: u64) -> Vec<Job> {
    let job = |index: u64| -> Job {
        let count = OUTAGES_PER_HIVE.min(outages - index * OUTAGES_PER_HIVE) as usize;
        if index % 2 == 1 {
            return Box::new(move |runner| {
                separate_faults::run(runner, runner.seed + index, count as u64)
            });
        }
        let hive = HIVES[(index / 2) as usize % HIVES.len()];
        Box::new(move |runner| {
            let (seed, with_operation) = (runner.seed + index, hive.0.has_volumes());
            // Half of the hives have an operation, so a member stays away in five of ten outages.
            let (random, away) = if with_operation { (count - 1, 3) } else { (count, 2) };
            let plan = |number| Plan::Random { member_stays_away: number < away };
            let (mut outages, mut rng) =
                ((0..random).map(plan).collect::<Vec<_>>(), Rng::new(seed));
            outages.sort_by_cached_key(|_| rng.next_u64());
            if run_hive(runner, hive, seed, &outages) && with_operation {
                pairs::run_power_cut(runner, &format!("outages {seed}"), hive.0, seed);
            }
        })
    };
    (0..outages.div_ceil(OUTAGES_PER_HIVE)).map(job).collect()
}

/// The outages of a short run.
pub fn run_sample(runner: &mut Runner) {
    let outages = [
        Plan::Fixed((State::MasterDiskIsFull, End::PowerCut, Volume::IsMissing)),
        Plan::Fixed((State::ReplicaLags, End::Stop, Volume::Returns)),
    ];
    run_hive(runner, HIVES[0], runner.seed, &outages);
    let outage = Plan::Fixed((State::MasterIsDown, End::PowerCut, Volume::Returns));
    run_hive(runner, HIVES[1], runner.seed, &[outage]);
    separate_faults::run(runner, runner.seed, 1);
}

/// Runs the outages on one hive. After a failure, the next outage gets a new hive. Returns false if
/// no outage can run here.
fn run_hive(
    runner: &mut Runner,
    (mode, appendfsync): (Mode, &'static str),
    seed: u64,
    outages: &[Plan],
) -> bool {
    let name = format!("outages {seed}");
    if !runner.is_selected(&name, "") {
        return false;
    }
    if let Err(error) = Disk::self_check(&runner.dir.join("disk")) {
        let reason = format!("power cuts need root, loop devices, mkfs.ext4 and python3: {error}");
        runner.summary.skipped.extend(outages.iter().map(|_| format!("{name}: {reason}")));
        return false;
    }
    if runner.has_redis_6() {
        println!("---- {name}: --persistence needs Redis 7.0");
        return false;
    }
    let volumes = Some(VolumeSettings { appendfsync, real_disks: true });
    let flags = format!("--sync-replicas {}", mode.sync_replicas());
    let mut hive = None;
    for (number, plan) in (0..).zip(outages) {
        let mut spec = HiveSpec::new(seed * OUTAGES_PER_HIVE + number);
        (spec.mode, spec.volumes, spec.args) = (mode, volumes, &STOP_FLAGS);
        (spec.nodes, spec.load_config) = (mode.data_nodes(), SLOW_LOAD);
        let start = || runner.start_hive(&name, spec).and_then(sync_first_keys);
        let mut chaos = match hive.take().map_or_else(start, Ok) {
            Ok(chaos) => chaos,
            Err(reason) => {
                runner.record_result(&format!("{name}: {reason}"), false);
                continue;
            }
        };
        let outage @ (_, end, volume) = match *plan {
            Plan::Fixed(outage) => outage,
            Plan::Random { member_stays_away } => choose_outage(&mut chaos, member_stays_away),
        };
        let (started_at, mut counters) = (Instant::now(), OutageCounters::default());
        let result = run_outage(&mut chaos, appendfsync == "always", outage, &mut counters);
        let description = format!("{flags}, {appendfsync}, {outage:?}");
        let kind = match (end, volume) {
            (End::PowerCut, Volume::Returns) => "power cut",
            (End::Kill, Volume::Returns) => "all processes killed",
            (End::Stop, Volume::Returns) => "clean stop",
            (_, Volume::IsWrong(_) | Volume::IsSwapped) => "a wrong volume",
            (_, Volume::ReturnsEmpty) => "volumes lost",
            (_, Volume::IsMissing | Volume::IsMissingTwice) => "a member stays away",
        };
        let row = format!("{flags}, appendfsync {appendfsync}, {kind}");
        let (names, outcome) = ([&*name, &description, &row], (result, counters, started_at));
        hive = record_outage(runner, &mut chaos, names, outcome).then_some(chaos);
    }
    true
}

/// Prints the result of an outage, and adds it to this row of the summary. Returns whether it passed.
pub fn record_outage(
    runner: &mut Runner,
    chaos: &mut ChaosRun,
    [hive, description, row]: [&str; 3],
    (result, counters, started_at): (StepResult, OutageCounters, Instant),
) -> bool {
    chaos.notes.drain(..).for_each(|note| println!("       {note}"));
    let (mark, seconds) = (if result.is_ok() { "ok  " } else { "FAIL" }, started_at.elapsed());
    println!("{mark} {description:80} {seconds:5.1?}: {}", counters.describe());
    *runner.summary.outages.entry(row.to_owned()).or_default() += counters;
    runner.record_result(&format!("{hive}: {description}"), result.is_ok());
    if let Err(reason) = &result {
        println!("       {reason}");
        chaos.hive.dump_status("status.log");
    }
    result.is_ok()
}

/// Every outage must keep the keys of the digest. With `everysec`, a power cut right after the start
/// would be allowed to lose them.
fn sync_first_keys(chaos: ChaosRun) -> StepResult<ChaosRun> {
    chaos.hive.hosts().into_iter().try_for_each(|host| chaos.hive.disk(host)?.sync())?;
    Ok(chaos)
}

fn choose_outage(chaos: &mut ChaosRun, member_stays_away: bool) -> Outage {
    use State::*;
    let states = [
        InSync,
        ReplicaLags,
        ReplicaIsDown,
        MasterIsDown,
        ReplicaReturns,
        MasterReturns,
        AllRewrite,
        Switchover,
        ReplicaDiskIsFull,
        MasterDiskIsFull,
        SidecarIsSuspended,
        SidecarIsSuspended,
    ];
    let ends = [End::PowerCut, End::PowerCut, End::PowerCut, End::Kill, End::Stop];
    let wrong = [Origin::OtherHive, Origin::EarlierLife, Origin::Snapshot].map(Volume::IsWrong);
    let volumes = match member_stays_away {
        true => [&[Volume::IsMissing; 7][..], &[Volume::IsMissingTwice]].concat(),
        false => {
            [&[Volume::Returns; 5][..], &[Volume::ReturnsEmpty; 2], &[Volume::IsSwapped], &wrong]
                .concat()
        }
    };
    (chaos.rng.pick(&states), chaos.rng.pick(&ends), chaos.rng.pick(&volumes))
}

fn run_outage(
    chaos: &mut ChaosRun,
    fsyncs_always: bool,
    (state, end, volume): Outage,
    counters: &mut OutageCounters,
) -> StepResult {
    let written = |chaos: &ChaosRun| chaos.total_counters().writes;
    let (written_before, hosts) = (written(chaos), chaos.hive.hosts());
    volumes::first_snapshot(chaos)?;
    let restores_snapshot = volume == Volume::IsWrong(Origin::Snapshot);
    if restores_snapshot {
        Scenario::run(chaos, None, |it| wait_for_all_volumes(it, true))?;
    }
    let agreed = await_all(chaos)?;
    let wrong_volume = match volume {
        Volume::IsWrong(origin) => {
            let host = choose_victim(chaos, agreed.master);
            Some(WrongVolume::prepare(chaos, origin, host)?)
        }
        _ => None,
    };
    chaos.sleep_between(0, 1500);
    let (master, audit) = (await_all(chaos)?.master, StatusAudit::start(&chaos.hive));
    let began_at = now_us();
    let master = enter_state(chaos, state, master)?;

    let ended_at = end_all(chaos, end)?;
    chaos.hive.network.update(|net| net.heal())?;
    hosts.iter().try_for_each(|host| chaos.hive.disk(*host).map(Disk::free))?;
    let missing = start_again(chaos, master, volume, wrong_volume)?;
    if let (Volume::IsMissing, Some(missing)) = (volume, missing) {
        let start = match state {
            _ if !(fsyncs_always && chaos.mode.is_durable()) => Start::ByPerson,
            // The outage may have come between a full sync and its record.
            State::ReplicaReturns | State::MasterReturns | State::SidecarIsSuspended => {
                Start::Either
            }
            _ => Start::ByItself,
        };
        volumes::await_start_without(chaos, &[missing], start)?;
    }

    let present: Vec<u8> = hosts.iter().copied().filter(|host| Some(*host) != missing).collect();
    let agreed = await_writes(chaos, &present)?;
    let had_power_cut = end == End::PowerCut || volume == Volume::IsMissingTwice;
    let disks_have_all = fsyncs_always || !had_power_cut;
    let loses_nothing = match volume {
        Volume::Returns | Volume::IsSwapped => disks_have_all,
        _ => fsyncs_always && chaos.mode.is_durable(),
    };
    (counters.outages, counters.writes) = (1, written(chaos) - written_before);
    let loss = find_loss(chaos, agreed.master, ended_at)?;
    (counters.lost, counters.longest_loss_ms) = (loss.writes.len() as u64, loss.window_ms);
    // A lost volume costs the replication lag too. While pods stop in turn, the replica that lags may
    // be the only one.
    let is_lag_lost = (state, end) == (State::ReplicaLags, End::Stop)
        && !matches!(volume, Volume::Returns | Volume::IsSwapped);
    let lag =
        Duration::from_micros(if is_lag_lost { ended_at.saturating_sub(began_at) } else { 0 });
    loss.check(if loses_nothing { Duration::ZERO } else { PROMISED_LOSS + lag }, "the outage")?;
    if missing.is_some() {
        let agreed = await_all(chaos)?;
        find_loss(chaos, agreed.master, now_us())?.check(Duration::ZERO, "the old disk")?;
        if disks_have_all {
            volumes::check_writes_are_kept(chaos, loss.writes)?;
        }
    }
    check_copies_and_history(chaos, ended_at, audit)?;
    if restores_snapshot {
        Scenario::run(chaos, None, |it| wait_for_all_volumes(it, false))?;
    }
    Ok(())
}

/// Checks that every copy has the first keys, and that nothing has broken a promise since that time.
pub fn check_copies_and_history(
    chaos: &mut ChaosRun,
    since: u64,
    audit: StatusAudit,
) -> StepResult {
    for host in chaos.hive.hosts() {
        wait::try_within(&format!("the copy of {host} is whole"), RETURN_TIMEOUT, || {
            let digest = chaos.hive.redis(host).and_then(|mut copy| Digest::read(&mut copy));
            digest.map_err(|error| error.to_string())?.compare(&chaos.digest)
        })?;
    }
    let history = &chaos.load.history;
    let violations = [
        history.overlapping_masters(since, chaos.mode.is_durable()),
        history.take_observations().wrong_replies,
        chaos.hive.monitor.take_violations(),
        chaos.hive.panics(),
        std::mem::take(&mut chaos.broken),
        audit.finish(),
    ];
    violations.concat().into_iter().next().map_or(Ok(()), |violation| Err(violation.into()))
}

/// The master's volume matters most.
fn choose_victim(chaos: &mut ChaosRun, master: u8) -> u8 {
    if chaos.rng.chance(2, 3) { master } else { chaos.random_other(master) }
}

/// Does to the volumes what `volume` says, and starts the pods as a person would. Returns the member
/// that is still missing then.
fn start_again(
    chaos: &mut ChaosRun,
    master: u8,
    volume: Volume,
    wrong_volume: Option<WrongVolume>,
) -> StepResult<Option<u8>> {
    let victim = choose_victim(chaos, master);
    let (other, mut returning) = (chaos.random_other(victim), shuffled_hosts(chaos));
    match volume {
        Volume::Returns | Volume::IsWrong(_) => {}
        Volume::ReturnsEmpty => {
            let mut lost = [victim, other].into_iter().take(chaos.mode.sync_replicas().max(1));
            lost.try_for_each(|host| chaos.hive.lose_volume(host))?;
        }
        Volume::IsSwapped => volumes::swap(chaos, victim, other)?,
        Volume::IsMissing => returning.retain(|host| *host != victim),
        Volume::IsMissingTwice => return volumes::start_without_twice(chaos, victim).map(Some),
    }
    wrong_volume.iter().try_for_each(|it| it.attach(chaos))?;
    start_in_turn(chaos, &returning)?;
    wrong_volume.iter().try_for_each(|it| it.resolve(chaos, true).map(drop))?;
    Ok((volume == Volume::IsMissing).then_some(victim))
}

/// Brings the hive into this state, and returns the node that is the master then.
fn enter_state(chaos: &mut ChaosRun, state: State, mut master: u8) -> StepResult<u8> {
    use State::*;
    let hits_master = matches!(state, MasterIsDown | MasterReturns | MasterDiskIsFull);
    let victim = if hits_master { master } else { chaos.random_other(master) };
    let began_at = now_us();
    match state {
        InSync => {}
        ReplicaLags => {
            chaos.hive.network.update(|net| net.cut(&[victim], &[master], Ports::Redis))?
        }
        ReplicaIsDown | MasterIsDown | ReplicaReturns | MasterReturns => {
            chaos.hive.cut_power(&[victim])?;
        }
        ReplicaDiskIsFull | MasterDiskIsFull => chaos.hive.disk(victim)?.fill()?,
        SidecarIsSuspended => {
            chaos.hive.freeze(victim, NodePart::Sidecar)?;
            if restart_master_unwatched(chaos, master, victim)?.is_none() || chaos.rng.chance(1, 2)
            {
                chaos.hive.thaw(victim, NodePart::Sidecar)?;
            }
            master = wait::try_within("writes resume", RETURN_TIMEOUT, || {
                find_writing_master(chaos, &chaos.hive.hosts())
            })?;
            let limit = if chaos.mode.is_durable() { Duration::ZERO } else { PROMISED_LOSS };
            find_loss(chaos, master, began_at)?.check(limit, "the restart of the master")?;
        }
        AllRewrite => {
            for host in chaos.hive.hosts() {
                let mut redis = chaos.hive.redis(host)?;
                // The rewrite then takes some tenths of a second.
                send(&mut redis, &["CONFIG", "SET", "rdb-key-save-delay", "100"])?;
                send(&mut redis, &["BGREWRITEAOF"])?;
            }
        }
        Switchover => wait::try_within("the master moves", RETURN_TIMEOUT, || {
            run_command(chaos, master, &["switchover"])
        })?,
    }
    if hits_master || state == Switchover {
        let others = chaos.others(master);
        master = wait::try_within("another node is the master", SLOW_RECOVERY_TIMEOUT, || {
            find_writing_master(chaos, &others)
        })?;
        // What a failover loses without `--sync-replicas` is no loss of the outage.
        let may_lose = hits_master && !chaos.mode.is_durable();
        let limit = if may_lose { PROMISED_LOSS } else { Duration::ZERO };
        find_loss(chaos, master, began_at)?.check(limit, "the change of the master")?;
    }
    if matches!(state, ReplicaReturns | MasterReturns) {
        chaos.sleep_between(0, 1000);
        chaos.hive.restart(victim, NodePart::Both)?;
    }
    chaos.sleep_between(0, 1200);
    Ok(master)
}

fn find_writing_master(chaos: &ChaosRun, hosts: &[u8]) -> Option<u8> {
    let accepts_writes = |host: &u8| chaos.hive.check_write(*host).is_ok();
    hosts.iter().copied().filter(|host| is_master(&chaos.hive, *host)).find(accepts_writes)
}

/// Restarts the master's Redis while the sidecar of `suspended` is suspended, and returns the next
/// master. If that is the same node, the replica's Redis has had its chance to copy it by then.
/// `None` if the others elect no master: with `everysec` the restarted copy does not count.
pub fn restart_master_unwatched(
    chaos: &mut ChaosRun,
    master: u8,
    suspended: u8,
) -> StepResult<Option<u8>> {
    chaos.hive.kill(master, NodePart::Redis)?;
    chaos.hive.restart(master, NodePart::Redis)?;
    let elected = wait::try_within("a master is elected", SLOW_RECOVERY_TIMEOUT, || {
        chaos.others(suspended).into_iter().find(|host| is_master(&chaos.hive, *host))
    });
    let Ok(elected) = elected else { return Ok(None) };
    // A master that admits only approved replicas refuses it, so both results are right.
    let copied = wait::try_within("the replica copies", UNWATCHED_SYNC_TIME, || {
        let info: String = redis::cmd("INFO").query(&mut chaos.hive.redis(suspended).ok()?).ok()?;
        is_linked_to(&info, node_ip(master)).then_some(())
    });
    let result = if copied.is_ok() { "has copied" } else { "has not copied" };
    chaos.notes.push(format!("{elected} is elected; {suspended} {result} the restarted {master}"));
    Ok(Some(elected))
}

/// Ends all nodes, and returns the time at which the last write could be acknowledged.
fn end_all(chaos: &mut ChaosRun, end: End) -> StepResult<u64> {
    let hosts = shuffled_hosts(chaos);
    if end == End::Stop {
        stop_in_turn(chaos, &hosts)?;
    }
    // A Redis that stops may wait ten seconds for a replica, long after its clients have gone.
    let last_ack = chaos.load.history.last_ack().filter(|_| end == End::Stop);
    let ended_at = last_ack.unwrap_or_else(now_us);
    match end {
        End::PowerCut | End::Stop => chaos.hive.cut_power(&hosts)?,
        End::Kill => chaos.hive.kill_at_once(&hosts)?,
    }
    Ok(ended_at)
}

/// Stops the pods as Kubernetes does: all at once, or with a pause between them. Redis gets its
/// signal when the sidecar has ended.
fn stop_in_turn(chaos: &mut ChaosRun, hosts: &[u8]) -> StepResult {
    let pause = Duration::from_millis(chaos.rng.pick(&[0, 0, 100, 1000, 3000]));
    let (started_at, mut signalled) = (Instant::now(), Vec::new());
    let mut all_have_ended = || -> std::io::Result<bool> {
        let mut ended = 0;
        for (turn, &host) in (0..).zip(hosts) {
            let Some(stopping_for) = started_at.elapsed().checked_sub(pause * turn) else { break };
            let has_sidecar = !chaos.hive.has_exited(host, NodePart::Sidecar)?;
            let part = if has_sidecar { NodePart::Sidecar } else { NodePart::Redis };
            if !signalled.contains(&(host, part)) {
                signalled.push((host, part));
                chaos.hive.terminate(host, part)?;
            }
            if stopping_for > GRACE_PERIOD {
                chaos.hive.kill(host, NodePart::Both)?;
            }
            ended += usize::from(chaos.hive.has_exited(host, NodePart::Both)?);
        }
        Ok(ended == hosts.len())
    };
    Ok(wait::try_within("all pods have ended", RETURN_TIMEOUT, || {
        all_have_ended().is_ok_and(|have_ended| have_ended)
    })?)
}

/// Starts the pods with random pauses. No Redis may become a master while a member is missing.
fn start_in_turn(chaos: &mut ChaosRun, hosts: &[u8]) -> StepResult {
    for (index, host) in hosts.iter().enumerate() {
        chaos.hive.restart(*host, NodePart::Both)?;
        let started = &hosts[..=index];
        if started.len() < chaos.pods {
            let pause = chaos.rng.pick(&[0, 200, 2500]);
            chaos.sleep_between(pause, pause);
            if let Some(early) = started.iter().find(|host| is_master(&chaos.hive, **host)) {
                return Err(format!("{early} became the master with only {started:?}").into());
            }
        }
    }
    Ok(())
}

/// The acknowledged writes that the master lacks.
pub struct Loss {
    pub writes: Vec<(u8, AckedWrite)>,
    /// How long before the fault the oldest of them was acknowledged.
    window_ms: u64,
}

impl Loss {
    pub fn check(&self, limit: Duration, cause: &str) -> StepResult {
        let (lost, window_ms) = (self.writes.len(), self.window_ms);
        if lost > 0 && Duration::from_millis(window_ms) >= limit {
            let text = format!("LOST WRITES: {cause} lost {lost}, of the last {window_ms} ms");
            return Err(text.into());
        }
        Ok(())
    }
}

/// Later calls do not count the same writes again.
pub fn find_loss(chaos: &ChaosRun, master: u8, fault_at: u64) -> StepResult<Loss> {
    let (history, until) = (&chaos.load.history, now_us());
    let writes = history.missing_writes(&mut chaos.hive.redis(master)?, until, true)?;
    history.mark_checked(until, &writes);
    let oldest = writes.iter().map(|(_, ack)| ack.acked_at).min().unwrap_or(fault_at);
    Ok(Loss { writes, window_ms: fault_at.saturating_sub(oldest) / 1000 })
}

fn shuffled_hosts(chaos: &mut ChaosRun) -> Vec<u8> {
    let mut hosts = chaos.hive.hosts();
    hosts.sort_by_cached_key(|_| chaos.rng.next_u64());
    hosts
}
