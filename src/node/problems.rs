//! Finds the problems that `/status` lists: those that only this node can see, such as a setting of
//! its Redis, and with `hive_status::hive_problems` those of the whole hive.
//!
//! A problem of this node travels as a flag in its heartbeats ([`NodeProblems`]), so that every node
//! can name the affected nodes. The texts and causes of the problems are in `hive_status`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hive_config::Config;
use hive_discovery::{LookupOutcome, ServiceState};
use hive_election::{
    DataCopy, ElectionStatus, MAX_ADDRESSES, NodeProblem, NodeProblems, PeerState, RedisRole,
    WriteFacts,
};
use hive_redis::client::Endpoint;
use hive_redis::{BootFenceState, LocalRedisStatus, MemoryInfo, VolumeStatus};
use hive_status::data_set::DataSetStatus;
use hive_status::hive_problems::{
    HiveRequirements, HiveSettings, format_nodes, has_seen_all_replaced, standby_problem,
};
use hive_status::problem::{Code, Problem, Severity};

use super::status_snapshot::NodeSnapshot;

const MIB: u64 = 1 << 20;

/// The default of `min-replicas-max-lag`: the master does not count a replica that is silent for
/// longer.
const MAX_REPLICA_SILENCE: Duration = Duration::from_secs(10);

/// After a full sync nothing is recorded until Redis has rewritten its AOF, so that gets some time.
const MAX_UNRECORDED_TIME: Duration = Duration::from_secs(10);

/// The settings of a node that decide what counts as a problem.
pub(super) struct ProblemDetector {
    me: IpAddr,
    pub hive: HiveSettings,
    /// Other machines can reach the peer port without a secret.
    is_unprotected: bool,
    /// `--redis-memory-limit` in bytes; 0 if not set.
    memory_limit: u64,
}

impl ProblemDetector {
    pub fn new(me: IpAddr, config: &Config) -> ProblemDetector {
        ProblemDetector {
            me,
            hive: HiveSettings {
                member_name: config.member_name.clone(),
                machine: config.place.machine.clone(),
                requirements: HiveRequirements {
                    quorum: config.quorum,
                    members: config.members.len(),
                },
            },
            is_unprotected: config.is_open(),
            memory_limit: config.redis_memory_limit,
        }
    }

    /// The flags that this node sends to the other nodes in its heartbeats.
    pub fn own_problems(&self, snapshot: &NodeSnapshot) -> NodeProblems {
        let (has_redis, redis_status) = (!snapshot.view.witness, &snapshot.redis);
        let (bad_settings, unusable) = classify_redis_problems(redis_status);
        // A master reports the formats of its replicas too.
        let is_replica = snapshot.view.copy.is_none_or(|it| it.info.role == RedisRole::Replica);
        let is_own_format = |it: &Problem| it.code == Code::CopyFormat && is_replica;
        let detected = [
            (
                NodeProblem::BootFence,
                has_redis && redis_status.boot_fence == BootFenceState::Missing,
            ),
            (
                NodeProblem::Memory,
                has_redis && is_memory_short(&redis_status.memory, self.memory_limit),
            ),
            (NodeProblem::Dns, snapshot.dns.iter().any(is_dns_failing)),
            (NodeProblem::NoSecret, self.is_unprotected),
            (NodeProblem::SecretFile, snapshot.secret_problem.is_some()),
            (NodeProblem::Credentials, !snapshot.access_problems.is_empty()),
            (NodeProblem::Settings, has_redis && bad_settings),
            (
                NodeProblem::Redis,
                has_redis
                    && (snapshot.view.redis_unreachable
                        || redis_status.refuses_replicas()
                        || unusable),
            ),
            (NodeProblem::Backup, snapshot.dataset.backup.problem.is_some()),
            (NodeProblem::Writes, snapshot.view.is_refusing_master(write_facts(snapshot))),
            (NodeProblem::Disk, !self.disk_problems(redis_status).is_empty()),
            (NodeProblem::ClientMemory, redis_status.client_memory.is_some()),
            (NodeProblem::Restarts, redis_status.keeps_restarting),
            (
                NodeProblem::SyncBuffer,
                redis_status.problems.iter().any(|it| it.code == Code::SyncBufferLimit),
            ),
            (NodeProblem::Format, redis_status.problems.iter().any(is_own_format)),
            (NodeProblem::Rescued, redis_status.volume.iter().any(|it| it.kept().next().is_some())),
        ];
        let detected =
            detected.into_iter().filter_map(|(problem, applies)| applies.then_some(problem));
        detected
            .collect::<NodeProblems>()
            .with_backup_flags(snapshot.dataset.backup.flags())
            .with_all_replaced(has_seen_all_replaced(&snapshot.view, self.hive.requirements))
    }

    fn disk_problems(&self, redis_status: &LocalRedisStatus) -> Vec<Problem> {
        let volume = redis_status.volume.as_ref();
        volume.map(|volume| disk_problems(volume, self.me, Instant::now())).unwrap_or_default()
    }

    /// All problems, in no particular order. `own_problems` comes from
    /// [`ProblemDetector::own_problems`].
    pub fn all_problems(
        &self,
        snapshot: &NodeSnapshot,
        own_problems: NodeProblems,
    ) -> Vec<Problem> {
        let (view, me) = (&snapshot.view, self.me);
        let dataset = &snapshot.dataset;
        let standby = dataset.standby.as_ref();
        let mut problems =
            self.hive.problems(view, write_facts(snapshot), own_problems, standby.is_some());
        problems
            .extend(queued_sync_problem(view, &snapshot.redis).filter(|_| view.redis_responsive));
        if !view.witness {
            problems.extend(local_redis_problems(&snapshot.redis).map(|it| it.with_nodes([me])));
        }
        let loss = view.history.and_then(|history| DataSetStatus::from(history).loss);
        problems.extend(loss.map(|loss| Problem::with_text(Code::DataLost, loss.text)));
        problems.extend(snapshot.refused_clients.clone());
        problems.extend(self.disk_problems(&snapshot.redis));
        let kept = snapshot.redis.volume.iter().flat_map(VolumeStatus::kept);
        problems
            .extend(kept.map(|it| Problem::new(Code::RescuedWrites, &[&me, it]).with_nodes([me])));
        problems.extend(peer_login_problem(view, &snapshot.redis));
        problems.extend(isolation_problem(view, &snapshot.redis, me));
        problems.extend(snapshot.access_problems.iter().cloned().map(|it| it.with_nodes([me])));
        problems.extend(snapshot.secret_problem.iter().cloned().map(|it| it.with_nodes([me])));
        problems.extend(dataset.backup.problem.iter().cloned().map(|it| it.with_nodes([me])));
        problems.extend(dataset.import_problem.iter().chain(&dataset.restore_problem).cloned());
        problems.extend(standby.and_then(|standby| {
            standby_problem(standby, dataset.standby_lag_reason.as_deref(), view)
        }));
        let refused = snapshot.refused_peers.iter();
        problems.extend(
            refused.map(|(ip, reason)| {
                Problem::new(Code::PeerRefused, &[ip, reason]).with_nodes([*ip])
            }),
        );
        problems.extend(address_limit_problem(
            snapshot.dns.iter().flat_map(|service| &service.addresses),
        ));
        problems
    }
}

fn write_facts(snapshot: &NodeSnapshot) -> WriteFacts {
    let (redis, volume) = (&snapshot.redis, snapshot.redis.volume.as_ref());
    let is_refusal = |it: &Problem| matches!(it.code, Code::MemoryFull | Code::MisConf);
    let connected = redis.replica_ack_ages.iter().filter(|(_, age)| *age <= MAX_REPLICA_SILENCE);
    WriteFacts {
        redis_refuses: redis.problems.iter().any(is_refusal)
            || redis.memory.is_full()
            || volume.is_some_and(|volume| volume.write_fails),
        connected_replicas: redis.good_replicas.unwrap_or(connected.count() as u32),
        min_replicas: redis.min_replicas,
        fsyncs_always: volume.is_some_and(|volume| volume.fsync_always),
        unconfirmed_for: snapshot.unconfirmed_for,
    }
}

/// Reports the peers whose Redis refuses this node, although their own sidecars can use it.
fn peer_login_problem(view: &ElectionStatus, redis_status: &LocalRedisStatus) -> Option<Problem> {
    let peers = view.peers.iter().filter(|peer| peer.reachable && peer.redis_responsive);
    let refusal = |peer: &PeerState| {
        let server = Endpoint::from(peer.redis?).to_string();
        Some((peer.node.ip, redis_status.refused_logins.get(&server)?))
    };
    let (nodes, reasons): (Vec<IpAddr>, Vec<&String>) = peers.filter_map(refusal).unzip();
    let parts: [&dyn Display; 3] = [&view.me.ip, &format_nodes(&nodes), reasons.first()?];
    Some(Problem::new(Code::PeerLogin, &parts).with_nodes(nodes.into_iter().chain([view.me.ip])))
}

fn local_redis_problems(redis_status: &LocalRedisStatus) -> impl Iterator<Item = Problem> {
    let flags = redis_status.missing_flags.iter();
    let flags = flags.map(|flag| Problem::new(Code::MissingFlag, &[flag]));
    let found = redis_status.problems.iter().chain(&redis_status.warnings);
    found.chain(&redis_status.client_memory).cloned().chain(flags)
}

fn disk_problems(volume: &VolumeStatus, me: IpAddr, now: Instant) -> Vec<Problem> {
    let full = volume.is_full().then(|| {
        let (free, aof) = (volume.free_bytes / MIB, volume.aof_bytes / MIB);
        let failure = if volume.write_fails { "Redis cannot write its AOF; " } else { "" };
        let detail = format!("{failure}{free} MiB are free, and the AOF has {aof} MiB");
        Problem::new(Code::DiskFull, &[&me, &detail])
    });
    let fails = (volume.write_fails && full.is_none())
        .then(|| Problem::new(Code::DiskFails, &[&me, &(volume.free_bytes / MIB)]));
    let rewrite = volume.rewrite_fails.then(|| Problem::new(Code::RewriteFails, &[&me]));
    let slow = volume.is_slow(now).then(|| Problem::new(Code::DiskSlow, &[&me]));
    let unrecorded = volume.not_recorded.as_ref().and_then(|(since, reason)| {
        let time = now.saturating_duration_since(*since);
        (time >= MAX_UNRECORDED_TIME)
            .then(|| Problem::new(Code::NotRecorded, &[&me, &time.as_secs(), reason]))
    });
    [full, fails, rewrite, slow, unrecorded]
        .into_iter()
        .flatten()
        .map(|it| it.with_nodes([me]))
        .collect()
}

/// Reports that other nodes cannot reach the local Redis or replicate from it. This node is then
/// not ready, and its Redis becomes master only if no other Redis can.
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

/// Returns whether the local Redis has settings that need attention, and whether it has a fault
/// that keeps this node from using it.
fn classify_redis_problems(redis_status: &LocalRedisStatus) -> (bool, bool) {
    let needs_attention = |it: &Problem| it.code.entry().severity == Severity::Notice;
    let has_warning = redis_status.problems.iter().any(needs_attention);
    let bad_settings = !redis_status.missing_flags.is_empty() || !redis_status.warnings.is_empty();
    (has_warning || bad_settings, !redis_status.problems.iter().all(needs_attention))
}

/// Whether a full sync could run out of memory. Redis forks for it, and then holds two copies of
/// each page that is written meanwhile. The threshold is 60 %, because with `maxmemory` at half of
/// the limit a full Redis uses slightly more than half.
fn is_memory_short(memory: &MemoryInfo, memory_limit: u64) -> bool {
    let available =
        [memory_limit, memory.total_system].into_iter().filter(|available| *available > 0).min();
    available.is_some_and(|available| memory.rss > available / 5 * 3)
}

fn is_dns_failing(service: &ServiceState) -> bool {
    matches!(service.outcome, Some(LookupOutcome::Failed(_) | LookupOutcome::Partial(_)))
}

/// Reports that DNS lists more addresses than a node connects to.
fn address_limit_problem<'a>(listed: impl Iterator<Item = &'a IpAddr>) -> Option<Problem> {
    let listed: BTreeSet<_> = listed.collect();
    let parts: [&dyn Display; 2] = [&listed.len(), &MAX_ADDRESSES];
    (listed.len() > MAX_ADDRESSES).then(|| Problem::new(Code::TooManyAddresses, &parts))
}

/// Reports the replicas that have asked the local master for a full sync, and receive nothing yet.
fn queued_sync_problem(view: &ElectionStatus, redis_status: &LocalRedisStatus) -> Option<Problem> {
    let attached = redis_status.replica_ack_ages.iter();
    let attached: Vec<IpAddr> =
        attached.filter_map(|(name, _)| name.rsplit_once(':')?.0.parse().ok()).collect();
    let waits = |it: DataCopy| !(it.info.link_up || it.info.syncing || it.info.loading);
    let peers = view.peers.iter().filter(|peer| peer.reachable && peer.redis_responsive);
    let peers = peers.filter(|it| attached.contains(&it.node.ip) && it.copy.is_some_and(waits));
    let nodes: Vec<IpAddr> = peers.map(|peer| peer.node.ip).collect();
    (!nodes.is_empty())
        .then(|| Problem::new(Code::SyncQueued, &[&format_nodes(&nodes)]).with_nodes(nodes))
}

#[cfg(test)]
mod tests {
    use hive_election::examples::node_id;

    use super::*;

    const ME: u8 = 1;

    #[test]
    fn addresses_that_are_left_out_are_reported() {
        let listed: Vec<IpAddr> = (0..=MAX_ADDRESSES as u32)
            .map(|number| std::net::Ipv4Addr::from(0x0a00_0000 + number).into())
            .collect();
        assert_eq!(address_limit_problem(listed[1..].iter().chain(&listed[1..])), None);
        let problem = address_limit_problem(listed.iter()).expect("one is left out");
        assert!(problem.code == Code::TooManyAddresses && problem.contains("257"), "{problem}");
    }

    #[test]
    fn a_disk_that_is_full_slow_or_not_recorded_is_reported() {
        let start = Instant::now();
        let sound =
            VolumeStatus { total_bytes: 100 * MIB, free_bytes: 50 * MIB, ..Default::default() };
        let codes = |volume: VolumeStatus, seconds| -> Vec<Code> {
            let now = start + Duration::from_secs(seconds);
            disk_problems(&volume, node_id(ME).ip, now).iter().map(|it| it.code).collect()
        };
        assert_eq!(codes(sound.clone(), 99), []);
        assert_eq!(
            codes(VolumeStatus { aof_bytes: 51 * MIB, ..sound.clone() }, 0),
            [Code::DiskFull]
        );
        assert_eq!(
            codes(VolumeStatus { busy_since: Some(start), ..sound.clone() }, 1),
            [Code::DiskSlow]
        );
        let unwritable = VolumeStatus { write_fails: true, ..sound.clone() };
        assert_eq!(codes(unwritable.clone(), 0), [Code::DiskFails], "a read-only disk has room");
        assert_eq!(codes(VolumeStatus { free_bytes: 0, ..unwritable }, 0), [Code::DiskFull]);
        let rewriting = VolumeStatus { not_recorded: Some((start, String::new())), ..sound };
        assert_eq!(codes(rewriting.clone(), 9), []);
        assert_eq!(codes(rewriting, 10), [Code::NotRecorded]);
    }

    /// ACL users that differ between servers need attention, but do not mean that a Redis is
    /// broken.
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
    fn a_redis_that_could_not_fork_is_short_of_memory() {
        let memory = |resident, system| MemoryInfo {
            rss: resident,
            total_system: system,
            ..MemoryInfo::default()
        };
        assert!(!is_memory_short(&memory(600, 1000), 0));
        assert!(is_memory_short(&memory(601, 1000), 0));
        assert!(!is_memory_short(&memory(601, 0), 0), "no limit is known");
    }

    /// A container's limit is usually below the machine's memory. If it is not, the machine counts.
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
