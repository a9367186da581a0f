//! Parses manifests, and looks things up in the Kubernetes objects.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Mutex;

use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use serde_json::Value;

/// Parses a stream of YAML documents, or returns `None` if PyYAML is not installed.
///
/// PyYAML reads YAML 1.1 like Kubernetes, where an unquoted `on` is a boolean. A key that a
/// mapping has twice is an error, as in kustomize and Flux. Results are cached, because starting
/// Python is slow and several tests parse the same text.
pub fn parse_yaml(text: &str) -> Option<Vec<Value>> {
    static YAML_CACHE: Mutex<BTreeMap<String, Vec<Value>>> = Mutex::new(BTreeMap::new());
    if let Some(parsed) = YAML_CACHE.lock().expect("the cache is not poisoned").get(text) {
        return Some(parsed.clone());
    }
    const YAML_TO_JSON_SCRIPT: &str = "
import json, sys, yaml
class Loader(getattr(yaml, 'CSafeLoader', yaml.SafeLoader)):
    def construct_mapping(self, node, deep=False):
        keys = [key.value for key, _ in node.value]
        assert len(keys) == len(set(keys)), f'a key is there twice: {keys}'
        return super().construct_mapping(node, deep)
Loader.add_constructor('!override', Loader.construct_sequence)
json.dump([d for d in yaml.load_all(sys.stdin, Loader) if d is not None], sys.stdout)";
    let python = find_tool("venv/bin/python")?;
    let json =
        run_for_stdout(Command::new(python).args(["-c", YAML_TO_JSON_SCRIPT]), text.as_bytes());
    let parsed: Vec<Value> = serde_json::from_str(&json).expect("JSON");
    let mut all = YAML_CACHE.lock().expect("the cache is not poisoned");
    all.insert(text.to_owned(), parsed.clone());
    Some(parsed)
}

/// The elements of an array, or none if the value is not an array.
pub fn as_slice(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

#[track_caller]
pub fn expect_str(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

pub fn of_kind<'a>(objects: &'a [Value], kind: &str) -> impl Iterator<Item = &'a Value> {
    objects.iter().filter(move |object| object["kind"] == kind)
}

/// The Deployments and StatefulSets.
pub fn workloads(objects: &[Value]) -> impl Iterator<Item = &Value> {
    objects.iter().filter(|object| object["spec"]["template"].is_object())
}

/// The init containers of a workload, followed by its other containers.
pub fn containers(workload: &Value) -> impl Iterator<Item = &Value> {
    let spec = &workload["spec"]["template"]["spec"];
    ["initContainers", "containers"].into_iter().flat_map(|list| as_slice(&spec[list]))
}

/// The `data` of a ConfigMap, whose name may be given without kustomize's hash.
pub fn config_map<'a>(objects: &'a [Value], name: &str) -> &'a Value {
    let is_match = |map: &&Value| {
        let full = map["metadata"]["name"].as_str().unwrap_or_default();
        full == name || without_hash(full) == name
    };
    let found = of_kind(objects, "ConfigMap").find(is_match);
    &found.unwrap_or_else(|| panic!("no ConfigMap {name}"))["data"]
}

/// Removes the suffix of ten characters that kustomize appends to the name of a ConfigMap.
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

/// The variables that a container gets from ConfigMaps and from `value`, but not from `valueFrom`.
pub fn container_env(objects: &[Value], container: &Value) -> BTreeMap<String, String> {
    let text = |value: &Value| expect_str(value).to_owned();
    let mut found = BTreeMap::new();
    for source in as_slice(&container["envFrom"]) {
        let name = source["configMapRef"]["name"].as_str().expect("a ConfigMap");
        let data = config_map(objects, name).as_object().expect("data");
        found.extend(data.iter().map(|(name, value)| (name.clone(), text(value))));
    }
    for variable in as_slice(&container["env"]) {
        if let Some(value) = variable["value"].as_str() {
            found.insert(text(&variable["name"]), value.to_owned());
        }
    }
    found
}
