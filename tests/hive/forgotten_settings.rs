//! A chart that cannot see Kubernetes lets forgotten values through, so the status has to name them.

use hive_status::Status;
use hive_status::problem::Code;
use hive_test_support::keys::{assert_all_have_keys, write_keys};

use crate::helpers::hive::{Hive, LONG_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG};
use crate::helpers::problems::{
    follow_advice, read_status, wait_for_first_problem, wait_for_status, wait_until_healthy,
};

/// Starts the pod of a StatefulSet that has the last digit of `host` in its name.
fn start_member(hive: &mut Hive, host: u8, sync_replicas: u8) {
    let [pod, name] = ["pod", "member"].map(|it| format!("--{it}-name=n{}", host % 10));
    let sync = format!("--sync-replicas={sync_replicas}");
    hive.start_with(host, &["--quorum=2", "--members=n1,n2,n3", &pod, &name, &sync], &[]);
}

fn durable_hive() -> Option<Hive> {
    let mut hive = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG])?;
    (1..=3).for_each(|host| start_member(&mut hive, host, 1));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    wait_until_healthy(&hive, &[1, 2, 3]);
    Some(hive)
}

#[test]
fn every_pod_names_a_deployment_beside_the_statefulset() {
    let Some(mut hive) = durable_hive() else { return };
    let keys = write_keys(&hive, 1, "before", 20, 2);
    for host in 4..=6 {
        hive.start_with(host, &[&format!("--pod-name=extra-{host}")], &[]);
    }
    (1..=6).for_each(|host| wait_for_first_problem(&hive, host, Code::SecondWorkload));
    follow_advice(&mut hive, 1, Code::SecondWorkload, |hive| {
        (4..=6).for_each(|host| hive.delete_pod(host));
    });
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_rollout_without_sync_replicas_is_reported_until_the_setting_is_back() {
    let Some(mut hive) = durable_hive() else { return };
    let warns = |status: &Status| status.warnings.iter().any(|it| it.is(Code::ModeLowered));
    let roll_out = |hive: &mut Hive, hosts: [u8; 3], sync_replicas| {
        for host in hosts {
            hive.delete_pod(host - 10);
            start_member(hive, host, sync_replicas);
            hive.wait_until_stable_for(LONG_TIMEOUT);
        }
        wait_until_healthy(hive, &hosts);
    };
    assert!(!warns(&read_status(&hive, 1)));
    roll_out(&mut hive, [11, 12, 13], 0);
    // The last pod has never met a pod with the setting.
    wait_for_status(&hive, 13, "it warns", warns);
    roll_out(&mut hive, [21, 22, 23], 1);
    assert!((21..=23).all(|host| !warns(&read_status(&hive, host))));
}
