//! `redis-hive explain`: describes the last change of the master, or the change that began an epoch.

mod changes;
mod sentences;

use std::net::IpAddr;
use std::time::Duration;

use changes::epochs;
pub(super) use changes::since;
use hive_status::Status;
use hive_status::journal::Transition;
pub(super) use sentences::spans;
use sentences::{explain, unheard};
use serde::de::DeserializeOwned;

use super::args::ExplainArgs;
use super::fetch::{self, Failure};
use super::{EXIT_FAILED, say};

/// More than a node keeps; a limit against endless answers.
const TRANSITIONS_MAX: usize = 1024;
/// Time limit for the journal of another node.
const OTHERS_DEADLINE: Duration = Duration::from_secs(1);
/// The kind of an entry about a request that a node has answered.
const REQUESTED: &str = "requested";
/// The kinds of entries that only one node has, because it was asked or received the new data.
const OF_ONE_NODE: [&str; 3] = [REQUESTED, "restored", "imported"];

/// Asks a node for its journal and prints the explanation.
pub(super) async fn run(args: ExplainArgs) -> Result<(), Failure> {
    let status: Status = get(&args.http, "/status").await.map_err(fetch::no_node)?;
    let mut transitions = journal(&args.http).await.map_err(fetch::no_node)?;
    let (requests, silent) = requests(&args.http, &status).await;
    transitions.extend(requests);
    let Some(told) = explain(&status, &transitions, args.epoch) else {
        let what = match args.epoch {
            Some(epoch) => format!("epoch {epoch} (known: {})", epochs(&transitions)),
            None => "any change of the master yet".to_owned(),
        };
        let node = status.node;
        let why = format!("{node} does not know {what}; ask another node with --http");
        return Err((EXIT_FAILED, why));
    };
    say((told + &unheard(&status, &silent)).trim_end());
    Ok(())
}

/// The whole journal of a node: each answer contains a part of it.
pub(super) async fn journal(addr: &str) -> Result<Vec<Transition>, String> {
    let mut all: Vec<Transition> = Vec::new();
    while all.len() < TRANSITIONS_MAX {
        let since = all.last().map_or(0, |last| last.seq);
        let mut more: Vec<Transition> = get(addr, &format!("/transitions?since={since}")).await?;
        more.retain(|it| it.seq > since);
        if more.is_empty() {
            break;
        }
        all.append(&mut more);
    }
    Ok(all)
}

/// The entries that only other nodes have, and the nodes that did not answer.
async fn requests(addr: &str, status: &Status) -> (Vec<Transition>, Vec<IpAddr>) {
    let mut asked = tokio::task::JoinSet::new();
    for other in fetch::neighbours(addr, status) {
        asked.spawn(async move {
            let answer = tokio::time::timeout(OTHERS_DEADLINE, journal(&other.to_string())).await;
            answer.ok().and_then(Result::ok).ok_or(other.ip())
        });
    }
    let (mut found, mut silent) = (Vec::new(), Vec::new());
    for answer in asked.join_all().await {
        match answer {
            Ok(all) => {
                found.extend(all.into_iter().filter(|it| OF_ONE_NODE.contains(&it.kind.as_str())));
            }
            Err(ip) => silent.push(ip),
        }
    }
    silent.sort_unstable();
    (found, silent)
}

async fn get<T: DeserializeOwned>(addr: &str, path: &str) -> Result<T, String> {
    fetch::read(addr, &fetch::get(addr, path, None).await?)
}
