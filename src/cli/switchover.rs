//! `redis-hive switchover`, `pause` and `resume`: sends the request to a node, shows the progress, and prints
//! the result and the next step.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use hive_http::AdminResponseBody;
use hive_secrets::Secrets;
use hive_status::{Reachability, ReportedRole, Status};
use secrecy::{ExposeSecret, SecretString};

use super::args::{AskArgs, ChangeArgs, PauseArgs, ResumeArgs, SwitchoverArgs};
use super::node_api::{CommandError, FetchedResponse};
use super::terminal::{DEFAULT_WIDTH, ProgressReporter, sanitize, wrap};
use super::{EXIT_FAILED, EXIT_USAGE, explain, node_api, print_line};

/// Interval between two status requests while waiting.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Progress is only shown for requests that take longer than this.
const PROGRESS_DELAY: Duration = Duration::from_millis(150);
/// How long the command waits until all copies are in sync.
const REPLICA_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks for a switchover, and waits until all replicas are in sync with the new master.
pub(super) async fn switchover(args: SwitchoverArgs) -> Result<(), CommandError> {
    let SwitchoverArgs { to, change } = args;
    let path = request_path("/switchover", &[("to", to.as_deref())], &change);
    let target = change.hive;
    let before = node_api::fetch_status(&target.http).await;
    let mut progress = ProgressReporter::new();
    let describe_progress =
        |latest: Option<Status>| describe_switchover_phase(before.as_ref(), latest.as_ref());
    let outcome = post_with_progress(&target, &path, &mut progress, describe_progress).await;
    let names = before.as_ref().map(Status::directory).unwrap_or_default();
    print_line(&names.insert_names(&outcome?));
    if let Some(before) = &before {
        wait_for_replicas(&target.http, before, &mut progress).await;
    }
    print_line(
        "next: `redis-hive status` shows the new state, `redis-hive explain` the details of the change",
    );
    Ok(())
}

/// Pauses failovers.
pub(super) async fn pause(args: PauseArgs) -> Result<(), CommandError> {
    let next_step = match args.lasting {
        None => "next: do the work, then run `redis-hive resume`: there is no failover until then",
        Some(_) => "next: do the work. The pause ends by itself, or earlier by `redis-hive resume`",
    };
    let seconds = args.lasting.map(|duration| duration.as_secs().to_string());
    send_pause_request(args.change, "/pause", &[("seconds", seconds.as_deref())], next_step).await
}

/// Allows failovers again.
pub(super) async fn resume(args: ResumeArgs) -> Result<(), CommandError> {
    let next_step = "next: `redis-hive status` shows whether the hive is healthy";
    let params = [("take_back", args.take_back.then_some("1"))];
    send_pause_request(args.change, "/resume", &params, next_step).await
}

/// The path and the query of a request, with these parameters and who sends it.
pub(super) fn request_path(
    path: &str,
    params: &[(&str, Option<&str>)],
    requester: &ChangeArgs,
) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    let requester = [("by", requester.by.as_deref()), ("reason", requester.reason.as_deref())];
    for (key, value) in params.iter().chain(&requester) {
        query.extend_pairs(value.iter().map(|value| (key, value)));
    }
    let query = query.finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Sends a request that only changes the pause, and prints the answer and the next step.
async fn send_pause_request(
    args: ChangeArgs,
    endpoint: &str,
    params: &[(&str, Option<&str>)],
    next_step: &str,
) -> Result<(), CommandError> {
    let path = request_path(endpoint, params, &args);
    let describe_progress = |_| "waiting for an answer".to_owned();
    let outcome =
        post_with_progress(&args.hive, &path, &mut ProgressReporter::new(), describe_progress)
            .await;
    print_line(&outcome?);
    print_line(next_step);
    Ok(())
}

/// Sends a POST request and returns the node's answer. `words` describes what is shown meanwhile, by the status of the node.
async fn post_with_progress(
    args: &AskArgs,
    path: &str,
    progress: &mut ProgressReporter,
    describe_progress: impl Fn(Option<Status>) -> String,
) -> Result<String, CommandError> {
    let secret = load_secret(args)?;
    let addr = args.http.as_str();
    let result = {
        let request = node_api::post(addr, path, secret.as_ref());
        tokio::pin!(request);
        loop {
            tokio::select! {
                result = &mut request => break result,
                status = poll_status(addr) => if progress.elapsed() >= PROGRESS_DELAY {
                    progress.show_step(&describe_progress(status));
                },
            }
        }
    };
    progress.clear();
    parse_admin_response(addr, &result.map_err(node_api::node_unavailable)?)
}

fn parse_admin_response(addr: &str, response: &FetchedResponse) -> Result<String, CommandError> {
    let outcome: AdminResponseBody =
        node_api::parse_json(addr, response).map_err(node_api::node_unavailable)?;
    let text = sanitize(&outcome.text);
    if response.code == 200 && outcome.verdict == "done" {
        return Ok(text);
    }
    let next_step =
        next_step_hint(&outcome.verdict).map(|next_step| format!("\nnext: {next_step}"));
    Err((EXIT_FAILED, text + &next_step.unwrap_or_default()))
}

/// The next step after a refusal or a failure. A request without the right secret gets its advice from the node.
fn next_step_hint(result: &str) -> Option<&'static str> {
    match result {
        "conflict" => Some("nothing was changed; `redis-hive status` shows the state of the hive"),
        "unfit" => Some("nothing was changed; `redis-hive status` shows which copies are in sync"),
        "failed" => Some("look at `redis-hive status`, `redis-hive explain` and the leader's log"),
        _ => None,
    }
}

/// The status of a node after a short wait.
async fn poll_status(addr: &str) -> Option<Status> {
    tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    node_api::fetch_status(addr).await
}

/// The progress of a switchover, from the status of the node that was asked.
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
            return; // This node was the master already.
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

/// The copies of the data.
#[derive(Debug, PartialEq, Eq)]
struct CopyCounts {
    /// The number of copies in sync.
    in_sync: usize,
    /// The number of reachable nodes with a Redis.
    reachable: usize,
    /// The nodes whose copies are missing.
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

    /// Whether no further copy can be expected.
    fn all_reachable_in_sync(&self) -> bool {
        self.in_sync >= self.reachable
    }

    /// The result in words. `after` follows the numbers.
    fn describe(&self, suffix: &str) -> String {
        let (in_sync, total) = (self.in_sync, self.reachable + self.silent.len());
        if in_sync >= total {
            return format!("all {total} copies are in sync");
        }
        let silent = self.silent.iter().map(|ip| format!("; {ip} does not answer"));
        format!("{in_sync} of {total} copies are in sync{suffix}{}", silent.collect::<String>())
    }
}

/// The durations of the switchover after this epoch, if the node knows them.
async fn fetch_switchover_timings(addr: &str, epoch: u64) -> Option<String> {
    let transitions = explain::fetch_journal(addr).await.ok()?;
    let change = transitions.iter().rfind(|it| it.epoch > epoch && it.kind == "switchover")?;
    Some(wrap(&sanitize(&explain::describe_timings(change)), DEFAULT_WIDTH).join("\n"))
}

/// The secret from `--secret-file` or `HIVE_SECRET`, or `None` if neither is set.
pub(super) fn load_secret(args: &AskArgs) -> Result<Option<SecretString>, CommandError> {
    read_secret(args.secret_file.as_deref())
        .map_err(|problem| (EXIT_USAGE, format!("--secret-file: {problem}")))
}

fn read_secret(file: Option<&str>) -> Result<Option<SecretString>, String> {
    let file = file.map(str::trim).filter(|path| !path.is_empty());
    let secrets = match (file, hive_secrets::secret_from_env("HIVE_SECRET")) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err("HIVE_SECRET is set too: give the secret in one place only".to_owned());
        }
        (Some(file), None) => Secrets::read(Path::new(file)),
        (None, Some(text)) => text.and_then(|text| Secrets::parse(text.expose_secret())),
    };
    let secrets = secrets.map_err(|error| error.to_string())?;
    Ok(secrets.first().map(|secret| secret.text().clone()))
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
        assert_eq!(describe(|_| ()), "waiting for the leader, 10.0.0.1");
        let change =
            describe(|latest| latest.change = "the master moves to 10.0.0.3: waiting".to_owned());
        assert_eq!(change, "the master moves to 10.0.0.3: waiting");
        assert_eq!(
            describe(|latest| latest.role = ReportedRole::Candidate),
            "waiting for the new leader"
        );
        let moved = describe(|latest| latest.master = "10.0.0.3:6379".parse().ok());
        assert_eq!(moved, "10.0.0.3:6379 is the master, the replicas connect to it");
        assert_eq!(describe_switchover_phase(Some(&before), None), "the node does not answer");
        assert_eq!(
            describe_switchover_phase(None, Some(&before)),
            "waiting for the leader, 10.0.0.1"
        );
    }

    #[test]
    fn copies_of_witnesses_are_not_waited_for() {
        let mut status = example_status();
        let describe = |status: &Status| {
            let copies = CopyCounts::from_status(status);
            (copies.all_reachable_in_sync(), copies.describe(""))
        };
        assert_eq!(describe(&status), (true, "all 3 copies are in sync".to_owned()));
        status.redis.current = false;
        assert_eq!(describe(&status), (false, "2 of 3 copies are in sync".to_owned()));
        status.role = ReportedRole::Witness;
        assert_eq!(describe(&status), (true, "all 2 copies are in sync".to_owned()));
    }

    #[test]
    fn a_silent_node_has_no_copy_in_sync() {
        let mut status = example_status();
        status.peers[1].reachable = false;
        let copies = CopyCounts::from_status(&status);
        assert!(copies.all_reachable_in_sync(), "it does not wait for a dead machine");
        assert_eq!(copies.describe(""), "2 of 3 copies are in sync; 10.0.0.3 does not answer");
        // It was stopped on purpose before its copy was in sync.
        status.peers[1].role = Some(ReportedRole::Draining);
        assert_eq!(CopyCounts::from_status(&status).describe(""), "all 2 copies are in sync");
    }

    #[test]
    fn every_unsuccessful_result_has_a_next_step() {
        for result in ["conflict", "unfit", "failed"] {
            assert!(next_step_hint(result).is_some_and(|it| it.contains("redis-hive")), "{result}");
        }
    }
}
