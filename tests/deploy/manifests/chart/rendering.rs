//! What the values change in the rendered objects and in the installation notes.

use std::path::Path;
use std::process::Command;

use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use hive_test_support::snapshots::Texts;
use serde_json::Value;

use crate::helm::{
    ALL_FEATURES_VALUES, KUBE_VERSION, RELEASE, chart_dir, chart_objects, helm_binaries,
    newest_helm,
};

const DATA_DEPLOYMENT_SPEC: &str = "Deployment/redis-hive/spec";
const DATA_POD_SPEC: &str = "Deployment/redis-hive/spec/template/spec";

/// Values, a version of Kubernetes, and the expectations: each an object, a path in it (see
/// [`lookup_path`]), and the JSON that must be there. `null` means that nothing is there.
type ValueEffect =
    (&'static str, &'static str, &'static [(&'static str, &'static str, &'static str)]);

#[rustfmt::skip]
const VALUE_EFFECTS: &[ValueEffect] = &[
    ("{}", KUBE_VERSION, &[
        (DATA_POD_SPEC, "/initContainers/[redis]/restartPolicy", "\"Always\""),
        (DATA_POD_SPEC, "/containers/[hive]/image", "\"redis-hive:0.5.0\""),
        (DATA_DEPLOYMENT_SPEC, "/strategy/rollingUpdate/maxSurge", "1"),
        ("StatefulSet/redis-hive-witness", "", "null"),
        (DATA_POD_SPEC, "/topologySpreadConstraints/0/matchLabelKeys", r#"["pod-template-hash"]"#),
        (DATA_POD_SPEC, "/topologySpreadConstraints/1/matchLabelKeys", r#"["pod-template-hash"]"#),
        ("Secret/redis-hive", "", "null"),
    ]),
    // Distributions append a suffix to the version.
    ("{}", "1.29.1-gke.1575000", &[(DATA_POD_SPEC, "/initContainers/[redis]/restartPolicy", "\"Always\"")]),
    ("{}", "1.28.9", &[
        (DATA_POD_SPEC, "/topologySpreadConstraints/0/matchLabelKeys", "null"),
        (DATA_POD_SPEC, "/initContainers", "null"),
        (DATA_POD_SPEC, "/containers/[redis]/restartPolicy", "null"),
        (DATA_POD_SPEC, "/containers/[redis]/lifecycle/preStop/exec/command/1", "\"/etc/redis-hive/wait-for-hive.sh\""),
    ]),
    ("terminationGracePeriodSeconds: 3600", KUBE_VERSION, &[(DATA_POD_SPEC, "/initContainers/[redis]/startupProbe/failureThreshold", "3660")]),
    ("nativeSidecar: never", KUBE_VERSION, &[(DATA_POD_SPEC, "/initContainers", "null")]),
    ("nativeSidecar: always", "1.28.9", &[(DATA_POD_SPEC, "/initContainers/[redis]/restartPolicy", "\"Always\"")]),
    ("{}", "1.26.0", &[("PodDisruptionBudget/redis-hive/spec", "/unhealthyPodEvictionPolicy", "null")]),
    ("quorum: 2", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec", "/replicas", "3"),
        ("StatefulSet/redis-hive/spec/template/spec", "/topologySpreadConstraints/0/matchLabelKeys", "null"),
        ("Deployment/redis-hive", "", "null"),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_QUORUM", "\"2\""),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_MEMBERS", "\"redis-hive-0,redis-hive-1,redis-hive-2\""),
    ]),
    ("{quorum: 3, replicas: 4, witness: {enabled: true}, fullnameOverride: cache}", KUBE_VERSION, &[
        ("ConfigMap/cache-settings/data", "/HIVE_MEMBERS", "\"cache-0,cache-1,cache-2,cache-3,cache-witness-0:witness\""),
    ]),
    ("{quorum: 2, syncReplicas: 1, hive: {settings: {sync-reads: on}}}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive-settings/data", "/HIVE_SYNC_REPLICAS", "\"1\""),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_SYNC_READS", "\"on\""),
    ]),
    // An older image does not know the variable, and a witness has no volume.
    ("{quorum: 2, persistence: {enabled: true}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec/template/spec", "/containers/[hive]/env/[HIVE_WAIT_FOR_ALL_VOLUMES]", "null"),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_WAIT_FOR_ALL_VOLUMES", "null"),
    ]),
    ("{quorum: 2, replicas: 2, witness: {enabled: true}, persistence: {enabled: true, waitForAllVolumes: true}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec/template/spec", "/containers/[hive]/env/[HIVE_WAIT_FOR_ALL_VOLUMES]/value", "\"true\""),
        ("StatefulSet/redis-hive-witness/spec/template/spec", "/containers/[hive]/env/[HIVE_WAIT_FOR_ALL_VOLUMES]", "null"),
    ]),
    ("auth: {keys: {viewSecret: look}}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive-settings/data", "/HIVE_VIEW_SECRET_FILE", "\"/etc/redis-hive-view/view-secret\""),
        (DATA_POD_SPEC, "/volumes/[hive-secrets]/secret/items/2", "null"),
        (DATA_POD_SPEC, "/volumes/[view-secrets]/secret/items/0", r#"{"key":"look","path":"view-secret"}"#),
        (DATA_POD_SPEC, "/containers/[hive]/volumeMounts/[view-secrets]/mountPath", "\"/etc/redis-hive-view\""),
    ]),
    // The chart cannot derive the member names of other sites.
    ("{quorum: 2, sites: {peers: [192.0.2.10]}}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive-settings/data", "/HIVE_MEMBERS", "null"),
    ]),
    ("{quorum: 2, sites: {peers: [192.0.2.10], prefix: x-, members: [x-a, y-b, z:witness]}}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive-settings/data", "/HIVE_MEMBERS", "\"x-a,y-b,z:witness\""),
        ("StatefulSet/redis-hive/spec/template/spec", "/containers/[hive]/env/[HIVE_MEMBER_NAME]/value", "\"x-$(HIVE_POD_NAME)\""),
    ]),
    ("{replicas: 2, witness: {enabled: true}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec", "/replicas", "2"),
        ("StatefulSet/redis-hive-witness/spec", "/replicas", "1"),
    ]),
    // An explicit `kind` wins. The pods of a Deployment have no fixed names to list as members, and
    // must stay on an unreachable machine, because a replacement would break the quorum.
    ("{quorum: 2, kind: Deployment, tolerations: [{key: mine, operator: Exists}]}", KUBE_VERSION, &[
        (DATA_DEPLOYMENT_SPEC, "/strategy/rollingUpdate/maxSurge", "0"),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_MEMBERS", "null"),
        (DATA_POD_SPEC, "/topologySpreadConstraints/0/matchLabelKeys", "null"),
        (DATA_POD_SPEC, "/tolerations/0/key", "\"mine\""),
        (DATA_POD_SPEC, "/tolerations/2", r#"{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}"#),
    ]),
    ("kind: StatefulSet", KUBE_VERSION, &[("StatefulSet/redis-hive/spec", "/serviceName", "\"redis-hive-peers\"")]),
    ("auth: {existingSecret: mine, keys: {redisPassword: password, hiveSecret: hive}}", KUBE_VERSION, &[
        (DATA_POD_SPEC, "/volumes/[redis-secrets]/secret/secretName", "\"mine\""),
        (DATA_POD_SPEC, "/volumes/[hive-secrets]/secret/items/0/key", "\"password\""),
        (DATA_POD_SPEC, "/volumes/[hive-secrets]/secret/items/0/path", "\"redis-password\""),
        (DATA_POD_SPEC, "/volumes/[hive-secrets]/secret/items/1/key", "\"hive\""),
    ]),
    ("auth: {redisPassword: 'p\"w', hiveSecret: 0123456789abcdef}", KUBE_VERSION, &[
        ("Secret/redis-hive", "/stringData/redis-password", r#""p\"w""#),
        ("Secret/redis-hive", "/stringData/hive-secret", "\"0123456789abcdef\""),
    ]),
    // Applications get the first password of a rotation, under a key that no value renames.
    (r#"auth: {redisPassword: "new\r\nold\r\n", hiveSecret: 0123456789abcdef, keys: {redisPassword: mine}}"#, KUBE_VERSION, &[
        ("Secret/redis-hive", "/stringData/application-password", "\"new\""),
    ]),
    (r#"auth: {redisPassword: "\uFEFFnew\rold\r", hiveSecret: 0123456789abcdef}"#, KUBE_VERSION, &[
        ("Secret/redis-hive", "/stringData/application-password", "\"new\""),
    ]),
    // A key that the user has given this name keeps its content.
    (r#"auth: {redisPassword: "new\nold", hiveSecret: 0123456789abcdef, keys: {redisPassword: application-password}}"#, KUBE_VERSION, &[
        ("Secret/redis-hive", "/stringData/application-password", r#""new\nold""#),
    ]),
    // The line end of a password file that was written by `echo` is removed.
    ("{auth: {redisPassword: \"p \\r\\n\", hiveSecret: 0123456789abcdef}, exporter: {enabled: true, passwordsKey: exporter-passwords.json}}", KUBE_VERSION, &[
        ("Secret/redis-hive", "/stringData/redis-password", "\"p \""),
        ("Secret/redis-hive", "/stringData/exporter-passwords.json", r#""{\"redis://127.0.0.1:6379\":\"p \"}""#),
    ]),
    ("{applicationProxies: {enabled: true, secret: mine, key: one}, auth: {enabled: false}, witness: {enabled: true}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec/template/spec", "/volumes/[client-secrets]/secret/secretName", "\"mine\""),
        ("StatefulSet/redis-hive-witness/spec/template/spec", "/volumes/[client-secrets]/secret/items/0/key", "\"one\""),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_CLIENT_SECRET_FILE", "\"/etc/redis-hive-client/client-secret\""),
    ]),
    ("applicationProxies: {enabled: true}", KUBE_VERSION, &[
        (DATA_POD_SPEC, "/volumes/[client-secrets]", "null"),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_CLIENT_SECRET_FILE", "null"),
        ("NetworkPolicy/redis-hive/spec", "/ingress/3/ports/2/port", "6391"),
    ]),
    ("auth: {enabled: false}", KUBE_VERSION, &[
        (DATA_POD_SPEC, "/volumes/[redis-secrets]", "null"),
        (DATA_POD_SPEC, "/volumes/[hive-secrets]", "null"),
        (DATA_POD_SPEC, "/initContainers/[redis]/env/[REDIS_PASSWORD_FILE]", "null"),
        (DATA_POD_SPEC, "/containers/[hive]/env/[HIVE_REDIS_PASSWORD_FILE]", "null"),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_SECRET_FILE", "null"),
    ]),
    ("security: {runAsUser: null, runAsGroup: null, fsGroup: null}", KUBE_VERSION, &[
        (DATA_POD_SPEC, "/securityContext", r#"{"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}}"#),
    ]),
    // 0 removes a field too, because Helm 3 ignores null in the values of a dependency.
    ("security: {runAsUser: 0, runAsGroup: 0, fsGroup: 0}", KUBE_VERSION, &[
        (DATA_POD_SPEC, "/securityContext", r#"{"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}}"#),
    ]),
    ("security: {runAsUser: 1000680000}", KUBE_VERSION, &[(DATA_POD_SPEC, "/securityContext/runAsUser", "1000680000")]),
    ("networkPolicy: {clients: [], metrics: []}", KUBE_VERSION, &[
        ("NetworkPolicy/redis-hive/spec", "/ingress/1/from/0/podSelector/matchLabels/app.kubernetes.io~1component", "\"test\""),
        ("NetworkPolicy/redis-hive/spec", "/ingress/2", "null"),
    ]),
    ("services: {read: {type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8]}}", KUBE_VERSION, &[
        ("NetworkPolicy/redis-hive/spec", "/ingress/4/from/0/ipBlock/cidr", "\"10.0.0.0/8\""),
        ("NetworkPolicy/redis-hive/spec", "/ingress/4/ports", r#"[{"protocol": "TCP", "port": 6379}]"#),
    ]),
    ("services: {read: {type: LoadBalancer, throughHive: true, loadBalancerSourceRanges: [10.0.0.0/8]}}", KUBE_VERSION, &[
        ("NetworkPolicy/redis-hive/spec", "/ingress/4/ports", r#"[{"protocol": "TCP", "port": 6381}]"#),
    ]),
    ("services: {read: {trafficDistribution: PreferClose}}", KUBE_VERSION, &[
        ("Service/redis-hive-read/spec", "/trafficDistribution", "\"PreferClose\""),
        ("Service/redis-hive-write/spec", "/trafficDistribution", "null"),
    ]),
    ("services: {read: {trafficDistribution: PreferClose}}", "1.29.0", &[("Service/redis-hive-read/spec", "/trafficDistribution", "null")]),
    ("{quorum: 2, global: {defaultStorageClass: slow}, persistence: {enabled: true, size: 3Gi, storageClass: fast, retention: {whenDeleted: Delete}}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec", "/volumeClaimTemplates/0/spec", r#"{"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "3Gi"}}, "storageClassName": "fast"}"#),
        ("StatefulSet/redis-hive/spec", "/persistentVolumeClaimRetentionPolicy", r#"{"whenDeleted": "Delete", "whenScaled": "Retain"}"#),
        ("StatefulSet/redis-hive/spec/template/spec", "/initContainers/[redis]/env/[REDIS_APPENDFSYNC]/value", "\"everysec\""),
    ]),
    ("{quorum: 2, replicas: 2, witness: {enabled: true}, global: {defaultStorageClass: slow, storageClass: old}, persistence: {enabled: true}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec", "/volumeClaimTemplates/0/spec/storageClassName", "\"slow\""),
        ("StatefulSet/redis-hive-witness/spec", "/volumeClaimTemplates", "null"),
        ("StatefulSet/redis-hive-witness/spec/template/spec", "/containers/[hive]/env/[HIVE_PERSISTENCE]", "null"),
    ]),
    // The data of 2 GiB is on the volume, so the default ephemeral storage is enough.
    ("{replicas: 1, global: {storageClass: '-'}, persistence: {enabled: true}, redis: {resources: {limits: {memory: 4Gi}}}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec", "/volumeClaimTemplates/0/spec/storageClassName", "\"\""),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_MEMBERS", "\"redis-hive-0\""),
    ]),
    // The more specific label wins.
    ("{commonLabels: {team: a}, monitoring: {podMonitor: {enabled: true, labels: {team: b, app.kubernetes.io/part-of: prometheus}}}}", KUBE_VERSION, &[
        ("PodMonitor/redis-hive/metadata", "/labels/team", "\"b\""),
        ("PodMonitor/redis-hive/metadata", "/labels/app.kubernetes.io~1part-of", "\"prometheus\""),
        ("Service/redis-hive-read/metadata", "/labels/team", "\"a\""),
    ]),
    ("tls: {serverName: cache, certManager: {enabled: true, issuerRef: {kind: ClusterIssuer, name: company}, clusterDomain: k8s, extraNames: [192.0.2.7, redis.example.com, '2001:db8::7']}}", KUBE_VERSION, &[
        ("Certificate/redis-hive/spec", "/issuerRef", r#"{"kind": "ClusterIssuer", "name": "company"}"#),
        ("Certificate/redis-hive/spec", "/ipAddresses", r#"["192.0.2.7", "2001:db8::7"]"#),
        ("Certificate/redis-hive/spec", "/dnsNames/0", "\"cache\""),
        ("Certificate/redis-hive/spec", "/dnsNames/4", "\"redis-hive-write.default.svc.k8s\""),
        ("Certificate/redis-hive/spec", "/dnsNames/9", "\"redis.example.com\""),
        ("Issuer/redis-hive-ca", "", "null"),
    ]),
    ("networkPolicy: {enabled: false}", KUBE_VERSION, &[("NetworkPolicy/redis-hive", "", "null")]),
    ("podDisruptionBudget: {enabled: false}", KUBE_VERSION, &[("PodDisruptionBudget/redis-hive", "", "null")]),
    ("services: {read: {enabled: false}}", KUBE_VERSION, &[("Service/redis-hive-read", "", "null")]),
    // Some namespaces admit no pod without a CPU limit.
    ("test: {resources: {limits: {cpu: 100m}}}", KUBE_VERSION, &[
        ("Pod/redis-hive-test/spec", "/containers/[test]/resources/limits", r#"{"cpu": "100m", "ephemeral-storage": "32Mi", "memory": "64Mi"}"#),
    ]),
    ("test: {enabled: false}", KUBE_VERSION, &[("Pod/redis-hive-test", "", "null")]),
    ("sentinel: {enabled: true}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive-settings/data", "/HIVE_SENTINEL_PORT", "\"26379\""),
        (DATA_POD_SPEC, "/containers/[hive]/ports/[tcp-sentinel]/containerPort", "26379"),
        ("Service/redis-hive-sentinel/spec", "/ports/0/targetPort", "\"tcp-sentinel\""),
        ("NetworkPolicy/redis-hive/spec", "/ingress/1/ports/3/port", "26379"),
    ]),
    ("monitoring: {scrapeAnnotations: true}", KUBE_VERSION, &[
        ("Deployment/redis-hive/spec/template/metadata", "/annotations/prometheus.io~1port", "\"6391\""),
        ("PodMonitor/redis-hive", "", "null"),
        ("PrometheusRule/redis-hive", "", "null"),
        ("ConfigMap/redis-hive-dashboard", "", "null"),
    ]),
    ("fullnameOverride: cache", KUBE_VERSION, &[
        ("Deployment/cache/spec/template/spec", "/volumes/[redis-secrets]/secret/secretName", "\"cache\""),
        ("ConfigMap/cache-settings/data", "/HIVE_SERVICE", "\"cache-peers\""),
        ("Service/cache-peers/spec", "/clusterIP", "\"None\""),
    ]),
    ("redis: {maxmemoryPercent: 0}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive/data", "/redis.conf", "\"maxmemory-policy noeviction\\n\""),
    ]),
    ("redis: {config: 'MAXMEMORY 900mb'}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive/data", "/redis.conf", "\"MAXMEMORY 900mb\\n\""),
    ]),
    ("redis: {maxmemoryPercent: 75, config: '', resources: {requests: {ephemeral-storage: 3Gi}, limits: {memory: 1.5Gi, ephemeral-storage: 3Gi}}}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive/data", "/redis.conf", "\"maxmemory 1207959552\\n\""),
    ]),
    ("redis: {maxmemoryPercent: 50, config: '', resources: {limits: {memory: 1073741824}}}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive/data", "/redis.conf", "\"maxmemory 536870912\\n\""),
    ]),
    ("backup: {keep: 7}", KUBE_VERSION, &[
        (DATA_POD_SPEC, "/volumes/[backup]", "null"),
        (DATA_POD_SPEC, "/containers/[hive]/env/[HIVE_BACKUP_DIR]", "null"),
    ]),
    ("{witness: {enabled: true}, backup: {enabled: true, keep: 7, volume: {persistentVolumeClaim: {claimName: backups}}}}", KUBE_VERSION, &[
        ("StatefulSet/redis-hive/spec/template/spec", "/volumes/[backup]/persistentVolumeClaim/claimName", "\"backups\""),
        ("StatefulSet/redis-hive/spec/template/spec", "/containers/[hive]/env/[HIVE_BACKUP_KEEP]/value", "\"7\""),
        ("StatefulSet/redis-hive-witness/spec/template/spec", "/containers/[hive]/env/[HIVE_BACKUP_DIR]", "null"),
        ("StatefulSet/redis-hive-witness/spec/template/spec", "/volumes/[backup]", "null"),
    ]),
    ("hive: {settings: {max-clients: 1000000, splice: off}}", KUBE_VERSION, &[
        ("ConfigMap/redis-hive-settings/data", "/HIVE_MAX_CLIENTS", "\"1000000\""),
        ("ConfigMap/redis-hive-settings/data", "/HIVE_SPLICE", "\"off\""),
    ]),
    (ALL_FEATURES_VALUES, KUBE_VERSION, &[
        ("StatefulSet/redis-hive-cache/metadata", "/labels/team", "\"a\""),
        ("StatefulSet/redis-hive-cache/metadata", "/annotations/owner", "\"7\""),
        ("StatefulSet/redis-hive-cache/spec/template/metadata", "/labels/team", "\"b\""),
        ("StatefulSet/redis-hive-cache/spec", "/replicas", "4"),
        ("StatefulSet/redis-hive-cache/spec/template/metadata", "/labels/cost", "\"1\""),
        ("StatefulSet/redis-hive-cache/spec/template/metadata", "/annotations/config.linkerd.io~1opaque-ports", "\"6379\""),
        ("StatefulSet/redis-hive-cache/spec/template/metadata", "/labels/helm.sh~1chart", "null"),
        ("StatefulSet/redis-hive-cache-witness/spec/template/spec", "/nodeSelector/disk", "\"none\""),
        ("StatefulSet/redis-hive-cache-witness/spec/template/spec", "/tolerations/0/key", "\"only\""),
        ("StatefulSet/redis-hive-cache-witness/spec/template/spec", "/containers/[hive]/env/[HIVE_REDIS_CA]/value", "\"\""),
        ("StatefulSet/redis-hive-cache-witness/spec/template/spec", "/volumes/[tls]", "null"),
        ("ConfigMap/redis-hive-cache-settings/data", "/HIVE_SERVICE", "\"redis-hive-cache-peers,cache.other.example.com\""),
        ("ConfigMap/redis-hive-cache-settings/data", "/HIVE_PEER", "\"192.0.2.10,2001:db8::10\""),
        ("ConfigMap/redis-hive-cache-settings/data", "/HIVE_NAME", "\"cache\""),
        ("ConfigMap/redis-hive-cache-settings/data", "/HIVE_REDIS_TLS_SERVER_NAME", "\"redis-hive-cache\""),
        ("ConfigMap/redis-hive-cache/data", "/redis.conf", r#""maxmemory 1200000000\nmaxclients 20000\nrename-command DEBUG \"\"\n""#),
        ("Secret/redis-hive-cache/stringData", "/redis-password", "\"first\\nsecond\""),
        ("Secret/redis-hive-cache/stringData", "/exporter.json", r#""{\"rediss://127.0.0.1:6379\":\"first\"}""#),
        ("Service/redis-hive-cache-write/spec", "/type", "\"LoadBalancer\""),
        ("Service/redis-hive-cache-write/spec", "/ports/0/nodePort", "30479"),
        ("Service/redis-hive-cache-write/spec", "/loadBalancerSourceRanges/0", "\"10.0.0.0/8\""),
        ("Service/redis-hive-cache-write/spec", "/externalTrafficPolicy", "\"Local\""),
        ("Service/redis-hive-cache-write/metadata", "/annotations/c", "\"d\""),
        ("Service/redis-hive-cache-write/metadata", "/annotations/config.linkerd.io~1opaque-ports", "\"6479\""),
        ("Service/redis-hive-cache-read/spec", "/ports/0/targetPort", "\"tcp-read\""),
        ("Service/redis-hive-cache-sentinel/spec", "/ports/0/port", "26380"),
        ("Service/redis-hive-cache-sentinel/metadata", "/annotations/g", "\"h\""),
        ("PodMonitor/redis-hive-cache/metadata", "/labels/release", "\"prometheus\""),
        ("PodMonitor/redis-hive-cache/spec", "/selector/matchLabels/app.kubernetes.io~1name", "\"cache\""),
        ("PodMonitor/redis-hive-cache/spec", "/podMetricsEndpoints/1/port", "\"http-metrics\""),
        ("PodMonitor/redis-hive-cache/spec", "/podMetricsEndpoints/1/interval", "\"30s\""),
        ("PrometheusRule/redis-hive-cache/metadata", "/labels/release", "\"prometheus\""),
        ("PrometheusRule/redis-hive-cache/spec", "/groups/0/rules/0/annotations/runbook_url", "\"https://wiki.example.com/hive#redishivenowriteroute\""),
        ("ConfigMap/redis-hive-cache-dashboard/metadata", "/labels/dashboards", "\"yes\""),
        ("ConfigMap/redis-hive-cache-dashboard/metadata", "/annotations/grafana_folder", "\"Data\""),
        ("ConfigMap/redis-hive-cache-settings/data", "/HIVE_SENTINEL_NAME", "\"cache\""),
        ("ConfigMap/redis-hive-cache-settings/data", "/HIVE_SENTINEL_ANNOUNCE", "\"master\""),
        ("Service/redis-hive-cache-peers/spec", "/ipFamilies", r#"["IPv6", "IPv4"]"#),
        ("Service/redis-hive-cache-peers/spec", "/ipFamilyPolicy", "\"RequireDualStack\""),
        ("NetworkPolicy/redis-hive-cache/spec", "/ingress/1/from/0/namespaceSelector/matchLabels/team", "\"a\""),
        ("NetworkPolicy/redis-hive-cache/spec", "/ingress/2/from/1/ipBlock/cidr", "\"2001:db8::10/128\""),
        ("NetworkPolicy/redis-hive-cache/spec", "/ingress/4/ports/0/port", "6391"),
        ("NetworkPolicy/redis-hive-cache/spec", "/ingress/5/from/1/ipBlock/cidr", "\"2001:db8::/32\""),
        ("NetworkPolicy/redis-hive-cache/spec", "/ingress/5/ports", r#"[{"protocol": "TCP", "port": 6380}]"#),
        ("NetworkPolicy/redis-hive-cache/spec", "/ingress/6/ports/0/port", "6380"),
        ("NetworkPolicy/redis-hive-cache/spec", "/egress/3/to/0/ipBlock/cidr", "\"203.0.113.0/24\""),
    ]),
    (ALL_FEATURES_VALUES, KUBE_VERSION, &[
        (CACHE_POD_SPEC, "/priorityClassName", "\"high\""),
        (CACHE_POD_SPEC, "/runtimeClassName", "\"gvisor\""),
        (CACHE_POD_SPEC, "/schedulerName", "\"other\""),
        (CACHE_POD_SPEC, "/imagePullSecrets/0/name", "\"pull\""),
        (CACHE_POD_SPEC, "/nodeSelector/disk", "\"fast\""),
        (CACHE_POD_SPEC, "/tolerations/0/key", "\"only\""),
        (CACHE_POD_SPEC, "/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0/topologyKey", "\"kubernetes.io/hostname\""),
        (CACHE_POD_SPEC, "/topologySpreadConstraints", "null"),
        (CACHE_POD_SPEC, "/hostAliases/0/ip", "\"192.0.2.1\""),
        (CACHE_POD_SPEC, "/dnsConfig/options/0/name", "\"ndots\""),
        (CACHE_POD_SPEC, "/initContainers/0/name", "\"before\""),
        (CACHE_POD_SPEC, "/initContainers/1/name", "\"redis\""),
        (CACHE_POD_SPEC, "/initContainers/[redis]/image", "\"valkey/valkey:9-alpine\""),
        (CACHE_POD_SPEC, "/initContainers/[redis]/env/[TZ]/value", "\"UTC\""),
        (CACHE_POD_SPEC, "/initContainers/[redis]/env/[HIVE_REDIS_USERNAME]/value", "\"hive\""),
        (CACHE_POD_SPEC, "/initContainers/[redis]/volumeMounts/[modules]/mountPath", "\"/modules\""),
        (CACHE_POD_SPEC, "/containers/[hive]/image", "\"registry.example.com:5000/redis-hive@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\""),
        (CACHE_POD_SPEC, "/containers/[hive]/imagePullPolicy", "\"Always\""),
        (CACHE_POD_SPEC, "/containers/[hive]/env/[RUST_BACKTRACE]/value", "\"1\""),
        (CACHE_POD_SPEC, "/containers/[hive]/env/[HIVE_REDIS_USERNAME]/value", "\"hive\""),
        (CACHE_POD_SPEC, "/containers/[hive]/env/[HIVE_RESCUE_MAX_BYTES]/value", "\"2GiB\""),
        (CACHE_POD_SPEC, "/containers/[hive]/env/[HIVE_BACKUP_DIR]/value", "\"/backup\""),
        (CACHE_POD_SPEC, "/containers/[hive]/env/[HIVE_BACKUP_EVERY]/value", "\"1h\""),
        (CACHE_POD_SPEC, "/containers/[hive]/volumeMounts/[backup]/mountPath", "\"/backup\""),
        (CACHE_POD_SPEC, "/volumes/[backup]/emptyDir", "{}"),
        (CACHE_POD_SPEC, "/containers/[hive]/envFrom/1/configMapRef/name", "\"more\""),
        (CACHE_POD_SPEC, "/containers/[hive]/volumeMounts/[rescue]/mountPath", "\"/rescue\""),
        (CACHE_POD_SPEC, "/containers/[exporter]/env/[REDIS_ADDR]/value", "\"rediss://127.0.0.1:6379\""),
        (CACHE_POD_SPEC, "/containers/[exporter]/env/[REDIS_EXPORTER_LOG_FORMAT]/value", "\"json\""),
        (CACHE_POD_SPEC, "/containers/[more]/image", "\"busybox:1\""),
        (CACHE_POD_SPEC, "/volumes/[rescue]/emptyDir", "{}"),
        (CACHE_POD_SPEC, "/volumes/[tls]/secret/secretName", "\"certificates\""),
        (CACHE_POD_SPEC, "/volumes/[tls]/secret/items/0/key", "\"ca.pem\""),
        (CACHE_POD_SPEC, "/volumes/[exporter-secrets]/secret/items/0/key", "\"exporter.json\""),
        (CACHE_POD_SPEC, "/securityContext/runAsUser", "1001"),
        (CACHE_POD_SPEC, "/securityContext/fsGroup", "null"),
    ]),
];

/// The pod spec that [`ALL_FEATURES_VALUES`] renders.
const CACHE_POD_SPEC: &str = "StatefulSet/redis-hive-cache/spec/template/spec";

/// Looks up a value. `object` begins with `KIND/NAME`, and `path` continues it. A segment `[NAME]`
/// selects the element of a list that has this name.
fn lookup_path<'a>(objects: &'a [Value], object: &str, path: &str) -> Option<&'a Value> {
    let mut parts = object.splitn(3, '/');
    let (kind, name) = (parts.next().expect("a kind"), parts.next().expect("a name"));
    let is_match = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == name;
    let found = objects.iter().find(is_match)?;
    let inner = parts.next().into_iter().flat_map(|inner| inner.split('/'));
    inner.chain(path.split('/').skip(1)).try_fold(found, |value, segment| {
        match segment.strip_prefix('[').and_then(|segment| segment.strip_suffix(']')) {
            Some(name) => value.as_array()?.iter().find(|element| element["name"] == name),
            None => value.pointer(&format!("/{segment}")),
        }
    })
}

#[test]
fn values_have_their_effects() {
    let Some(helm) = newest_helm() else { return };
    for (values, kube_version, expectations) in VALUE_EFFECTS {
        let objects = chart_objects(&helm, values, kube_version);
        for (object, path, expected) in *expectations {
            let expected: Value = serde_json::from_str(expected).expect(expected);
            let found = lookup_path(&objects, object, path).unwrap_or(&Value::Null);
            assert_eq!(*found, expected, "{object}{path} with {values}");
        }
    }
}

/// The pod of `helm test` has another name label, so that no Service selects it.
#[test]
fn the_test_pod_is_hardened() {
    for helm in helm_binaries() {
        let objects = chart_objects(&helm, "{}", KUBE_VERSION);
        let value_at = |object: &str, path: &str| lookup_path(&objects, object, path).cloned();
        let test = "Pod/redis-hive-test/spec";
        for path in ["/securityContext", "/automountServiceAccountToken", "/enableServiceLinks"] {
            assert!(value_at(test, path).is_some(), "{path}");
            assert_eq!(value_at(test, path), value_at(DATA_POD_SPEC, path), "{path}");
        }
        let hardening = "/containers/0/securityContext";
        assert_eq!(value_at(test, hardening), value_at(DATA_POD_SPEC, hardening));
        let name = "/metadata/labels/app.kubernetes.io~1name";
        assert_eq!(value_at("Pod/redis-hive-test", name), Some("redis-hive-test".into()));
    }
}

/// Values that change the notes, or that resemble such values.
const NOTES_CASES: &[&str] = &[
    "hive: {settings: {standby-of: 'redis://first'}}",
    "{quorum: 2, syncReplicas: 1, persistence: {enabled: true}}",
    "{quorum: 2, persistence: {enabled: true}}",
    "exporter: {enabled: true}",
    "exporter: {enabled: true, passwordsKey: own}",
    "exporter: {enabled: true, image: {tag: v1.74.0-alpine}}",
    "exporter: {enabled: true, image: {tag: v1.83.0}}",
    "auth: {existingSecret: mine}",
    "auth: {enabled: false}",
    "networkPolicy: {enabled: false}",
    "services: {write: {type: LoadBalancer}}",
    "services: {read: {type: NodePort, externalTrafficPolicy: Local}}",
    "services: {write: {type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8], \
     externalTrafficPolicy: Local}}",
    "{services: {write: {type: NodePort}}, networkPolicy: {enabled: false}}",
    "security: {fsGroup: null}",
    "quorum: 2",
    "{quorum: 2, kind: Deployment}",
    "{mode: durable, kind: StatefulSet}",
    "{mode: durable, kind: StatefulSet, replicas: 2}",
    "replicas: 1",
    "{replicas: 1, persistence: {enabled: true, retention: {whenScaled: Delete}}}",
    "{quorum: 2, persistence: {enabled: true, size: 2Gi}}",
    "witness: {enabled: true}",
];

fn install_notes(helm: &Path, values: &str) -> String {
    let mut command = Command::new(helm);
    command.args(["install", RELEASE]).arg(chart_dir()).args(["--values", "-", "--dry-run=client"]);
    let printed = run_for_stdout(command.args(["--namespace", "default"]), values.as_bytes());
    printed.split_once("NOTES:").expect("there are notes").1.to_owned()
}

/// Helm 3 prints no notes without a cluster.
#[test]
fn the_notes_give_next_steps_and_warnings() {
    let Some(helm) = find_tool("helm-4") else { return };
    let (mut texts, default) = (Texts::new("notes"), install_notes(&helm, "{}"));
    texts.add("the defaults", &default);
    let only_in = |sign: char, text: &str, other: &str| -> String {
        let lines = text.lines().filter(|line| !other.lines().any(|it| it == *line));
        lines.map(|line| format!("{sign} {line}\n")).collect()
    };
    for values in NOTES_CASES {
        let notes = install_notes(&helm, values);
        texts.add(values, only_in('-', &default, &notes) + &only_in('+', &notes, &default));
    }
    let notes = install_notes(&helm, ALL_FEATURES_VALUES);
    assert!(!notes.contains("0123456789abcdef"), "the notes show the secret: {notes}");
    texts.add("all features", notes);
}
