//! Total outages of hives with `--persistence aof`, on disks whose power is really cut.
//!
//! An outage has three random parts: the [`State`] in which it finds the hive, the way in which all
//! nodes [`End`], and what becomes of one [`Volume`]. The nodes return in a random order. Then every
//! write that was ever acknowledged is looked for, so an older or empty disk cannot win unnoticed.

use std::process::Command;
use std::time::{Duration, Instant};

use hive_test_support::chaos::data_types::Digest;
use hive_test_support::chaos::disk::Disk;
use hive_test_support::chaos::hive::VolumeSettings;
use hive_test_support::chaos::network::{self, Ports};
use hive_test_support::chaos::now_us;
use hive_test_support::hive::Agreement;
use hive_test_support::prerequisites::skip;
use hive_test_support::process::{combined_output, exe};
use hive_test_support::redis_server::{info_value, send};
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::NodePart;

use crate::pairs::table::Mode;
use crate::plan::Job;
use crate::runner::{HiveSpec, Runner, SECRET_FILE, SLOW_LOAD};
use crate::step::{ChaosRun, SLOW_RECOVERY_TIMEOUT, StepResult};
use crate::summary::OutageCounters;

/// What docs/operate/volumes.md promises for `appendfsync everysec` and for a lost volume.
const PROMISED_LOSS: Duration = Duration::from_secs(2);
/// No outage tests the speed of the return, and a busy machine is slow.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
/// A stopping pod is killed after this time, as `--stop-grace-period` tells the sidecars.
const GRACE_PERIOD: Duration = Duration::from_secs(12);
const STOP_FLAGS: [&str; 2] = ["--stop-grace-period=12s", "--last-copy-timeout=3s"];
const OUTAGES_PER_HIVE: u64 = 5;

/// The modes of the hives in turn, each with its `appendfsync`. The strongest promise comes most
/// often.
const HIVES: [(Mode, &str); 8] = [
    (Mode::Durable, "always"),
    (Mode::Quorum, "everysec"),
    (Mode::Durable, "always"),
    (Mode::Quorum, "always"),
    (Mode::Durable, "always"),
    (Mode::Quorum, "everysec"),
    (Mode::Durable, "always"),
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
    ReturnsEmpty,
    /// A person starts the hive without it. Later it returns, with its old data.
    IsMissing,
}

type Outage = (State, End, Volume);

/// The jobs for this many random outages.
pub fn jobs(outages: u64) -> Vec<Job> {
    let job = |index: u64| -> Job {
        let count = OUTAGES_PER_HIVE.min(outages - index * OUTAGES_PER_HIVE) as usize;
        let hive = HIVES[index as usize % HIVES.len()];
        Box::new(move |runner| run_hive(runner, hive, runner.seed + index, &vec![None; count]))
    };
    (0..outages.div_ceil(OUTAGES_PER_HIVE)).map(job).collect()
}

/// The outages of a short run.
pub fn run_sample(runner: &mut Runner) {
    let outages = [
        Some((State::MasterDiskIsFull, End::PowerCut, Volume::IsMissing)),
        Some((State::ReplicaLags, End::Stop, Volume::Returns)),
    ];
    run_hive(runner, HIVES[0], runner.seed, &outages);
    let outage = Some((State::MasterIsDown, End::PowerCut, Volume::Returns));
    run_hive(runner, HIVES[1], runner.seed, &[outage]);
}

/// Runs the outages on one hive; `None` is a random one. After a failure, the next outage gets a
/// new hive.
fn run_hive(
    runner: &mut Runner,
    (mode, appendfsync): (Mode, &'static str),
    seed: u64,
    outages: &[Option<Outage>],
) {
    let name = format!("outages {seed}");
    if !runner.is_selected(&name, "") {
        return;
    }
    if let Err(error) = Disk::self_check(&runner.dir.join("disk")) {
        return skip(format!("power cuts need root, loop devices, mkfs.ext4 and python3: {error}"));
    }
    if runner.has_redis_6() {
        return println!("---- {name}: --persistence needs Redis 7.0");
    }
    let volumes = Some(VolumeSettings { appendfsync, real_disks: true });
    let flags = if mode.is_durable() { "--sync-replicas 1" } else { "--sync-replicas 0" };
    let mut hive = None;
    for (number, outage) in (0..).zip(outages) {
        let mut spec = HiveSpec::new(seed * OUTAGES_PER_HIVE + number);
        (spec.mode, spec.volumes, spec.args) = (mode, volumes, &STOP_FLAGS);
        spec.load_config = SLOW_LOAD;
        let mut chaos = match hive.take().map_or_else(|| runner.start_hive(&name, spec), Ok) {
            Ok(chaos) => chaos,
            Err(reason) => return runner.record_result(&format!("{name}: {reason}"), false),
        };
        let outage @ (_, end, volume) = outage.unwrap_or_else(|| choose_outage(&mut chaos));
        let (started_at, mut counters) = (Instant::now(), OutageCounters::default());
        let result = run_outage(&mut chaos, appendfsync == "always", outage, &mut counters);
        let description = format!("{flags}, {appendfsync}, {outage:?}");
        let (mark, seconds) = (if result.is_ok() { "ok  " } else { "FAIL" }, started_at.elapsed());
        println!("{mark} {description:80} {seconds:5.1?}: {}", counters.describe());
        let kind = match (end, volume) {
            (End::PowerCut, Volume::Returns) => "power cut",
            (End::Kill, Volume::Returns) => "all processes killed",
            (End::Stop, Volume::Returns) => "clean stop",
            _ => "one volume lost",
        };
        let row = format!("{flags}, appendfsync {appendfsync}, {kind}");
        *runner.summary.outages.entry(row).or_default() += counters;
        runner.record_result(&format!("{name}: {description}"), result.is_ok());
        match result {
            Ok(()) => hive = Some(chaos),
            Err(reason) => {
                println!("       {reason}");
                chaos.hive.dump_status("status.log");
            }
        }
    }
}

fn choose_outage(chaos: &mut ChaosRun) -> Outage {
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
    ];
    let ends = [End::PowerCut, End::PowerCut, End::PowerCut, End::Kill, End::Stop];
    let mut volumes = [Volume::Returns; 6];
    volumes[..2].copy_from_slice(&[Volume::ReturnsEmpty, Volume::IsMissing]);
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
    let agreed = await_writes(chaos, &hosts)?;
    // The promises begin when every member is ready, and so has its copy on its disk.
    wait::try_within("all nodes are ready", RETURN_TIMEOUT, || {
        hosts.iter().all(|host| chaos.hive.is_ready(*host))
    })?;
    chaos.sleep_between(0, 1500);
    let master = enter_state(chaos, state, agreed.master)?;

    let ended_at = end_all(chaos, end)?;
    chaos.hive.network.update(|net| net.heal())?;
    hosts.iter().try_for_each(|host| chaos.hive.disk(*host).map(Disk::free))?;
    // The master's volume matters most.
    let lost_host = if chaos.rng.chance(2, 3) { master } else { chaos.random_other(master) };
    if volume == Volume::ReturnsEmpty {
        chaos.hive.replace_disk(lost_host)?;
    }
    let mut returning = shuffled_hosts(chaos);
    returning.retain(|host| volume != Volume::IsMissing || *host != lost_host);
    start_in_turn(chaos, &returning)?;
    if volume == Volume::IsMissing {
        let missing = format!("n{lost_host}");
        wait::try_within("the hive starts without a member", RETURN_TIMEOUT, || {
            returning.iter().try_for_each(|host| chaos.hive.restart(*host, NodePart::Both))?;
            let asked = chaos.rng.pick(&returning);
            run_command(chaos, asked, &["start-without", &missing])
        })?;
    }

    let agreed = await_writes(chaos, &returning)?;
    let loses_nothing = match volume {
        Volume::Returns => fsyncs_always || end != End::PowerCut,
        _ => fsyncs_always && chaos.mode.is_durable(),
    };
    (counters.outages, counters.writes) = (1, written(chaos) - written_before);
    (counters.lost, counters.longest_loss_ms) = find_loss(chaos, agreed.master, ended_at)?;
    let limit = if loses_nothing { Duration::ZERO } else { PROMISED_LOSS };
    check_loss((counters.lost, counters.longest_loss_ms), limit, "the outage")?;
    if volume == Volume::IsMissing {
        let agreed = await_writes(chaos, &hosts)?;
        let loss = find_loss(chaos, agreed.master, now_us())?;
        check_loss(loss, Duration::ZERO, "the return of the old disk")?;
    }
    for host in hosts {
        wait::try_within(&format!("the copy of {host} is whole"), RETURN_TIMEOUT, || {
            let digest = chaos.hive.redis(host).and_then(|mut copy| Digest::read(&mut copy));
            digest.map_err(|error| error.to_string())?.compare(&chaos.digest)
        })?;
    }
    let history = &chaos.load.history;
    let violations = [
        history.overlapping_masters(ended_at, chaos.mode.is_durable()),
        history.take_observations().wrong_replies,
        chaos.hive.monitor.take_violations(),
        chaos.hive.panics(),
    ];
    violations.concat().into_iter().next().map_or(Ok(()), |violation| Err(violation.into()))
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
            let accepts_writes = |host: &u8| chaos.hive.check_write(*host).is_ok();
            others.iter().copied().filter(|host| is_master(chaos, *host)).find(accepts_writes)
        })?;
        // What a failover loses without `--sync-replicas` is no loss of the outage.
        let may_lose = hits_master && !chaos.mode.is_durable();
        let limit = if may_lose { PROMISED_LOSS } else { Duration::ZERO };
        check_loss(find_loss(chaos, master, began_at)?, limit, "the change of the master")?;
    }
    if matches!(state, ReplicaReturns | MasterReturns) {
        chaos.sleep_between(0, 1000);
        chaos.hive.restart(victim, NodePart::Both)?;
    }
    chaos.sleep_between(0, 1200);
    Ok(master)
}

/// Ends all nodes, and returns the time at which the last write could be acknowledged.
fn end_all(chaos: &mut ChaosRun, end: End) -> StepResult<u64> {
    let hosts = shuffled_hosts(chaos);
    if end == End::Stop {
        stop_in_turn(chaos, &hosts)?;
    }
    let ended_at = now_us();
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
            if let Some(early) = started.iter().find(|host| is_master(chaos, **host)) {
                return Err(format!("{early} became the master with only {started:?}").into());
            }
        }
    }
    Ok(())
}

/// Keeps these pods running, as their kubelets would, until they are stable and clients write.
fn await_writes(chaos: &mut ChaosRun, hosts: &[u8]) -> StepResult<Agreement> {
    let since = now_us();
    Ok(wait::try_within("the hive accepts writes", RETURN_TIMEOUT, || -> StepResult<_> {
        hosts.iter().try_for_each(|host| chaos.hive.restart(*host, NodePart::Both))?;
        let agreed = chaos.hive.agreement()?;
        let has_written = chaos.load.history.has_write_sent_after(since);
        if has_written { Ok(agreed) } else { Err("no client has written".into()) }
    })?)
}

/// The number of acknowledged writes that the master lacks, and how many milliseconds before
/// `fault_at` the oldest of them was acknowledged. Later calls do not count them again.
fn find_loss(chaos: &ChaosRun, master: u8, fault_at: u64) -> StepResult<(u64, u64)> {
    let (history, until) = (&chaos.load.history, now_us());
    let lost = history.missing_writes(&mut chaos.hive.redis(master)?, until, true)?;
    history.mark_checked(until, &lost);
    let oldest = lost.iter().map(|(_, ack)| ack.acked_at).min().unwrap_or(fault_at);
    Ok((lost.len() as u64, fault_at.saturating_sub(oldest) / 1000))
}

fn check_loss((lost, window_ms): (u64, u64), limit: Duration, cause: &str) -> StepResult {
    if lost > 0 && Duration::from_millis(window_ms) >= limit {
        let text = format!("LOST WRITES: {cause} lost {lost}, of the last {window_ms} ms");
        return Err(text.into());
    }
    Ok(())
}

fn is_master(chaos: &ChaosRun, host: u8) -> bool {
    let query = |mut redis: redis::Connection| {
        redis::cmd("INFO").arg("replication").query::<String>(&mut redis)
    };
    chaos.hive.redis(host).and_then(query).is_ok_and(|it| info_value(&it, "role") == Some("master"))
}

fn shuffled_hosts(chaos: &mut ChaosRun) -> Vec<u8> {
    let mut hosts = chaos.hive.hosts();
    hosts.sort_by_cached_key(|_| chaos.rng.next_u64());
    hosts
}

/// Runs a command of `redis-hive` against one node.
fn run_command(chaos: &ChaosRun, host: u8, args: &[&str]) -> StepResult {
    let mut command = Command::new(exe());
    command.args(args).arg(format!("--http={}", network::node_ip(host)));
    let output = command.arg("--secret-file").arg(chaos.dir.join(SECRET_FILE)).output()?;
    if output.status.success() { Ok(()) } else { Err(combined_output(&output).into()) }
}
