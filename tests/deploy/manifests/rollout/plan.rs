//! The arithmetic of the controllers that replace pods, with the numbers of the manifests: no rollout
//! thins the copies out, and none hangs where it could go on.

use serde_json::{Value, json};

use crate::kustomize::{of_kind, workloads};

/// How a workload replaces its pods.
#[derive(Clone, Copy, Debug)]
pub struct RolloutPlan {
    /// Pods there should be.
    pub replicas: usize,
    /// How they are replaced.
    pub strategy: RolloutStrategy,
    /// Hives that must follow a leader; 1 = none.
    pub quorum: usize,
    /// Hives of other workloads and sites, which stay as they are.
    pub external: ExternalNodes,
    /// The pods that fit into the cluster at once.
    pub capacity: usize,
    /// Pods stay on a machine that is not heard from; else they are evicted after a while.
    pub tolerates_unreachable: bool,
    /// Which pods the scheduler counts where it spreads them.
    pub spread: Spread,
}

/// Hives that are no pods of the workload. All of them have the secret 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExternalNodes {
    /// How many there are.
    pub nodes: usize,
    /// Those of them with a current copy; the others are witnesses.
    pub copies: usize,
}

/// The pods that a new one keeps away from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// All of the release.
    All,
    /// Those with the same template, `matchLabelKeys: [pod-template-hash]`.
    SameRevision,
}

/// Which controller, and its numbers.
#[derive(Clone, Copy, Debug)]
pub enum RolloutStrategy {
    /// A Deployment's rolling update.
    Deployment {
        /// More than `replicas`.
        surge: usize,
        /// Fewer available ones than `replicas`.
        unavailable: usize,
    },
    /// A StatefulSet's rolling update.
    StatefulSet {
        /// `podManagementPolicy: Parallel`.
        parallel: bool,
        /// As Kubernetes 1.35.0 to 1.35.3 do it (`MaxUnavailableStatefulSet` is on): nothing is
        /// replaced while another pod is not available.
        waits_for_all: bool,
    },
}

impl Default for RolloutPlan {
    /// Three pods that a Deployment replaces.
    fn default() -> RolloutPlan {
        RolloutPlan {
            replicas: 3,
            strategy: RolloutStrategy::Deployment { surge: 1, unavailable: 1 },
            quorum: 1,
            external: ExternalNodes::default(),
            capacity: usize::MAX,
            tolerates_unreachable: false,
            spread: Spread::All,
        }
    }
}

impl RolloutPlan {
    /// The plan of a workload whose hives have this quorum.
    fn from_workload(workload: &Value, quorum: usize) -> RolloutPlan {
        let spec = &workload["spec"];
        let number = |value: &Value| {
            usize::try_from(value.as_u64().unwrap_or_else(|| panic!("{value} is no number")))
                .expect("small")
        };
        let strategy = match workload["kind"].as_str() {
            Some("Deployment") => {
                let numbers = &spec["strategy"]["rollingUpdate"];
                let [surge, unavailable] =
                    ["maxSurge", "maxUnavailable"].map(|key| number(&numbers[key]));
                RolloutStrategy::Deployment { surge, unavailable }
            }
            Some("StatefulSet") => {
                assert_eq!(spec["updateStrategy"]["rollingUpdate"]["partition"], 0);
                let parallel = spec["podManagementPolicy"] == "Parallel";
                RolloutStrategy::StatefulSet { parallel, waits_for_all: false }
            }
            kind => panic!("{kind:?} makes no pods"),
        };
        let pod = &spec["template"]["spec"];
        let unreachable = |toleration: &Value| {
            toleration["key"] == "node.kubernetes.io/unreachable"
                && toleration["tolerationSeconds"].is_null()
        };
        let tolerates_unreachable =
            pod["tolerations"].as_array().into_iter().flatten().any(unreachable);
        let constraints = pod["topologySpreadConstraints"].as_array().into_iter().flatten();
        let keys: Vec<&Value> =
            constraints.map(|constraint| &constraint["matchLabelKeys"]).collect();
        let by_hash = |keys: &&Value| **keys == json!(["pod-template-hash"]);
        let spread = match keys.iter().filter(|keys| by_hash(keys)).count() {
            0 => Spread::All,
            count => {
                assert!(count == keys.len(), "both constraints count the same pods");
                assert!(
                    matches!(strategy, RolloutStrategy::Deployment { .. }),
                    "only its pods have this label"
                );
                Spread::SameRevision
            }
        };
        let replicas = number(&spec["replicas"]);
        RolloutPlan {
            replicas,
            strategy,
            quorum,
            capacity: usize::MAX,
            tolerates_unreachable,
            spread,
            ..RolloutPlan::default()
        }
    }

    /// The plans of all workloads among these objects, each with the others around it.
    pub fn from_manifests(objects: &[Value]) -> Vec<RolloutPlan> {
        let mut settings = of_kind(objects, "ConfigMap").map(|map| &map["data"]);
        let hives = settings.find(|data| data["HIVE_SERVICE"].is_string());
        let hives = hives.expect("settings of hives");
        let quorum = hives["HIVE_QUORUM"].as_str();
        let quorum = quorum.map_or(1, |text| text.parse().expect("a number"));
        let sites = hives["HIVE_PEER"].as_str().map_or(0, |peers| peers.split(',').count());
        let plans = workloads(objects).map(|workload| {
            let labels = &workload["spec"]["template"]["metadata"]["labels"];
            (
                RolloutPlan::from_workload(workload, quorum),
                labels["app.kubernetes.io/component"] == "data",
            )
        });
        let plans: Vec<(RolloutPlan, bool)> = plans.collect();
        let count = |kinds: &[bool]| -> usize {
            let counted = plans.iter().filter(|(_, data)| kinds.contains(data));
            counted.map(|(plan, _)| plan.replicas).sum::<usize>() + sites
        };
        let with_external = |(plan, data): &(RolloutPlan, bool)| {
            let own_copies = if *data { plan.replicas } else { 0 };
            let external = ExternalNodes {
                nodes: count(&[true, false]) - plan.replicas,
                copies: count(&[true]) - own_copies,
            };
            RolloutPlan { external, ..*plan }
        };
        plans.iter().map(with_external).collect()
    }
}
