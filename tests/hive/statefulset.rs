//! `deploy/kubernetes/to-statefulset` moves the pods of a hive from a Deployment to a StatefulSet.
//! The hive keeps its quorum and loses no write.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

use hive_test_support::files::{TempDir, repo_root, temp_dir, write_script};
use hive_test_support::keys::{assert_all_have_keys, write_keys};
use hive_test_support::process::ChildGuard;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::WriterGroup;

use crate::helpers::hive::{Hive, QUORUM_FLAGS};

/// Passes its arguments to the test in a file. The test answers with an exit code and the output.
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

/// Plays the API server and the controllers of Kubernetes, with real nodes as pods.
struct FakeCluster {
    hive: Hive,
    dir: TempDir,
    deployment: Vec<u8>,
    stateful_set: Option<Vec<u8>>,
    /// The nodes that have received SIGTERM and are not removed yet.
    stopping: Vec<u8>,
    /// The highest number of pods at any time, without stopping ones.
    max_pods: usize,
}

impl FakeCluster {
    fn new(hive: Hive) -> FakeCluster {
        let dir = temp_dir();
        write_script(&dir.join("kubectl"), FAKE_KUBECTL);
        // The script sleeps to see whether a controller resets the replicas. None does here.
        std::os::unix::fs::symlink("/bin/true", dir.join("sleep"))
            .expect("the directory is writable");
        let deployment = vec![1, 2, 3];
        FakeCluster { hive, dir, deployment, stateful_set: None, stopping: Vec::new(), max_pods: 3 }
    }

    fn start_script(&self) -> ChildGuard {
        let script = repo_root().join("deploy/kubernetes/to-statefulset");
        let path = format!("{}:{}", self.dir.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(script);
        command.arg("redis-hive").env("PATH", path).env("CLUSTER", &self.dir);
        let mut child = ChildGuard::spawn(command.stdin(Stdio::piped()));
        let mut input = child.stdin.take().expect("the input is piped");
        input.write_all(MANIFESTS.as_bytes()).expect("the script reads the manifests");
        child
    }

    /// Answers the pending call of `kubectl`, if there is one.
    fn serve_request(&mut self) {
        let request_file = self.dir.join("asked");
        let Ok(request) = fs::read_to_string(&request_file) else { return };
        fs::remove_file(&request_file).expect("the file exists");
        let response = self.handle_kubectl(request.trim());
        println!("kubectl {} => {response}", request.trim());
        // The rename keeps the script from reading half an answer.
        let answer = self.dir.write("answer.new", response + "\n");
        fs::rename(answer, self.dir.join("answer")).expect("the directory is writable");
    }

    /// Returns the exit code and the output, separated by a space.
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
                let applied =
                    fs::read_to_string(self.dir.join("applied")).expect("kubectl saved its input");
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
                assert!(self.deployment.is_empty(), "the Deployment still has pods");
                "0".to_owned()
            }
            _ => panic!("kubectl {request}"),
        }
    }

    fn scale(&mut self, is_deployment: bool, replicas: usize) {
        if is_deployment {
            while self.deployment.len() > replicas {
                let host = self.deployment.remove(0);
                self.hive.send_sigterm(host);
                self.stopping.push(host);
            }
        }
        let stateful_set = self.stateful_set.as_mut().expect("the StatefulSet was applied");
        while !is_deployment && stateful_set.len() < replicas {
            let host = 14 + stateful_set.len() as u8;
            self.hive.start(host);
            stateful_set.push(host);
        }
        self.max_pods = self.max_pods.max(self.deployment.len() + stateful_set.len());
    }

    /// Waits until all pods of the StatefulSet are ready, and the stopping pods have left DNS.
    fn wait_for_stateful_set(&mut self) {
        for host in self.stateful_set.clone().expect("the StatefulSet was applied") {
            self.hive.wait_until_in_sync(host);
        }
        for host in std::mem::take(&mut self.stopping) {
            wait::until("the sidecar ends", || !self.hive.running_hosts().contains(&host));
            self.hive.delete_pod(host);
        }
    }
}

#[test]
fn pods_move_to_a_statefulset_while_clients_write() {
    let Some(hive) = Hive::with_flags(3, &QUORUM_FLAGS) else { return };
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3, 14, 15, 16], 6);
    let mut cluster = FakeCluster::new(hive);
    let mut script = cluster.start_script();
    let status = wait::within("the script ends", 6 * TIMEOUT, || {
        cluster.serve_request();
        script.try_wait().expect("the script is our child")
    });
    assert!(status.success(), "{status}");
    assert_eq!((cluster.max_pods, cluster.stateful_set.as_ref().map(Vec::len)), (3, Some(3)));
    writers.wait_for(20);
    let after = cluster.hive.wait_until_stable();
    let written = writers.stop();
    // Without a quorum, a client is held until its own timeout ends.
    assert_eq!(written.errors_by_kind().get("timeout"), None, "the hive had no quorum");
    assert_all_have_keys(&mut cluster.hive, after.leader, &[keys, written.acked].concat());
}
