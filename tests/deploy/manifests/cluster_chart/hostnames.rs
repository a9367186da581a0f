//! Names for the pods, and access from outside.

use hive_test_support::snapshots::Texts;
use serde_json::{Value, json};

use super::{ALL_FEATURES, NAME, assert_refused, container, object, objects, render, senders_to};
use crate::helm::{cluster_chart_dir, newest_helm, refusal};
use crate::manifests::api_server::{existing_object, render_chart_beside};
use crate::objects::{as_slice, expect_str, of_kind};

const NAMES: &str = "{hostnames: {enabled: true}, tls: {certManager: {enabled: true}}}";
const SERVICES: &str = "{podServices: {enabled: true}, hostnames: {enabled: true}}";
const PORTS: &str =
    "external: {enabled: true, hostname: example.com, firstPort: 30000, type: NodePort}";

/// The value of a variable in a pod. Like Kubernetes, this replaces `$(NAME)` only for the variables
/// before it.
fn variable(set: &Value, ordinal: u16, container_name: &str, name: &str) -> Option<String> {
    let mut known: Vec<(&str, String)> = Vec::new();
    for entry in as_slice(&container(set, container_name)["env"]) {
        let value = match entry["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => format!("{}-{ordinal}", expect_str(&set["metadata"]["name"])),
            Some("metadata.labels['apps.kubernetes.io/pod-index']") => ordinal.to_string(),
            _ if entry["value"].is_null() => continue,
            _ => known.iter().fold(expect_str(&entry["value"]).to_owned(), |text, it| {
                text.replace(&format!("$({})", it.0), &it.1)
            }),
        };
        known.push((expect_str(&entry["name"]), value));
    }
    known.into_iter().find(|it| it.0 == name).map(|it| it.1)
}

#[test]
fn both_containers_get_the_name_of_their_pod_only_if_a_value_asks_for_it() {
    for (values, hostname, ttl) in [
        ("", None, None),
        ("external: {waitSeconds: 120}", None, None),
        (PORTS, Some("example.com".to_owned()), Some("0s")),
        (NAMES, Some(format!("{NAME}-1-1.{NAME}-peers.shop.svc.cluster.local")), None),
        (SERVICES, Some(format!("{NAME}-1-1.shop.svc.cluster.local")), Some("10s")),
        (ALL_FEATURES, Some(format!("{NAME}-1-1.redis.example.com")), Some("120s")),
    ] {
        let Some(objects) = objects(values) else { return };
        let set = object(&objects, "StatefulSet", "-1");
        for container in ["redis", "hive"] {
            assert_eq!(variable(set, 1, container, "HIVE_ANNOUNCE_HOSTNAME"), hostname);
        }
        assert_eq!(variable(set, 1, "hive", "HIVE_HOSTNAME_TTL").as_deref(), ttl);
        assert_eq!(variable(set, 1, "redis", "REDIS_ANNOUNCE_PORT").is_some(), values == PORTS);
        assert_eq!(of_kind(&objects, "Service").count() > 2, ttl.is_some());
    }
}

#[test]
fn one_certificate_covers_all_sizes_and_the_names_before_they_are_on() {
    let all =
        [NAMES, "{shards: 1, tls: {certManager: {enabled: true}}}", ALL_FEATURES].map(objects);
    let [Some(names), Some(addresses), Some(external)] = all else { return };
    let certificate = |objects| &object(objects, "Certificate", "")["spec"];
    let services = ["", ".shop", ".shop.svc", ".shop.svc.cluster.local"];
    let mut expected = services.map(|end| format!("{NAME}{end}")).to_vec();
    expected.push(format!("*.{NAME}-peers.shop.svc.cluster.local"));
    assert_eq!(certificate(&names)["dnsNames"], json!(expected));
    assert_eq!(certificate(&names), certificate(&addresses));
    expected.push("*.redis.example.com".to_owned());
    assert_eq!(certificate(&external)["dnsNames"], json!(expected));
    let pod = &object(&names, "StatefulSet", "-0")["spec"]["template"]["spec"];
    let volume =
        as_slice(&pod["volumes"]).iter().find(|it| it["name"] == "tls").expect("TLS is on");
    assert_eq!(volume["secret"]["secretName"], certificate(&names)["secretName"]);
}

#[test]
fn the_service_of_a_pod_stays_inside_and_the_certificate_names_no_other_service() {
    let values = "{podServices: {enabled: true}, shards: 1, drainingShards: 1, \
                  tls: {certManager: {enabled: true}}, external: {annotations: {unused: text}}}";
    let Some(objects) = objects(values) else { return };
    let pods = ["-0-0", "-0-1", "-1-0", "-1-1"];
    for pod in pods {
        let service = object(&objects, "Service", pod);
        let mut selector = object(&objects, "Service", "")["spec"]["selector"].clone();
        selector["statefulset.kubernetes.io/pod-name"] = format!("{NAME}{pod}").into();
        let expected = json!({
            "type": "ClusterIP", "publishNotReadyAddresses": true, "selector": selector,
            "ports": [{"name": "tcp-redis", "port": 6379, "targetPort": 6379, "protocol": "TCP"}],
        });
        assert_eq!(service["spec"], expected);
        assert!(service["metadata"]["annotations"]["unused"].is_null());
    }
    let names = as_slice(&object(&objects, "Certificate", "")["spec"]["dnsNames"]);
    assert_eq!(names[5..], pods.map(|pod| format!("{NAME}{pod}.shop.svc.cluster.local")));
}

#[test]
fn the_services_of_the_pods_stay_while_a_pod_announces_one() {
    let Some(helm) = newest_helm() else { return };
    for (values_of_last_pod, stays) in [(SERVICES, true), (NAMES, false)] {
        let Some(objects) = objects(values_of_last_pod) else { return };
        let pod = object(&objects, "StatefulSet", "-0")["spec"]["template"].to_string();
        let pod = serde_json::from_str(&pod.replace(".shop.", ".default.")).unwrap();
        let running = existing_object("services", "mine-0-0", json!({})).into_iter();
        let running = running.chain(existing_object("pods", "mine-2-0", pod)).collect();
        let values = "fullnameOverride: mine";
        let text = render_chart_beside(&helm, &cluster_chart_dir(), running, values, None).unwrap();
        assert_eq!(text.contains("pod-name: mine-1-1"), stays);
    }
}

#[test]
fn a_load_balancer_leads_to_one_pod_and_only_to_its_port_for_clients() {
    let Some(objects) = objects(ALL_FEATURES) else { return };
    let pod = format!("{NAME}-1-0");
    let service = object(&objects, "Service", "-1-0");
    let annotation = &service["metadata"]["annotations"]["example.com/dns"];
    assert_eq!(*annotation, format!("{pod}.redis.example.com for {pod}"));
    let mut selector = object(&objects, "Service", "")["spec"]["selector"].clone();
    selector["statefulset.kubernetes.io/pod-name"] = pod.into();
    let expected = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "publishNotReadyAddresses": true,
        "loadBalancerClass": "example.com/balancer", "loadBalancerSourceRanges": ["192.0.2.0/24"],
        "ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6", "IPv4"], "selector": selector,
        "ports": [{"name": "tcp-redis", "port": 6379, "targetPort": 6379, "protocol": "TCP"}],
    });
    assert_eq!(service["spec"], expected);
    let outside = json!({"ipBlock": {"cidr": "192.0.2.0/24"}});
    let admits = |port| senders_to(&objects, port).contains(&&outside);
    assert_eq!([6379, 6391, 9121].map(admits), [true, false, false]);
}

#[test]
fn a_resize_changes_the_services_and_each_has_the_port_that_its_pod_announces() {
    let mut templates = Vec::new();
    for (size, shards, nodes) in
        [("shards: 1", 1, 2), ("drainingShards: 1\nnodesPerShard: 3", 4, 3)]
    {
        let Some(objects) = objects(&format!("{PORTS}\n{size}")) else { return };
        assert_eq!(of_kind(&objects, "Service").count(), usize::from(2 + shards * nodes));
        for (shard, ordinal) in (0..shards).flat_map(|shard| (0..nodes).map(move |it| (shard, it)))
        {
            let set = object(&objects, "StatefulSet", &format!("-{shard}"));
            let port = 30000 + 10 * shard + ordinal;
            assert_eq!(
                variable(set, ordinal, "redis", "REDIS_ANNOUNCE_PORT"),
                Some(port.to_string())
            );
            let ports =
                &object(&objects, "Service", &format!("-{shard}-{ordinal}"))["spec"]["ports"];
            assert_eq!([&ports[0]["port"], &ports[0]["nodePort"]], [port, port]);
        }
        // Of the three values, only `nodesPerShard` may change the pods.
        let template = object(&objects, "StatefulSet", "-0")["spec"]["template"].to_string();
        templates.push(template.replace(&format!("PER_SHARD\",\"value\":\"{nodes}"), ""));
    }
    assert_eq!(templates[0], templates[1]);
}

#[test]
fn names_and_ports_that_cannot_work_are_refused_with_the_reason() {
    let Some(helm) = newest_helm() else { return };
    let external = |rest: &str| format!("external: {{enabled: true, {rest}}}");
    let image = |image: &str| format!("{PORTS}\nredis: {{image: {image}}}");
    let config = |line: &str| format!("hostnames: {{enabled: true}}\nredis: {{config: {line}}}");
    let two_labels = external("hostname: 'redis.{pod}.example.com'");
    assert_refused(
        render(&helm, &external("hostname: example.com, firstPort: 30001")),
        "firstPort",
    );
    let mut texts = Texts::new("cluster_hostname_refusals");
    for values in [
        external(""),
        external("hostname: example.com"),
        external("hostname: '{pod}.example.com:6379'"),
        external(&format!("hostname: '{{pod}}{}.com'", "x".repeat(41))),
        external("hostname: '{pod}.com', type: NodePort"),
        external("type: ClusterIP, loadBalancerClass: x"),
        external("hostname: example.com, firstPort: 65520"),
        format!("{two_labels}\ntls: {{certManager: {{enabled: true}}}}"),
        image("{repository: library/redis, tag: '9.0'}"),
        image("{tag: 8.1-alpine}"),
        "redis: {config: cluster-announce-client-ipv6 x}".to_owned(),
        config("cluster-preferred-endpoint-type ip"),
        config("Cluster-Announce-Client-Port 1"),
    ] {
        texts.add(&values, refusal(render(&helm, &values)));
    }
    // Kubernetes may allow other node ports, and an image of this name may be Valkey 9.
    let doubtful = image("{repository: redis-mirror/store, tag: '1'}").replace("30000", "7000");
    let text = render(&helm, &doubtful).unwrap();
    let warnings = text.lines().filter_map(|line| line.strip_prefix("# WARNING: "));
    texts.add(doubtful, Vec::from_iter(warnings).join("\n"));
}

#[test]
fn a_running_cluster_passes_through_names_between_addresses_and_ports() {
    let Some(helm) = newest_helm() else { return };
    let spec = |values| {
        let objects = objects(values)?;
        Some(object(&objects, "StatefulSet", "-0")["spec"]["template"]["spec"].clone())
    };
    let one_shard = format!("{PORTS}\nshards: 1");
    let [Some(addresses), Some(names), Some(ports)] = ["", NAMES, &one_shard].map(spec) else {
        return;
    };
    let mut texts = Texts::new("cluster_hostname_changes");
    for (template, last_pod, values, is_refused) in [
        (&addresses, &addresses, PORTS, true),
        (&ports, &ports, "", true),
        (&names, &addresses, PORTS, true),
        (&names, &ports, "", true),
        (&names, &names, PORTS, false),
        (&ports, &ports, "hostnames: {enabled: true}", false),
    ] {
        let set = json!({"spec": {"template": {"spec": template}}});
        let running = existing_object("statefulsets", "mine-0", set).into_iter();
        let running = running.chain(existing_object("pods", "mine-2-0", json!({"spec": last_pod})));
        let values = format!("fullnameOverride: mine\n{values}");
        // These values also differ in TLS.
        let flag = Some("--set=confirmChange=always".to_owned());
        let result =
            render_chart_beside(&helm, &cluster_chart_dir(), running.collect(), &values, flag);
        match is_refused {
            true => texts.add(values, refusal(result)),
            false => drop(result.unwrap()),
        }
    }
}
