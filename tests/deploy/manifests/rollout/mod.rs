//! Rollouts, drains and dead machines, simulated with the numbers of the manifests.
//!
//! No rollout may take away more than one copy at a time, or hang while it could continue. [`plan`]
//! reads the numbers, and [`model`] plays the controllers of Kubernetes and the nodes.

mod model;
mod plan;
use std::sync::OnceLock;

use model::{MACHINES, PodKind, PodModel, RolloutModel};
use plan::{ExternalNodes, RolloutPlan, RolloutStrategy, Spread};
use serde_json::Value;

use crate::helm::{KUBE_VERSION, chart_objects, helm_binaries, newest_helm};
use crate::kustomize;
use crate::objects::of_kind;

const GOOD: PodKind = PodKind::Good { secret: 0 };
const OTHER_SECRET: PodKind = PodKind::Good { secret: 1 };

/// Values for which the chart renders workloads that no overlay has.
const CHART_ONLY_VALUES: [&str; 5] = [
    "quorum: 2",
    "{replicas: 2, quorum: 2, witness: {enabled: true}}",
    "{replicas: 5, quorum: 3}",
    "{quorum: 2, kind: Deployment}",
    "{replicas: 2, quorum: 2, witness: {enabled: true}, kind: Deployment}",
];

/// The plan of every workload, with the name of its overlay or with the chart's values.
fn plans() -> &'static [(&'static str, RolloutPlan)] {
    static PLANS: OnceLock<Vec<(&str, RolloutPlan)>> = OnceLock::new();
    PLANS.get_or_init(|| {
        let overlays = kustomize::applied_overlays().into_iter().flatten();
        let overlays = overlays.map(|rendered| (rendered.name.as_str(), rendered.objects.clone()));
        let helm = newest_helm();
        let charts = helm.iter().flat_map(|helm| {
            CHART_ONLY_VALUES.map(|values| (values, chart_objects(helm, values, KUBE_VERSION)))
        });
        let all = overlays.chain(charts).flat_map(|(name, objects)| {
            RolloutPlan::from_manifests(&objects).into_iter().map(move |plan| (name, plan))
        });
        all.collect()
    })
}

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
        // Two pods beside a witness. The next kind is the witness itself, or one of three sites.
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

/// The plan, and the same plan in a cluster that has no capacity for an extra pod.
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
fn a_broken_rollout_stops_and_can_be_rolled_back() {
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
fn a_rollout_replaces_pods_that_are_all_unready() {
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

/// If all pods are broken, the rollout replaces one of them, which has no quorum on its own. Unless
/// there are external nodes, an operator must delete the other pods.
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

/// Kubernetes 1.35.0 to 1.35.3 replace no pod while another is unavailable (kubernetes#137409).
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
    assert!(copies(deployment(1, 2)) < 2, "maxUnavailable 2 loses two copies");
    assert!(copies(deployment(0, 3)) < 2, "maxUnavailable 3 loses more than one copy");

    let tight = RolloutPlan { capacity: 3, ..deployment(1, 0) };
    for mut model in [RolloutModel::healthy(tight), RolloutModel::unready(tight)] {
        model.roll_out(GOOD);
        assert!(!model.is_done(), "without spare capacity, maxUnavailable 0 must hang: {model:?}");
    }
}

#[test]
fn an_ordered_set_hangs_after_a_fault() {
    let ordered =
        three_pod_plan(RolloutStrategy::StatefulSet { parallel: false, waits_for_all: false });
    let mut model = RolloutModel::healthy(ordered);
    model.roll_out(PodKind::BrokenImage);
    model.roll_out(GOOD);
    assert!(!model.is_done(), "the rollout must wait for the broken pod: {model:?}");
}

/// While a fourth pod is listed, two nodes are not a majority and cannot elect a leader.
#[test]
fn a_surge_breaks_the_quorum() {
    let plan = RolloutPlan {
        quorum: 2,
        ..three_pod_plan(RolloutStrategy::Deployment { surge: 1, unavailable: 0 })
    };
    let mut model = RolloutModel::healthy(plan);
    model.roll_out(PodKind::BrokenImage);
    assert!(
        model.pods.iter().all(|pod| !pod.is_available()),
        "two of four nodes elected a leader: {model:?}"
    );
}

/// A PodDisruptionBudget, as the eviction API applies it.
#[derive(Clone, Copy)]
struct DisruptionBudget {
    max_unavailable: usize,
    /// Whether unready pods are evicted even if the budget is used up.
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

/// Drains the machines of all pods at once. Returns whether every pod was evicted in the end.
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

/// The budget of each overlay, with a plan that treats its data pods and witnesses as one workload.
fn overlay_budgets() -> impl Iterator<Item = (&'static str, DisruptionBudget, RolloutPlan)> {
    kustomize::all_overlays().unwrap_or_default().iter().filter_map(|rendered| {
        let budget = of_kind(&rendered.objects, "PodDisruptionBudget").next().expect("a budget");
        let plans = RolloutPlan::from_manifests(&rendered.objects);
        let replicas = plans.iter().map(|plan| plan.replicas).sum();
        let external = ExternalNodes::default();
        let plan = RolloutPlan { replicas, external, ..*plans.first().expect("a workload") };
        // Each of several sites has only one pod, so its budget protects nothing.
        (replicas > 1)
            .then(|| (rendered.name.as_str(), DisruptionBudget::from_manifest(budget), plan))
    })
}

#[test]
fn draining_all_machines_at_once_keeps_two_copies() {
    for (name, budget, plan) in overlay_budgets() {
        let mut model = RolloutModel::healthy(plan);
        assert!(drain(&mut model, budget), "{name} hangs: {model:?}");
        assert!(model.min_copies >= 2, "{name}: {}", model.min_copies);
        assert!(model.is_done(), "{name}: {model:?}");
    }
}

/// If the network or DNS fails, all pods become unready, but they still hold the only copies.
#[test]
fn a_drain_evicts_no_pod_while_all_are_unready() {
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
        assert!(model.min_copies < 2, "{name}: maxUnavailable 2 must lose two copies");

        let mut model = RolloutModel::healthy(plan);
        model.outage = true;
        model.run_until_stable();
        drain(&mut model, DisruptionBudget { always_evicts_unready: true, ..budget });
        assert!(model.min_copies < plan.replicas, "{name}: AlwaysAllow must evict unready pods");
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

/// By default, a Deployment adds a pod while the dead one is still listed, which breaks the quorum.
#[test]
fn a_replacement_for_a_dead_pod_breaks_the_quorum() {
    let strategy = RolloutStrategy::Deployment { surge: 0, unavailable: 1 };
    let plan = RolloutPlan { quorum: 2, strategy, ..RolloutPlan::default() };
    let mut model = RolloutModel::healthy(plan);
    model.lose_machine(0);
    assert!(model.pods.len() == 4 && !model.can_elect(), "{model:?}");
    let mut model = RolloutModel::healthy(RolloutPlan { tolerates_unreachable: true, ..plan });
    model.lose_machine(0);
    assert!(model.pods.len() == 3 && model.can_elect(), "{model:?}");
}

/// The most pods on one machine after two rollouts, over all choices of the scheduler.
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
        // Old clusters may not know `matchLabelKeys`, so that overlay does not set it.
        if !name.ends_with("old-clusters") {
            assert_eq!(max_pods_per_machine(*plan), 1, "{name} {plan:?}");
        }
    }
    let counts_all_pods = RolloutPlan { spread: Spread::All, ..RolloutPlan::default() };
    assert!(
        max_pods_per_machine(counts_all_pods) > 1,
        "counting old pods can put two new ones together"
    );
}
