//! Upgrades that depend on what runs. The kind of the workload stays, or Helm would stop all pods
//! at once. The members change one at a time, or no node would lead.

use std::path::Path;

use hive_test_support::snapshots::{Texts, assert_text};
use serde_json::{Value, json};

use crate::helm::{
    KUBE_VERSION, RELEASE, chart_dir, helm_binaries, newest_helm, refusal, render_chart,
};
use crate::manifests::api_server::{existing_object, render_chart_beside};

fn render_beside(
    helm: &Path,
    objects: Vec<Value>,
    values: &str,
    set: Option<&str>,
) -> Result<String, String> {
    render_chart_beside(helm, &chart_dir(), objects, values, set.map(|set| format!("--set={set}")))
}

/// The kind of the data pods that Helm would apply beside this workload, or `refused`.
fn rendered_workload_kind(
    helm: &Path,
    existing_kind: &str,
    values: &str,
    texts: &mut Texts,
) -> String {
    let workload = existing_object(existing_kind, RELEASE, json!({}));
    let manifests = match render_beside(helm, Vec::from_iter(workload), values, None) {
        Ok(manifests) => manifests,
        error => {
            texts.add(values, refusal(error));
            return "refused".to_owned();
        }
    };
    let mut kinds = manifests.lines().filter_map(|line| line.strip_prefix("kind: "));
    let kind = kinds.find(|kind| ["Deployment", "StatefulSet"].contains(kind));
    kind.expect("a workload").to_owned()
}

#[test]
fn an_upgrade_keeps_the_existing_kind() {
    for helm in helm_binaries() {
        let mut texts = Texts::new("changes_of_kind");
        for (existing_kind, values, expected) in [
            ("nothing", "quorum: 2", "StatefulSet"),
            ("nothing", "witness: {enabled: true}", "StatefulSet"),
            ("nothing", "{}", "Deployment"),
            ("deployments", "quorum: 2", "Deployment"),
            ("deployments", "{quorum: 2, kind: StatefulSet}", "refused"),
            ("statefulsets", "quorum: 1", "StatefulSet"),
            ("statefulsets", "kind: StatefulSet", "StatefulSet"),
            ("statefulsets", "kind: Deployment", "refused"),
            ("nothing", "mode: persistent", "StatefulSet"),
            ("deployments", "mode: durable", "refused"),
            ("statefulsets", "mode: available", "StatefulSet"),
        ] {
            let found = rendered_workload_kind(&helm, existing_kind, values, &mut texts);
            assert_eq!(found, expected, "{}: {values} beside {existing_kind}", helm.display());
        }
    }
}

/// The API server would refuse the StatefulSet only after Helm has applied the other objects.
#[test]
fn a_change_of_the_volumes_is_refused_with_the_way_to_make_it() {
    let Some(helm) = newest_helm() else { return };
    let claims = json!([{"spec": {"resources": {"requests": {"storage": "8Gi"}}}}]);
    let with_volumes = json!({"volumeClaimTemplates": claims});
    let upgrade = |spec: &Value, persistence| {
        let running = existing_object("statefulsets", RELEASE, json!({"spec": spec}));
        let values = format!("{{quorum: 2, persistence: {{{persistence}}}}}");
        render_beside(&helm, Vec::from_iter(running), &values, None)
    };
    upgrade(&with_volumes, "enabled: true, size: 8192Mi, appendfsync: always").unwrap();
    let mut texts = Texts::new("changes_of_volumes");
    for (spec, persistence) in [
        (&json!({}), "enabled: true"),
        (&with_volumes, "enabled: false"),
        (&with_volumes, "enabled: true, size: 9Gi"),
        (&with_volumes, "enabled: true, storageClass: fast"),
    ] {
        texts.add(persistence, refusal(upgrade(spec, persistence)));
    }
}

#[test]
fn small_volumes_do_not_keep_a_running_hive_from_getting_more_memory() {
    let Some(helm) = newest_helm() else { return };
    let claims = json!([{"spec": {"resources": {"requests": {"storage": "8Gi"}}}}]);
    let running =
        existing_object("statefulsets", RELEASE, json!({"spec": {"volumeClaimTemplates": claims}}));
    let values = "{quorum: 2, persistence: {enabled: true, size: 8Gi}, \
                  redis: {resources: {limits: {memory: 8Gi}}}}";
    render_beside(&helm, Vec::from_iter(running), values, None).unwrap();
    assert!(refusal(render_beside(&helm, Vec::new(), values, None)).contains("persistence.size"));
}

/// The number of data pods and the member list in rendered manifests.
fn pods_and_members(manifests: &str) -> (u32, String) {
    let value = |text: &str, key| {
        let value = text.lines().find_map(|line| line.strip_prefix(key));
        value.unwrap_or_default().trim_matches('"').to_owned()
    };
    let (_, data) = manifests.split_once("templates/data.yaml").expect("the data pods");
    (value(data, "  replicas: ").parse().expect("a number"), value(manifests, "  HIVE_MEMBERS: "))
}

/// The objects of a running hive with these manifests.
fn running_hive(manifests: &str, ready: u32, revision: &str) -> Vec<Value> {
    let (pods, members) = pods_and_members(manifests);
    let status =
        json!({"readyReplicas": ready, "currentRevision": "1", "updateRevision": revision});
    let workload = json!({"spec": {"replicas": pods}, "status": status});
    let settings = json!({"data": {"HIVE_MEMBERS": members}});
    let settings = existing_object("configmaps", &format!("{RELEASE}-settings"), settings);
    existing_object("statefulsets", RELEASE, workload).into_iter().chain(settings).collect()
}

/// Does what each refusal says. Each step is written as the number of pods and the members.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_refusals_lead_through_a_change_of_members_one_step_at_a_time() {
    let Some(helm) = newest_helm() else { return };
    let [three, four, five] = ["2", "3, replicas: 4", "3, replicas: 5"]
        .map(|rest| format!("{{syncReplicas: 1, quorum: {rest}}}"));
    let witness = "{quorum: 2, replicas: 2, witness: {enabled: true}}";
    for (from, to, expected) in [
        (&*three, &*four, &["4: 0,1,2,3"][..]),
        (&four, &three, &["4: 0,1,2", "3: 0,1,2"]),
        (&three, &five, &["5: 0,1,2,3", "5: 0,1,2,3,4"]),
        (&five, &three, &["5: 0,1,2,3", "5: 0,1,2", "3: 0,1,2"]),
        (&five, "mode: durable", &["5: 0,1,2,3", "5: 0,1,2", "3: 0,1,2"]),
        (witness, &three, &["3: 0,1,witness-0:witness,2", "3: 0,1,2", "3: 0,1,2"]),
        (&three, "{replicas: 1}", &["3: ", "1: "]),
    ] {
        let (mut manifests, mut steps) = (render_chart(&helm, from, KUBE_VERSION), Vec::new());
        while steps.len() <= expected.len() {
            let upgrade = |set| render_beside(&helm, running_hive(&manifests, 2, "1"), to, set);
            let refusal = upgrade(None).err();
            let advice = refusal.as_ref().map(|text| text.split('\'').nth(1).expect(text));
            manifests = upgrade(advice).expect("the chart accepts its own advice");
            let (pods, members) = pods_and_members(&manifests);
            steps.push(format!("{pods}: {}", members.replace("redis-hive-", "")));
            if refusal.is_none() {
                break;
            }
        }
        assert_eq!(steps, expected, "from {from} to {to}");
    }
    let manifests = render_chart(&helm, &three, KUBE_VERSION);
    let upgrade = |ready, to| render_beside(&helm, running_hive(&manifests, ready, "2"), to, None);
    assert_text("incomplete_rollout", refusal(upgrade(2, &four)));
    assert!(upgrade(2, &three).is_ok(), "other changes may repair a rollout");
    assert!(upgrade(0, &five).is_ok(), "a hive that is down may need any change");
}
