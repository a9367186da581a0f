//! A model of a workload's pods: which of them hold a copy and are ready, and what the scheduler
//! and the controllers of Kubernetes do with them.

use super::plan::{ExternalNodes, RolloutPlan, RolloutStrategy, Spread};

/// The number of machines, which is also the number of pods in most manifests.
pub const MACHINES: usize = 3;
/// How long a full sync and a shutdown take, and `minReadySeconds`. A tick stands for about a
/// second, but only the order of events matters.
const SYNC_TICKS: u32 = 4;
const STOP_TICKS: u32 = 2;
const MIN_READY_TICKS: u32 = 1;
/// If nothing changes for this many ticks, the rollout is complete or hangs.
const STALL_TICKS: u32 = 60;

/// What a revision of the pod template runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodKind {
    Good {
        /// Nodes with different secrets cannot talk to each other.
        secret: u32,
    },
    /// The sidecar never starts, so its Redis stays empty.
    BrokenImage,
}

#[derive(Clone, Debug)]
pub struct PodModel {
    pub revision: usize,
    /// The ordinal in a StatefulSet, or the order of creation in a Deployment.
    pub ordinal: usize,
    pub kind: PodKind,
    /// Whether the pod's Redis has a copy that is in sync.
    pub has_copy: bool,
    /// For how many ticks the pod has been ready, if it is.
    pub ready_ticks: Option<u32>,
    /// For how many ticks the pod has been terminating, if it is.
    pub stopping_ticks: Option<u32>,
    /// Whether the pod's machine is being drained.
    pub drained: bool,
    pub machine: usize,
    /// The pod's machine has died. DNS still lists the pod, but no node can reach it.
    pub dead: bool,
    sync_ticks: u32,
}

impl PodModel {
    /// Whether the controllers count the pod as available.
    pub fn is_available(&self) -> bool {
        self.is_ready() && self.ready_ticks >= Some(MIN_READY_TICKS)
    }

    fn is_ready(&self) -> bool {
        !self.dead && self.stopping_ticks.is_none() && self.ready_ticks.is_some()
    }
}

/// All pods of one workload.
#[derive(Clone, Debug)]
pub struct RolloutModel {
    pub plan: RolloutPlan,
    pub pods: Vec<PodModel>,
    /// The revision that the controller rolls out. It is an index into `kinds`.
    pub revision: usize,
    /// The network is down: no pod is ready, and no copy is synced.
    pub outage: bool,
    /// The lowest value of [`Self::copies`] since the hive was healthy.
    pub min_copies: usize,
    /// Chooses between machines that are equally good for the scheduler.
    pub tie_break_seed: usize,
    kinds: Vec<PodKind>,
}

impl RolloutModel {
    /// A hive in which every pod holds a copy and is ready.
    pub fn healthy(plan: RolloutPlan) -> RolloutModel {
        let mut model = RolloutModel::new(plan, PodKind::Good { secret: 0 });
        model.run_until_stable();
        assert!(model.is_done(), "a new hive becomes ready: {model:?}");
        model.min_copies = model.copies();
        model
    }

    /// A hive whose pods are all broken.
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

    /// Changes the template, and runs until the rollout is complete or hangs.
    pub fn roll_out(&mut self, kind: PodKind) {
        self.kinds.push(kind);
        self.revision = self.kinds.len() - 1;
        self.run_until_stable();
    }

    /// Deletes the pods of older revisions, as an operator does when a rollout hangs.
    pub fn delete_old_pods(&mut self) {
        let target_revision = self.revision;
        self.pods.retain(|pod| pod.revision == target_revision);
        self.run_until_stable();
    }

    /// Whether all pods have the newest revision and are available.
    pub fn is_done(&self) -> bool {
        let is_updated = |pod: &PodModel| pod.revision == self.revision && pod.is_available();
        self.pods.len() == self.plan.replicas && self.pods.iter().all(is_updated)
    }

    pub fn updated_pods(&self) -> usize {
        self.pods.iter().filter(|pod| pod.revision == self.revision).count()
    }

    /// The number of copies in pods that are alive and not terminating.
    pub fn copies(&self) -> usize {
        self.pods
            .iter()
            .filter(|pod| pod.has_copy && !pod.dead && pod.stopping_ticks.is_none())
            .count()
    }

    /// Runs until nothing has changed for [`STALL_TICKS`].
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

    /// Creates a pod of the newest revision.
    fn create_pod(&mut self, ordinal: usize) {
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

    /// Chooses a machine with the fewest pods that the [`Spread`] counts. Terminating pods are not
    /// counted. External nodes run on the last machines.
    fn schedule_machine(&mut self) -> usize {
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

    /// Lets the machine of a pod die. Unless the pod tolerates that, Kubernetes evicts it, and it
    /// stays listed as terminating.
    pub fn lose_machine(&mut self, index: usize) {
        self.pods[index].dead = true;
        if !self.plan.tolerates_unreachable {
            self.pods[index].stopping_ticks = Some(0);
        }
        self.run_until_stable();
    }

    /// Whether the surviving nodes reach the quorum, and the quorum is a majority of all listed
    /// nodes.
    pub fn can_elect(&self) -> bool {
        let others = self.plan.external.nodes;
        let alive = self.pods.iter().filter(|pod| !pod.dead).count() + others;
        let listed = self.pods.len() + others;
        alive >= self.plan.quorum && 2 * self.plan.quorum > listed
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

    /// Lets the nodes sync, lead and become ready.
    fn advance_pods(&mut self) {
        for index in 0..self.pods.len() {
            let (copies, can_lead) = (self.has_master(index), self.may_lead(index));
            // Pods beyond the cluster's capacity stay pending.
            let is_scheduled = index < self.plan.capacity;
            let pod = &mut self.pods[index];
            if !is_scheduled || pod.dead || pod.kind == PodKind::BrokenImage {
                continue;
            }
            let has_route = can_lead && (pod.has_copy || copies) && !self.outage;
            if has_route && pod.stopping_ticks.is_none() {
                pod.sync_ticks += 1;
                pod.has_copy |= pod.sync_ticks >= SYNC_TICKS;
            } else if can_lead && !copies && self.may_lead_empty(index) {
                self.pods[index].has_copy = true;
            }
            let pod = &mut self.pods[index];
            pod.ready_ticks =
                (has_route && pod.has_copy).then(|| pod.ready_ticks.map_or(0, |ticks| ticks + 1));
        }
        self.advance_stopping_pods();
    }

    /// Terminating pods end. A pod with the last copy stays until another pod has synced.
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

    /// The external nodes that this pod can talk to.
    fn external_nodes(&self, index: usize) -> ExternalNodes {
        match self.pods[index].kind {
            PodKind::Good { secret: 0 } => self.plan.external,
            _ => ExternalNodes::default(),
        }
    }

    fn has_master(&self, index: usize) -> bool {
        self.external_nodes(index).copies > 0 || self.same_hive(index).any(|pod| pod.has_copy)
    }

    /// Whether the pod reaches a quorum that is a majority of all listed nodes (ELECTION 8).
    fn may_lead(&self, index: usize) -> bool {
        let quorum = self.plan.quorum;
        let reachable = self.same_hive(index).count() + self.external_nodes(index).nodes;
        let listed = self.pods.len() + self.plan.external.nodes;
        quorum == 1 || reachable >= quorum && 2 * quorum > listed
    }

    /// An empty node does not lead beside nodes that it cannot talk to: they may have data
    /// (ELECTION 2.7).
    fn may_lead_empty(&self, index: usize) -> bool {
        let kind = self.pods[index].kind;
        self.pods.iter().all(|pod| pod.kind == kind || pod.kind == PodKind::BrokenImage)
            && !self.outage
    }
}

/// One pass of the workload's controller.
fn run_controller(model: &mut RolloutModel) {
    match model.plan.strategy {
        RolloutStrategy::Deployment { surge, unavailable } => {
            reconcile_deployment(model, surge, unavailable)
        }
        RolloutStrategy::StatefulSet { parallel, waits_for_all } => {
            reconcile_stateful_set(model, parallel, waits_for_all)
        }
    }
}

/// Scales the new ReplicaSet up as far as the surge allows. Otherwise scales the old ones down
/// while enough pods stay available, unavailable pods first. Terminating pods are not counted.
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

/// Terminates up to `max_removed` old pods that match `filter`, and returns their number.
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

/// Creates missing pods, then replaces one pod at a time from the highest ordinal down.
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
        // This step ignores `minReadySeconds`, so that value only delays a set that is not parallel.
        if !pod.is_ready() {
            return;
        }
    }
}

fn find_pod(model: &mut RolloutModel, ordinal: usize) -> Option<&mut PodModel> {
    model.pods.iter_mut().find(|pod| pod.ordinal == ordinal)
}
