//! The pure function that decides what a sidecar does. It has no clock and no sockets.
//!
//! | module | decides |
//! |---|---|
//! | `membership` | which nodes meet, which master a node follows, and which nodes are forgotten |
//! | `copies` | what each node records, and which copy is the best |
//! | `master` | when a master opens or closes, and which slots it claims |
//! | `replica` | when a replica opens, and when it takes over from a dead or running master |
//! | `silent_master` | when a replica takes over from a master that may still run |
//! | `redirects` | whether redirects name pods or addresses |
//! | `resize` | which slots move next |
//!
//! A rule that cannot act returns the reason as its error.

mod copies;
mod decision;
mod master;
mod membership;
mod redirects;
mod replica;
mod resize;
mod silent_master;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use decision::{Action, ClaimReason, Decision, FailoverReason, Machines, Wait};
pub use resize::{BatchAttempts, misplaced_slots};

use crate::identity::{ClusterName, NodeId, Shard};
use crate::master_history::LastContact;
use crate::report::{RedisState, Report, Server};
use crate::slots::Slots;
use crate::table::{Node, Table};

/// A vote takes milliseconds, and so does the gossip about a new owner of slots. A sidecar waits
/// for them this much longer than the report of another node lasts, before it acts alone.
const VOTE_MARGIN: Duration = Duration::from_millis(500);

/// Everything that a decision depends on.
pub struct View<'a> {
    pub name: &'a ClusterName,
    pub nodes_per_shard: usize,
    pub me: &'a Report,
    /// The sidecars that have just answered.
    pub others: &'a [&'a Report],
    /// The highest age of a report in `others`.
    pub report_life: Duration,
    /// The machine of each node, from reports of any age.
    pub machines: &'a BTreeMap<NodeId, String>,
    /// The masters that a person has chosen, from reports of any age.
    pub chosen_masters: &'a BTreeSet<NodeId>,
    /// A person waits for this replica to take over.
    pub is_requested: bool,
    pub last_contact: &'a LastContact,
    /// The time since the last report of this replica's master.
    pub contact_age: Duration,
    /// For how long the last turns have had the same [`Decision::silent_master`].
    pub silence: Duration,
    /// The nodes that cannot be current, because this master has long had no contact with them.
    pub absent: &'a [NodeId],
    /// An absent node may have won a vote against this master, without any other node knowing.
    pub may_have_successor: bool,
    pub batch: &'a BatchAttempts,
    /// For how long the local table has not changed.
    pub table_age: Duration,
    /// The reason for which the last turns have waited, and for how long without a break.
    pub waiting: Option<(&'a Wait, Duration)>,
}

pub fn decide(view: &View<'_>) -> Decision {
    // A Redis that is silent for a moment may be a master with clients.
    let closed = !view.me.is_open() && view.me.redis != RedisState::Silent;
    let mut decision = Decision { ask_everyone: closed, may_stop: closed, ..Decision::default() };
    decision.wait = apply_rules(view, &mut decision).err();
    decision
}

fn apply_rules(view: &View<'_>, decision: &mut Decision) -> Result<(), Wait> {
    let me = match &view.me.redis {
        RedisState::Gone => return Err(Wait::RedisGone),
        RedisState::Silent => return Err(Wait::RedisSilent),
        RedisState::Unusable(reason) => return Err(Wait::RedisUnusable(reason.clone())),
        RedisState::Loading { .. } => return Err(Wait::RedisLoading),
        RedisState::Running(server) => Pod { report: view.me, server },
    };
    if let Some(node) = me.table().nodes().find(|node| !view.name.owns(node.id)) {
        return Err(Wait::ForeignNode(node.id));
    }
    let reports: Vec<_> = std::iter::once(view.me).chain(view.others.iter().copied()).collect();
    let pods = reports.iter().filter_map(|report| Some(Pod { report, server: report.server()? }));
    let mut cluster = Cluster { view, me, pods: pods.collect(), reports, apart: Vec::new() };
    cluster.exclude_unsafe_newcomers()?;
    cluster.meet(decision);
    cluster.update_electable(decision);
    cluster.update_redirects(decision);
    cluster.record(decision);
    cluster.forget_replaced(decision);
    cluster.release_misassigned(decision);
    cluster.update_fsync(decision);
    cluster.end_resize(decision);
    if cluster.follow_master(decision) {
        Ok(())
    } else if me.server.is_master() {
        cluster.act_as_master(decision)
    } else {
        cluster.act_as_replica(decision)
    }
}

/// A node whose sidecar answers, and whose Redis has loaded its data.
#[derive(Clone, Copy)]
struct Pod<'a> {
    report: &'a Report,
    server: &'a Server,
}

impl<'a> Pod<'a> {
    fn table(self) -> &'a Table {
        &self.server.table
    }

    /// The node as it describes itself.
    fn node(self) -> &'a Node {
        &self.server.table.myself
    }

    fn id(self) -> NodeId {
        self.node().id
    }

    fn member(self) -> &'a str {
        &self.report.member
    }

    fn is_open_master(self) -> bool {
        self.server.open && self.server.is_master()
    }

    fn lacks_libraries_of(self, other: Pod<'_>) -> bool {
        let (own, others) = (&self.server.libraries, &other.server.libraries);
        own.as_ref()
            .zip(others.as_ref())
            .is_some_and(|(own, it)| it.keys().any(|it| !own.contains_key(it)))
    }

    fn has_met(self, other: Pod<'_>) -> bool {
        let is_reachable = |node: &Node| node.ip == Some(other.report.ip) && !node.is_suspected();
        other.id() == self.id() || self.table().get(other.id()).is_some_and(is_reachable)
    }
}

/// The view of a node whose Redis has loaded its data.
struct Cluster<'a> {
    view: &'a View<'a>,
    me: Pod<'a>,
    /// All reports, with the node's own.
    reports: Vec<&'a Report>,
    /// The reports with a loaded Redis that may take part, with the node's own.
    pods: Vec<Pod<'a>>,
    /// The pods that must never take part. They count as empty.
    apart: Vec<Pod<'a>>,
}

impl<'a> Cluster<'a> {
    fn shard(&self) -> Shard {
        self.me.report.shard
    }

    fn reports_of(&self, shard: Shard) -> impl Iterator<Item = &'a Report> {
        self.reports.iter().copied().filter(move |report| report.shard == shard)
    }

    fn pods_of(&self, shard: Shard) -> impl Iterator<Item = Pod<'a>> {
        self.pods.iter().copied().filter(move |pod| pod.report.shard == shard)
    }

    fn pod(&self, id: NodeId) -> Option<Pod<'a>> {
        self.pods.iter().copied().find(|pod| pod.id() == id)
    }

    fn other_pods(&self) -> impl Iterator<Item = Pod<'a>> {
        self.pods.iter().copied().filter(|pod| pod.id() != self.me.id())
    }

    /// The entries of all tables for nodes that do not answer. The local table is not enough,
    /// because a new node never learns the slots of a dead one.
    fn silent_nodes(&self) -> impl Iterator<Item = &'a Node> {
        let answering: BTreeSet<NodeId> = self.pods.iter().map(|pod| pod.id()).collect();
        let nodes = self.pods.iter().flat_map(|pod| &pod.table().others);
        nodes.filter(move |node| !answering.contains(&node.id))
    }

    fn slots_of_other_shards(&self) -> Slots {
        let nodes = self.pods.iter().map(|pod| pod.node()).chain(self.silent_nodes());
        nodes.filter(|node| node.shard() != self.shard()).map(|node| &node.slots).collect()
    }

    /// Counts names, because a pod that is being replaced may answer beside its successor.
    fn shard_answers(&self, shard: Shard) -> bool {
        let reports = self.reports_of(shard).filter(|report| report.is_conclusive());
        let members: BTreeSet<&str> = reports.map(|report| report.member.as_str()).collect();
        members.len() >= self.view.nodes_per_shard
    }

    fn shard_has_loaded(&self, shard: Shard) -> bool {
        let apart = self.apart.iter().filter(|pod| pod.report.shard == shard);
        self.shard_answers(shard)
            && self.pods_of(shard).chain(apart.copied()).count() == self.reports_of(shard).count()
    }

    fn everyone_agrees(&self) -> bool {
        let shards = self.me.report.shards;
        (0..shards).all(|shard| self.shard_answers(shard))
            && self.pods.len() == self.reports.len()
            && self.reports.iter().all(|report| report.shards == shards)
    }

    /// Whether Cluster has had the time to react to the last change.
    fn is_calm(&self) -> bool {
        self.view.table_age > self.me.server.node_timeout.saturating_mul(2)
    }

    /// After this time a vote has ended, and all reports are newer than its start.
    fn vote_time(&self) -> Duration {
        self.view.report_life + VOTE_MARGIN
    }

    fn has_met_everyone(&self) -> bool {
        self.pods.iter().all(|pod| self.me.has_met(*pod))
    }

    /// Clients ask any open node for the owners of all slots, and some refuse to start without them.
    /// The first node of a new cluster waits until all slots have one.
    fn knows_owners(&self) -> Result<(), Wait> {
        let is_new = !self.pods.iter().any(|pod| pod.server.open);
        let assigned: Vec<Slots> = self.pods.iter().map(|pod| pod.table().assigned()).collect();
        let owned = if is_new { Slots::all() } else { assigned.iter().collect() };
        let dead = self.silent_nodes().filter(|node| node.is_suspected()).map(|node| &node.slots);
        let unknown = &(&owned - &self.me.table().assigned()) - &dead.collect();
        require(unknown.is_empty(), Wait::UnknownOwners)
    }

    /// Succeeds once the last turns have waited for this reason for `duration`.
    fn wait_out(&self, wait: Wait, duration: Duration) -> Result<(), Wait> {
        let is_over = self.view.waiting.is_some_and(|(it, time)| *it == wait && time >= duration);
        require(is_over, wait)
    }
}

fn require(condition: bool, otherwise: Wait) -> Result<(), Wait> {
    if condition { Ok(()) } else { Err(otherwise) }
}
