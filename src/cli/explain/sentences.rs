//! The explanation of a change of the master, sentence by sentence, from the journals of nodes.

use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_status::journal::{Offer, Transition, Vote};
use hive_status::{CopyWait, Status, SyncStatus};

use super::REQUESTED;
use super::changes::{chosen, since};
use crate::cli::status::first_cause;
use crate::cli::text::{WIDTH, clean, wrap};

/// `None` if the journal has no such change.
pub fn explain(status: &Status, transitions: &[Transition], epoch: Option<u64>) -> Option<String> {
    let told = chosen(transitions, epoch)?;
    let mut sentences = vec![present(status, transitions)];
    if epoch.is_none() {
        sentences.extend(requests(transitions));
    }
    sentences.push(what(status, told));
    if !told.why.is_empty() || !told.cause.is_empty() {
        sentences.push(why(told));
    }
    sentences.extend(who(transitions, told));
    sentences.extend(offers(&told.offers));
    sentences.extend(votes(&told.votes));
    sentences.extend(replaced(told, transitions, epoch));
    sentences.push(spans(told));
    sentences.extend(loss(told));
    sentences.extend(status.sync.as_ref().map(copies));
    Some(lines(status, &sentences))
}

/// Says that these nodes did not answer; without any, nothing.
pub fn unheard(status: &Status, silent: &[IpAddr]) -> String {
    let names: Vec<String> = silent.iter().map(IpAddr::to_string).collect();
    if names.is_empty() {
        return String::new();
    }
    let who = names.join(", ");
    lines(status, &[format!("Not included: requests to {who}, whose HTTP port does not answer.")])
}

/// Each sentence begins a line.
fn lines(status: &Status, sentences: &[String]) -> String {
    let (names, mut text) = (status.directory(), String::new());
    for sentence in sentences {
        for line in wrap(&clean(&names.told(sentence)), WIDTH) {
            // A String takes everything.
            let _ = writeln!(text, "{line}");
        }
    }
    text
}

/// The requests for the last pause and the last import, and for their ends, a sentence each.
fn requests(transitions: &[Transition]) -> impl Iterator<Item = String> {
    let last = |what: &str| {
        let requests = transitions.iter().filter(|it| it.kind == REQUESTED && it.request == what);
        requests.max_by(|one, other| one.at.cmp(&other.at))
    };
    let pairs = [("pause", "resume"), ("import", "import-abort")].map(|(begin, end)| {
        let begun = last(begin);
        // An end that came before belongs to an earlier request.
        let ended = last(end).filter(|it| begun.is_none_or(|begun| begun.at <= it.at));
        [begun, ended]
    });
    pairs.into_iter().flatten().flatten().map(|it| format!("{}: {}.", it.at, it.reason))
}

/// The current master, and since when; or why there is none.
fn present(status: &Status, transitions: &[Transition]) -> String {
    let Some(master) = status.master else {
        let why = first_cause(status)
            .map(|cause| format!(": {}. What to do: {}", cause.text, cause.advice));
        return format!("{} knows no master now{}.", status.node, why.unwrap_or_default());
    };
    let since = since(status.master, transitions);
    let since = since.map_or(String::new(), |it| format!(" since {}", it.at));
    format!("The master is {master}{since}, epoch {} (asked {}).", status.epoch, status.node)
}

fn what(status: &Status, told: &Transition) -> String {
    let name = |addr: Option<SocketAddr>| addr.map_or("none".to_owned(), |a| a.to_string());
    let (from, to) = (name(told.from), name(told.to));
    let leader = told.leader.map_or(String::new(), |leader| match leader == status.node {
        true => format!(". The leader is {leader}, this node"),
        false => format!(". The leader is {leader}"),
    });
    let (at, epoch) = (&told.at, told.epoch);
    match told.kind.as_str() {
        "failover" => format!(
            "Epoch {epoch} began with a failover (unplanned) at {at}: the master moved from {from} to \
             {to}{leader}."
        ),
        "switchover" => format!(
            "Epoch {epoch} began with a switchover (planned) at {at}: the master moved from {from} to \
             {to}{leader}."
        ),
        _ if told.from == told.to => {
            format!("Epoch {epoch} began at {at} with the same master, {to}{leader}.")
        }
        _ => format!("Epoch {epoch} began at {at} with the master {to}{leader}."),
    }
}

fn why(told: &Transition) -> String {
    let words = match told.cause.as_str() {
        "started" => "this node had just started",
        "planned" => "a planned change",
        _ => "",
    };
    match (words, told.why.as_str()) {
        // After a split brain only the reason is set.
        ("", "") if !told.reason.is_empty() => format!("Why: {}.", told.reason),
        ("", "") => format!("Why: {}.", told.cause),
        ("", why) => format!("Why: {why}."),
        (words, "") => format!("Why: {words}."),
        ("this node had just started", _) => format!("Why: {words}."),
        (words, why) => format!("Why: {words}: {why}."),
    }
}

/// Who requested a planned change.
fn who(transitions: &[Transition], told: &Transition) -> Option<String> {
    let has_moved = |it: &&Transition| it.kind == REQUESTED && it.cause == "planned";
    let request = transitions.iter().filter(has_moved).find(|it| it.epoch == told.epoch)?;
    Some(format!("{}.", request.reason))
}

/// Who replaced the data of the hive, if the master moved for that. Without an `epoch` also who did it last: a node that
/// started later does not know of the move.
fn replaced(told: &Transition, transitions: &[Transition], epoch: Option<u64>) -> Option<String> {
    let by = |it: &Transition| match it.kind.as_str() {
        "restored" => Some("Restored"),
        "imported" => Some("Imported"),
        _ => None,
    };
    let all = || transitions.iter().filter(|it| by(it).is_some());
    // Another election may follow at once.
    let same =
        all().filter(|it| it.epoch >= told.epoch && (it.from, it.to) == (told.from, told.to));
    if let Some(it) = same.min_by_key(|it| it.epoch) {
        return Some(format!("{}: {}.", by(it)?, it.reason));
    }
    let last = all().filter(|_| epoch.is_none()).max_by_key(|it| it.epoch)?;
    Some(format!("{} at {}: {}.", by(last)?, last.at, last.reason))
}

/// The candidates of an election.
fn offers(offers: &[Offer]) -> Option<String> {
    let each = offers.iter().map(|offer| match offer.state.as_deref() {
        None => format!("{} without a copy", offer.node),
        Some("blank") => format!("{} with an empty copy", offer.node),
        Some(state) => format!(
            "{} with a {} copy, offset {}, {} keys, priority {}",
            offer.node,
            if state == "coming" { "partial" } else { state },
            offer.offset,
            offer.keys,
            offer.priority
        ),
    });
    let all: Vec<String> = each.collect();
    (!all.is_empty()).then(|| format!("Candidates: {}.", all.join("; ")))
}

/// The votes of an election.
fn votes(votes: &[Vote]) -> Option<String> {
    let each = votes.iter().map(|vote| {
        let Vote { by, to, epoch, .. } = vote;
        match vote.granted {
            true => format!("{by} voted for {to} in epoch {epoch}"),
            false => format!("{by} refused to vote for {to} in epoch {epoch}: it {}", vote.why),
        }
    });
    let all: Vec<String> = each.collect();
    (!all.is_empty()).then(|| format!("{}.", all.join("; ")))
}

/// The duration of a change and of its phases.
pub fn spans(told: &Transition) -> String {
    let parts: Vec<String> = told
        .phases
        .iter()
        .map(|phase| format!("{} {}", phase_words(&phase.name), span(phase.us)))
        .collect();
    let whole = match (told.phases.is_empty(), told.took_ms) {
        (true, took) => took.unwrap_or_default() * 1000,
        (false, _) => told.phases.iter().map(|phase| phase.us).sum(),
    };
    let parts = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
    let held = match told.held_us {
        Some(us) => format!(" Clients of this node waited for {}.", span(us)),
        None => String::new(),
    };
    format!("It took {}{parts}.{held}", span(whole))
}

fn phase_words(name: &str) -> &str {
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
fn span(us: u64) -> String {
    let span = Duration::from_micros(us);
    match us {
        0..100_000 => format!("{:.1} ms", span.as_secs_f64() * 1000.0),
        100_000..10_000_000 => format!("{} ms", span.as_millis()),
        _ => format!("{:.1} s", span.as_secs_f64()),
    }
}

/// The lost data.
fn loss(told: &Transition) -> Option<String> {
    if !["failover", "switchover"].contains(&told.kind.as_str()) {
        let bytes = told.bytes_given_up?;
        return Some(format!("Lost: {bytes} bytes that only the other leader had."));
    }
    Some(match told.bytes_given_up {
        Some(0) => "Lost: nothing that the old master had reported.".to_owned(),
        Some(bytes) => format!(
            "Lost: {bytes} bytes that the old master had reported and the new one does not have."
        ),
        None => "Lost: not known to this node; ask the leader.".to_owned(),
    })
}

/// What `--sync-replicas` does for writes now, and when it last made them wait.
fn copies(sync: &SyncStatus) -> String {
    if !sync.in_force {
        return "--sync-replicas is not yet in force: an acknowledged write may be lost."
            .to_owned();
    }
    let took =
        sync.confirm_us.map_or(String::new(), |us| format!(", the last time in {}", span(us)));
    let needed = match sync.needed {
        1 => "1 replica has".to_owned(),
        more => format!("{more} replicas have"),
    };
    let now = format!(
        "A write is acknowledged when {needed} it; {} confirm writes now{took}.",
        sync.confirming
    );
    match &sync.last_wait {
        None => now,
        Some(CopyWait { since, until: Some(until), why }) => {
            format!("{now} Writes last waited from {since} to {until}: {why}.")
        }
        Some(CopyWait { since, until: None, why }) => {
            format!("{now} Writes have waited since {since}: {why}.")
        }
    }
}

#[cfg(test)]
mod tests;
