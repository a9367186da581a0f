//! Renders the kustomizations of `deploy/kubernetes` as `kubectl apply -k` would.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use serde_json::{Value, json};

use crate::objects::parse_yaml;

/// The output of one kustomization.
#[derive(Clone)]
pub struct Rendered {
    /// The folder of the kustomization, relative to `deploy/kubernetes`.
    pub name: String,
    pub text: String,
    /// The parsed `text`, without workloads that have zero replicas.
    pub objects: Vec<Value>,
}

/// A workload with zero replicas only ends the pods of an older version. The chart has no such
/// workloads, because Helm deletes obsolete objects itself.
fn without_zero_replicas(objects: Vec<Value>) -> Vec<Value> {
    objects.into_iter().filter(|object| object["spec"]["replicas"] != 0).collect()
}

/// The base and every overlay, or `None` if kubectl is not installed.
pub fn all_overlays() -> Option<&'static [Rendered]> {
    static ALL: OnceLock<Option<Vec<Rendered>>> = OnceLock::new();
    let render_all = || overlay_dirs().iter().map(|folder| render_overlay(folder)).collect();
    ALL.get_or_init(render_all).as_deref()
}

/// Like [`all_overlays`], without the folder that only holds what the sites have in common.
pub fn applied_overlays() -> Option<impl Iterator<Item = &'static Rendered>> {
    Some(all_overlays()?.iter().filter(|rendered| !rendered.name.ends_with("/common")))
}

/// The output of the kustomization in this folder of `deploy/kubernetes`.
pub fn overlay(name: &str) -> Option<&'static Rendered> {
    let all = all_overlays()?;
    Some(all.iter().find(|rendered| rendered.name == name).unwrap_or_else(|| panic!("no {name}")))
}

pub fn kustomize(program: &str, folder: &Path) -> Option<String> {
    Some(run_for_stdout(Command::new(find_tool(program)?).arg("kustomize").arg(folder), b""))
}

/// Renders a kustomization beside `files`. It can refer to `deploy/kubernetes` as `kubernetes`.
pub fn render_custom(kustomization: &str, files: &[(&str, &str)]) -> Option<String> {
    let dir = temp_dir();
    // kustomize only accepts relative paths.
    std::os::unix::fs::symlink(kubernetes_dir(), dir.join("kubernetes")).expect("a link");
    for (file, text) in [("kustomization.yaml", kustomization)].iter().chain(files) {
        dir.write(file, text);
    }
    kustomize("kubectl-1.34", &dir)
}

/// Renders an overlay with more components, given by their names.
pub fn render_with_components(overlay: &str, components: &[&str]) -> Option<Vec<Value>> {
    let component_path = |name: &&str| format!("kubernetes/components/{name}");
    let text = json!({
        "resources": [format!("kubernetes/{overlay}")],
        "components": components.iter().map(component_path).collect::<Vec<_>>(),
    });
    parse_yaml(&render_custom(&text.to_string(), &[])?).map(without_zero_replicas)
}

fn render_overlay(folder: &Path) -> Option<Rendered> {
    let text = kustomize("kubectl-1.34", folder)?;
    let objects = without_zero_replicas(parse_yaml(&text)?);
    let name = folder.strip_prefix(kubernetes_dir()).expect("below the base").display().to_string();
    Some(Rendered { name, text, objects })
}

pub fn kubernetes_dir() -> PathBuf {
    repo_root().join("deploy/kubernetes")
}

/// The base, and every folder below `overlays` that has a kustomization.
fn overlay_dirs() -> Vec<PathBuf> {
    let mut found = vec![kubernetes_dir().join("base")];
    let mut pending = vec![kubernetes_dir().join("overlays")];
    while let Some(folder) = pending.pop() {
        let entries = std::fs::read_dir(&folder).expect("a folder");
        pending.extend(
            entries.map(|entry| entry.expect("an entry").path()).filter(|path| path.is_dir()),
        );
        if folder.join("kustomization.yaml").exists() {
            found.push(folder);
        }
    }
    found.sort();
    found
}
