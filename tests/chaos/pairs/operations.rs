//! What an operator does, in the documented steps, and what must hold afterwards.

use std::time::Duration;

use hive_local::nodes::{NodePart, PROXY_PORT};
use hive_operations::UNDECIDED;
use hive_test_support::chaos::data_types::{Digest, write_all_types};
use hive_test_support::chaos::history::ClientHistory;
use hive_test_support::chaos::hive::{ChaosHive, PlainServer};
use hive_test_support::chaos::membership::Membership;
use hive_test_support::chaos::monitor::CANARY_KEY;
use hive_test_support::chaos::network::write_addr;
use hive_test_support::chaos::workload::Workload;
use hive_test_support::chaos::{network, now_us};
use hive_test_support::service::Endpoints;
use hive_test_support::wait;
use redis::Connection;
use redis_hive::cli::UNKNOWN_RESULTS;

use super::acts;
use super::scenario::{CommandOutput, Scenario, masters};
use super::table::Operation;
use crate::step::{RECOVERY_TIMEOUT, SLOW_RECOVERY_TIMEOUT, StepResult, start_nodes};
use crate::volumes::{self, Origin};

/// About how long a command and the replacement of a pod take. A fault begins within that time.
const COMMAND_WINDOW: Duration = Duration::from_millis(300);
const POD_WINDOW: Duration = Duration::from_secs(2);

/// New data has this many more keys, and a full sync pauses this long after each. So a fault can
/// come while only one node has the new data, as it does with gigabytes.
const FILLER_KEYS: u32 = 3000;
const KEY_SAVE_DELAY_US: u64 = 200;

/// A backup comes from a replica, which may lack the writes of this time.
const MAX_BACKUP_LAG_US: u64 = 1_000_000;

/// The outer error fails the row. The inner one is the reason that the program gave for a failure,
/// which a fault may cause.
type Attempt = StepResult<Result<(), String>>;

pub fn run(it: &mut Scenario, operation: Operation) -> Attempt {
    match operation {
        Operation::Switchover => switch_over(it),
        Operation::Rollout => roll_out(it, true).map(Ok),
        Operation::Pause => pause(it),
        Operation::Backup => back_up(it),
        Operation::Restore => restore(it),
        Operation::Import => import(it),
        Operation::Promotion => promote_standby_site(it, false),
        Operation::Grow => grow(it).map(Ok),
        Operation::Shrink => shrink(it).map(Ok),
        Operation::ChangeOfK => change_k(it).map(Ok),
        Operation::ForeignVolume => acts::attach_wrong_volume(it, Origin::OtherHive).map(Ok),
        Operation::EarlierVolume => acts::attach_wrong_volume(it, Origin::EarlierLife).map(Ok),
        Operation::Snapshot => acts::restore_snapshot(it).map(Ok),
        Operation::SwappedVolumes => acts::swap_volumes(it).map(Ok),
        Operation::StartWithout => acts::start_without_twice(it).map(Ok),
        Operation::StandbyOutage => promote_standby_site(it, true),
    }
}

fn switch_over(it: &mut Scenario) -> Attempt {
    let before = it.chaos.wait_until_ready()?;
    it.arm(COMMAND_WINDOW);
    let result = it.command(&["switchover"])?.result();
    if result.is_ok() && it.victim.is_none() && masters(&it.statuses()) == [before.master] {
        return Err("the switchover was reported as done, and the master did not move".into());
    }
    Ok(result)
}

/// No other Redis may become a master during the pause, whatever happens to the master.
fn pause(it: &mut Scenario) -> Attempt {
    const PAUSE_US: u64 = 2_000_000;
    let before = it.chaos.wait_until_ready()?;
    let all_report = |it: &mut Scenario, paused: bool| {
        let description = format!("all nodes report paused: {paused}");
        it.wait(&description, |it| it.statuses().iter().all(|(_, s)| s["paused"] == paused))
    };
    it.command(&["pause"])?.result()?;
    all_report(it, true)?;
    it.arm(Duration::ZERO);
    let end = now_us() + PAUSE_US;
    let promoted = it.wait("the pause has lasted", |it| {
        let promoted = masters(&it.statuses()).into_iter().find(|host| *host != before.master);
        (promoted.is_some() || now_us() > end).then_some(promoted)
    })?;
    let mut resumed = it.command(&["resume"])?.result();
    if let (Err(reason), Some(_)) = (&resumed, it.victim) {
        it.chaos.notes.push(format!("resume is repeated after: {reason}"));
        it.finish_fault()?;
        resumed = it.command(&["resume"])?.result();
    }
    resumed?;
    it.finish_fault()?;
    all_report(it, false)?;
    match promoted {
        Some(host) => Err(format!("{host} became a master during the pause").into()),
        None => Ok(Ok(())),
    }
}

/// The file must hold all data types and the earlier writes. A failure must leave no file.
fn back_up(it: &mut Scenario) -> Attempt {
    let file = it.chaos.dir.join(format!("backup-{}.rdb", now_us()));
    let history = std::sync::Arc::clone(&it.chaos.load.history);
    let until = it.wait("the clients have written for a while", |_| {
        let until = now_us().saturating_sub(MAX_BACKUP_LAG_US);
        history.first_ack().is_some_and(|first| first < until).then_some(until)
    })?;
    slow_down_full_syncs(&it.chaos.hive, KEY_SAVE_DELAY_US);
    it.arm(COMMAND_WINDOW);
    let result = it.command(&["backup", &file.to_string_lossy()])?.result();
    it.finish_fault()?;
    slow_down_full_syncs(&it.chaos.hive, 0);
    if result.is_ok() {
        let server = it.chaos.hive.start_plain_server(Some(&file))?;
        expect_writes(it, "the backup", &history, &mut server.connect()?, until)?;
        let compared = Digest::read(&mut server.connect()?)?.compare(&it.chaos.digest);
        it.chaos.broken.extend(compared.err().map(|reason| format!("the backup: {reason}")));
    } else if file.exists() {
        it.chaos.broken.push("a backup that failed has left a file".to_owned());
    }
    Ok(result)
}

fn restore(it: &mut Scenario) -> Attempt {
    let (server, digest) = start_server_with_new_data(it)?;
    redis::cmd("SAVE").exec(&mut server.connect()?)?;
    let name = it.statuses().first().and_then(|(_, it)| it["name"].as_str().map(str::to_owned));
    let name = name.ok_or("no node answers")?;
    it.arm(3 * COMMAND_WINDOW);
    let output = it.command(&["restore", &server.rdb_file.to_string_lossy(), "--hive", &name])?;
    start_next_load(it);
    check_replacement(it, &output, digest)
}

/// Clients write to the old server and to the hive throughout.
fn import(it: &mut Scenario) -> Attempt {
    let (old, digest) = start_server_with_new_data(it)?;
    let (client, load_config) = (&it.chaos.hive.client, it.chaos.load_config);
    let mut old_load =
        Workload::start(&Endpoints::new(&[write_addr(old.host)]), client, load_config);
    let (address, ca_flag) = source_address(&it.chaos.hive, old.host, "--ca-file");
    let mut start = vec!["import", "start", &address, "--replace"];
    start.extend(ca_flag.as_deref());
    if it.chaos.rng.chance(1, 4) {
        it.arm(3 * COMMAND_WINDOW);
    }
    let mut output = it.command(&start)?;
    if output.result().is_ok() {
        it.arm(COMMAND_WINDOW);
        output = it.command(&["import", "cutover"])?;
    }
    start_next_load(it);
    if output.result().is_err() {
        it.finish_fault()?;
        // This is refused if the import has ended already, and by a node that does not hear the
        // importing one yet.
        for host in it.chaos.hive.hosts() {
            it.command_on(host, &["import", "abort"])?;
        }
    }
    let result = check_replacement(it, &output, digest)?;
    let accepts_writes = || redis::cmd("SET").arg("probe").arg(1).exec(&mut old.connect()?);
    if result.is_ok() && accepts_writes().is_ok() {
        it.chaos.broken.push("TWO SITES: the old server accepts writes after the cutover".into());
    } else if result.is_err() {
        it.wait("the old server accepts writes again, or the operator is told", |it| {
            let is_reported = |(_, status): &(u8, serde_json::Value)| {
                status["diagnosis"].to_string().contains("old-server-closed")
            };
            accepts_writes().is_ok()
                || output.text.contains("REPLICAOF NO ONE")
                || it.statuses().iter().any(is_reported)
        })?;
    }
    old_load.finish();
    if result.is_ok() {
        let mut master = it.recover()?;
        expect_writes(it, "the hive", &old_load.history, &mut master, u64::MAX)?;
        it.chaos.earlier_loads.push(old_load);
    } else {
        expect_writes(it, "the old server", &old_load.history, &mut old.connect()?, u64::MAX)?;
    }
    Ok(result)
}

/// Starts a plain server with other data than the hive has, and prepares the hive for them.
fn start_server_with_new_data(it: &mut Scenario) -> StepResult<(PlainServer, Digest)> {
    let server = it.chaos.hive.start_plain_server(None)?;
    let mut connection = server.connect()?;
    add_filler_keys(&mut connection)?;
    redis::cmd("SET").arg(CANARY_KEY).arg(1).exec(&mut connection)?;
    let digest = write_all_types(&mut connection, &format!("server{}", server.host))?;
    // A replica whose load breaks off is empty for a while.
    it.chaos.hive.monitor.require_canary(false);
    slow_down_full_syncs(&it.chaos.hive, KEY_SAVE_DELAY_US);
    Ok((server, digest))
}

fn add_filler_keys(server: &mut Connection) -> redis::RedisResult<()> {
    redis::cmd("DEBUG").arg(("POPULATE", FILLER_KEYS, "filler")).exec(server)
}

/// A replaced master stays a master until it has saved its data, which must not take as long as a
/// split brain. So its pauses add up to a second at most. Dead servers start again without the
/// setting.
fn slow_down_full_syncs(hive: &ChaosHive, delay_us: u64) {
    for host in hive.data_hosts() {
        let Ok(mut server) = hive.redis(host) else { continue };
        let delay_us = match volumes::is_master(hive, host) {
            true => delay_us.min(1_000_000 / volumes::count_keys(&mut server).unwrap_or(0).max(1)),
            false => delay_us,
        };
        let _ = redis::cmd("CONFIG").arg(("SET", "rdb-key-save-delay", delay_us)).exec(&mut server);
    }
}

/// The URL of a server or a write endpoint, and with TLS the flag that names its CA.
fn source_address(hive: &ChaosHive, host: u8, ca_flag: &str) -> (String, Option<String>) {
    let ca_flag = hive.certificates.as_ref().map(|tls| format!("{ca_flag}={}", tls.ca.display()));
    let scheme = if ca_flag.is_some() { "rediss" } else { "redis" };
    (format!("{scheme}://{}:{PROXY_PORT}", network::node_ip(host)), ca_flag)
}

/// Once a command has ended, no later write may be replaced. New clients with their own keys make
/// these writes.
fn start_next_load(it: &mut Scenario) {
    it.chaos.load.stop();
    let next = it.chaos.hive.start_load(it.chaos.load_config);
    it.chaos.follow_load_with(next);
}

/// Compares what a restore or a cutover has reported with the data that the hive has after the
/// fault. Succeeds if these are the new data.
fn check_replacement(it: &mut Scenario, output: &CommandOutput, new_digest: Digest) -> Attempt {
    it.end_operation()?;
    slow_down_full_syncs(&it.chaos.hive, 0);
    let is_replaced = Digest::read(&mut it.recover()?)? == new_digest;
    let mut master = it.recover()?;
    if let Some(load) = it.chaos.earlier_loads.last_mut() {
        load.finish();
    }
    if is_replaced {
        it.chaos.digest = new_digest;
        it.chaos.earlier_loads.iter().try_for_each(|it| it.history.forget_replaced(&mut master))?;
    }
    it.chaos.hive.monitor.require_canary(true);
    Ok(check_report(it, output, is_replaced))
}

/// Records a wrong report of a command. Succeeds if the command took effect.
fn check_report(
    it: &mut Scenario,
    output: &CommandOutput,
    took_effect: bool,
) -> Result<(), String> {
    // Without `--sync-replicas`, the new data is lost with the only node that has it.
    let may_be_lost = it.hit_successor && !it.chaos.mode.is_durable();
    it.chaos.broken.extend(find_wrong_report(output, took_effect, may_be_lost));
    if took_effect { Ok(()) } else { Err(format!("no effect: {}", output.text)) }
}

/// A command that reports success must have taken effect, and one that reports a failure must not,
/// unless it says that it does not know.
fn find_wrong_report(
    output: &CommandOutput,
    took_effect: bool,
    may_be_lost: bool,
) -> Option<String> {
    let mut phrases = UNKNOWN_RESULTS.iter().chain(&[UNDECIDED]);
    let is_unknown = output.code == Some(69) || phrases.any(|it| output.text.contains(it));
    match (output.result(), took_effect) {
        (Ok(()), false) if !may_be_lost => {
            Some(format!("THE NEW DATA IS LOST after a success: {}", output.text))
        }
        (Err(text), true) if !is_unknown => {
            Some(format!("THE DATA WAS REPLACED after a failure: {text}"))
        }
        _ => None,
    }
}

/// Tests that an unknown result and a loss that the mode allows each excuse only their own case.
pub fn self_check_reports() -> Result<(), String> {
    // The exit code and the text, whether the command took effect, whether its data may be lost,
    // and whether the report is wrong.
    for case @ (code, text, took_effect, may_be_lost, is_wrong) in [
        (0, "done", false, false, true),
        (0, UNDECIDED, false, false, true),
        (0, "done", false, true, false),
        (1, "refused", true, true, true),
        (1, UNDECIDED, true, false, false),
    ] {
        let output = CommandOutput { code: Some(code), text: text.to_owned() };
        if find_wrong_report(&output, took_effect, may_be_lost).is_some() != is_wrong {
            return Err(format!("{case:?} is misjudged"));
        }
    }
    Ok(())
}

fn expect_writes(
    it: &mut Scenario,
    place: &str,
    history: &ClientHistory,
    server: &mut Connection,
    until: u64,
) -> StepResult {
    let missing = history.missing_writes(server, until, true)?.len();
    if missing > 0 {
        it.chaos.broken.push(format!("LOST WRITES: {place} lacks {missing} acknowledged writes"));
    }
    Ok(())
}

/// Starts a second site in the same mode, and promotes it. Clients try both sites throughout, and
/// the fault may hit either. If the promotion succeeds, later steps use the second site.
fn promote_standby_site(it: &mut Scenario, after_outage: bool) -> Attempt {
    let first_hosts = it.chaos.hive.hosts();
    add_filler_keys(&mut it.recover()?)?;
    let mut site = start_standby_site(it)?;
    if after_outage {
        acts::restart_standby_site(it, &mut site)?;
    }
    slow_down_full_syncs(&site, KEY_SAVE_DELAY_US);
    let second_hosts = site.hosts();
    let second_load = site.start_load(it.chaos.load_config);
    let (first_history, second_history) =
        (it.chaos.load.history.clone(), second_load.history.clone());
    let mut second_load = Some(second_load);
    it.other_site = Some(site);
    let mut move_to_second_site = |it: &mut Scenario| {
        if let (Some(load), Some(site)) = (second_load.take(), it.other_site.as_mut()) {
            std::mem::swap(&mut it.chaos.hive, site);
            it.chaos.follow_load_with(load);
        }
    };
    it.arm(COMMAND_WINDOW);
    let output = it.command_at(&second_hosts, &["import", "cutover"])?;
    if output.result().is_ok() {
        move_to_second_site(it);
    }
    it.end_operation()?;
    it.other_site.iter().chain([&it.chaos.hive]).for_each(|site| slow_down_full_syncs(site, 0));
    let writable = wait::try_within("a site accepts writes", SLOW_RECOVERY_TIMEOUT, || {
        let accepts_writes =
            |hosts: &&Vec<u8>| hosts.iter().all(|h| it.chaos.hive.check_write(*h).is_ok());
        [&second_hosts, &first_hosts].into_iter().find(accepts_writes)
    });
    let is_promoted = writable == Ok(&second_hosts);
    let result = check_report(it, &output, is_promoted);
    if is_promoted {
        move_to_second_site(it);
        let mut master = it.recover()?;
        let had_fault = it.victim.is_some_and(|host| first_hosts.contains(&host));
        check_first_site_is_closed(it, &first_hosts, had_fault, &first_history, &second_history)?;
        it.chaos.earlier_loads.iter_mut().for_each(Workload::finish);
        if !had_fault {
            expect_writes(it, "the promoted site", &first_history, &mut master, u64::MAX)?;
        }
        it.chaos.hive.monitor.require_canary(true);
        return Ok(result);
    }
    if let (None, Some(site)) = (&second_load, it.other_site.as_mut()) {
        std::mem::swap(&mut it.chaos.hive, site);
        it.chaos.load = it.chaos.earlier_loads.pop().ok_or("no clients at the first site")?;
    }
    if second_history.first_ack().is_some() && (it.chaos.mode.is_durable() || !it.hit_successor) {
        it.chaos.broken.push("LOST WRITES: the standby site served, and is not promoted".into());
    }
    if writable.is_err() {
        // The first site cannot know what became of the second, so it must ask a person.
        let refusal = it.command(&["resume"])?;
        if it.victim.is_none() || !refusal.text.contains("--take-back") {
            return Err(format!("no site accepts writes after {output:?} and {refusal:?}").into());
        }
        it.other_site = None;
        it.command(&["resume", "--take-back"])?.result()?;
        it.chaos.notes.push("the first site needed `resume --take-back`".to_owned());
    }
    Ok(result)
}

/// Starts a hive like the first one, and waits until it follows the first one's writes.
fn start_standby_site(it: &mut Scenario) -> StepResult<ChaosHive> {
    let first = &it.chaos.hive;
    let source = it.chaos.rng.pick(&first.data_hosts());
    let (address, ca_flag) = source_address(first, source, "--standby-ca-file");
    let mut site = first.second_site()?;
    site.settings
        .sidecar_args
        .extend(ca_flag.into_iter().chain([format!("--standby-of={address}")]));
    start_nodes(&mut site, it.chaos.mode, first.data_hosts().len(), it.chaos.way_in)?;
    // Later pods start without the setting, as the manual advises.
    site.settings = first.settings.clone();
    it.wait("the standby site follows", |_| is_following(&site, &site.hosts()))?;
    Ok(site)
}

/// Whether these nodes of a standby site answer, and one of them receives the first site's writes.
pub fn is_following(site: &ChaosHive, hosts: &[u8]) -> bool {
    let statuses: Option<Vec<_>> = hosts.iter().map(|host| site.status(*host)).collect();
    statuses.is_some_and(|all| all.iter().any(|it| it["standby"]["lag_bytes"].is_number()))
}

/// The first site must have acknowledged no write since the second one began to. Without a quorum,
/// a node that was cut off cannot know of the promotion until it is back.
fn check_first_site_is_closed(
    it: &mut Scenario,
    hosts: &[u8],
    had_fault: bool,
    first: &ClientHistory,
    second: &ClientHistory,
) -> StepResult {
    let mut closed_at =
        it.wait("the promoted site acknowledges a write", |_| second.first_ack())?;
    let open_node = || hosts.iter().find(|host| it.chaos.hive.check_write(**host).is_ok());
    if had_fault && !it.chaos.has_quorum {
        let _ =
            wait::try_within("the first site closes", RECOVERY_TIMEOUT, || open_node().is_none());
        closed_at = now_us();
    }
    // A node that returns may open the site again.
    let watch = Duration::from_secs(if had_fault { 3 } else { 0 });
    if wait::try_within("the first site opens", watch, open_node).is_ok()
        || first.has_write_sent_after(closed_at)
    {
        it.chaos.broken.push("TWO SITES: the first site accepts writes after the promotion".into());
    }
    Ok(())
}

/// Replaces all pods, the last one first. With members they return at their addresses, as in a
/// StatefulSet. Otherwise each new pod is ready before an old one stops, as in a Deployment.
pub fn roll_out(it: &mut Scenario, with_fault: bool) -> StepResult {
    replace_pods(it, &it.chaos.hive.hosts(), with_fault)
}

/// Rolls `--wait-for-all-volumes` out, or its removal.
pub fn wait_for_all_volumes(it: &mut Scenario, is_set: bool) -> StepResult {
    const FLAG: &str = "--wait-for-all-volumes";
    let args = &mut it.chaos.hive.settings.sidecar_args;
    args.retain(|arg| arg != FLAG);
    args.extend(is_set.then(|| FLAG.to_owned()));
    roll_out(it, false)
}

pub fn replace_pods(it: &mut Scenario, hosts: &[u8], with_fault: bool) -> StepResult {
    let faulty_turn = it.chaos.rng.pick(hosts);
    for &host in hosts.iter().rev() {
        let has_members = it.chaos.hive.membership.has_list();
        if !has_members {
            add_pod(it, false)?;
        }
        if with_fault && host == faulty_turn {
            it.arm(POD_WINDOW);
        }
        stop_pod(it, host)?;
        if has_members {
            it.chaos.hive.recreate(host)?
        } else {
            it.chaos.hive.remove(host)?
        }
        wait_for_all_pods(it)?;
    }
    Ok(())
}

pub fn add_pod(it: &mut Scenario, with_fault: bool) -> StepResult {
    it.replaced_pods = vec![it.chaos.hive.add()?];
    if with_fault {
        it.arm(COMMAND_WINDOW);
    }
    wait_for_all_pods(it)
}

/// Stops a pod as Kubernetes does: it leaves the Service and its sidecar gets SIGTERM. Redis gets
/// the signal after the sidecar has exited.
fn stop_pod(it: &mut Scenario, host: u8) -> StepResult {
    it.replaced_pods = vec![host];
    it.chaos.hive.service.remove(write_addr(host));
    for part in [NodePart::Sidecar, NodePart::Redis] {
        it.chaos.hive.terminate(host, part)?;
        let description = format!("{part:?} of {host} stops");
        it.wait(&description, |it| it.chaos.hive.has_exited(host, part).unwrap_or(false))?;
    }
    Ok(())
}

/// A rollout continues when all pods are ready.
fn wait_for_all_pods(it: &mut Scenario) -> StepResult {
    let all_ready = |it: &mut Scenario| {
        let unready = it.chaos.hive.hosts().into_iter().find(|host| !it.chaos.hive.is_ready(*host));
        unready.map_or(Ok(()), |host| Err(format!("{host} is not")))
    };
    it.finish_fault()?;
    it.wait("all pods are ready", all_ready)?;
    it.replaced_pods.clear();
    Ok(())
}

/// Changes the settings for all pods that start from now on.
pub fn change_membership(it: &mut Scenario, change: impl FnOnce(&mut Membership)) {
    it.old_membership = Some(it.chaos.hive.membership.clone());
    change(&mut it.chaos.hive.membership);
}

fn grow(it: &mut Scenario) -> StepResult {
    let (old_hosts, new_host) = (it.chaos.hive.hosts(), it.chaos.hive.network.next_host());
    it.chaos.pods += 1;
    if !it.chaos.hive.membership.has_list() {
        return add_pod(it, true);
    }
    change_membership(it, |membership| membership.data.push(new_host));
    let with_fault = it.chaos.rng.chance(1, 4);
    add_pod(it, with_fault)?;
    replace_pods(it, &old_hosts, true)
}

/// All pods first get the shorter list and its quorum. Then the last pod is removed.
fn shrink(it: &mut Scenario) -> StepResult {
    let last = it.chaos.hive.data_hosts().pop().ok_or("no node")?;
    it.chaos.pods -= 1;
    if it.chaos.hive.membership.has_list() {
        change_membership(it, |membership| membership.data.retain(|host| *host != last));
        let with_fault = it.chaos.rng.chance(3, 4);
        roll_out(it, with_fault)?;
        it.old_membership = None;
    }
    it.arm(POD_WINDOW);
    stop_pod(it, last)?;
    Ok(it.chaos.hive.remove(last)?)
}

fn change_k(it: &mut Scenario) -> StepResult {
    let k = it.chaos.hive.membership.sync_replicas;
    let faulty_rollout = it.chaos.rng.pick(&[k + 1, k]);
    for next in [k + 1, k] {
        change_membership(it, |membership| membership.sync_replicas = next);
        roll_out(it, next == faulty_rollout)?;
        it.wait(&format!("all nodes wait for {next} copies"), |it| {
            let needed =
                |status: &serde_json::Value| status["sync"]["needed"].as_u64().unwrap_or(0);
            let needed: Vec<u64> = it.statuses().iter().map(|(_, status)| needed(status)).collect();
            if needed.iter().all(|k| *k == next as u64) {
                Ok(())
            } else {
                Err(format!("{needed:?}"))
            }
        })?;
    }
    Ok(())
}

/// A sidecar with `--sync-replicas` and the other settings of this hive must not start.
pub fn expect_refused_k(it: &mut Scenario, reason: &str) -> StepResult {
    let peer = format!("--peer={}", network::node_ip(it.chaos.hive.hosts()[0]));
    let output = it.run_program(&["run", &peer, "--sync-replicas=1"])?;
    if output.code != Some(64) || !output.text.contains(reason) {
        return Err(format!("no refusal with {reason:?}: {output:?}").into());
    }
    Ok(())
}
