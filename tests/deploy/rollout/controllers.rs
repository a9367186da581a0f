//! What the controllers of Kubernetes do in one pass over a workload.

use super::RolloutStrategy;
use super::world::{PodModel, RolloutModel};

/// One pass of the workload's controller.
pub fn run_controller(model: &mut RolloutModel) {
    match model.plan.strategy {
        RolloutStrategy::Deployment { surge, unavailable } => {
            reconcile_deployment(model, surge, unavailable)
        }
        RolloutStrategy::StatefulSet { parallel, waits_for_all } => {
            reconcile_stateful_set(model, parallel, waits_for_all)
        }
    }
}

/// Scales the new ReplicaSet up as far as the surge allows, else the old ones down as far as enough
/// pods stay available: first those of their pods that are not. Pods that stop count no more.
fn reconcile_deployment(model: &mut RolloutModel, surge: usize, unavailable: usize) {
    let replicas = model.plan.replicas;
    let active: Vec<&PodModel> =
        model.pods.iter().filter(|pod| pod.stopping_ticks.is_none()).collect();
    let new: Vec<&&PodModel> = active.iter().filter(|pod| pod.revision == model.revision).collect();
    let total = active.len();
    let to_create =
        (replicas + surge).saturating_sub(total).min(replicas.saturating_sub(new.len()));
    if to_create > 0 {
        let next = model.pods.iter().map(|pod| pod.ordinal + 1).max().unwrap_or(0);
        (next..next + to_create).for_each(|ordinal| model.create_pod(ordinal));
        return;
    }
    let min_available = replicas.saturating_sub(unavailable);
    let new_unavailable = new.iter().filter(|pod| !pod.is_available()).count();
    let max_removed = total.saturating_sub(min_available + new_unavailable);
    if max_removed == 0 {
        return;
    }
    let available = active.iter().filter(|pod| pod.is_available()).count();
    let idle = scale_down(model, max_removed, |pod| !pod.is_available());
    let spare = available.saturating_sub(min_available).min(max_removed.saturating_sub(idle));
    scale_down(model, spare, |_| true);
}

/// Stops at most so many old pods of which this says yes; how many it were.
fn scale_down(
    model: &mut RolloutModel,
    max_removed: usize,
    filter: fn(&PodModel) -> bool,
) -> usize {
    let target_revision = model.revision;
    let old = |pod: &&mut PodModel| {
        pod.revision != target_revision && pod.stopping_ticks.is_none() && filter(pod)
    };
    model
        .pods
        .iter_mut()
        .filter(old)
        .take(max_removed)
        .map(|pod| pod.stopping_ticks = Some(0))
        .count()
}

/// Makes the pods that are missing, then replaces from the highest ordinal down, one at a time.
fn reconcile_stateful_set(model: &mut RolloutModel, parallel: bool, waits_for_all: bool) {
    for ordinal in 0..model.plan.replicas {
        if find_pod(model, ordinal).is_none() {
            model.create_pod(ordinal);
        }
        if !parallel && !find_pod(model, ordinal).is_some_and(|pod| pod.is_available()) {
            return;
        }
    }
    if waits_for_all && model.pods.iter().any(|pod| !pod.is_available()) {
        return;
    }
    let target_revision = model.revision;
    for ordinal in (0..model.plan.replicas).rev() {
        let Some(pod) = find_pod(model, ordinal) else { return };
        if pod.revision != target_revision && pod.stopping_ticks.is_none() {
            pod.stopping_ticks = Some(0);
            return;
        }
        if !pod.is_available() {
            return;
        }
    }
}

fn find_pod(model: &mut RolloutModel, ordinal: usize) -> Option<&mut PodModel> {
    model.pods.iter_mut().find(|pod| pod.ordinal == ordinal)
}
