//! `redis-hive status --before-rollout`, for the hook of the chart. Kubernetes stops a pod in a
//! rollout even while another pod is down, and a hive with a quorum may then have no master.

use std::net::IpAddr;
use std::time::Duration;

use hive_status::{Status, StopAdvice};
use tokio::net::lookup_host;
use tokio::task::JoinSet;

use crate::cli::error::{CommandError, EXIT_FAILED};
use crate::cli::node_api::{
    Unanswered, fetch_cluster_status, get_status_for_check, normalize_addr, parse_json,
    retry_silent,
};
use crate::cli::terminal::{print_line, sanitize};

/// Asks every address of the name, because some may belong to dead pods. One node that answers also
/// reports on the others.
async fn ask_all(addr: &str) -> Result<Vec<Status>, Unanswered> {
    let mut requests = JoinSet::new();
    for node in lookup_host(normalize_addr(addr)).await.into_iter().flatten() {
        requests.spawn(async move { get_status_for_check(&node.to_string()).await });
    }
    let mut responses = Vec::new();
    let mut failure = Unanswered::Silent(format!("no node answers at {addr}"));
    for result in requests.join_all().await {
        match result {
            Ok(response) => responses.extend(parse_json::<Status>(addr, &response).ok()),
            Err(Unanswered::Silent(_)) => {}
            Err(dropped) => failure = dropped,
        }
    }
    if responses.is_empty() { Err(failure) } else { Ok(responses) }
}

/// Succeeds if all nodes stay silent: the rollout may be what repairs the hive.
pub(super) async fn check(addr: &str, retry_for: Duration) -> Result<(), CommandError> {
    let responses = match retry_silent(retry_for, async || ask_all(addr).await).await {
        Err(Unanswered::Dropped(error)) => return Err(error),
        answer => answer.unwrap_or_default(),
    };
    let mut obstacles: Vec<_> = responses.iter().flat_map(obstacles).collect();
    obstacles.sort_by_key(|obstacle| matches!(obstacle, RolloutObstacle::Warning(_)));
    match obstacles.first() {
        Some(RolloutObstacle::Refusal(reason)) => {
            let reason = sanitize(reason);
            return Err((EXIT_FAILED, format!("{reason}, so a rollout could stop all writes")));
        }
        Some(RolloutObstacle::Warning(reason)) => {
            print_line(&format!(
                "warning: {}, so a rollout may interrupt writes",
                sanitize(reason)
            ));
        }
        None if responses.is_empty() && fetch_cluster_status(addr).await.is_some() => {
            let refusal = "--before-rollout is for a hive, and this is a Redis Cluster: use \
                           `redis-hive cluster check-drained N --before-rollout`";
            return Err((EXIT_FAILED, refusal.to_owned()));
        }
        None if responses.is_empty() => print_line(&format!("no node answers at {addr}")),
        None => print_line("no member is missing"),
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum RolloutObstacle {
    /// The rollout should wait until this has passed.
    Refusal(String),
    /// Waiting would not help, or the hive has no member list and so serves with any one node.
    Warning(String),
}

/// Why this node or its reachable peers should not stop now.
fn obstacles(status: &Status) -> Vec<RolloutObstacle> {
    let Some(own) = &status.stop else {
        return older_node_obstacle(status).map(RolloutObstacle::Refusal).into_iter().collect();
    };
    let has_members = status.members.as_ref().is_some_and(|members| members.in_force);
    let peers = status.peers.iter().filter(|peer| peer.reachable);
    let peers = peers.filter_map(|peer| Some((peer.addr.ip(), peer.stop.as_ref()?)));
    let all = [(status.node, own)].into_iter().chain(peers);
    let to_obstacle = |(ip, stop): (IpAddr, &StopAdvice)| {
        let node = status.directory().insert_names(&ip.to_string());
        let reason = format!("{node} should not stop: {}", stop.why);
        match has_members && !stop.permanent {
            true => RolloutObstacle::Refusal(reason),
            false => RolloutObstacle::Warning(reason),
        }
    };
    all.filter(|(_, stop)| !stop.safe).map(to_obstacle).collect()
}

/// The hook of a new chart asks the nodes of the old version, which may not report who may stop.
fn older_node_obstacle(status: &Status) -> Option<String> {
    let members = status.members.as_ref().filter(|members| members.in_force)?;
    let (counted, listed) = (members.counted, members.listed.len());
    if counted < listed {
        return Some(format!("{} reaches only {counted} of the {listed} members", status.node));
    }
    let (ip, _) = status.reachable_servers().find(|(_, redis)| !(redis.up && redis.current))?;
    Some(format!("the Redis of {ip} is not in sync"))
}

#[cfg(test)]
mod tests {
    use hive_status::MembersStatus;

    use super::*;

    #[test]
    fn an_older_hive_with_members_needs_all_of_them() {
        let json = include_str!("../../../tests/support/status.json");
        let mut status: Status = serde_json::from_str(json).expect("the example is a status");
        let mut obstacle = |counted: Option<usize>, in_sync| {
            let listed = ["a", "b", "c"].map(String::from).to_vec();
            let name = "a".to_owned();
            status.members =
                counted.map(|counted| MembersStatus { name, listed, counted, in_force: true });
            status.redis.current = in_sync;
            older_node_obstacle(&status).unwrap_or_default()
        };
        assert_eq!([obstacle(None, false), obstacle(Some(3), true)], ["", ""]);
        insta::assert_snapshot!([obstacle(Some(2), true), obstacle(Some(3), false)].join("\n"));
    }
}
