//! Three rollouts from two states, for everything that is rendered.

use std::sync::OnceLock;

use super::world::{PodKind, RolloutModel};
use super::{RolloutPlan, RolloutStrategy};
use crate::helm::chart::{KUBE_VERSION, chart_objects, helm_binaries};
use crate::render;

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
        let applied = |rendered: &&render::Rendered| !rendered.name.ends_with("/common");
        let overlays = render::all_overlays().unwrap_or_default().iter().filter(applied);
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
        assert!(covered(kind) || render::all_overlays().is_none(), "{plans:?}");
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
    assert!(covered || render::all_overlays().is_none(), "there is an overlay with a quorum");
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
