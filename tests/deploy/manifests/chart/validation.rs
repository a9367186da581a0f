//! The chart refuses wrong values, with an error that leads to the mistake.

use std::collections::BTreeMap;

use hive_test_support::snapshots::{Texts, assert_text};
use serde_json::{Value, json};

use super::values_file::schema;
use crate::helm::{
    KUBE_VERSION, helm_binaries, newest_helm, refusal, try_render_chart, try_render_release,
};
use crate::manifests::settings;

/// Values that the schema must refuse, with fragments of the error. Helm 3 and 4 print paths
/// differently, so each segment of a path is a fragment of its own.
const SCHEMA_VIOLATIONS: &[(&str, &[&str])] = &[
    ("replica: 3", &["replica", "not allowed"]),
    ("replicas: '3'", &["replicas", "string", "integer"]),
    ("replicas: 0", &["replicas", "1"]),
    ("replicas: 2.5", &["replicas", "number", "integer"]),
    ("kind: DaemonSet", &["kind", "Deployment", "StatefulSet"]),
    ("quorum: 0", &["quorum", "1"]),
    ("minReplicasToWrite: -1", &["minReplicasToWrite", "0"]),
    ("nativeSidecar: true", &["nativeSidecar", "auto", "always", "never"]),
    ("global: off", &["global", "boolean", "object"]),
    ("fullnameOverride: Not_A_Name", &["fullnameOverride", "pattern"]),
    ("fullnameOverride: my.cache", &["fullnameOverride", "pattern"]),
    ("fullnameOverride: 7up", &["fullnameOverride", "pattern"]),
    ("nameOverride: my.cache", &["nameOverride", "pattern"]),
    ("commonLabels: {team: 7}", &["commonLabels", "team", "string"]),
    ("podAnnotations: [a]", &["podAnnotations", "array", "object"]),
    ("witness: {replicas: 2}", &["witness", "replicas", "not allowed"]),
    ("witness: {enabled: 'yes'}", &["witness", "enabled", "boolean"]),
    ("sites: {peers: [redis.example.com]}", &["sites", "peers", "0", "pattern"]),
    ("sites: {members: ['a:standby']}", &["sites", "members", "0", "pattern"]),
    ("sites: {peers: 10.0.0.7}", &["sites", "peers", "string", "array"]),
    ("auth: {existingsecret: mine}", &["auth", "existingsecret", "not allowed"]),
    ("auth: {keys: {password: p}}", &["auth", "keys", "password", "not allowed"]),
    ("auth: {redisPassword: p, hiveSecret: too short}", &["hiveSecret", "pattern"]),
    ("auth: {redisPassword: 12345}", &["redisPassword", "string"]),
    ("tls: {clientCertificates: maybe}", &["clientCertificates", "required", "optional", "none"]),
    ("sentinel: {port: 0}", &["sentinel", "port", "1"]),
    ("sentinel: {name: my master}", &["sentinel", "name", "pattern"]),
    ("sentinel: {announce: pod}", &["announce", "proxy", "master"]),
    ("monitoring: {podMonitor: {interval: 15}}", &["interval", "string"]),
    ("monitoring: {rules: {runbook: 'https://a/#b'}}", &["runbook", "pattern"]),
    ("monitoring: {dashboards: true}", &["monitoring", "dashboards", "not allowed"]),
    ("hive: {image: {tag: 1.0}}", &["hive", "image", "tag", "string"]),
    ("hive: {image: {digest: 'sha256:123'}}", &["hive", "image", "digest", "pattern"]),
    ("hive: {image: {pullPolicy: always}}", &["pullPolicy", "IfNotPresent"]),
    ("hive: {settings: {peer-timeout: 2}}", &["peer-timeout", "string"]),
    ("hive: {settings: {peer-timeout: 2 sec}}", &["peer-timeout", "pattern"]),
    ("hive: {settings: {peerTimeout: 2s}}", &["settings", "peerTimeout", "not allowed"]),
    ("hive: {settings: {quorum: 2}}", &["settings", "quorum", "not allowed"]),
    ("hive: {settings: {priority: low}}", &["settings", "priority", "pattern"]),
    ("hive: {extraEnv: {A: b}}", &["extraEnv", "object", "array"]),
    ("hive: {extraEnv: [{name: A, valu: b}]}", &["extraEnv", "0", "valu", "not allowed"]),
    ("redis: {image: 'redis:8'}", &["redis", "image", "string", "object"]),
    ("redis: {image: {repository: Redis}}", &["repository", "pattern"]),
    ("redis: {config: {maxmemory: 1gb}}", &["redis", "config", "object", "string"]),
    ("redis: {maxmemoryPercent: 101}", &["maxmemoryPercent", "100"]),
    ("redis: {resources: {limit: {memory: 1Gi}}}", &["resources", "limit", "not allowed"]),
    ("redis: {resources: {limits: {memory: 1GB}}}", &["limits", "memory", "pattern"]),
    ("services: {write: {type: Headless}}", &["write", "type", "ClusterIP"]),
    ("services: {write: {port: 70000}}", &["write", "port", "535"]),
    ("services: {read: {throughHive: hive}}", &["throughHive", "boolean"]),
    ("services: {ipFamilies: [ipv6]}", &["ipFamilies", "0", "IPv6"]),
    ("services: {write: {loadBalancerSourceRanges: [10.0.0.1]}}", &["SourceRanges", "pattern"]),
    ("security: {runAsUser: -1}", &["runAsUser", "0"]),
    ("security: {runAsUser: root}", &["runAsUser", "string", "integer"]),
    ("security: {privileged: true}", &["security", "privileged", "not allowed"]),
    ("imagePullSecrets: [mine]", &["imagePullSecrets", "0", "string", "object"]),
    ("topologySpreadConstraints: [{maxSkew: 1}]", &["topologySpread", "topologyKey"]),
    ("extraVolumes: [{emptyDir: {}}]", &["extraVolumes", "0", "name"]),
    ("persistence: {appendfsync: 'no'}", &["appendfsync", "everysec", "always"]),
    ("persistence: {size: 8GB}", &["size", "pattern"]),
    ("exporter: {enable: true}", &["exporter", "enable", "not allowed"]),
];

/// Values that the templates must refuse.
const CONFLICTING_VALUES: &[&str] = &[
    "monitoring: {scrapeAnnotations: true, podMonitor: {enabled: true}}",
    "backup: {enabled: true}",
    "backup: {every: 9s}",
    "sentinel: {enabled: true, port: 6380}",
    "{replicas: 4, quorum: 2}",
    "{replicas: 3, quorum: 2, witness: {enabled: true}}",
    "{replicas: 3, quorum: 4}",
    "{quorum: 2, sites: {members: [a, b, c, d]}}",
    "{kind: Deployment, quorum: 2, sites: {members: [a, b, c]}}",
    "syncReplicas: 1",
    "hive: {settings: {sync-reads: on}}",
    "{replicas: 3, quorum: 2, syncReplicas: 3}",
    "{replicas: 2, minReplicasToWrite: 2}",
    "auth: {redisPassword: p}",
    "auth: {enabled: false, hiveSecret: 0123456789abcdef}",
    "auth: {existingSecret: e, redisPassword: p, hiveSecret: 0123456789abcdef}",
    "auth: {enabled: false, username: hive}",
    "auth: {existingSecret: '{{ .Values.global.no }}'}",
    "persistence: {enabled: true}",
    "{quorum: 2, kind: Deployment, persistence: {enabled: true}}",
    "{quorum: 2, sites: {peers: [192.0.2.10]}, persistence: {enabled: true}}",
    "{quorum: 2, persistence: {enabled: true, size: 2G}}",
    "global: {imagePullSecrets: pull}",
    "tls: {existingSecret: mine, certManager: {enabled: true}}",
    "tls: {certManager: {enabled: true, issuerRef: {kind: Issuer}}}",
    "tls: {certManager: {issuerRef: {name: company}}}",
    "redis: {config: 'rename-command CONFIG \"\"'}",
    "redis: {config: \"maxclients 9\\n  Rename-Command  'replicaof' x\"}",
    "redis: {config: '\"rename-command\" \"slaveof\" x'}",
    "redis: {config: 'include /more.conf'}",
    "redis: {config: \"maxclients 9\\n 'Include'  more.conf\"}",
    "redis: {config: \"port 6379\\n 'Port'  6380\"}",
    "redis: {config: port 0}",
    "redis: {config: port 16379}",
    "networkPolicy: {clients: [{podSelector: }]}",
    "networkPolicy: {metrics: [{podSelector: {}}, {}]}",
    "networkPolicy: {extraIngress: [{from: [{namespaceSelector: }]}]}",
    "applicationProxies: {enabled: true, from: [{podSelector: }]}",
    "redis: {maxmemoryPercent: 50, resources: {limits: {memory: null}}}",
    "redis: {resources: {requests: {ephemeral-storage: 32Gi}, limits: {memory: 16Gi}}}",
    "redis: {resources: {requests: {ephemeral-storage: 1G}, limits: {ephemeral-storage: null}}}",
    "redis: {config: \"maxmemory 1mb\\n 'MaxMemory' 900mb\", resources: {limits: {ephemeral-storage: 1Gi}}}",
    "redis: {config: maxmemory 3gb, resources: {requests: {ephemeral-storage: 6Gi}, limits: {ephemeral-storage: 6Gi}}}",
    "redis: {config: maxmemory 1gib}",
    "hive: {extraEnv: [{name: HIVE_QUORUM, value: '2'}]}",
    "hive: {extraEnv: [{name: POD_IP, value: 10.0.0.1}]}",
    "services: {write: {nodePort: 30000}}",
    "services: {read: {externalTrafficPolicy: Local}}",
    "services: {write: {type: NodePort, loadBalancerClass: internal}}",
    "services: {read: {loadBalancerSourceRanges: [10.0.0.0/8]}}",
    "commonLabels: {app.kubernetes.io/instance: mine}",
    "podLabels: {app.kubernetes.io/component: data}",
];

/// Values that resemble the refused ones, but are valid.
const VALID_VALUES: &[&str] = &[
    "{}",
    "global: {imageRegistry: registry.example.com}",
    "enabled: true",
    "{replicas: 5, quorum: 3}",
    "{replicas: 4, quorum: 2, sites: {peers: [10.1.0.7, 'fd00::7', 'fd00::8']}}",
    "auth: {redisPassword: p, hiveSecret: 0123456789abcdef}",
    "auth: {existingSecret: mine, keys: {redisPassword: password}}",
    "hive: {settings: {peer-timeout: 1.5s, splice: off, max-clients: 1000000}}",
    "redis: {config: 'rename-command DEBUG \"\"'}",
    "redis: {config: '# rename-command CONFIG \"\"'}",
    "security: {runAsUser: null, runAsGroup: null, fsGroup: null}",
    "redis: {maxmemoryPercent: 50, resources: {limits: {memory: 1073741824}}}",
    "redis: {config: maxmemory 900mb}",
    "redis: {config: \"port 6380\\nport 6379\"}",
    "{redis: {config: port 6380}, tls: {enabled: true}}",
    "networkPolicy: {clients: [{podSelector: null, namespaceSelector: {}}], metrics: [{podSelector: {}}]}",
    "networkPolicy: {extraIngress: [{ports: [{port: 1}]}], extraEgress: [{to: [{podSelector: {}}]}]}",
    "services: {write: {type: NodePort, nodePort: 30000, externalTrafficPolicy: Local}}",
    "{commonLabels: {team: a}, podLabels: {app.kubernetes.io/other: b}}",
    "redis: {maxmemoryPercent: 0, resources: {limits: {memory: 64Gi}}}",
    "redis: {resources: {requests: {ephemeral-storage: 16Gi}, limits: {memory: 16Gi, ephemeral-storage: null}}}",
];

#[test]
fn the_schema_refuses_wrong_values() {
    for helm in helm_binaries() {
        for (values, fragments) in SCHEMA_VIOLATIONS {
            let Err(error) = try_render_chart(&helm, values, KUBE_VERSION) else {
                panic!("{}: passes: {values}", helm.display());
            };
            for fragment in *fragments {
                assert!(
                    error.contains(fragment),
                    "{}: {values}: no '{fragment}' in {error}",
                    helm.display()
                );
            }
        }
    }
}

/// These errors come from the templates, so they are the same with both versions of Helm.
#[test]
fn conflicting_values_are_refused_with_the_reason() {
    let Some(helm) = newest_helm() else { return };
    let mut texts = Texts::new("conflicting_values");
    for values in CONFLICTING_VALUES {
        texts.add(values, refusal(try_render_chart(&helm, values, KUBE_VERSION)));
    }
}

/// Helm accepts these release names, but they are not valid in the name of a Service.
#[test]
fn release_names_that_are_invalid_for_a_service_are_refused() {
    for helm in helm_binaries() {
        for release in ["7up", "my.cache"] {
            let render_with =
                |values| try_render_release([release, "default"], &helm, values, KUBE_VERSION);
            assert_text(
                &format!("release_{}", release.replace('.', "_")),
                refusal(render_with("{}")),
            );
            assert!(
                render_with("fullnameOverride: cache").is_ok(),
                "{}: {release}",
                helm.display()
            );
        }
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn valid_values_are_accepted() {
    for helm in helm_binaries() {
        for values in VALID_VALUES {
            if let Err(error) = try_render_chart(&helm, values, KUBE_VERSION) {
                panic!("{}: {values}: {error}", helm.display());
            }
        }
    }
}

const DURATION_SAMPLES: &[&str] = &["9ms", "90ms", "600ms", "1.5s", "2 m", "61m", "25h", "2", "2S"];
#[rustfmt::skip]
const SIZE_SAMPLES: &[&str] = &[
    "1G", "1.5G", "2GB", "2GiB", "2gib", "2Gi", "512MB", "1048576", "1048575", "1M", "1m", "1MB",
    "2 GiB", "1K", "1k", "1E", "0.3MiB", "1.0000001M", "9999999B", "1e9", "cats", "-1G",
];
const NUMBER_SAMPLES: &[&str] =
    &["0", "1", "1024", "1025", "1000000", "1000001", "-1", "1.5", "0x10", "ten"];
#[rustfmt::skip]
const KEYWORD_SAMPLES: &[&str] = &[
    "on", "off", "auto", "json", "text", "info", "Info", "trace", "::", "0.0.0.0", "1.2.3.999",
    "fd00::7", "host", "preferred", "session", "shared",
];

/// Valid and invalid values for a setting, as strings and, where possible, as numbers.
fn sample_values(flag: &str) -> Vec<Value> {
    let lists: &[&[&str]] = match flag {
        "rescue-max-bytes" => &[SIZE_SAMPLES],
        "priority" | "proxy-threads" | "max-clients" | "max-clients-per-user" => &[NUMBER_SAMPLES],
        // Paths and addresses can only be checked in the pod.
        "rescue-dir" | "standby-of" | "standby-password-file" | "standby-ca-file" => &[],
        "splice"
        | "pool-mode"
        | "move-sessions"
        | "sync-mode"
        | "sync-reads"
        | "log-format"
        | "log-level"
        | "bind"
        | "limit-stalled-clients"
        | "maint-notifications" => &[KEYWORD_SAMPLES],
        _ => &[DURATION_SAMPLES],
    };
    let texts = lists.concat().into_iter().map(Value::from);
    let numbers = lists.concat().into_iter().filter_map(|text| text.parse::<i64>().ok());
    texts.chain(numbers.map(Value::from)).collect()
}

/// `hive.settings` must accept exactly the values that `redis-hive run` accepts.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_chart_accepts_what_the_program_accepts() {
    let schema = schema();
    let settings = schema.pointer("/properties/hive/properties/settings/properties");
    let Some(helm) = newest_helm() else { return };
    let flags = settings.and_then(Value::as_object).expect("the schema lists the settings").keys();
    let samples: BTreeMap<_, _> = flags.map(|flag| (flag, sample_values(flag))).collect();
    let render = |settings: Value| {
        try_render_chart(&helm, &json!({"hive": {"settings": settings}}).to_string(), KUBE_VERSION)
    };
    for (flag, tried) in &samples {
        let mut accepted_count = 0;
        for (index, value) in tried.iter().enumerate() {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let variable = format!("HIVE_{}", flag.replace('-', "_").to_uppercase());
            let service = ("HIVE_SERVICE".to_owned(), "redis-hive-peers".to_owned());
            let program = settings::config_warnings(&BTreeMap::from([service, (variable, text)]));
            // Helm names all values that the schema refuses, so one cached run serves many flags.
            let all =
                samples.iter().filter_map(|(flag, tried)| Some((*flag, tried.get(index)?.clone())));
            let chart = match render(all.collect()) {
                Err(error) if error.contains(&format!("'/hive/settings/{flag}'")) => Err(error),
                _ => render(json!({*flag: value})),
            };
            assert_eq!(chart.is_ok(), program.is_ok(), "{flag}: {value}: {program:?} {chart:?}");
            accepted_count += usize::from(chart.is_ok());
        }
        assert!(
            tried.is_empty() || (1..tried.len()).contains(&accepted_count),
            "{flag}: {accepted_count}"
        );
    }
}
