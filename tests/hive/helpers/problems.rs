//! Reads the status of a node, and waits for the problems that it reports.

use hive_status::data_set::DataSetStatus;
use hive_status::problem::Code;
use hive_status::{Diagnosis, ReportedRole, Status};
use hive_test_support::wait;

use crate::helpers::commands::run_cli;
use crate::helpers::hive::{Hive, LONG_TIMEOUT};

/// `/status` of a node. Waits until the node answers.
#[track_caller]
pub fn read_status(hive: &Hive, host: u8) -> Status {
    let json = wait::until(&format!("node {host} answers"), || hive.status(host));
    serde_json::from_value(json).expect("the status is valid")
}

/// Waits until the status of a node fulfils a condition, and returns that status.
#[track_caller]
pub fn wait_for_status(
    hive: &Hive,
    host: u8,
    description: &str,
    condition: impl Fn(&Status) -> bool,
) -> Status {
    wait::until(&format!("node {host}: {description}"), || {
        Some(read_status(hive, host)).filter(&condition)
    })
}

/// Waits until three nodes agree on a data set with this origin.
#[track_caller]
pub fn wait_for_data_set(hive: &Hive, origin: &str, has_loss: bool) -> DataSetStatus {
    wait::within(&format!("the origin is {origin}, with a loss: {has_loss}"), LONG_TIMEOUT, || {
        let all = [1, 2, 3].map(|host| read_status(hive, host).data_set);
        let is_right = |it: &DataSetStatus| {
            *it == all[0] && it.origin == origin && it.loss.is_some() == has_loss
        };
        if all.iter().all(is_right) { Ok(all[0].clone()) } else { Err(format!("{all:?}")) }
    })
}

/// The problems with this code in a status.
pub fn problems_with(status: &Status, code: Code) -> impl Iterator<Item = &Diagnosis> {
    status.diagnosis.iter().filter(move |problem| problem.code == code.entry().id)
}

pub fn has_problem(status: &Status, code: Code) -> bool {
    problems_with(status, code).next().is_some()
}

/// Waits until a node reports a problem whose sentence contains `detail`, which may be empty.
#[track_caller]
pub fn wait_for_problem(hive: &Hive, host: u8, code: Code, detail: &str) {
    wait_for_status(hive, host, &format!("{code:?} is reported with {detail:?}"), |status| {
        problems_with(status, code).any(|problem| problem.text.contains(detail))
    });
}

/// Waits for a problem, and returns its message.
#[track_caller]
pub fn problem_text(hive: &Hive, host: u8, code: Code) -> String {
    let status = wait_for_status(hive, host, code.entry().id, |it| has_problem(it, code));
    problems_with(&status, code).map(|problem| problem.text.clone()).next().expect("a problem")
}

/// Waits until a node reports a problem, does what its advice says, and waits until it has ended.
/// `tests/docs/advice.rs` looks for the calls of this function.
#[track_caller]
pub fn follow_advice(hive: &mut Hive, host: u8, code: Code, act: impl FnOnce(&mut Hive)) {
    let wait_for = |hive: &Hive, expected: bool| {
        wait::within(&format!("node {host} reports {code:?}: {expected}"), LONG_TIMEOUT, || {
            let status = read_status(hive, host);
            // A node that has just started has not looked for most problems yet.
            let has_looked = status.redis.up || status.role == ReportedRole::Witness;
            let is_right = has_problem(&status, code) == expected && (expected || has_looked);
            if is_right { Ok(()) } else { Err(format!("{:#?}", status.problems)) }
        });
    };
    wait_for(hive, true);
    act(hive);
    wait_for(hive, false);
}

/// The first command or setting that the advice for a problem quotes.
pub fn advised_command(code: Code) -> &'static str {
    let quoted = |line: &&'static str| line.split('`').nth(1);
    code.entry().advice.iter().find_map(quoted).expect("the advice quotes something")
}

/// Waits until a node has logged the beginning of a problem.
#[track_caller]
pub fn wait_for_logged_problem(hive: &Hive, host: u8, code: Code) {
    let id = format!("\"{}\"", code.entry().id);
    wait::until(&format!("node {host} logs {code:?}"), || {
        hive.sidecar_log(host).lines().any(|it| it.contains("problem_began") && it.contains(&id))
    });
}

/// Waits until a node reports this problem before all others, in `/status` and in the output of
/// `redis-hive status`.
#[track_caller]
pub fn wait_for_first_problem(hive: &Hive, host: u8, code: Code) {
    wait::until(&format!("node {host} reports {code:?} first"), || {
        let (status, output) = (read_status(hive, host), run_cli(hive, host, &["status"]));
        let is_first = status.diagnosis.first().is_some_and(|first| {
            // Later words may be durations, which change between the two requests.
            let start: Vec<&str> = first.text.split_whitespace().take(4).collect();
            first.code == code.entry().id
                && output
                    .unwrapped()
                    .split_once(". ! ")
                    .is_some_and(|(_, problems)| problems.starts_with(&start.join(" ")))
        });
        if is_first && output.code == Some(1) { Ok(()) } else { Err(output.text) }
    });
}

/// Waits until `redis-hive status` finds no problem at each of these nodes.
#[track_caller]
pub fn wait_until_healthy(hive: &Hive, hosts: &[u8]) {
    for host in hosts {
        wait::until(&format!("node {host} is healthy"), || {
            run_cli(hive, *host, &["status"]).success()
        });
    }
}

/// Whether the read endpoint of a node connects new clients to the local Redis.
#[track_caller]
pub fn reads_are_local(hive: &Hive, host: u8) -> bool {
    read_status(hive, host).proxy.read.expect("the node has a read endpoint").local
}

#[track_caller]
pub fn wait_until_reads_are_local(hive: &Hive, host: u8) {
    wait::until(&format!("node {host} reads from its own Redis"), || reads_are_local(hive, host));
}

/// The values of a field in the log lines of a node that have this event.
pub fn logged_values(hive: &Hive, host: u8, event: &str, field: &str) -> Vec<String> {
    let log = hive.sidecar_log(host);
    let lines = log.lines().filter_map(|it| serde_json::from_str::<serde_json::Value>(it).ok());
    let lines = lines.filter(|line| line["event"] == event);
    lines.filter_map(|line| line[field].as_str().map(str::to_owned)).collect()
}
