//! Gives the rules what they need to know about earlier turns, and keeps actions from being
//! repeated too soon. The caller supplies the time, so that a simulation can run this too.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::{ClusterName, NodeId};
use crate::report::Report;
use crate::rules::{Action, Decision, View, Wait, decide};
use crate::table::Table;

/// The time between two turns.
pub const TURN: Duration = Duration::from_millis(200);

pub struct Decider {
    name: ClusterName,
    nodes_per_shard: usize,
    report_life: Duration,
    machines: BTreeMap<NodeId, String>,
    table: Unchanged<Table>,
    wait: Unchanged<Wait>,
    /// Recent actions, each with the time from which it may be repeated.
    recent: Vec<(Action, Duration)>,
}

impl Decider {
    /// `report_life` is the highest age of the reports that the turns get.
    pub fn new(name: ClusterName, nodes_per_shard: usize, report_life: Duration) -> Decider {
        let (table, wait) = (Unchanged(None), Unchanged(None));
        Decider {
            name,
            nodes_per_shard,
            report_life,
            machines: BTreeMap::new(),
            table,
            wait,
            recent: vec![],
        }
    }

    /// Decides one turn. `now` is the time since any fixed moment.
    pub fn turn(&mut self, now: Duration, me: &Report, others: &[&Report]) -> Decision {
        self.table.update(now, me.server().map(|server| &server.table));
        self.update_machines(me, others);
        let mut decision = decide(&View {
            name: &self.name,
            nodes_per_shard: self.nodes_per_shard,
            me,
            others,
            report_life: self.report_life,
            machines: &self.machines,
            table_age: self.table.get(now).map_or(Duration::ZERO, |(_, age)| age),
            waiting: self.wait.get(now),
        });
        self.wait.update(now, decision.wait.as_ref());
        self.recent.retain(|(_, repeat_at)| *repeat_at > now);
        decision.actions.retain(|action| self.recent.iter().all(|(recent, _)| recent != action));
        self.recent.extend(decision.actions.iter().map(|it| (it.clone(), now + it.repeat_after())));
        decision
    }

    fn update_machines(&mut self, me: &Report, others: &[&Report]) {
        let Some(local) = me.server() else { return };
        for report in others.iter().chain([&me]) {
            if let Some(server) = report.server() {
                self.machines.insert(server.table.myself.id, report.machine.clone());
            }
        }
        self.machines.retain(|id, _| local.table.get(*id).is_some());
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

    /// The value and its age.
    fn get(&self, now: Duration) -> Option<(&T, Duration)> {
        self.0.as_ref().map(|(value, since)| (value, now.saturating_sub(*since)))
    }
}
