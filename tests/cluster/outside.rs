//! A Redis that only its own pod can use, or from which no replica may copy: never ready and never
//! master while another one can be, and the reason is named.

use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::client::password_auth;
use hive_test_support::files::SecretMount;
use hive_test_support::hive::{TestHive, http_code};
use hive_test_support::process::exe;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::NodePart;

use super::access::query_redis;
use super::asks::run_cli;
use super::health::{wait_for_cause, wait_until_healthy};
use super::namespace::enter_namespaces;

/// For Redis 127.0.0.0/8 is its own machine, so its protected mode shows only at other addresses. In a
/// network namespace of its own the loopback device may have any.
const NETWORK: [u8; 3] = [10, 77, 0];
const NETWORK_SETUP: &str = "ip address add 10.77.0.1/24 dev lo";
const HIVE_SECRET: &str = "secret-of-the-hive-in-this-test";

fn is_ready(hive: &TestHive, host: u8) -> bool {
    http_code(hive.ip(host), "/readyz") == 200
}

/// What a node says, as if no line were broken.
fn unwrapped_status(hive: &TestHive, host: u8) -> String {
    run_cli(hive, host, &["status"]).text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn run_check(ip: Ipv4Addr, local: &str) -> String {
    let mut command = Command::new(exe());
    command.args(["check", "--peer", "10.77.0.1", "--redis", local, "--advertise"]);
    let output = command.arg(ip.to_string()).stdin(Stdio::null()).output().expect("check");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn what_only_its_own_pod_can_use_is_not_ready_and_no_master() {
    // At other addresses than 127.0.0.0/8 a switchover needs a secret.
    if !enter_namespaces(NETWORK_SETUP, &[("HIVE_SECRET", HIVE_SECRET)]) {
        return;
    }
    let secret = SecretMount::new(&[("secret", HIVE_SECRET)]);
    let file = secret.path("secret").display().to_string();
    let hive = TestHive::with_options(2, |options| {
        options.network = Some(NETWORK);
        options.sidecar_args = vec!["--secret-file".into(), file];
    });
    let Some(mut hive) = hive else { return };
    if hive.is_too_old("protected mode does not apply beside `bind`") {
        return;
    }
    let users = hive.dir().join("users.acl");
    std::fs::write(&users, "user app on >of-the-app ~* +@all\n").expect("a file");
    let users = users.display().to_string();
    let restricted: [(u8, &str, &[&str], &str); 3] = [
        (3, "127.0.0.3", &[], "bind 127.0.0.3"),
        (4, "127.0.0.4 10.77.0.4", &["--protected-mode", "yes"], "protected-mode yes"),
        (
            5,
            "127.0.0.5 10.77.0.5",
            &["--protected-mode", "yes", "--aclfile", &users],
            "a rule `user default` in",
        ),
    ];
    for (host, bind, more, _) in &restricted {
        let local = format!("127.0.0.{host}:6379");
        let mut redis = vec!["--bind"];
        redis.extend(bind.split(' '));
        redis.extend(*more);
        hive.start_with(*host, &["--redis", &local], &redis).expect("start a node");
    }
    for (host, _, _, expected) in &restricted {
        wait::until("its copy is current", || hive.is_in_sync(*host));
        wait::until(expected, || unwrapped_status(&hive, *host).contains(expected));
        let found = run_check(hive.ip(*host), &format!("127.0.0.{host}:6379"));
        assert!(found.contains(expected), "{expected}: {found}");
    }
    // As a rollout sees it: the first such pod ends it.
    let all = |hive: &TestHive| (1..=5).map(|host| is_ready(hive, host)).collect::<Vec<_>>();
    wait::holds_for("only the others are ready", Duration::from_secs(4), || {
        all(&hive) == [true, true, false, false, false]
    });
    let before = hive.agreement(&[1, 2]).expect("a leader");
    let refused = run_cli(&hive, 3, &["switchover", "--to", "10.77.0.4"]);
    assert!(refused.text.contains("other nodes cannot use the Redis of"), "{refused:?}");
    assert_eq!(run_cli(&hive, 5, &["switchover"]).code, Some(0));
    let moved = wait::until("the other one leads", || {
        hive.agreement(&[1, 2]).filter(|now| now.master == 3 - before.master)
    });
    hive.kill(moved.master, NodePart::Both).expect("kill");
    let last = 3 - moved.master;
    wait::until("the last one that is fit leads", || {
        hive.agreement(&[last, 3, 4, 5]).filter(|now| now.master == last)
    });
    wait::holds_for("and stays", Duration::from_secs(3), || {
        is_ready(&hive, last)
            && hive.agreement(&[last, 3, 4, 5]).is_some_and(|now| now.master == last)
    });
}

/// The sidecar stays logged in, and so do the replicas.
#[test]
fn a_master_whose_password_was_changed_by_hand_is_replaced() {
    let Some(mut hive) = TestHive::with_options(3, |options| options.auth = password_auth()) else {
        return;
    };
    let before = hive.wait_until_stable();
    let mut connection = hive.connect(hive.redis_addr(before.master)).expect("its Redis");
    let mut set = |password: &str| {
        let mut command = redis::cmd("CONFIG");
        command.arg("SET").arg("requirepass").arg(password);
        command.exec(&mut connection).expect("it is set");
    };
    set("changed-by-hand");
    let others: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    wait::within("another one is master", Duration::from_secs(40), || {
        hive.agreement(&[1, 2, 3]).filter(|now| others.contains(&now.master))
    });
    wait::until("the reason is told", || {
        let reported = unwrapped_status(&hive, before.master);
        reported.contains("only its own pod") && reported.contains("requirepass")
    });
    assert!(!is_ready(&hive, before.master));
    assert!(others.iter().all(|host| is_ready(&hive, *host)));
    set("correct-horse");
    wait::until("it is ready again", || is_ready(&hive, before.master));
}

#[test]
fn a_redis_that_refuses_replicas_serves_only_while_no_other_can() {
    let Some(mut hive) = TestHive::empty(|options| {
        options.auth = password_auth();
        options.sidecar_args = vec!["--redis-username=hive".into()];
    }) else {
        return;
    };
    let usable = ["--user", "hive", "on", ">correct-horse", "~*", "&*", "+@all"];
    let acl_without_sync = [&usable[..], &["-psync", "-sync"]].concat();
    let reason = "may not run PSYNC";
    hive.start_with(1, &[], &[&usable[..], &["-replconf"]].concat()).expect("start");
    wait::until("a single node is ready", || is_ready(&hive, 1));
    wait_for_cause(&hive, 1, "no replica can copy");
    assert!(unwrapped_status(&hive, 1).contains("may not run REPLCONF") && is_ready(&hive, 1));
    query_redis(&hive, 1, &["ACL", "SETUSER", "hive", "+replconf"]);
    hive.start_with(3, &["--priority", "200"], &usable).expect("start");
    wait_until_healthy(&hive, &[1, 3]);

    // Node 2 would win an election against node 3 by its priority.
    hive.start_with(2, &[], &acl_without_sync).expect("start");
    let before = hive.wait_until_stable();
    wait::until(reason, || unwrapped_status(&hive, 2).contains(reason));
    let only_two = || (1..=3).all(|host| is_ready(&hive, host) == (host != 2));
    wait::until("only node 2 is not ready", only_two);
    wait::until("the others know it", || {
        [1, 3].iter().all(|host| unwrapped_status(&hive, *host).contains("needs attention"))
    });
    let refused = run_cli(&hive, 1, &["switchover", "--to", &hive.ip(2).to_string()]);
    assert!(refused.text.contains("other nodes cannot use the Redis of"), "{refused:?}");
    // A Redis with all rights is tested once.
    let stats = query_redis(&hive, 3, &["INFO", "commandstats"]);
    let stats: String = redis::from_redis_value(stats).expect("text");
    let psync = stats.lines().find_map(|line| line.strip_prefix("cmdstat_psync:"));
    let counts = psync.expect("a test").split(',').filter_map(|field| {
        field.strip_prefix("calls=").or(field.strip_prefix("rejected_calls="))?.parse::<u32>().ok()
    });
    assert_eq!(counts.sum::<u32>(), 1, "{psync:?}");
    assert_eq!(query_redis(&hive, 3, &["ACL", "LOG"]), redis::Value::Array(Vec::new()));

    hive.kill(before.master, NodePart::Both).expect("kill");
    let usable = hive.wait_until_stable().master;
    assert_ne!(usable, 2);
    hive.kill(usable, NodePart::Both).expect("kill");
    assert_eq!(hive.wait_until_stable().master, 2);
    wait::until("the last node is ready", || is_ready(&hive, 2));
}
