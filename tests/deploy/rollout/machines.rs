//! Machines: pods stay apart through rollouts, and one that dies stops no writes.

use super::cases::plans;
use super::world::{PodKind, RolloutModel};
use super::{RolloutPlan, RolloutStrategy, Spread};

/// As many as there are pods in most of the manifests.
const MACHINES: usize = 3;
const GOOD: PodKind = PodKind::Good { secret: 0 };

impl RolloutModel {
    /// Where the scheduler puts the next pod: where the fewest of those run that it counts. Pods that stop are not
    /// counted. Hives of other workloads are on the last machines.
    pub fn schedule_machine(&mut self) -> usize {
        let others = self.plan.external.nodes;
        let pod_count = |machine: usize| {
            let pods = self.pods.iter().filter(|pod| pod.stopping_ticks.is_none());
            let same = |revision| self.plan.spread == Spread::All || revision == self.revision;
            let own = pods.filter(|pod| pod.machine == machine && same(pod.revision)).count();
            own + usize::from(self.plan.spread == Spread::All && machine + others >= MACHINES)
        };
        let min_count = (0..MACHINES).map(pod_count).min().unwrap_or_default();
        let best: Vec<usize> =
            (0..MACHINES).filter(|machine| pod_count(*machine) == min_count).collect();
        let choice = best[self.tie_break_seed % best.len()];
        self.tie_break_seed /= best.len();
        choice
    }

    /// The machine of a pod dies. After some minutes Kubernetes evicts the pod, which then stays listed as one that
    /// stops, and lets the controller do what it does.
    fn lose_machine(&mut self, index: usize) {
        self.pods[index].dead = true;
        if !self.plan.tolerates_unreachable {
            self.pods[index].stopping_ticks = Some(0);
        }
        self.run_until_stable();
    }

    /// Whether the living nodes may elect a leader: enough for the quorum, which is more than half of all listed.
    fn can_elect(&self) -> bool {
        let others = self.plan.external.nodes;
        let alive = self.pods.iter().filter(|pod| !pod.dead).count() + others;
        let listed = self.pods.len() + others;
        alive >= self.plan.quorum && 2 * self.plan.quorum > listed
    }
}

#[test]
fn a_dead_machine_stops_no_writes() {
    let mut checked_count = 0;
    for (name, plan) in plans().iter().filter(|(_, plan)| plan.quorum > 1) {
        for index in 0..plan.replicas {
            let mut model = RolloutModel::healthy(*plan);
            model.lose_machine(index);
            assert!(model.can_elect(), "{name}: without the machine of pod {index}: {model:?}");
            checked_count += 1;
        }
    }
    assert!(checked_count > 0 || plans().is_empty(), "there are manifests with a quorum");
}

/// The twin of the above: what a Deployment does by itself.
#[test]
fn one_more_pod_beside_a_dead_one_is_found() {
    let strategy = RolloutStrategy::Deployment { surge: 0, unavailable: 1 };
    let plan = RolloutPlan { quorum: 2, strategy, ..RolloutPlan::default() };
    let mut model = RolloutModel::healthy(plan);
    model.lose_machine(0);
    assert!(model.pods.len() == 4 && !model.can_elect(), "{model:?}");
    let mut model = RolloutModel::healthy(RolloutPlan { tolerates_unreachable: true, ..plan });
    model.lose_machine(0);
    assert!(model.pods.len() == 3 && model.can_elect(), "{model:?}");
}

/// The most pods on one machine after two rollouts, over what the scheduler may choose.
fn max_pods_per_machine(plan: RolloutPlan) -> usize {
    let after = |tie_break_seed| {
        let mut model = RolloutModel::healthy(plan);
        for _ in 0..2 {
            model.tie_break_seed = tie_break_seed;
            model.roll_out(GOOD);
            assert!(model.is_done(), "{model:?}");
        }
        let others = |machine| usize::from(machine + plan.external.nodes >= MACHINES);
        let pods_on = |machine| model.pods.iter().filter(|pod| pod.machine == machine).count();
        (0..MACHINES).map(|machine| pods_on(machine) + others(machine)).max().unwrap_or_default()
    };
    (0..MACHINES.pow(3)).map(after).max().unwrap_or_default()
}

#[test]
fn rollouts_leave_one_node_on_each_machine() {
    let three = |plan: &RolloutPlan| plan.replicas + plan.external.nodes == MACHINES;
    for (name, plan) in plans().iter().filter(|(_, plan)| three(plan)) {
        // Where Kubernetes may not know the field, the spread is left to luck.
        if !name.ends_with("old-clusters") {
            assert_eq!(max_pods_per_machine(*plan), 1, "{name} {plan:?}");
        }
    }
    let by_luck = RolloutPlan { spread: Spread::All, ..RolloutPlan::default() };
    assert!(max_pods_per_machine(by_luck) > 1, "old pods push new ones together");
}
