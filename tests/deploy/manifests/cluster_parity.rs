//! Each value and check of the hive's chart and each of its alerts applies to a cluster too, or a
//! table here says why not. A new one fails these tests until it is listed.

use std::collections::BTreeMap;

use hive_test_support::files::repo_root;

use self::Cluster::{Has, Lacks};
use super::chart::values_file::value_names;
use crate::checkout::read_file;

#[derive(Clone, Copy, Debug)]
enum Cluster {
    /// The template that the cluster's chart includes, or the name of its alert.
    Has(&'static str),
    /// The reason.
    Lacks(&'static str),
}

/// The values that the cluster's chart lacks, each with the reason. A name that ends in a dot stands
/// for all values below it.
#[rustfmt::skip]
const MISSING_VALUES: &[(&str, &str)] = &[
    ("mode", "a cluster has no durable mode, and `persistence.enabled` gives it volumes"),
    ("kind", "a shard is always a StatefulSet"),
    ("replicas", "`shards` and `nodesPerShard` give the number of pods"),
    ("quorum", "the masters vote, by the rules of Cluster"),
    ("minReplicasToWrite", "with two copies it refuses writes in every rollout; redis.config can set it"),
    ("syncReplicas", "no proxy holds back replies, so there is no durable mode"),
    ("nativeSidecar", "the chart needs Kubernetes 1.29, where Redis always is one"),
    ("progressDeadlineSeconds", "only a Deployment has it"),
    ("persistence.waitForAllVolumes", "a shard without a running copy always waits for all its volumes"),
    ("witness.", "only masters vote in a cluster"),
    ("sites.", "a cluster has one site"),
    ("auth.enabled", "the sidecars sign their reports with the secret, and each shard has a login for replication"),
    ("auth.keys.viewSecret", "it guards the lists of clients and imports, which a cluster lacks"),
    ("sentinel.", "clients of Sentinel cannot follow redirects"),
    ("applicationProxies.", "there is no proxy for a cluster"),
    ("backup.enabled", "`backup.schedule` switches the CronJob on"),
    ("backup.every", "a CronJob has a schedule instead"),
    ("backup.restore", "`backup.restoreFrom` names the backup, so that all shards load the same one"),
    ("hive.settings", "they are flags of `redis-hive run`; `hive.extraEnv` takes those of a cluster"),
    ("services.write.", "one Service cannot lead to all masters; `external` has these values for each pod"),
    ("services.read.", "clients choose a replica themselves"),
];

const NO_VALUE: Cluster = Lacks("the chart has no such value");
const ONLY_STATEFUL_SETS: Cluster = Lacks("a shard is always a StatefulSet, in one site");
const NO_QUORUM: Cluster = Lacks("a cluster has no quorum, witness or list of members");
const OWN_CHECKS: Cluster = Has("redis-hive-cluster.checks");

/// Each template that refuses values, with an entry for each of its refusals, in their order. The
/// checks in `_findings.tpl` need no entry, because both charts include all of them.
const CHECKS: &[(&str, &[Cluster])] = &[
    ("applyMode", &[NO_VALUE; 2]),
    ("bytes", &[Has("redis-hive.checks.memory")]),
    ("checks", &[Has("redis-hive.findings")]),
    ("checks.backup", &[OWN_CHECKS, Lacks("Kubernetes checks the schedule of the CronJob")]),
    ("checks.certificate", &[Has("redis-hive.checks.certificate"); 3]),
    ("checks.changes", &[Has("redis-hive.checks.changes")]),
    ("checks.claimOwner", &[Has("redis-hive.checks.claimOwner")]),
    ("checks.copies", &[NO_VALUE; 3]),
    ("checks.durableMode", &[NO_VALUE; 6]),
    ("checks.env", &[Has("redis-hive-cluster.findings")]),
    ("checks.members", &[NO_QUORUM; 2]),
    ("checks.memory", &[Has("redis-hive.checks.memory")]),
    ("checks.monitoring", &[Has("redis-hive.checks.monitoring")]),
    ("checks.objectStorage", &[Has("redis-hive.checks.objectStorage"); 10]),
    (
        "checks.persistence",
        &[ONLY_STATEFUL_SETS, ONLY_STATEFUL_SETS, Has("redis-hive.volumeIsTooSmall")],
    ),
    ("checks.quorum", &[NO_QUORUM, NO_QUORUM, NO_QUORUM, NO_VALUE]),
    ("checks.redis", &[OWN_CHECKS, Lacks("the start script sets the port after the user's lines")]),
    ("checks.secretIsUnused", &[Has("redis-hive.checks.secretIsUnused")]),
    ("checks.secrets", &[NO_VALUE, OWN_CHECKS, NO_VALUE]),
    ("checks.sentinel", &[NO_VALUE]),
    ("checks.service", &[Has("redis-hive.checks.service")]),
    ("checks.settings", &[NO_VALUE; 7]),
    ("checks.users", &[Has("redis-hive.checks.users"); 4]),
    ("defaults", &[Has("redis-hive.defaults")]),
    ("expandName", &[Has("redis-hive.expandName")]),
    ("fullname", &[Has("redis-hive.fullname")]),
    ("generatesSecret", &[Has("redis-hive.generatesSecret"); 5]),
    ("givenMaxmemory", &[Has("redis-hive.maxmemory")]),
    ("inherit", &[Has("redis-hive.inherit"); 3]),
    ("maxmemory", &[Has("redis-hive.maxmemory")]),
];

const NO_PROXY: Cluster = Lacks("clients connect to Redis, so the sidecar does not see them");
const NO_METRIC: Cluster = Lacks("the sidecar of a cluster has no metric for it");
const COPY_MISSING: Cluster = Has("CopyMissing");

/// The names are without `RedisHive`, and those of the cluster without `RedisHiveCluster`.
const ALERTS: &[(&str, Cluster)] = &[
    ("NoWriteRoute", Has("SlotsDown")),
    ("ClientsHeld", NO_PROXY),
    ("Absent", Has("Absent")),
    ("TwoMasters", Has("TwoMasters")),
    ("FailoversFlapping", Lacks("no metric tells a failover from the switchover of a rollout")),
    ("WritesRefused", Has("SlotsDown")),
    ("ClientsRefused", NO_PROXY),
    ("Paused", Lacks("a cluster cannot be paused")),
    ("OneCopy", COPY_MISSING),
    ("WritesWait", Lacks("writes never wait for replicas")),
    ("DataSetGivenUp", Has("DataLost")),
    ("WritesLost", Has("DataLost")),
    ("NoBootFence", NO_METRIC),
    ("RedisDown", COPY_MISSING),
    ("CopyNotCurrent", COPY_MISSING),
    ("ReplicationLagGrows", NO_METRIC),
    ("FullResyncLoop", NO_METRIC),
    ("StandbyBehind", Lacks("a cluster has no standby site")),
    ("DiskFull", Has("DiskFull")),
    ("DiskSlow", NO_METRIC),
    ("NotRecorded", NO_METRIC),
    ("BackupOld", Lacks("a CronJob writes the backups, so its failures are those of a Job")),
    ("PodNotScraped", COPY_MISSING),
    ("PeerSilent", NO_METRIC),
    ("DnsFailing", NO_METRIC),
    ("SecretUnreadable", NO_METRIC),
    ("SecretsDiffer", NO_METRIC),
    ("CredentialsRefused", NO_METRIC),
    ("CertificateEnds", NO_METRIC),
    ("CertificateEndsSoon", NO_METRIC),
    ("VersionsDiffer", NO_METRIC),
    ("AtRisk", NO_METRIC),
    ("Problems", NO_METRIC),
];

/// The text of all templates of a chart.
fn templates(chart: &str) -> String {
    let folder = std::fs::read_dir(repo_root().join(format!("deploy/helm/{chart}/templates")));
    let paths = folder.expect("a folder").map(|entry| entry.expect("an entry").path());
    let files = paths.filter(|path| path.is_file());
    // This name collects the refusals that are outside of a named template.
    let start = "{{- define \"redis-hive.(file)\"";
    files.map(|it| format!("{start}{}", std::fs::read_to_string(it).expect("text"))).collect()
}

fn assert_holds(entry: Cluster, has: impl Fn(&str) -> bool) {
    match entry {
        Has(name) => assert!(has(name), "the cluster lacks {name}"),
        Lacks(reason) => assert!(!reason.is_empty()),
    }
}

#[test]
fn each_value_of_the_hive_exists_for_the_cluster_or_has_a_reason() {
    let (hive, cluster) = (value_names("redis-hive"), value_names("redis-hive-cluster"));
    let covers =
        |entry: &str, name: &str| name == entry || entry.ends_with('.') && name.starts_with(entry);
    for name in &hive {
        let is_listed = MISSING_VALUES.iter().any(|(entry, _)| covers(entry, name));
        assert_ne!(
            is_listed,
            cluster.contains(name),
            "{name}: is in the chart or in MISSING_VALUES"
        );
    }
    for (entry, reason) in MISSING_VALUES {
        assert!(hive.iter().any(|name| covers(entry, name)), "the hive has no {entry}: {reason}");
    }
}

#[test]
fn each_check_of_the_hive_applies_to_the_cluster_or_has_a_reason() {
    let (hive, cluster) = (templates("redis-hive"), templates("redis-hive-cluster"));
    let mut found = BTreeMap::new();
    for template in hive.split("define \"redis-hive.").skip(1) {
        let (name, text) = template.split_once('"').expect("a name");
        let calls = ["{{- fail ", "{{ fail ", "| fail ", "{{- required ", "{{ required "];
        let refusals: usize = calls.iter().map(|call| text.matches(call).count()).sum();
        if refusals > 0 {
            *found.entry(name).or_default() += refusals;
        }
    }
    let listed: BTreeMap<_, _> = CHECKS.iter().map(|(name, it)| (*name, it.len())).collect();
    assert_eq!(found, listed, "put a new check into _findings.tpl, or list it in CHECKS");
    for entry in CHECKS.iter().flat_map(|(_, entries)| *entries) {
        assert_holds(*entry, |name| cluster.contains(&format!("include \"{name}\"")));
    }
}

#[test]
fn each_alert_of_the_hive_has_a_twin_for_the_cluster_or_a_reason() {
    let hive = read_file("deploy/monitoring/prometheusrule.yaml");
    let cluster = read_file("deploy/helm/redis-hive-cluster/files/alerts.yaml");
    let found = hive.lines().filter_map(|line| line.trim().strip_prefix("- alert: RedisHive"));
    let listed = ALERTS.iter().map(|(name, _)| *name);
    assert_eq!(found.collect::<Vec<_>>(), listed.collect::<Vec<_>>(), "list it in ALERTS");
    for (_, entry) in ALERTS {
        assert_holds(*entry, |name| cluster.contains(&format!("alert: RedisHiveCluster{name}\n")));
    }
}
