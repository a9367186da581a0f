//! The chart, and what the two Helms make of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use hive_test_support::files::repo_root;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_command;
use serde_json::Value;

use crate::kustomize::parse_yaml;

/// The name of the release: with it objects have the names that kustomize gives them.
pub const RELEASE: &str = "redis-hive";

/// A Kubernetes with native sidecars.
pub const KUBE_VERSION: &str = "1.33.0";

/// Where the chart is.
pub fn chart_dir() -> PathBuf {
    repo_root().join("deploy/helm/redis-hive")
}

/// A file of the chart.
///
/// # Panics
///
/// There is none of this name.
pub fn chart_file(name: &str) -> String {
    let path = chart_dir().join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Every Helm that the chart is held against: the last one of version 3, and 4. What is missing is
/// told and left out, see [`tool`].
pub fn helm_binaries() -> Vec<PathBuf> {
    ["helm-3", "helm-4"].into_iter().filter_map(find_tool).collect()
}

/// What Helm renders of the chart with these values for this version of Kubernetes. It is asked once: several tests use
/// the same values.
///
/// # Errors
///
/// What Helm says when it refuses them.
pub fn try_render_chart(helm: &Path, values: &str, kube_version: &str) -> Result<String, String> {
    type RenderCache = BTreeMap<(PathBuf, String, String), Result<String, String>>;
    static RENDER_CACHE: Mutex<RenderCache> = Mutex::new(BTreeMap::new());
    let key = (helm.to_owned(), values.to_owned(), kube_version.to_owned());
    let result =
        RENDER_CACHE.lock().expect("the other tests only read and insert").get(&key).cloned();
    result.unwrap_or_else(|| {
        let result = try_render_release([RELEASE, "default"], helm, values, kube_version);
        RENDER_CACHE
            .lock()
            .expect("the other tests only read and insert")
            .insert(key, result.clone());
        result
    })
}

/// As [`try_render_chart`], for a release of this name in this namespace.
///
/// # Errors
///
/// What Helm says when it refuses them.
pub fn try_render_release(
    [release, namespace]: [&str; 2],
    helm: &Path,
    values: &str,
    kube_version: &str,
) -> Result<String, String> {
    let mut command = Command::new(helm);
    command.args(["template", release]).arg(chart_dir()).args(["--values", "-"]);
    command.args(["--namespace", namespace, "--kube-version", kube_version]);
    let output = run_command(&mut command, values.as_bytes());
    let text = |bytes| String::from_utf8(bytes).expect("Helm writes text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// As [`try_render_chart`], of values that are right.
///
/// # Panics
///
/// Helm refuses them.
pub fn render_chart(helm: &Path, values: &str, kube_version: &str) -> String {
    try_render_chart(helm, values, kube_version).unwrap_or_else(|error| panic!("{values}\n{error}"))
}

/// As [`render_chart`], parsed.
pub fn chart_objects(helm: &Path, values: &str, kube_version: &str) -> Vec<Value> {
    parse_yaml(&render_chart(helm, values, kube_version))
        .expect("there is a parser where there is a Helm")
}

/// The examples of values, each with its name; the defaults are `("defaults", "")`.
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

/// Values that turn on all that the chart can do, for checks of what comes out.
pub const ALL_FEATURES_VALUES: &str = include_str!("all-features.yaml");
