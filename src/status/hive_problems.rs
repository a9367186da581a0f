//! Finds the problems of the hive in the status of the election. Nodes that reach all other nodes
//! find the same ones. The simulator reads them too, and follows their advice.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use hive_election_api::{
    CopyState, DataCopy, ElectionStatus, FailoverDelay, MembershipStatus, NodeId, NodeProblem,
    NodeProblems, PeerState, RedisRole, SyncStatus, Version, WaitKind, WriteFacts, WriteObstacle,
};

use crate::awaited_disks::{awaited_disks_problem, awaited_members_problem};
use crate::problem::{Code, Problem};
use crate::stored_copies::stored_copy_problems;
use crate::time::format_minute;
use crate::{StandbyStatus, format_timestamp};

/// Clocks that differ by this much are reported, because the logs of the nodes become hard to
/// compare. The delay of a heartbeat is far smaller, and cannot cause a false report.
const MAX_CLOCK_SKEW_MS: i64 = 1_000;

/// A replica that lags by more than this is reported, because a failover to it would lose many
/// writes. Heavy load writes this much in a few seconds.
const MAX_LAG_MIB: u64 = 64;

const MIB: u64 = 1 << 20;

/// A dead node that another node has replaced is normally not reported. It is reported anyway while
/// fewer than this many copies are in sync.
const MIN_COPIES_IN_SYNC: usize = 3;

/// How many nodes a problem's sentence names before it says "and N more".
const MAX_NAMED_NODES: usize = 3;

/// How long a listed address may stay without a first heartbeat before that is reported.
const UNHEARD_NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// A node that has announced its shutdown is reported as missing if it is still listed after this
/// time. The restart of a machine takes minutes.
const NODE_RETURN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The settings that determine how many nodes a hive needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct HiveRequirements {
    pub quorum: u32,
    /// The number of names in `--members`.
    pub members: usize,
}

/// The settings of a node that decide what counts as a problem of the hive.
#[derive(Clone, Debug)]
pub struct HiveSettings {
    pub member_name: String,
    /// `--machine-name`; may be empty.
    pub machine: String,
    pub requirements: HiveRequirements,
}

impl HiveSettings {
    /// The problems of the hive, in no particular order. `own_problems` are the flags that this node
    /// sends in its heartbeats.
    pub fn problems(
        &self,
        view: &ElectionStatus,
        writes: WriteFacts,
        own_problems: NodeProblems,
        is_standby: bool,
    ) -> Vec<Problem> {
        let me = view.me.ip;
        let instances = redis_instances(view, me);
        let replaced = replaced_nodes(view, self.requirements);
        let obstacles = view.write_obstacles(writes).into_iter();
        let mut problems: Vec<Problem> =
            obstacles.filter_map(|it| write_problem(it, view, is_standby)).collect();
        // A hive serves through many cuts, so a cut is reported only as a cause of an outage.
        let cut = view.cut_link.filter(|_| !problems.is_empty());
        problems.extend(cut.map(|[one, other]| {
            Problem::new(Code::LinkCut, &[&one.ip, &other.ip]).with_nodes([one.ip, other.ip])
        }));
        problems.extend(failover_delay_problem(view));
        problems.extend(requested_states(view));
        if let Some(problem) = dns_problem(view, own_problems) {
            // The other nodes may be healthy, so nothing is claimed about them.
            problems.retain(|it| it.code != Code::WritesWait);
            problems.push(problem);
            problems.extend(copy_problems(&instances, view, &replaced, is_standby));
            problems.extend(ReportedProblems::new(view, me, own_problems).problems());
            return problems;
        }
        problems.extend(waiting_problem(view, me));
        problems.extend(awaited_disks_problem(view, &self.member_name));
        problems.extend(awaited_members_problem(view));
        problems.extend(unrecorded_voters_problem(view).filter(|_| writes.fsyncs_always));
        problems.extend(stored_copy_problems(view, &self.member_name));
        problems.extend(copy_problems(&instances, view, &replaced, is_standby));
        problems.extend(view.members.iter().flat_map(|members| member_problems(members, me)));
        problems.extend(absent_member_problems(view, self.requirements));
        problems.extend(self.second_workload_problem(view));
        let lowered_at = view.history.and_then(|history| history.mode_lowered_at);
        problems.extend(
            lowered_at.map(|at| {
                Problem::new(Code::ModeLowered, &[&format_minute(&format_timestamp(at.0))])
            }),
        );
        problems.extend(view.sync.filter(|sync| !sync.in_force).map(sync_pending_problem));
        problems.extend(machine_problems(view, &self.machine, self.requirements));
        problems.extend(silent_node_problems(view, &replaced));
        problems.extend(ReportedProblems::new(view, me, own_problems).problems());
        problems.extend(format_problems(view));
        problems.extend(clock_skew_problem(view, me));
        problems.extend(version_problems(view, &instances));
        problems
    }

    /// Reports pods that have no member list and are on none. A move from a Deployment to a StatefulSet
    /// has such pods too, but never more pods than members.
    fn second_workload_problem(&self, view: &ElectionStatus) -> Option<Problem> {
        let peers = || view.peers.iter().filter(|peer| peer.reachable && !peer.stopping);
        let mut pods = peers().filter(|peer| !peer.place.pod.is_empty());
        let list = &pods.find(|peer| !peer.membership.members.is_empty())?.membership;
        let own = (!view.stopping).then_some((&self.member_name, self.requirements.members));
        let nodes = peers().map(|it| (&it.membership.name, it.membership.members.len()));
        let nodes: Vec<_> = nodes.chain(own).collect();
        let extra = nodes.iter().filter(|(name, members)| *members == 0 && !list.lists(name));
        let (name, _) = extra.min().filter(|_| nodes.len() > list.members.len())?;
        Some(Problem::new(Code::SecondWorkload, &[name]))
    }

    /// How many replicas the hive should have, including those of missing nodes.
    pub fn expected_replicas(&self, view: &ElectionStatus) -> usize {
        let instances = redis_instances(view, view.me.ip);
        let present = instances.iter().filter(|instance| !instance.is_importing()).count();
        (present + missing_copies(view, &replaced_nodes(view, self.requirements))).saturating_sub(1)
    }
}

/// The problem that shows an obstacle. A standby site is not meant to accept writes.
fn write_problem(
    obstacle: WriteObstacle,
    view: &ElectionStatus,
    is_standby: bool,
) -> Option<Problem> {
    let me = view.me.ip;
    Some(match obstacle {
        WriteObstacle::ClientsRefused | WriteObstacle::TooFewConfirm { .. } if is_standby => {
            return None;
        }
        WriteObstacle::NoLeader => Problem::new(Code::NoLeader, &[]),
        WriteObstacle::MasterSilent(master) => {
            Problem::new(Code::MasterSilent, &[&master]).with_nodes([master.ip])
        }
        WriteObstacle::ClientsHeld => Problem::new(Code::ClientsHeld, &[&me]),
        WriteObstacle::ClientsRefused => Problem::new(Code::ClientsRefused, &[&me]),
        WriteObstacle::NoLease => Problem::new(Code::NoLease, &[&view.quorum]),
        WriteObstacle::TooFewConfirm { confirming, required } => {
            Problem::new(Code::WritesWait, &[&confirming, &required])
        }
        WriteObstacle::Unconfirmed(waited) => {
            Problem::new(Code::WritesUnconfirmed, &[&me, &waited.as_secs()])
        }
        WriteObstacle::TooFewConnected { connected, required } => {
            Problem::new(Code::NoReplicas, &[&connected, &required])
        }
        WriteObstacle::Unrecorded(nodes) => {
            let problem = Problem::new(Code::WritesUnrecorded, &[&format_nodes(&nodes)]);
            problem.with_nodes(nodes.into_iter().filter(|ip| *ip != me).chain([me]))
        }
        WriteObstacle::MasterRefuses(ip) => {
            Problem::new(Code::MasterRefuses, &[&ip]).with_nodes([ip])
        }
    })
}

fn failover_delay_problem(view: &ElectionStatus) -> Option<Problem> {
    let master = view.leadership?.master.addr.ip;
    let problem = match view.failover_delay? {
        FailoverDelay::SecondCopy => Problem::new(Code::MastersDie, &[&master]),
        FailoverDelay::HungMaster(timeout) => {
            Problem::new(Code::MastersHang, &[&master, &timeout.as_secs()])
        }
    };
    Some(problem.with_nodes([master]))
}

/// The states that an operator has requested: a stop, a pause, or a move to another hive.
fn requested_states(view: &ElectionStatus) -> Vec<Problem> {
    let mut problems = Vec::new();
    if view.stopping && !view.activity.is_empty() {
        problems.push(Problem::new(Code::Stopping, &[&view.activity]));
    }
    if view.taken_over {
        // A hive whose data another hive has taken over is also paused. That pause is not reported,
        // or an operator might end it by mistake.
        problems.push(Problem::new(Code::HandedOver, &[]));
    } else if view.paused {
        let until = match view.pause_ends_at {
            Some(ends_at) => {
                format_timestamp(ends_at.0).split('.').next().unwrap_or_default().to_owned() + "Z"
            }
            None => "`redis-hive resume`".to_owned(),
        };
        problems.push(Problem::new(Code::Paused, &[&until]));
    }
    problems
}

/// Reports that this node knows the address of no other node, because DNS fails.
fn dns_problem(view: &ElectionStatus, own_problems: NodeProblems) -> Option<Problem> {
    let reason = match view.wait_reason.kind {
        WaitKind::Dns => &view.wait_reason.text,
        _ if own_problems.contains(NodeProblem::Dns) => "the last lookup failed",
        _ => return None,
    };
    (view.leadership.is_none() && view.peers.is_empty() && view.unheard_addresses.is_empty())
        .then(|| Problem::new(Code::WaitsForDns, &[&view.me.ip, &reason]))
}

/// Reports what this node is waiting for while it has no leader, such as DNS or a quorum.
fn waiting_problem(view: &ElectionStatus, me: IpAddr) -> Option<Problem> {
    let reason = &view.wait_reason.text;
    let code = match view.wait_reason.kind {
        _ if reason.is_empty() => return None,
        // `requested_states` reports a pause, and other files the disks.
        WaitKind::Nothing
        | WaitKind::Resume
        | WaitKind::Disks
        | WaitKind::NewestDisk
        | WaitKind::DataSets => return None,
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

fn sync_pending_problem(sync: SyncStatus) -> Problem {
    let wait = sync
        .activates_in
        .map(|left| format!("; in {} s at the latest, writes wait for them", left.as_secs()));
    Problem::new(Code::SyncPending, &[&wait.unwrap_or_default()])
}

/// Reports each machine whose loss would cost more than the mode allows for the loss of one node.
fn machine_problems(
    view: &ElectionStatus,
    own_machine: &str,
    requirements: HiveRequirements,
) -> Vec<Problem> {
    let peers = view.peers.iter().filter(|peer| peer.reachable && !peer.stopping);
    let own = (!view.stopping).then_some((own_machine, view.witness));
    let nodes: Vec<_> = peers.map(|it| (&*it.place.machine, it.witness)).chain(own).collect();
    let mut machines: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for (machine, is_witness) in nodes.iter().filter(|(machine, _)| !machine.is_empty()) {
        let (voters, copies) = machines.entry(*machine).or_default();
        (*voters, *copies) = (*voters + 1, *copies + usize::from(!is_witness));
    }
    let all_voters = nodes.len().max(requirements.members);
    let all_copies = nodes.iter().filter(|(_, is_witness)| !is_witness).count();
    let quorum = requirements.quorum as usize;
    let shared = machines.into_iter().filter(|(_, (voters, _))| *voters > 1);
    let problems = shared.filter_map(|(machine, (voters, copies))| {
        let effect = if copies == all_copies {
            "takes every copy of the data"
        } else if quorum > 1 && all_voters - voters < quorum {
            "leaves no quorum, and stops all writes"
        } else if view.sync.is_some_and(|sync| copies > sync.replicas as usize) {
            "can take every copy of an acknowledged write"
        } else {
            return None;
        };
        let peer = view.peers.iter().find(|it| it.reachable && it.place.machine == machine);
        let member = peer.map_or("", |it| &it.membership.name);
        Some(Problem::new(Code::SameMachine, &[&voters, &machine, &effect]).with_members([member]))
    });
    problems.collect()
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

/// Reports each member that is not in reach. Unlike a node without a name, a member is missed also
/// after a regular stop, because the quorum still counts it.
fn absent_member_problems(view: &ElectionStatus, requirements: HiveRequirements) -> Vec<Problem> {
    let absent = view.members.as_ref().map_or(&[][..], |members| &members.absent);
    let (all, left) = (requirements.members, requirements.members.saturating_sub(absent.len()));
    let problem_for = |name: &String| {
        let known = view.peers.iter().filter(|peer| peer.membership.name == *name);
        let problem = Problem::new(Code::MemberMissing, &[name, &left, &all]);
        problem.with_nodes(known.map(|peer| peer.node.ip)).with_members([name])
    };
    absent.iter().map(|member| problem_for(&member.name)).collect()
}

/// The local Redis, or the Redis of a reachable node.
struct RedisInstance {
    ip: IpAddr,
    up: bool,
    copy: Option<DataCopy>,
}

impl RedisInstance {
    fn is_in_sync(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.in_sync)
    }

    /// Whether this Redis receives data from its sidecar, in an import or a restore.
    fn is_importing(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.info.is_loading_from_sidecar())
    }

    /// Whether an import or a restore is on its way into this Redis, or follows the old server.
    fn is_import_moving(&self) -> bool {
        let is_moving = |it: DataCopy| it.info.link_up || it.info.syncing || it.info.loading;
        self.is_importing() && self.copy.is_some_and(is_moving)
    }

    /// Whether this Redis has finished its full sync, and receives every write.
    fn is_linked(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.info.link_up)
    }
}

/// The local Redis, and those of the reachable nodes that are not stopping, sorted by address.
fn redis_instances(view: &ElectionStatus, me: IpAddr) -> Vec<RedisInstance> {
    let peers = view.peers.iter().filter(|peer| peer.reachable && !peer.witness && !peer.stopping);
    // The election calls a master without keys empty until its first replica connects. But the
    // master cannot lack any data.
    let master = view.leadership.map(|it| (it.master.run_id, RedisRole::Master));
    let instance = |ip, up, copy: Option<DataCopy>| {
        let is_master = |it: DataCopy| master == Some((it.info.run_id, it.info.role));
        let copy = copy.map(|it| DataCopy { in_sync: it.in_sync || is_master(it), ..it });
        RedisInstance { ip, up, copy }
    };
    let peers = peers.map(|it| instance(it.node.ip, it.redis_responsive, it.copy));
    let local = instance(me, view.redis_responsive, view.copy);
    let mut instances: Vec<RedisInstance> = peers.chain((!view.witness).then_some(local)).collect();
    instances.sort_by_key(|instance| instance.ip);
    instances
}

/// Reports each Redis that is silent, out of sync or lagging, and reports if too few copies are in
/// sync. Without a leader no copy can be in sync, so only silence is reported. On a standby site
/// the number of copies is not checked, because the primary site has the data. A replica that
/// imports is out of sync on purpose.
fn copy_problems(
    instances: &[RedisInstance],
    view: &ElectionStatus,
    replaced: &[NodeId],
    is_standby: bool,
) -> Vec<Problem> {
    let silent = instances.iter().filter(|instance| !instance.up);
    let mut problems: Vec<Problem> = silent
        .map(|instance| Problem::new(Code::RedisSilent, &[&instance.ip]).with_nodes([instance.ip]))
        .collect();
    // A Redis that answers lacks a copy only if it has flushed what its volume has.
    let flushed = instances.iter().filter(|it| view.volume.is_some() && it.up && it.copy.is_none());
    problems
        .extend(flushed.map(|it| Problem::new(Code::DataFlushed, &[&it.ip]).with_nodes([it.ip])));
    if view.leadership.is_none() {
        return problems;
    }
    let is_busy = |it: &&RedisInstance| it.is_import_moving() || is_standby && it.is_importing();
    let (importing, instances): (Vec<_>, Vec<_>) = instances.iter().partition(is_busy);
    let possible_copies = instances.len() + missing_copies(view, replaced);
    let has_keys = instances.iter().any(|it| it.copy.is_some_and(|copy| copy.info.keys > 0));
    match instances.iter().filter(|instance| instance.is_in_sync()).count() {
        _ if is_standby || (!importing.is_empty() && !has_keys) => {}
        0 | 1 => problems.push(Problem::new(Code::NoCopy, &[])),
        2 if possible_copies > 2 => problems.push(Problem::new(Code::OneCopy, &[])),
        _ => {}
    }
    for instance in instances.iter().filter(|instance| instance.up) {
        let Some(copy) = instance.copy else { continue };
        let lag = view.master_offset.map_or(0, |offset| offset.saturating_sub(copy.offset));
        if !copy.in_sync {
            let parts: [&dyn Display; 2] = [&instance.ip, &out_of_sync_reason(&copy)];
            problems.push(Problem::new(Code::CopyBehind, &parts).with_nodes([instance.ip]));
        } else if lag > MAX_LAG_MIB * MIB {
            let parts: [&dyn Display; 2] = [&instance.ip, &MAX_LAG_MIB];
            problems.push(Problem::new(Code::CopyLags, &parts).with_nodes([instance.ip]));
        }
    }
    problems
}

/// Reports the running copies whose disks do not record while no node leads. Such a copy takes part in
/// no new epoch (ELECTION 9.12), so the election may wait for it.
fn unrecorded_voters_problem(view: &ElectionStatus) -> Option<Problem> {
    let own = (view.me.ip, view.copy, !view.volume.as_ref()?.recorded && view.redis_responsive);
    let peers = view.peers.iter().filter(|peer| peer.reachable && peer.redis_responsive);
    let all = peers.map(|peer| (peer.node.ip, peer.copy, peer.unrecorded)).chain([own]);
    let all =
        all.filter(|(_, copy, unrecorded)| *unrecorded && copy.is_some_and(|it| it.is_running()));
    let nodes: Vec<IpAddr> = all.map(|(ip, ..)| ip).collect();
    (view.leadership.is_none() && view.sync.is_some() && !nodes.is_empty())
        .then(|| Problem::new(Code::WritesUnrecorded, &[&format_nodes(&nodes)]).with_nodes(nodes))
}

/// The number of nodes with a Redis that should be in reach, but are not.
fn missing_copies(view: &ElectionStatus, replaced: &[NodeId]) -> usize {
    let peers = missing_peers(view).filter(|peer| !peer.witness && !replaced.contains(&peer.node));
    let members = view.members.iter().flat_map(|members| &members.absent);
    peers.count().max(members.filter(|member| !member.witness).count())
}

fn out_of_sync_reason(copy: &DataCopy) -> &'static str {
    match copy.state {
        CopyState::Empty if copy.info.is_loading_from_sidecar() => {
            "it waits for the data of a file, or of the server that `redis-hive import status` shows"
        }
        CopyState::Empty => "it has no data yet",
        CopyState::Loading => "the data is being copied to it",
        CopyState::Complete if copy.info.link_up => "it is catching up, or cannot confirm writes",
        CopyState::Complete => "its replication link is down",
    }
}

/// Reports that a standby site is behind the primary site, whose data it copies. `reason` is the
/// cause that this node's own import task gives, if any.
pub fn standby_problem(
    standby: &StandbyStatus,
    reason: Option<&str>,
    view: &ElectionStatus,
) -> Option<Problem> {
    let instances = redis_instances(view, view.me.ip);
    let importing = instances.iter().find(|instance| instance.is_importing());
    // While another node imports, the failure of an earlier import on this node is no problem.
    let reason = reason.filter(|_| standby.copies || importing.is_none());
    let lag = standby.lag_bytes.unwrap_or_default();
    let nodes: Vec<IpAddr> = importing.map(|instance| instance.ip).into_iter().collect();
    let text = match (reason, importing) {
        (Some(reason), _) => reason.to_owned(),
        (None, None) => "no node copies it now: `redis-hive import status` says why".to_owned(),
        (None, Some(instance)) if !instance.is_linked() => {
            format!("{} is still copying it, or has lost the connection to it", instance.ip)
        }
        (None, Some(_)) if lag > MAX_LAG_MIB * MIB => {
            format!("more than {MAX_LAG_MIB} MiB of its writes have not arrived")
        }
        (None, Some(_)) => return None,
    };
    Some(Problem::new(Code::StandbyBehind, &[&standby.of, &text]).with_nodes(nodes))
}

fn silent_node_problems(
    view: &ElectionStatus,
    replaced: &[NodeId],
) -> impl Iterator<Item = Problem> {
    // DNS lists a new pod before its sidecar runs, so a new address gets some time.
    let unheard = view
        .unheard_addresses
        .iter()
        .filter(|(node, since)| *since >= UNHEARD_NODE_TIMEOUT && !replaced.contains(node));
    // A node that has started after the death of a machine only knows which member is absent.
    let absent = view.members.as_ref().map(|it| &it.absent).filter(|absent| absent.len() == 1);
    let unheard = unheard.map(move |(node, since)| {
        let problem = Problem::new(Code::NodeSilent, &[node, &since.as_secs()]);
        problem.with_nodes([node.ip]).with_members(absent.into_iter().flatten().map(|it| &it.name))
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

/// The nodes that should answer but do not. A node that DNS or `--peer` no longer lists has left on
/// purpose, and is not included. Neither is a stopped node that DNS is about to drop.
fn missing_peers(view: &ElectionStatus) -> impl Iterator<Item = &PeerState> {
    let is_leaving = |peer: &PeerState| is_stopping(peer) && peer.in_dns_for.is_some();
    view.peers.iter().filter(move |peer| !peer.reachable && peer.listed && !is_leaving(peer))
}

fn silent_peers(view: &ElectionStatus) -> impl Iterator<Item = &PeerState> {
    missing_peers(view).filter(|peer| !peer.heard)
}

/// Whether a node has announced its shutdown, so that its silence is expected. For a node that is
/// still listed this ends after [`NODE_RETURN_TIMEOUT`], because `--peer` lists a node forever.
pub fn is_stopping(peer: &PeerState) -> bool {
    peer.stopping && (!peer.listed || peer.silent_for < NODE_RETURN_TIMEOUT)
}

/// The dead nodes that a new node has replaced, and that therefore need not be reported. DNS lists
/// the pod of a dead machine until that machine is removed, which can take days.
fn replaced_nodes(view: &ElectionStatus, requirements: HiveRequirements) -> Vec<NodeId> {
    let unheard = view.unheard_addresses.iter().map(|(node, _)| *node);
    if view.members.as_ref().is_some_and(|it| it.in_force && it.counted == requirements.members) {
        return silent_peers(view).map(|peer| peer.node).chain(unheard).collect();
    }
    let mut replaced = locally_seen_replaced(view, requirements);
    // A node that started as the replacement has never heard from the dead node. It relies on a
    // peer that has seen both nodes and reports the replacement in its heartbeats.
    let confirmed = view.peers.iter().any(|peer| peer.reachable && peer.problems.all_replaced());
    replaced.extend(unheard.filter(|_| confirmed));
    replaced
}

/// Whether there are silent addresses, and this node has itself seen a replacement for each.
pub fn has_seen_all_replaced(view: &ElectionStatus, requirements: HiveRequirements) -> bool {
    let replaced_count = locally_seen_replaced(view, requirements).len();
    replaced_count > 0
        && replaced_count == missing_peers(view).count() + view.unheard_addresses.len()
}

/// The dead nodes that this node has seen replaced, without the help of `--members`. A replacement
/// is a node with a copy in sync that DNS began to list after the dead node fell silent.
fn locally_seen_replaced(view: &ElectionStatus, requirements: HiveRequirements) -> Vec<NodeId> {
    let is_in_sync = |peer: &&PeerState| {
        let is_running = peer.reachable && peer.redis_responsive && !peer.stopping;
        is_running && peer.copy.is_some_and(|copy| copy.in_sync)
    };
    let in_sync = || view.peers.iter().filter(is_in_sync);
    let local_in_sync = view.redis_responsive && view.copy.is_some_and(|copy| copy.in_sync);
    // With a quorum, a dead node either still counts towards the quorum or is missing from
    // `--members`, so it never counts as replaced.
    if requirements.quorum > 1
        || in_sync().count() + usize::from(local_in_sync) < MIN_COPIES_IN_SYNC
    {
        return Vec::new();
    }
    let mut newcomer_ages: Vec<Duration> = in_sync().filter_map(|peer| peer.in_dns_for).collect();
    newcomer_ages.sort_unstable();
    let mut dead: Vec<&PeerState> =
        silent_peers(view).filter(|peer| !peer.witness && peer.in_dns_for.is_some()).collect();
    dead.sort_by_key(|peer| peer.silent_for);
    // Each new node replaces one dead node.
    let mut newcomer_ages = newcomer_ages.into_iter().peekable();
    dead.retain(|peer| newcomer_ages.next_if(|age| *age < peer.silent_for).is_some());
    dead.into_iter().map(|peer| peer.node).collect()
}

/// Reports the peers whose Redis cannot load a copy of the master.
fn format_problems(view: &ElectionStatus) -> impl Iterator<Item = Problem> {
    let version = |copy: Option<DataCopy>| {
        copy.map(|it| format!(" with version {}", it.info.version)).unwrap_or_default()
    };
    let peers = || view.peers.iter().filter(|peer| peer.reachable);
    let mut copies = peers().filter_map(|peer| peer.copy).chain(view.copy);
    let master =
        view.leadership.and_then(|of| copies.find(|it| it.info.run_id == of.master.run_id));
    peers().filter(|peer| peer.problems.contains(NodeProblem::Format)).map(move |peer| {
        let replica = format!("the Redis of {}{}", peer.node.ip, version(peer.copy));
        Problem::new(Code::CopyFormat, &[&replica, &format!("the master{}", version(master))])
            .with_nodes([peer.node.ip])
    })
}

/// The flags whose problems have more details than the names of the nodes.
const OWN_TEXT: [NodeProblem; 2] = [NodeProblem::Writes, NodeProblem::Format];

/// The problem flags of this node and of all reachable nodes.
struct ReportedProblems {
    me: IpAddr,
    /// Each node's address, its flags, and whether its Redis answers; sorted by address.
    nodes: Vec<(IpAddr, NodeProblems, bool)>,
}

impl ReportedProblems {
    fn new(view: &ElectionStatus, me: IpAddr, own_problems: NodeProblems) -> ReportedProblems {
        let peers = view.peers.iter().filter(|peer| peer.reachable);
        let peers = peers.map(|peer| (peer.node.ip, peer.problems, peer.redis_responsive));
        let mut nodes: Vec<_> = peers.chain([(me, own_problems, view.redis_responsive)]).collect();
        nodes.sort_by_key(|(ip, ..)| *ip);
        ReportedProblems { me, nodes }
    }

    /// Builds one problem for each flag, naming the nodes that have set it. Two cases are left out,
    /// because other problems describe them better: a flag of this node if its status has a more
    /// detailed problem about it, and `NodeProblem::Redis` of a Redis that is silent or refuses
    /// writes. The flags in [`OWN_TEXT`] are reported elsewhere.
    fn problems(&self) -> impl Iterator<Item = Problem> {
        let is_explained = |flags: &NodeProblems| OWN_TEXT.iter().any(|it| flags.contains(*it));
        NodeProblem::ALL.into_iter().filter(|it| !OWN_TEXT.contains(it)).filter_map(
            move |problem| {
                let is_affected = |(ip, problems, redis_answers): &(IpAddr, NodeProblems, bool)| {
                    let has_detail = has_local_detail(problem) && *ip == self.me;
                    problems.contains(problem)
                        && !has_detail
                        && (problem != NodeProblem::Redis
                            || (*redis_answers && !is_explained(problems)))
                };
                let nodes: Vec<IpAddr> =
                    self.nodes.iter().filter(|it| is_affected(it)).map(|it| it.0).collect();
                (!nodes.is_empty()).then(|| {
                    Problem::new(problem_code(problem), &[&format_nodes(&nodes)]).with_nodes(nodes)
                })
            },
        )
    }
}

/// Whether a node that sets this flag also reports a more detailed problem in its own status.
fn has_local_detail(problem: NodeProblem) -> bool {
    match problem {
        NodeProblem::BootFence | NodeProblem::Memory | NodeProblem::Dns | NodeProblem::NoSecret => {
            false
        }
        NodeProblem::Writes | NodeProblem::Restarts => false,
        NodeProblem::ClientMemory | NodeProblem::SyncBuffer => true,
        NodeProblem::SecretFile | NodeProblem::Credentials | NodeProblem::Disk => true,
        NodeProblem::Settings | NodeProblem::Redis | NodeProblem::Backup => true,
        NodeProblem::Rescued | NodeProblem::Format => true,
    }
}

pub fn format_nodes(nodes: &[IpAddr]) -> String {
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
        NodeProblem::ClientMemory => Code::ClientMemory,
        NodeProblem::Restarts => Code::RedisRestarts,
        NodeProblem::SyncBuffer => Code::SyncBufferLimit,
        NodeProblem::Dns => Code::DnsFailing,
        NodeProblem::NoSecret => Code::NoSecret,
        NodeProblem::SecretFile => Code::SecretFileElsewhere,
        NodeProblem::Credentials => Code::LoginElsewhere,
        NodeProblem::Settings => Code::SettingsElsewhere,
        NodeProblem::Redis => Code::RedisElsewhere,
        NodeProblem::Backup => Code::BackupElsewhere,
        NodeProblem::Writes => Code::MasterRefuses,
        NodeProblem::Disk => Code::DiskElsewhere,
        NodeProblem::Rescued => Code::RescuedElsewhere,
        NodeProblem::Format => Code::CopyFormat,
    }
}

/// Names the two nodes whose clocks differ most, if the difference is large.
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

/// The version of this program, without a pre-release suffix.
pub fn own_version() -> Version {
    let number = |text: &str| text.parse().unwrap_or_default();
    Version {
        major: number(env!("CARGO_PKG_VERSION_MAJOR")),
        minor: number(env!("CARGO_PKG_VERSION_MINOR")),
        patch: number(env!("CARGO_PKG_VERSION_PATCH")),
    }
}

#[cfg(test)]
mod tests {
    use hive_election_api::examples::{copy, election_status, node_id, peer};
    use hive_election_api::{Member, Place, RedisAddr, VolumeStatus};

    use super::*;
    use crate::problem::sort_by_cause;

    const ME: u8 = 1;

    /// The status of 10.0.0.1. It and 10.0.0.3 follow the leader 10.0.0.2.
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

    fn problems(view: &ElectionStatus) -> Vec<Problem> {
        let me = node_id(ME).ip;
        let instances = redis_instances(view, me);
        let mut all = copy_problems(&instances, view, &[], false);
        all.extend(clock_skew_problem(view, me));
        all.extend(version_problems(view, &instances));
        all
    }

    fn codes(view: &ElectionStatus) -> Vec<Code> {
        problems(view).iter().map(|it| it.code).collect()
    }

    fn lines(problems: &[Problem]) -> String {
        problems.iter().map(|it| format!("{:?}: {it}\n", it.code)).collect()
    }

    #[test]
    fn a_listed_address_without_a_node_is_named() {
        let mut view = healthy();
        view.unheard_addresses =
            vec![(node_id(7), Duration::from_secs(30)), (node_id(8), UNHEARD_NODE_TIMEOUT / 2)];
        let expected = Problem::new(Code::NodeSilent, &[&node_id(7), &30]);
        assert_eq!(Vec::from_iter(silent_node_problems(&view, &[])), [&*expected]);
    }

    #[test]
    fn a_stopped_node_is_missed_at_once_unless_dns_is_about_to_drop_it() {
        let mut view = healthy();
        let third = &mut view.peers[1];
        (third.reachable, third.heard, third.stopping) = (false, false, true);
        assert_eq!(silent_node_problems(&view, &[]).count(), 1, "--peer lists the node");
        view.peers[1].in_dns_for = Some(Duration::ZERO);
        assert_eq!(silent_node_problems(&view, &[]).count(), 0);
        view.peers[1].silent_for = NODE_RETURN_TIMEOUT;
        let expected = Problem::new(Code::NodeSilent, &[&node_id(3), &900]);
        assert_eq!(Vec::from_iter(silent_node_problems(&view, &[])), [&*expected]);
    }

    #[test]
    fn a_node_that_starts_without_dns_claims_nothing_about_the_others() {
        let names = ["n2", "n3"].map(String::from);
        let absent = names.clone().map(|name| Member { name, witness: false }).into();
        let view = ElectionStatus {
            leadership: None,
            peers: Vec::new(),
            copy: Some(DataCopy { stored: Some(Default::default()), ..copy(ME, None) }),
            volume: Some(VolumeStatus { missing: names.into(), ..Default::default() }),
            members: Some(MembershipStatus { absent, ..MembershipStatus::default() }),
            ..healthy()
        };
        let requirements = HiveRequirements { quorum: 2, members: 3 };
        let settings = HiveSettings { member_name: "n1".into(), machine: "".into(), requirements };
        let codes = |view: &ElectionStatus, flags| -> Vec<Code> {
            let problems = settings.problems(view, WriteFacts::default(), flags, false);
            sort_by_cause(problems).iter().map(|it| it.problem.code).collect()
        };
        let claims = [Code::WaitsForDisks, Code::MemberMissing];
        assert!(claims.iter().all(|it| codes(&view, NodeProblems::default()).contains(it)));
        let waits = ElectionStatus { wait_reason: WaitKind::Dns.with_text("no"), ..view.clone() };
        for codes in [codes(&waits, NodeProblems::default()), codes(&view, only(NodeProblem::Dns))]
        {
            assert_eq!(codes[0], Code::WaitsForDns);
            assert!(!claims.iter().any(|it| codes.contains(it)), "{codes:?}");
        }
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
        insta::assert_snapshot!(lines(&member_problems(&members, node_id(ME).ip)));
    }

    #[test]
    fn copies_are_compared_with_the_nodes_that_could_have_one() {
        assert_eq!(codes(&healthy()), []);
        let third = |modify: fn(&mut PeerState)| {
            let mut view = healthy();
            modify(&mut view.peers[1]);
            codes(&view)
        };
        assert_eq!(third(|it| it.reachable = false), [Code::OneCopy]);
        assert_eq!(third(|it| (it.reachable, it.listed) = (false, false)), [], "replaced");
        let scaled_down = |it: &mut PeerState| {
            (it.reachable, it.stopping, it.in_dns_for) = (false, true, Some(Duration::ZERO));
        };
        assert_eq!(third(scaled_down), []);
        let stopped = third(|it| (it.reachable, it.stopping) = (false, true));
        assert_eq!(stopped, [Code::OneCopy], "--peer still lists the node");
        assert_eq!(third(|it| (it.witness, it.copy) = (true, None)), []);
        let mut two = healthy();
        two.peers.pop();
        assert_eq!(codes(&two), [], "a hive of two");
        two.peers.clear();
        assert_eq!(codes(&two), [Code::NoCopy]);
        two.leadership = None;
        assert_eq!(codes(&two), [], "the missing leader is reported instead");
    }

    #[test]
    fn each_copy_that_is_behind_is_named_on_every_node() {
        let mut view = healthy();
        view.redis_responsive = false;
        view.master_offset = Some(1_000 + (MAX_LAG_MIB + 1) * MIB);
        view.peers[0].copy = Some(copy(2, None)).map(|it| DataCopy { offset: u64::MAX, ..it });
        let mut found = problems(&view);
        for state in [CopyState::Complete, CopyState::Empty, CopyState::Loading] {
            view.peers[1].copy =
                view.peers[1].copy.map(|it| DataCopy { state, in_sync: false, ..it });
            found.push(problems(&view).remove(2));
        }
        insta::assert_snapshot!(lines(&found));
        view.peers[1].reachable = false;
        assert!(
            !lines(&problems(&view)).contains("10.0.0.3"),
            "a silent node is reported as silent only"
        );
    }

    #[test]
    fn an_empty_master_is_in_sync_but_another_empty_redis_at_its_address_is_not() {
        let mut view = healthy();
        let empty = DataCopy { state: CopyState::Empty, in_sync: false, ..copy(2, None) };
        view.peers[0].copy = Some(empty);
        assert_eq!(codes(&view), []);
        view.peers[0].copy = Some(DataCopy { info: copy(7, None).info, ..empty });
        let Problem { code, nodes, .. } = problems(&view).remove(1);
        assert_eq!((code, nodes), (Code::CopyBehind, vec![node_id(2).ip]));
    }

    #[test]
    fn a_replica_that_imports_is_no_problem_while_the_import_moves() {
        let importing = |modify: fn(&mut ElectionStatus)| {
            let mut view = healthy();
            if let Some(copy) = &mut view.peers[1].copy {
                (copy.state, copy.in_sync, copy.info.link_up) = (CopyState::Empty, false, true);
                copy.info.upstream = Some(RedisAddr::new(RedisAddr::LOADER_IP, 7000));
            }
            view.peers[0].copy.iter_mut().for_each(|copy| copy.info.keys = 5);
            modify(&mut view);
            problems(&view)
        };
        assert!(importing(|_| {}).is_empty());
        let broken =
            importing(|it| it.peers[1].copy.iter_mut().for_each(|it| it.info.link_up = false));
        insta::assert_snapshot!(lines(&broken));
        assert_eq!(importing(|it| it.witness = true)[0].code, Code::NoCopy);
        let empty_hive_of_two = |it: &mut ElectionStatus| {
            it.witness = true;
            it.peers[0].copy.iter_mut().for_each(|copy| copy.info.keys = 0);
        };
        assert!(importing(empty_hive_of_two).is_empty());
    }

    #[test]
    fn a_machine_is_reported_if_the_hive_does_not_survive_its_loss() {
        let mut texts = Vec::new();
        // Each letter is a node on that machine, a capital one a witness. The first is this node.
        for (placement, quorum, sync_replicas, is_reported) in [
            ("abc", 2, 1, false),
            ("aab", 1, 0, false),
            ("aab", 2, 1, true),
            ("baa", 2, 0, true),
            ("abB", 2, 0, true),
            ("aaB", 2, 0, true),
            ("aaa", 1, 0, true),
            ("aabcd", 3, 1, true),
            ("aabcd", 3, 2, false),
            ("---", 2, 1, false),
        ] {
            let name = |letter: char| letter.to_lowercase().to_string().replace('-', "");
            let peers = placement.chars().zip(1..).skip(1).map(|(letter, host)| PeerState {
                witness: letter.is_uppercase(),
                place: Place { pod: String::new(), machine: name(letter) }.into(),
                ..peer(host, Some(1))
            });
            let sync = SyncStatus { replicas: sync_replicas, ..SyncStatus::default() };
            let sync = (sync_replicas > 0).then_some(sync);
            let view = ElectionStatus { peers: peers.collect(), sync, ..healthy() };
            let own: String = placement.chars().take(1).map(name).collect();
            let found = machine_problems(&view, &own, HiveRequirements { quorum, members: 0 });
            assert_eq!(found.len(), usize::from(is_reported), "{placement}, quorum {quorum}");
            texts.extend(found.iter().map(|it| format!("{placement}: {it}")));
        }
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn a_disk_that_does_not_record_is_named_while_no_node_leads() {
        let volume = Some(VolumeStatus { recorded: true, ..Default::default() });
        let mut view = ElectionStatus { volume, sync: Some(SyncStatus::default()), ..healthy() };
        view.peers[1].unrecorded = true;
        let nodes = |view: &ElectionStatus| unrecorded_voters_problem(view).map(|it| it.nodes);
        assert_eq!(nodes(&view), None);
        view.leadership = None;
        assert_eq!(nodes(&view), Some(vec![node_id(3).ip]));
        view.peers[1].copy.iter_mut().for_each(|it| it.stored = Some(Default::default()));
        assert_eq!(nodes(&view), None, "no node records a copy that it has only loaded");
    }

    /// Every node names the same two nodes, whichever node is asked.
    #[test]
    fn clocks_are_compared_with_each_other() {
        let skew = |by: u8, of: &str| Problem::new(Code::ClocksDiffer, &[&"10.0.0.3", &by, &of]);
        let mut view = healthy();
        (view.peers[0].clock_ahead_ms, view.peers[1].clock_ahead_ms) = (Some(-999), Some(0));
        assert_eq!(codes(&view), []);
        view.peers[1].clock_ahead_ms = Some(4_200);
        assert_eq!(problems(&view), [skew(5, "10.0.0.2")]);
        view.peers[0].clock_ahead_ms = None;
        assert_eq!(problems(&view), [skew(4, "10.0.0.1")]);
    }

    #[test]
    fn several_versions_are_reported() {
        let mut view = healthy();
        (view.peers[0].version, view.ranks_by_offset) = (None, true);
        if let Some(copy) = &mut view.peers[1].copy {
            copy.info.version = Version { major: 8, minor: 0, patch: 1 };
        }
        insta::assert_snapshot!(lines(&problems(&view)).replace(&own_version().to_string(), "OWN"));
    }

    /// 10.0.0.1 is the leader and has the master; 10.0.0.2 imports from the primary site.
    fn standby_site(linked: bool) -> ElectionStatus {
        let mut view = ElectionStatus {
            copy: Some(copy(1, None)),
            redis_responsive: true,
            ..election_status(1, 1)
        };
        view.peers.truncate(1);
        if let Some(copy) = &mut view.peers[0].copy {
            (copy.state, copy.in_sync) = (CopyState::Empty, false);
            copy.info.upstream = Some(RedisAddr::new(RedisAddr::LOADER_IP, 7000));
            copy.info.link_up = linked;
        }
        view
    }

    fn standby_texts(
        view: &ElectionStatus,
        lag_bytes: Option<u64>,
        reason: Option<&str>,
    ) -> Vec<String> {
        let primary_site = "redis://first:6379".to_owned();
        let standby =
            StandbyStatus { of: primary_site, copies: reason == Some("no route"), lag_bytes };
        let instances = redis_instances(view, node_id(1).ip);
        let problems = copy_problems(&instances, view, &[], true).into_iter();
        let all = problems.chain(standby_problem(&standby, reason, view));
        all.map(|problem| problem.to_string()).collect()
    }

    #[test]
    fn a_site_that_follows_the_first_one_is_healthy() {
        assert_eq!(standby_texts(&standby_site(true), None, None), [""; 0]);
        assert_eq!(standby_texts(&standby_site(true), Some(MAX_LAG_MIB * MIB), None), [""; 0]);
        assert_eq!(
            standby_texts(&standby_site(true), None, Some("the local Redis has ended")),
            [""; 0]
        );
    }

    #[test]
    fn a_copy_that_stops_or_lags_is_reported_by_every_node() {
        let no_importer = ElectionStatus { peers: Vec::new(), ..standby_site(true) };
        let texts = [
            standby_texts(&standby_site(false), None, None),
            standby_texts(&standby_site(true), Some((MAX_LAG_MIB + 1) * MIB), None),
            standby_texts(&standby_site(true), None, Some("no route")),
            standby_texts(&no_importer, None, None),
        ];
        assert!(texts.iter().all(|it| it.len() == 1), "{texts:?}");
        insta::assert_snapshot!(texts.concat().join("\n"));
    }

    const NO_QUORUM: HiveRequirements = HiveRequirements { quorum: 1, members: 0 };

    const MINUTE: Duration = Duration::from_secs(60);

    /// 10.0.0.3 has been silent for ten minutes, and DNS has listed 10.0.0.4 for five minutes.
    fn after_a_death() -> ElectionStatus {
        let listed = |peer, minutes| PeerState { in_dns_for: Some(MINUTE * minutes), ..peer };
        let dead = PeerState { reachable: false, heard: false, ..peer(3, Some(2)) };
        let dead = PeerState { silent_for: MINUTE * 10, ..dead };
        let peers = vec![listed(peer(2, None), 60), listed(dead, 60), listed(peer(4, Some(2)), 5)];
        ElectionStatus {
            copy: Some(copy(1, Some(2))),
            redis_responsive: true,
            peers,
            ..election_status(2, 2)
        }
    }

    #[test]
    fn only_a_later_node_with_a_copy_replaces_a_silent_one() {
        let replaced = |modify: fn(&mut ElectionStatus)| {
            let mut view = after_a_death();
            modify(&mut view);
            (replaced_nodes(&view, NO_QUORUM), has_seen_all_replaced(&view, NO_QUORUM))
        };
        assert_eq!(replaced(|_| {}), (vec![node_id(3)], true));
        let none = (Vec::new(), false);
        assert_eq!(
            replaced(|it| it.peers[2].in_dns_for = Some(MINUTE * 60)),
            none,
            "a hive of four"
        );
        assert_eq!(replaced(|it| it.peers[2].copy = None), none);
        assert_eq!(replaced(|it| it.redis_responsive = false), none, "two copies");
        assert_eq!(replaced(|it| it.peers[1].in_dns_for = None), none, "--peer lists the node");
        assert_eq!(replaced(|it| it.peers[1].heard = true), none, "the node is alive");
        let second = |it: &mut ElectionStatus| {
            it.peers.push(PeerState { node: node_id(5), ..it.peers[1].clone() })
        };
        assert_eq!(replaced(second), (vec![node_id(3)], false), "two are silent");
        assert_eq!(
            replaced_nodes(&after_a_death(), HiveRequirements { quorum: 2, members: 0 }),
            []
        );
    }

    #[test]
    fn an_address_that_was_never_heard_is_replaced_if_a_peer_or_all_members_confirm() {
        let mut view = after_a_death();
        view.peers.remove(1);
        view.unheard_addresses = vec![(node_id(3), MINUTE)];
        assert_eq!(replaced_nodes(&view, NO_QUORUM), []);
        view.members =
            Some(MembershipStatus { in_force: true, counted: 3, ..MembershipStatus::default() });
        assert_eq!(replaced_nodes(&view, HiveRequirements { quorum: 2, members: 3 }), [node_id(3)]);
        assert_eq!(replaced_nodes(&view, HiveRequirements { quorum: 3, members: 4 }), []);
        view.members = None;
        view.peers[0].problems = NodeProblems::default().with_all_replaced(true);
        assert_eq!(replaced_nodes(&view, NO_QUORUM), [node_id(3)]);
        assert!(!has_seen_all_replaced(&view, NO_QUORUM), "a peer's report is not passed on");
    }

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
        let sentence = reported(&[], only(fence)).sentence(fence).expect("reported");
        assert!(sentence.contains("10.0.0.2") && !sentence.contains("10.0.0.1"), "{sentence}");
        let sentence = reported(&[fence], only(fence)).sentence(fence).expect("reported");
        assert!(sentence.contains("10.0.0.1") && sentence.contains("10.0.0.2"), "{sentence}");
        let healthy = reported(&[], NodeProblems::default());
        assert!(NodeProblem::ALL.into_iter().all(|problem| healthy.sentence(problem).is_none()));
        let newer = reported(&[], NodeProblems(!0xffff));
        assert!(NodeProblem::ALL.into_iter().all(|problem| newer.sentence(problem).is_none()));
    }

    #[test]
    fn problems_with_local_detail_are_summarized_for_peers_only() {
        let settings = NodeProblem::Settings;
        assert_eq!(reported(&[settings], NodeProblems::default()).sentence(settings), None);
        let both = reported(&[settings], only(settings)).sentence(settings).expect("reported");
        assert!(both.contains("10.0.0.2") && !both.contains("10.0.0.1"), "{both}");
    }

    #[test]
    fn a_redis_that_does_not_answer_is_reported_once() {
        let mut all = reported(&[], only(NodeProblem::Redis));
        assert!(all.sentence(NodeProblem::Redis).is_some());
        all.nodes[1].2 = false;
        assert_eq!(all.sentence(NodeProblem::Redis), None);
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
        insta::assert_snapshot!(format_nodes(&many));
        assert_eq!(format_nodes(&many[..3]), "10.0.0.1, 10.0.0.2, 10.0.0.3");
    }
}
