//! Builds the answer of `/status` from the state of the election core and the other parts.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_config::Config;
use hive_dataset::backup::Report;
use hive_discovery::{Outcome, ServiceState};
use hive_election::{
    Copy, CopyState, Incarnation, NodeId, NodeRole, PeerView, RedisRole, Route, RunId, Troubles,
    View,
};
use hive_proxy::Counters;
use hive_redis::{Facts, Memory};
use hive_status::names::{Directory, Names};
use hive_status::problem::{Problem, by_cause};
use hive_status::{
    Diagnosis, DnsStatus, FirstBackup, MembersStatus, MemoryStatus, PeerStatus, ProxyStatus,
    ReadStatus, Readiness, RedisStatus, Role, RouteKind, StandbyStatus, Status, SyncStatus, now,
    timestamp,
};

use super::journal::{Journal, socket};
use super::problems::{Needed, has_seen_all_replaced, is_stopping, problems};
use super::troubles;

/// Number of transitions in a status, which should stay small.
const TRANSITIONS: usize = 32;

/// Values that never change, and since when there has been no route.
pub(super) struct Shown {
    pub(super) me: NodeId,
    incarnation: Incarnation,
    name: String,
    service: bool,
    pub(super) quorum: u32,
    pub(super) names: Names,
    /// The names of all members.
    members: Vec<String>,
    priority: u32,
    sync_reads: bool,
    /// The address of the local Redis for other nodes; `None` for a witness.
    redis: Option<SocketAddr>,
    /// `--redis-memory-limit` in bytes; 0 if not set.
    memory_limit: u64,
    /// Other machines can reach the peer port without a secret.
    pub(super) open: bool,
    routeless_since: Option<Instant>,
    routed_once: bool,
}

/// The data for a status.
pub(super) struct Sources<'a> {
    pub view: View,
    pub facts: &'a Arc<Facts>,
    /// Problems with passwords and certificates for Redis.
    pub access: Vec<Problem>,
    pub proxy: Counters,
    /// The counters of the read endpoint, and whether new clients are connected to the local Redis.
    pub reads: Option<(Counters, bool)>,
    pub dns: Vec<ServiceState>,
    pub journal: &'a Journal,
    /// Addresses that answer but are not accepted as nodes, with the reason.
    pub refused: Vec<(IpAddr, String)>,
    /// Why the current content of the secret file is not used.
    pub secret: Option<Problem>,
    pub current_run: Option<RunId>,
    pub backup: Report,
    /// What is wrong after an import.
    pub import: Option<Problem>,
    /// What this node has for an empty hive.
    pub first: Option<FirstBackup>,
    /// Why it does not begin with that.
    pub other_backups: Option<Problem>,
    /// The site that this hive copies, until it is promoted.
    pub standby: Option<StandbyStatus>,
    /// Why this node does not copy it, or its copy is not current.
    pub behind: Option<String>,
    /// How long the newest marker took to be confirmed.
    pub confirmed_in: Option<Duration>,
}

impl Shown {
    pub fn new(me: NodeId, incarnation: Incarnation, name: String, config: &Config) -> Shown {
        let service = !config.services.is_empty();
        let routeless_since = Some(Instant::now());
        Shown {
            me,
            incarnation,
            name,
            service,
            quorum: config.quorum,
            names: Names {
                member: config.member_name.clone(),
                pod: config.place.pod.clone(),
                machine: config.place.machine.clone(),
            },
            members: config.members.iter().map(|member| member.name.clone()).collect(),
            priority: config.priority,
            sync_reads: config.sync_reads,
            redis: (!config.witness).then(|| SocketAddr::new(me.ip, config.redis.port())),
            memory_limit: config.redis_memory_limit,
            open: config.is_open(),
            routeless_since,
            routed_once: false,
        }
    }

    /// Records a new route.
    pub fn routed(&mut self, route: &Route) {
        if super::is_open(route) {
            (self.routeless_since, self.routed_once) = (None, true);
        } else {
            self.routeless_since.get_or_insert_with(Instant::now);
        }
    }

    /// The status before the first turn of the main loop.
    pub fn first(&self) -> Status {
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            at: now(),
            node: self.me.ip,
            names: self.names.clone(),
            name: self.name.clone(),
            incarnation: format!("{:016x}", self.incarnation.0),
            role: Role::Starting,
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
            route: RouteKind::Hold,
            redis: RedisStatus { addr: self.redis, ..RedisStatus::default() },
            peers: Vec::new(),
            proxy: ProxyStatus::default(),
            dns: None,
            problems: Vec::new(),
            diagnosis: Vec::new(),
            troubles: Vec::new(),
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

    /// The problems that this node reports to the others.
    pub fn troubles(&self, from: &Sources<'_>) -> Troubles {
        let replaced = has_seen_all_replaced(&from.view, self.needed());
        troubles::own(from, self.open, self.memory_limit).with_all_replaced(replaced)
    }

    /// Which nodes the hive needs.
    pub fn needed(&self) -> Needed {
        Needed { quorum: self.quorum, members: self.members.len() }
    }

    /// The current status. `troubles` are the problems of this node.
    pub fn status(&self, from: Sources<'_>, troubles: Troubles) -> Status {
        let view = &from.view;
        let leadership = view.leadership;
        let found = by_cause(problems(&from, self, troubles));
        let peers: Vec<_> = view.peers.iter().map(|peer| peer_status(view, peer)).collect();
        let others = peers.iter().map(|peer| (peer.addr.ip(), &peer.names));
        let directory = Directory::new(others.chain([(self.me.ip, &self.names)]));
        let diagnosis: Vec<_> = found
            .iter()
            .map(|it| Diagnosis { text: directory.told(&it.problem), ..Diagnosis::from(it) })
            .collect();
        let memory = memory(from.facts, self.memory_limit);
        let redis = RedisStatus { addr: self.redis, memory, ..own_redis(view) };
        let run = view.copy.map(|copy| copy.passport.run_id);
        let routeless_ms = match self.routeless_since {
            None => Some(0),
            Some(since) if self.routed_once => Some(since.elapsed().as_millis() as u64),
            Some(_) => None,
        };
        Status {
            role: match view.role {
                _ if view.stopping => Role::Draining,
                _ if view.witness => Role::Witness,
                other => role(other),
            },
            epoch: view.epoch.0,
            election_timestamp: view.election_timestamp.0,
            leader: leadership.map(|leadership| leadership.leader.ip),
            master: leadership.map(|leadership| socket(leadership.master.addr)),
            paused: view.paused,
            pause_ends: view.pause_ends.map(|ends| timestamp(ends.0)),
            change: directory.told(&view.change),
            lease_ms: view.lease.map(|left| left.as_millis() as u64),
            members: view.members.as_ref().map(|members| MembersStatus {
                name: self.names.member.clone(),
                listed: self.members.clone(),
                counted: members.counted,
                in_force: members.in_force,
            }),
            sync: view.sync.map(|sync| SyncStatus {
                replicas: sync.replicas,
                needed: sync.needed,
                confirming: sync.confirming,
                in_force: sync.in_force,
                confirm_us: from.confirmed_in.map(|took| took.as_micros() as u64),
                reads: self.sync_reads,
                last_wait: None,
            }),
            route: match view.route {
                Route::Hold => RouteKind::Hold,
                Route::Forward { .. } | Route::Held { .. } => RouteKind::Forward,
                Route::Refuse { .. } => RouteKind::Refuse,
            },
            problems: diagnosis.iter().map(|it| it.text.clone()).collect(),
            diagnosis,
            troubles: words(troubles),
            backup: from.backup.status(),
            restore_from: from.first,
            standby: from.standby,
            redis,
            peers,
            proxy: proxy_status(&from.proxy, from.reads),
            dns: self.service.then(|| dns_status(&from.dns)),
            transitions: from.journal.last(TRANSITIONS),
            readiness: Readiness {
                routeless_ms,
                was_current: view.witness || (run.is_some() && run == from.current_run),
                draining: view.stopping,
                usable: view.of_use,
            },
            ..self.first()
        }
    }
}

fn role(role: NodeRole) -> Role {
    match role {
        NodeRole::Starting => Role::Starting,
        NodeRole::Follower => Role::Follower,
        NodeRole::Candidate => Role::Candidate,
        NodeRole::Leader => Role::Leader,
    }
}

/// Clients of the read endpoint do not count as clients of the write endpoint, even if its threads
/// serve them.
fn proxy_status(write: &Counters, reads: Option<(Counters, bool)>) -> ProxyStatus {
    let visitors = write.visitors;
    let both = |of: fn(&Counters) -> u64| of(write) + reads.as_ref().map_or(0, |it| of(&it.0));
    ProxyStatus {
        requests: both(|counters| counters.answered_total),
        bytes_up: both(|counters| counters.bytes_up),
        bytes_down: both(|counters| counters.bytes_down),
        clients: write.clients.saturating_sub(visitors),
        held: write.held,
        migrated: write.moved_total,
        read: reads.map(|(here, local)| ReadStatus { clients: here.clients + visitors, local }),
    }
}

fn own_redis(view: &View) -> RedisStatus {
    view.copy
        .map_or_else(RedisStatus::default, |copy| redis_status(view, &copy, view.redis_answers))
}

/// The Redis of a node, from the node's own report.
fn redis_status(view: &View, copy: &Copy, up: bool) -> RedisStatus {
    let passport = copy.passport;
    let master = passport.role == RedisRole::Master;
    // Until a new replica has loaded its copy, its offset is 0.
    let complete = copy.state == CopyState::Complete;
    let lag = view.master_offset.filter(|_| complete);
    let lag = lag.map(|offset| offset.saturating_sub(passport.offset));
    RedisStatus {
        addr: None,
        up,
        role: Some(if master {
            hive_status::RedisRole::Master
        } else {
            hive_status::RedisRole::Replica
        }),
        state: Some(match copy.state {
            CopyState::Blank => hive_status::CopyState::Blank,
            CopyState::Coming => hive_status::CopyState::Coming,
            CopyState::Complete => hive_status::CopyState::Complete,
        }),
        version: Some(passport.version.to_string()),
        run_id: Some(passport.run_id.to_string()),
        replid: Some(passport.replid.to_string()),
        offset: passport.offset,
        imports: passport.takes_file(),
        keys: passport.keys,
        restores: copy.term.unwrap_or_default().restores.into(),
        link_up: passport.link_up,
        lag_bytes: if master { Some(0) } else { lag },
        complete,
        current: copy.current,
        memory: None,
    }
}

fn memory(facts: &Facts, limit: u64) -> Option<MemoryStatus> {
    facts.run_id?;
    let Memory { used, resident, max, system, .. } = facts.memory;
    Some(MemoryStatus { used, resident, max, system, limit })
}

fn peer_status(view: &View, peer: &PeerView) -> PeerStatus {
    PeerStatus {
        addr: SocketAddr::new(peer.node.ip, peer.node.port),
        names: names(peer),
        role: Some(match peer.role {
            _ if is_stopping(peer) => Role::Draining,
            _ if peer.witness => Role::Witness,
            other => role(other),
        }),
        epoch: Some(peer.epoch.0),
        last_heard_ms: Some(peer.silent_for.as_millis() as u64),
        offset: peer.copy.map(|copy| copy.offset),
        version: peer.version.map(|version| version.to_string()),
        clock_ahead_ms: peer.clock_ahead_ms,
        reachable: peer.reachable,
        listed: peer.listed,
        priority: peer.priority,
        troubles: words(peer.troubles),
        backups: peer.troubles.notes().map(|note| note.word().to_owned()).collect(),
        redis: peer.copy.map(|copy| RedisStatus {
            addr: peer.redis.map(socket),
            // Nobody knows how it is now.
            current: peer.reachable && copy.current,
            ..redis_status(view, &copy, peer.reachable && peer.redis_answers)
        }),
    }
}

/// What a node reports about its names.
pub(super) fn names(peer: &PeerView) -> Names {
    Names {
        member: peer.membership.name.clone(),
        pod: peer.place.pod.clone(),
        machine: peer.place.machine.clone(),
    }
}

fn words(troubles: Troubles) -> Vec<String> {
    troubles.known().map(|trouble| trouble.word().to_owned()).collect()
}

fn dns_status(services: &[ServiceState]) -> DnsStatus {
    let worst = services.iter().map(|service| match service.outcome {
        None => (3, "pending"),
        Some(Outcome::Failed(_)) => (2, "failed"),
        Some(Outcome::Partly(_)) => (1, "partly"),
        Some(Outcome::Complete) => (0, "complete"),
    });
    let age = services.iter().map(|service| service.at.elapsed().as_millis() as u64).max();
    DnsStatus {
        outcome: worst.max().map_or("pending", |(_, word)| word).to_owned(),
        age_ms: age.unwrap_or_default(),
        addresses: services.iter().flat_map(|service| service.addresses.clone()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, view};

    use super::*;

    #[test]
    fn a_copy_that_is_not_complete_has_no_lag() {
        let view = View { master_offset: Some(1_500), ..view(2, 2) };
        let lag = |state| {
            let copy = Copy { state, ..copy(1, Some(2)) };
            redis_status(&view, &copy, true).lag_bytes
        };
        assert_eq!(lag(CopyState::Complete), Some(500));
        assert_eq!(lag(CopyState::Coming), None);
    }
}
