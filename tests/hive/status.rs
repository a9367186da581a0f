//! What `redis-hive status`, `redis-hive explain` and `/metrics` show of a real hive.

use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::{Code, ProblemInfo};
use hive_status::{PeerStatus, Status, Transition, TransitionKind};
use hive_test_support::keys::write_keys;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{exe, run_for_stdout};
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{http, metrics, promql, wait};

use crate::helpers::checks::assert_hive_works;
use crate::helpers::commands::{
    CliOutput, assert_succeeds, cli_command, refusal, run_cli, secret_flag, wait_for_explanation,
};
use crate::helpers::hive::{Hive, SHORT_PEER_TIMEOUT_FLAG};
use crate::helpers::problems::{
    has_problem, problems_with, read_status, wait_for_first_problem, wait_for_problem,
    wait_for_status, wait_until_healthy,
};
use crate::helpers::servers::{open, query, query_redis};
use crate::helpers::switchover::wait_until_leader_has_heard_all;

/// Two data nodes and a witness; then a third data node comes and goes.
#[test]
#[ignore = "a part of `tests/run all`"]
fn hives_of_every_size_are_healthy() {
    let Some(mut hive) = Hive::with_nodes(2) else { return };
    hive.start_witness(3);
    wait_until_healthy(&hive, &[1, 2, 3]);
    hive.start(4);
    hive.wait_until_stable();
    wait_until_healthy(&hive, &[1, 2, 3, 4]);
    // DNS still lists a stopped node for a while.
    hive.stop_gracefully(4, NodePart::Both);
    wait::holds_for("no node misses the stopped one", Duration::from_secs(3), || {
        (1..=3).all(|host| run_cli(&hive, host, &["status"]).code == Some(0))
    });
    hive.remove(4);
    wait_until_healthy(&hive, &[1, 2, 3]);
}

/// A sidecar that finds a running Redis must know as much about it as the first sidecar did.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_hive_is_healthy_after_its_sidecars_have_restarted() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    for host in 1..=3 {
        hive.kill(host, NodePart::Sidecar);
        hive.restart(host, NodePart::Sidecar);
        hive.wait_until_stable();
        wait_until_healthy(&hive, &[1, 2, 3]);
    }
    assert_hive_works(&mut hive);
}

#[test]
fn a_wrong_password_is_reported_before_its_consequences() {
    let Some(mut hive) = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    hive.start_with(1, &[], &["--requirepass", "sesame"]);
    wait_for_problem(&hive, 1, Code::NoLeader, "");
    wait_for_first_problem(&hive, 1, Code::RedisLogin);
}

/// The table must never show two masters.
#[test]
fn a_dead_master_is_shown_as_silent_as_soon_as_there_is_a_new_one() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let (dead, follower) = (hive.ip(before.master), hive.follower(before));
    hive.kill(before.master, NodePart::Both);
    let table = wait::until("the status shows another master", || {
        let output = run_cli(&hive, follower, &["status", "--all"]).text;
        let master = output.lines().find_map(|line| line.strip_prefix("master "))?;
        (!master.contains(&dead.to_string()) && !master.starts_with("none")).then(|| output.clone())
    });
    let mut rows = table.lines().map(|line| line.trim_start_matches(['*', ' ']));
    let row = rows.find(|row| row.starts_with(&format!("{dead} "))).expect(&table);
    assert!(row.contains(" silent ") && !row.contains("in sync"), "{table}");
    let peer = read_status(&hive, follower).peers.into_iter().find(|peer| peer.addr.ip() == dead);
    let redis = peer.and_then(|peer| peer.redis).expect("the dead node is listed");
    assert!(!redis.up && !redis.current, "{redis:?}");
}

/// The part of `status --all` that is the same at every node, without the lag, which changes
/// between two requests.
fn common_status_text(text: &str) -> String {
    let without_lag = |line: &str| match line.split_once(" replica ") {
        Some((row, rest)) => {
            format!("{row} replica {}", rest.split_whitespace().next().unwrap_or_default())
        }
        None => line.to_owned(),
    };
    let common = text.lines().take_while(|line| !line.contains("--http"));
    common.map(without_lag).collect::<Vec<_>>().join("\n")
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn every_node_shows_the_same_status_and_a_dead_node_is_missed_until_it_is_replaced() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let table = wait::until("all nodes show the same healthy hive", || {
        let outputs = [1, 2, 3].map(|host| run_cli(&hive, host, &["status", "--all"]));
        let expected = common_status_text(&outputs[0].text);
        let is_expected =
            |it: &CliOutput| it.code == Some(0) && common_status_text(&it.text) == expected;
        outputs.iter().all(is_expected).then(|| outputs[0].text.clone())
    });
    assert!(table.contains(": healthy\n"), "{table}");
    let rows = table.lines().filter(|line| line.ends_with(" B") || line.ends_with('-'));
    assert_eq!(rows.count(), 3, "{table}");

    // A heartbeat that is delayed looks like a clock that is behind.
    let status = wait::until("the clocks of the peers agree", || {
        let status: Status =
            serde_json::from_str(&run_cli(&hive, 1, &["status", "--json"]).text).ok()?;
        let agrees = |peer: &PeerStatus| peer.clock_ahead_ms.is_some_and(|ms| ms.abs() < 1_000);
        status.peers.iter().all(agrees).then_some(status)
    });
    for peer in &status.peers {
        assert_eq!(peer.version.as_deref(), Some(env!("CARGO_PKG_VERSION")));
        assert!(
            peer.redis.as_ref().is_some_and(|it| it.current && it.version.is_some()),
            "{peer:?}"
        );
    }
    assert!(status.redis.memory.is_some_and(|it| it.used > 0 && it.system > 0), "{status:?}");

    let dead = hive.follower(before);
    hive.kill(dead, NodePart::Both);
    wait_for_first_problem(&hive, before.leader, Code::NodeSilent);
    let table = run_cli(&hive, before.leader, &["status", "--all"]).text;
    assert!(table.contains(&format!("{}  silent", hive.ip(dead))), "{table}");
    assert!(table.contains("  so: "), "{table}");
    assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");

    // A Deployment replaces the pod of a dead machine, and DNS lists both pods.
    hive.start(4);
    hive.wait_until_stable();
    let running = hive.running_hosts();
    wait_until_healthy(&hive, &running);
    // Otherwise a node reports an address that it has never heard after ten seconds.
    wait::holds_for("the new node does not miss the dead one", Duration::from_secs(11), || {
        !has_problem(&read_status(&hive, 4), Code::NodeSilent)
    });
}

/// One Redis starts as a master. Only its own sidecar can see that, and tells the others.
#[test]
#[ignore = "a part of `tests/run all`"]
fn every_node_reports_the_problem_of_one_node() {
    let Some(mut hive) = Hive::with_nodes(2) else { return };
    hive.start_with(3, &[], &["--replicaof", "no", "one"]);
    hive.wait_until_stable();
    let unfenced = IpAddr::from(hive.ip(3));
    for host in 1..=3 {
        wait_for_status(&hive, host, "only node 3 has a problem", |status| {
            let peers = status.peers.iter().map(|peer| (peer.addr.ip(), &peer.troubles));
            let mut nodes = peers.chain([(status.node, &status.troubles)]);
            problems_with(status, Code::NoBootFence).any(|problem| problem.nodes == [unfenced])
                && nodes.all(|(ip, troubles)| match ip == unfenced {
                    true => troubles.iter().any(|trouble| trouble == "boot_fence"),
                    false => troubles.is_empty(),
                })
        });
        let command = cli_command(&hive, host, &["status", "--all"]);
        let text = refusal(command);
        assert!(has_words(&text, &[Code::NoBootFence.entry().id, &unfenced.to_string()]), "{text}");
    }
}

#[test]
fn nodes_are_shown_and_addressed_by_their_names() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    for host in 1..=3 {
        let flags = [format!("--pod-name=redis-{host}"), format!("--machine-name=worker-{host}")];
        hive.start_with(host, &[&flags[0], &flags[1]], &[]);
    }
    let before = hive.wait_until_stable();
    for host in 1..=3 {
        wait::until(&format!("node {host} knows all names"), || {
            let json = run_cli(&hive, host, &["status", "--json"]).text;
            (1..=3).all(|it| {
                json.contains(&format!("redis-{it}")) && json.contains(&format!("worker-{it}"))
            })
        });
    }
    let table = run_cli(&hive, 1, &["status", "--all"]).text;
    let master_line =
        format!("\nmaster redis-{} ({})", before.master, hive.redis_addr(before.master));
    assert!(table.contains(&master_line), "{table}");

    // `--http` takes a name too, which the node in `HIVE_HTTP` resolves. Case is ignored.
    let to = hive.follower(before);
    wait_until_leader_has_heard_all(&mut hive);
    let mut command = Command::new(exe());
    command.env("HIVE_HTTP", hive.http_addr(before.leader).to_string()).stdin(Stdio::null());
    command.args(["switchover", "--http", &format!("redis-{to}"), "--to", &format!("REDIS-{to}")]);
    assert_succeeds(command);
    assert_eq!(hive.wait_until_stable().master, to);
    assert_text(
        "switchover_to_an_unknown_name",
        refusal(cli_command(&hive, 1, &["switchover", "--to", "redis-7"])),
    );
    // Only the old leader logs the steps of a switchover.
    let log = hive.sidecar_log(before.leader);
    assert!(log.contains(&format!("redis-{to} (")), "{log}");
}

/// The user is younger than the regular comparison of the servers.
#[test]
fn a_switchover_warns_of_a_lost_user_and_clients_of_all_nodes_are_listed() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let secret = secret_flag(&hive);
    let before = hive.start_nodes(2, &[&secret]);
    let follower = hive.follower(before);
    let mut client = open(&hive, hive.write_addr(before.master));
    query::<()>(&mut client, "CLIENT SETNAME cart").expect("a name");
    wait::until("the other node lists the client", || {
        let text = run_cli(&hive, follower, &["clients"]).unwrapped();
        let has_heading = has_words(&text, &["1", &hive.ip(before.master).to_string()]);
        if has_heading && text.ends_with(" cart") { Ok(()) } else { Err(text) }
    });

    wait_until_leader_has_heard_all(&mut hive);
    query_redis::<()>(&hive, before.master, "ACL SETUSER bob on nopass +get");
    let text = assert_succeeds(cli_command(&hive, follower, &["switchover"]));
    assert!(has_words(&text, &["warning", "bob"]), "{text}");
}

/// Every node names the old and the new master, the kind of change, its duration and what was lost.
/// The new leader also names the candidates and the votes.
#[test]
fn every_node_explains_and_counts_a_failover_and_a_switchover() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let first = hive.wait_until_stable();
    write_keys(&hive, first.leader, "kept", 100, 2);
    // The snapshots of the command's unit tests have its sentences.
    let wait_for_change =
        |hive: &Hive, host, args: &[&str], hosts: [u8; 2], kind: TransitionKind| {
            let [from, to] = hosts.map(|it| hive.redis_addr(it));
            let change = wait::until("the journal has the change and its loss", || {
                let (_, journal) = http::get(hive.http_addr(host), "/transitions", TIMEOUT).ok()?;
                let mut changes =
                    serde_json::from_str::<Vec<Transition>>(&journal).expect(&journal).into_iter();
                changes.rfind(|it| {
                    (it.kind, it.from, it.to) == (kind, Some(from), Some(to))
                        && it.took_ms.is_some()
                        && it.bytes_given_up.is_some()
                })
            });
            wait_for_explanation(
                hive,
                host,
                args,
                &[kind.as_str(), &from.to_string(), &to.to_string()],
            );
            change
        };

    hive.kill(first.master, NodePart::Redis);
    let second = hive.wait_until_stable();
    hive.restart(first.master, NodePart::Redis);
    wait_until_leader_has_heard_all(&mut hive);
    let failover = [first.master, second.master];
    for host in 1..=3 {
        wait_for_change(&hive, host, &[], failover, TransitionKind::Failover);
    }
    let election = wait_for_change(&hive, second.leader, &[], failover, TransitionKind::Failover);
    assert!(
        !election.offers.is_empty() && !election.votes.is_empty() && election.phases.len() >= 2,
        "{election:?}"
    );

    let args = ["switchover", "--by", "Ada", "--reason", "new kernel"];
    assert_succeeds(cli_command(&hive, second.leader, &args));
    let third = hive.wait_until_stable();
    for host in 1..=3 {
        let change = wait_for_change(
            &hive,
            host,
            &[],
            [second.master, third.master],
            TransitionKind::Switchover,
        );
        assert!(change.bytes_given_up == Some(0) && change.held_us.is_some(), "{change:?}");
        // Only one node has received the request, so the others have to ask it.
        wait_for_explanation(&hive, host, &[], &["(planned)", "Ada", "(new kernel)"]);
        wait_for_change(
            &hive,
            host,
            &[&second.epoch.to_string()],
            failover,
            TransitionKind::Failover,
        );
        assert_metrics_count_both_changes(&hive, host);
    }
    let text = refusal(cli_command(&hive, 1, &["explain", "999"]));
    assert!(has_words(&text, &["999", &third.epoch.to_string()]), "{text}");
}

/// `/metrics` also has exactly the documented metrics, and `promtool` finds no fault in it.
#[track_caller]
fn assert_metrics_count_both_changes(hive: &Hive, host: u8) {
    let expected = [
        "redis_hive_failover_duration_seconds_count 1",
        "redis_hive_switchover_duration_seconds_count 1",
        "redis_hive_redis_up 1",
        "redis_hive_peers{state=\"reachable\"} 2",
    ];
    let page = wait::until(&format!("node {host} serves {expected:?}"), || {
        let (code, page) =
            http::get(hive.http_addr(host), "/metrics", TIMEOUT).expect("a response");
        let is_complete = expected.iter().all(|sample| page.lines().any(|line| line == *sample));
        if code == 200 && is_complete { Ok(page) } else { Err(page) }
    });
    metrics::assert_as_documented(&page);
    assert_queries_match_metrics(&page);
    if let Some(promtool) = find_tool("promtool") {
        let mut check = Command::new(promtool);
        assert_eq!(run_for_stdout(check.args(["check", "metrics"]), page.as_bytes()), "");
    }
}

/// The metrics, labels and values that the alerts and the dashboard query exist in this response of
/// `/metrics`.
#[track_caller]
fn assert_queries_match_metrics(page: &str) {
    let (served, documented) = (metrics::parse_metrics(page), metrics::documented_metrics());
    // A metric may have no sample, such as the one for certificates in a hive without TLS.
    let labels_of = |name: &str| {
        let labels = served.get(name)?.labels.clone();
        labels.or_else(|| documented[name].labels.clone())
    };
    // A response has only the current problems, so all possible ones are added.
    let problem = |entry: &ProblemInfo| {
        let (code, level) = (entry.id, entry.severity.as_str());
        format!("redis_hive_problem{{code=\"{code}\",level=\"{level}\"}} 1\n")
    };
    let page = &Code::entries().iter().map(problem).chain([page.to_owned()]).collect::<String>();
    let faults = promql::all_queries().into_iter().flat_map(|query| {
        let unknown = promql::unknown_values(&query, page);
        promql::validate_query(&query, labels_of).into_iter().chain(unknown)
    });
    assert_eq!(faults.collect::<Vec<_>>(), [""; 0], "{page}");
}
