//! A fake API server of Kubernetes, for templates that look at the objects that exist.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::process::run_command;
use serde_json::{Value, json};

use crate::helm::RELEASE;

/// The kinds that the charts can render here, each with its API version and its resource name.
const KINDS: [(&str, &str, &str); 10] = [
    ("v1", "ConfigMap", "configmaps"),
    ("v1", "PersistentVolumeClaim", "persistentvolumeclaims"),
    ("v1", "Pod", "pods"),
    ("v1", "Service", "services"),
    ("v1", "Secret", "secrets"),
    ("apps/v1", "Deployment", "deployments"),
    ("apps/v1", "StatefulSet", "statefulsets"),
    ("batch/v1", "CronJob", "cronjobs"),
    ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies"),
    ("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets"),
];

/// Starts an API server that has these objects. The server runs until the test program exits.
fn start_fake_api_server(objects: Vec<Value>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a local address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // Helm may close a connection that it does not need.
            let _ = handle_api_request(stream, &objects);
        }
    });
    address
}

fn handle_api_request(mut stream: TcpStream, objects: &[Value]) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let path = request.split([' ', '?']).nth(1).unwrap_or_default().to_owned();
    let (status, body) = match api_object(&path, objects) {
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

fn api_object(path: &str, objects: &[Value]) -> Option<Value> {
    let group = path.strip_prefix("/apis/").or_else(|| path.strip_prefix("/api/"));
    let group_kinds = KINDS.iter().filter(|(version, ..)| Some(*version) == group);
    let resources: Vec<Value> = group_kinds
        .map(|(_, kind, name)| json!({"name": name, "kind": kind, "namespaced": true, "verbs": ["get"]}))
        .collect();
    let versions = ["apps/v1", "batch/v1", "networking.k8s.io/v1", "policy/v1"].map(|version| {
        let name = version.split('/').next();
        json!({"name": name, "versions": [{"groupVersion": version, "version": "v1"}]})
    });
    let is_listed = |resource| path.ends_with(&format!("/namespaces/default/{resource}"));
    if let Some((version, kind, _)) = KINDS.iter().find(|(.., resource)| is_listed(resource)) {
        let items: Vec<_> = objects.iter().filter(|it| it["kind"] == *kind).collect();
        return Some(json!({"kind": format!("{kind}List"), "apiVersion": version, "items": items}));
    }
    match path {
        "/version" => Some(json!({"major": "1", "minor": "33", "gitVersion": "v1.33.0"})),
        "/api" => Some(json!({"kind": "APIVersions", "versions": ["v1"]})),
        "/apis" => Some(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": versions})),
        _ if !resources.is_empty() => {
            Some(json!({"kind": "APIResourceList", "groupVersion": group, "resources": resources}))
        }
        _ => objects.iter().find(|object| object["metadata"]["selfLink"] == path).cloned(),
    }
}

/// An object of the release with these further fields; `None` for an unknown resource name.
pub fn existing_object(resource: &str, name: &str, mut object: Value) -> Option<Value> {
    let (version, kind, _) = KINDS.iter().find(|(.., known)| *known == resource)?;
    let api = if *version == "v1" { "api" } else { "apis" };
    let path = format!("/{api}/{version}/namespaces/default/{resource}/{name}");
    // Helm only adopts an object that is marked as part of the release.
    let annotations =
        json!({"meta.helm.sh/release-name": RELEASE, "meta.helm.sh/release-namespace": "default"});
    let labels = json!({"app.kubernetes.io/managed-by": "Helm"});
    object["metadata"] = json!({"name": name, "namespace": "default", "selfLink": path, "labels": labels, "annotations": annotations});
    (object["apiVersion"], object["kind"]) = (json!(version), json!(kind));
    Some(object)
}

/// A pod with the default memory, which keeps its data on a claim.
pub fn existing_pod(name: &str) -> Option<Value> {
    let spec = json!({
        "containers": [{"name": "redis", "resources": {"limits": {"memory": "1Gi"}}}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {}}],
    });
    existing_object("pods", name, json!({"spec": spec}))
}

/// What Helm would apply to a cluster with these objects, or its error.
pub fn render_chart_beside(
    helm: &Path,
    chart: &Path,
    objects: Vec<Value>,
    values: &str,
    flag: Option<String>,
) -> Result<String, String> {
    let server = start_fake_api_server(objects);
    let home = temp_dir();
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": format!("http://{server}")}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "users": [{"name": "test", "user": {}}],
    });
    std::fs::write(home.join("config"), config.to_string()).expect("a file");
    let mut command = Command::new(helm);
    command.args(["template", RELEASE]).arg(chart).args([
        "--values",
        "-",
        "--namespace",
        "default",
    ]);
    command.args(["--dry-run=server", "--disable-openapi-validation"]);
    command.env("KUBECONFIG", home.join("config")).env("HOME", &home);
    command.args(flag);
    let output = run_command(&mut command, values.as_bytes());
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
