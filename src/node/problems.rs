//! Finds the problems of the hive, as far as this node knows them. Nodes that hear all others find
//! the same problems of the whole hive.

mod copies;
mod replaced;
mod standby;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

pub(super) use copies::is_stopping;
use copies::{RedisInstance, copy_problems, missing_peers, redis_instances};
use hive_election::{
    ElectionStatus, MAX_ADDRESSES, MembershipStatus, NodeId, NodeProblems, Route, SyncStatus,
    WaitKind,
};
use hive_redis::LocalRedisStatus;
use hive_status::format_timestamp;
use hive_status::problem::{Code, Problem};
use replaced::replaced_nodes;
pub(super) use replaced::{HiveRequirements, has_seen_all_replaced};
use standby::standby_problem;

use super::settings::own_version;
use super::show::{StatusBuilder, StatusSources};
use super::troubles::ReportedProblems;
use crate::node::timing::UNHEARD_NODE_TIMEOUT;

/// With a larger difference between the clocks, the logs of two nodes are hard to compare. Messages
/// take far less time.
const MAX_CLOCK_SKEW_MS: i64 = 1_000;

/// All problems, in no particular order. `own` are the problems of this node.
pub(super) fn find_problems(
    sources: &StatusSources<'_>,
    builder: &StatusBuilder,
    own_problems: NodeProblems,
) -> Vec<Problem> {
    let (view, me) = (&sources.view, builder.me.ip);
    let instances = redis_instances(view, me);
    let standby = sources.standby.as_ref();
    let replaced = replaced_nodes(view, builder.requirements());
    let mut problems = service_problems(view, me, builder.quorum, standby.is_some());
    problems.extend(waiting_problem(view, me));
    if !view.witness {
        problems.extend(local_redis_problems(sources.redis).map(|it| it.with_nodes([me])));
    }
    problems.extend(isolation_problem(view, sources.redis, me));
    problems.extend(sources.access_problems.iter().cloned().map(|it| it.with_nodes([me])));
    problems.extend(sources.secret_problem.iter().cloned().map(|it| it.with_nodes([me])));
    problems.extend(sources.backup.problem.iter().cloned().map(|it| it.with_nodes([me])));
    problems.extend(sources.import_problem.iter().chain(&sources.restore_problem).cloned());
    problems.extend(standby.and_then(|standby| {
        standby_problem(standby, sources.standby_lag_reason.as_deref(), &instances)
    }));
    problems.extend(copy_problems(&instances, view, &replaced, standby.is_some()));
    let refused = sources.refused_peers.iter();
    problems.extend(
        refused
            .map(|(ip, reason)| Problem::new(Code::PeerRefused, &[ip, reason]).with_nodes([*ip])),
    );
    problems.extend(view.members.iter().flat_map(|members| member_problems(members, me)));
    problems.extend(view.sync.and_then(sync_problem));
    problems.extend(silent_node_problems(view, &replaced));
    problems
        .extend(address_limit_problem(sources.dns.iter().flat_map(|service| &service.addresses)));
    problems.extend(ReportedProblems::new(view, me, own_problems).problems());
    problems.extend(clock_skew_problem(view, me));
    problems.extend(version_problems(view, &instances));
    problems
}

/// There are more addresses than nodes connect to.
fn address_limit_problem<'a>(listed: impl Iterator<Item = &'a IpAddr>) -> Option<Problem> {
    let listed: BTreeSet<_> = listed.collect();
    let parts: [&dyn Display; 2] = [&listed.len(), &MAX_ADDRESSES];
    (listed.len() > MAX_ADDRESSES).then(|| Problem::new(Code::TooManyAddresses, &parts))
}

/// Problems that clients notice, and states that an operator has ordered. `standby`: a standby site refuses its clients.
fn service_problems(
    view: &ElectionStatus,
    me: IpAddr,
    quorum: u32,
    is_standby: bool,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    if view.leadership.is_none() {
        problems.push(Problem::new(Code::NoLeader, &[]));
    }
    match view.route {
        Route::Hold => problems.push(Problem::new(Code::ClientsHeld, &[&me])),
        Route::Refuse { .. } if !is_standby => {
            problems.push(Problem::new(Code::ClientsRefused, &[&me]));
        }
        Route::Refuse { .. } | Route::Forward { .. } | Route::Held { .. } => {}
    }
    if quorum > 1 && view.leadership.is_some() && view.lease.is_none() {
        problems.push(Problem::new(Code::NoLease, &[&quorum]));
    }
    if view.stopping && !view.activity.is_empty() {
        problems.push(Problem::new(Code::Stopping, &[&view.activity]));
    }
    if view.handed_over {
        // The pause belongs to it, and must not be ended by mistake.
        problems.push(Problem::new(Code::HandedOver, &[]));
    } else if view.paused {
        let until = match view.pause_ends_at {
            // To the second.
            Some(ends_at) => {
                format_timestamp(ends_at.0).split('.').next().unwrap_or_default().to_owned() + "Z"
            }
            None => "`redis-hive resume`".to_owned(),
        };
        problems.push(Problem::new(Code::Paused, &[&until]));
    }
    problems
}

/// Why this node is not ready, and becomes master only if no other can.
fn isolation_problem(
    view: &ElectionStatus,
    redis_status: &LocalRedisStatus,
    me: IpAddr,
) -> Option<Problem> {
    let isolated = || {
        redis_status
            .unreachable_problem
            .clone()
            .unwrap_or_else(|| Problem::new(Code::RedisIsolated, &[&me]))
    };
    (view.redis_unreachable || redis_status.refuses_replicas()).then(|| isolated().with_nodes([me]))
}

/// Why this node neither leads nor has a leader.
fn waiting_problem(view: &ElectionStatus, me: IpAddr) -> Option<Problem> {
    let reason = &view.wait_reason.text;
    let code = match view.wait_reason.kind {
        _ if reason.is_empty() => return None,
        // Pause mode has a problem of its own.
        WaitKind::Nothing | WaitKind::Resume => return None,
        WaitKind::Epoch => return Some(Problem::new(Code::NoEpoch, &[&me])),
        WaitKind::Dns => Code::WaitsForDns,
        WaitKind::Node => Code::WaitsForNode,
        WaitKind::LocalNode => Code::CannotLead,
        WaitKind::Quorum => Code::NoQuorum,
        WaitKind::Copies => Code::NoCopies,
        WaitKind::LineageConflict => Code::OtherHistory,
    };
    Some(Problem::new(code, &[&me, reason]))
}

fn sync_problem(sync: SyncStatus) -> Option<Problem> {
    if !sync.in_force {
        return Some(Problem::new(Code::SyncPending, &[]));
    }
    let too_few = sync.confirming < sync.required_copies;
    too_few.then(|| Problem::new(Code::WritesWait, &[&sync.confirming, &sync.required_copies]))
}

fn member_problems(members: &MembershipStatus, me: IpAddr) -> Vec<Problem> {
    let problem_for = |code, (node, name): &(NodeId, String)| {
        Problem::new(code, &[&node.ip, name]).with_nodes([node.ip])
    };
    let duplicates = members.same_name.iter().map(|it| problem_for(Code::MemberTwice, it));
    let unlisted = members.unlisted.iter().map(|it| problem_for(Code::MemberUnlisted, it));
    let conflicting = members.conflicting.iter().map(|node| {
        Problem::new(Code::MembersConflict, &[&node.ip, &me]).with_nodes([node.ip, me])
    });
    let pending = members
        .without_list
        .iter()
        .map(|node| Problem::new(Code::MembersPending, &[&node.ip]).with_nodes([node.ip]));
    duplicates.chain(conflicting).chain(pending).chain(unlisted).collect()
}

fn silent_node_problems(
    view: &ElectionStatus,
    replaced: &[NodeId],
) -> impl Iterator<Item = Problem> {
    // A new pod is listed before its sidecar runs.
    let unheard = view
        .unheard_addresses
        .iter()
        .filter(|(node, since)| *since >= UNHEARD_NODE_TIMEOUT && !replaced.contains(node));
    let unheard = unheard.map(|(node, since)| {
        Problem::new(Code::NodeSilent, &[node, &since.as_secs()]).with_nodes([node.ip])
    });
    let missing = missing_peers(view).filter(|peer| !replaced.contains(&peer.node)).map(|peer| {
        let node = &peer.node;
        let problem = match peer.heard {
            true => Problem::new(Code::NodeDeaf, &[node]),
            false => Problem::new(Code::NodeSilent, &[node, &peer.silent_for.as_secs().max(1)]),
        };
        problem.with_nodes([node.ip])
    });
    missing.chain(unheard)
}

fn local_redis_problems(redis_status: &LocalRedisStatus) -> impl Iterator<Item = Problem> {
    let flags = redis_status.missing_flags.iter();
    let flags = flags.map(|flag| Problem::new(Code::MissingFlag, &[flag]));
    redis_status.problems.iter().chain(&redis_status.warnings).cloned().chain(flags)
}

/// The two clocks with the largest difference.
fn clock_skew_problem(view: &ElectionStatus, me: IpAddr) -> Option<Problem> {
    let reachable = view.peers.iter().filter(|peer| peer.reachable);
    let ahead = reachable.filter_map(|peer| Some((peer.clock_ahead_ms?, peer.node.ip)));
    let clocks: Vec<(i64, IpAddr)> = ahead.chain([(0, me)]).collect();
    let ((min_offset, behind), (max_offset, ahead)) = (clocks.iter().min()?, clocks.iter().max()?);
    let skew_ms = max_offset.saturating_sub(*min_offset);
    (skew_ms >= MAX_CLOCK_SKEW_MS)
        .then(|| Problem::new(Code::ClocksDiffer, &[ahead, &(skew_ms / 1000), behind]))
}

/// Different versions mean that an upgrade is in progress, or was never finished.
fn version_problems(view: &ElectionStatus, instances: &[RedisInstance]) -> Vec<Problem> {
    let reachable = view.peers.iter().filter(|peer| peer.reachable);
    let others = reachable.map(|peer| match peer.version {
        Some(version) => version.to_string(),
        None => "older".to_owned(),
    });
    let nodes: BTreeSet<String> = others.chain([own_version().to_string()]).collect();
    let copies = instances.iter().filter_map(|instance| instance.copy);
    let servers: BTreeSet<String> = copies.map(|copy| copy.info.version.to_string()).collect();
    let problem_for = |code, all: BTreeSet<String>| {
        Problem::new(code, &[&all.into_iter().collect::<Vec<_>>().join(", ")])
    };
    let mut problems = Vec::new();
    if nodes.len() > 1 {
        problems.push(problem_for(Code::VersionsDiffer, nodes));
    }
    if view.ranks_by_offset {
        problems.push(Problem::new(Code::RankedByOffset, &[]));
    }
    if servers.len() > 1 {
        problems.push(problem_for(Code::ServersDiffer, servers));
    }
    problems
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hive_election::examples::{copy, election_status, node_id, peer};
    use hive_election::{CopyState, DataCopy, PeerState, Version};

    use super::copies::{MAX_LAG_MIB, MIB};
    use super::*;
    use crate::node::timing::NODE_RETURN_TIMEOUT;

    const ME: u8 = 1;

    /// 10.0.0.1 follows 10.0.0.2, as 10.0.0.3 does.
    fn healthy() -> ElectionStatus {
        let known = [peer(2, None), peer(3, Some(2))];
        let peers = known.map(|it| PeerState { version: Some(own_version()), ..it });
        let copy = Some(copy(ME, Some(2)));
        ElectionStatus {
            copy,
            redis_responsive: true,
            peers: peers.into(),
            ..election_status(2, 2)
        }
    }

    fn problem_texts(view: &ElectionStatus) -> Vec<String> {
        let me = node_id(ME).ip;
        let instances = redis_instances(view, me);
        let mut all = copy_problems(&instances, view, &[], false);
        all.extend(clock_skew_problem(view, me));
        all.extend(version_problems(view, &instances));
        all.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_listed_address_without_a_node_is_named() {
        let mut view = healthy();
        view.unheard_addresses =
            vec![(node_id(7), Duration::from_secs(30)), (node_id(8), UNHEARD_NODE_TIMEOUT / 2)];
        let texts: Vec<String> =
            silent_node_problems(&view, &[]).map(|it| it.to_string()).collect();
        assert_eq!(texts.len(), 1, "{texts:?}");
        assert!(
            texts[0].starts_with(&format!("{} has been silent for 30 s", node_id(7))),
            "{texts:?}"
        );
    }

    /// A machine that does not come back from a restart.
    #[test]
    fn a_fixed_node_that_does_not_return_is_named() {
        let mut view = healthy();
        let third = &mut view.peers[1];
        (third.reachable, third.heard, third.stopping) = (false, false, true);
        assert_eq!(silent_node_problems(&view, &[]).count(), 0, "it may return");
        view.peers[1].silent_for = NODE_RETURN_TIMEOUT;
        let texts: Vec<String> =
            silent_node_problems(&view, &[]).map(|it| it.to_string()).collect();
        assert_eq!(
            texts,
            [format!("{} has been silent for 900 s and is still listed", node_id(3))]
        );
    }

    #[test]
    fn addresses_that_are_left_out_are_reported() {
        let listed: Vec<IpAddr> = (0..=MAX_ADDRESSES as u32)
            .map(|number| std::net::Ipv4Addr::from(0x0a00_0000 + number).into())
            .collect();
        assert_eq!(address_limit_problem(listed[1..].iter().chain(&listed[1..])), None);
        let problem = address_limit_problem(listed.iter()).expect("one is left out");
        assert!(problem.starts_with("DNS lists 257 addresses"), "{problem}");
    }

    #[test]
    fn members_that_do_not_count_are_named() {
        let members = MembershipStatus {
            same_name: vec![(node_id(1), "redis-0".to_owned()), (node_id(4), "redis-0".to_owned())],
            conflicting: vec![node_id(2)],
            without_list: vec![node_id(3)],
            unlisted: vec![(node_id(5), "redis-7".to_owned())],
            ..MembershipStatus::default()
        };
        let texts: Vec<String> =
            member_problems(&members, node_id(ME).ip).iter().map(ToString::to_string).collect();
        assert_eq!(texts.len(), 5, "{texts:?}");
        assert!(texts[0].starts_with("10.0.0.1 has the name redis-0"), "{texts:?}");
        assert!(texts[2].contains("of 10.0.0.2 conflict with those of 10.0.0.1"), "{texts:?}");
        assert_eq!(texts[3], "--members is not yet in force: 10.0.0.3 has no list");
        assert!(texts[4].starts_with("10.0.0.5 (redis-7) is not listed"), "{texts:?}");
    }

    #[test]
    fn copies_are_compared_with_the_nodes_that_could_have_one() {
        const ONE_COPY: &str =
            "only one replica is in sync: after the next failure the data is in one place";
        assert_eq!(problem_texts(&healthy()), [""; 0]);
        let third = |modify: fn(&mut PeerState)| {
            let mut view = healthy();
            modify(&mut view.peers[1]);
            problem_texts(&view)
        };
        assert_eq!(third(|it| it.reachable = false), [ONE_COPY]);
        assert_eq!(third(|it| (it.reachable, it.listed) = (false, false)), [""; 0], "replaced");
        assert_eq!(third(|it| (it.reachable, it.stopping) = (false, true)), [""; 0], "scaled down");
        let late = |it: &mut PeerState| {
            (it.reachable, it.stopping, it.silent_for) = (false, true, NODE_RETURN_TIMEOUT);
        };
        assert_eq!(third(late), [ONE_COPY], "--peer still lists it");
        assert_eq!(third(|it| (it.witness, it.copy) = (true, None)), [""; 0]);
        let mut two = healthy();
        two.peers.pop();
        assert_eq!(problem_texts(&two), [""; 0], "set up as two");
        two.peers.clear();
        assert_eq!(problem_texts(&two), ["no replica is in sync: the data is in one place"]);
        two.leadership = None;
        assert_eq!(problem_texts(&two), [""; 0], "an election says enough");
    }

    #[test]
    fn each_copy_that_is_behind_is_named_on_every_node() {
        let mut view = healthy();
        view.redis_responsive = false;
        view.master_offset = Some(1_000 + (MAX_LAG_MIB + 1) * MIB);
        view.peers[0].copy = Some(copy(2, None)).map(|it| DataCopy { offset: u64::MAX, ..it });
        let lagging = problem_texts(&view);
        assert_eq!(lagging[0], "the Redis of 10.0.0.1 does not answer");
        assert_eq!(lagging[2], "the copy of 10.0.0.3 is more than 64 MiB behind");
        view.peers[1].copy = view.peers[1].copy.map(|it| DataCopy { in_sync: false, ..it });
        assert_eq!(
            problem_texts(&view)[2],
            "the copy of 10.0.0.3 is not in sync: it is catching up"
        );
        for (state, reason) in [(CopyState::Empty, "no data"), (CopyState::Loading, "copied")] {
            view.peers[1].copy = view.peers[1].copy.map(|it| DataCopy { state, ..it });
            assert!(problem_texts(&view)[2].contains(reason), "{:?}", problem_texts(&view));
        }
        view.peers[1].reachable = false;
        assert!(
            !problem_texts(&view).concat().contains("10.0.0.3"),
            "it is silent, and that is told"
        );
    }

    /// Whoever is asked, the same two are named.
    #[test]
    fn clocks_are_compared_with_each_other() {
        let mut view = healthy();
        (view.peers[0].clock_ahead_ms, view.peers[1].clock_ahead_ms) = (Some(-999), Some(0));
        assert_eq!(problem_texts(&view), [""; 0]);
        view.peers[1].clock_ahead_ms = Some(4_200);
        assert_eq!(
            problem_texts(&view),
            ["the clock of 10.0.0.3 is 5 s ahead of the clock of 10.0.0.2"]
        );
        view.peers[0].clock_ahead_ms = None;
        assert_eq!(
            problem_texts(&view),
            ["the clock of 10.0.0.3 is 4 s ahead of the clock of 10.0.0.1"]
        );
    }

    #[test]
    fn several_versions_are_reported() {
        let mut view = healthy();
        (view.peers[0].version, view.ranks_by_offset) = (None, true);
        if let Some(copy) = &mut view.peers[1].copy {
            copy.info.version = Version { major: 8, minor: 0, patch: 1 };
        }
        let own_problems = own_version();
        let nodes = format!("nodes of several versions run: {own_problems}, older");
        let ranking =
            "a node of an older version takes part: copies are compared by their offset alone";
        assert_eq!(
            problem_texts(&view),
            [&*nodes, ranking, "Redis servers of several versions run: 0.0.0, 8.0.1"]
        );
    }
}
