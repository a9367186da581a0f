//! `redis-hive explain`: describes the last change of the master, or the change that began an epoch.

mod changes;
mod sentences;

use std::net::IpAddr;
use std::time::Duration;

use changes::format_epoch_range;
pub(super) use changes::master_since;
use hive_status::Status;
use hive_status::journal::Transition;
pub(super) use sentences::describe_timings;
use sentences::{describe_silent_nodes, explain_change};
use serde::de::DeserializeOwned;

use super::args::ExplainArgs;
use super::fetch::{self, CommandError};
use super::{EXIT_FAILED, print_line};

/// More than a node keeps; a limit against endless answers.
const MAX_TRANSITIONS: usize = 1024;
/// Time limit for the journal of another node.
const PEER_JOURNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The kind of an entry about a request that a node has answered.
const KIND_REQUESTED: &str = "requested";
/// The kinds of entries that only one node has, because it was asked or received the new data.
const NODE_LOCAL_KINDS: [&str; 3] = [KIND_REQUESTED, "restored", "imported"];

/// Asks a node for its journal and prints the explanation.
pub(super) async fn run(args: ExplainArgs) -> Result<(), CommandError> {
    let status: Status = get_json(&args.http, "/status").await.map_err(fetch::node_unavailable)?;
    let mut transitions = fetch_journal(&args.http).await.map_err(fetch::node_unavailable)?;
    let (peer_entries, silent) = fetch_peer_entries(&args.http, &status).await;
    transitions.extend(peer_entries);
    let Some(explanation) = explain_change(&status, &transitions, args.epoch) else {
        let subject = match args.epoch {
            Some(epoch) => format!("epoch {epoch} (known: {})", format_epoch_range(&transitions)),
            None => "any change of the master yet".to_owned(),
        };
        let node = status.node;
        let reason = format!("{node} does not know {subject}; ask another node with --http");
        return Err((EXIT_FAILED, reason));
    };
    print_line((explanation + &describe_silent_nodes(&status, &silent)).trim_end());
    Ok(())
}

/// The whole journal of a node: each answer contains a part of it.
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

/// The entries that only other nodes have, and the nodes that did not answer.
async fn fetch_peer_entries(addr: &str, status: &Status) -> (Vec<Transition>, Vec<IpAddr>) {
    let mut tasks = tokio::task::JoinSet::new();
    for peer in fetch::peer_http_addrs(addr, status) {
        tasks.spawn(async move {
            let result =
                tokio::time::timeout(PEER_JOURNAL_TIMEOUT, fetch_journal(&peer.to_string())).await;
            result.ok().and_then(Result::ok).ok_or(peer.ip())
        });
    }
    let (mut peer_entries, mut silent) = (Vec::new(), Vec::new());
    for result in tasks.join_all().await {
        match result {
            Ok(entries) => {
                peer_entries.extend(
                    entries.into_iter().filter(|it| NODE_LOCAL_KINDS.contains(&it.kind.as_str())),
                );
            }
            Err(ip) => silent.push(ip),
        }
    }
    silent.sort_unstable();
    (peer_entries, silent)
}

async fn get_json<T: DeserializeOwned>(addr: &str, path: &str) -> Result<T, String> {
    fetch::parse_json(addr, &fetch::get(addr, path, None).await?)
}
