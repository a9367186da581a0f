//! Three rollouts from two states, for everything that is rendered.

mod model;
mod plan;
use std::sync::OnceLock;

use model::{PodKind, PodModel, RolloutModel};
use plan::{ExternalNodes, RolloutPlan, RolloutStrategy, Spread};
use serde_json::Value;

use crate::helm::{KUBE_VERSION, chart_objects, helm_binaries};
use crate::kustomize;
use crate::kustomize::of_kind;

const GOOD: PodKind = PodKind::Good { secret: 0 };
const OTHER_SECRET: PodKind = PodKind::Good { secret: 1 };

/// Values of the chart whose workloads no overlay has.
const CHART_ONLY_VALUES: [&str; 5] = [
    "quorum: 2",
    "{replicas: 2, quorum: 2, witness: {enabled: true}}",
    "{replicas: 5, quorum: 3}",
    "{quorum: 2, kind: Deployment}",
    "{replicas: 2, quorum: 2, witness: {enabled: true}, kind: Deployment}",
];

/// The plans of all workloads, each with its overlay's name or the chart's values.
pub fn plans() -> &'static [(&'static str, RolloutPlan)] {
    static PLANS: OnceLock<Vec<(&str, RolloutPlan)>> = OnceLock::new();
    PLANS.get_or_init(|| {
        // What the sites of an overlay have in common is not applied.
        let applied = |rendered: &&kustomize::Rendered| !rendered.name.ends_with("/common");
        let overlays = kustomize::all_overlays().unwrap_or_default().iter().filter(applied);
        let overlays = overlays.map(|rendered| (rendered.name.as_str(), rendered.objects.clone()));
        let helm = helm_binaries().pop();
        let charts = helm.iter().flat_map(|helm| {
            CHART_ONLY_VALUES.map(|values| (values, chart_objects(helm, values, KUBE_VERSION)))
        });
        let all = overlays.chain(charts).flat_map(|(name, objects)| {
            RolloutPlan::from_manifests(&objects).into_iter().map(move |plan| (name, plan))
        });
        all.collect()
    })
}

/// More than one copy of the workload was missing at once.
fn lost_more_than_one_copy(model: &RolloutModel) -> bool {
    model.min_copies + 1 < model.plan.replicas
}

#[test]
fn all_kinds_of_workloads_are_rolled_out() {
    let plans = plans();
    let covered =
        |predicate: fn(&RolloutPlan) -> bool| plans.iter().any(|(_, plan)| predicate(plan));
    let deployed = |plan: &RolloutPlan| matches!(plan.strategy, RolloutStrategy::Deployment { .. });
    let kinds: [fn(&RolloutPlan) -> bool; 3] = [
        |plan: &RolloutPlan| plan.replicas == 3 && plan.external.nodes == 0,
        // Beside a witness, the witness itself, and a site beside others.
        |plan: &RolloutPlan| {
            plan.replicas == 2 && plan.external.nodes == 1 && plan.external.copies == 0
        },
        |plan: &RolloutPlan| plan.replicas == 1 && plan.external.copies == 2 && plan.quorum == 2,
    ];
    for kind in kinds {
        assert!(covered(kind) || kustomize::all_overlays().is_none(), "{plans:?}");
    }
    let strict =
        plans.iter().any(|(_, plan)| deployed(plan) && plan.replicas > 1 && plan.quorum > 1);
    assert!(strict || helm_binaries().is_empty(), "{plans:?}");
}

/// A plan, and the same in a cluster without room for a fourth pod.
fn with_and_without_spare_capacity(plan: RolloutPlan) -> [RolloutPlan; 2] {
    [plan, RolloutPlan { capacity: plan.replicas, ..plan }]
}

#[test]
fn a_good_rollout_keeps_all_copies_but_one() {
    for (name, plan) in plans() {
        for plan in with_and_without_spare_capacity(*plan) {
            let mut model = RolloutModel::healthy(plan);
            model.roll_out(GOOD);
            assert!(model.is_done(), "{name} {plan:?} hangs: {model:?}");
            assert!(
                !lost_more_than_one_copy(&model),
                "{name} {plan:?}: {} copies",
                model.min_copies
            );
        }
    }
}

#[test]
fn a_broken_rollout_stops_in_time_and_can_be_taken_back() {
    for (name, plan) in plans() {
        for plan in with_and_without_spare_capacity(*plan) {
            for fault in [PodKind::BrokenImage, OTHER_SECRET] {
                let mut model = RolloutModel::healthy(plan);
                model.roll_out(fault);
                assert!(!model.is_done(), "{name} {plan:?} {fault:?}");
                assert!(model.updated_pods() > 0, "{name} {plan:?} {fault:?} did not begin");
                model.roll_out(GOOD);
                assert!(model.is_done(), "{name} {plan:?} {fault:?} hangs: {model:?}");
                let copies = model.min_copies;
                assert!(
                    !lost_more_than_one_copy(&model),
                    "{name} {plan:?} {fault:?}: {copies} copies"
                );
            }
        }
    }
}

#[test]
fn a_rollout_out_of_all_unready_moves() {
    for (name, plan) in plans().iter().filter(|(_, plan)| plan.quorum == 1) {
        for plan in with_and_without_spare_capacity(*plan) {
            for kind in [GOOD, OTHER_SECRET] {
                let mut model = RolloutModel::unready(plan);
                model.roll_out(kind);
                assert!(model.is_done(), "{name} {plan:?} {kind:?} hangs: {model:?}");
            }
            let mut model = RolloutModel::unready(plan);
            model.roll_out(PodKind::BrokenImage);
            assert!(model.updated_pods() > 0 && !model.is_done(), "{name} {plan:?}: {model:?}");
            model.roll_out(GOOD);
            assert!(model.is_done(), "{name} {plan:?} hangs after a second fault: {model:?}");
        }
    }
}

/// One good hive among broken ones is no quorum, unless others are elsewhere: the rollout replaces a
/// pod, and a person deletes the others.
#[test]
fn with_a_quorum_an_all_unready_rollout_needs_manual_deletion() {
    let mut covered = false;
    for (name, plan) in plans().iter().filter(|(_, plan)| plan.quorum > 1) {
        covered = true;
        let mut model = RolloutModel::unready(*plan);
        model.roll_out(GOOD);
        let lacks_quorum_alone = 1 + plan.external.nodes < plan.quorum;
        assert!(
            model.updated_pods() > 0 && model.is_done() != lacks_quorum_alone,
            "{name}: {model:?}"
        );
        model.delete_old_pods();
        assert!(model.is_done(), "{name}: {model:?}");
    }
    assert!(covered || kustomize::all_overlays().is_none(), "there is an overlay with a quorum");
}

/// Kubernetes 1.35.0 to 1.35.3 (issue 137409 of Kubernetes).
#[test]
fn a_set_that_waits_for_all_needs_manual_deletion_too() {
    for (name, plan) in plans() {
        let RolloutStrategy::StatefulSet { parallel, .. } = plan.strategy else { continue };
        let plan = RolloutPlan {
            strategy: RolloutStrategy::StatefulSet { parallel, waits_for_all: true },
            ..*plan
        };
        let mut model = RolloutModel::unready(plan);
        model.roll_out(GOOD);
        assert_eq!(model.updated_pods(), 0, "{name}: {model:?}");
        model.delete_old_pods();
        assert!(model.is_done(), "{name}: {model:?}");
        let mut model = RolloutModel::healthy(plan);
        model.roll_out(GOOD);
        assert!(model.is_done() && !lost_more_than_one_copy(&model), "{name}: {model:?}");
    }
}

fn three_pod_plan(strategy: RolloutStrategy) -> RolloutPlan {
    RolloutPlan { strategy, ..RolloutPlan::default() }
}

#[test]
fn unsafe_rollout_parameters_are_detected() {
    let deployment =
        |surge, unavailable| three_pod_plan(RolloutStrategy::Deployment { surge, unavailable });
    let copies = |plan| {
        let mut model = RolloutModel::healthy(plan);
        model.roll_out(GOOD);
        model.min_copies
    };
    assert_eq!(copies(deployment(1, 1)), 2);
    assert!(copies(deployment(1, 2)) < 2, "two may be missing");
    assert!(copies(deployment(0, 3)) < 2, "all may be missing");

    let tight = RolloutPlan { capacity: 3, ..deployment(1, 0) };
    for mut model in [RolloutModel::healthy(tight), RolloutModel::unready(tight)] {
        model.roll_out(GOOD);
        assert!(!model.is_done(), "no pod makes way for the one that finds no room: {model:?}");
    }
}

#[test]
fn an_ordered_set_hangs_after_a_fault() {
    let ordered =
        three_pod_plan(RolloutStrategy::StatefulSet { parallel: false, waits_for_all: false });
    let mut model = RolloutModel::healthy(ordered);
    model.roll_out(PodKind::BrokenImage);
    model.roll_out(GOOD);
    assert!(!model.is_done(), "it waits for the broken pod: {model:?}");
}

/// Two of three hives hear each other while a fourth is listed: no leader.
#[test]
fn a_quorum_does_not_bear_a_surge() {
    let plan = RolloutPlan {
        quorum: 2,
        ..three_pod_plan(RolloutStrategy::Deployment { surge: 1, unavailable: 0 })
    };
    let mut model = RolloutModel::healthy(plan);
    model.roll_out(PodKind::BrokenImage);
    assert!(model.pods.iter().all(|pod| !pod.is_available()), "two of four lead: {model:?}");
}

/// A budget, as the eviction API reads it.
#[derive(Clone, Copy)]
struct DisruptionBudget {
    max_unavailable: usize,
    /// Pods that are not ready go whatever the budget says.
    always_evicts_unready: bool,
}

impl DisruptionBudget {
    fn from_manifest(object: &Value) -> DisruptionBudget {
        let spec = &object["spec"];
        let max = spec["maxUnavailable"].as_u64().expect("a number");
        DisruptionBudget {
            max_unavailable: usize::try_from(max).expect("small"),
            always_evicts_unready: spec["unhealthyPodEvictionPolicy"] == "AlwaysAllow",
        }
    }

    /// Whether this pod may be evicted now.
    fn allows_eviction(self, model: &RolloutModel, index: usize) -> bool {
        let ready = |pod: &PodModel| pod.stopping_ticks.is_none() && pod.ready_ticks.is_some();
        let healthy = model.pods.iter().filter(|pod| ready(pod)).count();
        let min_healthy = model.plan.replicas.saturating_sub(self.max_unavailable);
        if ready(&model.pods[index]) {
            healthy > min_healthy
        } else {
            self.always_evicts_unready || healthy >= min_healthy
        }
    }
}

/// Drains the nodes of all pods at once, as long as it takes; whether all of them went.
fn drain(model: &mut RolloutModel, budget: DisruptionBudget) -> bool {
    const MAX_TICKS: u32 = 200;
    model.pods.iter_mut().for_each(|pod| pod.drained = true);
    for _ in 0..MAX_TICKS {
        for index in 0..model.pods.len() {
            let is_evictable =
                model.pods[index].drained && model.pods[index].stopping_ticks.is_none();
            if is_evictable && budget.allows_eviction(model, index) {
                model.pods[index].stopping_ticks = Some(0);
            }
        }
        model.tick();
    }
    model.pods.iter().all(|pod| !pod.drained)
}

/// The budget of an overlay with all of its hives, witnesses included, as one workload.
fn overlay_budgets() -> impl Iterator<Item = (&'static str, DisruptionBudget, RolloutPlan)> {
    kustomize::all_overlays().unwrap_or_default().iter().filter_map(|rendered| {
        let budget = of_kind(&rendered.objects, "PodDisruptionBudget").next().expect("a budget");
        let plans = RolloutPlan::from_manifests(&rendered.objects);
        let replicas = plans.iter().map(|plan| plan.replicas).sum();
        let external = ExternalNodes::default();
        let plan = RolloutPlan { replicas, external, ..*plans.first().expect("a workload") };
        // A site of several has one pod here and the others elsewhere.
        (replicas > 1)
            .then(|| (rendered.name.as_str(), DisruptionBudget::from_manifest(budget), plan))
    })
}

#[test]
fn draining_all_nodes_at_once_keeps_two_hives() {
    for (name, budget, plan) in overlay_budgets() {
        let mut model = RolloutModel::healthy(plan);
        assert!(drain(&mut model, budget), "{name} hangs: {model:?}");
        assert!(model.min_copies >= 2, "{name}: {}", model.min_copies);
        assert!(model.is_done(), "{name}: {model:?}");
    }
}

/// An outage of the network or of DNS makes all pods unready: their copies are all there is.
#[test]
fn pods_that_are_all_unready_stay() {
    for (name, budget, plan) in overlay_budgets() {
        let mut model = RolloutModel::healthy(plan);
        model.outage = true;
        model.run_until_stable();
        assert!(!drain(&mut model, budget), "{name}: {model:?}");
        assert_eq!(model.min_copies, plan.replicas, "{name}");
    }
}

#[test]
fn unsafe_budgets_are_detected() {
    for (name, budget, plan) in overlay_budgets() {
        let mut model = RolloutModel::healthy(plan);
        drain(&mut model, DisruptionBudget { max_unavailable: 2, ..budget });
        assert!(model.min_copies < 2, "{name}: two may go at once");

        let mut model = RolloutModel::healthy(plan);
        model.outage = true;
        model.run_until_stable();
        drain(&mut model, DisruptionBudget { always_evicts_unready: true, ..budget });
        assert!(model.min_copies < plan.replicas, "{name}: what is not ready goes");
    }
}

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
