//! `redis-hive explain`: says whether writes work, and describes the last change of the master, or
//! the change that began an epoch, in sentences built from the journals of the nodes.

use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_cluster::refusal_of_hive_path;
use hive_cluster::status::ClusterStatus;
use hive_election::Cause;
use hive_status::journal::{CandidateCopy, Transition, TransitionKind, VoteRecord};
use hive_status::{Outage, Status, SyncReplicasStatus};
use serde::de::DeserializeOwned;

use super::args::ExplainArgs;
use super::error::{CommandError, EXIT_FAILED};
use super::node_api;
use super::status::{
    leader_changes, master_since, or_earlier, primary_cause, was_not_seen, writes_line,
};
use super::terminal::{DEFAULT_WIDTH, format_count, format_millis, print_line, sanitize, wrap};

/// The most journal entries that are fetched from a node. No journal is this long; the limit only
/// stops a server that sends entries endlessly.
const MAX_TRANSITIONS: usize = 1024;
/// How long the command waits for the journal of each peer. The explanation is printed without the
/// peers that take longer.
const PEER_JOURNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The kinds of entries that are only in the journal of one node: the node that received the
/// request or loaded the new data.
const NODE_LOCAL_KINDS: [TransitionKind; 3] =
    [TransitionKind::Requested, TransitionKind::Restored, TransitionKind::Imported];

pub(super) async fn run(args: ExplainArgs) -> Result<(), CommandError> {
    let response = node_api::get(&args.http, "/status", None).await;
    let response = response.map_err(node_api::node_unavailable)?;
    if node_api::parse_json::<ClusterStatus>(&args.http, &response).is_ok() {
        return Err((EXIT_FAILED, refusal_of_hive_path("/transitions").unwrap_or_default()));
    }
    let status: Status =
        node_api::parse_json(&args.http, &response).map_err(node_api::node_unavailable)?;
    let own = fetch_journal(&args.http).await.map_err(node_api::node_unavailable)?;
    let (mut journals, silent) = fetch_peer_journals(&args.http, &status).await;
    journals.push((status.node, own));
    let (source, transitions) = merge_journals(&journals, status.node, args.epoch);
    let wins = journals
        .iter()
        .flat_map(|(node, journal)| journal.iter().filter(|it| it.leader == Some(*node)).cloned());
    let wins: Vec<Transition> = wins.collect();
    print_line(explain_present(&status, &transitions).trim_end());
    let Some(explanation) = explain_change(&status, &transitions, args.epoch) else {
        let subject = match args.epoch {
            Some(epoch) => format!("epoch {epoch} (known: {})", format_epoch_range(&transitions)),
            None => "any change of the master yet".to_owned(),
        };
        let node = status.node;
        let reason = format!("{node} does not know {subject}; ask another node with --http");
        return Err((EXIT_FAILED, reason));
    };
    let win = select_transition(&transitions, args.epoch).and_then(|it| describe_win(it, &wins));
    let rescued = status.disk.iter().filter_map(|disk| disk.rescued.last());
    let rescued = rescued.map(|dir| format!("{} keeps data that has lost in {dir}.", status.node));
    let source = (source != status.node)
        .then(|| format!("This is from the journal of {source}, which saw the change."));
    let last: Vec<String> = win.into_iter().chain(source).chain(rescued).collect();
    let last = wrap_sentences(&status, &last);
    print_line((explanation + &last + &describe_silent_nodes(&status, &silent)).trim_end());
    Ok(())
}

/// Fetches the whole journal of a node. That takes several requests, because a response has only a
/// part of it.
pub(super) async fn fetch_journal(addr: &str) -> Result<Vec<Transition>, String> {
    let mut entries: Vec<Transition> = Vec::new();
    while entries.len() < MAX_TRANSITIONS {
        let since = entries.last().map_or(0, |last| last.seq);
        let mut batch: Vec<Transition> =
            get_json(addr, &format!("/transitions?since={since}")).await?;
        batch.retain(|it| it.seq > since);
        if batch.is_empty() {
            break;
        }
        entries.append(&mut batch);
    }
    Ok(entries)
}

/// A node, and all entries of its journal.
type NodeJournal = (IpAddr, Vec<Transition>);

/// Fetches the journals of all peers. Also returns the peers that did not answer.
async fn fetch_peer_journals(addr: &str, status: &Status) -> (Vec<NodeJournal>, Vec<IpAddr>) {
    let mut tasks = tokio::task::JoinSet::new();
    for peer in node_api::peer_http_addrs(addr, status) {
        tasks.spawn(async move {
            let result =
                tokio::time::timeout(PEER_JOURNAL_TIMEOUT, fetch_journal(&peer.to_string())).await;
            (peer.ip(), result.ok().and_then(Result::ok))
        });
    }
    let (mut journals, mut silent) = (Vec::new(), Vec::new());
    let mut results = tasks.join_all().await;
    results.sort_by_key(|(ip, _)| *ip);
    for (ip, journal) in results {
        match journal {
            Some(journal) => journals.push((ip, journal)),
            None => silent.push(ip),
        }
    }
    (journals, silent)
}

/// Chooses the journal of a node that saw the change, preferably of the `asked` node. Adds what
/// only other nodes know: requests, and why a leader stepped down.
fn merge_journals(journals: &[NodeJournal], asked: IpAddr, epoch: Option<u64>) -> NodeJournal {
    let best = journals.iter().max_by_key(|(node, journal)| {
        let change = select_transition(journal, epoch);
        let moved_in = change.filter(|it| moved_master(it)).map(|it| it.epoch);
        (moved_in, change.map(|it| !was_not_seen(it)), *node == asked)
    });
    let (source, mut merged) = best.cloned().unwrap_or((asked, Vec::new()));
    let others = || journals.iter().filter(|(node, _)| *node != source);
    for change in merged.iter_mut().filter(|it| !NODE_LOCAL_KINDS.contains(&it.kind)) {
        // The times are those of another node's clients.
        change.held_us = change.held_us.filter(|_| source == asked);
        let saw_step_down = [Cause::Planned, Cause::LeaderSteppedDown].map(Cause::as_str);
        let step_downs = others().flat_map(|(node, all)| all.iter().map(move |it| (node, it)));
        let step_downs = step_downs.filter(|(_, it)| {
            it.kind == TransitionKind::SteppedDown
                && it.from == change.from
                && it.epoch < change.epoch
        });
        if let Some((node, step_down)) = step_downs.max_by_key(|(_, it)| it.epoch)
            && saw_step_down.contains(&change.cause.as_str())
        {
            change.cause.clone_from(&step_down.cause);
            change.why = format!("{node} stepped down: {}", step_down.reason);
        }
    }
    let entries = others().flat_map(|(_, journal)| journal);
    merged.extend(entries.filter(|it| NODE_LOCAL_KINDS.contains(&it.kind)).cloned());
    (source, merged)
}

async fn get_json<T: DeserializeOwned>(addr: &str, path: &str) -> Result<T, String> {
    node_api::parse_json(addr, &node_api::get(addr, path, None).await?)
}

/// The change that began `epoch`. Without an epoch: the last change that moved the master or lost
/// data, or else the last change of the leader.
fn select_transition(transitions: &[Transition], epoch: Option<u64>) -> Option<&Transition> {
    if let Some(epoch) = epoch {
        return leader_changes(transitions).rfind(|it| it.epoch == epoch);
    }
    leader_changes(transitions)
        .rfind(|it| moved_master(it))
        .or_else(|| leader_changes(transitions).next_back())
}

fn moved_master(change: &Transition) -> bool {
    change.kind.is_master_change() || change.bytes_given_up > Some(0)
}

/// Describes which epochs a journal covers, for the error about an unknown epoch.
fn format_epoch_range(transitions: &[Transition]) -> String {
    let mut epochs = leader_changes(transitions).map(|it| it.epoch);
    match (epochs.next(), epochs.next_back()) {
        (None, _) => "none".to_owned(),
        (Some(only), None) => format!("epoch {only}"),
        (Some(first), Some(last)) => format!("epochs {first} to {last}"),
    }
}

/// Whether writes work and why not, which Redis is the master, and the last outage.
fn explain_present(status: &Status, transitions: &[Transition]) -> String {
    let mut sentences = Vec::new();
    let is_down = !status.is_writable() && status.standby.is_none();
    if let Some(cause) = primary_cause(status).filter(|_| is_down) {
        sentences.push(format!("Cause: {} [{}].", cause.text, cause.code));
        let effects = status.diagnosis.iter().filter(|it| it.is_outage() && it.text != cause.text);
        sentences.extend(effects.map(|effect| format!("So: {}.", effect.text)));
        sentences.push("`redis-hive status` shows what to do.".to_owned());
    }
    sentences.push(describe_current_master(status, transitions));
    if let Some(Outage { since, until: Some(_), ms, why }) = &status.last_outage {
        sentences.push(format!("At {since} writes went down for {}: {why}.", format_millis(*ms)));
    }
    let first = sanitize(&writes_line(status));
    let heading = if is_down { "\nEarlier:\n" } else { "" };
    let heading = if leader_changes(transitions).next().is_some() { heading } else { "" };
    format!("{first}\n{}{heading}", wrap_sentences(status, &sentences))
}

/// The whole explanation of the change that [`select_transition`] selects; `None` if the journal
/// has no such change.
fn explain_change(
    status: &Status,
    transitions: &[Transition],
    epoch: Option<u64>,
) -> Option<String> {
    let transition = select_transition(transitions, epoch)?;
    let mut sentences = Vec::new();
    if epoch.is_none() {
        sentences.extend(describe_requests(transitions));
    }
    sentences.push(describe_transition(status, transition));
    if !(was_not_seen(transition) || transition.why.is_empty() && transition.cause.is_empty()) {
        sentences.push(describe_cause(transition));
    }
    sentences.extend(describe_requester(transitions, transition));
    sentences.extend(describe_candidates(&transition.offers));
    sentences.extend(describe_votes(&transition.votes));
    sentences.extend(describe_data_replacement(transition, transitions, epoch));
    sentences.push(describe_timings(transition));
    sentences.extend(describe_lost_bytes(transition));
    sentences.extend(status.sync.as_ref().map(describe_sync_replicas));
    Some(wrap_sentences(status, &sentences))
}

/// A sentence that names the nodes whose journals are missing; empty if there are none.
fn describe_silent_nodes(status: &Status, silent: &[IpAddr]) -> String {
    let names: Vec<String> = silent.iter().map(IpAddr::to_string).collect();
    if names.is_empty() {
        return String::new();
    }
    let nodes = names.join(", ");
    wrap_sentences(
        status,
        &[format!("Not included: requests to {nodes}, whose HTTP port does not answer.")],
    )
}

/// Wraps the sentences, each on a new line, and adds the names of nodes to their addresses.
fn wrap_sentences(status: &Status, sentences: &[String]) -> String {
    let (names, mut text) = (status.directory(), String::new());
    for sentence in sentences {
        for line in wrap(&sanitize(&names.insert_names(sentence)), DEFAULT_WIDTH) {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{line}");
        }
    }
    text
}

/// One sentence each for the last requests to pause, resume, import, abort an import, and start
/// without a member.
fn describe_requests(transitions: &[Transition]) -> impl Iterator<Item = String> {
    let last = |request: &str| {
        let requests = transitions
            .iter()
            .filter(|it| it.kind == TransitionKind::Requested && it.request == request);
        requests.max_by(|a, b| a.at.cmp(&b.at))
    };
    let pairs =
        [("pause", "resume"), ("import", "import-abort")].map(|(start_request, end_request)| {
            let started = last(start_request);
            // A resume or abort that is older than the last start belongs to an earlier pause or
            // import.
            let ended =
                last(end_request).filter(|it| started.is_none_or(|started| started.at <= it.at));
            [started, ended]
        });
    let requests = pairs.into_iter().flatten().chain([last("start-without")]);
    requests.flatten().map(|it| format!("{}: {}.", it.at, it.reason))
}

/// Names the current master and since when it has been the master.
fn describe_current_master(status: &Status, transitions: &[Transition]) -> String {
    let Some(master) = status.master else {
        return format!("{} knows no master now.", status.node);
    };
    let since = master_since(status.master, transitions);
    let since = since.map_or(String::new(), |it| format!(" since {}{}", it.at, or_earlier(it)));
    format!("The master is {master}{since}, epoch {} (asked {}).", status.epoch, status.node)
}

fn describe_transition(status: &Status, transition: &Transition) -> String {
    let name = |addr: Option<SocketAddr>| addr.map_or("none".to_owned(), |a| a.to_string());
    let (from, to) = (name(transition.from), name(transition.to));
    let leader = transition.leader.map_or(String::new(), |leader| match leader == status.node {
        true => format!(". This node, {leader}, became the leader"),
        false => format!(". {leader} became the leader"),
    });
    let (at, epoch) = (&transition.at, transition.epoch);
    let motive = if transition.cause == Cause::Unfit.as_str() { "automatic" } else { "planned" };
    match transition.kind {
        TransitionKind::Failover => format!(
            "Epoch {epoch} began with a failover (unplanned) at {at}: the master moved from {from} to \
             {to}{leader}."
        ),
        TransitionKind::Switchover => format!(
            "Epoch {epoch} began with a switchover ({motive}) at {at}: the master moved from {from} to \
             {to}{leader}."
        ),
        _ if was_not_seen(transition) => {
            format!("Epoch {epoch} began before this node joined it at {at}, with the master {to}.")
        }
        _ if transition.from == transition.to => {
            format!("Epoch {epoch} began at {at} with the same master, {to}{leader}.")
        }
        _ => format!("Epoch {epoch} began at {at} with the master {to}{leader}."),
    }
}

fn describe_cause(transition: &Transition) -> String {
    let cause_text = match transition.cause.as_str() {
        "started" => "the leader had just started",
        "planned" => "a planned change",
        _ => "",
    };
    match (cause_text, transition.why.as_str()) {
        // After a split brain, the entry has a `reason` but no `why`.
        ("", "") if !transition.reason.is_empty() => format!("Why: {}.", transition.reason),
        ("", "") => format!("Why: {}.", transition.cause),
        ("", reason) => format!("Why: {reason}."),
        (cause_text, "") => format!("Why: {cause_text}."),
        ("the leader had just started", _) => format!("Why: {cause_text}."),
        (cause_text, reason) => format!("Why: {cause_text}: {reason}."),
    }
}

/// Why the master of `transition` was chosen, such as the comparison of the disks. Only the winner
/// knows that, and it may have continued in later epochs since. `wins` has the entries in which
/// nodes became the leader.
fn describe_win(transition: &Transition, wins: &[Transition]) -> Option<String> {
    let made_master = wins.iter().filter(|it| {
        it.to == transition.to && (it.from != it.to || it.kind == TransitionKind::Failover)
    });
    let win = made_master.filter(|it| it.epoch <= transition.epoch).max_by_key(|it| it.epoch)?;
    Some(format!("The winner of epoch {}, {}, {}.", win.epoch, win.leader?, win.reason))
}

/// Names the user who requested a switchover.
fn describe_requester(transitions: &[Transition], transition: &Transition) -> Option<String> {
    let is_planned_request =
        |it: &&Transition| it.kind == TransitionKind::Requested && it.cause == "planned";
    let request =
        transitions.iter().filter(is_planned_request).find(|it| it.epoch == transition.epoch)?;
    Some(format!("{}.", request.reason))
}

/// Names the user whose restore or import caused `transition`. If none matches and no `epoch` was
/// asked for, describes the last restore or import instead: a node that started afterwards does not
/// have the matching change of the master in its journal.
fn describe_data_replacement(
    transition: &Transition,
    transitions: &[Transition],
    epoch: Option<u64>,
) -> Option<String> {
    let label = |it: &Transition| match it.kind {
        TransitionKind::Restored => Some("Restored"),
        TransitionKind::Imported => Some("Imported"),
        _ => None,
    };
    let replacements = || transitions.iter().filter(|it| label(it).is_some());
    // The entry about the restore or import may have a later epoch than `transition`, because
    // another election can follow at once.
    let matching = replacements().filter(|it| {
        it.epoch >= transition.epoch && (it.from, it.to) == (transition.from, transition.to)
    });
    if let Some(it) = matching.min_by_key(|it| it.epoch) {
        return Some(format!("{}: {}.", label(it)?, it.reason));
    }
    let last = replacements().filter(|_| epoch.is_none()).max_by_key(|it| it.epoch)?;
    Some(format!("{} at {}: {}.", label(last)?, last.at, last.reason))
}

fn describe_candidates(candidates: &[CandidateCopy]) -> Option<String> {
    let descriptions = candidates.iter().map(|candidate| match candidate.state.as_deref() {
        None => format!("{} without a copy", candidate.node),
        Some("blank") => format!("{} with an empty copy", candidate.node),
        Some(state) => format!(
            "{} with a {} copy, offset {}, {}, priority {}",
            candidate.node,
            if state == "coming" { "partial" } else { state },
            candidate.offset,
            format_count(candidate.keys, "key"),
            candidate.priority
        ),
    });
    let parts: Vec<String> = descriptions.collect();
    (!parts.is_empty()).then(|| format!("Candidates: {}.", parts.join("; ")))
}

fn describe_votes(votes: &[VoteRecord]) -> Option<String> {
    let descriptions = votes.iter().map(|vote| {
        let VoteRecord { by, to, epoch, .. } = vote;
        match vote.granted {
            true => format!("{by} voted for {to} in epoch {epoch}"),
            false => format!("{by} refused to vote for {to} in epoch {epoch}: it {}", vote.why),
        }
    });
    let parts: Vec<String> = descriptions.collect();
    (!parts.is_empty()).then(|| format!("{}.", parts.join("; ")))
}

/// The duration of a change and of its phases.
pub(super) fn describe_timings(transition: &Transition) -> String {
    let parts: Vec<String> = transition
        .phases
        .iter()
        .map(|phase| format!("{} {}", phase_description(&phase.name), format_micros(phase.us)))
        .collect();
    let total_us = match (transition.phases.is_empty(), transition.took_ms) {
        (true, took) => took.unwrap_or_default() * 1000,
        (false, _) => transition.phases.iter().map(|phase| phase.us).sum(),
    };
    let parts = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
    let held = match transition.held_us {
        Some(us) => format!(" Clients of this node waited for {}.", format_micros(us)),
        None => String::new(),
    };
    format!("It took {}{parts}.{held}", format_micros(total_us))
}

fn phase_description(name: &str) -> &str {
    match name {
        "prepare" => "checking the successor",
        "hold" => "holding clients until the successor had every byte",
        "handover" => "handing over",
        "ask" => "asking for reachable nodes",
        "consent" => "collecting votes",
        "freeze" => "detaching replicas",
        "promote" => "promoting Redis",
        "open" => "connecting clients",
        other => other,
    }
}

fn format_micros(us: u64) -> String {
    let duration = Duration::from_micros(us);
    match us {
        0..100_000 => format!("{:.1} ms", duration.as_secs_f64() * 1000.0),
        100_000..10_000_000 => format!("{} ms", duration.as_millis()),
        _ => format!("{:.1} s", duration.as_secs_f64()),
    }
}

/// Says how many bytes of writes the change lost.
fn describe_lost_bytes(transition: &Transition) -> Option<String> {
    if !transition.kind.is_master_change() {
        let bytes = transition.bytes_given_up?;
        return Some(format!("Lost: {bytes} bytes that only the other leader had."));
    }
    Some(match transition.bytes_given_up {
        Some(0) => "Lost: nothing that the old master had reported.".to_owned(),
        Some(bytes) => format!(
            "Lost: {bytes} bytes that the old master had reported and the new one does not have."
        ),
        None => "Lost: not known to this node; ask the leader.".to_owned(),
    })
}

/// Describes how many replicas confirm writes, and when writes last had to wait for
/// `--sync-replicas`.
fn describe_sync_replicas(sync: &SyncReplicasStatus) -> String {
    if !sync.in_force {
        return "--sync-replicas is not yet in force: an acknowledged write may be lost."
            .to_owned();
    }
    let took = sync
        .confirm_us
        .map_or(String::new(), |us| format!(", the last time in {}", format_micros(us)));
    let needed = format_count(sync.needed.into(), "replica");
    let current =
        format!("A write waits for {needed}; {} can confirm it now{took}.", sync.confirming);
    match &sync.last_wait {
        None => current,
        Some(Outage { since, until: Some(until), why: reason, .. }) => {
            format!("{current} Writes last waited from {since} to {until}: {reason}.")
        }
        Some(Outage { since, until: None, why: reason, .. }) => {
            format!("{current} Writes have waited since {since}: {reason}.")
        }
    }
}

#[cfg(test)]
mod tests {
    use hive_status::Diagnosis;
    use hive_status::journal::TransitionPhase;
    use hive_status::problem::{Code, Problem, sort_by_cause};

    use super::*;

    fn example_status() -> Status {
        let json = include_str!("../../tests/support/status.json");
        serde_json::from_str(json).expect("the example is a status")
    }

    fn addr(host: u8) -> Option<SocketAddr> {
        Some(SocketAddr::from(([10, 0, 0, host], 6379)))
    }

    fn transition(epoch: u64, kind: TransitionKind, from: u8, to: u8) -> Transition {
        Transition {
            epoch,
            at: format!("2026-11-21T06:00:0{epoch}.000Z"),
            kind,
            from: addr(from),
            to: addr(to),
            leader: Some([10, 0, 0, to].into()),
            took_ms: Some(12),
            ..Transition::default()
        }
    }

    fn failover() -> Transition {
        Transition {
            cause: "leader_silent".to_owned(),
            why: "10.0.0.3:6390 is silent or gone".to_owned(),
            held_us: Some(30_500),
            bytes_given_up: Some(120),
            phases: vec![
                TransitionPhase { name: "ask".to_owned(), us: 40_000 },
                TransitionPhase { name: "promote".to_owned(), us: 5_000 },
            ],
            offers: vec![CandidateCopy {
                node: [10, 0, 0, 1].into(),
                state: Some("complete".to_owned()),
                offset: 99,
                keys: 7,
                priority: 100,
            }],
            votes: vec![VoteRecord {
                by: [10, 0, 0, 2].into(),
                to: [10, 0, 0, 1].into(),
                epoch: 7,
                granted: true,
                why: String::new(),
            }],
            ..transition(7, TransitionKind::Failover, 3, 1)
        }
    }

    #[test]
    fn sync_replicas_are_described_with_the_last_wait() {
        let reason = "10.0.0.2 does not answer".to_owned();
        let last_wait = Some(Outage { since: "6:00".to_owned(), until: None, ms: 0, why: reason });
        let (needed, in_force, confirm_us) = (1, true, Some(700));
        let sync = SyncReplicasStatus {
            needed,
            in_force,
            confirm_us,
            last_wait,
            ..SyncReplicasStatus::default()
        };
        let texts = [sync, SyncReplicasStatus::default()].map(|it| describe_sync_replicas(&it));
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn a_failover_is_explained_in_sentences() {
        let text = explain_change(&example_status(), &[failover()], None)
            .expect("the journal has the change");
        insta::assert_snapshot!(explain_present(&example_status(), &[failover()]) + &text);
    }

    #[test]
    fn without_a_master_the_reason_comes_first() {
        let mut status = example_status();
        status.master = None;
        let quorum = Problem::new(Code::NoQuorum, &[&"10.0.0.2", &"only 1 node is reachable"]);
        let diagnoses = sort_by_cause(vec![Problem::new(Code::NoLeader, &[]), quorum]);
        status.diagnosis = diagnoses.iter().map(Diagnosis::from).collect();
        status.last_outage = Some(Outage { ms: 45_000, ..Outage::default() });
        insta::assert_snapshot!(explain_present(&status, &[failover()]));
    }

    #[test]
    fn the_requester_of_a_switchover_is_named() {
        let requested = |epoch, cause: &str, reason: &str| Transition {
            cause: cause.to_owned(),
            reason: reason.to_owned(),
            ..transition(epoch, TransitionKind::Requested, 1, 1)
        };
        let journal = [
            transition(7, TransitionKind::Switchover, 3, 1),
            requested(7, "", "Bob at 10.0.0.8 requested a pause of failovers: paused"),
            requested(7, "planned", "Ada at 10.0.0.9 requested a switchover: 10.0.0.1 leads"),
            transition(8, TransitionKind::Switchover, 1, 3),
        ];
        let text = |epoch| {
            explain_change(&example_status(), &journal, Some(epoch))
                .expect("the journal has the change")
        };
        assert!(text(7).contains("\nAda at 10.0.0.9 requested a switchover: 10.0.0.1 leads.\n"));
        assert!(!text(7).contains("Bob") && !text(8).contains("requested"));
    }

    /// The entries come from the journals of several nodes, so they can be in any order.
    #[test]
    fn requesters_of_start_and_end_of_a_pause_or_import_are_named() {
        let requested = |second, request: &str, reason: &str| Transition {
            request: request.to_owned(),
            reason: reason.to_owned(),
            ..transition(second, TransitionKind::Requested, 1, 1)
        };
        let ada = requested(8, "pause", "Ada at 10.0.0.9 requested a pause of failovers: done");
        let bob = requested(9, "resume", "Bob at 10.0.0.8 requested the end of the pause: done");
        let old = requested(2, "resume", "Eve at 10.0.0.7 requested the end of the pause: done");
        let text = |journal: &[&Transition]| {
            let journal: Vec<_> =
                journal.iter().map(|it| (*it).clone()).chain([failover()]).collect();
            explain_change(&example_status(), &journal, None).expect("the journal has the change")
        };
        let both = text(&[&bob, &old, &ada]);
        let (paused, resumed) = (both.find("Z: Ada at"), both.find("Z: Bob at"));
        assert!(paused.is_some() && paused < resumed && !both.contains("Eve"), "{both}");
        let one = text(&[&old, &ada]);
        assert!(one.contains("Z: Ada at 10.0.0.9 requested") && !one.contains("Eve"), "{one}");
        let started = requested(3, "import", "Ada at 10.0.0.9 began to import old:6379");
        let aborted =
            requested(4, "import-abort", "Bob at 10.0.0.8 aborted the import of old:6379");
        let both = text(&[&aborted, &started]);
        let (started, aborted) = (both.find("Z: Ada at"), both.find("Z: Bob at"));
        assert!(started.is_some() && started < aborted, "{both}");
    }

    /// Only the node that loaded the data has the "restored" entry in its journal, so the entry's
    /// sequence number cannot be compared with those of the node that `explain` asks.
    #[test]
    fn every_node_names_the_requester_of_a_restore() {
        let restored = Transition {
            seq: 1,
            reason: "Ada at 10.0.0.9 restored dump.rdb: 7 keys".to_owned(),
            ..transition(7, TransitionKind::Restored, 3, 1)
        };
        let journal = [
            Transition { seq: 40, ..failover() },
            restored,
            transition(5, TransitionKind::Restored, 3, 1),
        ];
        let text =
            explain_change(&example_status(), &journal, None).expect("the journal has the change");
        assert!(text.contains(&journal[1].reason), "{text}");
        // The journal of a node that started after the restore.
        let late_journal = [transition(9, TransitionKind::Leads, 1, 1), journal[1].clone()];
        let names_requester = |epoch| {
            explain_change(&example_status(), &late_journal, epoch)
                .expect("the journal has the change")
                .contains("Ada")
        };
        assert!(names_requester(None) && !names_requester(Some(9)));
    }

    #[test]
    fn the_reason_of_the_winner_is_found_behind_its_later_epochs() {
        let entry = |epoch, from, reason: &str| Transition {
            reason: reason.to_owned(),
            ..transition(epoch, TransitionKind::Leads, from, 1)
        };
        let wins = [entry(2, 3, "old"), entry(5, 0, "has the best disk"), entry(6, 1, "continues")];
        let text =
            |epoch, to| describe_win(&transition(epoch, TransitionKind::Follows, 0, to), &wins);
        insta::assert_snapshot!(text(6, 1).expect("a reason"));
        assert_eq!((text(1, 1), text(6, 2)), (None, None));
    }

    #[test]
    fn nodes_that_could_not_be_asked_are_named() {
        assert_eq!(describe_silent_nodes(&example_status(), &[]), "");
        let text = describe_silent_nodes(&example_status(), &[[10, 0, 0, 1].into()]);
        assert!(text.contains("10.0.0.1"), "{text}");
    }

    #[test]
    fn the_last_master_change_is_explained_unless_an_epoch_is_named() {
        let journal = [
            transition(5, TransitionKind::Switchover, 1, 2),
            failover(),
            transition(8, TransitionKind::Leads, 1, 1),
        ];
        let selected_epoch = |epoch| select_transition(&journal, epoch).map(|it| it.epoch);
        assert_eq!(selected_epoch(None), Some(7));
        assert_eq!(selected_epoch(Some(8)), Some(8));
        assert_eq!(selected_epoch(Some(5)), Some(5));
        assert_eq!(selected_epoch(Some(6)), None);
        let split = Transition {
            cause: "two_leaders".to_owned(),
            reason: "10.0.0.3:6390 stepped down: continuing in a new epoch".to_owned(),
            bytes_given_up: Some(2_707),
            ..transition(9, TransitionKind::Leads, 1, 1)
        };
        let texts = [
            format_epoch_range(&journal),
            format_epoch_range(&journal[..1]),
            explain_change(&example_status(), &journal, Some(8)).expect("a change"),
            explain_present(&example_status(), &journal),
            explain_change(&example_status(), &[failover(), split], None).expect("a change"),
        ];
        insta::assert_snapshot!(texts.join("\n"));
        let stepped_down = transition(9, TransitionKind::SteppedDown, 1, 1);
        assert_eq!(select_transition(&[stepped_down], None), None);
    }

    #[test]
    fn control_characters_from_a_node_are_removed() {
        let hostile = Transition { why: "\x1b[2J".to_owned(), ..failover() };
        let text = explain_change(&example_status(), &[hostile], None)
            .expect("the journal has the change");
        assert!(
            !text.contains('\x1b')
                && text.lines().all(|line| line.chars().count() <= DEFAULT_WIDTH)
        );
    }

    #[test]
    fn a_request_keeps_its_cause_if_the_new_master_has_stepped_down_before() {
        let [asked, other]: [IpAddr; 2] = [[10, 0, 0, 2].into(), [10, 0, 0, 3].into()];
        let entry = |kind: TransitionKind, cause: &str, epoch| Transition {
            kind,
            cause: cause.to_owned(),
            epoch,
            from: Some((other, 6379).into()),
            ..Transition::default()
        };
        let journals = [
            (other, vec![entry(TransitionKind::SteppedDown, "redis_lost", 1)]),
            (asked, vec![entry(TransitionKind::Requested, "planned", 3)]),
        ];
        let (source, merged) = merge_journals(&journals, asked, None);
        assert_eq!((source, merged[0].cause.as_str()), (asked, "planned"));
    }
}
