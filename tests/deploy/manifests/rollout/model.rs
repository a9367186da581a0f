//! Pods of a hive as far as a rollout is about them: who holds a copy, who is ready.

use super::plan::{ExternalNodes, RolloutPlan, RolloutStrategy};

/// A second or so of each: only the order of events matters.
const SYNC_TICKS: u32 = 4;
const STOP_TICKS: u32 = 2;
const MIN_READY_TICKS: u32 = 1;
/// A rollout that has not moved for so long hangs.
const STALL_TICKS: u32 = 60;

/// What a pod's template has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodKind {
    /// The hive runs, and knows this secret.
    Good {
        /// Hives with another one exchange nothing.
        secret: u32,
    },
    /// The hive never runs; Redis does, and stays empty.
    BrokenImage,
}

/// One pod.
#[derive(Clone, Debug)]
pub struct PodModel {
    /// Which template.
    pub revision: usize,
    /// Its place in a StatefulSet; the order of making in a Deployment.
    pub ordinal: usize,
    /// What it runs.
    pub kind: PodKind,
    /// Its Redis holds a current copy.
    pub has_copy: bool,
    /// `/readyz` says yes, for so many ticks.
    pub ready_ticks: Option<u32>,
    /// It was told to stop so long ago.
    pub stopping_ticks: Option<u32>,
    /// Its node is being drained.
    pub drained: bool,
    /// Which machine it is on.
    pub machine: usize,
    /// That machine has died: the pod stays listed, and nobody hears it.
    pub dead: bool,
    sync_ticks: u32,
}

impl PodModel {
    /// Whether controllers count on it.
    pub fn is_available(&self) -> bool {
        !self.dead
            && self.stopping_ticks.is_none()
            && self.ready_ticks.is_some_and(|ticks| ticks >= MIN_READY_TICKS)
    }
}

/// All pods of one workload.
#[derive(Clone, Debug)]
pub struct RolloutModel {
    /// How it replaces them.
    pub plan: RolloutPlan,
    /// Those that exist.
    pub pods: Vec<PodModel>,
    /// The template that is wanted.
    pub revision: usize,
    /// Nobody reaches anybody: nothing is ready, no copy is made.
    pub outage: bool,
    /// The fewest current copies there were in pods that stay, since this was reset.
    pub min_copies: usize,
    /// Decides between machines that the scheduler likes equally.
    pub tie_break_seed: usize,
    kinds: Vec<PodKind>,
}

impl RolloutModel {
    /// Every pod holds a copy and is ready.
    pub fn healthy(plan: RolloutPlan) -> RolloutModel {
        let mut model = RolloutModel::new(plan, PodKind::Good { secret: 0 });
        model.run_until_stable();
        assert!(model.is_done(), "a new hive becomes ready: {model:?}");
        model.min_copies = model.copies();
        model
    }

    /// No pod is ready, and none will be.
    pub fn unready(plan: RolloutPlan) -> RolloutModel {
        let mut model = RolloutModel::new(plan, PodKind::BrokenImage);
        model.run_until_stable();
        assert!(
            model.pods.len() == plan.replicas && model.pods.iter().all(|pod| !pod.is_available())
        );
        model
    }

    fn new(plan: RolloutPlan, kind: PodKind) -> RolloutModel {
        let mut model = RolloutModel {
            plan,
            pods: Vec::new(),
            revision: 0,
            outage: false,
            min_copies: 0,
            tie_break_seed: 0,
            kinds: vec![kind],
        };
        (0..plan.replicas).for_each(|ordinal| model.create_pod(ordinal));
        model
    }

    /// Wants pods of this kind from now on, and lets the controller do what it does.
    pub fn roll_out(&mut self, kind: PodKind) {
        self.kinds.push(kind);
        self.revision = self.kinds.len() - 1;
        self.run_until_stable();
    }

    /// What a person does when a rollout hangs: deletes the pods of older templates.
    pub fn delete_old_pods(&mut self) {
        let target_revision = self.revision;
        self.pods.retain(|pod| pod.revision == target_revision);
        self.run_until_stable();
    }

    /// Whether all pods are of the wanted template and available.
    pub fn is_done(&self) -> bool {
        let is_updated = |pod: &PodModel| pod.revision == self.revision && pod.is_available();
        self.pods.len() == self.plan.replicas && self.pods.iter().all(is_updated)
    }

    /// Pods of the wanted template.
    pub fn updated_pods(&self) -> usize {
        self.pods.iter().filter(|pod| pod.revision == self.revision).count()
    }

    /// Current copies in pods that were not told to stop.
    pub fn copies(&self) -> usize {
        self.pods
            .iter()
            .filter(|pod| pod.has_copy && !pod.dead && pod.stopping_ticks.is_none())
            .count()
    }

    /// Goes on until nothing has changed for long.
    pub fn run_until_stable(&mut self) {
        let mut unchanged_ticks = 0;
        while unchanged_ticks < STALL_TICKS {
            let before = self.snapshot();
            self.tick();
            unchanged_ticks = if self.snapshot() == before { unchanged_ticks + 1 } else { 0 };
        }
    }

    /// One step of the controller, then one of the pods.
    pub fn tick(&mut self) {
        run_controller(self);
        self.advance_pods();
        self.min_copies = self.min_copies.min(self.copies());
    }

    /// Makes a pod of the wanted template.
    pub fn create_pod(&mut self, ordinal: usize) {
        let kind = self.kinds[self.revision];
        let revision = self.revision;
        let machine = self.schedule_machine();
        self.pods.push(PodModel {
            revision,
            ordinal,
            kind,
            has_copy: false,
            ready_ticks: None,
            stopping_ticks: None,
            drained: false,
            machine,
            dead: false,
            sync_ticks: 0,
        });
    }

    fn snapshot(&self) -> Vec<(usize, usize, bool, bool, bool)> {
        let summarize = |pod: &PodModel| {
            (
                pod.revision,
                pod.ordinal,
                pod.has_copy,
                pod.is_available(),
                pod.stopping_ticks.is_some(),
            )
        };
        self.pods.iter().map(summarize).collect()
    }

    /// What the hives and their Redis do.
    fn advance_pods(&mut self) {
        for index in 0..self.pods.len() {
            let (copies, can_lead) = (self.has_master(index), self.may_lead(index));
            // Pods beyond the room wait for a node.
            let is_scheduled = index < self.plan.capacity;
            let pod = &mut self.pods[index];
            if !is_scheduled || pod.dead || pod.kind == PodKind::BrokenImage {
                continue;
            }
            let route = can_lead && (pod.has_copy || copies) && !self.outage;
            if route && pod.stopping_ticks.is_none() {
                pod.sync_ticks += 1;
                pod.has_copy |= pod.sync_ticks >= SYNC_TICKS;
            } else if can_lead && !copies && self.may_start(index) {
                self.pods[index].has_copy = true;
            }
            let pod = &mut self.pods[index];
            pod.ready_ticks =
                (route && pod.has_copy).then(|| pod.ready_ticks.map_or(0, |ticks| ticks + 1));
        }
        self.advance_stopping_pods();
    }

    /// Those that were told to stop go, the one with the last copy when another has it.
    fn advance_stopping_pods(&mut self) {
        let is_last_copy = self.copies() + self.plan.external.copies == 0;
        for pod in &mut self.pods {
            let waits = pod.dead || is_last_copy && pod.has_copy;
            pod.stopping_ticks =
                pod.stopping_ticks.map(|ticks| if waits { ticks } else { ticks + 1 });
        }
        self.pods.retain(|pod| pod.stopping_ticks.is_none_or(|ticks| ticks < STOP_TICKS));
    }

    fn same_hive(&self, index: usize) -> impl Iterator<Item = &PodModel> {
        let kind = self.pods[index].kind;
        self.pods.iter().take(self.plan.capacity).filter(move |pod| pod.kind == kind && !pod.dead)
    }

    /// The hives of other workloads that this pod hears, with their copies.
    fn external_nodes(&self, index: usize) -> ExternalNodes {
        match self.pods[index].kind {
            PodKind::Good { secret: 0 } => self.plan.external,
            _ => ExternalNodes::default(),
        }
    }

    fn has_master(&self, index: usize) -> bool {
        self.external_nodes(index).copies > 0 || self.same_hive(index).any(|pod| pod.has_copy)
    }

    /// ELECTION 8: enough hives of its own, and these more than half of all that are listed.
    fn may_lead(&self, index: usize) -> bool {
        let quorum = self.plan.quorum;
        let reachable = self.same_hive(index).count() + self.external_nodes(index).nodes;
        let listed = self.pods.len() + self.plan.external.nodes;
        quorum == 1 || reachable >= quorum && 2 * quorum > listed
    }

    /// ELECTION 2.7: an empty hive does not lead beside hives it cannot hear.
    fn may_start(&self, index: usize) -> bool {
        let kind = self.pods[index].kind;
        self.pods.iter().all(|pod| pod.kind == kind || pod.kind == PodKind::BrokenImage)
            && !self.outage
    }
}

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
