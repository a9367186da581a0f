//! Reads from the manifests how a workload replaces its pods.

use serde_json::{Value, json};

use crate::objects::{as_slice, of_kind, workloads};

/// How a workload replaces its pods.
#[derive(Clone, Copy, Debug)]
pub struct RolloutPlan {
    pub replicas: usize,
    pub strategy: RolloutStrategy,
    /// `--quorum`; 1 means no quorum.
    pub quorum: usize,
    pub external: ExternalNodes,
    /// The number of pods that fit into the cluster at once.
    pub capacity: usize,
    /// Whether pods stay on an unreachable machine, instead of being evicted after some minutes.
    pub tolerates_unreachable: bool,
    pub spread: Spread,
}

/// The hive's nodes in other workloads and sites. The rollout does not change them, and they all
/// have secret 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExternalNodes {
    pub nodes: usize,
    /// How many of the nodes have a copy that is in sync. The others are witnesses.
    pub copies: usize,
}

/// The pods that the scheduler counts when it spreads a new pod over the machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// All pods of the hive.
    All,
    /// The pods with the same template: `matchLabelKeys: [pod-template-hash]`.
    SameRevision,
}

#[derive(Clone, Copy, Debug)]
pub enum RolloutStrategy {
    Deployment {
        /// `maxSurge`.
        surge: usize,
        /// `maxUnavailable`.
        unavailable: usize,
    },
    StatefulSet {
        /// `podManagementPolicy: Parallel`.
        parallel: bool,
        /// No pod is replaced while another is unavailable, as in Kubernetes 1.35.0 to 1.35.3,
        /// where the feature `MaxUnavailableStatefulSet` is on.
        waits_for_all: bool,
    },
}

impl Default for RolloutPlan {
    /// A Deployment of three pods without a quorum.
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
    fn from_workload(workload: &Value, quorum: usize) -> RolloutPlan {
        let spec = &workload["spec"];
        let number = |value: &Value| {
            usize::try_from(value.as_u64().unwrap_or_else(|| panic!("{value} is not a number")))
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
        let tolerates_unreachable = as_slice(&pod["tolerations"]).iter().any(unreachable);
        let constraints = as_slice(&pod["topologySpreadConstraints"]).iter();
        let keys: Vec<&Value> =
            constraints.map(|constraint| &constraint["matchLabelKeys"]).collect();
        let by_hash = |keys: &&Value| **keys == json!(["pod-template-hash"]);
        let spread = match keys.iter().filter(|keys| by_hash(keys)).count() {
            0 => Spread::All,
            count => {
                assert!(count == keys.len(), "both constraints count the same pods");
                assert!(
                    matches!(strategy, RolloutStrategy::Deployment { .. }),
                    "only pods of a Deployment have this label"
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

    /// A plan for each workload among `objects`, with the other workloads as its external nodes.
    pub fn from_manifests(objects: &[Value]) -> Vec<RolloutPlan> {
        let mut config_maps = of_kind(objects, "ConfigMap").map(|map| &map["data"]);
        let settings = config_maps.find(|data| data["HIVE_SERVICE"].is_string());
        let settings = settings.expect("a ConfigMap with the settings");
        let quorum = settings["HIVE_QUORUM"].as_str();
        let quorum = quorum.map_or(1, |text| text.parse().expect("a number"));
        let sites = settings["HIVE_PEER"].as_str().map_or(0, |peers| peers.split(',').count());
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
