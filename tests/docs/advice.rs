//! If the advice for a problem of a hive names a command or a setting, a test follows that advice.

use std::fs;

use hive_status::problem::{Code, ProblemInfo};
use hive_test_support::files::repo_root;

/// The commands in the advice that change something. All others only look.
const CHANGING_COMMANDS: [&str; 7] =
    ["{restart}", "{redis-cli:", " delete ", " resume", " start-without ", " cutover", "rm -r"];

/// Problems whose advice quotes a setting only to warn against changing it.
const WARNINGS: [Code; 2] = [Code::NoLease, Code::NoQuorum];

/// Problems whose steps no test follows in a whole hive. The first two need the scheduler or Helm.
const NOT_FOLLOWED: [Code; 4] =
    [Code::SameMachine, Code::MembersConflict, Code::OtherHistory, Code::LoginEnds];

/// Problems whose commands `tests/incidents` takes from the status, and runs, and a warning, which
/// `follow_advice` does not see, and whose advice `tests/hive/forgotten_settings.rs` follows.
const FOLLOWED_ELSEWHERE: [Code; 3] = [Code::DataLost, Code::SyncBufferLimit, Code::ModeLowered];

fn asks_for_a_change(entry: &ProblemInfo) -> bool {
    let changes = |line: &str| match line.split_once("$ ") {
        Some((_, command)) => CHANGING_COMMANDS.iter().any(|it| command.contains(it)),
        None => line.contains('`'),
    };
    entry.advice.iter().flat_map(|it| it.lines()).any(changes)
        && !WARNINGS.contains(&entry.code)
        && !FOLLOWED_ELSEWHERE.contains(&entry.code)
        && !NOT_FOLLOWED.contains(&entry.code)
}

/// The parts of `tests/hive` that name the problems whose advice is followed: the first
/// arguments of each call of `follow_advice`, and the file whose tables lead to such calls.
fn tested_parts() -> Vec<String> {
    let dir = repo_root().join("tests/hive");
    let mut parts = vec![fs::read_to_string(dir.join("advice.rs")).expect("the file exists")];
    let folders = [dir.join("helpers"), dir].map(|it| fs::read_dir(it).expect("the folder exists"));
    for file in folders.into_iter().flatten().flatten() {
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
