//! Renders what is in `deploy/kubernetes` as `kubectl apply -k` would.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock};

use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use serde_json::{Value, json};

/// What one kustomization makes.
#[derive(Clone)]
pub struct Rendered {
    /// Its folder, below `deploy/kubernetes`.
    pub name: String,
    /// As text, as it goes to the cluster.
    pub text: String,
    /// The same, parsed, without workloads that make no pods.
    pub objects: Vec<Value>,
}

/// Leaves out the workloads that only end pods of an older version: Helm deletes these by itself.
fn without_zero_replicas(objects: Vec<Value>) -> Vec<Value> {
    objects.into_iter().filter(|object| object["spec"]["replicas"] != 0).collect()
}

/// Parses a stream of YAML documents as Kubernetes does: YAML 1.1, where `on` is no text. The loader in C
/// reads the same and takes a third of the time. Several tests read the same text, for which Python starts once.
pub fn parse_yaml(text: &str) -> Option<Vec<Value>> {
    static YAML_CACHE: Mutex<BTreeMap<String, Vec<Value>>> = Mutex::new(BTreeMap::new());
    if let Some(parsed) = YAML_CACHE.lock().expect("the other tests only read and insert").get(text)
    {
        return Some(parsed.clone());
    }
    const YAML_TO_JSON_SCRIPT: &str = "import json, sys, yaml\n\
        loader = getattr(yaml, 'CSafeLoader', yaml.SafeLoader)\n\
        found = yaml.load_all(sys.stdin, loader)\n\
        json.dump([d for d in found if d is not None], sys.stdout)";
    let python = find_tool("venv/bin/python")?;
    let json =
        run_for_stdout(Command::new(python).args(["-c", YAML_TO_JSON_SCRIPT]), text.as_bytes());
    let parsed: Vec<Value> = serde_json::from_str(&json).expect("JSON");
    let mut all = YAML_CACHE.lock().expect("the other tests only read and insert");
    all.insert(text.to_owned(), parsed.clone());
    Some(parsed)
}

/// The base and every overlay, or `None` where there is no kubectl.
pub fn all_overlays() -> Option<&'static [Rendered]> {
    static ALL: OnceLock<Option<Vec<Rendered>>> = OnceLock::new();
    let render_all = || overlay_dirs().iter().map(|folder| render_overlay(folder)).collect();
    ALL.get_or_init(render_all).as_deref()
}

/// What the kustomization in this folder makes.
pub fn overlay(name: &str) -> Option<&'static Rendered> {
    let all = all_overlays()?;
    Some(all.iter().find(|rendered| rendered.name == name).unwrap_or_else(|| panic!("no {name}")))
}

/// The objects of this kind.
pub fn of_kind<'a>(objects: &'a [Value], kind: &str) -> impl Iterator<Item = &'a Value> {
    objects.iter().filter(move |object| object["kind"] == kind)
}

/// The objects that make pods.
pub fn workloads(objects: &[Value]) -> impl Iterator<Item = &Value> {
    objects.iter().filter(|object| object["spec"]["template"].is_object())
}

/// All containers of a workload, those that start first included.
pub fn containers(workload: &Value) -> impl Iterator<Item = &Value> {
    let spec = &workload["spec"]["template"]["spec"];
    ["initContainers", "containers"]
        .into_iter()
        .flat_map(|list| spec[list].as_array().map(Vec::as_slice).unwrap_or_default())
}

/// Takes the hash off a name that kustomize gave to a ConfigMap: ten of the characters it writes
/// hashes with.
pub fn without_hash(name: &str) -> &str {
    match name.rsplit_once('-') {
        Some((start, hash))
            if hash.len() == 10 && hash.chars().all(|c| "bcdfghkmt2456789".contains(c)) =>
        {
            start
        }
        _ => name,
    }
}

/// What the ConfigMap of this name holds; the name may lack its hash.
pub fn config_map<'a>(objects: &'a [Value], name: &str) -> &'a Value {
    let is_match = |map: &&Value| {
        let full = map["metadata"]["name"].as_str().unwrap_or_default();
        full == name || without_hash(full) == name
    };
    let found = of_kind(objects, "ConfigMap").find(is_match);
    &found.unwrap_or_else(|| panic!("no ConfigMap {name}"))["data"]
}

pub fn kustomize(program: &str, folder: &Path) -> Option<String> {
    Some(run_for_stdout(Command::new(find_tool(program)?).arg("kustomize").arg(folder), b""))
}

/// What a kustomization makes that finds `deploy/kubernetes` in `kubernetes`, and these files beside it.
pub fn render_custom(kustomization: &str, files: &[(&str, &str)]) -> Option<String> {
    let dir = temp_dir();
    // kustomize takes relative paths only.
    std::os::unix::fs::symlink(kubernetes_dir(), dir.join("kubernetes")).expect("a link");
    for (file, text) in [("kustomization.yaml", kustomization)].iter().chain(files) {
        std::fs::write(dir.join(file), text).expect("a file");
    }
    kustomize("kubectl-1.34", &dir)
}

/// What an overlay makes with further components, each a name.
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

/// Every folder that is applied: the base and what is below `overlays`.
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
