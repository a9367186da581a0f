//! The state of the whole cluster for people, made from the reports of all sidecars.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use hive_status::Diagnosis;
use hive_status::advice::{Installation, KnownNode};
use hive_status::data_set::{DataSetStatus, RestoreStatus};
use hive_status::node_names::NodeNames;
use hive_status::problem::{Code, Problem, sort_by_cause};
use serde::{Deserialize, Serialize};

use crate::identity::Shard;
use crate::master_change::MasterChange;
use crate::master_history::Configuration;
use crate::peers::{FetchError, Survey, known_to};
use crate::problems::{Findings, reported_by};
use crate::report::{RedisState, Report, Server};
use crate::rules::misplaced_slots;
use crate::slots::{SLOT_COUNT, Slots};
use crate::table::Node;

pub const STATUS_PATH: &str = "/status";

/// What the sidecar that is asked knows besides the reports.
#[derive(Clone, Debug, Default)]
pub struct LocalKnowledge {
    /// The machine on which each member last ran.
    pub machines: Arc<BTreeMap<String, String>>,
    /// DNS has failed ever since this sidecar started.
    pub is_without_dns: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    pub name: String,
    pub wanted_shards: Shard,
    pub writable_slots: u16,
    /// The slots that a resize still has to move.
    pub misplaced_slots: u16,
    pub shards: Vec<ShardStatus>,
    #[serde(default)]
    pub data_set: DataSetStatus,
    /// `None` without `--expected-backup`.
    #[serde(default)]
    pub restore: Option<RestoreStatus>,
    pub problems: Vec<String>,
    /// Risks and past losses. They leave the cluster healthy.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The problems and then the warnings, in the same order, with explanations.
    #[serde(default)]
    pub diagnosis: Vec<Diagnosis>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    pub shard: Shard,
    /// The slots that any node gives to this shard.
    pub slots: u16,
    pub writable_slots: u16,
    /// The first and the last slot of each range in `slots`.
    #[serde(default)]
    pub ranges: Vec<(u16, u16)>,
    /// `None` if no sidecar that answers knows it.
    #[serde(default)]
    pub master_change: Option<MasterChange>,
    pub nodes: Vec<NodeStatus>,
    /// The members that do not answer, as far as their names are known.
    #[serde(default)]
    pub missing: Vec<NodeNames>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub name: String,
    pub address: IpAddr,
    pub machine: String,
    pub state: NodeState,
    pub keys: u64,
    #[serde(default)]
    pub wanted_shards: Shard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Master,
    Replica,
    /// An open replica without a link to its master.
    Unlinked,
    Closed,
    Loading,
    Down,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl NodeStatus {
    pub(crate) fn is_in_service(&self) -> bool {
        matches!(self.state, NodeState::Master | NodeState::Replica)
    }

    fn new(report: &Report) -> NodeStatus {
        let state = match &report.redis {
            RedisState::Running(server) if !server.open => NodeState::Closed,
            RedisState::Running(server) if server.is_master() => NodeState::Master,
            RedisState::Running(server) if server.is_linked() => NodeState::Replica,
            RedisState::Running(_) => NodeState::Unlinked,
            RedisState::Loading { .. } => NodeState::Loading,
            _ => NodeState::Down,
        };
        NodeStatus {
            name: report.member.clone(),
            address: report.ip,
            machine: report.machine.clone(),
            state,
            keys: report.server().map_or(0, |server| server.keys),
            wanted_shards: report.shards,
        }
    }
}

fn node_names(member: &str, machine: Option<&String>) -> NodeNames {
    let machine = machine.cloned().unwrap_or_default();
    NodeNames { member: member.to_owned(), pod: String::new(), machine }
}

impl ShardStatus {
    pub fn master(&self) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.state == NodeState::Master)
    }

    pub(crate) fn copies(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_in_service()).count()
    }
}

impl ClusterStatus {
    /// The status that the node `me` shows if only the sidecars of `others` answer.
    pub fn from_reports(me: &Report, nodes_per_shard: usize, others: &[&Report]) -> ClusterStatus {
        let mut survey: Survey = known_to(me).map(|ip| (ip, Err(FetchError::NoAnswer))).collect();
        survey.extend(others.iter().chain([&me]).map(|it| (it.ip, Ok((*it).clone()))));
        let (local, installation) = Default::default();
        ClusterStatus::new(me, nodes_per_shard, &survey, &local, &installation)
    }

    /// `survey` includes the report `me`.
    pub fn new(
        me: &Report,
        nodes_per_shard: usize,
        survey: &Survey,
        local: &LocalKnowledge,
        installation: &Installation,
    ) -> ClusterStatus {
        let mut reports: Vec<&Report> = survey.values().flatten().collect();
        reports.sort_by_key(|report| &report.member);
        let servers = || reports.iter().filter_map(|report| report.server());
        let entries: Vec<&Node> = servers().flat_map(|server| server.table.nodes()).collect();
        // A master takes writes without its sidecar too, as long as Cluster reaches it. If it has
        // restarted, it is closed, and no replica has a link to it.
        let is_unattended = |node: &&Node| {
            let replicas = || servers().filter(|it| it.table.myself.master() == Some(node.id));
            node.ip.and_then(|ip| survey.get(&ip)).is_some_and(Result::is_err)
                && (replicas().any(Server::is_linked) || replicas().next().is_none())
                && entries.iter().all(|entry| entry.id != node.id || !entry.is_suspected())
        };
        let writers = servers().filter(|it| it.takes_writes()).map(|it| &it.table.myself);
        let writers: Vec<&Node> =
            writers.chain(entries.iter().copied().filter(is_unattended)).collect();
        let slots_of = |nodes: &[&Node], shard| -> Slots {
            nodes.iter().filter(|node| node.shard() == shard).map(|node| &node.slots).collect()
        };
        let numbers: BTreeSet<Shard> = (0..me.shards)
            .chain(reports.iter().map(|report| report.shard))
            .chain(entries.iter().filter(|node| node.has_slots()).map(|node| node.shard()))
            .collect();
        // A node whose Redis is down repeats the change that it last knew.
        let master_change = |shard| {
            let owners = entries.iter().filter(|node| node.shard() == shard && node.has_slots());
            let master = owners.max_by_key(|node| node.epoch)?.id;
            let changes = reports.iter().filter_map(|it| it.master_change.as_ref());
            changes.filter(|it| it.id == master).max_by_key(|it| &it.at).cloned()
        };
        let shard_status = |shard| ShardStatus {
            shard,
            slots: slots_of(&entries, shard).len(),
            writable_slots: slots_of(&writers, shard).len(),
            ranges: slots_of(&entries, shard).ranges().collect(),
            master_change: master_change(shard),
            nodes: reports
                .iter()
                .filter(|it| it.shard == shard)
                .map(|it| NodeStatus::new(it))
                .collect(),
            missing: Vec::new(),
        };
        let misplaced: Vec<Slots> =
            servers().map(|it| misplaced_slots(&it.table, me.shards)).collect();
        let mut status = ClusterStatus {
            name: me.cluster.clone(),
            wanted_shards: me.shards,
            writable_slots: writers.iter().map(|node| &node.slots).collect::<Slots>().len(),
            misplaced_slots: misplaced.iter().collect::<Slots>().len(),
            shards: numbers.into_iter().map(shard_status).collect(),
            data_set: crate::data_set::of_cluster(&reports),
            restore: None,
            problems: Vec::new(),
            warnings: Vec::new(),
            diagnosis: Vec::new(),
        };
        let data = status.has_all_slots().then_some(&status.data_set);
        status.restore = installation.expected_backup.as_ref().map(|it| it.status(data, false));
        let findings = Findings { status: &status, me, nodes_per_shard, reports: &reports, survey };
        if local.is_without_dns && reports.len() == 1 {
            // The other nodes may be healthy, so nothing is claimed about them.
            let problem = Problem::new(Code::ClusterDnsFails, &[&me.member]);
            status.diagnosis = vec![installation.explain(&problem)];
            status.problems = vec![problem.into()];
            return status;
        }
        let problems = sort_by_cause(findings.problems());
        let missing: Vec<_> = status.shards.iter().map(|it| findings.missing_members(it)).collect();
        for (shard, members) in status.shards.iter_mut().zip(missing) {
            let names = |member: &String| node_names(member, local.machines.get(member));
            shard.missing = members.iter().map(names).collect();
        }
        let is_resizing =
            reports.iter().any(|it| it.server().is_some() && Configuration::of(it).is_none());
        // All members of a shard repeat its loss.
        let mut lost = BTreeSet::new();
        let notes =
            reports.iter().flat_map(|it| reported_by(it, true).map(|note| (it.shard, note)));
        let notes = notes.filter_map(|(shard, note)| {
            (note.code != Code::ClusterDataLost || lost.insert(shard)).then_some(note)
        });
        let machines = status.find_fatal_machines(nodes_per_shard, is_resizing);
        let warnings = sort_by_cause(notes.chain(machines).collect());
        let known = status.known_nodes();
        let all = problems.iter().chain(&warnings);
        status.diagnosis = all.map(|it| installation.diagnose(it, &known)).collect();
        status.problems = status.diagnosis.iter().map(|it| it.text.clone()).collect();
        status.warnings = status.problems.split_off(problems.len());
        status
    }

    fn known_nodes(&self) -> Vec<KnownNode> {
        let answering =
            self.nodes().map(|it| (Some(it.address), node_names(&it.name, Some(&it.machine))));
        let missing = self.shards.iter().flat_map(|it| &it.missing).map(|it| (None, it.clone()));
        answering.chain(missing).map(|(ip, names)| KnownNode { ip, names }).collect()
    }

    /// Whether the sidecar that was asked has not found any other, so that it knows only itself.
    fn is_without_dns(&self) -> bool {
        self.diagnosis.iter().any(|it| it.code == Code::ClusterDnsFails.entry().id)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeStatus> {
        self.shards.iter().flat_map(|shard| &shard.nodes)
    }

    /// The machines whose death would cost more than a failover, each with the reason.
    fn find_fatal_machines(&self, nodes_per_shard: usize, is_resizing: bool) -> Vec<Problem> {
        let shards: Vec<_> = self.shards.iter().filter(|shard| shard.slots > 0).collect();
        let members = usize::from(self.wanted_shards) * nodes_per_shard;
        let machines: BTreeSet<&str> = self.nodes().map(|node| node.machine.as_str()).collect();
        let describe = |machine: &str| {
            let is_there = |node: &NodeStatus| node.machine == machine;
            let masters = shards.iter().filter(|it| it.master().is_some_and(is_there)).count();
            let left = shards.iter().flat_map(|it| &it.nodes).filter(|it| !is_there(it)).count();
            let is_alone = |it: &&&ShardStatus| {
                it.nodes.len() >= nodes_per_shard && it.nodes.iter().all(is_there)
            };
            let all = shards.len();
            let reason = if masters * 2 > all {
                format!("the cluster: it has {masters} of {all} masters")
            } else if masters * 2 == all && is_resizing {
                "the cluster: it has half of the masters, and a resize is under way".to_owned()
            } else if masters * 2 == all && left * 2 <= members {
                format!(
                    "the cluster: it has half of the masters, and only {left} of {members} nodes \
                     would be left"
                )
            } else {
                format!(
                    "shard {}: all servers of that shard run there",
                    shards.iter().find(is_alone)?.shard
                )
            };
            let problem = Problem::new(Code::ClusterSameMachine, &[&machine, &reason]);
            // The advice moves a pod, which must not be the last one in service of its shard.
            let mut spare: Vec<_> = shards.iter().filter(|it| it.copies() > 1).collect();
            spare.sort_by_key(|it| !is_alone(it));
            let master = spare.iter().filter_map(|it| it.master()).find(|it| is_there(it));
            Some(problem.with_members([master.map_or("", |it| &it.name)]))
        };
        machines
            .into_iter()
            .filter(|name| !name.is_empty() && self.writable_slots == SLOT_COUNT)
            .filter_map(describe)
            .collect()
    }

    /// Why the nodes of all shards from `staying` on must not be removed now.
    pub fn find_removal_obstacle(&self, staying: Shard) -> Option<String> {
        if let Some(shard) = self.shards.iter().find(|it| it.shard >= staying && it.slots > 0) {
            return Some(format!(
                "shard {} still has {} slots: keep its nodes (drainingShards) until `redis-hive \
                 status` shows that it has none",
                shard.shard, shard.slots
            ));
        }
        let wanted = self.nodes().map(|it| it.wanted_shards).fold(self.wanted_shards, Shard::max);
        (wanted > staying).then(|| {
            format!(
                "a node wants {wanted} shards, so slots may move to shard {staying}: lower `shards`, \
                 and keep the nodes (drainingShards) until `redis-hive status` says to remove them"
            )
        })
    }

    /// Why the pods must not be replaced now. A StatefulSet stops its highest pod first, and each
    /// further one when the last is ready.
    pub fn find_rollout_obstacle(&self, nodes_per_shard: usize) -> Option<String> {
        self.shards.iter().filter(|shard| shard.slots > 0).find_map(|shard| {
            let has_copy = |it: &&NodeStatus| it.is_in_service() || (shard.copies() == 0 && it.keys > 0);
            let copies: Vec<&NodeStatus> = shard.nodes.iter().filter(has_copy).collect();
            let stays = |node: &&NodeStatus| match node.name.rsplit('-').next().map(str::parse::<usize>) {
                Some(Ok(ordinal)) => ordinal + 1 < nodes_per_shard,
                _ => copies.len() > 1,
            };
            let last = copies.first().filter(|_| !copies.iter().any(stays))?;
            Some(format!(
                "{} has the last copy of shard {}, and the rollout would stop it: wait until \
                 `redis-hive status` shows a copy on a lower pod, or set upgradeCheck.enabled=false",
                last.name, shard.shard
            ))
        })
    }

    pub fn is_healthy(&self) -> bool {
        self.writable_slots == SLOT_COUNT && self.problems.is_empty()
    }

    /// While a cluster is being restored, some slots have no owner until every shard has loaded its file.
    pub fn has_all_slots(&self) -> bool {
        self.shards.iter().map(|it| usize::from(it.slots)).sum::<usize>() >= usize::from(SLOT_COUNT)
    }

    /// Whether all slots take writes.
    pub fn headline(&self) -> String {
        match SLOT_COUNT.saturating_sub(self.writable_slots) {
            0 => format!("{}: all {SLOT_COUNT} slots take writes", self.name),
            _ if self.is_without_dns() => {
                format!("{}: the state of the cluster is not known here", self.name)
            }
            down => format!("{}: {down} of {SLOT_COUNT} slots take NO writes", self.name),
        }
    }

    /// The lines of the status without its problems and warnings. The headline is the first.
    pub fn overview(&self) -> Vec<String> {
        if self.is_without_dns() {
            return vec![self.headline()];
        }
        let rows = self.rows();
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        let table = rows.iter().map(|row| {
            let cells = row.iter().enumerate();
            let line: String = cells.map(|(at, cell)| format!("{cell:0$}  ", width(at))).collect();
            line.trim_end().to_owned()
        });
        let changes = self.shards.iter().filter_map(|shard| {
            let MasterChange { at, reason, .. } = shard.master_change.as_ref()?;
            Some(format!("the master of shard {} changed at {at}: {reason}", shard.shard))
        });
        let data = [format!("data: {}", self.data_set)];
        [self.headline()]
            .into_iter()
            .chain(table)
            .chain(data)
            .chain(self.restore.iter().map(|restore| restore.text.clone()))
            .chain(changes)
            .chain(self.notes())
            .collect()
    }

    fn notes(&self) -> Vec<String> {
        let (shards, misplaced) = (self.wanted_shards, self.misplaced_slots);
        let resize = (misplaced > 0)
            .then(|| format!("resize to {shards} shards: {misplaced} slots still have to move"));
        let drained =
            self.shards.iter().filter(|it| self.find_removal_obstacle(it.shard).is_none());
        let drained = drained
            .map(|it| format!("shard {} has no slots: you can remove the shard now", it.shard));
        resize.into_iter().chain(drained).collect()
    }

    /// The heading, and a row for each shard.
    fn rows(&self) -> Vec<[String; 6]> {
        let row = |shard: &ShardStatus| {
            let master = shard.master();
            let others = shard.nodes.iter().filter(|node| Some(*node) != master);
            let others = others.map(|node| format!("{} ({})", node.name, node.state));
            let missing = shard.missing.iter().map(|it| format!("{} (missing)", it.member));
            let others: Vec<String> = others.chain(missing).collect();
            let writes = match (shard.slots, shard.writable_slots) {
                (0, _) => "-",
                (_, 0) => "NO",
                _ => "yes",
            };
            [
                shard.shard.to_string(),
                writes.to_owned(),
                shard.slots.to_string(),
                master.map_or("-".to_owned(), |node| node.keys.to_string()),
                master.map_or("-".to_owned(), |node| format!("{} {}", node.name, node.address)),
                others.join(", "),
            ]
        };
        let heading = ["shard", "writes", "slots", "keys", "master", "others"].map(String::from);
        std::iter::once(heading).chain(self.shards.iter().map(row)).collect()
    }
}

/// The overview, and the messages without their explanations. That is all that a node up to 0.3.0
/// sends.
impl fmt::Display for ClusterStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.overview().iter().try_for_each(|line| writeln!(f, "{line}"))?;
        self.problems.iter().try_for_each(|problem| writeln!(f, "problem: {problem}"))?;
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollout_needs_a_copy_below_the_highest_pod() {
        use NodeState::{Closed, Master, Replica, Unlinked};
        for (states, nodes_after, is_refused) in [
            (&[Replica, Master][..], 2, false),
            (&[Master, Closed], 2, false),
            (&[Closed, Master], 2, true),
            (&[Closed, Master], 3, false),
            (&[Closed, Unlinked], 2, true),
            (&[Closed, Closed], 2, false),
            (&[Closed, Master, Replica], 2, true),
            (&[Master, Replica], 1, true),
        ] {
            let node = |(ordinal, state): (usize, &NodeState)| NodeStatus {
                name: format!("shop-0-{ordinal}"),
                address: [10, 0, 0, 1].into(),
                machine: String::new(),
                state: *state,
                keys: (*state != Closed).into(),
                wanted_shards: 1,
            };
            let nodes = states.iter().enumerate().map(node).collect();
            let status = ClusterStatus {
                data_set: DataSetStatus::default(),
                restore: None,
                name: "shop".into(),
                wanted_shards: 1,
                writable_slots: 0,
                misplaced_slots: 0,
                shards: vec![ShardStatus {
                    shard: 0,
                    slots: 1,
                    writable_slots: 0,
                    ranges: vec![(0, 0)],
                    master_change: None,
                    nodes,
                    missing: Vec::new(),
                }],
                problems: Vec::new(),
                warnings: Vec::new(),
                diagnosis: Vec::new(),
            };
            assert_eq!(
                status.find_rollout_obstacle(nodes_after).is_some(),
                is_refused,
                "{states:?}"
            );
        }
    }
}
