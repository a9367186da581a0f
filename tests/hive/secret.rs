//! `--secret-file`: the secret can be changed at run time, and nodes without it stay outside.

use std::time::{Duration, Instant};

use hive_status::PeerStatus;
use hive_status::problem::Code;
use hive_test_support::files::SecretMount;
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys, write_keys};
use hive_test_support::snapshots::{Texts, has_words};
use hive_test_support::wait;
use hive_test_support::writer::WriterGroup;

use crate::helpers::checks::{assert_failover_works, assert_secret_not_leaked};
use crate::helpers::commands::{SECRET, secret_flag, write_file};
use crate::helpers::hive::{Hive, SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG};
use crate::helpers::problems::{
    problems_with, read_status, wait_for_first_problem, wait_for_status,
};

const NEW_SECRET: &str = "new-battery-staple-of-this-hive";

/// The file gets both secrets, then both in the other order, then only the new one.
#[test]
fn the_secret_is_changed_between_failovers() {
    // With a long timeout, a peer whose messages are refused would still count as reachable.
    let Some(mut hive) = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let mount = SecretMount::new(&[("secret", SECRET)]);
    hive.start_nodes(3, &[&format!("--secret-file={}", mount.path("secret").display())]);
    let keys = assert_failover_works(&mut hive, "first");
    let before = hive.wait_until_stable();
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 3);
    let steps = [&[SECRET, NEW_SECRET][..], &[NEW_SECRET, SECRET], &[NEW_SECRET]];
    for (changes, secrets) in (1..).zip(steps) {
        mount.swap(&[("secret", &secrets.join("\n"))]);
        for host in 1..=3 {
            wait::until(&format!("node {host} has read change {changes}"), || {
                hive.sidecar_log(host).matches("secrets_changed").count() == changes
            });
        }
        let changed_at = Instant::now();
        writers.wait_for(20);
        for host in 1..=3 {
            wait_for_status(&hive, host, "both peers are heard again", |status| {
                let is_heard = |peer: &&PeerStatus| {
                    let age = Duration::from_millis(peer.last_heard_ms.unwrap_or(u64::MAX));
                    peer.reachable && age < changed_at.elapsed()
                };
                status.peers.iter().filter(is_heard).count() == 2 && status.problems.is_empty()
            });
        }
    }
    hive.assert_stable_as(before);
    let written = writers.stop();
    written.assert_no_errors();
    assert_all_have_keys(&mut hive, before.leader, &[keys, written.acked].concat());
    assert_failover_works(&mut hive, "second");
    assert_secret_not_leaked(&mut hive, "battery-staple");
}

/// Node 4 has no secret, and node 5 has another one. Both wait, log why, and change nothing.
#[test]
fn nodes_without_the_secret_are_refused() {
    // A starting node waits for `--peer-timeout` before it tries to lead.
    let Some(mut hive) = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let secret = secret_flag(&hive);
    let before = hive.start_nodes(3, &[&secret]);
    let keys = write_keys(&hive, before.leader, "kept", 100, 2);
    let other_secret = write_file(&hive, "other-secret", NEW_SECRET);
    hive.start(4);
    hive.start_with(5, &["--secret-file", &other_secret], &[]);
    // All four have the same code, so only the sentences tell them apart.
    let mut texts = Texts::new("peers_with_other_secrets");
    for (host, peer, case) in [
        (4, before.leader, "at the node without a secret"),
        (5, before.leader, "at the node with another secret"),
        (before.leader, 4, "about the node without a secret"),
        (before.leader, 5, "about the node with another secret"),
    ] {
        let problem = wait::until(case, || {
            let status = read_status(&hive, host);
            let mut problems = problems_with(&status, Code::PeerRefused).map(|it| it.text.clone());
            // Until the peer has connected too, the text is a guess, which ends before it is logged.
            let log = hive.sidecar_log(host);
            problems.find(|it| has_words(it, &[&hive.ip(peer).to_string()]) && log.contains(it))
        });
        texts.add(case, problem);
    }
    for host in [before.leader, 5] {
        wait_for_first_problem(&hive, host, Code::PeerRefused);
    }
    wait::holds_for("the two stay outside", SHORT_PEER_TIMEOUT + Duration::from_secs(2), || {
        [4, 5].into_iter().all(|host| read_status(&hive, host).leader.is_none())
            && hive.agreement(&[1, 2, 3]) == Some(before)
    });
    let warnings = hive.sidecar_log(before.leader).matches("WARN").count();
    assert!(warnings <= 20, "{warnings} warnings about two nodes");
    assert_eq!(read_status(&hive, 4).master, None, "node 4 has learned the master");
    assert_has_keys(&hive, before.leader, &[1, 2, 3], &keys);
}
