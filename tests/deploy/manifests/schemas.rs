//! The overlays conform to the schemas of Kubernetes, and have no unknown fields.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use hive_test_support::files::temp_dir;
use hive_test_support::markdown::code_blocks;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_command;

use crate::checkout::read_file;
use crate::kustomize;
use crate::objects::{of_kind, parse_yaml};

/// The first version with native sidecars, a later one, and the newest whose schema is installed.
pub const KUBE_VERSIONS: [&str; 3] = ["1.29", "1.33", "1.37"];
/// Versions without native sidecars.
pub const OLD_KUBE_VERSIONS: [&str; 2] = ["1.25", "1.28"];

/// Runs `kubernetes-validate`. By itself it reads all definitions again for each object, and parses
/// YAML in Python, which together takes three quarters of its time.
const VALIDATE_SCRIPT: &str = "
import functools, sys, yaml
from kubernetes_validate import __main__ as cli, utils
utils.schema_contents = functools.cache(utils.schema_contents)
utils.all_versions = functools.cache(utils.all_versions)
yaml.SafeLoader = getattr(yaml, 'CSafeLoader', yaml.SafeLoader)
sys.exit(cli.main())";

/// Validates manifests against the schemas of one version of Kubernetes.
pub fn validate(version: &str, manifests: &str) -> Option<Output> {
    let mut python = Command::new(find_tool("venv/bin/python")?);
    let dir = temp_dir();
    let file = dir.write("manifests.yaml", manifests);
    python.args(["-c", VALIDATE_SCRIPT, "--strict", "-k", version]).arg(&file);
    Some(run_command(&mut python, b""))
}

/// Joins YAML streams without duplicates: validation is slow, and most overlays share objects.
pub fn distinct_documents<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let documents: BTreeSet<&str> =
        texts.into_iter().flat_map(|text| text.trim_end().split("\n---\n")).collect();
    documents.into_iter().collect::<Vec<_>>().join("\n---\n")
}

#[test]
fn everything_fits_three_versions_of_kubernetes() {
    let Some(all) = kustomize::all_overlays() else { return };
    let manifests = distinct_documents(all.iter().map(|rendered| rendered.text.as_str()));
    for version in KUBE_VERSIONS {
        let Some(output) = validate(version, &manifests) else { return };
        assert!(output.status.success(), "{version}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_overlay_for_old_clusters_fits_old_versions() {
    let Some(rendered) = kustomize::overlay("overlays/old-clusters") else { return };
    for version in OLD_KUBE_VERSIONS {
        let Some(output) = validate(version, &rendered.text) else { return };
        assert!(output.status.success(), "{version}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let Some(native) = kustomize::overlay("base") else { return };
    let Some(output) = validate("1.25", &native.text) else { return };
    assert!(!output.status.success(), "1.25 accepts a native sidecar");
}

#[test]
fn an_unknown_field_and_a_wrong_type_are_refused() {
    let Some(base) = kustomize::overlay("base") else { return };
    let faults =
        [("enableServiceLinks:", "enableServiceLink:"), ("replicas: 3", "replicas: three")];
    for (right, wrong) in faults {
        assert!(base.text.contains(right), "{right}");
        let Some(output) = validate(KUBE_VERSIONS[2], &base.text.replace(right, wrong)) else {
            return;
        };
        assert!(!output.status.success(), "{wrong} passes");
    }
}

/// The manual has a second NetworkPolicy for clusters with a service mesh.
#[test]
fn the_documented_policy_fits_and_selects_the_hive() {
    let page = read_file("docs/connect/networks.md");
    let block = code_blocks(&page).into_iter().find(|it| it.text.contains("kind: NetworkPolicy"));
    let text = block.expect("a policy").text;
    let Some(output) = validate(KUBE_VERSIONS[0], &text) else { return };
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let Some(base) = kustomize::overlay("base") else { return };
    let policy = parse_yaml(&text).expect("a parser").remove(0);
    let own = of_kind(&base.objects, "NetworkPolicy").next().expect("a policy");
    assert_eq!(policy["spec"]["podSelector"], own["spec"]["podSelector"]);
}
