//! Runs three pods of the base under load. The leader's pod is lost, then all pods are replaced by
//! those of the overlay `old-clusters`, then the leader's pod is replaced once more.

use std::cell::Cell;
use std::net::SocketAddr;

use hive_test_support::keys::{missing_keys, write_replicated};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::WriterGroup;
use serde_json::Value;

use super::applications::{application_client, start_applications, stop_applications};
use super::network::ClusterNetwork;
use super::pod::{Pod, PodTemplate, confinement};
use super::podman::ContainerEngine;
use super::{images, podman};
use crate::checkout::read_file;
use crate::kustomize;
use crate::objects::{parse_yaml, workloads};

const CLIENTS: usize = 4;

/// The pods of a Deployment with their network.
struct Cluster<'a> {
    engine: &'a ContainerEngine,
    template: &'a PodTemplate<'a>,
    network: ClusterNetwork,
    password: String,
    pods: Vec<Pod<'a>>,
    pods_created: Cell<u32>,
}

impl<'a> Cluster<'a> {
    fn new(engine: &'a ContainerEngine, template: &'a PodTemplate<'a>) -> Cluster<'a> {
        let network = ClusterNetwork::new(engine, template.objects);
        let password = template.secret["redis-password"].as_str().expect("a password").to_owned();
        Cluster {
            engine,
            template,
            network,
            password,
            pods: Vec::new(),
            pods_created: Cell::new(0),
        }
    }

    /// Starts a pod and lists it in DNS.
    fn start_pod(&self) -> Pod<'a> {
        self.pods_created.set(self.pods_created.get() + 1);
        let pod =
            Pod::create(self.engine, self.template, &format!("pod-{}", self.pods_created.get()));
        self.network.publish(pod.ip);
        pod.start();
        pod
    }

    /// Waits until the pod is ready, and adds it to the Services.
    fn add_when_ready(&mut self, pod: Pod<'a>) {
        let ready = wait::try_within("the pod is ready", 3 * TIMEOUT, || pod.is_ready());
        ready.unwrap_or_else(|message| panic!("{message}: {:?}\n{}", pod.status(), pod.log()));
        self.network.ready.add((pod.ip, self.template.port("tcp-write")).into());
        self.pods.push(pod);
    }

    /// Waits until all pods agree on a leader and are in sync, and returns the leader's index.
    fn wait_for_leader(&self) -> usize {
        wait::until("the pods agree on a leader and are in sync", || {
            let statuses: Vec<Value> = self.pods.iter().map(Pod::status).collect::<Option<_>>()?;
            let leader = statuses[0]["leader"].as_str()?;
            let agree = statuses.iter().all(|status| {
                status["leader"] == leader && status["epoch"] == statuses[0]["epoch"]
            });
            let in_sync = statuses.iter().all(|status| status["redis"]["current"] == true);
            let index = self.pods.iter().position(|pod| pod.ip.to_string() == leader)?;
            (agree && in_sync).then_some(index)
        })
    }

    fn start_writers(&self, prefix: &str) -> WriterGroup {
        let clients = start_applications(CLIENTS, prefix, &self.network.ready, &self.password);
        clients.wait_for(100);
        clients
    }

    fn redis_addr(&self, pod: &Pod) -> SocketAddr {
        (pod.ip, self.template.port("tcp-redis")).into()
    }

    /// Writes keys, and waits until all replicas have them.
    fn write_keys(&self, prefix: &str, count: usize) -> Vec<String> {
        let addr = self.network.ready.pick(0).expect("a pod");
        let mut connection =
            application_client(&self.password).connect(addr).expect("a connection");
        write_replicated(&mut connection, prefix, count, self.pods.len() - 1)
    }

    /// Fails unless every pod has all the keys.
    fn assert_keys_present(&self, keys: &[String]) {
        assert!(!keys.is_empty());
        for pod in &self.pods {
            wait::until(&format!("{} has all {} keys", pod.ip, keys.len()), || {
                missing_keys(&application_client(&self.password), self.redis_addr(pod), keys)
                    .is_empty()
            });
        }
    }

    /// Deletes the leader's pod without a grace period, and starts a new pod.
    ///
    /// Replication is asynchronous, so the last writes before the crash may be lost. But no write
    /// may be lost that the replicas had confirmed, or that was sent after the crash.
    fn lose_the_leader(&mut self) {
        let clients = self.start_writers("crash");
        let leader = self.wait_for_leader();
        let acked_counts = || clients.0.iter().map(|it| it.acked() as usize).collect::<Vec<_>>();
        let replicated_counts = acked_counts();
        // Once the replicas have this key, they have all writes that were acknowledged before it.
        self.write_keys("marker", 1);
        let lost = self.pods.remove(leader);
        lost.remove();
        let counts_after_crash = acked_counts();
        self.network.unpublish(lost.ip);
        clients.wait_for(200);
        let next = self.wait_for_leader();
        assert_ne!(self.pods[next].ip, lost.ip);
        let new = self.start_pod();
        self.add_when_ready(new);
        clients.wait_for(200);
        let histories = stop_applications("the leader's pod was removed", clients);
        self.wait_for_leader();

        let keys: Vec<String> =
            histories.iter().flat_map(|history| history.acked.clone()).collect();
        let master = self.redis_addr(&self.pods[self.wait_for_leader()]);
        let lost_keys = missing_keys(&application_client(&self.password), master, &keys);
        println!("{} of {} acknowledged writes were lost", lost_keys.len(), keys.len());
        for (writer, history) in histories.iter().enumerate() {
            // The range includes the write that was under way when the second count was taken.
            let at_risk = replicated_counts[writer]..=counts_after_crash[writer];
            for (index, key) in history.acked.iter().enumerate() {
                let is_safe = at_risk.contains(&index) || !lost_keys.contains(key);
                assert!(is_safe, "{key} was lost, but only the writes {at_risk:?} may be");
            }
        }
        let surviving_keys: Vec<String> =
            keys.into_iter().filter(|key| !lost_keys.contains(key)).collect();
        self.assert_keys_present(&surviving_keys);
    }

    /// Replaces the pods one by one. Each new pod starts while the old one stops, as the
    /// Deployment's `maxSurge` and `maxUnavailable` allow.
    fn replace_all(&mut self) {
        let clients = self.start_writers("rollout");
        for _ in 0..self.pods.len() {
            self.replace(0);
            clients.wait_for(100);
        }
        self.assert_no_write_lost("all pods were replaced", clients);
    }

    fn replace_the_leader(&mut self) {
        let clients = self.start_writers("leader");
        self.replace(self.wait_for_leader());
        clients.wait_for(100);
        self.assert_no_write_lost("the leader's pod was replaced", clients);
    }

    fn replace(&mut self, index: usize) {
        let old = self.pods.remove(index);
        // Services drop a terminating pod at once, but its open connections stay.
        self.network.ready.remove((old.ip, self.template.port("tcp-write")).into());
        let new = std::thread::scope(|scope| {
            let stopping = scope.spawn(|| old.terminate());
            let new = self.start_pod();
            let elapsed = stopping.join().expect("the pod stops");
            println!("{} stopped within {elapsed:?}", old.ip);
            new
        });
        self.network.unpublish(old.ip);
        self.add_when_ready(new);
        self.wait_for_leader();
    }

    fn assert_no_write_lost(&self, description: &str, clients: WriterGroup) {
        let histories = stop_applications(description, clients);
        let keys: Vec<String> = histories.into_iter().flat_map(|history| history.acked).collect();
        self.assert_keys_present(&keys);
    }

    /// Checks that the kernel enforces the manifest's restrictions on both containers.
    fn assert_confined(&self) {
        for pod in &self.pods {
            for container in ["redis", "hive"] {
                let found = confinement(pod.pid(container));
                let assert_field = |name: &str, value: &str| {
                    assert_eq!(found[name], value, "{container}: {name}");
                };
                assert_field("Uid", "65532\t65532\t65532\t65532");
                assert_field("Gid", "65532\t65532\t65532\t65532");
                ["CapEff", "CapPrm", "CapBnd"]
                    .iter()
                    .for_each(|set| assert_field(set, "0000000000000000"));
                assert_field("NoNewPrivs", "1");
                assert_field("Seccomp", "2");
                assert_field("memory", &self.template.memory_bytes(container).to_string());
                assert!(found["root"].split(',').any(|option| option == "ro"), "{container}");
            }
        }
    }
}

#[test]
fn pods_of_the_base_fail_over_and_are_replaced() {
    // Rendering comes first, so that a missing tool is reported before the namespaces are entered.
    let Some(base) = kustomize::overlay("base") else { return };
    let Some(old) = kustomize::overlay("overlays/old-clusters") else { return };
    let Some(engine) = podman::isolated_engine() else {
        return;
    };
    let example = read_file("deploy/kubernetes/base/secret.example.yaml");
    let mut secret = parse_yaml(&example).expect("the tools are there");
    // The example's secret is too short on purpose, so that nobody runs a hive with it.
    secret[0]["stringData"]["hive-secret"] = "0123456789abcdef0123456789abcdef".into();
    let secret = &secret[0]["stringData"];
    let [template, without_sidecars] = [base, old].map(|rendered| {
        let workload = workloads(&rendered.objects).next().expect("a Deployment");
        PodTemplate { objects: &rendered.objects, workload, secret }
    });
    images::build_redis_image(&engine, template.image("redis"));
    images::build_hive_image(&engine, template.image("hive"), images::BUILD_DIR);

    let mut cluster = Cluster::new(&engine, &template);
    let replicas = template.workload["spec"]["replicas"].as_u64().expect("a number");
    let pods: Vec<Pod> = (0..replicas).map(|_| cluster.start_pod()).collect();
    pods.into_iter().for_each(|pod| cluster.add_when_ready(pod));
    cluster.wait_for_leader();
    cluster.assert_confined();
    let keys = cluster.write_keys("initial", 500);
    cluster.assert_keys_present(&keys);
    cluster.lose_the_leader();
    cluster.assert_keys_present(&keys);
    // Without native sidecars, a preStop hook makes Redis wait for redis-hive.
    cluster.template = &without_sidecars;
    cluster.replace_all();
    cluster.assert_keys_present(&keys);
    cluster.replace_the_leader();
    cluster.assert_keys_present(&keys);
}
