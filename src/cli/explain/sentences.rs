//! The explanation of a change of the master, sentence by sentence, from the journals of nodes.

use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_status::journal::{CandidateCopy, Transition, VoteRecord};
use hive_status::{Status, SyncReplicasStatus, SyncWait};

use super::KIND_REQUESTED;
use super::changes::{master_since, select_transition};
use crate::cli::status::primary_cause;
use crate::cli::text::{DEFAULT_WIDTH, sanitize, wrap};

/// `None` if the journal has no such change.
pub fn explain_change(
    status: &Status,
    transitions: &[Transition],
    epoch: Option<u64>,
) -> Option<String> {
    let transition = select_transition(transitions, epoch)?;
    let mut sentences = vec![describe_current_master(status, transitions)];
    if epoch.is_none() {
        sentences.extend(describe_requests(transitions));
    }
    sentences.push(describe_transition(status, transition));
    if !transition.why.is_empty() || !transition.cause.is_empty() {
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

/// Says that these nodes did not answer; without any, nothing.
pub fn describe_silent_nodes(status: &Status, silent: &[IpAddr]) -> String {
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

/// Each sentence begins a line.
fn wrap_sentences(status: &Status, sentences: &[String]) -> String {
    let (names, mut text) = (status.directory(), String::new());
    for sentence in sentences {
        for line in wrap(&sanitize(&names.insert_names(sentence)), DEFAULT_WIDTH) {
            // A String takes everything.
            let _ = writeln!(text, "{line}");
        }
    }
    text
}

/// The requests for the last pause and the last import, and for their ends, a sentence each.
fn describe_requests(transitions: &[Transition]) -> impl Iterator<Item = String> {
    let last = |request: &str| {
        let requests =
            transitions.iter().filter(|it| it.kind == KIND_REQUESTED && it.request == request);
        requests.max_by(|a, b| a.at.cmp(&b.at))
    };
    let pairs =
        [("pause", "resume"), ("import", "import-abort")].map(|(start_request, end_request)| {
            let started = last(start_request);
            // An end that came before belongs to an earlier request.
            let ended =
                last(end_request).filter(|it| started.is_none_or(|started| started.at <= it.at));
            [started, ended]
        });
    pairs.into_iter().flatten().flatten().map(|it| format!("{}: {}.", it.at, it.reason))
}

/// The current master, and since when; or why there is none.
fn describe_current_master(status: &Status, transitions: &[Transition]) -> String {
    let Some(master) = status.master else {
        let explanation = primary_cause(status)
            .map(|cause| format!(": {}. What to do: {}", cause.text, cause.advice));
        return format!("{} knows no master now{}.", status.node, explanation.unwrap_or_default());
    };
    let since = master_since(status.master, transitions);
    let since = since.map_or(String::new(), |it| format!(" since {}", it.at));
    format!("The master is {master}{since}, epoch {} (asked {}).", status.epoch, status.node)
}

fn describe_transition(status: &Status, transition: &Transition) -> String {
    let name = |addr: Option<SocketAddr>| addr.map_or("none".to_owned(), |a| a.to_string());
    let (from, to) = (name(transition.from), name(transition.to));
    let leader = transition.leader.map_or(String::new(), |leader| match leader == status.node {
        true => format!(". The leader is {leader}, this node"),
        false => format!(". The leader is {leader}"),
    });
    let (at, epoch) = (&transition.at, transition.epoch);
    match transition.kind.as_str() {
        "failover" => format!(
            "Epoch {epoch} began with a failover (unplanned) at {at}: the master moved from {from} to \
             {to}{leader}."
        ),
        "switchover" => format!(
            "Epoch {epoch} began with a switchover (planned) at {at}: the master moved from {from} to \
             {to}{leader}."
        ),
        _ if transition.from == transition.to => {
            format!("Epoch {epoch} began at {at} with the same master, {to}{leader}.")
        }
        _ => format!("Epoch {epoch} began at {at} with the master {to}{leader}."),
    }
}

fn describe_cause(transition: &Transition) -> String {
    let cause_text = match transition.cause.as_str() {
        "started" => "this node had just started",
        "planned" => "a planned change",
        _ => "",
    };
    match (cause_text, transition.why.as_str()) {
        // After a split brain only the reason is set.
        ("", "") if !transition.reason.is_empty() => format!("Why: {}.", transition.reason),
        ("", "") => format!("Why: {}.", transition.cause),
        ("", reason) => format!("Why: {reason}."),
        (cause_text, "") => format!("Why: {cause_text}."),
        ("this node had just started", _) => format!("Why: {cause_text}."),
        (cause_text, reason) => format!("Why: {cause_text}: {reason}."),
    }
}

/// Who requested a planned change.
fn describe_requester(transitions: &[Transition], transition: &Transition) -> Option<String> {
    let is_planned_request = |it: &&Transition| it.kind == KIND_REQUESTED && it.cause == "planned";
    let request =
        transitions.iter().filter(is_planned_request).find(|it| it.epoch == transition.epoch)?;
    Some(format!("{}.", request.reason))
}

/// Who replaced the data of the hive, if the master moved for that. Without an `epoch` also who did it last: a node that
/// started later does not know of the move.
fn describe_data_replacement(
    transition: &Transition,
    transitions: &[Transition],
    epoch: Option<u64>,
) -> Option<String> {
    let label = |it: &Transition| match it.kind.as_str() {
        "restored" => Some("Restored"),
        "imported" => Some("Imported"),
        _ => None,
    };
    let replacements = || transitions.iter().filter(|it| label(it).is_some());
    // Another election may follow at once.
    let matching = replacements().filter(|it| {
        it.epoch >= transition.epoch && (it.from, it.to) == (transition.from, transition.to)
    });
    if let Some(it) = matching.min_by_key(|it| it.epoch) {
        return Some(format!("{}: {}.", label(it)?, it.reason));
    }
    let last = replacements().filter(|_| epoch.is_none()).max_by_key(|it| it.epoch)?;
    Some(format!("{} at {}: {}.", label(last)?, last.at, last.reason))
}

/// The candidates of an election.
fn describe_candidates(candidates: &[CandidateCopy]) -> Option<String> {
    let descriptions = candidates.iter().map(|candidate| match candidate.state.as_deref() {
        None => format!("{} without a copy", candidate.node),
        Some("blank") => format!("{} with an empty copy", candidate.node),
        Some(state) => format!(
            "{} with a {} copy, offset {}, {} keys, priority {}",
            candidate.node,
            if state == "coming" { "partial" } else { state },
            candidate.offset,
            candidate.keys,
            candidate.priority
        ),
    });
    let parts: Vec<String> = descriptions.collect();
    (!parts.is_empty()).then(|| format!("Candidates: {}.", parts.join("; ")))
}

/// The votes of an election.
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
pub fn describe_timings(transition: &Transition) -> String {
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

/// Formats microseconds.
fn format_micros(us: u64) -> String {
    let duration = Duration::from_micros(us);
    match us {
        0..100_000 => format!("{:.1} ms", duration.as_secs_f64() * 1000.0),
        100_000..10_000_000 => format!("{} ms", duration.as_millis()),
        _ => format!("{:.1} s", duration.as_secs_f64()),
    }
}

/// The lost data.
fn describe_lost_bytes(transition: &Transition) -> Option<String> {
    if !["failover", "switchover"].contains(&transition.kind.as_str()) {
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

/// What `--sync-replicas` does for writes now, and when it last made them wait.
fn describe_sync_replicas(sync: &SyncReplicasStatus) -> String {
    if !sync.in_force {
        return "--sync-replicas is not yet in force: an acknowledged write may be lost."
            .to_owned();
    }
    let took = sync
        .confirm_us
        .map_or(String::new(), |us| format!(", the last time in {}", format_micros(us)));
    let needed = match sync.needed {
        1 => "1 replica has".to_owned(),
        count => format!("{count} replicas have"),
    };
    let current = format!(
        "A write is acknowledged when {needed} it; {} confirm writes now{took}.",
        sync.confirming
    );
    match &sync.last_wait {
        None => current,
        Some(SyncWait { since, until: Some(until), why: reason }) => {
            format!("{current} Writes last waited from {since} to {until}: {reason}.")
        }
        Some(SyncWait { since, until: None, why: reason }) => {
            format!("{current} Writes have waited since {since}: {reason}.")
        }
    }
}

#[cfg(test)]
mod tests;
