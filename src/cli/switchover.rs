//! `redis-hive switchover`: sends the request to a node, shows the progress, and reports when the
//! replicas are in sync with the new master.

use std::net::IpAddr;
use std::time::Duration;

use hive_cluster::status::ClusterStatus;
use hive_status::TransitionKind;
use hive_status::problem::Code;
use hive_status::{Reachability, ReportedRedisRole, ReportedRole, Status};

use super::args::SwitchoverArgs;
use super::error::{CommandError, EXIT_USAGE};
use super::explain;
use super::node_api::{
    self, PROGRESS_DELAY, STATUS_POLL_INTERVAL, post_with_progress, request_path,
};
use super::terminal::{
    DEFAULT_WIDTH, ProgressReporter, print_line, sanitize, wrap, wrap_with_label,
};

/// How long the command waits for the replicas after the switchover. Then it reports how many are
/// in sync, and still succeeds.
const REPLICA_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(args: SwitchoverArgs) -> Result<(), CommandError> {
    let SwitchoverArgs { to, shard, change } = args;
    let (addr, shard) = (&change.hive.http, shard.map(|shard| shard.to_string()));
    let params = [("to", to.as_deref()), ("shard", shard.as_deref())];
    let status = node_api::get(addr, "/status", None).await;
    if status.as_ref().is_ok_and(|it| node_api::parse_json::<ClusterStatus>(addr, it).is_ok()) {
        let next_step = "next: `redis-hive status` shows the new state";
        return node_api::request_change(change, "/switchover", &params, next_step).await;
    } else if shard.is_some() {
        // A hive would ignore the shard, and move its master.
        status.map_err(node_api::node_unavailable)?;
        return Err((EXIT_USAGE, format!("--shard: {addr} is no node of a Redis Cluster")));
    }
    let before: Option<Status> = status.ok().and_then(|it| node_api::parse_json(addr, &it).ok());
    let path = request_path("/switchover", &params, &change);
    let target = change.hive;
    let mut progress = ProgressReporter::new();
    let describe_progress =
        |latest: Option<Status>| describe_switchover_phase(before.as_ref(), latest.as_ref());
    let outcome = post_with_progress(&target, &path, &mut progress, describe_progress).await;
    let names = before.as_ref().map(Status::directory).unwrap_or_default();
    print_line(&names.insert_names(&outcome?));
    if let Some(before) = &before {
        wait_for_replicas(&target.http, before, &mut progress).await;
        warn_of_differences(&target.http, before).await;
    }
    print_line(
        "next: `redis-hive status` shows the new state, `redis-hive explain` the details of the change",
    );
    Ok(())
}

/// Describes the progress of a switchover by comparing the node's latest status with its status
/// before the request.
fn describe_switchover_phase(before: Option<&Status>, latest: Option<&Status>) -> String {
    let Some(latest) = latest else { return "the node does not answer".to_owned() };
    let master = before.and_then(|before| before.master);
    if let Some(new_master) =
        latest.master.filter(|new_master| Some(*new_master) != master && master.is_some())
    {
        return format!("{new_master} is the master, the replicas connect to it");
    }
    match (&latest.change, latest.leader) {
        (change, _) if !change.is_empty() => change.clone(),
        _ if matches!(latest.role, ReportedRole::Candidate | ReportedRole::Starting) => {
            "waiting for the new leader".to_owned()
        }
        (_, Some(leader)) if leader != latest.node => format!("waiting for the leader, {leader}"),
        _ => "waiting for the leader".to_owned(),
    }
}

/// Waits until the replicas are in sync, and prints the duration of each step.
async fn wait_for_replicas(addr: &str, before: &Status, progress: &mut ProgressReporter) {
    let timer = ProgressReporter::new();
    let mut counts = None;
    while timer.elapsed() < REPLICA_SYNC_TIMEOUT {
        let latest = node_api::fetch_status(addr).await;
        if latest.as_ref().is_some_and(|latest| latest.epoch <= before.epoch) {
            return; // No new epoch: the chosen node was the master already.
        }
        counts = latest.as_ref().map(CopyCounts::from_status);
        match &counts {
            Some(copies) if copies.all_reachable_in_sync() => break,
            Some(copies) if timer.elapsed() >= PROGRESS_DELAY => {
                progress.show_step(&copies.describe(""))
            }
            _ => {}
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    }
    progress.clear();
    if let Some(timings) = fetch_switchover_timings(addr, before.epoch).await {
        print_line(&timings);
    }
    let seconds = REPLICA_SYNC_TIMEOUT.as_secs();
    let summary = match counts {
        Some(copies) if copies.all_reachable_in_sync() => copies.describe(""),
        Some(copies) => copies.describe(&format!(" after {seconds} s")),
        None => format!("{addr} has not answered for {seconds} s"),
    };
    print_line(&before.directory().insert_names(&summary));
}

/// Prints the users and settings that the old master had and its successor lacks. Only the node of
/// the old master knows them.
async fn warn_of_differences(addr: &str, before: &Status) {
    let Some(old_master) = before.master.map(|master| master.ip()) else { return };
    let latest = node_api::fetch_status(addr).await;
    if latest.is_none_or(|latest| latest.master == before.master) {
        return;
    }
    let peer = node_api::peer_http_addrs(addr, before).into_iter().find(|it| it.ip() == old_master);
    let addr = peer.map_or(addr.to_owned(), |peer| peer.to_string());
    let timer = ProgressReporter::new();
    while let Some(status) = node_api::fetch_status(&addr).await {
        // An older status may be from before the node compared the servers.
        let is_outdated =
            status.node == old_master && status.redis.role == Some(ReportedRedisRole::Master);
        if is_outdated && timer.elapsed() < REPLICA_SYNC_TIMEOUT {
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
            continue;
        }
        let codes = [Code::UsersDiffer, Code::SettingsStay].map(|code| code.entry().id);
        for it in status.diagnosis.iter().filter(|it| codes.contains(&it.code.as_str())) {
            let text = format!("the old master reports: {}. {}", it.text, it.advice);
            print_line(
                &wrap_with_label("warning: ", 9, &sanitize(&text), DEFAULT_WIDTH).join("\n"),
            );
        }
        return;
    }
}

/// The durations of the phases of the last switchover after `epoch`, if the node's journal has
/// them.
async fn fetch_switchover_timings(addr: &str, epoch: u64) -> Option<String> {
    let transitions = explain::fetch_journal(addr).await.ok()?;
    let change =
        transitions.iter().rfind(|it| it.epoch > epoch && it.kind == TransitionKind::Switchover)?;
    Some(wrap(&sanitize(&explain::describe_timings(change)), DEFAULT_WIDTH).join("\n"))
}

/// How many copies of the data are in sync.
#[derive(Debug, PartialEq, Eq)]
struct CopyCounts {
    in_sync: usize,
    /// The number of reachable nodes with a Redis.
    reachable: usize,
    /// The nodes with a Redis that do not answer.
    silent: Vec<IpAddr>,
}

impl CopyCounts {
    fn from_status(status: &Status) -> CopyCounts {
        let servers = status.reachable_servers();
        let silent = status.peers.iter().filter(|peer| peer.reachability() == Reachability::Silent);
        let silent = silent.filter(|peer| peer.role != Some(ReportedRole::Witness));
        CopyCounts {
            in_sync: servers.filter(|(_, redis)| redis.up && redis.current).count(),
            reachable: status.reachable_servers().count(),
            silent: silent.map(|peer| peer.addr.ip()).collect(),
        }
    }

    /// Whether the wait is over. Silent nodes are not waited for, because they may never return.
    fn all_reachable_in_sync(&self) -> bool {
        self.in_sync >= self.reachable
    }

    /// Describes the counts. If copies are missing, `suffix` follows the numbers.
    fn describe(&self, suffix: &str) -> String {
        let (in_sync, total) = (self.in_sync, self.reachable + self.silent.len());
        if in_sync >= total {
            return format!("all {total} copies are in sync");
        }
        let silent = self.silent.iter().map(|ip| format!("; {ip} does not answer"));
        format!("{in_sync} of {total} copies are in sync{suffix}{}", silent.collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example_status() -> Status {
        let json = include_str!("../../tests/support/status.json");
        serde_json::from_str(json).expect("the example is a status")
    }

    #[test]
    fn every_phase_of_a_switchover_has_a_description() {
        let before = example_status();
        let describe = |modify: fn(&mut Status)| {
            let mut latest = before.clone();
            modify(&mut latest);
            describe_switchover_phase(Some(&before), Some(&latest))
        };
        let texts = [
            describe(|_| ()),
            describe(|it| it.change = "the master moves to 10.0.0.3: waiting".to_owned()),
            describe(|it| it.role = ReportedRole::Candidate),
            describe(|it| it.master = "10.0.0.3:6379".parse().ok()),
            describe_switchover_phase(Some(&before), None),
            describe_switchover_phase(None, Some(&before)),
        ];
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn copies_of_witnesses_and_silent_nodes_are_not_waited_for() {
        let describe = |is_done, change: fn(&mut Status)| {
            let mut status = example_status();
            change(&mut status);
            let copies = CopyCounts::from_status(&status);
            assert_eq!(copies.all_reachable_in_sync(), is_done, "{}", copies.describe(""));
            copies.describe("")
        };
        let texts = [
            describe(true, |_| ()),
            describe(false, |it| it.redis.current = false),
            describe(true, |it| (it.redis.current, it.role) = (false, ReportedRole::Witness)),
            describe(true, |it| it.peers[1].reachable = false),
            // A node that was shut down on purpose does not count as a missing copy.
            describe(true, |it| {
                (it.peers[1].reachable, it.peers[1].role) = (false, Some(ReportedRole::Draining))
            }),
        ];
        insta::assert_snapshot!(texts.join("\n"));
    }
}
