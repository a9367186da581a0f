//! The hook that runs before `helm rollback`, as the chart renders it, against nodes that report
//! their members.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;

use hive_status::{MembersStatus, Status};
use hive_test_support::dropping_server::{Ending, start_dropping_server};
use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::has_program;
use hive_test_support::process::{combined_output, run_command, run_for_stdout};
use hive_test_support::redis_server::unused_address;
use serde_json::{Value, json};

use crate::helm::{KUBE_VERSION, chart_objects, newest_helm};
use crate::objects::{as_slice, expect_str, of_kind};

const THREE: &str = "quorum: 2";
const FOUR: &str = "{quorum: 3, replicas: 4}";
const FIVE: &str = "{quorum: 3, replicas: 5}";

/// Answers one request as a node whose members have these suffixes. Returns its address.
fn start_node(members: &str, has_leader: bool) -> String {
    start_node_after(0, members, has_leader)
}

/// Like [`start_node`], but closes some connections first.
fn start_node_after(closed: usize, members: &str, has_leader: bool) -> String {
    let example = include_str!("../../support/status.json");
    let mut status: Status = serde_json::from_str(example).expect("the example is a status");
    let listed: Vec<_> = members.split_whitespace().map(|it| format!("redis-hive-{it}")).collect();
    let name = "redis-hive-0".to_owned();
    status.members =
        (!listed.is_empty()).then_some(MembersStatus { name, listed, counted: 3, in_force: true });
    status.leader = status.leader.filter(|_| has_leader);
    let body = serde_json::to_string_pretty(&status).expect("JSON");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a local address").to_string();
    std::thread::spawn(move || {
        listener.incoming().take(closed).for_each(drop);
        let (mut stream, _) = listener.accept().expect("a client");
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let request: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        assert!(request[0].starts_with("GET /status HTTP/1."), "{request:?}");
        write!(stream, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    });
    address
}

/// Runs the hook of the revision with these values. `client` is the image's program for HTTP.
/// Returns whether it has succeeded, and its output.
fn run_hook(client: &str, values: &str, nodes: &[String], retries: bool) -> Option<(bool, String)> {
    let objects = chart_objects(&newest_helm()?, values, KUBE_VERSION);
    let container = &hook(&objects)["spec"]["containers"][0];
    let programs = temp_dir();
    for program in [client, "timeout", "cat", "tr", "sed", "wc", "date", "sleep"] {
        let link = format!("ln -s \"$(command -v {program})\" {}", programs.display());
        run_for_stdout(Command::new("/bin/sh").args(["-c", &link]), b"");
    }
    let words: Vec<_> = as_slice(&container["command"]).iter().map(expect_str).collect();
    let variables = as_slice(&container["env"]).iter();
    let mut script = Command::new(words[0]);
    script.args(&words[1..]).env_clear().env("PATH", &programs);
    script.envs(variables.map(|it| (expect_str(&it["name"]), expect_str(&it["value"]))));
    script.env("NODES", nodes.join(" "));
    if !retries {
        script.env("RETRY_SECONDS", "0");
    }
    let output = run_command(&mut script, b"");
    Some((output.status.success(), combined_output(&output)))
}

fn allows_rollback(client: &str, values: &str, nodes: &[String]) -> Option<bool> {
    let (is_allowed, text) = run_hook(client, values, nodes, false)?;
    assert_eq!(text.contains("#undo-a-change-of-the-members"), !is_allowed, "{text}");
    Some(is_allowed)
}

fn hook(objects: &[Value]) -> &Value {
    let is_hook = |pod: &&Value| pod["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback";
    of_kind(objects, "Pod").find(is_hook).expect("the hook")
}

#[test]
fn a_rollback_changes_the_members_only_as_an_upgrade_may() {
    let witness = "{quorum: 2, replicas: 2, witness: {enabled: true}}";
    let shrinking = "{quorum: 2, replicas: 4, \
                     sites: {members: [redis-hive-0, redis-hive-1, redis-hive-2]}}";
    let cases: &[(&[&str], bool, &str, bool)] = &[
        (&["0 1 2"], true, THREE, true),
        (&["0 1 2 3 4"], true, THREE, false),
        (&["0 1 2 3"], true, THREE, false),
        (&["0 1 2 3"], true, shrinking, true),
        (&["0 1 2 at-another-site"], true, THREE, true),
        (&["0 1 2"], true, FOUR, true),
        (&["0 1 2"], true, FIVE, false),
        (&["0 1 2"], true, witness, false),
        (&["0 1 witness-0"], true, witness, true),
        (&["0 1 witness-0"], true, THREE, false),
        // A quorum is switched off or on.
        (&["0 1 2"], true, "kind: StatefulSet", true),
        (&["0 1 2"], true, "{kind: StatefulSet, replicas: 1}", false),
        (&[""], true, FIVE, true),
        // A rollout is not complete, or has stopped the hive.
        (&["0 1 2 3", "0 1 2"], true, THREE, true),
        (&["0 1 2 3", "0 1 2"], true, FIVE, false),
        (&["0 1 2"], false, FIVE, true),
    ];
    for client in ["wget", "bash"].into_iter().filter(|client| has_program(client)) {
        for (running, has_leader, values, expected) in cases {
            let nodes: Vec<_> = running.iter().map(|it| start_node(it, *has_leader)).collect();
            let Some(allowed) = allows_rollback(client, values, &nodes) else { return };
            assert_eq!(allowed, *expected, "{client}: from {running:?} to {values}");
        }
    }
}

#[test]
fn a_node_that_does_not_answer_neither_stops_nor_skips_the_check() {
    for client in ["wget", "bash"].into_iter().filter(|client| has_program(client)) {
        let absent = [unused_address().to_string()];
        let Some(alone) = allows_rollback(client, THREE, &absent) else { return };
        assert!(alone, "{client}");
        for (members, expected) in [("0 1 2 3", false), ("", true)] {
            let nodes = [start_dropping_server(Ending::Close), start_node(members, true)];
            assert_eq!(allows_rollback(client, THREE, &nodes), Some(expected), "{client}");
        }
    }
}

#[test]
fn a_node_that_answers_only_the_third_request_is_checked() {
    let nodes = [start_node_after(2, "0 1 2 3", true)];
    let Some((is_allowed, text)) = run_hook("bash", THREE, &nodes, true) else { return };
    assert!(!is_allowed && text.contains("#undo-a-change-of-the-members"), "{text}");
}

#[test]
fn a_mesh_that_drops_the_connections_of_the_hook_stops_the_rollback() {
    for client in ["wget", "bash"].into_iter().filter(|client| has_program(client)) {
        for ending in [Ending::Close, Ending::Reset] {
            let nodes = [unused_address().to_string(), start_dropping_server(ending)];
            let Some((is_allowed, text)) = run_hook(client, THREE, &nodes, false) else { return };
            assert!(!is_allowed && text.contains("#in-a-service-mesh"), "{client}: {text}");
        }
    }
}

#[test]
fn the_network_policy_admits_the_hook() {
    let Some(helm) = newest_helm() else { return };
    let objects = chart_objects(&helm, THREE, KUBE_VERSION);
    let policy = of_kind(&objects, "NetworkPolicy").next().expect("a policy");
    let rule = json!({
        "from": [{"podSelector": {"matchLabels": hook(&objects)["metadata"]["labels"]}}],
        "ports": [{"protocol": "TCP", "port": 6391}],
    });
    assert!(as_slice(&policy["spec"]["ingress"]).contains(&rule), "{policy}");
}
