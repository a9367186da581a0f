//! What people do to volumes, and the check that no acknowledged data disappears by it: the hive
//! serves that data, or it is on a disk that `status` names.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use hive_local::nodes::{NodePart, PROXY_PORT};
use hive_status::problem::Code;
use hive_test_support::agreement::Agreement;
use hive_test_support::chaos::history::AckedWrite;
use hive_test_support::chaos::hive::{ChaosHive, VolumeSettings};
use hive_test_support::chaos::{network, now_us};
use hive_test_support::process::{combined_output, exe};
use hive_test_support::redis_server::info_value;
use hive_test_support::wait;
use redis::{Connection, RedisResult};
use serde_json::Value;

use crate::runner::SECRET_FILE;
use crate::step::{
    ChaosRun, ChaosStep, FINAL_TIMEOUT, SLOW_RECOVERY_TIMEOUT, StepResult, lossless, start_nodes,
    wait_finally,
};

/// A hive that starts by itself first waits this long for its missing members.
const WAIT_FOR_MEMBERS: Duration = Duration::from_secs(30);
/// Nodes that have just started need less than this to load their disks and to compare them.
const MAX_UNDECIDED: Duration = Duration::from_secs(10);

pub const RESTARTS_STEP: ChaosStep = lossless(
    "nodes restart with their volumes while members are down",
    restart_beside_dead_members,
)
.slow();

/// How a hive has to start after a total outage from which a member does not return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    ByItself,
    ByPerson,
    /// The test does what `status` says.
    Either,
}

/// Where a volume comes from that a person gives to a member by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A hive with another name and other members.
    OtherHive,
    /// A hive with the same name and the same members, but with other data.
    EarlierLife,
    /// A snapshot of a volume of this hive.
    Snapshot,
}

/// The files of such a volume, for the member `host`.
pub struct WrongVolume {
    pub host: u8,
    dir: PathBuf,
    /// A key that its hive has acknowledged and that the running hive lacks, if there is one.
    own_key: Option<String>,
}

impl WrongVolume {
    /// Makes the volume while the hive runs.
    pub fn prepare(chaos: &mut ChaosRun, origin: Origin, host: u8) -> StepResult<Self> {
        if origin == Origin::Snapshot {
            let dir = first_snapshot(chaos)?;
            await_writes(chaos, &chaos.hive.hosts())?;
            return Ok(Self { host, dir, own_key: None });
        }
        let mut other = chaos.hive.second_site()?;
        other.settings.volumes = Some(VolumeSettings { appendfsync: "always", real_disks: false });
        let members = chaos.hive.data_hosts();
        if origin == Origin::OtherHive {
            other.settings.sidecar_args.push("--name=another-hive".to_owned());
            start_nodes(&mut other, chaos.mode, members.len(), None)?;
        } else {
            for member in &members {
                other.settings.sidecar_args = chaos.hive.settings.sidecar_args.clone();
                other.settings.sidecar_args.extend(chaos.hive.membership.flags(*member));
                other.add()?;
            }
        }
        // The size decides between lineages, so the volume mostly has more keys than the hive.
        let master = chaos.wait_until_ready()?.master;
        let keys = count_keys(&mut chaos.hive.redis(master)?)?;
        let keys = if chaos.rng.chance(3, 4) { 2 * keys + 10_000 } else { 10 };
        chaos.notes.push(format!("{host} gets a volume with {keys} keys"));
        let own_key = Some(fill_and_kill(&mut other, keys)?);
        let position = members.iter().position(|member| *member == host).ok_or("no member")?;
        Ok(Self { host, dir: other.data_dir(other.hosts()[position]), own_key })
    }

    /// Gives the volume to its member, whose pod must not run.
    pub fn attach(&self, chaos: &mut ChaosRun) -> StepResult {
        Ok(chaos.hive.replace_volume(self.host, &self.dir)?)
    }

    /// Waits until the member follows the hive, and discards its copy if `status` asks for that.
    /// The data of the volume must be on a disk that `status` names, both before and after.
    /// Unless the hive `had_outage`, it must accept writes while it waits for that choice.
    pub fn resolve(&self, chaos: &mut ChaosRun, had_outage: bool) -> StepResult<Agreement> {
        let check = |chaos: &mut ChaosRun| {
            let Some(key) = &self.own_key else { return };
            let found =
                search_named_copies(&chaos.hive, |it| redis::cmd("EXISTS").arg(key).query(it));
            chaos.broken.extend(found.err().map(|reason| format!("LOST VOLUME: {reason}")));
        };
        if let Some(conflict) = await_all_or_conflict(chaos)? {
            // A snapshot is of another lineage only if an operation has replaced the data since.
            if self.own_key.is_none() && chaos.earlier_loads.is_empty() {
                return Err(
                    format!("an old copy of the same data needs a person: {conflict}").into()
                );
            }
            check(chaos);
            let since = now_us();
            wait_finally("clients write beside a copy that is held back", || {
                had_outage || chaos.load.history.has_write_sent_after(since)
            })?;
            discard_copy(chaos, self.host, &conflict)?;
        }
        let agreed = await_all(chaos)?;
        if let Some(key) = &self.own_key
            && redis::cmd("EXISTS").arg(key).query(&mut chaos.hive.redis(agreed.master)?)?
        {
            return Err("THE DATA WAS REPLACED by that of the wrong volume".into());
        }
        check(chaos);
        Ok(agreed)
    }
}

/// Writes keys to a new hive, kills it when all members have them, and returns the last key.
fn fill_and_kill(hive: &mut ChaosHive, keys: u64) -> StepResult<String> {
    const SCRIPT: &str = "for i = 1, ARGV[2] do redis.call('SET', ARGV[1] .. i, i) end";
    let hosts = hive.hosts();
    let prefix = format!("site{}:", hosts[0]);
    wait_finally("the other hive has its keys", || -> StepResult {
        let master = hive.agreement()?.master;
        if !hosts.iter().all(|host| hive.is_ready(*host)) {
            return Err("a node is not ready".into());
        }
        let mut client = hive.client.connect((network::monitor_ip(master), PROXY_PORT).into())?;
        Ok(redis::cmd("EVAL").arg((SCRIPT, 0, &prefix, keys)).exec(&mut client)?)
    })?;
    let last_key = format!("{prefix}{keys}");
    for host in &hosts {
        wait_finally("each copy of the other hive has its keys", || {
            let exists = |mut copy| redis::cmd("EXISTS").arg(&last_key).query::<bool>(&mut copy);
            hive.redis(*host).and_then(exists).unwrap_or(false)
        })?;
    }
    hive.kill_at_once(&hosts)?;
    Ok(last_key)
}

/// The first snapshot of a volume of this hive. If there is none yet, takes it from a replica.
pub fn first_snapshot(chaos: &mut ChaosRun) -> StepResult<PathBuf> {
    let dir = chaos.dir.join("snapshot");
    if !dir.exists() {
        let master = await_all(chaos)?.master;
        let host = chaos.random_other(master);
        chaos.hive.freeze(host, NodePart::Both)?;
        let copied = chaos.hive.copy_volume(host, &dir);
        chaos.hive.thaw(host, NodePart::Both)?;
        copied?;
    }
    Ok(dir)
}

/// Gives each of two pods that do not run the volume of the other.
pub fn swap(chaos: &mut ChaosRun, one: u8, other: u8) -> StepResult {
    let spare = chaos.dir.join(format!("swapped-{}", now_us()));
    chaos.hive.copy_volume(one, &spare)?;
    chaos.hive.replace_volume(one, &chaos.hive.data_dir(other))?;
    Ok(chaos.hive.replace_volume(other, &spare)?)
}

// --- Starts without a member ---

/// Switches off as many members as the hive can spare. Then the other nodes restart, one at a time,
/// and in a long run sometimes all at once. No person helps.
fn restart_beside_dead_members(chaos: &mut ChaosRun) -> StepResult {
    await_all(chaos)?;
    let (mut present, members) = (chaos.hive.hosts(), &chaos.hive.membership);
    let spare = members.sync_replicas.min(present.len() - members.quorum());
    present.sort_by_cached_key(|_| chaos.rng.next_u64());
    let dead = present.split_off(present.len() - spare);
    let fault = chaos.start_fault(format!("{dead:?} are down"), dead.clone());
    chaos.hive.switch_off(&dead)?;
    for _ in 0..3 {
        await_writes(chaos, &present)?;
        chaos.sleep_between(0, 1000);
        let host = chaos.rng.pick(&present);
        let part = chaos.rng.pick(&[NodePart::Both, NodePart::Redis]);
        let restart = chaos.start_fault(format!("{part:?} of {host} restarts"), vec![host]);
        chaos.hive.kill(host, part)?;
        chaos.sleep_between(0, 1500);
        let since = now_us();
        wait::try_within("writes resume without a person", SLOW_RECOVERY_TIMEOUT, || {
            find_writing_hive(chaos, &present, since)
        })?;
        chaos.end_fault(restart);
    }
    if chaos.long_run && chaos.rng.chance(1, 3) {
        chaos.hive.switch_off(&present)?;
        present.iter().try_for_each(|host| chaos.hive.restart(*host, NodePart::Both))?;
        await_start_without(chaos, &dead, Start::ByItself)?;
        await_writes(chaos, &present)?;
    }
    chaos.end_fault(fault);
    await_all(chaos).map(drop)
}

/// For a hive whose other pods have just started after a total outage: waits until it has a master,
/// and runs `start-without` only if `status` asks for that and the hive may need it.
pub fn await_start_without(chaos: &mut ChaosRun, missing: &[u8], expected: Start) -> StepResult {
    let (mut present, began) = (chaos.hive.hosts(), Instant::now());
    present.retain(|host| !missing.contains(host));
    let reported = |chaos: &ChaosRun, code| -> Option<Vec<String>> {
        present.iter().map(|host| find_problem(&chaos.hive.status(*host)?, code)).collect()
    };
    // Nodes also wait for a disk until they have read it, so only a complete list of disks counts.
    let asks_for_person = |chaos: &ChaosRun| {
        let lists_all = |text: &String| {
            let before_disks =
                Code::WaitsForDisks.entry().template.split("{}").nth(1).expect("a list");
            let disks = text.split_once(before_disks).unwrap_or_default().1;
            !disks.contains(hive_status::STILL_LOADING)
                && disks.split("; ").count() == present.len()
        };
        reported(chaos, Code::WaitsForDisks).is_some_and(|texts| texts.iter().all(lists_all))
    };
    let starts_by_itself = wait_finally("status says how the hive starts", || {
        present.iter().try_for_each(|host| chaos.hive.restart(*host, NodePart::Both)).ok()?;
        let is_decided = expected == Start::ByPerson || began.elapsed() > MAX_UNDECIDED;
        match reported(chaos, Code::StartsSoon) {
            Some(_) => Some(true),
            None => (is_decided && asks_for_person(chaos)).then_some(false),
        }
    })?;
    if expected == if starts_by_itself { Start::ByPerson } else { Start::ByItself } {
        let texts = reported(chaos, Code::WaitsForDisks).or(reported(chaos, Code::StartsSoon));
        return Err(format!("the hive must start {expected:?}: {texts:?}").into());
    }
    if let (false, [missing]) = (starts_by_itself, missing) {
        chaos.notes.extend((expected == Start::Either).then(|| "a person starts it".to_owned()));
        return start_without(chaos, *missing);
    }
    // Many hives wait at the same time, so they are asked rarely.
    wait::try_within("the hive starts by itself", WAIT_FOR_MEMBERS + FINAL_TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(500));
        present.iter().any(|host| is_master(&chaos.hive, *host))
    })
    .map_err(|it| format!("NEVER: {it}"))?;
    // With five members, the quorum may have been complete for one pause before the last pod.
    if began.elapsed() < WAIT_FOR_MEMBERS - Duration::from_secs(5) {
        return Err(format!("the hive waited only {:?} for {missing:?}", began.elapsed()).into());
    }
    Ok(())
}

/// Keeps all other pods running, and repeats `start-without` until the hive accepts it.
pub fn start_without(chaos: &mut ChaosRun, missing: u8) -> StepResult {
    let (present, name) = (chaos.others(missing), format!("n{missing}"));
    Ok(wait_finally("the hive starts without a member", || {
        present.iter().try_for_each(|host| chaos.hive.restart(*host, NodePart::Both))?;
        let asked = chaos.rng.pick(&present);
        run_command(chaos, asked, &["start-without", &name])
    })?)
}

/// Starts a hive of which no pod runs without one member, and ends it again while its master sends
/// the first full syncs. Then starts it without that master, which is returned. So two disks have
/// each begun without the other.
pub fn start_without_twice(chaos: &mut ChaosRun, first_missing: u8) -> StepResult<u8> {
    const FULL_SYNC_US: u64 = 3_000_000;
    let present = chaos.others(first_missing);
    for host in &present {
        wait_finally("the Redis has loaded its AOF", || -> StepResult {
            chaos.hive.restart(*host, NodePart::Both)?;
            let mut server = chaos.hive.redis(*host)?;
            let delay_us = FULL_SYNC_US / count_keys(&mut server)?.max(1);
            Ok(redis::cmd("CONFIG")
                .arg(("SET", "rdb-key-save-delay", delay_us))
                .exec(&mut server)?)
        })?;
    }
    start_without(chaos, first_missing)?;
    let master = wait_finally("a Redis is the master", || {
        present.iter().copied().find(|host| is_master(&chaos.hive, *host))
    })?;
    chaos.sleep_between(300, 1000);
    chaos.hive.switch_off(&present)?;
    start_without(chaos, master)?;
    Ok(master)
}

/// Waits until all members follow the hive. If `status` asks for a choice, discards the copy of
/// `host`, which the hive has started without.
pub fn await_return(chaos: &mut ChaosRun, host: u8) -> StepResult<Agreement> {
    if let Some(conflict) = await_all_or_conflict(chaos)? {
        discard_copy(chaos, host, &conflict)?;
    }
    await_all(chaos)
}

/// Runs the command that the `conflict` must name for the copy of `host`.
fn discard_copy(chaos: &mut ChaosRun, host: u8, conflict: &str) -> StepResult {
    chaos.notes.push(format!("a person discards the copy of {host} after: {conflict}"));
    let name = format!("n{host}");
    if !conflict.contains("start-without") || !conflict.contains(&name) {
        return Err(format!("status names no command for {name}: {conflict}").into());
    }
    Ok(wait_finally("the copy is discarded", || {
        let asked = chaos.rng.pick(&chaos.hive.hosts());
        run_command(chaos, asked, &["start-without", &name])
    })?)
}

// --- Waiting for the hive ---

/// Keeps these pods running, as their kubelets would, until they are stable and clients write.
pub fn await_writes(chaos: &mut ChaosRun, hosts: &[u8]) -> StepResult<Agreement> {
    let since = now_us();
    Ok(wait_finally("the hive accepts writes", || find_writing_hive(chaos, hosts, since))?)
}

/// Waits until clients write and all members are ready, and so have their copies on their disks.
/// The promises of the volumes begin then.
pub fn await_all(chaos: &mut ChaosRun) -> StepResult<Agreement> {
    let since = now_us();
    Ok(wait_finally("all nodes are ready", || find_ready_hive(chaos, since))?)
}

/// Like [`await_all`], but ends early with the text of a conflict that a node reports.
fn await_all_or_conflict(chaos: &mut ChaosRun) -> StepResult<Option<String>> {
    let since = now_us();
    Ok(wait_finally("all nodes are ready, or report a conflict", || {
        find_ready_hive(chaos, since).map(|_| None).or_else(|error| {
            let mut statuses =
                chaos.hive.hosts().into_iter().filter_map(|it| chaos.hive.status(it));
            statuses.find_map(|it| find_problem(&it, Code::LineageConflict)).map(Some).ok_or(error)
        })
    })?)
}

fn find_writing_hive(chaos: &mut ChaosRun, hosts: &[u8], since: u64) -> StepResult<Agreement> {
    hosts.iter().try_for_each(|host| chaos.hive.restart(*host, NodePart::Both))?;
    let agreed = chaos.hive.agreement()?;
    let has_written = chaos.load.history.has_write_sent_after(since);
    if has_written { Ok(agreed) } else { Err("no client has written".into()) }
}

fn find_ready_hive(chaos: &mut ChaosRun, since: u64) -> StepResult<Agreement> {
    let hosts = chaos.hive.hosts();
    let agreed = find_writing_hive(chaos, &hosts, since)?;
    match hosts.iter().find(|host| !chaos.hive.is_ready(**host)) {
        Some(host) => Err(format!("{host} is not ready").into()),
        None => Ok(agreed),
    }
}

fn find_problem(status: &Value, code: Code) -> Option<String> {
    let problem =
        status["diagnosis"].as_array()?.iter().find(|it| it["code"] == code.entry().id)?;
    problem["text"].as_str().map(str::to_owned)
}

/// The keys in all databases. Unlike `DBSIZE`, this also works at a detached Redis.
pub fn count_keys(server: &mut Connection) -> StepResult<u64> {
    let info: String = redis::cmd("INFO").query(server)?;
    if info_value(&info, "loading") != Some("0") {
        return Err("Redis loads its data".into());
    }
    let counts = info.lines().filter_map(|line| line.split_once(":keys=")?.1.split(',').next());
    Ok(counts.map(str::parse::<u64>).sum::<Result<_, _>>()?)
}

pub fn is_master(hive: &ChaosHive, host: u8) -> bool {
    let query =
        |mut redis: Connection| redis::cmd("INFO").arg("replication").query::<String>(&mut redis);
    hive.redis(host).and_then(query).is_ok_and(|it| info_value(&it, "role") == Some("master"))
}

/// Runs a command of `redis-hive` against one node.
pub fn run_command(chaos: &ChaosRun, host: u8, args: &[&str]) -> StepResult {
    let mut command = Command::new(exe());
    command.args(args).arg(format!("--http={}", network::node_ip(host)));
    let output = command.arg("--secret-file").arg(chaos.dir.join(SECRET_FILE)).output()?;
    if output.status.success() { Ok(()) } else { Err(combined_output(&output).into()) }
}

// --- Data that the hive does not serve ---

/// Checks that each of these acknowledged writes, which the hive does not serve, is on a disk that
/// `status` names.
pub fn check_writes_are_kept(chaos: &ChaosRun, mut writes: Vec<(u8, AckedWrite)>) -> StepResult {
    if writes.is_empty() {
        return Ok(());
    }
    let found = search_named_copies(&chaos.hive, |copy| {
        writes = chaos.load.history.missing_among(copy, &writes)?;
        Ok(writes.is_empty())
    });
    Ok(found.map_err(|reason| format!("LOST WRITES: {} are on no disk: {reason}", writes.len()))?)
}

/// Loads each copy that `status` names into a plain server, until `has_found_all` is satisfied.
fn search_named_copies(
    hive: &ChaosHive,
    mut has_found_all: impl FnMut(&mut Connection) -> RedisResult<bool>,
) -> Result<(), String> {
    let mut searched = BTreeSet::new();
    // A node lists its disk only every few seconds.
    wait::try_within("status names a copy with the data", wait::TIMEOUT, || -> StepResult {
        for dir in named_copies(hive) {
            if !searched.contains(&dir) {
                if has_found_all(&mut hive.start_plain_server(Some(&dir))?.connect()?)? {
                    return Ok(());
                }
                searched.insert(dir);
            }
        }
        Err(format!("it names {searched:?}").into())
    })
}

/// The directories of all rescued copies, and the volumes of the members that a conflict names.
fn named_copies(hive: &ChaosHive) -> BTreeSet<PathBuf> {
    let mut dirs = BTreeSet::new();
    for status in hive.hosts().into_iter().filter_map(|host| hive.status(host)) {
        let rescued = status["disk"]["rescued"].as_array().into_iter().flatten();
        dirs.extend(rescued.filter_map(Value::as_str).map(|dir| Path::new(dir).to_owned()));
        let conflict = find_problem(&status, Code::LineageConflict).unwrap_or_default();
        let words: Vec<&str> = conflict.split(|c: char| !c.is_alphanumeric()).collect();
        let named = hive.hosts().into_iter().filter(|host| words.contains(&&*format!("n{host}")));
        dirs.extend(named.map(|host| hive.data_dir(host)));
    }
    dirs
}
