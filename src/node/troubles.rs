//! Problems of single nodes: detected for this one, reported by the others, and described in
//! sentences that are the same on every node.

use std::net::IpAddr;

use hive_discovery::{LookupOutcome, ServiceState};
use hive_election::{ElectionStatus, NodeProblem, NodeProblems};
use hive_redis::{BootFenceState, LocalRedisStatus, MemoryInfo};
use hive_status::problem::{Code, Problem, Severity};

use super::show::StatusSources;

/// Maximum number of nodes that a sentence names.
const MAX_NAMED_NODES: usize = 3;

/// The problems that this node reports to the others. `open`: other machines reach its peer port
/// and need no secret. `limit`: the memory limit of the local Redis in bytes; 0: unknown.
pub(super) fn detect_node_problems(
    sources: &StatusSources<'_>,
    is_unprotected: bool,
    memory_limit: u64,
) -> NodeProblems {
    let (has_redis, redis_status) = (!sources.view.witness, sources.redis);
    let (bad_settings, unusable) = classify_redis_problems(redis_status);
    let detected = [
        (NodeProblem::BootFence, has_redis && redis_status.boot_fence == BootFenceState::Missing),
        (NodeProblem::Memory, has_redis && is_memory_short(&redis_status.memory, memory_limit)),
        (NodeProblem::Dns, sources.dns.iter().any(is_dns_failing)),
        (NodeProblem::NoSecret, is_unprotected),
        (NodeProblem::SecretFile, sources.secret_problem.is_some()),
        (NodeProblem::Credentials, !sources.access_problems.is_empty()),
        (NodeProblem::Settings, has_redis && bad_settings),
        (
            NodeProblem::Redis,
            has_redis
                && (sources.view.redis_unreachable || redis_status.refuses_replicas() || unusable),
        ),
        (NodeProblem::Backup, sources.backup.problem.is_some()),
    ];
    let detected = detected.into_iter().filter_map(|(problem, applies)| applies.then_some(problem));
    detected.collect::<NodeProblems>().with_backup_flags(sources.backup.notes())
}

/// Whether the local Redis has settings that need care, and whether the node cannot use it should.
fn classify_redis_problems(redis_status: &LocalRedisStatus) -> (bool, bool) {
    let needs_attention = |it: &Problem| it.code.entry().severity == Severity::Notice;
    let has_warning = redis_status.problems.iter().any(needs_attention);
    let bad_settings = !redis_status.missing_flags.is_empty() || !redis_status.warnings.is_empty();
    (has_warning || bad_settings, !redis_status.problems.iter().all(needs_attention))
}

fn is_dns_failing(service: &ServiceState) -> bool {
    matches!(service.outcome, Some(LookupOutcome::Failed(_) | LookupOutcome::Partial(_)))
}

/// Whether a full copy may need more memory than there is: Redis forks for it, and holds every page
/// twice that is written during the copy. With `maxmemory` at half of the limit, a full Redis uses
/// slightly more than half.
fn is_memory_short(memory: &MemoryInfo, memory_limit: u64) -> bool {
    let available =
        [memory_limit, memory.total_system].into_iter().filter(|available| *available > 0).min();
    available.is_some_and(|available| memory.rss > available / 5 * 3)
}

/// The problems of all reachable nodes, by address.
pub(super) struct ReportedProblems {
    me: IpAddr,
    /// With the problems of each node, and whether its Redis answers.
    nodes: Vec<(IpAddr, NodeProblems, bool)>,
}

impl ReportedProblems {
    /// The problems of this node, at `me`, and of all reachable nodes.
    pub fn new(view: &ElectionStatus, me: IpAddr, own_problems: NodeProblems) -> ReportedProblems {
        let peers = view.peers.iter().filter(|peer| peer.reachable);
        let peers = peers.map(|peer| (peer.node.ip, peer.problems, peer.redis_responsive));
        let mut nodes: Vec<_> = peers.chain([(me, own_problems, view.redis_responsive)]).collect();
        nodes.sort_by_key(|(ip, ..)| *ip);
        ReportedProblems { me, nodes }
    }

    /// Each problem with the nodes that have it. Two kinds are left out, because other problems
    /// describe them better: problems of this node itself, and of a Redis that does not answer.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        NodeProblem::ALL.into_iter().filter_map(|problem| {
            let is_affected = |(ip, problems, redis_answers): &(IpAddr, NodeProblems, bool)| {
                let has_detail = has_local_detail(problem) && *ip == self.me;
                problems.contains(problem)
                    && !has_detail
                    && (problem != NodeProblem::Redis || *redis_answers)
            };
            let nodes: Vec<IpAddr> =
                self.nodes.iter().filter(|it| is_affected(it)).map(|it| it.0).collect();
            (!nodes.is_empty()).then(|| {
                Problem::new(problem_code(problem), &[&format_nodes(&nodes)]).with_nodes(nodes)
            })
        })
    }
}

/// Whether this node has a more detailed problem about the same thing.
fn has_local_detail(problem: NodeProblem) -> bool {
    match problem {
        NodeProblem::BootFence | NodeProblem::Memory | NodeProblem::Dns | NodeProblem::NoSecret => {
            false
        }
        NodeProblem::SecretFile | NodeProblem::Credentials => true,
        NodeProblem::Settings | NodeProblem::Redis | NodeProblem::Backup => true,
    }
}

fn format_nodes(nodes: &[IpAddr]) -> String {
    let named: Vec<String> = nodes.iter().take(MAX_NAMED_NODES).map(IpAddr::to_string).collect();
    let rest = match nodes.len().saturating_sub(MAX_NAMED_NODES) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    named.join(", ") + &rest
}

fn problem_code(problem: NodeProblem) -> Code {
    match problem {
        NodeProblem::BootFence => Code::NoBootFence,
        NodeProblem::Memory => Code::MemoryShort,
        NodeProblem::Dns => Code::DnsFailing,
        NodeProblem::NoSecret => Code::NoSecret,
        NodeProblem::SecretFile => Code::SecretFileElsewhere,
        NodeProblem::Credentials => Code::LoginElsewhere,
        NodeProblem::Settings => Code::SettingsElsewhere,
        NodeProblem::Redis => Code::RedisElsewhere,
        NodeProblem::Backup => Code::BackupElsewhere,
    }
}

#[cfg(test)]
mod tests {
    use hive_election::PeerState;
    use hive_election::examples::{election_status, node_id, peer};

    use super::*;

    const ME: u8 = 1;

    fn reported(own_problems: &[NodeProblem], second: NodeProblems) -> ReportedProblems {
        let peers = vec![PeerState { problems: second, ..peer(2, None) }, peer(3, Some(2))];
        let view = ElectionStatus { peers, redis_responsive: true, ..election_status(2, 2) };
        ReportedProblems::new(&view, node_id(ME).ip, own_problems.iter().copied().collect())
    }

    impl ReportedProblems {
        fn sentence(&self, problem: NodeProblem) -> Option<String> {
            self.problems().find(|it| it.code == problem_code(problem)).map(|it| it.to_string())
        }
    }

    fn only(problem: NodeProblem) -> NodeProblems {
        [problem].into_iter().collect()
    }

    #[test]
    fn every_node_with_a_problem_is_named() {
        let fence = NodeProblem::BootFence;
        let sentence = reported(&[], only(fence)).sentence(fence).expect("told");
        assert!(sentence.starts_with("the Redis of 10.0.0.2 has no boot fence"), "{sentence}");
        let sentence = reported(&[fence], only(fence)).sentence(fence).expect("told");
        assert!(sentence.starts_with("the Redis of 10.0.0.1, 10.0.0.2 has no"), "{sentence}");
        let healthy = reported(&[], NodeProblems::default());
        assert!(NodeProblem::ALL.into_iter().all(|problem| healthy.sentence(problem).is_none()));
        let newer = reported(&[], NodeProblems(!0x1ff));
        assert!(NodeProblem::ALL.into_iter().all(|problem| newer.sentence(problem).is_none()));
    }

    #[test]
    fn problems_with_local_detail_are_summarized_for_peers_only() {
        let settings = NodeProblem::Settings;
        assert_eq!(reported(&[settings], NodeProblems::default()).sentence(settings), None);
        let both = reported(&[settings], only(settings)).sentence(settings).expect("told");
        assert!(both.contains("of 10.0.0.2 need attention"), "{both}");
    }

    #[test]
    fn a_redis_that_does_not_answer_is_reported_once() {
        let mut all = reported(&[], only(NodeProblem::Redis));
        assert!(all.sentence(NodeProblem::Redis).is_some());
        all.nodes[1].2 = false;
        assert_eq!(all.sentence(NodeProblem::Redis), None);
    }

    /// Users that only the master has are no reason to look for a broken Redis.
    #[test]
    fn the_level_of_a_problem_decides_what_the_others_hear() {
        let with = |code, parts: &[&dyn std::fmt::Display]| {
            classify_redis_problems(&LocalRedisStatus {
                problems: vec![Problem::new(code, parts)],
                ..LocalRedisStatus::default()
            })
        };
        assert_eq!(classify_redis_problems(&LocalRedisStatus::default()), (false, false));
        assert_eq!(with(Code::UsersDiffer, &[&"bob is missing there"]), (true, false));
        assert_eq!(with(Code::MisConf, &[]), (false, true));
    }

    #[test]
    fn problems_of_an_unreachable_node_are_not_reported() {
        let silent = PeerState { problems: NodeProblems(1), reachable: false, ..peer(2, None) };
        let view = ElectionStatus { peers: vec![silent], ..election_status(2, 2) };
        let all = ReportedProblems::new(&view, node_id(ME).ip, NodeProblems::default());
        assert_eq!(all.sentence(NodeProblem::BootFence), None);
    }

    #[test]
    fn a_sentence_about_many_stays_short() {
        let many: Vec<IpAddr> = (1..=50).map(|host| node_id(host).ip).collect();
        assert_eq!(format_nodes(&many), "10.0.0.1, 10.0.0.2, 10.0.0.3 and 47 more");
        assert_eq!(format_nodes(&many[..3]), "10.0.0.1, 10.0.0.2, 10.0.0.3");
    }

    #[test]
    fn a_redis_that_could_not_fork_is_short_of_memory() {
        let memory = |resident, system| MemoryInfo {
            rss: resident,
            total_system: system,
            ..MemoryInfo::default()
        };
        assert!(!is_memory_short(&memory(600, 1000), 0));
        assert!(is_memory_short(&memory(601, 1000), 0));
        assert!(!is_memory_short(&memory(601, 0), 0), "not stated");
    }

    /// Its container is smaller than the machine, as a rule; where it is not, the machine counts.
    #[test]
    fn the_smaller_of_container_and_machine_memory_is_the_limit() {
        let memory = MemoryInfo { rss: 601, total_system: 8000, ..MemoryInfo::default() };
        assert!(!is_memory_short(&memory, 0));
        assert!(is_memory_short(&memory, 1000));
        assert!(!is_memory_short(&memory, 1005));
        assert!(is_memory_short(&MemoryInfo { total_system: 1000, ..memory }, 8000));
        assert!(is_memory_short(&MemoryInfo { total_system: 0, ..memory }, 1000));
        assert!(!is_memory_short(&MemoryInfo { rss: 600, ..memory }, 1000));
    }
}
