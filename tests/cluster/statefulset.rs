//! `deploy/kubernetes/to-statefulset`: a quorum holds while pods move from a Deployment to a StatefulSet.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hive_test_support::clients::{Crew, assert_kept, fill};
use hive_test_support::harness::{Hive, SOON, wait_until};
use redis_hive::cli::dev::nodes::Part;

use super::tools::write_script;

/// Sends its arguments to the test and prints what the test answers.
const KUBECTL: &str = r#"#!/bin/sh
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
const LONGEST_PAUSE: Duration = Duration::from_secs(8);

/// What the API server and the controllers do, with real nodes for pods.
struct Cluster {
    hive: Hive,
    dir: PathBuf,
    deployment: Vec<u8>,
    set: Option<Vec<u8>>,
    /// Nodes that were told to stop.
    stopping: Vec<u8>,
    /// The most nodes that were there and not told to stop.
    most: usize,
}

impl Cluster {
    fn new(hive: Hive) -> Cluster {
        let dir = std::env::temp_dir().join(format!("redis-hive-to-set-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        write_script(&dir.join("kubectl"), KUBECTL);
        // What would set the replicas back has no time to.
        std::os::unix::fs::symlink("/bin/true", dir.join("sleep")).expect("a link");
        let deployment = vec![1, 2, 3];
        Cluster { hive, dir, deployment, set: None, stopping: Vec::new(), most: 3 }
    }

    fn start_script(&self) -> Child {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/kubernetes/to-statefulset");
        let path = format!("{}:{}", self.dir.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(script);
        command.arg("redis-hive").env("PATH", path).env("CLUSTER", &self.dir);
        let mut child = command.stdin(Stdio::piped()).spawn().expect("the script runs");
        let mut input = child.stdin.take().expect("it is piped");
        input.write_all(MANIFESTS.as_bytes()).expect("it reads the manifests");
        child
    }

    /// Answers one question, if there is one.
    fn serve(&mut self) {
        let asked = self.dir.join("asked");
        let Ok(question) = std::fs::read_to_string(&asked) else { return };
        std::fs::remove_file(&asked).expect("it is there");
        let answer = self.answer(question.trim());
        println!("kubectl {} => {answer}", question.trim());
        // Whole or not at all.
        let new = self.dir.join("answer.new");
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).open(&new);
        writeln!(file.as_mut().expect("a file"), "{answer}").expect("it is written");
        std::fs::rename(new, self.dir.join("answer")).expect("it is renamed");
    }

    fn answer(&mut self, question: &str) -> String {
        let words: Vec<&str> = question.split(' ').collect();
        match (words[0], words.get(1).copied().unwrap_or_default()) {
            ("get", "deployment/redis-hive") if question.contains("replicas") => {
                format!("0 {}", self.deployment.len())
            }
            ("get", "deployment/redis-hive") => "0".to_owned(),
            ("get", "statefulset/redis-hive") => match &self.set {
                Some(set) => format!("0 {}", set.len()),
                None => "1".to_owned(),
            },
            ("apply", _) if question.contains("!app.kubernetes.io/component") => "0".to_owned(),
            ("apply", _) => {
                let applied = std::fs::read_to_string(self.dir.join("applied")).expect("manifests");
                assert!(applied.contains("  replicas: 0\n"), "{applied}");
                assert!(question.contains("app.kubernetes.io/component=data"), "{question}");
                self.set = Some(Vec::new());
                "0".to_owned()
            }
            ("scale", object) => {
                let replicas = words.last().and_then(|word| word.parse().ok()).expect("a number");
                self.scale(object.starts_with("deployment"), replicas);
                "0".to_owned()
            }
            ("rollout", _) => {
                self.await_set();
                "0".to_owned()
            }
            ("delete", "deployment/redis-hive") => {
                assert!(self.deployment.is_empty(), "its pods have moved");
                "0".to_owned()
            }
            _ => panic!("kubectl {question}"),
        }
    }

    fn scale(&mut self, is_deployment: bool, replicas: usize) {
        if is_deployment {
            while self.deployment.len() > replicas {
                let host = self.deployment.remove(0);
                self.hive.stop(host, Part::Hive, Duration::ZERO).expect("it is told to stop");
                self.stopping.push(host);
            }
        }
        let set = self.set.as_mut().expect("it was applied");
        while !is_deployment && set.len() < replicas {
            let host = 14 + u8::try_from(set.len()).expect("few");
            self.hive.start(host).expect("start");
            set.push(host);
        }
        self.most = self.most.max(self.deployment.len() + set.len());
    }

    /// Until all pods of the StatefulSet are ready, and those that stop have ended and left DNS.
    fn await_set(&mut self) {
        for host in self.set.clone().expect("it was applied") {
            let hive = &self.hive;
            wait_until("a copy is in sync", SOON, || hive.current(host).then_some(()));
        }
        for host in std::mem::take(&mut self.stopping) {
            let hive = &mut self.hive;
            wait_until("it ends", SOON, || (!hive.up().contains(&host)).then_some(()));
            assert!(hive.stop(host, Part::Redis, SOON).expect("stop"), "its Redis stays");
            hive.remove(host).expect("remove");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

#[test]
fn pods_move_to_a_statefulset_under_load() {
    let Some(hive) = Hive::with(3, |options| {
        options.hive_args = ["--quorum", "2", "--drain-timeout", "1s"].map(String::from).into();
    }) else {
        return;
    };
    let keys = fill(&hive, 1, "kept", 500, 2);
    let crew = Crew::start(&hive, "meanwhile", &[1, 2, 3, 14, 15, 16], 6);
    let mut cluster = Cluster::new(hive);
    let mut script = cluster.start_script();
    let status = loop {
        cluster.serve();
        if let Some(status) = script.try_wait().expect("it can be asked") {
            break status;
        }
        std::thread::sleep(Duration::from_millis(10));
    };
    assert!(status.success(), "{status}");
    assert_eq!((cluster.most, cluster.set.as_ref().map(Vec::len)), (3, Some(3)));
    crew.wait_for(20);
    let after = cluster.hive.settle();
    let (acked, errors, pauses) = crew.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    assert!(pauses.last().is_none_or(|pause| *pause < LONGEST_PAUSE), "{pauses:?}");
    assert_kept(&cluster.hive, after.leader, &[14, 15, 16], &keys);
    assert_kept(&cluster.hive, after.leader, &[14, 15, 16], &acked);
}
