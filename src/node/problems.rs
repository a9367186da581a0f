//! Finds the problems of the hive, as far as this node knows them. Nodes that hear all others find
//! the same problems of the whole hive.

mod copies;
mod replaced;
mod standby;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

pub(super) use copies::is_stopping;
use copies::{Holder, holders, missing, of_copies};
use hive_election::{
    ADDRESSES_MAX, MembersView, NodeId, Route, SyncView, Troubles, View, WaitsFor,
};
use hive_redis::Facts;
use hive_status::problem::{Code, Problem};
use hive_status::timestamp;
use replaced::replaced;
pub(super) use replaced::{Needed, has_seen_all_replaced};
use standby::of_standby;

use super::settings::own_version;
use super::show::{Shown, Sources};
use super::troubles::Heard;
use crate::node::timing::NEVER_HEARD;

/// With a larger difference between the clocks, the logs of two nodes are hard to compare. Messages
/// take far less time.
const CLOCKS_MS: i64 = 1_000;

/// All problems, in no particular order. `own` are the problems of this node.
pub(super) fn problems(from: &Sources<'_>, shown: &Shown, own: Troubles) -> Vec<Problem> {
    let (view, me) = (&from.view, shown.me.ip);
    let holders = holders(view, me);
    let site = from.standby.as_ref();
    let replaced = replaced(view, shown.needed());
    let mut problems = of_service(view, me, shown.quorum, site.is_some());
    problems.extend(waits(view, me));
    if !view.witness {
        problems.extend(of_the_local_redis(from.facts).map(|it| it.of([me])));
    }
    problems.extend(of_the_outside(view, from.facts, me));
    problems.extend(from.access.iter().cloned().map(|it| it.of([me])));
    problems.extend(from.secret.iter().cloned().map(|it| it.of([me])));
    problems.extend(from.backup.problem.iter().cloned().map(|it| it.of([me])));
    problems.extend(from.import.iter().chain(&from.other_backups).cloned());
    problems.extend(site.and_then(|site| of_standby(site, from.behind.as_deref(), &holders)));
    problems.extend(of_copies(&holders, view, &replaced, site.is_some()));
    let refused = from.refused.iter();
    problems.extend(refused.map(|(ip, why)| Problem::new(Code::PeerRefused, &[ip, why]).of([*ip])));
    problems.extend(view.members.iter().flat_map(|members| of_members(members, me)));
    problems.extend(view.sync.and_then(of_sync));
    problems.extend(of_silent_nodes(view, &replaced));
    problems.extend(too_many(from.dns.iter().flat_map(|service| &service.addresses)));
    problems.extend(Heard::new(view, me, own).problems());
    problems.extend(of_clocks(view, me));
    problems.extend(of_versions(view, &holders));
    problems
}

/// There are more addresses than nodes connect to.
fn too_many<'a>(listed: impl Iterator<Item = &'a IpAddr>) -> Option<Problem> {
    let listed: BTreeSet<_> = listed.collect();
    let parts: [&dyn Display; 2] = [&listed.len(), &ADDRESSES_MAX];
    (listed.len() > ADDRESSES_MAX).then(|| Problem::new(Code::TooManyAddresses, &parts))
}

/// Problems that clients notice, and states that an operator has ordered. `standby`: a standby site refuses its clients.
fn of_service(view: &View, me: IpAddr, quorum: u32, standby: bool) -> Vec<Problem> {
    let mut problems = Vec::new();
    if view.leadership.is_none() {
        problems.push(Problem::new(Code::NoLeader, &[]));
    }
    match view.route {
        Route::Hold => problems.push(Problem::new(Code::ClientsHeld, &[&me])),
        Route::Refuse { .. } if !standby => {
            problems.push(Problem::new(Code::ClientsRefused, &[&me]));
        }
        Route::Refuse { .. } | Route::Forward { .. } | Route::Held { .. } => {}
    }
    if quorum > 1 && view.leadership.is_some() && view.lease.is_none() {
        problems.push(Problem::new(Code::NoLease, &[&quorum]));
    }
    if view.stopping && !view.change.is_empty() {
        problems.push(Problem::new(Code::Stopping, &[&view.change]));
    }
    if view.handed_over {
        // The pause belongs to it, and must not be ended by mistake.
        problems.push(Problem::new(Code::HandedOver, &[]));
    } else if view.paused {
        let until = match view.pause_ends {
            // To the second.
            Some(ends) => timestamp(ends.0).split('.').next().unwrap_or_default().to_owned() + "Z",
            None => "`redis-hive resume`".to_owned(),
        };
        problems.push(Problem::new(Code::Paused, &[&until]));
    }
    problems
}

/// Why this node is not ready, and becomes master only if no other can.
fn of_the_outside(view: &View, facts: &Facts, me: IpAddr) -> Option<Problem> {
    let shut = || facts.shut.clone().unwrap_or_else(|| Problem::new(Code::RedisIsolated, &[&me]));
    (view.shut || facts.refuses_replicas()).then(|| shut().of([me]))
}

/// Why this node neither leads nor has a leader.
fn waits(view: &View, me: IpAddr) -> Option<Problem> {
    let why = &view.waiting.text;
    let code = match view.waiting.what {
        _ if why.is_empty() => return None,
        // Pause mode has a problem of its own.
        WaitsFor::Nothing | WaitsFor::Resume => return None,
        WaitsFor::Epoch => return Some(Problem::new(Code::NoEpoch, &[&me])),
        WaitsFor::Dns => Code::WaitsForDns,
        WaitsFor::Node => Code::WaitsForNode,
        WaitsFor::Itself => Code::CannotLead,
        WaitsFor::Quorum => Code::NoQuorum,
        WaitsFor::Copies => Code::NoCopies,
        WaitsFor::History => Code::OtherHistory,
    };
    Some(Problem::new(code, &[&me, why]))
}

fn of_sync(sync: SyncView) -> Option<Problem> {
    if !sync.in_force {
        return Some(Problem::new(Code::SyncPending, &[]));
    }
    let few = sync.confirming < sync.needed;
    few.then(|| Problem::new(Code::WritesWait, &[&sync.confirming, &sync.needed]))
}

fn of_members(members: &MembersView, me: IpAddr) -> Vec<Problem> {
    let named =
        |code, (node, name): &(NodeId, String)| Problem::new(code, &[&node.ip, name]).of([node.ip]);
    let twice = members.same_name.iter().map(|it| named(Code::MemberTwice, it));
    let unlisted = members.unlisted.iter().map(|it| named(Code::MemberUnlisted, it));
    let conflicting = members
        .conflicting
        .iter()
        .map(|node| Problem::new(Code::MembersConflict, &[&node.ip, &me]).of([node.ip, me]));
    let pending = members
        .without_list
        .iter()
        .map(|node| Problem::new(Code::MembersPending, &[&node.ip]).of([node.ip]));
    twice.chain(conflicting).chain(pending).chain(unlisted).collect()
}

fn of_silent_nodes(view: &View, replaced: &[NodeId]) -> impl Iterator<Item = Problem> {
    // A new pod is listed before its sidecar runs.
    let unheard = view
        .unheard
        .iter()
        .filter(|(node, since)| *since >= NEVER_HEARD && !replaced.contains(node));
    let unheard = unheard.map(|(node, since)| {
        Problem::new(Code::NodeSilent, &[node, &since.as_secs()]).of([node.ip])
    });
    let missing = missing(view).filter(|peer| !replaced.contains(&peer.node)).map(|peer| {
        let node = &peer.node;
        let problem = match peer.heard {
            true => Problem::new(Code::NodeDeaf, &[node]),
            false => Problem::new(Code::NodeSilent, &[node, &peer.silent_for.as_secs().max(1)]),
        };
        problem.of([node.ip])
    });
    missing.chain(unheard)
}

fn of_the_local_redis(facts: &Facts) -> impl Iterator<Item = Problem> {
    let flags = facts.missing_flags.iter();
    let flags = flags.map(|flag| Problem::new(Code::MissingFlag, &[flag]));
    facts.problems.iter().chain(&facts.warnings).cloned().chain(flags)
}

/// The two clocks with the largest difference.
fn of_clocks(view: &View, me: IpAddr) -> Option<Problem> {
    let heard = view.peers.iter().filter(|peer| peer.reachable);
    let ahead = heard.filter_map(|peer| Some((peer.clock_ahead_ms?, peer.node.ip)));
    let clocks: Vec<(i64, IpAddr)> = ahead.chain([(0, me)]).collect();
    let ((first, behind), (last, ahead)) = (clocks.iter().min()?, clocks.iter().max()?);
    let apart = last.saturating_sub(*first);
    (apart >= CLOCKS_MS)
        .then(|| Problem::new(Code::ClocksDiffer, &[ahead, &(apart / 1000), behind]))
}

/// Different versions mean that an upgrade is in progress, or was never finished.
fn of_versions(view: &View, holders: &[Holder]) -> Vec<Problem> {
    let heard = view.peers.iter().filter(|peer| peer.reachable);
    let others = heard.map(|peer| match peer.version {
        Some(version) => version.to_string(),
        None => "older".to_owned(),
    });
    let nodes: BTreeSet<String> = others.chain([own_version().to_string()]).collect();
    let copies = holders.iter().filter_map(|holder| holder.copy);
    let servers: BTreeSet<String> = copies.map(|copy| copy.passport.version.to_string()).collect();
    let told = |code, all: BTreeSet<String>| {
        Problem::new(code, &[&all.into_iter().collect::<Vec<_>>().join(", ")])
    };
    let mut problems = Vec::new();
    if nodes.len() > 1 {
        problems.push(told(Code::VersionsDiffer, nodes));
    }
    if view.by_offset {
        problems.push(Problem::new(Code::RankedByOffset, &[]));
    }
    if servers.len() > 1 {
        problems.push(told(Code::ServersDiffer, servers));
    }
    problems
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hive_election::examples::{copy, id_of, peer, view};
    use hive_election::{Copy, CopyState, PeerView, Version};

    use super::copies::{LAG_MIB, MIB};
    use super::*;
    use crate::node::timing::RETURNS_WITHIN;

    const ME: u8 = 1;

    /// 10.0.0.1 follows 10.0.0.2, as 10.0.0.3 does.
    fn healthy() -> View {
        let known = [peer(2, None), peer(3, Some(2))];
        let peers = known.map(|it| PeerView { version: Some(own_version()), ..it });
        let copy = Some(copy(ME, Some(2)));
        View { copy, redis_answers: true, peers: peers.into(), ..view(2, 2) }
    }

    fn told(view: &View) -> Vec<String> {
        let me = id_of(ME).ip;
        let holders = holders(view, me);
        let mut all = of_copies(&holders, view, &[], false);
        all.extend(of_clocks(view, me));
        all.extend(of_versions(view, &holders));
        all.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_listed_address_without_a_node_is_named() {
        let mut view = healthy();
        view.unheard = vec![(id_of(7), Duration::from_secs(30)), (id_of(8), NEVER_HEARD / 2)];
        let told: Vec<String> = of_silent_nodes(&view, &[]).map(|it| it.to_string()).collect();
        assert_eq!(told.len(), 1, "{told:?}");
        assert!(told[0].starts_with(&format!("{} has been silent for 30 s", id_of(7))), "{told:?}");
    }

    /// A machine that does not come back from a restart.
    #[test]
    fn a_fixed_node_that_does_not_return_is_named() {
        let mut view = healthy();
        let third = &mut view.peers[1];
        (third.reachable, third.heard, third.stopping) = (false, false, true);
        assert_eq!(of_silent_nodes(&view, &[]).count(), 0, "it may return");
        view.peers[1].silent_for = RETURNS_WITHIN;
        let told: Vec<String> = of_silent_nodes(&view, &[]).map(|it| it.to_string()).collect();
        assert_eq!(told, [format!("{} has been silent for 900 s and is still listed", id_of(3))]);
    }

    #[test]
    fn addresses_that_are_left_out_are_told() {
        let listed: Vec<IpAddr> = (0..=ADDRESSES_MAX as u32)
            .map(|number| std::net::Ipv4Addr::from(0x0a00_0000 + number).into())
            .collect();
        assert_eq!(too_many(listed[1..].iter().chain(&listed[1..])), None);
        let told = too_many(listed.iter()).expect("one is left out");
        assert!(told.starts_with("DNS lists 257 addresses"), "{told}");
    }

    #[test]
    fn members_that_do_not_count_are_named() {
        let members = MembersView {
            same_name: vec![(id_of(1), "redis-0".to_owned()), (id_of(4), "redis-0".to_owned())],
            conflicting: vec![id_of(2)],
            without_list: vec![id_of(3)],
            unlisted: vec![(id_of(5), "redis-7".to_owned())],
            ..MembersView::default()
        };
        let told: Vec<String> =
            of_members(&members, id_of(ME).ip).iter().map(ToString::to_string).collect();
        assert_eq!(told.len(), 5, "{told:?}");
        assert!(told[0].starts_with("10.0.0.1 has the name redis-0"), "{told:?}");
        assert!(told[2].contains("of 10.0.0.2 conflict with those of 10.0.0.1"), "{told:?}");
        assert_eq!(told[3], "--members is not yet in force: 10.0.0.3 has no list");
        assert!(told[4].starts_with("10.0.0.5 (redis-7) is not listed"), "{told:?}");
    }

    #[test]
    fn copies_are_counted_beside_the_nodes_that_could_have_one() {
        const ONE: &str =
            "only one replica is in sync: after the next failure the data is in one place";
        assert_eq!(told(&healthy()), [""; 0]);
        let third = |bend: fn(&mut PeerView)| {
            let mut view = healthy();
            bend(&mut view.peers[1]);
            told(&view)
        };
        assert_eq!(third(|it| it.reachable = false), [ONE]);
        assert_eq!(third(|it| (it.reachable, it.listed) = (false, false)), [""; 0], "replaced");
        assert_eq!(third(|it| (it.reachable, it.stopping) = (false, true)), [""; 0], "scaled down");
        let late = |it: &mut PeerView| {
            (it.reachable, it.stopping, it.silent_for) = (false, true, RETURNS_WITHIN);
        };
        assert_eq!(third(late), [ONE], "--peer still lists it");
        assert_eq!(third(|it| (it.witness, it.copy) = (true, None)), [""; 0]);
        let mut two = healthy();
        two.peers.pop();
        assert_eq!(told(&two), [""; 0], "set up as two");
        two.peers.clear();
        assert_eq!(told(&two), ["no replica is in sync: the data is in one place"]);
        two.leadership = None;
        assert_eq!(told(&two), [""; 0], "an election says enough");
    }

    #[test]
    fn each_copy_that_is_behind_is_named_from_every_hive() {
        let mut view = healthy();
        view.redis_answers = false;
        view.master_offset = Some(1_000 + (LAG_MIB + 1) * MIB);
        view.peers[0].copy = Some(copy(2, None)).map(|it| Copy { offset: u64::MAX, ..it });
        let lagging = told(&view);
        assert_eq!(lagging[0], "the Redis of 10.0.0.1 does not answer");
        assert_eq!(lagging[2], "the copy of 10.0.0.3 is more than 64 MiB behind");
        view.peers[1].copy = view.peers[1].copy.map(|it| Copy { current: false, ..it });
        assert_eq!(told(&view)[2], "the copy of 10.0.0.3 is not in sync: it is catching up");
        for (state, why) in [(CopyState::Blank, "no data"), (CopyState::Coming, "copied")] {
            view.peers[1].copy = view.peers[1].copy.map(|it| Copy { state, ..it });
            assert!(told(&view)[2].contains(why), "{:?}", told(&view));
        }
        view.peers[1].reachable = false;
        assert!(!told(&view).concat().contains("10.0.0.3"), "it is silent, and that is told");
    }

    /// Whoever is asked, the same two are named.
    #[test]
    fn clocks_are_compared_with_each_other() {
        let mut view = healthy();
        (view.peers[0].clock_ahead_ms, view.peers[1].clock_ahead_ms) = (Some(-999), Some(0));
        assert_eq!(told(&view), [""; 0]);
        view.peers[1].clock_ahead_ms = Some(4_200);
        assert_eq!(told(&view), ["the clock of 10.0.0.3 is 5 s ahead of the clock of 10.0.0.2"]);
        view.peers[0].clock_ahead_ms = None;
        assert_eq!(told(&view), ["the clock of 10.0.0.3 is 4 s ahead of the clock of 10.0.0.1"]);
    }

    #[test]
    fn several_versions_are_told() {
        let mut view = healthy();
        (view.peers[0].version, view.by_offset) = (None, true);
        if let Some(copy) = &mut view.peers[1].copy {
            copy.passport.version = Version { major: 8, minor: 0, patch: 1 };
        }
        let own = own_version();
        let nodes = format!("nodes of several versions run: {own}, older");
        let ranking =
            "a node of an older version takes part: copies are compared by their offset alone";
        assert_eq!(
            told(&view),
            [&*nodes, ranking, "Redis servers of several versions run: 0.0.0, 8.0.1"]
        );
    }
}
