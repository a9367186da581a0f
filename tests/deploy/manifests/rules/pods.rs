//! Rules for pods: they are hardened, and start and stop in an order that loses no data.

use serde_json::Value;

use super::Expectation::{Absent, Equals, Satisfies, SatisfiesIfPresent};
use super::Rule;
use super::RuleScope::{Container, DataWorkload, Kind, NamedContainer, Pod, Workload};
use crate::objects::as_slice;

const SIDECAR_CONTAINER: super::RuleScope = NamedContainer("hive");
const REDIS_CONTAINER: super::RuleScope = NamedContainer("redis");
const OWNER_AND_GROUP_READ: u64 = 0o440;

#[rustfmt::skip]
pub const POD_RULES: &[Rule] = &[
    // The pod security standard "restricted", and what security reviews ask for beyond it.
    Rule { scope: Pod, pointer: "/automountServiceAccountToken", expect: Equals("false"), bad_value: "null", reason: "no container uses the API server" },
    Rule { scope: Pod, pointer: "/serviceAccountName", expect: Absent, bad_value: "\"admin\"", reason: "no container uses the API server" },
    Rule { scope: Pod, pointer: "/enableServiceLinks", expect: Equals("false"), bad_value: "null", reason: "Services would set HIVE_*_PORT variables" },
    Rule { scope: Pod, pointer: "/securityContext/runAsNonRoot", expect: Equals("true"), bad_value: "null", reason: "no process needs root" },
    Rule { scope: Pod, pointer: "/securityContext/runAsUser", expect: Satisfies(is_non_root), bad_value: "0", reason: "no process needs root" },
    Rule { scope: Pod, pointer: "/securityContext/fsGroup", expect: Satisfies(is_non_root), bad_value: "0", reason: "secret files are readable through this group" },
    Rule { scope: Pod, pointer: "/securityContext/seccompProfile/type", expect: Equals("\"RuntimeDefault\""), bad_value: "\"Unconfined\"", reason: "the default profile blocks dangerous system calls" },
    Rule { scope: Pod, pointer: "/hostNetwork", expect: Absent, bad_value: "true", reason: "the pod is isolated from the machine's network" },
    Rule { scope: Pod, pointer: "/hostPID", expect: Absent, bad_value: "true", reason: "the pod is isolated from the machine's processes" },
    Rule { scope: Pod, pointer: "/hostIPC", expect: Absent, bad_value: "true", reason: "the pod is isolated from the machine's shared memory" },
    Rule { scope: Pod, pointer: "/shareProcessNamespace", expect: Absent, bad_value: "true", reason: "Redis must not see the sidecar's process" },
    Rule { scope: Pod, pointer: "/volumes", expect: Satisfies(only_harmless_volumes), bad_value: r#"[{"name": "x", "hostPath": {"path": "/"}}]"#, reason: "the pod uses no file or port of the machine" },
    Rule { scope: Pod, pointer: "/volumes", expect: Satisfies(secrets_are_private), bad_value: r#"[{"name": "x", "secret": {"secretName": "x", "defaultMode": 420}}]"#, reason: "secrets are readable for their group only" },
    Rule { scope: Pod, pointer: "/volumes", expect: Satisfies(no_size_limit), bad_value: r#"[{"name": "x", "emptyDir": {"sizeLimit": "1Gi"}}]"#, reason: "a pod over its limit is evicted, and its copy with it" },
    Rule { scope: Container, pointer: "/securityContext/allowPrivilegeEscalation", expect: Equals("false"), bad_value: "null", reason: "no process needs more privileges" },
    Rule { scope: Container, pointer: "/securityContext/readOnlyRootFilesystem", expect: Equals("true"), bad_value: "false", reason: "an intruder cannot change the container's files" },
    Rule { scope: Container, pointer: "/securityContext/capabilities", expect: Equals(r#"{"drop": ["ALL"]}"#), bad_value: r#"{"drop": ["ALL"], "add": ["SYS_PTRACE"]}"#, reason: "no process needs a capability" },
    Rule { scope: Container, pointer: "/securityContext/privileged", expect: Absent, bad_value: "true", reason: "no process needs a capability" },
    Rule { scope: Container, pointer: "/securityContext/runAsUser", expect: Absent, bad_value: "0", reason: "a container must not override the pod's user" },
    Rule { scope: Container, pointer: "/securityContext/seccompProfile", expect: Absent, bad_value: r#"{"type": "Unconfined"}"#, reason: "a container must not override the pod's profile" },
    Rule { scope: Container, pointer: "/image", expect: Satisfies(is_pinned_image), bad_value: "\"redis:latest\"", reason: "a restart runs what was tested" },
    Rule { scope: Container, pointer: "/ports", expect: SatisfiesIfPresent(container_ports_are_named), bad_value: r#"[{"name": "redis", "containerPort": 6379}]"#, reason: "service meshes choose the protocol by the prefix tcp- or http" },
    Rule { scope: Container, pointer: "/ports", expect: SatisfiesIfPresent(no_host_ports), bad_value: r#"[{"name": "tcp-redis", "containerPort": 6379, "hostPort": 6379}]"#, reason: "the pod uses no file or port of the machine" },
    // Secrets come in files, never as variables or arguments.
    Rule { scope: Container, pointer: "", expect: Satisfies(no_secret_in_environment), bad_value: r#"{"env": [{"name": "HIVE_SECRET", "value": "x"}]}"#, reason: "secrets are mounted as files" },
    Rule { scope: Container, pointer: "", expect: Satisfies(no_secret_in_environment), bad_value: r#"{"env": [{"name": "X", "valueFrom": {"secretKeyRef": {"name": "x", "key": "x"}}}]}"#, reason: "secrets are mounted as files" },
    Rule { scope: Container, pointer: "", expect: Satisfies(no_secret_in_environment), bad_value: r#"{"envFrom": [{"secretRef": {"name": "x"}}]}"#, reason: "secrets are mounted as files" },
    Rule { scope: Container, pointer: "", expect: Satisfies(no_secret_in_arguments), bad_value: r#"{"command": ["redis-server", "--requirepass", "x"]}"#, reason: "every process on the machine can read arguments" },
    Rule { scope: Container, pointer: "/volumeMounts", expect: SatisfiesIfPresent(no_sub_path), bad_value: r#"[{"name": "x", "mountPath": "/x", "subPath": "x"}]"#, reason: "a subPath mount misses a rotated secret" },
    Rule { scope: Container, pointer: "/env", expect: SatisfiesIfPresent(references_have_defaults), bad_value: r#"[{"name": "X", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}]"#, reason: "kubectl apply --server-side finds a conflict where Kubernetes filled in a default" },
    Rule { scope: Container, pointer: "/env", expect: SatisfiesIfPresent(references_have_defaults), bad_value: r#"[{"name": "X", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory"}}}]"#, reason: "kubectl apply --server-side finds a conflict where Kubernetes filled in a default" },
    // Resources.
    Rule { scope: Container, pointer: "/resources/requests/cpu", expect: Satisfies(is_set), bad_value: "null", reason: "the scheduler needs the request" },
    Rule { scope: Container, pointer: "/resources/requests/memory", expect: Satisfies(is_set), bad_value: "null", reason: "the scheduler needs the request" },
    Rule { scope: Container, pointer: "/resources/limits/memory", expect: Satisfies(is_set), bad_value: "null", reason: "one pod must not exhaust its machine" },
    Rule { scope: Container, pointer: "/resources/limits/cpu", expect: Absent, bad_value: "\"1\"", reason: "a throttled sidecar misses heartbeats" },
    Rule { scope: Container, pointer: "/resources/requests/ephemeral-storage", expect: Satisfies(is_set), bad_value: "null", reason: "a full sync writes the data to disk" },
    // Probes, and the order of starting and stopping.
    Rule { scope: Pod, pointer: "/terminationGracePeriodSeconds", expect: Equals("600"), bad_value: "30", reason: "the last copy must survive until another node has synced" },
    Rule { scope: Pod, pointer: "", expect: Satisfies(redis_stops_last), bad_value: r#"{"containers": [{"name": "redis"}]}"#, reason: "the sidecar needs its Redis for the switchover" },
    Rule { scope: Pod, pointer: "", expect: Satisfies(containers_know_the_limit_of_redis), bad_value: r#"{"containers": [{"name": "redis"}, {"name": "sidecar"}]}"#, reason: "Redis reports the machine's memory, not its limit" },
    Rule { scope: REDIS_CONTAINER, pointer: "/startupProbe", expect: Satisfies(is_tcp_probe), bad_value: r#"{"exec": {"command": ["redis-cli", "ping"]}}"#, reason: "Redis refuses PING until the sidecar, which starts later, has synced it" },
    Rule { scope: REDIS_CONTAINER, pointer: "/startupProbe", expect: Satisfies(outlasts_the_grace_period), bad_value: r#"{"periodSeconds": 1, "failureThreshold": 60}"#, reason: "a pod that was deleted by force may hold the lock of the volume that long" },
    Rule { scope: REDIS_CONTAINER, pointer: "/startupProbe/terminationGracePeriodSeconds", expect: Equals("5"), bad_value: "null", reason: "a Redis that has not started has nothing to save" },
    Rule { scope: REDIS_CONTAINER, pointer: "/livenessProbe", expect: Satisfies(tolerates_five_minutes), bad_value: r#"{"exec": {"command": ["redis-cli", "ping"]}, "periodSeconds": 30, "failureThreshold": 3}"#, reason: "a Redis that is busy or loads for minutes holds a copy" },
    Rule { scope: REDIS_CONTAINER, pointer: "/livenessProbe/terminationGracePeriodSeconds", expect: Equals("5"), bad_value: "null", reason: "a hung Redis ignores SIGTERM" },
    Rule { scope: REDIS_CONTAINER, pointer: "/readinessProbe", expect: Absent, bad_value: r#"{"tcpSocket": {"port": 6379}}"#, reason: "only the sidecar knows whether the copy is in sync" },
    Rule { scope: SIDECAR_CONTAINER, pointer: "/readinessProbe/httpGet/path", expect: Equals("\"/readyz\""), bad_value: "\"/livez\"", reason: "traffic goes to pods with a copy" },
    Rule { scope: SIDECAR_CONTAINER, pointer: "/readinessProbe/periodSeconds", expect: Equals("2"), bad_value: "10", reason: "a pod gets traffic soon after it is in sync" },
    Rule { scope: SIDECAR_CONTAINER, pointer: "/livenessProbe/httpGet/path", expect: Equals("\"/livez\""), bad_value: "\"/readyz\"", reason: "an election is no reason to restart" },
    Rule { scope: SIDECAR_CONTAINER, pointer: "/livenessProbe/terminationGracePeriodSeconds", expect: Equals("5"), bad_value: "null", reason: "a hung sidecar cannot do a switchover" },
    Rule { scope: SIDECAR_CONTAINER, pointer: "/lifecycle", expect: Absent, bad_value: r#"{"preStop": {"sleep": {"seconds": 5}}}"#, reason: "the sidecar needs SIGTERM at once, and drains its clients itself" },
    Rule { scope: SIDECAR_CONTAINER, pointer: "/env", expect: Satisfies(has_pod_ip), bad_value: "[]", reason: "peers identify a node by its pod's address" },
    Rule { scope: SIDECAR_CONTAINER, pointer: "/env", expect: Satisfies(has_pod_and_machine_names), bad_value: "[]", reason: "people know pods and machines by their names" },
    // Placement and rollout.
    Rule { scope: Pod, pointer: "/topologySpreadConstraints", expect: Satisfies(is_soft_spread), bad_value: r#"[{"whenUnsatisfiable": "DoNotSchedule"}]"#, reason: "pods must also start in a cluster with few machines" },
    Rule { scope: Kind("Deployment"), pointer: "/spec/progressDeadlineSeconds", expect: Equals("3600"), bad_value: "600", reason: "a full sync of much data is slow" },
    Rule { scope: Kind("Deployment"), pointer: "/spec/strategy/type", expect: Equals("\"RollingUpdate\""), bad_value: "\"Recreate\"", reason: "stopping all pods loses the data" },
    Rule { scope: Kind("Deployment"), pointer: "/spec/strategy/rollingUpdate/maxUnavailable", expect: Equals("1"), bad_value: "0", reason: "a rollout must be able to replace unready pods" },
    Rule { scope: Kind("StatefulSet"), pointer: "/spec/podManagementPolicy", expect: Equals("\"Parallel\""), bad_value: "null", reason: "an ordered StatefulSet cannot recover from a broken rollout" },
    Rule { scope: Kind("StatefulSet"), pointer: "/spec/updateStrategy/type", expect: Equals("\"RollingUpdate\""), bad_value: "\"OnDelete\"", reason: "a changed template must reach the pods" },
    Rule { scope: DataWorkload, pointer: "/spec", expect: Satisfies(persistence_is_complete), bad_value: r#"{"volumeClaimTemplates": [{}], "template": {"metadata": {"labels": {"app.kubernetes.io/component": "data"}}}}"#, reason: "a volume needs Redis to write it and the sidecar to record its age, or an old copy could win" },
    Rule { scope: DataWorkload, pointer: "/spec/template/metadata/annotations/kubectl.kubernetes.io~1default-container", expect: Equals("\"redis\""), bad_value: "null", reason: "kubectl exec needs the container that has a shell" },
    Rule { scope: Workload, pointer: "/spec/template/metadata/annotations/config.linkerd.io~1opaque-ports", expect: Satisfies(is_set), bad_value: "null", reason: "otherwise Linkerd waits for the client to send first" },
];

fn is_set(value: &Value) -> bool {
    value.is_number() || value.as_str().is_some_and(|text| !text.is_empty())
}

fn is_non_root(value: &Value) -> bool {
    value.as_u64().is_some_and(|id| id > 0)
}

/// Whether the claim, the setting of both containers and the sidecar's mount are all there, or none.
fn persistence_is_complete(workload: &Value) -> bool {
    let pod = &workload["template"]["spec"];
    let has = |list: &Value, name: &str| as_slice(list).iter().any(|it| it["name"] == name);
    let all = || ["initContainers", "containers"].into_iter().flat_map(|key| as_slice(&pod[key]));
    let found = (
        all().filter(|it| has(&it["env"], "HIVE_PERSISTENCE")).count(),
        all().filter(|it| has(&it["volumeMounts"], "data")).count(),
        has(&pod["volumes"], "data"),
    );
    found == if workload["volumeClaimTemplates"].is_null() { (0, 1, true) } else { (2, 2, false) }
}

/// Only backups may be on a claim that pods share. Each Redis needs a directory of its own.
fn only_harmless_volumes(volumes: &Value) -> bool {
    let harmless = ["name", "emptyDir", "configMap", "secret", "projected"];
    as_slice(volumes).iter().filter_map(Value::as_object).all(|volume| {
        let backup = volume.get("name").is_some_and(|name| name == "backup");
        let is_allowed =
            |kind: &str| harmless.contains(&kind) || (backup && kind == "persistentVolumeClaim");
        volume.keys().all(|kind| is_allowed(kind))
    })
}

fn secrets_are_private(volumes: &Value) -> bool {
    as_slice(volumes)
        .iter()
        .map(|volume| &volume["secret"])
        .filter(|secret| secret.is_object())
        .all(|secret| secret["defaultMode"] == OWNER_AND_GROUP_READ && secret["optional"] != true)
}

fn no_size_limit(volumes: &Value) -> bool {
    as_slice(volumes).iter().all(|volume| volume["emptyDir"]["sizeLimit"].is_null())
}

/// Whether the image has a digest, or a tag with a version number.
fn is_pinned_image(image: &Value) -> bool {
    let image = image.as_str().unwrap_or_default();
    let file = image.rsplit('/').next().unwrap_or_default();
    let tag = file.split_once(':').map(|(_, tag)| tag);
    image.contains("@sha256:") || tag.is_some_and(|tag| tag.contains(|c: char| c.is_ascii_digit()))
}

fn container_ports_are_named(ports: &Value) -> bool {
    as_slice(ports).iter().all(|port| {
        let name = port["name"].as_str().unwrap_or_default();
        name.starts_with("tcp-") || name == "http" || name.starts_with("http-")
    })
}

fn no_host_ports(ports: &Value) -> bool {
    as_slice(ports).iter().all(|port| port["hostPort"].is_null() && port["hostIP"].is_null())
}

fn no_secret_in_environment(container: &Value) -> bool {
    let plain = |variable: &Value| {
        let name = variable["name"].as_str().unwrap_or_default().to_uppercase();
        let secret = ["PASSWORD", "SECRET", "TOKEN"].iter().any(|keyword| name.contains(keyword));
        variable["valueFrom"]["secretKeyRef"].is_null() && (!secret || name.ends_with("_FILE"))
    };
    as_slice(&container["env"]).iter().all(plain)
        && as_slice(&container["envFrom"]).iter().all(|source| source["secretRef"].is_null())
}

fn no_secret_in_arguments(container: &Value) -> bool {
    let keywords = ["requirepass", "masterauth", "password", "secret"];
    ["command", "args"].iter().flat_map(|key| as_slice(&container[key])).all(|argument| {
        let argument = argument.as_str().unwrap_or_default().to_lowercase();
        !keywords.iter().any(|keyword| argument.contains(keyword))
    })
}

/// Server-side apply compares `fieldRef` and `resourceFieldRef` as a whole, including the fields
/// that Kubernetes has filled in with defaults.
fn references_have_defaults(environment: &Value) -> bool {
    let is_complete = |variable: &Value| {
        let (field, resource) =
            (&variable["valueFrom"]["fieldRef"], &variable["valueFrom"]["resourceFieldRef"]);
        (field.is_null() || field["apiVersion"].is_string())
            && (resource.is_null() || resource["divisor"].is_string())
    };
    as_slice(environment).iter().all(is_complete)
}

fn no_sub_path(mounts: &Value) -> bool {
    as_slice(mounts)
        .iter()
        .all(|mount| mount["subPath"].is_null() && mount["subPathExpr"].is_null())
}

/// Whether Redis is a native sidecar, or has a preStop hook that waits for redis-hive.
fn redis_stops_last(pod: &Value) -> bool {
    let redis =
        |key: &str| as_slice(&pod[key]).iter().find(|container| container["name"] == "redis");
    let native = redis("initContainers").is_none_or(|redis| redis["restartPolicy"] == "Always");
    let waits = redis("containers").is_none_or(|redis| {
        let command = &redis["lifecycle"]["preStop"]["exec"]["command"];
        as_slice(command).iter().any(|keyword| keyword == "/etc/redis-hive/wait-for-hive.sh")
    });
    native && waits
}

/// Whether the sidecar and the start script get the memory limit of Redis, if the pod has a Redis.
fn containers_know_the_limit_of_redis(pod: &Value) -> bool {
    let all = || ["initContainers", "containers"].into_iter().flat_map(|key| as_slice(&pod[key]));
    let has_limit = |name: &str| {
        let containers = all().filter(|container| container["name"] == name);
        containers.flat_map(|container| as_slice(&container["env"])).any(|variable| {
            let source = &variable["valueFrom"]["resourceFieldRef"];
            variable["name"] == "HIVE_REDIS_MEMORY_LIMIT"
                && (&source["containerName"], &source["resource"])
                    == (&"redis".into(), &"limits.memory".into())
        })
    };
    (has_limit("hive") && has_limit("redis"))
        || !all().any(|container| container["name"] == "redis")
}

/// Whether the probe fails five minutes after the last reply at the earliest.
fn tolerates_five_minutes(probe: &Value) -> bool {
    let number = |key: &str| probe[key].as_u64().unwrap_or_default();
    probe["exec"].is_object()
        && number("periodSeconds") * number("failureThreshold").saturating_sub(1) >= 300
}

fn is_tcp_probe(probe: &Value) -> bool {
    probe["tcpSocket"].is_object() && probe["exec"].is_null() && probe["httpGet"].is_null()
}

fn outlasts_the_grace_period(probe: &Value) -> bool {
    let number = |name: &str| probe[name].as_u64().unwrap_or(0);
    number("periodSeconds") * number("failureThreshold") > 600
}

fn has_pod_ip(environment: &Value) -> bool {
    has_field_ref(environment, "POD_IP", "status.podIP")
}

fn has_pod_and_machine_names(environment: &Value) -> bool {
    has_field_ref(environment, "HIVE_POD_NAME", "metadata.name")
        && has_field_ref(environment, "HIVE_MACHINE_NAME", "spec.nodeName")
        && has_field_ref(environment, "HIVE_NAMESPACE", "metadata.namespace")
}

fn has_field_ref(environment: &Value, name: &str, path: &str) -> bool {
    as_slice(environment).iter().any(|variable| {
        variable["name"] == name && variable["valueFrom"]["fieldRef"]["fieldPath"] == path
    })
}

fn is_soft_spread(constraints: &Value) -> bool {
    let constraints = as_slice(constraints);
    !constraints.is_empty()
        && constraints.iter().all(|constraint| constraint["whenUnsatisfiable"] == "ScheduleAnyway")
}
