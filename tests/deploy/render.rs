//! Renders what is in `deploy/kubernetes` as `kubectl apply -k` would.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock};

use clap::Args as _;
use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use serde_json::{Value, json};

use super::schemas::{KUBE_VERSIONS, validate};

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

fn kustomize(program: &str, folder: &Path) -> Option<String> {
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

/// An application with the component that adds a proxy.
fn render_with_proxy(application: &Value) -> Option<String> {
    let text = json!({"resources": ["shop.yaml"], "components": ["kubernetes/components/proxy"]});
    render_custom(&text.to_string(), &[("shop.yaml", &application.to_string())])
}

fn render_overlay(folder: &Path) -> Option<Rendered> {
    let text = kustomize("kubectl-1.34", folder)?;
    let objects = without_zero_replicas(parse_yaml(&text)?);
    let name = folder.strip_prefix(kubernetes_dir()).expect("below the base").display().to_string();
    Some(Rendered { name, text, objects })
}

fn kubernetes_dir() -> PathBuf {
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

#[test]
fn every_overlay_is_there() {
    let Some(all) = all_overlays() else { return };
    let names: Vec<&str> = all.iter().map(|rendered| rendered.name.as_str()).collect();
    for name in [
        "base",
        "overlays/application-proxies",
        "overlays/backup",
        "overlays/durable",
        "overlays/minimal",
        "overlays/monitoring",
        "overlays/multi-site/site-a",
        "overlays/multi-site/site-b",
        "overlays/multi-site/site-c",
        "overlays/old-clusters",
        "overlays/read-through-hive",
        "overlays/scrape-annotations",
        "overlays/sentinel",
        "overlays/standby",
        "overlays/statefulset",
        "overlays/strict",
        "overlays/tls",
        "overlays/two-and-witness",
    ] {
        assert!(names.contains(&name), "{name} is missing: {names:?}");
    }
}

#[test]
fn an_older_kustomize_renders_the_same() {
    let Some(all) = all_overlays() else { return };
    for rendered in all {
        let Some(older) = kustomize("kubectl-1.33", &kubernetes_dir().join(&rendered.name)) else {
            return;
        };
        assert_eq!(older, rendered.text, "{}", rendered.name);
    }
}

/// The witness of version 0.1.0 was a Deployment; beside the StatefulSet it would be a fourth node.
#[test]
fn no_second_witness_is_left() {
    let Some(rendered) = overlay("overlays/two-and-witness") else { return };
    let all = parse_yaml(&rendered.text).expect("it was parsed before");
    let old: Vec<&Value> = of_kind(&all, "Deployment").collect();
    let [old] = old.as_slice() else { panic!("{old:?}") };
    assert_eq!(
        (&old["metadata"]["name"], &old["spec"]["replicas"]),
        (&"redis-hive-witness".into(), &0.into())
    );
    // A selector cannot be changed.
    let mut labels = of_kind(&all, "StatefulSet").map(|set| &set["spec"]["selector"]);
    assert!(labels.any(|selector| *selector == old["spec"]["selector"]), "{old}");
}

/// `redis-hive proxy` is in every pod of an application before its own containers, with settings that it takes.
#[test]
fn an_application_gets_its_proxy_first() {
    let application = json!({
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": "shop"},
        "spec": {
            "serviceName": "shop",
            "selector": {"matchLabels": {"app": "shop"}},
            "template": {
                "metadata": {"labels": {"app": "shop"}},
                "spec": {
                    "initContainers": [{"name": "migrate", "image": "shop"}],
                    "containers": [{"name": "shop", "image": "shop"}],
                },
            },
        },
    });
    let Some(text) = render_with_proxy(&application) else { return };
    if let Some(output) = validate(KUBE_VERSIONS[0], &text) {
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let manifests = parse_yaml(&text).expect("YAML");
    let [shop] = manifests.as_slice() else { panic!("{manifests:?}") };
    let names: Vec<&Value> = containers(shop).map(|container| &container["name"]).collect();
    assert_eq!(names, ["redis-hive-proxy", "migrate", "shop"]);
    let proxy = containers(shop).next().expect("the first one");
    assert_eq!(proxy["restartPolicy"], "Always");
    let known = hive_config::BesideFlags::augment_args(clap::Command::new("proxy"));
    let known: Vec<_> = known.get_arguments().filter_map(|flag| flag.get_env()).collect();
    for variable in proxy["env"].as_array().expect("variables") {
        let name = variable["name"].as_str().expect("a name");
        assert!(known.iter().any(|known| *known == name), "{name} is no setting of the proxy");
    }
    let Some(nodes) = overlay("overlays/application-proxies") else { return };
    let secret = |pod: &Value| {
        let volumes = pod["spec"]["template"]["spec"]["volumes"].as_array().expect("volumes");
        let client_flags = |volume: &&Value| volume["secret"]["secretName"] == "redis-hive-client";
        volumes.iter().find(client_flags).map(|volume| volume["secret"]["items"].clone())
    };
    let node_flags = secret(workloads(&nodes.objects).next().expect("nodes"));
    assert!(node_flags.is_some(), "the nodes know the secret");
    assert_eq!(secret(shop), node_flags);
}

/// The pods wait for a Secret that somebody made on purpose.
#[test]
fn no_secret_is_rendered() {
    let Some(all) = all_overlays() else { return };
    for rendered in all {
        assert_eq!(of_kind(&rendered.objects, "Secret").count(), 0, "{}", rendered.name);
    }
}

/// The example names the keys that pods mount.
#[test]
fn the_example_secret_has_the_keys_that_are_mounted() {
    let path = kubernetes_dir().join("base/secret.example.yaml");
    let text = std::fs::read_to_string(path).expect("the example");
    let Some(example) = parse_yaml(&text) else { return };
    let Some(rendered) = overlay("overlays/two-and-witness") else { return };
    for workload in workloads(&rendered.objects) {
        let volumes = workload["spec"]["template"]["spec"]["volumes"].as_array().expect("volumes");
        for secret in volumes.iter().map(|volume| &volume["secret"]).filter(|s| s.is_object()) {
            assert_eq!(secret["secretName"], example[0]["metadata"]["name"]);
            for item in secret["items"].as_array().expect("only the keys it needs") {
                let key = item["key"].as_str().expect("a key");
                assert!(example[0]["stringData"][key].is_string(), "the example lacks {key}");
            }
        }
    }
}
