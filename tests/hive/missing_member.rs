//! One of three members is down for good. In the persistent mode the volumes of the other two are
//! enough. Otherwise `status` names the member, and the step that ends the wait.

use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::dns::DnsFault;
use hive_test_support::files::repo_root;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait;

use crate::helpers::commands::{run_cli, secret_flag, wait_for_explanation};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but};
use crate::helpers::problems::{
    follow_advice, problem_text, read_status, wait_for_first_problem, wait_for_logged_problem,
    wait_for_problem, wait_until_healthy,
};
use crate::helpers::servers::{ENDLESS_SAVES, query_redis};
use crate::helpers::volumes::{
    DURABLE_FLAGS, WAIT_FOR_MEMBERS, assert_waits_for_person, kill_all, persistent_hive, recorded,
    require_volumes, wait_until_recorded,
};

/// Writes must work again this soon after the replica has its full sync on its disk.
const RESUME_LIMIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Role {
    Master,
    Replica,
}

/// Confirms some keys, and kills a replica. Returns the keys and that node.
fn lose_a_replica(hive: &mut Hive) -> (Vec<String>, u8) {
    put_with_retry(hive, 1, "probe", "x");
    let keys = write_keys(hive, 1, "all", 20, 2);
    let [_, dead] = all_but(hive.wait_until_stable().master);
    hive.kill(dead, NodePart::Both);
    (keys, dead)
}

/// Restarts the node with this role among the two that run.
fn restart(hive: &mut Hive, dead: u8, role: Role, part: NodePart) {
    let master = hive.wait_until_stable().master;
    let host = match role {
        Role::Master => master,
        Role::Replica => 6 - dead - master,
    };
    hive.kill(host, part);
    hive.restart(host, part);
}

fn assert_restarts_need_no_person(restarts: &[(Role, NodePart)], limit: Duration) {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    let (mut keys, dead) = lose_a_replica(&mut hive);
    let present = all_but(dead);
    for &(role, part) in restarts {
        // Only the two running members have these keys.
        keys.extend(write_keys(&hive, present[0], &format!("{role:?}:{part:?}"), 20, 1));
        restart(&mut hive, dead, role, part);
        let on_disk = [
            ("master_link_status", "up"),
            ("aof_rewrite_in_progress", "0"),
            ("aof_rewrite_scheduled", "0"),
        ];
        wait::within("the full sync is on the disk of the replica", LONG_TIMEOUT, || {
            present.into_iter().any(|host| {
                on_disk.iter().all(|(name, it)| hive.info_field(host, name).as_deref() == Some(it))
            })
        });
        let synced_at = Instant::now();
        put_with_retry(&hive, present[0], "probe", "x");
        let took = synced_at.elapsed();
        println!("{role:?}, {part:?}: a write works {took:.2?} after the full sync");
        assert!(took <= limit, "{role:?}, {part:?}: writes resume only after {took:?}");
        assert_all_have_keys(&mut hive, present[0], &keys);
    }
}

#[test]
fn writes_resume_after_the_replica_has_restarted_with_its_volume() {
    assert_restarts_need_no_person(&[(Role::Replica, NodePart::Both)], wait::TIMEOUT);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn writes_resume_within_seconds_after_any_restart() {
    let restarts = [NodePart::Both, NodePart::Redis]
        .map(|part| [Role::Replica, Role::Master].map(|role| (role, part)));
    assert_restarts_need_no_person(&restarts.concat(), RESUME_LIMIT);
}

/// The missing member was the master, and has a write that no replica has received.
#[test]
#[ignore = "a part of `tests/run all`"]
fn after_a_total_outage_two_volumes_start_by_themselves_and_the_third_follows() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    put_with_retry(&hive, 1, "probe", "x");
    let mut keys = write_keys(&hive, 1, "before", 20, 2);
    let missing = hive.wait_until_stable().master;
    let present = all_but(missing);
    present.into_iter().for_each(|host| hive.freeze(host, NodePart::Redis));
    query_redis::<()>(&hive, missing, "SET unconfirmed x");
    let offset = hive.info_counter(missing, "master_repl_offset");
    wait::until("the master records the write", || {
        recorded(&hive, missing, "offset") >= Some(offset)
    });
    kill_all(&mut hive);

    let restarted_at = Instant::now();
    present.into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    for host in present {
        wait_for_first_problem(&hive, host, Code::StartsSoon);
        let status = run_cli(&hive, host, &["status"]).unwrapped();
        let problem = problem_text(&hive, host, Code::StartsSoon);
        let names_wait =
            has_words(&problem, &["s", &format!("n{missing}")]) && status.contains("[starts-soon]");
        assert!(names_wait && !status.contains("start-without"), "{status}");
        let explanation = run_cli(&hive, host, &["explain"]).unwrapped();
        assert!(explanation.contains("[starts-soon]"), "{explanation}");
        wait_for_logged_problem(&hive, host, Code::StartsSoon);
    }
    hive.wait_until_stable_for(WAIT_FOR_MEMBERS + LONG_TIMEOUT);
    assert!(restarted_at.elapsed() >= WAIT_FOR_MEMBERS, "{:?}", restarted_at.elapsed());
    put_with_retry(&hive, present[0], "probe", "x");
    keys.extend(write_keys(&hive, present[0], "after", 20, 1));
    let name = format!(" n{missing}.");
    let text = wait_for_explanation(&hive, present[0], &[], &[&name]);
    let clause = text.split_inclusive([';', '.']).rfind(|it| it.ends_with(&name)).expect(&text);
    assert_text("start_without_a_member", clause.replace(&name, " [member].").trim());

    // The hive must remember its start until it has seen the copy, not only the sidecar.
    hive.restart(missing, NodePart::Sidecar);
    present.into_iter().for_each(|host| wait_for_problem(&hive, host, Code::RedisSilent, ""));
    hive.restart(missing, NodePart::Redis);
    wait_until_recorded(&hive, &[missing]);
    assert_ne!(hive.wait_until_stable().master, missing);
    assert_all_have_keys(&mut hive, missing, &keys);
    assert!(!query_redis::<bool>(&hive, missing, "EXISTS unconfirmed"));
    wait_for_problem(&hive, missing, Code::RescuedWrites, "-kept");
}

/// The records are from before the setting, as those in a snapshot are.
#[test]
#[ignore = "a part of `tests/run all`"]
fn with_wait_for_all_volumes_only_a_person_starts_without_a_member() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    let (keys, dead) = lose_a_replica(&mut hive);
    kill_all(&mut hive);
    hive.options_mut().sidecar_args.push("--wait-for-all-volumes".to_owned());
    all_but(dead).into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    assert_waits_for_person(&mut hive, dead);
    assert_all_have_keys(&mut hive, all_but(dead)[0], &keys);
}

/// Version 0.2.0 would leave the count as it is, and vote in later epochs.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_step_before_a_rollback_withdraws_every_count() {
    let manual = std::fs::read_to_string(repo_root().join("docs/operate/upgrade.md")).unwrap();
    let step = manual.lines().find(|line| line.contains("before you go back to a version 0.2.0"));
    let flag = step.expect("the manual has the step").split('`').find(|it| it.starts_with("--"));
    let Some(mut hive) = persistent_hive(&[]) else { return };
    put_with_retry(&hive, 1, "probe", "x");
    let counting =
        |hive: &Hive| (1..=3).filter_map(|it| recorded(hive, it, "counts-until")).count();
    wait::until("every volume counts", || counting(&hive) == 3);
    hive.options_mut().sidecar_args.push(flag.expect("the step names a flag").to_owned());
    for host in 1..=3 {
        hive.stop_gracefully(host, NodePart::Both);
        hive.restart(host, NodePart::Both);
        hive.wait_until_stable();
    }
    kill_all(&mut hive);
    assert_eq!(counting(&hive), 0);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_record_follows_a_new_epoch_and_withdraws_its_count_while_redis_rewrites() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    put_with_retry(&hive, 1, "probe", "x");
    let master = hive.wait_until_stable().master;
    let [rewriting, other] = all_but(master);
    let counts_until = |hive: &Hive| recorded(hive, rewriting, "counts-until");
    let follows_epoch = |hive: &Hive| {
        wait::until("the record counts until the present epoch", || {
            counts_until(hive).filter(|epoch| *epoch == read_status(hive, rewriting).epoch)
        })
    };
    let first_epoch = follows_epoch(&hive);
    wait::until("the replica has a key", || query_redis::<bool>(&hive, rewriting, "EXISTS probe"));
    for command in [ENDLESS_SAVES, "BGREWRITEAOF"] {
        query_redis::<()>(&hive, rewriting, command);
    }
    let (secret, name) = (secret_flag(&hive), format!("--member-name=n{other}"));
    // A copy that was lost counts again only in a new epoch.
    hive.remove(other);
    hive.start_with(other, &[&DURABLE_FLAGS[..], &[&secret, &name]].concat(), &[]);
    wait::until("the record follows a new epoch", || follows_epoch(&hive) > first_epoch);
    put_with_retry(&hive, master, "probe", "y");

    query_redis::<()>(&hive, rewriting, "CONFIG SET appendfsync everysec");
    wait::until("the record no longer says that the copy counts", || {
        recorded(&hive, rewriting, "offset").is_some() && counts_until(&hive).is_none()
    });
    assert_eq!(hive.info_counter(rewriting, "aof_rewrite_in_progress"), 1);
}

fn assert_status_names_the_missing_member(has_volumes: bool, role: Role) {
    let Some(mut hive) = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    if has_volumes && require_volumes(&hive).is_none() {
        return;
    }
    hive.options_mut().persistence = has_volumes;
    hive.options_mut().sidecar_args.extend(DURABLE_FLAGS.map(String::from));
    (1..=3).for_each(|host| hive.start_with(host, &[&format!("--member-name=n{host}")], &[]));
    wait_until_healthy(&hive, &[1, 2, 3]);
    let (keys, dead) = lose_a_replica(&mut hive);
    restart(&mut hive, dead, role, NodePart::Both);
    let present = all_but(dead);
    if matches!(role, Role::Replica) {
        hive.wait_until_stable();
    }
    for host in present {
        wait_for_first_problem(&hive, host, Code::WaitsForMembers);
        wait_for_problem(&hive, host, Code::WaitsForMembers, &format!("n{dead}: "));
        wait::until("the restarted node is named", || {
            let text = problem_text(&hive, host, Code::WaitsForMembers);
            present.iter().any(|it| has_words(&text, &[&hive.ip(*it).to_string()]))
        });
    }
    follow_advice(&mut hive, present[0], Code::WaitsForMembers, |hive| {
        hive.start_with(4, &[&format!("--member-name=n{dead}")], &[]);
    });
    put_with_retry(&hive, present[0], "probe", "x");
    assert_all_have_keys(&mut hive, present[0], &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn without_volumes_status_says_why_the_replica_in_sync_confirms_nothing() {
    assert_status_names_the_missing_member(false, Role::Replica);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn with_everysec_status_says_why_the_replica_in_sync_confirms_nothing() {
    assert_status_names_the_missing_member(true, Role::Replica);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn with_everysec_status_says_why_no_node_leads_after_the_master_has_restarted() {
    assert_status_names_the_missing_member(true, Role::Master);
}

/// DNS lists the pod of a dead machine until a person deletes that machine. The election forgets the
/// pod 30 s later, while its successor may still be Pending.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_dead_machine_is_named_until_its_pod_is_replaced() {
    let Some(mut hive) = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    for host in 1..=3 {
        let (pod, machine) =
            (format!("--pod-name=n{host}"), format!("--machine-name=worker-{host}"));
        let flags = [&DURABLE_FLAGS[..], &[&pod, &machine, "--namespace=shop"]].concat();
        hive.start_with(host, &flags, &[]);
    }
    wait_until_healthy(&hive, &[1, 2, 3]);
    let assert_is_named = |hive: &Hive, code, role: &str| {
        wait_for_first_problem(hive, 1, code);
        let text = run_cli(hive, 1, &["status"]).text;
        for command in ["kubectl delete node worker-3\n", "kubectl -n shop delete pvc data-n3 "] {
            assert!(text.contains(command), "{text}");
        }
        let row = text.lines().last().unwrap_or_default();
        assert!(row.starts_with("  n3 ") && row.contains(role), "{text}");
    };
    hive.kill(3, NodePart::Both);
    follow_advice(&mut hive, 1, Code::NodeSilent, |hive| {
        assert_is_named(hive, Code::NodeSilent, "silent");
        hive.dns().unlist(hive.ip(3));
    });
    wait::within("the address is forgotten", LONG_TIMEOUT, || {
        read_status(&hive, 1).peers.len() == 1
    });
    assert_is_named(&hive, Code::MemberMissing, "missing");
    follow_advice(&mut hive, 1, Code::MemberMissing, |hive| {
        hive.start_with(4, &[&DURABLE_FLAGS[..], &["--pod-name=n3"]].concat(), &[]);
    });
    assert_eq!(read_status(&hive, 1).missing, []);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_member_that_starts_without_dns_does_not_report_the_others_as_missing() {
    let Some(mut hive) = persistent_hive(&[]) else { return };
    // The others must not find it, as if its pod had a new address.
    hive.kill(3, NodePart::Both);
    hive.dns().unlist(hive.ip(3));
    wait::within("the address is forgotten", LONG_TIMEOUT, || {
        [1, 2].iter().all(|host| read_status(&hive, *host).peers.len() == 1)
    });
    hive.dns().set_fault(DnsFault::ServFail);
    hive.restart(3, NodePart::Both);
    wait::until("Redis has loaded its volume", || read_status(&hive, 3).redis.stored);
    wait_for_first_problem(&hive, 3, Code::WaitsForDns);
    let text = run_cli(&hive, 3, &["status", "--all"]).text;
    assert!(!text.contains("start-without") && !text.contains("missing"), "{text}");
    hive.dns().list(hive.ip(3));
    follow_advice(&mut hive, 3, Code::DnsFailing, |hive| hive.dns().set_fault(DnsFault::None));
    wait_until_healthy(&hive, &[1, 2, 3]);
}
