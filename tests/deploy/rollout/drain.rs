//! Draining nodes: what the PodDisruptionBudget allows.

use serde_json::Value;

use super::world::{PodModel, RolloutModel};
use super::{ExternalNodes, RolloutPlan};
use crate::render::{self, of_kind};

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
    render::all_overlays().unwrap_or_default().iter().filter_map(|rendered| {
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
