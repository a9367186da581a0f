//! The problems in the status of a cluster. The sidecars report some of them, and the others only
//! show when their reports are compared.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hive_status::problem::{Code, Problem};

use crate::identity::Shard;
use crate::peers::{FetchError, Survey};
use crate::report::{Report, Server};
use crate::status::{ClusterStatus, NodeState, ShardStatus};

/// The waits that every start and every resize has.
const NORMAL_WAITS: [Code; 5] = [
    Code::ClusterShortWait,
    Code::ClusterReplicaBehind,
    Code::ClusterWaitsForAll,
    Code::ClusterResizeWaits,
    Code::ClusterShardsDiffer,
];

/// What the problems are found in.
pub(crate) struct Findings<'a> {
    pub status: &'a ClusterStatus,
    pub me: &'a Report,
    pub nodes_per_shard: usize,
    pub reports: &'a [&'a Report],
    pub survey: &'a Survey,
}

/// The notes of a report, or its problems.
pub(crate) fn reported_by(report: &Report, notes: bool) -> impl Iterator<Item = Problem> {
    let texts = report.coded_texts().into_iter();
    let texts = texts.filter(move |(_, text)| report.notes.contains(text) == notes);
    texts.map(|(code, text)| of_node(report, code, text))
}

fn of_node(report: &Report, code: Code, text: &str) -> Problem {
    let mut problem = Problem::with_text(code, format!("{}: {text}", report.member));
    problem.is_in_progress = report.has_just_changed && NORMAL_WAITS.contains(&code);
    problem.with_members([&report.member]).with_nodes([report.ip])
}

impl Findings<'_> {
    pub fn problems(&self) -> Vec<Problem> {
        let wanted_shards = self.status.wanted_shards;
        let mut problems = Vec::from_iter(self.missing_majority());
        let shards = self.status.shards.iter().filter(|it| self.is_needed(it));
        problems.extend(shards.flat_map(|shard| self.missing_copies(shard)));
        problems.extend(self.stuck_rollout());
        problems.extend(self.different_tls());
        problems.extend(self.different_libraries());
        // An address that does not answer is only a problem if its shard lacks a copy.
        if !problems.is_empty() {
            problems.extend(self.ignored_reports());
        }
        for report in self.reports {
            problems.extend(reported_by(report, false).map(|it| self.widen(it, report.shard)));
            if report.shards != wanted_shards {
                let other =
                    Problem::new(Code::ClusterShardsDiffer, &[&report.shards, &wanted_shards]);
                let mut problem = of_node(report, other.code, &other);
                problem.is_in_progress |= self.me.has_just_changed;
                problems.push(problem);
            }
        }
        problems
    }

    /// A problem can only be the cause of another if they share a node. So a wait for other nodes
    /// concerns these nodes too.
    fn widen(&self, problem: Problem, shard: Shard) -> Problem {
        use Code::*;
        match problem.code {
            ClusterWaitsForAll | ClusterNoMajority | ClusterResizeWaits => problem.with_nodes([]),
            ClusterWaitsForMember
            | ClusterDataWithheld
            | ClusterFailover
            | ClusterMasterUnreachable => problem.with_nodes(self.addresses(shard)),
            // The master reports this too, but the steps are for the replica in the message.
            ClusterIncomparable => {
                let mut names = self.reports.iter().map(|it| &*it.member);
                let replica = names.find(|name| problem.contains(&format!("memory of {name} ")));
                problem.with_members([replica.unwrap_or_default()])
            }
            _ => problem,
        }
    }

    /// The addresses of the members of a shard. A member that does not answer has its last address.
    fn addresses(&self, shard: Shard) -> BTreeSet<IpAddr> {
        let nodes = self.servers().flat_map(|server| server.table.nodes());
        let known = nodes.filter(|node| node.shard() == shard).filter_map(|node| node.ip);
        known.chain(self.reports.iter().filter(|it| it.shard == shard).map(|it| it.ip)).collect()
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        self.reports.iter().filter_map(|report| report.server())
    }

    /// The names of all members of a shard, if they are numbered like the pods of the chart:
    /// `NAME-SHARD-0`, `NAME-SHARD-1` and so on.
    fn member_names(&self, shard: &ShardStatus) -> Option<Vec<String>> {
        let (stem, ordinal) = self.me.member.rsplit_once('-')?;
        ordinal.parse::<usize>().ok()?;
        let stem = format!("{}{}-", stem.strip_suffix(&self.me.shard.to_string())?, shard.shard);
        let names = (0..self.nodes_per_shard).map(|ordinal| format!("{stem}{ordinal}"));
        shard.nodes.iter().all(|node| node.name.starts_with(&stem)).then(|| names.collect())
    }

    /// The names of the members that a shard needs, and that do not answer.
    pub fn missing_members(&self, shard: &ShardStatus) -> Vec<String> {
        let names = self.member_names(shard).filter(|_| self.is_needed(shard));
        let mut names = names.unwrap_or_default();
        names.retain(|name| shard.nodes.iter().all(|node| node.name != *name));
        names
    }

    fn is_needed(&self, shard: &ShardStatus) -> bool {
        shard.shard < self.status.wanted_shards || shard.slots > 0
    }

    fn missing_copies(&self, shard: &ShardStatus) -> Vec<Problem> {
        let (number, copies, wanted) = (shard.shard, shard.copies(), self.nodes_per_shard);
        let answering: BTreeSet<&String> = shard.nodes.iter().map(|node| &node.name).collect();
        let missing =
            |who: &str| Problem::new(Code::ClusterPodMissing, &[&number, &copies, &wanted, &who]);
        let names = self.missing_members(shard);
        let mut problems = if copies >= wanted {
            Vec::new()
        } else if answering.len() >= wanted {
            let idle = shard.nodes.iter().filter(|it| !it.is_in_service()).map(|it| &it.name);
            let problem = Problem::new(Code::ClusterCopyMissing, &[&number, &copies, &wanted]);
            vec![problem.with_members(idle)]
        } else if names.is_empty() {
            vec![missing("a member").with_members([""])]
        } else {
            names.iter().map(|name| missing(name).with_members([name])).collect()
        };
        // Nothing shows whether the pods were removed too early, or are down in the middle of a shrink.
        if number >= self.status.wanted_shards && answering.is_empty() {
            problems.push(Problem::new(Code::ClusterShardRemoved, &[&number, &shard.slots]));
        }
        problems.into_iter().map(|problem| problem.with_nodes(self.addresses(number))).collect()
    }

    /// A dead machine can leave only the highest pods too. But then the cluster has formed before,
    /// and no pod answers with another secret.
    fn stuck_rollout(&self) -> Option<Problem> {
        let is_new = self.status.shards.iter().all(|shard| shard.slots == 0);
        let has_other_secret = self.survey.values().any(|it| *it == Err(FetchError::OtherSecret));
        let mut stuck = Vec::new();
        for shard in self.status.shards.iter().take(self.status.wanted_shards.into()) {
            let mut names = self.member_names(shard)?;
            let highest = names.pop()?;
            let mut working = shard.nodes.iter().filter(|node| node.state != NodeState::Down);
            let (first, second) = (working.next()?, working.next());
            if first.name != highest || first.state != NodeState::Closed || second.is_some() {
                return None;
            }
            stuck.extend(names);
        }
        (!stuck.is_empty() && (is_new || has_other_secret)).then(|| {
            Problem::new(Code::ClusterRolloutStuck, &[&stuck.join(", ")]).with_members(stuck)
        })
    }

    fn ignored_reports(&self) -> impl Iterator<Item = Problem> {
        self.survey.iter().filter_map(|(ip, result)| {
            let error = result.as_ref().err()?;
            let problem = |code| Problem::with_text(code, format!("the sidecar at {ip} {error}"));
            match error {
                FetchError::NoAnswer => None,
                // `dev` forwards the port of a dead node to one that also answers at its own address.
                FetchError::OtherAddress(own)
                    if self.survey.get(own).is_some_and(Result::is_ok) =>
                {
                    None
                }
                // Its shard is not known, so it may be any of the missing pods.
                FetchError::OtherSecret => Some(problem(Code::ClusterOtherSecret)),
                _ => Some(problem(Code::ClusterReportIgnored).with_nodes([*ip])),
            }
        })
    }

    /// The cause of an outage of all slots, if no node that answers has a majority.
    fn missing_majority(&self) -> Option<Problem> {
        let count_masters = |server: &Server| {
            let masters = || server.table.nodes().filter(|node| node.has_slots());
            (masters().filter(|node| node.is_suspected()).count(), masters().count())
        };
        let (silent, all) = self.servers().map(count_masters).filter(|(_, all)| *all > 0).min()?;
        (silent * 2 >= all).then(|| Problem::new(Code::ClusterNoMajority, &[&silent, &all]))
    }

    fn different_tls(&self) -> Option<Problem> {
        let find = |has_tls| self.reports.iter().find(|it| it.has_tls == Some(has_tls));
        Some(Problem::new(Code::ClusterTlsDiffers, &[&find(true)?.member, &find(false)?.member]))
    }

    fn different_libraries(&self) -> Option<Problem> {
        let mut masters = self.reports.iter().filter_map(|report| {
            let server = report.server().filter(|it| it.open && it.table.myself.has_slots())?;
            Some((&report.member, server.libraries.as_ref()?))
        });
        let (first, wanted) = masters.next()?;
        let (other, found) = masters.find(|(_, libraries)| *libraries != wanted)?;
        let name =
            wanted.keys().chain(found.keys()).find(|it| wanted.get(*it) != found.get(*it))?;
        Some(Problem::new(Code::ClusterLibrariesDiffer, &[first, other, name]))
    }
}
