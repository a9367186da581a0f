//! `redis-hive switchover`, `pause` and `resume`: sends the request to a node, shows the progress, and prints
//! the result and the next step.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use hive_http::Outcome;
use hive_secrets::Secrets;
use hive_status::{Reach, Role, Status};
use secrecy::{ExposeSecret, SecretString};

use super::args::{AskArgs, ChangeArgs, PauseArgs, ResumeArgs, SwitchoverArgs};
use super::fetch::{Failure, Fetched};
use super::progress::Progress;
use super::text::{WIDTH, clean, wrap};
use super::{EXIT_FAILED, EXIT_USAGE, explain, fetch, say};

/// Interval between two status requests while waiting.
const POLL: Duration = Duration::from_millis(50);
/// Progress is only shown for requests that take longer than this.
const QUICK: Duration = Duration::from_millis(150);
/// How long the command waits until all copies are in sync.
const FOLLOWED: Duration = Duration::from_secs(10);

/// Asks for a switchover, and waits until all replicas are in sync with the new master.
pub(super) async fn switchover(args: SwitchoverArgs) -> Result<(), Failure> {
    let SwitchoverArgs { to, change } = args;
    let path = path("/switchover", &[("to", to.as_deref())], &change);
    let hive = change.hive;
    let before = fetch::status(&hive.http).await;
    let mut progress = Progress::new();
    let words = |now: Option<Status>| phase(before.as_ref(), now.as_ref());
    let outcome = ask(&hive, &path, &mut progress, words).await;
    let names = before.as_ref().map(Status::directory).unwrap_or_default();
    say(&names.told(&outcome?));
    if let Some(before) = &before {
        moved(&hive.http, before, &mut progress).await;
    }
    say(
        "next: `redis-hive status` shows the new state, `redis-hive explain` the details of the change",
    );
    Ok(())
}

/// Pauses failovers.
pub(super) async fn pause(args: PauseArgs) -> Result<(), Failure> {
    let next = match args.lasting {
        None => "next: do the work, then run `redis-hive resume`: there is no failover until then",
        Some(_) => "next: do the work. The pause ends by itself, or earlier by `redis-hive resume`",
    };
    let seconds = args.lasting.map(|lasting| lasting.as_secs().to_string());
    simple(args.change, "/pause", &[("seconds", seconds.as_deref())], next).await
}

/// Allows failovers again.
pub(super) async fn resume(args: ResumeArgs) -> Result<(), Failure> {
    let next = "next: `redis-hive status` shows whether the hive is healthy";
    let given = [("take_back", args.take_back.then_some("1"))];
    simple(args.change, "/resume", &given, next).await
}

/// The path and the query of a request, with these parameters and who sends it.
pub(super) fn path(path: &str, given: &[(&str, Option<&str>)], who: &ChangeArgs) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    let who = [("by", who.by.as_deref()), ("reason", who.reason.as_deref())];
    for (key, value) in given.iter().chain(&who) {
        query.extend_pairs(value.iter().map(|value| (key, value)));
    }
    let query = query.finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Sends a request that only changes the pause, and prints the answer and the next step.
async fn simple(
    args: ChangeArgs,
    to: &str,
    given: &[(&str, Option<&str>)],
    next: &str,
) -> Result<(), Failure> {
    let path = path(to, given, &args);
    let words = |_| "waiting for an answer".to_owned();
    let outcome = ask(&args.hive, &path, &mut Progress::new(), words).await;
    say(&outcome?);
    say(next);
    Ok(())
}

/// Sends a POST request and returns the node's answer. `words` describes what is shown meanwhile, by the status of the node.
async fn ask(
    args: &AskArgs,
    path: &str,
    progress: &mut Progress,
    words: impl Fn(Option<Status>) -> String,
) -> Result<String, Failure> {
    let secret = secret(args)?;
    let addr = args.http.as_str();
    let answer = {
        let posted = fetch::post(addr, path, secret.as_ref());
        tokio::pin!(posted);
        loop {
            tokio::select! {
                answer = &mut posted => break answer,
                status = later(addr) => if progress.elapsed() >= QUICK {
                    progress.step(&words(status));
                },
            }
        }
    };
    progress.clear();
    judge(addr, &answer.map_err(fetch::no_node)?)
}

fn judge(addr: &str, fetched: &Fetched) -> Result<String, Failure> {
    let outcome: Outcome = fetch::read(addr, fetched).map_err(fetch::no_node)?;
    let text = clean(&outcome.text);
    if fetched.code == 200 && outcome.verdict == "done" {
        return Ok(text);
    }
    let next = next(&outcome.verdict).map(|next| format!("\nnext: {next}"));
    Err((EXIT_FAILED, text + &next.unwrap_or_default()))
}

/// The next step after a refusal or a failure. A request without the right secret gets its advice from the node.
fn next(verdict: &str) -> Option<&'static str> {
    match verdict {
        "conflict" => Some("nothing was changed; `redis-hive status` shows the state of the hive"),
        "unfit" => Some("nothing was changed; `redis-hive status` shows which copies are in sync"),
        "failed" => Some("look at `redis-hive status`, `redis-hive explain` and the leader's log"),
        _ => None,
    }
}

/// The status of a node after a short wait.
async fn later(addr: &str) -> Option<Status> {
    tokio::time::sleep(POLL).await;
    fetch::status(addr).await
}

/// The progress of a switchover, from the status of the node that was asked.
fn phase(before: Option<&Status>, now: Option<&Status>) -> String {
    let Some(now) = now else { return "the node does not answer".to_owned() };
    let master = before.and_then(|before| before.master);
    if let Some(new) = now.master.filter(|new| Some(*new) != master && master.is_some()) {
        return format!("{new} is the master, the replicas connect to it");
    }
    match (&now.change, now.leader) {
        (change, _) if !change.is_empty() => change.clone(),
        _ if matches!(now.role, Role::Candidate | Role::Starting) => {
            "waiting for the new leader".to_owned()
        }
        (_, Some(leader)) if leader != now.node => format!("waiting for the leader, {leader}"),
        _ => "waiting for the leader".to_owned(),
    }
}

/// Waits until the replicas are in sync, and prints the duration of each step.
async fn moved(addr: &str, before: &Status, progress: &mut Progress) {
    let waiting = Progress::new();
    let mut followed = None;
    while waiting.elapsed() < FOLLOWED {
        let now = fetch::status(addr).await;
        if now.as_ref().is_some_and(|now| now.epoch <= before.epoch) {
            return; // This node was the master already.
        }
        followed = now.as_ref().map(Copies::of);
        match &followed {
            Some(copies) if copies.are_settled() => break,
            Some(copies) if waiting.elapsed() >= QUICK => progress.step(&copies.told("")),
            _ => {}
        }
        tokio::time::sleep(POLL).await;
    }
    progress.clear();
    if let Some(spans) = spans(addr, before.epoch).await {
        say(&spans);
    }
    let seconds = FOLLOWED.as_secs();
    let told = match followed {
        Some(copies) if copies.are_settled() => copies.told(""),
        Some(copies) => copies.told(&format!(" after {seconds} s")),
        None => format!("{addr} has not answered for {seconds} s"),
    };
    say(&before.directory().told(&told));
}

/// The copies of the data.
#[derive(Debug, PartialEq, Eq)]
struct Copies {
    /// The number of copies in sync.
    current: usize,
    /// The number of reachable nodes with a Redis.
    reachable: usize,
    /// The nodes whose copies are missing.
    silent: Vec<IpAddr>,
}

impl Copies {
    fn of(status: &Status) -> Copies {
        let servers = status.servers_in_reach();
        let silent = status.peers.iter().filter(|peer| peer.reach() == Reach::Silent);
        let silent = silent.filter(|peer| peer.role != Some(Role::Witness));
        Copies {
            current: servers.filter(|(_, redis)| redis.up && redis.current).count(),
            reachable: status.servers_in_reach().count(),
            silent: silent.map(|peer| peer.addr.ip()).collect(),
        }
    }

    /// Whether no further copy can be expected.
    fn are_settled(&self) -> bool {
        self.current >= self.reachable
    }

    /// The result in words. `after` follows the numbers.
    fn told(&self, after: &str) -> String {
        let (current, all) = (self.current, self.reachable + self.silent.len());
        if current >= all {
            return format!("all {all} copies are in sync");
        }
        let silent = self.silent.iter().map(|ip| format!("; {ip} does not answer"));
        format!("{current} of {all} copies are in sync{after}{}", silent.collect::<String>())
    }
}

/// The durations of the switchover after this epoch, if the node knows them.
async fn spans(addr: &str, epoch: u64) -> Option<String> {
    let all = explain::journal(addr).await.ok()?;
    let change = all.iter().rfind(|it| it.epoch > epoch && it.kind == "switchover")?;
    Some(wrap(&clean(&explain::spans(change)), WIDTH).join("\n"))
}

/// The secret from `--secret-file` or `HIVE_SECRET`, or `None` if neither is set.
pub(super) fn secret(args: &AskArgs) -> Result<Option<SecretString>, Failure> {
    read_secret(args.secret_file.as_deref())
        .map_err(|problem| (EXIT_USAGE, format!("--secret-file: {problem}")))
}

fn read_secret(file: Option<&str>) -> Result<Option<SecretString>, String> {
    let file = file.map(str::trim).filter(|path| !path.is_empty());
    let secrets = match (file, hive_secrets::variable("HIVE_SECRET")) {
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

    fn example() -> Status {
        let json = include_str!("../../tests/support/status.json");
        serde_json::from_str(json).expect("the example is a status")
    }

    #[test]
    fn every_moment_of_a_change_has_its_words() {
        let before = example();
        let told = |bend: fn(&mut Status)| {
            let mut now = before.clone();
            bend(&mut now);
            phase(Some(&before), Some(&now))
        };
        assert_eq!(told(|_| ()), "waiting for the leader, 10.0.0.1");
        let change = told(|now| now.change = "the master moves to 10.0.0.3: waiting".to_owned());
        assert_eq!(change, "the master moves to 10.0.0.3: waiting");
        assert_eq!(told(|now| now.role = Role::Candidate), "waiting for the new leader");
        let moved = told(|now| now.master = "10.0.0.3:6379".parse().ok());
        assert_eq!(moved, "10.0.0.3:6379 is the master, the replicas connect to it");
        assert_eq!(phase(Some(&before), None), "the node does not answer");
        assert_eq!(phase(None, Some(&before)), "waiting for the leader, 10.0.0.1");
    }

    #[test]
    fn copies_of_witnesses_are_not_waited_for() {
        let mut status = example();
        let told = |status: &Status| {
            let copies = Copies::of(status);
            (copies.are_settled(), copies.told(""))
        };
        assert_eq!(told(&status), (true, "all 3 copies are in sync".to_owned()));
        status.redis.current = false;
        assert_eq!(told(&status), (false, "2 of 3 copies are in sync".to_owned()));
        status.role = Role::Witness;
        assert_eq!(told(&status), (true, "all 2 copies are in sync".to_owned()));
    }

    #[test]
    fn a_silent_node_has_no_copy_in_sync() {
        let mut status = example();
        status.peers[1].reachable = false;
        let copies = Copies::of(&status);
        assert!(copies.are_settled(), "it does not wait for a dead machine");
        assert_eq!(copies.told(""), "2 of 3 copies are in sync; 10.0.0.3 does not answer");
        // It was stopped on purpose before its copy was in sync.
        status.peers[1].role = Some(Role::Draining);
        assert_eq!(Copies::of(&status).told(""), "all 2 copies are in sync");
    }

    #[test]
    fn every_verdict_that_is_no_yes_has_a_next_step() {
        for verdict in ["conflict", "unfit", "failed"] {
            assert!(next(verdict).is_some_and(|it| it.contains("redis-hive")), "{verdict}");
        }
    }
}
