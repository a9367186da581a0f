//! What single overlays and components of `deploy/kubernetes` must render.

use clap::Args as _;
use serde_json::{Value, json};

use super::schemas::{KUBE_VERSIONS, validate};
use crate::checkout::read_file;
use crate::kustomize::{all_overlays, kubernetes_dir, kustomize, overlay, render_custom};
use crate::objects::{containers, of_kind, parse_yaml, workloads};

/// Renders an application's workload with the component `proxy`.
fn render_with_proxy(application: &Value) -> Option<String> {
    let text = json!({"resources": ["shop.yaml"], "components": ["kubernetes/components/proxy"]});
    render_custom(&text.to_string(), &[("shop.yaml", &application.to_string())])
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
        "overlays/persistent",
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
#[ignore = "a part of `tests/run all`"]
fn an_older_kustomize_renders_the_same() {
    let Some(all) = all_overlays() else { return };
    for rendered in all {
        let Some(older) = kustomize("kubectl-1.33", &kubernetes_dir().join(&rendered.name)) else {
            return;
        };
        assert_eq!(older, rendered.text, "{}", rendered.name);
    }
}

/// In version 0.1.0 the witness was a Deployment. If its pod stayed beside the StatefulSet's, the
/// hive would have a fourth node.
#[test]
fn the_old_witness_deployment_is_scaled_to_zero() {
    let Some(rendered) = overlay("overlays/two-and-witness") else { return };
    let all = parse_yaml(&rendered.text).expect("PyYAML is installed");
    let old: Vec<&Value> = of_kind(&all, "Deployment").collect();
    let [old] = old.as_slice() else { panic!("{old:?}") };
    assert_eq!(
        (&old["metadata"]["name"], &old["spec"]["replicas"]),
        (&"redis-hive-witness".into(), &0.into())
    );
    // Kubernetes refuses to change the selector of the existing Deployment.
    let mut labels = of_kind(&all, "StatefulSet").map(|set| &set["spec"]["selector"]);
    assert!(labels.any(|selector| *selector == old["spec"]["selector"]), "{old}");
}

/// `redis-hive proxy` starts before the application's own containers, which may need it.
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
    let proxy = containers(shop).next().expect("a container");
    assert_eq!(proxy["restartPolicy"], "Always");
    let known = hive_config::BesideFlags::augment_args(clap::Command::new("proxy"));
    let known: Vec<_> = known.get_arguments().filter_map(|flag| flag.get_env()).collect();
    for variable in proxy["env"].as_array().expect("variables") {
        let name = variable["name"].as_str().expect("a name");
        assert!(known.iter().any(|known| *known == name), "{name} is not a setting of the proxy");
    }
    let Some(nodes) = overlay("overlays/application-proxies") else { return };
    let secret = |pod: &Value| {
        let volumes = pod["spec"]["template"]["spec"]["volumes"].as_array().expect("volumes");
        let is_client_secret =
            |volume: &&Value| volume["secret"]["secretName"] == "redis-hive-client";
        volumes.iter().find(is_client_secret).map(|volume| volume["secret"]["items"].clone())
    };
    let node_items = secret(workloads(&nodes.objects).next().expect("nodes"));
    assert!(node_items.is_some(), "the nodes mount the client secret");
    assert_eq!(secret(shop), node_items);
}

/// A rendered Secret would give every installation the same password.
#[test]
fn no_secret_is_rendered() {
    let Some(all) = all_overlays() else { return };
    for rendered in all {
        assert_eq!(of_kind(&rendered.objects, "Secret").count(), 0, "{}", rendered.name);
    }
}

#[test]
fn the_example_secret_has_the_keys_that_are_mounted() {
    let text = read_file("deploy/kubernetes/base/secret.example.yaml");
    let Some(example) = parse_yaml(&text) else { return };
    let Some(rendered) = overlay("overlays/two-and-witness") else { return };
    for workload in workloads(&rendered.objects) {
        let volumes = workload["spec"]["template"]["spec"]["volumes"].as_array().expect("volumes");
        for secret in volumes.iter().map(|volume| &volume["secret"]).filter(|s| s.is_object()) {
            assert_eq!(secret["secretName"], example[0]["metadata"]["name"]);
            for item in secret["items"].as_array().expect("a volume lists its keys") {
                let key = item["key"].as_str().expect("a key");
                assert!(example[0]["stringData"][key].is_string(), "the example lacks {key}");
            }
        }
    }
}
