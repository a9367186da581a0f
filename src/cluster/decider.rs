//! Gives the rules what they need to know about earlier turns, and keeps actions from being
//! repeated too soon. The caller supplies the time, so that a simulation can run this too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::absences::{Absences, SuccessorCheck};
use crate::identity::{ClusterName, NodeId};
use crate::master_history::{Configuration, MasterHistory};
use crate::report::{RedisState, Report, Server};
use crate::rules::{Action, BatchAttempts, Decision, FailoverReason, View, Wait, decide};
use crate::table::{Node, Table};

/// The time between two turns.
pub const TURN: Duration = Duration::from_millis(200);

pub struct Decider {
    name: ClusterName,
    nodes_per_shard: usize,
    report_life: Duration,
    machines: BTreeMap<NodeId, String>,
    chosen_masters: BTreeSet<NodeId>,
    /// A person waits for this replica to take over.
    pub is_requested: bool,
    table: Unchanged<Table>,
    configuration: Unchanged<Configuration>,
    current_epoch: Unchanged<u64>,
    silent_master: Unchanged<NodeId>,
    wait: Unchanged<Wait>,
    /// `None` until the first state of the local Redis.
    master: Option<MasterHistory>,
    /// The last state of the local Redis, while it is a replica.
    replica: Option<Box<Server>>,
    /// The last failover that it has asked for is no worse than one to a current replica.
    is_failover_safe: bool,
    absences: Absences,
    successor: SuccessorCheck,
    batch: BatchAttempts,
    /// Recent actions, each with the time from which it may be repeated.
    recent: Vec<(Action, Duration)>,
}

impl Decider {
    /// `report_life` is the highest age of the reports that the turns get.
    pub fn new(name: ClusterName, nodes_per_shard: usize, report_life: Duration) -> Decider {
        Decider {
            name,
            nodes_per_shard,
            report_life,
            machines: BTreeMap::new(),
            chosen_masters: BTreeSet::new(),
            is_requested: false,
            table: Unchanged(None),
            configuration: Unchanged(None),
            current_epoch: Unchanged(None),
            silent_master: Unchanged(None),
            wait: Unchanged(None),
            master: None,
            replica: None,
            is_failover_safe: false,
            absences: Absences::default(),
            successor: SuccessorCheck::default(),
            batch: BatchAttempts::default(),
            recent: vec![],
        }
    }

    /// Completes the report of this turn before it is published. `now` is the time since any fixed
    /// moment, and includes suspensions. Returns whether a copy that was not current has just taken
    /// over slots, for whatever reason.
    pub fn observe(&mut self, now: Duration, me: &mut Report) -> bool {
        // The nodes of a new shard may not exist yet, and replaced ones may not be forgotten yet.
        let known = me.server().map_or(0, |server| server.table.nodes().count());
        let members = known.min(usize::from(me.shards) * self.nodes_per_shard);
        let RedisState::Running(server) = &mut me.redis else {
            if me.redis != RedisState::Silent {
                (self.master, self.replica) = (Some(MasterHistory::default()), None);
                self.absences = Absences::default();
            }
            return false;
        };
        self.absences.observe(now, server);
        let history = self.master.get_or_insert_with(|| MasterHistory::resume(now, server));
        let mut is_caught_up =
            |it: &Server| history.is_caught_up(now, it, members, self.report_life);
        let before = self.replica.take().filter(|_| server.table.myself.has_slots());
        let has_lost_data =
            before.is_some_and(|it| !(it.open && is_caught_up(&it))) && !self.is_failover_safe;
        server.caught_up = Some(is_caught_up(server));
        self.replica = (!server.is_master()).then(|| server.clone());
        has_lost_data
    }

    /// Decides one turn, with the report that [`Decider::observe`] has completed.
    pub fn turn(&mut self, now: Duration, me: &Report, others: &[&Report]) -> Decision {
        self.table.update(now, me.server().map(|server| &server.table));
        self.remember_nodes(me, others);
        self.configuration.update(now, Configuration::of(me).as_ref());
        self.current_epoch.update(now, me.server().map(|server| &server.current_epoch));
        let history = self.master.get_or_insert_default();
        if let Some(server) = me.server() {
            let age = server.node_timeout.saturating_mul(2);
            let epoch = self.current_epoch.if_older(now, age).copied();
            history.add(now, server, others, self.configuration.if_older(now, age), epoch);
        }
        // A replica may have read the last report before the absence when it was about to expire.
        let max_age = me.server().map_or(Duration::ZERO, Server::max_replica_age);
        let absent = self.absences.longer_than(now, max_age + 2 * self.report_life);
        let mut decision = decide(&View {
            name: &self.name,
            nodes_per_shard: self.nodes_per_shard,
            me,
            others,
            report_life: self.report_life,
            machines: &self.machines,
            chosen_masters: &self.chosen_masters,
            is_requested: self.is_requested,
            last_contact: &history.last_contact,
            contact_age: now.saturating_sub(history.last_contact.at),
            silence: self.silent_master.age(now),
            absent: &absent,
            may_have_successor: self.absences.may_hide_successor(),
            batch: &self.batch,
            table_age: self.table.age(now),
            waiting: self.wait.get(now),
        });
        decision.has_stale_successor =
            me.server().is_some_and(|it| self.successor.finds_loss(it, others));
        self.silent_master.update(now, decision.silent_master.as_ref());
        self.wait.update(now, decision.wait.as_ref());
        self.recent.retain(|(_, repeat_at)| *repeat_at > now);
        decision
            .actions
            .retain(|action| self.recent.iter().all(|(recent, _)| !action.repeats(recent)));
        self.recent.extend(decision.actions.iter().map(|it| (it.clone(), now + it.repeat_after())));
        for action in &decision.actions {
            if let Action::Failover(reason) = action {
                // A master only rescues its files for a replica that has all that it has recorded.
                let mut members = others.iter().filter(|it| it.shard == me.shard);
                self.is_failover_safe = members
                    .any(|it| it.server().is_some_and(|it| it.is_rescued))
                    || matches!(
                        reason,
                        FailoverReason::MasterStops
                            | FailoverReason::DiskFails
                            | FailoverReason::Requested
                    );
            }
        }
        self.is_failover_safe &= self.replica.is_some();
        self.absences.update(&decision.actions);
        self.batch.update(now, me.server(), &decision.actions);
        decision
    }

    fn remember_nodes(&mut self, me: &Report, others: &[&Report]) {
        let Some(local) = me.server() else { return };
        for report in others.iter().chain([&me]) {
            if let Some(server) = report.server() {
                self.machines.insert(server.table.myself.id, report.machine.clone());
            }
            let chosen = report.master_change.as_ref().filter(|change| change.requested);
            self.chosen_masters.extend(chosen.map(|change| change.id));
        }
        self.machines.retain(|id, _| local.table.get(*id).is_some());
        self.chosen_masters.retain(|id| local.table.get(*id).is_some_and(Node::has_slots));
    }
}

/// A value with the time at which it last changed.
struct Unchanged<T>(Option<(T, Duration)>);

impl<T: Clone + PartialEq> Unchanged<T> {
    fn update(&mut self, now: Duration, value: Option<&T>) {
        if self.0.as_ref().map(|(old, _)| old) != value {
            self.0 = value.map(|value| (value.clone(), now));
        }
    }

    fn age(&self, now: Duration) -> Duration {
        self.get(now).map_or(Duration::ZERO, |(_, age)| age)
    }

    fn if_older(&self, now: Duration, age: Duration) -> Option<&T> {
        self.get(now).filter(|(_, actual)| *actual >= age).map(|(value, _)| value)
    }

    /// The value and its age.
    fn get(&self, now: Duration) -> Option<(&T, Duration)> {
        self.0.as_ref().map(|(value, since)| (value, now.saturating_sub(*since)))
    }
}
