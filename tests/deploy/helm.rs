//! Renders the chart with Helm 3 and Helm 4.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock};

use hive_test_support::files::repo_root;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_command;
use serde_json::Value;

use crate::checkout::read_file;
use crate::objects::parse_yaml;

/// With this release name, the objects have the same names as in the kustomize manifests.
pub const RELEASE: &str = "redis-hive";

/// A version of Kubernetes that has native sidecars.
pub const KUBE_VERSION: &str = "1.33.0";

/// With this flag, the pods of hooks have the names that `helm install` and Argo CD give them.
pub const AS_WITH_A_CLUSTER: &str = "--api-versions=v1/Pod";

pub fn chart_dir() -> PathBuf {
    repo_root().join("deploy/helm/redis-hive")
}

pub fn cluster_chart_dir() -> PathBuf {
    repo_root().join("deploy/helm/redis-hive-cluster")
}

pub fn chart_file(name: &str) -> String {
    read_file(&format!("deploy/helm/redis-hive/{name}"))
}

/// Helm 3 and Helm 4, as far as they are installed. [`find_tool`] reports a missing one.
pub fn both_helm_versions() -> Vec<PathBuf> {
    ["helm-3", "helm-4"].into_iter().filter_map(find_tool).collect()
}

/// The version of Helm that `HIVE_TEST_HELM` names, or else both.
pub fn helm_binaries() -> Vec<PathBuf> {
    match std::env::var("HIVE_TEST_HELM").ok().filter(|name| !name.is_empty()) {
        Some(name) => find_tool(&name).into_iter().collect(),
        None => both_helm_versions(),
    }
}

/// For tests whose result does not depend on the version of Helm.
pub fn newest_helm() -> Option<PathBuf> {
    helm_binaries().pop()
}

/// Runs `helm template` with these arguments, or returns Helm's error. Results are cached, because
/// several tests use the same values.
pub fn template(helm: &Path, chart: &Path, args: &[&str], values: &str) -> Result<String, String> {
    type RenderCache = BTreeMap<String, Arc<OnceLock<Result<String, String>>>>;
    static RENDER_CACHE: Mutex<RenderCache> = Mutex::new(BTreeMap::new());
    let mut command = Command::new(helm);
    command.arg("template").args(args).arg(chart).arg("--values=-");
    let key = format!("{command:?}{values}");
    let entry =
        RENDER_CACHE.lock().expect("the cache is not poisoned").entry(key).or_default().clone();
    let render = || {
        let output = run_command(&mut command, values.as_bytes());
        let text = |bytes| String::from_utf8(bytes).expect("Helm writes text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    };
    entry.get_or_init(render).clone()
}

/// The message with which a template has refused, without what Helm prints around it.
#[track_caller]
pub fn refusal(result: Result<String, String>) -> String {
    let Err(output) = result else { panic!("the chart renders") };
    let (_, error) = output.split_once("execution error at (").expect(&output);
    let (_, message) = error.split_once("):").expect(&output);
    message.split("\nUse --debug").next().unwrap_or_default().trim().to_owned()
}

/// Renders the chart, or returns Helm's error.
pub fn try_render_chart(helm: &Path, values: &str, kube_version: &str) -> Result<String, String> {
    try_render_release([RELEASE, "default"], helm, values, kube_version)
}

/// Like [`try_render_chart`], for another release name and namespace.
pub fn try_render_release(
    [release, namespace]: [&str; 2],
    helm: &Path,
    values: &str,
    kube_version: &str,
) -> Result<String, String> {
    let args = [release, "-n", namespace, "--kube-version", kube_version, AS_WITH_A_CLUSTER];
    template(helm, &chart_dir(), &args, values)
}

/// Like [`try_render_chart`], but panics if Helm refuses the values.
pub fn render_chart(helm: &Path, values: &str, kube_version: &str) -> String {
    try_render_chart(helm, values, kube_version).unwrap_or_else(|error| panic!("{values}\n{error}"))
}

/// The parsed output of [`render_chart`].
pub fn chart_objects(helm: &Path, values: &str, kube_version: &str) -> Vec<Value> {
    parse_yaml(&render_chart(helm, values, kube_version))
        .expect("tests/tools installs PyYAML with Helm")
}

/// The name and contents of each file in `examples/`, and the empty values as `defaults`.
pub fn example_values() -> Vec<(String, String)> {
    let mut examples = vec![("defaults".to_owned(), String::new())];
    for entry in std::fs::read_dir(chart_dir().join("examples")).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
        examples.push((name, std::fs::read_to_string(path).expect("an example is text")));
    }
    examples.sort();
    examples
}

/// Values that turn on every feature of the chart.
pub const ALL_FEATURES_VALUES: &str = include_str!("all-features.yaml");
