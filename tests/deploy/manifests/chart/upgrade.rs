//! An upgrade keeps the kind of the existing workload. If the kind changed, Helm would stop all
//! pods at once.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::process::run_command;
use serde_json::{Value, json};

use crate::helm::{RELEASE, chart_dir, helm_binaries};

/// The kinds that the chart can render here, each with its API version and its resource name.
const KINDS: [(&str, &str, &str); 8] = [
    ("v1", "ConfigMap", "configmaps"),
    ("v1", "Pod", "pods"),
    ("v1", "Service", "services"),
    ("v1", "Secret", "secrets"),
    ("apps/v1", "Deployment", "deployments"),
    ("apps/v1", "StatefulSet", "statefulsets"),
    ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies"),
    ("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets"),
];

/// Starts an API server that has one workload, whose resource name is `existing_kind`. The server
/// runs until the test program exits.
fn start_fake_api_server(existing_kind: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a local address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // Helm may close a connection that it does not need.
            let _ = handle_api_request(stream, existing_kind);
        }
    });
    address
}

fn handle_api_request(mut stream: TcpStream, existing_kind: &str) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let path = request.split([' ', '?']).nth(1).unwrap_or_default().to_owned();
    let (status, body) = match api_object(&path, existing_kind) {
        Some(body) => ("200 OK", body),
        None => {
            let body = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404});
            ("404 Not Found", body)
        }
    };
    let body = body.to_string();
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

fn api_object(path: &str, existing_kind: &str) -> Option<Value> {
    let group = path.strip_prefix("/apis/").or_else(|| path.strip_prefix("/api/"));
    let group_kinds = KINDS.iter().filter(|(version, ..)| Some(*version) == group);
    let resources: Vec<Value> = group_kinds
        .map(|(_, kind, name)| json!({"name": name, "kind": kind, "namespaced": true, "verbs": ["get"]}))
        .collect();
    let versions = ["apps/v1", "networking.k8s.io/v1", "policy/v1"].map(|version| {
        let name = version.split('/').next();
        json!({"name": name, "versions": [{"groupVersion": version, "version": "v1"}]})
    });
    match path {
        "/version" => Some(json!({"major": "1", "minor": "33", "gitVersion": "v1.33.0"})),
        "/api" => Some(json!({"kind": "APIVersions", "versions": ["v1"]})),
        "/apis" => Some(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": versions})),
        _ if !resources.is_empty() => {
            Some(json!({"kind": "APIResourceList", "groupVersion": group, "resources": resources}))
        }
        _ => {
            let (_, kind, name) = KINDS.iter().find(|(.., name)| *name == existing_kind)?;
            let release_path = format!("/apis/apps/v1/namespaces/default/{name}/{RELEASE}");
            // Helm only adopts an object that is marked as part of the release.
            let annotations = json!({"meta.helm.sh/release-name": RELEASE, "meta.helm.sh/release-namespace": "default"});
            let labels = json!({"app.kubernetes.io/managed-by": "Helm"});
            let metadata = json!({"name": RELEASE, "namespace": "default", "labels": labels, "annotations": annotations});
            (path == release_path)
                .then(|| json!({"apiVersion": "apps/v1", "kind": kind, "metadata": metadata}))
        }
    }
}

/// The kind of the data pods that Helm would apply to this cluster, or `refused`.
fn rendered_workload_kind(helm: &Path, server: SocketAddr, values: &str) -> String {
    let home = temp_dir();
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": format!("http://{server}")}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "users": [{"name": "test", "user": {}}],
    });
    std::fs::write(home.join("config"), config.to_string()).expect("a file");
    let mut command = Command::new(helm);
    command.args(["template", RELEASE]).arg(chart_dir()).args([
        "--values",
        "-",
        "--namespace",
        "default",
    ]);
    command.args(["--dry-run=server", "--disable-openapi-validation"]);
    command.env("KUBECONFIG", home.join("config")).env("HOME", &home);
    let output = run_command(&mut command, values.as_bytes());
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("Helm would stop all its pods"), "{values}: {error}");
        return "refused".to_owned();
    }
    let manifests = String::from_utf8_lossy(&output.stdout);
    let mut kinds = manifests.lines().filter_map(|line| line.strip_prefix("kind: "));
    let kind = kinds.find(|kind| ["Deployment", "StatefulSet"].contains(kind));
    kind.expect("a workload").to_owned()
}

#[test]
fn an_upgrade_keeps_the_existing_kind() {
    for helm in helm_binaries() {
        for (existing_kind, values, expected) in [
            ("nothing", "quorum: 2", "StatefulSet"),
            ("nothing", "witness: {enabled: true}", "StatefulSet"),
            ("nothing", "{}", "Deployment"),
            ("deployments", "quorum: 2", "Deployment"),
            ("deployments", "{quorum: 2, kind: StatefulSet}", "refused"),
            ("statefulsets", "quorum: 1", "StatefulSet"),
            ("statefulsets", "kind: StatefulSet", "StatefulSet"),
            ("statefulsets", "kind: Deployment", "refused"),
        ] {
            let found = rendered_workload_kind(&helm, start_fake_api_server(existing_kind), values);
            assert_eq!(found, expected, "{}: {values} beside {existing_kind}", helm.display());
        }
    }
}
