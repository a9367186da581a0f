//! Whether a node may stop now, and why not (ELECTION 6). A stopping node, `/status`, the web page
//! and `redis-hive status --before-rollout` all use this answer.
//!
//! Invariant: if a node without an obstacle stops, the others keep the data and accept writes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::rules::{
    PauseState, Succession, SyncReplicas, min_replicas, quorum, ranking, successor, volume,
};
use crate::{CopyState, DataCopy, Membership, NodeId, NodeRole, StopObstacle, Time};

/// Why a node that has received a stop signal keeps running. The status and the log show its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StayReason {
    Switchover,
    /// The leader will try to hand over again. The text says why it could not begin, if it is known.
    NoSuccessor(String),
    /// The last `INFO` of the local Redis may lack the latest writes.
    OutdatedInfo,
    StillMaster,
    OnlyCopy,
    LoadsOnlyCopy,
    /// The others need this node for this `--quorum`.
    Quorum(usize),
    /// The others need this copy for this `--sync-replicas`.
    Copies(u32),
}

impl StayReason {
    /// Whether the others could accept no writes without this node.
    pub(crate) fn is_for_writes(&self) -> bool {
        matches!(self, StayReason::Quorum(_) | StayReason::Copies(_))
    }

    /// Whether data could be lost without the local copy.
    pub(crate) fn is_for_data(&self) -> bool {
        use StayReason::{LoadsOnlyCopy, OnlyCopy, OutdatedInfo, StillMaster};
        matches!(self, OutdatedInfo | StillMaster | OnlyCopy | LoadsOnlyCopy)
    }

    /// Empty if the wait is too short to be worth showing.
    pub(crate) fn describe(&self) -> String {
        match self {
            StayReason::Switchover | StayReason::OutdatedInfo => String::new(),
            StayReason::NoSuccessor(reason) => reason.clone(),
            StayReason::StillMaster => {
                "the Redis here is still the master of another leader".into()
            }
            StayReason::OnlyCopy => {
                "no other node has a copy in sync yet: this one keeps running".into()
            }
            StayReason::LoadsOnlyCopy => {
                "the Redis here still loads the only copy: this node keeps running".into()
            }
            StayReason::Quorum(quorum) => {
                format!("--quorum {quorum} needs this sidecar until another member is back")
            }
            StayReason::Copies(replicas) => format!(
                "--sync-replicas {replicas} needs this copy until another member is in sync: \
                 this node keeps running"
            ),
        }
    }
}

/// What the answer depends on, of this node or of a reachable peer.
pub(crate) struct NodeFacts {
    id: NodeId,
    witness: bool,
    stopping: bool,
    counts_for_quorum: bool,
    /// The copy has every write that the node has confirmed for `--sync-replicas`.
    copy_counts: bool,
    /// The copy is in sync, and the node stays.
    keeps_copy: bool,
    /// Other nodes can use the node's Redis, and its volume has recorded the copy.
    is_usable: bool,
    copy: Option<DataCopy>,
}

impl NodeFacts {
    /// Whether this node counts for the quorum after `leaving` has gone. Of several stopping
    /// members those with the lowest addresses stay, so that the others can be replaced meanwhile. With
    /// `--sync-replicas` a member without a copy leaves first, because the others wait for its successor.
    fn stays_after(&self, leaving: &NodeFacts, sync: &SyncReplicas) -> bool {
        let order = |it: &NodeFacts| (sync.is_enabled() && !it.witness && !it.copy_counts, it.id);
        self.id != leaving.id
            && self.counts_for_quorum
            && (!self.stopping || order(self) < order(leaving))
    }

    /// This node as a member with another `--members` counts it.
    fn by_list(&self, facts: &Facts, list: &Membership) -> NodeFacts {
        let peer = facts.heartbeat(self.id);
        let name = &peer.map_or(&facts.membership, |it| &it.membership).name;
        let is_valid = peer.is_none_or(|it| quorum::is_valid_by_name(facts, self.id, it));
        NodeFacts { counts_for_quorum: is_valid && list.lists(name), ..*self }
    }

    fn imports(&self) -> bool {
        self.copy.is_some_and(|copy| copy.info.is_loading_from_sidecar())
    }
}

pub(crate) fn of_all_nodes(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
) -> BTreeMap<NodeId, Vec<StopObstacle>> {
    let nodes = node_facts(facts, sync, pause, Time(0));
    let links = broken_links(facts);
    let obstacles = |node: &NodeFacts| {
        let mut obstacles = stop_obstacles(facts, sync, pause, node.id, &nodes);
        // No node needs the Redis of a stopping replica, and a restart may be what repairs it.
        let is_needed = |it: &&StopObstacle| match it {
            StopObstacle::RedisUnusable { node: server, .. } if *server == node.id => {
                facts.master().map(|it| it.run_id) == node.copy.map(|it| it.info.run_id)
            }
            _ => true,
        };
        obstacles.extend(links.iter().find(is_needed).cloned());
        obstacles.sort_by_key(StopObstacle::is_permanent);
        (node.id, obstacles)
    };
    nodes.iter().map(obstacles).collect()
}

/// The links that do not work among this node, the reachable peers, and from this node to those
/// that they hear. Any of these nodes may lead, get the master, or be necessary for the quorum.
fn broken_links(facts: &Facts) -> Vec<StopObstacle> {
    let (me, own_usable) = (facts.settings.me, facts.usable_peers());
    let peers = || facts.reachable().map(|(node, _, heartbeat)| (node, heartbeat));
    let nodes = peers().map(|(node, it)| (node, it.witness)).chain([(me, facts.settings.witness)]);
    let mut links = Vec::new();
    for (node, is_witness) in nodes {
        let is_unheard = |it: &Heartbeat| it.heard_peers.iter().all(|heard| heard.node != node);
        let failing = peers().find(|(by, it)| *by != node && is_unheard(it));
        links.extend(failing.map(|(by, _)| StopObstacle::NotHeard { node, by }));
        let mut users = peers().map(|(by, it)| (by, &it.usable_peers)).chain([(me, &own_usable)]);
        // A witness that can use no Redis at all serves no clients, and only votes.
        let failing = users.find(|(by, it)| *by != node && !it.is_empty() && !it.contains(&node));
        let failing = failing.filter(|_| !is_witness);
        links.extend(failing.map(|(by, _)| StopObstacle::RedisUnusable { node, by }));
    }
    let heard = peers().flat_map(|(_, it)| &it.heard_peers).map(|heard| heard.node);
    let out_of_reach = heard.filter(|node| *node != me && !facts.is_reachable(*node));
    links.extend(out_of_reach.map(|node| match facts.heard(node) {
        Some(_) => StopObstacle::NotHeard { node: me, by: node },
        None => StopObstacle::NotHeard { node, by: me },
    }));
    links
}

/// This node and the reachable peers. Only a peer that was heard after `since` keeps its copy.
fn node_facts(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
    since: Time,
) -> Vec<NodeFacts> {
    let counted = quorum::counted_peers(facts);
    let keeping: BTreeSet<NodeId> = peers_that_keep_a_copy(facts, since).collect();
    // A stored copy may count, but confirms nothing before its full sync has ended.
    let can_confirm =
        |copy: Option<DataCopy>| copy.is_some_and(|it| it.is_running() && it.is_complete());
    let peers = facts.reachable().map(|(id, _, heartbeat)| NodeFacts {
        id,
        witness: heartbeat.witness,
        stopping: heartbeat.stopping,
        counts_for_quorum: counted.contains(&id),
        copy_counts: heartbeat.redis_responsive
            && heartbeat.sync.copy.counts()
            && can_confirm(heartbeat.copy),
        keeps_copy: keeping.contains(&id),
        is_usable: !heartbeat.reports_unreachable(id) && heartbeat.is_recorded(),
        copy: heartbeat.copy,
    });
    let own = NodeFacts {
        id: facts.settings.me,
        witness: facts.settings.witness,
        stopping: facts.role.is_stopping(),
        counts_for_quorum: quorum::own_vote_count(facts) > 0,
        copy_counts: facts.local.is_responsive()
            && sync.copy_counts()
            && can_confirm(facts.local.copy()),
        keeps_copy: !facts.role.is_stopping()
            && facts.local.responsive_copy().is_some_and(|copy| copy.in_sync),
        is_usable: !facts.is_redis_unreachable() && !volume::is_unrecorded(facts, pause),
        copy: facts.local.copy(),
    };
    peers.chain([own]).collect()
}

/// Why the node `id` of `nodes` should not stop now. The permanent obstacles come last.
fn stop_obstacles(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
    id: NodeId,
    nodes: &[NodeFacts],
) -> Vec<StopObstacle> {
    let Some(node) = nodes.iter().find(|node| node.id == id) else { return Vec::new() };
    let others = || nodes.iter().filter(|other| other.id != id);
    let (members, missing) = (&facts.membership.members, missing_nodes(facts));
    let data_members = facts.data_member_count();
    let mut obstacles = Vec::new();

    obstacles.extend(node.stopping.then_some(StopObstacle::AlreadyStopping));
    match facts.leadership() {
        None => obstacles.push(StopObstacle::NoMaster),
        Some(leadership) => {
            let has_master =
                node.copy.is_some_and(|copy| copy.info.run_id == leadership.master.run_id);
            let would_move = has_master || leadership.leader == id;
            obstacles.extend((would_move && pause.is_on()).then_some(StopObstacle::Paused));
            // The nodes without a usable copy in sync have obstacles of their own below.
            let ready = others().filter(|it| would_move && it.keeps_copy && it.is_usable);
            let objections = ready.map(|it| {
                let succession =
                    if has_master { Succession::Switchover } else { Succession::Election };
                successor::objection(facts, sync, it.id, succession)
                    .map(|found| found.describe(it.id))
            });
            let objections: Option<Vec<String>> = objections.collect();
            obstacles
                .extend(objections.into_iter().flatten().next().map(StopObstacle::NoSuccessor));
        }
    }
    let stopping = others().find(|other| other.stopping);
    obstacles.extend(stopping.map(|other| StopObstacle::OtherStopping(other.id)));
    obstacles.extend(node.imports().then_some(StopObstacle::Imports));

    let all = if members.is_empty() { nodes.len() + missing.len() } else { members.len() };
    obstacles.extend(shortages(facts, sync, &facts.membership, all, node, nodes));
    // With a quorum, the leader lowers `min-replicas-to-write` only to this number. A standby site
    // accepts no writes anyway.
    let needed = min_replicas::floor(facts) as usize;
    let left = others().filter(|other| other.keeps_copy).count().saturating_sub(1);
    let is_standby = facts.settings.is_standby_site && nodes.iter().any(NodeFacts::imports);
    if !node.witness && left < needed && !is_standby {
        let present = nodes.iter().filter(|it| !it.witness).count();
        let is_permanent = needed + 1 >= present + missing.len();
        obstacles.push(StopObstacle::Replicas { left, needed, is_permanent });
    }
    if !node.witness && !others().any(|other| other.keeps_copy) {
        obstacles.push(StopObstacle::OnlyCopy { is_permanent: data_members == 1 });
    }

    // The hive would serve without this node, but with two nodes less.
    obstacles.extend(missing.into_iter().next().map(StopObstacle::Missing));
    let is_ready = |it: &NodeFacts| it.witness || it.imports() || it.keeps_copy && it.is_usable;
    let not_ready = others().find(|other| !is_ready(other));
    obstacles.extend(not_ready.map(|other| StopObstacle::NotReady(other.id)));
    obstacles.sort_by_key(StopObstacle::is_permanent);
    obstacles
}

/// What the others lack for their quorum and for `--sync-replicas` if `node` stops, by these member
/// settings for `all` nodes.
fn shortages(
    facts: &Facts,
    sync: &SyncReplicas,
    list: &Membership,
    all: usize,
    node: &NodeFacts,
    nodes: &[NodeFacts],
) -> Vec<StopObstacle> {
    let mut obstacles = Vec::new();
    let staying = || nodes.iter().filter(|other| other.stays_after(node, sync));
    let (left, quorum) = (staying().count(), list.quorum as usize);
    if facts.needs_quorum() && node.counts_for_quorum && left < quorum {
        obstacles.push(StopObstacle::Quorum { left, quorum, is_permanent: quorum >= all });
    }
    // A write needs K + 1 copies, and a new epoch all but K (rule 8.3).
    let (replicas, data_members) =
        (facts.settings.sync_replicas as usize, list.data_members().count());
    let needed = (replicas + 1).max(data_members.saturating_sub(replicas));
    let (left, is_permanent) =
        (staying().filter(|other| other.copy_counts).count(), needed >= data_members);
    // With `--sync-mode preferred` the node withdraws its copy first, and writes continue.
    let retires_copy = is_permanent && facts.settings.sync_preferred;
    if sync.is_enabled() && node.copy_counts && left < needed && !retires_copy {
        obstacles.push(StopObstacle::Copies { left, needed, is_permanent });
    }
    obstacles
}

/// The names of the members that are not in reach. Without a member list: the listed addresses
/// of nodes that fell silent without having announced a stop, and of the master's node. That node may
/// never have been heard, and lead by itself.
fn missing_nodes(facts: &Facts) -> Vec<String> {
    if facts.has_member_list() {
        return facts.absent_members().map(|member| member.name.clone()).collect();
    }
    let is_expected = |node: &NodeId| {
        let heartbeat = facts.peers.get(*node).and_then(|peer| peer.heartbeat.as_ref());
        heartbeat.is_some_and(|it| !it.stopping)
    };
    let listed = facts.addresses.listed().map(|(addr, _)| facts.addresses.node_at(addr));
    let of_master = facts.master().map(|it| facts.node_of_redis(it.addr));
    let nodes: BTreeSet<NodeId> = listed.filter(is_expected).chain(of_master).collect();
    let missing =
        nodes.into_iter().filter(|it| *it != facts.settings.me && !facts.is_reachable(*it));
    missing.map(|node| node.ip.to_string()).collect()
}

/// Why this stopping node has to stay, the most urgent reason first; empty if it may exit. The stop
/// began at `since`, and only what was read or heard afterwards counts. `refusal` is why the last
/// switchover could not begin.
pub(crate) fn stay_reasons(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
    since: Time,
    is_switching: bool,
    refusal: &str,
) -> Vec<StayReason> {
    let may_switch_over =
        facts.role.is_leader() && !pause.is_on() && has_other_in_sync_copy(facts, since);
    let reasons = [
        quorum_needed_reason(facts, sync, pause, since),
        is_switching.then_some(StayReason::Switchover),
        copy_needed_reason(facts, sync, pause, since),
        may_switch_over.then(|| StayReason::NoSuccessor(refusal.into())),
    ];
    reasons.into_iter().flatten().collect()
}

/// Why the hive still needs the local copy; `None` if it does not.
fn copy_needed_reason(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
    since: Time,
) -> Option<StayReason> {
    // A Redis that has been busy since this sidecar started may have the only copy.
    if facts.local.info().is_none() && !facts.local.is_gone() && !facts.settings.witness {
        return (!has_other_in_sync_copy(facts, since)).then_some(StayReason::OutdatedInfo);
    }
    let own = facts.local.copy()?;
    let is_loading = is_loading_from_master(&own);
    if (!own.is_complete() && !is_loading) || own.stored.is_some() {
        return None;
    }
    // A hung Redis is taken to have the data of its last `INFO`.
    let read_at = facts.local.read_at();
    if facts.local.is_responsive() && read_at <= Some(since) {
        return Some(StayReason::OutdatedInfo);
    }
    if facts.local.is_responsive() && own.info.keys == 0 && !is_loading {
        return None;
    }
    let following = facts.leadership().filter(|_| !facts.role.is_leader());
    let master = following.map(|leadership| leadership.master.run_id);
    if master == Some(own.info.run_id) {
        return Some(StayReason::StillMaster);
    }
    let nodes = node_facts(facts, sync, pause, since);
    let obstacles = stop_obstacles(facts, sync, pause, facts.settings.me, &nodes);
    let is_only_copy = obstacles.iter().any(|it| matches!(it, StopObstacle::OnlyCopy { .. }));
    if !is_only_copy || volume::may_leave_copy_on_volume(facts, &own) {
        return None;
    }
    Some(if is_loading { StayReason::LoadsOnlyCopy } else { StayReason::OnlyCopy })
}

/// Why the other members need this stopping one to accept writes; `None` if they do not, or if
/// its time is up. Kubernetes stops a pod in a rollout even while another pod is down.
///
/// Nodes that count by address cannot help by staying, because a stopping address does not
/// count (rule 8.1).
pub(crate) fn quorum_needed_reason(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
    since: Time,
) -> Option<StayReason> {
    let is_member = quorum::membership_status(facts)?.in_force && quorum::own_vote_count(facts) > 0;
    // Settings that conflict are only resolved when this node restarts.
    let conflict = facts.heartbeats().any(|(_, _, it)| facts.has_conflicting_members(it));
    if !is_member || conflict || facts.elapsed(since) >= facts.settings.keep_quorum_timeout {
        return None;
    }
    let (me, nodes) = (facts.settings.me, node_facts(facts, sync, pause, Time(0)));
    let own = nodes.iter().find(|it| it.id == me)?;
    let staying = || nodes.iter().filter(|it| it.stays_after(own, sync));
    if staying().all(|it| it.stopping || it.witness) {
        // The whole hive is being stopped.
        return None;
    }
    // The list of this node ends with it, so only the lists of the remaining members matter.
    let lists = staying().filter_map(|it| facts.heartbeat(it.id)).map(|it| &*it.membership);
    let mut obstacles = lists.flat_map(|list| {
        let nodes: Vec<NodeFacts> = nodes.iter().map(|it| it.by_list(facts, list)).collect();
        let own = nodes.iter().find(|it| it.id == me && it.counts_for_quorum);
        own.map(|own| shortages(facts, sync, list, list.members.len(), own, &nodes))
            .unwrap_or_default()
    });
    // If even all other members are too few, there is nothing to wait for.
    obstacles.find_map(|obstacle| match obstacle {
        StopObstacle::Quorum { quorum, is_permanent: false, .. } => {
            Some(StayReason::Quorum(quorum))
        }
        StopObstacle::Copies { is_permanent: false, .. } => {
            Some(StayReason::Copies(facts.settings.sync_replicas))
        }
        _ => None,
    })
}

/// Whether the others have the acknowledged writes of the local master, and can elect a successor. A
/// busy master sends nothing, so its replicas may have lost their links, and are then not in sync.
pub(crate) fn can_replace_busy_master(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
) -> bool {
    let Some(own) = facts.local.info() else { return false };
    let has_all = |copy: DataCopy| {
        copy.is_complete() && copy.info.replid == own.replid && copy.offset >= own.offset
    };
    let holders = facts.reachable().filter(|(_, peer, it)| {
        let stays = facts.is_heard_since_wake(peer) && it.redis_responsive && !it.stopping;
        stays && it.copy.is_some_and(has_all) && it.sync.copy.counts()
    });
    // The last `INFO` lacks the newest writes. One of so many copies has each confirmed one (rule 8.3).
    let tolerated = sync.tolerated_losses().min(sync.copies_needed(facts)) as usize;
    let needed = facts.data_member_count().saturating_sub(tolerated);
    !pause.is_on() && holders.count() >= if sync.is_enabled() { needed.max(1) } else { 1 }
}

pub(crate) fn has_other_in_sync_copy(facts: &Facts, since: Time) -> bool {
    peers_that_keep_a_copy(facts, since).next().is_some()
}

/// The reachable peers that have a copy in sync and will keep it. A stopping peer counts only
/// if it is the leader, so the leader stays if all nodes stop at the same time.
fn peers_that_keep_a_copy(facts: &Facts, since: Time) -> impl Iterator<Item = NodeId> {
    let is_leader = facts.role.is_leader();
    // Without a leader, a node that was suspended may still say that its old copy is in sync.
    let own = facts.local.copy().filter(|_| facts.leadership().is_none());
    let ranking = own.map(|own| (ranking::order(facts), own));
    let has_all = move |copy: &DataCopy| {
        ranking.as_ref().is_none_or(|(ranking, own)| ranking.compare(copy, own) != Ordering::Less)
    };
    facts.reachable().filter_map(move |(node, peer, heartbeat)| {
        // A peer that was not heard after `since`, or after this process woke, may be dead.
        let heard = peer.heartbeat_at > since && facts.is_heard_since_wake(peer);
        let in_sync = heartbeat.copy.is_some_and(|copy| copy.in_sync && has_all(&copy));
        let is_staying = !heartbeat.stopping || (!is_leader && heartbeat.role == NodeRole::Leader);
        (heard && in_sync && is_staying && heartbeat.redis_responsive).then_some(node)
    })
}

/// Whether Redis loads a full sync that it has received completely (rule 2.2). A file from its own
/// disk does not count.
pub(crate) fn is_loading_from_master(copy: &DataCopy) -> bool {
    copy.state == CopyState::Loading && !copy.info.is_detached()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{default_settings, node_id, replication_info};

    /// Without the broken links, which the simulator tests.
    fn obstacles_of(facts: &Facts, host: u8) -> Vec<StopObstacle> {
        let (sync, pause) = (SyncReplicas::default(), PauseState::default());
        let nodes = node_facts(facts, &sync, &pause, Time(0));
        stop_obstacles(facts, &sync, &pause, node_id(host), &nodes)
    }

    #[test]
    fn a_node_may_stop_only_while_the_others_are_a_quorum() {
        let mut facts = Facts::example(default_settings());
        let obstacles = |facts: &Facts| obstacles_of(facts, 2);
        facts.join_leader(1);
        facts.advance_to(100);
        facts.hear_member(2, |_| {});
        let quorum = StopObstacle::Quorum { left: 1, quorum: 2, is_permanent: false };
        assert_eq!(obstacles(&facts), [quorum, StopObstacle::Missing("n3".into())]);
        facts.hear_member(3, |_| {});
        assert_eq!(obstacles(&facts), []);
    }

    #[test]
    fn a_leader_may_stop_only_while_another_node_can_be_promoted() {
        let mut facts = Facts::example(default_settings());
        let obstacles = |facts: &Facts| obstacles_of(facts, 1);
        facts.join_leader(1);
        facts.advance_to(100);
        facts.hear_member(2, |it| it.failed_promotion = true);
        facts.hear_member(3, |_| {});
        assert_eq!(obstacles(&facts), []);
        facts.hear_member(3, |it| it.failed_promotion = true);
        let objection = successor::Objection::Promotion(successor::PromotionObstacle::Reported);
        assert_eq!(obstacles(&facts), [StopObstacle::NoSuccessor(objection.describe(node_id(2)))]);
    }

    #[test]
    fn a_stopping_leader_stays_until_another_copy_is_heard_after_the_stop() {
        let mut facts = Facts::example(default_settings());
        let reasons = |facts: &Facts| {
            stay_reasons(
                facts,
                &SyncReplicas::default(),
                &PauseState::default(),
                Time(0),
                false,
                "no",
            )
        };
        facts.join_leader(1);
        facts.role.record_stop_signal();
        facts.hear_member(2, |_| {});
        assert_eq!(reasons(&facts), [StayReason::Quorum(2), StayReason::OutdatedInfo]);
        facts.hear_member(3, |_| {});
        facts.advance_to(100);
        facts.local.record_info(replication_info(1, None), facts.now());
        assert_eq!(reasons(&facts), [StayReason::OnlyCopy]);
        facts.hear_member(2, |_| {});
        assert_eq!(reasons(&facts), [StayReason::NoSuccessor("no".into())]);
    }
}
