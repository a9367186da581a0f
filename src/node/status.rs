//! Builds the answer of `/status` from a snapshot of the node.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use hive_config::Config;
use hive_discovery::{LookupOutcome, ServiceState};
use hive_election::{
    CopyState, DataCopy, ElectionStatus, Incarnation, NodeId, NodeProblems, NodeRole, PeerState,
    Place, RedisAddr, RedisRole, Route, StopObstacle,
};
use hive_proxy::ProxyCounters;
use hive_redis::{LocalRedisStatus, MemoryInfo};
use hive_status::advice::{Installation, KnownNode, Platform};
use hive_status::data_set::{DataSetStatus, ExpectedBackup};
use hive_status::hive_problems::is_stopping;
use hive_status::node_names::{NodeDirectory, NodeNames};
use hive_status::problem::{Code, DiagnosedProblem, sort_by_cause, take_warnings};
use hive_status::{
    Diagnosis, DiskStatus, DnsStatus, MembersStatus, MemoryStatus, PeerStatus, ProxyStatus,
    ReadEndpointStatus, Readiness, RedisStatus, ReportedCopyState, ReportedRedisRole, ReportedRole,
    RouteKind, Status, StopAdvice, SyncReplicasStatus, format_timestamp, timestamp_now,
};

use super::outages::OutageTracker;
use super::problem_log::ProblemLog;
use super::problems::ProblemDetector;
use super::status_snapshot::NodeSnapshot;

/// A shorter outage, such as a switchover, does not displace the last one from the status.
const MIN_REMEMBERED_OUTAGE: Duration = Duration::from_secs(1);

/// Builds the status. It holds the values that come from flags, and remembers the few past events
/// that a status reports.
pub(super) struct StatusBuilder {
    me: NodeId,
    incarnation: Incarnation,
    hive_name: String,
    uses_dns: bool,
    quorum: u32,
    pub names: NodeNames,
    /// The names in `--members`.
    members: Vec<String>,
    /// Where each of them last ran. The election forgets a node that DNS no longer lists.
    last_seen: BTreeMap<String, KnownNode>,
    installation: Installation,
    priority: u32,
    sync_reads: bool,
    /// The address at which other nodes reach the local Redis; `None` for a witness.
    redis: Option<SocketAddr>,
    /// `--redis-memory-limit` in bytes; 0 if not set.
    memory_limit: u64,
    detector: ProblemDetector,
    problem_log: ProblemLog,
    outages: OutageTracker,
    /// Clients could write at some time. The wait at the start is not remembered as an outage.
    was_writable: bool,
    /// The outages in which too few copies confirmed writes.
    sync_waits: OutageTracker,
    no_route_since: Option<Instant>,
    had_route: bool,
}

impl StatusBuilder {
    pub fn new(
        me: NodeId,
        incarnation: Incarnation,
        hive_name: String,
        config: &Config,
    ) -> StatusBuilder {
        let installation =
            Installation { hive: hive_name.clone(), ..installation(config, Some(me.ip)) };
        StatusBuilder {
            me,
            incarnation,
            hive_name,
            uses_dns: !config.services.is_empty(),
            quorum: config.quorum,
            names: installation.me.names.clone(),
            installation,
            last_seen: BTreeMap::new(),
            members: config.members.iter().map(|member| member.name.clone()).collect(),
            priority: config.priority,
            sync_reads: config.sync_reads,
            redis: (!config.witness).then(|| SocketAddr::new(me.ip, config.redis.port())),
            memory_limit: config.redis_memory_limit,
            detector: ProblemDetector::new(me.ip, config),
            problem_log: ProblemLog::default(),
            outages: OutageTracker::default(),
            was_writable: false,
            sync_waits: OutageTracker::default(),
            no_route_since: Some(Instant::now()),
            had_route: false,
        }
    }

    /// Tracks since when the route has named no master, which decides the node's readiness.
    pub fn record_route(&mut self, route: &Route) {
        if matches!(route, Route::Forward { .. } | Route::HoldAtMaster { .. }) {
            (self.no_route_since, self.had_route) = (None, true);
        } else {
            self.no_route_since.get_or_insert_with(Instant::now);
        }
    }

    /// The status before the first turn of the event loop.
    pub fn initial_status(&self) -> Status {
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            at: timestamp_now(),
            node: self.me.ip,
            names: self.names.clone(),
            name: self.hive_name.clone(),
            incarnation: format!("{:016x}", self.incarnation.0),
            role: ReportedRole::Starting,
            epoch: 0,
            election_timestamp: 0,
            leader: None,
            master: None,
            priority: self.priority,
            paused: false,
            pause_ends: None,
            change: String::new(),
            quorum: self.quorum,
            lease_ms: None,
            members: None,
            sync: None,
            mode: None,
            route: RouteKind::Hold,
            last_outage: None,
            stop: None,
            expected_replicas: 0,
            data_set: DataSetStatus::default(),
            restore: None,
            redis: RedisStatus { addr: self.redis, ..RedisStatus::default() },
            peers: Vec::new(),
            missing: Vec::new(),
            proxy: ProxyStatus::default(),
            dns: None,
            problems: Vec::new(),
            diagnosis: Vec::new(),
            warnings: Vec::new(),
            troubles: Vec::new(),
            disk: None,
            backup: None,
            restore_from: None,
            standby: None,
            transitions: Vec::new(),
            readiness: Readiness {
                routeless_ms: None,
                was_current: false,
                draining: false,
                usable: false,
            },
        }
    }

    /// Returns the status, and the problem flags for this node's heartbeats.
    pub fn build(&mut self, snapshot: NodeSnapshot) -> (Status, NodeProblems) {
        let view = &snapshot.view;
        let leadership = view.leadership;
        let own_problems = self.detector.own_problems(&snapshot);
        let mut problems = sort_by_cause(self.detector.all_problems(&snapshot, own_problems));
        let warnings = take_warnings(&mut problems);
        let names: Vec<_> = view.peers.iter().map(|it| (it.node.ip, peer_names(it))).collect();
        let known = self.known_nodes(view);
        let others = names.iter().map(|(ip, names)| (*ip, names));
        let directory = NodeDirectory::new(others.chain([(self.me.ip, &self.names)]));
        let stop = Some(stop_advice(&snapshot, self.me, &directory));
        let peers = view.peers.iter().map(|peer| PeerStatus {
            stop: Some(stop_advice(&snapshot, peer.node, &directory)),
            ..peer_status(view, peer)
        });
        let peers: Vec<_> = peers.collect();
        let diagnose = |problem| {
            let it = self.installation.diagnose(problem, &known);
            Diagnosis { text: directory.insert_names(&it.text), ..it }
        };
        let diagnosis: Vec<_> = problems.iter().map(diagnose).collect();
        let memory = memory_status(&snapshot.redis, self.memory_limit);
        let redis = RedisStatus { addr: self.redis, memory, ..local_redis_status(view) };
        let run_id = view.copy.map(|copy| copy.info.run_id);
        let routeless_ms = match self.no_route_since {
            None => Some(0),
            Some(since) if self.had_route => Some(since.elapsed().as_millis() as u64),
            Some(_) => None,
        };
        let mut status = Status {
            role: match view.role {
                _ if view.stopping => ReportedRole::Draining,
                _ if view.witness => ReportedRole::Witness,
                other => status_role(other),
            },
            epoch: view.epoch.0,
            election_timestamp: view.election_timestamp.0,
            leader: leadership.map(|leadership| leadership.leader.ip),
            master: leadership.map(|leadership| redis_socket_addr(leadership.master.addr)),
            paused: view.paused,
            pause_ends: view.pause_ends_at.map(|ends_at| format_timestamp(ends_at.0)),
            change: directory.insert_names(&view.activity),
            lease_ms: view.lease.map(|remaining| remaining.as_millis() as u64),
            members: view.members.as_ref().map(|members| MembersStatus {
                name: self.names.member.clone(),
                listed: self.members.clone(),
                counted: members.counted,
                in_force: members.in_force,
            }),
            sync: view.sync.map(|sync| SyncReplicasStatus {
                replicas: sync.replicas,
                needed: sync.required_copies,
                confirming: sync.confirming,
                in_force: sync.in_force,
                confirm_us: snapshot.confirm_latency.map(|took| took.as_micros() as u64),
                reads: self.sync_reads,
                last_wait: None,
            }),
            route: match view.route {
                Route::Hold => RouteKind::Hold,
                Route::Forward { .. } | Route::HoldAtMaster { .. } => RouteKind::Forward,
                Route::Refuse { .. } => RouteKind::Refuse,
            },
            stop,
            data_set: view.history.unwrap_or_default().into(),
            expected_replicas: self.detector.hive.expected_replicas(view),
            problems: diagnosis.iter().map(|it| it.text.clone()).collect(),
            diagnosis,
            warnings: warnings.iter().map(diagnose).collect(),
            troubles: problem_names(own_problems),
            disk: snapshot.redis.volume.as_ref().map(|volume| DiskStatus {
                total_bytes: volume.total_bytes,
                free_bytes: volume.free_bytes,
                aof_bytes: volume.aof_bytes,
                fsync_always: volume.fsync_always,
                rescued: volume.rescued.clone(),
            }),
            backup: snapshot.dataset.backup.status(),
            restore_from: snapshot.dataset.initial_restore,
            standby: snapshot.dataset.standby,
            redis,
            missing: self.missing_members(&problems, &peers),
            peers,
            proxy: proxy_status(&snapshot.write_counters, snapshot.reads),
            dns: self.uses_dns.then(|| dns_status(&snapshot.dns)),
            transitions: snapshot.transitions,
            readiness: Readiness {
                routeless_ms,
                was_current: view.witness || (run_id.is_some() && run_id == snapshot.synced_run_id),
                draining: view.stopping,
                usable: view.is_usable,
            },
            ..self.initial_status()
        };
        status.mode = status.find_mode();
        status.restore = self.installation.expected_backup.as_ref().map(|expected| {
            // The directory is searched while the hive is empty, and a moment longer.
            let is_empty = status.master.is_none()
                && status.restore_from.as_ref().is_some_and(|search| search.known);
            let history = view.history.filter(|_| !is_empty);
            expected.status(
                history.and(Some(&status.data_set)),
                history.is_some_and(|it| it.restores > 0),
            )
        });
        self.track_outages(&mut status);
        self.problem_log
            .update(&[&status.diagnosis[..], &status.warnings].concat(), Instant::now());
        (status, own_problems)
    }

    /// The peers, those heard last first, and then the members as they were last seen.
    fn known_nodes(&mut self, view: &ElectionStatus) -> Vec<KnownNode> {
        let mut peers: Vec<&PeerState> = view.peers.iter().collect();
        peers.sort_by_key(|peer| peer.silent_for);
        let known =
            |peer: &PeerState| KnownNode { ip: Some(peer.node.ip), names: peer_names(peer) };
        let members =
            peers.iter().filter(|it| it.heard && self.members.contains(&it.membership.name));
        self.last_seen.extend(members.map(|peer| (peer.membership.name.clone(), known(peer))));
        peers.into_iter().map(known).chain(self.last_seen.values().cloned()).collect()
    }

    /// The missing members that are not among the listed peers, so that each keeps its row.
    fn missing_members(
        &self,
        problems: &[DiagnosedProblem],
        peers: &[PeerStatus],
    ) -> Vec<NodeNames> {
        let has_row = |name: &String| {
            *name == self.names.member
                || peers.iter().any(|it| it.names.member == *name && (it.listed || it.reachable))
        };
        let names = |member: &String| match self.last_seen.get(member) {
            Some(known) => known.names.clone(),
            None => NodeNames { member: member.clone(), ..NodeNames::default() },
        };
        let missing = problems.iter().filter(|it| it.problem.code == Code::MemberMissing);
        missing.flat_map(|it| &it.problem.members).filter(|it| !has_row(it)).map(names).collect()
    }

    fn track_outages(&mut self, status: &mut Status) {
        let time = (&*status.at, Instant::now());
        let min_length = if self.was_writable { MIN_REMEMBERED_OUTAGE } else { Duration::MAX };
        status.last_outage = self.outages.update(status.outage_cause(), time, min_length);
        self.was_writable |= status.is_writable();
        let writes_wait = status.diagnosis.iter().any(|it| it.code == Code::WritesWait.entry().id);
        let cause = status.outage_cause().filter(|_| writes_wait);
        let last_wait = self.sync_waits.update(cause, time, Duration::ZERO);
        if let Some(sync) = &mut status.sync {
            sync.last_wait = last_wait;
        }
    }
}

/// Where this process runs, for the commands in the advice. Only in a container is a sidecar the
/// first process.
pub(crate) fn installation(config: &Config, ip: Option<IpAddr>) -> Installation {
    let Place { pod, machine } = config.place.clone();
    let first_process = std::fs::read_to_string("/proc/1/comm").unwrap_or_default();
    let platform = match first_process.trim_end() {
        _ if !pod.is_empty() => Platform::Kubernetes,
        "redis-hive" => Platform::Compose,
        _ => Platform::Systemd,
    };
    let tls_options = config.redis_tls.as_ref().map(|tls| {
        let pair = tls.pair.as_ref();
        let pair =
            pair.map(|(cert, key)| format!(" --cert {} --key {}", cert.display(), key.display()));
        format!(" --tls --cacert {}{}", tls.ca.display(), pair.unwrap_or_default())
    });
    let on_volume = config.data_dir.as_ref().map(|dir| dir.join("rescued"));
    Installation {
        platform,
        namespace: config.namespace.clone(),
        me: KnownNode { ip, names: NodeNames { member: config.member_name.clone(), pod, machine } },
        data_dir: config.data_dir.iter().map(|dir| dir.display().to_string()).collect(),
        memory_limit: config.redis_memory_limit,
        hive: String::new(),
        backup_dir: config.backup.as_ref().map(|backup| backup.dir.clone()),
        rescue_dir: on_volume.or(config.rescue.as_ref().map(|rescue| rescue.dir.clone())),
        expected_backup: config
            .expected_backup
            .clone()
            .map(|name| ExpectedBackup { name, since: timestamp_now() }),
        tls_options: tls_options.unwrap_or_default(),
    }
}

/// Shows the first of the election's reasons against a stop of this node.
fn stop_advice(snapshot: &NodeSnapshot, node: NodeId, names: &NodeDirectory<'_>) -> StopAdvice {
    let Some(obstacles) = snapshot.stop_obstacles.get(&node) else {
        return StopAdvice { safe: false, why: "it does not answer".to_owned(), permanent: false };
    };
    // The import of a standby site never ends, and neither does the lack of the importing copy.
    let is_permanent = |it: &StopObstacle| {
        let follows_from_import = matches!(
            it,
            StopObstacle::Imports | StopObstacle::Copies { .. } | StopObstacle::OnlyCopy { .. }
        );
        it.is_permanent() || (follows_from_import && snapshot.dataset.standby.is_some())
    };
    let first = obstacles.iter().min_by_key(|it| is_permanent(it));
    StopAdvice {
        safe: first.is_none(),
        why: first.map_or(String::new(), |it| names.insert_names(&it.to_string())),
        permanent: first.is_some_and(is_permanent),
    }
}

fn status_role(role: NodeRole) -> ReportedRole {
    match role {
        NodeRole::Starting => ReportedRole::Starting,
        NodeRole::Follower => ReportedRole::Follower,
        NodeRole::Candidate => ReportedRole::Candidate,
        NodeRole::Leader => ReportedRole::Leader,
    }
}

/// The counters of both endpoints for `/status`. A reader that was redirected to the master counts
/// as a client of the read endpoint, although the write endpoint's proxy serves it.
fn proxy_status(write: &ProxyCounters, reads: Option<(ProxyCounters, bool)>) -> ProxyStatus {
    let redirected_readers = write.redirected_readers;
    let total = |field: fn(&ProxyCounters) -> u64| {
        field(write) + reads.as_ref().map_or(0, |it| field(&it.0))
    };
    ProxyStatus {
        requests: total(|counters| counters.answered_total),
        bytes_up: total(|counters| counters.bytes_up),
        bytes_down: total(|counters| counters.bytes_down),
        clients: write.clients.saturating_sub(redirected_readers),
        held: write.held,
        migrated: write.moved_total,
        read: reads.map(|(counters, local)| ReadEndpointStatus {
            clients: counters.clients + redirected_readers,
            local,
        }),
    }
}

fn local_redis_status(view: &ElectionStatus) -> RedisStatus {
    view.copy
        .map_or_else(RedisStatus::default, |copy| redis_status(view, &copy, view.redis_responsive))
}

/// The status of one Redis, from the copy state that its node reports.
fn redis_status(view: &ElectionStatus, copy: &DataCopy, up: bool) -> RedisStatus {
    let info = copy.info;
    let is_master = info.role == RedisRole::Master;
    // A new replica reports the offset 0 until it has loaded its copy, which is no real lag.
    let complete = copy.state == CopyState::Complete;
    let lag = view.master_offset.filter(|_| complete);
    let lag = lag.map(|offset| offset.saturating_sub(info.offset));
    RedisStatus {
        addr: None,
        up,
        role: Some(if is_master { ReportedRedisRole::Master } else { ReportedRedisRole::Replica }),
        state: Some(match copy.state {
            CopyState::Empty => ReportedCopyState::Empty,
            CopyState::Loading => ReportedCopyState::Syncing,
            CopyState::Complete => ReportedCopyState::Complete,
        }),
        version: Some(info.version.to_string()),
        run_id: Some(info.run_id.to_string()),
        replid: Some(info.replid.to_string()),
        offset: info.offset,
        imports: info.is_loading_from_sidecar(),
        stored: copy.stored.is_some(),
        keys: info.keys,
        restores: copy.term.unwrap_or_default().restores().into(),
        link_up: info.link_up,
        lag_bytes: if is_master { Some(0) } else { lag },
        complete,
        current: copy.in_sync,
        memory: None,
    }
}

fn memory_status(redis: &LocalRedisStatus, limit: u64) -> Option<MemoryStatus> {
    redis.run_id?;
    let MemoryInfo { used, rss: resident, max, total_system: system, .. } = redis.memory;
    Some(MemoryStatus { used, resident, max, system, limit })
}

fn peer_status(view: &ElectionStatus, peer: &PeerState) -> PeerStatus {
    PeerStatus {
        addr: SocketAddr::new(peer.node.ip, peer.node.port),
        names: peer_names(peer),
        role: Some(match peer.role {
            _ if is_stopping(peer) => ReportedRole::Draining,
            _ if peer.witness => ReportedRole::Witness,
            other => status_role(other),
        }),
        epoch: Some(peer.epoch.0),
        last_heard_ms: Some(peer.silent_for.as_millis() as u64),
        offset: peer.copy.map(|copy| copy.offset),
        version: peer.version.map(|version| version.to_string()),
        clock_ahead_ms: peer.clock_ahead_ms,
        reachable: peer.reachable,
        listed: peer.listed,
        priority: peer.priority,
        troubles: problem_names(peer.problems),
        backups: peer.problems.backup_flags().map(|flag| flag.as_str().to_owned()).collect(),
        redis: peer.copy.map(|copy| RedisStatus {
            addr: peer.redis.map(redis_socket_addr),
            // The last report of an unreachable node may be outdated.
            current: peer.reachable && copy.in_sync,
            ..redis_status(view, &copy, peer.reachable && peer.redis_responsive)
        }),
        stop: None,
    }
}

pub(super) fn peer_names(peer: &PeerState) -> NodeNames {
    NodeNames {
        member: peer.membership.name.clone(),
        pod: peer.place.pod.clone(),
        machine: peer.place.machine.clone(),
    }
}

fn problem_names(problems: NodeProblems) -> Vec<String> {
    problems.iter().map(|problem| problem.as_str().to_owned()).collect()
}

fn dns_status(services: &[ServiceState]) -> DnsStatus {
    let outcomes = services.iter().map(|service| match service.outcome {
        None => (3, "pending"),
        Some(LookupOutcome::Failed(_)) => (2, "failed"),
        Some(LookupOutcome::Partial(_)) => (1, "partly"),
        Some(LookupOutcome::Complete) => (0, "complete"),
    });
    let age = services.iter().map(|service| service.updated_at.elapsed().as_millis() as u64).max();
    DnsStatus {
        outcome: outcomes.max().map_or("pending", |(_, name)| name).to_owned(),
        age_ms: age.unwrap_or_default(),
        addresses: services.iter().flat_map(|service| service.addresses.clone()).collect(),
    }
}

pub(super) fn redis_socket_addr(addr: RedisAddr) -> SocketAddr {
    SocketAddr::new(addr.ip, addr.port)
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, election_status};

    use super::*;

    #[test]
    fn a_copy_that_is_not_complete_has_no_lag() {
        let view = ElectionStatus { master_offset: Some(1_500), ..election_status(2, 2) };
        let lag = |state| {
            let copy = DataCopy { state, ..copy(1, Some(2)) };
            redis_status(&view, &copy, true).lag_bytes
        };
        assert_eq!(lag(CopyState::Complete), Some(500));
        assert_eq!(lag(CopyState::Loading), None);
    }
}
