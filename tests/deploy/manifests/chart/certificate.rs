//! The certificate that the chart asks of cert-manager, and the one that the manual makes with
//! `openssl`. `tests/kubernetes` runs a hive with the second.

use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::markdown::code_blocks;
use hive_test_support::process::run_for_stdout;
use serde_json::Value;

use crate::checkout::read_file;
use crate::helm::{KUBE_VERSION, chart_objects, newest_helm};
use crate::objects::{as_slice, config_map, expect_str, of_kind, workloads};

const ONE_VALUE: &str = "tls: {certManager: {enabled: true}}";

fn find<'a>(objects: &'a [Value], kind: &str, pointer: &str, value: &Value) -> &'a Value {
    let found = of_kind(objects, kind).find(|object| object.pointer(pointer) == Some(value));
    &found.unwrap_or_else(|| panic!("no {kind} has {value} at {pointer}"))["spec"]
}

/// The `spec` of the Certificate whose Secret the pods mount.
fn mounted_certificate(objects: &[Value]) -> &Value {
    let pod = &workloads(objects).next().expect("a workload")["spec"]["template"]["spec"];
    let volume = as_slice(&pod["volumes"]).iter().find(|volume| volume["name"] == "tls");
    let secret = &volume.expect("TLS is on")["secret"]["secretName"];
    find(objects, "Certificate", "/spec/secretName", secret)
}

#[test]
fn one_value_gives_a_whole_chain_of_issuers() {
    let Some(helm) = newest_helm() else { return };
    let objects = chart_objects(&helm, ONE_VALUE, KUBE_VERSION);
    let issuer_of = |certificate: &Value| {
        find(&objects, "Issuer", "/metadata/name", &certificate["issuerRef"]["name"])
    };
    let certificate = mounted_certificate(&objects);
    let ca_secret = &issuer_of(certificate)["ca"]["secretName"];
    let ca = find(&objects, "Certificate", "/spec/secretName", ca_secret);
    assert!(ca["isCA"] == true && issuer_of(ca)["selfSigned"].is_object(), "{ca}");
    let checked_name = &config_map(&objects, "redis-hive-settings")["HIVE_REDIS_TLS_SERVER_NAME"];
    assert!(as_slice(&certificate["dnsNames"]).contains(checked_name), "{certificate}");
}

#[test]
fn the_openssl_recipe_gives_the_names_and_usages_of_the_certificate() {
    let Some(helm) = newest_helm() else { return };
    let objects = chart_objects(&helm, ONE_VALUE, KUBE_VERSION);
    let certificate = mounted_certificate(&objects);
    let page = read_file("docs/connect/tls.md");
    let recipe = code_blocks(&page).into_iter().find(|block| block.text.contains("openssl req"));
    let script = recipe.expect("a recipe").text + "\nopenssl x509 -in tls.crt -noout -text\n";
    let dir = temp_dir();
    let text = run_for_stdout(Command::new("bash").arg("-e").current_dir(&dir), script.as_bytes());
    let names = text.lines().find_map(|line| line.trim().strip_prefix("DNS:")).expect("names");
    let expected: Vec<&str> = as_slice(&certificate["dnsNames"]).iter().map(expect_str).collect();
    assert_eq!(names.split(", DNS:").collect::<Vec<_>>(), expected);
    for (usage, printed) in [("server auth", "Server Auth"), ("client auth", "Client Auth")] {
        assert!(as_slice(&certificate["usages"]).contains(&usage.into()), "{usage}");
        assert!(text.contains(printed), "{usage}: {text}");
    }
}
