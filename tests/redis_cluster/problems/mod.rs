//! Provokes each problem that a cluster can report, and checks what `status` says about it.

mod reports;
mod servers;

use std::fs;

use hive_cluster::FetchError;
use hive_cluster::identity::ClusterName;
use hive_cluster::report::{Fsync, Link, RedisState, Report, ShardRecord};
use hive_cluster::slots::layout;
use hive_cluster::status::ClusterStatus;
use hive_cluster::table::Health;
use hive_local::nodes::NodePart;
use hive_status::problem::{Code, Problem};
use hive_test_support::cluster::{Cluster, VOLUMES, options};
use hive_test_support::servers::find_server;
use hive_test_support::snapshots::assert_text;
use serde_json::json;

use self::reports::Reports;
use self::servers::{give_file, send_to_first, spoil_file, start_first};
use crate::{confirmed_writes, credentials, harmful_clients, losses, refusals, resize};

enum Provocation {
    /// Changes the reports of a healthy cluster.
    InReports(fn(&mut Reports)),
    /// Starts some nodes of a new cluster with volumes.
    AtServers(fn(&mut Cluster)),
    /// A test of its own, which waits for the code.
    InTest(#[expect(dead_code, reason = "it only shows that the test exists")] fn()),
}

fn provocation(code: Code) -> Provocation {
    use Code::*;
    use Provocation::{AtServers, InReports, InTest};
    match code {
        ClusterDnsFails => InReports(|it| {
            (1..6).for_each(|pod| it.pods[pod].error = Some(FetchError::NoAnswer));
            it.make_new(0);
            it.is_without_dns = true;
        }),
        ClusterRolloutStuck => InReports(|it| replace_highest_pods(it, &FetchError::NoAnswer)),
        ClusterShardRemoved => InReports(|it| {
            it.want_shards(2);
            [4, 5].into_iter().for_each(|pod| it.kill(pod));
        }),
        ClusterNoMajority => InReports(|it| [0, 2].into_iter().for_each(|pod| it.kill(pod))),
        ClusterWaitsForMember => InReports(restart_master_without_its_replica),
        ClusterDataWithheld => InReports(|it| {
            [0, 1].into_iter().for_each(|pod| it.restart(pod));
            it.server(1).withheld = Some("Redis has skipped commands".into());
        }),
        ClusterDataFlushed => InReports(|it| {
            it.make_new(0);
            it.server(0).table.others = it.server(2).table.others[1..].to_vec();
            it.restart(1);
            it.server(1).table.others[0].health = Health::AddressReused;
            (it.server(1).keys, it.server(1).is_flushed) = (0, true);
        }),
        ClusterIncomparable => InReports(|it| {
            it.restart(0);
            let record = ShardRecord { epoch: 1, term: 1, was_master: true, ..Default::default() };
            (it.server(0).record, it.server(0).ends_at_record) = (Some(record), true);
            (it.server(1).link, it.server(1).rewriting_aof) = (Link::Down(1), true);
        }),
        ClusterFailover => InReports(|it| it.kill(0)),
        ClusterOtherSecret => InReports(|it| it.pods[1].error = Some(FetchError::OtherSecret)),
        ClusterTlsDiffers => InReports(|it| {
            (it.pods[0].report.has_tls, it.pods[1].report.has_tls) = (Some(true), Some(false));
        }),
        ClusterPodMissing => InReports(|it| it.kill(1)),
        ClusterReportIgnored => InReports(|it| it.pods[1].error = Some(FetchError::Unreadable)),
        ClusterRedisGone => InReports(|it| it.pods[1].report.redis = RedisState::Gone),
        ClusterRedisSilent => InReports(|it| it.pods[1].report.redis = RedisState::Silent),
        ClusterForeignNode => InReports(|it| {
            it.server(0).table.others[4].id = ClusterName::new("blog").node_id(0, 1);
        }),
        ClusterStaysApart => InReports(|it| {
            it.make_new(1);
            it.server(1).table.myself.slots = layout(3)[0].clone();
        }),
        ClusterMasterUnreachable => InReports(|it| {
            let table = it.server(2).table.clone();
            it.kill(0);
            it.server(2).table = table;
        }),
        ClusterWaitsForAll => InReports(|it| {
            it.want_shards(2);
            it.kill(3);
        }),
        ClusterCopyMissing | ClusterReplicaBehind => {
            InReports(|it| it.server(1).link = Link::Down(1))
        }
        ClusterSameMachine => InReports(|it| it.pods[1].report.machine = "worker-0".into()),
        ClusterOtherVersion => InReports(|it| it.pods[1].report.warning = Some("old".into())),
        // No batch has an effect on these reports.
        ClusterBatchFails => InReports(|it| it.want_shards(2)),
        ClusterResizeUnsupported => InReports(|it| {
            it.want_shards(2);
            it.server(0).migration_starter = None;
        }),
        ClusterNoRoom => InReports(|it| {
            it.want_shards(2);
            it.server(0).free_bytes = Some(1);
        }),
        ClusterMarkedSlot => InReports(|it| it.server(0).table.marked_slot = Some(7)),
        ClusterResizeWaits => InReports(|it| {
            it.want_shards(2);
            it.server(0).replica_lag = 5;
        }),
        ClusterShardsDiffer => InReports(|it| it.pods[5].report.shards = 4),
        ClusterLibrariesDiffer => InReports(|it| {
            it.server(0).libraries = Some([("shop".into(), "hash".into())].into());
        }),
        ClusterShortWait => {
            InReports(|it| it.pods[1].report.redis = RedisState::Loading { open: false })
        }

        ClusterRedisUnusable => AtServers(|it| {
            servers::use_password(it);
            give_file(it, "HIVE_REDIS_PASSWORD_FILE", "another");
            it.start(0);
        }),
        RedisCannotStart => AtServers(|it| {
            it.options.redis_conf = "replicaof 127.0.0.1 1".into();
            it.start(0);
        }),
        UnsafeSetting => AtServers(|it| {
            start_first(it);
            send_to_first(it, &["CONFIG", "SET", "appendfsync", "no"]).unwrap();
        }),
        ReplayDenied => AtServers(|it| {
            servers::use_password(it);
            // The start script refuses such a user beside a new volume.
            it.start_until_complete();
            it.write_keys("key", 10);
            it.wait_until_recorded();
            it.kill(&[0]);
            it.options.redis_conf = "user default on >other ~* +get".into();
            it.start(0);
        }),
        ClusterVolumeUnusable => AtServers(|it| {
            start_first(it);
            it.nodes[0].kill(NodePart::Sidecar);
            let record = it.volume(0).join("redis-hive.record");
            let _ = fs::remove_file(&record);
            fs::create_dir(record).unwrap();
            it.start(0);
        }),
        ClusterVolumeUnseen => AtServers(|it| {
            it.options.sidecar_args = vec![format!("--data-dir={}", it.dir().display())];
            it.start(0);
        }),
        UsersMissing => AtServers(|it| {
            give_file(it, "HIVE_USERS_FILE", "user shop on >sesame +nonsense");
            it.start(0);
        }),
        UsersFile => AtServers(|it| {
            spoil_file(it, "HIVE_USERS_FILE", "user shop on >sesame", "user shop +nonsense");
        }),
        SecretFile => {
            AtServers(|it| spoil_file(it, "HIVE_SECRET_FILE", "the-secret-of-the-test", "short"))
        }
        ClusterShardsFile => AtServers(|it| spoil_file(it, "HIVE_SHARDS_FILE", "3", "three")),
        FileUnusable => AtServers(|it| {
            servers::start_with_tls(it, 100);
            give_file(it, "HIVE_REDIS_CA", "broken");
        }),
        CertificateEnds => AtServers(|it| servers::start_with_tls(it, 3)),
        CertificatesUnread => AtServers(servers::spoil_certificate_of_redis),
        RewriteFails => AtServers(servers::fail_a_rewrite),
        DataNotLoaded => AtServers(servers::hide_a_dump),
        ClusterReplicaUnguarded => AtServers(servers::take_a_right_from_a_replica),

        ClusterDiskFull | ClusterDiskFails => {
            InTest(servers::a_full_disk_is_the_cause_of_refused_writes)
        }
        MemoryFull | ClusterNoReplicas => {
            InTest(refusals::a_master_that_refuses_writes_has_no_writable_slots)
        }
        ClusterRescueFails => {
            InTest(confirmed_writes::a_replica_waits_until_its_master_has_saved_its_files)
        }
        ClusterLinkRefused => InTest(refusals::a_replica_with_another_password_names_that_cause),
        RedisOpen => InTest(
            credentials::a_redis_that_accepts_anyone_beside_a_password_is_a_problem_until_it_refuses_them,
        ),
        LoadIncomplete => {
            InTest(losses::transactions_survive_an_outage_whatever_the_user_default_may_do)
        }
ClientMemory | RedisFull | RedisRestarts => InTest(harmful_clients::status_names_what_clients_do_to_a_server),
RedisBusy => InTest(harmful_clients::a_stopping_master_with_an_endless_script_yields),
        ClusterDataLost => InTest(losses::a_takeover_by_an_old_copy_is_counted_logged_and_shown),
        ClusterIoThreads => {
            InTest(resize::status_names_the_cure_for_a_resize_with_io_threads_and_no_rights_are_left)
        }
        _ => panic!("no test provokes {code:?} in a cluster"),
    }
}

fn restart_master_without_its_replica(reports: &mut Reports) {
    reports.kill(3);
    reports.restart(2);
}

/// The highest pod of each shard is new, and gets this error from the other pod.
fn replace_highest_pods(reports: &mut Reports, error: &FetchError) {
    for shard in 0..3 {
        reports.pods[2 * shard].error = Some(error.clone());
        reports.make_new(2 * shard + 1);
    }
}

fn cluster_codes() -> impl Iterator<Item = Code> {
    Code::entries().iter().map(|entry| entry.code).filter(|code| code.occurs_in_cluster())
}

fn codes(status: &ClusterStatus) -> Vec<Code> {
    let find = |id: &str| cluster_codes().find(|code| code.entry().id == id).expect(id);
    status.diagnosis.iter().map(|it| find(&it.code)).collect()
}

/// The diagnosis explains exactly the texts that 0.3.0 had, and each has a section of the manual.
fn assert_is_explained(status: &ClusterStatus) {
    let texts = status.diagnosis.iter().map(|it| &it.text);
    assert!(texts.eq(status.problems.iter().chain(&status.warnings)), "{status:?}");
    assert!(status.diagnosis.iter().all(|it| it.manual.is_some()), "{status:?}");
}

#[test]
fn each_problem_has_a_provocation_and_those_in_reports_are_diagnosed() {
    for code in cluster_codes() {
        assert_ne!(code.entry().docs_link, "", "{code:?}");
        let Provocation::InReports(provoke) = provocation(code) else { continue };
        let mut reports = Reports::healthy();
        provoke(&mut reports);
        let status = reports.run_until(code);
        assert_is_explained(&status);
        assert_eq!(status.is_healthy(), code == Code::ClusterSameMachine, "{status}");
        assert!(status.diagnosis.iter().all(|it| !it.advice.contains("POD")), "{status:?}");
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_problems_that_a_sidecar_finds_at_its_server_are_diagnosed() {
    // Redis 8.8 replays its AOF whatever the user `default` may do.
    let Some((options, redis_server)) = options(&[VOLUMES]).zip(find_server("valkey")) else {
        return;
    };
    for code in cluster_codes() {
        let Provocation::AtServers(provoke) = provocation(code) else { continue };
        let mut cluster = Cluster::new(options.clone());
        cluster.options.redis_server.clone_from(&redis_server);
        provoke(&mut cluster);
        assert_is_explained(&cluster.wait_for_code(code, ""));
    }
}

#[test]
fn a_shard_that_waits_names_the_missing_pod_first_with_a_warning_before_the_commands() {
    let mut reports = Reports::healthy();
    restart_master_without_its_replica(&mut reports);
    let status = reports.settle();
    assert_eq!(codes(&status), [Code::ClusterPodMissing, Code::ClusterWaitsForMember]);
    let cause = &status.diagnosis[0];
    assert!(status.to_string().contains("shop-1-1 (missing)"), "{status}");
    assert_text("missing_pod", format!("{}\n{}", cause.text, cause.advice));
}

fn provoke(code: Code) -> Reports {
    let Provocation::InReports(provoke) = provocation(code) else { panic!("{code:?}") };
    let mut reports = Reports::healthy();
    provoke(&mut reports);
    reports
}

#[test]
fn a_pod_without_dns_claims_nothing_about_the_others() {
    let status = provoke(Code::ClusterDnsFails).settle();
    assert_eq!(codes(&status), [Code::ClusterDnsFails]);
    assert_text("without_dns", status.overview().join("\n"));
    // With a volume, the pod finds the others in the table of its Redis.
    let mut reports = Reports::healthy();
    reports.is_without_dns = true;
    assert!(reports.settle().is_healthy());
}

#[test]
fn a_normal_wait_is_progress_until_it_lasts_and_a_fault_never_is() {
    use Code::*;
    let waits = [ClusterShortWait, ClusterReplicaBehind, ClusterResizeWaits, ClusterShardsDiffer];
    for code in waits.into_iter().chain([ClusterPodMissing, ClusterNoRoom, ClusterRedisSilent]) {
        for is_new in [true, false] {
            let mut reports = provoke(code);
            reports.pods.iter_mut().for_each(|pod| pod.report.has_just_changed = is_new);
            let status = reports.run_until(code);
            let mut causes = status.diagnosis.iter().filter(|it| it.cause.is_none());
            assert_eq!(
                causes.all(|it| it.in_progress),
                is_new && waits.contains(&code),
                "{status}"
            );
        }
    }
}

#[test]
fn the_choice_between_a_disk_and_a_replica_never_deletes_the_pod_of_the_master() {
    let status = provoke(Code::ClusterIncomparable).run_until(Code::ClusterIncomparable);
    for problem in status.diagnosis.iter().filter(|it| it.code == "cluster-incomparable") {
        assert!(problem.advice.contains("`kubectl delete pod shop-0-1`"), "{problem:?}");
    }
}

#[test]
fn the_advice_for_a_shared_machine_does_not_move_the_last_pod_of_a_shard() {
    let mut reports = Reports::healthy();
    [0, 2].into_iter().for_each(|pod| reports.pods[pod].report.machine = "shared".into());
    reports.kill(1);
    let status = reports.run_until(Code::ClusterSameMachine);
    let warning = status.diagnosis.last().expect("the warning");
    assert!(warning.advice.contains("`kubectl delete pod shop-1-0`"), "{warning:?}");
}

#[test]
fn no_slots_move_while_a_replica_of_the_target_has_everysec() {
    let mut reports = Reports::healthy();
    reports.want_shards(2);
    reports.server(1).fsync = Some(Fsync::Everysec);
    let status = reports.settle();
    assert_eq!(codes(&status), [Code::ClusterResizeWaits], "{status}");
    assert_text("target_with_everysec", &status.problems[0]);
}

/// Such a replica waits for the disk of its master, so the master must not wait for it in turn.
#[test]
fn a_master_does_not_leave_its_shard_to_a_replica_of_an_older_version() {
    let mut reports = provoke(Code::ClusterIncomparable);
    reports.pods[1].report.version = 1;
    let status = reports.settle();
    assert!(!status.problems.iter().any(|it| it.starts_with("shop-0-0: ")), "{status}");
}

#[test]
fn each_missing_pod_explains_only_the_waits_of_its_own_shard() {
    let mut reports = Reports::healthy();
    reports.kill(1);
    restart_master_without_its_replica(&mut reports);
    let status = reports.settle();
    assert_text("two_missing_pods", status.problems.join("\n"));
}

#[test]
fn a_missing_pod_is_the_cause_of_a_lost_majority_and_of_a_resize_that_waits() {
    for consequence in [Code::ClusterNoMajority, Code::ClusterWaitsForAll] {
        let mut reports = provoke(consequence);
        let status = reports.settle();
        assert_eq!(codes(&status)[..2], [Code::ClusterPodMissing, consequence], "{status}");
    }
}

#[test]
fn no_name_is_guessed_for_a_member_of_a_shard_that_is_not_numbered() {
    for renamed in [0, 2] {
        let mut reports = Reports::healthy();
        reports.pods[renamed].report.member = "alpha".into();
        reports.kill(3);
        assert_text("unnamed_member", reports.settle().problems.join("\n"));
    }
}

#[test]
fn a_stuck_rollout_names_the_pods_to_delete_but_a_dead_machine_does_not() {
    for error in [FetchError::NoAnswer, FetchError::OtherSecret] {
        let mut reports = Reports::healthy();
        replace_highest_pods(&mut reports, &error);
        let status = reports.settle();
        let (cause, consequences) = status.diagnosis.split_first().expect("a problem");
        assert!(cause.advice.ends_with("`kubectl delete pod shop-0-0 shop-1-0 shop-2-0`."));
        let manual = "docs/cluster/troubleshooting.md#a-rollout-that-does-not-finish";
        assert_eq!(cause.manual.as_deref(), Some(manual));
        assert!(consequences.iter().all(|it| it.cause.is_some()), "{status}");
    }
    // The highest pods have restarted from their volumes, so the cluster has worked before.
    for (error, cause) in [
        (FetchError::NoAnswer, Code::ClusterPodMissing),
        (FetchError::OtherSecret, Code::ClusterRolloutStuck),
    ] {
        let mut reports = Reports::healthy();
        for shard in 0..3 {
            reports.pods[2 * shard].error = Some(error.clone());
            reports.restart(2 * shard + 1);
        }
        assert_eq!(codes(&reports.settle())[0], cause);
    }
}

#[test]
fn the_texts_of_older_and_newer_sidecars_are_shown_and_older_ones_get_ours() {
    let reports = Reports::healthy();
    let mut all: Vec<Report> = reports.pods.iter().map(|pod| pod.report.clone()).collect();
    all[1].add_wait(&Problem::with_text(Code::ClusterShortWait, "a".into()));
    all[1].add_problem(&Problem::with_text(Code::MemoryFull, "b".into()));
    all[1].add_problem(&Problem::with_text(Code::UsersFile, "c".into()));
    all[1].add_note(&Problem::with_text(Code::CertificateEnds, "d".into()));
    let ours = serde_json::to_value(&all[1]).unwrap();
    assert_eq!(
        json!([ours["waiting"], ours["warning"], ours["notes"]]),
        json!(["a", "b; c", ["d"]])
    );

    let (mut older, mut newer) = (ours.clone(), ours);
    older.as_object_mut().unwrap().remove("problems").unwrap();
    newer["problems"] = json!([
        {"code": "cluster-new", "text": "a", "more": 1},
        {"code": "cluster-newer", "text": "b; c"},
        {"code": "cluster-newest", "text": "d"},
    ]);
    for json in [older, newer] {
        all[1] = serde_json::from_value(json).unwrap();
        let status = ClusterStatus::from_reports(&all[0], 2, &all[1..].iter().collect::<Vec<_>>());
        assert_eq!(status.problems, ["shop-0-1: a", "shop-0-1: b; c"]);
        assert_eq!(status.warnings, ["shop-0-1: d"]);
        assert_eq!(codes(&status), [Code::ClusterOtherVersion; 3]);
    }
}
