//! `deploy/kubernetes/to-statefulset`: a quorum holds while pods move from a Deployment to a StatefulSet.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hive_test_support::files::{TempDir, repo_root, temp_dir, write_script};
use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_has_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::WriterGroup;
use redis_hive::cli::dev::nodes::NodePart;

/// Sends its arguments to the test and prints what the test answers.
const FAKE_KUBECTL: &str = r#"#!/bin/sh
case $1 in apply) cat >"$CLUSTER/applied" ;; esac
echo "$*" >"$CLUSTER/asked.new"
mv "$CLUSTER/asked.new" "$CLUSTER/asked"
while [ ! -e "$CLUSTER/answer" ]; do /bin/sleep 0.02; done
read -r code words <"$CLUSTER/answer" || :
rm "$CLUSTER/answer"
echo "$words"
exit "$code"
"#;
const MANIFESTS: &str = "kind: StatefulSet\nspec:\n  replicas: 3\n";
/// The pause of one write: two elections under quorum, on a busy machine.
const MAX_WRITE_OUTAGE: Duration = Duration::from_secs(8);

/// What the API server and the controllers do, with real nodes for pods.
struct FakeCluster {
    hive: TestHive,
    dir: TempDir,
    deployment: Vec<u8>,
    stateful_set: Option<Vec<u8>>,
    /// Nodes that were told to stop.
    stopping: Vec<u8>,
    /// The most nodes that were there and not told to stop.
    max_pods: usize,
}

impl FakeCluster {
    fn new(hive: TestHive) -> FakeCluster {
        let dir = temp_dir();
        write_script(&dir.join("kubectl"), FAKE_KUBECTL);
        // What would set the replicas back has no time to.
        std::os::unix::fs::symlink("/bin/true", dir.join("sleep")).expect("a link");
        let deployment = vec![1, 2, 3];
        FakeCluster { hive, dir, deployment, stateful_set: None, stopping: Vec::new(), max_pods: 3 }
    }

    fn start_script(&self) -> Child {
        let script = repo_root().join("deploy/kubernetes/to-statefulset");
        let path = format!("{}:{}", self.dir.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(script);
        command.arg("redis-hive").env("PATH", path).env("CLUSTER", &self.dir);
        let mut child = command.stdin(Stdio::piped()).spawn().expect("the script runs");
        let mut input = child.stdin.take().expect("it is piped");
        input.write_all(MANIFESTS.as_bytes()).expect("it reads the manifests");
        child
    }

    /// Answers one question, if there is one.
    fn serve_request(&mut self) {
        let request_file = self.dir.join("asked");
        let Ok(request) = std::fs::read_to_string(&request_file) else { return };
        std::fs::remove_file(&request_file).expect("it is there");
        let response = self.handle_kubectl(request.trim());
        println!("kubectl {} => {response}", request.trim());
        // Whole or not at all.
        let new = self.dir.join("answer.new");
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).open(&new);
        writeln!(file.as_mut().expect("a file"), "{response}").expect("it is written");
        std::fs::rename(new, self.dir.join("answer")).expect("it is renamed");
    }

    fn handle_kubectl(&mut self, request: &str) -> String {
        let args: Vec<&str> = request.split(' ').collect();
        match (args[0], args.get(1).copied().unwrap_or_default()) {
            ("get", "deployment/redis-hive") if request.contains("replicas") => {
                format!("0 {}", self.deployment.len())
            }
            ("get", "deployment/redis-hive") => "0".to_owned(),
            ("get", "statefulset/redis-hive") => match &self.stateful_set {
                Some(stateful_set) => format!("0 {}", stateful_set.len()),
                None => "1".to_owned(),
            },
            ("apply", _) if request.contains("!app.kubernetes.io/component") => "0".to_owned(),
            ("apply", _) => {
                let applied = std::fs::read_to_string(self.dir.join("applied")).expect("manifests");
                assert!(applied.contains("  replicas: 0\n"), "{applied}");
                assert!(request.contains("app.kubernetes.io/component=data"), "{request}");
                self.stateful_set = Some(Vec::new());
                "0".to_owned()
            }
            ("scale", object) => {
                let replicas = args.last().and_then(|arg| arg.parse().ok()).expect("a number");
                self.scale(object.starts_with("deployment"), replicas);
                "0".to_owned()
            }
            ("rollout", _) => {
                self.wait_for_stateful_set();
                "0".to_owned()
            }
            ("delete", "deployment/redis-hive") => {
                assert!(self.deployment.is_empty(), "its pods have moved");
                "0".to_owned()
            }
            _ => panic!("kubectl {request}"),
        }
    }

    fn scale(&mut self, is_deployment: bool, replicas: usize) {
        if is_deployment {
            while self.deployment.len() > replicas {
                let host = self.deployment.remove(0);
                self.hive
                    .stop(host, NodePart::Sidecar, Duration::ZERO)
                    .expect("it is told to stop");
                self.stopping.push(host);
            }
        }
        let stateful_set = self.stateful_set.as_mut().expect("it was applied");
        while !is_deployment && stateful_set.len() < replicas {
            let host = 14 + u8::try_from(stateful_set.len()).expect("few");
            self.hive.start(host).expect("start");
            stateful_set.push(host);
        }
        self.max_pods = self.max_pods.max(self.deployment.len() + stateful_set.len());
    }

    /// Until all pods of the StatefulSet are ready, and those that stop have ended and left DNS.
    fn wait_for_stateful_set(&mut self) {
        for host in self.stateful_set.clone().expect("it was applied") {
            let hive = &self.hive;
            wait::until("a copy is in sync", || hive.is_in_sync(host));
        }
        for host in std::mem::take(&mut self.stopping) {
            let hive = &mut self.hive;
            wait::until("it ends", || !hive.running_hosts().contains(&host));
            assert!(hive.stop(host, NodePart::Redis, TIMEOUT).expect("stop"), "its Redis stays");
            hive.remove(host).expect("remove");
        }
    }
}

#[test]
fn pods_move_to_a_statefulset_under_load() {
    let Some(hive) = TestHive::with_options(3, |options| {
        options.sidecar_args = ["--quorum", "2", "--drain-timeout", "1s"].map(String::from).into();
    }) else {
        return;
    };
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3, 14, 15, 16], 6);
    let mut cluster = FakeCluster::new(hive);
    let mut script = cluster.start_script();
    let status = loop {
        cluster.serve_request();
        if let Some(status) = script.try_wait().expect("it can be asked") {
            break status;
        }
        std::thread::sleep(Duration::from_millis(10));
    };
    assert!(status.success(), "{status}");
    assert_eq!((cluster.max_pods, cluster.stateful_set.as_ref().map(Vec::len)), (3, Some(3)));
    writers.wait_for(20);
    let after = cluster.hive.wait_until_stable();
    let (acked, errors, pauses) = writers.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    assert!(pauses.last().is_none_or(|pause| *pause < MAX_WRITE_OUTAGE), "{pauses:?}");
    assert_has_keys(&cluster.hive, after.leader, &[14, 15, 16], &keys);
    assert_has_keys(&cluster.hive, after.leader, &[14, 15, 16], &acked);
}
