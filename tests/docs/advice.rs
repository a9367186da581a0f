//! If the advice for a problem of a hive names a command or a setting, a test follows that advice.

use std::fs;

use hive_status::problem::{Code, ProblemInfo};
use hive_test_support::files::repo_root;

/// What advice may quote without asking for a change: ways to look, and the name of a container.
const NO_CHANGES: [&str; 3] = ["redis-hive status", "kubectl get pods", "redis"];

/// Problems whose advice quotes a setting only to warn against changing it.
const WARNINGS: [Code; 2] = [Code::NoLease, Code::NoQuorum];

fn asks_for_a_change(entry: &ProblemInfo) -> bool {
    let mut quoted = entry.advice.split('`').skip(1).step_by(2);
    quoted.any(|text| !NO_CHANGES.contains(&text)) && !WARNINGS.contains(&entry.code)
}

/// The parts of `tests/hive` that name the problems whose advice is followed: the first
/// arguments of each call of `follow_advice`, and the file whose tables lead to such calls.
fn tested_parts() -> Vec<String> {
    let dir = repo_root().join("tests/hive");
    let mut parts = vec![fs::read_to_string(dir.join("advice.rs")).expect("the file exists")];
    for file in fs::read_dir(dir).expect("the folder exists").flatten() {
        let source = fs::read_to_string(file.path()).unwrap_or_default();
        let calls = source.split("follow_advice(").skip(1);
        parts.extend(calls.filter_map(|call| Some(call.split_once('|')?.0.to_owned())));
    }
    parts
}

#[test]
fn a_test_follows_each_advice_that_names_a_command_or_a_setting() {
    let parts = tested_parts();
    let is_tested = |entry: &ProblemInfo| {
        let name = format!("{:?}", entry.code);
        let mut mentions = parts.iter().flat_map(|part| part.split("Code::").skip(1));
        mentions.any(|rest| rest.split(|c: char| !c.is_alphanumeric()).next() == Some(&name))
    };
    let of_hive = Code::entries().iter().filter(|it| it.code.occurs_in_hive());
    let changing: Vec<_> = of_hive.filter(|it| asks_for_a_change(it)).collect();
    assert!(changing.len() > 40, "too few problems were found: {changing:?}");
    let untested: Vec<_> = changing.iter().filter(|it| !is_tested(it)).map(|it| it.id).collect();
    assert!(untested.is_empty(), "no test in tests/hive calls follow_advice for {untested:?}");
}
